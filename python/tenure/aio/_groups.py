"""Administration of replica groups and their servers for asyncio. It wraps :mod:`tenure.groups`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import overload

from tenure import _core
from tenure._arguments.help import ALTERABLE_GROUP_SETTINGS, GROUP_SETTINGS, with_options
from tenure._base.noncopyable import NonCopyable
from tenure._base.typing import Unpack
from tenure.aio._grant import on_loop
from tenure.aio._threads import to_thread, write_in_thread
from tenure.aio._watch import BaseWatch
from tenure.groups import (
    AlterableGroupOptions,
    GroupCallback,
    GroupChange,
    GroupOptions,
    LedgerEvent,
    ServerStatus,
    group_changes,
)
from tenure.groups import Groups as _SyncGroups
from tenure.groups import Servers as _SyncServers
from tenure.replica import GroupStatus
from tenure.types import Duration


class GroupWatch(BaseWatch[list[GroupChange]]):
    """An async iterator over the changes of groups; see :meth:`tenure.groups.Groups.watch`.

    Leaving an ``async with`` block closes the watch. Only one task at a time may wait on it.
    """

    def __init__(self, node: object, core: _core.GroupWatch) -> None:
        super().__init__(node, core, group_changes)


class Groups(NonCopyable):
    """The cluster's replica groups, from ``node.groups``.

    A call that is cancelled may still take effect. See :mod:`tenure.groups`.

    Experimental: except for :meth:`watch`, this API may change in any release.
    """

    def __init__(self, groups: _SyncGroups) -> None:
        self._sync = groups

    @overload
    def watch(self, prefix: str = "") -> GroupWatch: ...

    @overload
    def watch(self, prefix: str, on_change: GroupCallback) -> Callable[[], None]: ...

    def watch(
        self, prefix: str = "", on_change: GroupCallback | None = None
    ) -> GroupWatch | Callable[[], None]:
        """Watches groups: ``async for changes in node.groups.watch("shard-"): ...``.

        ``on_change`` is called on the running loop. See :meth:`tenure.groups.Groups.watch`.
        """
        if on_change is None:
            node = self._sync._node
            return GroupWatch(node, node._open.watch_groups(prefix))
        return self._sync.watch(prefix, on_loop(asyncio.get_running_loop(), on_change))

    @with_options(GROUP_SETTINGS)
    async def create(
        self,
        group: str,
        replicas: str | Iterable[str],
        *,
        primary: str | None = None,
        force: bool = False,
        **settings: Unpack[GroupOptions],
    ) -> None:
        """Creates a group from running servers. It does not wait for the first primary.

        See :meth:`tenure.groups.Groups.create`.
        """
        await write_in_thread(
            (self._sync._node, repr(group)),
            self._sync.create,
            group,
            replicas,
            primary=primary,
            force=force,
            **settings,
        )

    @with_options(ALTERABLE_GROUP_SETTINGS)
    async def alter(self, group: str, **settings: Unpack[AlterableGroupOptions]) -> None:
        """Changes the given settings of a group. The others keep their values.

        See :meth:`tenure.groups.Groups.alter`.
        """
        await write_in_thread((self._sync._node, repr(group)), self._sync.alter, group, **settings)

    async def drop(self, group: str, *, force: bool = False) -> None:
        """Deletes a group. Shard hosts delete its data; replica hosts keep theirs.

        See :meth:`tenure.groups.Groups.drop`.
        """
        await write_in_thread((self._sync._node, repr(group)), self._sync.drop, group, force=force)

    async def add(
        self, group: str, node: str, *, replaces: str | None = None, force: bool = False
    ) -> int | None:
        """Starts adding a replica on ``node``, whose data is replaced with the primary's.

        See :meth:`tenure.groups.Groups.add`.
        """
        return await to_thread(self._sync.add, group, node, replaces=replaces, force=force)

    async def remove(self, group: str, node: str) -> int | None:
        """Starts removing the replica on ``node``. The result is that of :meth:`add`.

        See :meth:`tenure.groups.Groups.remove`.
        """
        return await to_thread(self._sync.remove, group, node)

    async def wait(self, migration: int | None, *, timeout: Duration | None = None) -> None:
        """Waits until a migration has finished. Returns at once if ``migration`` is ``None``.

        The wait occupies a worker thread. See :meth:`tenure.groups.Groups.wait`.
        """
        await to_thread(self._sync.wait, migration, timeout=timeout)

    async def switchover(
        self, group: str, to: str | None = None, *, force: bool = False, timeout: Duration = 30.0
    ) -> str:
        """Switches a group over to ``to``, or to any in-sync replica. Returns the new primary.

        See :meth:`tenure.groups.Groups.switchover`.
        """
        return await to_thread(self._sync.switchover, group, to, force=force, timeout=timeout)

    async def failover(
        self, group: str, to: str | None = None, *, force: bool = False, timeout: Duration = 30.0
    ) -> str:
        """Replaces a group's primary without its cooperation. Returns the new primary.

        See :meth:`tenure.groups.Groups.failover`.
        """
        return await to_thread(self._sync.failover, group, to, force=force, timeout=timeout)

    async def accept_loss(
        self, group: str, node: str | None = None, *, force: bool = False, timeout: Duration = 30.0
    ) -> str:
        """Elects ``node`` in a group whose election is blocked. The writes that it lacks are lost.

        See :meth:`tenure.groups.Groups.accept_loss`.
        """
        return await to_thread(self._sync.accept_loss, group, node, force=force, timeout=timeout)

    async def pause(self, group: str) -> None:
        """Suspends a group's automatic failover and repair, until :meth:`resume`.

        See :meth:`tenure.groups.Groups.pause`.
        """
        await write_in_thread((self._sync._node, repr(group)), self._sync.pause, group)

    async def resume(self, group: str) -> None:
        """Resumes a group's automatic failover and repair. Does nothing unless it is paused."""
        await write_in_thread((self._sync._node, repr(group)), self._sync.resume, group)

    async def confirm(self) -> None:
        """After a forced recovery, confirms and unfreezes the replication table."""
        await to_thread(self._sync.confirm)

    async def status(self, group: str) -> GroupStatus:
        """Returns a group's status. The read is linearizable."""
        return await to_thread(self._sync.status, group)

    async def history(self, group: str, *, limit: int = 50) -> list[LedgerEvent]:
        """Returns a group's last ``limit`` events, oldest first, even if it has been dropped."""
        return await to_thread(self._sync.history, group, limit=limit)

    async def list(self) -> list[GroupStatus]:
        """Returns the status of all groups, sorted by name."""
        return await to_thread(self._sync.list)


