"""Stops long-running calls on SIGTERM, unless the application has its own handler."""

from __future__ import annotations

import contextlib
import os
import signal
import threading
from collections.abc import Callable, Iterator

_callbacks: list[tuple[int, Callable[[], object]]] = []
"""SIGTERM callbacks, each with the ID of the process that registered it.

Every update is a single list operation, because the signal handler can interrupt any code.
"""


def _handle(signum: int, _frame: object) -> None:
    own = [callback for pid, callback in _callbacks if pid == os.getpid()]
    for callback in own:
        callback()
    if not own:
        # A forked child inherited this handler but has no callbacks of its own. Terminate as usual:
        # the parent, such as a process pool, is waiting for the child to exit.
        signal.signal(signum, signal.SIG_DFL)
        signal.raise_signal(signum)


@contextlib.contextmanager
def at_sigterm(callback: Callable[[], object]) -> Iterator[None]:
    """Calls ``callback`` on SIGTERM while the block runs.

    Does nothing outside the main thread, or if the application has its own SIGTERM handler.
    """
    if threading.current_thread() is not threading.main_thread() or signal.getsignal(
        signal.SIGTERM
    ) not in (signal.SIG_DFL, _handle):
        yield
        return
    entry = (os.getpid(), callback)
    _callbacks.append(entry)
    signal.signal(signal.SIGTERM, _handle)
    try:
        yield
    finally:
        _callbacks.remove(entry)
        if not _callbacks and signal.getsignal(signal.SIGTERM) is _handle:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
