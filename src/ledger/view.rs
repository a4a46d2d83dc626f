//! Results of lock and session queries. An expired grant is never reported as held, even if the
//! ledger has not removed it yet.

use crate::base::codec::{Decode, Encode};
use crate::base::{FeatureLevel, Key, SessionId, Token, tagged};

use super::spec::{LockMode, RenewalMode};

/// A lock holder in a query result.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct HolderView {
    /// The session that holds the lock.
    pub session: SessionId,
    /// The session name.
    pub name: String,
    /// The fencing token.
    pub token: Token,
    /// Exclusive, shared or semaphore.
    pub mode: LockMode,
    /// The grant's remaining TTL, in ms.
    pub remaining_ms: u64,
    /// Time since the lock was granted, in ms.
    pub held_ms: u64,
    /// The holder-defined metadata.
    pub metadata: Vec<u8>,
}

/// A lock's oldest holder, and the length of its queue.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct OldestHolder {
    /// The holder with the lowest token.
    pub holder: HolderView,
    /// Number of queued requests, including any that have expired but are not removed yet.
    pub waiters: u32,
}

/// An entry in the list of a session's grants.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SessionGrant {
    /// The lock.
    pub key: Key,
    /// The fencing token.
    pub token: Token,
    /// The grant's TTL, in ms.
    pub ttl_ms: u32,
    /// How the grant is renewed.
    pub renew: RenewalMode,
    /// ID of the request that received the grant.
    pub req: u64,
}

/// Identifies one grant.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct GrantId {
    /// Session that received the grant.
    pub session: SessionId,
    /// The lock.
    pub key: Key,
    /// The fencing token.
    pub token: Token,
}

/// Identifies a request that waits for a lock.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WaitId {
    /// Session that made the request.
    pub session: SessionId,
    /// The lock, or any of the locks if the request names several.
    pub key: Key,
    /// The request ID.
    pub req: u64,
}

/// Status of a grant in one member's copy of the ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GrantStatus {
    /// The session holds the grant.
    Held,
    /// The grant is a revoked gate lease. Its holder must close the gate and release the grant.
    Revoked,
    /// The grant was released or lost.
    Ended,
    /// The member has not applied the entry that issued the token.
    Unknown,
}

/// A waiting request in a query result.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WaiterView {
    /// The waiting session.
    pub session: SessionId,
    /// The session name.
    pub name: String,
    /// The request ID.
    pub req: u64,
    /// The requested lock mode.
    pub mode: LockMode,
    /// Time spent in the queue, in ms.
    pub waited_ms: u64,
    /// The waiter-defined metadata.
    pub metadata: Vec<u8>,
}

/// A lock with its holders and its wait queue.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LockView {
    /// The lock's key.
    pub key: Key,
    /// The holders, sorted by token.
    pub holders: Vec<HolderView>,
    /// The waiters, in arrival order.
    pub waiters: Vec<WaiterView>,
    /// The remaining lock-delay, in ms; 0 if there is none.
    pub delay_ms: u64,
}

/// The most contended locks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct BusiestLocks {
    /// Total number of waiters, whatever the prefix is.
    pub waiting: u64,
    /// The locks, longest queue first, each with the TTL of its first grant in ms. Uncontended
    /// locks are included only if the query has a prefix or the ledger has few locks. The list
    /// ends early if the locks have very many holders and waiters.
    pub locks: Vec<(LockView, u32)>,
}

/// The result of authenticating a session by its secret, in one member's copy of the ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionAuth {
    /// The session is live and the secret matches.
    Authenticated,
    /// The session is live, but the secret is wrong or missing.
    WrongSecret,
    /// The session has terminated.
    Terminated,
    /// The member has not applied the log entry that opened the session.
    Unknown,
}

/// A session in a query result.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SessionInfo {
    /// The session ID.
    pub id: SessionId,
    /// The session name.
    pub name: String,
    /// The session TTL, in ms.
    pub ttl_ms: u32,
    /// The session's remaining TTL, in ms.
    pub remaining_ms: u64,
}

/// Ledger statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct LedgerCounts {
    /// Number of sessions, including terminated ones that await cleanup.
    pub sessions: u64,
    /// Number of keys that have a holder, a waiter or a lock-delay.
    pub keys: u64,
    /// Total number of grants and waiters.
    pub locks: u64,
    /// The last token issued.
    pub last_token: u64,
    /// Number of log entries that would have advanced the ledger clock by more than `max_step_ms`,
    /// and were clamped to that limit.
    pub clamped: u64,
}

