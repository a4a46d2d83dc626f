/** Schedule and shard sections. */

import { html, nothing } from "./lit-html/lit-html.js";
import { card, list, placeholder, searched, table } from "./card.js";
import { detailRow, toggle, matches, expander, tenure, ui } from "./controls.js";
import { day, dayScale, runs, shardLegend, shardRow, shardScale, state } from "./graphics.js";
import { clock, count, nameArgument, duration } from "./format.js";

/** For how long a tick that has passed is shown as the current one. */
const DUE_MS = 2000;
const PROBLEM_NAMES = { failed: "failed", stuck: "stuck", missed: "not starting" };

function scheduleState({ paused, run, problems }) {
  if (paused) return state("paused", "paused");
  const [first, ...others] = list(problems);
  if (first) {
    const place = first.target ? ` on ${first.target}` : "";
    const more = others.length ? `, and ${others.length} more` : "";
    return state("warning", `${PROBLEM_NAMES[first.kind] ?? "unhealthy"}${place}${more}`);
  }
  if (run) {
    const part = run.progress == null ? "running" : `${Math.floor(run.progress * 100)} %`;
    return state("busy", run.node ? `${part} on ${run.node}` : part);
  }
  return state("info", "idle");
}

function nextTick({ paused, next_ms: next }, now) {
  if (paused || next == null) return "–";
  // The tick after it is unknown until the next status.
  if (next <= now) return now - next < DUE_MS ? "now" : "–";
  return html`in ${duration(next - now)}<span class="sub">${clock(next, now)}</span>`;
}

const ending = ({ ended_ms: at, node }, now) =>
  at == null ? "" : ` (at ${clock(at, now)}${node ? ` on ${node}` : ""})`;

function targetOption({ paused, scope, problems }) {
  if (paused || !String(scope).startsWith("each")) return "";
  return ` --target ${nameArgument(String(list(problems)[0]?.target ?? "TARGET"))}`;
}

const scheduleDetails = (s, now) => html`<div><h3>Tasks</h3><p>${s.tasks ?? "Unknown"}${
    s.scope ? `, on ${s.scope}` : ""}.${s.last ? ` Last duration: ${s.last}.` : ""}</p>${
    s.paused ? html`<p>Paused: ${s.paused}.</p>` : nothing}${
    list(s.problems).map((problem) => html`<p class="warning">${
      problem.target ? `On ${problem.target}` : "Problem"}: ${problem.reason}${
      ending(problem, now)}.</p>`)}</div>
  <div><h3>${s.paused ? "Resume" : "Run now"}</h3>${tenure(
    `schedule ${s.paused ? "resume" : "run --wait"} ${nameArgument(String(s.id))}` +
    targetOption(s))}</div>`;

function scheduleRow(s, now) {
  const id = `schedule ${s.id}`;
  return html`<tr class="opens" @click=${(event) => toggle(event, id)}>
    <td>${expander(id, s.id)}<span class="sub">${s.fires}</span></td><td>${scheduleState(s)}</td>
    <td class="mid">${runs(list(s.history))}</td><td class="time mid">${day(s, now)}</td>
    <td class="right nowrap">${nextTick(s, now)}</td></tr>
    ${detailRow(id, 5, () => scheduleDetails(s, now))}`;
}

export function schedules({ schedules: listed, found, counts, now_ms: now }) {
  if (!list(listed).length) return nothing;
  const { rows: shown, empty, note } =
    searched(listed, found?.schedules, (s) => s.id, (s) => matches(s.id, s.tasks));
  const subtitle = counts?.schedules > list(listed).length && !ui.find
    ? `the first ${list(listed).length} of ${count(counts.schedules)}; search to find the others`
    : "each tick starts once per cluster";
  return card("schedules", "Schedules", subtitle, html`${table({
    shown,
    empty,
    head: html`<th>Schedule</th><th>State</th><th class="mid">Last runs</th>
      <th class="time mid"><span class="off-screen">Next 24 hours</span>${dayScale(now)}</th>
      <th class="right">Next</th>`,
    row: shown.map((s) => scheduleRow(s, now)),
  })}${note}`);
}

