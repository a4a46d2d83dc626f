"""Types of the results of ``status()``. They have the same keys as the JSON status.

The *ledger* is Tenure's replicated state machine. A *feature level* is a number that identifies
which of the ledger's features a release supports.
"""

from __future__ import annotations

from typing import Any, Literal, TypedDict

from tenure.enums import DenialReason, GateMode, GatePhase, NodeState

__all__ = [
    "ClockStatus",
    "ClusterStatus",
    "GateStatus",
    "LockServiceStatus",
    "LogStatus",
    "MemberStatus",
    "NodeStatus",
    "OrchestratorStatus",
]


class GateStatus(TypedDict):
    """Status of a gate. Counters start at 0 when the gate is created."""

    name: str
    mode: GateMode
    phase: GatePhase
    reason: DenialReason | None
    """Why the gate is closed. ``None`` while it is open."""
    epoch: int
    """Epoch of the current or most recent lease, or 0."""
    epoch_seen: int
    """Highest epoch seen from any node."""
    holder_hint: str | None
    """Name of the last known leaseholder, which may be out of date."""
    remaining_ms: int
    ttl_ms: int
    barrier: str
    start_open: bool
    grants: int
    renewals: int
    rejected_grants: int
    losses: int
    drains: int
    forced_closes: int
    """Leases dropped because of a clock fault, a suspend, a VM restore or a watchdog timeout."""
    permits: int
    in_flight: int
    rejected: list[tuple[DenialReason, int]]
    """Rejected writes by reason."""
    rejected_recent: int
    """Writes rejected in the last one to two minutes."""
    rejected_1h: int
    passed: int
    """Writes admitted only because the gate is in log-only mode."""
    passed_recent: int
    uncertain: int
    storage_failures: int
    """Writes to a replica group that ended with ``storage_failed()``."""
    round_trip_us: int | None
    min_remaining_us: int | None
    recent_min_remaining_us: int | None
    min_margin_us: int | None
    longest_gap_us: int
    """Longest interval between two background refreshes of the open gate's deadline."""


class ClockStatus(TypedDict):
    """Counters of clock and machine anomalies."""

    checks: int
    anomalies: int
    suspends: int
    wall_jumps: int
    slews: int
    """How often the rates of ``CLOCK_BOOTTIME`` and the hardware clock differed by over 2%."""
    restores: int
    detects_clones: bool
    """Whether ``vmgenid_path`` can be read. Otherwise a cloned machine is not detected."""


class LockServiceStatus(TypedDict):
    """Capabilities of the host's lock service; see :class:`tenure.plug.Capabilities`."""

    fencing: bool
    renew: bool
    wait: bool
    fair: bool
    linearizable_reads: bool
    ttl_granularity_ms: int
    ttl_min_ms: int
    ttl_max_ms: int


class MemberStatus(TypedDict):
    """A cluster member; see :class:`tenure.types.Member`."""

    name: str
    address: str
    voter: bool
    leader: bool
    log_end: int | None
    health: Literal["healthy", "lagging", "unreachable", "unknown"]


class LogStatus(TypedDict):
    """Indexes in the Raft log. Each is the index after the last entry."""

    end: int
    applied_end: int
    purged_end: int


class ClusterStatus(TypedDict):
    """A member's or client's view of the cluster."""

    cluster_id: str
    role: Literal["leader", "follower", "learner", "client", "none"]
    leader: str | None
    term: int
    leader_changes: int
    members: list[MemberStatus]
    log: LogStatus
    pending: dict[str, int]
    rejected_by: dict[str, str]
    """The members that reject this node, each mapped to its reason. Normally empty."""
    persisted_log_ends: dict[str, int]
    waiting_reason: str | None
    """Why this node has not yet bootstrapped or joined a cluster."""
    connected_to: str | None
    net: dict[str, Any] | None


class _OptionalNodeStatus(TypedDict, total=False):
    ledger_level: list[int | str]
    """Feature level and release required to read the ledger. Only on members and durable nodes."""
    decision_digests: dict[str, str]
    """Digests of the ledger's decisions, by log index. Only on members that have peers."""
    acl: str
    """ACL mode: ``all`` or ``by name``. Only on members."""
    lock_service: LockServiceStatus
    gossip: dict[str, Any]


class NodeStatus(_OptionalNodeStatus):
    """Status of a node. A client counts only its own sessions, keys and locks."""

    version: str
    level: int
    """Feature level of this release."""
    node_id: str
    engine: Literal["memory", "durable", "raft", "client", "lock_service"]
    state: NodeState
    poisoned: str | None
    """The failure that disabled the node, if any."""
    unsafe_options: list[str]
    """Unsafe options in effect."""
    sessions: int
    keys: int
    locks: int
    """Number of grants and waiting requests."""
    last_token: int
    clock_clamped: int
    """How often the ledger clock's advance between two log entries was capped at its maximum."""
    skipped_entries: int
    """Unreadable log entries skipped since the node was opened. It should be 0."""
    clock: ClockStatus
    gates: list[GateStatus]
    cluster: ClusterStatus | None


class OrchestratorStatus(TypedDict):
    """Status of the cluster's schedules and of this node's orchestrator."""

    schedules: int
    runs: int
    due: int
    """Active runs that are waiting for a worker."""
    workers: list[dict[str, Any]]
    budgets: dict[str, dict[str, int]]
    paused: dict[str, Any] | None
    counts: dict[str, int]
    problems: dict[str, list[dict[str, Any]]]
    """The ``target``, ``kind`` and ``reason`` of each problem, by schedule."""
    last_success_ms: dict[str, int | None]
    """For each schedule, the time since which all its targets have succeeded, in Unix ms."""
    nominal_ms: int
    """Wall time at which work was last assigned, in Unix milliseconds."""
    clocks: dict[str, int]
    """Offset of each worker's wall clock from cluster time, in milliseconds."""
    future_watermarks: dict[str, int]
    """Maps each schedule whose watermark is far in the future to that watermark, in Unix ms."""
    history_digest: str
    """Digest of the sequence of all run starts and completions."""
    node: str
    is_driver: bool
    """Whether this node assigns runs to workers."""
    waiting: dict[str, Any]
    running: int
    start_lag_p50_ms: int
    start_lag_p99_ms: int
    claim_latency_p50_ms: int
    claim_latency_p99_ms: int
    run_duration_p50_ms: int
    run_duration_p99_ms: int
    metrics: dict[str, Any]
    zone_data: str
    targets: dict[str, Any]
    unsafe_options: list[str]
    warnings: list[str]
    closed: bool


def _gate_status(status: GateStatus) -> GateStatus:
    """Converts the strings in a gate's JSON status to enums, in place."""
    status["mode"] = GateMode(status["mode"])
    status["phase"] = GatePhase(status["phase"])
    if status["reason"] is not None:
        status["reason"] = DenialReason(status["reason"])
    status["rejected"] = [(DenialReason(reason), count) for reason, count in status["rejected"]]
    return status


def _node_status(status: NodeStatus) -> NodeStatus:
    """Converts the strings in a node's JSON status to enums, in place."""
    status["state"] = NodeState(status["state"])
    status["gates"] = [_gate_status(gate) for gate in status["gates"]]
    return status
