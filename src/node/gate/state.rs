//! State of a gate on its node: the steps of its publisher, its office, and its hard fences (a
//! watchdog, and the end of the process).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, TryLockError};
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
    ClockReading, DenialReason, GateEvent, GateOptions, GateRef, GateStatus, OnExpiry, Publisher,
};
use crate::ledger::{ComponentOp, GateOp, Op, Outcome, Request};
use crate::node::context::NodeContext;
use crate::node::event::Event;
use crate::node::options::LockOptions;
use crate::node::session::{Leader, LeaderView, Session};

/// Interval after which the keeper thread tries again a gate whose publisher is busy, ns.
const BUSY_NS: u64 = 2_000_000;

pub(in crate::node) struct GateState {
    pub(super) context: Arc<NodeContext>,
    name: String,
    pub(super) cell: GateRef,
    publisher: Mutex<Publisher>,
    pub(super) office: Mutex<Option<Office>>,
    /// Index of the offices that the node's gates hold.
    offices: Arc<OfficeIndex>,
    epoch_writer: Arc<EpochWriter>,
    pub(super) session: Session,
    /// View of the office that was campaigned for last.
    pub(super) leader_view: Mutex<Option<LeaderView>>,
    /// Lease whose announcement failed. The keeper retries it.
    unannounced: Mutex<Option<Key>>,
    on_expiry: OnExpiry,
    beat_timeout_ns: u64,
    /// Time of the host's last beat, BOOTTIME ns.
    beat_ns: AtomicU64,
    silent: AtomicBool,
    /// Time at which the clocks were in doubt last, BOOTTIME ns. Leases from before do not count.
    doubted_ns: AtomicU64,
    /// Set after a loss without a hand-over, until the next grant.
    lost: AtomicBool,
    /// Set once the gate is closed: it takes no office from then on.
    closed: AtomicBool,
    /// Offices that are given back once no write is in flight, each with the end of the gate's
    /// last lease under it, BOOTTIME ns.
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
            office: Mutex::default(),
            offices: registry.offices.clone(),
            epoch_writer: registry.epoch_writer.clone(),
            leader_view: Mutex::default(),
            unannounced: Mutex::default(),
            session: session.clone(),
            context,
        }
    }

    /// Runs one step of the publisher at the present time. Its events are queued in order, for
    /// delivery to the host.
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
        for event in &events {
            self.context.tell(Event::Gate { name: self.name.clone(), event: event.clone() });
        }
        drop(publisher);
        for event in events {
            if matches!(event, GateEvent::Granted { .. }) {
                // The keeper's next round was planned for a closed gate.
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

    /// Applies the hard fences that the events ask for, before the host is told of the events.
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
            "{event}: the process is aborted, as gate.on_expiry asks"
        );
        std::process::abort()
    }

    fn disarm(&self) {
        if let Some(watchdog) = &self.watchdog {
            lock(watchdog).disarm();
        }
    }

    /// Records a beat of the host.
    pub(in crate::node) fn beat(&self) {
        self.beat_ns.store(self.context.clock.boottime_ns(), SeqCst);
        if self.silent.swap(false, SeqCst) {
            tracing::info!(gate = self.name, "the host is heard of again");
            self.session.state.hurry();
        }
    }

    pub(in crate::node) fn is_silent(&self) -> bool {
        self.silent.load(SeqCst)
    }

    pub(in crate::node) fn is_of(&self, session: SessionId) -> bool {
        self.session.id() == session
    }

    /// Drops the lease for a reason other than its end. With [`DenialReason::Clock`] another
    /// node may have the office by now: it is given back and campaigned for anew.
    pub(in crate::node) fn distrust(&self, reason: DenialReason) {
        // Locked to the end: an answer that is under way must not open the gate in between.
        let mut office = (reason == DenialReason::Clock).then(|| lock(&self.office));
        if office.is_some() {
            self.doubted_ns.store(self.context.clock.boottime_ns(), SeqCst);
        }
        if let Err(error) = self.step(|p, _, events| p.distrust(reason, events)) {
            tracing::debug!(gate = self.name, %error, "a gate that has ended");
        }
        let doubted =
            office.as_mut().and_then(|office| office.as_mut()).and_then(|office| office.give_up(0));
        drop(office);
        if let Some((key, token)) = doubted {
            self.session.release_later(key.as_bytes(), token);
        }
    }

    /// Drops the lease if the host has fallen silent.
    fn listen(&self) {
        let silence = self.context.clock.boottime_ns().saturating_sub(self.beat_ns.load(SeqCst));
        if self.beat_timeout_ns != 0
            && !mutant!("silent-host-renewed")
            && silence > self.beat_timeout_ns
            && !self.silent.swap(true, SeqCst)
        {
            tracing::warn!(
                gate = self.name,
                "the host has not been heard of for {} ms: nothing is renewed",
                silence / 1_000_000
            );
            self.distrust(DenialReason::HostSilent);
        }
    }

    /// Runs the gate's part of a keeper round. Returns the time until the next one is due, ns.
    pub(in crate::node) fn keep(self: &Arc<GateState>) -> u64 {
        self.listen();
        let next = match self.publisher.try_lock() {
            Ok(publisher) => {
                let next = self.step_locked(publisher, |p, now, events| {
                    let next = p.tick(now, events);
                    // Fed with the publisher locked: a drain on another thread disarms the
                    // watchdog for good, and a later feed would arm it again.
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
        // Without an open session there is nothing to campaign with. Its opening wakes the
        // keeper.
        if self.is_silent() || !self.session.state.clock_trusted() || self.session.id().0 == 0 {
            return next;
        }
        // Whether the node is drained is read under the lock, see `GateState::leave_queue`.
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

    /// Tells the ledger that a lock is the office of this gate, so that operators find it. The
    /// names of the offices of groups say so themselves.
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
                    tracing::debug!(gate = gate.name, ?answer, "operators do not see the lease")
                }
            }
        };
        self.context.engine.submit(&request, Box::new(told));
    }

    /// Requests the office. [`GateState::elected`] receives the answer.
    fn campaign(self: &Arc<GateState>, candidacy: &CampaignId, key: &Key, options: &LockOptions) {
        self.announce(key);
        let (weak, session) = (Arc::downgrade(self), self.session.clone());
        let (asked, of) = (key.clone(), candidacy.clone());
        let elected = Box::new(move |result: Result<Token>| {
            let gate = weak.upgrade().filter(|gate| !gate.closed.load(SeqCst));
            let taken = gate.is_some_and(|gate| gate.elected(&of, &result));
            if let (Ok(token), false) = (result, taken) {
                // The gate was closed, or gave the office up, while the request waited.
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
                    // The office was given up before the request had its number.
                    self.session.cancel(op);
                }
            }
            Err(error) => _ = self.elected(candidacy, &Err(error)),
        }
    }

    /// Takes the answer to a campaign. Returns false if the gate does not want that office any
    /// more.
    fn elected(self: &Arc<GateState>, candidacy: &CampaignId, result: &Result<Token>) -> bool {
        // Locked to the end. A thread that gives the office up then finds the gate open, or
        // knows that this answer will not open it.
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
                tracing::warn!(gate = self.name, %error, "the campaign for the office failed");
                return true;
            }
        };
        if self.is_silent() || !self.session.state.clock_trusted() {
            // A host that hangs, or whose clocks are in doubt, must not keep the others from the
            // office.
            office.failed(self.context.now());
            return false;
        }
        // Indexed first: a later loss finds this gate, and an earlier one shows in the lease.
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

    /// Stores epochs in one commit. No lock of a gate is held during the sync.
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

    /// Opens the gate under the grant `token`, unless the grant has ended in the meantime. If the
    /// gate cannot open, the grant is released so that another node can take it.
    pub(super) fn open_with_stored_epoch(&self, token: Token, stored: &Result<()>) {
        // Locked to the end, as in `elected`.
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

    /// Returns the lease of the office's grant as the session sees it: its length in ns, and the
    /// time from which it counts. `None` if the grant is lost.
    fn lease_of(&self, token: Token) -> Option<(u64, Moment)> {
        self.session.state.grants.lease(token, self.context.now())
    }

    /// Sets the gate's lease to that of the office's grant. Returns false if the gate cannot have
    /// the epoch.
    fn extend(&self, token: Token) -> bool {
        let Some((ttl_ns, sent)) = self.lease_of(token) else { return true };
        if sent.boottime_ns < self.doubted_ns.load(SeqCst) {
            // What was asked before the clocks were in doubt proves nothing.
            return true;
        }
        let granted = self.step(|p, now, events| p.grant(token.0, ttl_ns, sent, now, events));
        if let Err(error) = &granted {
            tracing::warn!(gate = self.name, %error, "the office's epoch was refused");
        }
        granted.is_ok()
    }

    /// Cancels the request for the office, if one waits. For a node that is drained: the gate
    /// campaigns again once the node is not.
    pub(super) fn leave_queue(&self) {
        let waiting = lock(&self.office).as_mut().and_then(Office::leave_queue);
        if let Some(op) = waiting {
            self.session.cancel(op);
        }
    }

    /// Opens the gate under an office that it holds and has not assumed yet.
    pub(super) fn assume(&self, token: Token) -> Result<()> {
        let not_held = || {
            let text = format!("gate {} does not hold its office under token {token}", self.name);
            Error::new(Status::NotHolder, text)
        };
        // Locked to the end, as in `elected`.
        let mut slot = lock(&self.office);
        let office = slot.as_mut().filter(|o| o.held() == Some(token)).ok_or_else(not_held)?;
        let (ttl_ns, sent) = self.lease_of(token).ok_or_else(not_held)?;
        let doubts = [
            (self.is_silent(), "its host has missed its beat"),
            (!self.session.state.clock_trusted(), "the clocks are in doubt"),
            (sent.boottime_ns < self.doubted_ns.load(SeqCst), "the clocks were in doubt"),
        ];
        if let Some((_, why)) = doubts.into_iter().find(|(holds, _)| *holds) {
            let text = format!("gate {} stays closed: {why}", self.name);
            return Err(Error::new(Status::Denied, text));
        }
        let reply = self.step(|p, now, events| p.grant(token.0, ttl_ns, sent, now, events))?;
        if let Some(refusal) = reply.refusal {
            let text = format!("gate {} stays closed: {}", self.name, refusal.name());
            return Err(Error::new(Status::Denied, text));
        }
        office.assume();
        Ok(())
    }

    /// Gives back an office that was not assumed, and plans the next campaign for `pause` later.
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

    /// Extends the gate's lease after a renewal of the session that holds its office.
    pub(in crate::node) fn session_renewed(&self, session: SessionId) {
        if self.session.id() != session || self.is_silent() {
            return;
        }
        let office = lock(&self.office);
        if let Some(token) = office.as_ref().and_then(Office::assumed) {
            self.extend(token);
        }
    }

    /// Extends the gate's lease after a renewal of the office's own grant.
    pub(in crate::node) fn office_renewed(&self, token: Token) {
        let office = lock(&self.office);
        if office.as_ref().and_then(Office::assumed) == Some(token) {
            self.extend(token);
        }
    }

    /// Closes the gate if the lost grant was its office.
    pub(in crate::node) fn office_lost(&self, token: Token) {
        let mine = lock(&self.office).as_mut().is_some_and(|office| office.lost(token));
        if mine
            && let Err(error) = self.step(|p, _, events| p.revoke(DenialReason::Expired, events))
        {
            tracing::debug!(gate = self.name, %error, "the office of a gate that has ended");
        }
    }

    /// Closes the gate if the revoked grant is its lease. [`GateState::leave_offices`] releases it.
    pub(super) fn close_revoked(&self, token: Token) {
        let mut slot = lock(&self.office);
        let Some(revoked) = slot.as_mut().and_then(|office| office.detach(token)) else { return };
        let until_ns = self.step(|p, now, events| {
            let left_ns = p.remaining_ns(now.moment);
            if let Err(error) = p.revoke(DenialReason::Expired, events) {
                tracing::debug!(gate = self.name, %error, "the revoked gate was closed already");
            }
            now.moment.boottime_ns.saturating_add(left_ns)
        });
        lock(&self.leaving).push((revoked, until_ns));
    }

    pub(in crate::node) fn poison(&self) {
        self.step(|p, _, events| p.poison(events));
    }

    /// Returns the token of the office that the gate holds.
    pub(super) fn office_token(&self) -> Option<Token> {
        lock(&self.office).as_ref().and_then(Office::held)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.load(SeqCst)
    }

    /// Closes the gate for good. Its office is given back by [`GateState::leave_offices`].
    pub(super) fn close(&self) {
        self.closed.store(true, SeqCst);
        self.end_office(|p, events| p.close(events));
        self.disarm();
    }

    /// Closes the gate until the next campaign or heartbeat. Its office is given back by
    /// [`GateState::leave_offices`].
    pub(super) fn withdraw(&self) {
        self.end_office(|p, events| {
            if let Err(error) = p.reset(events) {
                tracing::debug!(gate = self.name, %error, "the office of a gate that has ended");
            }
        });
    }

    fn end_office(&self, end: impl FnOnce(&mut Publisher, &mut Vec<GateEvent>)) {
        // Locked until the gate is closed, so that a second caller does not go on before that.
        let mut office = lock(&self.office);
        let until_ns = self.step(|p, now, events| {
            let left_ns = p.remaining_ns(now.moment);
            end(p, events);
            now.moment.boottime_ns.saturating_add(left_ns)
        });
        lock(&self.leaving).extend(office.take().map(|office| (office, until_ns)));
    }

    /// Gives back the offices of [`GateState::close`] and [`GateState::withdraw`] if no write is in
    /// flight, or if the lease that the gate had is over.
    pub(super) fn leave_offices(&self) {
        let now_ns = self.context.clock.boottime_ns();
        let over: Vec<_> = {
            let mut leaving = lock(&self.leaving);
            // Asked with the list locked: the gate was closed before an office came into it.
            let idle = leaving.is_empty() || self.cell.is_idle() || mutant!("close-leaves-writes");
            leaving.extract_if(.., |(_, until_ns)| idle || now_ns >= *until_ns).collect()
        };
        if self.context.check().is_ok() {
            over.into_iter().for_each(|(office, _)| office.leave(&self.session));
        }
    }

    /// Returns whether an office is left that [`GateState::leave_offices`] has to give back.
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

    /// Returns the holder of the office that this gate campaigns for, or campaigned for last, as
    /// far as this node knows. Asks no other node.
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
        assert!(gate.check().is_err(), "whoever has the second office may have its gate open");
    }
}
