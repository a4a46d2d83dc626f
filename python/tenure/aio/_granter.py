"""Lease granter for asyncio.

A *controller* is the application's own service that chooses the primary and sends it heartbeats. It
uses a *granter* to issue leases. :mod:`tenure.granter` defines the other terms.
"""

from __future__ import annotations

from tenure._base.noncopyable import NonCopyable
from tenure._base.typing import Self
from tenure.aio._threads import to_thread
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
        return await to_thread(self._sync.promote, key, holder, epoch)

    async def heartbeat(self, key: Key, *, ttl: Duration, nonce: int | None) -> LeaseGrant:
        """Renews the lease ``key`` for ``ttl``, and returns the grant to send to its holder.

        See :meth:`tenure.Granter.heartbeat`.
        """
        return await to_thread(self._sync.heartbeat, key, ttl=ttl, nonce=nonce)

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
