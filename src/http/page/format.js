/** Value formatting. Unknown values are shown as a dash. */

export const SECOND = 1000;
export const MINUTE = 60 * SECOND;
export const HOUR = 60 * MINUTE;
export const DAY = 24 * HOUR;

const UNKNOWN = "–";

/** Formats a duration in ms. */
export function duration(ms) {
  if (ms == null) return UNKNOWN;
  if (ms >= 1 && ms < 100) return `${Math.round(ms)} ms`;
  if (ms < 10 * SECOND) return `${(ms / SECOND).toFixed(1)} s`;
  if (ms < 90 * SECOND) return `${Math.round(ms / SECOND)} s`;
  if (ms < 90 * MINUTE) return `${Math.round(ms / MINUTE)} min`;
  if (ms >= 2 * DAY) return `${Math.round(ms / DAY)} days`;
  const minutes = Math.floor((ms % HOUR) / MINUTE);
  return `${Math.floor(ms / HOUR)} h${ms < 10 * HOUR && minutes ? ` ${minutes} min` : ""}`;
}

/** Formats a latency in µs. */
export function latency(us) {
  if (us == null) return UNKNOWN;
  if (us < 1000) return `${us} µs`;
  return us < 100_000 ? `${(us / 1000).toFixed(1)} ms` : `${Math.round(us / 1000)} ms`;
}

/** Formats a number with digit grouping. */
export const count = (n) =>
  n == null ? UNKNOWN : String(n).replace(/\B(?=(\d{3})+$)/g, "\u202f");

/** Formats a number with a singular or plural noun. */
export const plural = (n, one, many) => `${count(n)} ${n === 1 ? one : many}`;

// Creating a formatter is slow, and each redraw formats the times of every group.
const [TIME, SECONDS, WEEKDAY, DATE] =
  [{}, { second: "2-digit" }, { weekday: "short" }, { day: "numeric", month: "short" }].map(
    (more) => new Intl.DateTimeFormat(
      "en-GB", { hour: "2-digit", minute: "2-digit", timeZoneName: "short", ...more }));

/** Formats a time in the browser's zone, with seconds if near and the day if ambiguous. */
export function clock(ms, now) {
  if (ms == null) return UNKNOWN;
  const away = Math.abs(now - ms);
  const form = away < HOUR ? SECONDS : away > 6 * DAY ? DATE : away > 20 * HOUR ? WEEKDAY : TIME;
  return form.format(ms);
}

/** Restores the apostrophes in a name, which the server escapes for the sake of shells. */
export const readable = (text) =>
  String(text ?? "").replace(/\\(\\|x27)/g, (all, code) => (code === "x27" ? "'" : all));

/** Quotes a shell argument. Names are untrusted, and must not inject code into a pasted command. */
export function quoted(name) {
  if (/^[\w@%+=:,./-]+$/.test(name)) return name;
  if (!/[\p{Cc}\p{Cf}]/u.test(name)) return `'${name.replaceAll("'", `'\\''`)}'`;
  const code = (c) => `\\U${c.codePointAt(0).toString(16).padStart(8, "0")}`;
  return `$'${name.replace(/[\p{Cc}\p{Cf}'\\]/gu, code)}'`;
}

/** Formats a name as an argument of the `tenure` command, which unescapes it. */
export const nameArgument = (name) => quoted(name.replaceAll("\\", "\\\\").replace(/^-/, "\\x2d"));
