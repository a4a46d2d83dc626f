"""Write gate: decides whether this process may acknowledge a write.

A gate is *open* while it holds a valid lease, and *closed* otherwise. A closed gate can open again,
unless the application has shut it down with ``close()``. Each admitted write gets a *permit*, and
is *in flight* until the permit is finished. The *epoch* is the lease's fencing token, which
increases with each change of primary.

The lease comes either from a lock for which the gate *campaigns* (waits in the background), or from
the heartbeats of a *controller*: the application's own service that chooses the primary.
"""

from __future__ import annotations

import json
from typing import NoReturn

from tenure import _core
from tenure._base.noncopyable import NonCopyable
from tenure._base.typing import Self
from tenure._core import Permit, Verdict
from tenure._locks.grant import BaseNode, keep_open, mark_closed
from tenure.enums import GateMode, WriteClass
from tenure.status import GateStatus, _gate_status
from tenure.types import Duration, HeartbeatReply, Key, Leader, PendingGrant

__all__ = ["Gate", "HeartbeatReceiver", "Permit", "SharedGate", "Verdict"]


class SharedGate:
    """A gate's write path for servers with one process per worker, such as gunicorn.

    Create it before forking. One process, the *owner*, then opens a node and calls
    :meth:`Gate.share`. Workers call :meth:`write`, and need no node. Writes are rejected until the
    owner has a lease. If the owner dies or is paused, the gate closes within
    ``gate.refresh_window_ms``.

    ``slots`` is the maximum number of workers. Each worker needs its own *slot*, which counts its
    permits. Slots are numbered from 0, and all threads and tasks of a worker may use its slot. No
    method blocks. The shared memory is freed when the last process exits.

    Experimental: this API may change in any release.
    """

    def __init__(self, slots: int) -> None:
        self._core = _core.SharedGate(slots)

    @property
    def slots(self) -> int:
        """Number of slots."""
        return self._core.slots

    def write(self, slot: int) -> Permit:
        """Admits a write and returns its permit: ``with shared.write(slot) as permit:``.

        Raises ``DeniedError``, with a ``reason``, if the gate is closed. In other respects, the
        method behaves like :meth:`Gate.write`.
        """
        return self._core.enter(slot)

    def check(self) -> bool:
        """Returns whether a write would be admitted now. It takes no permit."""
        return self._core.is_open()

    def reap(self, slot: int) -> None:
        """Releases the permits of a worker that has exited, so that drains stop waiting for them.

        Call it before the slot is reused. Never reap the slot of a live worker: a drain could then
        miss its writes.
        """
        self._core.reap(slot)

    def __reduce_ex__(self, _protocol: object) -> NoReturn:
        raise TypeError(
            "cannot copy or pickle a tenure.gate.SharedGate: create it before forking, and use "
            'the multiprocessing start method "fork"'
        )

    def __repr__(self) -> str:
        return f"<tenure.gate.SharedGate with {self.slots} slots>"


class HeartbeatReceiver(NonCopyable):
    """Receives the heartbeats of one connection from a controller that sends no nonce.

    Each heartbeat's TTL counts from the previous heartbeat on the connection, so one that has
    waited in a socket cannot reopen the gate. Never share a receiver between connections.

    This is safe only if the controller follows ``docs/reference/heartbeats.md``. A protocol that
    can carry a nonce should use :meth:`Gate.heartbeat`.
    """

    def __init__(self, core: _core.HeartbeatReceiver) -> None:
        self._core = core

    def receive(self, primary: str, version: int, *, ttl: Duration) -> None:
        """Applies a heartbeat. Reply to the controller only after this call.

        ``primary`` is the server that the heartbeat names. Another server's name ends the lease,
        unless the version is lower than an earlier one, which raises ``FencedError``. ``version``
        is the controller's version, which may be 0. The epoch is ``version + 1``.

        Returns only if the lease was granted or renewed. Raises ``DeniedError`` for another
        server's name, for the first heartbeat on the connection or after :meth:`Gate.reset`, and if
        the previous heartbeat is older than ``ttl``. Raises ``MisuseError`` if the receiver has no
        name and ``node_id`` is not set. The other errors are those of :meth:`Gate.heartbeat`.
        """
        self._core.receive(primary, version, ttl)

    def receive_unnamed(self, version: int, *, ttl: Duration) -> None:
        """Like :meth:`receive`, for a protocol that names no primary.

        Every heartbeat is then a grant, so the controller must send heartbeats to the primary
        alone.
        """
        self._core.receive_unnamed(version, ttl)

    def __repr__(self) -> str:
        return "<tenure.gate.HeartbeatReceiver>"


