"""Shards of a database: who keeps them, and how they move from one group of nodes to another.

The program keeps the data and replicates them, as a :class:`ShardHost`. The library decides which
group has a shard and which node leads a group, and moves shards while they are written::

    shards = node.shards(host, address="10.0.0.1:6379")
    with shards.enter(tenure.shards.key_slot(key)) as permit:
        write(key, value, permit.epoch)

``docs/shards.md`` is the guide.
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
from tenure._bound import Bound
from tenure._core import Permit
from tenure._grant import BaseNode, keep_open, mark_closed
from tenure._log import say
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
"""Number of slots of Redis Cluster."""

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
    """Copy of shards from one group to another."""

    id: int
    """Number of the move. Later moves have larger numbers."""
    shards: tuple[range, ...]
    """The shards, in runs."""
    source: str
    """Group that gives the shards. This node leads it."""
    epoch: int
    """Office of this node.

    Send it and ``id`` with each batch: the target passes both to ``may_copy()``.
    """
    to: str
    """Group that gets the shards."""
    target: str
    """Node that leads that group."""
    address: str
    """Address at which clients of the program reach that node."""
    target_epoch: int
    """Office of that node."""


class CopyProgress(NamedTuple):
    """Progress of a copy."""

    done: int
    """Bytes that have been copied."""
    total: int
    """Bytes that are to be copied, as far as the program knows."""
    lag: int = 0
    """Bytes that are not at the target yet."""
    reachable: bool = True
    """Whether the target answers."""


class ShardLoad(NamedTuple):
    """Load of a shard."""

    shard: int
    bytes: int
    """Bytes of its data."""
    requests: int
    """Requests per second."""


@dataclasses.dataclass(frozen=True)
class NodeLoad:
    """Load of a node. ``None`` stands for a value that is not known."""

    cpu: float | None = None
    """Use of its processors, 0 to 1."""
    p95: float | None = None
    """Seconds within which 95 % of the requests are answered."""
    bytes: int | None = None
    """Bytes of all its data."""
    shards: Sequence[ShardLoad] = ()
    """Loads of its shards, at least of the hottest ones."""


class ShardLocation(NamedTuple):
    """Place to which requests for a shard go."""

    group: str
    """Group that has the shard."""
    node: str
    """Node that leads the group."""
    address: str
    """Address at which clients of the program reach that node."""
    epoch: int
    """Office of that node."""


class ShardRead(NamedTuple):
    """A read that has begun at a member, from :meth:`Shards.begin_read`."""

    began_us: int
    level: str


class ReadDecision(NamedTuple):
    """Decision about a read at a member."""

    action: Literal["serve", "wait", "ask", "forward"]
    """What the member has to do.

    - ``serve``: answer now.
    - ``wait``: answer once it has applied ``position``.
    - ``ask``: send a new question to the leader, or wait for the next answer.
    - ``forward``: let the leader answer.
    """
    position: int


class ShardHost(Protocol):
    """Interface of a program that keeps the data of shards.

    The library calls the methods on threads of its own: one call at a time for each move, and one
    for each group. ``position`` and ``acked`` may come beside them. The methods may use the
    :class:`Shards`, but must not close them.

    A ``TimeoutError`` means "not yet": the call comes again. After any other exception it comes
    again too, and after several of them a move is given up. An exception that is neither an
    ``OSError`` nor one of ``tenure`` is logged. A call may come again after a crash, and has to do
    no harm then.

    Optional method: ``load() -> NodeLoad | None`` returns the load of this node, by which shards
    are spread. It is called each 30 s, beside other calls.
    """

    def follow(self, group: str, leader: str, address: str, epoch: int) -> None:
        """Begins to replicate a group from its leader, and returns at once.

        Drops what the leader's log lacks. Refuses offices below the highest one seen.
        """

    def lead(self, group: str, epoch: int, timeout: float) -> None:
        """Prepares to lead. The group's gate opens when this returns.

        Applies everything that was received, and returns once all members of ``shards.acks(group)``
        have confirmed it. With any exception but ``TimeoutError`` another member is elected.
        """

    def position(self, group: str) -> int:
        """Returns the last position of this leader's log. Positions never decrease."""

    def acked(self, group: str, node: str) -> int:
        """Returns the position up to which a member has confirmed this leader's log.

        On its present connection: 0 if that has ended, or is silent.
        """

    def copy_begin(self, copy: ShardCopy) -> None:
        """Begins to send the shards to the target, or resumes: all data, then what is written.

        It takes the place of an earlier copy with the same number. At the target it replaces what
        an earlier move has left of these shards.
        """

    def copy_poll(self, copy: ShardCopy) -> CopyProgress:
        """Returns the progress of a copy."""

    def copy_finish(self, copy: ShardCopy, position: int, timeout: float) -> None:
        """Returns once the target has everything up to ``position``.

        All members that have to confirm the target's writes must have it. Nobody writes these
        shards meanwhile.
        """

    def copy_cancel(self, copy: ShardCopy) -> None:
        """Lets go of what a copy uses here. Every copy that has begun ends with this call.

        The data at the target stay.
        """

    def unpark(self, shards: tuple[range, ...]) -> None:
        """Runs the requests again that were refused as ``frozen``.

        Each finds its shard open, away, or frozen once more. Called on all members of the group
        that gives the shards.
        """

    def drop_shards(self, group: str, shards: tuple[range, ...], upto: int) -> None:
        """Deletes the data of shards that the group does not own.

        What a move with a number above ``upto`` has brought stays.
        """

    def drop_group(self, group: str) -> None:
        """Deletes all data of a group of which this node is no longer a member."""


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
    """Converts an argument of the core: runs of shards become ranges."""
    if isinstance(value, dict):
        return ShardCopy(**{**value, "shards": _argument(value["shards"])})
    if isinstance(value, list):
        return tuple(range(first, last + 1) for first, last in value)
    return value


