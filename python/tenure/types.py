"""Types of arguments and results: keys, durations, options, holders, events."""

from __future__ import annotations

import dataclasses
from datetime import datetime, timedelta
from typing import Literal, TypedDict, Union

from tenure.enums import (
    DenialReason,
    EventKind,
    HeartbeatRejection,
    LockMode,
    LossReason,
    PeerState,
)

Key = Union[str, bytes]
"""Name of a lock, 1 to 1024 bytes.

A ``str`` stands for its UTF-8 bytes: ``"k"`` and ``b"k"`` name the same lock.
"""

Duration = Union[float, timedelta]
"""Duration in seconds, or a ``timedelta``."""

DEFAULT_TTL = 10.0
"""Default ttl of a grant, in seconds: how long the grant outlives its last renewal."""

GossipKeyAction = Literal["install", "use", "remove", "rotate"]


class LockOptions(TypedDict, total=False):
    """Keyword arguments of the methods that acquire a lock; see :meth:`tenure.Node.acquire`."""

    mode: LockMode | str
    units: int
    limit: int
    renew: Literal["auto", "manual"]
    lock_delay: Duration
    reentrant: bool
    metadata: Key


def _convert(record: object, field: str, enum: type[str]) -> None:
    """Converts a field of a frozen dataclass from the extension's string to an enum member."""
    value = getattr(record, field)
    if value is not None:
        object.__setattr__(record, field, enum(value))


@dataclasses.dataclass(frozen=True)
class Holder:
    """Holder of a lock. Times are seconds on the ledger's clock at the moment of the answer."""

    node: str
    """Name of the holder's session. For a node's own session it is the node id."""
    session: int
    token: int
    remaining: float
    """Seconds until the grant ends unless it is renewed."""
    held_for: float
    mode: LockMode
    units: int
    """Number of units taken of a semaphore. 1 for other modes."""
    limit: int
    """Number of units that the lock has.

    1 for an exclusive lock, 0 (no limit) for a shared one.
    """
    metadata: bytes
    waiters: int
    """Number of sessions that wait for the lock."""

    def __post_init__(self) -> None:
        _convert(self, "mode", LockMode)


@dataclasses.dataclass(frozen=True)
class Waiter:
    """A session that waits for a lock."""

    node: str
    """Name of the waiting session. For a node's own session it is the node id."""
    session: int
    waited: float
    """Seconds waited so far, on the ledger's clock."""
    mode: LockMode
    units: int
    limit: int
    metadata: bytes

    def __post_init__(self) -> None:
        _convert(self, "mode", LockMode)


@dataclasses.dataclass(frozen=True)
class Contenders:
    """Holders and waiters of a lock."""

    holders: tuple[Holder, ...]
    """Holders in the order of their tokens."""
    waiters: tuple[Waiter, ...]
    """Waiters in the order in which they will be served."""
    delay: float
    """Seconds left of the lock-delay. 0 if there is none."""


@dataclasses.dataclass(frozen=True)
class LocalHolder:
    """Holder of a lock as one node knows it. The answer may be old."""

    holder: Holder | None
    applied: int
    """Index of the last log entry that the node has applied. 0 for a node in memory."""
    age: float
    """Age of the answer in seconds, at most. 0 for a node that is not part of a cluster."""


@dataclasses.dataclass(frozen=True)
class LockState:
    """State of a lock as a watch reports it. With several holders it names the first by token."""

    key: bytes
    held: bool
    """``False`` if the lock is free or in its lock-delay. The fields below are empty then."""
    node: str = ""
    """Name of the holder's session."""
    session: int = 0
    token: int = 0
    metadata: bytes = b""
    holders: int = 0
    """Number of holders of a shared lock or a semaphore."""


@dataclasses.dataclass(frozen=True)
class Leader:
    """Leader of an election."""

    node: str
    """Name of the leader's session. For a node's own session it is the node id."""
    token: int
    """The leader's term, larger than the term of every leader before it."""
    value: bytes
    """Value that the leader has proclaimed."""


@dataclasses.dataclass(frozen=True)
class Member:
    """Member of a cluster, as one node knows it."""

    name: str
    address: str
    voter: bool
    """``True`` if the member votes. ``False`` while it catches up with the log."""
    leader: bool
    log_end: int | None
    """Index after the last entry that this member has on disk. Known on the leader only."""


@dataclasses.dataclass(frozen=True)
class Peer:
    """Process of the cluster that takes part in gossip, as one node knows it."""

    node: str
    address: str
    """Address for its datagrams."""
    state: PeerState
    """``suspect``: it did not answer, and can still refute that."""
    incarnation: int
    """Number that grows with each life of the peer, and whenever it refutes a suspicion."""
    since: float
    """Time for which this node has known the state, in seconds."""
    breaker: Literal["closed", "open"]
    """``open``: the peer does not answer this node, so requests to it fail at once."""

    def __post_init__(self) -> None:
        _convert(self, "state", PeerState)


