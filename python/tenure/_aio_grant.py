"""Grants for asyncio, and the requests that ask for them."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterable
from types import TracebackType
from typing import Any, TypeVar

from tenure import _core
from tenure._aio_threads import to_thread, wait_for_event
from tenure._bound import Bound
from tenure._grant import BaseGrant, release_grant
from tenure._grant import Lost as _Lost
from tenure._inbox import inbox
from tenure._threads import seconds
from tenure._typing import Self
from tenure.enums import LossReason
from tenure.errors import Error
from tenure.types import Duration, Key

T = TypeVar("T")


def on_loop(
    loop: asyncio.AbstractEventLoop, callback: Callable[[T], object]
) -> Callable[[T], None]:
    def tell(value: T) -> None:
        try:
            loop.call_soon_threadsafe(callback, value)
        except RuntimeError:
            # The loop is closed, so the callback cannot run.
            return

    return tell


def _settle(
    future: asyncio.Future[_core.Claim | None], claim: _core.Claim | None, error: Error | None
) -> None:
    if future.done():
        if claim is not None:
            claim.give_back()
    elif error is not None:
        future.set_exception(error)
    else:
        future.set_result(claim)


class Request:
    """Submitted operation.

    Its answer goes from the inbox's thread to the event loop of the caller.
    """

    def __init__(self) -> None:
        loop = asyncio.get_running_loop()
        self.future: asyncio.Future[_core.Claim | None] = loop.create_future()
        future = self.future

        def answer(claim: _core.Claim | None, error: Error | None) -> None:
            try:
                loop.call_soon_threadsafe(_settle, future, claim, error)
            except RuntimeError:
                # The loop is closed, so no task will take the grant.
                if claim is not None:
                    claim.give_back()

        self.tag = inbox().expect(answer)

    def submit(self, call: Callable[[], T]) -> T:
        try:
            return call()
        except BaseException:
            inbox().forget(self.tag)
            self.future.cancel()
            raise


class Lost(Bound):
    """Event that is set when a grant is lost. Waiting for it takes no thread.

    See :class:`tenure.Lost`.
    """

    def __init__(self, lost: _Lost) -> None:
        self._lost = lost

    def is_set(self) -> bool:
        """Returns whether the grant is lost. Never waits."""
        return self._lost.is_set()

    __bool__ = is_set

    @property
    def reason(self) -> LossReason | None:
        """Reason of the loss. See :attr:`tenure.Lost.reason`."""
        return self._lost.reason

    async def wait(self, timeout: Duration | None = None) -> bool:
        """Waits until the grant is lost, at most ``timeout``. Returns whether it is lost."""
        lost = asyncio.Event()
        tell: Callable[[_Lost], None] = on_loop(asyncio.get_running_loop(), lambda _: lost.set())
        self._lost.add_callback(tell)
        try:
            return await wait_for_event(lost, seconds(timeout)) or self.is_set()
        finally:
            self._lost._forget(tell)

    def add_callback(self, callback: Callable[[Lost], object]) -> None:
        """Calls ``callback(lost)`` once, on the running loop, when the grant is lost."""
        tell = on_loop(asyncio.get_running_loop(), callback)
        self._lost.add_callback(lambda _: tell(self))


class Grant(BaseGrant):
    """A lock that is held. An async context manager that releases the lock.

    Garbage collection does not release the lock; see :class:`tenure.Grant`.
    """

    __slots__ = ()

    @property
    def lost(self) -> Lost:  # type: ignore[override]
        """Event that is set when the lock is lost against the holder's will."""
        return Lost(self._lost_event())

    async def release(self) -> None:
        """Releases the lock. If the call is cancelled, the lock is released all the same.

        Raises the exceptions of :meth:`tenure.Grant.release`.
        """
        await release(self)

    async def renew(self, *, ttl: Duration | None = None) -> float:
        """Extends the grant to ``ttl`` from now and returns the seconds left.

        ``ttl`` defaults to that of the acquisition. See :meth:`tenure.Grant.renew`.
        """
        core = self._owner._core
        wanted = self._ttl if ttl is None else ttl
        with self._operation("renew"):
            if self._owner._node._waits:
                return await to_thread(core.renew, self._key, self._token, wanted)
            return core.renew(self._key, self._token, wanted)

    async def annotate(self, metadata: Key) -> None:
        """Replaces the metadata that ``holder()`` and watches show.

        Raises ``NotHolderError`` if the lock was lost.
        """
        core = self._owner._core
        with self._operation("annotate"):
            if self._owner._node._waits:
                await to_thread(core.annotate, self._key, self._token, metadata)
            else:
                core.annotate(self._key, self._token, metadata)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Releases the lock.

        Raises ``NotHolderError`` if the lock was lost before the end of the block, unless the
        block itself has failed.
        """
        if self._released:
            return
        try:
            await self.release()
        except Error:
            self._given_back()
            if error is None:
                raise


async def release(grant: BaseGrant) -> None:
    """Releases a grant. Once started, the release takes effect even if the caller is cancelled."""
    if grant._released:
        raise grant._already_released("release")
    if not grant._owner._node._waits:
        release_grant(grant)
        return
    core, loss, request = grant._owner._core, grant._loss_reason(), Request()
    # Set before the first await, so that another task cannot release the grant a second time.
    grant._released = True
    try:
        request.submit(lambda: core.submit_release(request.tag, grant._key, grant._token))
        await request.future
    except asyncio.CancelledError:
        with contextlib.suppress(Error):
            grant._finish_release(loss, None)
        raise
    except Error as error:
        grant._released = False
        grant._finish_release(loss, error)
    else:
        grant._finish_release(loss, None)


class Grants(tuple[Grant, ...]):
    """Grants that were acquired in one step. An async context manager that releases all of them."""

    __slots__ = ()

    async def release(self) -> None:
        """Releases all grants.

        If some releases fail, raises the first error after trying them all.
        """
        await _all(grant.release() for grant in self)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc_info: Any) -> None:
        await _all(grant.__aexit__(*exc_info) for grant in self)


async def _all(releases: Iterable[Awaitable[None]]) -> None:
    for result in await asyncio.gather(*releases, return_exceptions=True):
        if isinstance(result, BaseException):
            raise result
