/** Replica group section. */

import { html, nothing } from "./lit-html/lit-html.js";
import { card, list, noMatches, placeholder, prose, searched, table } from "./card.js";
import { expander, matches, shortened, tenure, toggle, ui } from "./controls.js";
import { state } from "./graphics.js";
import { clock, count, duration, nameArgument, plural } from "./format.js";
import { bar, lastGap, reasons } from "./timeline.js";

const GROUPS_SHOWN = 10;
/** If there are no more groups than this, they start expanded. */
const GROUPS_EXPANDED = 3;
const SEVERITIES = ["critical", "warning", "ok"];
const UNKNOWN = { level: "info", text: "unknown" };

const DATA = { empty: "no data", resyncing: "resyncing", unreported: "not reported" };

const position = (p) => `${p.epoch ?? "–"}:${p.offset ?? "–"}`;

// An epoch has 16 digits, which would crowd out the other columns.
const stacked = (p) => html`${p.offset ?? "–"}<span class="sub">epoch ${p.epoch ?? "–"}</span>`;

const LEVELS = { primary: "ok", in_sync: "ok", down: "critical", unknown: "info" };

const replicaState = ({ state: name, unhealthy, link_down: isCut }) => state(
  unhealthy || isCut ? "warning" : LEVELS[name ?? "unknown"] ?? "warning",
  String(name ?? "unknown").replaceAll("_", " "));

const settings = (g) => html`<span class="sub">${g.mode}${
    g.state && g.state !== "serving" ? `, ${g.state}` : ""}${g.paused ? ", paused" : ""}${
    g.failsafe && g.failsafe !== "off" ? `, failsafe ${g.failsafe}`.replace("_", " ") : ""}${
    g.primary && g.max_loss_ms ? `, a failover may lose ${g.max_loss_ms / 1000} s` : ""
  }</span>${list(g.unsafe_options).map((o) =>
    html`<span class="sub warning">unsafe: ${o}</span>`)}`;

const error = (e) => html`<span class="sub ${e.is_failing ? "critical" : ""}">${e.callback} ${
  e.is_failing ? "is failing" : "failed earlier"}: ${e.message}</span>`;

const confirmation = (us) => Number.isFinite(us)
  ? html`<span class="sub">confirms in ${(us / 1000).toFixed(1)} ms</span>` : nothing;

const applyLag = (ms) => Number.isFinite(ms)
  ? html`<span class="sub">apply lag ${duration(ms)}</span>` : nothing;

const replicaRow = (r) => html`<tr>
  <td><bdi>${r.node}</bdi> <bdi class="soft mid">${r.address}</bdi>${list(r.errors).map(error)}</td>
  <td>${replicaState(r)}</td>
  <td class="right">${r.position ? stacked(r.position) : DATA[r.data] ?? "unknown"}</td>
  <td class="right nowrap">${duration(r.lag_ms)}${applyLag(r.apply_lag_ms)}${
    confirmation(r.confirmation_time_us)}</td>
  <td class="right nowrap wide">${count(r.lag_offset)}</td></tr>`;

const problem = ({ message }) => html`<div class="problem">${
  String(message ?? "").split("; ").map((clause) => html`<p>${prose(clause)}</p>`)}</div>`;

const details = (g, history, now) => html`<div class="details"><div>
    <table><thead><tr><th>Replica</th><th>State</th><th class="right">Position</th>
      <th class="right">Lag</th><th class="right wide">Offset lag</th></tr></thead>
      <tbody>${list(g.replicas).map(replicaRow)}</tbody></table>${
    g.floor ? html`<p class="sub">floor ${position(g.floor)}</p>` : nothing}${
    list(g.problems).map(problem)}${tenure(`group history ${nameArgument(g.name ?? "")}`)}
  </div><div>${reasons(`spans ${g.name}`, list(history?.timeline), now)}${history?.truncated
    ? html`<p class="sub">Earlier periods are in the group's history.</p>` : nothing}</div></div>`;

