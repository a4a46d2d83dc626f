"""Commands for shard placement and node maintenance.

A *group* is a set of nodes that replicate the same shards, and one of them is its *primary*. A
replica is *in sync* if it has every acknowledged write.

``tenure shards``, ``migrate``, ``evacuate``, ``restore``, ``decommission`` and ``roll``.
"""

from __future__ import annotations

import argparse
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

Handler = Callable[[argparse.Namespace, tenure.shards.Shards, Output], int]

_MAX_WIDTH = 100
"""Maximum table width, in characters."""
_POLL_INTERVAL = 0.5
"""Interval between polls of the cluster, in seconds."""
_GROUP_COLUMNS = ("group", "primary", "replicas", "shards", "ranges")
_MIGRATION_COLUMNS = ("migration", "step", "shards", "from", "to", "copied")
_SHARDS_HELP = "shard ranges such as 0-4095,5000"


def arguments(parser: argparse.ArgumentParser, shared: Sequence[argparse.ArgumentParser]) -> None:
    """Adds the arguments of ``tenure shards``. ``shared`` holds the options common to actions."""
    actions = parser.add_subparsers(dest="action", metavar="ACTION")
    parser.set_defaults(handler=_list)

    def add(name: str, handler: Handler, text: str) -> argparse.ArgumentParser:
        action = actions.add_parser(
            name, help=text, description=text[0].upper() + text[1:] + ".", parents=list(shared)
        )
        action.set_defaults(handler=handler)
        return action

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
    group = add("group", _group, "create a replica group")
    group.add_argument("name", metavar="GROUP", help="group name")
    group.add_argument(
        "--replicas",
        metavar="NODE,...",
        required=True,
        help="replica nodes, preferred primary first",
    )
    group.add_argument("--shards", help=f"unassigned {_SHARDS_HELP}")
    group.add_argument("--size", type=int, help="target replica count (default: as in --replicas)")
    group.add_argument(
        "--min-in-sync",
        type=int,
        metavar="N",
        help="replicas that must store a write before it is acknowledged (default: half, rounded "
        "up)",
    )
    group.add_argument(
        "--not-durable",
        action="store_true",
        help="replicas acknowledge writes before persisting them",
    )
    abort = add("abort", _abort, "roll back a migration, unless the target already owns the shards")
    abort.add_argument("migration", type=int, help="migration ID")
    balance = add("balance", _balance, "turn automatic rebalancing on or off, or rebalance once")
    balance.add_argument("mode", choices=["on", "off", "now"])
    assign = add(
        "assign", _assign, "after a recovery, assign shards to the group that has their data"
    )
    assign.add_argument("shards", metavar="SHARDS", help=_SHARDS_HELP)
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
    parser.add_argument("shards", metavar="SHARDS", help=f"{_SHARDS_HELP}, all from the same group")
    parser.add_argument("group", metavar="GROUP", help="target group")
    parser.add_argument("--wait", action="store_true", help="wait for the migration to finish")
    _timeout(parser, "timeout for --wait (default: no limit)")


def evacuate_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.epilog = (
        "The node remains a replica of its groups and keeps its data. It does not become a "
        "primary again until `tenure restore`, even after a restart. Exit status 1: the node is "
        "still a primary; the error gives the reason, and the evacuation continues."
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
        "name. For each node in turn, roll checks that all replicas of its groups are in sync, "
        "evacuates it, runs COMMAND, waits until the node has been in sync in all its groups for "
        "--settle seconds, and restores it. It stops at the first failure and leaves that node "
        "evacuated. Example: tenure roll -- ssh {node} systemctl restart kvgate"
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
        "no groups; create one with `tenure shards group`",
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


def _format_replica(replica: dict[str, Any]) -> str:
    if replica["in_sync"] and replica["alive"]:
        return str(replica["node"])
    return f"{replica['node']}({'behind' if replica['alive'] else 'down'})"


def _migration_row(migration: dict[str, Any]) -> dict[str, Any]:
    """Returns the table row for a shard migration or a replica change."""
    copied = f"{100 * migration['bytes'] // migration['total']} %" if migration["total"] else None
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


def _group(args: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    command: dict[str, Any] = {
        "replicas": args.replicas.split(","),
        "durable": not args.not_durable,
    }
    for name in ("shards", "size", "min_in_sync"):
        value = getattr(args, name)
        if value is not None:
            command[name] = value
    shards.execute(group=args.name, **command)
    out.value(
        {"group": args.name},
        f"created group {printable(args.name)}; its replicas will elect a primary",
    )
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
    out.value(
        {"migration": migration_id or None},
        f"started migration {migration_id}"
        if migration_id
        else "the group already owns these shards",
    )
    if args.wait and migration_id:
        _wait(out, args.timeout, lambda remaining: shards.wait(migration_id, timeout=remaining))
        out.value(
            {"migration": migration_id, "end": "done"}, f"migration {migration_id} is complete"
        )
    return 0


def evacuate(args: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    """Moves all primaries off a node."""
    shards.execute(evacuate=args.node)
    _wait_for_node(args.node, args.timeout, shards, out)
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
        _require_in_sync(name, shards)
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


def _groups_of(node: str, shards: tenure.shards.Shards) -> list[dict[str, Any]]:
    return [g for g in shards.groups() if any(m["node"] == node for m in g["replicas"])]


def _require_in_sync(node: str, shards: tenure.shards.Shards) -> None:
    """Raises ``UnsafeError`` unless every replica in the node's groups is alive and in sync."""
    for group in _groups_of(node, shards):
        for replica in group["replicas"]:
            if not (replica["in_sync"] and replica["alive"]):
                raise tenure.errors.UnsafeError(
                    f"cannot roll {node}: {replica['node']} is not in sync in group "
                    f"{group['name']}; see `tenure shards explain {group['name']}`"
                )


def _roll_one(
    node: str,
    command: list[str],
    args: argparse.Namespace,
    shards: tenure.shards.Shards,
    out: Output,
) -> int:
    groups = {group["name"] for group in _groups_of(node, shards)}
    shards.execute(evacuate=node)
    _wait_for_node(node, args.timeout, shards, out)
    out.value({"node": node, "step": "evacuated"}, f"{printable(node)}: evacuated")
    # With --json, keep the program's output off standard output.
    status = subprocess.run(  # noqa: S603  # Runs the user's program.
        command, check=False, stdout=sys.stderr if out.as_json else None
    ).returncode
    if status:
        return status if status > 0 else 128 - status
    deadline, in_sync_since = time.monotonic() + args.timeout, None
    while in_sync_since is None or time.monotonic() - in_sync_since < args.settle:
        behind = groups - {
            group["name"]
            for group in _groups_of(node, shards)
            if any(m["node"] == node and m["in_sync"] and m["alive"] for m in group["replicas"])
        }
        if not behind:
            in_sync_since = in_sync_since or time.monotonic()
        elif time.monotonic() > deadline:
            raise tenure.OperationTimeout(
                f"{node} is still not in sync in {', '.join(behind)} after {args.timeout:g} s"
            )
        else:
            in_sync_since = None
        text = (
            f"catching up in {', '.join(sorted(behind))}"
            if behind
            else "in sync, waiting for --settle"
        )
        out.progress(f"tenure: {printable(node)}: {printable(text)}")
        time.sleep(_POLL_INTERVAL)
    out.progress_done()
    shards.restore(node)
    out.value({"node": node, "step": "restored"}, f"{printable(node)}: in service")
    return 0
