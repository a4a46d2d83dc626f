"""Thread pools that run the core's calls to application callbacks.

The *core* is the native extension, ``tenure._core``. Its threads never enter the interpreter. They
put each call on a queue, and a Python thread from one of these pools executes the call and reports
the result.
"""

from __future__ import annotations

import logging
import os
import weakref
from typing import Any, Protocol

from tenure._runtime.inbox import after_nodes_close
from tenure._runtime.log import log
from tenure._runtime.threads import Flag, native, now, start

_IDLE_TIMEOUT_S = 10.0
EXIT_TIMEOUT_S = 1.0


class Calls(Protocol):
    """Queue of pending calls from the core."""

    def take(self, idle: float) -> tuple[Any, ...] | None:
        """Returns the next call, or ``None`` if the thread should exit.

        The last field of a call is true if the pool needs another thread.
        """

    def close(self) -> None:
        """Fails all further calls."""


class CallRunner:
    """Thread pool that calls one application object. Threads start on demand."""

    _max_threads: float = 256

    def __init__(self, calls: Calls, thread: str) -> None:
        self._calls = calls
        self._name = thread
        self._running: dict[int, Flag] = {}
        self._start()
        _runners.add(self)

    def _serve(self, *call: Any, **_: Any) -> None:
        """Executes a call and reports its result, even if the callback raises."""
        raise NotImplementedError

    def _start(self) -> None:
        if len(self._running) >= self._max_threads:
            return
        try:
            start(self._run, self._name)
        except RuntimeError as error:
            # The thread limit was reached, or the interpreter is exiting. The existing threads keep
            # serving calls.
            log(logging.DEBUG, "cannot start thread %s: %s", self._name, error)

    def _run(self) -> None:
        current = native("get_ident")()
        exited = self._running[current] = Flag()
        try:
            while (call := self._calls.take(_IDLE_TIMEOUT_S)) is not None:
                if call[-1]:
                    self._start()
                self._serve(*call[:-1])
        finally:
            del self._running[current]
            exited.set()

    def close(self, timeout: float = EXIT_TIMEOUT_S) -> bool:
        """Fails all further calls, and waits up to ``timeout`` for the pool's threads to exit.

        Returns whether they all exited. If the caller is a pool thread, that thread is not counted.
        """
        self._calls.close()
        current, deadline = native("get_ident")(), now() + timeout
        others = [exited for thread, exited in self._running.copy().items() if thread != current]
        return all(exited.wait(max(deadline - now(), 0.0)) for exited in others)


_runners: weakref.WeakSet[CallRunner] = weakref.WeakSet()


def _at_exit() -> None:
    for runner in list(_runners):
        runner.close()


def _after_fork_in_child() -> None:
    # The parent's threads and nodes do not exist in the child.
    _runners.clear()


after_nodes_close(_at_exit)
os.register_at_fork(after_in_child=_after_fork_in_child)
