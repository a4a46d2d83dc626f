"""``tenure schedules``: inspects and controls the orchestrator's schedules.

A *tick* is one scheduled fire time, and a *run* is one execution of a schedule's tasks.
"""

from __future__ import annotations

import argparse
import contextlib
import time
from collections.abc import Callable, Sequence
from datetime import datetime
from typing import Any

import tenure
from tenure.cli.common import CommandLineError, connect, did_you_mean, seconds
from tenure.cli.output import Output, printable

Handler = Callable[[argparse.Namespace, tenure.orchestrator.Orchestrator, Output], int]

_POLL_INTERVAL = 0.2
"""Interval between checks of a run, in seconds."""
_ACTIVE_STATES = ("due", "running", "cancelling")
_SCHEDULE_COLUMNS = ("id", "fires", "tasks", "scope", "enabled", "paused", "next")
_RUN_COLUMNS = ("run", "tick", "target", "state", "attempt", "node", "started", "ended", "reason")


def arguments(parser: argparse.ArgumentParser, shared: Sequence[argparse.ArgumentParser]) -> None:
    """Adds the command's arguments. ``shared`` holds the options common to all actions."""
    actions = parser.add_subparsers(dest="action", metavar="ACTION")
    parser.set_defaults(handler=_list)

    def add(
        name: str, handler: Handler, text: str, *, schedule: bool = True
    ) -> argparse.ArgumentParser:
        action = actions.add_parser(
            name, help=text, description=text[0].upper() + text[1:] + ".", parents=list(shared)
        )
        action.set_defaults(handler=handler)
        if schedule:
            action.add_argument("schedule", metavar="SCHEDULE", help="schedule ID")
        return action

    add("list", _list, "list the schedules and their next ticks (default)", schedule=False)
    add("show", _show, "show a schedule's definition, pause state and active runs")
    pause = add("pause", _pause, "stop starting new runs; active runs continue")
    pause.add_argument("--note", default="", help="reason for the pause, shown to other operators")
    pause.add_argument(
        "--for",
        metavar="SECONDS",
        type=seconds,
        dest="duration",
        help="resume automatically after this time (default: stay paused until `resume`)",
    )
    add("resume", _resume, "resume a paused schedule")
    add(
        "reset",
        _reset,
        (
            "reschedule ticks that were processed while the cluster time was ahead; ticks that "
            "ran then will run again"
        ),
    )
    run_now = add("run", _run_now, "start a run now")
    run_now.add_argument(
        "--key",
        default="",
        help="idempotency key: repeating the request does not start another run",
    )
    run_now.add_argument(
        "--target", default="", help="target of an each_node or each_target schedule"
    )
    run_now.add_argument(
        "--force", action="store_true", help="run even outside the schedule's windows"
    )
    run_now.add_argument("--params", metavar="JSON", help="parameters of this run")
    run_now.add_argument(
        "--wait",
        action="store_true",
        help="wait for the run to finish; exit status 1 unless it succeeds",
    )
    history = add("history", _history, "list recently finished runs, oldest first")
    history.add_argument(
        "-n",
        type=int,
        default=20,
        dest="count",
        metavar="N",
        help="maximum number of runs (default: 20)",
    )
    upcoming = add("next", _next, "show a schedule's next ticks")
    upcoming.add_argument(
        "-n", type=int, default=5, dest="count", metavar="N", help="number of ticks (default: 5)"
    )


def run(args: argparse.Namespace, out: Output) -> int:
    """Connects to the cluster and runs the action."""
    with connect(args) as client, client.orchestrator(drive=False) as orch:
        handler: Handler = args.handler
        return handler(args, orch, out)


def _list(_args: argparse.Namespace, orch: tenure.orchestrator.Orchestrator, out: Output) -> int:
    rows: list[dict[str, Any]] = []
    for entry in orch.schedules():
        definition = entry["definition"]
        rows.append(
            {
                "id": definition["id"],
                "fires": _format_trigger(definition),
                "tasks": ",".join(task["kind"] for task in definition["tasks"]),
                "scope": _scope(definition["scope"]),
                "enabled": definition["enabled"],
                "paused": bool(entry["paused"]),
                "next": _next_tick(orch, definition["id"]),
            }
        )
    out.table(rows, _SCHEDULE_COLUMNS, "no schedules")
    return 0


def _show(args: argparse.Namespace, orch: tenure.orchestrator.Orchestrator, out: Output) -> int:
    entry = _require_schedule(args, orch)
    if out.as_json:
        out.value(entry, "")
        return 0
    lines = [
        line for name, value in entry["definition"].items() for line in _format_field(name, value)
    ]
    out.value(entry, [printable(line) for line in lines])
    if entry["paused"]:
        out.value(
            entry,
            printable(
                f"paused until {entry['paused']['until'] or 'resumed'}: "
                f"{entry['paused']['note'] or 'no note'}"
            ),
        )
    out.table(entry["runs"], _RUN_COLUMNS, "no active runs")
    return 0


