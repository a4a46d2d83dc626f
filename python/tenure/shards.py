"""Shard placement, failover and online migration.

A *shard* is a numbered subset of the application's keys. A replica *group* is a set of nodes that
replicate the same shards, and one of them is its *primary*. A *migration* copies shards from a
source group to a target group. It ends with the *cutover*, which briefly pauses writes to those
shards and makes the target their owner. A *position* is a place in the application's own
replication log, not in the Raft log. The *host* is the application's :class:`ShardHost` object.

The application stores and replicates the data by implementing :class:`ShardHost`. Tenure decides
which replica group owns each shard and which node is the group's primary, and migrates shards while
writes continue::

    shards = node.shards(host, address="10.0.0.1:6379")
    with shards.enter(tenure.shards.key_slot(key)) as permit:
        write(key, value, permit.epoch)

See ``docs/shards.md`` for a guide.
"""

from __future__ import annotations

import binascii
import dataclasses
import json
import logging
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, Literal, NamedTuple, Protocol, TypedDict

from tenure import _core
from tenure._core import Permit
from tenure._grant import BaseNode, keep_open, mark_closed
from tenure._log import log
from tenure._noncopyable import NonCopyable
from tenure._runner import CallRunner
from tenure._schedule import EPOCH
from tenure._settings import milliseconds, unique_fields
from tenure._threads import now
from tenure._typing import Self, Unpack
from tenure.enums import WriteClass
from tenure.errors import Error, LockServiceError, OperationTimeout, UnavailableError
from tenure.types import Duration, Key

__all__ = [
    "CopyProgress",
    "NodeLoad",
    "ReadDecision",
    "ShardCopy",
    "ShardHost",
    "ShardLoad",
    "ShardLocation",
    "ShardOptions",
    "ShardRead",
    "Shards",
    "key_slot",
]

SLOTS = 16_384
"""Number of hash slots in Redis Cluster."""

_DURATIONS = frozenset(
    (
        "abort_after",
        "balance",
        "lag",
        "lead",
        "lease_ttl",
        "pause",
        "pause_max",
        "replace_after",
        "unreachable",
    )
)
"""Options that the core takes in milliseconds, under names that end in ``_ms``."""


class ShardOptions(TypedDict, total=False):
    """Keyword arguments of :meth:`tenure.Node.shards`, which describes them."""

    address: str
    labels: Mapping[str, str]
    weight: int
    max_groups: int
    groups: list[str]
    lease_ttl: Duration
    copies: int
    lag_bytes: int
    pause: Duration
    pause_max: Duration
    abort_after: Duration
    unreachable: Duration
    lag: Duration
    lead: Duration
    replace_after: Duration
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

    Send it and ``id`` with each batch of copied data. The target passes both to ``may_copy()``.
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

    done: int
    """Bytes copied so far."""
    total: int
    """Estimated total bytes to copy."""
    lag: int = 0
    """Bytes that have not reached the target yet."""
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


class ShardLocation(NamedTuple):
    """Where to route requests for a shard."""

    group: str
    """Group that owns the shard."""
    node: str
    """The group's primary."""
    address: str
    """Address at which the application's clients reach the primary."""
    epoch: int
    """The primary's epoch."""


class ShardRead(NamedTuple):
    """A replica read in progress, from :meth:`Shards.begin_read`."""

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
    position: int


