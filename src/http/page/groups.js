/** Replica group section. */

import { html, nothing } from "./lit-html/lit-html.js";
import { card, list, table } from "./card.js";
import { matches } from "./controls.js";
import { state } from "./graphics.js";
import { count, duration } from "./format.js";

const DATA = { empty: "no data", resyncing: "resyncing", unreported: "not reported" };

const position = (p) => `${p.epoch ?? "–"}:${p.offset ?? "–"}`;

const LEVELS = { primary: "ok", in_sync: "ok", down: "critical", unknown: "info" };

const replicaState = ({ state: name }) =>
  name ? state(LEVELS[name] ?? "warning", String(name).replaceAll("_", " ")) : state("info", "unknown");

const groupCell = (g) => html`<td rowspan=${list(g.replicas).length}><b>${g.name}</b>
  ${g.primary ? nothing : state("critical", "no primary")}<span class="sub">${g.mode}${
    g.state && g.state !== "serving" ? `, ${g.state}` : ""}${
    g.failsafe && g.failsafe !== "off" ? `, failsafe ${g.failsafe}`.replace("_", " ") : ""}${
    g.floor ? `, floor ${position(g.floor)}` : ""}${
    g.max_loss_ms ? `, a failover may lose ${g.max_loss_ms / 1000} s` : ""}</span>${
  list(g.unsafe_options).map((o) => html`<span class="sub warning">unsafe: ${o}</span>`)}</td>`;

const error = (e) => html`<span class="sub ${e.is_failing ? "critical" : ""}">${e.callback} ${
  e.is_failing ? "is failing" : "failed earlier"}: ${e.message}</span>`;

const replicaRow = (group, r, i) => html`<tr>${i ? nothing : groupCell(group)}
  <td><bdi>${r.node}</bdi> <bdi class="soft mid">${r.address}</bdi>${list(r.errors).map(error)}</td>
  <td>${replicaState(r)}</td>
  <td class="right nowrap">${r.position ? position(r.position) : DATA[r.data] ?? "unknown"}</td>
  <td class="right nowrap">${duration(r.lag_ms)}</td>
  <td class="right nowrap mid">${count(r.lag_offset)}</td></tr>`;

/** Renders the groups, if there may be any. `failure` is set while the status is stale. */
export function groups({ groups: all, engine, counts }, failure) {
  const rows = list(all);
  if (!rows.length && (all || engine === "lock_service")) return nothing;
  const shown = rows.filter((g) => matches(g.name, ...list(g.replicas).map((r) => r.node)));
  const note = counts?.groups > rows.length ? `the least healthy of ${count(counts.groups)}` : "";
  return card("groups", "Replica groups", note, table({
    all: failure ? null : all, shown,
    head: html`<th>Group</th><th>Replica</th><th>State</th><th class="right">Position</th>
      <th class="right">Lag</th><th class="right mid">Offset lag</th>`,
    row: shown.map((g) => list(g.replicas).map((r, i) => replicaRow(g, r, i))),
  }));
}
