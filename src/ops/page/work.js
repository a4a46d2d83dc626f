/** Schedule and shard sections. */

import { html, nothing } from "./lit-html/lit-html.js";
import { card, list, table, words } from "./card.js";
import { command, flip, matches, more, opener } from "./controls.js";
import { day, dayScale, runs, shardKey, shardRow, shardScale, state } from "./pictures.js";
import { count, quoted, span } from "./words.js";

function scheduleState({ paused, run, trouble }) {
  if (paused) return state("paused", "paused");
  if (run) {
    const part = run.progress == null ? "runs" : `${Math.floor(run.progress * 100)} %`;
    return state("busy", run.node ? `${part} on ${run.node}` : part);
  }
  return trouble ? state("bad", "failed") : state("off", "waits");
}

/** Returns the time until the next tick, in ms. */
function untilNext({ next, far_ms }, now) {
  if (next?.every_ms) return next.every_ms - (now % next.every_ms);
  const time = Array.isArray(next) ? next.find((t) => t >= now) : undefined;
  return time ? time - now : far_ms;
}

const scheduleInside = (s) => html`<div><h3>Tasks</h3><p>${s.tasks ?? "Not known"}${
    s.scope ? `, on ${s.scope}` : ""}.${s.last ? ` The last run took ${s.last}.` : ""}</p>${
    s.paused ? html`<p>Paused by ${s.paused}.</p>` : nothing}${
    s.trouble ? html`<p class="bad">Last run ${s.trouble}</p>` : nothing}</div>
  <div><h3>${s.paused ? "To go on" : "To run it now"}</h3>${command(
    `tenure schedules ${s.paused ? "resume" : "run --wait"} ${quoted(String(s.id))}`)}</div>`;

function scheduleRow(s, now) {
  const id = `schedule ${s.id}`;
  const wait = s.paused ? null : untilNext(s, now);
  return html`<tr class="opens" @click=${(event) => flip(event, id)}>
    <td>${opener(id, s.id)}<span class="sub">${s.fires}</span></td><td>${scheduleState(s)}</td>
    <td class="mid">${runs(list(s.history))}</td><td class="time mid">${day(s, now)}</td>
    <td class="right nowrap">${wait == null ? "–" : `in ${span(wait)}`}</td></tr>
    ${more(id, 5, () => scheduleInside(s))}`;
}

export function schedules(all, now) {
  const shown = list(all).filter((s) => matches(s.id, s.tasks));
  return card("schedules", "Schedules", "each tick is started once in the cluster", table({
    all, shown,
    empty: html`No schedule yet. ${
      command('orch.schedule("nightly", "compaction", cron="0 3 * * *", scope="singleton")')}`,
    head: html`<th>Schedule</th><th>Now</th><th class="mid">Last runs</th>
      <th class="time mid"><span class="off-screen">Next 24 hours</span>${dayScale(now)}</th>
      <th class="right">Next</th>`,
    row: shown.map((s) => scheduleRow(s, now)),
  }));
}

const STEPS = ["Plan", "Add learner", "Copy", "Promote", "Fence old owner", "Cut over", "Clean up"];
const POINT_OF_NO_RETURN = 5;

const step = (move, name, i) => {
  const now = i === move.step;
  const last = i === POINT_OF_NO_RETURN;
  const progress = move.stuck ? ", waits"
    : move.progress == null ? "" : `, ${Math.floor(move.progress * 100)} %`;
  return html`${last ? html`<li class="edge" aria-hidden="true"></li>` : nothing}<li
    class=${i < move.step ? "done" : now ? "now" : ""} aria-current=${now ? "step" : nothing}>${
      name}${now ? progress : ""}${
      last ? html`<span class="sub">from here on only forward</span>` : nothing}</li>`;
};

const moveRow = (move) => html`<div class="move"><div class="head">
    <h3>Shard ${move.shard} moves from <bdi>${move.from}</bdi> to <bdi>${move.to}</bdi></h3>
    <span class="soft grow">${move.text}</span>
    <span class="soft nowrap">for ${span(move.for_ms)}</span></div>
  <ol class="steps">${STEPS.map((name, i) => step(move, name, i))}</ol></div>`;

/** Row of the map: what a member has of each shard, as a picture and in words. */
function memberOfShards(map, m, silent) {
  const name = map.members[m];
  const cells = map.owner.map((owner, i) =>
    owner === m ? "own"
    : map.moving?.[i] === m ? "coming"
    : !list(map.replicas?.[i]).includes(m) ? null
    : silent ? "lost" : "copy");
  const total = (kind) => cells.filter((cell) => cell === kind).length;
  const copies = total("copy") + total("lost");
  return html`<tr><th scope="row"><bdi>${name}</bdi></th>
    <td class="soft nowrap">owns ${total("own")}</td>
    <td>${shardRow(cells, map.load ?? [], `${copies} copies`)}</td></tr>`;
}

/** Renders the shard map, if any. Above 64 shards, each column is a group. */
export function shards(map, moves, all) {
  if (!map) return nothing;
  const names = Array.isArray(map.members) ? map.members : [];
  const columns = map.owner?.length;
  const silent = new Set(list(all).filter((m) => m.state === "silent").map((m) => m.name));
  const groups = map.groups ? ` in ${columns} groups` : "";
  const copies = map.copies > 1 ? `, ${map.copies} copies each` : "";
  const note = `${count(map.count ?? columns)}${groups} on ${names.length} members${copies}`;
  return card("shards", "Shards", columns ? note : "", columns
    ? html`<table class="map"><thead><tr><td colspan="2"></td><td>${
        shardScale(map.groups ?? map.owner.map((_, i) => i))}</td></tr></thead><tbody>${
        names.map((name, m) => memberOfShards(map, m, silent.has(name)))}</tbody></table>
      ${shardKey(silent.size > 0, Boolean(map.load))}${list(moves).map(moveRow)}`
    : words(map.owner
      ? html`No shards yet. ${command("tenure shards define 16384")}` : "Not known."));
}
