"""Commands for shard placement and node maintenance.

A *group* is a set of nodes that replicate the same data, and one of them is its *primary*. A
replica is *in sync* if it keeps up with the primary. After a restart it is *unproven* until it has
caught up again.

``tenure shards``, ``migrate``, ``evacuate``, ``restore``, ``decommission`` and ``roll``.
"""

from __future__ import annotations

import argparse
import functools
import json
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import tenure
from tenure._settings import unique_fields
from tenure.cli.common import CommandLineError, connect, did_you_mean, seconds
from tenure.cli.output import Output, printable
from tenure.replica import GroupStatus, ReplicaStatus

Handler = Callable[[argparse.Namespace, tenure.shards.Shards, Output], int]

_MAX_WIDTH = 100
"""Maximum table width, in characters."""
_POLL_INTERVAL = 0.2
"""Interval between polls of the cluster, in seconds."""
_GROUP_COLUMNS = ("group", "primary", "replicas", "shards", "ranges")
_MIGRATION_COLUMNS = ("migration", "step", "shards", "from", "to", "copied")
SHARDS_HELP = "shard ranges such as 0-4095,5000"


def add_action(
    actions: argparse._SubParsersAction[argparse.ArgumentParser],
    shared: Sequence[argparse.ArgumentParser],
    name: str,
    handler: Handler,
    text: str,
) -> argparse.ArgumentParser:
    """Adds an action for :func:`run`. ``shared`` holds the options common to actions."""
    action = actions.add_parser(
        name, help=text, description=text[0].upper() + text[1:] + ".", parents=list(shared)
    )
    action.set_defaults(handler=handler)
    return action


def arguments(parser: argparse.ArgumentParser, shared: Sequence[argparse.ArgumentParser]) -> None:
    """Adds the arguments of ``tenure shards``. ``shared`` holds the options common to actions."""
    actions = parser.add_subparsers(dest="action", metavar="ACTION")
    parser.set_defaults(handler=_list)
    add = functools.partial(add_action, actions, shared)
    add("list", _list, "show groups, their shards and active migrations (default)")
    explain = add("explain", _explain, "explain what groups, nodes and migrations are waiting for")
    explain.add_argument("name", nargs="?", default="", help="a group or node (default: all)")
    plan = add("plan", _plan, "dry-run a shard command, and show what the rebalancer would do next")
    plan.add_argument(
        "shard_command",
        metavar="JSON",
        nargs="?",
        default="{}",
        help='such as \'{"decommission": ["n1"]}\' (default: only show the rebalancer plan)',
    )
    define = add("define", _define, "set the number of shards; it cannot be changed later")
    define.add_argument("number", type=int, help="1 to 1048576; use 16384 for Redis Cluster slots")
    abort = add("abort", _abort, "roll back a migration, unless the target already owns the shards")
    abort.add_argument("migration", type=int, help="migration ID")
    balance = add("balance", _balance, "turn automatic rebalancing on or off, or rebalance once")
    balance.add_argument("mode", choices=["on", "off", "now"])
    assign = add(
        "assign", _assign, "after a recovery, assign shards to the group that has their data"
    )
    assign.add_argument("shards", metavar="SHARDS", help=SHARDS_HELP)
    assign.add_argument("group", metavar="GROUP", help="the group that has their data")
    add("confirm", _confirm, "after a recovery, confirm and unfreeze the routing table")
    execute = add("execute", _execute, "execute a JSON shard command; see docs/shards.md")
    execute.add_argument(
        "shard_command", metavar="JSON", help='such as \'{"primary": "n2", "group": "g1"}\''
    )


def migrate_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.epilog = (
        "The shards remain writable during the migration. `tenure shards` shows its progress, and "
        "`tenure shards abort MIGRATION` rolls it back. With --wait, exit status 1 means that the "
        "migration was aborted or the wait timed out."
    )
    parser.add_argument("shards", metavar="SHARDS", help=f"{SHARDS_HELP}, all from the same group")
    parser.add_argument("group", metavar="GROUP", help="target group")
    wait_arguments(parser)


