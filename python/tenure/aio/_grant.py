"""Grants and pending lock requests for asyncio.

A *claim* (``_core.Claim``) holds the locks that a request was granted until the waiting task
assigns them to its grant objects. If that task is gone, the claim is released, so that no lock
leaks. Results arrive in a native queue, whose descriptor the event loop polls.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import itertools
import logging
import os
import time
import weakref
from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import Any, TypeVar

from tenure import _core
from tenure._base.deferred import call_awaitable
from tenure._base.noncopyable import NonCopyable
from tenure._base.typing import Self
from tenure._locks.grant import BaseGrant
from tenure._locks.grant import Lost as _Lost
from tenure._runtime.log import log
from tenure._runtime.threads import seconds, start
from tenure.aio._threads import current_task_owner, wait_for_event, write_in_thread
from tenure.enums import LossReason
from tenure.errors import Error
from tenure.types import Duration, Key

T = TypeVar("T")

_callback_tasks: set[asyncio.Future[object]] = set()
"""Keeps the callbacks' tasks alive, because the event loop references its tasks only weakly."""


def on_loop(
    loop: asyncio.AbstractEventLoop, callback: Callable[[T], object]
) -> Callable[[T], None]:
    """Returns a thread-safe function that runs ``callback`` on ``loop``.

    If ``callback`` returns an awaitable, such as a coroutine, that runs as a task.
    """

    def call(value: T) -> None:
        if isinstance(result := call_awaitable(callback, value), Awaitable):
            task = asyncio.ensure_future(result)
            _callback_tasks.add(task)
            task.add_done_callback(_callback_tasks.discard)

    def notify(value: T) -> None:
        try:
            loop.call_soon_threadsafe(call, value)
        except RuntimeError:
            # The loop is closed, so the callback cannot run.
            return

    return notify


