"""Shard placement, failover and online migration.

This module extends :mod:`tenure.replica`, which defines the terms group, primary and position. A
*shard* is a numbered subset of the application's keys, and each shard belongs to one group. A
*migration* copies shards from a source group to a target group. It ends with the *cutover*, which
briefly pauses writes to those shards and makes the target their owner.

The application stores and replicates the data by implementing :class:`ShardHost`. Tenure decides
which group owns each shard and which node is the group's primary, and migrates shards while writes
continue::

    with node.shards(host, address="10.0.0.1:6379") as shards:
        ...
        with shards.enter(tenure.shards.key_slot(key)) as permit:
            offset = log.append(key, value, permit.epoch)
            permit.finish_at(offset)
        acknowledge()

See ``docs/guides/shards.md`` for a guide.

Experimental: this API may change in any release.
"""

from __future__ import annotations

import binascii
import dataclasses
import json
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, Literal, NamedTuple, Protocol

from tenure import _core
from tenure._arguments.schedule import EPOCH
from tenure._arguments.settings import node_names
from tenure._base.noncopyable import NonCopyable
from tenure._base.typing import Self, Unpack
from tenure._locks.grant import BaseNode, keep_open, mark_closed
from tenure.enums import CopyOutcome
from tenure.errors import OperationTimeout
from tenure.replica import (
    REPLICA_METHODS,
    Position,
    ReplicaHost,
    ReplicaOptions,
    ReplicaRole,
    ReplicaRunner,
    RouteReplica,
    ShardLocation,
)
from tenure.replica._host import HostRunner, encode_options
from tenure.replica._permits import CopyPermit, GroupPermit
from tenure.shards._status import (
    Explanation,
    MigrationAbort,
    Migrations,
    MigrationStatus,
    PlannedChange,
    RangeStatus,
    ShardPlan,
    ShardRange,
)
from tenure.types import Duration, Key

__all__ = [
    "CopyOutcome",
    "CopyPermit",
    "CopyProgress",
    "Explanation",
    "MigrationAbort",
    "MigrationStatus",
    "Migrations",
    "NodeLoad",
    "PlannedChange",
    "RangeStatus",
    "ReadDecision",
    "RouteGroup",
    "RouteRange",
    "RouteReplica",
    "Routing",
    "ShardCopy",
    "ShardHost",
    "ShardLoad",
    "ShardLocation",
    "ShardOptions",
    "ShardPlan",
    "ShardRange",
    "ShardRead",
    "Shards",
    "key_slot",
]

SLOTS = 16_384
"""Number of hash slots in Redis Cluster."""


class ShardOptions(ReplicaOptions, total=False):
    """Keyword arguments of :meth:`tenure.Node.shards`; see ``docs/guides/shards.md``."""

    weight: int
    max_groups: int | None
    max_ranges: int | None
    copies: int
    pause: Duration
    pause_max: Duration
    abort_after: Duration
    balance: Duration
    balance_weights: Mapping[str, float]
    balance_start: float
    balance_stop: float
    balance_max_migrations: int
    balance_cooldown: int
    balance_cpu: float


@dataclasses.dataclass(frozen=True)
class ShardCopy:
    """A copy of shards from one group to another, as part of a migration."""

    id: int
    """Migration ID. Later migrations have higher IDs."""
    shards: tuple[range, ...]
    """The shards, as contiguous ranges."""
    source: str
    """Source group. This node is its primary."""
    epoch: int
    """This node's epoch.

    Send ``epoch`` and ``id`` with each batch of copied data. The target passes both to
    ``enter_copy()``.
    """
    to: str
    """Target group."""
    target: str
    """Primary of the target group."""
    address: str
    """Address at which the application's clients reach the target."""
    target_epoch: int
    """The target's epoch."""


class CopyProgress(NamedTuple):
    """Progress of a copy."""

    copied: int
    """Amount of existing data copied so far, in any unit. It must increase as the copy proceeds."""
    total: int
    """Estimated total amount of existing data, in the same unit."""
    offset: int | None = None
    """Offset in the source's log up to which the target has confirmed all writes to the shards.

    It is ``None`` until the target has the existing data. The offset must also advance past log
    records that belong to other shards.
    """
    reachable: bool = True
    """Whether the target is reachable."""


