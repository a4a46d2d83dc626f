"""Runs blocking calls for the asyncio API.

``asyncio.to_thread`` cannot be used: its executor rejects work once the main thread has exited,
even if other threads still run event loops.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import copy
import functools
import inspect
import os
import threading
import weakref
from collections import deque
from collections.abc import Awaitable, Callable, Hashable
from concurrent.futures import Future
from typing import Any, ParamSpec, TypeVar

from tenure._base.deferred import call_awaitable
from tenure._core import current_owner, next_owner
from tenure.errors import Error, UnavailableError

P = ParamSpec("P")
T = TypeVar("T")

_MAX_THREADS = 64
_IDLE_TIMEOUT_S = 10.0


_Job = tuple["Future[Any]", Callable[[], object]]


class _Pool:
    """Daemon threads that start on demand and exit when idle."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._jobs: deque[_Job] = deque()
        self._writes: dict[Hashable, deque[_Job]] = {}
        """The writes that have not started, for each target that a thread is writing."""
        self._threads = 0
        self._idle = 0

    def submit(self, call: Callable[[], T]) -> Future[T]:
        future: Future[T] = Future()
        with self._changed:
            if len(self._jobs) >= self._idle and self._threads < _MAX_THREADS:
                threading.Thread(target=self._work, name="tenure-aio", daemon=True).start()
                self._threads += 1
            self._jobs.append((future, call))
            self._changed.notify()
        return future

    def submit_write(self, target: Hashable, call: Callable[[], T]) -> Future[T]:
        """Like ``submit``, but starts ``call`` only after the earlier writes of ``target``."""
        future: Future[T] = Future()
        with self._changed:
            if target not in self._writes:
                self.submit(functools.partial(self._write, target))
            self._writes.setdefault(target, deque()).append((future, call))
        return future

    def _write(self, target: Hashable) -> None:
        while True:
            with self._changed:
                writes = self._writes[target]
                if not writes:
                    del self._writes[target]
                    return
                job, waiting = writes.popleft(), len(writes)
            # In an outage, these writes would otherwise fail one by one, each after a timeout.
            if isinstance(error := _run(*job), UnavailableError):
                for _ in range(waiting):
                    if (future := writes.popleft()[0]).set_running_or_notify_cancel():
                        future.set_exception(copy.copy(error))
            del job, error

    def _work(self) -> None:
        while self._run_next():
            pass

    def _run_next(self) -> bool:
        with self._changed:
            self._idle += 1
            self._changed.wait_for(lambda: self._jobs, _IDLE_TIMEOUT_S)
            self._idle -= 1
            if not self._jobs:
                self._threads -= 1
                return False
            job = self._jobs.popleft()
        _run(*job)
        # The traceback of a call's exception leads to this frame. Break that reference cycle.
        del job
        return True


def _run(future: Future[Any], call: Callable[[], object]) -> BaseException | None:
    """Runs a job unless it was cancelled. Returns the exception that it has raised."""
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(call())
        except BaseException as error:
            future.set_exception(error)
            # The exception's traceback refers to this frame, which refers to the future that
            # stores the exception. Break that reference cycle.
            del future, call
            return error
    return None


_pool = _Pool()


def _after_fork_in_child() -> None:
    global _pool  # noqa: PLW0603
    _pool = _Pool()


os.register_at_fork(after_in_child=_after_fork_in_child)


async def to_thread(call: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
    """Awaits a blocking call, which runs on a worker thread with the caller's ``contextvars``."""
    context, bound = contextvars.copy_context(), functools.partial(call, *args, **kwargs)
    return await asyncio.wrap_future(_pool.submit(lambda: context.run(bound)))


async def write_in_thread(
    target: Hashable, call: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
) -> T:
    """Like ``to_thread``, for a call that replaces something of ``target``.

    The core keeps the order in which writes reach it, but worker threads can overtake each other
    on their way there, and the thread of a cancelled call keeps running.
    """
    context, bound = contextvars.copy_context(), functools.partial(call, *args, **kwargs)
    return await asyncio.wrap_future(_pool.submit_write(target, lambda: context.run(bound)))


def running_loop() -> asyncio.AbstractEventLoop | None:
    """Returns the loop that is running on this thread, if any."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def await_on(loop: asyncio.AbstractEventLoop, awaitable: Awaitable[T]) -> T:
    """Awaits on ``loop``, from another thread. Blocks until there is a result."""

    async def wait() -> T:
        return await awaitable

    waiting = wait()
    try:
        return asyncio.run_coroutine_threadsafe(waiting, loop).result()
    except RuntimeError:
        # A closed loop has started neither coroutine.
        for coroutine in (waiting, awaitable):
            if inspect.iscoroutine(coroutine):
                coroutine.close()
        raise


def awaited_on(loop: asyncio.AbstractEventLoop, callback: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps a callback that other threads call. If it returns an awaitable, ``loop`` awaits that.

    Only the result shows this: a lambda or a decorator can hide a coroutine function.
    """

    def call(*arguments: object) -> Any:
        result = call_awaitable(callback, *arguments)
        return await_on(loop, result) if inspect.isawaitable(result) else result

    return call


async def open_in_thread(open_: Callable[[], T], close: Callable[[T], object]) -> T:
    """Opens a resource on a worker thread, and closes it again if the caller was cancelled."""
    opening = _pool.submit(open_)

    def close_result() -> None:
        with contextlib.suppress(Error):
            close(opening.result())

    try:
        return await asyncio.wrap_future(opening)
    except asyncio.CancelledError:
        opening.add_done_callback(lambda done: done.cancelled() or _pool.submit(close_result))
        raise


async def wait_for_event(event: asyncio.Event, limit: float | None) -> bool:
    """Waits at most ``limit`` seconds for ``event``. Returns whether it is set."""
    with contextlib.suppress(asyncio.TimeoutError):
        await asyncio.wait_for(event.wait(), limit)
    return event.is_set()


_task_owners: weakref.WeakKeyDictionary[asyncio.Task[Any], int] = weakref.WeakKeyDictionary()


def current_task_owner() -> int:
    """Returns the ID under which the calling task owns re-entrant locks."""
    try:
        task = asyncio.current_task()
    except RuntimeError:
        task = None
    return current_owner() if task is None else _task_owners.setdefault(task, next_owner())
