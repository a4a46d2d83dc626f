//! [`OpContext`]: what an operation can reach besides the lock table, and the side effects that it
//! has collected.

use crate::base::{Key, SessionId, Token};

use super::common::CommonState;
use super::components::Components;
use super::event::Event;
use super::locks::{Hooks, LockEffect};
use super::outcome::TerminationReason;
use super::sessions::Sessions;
use super::watch_registry::WatchRegistry;

/// The context of the operations of one log entry.
pub(super) struct OpContext<'a> {
    /// The ledger time, in ms.
    pub(super) now: u64,
    pub(super) common: &'a mut CommonState,
    pub(super) sessions: &'a mut Sessions,
    /// The lock table reaches these only through [`Hooks`].
    pub(super) components: &'a mut Components,
    /// `None` if nothing is watched.
    pub(super) watches: Option<&'a mut WatchRegistry>,
    pub(super) events: &'a mut Vec<Event>,
    /// Multi-key requests to process, by first ticket. Each request is at the head of the wait
    /// queue of one of its keys. Either that key is now available to the request, or the request
    /// must be aborted.
    pub(super) ready: Vec<u64>,
    /// Changes to locks that components have requested.
    pub(super) lock_effects: Vec<LockEffect>,
    /// How many more grants and waiters the operation may create or remove on behalf of other
    /// requests. See the `budget` module.
    pub(super) budget: u32,
}

impl OpContext<'_> {
    pub(super) fn reset_budget(&mut self) {
        self.budget = self.common.params.expiry_batch_size.max(1);
    }

    pub(super) fn spend(&mut self, items: u32) {
        self.budget = self.budget.saturating_sub(items);
    }

    /// Notifies a session that it has lost a lock, and records the loss in the history.
    pub(super) fn report_loss(
        &mut self,
        session: SessionId,
        key: Key,
        token: Token,
        reason: TerminationReason,
    ) {
        self.record_loss(session, &key, token, reason);
        self.events.push(Event::Lost { session, key, token, reason });
    }
}
