//! Keeps a late request from undoing a later one.
//!
//! A request that its caller has given up on can still reach the ledger, for example from the
//! socket of a paused member. If it overwrites something ([`Op::overwrites`]), such as the deadline
//! of a grant, it would undo whatever the caller has done since.
//!
//! The ledger applies at most one request with each sequence number. So every overwrite gets a
//! number, which also disarms the copies that retries leave behind. The number of a failed
//! overwrite is *voided* before the next overwrite of the same target is sent: a harmless request
//! uses it up. Whichever of the two arrives second is ignored as a duplicate.
//!
//! Calls that overlap in time may be applied in any order. For renewals, the holder therefore
//! counts on the shortest of their TTLs.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use super::Session;
use super::state::SessionState;
use crate::base::interrupt::receive;
use crate::base::sync::lock;
use crate::base::{Moment, Result, SessionId, Token};
use crate::engine::Completion;
use crate::ledger::{Op, Outcome, Rejection, Request};

/// How often an overwrite gets a new number because the requests of other threads have overtaken
/// it, and pushed its number out of the ledger's window.
const OVERTAKEN_RETRIES: u32 = 3;

/// What an overwrite changes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    Grant(Token),
    /// Anything else. Commands are rare, so they need not be told apart.
    Settings,
}

impl Target {
    fn of(op: &Op) -> Target {
        match op {
            Op::Renew { token, .. } | Op::Annotate { token, .. } => Target::Grant(*token),
            _ => Target::Settings,
        }
    }
}

/// The overwrites of a session that may still be applied.
#[derive(Default)]
pub(super) struct Overwrites {
    /// The ledger session and the sequence number of each failed overwrite that is not yet voided.
    failed: BTreeMap<Target, Vec<(SessionId, u64)>>,
    /// The number of renewals of a grant that are in progress, and the shortest TTL of any renewal
    /// since that number was 0.
    renewals: BTreeMap<Token, (usize, Duration)>,
}

/// A call that renews one grant.
pub(super) struct Renewal<'a> {
    state: &'a SessionState,
    token: Token,
}

impl Renewal<'_> {
    /// Extends the holder's view from `sent`, by the shortest TTL of this renewal and of those that
    /// overlap with it.
    pub(super) fn confirm(&self, sent: Moment) {
        // The mutex keeps a shorter renewal from starting between the two steps.
        let overwrites = lock(&self.state.overwrites);
        let (_, ttl) = overwrites.renewals[&self.token];
        self.state.grants.grant_renewed(self.token, ttl.as_nanos() as u64, sent);
    }
}

impl Drop for Renewal<'_> {
    fn drop(&mut self) {
        if let Entry::Occupied(mut entry) = lock(&self.state.overwrites).renewals.entry(self.token)
        {
            entry.get_mut().0 -= 1;
            if entry.get().0 == 0 {
                entry.remove();
            }
        }
    }
}

impl SessionState {
    /// Registers a renewal. Keep the result until [`Session::overwrite`] has returned, so that a
    /// later renewal finds this one either in progress or failed.
    pub(super) fn begin_renewal(&self, token: Token, ttl: Duration) -> Renewal<'_> {
        let mut overwrites = lock(&self.overwrites);
        let (count, shortest) = overwrites.renewals.entry(token).or_insert((0, ttl));
        (*count, *shortest) = (*count + 1, ttl.min(*shortest));
        Renewal { state: self, token }
    }

    /// Voids the failed overwrites in the background, so that they neither pile up nor take effect
    /// long after their calls.
    pub(super) fn void_failed_overwrites(self: &Arc<Self>) {
        let failed = lock(&self.overwrites).failed.clone();
        for (target, requests) in failed {
            requests.into_iter().for_each(|request| self.void(target, request, Box::new(drop)));
        }
    }

    fn void(self: &Arc<Self>, target: Target, (session, seq): (SessionId, u64), done: Completion) {
        let state = self.clone();
        let on_result = move |result: Result<Outcome>| {
            // Whatever the ledger has answered, it will not apply that number again.
            if result.is_ok()
                && let Entry::Occupied(mut failed) = lock(&state.overwrites).failed.entry(target)
            {
                failed.get_mut().retain(|request| *request != (session, seq));
                if failed.get().is_empty() {
                    failed.remove();
                }
            }
            done(result);
        };
        // The ledger applies no numbered request of a session that has ended.
        if self.id() != session {
            return on_result(Ok(Outcome::Rejected(Rejection::NoSession)));
        }
        let request = Request { session, seq, op: Op::RenewSession };
        self.context.engine.submit(&request, Box::new(on_result));
    }
}

impl Session {
    /// Executes an operation that overwrites something, after all that this session has given up
    /// on.
    ///
    /// # Errors
    /// Those of the engine.
    pub(crate) fn overwrite(&self, session: SessionId, op: impl Into<Op>) -> Result<Outcome> {
        let (op, engine) = (op.into(), &self.context.engine);
        let target = Target::of(&op);
        let failed = lock(&self.state.overwrites).failed.get(&target).cloned();
        for request in failed.unwrap_or_default() {
            let (sender, receiver) = mpsc::sync_channel(1);
            self.state.void(target, request, Box::new(move |result| _ = sender.send(result)));
            receive(&receiver)??;
        }
        let mut request = Request { session, seq: 0, op };
        let is_repeatable = target != Target::Settings || request.is_idempotent();
        let mut retries = if is_repeatable { OVERTAKEN_RETRIES } else { 0 };
        loop {
            request.seq = engine.next_seq(session);
            match engine.execute(&request) {
                Ok(Outcome::Rejected(Rejection::OutcomeEvicted)) if retries > 0 => retries -= 1,
                Err(error) if request.seq != 0 => {
                    let failed = &mut lock(&self.state.overwrites).failed;
                    failed.entry(target).or_default().push((session, request.seq));
                    return Err(error);
                }
                result => return result,
            }
        }
    }

    /// Executes an operation that needs no session, such as an operator's command. One that
    /// overwrites something borrows this session's sequence numbers, if the session is open.
    ///
    /// # Errors
    /// Those of the engine.
    #[cfg(feature = "cluster")]
    pub(crate) fn command(&self, op: impl Into<Op>) -> Result<Outcome> {
        let (op, session) = (op.into(), self.id());
        if op.overwrites() && session.0 != 0 {
            match self.overwrite(session, op.clone())? {
                Outcome::Rejected(Rejection::NoSession) => {}
                outcome => return Ok(outcome),
            }
        }
        self.context.engine.execute(&Request { session: SessionId(0), seq: 0, op })
    }
}
