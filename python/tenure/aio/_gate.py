"""Write gate for asyncio.

It wraps :mod:`tenure.gate`, which defines the terms permit, epoch, campaign and controller.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Callable
from datetime import timedelta
from typing import TypeVar

from tenure._base.noncopyable import NonCopyable
from tenure._base.typing import Self
from tenure.aio._threads import to_thread
from tenure.enums import GateMode, WriteClass
from tenure.errors import ClosedError, PoisonedError
from tenure.gate import Gate as _SyncGate
from tenure.gate import HeartbeatReceiver as _SyncReceiver
from tenure.gate import Permit, SharedGate
from tenure.status import GateStatus
from tenure.types import Duration, HeartbeatReply, Key, Leader, PendingGrant

_T = TypeVar("_T")


async def _wait_in_slices(wait: Callable[..., _T], timeout: Duration | None) -> _T:
    """Calls ``wait`` for up to 0.1 s at a time, until it succeeds or ``timeout`` expires.

    A worker thread cannot be interrupted, so one long wait would keep the thread blocked after the
    caller was cancelled.
    """
    if isinstance(timeout, timedelta):
        timeout = timeout.total_seconds()
    clock = asyncio.get_running_loop().time
    deadline = clock() + (math.inf if timeout is None else timeout)
    while True:
        result = await to_thread(wait, timeout=min(max(deadline - clock(), 0), 0.1))
        if result or clock() >= deadline:
            return result


class HeartbeatReceiver(NonCopyable):
    """Receives the heartbeats of one connection from a controller that sends no nonce.

    A cancelled call counts as a new connection. See :class:`tenure.gate.HeartbeatReceiver`.
    """

    def __init__(self, gate: _SyncGate, name: str | None, may_block: bool) -> None:
        self._gate = gate
        self._name = name
        self._may_block = may_block
        self._sync = gate.heartbeat_receiver(name)

    async def receive(self, primary: str, version: int, *, ttl: Duration) -> None:
        """Applies a heartbeat. See :meth:`tenure.gate.HeartbeatReceiver.receive`."""
        await self._run(lambda receiver: receiver.receive(primary, version, ttl=ttl))

    async def receive_unnamed(self, version: int, *, ttl: Duration) -> None:
        """Like :meth:`receive`, for a protocol that names no primary.

        See :meth:`tenure.gate.HeartbeatReceiver.receive_unnamed`.
        """
        await self._run(lambda receiver: receiver.receive_unnamed(version, ttl=ttl))

    async def _run(self, call: Callable[[_SyncReceiver], None]) -> None:
        if not self._may_block:
            call(self._sync)
            return
        try:
            await to_thread(call, self._sync)
        except asyncio.CancelledError:
            # The thread continues, and could take its nonce after the server has replied.
            with contextlib.suppress(ClosedError, PoisonedError):
                self._sync = self._gate.heartbeat_receiver(self._name)
            raise

    def __repr__(self) -> str:
        return "<tenure.aio.HeartbeatReceiver>"


class Gate(NonCopyable):
    """A write gate. Leaving an ``async with`` block calls :meth:`close`.

    Methods that may block are coroutines. The body of ``with gate.write():`` may contain ``await``.
    See :class:`tenure.Gate`.
    """

    def __init__(self, gate: _SyncGate, may_block: bool) -> None:
        self._sync = gate
        self._may_block = may_block

    @property
    def name(self) -> str:
        """Name of the gate within its node."""
        return self._sync.name

    @property
    def mode(self) -> GateMode:
        """How a closed gate treats writes. The mode can be changed while the gate is in use.

        See :attr:`tenure.Gate.mode`.
        """
        return self._sync.mode

    @mode.setter
    def mode(self, mode: GateMode | str) -> None:
        self._sync.mode = mode

    def write(self, write_class: WriteClass | str = WriteClass.CLIENT) -> Permit:
        """Admits a write: ``with gate.write() as permit:``. See :meth:`tenure.Gate.write`."""
        return self._sync.write(write_class)

    def enter(self, write_class: WriteClass | str = WriteClass.CLIENT) -> Permit:
        """Returns a permit like :meth:`write`, for code that calls ``permit.finish()`` itself.

        See :meth:`tenure.Gate.enter`.
        """
        return self._sync.enter(write_class)

    def check(self) -> bool:
        """Returns whether a write would be admitted now. See :meth:`tenure.Gate.check`."""
        return self._sync.check()

    def require(self) -> int:
        """Returns the epoch under which a write would be admitted now.

        See :meth:`tenure.Gate.require`.
        """
        return self._sync.require()

    def check_epoch(self, epoch: int) -> None:
        """Raises ``FencedError`` if this gate has seen an epoch higher than ``epoch``.

        See :meth:`tenure.Gate.check_epoch`.
        """
        self._sync.check_epoch(epoch)

    def heartbeat_receiver(self, name: str | None = None) -> HeartbeatReceiver:
        """Returns the receiver for a new connection of a controller that sends no nonce.

        See :meth:`tenure.Gate.heartbeat_receiver`.
        """
        return HeartbeatReceiver(self._sync, name, self._may_block)

    async def heartbeat(self, epoch: int, *, ttl: Duration, nonce: int | None) -> HeartbeatReply:
        """Applies a controller's heartbeat, which grants or renews the lease in ``epoch``.

        See :meth:`tenure.Gate.heartbeat`.
        """
        if self._may_block:
            return await to_thread(self._sync.heartbeat, epoch, ttl=ttl, nonce=nonce)
        return self._sync.heartbeat(epoch, ttl=ttl, nonce=nonce)

    def next_nonce(self) -> int:
        """Returns a nonce for the next heartbeat, whose TTL is measured from this call.

        See :meth:`tenure.Gate.next_nonce`.
        """
        return self._sync.next_nonce()

    def ping_watchdog(self) -> None:
        """Reports that the application is alive, for the ``watchdog_timeout_ms`` setting.

        See :meth:`tenure.Gate.ping_watchdog`.
        """
        self._sync.ping_watchdog()

    async def observe(self, epoch: int, holder: str) -> None:
        """Notifies the gate that the node ``holder`` holds the lease in ``epoch``.

        See :meth:`tenure.Gate.observe`.
        """
        await to_thread(self._sync.observe, epoch, holder)

    async def reset(self) -> None:
        """Gives up the lease and closes the gate. Call it when the server becomes a replica.

        See :meth:`tenure.Gate.reset`.
        """
        await to_thread(self._sync.reset)

    async def hold(self, key: Key, *, ttl: Duration | None = None, metadata: Key = b"") -> None:
        """Campaigns for the lease ``key``, a lock in the node's own session.

        See :meth:`tenure.Gate.hold`.
        """
        await to_thread(self._sync.hold, key, ttl=ttl, metadata=metadata)

    async def campaign(self, key: Key, *, ttl: Duration | None = None, metadata: Key = b"") -> None:
        """Like :meth:`hold`, but the application accepts or declines each grant.

        See :meth:`tenure.Gate.campaign`.

        Experimental: this API may change in any release.
        """
        await to_thread(self._sync.campaign, key, ttl=ttl, metadata=metadata)

    async def wait_for_grant(self, *, timeout: Duration | None = None) -> PendingGrant | None:
        """Waits for :meth:`campaign` to win a grant. See :meth:`tenure.Gate.wait_for_grant`.

        Experimental: this API may change in any release.
        """
        return await _wait_in_slices(self._sync.wait_for_grant, timeout)

    async def accept(self, epoch: int, record: Key) -> None:
        """Stores the handover record, then opens the gate. See :meth:`tenure.Gate.accept`.

        Experimental: this API may change in any release.
        """
        await to_thread(self._sync.accept, epoch, record)

    async def decline(self, epoch: int) -> None:
        """Releases the pending grant ``epoch``. See :meth:`tenure.Gate.decline`.

        Experimental: this API may change in any release.
        """
        await to_thread(self._sync.decline, epoch)

    async def record(self) -> bytes:
        """Returns the lease's handover record. See :meth:`tenure.Gate.record`.

        Experimental: this API may change in any release.
        """
        return await to_thread(self._sync.record)

    async def record_of(self, key: Key) -> bytes:
        """Returns the handover record of the lease ``key``. See :meth:`tenure.Gate.record_of`.

        Experimental: this API may change in any release.
        """
        return await to_thread(self._sync.record_of, key)

    async def set_record(self, epoch: int, record: Key) -> None:
        """Replaces the handover record. See :meth:`tenure.Gate.set_record`.

        Experimental: this API may change in any release.
        """
        await to_thread(self._sync.set_record, epoch, record)

    async def preempt(self, record: Key) -> None:
        """Deposes the lease's holder. See :meth:`tenure.Gate.preempt`.

        Experimental: this API may change in any release.
        """
        await to_thread(self._sync.preempt, record)

    async def share(self, shared: SharedGate) -> None:
        """Makes this process the owner of ``shared``, whose workers then use this gate's lease.

        See :meth:`tenure.Gate.share`.

        Experimental: this API may change in any release.
        """
        await to_thread(self._sync.share, shared)

    def leader(self) -> Leader | None:
        """Returns the holder of the lease passed to :meth:`hold`. The holder may be this node.

        See :meth:`tenure.Gate.leader`.
        """
        return self._sync.leader()

    async def drain(self, *, timeout: Duration = 10.0) -> None:
        """Rejects new writes and waits until no writes are in flight.

        If the call is cancelled, the drain continues in the background until ``timeout``. See
        :meth:`tenure.Gate.drain`.
        """
        await to_thread(self._sync.drain, timeout=timeout)

    async def cancel_drain(self) -> None:
        """Cancels a drain that timed out. The gate admits writes again if its lease is valid.

        See :meth:`tenure.Gate.cancel_drain`.
        """
        await to_thread(self._sync.cancel_drain)

    async def wait(self, *, timeout: Duration | None = None) -> bool:
        """Waits until the gate admits writes. See :meth:`tenure.Gate.wait`."""
        return await _wait_in_slices(self._sync.wait, timeout)

    async def grace(self, *, timeout: Duration = 10.0) -> None:
        """Waits for the writes that are currently in flight, while still admitting new ones.

        If the call is cancelled, the wait continues in the background until ``timeout``. See
        :meth:`tenure.Gate.grace`.
        """
        await to_thread(self._sync.grace, timeout=timeout)

    async def resign(self, *, timeout: Duration = 10.0) -> None:
        """Drains the gate, then releases the lease acquired by :meth:`hold`.

        If the call is cancelled, the drain and the release continue in the background until
        ``timeout``. See :meth:`tenure.Gate.resign`.
        """
        await to_thread(self._sync.resign, timeout=timeout)

    async def resign_to(self, node: str, *, timeout: Duration = 10.0) -> None:
        """Like :meth:`resign`, but transfers the lease to ``node``.

        If the call is cancelled, the transfer continues in the background until ``timeout``. See
        :meth:`tenure.Gate.resign_to`.
        """
        await to_thread(self._sync.resign_to, node, timeout=timeout)

    def status(self) -> GateStatus:
        """Returns the gate's status. See :meth:`tenure.Gate.status`."""
        return self._sync.status()

    async def close(self) -> None:
        """Shuts the gate down permanently. See :meth:`tenure.Gate.close`."""
        await to_thread(self._sync.close)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
