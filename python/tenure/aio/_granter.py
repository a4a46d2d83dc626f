"""Lease granter for asyncio.

A *controller* is the application's own service that chooses the primary and sends it heartbeats. It
uses a *granter* to issue leases. :mod:`tenure.granter` defines the other terms.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable

from tenure._base.noncopyable import NonCopyable
from tenure._base.typing import Self
from tenure._locks.heartbeat_loop import HeartbeatLoop
from tenure.aio._threads import to_thread, wait_for_event, write_in_thread
from tenure.granter import Granter as _SyncGranter
from tenure.granter import IssuedLease, LeaseGrant
from tenure.types import Duration, Key


class Granter(NonCopyable):
    """Issues leases to other nodes for a controller.

    Leaving an ``async with`` block calls :meth:`resign`. See :class:`tenure.Granter`.
    """

    def __init__(self, granter: _SyncGranter) -> None:
        self._sync = granter

    @property
    def term(self) -> int:
        """Term of the granter: the token of its lock. A later granter has a higher term.

        See :attr:`tenure.Granter.term`.
        """
        return self._sync.term

    @property
    def is_leader(self) -> bool:
        """``True`` while the granter holds its lock, according to its local deadline.

        See :attr:`tenure.Granter.is_leader`.
        """
        return self._sync.is_leader

    async def promote(self, key: Key, holder: str, epoch: int | None = None) -> int:
        """Assigns the lease ``key`` to ``holder`` in a new epoch, and returns the epoch.

        See :meth:`tenure.Granter.promote`.
        """
        target = (self._sync, repr(key))
        return await write_in_thread(target, self._sync.promote, key, holder, epoch)

    async def heartbeat(self, key: Key, *, ttl: Duration, nonce: int | None) -> LeaseGrant:
        """Renews the lease ``key`` for ``ttl``, and returns the grant to send to its holder.

        See :meth:`tenure.Granter.heartbeat`.
        """
        return await to_thread(self._sync.heartbeat, key, ttl=ttl, nonce=nonce)

    async def promote_and_renew(
        self,
        key: Key,
        holder: str,
        send: Callable[[str, int, float], Awaitable[bool] | bool],
        *,
        ttl: Duration,
        stop: asyncio.Event | None = None,
    ) -> None:
        """Promotes ``holder`` as soon as that is safe, and renews its lease until it fails.

        ``send`` runs on the event loop, and must also close its connection if it is cancelled. See
        :meth:`tenure.Granter.promote_and_renew`.
        """
        await _run(HeartbeatLoop.promoting(self._sync._core, key, holder, ttl), send, stop)

    async def resume(
        self,
        key: Key,
        send: Callable[[str, int, float], Awaitable[bool] | bool],
        *,
        ttl: Duration,
        stop: asyncio.Event | None = None,
    ) -> None:
        """Like :meth:`promote_and_renew`, but renews the recorded holder at once, in its epoch.

        See :meth:`tenure.Granter.resume`.
        """
        await _run(HeartbeatLoop.resuming(self._sync._core, key, ttl), send, stop)

    async def acknowledge(self, key: Key, epoch: int) -> None:
        """Records that the holder has stopped writing in ``epoch``.

        Call it, for example, once the holder reports that its ``gate.drain()`` has succeeded. See
        :meth:`tenure.Granter.acknowledge`.
        """
        await to_thread(self._sync.acknowledge, key, epoch)

    async def issued_lease(self, key: Key) -> IssuedLease | None:
        """Returns the record of the lease ``key``, or ``None`` if it was never issued.

        See :meth:`tenure.Granter.issued_lease`.
        """
        return await to_thread(self._sync.issued_lease, key)

    async def resign(self) -> None:
        """Releases the granter's lock. Leases that the granter has issued remain valid.

        See :meth:`tenure.Granter.resign`.
        """
        await to_thread(self._sync.resign)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await to_thread(self._sync.__exit__)


async def _run(
    loop: HeartbeatLoop,
    send: Callable[[str, int, float], Awaitable[bool] | bool],
    stop: asyncio.Event | None,
) -> None:
    stop = asyncio.Event() if stop is None else stop
    while loop.pause is not None and not await wait_for_event(stop, loop.pause):
        if (heartbeat := await to_thread(loop.record)) is not None:
            result = send(*heartbeat)
            loop.report(await result if inspect.isawaitable(result) else result)
