"""Administration of replica groups and their servers: ``node.groups`` and ``node.servers``.

The methods have the names of the subcommands of ``tenure group`` and ``tenure server``::

    node.groups.create("orders", ["a", "b", "c"], primary="a")
    node.groups.wait(node.groups.add("orders", "d", replaces="c"))
    node.servers.evacuate("a")
    node.servers.wait("a")

They work on any member or client, and on any thread. Every method but ``watch`` blocks. A client
needs permission to read the replication table, and for changes also ``admin``. A method raises
``NotFoundError`` for an unknown name, ``InvalidArgumentError`` for an invalid one, ``UnsafeError``
if the change would endanger a group, and ``BusyError`` if it conflicts with a migration. A rejected
call changes nothing.

A call that would discard a better copy of the data raises ``UnsafeError``, which shows the
positions of the copies. Pass ``force=True`` to discard that copy.

:mod:`tenure.replica` defines the terms group, primary and in-sync set.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from typing import Any, Literal, NamedTuple, TypedDict, overload

from tenure import _core
from tenure._arguments.help import ALTERABLE_GROUP_SETTINGS, GROUP_SETTINGS, with_options
from tenure._arguments.options import AlterableGroupOptions, GroupOptions, GroupSettings
from tenure._arguments.settings import group_settings, node_names
from tenure._base.noncopyable import NonCopyable
from tenure._base.typing import Unpack
from tenure._locks.grant import BaseNode
from tenure._locks.subscription import subscribe
from tenure.replica import CallbackError, GroupStatus, PositionStatus, RouteReplica, ShardLocation
from tenure.types import Duration
from tenure.watch import BaseWatch

__all__ = [
    "AlterableGroupOptions",
    "GroupChange",
    "GroupOptions",
    "GroupSettings",
    "GroupWatch",
    "Groups",
    "LedgerEvent",
    "ServerStatus",
    "Servers",
]


class ServerStatus(TypedDict):
    """The state of a *server*: a node that has registered to store replicas.

    If the node has several replica hosts, ``address``, ``modes``, ``priority`` and ``position`` are
    those of the first, and ``unhealthy`` and ``has_data`` are set if they apply to any.
    """

    name: str
    rev: int
    """Revision of the replication table at which the server last changed."""
    address: str
    """Address at which the application's clients reach the server."""
    failsafe_address: str | None
    """Address at which other servers request promises; ``None`` without ``failsafe_listen``."""
    exit_detection: Literal["immediate", "on_restart", "off"]
    """Who would notice the exit of the process: a member, its next process, or nobody."""
    state: Literal["active", "evacuating", "decommissioning", "decommissioned"]
    alive: bool
    """Whether the node has a session."""
    modes: list[Literal["sync", "async"]]
    """The modes that the host supports."""
    priority: int
    """The host's ``priority`` option. A server with 0 is never elected."""
    unhealthy: str | None
    """The reason that the host has passed to ``report_unhealthy``; ``None`` if it is healthy."""
    weight: int
    max_groups: int | None
    labels: dict[str, str]
    groups: list[str]
    """The groups in which the server has a replica."""
    primary_of: list[str]
    dropping: list[str]
    """The groups that the server has left, but whose data it has not deleted yet."""
    has_data: bool
    """Whether the server has data that belongs to no group."""
    position: PositionStatus | None
    """The end of the log of a server that is in no group, if it is known."""
    draining: bool
    """Whether the server's process is draining or closing."""
    errors: list[CallbackError]
    process: int
    """Random ID of the registered process. It changes when the server restarts."""


class LedgerEvent(TypedDict):
    """An event of the history. ``docs/operations/monitoring.md`` describes the main fields."""

    number: int
    at_ms: int
    kind: str
    level: Literal["ok", "info", "busy", "warning", "critical"]
    text: str
    name: str | None
    group: str | None
    caller: str | None
    holder: str | None
    token: int | None
    reason: str | None
    more: int
    successor: str | None
    downtime_us: int | None
    max_loss_ms: int | None
    positions: dict[str, str]


class GroupChange(NamedTuple):
    """The state of a group after a change, from :meth:`Groups.watch`."""

    group: str
    primary: ShardLocation | None
    """The primary, which has been promoted; ``None`` if there is none, as during an election."""
    replicas: tuple[RouteReplica, ...]
    """The replicas, including the primary."""
    dropped: bool
    """Whether the group has been dropped, or the client may no longer read it."""


def group_changes(rows: list[Any]) -> list[GroupChange]:
    """Converts the core's tuples."""
    changes = []
    for group, primary, replicas, dropped in rows:
        location = None if primary is None else ShardLocation(*primary)
        servers = tuple(RouteReplica(*replica) for replica in replicas)
        changes.append(GroupChange(group, location, servers, dropped))
    return changes


