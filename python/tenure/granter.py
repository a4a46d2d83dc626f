"""Granter: a controller that gives offices to other nodes and extends their leases."""

from __future__ import annotations

from typing import NamedTuple

from tenure import _core
from tenure._bound import Bound
from tenure._grant import BaseNode, keep_open, mark_closed
from tenure._typing import Self
from tenure.types import Duration, Key

__all__ = ["Granter", "IssuedLease", "LeaseGrant"]


class LeaseGrant(NamedTuple):
    """Lease to send to the holder of an office.

    The holder passes it to ``gate.heartbeat(lease.epoch, ttl=lease.ttl, nonce=lease.nonce)``.
    """

    epoch: int
    """Epoch of the office."""
    ttl: float
    """Seconds for which the holder may act, counted from when it made the nonce."""
    nonce: int | None
    """Nonce of the holder."""
    holder: str
    """Name of the holder, to which the lease is to be sent."""
    reserved: float
    """Seconds from now for which the office cannot be given to another holder.

    This is the ttl and a margin for the clocks.
    """


class IssuedLease(NamedTuple):
    """Record of an office in the granter's ledger."""

    key: bytes
    """Key of the lease."""
    epoch: int
    """Epoch of the office."""
    holder: str
    """Name of the holder."""
    remaining: float
    """Most seconds for which the holder may still act."""
    acknowledged: bool
    """``True`` once the holder has confirmed that it stepped down."""
    term: int
    """Term of the granter that gave the office: the token of the granter's lock."""


class Granter(Bound):
    """Controller that gives offices to other nodes. A context manager that resigns.

    It is a granter while it holds its lock; after that its methods raise ``FencedError``. Its
    promises are kept in the node's ledger and bind the next granter. Any thread may use it.
    """

    def __init__(self, node: BaseNode, core: _core.Granter) -> None:
        self._node = node
        self._core = core
        # Dropping the core object would release the granter's lock.
        keep_open(node, self)

    @property
    def term(self) -> int:
        """Term of the granter: the token of its lock. A later granter has a higher term."""
        return self._core.term

    @property
    def is_leader(self) -> bool:
        """``True`` while the granter holds its lock, in its own view."""
        return self._core.is_leader()

    def promote(self, key: Key, holder: str, epoch: int | None = None) -> int:
        """Gives the office to ``holder`` under a new epoch. Returns the epoch.

        ``epoch`` defaults to one above the last. Nothing is promised to the new holder before
        the first :meth:`heartbeat`. Raises ``TooEarlyError`` while the former holder may still
        act; its ``retry_after`` has the seconds to wait at most.
        """
        return self._core.promote(key, holder, epoch)

    def heartbeat(self, key: Key, *, ttl: Duration, nonce: int | None = None) -> LeaseGrant:
        """Lets the office's holder act for another ``ttl``. Returns the lease to send to it.

        ``nonce`` is one that the holder has made: by ``gate.next_nonce()``, or in its last
        answer. To leave it out needs the named weaker mode ``granter_trust_receipt``. Raises
        ``NotHolderError`` if the office was given to nobody, or if its holder has stepped down.
        """
        return LeaseGrant(*self._core.heartbeat(key, ttl, nonce))

    def acknowledge(self, key: Key, epoch: int) -> None:
        """Records that the holder no longer acts in ``epoch``, for example after ``gate.drain()``.

        The office can then be given to another node at once.
        """
        self._core.acknowledge(key, epoch)

    def issued_lease(self, key: Key) -> IssuedLease | None:
        """Returns the record of the office, or ``None`` if it was never given."""
        fields = self._core.issued_lease(key)
        return None if fields is None else IssuedLease(*fields)

    def resign(self) -> None:
        """Gives the granter's lock back. What was promised stands."""
        try:
            self._core.resign()
        finally:
            mark_closed(self._node, self)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self.is_leader:
            self.resign()
        mark_closed(self._node, self)

    def __repr__(self) -> str:
        return f"<tenure.Granter term={self.term}>"