class _Requests:
    """The pending requests of an event loop.

    Only the loop refers to this object. Closing the loop therefore frees it, which releases the
    locks that no task will take.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.inbox = _core.LoopInbox()
        self.futures: dict[int, asyncio.Future[_core.Claim | None]] = {}
        # The reference keeps the loop's `id` from being reused.
        self._loop = loop
        # The loop would otherwise keep the context variables of the first caller alive.
        contextvars.Context().run(loop.add_reader, self.inbox.fileno(), self._deliver)
        _requests[id(loop)] = self

    def _deliver(self) -> None:
        for tag, (claim, error) in self.inbox.take():
            future = self.futures.pop(tag, None)
            if future is None or future.done():
                if claim is not None:
                    claim.release()
            elif error is not None:
                future.set_exception(error)
            else:
                future.set_result(claim)


_requests: weakref.WeakValueDictionary[int, _Requests] = weakref.WeakValueDictionary()
_tags = itertools.count()
os.register_at_fork(after_in_child=_requests.clear)


def submit(
    method: Callable[..., T], *arguments: object
) -> tuple[T, asyncio.Future[_core.Claim | None]]:
    """Calls a ``submit_`` method of the core. Returns its value, and the future of its result."""
    loop, tag = asyncio.get_running_loop(), next(_tags)
    requests = _requests.get(id(loop)) or _Requests(loop)
    value = method(tag, *arguments, requests.inbox)
    future = requests.futures[tag] = loop.create_future()
    return value, future


class Lost(NonCopyable):
    """Event that is set when a grant is lost. Waiting for it does not occupy a thread.

    See :class:`tenure.Lost`.
    """

    def __init__(self, lost: _Lost) -> None:
        self._lost = lost

    def is_set(self) -> bool:
        """Returns whether the grant is lost. Never blocks."""
        return self._lost.is_set()

    __bool__ = is_set

    def __repr__(self) -> str:
        return f"<tenure.aio.Lost {self._lost._key!r} token={self._lost._token}>"

    @property
    def reason(self) -> LossReason | None:
        """Why the lock was lost. See :attr:`tenure.Lost.reason`."""
        return self._lost.reason

    async def wait(self, timeout: Duration | None = None) -> bool:
        """Waits up to ``timeout`` for the grant to be lost. Returns whether it is lost."""
        lost = asyncio.Event()
        notify: Callable[[_Lost], None] = on_loop(asyncio.get_running_loop(), lambda _: lost.set())
        self._lost.add_callback(notify)
        try:
            return await wait_for_event(lost, seconds(timeout)) or self.is_set()
        finally:
            self._lost._remove_callback(notify)

    def add_callback(self, callback: Callable[[Lost], object]) -> None:
        """Calls ``callback(lost)`` once, on the running loop, when the grant is lost.

        A coroutine function runs as a task.
        """
        notify = on_loop(asyncio.get_running_loop(), callback)
        self._lost.add_callback(lambda _: notify(self))


class Grant(BaseGrant):
    """A held lock. Leaving an ``async with`` block releases the lock.

    Garbage collection does not release the lock; see :class:`tenure.Grant`.
    """

    __slots__ = ()

    @property
    def lost(self) -> Lost:  # type: ignore[override]
        """Event that is set when the lock is lost. Releasing the grant does not clear it."""
        return Lost(self._lost_event())

    async def release(self) -> None:
        """Releases the lock, even if the call is cancelled.

        Raises the same exceptions as :meth:`tenure.Grant.release`.
        """
        await release(self)

    async def renew(self, *, ttl: Duration | None = None) -> float:
        """Extends the grant to ``ttl`` from now and returns the remaining seconds.

        See :meth:`tenure.Grant.renew`.
        """
        core = self._owner._core
        new_ttl = self._ttl if ttl is None else ttl
        with self._operation("renew"):
            if self._owner._node._may_block:
                target = (core, self._token)
                return await write_in_thread(target, core.renew, self._key, self._token, new_ttl)
            return core.renew(self._key, self._token, new_ttl)

    async def annotate(self, metadata: Key) -> None:
        """Replaces the metadata that ``holder()`` and watches report.

        Raises ``NotHolderError`` if the lock was lost.
        """
        core = self._owner._core
        with self._operation("annotate"):
            if self._owner._node._may_block:
                target = (core, self._token)
                await write_in_thread(target, core.annotate, self._key, self._token, metadata)
            else:
                core.annotate(self._key, self._token, metadata)

    async def __aenter__(self) -> Self:
        self._enter_block(current_task_owner())
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Releases the lock.

        Raises ``NotHolderError`` if the lock was lost during the block, unless the block raised an
        exception of its own. As with ``asyncio.Lock``, a thread that the block has started is not
        waited for.
        """
        if self._released or not self._owner._node._may_block:
            self._exit_block(error)
            return
        try:
            await release(self)
        except Error:
            self._mark_released()
            if error is None:
                raise

    def _let_expire(self) -> None:
        """Gives up the grant, and frees it after its remaining time."""
        if self._released:
            return
        remaining = self.remaining
        self._lose(LossReason.CLOSED)
        self._mark_released()
        if remaining <= 0:
            # The lock is lost, or its session has closed and left it to expire.
            return

        log(
            logging.WARNING,
            "the work under %r was cancelled; its lease is left to expire",
            self._key,
        )

        # The session keeps renewing the lock, and the event loop may be about to close.
        def release_afterwards() -> None:
            time.sleep(remaining)
            self._owner._core.release_later(self._key, self._token)

        start(release_afterwards, "tenure-expiry")


async def release(grant: BaseGrant) -> None:
    """Releases a grant. Once started, the release takes effect even if the caller is cancelled."""
    if not grant._owner._node._may_block:
        grant._release()
        return
    was_lost = grant._begin_release()
    try:
        _, future = submit(grant._owner._core.submit_release, grant._key, grant._token)
        await future
    except asyncio.CancelledError:
        with contextlib.suppress(Error):
            grant._finish_release(was_lost, None)
        raise
    except Error as error:
        grant._finish_release(was_lost, error)
    else:
        grant._finish_release(was_lost, None)


class Grants(tuple[Grant, ...]):
    """Tuple of grants acquired atomically. Leaving an ``async with`` block releases them all."""

    __slots__ = ()

    async def release(self) -> None:
        """Releases all grants. If any release fails, tries the rest and raises the first error."""
        await _release_each(self, release)

    async def __aenter__(self) -> Self:
        for grant in self:
            grant._enter_block(current_task_owner())
        return self

    async def __aexit__(self, *exc_info: Any) -> None:
        await _release_each(self, lambda grant: grant.__aexit__(*exc_info))


async def _release_each(grants: Grants, release_one: Callable[[Grant], Awaitable[None]]) -> None:
    try:
        results = await asyncio.gather(*map(release_one, grants), return_exceptions=True)
    except asyncio.CancelledError:
        # `gather` runs each release as a task. A task that is cancelled before it starts never
        # submits its release, so release those grants here.
        for grant in grants:
            grant._release_later()
        raise
    for result in results:
        if isinstance(result, BaseException):
            raise result
