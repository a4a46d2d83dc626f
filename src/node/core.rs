//! The node's registry of sessions and gates, and the routing of engine events to them.
//!
//! A session has two identifiers. Its *serial number* is local to the node and never changes. Its
//! *session ID* comes from the ledger, and changes when the session expires and is reopened.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock, Weak};
use std::time::Duration;

#[cfg(feature = "cluster")]
use super::change_check;
use super::clocks::{ClockCounters, ClockMonitor};
use super::context::NodeContext;
use super::event::{Event, LossReason};
use super::gate::GateRegistry;
use super::keeper::SessionTimers;
#[cfg(feature = "cluster")]
use super::peers::NodePeers;
#[cfg(feature = "cluster")]
use super::reports::node_report;
#[cfg(feature = "cluster")]
use super::rpc::{self, NodeCall};
use super::session::{Session, SessionObserver, SessionState, Takeover};
use super::wake::WakeSignal;
use crate::base::sync::lock;
use crate::base::{Error, Key, LocalTime, Moment, Result, SessionId, Status, Token};
#[cfg(feature = "cluster")]
use crate::engine::CallOrigin;
use crate::engine::{EventSink, LocalRead};
use crate::gate::DenialReason;
use crate::ledger::{self, GrantId, GrantStatus, PAGE_MAX, Query, QueryResult, limit_to_usize};

/// State shared by all handles of a node.
pub(crate) struct NodeCore {
    pub(super) context: Arc<NodeContext>,
    pub(crate) gates: Arc<GateRegistry>,
    clock_monitor: Mutex<ClockMonitor>,
    pub(super) clock_counters: ClockCounters,
    /// The node's gossip component. Unset if gossip is disabled.
    #[cfg(feature = "cluster")]
    pub(crate) peers: OnceLock<Arc<NodePeers>>,
    /// Sessions that are currently open in the ledger, by session ID.
    open_sessions: RwLock<HashMap<u64, Arc<SessionState>>>,
    /// All sessions that the keeper maintains, open in the ledger or not, by serial number.
    all_sessions: RwLock<BTreeMap<u64, Arc<SessionState>>>,
    last_serial: AtomicU64,
    /// Set when the engine has skipped events, which may include lost grants. The keeper clears the
    /// flag and checks each grant against the ledger.
    pub(super) missed_events: AtomicBool,
    pub(super) session_timers: Mutex<SessionTimers>,
}

impl NodeCore {
    pub(super) fn new(context: NodeContext, monitor: ClockMonitor) -> NodeCore {
        NodeCore {
            context: Arc::new(context),
            gates: Arc::new(GateRegistry::new(monitor.restored)),
            clock_counters: ClockCounters {
                detects_clones: monitor.detects_clones.into(),
                ..ClockCounters::default()
            },
            clock_monitor: Mutex::new(monitor),
            #[cfg(feature = "cluster")]
            peers: OnceLock::new(),
            open_sessions: RwLock::default(),
            all_sessions: RwLock::default(),
            last_serial: AtomicU64::new(0),
            missed_events: AtomicBool::new(false),
            session_timers: Mutex::default(),
        }
    }

