//! The ledger's calls of its components. Every call that may change one goes through here.

use crate::base::{Key, LedgerTime, SessionId, Token};

use super::acl::Caller;
use super::budget::{ITEM_COST, TRACKED_CHANGE_ITEMS};
use super::component::{Component, ComponentContext, Peers};
use super::components::{Components, Registered};
use super::context::OpContext;
use super::event::Event;
use super::history::{HistoryEvent, HistoryKind};
use super::locks::{Eligibility, Hooks, LockChange, LockHolder};
use super::outcome::TerminationReason;
use super::recovery::Recovery;
use super::replication::ReplicationState;
use super::schedules::{OrchestratorState, schedules_watch_key};
use super::view::{FirstHolder, HolderChange};

/// The request for which a component is called. The default is for the ledger's own calls.
#[derive(Default)]
pub(super) struct ComponentCall<'a> {
    /// See [`ComponentContext::session`].
    pub(super) session: SessionId,
    /// See [`ComponentContext::caller`].
    pub(super) caller: Option<&'a Caller>,
    /// The error of [`ComponentContext::lock_check`].
    pub(super) failed_lock_check: Option<Token>,
    /// See [`ComponentContext::lock_holders`].
    pub(super) lock_holders: Vec<Option<LockHolder>>,
}

impl OpContext<'_> {
    /// Calls `action` with the component that `select` picks, and with its context. Then registers
    /// the component's deadline and converts the side effects of `action` into events.
    pub(super) fn with_component<C: Component + ?Sized, R>(
        &mut self,
        select: fn(&mut Components) -> (&mut C, Peers<'_>),
        call: ComponentCall<'_>,
        action: impl FnOnce(&mut C, &mut ComponentContext<'_>) -> R,
    ) -> R {
        let requester = self.sessions.find_alive(call.session, self.now);
        let requester = requester.map(|session| (session.id, session.details.name.clone()));
        let (state, peers) = select(self.components);
        let mut cx = ComponentContext {
            now: self.now,
            session: call.session,
            requester,
            caller: call.caller,
            lock_check: call.failed_lock_check.map_or(Ok(()), Err),
            lock_holders: call.lock_holders,
            common: self.common,
            sessions: self.sessions,
            peers,
            to_wake: Vec::new(),
            lock_effects: Vec::new(),
            changed_topics: Vec::new(),
            history_events: Vec::new(),
        };
        let before = state.watch_revision();
        let result = action(state, &mut cx);
        let (after, deadline) = (state.watch_revision(), state.deadline());
        debug_assert!(after >= before, "the revision of a component never decreases");
        let ComponentContext { to_wake, lock_effects, changed_topics, history_events, .. } = cx;
        if let Some((key, revision)) = after.filter(|_| after != before) {
            self.report_revision(key, revision);
            for topic in changed_topics {
                self.report_revision(&[key, b"/", topic.as_bytes()].concat(), revision);
            }
        }
        if let Some(at) = deadline {
            self.common.register_deadline(at);
        }
        self.lock_effects.extend(lock_effects);
        for event in history_events {
            self.add_to_history(event, None);
        }
        self.wake_workers(to_wake);
        result
    }

    fn wake_workers(&mut self, mut sessions: Vec<SessionId>) {
        // A catalog batch that changes schedules can give them a deadline too.
        if !sessions.is_empty()
            && let Some(at) = self.components.schedules.deadline()
        {
            self.common.register_deadline(at);
        }
        sessions.sort_unstable();
        sessions.dedup();
        for session in sessions {
            let key = schedules_watch_key((session != SessionId::default()).then_some(session));
            self.report_revision(key.as_bytes(), self.components.schedules.version());
        }
    }

    /// Notifies the watchers of a component's watch key of its new revision.
    fn report_revision(&mut self, key: &[u8], revision: u64) {
        let Some(watches) = &mut self.watches else { return };
        let Some(key) = Key::new(key).ok().filter(|key| watches.matches_exactly(key)) else {
            return;
        };
        let holder = Some(FirstHolder::of_revision(revision));
        let change = HolderChange { revision: watches.next_revision(), key, holder };
        self.events.push(Event::Changed(Box::new(change)));
    }

    /// Appends an event to the history, under a reserved sequence number or the next one, and
    /// notifies the history's watchers.
    pub(super) fn add_to_history(&mut self, event: HistoryEvent, seq: Option<u64>) {
        // The holder of a lock and the worker of a run log these events themselves.
        let is_logged = !matches!(event.kind, HistoryKind::LockLost(_) | HistoryKind::RunFailed);
        let (now, unix_ms) = (LedgerTime::from_millis(self.now), self.common.unix_ms(self.now));
        if let Some(entry) = self.components.history.add(event, seq, now, unix_ms)
            && is_logged
        {
            self.events.push(Event::Recorded(Box::new(entry.clone())));
        }
        if let Some((key, revision)) = self.components.history.watch_revision() {
            self.report_revision(key, revision);
        }
    }

    /// Notifies the groups and the schedules that the current operation has changed the ACL.
    pub(super) fn apply_acl(&mut self) {
        let acl = self.components.acl.server_table();
        self.with_component(ReplicationState::select, ComponentCall::default(), |state, cx| {
            state.apply_acl(&acl, cx);
        });
        self.with_component(OrchestratorState::select, ComponentCall::default(), |state, cx| {
            state.apply_acl(cx);
        });
    }

    /// Calls [`Component::recover`] on every component.
    pub(super) fn recover_components(&mut self, recovery: Recovery) {
        for &select in Components::SELECTORS {
            self.with_component(select, ComponentCall::default(), |state, cx| {
                state.recover(recovery, cx);
            });
        }
    }

    /// Expires up to one batch of overdue items in each component.
    pub(super) fn expire_components(&mut self) {
        let limit = self.common.params.expiry_batch_size.max(1);
        for &select in Components::SELECTORS {
            if select(self.components).0.deadline().is_some_and(|at| at <= self.now) {
                self.with_component(select, ComponentCall::default(), |state, cx| {
                    state.expire(limit, cx);
                });
            }
        }
    }
}

impl Hooks for OpContext<'_> {
    #[inline(always)]
    fn eligibility(&self, key: &Key, session: SessionId) -> Eligibility {
        self.components.eligibility(key, session)
    }

    fn record_loss(
        &mut self,
        session: SessionId,
        key: &Key,
        token: Token,
        reason: TerminationReason,
    ) {
        // An internal lock means nothing to an operator. A group records its own lease.
        if !key.is_reserved() {
            let event = HistoryEvent {
                holder: self.sessions.name_of(session).map(str::to_owned),
                token: Some(token),
                ..HistoryEvent::new(HistoryKind::LockLost(reason), Some(key.clone()))
            };
            self.add_to_history(event, None);
        }
    }

    fn remove_session_from_components(&mut self, session: SessionId) {
        let cost = self.components.session_cost(session);
        self.spend((cost.as_micros() / ITEM_COST.as_micros()) as u32);
        for &select in Components::SELECTORS {
            self.with_component(select, ComponentCall::default(), |state, cx| {
                state.remove_session(session, cx);
            });
        }
    }

    fn report_lock_change(&mut self, key: &Key, change: LockChange) -> bool {
        let mut has_changed = false;
        for &select in Components::SELECTORS {
            if select(self.components).0.tracks(key) {
                self.spend(TRACKED_CHANGE_ITEMS);
                self.with_component(select, ComponentCall::default(), |state, cx| {
                    let before = state.watch_revision();
                    state.lock_changed(key, change, cx);
                    has_changed |= state.watch_revision() != before;
                });
            }
        }
        has_changed
    }
}
