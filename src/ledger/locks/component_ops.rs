//! Executes the operations of components and expires their overdue items. Gives the components
//! access to the lock and session tables.

use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::super::command::{Op, Request};
use crate::base::sync::lock;
use crate::base::{FeatureLevel, Key, LedgerTime, SessionId, Token};

use super::super::acl::{Acl, Caller, ClientUsage};
use super::super::component::{
    Component, ComponentContext, LedgerAccess, LockChange, LockHolder, QueryContext,
};
use super::super::components::{ComponentOp, ComponentQuery, ComponentResult, ComponentRunner};
use super::super::decisions::Decision;
use super::super::event::Event;
use super::super::history::{AuditedOp, HistoryEvent, HistoryKind, has_succeeded};
use super::super::outcome::{Outcome, TerminationReason};
use super::super::params::Params;
use super::super::recovery::{Recovery, RecoveryFloors};
use super::super::rejection::Rejection;
use super::super::schedules::{OrchestratorState, schedules_watch_key};
use super::all_stripes::{AllStripes, StripeSet};
use super::budget::{ITEM_COST, TRACKED_CHANGE_ITEMS};
use super::common::{CommonState, OpContext};
use super::session::{SessionLiveness, SessionSlot};

impl LedgerAccess for CommonState {
    fn params(&self) -> &Params {
        &self.params
    }

    fn level(&self) -> FeatureLevel {
        self.level
    }

    fn decide(&self, decision: Decision) {
        if !self.concurrent {
            lock(&self.decisions).push(decision);
        }
    }

    fn is_session_alive(&self, session: SessionId, now: u64) -> bool {
        self.sessions.find(session).is_some_and(|slot| slot.is_alive(now))
    }

    fn has_session_expired(&self, session: SessionId) -> bool {
        let liveness = self.sessions.find(session).map(SessionSlot::liveness);
        matches!(liveness, Some(SessionLiveness::Expired(_)))
    }

    fn session_name(&self, session: SessionId) -> String {
        self.sessions.find(session).map_or_else(String::new, |slot| slot.details().name.clone())
    }

    fn next_token(&self) -> Token {
        Token(self.allocate_tokens(1))
    }

    fn last_issued_token(&self) -> Token {
        Token(self.last_token())
    }

    fn skip_tokens(&self, last: Token) {
        self.raise_last_token(last.0);
    }

    fn unix_ms(&self, now: u64) -> u64 {
        now.wrapping_add(self.wall_offset_ms.load(Relaxed))
    }

    fn session_renewed_at(&self, session: SessionId) -> Option<LedgerTime> {
        match self.sessions.find(session)?.liveness() {
            SessionLiveness::Renewed(at) => Some(LedgerTime::from_millis(at)),
            _ => None,
        }
    }

    fn floors(&self) -> RecoveryFloors {
        self.floors
    }

    fn usages(&self, after: &str) -> Vec<ClientUsage> {
        self.sessions.names().usages(after)
    }

    fn schedules(&self) -> &Mutex<OrchestratorState> {
        &self.components.schedules
    }

    fn acl(&self) -> &Mutex<Acl> {
        &self.components.acl
    }
}