class HostRunner(CallRunner):
    """Threads that call one host."""

    def __init__(self, host: object) -> None:
        missing = [name for name in METHODS if not callable(getattr(host, name, None))]
        if missing:
            raise TypeError(f"host: it has no {', '.join(missing)}")
        self._host = host
        self.plug = _core.ShardPlug()
        super().__init__(self.plug, "tenure-host")

    def _serve(self, number: int, method: str, arguments: str) -> None:
        plug = self.plug
        try:
            if method == "load":
                return self._load(number)
            answer = getattr(self._host, method)(*map(_argument, json.loads(arguments)))
            if method in ("position", "acked"):
                plug.position(number, answer)
            elif method == "copy_poll":
                plug.progress(number, *answer)
            else:
                plug.done(number)
        except Error as error:
            plug.failed(number, error.code, str(error))
        except TimeoutError as error:
            plug.failed(number, OperationTimeout.code, f"{method}: {error or 'not yet'}")
        except OSError as error:
            plug.failed(number, UnavailableError.code, f"{method}: {error!r}")
        except BaseException as error:
            # Even a sys.exit() in the host must not end this thread, which serves other calls too.
            say(logging.ERROR, "the host of the shards failed in %s", method, error=error)
            plug.failed(number, LockServiceError.code, f"{method}: {error!r}")

    def _load(self, number: int) -> None:
        measure = getattr(self._host, "load", None)
        load: NodeLoad | None = measure() if measure else None
        if load is None:
            self.plug.no_load(number)
            return
        p95_us = None if load.p95 is None else round(load.p95 * 1e6)
        self.plug.load(number, load.cpu, p95_us, load.bytes, list(load.shards))


def _plain(fields: Mapping[str, Any], durations: frozenset[str]) -> str:
    """Returns the JSON of an order or of options, with the durations in milliseconds."""
    pairs = (
        (f"{name}_ms", milliseconds(name, value)) if name in durations else (name, value)
        for name, value in fields.items()
    )
    return json.dumps(unique_fields(pairs))