def wait_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the arguments of :func:`report_migration`."""
    parser.add_argument("--wait", action="store_true", help="wait for the migration to finish")
    _timeout(parser, "timeout for --wait (default: no limit)")


def evacuate_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.epilog = (
        "The node remains a replica of its groups and keeps its data. It does not become a "
        "primary again until `tenure restore`, even after a restart. Exit status 1: a switchover "
        "has not completed; the error gives the reason, and the evacuation continues."
    )
    parser.add_argument("node", metavar="NODE", help="node name")
    _timeout(parser, "maximum time to wait for the evacuation (default: 60)", 60.0)


def restore_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.epilog = (
        "Also cancels `tenure decommission` for replicas that have not been migrated yet."
    )
    parser.add_argument("node", metavar="NODE", help="node name")


def decommission_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.epilog = (
        "List all nodes in one command, so that their replacements are planned together. If too "
        "few nodes would remain, nothing is changed and the error names the affected groups. Dead "
        "nodes can be decommissioned too. Ctrl-C stops waiting, but the decommission continues."
    )
    parser.add_argument("nodes", metavar="NODE", nargs="+", help="node names")
    _timeout(parser, "maximum time to wait for the decommission (default: no limit)")


def roll_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.usage = "%(prog)s [options] [--] COMMAND [ARGUMENT ...]"
    parser.epilog = (
        "COMMAND restarts or upgrades one node; {node} in its arguments is replaced with the node "
        "name. For each node in turn, roll checks that all replicas of its groups are in sync and "
        "proven, evacuates it, and runs COMMAND once its groups have other primaries. It then "
        "waits until the node's new process has been in sync and proven for --settle seconds, and "
        "restores it. It stops at the first failure and leaves that node evacuated. Example: "
        "tenure roll -- ssh {node} systemctl restart kvgate"
    )
    parser.add_argument(
        "--nodes",
        metavar="NODE,...",
        help="nodes to process, in order (default: all, sorted by name)",
    )
    parser.add_argument(
        "--settle",
        metavar="SECONDS",
        type=seconds,
        default=30.0,
        help="how long a node must stay in sync before the next one starts (default: 30)",
    )
    _timeout(
        parser,
        "timeout for evacuating a node, and separately for it to catch up (default: 600)",
        600.0,
    )
    parser.add_argument(
        "program", metavar="COMMAND", nargs=argparse.REMAINDER, help="the program and its arguments"
    )


def _timeout(parser: argparse.ArgumentParser, text: str, default: float | None = None) -> None:
    parser.add_argument("--timeout", metavar="SECONDS", type=seconds, default=default, help=text)


def run(args: argparse.Namespace, out: Output) -> int:
    """Connects to the cluster and runs the action."""
    with connect(args) as client, client.shards() as shards:
        handler: Handler = args.handler
        return handler(args, shards, out)


def _list(_args: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    ranges, groups, nodes = shards.ranges(), shards.groups(), shards.nodes()
    migrations, explanations = shards.migrations()["open"], shards.explain()
    if out.as_json:
        table = {"ranges": ranges, "groups": groups, "nodes": nodes}
        out.value({**table, "migrations": migrations, "explain": explanations}, "")
        return 0
    by_group: dict[str | None, list[str]] = {}
    for span in ranges:
        by_group.setdefault(span["group"], []).append(_format_range(span["first"], span["last"]))
    rows = [
        {
            "group": group["name"],
            "primary": group["primary"],
            "replicas": " ".join(map(_format_replica, group["replicas"])),
            "shards": group["shards"],
            "ranges": ",".join(by_group.get(group["name"], ())),
        }
        for group in groups
    ]
    out.table(
        _fitted(rows, _GROUP_COLUMNS),
        _GROUP_COLUMNS,
        "no groups; create one with `tenure group create`",
    )
    if None in by_group:
        out.value(None, _clipped(f"unassigned shards: {','.join(by_group[None])}", _MAX_WIDTH))
    if migrations:
        out.value(None, "")
        out.table(
            _fitted(map(_migration_row, migrations), _MIGRATION_COLUMNS), _MIGRATION_COLUMNS, ""
        )
    free = sorted(node["name"] for node in nodes if node["alive"] and not node["groups"])
    if free:
        out.value(None, printable(_clipped(f"unassigned nodes: {', '.join(free)}", _MAX_WIDTH)))
    inactive = [f"{node['name']} is {node['state']}" for node in nodes if node["state"] != "active"]
    reasons = [f"{reason['subject']}: {reason['reason']}" for reason in explanations]
    if inactive or reasons:
        out.value(None, ["", *map(printable, inactive + reasons)])
    return 0


def _format_range(first: int, last: int) -> str:
    return str(first) if first == last else f"{first}-{last}"


def replica_state(replica: ReplicaStatus) -> str:
    """Returns ``down``, ``learner``, ``unproven`` or ``in sync``."""
    if not replica["alive"]:
        return "down"
    if not replica["in_sync"]:
        return "learner"
    return "in sync" if replica["proven"] else "unproven"


def _format_replica(replica: ReplicaStatus) -> str:
    state = replica_state(replica)
    return str(replica["node"]) if state == "in sync" else f"{replica['node']}({state})"


def _migration_row(migration: dict[str, Any]) -> dict[str, Any]:
    """Returns the table row for a shard migration or a replica change."""
    copied = f"{100 * migration['copied'] // migration['total']} %" if migration["total"] else None
    row = {"migration": migration["id"], "step": migration["step"], "copied": copied}
    if "shards" in migration:
        ranges = ",".join(
            _format_range(span["first"], span["last"]) for span in migration["shards"]
        )
        return {
            **row,
            "shards": _clipped(ranges, 40),
            "from": migration["from"],
            "to": migration["to"],
        }
    label = f"replica of {migration['group']}"
    return {
        **row,
        "shards": label,
        "from": migration["replaces"] or None,
        "to": migration["replica"] or None,
    }


def _clipped(text: str, width: int) -> str:
    return text if len(text) <= width else f"{text[: width - 3]}..."


def _fitted(rows: Iterable[dict[str, Any]], columns: Sequence[str]) -> list[dict[str, Any]]:
    """Truncates the last column to fit the table into ``_MAX_WIDTH``."""
    rows = list(rows)
    *others, last = columns
    used = sum(max(len(str(row[name])) for row in [{name: name}, *rows]) + 2 for name in others)
    return [
        {**row, last: row[last] and _clipped(row[last], max(_MAX_WIDTH - used, 12))} for row in rows
    ]


def _explain(args: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    known = {entry["name"] for entry in [*shards.groups(), *shards.nodes()]}
    if args.name and args.name not in known:
        hint = did_you_mean(args.name, known)
        raise CommandLineError(f"unknown group or node {printable(args.name)}{hint}")
    reasons = shards.explain(args.name)
    for reason in reasons:
        out.value(reason, printable(f"{reason['subject']}: {reason['reason']}"))
    if not reasons and not out.as_json:
        print("nothing is pending")
    return 0


def _define(args: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    shards.define(args.number)
    out.value({"shards": args.number}, f"defined {args.number} shards")
    return 0


def _abort(args: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    shards.execute(abort=args.migration)
    out.value({"aborted": args.migration}, f"aborted migration {args.migration}")
    return 0


def _balance(args: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    shards.execute(balance=args.mode)
    out.value({"balance": args.mode}, f"balance: {args.mode}")
    return 0


def _assign(args: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    shards.execute(assign=args.shards, to=args.group)
    text = f"assigned shards {printable(args.shards)} to {printable(args.group)}"
    out.value({"assigned": args.shards, "group": args.group}, text)
    return 0


def _confirm(_args: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    shards.execute(confirm=True)
    out.value({"confirmed": True}, "routing table confirmed; the groups will elect primaries")
    return 0


def _parse_command(text: str) -> dict[str, Any]:
    try:
        command = json.loads(text, object_pairs_hook=unique_fields)
    except json.JSONDecodeError as error:
        raise CommandLineError(f"cannot parse {text} as JSON: {error}") from None
    if not isinstance(command, dict):
        raise CommandLineError(f"{text}: expected a JSON object")
    return command


def _plan(args: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    plan = shards.plan(**_parse_command(args.shard_command))
    lines = [f"rejected: {reason}" for reason in plan["rejections"]]
    lines += [f"command: {json.dumps(command)}" for command in plan["commands"]]
    lines += [f"note: {note}" for note in plan["notes"]]
    out.value(
        plan,
        [
            printable(line)
            for line in lines or ["accepted; the rebalancer would make no further changes"]
        ],
    )
    return 1 if plan["rejections"] else 0


def _execute(args: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    migration = shards.execute(**_parse_command(args.shard_command))
    out.value(
        {"migration": migration or None}, f"started migration {migration}" if migration else "done"
    )
    return 0


def migrate(args: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    """Migrates shards to a group."""
    migration_id = shards.execute(migrate=args.shards, to=args.group)
    return report_migration(migration_id, "the group already owns these shards", args, shards, out)


def report_migration(
    migration_id: int,
    unchanged: str,
    args: argparse.Namespace,
    shards: tenure.shards.Shards,
    out: Output,
) -> int:
    """Reports a migration, and waits for it with ``--wait``. ``unchanged`` is the text for ID 0."""
    out.value(
        {"migration": migration_id or None},
        f"started migration {migration_id}" if migration_id else unchanged,
    )
    if args.wait and migration_id:
        _wait(out, args.timeout, lambda remaining: shards.wait(migration_id, timeout=remaining))
        out.value(
            {"migration": migration_id, "end": "done"}, f"migration {migration_id} is complete"
        )
    return 0


def evacuate(args: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    """Moves all primaries off a node."""
    served = {group["name"] for group in shards.groups() if group["primary"] == args.node}
    _evacuate(
        args.node, args.timeout, lambda: _without_successor(args.node, served, shards), shards, out
    )
    out.value({"evacuated": args.node}, f"{printable(args.node)} is evacuated")
    return 0


def restore(args: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    """Returns an evacuated node to service."""
    shards.restore(args.node)
    out.value({"restored": args.node}, f"{printable(args.node)} is in service")
    return 0


def decommission(args: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    """Removes nodes from all their groups permanently."""
    shards.execute(decommission=args.nodes)
    deadline = None if args.timeout is None else time.monotonic() + args.timeout
    for node in args.nodes:
        _wait_for_node(
            node, None if deadline is None else max(0.0, deadline - time.monotonic()), shards, out
        )
        out.value(
            {"decommissioned": node}, f"{printable(node)} is decommissioned and can be shut down"
        )
    return 0


def _wait_for_node(
    node: str, timeout: float | None, shards: tenure.shards.Shards, out: Output
) -> None:
    """Waits for a node's evacuation or decommission to complete."""
    _wait(out, timeout, lambda remaining: shards.wait_node(node, timeout=remaining))


