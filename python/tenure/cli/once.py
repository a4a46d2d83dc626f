"""``tenure once JOB --every 1h -- COMMAND``: runs a program on one host per tick.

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
from tenure.cli.common import EX_UNAVAILABLE, Usage, connect, name_of, seconds, settings
from tenure.cli.output import Output, printable

_UNITS = {"": 1, "s": 1, "m": 60, "h": 3600, "d": 86_400, "w": 604_800}
_COLUMNS = ("job", "tick", "node", "token", "age")


class _Program(argparse.Action):
    """Parses the arguments after the job name: further options up to ``--``, then the program."""

    def __call__(
        self,
        parser: argparse.ArgumentParser,
        given: argparse.Namespace,
        values: str | Sequence[Any] | None,
        _option: str | None = None,
    ) -> None:
        words = list(values or ())
        if not words or not words[0].startswith("-"):
            given.program = words
        elif words[0] == "--":
            given.program = words[1:]
        elif "--" in words:
            cut = words.index("--")
            parser.parse_args([*words[:cut], *given.job, *words[cut:]], given)
        else:
            parser.error("expected -- before the command")


def _period(text: str) -> float:
    found = re.fullmatch(r"(\d*\.?\d+)([smhdw]?)", text, re.ASCII)
    if found is None:
        raise argparse.ArgumentTypeError(f"{text!r} is no period such as 30s, 15m, 1h or 1d")
    return seconds(found[1]) * _UNITS[found[2]]


def _time(text: str) -> datetime:
    try:
        return datetime.fromisoformat(text)
    except ValueError:
        raise argparse.ArgumentTypeError(
            f"{text!r} is no time such as 2026-03-01T03:00+00:00"
        ) from None


def arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.usage = (
        "%(prog)s JOB (--every PERIOD | --cron EXPRESSION | --tick TIME) [options] -- "
        "COMMAND [ARGUMENT ...]"
    )
    parser.epilog = (
        "Exit status: that of COMMAND; 0, or that of -E, when another host has the tick; 69 when "
        "no majority of the cluster answers: COMMAND does not run; 126 or 127 when it cannot be "
        "started. COMMAND finds the job's name in TENURE_JOB, the tick in TENURE_TICK, and the "
        "fencing token, to be given to whatever it writes to, in TENURE_TOKEN."
    )
    parser.add_argument(
        "--every",
        metavar="PERIOD",
        type=_period,
        help="a tick each PERIOD, such as 30s, 15m, 1h or 1d, counted from 1970 in UTC",
    )
    parser.add_argument(
        "--cron",
        metavar="EXPRESSION",
        help="ticks of a cron expression, such as that of the crontab: '0 3 * * *'",
    )
    parser.add_argument(
        "--zone", help="time zone of --cron, such as Europe/Berlin (default: that of this host)"
    )
    parser.add_argument(
        "--tick",
        metavar="TIME",
        type=_time,
        help="this tick, for callers that know it: 2026-03-01T03:00+00:00",
    )
    parser.add_argument(
        "-w",
        "--timeout",
        metavar="SECONDS",
        type=seconds,
        default=30.0,
        help="how long to try to reach a majority (default: 30)",
    )
    parser.add_argument(
        "-E",
        "--conflict-exit-code",
        metavar="N",
        type=int,
        default=0,
        help="exit status when another host has the tick (default: 0)",
    )
    parser.add_argument("-v", "--verbose", action="store_true", help="report who has the tick")
    parser.add_argument("job", metavar="JOB", nargs=1, help="name that all hosts share")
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
        "prefix", nargs="?", type=name_of, default=b"", help="only jobs whose names start so"
    )


def run(given: argparse.Namespace, out: Output) -> int:
    """Runs the program if this host gets the tick. Returns the exit status if it does not."""
    # Read before anything that may take long.
    tick = _tick(given)
    (job,) = given.job
    if not given.program:
        raise Usage("no command to run")
    if not 0 <= given.conflict_exit_code <= 255:
        raise Usage(f"-E {given.conflict_exit_code}: an exit status is 0 to 255")
    name = given.program[0]
    # A host that cannot start the program leaves the tick to the others.
    if shutil.which(name) is None:
        exists = os.path.exists(name)
        out.error("program", f"{name}: {'not executable' if exists else 'not found'}")
        return 126 if exists else 127
    # A certificate has a name of its own.
    named = {} if "tls_cert" in settings(given) else {"node_id": os.uname().nodename[:64]}
    try:
        with connect(given, request_timeout_ms=round(given.timeout * 1000), **named) as node:
            claimed = node.once(name_of(job), tick)
    except tenure.UnavailableError as error:
        out.error(error.status, f"{job} is not started here for {tick.isoformat()}: {error}")
        return EX_UNAVAILABLE
    if given.verbose:
        owner = f"this host has it, token {claimed.token}" if claimed else "another host had it"
        print(f"tenure: {printable(job)}, {tick.isoformat()}: {owner}", file=sys.stderr)
    if claimed is None:
        return int(given.conflict_exit_code)
    return _become(given.program, job, claimed)


def _tick(given: argparse.Namespace) -> datetime:
    if sum(value is not None for value in (given.every, given.cron, given.tick)) != 1:
        raise Usage("expected one of --every, --cron and --tick")
    if given.tick is not None:
        tick: datetime = given.tick
        return tick
    if given.every is not None:
        return tenure.due(given.every)
    return tenure.due(cron=given.cron, zone=given.zone or _zone_of_host())


def _zone_of_host() -> str:
    """Returns the name of the time zone in which cron works here."""
    named = os.environ.get("TZ", "").removeprefix(":") or "/etc/localtime"
    if not named.startswith("/"):
        return named
    if zone := os.path.realpath(named).partition("/zoneinfo/")[2]:
        return zone
    if not os.path.exists(named):
        return "UTC"
    # Hosts that took different zones would run a job twice.
    raise Usage(f"{named} does not tell the name of the time zone: say it by --zone")


def _become(program: list[str], job: str, claimed: tenure.types.JobTick) -> int:
    """Runs the program in the place of this process. Returns only if that fails."""
    environment = {
        **os.environ,
        "TENURE_JOB": job,
        "TENURE_TICK": claimed.tick.isoformat(),
        "TENURE_TOKEN": str(claimed.token),
    }
    # Python ignores these signals, and the program would inherit that.
    for changed in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(changed, signal.SIG_DFL)
    try:
        os.execvpe(program[0], program, environment)  # noqa: S606  # The program is the user's.
    except OSError as error:
        print(f"tenure: {printable(program[0])}: {error.strerror}", file=sys.stderr)
        return 126


def jobs(given: argparse.Namespace, out: Output) -> int:
    """Lists the last tick of each job."""
    with connect(given) as node:
        rows = [dataclasses.asdict(tick) for tick in node.job_ticks(given.prefix)]
    out.table(rows, _COLUMNS, "no job was started by `tenure once` or node.once()")
    return 0