    pub(super) fn clock_monitor(&self) -> MutexGuard<'_, ClockMonitor> {
        // Mutex poisoning is harmless: no update leaves the data inconsistent.
        lock(&self.clock_monitor)
    }

    /// Opens the node's default session. `takeover` identifies the previous process's session,
    /// which is taken over if it is still alive. In a cluster, the keeper opens the session later,
    /// once a quorum is reachable.
    pub(super) fn open_default_session(
        self: &Arc<Self>,
        ttl_ms: u32,
        takeover: Option<Takeover>,
    ) -> Result<Session> {
        let name = self.context.id.as_str().to_owned();
        if self.context.engine.needs_quorum() {
            return Ok(self.register_session(self.new_session(name, ttl_ms, takeover)));
        }
        match self.open_session(name.clone(), ttl_ms, takeover) {
            // The old session is gone, so there is nothing to take over.
            Err(e) if takeover.is_some() && e.status() == Status::Expired => {
                self.open_session(name, ttl_ms, None)
            }
            opened => opened,
        }
    }

    /// Opens a session. If `takeover` is given, the new session replaces the session that
    /// `takeover` identifies.
    pub(super) fn open_session(
        self: &Arc<Self>,
        name: String,
        ttl_ms: u32,
        takeover: Option<Takeover>,
    ) -> Result<Session> {
        let state = self.new_session(name, ttl_ms, takeover);
        match state.open(takeover) {
            // An outage must not keep the host from starting. The keeper retries.
            Err(error) if takeover.is_none() && error.status() == Status::Unavailable => {}
            opened => opened?,
        }
        Ok(self.register_session(state))
    }

    fn new_session(
        self: &Arc<Self>,
        name: String,
        ttl_ms: u32,
        takeover: Option<Takeover>,
    ) -> Arc<SessionState> {
        let observer: Weak<NodeCore> = Arc::downgrade(self);
        let serial = self.last_serial.fetch_add(1, Relaxed);
        Arc::new(SessionState::new(&self.context, observer, serial, name, ttl_ms, takeover))
    }

    /// Registers a session with the keeper for renewal.
    fn register_session(&self, state: Arc<SessionState>) -> Session {
        self.all_sessions
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(state.serial, state.clone());
        state.wake_keeper();
        Session::new(state)
    }

    pub(super) fn session_list(&self) -> Vec<Arc<SessionState>> {
        self.all_sessions.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }

    pub(super) fn session_by_serial(&self, serial: u64) -> Option<Arc<SessionState>> {
        self.all_sessions.read().unwrap_or_else(PoisonError::into_inner).get(&serial).cloned()
    }

    fn session(&self, id: SessionId) -> Option<Arc<SessionState>> {
        self.open_sessions.read().unwrap_or_else(PoisonError::into_inner).get(&id.0).cloned()
    }

    /// Poisons the node, so that every call except status and close fails. Closes the gates first,
    /// and notifies the host exactly once.
    pub(super) fn poison(&self, reason: &str) {
        if !self.context.begin_poison(reason) {
            return;
        }
        for gate in self.gates.iter() {
            gate.poison();
        }
        tracing::error!(node = %self.context.id, reason, "the node is poisoned");
        self.end_waits();
        for state in self.session_list() {
            state.handle_termination(state.id(), LossReason::Poisoned);
        }
        self.context.emit(Event::Poisoned { message: reason.to_owned() });
    }

    /// Fails the waits for locks of a node that is closing or poisoned.
    pub(super) fn end_waits(&self) {
        self.session_list().iter().for_each(SessionState::end_waits);
    }

    /// Checks each grant against this node's copy of the ledger and reports the grants that are
    /// lost. A member that installs a snapshot skips log entries, and so misses any grant losses
    /// that those entries caused.
    pub(super) fn verify_grants(&self) {
        for state in self.session_list() {
            let session = state.id();
            let grants = state.grants.list();
            for page in grants.chunks(limit_to_usize(PAGE_MAX)) {
                let id = |(key, token): &(Key, Token)| GrantId {
                    session,
                    key: key.clone(),
                    token: *token,
                };
                let query = Query::Grants(page.iter().map(id).collect());
                let Ok(LocalRead { value: QueryResult::Grants(statuses), .. }) =
                    self.context.engine.query_local(&query)
                else {
                    return;
                };
                for ((key, token), status) in page.iter().zip(statuses) {
                    let is_lost = matches!(status, GrantStatus::Revoked | GrantStatus::Ended);
                    if is_lost && state.grants.any_ttl_ns(*token).is_some() {
                        self.grant_lost_in_ledger(session, key.clone(), *token, LossReason::Forced);
                    }
                }
            }
        }
    }

    /// Records that the renewal of one grant, sent at `sent`, has been acknowledged.
    fn grant_renewed(&self, session: SessionId, token: Token, ttl_ns: u64, sent: Moment) {
        let Some(state) = self.session(session) else { return };
        state.grants.grant_renewed(token, ttl_ns, sent);
        self.gates.lease_renewed(token);
    }

    fn grant_lost_in_ledger(&self, session: SessionId, key: Key, token: Token, reason: LossReason) {
        let session_state = self.session(session);
        // Record the loss in the session's grant table first. A gate that is concurrently receiving
        // this lease checks that table, and so sees the loss. The session may already have reported
        // the loss when the grant's local deadline passed. In that case, do not notify the host
        // again.
        let unnotified = session_state.filter(|s| s.record_ledger_loss(token, reason));
        if matches!(reason, LossReason::Forced | LossReason::Revoked) {
            // If the grant is a gate's lease, close the gate and release the lease. After a forced
            // release or revocation, the ledger grants that lease again only once the holder has
            // released it or it has expired.
            self.gates.close_and_release(token);
        }
        self.gates.lease_lost(token);
        if let Some(state) = unnotified {
            state.announce_loss(0, session, key, token, reason);
        }
    }
}

