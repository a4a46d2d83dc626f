"""Runs a program for a task handler, and stops it when the handler must stop."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Generator, Mapping, Sequence
from pathlib import Path

from tenure import _core
from tenure._runtime.inbox import after_nodes_close
from tenure.enums import StopReason

_POLL_MIN_S = 0.0005
_RUNNING_POLL_S = 0.05
_STOPPING_POLL_S = 0.02
_REAP_TIMEOUT_S = 1.0
_READ_BYTES = 1 << 20
_TAIL_BYTES = 160
"""Size of the reported error output. With the rest of the message, it fits into a run's record."""

_sessions: set[int] = set()
"""The sessions of the programs that are running."""


class ProgramError(RuntimeError):
    """A program that a handler ran has failed, or was stopped."""

    returncode: int | None = None
    """The exit status, or ``-N`` for signal N. ``None`` if the program was never started."""


def _signal_group(group: int, number: int) -> bool:
    """Signals a process group. Returns whether it still exists."""
    try:
        os.killpg(group, number)
    except PermissionError:
        # Only the processes of other users are left, so all that remains is to wait for them.
        return True
    except ProcessLookupError:
        return False
    return True


def _live_groups(session: int) -> set[int]:
    """Returns the process groups of a session in which a process is still running.

    Programs such as ``timeout`` start a group of their own. Only Linux lets us find those.
    """
    if sys.platform != "linux":
        return {session} if _signal_group(session, 0) else set()
    groups = set()
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with contextlib.suppress(ProcessLookupError, FileNotFoundError, PermissionError):
            if os.getsid(pid) == session:
                stat = Path(f"/proc/{pid}/stat").read_bytes()
                fields = stat.rpartition(b")")[2].split()
                state, group, threads = fields[0], int(fields[2]), int(fields[17])
                # The first process of a container may never reap the orphans that have ended.
                if state != b"Z" or threads > 1:
                    groups.add(group)
    return groups


def _signal_session(session: int, number: int) -> None:
    # The program's own group comes first, because the search for the others can fail.
    _signal_group(session, number)
    for group in _live_groups(session) - {session}:
        _signal_group(group, number)


def _has_ended(process: subprocess.Popen[bytes]) -> bool:
    # One search can miss the child of a process that forks and exits during that search.
    return process.poll() is not None and not any(_live_groups(process.pid) for _ in range(2))


def supervise(
    task: _core.Task,
    argv: Sequence[str | os.PathLike[str]],
    cwd: str | os.PathLike[str] | None,
    env: Mapping[str, str] | None,
    report_stderr: bool,
) -> Generator[float, None, None]:
    """Runs the program, and yields the seconds for which the caller is to sleep meanwhile.

    Closing the generator early kills the program.
    """
    if isinstance(argv, (str, bytes)) or not argv:
        raise TypeError("argv must be a list of a program and its arguments")
    # The arguments may contain a password, and the message of a failure is stored in the cluster.
    name = os.path.basename(argv[0])
    if reason := task.stop():
        raise ProgramError(f"{name} was not started: {reason}")
    if signal.getsignal(signal.SIGCHLD) is signal.SIG_IGN:
        raise ProgramError(f"{name} was not started: ignoring SIGCHLD would lose its exit status")
    process = subprocess.Popen(  # noqa: S603  # The handler chooses the program.
        argv,
        bufsize=0,
        cwd=cwd,
        env=env,
        stdin=subprocess.DEVNULL,
        stderr=subprocess.PIPE if report_stderr else None,
        start_new_session=True,
    )
    _sessions.add(process.pid)
    tail, pause = b"", _POLL_MIN_S
    try:
        if process.stderr:
            os.set_blocking(process.stderr.fileno(), False)
        while True:
            has_ended = _has_ended(process)
            output = process.stderr.read(_READ_BYTES) if process.stderr else None
            tail = (tail + (output or b""))[-_TAIL_BYTES:]
            if has_ended:
                break
            if not reason and (reason := task.stop()):
                _signal_session(process.pid, signal.SIGTERM)
            # Without a lease there is no grace, because the next attempt may be starting.
            if task.stop() == StopReason.LOST or task.is_out_of_time:
                _signal_session(process.pid, signal.SIGKILL)
            longest = _STOPPING_POLL_S if reason else _RUNNING_POLL_S
            pause = _POLL_MIN_S if output else min(2 * pause, longest)
            yield pause
    except BaseException:
        _signal_session(process.pid, signal.SIGKILL)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(_REAP_TIMEOUT_S)
        raise
    finally:
        _sessions.discard(process.pid)
        if process.stderr:
            process.stderr.close()
    if reason or process.returncode:
        raise _failure(name, process.returncode, reason, tail)


def _failure(name: str, returncode: int, stop_reason: str, stderr: bytes) -> ProgramError:
    if stop_reason:
        message = f"{name} was stopped: {stop_reason}"
    elif returncode < 0:
        message = f"{name} was killed by signal {-returncode}"
    else:
        message = f"{name} exited with status {returncode}"
    if output := stderr.decode(errors="ignore").strip():
        message += f": {output}"
    error = ProgramError(message)
    error.returncode = returncode
    return error


def _at_exit() -> None:
    # Ctrl-C can interrupt a close before the handlers have killed their programs.
    for session in _sessions.copy():
        _signal_session(session, signal.SIGKILL)


after_nodes_close(_at_exit)
os.register_at_fork(after_in_child=_sessions.clear)
