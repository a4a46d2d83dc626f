//! Lock-free routing table: one atomic `u64` per shard holds its gate index, state and version.
//! All shards of a group use the same gate.
//!
//! A shard migration must stop writes to one shard without closing the gate that the shard shares
//! with other shards. A writer loads the shard's entry, takes a permit from the gate in that entry,
//! and reloads the entry. The write is admitted if the entry is unchanged. To stop writes, the
//! [`RoutePublisher`] updates the entry. The code that requested the update then waits for a grace
//! period ([`GateRef::grace`]), which lasts until all permits that were outstanding at its start
//! have finished.
//!
//! This is safe because the writer takes its permit before the reload. Either the grace period
//! waits for that permit, or the reload sees the new entry.

#![allow(unsafe_code)]

use std::ptr::NonNull;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicPtr, AtomicU32, AtomicU64};
use std::time::Duration;

use super::cell::{DenialReason, GateCell};
use super::group::{GroupGate, GroupPermit};
use super::permit::{GateRef, Verdict};
use crate::base::{Error, Result, Status};

/// Maximum number of gates in a routing table.
pub const ROUTED_GATES: usize = 4096;
/// Width of the gate index in a routing entry, in bits.
const ROUTE_GATE_BITS: u32 = 30;
/// Number of low bits that hold the entry's version in a *stamp*, the value that
/// [`RouteRef::check`] returns. The remaining bits hold the gate's epoch.
const STAMP_BITS: u32 = 24;
const GATE_MASK: u64 = (1 << ROUTE_GATE_BITS) - 1;

/// State of a shard in this process. The values are stored in routing entries.
#[repr(u8)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RouteState {
    /// The shard does not exist, or its placement is not known yet.
    #[default]
    Unknown = 0,
    /// The shard belongs to a group that this process is not part of.
    Away = 1,
    /// Admission is decided by the gate in the routing entry.
    Open = 2,
    /// A migration has paused writes to the shard for its cutover.
    Frozen = 3,
}

/// Why a routed write was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteDenial {
    /// The gate of the shard's group is closed.
    Gate(DenialReason),
    /// The shard belongs to another group.
    Away,
    /// A migration has paused writes to the shard for its cutover. Retry later.
    Frozen,
    /// The shard does not exist, or its placement is not known yet.
    Unknown,
    /// A write to all shards of a group is not possible while one of those shards is migrating.
    Migrating,
}

impl RouteDenial {
    /// Returns the C ABI code.
    pub const fn code(self) -> i32 {
        match self {
            RouteDenial::Gate(reason) => reason as i32,
            RouteDenial::Away => 32,
            RouteDenial::Frozen => 33,
            RouteDenial::Unknown => 34,
            RouteDenial::Migrating => 35,
        }
    }

    /// Returns the stable snake_case name.
    pub fn name(self) -> &'static str {
        match self {
            RouteDenial::Gate(reason) => reason.name(),
            RouteDenial::Away => "away",
            RouteDenial::Frozen => "frozen",
            RouteDenial::Unknown => "unknown_shard",
            RouteDenial::Migrating => "migrating",
        }
    }
}

/// Routing table header, read by all threads.
#[derive(Debug)]
struct RouteCells {
    /// Number of shards, or 0 before the first update.
    shards: AtomicU32,
    /// One entry per shard: gate index (bits 0-29), [`RouteState`] (30-31) and version (32-63).
    words: *const AtomicU64,
    /// Gates, by gate index.
    gates: *const AtomicPtr<GateCell>,
}

/// A writer's handle to the routing table. It is cheap to copy and never dangles, because the table
/// is never freed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(transparent)]
pub struct RouteRef(NonNull<RouteCells>);

// SAFETY: the table contains only atomics and immutable pointers, and is never freed.
unsafe impl Send for RouteRef {}
// SAFETY: as above.
unsafe impl Sync for RouteRef {}

