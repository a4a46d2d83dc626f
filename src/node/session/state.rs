//! Node-local state of a session: its [`Holder`] behind one mutex, and its [`Grants`].
//!
//! A method locks the holder, gives it one input, unlocks it, and then performs the effects (see
//! `effects`). The mutex joins the host's threads with the keeper, so nothing under it makes a
//! system call, wakes a thread or runs a callback.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use super::grants::Grants;
use super::holder::{
    Effect, Holder, Published, Settings, Step, Takeover, Visit, period_ns, session_closed,
    shortest_ttl_ns,
};
use crate::base::clock::{NS_PER_MS, holder_ttl};
use crate::base::completion::exactly_once;
use crate::base::sync::{Condvar, lock};
use crate::base::{Error, Moment, Result, SessionId, Status, Token, interrupt};
use crate::engine::Completion;
use crate::ledger::Op;
use crate::node::context::NodeContext;
use crate::node::event::LossReason;
use crate::node::keeper::SLEEP_MAX_NS;
use crate::node::wake::{Deadline, WakeSignal};

/// Poll interval while waiting for a session ID. Each poll checks that the node is still running.
const OPEN_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Notifies the rest of the node of session changes.
pub(in crate::node) trait SessionObserver: Send + Sync {
    /// The ledger session `id` was opened. Its events must now be routed to `session`.
    fn session_opened(&self, id: SessionId, session: &Arc<SessionState>);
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
    guarded: Mutex<Guarded>,
    /// Notified when a ledger session has opened.
    opened: Condvar,
    published: Published,
    pub(in crate::node) grants: Grants,
    /// Set once a gate has requested a lease in this session.
    pub(super) has_gates: AtomicBool,
    /// Set while an orchestrator uses this session.
    pub(crate) has_orchestrator: AtomicBool,
    /// Set while a catalog host uses this session.
    pub(crate) has_catalog: AtomicBool,
}

