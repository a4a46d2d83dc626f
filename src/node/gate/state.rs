//! Per-gate state: drives the publisher and the campaign, and applies hard fencing.
//!
//! A *step* is one call into the publisher under its mutex. *Hard fencing* stops writes that
//! outlive the lease, by aborting the process or by letting a watchdog device reset the machine.
//!
//! There are two watchdogs. The host *pings* the gate to show that it is not hung (`last_ping_ns`,
//! `watchdog_expired`). The gate *feeds* the kernel's watchdog device (`watchdog`).
//!
//! Lock order: `campaign`, then `publisher`. A thread holds `campaign` while it opens the gate
//! under a grant, and while it gives up that grant. A late response therefore cannot reopen the
//! gate after its lease was released.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst, fence};
use std::sync::{Arc, Mutex, MutexGuard, TryLockError};
use std::time::Duration;

use super::campaign::{CampaignId, GateCampaign, OnGrant, PromisedLease};
use super::epoch_writer::EpochWriter;
use super::grace::GracePeriods;
use super::group_of_gate;
use super::registry::{GateLeaseIndex, GateRegistry};
use super::watchdog::Watchdog;
use crate::base::sync::{Condvar, lock};
use crate::base::{Error, Key, Moment, Result, SessionId, Status, Token};
use crate::gate::{
    DenialReason, GateEvent, GateOptions, GatePhase, GateRef, GateStatus, HeartbeatRejection,
    OnExpiry, Publisher,
};
use crate::ledger::{ComponentOp, GateOp, Op, Outcome};
use crate::node::context::NodeContext;
use crate::node::event::Event;
use crate::node::options::LockOptions;
use crate::node::session::{Leader, LeaderView, Session};

/// Logs a line about a gate, under the name of its group if it has one.
macro_rules! log {
    ($level:ident, $gate:expr, $($line:tt)+) => {{
        let group = group_of_gate(&$gate.name);
        tracing::$level!(group, gate = group.is_none().then_some(&*$gate.name), $($line)+)
    }};
}

/// Delay before the keeper retries a gate whose publisher is locked.
const BUSY_RETRY_NS: u64 = 2_000_000;

pub(in crate::node) struct GateState {
    pub(super) context: Arc<NodeContext>,
    name: String,
    pub(super) cell: GateRef,
    publisher: Mutex<Publisher>,
    /// Signaled after each step of the publisher, if `waiters` is not 0.
    changed: Condvar,
    waiters: AtomicU64,
    pub(super) campaign: Mutex<Option<GateCampaign>>,
    /// Signaled when a grant becomes pending, that is, starts to wait for the host to accept or
    /// decline it. Used with the `campaign` mutex.
    pub(super) granted: Condvar,
    /// Numbers the updates of the handover record, so that the ledger can ignore a delayed update.
    pub(super) record_sequence: AtomicU64,
    /// Why the last `hold` was rejected. Changed only with the `campaign` mutex held.
    pub(super) hold_rejection: Mutex<Option<Error>>,
    /// Shared by all gates of the node.
    leases: Arc<GateLeaseIndex>,
    pub(super) epoch_writer: Arc<EpochWriter>,
    pub(super) session: Session,
    /// Tracks the holder of the lease most recently campaigned for.
    pub(super) leader_view: Mutex<Option<LeaderView>>,
    /// Key of a lease that [`GateState::announce`] could not record in the ledger. The keeper
    /// retries the announcement.
    unannounced: Mutex<Option<Key>>,
    /// Key of the lease for which this gate is registered in the ledger.
    registered: Mutex<Option<Key>>,
    on_expiry: OnExpiry,
    watchdog_timeout_ns: u64,
    /// Time of the host's last watchdog ping (BOOTTIME).
    last_ping_ns: AtomicU64,
    watchdog_expired: AtomicBool,
    /// Time of the last clock anomaly (BOOTTIME). Leases that started earlier are ignored.
    clock_anomaly_ns: AtomicU64,
    /// Set from an involuntary loss of the lease until the next grant.
    lease_lost: AtomicBool,
    /// Set once the gate is shut down. A grant that arrives afterwards is released.
    closed: AtomicBool,
    /// Leases to release once no write is in flight, each with the time at which the lease expires
    /// locally (BOOTTIME ns).
    pending_releases: Mutex<Vec<(GateCampaign, u64)>>,
    watchdog: Option<Mutex<Watchdog>>,
    pub(super) grace: GracePeriods,
    /// Set for the gate of a replica group. `Node::drain` skips such a gate, because the group's
    /// lease may pass only to a replica that has caught up.
    pub(super) is_managed: AtomicBool,
    /// Set once the node's current drain has found a long write at this gate.
    pub(super) has_delayed_drain: AtomicBool,
}

