//! Memory layout of a gate.
//!
//! The *cell* ([`GateCell`]) holds the gate's epoch and deadlines. The *publisher*
//! ([`super::Publisher`]) stores them, and *writers*, the host's threads, read them for every
//! write. The cell is followed by one *slot* of permit counters per thread.
//!
//! A *closed* gate rejects writes but may reopen. A gate never reopens once it has been shut down
//! ([`mode::SHUT`]) or zeroed in a forked child ([`mode::WIPED`]).

use super::platform::{AtomicWord, NativePlatform, Platform};

/// Number of per-thread counter slots.
pub const SLOTS: usize = 1024;
/// Number of shared slots, called *stripes*, for threads beyond the first [`SLOTS`]. Shared slots
/// are updated with atomic read-modify-write operations.
pub const STRIPES: usize = 32;
/// Byte offset of the first slot from the start of the cell.
pub const SLOTS_OFFSET: usize = 4096;
/// Byte offset of the second set of counters within a slot. The value is a single bit that is clear
/// in the offset of every slot, so masking out that bit yields the slot's offset.
pub const PHASE: u32 = size_of::<PermitCounters>() as u32;
/// Sentinel deadline that fails the check for every clock reading, which closes the gate.
pub const NEVER: u64 = 1 << 63;
/// Result of a failed clock read. It is later than every deadline, including [`NEVER`].
pub const FAILED_READ: u64 = 3 << 62;

/// Values of [`GateCell::mode`], and of the mode in which a permit was issued. DISABLED and
/// BOOTTIME have a fast path.
pub mod mode {
    /// A cell that was zeroed in a forked child, or a permit that has been released.
    pub const WIPED: u32 = 0;
    /// Every write is admitted.
    pub const DISABLED: u32 = 1;
    /// Deadlines are checked against CLOCK_BOOTTIME.
    pub const BOOTTIME: u32 = 2;
    /// Every write is admitted. Writes that would have been rejected are counted.
    pub const LOG_ONLY: u32 = 3;
    /// Deadlines are checked against the clock that [`super::kind`] selects. This mode is used if
    /// writers need a memory fence, as in a shared gate, or if a virtual clock is injected.
    pub const GENERAL: u32 = 4;
    /// The gate has been shut down, and never admits a write again.
    pub const SHUT: u32 = 5;
    /// Permit for a write class that needs no lease.
    pub const EXEMPT: u32 = 6;
    /// Like [`LOG_ONLY`], for a gate that would otherwise have the mode [`BOOTTIME`].
    pub const LOG_ONLY_BOOTTIME: u32 = 7;

    /// Returns whether writes without a lease are admitted and counted.
    #[inline(always)]
    pub fn is_log_only(mode: u32) -> bool {
        matches!(mode, LOG_ONLY | LOG_ONLY_BOOTTIME)
    }
}

/// Clock sources for deadline checks ([`GateCell::kind`]).
pub mod kind {
    /// CLOCK_BOOTTIME through [`super::GateCell::clock`].
    pub const BOOTTIME: u32 = 0;
    /// An injected clock, checked against the BOOTTIME deadlines.
    pub const INJECTED: u32 = 1;
    /// CLOCK_BOOTTIME through the reading process's own vDSO, because a function address in shared
    /// memory would not be valid in every process.
    pub const SHARED: u32 = 2;
}

/// Why a write was rejected. The values are part of the C ABI: append new ones and never change
/// existing ones.
#[repr(u32)]
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum DenialReason {
    /// No lease has been granted since the gate was created.
    NeverGranted = 1,
    /// The lease has expired, or is too close to expiry for a new write to complete.
    Expired = 2,
    /// Another node holds a higher epoch. An open gate also gives this reason when it rejects a
    /// [`WriteClass::Replication`] or [`WriteClass::Bootstrap`] write.
    Superseded = 3,
    /// The gate is draining, or has been drained, for a switchover.
    Draining = 4,
    /// The clocks disagree, or the publisher did not refresh the deadline within the refresh window
    /// (`gate.refresh_window_ms`).
    Clock = 5,
    /// The library stopped after an internal failure, so the lease state is unknown.
    Poisoned = 6,
    /// This process is a forked child of the process that created the gate.
    Forked = 7,
    /// The host has shut the gate down permanently.
    Closed = 8,
    /// The machine was suspended, and no lease has been granted since.
    Suspended = 9,
    /// The machine was restored from a snapshot, cloned or live-migrated, so another copy may hold
    /// the same lease. Only a higher epoch reopens the gate.
    Restored = 10,
    /// The host has not sent a watchdog ping within `gate.watchdog_timeout_ms`.
    WatchdogExpired = 11,
    /// The gate has no lease, and has rejected a heartbeat since it last had one.
    HeartbeatRejected = 12,
    /// The host, its replica group or a heartbeat that names another server has reset the gate, and
    /// no lease has been granted since.
    Reset = 13,
}

