//! [`Component`]: a part of the replicated state with operations, queries and deadlines of its
//! own.
//!
//! A component lives behind a mutex of its own, beside the sessions and locks, and sees the rest of
//! the ledger through a context. Its operations arrive through the log like all others. It is
//! registered in [`super::components`] and nowhere else: engines, the wire protocol and snapshots
//! carry every component in the same way.

use std::sync::Mutex;

use crate::base::{FeatureLevel, Key, Result, SessionId, Token};

use super::history::HistoryEvent;
use super::offices::GranterLock;
use super::params::Params;
use super::refusal::Refusal;
use super::rights::ClientUsage;
use super::schedules::OrchestratorState;

/// A part of the replicated state. All results depend only on the state, the operation and the
/// context, so that every replica comes to the same state.
///
/// Items with `where Self: Sized` are left out of `dyn Component`, by which the ledger reaches all
/// components alike.
pub trait Component: Send {
    /// An operation that changes the state.
    type Op
    where
        Self: Sized;
    /// Answer to an operation.
    type Outcome
    where
        Self: Sized;
    /// A question about the state.
    type Query
    where
        Self: Sized;
    /// Answer to a question.
    type QueryResult
    where
        Self: Sized;
    /// One part of the state in a snapshot.
    type Image
    where
        Self: Sized;

    /// Checks the bounds of an operation before it goes into the log, whatever the state.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`] with the name of the field.
    fn check(op: &Self::Op) -> Result<()>
    where
        Self: Sized;

    /// Returns whether a second application leaves the same state and gives the same answer.
    fn may_repeat(op: &Self::Op) -> bool
    where
        Self: Sized;

    /// Returns whether an operation makes the state grow. Such operations are refused while disk
    /// space is short.
    fn is_new_work(_op: &Self::Op) -> bool
    where
        Self: Sized,
    {
        true
    }

    /// Returns the level of the release that added an operation. A cluster proposes the operation
    /// once all members have this level.
    fn since(_op: &Self::Op) -> FeatureLevel
    where
        Self: Sized,
    {
        FeatureLevel::FIRST
    }

    /// Returns the lock that the asking session has to hold for an operation. The context says
    /// whether it does.
    fn required_lock(_op: &Self::Op) -> Option<&GranterLock>
    where
        Self: Sized,
    {
        None
    }

    /// Returns further locks whose holders an operation needs to know. The context has them, in
    /// this order.
    fn locks_read(&self, _op: &Self::Op) -> Vec<Key>
    where
        Self: Sized,
    {
        Vec::new()
    }

    /// Applies an operation.
    ///
    /// # Errors
    /// The refusal of an operation that has changed nothing.
    fn apply(
        &mut self,
        op: &Self::Op,
        cx: &mut ComponentContext<'_>,
    ) -> std::result::Result<Self::Outcome, Refusal>
    where
        Self: Sized;

