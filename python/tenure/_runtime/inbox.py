"""The inbox thread, which delivers completions and events from the core.

The *core* is the native extension, ``tenure._core``. A *completion* is the result of an
asynchronous request. Each item carries a *tag*: an ID that selects the callback or listener that
receives the item.

The core's threads never enter the interpreter. They push items onto a native queue, which this
Python thread consumes. The thread stops at exit, before the interpreter is finalized.

Finalizers and signal handlers can interrupt any code on any thread, so nothing here holds a lock
while Python code runs. A finalizer or handler would deadlock if it needed a lock that the
interrupted code held. Instead, each update of a shared dict is a single atomic operation, and
compound updates are posted to the inbox thread.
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

from tenure import _core, _exit
from tenure._runtime.log import log
from tenure._runtime.log import run as run_log
from tenure._runtime.threads import Flag, native, start
from tenure.errors import ClosedError, Error

Completion = Callable[["_core.Claim | None", "Error | None"], None]
"""Callback that receives the result of a request, on the inbox thread.

Its arguments are the granted locks, if any, and the error. If the callback does not keep the locks,
they are released when their ``Claim`` object is freed.
"""

#: Maximum wait at exit for a running callback, and for pending log records, in seconds.
_EXIT_TIMEOUT_S = 2.0


class WatchListener(Protocol):
    """Receives a notification when its watch has a new state."""

    def _on_ready(self) -> None:
        """Called on the inbox thread. Must not block."""


class RequestHandler(Protocol):
    """Handles an orchestrator's calls to a precondition, or to the callback that lists targets."""

    def handle(self, request: _core.HostRequest) -> None:
        """Called on the inbox thread. Must not block."""


