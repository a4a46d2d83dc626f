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
    groups,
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
from tenure.cli.common import EX_UNAVAILABLE, EX_USAGE, CommandLineError
from tenure.cli.output import Output
from tenure.cli.signals import Terminated, exit_by_signal

Run = Callable[[argparse.Namespace, Output], int]


class _Parser(argparse.ArgumentParser):
    """Exits with ``EX_USAGE`` on errors, which scripts can distinguish from a busy lock."""

    def error(self, message: str) -> None:  # type: ignore[override]  # Never returns.
        self.print_usage(sys.stderr)
        if invalid := re.search(r"invalid choice: '(.*?)' \(choose from (.*)\)", message):
            similar = difflib.get_close_matches(invalid[1], re.findall(r"[\w-]+", invalid[2]), 1)
            message += f"; did you mean {similar[0]!r}?" if similar else ""
        self.exit(EX_USAGE, f"{self.prog}: error: {message}\n")


class _Collect(argparse.Action):
    """Collects values from both sides of a subcommand.

    argparse's ``append`` action discards the values that precede the subcommand.
    """

    def __call__(
        self,
        _parser: argparse.ArgumentParser,
        _args: argparse.Namespace,
        values: Any,
        _option: str | None = None,
    ) -> None:
        self.default.append(values)


def _parser() -> argparse.ArgumentParser:
    common = _Parser(add_help=False)
    # Suppress the default: a subcommand's default would overwrite a value given before it.
    common.add_argument(
        "--json",
        action="store_true",
        default=argparse.SUPPRESS,
        help="print JSON, one value per line",
    )
    remote = _Parser(add_help=False)
    remote.add_argument(
        "--connect",
        metavar="HOST:PORT,...",
        default=argparse.SUPPRESS,
        help="addresses of one or more cluster members (default: $TENURE_CONNECT)",
    )
    settings = _Parser(add_help=False)
    settings.add_argument(
        "--config",
        metavar="FILE",
        default=argparse.SUPPRESS,
        help="read settings from FILE, one `key = value` per line",
    )
    settings.add_argument(
        "--set",
        metavar="KEY=VALUE",
        action=_Collect,
        default=[],
        help="override a setting; see docs/configuration.md",
    )
    parser = _Parser(
        prog="tenure",
        description="Run, inspect and administer a Tenure cluster, and run programs under its "
        "locks.",
        epilog="Run `tenure COMMAND --help` for help on a command.",
        parents=[remote, settings, common],
    )
    parser.add_argument(
        "--version",
        action="store_const",
        const=doctor.version,
        dest="run",
        help="print version information",
    )
    commands = parser.add_subparsers(dest="command", metavar="COMMAND", parser_class=_Parser)

    def add(name: str, run: Run, text: str, *parents: _Parser) -> argparse.ArgumentParser:
        command = commands.add_parser(
            name,
            help=text,
            description=text[0].upper() + text[1:] + ".",
            parents=[*parents, common],
        )
        command.set_defaults(run=run)
        return command

    add("version", doctor.version, "print version information")
    doctor.arguments(
        add("doctor", doctor.doctor, "check that Tenure works on this machine", remote, settings)
    )
    node.arguments(
        add("node", node.run, "run a cluster member until SIGTERM, SIGINT or SIGHUP", settings)
    )
    recover.arguments(
        add(
            "recover", recover.run, "recover from permanent quorum loss, using one surviving member"
        )
    )
    lock.arguments(add("lock", lock.run, "run a program while holding a lock", remote, settings))
    once.arguments(add("once", once.run, "run a program on one host per tick", remote, settings))
    once.jobs_arguments(
        add("jobs", once.jobs, "show when and where `once` last ran each job", remote, settings)
    )
    cluster.status_arguments(
        add(
            "status",
            cluster.status,
            "show the leader, members, quorum and alerts",
            remote,
            settings,
        )
    )
    top.arguments(add("top", top.run, "show a live view of the cluster", remote, settings))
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
    shared = [remote, settings, common]
    schedules_parser = add(
        "schedules", schedules.run, "inspect, pause and run schedules", remote, settings
    )
    schedules.arguments(schedules_parser, shared)
    groups.arguments(
        add("group", shards.run, "show, create and change replica groups", remote, settings), shared
    )
    shards.arguments(
        add("shards", shards.run, "show and change shard placement", remote, settings), shared
    )
    for name, handler, text, arguments in (
        ("migrate", shards.migrate, "migrate shards to another group", shards.migrate_arguments),
        (
            "evacuate",
            shards.evacuate,
            "move all primaries off a node, for example before a restart",
            shards.evacuate_arguments,
        ),
        (
            "restore",
            shards.restore,
            "return an evacuated node to service",
            shards.restore_arguments,
        ),
        (
            "decommission",
            shards.decommission,
            "move all replicas off nodes, so that they can be shut down permanently",
            shards.decommission_arguments,
        ),
        (
            "roll",
            shards.roll,
            "perform a rolling restart or upgrade of all nodes",
            shards.roll_arguments,
        ),
    ):
        command = add(name, shards.run, text, remote, settings)
        command.set_defaults(handler=handler)
        arguments(command)
    cluster.transfer_arguments(
        add(
            "transfer",
            cluster.transfer,
            "transfer Raft leadership to another member",
            remote,
            settings,
        )
    )
    peers.peers_arguments(
        add("peers", peers.peers, "show the state of the gossip peers", remote, settings)
    )
    peers.key_arguments(
        add(
            "gossip-key",
            peers.gossip_key,
            "manage the gossip encryption keys",
            remote,
            settings,
        )
    )
    statements.arguments(
        add("exec", statements.run, "execute statements such as SHOW LOCKS", remote, settings)
    )
    sql.arguments(add("sql", sql.run, "query the cluster through PostgreSQL", remote, settings))
    certs.arguments(
        add("certs", certs.run, "create TLS certificates, or show when they expire"),
        [common],
    )
    add("gates", gates.gates, "list gate leases, their holders and candidates", remote, settings)
    gates.switchover_arguments(
        add(
            "switchover",
            gates.switchover,
            "hand a gate's lease or a group's primary role over to another node",
            remote,
            settings,
        )
    )
    events.arguments(add("events", events.events, "show recent cluster events", remote, settings))
    cluster.acl_arguments(
        add(
            "acl",
            cluster.acl,
            "show or replace the ACL (client permissions and quotas)",
            remote,
            settings,
        )
    )
    return parser


