"""``tenure gates`` and ``switchover``: list gate leases, and hand one over to another node.

A *gate* admits a server's writes while the server holds the gate's lease. A *candidate* is a node
whose gate is campaigning for that lease, that is, waiting to acquire it.
"""

from __future__ import annotations

import argparse
import dataclasses
import time

import tenure
from tenure.cli.common import connect, seconds
from tenure.cli.output import Output, printable

_COLUMNS = ("gate", "lease_key", "holder", "state", "epoch", "remaining", "candidates")
_GROUP_PREFIX = "tenure/group/"
"""Prefix of the lease keys of shard groups."""
_POLL_INTERVAL = 0.1
"""Interval between checks of a group's primary, in seconds."""


def switchover_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.epilog = (
        "The holder drains its gate and hands the lease over, so the successor does not wait for "
        "it to expire. Exit status 1: the holder kept the lease; the error gives the reason."
    )
    parser.add_argument("gate", metavar="GATE", help="gate name or lease key")
    parser.add_argument(
        "--to",
        metavar="NODE",
        help="the successor, which must be a candidate for the lease (default: the next candidate)",
    )
    parser.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=seconds,
        default=30.0,
        help="time limit for the holder, after which the command expires (default: 30)",
    )


def gates(args: argparse.Namespace, out: Output) -> int:
    """Lists the leases that gates campaign for."""
    with connect(args) as client:
        leases = client.admin.gate_leases()
    rows = [
        {
            **_json_fields(row),
            "candidates": row.candidates if out.as_json else len(row.candidates),
        }
        for row in leases
    ]
    out.table(rows, _COLUMNS, "no gates")
    return 0


def switchover(args: argparse.Namespace, out: Output) -> int:
    """Hands a gate's lease over to another node."""
    with connect(args) as client:
        if args.gate.startswith(_GROUP_PREFIX):
            return _switch_primary(client, args, out)
        result = client.admin.switchover(args.gate, args.to, timeout=args.timeout)
    value = {**_json_fields(result), "gate": args.gate}
    text = (
        f"{printable(result.holder)} holds {printable(result.key)}, epoch {result.epoch}; writes "
        f"were rejected for {result.downtime * 1000:.1f} ms"
    )
    out.value(value, text)
    return 0


def _switch_primary(client: tenure.Node, args: argparse.Namespace, out: Output) -> int:
    """Changes a shard group's primary.

    Uses the ``primary`` shard command, which checks that the successor is an in-sync replica.
    """
    group, deadline = args.gate.removeprefix(_GROUP_PREFIX), time.monotonic() + args.timeout
    contenders = client.contenders(args.gate)
    waiting = [waiter.node for waiter in contenders.waiters]
    to = args.to or next(iter(waiting), None)
    if to is None:
        raise tenure.errors.UnsafeError(f"cannot switch over {args.gate}: it has no candidate")
    with client.shards() as shards:
        shards.execute(primary=to, group=group)
    while not any(holder.node == to for holder in contenders.holders):
        if time.monotonic() > deadline:
            raise tenure.OperationTimeout(
                f"timed out waiting for {to} to become the primary of {group}; see `tenure shards "
                f"explain {group}`"
            )
        time.sleep(_POLL_INTERVAL)
        contenders = client.contenders(args.gate)
    epoch = contenders.holders[0].token
    value = {"gate": args.gate, "lease_key": args.gate, "holder": to, "epoch": epoch}
    out.value(value, f"{printable(to)} is the primary of {printable(group)}, epoch {epoch}")
    return 0


def _json_fields(record: tenure.types.GateLease | tenure.types.Switchover) -> dict[str, object]:
    fields = dataclasses.asdict(record)
    return {"lease_key" if name == "key" else name: value for name, value in fields.items()}
