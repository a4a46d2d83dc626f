"""Granter: the component that a controller uses to issue and renew the leases of other nodes.

A *controller* is the application's own service that chooses the primary and sends it heartbeats.
The granter records each lease in the ledger, Tenure's state machine, before the controller sends
the lease to its holder. A lease's *epoch* is its fencing token, which increases with each new
holder.

A granter acts only while it holds a lock of its own, so that one controller is active at a time.
Its *term* is the fencing token of that lock.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import NamedTuple

from tenure import _core
from tenure._base.noncopyable import NonCopyable
from tenure._base.typing import Self
from tenure._locks.grant import BaseNode, keep_open, mark_closed
from tenure._locks.heartbeat_loop import HeartbeatLoop
from tenure.types import Duration, Key

__all__ = ["Granter", "IssuedLease", "LeaseGrant"]


class LeaseGrant(NamedTuple):
    """A lease grant to send to its holder.

    The holder passes it to ``gate.heartbeat(lease.epoch, ttl=lease.ttl, nonce=lease.nonce)``.
    """

    epoch: int
    """Epoch of the lease."""
    ttl: float
    """TTL in seconds, measured from when the holder created the nonce."""
    nonce: int | None
    """The holder's nonce: a value from its gate that marks when the TTL starts to count."""
    holder: str
    """Name of the node to send the grant to."""
    reserved: float
    """Seconds from now during which the lease cannot be reassigned: the TTL plus a clock margin."""


class IssuedLease(NamedTuple):
    """The ledger's record of a lease issued by a granter."""

    key: bytes
    """Key of the lease."""
    epoch: int
    """Epoch of the lease."""
    holder: str
    """Name of the holder."""
    remaining: float
    """Upper bound on how long the holder may still use the lease, in seconds."""
    acknowledged: bool
    """``True`` once the holder has confirmed that it stepped down."""
    term: int
    """Term of the granter that issued the lease."""


class Granter(NonCopyable):
    """Issues leases to other nodes for a controller.

    Leaving a ``with`` block calls :meth:`resign`, which releases the granter's own lock.

    Once the granter has lost or released its own lock, :meth:`promote`, :meth:`heartbeat` and
    :meth:`acknowledge` raise ``FencedError``. Issued leases are recorded in the ledger, and the
    next granter honors them. A granter is thread-safe.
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
        """``True`` while the granter holds its lock, according to its local deadline."""
        return self._core.is_leader()

    def promote(self, key: Key, holder: str, epoch: int | None = None) -> int:
        """Assigns the lease ``key`` to ``holder`` in a new epoch, and returns the epoch.

        ``epoch`` defaults to the previous epoch plus one. After a recovery or a restore, it can
        increase by more. The promotion alone does not let the new holder write: its lease starts
        with the first :meth:`heartbeat`. Raises ``TooEarlyError`` while the previous holder's lease
        may still be valid. The error's ``retry_after`` is the maximum wait in seconds.
        """
        return self._core.promote(key, holder, epoch)

    def heartbeat(self, key: Key, *, ttl: Duration, nonce: int | None) -> LeaseGrant:
        """Renews the lease ``key`` for ``ttl``, and returns the grant to send to its holder.

        ``nonce`` comes from the holder's ``gate.next_nonce()`` or its last heartbeat reply.
        Pass ``None`` if the holder has a heartbeat receiver. Then call this only after the holder's
        previous reply, and send the epoch minus 1 as the version, as :meth:`promote_and_renew`
        does. Raises ``NotHolderError`` if the lease is unassigned or its holder has stepped down.
        """
        return LeaseGrant(*self._core.heartbeat(key, ttl, nonce))

    def promote_and_renew(
        self,
        key: Key,
        holder: str,
        send: Callable[[str, int, float], bool],
        *,
        ttl: Duration,
        stop: threading.Event | None = None,
    ) -> None:
        """Promotes ``holder`` as soon as that is safe, and renews its lease until it fails.

        This is the loop of a controller whose servers have a
        :class:`~tenure.gate.HeartbeatReceiver`. Five times per ``ttl``, it records the lease and
        calls ``send(holder, version, ttl)``, with the epoch minus 1 and the TTL in seconds.

        ``send`` sends one heartbeat, waits for the reply, and returns whether that reply counts as
        alive. If none arrives within a fifth of ``ttl``, it must close its connection and return
        ``False``. ``docs/reference/heartbeats.md`` lists the replies.

        The loop gives the holder up once three heartbeats in a row have failed and none has
        succeeded for half of ``ttl``. It returns when the holder's lease has expired, so the caller
        can then compare the logs and choose the next holder. It also returns when ``stop`` is set,
        or after another thread has called :meth:`acknowledge` or :meth:`promote`. Raises the errors
        of ``send`` and of the granter, such as ``FencedError``.
        """
        _run(HeartbeatLoop.promoting(self._core, key, holder, ttl), send, stop)

    def resume(
        self,
        key: Key,
        send: Callable[[str, int, float], bool],
        *,
        ttl: Duration,
        stop: threading.Event | None = None,
    ) -> None:
        """Like :meth:`promote_and_renew`, but renews the recorded holder at once, in its epoch.

        Call it first when a controller starts or takes over, so that a healthy primary keeps
        writing. Returns at once if the lease was never issued, or if its holder has stepped down.
        """
        _run(HeartbeatLoop.resuming(self._core, key, ttl), send, stop)

    def acknowledge(self, key: Key, epoch: int) -> None:
        """Records that the holder of the lease ``key`` has stopped writing in ``epoch``.

        Call it once the holder has confirmed that it stepped down, for example after its
        ``gate.drain()`` has returned. The lease can then be reassigned immediately.
        """
        self._core.acknowledge(key, epoch)

    def issued_lease(self, key: Key) -> IssuedLease | None:
        """Returns the record of the lease ``key``, or ``None`` if it was never issued."""
        fields = self._core.issued_lease(key)
        return None if fields is None else IssuedLease(*fields)

    def resign(self) -> None:
        """Releases the granter's lock. The leases that the granter has issued remain valid."""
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


def _run(
    loop: HeartbeatLoop, send: Callable[[str, int, float], bool], stop: threading.Event | None
) -> None:
    stop = threading.Event() if stop is None else stop
    while loop.pause is not None and not stop.wait(loop.pause):
        if (heartbeat := loop.record()) is not None:
            loop.report(send(*heartbeat))
