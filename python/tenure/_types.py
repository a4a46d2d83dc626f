"""Types of arguments and results: keys, durations, options, holders, events."""

from __future__ import annotations

import dataclasses
from datetime import timedelta
from typing import Any, Literal, TypedDict, Union

Key = Union[str, bytes]
"""Name of a lock, 1 to 1024 bytes.

A ``str`` stands for its UTF-8 bytes: ``"k"`` and ``b"k"`` name the same lock.
"""

Duration = Union[float, timedelta]
"""Duration in seconds, or a ``timedelta``."""

DEFAULT_TTL = 10.0
"""Default ttl of a grant, in seconds: how long the grant outlives its last renewal."""

LockMode = Literal["exclusive", "shared", "semaphore"]
GateMode = Literal["disabled", "log-only", "block-write"]
PeerState = Literal["alive", "suspect", "dead", "left"]
GossipKeyChange = Literal["install", "use", "remove", "rotate"]
WriteClass = Literal["client", "replication", "bootstrap", "deferrable"]


class LockOptions(TypedDict, total=False):
    """Options of a lock: keyword arguments of every method that acquires one."""

    mode: LockMode
    """``exclusive`` (default), ``shared`` (held by several sessions at once) or ``semaphore``."""
    permits: int
    """Number of permits that this grant takes of a semaphore. Default 1."""
    limit: int
    """Number of permits that the semaphore has. All users of one key must give the same number."""
    renew: Literal["auto", "manual"]
    """``auto`` (default): the node renews the grant while the process lives.

    ``manual``: only ``Grant.renew()`` renews it.
    """
    lock_delay: Duration
    """Time after the loss of this grant during which nobody is granted the lock.

    At most 1 h, default 0. A release causes no delay.
    """
    reentrant: bool
    """Allows the session to take the lock again while it holds it. Default ``False``."""
    metadata: Key
    """Bytes that ``holder()`` shows to others, at most 1024."""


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
    permits: int
    """Number of permits taken of a semaphore. 1 for other modes."""
    limit: int
    """Number of permits that the lock has.

    1 for an exclusive lock, 0 (no limit) for a shared one.
    """
    metadata: bytes
    waiters: int
    """Number of sessions that wait for the lock."""


@dataclasses.dataclass(frozen=True)
class Waiter:
    """A session that waits for a lock."""

    node: str
    """Name of the waiting session. For a node's own session it is the node id."""
    session: int
    waited: float
    """Seconds waited so far, on the ledger's clock."""
    mode: LockMode
    permits: int
    limit: int
    metadata: bytes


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
class Watched:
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


@dataclasses.dataclass(frozen=True)
class PeerChange:
    """Change of a peer."""

    node: str
    old: PeerState | None
    """State that was reported last. ``None`` for the first one."""
    new: PeerState
    incarnation: int


@dataclasses.dataclass(frozen=True)
class GateOffice:
    """Office for which gates campaign."""

    gate: str
    """Name of the gate."""
    office: str
    """Name of the lock that is the office."""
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
    """Result of ``Node.switchover()``."""

    office: str
    """Name of the lock that is the office."""
    holder: str
    """Name of the node that holds the office now."""
    epoch: int
    refused: float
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
    """Event of a node. Fields that do not apply are ``None``.

    ``kind`` is one of these:

    - ``at_risk``: a grant was not renewed in time and will end in ``remaining`` seconds.
    - ``lost``: a grant ended against its holder's will.
    - ``revoke_requested``: the session ``by`` asks the holder to give the lock back; ``reason``
      says why. If ``remaining`` is given, the lock is taken away after that time.
    - ``poisoned``: a failure has ended the node.
    - ``gate_granted``, ``gate_at_risk``, ``gate_lost``, ``gate_stepping_down``,
      ``gate_drained``, ``gate_overrun``, ``gate_clock_fallback``, ``gate_refused``: an event of
      a gate.
    - ``shard_move_resumed``, ``shard_move_cleaned_up``, ``shard_move_aborted``: a move of shards,
      whose number is ``token``, was taken over by a new leader, is done, or was undone. ``reason``
      has the details.
    """

    kind: str
    key: bytes | None = None
    token: int | None = None
    session: int | None = None
    reason: str | None = None
    remaining: float | None = None
    """Seconds until the grant ends."""
    by: str | None = None
    """Name of the session that asks for the lock."""
    gate: str | None = None
    epoch: int | None = None
    in_flight: int | None = None
    """Number of writes that were in flight when their lease ended."""
    took: float | None = None
    """Duration of a drain in seconds."""
    refused: dict[str, int] | None = None
    """Numbers of refused writes since the last ``gate_refused`` event, by reason.

    Also the numbers of writes that ``passed`` and of writes that were ``uncertain``.
    """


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
    reason: str | None
    """Reason why the heartbeat was not accepted.

    ``no_nonce``, ``unknown_nonce``, ``expired`` or ``draining``.
    """
    closed: str | None
    """Reason why the gate is closed. ``None`` while it is open."""


def lock_info(row: tuple[bytes, list[Any]]) -> LockInfo:
    """Converts a row of the core's list of locks."""
    key, holders = row
    return LockInfo(key, tuple(Holder(*fields) for fields in holders))