def _parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = _parser()
    args = argparse.Namespace(json=False, config=None, connect=os.environ.get("TENURE_CONNECT", ""))
    parser.parse_args(arguments, args)
    if args.run is None:
        parser.error("the following arguments are required: COMMAND")
    return args


def main(arguments: Sequence[str] | None = None) -> int:
    """Runs a command and returns its exit status. Does not return if a signal terminates it."""
    if isinstance(sys.stdout, io.TextIOWrapper):
        # Names may contain characters that the terminal cannot encode.
        sys.stdout.reconfigure(errors="backslashreplace")
    args = _parse(arguments)
    out = Output(as_json=args.json)
    run: Run = args.run
    try:
        return run(args, out)
    except KeyboardInterrupt:
        return exit_by_signal(signal.SIGINT)
    except Terminated as terminated:
        return exit_by_signal(terminated.number)
    except BrokenPipeError:
        # The reader closed the pipe. Redirect stdout, or the flush at interpreter exit fails too.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        # 128 + SIGPIPE: the status that a shell reports for a process killed by a broken pipe.
        return 141
    except (CommandLineError, tenure.Error, OSError, UnicodeError) as error:
        out.error(getattr(error, "status", type(error).__name__), _error_message(error))
        return _exit_status(error)


def _error_message(error: Exception) -> str:
    if isinstance(error, OSError) and error.filename is not None:
        return f"{error.filename}: {error.strerror}"
    return str(error)


def _exit_status(error: Exception) -> int:
    if isinstance(
        error,
        (
            CommandLineError,
            tenure.errors.UnknownOptionError,
            tenure.InvalidArgumentError,
            UnicodeError,
        ),
    ):
        return EX_USAGE
    return EX_UNAVAILABLE if isinstance(error, tenure.UnavailableError) else 1
