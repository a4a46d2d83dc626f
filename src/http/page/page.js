/** Read-only status page. Polls the server while visible, and counts leases down between polls. */

import { html, nothing, render, svg } from "./lit-html/lit-html.js";
import { list } from "./card.js";
import { alerts, events, members, summary } from "./cluster.js";
import { change, onChange, ui } from "./controls.js";
import { groups } from "./groups.js";
import { gates, locks } from "./leases.js";
import { state } from "./graphics.js";
import { clock, duration } from "./format.js";
import { schedules, shards } from "./work.js";

const POLL_MS = 1000;
const REDRAW_MS = 250;
/** The server counts as unreachable once a request has been pending this long. */
const UNREACHABLE_MS = 1500;
const TIMEOUT_MS = 5000;
const MAX_LOCKS = 50;
const TOKEN = "tenure-token";

/** Last known server state. Times are from `performance.now()`. */
const server = {
  /** Last response, and when it arrived. */
  status: null,
  receivedAt: null,
  /** Results of the lock search. */
  found: null,
  /** When the oldest request without a response was sent, or `null`. */
  sentAt: null,
  /** The server's error message, if any. */
  error: "",
  /** Whether the server requires a token, or rejected the current one. */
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

class HttpError extends Error {}

async function get(path) {
  const headers = token.value ? { Authorization: `Bearer ${token.value}` } : {};
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  const response = await fetch(path, { headers, signal, cache: "no-store" });
  server.locked = response.status === 401;
  if (response.ok) return response.json();
  throw new HttpError(
    (await response.text()).trim().slice(0, 200) || `status ${response.status}`);
}

/** Returns the locks whose names start with `text`, or `null` on error. */
const find = (text) => get(`status/locks?prefix=${encodeURIComponent(text)}&limit=${MAX_LOCKS}`)
  .then((result) => result?.locks, () => null);

let polling = false;

async function poll() {
  if (polling || document.hidden || ui.pausedAt !== null || server.locked) return;
  polling = true;
  server.sentAt ??= performance.now();
  try {
    const status = await get("status?cluster");
    Object.assign(server, { status, receivedAt: performance.now(), sentAt: null, error: "" });
    server.found = ui.find ? await find(ui.find) : null;
  } catch (error) {
    server.error = error instanceof HttpError ? error.message : "";
  } finally {
    polling = false;
  }
  draw();
}

const minus = (value, by) => (value == null ? value : Math.max(0, value - by));
const plus = (value, by) => (value == null ? value : value + by);
const each = (rows, f) => rows && list(rows).map((row) => ({ ...row, ...f(row) }));

/** Advances a status by `age` ms. If the server is unreachable, states become unknown. */
function aged(status, age, down) {
  const lock = (l) => ({
    remaining_ms: minus(l.remaining_ms, age),
    held_ms: plus(l.held_ms, age),
    waiters: l.waiters && list(l.waiters).map((w) => [w[0], w[1], plus(w[2], age)]),
  });
  return {
    ...status,
    now_ms: (status.now_ms ?? Date.now() - age) + age,
    gates: each(status.gates, (g) => ({
      remaining_ms: minus(g.remaining_ms, age),
      ...(down && { phase: "unknown", lease: "unknown", level: "info", in_flight: null }),
    })),
    locks: each(status.locks, lock),
    found: each(status.found, lock),
    members: each(status.members, (m) =>
      down ? { state: "unknown", rtt_us: null } : { unreachable_ms: plus(m.unreachable_ms, age) }),
    migrations: each(status.migrations, (m) => ({ for_ms: plus(m.for_ms, age) })),
  };
}

/** Health summary for a failing server. `age` is the age of its last response, if any. */
function outage(age) {
  const text = [
    server.error ? `Error: “${server.error}”.`
      : age === null ? "No response yet." : `No response for ${duration(age)}.`,
    age === null ? "" : "The status below may be stale.",
    "Try another member.",
  ].join(" ");
  const headline = `This server ${server.error ? "returned an error" : "is unreachable"}.`;
  return { level: "critical", headline, text };
}

const logo = svg`<svg width="20" height="20" viewBox="0 0 20 20" aria-hidden="true">
  <circle cx="10" cy="10" r="8"/><path d="M10 2a8 8 0 1 1-7.6 5.5"/></svg>`;

function pause() {
  server.sentAt = null;
  change({ pausedAt: ui.pausedAt === null ? performance.now() : null });
  poll();
}

function search(event) {
  change({ find: event.target.value.trim() });
  poll();
}

const bar = (status, down) => html`<header><div class="bar">
  <span class="brand">${logo}Tenure</span>${status
    ? html`<span class="where"><b>${status.cluster_id}</b> ${status.node_id
        ? html`<span class="soft">as seen by <bdi>${status.node_id}</bdi></span>` : nothing}</span>
      <input class="find" type="search" placeholder="Search   /" aria-label="Search"
        .value=${ui.find} @input=${search}>
      ${down ? state("critical", "not live")
        : ui.pausedAt === null ? state("ok", "live") : state("paused", "paused")}
      <button class="tool" @click=${pause}>${ui.pausedAt === null ? "Pause" : "Resume"}</button>`
    : nothing}</div></header>`;

function unlock(event) {
  event.preventDefault();
  token.set(new FormData(event.target).get("token").trim());
  server.locked = false;
  poll();
}

const login = () => html`<main><form class="card login" @submit=${unlock}>
  <h1>This server requires a token</h1>
  <p>Enter the token from <code>ops_token_file</code>. It is stored until this tab is
    closed.</p>${token.value
      ? html`<p class="critical" role="alert">Invalid token.</p>` : nothing}
  <label>Token <input name="token" type="password" autocomplete="off" required autofocus></label>
  <button class="tool">Show status</button></form></main>`;

/** Renders a status. `failure` replaces the summary while the server is unreachable. */
const page = (s, failure) => html`<main class=${failure ? "stale" : ""}>
  ${summary(failure ?? s.health, s)}${failure ? nothing : alerts(s.alerts, s.now_ms)}
  ${groups(s, failure)}${shards(s)}${gates(s.gates)}${locks(s.locks, s.found, s.counts?.locks)}
  ${schedules(s.schedules, s.now_ms)}
  <div class="pair">${members(s.members)}${events(s.events, s.now_ms)}</div>
  <footer><span>Tenure ${s.version}</span>${token.value ? nothing
    : html`<a href="status?cluster">JSON</a>`}<a href="metrics">metrics</a>
    <span>This page is read-only.${s.tls ? html` Commands need a client certificate: set
      <code>TENURE_CONFIG</code> to a file with its <code>node_id</code> and
      <code>tls_*</code> settings.` : nothing}</span>
</footer></main>`;

const MARKS = { ok: "●", busy: "●", warning: "▲", critical: "■" };

function title(status, health) {
  const name = status?.cluster_id ?? "Tenure";
  // A hidden tab does not poll, so its title must not keep reporting health.
  if (document.hidden) return `○ ${name}, as of ${clock(Date.now(), Date.now())}`;
  return `${MARKS[health?.level] ?? "○"} ${name}: ${health?.headline ?? "status"}`;
}

function draw() {
  const now = ui.pausedAt ?? performance.now();
  const age = server.receivedAt === null ? null : Math.max(0, now - server.receivedAt);
  const down = server.sentAt !== null && now - server.sentAt > UNREACHABLE_MS;
  const failure = down || (server.error && age === null) ? outage(age) : null;
  const { status: last, found } = server;
  const status = last && aged({ ...last, found }, age, failure !== null);
  ui.tenure = last?.command;
  const first = failure ?? { level: "info", headline: "Loading status.", text: "" };
  document.title = title(status, server.locked ? null : (failure ?? status?.health));
  render(html`${bar(server.locked ? null : status, failure !== null)}${server.locked ? login()
    : status ? page(status, failure) : html`<main>${summary(first)}</main>`}`, document.body);
}

/** Renders `status` as if the server had just returned it. For tests. */
export function show(status) {
  Object.assign(server, { status, receivedAt: performance.now(), sentAt: null, error: "" });
  draw();
}

document.addEventListener("visibilitychange", () => {
  server.sentAt = null;
  draw();
  poll();
});
document.addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target.matches("input")) return;
  event.preventDefault();
  document.querySelector(".find")?.focus();
});

token.load();
onChange(draw);
draw();
poll();
setInterval(poll, POLL_MS);
setInterval(() => ui.pausedAt === null && !document.hidden && draw(), REDRAW_MS);