impl SessionObserver for NodeCore {
    fn session_opened(&self, id: SessionId, session: &Arc<SessionState>) {
        self.open_sessions
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(id.0, session.clone());
    }

    fn session_ended(&self, id: SessionId) {
        self.open_sessions.write().unwrap_or_else(PoisonError::into_inner).remove(&id.0);
    }

    fn session_closed(&self, session: &Arc<SessionState>) {
        self.session_ended(session.id());
        self.all_sessions.write().unwrap_or_else(PoisonError::into_inner).remove(&session.serial);
    }

    fn session_renewed(&self, session: SessionId) {
        if !self.context.engine.has_per_grant_deadlines() {
            self.gates.session_renewed(session);
        }
    }

    fn clock_is_slow(&self, session: SessionId) {
        self.clock_counters.anomalies.fetch_add(1, Relaxed);
        self.gates.invalidate_leases(DenialReason::Clock, Some(session));
    }

    fn clock_has_stepped(&self, session: SessionId) {
        self.gates.clock_has_stepped(session);
    }

    fn grant_lost(&self, token: Token) {
        self.gates.lease_lost(token);
    }

    fn is_gate_lease(&self, token: Token) -> bool {
        self.gates.is_lease(token)
    }

    fn release_gate_lease(&self, token: Token) {
        self.gates.close_and_release(token);
    }

    fn is_watchdog_expired(&self, session: SessionId) -> bool {
        self.gates.is_watchdog_expired(session)
    }

    fn poison_node(&self, reason: &str) {
        self.poison(reason);
    }
}

/// Receives engine events for a node. The engine is created before the node, so `connect` attaches
/// the sink to the node later.
#[derive(Default)]
pub(super) struct NodeEventSink {
    core: OnceLock<Weak<NodeCore>>,
    wake: OnceLock<Arc<WakeSignal>>,
    /// Cluster changes received before the sink was connected.
    early_changes: Mutex<Vec<String>>,
    /// When the sink was connected.
    connected_at: OnceLock<LocalTime>,
}

impl NodeEventSink {
    pub(super) fn new(wake: Arc<WakeSignal>) -> NodeEventSink {
        let sink = NodeEventSink::default();
        let _ = sink.wake.set(wake);
        sink
    }

    pub(super) fn connect(&self, core: &Arc<NodeCore>) {
        let mut early = lock(&self.early_changes);
        let _ = self.connected_at.set(LocalTime::now(&*core.context.clock));
        let _ = self.core.set(Arc::downgrade(core));
        early.drain(..).for_each(|change| core.context.record_cluster_change(&change));
    }
}

