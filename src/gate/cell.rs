//! Memory layout of a gate. `include/tenure_gate.h` repeats the layout field by field, and
//! `tests/integration/gate/inline_header.rs` compares the two.

use super::platform::{AtomicWord, NativePlatform, Platform};

/// Number of slots that belong to one thread each.
pub const SLOTS: usize = 1024;
/// Number of slots that the threads beyond [`SLOTS`] share, with atomic read-modify-writes.
pub const STRIPES: usize = 32;
/// Offset of the first slot from the cell.
pub const SLOTS_OFFSET: usize = 4096;
/// Offset of a slot's second counters from its first. It is a bit that no slot's own offset has.
pub const PHASE: u32 = size_of::<PermitCounters>() as u32;
/// Deadline that no clock reading meets: the gate is closed.
pub const NEVER: u64 = 1 << 63;

/// Values of [`GateCell::mode`] and of [`super::RawPermit::mode`]. The hot path knows DISABLED,
/// BOOTTIME and TSC and leaves the others to the library.
pub mod mode {
    /// A cell in a forked child, where its memory reads as zeros; or a permit that has ended.
    pub const WIPED: u32 = 0;
    /// Every write passes.
    pub const DISABLED: u32 = 1;
    /// Writes are checked by CLOCK_BOOTTIME.
    pub const BOOTTIME: u32 = 2;
    /// Writes are checked by the TSC.
    pub const TSC: u32 = 3;
    /// Every write passes; those that would have been refused are counted.
    pub const LOG_ONLY: u32 = 4;
    /// Writes are checked by the library alone, because they need a fence, the clock is an
    /// injected one, or the gate is open before its first lease.
    pub const LIBRARY: u32 = 5;
    /// Closed for good.
    pub const SHUT: u32 = 6;
    /// Permit of a write whose class needs no lease.
    pub const EXEMPT: u32 = 7;
    /// The permit of a batch that writes nothing: never refused, always held.
    pub const EMPTY: u32 = 8;
}

/// Clocks by which the library checks the deadlines ([`GateCell::kind`]).
pub mod kind {
    /// CLOCK_BOOTTIME through [`super::GateCell::clock`].
    pub const BOOTTIME: u32 = 0;
    /// The TSC.
    pub const TSC: u32 = 1;
    /// An injected clock object, with the BOOTTIME deadlines.
    pub const INJECTED: u32 = 2;
}

/// Reason for which a write is refused. The numbers are part of the C interface: append new
/// ones, never change old ones.
#[repr(u32)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DenialReason {
    /// No lease was granted since the gate opened or was reset.
    NeverGranted = 1,
    /// The lease has ended, or is so near its end that new writes could not finish in it.
    Expired = 2,
    /// A higher epoch belongs to another node.
    Superseded = 3,
    /// The gate is being drained, or was, for a hand-over.
    Draining = 4,
    /// The clocks disagree, or the publisher did not renew the published deadline within the
    /// leash.
    Clock = 5,
    /// A failure ended the library's work; nothing is known of the lease any more.
    Poisoned = 6,
    /// This process is a forked child of the one that opened the gate.
    Forked = 7,
    /// The gate was closed.
    Closed = 8,
    /// The machine was suspended; no lease has been granted since.
    Suspended = 9,
    /// The machine was restored from a snapshot, cloned or moved: another copy may hold the same
    /// office. Only a higher epoch opens the gate again.
    Restored = 10,
    /// The host has shown no sign of life for longer than `gate.beat_timeout_ms`.
    HostSilent = 11,
}

impl DenialReason {
    /// Every reason, in numeric order.
    pub const ALL: [DenialReason; 11] = [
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
        DenialReason::HostSilent,
    ];

    /// The reason with this number.
    pub fn from_code(code: u32) -> Option<DenialReason> {
        DenialReason::ALL.into_iter().find(|r| *r as u32 == code)
    }

    /// The stable name, in lower case with underscores.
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
            DenialReason::HostSilent => "host_silent",
        }
    }
}

impl std::fmt::Display for DenialReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

/// Class of a write. The numbers are part of the C interface: append new ones, never change old
/// ones.
#[repr(u32)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum WriteClass {
    /// A client's write: needs the lease, is counted, is acknowledged only on
    /// [`super::Verdict::Held`].
    #[default]
    Client = 0,
    /// A write that a replica applies from its master. The sender's lease covers it, not this
    /// node's. It passes while this gate is not open. While the gate is open it is refused as
    /// [`DenialReason::Superseded`], because a node in office has no master.
    Replication = 1,
    /// Loading before the node serves (restore, full synchronisation): as
    /// [`WriteClass::Replication`].
    Bootstrap = 2,
    /// A write of the server's own that can wait (expiry of keys, compaction). It needs the
    /// lease as a client's write does. Its refusals are normal and are not counted.
    Deferrable = 3,
}

impl WriteClass {
    /// The class with this number.
    pub fn from_code(code: u32) -> Option<WriteClass> {
        [WriteClass::Client, WriteClass::Replication, WriteClass::Bootstrap, WriteClass::Deferrable]
            .into_iter()
            .find(|c| *c as u32 == code)
    }
}

