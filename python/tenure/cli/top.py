"""``tenure top``: a live view of the cluster in a terminal."""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import select
import shutil
import sys
import termios
import threading
import time
import tty
from collections.abc import Iterator, Sequence
from typing import Any

import tenure
from tenure.cli.common import CommandLineError, connect
from tenure.cli.groups import replica_row
from tenure.cli.output import Output, printable

_INTERVAL = 1.0
"""Interval between status requests, in seconds."""
_VIEWS = {"g": "gates", "r": "replicas", "l": "locks", "s": "schedules", "m": "members"}
_COLOURS = {"critical": "31", "warning": "33", "ok": "32", "info": "2"}
_SHAPES = {"critical": "■", "warning": "▲", "ok": "●", "info": "○"}
"""Each level has its own shape, so the display is readable without colour."""
_BAR_WIDTH = 8
_KEY_HELP = "[g]ates [r]eplicas [l]ocks [s]chedules [m]embers  / find  ↑↓ ⏎ queue  q quit"


def arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.epilog = f"Keys: {_KEY_HELP}. NO_COLOR turns colours off."
    parser.add_argument("--once", action="store_true", help="print one frame and exit")
    parser.add_argument(
        "--view",
        choices=sorted(_VIEWS.values()),
        default="gates",
        help="initial view (default: gates)",
    )


def run(args: argparse.Namespace, out: Output) -> int:
    """Shows the cluster status, refreshing it until the user presses ``q``."""
    with connect(args) as client:
        if args.once or out.as_json:
            status = _fetch_status(client)
            size = shutil.get_terminal_size()
            out.value(status, Screen(args.view).lines(status, 0.0, size.columns, 1_000))
            return 0
        if not (sys.stdin.isatty() and sys.stdout.isatty()):
            raise CommandLineError("cannot show a live view without a terminal; use --once")
        _follow(client, Screen(args.view))
    return 0


def _fetch_status(client: tenure.Node) -> dict[str, Any]:
    """Returns the status of the cluster."""
    response = client.ops("/status?cluster")
    if response.status != 200:
        raise tenure.UnavailableError(response.body.strip())
    status: dict[str, Any] = json.loads(response.body)
    return status


