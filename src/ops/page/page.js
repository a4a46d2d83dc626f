/** Read-only status page. Polls the server while visible, and ages leases between polls. */

import { html, nothing, render, svg } from "./lit-html/lit-html.js";
import { list } from "./card.js";
import { attention, events, members, verdict } from "./cluster.js";
import { change, onChange, ui } from "./controls.js";
import { gates, locks } from "./leases.js";
import { state } from "./pictures.js";
import { clock, span } from "./words.js";
import { schedules, shards } from "./work.js";

const ASK_EVERY_MS = 1000;
const DRAW_EVERY_MS = 250;
/** Age of an unanswered question above which the server counts as silent. */
const SILENT_AFTER_MS = 1500;
const GIVE_UP_AFTER_MS = 5000;
const MOST_LOCKS = 50;
const TOKEN = "tenure-token";

/** Last known server state. Times are from `performance.now()`. */
const server = {
  /** Last response, and when it arrived. */
  status: null,
  heardAt: null,
  /** Locks that the server has found for the reader's search. */
  found: null,
  /** Instant of the first question since then; `null` if none is open. */
  askedAt: null,
  /** Reason of the server for giving no status; empty if it said none. */
  refusal: "",
  /** Set while the server wants a token, or another one. */
  locked: false,
};

/** Bearer token, kept in session storage if available. */
const token = {
  value: "",
  load() {
    try {
      this.value = sessionStorage.getItem(TOKEN) ?? "";
    } catch {
      // Without storage, the page prompts for the token after each reload.
    }
  },
  set(value) {
    this.value = value;
    try {
      sessionStorage.setItem(TOKEN, value);
    } catch {
      // As above.
    }
  },
};

class Refusal extends Error {}

async function get(path) {
  const headers = token.value ? { Authorization: `Bearer ${token.value}` } : {};
  const signal = AbortSignal.timeout(GIVE_UP_AFTER_MS);
  const answer = await fetch(path, { headers, signal, cache: "no-store" });
  server.locked = answer.status === 401;
  if (answer.ok) return answer.json();
  throw new Refusal((await answer.text()).trim().slice(0, 200) || `status ${answer.status}`);
}

/** Locks whose names begin with the text; none if the server cannot say. */
const find = (text) => get(`status/locks?prefix=${encodeURIComponent(text)}&limit=${MOST_LOCKS}`)
  .then((answer) => answer?.locks, () => null);

let asking = false;

async function ask() {
  if (asking || document.hidden || ui.pausedAt !== null || server.locked) return;
  asking = true;
  server.askedAt ??= performance.now();
  try {
    const status = await get("status?cluster");
    Object.assign(server, { status, heardAt: performance.now(), askedAt: null, refusal: "" });
    server.found = ui.find ? await find(ui.find) : null;
  } catch (error) {
    server.refusal = error instanceof Refusal ? error.message : "";
  } finally {
    asking = false;
  }
  draw();
}

const less = (value, by) => (value == null ? value : Math.max(0, value - by));
const plus = (value, by) => (value == null ? value : value + by);
const each = (rows, f) => rows && list(rows).map((row) => ({ ...row, ...f(row) }));

/**
 * Status as it is `age` ms after the answer, by the server's clock. Of a silent server nothing is
 * known but that its leases run out.
 */
function aged(status, age, silent) {
  const lock = (l) => ({
    remaining_ms: less(l.remaining_ms, age),
    held_ms: plus(l.held_ms, age),
    waiters: l.waiters && list(l.waiters).map(([who, why, ms]) => [who, why, plus(ms, age)]),
  });
  return {
    ...status,
    now_ms: (status.now_ms ?? Date.now() - age) + age,
    gates: each(status.gates, (g) => ({
      remaining_ms: less(g.remaining_ms, age),
      ...(silent && { phase: "unknown", in_flight: null, reason: "may be over" }),
    })),
    locks: each(status.locks, lock),
    found: each(status.found, lock),
    members: each(status.members, (m) =>
      silent ? { state: "not known" } : { silent_ms: plus(m.silent_ms, age) }),
    migrations: each(status.migrations, (m) => ({ for_ms: plus(m.for_ms, age) })),
  };
}

/** Verdict on a server that owes its status; `age` is that of its last answer, if there is one. */
function silence(age) {
  const text = [
    server.refusal ? `It says “${server.refusal}”.`
      : age === null ? "Nothing heard yet." : `Nothing heard for ${span(age)}.`,
    age === null ? "" : "Below is what it last said; it may be over.",
    "Another member may know more.",
  ].join(" ");
  const headline = `This server ${server.refusal ? "gives no status" : "does not answer"}.`;
  return { level: "bad", headline, text };
}

