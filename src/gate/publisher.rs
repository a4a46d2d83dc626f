//! The publisher tracks this node's lease and writes the lease's deadlines to the gate's cell. The
//! publisher takes the time as an argument, persists epochs through a trait, and returns state
//! changes as events.
//!
//! The cell holds an *admission* deadline for starting a write, and a later deadline for
//! *confirming* the write (allowing it to be acknowledged). Neither deadline is published more than
//! one *refresh window* (`gate.refresh_window_ms`) ahead. The node must therefore call
//! [`Publisher::tick`] periodically to move the deadlines forward.

use crate::base::ids::RESTORED_TOKENS;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release, SeqCst};

use super::cell::{DenialReason, GateCell, NEVER, kind, mode};
use super::epochs::EpochStore;
use super::event::{GateEvent, RejectionCounts};
use super::lease::{Lease, expiry_after, later};
use super::nonces::Nonces;
use super::options::{GateMode, GateOptions};
use super::permit::GateRef;
use super::recent::{RecentCount, RecentMin};
use super::stats::GatePhase;
use super::{platform, protocol, region, stats};
use crate::base::clock::holder_ttl;
use crate::base::{Clock, Error, Moment, Result, Status};

const MS: u64 = 1_000_000;
/// The time until each published deadline is shortened by 1/8. This margin is needed because
/// writers read only CLOCK_BOOTTIME, which may run slow between refreshes: the kernel
/// can slew CLOCK_BOOTTIME by up to 10% plus 500 ppm.
const SLEW_DIVISOR: u64 = 8;
/// Minimum interval between rejection summaries.
const SUMMARY_INTERVAL_NS: u64 = 1_000 * MS;
/// Exclusive upper bound on epochs and fencing tokens.
const EPOCH_END: u64 = 1 << 63;

/// Arguments to [`Publisher::new`].
#[derive(Debug)]
pub struct GateSetup {
    /// The gate's name, also used as its key in the epoch store.
    pub name: String,
    /// Gate settings.
    pub options: GateOptions,
    /// Persistent storage for the highest epoch.
    pub epochs: Arc<dyn EpochStore>,
    /// Replaces the system clock, for virtual time. The gate never frees this clock.
    pub injected: Option<Arc<dyn Clock>>,
}

/// Counters updated only by the publisher.
#[derive(Debug, Default)]
pub(super) struct PublisherCounters {
    pub(super) grants: u64,
    pub(super) renewals: u64,
    pub(super) rejected_grants: u64,
    pub(super) losses: u64,
    pub(super) drains: u64,
    pub(super) forced_closes: u64,
    pub(super) min_remaining_ns: Option<u64>,
    pub(super) round_trip_ns: Option<u64>,
    pub(super) longest_gap_ns: u64,
    pub(super) recent_remaining_ns: RecentMin,
    pub(super) recent_rejections: RecentCount,
    pub(super) recent_passed: RecentCount,
}

/// Publishes one gate's epoch and deadlines. It is not internally synchronized: the caller must
/// guard it with a lock. Methods block only in [`EpochStore::persist_all`].
#[derive(Debug)]
pub struct Publisher {
    pub(super) name: String,
    pub(super) options: GateOptions,
    pub(super) cell: GateRef,
    /// Whether this gate owns the shared gate that `cell` is attached to.
    pub(super) owns_shared: bool,
    pub(super) epochs: Arc<dyn EpochStore>,
    /// Highest epoch known to be durable.
    epoch_stored: u64,
    pub(super) mode: GateMode,
    pub(super) needs_memory_fence: bool,
    pub(super) injected: bool,
    /// Set once the gate has been shut down.
    pub(super) shut_reason: Option<DenialReason>,
    pub(super) lease: Option<Lease>,
    /// Whether the gate still admits writes without a lease. The unsafe option `gate.start_open`
    /// allows that until the first grant.
    pub(super) start_open: bool,
    /// Whether the gate was admitting writes at the last refresh.
    pub(super) open: bool,
    pub(super) reason: DenialReason,
    /// Start time and epoch of the drain in progress.
    pub(super) draining: Option<(Moment, u64)>,
    /// Highest epoch that was drained, or that another copy of this process may hold after the
    /// machine was restored from a snapshot. A grant with this epoch is rejected.
    pub(super) retired_epoch: u64,
    /// Time and epoch of the last lease loss, kept while that epoch's writes may still be in
    /// flight.
    pub(super) lost_epoch: Option<(Moment, u64)>,
    pub(super) epoch_seen: u64,
    /// The reported holder of `epoch_seen`, if it is another node.
    pub(super) other_holder: Option<String>,
    pub(super) nonces: Nonces,
    pub(super) counters: PublisherCounters,
    last_refresh: Option<Moment>,
    summary_at: Moment,
    pub(super) reported_rejections: RejectionCounts,
}

