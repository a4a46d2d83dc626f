/** Layout shared by all sections. */

import { html, nothing } from "./lit-html/lit-html.js";
import { ui } from "./controls.js";

/** Returns the non-null rows, or none if the list is missing. */
export const list = (rows) => (Array.isArray(rows) ? rows.filter((row) => row != null) : []);

export const card = (id, title, note, content) => html`<section class="card" id=${id}
  aria-labelledby="${id}-title"><h2 id="${id}-title">${title}${
    note ? html` <small>${note}</small>` : nothing
  }</h2>${content}</section>`;

/** Renders a message, in which backticks enclose commands. */
export const prose = (text) => String(text ?? "").split(/`(tenure [^`]*)`(?= |[.;,]|$)/)
  .map((part, i) => (i % 2 ? html`<code>${part}</code>` : part));

export const placeholder = (text) => html`<div class="empty">${text}</div>`;

/** Renders a table, or a placeholder if the search hides all rows. */
export function table({ shown, head, row }) {
  if (!shown.length) return placeholder(html`No matches for “${ui.find}”.`);
  return html`<table><thead><tr>${head}</tr></thead><tbody>${row}</tbody></table>`;
}
