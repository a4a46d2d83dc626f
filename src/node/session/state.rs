//! Node-local state of a session: its renewals, grants and pending requests.
//!
//! The host's session is backed by one *ledger session* (a session record in the ledger) at a time.
//! The keeper renews the ledger session at intervals of a third of the shortest TTL in use. If the
//! ledger session expires, all its grants are reported lost and the keeper opens a new one under a
//! new ID. The *holder's view* of a lease is the deadline that this process computes from its local
//! clocks (see `grants`). See `takeover` for how a new process replaces its predecessor's session.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use super::Session;
use super::grants::{GrantAlert, Grants, LeaseStart};
use super::in_doubt::UnconfirmedReleases;
use super::orphans::{GrantAudit, INHERITED_REQUEST};
use super::overwrites::Overwrites;
use super::waits::LockWaits;
use super::window::{CampaignWindow, Requester};
use crate::base::clock::{NS_PER_MS, holder_ttl};
use crate::base::sync::{Condvar, lock};
use crate::base::{Error, Key, Moment, Result, SessionId, Status, Token, interrupt};
use crate::engine::LedgerReader;
use crate::ledger::{self, Op, Outcome, RenewalMode, Request, SessionGrant};
use crate::node::clocks::{ClockVerdict, LedgerClockCheck};
use crate::node::context::NodeContext;
use crate::node::convert::unexpected;
use crate::node::event::{Event, LossReason};
use crate::node::keeper::SLEEP_MAX_NS;
use crate::node::wake::{Deadline, WakeSignal};

/// Value of `period_start_ns` that makes a renewal due immediately, even just after boot, when
/// BOOTTIME is still less than one renewal period.
const NEVER_NS: i64 = i64::MIN / 2;
/// Maximum delay after a failed attempt to open the session.
const REOPEN_DELAY: Duration = Duration::from_millis(100);
/// Time after which a failure to open the session is logged as a warning. Long enough to avoid
/// warnings during normal cluster startup.
const OPEN_WARNING_DELAY_NS: u64 = 5_000 * NS_PER_MS;
/// Maximum delay before a failed renewal is retried.
const RENEWAL_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Maximum number of renewals in flight. A slow renewal does not delay the next one.
const RENEWALS_IN_FLIGHT_MAX: u32 = 3;
/// Poll interval while waiting for a session ID. Each poll checks that the node is still running.
const OPEN_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A request to replace a live session.
#[derive(Clone, Copy)]
pub(in crate::node) struct Takeover {
    /// Secret of the old session.
    pub(in crate::node) secret: u128,
    /// Whether the new session inherits the old session's locks.
    pub(in crate::node) keep_locks: bool,
    /// The old session's process is known to have exited, so its gates are closed.
    pub(in crate::node) predecessor_exited: bool,
}

pub(super) struct PendingAcquire {
    pub(super) keys: Vec<Key>,
    pub(super) requester: Requester,
    /// Set on cancellation to the status that the caller will receive.
    pub(super) cancelled: Option<Status>,
}

/// A request whose response was lost, and which may have taken effect. See `in_doubt`.
pub(super) enum InDoubtRequest {
    /// An acquisition (keys and request ID) that must be cancelled.
    Acquire(Requester, Vec<Key>, u64),
    /// A release that must be resent.
    Release(Key, Token),
    /// The deregistration of a catalog host or a worker, which must be resent.
    #[cfg(feature = "cluster")]
    Deregistration(SessionId, Op),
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
    /// A renewal revealed that the local clock has stopped once, and that no lock has expired.
    fn clock_has_stepped(&self, id: SessionId);
    /// A grant of the session is lost.
    fn grant_lost(&self, token: Token);
    /// Returns whether the grant is the lease of a gate.
    fn is_gate_lease(&self, token: Token) -> bool;
    /// Closes the gate that holds this lease, and releases the lease once no write is in flight.
    fn release_gate_lease(&self, token: Token);
    /// Returns whether the watchdog ping (the host's periodic sign of life) is overdue at any of
    /// the session's gates. If so, the session is not renewed.
    fn is_watchdog_expired(&self, id: SessionId) -> bool;
    /// Poisons the node because the host can no longer trust its own state.
    fn poison_node(&self, reason: &str);
}