class ShardLoad(NamedTuple):
    """Load of a shard."""

    shard: int
    bytes: int
    """Data size in bytes."""
    requests: int
    """Requests per second."""


@dataclasses.dataclass(frozen=True)
class NodeLoad:
    """Load of a node. Unknown values are ``None``."""

    cpu: float | None = None
    """CPU utilization, 0 to 1."""
    p95: float | None = None
    """95th percentile of request latency, in seconds."""
    bytes: int | None = None
    """Total data size in bytes."""
    shards: Sequence[ShardLoad] = ()
    """Load per shard. Include at least the hottest shards."""


class RouteGroup(NamedTuple):
    """A group, in a :class:`Routing`."""

    name: str
    epoch: int | None
    """Epoch of the last promoted primary."""
    primary: RouteReplica | None
    """``None`` if there is no reachable primary."""
    replicas: tuple[RouteReplica, ...]
    """The replicas, including the primary."""


class RouteRange(NamedTuple):
    """A maximal range of shards with one owner, in a :class:`Routing`."""

    shards: range
    group: RouteGroup


class Routing(NamedTuple):
    """A consistent snapshot of the routing table, from :meth:`Shards.routing`."""

    version: int
    """See :meth:`Shards.routing_version`."""
    ranges: tuple[RouteRange, ...]
    """The assigned shards, in ascending order."""
    groups: tuple[RouteGroup, ...]


class ShardRead(NamedTuple):
    """A read that is in progress on a replica, from :meth:`Shards.begin_read`."""

    started_us: int
    level: str


class ReadDecision(NamedTuple):
    """How a replica must handle a read, from :meth:`Shards.may_read`."""

    action: Literal["serve", "wait", "request", "forward"]
    """The action to take.

    - ``serve``: serve the read now.
    - ``wait``: serve it once the replica has applied ``position``.
    - ``request``: send a new read-index request to the primary, or wait for the next response.
    - ``forward``: forward the read to the primary.
    """
    position: Position | None = None


class ShardHost(ReplicaHost, Protocol):
    """The callbacks of a database that also migrates shards between groups.

    The rules of :class:`tenure.replica.ReplicaHost` apply. The calls for one migration never
    overlap, but they may run concurrently with any others. Repeated exceptions in ``copy_begin`` or
    ``copy_poll`` abort the migration.

    The optional method ``load() -> NodeLoad | None`` reports this node's load for rebalancing. It
    is called every 30 s by default, concurrently with other calls.
    """

    def copy_begin(self, copy: ShardCopy) -> None:
        """Starts or resumes copying shards to the target: first the existing data, then new writes.

        The copy must replace any data that the target already has for these shards.
        """

    def copy_poll(self, copy: ShardCopy) -> CopyProgress:
        """Returns the progress of a copy. After an exception, ``copy_begin`` is called again."""

    def copy_finish(self, copy: ShardCopy, offset: int) -> None:
        """Returns once the target has confirmed all writes to the shards up to ``offset``.

        Raise ``AgainError`` until then. Any other exception abandons this cutover attempt.

        The target confirms a batch after ``finish_at`` has returned on the batch's permit. Client
        writes to the shards are paused during the cutover, so send the remaining data immediately.
        """

    def copy_end(self, copy: ShardCopy, outcome: CopyOutcome) -> None:
        """Stops sending, and releases the source's resources for a copy.

        Delete no data here, whatever the outcome. Tenure calls :meth:`drop_shards` on the source or
        the target when that group's copy of the shards must be deleted.
        """

    def drop_shards(self, group: str, shards: tuple[range, ...]) -> None:
        """Deletes the data of shards that the group does not own.

        This method is called on the primary. Write the deletions to the group's log, with a permit
        from :meth:`Shards.enter_group`. During the call, no migration copies data into these
        shards.
        """

    def drop_group(self, group: str) -> None:
        """Deletes all data of a group that no longer has a replica on this node.

        The host has already detached from the group.
        """


