/** Cluster sections: health summary, alerts, members and events. */

import { html, nothing } from "./lit-html/lit-html.js";
import { card, list, table, words } from "./card.js";
import { command, matches } from "./controls.js";
import { shape, state } from "./pictures.js";
import { clock, count, plural, SECOND, span, took } from "./words.js";

const SLOW_SYNC_US = 50_000;
const CERTIFICATE_SOON_S = 14 * 86_400;

const FIGURES = [
  ["locks held", "locks"],
  ["waiting", "waiting"],
  ["runs going on", "runs"],
  ["last token", "last_token"],
];

/** The answer that people come for. */
export function verdict(health, counts) {
  const figures = FIGURES.filter(([, field]) => counts?.[field] != null);
  return html`<section class="verdict" aria-label="In short">${shape(health?.level, 46)}
    <div><div role="status"><h1>${health?.headline ?? "It answers, but not how it is."}</h1></div>
      <p>${health?.text}</p></div>${
      figures.length
        ? html`<dl class="figures">${figures.map(([words, field]) =>
            html`<div><dt>${words}</dt><dd>${count(counts[field])}</dd></div>`)}</dl>`
        : nothing
    }</section>`;
}

export function attention(items, now) {
  if (!list(items).length) return nothing;
  return html`<ul class="attention" aria-label="Needs attention">${list(items).map((item) =>
    html`<li class=${item.level ?? "off"}>${shape(item.level, 16)}<div>
      <h2>${item.title ?? item.id}${
        item.since ? html` <small>for ${span(now - item.since)}</small>` : nothing
      }</h2><p>${item.text}</p></div>${item.fix ? command(item.fix) : nothing}</li>`)}</ul>`;
}

/** Number of members that may still fail, in words; none if the state of one is not known. */
function spare(members) {
  const voters = members.filter((m) => m.role !== "learner");
  if (voters.some((m) => m.state !== "answers" && m.state !== "silent")) return "";
  const up = voters.filter((m) => m.state === "answers").length;
  const more = up - Math.floor(voters.length / 2) - 1;
  if (more < 0) return ", no majority";
  if (voters.length === 1) return "";
  return more ? `, ${more} more may fail` : ", none more may fail";
}

function memberState(m) {
  if (m.state === "silent") return state("bad", `silent ${m.silent_ms ? span(m.silent_ms) : ""}`);
  if (m.state !== "answers") return state("off", m.state ?? "not known");
  if (m.rtt_us === 0) return state("ok", "this server");
  return state("ok", m.rtt_us ? `answers in ${took(m.rtt_us)}` : "answers");
}

function certificate(seconds) {
  if (seconds == null) return "–";
  const left = seconds > 0 ? span(seconds * SECOND) : "expired";
  return seconds < CERTIFICATE_SOON_S ? state("warn", left) : left;
}

const memberRow = (m) => html`<tr>
  <td><b>${m.name ?? m.address}</b>${m.role === "leader" ? html` <span class="soft">leads</span>`
    : m.role === "learner" ? html` <span class="soft">learns</span>` : nothing}
    <span class="sub">${m.address}</span></td>
  <td>${memberState(m)}</td>
  <td class="right nowrap">${m.behind === 0 ? html`<span class="soft">up to date</span>`
    : m.behind ? plural(m.behind, "entry", "entries") : "–"}</td>
  <td class="right nowrap mid">${m.fsync_p99_us > SLOW_SYNC_US ? state("warn", took(m.fsync_p99_us))
    : took(m.fsync_p99_us)}</td>
  <td class="right nowrap mid">${certificate(m.certificate_expires_s)}</td></tr>`;

export function members(all) {
  const rows = list(all);
  const answer = rows.filter((m) => m.state === "answers").length;
  const heard = rows.some((m) => m.state === "answers" || m.state === "silent");
  const shown = rows.filter((m) => matches(m.name, m.address));
  const note = heard ? `${answer} of ${rows.length} answer${spare(rows)}` : "as last heard";
  return card("members", "Members", rows.length ? note : "", table({
    all, shown, empty: "No member is known.",
    head: html`<th>Member</th><th>State</th><th class="right">Behind</th>
      <th class="right mid">Disk sync, p99</th><th class="right mid">Certificate</th>`,
    row: shown.map(memberRow),
  }));
}

export function events(all, now) {
  const latest = list(all).toSorted((a, b) => b[0] - a[0]);
  return card("events", "Recent events", "", latest.length
    ? html`<ul class="events">${latest.map(([at, level, text]) =>
        html`<li><time>${clock(at, now)}</time>${shape(level, 13)}<span>${text}</span></li>`)}</ul>`
    : words(Array.isArray(all) ? "Nothing has happened yet." : "Not known."));
}