/// State of one session of this node. When the ledger session behind it expires, its locks are
/// lost and a new ledger session is opened.
pub(crate) struct SessionState {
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
    /// Set once the first ledger session is open.
    pub(super) has_opened: AtomicBool,
    renewals_in_flight: AtomicU32,
    /// Latency of the last successful renewal or open request.
    latency_ns: AtomicU64,
    /// Error of the last renewal, if it failed.
    renewal_error: Mutex<Option<Error>>,
    /// Start of the current renewal period (BOOTTIME): normally the send time of the last renewal
    /// or open request. The next renewal is due one period later. A retry is scheduled by moving
    /// this value back, so it can be negative. See also [`NEVER_NS`].
    period_start_ns: AtomicI64,
    pub(super) next_request_id: AtomicU64,
    pending: Mutex<HashMap<u64, PendingAcquire>>,
    pub(super) waits: Mutex<LockWaits>,
    pub(super) window: Mutex<CampaignWindow>,
    in_doubt: Mutex<Vec<InDoubtRequest>>,
    pub(super) unconfirmed: Mutex<UnconfirmedReleases>,
    pub(super) audit: Mutex<GrantAudit>,
    pub(super) overwrites: Mutex<Overwrites>,
    pub(in crate::node) grants: Grants,
    /// Cross-checks the local clock against the ledger clock.
    clock_check: Mutex<LedgerClockCheck>,
    /// Notified when the ledger session is open.
    opened_signal: (Mutex<()>, Condvar),
    /// See [`SessionState::wake_on_open`].
    woken_on_open: Mutex<Vec<Weak<WakeSignal>>>,
    identity: Mutex<SessionIdentity>,
    /// Set while renewals are failing or overdue.
    renewals_failing: AtomicBool,
    /// Set while an orchestrator uses this session.
    pub(crate) has_orchestrator: AtomicBool,
    /// The ledger session, and the token of its latest attempt of a run that an orchestrator has
    /// adopted. A later orchestrator must not start those attempts again.
    #[cfg(feature = "cluster")]
    pub(crate) adopted: Mutex<Option<(SessionId, Token)>>,
    /// Set while a catalog host uses this session.
    pub(crate) has_catalog: AtomicBool,
    /// Set while the session cannot be opened.
    open_failure: Mutex<Option<OpenFailure>>,
    /// The tokens of recently lost grants, each with the reason for the loss.
    losses: Mutex<VecDeque<(Token, LossReason)>>,
}

/// A series of consecutive failures to open the session.
struct OpenFailure {
    /// Time of the first failure, in BOOTTIME ns.
    since: u64,
    logged: bool,
    /// The last attempt's error, if the cluster rejected it.
    rejection: Option<Error>,
}

/// The session's credentials and takeover state.
#[derive(Default)]
struct SessionIdentity {
    /// Secret of the current ledger session. Serves as proof of ownership.
    secret: u128,
    /// Old session to take over. `None` once this session is open.
    takeover: Option<Takeover>,
    /// Highest token of the locks inherited in a takeover. `None` if nothing was inherited or the
    /// host has already collected the inherited locks.
    inherited: Option<Token>,
    /// Set once the automatically renewed locks can no longer be collected (see `orphans`).
    is_reservation_over: bool,
}

/// Capacity of `SessionState::losses`.
pub const LOSSES_MAX: usize = 1_024;
/// Maximum number of simultaneous losses that are logged individually.
const LOSSES_LOGGED_MAX: usize = 20;

fn remember_loss(losses: &mut VecDeque<(Token, LossReason)>, token: Token, reason: LossReason) {
    if losses.len() == LOSSES_MAX {
        losses.pop_front();
    }
    losses.push_back((token, reason));
}

fn is_refusal(error: &Error) -> bool {
    error.status() == Status::Refused
}

