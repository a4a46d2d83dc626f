"""Automatic failover for a database that replicates its own log.

A *group* is a set of servers, its *replicas*, one of which is the *primary*. A replica's *position*
is the end of the database's own replication log, not of the Raft log. The *in-sync set* contains
the primary and the replicas that keep up with it. The *host* is the application's
:class:`ReplicaHost` object.

Each host reports its position. Tenure elects the replica with the highest position as the primary,
has the others follow it, and admits writes only on the primary::

    with node.replica("orders", host, address="10.0.0.1:6379") as replica:
        ...
        with replica.write() as permit:
            offset = log.append(record, permit.epoch)
            permit.finish_at(offset)
        acknowledge()

An operator creates the group once its replicas are running: ``tenure group create``, or
``node.groups.create("orders", ["a", "b", "c"])``; see :mod:`tenure.groups`.

A ``sync`` group loses no acknowledged write. An ``async`` group loses none in a *switchover* (a
planned change of primary), but a failover can lose the writes of the last ``max_loss_ms``
milliseconds; see :class:`GroupStatus`.

Give every server's node the setting ``failsafe_listen``. The replicas then extend their primary's
lease with *promises*, so that it keeps serving while the Tenure cluster is unavailable. Without
them, writes are rejected until the cluster is back. That is not a demotion: only ``follow`` is.
"""

from __future__ import annotations

import dataclasses
import enum
import json
from collections.abc import Mapping, Sequence
from typing import Any, Final, Literal, NamedTuple, Protocol, TypedDict

from tenure import _core
from tenure._arguments.options import GroupSettings
from tenure._base.noncopyable import NonCopyable
from tenure._base.typing import Self, Unpack
from tenure._locks.grant import BaseNode, keep_open, mark_closed
from tenure.enums import ReplicaRole
from tenure.errors import OperationTimeout
from tenure.replica._host import HostRunner, encode_options
from tenure.replica._permits import Borrow, GroupPermit
from tenure.types import Duration

__all__ = [
    "EMPTY",
    "RESYNCING",
    "UNKNOWN",
    "Borrow",
    "CallbackError",
    "GroupPermit",
    "GroupStatus",
    "HostReport",
    "LossStatus",
    "NoPosition",
    "Position",
    "PositionStatus",
    "Problem",
    "Replica",
    "ReplicaHost",
    "ReplicaOptions",
    "ReplicaRole",
    "ReplicaStatus",
    "RouteReplica",
    "ShardLocation",
    "UnknownOffset",
    "Upstream",
]


class ReplicaOptions(TypedDict, total=False):
    """Keyword arguments of :meth:`tenure.Node.replica`; see ``docs/guides/replica-groups.md``."""

    address: str
    labels: Mapping[str, str]
    priority: int
    callback_timeout: Duration
    unreachable: Duration


class Position(NamedTuple):
    """The end of a log. Positions are ordered by epoch, then by offset."""

    epoch: int
    """Epoch of the primary that wrote the last record; 0 if the record predates the group."""
    offset: int
    """Offset in the host's own unit, such as bytes or records. 0 is an ordinary offset."""


@dataclasses.dataclass(frozen=True)
class HostReport:
    """A :class:`Position` with what else the host knows. ``position`` may return either."""

    position: Position
    """The end of the log."""
    applied: int | None = None
    """The offset up to which the log is applied, if the host stores records before it applies them.

    A planned switchover then waits until its successor can apply the rest in time. The value must
    reach the position's offset without any further record.
    """
    refuses_clients: bool = False
    """Whether the server refuses new clients. That raises an alert, and has no other effect."""


class NoPosition(enum.Enum):
    """Why a replica has no position. The members are also constants of this module."""

    EMPTY = "empty"
    """The replica has no data."""
    RESYNCING = "resyncing"
    """A full resynchronization has started to replace the data, and has not finished.

    Return it at least once for each, even if the resynchronization finishes between two calls.
    """
    UNKNOWN = "unknown"
    """The replica has data, but cannot determine its offset."""


@dataclasses.dataclass(frozen=True)
class UnknownOffset:
    """Like ``UNKNOWN``, but with the epoch, so that foreign or stale data is not elected."""

    epoch: int
    """Epoch of the primary that wrote the last record."""