impl Publisher {
    /// Creates a gate and loads its highest epoch from the store. The gate rejects writes until the
    /// first grant, unless its mode or `start_open` allows them.
    ///
    /// # Errors
    /// The store's error, or [`Status::Io`] if the gate's memory cannot be mapped or cannot be set
    /// up to be wiped on fork.
    pub fn new(setup: GateSetup, now: Moment, events: &mut Vec<GateEvent>) -> Result<Publisher> {
        let epoch_seen = setup.epochs.load(&setup.name)?.unwrap_or(0);
        let cell = region::map()?;
        let needs_memory_fence = !platform::register_barrier();
        let fields = cell.fields();
        fields.clock.store(region::clock_address(), Relaxed);
        fields.needs_memory_fence.store(u32::from(needs_memory_fence), Relaxed);
        fields.epoch_seen.store(epoch_seen, Relaxed);
        fields.boottime.limit.store(setup.options.refresh_window_ns.saturating_add(MS), Relaxed);
        let injected = setup.injected.is_some();
        if let Some(clock) = setup.injected {
            fields.injected.store(region::pin_clock(clock), Relaxed);
            fields.kind.store(kind::INJECTED, Relaxed);
        }
        let mut publisher = Publisher {
            name: setup.name,
            cell,
            owns_shared: false,
            epochs: setup.epochs,
            epoch_stored: epoch_seen,
            mode: setup.options.mode,
            needs_memory_fence,
            injected,
            shut_reason: None,
            lease: None,
            start_open: setup.options.start_open,
            open: false,
            reason: DenialReason::NeverGranted,
            draining: None,
            lost_epoch: None,
            retired_epoch: 0,
            epoch_seen,
            other_holder: None,
            nonces: Nonces::default(),
            counters: PublisherCounters::default(),
            last_refresh: None,
            summary_at: now,
            reported_rejections: RejectionCounts::default(),
            options: setup.options,
        };
        publisher.refresh(now, events);
        publisher.publish_mode();
        Ok(publisher)
    }

    /// Returns the writers' handle. Copies of the handle stay valid for the life of the process,
    /// and report a closed gate after [`Publisher::close`].
    pub fn cell(&self) -> GateRef {
        self.cell
    }

    /// Returns the shared gate that this gate owns. Returns `None` in a forked child, because the
    /// cell holds the shared gate's address and a fork zeroes the cell.
    pub(super) fn owned_shared(&self) -> Option<GateRef> {
        self.cell.attached().filter(|_| self.owns_shared)
    }

