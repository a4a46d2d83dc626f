//! Lease transitions of a gate: grant, renewal, loss, drain and shutdown.
//!
//! These are methods of the [`Publisher`], which tracks the lease and stores its deadlines where
//! writers can read them. A gate that *closes* rejects writes until a later grant reopens it. Only
//! [`Publisher::close`] and [`Publisher::poison`] are permanent.
//!
//! A heartbeat's TTL counts from its nonce's issue time; see the `nonces` module.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use std::sync::atomic::fence;
use std::time::Duration;

use super::cell::DenialReason;
use super::event::GateEvent;
use super::lease::{GrantReply, Heartbeat, HeartbeatRejection, HeartbeatReply, Renewal};
use super::nonces::{KeptNonce, Nonce};
use super::protocol;
use super::publisher::Publisher;
use super::stats::{self, GateStatus};
use crate::base::{Error, Moment, Result, Rng, Status};

/// A heartbeat echoes a nonce that is one interval old. If the next heartbeat is lost, three
/// intervals of the TTL pass without a renewal, and a third of the TTL must still remain.
const HEARTBEATS_PER_TTL: u64 = 5;

impl Publisher {
    /// Grants or renews the gate's lease under `epoch`, based on a lease that this node acquired
    /// itself. `sent` is the time the lease request was first sent. Unlike a heartbeat, such a
    /// lease is trusted: neither its TTL nor its epoch increase is limited.
    ///
    /// # Errors
    /// [`Status::Fenced`] if a higher epoch has been seen or `epoch` belongs to another node;
    /// [`Status::InvalidArgument`]; [`Status::Closed`]; [`Status::Poisoned`]; the store's error if
    /// a new epoch cannot be persisted. The current lease is unchanged on error.
    pub fn grant(
        &mut self,
        epoch: u64,
        ttl_ns: u64,
        sent: Moment,
        now: Moment,
        events: &mut Vec<GateEvent>,
    ) -> Result<GrantReply> {
        self.check_alive()?;
        self.check_epoch(epoch, false)?;
        self.check_owner(epoch)?;
        self.apply_grant(epoch, ttl_ns, sent, now, events)
    }

    /// Processes a controller heartbeat.
    ///
    /// # Errors
    /// Same as [`Publisher::grant`]. Also [`Status::InvalidArgument`] if the TTL is out of
    /// range or the epoch increase exceeds the maximum, and [`Status::Denied`] for a
    /// [`HeartbeatRejection`].
    pub fn heartbeat(
        &mut self,
        heartbeat: &Heartbeat,
        now: Moment,
        rng: &mut dyn Rng,
        events: &mut Vec<GateEvent>,
    ) -> Result<HeartbeatReply> {
        let grant = self.renew(&heartbeat.into(), now, events)?;
        let next_nonce = self.nonces.issue(now, rng);
        Ok(HeartbeatReply { epoch: grant.epoch, remaining_ns: grant.remaining_ns, next_nonce })
    }

    /// Like [`Publisher::heartbeat`], for either kind of nonce. Issues no new nonce.
    pub(crate) fn renew(
        &mut self,
        heartbeat: &Renewal,
        now: Moment,
        events: &mut Vec<GateEvent>,
    ) -> Result<GrantReply> {
        self.check_heartbeat(heartbeat).inspect_err(|_| self.blame_heartbeat())?;
        let sent =
            self.nonces.lease_start(heartbeat.nonce).map_err(|r| self.reject_heartbeat(r))?;
        let grant = self.apply_grant(heartbeat.epoch, heartbeat.ttl_ns, sent, now, events)?;
        if let Some(rejection) = grant.rejection {
            self.blame_heartbeat();
            return Err(match (rejection, heartbeat.nonce) {
                (HeartbeatRejection::Expired, Nonce::Kept(_)) => {
                    HeartbeatRejection::LateOnConnection.into_error()
                }
                _ => rejection.into_error(),
            });
        }
        if let Some(lease) = &mut self.lease {
            lease.heartbeat_interval =
                Some(Duration::from_nanos(heartbeat.ttl_ns / HEARTBEATS_PER_TTL));
        }
        Ok(grant)
    }

