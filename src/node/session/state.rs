//! State of a session on its node: the ledger session behind it, its renewals, its grants and
//! its waiting requests.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, Weak};
use std::time::Duration;

use super::grants::{GrantAlert, Grants, LeaseStart};
use super::in_doubt::UnconfirmedReleases;
use crate::base::clock::NS_PER_MS;
use crate::base::interrupt;
use crate::base::mutant::mutant;
use crate::base::sync::lock;
use crate::base::{Error, Key, Moment, Result, SessionId, Status, Token};
use crate::engine::LedgerReader;
use crate::ledger::{self, Op, Outcome, RenewalMode, Request, SessionGrant};
use crate::node::clocks::LedgerClockCheck;
use crate::node::context::NodeContext;
use crate::node::convert::unexpected;
use crate::node::event::{Event, LossReason};
use crate::node::wake::Deadline;

/// Value of `tried_ns` that makes the next renewal due at once: longer ago than any period, even
/// on a machine that has just been started.
const NEVER_NS: i64 = i64::MIN / 2;
/// Shortest pause after a failed attempt to open the session, ns.
const REOPEN_NS: u64 = 100 * NS_PER_MS;
/// Time after which a session that cannot be opened causes a warning, ns. A cluster that is just
/// starting causes none.
const UNOPENED_NS: u64 = 5_000 * NS_PER_MS;
/// Delay before a failed renewal is retried, ns.
const RETRY_NS: u64 = 100 * NS_PER_MS;
/// Maximum number of renewals in flight. A slow renewal does not delay the next one.
const RENEWALS_IN_FLIGHT: u32 = 3;
/// Poll interval while waiting for a session id. Each poll checks whether the node still runs.
const LOOK: Duration = Duration::from_millis(50);

/// A request to replace a live session.
#[derive(Clone, Copy)]
pub(in crate::node) struct Takeover {
    /// Secret of the old session.
    pub(in crate::node) secret: u128,
    /// Inherit the old session's locks.
    pub(in crate::node) keep: bool,
    /// The old session's process is known to have exited, so its gates are closed.
    pub(in crate::node) predecessor_exited: bool,
}

pub(super) struct PendingAcquire {
    pub(super) keys: Vec<Key>,
    /// Status that the caller receives, if the request was cancelled.
    pub(super) cancelled: Option<Status>,
}

/// Request that may have taken effect, though its answer was lost; see `in_doubt`.
pub(super) enum InDoubtRequest {
    /// A request for these locks, with its number. To be cancelled.
    Acquire(Vec<Key>, u64),
    /// A release by the caller. To be sent again.
    Release(Request),
    /// A grant that was lost in its holder's view. To be released.
    LostGrant(Key, Token),
    /// Release of a grant whose answer is forgotten.
    ForgottenRelease(Key, Token),
}

/// Receives the changes of a session that concern other parts of its node.
pub(in crate::node) trait SessionObserver: Send + Sync {
    /// The session has a ledger session from now on: events with its id are the session's.
    fn session_opened(&self, session: &Arc<SessionState>);
    /// The ledger session `id` has ended. Its session may be opened anew.
    fn session_ended(&self, id: SessionId);
    /// The host has closed the session.
    fn session_closed(&self, session: &Arc<SessionState>);
    /// A renewal of the session has been acknowledged.
    fn session_renewed(&self, id: SessionId);
    /// A renewal of the session has shown that this machine's clock is slow, or stood still.
    fn clock_is_slow(&self, id: SessionId);
    /// A grant of the session is lost.
    fn grant_lost(&self, token: Token);
    /// Returns whether the grant is the lease of a gate.
    fn is_gate_lease(&self, token: Token) -> bool;
    /// Closes the gate whose lease this is, and releases the lease once no write is in flight.
    fn release_gate_lease(&self, token: Token);
    /// Returns the offices that the session's gates hold; `None` if it has no gate.
    fn offices(&self, id: SessionId) -> Option<HashSet<Token>>;
    /// Returns whether a gate of the session has missed the host's beat. The session is not
    /// renewed then.
    fn host_silent(&self, id: SessionId) -> bool;
    /// Poisons the node, because the host cannot trust its own state any more.
    fn poison_node(&self, why: &str);
}