def _evacuate(
    node: str,
    timeout: float,
    blockers: Callable[[], list[str]],
    shards: tenure.shards.Shards,
    out: Output,
) -> None:
    """Evacuates a node, and waits until it is no primary and ``blockers`` returns nothing."""
    deadline = time.monotonic() + timeout
    shards.execute(evacuate=node)
    _wait_for_node(node, timeout, shards, out)
    wait_until_clear(f"node {node}", blockers, deadline, out)


def _without_successor(node: str, groups: set[str], shards: tenure.shards.Shards) -> list[str]:
    """Describes each of ``groups`` that has no primary other than ``node``.

    The node stops being primary before its successor is promoted. If that promotion fails, the node
    may be elected again.
    """
    return [
        f"group {group['name']}: {'; '.join(group['problems']) or f'{node} is the primary'}"
        for group in shards.groups()
        if group["name"] in groups and group["primary"] in (None, node)
    ]


def wait_until_clear(
    subject: str,
    blockers: Callable[[], list[str]],
    deadline: float,
    out: Output,
    settle: float = 0.0,
) -> None:
    """Polls until ``blockers`` has returned nothing for ``settle`` seconds.

    Raises ``OperationTimeout`` if there is a blocker after ``deadline``, a monotonic time.
    """
    clear_since = None
    try:
        while True:
            text, now = "; ".join(blockers()), time.monotonic()
            if text and now > deadline:
                raise tenure.OperationTimeout(f"timed out waiting for {subject}: {text}")
            clear_since = None if text else clear_since or now
            if clear_since is not None and now - clear_since >= settle:
                return
            out.progress(printable(f"tenure: {subject}: {text or 'waiting for --settle'}"))
            time.sleep(_POLL_INTERVAL)
    finally:
        out.progress_done()