/// Deadlines by one clock. A deadline `d` is open at `now` if and only if `d - now < limit`,
/// unsigned. So one subtraction finds the gate closed in three cases: the deadline has passed,
/// it is [`NEVER`], or the clock was set back by more than the limit.
#[repr(C)]
#[derive(Debug)]
pub struct DeadlineWindow<P: Platform = NativePlatform> {
    /// Last instant at which a write is let in.
    pub soft: P::U64,
    /// Last instant at which the header's fast path may find a write to be held. It lies well
    /// before `last`. Later verdicts come from the library, which measures how little time was
    /// left; earlier ones stay cheap.
    pub hard: P::U64,
    /// Longest time by which a valid deadline can lie ahead.
    pub limit: P::U64,
    /// Last instant at which a write in flight may be acknowledged.
    pub last: P::U64,
}

/// The shared words of one gate.
///
/// Zeroed memory is a closed gate. A forked child finds its gates zeroed.
#[repr(C, align(64))]
#[derive(Debug)]
pub struct GateCell<P: Platform = NativePlatform> {
    /// One of [`mode`].
    pub mode: P::U32,
    /// Layout version, 2.
    pub layout: P::U32,
    /// Epoch under which the deadlines hold. Never decreases.
    pub epoch: P::U64,
    /// Deadlines by CLOCK_BOOTTIME (or the injected clock), ns.
    pub boottime: DeadlineWindow<P>,
    /// Address of a `clock_gettime`, normally the vDSO's own.
    pub clock: P::U64,
    /// Offset within each slot of the counters for new permits: 0 or [`PHASE`].
    pub phase: P::U32,
    /// Number of the drain that began last.
    pub drain: P::U32,
    /// Deadlines by the TSC, ticks.
    pub tsc: DeadlineWindow<P>,
    /// One of [`kind`].
    pub kind: P::U32,
    /// 1: writers must fence, there is no process-wide barrier.
    pub fenced: P::U32,
    /// Reason for which the publisher closed the gate ([`DenialReason`]); 0 while it is open.
    pub reason: P::U32,
    /// Number of the last drain that saw every permit end.
    pub idle: P::U32,
    /// Last instant, by CLOCK_BOOTTIME, at which the lease alone would let writes in. A gate
    /// that closes earlier was closed by the leash: its reason is `clock` and not `expired`.
    pub lease_end: P::U64,
    /// Address of the injected clock, or 0.
    pub injected: P::U64,
    /// Highest epoch seen, of this node or another.
    pub epoch_seen: P::U64,
    /// Refusals by [`DenialReason`].
    pub refused: [P::U64; 16],
    /// Writes that passed only because the mode is log-only.
    pub passed: P::U64,
    /// Writes that finished without a provably valid lease.
    pub uncertain: P::U64,
}

/// Counts of the permits that one thread was given during one phase of the gate. Only that thread
/// writes `entered` and `left`.
#[repr(C, align(64))]
#[derive(Debug)]
pub struct PermitCounters<P: Platform = NativePlatform> {
    /// Permits given, less those taken back at once.
    pub entered: P::U64,
    /// Permits finished by the thread that took them.
    pub left: P::U64,
    /// Permits finished by other threads.
    pub left_remote: P::U64,
    /// Bitwise complement of the least time that was left when the library found a write to be
    /// held, ns by BOOTTIME; 0: none yet.
    pub closest: P::U64,
}

/// Counters of one thread at one gate. [`GateCell::phase`] selects those for new permits, and a
/// permit knows its own. So [`super::GateRef::grace`] can wait for old permits while new ones are
/// given.
pub type CounterSlot<P = NativePlatform> = [PermitCounters<P>; 2];

impl<P: Platform> DeadlineWindow<P> {
    fn closed() -> Self {
        DeadlineWindow {
            soft: P::U64::new(NEVER),
            hard: P::U64::new(NEVER),
            limit: P::U64::new(0),
            last: P::U64::new(NEVER),
        }
    }
}

impl<P: Platform> GateCell<P> {
    /// Makes the cell of a closed gate.
    pub fn new() -> Self {
        GateCell {
            mode: P::U32::new(mode::SHUT),
            layout: P::U32::new(2),
            epoch: P::U64::new(0),
            boottime: DeadlineWindow::closed(),
            clock: P::U64::new(0),
            phase: P::U32::new(0),
            drain: P::U32::new(0),
            tsc: DeadlineWindow::closed(),
            kind: P::U32::new(kind::BOOTTIME),
            fenced: P::U32::new(0),
            reason: P::U32::new(DenialReason::NeverGranted as u32),
            idle: P::U32::new(0),
            lease_end: P::U64::new(0),
            injected: P::U64::new(0),
            epoch_seen: P::U64::new(0),
            refused: std::array::from_fn(|_| P::U64::new(0)),
            passed: P::U64::new(0),
            uncertain: P::U64::new(0),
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
            closest: P::U64::new(0),
        }
    }
}

const _: () = {
    assert!(size_of::<CounterSlot>() == 128);
    assert!(size_of::<GateCell>() <= SLOTS_OFFSET);
    assert!(std::mem::offset_of!(GateCell, tsc) == 64);
};
