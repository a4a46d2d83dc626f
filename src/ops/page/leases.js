/** Gate and lock sections. */

import { html, nothing } from "./lit-html/lit-html.js";
import { repeat } from "./lit-html/directives/repeat.js";
import { card, list, table } from "./card.js";
import { change, command, flip, matches, more, opener, ui } from "./controls.js";
import { lease, state } from "./pictures.js";
import { count, plural, quoted, span } from "./words.js";

const PHASES = {
  open: ["ok", "open"],
  draining: ["busy", "draining"],
  closed: ["bad", "closed"],
  unknown: ["off", "not heard"],
};

/** Returns a gate's level and label. */
function phase(gate, all) {
  const elsewhere = all.some((g) => g !== gate && g.name === gate.name && g.phase === "open");
  if (gate.phase === "closed" && elsewhere) return ["off", "stands by"];
  if (gate.phase === "open" && gate.low) return ["warn", "open, late"];
  return PHASES[gate.phase] ?? ["off", gate.phase ?? "not known"];
}

function gateRow(gate, all) {
  const [level, word] = phase(gate, all);
  const weak = gate.mode && gate.mode !== "block-write";
  return html`<tr>
    <td><b>${gate.name}</b>${weak
      ? html`<span class="sub">${gate.mode}: refuses nothing</span>` : nothing}</td>
    <td>${state(level, word)}</td><td><bdi>${gate.node ?? "–"}</bdi></td>
    <td>${lease(gate.remaining_ms, gate.ttl_ms, level, gate.reason)}</td>
    <td class="right wide nowrap ${gate.low ? "warn" : "soft"}">${span(gate.least_ms)}</td>
    <td class="right mid">${count(gate.in_flight)}</td>
    <td class="right mid">${count(gate.refused_1h)}</td>
    <td class="right soft wide">${count(gate.epoch)}</td></tr>`;
}

export function gates(all) {
  const rows = list(all);
  const shown = rows.filter((g) => matches(g.name, g.node));
  return card("gates", "Gates", "who may write, and for how much longer without a renewal", table({
    all, shown,
    empty: html`No server has opened a gate. It is one call at the place where you write.
      ${command('gate = node.gate("writes")')}`,
    head: html`<th>Gate</th><th>State</th><th>On</th><th>Lease</th>
      <th class="right wide" title="Least that was left when a renewal came">Closest call</th>
      <th class="right mid">Writes in flight</th><th class="right mid">Refused, 1 h</th>
      <th class="right wide">Epoch</th>`,
    row: shown.map((gate) => gateRow(gate, rows)),
  }));
}

const SHOWN = 6;
const waiter = ([who, why, ms], i) => html`<li><span class="num">${i + 1}</span>
  <span class="grow"><bdi>${who}</bdi> <bdi class="soft">${why}</bdi></span>
  <span class="soft nowrap">${span(ms)}</span></li>`;

const lockInside = (lock, waiters) => html`<div><h3>Next, in this order</h3>${waiters.length
    ? html`<ol>${waiters.map(waiter)}</ol>` : html`<p class="soft">Nobody waits.</p>`}</div>
  <div><h3>To take it away from <bdi>${lock.holder ?? "its holder"}</bdi></h3>
    ${command(`tenure locks --force-release=${quoted(String(lock.key))}`)}
    <p class="soft small">It is told at once. What it still writes carries the old token.</p></div>`;

function lockRow(lock) {
  const id = `lock ${lock.key}`;
  const waiters = list(lock.waiters);
  return html`<tr class="opens" @click=${(event) => flip(event, id)}>
    <td>${opener(id, lock.key)}${lock.mode === "exclusive" ? nothing
      : html`<span class="sub">${lock.mode}</span>`}</td>
    <td><bdi>${lock.holder ?? "–"}</bdi><span class="sub">${lock.metadata}</span></td>
    <td class="mid">${lease(lock.remaining_ms, lock.ttl_ms, lock.remaining_ms > 0 ? "ok" : "off")}
    </td>
    <td class="right nowrap">${span(lock.held_ms)}</td>
    <td class="right nowrap">${waiters.length ? html`<b>${waiters.length}</b>`
      : html`<span class="soft">${lock.waiters ? "nobody" : "–"}</span>`}</td>
    <td class="right soft wide">${count(lock.token)}</td></tr>
    ${more(id, 6, () => lockInside(lock, waiters))}`;
}

/** Renders the locks in the status, merged with the server's search results. */
export function locks(all, found, total) {
  const known = new Map([...list(found), ...list(all)].map((lock) => [lock.key, lock]));
  const rows = [...known.values()].filter((lock) => list(found).includes(lock) ||
    matches(lock.key, lock.holder, lock.metadata, ...list(lock.waiters).map(([who]) => who)));
  const shown = ui.allLocks || ui.find ? rows : rows.slice(0, SHOWN);
  const rest = rows.length - shown.length;
  return card("locks", "Locks", "those that others wait for come first", html`${table({
    all: total == null && !known.size ? null : [...known.values()], shown,
    unknown: `Nobody can say who holds what while there is no majority. Holders stop by their own
      clocks when their leases end.`,
    empty: html`No lock is held. Try one:
      ${command("tenure lock nightly -- echo once in the cluster")}`,
    head: html`<th>Lock</th><th>Held by</th><th class="mid">Lease</th><th class="right">For</th>
      <th class="right">Waiting</th><th class="right wide">Token</th>`,
    row: repeat(shown, (lock) => lock.key, lockRow),
  })}${total && known.size ? html`<p class="rest">${rest
      ? html`<button @click=${() => change({ allLocks: true })}>Show ${rest} more</button> · `
      : nothing}${plural(total, "lock is", "locks are")} held. The search above also asks for all
    whose names begin with its text.</p>` : nothing}`);
}