impl OpContext<'_> {
    /// Locks a component's mutex and calls `action` with the component and its context. Then
    /// registers the component's deadline and converts the side effects of `action` into events.
    fn with_component<C: Component + ?Sized, R>(
        &mut self,
        component: &Mutex<C>,
        session: SessionId,
        caller: Option<&Caller>,
        reads: LockReads,
        action: impl FnOnce(&mut C, &mut ComponentContext<'_>) -> R,
    ) -> R {
        let (now, common) = (self.now(), self.common);
        let mut state = lock(component);
        let slot = common.sessions.find_alive(session, now);
        let requester = slot.map(|slot| (session, slot.details().name.clone()));
        let mut cx = ComponentContext {
            now,
            session,
            requester,
            caller,
            lock_check: reads.check,
            lock_holders: reads.holders,
            ledger: common,
            to_wake: Vec::new(),
            lock_effects: Vec::new(),
            changed_topics: Vec::new(),
            history_events: Vec::new(),
        };
        let before = state.watch_revision();
        let result = action(&mut state, &mut cx);
        debug_assert!(
            state.watch_revision() >= before,
            "the revision of a component never decreases"
        );
        if let Some((key, revision)) = state.watch_revision().filter(|now| Some(*now) != before) {
            self.events.extend(common.component_change(key, revision));
            for topic in &cx.changed_topics {
                let key = [key, b"/", topic.as_bytes()].concat();
                self.events.extend(common.component_change(&key, revision));
            }
        }
        if let Some(at) = state.deadline() {
            self.has_earlier_deadline |= common.register_deadline(at);
        }
        // Unlock before `add_to_history`, which locks another component.
        drop(state);
        self.lock_effects.extend(cx.lock_effects);
        cx.history_events.into_iter().for_each(|event| self.add_to_history(event, None));
        let mut to_wake = cx.to_wake;
        // A catalog batch that changes schedules can give them a deadline too.
        if !to_wake.is_empty()
            && let Some(at) = lock(&common.components.schedules).deadline()
        {
            self.has_earlier_deadline |= common.register_deadline(at);
        }
        to_wake.sort_unstable();
        to_wake.dedup();
        for session in to_wake {
            let key = schedules_watch_key((session != SessionId::default()).then_some(session));
            let version = lock(&common.components.schedules).version();
            self.events.extend(common.component_change(key.as_bytes(), version));
        }
        result
    }

    /// Appends an event to the history, under a reserved sequence number or the next one, and
    /// notifies the history's watchers.
    fn add_to_history(&mut self, event: HistoryEvent, seq: Option<u64>) {
        let (now, common) = (self.now(), self.common);
        // The holder of a lock and the worker of a run log these events themselves.
        let is_logged = !matches!(event.kind, HistoryKind::LockLost(_) | HistoryKind::RunFailed);
        let mut history = lock(&common.components.history);
        if let Some(entry) =
            history.add(event, seq, LedgerTime::from_millis(now), common.unix_ms(now))
            && is_logged
        {
            self.events.push(Event::Recorded(Box::new(entry.clone())));
        }
        let watched = history.watch_revision();
        drop(history);
        if let Some((key, revision)) = watched {
            self.events.extend(common.component_change(key, revision));
        }
    }

    /// Notifies a session that it has lost a lock, and records the loss in the history.
    #[cold]
    pub(super) fn report_loss(
        &mut self,
        session: SessionId,
        key: Key,
        token: Token,
        reason: TerminationReason,
    ) {
        // An internal lock means nothing to an operator. A group records its own lease.
        if !key.is_reserved() {
            let event = HistoryEvent {
                holder: Some(self.common.session_name(session)).filter(|name| !name.is_empty()),
                token: Some(token),
                ..HistoryEvent::new(HistoryKind::LockLost(reason), Some(key.clone()))
            };
            self.add_to_history(event, None);
        }
        self.events.push(Event::Lost { session, key, token, reason });
    }

    /// Calls [`Component::remove_session`] on every component.
    pub(super) fn remove_session_from_components(&mut self, session: SessionId) {
        let cost = self.common.session_cost(session);
        self.spend((cost.as_micros() / ITEM_COST.as_micros()) as u32);
        for component in self.common.components.all() {
            self.with_component(component, SessionId(0), None, LockReads::NONE, |state, cx| {
                state.remove_session(session, cx);
            });
        }
    }

    /// Notifies the components that track a reserved lock. Returns whether one of them has changed.
    #[cold]
    pub(super) fn report_lock_change(&mut self, key: &Key, change: LockChange) -> bool {
        let mut has_changed = false;
        for component in self.common.components.all() {
            if lock(component).tracks(key) {
                self.spend(TRACKED_CHANGE_ITEMS);
                self.with_component(component, SessionId(0), None, LockReads::NONE, |state, cx| {
                    let before = state.watch_revision();
                    state.lock_changed(key, change, cx);
                    has_changed |= state.watch_revision() != before;
                });
            }
        }
        has_changed
    }

    /// Notifies the groups and the schedules that the current operation has changed the ACL.
    fn apply_acl(&mut self) {
        let (replication, schedules) =
            (&self.common.components.replication, &self.common.components.schedules);
        let acl = lock(&self.common.components.acl).server_table();
        self.with_component(replication, SessionId(0), None, LockReads::NONE, |replication, cx| {
            replication.apply_acl(&acl, cx);
        });
        self.with_component(schedules, SessionId(0), None, LockReads::NONE, |schedules, cx| {
            schedules.apply_acl(cx);
        });
    }

    /// Calls [`Component::recover`] on every component.
    pub(crate) fn recover_components(&mut self, recovery: Recovery) {
        for component in self.common.components.all() {
            self.with_component(component, SessionId(0), None, LockReads::NONE, |state, cx| {
                state.recover(recovery, cx);
            });
        }
    }

    /// Expires up to one batch of overdue items in each component.
    pub(super) fn expire_components(&mut self) {
        let (now, common) = (self.now(), self.common);
        for component in common.components.all() {
            let deadline = lock(component).deadline();
            if deadline.is_some_and(|at| at <= now) {
                let limit = common.params.expiry_batch_size.max(1);
                self.with_component(component, SessionId(0), None, LockReads::NONE, |state, cx| {
                    state.expire(limit, cx);
                });
            }
        }
    }
}

