/** A group's timeline: who was primary when, and the gaps in between. */

import { html, nothing, svg } from "./lit-html/lit-html.js";
import { prose } from "./card.js";
import { shortened } from "./controls.js";
import { shape } from "./graphics.js";
import { clock, duration } from "./format.js";

const SPANS_SHOWN = 5;

const length = (span, now) => Math.max(0, (span.to_ms ?? now) - (span.from_ms ?? now));
const holder = (span) => span.primary ?? "no primary";
const BOUNDS = { at_least: "at least ", at_most: "at most " };

/** Says how long a span has lasted, as far as that is known. */
function term(span, now) {
  if (span.bound === "unknown") return "for an unknown time";
  return `for ${BOUNDS[span.bound] ?? ""}${duration(length(span, now))}${
    span.to_ms ? "" : " so far"}${span.primary && span.serving === false ? ", not serving" : ""}`;
}

const style = ({ serving }) => (serving ? "term" : serving === false ? "gap" : "term unsure");

const sum = (numbers) => numbers.reduce((a, b) => a + b, 0);

/** Returns each span's width in percent. A minimum keeps a gap of seconds visible in a day. */
function widths(spans, now) {
  const least = spans.map((span) => Math.min(span.primary ? 14 : 1.5, 90 / spans.length));
  const lengths = spans.map((span) => length(span, now) + 1);
  const scale = (100 - sum(least)) / sum(lengths);
  return lengths.map((ms, i) => least[i] + ms * scale);
}

/** The spans as a bar that ends at `now`. */
export function bar(spans, now) {
  const all = widths(spans, now);
  const text = (span) => `${holder(span)} ${term(span, now)}`;
  const segment = (span, i) => svg`<foreignObject x="${sum(all.slice(0, i))}%" width="${all[i]}%"
    height="24">${html`<div class=${style(span)} title=${text(span)}>${
      span.primary || all[i] > 25 ? holder(span) : ""}</div>`}</foreignObject>`;
  return html`<svg class="row" height="24" role="img" aria-label=${spans.map(text).join(", ")}>${
    spans.map(segment)}</svg>`;
}

/** One line about the latest gap, for a group whose spans are not listed. */
export function lastGap(spans, now) {
  const gap = spans.findLast((span) => !span.primary);
  return gap ? html`<span class="sub">${clock(gap.from_ms, now)}, no primary ${
    term(gap, now)}: ${gap.reason}</span>` : nothing;
}

/** The spans with their reasons, newest first. */
export function reasons(id, spans, now) {
  const [shown, more] = shortened(id, spans.toReversed(), SPANS_SHOWN);
  return html`<ul class="events">${shown.map((span) => html`<li>
    <time>${clock(span.from_ms, now)}</time>${shape(span.level, 13)}<span><b>${holder(span)}</b>
      ${term(span, now)}${
        span.epoch ? `, epoch ${span.epoch}` : ""}<span class="sub">${prose(span.reason)}</span>
    </span></li>`)}</ul>${more}`;
}