class ShardHost(Protocol):
    """Callbacks through which Tenure controls the application's storage and replication.

    Tenure calls them on its own threads, one call at a time per migration and per group.
    ``position`` and ``acked`` may run concurrently with other calls. Callbacks may use the
    :class:`Shards` object but must not close it. They must be idempotent, because they may be
    retried after a crash.

    Raise ``TimeoutError`` to report that the work is not finished; the call is then retried. Other
    exceptions also cause a retry, but repeated failures abort the migration. Exceptions other than
    ``OSError`` and ``tenure.Error`` are logged.

    The optional method ``load() -> NodeLoad | None`` reports this node's load for rebalancing. It
    is called every 30 s by default, concurrently with other calls.
    """

    def follow(self, group: str, primary: str, address: str, epoch: int) -> None:
        """Starts replicating ``group`` from ``primary`` and returns immediately.

        Discard any entries that are not in the primary's log. Reject an epoch lower than the
        highest seen.
        """

    def lead(self, group: str, epoch: int, timeout: float) -> None:
        """Prepares this node to become primary. The group's gate opens when this returns.

        Apply all received entries, and return once every replica in ``shards.acks(group)`` has
        acknowledged them. Any exception other than ``TimeoutError`` causes another replica to be
        elected.
        """

    def position(self, group: str) -> int:
        """Returns the last position in this primary's log. Positions never decrease."""

    def acked(self, group: str, node: str) -> int:
        """Returns the log position that the replica ``node`` has acknowledged to this primary.

        Only the current connection counts: return 0 if it is closed or unresponsive.
        """

    def copy_begin(self, copy: ShardCopy) -> None:
        """Starts or resumes sending shards to the target: existing data first, then new writes.

        It replaces an earlier copy with the same ID. On the target, it overwrites any data that an
        earlier migration left for these shards.
        """

    def copy_poll(self, copy: ShardCopy) -> CopyProgress:
        """Returns the progress of a copy."""

    def copy_finish(self, copy: ShardCopy, position: int, timeout: float) -> None:
        """Waits until the target has all writes up to ``position``.

        Every replica that must acknowledge the target's writes must have them too. Writes to these
        shards are paused during the call.
        """

    def copy_cancel(self, copy: ShardCopy) -> None:
        """Releases the copy's local resources. It is the last call for every copy that started.

        The data on the target is kept.
        """

    def unpark(self, shards: tuple[range, ...]) -> None:
        """Retries the requests that were rejected as ``frozen``.

        The host keeps such requests waiting during a cutover. A retried request is admitted, or
        rejected as ``away`` (another group owns the shard) or as ``frozen`` again. This callback is
        called on every replica of the source group.
        """

    def drop_shards(self, group: str, shards: tuple[range, ...], upto: int) -> None:
        """Deletes the data of shards that the group does not own.

        ``upto`` is a migration ID. Keep any data written by a migration with a greater ID, because
        that migration is moving the shards into this group again.
        """

    def drop_group(self, group: str) -> None:
        """Deletes all data of a group of which this node is no longer a replica."""


METHODS = (
    "follow",
    "lead",
    "position",
    "acked",
    "copy_begin",
    "copy_poll",
    "copy_finish",
    "copy_cancel",
    "unpark",
    "drop_shards",
    "drop_group",
)
"""Methods of a :class:`ShardHost`."""


def _argument(value: Any) -> Any:
    """Converts a JSON argument from the core: shard intervals become ``range`` objects."""
    if isinstance(value, dict):
        return ShardCopy(**{**value, "shards": _argument(value["shards"])})
    if isinstance(value, list):
        return tuple(range(first, last + 1) for first, last in value)
    return value


class HostRunner(CallRunner):
    """Thread pool that calls a :class:`ShardHost`."""

    def __init__(self, host: object) -> None:
        missing = [name for name in METHODS if not callable(getattr(host, name, None))]
        if missing:
            raise TypeError(f"host: missing {', '.join(missing)}")
        self._host = host
        self.plug = _core.ShardPlug()
        super().__init__(self.plug, "tenure-host")

    def _serve(self, number: int, method: str, arguments: str) -> None:
        plug = self.plug
        try:
            if method == "load":
                return self._load(number)
            response = getattr(self._host, method)(*map(_argument, json.loads(arguments)))
            if method in ("position", "acked"):
                plug.position(number, response)
            elif method == "copy_poll":
                plug.progress(number, *response)
            else:
                plug.done(number)
        except Error as error:
            plug.failed(number, error.code, str(error))
        except TimeoutError as error:
            plug.failed(number, OperationTimeout.code, f"{method}: {str(error) or 'not yet'}")
        except OSError as error:
            plug.failed(number, UnavailableError.code, f"{method}: {error!r}")
        except BaseException as error:
            # This thread serves other calls too, so it must survive even sys.exit().
            log(logging.ERROR, "the shard host failed in %s", method, error=error)
            plug.failed(number, LockServiceError.code, f"{method}: {error!r}")

    def _load(self, number: int) -> None:
        measure = getattr(self._host, "load", None)
        load: NodeLoad | None = measure() if measure else None
        if load is None:
            self.plug.no_load(number)
            return
        p95_us = None if load.p95 is None else round(load.p95 * 1e6)
        self.plug.load(number, load.cpu, p95_us, load.bytes, list(load.shards))


def _to_json(fields: Mapping[str, Any], durations: frozenset[str]) -> str:
    """Encodes a command or options as JSON, with durations in milliseconds."""
    pairs = (
        (f"{name}_ms", milliseconds(name, value)) if name in durations else (name, value)
        for name, value in fields.items()
    )
    return json.dumps(unique_fields(pairs))