/// State of one session of this node. When the ledger session behind it expires, its locks are
/// lost and a new ledger session is opened.
pub(in crate::node) struct SessionState {
    pub(super) context: Arc<NodeContext>,
    observer: Weak<dyn SessionObserver>,
    /// Identifies the session within its node, across ledger sessions.
    pub(in crate::node) serial: u64,
    name: String,
    ttl_ms: u32,
    /// Id of the ledger session; 0 while there is none.
    id: AtomicU64,
    pub(super) closed: AtomicBool,
    /// Set once a gate has requested a lease in this session.
    pub(super) has_gates: AtomicBool,
    is_opening: AtomicBool,
    renewals_in_flight: AtomicU32,
    /// Duration of the last successful renewal or opening, ns.
    latency_ns: AtomicU64,
    /// Error of the last renewal, if it failed.
    renewal_error: Mutex<Option<Error>>,
    /// Time from which the period until the next renewal counts, BOOTTIME ns: when the last renewal
    /// or opening was sent, or later after a failed opening. [`NEVER_NS`] makes the next one due at
    /// once. Can lie before the clock's zero.
    tried_ns: AtomicI64,
    pub(super) next_req: AtomicU64,
    /// Number of the next release that is sent with a number.
    pub(super) next_seq: AtomicU64,
    pending: Mutex<HashMap<u64, PendingAcquire>>,
    doubts: Mutex<Vec<InDoubtRequest>>,
    pub(super) unconfirmed: Mutex<UnconfirmedReleases>,
    pub(in crate::node) grants: Grants,
    /// Comparison of the local clock with the ledger's.
    cross: Mutex<LedgerClockCheck>,
    /// Notified when the ledger session is open.
    opened_signal: (Mutex<()>, Condvar),
    identity: Mutex<SessionIdentity>,
    /// Set while renewals fail or are not answered.
    unanswered: AtomicBool,
    /// Set while an orchestrator works under this session.
    pub(in crate::node) orchestrated: AtomicBool,
    /// Set while a host of the catalog works under this session.
    pub(in crate::node) has_catalog: AtomicBool,
    /// Set while the session cannot be opened.
    failed_opening: Mutex<Option<FailedOpening>>,
    /// The last losses, with their reasons.
    losses: Mutex<VecDeque<(Token, LossReason)>>,
}

/// Attempts to open a session, all of which have failed so far.
struct FailedOpening {
    /// Time of the first failure, BOOTTIME ns.
    since: u64,
    logged: bool,
    /// Error of the last attempt, if the cluster has refused it.
    refusal: Option<Error>,
}

/// Identity of a session to the ledger.
#[derive(Default)]
struct SessionIdentity {
    /// Nonce with which the present ledger session was opened. It proves who owns the session.
    nonce: u128,
    /// Old session to take over. `None` once this session is open.
    takeover: Option<Takeover>,
    /// Largest token of the grants inherited from an old session. `None` if there are none, or
    /// the host has asked for them.
    inherited: Option<Token>,
}

/// Number of losses that are remembered with their reasons.
const LOSSES_MAX: usize = 1_024;
/// Number of grants lost at once that have a line of their own in the log.
const LOSSES_NAMED: usize = 20;

impl SessionState {
    pub(in crate::node) fn new(
        context: &Arc<NodeContext>,
        observer: Weak<dyn SessionObserver>,
        serial: u64,
        name: String,
        ttl_ms: u32,
        takeover: Option<Takeover>,
    ) -> SessionState {
        // Random, so that the ledger does not take its requests for those of a session whose
        // locks it takes over.
        let first_req = context.nonce() as u32;
        let lives_ns = if context.engine.counts_each_grant() {
            u64::MAX
        } else {
            u64::from(ttl_ms) * NS_PER_MS
        };
        SessionState {
            context: context.clone(),
            observer,
            serial,
            name,
            ttl_ms,
            id: AtomicU64::new(0),
            closed: AtomicBool::new(false),
            has_gates: AtomicBool::new(false),
            is_opening: AtomicBool::new(false),
            renewals_in_flight: AtomicU32::new(0),
            latency_ns: AtomicU64::new(0),
            renewal_error: Mutex::default(),
            tried_ns: AtomicI64::new(NEVER_NS),
            next_req: AtomicU64::new(u64::from(first_req).max(1)),
            next_seq: AtomicU64::new(1),
            pending: Mutex::default(),
            doubts: Mutex::default(),
            unconfirmed: Mutex::default(),
            grants: Grants::new(lives_ns),
            cross: Mutex::default(),
            opened_signal: Default::default(),
            identity: Mutex::new(SessionIdentity { takeover, ..SessionIdentity::default() }),
            unanswered: AtomicBool::new(false),
            orchestrated: AtomicBool::new(false),
            has_catalog: AtomicBool::new(false),
            failed_opening: Mutex::default(),
            losses: Mutex::default(),
        }
    }

