"""Native threads and events that still work after gevent or eventlet monkey patching.

Nothing here holds a lock while Python code runs, so finalizers and signal handlers may call any of
these functions.
"""

from __future__ import annotations

import _thread
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from datetime import timedelta
from typing import Any

from tenure._core import gets_signals, greenlets

_POLL_MIN_S = 0.0005
_POLL_MAX_S = 0.02
_SIGNAL_CHECK_S = 0.2
"""Longest time for which the main thread blocks at once, in seconds.

If a signal arrives just before the thread blocks, Python runs its handler only after the wait ends.
"""


def now() -> float:
    """Returns the monotonic time in seconds.

    It avoids ``time.monotonic``, because an application's tests may freeze that function, and
    timeouts would then never expire.
    """
    return time.clock_gettime(time.CLOCK_MONOTONIC)


def seconds(timeout: float | timedelta | None) -> float | None:
    """Converts an optional timeout to seconds."""
    return timeout.total_seconds() if isinstance(timeout, timedelta) else timeout


def native(name: str) -> Any:
    """Returns the original ``_thread`` function, even if gevent or eventlet has patched it."""
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    if gevent is not None:
        return gevent.get_original("_thread", name)
    return getattr(_thread if eventlet is None else eventlet.original("_thread"), name)


def start(run: Callable[..., object], name: str, *arguments: object) -> None:
    """Runs a function on a native daemon thread.

    Raises ``RuntimeError`` if no thread can be started.
    """
    spawn = native("start_new_thread")
    if spawn is _thread.start_new_thread:
        threading.Thread(target=run, args=arguments, name=name, daemon=True).start()
    else:
        spawn(_named, (run, name, arguments))


def _named(run: Callable[..., object], name: str, arguments: tuple[object, ...]) -> None:
    threading.current_thread().name = name
    run(*arguments)


class Flag:
    """One-shot event that is safe to set from finalizers, signal handlers and other threads.

    A waiting greenlet does not block the other greenlets.
    """

    __slots__ = ("_set", "_waiters")

    def __init__(self) -> None:
        self._set = False
        self._waiters: deque[Any] = deque()

    def is_set(self) -> bool:
        """Returns whether the event is set."""
        return self._set

    def set(self) -> None:
        """Sets the event permanently and wakes all waiters."""
        self._set = True
        while self._waiters:
            try:
                self._waiters.popleft().release()
            except IndexError:
                # Another thread has woken the last waiter.
                return

    def wait(self, timeout: float | None = None) -> bool:
        """Waits up to ``timeout`` seconds for the event. Returns whether it is set.

        Ctrl-C interrupts the wait.
        """
        if self._set:
            return True
        if greenlets():
            self._poll(timeout)
            return self._set
        waiter = native("allocate_lock")()
        waiter.acquire()
        self._waiters.append(waiter)
        try:
            deadline = None if timeout is None else now() + timeout
            max_wait = _SIGNAL_CHECK_S if gets_signals() else threading.TIMEOUT_MAX
            # Check before blocking: the event may have been set before this waiter was queued.
            while not self._set:
                remaining = max_wait if deadline is None else deadline - now()
                if remaining <= 0:
                    break
                waiter.acquire(True, min(remaining, max_wait))
        finally:
            if not self._set:
                self._remove_waiter(waiter)
        return self._set

    def _remove_waiter(self, waiter: object) -> None:
        try:
            self._waiters.remove(waiter)
        except (ValueError, IndexError):
            # The waiter was woken in the meantime, or the queue changed during the search. A stale
            # lock left in the queue is harmless.
            return

    def _poll(self, timeout: float | None) -> None:
        deadline = None if timeout is None else now() + timeout
        pause = _POLL_MIN_S
        while not self._set and (deadline is None or now() < deadline):
            time.sleep(pause)
            pause = min(pause * 2, _POLL_MAX_S)
