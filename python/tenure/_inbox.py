"""The inbox thread, which delivers completions and events from the core.

The core's threads never enter the interpreter. They push items onto a native queue, which this
Python thread consumes. The thread stops at exit, before the interpreter is finalized.

Finalizers and signal handlers can interrupt any code on any thread, so nothing here holds a lock
while Python code runs. Each table update is a single atomic operation, and compound updates are
posted to the inbox thread.
"""

from __future__ import annotations

import contextlib
import itertools
import logging
import os
import sys
import threading
import weakref
from collections.abc import Callable
from typing import Any, Protocol

from tenure import _core, _exit, _log
from tenure._log import say
from tenure._threads import Flag, native, start
from tenure.errors import ClosedError, Error

Answer = Callable[["_core.Claim | None", "Error | None"], None]
"""Function that is called with the answer to a request, on the inbox's thread.

Its arguments are the granted locks, if any, and the error. Locks that it drops are released.
"""

#: Longest wait at exit for a callback that is running, and for the log, in seconds.
_EXIT_WAIT_S = 2.0


class Bell(Protocol):
    """Object that is told when its watch has a new state."""

    def _ring(self) -> None:
        """Called on the inbox's thread. Must not wait."""


class Host(Protocol):
    """Object that answers questions of an orchestrator."""

    def ask(self, question: _core.Question) -> None:
        """Called on the inbox's thread. Must not wait."""


class Inbox:
    """This process's pending requests and listeners, and the threads that serve them."""

    def __init__(self) -> None:
        self._answers: dict[int, Answer] = {}
        self._known: dict[int, weakref.ref[Any]] = {}
        self._numbers = itertools.count(1)
        # Functions for the two threads to run. Several threads may be started for one function;
        # the first one takes it out of its list and runs it.
        self._turns = {"tenure-inbox": [self._run], "tenure-log": [_log.run]}
        self._ended = {name: Flag() for name in self._turns}
        self._thread = 0
        self._worker_ends = [self._end_with_worker]

    def number(self) -> int:
        """Returns a number that no other node or request of this process has."""
        return next(self._numbers)

    def start(self) -> None:
        """Starts the threads unless they run."""
        for name, turns in self._turns.items():
            if turns:
                start(self._serve, name, name)
        if self._worker_ends and _is_forked_worker():
            with contextlib.suppress(IndexError):  # Another thread may be first.
                self._worker_ends.pop()()

    def _end_with_worker(self) -> None:
        """Prepares the end of a process that multiprocessing has forked.

        Such a process skips ``atexit`` hooks but joins its non-daemon threads. A non-daemon thread
        therefore closes the nodes once all other threads have exited.
        """
        from multiprocessing.util import Finalize  # noqa: PLC0415  # Only such processes need it.

        def close() -> None:
            others = (closing, threading.main_thread())
            # A thread that ends may have started another one.
            while working := [t for t in threading.enumerate() if not t.daemon and t not in others]:
                for thread in working:
                    thread.join()
            _exit.run_hooks()

        closing = threading.Thread(target=close, name="tenure-exit", daemon=False)
        Finalize(None, closing.start, exitpriority=-1)

    def _serve(self, name: str) -> None:
        try:
            run = self._turns[name].pop()
        except IndexError:
            # This is a duplicate thread.
            return
        try:
            run()
        finally:
            self._ended[name].set()

    def know(self, number: int, listener: object) -> None:
        """Delivers items with ``number`` to this object from now on, as long as it lives."""
        known = self._known
        known[number] = weakref.ref(listener, lambda _: known.pop(number, None))

    def expect(self, answer: Answer) -> int:
        """Returns a tag for a request. ``answer`` is called once with the item of this tag."""
        self.start()
        tag = self.number()
        self._answers[tag] = answer
        return tag

    def attach(self, listener: Bell | Host) -> int:
        """Returns a tag for a watch or a question.

        Items with it go to ``listener`` as long as it lives.
        """
        self.start()
        tag = self.number()
        self.know(tag, listener)
        return tag

    def forget(self, tag: int) -> None:
        """Forgets a tag whose request was refused, so that no item will arrive for it."""
        self._answers.pop(tag, None)

    def post(self, call: Callable[[], object]) -> None:
        """Calls ``call`` on the inbox's thread, after the items that have arrived so far."""
        tag = self.number()

        def answer(_claim: _core.Claim | None, _error: Error | None) -> None:
            call()

        self._answers[tag] = answer
        _core.inbox_mark(tag)

    def flush(self, timeout: float) -> None:
        """Waits until the items that have arrived so far are delivered.

        Returns at once if the caller is itself a delivery.
        """
        if self.delivering():
            return
        delivered = Flag()
        self.post(delivered.set)
        delivered.wait(timeout)

    def delivering(self) -> bool:
        """Returns whether the caller runs on the inbox's thread."""
        return bool(self._thread == native("get_ident")())

    def close(self) -> None:
        """Closes all open nodes, then ends the threads. Called at exit."""
        for known in self._known.copy().values():
            close = getattr(known(), "_close_at_exit", None)
            if close is not None:
                close()
        _core.inbox_close()
        for name, turns in self._turns.items():
            if not turns and not (name == "tenure-inbox" and self.delivering()):
                self._ended[name].wait(_EXIT_WAIT_S)

    def _run(self) -> None:
        self._thread = native("get_ident")()
        while (items := _core.inbox_take(3600.0)) is not None:
            while items:
                try:
                    self._deliver(items.pop(0))
                except BaseException as error:
                    # A callback may fail, or even call sys.exit(). The others must still get
                    # their items.
                    say(logging.ERROR, "a callback failed", error=error)
            # Delivered objects must not be kept alive while the thread waits for more.
            del items

    def _find(self, number: int) -> Any:
        known = self._known.get(number)
        return None if known is None else known()

    def _deliver(self, item: _core._InboxItem) -> None:
        if item[0] == "done":
            _, tag, claim, error = item
            answer = self._answers.pop(tag, None)
            if answer is not None:
                answer(claim, error)
            return
        listener = self._find(item[1])
        if item[0] == "task":
            if listener is None:
                item[2].finish("its orchestrator is gone")
            else:
                listener._deliver(item[2])
        elif listener is None:
            return
        elif item[0] == "question":
            listener.ask(item[2])
        elif item[0] == "event":
            listener._deliver(item[2])
        else:
            listener._ring()