struct Guarded {
    holder: Holder<Completion>,
    /// See [`SessionState::wake_on_open`].
    woken_on_open: Vec<Weak<WakeSignal>>,
    /// See [`SessionState::adopted`].
    #[cfg(feature = "cluster")]
    adopted: Option<(SessionId, Token)>,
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
        let settings = Settings {
            name: name.clone(),
            ttl_ms,
            request_timeout: context.request_timeout(),
            outcome_may_be_unknown: context.engine.outcome_may_be_unknown(),
            has_per_grant_deadlines: context.engine.has_per_grant_deadlines(),
        };
        let session_ttl_ns =
            if settings.has_per_grant_deadlines { u64::MAX } else { u64::from(ttl_ms) * NS_PER_MS };
        let shared = context.clone();
        // The keeper's next round is soon enough, so it is not woken.
        let on_manual_grant = Box::new(move || _ = lock(&shared.urgent_sessions).insert(serial));
        SessionState {
            context: context.clone(),
            observer,
            serial,
            name,
            ttl_ms,
            guarded: Mutex::new(Guarded {
                holder: Holder::new(settings, takeover, context.nonce() as u64),
                woken_on_open: Vec::new(),
                #[cfg(feature = "cluster")]
                adopted: None,
            }),
            opened: Condvar::default(),
            published: Published::default(),
            grants: Grants::new(session_ttl_ns, on_manual_grant),
            has_gates: AtomicBool::new(false),
            has_orchestrator: AtomicBool::new(false),
            has_catalog: AtomicBool::new(false),
        }
    }

    /// Gives the holder one input, and performs the effects.
    pub(super) fn step<R>(
        self: &Arc<Self>,
        input: impl FnOnce(&mut Holder<Completion>, &mut Step<Completion>) -> R,
    ) -> R {
        let (result, effects) = self.apply(self.context.now(), input);
        self.perform(effects);
        result
    }

    /// Gives the holder one input, and returns the effects.
    pub(super) fn apply<R>(
        &self,
        now: Moment,
        input: impl FnOnce(&mut Holder<Completion>, &mut Step<Completion>) -> R,
    ) -> (R, Vec<Effect<Completion>>) {
        let mut step = Step {
            now,
            grants: &self.grants,
            published: &self.published,
            has_orchestrator: self.has_orchestrator.load(SeqCst),
            effects: Vec::new(),
        };
        let holder = &mut lock(&self.guarded).holder;
        let result = input(holder, &mut step);
        holder.finish(&mut step);
        (result, step.effects)
    }

    pub(super) fn inspect<R>(&self, read: impl FnOnce(&Holder<Completion>) -> R) -> R {
        read(&lock(&self.guarded).holder)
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

    pub(in crate::node) fn id(&self) -> SessionId {
        SessionId(self.published.id.load(SeqCst))
    }

    #[inline]
    pub(super) fn is_closed(&self) -> bool {
        self.published.is_closed.load(SeqCst)
    }

    /// Returns whether the session is open and its last renewal received a response.
    pub(crate) fn is_responding(&self) -> bool {
        self.published.is_responding.load(SeqCst)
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

    /// Returns the interval between renewals.
    pub(super) fn period_ns(&self) -> u64 {
        period_ns(self.ttl_ms, &self.grants)
    }

    /// Returns the latency of the last successful request that opened or renewed the session.
    pub(crate) fn latency(&self) -> Duration {
        self.inspect(Holder::latency)
    }

    /// Returns false for a few renewals after the local clock was found slow against the ledger
    /// clock. Gates do not campaign during that time.
    pub(crate) fn clock_trusted(&self) -> bool {
        self.inspect(Holder::is_clock_trusted)
    }

    /// Returns the ledger session, and the token of its latest attempt of a run that an
    /// orchestrator has adopted. A later orchestrator must not start those attempts again.
    #[cfg(feature = "cluster")]
    pub(crate) fn adopted(&self) -> Option<(SessionId, Token)> {
        lock(&self.guarded).adopted
    }

    #[cfg(feature = "cluster")]
    pub(crate) fn set_adopted(&self, adopted: Option<(SessionId, Token)>) {
        lock(&self.guarded).adopted = adopted;
    }

    /// Makes the next renewal due immediately.
    pub(in crate::node) fn renew_now(self: &Arc<Self>) {
        self.step(|holder, _| holder.renew_now());
    }

    /// Makes the keeper visit this session immediately.
    pub(in crate::node) fn wake_keeper(&self) {
        lock(&self.context.urgent_sessions).insert(self.serial);
        self.context.wake.raise();
    }

    /// Sends a gate's request once, behind the gate's earlier ones.
    pub(in crate::node) fn submit_for_gate(
        self: &Arc<Self>,
        session: SessionId,
        op: Op,
        done: Completion,
    ) {
        self.step(|holder, step| holder.submit_for_gate(step, session, op, exactly_once(done)));
    }

    /// Submits a deregistration, retrying until the ledger responds or the session ends. Otherwise
    /// the ledger would wait for a closed catalog host, or assign runs to a closed orchestrator.
    /// `first_result` receives the result of the first attempt.
    #[cfg(feature = "cluster")]
    pub(crate) fn deregister(
        self: &Arc<Self>,
        session: SessionId,
        op: Op,
        first_result: Completion,
    ) {
        let caller = Some(exactly_once(first_result));
        self.step(|holder, step| holder.clean_up(step, session, op, caller));
    }

    /// Ends a grant that the ledger has reported as lost. Returns whether the loss is news, which
    /// the caller must then announce.
    pub(in crate::node) fn record_ledger_loss(&self, token: Token, reason: LossReason) -> bool {
        lock(&self.guarded).holder.record_ledger_loss(&self.grants, token, reason)
    }

    /// Handles the end of the ledger session `id`, and reports all its grants as lost.
    pub(in crate::node) fn handle_termination(self: &Arc<Self>, id: SessionId, reason: LossReason) {
        self.step(|holder, step| holder.end(step, id, reason));
    }

    /// Fails all present and future waits for locks, because the node is closing or poisoned.
    pub(in crate::node) fn end_waits(self: &Arc<Self>) {
        let error = self.context.check().err().unwrap_or_else(session_closed);
        self.step(|holder, step| holder.refuse(step, &error));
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
        let renewal_error = self.inspect(Holder::renewal_error);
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
        self.inspect(Holder::rejection)
    }

    /// Returns the signal for a thread that registers under this session. It is raised whenever a
    /// ledger session opens.
    #[cfg(feature = "cluster")]
    pub(crate) fn wake_on_open(&self) -> Arc<WakeSignal> {
        let (wake, woken) = (Arc::default(), &mut lock(&self.guarded).woken_on_open);
        woken.retain(|wake| wake.strong_count() > 0);
        woken.push(Arc::downgrade(&wake));
        wake
    }

    /// Wakes the threads that wait for a ledger session.
    pub(super) fn announce_open(&self) {
        self.opened.notify_all();
        let woken = lock(&self.guarded).woken_on_open.clone();
        woken.iter().filter_map(Weak::upgrade).for_each(|wake| wake.raise());
    }

    /// Waits up to `timeout` for the ledger session to open. Returns whether it is open.
    ///
    /// # Errors
    /// [`Status::Forbidden`] or [`Status::Refused`] as soon as the cluster rejects this client.
    pub(super) fn wait_open(&self, timeout: Duration) -> Result<bool> {
        let deadline = Deadline::after(timeout);
        loop {
            self.context.check()?;
            let remaining = deadline.remaining();
            let guarded = lock(&self.guarded);
            if self.id().0 != 0 {
                return Ok(true);
            }
            if let Some(error) = guarded.holder.rejection().filter(|e| e.status() != Status::Limit)
            {
                return Err(error);
            }
            if remaining.is_zero() || self.is_closed() {
                return Ok(false);
            }
            self.opened.wait(guarded, remaining.min(OPEN_POLL_INTERVAL));
            interrupt::check()?;
        }
    }

    /// Runs the session's part of the keeper's round. Returns the time until the next visit, in ns.
    pub(in crate::node) fn maintain(self: &Arc<Self>, now: Moment) -> u64 {
        let is_watchdog_expired = self.is_watchdog_expired();
        let visit = Visit {
            is_link_down: self.context.engine.link_error().is_some(),
            is_watchdog_expired,
            return_within_ns: match is_watchdog_expired {
                true => self.period_ns().min(SLEEP_MAX_NS),
                false => self.quiet_ns(now).max(SLEEP_MAX_NS),
            },
        };
        let (delay_ns, effects) = self.apply(now, |holder, step| holder.visit(step, visit));
        self.perform(effects);
        delay_ns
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
        let ttl_ns = shortest_ttl_ns(self.ttl_ms, &self.grants);
        (holder_ttl(ttl_ns) - ttl_ns / 3).saturating_sub(self.grants.last_renewal().elapsed_ns(now))
    }

    pub(super) fn is_watchdog_expired(&self) -> bool {
        self.observer.upgrade().is_some_and(|node| node.is_watchdog_expired(self.id()))
    }
}