impl GateState {
    pub(super) fn new(
        name: &str,
        publisher: Publisher,
        options: &GateOptions,
        watchdog: Option<Watchdog>,
        session: &Session,
        registry: &GateRegistry,
    ) -> GateState {
        let context = session.context.clone();
        GateState {
            on_expiry: options.on_expiry,
            watchdog_timeout_ns: options.watchdog_timeout_ns,
            last_ping_ns: AtomicU64::new(context.clock.boottime_ns()),
            watchdog_expired: AtomicBool::new(false),
            clock_anomaly_ns: AtomicU64::new(0),
            lease_lost: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            pending_releases: Mutex::default(),
            watchdog: watchdog.map(Mutex::new),
            grace: GracePeriods::default(),
            is_managed: AtomicBool::new(false),
            has_delayed_drain: AtomicBool::new(false),
            name: name.to_owned(),
            cell: publisher.cell(),
            publisher: Mutex::new(publisher),
            changed: Condvar::default(),
            waiters: AtomicU64::new(0),
            campaign: Mutex::default(),
            granted: Condvar::default(),
            record_sequence: AtomicU64::new(0),
            hold_rejection: Mutex::default(),
            leases: registry.leases.clone(),
            epoch_writer: registry.epoch_writer.clone(),
            leader_view: Mutex::default(),
            unannounced: Mutex::default(),
            registered: Mutex::default(),
            session: session.clone(),
            context,
        }
    }

    /// Runs `step` on the publisher at the current time and queues its events for the host.
    pub(super) fn step<R>(
        &self,
        step: impl FnOnce(&mut Publisher, Moment, &mut Vec<GateEvent>) -> R,
    ) -> R {
        let publisher = lock(&self.publisher);
        self.step_locked(publisher, step)
    }