impl EventSink for NodeEventSink {
    fn event(&self, event: ledger::Event) {
        // Until the sink is connected, events can only concern sessions of earlier processes.
        let Some(core) = self.core.get().and_then(Weak::upgrade) else { return };
        match event {
            ledger::Event::Lost { session, key, token, reason } => {
                core.grant_lost_in_ledger(session, key, token, reason.into())
            }
            ledger::Event::SessionEnded { session, reason } => {
                if let Some(state) = core.session(session) {
                    state.handle_termination(session, reason.into());
                }
            }
            ledger::Event::Recorded(entry) => {
                let clock = &*core.context.clock;
                let age_ms = (clock.realtime_ns() / 1_000_000).saturating_sub(entry.unix_ms);
                let uptime = self.connected_at.get().map(|at| LocalTime::now(clock) - *at);
                // A member that starts applies old entries again, and has logged those before.
                if Some(Duration::from_millis(age_ms)) <= uptime {
                    super::reports::ledger_event_text::log(&entry);
                }
            }
            // A local request receives these outcomes through its own completion callback.
            ledger::Event::Granted { .. } | ledger::Event::WaitEnded { .. } => {}
            ledger::Event::RevokeRequested { session, key, token, by, reason, force_after_ms } => {
                // Every member receives this event, but only the holder's node notifies its host.
                if core.session(session).is_some() {
                    let force_after = force_after_ms.map(Duration::from_millis);
                    core.context.emit(Event::RevokeRequested {
                        session,
                        key,
                        token,
                        by,
                        reason,
                        force_after,
                    });
                }
            }
            // The engine delivers change events directly to the watches.
            ledger::Event::Changed(_) => {}
        }
    }

    fn renewed(&self, session: SessionId, token: Token, ttl_ms: u32, sent: Moment) {
        if let Some(core) = self.core.get().and_then(Weak::upgrade) {
            core.grant_renewed(session, token, u64::from(ttl_ms) * 1_000_000, sent);
        }
    }

    fn missed_events(&self) {
        if let Some(core) = self.core.get().and_then(Weak::upgrade) {
            core.missed_events.store(true, Relaxed);
            core.context.wake.raise();
        }
    }

    fn needs_events(&self) -> bool {
        let core = self.core.get().and_then(Weak::upgrade);
        core.is_none_or(|core| {
            core.gates.iter().next().is_some()
                || core.context.subsystems.any_open()
                || core.context.delivery.has_listeners()
        })
    }

    #[cfg(feature = "cluster")]
    fn disconnected(&self, process: &str) {
        if let Some(core) = self.core.get().and_then(Weak::upgrade)
            && let Some(peers) = core.peers.get()
        {
            peers.probe(process);
        }
    }

    fn cluster_changed(&self, change: &str) {
        let mut early = lock(&self.early_changes);
        match self.core.get() {
            None => early.push(change.to_owned()),
            Some(core) => {
                if let Some(core) = core.upgrade() {
                    core.context.record_cluster_change(change);
                }
            }
        }
    }

    fn stopped(&self, cause: &Error) {
        // If the sink is not connected yet, opening the node fails anyway.
        if let Some(core) = self.core.get().and_then(Weak::upgrade) {
            core.poison(cause.message());
        }
    }

    #[cfg(feature = "cluster")]
    fn handle_call(&self, origin: &CallOrigin, payload: &[u8]) -> Result<Vec<u8>> {
        let starting = || Error::new(Status::Unavailable, "the node is starting");
        let core = self.core.get().and_then(Weak::upgrade).ok_or_else(starting)?;
        match rpc::decode(payload)? {
            NodeCall::Report => node_report::handle_call(&core, origin),
            NodeCall::Processes(sessions) => {
                super::reports::processes::handle_call(&core.context, origin, &sessions)
            }
            NodeCall::CheckChange { change, timeout_ms } => {
                let timeout = Duration::from_millis(timeout_ms);
                change_check::handle_check(&core.context, origin, &change, timeout)
            }
        }
    }

    fn earlier_deadline(&self) {
        if let Some(wake) = self.wake.get() {
            wake.raise();
        }
    }
}
