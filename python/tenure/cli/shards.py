"""Commands for shard placement and node maintenance.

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
from tenure.cli.common import Usage, connect, did_you_mean, seconds
from tenure.cli.output import Output, printable

Act = Callable[[argparse.Namespace, tenure.shards.Shards, Output], int]

_WIDTH = 100
"""Most columns of a table."""
_LOOK = 0.5
"""Interval between two looks at the cluster, in seconds."""
_GROUP_COLUMNS = ("group", "leader", "members", "shards", "ranges")
_MOVE_COLUMNS = ("move", "step", "shards", "from", "to", "copied")
_SHARDS = "shards, such as 0-4095,5000"


def arguments(parser: argparse.ArgumentParser, shared: Sequence[argparse.ArgumentParser]) -> None:
    """Adds the arguments of ``tenure shards``. ``shared`` has options that every action takes."""
    acts = parser.add_subparsers(dest="act", metavar="ACTION")
    parser.set_defaults(does=_list)

    def add(name: str, does: Act, text: str) -> argparse.ArgumentParser:
        act = acts.add_parser(
            name, help=text, description=text[0].upper() + text[1:] + ".", parents=list(shared)
        )
        act.set_defaults(does=does)
        return act

    add("list", _list, "show groups, their shards, and what is under way (the default)")
    why = add("why", _why, "say why a group, a node or anything does not go on")
    why.add_argument("name", nargs="?", default="", help="a group or a node (default: everything)")
    plan = add("plan", _plan, "try an order, and show what the rebalancer would do after it")
    plan.add_argument(
        "order",
        metavar="JSON",
        nargs="?",
        default="{}",
        help='such as \'{"decommission": ["n1"]}\' (default: none; what it would do now)',
    )
    define = add("define", _define, "set the number of shards, once for all")
    define.add_argument("number", type=int, help="1 to 1048576; 16384 for the slots of Redis")
    group = add("group", _group, "make a group of nodes that keep the same shards")
    group.add_argument("name", metavar="GROUP", help="its name")
    group.add_argument(
        "--members", metavar="NODE,...", required=True, help="nodes, the preferred leader first"
    )
    group.add_argument("--shards", help=f"{_SHARDS}, that no group has yet")
    group.add_argument("--size", type=int, help="members that it is to have (default: as many)")
    group.add_argument(
        "--min-in-sync",
        type=int,
        metavar="N",
        help="members that must have a write before it is acknowledged (default: half, rounded up)",
    )
    group.add_argument(
        "--not-durable",
        action="store_true",
        help="members confirm writes before these survive a crash",
    )
    abort = add("abort", _abort, "undo a move, as long as the target does not own the shards")
    abort.add_argument("move", type=int, help="its number")
    balance = add("balance", _balance, "even out the load by itself, or do so once")
    balance.add_argument("how", choices=["on", "off", "now"])
    assign = add("assign", _assign, "after a recovery: say which group has the data of shards")
    assign.add_argument("shards", metavar="SHARDS", help=_SHARDS)
    assign.add_argument("group", metavar="GROUP", help="the group that has their data")
    add("confirm", _confirm, "after a recovery: let the groups go on by the table as it is")
    order = add("order", _order, "carry out any order of docs/shards.md")
    order.add_argument("order", metavar="JSON", help='such as \'{"primary": "n2", "group": "g1"}\'')


def move_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.epilog = (
        "The shards are written while they move. `tenure shards` shows the progress, `tenure "
        "shards abort MOVE` undoes it. Exit status 1: with --wait, it was undone or is not done."
    )
    parser.add_argument("shards", metavar="SHARDS", help=f"{_SHARDS}, all of one group")
    parser.add_argument("group", metavar="GROUP", help="the group that gets them")
    parser.add_argument("--wait", action="store_true", help="wait until the move has ended")
    _timeout(parser, "with --wait: wait at most so long (default: as long as it takes)")


def drain_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.epilog = (
        "The node stays a member of its groups and keeps its data; it leads none of them until "
        "`tenure undrain`, also after a restart. Exit status 1: it still leads a group, and the "
        "message says why; it goes on draining."
    )
    parser.add_argument("node", metavar="NODE", help="its name")
    _timeout(parser, "wait at most so long until it leads no group (default: 60)", 60.0)


def undrain_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.epilog = "It also calls off `tenure leave`, for what has not moved yet."
    parser.add_argument("node", metavar="NODE", help="its name")


def leave_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.epilog = (
        "Name all nodes that are to leave in one command: their places are planned together. If "
        "too few nodes would be left, nothing begins, and the groups concerned are named. Dead "
        "nodes can leave too. Ctrl-C ends only the wait."
    )
    parser.add_argument("nodes", metavar="NODE", nargs="+", help="their names")
    _timeout(parser, "wait at most so long until they have left (default: as long as it takes)")


def roll_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.usage = "%(prog)s [options] [--] COMMAND [ARGUMENT ...]"
    parser.epilog = (
        "COMMAND restarts or upgrades one node; {node} in its arguments stands for the name. For "
        "each node in turn: check that all members of its groups are in sync, drain it, run "
        "COMMAND, wait until the node is in sync in all its groups and --settle seconds more, "
        "undrain it. The first failure ends it: the node stays drained, and the message says what "
        "to do. Example: tenure roll -- ssh {node} systemctl restart kvgate"
    )
    parser.add_argument(
        "--nodes", metavar="NODE,...", help="only these, in this order (default: all, by name)"
    )
    parser.add_argument(
        "--settle",
        metavar="SECONDS",
        type=seconds,
        default=30.0,
        help="time for which a node has to stay in sync before the next one (default: 30)",
    )
    _timeout(
        parser,
        "most that a node may take to be drained, and again to be back in sync (default: 600)",
        600.0,
    )
    parser.add_argument(
        "program", metavar="COMMAND", nargs=argparse.REMAINDER, help="the program and its arguments"
    )


def _timeout(parser: argparse.ArgumentParser, text: str, default: float | None = None) -> None:
    parser.add_argument("--timeout", metavar="SECONDS", type=seconds, default=default, help=text)


def run(given: argparse.Namespace, out: Output) -> int:
    """Connects to the cluster and runs the action."""
    with connect(given) as client, client.shards() as shards:
        does: Act = given.does
        return does(given, shards, out)


def _list(_given: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    ranges, groups, nodes = shards.ranges(), shards.groups(), shards.nodes()
    moves, why = shards.migrations()["open"], shards.explain()
    if out.as_json:
        found = {"ranges": ranges, "groups": groups, "nodes": nodes, "moves": moves, "why": why}
        out.value(found, "")
        return 0
    runs: dict[str | None, list[str]] = {}
    for run in ranges:
        runs.setdefault(run["group"], []).append(_run(run["first"], run["last"]))
    rows = [
        {
            "group": group["name"],
            "leader": group["primary"],
            "members": " ".join(map(_member, group["replicas"])),
            "shards": group["shards"],
            "ranges": ",".join(runs.get(group["name"], ())),
        }
        for group in groups
    ]
    out.table(_fitted(rows, _GROUP_COLUMNS), _GROUP_COLUMNS, "no groups: see `tenure shards group`")
    if None in runs:
        out.value(None, _clipped(f"no group has {','.join(runs[None])}", _WIDTH))
    if moves:
        out.value(None, "")
        out.table(_fitted(map(_moved, moves), _MOVE_COLUMNS), _MOVE_COLUMNS, "")
    free = sorted(node["name"] for node in nodes if node["alive"] and not node["groups"])
    if free:
        out.value(None, printable(_clipped(f"in no group: {', '.join(free)}", _WIDTH)))
    resting = [f"{node['name']} is {node['state']}" for node in nodes if node["state"] != "active"]
    reasons = [f"{reason['subject']}: {reason['reason']}" for reason in why]
    if resting or reasons:
        out.value(None, ["", *map(printable, resting + reasons)])
    return 0


def _run(first: int, last: int) -> str:
    return str(first) if first == last else f"{first}-{last}"


def _member(member: dict[str, Any]) -> str:
    if member["in_sync"] and member["alive"]:
        return str(member["node"])
    return f"{member['node']}({'behind' if member['alive'] else 'gone'})"


def _moved(move: dict[str, Any]) -> dict[str, Any]:
    """Returns the row of a move: of shards, or of a member."""
    copied = f"{100 * move['bytes'] // move['total']} %" if move["total"] else None
    row = {"move": move["id"], "step": move["step"], "copied": copied}
    if "shards" in move:
        runs = ",".join(_run(run["first"], run["last"]) for run in move["shards"])
        return {**row, "shards": _clipped(runs, 40), "from": move["from"], "to": move["to"]}
    place = f"a place in {move['group']}"
    return {**row, "shards": place, "from": move["replaces"] or None, "to": move["replica"] or None}


def _clipped(text: str, width: int) -> str:
    return text if len(text) <= width else f"{text[: width - 3]}..."


def _fitted(rows: Iterable[dict[str, Any]], columns: Sequence[str]) -> list[dict[str, Any]]:
    """Truncates the last column to fit the table into ``_MAX_WIDTH``."""
    rows = list(rows)
    *others, last = columns
    taken = sum(max(len(str(row[name])) for row in [{name: name}, *rows]) + 2 for name in others)
    return [
        {**row, last: row[last] and _clipped(row[last], max(_WIDTH - taken, 12))} for row in rows
    ]


def _why(given: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    known = {found["name"] for found in [*shards.groups(), *shards.nodes()]}
    if given.name and given.name not in known:
        hint = did_you_mean(given.name, known)
        raise Usage(f"there is no group and no node {printable(given.name)}{hint}")
    reasons = shards.explain(given.name)
    for reason in reasons:
        out.value(reason, printable(f"{reason['subject']}: {reason['reason']}"))
    if not reasons and not out.as_json:
        print("nothing waits")
    return 0


def _define(given: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    shards.define(given.number)
    out.value({"shards": given.number}, f"there are {given.number} shards")
    return 0


def _group(given: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    order: dict[str, Any] = {"replicas": given.members.split(","), "durable": not given.not_durable}
    for name in ("shards", "size", "min_in_sync"):
        value = getattr(given, name)
        if value is not None:
            order[name] = value
    shards.execute(group=given.name, **order)
    out.value({"group": given.name}, f"{printable(given.name)}: its members elect a leader")
    return 0


def _abort(given: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    shards.execute(abort=given.move)
    out.value({"aborted": given.move}, f"move {given.move} is undone")
    return 0


def _balance(given: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    shards.execute(balance=given.how)
    out.value({"balance": given.how}, f"balance: {given.how}")
    return 0


def _assign(given: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    shards.execute(assign=given.shards, to=given.group)
    text = f"{printable(given.group)} has them"
    out.value({"assigned": given.shards, "group": given.group}, text)
    return 0


def _confirm(_given: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    shards.execute(confirm=True)
    out.value({"confirmed": True}, "the groups elect their leaders")
    return 0


def _parsed(text: str) -> dict[str, Any]:
    try:
        order = json.loads(text, object_pairs_hook=unique_fields)
    except json.JSONDecodeError as error:
        raise Usage(f"{text}: no JSON: {error}") from None
    if not isinstance(order, dict):
        raise Usage(f"{text}: expected an object")
    return order


def _plan(given: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    plan = shards.plan(**_parsed(given.order))
    lines = [f"forbidden: {why}" for why in plan["rejections"]]
    lines += [f"order: {json.dumps(order)}" for order in plan["commands"]]
    lines += [f"note: {note}" for note in plan["notes"]]
    out.value(
        plan, [printable(line) for line in lines or ["allowed; no other order follows from it"]]
    )
    return 1 if plan["rejections"] else 0


def _order(given: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    move = shards.execute(**_parsed(given.order))
    out.value({"move": move or None}, f"move {move} has begun" if move else "done")
    return 0


def move(given: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    """Moves shards to a group."""
    number = shards.execute(migrate=given.shards, to=given.group)
    out.value({"move": number or None}, f"move {number} has begun" if number else "it has them")
    if given.wait and number:
        _wait(out, given.timeout, lambda left: shards.wait(number, timeout=left))
        out.value({"move": number, "end": "done"}, f"move {number} is done")
    return 0


def drain(given: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    """Takes a node out of service."""
    shards.execute(evacuate=given.node)
    _settle(given.node, given.timeout, shards, out)
    out.value({"drained": given.node}, f"{printable(given.node)} leads no group")
    return 0


def undrain(given: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    """Takes a node back into service."""
    shards.restore(given.node)
    out.value({"undrained": given.node}, f"{printable(given.node)} is in service")
    return 0


def leave(given: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    """Takes nodes out for good."""
    shards.execute(decommission=given.nodes)
    end = None if given.timeout is None else time.monotonic() + given.timeout
    for node in given.nodes:
        _settle(node, None if end is None else max(0.0, end - time.monotonic()), shards, out)
        out.value({"left": node}, f"{printable(node)} has left, and can be switched off")
    return 0


def _settle(node: str, timeout: float | None, shards: tenure.shards.Shards, out: Output) -> None:
    """Waits until a node that drains or leaves has nothing left to do."""
    _wait(out, timeout, lambda left: shards.wait_node(node, timeout=left))


def _wait(out: Output, timeout: float | None, wait: Callable[[float], None]) -> None:
    """Waits at most ``timeout`` seconds, and shows meanwhile what is left."""
    end = None if timeout is None else time.monotonic() + timeout
    try:
        while True:
            left = 1.0 if end is None else end - time.monotonic()
            try:
                return wait(min(max(left, 0.0), 1.0))
            except tenure.OperationTimeout as late:
                if end is not None and left <= 1.0:
                    raise
                out.progress(f"tenure: {printable(str(late))}")
    finally:
        out.progress_done()


def roll(given: argparse.Namespace, shards: tenure.shards.Shards, out: Output) -> int:
    """Runs a program for one node after the other, each out of service meanwhile."""
    program = given.program[1:] if given.program[:1] == ["--"] else given.program
    if not any("{node}" in word for word in program):
        raise Usage("name the node in the command, as in: tenure roll -- ssh {node} restart-it")
    if "{node}" not in program[0] and shutil.which(program[0]) is None:
        raise Usage(f"{program[0]}: there is no such program")
    known = {node["name"]: node for node in shards.nodes()}
    names = sorted(known) if given.nodes is None else given.nodes.split(",")
    for name in names:
        if name not in known:
            raise Usage(f"there is no node {printable(name)}{did_you_mean(name, known)}")
        if known[name]["state"] != "active":
            state = known[name]["state"]
            raise Usage(f"{printable(name)} is {state}: `tenure undrain {name}`, or leave it out")
    for name in names:
        _check(name, shards)
        command = [word.replace("{node}", name) for word in program]
        try:
            status = _roll_one(name, command, given, shards, out)
        except KeyboardInterrupt:
            out.error("drained", _drained(name))
            raise
        except (tenure.Error, OSError) as error:
            out.error(getattr(error, "status", type(error).__name__), f"{error}; {_drained(name)}")
            return 1
        if status:
            out.error("failed", f"the command ended with status {status}; {_drained(name)}")
            return status
    return 0


def _drained(node: str) -> str:
    return f"{node} stays drained: look after it, then `tenure undrain {node}`"


def _groups_of(node: str, shards: tenure.shards.Shards) -> list[dict[str, Any]]:
    return [g for g in shards.groups() if any(m["node"] == node for m in g["replicas"])]


def _check(node: str, shards: tenure.shards.Shards) -> None:
    """Raises an exception unless the groups of a node can do without it."""
    for group in _groups_of(node, shards):
        for member in group["replicas"]:
            if not (member["in_sync"] and member["alive"]):
                raise tenure.errors.UnsafeError(
                    f"{member['node']} is not in sync in group {group['name']}, so {node} cannot "
                    f"be spared: `tenure shards why {group['name']}` says more"
                )


def _roll_one(
    node: str,
    command: list[str],
    given: argparse.Namespace,
    shards: tenure.shards.Shards,
    out: Output,
) -> int:
    groups = {group["name"] for group in _groups_of(node, shards)}
    shards.execute(evacuate=node)
    _settle(node, given.timeout, shards, out)
    out.value({"node": node, "step": "drained"}, f"{printable(node)}: leads no group")
    # With --json only JSON goes to standard output.
    status = subprocess.run(  # noqa: S603  # The program that the user gave.
        command, check=False, stdout=sys.stderr if out.as_json else None
    ).returncode
    if status:
        return status if status > 0 else 128 - status
    end, since = time.monotonic() + given.timeout, None
    while since is None or time.monotonic() - since < given.settle:
        behind = groups - {
            group["name"]
            for group in _groups_of(node, shards)
            if any(m["node"] == node and m["in_sync"] and m["alive"] for m in group["replicas"])
        }
        if not behind:
            since = since or time.monotonic()
        elif time.monotonic() > end:
            raise tenure.OperationTimeout(
                f"{node} is not back in sync after {given.timeout:g} s in {', '.join(behind)}"
            )
        else:
            since = None
        text = f"waits for {', '.join(sorted(behind))}" if behind else "in sync, settles"
        out.progress(f"tenure: {printable(node)}: {printable(text)}")
        time.sleep(_LOOK)
    out.progress_done()
    shards.restore(node)
    out.value({"node": node, "step": "undrained"}, f"{printable(node)}: in service")
    return 0