class Shards(Bound):
    """Shards of a node, made by ``node.shards()``. A context manager that closes them.

    Any thread may use it. :meth:`enter` and :meth:`check` never wait.
    """

    def __init__(self, node: BaseNode, core: _core.Shards, runner: HostRunner | None) -> None:
        self._node = node
        self._core = core
        self._runner = runner
        if runner is not None:
            keep_open(node, self)

    def enter(self, shard: int, *others: int) -> Permit:
        """Lets a write to a shard in: ``with shards.enter(shard) as permit:``.

        ``others`` are further shards that the same write changes. All of them must belong to one
        group. The permit is that of the group's gate, see :meth:`tenure.Gate.write`: finish it once
        every member of :meth:`acks` has the write, and store ``permit.epoch`` with it.

        Raises ``DeniedError`` if the write is not let in. Its ``reason`` is ``away`` if another
        group has the shard (see :meth:`locate`), ``frozen`` while the shard is handed over (wait
        for the host's ``unpark``), ``unknown_shard``, or that of a closed gate.
        """
        return self._core.enter(shard, list(others))

    def enter_group(
        self, group: str, write_class: WriteClass | str = WriteClass.DEFERRABLE
    ) -> Permit:
        """Lets a write of the program itself in, such as a copy that arrives.

        Meant for data of shards that the group does not own. Raises ``InvalidArgumentError`` if
        this node is no member of the group, and the exceptions of :meth:`tenure.Gate.write`.
        """
        return self._core.enter_group(group, write_class)

    def check(self, shard: int) -> int:
        """Returns a number that stays the same while this node may answer reads of the shard.

        Call it before the read and after it: the answer is the owner's if both numbers are equal.
        Raises the exceptions of :meth:`enter`.
        """
        return self._core.check(shard)

    def acks(self, group: str) -> list[str]:
        """Returns the members that have to confirm a write to a group that this node leads.

        Ask once the write has a position in the log, and again until all of them have confirmed it:
        a member that does not answer is excluded. Raises ``UnavailableError`` while too few members
        are in sync: nothing may be acknowledged then.
        """
        return self._core.acks(group)

    def may_copy(self, migration: int, epoch: int) -> None:
        """Checks that a batch of a copy may be written here, at its target.

        Call it under a lock that covers the write of the batch too, and the host's ``drop_shards``.
        The arguments are those of the source's :class:`ShardCopy`. Raises ``FencedError`` if the
        batch is refused for good, and ``OperationTimeout`` if this node has not seen the move yet:
        try again.
        """
        self._core.may_copy(migration, epoch)

    def locate(self, shard: int | Key) -> ShardLocation:
        """Returns the place to which requests for a shard go.

        A key stands for its slot, see :func:`key_slot`. Raises ``UnavailableError`` while no group
        has the shard, or its group has no leader that answers.
        """
        number = shard if isinstance(shard, int) else key_slot(shard)
        return ShardLocation(*self._core.location(number))

    def begin_read(self, level: str) -> ShardRead:
        """Begins a read at a member that need not lead the shard's group.

        ``level`` is ``strong`` (the read sees every write that was acknowledged before it began),
        ``bounded_staleness:<seconds>`` (the same, that long before) or ``eventual`` (it sees what
        the member has).
        """
        return ShardRead(self._core.begin_read(level), level)

    def may_read(self, read: ShardRead, shard: int, applied: int) -> ReadDecision:
        """Decides whether this member may answer a read.

        ``applied`` is the position up to which it has applied the leader's log.
        """
        return ReadDecision(*self._core.may_read(read.began_us, read.level, shard, applied))

    def ask_reads(self, peer: str) -> bytes:
        """Returns a question to the leader ``peer``, for its :meth:`answer_reads`.

        Send it each 200 ms over the program's own connection, and once more for a read that has to
        ask. Empty if this node replicates no group from that leader.
        """
        return self._core.ask_reads(peer)

    def answer_reads(self, question: bytes) -> bytes:
        """Returns the answer to a member's question, for its :meth:`hear_reads`."""
        return self._core.answer_reads(question)

    def hear_reads(self, answer: bytes) -> None:
        """Takes the answer of a leader."""
        self._core.hear_reads(answer)

    def closed_time(self, group: str) -> datetime | None:
        """Returns the time up to which a group has no write in flight, by the leader's clock.

        Meant for versioned data. ``None`` if it is not known.
        """
        closed_ms = self._core.closed_ms(group)
        return EPOCH + timedelta(milliseconds=closed_ms) if closed_ms else None

    def execute(self, **command: Any) -> int:
        """Carries out an order: ``shards.execute(migrate="0-4095", to="g4")``.

        ``docs/shards.md`` lists the orders. Returns the number of the move that has begun, for
        :meth:`wait`; 0 if there is nothing to wait for.

        Raises ``UnsafeError`` with all that depends on what would be taken away, ``BusyError`` with
        the move that is in the way, ``ConflictError`` if a row has changed since the order's
        ``rev``, and ``InvalidArgumentError``.
        """
        return self._core.order(_plain(command, frozenset(("pause",))))

    def plan(self, **command: Any) -> dict[str, list[Any]]:
        """Tries an order without carrying it out: ``shards.plan(decommission=["n1"])["rejections"]``.

        The answer has all that forbids the order (``forbidden``), the orders that the rebalancer
        would give after it (``orders``), and explanations (``notes``). Without an order it has what
        the rebalancer would order now.
        """
        text = _plain(command, frozenset(("pause",))) if command else ""
        found: dict[str, list[Any]] = json.loads(self._core.ask("plan", text, 0))
        return found

    def define(self, shards: int = SLOTS) -> None:
        """Sets the number of shards, once for all."""
        self.execute(define=shards)

    def wait(self, migration: int, *, timeout: Duration | None = None) -> None:
        """Waits until a move has ended, as this node sees it.

        Raises ``CancelledError`` with the reason if it was undone, and ``OperationTimeout`` with
        its step if it has not ended within ``timeout``.
        """
        self._core.wait(migration, timeout)

    def evacuate(self, node: str, *, timeout: Duration | None = 60.0) -> None:
        """Takes a node out of service until :meth:`restore`, and waits until it leads no group.

        The node stays a member of its groups. Raises ``OperationTimeout`` with the groups that are
        left and the reasons; the node goes on draining then.
        """
        self.execute(evacuate=node)
        self.wait_node(node, timeout=timeout)

    def restore(self, node: str) -> None:
        """Takes a node back into service after :meth:`evacuate`."""
        self.execute(restore=node)

    def decommission(self, nodes: str | Iterable[str], *, timeout: Duration | None = None) -> None:
        """Takes nodes out for good, and waits until their memberships have moved to others.

        Nodes that are dead can leave too. Raises ``UnsafeError`` with the groups if too few nodes
        would be left: nothing begins then. Raises ``OperationTimeout`` with what is left; the nodes
        go on leaving then.
        """
        names = [nodes] if isinstance(nodes, str) else list(nodes)
        self.execute(decommission=names)
        end = None if timeout is None else now() + milliseconds("timeout", timeout) / 1e3
        for name in names:
            self.wait_node(name, timeout=None if end is None else max(0.0, end - now()))

    def wait_node(self, node: str, *, timeout: Duration | None = None) -> None:
        """Waits until a node that is drained leads no group, or one that leaves has gone.

        Raises ``OperationTimeout`` with the groups that are left and the reasons.
        """
        self._core.wait_node(node, timeout)

    def ranges(self) -> list[dict[str, Any]]:
        """Returns the shards in runs, each with its group, its leader and the leader's address."""
        return self._ask("ranges")

    def groups(self) -> list[dict[str, Any]]:
        """Returns the groups with their leaders and members."""
        return self._ask("groups")

    def nodes(self) -> list[dict[str, Any]]:
        """Returns the nodes with their states and groups."""
        return self._ask("nodes")

    def migrations(self) -> dict[str, list[dict[str, Any]]]:
        """Returns the moves that are ``open``, and the latest ones that have ``ended``."""
        found: dict[str, list[dict[str, Any]]] = json.loads(self._core.ask("migrations", "", 0))
        return found

    def explain(self, name: str = "", migration: int = 0) -> list[dict[str, Any]]:
        """Returns the reasons why something does not go on, each with what it is ``subject``.

        ``name`` is a group or a node. Without arguments all reasons are returned.
        """
        return self._ask("explain", name, migration)

    def close(self, *, timeout: Duration = 5.0) -> None:
        """Closes the gates of all groups, and gives their offices back after the last write.

        Waits for calls of the host at most ``timeout``.
        """
        self._core.close(timeout)
        mark_closed(self._node, self)
        if self._runner is not None:
            self._runner.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _ask(self, what: str, name: str = "", number: int = 0) -> list[dict[str, Any]]:
        found: list[dict[str, Any]] = json.loads(self._core.ask(what, name, number))
        return found


def make(node: BaseNode, host: object | None, **options: Unpack[ShardOptions]) -> Shards:
    """Opens the shards of a node, for ``Node.shards``."""
    runner = None if host is None else HostRunner(host)
    try:
        core = node._open.shards(
            None if runner is None else runner.plug, _plain(options, _DURATIONS)
        )
    except BaseException:
        if runner is not None:
            runner.close()
        raise
    return Shards(node, core, runner)


def key_slot(key: Key) -> int:
    """Returns the slot of a key, 0 to 16383, as Redis Cluster computes it.

    If the key has a part in braces that is not empty, only the first such part counts, so that keys
    with the same part are in one slot.

    >>> key_slot("{user7}.name") == key_slot("{user7}.mail")
    True
    """
    data = key.encode() if isinstance(key, str) else key
    begin = data.find(b"{")
    end = data.find(b"}", begin + 1)
    if begin >= 0 and end > begin + 1:
        data = data[begin + 1 : end]
    return binascii.crc_hqx(data, 0) % SLOTS
