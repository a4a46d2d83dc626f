//! Per-gate state: drives the publisher and the campaign, and applies hard fencing (a watchdog
//! device or a process abort).
//!
//! Lock order: `campaign`, then `publisher`. Opening the gate under a grant and releasing that
//! grant both hold `campaign`, so a late response cannot reopen the gate after its lease was
//! released.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, TryLockError};
use std::time::Duration;

use super::campaign::{CampaignId, Office};
use super::epoch_writer::EpochWriter;
use super::grace::GracePeriods;
use super::registry::{GateRegistry, OfficeIndex};
use super::watchdog::Watchdog;
use crate::base::mutant::mutant;
use crate::base::sync::lock;
use crate::base::{Error, Key, Moment, Result, SessionId, Status, Token};
use crate::gate::{
    ClockReading, DenialReason, GateEvent, GateOptions, GatePhase, GateRef, GateStatus, OnExpiry,
    Publisher,
};
use crate::ledger::{ComponentOp, GateOp, Op, Outcome, Request};
use crate::node::context::NodeContext;
use crate::node::event::Event;
use crate::node::options::LockOptions;
use crate::node::session::{Leader, LeaderView, Session};

/// Delay before the keeper retries a gate whose publisher is locked.
const BUSY_NS: u64 = 2_000_000;

pub(in crate::node) struct GateState {
    pub(super) context: Arc<NodeContext>,
    name: String,
    pub(super) cell: GateRef,
    publisher: Mutex<Publisher>,
    /// Signaled after each step of the publisher, if `waiters` is not 0.
    changed: Condvar,
    waiters: AtomicU64,
    pub(super) office: Mutex<Option<Office>>,
    /// Shared by all gates of the node.
    offices: Arc<OfficeIndex>,
    epoch_writer: Arc<EpochWriter>,
    pub(super) session: Session,
    /// Tracks the holder of the lease most recently campaigned for.
    pub(super) leader_view: Mutex<Option<LeaderView>>,
    /// Lease whose announcement failed. The keeper retries it.
    unannounced: Mutex<Option<Key>>,
    on_expiry: OnExpiry,
    beat_timeout_ns: u64,
    /// Time of the host's last watchdog ping (BOOTTIME).
    beat_ns: AtomicU64,
    silent: AtomicBool,
    /// Time of the last clock anomaly (BOOTTIME). Leases that started earlier are ignored.
    doubted_ns: AtomicU64,
    /// Set from an involuntary loss of the lease until the next grant.
    lost: AtomicBool,
    /// Set once the gate is permanently closed. Later grants are released.
    closed: AtomicBool,
    /// Leases to release once no write is in flight, each with the gate's last deadline under that
    /// lease (BOOTTIME ns).
    leaving: Mutex<Vec<(Office, u64)>>,
    watchdog: Option<Mutex<Watchdog>>,
    pub(super) grace: GracePeriods,
}

impl GateState {
    pub(super) fn new(
        name: &str,
        publisher: Publisher,
        options: &GateOptions,
        watchdog: &str,
        session: &Session,
        registry: &GateRegistry,
    ) -> GateState {
        let context = session.context.clone();
        GateState {
            on_expiry: options.on_expiry,
            beat_timeout_ns: options.beat_timeout_ns,
            beat_ns: AtomicU64::new(context.clock.boottime_ns()),
            silent: AtomicBool::new(false),
            doubted_ns: AtomicU64::new(0),
            lost: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            leaving: Mutex::default(),
            watchdog: (!watchdog.is_empty()).then(|| Mutex::new(Watchdog::new(watchdog))),
            grace: GracePeriods::default(),
            name: name.to_owned(),
            cell: publisher.cell(),
            publisher: Mutex::new(publisher),
            changed: Condvar::new(),
            waiters: AtomicU64::new(0),
            office: Mutex::default(),
            offices: registry.offices.clone(),
            epoch_writer: registry.epoch_writer.clone(),
            leader_view: Mutex::default(),
            unannounced: Mutex::default(),
            session: session.clone(),
            context,
        }
    }

    /// Runs `step` on the publisher at the current time and queues its events for the host.
    pub(super) fn step<R>(
        &self,
        step: impl FnOnce(&mut Publisher, &ClockReading, &mut Vec<GateEvent>) -> R,
    ) -> R {
        let publisher = lock(&self.publisher);
        self.step_locked(publisher, step)
    }

