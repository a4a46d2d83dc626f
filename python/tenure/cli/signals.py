"""Handling of SIGINT, SIGTERM and SIGHUP.

These signals terminate a waiting command. Once a command has started a program, they are forwarded
to that program.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from types import FrameType, TracebackType
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from typing_extensions import Self

TERMINATION_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class Terminated(BaseException):
    """Raised in the main thread when a termination signal arrives."""

    def __init__(self, number: int) -> None:
        super().__init__(signal.Signals(number).name)
        self.number = number


def handled_signals() -> list[signal.Signals]:
    """Returns the termination signals that this process does not ignore.

    nohup(1) and ``&`` in a shell script start a process with some of them ignored.
    """
    return [number for number in TERMINATION_SIGNALS if signal.getsignal(number) != signal.SIG_IGN]


def exit_by_signal(number: int) -> int:
    """Terminates this process with the signal, so that its parent sees the cause.

    Returns only if the signal is blocked.
    """
    sys.stdout.flush()
    signal.signal(number, signal.SIG_DFL)
    os.kill(os.getpid(), number)
    return 128 + number


def _in_foreground() -> bool:
    """Returns whether this process is in its terminal's foreground process group.

    If so, Ctrl-C also reaches its child processes directly.
    """
    try:
        terminal = os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY | os.O_CLOEXEC)
    except OSError:
        return False
    try:
        return os.tcgetpgrp(terminal) == os.getpgrp()
    except OSError:
        return False
    finally:
        os.close(terminal)


def _has_child() -> bool:
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return False
    return True


class Signals:
    """Signal handling for a command that runs a program.

    Until the program starts, a signal raises :class:`Terminated`. After that, signals are forwarded
    to the program.
    """

    def __init__(self) -> None:
        self._previous: dict[int, object] = {}
        self._deferring = False
        self._pending: list[int] = []
        self._child: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        for number in handled_signals():
            self._previous[number] = signal.signal(number, self._handle)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        for number, handler in self._previous.items():
            signal.signal(number, handler)  # type: ignore[arg-type]  # Returned by signal().

    def defer(self) -> None:
        """Stops signals from raising :class:`Terminated`, so that locks can be released."""
        self._deferring = True

    def start(
        self, command: Sequence[str], environment: Mapping[str, str]
    ) -> subprocess.Popen[bytes]:
        """Starts the program, then forwards any signals that arrived while it was starting."""
        self.defer()
        # Runs the user's program.
        child = self._child = subprocess.Popen(command, env=environment)  # noqa: S603
        for number in self._pending:
            child.send_signal(number)
        return child

    def _handle(self, number: int, _frame: FrameType | None) -> None:
        if not self._deferring:
            raise Terminated(number)
        if self._child is None:
            # The program may be starting, so queue the signal for it. The exception is a Ctrl-C
            # after the fork, which the terminal has already delivered to the child.
            if number != signal.SIGINT or not (_has_child() and _in_foreground()):
                self._pending.append(number)
        elif number != signal.SIGINT or not _in_foreground():
            self._child.send_signal(number)
