"""Enumerations of modes, kinds, states and reasons.

Each member is a ``str`` equal to its name in JSON and logs. Arguments accept the member or the
plain string.
"""

import enum

__all__ = [
    "CopyOutcome",
    "DenialReason",
    "EventKind",
    "GateMode",
    "GatePhase",
    "LockMode",
    "LossReason",
    "NodeState",
    "PeerState",
    "ReplicaRole",
    "StopReason",
    "WriteClass",
]


class _StrEnum(str, enum.Enum):
    """Equivalent of ``enum.StrEnum``, which Python 3.10 lacks."""

    def __str__(self) -> str:
        return str(self.value)


class LockMode(_StrEnum):
    """How a lock is shared.

    - ``EXCLUSIVE``: one holder.
    - ``SHARED``: up to 1024 shared holders, and no exclusive holder.
    - ``SEMAPHORE``: holders whose ``units`` add up to at most ``limit``.
    """

    EXCLUSIVE = "exclusive"
    SHARED = "shared"
    SEMAPHORE = "semaphore"


class LossReason(_StrEnum):
    """Why a lock was lost.

    - ``EXPIRED``: the grant was not renewed in time.
    - ``SESSION_EXPIRED``: the session was not renewed in time.
    - ``NODE_LOST``: renewals received no response, and the holder's own deadline passed.
    - ``CLOCK``: the machine's clocks disagree, for example after a suspend.
    - ``RESTORED``: the virtual machine was restored or cloned.
    - ``REVOKED``: the holder did not release the lock in time after a revocation request.
    - ``FORCED``: the lock was released by ``force_release()``.
    - ``SUPERSEDED``: an operator ended the session, another process took it over, or it did not
      release a revoked gate lease in time.
    - ``CLOSED``: the session or its node was closed.
    - ``POISONED``: an earlier failure disabled the node.
    - ``FORKED``: the grant belongs to the parent process.
    """

    EXPIRED = "expired"
    SESSION_EXPIRED = "session_expired"
    NODE_LOST = "node_lost"
    CLOCK = "clock"
    RESTORED = "restored"
    REVOKED = "revoked"
    FORCED = "forced"
    SUPERSEDED = "superseded"
    CLOSED = "closed"
    POISONED = "poisoned"
    FORKED = "forked"


class GateMode(_StrEnum):
    """How a closed gate treats writes.

    - ``BLOCK_WRITE``: rejects them.
    - ``LOG_ONLY``: counts and admits them (an unsafe option).
    - ``DISABLED``: admits them (an unsafe option).
    """

    BLOCK_WRITE = "block-write"
    LOG_ONLY = "log-only"
    DISABLED = "disabled"


class GatePhase(_StrEnum):
    """State of a gate.

    - ``OPEN``: writes are admitted.
    - ``DRAINING``: new writes are rejected while those in flight finish.
    - ``CLOSED``: the gate has no valid lease. It can open again when it obtains one.
    """

    OPEN = "open"
    DRAINING = "draining"
    CLOSED = "closed"


class WriteClass(_StrEnum):
    """Origin of a write; see ``docs/guides/gate-your-database.md``.

    - ``CLIENT``: a write on behalf of a client.
    - ``REPLICATION``: a write received from the primary.
    - ``BOOTSTRAP``: a write that initializes the server.
    - ``DEFERRABLE``: background work that can be postponed.
    """

    CLIENT = "client"
    REPLICATION = "replication"
    BOOTSTRAP = "bootstrap"
    DEFERRABLE = "deferrable"


class DenialReason(_StrEnum):
    """Why a gate or shard rejected a write.

    - ``NEVER_GRANTED``: the gate has not had a lease yet.
    - ``EXPIRED``: the lease expired.
    - ``SUPERSEDED``: another node holds a higher epoch.
    - ``DRAINING``: the gate is draining.
    - ``CLOCK``: the clock is unreliable.
    - ``SUSPENDED``: the machine was suspended.
    - ``RESTORED``: the virtual machine was restored or cloned.
    - ``WATCHDOG_EXPIRED``: the host did not call ``ping_watchdog()`` in time.
    - ``HEARTBEAT_REJECTED``: the gate has no lease, and has rejected a heartbeat.
    - ``RESET``: no lease since ``reset()``, or since a heartbeat that named another server.
    - ``POISONED``: an earlier failure disabled the node.
    - ``FORKED``: the gate belongs to the parent process.
    - ``CLOSED``: the gate was shut down permanently by ``close()``.
    - ``AWAY``: another group owns the shard.
    - ``FROZEN``: writes to the shard are paused while a migration changes its owner (the cutover).
    - ``UNKNOWN_SHARD``: the shard does not exist.
    - ``MIGRATING``: a write to all shards of a group is not possible during a migration.
    """

    NEVER_GRANTED = "never_granted"
    EXPIRED = "expired"
    SUPERSEDED = "superseded"
    DRAINING = "draining"
    CLOCK = "clock"
    SUSPENDED = "suspended"
    RESTORED = "restored"
    WATCHDOG_EXPIRED = "watchdog_expired"
    HEARTBEAT_REJECTED = "heartbeat_rejected"
    RESET = "reset"
    POISONED = "poisoned"
    FORKED = "forked"
    CLOSED = "closed"
    AWAY = "away"
    FROZEN = "frozen"
    UNKNOWN_SHARD = "unknown_shard"
    MIGRATING = "migrating"