    /// Tells the rest of the node of a change, unless the node is gone.
    pub(super) fn tell(&self, change: impl FnOnce(&dyn SessionObserver)) {
        if let Some(node) = self.observer.upgrade() {
            change(&*node);
        }
    }

    /// Returns the offices that the session's gates hold; `None` if it has no gate.
    pub(super) fn offices(&self) -> Option<HashSet<Token>> {
        self.observer.upgrade().and_then(|node| node.offices(self.id()))
    }

    /// Returns whether the grant is the lease of a gate.
    #[inline]
    pub(super) fn is_gate_lease(&self, token: Token) -> bool {
        self.has_gates.load(SeqCst)
            && self.observer.upgrade().is_some_and(|node| node.is_gate_lease(token))
    }

    /// If the grant is the lease of a gate, has the gate release it and returns true. Releasing it
    /// directly would let a successor open its gate while this one is still open.
    #[inline]
    pub(super) fn release_through_gate(&self, token: Token) -> bool {
        let is_gate_lease = self.is_gate_lease(token);
        if is_gate_lease {
            self.tell(|node| node.release_gate_lease(token));
        }
        is_gate_lease
    }

    pub(super) fn pending(&self) -> MutexGuard<'_, HashMap<u64, PendingAcquire>> {
        // A lock that a panic has poisoned is safe to use: the map is consistent at every step.
        lock(&self.pending)
    }

    pub(super) fn doubts(&self) -> MutexGuard<'_, Vec<InDoubtRequest>> {
        // A lock that a panic has poisoned is safe to use: the list is consistent at every step.
        lock(&self.doubts)
    }

    pub(in crate::node) fn id(&self) -> SessionId {
        SessionId(self.id.load(SeqCst))
    }

    /// Returns whether `id` is the present ledger session, and lives at this time in its holder's
    /// view.
    pub(in crate::node) fn lives_at(&self, id: SessionId, at: Moment) -> bool {
        // Before the id: the renewal of a later ledger session must not count for this one.
        let renewed = self.grants.last_renewal();
        id.0 != 0 && self.id() == id && self.grants.session_lives(renewed, at)
    }

    pub(in crate::node) fn ttl(&self) -> Duration {
        Duration::from_millis(u64::from(self.ttl_ms))
    }

    pub(in crate::node) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn ttl_ms(&self) -> u32 {
        self.ttl_ms
    }

    /// Time between two renewals, ns: a third of the shortest ttl that they serve.
    pub(super) fn period_ns(&self) -> u64 {
        let session = u64::from(self.ttl_ms) * NS_PER_MS;
        match self.grants.shortest_ns() {
            0 => session / 3,
            shortest => session.min(shortest) / 3,
        }
    }

    fn identity(&self) -> MutexGuard<'_, SessionIdentity> {
        // A lock that a panic has poisoned is safe to use: the data is consistent at every step.
        lock(&self.identity)
    }

    /// Makes the request that opens the ledger session, or takes over an old one.
    fn opening(&self) -> Result<Request> {
        let nonce = self.context.nonce();
        // Stored before the session is opened. After a crash in between, the next process finds
        // no session for this nonce, which does no harm.
        self.context.remember_secret(&self.name, nonce)?;
        let mut identity = self.identity();
        identity.nonce = nonce;
        let (name, ttl_ms) = (self.name.clone(), self.ttl_ms);
        let op = match identity.takeover {
            Some(Takeover { secret: old, keep, predecessor_exited }) => {
                Op::TakeOver { old, nonce, name, ttl_ms, keep, predecessor_exited }
            }
            None => Op::OpenSession { nonce, name, ttl_ms },
        };
        Ok(Request { session: SessionId(0), seq: 0, op })
    }

    fn cross(&self) -> MutexGuard<'_, LedgerClockCheck> {
        lock(&self.cross)
    }

    /// Returns whether this machine's clock is trusted. It is not trusted for some renewals after
    /// a comparison with the ledger's clock has found it slow, and gates then seek no office.
    pub(in crate::node) fn clock_trusted(&self) -> bool {
        self.cross().trusted()
    }

    /// Makes the next renewal due at once.
    pub(in crate::node) fn hurry(&self) {
        self.tried_ns.store(NEVER_NS, SeqCst);
        self.wake_keeper();
    }

    /// Makes the next renewal due within [`RETRY_NS`].
    pub(super) fn renew_soon(&self) {
        let due = self.context.now().boottime_ns.saturating_add(RETRY_NS) as i64;
        self.tried_ns.fetch_min(due - self.period_ns() as i64, SeqCst);
        self.wake_keeper();
    }

    /// Has the keeper visit this session at once, because its renewal schedule has changed.
    pub(in crate::node) fn wake_keeper(&self) {
        lock(&self.context.urgent_sessions).insert(self.serial);
        self.context.wake.raise();
    }

    /// Returns how long the last successful renewal took.
    pub(super) fn latency(&self) -> Duration {
        Duration::from_nanos(self.latency_ns.load(SeqCst))
    }

    /// Opens the ledger session behind this one, and waits for it.
    pub(in crate::node) fn open(self: &Arc<SessionState>) -> Result<()> {
        let sent = self.context.now();
        let outcome = self.context.engine.execute(&self.opening()?)?;
        self.opened(sent, outcome)
    }

    /// Returns the secret that proves that a caller owns this session.
    pub(super) fn secret(&self) -> u128 {
        self.identity().nonce
    }

    /// Returns whether there may be inherited locks that the host has not asked for yet.
    pub(super) fn has_heritage(&self) -> bool {
        self.identity().inherited.is_some()
    }

    /// Returns whether the grant `token` was inherited, and is not tracked yet.
    pub(super) fn inherits(&self, token: Token) -> bool {
        self.identity().inherited.is_some_and(|upto| token <= upto)
            && self.grants.ttl_ns(token).is_none()
    }

    /// Returns the inherited locks. Those that the session renews are tracked from now on. Later
    /// calls return none.
    pub(super) fn take_inherited(&self) -> Result<Vec<(Key, Token)>> {
        let Some(upto) = self.identity().inherited else { return Ok(Vec::new()) };
        let held = self.context.engine.held_by(self.id())?;
        if self.identity().inherited.take().is_none() {
            return Ok(Vec::new());
        }
        let mut found = Vec::new();
        for SessionGrant { key, token, ttl_ms, renew } in
            held.into_iter().filter(|h| h.token <= upto && self.grants.ttl_ns(h.token).is_none())
        {
            if renew == RenewalMode::Session {
                let from = LeaseStart::Session { asked: Moment::default() };
                if !self.grants.add(key.clone(), token, u64::from(ttl_ms) * NS_PER_MS, from, true) {
                    continue;
                }
            }
            found.push((key, token));
        }
        self.wake_keeper();
        Ok(found)
    }

    /// Reports the loss of a grant to the log and the host, and remembers its reason.
    pub(in crate::node) fn tell_lost(
        &self,
        session: SessionId,
        key: Key,
        token: Token,
        reason: LossReason,
    ) {
        self.log_lost(0, &key, token, reason);
        self.note_lost(session, key, token, reason);
    }

    /// Logs the loss of the `nth` of the grants that are lost at once, from 0. A session may
    /// hold many, so only the first ones have a line each.
    fn log_lost(&self, nth: usize, key: &Key, token: Token, reason: LossReason) {
        match nth {
            _ if reason == LossReason::Closed => {
                tracing::debug!(session = self.name, %key, token = token.0, "a lock ended with its session");
            }
            0..LOSSES_NAMED => {
                let renewal_error = lock(&self.renewal_error).as_ref().map(Error::to_string);
                let (session, token, reason) = (self.name.as_str(), token.0, reason.as_str());
                tracing::warn!(session, %key, token, reason, renewal_error, "a lock was lost")
            }
            LOSSES_NAMED => tracing::warn!(
                session = self.name,
                reason = reason.as_str(),
                "more locks were lost with these"
            ),
            _ => {}
        }
    }

    fn note_lost(&self, session: SessionId, key: Key, token: Token, reason: LossReason) {
        {
            let mut losses = lock(&self.losses);
            if losses.len() == LOSSES_MAX {
                losses.pop_front();
            }
            losses.push_back((token, reason));
        }
        self.context.tell(Event::Lost { session, key, token, reason });
    }

    /// Returns the reason of a grant's loss, if the loss has been reported.
    pub(super) fn loss(&self, token: Token) -> Option<LossReason> {
        let losses = lock(&self.losses);
        losses.iter().rev().find(|(t, _)| *t == token).map(|(_, reason)| *reason)
    }

    /// As [`SessionState::open`], without waiting. The keeper tries again until it succeeds.
    fn open_later(self: &Arc<SessionState>) {
        if self.is_opening.swap(true, SeqCst) {
            return;
        }
        let state = self.clone();
        if !self.context.stores_secret_of(&self.name) {
            state.submit_opening();
        } else if let Err(error) = self.context.run_disk_job(move || state.submit_opening()) {
            self.finish_opening(Err(error));
        }
    }

    fn submit_opening(self: Arc<SessionState>) {
        let request = match self.opening() {
            Ok(request) => request,
            Err(error) => return self.finish_opening(Err(error)),
        };
        let (sent, state) = (self.context.now(), self.clone());
        let done = move |outcome: Result<Outcome>| {
            state.finish_opening(outcome.and_then(|outcome| state.opened(sent, outcome)));
        };
        self.context.engine.submit(&request, Box::new(done));
    }

    fn finish_opening(&self, result: Result<()>) {
        if let Err(error) = result {
            tracing::debug!(session = self.name, %error, "the session is not open yet");
            self.note_unopened(error);
            let again = self.context.now().boottime_ns.saturating_add(REOPEN_NS) as i64;
            self.tried_ns.store(again - self.period_ns() as i64, SeqCst);
        }
        self.is_opening.store(false, SeqCst);
        self.wake_keeper();
    }

    /// Keeps why the session cannot be opened, and logs it once until the session is open.
    /// Nothing else would tell the operator why a campaigning gate stays closed.
    fn note_unopened(&self, error: Error) {
        let now = self.context.now().boottime_ns;
        let mut unopened = lock(&self.failed_opening);
        let failed =
            unopened.get_or_insert(FailedOpening { since: now, logged: false, refusal: None });
        failed.refusal =
            matches!(error.status(), Status::Forbidden | Status::Limit).then_some(error);
        if failed.logged || now.saturating_sub(failed.since) < UNOPENED_NS {
            return;
        }
        failed.logged = true;
        drop(unopened);
        tracing::warn!(
            session = self.name,
            "{}",
            self.unopened_error(Status::Unavailable).message()
        );
    }

    /// Returns the reason for which the session is not open: the cluster's refusal, or an error of
    /// status `unanswered`.
    #[cold]
    pub(super) fn unopened_error(&self, unanswered: Status) -> Error {
        self.refusal().unwrap_or_else(|| Error::new(unanswered, self.context.explain_unopened()))
    }

    fn refusal(&self) -> Option<Error> {
        lock(&self.failed_opening).as_ref().and_then(|failed| failed.refusal.clone())
    }

    /// Handles the answer to the request that opens the ledger session.
    fn opened(self: &Arc<SessionState>, sent: Moment, outcome: Outcome) -> Result<()> {
        let id = match outcome {
            Outcome::Session { id, .. } => id,
            Outcome::TakenOver { id, upto, .. } => {
                let mut identity = self.identity();
                let keep = identity.takeover.is_some_and(|takeover| takeover.keep);
                identity.inherited = keep.then_some(upto);
                id
            }
            other => {
                if other == Outcome::Refused(ledger::Refusal::NoSession) {
                    // The old session has ended by itself: there is nothing to take over, now or
                    // later.
                    self.identity().takeover = None;
                }
                return Err(unexpected(other));
            }
        };
        self.identity().takeover = None;
        self.tried_ns.store(sent.boottime_ns as i64, SeqCst);
        let now = self.context.now();
        self.latency_ns.store(sent.elapsed_ns(now), SeqCst);
        self.grants.renewed(sent, now);
        *lock(&self.renewal_error) = None;
        *lock(&self.failed_opening) = None;
        self.id.store(id.0, SeqCst);
        self.tell(|node| node.session_opened(self));
        if self.closed.load(SeqCst) {
            // The session was closed while it was being opened. Nobody else ends this ledger
            // session.
            self.tell(|node| node.session_ended(id));
            self.context.engine.submit_op(id, Op::CloseSession, Box::new(|_| {}));
        }
        drop(lock(&self.opened_signal.0));
        self.opened_signal.1.notify_all();
        Ok(())
    }

    /// Waits for at most `timeout` until the ledger session is open. Returns whether it is.
    ///
    /// # Errors
    /// [`Status::Forbidden`] as soon as the cluster has refused the session for want of a right.
    pub(super) fn wait_open(&self, timeout: Duration) -> Result<bool> {
        let deadline = Deadline::after(timeout);
        loop {
            let guard = lock(&self.opened_signal.0);
            self.context.check()?;
            if self.id().0 != 0 {
                return Ok(true);
            }
            if let Some(refusal) = self.refusal().filter(|e| e.status() == Status::Forbidden) {
                return Err(refusal);
            }
            let left = deadline.left();
            if left.is_zero() || self.closed.load(SeqCst) {
                return Ok(false);
            }
            drop(self.opened_signal.1.wait_timeout(guard, left.min(LOOK)));
            interrupt::check()?;
        }
    }

    /// Returns whether the session is open, and its last renewal was answered.
    pub(in crate::node) fn is_answered(&self) -> bool {
        self.id().0 != 0 && !self.unanswered.load(SeqCst)
    }

    /// Handles the end of the ledger session `id`: everything that it held is lost.
    pub(in crate::node) fn ended(&self, id: SessionId, reason: LossReason) {
        if self.id.compare_exchange(id.0, 0, SeqCst, SeqCst).is_err() {
            return;
        }
        self.tell(|node| node.session_ended(id));
        self.doubts().clear();
        self.cross().clear();
        // The keeper opens a new ledger session at once.
        self.hurry();
        for (nth, (key, token)) in self.grants.take_all().into_iter().enumerate() {
            self.tell(|node| node.grant_lost(token));
            self.log_lost(nth, &key, token, reason);
            self.note_lost(id, key, token, reason);
        }
    }

    /// Cancels every waiting request, because the node is closed. They end without a grant, whatever
    /// the ledger has decided meanwhile.
    pub(in crate::node) fn cancel_all(&self) {
        self.pending().values_mut().for_each(|p| p.cancelled = Some(Status::Closed));
    }

    /// Stops renewing the session, because the host closes it, and reports the grants that were not
    /// given back as lost. Returns the id of the ledger session, which the caller has to end; 0 if
    /// there is none.
    pub(super) fn leave(self: &Arc<SessionState>) -> SessionId {
        let id = self.id();
        self.tell(|node| node.session_closed(self));
        for (nth, (key, token)) in self.grants.take_all().into_iter().enumerate() {
            // A gate must be closed before the end of the session frees its office.
            self.tell(|node| node.grant_lost(token));
            self.log_lost(nth, &key, token, LossReason::Closed);
            self.note_lost(id, key, token, LossReason::Closed);
        }
        id
    }

    /// Ends the session without waiting. `done` is called once the ledger has answered. Returns
    /// false, without a call of `done`, if there is no ledger session.
    pub(in crate::node) fn end(self: &Arc<SessionState>, done: Box<dyn FnOnce() + Send>) -> bool {
        self.closed.store(true, SeqCst);
        let id = self.leave();
        if id.0 == 0 {
            return false;
        }
        self.context.engine.submit_op(id, Op::CloseSession, Box::new(move |_| done()));
        true
    }

    /// Runs the session's part of a keeper round: reports grants that have expired or soon will,
    /// and sends a renewal if one is due. Returns the time until the next round is due, ns.
    pub(in crate::node) fn keep(self: &Arc<SessionState>, now: Moment) -> u64 {
        if self.closed.load(SeqCst) {
            return u64::MAX;
        }
        let id = self.id();
        for (nth, change) in self.grants.take_alerts(now).into_iter().enumerate() {
            match change {
                GrantAlert::AtRisk { key, token, remaining_ns } => {
                    let remaining = Duration::from_nanos(remaining_ns);
                    self.context.tell(Event::AtRisk { session: id, key, token, remaining });
                }
                GrantAlert::Lost {
                    key,
                    token,
                    clocks_disagree: clock,
                    session_renews: renewed,
                } => {
                    self.tell(|node| node.grant_lost(token));
                    let reason = match (clock, self.unanswered.load(SeqCst)) {
                        (true, _) => LossReason::Clock,
                        (false, true) => LossReason::NodeLost,
                        (false, false) => LossReason::Expired,
                    };
                    self.log_lost(nth, &key, token, reason);
                    self.note_lost(id, key.clone(), token, reason);
                    if renewed || self.context.engine.counts_each_grant() {
                        // In the ledger the grant may live a little longer, and the session's
                        // next renewal would keep it for nobody.
                        self.release_lost(key, token);
                    }
                }
            }
        }
        self.confirm_releases(now).min(self.renew_if_due(now))
    }

    /// Returns the time until the next renewal is due, ns.
    fn renew_if_due(self: &Arc<SessionState>, now: Moment) -> u64 {
        let (id, period) = (self.id(), self.period_ns());
        if id.0 != 0 && self.observer.upgrade().is_some_and(|node| node.host_silent(id)) {
            // Without renewals the session's locks become free: others must not wait for a host
            // that is stuck.
            return period;
        }
        let due = (self.tried_ns.load(SeqCst) + period as i64).max(0) as u64;
        if now.boottime_ns >= due {
            self.renew_session(now);
            return self.period_ns();
        }
        due - now.boottime_ns
    }

    fn renew_session(self: &Arc<SessionState>, sent: Moment) {
        let id = self.id();
        if id.0 == 0 {
            self.tried_ns.store(sent.boottime_ns as i64, SeqCst);
            self.open_later();
            return;
        }
        let in_flight = self.renewals_in_flight.load(SeqCst);
        if in_flight > 0 {
            // The previous renewal has been pending for a whole period.
            self.unanswered.store(true, SeqCst);
        }
        if in_flight >= RENEWALS_IN_FLIGHT {
            return;
        }
        self.renewals_in_flight.fetch_add(1, SeqCst);
        self.tried_ns.store(sent.boottime_ns as i64, SeqCst);
        let state = self.clone();
        let done = Box::new(move |outcome: Result<Outcome>| {
            if state.renewals_in_flight.fetch_sub(1, SeqCst) == RENEWALS_IN_FLIGHT {
                state.wake_keeper();
            }
            state.finish_renewal(id, sent, outcome);
        });
        self.context.engine.submit_op(id, Op::RenewSession, done);
    }

    pub(super) fn finish_renewal(
        self: &Arc<Self>,
        id: SessionId,
        sent: Moment,
        outcome: Result<Outcome>,
    ) {
        // Responses can arrive out of order, and after the ledger session was replaced.
        if self.id() != id || sent.boottime_ns < self.grants.last_renewal().boottime_ns {
            return;
        }
        self.unanswered.store(outcome.is_err(), SeqCst);
        let error = outcome.as_ref().err().cloned();
        let was_failing = std::mem::replace(&mut *lock(&self.renewal_error), error).is_some();
        match outcome {
            Ok(Outcome::Renewed { clock_ms, .. }) => {
                let now = self.context.now();
                self.latency_ns.store(sent.elapsed_ns(now), SeqCst);
                let sent = if mutant!("deadline-from-receipt") { now } else { sent };
                self.grants.renewed(sent, now);
                self.resolve_doubts();
                if self.cross().renewed(sent, self.context.now(), clock_ms) {
                    tracing::warn!(
                        session = self.name,
                        "this machine's clock is slow, or stood still: gates close"
                    );
                    self.tell(|node| node.clock_is_slow(id));
                } else {
                    self.tell(|node| node.session_renewed(id));
                }
            }
            Ok(Outcome::Refused(ledger::Refusal::NoSession)) => {
                self.ended(id, LossReason::SessionExpired)
            }
            Ok(other) => {
                tracing::error!(session = self.name, ?other, "unexpected response to a renewal")
            }
            Err(error) => {
                if !was_failing {
                    tracing::warn!(session = self.name, %error, "the renewal failed; retrying");
                }
                if !mutant!("failed-renewal-waits-a-period") {
                    self.renew_soon();
                }
            }
        }
    }
}
