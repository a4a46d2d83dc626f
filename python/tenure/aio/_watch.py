"""Watches of locks, elections and gossip peers for asyncio.

The *inbox thread* (see ``tenure._runtime.inbox``) delivers the native extension's events. It wakes
a watch's waiting task when a new state is available.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Generic

from tenure import _core
from tenure._base.noncopyable import NonCopyable
from tenure._base.typing import Self
from tenure._runtime.inbox import inbox
from tenure._runtime.threads import now, seconds
from tenure.aio._threads import wait_for_event
from tenure.errors import ClosedError
from tenure.types import Duration, Leader, LockState, PeerChange
from tenure.watch import CoreWatch, State, leader_of, lock_state, peer_change


class BaseWatch(NonCopyable, Generic[State]):
    """Base class of the asyncio watches."""

    def __init__(self, node: object, core: CoreWatch[Any], convert: Callable[[Any], State]) -> None:
        self._node = node  # Keeps the node alive.
        self._core = core
        self._convert = convert
        self._loop = asyncio.get_running_loop()
        self._ready = asyncio.Event()
        core.notify_inbox(inbox().attach(self))

    def _on_ready(self) -> None:
        """Wakes the task that is waiting for the next state. Called on the inbox thread."""
        try:
            self._loop.call_soon_threadsafe(self._ready.set)
        except RuntimeError:
            # The loop is closed, so no task is waiting.
            return

    async def next(self, *, timeout: Duration | None = None) -> State | None:
        """Waits up to ``timeout`` for the next state. Returns ``None`` on timeout.

        Raises the same exceptions as :meth:`tenure.Watch.next`.
        """
        limit = seconds(timeout)
        deadline = None if limit is None else now() + limit
        while True:
            self._ready.clear()
            fields = self._core.next(0)
            if fields is not None:
                return self._convert(fields)
            if not await wait_for_event(
                self._ready, None if deadline is None else deadline - now()
            ):
                return None

    def close(self) -> None:
        """Closes the watch and wakes the waiting task. Closing a closed watch does nothing."""
        self._core.close()
        self._on_ready()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> State:
        try:
            while (state := await self.next()) is None:
                pass
        except ClosedError:
            raise StopAsyncIteration from None
        return state

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


class Watch(BaseWatch[LockState]):
    """Reports changes to the holder of a lock, or of all locks under a prefix.

    The watch is an async iterator. Leaving an ``async with`` block closes the watch. Only one task
    at a time may wait on it. See :class:`tenure.Watch`.
    """

    def __init__(self, node: object, core: _core.Watch) -> None:
        super().__init__(node, core, lock_state)


class PeerWatch(BaseWatch[PeerChange]):
    """Reports changes to the states of a node's peers.

    The watch is an async iterator. Leaving an ``async with`` block closes the watch. Only one task
    at a time may wait on it. See :class:`tenure.watch.PeerWatch`.
    """

    def __init__(self, node: object, core: _core.PeerWatch) -> None:
        super().__init__(node, core, peer_change)


class LeaderWatch(NonCopyable):
    """Reports changes to an election's leader or its published value.

    The watch is an async iterator. Leaving an ``async with`` block closes the watch. See
    :class:`tenure.watch.LeaderWatch`.
    """

    def __init__(self, watch: Watch, session: _core.Session) -> None:
        self._watch = watch
        self._session = session

    async def next(self, *, timeout: Duration | None = None) -> tuple[Leader | None] | None:
        """Waits for the next state and returns ``(leader,)``, or ``None`` after ``timeout``.

        The tuple distinguishes a timeout from ``(None,)``, which means that there is no leader.
        """
        state = await self._watch.next(timeout=timeout)
        return None if state is None else (leader_of(state, self._session),)

    def close(self) -> None:
        """Closes the watch."""
        self._watch.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Leader | None:
        return leader_of(await self._watch.__anext__(), self._session)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()
