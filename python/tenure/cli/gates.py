"""``tenure gates`` and ``switchover``: list gate leases, and hand one over to another node.

A *gate* admits a server's writes while the server holds the gate's lease. A *candidate* is a node
whose gate is campaigning for that lease, that is, waiting to acquire it.
"""

from __future__ import annotations

import argparse
import dataclasses

import tenure
from tenure.cli import groups
from tenure.cli.common import connect, seconds
from tenure.cli.output import Output, printable

_COLUMNS = ("gate", "lease_key", "holder", "state", "epoch", "remaining", "candidates")
_GROUP_PREFIX = "tenure/group/"
"""Prefix of the lease keys of replica groups."""


def switchover_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.epilog = (
        "The holder drains its gate and hands the lease over, so the successor does not wait for "
        "it to expire. Exit status 1: the holder kept the lease; the error gives the reason."
    )
    parser.add_argument("gate", metavar="GATE", help="gate name, lease key or replica group")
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
        if (group := _group_named(args.gate, client)) is not None:
            with client.shards() as shards:
                return groups.switch_over(group, args.to, args.timeout, shards, out)
        result = client.admin.switchover(args.gate, args.to, timeout=args.timeout)
    value = {**_json_fields(result), "gate": args.gate}
    text = (
        f"{printable(result.holder)} holds {printable(result.key)}, epoch {result.epoch}; writes "
        f"were rejected for {result.downtime * 1000:.1f} ms"
    )
    out.value(value, text)
    return 0


def _group_named(name: str, client: tenure.Node) -> str | None:
    """Returns the replica group with this name, gate name or lease key, if there is one.

    A gate of the same name that belongs to no group takes precedence.
    """
    if name.startswith(_GROUP_PREFIX):
        return name.removeprefix(_GROUP_PREFIX)
    keys = [
        lease.key
        for lease in client.admin.gate_leases()
        if name in (lease.gate, lease.key) or lease.key == _GROUP_PREFIX + name
    ]
    if keys and all(key.startswith(_GROUP_PREFIX) for key in keys):
        return keys[0].removeprefix(_GROUP_PREFIX)
    return None


def _json_fields(record: tenure.types.GateLease | tenure.types.Switchover) -> dict[str, object]:
    fields = dataclasses.asdict(record)
    return {"lease_key" if name == "key" else name: value for name, value in fields.items()}