impl DenialReason {
    /// Every reason, in numeric order.
    pub const ALL: [DenialReason; 13] = [
        DenialReason::NeverGranted,
        DenialReason::Expired,
        DenialReason::Superseded,
        DenialReason::Draining,
        DenialReason::Clock,
        DenialReason::Poisoned,
        DenialReason::Forked,
        DenialReason::Closed,
        DenialReason::Suspended,
        DenialReason::Restored,
        DenialReason::WatchdogExpired,
        DenialReason::HeartbeatRejected,
        DenialReason::Reset,
    ];

    /// Converts a C ABI code. Returns `None` if the code is unknown.
    pub fn from_code(code: u32) -> Option<DenialReason> {
        DenialReason::ALL.into_iter().find(|r| *r as u32 == code)
    }

    /// Returns the stable snake_case name.
    pub const fn name(self) -> &'static str {
        match self {
            DenialReason::NeverGranted => "never_granted",
            DenialReason::Expired => "expired",
            DenialReason::Superseded => "superseded",
            DenialReason::Draining => "draining",
            DenialReason::Clock => "clock",
            DenialReason::Poisoned => "poisoned",
            DenialReason::Forked => "forked",
            DenialReason::Closed => "closed",
            DenialReason::Suspended => "suspended",
            DenialReason::Restored => "restored",
            DenialReason::WatchdogExpired => "watchdog_expired",
            DenialReason::HeartbeatRejected => "heartbeat_rejected",
            DenialReason::Reset => "reset",
        }
    }
}

impl std::fmt::Display for DenialReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

/// Class of a write. The values are part of the C ABI: append new ones and never change existing
/// ones.
#[repr(u32)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum WriteClass {
    /// A client write. It requires the lease, counts as in flight, and may be acknowledged only on
    /// [`super::Verdict::Held`].
    #[default]
    Client = 0,
    /// A replicated write from the primary, covered by the primary's lease. It needs no lease on
    /// this node. If this gate is open under its own lease, this node is the primary, so the write
    /// is rejected with [`DenialReason::Superseded`].
    Replication = 1,
    /// An initial load before the node serves requests, such as a restore or a full sync. Follows
    /// the same rules as [`WriteClass::Replication`].
    Bootstrap = 2,
    /// A background write that can be postponed, such as key expiry or compaction. It requires the
    /// lease like a client write, but rejections are expected and are not counted.
    Deferrable = 3,
}

impl WriteClass {
    /// Converts a C ABI code. Returns `None` if the code is unknown.
    pub fn from_code(code: u32) -> Option<WriteClass> {
        [WriteClass::Client, WriteClass::Replication, WriteClass::Bootstrap, WriteClass::Deferrable]
            .into_iter()
            .find(|c| *c as u32 == code)
    }
}

/// The deadlines of a gate. A deadline `d` is valid at `now` if and only if `d - now <
/// limit` in wrapping unsigned arithmetic. This one comparison covers three cases, because each
/// case makes `d - now` too large: the deadline has passed (the subtraction wraps), the deadline is
/// [`NEVER`], or the clock has jumped back by more than `limit`.
#[repr(C)]
#[derive(Debug)]
pub struct DeadlineWindow<P: Platform = NativePlatform> {
    /// Admission deadline: the last instant at which a new write is admitted.
    pub soft: P::U64,
    /// Upper bound on how far in the future a valid deadline can be.
    pub limit: P::U64,
    /// Completion deadline: the last instant at which an in-flight write may be acknowledged.
    pub last: P::U64,
}

