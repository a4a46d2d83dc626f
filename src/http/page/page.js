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
/** An older status is greyed out, because it says nothing about the present. */
const LIVE_MS = POLL_MS + UNREACHABLE_MS;
const TOKEN = "tenure-token";

/** Last known server state. Times are from `performance.now()`. */
const server = {
  /** Last response, and when it arrived. */
  status: null,
  receivedAt: null,
  /** The last answer to a search, with its `text` and `receivedAt`. */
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
  // The browser would refuse to send such a header, which must not look like an outage.
  if (/[^ -~]/.test(token.value)) {
    server.locked = true;
    throw new HttpError("invalid token");
  }
  const headers = token.value ? { Authorization: `Bearer ${token.value}` } : {};
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  const response = await fetch(path, { headers, signal, cache: "no-store" });
  server.locked = response.status === 401;
  if (response.ok) return response.json();
  throw new HttpError(
    (await response.text()).trim().slice(0, 200) || `status ${response.status}`);
}

let searching = false;

/** Asks the server for the search text, even while the page is paused. */
async function find() {
  const text = ui.find;
  if (searching || !text || server.locked) return;
  searching = true;
  let answer;
  try {
    answer = await get(`status/search?text=${encodeURIComponent(text)}`);
  } catch (cause) {
    const unknown = { error: cause instanceof HttpError ? cause.message : "no response" };
    answer = { locks: unknown, schedules: unknown, groups: unknown };
  }
  searching = false;
  server.found = { ...answer, text, receivedAt: performance.now() };
  draw();
  if (ui.find !== text) find();
}

let polling = false;

async function poll() {
  if (polling || document.hidden || ui.pausedAt !== null || server.locked) return;
  polling = true;
  server.sentAt ??= performance.now();
  try {
    const status = await get("status?cluster");
    Object.assign(server, { status, receivedAt: performance.now(), sentAt: null, error: "" });
  } catch (error) {
    server.error = error instanceof HttpError ? error.message : "";
  } finally {
    polling = false;
  }
  find();
  draw();
}

const minus = (value, by) => (value == null ? value : Math.max(0, value - by));
const plus = (value, by) => (value == null ? value : value + by);
const each = (rows, f) => rows && list(rows).map((row) => ({ ...row, ...f(row) }));

const agedLocks = (rows, age) => each(rows, (l) => ({
  remaining_ms: minus(l.remaining_ms, age),
  delay_ms: minus(l.delay_ms, age),
  held_ms: plus(l.held_ms, age),
  holders: each(l.holders, (h) => ({ held_ms: plus(h.held_ms, age) })),
  waiters: l.waiters && list(l.waiters).map((w) => [w[0], w[1], plus(w[2], age)]),
}));

/** Returns the answer to the current search as of `now`, or `null` if it has not arrived. */
function currentAnswer(now) {
  const { found } = server;
  if (found?.text !== ui.find) return null;
  const rows = agedLocks(found.locks?.rows, Math.max(0, now - found.receivedAt));
  return { ...found, locks: { ...found.locks, rows } };
}