class ReplicaRole(_StrEnum):
    """The role that this node's host has in a replica group."""

    UNASSIGNED = "unassigned"
    """The group does not exist, or has no replica on this node."""
    DETACHED = "detached"
    """The host neither follows a primary nor is one."""
    REPLICA = "replica"
    """The host follows a primary."""
    PRIMARY = "primary"
    """The host is the primary. Only a permit shows that it may write."""


class CopyOutcome(_StrEnum):
    """How a copy of shards from a source group to a target group ended.

    - ``COMPLETED``: the target owns the shards.
    - ``ABORTED``: the migration was aborted, and the source keeps the shards.
    - ``INTERRUPTED``: this node is no longer the source's primary. The next primary may resume the
      migration.
    """

    COMPLETED = "completed"
    ABORTED = "aborted"
    INTERRUPTED = "interrupted"


class EventKind(_StrEnum):
    """Kind of a :class:`tenure.Event`.

    - ``AT_RISK``: a grant's renewal is overdue, and the grant expires in ``remaining`` seconds.
    - ``LOST``: a lock was lost; ``reason`` is a :class:`LossReason`.
    - ``REVOKE_REQUESTED``: the session named in ``by`` asks the holder to release the lock, giving
      ``reason``. If ``remaining`` is set, the lock is forcibly released after that time.
    - ``POISONED``: a failure disabled the node.
    - ``GATE_GRANTED``: a gate obtained a lease.
    - ``GATE_AT_RISK``: the renewal of a gate's lease is overdue, but the lease is still valid.
    - ``GATE_LOST``: a gate lost its lease; ``reason`` is a :class:`DenialReason`.
    - ``GATE_STEPPING_DOWN``: a gate is giving up its lease.
    - ``GATE_DRAINED``: a drain completed.
    - ``GATE_OVERRUN``: a lease ended with writes in flight.
    - ``GATE_REJECTED``: a periodic count of rejected writes.
    - ``SHARD_MIGRATION_RESUMED``: a new primary resumed a migration; ``token`` is the migration's
      ID.
    - ``SHARD_MIGRATION_CLEANED_UP``: a migration completed.
    - ``SHARD_MIGRATION_ABORTED``: a migration was rolled back; ``reason`` has the details.
    - ``ROUTING_CHANGED``: a shard was paused, resumed or migrated, a group changed its primary, or
      a group's gate on this node opened or closed. Retry the requests that were waiting for such a
      change.
    """

    AT_RISK = "at_risk"
    LOST = "lost"
    REVOKE_REQUESTED = "revoke_requested"
    POISONED = "poisoned"
    GATE_GRANTED = "gate_granted"
    GATE_AT_RISK = "gate_at_risk"
    GATE_LOST = "gate_lost"
    GATE_STEPPING_DOWN = "gate_stepping_down"
    GATE_DRAINED = "gate_drained"
    GATE_OVERRUN = "gate_overrun"
    GATE_REJECTED = "gate_rejected"
    SHARD_MIGRATION_RESUMED = "shard_migration_resumed"
    SHARD_MIGRATION_CLEANED_UP = "shard_migration_cleaned_up"
    SHARD_MIGRATION_ABORTED = "shard_migration_aborted"
    ROUTING_CHANGED = "routing_changed"


class NodeState(_StrEnum):
    """State of a node.

    - ``RUNNING``: the node is open.
    - ``POISONED``: a failure disabled the node.
    - ``CLOSED``: the node was closed.
    - ``FORKED``: the node belongs to the parent process.
    """

    RUNNING = "running"
    POISONED = "poisoned"
    CLOSED = "closed"
    FORKED = "forked"


class PeerState(_StrEnum):
    """State of a peer according to gossip.

    - ``ALIVE``: the peer responds to probes.
    - ``SUSPECT``: the peer missed a probe. It can still refute the suspicion by announcing that it
      is alive.
    - ``DEAD``: the peer did not refute a suspicion in time.
    - ``LEFT``: the peer shut down gracefully.
    """

    ALIVE = "alive"
    SUSPECT = "suspect"
    DEAD = "dead"
    LEFT = "left"


class StopReason(_StrEnum):
    """Why a task handler must stop.

    - ``CANCELLED``: the run was cancelled.
    - ``TIMED_OUT``: the run exceeded ``max_runtime``, or one of its tasks exceeded its own limit.
    - ``WINDOW_CLOSED``: the schedule's window closed.
    - ``LOST``: the run's lease was lost.
    - ``CLOSING``: the orchestrator is closing.
    - ``HALTED``: another task of the run failed.
    """

    CANCELLED = "cancelled"
    TIMED_OUT = "timed_out"
    WINDOW_CLOSED = "window_closed"
    LOST = "lost"
    CLOSING = "closing"
    HALTED = "halted"
