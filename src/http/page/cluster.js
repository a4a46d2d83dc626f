/** Cluster sections: health summary, alerts, members and events. */

import { html, nothing } from "./lit-html/lit-html.js";
import { card, list, prose, table } from "./card.js";
import { command, matches, shortened } from "./controls.js";
import { shape, state } from "./graphics.js";
import { clock, count, plural, SECOND, duration, latency, readable } from "./format.js";

const SLOW_FSYNC_US = 50_000;

const ALERTS_SHOWN = 6;
const COUNTERS_SHOWN = 4;
const EVENTS_SHOWN = 8;
/** The number of events at which the server cuts the list. */
const EVENTS_LISTED = 30;

/** Returns the labels and values of the numbers about what this cluster is used for. */
function countersOf({ counts, shards, gates, gates_truncated: isCut, schedules } = {}) {
  const totals = counts?.groups && counts.group_totals;
  const ofGroups = (n) => `${count(n)} of ${count(counts.groups)}`;
  const hasLocks = counts?.locks || counts?.waiting;
  return [
    totals && ["groups serving", ofGroups(totals.serving)],
    totals && ["fully replicated", ofGroups(counts.groups - totals.under_replicated)],
    shards?.count && ["shards", count(shards.count)],
    list(gates).length && [isCut ? "gates listed" : "gates", count(list(gates).length)],
    hasLocks && ["locks held", count(counts.locks)],
    hasLocks && ["waiting", count(counts.waiting)],
    list(schedules).length && ["active runs", count(counts?.runs)],
  ].filter(Boolean).slice(0, COUNTERS_SHOWN);
}

export function summary(health, status) {
  const counters = countersOf(status);
  return html`<section class="summary" aria-label="Summary">${shape(health?.level, 46)}
    <div><div role="status"><h1>${health?.headline ?? "Health unknown."}</h1></div>
      <p>${health?.text}</p></div>${
      counters.length
        ? html`<dl class="counters">${counters.map(([label, value]) =>
            html`<div><dt>${label}</dt><dd>${value}</dd></div>`)}</dl>`
        : nothing
    }</section>`;
}

export function alerts(items, now) {
  if (!list(items).length) return nothing;
  const causes = list(items).filter((item) => item.caused_by == null);
  const [shown, more] = shortened("alerts", causes, ALERTS_SHOWN);
  const also = (cause) => list(items).filter((item) => items[item.caused_by] === cause)
    .map((item) => `${readable(item.title ?? item.id)}.`).join(" ");
  return html`<ul class="alerts" aria-label="Alerts">${shown.map((item) =>
    html`<li class=${item.level ?? "info"}>${shape(item.level, 16)}<div>
      <h2>${readable(item.title ?? item.id)}${
        item.began_ms ? html` <small>${clock(item.began_ms, now)}, ${
          duration(Math.max(0, now - item.began_ms))} ago</small>` : nothing
      }</h2><p>${prose(item.text)}</p>${also(item) && html`<p class="soft">Also: ${also(item)}</p>`
      }</div>${item.fix ? command(item.fix) : nothing}</li>`)
  }</ul>${more}`;
}

function memberState(m) {
  if (m.state === "unreachable") {
    return html`${state("critical", m.state)}${m.unreachable_ms
      ? html`<span class="sub">last seen ${duration(m.unreachable_ms)} ago</span>` : nothing}`;
  }
  if (m.state === "lagging") return state("critical", m.state);
  if (m.state !== "healthy") return state("info", m.rtt_us == null ? "unknown" : "reachable");
  if (m.rtt_us === 0) return state("ok", "this server");
  return state("ok", m.rtt_us ? `healthy, ${latency(m.rtt_us)}` : "healthy");
}

function certificate({ certificate_expires_s: first, certificate_renewal: next }) {
  const seconds = next?.expires_s ?? first;
  if (seconds == null) return "–";
  const left = seconds > 0 ? duration(seconds * SECOND) : "expired";
  return next?.due ? state("warning", left) : left;
}

const memberRow = (m) => html`<tr>
  <td><b>${m.name ?? m.address}</b>${m.role === "leader" ? html` <span class="soft">leader</span>`
    : m.role === "learner" ? html` <span class="soft">learner</span>` : nothing}
    <span class="sub">${m.address}</span></td>
  <td>${memberState(m)}</td>
  <td class="right nowrap">${m.behind === 0 ? html`<span class="soft">up to date</span>`
    : m.behind ? plural(m.behind, "entry", "entries") : "–"}</td>
  <td class="right nowrap mid">${m.fsync_p99_us > SLOW_FSYNC_US
    ? state("warning", latency(m.fsync_p99_us)) : latency(m.fsync_p99_us)}</td>
  <td class="right nowrap mid">${certificate(m)}</td></tr>`;

export function members(all) {
  const rows = list(all);
  const shown = rows.filter((m) => matches(m.name, m.address));
  if (!rows.length) return nothing;
  return card("members", "Members", "", table({
    shown,
    head: html`<th>Member</th><th>State</th><th class="right">Lag</th>
      <th class="right mid">Fsync p99</th><th class="right mid">Certificate</th>`,
    row: shown.map(memberRow),
  }));
}

export function events(all, now) {
  const sorted = list(all).toSorted((a, b) => b[0] - a[0]);
  const [latest, more] = shortened("events", sorted, EVENTS_SHOWN);
  if (!latest.length) return nothing;
  const note = sorted.length < EVENTS_LISTED ? ""
    : html`only the latest; <code>tenure events --limit N</code> lists more`;
  return card("events", "Recent events", note, html`<ul class="events">${
    latest.map(([at, level, text]) => html`<li><time>${clock(at, now)}</time>${
      shape(level, 13)}<span>${prose(text)}</span></li>`)}</ul>${more}`);
}