class Inbox:
    """This process's pending requests and listeners, and the threads that serve them."""

    def __init__(self) -> None:
        self._completions: dict[int, Completion] = {}
        self._listeners: dict[int, weakref.ref[Any]] = {}
        self._ids = itertools.count(1)
        # Maps each thread's name to a list that holds only its main function. Racing callers may
        # start the same thread twice. `list.pop` is atomic, so only one thread gets the function.
        self._unstarted = {"tenure-inbox": [self._run], "tenure-log": [run_log]}
        self._exited = {name: Flag() for name in self._unstarted}
        # Ident of the inbox thread, or 0 until that thread runs.
        self._thread = 0
        self._worker_setup = [self._close_at_worker_exit]

    def next_id(self) -> int:
        """Returns an ID that is unique among the nodes and requests of this process."""
        return next(self._ids)

    def start(self) -> None:
        """Starts the threads if they are not running yet."""
        for name, pending in self._unstarted.items():
            if pending:
                start(self._serve, name, name)
        # Every worker has this module. Importing it here would hang a child that is forked then.
        if self._worker_setup and "multiprocessing.util" in sys.modules:
            with contextlib.suppress(IndexError):  # Another thread may have run the setup.
                self._worker_setup.pop()()

    def _close_at_worker_exit(self) -> None:
        """Arranges cleanup in a worker process forked by :mod:`multiprocessing`.

        Such a process skips the ``atexit`` hooks that it has inherited. It runs the finalizers of
        :mod:`multiprocessing`, and joins its non-daemon threads, in an order that depends on the
        version of Python. The nodes must stay open until those threads have exited.
        """
        from multiprocessing import util  # noqa: PLC0415  # Only such processes need it.

        if self is not _current:
            return
        if not _is_forked_worker():
            # A worker of a fork server imports the main module before it knows that it is a worker.
            util.register_after_fork(self, Inbox._close_at_worker_exit)
            return

        def close() -> None:
            others = (threading.current_thread(), threading.main_thread())
            # Repeat, because a thread may have started another before it exited.
            while working := [t for t in threading.enumerate() if not t.daemon and t not in others]:
                for thread in working:
                    thread.join()
            _exit.run_hooks()

        def finalize() -> None:
            # The main thread counts as ended once it joins the others. Until then they may be
            # waiting for it, as the idle threads of a pool do.
            if threading.main_thread().is_alive():
                threading.Thread(target=close, name="tenure-exit", daemon=False).start()
            else:
                close()

        util.Finalize(None, finalize, exitpriority=-1)

    def _serve(self, name: str) -> None:
        try:
            run = self._unstarted[name].pop()
        except IndexError:
            # A racing caller started another thread with this name, which took the function.
            return
        try:
            run()
        finally:
            self._exited[name].set()

    def register(self, number: int, listener: object) -> None:
        """Routes items tagged ``number`` to ``listener``, which is referenced weakly."""
        listeners = self._listeners
        listeners[number] = weakref.ref(listener, lambda _: listeners.pop(number, None))

    def expect(self, callback: Completion) -> int:
        """Returns a tag for a request. ``callback`` is called once with the result."""
        self.start()
        tag = self.next_id()
        self._completions[tag] = callback
        return tag

    def attach(self, listener: WatchListener | RequestHandler) -> int:
        """Registers ``listener`` weakly under a new tag, and returns the tag."""
        self.start()
        tag = self.next_id()
        self.register(tag, listener)
        return tag

    def forget(self, tag: int) -> None:
        """Discards the tag of a request that could not be submitted."""
        self._completions.pop(tag, None)

    def post(self, call: Callable[[], object]) -> None:
        """Runs ``call`` on the inbox thread, after the items that are already queued."""
        tag = self.next_id()

        def callback(_claim: _core.Claim | None, _error: Error | None) -> None:
            call()

        self._completions[tag] = callback
        _core.inbox_mark(tag)

    def flush(self, timeout: float) -> None:
        """Waits until the queued items are delivered. Returns at once on the inbox thread."""
        if self.on_inbox_thread():
            return
        delivered = Flag()
        self.post(delivered.set)
        delivered.wait(timeout)

    def on_inbox_thread(self) -> bool:
        """Returns whether the caller is on the inbox thread."""
        return bool(self._thread == native("get_ident")())

    def close(self) -> None:
        """Closes all open nodes, then stops the threads. Called at exit."""
        for ref in self._listeners.copy().values():
            close = getattr(ref(), "_close_at_exit", None)
            if close is not None:
                close()
        _core.inbox_close()
        for name, pending in self._unstarted.items():
            if not pending and not (name == "tenure-inbox" and self.on_inbox_thread()):
                self._exited[name].wait(_EXIT_TIMEOUT_S)

    def _run(self) -> None:
        self._thread = native("get_ident")()
        while (items := _core.inbox_take(3600.0)) is not None:
            while items:
                try:
                    self._deliver(items.pop(0))
                except BaseException as error:
                    # The remaining items must be delivered even if a callback calls sys.exit().
                    log(logging.ERROR, "a callback failed", error=error)
            # Do not keep delivered objects alive while waiting for the next batch.
            del items

    def _find(self, number: int) -> Any:
        ref = self._listeners.get(number)
        return None if ref is None else ref()

    def _deliver(self, item: _core._InboxItem) -> None:
        if item[0] == "done":
            _, tag, claim, error = item
            callback = self._completions.pop(tag, None)
            if callback is not None:
                callback(claim, error)
            return
        listener = self._find(item[1])
        if item[0] == "task":
            if listener is None:
                item[2].finish("the orchestrator no longer exists")
            else:
                listener._deliver(item[2])
        elif listener is None:
            return
        elif item[0] == "request":
            listener.handle(item[2])
        elif item[0] == "event":
            listener._deliver(item[2])
        else:
            listener._on_ready()


def _is_forked_worker() -> bool:
    """Returns whether this is a multiprocessing worker started by fork or forkserver."""
    multiprocessing = sys.modules["multiprocessing"]
    if multiprocessing.parent_process() is None:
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


_final_hooks: list[Callable[[], None]] = []


def after_nodes_close(close: Callable[[], None]) -> None:
    """Calls ``close`` at exit, after the nodes have been closed."""
    _final_hooks.append(close)


def _ignore_closed_error(
    hook: Callable[[threading.ExceptHookArgs], object],
) -> Callable[[threading.ExceptHookArgs], object]:
    """Wraps ``threading.excepthook`` so that it ignores ``ClosedError``."""

    def filtered(args: threading.ExceptHookArgs) -> None:
        if not issubclass(args.exc_type, ClosedError):
            hook(args)

    return filtered


def _at_exit() -> None:
    # Closing the nodes raises ClosedError in daemon threads that are waiting for a lock or
    # campaigning. That is expected at exit, so do not print tracebacks.
    threading.excepthook = _ignore_closed_error(threading.excepthook)
    # Each hook runs even if Ctrl-C interrupts an earlier one.
    with contextlib.ExitStack() as hooks:
        for close in reversed(_final_hooks):
            hooks.callback(close)
        # Look up `_current` only now, because a forked child replaces it.
        _current.close()


os.register_at_fork(after_in_child=_after_fork_in_child)
_exit.hooks.append(_at_exit)