impl<S: StripeSet> AllStripes<'_, '_, S> {
    /// Applies an administrative operation, and records it unless it is rejected or is a retry.
    #[cold]
    pub(super) fn execute_audited(&mut self, request: &Request, audited: &AuditedOp) -> Outcome {
        let common = self.common();
        let request = request.unwrapped(audited);
        // The other operations are applied whatever their sequence number is.
        let is_retry = matches!(request.op, Op::Component(_) | Op::Client(_))
            && common.sessions.has_seen_seq(request.session, request.seq);
        let event = audited.event(&lock(&common.components.acl));
        let Some(mut event) = event.filter(|_| !is_retry) else {
            return self.execute(&request);
        };
        // The command is listed before its effects, with the state that it found.
        lock(&common.components.replication).add_group_state(&mut event);
        let seq = lock(&common.components.history).next_seq();
        let outcome = self.execute(&request);
        if has_succeeded(outcome) {
            self.cx.add_to_history(event, Some(seq));
        }
        outcome
    }

    /// Applies a component operation. `session` is 0 if the request has no session.
    pub(super) fn execute_component(
        &mut self,
        session: SessionId,
        caller: Option<&Caller>,
        op: &ComponentOp,
    ) -> Outcome {
        let components = &self.common().components;
        let server_acl = || lock(&components.acl).server_table();
        let old_acl = matches!(op, ComponentOp::Acl(_)).then(server_acl);
        let outcome = components
            .run(op, &mut SessionRunner { stripes: self, session, caller })
            .map_or_else(Outcome::Rejected, Outcome::Component);
        if old_acl.is_some_and(|old| old != server_acl()) {
            self.cx.apply_acl();
        }
        outcome
    }
}

/// The lock state that a component operation reads, collected before the operation is applied.
struct LockReads {
    /// See [`ComponentContext::lock_check`].
    check: Result<(), Token>,
    /// See [`ComponentContext::lock_holders`].
    holders: Vec<Option<LockHolder>>,
}

impl LockReads {
    /// For operations that read no locks.
    const NONE: LockReads = LockReads { check: Ok(()), holders: Vec::new() };
}

/// Runs component operations on behalf of one session.
struct SessionRunner<'r, 'a, 'h, S: StripeSet> {
    stripes: &'r mut AllStripes<'a, 'h, S>,
    session: SessionId,
    caller: Option<&'r Caller>,
}

impl<S: StripeSet> ComponentRunner for SessionRunner<'_, '_, '_, S> {
    fn run<C: Component>(
        &mut self,
        component: &Mutex<C>,
        op: &C::Op,
    ) -> Result<C::Outcome, Rejection> {
        let (all, session) = (&mut *self.stripes, self.session);
        let check = match C::required_lock(op) {
            None => Ok(()),
            Some(required) => {
                let (stripe_index, hashed) = all.locate(&required.key);
                all.stripes.stripe(stripe_index).check_holder(
                    &mut all.cx,
                    &hashed,
                    session,
                    required.token,
                )
            }
        };
        let keys = lock(component).locks_read(op);
        let holders = keys.iter().map(|key| {
            let (stripe_index, hashed) = all.locate(key);
            all.stripes.stripe(stripe_index).first_holder(&mut all.cx, &hashed)
        });
        let reads = LockReads { check, holders: holders.collect() };
        all.cx
            .with_component(component, session, self.caller, reads, |state, cx| state.apply(op, cx))
    }
}

impl CommonState {
    /// Returns the sum of [`Component::session_cost`].
    pub(crate) fn session_cost(&self, session: SessionId) -> Duration {
        self.components.all().map(|component| lock(component).session_cost(session)).sum()
    }

    /// Executes a component query. `now` is the ledger clock, in ms.
    pub(crate) fn query_component(&self, query: &ComponentQuery, now: u64) -> ComponentResult {
        self.components.query(query, &QueryContext { now, ledger: self })
    }
}
