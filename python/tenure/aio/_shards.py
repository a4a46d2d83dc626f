"""Shards for asyncio.

It wraps :mod:`tenure.shards`, which defines the terms host, group, migration and read index.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterable, Mapping
from datetime import datetime
from functools import partial
from typing import Literal

from tenure._arguments.settings import milliseconds
from tenure._base.noncopyable import NonCopyable
from tenure._base.typing import Self
from tenure.aio._grant import on_loop
from tenure.aio._replica import CopyPermit, GroupPermit
from tenure.aio._threads import open_in_thread, to_thread, wait_for_event
from tenure.enums import EventKind
from tenure.node import Node as _SyncNode
from tenure.replica import Position, ReplicaRole, RouteReplica
from tenure.shards import (
    SLOTS,
    Explanation,
    Migrations,
    RangeStatus,
    ReadDecision,
    Routing,
    ShardLocation,
    ShardPlan,
    ShardRead,
)
from tenure.shards import Shards as _SyncShards
from tenure.types import Duration, Event, Key

_CLOSE_CHECK_S = 0.2
"""Interval at which a waiting task checks whether the service has been closed, in seconds."""


class Shards(NonCopyable):
    """A node's sharding service.

    Entering an ``async with`` block calls :meth:`start`, and leaving it calls :meth:`close`.

    Methods that may block are coroutines. The host's methods may be coroutine functions, which run
    on the loop that opened the service. See :class:`tenure.shards.Shards`.
    """

    def __init__(self, node: _SyncNode, shards: _SyncShards) -> None:
        self._node = node
        self._sync = shards

    def start(self) -> None:
        """Registers the node and starts calling the host. No callback runs before this."""
        self._sync.start()

    def enter(self, shard: int, *others: int) -> GroupPermit:
        """Admits a client's write to shards of one group: ``with shards.enter(shard) as permit:``.

        The block may contain ``await``. See :meth:`tenure.shards.Shards.enter`.
        """
        return GroupPermit(self._sync.enter(shard, *others))

    def enter_all(self, group: str) -> GroupPermit:
        """Admits a client's write to all shards of a group, such as ``FLUSHALL``.

        See :meth:`tenure.shards.Shards.enter_all`.
        """
        return GroupPermit(self._sync.enter_all(group))

    def enter_group(self, group: str) -> GroupPermit:
        """Admits an internal write to a group, such as the deletions of ``drop_shards``.

        See :meth:`tenure.shards.Shards.enter_group`.
        """
        return GroupPermit(self._sync.enter_group(group))

    async def enter_copy(
        self, migration: int, epoch: int, *, timeout: Duration = 10.0
    ) -> CopyPermit:
        """Admits a batch of copied data: ``with await shards.enter_copy(id, epoch) as permit:``.

        See :meth:`tenure.shards.Shards.enter_copy`.
        """
        enter = partial(self._sync.enter_copy, migration, epoch, timeout=timeout)
        return CopyPermit(await open_in_thread(enter, lambda permit: permit.leave()))

    def confirmed(self, group: str, replica_id: int, position: Position) -> None:
        """Records that a replica has the log up to ``position``.

        Call it on the primary of a ``sync`` group. See :meth:`tenure.replica.Replica.confirmed`.
        """
        self._sync.confirmed(group, replica_id, position)

    def report_unhealthy(self, reason: str) -> None:
        """Reports that this server cannot serve, for example because its disk is full.

        It applies to all its groups. See :meth:`tenure.replica.Replica.report_unhealthy`.
        """
        self._sync.report_unhealthy(reason)

    def report_healthy(self) -> None:
        """Withdraws :meth:`report_unhealthy`. It never blocks."""
        self._sync.report_healthy()

    def set_persistence(self, persistence: Literal["fsync", "buffered", "none"]) -> None:
        """Declares what this server keeps in a crash.

        See :meth:`tenure.replica.Replica.set_persistence`.
        """
        self._sync.set_persistence(persistence)

    def report_link(self, group: str, is_up: bool) -> None:
        """Reports whether the replication link to a group's primary works.

        See :meth:`tenure.replica.Replica.report_link`.
        """
        self._sync.report_link(group, is_up)

    def check(self, shard: int) -> int:
        """Checks that this node is the primary that serves a shard, and returns an opaque number.

        Call it before and after a read. If the two numbers are equal, this node served the shard
        throughout the read. See :meth:`tenure.shards.Shards.check`.
        """
        return self._sync.check(shard)

    async def locate(self, shard: int | Key) -> ShardLocation:
        """Returns the primary that serves a shard. See :meth:`tenure.shards.Shards.locate`."""
        return await to_thread(self._sync.locate, shard)

    def redirect(self, shard: int | Key) -> ShardLocation | None:
        """Returns where to send a request that this node has rejected.

        If the result is ``None``, delay the request until the routing version changes. See
        :meth:`tenure.shards.Shards.redirect`.
        """
        return self._sync.redirect(shard)

    async def routing(self) -> Routing:
        """Returns the shard ranges and the groups, from this node's copy of the routing table."""
        return await to_thread(self._sync.routing)

    def routing_version(self) -> int:
        """Returns a number that increases with every ``routing_changed`` event."""
        return self._sync.routing_version()

    async def wait_routing(self, version: int, *, timeout: Duration | None = None) -> int:
        """Waits until the routing version exceeds ``version``, and returns the current version.

        The wait occupies no thread. See :meth:`tenure.shards.Shards.wait_routing`.
        """
        loop, changed = asyncio.get_running_loop(), asyncio.Event()
        seconds = math.inf if timeout is None else milliseconds("timeout", timeout) / 1e3
        deadline = loop.time() + seconds

        def wake(event: Event) -> None:
            if event.kind is EventKind.ROUTING_CHANGED:
                changed.set()

        unsubscribe = self._node.on_event(on_loop(loop, wake))
        try:
            while (current := self._sync.wait_routing(version, timeout=0)) <= version:
                if (remaining := deadline - loop.time()) <= 0:
                    break
                await wait_for_event(changed, min(remaining, _CLOSE_CHECK_S))
                changed.clear()
            return current
        finally:
            unsubscribe()

    async def begin_read(self, level: str) -> ShardRead:
        """Starts a read on any replica of a shard's group.

        See :meth:`tenure.shards.Shards.begin_read`.
        """
        return await to_thread(self._sync.begin_read, level)

    async def may_read(self, read: ShardRead, shard: int, applied: Position) -> ReadDecision:
        """Decides whether this replica may serve a read.

        See :meth:`tenure.shards.Shards.may_read`.
        """
        return await to_thread(self._sync.may_read, read, shard, applied)

    async def read_index_request(self, peer: str) -> bytes:
        """Builds a read-index request, which asks the primary ``peer`` for its log position.

        Send the request to ``peer`` over the application's own connection. ``peer`` passes it to
        :meth:`read_index_respond`. See :meth:`tenure.shards.Shards.read_index_request`.
        """
        return await to_thread(self._sync.read_index_request, peer)

    async def read_index_respond(self, request: bytes) -> bytes:
        """Returns the response to a read-index request, for :meth:`read_index_receive`."""
        return await to_thread(self._sync.read_index_respond, request)

    async def read_index_receive(self, response: bytes) -> None:
        """Records the primary's response to a read-index request."""
        await to_thread(self._sync.read_index_receive, response)

    async def closed_time(self, group: str) -> datetime | None:
        """Returns the group's closed timestamp: all writes that started before it have finished.

        See :meth:`tenure.shards.Shards.closed_time`.
        """
        return await to_thread(self._sync.closed_time, group)

    def role(self, group: str) -> ReplicaRole:
        """Returns the role that the host has in a group now. It never blocks."""
        return self._sync.role(group)

    def peers(self, group: str) -> list[RouteReplica]:
        """Returns a group's other replicas. It never blocks, and the result may be stale."""
        return self._sync.peers(group)

    async def resign(self, group: str, to: str | None = None, *, timeout: Duration = 30.0) -> str:
        """Switches over a group whose primary is this node. Returns the new primary.

        Cancelling the call does not cancel the switchover. See
        :meth:`tenure.shards.Shards.resign`.
        """
        return await to_thread(self._sync.resign, group, to, timeout=timeout)

    async def define(
        self, number: int = SLOTS, owners: Mapping[str, str] | None = None, *, force: bool = False
    ) -> None:
        """Sets the number of shards, from 1 to 1,048,576, and declares their owners, once.

        See :meth:`tenure.shards.Shards.define`.
        """
        await to_thread(self._sync.define, number, owners, force=force)

    async def migrate(
        self, shards: str, group: str, *, max_pause: Duration | None = None
    ) -> int | None:
        """Starts migrating shards of one group, such as ``"0-4095,5000"``, to ``group``.

        See :meth:`tenure.shards.Shards.migrate`.
        """
        return await to_thread(self._sync.migrate, shards, group, max_pause=max_pause)

    async def abort(self, migration: int) -> None:
        """Rolls back a migration. Raises ``MisuseError`` if it has cut over or completed."""
        await to_thread(self._sync.abort, migration)

    async def wait(self, migration: int | None, *, timeout: Duration | None = None) -> None:
        """Waits until this node sees that a migration has finished.

        The wait occupies a worker thread. See :meth:`tenure.shards.Shards.wait`.
        """
        await to_thread(self._sync.wait, migration, timeout=timeout)

    async def balance(self, mode: Literal["on", "off", "now"]) -> None:
        """Turns automatic load balancing ``on`` or ``off``, or runs one round ``now``."""
        await to_thread(self._sync.balance, mode)

    async def assign(self, shards: str, group: str) -> None:
        """After a forced recovery, assigns shards to the group that has their data.

        See :meth:`tenure.shards.Shards.assign`.
        """
        await to_thread(self._sync.assign, shards, group)

    async def plan(
        self, *, balance: bool = False, decommission: str | Iterable[str] = ()
    ) -> ShardPlan:
        """Returns what the rebalancer would do. It changes nothing.

        See :meth:`tenure.shards.Shards.plan`.
        """
        return await to_thread(self._sync.plan, balance=balance, decommission=decommission)

    async def explain(self, subject: str | int | None = None) -> list[Explanation]:
        """Explains what groups, servers and migrations are waiting for.

        See :meth:`tenure.shards.Shards.explain`.
        """
        return await to_thread(self._sync.explain, subject)

    async def ranges(self) -> list[RangeStatus]:
        """Returns the shard ranges, each with its group, primary and the primary's address."""
        return await to_thread(self._sync.ranges)

    async def migrations(self) -> Migrations:
        """Returns the active migrations (``open``) and the recently finished ones (``ended``)."""
        return await to_thread(self._sync.migrations)

    async def close(self, *, timeout: Duration = 5.0) -> None:
        """Shuts down this node's replicas gracefully. No callback runs after this returns.

        See :meth:`tenure.shards.Shards.close`.
        """
        await to_thread(self._sync.close, timeout=timeout)

    async def __aenter__(self) -> Self:
        self._sync.__enter__()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