    /// A gate that merely lacks a lease tells its writers that the controller is trying in vain.
    fn blame_heartbeat(&mut self) {
        let lacks_lease = matches!(
            self.reason,
            DenialReason::NeverGranted | DenialReason::Reset | DenialReason::Expired
        );
        if lacks_lease && !self.open && self.lease.is_none() {
            self.set_reason(Some(DenialReason::HeartbeatRejected));
        }
    }

    /// Returns whether [`Publisher::renew`] would accept this heartbeat at `now`.
    pub(crate) fn accepts(&self, heartbeat: &Renewal, now: Moment) -> bool {
        self.check_heartbeat(heartbeat).is_ok()
            && self.nonces.lease_start(heartbeat.nonce).is_ok_and(|sent| {
                self.rejection_reason(heartbeat.epoch, heartbeat.ttl_ns, sent, now).is_none()
            })
    }

    fn check_heartbeat(&self, heartbeat: &Renewal) -> Result<()> {
        self.check_alive()?;
        let minimum = self.options.ttl_min_ns;
        if heartbeat.ttl_ns == 0 {
            return Err(Error::invalid("ttl", "must be greater than 0"));
        }
        if heartbeat.ttl_ns < minimum {
            let (got, minimum) = (heartbeat.ttl_ns / 1_000_000, minimum / 1_000_000);
            return Err(Error::invalid(
                "ttl",
                format_args!("{got} ms is below the minimum of {minimum} ms"),
            ));
        }
        if heartbeat.ttl_ns > self.options.ttl_max_ns {
            let (got, max) = (heartbeat.ttl_ns / 1_000_000, self.options.ttl_max_ns / 1_000_000);
            let cause = format_args!("{got} ms exceeds gate.ttl_max_ms ({max} ms)");
            return Err(Error::invalid("ttl", cause));
        }
        self.check_epoch(heartbeat.epoch, true)?;
        self.check_owner(heartbeat.epoch)
    }

    /// Like [`Publisher::next_nonce`], for a heartbeat receiver.
    pub(crate) fn keep_nonce(&self, now: Moment) -> KeptNonce {
        self.nonces.keep(now)
    }

    /// Issues a nonce for the next heartbeat. That heartbeat's TTL counts from `now`.
    pub fn next_nonce(&mut self, now: Moment, rng: &mut dyn Rng) -> u64 {
        self.nonces.issue(now, rng)
    }

    fn check_owner(&self, epoch: u64) -> Result<()> {
        match &self.other_holder {
            Some(holder) if epoch == self.epoch_seen => {
                Err(Error::new(Status::Fenced, format!("epoch {epoch} belongs to {holder}"))
                    .with_token(epoch))
            }
            _ => Ok(()),
        }
    }

    fn apply_grant(
        &mut self,
        epoch: u64,
        ttl_ns: u64,
        sent: Moment,
        now: Moment,
        events: &mut Vec<GateEvent>,
    ) -> Result<GrantReply> {
        if let Some(rejection) = self.rejection_reason(epoch, ttl_ns, sent, now) {
            return Ok(self.reject(rejection, now));
        }
        let expiry = Publisher::lease_expiry(sent, ttl_ns);
        // Persist the epoch before opening, so that lower epochs are still rejected after a crash.
        self.persist_epoch(epoch)?;
        self.counters.round_trip_ns = Some(sent.elapsed_ns(now));
        self.install_lease(epoch, expiry, crate::base::clock::holder_ttl(ttl_ns), now, events);
        Ok(self.reply(true, None, now))
    }

    /// Returns the reason, if any, that a validated grant cannot open the gate.
    fn rejection_reason(
        &self,
        epoch: u64,
        ttl_ns: u64,
        sent: Moment,
        now: Moment,
    ) -> Option<HeartbeatRejection> {
        if self.draining.is_some_and(|(_, draining)| draining != epoch)
            || epoch == self.retired_epoch
        {
            return Some(HeartbeatRejection::Draining);
        }
        let expiry = Publisher::lease_expiry(sent, ttl_ns);
        (expiry.boottime_ns <= now.boottime_ns || expiry.raw_ns <= now.raw_ns)
            .then_some(HeartbeatRejection::Expired)
    }