const totals = (counts) => [
  counts?.failovers && plural(counts.failovers, "failover", "failovers"),
  counts?.lossy_failovers && `${count(counts.lossy_failovers)} with possible loss`,
  counts?.switchovers && plural(counts.switchovers, "switchover", "switchovers"),
].filter(Boolean).join(", ");

function group(g, history, startsOpen, now) {
  const id = `${startsOpen ? "collapsed" : "expanded"} group ${g.name}`;
  const isOpen = ui.open.has(id) !== startsOpen;
  const spans = list(history?.timeline);
  const replicas = list(g.replicas);
  const inSync = replicas.filter((r) => LEVELS[r.state] === "ok").length;
  return html`<div class="group"><div class="opens" @click=${(event) => toggle(event, id)}>
    <div class="title"><div>${expander(id, g.name, isOpen)}${settings(g)}</div>
      <div>${state(g.health.level, g.health.text ?? UNKNOWN.text)}<span class="sub">${inSync} of ${
        Math.max(g.size ?? 0, replicas.length)} in sync</span></div></div>
    <div>${spans.length ? html`${bar(spans, now)}<p class="axis small"><span>${
      clock(spans[0].from_ms, now)}</span><span>${totals(history.counts)}</span><span>${
      clock(now, now)}</span></p>` : html`<bdi>${g.primary}</bdi>`}${isOpen ? nothing : lastGap(spans, now)}</div>
  </div>${isOpen ? details(g, history, now) : nothing}</div>`;
}

const lastKnownRow = (g) => html`<tr><td><b><bdi>${g.name}</bdi></b></td>
  <td><bdi>${g.primary ?? "none"}</bdi></td>
  <td>${g.failsafe === "armed" || g.failsafe === "in_use"
    ? html`${state("info", "armed")} Writes continue while the primary reaches all replicas.`
    : html`${state("critical", g.failsafe)} Writes stop when the lease expires.`}</td></tr>`;

/** Renders the member's copy of the groups, which may have changed since. */
function lastKnown({ age_ms: age, groups: all }) {
  const shown = list(all).filter((g) => matches(g.name, g.primary));
  return card("groups", "Replica groups", `last known, at least ${duration(age)} old`, table({
    shown,
    empty: noMatches(` among ${plural(list(all).length, "group", "groups")}; others are unknown`),
    head: html`<th>Group</th><th>Primary</th><th>Failsafe</th>`,
    row: shown.map(lastKnownRow),
  }));
}

/** Renders the groups, if any are known. `failure` is set while the status is stale. */
export function groups(status, failure) {
  const { groups: all, counts, found: answer } = status;
  const histories = { ...status.group_histories, ...answer?.group_histories };
  const rows = list(all);
  if (!rows.length) {
    return list(status.last_known?.groups).length ? lastKnown(status.last_known) : nothing;
  }
  const search = searched(rows, answer?.groups, (g) => g.name,
    (g) => matches(g.name, ...list(g.replicas).map((r) => r.node)));
  const healths = { ...answer?.group_health, ...status.group_health };
  const rank = (g) => (g.name === ui.find ? -1 : SEVERITIES.indexOf(healths[g.name]?.level));
  const found = search.rows.toSorted((a, b) => rank(a) - rank(b))
    .map((g) => ({ ...g, health: (!failure && healths[g.name]) || UNKNOWN }));
  // Nobody knows what has happened since a stale status was taken.
  const now = (failure && status.taken_ms) || status.now_ms;
  const [shown, more] = shortened("groups", found, GROUPS_SHOWN);
  const startsOpen = found.length <= GROUPS_EXPANDED;
  const note = failure ? `as of ${clock(now, status.now_ms)}`
    : counts?.groups > rows.length && !ui.find
    ? `the ${rows.length} least healthy of ${count(counts.groups)}; search to find the others`
    : "who was primary when; short periods are widened";
  return card("groups", "Replica groups", note,
    !found.length ? placeholder(search.empty)
    : html`${shown.map((g) => group(g, histories[g.name], startsOpen, now))}${more}${
      search.note}`);
}
