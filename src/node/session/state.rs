//! Node-local state of a session: its renewals, grants and pending requests.
//!
//! A session is backed by one ledger session at a time. The keeper renews it at a third of the
//! shortest TTL in use. If the ledger session expires, all its grants are reported lost and the
//! keeper opens a new one under a new ID. See `grants` for the holder's view of a lease, and
//! `takeover` for session takeover.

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

/// Value of `tried_ns` that makes a renewal due immediately, even just after boot, when BOOTTIME is
/// still less than one renewal period.
const NEVER_NS: i64 = i64::MIN / 2;
/// Minimum delay after a failed attempt to open the session.
const REOPEN_NS: u64 = 100 * NS_PER_MS;
/// Time after which a failure to open the session is logged as a warning. Long enough to avoid
/// warnings during normal cluster startup.
const UNOPENED_NS: u64 = 5_000 * NS_PER_MS;
/// Delay before a failed renewal is retried, in ns.
const RETRY_NS: u64 = 100 * NS_PER_MS;
/// Maximum number of renewals in flight. A slow renewal does not delay the next one.
const RENEWALS_IN_FLIGHT: u32 = 3;
/// Poll interval while waiting for a session ID. Each poll checks that the node is still running.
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
    /// Set on cancellation to the status that the caller will receive.
    pub(super) cancelled: Option<Status>,
}

/// A request whose response was lost, and which may have taken effect. See `in_doubt`.
pub(super) enum InDoubtRequest {
    /// An acquisition (keys and request ID) that must be cancelled.
    Acquire(Vec<Key>, u64),
    /// A release that must be resent.
    Release(Key, Token),
}

/// Notifies the rest of the node of session changes.
pub(in crate::node) trait SessionObserver: Send + Sync {
    /// A ledger session was opened. Events with its ID must now be routed to `session`.
    fn session_opened(&self, session: &Arc<SessionState>);
    /// The ledger session `id` has ended. The session may reopen under a new ID.
    fn session_ended(&self, id: SessionId);
    /// The host has closed the session.
    fn session_closed(&self, session: &Arc<SessionState>);
    /// A renewal of the session has been acknowledged.
    fn session_renewed(&self, id: SessionId);
    /// A renewal revealed that the local clock is slow or was stopped.
    fn clock_is_slow(&self, id: SessionId);
    /// A grant of the session is lost.
    fn grant_lost(&self, token: Token);
    /// Returns whether the grant is the lease of a gate.
    fn is_gate_lease(&self, token: Token) -> bool;
    /// Closes the gate that holds this lease, and releases the lease once no write is in flight.
    fn release_gate_lease(&self, token: Token);
    /// Returns the tokens of the session's gate leases, or `None` if it has no gate.
    fn offices(&self, id: SessionId) -> Option<HashSet<Token>>;
    /// Returns whether any of the session's gates has missed the host's watchdog ping. If so, the
    /// session is not renewed.
    fn host_silent(&self, id: SessionId) -> bool;
    /// Poisons the node because the host can no longer trust its own state.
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
    /// ID of the ledger session, or 0 if there is none.
    id: AtomicU64,
    pub(super) closed: AtomicBool,
    /// Set once a gate has requested a lease in this session.
    pub(super) has_gates: AtomicBool,
    is_opening: AtomicBool,
    renewals_in_flight: AtomicU32,
    /// Latency of the last successful renewal or open request.
    latency_ns: AtomicU64,
    /// Error of the last renewal, if it failed.
    renewal_error: Mutex<Option<Error>>,
    /// Start of the current renewal period (BOOTTIME): normally the send time of the last renewal
    /// or open request. Shifted to schedule retries, so it can be negative. See also [`NEVER_NS`].
    tried_ns: AtomicI64,
    pub(super) next_req: AtomicU64,
    pending: Mutex<HashMap<u64, PendingAcquire>>,
    doubts: Mutex<Vec<InDoubtRequest>>,
    pub(super) unconfirmed: Mutex<UnconfirmedReleases>,
    pub(in crate::node) grants: Grants,
    /// Cross-checks the local clock against the ledger clock.
    cross: Mutex<LedgerClockCheck>,
    /// Notified when the ledger session is open.
    opened_signal: (Mutex<()>, Condvar),
    identity: Mutex<SessionIdentity>,
    /// Set while renewals are failing or overdue.
    unanswered: AtomicBool,
    /// Set while an orchestrator uses this session.
    pub(in crate::node) orchestrated: AtomicBool,
    /// Set while a catalog host uses this session.
    pub(in crate::node) has_catalog: AtomicBool,
    /// Set while the session cannot be opened.
    failed_opening: Mutex<Option<FailedOpening>>,
    /// Recent losses and their reasons.
    losses: Mutex<VecDeque<(Token, LossReason)>>,
}

