"""Stops long-running calls on SIGTERM, unless the application has its own handler."""

from __future__ import annotations

import contextlib
import os
import signal
import threading
from collections.abc import Callable, Iterator

_callbacks: list[Callable[[], object]] = []
"""Every update is a single list operation, because the signal handler can interrupt any code."""

_forking = threading.local()


def _handle(signum: int, _frame: object) -> None:
    callbacks = _callbacks.copy()
    for callback in callbacks:
        callback()
    if not callbacks:
        # The last block is exiting, or the application saved this handler and reinstalled it later.
        signal.signal(signum, signal.SIG_DFL)
        signal.raise_signal(signum)


def _restore_default() -> None:
    if signal.getsignal(signal.SIGTERM) is _handle:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


@contextlib.contextmanager
def at_sigterm(callback: Callable[[], object]) -> Iterator[None]:
    """Calls ``callback`` on SIGTERM while the block runs.

    Does nothing outside the main thread, or if the application has its own SIGTERM handler. A child
    that is forked in the block starts with the default action for SIGTERM.
    """
    if threading.current_thread() is not threading.main_thread() or signal.getsignal(
        signal.SIGTERM
    ) not in (signal.SIG_DFL, _handle):
        yield
        return
    pid = os.getpid()
    _callbacks.append(callback)
    signal.signal(signal.SIGTERM, _handle)
    try:
        yield
    finally:
        if os.getpid() == pid:
            _callbacks.remove(callback)
            if not _callbacks:
                _restore_default()


def _block_sigterm() -> None:
    # CPython discards the signals that a child's handlers catch before its fork hooks run. A
    # blocked signal stays pending in the kernel instead.
    if _callbacks:
        previous = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
        _forking.must_unblock = signal.SIGTERM not in previous


def _unblock_sigterm() -> None:
    if vars(_forking).pop("must_unblock", False):
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])


def _after_fork_in_child() -> None:
    # The parent, such as a process pool, expects SIGTERM to terminate the child. A Python handler
    # cannot guarantee that, because it does not run while the child is in native code.
    _callbacks.clear()
    _restore_default()
    _unblock_sigterm()


os.register_at_fork(
    before=_block_sigterm, after_in_parent=_unblock_sigterm, after_in_child=_after_fork_in_child
)