EMPTY: Final = NoPosition.EMPTY
RESYNCING: Final = NoPosition.RESYNCING
UNKNOWN: Final = NoPosition.UNKNOWN


class Upstream(NamedTuple):
    """The primary that a replica is to follow."""

    node: str
    """Name of the primary's node."""
    address: str
    """The primary's address."""
    replica_id: int
    """Identifies this replica until it is closed, even if its session expires. It is below 2**53.

    In a ``sync`` group, send this ID to the primary, which passes it to :meth:`Replica.confirmed`.
    """


class ShardLocation(NamedTuple):
    """The primary that serves a group or a shard."""

    group: str
    """The group."""
    node: str
    """The group's primary."""
    address: str
    """Address at which the application's clients reach the primary."""
    epoch: int
    """The primary's epoch."""


class RouteReplica(NamedTuple):
    """A replica, as this node's copy of the replication table describes it."""

    node: str
    address: str
    """Address at which the application's clients reach the replica."""
    in_sync: bool
    """Whether the replica may serve reads: it is in sync, and has not restarted since it synced."""
    reachable: bool
    """Whether the node has a session or takes part in failsafe. Except in a watch, gossip must also
    not report it as unreachable."""


class PositionStatus(TypedDict):
    """A :class:`Position` in a status. ``Position(**status)`` converts it."""

    epoch: int
    offset: int


class CallbackError(TypedDict):
    """The last error of one of a host's callbacks."""

    callback: str
    group: str | None
    """The group for which the callback was called."""
    message: str
    is_failing: bool
    """``False`` if the callback has succeeded for that group since the error."""


class Problem(TypedDict):
    """One reason why a group, a server or a migration is unhealthy or waiting."""

    code: Literal[
        "frozen",
        "lease_lost",
        "electing",
        "promoting",
        "missing_reports",
        "behind_floor",
        "needs_first_primary",
        "better_copy",
        "no_eligible_replica",
        "paused",
        "primary_failing",
        "primary_slow",
        "replica_unhealthy",
        "link_down",
        "replica_lagging",
        "replica_not_ready",
        "refusing_clients",
        "replica_out_of_sync",
        "replica_unproven",
        "replica_down",
        "replica_syncing",
        "switching_over",
        "too_few_replicas",
        "callback_failing",
        "unassigned_data",
        "no_successor",
        "decommissioning",
        "registration_rejected",
        "migrating",
        "lease_too_short",
        "clocks_disagree",
        "failsafe_unarmed",
        "failsafe_in_use",
        "dropping",
    ]
    """The kind of problem, for programs. Later releases may add codes."""
    message: str
    """The details, for operators."""
    command: str | None
    """The command that resolves the problem, if any. ``message`` says what it would lose."""


class ReplicaStatus(TypedDict):
    """The state of one replica, in a :class:`GroupStatus`."""

    node: str
    address: str
    state: Literal["primary", "in_sync", "syncing", "unproven", "out_of_sync", "down", "unknown"]
    """A ``syncing`` replica is in the in-sync set, but is empty or resynchronizing.

    The state is ``unknown`` if the replica's position is not known.
    """
    alive: bool
    """Whether the node has a session."""
    unreachable: bool
    """Whether gossip reports the node as unreachable. This hint changes no other field."""
    in_sync: bool
    proven: bool
    """``False`` after a restart, resynchronization or rollback, until the replica catches up."""
    priority: int
    """The host's ``priority`` option. A replica with 0 is never elected."""
    unhealthy: str | None
    """The reason that the host has passed to ``report_unhealthy``; ``None`` if it is healthy."""
    link_down: bool
    """Whether the host reports that its replication link to the primary is down."""
    data: Literal["known", "empty", "resyncing", "unknown", "unreported"]
    """What the replica last reported. If it is ``known``, ``position`` is set."""
    position: PositionStatus | None
    lag_ms: int | None
    """How long the replica has been behind the primary; ``None`` if unknown."""
    lag_offset: int | None
    """The primary's offset minus this replica's offset; ``None`` if unknown."""
    apply_lag_ms: int | None
    """How long the replica has had its oldest unapplied record; ``None`` unless its host says."""
    confirmation_time_us: int | None
    """How long a recent write of a ``sync`` group has waited for the replica, if any has."""
    errors: list[CallbackError]