/// A series of consecutive failures to open the session.
struct FailedOpening {
    /// Time of the first failure, in BOOTTIME ns.
    since: u64,
    logged: bool,
    /// The last attempt's error, if the cluster rejected it.
    refusal: Option<Error>,
}

/// The session's credentials and takeover state.
#[derive(Default)]
struct SessionIdentity {
    /// Secret of the current ledger session. Serves as proof of ownership.
    nonce: u128,
    /// Old session to take over. `None` once this session is open.
    takeover: Option<Takeover>,
    /// Highest inherited token. `None` if nothing was inherited or the host has already collected
    /// the inherited locks.
    inherited: Option<Token>,
}

/// Capacity of `SessionState::losses`.
const LOSSES_MAX: usize = 1_024;
/// Maximum number of simultaneous losses that are logged individually.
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
        // Start at a random ID, so that the ledger does not confuse these requests with those of a
        // session whose locks are taken over.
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

    /// Notifies the observer, unless the node has been dropped.
    pub(super) fn tell(&self, change: impl FnOnce(&dyn SessionObserver)) {
        if let Some(node) = self.observer.upgrade() {
            change(&*node);
        }
    }

    /// Returns the tokens of the session's gate leases, or `None` if it has no gate.
    pub(super) fn offices(&self) -> Option<HashSet<Token>> {
        self.observer.upgrade().and_then(|node| node.offices(self.id()))
    }

    #[inline]
    pub(super) fn is_gate_lease(&self, token: Token) -> bool {
        self.has_gates.load(SeqCst)
            && self.observer.upgrade().is_some_and(|node| node.is_gate_lease(token))
    }

    /// If the grant is a gate's lease, delegates the release to the gate and returns true. A direct
    /// release would let a successor open its gate while this one is still open.
    #[inline]
    pub(super) fn release_through_gate(&self, token: Token) -> bool {
        let is_gate_lease = self.is_gate_lease(token);
        if is_gate_lease {
            self.tell(|node| node.release_gate_lease(token));
        }
        is_gate_lease
    }

    pub(super) fn pending(&self) -> MutexGuard<'_, HashMap<u64, PendingAcquire>> {
        // Mutex poisoning is harmless: no update leaves the map inconsistent.
        lock(&self.pending)
    }

    pub(super) fn doubts(&self) -> MutexGuard<'_, Vec<InDoubtRequest>> {
        // Mutex poisoning is harmless: no update leaves the list inconsistent.
        lock(&self.doubts)
    }

    pub(in crate::node) fn id(&self) -> SessionId {
        SessionId(self.id.load(SeqCst))
    }

    /// Returns whether `id` is the current ledger session and, in the holder's view, is still alive
    /// at time `at`.
    pub(in crate::node) fn lives_at(&self, id: SessionId, at: Moment) -> bool {
        // Read the renewal before the ID, so that a newer ledger session's renewal cannot be
        // attributed to `id`.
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

    /// Returns the renewal interval: a third of the shortest TTL that session renewals extend.
    pub(super) fn period_ns(&self) -> u64 {
        let session = u64::from(self.ttl_ms) * NS_PER_MS;
        match self.grants.shortest_ns() {
            0 => session / 3,
            shortest => session.min(shortest) / 3,
        }
    }

    fn identity(&self) -> MutexGuard<'_, SessionIdentity> {
        // Mutex poisoning is harmless: no update leaves the data inconsistent.
        lock(&self.identity)
    }

    /// Builds the request that opens a ledger session or takes over an old one.
    fn opening(&self) -> Result<Request> {
        let nonce = self.context.nonce();
        // Persist the secret before opening the session. A crash in between is harmless: the next
        // process finds no session for this secret.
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

    /// Returns false for a few renewals after the local clock was found slow against the ledger
    /// clock. Gates do not campaign during that time.
    pub(in crate::node) fn clock_trusted(&self) -> bool {
        self.cross().trusted()
    }

    /// Makes the next renewal due immediately.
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

    /// Schedules an immediate keeper visit, because the session's renewal schedule has changed.
    pub(in crate::node) fn wake_keeper(&self) {
        lock(&self.context.urgent_sessions).insert(self.serial);
        self.context.wake.raise();
    }

    pub(super) fn latency(&self) -> Duration {
        Duration::from_nanos(self.latency_ns.load(SeqCst))
    }

    /// Opens the ledger session synchronously.
    pub(in crate::node) fn open(self: &Arc<SessionState>) -> Result<()> {
        let sent = self.context.now();
        let outcome = self.context.engine.execute(&self.opening()?)?;
        self.opened(sent, outcome)
    }

    pub(super) fn secret(&self) -> u128 {
        self.identity().nonce
    }

    /// Returns whether there may be inherited locks that the host has not collected yet.
    pub(super) fn has_heritage(&self) -> bool {
        self.identity().inherited.is_some()
    }

    /// Returns whether the grant `token` was inherited and is not yet tracked.
    pub(super) fn inherits(&self, token: Token) -> bool {
        self.identity().inherited.is_some_and(|upto| token <= upto)
            && self.grants.ttl_ns(token).is_none()
    }

    /// Returns the inherited locks and starts tracking those that are renewed automatically. Later
    /// calls return an empty list.
    pub(super) fn take_inherited(&self) -> Result<Vec<(Key, Token)>> {
        let Some(upto) = self.identity().inherited else { return Ok(Vec::new()) };
        let held = self.context.engine.held_by(self.id())?;
        // Consume the marker only after the query succeeds. One concurrent caller wins.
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

    /// Logs a lost grant, records the reason and notifies the host.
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

    /// Logs the `nth` (zero-based) of a batch of simultaneous losses. A session may hold many
    /// grants, so only the first [`LOSSES_NAMED`] are logged individually.
    fn log_lost(&self, nth: usize, key: &Key, token: Token, reason: LossReason) {
        match nth {
            _ if reason == LossReason::Closed => {
                let (session, token) = (self.name.as_str(), token.0);
                tracing::debug!(session, %key, token, "a lock was released with its session");
            }
            0..LOSSES_NAMED => {
                let renewal_error = lock(&self.renewal_error).as_ref().map(Error::to_string);
                let (session, token, reason) = (self.name.as_str(), token.0, reason.as_str());
                tracing::warn!(session, %key, token, reason, renewal_error, "a lock was lost")
            }
            LOSSES_NAMED => tracing::warn!(
                session = self.name,
                reason = reason.as_str(),
                "further locks were lost at the same time"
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

    /// Returns why a grant was lost, if the loss has been reported.
    pub(super) fn loss(&self, token: Token) -> Option<LossReason> {
        let losses = lock(&self.losses);
        losses.iter().rev().find(|(t, _)| *t == token).map(|(_, reason)| *reason)
    }

    /// Non-blocking form of [`SessionState::open`]. The keeper retries until it succeeds.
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

    /// Records why the session cannot be opened, and logs it once per outage. This is the
    /// operator's only clue as to why a campaigning gate stays closed.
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

    /// Explains why the session is not open. Returns the cluster's rejection if there was one, and
    /// otherwise an error with the status `fallback`.
    #[cold]
    pub(super) fn unopened_error(&self, unanswered: Status) -> Error {
        self.refusal().unwrap_or_else(|| Error::new(unanswered, self.context.explain_unopened()))
    }

    fn refusal(&self) -> Option<Error> {
        lock(&self.failed_opening).as_ref().and_then(|failed| failed.refusal.clone())
    }

    /// Handles the response to an open or takeover request.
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
                    // The old session is gone, so the next attempt opens a fresh one.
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
            // The host closed the session while the request was in flight, before it had an ID to
            // close in the ledger.
            self.tell(|node| node.session_ended(id));
            self.context.engine.submit_op(id, Op::CloseSession, Box::new(|_| {}));
        }
        // Pass through the mutex, so that a waiter cannot miss the notification between checking
        // the ID and blocking.
        drop(lock(&self.opened_signal.0));
        self.opened_signal.1.notify_all();
        Ok(())
    }

    /// Waits up to `timeout` for the ledger session to open. Returns whether it is open.
    ///
    /// # Errors
    /// [`Status::Forbidden`] as soon as the cluster denies permission to open the session.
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

    /// Returns whether the session is open and its last renewal received a response.
    pub(in crate::node) fn is_answered(&self) -> bool {
        self.id().0 != 0 && !self.unanswered.load(SeqCst)
    }

    /// Handles the termination of ledger session `id`, which loses all its grants.
    pub(in crate::node) fn ended(&self, id: SessionId, reason: LossReason) {
        // Both a ledger event and a rejected renewal can report this. Handle it only once.
        if self.id.compare_exchange(id.0, 0, SeqCst, SeqCst).is_err() {
            return;
        }
        self.tell(|node| node.session_ended(id));
        self.doubts().clear();
        self.cross().clear();
        // Have the keeper open a new ledger session immediately.
        self.hurry();
        for (nth, (key, token)) in self.grants.take_all().into_iter().enumerate() {
            self.tell(|node| node.grant_lost(token));
            self.log_lost(nth, &key, token, reason);
            self.note_lost(id, key, token, reason);
        }
    }

    /// Cancels all pending requests at node shutdown. Each fails with [`Status::Closed`], even if
    /// the ledger has granted it meanwhile.
    pub(in crate::node) fn cancel_all(&self) {
        self.pending().values_mut().for_each(|p| p.cancelled = Some(Status::Closed));
    }

    /// Stops renewing a session that the host is closing, and reports its unreleased grants as
    /// lost. Returns the ledger session ID (0 if none), which the caller must close.
    pub(super) fn leave(self: &Arc<SessionState>) -> SessionId {
        let id = self.id();
        self.tell(|node| node.session_closed(self));
        for (nth, (key, token)) in self.grants.take_all().into_iter().enumerate() {
            // A gate must close before closing the session frees its lease.
            self.tell(|node| node.grant_lost(token));
            self.log_lost(nth, &key, token, LossReason::Closed);
            self.note_lost(id, key, token, LossReason::Closed);
        }
        id
    }

    /// Closes the session without blocking, and calls `done` when the ledger responds. Returns
    /// false, without calling `done`, if there is no ledger session.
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
    /// and sends a renewal if one is due. Returns the time until the next round is due, in ns.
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
                    clocks_disagree,
                    session_renews,
                } => {
                    self.tell(|node| node.grant_lost(token));
                    let reason = match (clocks_disagree, self.unanswered.load(SeqCst)) {
                        (true, _) => LossReason::Clock,
                        (false, true) => LossReason::NodeLost,
                        (false, false) => LossReason::Expired,
                    };
                    self.log_lost(nth, &key, token, reason);
                    self.note_lost(id, key.clone(), token, reason);
                    if session_renews || self.context.engine.counts_each_grant() {
                        // The grant may still be alive in the ledger, where further renewals would
                        // keep it indefinitely although the host no longer uses it.
                        self.release_lost(key, token);
                    }
                }
            }
        }
        self.confirm_releases(now).min(self.renew_if_due(now))
    }

    /// Returns the time until the next renewal is due, in ns.
    fn renew_if_due(self: &Arc<SessionState>, now: Moment) -> u64 {
        let (id, period) = (self.id(), self.period_ns());
        if id.0 != 0 && self.observer.upgrade().is_some_and(|node| node.host_silent(id)) {
            // Stop renewing, so that a hung host's locks expire and others can proceed.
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
                        "the local clock is slow or was stopped; closing gates"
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
