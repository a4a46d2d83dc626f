/** Gate and lock sections. */

import { html, nothing } from "./lit-html/lit-html.js";
import { repeat } from "./lit-html/directives/repeat.js";
import { card, list, noMatches, searched, table } from "./card.js";
import { detailRow, toggle, matches, expander, shortened, tenure, ui } from "./controls.js";
import { lease, state } from "./graphics.js";
import { count, plural, quoted, duration, readable } from "./format.js";

/** Returns the label of a gate's state. */
function phase(gate) {
  if (gate.phase === "unknown" && gate.lease === "held") return "lease held";
  return gate.renewal_late && gate.phase === "open" ? "open, late" : gate.phase ?? "unknown";
}

const sub = (text) => (text ? html`<span class="sub">${text}</span>` : nothing);

function gateRow(gate) {
  const unsafe = gate.mode && gate.mode !== "block-write";
  const candidates = list(gate.candidates).join(", ");
  const isUnknown = gate.phase === "unknown";
  return html`<tr>
    <td><b>${gate.name}</b>${sub(unsafe && `${gate.mode}: not enforced`)}</td>
    <td>${state(gate.level, phase(gate))}${sub(isUnknown && gate.reason && `gate: ${gate.reason}`)}
    </td><td><bdi>${gate.node || "–"}</bdi>${sub(candidates && `next: ${candidates}`)}</td>
    <td>${lease(gate.remaining_ms, gate.ttl_ms, gate.level ?? "info",
      isUnknown ? null : gate.reason)}</td>
    <td class="right wide nowrap ${gate.renewal_late ? "warning" : "soft"}">${
      duration(gate.min_remaining_ms)}</td>
    <td class="right mid">${count(gate.in_flight)}</td>
    <td class="right mid">${count(gate.rejected_1h)}</td>
    <td class="right soft wide">${gate.epoch || "–"}</td></tr>`;
}

export function gates({ gates: all, gates_truncated: isCut }) {
  if (!list(all).length) return nothing;
  const shown = list(all).filter((g) => matches(g.name, g.node));
  const note = isCut ? `only ${count(list(all).length)} are listed`
    : "write leases and their remaining time";
  return card("gates", "Gates", note, table({
    shown,
    empty: noMatches(isCut ? " among those listed" : ""),
    head: html`<th>Gate</th><th>State</th><th>Node</th><th>Lease</th>
      <th class="right wide" title="Minimum lease time left at renewal">Min. remaining</th>
      <th class="right mid">Writes in flight</th><th class="right mid">Rejected, 1 h</th>
      <th class="right wide">Epoch</th>`,
    row: shown.map(gateRow),
  }));
}

const SHOWN = 6;
const waiter = ([name, metadata, ms], i) => html`<li><span class="num">${i + 1}</span>
  <span class="grow"><bdi>${name}</bdi> <bdi class="soft">${metadata}</bdi></span>
  <span class="soft nowrap">${duration(ms)}</span></li>`;

const holder = ({ name, token, held_ms: held }) => html`<li><span class="grow"><bdi>${name}</bdi>
  <span class="soft">token ${token ?? "–"}</span></span>
  <span class="soft nowrap">${duration(held)}</span></li>`;

/** Renders the listed rows, and how many of the `total` are not listed. */
const sample = (rows, total, row) => html`<ol>${list(rows).map(row)}</ol>${
  total > list(rows).length
    ? html`<p class="soft">and ${count(total - list(rows).length)} more</p>` : nothing}`;

const lockDelay = (lock) => html`<h3>Lock-delay</h3><p>The last holder did not release this lock,
  and may still be working. Nobody gets it for another ${duration(lock.delay_ms)}.</p>`;

function forcedRelease(lock) {
  const isShared = lock.holder_count > 1;
  return html`<h3>Force-release from ${isShared ? `all ${count(lock.holder_count)} holders`
      : html`<bdi>${lock.holder}</bdi>`}</h3>
    ${tenure(`locks release ${quoted(String(lock.key))}`)}
    <p class="soft small">${isShared ? "Each" : "The"} holder is notified. Its later writes carry a
      stale token.</p>`;
}

function lockDetails(lock) {
  const isShared = lock.holder_count > 1;
  return html`<div><div class="holders"><h3>${isShared ? "Holders" : "Holder"}</h3>${
      sample(lock.holders, lock.holder_count, holder)}${sub(lock.metadata)}</div>
    <h3>Wait queue</h3>${list(lock.waiters).length
      ? sample(lock.waiters, lock.waiter_count, waiter) : html`<p class="soft">No waiters.</p>`}
  </div><div>${lock.delay_ms ? lockDelay(lock) : nothing}${
    lock.holder == null ? nothing : forcedRelease(lock)}</div>`;
}

function lockRow(lock) {
  const id = `lock ${lock.key}`;
  const waiting = lock.waiter_count;
  return html`<tr class="opens" @click=${(event) => toggle(event, id)}>
    <td>${expander(id, readable(lock.key))}${lock.mode === "exclusive" ? nothing
      : html`<span class="sub">${lock.mode}</span>`}</td>
    <td><bdi>${lock.holder ?? (lock.delay_ms ? "nobody" : "–")}</bdi>${
      sub(lock.delay_ms && `lock-delay, ${duration(lock.delay_ms)} left`)}${lock.holder_count > 1
      ? html` <span class="soft nowrap">and ${count(lock.holder_count - 1)} more</span>` : nothing
    }<span class="sub brief">${lock.metadata}</span></td>
    <td class="mid">${lease(lock.remaining_ms, lock.ttl_ms, lock.remaining_ms > 0 ? "ok" : "info")}
    </td>
    <td class="right nowrap roomy">${duration(lock.held_ms)}</td>
    <td class="right nowrap">${waiting ? html`<b>${count(waiting)}</b>`
      : html`<span class="soft">${waiting === 0 ? "none" : "–"}</span>`}</td>
    <td class="right soft wide">${lock.token ?? "–"}</td></tr>
    ${detailRow(id, 6, () => lockDetails(lock))}`;
}

/** Renders the busiest locks, or those that match the search. */
export function locks({ locks: busiest, found, counts }) {
  const total = counts?.locks;
  if (!list(busiest).length && !total && !ui.find) return nothing;
  const isMatch = (lock) => matches(readable(lock.key), lock.holder, lock.metadata,
    ...list(lock.holders).map(({ name }) => name), ...list(lock.waiters).map(([name]) => name));
  const listed = list(busiest).reduce((sum, lock) => sum + (lock.holder_count ?? 1), 0);
  const limit = total <= listed ? "" : "Holders and waiters were searched only among the " +
    "busiest locks. Other locks match only by the exact start of their name.";
  const { rows, empty, note } = searched(busiest, found?.locks, (l) => l.key, isMatch, limit);
  const [shown, more] = ui.find ? [rows, nothing] : shortened("locks", rows, SHOWN);
  return card("locks", "Locks", "longest wait queue first", html`${table({
    shown,
    empty: ui.find ? empty : "No lock has waiters.",
    head: html`<th>Lock</th><th>Holder</th><th class="mid">Lease</th>
      <th class="right roomy">Held for</th><th class="right">Waiting</th>
      <th class="right wide">Token</th>`,
    row: repeat(shown, (lock) => lock.key, lockRow),
  })}${more}${note}${total ? html`<p class="rest">${plural(total, "lock is", "locks are")} held.
    Search by the start of a name to find any of them.</p>` : nothing}`);
}