/// Maps zeroed memory for `count` items, which is wiped in forked children and never unmapped.
fn map<T>(count: usize) -> Result<*const T> {
    let bytes = count * size_of::<T>();
    // SAFETY: this creates a new anonymous mapping and affects no existing memory.
    let base = unsafe {
        libc::mmap(
            std::ptr::null_mut(),
            bytes,
            libc::PROT_READ | libc::PROT_WRITE,
            libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE,
            -1,
            0,
        )
    };
    if base == libc::MAP_FAILED {
        return Err(Error::io("cannot map the routing table", &std::io::Error::last_os_error()));
    }
    // Failure is harmless: a child then inherits the entries, but its gates are closed.
    // SAFETY: the range is exactly the new mapping, which starts out zeroed.
    unsafe { crate::base::platform::wipe_on_fork(base, bytes) };
    Ok(base.cast())
}

impl RouteRef {
    #[inline]
    fn cells(self) -> &'static RouteCells {
        // SAFETY: `RoutePublisher::new` leaks the allocation.
        unsafe { self.0.as_ref() }
    }

    #[inline]
    fn entry(self, shard: u32) -> Option<&'static AtomicU64> {
        let cells = self.cells();
        // SAFETY: `RoutePublisher::publish` never sets `shards` above the capacity of `words`.
        (shard < cells.shards.load(Acquire)).then(|| unsafe { &*cells.words.add(shard as usize) })
    }

    /// Decodes a routing entry, and returns its gate if the shard is open.
    #[inline]
    fn decode(self, word: u64) -> std::result::Result<GroupGate, RouteDenial> {
        match (word >> ROUTE_GATE_BITS) & 3 {
            1 => return Err(RouteDenial::Away),
            2 => {}
            3 => return Err(RouteDenial::Frozen),
            _ => return Err(RouteDenial::Unknown),
        }
        let index = (word & GATE_MASK) as usize % ROUTED_GATES;
        // SAFETY: `gates` has `ROUTED_GATES` items, each of which is NULL or a gate's cell.
        let gate = unsafe { (*self.cells().gates.add(index)).load(Acquire) };
        // SAFETY: as above.
        unsafe { GateRef::from_raw(gate) }.map(GroupGate).ok_or(RouteDenial::Away)
    }

    /// Requests a permit for a client write to `shard`.
    ///
    /// # Errors
    /// The reason the write was rejected.
    #[inline]
    pub fn enter(self, shard: u32) -> std::result::Result<RoutePermit, RouteDenial> {
        let atomic = self.entry(shard).ok_or(RouteDenial::Unknown)?;
        loop {
            let word = atomic.load(Acquire);
            let gate = self.decode(word)?;
            let permit = gate.enter().map_err(RouteDenial::Gate)?;
            // If the entry changed, a grace period may have missed this permit. Drop the permit and
            // retry.
            if atomic.load(Acquire) == word {
                return Ok(RoutePermit { permit, routes: self, gate, shard });
            }
        }
    }

    /// Returns the gate of `shard`, whether or not the gate is open. If the caller took a permit
    /// from that gate before this call, the permit also covers writes to `shard`.
    ///
    /// # Errors
    /// The reason why the routing entry rejects writes.
    pub fn gate(self, shard: u32) -> std::result::Result<GroupGate, RouteDenial> {
        self.decode(self.entry(shard).ok_or(RouteDenial::Unknown)?.load(Acquire))
    }

    /// Returns a *stamp* if this process currently owns `shard` and may serve reads. The stamp is a
    /// number that changes whenever the shard's entry or the gate's epoch changes. Call this method
    /// before and after a read: equal stamps prove ownership throughout the read.
    ///
    /// # Errors
    /// Same as [`RouteRef::enter`].
    pub fn check(self, shard: u32) -> std::result::Result<u64, RouteDenial> {
        let word = self.entry(shard).ok_or(RouteDenial::Unknown)?.load(Acquire);
        let epoch = self.decode(word)?.check().map_err(RouteDenial::Gate)?;
        Ok(stamp(word, epoch))
    }
}

/// Combines the entry's version with the gate's epoch. Both are needed. A shard can migrate away
/// and back under the same epoch, and the epoch can change without any change to the entry.
fn stamp(word: u64, epoch: u64) -> u64 {
    epoch << STAMP_BITS | (word >> 32) & ((1 << STAMP_BITS) - 1)
}