class Screen:
    """Display state: the current view, filter and selection."""

    def __init__(self, view: str) -> None:
        self.view = view
        self.filter = ""
        self.is_typing = False
        self.selected = 0
        self.is_open = False
        """Set while the queue of the selected lock is shown."""

    def press(self, key: str) -> bool:
        """Handles a key press. Returns ``False`` if the user quits."""
        if self.is_typing:
            if key in ("\r", "\n", "\x1b"):
                self.is_typing = False
            elif key == "\x7f":
                self.filter = self.filter[:-1]
            elif key.isprintable():
                self.filter += key
        elif key in _VIEWS:
            self.view, self.selected, self.is_open = _VIEWS[key], 0, False
        elif key == "/":
            self.is_typing, self.filter = True, ""
        elif key in ("\x1b[A", "\x1b[B"):
            self.selected = max(0, self.selected + (1 if key.endswith("B") else -1))
        elif key in ("\r", "\n"):
            self.is_open = not self.is_open
        return key != "q" or self.is_typing

    def lines(self, status: dict[str, Any], age: float, width: int, height: int) -> list[str]:
        """Renders a status that was received ``age`` seconds ago."""
        health = status["health"]
        stale = f"  (no response for {_format_duration(age * 1000)})" if age > 3 * _INTERVAL else ""
        lines = [f"{status['cluster_id']}  {_SHAPES[health['level']]} {health['headline']}{stale}"]
        lines += [f"  {_SHAPES[i['level']]} {i['title']}: {i['fix']}" for i in status["alerts"]]
        columns, rows = getattr(self, f"_{self.view}")(status, age * 1000)
        rows = [row for row in rows if self.filter.lower() in " ".join(map(str, row)).lower()]
        self.selected = min(self.selected, max(0, len(rows) - 1))
        lines += ["", *_table(columns, rows)]
        if self.view == "replicas" and status["groups"] is None:
            lines.append("unknown: the groups cannot be read")
        elif not rows:
            lines.append(f"no {self.view}")
        elif self.view == "locks" and self.is_open:
            lines += self._queue(status, str(rows[self.selected][0]))
        footer = f"/{self.filter}" if self.is_typing or self.filter else _KEY_HELP
        return [_clipped(printable(line), width) for line in [*lines[: height - 1], footer]]

    def _gates(self, status: dict[str, Any], age: float) -> tuple[Sequence[str], list[list[Any]]]:
        rows = []
        for gate in status["gates"]:
            remaining = max(0, gate["remaining_ms"] - age)
            bar = round(_BAR_WIDTH * remaining / gate["ttl_ms"]) if gate["ttl_ms"] else 0
            level = (
                "warning"
                if gate.get("renewal_late")
                else "ok"
                if gate["phase"] == "open"
                else "info"
            )
            rows.append(
                [
                    gate["name"],
                    gate["node"],
                    f"{_SHAPES[level]} {gate['phase']}",
                    f"{'█' * bar}{'░' * (_BAR_WIDTH - bar)} {_format_duration(remaining)}",
                    _or_dash(gate["in_flight"]),
                    _or_dash(gate["rejected_1h"]),
                ]
            )
        return ("GATE", "NODE", "STATE", "REMAINING", "IN-FLIGHT", "REJECTED/H"), rows

    def _replicas(self, status: dict[str, Any], _: float) -> tuple[Sequence[str], list[list[Any]]]:
        rows = []
        for group in status["groups"] or ():
            for replica in group["replicas"]:
                row = replica_row(group, replica)
                level = {"primary": "ok", "in sync": "ok", "down": "critical"}.get(
                    row["state"], "warning"
                )
                failing = [error for error in replica["errors"] if error["is_failing"]]
                rows.append(
                    [
                        group["name"],
                        group["mode"],
                        row["replica"],
                        f"{_SHAPES[level]} {row['state']}",
                        row["position"],
                        _or_dash(row["lag"]),
                        "; ".join(f"{error['callback']}: {error['message']}" for error in failing),
                    ]
                )
        return ("GROUP", "MODE", "REPLICA", "STATE", "POSITION", "LAG", ""), rows

    def _locks(self, status: dict[str, Any], age: float) -> tuple[Sequence[str], list[list[Any]]]:
        rows = [
            [
                lock["key"],
                lock["holder"] or "-",
                _format_duration(lock["held_ms"] + age),
                lock["token"],
                len(lock["waiters"]),
                lock["metadata"],
            ]
            for lock in status["locks"]
        ]
        return ("LOCK", "HOLDER", "HELD", "TOKEN", "WAITERS", "METADATA"), rows

    def _queue(self, status: dict[str, Any], key: str) -> list[str]:
        (lock,) = [lock for lock in status["locks"] if lock["key"] == key][:1]
        waiters = [
            f"  {n}. {waiter}  {_format_duration(ms)}"
            for n, (waiter, _, ms) in enumerate(lock["waiters"], 1)
        ]
        return ["", f"waiters for {key}:", *(waiters or ["  none"])]

    def _schedules(self, status: dict[str, Any], _: float) -> tuple[Sequence[str], list[list[Any]]]:
        rows = [
            [
                row["id"],
                row["fires"],
                f"running on {row['run']['node']}" if row.get("run") else row["last_state"] or "-",
                row["last"],
                row.get("paused") or row.get("error") or row.get("blocked_reason") or "",
            ]
            for row in status["schedules"]
        ]
        return ("SCHEDULE", "FIRES", "STATE", "LAST", ""), rows

    def _members(self, status: dict[str, Any], _: float) -> tuple[Sequence[str], list[list[Any]]]:
        rows = [
            [
                row["name"],
                row["address"],
                row["role"],
                f"{_SHAPES['critical' if row['state'] == 'unreachable' else 'ok']} {row['state']}",
                _or_dash(row["behind"]),
                row["version"] or "-",
            ]
            for row in status["members"]
        ]
        return ("MEMBER", "ADDRESS", "ROLE", "STATE", "BEHIND", "VERSION"), rows


