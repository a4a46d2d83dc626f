"""``tenure group``: shows, creates and changes replica groups.

A *group* is a primary and its replicas. Its *floor* is the highest log position that all in-sync
replicas have reported; a replica that is behind it is not elected automatically.
"""

from __future__ import annotations

import argparse
import functools
import time
from collections.abc import Sequence
from typing import Any

import tenure
from tenure.cli.common import CommandLineError, did_you_mean, seconds
from tenure.cli.output import Output, printable
from tenure.cli.shards import (
    SHARDS_HELP,
    add_action,
    replica_state,
    report_migration,
    wait_arguments,
    wait_until_clear,
)
from tenure.replica import GroupStatus, PositionStatus, ReplicaStatus

_COLUMNS = ("replica", "address", "state", "position", "lag", "offset_lag")
_DATA_LABELS = {"empty": "no data", "unreported": "not reported"}
_ALTERABLE = ("size", "min_in_sync", "unclean_election", "trust_restarted_disks")


class _StatusByDefault(argparse._SubParsersAction):  # type: ignore[type-arg]
    """Reads ``tenure group NAME`` as ``tenure group status NAME``."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        # Otherwise argparse rejects a group name before it calls the action.
        self.choices = None  # type: ignore[assignment]

    def __call__(
        self,
        parser: argparse.ArgumentParser,
        args: argparse.Namespace,
        values: Any,
        option_string: str | None = None,
    ) -> None:
        words = values if values[0] in self._name_parser_map else ["status", *values]
        super().__call__(parser, args, words, option_string)


def arguments(parser: argparse.ArgumentParser, shared: Sequence[argparse.ArgumentParser]) -> None:
    """Adds the command's arguments. ``shared`` holds the options common to actions."""
    parser.epilog = "`tenure group GROUP` is short for `tenure group status GROUP`."
    actions = parser.add_subparsers(dest="action", metavar="ACTION", action=_StatusByDefault)
    parser.set_defaults(handler=_status, group=None)
    add = functools.partial(add_action, actions, shared)

    status = add("status", _status, "show each replica's position, lag and errors (default)")
    status.epilog = "A position is EPOCH:OFFSET. Exit status 1: a listed group has no primary."
    status.add_argument("group", metavar="GROUP", nargs="?", help="group name (default: all)")

    create = add("create", _create, "create a group from servers that are running")
    alter = add("alter", _alter, "change a group's settings")
    switch = add("switchover", _switchover, "make another replica the primary, losing no write")
    accept = add("accept-loss", _accept_loss, "elect a replica that may lack acknowledged writes")
    add_replica = add("add", _add, "add a replica, whose data is replaced with the primary's")
    remove = add("remove", _remove, "remove a replica")
    drop = add("drop", _drop, "delete a group that owns no shards; shard hosts delete its data")
    for action in (create, alter, switch, accept, add_replica, remove, drop):
        action.add_argument("group", metavar="GROUP", help="group name")
    _create_arguments(create)
    _alter_arguments(alter)

    switch.epilog = (
        "The primary waits until the successor has all of its log. For a new group whose servers "
        "have data, --to names the first primary. Exit status 1: the switchover failed or is "
        "still in progress; the error gives the reason."
    )
    switch.add_argument("--to", metavar="NODE", help="the successor (default: an in-sync replica)")
    accept.epilog = (
        "Use this only if the group has no primary and the replicas with the latest writes cannot "
        "be restored. Writes that NODE lacks are lost permanently, and the other replicas discard "
        "them too. Compare the positions in `tenure group GROUP` first."
    )
    accept.add_argument("node", metavar="NODE", help="the new primary")
    for action in (switch, accept):
        action.add_argument(
            "--timeout",
            metavar="SECONDS",
            type=seconds,
            default=30.0,
            help="maximum time to wait for the new primary (default: 30)",
        )

    add_replica.epilog = "The target size does not change; raise it with `alter --size`."
    remove.epilog = (
        "The target size does not change, so the rebalancer refills the group from spare nodes. To "
        "shrink the group, first lower its size with `alter --size`."
    )
    add_replica.add_argument("--replaces", metavar="OLD", help="remove OLD once NODE is in sync")
    for action in (add_replica, remove):
        action.add_argument("node", metavar="NODE", help="node name")
        wait_arguments(action)


def _create_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--replicas", metavar="NODE,...", required=True, help="nodes, preferred primary first"
    )
    parser.add_argument(
        "--mode",
        choices=["sync", "async"],
        default="sync",
        help="acknowledge a write once all in-sync replicas have it, or at once (default: sync)",
    )
    parser.add_argument(
        "--primary",
        metavar="NODE",
        help="the first primary, whose data replaces that of the others; required if any has data",
    )
    parser.add_argument("--size", type=int, help="target replica count (default: as in --replicas)")
    parser.add_argument(
        "--min-in-sync",
        type=int,
        metavar="N",
        help="in sync mode, replicas that must store a write before it is acknowledged (default: "
        "half, rounded up)",
    )
    durability = parser.add_mutually_exclusive_group()
    durability.add_argument(
        "--durable",
        action="store_const",
        const=True,
        help="replicas confirm only what they have persisted (default in sync mode)",
    )
    durability.add_argument(
        "--not-durable",
        action="store_const",
        const=False,
        dest="durable",
        help="replicas confirm writes before persisting them (default in async mode)",
    )
    parser.add_argument("--shards", help=f"unassigned {SHARDS_HELP}")