impl SessionState {
    pub(in crate::node) fn new(
        context: &Arc<NodeContext>,
        observer: Weak<dyn SessionObserver>,
        serial: u64,
        name: String,
        ttl_ms: u32,
        takeover: Option<Takeover>,
    ) -> SessionState {
        // Start the request IDs at a random value, so that the ledger does not confuse this
        // session's requests with those of a predecessor whose locks it takes over.
        let first_request_id = context.nonce() as u32;
        let session_ttl_ns = if context.engine.has_per_grant_deadlines() {
            u64::MAX
        } else {
            u64::from(ttl_ms) * NS_PER_MS
        };
        let shared = context.clone();
        // The keeper's next round is soon enough, so it is not woken.
        let on_manual_grant = Box::new(move || _ = lock(&shared.urgent_sessions).insert(serial));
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
            has_opened: AtomicBool::new(false),
            renewals_in_flight: AtomicU32::new(0),
            latency_ns: AtomicU64::new(0),
            renewal_error: Mutex::default(),
            period_start_ns: AtomicI64::new(NEVER_NS),
            next_request_id: AtomicU64::new(u64::from(first_request_id).max(1)),
            pending: Mutex::default(),
            waits: Mutex::default(),
            window: Mutex::default(),
            in_doubt: Mutex::default(),
            unconfirmed: Mutex::default(),
            audit: Mutex::default(),
            overwrites: Mutex::default(),
            grants: Grants::new(session_ttl_ns, on_manual_grant),
            clock_check: Mutex::default(),
            opened_signal: Default::default(),
            woken_on_open: Mutex::default(),
            identity: Mutex::new(SessionIdentity { takeover, ..SessionIdentity::default() }),
            renewals_failing: AtomicBool::new(false),
            has_orchestrator: AtomicBool::new(false),
            #[cfg(feature = "cluster")]
            adopted: Mutex::default(),
            has_catalog: AtomicBool::new(false),
            open_failure: Mutex::default(),
            losses: Mutex::default(),
        }
    }

    /// Notifies the observer, unless the node has been dropped.
    pub(super) fn notify(&self, change: impl FnOnce(&dyn SessionObserver)) {
        if let Some(node) = self.observer.upgrade() {
            change(&*node);
        }
    }

    #[inline]
    pub(super) fn is_gate_lease(&self, token: Token) -> bool {
        self.has_gates.load(SeqCst)
            && self.observer.upgrade().is_some_and(|node| node.is_gate_lease(token))
    }

    /// If the grant is a gate's lease, delegates the release to the gate and returns true. A direct
    /// release would let a successor open its own gate while the local gate is still open.
    #[inline]
    pub(in crate::node) fn release_through_gate(&self, token: Token) -> bool {
        let is_gate_lease = self.is_gate_lease(token);
        if is_gate_lease {
            self.notify(|node| node.release_gate_lease(token));
        }
        is_gate_lease
    }

    pub(super) fn pending(&self) -> MutexGuard<'_, HashMap<u64, PendingAcquire>> {
        // Mutex poisoning is harmless: no update leaves the map inconsistent.
        lock(&self.pending)
    }

    pub(super) fn in_doubt(&self) -> MutexGuard<'_, Vec<InDoubtRequest>> {
        // Mutex poisoning is harmless: no update leaves the list inconsistent.
        lock(&self.in_doubt)
    }

    pub(in crate::node) fn id(&self) -> SessionId {
        SessionId(self.id.load(SeqCst))
    }

    /// Returns whether `id` is the current ledger session and, in the holder's view, is still alive
    /// at time `at`.
    pub(crate) fn is_alive_at(&self, id: SessionId, at: Moment) -> bool {
        // Read the renewal before the ID, so that a newer ledger session's renewal cannot be
        // attributed to `id`.
        let renewed = self.grants.last_renewal();
        id.0 != 0 && self.id() == id && self.grants.is_session_alive(renewed, at)
    }

    pub(crate) fn ttl(&self) -> Duration {
        Duration::from_millis(u64::from(self.ttl_ms))
    }

    pub(in crate::node) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn ttl_ms(&self) -> u32 {
        self.ttl_ms
    }

    /// Returns the renewal interval: a third of the shortest TTL among the session and its
    /// automatically renewed grants.
    pub(super) fn period_ns(&self) -> u64 {
        self.shortest_ttl_ns() / 3
    }

    fn shortest_ttl_ns(&self) -> u64 {
        let session = u64::from(self.ttl_ms) * NS_PER_MS;
        match self.grants.min_ttl_ns() {
            0 => session,
            shortest => session.min(shortest),
        }
    }

    fn identity(&self) -> MutexGuard<'_, SessionIdentity> {
        // Mutex poisoning is harmless: no update leaves the data inconsistent.
        lock(&self.identity)
    }

    /// Builds the request that opens a ledger session or takes over an old one.
    fn open_request(&self) -> Result<Request> {
        let secret = self.context.secret()?;
        // Persist the secret before opening the session. A crash in between is harmless: the next
        // process finds no session for this secret.
        self.context.persist_secret(&self.name, secret)?;
        let mut identity = self.identity();
        identity.secret = secret;
        let (name, ttl_ms) = (self.name.clone(), self.ttl_ms);
        let op = match identity.takeover {
            Some(Takeover { secret: old_secret, keep_locks, predecessor_exited }) => {
                Op::TakeOver { old_secret, secret, name, ttl_ms, keep_locks, predecessor_exited }
            }
            None => Op::OpenSession { secret, name, ttl_ms },
        };
        Ok(Request { session: SessionId(0), seq: 0, op })
    }

    fn clock_check(&self) -> MutexGuard<'_, LedgerClockCheck> {
        lock(&self.clock_check)
    }

    /// Returns false for a few renewals after the local clock was found slow against the ledger
    /// clock. Gates do not campaign during that time.
    pub(crate) fn clock_trusted(&self) -> bool {
        self.clock_check().is_trusted()
    }

    /// Makes the next renewal due immediately.
    pub(in crate::node) fn renew_now(&self) {
        self.period_start_ns.store(NEVER_NS, SeqCst);
        self.wake_keeper();
    }

    /// Makes the next renewal due within [`RENEWAL_RETRY_DELAY`].
    pub(super) fn renew_soon(&self) {
        let due = self.context.retry_at_ns(RENEWAL_RETRY_DELAY) as i64;
        self.period_start_ns.fetch_min(due - self.period_ns() as i64, SeqCst);
        self.wake_keeper();
    }

    /// Makes the keeper process this session immediately, because the session's renewal schedule
    /// has changed.
    pub(in crate::node) fn wake_keeper(&self) {
        lock(&self.context.urgent_sessions).insert(self.serial);
        self.context.wake.raise();
    }

    pub(crate) fn latency(&self) -> Duration {
        Duration::from_nanos(self.latency_ns.load(SeqCst))
    }

    /// Opens the ledger session synchronously.
    pub(in crate::node) fn open(self: &Arc<SessionState>) -> Result<()> {
        let sent = self.context.now();
        let outcome = self.context.engine.execute(&self.open_request()?)?;
        self.handle_open_response(sent, outcome)
    }

    pub(super) fn secret(&self) -> u128 {
        self.identity().secret
    }

    /// Returns whether there may be inherited locks that the host has not collected yet.
    pub(super) fn has_inherited_locks(&self) -> bool {
        self.identity().inherited.is_some()
    }

    /// Returns whether the grant `token` was inherited in a takeover and is not yet in `grants`.
    pub(super) fn is_inherited(&self, token: Token) -> bool {
        self.identity().inherited.is_some_and(|max_token| token <= max_token)
            && self.grants.ttl_ns(token).is_none()
    }

    pub(super) fn end_reservation(&self) {
        self.identity().is_reservation_over = true;
    }

    /// Returns whether an automatically renewed grant is inherited and can still be collected.
    pub(super) fn is_reserved(&self, token: Token) -> bool {
        let is_over = self.identity().is_reservation_over;
        !is_over && self.is_inherited(token)
    }

    /// Returns the inherited locks, and adds them to `grants`. Later calls return an empty list.
    pub(super) fn take_inherited(self: &Arc<SessionState>) -> Result<Vec<(Key, Token)>> {
        let Some(max_token) = self.identity().inherited else { return Ok(Vec::new()) };
        let _request = self.begin_request(INHERITED_REQUEST);
        let held = self.context.engine.held_by(self.id())?;
        // Clear `inherited` only after the query succeeds, so that a failed call can be retried. Of
        // several concurrent callers, only the caller that clears the field receives the locks.
        if self.identity().inherited.take().is_none() {
            return Ok(Vec::new());
        }
        let mut inherited = Vec::new();
        for SessionGrant { key, token, ttl_ms, renew, .. } in held
            .into_iter()
            .filter(|h| h.token <= max_token && self.grants.ttl_ns(h.token).is_none())
        {
            let start = match renew {
                // The takeover has restarted the TTL.
                RenewalMode::Manual => LeaseStart::Own(self.inherited_at().unwrap_or_default()),
                _ if self.identity().is_reservation_over => continue,
                _ => LeaseStart::Session { requested_at: Moment::default() },
            };
            if self.grants.add(key.clone(), token, u64::from(ttl_ms) * NS_PER_MS, start, renew) {
                inherited.push((key, token));
            }
        }
        self.wake_keeper();
        Ok(inherited)
    }

    /// Ends a grant that the ledger has reported as lost. Returns whether the loss is news, which
    /// the caller must then announce.
    pub(in crate::node) fn record_ledger_loss(&self, token: Token, reason: LossReason) -> bool {
        // Whoever sees that the grant has ended must also find the reason.
        let mut losses = lock(&self.losses);
        let is_news = self.grants.record_loss(token);
        if is_news {
            remember_loss(&mut losses, token, reason);
        }
        is_news
    }

    /// Records and announces the loss of a grant that has left the holder's view.
    pub(super) fn report_loss(
        &self,
        index: usize,
        session: SessionId,
        key: Key,
        token: Token,
        reason: LossReason,
    ) {
        remember_loss(&mut lock(&self.losses), token, reason);
        self.announce_loss(index, session, key, token, reason);
    }

    /// Logs a loss and notifies the host. See [`SessionState::log_loss`] for `index`.
    pub(in crate::node) fn announce_loss(
        &self,
        index: usize,
        session: SessionId,
        key: Key,
        token: Token,
        reason: LossReason,
    ) {
        self.log_loss(index, &key, token, reason);
        self.context.emit(Event::Lost { session, key, token, reason });
    }

    /// Logs one of several simultaneous losses; `index` is zero-based. A session may hold many
    /// grants, so only the first [`LOSSES_LOGGED_MAX`] are logged individually.
    fn log_loss(&self, index: usize, key: &Key, token: Token, reason: LossReason) {
        match index {
            _ if reason == LossReason::Closed => {
                let (session, token) = (self.name.as_str(), token.0);
                tracing::debug!(session, %key, token, "a lock was lost with its session");
            }
            0..LOSSES_LOGGED_MAX => {
                let renewal_error = lock(&self.renewal_error).as_ref().map(Error::to_string);
                let (session, token, reason) = (self.name.as_str(), token.0, reason.as_str());
                if let Some(group) = ledger::replication::group_of(key) {
                    tracing::warn!(group, token, reason, renewal_error, "the lease was lost");
                } else if key.is_reserved() {
                    tracing::debug!(session, %key, token, reason, "an internal lock was lost");
                } else {
                    tracing::warn!(session, %key, token, reason, renewal_error, "a lock was lost");
                }
            }
            LOSSES_LOGGED_MAX => tracing::warn!(
                session = self.name,
                reason = reason.as_str(),
                "further locks were lost at the same time"
            ),
            _ => {}
        }
    }

    /// Returns why a grant was lost, if the loss has been reported.
    pub(super) fn loss_reason(&self, token: Token) -> Option<LossReason> {
        let losses = lock(&self.losses);
        losses.iter().rev().find(|(t, _)| *t == token).map(|(_, reason)| *reason)
    }

    /// Like [`SessionState::open`], but does not block. The keeper retries until the session is
    /// open.
    fn open_later(self: &Arc<SessionState>) {
        if self.is_opening.swap(true, SeqCst) {
            return;
        }
        let state = self.clone();
        if !self.context.stores_secret_of(&self.name) {
            state.submit_open();
        } else if let Err(error) = self.context.run_disk_job(move || state.submit_open()) {
            self.finish_open(Err(error));
        }
    }

    fn submit_open(self: Arc<SessionState>) {
        let request = match self.open_request() {
            Ok(request) => request,
            Err(error) => return self.finish_open(Err(error)),
        };
        let (sent, state) = (self.context.now(), self.clone());
        let done = move |outcome: Result<Outcome>| {
            state
                .finish_open(outcome.and_then(|outcome| state.handle_open_response(sent, outcome)));
        };
        self.context.engine.submit(&request, Box::new(done));
    }

    fn finish_open(&self, result: Result<()>) {
        if let Err(error) = result {
            tracing::debug!(session = self.name, %error, "the session is not open yet");
            self.record_open_failure(error);
            let retry_ns = self.context.retry_at_ns(REOPEN_DELAY) as i64;
            self.period_start_ns.store(retry_ns - self.period_ns() as i64, SeqCst);
        }
        self.is_opening.store(false, SeqCst);
        self.wake_keeper();
    }

    /// Records why the session cannot be opened, and logs the reason once per outage. That log line
    /// is the operator's only clue as to why a campaigning gate stays closed.
    fn record_open_failure(&self, error: Error) {
        let now = self.context.now().boottime_ns;
        let mut open_failure = lock(&self.open_failure);
        let failure =
            open_failure.get_or_insert(OpenFailure { since: now, logged: false, rejection: None });
        failure.rejection =
            matches!(error.status(), Status::Forbidden | Status::Limit | Status::Refused)
                .then_some(error);
        if failure.logged || now.saturating_sub(failure.since) < OPEN_WARNING_DELAY_NS {
            return;
        }
        failure.logged = true;
        drop(open_failure);
        tracing::warn!(
            session = self.name,
            "{}",
            self.not_open_error(Status::Unavailable).message()
        );
    }

    /// Explains why the session is not open. Returns the cluster's rejection if there was one, and
    /// otherwise an error with the status `fallback`.
    #[cold]
    pub(super) fn not_open_error(&self, fallback: Status) -> Error {
        self.rejection()
            .or_else(|| self.context.engine.link_error().filter(is_refusal))
            .unwrap_or_else(|| Error::new(fallback, self.context.explain_session_not_open()))
    }

    /// Explains why the cluster does not respond, like [`SessionState::not_open_error`].
    /// `last_error` is the caller's own most recent failure.
    pub(super) fn outage_error(&self, fallback: Status, last_error: Option<&Error>) -> Error {
        if self.id().0 == 0 {
            return self.not_open_error(fallback);
        }
        let renewal_error = lock(&self.renewal_error).clone();
        match self.context.engine.link_error().or(renewal_error).or(last_error.cloned()) {
            Some(error) if is_refusal(&error) => error,
            Some(error) => Error::new(fallback, error.message().to_owned()),
            None => {
                Error::new(fallback, "the cluster does not respond; check that it has a quorum")
            }
        }
    }

    /// Returns the error with which the cluster last declined to open or renew the session.
    pub(super) fn rejection(&self) -> Option<Error> {
        if self.id().0 != 0 {
            return lock(&self.renewal_error).clone().filter(is_refusal);
        }
        lock(&self.open_failure).as_ref().and_then(|failure| failure.rejection.clone())
    }

    /// Handles the response to an open or takeover request.
    fn handle_open_response(
        self: &Arc<SessionState>,
        sent: Moment,
        outcome: Outcome,
    ) -> Result<()> {
        let id = match outcome {
            Outcome::Session { id, .. } => id,
            Outcome::TakenOver { id, max_token, .. } => {
                let mut identity = self.identity();
                let keep_locks = identity.takeover.is_some_and(|takeover| takeover.keep_locks);
                identity.inherited = keep_locks.then_some(max_token);
                drop(identity);
                if keep_locks {
                    self.reserve_inherited(sent);
                }
                id
            }
            other => {
                if other == Outcome::Rejected(ledger::Rejection::NoSession) {
                    // The old session is gone, so the next attempt opens a fresh one.
                    self.identity().takeover = None;
                }
                return Err(unexpected(other));
            }
        };
        debug_assert!(self.id().0 == 0, "a session has one ledger session at a time");
        self.identity().takeover = None;
        self.period_start_ns.store(sent.boottime_ns as i64, SeqCst);
        let now = self.context.now();
        self.latency_ns.store(sent.elapsed_ns(now), SeqCst);
        self.grants.renewed(sent, now);
        *lock(&self.renewal_error) = None;
        *lock(&self.open_failure) = None;
        self.renewals_failing.store(false, SeqCst);
        self.has_opened.store(true, SeqCst);
        self.id.store(id.0, SeqCst);
        self.notify(|node| node.session_opened(self));
        if self.closed.load(SeqCst) {
            // The host closed the session while the open request was in flight. The ledger
            // session's ID was not known at that time, so close the ledger session now.
            self.notify(|node| node.session_ended(id));
            self.context.engine.submit_op(id, Op::CloseSession, Box::new(|_| {}));
        }
        // Lock and unlock the mutex, so that a waiter cannot miss the notification between checking
        // the ID and blocking.
        drop(lock(&self.opened_signal.0));
        self.opened_signal.1.notify_all();
        lock(&self.woken_on_open).iter().filter_map(Weak::upgrade).for_each(|wake| wake.raise());
        Ok(())
    }

    /// Returns the signal for a thread that registers under this session. It is raised whenever a
    /// ledger session opens.
    #[cfg(feature = "cluster")]
    pub(crate) fn wake_on_open(&self) -> Arc<WakeSignal> {
        let (wake, mut woken) = (Arc::default(), lock(&self.woken_on_open));
        woken.retain(|wake| wake.strong_count() > 0);
        woken.push(Arc::downgrade(&wake));
        wake
    }

    /// Waits up to `timeout` for the ledger session to open. Returns whether it is open.
    ///
    /// # Errors
    /// [`Status::Forbidden`] or [`Status::Refused`] as soon as the cluster rejects this client.
    pub(super) fn wait_open(&self, timeout: Duration) -> Result<bool> {
        let deadline = Deadline::after(timeout);
        loop {
            let guard = lock(&self.opened_signal.0);
            self.context.check()?;
            if self.id().0 != 0 {
                return Ok(true);
            }
            if let Some(rejection) = self.rejection().filter(|e| e.status() != Status::Limit) {
                return Err(rejection);
            }
            let remaining = deadline.remaining();
            if remaining.is_zero() || self.closed.load(SeqCst) {
                return Ok(false);
            }
            self.opened_signal.1.wait(guard, remaining.min(OPEN_POLL_INTERVAL));
            interrupt::check()?;
        }
    }

    /// Returns whether the session is open and its last renewal received a response.
    pub(crate) fn is_responding(&self) -> bool {
        self.id().0 != 0 && !self.renewals_failing.load(SeqCst)
    }

    /// Handles the termination of ledger session `id`, and reports all its grants as lost.
    pub(in crate::node) fn handle_termination(&self, id: SessionId, reason: LossReason) {
        // Both a ledger event and a rejected renewal can report the termination. Handle it only
        // once.
        if self.id.compare_exchange(id.0, 0, SeqCst, SeqCst).is_err() {
            return;
        }
        self.notify(|node| node.session_ended(id));
        self.in_doubt().clear();
        self.clock_check().clear();
        // Have the keeper open a new ledger session immediately.
        self.renew_now();
        for (index, (key, token)) in self.grants.take_all().into_iter().enumerate() {
            self.notify(|node| node.grant_lost(token));
            self.report_loss(index, id, key, token, reason);
        }
    }

    /// Cancels all pending requests at node shutdown. Each request fails with [`Status::Closed`],
    /// even if the ledger has granted the lock meanwhile.
    pub(in crate::node) fn cancel_all(&self) {
        self.pending().values_mut().for_each(|p| p.cancelled = Some(Status::Closed));
    }

    /// Runs the session's part of a round: reports grants that have expired or soon will, and sends
    /// a renewal if one is due. Returns the time until the next round is due, in ns.
    pub(in crate::node) fn maintain(self: &Arc<SessionState>, now: Moment) -> u64 {
        if self.closed.load(SeqCst) {
            return u64::MAX;
        }
        let id = self.id();
        for (index, alert) in self.grants.take_alerts(now).into_iter().enumerate() {
            match alert {
                GrantAlert::AtRisk { key, token, remaining_ns } => {
                    let remaining = Duration::from_nanos(remaining_ns);
                    self.context.emit(Event::AtRisk { session: id, key, token, remaining });
                }
                GrantAlert::Lost { key, token, clocks_disagree, session_renews } => {
                    self.notify(|node| node.grant_lost(token));
                    let reason = match (clocks_disagree, self.renewals_failing.load(SeqCst)) {
                        (true, _) => LossReason::Clock,
                        (false, true) => LossReason::NodeLost,
                        (false, false) => LossReason::Expired,
                    };
                    self.report_loss(index, id, key.clone(), token, reason);
                    if session_renews || self.context.engine.has_per_grant_deadlines() {
                        // The host no longer uses the grant, but the ledger may still record it.
                        // Release the grant, or further renewals would keep it alive forever.
                        self.release_lost(key, token);
                    }
                }
            }
        }
        if self.is_responding() {
            self.audit_if_due(now);
        }
        let next_wait = Session::new(self.clone()).advance_waits(now);
        let next_wait_ns = u64::try_from(next_wait.as_nanos()).unwrap_or(u64::MAX);
        let next_ns = self.confirm_releases(now).min(self.renew_if_due(now)).min(next_wait_ns);
        next_ns.min(self.quiet_ns(now).max(SLEEP_MAX_NS))
    }

    /// Returns a time for which no grant can be at risk and no watchdog can expire, in ns. Whatever
    /// shortens that time makes the keeper visit the session.
    fn quiet_ns(&self, now: Moment) -> u64 {
        if self.grants.has_manual_grants()
            || self.has_gates.load(SeqCst)
            || self.context.engine.has_per_grant_deadlines()
        {
            return 0;
        }
        let ttl_ns = self.shortest_ttl_ns();
        (holder_ttl(ttl_ns) - ttl_ns / 3).saturating_sub(self.grants.last_renewal().elapsed_ns(now))
    }

    pub(super) fn is_watchdog_expired(&self) -> bool {
        self.observer.upgrade().is_some_and(|node| node.is_watchdog_expired(self.id()))
    }

    /// Returns the time until the next renewal is due, in ns.
    fn renew_if_due(self: &Arc<SessionState>, now: Moment) -> u64 {
        let (id, period) = (self.id(), self.period_ns());
        if id.0 != 0 && self.is_watchdog_expired() {
            // Stop renewing, so that a hung host's locks expire and others can proceed.
            return period;
        }
        let due = (self.period_start_ns.load(SeqCst) + period as i64).max(0) as u64;
        if now.boottime_ns >= due {
            self.renew_session(now);
            return self.period_ns();
        }
        due - now.boottime_ns
    }

    fn renew_session(self: &Arc<SessionState>, sent: Moment) {
        let id = self.id();
        if id.0 == 0 {
            self.period_start_ns.store(sent.boottime_ns as i64, SeqCst);
            self.open_later();
            return;
        }
        let in_flight = self.renewals_in_flight.load(SeqCst);
        if in_flight > 0 {
            // The previous renewal has been pending for a whole period.
            self.renewals_failing.store(true, SeqCst);
        }
        if in_flight >= RENEWALS_IN_FLIGHT_MAX {
            return;
        }
        self.renewals_in_flight.fetch_add(1, SeqCst);
        self.period_start_ns.store(sent.boottime_ns as i64, SeqCst);
        let state = self.clone();
        let done = Box::new(move |outcome: Result<Outcome>| {
            if state.renewals_in_flight.fetch_sub(1, SeqCst) == RENEWALS_IN_FLIGHT_MAX {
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
        let outcome = outcome.and_then(|outcome| match outcome {
            Outcome::Rejected(retry @ ledger::Rejection::ExpiryPending) => Err(retry.into()),
            outcome => Ok(outcome),
        });
        self.renewals_failing.store(outcome.is_err(), SeqCst);
        let error = outcome.as_ref().err().cloned();
        let was_failing = std::mem::replace(&mut *lock(&self.renewal_error), error).is_some();
        match outcome {
            Ok(Outcome::Renewed { clock_ms, .. }) => {
                let now = self.context.now();
                self.latency_ns.store(sent.elapsed_ns(now), SeqCst);
                self.grants.renewed(sent, now);
                self.retry_in_doubt();
                self.void_failed_overwrites();
                let (now, ttl_ns) = (self.context.now(), self.shortest_ttl_ns());
                let verdict = self.clock_check().record_renewal(sent, now, clock_ms, ttl_ns);
                match verdict {
                    ClockVerdict::Agrees => self.notify(|node| node.session_renewed(id)),
                    ClockVerdict::Stepped => {
                        tracing::warn!(session = self.name, "the local clock has stopped briefly");
                        self.notify(|node| node.clock_has_stepped(id));
                        self.renew_now();
                    }
                    ClockVerdict::Slow => {
                        tracing::warn!(
                            session = self.name,
                            "closing gates, because two clocks disagree: the local one is slow or \
                             was stopped, or the Raft leader's is fast; if other nodes log this \
                             too, run `tenure member transfer-leadership NAME`"
                        );
                        self.notify(|node| node.clock_is_slow(id));
                    }
                }
            }
            Ok(Outcome::Rejected(ledger::Rejection::NoSession)) => {
                self.handle_termination(id, LossReason::SessionExpired)
            }
            Ok(other) => {
                tracing::error!(session = self.name, ?other, "unexpected response to a renewal")
            }
            Err(error) => {
                if !was_failing {
                    tracing::warn!(session = self.name, %error, "the renewal failed; retrying");
                }
                self.renew_soon();
            }
        }
    }
}