    fn reject(&mut self, rejection: HeartbeatRejection, now: Moment) -> GrantReply {
        self.counters.rejected_grants += 1;
        self.reply(false, Some(rejection), now)
    }

    fn reply(
        &self,
        accepted: bool,
        rejection: Option<HeartbeatRejection>,
        now: Moment,
    ) -> GrantReply {
        GrantReply {
            accepted,
            epoch: self.lease.map_or(self.epoch_seen, |lease| lease.epoch),
            remaining_ns: self.remaining_ns(now),
            rejection,
        }
    }

    /// Handles a report that another node, `holder`, has `epoch`. An epoch above the highest seen
    /// closes the gate immediately; any other epoch is ignored. The caller persists the epoch.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] if the epoch increase exceeds the maximum. The gate is
    /// unchanged.
    pub fn observe(&mut self, epoch: u64, holder: &str, events: &mut Vec<GateEvent>) -> Result<()> {
        self.check_alive()?;
        if epoch <= self.epoch_seen {
            return Ok(());
        }
        self.check_epoch(epoch, true)?;
        self.drop_lease(DenialReason::Superseded, events);
        self.epoch_seen = epoch;
        self.cell.fields().epoch_seen.store(epoch, Release);
        self.other_holder = Some(holder.to_owned());
        Ok(())
    }

    /// Drops the lease and invalidates all nonces. Call this when the host changes its role, such
    /// as from primary to replica. The highest epoch seen is retained.
    ///
    /// # Errors
    /// [`Status::Closed`] or [`Status::Poisoned`].
    pub fn reset(&mut self, events: &mut Vec<GateEvent>) -> Result<()> {
        self.check_alive()?;
        self.nonces.clear();
        self.draining = None;
        self.drop_lease(DenialReason::Reset, events);
        Ok(())
    }

    /// Handles a heartbeat of `epoch` that names another node, `holder`. Unless this fails, the
    /// gate has no lease afterwards, and no heartbeat that was sent earlier can grant one. A
    /// switchover names the successor in the current epoch, which this node keeps, because the
    /// controller may abandon the switchover. The caller persists the epoch.
    ///
    /// # Errors
    /// [`Status::Fenced`] if a higher epoch has been seen, and the errors of
    /// [`Publisher::observe`]. The gate is unchanged.
    pub fn concede(&mut self, epoch: u64, holder: &str, events: &mut Vec<GateEvent>) -> Result<()> {
        self.check_alive()?;
        self.check_epoch(epoch, true)?;
        if epoch > self.epoch_seen || self.other_holder.is_some() {
            return self.observe(epoch, holder, events);
        }
        // Unlike a reset, this lets a drain continue.
        self.nonces.clear();
        self.drop_lease(DenialReason::Reset, events);
        Ok(())
    }

    /// Drops the lease for an external reason, such as session loss.
    ///
    /// # Errors
    /// [`Status::Closed`] or [`Status::Poisoned`].
    pub fn revoke(&mut self, reason: DenialReason, events: &mut Vec<GateEvent>) -> Result<()> {
        self.check_alive()?;
        self.drop_lease(reason, events);
        Ok(())
    }

    /// Takes back every renewal of `epoch` that goes beyond an earlier grant with these arguments.
    /// Returns false, and changes nothing, if nothing of the lease would be left.
    pub fn shorten(
        &mut self,
        epoch: u64,
        ttl_ns: u64,
        sent: Moment,
        now: Moment,
        events: &mut Vec<GateEvent>,
    ) -> bool {
        let Some(mut lease) = self.lease.filter(|lease| lease.epoch == epoch) else { return false };
        let limit = Publisher::lease_expiry(sent, ttl_ns);
        lease.expiry.boottime_ns = lease.expiry.boottime_ns.min(limit.boottime_ns);
        lease.expiry.raw_ns = lease.expiry.raw_ns.min(limit.raw_ns);
        if lease.remaining_ns(now) == 0 {
            return false;
        }
        self.lease = Some(lease);
        self.refresh(now, events);
        // The caller releases the lock next, so the writers must see the earlier deadlines first.
        fence(SeqCst);
        true
    }

