"""Shards for asyncio."""

from __future__ import annotations

import inspect
from collections.abc import Iterable
from datetime import datetime
from typing import Any

from tenure._aio_orchestrator import on_loop
from tenure._aio_threads import to_thread
from tenure._bound import Bound
from tenure._core import Permit
from tenure._typing import Self
from tenure.enums import WriteClass
from tenure.shards import METHODS, SLOTS, ReadDecision, ShardLocation, ShardRead
from tenure.shards import Shards as _SyncShards
from tenure.types import Duration, Key


class Host:
    """Host whose coroutine functions run on the loop that was running when this was made."""

    def __init__(self, host: object) -> None:
        for name in (*METHODS, "load"):
            method = getattr(host, name, None)
            if method is not None:
                setattr(
                    self, name, on_loop(method) if inspect.iscoroutinefunction(method) else method
                )


class Shards(Bound):
    """Shards of a node. An async context manager that closes them.

    Methods that never wait are plain, the others awaitable. The methods of the host may be
    coroutine functions: they run on the loop that was running when the shards were opened. See
    :class:`tenure.shards.Shards`.
    """

    def __init__(self, shards: _SyncShards) -> None:
        self._sync = shards

    def enter(self, shard: int, *others: int) -> Permit:
        """Lets a write to a shard in: ``with shards.enter(shard) as permit:``.

        The block may contain ``await``. See :meth:`tenure.shards.Shards.enter`.
        """
        return self._sync.enter(shard, *others)

    def enter_group(
        self, group: str, write_class: WriteClass | str = WriteClass.DEFERRABLE
    ) -> Permit:
        """Lets a write of the program itself in, such as a copy that arrives.

        See :meth:`tenure.shards.Shards.enter_group`.
        """
        return self._sync.enter_group(group, write_class)

    def check(self, shard: int) -> int:
        """Returns a number that stays the same while this node may answer reads of the shard.

        See :meth:`tenure.shards.Shards.check`.
        """
        return self._sync.check(shard)

    def acks(self, group: str) -> list[str]:
        """Returns the members that have to confirm a write to a group that this node leads.

        See :meth:`tenure.shards.Shards.acks`.
        """
        return self._sync.acks(group)

    async def may_copy(self, migration: int, epoch: int) -> None:
        """Checks that a batch of a copy may be written here, at its target.

        See :meth:`tenure.shards.Shards.may_copy`.
        """
        await to_thread(self._sync.may_copy, migration, epoch)

    async def locate(self, shard: int | Key) -> ShardLocation:
        """Returns the place to which requests for a shard go.

        See :meth:`tenure.shards.Shards.locate`.
        """
        return await to_thread(self._sync.locate, shard)

    async def begin_read(self, level: str) -> ShardRead:
        """Begins a read at a member that need not lead the shard's group.

        See :meth:`tenure.shards.Shards.begin_read`.
        """
        return await to_thread(self._sync.begin_read, level)

    async def may_read(self, read: ShardRead, shard: int, applied: int) -> ReadDecision:
        """Decides whether this member may answer a read.

        See :meth:`tenure.shards.Shards.may_read`.
        """
        return await to_thread(self._sync.may_read, read, shard, applied)

    async def ask_reads(self, peer: str) -> bytes:
        """Returns a question to the leader ``peer``, for its :meth:`answer_reads`.

        See :meth:`tenure.shards.Shards.ask_reads`.
        """
        return await to_thread(self._sync.ask_reads, peer)

    async def answer_reads(self, question: bytes) -> bytes:
        """Returns the answer to a member's question, for its :meth:`hear_reads`."""
        return await to_thread(self._sync.answer_reads, question)

    async def hear_reads(self, answer: bytes) -> None:
        """Takes the answer of a leader."""
        await to_thread(self._sync.hear_reads, answer)

    async def closed_time(self, group: str) -> datetime | None:
        """Returns the time up to which a group has no write in flight, by the leader's clock.

        See :meth:`tenure.shards.Shards.closed_time`.
        """
        return await to_thread(self._sync.closed_time, group)

    async def execute(self, **command: Any) -> int:
        """Carries out an order: ``await shards.execute(migrate="0-4095", to="g4")``.

        See :meth:`tenure.shards.Shards.execute`.
        """
        return await to_thread(lambda: self._sync.execute(**command))

    async def plan(self, **command: Any) -> dict[str, list[Any]]:
        """Tries an order without carrying it out. See :meth:`tenure.shards.Shards.plan`."""
        return await to_thread(lambda: self._sync.plan(**command))

    async def define(self, shards: int = SLOTS) -> None:
        """Sets the number of shards, once for all."""
        await to_thread(self._sync.define, shards)

    async def wait(self, migration: int, *, timeout: Duration | None = None) -> None:
        """Waits until a move has ended, as this node sees it.

        The wait takes a worker thread. See :meth:`tenure.shards.Shards.wait`.
        """
        await to_thread(self._sync.wait, migration, timeout=timeout)

    async def evacuate(self, node: str, *, timeout: Duration | None = 60.0) -> None:
        """Takes a node out of service until :meth:`restore`, and waits until it leads no group.

        See :meth:`tenure.shards.Shards.evacuate`.
        """
        await to_thread(self._sync.evacuate, node, timeout=timeout)

    async def restore(self, node: str) -> None:
        """Takes a node back into service after :meth:`evacuate`."""
        await to_thread(self._sync.restore, node)

    async def decommission(
        self, nodes: str | Iterable[str], *, timeout: Duration | None = None
    ) -> None:
        """Takes nodes out for good, and waits until their memberships have moved to others.

        See :meth:`tenure.shards.Shards.decommission`.
        """
        await to_thread(self._sync.decommission, nodes, timeout=timeout)

    async def wait_node(self, node: str, *, timeout: Duration | None = None) -> None:
        """Waits until a node that is drained leads no group, or one that leaves has gone.

        See :meth:`tenure.shards.Shards.wait_node`.
        """
        await to_thread(self._sync.wait_node, node, timeout=timeout)

    async def ranges(self) -> list[dict[str, Any]]:
        """Returns the shards in runs, each with its group, its leader and the leader's address."""
        return await to_thread(self._sync.ranges)

    async def groups(self) -> list[dict[str, Any]]:
        """Returns the groups with their leaders and members."""
        return await to_thread(self._sync.groups)

    async def nodes(self) -> list[dict[str, Any]]:
        """Returns the nodes with their states and groups."""
        return await to_thread(self._sync.nodes)

    async def migrations(self) -> dict[str, list[dict[str, Any]]]:
        """Returns the moves that are ``open``, and the latest ones that have ``ended``."""
        return await to_thread(self._sync.migrations)

    async def explain(self, name: str = "", migration: int = 0) -> list[dict[str, Any]]:
        """Returns the reasons why something does not go on, each with what it is ``subject``.

        See :meth:`tenure.shards.Shards.explain`.
        """
        return await to_thread(self._sync.explain, name, migration)

    async def close(self, *, timeout: Duration = 5.0) -> None:
        """Closes the gates of all groups, and gives their offices back after the last write.

        See :meth:`tenure.shards.Shards.close`.
        """
        await to_thread(self._sync.close, timeout=timeout)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
