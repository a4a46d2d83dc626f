"""The ``tenure`` command: runs a member, inspects a cluster, runs programs under a lock.

Exit statuses:

- 0: success. For ``once``: also if another host claimed the tick.
- 1: the command failed. For ``lock``: the lock was not acquired, as in flock(1).
- 64: usage error.
- 69: the cluster is unavailable.
- 75: the lock was lost while the program was running.

With ``--json``, standard output has one JSON value per line. A command that is interrupted by a
signal terminates with that signal.
"""

from __future__ import annotations

import argparse
import difflib
import io
import os
import re
import signal
import sys
from collections.abc import Callable, Sequence
from typing import Any

import tenure
from tenure.cli import (
    certs,
    cluster,
    doctor,
    events,
    gates,
    lock,
    node,
    once,
    peers,
    recover,
    schedules,
    shards,
    sql,
    statements,
    top,
)
from tenure.cli.common import EX_UNAVAILABLE, EX_USAGE, Usage
from tenure.cli.output import Output
from tenure.cli.signals import Ended, end_by

Run = Callable[[argparse.Namespace, Output], int]


class _Parser(argparse.ArgumentParser):
    """Exits with ``EX_USAGE`` on errors, which scripts can distinguish from a busy lock."""

    def error(self, message: str) -> None:  # type: ignore[override]  # It does not return.
        self.print_usage(sys.stderr)
        if wrong := re.search(r"invalid choice: '(.*?)' \(choose from (.*)\)", message):
            near = difflib.get_close_matches(wrong[1], re.findall(r"[\w-]+", wrong[2]), 1)
            message += f"; did you mean {near[0]!r}?" if near else ""
        self.exit(EX_USAGE, f"{self.prog}: error: {message}\n")


class _Collect(argparse.Action):
    """Collects values from both sides of a subcommand.

    argparse's ``append`` action discards the values that precede the subcommand.
    """

    def __call__(
        self,
        _parser: argparse.ArgumentParser,
        _given: argparse.Namespace,
        values: Any,
        _option: str | None = None,
    ) -> None:
        self.default.append(values)


