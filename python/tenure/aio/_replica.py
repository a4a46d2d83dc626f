"""Replica groups for asyncio.

It wraps :mod:`tenure.replica`, which defines the terms host, group, position and switchover.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import Literal

from tenure._base.deferred import check_not_generator
from tenure._base.noncopyable import NonCopyable
from tenure._base.typing import Self
from tenure._runtime.threads import seconds
from tenure.aio._threads import awaited_on, to_thread, wait_for_event
from tenure.errors import Error
from tenure.replica import (
    REPLICA_METHODS,
    GroupStatus,
    Position,
    ReplicaRole,
    RouteReplica,
    ShardLocation,
    _permits,
)
from tenure.replica import Replica as _SyncReplica
from tenure.types import Duration


class Host:
    """Adapts a host so that the coroutines of its methods run on the current event loop."""

    def __init__(self, host: object) -> None:
        self.modes = getattr(host, "modes", None)
        for name in REPLICA_METHODS:
            if callable(method := getattr(host, name, None)):
                check_not_generator(method)
                setattr(self, name, awaited_on(asyncio.get_running_loop(), method))


class GroupPermit(NonCopyable):
    """Permission for one write to a replica group. Use it with ``with`` or ``async with``.

    Call ``await permit.finish_at(offset)`` inside the block. See
    :class:`tenure.replica.GroupPermit`.
    """

    def __init__(self, permit: _permits.GroupPermit) -> None:
        self._sync = permit

    @property
    def epoch(self) -> int:
        """The epoch to store with the write."""
        return self._sync.epoch

    def precommit(self) -> bool:
        """See :meth:`tenure.replica.GroupPermit.precommit`."""
        return self._sync.precommit()

    def borrow(self) -> _permits.Borrow:
        """Lends the permit for one write. See :meth:`tenure.replica.GroupPermit.borrow`."""
        return self._sync.borrow()

    async def finish_at(
        self, offset: int, *, timeout: Duration = _permits.FINISH_TIMEOUT_S
    ) -> None:
        """Ends the write, and waits until it may be acknowledged. The wait occupies no thread.

        If the call is cancelled, the write must not be acknowledged. See
        :meth:`tenure.replica.GroupPermit.finish_at`.
        """
        await self._finish(_permits.LogAccess(offset, has_written=True), timeout)

    async def finish_observed(
        self, offset: int, *, timeout: Duration = _permits.FINISH_TIMEOUT_S
    ) -> None:
        """Like :meth:`finish_at`, for a request that has itself added nothing to the log.

        See :meth:`tenure.replica.GroupPermit.finish_observed`.
        """
        await self._finish(_permits.LogAccess(offset, has_written=False), timeout)

    async def _finish(self, access: _permits.LogAccess, timeout: Duration) -> None:
        loop, arrived = asyncio.get_running_loop(), asyncio.Event()
        errors: list[Error] = []

        def done(_claim: object, error: Error | None) -> None:
            if error is not None:
                errors.append(error)
            # If the loop is closed, no task is waiting.
            with contextlib.suppress(RuntimeError):
                loop.call_soon_threadsafe(arrived.set)

        if self._sync._submit(access, timeout, done):
            return
        if not await wait_for_event(arrived, seconds(timeout)):
            raise self._sync._timeout_error()
        if errors:
            raise errors.pop()

    def leave(self) -> None:
        """Ends the permit without a verdict. Nothing of the request may be acknowledged."""
        self._sync.leave()

    def storage_failed(self) -> None:
        """Ends a write that storage could not complete.

        See :meth:`tenure.replica.GroupPermit.storage_failed`.
        """
        self._sync.storage_failed()

    def __enter__(self) -> Self:
        self._sync.__enter__()
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self._sync.__exit__(kind)

    async def __aenter__(self) -> Self:
        return self.__enter__()

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self.__exit__(kind)


class Replica(NonCopyable):
    """This node's replica of one group.

    Entering an ``async with`` block calls :meth:`start`, and leaving it calls :meth:`close`.

    Methods that may block are coroutines. The host's methods may be coroutine functions, which run
    on the loop that opened the replica. See :class:`tenure.replica.Replica`.
    """

    def __init__(self, replica: _SyncReplica) -> None:
        self._sync = replica

    @property
    def group(self) -> str:
        """Name of the group."""
        return self._sync.group

    def start(self) -> None:
        """Registers the node and starts calling the host. No callback runs before this."""
        self._sync.start()

    async def wait_registered(self, *, timeout: Duration = 30.0) -> None:
        """Waits until the ledger has registered this replica.

        See :meth:`tenure.replica.Replica.wait_registered`.
        """
        await to_thread(self._sync.wait_registered, timeout=timeout)

    def write(self) -> GroupPermit:
        """Admits a client's write: ``with replica.write() as permit:``.

        The block may contain ``await``. See :meth:`tenure.replica.Replica.write`.
        """
        return GroupPermit(self._sync.write())

    def check(self) -> bool:
        """Returns whether a write would be admitted now. It takes no permit."""
        return self._sync.check()

    def confirmed(self, replica_id: int, position: Position) -> None:
        """Records that a replica has the log up to ``position``.

        Call it on the primary of a ``sync`` group. See :meth:`tenure.replica.Replica.confirmed`.
        """
        self._sync.confirmed(replica_id, position)

    def report_unhealthy(self, reason: str) -> None:
        """Reports that this server cannot serve, for example because its disk is full.

        See :meth:`tenure.replica.Replica.report_unhealthy`.
        """
        self._sync.report_unhealthy(reason)

    def report_healthy(self) -> None:
        """Withdraws :meth:`report_unhealthy`. It never blocks."""
        self._sync.report_healthy()

    def report_link(self, is_up: bool) -> None:
        """Reports whether the replication link to the primary works.

        See :meth:`tenure.replica.Replica.report_link`.
        """
        self._sync.report_link(is_up)

    def set_priority(self, priority: int) -> None:
        """Changes the option ``priority``. It never blocks."""
        self._sync.set_priority(priority)

    def set_persistence(self, persistence: Literal["fsync", "buffered", "none"]) -> None:
        """Declares what this server keeps in a crash.

        See :meth:`tenure.replica.Replica.set_persistence`.
        """
        self._sync.set_persistence(persistence)

    def primary(self) -> ShardLocation | None:
        """Returns the group's primary. See :meth:`tenure.replica.Replica.primary`."""
        return self._sync.primary()

    def role(self) -> ReplicaRole:
        """Returns the role that the host has now. It never blocks."""
        return self._sync.role()

    def peers(self) -> list[RouteReplica]:
        """Returns the group's other replicas. It never blocks, and the result may be stale."""
        return self._sync.peers()

    async def status(self) -> GroupStatus:
        """Returns the group's status. See :meth:`tenure.replica.Replica.status`."""
        return await to_thread(self._sync.status)

    async def resign(self, to: str | None = None, *, timeout: Duration = 30.0) -> str:
        """Switches over to ``to``, or to any in-sync replica. Returns the new primary's name.

        Cancelling the call does not cancel the switchover. See
        :meth:`tenure.replica.Replica.resign`.
        """
        return await to_thread(self._sync.resign, to, timeout=timeout)

    async def close(self, *, timeout: Duration = 5.0) -> None:
        """Shuts down this replica gracefully. No callback runs after this returns.

        See :meth:`tenure.replica.Replica.close`.
        """
        await to_thread(self._sync.close, timeout=timeout)

    async def __aenter__(self) -> Self:
        self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
