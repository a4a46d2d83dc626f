/** UI state and the controls that change it. */

import { html, nothing } from "./lit-html/lit-html.js";

export const ui = {
  /** Search text. Empty shows everything. */
  find: "",
  /** IDs of the rows and lists that the user has toggled. */
  open: new Set(),
  /** The `tenure` command with its connection options. Unset for a standalone node. */
  tenure: null,
  /** The last command copied. */
  copied: "",
  /** When the page was paused, by `performance.now()`; `null` while live. */
  pausedAt: null,
};

let redraw = () => {};

/** Registers the function that renders the page. */
export const onChange = (draw) => {
  redraw = draw;
};

/** Updates the UI state and renders the page. */
export function change(updates) {
  Object.assign(ui, updates);
  redraw();
}

/** Returns whether any of `texts` contains the search text. */
export function matches(...texts) {
  const wanted = ui.find.toLowerCase();
  return texts.some((text) => String(text ?? "").toLowerCase().includes(wanted));
}

/** Expands or collapses a row, unless the user is selecting text in the row. */
export function toggle(event, id) {
  const selection = getSelection();
  if (!selection.isCollapsed && selection.containsNode(event.currentTarget, true)) return;
  if (!ui.open.delete(id)) ui.open.add(id);
  redraw();
}

/** Label of an expandable row. The row handles clicks; the button is for keyboard users. */
export const expander = (id, text, isOpen = ui.open.has(id)) =>
  html`<button class="expander" aria-expanded=${isOpen}><b>${text}</b></button>`;

/** Returns the rows to show, and a button that shows more. It stays, and so keeps the focus. */
export function shortened(id, rows, limit) {
  if (rows.length <= limit) return [rows, nothing];
  const isOpen = ui.open.has(id);
  return [isOpen ? rows : rows.slice(0, limit), html`<p class="rest"><button @click=${
    (event) => toggle(event, id)}>Show ${rows.length - limit} ${
      isOpen ? "fewer" : "more"}</button></p>`];
}

/** Detail row, shown below an expanded row. */
export const detailRow = (id, columns, inside) =>
  ui.open.has(id)
    ? html`<tr class="more"><td colspan=${columns}><div class="inside">${inside()}</div></td></tr>`
    : nothing;

function copy(event, text) {
  event.stopPropagation();
  getSelection().selectAllChildren(event.currentTarget.previousElementSibling);
  // `navigator.clipboard` requires HTTPS, which the operations endpoint does not support.
  if (document.execCommand("copy")) change({ copied: text });
}

/** A command with a copy button. */
export const command = (text) => html`<span class="command"><code>${text}</code><button
  aria-label="Copy ${text}" @click=${(event) => copy(event, text)}>${
    ui.copied === text ? "copied" : "copy"
  }</button></span>`;

/** A `tenure` command for this cluster. A standalone node has no address to connect to. */
export const tenure = (args) => (ui.tenure ? command(`${ui.tenure} ${args}`)
  : html`<p class="soft">The <code>tenure</code> command requires a cluster.</p>`);
