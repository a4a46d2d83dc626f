"""Types of arguments and results: keys, durations, options, holders, events.

The *ledger clock* is the monotonic clock by which leases expire; it stands still during a Raft
election. A *lock-delay* is a period after a grant is lost during which nobody can acquire the lock.
An *epoch* is the fencing token of a gate's lease. ``docs/concepts/index.md`` defines the other
terms.
"""

from __future__ import annotations

import dataclasses
from datetime import datetime, timedelta
from typing import Literal, TypedDict, Union

from tenure.enums import (
    DenialReason,
    EventKind,
    LockMode,
    LossReason,
    PeerState,
)

Key = Union[str, bytes]
"""Key of a lock, 1 to 1024 bytes.

A ``str`` is encoded as UTF-8, so ``"k"`` and ``b"k"`` identify the same lock.
"""

Duration = Union[float, timedelta]
"""Duration in seconds, or a ``timedelta``."""

DEFAULT_TTL = 10.0
"""Default TTL of a grant, in seconds, measured from its last renewal."""

GossipKeyAction = Literal["install", "use", "remove", "rotate"]


class LockOptions(TypedDict, total=False):
    """Keyword arguments of the methods that acquire a lock; see ``docs/reference/python.md``."""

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
    """Holder of a lock. Times are in seconds on the ledger clock, at the time of the query."""

    node: str
    """Name of the holder's session. For a node's own session, this is the node ID."""
    session: int
    token: int
    remaining: float
    """Seconds until the grant expires unless it is renewed."""
    held_for: float
    mode: LockMode
    units: int
    """Number of semaphore units held. 1 for other modes."""
    limit: int
    """Total units of a semaphore. 1 for an exclusive lock, and 0 (unlimited) for a shared lock."""
    metadata: bytes
    waiters: int
    """Number of sessions waiting for the lock."""
    process: str | None = dataclasses.field(default=None, compare=False)
    """The holder's host and process, as ``HOST pid N``, because processes can share a name.

    It is known only to a client that may read every lock, about the clients of the same member.
    """

    def __post_init__(self) -> None:
        _convert(self, "mode", LockMode)


@dataclasses.dataclass(frozen=True)
class Waiter:
    """A session that is waiting for a lock."""

    node: str
    """Name of the waiting session. For a node's own session, this is the node ID."""
    session: int
    waited: float
    """Seconds waited so far, on the ledger clock."""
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
    """Holders, sorted by token."""
    waiters: tuple[Waiter, ...]
    """Waiters in the order in which they will be served."""
    delay: float
    """Remaining lock-delay in seconds, or 0."""


@dataclasses.dataclass(frozen=True)
class LocalHolder:
    """Holder of a lock according to one node's local state, which may be stale."""

    holder: Holder | None
    applied: int
    """Index of the last log entry that the node has applied. 0 for an in-memory node."""
    age: float
    """Upper bound on the staleness, in seconds. 0 for a node that is not part of a cluster."""


@dataclasses.dataclass(frozen=True)
class LockState:
    """State of a lock, from a watch. It shows only the holder with the lowest token."""

    key: bytes
    held: bool
    """``False`` if the lock is free or in its lock-delay. The fields below are then empty."""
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
    """Name of the leader's session. For a node's own session, this is the node ID.

    Processes that share a certificate have the same name; see :attr:`is_self`.
    """
    token: int
    """The leader's fencing token, greater than that of every earlier leader."""
    value: bytes
    """The leader's published value."""
    is_self: bool = dataclasses.field(default=False, compare=False)
    """Whether the leader is the node or session that has asked."""


@dataclasses.dataclass(frozen=True)
class PendingGrant:
    """A grant of a gate's lease that the application has not yet accepted or declined."""

    epoch: int
    """The grant's fencing token, which becomes the gate's epoch."""
    record: bytes
    """The lease's handover record; empty if no holder has stored one."""


@dataclasses.dataclass(frozen=True)
class Member:
    """A cluster member, as seen by one node."""

    name: str
    address: str
    voter: bool
    """``True`` if the member votes. ``False`` while it catches up with the log."""
    leader: bool
    log_end: int | None
    """Index after the last entry that this member has persisted. Known only on the leader."""
    health: Literal["healthy", "lagging", "unreachable", "unknown"]
    """Whether the member replicates the log. A ``"lagging"`` member responds, but does not persist
    new entries promptly, or its requests do not commit. Known only on the leader."""


