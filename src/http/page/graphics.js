/** SVG graphics. Geometry uses attributes, because the page's CSP forbids `style=`. */

import { html, nothing, svg } from "./lit-html/lit-html.js";
import { DAY, HOUR, duration } from "./format.js";

/** Icon for each level. */
const SHAPES = {
  ok: svg`<circle cx="7" cy="7" r="6.2" class="full"/><path d="M4.2 7.2l2 2 3.7-4.1"/>`,
  busy: svg`<circle cx="7" cy="7" r="5.4"/><path d="M7 1.6a5.4 5.4 0 0 1 0 10.8z" class="full"/>`,
  warning: svg`<path d="M7 .9L13.6 13H.4z" class="full"/><path d="M7 5v3.8M7 10.1v1.3"/>`,
  critical: svg`<path d="M4.2.6h5.6l3.6 3.6v5.6l-3.6 3.6H4.2L.6 9.8V4.2z" class="full"/><path
    d="M4.6 4.6l4.8 4.8M9.4 4.6L4.6 9.4"/>`,
  info: svg`<circle cx="7" cy="7" r="5.4"/>`,
  paused: svg`<circle cx="7" cy="7" r="5.4"/><path d="M5.4 4.8v4.4M8.6 4.8v4.4"/>`,
};

/** Maps an unknown level to `info`. */
const known = (level) => (Object.hasOwn(SHAPES, level ?? "") ? level : "info");

export const shape = (level, size = 14) => svg`<svg class="shape ${known(level)}" width=${size}
  height=${size} viewBox="0 0 14 14" aria-hidden="true">${SHAPES[known(level)]}</svg>`;

export const state = (level, word) =>
  html`<span class="state ${known(level)}">${shape(level)}<span>${word}</span></span>`;

/** Width of the lease bar, in px. */
const LEASE = 92;

/** Bar for the remaining lease time. `expiredLabel` is the label of an expired lease. */
export function lease(left, ttl, level, expiredLabel) {
  const part = Math.min(1, left / (ttl || left)) * LEASE;
  const bar =
    left > 0
      ? svg`<rect class="track" width=${LEASE} height="8" rx="4"/><rect class="left"
          width=${Math.max(4, part)} height="8" rx="4"/>`
      : svg`<rect class="none" x=".5" y=".5" width=${LEASE - 1} height="7" rx="3.5"/>`;
  return html`<span class="lease ${level}"><svg width=${LEASE} height="8" aria-hidden="true">${bar}
    </svg><span class=${level === "ok" ? "soft" : ""}>${
      left > 0 ? `${duration(left)} left`
        : (expiredLabel ?? (left === 0 ? "may have expired" : "unknown"))
    }</span></span>`;
}

const RUNS = {
  succeeded: "ok", failed: "critical", lost: "warning", missed: "warning", skipped: "info",
};

/** Recent runs of a schedule, newest on the right. */
export function runs(history) {
  if (!history.length) return html`<span class="soft">–</span>`;
  const good = history.filter((run) => run === "succeeded").length;
  const label = `${good} of the last ${history.length} runs succeeded`;
  return html`<span class="runs" role="img" aria-label=${label} title=${history.join(", ")}>${
    history.slice(-8).map((run) => shape(RUNS[run], 12))
  }</span>`;
}

const WIDTH = 400;
const at = (time, now) => ((time - now) / DAY) * WIDTH;

/** Every fourth hour of the next 24, in local time. */
function hours(now) {
  const first = new Date(now);
  first.setHours(Math.floor(first.getHours() / 4) * 4 + 4, 0, 0, 0);
  return [0, 1, 2, 3, 4, 5].map((i) => first.getTime() + i * 4 * HOUR).filter((t) => t < now + DAY);
}

export const dayScale = (now) => svg`<svg class="day scale" viewBox="0 0 ${WIDTH} 18"
  aria-hidden="true"><text x="0" y="13">now</text>${hours(now)
    .filter((t) => at(t, now) > 44 && at(t, now) < WIDTH - 14)
    .map((t) => svg`<text x=${at(t, now)} y="13" text-anchor="middle">${
      new Date(t).getHours()}:00</text>`)}</svg>`;

/** Timeline of a schedule's ticks and window over the next 24 hours. */
export function day({ next, window, paused }, now) {
  const inside = (t) => Math.min(WIDTH, Math.max(0, at(t, now)));
  const [from, to] = (window ?? []).map(inside);
  const fires = Array.isArray(next) ? next.filter((t) => t >= now && t < now + DAY) : [];
  const line = (name, t, top, bottom) => svg`<line class=${name} x1=${at(t, now)} x2=${at(t, now)}
    y1=${top} y2=${bottom}/>`;
  return html`<svg class="day" viewBox="0 0 ${WIDTH} 30" aria-hidden="true">${
    to > from ? svg`<rect class="window" x=${from} width=${to - from} height="30"/>` : nothing
  }${hours(now).map((t) => line("hour", t, 0, 30))}<g class=${paused ? "gone" : ""}>${
    next?.every_ms ? svg`<line class="often" x2=${WIDTH} y1="15" y2="15"/>` : nothing
  }${fires.map((t) => line("fire", t, 8, 22))}</g></svg>`;
}

/** Markers in the shard map. */
const CELLS = {
  copy: svg`<circle class="copy" cy="15" r="3.2"/>`,
  lost: svg`<path class="lost" d="M-4 11l8 8m0 -8l-8 8"/>`,
};

/** One node's row of the shard map. Each column has a kind in `cells` and a `load` from 0 to 10. */
export function shardRow(cells, load, label) {
  const wide = 100 / cells.length;
  const box = (name, i, y, height) => svg`<rect class=${name} x="${wide * i}%" y=${y}
    width="${wide * 0.9}%" height=${height} rx="4"/>`;
  return html`<svg class="row" height="30" role="img" aria-label=${label}>${cells.map((kind, i) => {
    const tall = 6 + 2.4 * Math.min(10, load[i] ?? 5);
    return svg`${box("cell", i, 0, 30)}${
      kind === "own" ? box("own", i, 30 - tall, tall)
      : kind === "coming" ? box("coming", i, 1, 28)
      : kind ? svg`<svg x="${wide * (i + 0.45)}%" overflow="visible">${CELLS[kind]}</svg>`
      : nothing
    }`;
  })}</svg>`;
}

/** Column labels, thinned out to fit. */
export function shardScale(names) {
  const every = Math.ceil(names.length / 24);
  const text = (name, i) => i % every ? nothing : svg`<text
    x="${(100 / names.length) * (i + 0.45)}%" y="11" text-anchor="middle">${name}</text>`;
  return html`<svg class="row" height="16" aria-hidden="true">${names.map(text)}</svg>`;
}

/** Legend of the shard map. */
export const shardLegend = (hasUnreachable, hasLoad) => html`<p class="key">
  <span><svg width="16" height="12"><rect class="own" width="16" height="9" y="3" rx="3"/></svg>
    primary${hasLoad ? " (height shows load)" : ""}</span>
  <span><svg width="8" height="8"><circle class="copy" cx="4" cy="4" r="3.2"/></svg>replica</span>
  <span><svg width="16" height="12"><rect class="coming" x="1" y="1" width="14" height="10"
    rx="3"/></svg>migrating</span>
  ${hasUnreachable ? html`<span><svg width="10" height="10"><path class="lost"
    d="M1 1l8 8m0 -8l-8 8"/>
    </svg>unreachable replica</span>` : nothing}</p>`;
