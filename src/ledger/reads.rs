//! Read-only ledger queries, used by every kind of node, including cluster clients.

use crate::base::codec::{Decode, Encode};
use crate::base::{Error, FeatureLevel, Key, Result, SessionId, Status};

use super::admission::BOUNDED_COMMANDS;
use super::bounds::PAGE_MAX;
use super::components::{ComponentQuery, ComponentResult};
use super::view::{
    BusiestLocks, GrantId, GrantStatus, LastIssued, LedgerCounts, LockView, OldestHolder,
    SessionGrant, SessionInfo, WaitId,
};

/// Maximum number of rows in a page of claims, gate leases or issued leases. With the longest keys,
/// such a page still fits into one message.
pub const PAGE_ROWS: usize = 512;

/// The level of [`Query::Waits`].
const WAIT_QUERIES: FeatureLevel = FeatureLevel(4);

/// Returns the number of rows in the page for a query with this limit.
pub(super) fn page_rows(limit: u64) -> usize {
    limit.min(PAGE_ROWS as u64) as usize
}

/// A read-only query of the ledger.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Query {
    /// A lock, with its holders and waiters.
    Lock(Key),
    /// A page of locks, sorted by key. It may have fewer than `limit` locks, or none, even if more
    /// follow.
    Locks {
        /// The key prefix to match.
        prefix: Vec<u8>,
        /// Pagination cursor: only keys after this one are returned.
        after: Option<Key>,
        /// Maximum number of locks.
        limit: u64,
    },
    /// A page of live sessions, in no particular order.
    Sessions {
        /// Pagination cursor; 0 for the first page.
        start: u32,
    },
    /// Ledger statistics.
    Counts,
    /// A session's oldest grants, sorted by token.
    Held {
        /// The session.
        session: SessionId,
        /// Maximum number of grants.
        limit: u64,
    },
    /// A query of a component of the ledger, such as the replication table or the catalog.
    Component(ComponentQuery),
    /// The locks with the most waiters.
    Busiest {
        /// The key prefix to match.
        prefix: Vec<u8>,
        /// Maximum number of locks.
        limit: u64,
    },
    /// The status of each of these grants.
    Grants(Vec<GrantId>),
    /// A lock's oldest holder. The cost does not depend on the number of holders or waiters.
    Holder(Key),
    /// The bounds for a command that ends others' grants or sessions, and cluster time. It needs no
    /// permission.
    LastIssued,
    /// Whether each of these requests is still in its lock's queue.
    Waits(Vec<WaitId>),
}

impl Query {
    /// Returns the feature level that a member needs to decode the query. Unlike an operation, a
    /// query never raises the ledger's level.
    pub fn feature_level(&self) -> FeatureLevel {
        match self {
            Query::Lock(_)
            | Query::Locks { .. }
            | Query::Sessions { .. }
            | Query::Counts
            | Query::Held { .. }
            | Query::Busiest { .. }
            | Query::Grants(_)
            | Query::Holder(_) => FeatureLevel::FIRST,
            Query::Component(query) => query.feature_level(),
            Query::LastIssued => BOUNDED_COMMANDS,
            Query::Waits(_) => WAIT_QUERIES,
        }
    }

    /// Checks that the query requests at most [`PAGE_MAX`] locks or grants.
    ///
    /// # Errors
    /// [`Status::Limit`] if it requests more.
    pub(crate) fn check_page_size(&self) -> Result<()> {
        let size = match self {
            Query::Locks { limit, .. }
            | Query::Held { limit, .. }
            | Query::Busiest { limit, .. } => *limit,
            Query::Grants(grants) => grants.len() as u64,
            Query::Waits(waits) => waits.len() as u64,
            Query::Lock(_)
            | Query::Holder(_)
            | Query::Sessions { .. }
            | Query::LastIssued
            | Query::Counts
            | Query::Component(_) => 0,
        };
        if size <= PAGE_MAX {
            return Ok(());
        }
        let text = format!("cannot list {size} locks in one query; request at most {PAGE_MAX}");
        Err(Error::new(Status::Limit, text))
    }
}

/// The result of a [`Query`]. The variant matches that of the query.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum QueryResult {
    /// The lock; `None` if it has no holders, waiters or lock-delay.
    Lock(Option<LockView>),
    /// The locks, and the cursor of the next page if there may be one.
    Locks(Vec<LockView>, Option<Key>),
    /// The sessions, and the cursor of the next page if there may be one.
    Sessions(Vec<SessionInfo>, Option<u32>),
    /// The ledger statistics.
    Counts(LedgerCounts),
    /// The grants.
    Held(Vec<SessionGrant>),
    /// The component's result.
    Component(ComponentResult),
    /// The most contended locks.
    Busiest(BusiestLocks),
    /// One status per grant, in the order of the query.
    Grants(Vec<GrantStatus>),
    /// The holder; `None` if the lock is not held.
    Holder(Option<OldestHolder>),
    /// The bounds.
    LastIssued(LastIssued),
    /// One answer per request, in the order of the query.
    Waits(Vec<bool>),
}
