//! Enumerations of the write gate.

use tenure::gate::{DenialReason, GatePhase, RouteDenial, Verdict, WriteClass};

/// Why a write is rejected. Treat an unknown value from a newer library as a rejection.
#[repr(i32)]
pub enum tenure_reason {
    /// The write is admitted.
    None = 0,
    /// No lease was granted since the gate was created.
    NeverGranted = 1,
    /// The lease has expired, or too little of it remains for a new write.
    Expired = 2,
    /// Another node has a higher epoch.
    Superseded = 3,
    /// The gate is draining or drained.
    Draining = 4,
    /// The gate's time sources disagree, or the library's background thread did not refresh the
    /// gate's deadline in time.
    Clock = 5,
    /// The node is poisoned: a fatal error has stopped it.
    Poisoned = 6,
    /// This process is a forked child of the process that created the gate.
    Forked = 7,
    /// The gate was shut down, for example by tenure_gate_close(), or the permit has ended.
    Closed = 8,
    /// The machine was suspended, and no lease has been granted since.
    Suspended = 9,
    /// The machine was cloned, moved, or restored from a snapshot. A higher epoch reopens the gate.
    Restored = 10,
    /// The host missed its watchdog ping.
    WatchdogExpired = 11,
    /// The gate has no lease, and has rejected a heartbeat since it last had one. The error of
    /// tenure_gate_heartbeat() says why.
    HeartbeatRejected = 12,
    /// No lease was granted since tenure_gate_reset(), since a replica group reset the gate, or
    /// since a heartbeat named another server in the current version.
    Reset = 13,
    /// Only for writes that name a shard: another group owns the shard. Redirect the client.
    Away = 32,
    /// Only for writes that name a shard: writes to the shard are paused for a migration's cutover.
    /// Hold the request until the routing version changes.
    Frozen = 33,
    /// Only for writes that name a shard: the shard does not exist, or the routing table is not
    /// loaded yet.
    UnknownShard = 34,
    /// Only for writes that cover all shards of a group: shards are migrating from or to the group.
    Migrating = 35,
    /// An argument is invalid, or a permit was borrowed or bound against the rules. The log names
    /// the rule.
    Misuse = 64,
    /// No permit of the gate is bound to this thread.
    Unbound = 65,
}

/// Whether a completed write may be acknowledged. No status, reason or boolean has the value of
/// #TENURE_VERDICT_HELD.
#[repr(i32)]
pub enum tenure_verdict {
    /// The lease may have expired, or the replicas may lack the write. Do not acknowledge it.
    Uncertain = 0,
    /// The write completed while the lease was provably valid. Acknowledge it.
    Held = 1000,
}

/// What a borrower is about to write.
#[repr(i32)]
pub enum tenure_borrow_for {
    /// A client's write or a deferrable write, whose permit must have required the lease.
    ClientWrite = 0,
    /// A write of the owner's class, for storage code that also applies replicated records.
    AnyWrite = 1,
}

/// Origin of a write, which determines the admission rule.
#[repr(i32)]
pub enum tenure_write_class {
    /// A client's write. Requires the lease.
    Client = 0,
    /// A write that a replica applies from its primary. It is admitted while this node holds no
    /// lease. If this node holds the lease, the write is rejected as superseded.
    Replication = 1,
    /// A write that loads data before the node starts serving. It is admitted under the same rule
    /// as a replication write.
    Bootstrap = 2,
    /// A background write that can wait. Requires the lease, but its rejections are not counted.
    Deferrable = 3,
}

/// Phase of a gate.
#[repr(i32)]
pub enum tenure_gate_phase {
    /// Writes are rejected.
    Closed = 0,
    /// Writes are admitted.
    Open = 1,
    /// New writes are rejected, and in-flight writes may finish.
    Draining = 2,
}

#[inline]
pub(crate) fn verdict_to_c(verdict: Verdict) -> i32 {
    match verdict {
        Verdict::Held => tenure_verdict::Held as i32,
        Verdict::Uncertain => tenure_verdict::Uncertain as i32,
    }
}

pub(crate) fn phase_to_c(phase: GatePhase) -> tenure_gate_phase {
    match phase {
        GatePhase::Closed => tenure_gate_phase::Closed,
        GatePhase::Open => tenure_gate_phase::Open,
        GatePhase::Draining => tenure_gate_phase::Draining,
    }
}

// These values cross the ABI without conversion.
const _: () = {
    assert!(tenure_reason::NeverGranted as i32 == DenialReason::NeverGranted as i32);
    assert!(tenure_reason::Expired as i32 == DenialReason::Expired as i32);
    assert!(tenure_reason::Superseded as i32 == DenialReason::Superseded as i32);
    assert!(tenure_reason::Draining as i32 == DenialReason::Draining as i32);
    assert!(tenure_reason::Clock as i32 == DenialReason::Clock as i32);
    assert!(tenure_reason::Poisoned as i32 == DenialReason::Poisoned as i32);
    assert!(tenure_reason::Forked as i32 == DenialReason::Forked as i32);
    assert!(tenure_reason::Closed as i32 == DenialReason::Closed as i32);
    assert!(tenure_reason::Suspended as i32 == DenialReason::Suspended as i32);
    assert!(tenure_reason::Restored as i32 == DenialReason::Restored as i32);
    assert!(tenure_reason::WatchdogExpired as i32 == DenialReason::WatchdogExpired as i32);
    assert!(tenure_reason::HeartbeatRejected as i32 == DenialReason::HeartbeatRejected as i32);
    assert!(tenure_reason::Reset as i32 == DenialReason::Reset as i32);
    assert!(tenure_reason::Away as i32 == RouteDenial::Away.code());
    assert!(tenure_reason::Frozen as i32 == RouteDenial::Frozen.code());
    assert!(tenure_reason::UnknownShard as i32 == RouteDenial::Unknown.code());
    assert!(tenure_reason::Migrating as i32 == RouteDenial::Migrating.code());
    assert!(tenure_write_class::Client as i32 == WriteClass::Client as i32);
    assert!(tenure_write_class::Replication as i32 == WriteClass::Replication as i32);
    assert!(tenure_write_class::Bootstrap as i32 == WriteClass::Bootstrap as i32);
    assert!(tenure_write_class::Deferrable as i32 == WriteClass::Deferrable as i32);
};