    /// Drops the lease and invalidates all nonces after an event that breaks the lease's
    /// assumptions, such as a suspend or a snapshot restore. A new grant reopens the gate. After
    /// [`DenialReason::Restored`], that grant needs an epoch above the highest seen, because
    /// another copy of this process may hold the current epoch.
    ///
    /// # Errors
    /// [`Status::Closed`] or [`Status::Poisoned`].
    pub fn invalidate(&mut self, reason: DenialReason, events: &mut Vec<GateEvent>) -> Result<()> {
        self.check_alive()?;
        self.nonces.clear();
        self.counters.forced_closes += 1;
        if reason == DenialReason::Restored {
            self.retired_epoch = self.retired_epoch.max(self.epoch_seen);
        }
        self.drop_lease(reason, events);
        Ok(())
    }

    /// Returns a counter that increases whenever in-flight heartbeats are invalidated.
    pub fn invalidations(&self) -> u64 {
        self.nonces.invalidations
    }

    /// Counts a rejected heartbeat, and returns its error.
    pub fn reject_heartbeat(&mut self, rejection: HeartbeatRejection) -> Error {
        self.counters.rejected_grants += 1;
        self.blame_heartbeat();
        rejection.into_error()
    }

    /// Shuts the gate down. All later writes are rejected.
    pub fn close(&mut self, events: &mut Vec<GateEvent>) {
        self.shut_down(DenialReason::Closed, events);
    }

    /// Shuts the gate down after an internal failure that leaves the lease state unknown.
    pub fn poison(&mut self, events: &mut Vec<GateEvent>) {
        self.shut_down(DenialReason::Poisoned, events);
    }

    fn shut_down(&mut self, reason: DenialReason, events: &mut Vec<GateEvent>) {
        if self.shut_reason.is_none() {
            self.shut_reason = Some(reason);
            self.publish_mode();
            self.drop_lease(reason, events);
            self.release_shared();
        }
    }

    fn drop_lease(&mut self, reason: DenialReason, events: &mut Vec<GateEvent>) {
        self.cells().for_each(protocol::retract);
        let open = self.open || self.draining.is_some();
        let epoch = self.lease.take().map(|lease| lease.epoch);
        self.clear_start_open();
        match epoch {
            Some(epoch) if open => {
                self.report_loss(epoch, reason, events);
                if !matches!(reason, DenialReason::Closed | DenialReason::Reset) {
                    self.report_overrun(epoch, events);
                }
            }
            _ => {
                self.open = false;
                self.set_reason(Some(reason));
            }
        }
    }

    /// Stops admission. After this returns, every write is either rejected or included in
    /// [`super::GateRef::in_flight`]. Wait for those writes with [`super::GateRef::wait_idle`],
    /// without holding the publisher's lock, then call [`Publisher::end_drain`]. In `disabled` and
    /// `log-only` mode, new writes are still admitted and the drain does not wait for them.
    ///
    /// # Errors
    /// [`Status::Closed`]; [`Status::Poisoned`]; [`Status::Io`] if membarrier(2) fails. Admission
    /// stops even then, but the in-flight count may miss some writes.
    pub fn begin_drain(&mut self, now: Moment, events: &mut Vec<GateEvent>) -> Result<()> {
        self.check_alive()?;
        if self.draining.is_none() {
            // Give this drain a new sequence number. Skip 0 on wraparound: `idle` starts at 0, so a
            // drain with that number could look complete from the start.
            let drain = &self.cell.fields().drain;
            drain.store(drain.load(Relaxed).wrapping_add(1).max(1), Release);
            self.draining = Some((now, self.lease.map_or(0, |lease| lease.epoch)));
            if let Some(lease) = self.lease.filter(|_| self.open) {
                events.push(GateEvent::SteppingDown { epoch: lease.epoch });
            }
        }
        self.open = false;
        self.set_reason(Some(DenialReason::Draining));
        if let Some(shared) = self.owned_shared() {
            protocol::begin_drain(shared.fields(), || fence(SeqCst));
        }
        let barrier_error =
            protocol::begin_drain(self.cell.fields(), || self.cell.writer_barrier().err());
        self.clear_start_open();
        barrier_error.map_or(Ok(()), Err)
    }