    fn step_locked<R>(
        &self,
        mut publisher: MutexGuard<'_, Publisher>,
        step: impl FnOnce(&mut Publisher, &ClockReading, &mut Vec<GateEvent>) -> R,
    ) -> R {
        let mut events = Vec::new();
        let now = ClockReading::now(&*self.context.clock, publisher.wants_tsc());
        let result = step(&mut publisher, &now, &mut events);
        self.fence(&events);
        // Queue the events with the publisher still locked, to preserve their order.
        self.notify(&publisher, &events);
        drop(publisher);
        if self.waiters.load(SeqCst) != 0 {
            self.changed.notify_all();
        }
        for event in events {
            if matches!(event, GateEvent::Granted { .. }) {
                // The keeper scheduled its next round while the gate was closed, and may sleep too
                // long.
                self.context.wake.raise();
            }
            if event.is_warning() {
                tracing::warn!(gate = self.name, "{event}");
            } else {
                tracing::info!(gate = self.name, "{event}");
            }
        }
        result
    }

    /// Queues the events of one step for the host.
    pub(super) fn notify(&self, publisher: &Publisher, events: &[GateEvent]) {
        if events.is_empty() {
            return;
        }
        let status = publisher.status(self.context.now());
        for event in events {
            // One step can lose a lease and obtain the next, so the final status does not describe
            // the transitions before it.
            let (phase, reason, epoch) = match *event {
                GateEvent::Granted { epoch, .. } => (GatePhase::Open, None, epoch),
                GateEvent::Lost { epoch, reason } => (GatePhase::Closed, Some(reason), epoch),
                GateEvent::SteppingDown { epoch } => {
                    (GatePhase::Draining, Some(DenialReason::Draining), epoch)
                }
                GateEvent::AtRisk { epoch, .. }
                | GateEvent::Drained { epoch, .. }
                | GateEvent::Overrun { epoch, .. } => (status.phase, status.reason, epoch),
                GateEvent::ClockFallback | GateEvent::Refused(_) => {
                    (status.phase, status.reason, status.epoch)
                }
            };
            let (name, event) = (self.name.clone(), event.clone());
            self.context.tell(Event::Gate { name, event, phase, reason, epoch });
        }
    }

    /// Blocks until the publisher's next step or `timeout`, unless the gate admits writes already.
    pub(super) fn wait_for_change(&self, timeout: Duration) {
        // The gate opens only with the publisher locked, so no wakeup is lost after this check.
        let publisher = lock(&self.publisher);
        if self.cell.check().is_err() {
            self.waiters.fetch_add(1, SeqCst);
            drop(self.changed.wait_timeout(publisher, timeout));
            self.waiters.fetch_sub(1, SeqCst);
        }
    }

    /// Applies hard fencing. Runs before the events are delivered to the host.
    fn fence(&self, events: &[GateEvent]) {
        for event in events {
            match event {
                GateEvent::Granted { .. } => self.lost.store(false, SeqCst),
                GateEvent::Lost { reason, .. } => self.lost.store(
                    !matches!(reason, DenialReason::Closed | DenialReason::NeverGranted),
                    SeqCst,
                ),
                GateEvent::Overrun { .. } if self.on_expiry != OnExpiry::None => self.abort(event),
                GateEvent::Drained { .. } => {
                    if self.on_expiry == OnExpiry::AbortAlways && self.lost.load(SeqCst) {
                        self.abort(event);
                    }
                    self.disarm();
                }
                _ => {}
            }
        }
    }

    fn abort(&self, event: &GateEvent) -> ! {
        tracing::error!(
            gate = self.name,
            "{event}: aborting the process as configured by gate.on_expiry"
        );
        std::process::abort()
    }

    fn disarm(&self) {
        if let Some(watchdog) = &self.watchdog {
            lock(watchdog).disarm();
        }
    }

    /// Records a watchdog ping from the host.
    pub(in crate::node) fn beat(&self) {
        self.beat_ns.store(self.context.clock.boottime_ns(), SeqCst);
        if self.silent.swap(false, SeqCst) {
            tracing::info!(gate = self.name, "watchdog pings have resumed");
            self.session.state.hurry();
        }
    }

    pub(in crate::node) fn is_silent(&self) -> bool {
        self.silent.load(SeqCst)
    }

    pub(in crate::node) fn is_of(&self, session: SessionId) -> bool {
        self.session.id() == session
    }