/** Advances a status by `age` ms. If it is stale, states become unknown. */
function aged(status, age, down) {
  return {
    ...status,
    taken_ms: status.now_ms,
    now_ms: (status.now_ms ?? Date.now() - age) + age,
    gates: each(status.gates, (g) => ({
      remaining_ms: minus(g.remaining_ms, age),
      ...(down && { phase: "unknown", lease: "unknown", level: "info", in_flight: null }),
    })),
    locks: agedLocks(status.locks, age),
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
  change({ pausedAt: ui.pausedAt === null ? performance.now() : null });
  poll();
}

function search(event) {
  change({ find: event.target.value });
  find();
}

const bar = (status, down, isOld) => html`<header><div class="bar">
  <span class="brand">${logo}Tenure</span>${status
    ? html`<span class="where"><b>${status.cluster_id}</b> ${status.node_id
        ? html`<span class="soft">as seen by <bdi>${status.node_id}</bdi></span>` : nothing}</span>
      <input class="find" type="search" placeholder="Search   /" aria-label="Search"
        .value=${ui.find} @input=${search}>
      ${down ? state("critical", "not live")
        : ui.pausedAt !== null ? state("paused", "paused")
        : isOld ? state("info", "updating") : state("ok", "live")}
      <button class="tool" @click=${pause}>${ui.pausedAt === null ? "Pause" : "Resume"}</button>`
    : nothing}</div></header>`;

function unlock(event) {
  event.preventDefault();
  token.set(new FormData(event.target).get("token").trim());
  Object.assign(server, { locked: false, sentAt: null, error: "" });
  poll();
}

const login = () => html`<main><form class="card login" @submit=${unlock}>
  <h1>This server requires a token</h1>
  <p>Enter the token from this server's <code>ops_read_token_file</code>, which
    <code>tenure cert</code> creates as <code>NAME.token</code>, or from its
    <code>ops_token_file</code>. It is stored until this tab is closed.</p>${token.value
      ? html`<p class="critical" role="alert">Invalid token.</p>` : nothing}
  <label>Token <input name="token" type="password" autocomplete="off" required autofocus></label>
  <button class="tool">Show status</button></form></main>`;

/** Renders a status. `failure` replaces the summary while the status is stale. */
const page = (s, failure) => html`<main class=${failure ? "stale" : ""}>
  ${failure ? summary(failure) : summary(s.health, s)}${failure ? nothing : alerts(s.alerts, s.now_ms)}
  ${groups(s, failure)}${shards(s)}${gates(s)}${locks(s)}${schedules(s)}
  <div class="pair">${members(s.members)}${events(s.events, s.now_ms)}</div>
  <footer><span>Tenure ${s.version}</span>${token.value ? nothing
    : html`<a href="status?cluster">JSON</a>`}<a href="metrics">metrics</a>
    <span>This page is read-only.${s.tls ? html` Commands need a client certificate: set
      <code>TENURE_CONFIG</code> to a file with its <code>node_id</code> and
      <code>tls_*</code> settings.` : nothing}</span>
</footer></main>`;

const MARKS = { ok: "●", busy: "●", warning: "▲", critical: "■" };

function title(status, health, down) {
  const name = status?.cluster_id ?? "Tenure";
  // A page that does not poll must not keep reporting health, but an outage stays in the title.
  if (status && !down && (document.hidden || ui.pausedAt !== null)) {
    return `○ ${name}, as of ${clock(server.status.now_ms, status.now_ms)}`;
  }
  return `${MARKS[health?.level] ?? "○"} ${name}: ${health?.headline ?? "status"}`;
}

function draw() {
  // A pause stops the requests and the countdowns, but the status still grows old.
  const now = ui.pausedAt ?? performance.now();
  const age = server.receivedAt === null ? null : performance.now() - server.receivedAt;
  const isLate = server.sentAt !== null && now - server.sentAt > UNREACHABLE_MS;
  const down = isLate || Boolean(server.error && age === null);
  const isOld = age > LIVE_MS;
  const failure = down ? outage(age) : !isOld ? null
    : { level: "info", headline: "Health unknown.", text: `The status is ${duration(age)} old.` };
  const elapsed = Math.max(0, now - server.receivedAt);
  const status = server.status
    && { ...aged(server.status, elapsed, failure !== null), found: currentAnswer(now) };
  ui.tenure = status?.command;
  const first = failure ?? { level: "info", headline: "Loading status.", text: "" };
  document.title = title(status, server.locked ? null : (failure ?? status?.health), down);
  render(html`${bar(server.locked ? null : status, down, isOld)}${server.locked ? login()
    : status ? page(status, failure) : html`<main>${summary(first)}</main>`}`, document.body);
}

/** Renders `status` as if the server had just returned it. For tests. */
export function show(status) {
  Object.assign(server, { status, receivedAt: performance.now(), sentAt: null, error: "" });
  draw();
}

document.addEventListener("visibilitychange", () => {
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
setInterval(() => !document.hidden && draw(), REDRAW_MS);
