"""``tenure lock KEY -- COMMAND``: runs a program while holding a cluster lock.

The exit statuses follow flock(1).
"""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
import time

import tenure
from tenure.cli.common import EX_TEMPFAIL, CommandLineError, connect, name_bytes, seconds
from tenure.cli.output import Output, printable
from tenure.cli.signals import Signals
from tenure.types import DEFAULT_TTL

_POLL_INTERVAL = 0.05
"""Interval between checks of the program and the lock, in seconds."""

_LAUNCHER = """
import ctypes, os, signal, sys
for changed in (signal.SIGPIPE, signal.SIGXFSZ):
    signal.signal(changed, signal.SIG_DFL)
if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
    signal.signal(signal.SIGINT, signal.SIG_DFL)
parent, number, command = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3:]
if number:
    ctypes.CDLL(None).prctl(1, number)
    if os.getppid() != parent:
        os.kill(os.getpid(), number)
try:
    os.execvp(command[0], command)
except OSError as error:
    print(f"tenure: {command[0]}: {error.strerror}", file=sys.stderr)
    os._exit(127 if isinstance(error, FileNotFoundError) else 126)
"""
"""Python script that sets up signals and then execs the user's program.

``prctl(1, number)`` is PR_SET_PDEATHSIG: the kernel sends that signal to the program if the
lock-holding process dies. The ``getppid`` check covers a death just before that call. The script
also undoes the signal changes that Python makes at startup. SIGPIPE is always reset to its default,
because Python does not record whether it was originally ignored.
"""


def arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.usage = "%(prog)s [options] KEY [--] COMMAND [ARGUMENT ...]"
    parser.epilog = (
        "Exit status: that of COMMAND (128 + N if signal N killed it, 127 if it was not found); "
        "1, or the value of -E, if the lock was not acquired; 69 if the cluster is unavailable; "
        "75 if the lock was lost while COMMAND was running. COMMAND receives the lock key in "
        "TENURE_LOCK_KEY and the fencing token in TENURE_LOCK_TOKEN. It should pass the token to "
        "every resource that it writes to."
    )
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("-s", "--shared", action="store_true", help="acquire a shared lock")
    mode.add_argument(
        "-x", "--exclusive", action="store_true", help="acquire an exclusive lock (default)"
    )
    wait = parser.add_mutually_exclusive_group()
    wait.add_argument("-n", "--nonblock", action="store_true", help="fail rather than wait")
    wait.add_argument(
        "-w",
        "--timeout",
        metavar="SECONDS",
        type=seconds,
        help="maximum time to wait for the lock (default: no limit)",
    )
    parser.add_argument(
        "-E",
        "--conflict-exit-code",
        metavar="N",
        type=int,
        default=1,
        help="exit status if the lock is not acquired (default: 1)",
    )
    parser.add_argument(
        "--ttl",
        metavar="SECONDS",
        type=seconds,
        default=DEFAULT_TTL,
        help="lock TTL: how long the lock stays held if this process dies (default: "
        f"{DEFAULT_TTL:g})",
    )
    parser.add_argument(
        "--metadata",
        metavar="TEXT",
        help="holder metadata, visible to other clients (default: host, process ID and command)",
    )
    parser.add_argument(
        "--on-loss",
        choices=["term", "kill", "continue"],
        default="term",
        help=(
            "what to do if the lock is lost or this process dies: term sends COMMAND SIGTERM "
            "(default), kill sends SIGKILL, continue sends nothing"
        ),
    )
    parser.add_argument(
        "--grace",
        metavar="SECONDS",
        type=seconds,
        default=10.0,
        help="time between SIGTERM and SIGKILL after the lock is lost (default: 10)",
    )
    parser.add_argument(
        "-v",
        "--verbose",
        action="store_true",
        help="report waiting for the lock, and print its token",
    )
    parser.add_argument("key", metavar="KEY", help="lock key")
    parser.add_argument(
        "program", metavar="COMMAND", nargs=argparse.REMAINDER, help="the program and its arguments"
    )