def _parser() -> argparse.ArgumentParser:
    everywhere = _Parser(add_help=False)
    # No default here: the default of a subcommand would overwrite a value given before it.
    everywhere.add_argument(
        "--json",
        action="store_true",
        default=argparse.SUPPRESS,
        help="print JSON, one value a line",
    )
    remote = _Parser(add_help=False)
    remote.add_argument(
        "--connect",
        metavar="HOST:PORT,...",
        default=argparse.SUPPRESS,
        help="addresses of members, any of them will do (default: $TENURE_CONNECT)",
    )
    settings = _Parser(add_help=False)
    settings.add_argument(
        "--config",
        metavar="FILE",
        default=argparse.SUPPRESS,
        help="read settings from FILE: key = value lines",
    )
    settings.add_argument(
        "--set",
        metavar="KEY=VALUE",
        action=_Collect,
        default=[],
        help="a setting of docs/configuration.md",
    )
    parser = _Parser(
        prog="tenure",
        description="Leases, fencing locks and a write gate inside a process.",
        epilog="Each command has a --help of its own.",
        parents=[remote, settings, everywhere],
    )
    parser.add_argument(
        "--version",
        action="store_const",
        const=doctor.version,
        dest="run",
        help="print the versions of this installation",
    )
    commands = parser.add_subparsers(dest="command", metavar="COMMAND", parser_class=_Parser)

    def add(name: str, run: Run, text: str, *parents: _Parser) -> argparse.ArgumentParser:
        command = commands.add_parser(
            name,
            help=text,
            description=text[0].upper() + text[1:] + ".",
            parents=[*parents, everywhere],
        )
        command.set_defaults(run=run)
        return command

    add("version", doctor.version, "print the versions of this installation")
    doctor.arguments(
        add("doctor", doctor.doctor, "try what Tenure needs on this machine", remote, settings)
    )
    node.arguments(
        add("node", node.run, "run a member of a cluster until SIGTERM, SIGINT or SIGHUP", settings)
    )
    recover.arguments(
        add("recover", recover.run, "go on with one member after a majority was lost for good")
    )
    lock.arguments(add("lock", lock.run, "run a program while holding a lock", remote, settings))
    once.arguments(
        add("once", once.run, "run a program on one host for each tick", remote, settings)
    )
    once.jobs_arguments(
        add("jobs", once.jobs, "show when and where `once` last ran each job", remote, settings)
    )
    cluster.status_arguments(
        add(
            "status",
            cluster.status,
            "show who leads, the members, whether a majority works",
            remote,
            settings,
        )
    )
    top.arguments(add("top", top.run, "show a cluster while it works", remote, settings))
    cluster.locks_arguments(
        add("locks", cluster.locks, "list locks, their holders and waiters", remote, settings)
    )
    cluster.members_arguments(
        add(
            "members",
            cluster.members,
            "list members, remove one, or issue a join token",
            remote,
            settings,
        )
    )
    shared = [remote, settings, everywhere]
    looked_at = add(
        "schedules", schedules.run, "look at schedules, pause them, run them", remote, settings
    )
    schedules.arguments(looked_at, shared)
    shards.arguments(
        add(
            "shards",
            shards.run,
            "show which group of nodes has which shards, and change groups",
            remote,
            settings,
        ),
        shared,
    )
    for name, does, text, arguments in (
        ("move", shards.move, "move shards to another group", shards.move_arguments),
        (
            "drain",
            shards.drain,
            "hand over what a node leads, so that it can be restarted",
            shards.drain_arguments,
        ),
        (
            "undrain",
            shards.undrain,
            "take a node back into service after `drain`",
            shards.undrain_arguments,
        ),
        (
            "leave",
            shards.leave,
            "move everything away from nodes, so that they can be switched off",
            shards.leave_arguments,
        ),
        (
            "roll",
            shards.roll,
            "restart or upgrade all nodes, one after the other",
            shards.roll_arguments,
        ),
    ):
        command = add(name, shards.run, text, remote, settings)
        command.set_defaults(does=does)
        arguments(command)
    cluster.transfer_arguments(
        add("transfer", cluster.transfer, "hand the leadership to another member", remote, settings)
    )
    peers.peers_arguments(
        add("peers", peers.peers, "show which processes of a cluster answer", remote, settings)
    )
    peers.key_arguments(
        add(
            "gossip-key",
            peers.gossip_key,
            "change the keys that seal the datagrams of gossip",
            remote,
            settings,
        )
    )
    statements.arguments(
        add("exec", statements.run, "execute statements such as SHOW LOCKS", remote, settings)
    )
    sql.arguments(add("sql", sql.run, "query a cluster as tables in PostgreSQL", remote, settings))
    certs.arguments(
        add("certs", certs.run, "create the certificates of a cluster, or show when they expire"),
        [everywhere],
    )
    add(
        "gates", gates.gates, "list gates, who holds their offices, and who waits", remote, settings
    )
    gates.switchover_arguments(
        add(
            "switchover",
            gates.switchover,
            "have the holder of a gate's office hand it to another node",
            remote,
            settings,
        )
    )
    events.arguments(
        add("events", events.events, "show what has happened in a cluster", remote, settings)
    )
    cluster.acl_arguments(
        add(
            "acl",
            cluster.acl,
            "print what each client may do and its share, or replace that",
            remote,
            settings,
        )
    )
    return parser


def _parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = _parser()
    given = argparse.Namespace(
        json=False, config=None, connect=os.environ.get("TENURE_CONNECT", "")
    )
    parser.parse_args(arguments, given)
    if given.run is None:
        parser.error("the following arguments are required: COMMAND")
    return given


def main(arguments: Sequence[str] | None = None) -> int:
    """Runs a command and returns its exit status. Does not return if a signal terminates it."""
    if isinstance(sys.stdout, io.TextIOWrapper):
        # Names may contain characters that the terminal cannot encode.
        sys.stdout.reconfigure(errors="backslashreplace")
    given = _parse(arguments)
    out = Output(as_json=given.json)
    run: Run = given.run
    try:
        return run(given, out)
    except KeyboardInterrupt:
        return end_by(signal.SIGINT)
    except Ended as ended:
        return end_by(ended.number)
    except BrokenPipeError:
        # The reader closed the pipe. Redirect stdout, or the flush at interpreter exit fails too.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 141
    except (Usage, tenure.Error, OSError, UnicodeError) as error:
        out.error(getattr(error, "status", type(error).__name__), _text(error))
        return _exit_status(error)


def _text(error: Exception) -> str:
    if isinstance(error, OSError) and error.filename is not None:
        return f"{error.filename}: {error.strerror}"
    return str(error)


def _exit_status(error: Exception) -> int:
    if isinstance(
        error, (Usage, tenure.errors.UnknownOptionError, tenure.InvalidArgumentError, UnicodeError)
    ):
        return EX_USAGE
    return EX_UNAVAILABLE if isinstance(error, tenure.UnavailableError) else 1