    /// Invalidates the gate's lease before it expires. After [`DenialReason::Clock`] another node
    /// may already hold the lock, so the gate also releases it and campaigns again.
    pub(in crate::node) fn distrust(&self, reason: DenialReason) {
        // Hold the mutex across the step, so that a concurrent response cannot reopen the gate.
        let mut office = (reason == DenialReason::Clock).then(|| lock(&self.office));
        if office.is_some() {
            self.doubted_ns.store(self.context.clock.boottime_ns(), SeqCst);
        }
        if let Err(error) = self.step(|p, _, events| p.distrust(reason, events)) {
            tracing::debug!(gate = self.name, %error, "cannot invalidate the lease");
        }
        let doubted =
            office.as_mut().and_then(|office| office.as_mut()).and_then(|office| office.give_up(0));
        drop(office);
        if let Some((key, token)) = doubted {
            self.session.release_later(key.as_bytes(), token);
        }
    }

    /// Invalidates the lease if the host has missed its watchdog ping.
    fn listen(&self) {
        let silence = self.context.clock.boottime_ns().saturating_sub(self.beat_ns.load(SeqCst));
        if self.beat_timeout_ns != 0
            && !mutant!("hung-host-renewed")
            && silence > self.beat_timeout_ns
            && !self.silent.swap(true, SeqCst)
        {
            tracing::warn!(
                gate = self.name,
                "no watchdog ping for {} ms; closing the gate and suspending renewals",
                silence / 1_000_000
            );
            self.distrust(DenialReason::HostSilent);
        }
    }

    /// Runs the gate's part of a keeper round. Returns the time until the next one is due, in ns.
    pub(in crate::node) fn keep(self: &Arc<GateState>) -> u64 {
        self.listen();
        // One busy gate must not stall the keeper, which also serves all other gates.
        let next = match self.publisher.try_lock() {
            Ok(publisher) => {
                let next = self.step_locked(publisher, |p, now, events| {
                    let next = p.tick(now, events);
                    // Feed the watchdog device with the publisher locked. Otherwise a concurrent
                    // drain could disarm the watchdog just before this call rearms it.
                    if let Some(watchdog) = self.watchdog.as_ref().filter(|_| p.is_open()) {
                        lock(watchdog).feed();
                    }
                    next
                });
                if self.beat_timeout_ns == 0 { next } else { next.min(self.beat_timeout_ns / 4) }
            }
            Err(TryLockError::WouldBlock) => BUSY_NS,
            Err(TryLockError::Poisoned(broken)) => {
                self.step_locked(broken.into_inner(), |p, _, events| p.poison(events));
                u64::MAX
            }
        };
        if self.context.check().is_err() {
            return next;
        }
        // A campaign needs an open session. The keeper is woken when the session opens.
        if self.is_silent() || !self.session.state.clock_trusted() || self.session.id().0 == 0 {
            return next;
        }
        // Read `draining` under the mutex: either this sees the flag, or a concurrent
        // `GateState::leave_queue` sees the new request.
        let campaign = lock(&self.office)
            .as_mut()
            .filter(|_| !self.context.draining.load(SeqCst))
            .and_then(|office| office.campaign(self.context.now()));
        if let Some((candidacy, key, options)) = campaign {
            self.campaign(&candidacy, &key, &options);
        }
        let unannounced = lock(&self.unannounced).take();
        if let Some(office) = unannounced {
            self.announce(&office);
        }
        next
    }

    /// Records in the ledger that a lock is this gate's lease, so that operators can find it. Shard
    /// group leases need no record, because their reserved names identify them.
    fn announce(self: &Arc<GateState>, office: &Key) {
        if office.is_reserved() || self.context.engine.lock_service().is_some() {
            return;
        }
        let op = GateOp::Campaign { office: office.clone(), gate: self.name.clone() };
        let op = Op::Component(ComponentOp::Gates(op));
        let request = Request { session: self.session.id(), seq: 0, op };
        let (gate, office, session) = (Arc::downgrade(self), office.clone(), request.session);
        let told = move |answer: Result<Outcome>| {
            let Some(gate) = gate.upgrade().filter(|gate| !gate.is_closed()) else { return };
            match answer {
                Ok(Outcome::Component(_)) => {}
                Err(error) if error.status() == Status::Unavailable && gate.is_of(session) => {
                    *lock(&gate.unannounced) = Some(office);
                }
                answer => {
                    tracing::debug!(gate = gate.name, ?answer, "cannot register the lease")
                }
            }
        };
        self.context.engine.submit(&request, Box::new(told));
    }