    /// Completes the drain. This node never reopens the gate with the drained epoch, so the lease
    /// can be released.
    ///
    /// # Errors
    /// [`Status::Timeout`] if writes are still in flight; the drain continues.
    /// [`Status::Misuse`] if [`Publisher::begin_drain`] was not called.
    pub fn end_drain(&mut self, now: Moment, events: &mut Vec<GateEvent>) -> Result<()> {
        let Some((since, epoch)) = self.draining else {
            return Err(Error::new(
                Status::Misuse,
                "cannot complete the gate's drain: no drain is in progress",
            ));
        };
        let cell = self.cell.fields();
        // No permits are issued during a drain, so the drain is complete once `wait_idle` has seen
        // zero permits in flight. The in-flight count can still be nonzero here, because a rejected
        // write also increments the count briefly.
        let idle = cell.idle.load(Acquire) == cell.drain.load(Relaxed);
        let in_flight = self.cell.in_flight();
        if in_flight != 0 && !idle {
            return Err(Error::new(
                Status::Timeout,
                format!("{in_flight} writes are still in flight"),
            ));
        }
        self.cells().for_each(protocol::retract);
        self.draining = None;
        self.lease = None;
        self.retired_epoch = self.retired_epoch.max(epoch);
        self.counters.drains += 1;
        events.push(GateEvent::Drained { epoch, took_ns: since.elapsed_ns(now) });
        Ok(())
    }

    /// Cancels the drain. Admission resumes if the lease is still valid.
    ///
    /// # Errors
    /// [`Status::Misuse`] if no drain is in progress.
    pub fn cancel_drain(&mut self, now: Moment, events: &mut Vec<GateEvent>) -> Result<()> {
        if self.draining.take().is_none() {
            return Err(Error::new(
                Status::Misuse,
                "cannot cancel the gate's drain: no drain is in progress",
            ));
        }
        if self.lease.is_none() {
            self.set_reason(Some(DenialReason::Expired));
        }
        self.refresh(now, events);
        if let Some(lease) = self.lease.filter(|_| self.open) {
            events.push(GateEvent::Granted {
                epoch: lease.epoch,
                remaining_ns: lease.remaining_ns(now),
            });
        }
        Ok(())
    }

    /// Returns a snapshot of the gate's state and counters.
    pub fn status(&self, now: Moment) -> GateStatus {
        let rejections = stats::rejections(self.cell);
        let (rejected, counters, now_ns) = (rejections.total(), &self.counters, now.boottime_ns);
        GateStatus {
            name: self.name.clone(),
            mode: self.mode,
            phase: self.phase(),
            reason: (!self.open).then_some(self.reason),
            epoch: self.lease.map_or(self.cell.fields().epoch.load(Relaxed), |lease| lease.epoch),
            epoch_seen: self.epoch_seen,
            holder_hint: self.other_holder.clone(),
            remaining_ms: self.remaining_ns(now) / 1_000_000,
            ttl_ms: self.lease.map_or(0, |lease| lease.ttl_ns / 1_000_000),
            barrier: if self.needs_memory_fence { "fence" } else { "membarrier" },
            start_open: self.options.start_open,
            grants: self.counters.grants,
            renewals: self.counters.renewals,
            rejected_grants: self.counters.rejected_grants,
            losses: self.counters.losses,
            drains: self.counters.drains,
            forced_closes: self.counters.forced_closes,
            permits: stats::permits(self.cell),
            in_flight: stats::in_flight(self.cell),
            rejected_recent: counters.recent_rejections.within(1, rejected, now_ns),
            rejected_1h: counters.recent_rejections.within(60, rejected, now_ns),
            rejected: rejections.by_reason,
            passed: rejections.passed,
            passed_recent: counters.recent_passed.within(1, rejections.passed, now_ns),
            uncertain: rejections.uncertain,
            storage_failures: rejections.storage_failures,
            round_trip_us: self.counters.round_trip_ns.map(|ns| ns / 1_000),
            min_remaining_us: self.counters.min_remaining_ns.map(|ns| ns / 1_000),
            recent_min_remaining_us: counters.recent_remaining_ns.get(now_ns).map(|ns| ns / 1_000),
            min_margin_us: stats::min_margin(self.cell).map(|ns| ns / 1_000),
            longest_gap_us: self.counters.longest_gap_ns / 1_000,
        }
    }
}
