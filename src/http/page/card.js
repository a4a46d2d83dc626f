/** Layout shared by all sections. */

import { html, nothing } from "./lit-html/lit-html.js";
import { ui } from "./controls.js";
import { readable } from "./format.js";

/** Returns the non-null rows, or none if the list is missing. */
export const list = (rows) => (Array.isArray(rows) ? rows.filter((row) => row != null) : []);

export const card = (id, title, note, content) => html`<section class="card" id=${id}
  aria-labelledby="${id}-title"><h2 id="${id}-title">${title}${
    note ? html` <small>${note}</small>` : nothing
  }</h2>${content}</section>`;

/** Renders a message, in which backticks enclose commands. */
export const prose = (text) => String(text ?? "").split(/`(tenure [^`]*)`(?= |[.;,]|$)/)
  .map((part, i) => (i % 2 ? html`<code>${part}</code>` : readable(part)));

export const placeholder = (text) => html`<p class="empty">${text}</p>`;

export const noMatches = (place = "") => html`No matches for “<bdi class="typed">${
  ui.find}</bdi>”${place}.`;

/**
 * Applies the search to the `listed` rows of the status, which may be only a sample. `answer` is
 * the server's, which alone can tell that nothing matches. `limit` says what the server does not
 * search. Returns the `rows`, what to say if there are none (`empty`), and a `note` to put below
 * them.
 */
export function searched(listed, answer, nameOf, isMatch, limit = "") {
  if (!ui.find) return { rows: list(listed), empty: nothing, note: nothing };
  const found = list(answer?.rows);
  const names = new Set(found.map(nameOf));
  const rows = [...found, ...list(listed).filter((row) => !names.has(nameOf(row)) && isMatch(row))];
  const caveat = !answer ? "Searching…"
    : answer.error ? `${rows.length ? "Other matches are unknown" : "Unknown"}: ${answer.error}.`
    : answer.truncated ? "There are more matches. Type more of the name." : limit;
  return {
    rows,
    empty: caveat === limit ? html`${noMatches()} ${limit}` : caveat,
    note: caveat && rows.length ? html`<p class="rest">${caveat}</p>` : nothing,
  };
}

/** Renders a table, or `empty` if it has no rows. */
export function table({ shown, head, row, empty = noMatches() }) {
  if (!shown.length) return placeholder(empty);
  return html`<table><thead><tr>${head}</tr></thead><tbody>${row}</tbody></table>`;
}