    /// Requests the lock. [`GateState::elected`] handles the response.
    fn campaign(self: &Arc<GateState>, candidacy: &CampaignId, key: &Key, options: &LockOptions) {
        self.announce(key);
        let (weak, session) = (Arc::downgrade(self), self.session.clone());
        let (asked, of) = (key.clone(), candidacy.clone());
        let elected = Box::new(move |result: Result<Token>| {
            let gate = weak.upgrade().filter(|gate| !gate.closed.load(SeqCst));
            let taken = gate.is_some_and(|gate| gate.elected(&of, &result));
            if let (Ok(token), false) = (result, taken) {
                // The gate was closed or no longer wants the lease.
                session.release_later(asked.as_bytes(), token);
            }
        });
        match self.session.request_gate_lease(key.clone(), options, elected) {
            Ok(op) => {
                let wanted = lock(&self.office)
                    .as_mut()
                    .filter(|office| office.is_of(candidacy))
                    .map(|office| office.asked(op));
                if wanted.is_none() {
                    // The campaign was abandoned before the request ID was known.
                    self.session.cancel(op);
                }
            }
            Err(error) => _ = self.elected(candidacy, &Err(error)),
        }
    }

    /// Handles the response to a campaign request. Returns false if the gate does not want the
    /// grant, which the caller must then release.
    fn elected(self: &Arc<GateState>, candidacy: &CampaignId, result: &Result<Token>) -> bool {
        // Hold the mutex until the grant is recorded. A thread that abandons the campaign then
        // either finds the grant, or makes the ID check below fail.
        let mut slot = lock(&self.office);
        let Some(office) = slot.as_mut().filter(|office| office.is_of(candidacy)) else {
            return false;
        };
        let token = match result {
            Ok(token) => *token,
            Err(error) => {
                if matches!(error.status(), Status::Unavailable | Status::Expired) {
                    office.interrupted(self.context.now());
                } else {
                    office.failed(self.context.now());
                }
                tracing::warn!(gate = self.name, %error, "cannot acquire the gate's lease");
                return true;
            }
        };
        if self.is_silent() || !self.session.state.clock_trusted() {
            // A hung host, or one with an untrusted clock, must not block the other candidates.
            office.failed(self.context.now());
            return false;
        }
        // Add the gate to the lease index before checking the lease: a later loss then finds this
        // gate, and the check catches an earlier loss.
        let entry = self.offices.add(token, self);
        if self.lease_of(token).is_none() {
            office.failed(self.context.now());
            return false;
        }
        match office.won(entry) {
            None if self.context.epochs.is_on_disk() => {
                drop(slot);
                self.epoch_writer.submit(self, token);
            }
            None => {
                drop(slot);
                self.open_with_stored_epoch(token, &Ok(()));
            }
            Some(on_elected) => {
                drop(slot);
                on_elected(token);
            }
        }
        true
    }

    /// Persists epochs in one commit. No gate mutex is held during the fsync.
    pub(super) fn store_epochs<'a>(
        context: &NodeContext,
        epochs: impl IntoIterator<Item = (&'a GateState, u64)>,
    ) -> Result<()> {
        let epochs: Vec<(&GateState, u64)> = epochs.into_iter().collect();
        let mut highest: BTreeMap<&str, u64> = BTreeMap::new();
        for (gate, epoch) in &epochs {
            let entry = highest.entry(gate.name()).or_default();
            *entry = (*entry).max(*epoch);
        }
        if !mutant!("epoch-not-stored") {
            context.epochs.persist_all(&Vec::from_iter(highest))?;
        }
        epochs.iter().for_each(|(gate, epoch)| lock(&gate.publisher).set_stored(*epoch));
        Ok(())
    }

    /// Opens the gate under the grant `token`, unless the grant was lost meanwhile. If the gate
    /// cannot open, releases the grant so that another node can acquire it.
    pub(super) fn open_with_stored_epoch(&self, token: Token, stored: &Result<()>) {
        // Hold the mutex while opening, so that the lease cannot be released concurrently.
        let mut slot = lock(&self.office);
        let Some(office) = slot.as_mut().filter(|office| office.held() == Some(token)) else {
            return;
        };
        if let Err(error) = stored {
            tracing::warn!(gate = self.name, %error, "cannot store the epoch");
        }
        if stored.is_ok() && !self.is_silent() && self.extend(token) {
            return office.assume();
        }
        let key = office.key.clone();
        office.failed(self.context.now());
        drop(slot);
        self.session.release_later(key.as_bytes(), token);
    }