class LossStatus(TypedDict):
    """A failover that may have lost any number of acknowledged writes."""

    age_ms: int
    """Time since the failover, in milliseconds."""
    reason: str
    """Why the loss has no bound."""


class GroupStatus(GroupSettings):
    """The state of a group. It also has one key for each group setting, such as ``mode``.

    Each position comes from the replica's last report, and is by default up to 1.25 s old.
    """

    name: str
    state: Literal["serving", "failing", "suspended", "promoting", "electing", "blocked", "frozen"]
    """Whether the group has a primary, and if not, why.

    A group is ``failing`` if its primary cannot serve, or cannot acknowledge writes.
    It is ``blocked`` if the reports so far allow no safe election, and ``frozen`` until an
    operator confirms the replication table after a forced recovery. A ``suspended`` primary has
    lost its lease, and resumes unless an election starts first.
    """
    primary: str | None
    """The primary, if one has been promoted and holds the lease or serves on promises."""
    epoch: int | None
    primary_lease_ttl_ms: int | None
    """TTL of the primary's lease. It differs from the setting if that was altered since."""
    failsafe: Literal["off", "unarmed", "armed", "in_use"]
    """Whether the primary can serve without the Tenure cluster.

    It is ``off`` if the group has one replica or a server lacks ``failsafe_listen``, ``unarmed`` if
    a promise is missing or there is no primary, and ``in_use`` while the primary serves on promises
    alone.
    """
    exit_detection: Literal["immediate", "on_restart", "off"] | None
    """Who would notice the exit of the primary's process: a member, its next process, or nobody."""
    floor: PositionStatus | None
    """No replica behind this position is elected automatically."""
    max_loss_ms: int | None
    """Longest time span of writes that can be lost if the primary fails, in milliseconds.

    It is ``None`` before the first promotion.
    """
    last_loss: LossStatus | None
    """The last failover that claimed no bound on its loss."""
    primary_fault: str | None
    """Why the primary cannot serve; ``None`` if it can."""
    paused: bool
    """Whether automatic failover and repair are suspended."""
    successor: str | None
    """Target of the pending switchover."""
    shards: int
    """Number of shards that the group owns."""
    unsafe_options: list[str]
    rev: int
    """Revision of the replication table at which the group last changed."""
    replicas: list[ReplicaStatus]
    """The replicas, including the primary."""
    problems: list[Problem]
    """What keeps the group from being healthy; empty if nothing does."""


class ReplicaHost(Protocol):
    """The callbacks of a database that replicates its own log.

    **A process must start detached**: it neither serves nor accepts records until ``follow`` or
    ``promote`` is called. A host with a single log can ignore the argument ``group``.

    Callbacks run on Tenure's threads, between ``start()`` and ``close()``. For one group,
    ``follow`` and ``promote`` never overlap. ``position`` may run concurrently with any callback.
    Callbacks must be idempotent, because they are retried, and must not call ``close()``.

    Raise ``tenure.errors.AgainError`` for "not yet": the callback is called again within
    milliseconds. Any other exception is logged and shown in the group's status, and the call is
    retried after a backoff. A callback that has not finished within ``callback_timeout`` is treated
    as if it had raised such an exception.
    """

    @property
    def modes(self) -> Sequence[str]:
        """The modes that the host supports, usually a class attribute: ``modes = ("async",)``.

        Include ``"sync"`` only if the host calls :meth:`Replica.confirmed`. The attribute is read
        once, when the replica is opened.
        """

    def position(self, group: str) -> Position | HostReport | UnknownOffset | NoPosition:
        """Returns the end of the local log, or why the replica has no position.

        Offsets must be comparable between the replicas. Store the epoch where clients cannot delete
        it, and replicate it with the log. The position must cover every write that this node has
        acknowledged to a client or confirmed to the primary. If the group's ``persistence`` is
        ``fsync``, the position must cover only what has been persisted.

        This method runs often, at no fixed rate, so it must be cheap. Raise an exception if the
        storage is unusable. A primary is replaced once this method has failed or hung for the
        group's ``failure_timeout``.

        A :class:`tenure.shards.ShardHost` that belongs to no group is called with an empty
        ``group``. By returning ``EMPTY``, such a host allows its local data to be overwritten when
        it joins a group.
        """

    def follow(self, group: str, primary: Upstream | None, epoch: int) -> None:
        """Starts replicating from ``primary``, and discards local records that the primary lacks.

        The method need not wait for the connection. ``epoch`` is that primary's epoch.

        If ``primary`` is ``None``, the host *detaches*: it stops accepting records and stops
        serving them. After that, the position must not change, and the host must not confirm any
        record.
        """

    def promote(self, group: str, epoch: int) -> None:
        """Becomes the primary. The group's gate opens afterwards.

        Stop following, apply everything received, write a record in ``epoch`` without a permit, and
        start serving replicas. From then on, ``position`` must return a position in ``epoch``. Do
        not wait for replicas: their ``follow`` is called only after ``promote`` has returned.

        After any exception but ``AgainError``, this node steps down and another can be elected.
        """


