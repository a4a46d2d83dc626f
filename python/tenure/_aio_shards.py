"""Shards for asyncio.

It wraps :mod:`tenure.shards`, which defines the terms host, group, migration and read index.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterable
from datetime import datetime
from typing import Any

from tenure._aio_orchestrator import on_loop
from tenure._aio_threads import to_thread
from tenure._core import Permit
from tenure._noncopyable import NonCopyable
from tenure._typing import Self
from tenure.enums import WriteClass
from tenure.shards import METHODS, SLOTS, ReadDecision, ShardLocation, ShardRead
from tenure.shards import Shards as _SyncShards
from tenure.types import Duration, Key


class Host:
    """Adapts a shard host so that its coroutine methods run on the current event loop."""

    def __init__(self, host: object) -> None:
        for name in (*METHODS, "load"):
            method = getattr(host, name, None)
            if method is not None:
                setattr(
                    self, name, on_loop(method) if inspect.iscoroutinefunction(method) else method
                )


class Shards(NonCopyable):
    """A node's sharding service. An async context manager that closes it.

    Methods that may block are coroutines. The host's methods may be coroutine functions, which run
    on the loop that opened the service. See :class:`tenure.shards.Shards`.
    """

    def __init__(self, shards: _SyncShards) -> None:
        self._sync = shards

    def enter(self, shard: int, *others: int) -> Permit:
        """Admits a write to a shard: ``with shards.enter(shard) as permit:``.

        The block may contain ``await``. See :meth:`tenure.shards.Shards.enter`.
        """
        return self._sync.enter(shard, *others)

    def enter_group(
        self, group: str, write_class: WriteClass | str = WriteClass.DEFERRABLE
    ) -> Permit:
        """Admits an internal write to a group, such as an incoming batch of a copy.

        See :meth:`tenure.shards.Shards.enter_group`.
        """
        return self._sync.enter_group(group, write_class)

    def check(self, shard: int) -> int:
        """Returns a version that stays constant while this node may serve reads of the shard.

        See :meth:`tenure.shards.Shards.check`.
        """
        return self._sync.check(shard)

    def acks(self, group: str) -> list[str]:
        """Returns the replicas that must acknowledge a write. Call it on the group's primary.

        See :meth:`tenure.shards.Shards.acks`.
        """
        return self._sync.acks(group)

    async def may_copy(self, migration: int, epoch: int) -> None:
        """Checks, on the target of a copy, that an incoming batch may be written.

        See :meth:`tenure.shards.Shards.may_copy`.
        """
        await to_thread(self._sync.may_copy, migration, epoch)

    async def locate(self, shard: int | Key) -> ShardLocation:
        """Returns where to route requests for a shard.

        See :meth:`tenure.shards.Shards.locate`.
        """
        return await to_thread(self._sync.locate, shard)

    async def begin_read(self, level: str) -> ShardRead:
        """Starts a read on any replica of a shard's group.

        See :meth:`tenure.shards.Shards.begin_read`.
        """
        return await to_thread(self._sync.begin_read, level)

    async def may_read(self, read: ShardRead, shard: int, applied: int) -> ReadDecision:
        """Decides whether this replica may serve a read.

        See :meth:`tenure.shards.Shards.may_read`.
        """
        return await to_thread(self._sync.may_read, read, shard, applied)

    async def read_index_request(self, peer: str) -> bytes:
        """Returns a read-index request for :meth:`read_index_respond` on ``peer``.

        See :meth:`tenure.shards.Shards.read_index_request`.
        """
        return await to_thread(self._sync.read_index_request, peer)

    async def read_index_respond(self, request: bytes) -> bytes:
        """Returns the response to a read-index request, for :meth:`read_index_receive`."""
        return await to_thread(self._sync.read_index_respond, request)

    async def read_index_receive(self, response: bytes) -> None:
        """Records the primary's response to a read-index request."""
        await to_thread(self._sync.read_index_receive, response)

    async def closed_time(self, group: str) -> datetime | None:
        """Returns the group's closed timestamp: no write at or before it is still in flight.

        See :meth:`tenure.shards.Shards.closed_time`.
        """
        return await to_thread(self._sync.closed_time, group)

    async def execute(self, **command: Any) -> int:
        """Executes a shard command: ``await shards.execute(migrate="0-4095", to="g4")``.

        See :meth:`tenure.shards.Shards.execute`.
        """
        return await to_thread(lambda: self._sync.execute(**command))

    async def plan(self, **command: Any) -> dict[str, list[Any]]:
        """Performs a dry run of a command. See :meth:`tenure.shards.Shards.plan`."""
        return await to_thread(lambda: self._sync.plan(**command))

    async def define(self, shards: int = SLOTS) -> None:
        """Sets the number of shards. It cannot be changed later."""
        await to_thread(self._sync.define, shards)

    async def wait(self, migration: int, *, timeout: Duration | None = None) -> None:
        """Waits until this node sees that a migration has finished.

        The wait occupies a worker thread. See :meth:`tenure.shards.Shards.wait`.
        """
        await to_thread(self._sync.wait, migration, timeout=timeout)

    async def evacuate(self, node: str, *, timeout: Duration | None = 60.0) -> None:
        """Moves all primaries off a node and waits for completion. :meth:`restore` undoes it.

        See :meth:`tenure.shards.Shards.evacuate`.
        """
        await to_thread(self._sync.evacuate, node, timeout=timeout)

    async def restore(self, node: str) -> None:
        """Returns a node to service after :meth:`evacuate`."""
        await to_thread(self._sync.restore, node)

    async def decommission(
        self, nodes: str | Iterable[str], *, timeout: Duration | None = None
    ) -> None:
        """Removes nodes permanently, and waits until their replicas have moved to other nodes.

        See :meth:`tenure.shards.Shards.decommission`.
        """
        await to_thread(self._sync.decommission, nodes, timeout=timeout)

    async def wait_node(self, node: str, *, timeout: Duration | None = None) -> None:
        """Waits until the evacuation or decommission of a node is complete.

        See :meth:`tenure.shards.Shards.wait_node`.
        """
        await to_thread(self._sync.wait_node, node, timeout=timeout)

    async def ranges(self) -> list[dict[str, Any]]:
        """Returns the shard ranges, each with its group, primary and the primary's address."""
        return await to_thread(self._sync.ranges)

    async def groups(self) -> list[dict[str, Any]]:
        """Returns the groups with their primaries and replicas."""
        return await to_thread(self._sync.groups)

    async def nodes(self) -> list[dict[str, Any]]:
        """Returns the nodes with their states and groups."""
        return await to_thread(self._sync.nodes)

    async def migrations(self) -> dict[str, list[dict[str, Any]]]:
        """Returns the active migrations (``open``) and the recently finished ones (``ended``)."""
        return await to_thread(self._sync.migrations)

    async def explain(self, name: str = "", migration: int = 0) -> list[dict[str, Any]]:
        """Explains why operations are blocked. Each reason has a ``subject``.

        See :meth:`tenure.shards.Shards.explain`.
        """
        return await to_thread(self._sync.explain, name, migration)

    async def close(self, *, timeout: Duration = 5.0) -> None:
        """Closes the gates of all groups, and releases their leases after the last write.

        See :meth:`tenure.shards.Shards.close`.
        """
        await to_thread(self._sync.close, timeout=timeout)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
