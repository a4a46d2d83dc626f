//! The write gate: a lock-free check of whether this process may acknowledge a write.
//!
//! # Problem
//! A primary can lose its lease without noticing, for example during a process pause or a network
//! partition. If the old primary then acknowledges a write, the new primary may never see that
//! write. The lease must therefore be checked on every write, and the check must be cheap.
//!
//! # Algorithm
//! Each gate has one [`GateCell`] in memory shared by all threads. The gate's [`Publisher`] tracks
//! the lease and the highest epoch seen, stores the current epoch and deadlines in the cell, and
//! reports changes as [`GateEvent`]s. A writer, one of the host's threads, reads the cell twice:
//!
//! 1. Before the write, it compares the clock with the admission deadline and takes a [`Permit`].
//! 2. After the write, it finishes the permit. The write may be acknowledged only if the epoch is
//!    unchanged and the completion deadline has not passed. Otherwise its outcome is uncertain.
//!
//! Writers use [`GateRef`]. For a planned switchover, a drain stops admission and waits for all
//! outstanding permits. A [`SharedGate`] extends a gate to writers in other processes.
//! The writers of a replica group use [`GroupGate`].
//!
//! # Why it is safe
//! - The holder starts its TTL timer before the lease's issuer (the ledger or a controller) does,
//!   and shortens the TTL by the maximum clock drift. The lease therefore expires on the holder
//!   first.
//! - Writers read the clock themselves, so expiry does not depend on another thread running.
//! - A published deadline is never more than one refresh window (`gate.refresh_window_ms`) ahead.
//!   The node's background thread, the *keeper*, moves the deadline forward by calling
//!   [`Publisher::tick`]. If those calls stop, the deadline passes and the gate closes.
//! - An epoch is persisted before the gate opens with it, and lower epochs are rejected.
//!
//! The unsafe options in [`GateOptions`] weaken these guarantees. The gate controls only admission
//! and acknowledgement: to stop a late write from reaching storage, use [`crate::fence`]. The
//! `protocol` module explains the memory ordering.
//!
//! This module starts no threads and never calls the host. The publisher is a state machine that
//! takes the time as an argument.

mod cell;
mod drain;
mod epochs;
mod event;
mod group;
mod lease;
mod lease_changes;
mod nonces;
mod options;
mod permit;
mod platform;
mod protocol;
mod publisher;
mod recent;
mod region;
mod route;
mod shared;
mod stats;
#[cfg(test)]
mod tests;
mod threads;
mod write_times;
mod writer;

pub use cell::{
    CounterSlot, DeadlineWindow, DenialReason, GateCell, NEVER, PHASE, PermitCounters, SLOTS,
    STRIPES, WriteClass, mode,
};
pub use epochs::{EpochStore, MemoryEpochs};
pub use event::{GateEvent, RejectionCounts};
pub use group::{GroupGate, GroupPermit, LogAccess, WriteCallback};
pub(crate) use group::{ReplicaWaiter, VerdictReceiver, wait_for_verdict};
pub(crate) use lease::Renewal;
pub use lease::{GrantReply, Heartbeat, HeartbeatRejection, HeartbeatReply};
pub(crate) use nonces::{KeptNonce, Nonce};
pub use options::{GateMode, GateOptions, OnExpiry};
pub use permit::{GateRef, Permit, PermitView, Verdict};
pub use platform::{process_barrier, register_barrier};
pub use publisher::{GateSetup, Publisher};
pub use region::is_wiped_by_kernel;
pub use route::{ROUTED_GATES, RouteDenial, RoutePermit, RoutePublisher, RouteRef, RouteState};
pub use shared::{SHARED_SLOTS_MAX, SharedGate};
pub use stats::{GatePhase, GateStatus};
pub(crate) use write_times::{
    PermitCounts, WriteMeter, WriteTimes, planned_drain_timeout, planned_grace_timeout,
};