const STEP_NAMES = {
  copy: "Copy", fence: "Fence source", cleanup: "Clean up",
  catch_up: "Catch up", replace: "Replace", rollback: "Roll back",
};
/** The steps of a shard migration, of a replica migration, and of an aborted replica migration. */
const PLANS = [["copy", "fence", "cleanup"], ["catch_up", "replace"], ["catch_up", "rollback"]];

const step = (migration, name, i, current) => {
  const now = i === current;
  const cutover = name === "cleanup";
  const progress = migration.stuck ? ", stalled"
    : migration.progress == null ? "" : `, ${Math.floor(migration.progress * 100)} %`;
  return html`${cutover ? html`<li class="edge" aria-hidden="true"></li>` : nothing}<li
    class=${i < current ? "done" : now ? "now" : ""}
    aria-current=${now ? "step" : nothing}>${
      STEP_NAMES[name]}${now ? progress : ""}${
      cutover ? html`<span class="sub">after the cutover</span>` : nothing}</li>`;
};

function migrationRow(migration) {
  const plan = PLANS.find((names) => names.includes(migration.step)) ?? [];
  const subject = migration.shard === "replica" ? "Replica" : `Shard ${migration.shard ?? ""}`;
  const end = (word, name) => name ? html` ${word} <bdi>${name}</bdi>` : nothing;
  return html`<div class="move"><div class="head">
    <h3>${subject} migrating${end("from", migration.from)}${end("to", migration.to)}</h3>
    <span class="soft grow">${migration.text}</span>
    <span class="soft nowrap">for ${duration(migration.for_ms)}</span></div>
  <ol class="steps">${
    plan.map((name, i) => step(migration, name, i, plan.indexOf(migration.step)))}</ol></div>`;
}

/** Renders one node's row of the shard map. */
function nodeRow(map, m, down) {
  const name = map.members[m];
  const cells = map.owner.map((owner, i) =>
    owner === m ? "own"
    : map.moving?.[i] === m ? "coming"
    : !list(map.replicas?.[i]).includes(m) ? null
    : down ? "lost" : "copy");
  const total = (kind) => cells.filter((cell) => cell === kind).length;
  const copies = total("copy") + total("lost");
  return html`<tr><th scope="row"><bdi>${name}</bdi></th>
    <td class="soft nowrap">primary: ${total("own")}</td>
    <td>${shardRow(cells, map.load ?? [], `${copies} replicas`)}</td></tr>`;
}

/** Renders the shard map, if any. Above 64 shards, each column is a group. */
export function shards({ shards: map, migrations, members, groups: statuses }) {
  if (!map) return nothing;
  const names = Array.isArray(map.members) ? map.members : [];
  const columns = map.owner?.length;
  const down = new Set([
    ...list(members).filter((m) => m.state === "unreachable").map((m) => m.name),
    ...list(statuses).flatMap((g) => list(g.replicas)).filter((r) => !r.alive).map((r) => r.node),
  ]);
  const groups = map.groups ? ` in ${columns} groups` : "";
  const sizes = list(map.replicas).map((nodes) => list(nodes).length);
  const [least, most] = [Math.min(...sizes), Math.max(...sizes)];
  const copies = most > 1 ? `, ${least < most ? `${least} to ` : ""}${most} replicas each` : "";
  const note = map.truncated ? `${count(map.count)}; only the first ${columns} groups are shown`
    : `${count(map.count ?? columns)}${groups} on ${names.length} nodes${copies}`;
  return card("shards", "Shards", columns ? note : "", columns
    ? html`<table class="map"><thead><tr><td colspan="2"></td><td>${
        shardScale(map.groups ?? map.owner.map((_, i) => i))}</td></tr></thead><tbody>${
        names.map((name, m) => nodeRow(map, m, down.has(name)))}</tbody></table>
      ${shardLegend(down.size > 0, Boolean(map.load))}${list(migrations).map(migrationRow)}`
    : placeholder("Unknown."));
}
