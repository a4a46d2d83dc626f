//! Lease transitions of a gate: grant, renewal, loss, drain and close.

use crate::base::mutant::mutant;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

use super::calibration::ClockReading;
use super::cell::DenialReason;
use super::event::GateEvent;
use super::lease::{GrantReply, Heartbeat, HeartbeatRefusal, HeartbeatReply};
use super::protocol;
use super::publisher::Publisher;
use super::stats::{self, GateStatus};
use crate::base::{Error, Moment, Result, Rng, Status};

impl Publisher {
    /// Grants or renews the gate's lease under `epoch`, based on a lease that this node acquired
    /// itself. `sent` is the time the lease request was first sent. The source is trusted, so
    /// neither the epoch increase nor the TTL is limited.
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
        now: &ClockReading,
        events: &mut Vec<GateEvent>,
    ) -> Result<GrantReply> {
        self.check_alive()?;
        self.check_epoch(epoch, false)?;
        self.check_owner(epoch)?;
        self.take(epoch, ttl_ns, sent, now, events)
    }

    /// Processes a controller heartbeat that arrived at `received`. A TTL above the maximum is
    /// clamped.
    ///
    /// # Errors
    /// Same as [`Publisher::grant`]. Also [`Status::InvalidArgument`] if the TTL is below the
    /// minimum or the epoch increase exceeds the maximum.
    pub fn heartbeat(
        &mut self,
        beat: &Heartbeat,
        received: Moment,
        now: &ClockReading,
        rng: &mut dyn Rng,
        events: &mut Vec<GateEvent>,
    ) -> Result<HeartbeatReply> {
        self.check_heartbeat(beat)?;
        let grant = match self.lease_start(beat, received) {
            Ok(sent) => self.take(beat.epoch, beat.ttl_ns, sent, now, events)?,
            Err(refusal) => self.decline(refusal, now.moment),
        };
        self.count.trusted_receipts += u64::from(beat.nonce.is_none() && grant.accepted);
        Ok(HeartbeatReply { grant, next_nonce: self.nonces.issue(now.moment, rng) })
    }

    /// Returns whether [`Publisher::heartbeat`] would accept this heartbeat at `now`.
    pub fn accepts(&self, beat: &Heartbeat, now: Moment) -> bool {
        self.check_heartbeat(beat).is_ok()
            && self
                .lease_start(beat, now)
                .is_ok_and(|sent| self.refusal(beat.epoch, beat.ttl_ns, sent, now).is_none())
    }

    fn check_heartbeat(&self, beat: &Heartbeat) -> Result<()> {
        self.check_alive()?;
        let least = self.options.ttl_min_ns;
        if beat.ttl_ns == 0 {
            return Err(Error::invalid("ttl", "must be greater than 0"));
        }
        if beat.ttl_ns < least {
            let (got, least) = (beat.ttl_ns / 1_000_000, least / 1_000_000);
            return Err(Error::invalid(
                "ttl",
                format_args!("{got} ms is below the minimum of {least} ms"),
            ));
        }
        if beat.ttl_ns > self.options.ttl_max_ns {
            let (got, max) = (beat.ttl_ns / 1_000_000, self.options.ttl_max_ns / 1_000_000);
            let cause = format_args!("{got} ms exceeds gate.ttl_max_ms ({max} ms)");
            return Err(Error::invalid("ttl", cause));
        }
        self.check_epoch(beat.epoch, true)?;
        self.check_owner(beat.epoch)
    }

    fn lease_start(
        &self,
        beat: &Heartbeat,
        received: Moment,
    ) -> std::result::Result<Moment, HeartbeatRefusal> {
        match beat.nonce {
            Some(_) if mutant!("heartbeat-from-receipt") => Ok(received),
            Some(nonce) => self.nonces.sent(nonce).ok_or(HeartbeatRefusal::UnknownNonce),
            None if self.options.trust_receipt => Ok(received),
            None => Err(HeartbeatRefusal::NoNonce),
        }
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

    fn take(
        &mut self,
        epoch: u64,
        ttl_ns: u64,
        sent: Moment,
        now: &ClockReading,
        events: &mut Vec<GateEvent>,
    ) -> Result<GrantReply> {
        if let Some(refusal) = self.refusal(epoch, ttl_ns, sent, now.moment) {
            return Ok(self.decline(refusal, now.moment));
        }
        let end = Publisher::lease_end(sent, ttl_ns);
        // Persist the epoch before opening, so that lower epochs are still rejected after a crash.
        self.remember(epoch)?;
        self.count.round_trip_ns = Some(sent.elapsed_ns(now.moment));
        self.adopt(epoch, end, crate::base::clock::holder_ttl(ttl_ns), now, events);
        Ok(self.reply(true, None, now.moment))
    }

    /// Returns the reason, if any, that a validated grant cannot open the gate.
    fn refusal(
        &self,
        epoch: u64,
        ttl_ns: u64,
        sent: Moment,
        now: Moment,
    ) -> Option<HeartbeatRefusal> {
        if self.draining.is_some_and(|(_, draining)| draining != epoch) || epoch == self.retired {
            return Some(HeartbeatRefusal::Draining);
        }
        let end = Publisher::lease_end(sent, ttl_ns);
        (end.boottime_ns <= now.boottime_ns || end.raw_ns <= now.raw_ns)
            .then_some(HeartbeatRefusal::Expired)
    }

    fn decline(&mut self, refusal: HeartbeatRefusal, now: Moment) -> GrantReply {
        self.count.refused_grants += 1;
        self.reply(false, Some(refusal), now)
    }

    fn reply(&self, accepted: bool, refusal: Option<HeartbeatRefusal>, now: Moment) -> GrantReply {
        GrantReply {
            accepted,
            epoch: self.lease.map_or(self.epoch_seen, |lease| lease.epoch),
            remaining_ns: self.remaining_ns(now),
            refusal,
            closed: (!self.open).then_some(self.reason),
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
        if !mutant!("superseded-ignored") {
            self.drop_lease(DenialReason::Superseded, events);
        }
        self.epoch_seen = epoch;
        self.cell.words().epoch_seen.store(epoch, Release);
        self.other_holder = Some(holder.to_owned());
        Ok(())
    }

    /// Drops the lease and invalidates all nonces after a role change. The highest epoch seen is
    /// retained.
    ///
    /// # Errors
    /// [`Status::Closed`] or [`Status::Poisoned`].
    pub fn reset(&mut self, events: &mut Vec<GateEvent>) -> Result<()> {
        self.check_alive()?;
        self.nonces.clear();
        self.draining = None;
        self.drop_lease(DenialReason::NeverGranted, events);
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

    /// Drops the lease and invalidates all nonces after an event that breaks the lease's
    /// assumptions, such as a suspend or a snapshot restore. A new grant reopens the gate. After
    /// [`DenialReason::Restored`], that grant needs an epoch above the highest seen, because
    /// another copy of this process may hold the current epoch.
    ///
    /// # Errors
    /// [`Status::Closed`] or [`Status::Poisoned`].
    pub fn distrust(&mut self, reason: DenialReason, events: &mut Vec<GateEvent>) -> Result<()> {
        self.check_alive()?;
        self.nonces.clear();
        self.count.distrusts += 1;
        if reason == DenialReason::Restored {
            self.retired = self.retired.max(self.epoch_seen);
        }
        self.drop_lease(reason, events);
        Ok(())
    }

    /// Returns a counter that increases whenever in-flight heartbeats are invalidated.
    pub fn invalidations(&self) -> u64 {
        self.nonces.invalidations
    }

    /// Rejects a heartbeat with the given reason and issues the next nonce.
    pub fn decline_heartbeat(
        &mut self,
        refusal: HeartbeatRefusal,
        now: Moment,
        rng: &mut dyn Rng,
    ) -> HeartbeatReply {
        let grant = self.decline(refusal, now);
        HeartbeatReply { grant, next_nonce: self.nonces.issue(now, rng) }
    }

    /// Closes the gate permanently. All later writes are rejected.
    pub fn close(&mut self, events: &mut Vec<GateEvent>) {
        self.end(DenialReason::Closed, events);
    }

    /// Closes the gate permanently after an internal failure that leaves the lease state unknown.
    pub fn poison(&mut self, events: &mut Vec<GateEvent>) {
        self.end(DenialReason::Poisoned, events);
    }

    fn end(&mut self, reason: DenialReason, events: &mut Vec<GateEvent>) {
        if self.ended.is_none() {
            self.ended = Some(reason);
            self.publish_mode();
            self.drop_lease(reason, events);
        }
    }

    fn drop_lease(&mut self, reason: DenialReason, events: &mut Vec<GateEvent>) {
        protocol::retract(self.cell.words());
        let open = self.open || self.draining.is_some();
        let epoch = self.lease.take().map(|lease| lease.epoch);
        self.end_start();
        match epoch {
            Some(epoch) if open => {
                self.lose(epoch, reason, events);
                if !matches!(reason, DenialReason::Closed | DenialReason::NeverGranted) {
                    self.overrun(epoch, events);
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
            // Skip 0 on wraparound: it is the initial value of `idle`.
            let drain = &self.cell.words().drain;
            drain.store(drain.load(Relaxed).wrapping_add(1).max(1), Release);
            self.draining = Some((now, self.lease.map_or(0, |lease| lease.epoch)));
            if let Some(lease) = self.lease.filter(|_| self.open) {
                events.push(GateEvent::SteppingDown { epoch: lease.epoch });
            }
        }
        self.open = false;
        self.set_reason(Some(DenialReason::Draining));
        let reached = protocol::begin_drain(self.cell.words(), || self.cell.reach_writers().err());
        self.end_start();
        reached.map_or(Ok(()), Err)
    }

    /// Completes the drain. This node never reopens the gate with the drained epoch, so the lease
    /// can be released.
    ///
    /// # Errors
    /// [`Status::Timeout`] if writes are still in flight; the drain continues.
    /// [`Status::Misuse`] if [`Publisher::begin_drain`] was not called.
    pub fn end_drain(&mut self, now: Moment, events: &mut Vec<GateEvent>) -> Result<()> {
        let Some((since, epoch)) = self.draining else {
            return Err(Error::new(Status::Misuse, "no drain is in progress"));
        };
        let words = self.cell.words();
        // No permits are issued during a drain, so one idle observation is final. A nonzero count
        // after that comes from a writer that is being rejected.
        let idle = words.idle.load(Acquire) == words.drain.load(Relaxed);
        let left = self.cell.in_flight();
        if left != 0 && !idle && !mutant!("drain-without-waiting") {
            return Err(Error::new(Status::Timeout, format!("{left} writes are still in flight")));
        }
        protocol::retract(self.cell.words());
        self.draining = None;
        self.lease = None;
        self.retired = self.retired.max(epoch);
        self.count.drains += 1;
        events.push(GateEvent::Drained { epoch, took_ns: since.elapsed_ns(now) });
        Ok(())
    }

    /// Cancels the drain. Admission resumes if the lease is still valid.
    ///
    /// # Errors
    /// [`Status::Misuse`] if no drain is in progress.
    pub fn cancel_drain(&mut self, now: &ClockReading, events: &mut Vec<GateEvent>) -> Result<()> {
        if self.draining.take().is_none() {
            return Err(Error::new(Status::Misuse, "no drain is in progress"));
        }
        if self.lease.is_none() {
            self.set_reason(Some(DenialReason::Expired));
        }
        self.refresh(now, events);
        if let Some(lease) = self.lease.filter(|_| self.open) {
            events.push(GateEvent::Granted {
                epoch: lease.epoch,
                remaining_ns: lease.remaining_ns(now.moment),
            });
        }
        Ok(())
    }

    /// Returns a snapshot of the gate's state and counters.
    pub fn status(&self, now: Moment) -> GateStatus {
        let refusals = stats::refusals(self.cell);
        let (refused, count, now_ns) = (refusals.refused(), &self.count, now.boottime_ns);
        GateStatus {
            name: self.name.clone(),
            mode: self.mode,
            phase: self.phase(),
            reason: (!self.open).then_some(self.reason),
            epoch: self.lease.map_or(self.cell.words().epoch.load(Relaxed), |lease| lease.epoch),
            epoch_seen: self.epoch_seen,
            holder_hint: self.other_holder.clone(),
            remaining_ms: self.remaining_ns(now) / 1_000_000,
            ttl_ms: self.lease.map_or(0, |lease| lease.ttl_ns / 1_000_000),
            clock: match (self.injected, self.tsc_live) {
                (true, _) => "injected",
                (_, true) => "tsc",
                _ => "boottime",
            },
            barrier: if self.fenced { "fence" } else { "membarrier" },
            start_open: self.options.start_open,
            trust_receipt: self.options.trust_receipt,
            grants: self.count.grants,
            renewals: self.count.renewals,
            refused_grants: self.count.refused_grants,
            trusted_receipts: self.count.trusted_receipts,
            losses: self.count.losses,
            drains: self.count.drains,
            clock_fallbacks: self.count.clock_fallbacks,
            distrusts: self.count.distrusts,
            permits: stats::permits(self.cell),
            in_flight: stats::in_flight(self.cell),
            refused_lately: count.recent_refusals.within(1, refused, now_ns),
            refused_1h: count.recent_refusals.within(60, refused, now_ns),
            refused: refusals.by_reason,
            passed: refusals.passed,
            passed_lately: count.recent_passed.within(1, refusals.passed, now_ns),
            uncertain: refusals.uncertain,
            round_trip_us: self.count.round_trip_ns.map(|ns| ns / 1_000),
            least_remaining_us: self.count.least_remaining_ns.map(|ns| ns / 1_000),
            lately_remaining_us: count.recent_remaining_ns.get(now_ns).map(|ns| ns / 1_000),
            least_margin_us: stats::least_margin(self.cell).map(|ns| ns / 1_000),
            longest_gap_us: self.count.longest_gap_ns / 1_000,
        }
    }
}