class GroupWatch(BaseWatch[list[GroupChange]]):
    """An iterator over the changes of groups; see :meth:`Groups.watch`.

    Leaving a ``with`` block closes the watch. Iteration stops when the watch or its node is closed.
    """

    def __init__(self, node: object, core: _core.GroupWatch) -> None:
        super().__init__(node, core, group_changes)


GroupCallback = Callable[[list[GroupChange]], object]


class Groups(NonCopyable):
    """The cluster's replica groups, from ``node.groups``.

    Experimental: except for :meth:`watch`, this API may change in any release.
    """

    def __init__(self, node: BaseNode) -> None:
        # Keeps the node from being garbage-collected.
        self._node = node
        self._core = node._open.groups()

    @overload
    def watch(self, prefix: str = "") -> GroupWatch: ...

    @overload
    def watch(self, prefix: str, on_change: GroupCallback) -> Callable[[], None]: ...

    def watch(
        self, prefix: str = "", on_change: GroupCallback | None = None
    ) -> GroupWatch | Callable[[], None]:
        """Watches the primaries and replicas of the groups whose names start with ``prefix``.

        ``for changes in node.groups.watch("shard-"): ...`` yields lists of :class:`GroupChange`.
        The first has all matching groups that the client may read, even if there are none. Until
        then, nothing is known. Later lists have the groups that have changed, including new and
        dropped ones. The watch may skip states, but returns to an older one only after a recovery
        or a restore. It is a hint for routing: only a gate decides whether a server may write.

        With ``on_change``, calls it with each list, as ``Node.on_event`` does, and returns a
        function that unsubscribes.

        The call does not block, even while the cluster is unavailable. If the client may read no
        matching group, or the members reject it, that is logged, and the iterator raises
        ``ForbiddenError`` or ``RefusedError`` once. The watch stays open and resumes by itself, so
        keep it and iterate again.
        """
        core = self._node._open.watch_groups(prefix)
        if on_change is None:
            return GroupWatch(self._node, core)
        return subscribe(self._node, core, group_changes, on_change)

    @with_options(GROUP_SETTINGS)
    def create(
        self,
        group: str,
        replicas: str | Iterable[str],
        *,
        primary: str | None = None,
        force: bool = False,
        **settings: Unpack[GroupOptions],
    ) -> None:
        """Creates a group from running servers. It does not wait for the first primary.

        ``primary`` names the first primary, whose data replaces that of the other servers. If any
        server has data, no primary is elected until one is named, here or with :meth:`switchover`.

        Raises ``ExistsError`` if the group exists, unless the call repeats the one that created it
        and the group still matches it. Raises ``NotFoundError`` if a server has not registered
        yet, and ``InvalidArgumentError`` if it
        does not support the mode or the lease TTL. Raises ``UnsafeError`` if
        another server has a better copy than ``primary``, unless ``force`` is set.
        """
        self._core.create(
            group, node_names("replicas", replicas), primary, force, group_settings(settings)
        )

    @with_options(ALTERABLE_GROUP_SETTINGS)
    def alter(self, group: str, **settings: Unpack[AlterableGroupOptions]) -> None:
        """Changes the given settings of a group. The others keep their values.

        Raises ``UnsafeError`` if fewer replicas are in sync than a new ``min_in_sync`` requires.
        """
        self._core.alter(group, group_settings(settings))

    def drop(self, group: str, *, force: bool = False) -> None:
        """Deletes a group. Shard hosts delete its data; replica hosts keep theirs.

        Raises ``UnsafeError`` if the group has shards or a migration. Dropping a group that has a
        primary needs ``force``.

        Once a group's failsafe has been armed, its primary may be serving without a lease. Unless
        that primary has closed, the call needs ``force``. It then waits until a server confirms
        that the primary has stopped, or until none of the group's servers has a session.
        """
        self._core.drop(group, force)

    def add(
        self, group: str, node: str, *, replaces: str | None = None, force: bool = False
    ) -> int | None:
        """Starts adding a replica on ``node``, whose data is replaced with the primary's.

        The replica ``replaces`` is removed once the new one is in sync. Returns the ID of the
        migration, for :meth:`wait`, or ``None`` if the change has already been made. Adding a
        server whose log comes from another group needs ``force``.
        """
        return self._core.add(group, node, replaces, force)

    def remove(self, group: str, node: str) -> int | None:
        """Starts removing the replica on ``node``. The result is that of :meth:`add`.

        Raises ``UnsafeError`` if fewer than ``min_in_sync`` in-sync replicas would remain.
        """
        return self._core.remove(group, node)

    def wait(self, migration: int | None, *, timeout: Duration | None = None) -> None:
        """Waits until a migration has finished. Returns at once if ``migration`` is ``None``.

        Raises ``CancelledError`` with the reason if it was rolled back, and ``OperationTimeout``
        with its current step if it is still running after ``timeout``.
        """
        if migration is not None:
            self._core.wait(migration, timeout)

    def switchover(
        self, group: str, to: str | None = None, *, force: bool = False, timeout: Duration = 30.0
    ) -> str:
        """Switches a group over to ``to``, or to any in-sync replica. Returns the new primary.

        No acknowledged write is lost. In a group that has never had a primary, ``to`` names the
        first one, which needs ``force`` if another replica has a better copy.

        Raises ``UnsafeError`` if the group has lost its primary or the successor is not in sync.
        Raises ``CancelledError`` if the successor does not catch up within the group's
        ``switchover_timeout``; the primary then keeps its lease. Raises ``OperationTimeout`` if the
        switchover is still in progress after ``timeout``.
        """
        return self._core.switchover(group, to, force, timeout)

    def failover(
        self, group: str, to: str | None = None, *, force: bool = False, timeout: Duration = 30.0
    ) -> str:
        """Replaces a group's primary without its cooperation. Returns the new primary.

        The election starts once the primary's gate has provably closed. It prefers ``to``, but
        another replica wins if it turns out to be further ahead. An ``async`` group can lose writes
        as in any failover, so try :meth:`switchover` first. A paused group can be failed over too.

        Raises ``UnsafeError`` if no replica can take over within the mode's bound on lost writes,
        or if another replica has a better copy than ``to``; ``force`` accepts that loss. Raises
        ``CancelledError`` if the old primary is elected again, and ``OperationTimeout`` if the
        failover is still in progress after ``timeout``.
        """
        return self._core.failover(group, to, force, timeout)

    def accept_loss(
        self, group: str, node: str | None = None, *, force: bool = False, timeout: Duration = 30.0
    ) -> str:
        """Elects ``node`` in a group whose election is blocked. The writes that it lacks are lost.

        The default is the running replica that is furthest ahead. Naming one that is behind it
        needs ``force``.

        Returns the new primary, which is another replica if the missing data came back first.
        Raises ``UnsafeError`` if the group has a primary or can elect one safely. After an
        ``OperationTimeout``, the choice stays in effect.
        """
        return self._core.accept_loss(group, node, force, timeout)

    def pause(self, group: str) -> None:
        """Suspends a group's automatic failover and repair, until :meth:`resume`.

        The primary is not replaced if it fails, but may resume its role. Switchovers and
        :meth:`failover` still work. Does nothing if the group is already paused.
        """
        self._core.pause(group)

    def resume(self, group: str) -> None:
        """Resumes a group's automatic failover and repair. Does nothing unless it is paused."""
        self._core.resume(group)

    def confirm(self) -> None:
        """After a forced recovery, confirms and unfreezes the replication table."""
        self._core.confirm()

    def status(self, group: str) -> GroupStatus:
        """Returns a group's status. The read is linearizable."""
        status: GroupStatus = json.loads(self._core.status(group))
        return status

    def history(self, group: str, *, limit: int = 50) -> list[LedgerEvent]:
        """Returns a group's last ``limit`` events, oldest first, even if it has been dropped."""
        events: list[LedgerEvent] = json.loads(self._core.history(group, limit))
        return events

    def list(self) -> list[GroupStatus]:
        """Returns the status of all groups, sorted by name."""
        groups: list[GroupStatus] = json.loads(self._core.list())
        return groups


