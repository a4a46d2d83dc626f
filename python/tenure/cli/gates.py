"""``tenure gates`` and ``switchover``: list gate leases, and hand one over to another node."""

from __future__ import annotations

import argparse
import dataclasses
import time

import tenure
from tenure.cli.common import connect, seconds
from tenure.cli.output import Output, printable

_COLUMNS = ("gate", "office", "holder", "state", "epoch", "remaining", "candidates")
_GROUP = "tenure/group/"
"""Beginning of the names of the offices of groups of shards."""
_LOOK = 0.1
"""Interval between two looks at the leader of a group, in seconds."""


def switchover_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.epilog = (
        "The holder lets the writes in flight finish, and hands the office over: nobody waits for "
        "the end of a lease. Exit status 1: it keeps the office, and the message says why."
    )
    parser.add_argument("gate", metavar="GATE", help="its name, or that of its office")
    parser.add_argument(
        "--to",
        metavar="NODE",
        help="the successor, which has to wait for the office (default: next)",
    )
    parser.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=seconds,
        default=30.0,
        help="time for the holder; after that the order is void (default: 30)",
    )


def gates(given: argparse.Namespace, out: Output) -> int:
    """Lists the offices for which gates campaign."""
    with connect(given) as client:
        found = client.admin.gate_leases()
    rows = [
        {
            **_json_fields(row),
            "candidates": row.candidates if out.as_json else len(row.candidates),
        }
        for row in found
    ]
    out.table(rows, _COLUMNS, "no gates")
    return 0


def switchover(given: argparse.Namespace, out: Output) -> int:
    """Hands the office of a gate to another node."""
    with connect(given) as client:
        if given.gate.startswith(_GROUP):
            return _lead(client, given, out)
        done = client.admin.switchover(given.gate, given.to, timeout=given.timeout)
    value = {**_json_fields(done), "gate": given.gate}
    text = (
        f"{printable(done.holder)} holds {printable(done.key)}, epoch {done.epoch}; writes were "
        f"refused for {done.downtime * 1000:.1f} ms"
    )
    out.value(value, text)
    return 0


def _lead(client: tenure.Node, given: argparse.Namespace, out: Output) -> int:
    """Has a group of shards choose another leader, by the order that knows its members."""
    group, end = given.gate.removeprefix(_GROUP), time.monotonic() + given.timeout
    found = client.contenders(given.gate)
    waiting = [waiter.node for waiter in found.waiters]
    to = given.to or next(iter(waiting), None)
    if to is None:
        raise tenure.errors.UnsafeError(f"nobody waits for {given.gate}")
    with client.shards() as shards:
        shards.execute(primary=to, group=group)
    while not any(holder.node == to for holder in found.holders):
        if time.monotonic() > end:
            raise tenure.OperationTimeout(
                f"{to} does not lead {group} yet: see `tenure shards why {group}`"
            )
        time.sleep(_LOOK)
        found = client.contenders(given.gate)
    epoch = found.holders[0].token
    value = {"gate": given.gate, "office": given.gate, "holder": to, "epoch": epoch}
    out.value(value, f"{printable(to)} leads {printable(group)}, epoch {epoch}")
    return 0


def _json_fields(record: tenure.types.GateLease | tenure.types.Switchover) -> dict[str, object]:
    fields = dataclasses.asdict(record)
    return {"office" if name == "key" else name: value for name, value in fields.items()}