/// Gate state shared between the publisher and the writers.
///
/// All-zero memory is a closed gate. Gates are zeroed in a forked child.
#[repr(C, align(64))]
#[derive(Debug)]
pub struct GateCell<P: Platform = NativePlatform> {
    /// One of [`mode`].
    pub mode: P::U32,
    /// 1 if the gate belongs to a replica group.
    pub is_group: P::U32,
    /// Epoch that the deadlines belong to. It never decreases in a process's own cell. In a shared
    /// gate, a new owner replaces it with its own epoch as soon as that owner may write.
    pub epoch: P::U64,
    /// Deadlines in CLOCK_BOOTTIME (or injected clock) nanoseconds.
    pub boottime: DeadlineWindow<P>,
    /// Address of `clock_gettime`, normally the vDSO implementation.
    pub clock: P::U64,
    /// Selects the counters for new permits, as an offset within each slot: 0 or [`PHASE`].
    pub phase: P::U32,
    /// Sequence number of the most recently started drain.
    pub drain: P::U32,
    /// Identifies the copy of the library that assigns this gate's slots to threads; 0 if none
    /// does.
    pub library: P::U64,
    /// One of [`kind`]. It never changes once the gate exists.
    pub kind: P::U32,
    /// 1 if writers must issue a memory fence because membarrier(2) is unavailable.
    pub needs_memory_fence: P::U32,
    /// Why the publisher closed the gate ([`DenialReason`]), or 0 while it is open.
    pub reason: P::U32,
    /// Sequence number of the last drain that observed zero permits in flight. Once `idle` equals
    /// `drain`, the current drain has no writes left to wait for.
    pub idle: P::U32,
    /// Admission deadline in CLOCK_BOOTTIME, not capped by the refresh window
    /// (`gate.refresh_window_ms`). If a write is rejected before this time, the lease is still
    /// valid, so the publisher must have missed a refresh. The denial reason is then `clock`
    /// instead of `expired`.
    pub lease_end: P::U64,
    /// Address of the injected clock, or 0.
    pub injected: P::U64,
    /// Highest epoch seen from any node, including this one.
    pub epoch_seen: P::U64,
    /// Number of slots of a [`super::SharedGate`], or 0 in a process's own cell.
    pub shared_slots: P::U32,
    /// A replica group sets this to 1, and the next write that finishes without waiting clears it.
    pub awaits_write: P::U32,
    /// The epoch in which this node is the primary of an `async` group, or 0.
    pub async_epoch: P::U64,
    /// The highest offset that requests have observed without waiting. A replica group resets it.
    pub observed: P::U64,
    /// Rejected writes, indexed by [`DenialReason`].
    pub rejected: [P::U64; 16],
    /// Writes admitted only because the gate is in log-only mode.
    pub passed: P::U64,
    /// Writes that finished without a provably valid lease.
    pub uncertain: P::U64,
    /// In a process's own cell, the address of the shared gate to which the lease is also
    /// published, or 0.
    pub attached: P::U64,
    /// In a shared gate, the PID namespace (high half) and PID (low half) of its owner, or 0.
    pub owner: P::U64,
    /// Writes that ended with [`super::GroupPermit::storage_failed`].
    pub storage_failures: P::U64,
    /// In a process's own cell, the address of the gate's entry in the list of all gates.
    pub list_node: P::U64,
    /// 1 while the `persistence` of the gate's group is `fsync`.
    pub requires_sync: P::U32,
    /// 1 if a permit has ended without a verdict. A replica group resets it.
    pub has_dropped: P::U32,
}

/// One of a thread's two sets of permit counters. The sets are called *phases*; see
/// [`CounterSlot`]. Only the owning thread writes `entered` and `left`.
#[repr(C, align(64))]
#[derive(Debug)]
pub struct PermitCounters<P: Platform = NativePlatform> {
    /// Permits issued. A rejected write increments this counter briefly and then rolls it back.
    pub entered: P::U64,
    /// Permits finished by the thread that took them.
    pub left: P::U64,
    /// Permits finished by other threads.
    pub left_remote: P::U64,
    /// Bitwise complement of the smallest *margin* of any write that was confirmed. A
    /// write's margin is the time that was left until its completion deadline, in BOOTTIME
    /// nanoseconds. Storing the complement lets zeroed memory mean "no sample yet".
    pub min_margin_complement: P::U64,
}

/// One thread's counters for one gate. [`GateCell::phase`] selects the set for new permits, and
/// each permit records which set it used. This lets [`super::GateRef::grace`] wait for old permits
/// while new ones are issued.
pub type CounterSlot<P = NativePlatform> = [PermitCounters<P>; 2];

impl<P: Platform> DeadlineWindow<P> {
    fn closed() -> Self {
        DeadlineWindow { soft: P::U64::new(NEVER), limit: P::U64::new(0), last: P::U64::new(NEVER) }
    }
}

impl<P: Platform> GateCell<P> {
    /// Creates a closed cell.
    pub fn new() -> Self {
        GateCell {
            mode: P::U32::new(mode::SHUT),
            is_group: P::U32::new(0),
            epoch: P::U64::new(0),
            boottime: DeadlineWindow::closed(),
            clock: P::U64::new(0),
            phase: P::U32::new(0),
            drain: P::U32::new(0),
            library: P::U64::new(0),
            kind: P::U32::new(kind::BOOTTIME),
            needs_memory_fence: P::U32::new(0),
            reason: P::U32::new(DenialReason::NeverGranted as u32),
            idle: P::U32::new(0),
            lease_end: P::U64::new(0),
            injected: P::U64::new(0),
            epoch_seen: P::U64::new(0),
            shared_slots: P::U32::new(0),
            awaits_write: P::U32::new(0),
            async_epoch: P::U64::new(0),
            observed: P::U64::new(0),
            rejected: std::array::from_fn(|_| P::U64::new(0)),
            passed: P::U64::new(0),
            uncertain: P::U64::new(0),
            attached: P::U64::new(0),
            owner: P::U64::new(0),
            storage_failures: P::U64::new(0),
            list_node: P::U64::new(0),
            requires_sync: P::U32::new(0),
            has_dropped: P::U32::new(0),
        }
    }
}

impl<P: Platform> Default for GateCell<P> {
    fn default() -> Self {
        GateCell::new()
    }
}

impl<P: Platform> Default for PermitCounters<P> {
    fn default() -> Self {
        PermitCounters {
            entered: P::U64::new(0),
            left: P::U64::new(0),
            left_remote: P::U64::new(0),
            min_margin_complement: P::U64::new(0),
        }
    }
}

const _: () = {
    assert!(size_of::<CounterSlot>() == 128);
    assert!(size_of::<GateCell>() <= SLOTS_OFFSET);
};
