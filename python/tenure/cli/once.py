"""``tenure once JOB --every 1h -- COMMAND``: runs a program on one host per tick.

A *tick* is one scheduled fire time of the job. Every host (here, a machine) runs the same command
and tries to *claim* the tick in the cluster. Only the host whose claim succeeds runs the program.

``tenure jobs`` shows when and where each job last started.
"""

from __future__ import annotations

import argparse
import dataclasses
import os
import re
import shutil
import signal
import sys
from collections.abc import Sequence
from datetime import datetime
from typing import Any

import tenure
from tenure.cli.common import (
    EX_UNAVAILABLE,
    CommandLineError,
    connect,
    name_bytes,
    seconds,
    settings,
)
from tenure.cli.output import Output, printable

_UNITS = {"": 1, "s": 1, "m": 60, "h": 3600, "d": 86_400, "w": 604_800}
_COLUMNS = ("job", "tick", "node", "token", "age")


class _Program(argparse.Action):
    """Parses the arguments after the job name: further options up to ``--``, then the program."""

    def __call__(
        self,
        parser: argparse.ArgumentParser,
        args: argparse.Namespace,
        values: str | Sequence[Any] | None,
        _option: str | None = None,
    ) -> None:
        words = list(values or ())
        if not words or not words[0].startswith("-"):
            args.program = words
        elif words[0] == "--":
            args.program = words[1:]
        elif "--" in words:
            separator = words.index("--")
            parser.parse_args([*words[:separator], *args.job, *words[separator:]], args)
        else:
            parser.error("expected -- before the command")


def _period(text: str) -> float:
    match = re.fullmatch(r"(\d*\.?\d+)([smhdw]?)", text, re.ASCII)
    if match is None:
        raise argparse.ArgumentTypeError(
            f"{text!r} is not a period; expected a value such as 30s, 15m, 1h or 1d"
        )
    return seconds(match[1]) * _UNITS[match[2]]


def _time(text: str) -> datetime:
    try:
        return datetime.fromisoformat(text)
    except ValueError:
        raise argparse.ArgumentTypeError(
            f"{text!r} is not a timestamp; expected a value such as 2026-03-01T03:00+00:00"
        ) from None


def arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.usage = (
        "%(prog)s JOB (--every PERIOD | --cron EXPRESSION | --tick TIME) [options] -- "
        "COMMAND [ARGUMENT ...]"
    )
    parser.epilog = (
        "Exit status: that of COMMAND; 0, or the value of -E, if another host claimed the tick; "
        "69 if the cluster has no quorum, in which case COMMAND does not run; 126 or 127 if "
        "COMMAND cannot be started. COMMAND receives the job name in TENURE_JOB, the tick in "
        "TENURE_TICK and the fencing token in TENURE_TOKEN. It should pass the token to every "
        "resource that it writes to."
    )
    parser.add_argument(
        "--every",
        metavar="PERIOD",
        type=_period,
        help="tick interval, such as 30s, 15m, 1h or 1d, aligned to the Unix epoch",
    )
    parser.add_argument(
        "--cron",
        metavar="EXPRESSION",
        help="cron expression that defines the ticks, such as '0 3 * * *'",
    )
    parser.add_argument(
        "--zone", help="time zone for --cron, such as Europe/Berlin (default: the host's)"
    )
    parser.add_argument(
        "--tick",
        metavar="TIME",
        type=_time,
        help="an explicit tick, such as 2026-03-01T03:00+00:00",
    )
    parser.add_argument(
        "-w",
        "--timeout",
        metavar="SECONDS",
        type=seconds,
        default=30.0,
        help="how long to wait for a quorum (default: 30)",
    )
    parser.add_argument(
        "-E",
        "--conflict-exit-code",
        metavar="N",
        type=int,
        default=0,
        help="exit status if another host claimed the tick (default: 0)",
    )
    parser.add_argument(
        "-v", "--verbose", action="store_true", help="report whether this host claimed the tick"
    )
    parser.add_argument("job", metavar="JOB", nargs=1, help="job name, the same on all hosts")
    parser.add_argument(
        "program",
        metavar="COMMAND",
        nargs=argparse.REMAINDER,
        action=_Program,
        help="the program and its arguments",
    )