    /// Returns the duration (ns) and start of the lease in the holder's view, or `None` if the
    /// grant is lost.
    fn lease_of(&self, token: Token) -> Option<(u64, Moment)> {
        self.session.state.grants.lease(token, self.context.now())
    }

    /// Copies the grant's lease to the gate. Returns false only if the publisher rejects the epoch.
    fn extend(&self, token: Token) -> bool {
        let Some((ttl_ns, sent)) = self.lease_of(token) else { return true };
        if sent.boottime_ns < self.doubted_ns.load(SeqCst) {
            // A lease that started before the clock anomaly may already have expired in the ledger.
            return true;
        }
        let granted = self.step(|p, now, events| p.grant(token.0, ttl_ns, sent, now, events));
        if let Err(error) = &granted {
            tracing::warn!(gate = self.name, %error, "the gate rejected the lease's epoch");
        }
        granted.is_ok()
    }

    /// Cancels the queued lease request during a node drain. The campaign resumes after undrain.
    pub(super) fn leave_queue(&self) {
        let waiting = lock(&self.office).as_mut().and_then(Office::leave_queue);
        if let Some(op) = waiting {
            self.session.cancel(op);
        }
    }

    /// Opens the gate under a lease that it holds but has not yet activated.
    pub(super) fn assume(&self, token: Token) -> Result<()> {
        let not_held = || {
            let text = format!("cannot open gate {}: it holds no lease with token {token}", self.name);
            Error::new(Status::NotHolder, text)
        };
        // Hold the mutex while opening, so that the lease cannot be released concurrently.
        let mut slot = lock(&self.office);
        let office = slot.as_mut().filter(|o| o.held() == Some(token)).ok_or_else(not_held)?;
        let (ttl_ns, sent) = self.lease_of(token).ok_or_else(not_held)?;
        let doubts = [
            (self.is_silent(), "the host has missed its watchdog ping"),
            (!self.session.state.clock_trusted(), "the local clock is unreliable"),
            (sent.boottime_ns < self.doubted_ns.load(SeqCst), "the lease predates a clock anomaly"),
        ];
        if let Some((_, why)) = doubts.into_iter().find(|(holds, _)| *holds) {
            let text = format!("cannot open gate {}: {why}", self.name);
            return Err(Error::new(Status::Denied, text));
        }
        let reply = self.step(|p, now, events| p.grant(token.0, ttl_ns, sent, now, events))?;
        if let Some(refusal) = reply.refusal {
            let text = format!("cannot open gate {}: {}", self.name, refusal.name());
            return Err(Error::new(Status::Denied, text));
        }
        office.assume();
        Ok(())
    }

    /// Releases a lease that was never activated, and campaigns again after `pause`.
    pub(super) fn decline(&self, token: Token, pause: Duration) {
        let pause_ns = u64::try_from(pause.as_nanos()).unwrap_or(u64::MAX);
        let retry_ns = self.context.now().boottime_ns.saturating_add(pause_ns);
        let declined = lock(&self.office)
            .as_mut()
            .filter(|office| office.held() == Some(token) && office.assumed().is_none())
            .and_then(|office| office.give_up(retry_ns));
        if let Some((key, token)) = declined {
            self.session.release_later(key.as_bytes(), token);
        }
    }

    /// Extends the gate's deadline after a renewal of its session.
    pub(in crate::node) fn session_renewed(&self, session: SessionId) {
        if self.session.id() != session || self.is_silent() {
            return;
        }
        let office = lock(&self.office);
        if let Some(token) = office.as_ref().and_then(Office::assumed) {
            self.extend(token);
        }
    }

    /// Extends the gate's deadline after a renewal of the individual grant.
    pub(in crate::node) fn office_renewed(&self, token: Token) {
        let office = lock(&self.office);
        if office.as_ref().and_then(Office::assumed) == Some(token) {
            self.extend(token);
        }
    }

    /// Closes the gate if the lost grant was its lease.
    pub(in crate::node) fn office_lost(&self, token: Token) {
        let mine = lock(&self.office).as_mut().is_some_and(|office| office.lost(token));
        if mine
            && let Err(error) = self.step(|p, _, events| p.revoke(DenialReason::Expired, events))
        {
            tracing::debug!(gate = self.name, %error, "cannot drop the gate's lease");
        }
    }