class Gate(NonCopyable):
    """A write gate. Leaving a ``with gate:`` block shuts the gate down permanently.

    The gate rejects writes until it obtains a lease through :meth:`heartbeat`,
    :meth:`heartbeat_receiver`, :meth:`hold` or :meth:`campaign`. It is thread-safe. :meth:`write`
    and :meth:`check` never block.
    """

    def __init__(self, node: BaseNode, core: _core.Gate) -> None:
        self._node = node
        self._core = core
        keep_open(node, self)

    @property
    def name(self) -> str:
        """Name of the gate within its node."""
        return self._core.name

    @property
    def mode(self) -> GateMode:
        """How a closed gate treats writes. It can be changed while the gate is in use.

        ``block-write`` rejects them. ``log-only`` and ``disabled`` are unsafe options that admit
        them.
        """
        return GateMode(self._core.mode)

    @mode.setter
    def mode(self, mode: GateMode | str) -> None:
        self._core.set_mode(mode)

    def write(self, write_class: WriteClass | str = WriteClass.CLIENT) -> Permit:
        """Admits a write and returns its permit: ``with gate.write() as permit:``.

        Store ``permit.epoch`` with the write. Acknowledge the write after the block, never inside
        it.

        Raises ``DeniedError``, with a ``reason``, if the gate is closed but may open again. Raises
        ``ClosedError``, ``ForkedError`` or ``PoisonedError`` if the gate can never reopen.

        Leaving the block raises ``UncertainError`` unless the lease was provably valid throughout.
        The write may then have taken effect, but must not be acknowledged.
        """
        return self._core.enter(write_class)

    def enter(self, write_class: WriteClass | str = WriteClass.CLIENT) -> Permit:
        """Returns a permit like :meth:`write`, for code that calls ``permit.finish()`` itself."""
        return self._core.enter(write_class)

    def check(self) -> bool:
        """Returns whether a write would be admitted now.

        The call takes no permit, so a drain does not wait for the caller.
        """
        return self._core.is_open()

    def require(self) -> int:
        """Returns the epoch under which a write would be admitted now.

        Raises the same exceptions as :meth:`write` if the gate is closed. The call takes no permit,
        so a drain does not wait for the caller.
        """
        return self._core.check()

    def check_epoch(self, epoch: int) -> None:
        """Raises ``FencedError`` if this gate has seen an epoch higher than ``epoch``.

        Use it to validate records received from another node.
        """
        self._core.check_epoch(epoch)

    def heartbeat_receiver(self, name: str | None = None) -> HeartbeatReceiver:
        """Returns the receiver for a new connection of a controller that sends no nonce.

        ``name`` is the controller's name for this server. The default is the setting ``node_id``.
        """
        return HeartbeatReceiver(self._core.heartbeat_receiver(name))

    def heartbeat(self, epoch: int, *, ttl: Duration, nonce: int | None) -> HeartbeatReply:
        """Applies a controller's heartbeat, which grants or renews the lease in ``epoch``.

        ``nonce`` is a value that this gate issued earlier, through :meth:`next_nonce` or a
        heartbeat reply, and that the controller has echoed. The lease expires ``ttl`` after the
        nonce was issued, so a delayed heartbeat cannot extend the lease too far. Never take the
        nonce on arrival: if the controller sends none, use :meth:`heartbeat_receiver`.

        Returns only if the lease was granted or renewed. Raises ``DeniedError`` if the nonce is
        missing, unknown or older than ``ttl``, if the epoch has been drained, or if the host has
        missed its watchdog ping. Raises ``FencedError`` if the gate has seen a higher epoch, and
        ``InvalidArgumentError`` if ``ttl`` is out of range or the epoch jumps too far ahead. Send
        the error to the controller, with a new nonce from :meth:`next_nonce`.
        """
        return HeartbeatReply(*self._core.heartbeat(epoch, ttl, nonce))

    def next_nonce(self) -> int:
        """Returns a nonce for the next heartbeat. That heartbeat's TTL counts from this call."""
        return self._core.next_nonce()

    def ping_watchdog(self) -> None:
        """Reports that the application is alive, for the ``watchdog_timeout_ms`` setting.

        Call it from code that stops running if the application hangs, such as its main loop.
        """
        self._core.ping_watchdog()

    def observe(self, epoch: int, holder: str) -> None:
        """Notifies the gate that the node ``holder`` holds the lease in ``epoch``.

        The gate closes immediately if ``holder`` is another node and ``epoch`` is higher than every
        epoch that the gate has seen.
        """
        self._core.observe(epoch, holder)

    def reset(self) -> None:
        """Gives up the lease and closes the gate. Call it when the server becomes a replica.

        Other nodes can acquire the lease once no writes are in flight. The gate remembers the
        epochs that it has seen, so it still rejects lower ones.
        """
        self._core.reset()

    def hold(self, key: Key, *, ttl: Duration | None = None, metadata: Key = b"") -> None:
        """Campaigns for the lease ``key``, a lock in the node's own session.

        The gate is open while the node holds that lock, and its epoch is the lock's token. The call
        returns immediately. An event reports when the gate opens, and :meth:`wait` blocks until
        then.

        ``ttl`` must not exceed the session's TTL. The default is 10 s, or the session's TTL if that
        is shorter.

        ``metadata``, up to 1024 bytes, is reported by :meth:`leader` on other nodes while this node
        holds the lease. A typical value is the service's address.

        Raises ``MisuseError`` if the lease has a handover record; use :meth:`campaign` instead. The
        record may be found only after the call has returned. The gate then stops campaigning
        without having opened, logs the error, and raises it from :meth:`wait`.
        """
        self._core.hold(key, ttl, metadata, requires_accept=False)

    def campaign(self, key: Key, *, ttl: Duration | None = None, metadata: Key = b"") -> None:
        """Like :meth:`hold`, but the application accepts or declines each grant.

        Use it if failover is managed outside Tenure. Each grant carries the lease's *handover
        record*: up to 256 bytes, such as a timeline ID, stored by the last holder that accepted a
        grant. Receive the grant with :meth:`wait_for_grant`, compare the record with the local
        data, and call :meth:`accept` or :meth:`decline`.

        Every candidate for ``key`` must use this method: a lease with a record rejects ``hold``.
        Raises ``UnsupportedError`` on a lock service other than etcd.

        Experimental: this API may change in any release.
        """
        self._core.hold(key, ttl, metadata, requires_accept=True)

    def wait_for_grant(self, *, timeout: Duration | None = None) -> PendingGrant | None:
        """Waits for :meth:`campaign` to win a grant. Returns ``None`` after ``timeout``.

        The grant is *pending* until it is accepted, declined or lost, and repeated calls return the
        same grant. The lease is renewed meanwhile. Before accepting, the application therefore has
        time to replay its log up to the position in the handover record.

        Experimental: this API may change in any release.
        """
        fields = self._core.wait_for_grant(timeout)
        return None if fields is None else PendingGrant(*fields)

    def accept(self, epoch: int, record: Key) -> None:
        """Accepts the pending grant ``epoch``: stores the handover record, then opens the gate.

        Raises ``NotHolderError`` if the grant was lost. After any other error the grant stays
        pending, and the record may have been stored.

        Experimental: this API may change in any release.
        """
        self._core.accept(epoch, record)

    def decline(self, epoch: int) -> None:
        """Releases the pending grant ``epoch`` without changing the handover record.

        The gate campaigns again after a third of the TTL.

        Experimental: this API may change in any release.
        """
        self._core.decline(epoch)

    def record(self) -> bytes:
        """Returns the lease's handover record, which is empty if no holder has stored one.

        Experimental: this API may change in any release.
        """
        return self._core.record()

    def record_of(self, key: Key) -> bytes:
        """Like :meth:`record`, for the lease ``key``, and without a campaign.

        A replica can thus check whether it has the data to be promoted.

        Experimental: this API may change in any release.
        """
        return self._core.record_of(key)

    def set_record(self, epoch: int, record: Key) -> None:
        """Replaces the handover record while this gate holds the grant ``epoch``.

        In a planned handover, call it between :meth:`drain` and :meth:`resign` to pass the final
        log position to the successor. Raises ``NotHolderError`` if the grant was lost.

        An empty ``record`` deletes the stored record. If an update times out and the record is then
        deleted, the delayed update can still restore the record between :meth:`close` and the
        release of the lease.

        Experimental: this API may change in any release.
        """
        self._core.set_record(epoch, record)

    def preempt(self, record: Key) -> None:
        """Deposes the holder of the lease passed to :meth:`campaign`, if another node holds it.

        The lease passes to the next candidate only after the holder's gate has closed or the lease
        has expired. The holder campaigns again.

        ``record`` is the result of :meth:`record` on which the decision was based. The call does
        nothing if the record has changed, because a newer primary may then hold the lease.

        Experimental: this API may change in any release.
        """
        self._core.preempt(record)

    def share(self, shared: SharedGate) -> None:
        """Makes this process the owner of ``shared``, whose workers then write under this lease.

        :meth:`drain`, :meth:`grace` and :meth:`status` include the workers' permits. Ownership ends
        when :meth:`close` is called or the process exits. Raises ``BusyError`` if ``shared`` has
        another owner.

        Experimental: this API may change in any release.
        """
        self._core.share(shared._core)

    def leader(self) -> Leader | None:
        """Returns the holder of the lease passed to :meth:`hold`, which may be this node.

        The result's ``value`` is the holder's ``metadata``. The result comes from this node's local
        state and may be stale: use it for redirects, never for safety decisions. Returns ``None``
        if the lease is free, the holder is unknown, or the node uses an external lock service.
        """
        fields = self._core.leader()
        if fields is None:
            return None
        node, token, value, session = fields
        return Leader(node, token, value, session == self._node._open.session().id)

    def drain(self, *, timeout: Duration = 10.0) -> None:
        """Rejects new writes and waits until no writes are in flight.

        Raises ``OperationTimeout`` if writes are still in flight after ``timeout``. After a timeout
        or Ctrl-C the gate keeps draining: call ``drain`` again, or :meth:`cancel_drain`.
        """
        self._core.drain(timeout)

    def cancel_drain(self) -> None:
        """Cancels a drain that timed out. The gate admits writes again if its lease is valid.

        Raises ``MisuseError`` if no drain is in progress.
        """
        self._core.cancel_drain()

    def wait(self, *, timeout: Duration | None = None) -> bool:
        """Blocks until the gate admits writes. Returns ``False`` if ``timeout`` expires first.

        Raises ``ClosedError`` if ``close()`` was called on the gate or its node.
        """
        return self._core.wait(timeout)

    def grace(self, *, timeout: Duration = 10.0) -> None:
        """Waits for the writes that are currently in flight, while still admitting new ones.

        Call it after a change that new writes observe, such as blocking a key range. When the call
        returns, every write that started before the change has finished. The call does not wait
        for ``replication`` or ``bootstrap`` writes.

        Raises ``OperationTimeout`` if an earlier write is still in flight after ``timeout``, and
        ``UnsafeError`` in the ``disabled`` and ``log-only`` modes, which do not track writes.
        """
        self._core.grace(timeout)

    def resign(self, *, timeout: Duration = 10.0) -> None:
        """Drains the gate, then releases the lease acquired by :meth:`hold`.

        Raises ``OperationTimeout``, and keeps the lease, if writes are still in flight after
        ``timeout``.
        """
        self._core.resign(timeout)

    def resign_to(self, node: str, *, timeout: Duration = 10.0) -> None:
        """Like :meth:`resign`, but transfers the lease to ``node``.

        ``node`` must be campaigning for the same lease. Otherwise the call raises
        ``NotFoundError`` without draining. If ``node`` stops campaigning during the drain, the
        call releases the lease instead of transferring it, and raises ``UnavailableError``.
        """
        self._core.resign_to(node, timeout)

    def status(self) -> GateStatus:
        """Returns the gate's status: phase, epoch, remaining time, counters and unsafe options."""
        return _gate_status(json.loads(self._core.status()))

    def close(self) -> None:
        """Shuts the gate down permanently. Its name can then be reused."""
        self._core.close()
        mark_closed(self._node, self)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<tenure.Gate {self.name!r}>"