SHARD_METHODS = (
    *REPLICA_METHODS,
    "copy_begin",
    "copy_poll",
    "copy_finish",
    "copy_end",
    "drop_shards",
    "drop_group",
)


def _ranges(pairs: list[list[int]]) -> tuple[range, ...]:
    return tuple(range(first, last + 1) for first, last in pairs)


class _ShardRunner(ReplicaRunner):
    """Calls a :class:`ShardHost`."""

    def _dispatch(self, number: int, method: str, arguments: list[Any]) -> None:
        if method.startswith("copy_"):
            arguments[0] = ShardCopy(**{**arguments[0], "shards": _ranges(arguments[0]["shards"])})
        if method == "copy_end":
            arguments[1] = CopyOutcome(arguments[1])
        elif method == "drop_shards":
            arguments[1] = _ranges(arguments[1])
        if method == "copy_poll":
            self.plug.progress(number, *self._call(method, *arguments))
        elif method == "load":
            self._load(number)
        else:
            super()._dispatch(number, method, arguments)

    def _load(self, number: int) -> None:
        load: NodeLoad | None = self._call("load") if hasattr(self._host, "load") else None
        if load is None:
            self.plug.no_load(number)
            return
        p95_us = None if load.p95 is None else round(load.p95 * 1e6)
        self.plug.load(number, load.cpu, p95_us, load.bytes, list(load.shards))