@dataclasses.dataclass(frozen=True)
class PeerChange:
    """Change of a peer."""

    node: str
    old: PeerState | None
    """State that was reported last. ``None`` for the first one."""
    new: PeerState
    incarnation: int

    def __post_init__(self) -> None:
        _convert(self, "old", PeerState)
        _convert(self, "new", PeerState)


@dataclasses.dataclass(frozen=True)
class GateLease:
    """Office for which gates campaign."""

    gate: str
    """Name of the gate."""
    key: str
    """Key of the lock that backs the lease."""
    state: Literal["held", "free"]
    holder: str | None
    """Name of the node in office."""
    epoch: int
    """Epoch of the holder. 0 if there is none."""
    remaining: float
    """Seconds until the holder's lease ends unless it is renewed."""
    candidates: tuple[str, ...]
    """Names of the nodes that wait for the office, the next one first."""


@dataclasses.dataclass(frozen=True)
class Switchover:
    """Result of ``node.admin.switchover()``."""

    key: str
    """Key of the lock that backs the lease."""
    holder: str
    """Name of the node that holds the office now."""
    epoch: int
    downtime: float
    """Seconds for which the former holder refused writes until the office had its new holder."""


@dataclasses.dataclass(frozen=True)
class ClientUsage:
    """Use that one client makes of a cluster."""

    name: str
    """Name of the client's sessions. With TLS it is the name in its certificate."""
    sessions: int
    locks: int
    """Number of locks that it holds or waits for."""


@dataclasses.dataclass(frozen=True)
class OpsResponse:
    """Answer to an HTTP request, from ``Node.ops()``."""

    status: int
    headers: dict[str, str]
    body: str


@dataclasses.dataclass(frozen=True)
class LockInfo:
    """A lock and its holders, as ``locks()`` lists them."""

    key: bytes
    holders: tuple[Holder, ...]
    """Holders of the lock.

    Several for shared locks and semaphores, none while the lock is in its lock-delay.
    """


@dataclasses.dataclass(frozen=True)
class Event:
    """Event of a node. :class:`tenure.EventKind` lists the kinds. Unused fields are ``None``."""

    kind: EventKind
    key: bytes | None = None
    token: int | None = None
    session: int | None = None
    reason: LossReason | DenialReason | str | None = None
    remaining: float | None = None
    """Seconds until the grant ends."""
    by: str | None = None
    """Name of the session that asks for the lock."""
    gate: str | None = None
    phase: Literal["open", "draining", "closed"] | None = None
    """For gate events: the phase after the change. ``reason`` is set unless it is ``open``."""
    epoch: int | None = None
    in_flight: int | None = None
    """Number of writes that were in flight when their lease ended."""
    took: float | None = None
    """Duration of a drain in seconds."""
    refused: dict[str, int] | None = None
    """Numbers of refused writes since the last ``gate_rejected`` event, by reason.

    Also the numbers of writes that ``passed`` and of writes that were ``uncertain``.
    """

    def __post_init__(self) -> None:
        _convert(self, "kind", EventKind)
        if self.kind is EventKind.LOST:
            _convert(self, "reason", LossReason)
        elif self.gate is not None:
            _convert(self, "reason", DenialReason)


@dataclasses.dataclass(frozen=True)
class HeartbeatReply:
    """Answer of a gate to a heartbeat."""

    accepted: bool
    """``True`` if the heartbeat granted or renewed the lease."""
    epoch: int
    """Epoch of the lease. Without a lease, the highest epoch that the gate knows."""
    remaining: float
    """Seconds until the lease ends."""
    next_nonce: int
    """Nonce to send with the next heartbeat. The lease of that heartbeat counts from now."""
    reason: HeartbeatRejection | None
    """Why the heartbeat was rejected."""
    closed: DenialReason | None
    """Reason why the gate is closed. ``None`` while it is open."""

    def __post_init__(self) -> None:
        _convert(self, "reason", HeartbeatRejection)
        _convert(self, "closed", DenialReason)


@dataclasses.dataclass(frozen=True)
class JobTick:
    """A claimed tick of a job."""

    job: bytes
    """Name of the job."""
    tick: datetime
    """Instant at which the job is due by its timetable, in UTC."""
    token: int
    """Fencing token, larger than those of all earlier ticks.

    Give it to the resource that the job writes to.
    """
    node: str
    """Name of the node that has claimed the tick."""
    age: float = 0.0
    """Seconds since the claim, on the ledger's clock."""