def _wait(out: Output, timeout: float | None, wait: Callable[[float], None]) -> None:
    """Calls ``wait`` in one-second slices, up to ``timeout``, and reports progress between them."""
    deadline = None if timeout is None else time.monotonic() + timeout
    try:
        while True:
            remaining = 1.0 if deadline is None else deadline - time.monotonic()
            try:
                return wait(min(max(remaining, 0.0), 1.0))
            except tenure.OperationTimeout as error:
                if deadline is not None and remaining <= 1.0:
                    raise
                out.progress(f"tenure: {printable(str(error))}")
    finally:
        out.progress_done()


def roll(args: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    """Runs a program for each node in turn, while that node is evacuated."""
    program = args.program[1:] if args.program[:1] == ["--"] else args.program
    if not any("{node}" in word for word in program):
        raise CommandLineError(
            "the command must contain {node}, as in: tenure roll -- ssh {node} restart-server"
        )
    if "{node}" not in program[0] and shutil.which(program[0]) is None:
        raise CommandLineError(f"cannot run {program[0]}: program not found")
    known = {node["name"]: node for node in shards.nodes()}
    names = sorted(known) if args.nodes is None else args.nodes.split(",")
    for name in names:
        if name not in known:
            raise CommandLineError(f"unknown node {printable(name)}{did_you_mean(name, known)}")
        if known[name]["state"] != "active":
            state = known[name]["state"]
            raise CommandLineError(
                f"cannot roll {printable(name)}: it is {state}; run `tenure restore {name}`, or "
                "exclude it with --nodes"
            )
    for name in names:
        if degraded := _degraded(name, shards):
            raise tenure.errors.UnsafeError(
                f"cannot roll {name}: {'; '.join(degraded)}; see `tenure group`"
            )
        command = [word.replace("{node}", name) for word in program]
        try:
            status = _roll_one(name, command, args, shards, out)
        except KeyboardInterrupt:
            out.error("evacuated", _restore_hint(name))
            raise
        except (tenure.Error, OSError) as error:
            out.error(
                getattr(error, "status", type(error).__name__), f"{error}; {_restore_hint(name)}"
            )
            return 1
        if status:
            out.error("failed", f"the command exited with status {status}; {_restore_hint(name)}")
            return status
    return 0


def _restore_hint(node: str) -> str:
    return f"{node} remains evacuated: fix it, then run `tenure restore {node}`"


def _groups_of(node: str, shards: tenure.shards.Shards) -> list[GroupStatus]:
    return [g for g in shards.groups() if any(m["node"] == node for m in g["replicas"])]


def _degraded(node: str, shards: tenure.shards.Shards) -> list[str]:
    """Describes each missing primary, and each replica that is not current, in a node's groups."""
    groups = _groups_of(node, shards)
    return [f"group {g['name']} has no primary" for g in groups if g["primary"] is None] + [
        f"{replica['node']} is not in sync in group {group['name']} ({replica_state(replica)})"
        for group in groups
        for replica in group["replicas"]
        if replica_state(replica) != "in sync"
    ]


def _process(node: str, shards: tenure.shards.Shards) -> int | None:
    """Returns the ID of the process that is registered as ``node``; ``None`` if it is down."""
    return next((n["process"] for n in shards.nodes() if n["name"] == node and n["alive"]), None)


def _roll_one(
    node: str,
    command: list[str],
    args: argparse.Namespace,
    shards: tenure.shards.Shards,
    out: Output,
) -> int:
    groups = {group["name"] for group in _groups_of(node, shards)}

    def before_restart() -> list[str]:
        return _without_successor(node, groups, shards) or _degraded(node, shards)

    _evacuate(node, args.timeout, before_restart, shards, out)
    out.value({"node": node, "step": "evacuated"}, f"{printable(node)}: evacuated")
    old_process = _process(node, shards)
    # With --json, keep the program's output off standard output.
    status = subprocess.run(  # noqa: S603  # Runs the user's program.
        command, check=False, stdout=sys.stderr if out.as_json else None
    ).returncode
    if status:
        return status if status > 0 else 128 - status

    def after_restart() -> list[str]:
        # A killed process appears alive, in sync and proven until its session expires.
        if _process(node, shards) in (None, old_process):
            return ["no new process has registered"]
        return _degraded(node, shards)

    deadline = time.monotonic() + args.timeout
    wait_until_clear(f"node {node}", after_restart, deadline, out, args.settle)
    shards.restore(node)
    out.value({"node": node, "step": "restored"}, f"{printable(node)}: in service")
    return 0
