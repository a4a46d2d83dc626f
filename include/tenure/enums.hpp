// Generated from bindings/c/src by `make fix`. Do not edit.
/// @file
/// The enums of the C API as scoped enums. Each is as stable as its C header.
#ifndef TENURE_ENUMS_HPP
#define TENURE_ENUMS_HPP

#include <stdint.h>

namespace tenure {

/// See #tenure_status in tenure/base.h.
enum class Status : int32_t {
  Ok = 0,
  Busy = 1,
  Timeout = 2,
  NotHolder = 3,
  Expired = 4,
  Fenced = 5,
  Cancelled = 6,
  Denied = 7,
  Uncertain = 8,
  LockDelay = 9,
  TooEarly = 10,
  Conflict = 11,
  Unsafe = 12,
  Exists = 13,
  NotFound = 14,
  NotConverged = 15,
  Replaced = 16,
  Again = 17,
  InvalidArgument = 100,
  Misuse = 101,
  WouldDeadlock = 102,
  Forked = 103,
  Closed = 104,
  AbiMismatch = 106,
  BadHandle = 107,
  UnknownOption = 108,
  Unsupported = 109,
  Forbidden = 110,
  Io = 200,
  DataLost = 201,
  DataCorrupt = 202,
  DataForeign = 203,
  DataLocked = 204,
  DataVersion = 205,
  Limit = 206,
  Unavailable = 207,
  Refused = 208,
  ServiceFailed = 209,
  Panic = 900,
  Internal = 901,
  Poisoned = 902,
};

/// See #tenure_log_level in tenure/base.h.
enum class LogLevel : int32_t {
  Off = 0,
  Error = 1,
  Warn = 2,
  Info = 3,
  Debug = 4,
  Trace = 5,
};

/// See #tenure_reason in tenure/reason.h.
enum class DenialReason : int32_t {
  None = 0,
  NeverGranted = 1,
  Expired = 2,
  Superseded = 3,
  Draining = 4,
  Clock = 5,
  Poisoned = 6,
  Forked = 7,
  Closed = 8,
  Suspended = 9,
  Restored = 10,
  WatchdogExpired = 11,
  HeartbeatRejected = 12,
  Reset = 13,
  Away = 32,
  Frozen = 33,
  UnknownShard = 34,
  Migrating = 35,
  Misuse = 64,
  Unbound = 65,
};

/// See #tenure_verdict in tenure/reason.h.
enum class Verdict : int32_t {
  Uncertain = 0,
  Held = 1000,
};

/// See #tenure_borrow_for in tenure/reason.h.
enum class BorrowFor : int32_t {
  ClientWrite = 0,
  AnyWrite = 1,
};

/// See #tenure_write_class in tenure/reason.h.
enum class WriteClass : int32_t {
  Client = 0,
  Replication = 1,
  Bootstrap = 2,
  Deferrable = 3,
};

/// See #tenure_gate_phase in tenure/reason.h.
enum class GatePhase : int32_t {
  Closed = 0,
  Open = 1,
  Draining = 2,
};

/// See #tenure_event_kind in tenure/node.h.
enum class EventKind : int32_t {
  AtRisk = 1,
  Lost = 2,
  Poisoned = 3,
  RevokeRequested = 4,
  Held = 5,
  Freed = 6,
  ShardMigration = 7,
  RoutingChanged = 8,
  GateGranted = 16,
  GateAtRisk = 17,
  GateLost = 18,
  GateSteppingDown = 19,
  GateDrained = 20,
  GateOverrun = 21,
  GateRejected = 22,
};

/// See #tenure_loss_reason in tenure/node.h.
enum class LossReason : int32_t {
  None = 0,
  Expired = 1,
  SessionExpired = 2,
  Forced = 3,
  Closed = 4,
  Poisoned = 5,
  Revoked = 6,
  Superseded = 7,
  NodeLost = 8,
  Clock = 9,
  Forked = 10,
  Restored = 11,
};

/// See #tenure_lock_mode in tenure/lock.h.
enum class LockMode : int32_t {
  Exclusive = 0,
  Shared = 1,
  Semaphore = 2,
};

/// See #tenure_gate_mode in tenure/gate.h.
enum class GateMode : int32_t {
  BlockWrite = 0,
  LogOnly = 1,
  Disabled = 2,
};

/// See #tenure_member_health in tenure/cluster.h.
enum class MemberHealth : int32_t {
  Unknown = 0,
  Healthy = 1,
  Lagging = 2,
  Unreachable = 3,
};

/// See #tenure_peer_state in tenure/gossip.h.
enum class PeerState : int32_t {
  None = 0,
  Alive = 1,
  Suspect = 2,
  Dead = 3,
  Left = 4,
};

/// See #tenure_gossip_key in tenure/gossip.h.
enum class GossipKey : int32_t {
  Install = 1,
  Use = 2,
  Remove = 3,
  Rotate = 4,
};

/// See #tenure_run_scope in tenure/orchestrator.h.
enum class RunScope : int32_t {
  Singleton = 0,
  EachNode = 1,
};

/// See #tenure_gap_policy in tenure/orchestrator.h.
enum class GapPolicy : int32_t {
  Auto = 0,
  Shift = 1,
  Skip = 2,
};

/// See #tenure_fold_policy in tenure/orchestrator.h.
enum class FoldPolicy : int32_t {
  Auto = 0,
  First = 1,
  Last = 2,
  Both = 3,
};

/// See #tenure_misfire_policy in tenure/orchestrator.h.
enum class MisfirePolicy : int32_t {
  RunOnce = 0,
  Skip = 1,
  RunAll = 2,
};

/// See #tenure_overlap_policy in tenure/orchestrator.h.
enum class OverlapPolicy : int32_t {
  Skip = 0,
  Buffer = 1,
  CancelOther = 2,
  Allow = 3,
};

/// See #tenure_window_close_policy in tenure/orchestrator.h.
enum class WindowClosePolicy : int32_t {
  Cancel = 0,
  Finish = 1,
};

/// See #tenure_placement_policy in tenure/orchestrator.h.
enum class PlacementPolicy : int32_t {
  Rendezvous = 0,
  LeastLoaded = 1,
};

/// See #tenure_stop_reason in tenure/orchestrator.h.
enum class StopReason : int32_t {
  None = 0,
  Cancelled = 1,
  TimedOut = 2,
  WindowClosed = 3,
  Lost = 4,
  Closing = 5,
  Halted = 6,
};

/// See #tenure_replica_role in tenure/replica.h.
enum class ReplicaRole : int32_t {
  Unassigned = 0,
  Detached = 1,
  Replica = 2,
  Primary = 3,
};

/// See #tenure_replication_mode in tenure/replica.h.
enum class ReplicationMode : int32_t {
  Sync = 1,
  Async = 2,
};

/// See #tenure_position_kind in tenure/replica.h.
enum class PositionKind : int32_t {
  At = 1,
  Empty = 2,
  Resyncing = 3,
  Unknown = 4,
};

/// See #tenure_balance_mode in tenure/shards.h.
enum class BalanceMode : int32_t {
  On = 1,
  Off = 2,
  Now = 3,
};

/// See #tenure_copy_outcome in tenure/shards.h.
enum class CopyOutcome : int32_t {
  Completed = 1,
  Aborted = 2,
  Interrupted = 3,
};

/// See #tenure_read_action in tenure/shards.h.
enum class ReadAction : int32_t {
  Serve = 0,
  Wait = 1,
  Request = 2,
  Forward = 3,
};

/// See #tenure_catalog_action in tenure/catalog.h.
enum class CatalogAction : int32_t {
  Create = 1,
  Alter = 2,
  Rename = 3,
  Drop = 4,
};

}  // namespace tenure

#endif  // TENURE_ENUMS_HPP