def _is_forked_worker() -> bool:
    """Returns whether this is a multiprocessing worker started by fork or forkserver."""
    multiprocessing = sys.modules.get("multiprocessing")
    if multiprocessing is None or multiprocessing.parent_process() is None:
        return False
    method = getattr(multiprocessing.current_process(), "_start_method", None)
    return bool((method or multiprocessing.get_start_method()) != "spawn")


_current = Inbox()


def inbox() -> Inbox:
    """Returns the inbox of this process."""
    return _current


def _after_fork_in_child() -> None:
    global _current  # noqa: PLW0603
    _core.inbox_reset()
    _current = Inbox()


_last: list[Callable[[], None]] = []


def at_last(close: Callable[[], None]) -> None:
    """Calls ``close`` at exit, after the nodes have been closed."""
    _last.append(close)


def _quietly(
    told: Callable[[threading.ExceptHookArgs], object],
) -> Callable[[threading.ExceptHookArgs], object]:
    """Wraps ``threading.excepthook`` so that it ignores ``ClosedError``."""

    def tell(failed: threading.ExceptHookArgs) -> None:
        if not issubclass(failed.exc_type, ClosedError):
            told(failed)

    return tell


def _at_exit() -> None:
    # Daemon threads that wait for a lock or campaign get a ClosedError, because their nodes are
    # closed now.
    threading.excepthook = _quietly(threading.excepthook)
    # ``_current`` is read here, at exit, because a forked child has another inbox.
    _current.close()
    for close in _last:
        close()


os.register_at_fork(after_in_child=_after_fork_in_child)
_exit.hooks.append(_at_exit)