class Servers(NonCopyable):
    """The servers that store replicas, from ``node.servers``.

    A call that is cancelled may still take effect. See :mod:`tenure.groups`.

    Experimental: this API may change in any release.
    """

    def __init__(self, servers: _SyncServers) -> None:
        self._sync = servers

    async def evacuate(self, node: str) -> None:
        """Starts moving all primary roles off a server. Call :meth:`wait` before stopping it.

        See :meth:`tenure.groups.Servers.evacuate`.
        """
        await write_in_thread(self._sync._node, self._sync.evacuate, node)

    async def restore(self, node: str) -> None:
        """Returns an evacuated or decommissioned server to service."""
        await write_in_thread(self._sync._node, self._sync.restore, node)

    async def decommission(self, nodes: str | Iterable[str]) -> None:
        """Starts moving all replicas off servers. Call :meth:`wait` before stopping each.

        See :meth:`tenure.groups.Servers.decommission`.
        """
        await write_in_thread(self._sync._node, self._sync.decommission, nodes)

    async def wait(self, node: str, *, timeout: Duration | None = None) -> None:
        """Waits until the evacuation or decommission of a server is complete.

        The wait occupies a worker thread. See :meth:`tenure.groups.Servers.wait`.
        """
        await to_thread(self._sync.wait, node, timeout=timeout)

    async def list(self) -> list[ServerStatus]:
        """Returns the registered servers, sorted by name."""
        return await to_thread(self._sync.list)
