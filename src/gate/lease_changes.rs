//! Changes of a gate's lease: grant, renewal, loss, drain, end.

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
    /// Grants or renews the gate's lease under `epoch`, from a lease that this node itself
    /// holds. `sent` is the time at which the answered request was first sent. The source is
    /// trusted, so the epoch may rise by any step and the ttl is not bounded.
    ///
    /// # Errors
    /// [`Status::Fenced`] when a higher epoch has been seen, or this one belongs to another
    /// node; [`Status::InvalidArgument`]; [`Status::Closed`], [`Status::Poisoned`]; the store's
    /// error when a higher epoch cannot be persisted. None of them changes the lease that the
    /// gate has.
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

    /// Takes a controller's heartbeat, which arrived at `received`.
    ///
    /// # Errors
    /// As [`Publisher::grant`]; [`Status::InvalidArgument`] also for a ttl below the minimum and
    /// for a step of the epoch above the maximum. A ttl above the maximum is cut to it.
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
            Ok(sent) => self.take(beat.epoch, self.lease_ttl(beat), sent, now, events)?,
            Err(refusal) => self.decline(refusal, now.moment),
        };
        self.count.trusted_receipts += u64::from(beat.nonce.is_none() && grant.accepted);
        Ok(HeartbeatReply { grant, next_nonce: self.nonces.issue(now.moment, rng) })
    }

    /// Returns whether [`Publisher::heartbeat`] would accept this heartbeat at `now`.
    pub fn accepts(&self, beat: &Heartbeat, now: Moment) -> bool {
        self.check_heartbeat(beat).is_ok()
            && self.lease_start(beat, now).is_ok_and(|sent| {
                self.refusal(beat.epoch, self.lease_ttl(beat), sent, now).is_none()
            })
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
        self.check_epoch(beat.epoch, true)?;
        self.check_owner(beat.epoch)
    }

    fn lease_ttl(&self, beat: &Heartbeat) -> u64 {
        beat.ttl_ns.min(self.options.ttl_max_ns)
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

    /// Issues a nonce for the next heartbeat, whose lease will count from now.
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
        self.remember(epoch)?;
        self.count.round_trip_ns = Some(sent.elapsed_ns(now.moment));
        self.adopt(epoch, end, crate::base::clock::holder_ttl(ttl_ns), now, events);
        Ok(self.reply(true, None, now.moment))
    }

    /// Returns why a valid lease cannot open the gate, if it cannot.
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

    /// Handles a report that `holder`, another node, has `epoch`. An epoch higher than any seen
    /// closes the gate at once; any other epoch changes nothing. The caller stores the epoch.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] for a step above the maximum, which changes nothing.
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

    /// Drops the lease and voids the issued nonces, because the node has another role. The
    /// highest epoch seen stays.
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

    /// Drops the lease, for a reason that the caller knows, such as the loss of its session.
    ///
    /// # Errors
    /// [`Status::Closed`] or [`Status::Poisoned`].
    pub fn revoke(&mut self, reason: DenialReason, events: &mut Vec<GateEvent>) -> Result<()> {
        self.check_alive()?;
        self.drop_lease(reason, events);
        Ok(())
    }

    /// Drops the lease and voids the issued nonces, because something has happened to this
    /// machine or its host that the lease does not allow for. A new grant opens the gate again.
    /// After [`DenialReason::Restored`] the grant must have a higher epoch than any seen,
    /// because another copy of this process may hold the present one.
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

    /// Returns a counter that grows whenever heartbeats in flight become invalid.
    pub fn invalidations(&self) -> u64 {
        self.nonces.invalidations
    }

    /// Answers a heartbeat without renewing the lease, for a reason that the caller knows.
    pub fn decline_heartbeat(
        &mut self,
        refusal: HeartbeatRefusal,
        now: Moment,
        rng: &mut dyn Rng,
    ) -> HeartbeatReply {
        let grant = self.decline(refusal, now);
        HeartbeatReply { grant, next_nonce: self.nonces.issue(now, rng) }
    }

    /// Closes the gate for good. Every later write is refused.
    pub fn close(&mut self, events: &mut Vec<GateEvent>) {
        self.end(DenialReason::Closed, events);
    }

    /// Closes the gate for good after a failure of the library, which can no longer vouch for
    /// the lease.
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

    /// Lets no write in from now on. When the call returns, every write is either refused or
    /// counted by [`super::GateRef::in_flight`]. Wait for the counted ones with
    /// [`super::GateRef::wait_idle`], without holding the publisher's lock, then call
    /// [`Publisher::end_drain`]. In the weaker modes writes still pass, and the drain does not
    /// wait for them.
    ///
    /// # Errors
    /// [`Status::Closed`], [`Status::Poisoned`]; [`Status::Io`] when the kernel refuses its
    /// barrier. In that case too no write is let in, but some writes in flight may not be
    /// counted.
    pub fn begin_drain(&mut self, now: Moment, events: &mut Vec<GateEvent>) -> Result<()> {
        self.check_alive()?;
        if self.draining.is_none() {
            // The number is never 0, because `idle` starts with 0.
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

    /// Ends the drain. The epoch is over at this node, and the office may be released.
    ///
    /// # Errors
    /// [`Status::Timeout`] while writes are in flight: the gate goes on draining.
    /// [`Status::Misuse`] without [`Publisher::begin_drain`].
    pub fn end_drain(&mut self, now: Moment, events: &mut Vec<GateEvent>) -> Result<()> {
        let Some((since, epoch)) = self.draining else {
            return Err(Error::new(Status::Misuse, "no drain is under way"));
        };
        let words = self.cell.words();
        // A gate that was idle once stays idle, because no permit is given. A writer that is
        // being refused at this moment may still show in the count.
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

    /// Cancels the drain. If the lease still holds, writes are let in again.
    ///
    /// # Errors
    /// [`Status::Misuse`] when no drain is under way.
    pub fn cancel_drain(&mut self, now: &ClockReading, events: &mut Vec<GateEvent>) -> Result<()> {
        if self.draining.take().is_none() {
            return Err(Error::new(Status::Misuse, "no drain is under way"));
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

    /// Returns the gate's state and counters for an operator.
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
