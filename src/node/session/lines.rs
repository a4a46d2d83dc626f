//! *Lines*: a session's exclusive waits for one key queue here, and only the first is in the
//! ledger's queue.
//!
//! A process may have thousands of tasks that want one lock. The ledger limits the waiters of a key
//! and of a client, and a process that filled the queue would make every other one wait for all of
//! its tasks. With lines, sessions take turns, and each serves its own waits in order.
//!
//! A line's turn passes on only when the ledger has ended the previous attempt, not when its caller
//! gives up. A thousand cancellations in a row therefore send one request, not a thousand.

use std::collections::{BTreeMap, BTreeSet};

use super::acquire::AcquireId;
use super::waits::Attempt;
use crate::base::{Key, SessionId};

#[derive(Default)]
pub(super) struct Lines(BTreeMap<Key, Line>);

#[derive(Default)]
struct Line {
    /// IDs increase, so the oldest wait is the first.
    waits: BTreeSet<AcquireId>,
    /// The attempt that the ledger has yet to end. Its wait may have left.
    attempt: Option<Attempt>,
}

impl Lines {
    pub(super) fn join(&mut self, key: &Key, id: AcquireId) {
        self.0.entry(key.clone()).or_default().waits.insert(id);
    }

    pub(super) fn leave(&mut self, key: &Key, id: AcquireId) {
        self.change(key, |line| _ = line.waits.remove(&id));
    }

    pub(super) fn start_attempt(&mut self, key: &Key, attempt: Attempt) {
        self.change(key, |line| line.attempt = Some(attempt));
    }

    pub(super) fn finish_attempt(&mut self, key: &Key, attempt: Attempt) {
        self.change(key, |line| _ = line.attempt.take_if(|own| *own == attempt));
    }

    pub(super) fn first(&self, key: &Key) -> Option<AcquireId> {
        self.0.get(key)?.waits.first().copied()
    }

    /// Returns the wait that may make an attempt in `session`. An attempt of an earlier ledger
    /// session has left the ledger's queue with that session.
    pub(super) fn turn(&self, key: &Key, session: SessionId) -> Option<AcquireId> {
        let is_free = self.0.get(key)?.attempt.is_none_or(|attempt| attempt.session != session);
        self.first(key).filter(|_| is_free)
    }

    fn change(&mut self, key: &Key, change: impl FnOnce(&mut Line)) {
        let Some(line) = self.0.get_mut(key) else { return };
        change(line);
        if line.waits.is_empty() && line.attempt.is_none() {
            self.0.remove(key);
        }
    }
}