class _Poller:
    """Polls the status on a thread, so that an unreachable cluster does not block key presses."""

    def __init__(self, client: tenure.Node) -> None:
        self.status = _fetch_status(client)
        self.updated_at = time.monotonic()
        self._client = client
        self._stopped = threading.Event()
        threading.Thread(target=self._run, name="tenure-top", daemon=True).start()

    def _run(self) -> None:
        while not self._stopped.wait(_INTERVAL):
            with contextlib.suppress(tenure.Error):
                self.status = _fetch_status(self._client)
                self.updated_at = time.monotonic()

    def close(self) -> None:
        self._stopped.set()


def _follow(client: tenure.Node, screen: Screen) -> None:
    with contextlib.closing(_Poller(client)) as poller, _interactive_terminal() as read:
        while True:
            size = shutil.get_terminal_size()
            age = time.monotonic() - poller.updated_at
            lines = screen.lines(poller.status, age, size.columns, size.lines)
            # Overwrite the previous frame in place to avoid flicker.
            sys.stdout.write("\x1b[H" + "\x1b[K\n".join(map(_coloured, lines)) + "\x1b[K\x1b[J")
            sys.stdout.flush()
            if any(not screen.press(key) for key in read(_INTERVAL)):
                return


@contextlib.contextmanager
def _interactive_terminal() -> Iterator[Any]:
    """Puts the terminal in cbreak mode and switches to the alternate screen.

    Yields a function that reads key presses, given a timeout in seconds.
    """
    file = sys.stdin.fileno()

    def read(seconds: float) -> list[str]:
        if not select.select([file], [], [], seconds)[0]:
            return []
        text = os.read(file, 1024).decode(errors="ignore")
        return [text] if text.startswith("\x1b") else list(text)

    saved = termios.tcgetattr(file)
    try:
        tty.setcbreak(file)
        sys.stdout.write("\x1b[?1049h\x1b[?25l")
        yield read
    finally:
        sys.stdout.write("\x1b[?25h\x1b[?1049l")
        sys.stdout.flush()
        termios.tcsetattr(file, termios.TCSADRAIN, saved)


def _coloured(line: str) -> str:
    if os.environ.get("NO_COLOR") or os.environ.get("TERM") == "dumb":
        return line
    for level, shape in _SHAPES.items():
        line = line.replace(shape, f"\x1b[{_COLOURS[level]}m{shape}\x1b[0m")
    return line


def _table(columns: Sequence[str], rows: Sequence[Sequence[Any]]) -> list[str]:
    cells = [list(columns), *([printable(str(cell)) for cell in row] for row in rows)]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    pad = [[cell.ljust(width) for cell, width in zip(row, widths, strict=True)] for row in cells]
    return ["  ".join(row).rstrip() for row in pad]


def _clipped(line: str, width: int) -> str:
    return line if len(line) <= width else line[: width - 1] + "…"


def _or_dash(value: object) -> object:
    return "-" if value is None else value


def _format_duration(ms: float) -> str:
    """Formats a duration in the most readable unit."""
    for unit, size, limit in (("s", 1_000, 90), ("m", 60_000, 90), ("h", 3_600_000, 48)):
        if ms < limit * size:
            return (
                f"{ms / size:.1f}{unit}"
                if unit == "s" and ms < 10_000
                else f"{ms / size:.0f}{unit}"
            )
    return f"{ms / 86_400_000:.0f}d"
