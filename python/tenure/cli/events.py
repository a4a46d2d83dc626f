"""``tenure events``: lists recent cluster events, one per line."""

from __future__ import annotations

import argparse
import contextlib
import json
from datetime import datetime
from typing import Any

from tenure.cli.common import EX_UNAVAILABLE, connect, seconds
from tenure.cli.output import Output, printable

_CHANGES = "tenure/history"
"""Name whose watches see every new event of the ledger."""
_LOOK = 1.0
"""Longest time between two looks at the members, in seconds."""
_SAME_MS = 60_000
"""Time within which a second report of a change of the cluster is the same one."""
_TOLD_MAX = 10_000
"""Most events of members that are remembered, so that none is printed twice."""


def arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.epilog = (
        "Shown are locks that their holders have lost, with the reason, runs that did not succeed, "
        "leaders and members of the cluster, and gates. Exit status 69: no majority answers, and "
        "only what the members themselves report is shown."
    )
    parser.add_argument(
        "-f", "--follow", action="store_true", help="go on, and print each event as it happens"
    )
    parser.add_argument(
        "--limit", metavar="N", type=int, default=50, help="begin with the last N (default: 50)"
    )
    parser.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=seconds,
        default=_LOOK,
        help=f"time for each member to answer (default: {_LOOK})",
    )


def events(given: argparse.Namespace, out: Output) -> int:
    """Prints the latest events, and with ``--follow`` those to come."""
    with connect(given) as client, contextlib.ExitStack() as until_end:
        # Opened first, so that no event comes between the first look and the wait.
        news = until_end.enter_context(client.watch(_CHANGES)) if given.follow else None
        told: dict[tuple[str | None, str], int] = {}
        last, trouble = 0, None
        limit: int | None = max(given.limit, 0)
        while True:
            found = json.loads(client._open.events(last, given.timeout))
            rows = [row for row in found["events"] if _is_new(row, told)]
            for row in rows if limit is None else rows[len(rows) - min(limit, len(rows)) :]:
                out.value(row, _line(row))
            if found["error"] not in (None, trouble):
                out.error("UNAVAILABLE", f"locks and runs are missing: {found['error']}")
            last, trouble, limit = found["last"], found["error"], None
            if news is None:
                return 0 if trouble is None else EX_UNAVAILABLE
            news.next(timeout=_LOOK)


def _is_new(row: dict[str, Any], told: dict[tuple[str | None, str], int]) -> bool:
    """Returns whether an event was not printed before, and remembers it."""
    if "number" in row:
        return True
    # Every member reports a cluster-wide change, each with its own timestamp.
    event = (row["member"], row["text"])
    before = told.pop(event, None)
    told[event] = max(row["at_ms"], before or 0)
    if len(told) > _TOLD_MAX:
        del told[next(iter(told))]
    margin = _SAME_MS if row["member"] is None else 0
    return before is None or bool(row["at_ms"] > before + margin)


def _line(row: dict[str, Any]) -> str:
    time = datetime.fromtimestamp(row["at_ms"] / 1000).astimezone().isoformat(timespec="seconds")
    member = f"{row['member']}: " if row.get("member") else ""
    return printable(f"{time}  {member}{row['text']}")
