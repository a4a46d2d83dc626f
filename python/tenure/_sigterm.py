"""Stops long-running calls on SIGTERM, unless the application has its own handler."""

from __future__ import annotations

import contextlib
import os
import signal
import threading
from collections.abc import Callable, Iterator

_told: list[tuple[int, Callable[[], object]]] = []
"""Functions to call at SIGTERM, each with the id of the process that added it.

Every update is a single list operation, because the signal handler can interrupt any code.
"""


def _arrived(number: int, _frame: object) -> None:
    mine = [tell for process, tell in _told if process == os.getpid()]
    for tell in mine:
        tell()
    if not mine:
        # This is a forked child that added no function. Its parent, for example a process pool,
        # has sent the signal and waits for the child's end.
        signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)


@contextlib.contextmanager
def at_sigterm(tell: Callable[[], object]) -> Iterator[None]:
    """Calls ``tell`` at SIGTERM while the block runs.

    Does nothing outside the main thread, or if the application has its own SIGTERM handler.
    """
    if threading.current_thread() is not threading.main_thread() or signal.getsignal(
        signal.SIGTERM
    ) not in (signal.SIG_DFL, _arrived):
        yield
        return
    told = (os.getpid(), tell)
    _told.append(told)
    signal.signal(signal.SIGTERM, _arrived)
    try:
        yield
    finally:
        _told.remove(told)
        if not _told and signal.getsignal(signal.SIGTERM) is _arrived:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