    /// Answers a question. Changes nothing.
    fn query(&self, query: &Self::Query, cx: &QueryContext<'_>) -> Self::QueryResult
    where
        Self: Sized;

    /// Writes the state in parts that can be read back; nothing for an empty state.
    ///
    /// # Errors
    /// The error of `out`.
    fn image(&self, out: &mut dyn FnMut(Self::Image) -> Result<()>) -> Result<()>
    where
        Self: Sized;

    /// Adds a part that [`Component::image`] has written to the state.
    fn load(&mut self, image: Self::Image)
    where
        Self: Sized;

    /// Returns whether a session may be granted a lock, and how soon. Asked only for locks of the
    /// library's own, see [`Key::is_reserved`].
    fn eligibility(&self, _lock: &Key, _session: SessionId) -> Eligibility {
        Eligibility::Unrestricted
    }

    /// Returns the key whose watches see every change of the component, and the revision of its
    /// state, which they see as the key's token. Nobody can hold a lock of that name.
    fn watched(&self) -> Option<(&'static [u8], u64)> {
        None
    }

    /// Returns the time at which something may run out next, on the ledger's clock, ms.
    fn deadline(&self) -> Option<u64> {
        None
    }

    /// Returns whether the state names a session that has ended. A component that overrides
    /// [`Component::forget_session`] has to override this too: otherwise it is never called.
    fn names_ended_session(&self, _lives: &dyn Fn(SessionId) -> bool) -> bool {
        false
    }

    /// Ends what has run out, at most `limit` items, and forgets sessions that have ended.
    fn expire(&mut self, _limit: u32, _cx: &mut ComponentContext<'_>) {}

    /// Forgets a session that an operation has just ended. This cannot wait for
    /// [`Component::expire`]: the time of its next call is no part of the state, and differs on a
    /// replica that was restored from a snapshot.
    fn forget_session(&mut self, _session: SessionId, _cx: &mut ComponentContext<'_>) {}
}

/// Answer of the components to the question whether a session may be granted a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Eligibility {
    /// The lock is granted as any other.
    Unrestricted,
    /// The session may have the lock. Among waiting sessions the lowest rank gets it, whenever it
    /// came.
    Rank(u32),
    /// The session may not have the lock now. It may wait for it.
    Excluded,
}

/// Holder of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockHolder {
    /// Session that holds the lock.
    pub session: SessionId,
    /// Its token.
    pub token: Token,
}

/// Parts of the ledger that components may use.
pub trait LedgerAccess {
    /// Returns the parameters of the ledger.
    fn params(&self) -> &Params;

    /// Returns whether a session lives at `now`.
    fn session_lives(&self, session: SessionId, now: u64) -> bool;

    /// Returns the name of a session; empty if it is not known any more.
    fn session_name(&self, session: SessionId) -> String;

    /// Takes the next token.
    fn take_token(&self) -> Token;

    /// Returns the use that the sessions of each name make of the ledger, ordered by name.
    fn usages(&self) -> Vec<ClientUsage>;

    /// Returns the schedules, which a batch of the catalog can change. Locked after the catalog.
    fn schedules(&self) -> &Mutex<OrchestratorState>;
}

/// View of the ledger that a component has while it answers a question.
pub struct QueryContext<'a> {
    /// The ledger's clock, ms.
    pub(super) now: u64,
    pub(super) ledger: &'a dyn LedgerAccess,
}

/// View of the ledger that a component has while it applies an operation.
pub struct ComponentContext<'a> {
    /// The ledger's clock, ms.
    pub(super) now: u64,
    /// The session that the request names, even if it has ended; 0 for none.
    pub(super) session: SessionId,
    /// The asking session and its name; `None` when there is none or it has ended.
    pub(super) asker: Option<(SessionId, String)>,
    /// Result of the check of [`Component::required_lock`]. The error is the token of the lock's
    /// first holder; 0 if nobody holds it.
    pub(super) lock_check: std::result::Result<(), Token>,
    /// First holders of the locks of [`Component::locks_read`]; `None` for a free one.
    pub(super) lock_holders: Vec<Option<LockHolder>>,
    pub(super) ledger: &'a dyn LedgerAccess,
    /// Sessions whose nodes are woken after the operation.
    pub(super) to_wake: Vec<SessionId>,
    /// Locks whose waiters are looked at after the operation: some may be eligible now.
    pub(super) locks_to_serve: Vec<Key>,
    /// Events that are added to the history after the operation.
    pub(super) to_history: Vec<HistoryEvent>,
    /// Session that has got an order to hand an office over.
    pub(super) has_order: Option<SessionId>,
}

impl ComponentContext<'_> {
    /// Returns whether a session lives.
    pub(super) fn lives(&self, session: SessionId) -> bool {
        self.ledger.session_lives(session, self.now)
    }

    /// Wakes the node of a session, because the state has changed for it. 0 stands for the node
    /// that is elected to plan.
    pub(super) fn wake(&mut self, session: SessionId) {
        self.to_wake.push(session);
    }
}