def _alter_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--size", type=int, help="target replica count")
    parser.add_argument(
        "--min-in-sync",
        type=int,
        metavar="N",
        help="replicas that must store a write before it is acknowledged",
    )
    parser.add_argument(
        "--unclean-election",
        action=argparse.BooleanOptionalAction,
        help="unsafe: if no safe election is possible, elect the furthest replica anyway",
    )
    parser.add_argument(
        "--trust-restarted-disks",
        action=argparse.BooleanOptionalAction,
        help="unsafe: if no safe election is possible, count restarted replicas as proven",
    )


def _find(name: str, shards: tenure.shards.Shards) -> GroupStatus:
    groups = {group["name"]: group for group in shards.groups()}
    if name not in groups:
        raise CommandLineError(f"unknown group {printable(name)}{did_you_mean(name, groups)}")
    return groups[name]


def _format_position(position: PositionStatus) -> str:
    return f"{position['epoch']}:{position['offset']}"


def replica_row(group: GroupStatus, replica: ReplicaStatus) -> dict[str, Any]:
    """Returns a replica's table row. Unknown values are ``None``."""
    position, data, lag_ms = replica["position"], replica["data"], replica["lag_ms"]
    return {
        "replica": replica["node"],
        "address": replica["address"] or None,
        "state": "primary" if replica["node"] == group["primary"] else replica_state(replica),
        "position": _format_position(position) if position else _DATA_LABELS.get(data, data),
        "lag": None if lag_ms is None else f"{lag_ms / 1000:.1f} s",
        "offset_lag": replica["lag_offset"],
    }


def summary(group: GroupStatus) -> str:
    """Returns a one-line description of a group."""
    parts: list[str] = [group["mode"]]
    if group["primary"] is None:
        parts.append("no primary")
    else:
        parts.append(f"primary {group['primary']}, epoch {group['epoch']}")
    in_sync = sum(replica_state(replica) == "in sync" for replica in group["replicas"])
    parts.append(f"{in_sync} of {group['size']} in sync")
    if group["mode"] == "sync":
        parts.append(f"min_in_sync {group['min_in_sync']}")
    elif group["primary"] is not None:
        parts.append(f"a failover may lose {group['max_loss_ms'] / 1000:g} s")
    if group["floor"] is not None:
        parts.append(f"floor {_format_position(group['floor'])}")
    parts += [f"unsafe option {option}" for option in group["unsafe_options"]]
    return printable(f"group {group['name']}: {', '.join(parts)}")


def _status(args: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    groups = shards.groups() if args.group is None else [_find(args.group, shards)]
    groups.sort(key=lambda group: group["name"])
    if out.as_json or not groups:
        out.table(groups, (), "no groups; create one with `tenure group create`")
    else:
        for index, group in enumerate(groups):
            out.value(None, ["", summary(group)] if index else summary(group))
            out.table([replica_row(group, r) for r in group["replicas"]], _COLUMNS, "no replicas")
            errors = [
                f"{replica['node']}: callback {error['callback']} "
                f"{'is failing' if error['is_failing'] else 'failed earlier'}: {error['message']}"
                for replica in group["replicas"]
                for error in replica["errors"]
            ]
            out.value(None, map(printable, group["problems"] + errors))
    return int(any(group["primary"] is None for group in groups))


def _given(args: argparse.Namespace, names: Sequence[str]) -> dict[str, Any]:
    return {name: value for name in names if (value := getattr(args, name)) is not None}


def _create(args: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    command = _given(args, ("mode", "size", "min_in_sync", "durable", "shards"))
    if args.primary is not None:
        command["first_primary"] = args.primary
    shards.execute(group=args.group, replicas=args.replicas.split(","), **command)
    name = printable(args.group)
    text = f"created group {name}; `tenure group {name}` shows the election of its primary"
    out.value({"group": args.group}, text)
    return 0


def _alter(args: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    changes = _given(args, _ALTERABLE)
    if not changes:
        options = ", ".join(f"--{name.replace('_', '-')}" for name in _ALTERABLE)
        raise CommandLineError(f"cannot alter {printable(args.group)}: pass one of {options}")
    shards.execute(alter=args.group, **changes)
    out.value({"group": args.group, **changes}, f"altered group {printable(args.group)}")
    return 0


def _report_primary(name: str, shards: tenure.shards.Shards, out: Output) -> int:
    group = _find(name, shards)
    value = {"group": name, "primary": group["primary"], "epoch": group["epoch"]}
    if group["primary"] is None:
        out.value(value, f"group {printable(name)} has lost its new primary")
        return 1
    text = f"{group['primary']} is the primary of {name}, epoch {group['epoch']}"
    out.value(value, printable(text))
    return 0


def switch_over(
    name: str, to: str | None, timeout: float, shards: tenure.shards.Shards, out: Output
) -> int:
    """Switches a group over, prints its new primary and returns the exit status."""
    shards.switchover(name, to=to, timeout=timeout)
    return _report_primary(name, shards, out)


def _switchover(args: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    return switch_over(args.group, args.to, args.timeout, shards, out)


def _accept_loss(args: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    def blockers() -> list[str]:
        group = _find(args.group, shards)
        return group["problems"] if group["primary"] is None else []

    shards.execute(accept_loss=args.group, node=args.node)
    wait_until_clear(f"group {args.group}", blockers, time.monotonic() + args.timeout, out)
    return _report_primary(args.group, shards, out)


def _add(args: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    migration = shards.execute(group=args.group, replica=args.node, **_given(args, ["replaces"]))
    return report_migration(migration, "the node is already a replica", args, shards, out)


def _remove(args: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    migration = shards.execute(group=args.group, replaces=args.node)
    return report_migration(migration, "the node is not a replica", args, shards, out)


def _drop(args: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    # The ledger accepts an unknown name, so that retries succeed. That would hide a typo.
    _find(args.group, shards)
    shards.execute(dissolve=args.group)
    out.value({"dropped": args.group}, f"dropped group {printable(args.group)}")
    return 0