REPLICA_METHODS = ("position", "follow", "promote")


class ReplicaRunner(HostRunner):
    """Calls a :class:`ReplicaHost`."""

    def _dispatch(self, number: int, method: str, arguments: list[Any]) -> None:
        if method == "follow" and arguments[1] is not None:
            arguments[1] = Upstream(*arguments[1])
        result = self._call(method, *arguments)
        if method != "position":
            self.plug.done(number)
        elif isinstance(result, NoPosition):
            self.plug.no_position(number, result.value)
        elif isinstance(result, UnknownOffset):
            self.plug.unknown_offset(number, result.epoch)
        elif isinstance(result, HostReport):
            self.plug.position(number, result.position, result.applied, result.refuses_clients)
        elif isinstance(result, tuple):
            self.plug.position(number, result)
        else:
            raise TypeError(
                "position: expected a Position, a HostReport, an UnknownOffset, EMPTY, RESYNCING "
                f"or UNKNOWN, not {result!r}"
            )


class Replica(NonCopyable):
    """This node's replica of one group, from ``node.replica()``. It is thread-safe.

    As a context manager, it calls :meth:`start` on entry and :meth:`close` on exit.
    """

    def __init__(self, node: BaseNode, core: _core.Replica, runner: HostRunner) -> None:
        self._node = node
        self._core = core
        self._runner = runner
        keep_open(node, self)

    @property
    def group(self) -> str:
        """Name of the group."""
        return self._core.group

    def start(self) -> None:
        """Registers the node and starts calling the host. No callback runs before this call."""
        self._core.start()

    def wait_registered(self, *, timeout: Duration = 30.0) -> None:
        """Waits until the ledger has registered this replica. The group can then be created.

        Raises ``OperationTimeout`` with the cause, such as another process that has this node ID.
        The node keeps trying.
        """
        self._core.wait_registered(timeout)

    def write(self) -> GroupPermit:
        """Admits a client's write: ``with replica.write() as permit:``. It never blocks.

        Store ``permit.epoch`` with the write, and call ``permit.finish_at(offset)`` inside the
        block. Raises ``DeniedError`` unless this node is the primary; see :meth:`primary`.
        """
        return GroupPermit(self._core, self._core.enter())

    def check(self) -> bool:
        """Returns whether a write would be admitted now. It takes no permit."""
        return self._core.is_open()

    def confirmed(self, replica_id: int, position: Position) -> None:
        """Records that a replica has confirmed the log up to ``position``.

        ``replica_id`` comes from the replica's :class:`Upstream`. On the primary of a ``sync``
        group, call this method for every confirmation from a replica. Also call it when a replica
        connects, after verifying that the replica's log is a prefix of the primary's log. The
        ``finish_at`` calls that were waiting for this confirmation then complete.
        """
        self._core.confirmed(replica_id, position)

    def report_unhealthy(self, reason: str) -> None:
        """Reports that this server cannot serve, for example because its disk is full.

        Until :meth:`report_healthy`, the server is not elected. A primary starts a switchover at
        once, and is deposed if that has not succeeded after the group's ``failure_timeout``. The
        status shows ``reason``, truncated if it is long.

        The call never blocks, and is allowed in callbacks and before :meth:`start`. Raises
        ``InvalidArgumentError`` if ``reason`` is empty.
        """
        self._core.report_unhealthy(reason)

    def report_healthy(self) -> None:
        """Withdraws :meth:`report_unhealthy`. It never blocks."""
        self._core.report_healthy()

    def report_link(self, is_up: bool) -> None:
        """Reports whether the replication link to the primary works.

        The report concerns the primary of the latest ``follow``; each ``follow`` and ``promote``
        resets it. The link counts as up during a full resynchronization. A primary that its
        replicas cannot reach for the group's ``failure_timeout`` is replaced.

        Report a broken link as soon as all that was received has been applied, and not before.
        After a proven exit of the primary, an ``async`` election waits for that report.
        Call this from the code that sees the link break, not from ``position`` or a slow timer.

        The call never blocks, is cheap to repeat, and is allowed in callbacks.
        """
        self._core.report_link(is_up)

    def set_priority(self, priority: int) -> None:
        """Changes the option ``priority``. It never blocks."""
        self._core.set_priority(priority)

    def set_persistence(self, persistence: Literal["fsync", "buffered", "none"]) -> None:
        """Declares what this server keeps in a crash. It never blocks.

        The group's ``persistence`` follows the server that keeps the least, unless an operator has
        chosen a value.
        """
        self._core.set_persistence(persistence)

    def primary(self) -> ShardLocation | None:
        """Returns the group's primary, which may be this node, or ``None`` if none is known.

        The result may be stale, so use it only to redirect clients. It never blocks.
        """
        fields = self._core.primary()
        return None if fields is None else ShardLocation(*fields)

    def role(self) -> ReplicaRole:
        """Returns the role that the host has now. It never blocks."""
        return ReplicaRole(self._core.role())

    def peers(self) -> list[RouteReplica]:
        """Returns the group's other replicas. It never blocks, and the result may be stale."""
        return [RouteReplica(*fields) for fields in self._core.peers()]

    def status(self) -> GroupStatus:
        """Returns the group's status, with each replica's position, lag and callback errors.

        Without a quorum, the result is what this server knows locally. Raises ``NotFoundError`` if
        the group has not been created.
        """
        status: GroupStatus = json.loads(self._core.status())
        return status

    def resign(self, to: str | None = None, *, timeout: Duration = 30.0) -> str:
        """Switches over to ``to``, or to any in-sync replica. Returns the new primary's name.

        No acknowledged write is lost. Raises ``NotHolderError`` if this node is not the primary,
        and ``UnsafeError`` if the successor is not in sync. Raises ``CancelledError``, and keeps
        the lease, if the successor does not catch up within ``switchover_timeout``. Raises
        ``OperationTimeout`` if the switchover is still in progress after ``timeout``.
        """
        return self._core.resign(to, timeout)

    def close(self, *, timeout: Duration = 5.0) -> None:
        """Shuts down this replica gracefully. No callback runs after this returns.

        A primary first drains its writes and switches over, so keep serving replicas during the
        call. If no replica catches up within ``timeout``, the primary releases its lease, and only
        a replica that has its last write can be elected. Every host is then detached and asked for
        its final position, so do not hold a lock that the callbacks need. A server that restarts at
        exactly that position is not treated as having crashed.

        Raises ``OperationTimeout`` if this was the primary of an ``async`` group and its last
        writes may be lost, if writes were still in flight, or if a callback is still running after
        a further ``timeout``. The replica is closed all the same.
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
        self._runner.join(timeout)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<tenure.replica.Replica {self.group!r}>"


def open_replica(
    node: BaseNode, group: str, host: object, **options: Unpack[ReplicaOptions]
) -> Replica:
    """Implements ``Node.replica``."""
    runner = ReplicaRunner(node, host, REPLICA_METHODS)
    with runner.opening() as plug:
        core = node._open.replica(group, plug, encode_options(options, ReplicaOptions))
    return Replica(node, core, runner)
