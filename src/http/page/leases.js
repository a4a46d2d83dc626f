/** Gate and lock sections. */

import { html, nothing } from "./lit-html/lit-html.js";
import { repeat } from "./lit-html/directives/repeat.js";
import { card, list, table } from "./card.js";
import { change, detailRow, toggle, matches, expander, tenure, ui } from "./controls.js";
import { lease, state } from "./graphics.js";
import { count, plural, quoted, duration } from "./format.js";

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
    <td class="right soft wide">${count(gate.epoch || null)}</td></tr>`;
}

export function gates(all) {
  if (!list(all).length) return nothing;
  const shown = list(all).filter((g) => matches(g.name, g.node));
  return card("gates", "Gates", "write leases and their remaining time", table({
    shown,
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

const lockDetails = (lock, waiters) => html`<div><h3>Wait queue</h3>${waiters.length
    ? html`<ol>${waiters.map(waiter)}</ol>` : html`<p class="soft">No waiters.</p>`}</div>
  <div><h3>Force-release from <bdi>${lock.holder ?? "its holder"}</bdi></h3>
    ${tenure(`locks release ${quoted(String(lock.key))}`)}
    <p class="soft small">The holder is notified. Its later writes carry a stale token.</p></div>`;

function lockRow(lock) {
  const id = `lock ${lock.key}`;
  const waiters = list(lock.waiters);
  return html`<tr class="opens" @click=${(event) => toggle(event, id)}>
    <td>${expander(id, lock.key)}${lock.mode === "exclusive" ? nothing
      : html`<span class="sub">${lock.mode}</span>`}</td>
    <td><bdi>${lock.holder ?? "–"}</bdi><span class="sub">${lock.metadata}</span></td>
    <td class="mid">${lease(lock.remaining_ms, lock.ttl_ms, lock.remaining_ms > 0 ? "ok" : "info")}
    </td>
    <td class="right nowrap">${duration(lock.held_ms)}</td>
    <td class="right nowrap">${waiters.length ? html`<b>${waiters.length}</b>`
      : html`<span class="soft">${lock.waiters ? "none" : "–"}</span>`}</td>
    <td class="right soft wide">${count(lock.token)}</td></tr>
    ${detailRow(id, 6, () => lockDetails(lock, waiters))}`;
}

/** Renders the locks in the status, merged with the server's search results. */
export function locks(all, found, total) {
  const known = new Map([...list(found), ...list(all)].map((lock) => [lock.key, lock]));
  if (!known.size) return nothing;
  const rows = [...known.values()].filter((lock) => list(found).includes(lock) ||
    matches(lock.key, lock.holder, lock.metadata, ...list(lock.waiters).map(([name]) => name)));
  const shown = ui.allLocks || ui.find ? rows : rows.slice(0, SHOWN);
  const rest = rows.length - shown.length;
  return card("locks", "Locks", "longest wait queue first", html`${table({
    shown,
    head: html`<th>Lock</th><th>Holder</th><th class="mid">Lease</th><th class="right">Held for</th>
      <th class="right">Waiting</th><th class="right wide">Token</th>`,
    row: repeat(shown, (lock) => lock.key, lockRow),
  })}${total ? html`<p class="rest">${rest
      ? html`<button @click=${() => change({ allLocks: true })}>Show ${rest} more</button> · `
      : nothing}${plural(total, "lock is", "locks are")} held. Search by name prefix
    to find others.</p>` : nothing}`);
}