const logo = svg`<svg width="20" height="20" viewBox="0 0 20 20" aria-hidden="true">
  <circle cx="10" cy="10" r="8"/><path d="M10 2a8 8 0 1 1-7.6 5.5"/></svg>`;

function pause() {
  server.askedAt = null;
  change({ pausedAt: ui.pausedAt === null ? performance.now() : null });
  ask();
}

function search(event) {
  change({ find: event.target.value.trim() });
  ask();
}

const bar = (status, silent) => html`<header><div class="bar">
  <span class="brand">${logo}Tenure</span>${status
    ? html`<span class="where"><b>${status.cluster_id}</b> ${status.node_id
        ? html`<span class="soft">as <bdi>${status.node_id}</bdi> sees it</span>` : nothing}</span>
      <input class="find" type="search" placeholder="Find anything here   /" aria-label="Find"
        .value=${ui.find} @input=${search}>
      ${silent ? state("bad", "not live")
        : ui.pausedAt === null ? state("ok", "live") : state("paused", "paused")}
      <button class="tool" @click=${pause}>${ui.pausedAt === null ? "Pause" : "Resume"}</button>`
    : nothing}</div></header>`;

function unlock(event) {
  event.preventDefault();
  token.set(new FormData(event.target).get("token").trim());
  server.locked = false;
  ask();
}

const door = () => html`<main><form class="card door" @submit=${unlock}>
  <h1>This server wants its token</h1>
  <p>It is in the file that the setting <code>ops.token_file</code> names. This tab keeps it until
    it is closed.</p>${token.value
      ? html`<p class="bad" role="alert">It does not take the one that you gave.</p>` : nothing}
  <label>Token <input name="token" type="password" autocomplete="off" required autofocus></label>
  <button class="tool">Show the status</button></form></main>`;

/** Renders a status. `missing` replaces the summary while the server is unreachable. */
const page = (s, missing) => html`<main class=${missing ? "stale" : ""}>
  ${verdict(missing ?? s.health, s.counts)}${missing ? nothing : attention(s.attention, s.now_ms)}
  ${gates(s.gates)}<div class="pair">${members(s.members)}${events(s.events, s.now_ms)}</div>
  ${locks(s.locks, s.found, s.counts?.locks)}${schedules(s.schedules, s.now_ms)}
  ${shards(s.shards, s.migrations, s.members)}
  <footer><span>Tenure ${s.version}</span>${token.value ? nothing
    : html`<a href="status?cluster">the same as JSON</a>`}<a href="metrics">metrics</a>
    <span>This page changes nothing.</span></footer></main>`;

const MARKS = { ok: "●", busy: "●", warn: "▲", bad: "■" };

function title(status, health) {
  const name = status?.cluster_id ?? "Tenure";
  // A hidden tab does not poll, so its title must not keep reporting health.
  if (document.hidden) return `○ ${name}, as of ${clock(Date.now(), Date.now())}`;
  return `${MARKS[health?.level] ?? "○"} ${name}: ${health?.headline ?? "status"}`;
}

function draw() {
  const now = ui.pausedAt ?? performance.now();
  const age = server.heardAt === null ? null : Math.max(0, now - server.heardAt);
  const silent = server.askedAt !== null && now - server.askedAt > SILENT_AFTER_MS;
  const missing = silent || (server.refusal && age === null) ? silence(age) : null;
  const { status: last, found } = server;
  const status = last && aged({ ...last, found }, age, missing !== null);
  const first = missing ?? { level: "off", headline: "Asking this server.", text: "" };
  document.title = title(status, server.locked ? null : (missing ?? status?.health));
  render(html`${bar(server.locked ? null : status, missing !== null)}${server.locked ? door()
    : status ? page(status, missing) : html`<main>${verdict(first)}</main>`}`, document.body);
}

/** Renders `status` as if the server had just returned it. For tests. */
export function show(status) {
  Object.assign(server, { status, heardAt: performance.now(), askedAt: null, refusal: "" });
  draw();
}

document.addEventListener("visibilitychange", () => {
  server.askedAt = null;
  draw();
  ask();
});
document.addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target.matches("input")) return;
  event.preventDefault();
  document.querySelector(".find")?.focus();
});

token.load();
onChange(draw);
draw();
ask();
setInterval(ask, ASK_EVERY_MS);
setInterval(() => ui.pausedAt === null && !document.hidden && draw(), DRAW_EVERY_MS);
