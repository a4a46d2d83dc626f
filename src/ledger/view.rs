//! Answers to queries about locks and sessions. A grant that has run out is not shown as held,
//! even if its end has not been recorded yet.

use crate::base::codec::{Decode, Encode};
use crate::base::{Key, SessionId, Token};

use super::command::{LockMode, RenewalMode};

/// A grant as queries return it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct HolderView {
    /// Session that holds the lock.
    pub session: SessionId,
    /// Name of the session.
    pub name: String,
    /// The fencing token.
    pub token: Token,
    /// Exclusive, shared or permits.
    pub mode: LockMode,
    /// Time that the grant lives from now without a renewal, ms.
    pub remaining_ms: u64,
    /// Time since the grant was made, ms.
    pub held_ms: u64,
    /// Number of times that the session holds the lock.
    pub depth: u32,
    /// Metadata of the grant, chosen by the holder.
    pub metadata: Vec<u8>,
}

/// A grant as its own session finds it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SessionGrant {
    /// The lock.
    pub key: Key,
    /// The fencing token.
    pub token: Token,
    /// Ttl of the grant, ms.
    pub ttl_ms: u32,
    /// Renewals that keep the grant alive.
    pub renew: RenewalMode,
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

/// Status of a grant on one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GrantStatus {
    /// The session holds the grant.
    Held,
    /// The grant is a revoked gate lease. Its holder must close the gate and release it.
    Revoked,
    /// The grant was released or lost.
    Ended,
    /// The replica has not applied the entry that issued the token.
    Unknown,
}

/// A wait as queries return it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WaiterView {
    /// Session that waits.
    pub session: SessionId,
    /// Name of the session.
    pub name: String,
    /// Number of the request.
    pub req: u64,
    /// Mode that the request asks for.
    pub mode: LockMode,
    /// Time since the request joined the queue, ms.
    pub waited_ms: u64,
    /// Metadata of the request, chosen by the waiter.
    pub metadata: Vec<u8>,
}

/// A lock with its holders and its queue.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LockView {
    /// Name of the lock.
    pub key: Key,
    /// Holders of the lock, ordered by token.
    pub holders: Vec<HolderView>,
    /// Waiters in the order in which they came.
    pub waiters: Vec<WaiterView>,
    /// Time that the lock-delay has left, ms; 0 for none.
    pub delay_ms: u64,
}

/// Locks that requests wait for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct BusiestLocks {
    /// Number of requests that wait for locks with the prefix.
    pub waiting: u64,
    /// Locks, those with the longest queues first, each with the ttl of its first grant in ms. Locks
    /// that nobody waits for are included with a prefix, and in a ledger with few locks.
    pub locks: Vec<(LockView, u32)>,
}

/// Standing of a session on one replica, for a caller who may show a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionStanding {
    /// The session lives and was opened with this secret.
    Own,
    /// The session lives and was opened with another secret.
    Foreign,
    /// The session has ended.
    Over,
    /// The session has not been opened, as far as this replica knows.
    Unknown,
}

/// A session as queries return it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SessionInfo {
    /// Number of the session.
    pub id: SessionId,
    /// Name of the session.
    pub name: String,
    /// Ttl of the session, ms.
    pub ttl_ms: u32,
    /// Time that the session lives from now without a renewal, ms.
    pub remaining_ms: u64,
}

/// Counts of the ledger.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct LedgerCounts {
    /// Living sessions, and ended ones that have not been cleared away.
    pub sessions: u64,
    /// Keys that have a holder, a waiter or a lock-delay.
    pub keys: u64,
    /// Grants and waits.
    pub locks: u64,
    /// The last token that was granted.
    pub last_token: u64,
    /// Entries whose clock step was cut to the maximum.
    pub clamped: u64,
}

/// Keys that a watch covers.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum KeyPattern {
    /// One key.
    Key(Key),
    /// Every key whose name begins with these bytes; all keys for an empty prefix.
    Prefix(Vec<u8>),
}

impl KeyPattern {
    /// Returns whether the pattern covers this key.
    pub fn matches(&self, key: &Key) -> bool {
        match self {
            KeyPattern::Key(wanted) => wanted == key,
            KeyPattern::Prefix(prefix) => key.as_bytes().starts_with(prefix),
        }
    }
}

/// First holder of a key, as watches report it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct FirstHolder {
    /// Session that holds the key.
    pub session: SessionId,
    /// Name of the session.
    pub name: String,
    /// The fencing token.
    pub token: Token,
    /// Metadata of the grant, chosen by the holder.
    pub metadata: Vec<u8>,
    /// Number of holders, which can exceed 1 for shared locks and semaphores.
    pub holders: u32,
}

/// First holder of a key after a change.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct HolderChange {
    /// Number that orders the changes of one key on one replica: a later change has a larger
    /// number. It means nothing on other replicas.
    pub revision: u64,
    /// The key.
    pub key: Key,
    /// First holder of the key; `None` when the key is free.
    pub holding: Option<FirstHolder>,
}

impl HolderChange {
    /// Returns whether the change is that of a component, whose revision stands for a token. Nobody
    /// holds such a key, so that only watches of the key itself see it.
    pub(crate) fn is_revision(&self) -> bool {
        self.holding.as_ref().is_some_and(|now| now.session.0 == 0 && now.name.is_empty())
    }
}

/// State from which a watch begins or begins again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchStart {
    /// Number of the last change that `changes` includes.
    pub floor: u64,
    /// Holder of the watched key, or of every held key with the watched prefix.
    pub changes: Vec<HolderChange>,
}