    fn step_locked<R>(
        &self,
        mut publisher: MutexGuard<'_, Publisher>,
        step: impl FnOnce(&mut Publisher, Moment, &mut Vec<GateEvent>) -> R,
    ) -> R {
        let mut events = Vec::new();
        let now = self.context.now();
        let result = step(&mut publisher, now, &mut events);
        self.apply_hard_fencing(&events);
        // Queue the events with the publisher still locked, to preserve their order.
        self.notify(&publisher, &events);
        drop(publisher);
        if self.waiters.load(SeqCst) != 0 {
            self.changed.notify_all();
        }
        for event in events {
            if matches!(event, GateEvent::Granted { .. }) {
                // The keeper scheduled its next round while the gate was closed. Wake the keeper,
                // or it may sleep past the time at which the gate's deadline must be refreshed.
                self.context.wake.raise();
            }
            if event.is_warning() {
                log!(warn, self, "{event}");
            } else {
                log!(info, self, "{event}");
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
            // One step can lose a lease and obtain the next, so the status after the step does not
            // apply to every event. Derive the phase from the event where possible.
            let (phase, reason, epoch) = match *event {
                GateEvent::Granted { epoch, .. } => (GatePhase::Open, None, epoch),
                GateEvent::Lost { epoch, reason } => (GatePhase::Closed, Some(reason), epoch),
                GateEvent::SteppingDown { epoch } => {
                    (GatePhase::Draining, Some(DenialReason::Draining), epoch)
                }
                GateEvent::AtRisk { epoch, .. }
                | GateEvent::Drained { epoch, .. }
                | GateEvent::Overrun { epoch, .. } => (status.phase, status.reason, epoch),
                GateEvent::Rejected(_) => (status.phase, status.reason, status.epoch),
            };
            let (name, event) = (self.name.clone(), event.clone());
            self.context.emit(Event::Gate { name, event, phase, reason, epoch });
        }
    }

    /// Waits up to `timeout` for the publisher's next step. Returns immediately if the gate already
    /// admits writes.
    pub(super) fn wait_for_change(&self, timeout: Duration) {
        // The gate opens only with the publisher locked, so no wakeup is lost after this check.
        let publisher = lock(&self.publisher);
        if self.cell.check().is_err() {
            self.waiters.fetch_add(1, SeqCst);
            self.changed.wait(publisher, timeout);
            self.waiters.fetch_sub(1, SeqCst);
        }
    }

    /// Applies hard fencing. Runs before the events are delivered to the host.
    fn apply_hard_fencing(&self, events: &[GateEvent]) {
        for event in events {
            match event {
                GateEvent::Granted { .. } => self.lease_lost.store(false, SeqCst),
                GateEvent::Lost { reason, .. } => self
                    .lease_lost
                    .store(!matches!(reason, DenialReason::Closed | DenialReason::Reset), SeqCst),
                GateEvent::Overrun { .. } if self.on_expiry != OnExpiry::None => self.abort(event),
                GateEvent::Drained { .. } => {
                    if self.on_expiry == OnExpiry::AbortAlways && self.lease_lost.load(SeqCst) {
                        self.abort(event);
                    }
                    self.disarm();
                }
                _ => {}
            }
        }
    }

    fn abort(&self, event: &GateEvent) -> ! {
        log!(error, self, "{event}: aborting the process as configured by gate.on_expiry");
        std::process::abort()
    }

    fn disarm(&self) {
        if let Some(watchdog) = &self.watchdog {
            lock(watchdog).disarm();
        }
    }

    /// Arms the watchdog device, if any, and then calls `open`, which may open the gate.
    pub(super) fn arm_for<R>(
        &self,
        publisher: &mut Publisher,
        open: impl FnOnce(&mut Publisher) -> Result<R>,
    ) -> Result<R> {
        let watchdog = self.watchdog.as_ref().map(lock).filter(|watchdog| !watchdog.is_armed());
        let Some(mut watchdog) = watchdog else { return open(publisher) };
        watchdog.feed()?;
        let result = open(publisher);
        if !publisher.is_open() {
            watchdog.disarm();
        }
        result
    }

    /// Feeds the watchdog device while the gate is open. The publisher must be locked, or a
    /// concurrent drain could disarm the device just before this call rearms it.
    fn feed_watchdog(&self, publisher: &Publisher) -> Result<()> {
        match self.watchdog.as_ref().map(lock) {
            Some(mut watchdog) if publisher.is_open() => return watchdog.feed(),
            Some(mut watchdog) => watchdog.starve(),
            None => {}
        }
        Ok(())
    }

    /// Closes a gate that has lost the protection of its watchdog device, and lets another
    /// candidate have the lease.
    fn close_unprotected(&self, error: &Error) {
        log!(error, self, %error, "closing the gate");
        self.invalidate_lease(DenialReason::WatchdogExpired);
        if let Some(token) = self.lease_token() {
            self.session.state.release_through_gate(token);
        }
    }

    /// Records a watchdog ping from the host.
    pub(in crate::node) fn ping_watchdog(&self) {
        self.last_ping_ns.store(self.context.clock.boottime_ns(), SeqCst);
        if self.watchdog_expired.swap(false, SeqCst) {
            log!(info, self, "watchdog pings have resumed");
            self.session.state.renew_now();
        }
    }

    pub(in crate::node) fn is_watchdog_expired(&self) -> bool {
        self.watchdog_expired.load(SeqCst)
    }

    pub(in crate::node) fn belongs_to(&self, session: SessionId) -> bool {
        self.session.id() == session
    }

    /// Invalidates the gate's lease before it expires. After [`DenialReason::Clock`] another node
    /// may already hold the lock, so the gate also releases its grant and campaigns again.
    pub(in crate::node) fn invalidate_lease(&self, reason: DenialReason) {
        // Hold the mutex across the step, so that a concurrent response cannot reopen the gate.
        let mut campaign = (reason == DenialReason::Clock).then(|| lock(&self.campaign));
        if campaign.is_some() {
            self.clock_anomaly_ns.store(self.context.clock.boottime_ns(), SeqCst);
        }
        if let Err(error) = self.step(|publisher, _, events| publisher.invalidate(reason, events)) {
            log!(debug, self, %error, "cannot invalidate the lease");
        }
        let grant = campaign
            .as_mut()
            .and_then(|campaign| campaign.as_mut())
            .and_then(|campaign| campaign.take_grant(0));
        drop(campaign);
        if let Some((key, token)) = grant {
            self.session.release_later(key.as_bytes(), token);
        }
    }

    /// Handles a step of the local clock, after which the ledger has renewed this node's locks.
    /// That renewal outlasts the deadline of a gate that holds a lock, but nothing vouches for a
    /// heartbeat or a promise.
    pub(super) fn clock_has_stepped(&self) {
        let mut slot = lock(&self.campaign);
        if let Some(campaign) = slot.as_mut().filter(|campaign| campaign.active_lease().is_some()) {
            self.clock_anomaly_ns.store(self.context.clock.boottime_ns(), SeqCst);
            campaign.promised = None;
        } else {
            drop(slot);
            self.invalidate_lease(DenialReason::Clock);
        }
    }

    /// Invalidates the lease if the host has missed its watchdog ping.
    fn check_watchdog(&self) {
        if self.watchdog_timeout_ns == 0 {
            return;
        }
        let since_ping_ns =
            self.context.clock.boottime_ns().saturating_sub(self.last_ping_ns.load(SeqCst));
        if since_ping_ns > self.watchdog_timeout_ns && !self.watchdog_expired.swap(true, SeqCst) {
            log!(
                warn,
                self,
                "no watchdog ping for {} ms; closing the gate and suspending renewals",
                since_ping_ns / 1_000_000
            );
            self.invalidate_lease(DenialReason::WatchdogExpired);
        }
    }

    /// Runs the gate's part of a keeper round. Returns the time until the gate needs the next
    /// round, in ns.
    pub(in crate::node) fn maintain(self: &Arc<GateState>) -> u64 {
        self.check_watchdog();
        // One busy gate must not stall the keeper, which also serves all other gates.
        let next = match self.publisher.try_lock() {
            Ok(guard) => {
                let (next, fed) = self.step_locked(guard, |publisher, now, events| {
                    (publisher.tick(now, events), self.feed_watchdog(publisher))
                });
                if let Err(error) = fed {
                    self.close_unprotected(&error);
                }
                if self.watchdog_timeout_ns == 0 {
                    next
                } else {
                    next.min(self.watchdog_timeout_ns / 4)
                }
            }
            Err(TryLockError::WouldBlock) => BUSY_RETRY_NS,
            Err(TryLockError::Poisoned(poisoned)) => {
                self.step_locked(poisoned.into_inner(), |publisher, _, events| {
                    publisher.poison(events)
                });
                u64::MAX
            }
        };
        if self.context.check().is_err() {
            return next;
        }
        // A campaign needs an open session. The keeper is woken when the session opens.
        if self.is_watchdog_expired()
            || !self.session.state.clock_trusted()
            || self.session.id().0 == 0
        {
            return next;
        }
        // Read `draining` under the mutex: either this thread sees the flag, or a concurrent
        // `GateState::cancel_lease_request` sees the new request.
        let request = lock(&self.campaign)
            .as_mut()
            .filter(|_| !self.context.draining.load(SeqCst) || self.is_managed.load(SeqCst))
            .and_then(|campaign| campaign.next_request(self.context.now()));
        if let Some((campaign_id, key, options)) = request {
            self.request_lease(&campaign_id, &key, &options);
        }
        let unannounced = lock(&self.unannounced).take();
        if let Some(lease_key) = unannounced {
            self.announce(&lease_key);
        }
        next
    }

    /// Records in the ledger that a lock is this gate's lease, so that operators can find it. The
    /// lease of a replica group needs no such record, because its reserved key already identifies
    /// it as a gate lease.
    fn announce(self: &Arc<GateState>, lease_key: &Key) {
        if lease_key.is_reserved() || self.context.engine.lock_service().is_some() {
            return;
        }
        self.set_registered(Some(lease_key));
        let op = GateOp::Campaign { lease_key: lease_key.clone(), gate: self.name.clone() };
        let op = Op::Component(ComponentOp::Gates(op));
        let (gate, lease_key, session) =
            (Arc::downgrade(self), lease_key.clone(), self.session.id());
        let completion = move |result: Result<Outcome>| {
            let Some(gate) = gate.upgrade().filter(|gate| !gate.is_closed()) else { return };
            match result {
                Ok(Outcome::Component(_)) => {}
                Err(error)
                    if matches!(
                        error.status(),
                        Status::Unavailable | Status::Limit | Status::Refused
                    ) && gate.belongs_to(session) =>
                {
                    *lock(&gate.unannounced) = Some(lease_key);
                }
                result => {
                    tracing::debug!(gate = gate.name, ?result, "cannot register the lease")
                }
            }
        };
        self.session.state.submit_for_gate(session, op, Box::new(completion));
    }

    /// Records the lease that this gate campaigns for, and deregisters the gate from its previous
    /// lease. Otherwise the status would keep listing the gate under the abandoned lease, with no
    /// holder.
    pub(super) fn set_registered(&self, lease_key: Option<&Key>) {
        let previous = std::mem::replace(&mut *lock(&self.registered), lease_key.cloned());
        let Some(previous) = previous.filter(|previous| Some(previous) != lease_key) else {
            return;
        };
        let op = Op::Component(ComponentOp::Gates(GateOp::Deregister { lease_key: previous }));
        // If this fails, the registration ends with the session.
        self.session.state.submit_for_gate(self.session.id(), op, Box::new(drop));
    }

    /// Requests the lock. [`GateState::handle_lease_result`] handles the response.
    fn request_lease(
        self: &Arc<GateState>,
        campaign_id: &CampaignId,
        key: &Key,
        options: &LockOptions,
    ) {
        self.announce(key);
        let (weak, session) = (Arc::downgrade(self), self.session.clone());
        let (lease_key, request_campaign) = (key.clone(), campaign_id.clone());
        let on_result = Box::new(move |result: Result<Token>| {
            let gate = weak.upgrade().filter(|gate| !gate.closed.load(SeqCst));
            let accepted =
                gate.is_some_and(|gate| gate.handle_lease_result(&request_campaign, &result));
            if let (Ok(token), false) = (result, accepted) {
                // The gate was shut down or no longer wants the lease.
                session.release_later(lease_key.as_bytes(), token);
            }
        });
        match self.session.request_gate_lease(key.clone(), options, on_result) {
            Ok(request_id) => {
                let recorded = lock(&self.campaign)
                    .as_mut()
                    .filter(|campaign| campaign.has_id(campaign_id))
                    .map(|campaign| campaign.set_request_id(request_id));
                if recorded.is_none() {
                    // The campaign was abandoned before the request ID was known.
                    self.session.cancel(request_id);
                }
            }
            Err(error) => _ = self.handle_lease_result(campaign_id, &Err(error)),
        }
    }

    /// Handles the response to a campaign request. Returns false if the gate does not want the
    /// grant, which the caller must then release.
    fn handle_lease_result(
        self: &Arc<GateState>,
        campaign_id: &CampaignId,
        result: &Result<Token>,
    ) -> bool {
        // Hold the mutex until the grant is recorded. If another thread abandons the campaign
        // first, the ID check below fails. If that thread comes second, it finds the grant.
        let mut slot = lock(&self.campaign);
        let Some(campaign) = slot.as_mut().filter(|campaign| campaign.has_id(campaign_id)) else {
            return false;
        };
        let token = match result {
            Ok(token) => *token,
            Err(error) => {
                if matches!(error.status(), Status::Unavailable | Status::Expired) {
                    campaign.retry_soon(&self.context);
                } else {
                    campaign.back_off(self.context.now());
                }
                if error.status() == Status::Forbidden {
                    self.context.log_denial(error);
                } else {
                    log!(warn, self, %error, "cannot acquire the gate's lease");
                }
                return true;
            }
        };
        if self.is_watchdog_expired() || !self.session.state.clock_trusted() {
            // A hung host, or one with an untrusted clock, must not block the other candidates.
            campaign.back_off(self.context.now());
            return false;
        }
        // Add the gate to the lease index before checking that the lease is still held. If the
        // lease is lost later, the loss handler finds this gate in the index. If the lease was lost
        // earlier, the check below fails.
        let entry = self.leases.add(token, self);
        if self.lease_of(token).is_none() {
            campaign.back_off(self.context.now());
            return false;
        }
        match campaign.record_grant(entry) {
            OnGrant::Open => {
                drop(slot);
                self.look_for_record(Some(token));
            }
            OnGrant::AskHost => self.granted.notify_all(),
            OnGrant::Notify(on_elected) => {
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
        context.epochs.persist_all(&Vec::from_iter(highest))?;
        epochs.iter().for_each(|(gate, epoch)| lock(&gate.publisher).set_stored(*epoch));
        Ok(())
    }

    /// Opens the gate under the grant `token`, unless the grant was lost meanwhile. If the gate
    /// cannot open, releases the grant so that another node can acquire it.
    pub(super) fn open_with_stored_epoch(&self, token: Token, stored: &Result<()>) {
        // Hold the mutex while opening, so that the lease cannot be released concurrently.
        let mut slot = lock(&self.campaign);
        let Some(campaign) = slot.as_mut().filter(|campaign| campaign.held_token() == Some(token))
        else {
            return;
        };
        if let Err(error) = stored {
            log!(warn, self, %error, "cannot open the gate");
        }
        if stored.is_ok() && !self.is_watchdog_expired() && self.extend(token, token) {
            return campaign.activate(token);
        }
        let key = campaign.key.clone();
        campaign.back_off(self.context.now());
        drop(slot);
        self.session.release_later(key.as_bytes(), token);
    }

    /// Returns the duration (ns) and start of the lease as computed from the local clocks, or
    /// `None` if the grant is lost.
    fn lease_of(&self, token: Token) -> Option<(u64, Moment)> {
        self.session.state.grants.lease(token, self.context.now())
    }

    /// Passes the current start and duration of the lease to the publisher, which opens the gate or
    /// extends its deadline. Does nothing if the lease is lost or predates a clock anomaly. Returns
    /// false if the publisher rejects the epoch or the watchdog device cannot be armed.
    fn extend(&self, token: Token, epoch: Token) -> bool {
        let Some((ttl_ns, sent)) = self.lease_of(token) else { return true };
        if sent.boottime_ns < self.clock_anomaly_ns.load(SeqCst) {
            // A lease that started before the clock anomaly may already have expired in the ledger.
            return true;
        }
        let granted = self.step(|publisher, now, events| {
            self.arm_for(publisher, |publisher| publisher.grant(epoch.0, ttl_ns, sent, now, events))
        });
        if let Err(error) = &granted {
            log!(warn, self, %error, "cannot open the gate under its lease");
        }
        granted.is_ok()
    }

    /// Cancels the queued lease request during a node drain. The campaign resumes when the node is
    /// no longer draining.
    pub(super) fn cancel_lease_request(&self) {
        let waiting = lock(&self.campaign).as_mut().and_then(GateCampaign::abandon_request);
        if let Some(request_id) = waiting {
            self.session.cancel(request_id);
        }
    }

    /// Opens the gate under a lease that the gate already holds but has not yet used to admit
    /// writes.
    pub(super) fn activate(&self, token: Token, epoch: Token) -> Result<()> {
        let not_held = || {
            let message =
                format!("cannot open gate {}: it holds no lease with token {token}", self.name);
            Error::new(Status::NotHolder, message)
        };
        // Hold the mutex while opening, so that the lease cannot be released concurrently.
        let mut slot = lock(&self.campaign);
        let campaign =
            slot.as_mut().filter(|o| o.held_token() == Some(token)).ok_or_else(not_held)?;
        let (ttl_ns, sent) = self.lease_of(token).ok_or_else(not_held)?;
        self.check_may_open(sent)?;
        let (reply, phase) = self.step(|publisher, now, events| {
            let grant = |gate: &mut Publisher| gate.grant(epoch.0, ttl_ns, sent, now, events);
            (self.arm_for(publisher, grant), publisher.phase())
        });
        match reply?.rejection {
            None => {}
            // The first renewal after the drain has been cancelled opens the gate.
            Some(HeartbeatRejection::Draining) if phase == GatePhase::Draining => {}
            Some(HeartbeatRejection::Expired) => return Err(not_held()),
            Some(rejection) => {
                let message = format!("cannot open gate {}: {}", self.name, rejection.advice());
                return Err(Error::new(Status::Denied, message));
            }
        }
        campaign.activate(epoch);
        Ok(())
    }

    /// Opens the gate, or extends its deadline, whether or not it holds its lock.
    pub(super) fn extend_on_promises(&self, lease: PromisedLease) -> Result<()> {
        // Hold the mutex, so that the campaign cannot be withdrawn concurrently.
        let mut slot = lock(&self.campaign);
        let campaign = slot.as_mut().ok_or(Status::NotHolder)?;
        self.check_may_open(lease.sent)?;
        campaign.promised = Some(lease);
        let PromisedLease { epoch, ttl_ns, sent } = lease;
        self.step(|publisher, now, events| {
            self.arm_for(publisher, |publisher| publisher.grant(epoch.0, ttl_ns, sent, now, events))
        })
        .map(drop)
    }

    /// Checks that the node can rely on a lease that was requested at `sent`.
    fn check_may_open(&self, sent: Moment) -> Result<()> {
        let blockers = [
            (self.is_watchdog_expired(), "the host has missed its watchdog ping"),
            (!self.session.state.clock_trusted(), "the local clock disagrees with the ledger's"),
            (
                sent.boottime_ns < self.clock_anomaly_ns.load(SeqCst),
                "the lease predates a clock anomaly",
            ),
        ];
        if let Some((_, reason)) = blockers.into_iter().find(|(applies, _)| *applies) {
            let message = format!("cannot open gate {}: {reason}", self.name);
            return Err(Error::new(Status::Denied, message));
        }
        Ok(())
    }

    /// Extends the gate's deadline after a renewal of its session.
    pub(in crate::node) fn session_renewed(&self, session: SessionId) {
        if self.session.id() != session || self.is_watchdog_expired() {
            return;
        }
        let campaign = lock(&self.campaign);
        if let Some((token, epoch)) = campaign.as_ref().and_then(GateCampaign::active_lease) {
            self.extend(token, epoch);
        }
    }

    /// Extends the gate's deadline after the grant `token` was renewed on its own, rather than
    /// through its session.
    pub(in crate::node) fn lease_renewed(&self, token: Token) {
        let campaign = lock(&self.campaign);
        if let Some((active, epoch)) = campaign.as_ref().and_then(GateCampaign::active_lease)
            && active == token
        {
            self.extend(token, epoch);
        }
    }

    /// Closes the gate if the lost grant was its lease.
    pub(in crate::node) fn handle_lease_loss(&self, token: Token) {
        if let Some(campaign) = lock(&self.campaign).as_mut()
            && campaign.record_loss(token)
        {
            self.end_lock_lease(campaign);
        }
    }

    /// Closes the gate, unless promises keep it open. Returns when the lease would have expired
    /// (BOOTTIME ns).
    fn end_lock_lease(&self, campaign: &GateCampaign) -> u64 {
        self.step(|publisher, now, events| {
            let remaining_ns = publisher.remaining_ns(now);
            let is_promised = campaign.promised.is_some_and(|lease| {
                publisher.shorten(lease.epoch.0, lease.ttl_ns, lease.sent, now, events)
            });
            if !is_promised && let Err(error) = publisher.revoke(DenialReason::Expired, events) {
                log!(debug, self, %error, "cannot drop the gate's lease");
            }
            now.boottime_ns.saturating_add(remaining_ns)
        })
    }

    /// Closes the gate if the revoked grant is its lease. [`GateState::release_idle_leases`]
    /// releases the lease.
    pub(super) fn close_revoked(&self, token: Token) {
        let mut slot = lock(&self.campaign);
        let Some(campaign) = slot.as_mut() else { return };
        let Some(revoked) = campaign.detach(token) else { return };
        let until_ns = self.end_lock_lease(campaign);
        lock(&self.pending_releases).push((revoked, until_ns));
    }

    pub(in crate::node) fn poison(&self) {
        self.step(|publisher, _, events| publisher.poison(events));
    }

    pub(super) fn lease_token(&self) -> Option<Token> {
        lock(&self.campaign).as_ref().and_then(GateCampaign::held_token)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.load(SeqCst)
    }

    /// Shuts down the gate. [`GateState::release_idle_leases`] releases its lease.
    pub(super) fn close(&self) {
        self.closed.store(true, SeqCst);
        self.stop_campaign(|publisher, events| publisher.close(events));
        self.disarm();
    }

    /// Stops the campaign, and closes the gate until a new campaign or a heartbeat opens it.
    /// [`GateState::release_idle_leases`] releases its lease.
    pub(super) fn withdraw(&self) {
        self.stop_campaign(|publisher, events| {
            if let Err(error) = publisher.reset(events) {
                log!(debug, self, %error, "cannot drop the gate's lease");
            }
        });
    }

    /// Ends the wait of [`GateState::release_idle_leases`] for the writes of a withdrawn gate.
    pub(super) fn abandon_writes(&self) {
        // A host that uses hard fencing needs its writes to have stopped, not only their replies.
        if self.on_expiry != OnExpiry::None || self.watchdog.is_some() {
            return;
        }
        // No write may find the gate open once the ledger has seen the release.
        fence(SeqCst);
        let now_ns = self.context.clock.boottime_ns();
        lock(&self.pending_releases).iter_mut().for_each(|(_, until_ns)| *until_ns = now_ns);
    }

    fn stop_campaign(&self, close_gate: impl FnOnce(&mut Publisher, &mut Vec<GateEvent>)) {
        // Hold the mutex, so that a concurrent caller cannot return before the gate is closed.
        let mut campaign = lock(&self.campaign);
        *lock(&self.hold_rejection) = None;
        let until_ns = self.step(|publisher, now, events| {
            let remaining_ns = publisher.remaining_ns(now);
            close_gate(publisher, events);
            now.boottime_ns.saturating_add(remaining_ns)
        });
        lock(&self.pending_releases).extend(campaign.take().map(|campaign| (campaign, until_ns)));
    }

    /// Releases all leases in `pending_releases` if no write is in flight. Otherwise releases only
    /// the leases that have expired locally.
    pub(super) fn release_idle_leases(&self) {
        let now_ns = self.context.clock.boottime_ns();
        let releasable: Vec<_> = {
            let mut pending_releases = lock(&self.pending_releases);
            // Check for in-flight writes with the list locked. A lease is listed only after the
            // gate has stopped admitting writes under it. So if no write is in flight now, all
            // writes under the listed leases have finished.
            let idle = pending_releases.is_empty() || self.cell.is_idle();
            pending_releases.extract_if(.., |(_, until_ns)| idle || now_ns >= *until_ns).collect()
        };
        if self.context.check().is_ok() {
            releasable.into_iter().for_each(|(campaign, _)| campaign.release_later(&self.session));
        }
    }

    /// Returns whether a lease is still waiting for [`GateState::release_idle_leases`].
    pub(super) fn has_pending_releases(&self) -> bool {
        !lock(&self.pending_releases).is_empty()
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
        lock(&self.leader_view).as_mut().and_then(|view| view.current(&self.context.engine))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::base::{Config, SeededRng, VirtualClock};
    use crate::node::{Env, Node};

    #[test]
    fn grant_for_abandoned_campaign_does_not_open_gate() {
        let mut config = Config::new();
        config.set("delivery", "fd").unwrap();
        let clock = Arc::new(VirtualClock::new(1_000_000_000_000));
        let node =
            Node::open_with(&config, Env { clock, rng: Box::new(SeededRng::new(7)), manual: true })
                .unwrap();
        let (session, gate) = (node.session(), node.gate("master", &Config::new()).unwrap());
        let (state, now) = (&gate.state, session.context.now());
        gate.hold(b"first", Duration::from_secs(9)).unwrap();
        let (first, ..) = lock(&state.campaign).as_mut().unwrap().next_request(now).unwrap();
        gate.reset().unwrap();
        gate.hold(b"second", Duration::from_secs(9)).unwrap();
        let token = session.try_acquire_token(b"first", &LockOptions::default()).unwrap();
        assert!(!state.handle_lease_result(&first, &Ok(token)));
        assert!(gate.check().is_err(), "another node may hold the second lease");
    }
}