/// Separates the grants and sessions that exist from all later ones, whose numbers are higher.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LastIssued {
    /// No grant so far has a higher token.
    pub max_token: Token,
    /// No session so far has a higher ID.
    pub max_session: SessionId,
    /// The ledger's feature level. An operation of a higher level would raise it.
    pub level: FeatureLevel,
    /// The cluster time of the last log entry, in Unix ms. An idle cluster's is far in the past.
    pub unix_ms: u64,
}

/// The keys that a watch covers.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum KeyPattern {
    /// One key.
    Key(Key),
    /// All keys with this prefix. An empty prefix matches every key.
    Prefix(Vec<u8>),
}

impl KeyPattern {
    /// Returns whether the pattern matches `key`.
    pub fn matches(&self, key: &Key) -> bool {
        match self {
            KeyPattern::Key(watched) => watched == key,
            KeyPattern::Prefix(prefix) => key.as_bytes().starts_with(prefix),
        }
    }
}

/// A key's first holder (the holder with the lowest token), as reported to watchers.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct FirstHolder {
    /// The session that holds the key.
    pub session: SessionId,
    /// The session name.
    pub name: String,
    /// The fencing token.
    pub token: Token,
    /// The holder-defined metadata.
    pub metadata: Vec<u8>,
    /// Number of holders, which can exceed 1 for shared locks and semaphores.
    pub holders: u32,
}

impl FirstHolder {
    /// Returns the placeholder holder of a component's watch key; see
    /// [`HolderChange::is_revision`].
    pub(super) fn of_revision(revision: u64) -> FirstHolder {
        FirstHolder {
            session: SessionId(0),
            name: String::new(),
            token: Token(revision),
            metadata: Vec::new(),
            holders: 1,
        }
    }
}

/// A watch notification, which contains a key's first holder after a change.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct HolderChange {
    /// Increases with each change to the key. Revisions are local to one member's copy of the
    /// ledger, and cannot be compared across members.
    pub revision: u64,
    /// The key.
    pub key: Key,
    /// The first holder; `None` if the key is free.
    pub holder: Option<FirstHolder>,
}

impl HolderChange {
    /// Returns the total length of the key, the holder's name and the metadata, in bytes.
    pub(crate) fn size(&self) -> usize {
        let holder = self.holder.as_ref().map_or(0, |h| h.name.len() + h.metadata.len());
        self.key.as_bytes().len() + holder
    }

    /// Returns whether the key is the watch key of a ledger component, such as the replication
    /// table. Such a key has no real holder: `holder` is a placeholder with session 0, and its
    /// token is the component's revision. Because the holder is not real, only watches of that
    /// exact key receive the change. Prefix watches do not.
    pub(crate) fn is_revision(&self) -> bool {
        self.holder.as_ref().is_some_and(|holder| holder.session.0 == 0 && holder.name.is_empty())
    }
}

/// The initial state of a new or restarted watch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchStart {
    /// The revision of the last change reflected in `changes`.
    pub floor: u64,
    /// The holder of the watched key, or the holders of all held keys with the watched prefix.
    pub changes: Vec<HolderChange>,
}

impl WatchStart {
    /// Joins the parts that `read` returns for successive cursors. The ledger may change between
    /// them, so the result has the floor of the first part.
    pub(crate) fn join<E>(
        read: impl Fn(Option<&Key>) -> Result<(WatchStart, Option<Key>), E>,
    ) -> Result<WatchStart, E> {
        let (mut start, mut next) = read(None)?;
        while let Some(after) = next {
            let (part, cursor) = read(Some(&after))?;
            start.changes.extend(part.changes);
            next = cursor;
        }
        Ok(start)
    }
}

/// The combined resource usage of all sessions with the same name.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, tagged::Encode, tagged::Decode, serde::Serialize,
)]
pub struct ClientUsage {
    /// The session name, which is the name in the client's certificate.
    #[n(0)]
    pub name: String,
    /// Number of sessions.
    #[n(1)]
    pub sessions: u64,
    /// Total number of grants, waiters and lock-delays.
    #[n(2)]
    pub locks: u64,
}