    /// Iterates over the cells to which every change of the lease is published.
    pub(super) fn cells(&self) -> impl Iterator<Item = &'static GateCell> + use<> {
        std::iter::once(self.cell).chain(self.owned_shared()).map(GateRef::fields)
    }

    /// Changes the enforcement mode. `disabled` immediately admits all writes.
    ///
    /// # Errors
    /// [`Status::Closed`] or [`Status::Poisoned`].
    pub fn set_mode(&mut self, mode: GateMode) -> Result<()> {
        self.check_alive()?;
        self.mode = mode;
        self.publish_mode();
        Ok(())
    }

    /// Returns whether the gate was admitting writes at the last refresh.
    pub fn is_open(&self) -> bool {
        self.open
    }

    pub(super) fn check_alive(&self) -> Result<()> {
        match self.shut_reason {
            None => Ok(()),
            Some(DenialReason::Poisoned) => Err(Status::Poisoned.into()),
            Some(_) => Err(Status::Closed.into()),
        }
    }

    /// Installs or extends a lease that expires at `expiry`. The caller has validated `epoch`.
    pub(super) fn install_lease(
        &mut self,
        epoch: u64,
        expiry: Moment,
        ttl_ns: u64,
        now: Moment,
        events: &mut Vec<GateEvent>,
    ) {
        let held = self.lease.filter(|lease| lease.epoch == epoch);
        if let Some(lease) = held {
            let remaining = lease.remaining_ns(now);
            self.counters.min_remaining_ns = Some(
                self.counters.min_remaining_ns.map_or(remaining, |lowest| lowest.min(remaining)),
            );
            self.counters.recent_remaining_ns.record(remaining, now.boottime_ns);
        }
        let budget_ns = self.options.drain_budget_ns.unwrap_or(ttl_ns / 10).min(ttl_ns);
        let expiry = held.map_or(expiry, |lease| later(lease.expiry, expiry));
        self.lease = Some(Lease {
            epoch,
            expiry,
            ttl_ns,
            budget_ns,
            at_risk_reported: false,
            heartbeat_interval: None,
        });
        let was_open = self.open && held.is_some();
        self.counters.renewals += u64::from(was_open);
        self.counters.grants += u64::from(!was_open);
        for cell in self.cells().filter(|cell| cell.epoch.load(Relaxed) != epoch) {
            // This only clears the old deadlines and stores the epoch. `refresh` sets the new ones.
            protocol::publish(cell, epoch, || {});
        }
        self.clear_start_open();
        self.refresh(now, events);
        if self.open && !was_open {
            events.push(GateEvent::Granted { epoch, remaining_ns: self.remaining_ns(now) });
        }
    }

    /// Clears `start_open` on the first grant, loss or drain.
    pub(super) fn clear_start_open(&mut self) {
        if std::mem::take(&mut self.start_open) {
            self.publish_mode();
        }
    }

    /// Returns the nanoseconds until the lease expires, or 0 if there is no lease.
    pub fn remaining_ns(&self, now: Moment) -> u64 {
        self.lease.map_or(0, |lease| lease.remaining_ns(now))
    }

    /// Refreshes the deadlines and reports state changes. Returns the nanoseconds until the next
    /// call is due. If the calls stop, the gate closes within one refresh window.
    pub fn tick(&mut self, now: Moment, events: &mut Vec<GateEvent>) -> u64 {
        if let Some(last) = self.last_refresh.filter(|_| self.open) {
            self.counters.longest_gap_ns = self.counters.longest_gap_ns.max(last.elapsed_ns(now));
        }
        self.refresh(now, events);
        self.check_lost_epoch(now, events);
        self.report_rejections(now, events);
        self.next_tick_ns(now)
    }

    fn next_tick_ns(&self, now: Moment) -> u64 {
        let idle = if self.lost_epoch.is_some() {
            4 * MS
        } else {
            self.options.refresh_window_ns.max(4 * MS) / 4
        };
        let Some(lease) = self.lease.as_ref().filter(|_| self.shut_reason.is_none()) else {
            return idle;
        };
        let remaining = if self.open { lease.admission_ns(now) } else { lease.remaining_ns(now) };
        let risk = lease.remaining_ns(now).saturating_sub(lease.ttl_ns / 3);
        let next = if risk > 0 && !lease.at_risk_reported {
            (remaining / 4).min(risk)
        } else {
            remaining / 4
        };
        next.clamp(MS, idle)
    }

    /// Recomputes the gate's state and published deadlines from the lease and the current time.
    pub(super) fn refresh(&mut self, now: Moment, events: &mut Vec<GateEvent>) {
        self.last_refresh = Some(now);
        if self.shut_reason.is_some() {
            return;
        }
        if self.start_open {
            let window = self.options.refresh_window_ns;
            self.open = true;
            self.set_reason(None);
            self.publish_windows(now, window, window);
            return;
        }
        let Some(mut lease) = self.lease else { return };
        let (admission, remaining) = (lease.admission_ns(now), lease.remaining_ns(now));
        let draining = self.draining.is_some();
        let was_open = std::mem::replace(&mut self.open, admission > 0 && !draining);
        if was_open && !self.open {
            self.report_loss(lease.epoch, DenialReason::Expired, events);
        } else if !self.open && !draining {
            self.set_reason(Some(DenialReason::Expired));
        }
        if remaining == 0 {
            self.cells().for_each(protocol::retract);
            self.lease = None;
            self.report_overrun(lease.epoch, events);
            return;
        }
        if self.open {
            self.set_reason(None);
            if remaining <= lease.ttl_ns / 3 && !lease.at_risk_reported {
                lease.at_risk_reported = true;
                events.push(GateEvent::AtRisk {
                    epoch: lease.epoch,
                    remaining_ns: remaining,
                    heartbeat_interval: lease.heartbeat_interval,
                });
            }
        }
        self.lease = Some(lease);
        let guarded = |ns: u64| ns - ns / SLEW_DIVISOR;
        let capped = |ns: u64| ns.min(self.options.refresh_window_ns);
        let (admit_ns, confirm_ns) = (guarded(admission), guarded(remaining));
        // A write that is rejected before `lease_end` is reported as `clock` (a missed refresh).
        // Refreshes are at least 1 ms apart, so the last millisecond counts as `expired`.
        let lease_end = now.boottime_ns.saturating_add(admit_ns.saturating_sub(MS));
        self.cells().for_each(|cell| cell.lease_end.store(lease_end, Relaxed));
        let admit_ns = if self.open { capped(admit_ns) } else { 0 };
        self.publish_windows(now, admit_ns, capped(confirm_ns));
    }

    /// Publishes deadlines that admit writes for `admit_ns` and confirm them for `confirm_ns` from
    /// `now`.
    fn publish_windows(&mut self, now: Moment, admit_ns: u64, confirm_ns: u64) {
        let deadline =
            |span: u64| if span == 0 { NEVER } else { now.boottime_ns.saturating_add(span - 1) };
        for cell in self.cells() {
            protocol::extend(&cell.boottime, deadline(admit_ns), deadline(confirm_ns));
        }
    }

    pub(super) fn publish_mode(&self) {
        let cell_mode = |has_fast_path: bool| match (self.shut_reason, self.mode) {
            (Some(_), _) => mode::SHUT,
            (_, GateMode::Disabled) => mode::DISABLED,
            (_, GateMode::LogOnly) if has_fast_path => mode::LOG_ONLY_BOOTTIME,
            (_, GateMode::LogOnly) => mode::LOG_ONLY,
            (_, GateMode::Block) if has_fast_path => mode::BOOTTIME,
            (_, GateMode::Block) => mode::GENERAL,
        };
        let has_fast_path = !self.needs_memory_fence && !self.injected;
        self.cell.fields().mode.store(cell_mode(has_fast_path), SeqCst);
        if let Some(shared) = self.owned_shared() {
            shared.fields().mode.store(cell_mode(false), SeqCst);
        }
    }

    pub(super) fn set_reason(&mut self, reason: Option<DenialReason>) {
        if let Some(reason) = reason {
            self.reason = reason;
        }
        self.cells().for_each(|cell| cell.reason.store(reason.map_or(0, |r| r as u32), Release));
    }

    /// Emits [`GateEvent::Overrun`] if writes are still in flight.
    pub(super) fn report_overrun(&self, epoch: u64, events: &mut Vec<GateEvent>) {
        let in_flight = self.cell.in_flight();
        if in_flight != 0 {
            events.push(GateEvent::Overrun { epoch, in_flight });
        }
    }

    /// Emits [`GateEvent::Drained`] once the last write of a lost epoch has finished.
    fn check_lost_epoch(&mut self, now: Moment, events: &mut Vec<GateEvent>) {
        let Some((since, epoch)) = self.lost_epoch else { return };
        // A gate that was shut down by an internal failure (poisoned) still emits `Drained`,
        // because the host is waiting for that event.
        let is_closed = self.shut_reason == Some(DenialReason::Closed);
        if self.open || is_closed || self.draining.is_some() {
            self.lost_epoch = None;
            return;
        }
        if self.cell.is_idle() {
            self.lost_epoch = None;
            events.push(GateEvent::Drained { epoch, took_ns: since.elapsed_ns(now) });
        }
    }

    /// Marks the gate closed and emits [`GateEvent::Lost`].
    pub(super) fn report_loss(
        &mut self,
        epoch: u64,
        reason: DenialReason,
        events: &mut Vec<GateEvent>,
    ) {
        self.open = false;
        self.lost_epoch = Some((self.last_refresh.unwrap_or_default(), epoch));
        self.set_reason(Some(reason));
        self.counters.losses += 1;
        events.push(GateEvent::Lost { epoch, reason });
    }

    /// Returns the holder-side expiry of a lease requested at `sent`, allowing for clock drift.
    pub(super) fn lease_expiry(sent: Moment, ttl_ns: u64) -> Moment {
        expiry_after(sent, holder_ttl(ttl_ns))
    }

    /// Checks that `epoch` is in range and not below the highest seen. If `epoch` came from an
    /// external message (`is_external`), this method also limits the increase, so that one bogus
    /// epoch cannot fence out every legitimate holder. The limit does not apply to epochs in
    /// [`RESTORED_TOKENS`], because epochs jump to that range, and within it, whenever a cluster
    /// derives its tokens from the clock.
    pub(super) fn check_epoch(&self, epoch: u64, is_external: bool) -> Result<()> {
        let seen = self.epoch_seen;
        if epoch == 0 || epoch >= EPOCH_END {
            return Err(Error::invalid(
                "epoch",
                format_args!("{epoch} is not between 1 and 2^63 - 1"),
            ));
        }
        if epoch < seen {
            let text = format!("election version mismatch: local={seen}, received={epoch}");
            return Err(Error::new(Status::Fenced, text).with_token(seen));
        }
        let is_limited = is_external && !RESTORED_TOKENS.contains(&epoch);
        if is_limited && epoch - seen > self.options.epoch_jump_max {
            let max_jump = self.options.epoch_jump_max;
            return Err(Error::invalid(
                "epoch",
                format_args!(
                    "{epoch} exceeds the highest known epoch {seen} by more than \
                     gate.epoch_jump_max ({max_jump})"
                ),
            )
            .with_token(seen));
        }
        Ok(())
    }

    /// Records that the caller has persisted `epoch`. A multi-threaded caller persists epochs
    /// itself to avoid holding the publisher's lock during fsync.
    pub fn set_stored(&mut self, epoch: u64) {
        self.epoch_stored = self.epoch_stored.max(epoch);
    }

    /// Returns whether `epoch` or a higher one is known to be durable.
    pub fn is_stored(&self, epoch: u64) -> bool {
        epoch <= self.epoch_stored
    }

    /// Persists a new highest epoch, then stores it as `epoch_seen` in the cell.
    pub(super) fn persist_epoch(&mut self, epoch: u64) -> Result<()> {
        if epoch > self.epoch_seen {
            if !self.is_stored(epoch) {
                self.epochs.persist_all(&[(&self.name, epoch)])?;
            }
            self.epoch_seen = epoch;
            self.other_holder = None;
            self.cell.fields().epoch_seen.store(epoch, Release);
        }
        Ok(())
    }

    /// Returns whether the gate is open, draining or closed.
    pub fn phase(&self) -> GatePhase {
        match (self.open, self.draining) {
            (true, _) => GatePhase::Open,
            (_, Some(_)) => GatePhase::Draining,
            _ => GatePhase::Closed,
        }
    }

    fn report_rejections(&mut self, now: Moment, events: &mut Vec<GateEvent>) {
        if self.summary_at.elapsed_ns(now) < SUMMARY_INTERVAL_NS {
            return;
        }
        let counts = stats::rejections(self.cell);
        self.counters.recent_rejections.record(counts.total(), now.boottime_ns);
        self.counters.recent_passed.record(counts.passed, now.boottime_ns);
        if counts != self.reported_rejections {
            events.push(GateEvent::Rejected(stats::since(&self.reported_rejections, &counts)));
            self.reported_rejections = counts;
            self.summary_at = now;
        }
    }
}