class Shards(NonCopyable):
    """A node's sharding service, from ``node.shards()``. It is thread-safe.

    As a context manager, it calls :meth:`start` on entry if it has a host, and :meth:`close` on
    exit. The methods named after ``tenure shard`` follow the rules of :mod:`tenure.groups`.
    """

    def __init__(self, node: BaseNode, core: _core.Shards, runner: HostRunner | None) -> None:
        self._node = node
        self._core = core
        self._runner = runner
        if runner is not None:
            keep_open(node, self)

    def start(self) -> None:
        """Registers the node and starts calling the host. No callback runs before this call.

        Raises ``MisuseError`` if the service was opened without a host.
        """
        self._core.start()

    def enter(self, shard: int, *others: int) -> GroupPermit:
        """Admits a client's write to shards of one group: ``with shards.enter(shard) as permit:``.

        Store ``permit.epoch`` with the write, and call ``permit.finish_at(offset)`` inside the
        block; see :class:`tenure.replica.GroupPermit`. This method never blocks.

        Name every shard that the request reads or writes, before it reads.

        Raises ``DeniedError`` if the write is rejected. Its ``reason`` is ``away`` if another group
        owns a shard, ``frozen`` during a cutover, ``unknown_shard``, or the reason why the group's
        gate is closed. Call :meth:`redirect` to decide what to do with the request.
        """
        return GroupPermit(self._core, self._core.enter(shard, list(others)), (shard, *others))

    def extend(self, permit: GroupPermit, *shards: int) -> None:
        """Admits further shards of the same group under ``permit``, even during a switchover.

        Raises ``DeniedError`` as :meth:`enter` does, and ``MisuseError`` if the permit has ended.
        """
        # An admitted shard stays writable while it is frozen: its cutover waits for this permit.
        added = [shard for shard in shards if shard not in permit._shards]
        self._core.extend(permit._core, added)
        permit._shards.update(added)

    def enter_all(self, group: str) -> GroupPermit:
        """Admits a client's write to all shards of a group, such as ``FLUSHALL``.

        Raises ``DeniedError``. Its ``reason`` is ``migrating`` while shards migrate from or to the
        group, ``away`` if this node has no replica of it, or the reason why its gate is closed.
        """
        return GroupPermit(self._core, self._core.enter_all(group))

    def enter_group(self, group: str) -> GroupPermit:
        """Admits an internal write to a group, such as the deletions of ``drop_shards``.

        It does not check shard ownership, so never use it for a client's write or for copied data.
        Raises ``NotFoundError`` if this node has no replica of the group, and the same
        exceptions as :meth:`tenure.Gate.write`.
        """
        return GroupPermit(self._core, self._core.enter_group(group))

    def enter_copy(self, migration: int, epoch: int, *, timeout: Duration = 10.0) -> CopyPermit:
        """Admits a batch of copied data, on the target of a migration.

        The arguments are ``id`` and ``epoch`` of the source's :class:`ShardCopy`.

        Raises ``FencedError`` if the sender has been deposed, this node is not the target's
        primary, or the migration has cut over or finished. Raises ``AgainError`` if the batch still
        cannot be written after ``timeout``, and the same exceptions as :meth:`tenure.Gate.write`.
        """
        return CopyPermit(self._core, *self._core.enter_copy(migration, epoch, timeout))

    def confirmed(self, group: str, replica_id: int, position: Position) -> None:
        """Records that a replica has confirmed the log up to ``position``.

        Call it on the primary of a ``sync`` group. See :meth:`tenure.replica.Replica.confirmed`.
        """
        self._core.confirmed(group, replica_id, position)

    def report_unhealthy(self, reason: str) -> None:
        """Reports that this server cannot serve, for example because its disk is full.

        It applies to all its groups. See :meth:`tenure.replica.Replica.report_unhealthy`.
        """
        self._core.report_unhealthy(reason)

    def report_healthy(self) -> None:
        """Withdraws :meth:`report_unhealthy`. It never blocks."""
        self._core.report_healthy()

    def set_persistence(self, persistence: Literal["fsync", "buffered", "none"]) -> None:
        """Declares what this server keeps in a crash.

        See :meth:`tenure.replica.Replica.set_persistence`.
        """
        self._core.set_persistence(persistence)

    def report_link(self, group: str, is_up: bool) -> None:
        """Reports whether the replication link to a group's primary works.

        See :meth:`tenure.replica.Replica.report_link`.
        """
        self._core.report_link(group, is_up)

    def check(self, shard: int) -> int:
        """Checks that this node is the primary that serves a shard, and returns an opaque number.

        Call it before and after a read. If the two numbers are equal, this node served the shard
        throughout the read. Raises the same exceptions as :meth:`enter`.
        """
        return self._core.check(shard)

    def locate(self, shard: int | Key) -> ShardLocation:
        """Returns the primary that serves a shard. :func:`key_slot` maps a key to its shard.

        A server that has rejected a request should use :meth:`redirect` instead. Raises
        ``UnavailableError`` if no group owns the shard or the group has no reachable primary.
        """
        return ShardLocation(*self._core.locate(_shard_number(shard)))

    def redirect(self, shard: int | Key) -> ShardLocation | None:
        """Returns where to send a request that this node has rejected.

        ``None`` means that the request should wait here until the routing changes. The call never
        blocks, and never sends a client back and forth between two nodes. Read the routing version
        before attempting the write, so that no routing change is missed::

            version = shards.routing_version()
            try:
                return write(shard)
            except tenure.DeniedError:
                if primary := shards.redirect(shard):
                    return moved(primary.address)
                shards.wait_routing(version, timeout=1)  # Then try again.

        Raises ``UnavailableError`` if no group owns the shard.
        """
        fields = self._core.redirect(_shard_number(shard))
        return None if fields is None else ShardLocation(*fields)

    def routing(self) -> Routing:
        """Returns the shard ranges and the groups, from this node's copy of the routing table."""
        version, ranges, rows = self._core.routing()
        groups = []
        for name, epoch, primary, members in rows:
            replicas = tuple(RouteReplica(*member) for member in members)
            groups.append(
                RouteGroup(name, epoch, None if primary is None else replicas[primary], replicas)
            )
        owned = (RouteRange(range(first, last + 1), groups[owner]) for first, last, owner in ranges)
        return Routing(version, tuple(owned), tuple(groups))

    def routing_version(self) -> int:
        """Returns a number that increases with every ``routing_changed`` event. It never blocks.

        It is 0 until the routing table has been loaded.
        """
        return self._core.routing_version()

    def wait_routing(self, version: int, *, timeout: Duration | None = None) -> int:
        """Waits until the routing version exceeds ``version``, and returns the current version.

        After ``timeout``, it returns the unchanged version.
        """
        return self._core.wait_routing(version, timeout)

    def begin_read(self, level: str) -> ShardRead:
        """Starts a read on any replica of a shard's group.

        ``level`` is the consistency level:

        - ``strong``: the read sees every write acknowledged before it started.
        - ``bounded_staleness:<seconds>``: it sees every write acknowledged at least that long
          before it started.
        - ``eventual``: it sees whatever the replica has applied.
        """
        return ShardRead(self._core.begin_read(level), level)

    def may_read(self, read: ShardRead, shard: int, applied: Position) -> ReadDecision:
        """Decides whether this replica may serve a read.

        ``applied`` is the position up to which the replica has applied the primary's log. Take the
        read's snapshot before calling this method, or call the method again after the read.
        Otherwise the shard could migrate away and be deleted between the call and the read.
        """
        action, position = self._core.may_read(read.started_us, read.level, shard, applied)
        return ReadDecision(action, None if position is None else Position(*position))

    def read_index_request(self, peer: str) -> bytes:
        """Returns a read-index request for :meth:`read_index_respond` on ``peer``.

        The request asks the primary ``peer`` for its log position, which :meth:`may_read` needs in
        order to decide whether this replica is up to date. Send one every 200 ms over the
        application's own connection, and another when :meth:`may_read` returns ``request``. The
        result is empty if this node replicates no group from ``peer``.
        """
        return self._core.read_index_request(peer)

    def read_index_respond(self, request: bytes) -> bytes:
        """Returns the response to a read-index request, for :meth:`read_index_receive`."""
        return self._core.read_index_respond(request)

    def read_index_receive(self, response: bytes) -> None:
        """Records the primary's response to a read-index request."""
        self._core.read_index_receive(response)

    def closed_time(self, group: str) -> datetime | None:
        """Returns the group's closed timestamp: all writes that started before it have finished.

        The timestamp is measured on the primary's clock, and is intended for multi-version storage.
        Returns ``None`` if the timestamp is unknown.
        """
        closed_ms = self._core.closed_ms(group)
        return None if closed_ms is None else EPOCH + timedelta(milliseconds=closed_ms)

    def role(self, group: str) -> ReplicaRole:
        """Returns the role that the host has in a group now. It never blocks."""
        return ReplicaRole(self._core.role(group))

    def peers(self, group: str) -> list[RouteReplica]:
        """Returns a group's other replicas. It never blocks, and the result may be stale."""
        return [RouteReplica(*fields) for fields in self._core.peers(group)]

    def resign(self, group: str, to: str | None = None, *, timeout: Duration = 30.0) -> str:
        """Switches over a group whose primary is this node. Returns the new primary.

        It needs no ``admin`` permission. See :meth:`tenure.replica.Replica.resign`.
        """
        return self._core.resign(group, to, timeout)

    def define(
        self, number: int = SLOTS, owners: Mapping[str, str] | None = None, *, force: bool = False
    ) -> None:
        """Sets the number of shards, from 1 to 1,048,576, and declares their owners, once.

        ``owners`` names the group that has the data of each shard, such as
        ``{"g1": "0-8191", "g2": "8192-16383"}``. By default, the first group of shard hosts owns
        all shards, even if it is created later. Every later change of owner is a migration.

        If a group has started with data, giving shards to an empty group needs ``force``.
        """
        self._core.define(number, list(dict(owners or {}).items()), force)

    def migrate(self, shards: str, group: str, *, max_pause: Duration | None = None) -> int | None:
        """Starts migrating shards of one group, such as ``"0-4095,5000"``, to ``group``.

        ``max_pause`` limits the write pause of the first cutover attempt; the default is the
        ``pause`` option of the source's primary. Returns the ID of the migration, for :meth:`wait`,
        or ``None`` if no data has to move. Raises ``BusyError`` if a different migration includes
        some of the shards.
        """
        return self._core.migrate(shards, group, max_pause)

    def abort(self, migration: int) -> None:
        """Rolls back a migration. Raises ``MisuseError`` if it has cut over or completed."""
        self._core.abort(migration)

    def wait(self, migration: int | None, *, timeout: Duration | None = None) -> None:
        """Waits until this node sees that a migration has finished.

        Returns at once if ``migration`` is ``None``. Raises the same exceptions as
        :meth:`tenure.groups.Groups.wait`.
        """
        if migration is not None:
            self._core.wait(migration, timeout)

    def balance(self, mode: Literal["on", "off", "now"]) -> None:
        """Turns automatic load balancing ``on`` or ``off``, or runs one round ``now``."""
        self._core.balance(mode)

    def assign(self, shards: str, group: str) -> None:
        """After a forced recovery, assigns shards to the group that has their data.

        Raises ``MisuseError`` if the routing table is not frozen.
        """
        self._core.assign(shards, group)

    def plan(self, *, balance: bool = False, decommission: str | Iterable[str] = ()) -> ShardPlan:
        """Returns what the rebalancer would do. It changes nothing.

        With ``balance``, the plan assumes that automatic balancing is on. With ``decommission``, it
        assumes that these servers are being decommissioned.
        """
        plan: ShardPlan = json.loads(
            self._core.plan(balance, node_names("decommission", decommission))
        )
        return plan

    def explain(self, subject: str | int | None = None) -> list[Explanation]:
        """Explains what groups, servers and migrations are waiting for.

        ``subject`` selects a group or a server by its name, or a migration by its ID.
        """
        explanations: list[Explanation] = json.loads(self._core.explain(subject))
        return explanations

    def ranges(self) -> list[RangeStatus]:
        """Returns the shard ranges, each with its group, primary and the primary's address."""
        ranges: list[RangeStatus] = json.loads(self._core.ranges())
        return ranges

    def migrations(self) -> Migrations:
        """Returns the active migrations (``open``) and the recently finished ones (``ended``)."""
        migrations: Migrations = json.loads(self._core.migrations())
        return migrations

    def close(self, *, timeout: Duration = 5.0) -> None:
        """Shuts down this node's replicas gracefully. No callback runs after this returns.

        Each primary on this node first switches over. See :meth:`tenure.replica.Replica.close`,
        which also describes the errors.
        """
        try:
            self._core.close(timeout)
        except OperationTimeout:
            # The core is closed despite the timeout.
            self._finish_close(timeout)
            raise
        self._finish_close(timeout)

    def _finish_close(self, timeout: Duration) -> None:
        mark_closed(self._node, self)
        self._join_callbacks(timeout)

    def _join_callbacks(self, timeout: Duration) -> None:
        if self._runner is not None:
            self._runner.join(timeout)

    def __enter__(self) -> Self:
        if self._runner is not None:
            self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def open_shards(node: BaseNode, host: object | None, **options: Unpack[ShardOptions]) -> Shards:
    """Implements ``Node.shards``."""
    encoded = encode_options(options, ShardOptions)
    if host is None:
        return Shards(node, node._open.shards(None, encoded), None)
    runner = _ShardRunner(node, host, SHARD_METHODS)
    with runner.opening() as plug:
        return Shards(node, node._open.shards(plug, encoded), runner)


def _shard_number(shard: int | Key) -> int:
    return shard if isinstance(shard, int) else key_slot(shard)


def key_slot(key: Key) -> int:
    """Returns the Redis Cluster hash slot of a key, 0 to 16383.

    If the key has a hash tag (non-empty text within the first pair of braces), only the tag is
    hashed, so keys with the same tag share a slot.

    >>> key_slot("{user7}.name") == key_slot("{user7}.mail")
    True
    """
    data = key.encode() if isinstance(key, str) else key
    begin = data.find(b"{")
    end = data.find(b"}", begin + 1)
    if begin >= 0 and end > begin + 1:
        data = data[begin + 1 : end]
    return binascii.crc_hqx(data, 0) % SLOTS
