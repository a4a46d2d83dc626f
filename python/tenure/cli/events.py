"""``tenure events``: lists recent cluster events, one per line.

There are two sources. *Ledger events*, such as lost locks and failed runs, are replicated and have
a sequence ``number``. *Member events* are kept in each member's memory and have no number, so each
poll returns them again and this command removes the duplicates.
"""

from __future__ import annotations

import argparse
import contextlib
import json
from datetime import datetime
from typing import Any

from tenure.cli.common import EX_UNAVAILABLE, connect, seconds
from tenure.cli.output import Output, printable

_HISTORY_KEY = "tenure/history"
"""A watch on this key is notified of every new ledger event."""
_POLL_INTERVAL = 1.0
"""Maximum interval between polls of the members, and the default timeout of each, in seconds."""
_DEDUP_WINDOW_MS = 60_000
"""Identical cluster-wide events within this window are treated as duplicates."""
_SEEN_MAX = 10_000
"""Maximum number of member events remembered for deduplication."""


def arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.epilog = (
        "Shows failovers and how much each may have lost, lost locks and why they were lost, "
        "failed runs, leader and membership changes, and gate events. Exit status 69: the cluster "
        "has no quorum, so only the events kept in memory by the members are shown."
    )
    parser.add_argument(
        "-f", "--follow", action="store_true", help="keep running and print new events"
    )
    parser.add_argument(
        "--limit", metavar="N", type=int, default=50, help="show the last N events (default: 50)"
    )
    parser.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=seconds,
        default=_POLL_INTERVAL,
        help=f"timeout for each member's response (default: {_POLL_INTERVAL})",
    )


def events(args: argparse.Namespace, out: Output) -> int:
    """Prints recent events and, with ``--follow``, new ones as they occur."""
    with connect(args) as client, contextlib.ExitStack() as stack:
        # Open the watch before the first poll, so that no notification is missed.
        watch = stack.enter_context(client.watch(_HISTORY_KEY)) if args.follow else None
        seen: dict[tuple[str | None, str], int] = {}
        last, last_error = 0, None
        limit: int | None = max(args.limit, 0)
        while True:
            response = json.loads(client._open.events(last, args.timeout))
            rows = [row for row in response["events"] if _is_new(row, seen)]
            for row in rows if limit is None else rows[len(rows) - min(limit, len(rows)) :]:
                out.value(row, _line(row))
            if response["error"] not in (None, last_error):
                out.error("UNAVAILABLE", f"cannot read lock and run events: {response['error']}")
            last, last_error, limit = response["last"], response["error"], None
            if watch is None:
                return 0 if last_error is None else EX_UNAVAILABLE
            watch.next(timeout=_POLL_INTERVAL)


def _is_new(row: dict[str, Any], seen: dict[tuple[str | None, str], int]) -> bool:
    """Records an event in ``seen``, and returns whether it is new."""
    if "number" in row:
        return True
    # `member` is None for a cluster-wide change. Every member reports such a change with its own
    # timestamp, so reports within `_DEDUP_WINDOW_MS` count as one event.
    event = (row["member"], row["text"])
    previous_ms = seen.pop(event, None)
    seen[event] = max(row["at_ms"], previous_ms or 0)
    if len(seen) > _SEEN_MAX:
        del seen[next(iter(seen))]
    margin = _DEDUP_WINDOW_MS if row["member"] is None else 0
    return previous_ms is None or bool(row["at_ms"] > previous_ms + margin)


def _line(row: dict[str, Any]) -> str:
    time = datetime.fromtimestamp(row["at_ms"] / 1000).astimezone().isoformat(timespec="seconds")
    member = f"{row['member']}: " if row.get("member") else ""
    return printable(f"{time}  {member}{row['text']}")
