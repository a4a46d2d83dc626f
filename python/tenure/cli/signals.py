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

ENDING = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class Ended(BaseException):
    """Raised in the main thread when a signal ends the command."""

    def __init__(self, number: int) -> None:
        super().__init__(signal.Signals(number).name)
        self.number = number


def heeded() -> list[signal.Signals]:
    """Returns the ending signals that this process does not ignore.

    nohup(1) and ``&`` in a shell script start a process with some of them ignored.
    """
    return [number for number in ENDING if signal.getsignal(number) != signal.SIG_IGN]


def end_by(number: int) -> int:
    """Ends this process by the signal, so that its parent sees the reason.

    Returns only if the signal is blocked.
    """
    sys.stdout.flush()
    signal.signal(number, signal.SIG_DFL)
    os.kill(os.getpid(), number)
    return 128 + number


def _from_terminal() -> bool:
    """Returns whether this process is in the foreground of a terminal.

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
        self._before: dict[int, object] = {}
        self._held = False
        self._noted: list[int] = []
        self._child: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        for number in heeded():
            self._before[number] = signal.signal(number, self._arrived)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        for number, handler in self._before.items():
            signal.signal(number, handler)  # type: ignore[arg-type]  # It is what signal() returned.

    def hold(self) -> None:
        """Stops signals from ending the command, so that its locks can be released."""
        self._held = True

    def start(
        self, command: Sequence[str], environment: Mapping[str, str]
    ) -> subprocess.Popen[bytes]:
        """Starts the program. Signals that arrive during the start are passed on afterwards."""
        self.hold()
        child = self._child = subprocess.Popen(command, env=environment)  # noqa: S603  # The program that the user gave.
        for number in self._noted:
            child.send_signal(number)
        return child

    def _arrived(self, number: int, _frame: FrameType | None) -> None:
        if not self._held:
            raise Ended(number)
        if self._child is None:
            # A program that has started already got the terminal's Ctrl-C itself.
            if number != signal.SIGINT or not (_has_child() and _from_terminal()):
                self._noted.append(number)
        elif number != signal.SIGINT or not _from_terminal():
            self._child.send_signal(number)
