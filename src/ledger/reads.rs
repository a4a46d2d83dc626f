//! Queries of the whole ledger: one vocabulary for every engine, and for clients of a cluster.

use crate::base::codec::{Decode, Encode};
use crate::base::{Error, Key, Result, SessionId, Status};

use super::components::{ComponentQuery, ComponentResult};
use super::view::{
    BusiestLocks, GrantId, GrantStatus, LedgerCounts, LockView, SessionGrant, SessionInfo,
};

/// Maximum number of locks or grants in one query of a client. It bounds the time for which a query
/// occupies the member's Raft thread.
pub const PAGE_MAX: u64 = 4_096;

/// Part of the ledger that is asked for.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Query {
    /// A lock, with its holders and waiters.
    Lock(Key),
    /// Locks in the order of their names. If fewer come than the limit, there are no more.
    Locks {
        /// Prefix of the names.
        prefix: Vec<u8>,
        /// Name after which the list begins.
        after: Option<Key>,
        /// Maximum number of locks.
        limit: u64,
    },
    /// The living sessions, ordered by number.
    Sessions,
    /// Counts of the ledger.
    Counts,
    /// The oldest grants of a session, ordered by token.
    Held {
        /// The session.
        session: SessionId,
        /// Maximum number of grants.
        limit: u64,
    },
    /// A part of a component's state.
    Component(ComponentQuery),
    /// The locks that most requests wait for.
    Busiest {
        /// Prefix of the names.
        prefix: Vec<u8>,
        /// Maximum number of locks.
        limit: u64,
    },
    /// The status of each of these grants.
    Grants(Vec<GrantId>),
}

impl Query {
    /// Checks that the query asks for at most [`PAGE_MAX`] locks or grants.
    ///
    /// # Errors
    /// [`Status::Limit`].
    pub(crate) fn check_page_size(&self) -> Result<()> {
        let size = match self {
            Query::Locks { limit, .. }
            | Query::Held { limit, .. }
            | Query::Busiest { limit, .. } => *limit,
            Query::Grants(grants) => grants.len() as u64,
            Query::Lock(_) | Query::Sessions | Query::Counts | Query::Component(_) => 0,
        };
        if size <= PAGE_MAX {
            return Ok(());
        }
        let text = format!("cannot list {size} locks in one query; request at most {PAGE_MAX}");
        Err(Error::new(Status::Limit, text))
    }
}

/// Result of a [`Query`], in the variant of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum QueryResult {
    /// The lock; `None` when it has no holder, no waiter and no lock-delay.
    Lock(Option<LockView>),
    /// The locks.
    Locks(Vec<LockView>),
    /// The sessions.
    Sessions(Vec<SessionInfo>),
    /// The counts.
    Counts(LedgerCounts),
    /// The grants.
    Held(Vec<SessionGrant>),
    /// The component's result.
    Component(ComponentResult),
    /// The busiest locks.
    Busiest(BusiestLocks),
    /// One status per grant, in the order of the query.
    Grants(Vec<GrantStatus>),
}