def jobs_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.add_argument(
        "prefix",
        nargs="?",
        type=name_bytes,
        default=b"",
        help="list only jobs with this name prefix",
    )


def run(args: argparse.Namespace, out: Output) -> int:
    """Execs the program if this host claims the tick. Otherwise returns an exit status."""
    # Determine the tick before connecting. After a slow connection attempt, the following tick
    # might already be due.
    tick = _tick(args)
    (job,) = args.job
    if not args.program:
        raise CommandLineError("no command to run")
    if not 0 <= args.conflict_exit_code <= 255:
        raise CommandLineError(f"-E {args.conflict_exit_code}: expected 0 to 255")
    name = args.program[0]
    # Check before claiming, so that a host that lacks the program leaves the tick to the others.
    if shutil.which(name) is None:
        exists = os.path.exists(name)
        out.error("program", f"{name}: {'not executable' if exists else 'not found'}")
        return 126 if exists else 127
    # With TLS, the node ID must match the certificate. Otherwise use the host name.
    identity = {} if "tls_cert" in settings(args) else {"node_id": os.uname().nodename[:64]}
    try:
        with connect(args, request_timeout_ms=round(args.timeout * 1000), **identity) as node:
            claimed = node.once(name_bytes(job), tick)
    except tenure.UnavailableError as error:
        out.error(error.status, f"cannot start {job} for tick {tick.isoformat()}: {error}")
        return EX_UNAVAILABLE
    if args.verbose:
        outcome = (
            f"claimed by this host, token {claimed.token}" if claimed else "claimed by another host"
        )
        print(f"tenure: {printable(job)}, {tick.isoformat()}: {outcome}", file=sys.stderr)
    if claimed is None:
        return int(args.conflict_exit_code)
    return _exec(args.program, job, claimed)


def _tick(args: argparse.Namespace) -> datetime:
    if sum(value is not None for value in (args.every, args.cron, args.tick)) != 1:
        raise CommandLineError("expected one of --every, --cron and --tick")
    if args.tick is not None:
        tick: datetime = args.tick
        return tick
    if args.every is not None:
        return tenure.due(args.every)
    return tenure.due(cron=args.cron, zone=args.zone or _host_zone())


def _host_zone() -> str:
    """Returns the name of the host's time zone, which cron uses."""
    zone_setting = os.environ.get("TZ", "").removeprefix(":") or "/etc/localtime"
    if not zone_setting.startswith("/"):
        return zone_setting
    if zone := os.path.realpath(zone_setting).partition("/zoneinfo/")[2]:
        return zone
    if not os.path.exists(zone_setting):
        return "UTC"
    # Do not guess: hosts that use different zones would run the job twice.
    raise CommandLineError(f"cannot determine the time zone name from {zone_setting}; pass --zone")


def _exec(program: list[str], job: str, claimed: tenure.types.JobTick) -> int:
    """Replaces this process with the program. Returns only on failure."""
    environment = {
        **os.environ,
        "TENURE_JOB": job,
        "TENURE_TICK": claimed.tick.isoformat(),
        "TENURE_TOKEN": str(claimed.token),
    }
    # Python ignores these signals, and the program would inherit that setting across exec.
    for number in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execvpe(program[0], program, environment)  # noqa: S606  # Runs the user's program.
    except OSError as error:
        print(f"tenure: {printable(program[0])}: {error.strerror}", file=sys.stderr)
        return 126


def jobs(args: argparse.Namespace, out: Output) -> int:
    """Lists the last tick of each job."""
    with connect(args) as node:
        rows = [dataclasses.asdict(tick) for tick in node.job_ticks(args.prefix)]
    out.table(rows, _COLUMNS, "no jobs have been started by `tenure once` or node.once()")
    return 0