    /// Closes the gate if the revoked grant is its lease. [`GateState::leave_offices`] releases it.
    pub(super) fn close_revoked(&self, token: Token) {
        let mut slot = lock(&self.office);
        let Some(revoked) = slot.as_mut().and_then(|office| office.detach(token)) else { return };
        let until_ns = self.step(|p, now, events| {
            let left_ns = p.remaining_ns(now.moment);
            if let Err(error) = p.revoke(DenialReason::Expired, events) {
                tracing::debug!(gate = self.name, %error, "the revoked gate was already closed");
            }
            now.moment.boottime_ns.saturating_add(left_ns)
        });
        lock(&self.leaving).push((revoked, until_ns));
    }

    pub(in crate::node) fn poison(&self) {
        self.step(|p, _, events| p.poison(events));
    }

    pub(super) fn office_token(&self) -> Option<Token> {
        lock(&self.office).as_ref().and_then(Office::held)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.load(SeqCst)
    }

    /// Closes the gate permanently. [`GateState::leave_offices`] releases its lease.
    pub(super) fn close(&self) {
        self.closed.store(true, SeqCst);
        self.end_office(|p, events| p.close(events));
        self.disarm();
    }

    /// Closes the gate until the next campaign or heartbeat. [`GateState::leave_offices`] releases
    /// its lease.
    pub(super) fn withdraw(&self) {
        self.end_office(|p, events| {
            if let Err(error) = p.reset(events) {
                tracing::debug!(gate = self.name, %error, "cannot drop the gate's lease");
            }
        });
    }

    fn end_office(&self, end: impl FnOnce(&mut Publisher, &mut Vec<GateEvent>)) {
        // Hold the mutex, so that a concurrent caller cannot return before the gate is closed.
        let mut office = lock(&self.office);
        let until_ns = self.step(|p, now, events| {
            let left_ns = p.remaining_ns(now.moment);
            end(p, events);
            now.moment.boottime_ns.saturating_add(left_ns)
        });
        lock(&self.leaving).extend(office.take().map(|office| (office, until_ns)));
    }

    /// Releases the leases in `leaving` once no write is in flight or their deadline has passed.
    pub(super) fn leave_offices(&self) {
        let now_ns = self.context.clock.boottime_ns();
        let over: Vec<_> = {
            let mut leaving = lock(&self.leaving);
            // Check with the list locked: every listed lease was added after the gate closed, so an
            // idle gate has no write left under any of them.
            let idle = leaving.is_empty() || self.cell.is_idle() || mutant!("close-leaves-writes");
            leaving.extract_if(.., |(_, until_ns)| idle || now_ns >= *until_ns).collect()
        };
        if self.context.check().is_ok() {
            over.into_iter().for_each(|(office, _)| office.leave(&self.session));
        }
    }

    /// Returns whether a lease is still waiting for [`GateState::leave_offices`].
    pub(super) fn is_leaving(&self) -> bool {
        !lock(&self.leaving).is_empty()
    }

    pub(in crate::node) fn name(&self) -> &str {
        &self.name
    }

    pub(in crate::node) fn status(&self) -> GateStatus {
        let mut status = lock(&self.publisher).status(self.context.now());
        if status.holder_hint.is_none() {
            status.holder_hint =
                self.leader().map(|l| l.node).filter(|node| node != self.session.name());
        }
        status
    }

    /// Returns the locally known holder of the lease most recently campaigned for.
    pub(super) fn leader(&self) -> Option<Leader> {
        lock(&self.leader_view).as_mut().and_then(|sight| sight.look(&self.context.engine))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::base::{Config, SeededRng, VirtualClock};
    use crate::node::{Env, Node};

    // I-07.
    #[test]
    fn an_answer_for_an_office_that_was_given_up_opens_no_gate() {
        let mut config = Config::new();
        config.set("delivery", "fd").unwrap();
        let clock = Arc::new(VirtualClock::new(1_000_000_000_000));
        let node =
            Node::open_with(&config, Env { clock, rng: Box::new(SeededRng::new(7)), manual: true })
                .unwrap();
        let (session, gate) = (node.session(), node.gate("master", &Config::new()).unwrap());
        let (state, now) = (&gate.state, session.context.now());
        gate.hold(b"first", Duration::from_secs(9)).unwrap();
        let (first, ..) = lock(&state.office).as_mut().unwrap().campaign(now).unwrap();
        gate.reset().unwrap();
        gate.hold(b"second", Duration::from_secs(9)).unwrap();
        let token = session.try_acquire_token(b"first", &LockOptions::default()).unwrap();
        assert!(!state.elected(&first, &Ok(token)));
        assert!(gate.check().is_err(), "another node may hold the second lease");
    }
}