class Servers(NonCopyable):
    """The servers that store replicas, from ``node.servers``.

    Experimental: this API may change in any release.
    """

    def __init__(self, node: BaseNode) -> None:
        # Keeps the node from being garbage-collected.
        self._node = node
        self._core = node._open.servers()

    def evacuate(self, node: str) -> None:
        """Starts moving all primary roles off a server. Call :meth:`wait` before stopping it.

        The server keeps its replicas. Raises ``RefusedError`` if it has been decommissioned.
        """
        self._core.evacuate(node)

    def restore(self, node: str) -> None:
        """Returns an evacuated or decommissioned server to service."""
        self._core.restore(node)

    def decommission(self, nodes: str | Iterable[str]) -> None:
        """Starts moving all replicas off servers. Call :meth:`wait` before stopping each.

        Dead servers can be decommissioned too. Raises ``UnsafeError`` if too few servers would
        remain, or if others are being decommissioned.
        """
        self._core.decommission(node_names("nodes", nodes))

    def wait(self, node: str, *, timeout: Duration | None = None) -> None:
        """Waits until the evacuation or decommission of a server is complete.

        After ``timeout``, the call raises ``OperationTimeout``, which lists the remaining groups
        and why each has not moved. The operation then continues.
        """
        self._core.wait(node, timeout)

    def list(self) -> list[ServerStatus]:
        """Returns the registered servers, sorted by name."""
        servers: list[ServerStatus] = json.loads(self._core.list())
        return servers