def _pause(args: argparse.Namespace, orch: tenure.orchestrator.Orchestrator, out: Output) -> int:
    until = (
        None
        if args.duration is None
        else datetime.fromtimestamp(time.time() + args.duration).astimezone()
    )
    orch.pause(args.schedule, args.note, until)
    out.value(
        {"paused": args.schedule, "until": until},
        f"{printable(args.schedule)}: paused{f' until {until}' if until else ''}",
    )
    return 0


def _resume(args: argparse.Namespace, orch: tenure.orchestrator.Orchestrator, out: Output) -> int:
    orch.unpause(args.schedule)
    out.value({"resumed": args.schedule}, f"{printable(args.schedule)}: resumed")
    return 0


def _reset(args: argparse.Namespace, orch: tenure.orchestrator.Orchestrator, out: Output) -> int:
    orch.reset(args.schedule)
    out.value(
        {"reset": args.schedule},
        f"{printable(args.schedule)}: reset; upcoming ticks will run",
    )
    return 0


def _run_now(args: argparse.Namespace, orch: tenure.orchestrator.Orchestrator, out: Output) -> int:
    run_id = orch.run_now(
        args.schedule, key=args.key, target=args.target, force=args.force, params=args.params
    )
    out.value(
        {"schedule": args.schedule, "run": run_id}, f"{printable(args.schedule)}: run {run_id}"
    )
    if not args.wait:
        return 0
    started = time.monotonic()
    while True:
        info = orch.run(run_id) or {
            "state": "unknown",
            "reason": "the run is no longer in the history",
        }
        if info.get("state") not in _ACTIVE_STATES:
            break
        out.progress(f"tenure: run {run_id}: {info['state']}, {time.monotonic() - started:.0f} s")
        time.sleep(_POLL_INTERVAL)
    out.progress_done()
    out.value(
        info,
        (
            f"run {run_id}: "
            f"{info['state']}{': ' + printable(info['reason']) if info.get('reason') else ''}"
        ),
    )
    return 0 if info["state"] == "succeeded" else 1


def _history(args: argparse.Namespace, orch: tenure.orchestrator.Orchestrator, out: Output) -> int:
    _require_schedule(args, orch)
    out.table(orch.history(args.schedule, args.count) or [], _RUN_COLUMNS, "no finished runs")
    return 0


def _next(args: argparse.Namespace, orch: tenure.orchestrator.Orchestrator, out: Output) -> int:
    _require_schedule(args, orch)
    for fire in orch.next_fires(args.schedule, args.count):
        out.value(fire, fire.isoformat())
    return 0


def _require_schedule(
    args: argparse.Namespace, orch: tenure.orchestrator.Orchestrator
) -> dict[str, Any]:
    entry = orch.get(args.schedule)
    if entry is None:
        ids = [other["definition"]["id"] for other in orch.schedules()]
        hint = did_you_mean(args.schedule, ids)
        raise CommandLineError(f"unknown schedule {printable(args.schedule)}{hint}")
    return entry


def _next_tick(orch: tenure.orchestrator.Orchestrator, schedule: str) -> datetime | None:
    with contextlib.suppress(tenure.InvalidArgumentError):
        return next(iter(orch.next_fires(schedule, 1)), None)
    return None


def _format_trigger(definition: dict[str, Any]) -> str:
    return str(
        definition.get("cron")
        or (definition.get("every_ms") and f"every {definition['every_ms'] / 1000:g} s")
        or "on demand"
    )


def _format_field(name: str, value: Any) -> list[str]:
    """Formats a schedule field as text: one line per list entry, and none for an empty value."""
    if isinstance(value, list):
        return [line for item in value for line in _format_field(name, item)]
    text = _format_value(value)
    return [f"{name}: {text}"] if text else []


def _format_value(value: Any) -> str:
    if isinstance(value, dict):
        kind = value.get("kind", "")
        rest = [
            f"{name} {_format_value(item)}"
            for name, item in value.items()
            if name != "kind" and _format_value(item)
        ]
        return ", ".join([kind, *rest] if kind else rest)
    if isinstance(value, list):
        return " ".join(_format_value(item) for item in value)
    if isinstance(value, bool):
        return "yes" if value else "no"
    return "" if value is None else str(value)


def _scope(scope: Any) -> str:
    return scope if isinstance(scope, str) else ",".join(scope)