class Shards(NonCopyable):
    """A node's sharding service, from ``node.shards()``. A context manager that closes it.

    It is thread-safe. :meth:`enter` and :meth:`check` never block.
    """

    def __init__(self, node: BaseNode, core: _core.Shards, runner: HostRunner | None) -> None:
        self._node = node
        self._core = core
        self._runner = runner
        if runner is not None:
            keep_open(node, self)

    def enter(self, shard: int, *others: int) -> Permit:
        """Admits a write to a shard: ``with shards.enter(shard) as permit:``.

        ``others`` are additional shards that the write changes; all must belong to the same group.
        The permit comes from the group's gate; see :meth:`tenure.Gate.write`. Store
        ``permit.epoch`` with the write, and finish the permit once every replica in :meth:`acks`
        has acknowledged it.

        Raises ``DeniedError`` if the write is rejected. Its ``reason`` is ``away`` if another group
        owns the shard (see :meth:`locate`), ``frozen`` during a cutover (wait for the host's
        ``unpark``), ``unknown_shard``, or the reason why the gate is closed.
        """
        return self._core.enter(shard, list(others))

    def enter_group(
        self, group: str, write_class: WriteClass | str = WriteClass.DEFERRABLE
    ) -> Permit:
        """Admits an internal write to a group, such as an incoming batch of a copy.

        Unlike :meth:`enter`, it does not check shard ownership, so the target of a migration can
        write shards that it does not own yet. Raises ``InvalidArgumentError`` if this node is not a
        replica of the group, and the same exceptions as :meth:`tenure.Gate.write`.
        """
        return self._core.enter_group(group, write_class)

    def check(self, shard: int) -> int:
        """Returns a version that stays constant while this node may serve reads of the shard.

        Call it before and after a read. If the versions are equal, this node owned the shard
        throughout. Raises the same exceptions as :meth:`enter`.
        """
        return self._core.check(shard)

    def acks(self, group: str) -> list[str]:
        """Returns the replicas that must acknowledge a write. Call it on the group's primary.

        Call it after the write has a log position, and wait until all returned replicas have
        acknowledged the write. Call it again while waiting, because an unresponsive replica is
        eventually removed from the set. Raises ``UnavailableError`` while too few replicas are in
        sync; no write may be acknowledged then.
        """
        return self._core.acks(group)

    def may_copy(self, migration: int, epoch: int) -> None:
        """Checks, on the target of a copy, that an incoming batch may be written.

        The arguments come from the source's :class:`ShardCopy`. Hold one lock across this call and
        the write of the batch, and take the same lock in the host's ``drop_shards``. Otherwise a
        batch that has passed this check could be written after the shards were deleted.

        Raises ``FencedError`` if the batch is permanently rejected. Raises ``OperationTimeout`` if
        this node has not seen the migration yet; retry in that case.
        """
        self._core.may_copy(migration, epoch)

    def locate(self, shard: int | Key) -> ShardLocation:
        """Returns where to route requests for a shard.

        A key is mapped to a shard by :func:`key_slot`. Raises ``UnavailableError`` if no group owns
        the shard or the group has no reachable primary.
        """
        number = shard if isinstance(shard, int) else key_slot(shard)
        return ShardLocation(*self._core.locate(number))

    def begin_read(self, level: str) -> ShardRead:
        """Starts a read on any replica of a shard's group.

        ``level`` is the consistency level:

        - ``strong``: the read sees every write acknowledged before it started.
        - ``bounded_staleness:<seconds>``: it sees every write acknowledged at least that long
          before it started.
        - ``eventual``: it sees whatever the replica has applied.
        """
        return ShardRead(self._core.begin_read(level), level)

    def may_read(self, read: ShardRead, shard: int, applied: int) -> ReadDecision:
        """Decides whether this replica may serve a read.

        ``applied`` is the position up to which the replica has applied the primary's log.
        """
        return ReadDecision(*self._core.may_read(read.started_us, read.level, shard, applied))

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
        """Returns the group's closed timestamp: no write at or before it is still in flight.

        It is measured on the primary's clock and intended for multi-version storage. Returns
        ``None`` if it is unknown.
        """
        closed_ms = self._core.closed_ms(group)
        return EPOCH + timedelta(milliseconds=closed_ms) if closed_ms else None

    def execute(self, **command: Any) -> int:
        """Executes a shard command: ``shards.execute(migrate="0-4095", to="g4")``.

        ``docs/shards.md`` lists the commands. Returns the ID of the migration that was started, for
        :meth:`wait`, or 0 if there is nothing to wait for.

        Raises ``UnsafeError`` listing what depends on the object to be removed, ``BusyError``
        naming a conflicting migration, ``ConflictError`` if the command has a ``rev`` (expected
        revision) that is no longer current, and ``InvalidArgumentError``.
        """
        return self._core.execute(_to_json(command, frozenset(("pause",))))

    def plan(self, **command: Any) -> dict[str, list[Any]]:
        """Performs a dry run of a command: ``shards.plan(decommission=["n1"])["rejections"]``.

        The result lists the reasons why the command would be rejected (``rejections``), the
        commands that the rebalancer would issue afterwards (``commands``), and explanations
        (``notes``). Without a command, it shows what the rebalancer would do now.
        """
        text = _to_json(command, frozenset(("pause",))) if command else ""
        result: dict[str, list[Any]] = json.loads(self._core.query("plan", text, 0))
        return result

    def define(self, shards: int = SLOTS) -> None:
        """Sets the number of shards. It cannot be changed later."""
        self.execute(define=shards)

    def wait(self, migration: int, *, timeout: Duration | None = None) -> None:
        """Waits until this node sees that a migration has finished.

        Raises ``CancelledError`` with the reason if it was rolled back, and ``OperationTimeout``
        with its current step if it is still running after ``timeout``.
        """
        self._core.wait(migration, timeout)

    def evacuate(self, node: str, *, timeout: Duration | None = 60.0) -> None:
        """Moves all primaries off a node and waits for completion. :meth:`restore` undoes it.

        The node keeps its replicas. Raises ``OperationTimeout`` with the remaining groups and the
        reasons; the evacuation then continues.
        """
        self.execute(evacuate=node)
        self.wait_node(node, timeout=timeout)

    def restore(self, node: str) -> None:
        """Returns a node to service after :meth:`evacuate`."""
        self.execute(restore=node)

    def decommission(self, nodes: str | Iterable[str], *, timeout: Duration | None = None) -> None:
        """Removes nodes permanently, and waits until their replicas have moved to other nodes.

        Dead nodes can be decommissioned too. Raises ``UnsafeError`` with the affected groups, and
        changes nothing, if too few nodes would remain. Raises ``OperationTimeout`` with the
        remaining work; the decommission then continues.
        """
        names = [nodes] if isinstance(nodes, str) else list(nodes)
        self.execute(decommission=names)
        end = None if timeout is None else now() + milliseconds("timeout", timeout) / 1e3
        for name in names:
            self.wait_node(name, timeout=None if end is None else max(0.0, end - now()))

    def wait_node(self, node: str, *, timeout: Duration | None = None) -> None:
        """Waits until the evacuation or decommission of a node is complete.

        Raises ``OperationTimeout`` with the remaining groups and the reasons.
        """
        self._core.wait_node(node, timeout)

    def ranges(self) -> list[dict[str, Any]]:
        """Returns the shard ranges, each with its group, primary and the primary's address."""
        return self._query("ranges")

    def groups(self) -> list[dict[str, Any]]:
        """Returns the groups with their primaries and replicas."""
        return self._query("groups")

    def nodes(self) -> list[dict[str, Any]]:
        """Returns the nodes with their states and groups."""
        return self._query("nodes")

    def migrations(self) -> dict[str, list[dict[str, Any]]]:
        """Returns the active migrations (``open``) and the recently finished ones (``ended``)."""
        result: dict[str, list[dict[str, Any]]] = json.loads(self._core.query("migrations", "", 0))
        return result

    def explain(self, name: str = "", migration: int = 0) -> list[dict[str, Any]]:
        """Explains why operations are blocked. Each reason has a ``subject``.

        ``name`` selects a group or node, and ``migration`` a migration. Without arguments, all
        reasons are returned.
        """
        return self._query("explain", name, migration)

    def close(self, *, timeout: Duration = 5.0) -> None:
        """Closes the gates of all groups, and releases their leases after the last write.

        Waits up to ``timeout`` for running host callbacks.
        """
        self._core.close(timeout)
        mark_closed(self._node, self)
        if self._runner is not None:
            self._runner.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _query(self, kind: str, name: str = "", number: int = 0) -> list[dict[str, Any]]:
        result: list[dict[str, Any]] = json.loads(self._core.query(kind, name, number))
        return result


def open_shards(node: BaseNode, host: object | None, **options: Unpack[ShardOptions]) -> Shards:
    """Implements ``Node.shards``."""
    runner = None if host is None else HostRunner(host)
    try:
        core = node._open.shards(
            None if runner is None else runner.plug, _to_json(options, _DURATIONS)
        )
    except BaseException:
        if runner is not None:
            runner.close()
        raise
    return Shards(node, core, runner)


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