/// Permission to write to shards of one group. It counts as an in-flight write until it is finished
/// or dropped.
#[derive(Debug)]
#[must_use = "a permit is counted as a write in flight until it is finished or dropped"]
pub struct RoutePermit {
    permit: GroupPermit,
    routes: RouteRef,
    gate: GroupGate,
    shard: u32,
}

impl RoutePermit {
    /// Returns the epoch to store with the write.
    pub fn epoch(&self) -> u64 {
        self.permit.epoch()
    }

    /// Extends the permit to another shard of the same group. The shard for which the permit was
    /// issued is admitted even while it is frozen, because its cutover waits for this permit.
    ///
    /// # Errors
    /// Same as [`RouteRef::enter`]; [`RouteDenial::Away`] if the shard belongs to another group.
    pub fn extend(&self, shard: u32) -> std::result::Result<(), RouteDenial> {
        if shard == self.shard || self.routes.gate(shard)? == self.gate {
            Ok(())
        } else {
            Err(RouteDenial::Away)
        }
    }

    /// Converts to a permit that covers the same shards but cannot be extended.
    #[inline]
    pub fn into_group_permit(self) -> GroupPermit {
        self.permit
    }

    /// See [`GroupPermit::finish_at`]. For the other endings, call
    /// [`RoutePermit::into_group_permit`].
    pub fn finish_at(self, offset: u64, timeout: Duration) -> Verdict {
        self.permit.finish_at(offset, timeout)
    }
}

/// Updates a node's routing table. The caller must guard the publisher with a lock.
#[derive(Debug)]
pub struct RoutePublisher {
    routes: RouteRef,
    /// Capacity of `words`, in shards.
    capacity: u32,
    /// Table version. An update that changes entries increments the version, and stores it in those
    /// entries.
    version: u32,
}

impl RoutePublisher {
    /// Reserves address space for `capacity` shards. Only entries in use consume memory.
    ///
    /// # Errors
    /// [`Status::Io`] if the memory cannot be mapped.
    pub fn new(capacity: u32) -> Result<RoutePublisher> {
        let cells = Box::new(RouteCells {
            shards: AtomicU32::new(0),
            words: map(capacity as usize)?,
            gates: map(ROUTED_GATES)?,
        });
        Ok(RoutePublisher {
            routes: RouteRef(NonNull::from(Box::leak(cells))),
            capacity,
            version: 0,
        })
    }

    /// Returns the writers' handle.
    pub fn routes(&self) -> RouteRef {
        self.routes
    }

    /// Registers `gate` at `index`. Do not replace a gate while any entry refers to it.
    ///
    /// # Errors
    /// [`Status::Limit`] if `index` is [`ROUTED_GATES`] or more.
    pub fn set_gate(&mut self, index: u32, gate: GateRef) -> Result<()> {
        if index as usize >= ROUTED_GATES {
            let text =
                format!("cannot add a group: the limit is {ROUTED_GATES} groups per process");
            return Err(Error::new(Status::Limit, text));
        }
        // SAFETY: `index` was checked against the length of `gates`.
        let slot = unsafe { &*self.routes.cells().gates.add(index as usize) };
        slot.store(gate.as_ptr().cast_mut(), Release);
        Ok(())
    }

    /// Publishes the state and gate index of every shard, in shard order. Returns whether any entry
    /// changed.
    pub fn publish(&mut self, states: impl IntoIterator<Item = (RouteState, u32)>) -> bool {
        let (mut count, mut changed) = (0, false);
        let version = self.version.wrapping_add(1);
        for (state, gate) in states.into_iter().take(self.capacity as usize) {
            // SAFETY: `count` is below `capacity`, the capacity of `words`.
            let atomic = unsafe { &*self.routes.cells().words.add(count as usize) };
            let value = u64::from(gate) & GATE_MASK | (state as u64) << ROUTE_GATE_BITS;
            // Unchanged entries keep their version, so concurrent reads and writes need not retry.
            if atomic.load(Relaxed) & u64::from(u32::MAX) != value {
                atomic.store(value | u64::from(version) << 32, Release);
                changed = true;
            }
            count += 1;
        }
        self.routes.cells().shards.store(count, Release);
        if changed {
            self.version = version;
        }
        changed
    }
}
