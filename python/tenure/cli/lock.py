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
from tenure.cli.common import EX_TEMPFAIL, Usage, connect, name_of, seconds
from tenure.cli.output import Output, printable
from tenure.cli.signals import Signals
from tenure.types import DEFAULT_TTL

_LOOK = 0.05
"""Interval between two checks of the program and the lock, in seconds."""

_BECOME = """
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

PR_SET_PDEATHSIG makes the kernel signal the program if the lock-holding process dies. The script
also undoes the signal changes that Python makes at startup. SIGPIPE is always reset to its default,
because Python does not record whether it was originally ignored.
"""


def arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.usage = "%(prog)s [options] KEY [--] COMMAND [ARGUMENT ...]"
    parser.epilog = (
        "Exit status: that of COMMAND (128 + N when signal N killed it, 127 when it is not "
        "found); 1, or that of -E, when the lock was not had; 69 when the cluster does not "
        "answer; 75 when the lock was lost while COMMAND ran. COMMAND finds the lock's name in "
        "TENURE_LOCK_KEY and the fencing token, to be given to whatever it writes to, in "
        "TENURE_LOCK_TOKEN."
    )
    how = parser.add_mutually_exclusive_group()
    how.add_argument("-s", "--shared", action="store_true", help="a shared lock")
    how.add_argument(
        "-x", "--exclusive", action="store_true", help="an exclusive lock (the default)"
    )
    wait = parser.add_mutually_exclusive_group()
    wait.add_argument("-n", "--nonblock", action="store_true", help="fail rather than wait")
    wait.add_argument(
        "-w",
        "--timeout",
        metavar="SECONDS",
        type=seconds,
        help="wait at most so long (default: as long as it takes)",
    )
    parser.add_argument(
        "-E",
        "--conflict-exit-code",
        metavar="N",
        type=int,
        default=1,
        help="exit status when the lock was not had",
    )
    parser.add_argument(
        "--ttl",
        metavar="SECONDS",
        type=seconds,
        default=DEFAULT_TTL,
        help="how long it outlives this process",
    )
    parser.add_argument(
        "--metadata",
        metavar="TEXT",
        help="shown to others as the holder's note (default: host, process id, command)",
    )
    parser.add_argument(
        "--on-loss",
        choices=["term", "kill", "continue"],
        default="term",
        help=(
            "what COMMAND gets when the lock, or this process, is gone: SIGTERM and after "
            "--grace SIGKILL (default), SIGKILL, nothing"
        ),
    )
    parser.add_argument(
        "--grace",
        metavar="SECONDS",
        type=seconds,
        default=10.0,
        help="between SIGTERM and SIGKILL (default: 10)",
    )
    parser.add_argument(
        "-v", "--verbose", action="store_true", help="report the wait for the lock and its token"
    )
    parser.add_argument("key", metavar="KEY", help="name of the lock")
    parser.add_argument(
        "program", metavar="COMMAND", nargs=argparse.REMAINDER, help="the program and its arguments"
    )


def run(given: argparse.Namespace, out: Output) -> int:
    """Runs the program under the lock and returns the exit status."""
    program = given.program[1:] if given.program[:1] == ["--"] else given.program
    if not program:
        raise Usage("no command to run under the lock")
    if program[0].startswith("-"):
        raise Usage(f"{program[0]}: options come before KEY")
    if not 0 <= given.conflict_exit_code <= 255:
        raise Usage(f"-E {given.conflict_exit_code}: an exit status is 0 to 255")
    with Signals() as signals, connect(given) as node:
        try:
            return _run(node, program, given, out, signals)
        finally:
            signals.hold()


def _run(
    node: tenure.Node, program: list[str], given: argparse.Namespace, out: Output, signals: Signals
) -> int:
    grant = _acquire(node, given, program, out)
    if grant is None:
        out.error("held", f"{given.key} is held{_by(node, given.key)}")
        return int(given.conflict_exit_code)
    if given.verbose:
        out.progress_done()
        print(f"tenure: got {printable(given.key)}, token {grant.token}", file=sys.stderr)
    status, lost = _supervise(program, grant, given, signals)
    if lost:
        out.error(
            "lost", f"{given.key} was lost while the command ran ({grant.lost.reason or 'expired'})"
        )
        return EX_TEMPFAIL
    try:
        grant.release()
    except tenure.NotHolderError:
        out.error("lost", f"{given.key} was lost before the command ended")
        return EX_TEMPFAIL
    return status


def _acquire(
    node: tenure.Node, given: argparse.Namespace, program: list[str], out: Output
) -> tenure.Grant | None:
    note = (
        given.metadata
        if given.metadata is not None
        else f"{os.uname().nodename} pid {os.getpid()}: {program[0]}"
    )
    options: tenure.types.LockOptions = {
        "mode": "shared" if given.shared else "exclusive",
        "metadata": name_of(note)[:1024],
    }
    grant = node.try_acquire(name_of(given.key), ttl=given.ttl, **options)
    if grant is not None or given.nonblock or given.timeout == 0:
        return grant
    if given.verbose:
        out.progress(f"tenure: waiting for {printable(given.key)}{_by(node, given.key)}")
    try:
        return node.acquire(name_of(given.key), ttl=given.ttl, timeout=given.timeout, **options)
    except tenure.LockTimeout:
        return None


def _by(node: tenure.Node, key: str) -> str:
    """Returns the holder of the lock for a message.

    Empty if the lock is free or the cluster does not answer.
    """
    try:
        holder = node.holder(name_of(key))
    except tenure.Error:
        return ""
    if holder is None:
        return ""
    note = f" ({printable(holder.metadata)})" if holder.metadata else ""
    return f" by {printable(holder.node)}{note}"


def _supervise(
    program: list[str], grant: tenure.Grant, given: argparse.Namespace, signals: Signals
) -> tuple[int, bool]:
    """Runs the program to its end.

    Returns its exit status, and whether the lock was lost meanwhile.
    """
    deadly = {"term": signal.SIGTERM, "kill": signal.SIGKILL, "continue": 0}[given.on_loss]
    environment = {
        **os.environ,
        "TENURE_LOCK_KEY": given.key,
        "TENURE_LOCK_TOKEN": str(grant.token),
    }
    become = [
        sys.executable,
        "-I",
        "-S",
        "-c",
        _BECOME,
        str(os.getpid()),
        str(int(deadly)),
        *program,
    ]
    child = signals.start(become, environment)
    lost = _wait(child, grant, deadly, given.grace)
    status = child.returncode
    return (128 - status if status < 0 else status), lost


def _wait(child: subprocess.Popen[bytes], grant: tenure.Grant, deadly: int, grace: float) -> bool:
    lost_at: float | None = None
    while True:
        try:
            child.wait(_LOOK)
        except subprocess.TimeoutExpired:
            pass
        else:
            return lost_at is not None or grant.lost.is_set()
        now = time.monotonic()
        if lost_at is None and grant.lost.is_set():
            lost_at = now
            if deadly:
                child.send_signal(deadly)
        elif lost_at is not None and deadly == signal.SIGTERM and now - lost_at >= grace:
            child.kill()