@dataclasses.dataclass(frozen=True)
class Peer:
    """A process that participates in gossip, as seen by one node."""

    node: str
    address: str
    """The peer's gossip address."""
    state: PeerState
    """State according to gossip."""
    incarnation: int
    """A counter that increases when the peer restarts, or refutes a suspicion that it is dead."""
    since: float
    """Seconds since this node learned of the current state."""
    breaker: Literal["closed", "open"]
    """Circuit breaker state. While it is ``open``, requests to the peer fail immediately."""

    def __post_init__(self) -> None:
        _convert(self, "state", PeerState)


@dataclasses.dataclass(frozen=True)
class PeerChange:
    """A change in a peer's state."""

    node: str
    old: PeerState | None
    """Previously reported state, or ``None`` in the first report."""
    current: PeerState
    incarnation: int

    def __post_init__(self) -> None:
        _convert(self, "old", PeerState)
        _convert(self, "current", PeerState)


@dataclasses.dataclass(frozen=True)
class GateLease:
    """A lease for which gates are campaigning."""

    gate: str
    """Name of the gate."""
    key: str
    """Key of the lock that backs the lease."""
    state: Literal["held", "free"]
    holder: str | None
    """Name of the node that holds the lease."""
    epoch: int
    """Epoch of the holder. 0 if there is none."""
    remaining: float
    """Seconds until the lease expires unless it is renewed."""
    candidates: tuple[str, ...]
    """Names of the nodes waiting for the lease, in queue order."""


@dataclasses.dataclass(frozen=True)
class ClientUsage:
    """One client's resource usage."""

    name: str
    """Name of the client's sessions. With TLS, this is the name in the client's certificate."""
    sessions: int
    locks: int
    """Number of locks that the client holds or is waiting for."""


@dataclasses.dataclass(frozen=True)
class OpsResponse:
    """HTTP response from ``Node.ops()``."""

    status: int
    headers: dict[str, str]
    body: str


@dataclasses.dataclass(frozen=True)
class LockInfo:
    """A lock and its holders, as listed by ``locks()``."""

    key: bytes
    holders: tuple[Holder, ...]
    """Holders. Shared locks and semaphores can have several; a lock in its lock-delay has none."""


@dataclasses.dataclass(frozen=True)
class Event:
    """Event of a node. :class:`tenure.EventKind` lists the kinds. Unused fields are ``None``."""

    kind: EventKind
    key: bytes | None = None
    token: int | None = None
    session: int | None = None
    reason: LossReason | DenialReason | str | None = None
    remaining: float | None = None
    """Seconds until the grant expires."""
    by: str | None = None
    """Name of the session that requested the revocation."""
    gate: str | None = None
    phase: Literal["open", "draining", "closed"] | None = None
    """For gate events: the phase after the change. ``reason`` is set unless the gate is open."""
    epoch: int | None = None
    in_flight: int | None = None
    """Number of writes that were in flight when their lease ended."""
    duration: float | None = None
    """Duration of a drain in seconds."""
    rejected: dict[str, int] | None = None
    """Counts of writes rejected since the last ``gate_rejected`` event, by reason.

    Two keys are not reasons. ``passed`` counts writes that were admitted only because of log-only
    mode. ``uncertain`` counts writes whose outcome was uncertain.
    """
    version: int | None = None
    """For ``routing_changed``: the new routing version."""

    def __post_init__(self) -> None:
        _convert(self, "kind", EventKind)
        if self.kind is EventKind.LOST:
            _convert(self, "reason", LossReason)
        elif self.gate is not None:
            _convert(self, "reason", DenialReason)


@dataclasses.dataclass(frozen=True)
class HeartbeatReply:
    """A gate's reply to a heartbeat that has granted or renewed its lease."""

    epoch: int
    """Epoch of the lease."""
    remaining: float
    """Seconds until the lease expires."""
    next_nonce: int
    """Value to send in the next heartbeat. That heartbeat's TTL counts from this reply."""


@dataclasses.dataclass(frozen=True)
class JobTick:
    """A claimed tick of a job."""

    job: bytes
    """Name of the job."""
    tick: datetime
    """Scheduled time of the job, in UTC."""
    token: int
    """Fencing token, greater than those of all earlier ticks. Send it with the job's writes."""
    node: str
    """Name of the node that claimed the tick."""
    age: float = 0.0
    """Seconds since the claim, on the ledger clock."""