def run(args: argparse.Namespace, out: Output) -> int:
    """Runs the program under the lock and returns the exit status."""
    program = args.program[1:] if args.program[:1] == ["--"] else args.program
    if not program:
        raise CommandLineError("no command to run under the lock")
    if program[0].startswith("-"):
        raise CommandLineError(f"{program[0]}: options must precede KEY")
    if not 0 <= args.conflict_exit_code <= 255:
        raise CommandLineError(f"-E {args.conflict_exit_code}: expected 0 to 255")
    with Signals() as signals, connect(args) as node:
        try:
            return _run(node, program, args, out, signals)
        finally:
            signals.defer()


def _run(
    node: tenure.Node, program: list[str], args: argparse.Namespace, out: Output, signals: Signals
) -> int:
    grant = _acquire(node, args, program, out)
    if grant is None:
        out.error("busy", f"{args.key} is held{_describe_holder(node, args.key)}")
        return int(args.conflict_exit_code)
    if args.verbose:
        out.progress_done()
        print(f"tenure: acquired {printable(args.key)}, token {grant.token}", file=sys.stderr)
    status, lost = _supervise(program, grant, args, signals)
    if lost:
        out.error(
            "lost",
            f"{args.key} was lost while the command was running ({grant.lost.reason or 'expired'})",
        )
        return EX_TEMPFAIL
    try:
        grant.release()
    except tenure.NotHolderError:
        out.error("lost", f"{args.key} was lost before the command exited")
        return EX_TEMPFAIL
    return status


def _acquire(
    node: tenure.Node, args: argparse.Namespace, program: list[str], out: Output
) -> tenure.Grant | None:
    metadata = (
        args.metadata
        if args.metadata is not None
        else f"{os.uname().nodename} pid {os.getpid()}: {program[0]}"
    )
    options: tenure.types.LockOptions = {
        "mode": "shared" if args.shared else "exclusive",
        "metadata": name_bytes(metadata)[:1024],
    }
    grant = node.try_acquire(name_bytes(args.key), ttl=args.ttl, **options)
    if grant is not None or args.nonblock or args.timeout == 0:
        return grant
    if args.verbose:
        out.progress(f"tenure: waiting for {printable(args.key)}{_describe_holder(node, args.key)}")
    try:
        return node.acquire(name_bytes(args.key), ttl=args.ttl, timeout=args.timeout, **options)
    except tenure.LockTimeout:
        return None


def _describe_holder(node: tenure.Node, key: str) -> str:
    """Returns " by HOLDER" for a message, or "" if the lock is free or the lookup fails."""
    try:
        holder = node.holder(name_bytes(key))
    except tenure.Error:
        return ""
    if holder is None:
        return ""
    metadata = f" ({printable(holder.metadata)})" if holder.metadata else ""
    return f" by {printable(holder.node)}{metadata}"


def _supervise(
    program: list[str], grant: tenure.Grant, args: argparse.Namespace, signals: Signals
) -> tuple[int, bool]:
    """Runs the program until it exits. Returns its exit status and whether the lock was lost."""
    loss_signal = {"term": signal.SIGTERM, "kill": signal.SIGKILL, "continue": 0}[args.on_loss]
    environment = {
        **os.environ,
        "TENURE_LOCK_KEY": args.key,
        "TENURE_LOCK_TOKEN": str(grant.token),
    }
    argv = [
        sys.executable,
        "-I",
        "-S",
        "-c",
        _LAUNCHER,
        str(os.getpid()),
        str(int(loss_signal)),
        *program,
    ]
    child = signals.start(argv, environment)
    lost = _wait(child, grant, loss_signal, args.grace)
    status = child.returncode
    # A negative status -N means that signal N killed the program. Report 128 + N, like a shell.
    return (128 - status if status < 0 else status), lost


def _wait(
    child: subprocess.Popen[bytes], grant: tenure.Grant, loss_signal: int, grace: float
) -> bool:
    lost_at: float | None = None
    while True:
        try:
            child.wait(_POLL_INTERVAL)
        except subprocess.TimeoutExpired:
            pass
        else:
            return lost_at is not None or grant.lost.is_set()
        now = time.monotonic()
        if lost_at is None and grant.lost.is_set():
            lost_at = now
            if loss_signal:
                child.send_signal(loss_signal)
        elif lost_at is not None and loss_signal == signal.SIGTERM and now - lost_at >= grace:
            child.kill()
