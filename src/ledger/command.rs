//! Ledger operations and the log entries that contain them. For their results, see
//! [`super::outcome`] and [`super::event`].
//!
//! All types here are persisted. Within a codec version, variants and fields are append-only. All
//! times are in milliseconds on the ledger clock.

use super::history::AuditedOp;
use crate::base::codec::{Decode, Encode};
use crate::base::{Key, SessionId, Token};

use super::acl::ClientOp;
use super::clock::Stamp;
use super::components::ComponentOp;
use super::spec::{Spec, WaitLimit};

/// A log entry: a timestamp and a batch of operations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct LogEntry {
    /// When the entry was proposed.
    pub stamp: Stamp,
    /// Cluster time: the median of the members' wall clocks, in Unix ms. Schedules follow it, and
    /// it dates the history's events. No lease depends on it.
    pub unix_ms: u64,
    /// The operations, in the order in which they are applied.
    pub ops: Vec<Request>,
}

/// An operation together with the requesting session.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Request {
    /// The requesting session. May be 0 for operations that need none: [`Op::OpenSession`],
    /// [`Op::TakeOver`], [`Op::Tick`], those that end others' grants or sessions, and most of
    /// [`Op::Component`].
    pub session: SessionId,
    /// Increasing per-session sequence number, used to deduplicate retries. A request that repeats
    /// a sequence number returns the cached outcome and is not applied again. 0 disables
    /// deduplication.
    pub seq: u64,
    /// The operation.
    pub op: Op,
}

/// A ledger operation.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Op {
    /// Opens a session. If a live session has the same secret, returns that session instead.
    OpenSession {
        /// The session's secret: a random value chosen by the caller. Presenting it later proves
        /// ownership of the session. It also makes this operation idempotent.
        secret: u128,
        /// Human-readable session name: a node ID.
        name: String,
        /// The session TTL, in ms.
        ttl_ms: u32,
    },
    /// Renews the session for another TTL.
    RenewSession,
    /// Closes the session, releases its locks without a lock-delay and aborts its waiting requests.
    CloseSession,
    /// Acquires one lock.
    Acquire {
        /// The lock.
        key: Key,
        /// The grant parameters.
        spec: Spec,
        /// The wait timeout.
        wait_ms: WaitLimit,
        /// Caller-assigned request ID. It identifies the request in a cancellation and in the
        /// grant event.
        req: u64,
    },
    /// Acquires several locks atomically: all or none. The keys receive consecutive fencing tokens,
    /// in the order of `keys`.
    AcquireAll {
        /// The locks, without duplicates.
        keys: Vec<Key>,
        /// The grant parameters, which apply to every key.
        spec: Spec,
        /// The wait timeout for the whole request.
        wait_ms: WaitLimit,
        /// The request ID, as in `Acquire`.
        req: u64,
    },
    /// Cancels request `req` on these keys: a waiting request is dequeued, and a granted request
    /// releases its locks. If the request has not arrived yet, it is rejected on arrival.
    Cancel {
        /// The keys of the request.
        keys: Vec<Key>,
        /// The request ID.
        req: u64,
    },
    /// Releases one lock. Has no effect unless `token` is this session's current grant of `key`.
    Release {
        /// The lock.
        key: Key,
        /// The grant's fencing token.
        token: Token,
    },
    /// Releases all locks that the session holds. Its waiting requests stay queued. Only an
    /// engine without a log accepts this operation.
    ReleaseAll,
    /// Renews one grant with a new TTL, measured from now. Has no effect unless `token` is this
    /// session's current grant of `key`.
    Renew {
        /// The lock.
        key: Key,
        /// The grant's fencing token.
        token: Token,
        /// The new TTL, in ms.
        ttl_ms: u32,
    },
    /// Forcibly releases a lock. Intended for operators. A gate's lease does not become free at
    /// once; see [`super::RenewalMode::Gate`].
    ForceRelease {
        /// The lock.
        key: Key,
        /// The token of the grant to release; `None` releases all grants of the lock.
        token: Option<Token>,
        /// The lock-delay to apply, in ms; `None` uses the grant's own lock-delay.
        delay_ms: Option<u32>,
    },
    /// A no-op that only advances the ledger clock.
    Tick,
    /// Requests that the holders of a lock release it. Each holder is notified with
    /// [`super::event::Event::RevokeRequested`].
    Revoke {
        /// The lock.
        key: Key,
        /// The token of the grant to revoke; `None` revokes all grants of the lock.
        token: Option<Token>,
        /// The reason shown to the holder; at most [`super::REVOKE_REASON_MAX`] bytes.
        reason: String,
        /// Grace period after which the lock is forcibly released, in ms; `None` never forces a
        /// release. A later `Revoke` can make the forced release earlier, but cannot postpone it.
        force_after_ms: Option<u32>,
    },
    /// Replaces the metadata of a grant. Has no effect unless `token` is this session's current
    /// grant of `key`.
    Annotate {
        /// The lock.
        key: Key,
        /// The grant's fencing token.
        token: Token,
        /// The new metadata.
        metadata: Vec<u8>,
    },
    /// Session takeover: opens a new session and terminates a live one, typically after a process
    /// restart. The caller proves ownership of the old session by presenting its secret.
    TakeOver {
        /// The old session's secret.
        old_secret: u128,
        /// The new session's secret, which makes the takeover idempotent.
        secret: u128,
        /// The session name, as in `OpenSession`.
        name: String,
        /// The session TTL, as in `OpenSession`.
        ttl_ms: u32,
        /// If true, the old session's locks are transferred to the new session, each with a new
        /// token. If false, the locks are lost and their lock-delays start.
        keep_locks: bool,
        /// Whether the caller has evidence that the old session's process has exited. Without such
        /// evidence, the old process may still be writing. Its gate leases are then not
        /// transferred, and stay unavailable for one TTL.
        predecessor_exited: bool,
    },
    /// Transfers an exclusive lock to the waiting session named `to`, bypassing earlier waiters.
    /// Has no effect unless `token` is this session's current grant of `key`.
    HandOver {
        /// The lock.
        key: Key,
        /// The grant's fencing token.
        token: Token,
        /// The successor's session name. If several waiters have this name, the first one in the
        /// queue receives the lock.
        to: String,
    },
    /// An operation on a component of the ledger, such as the replication table or the catalog. A
    /// request with a sequence number requires a session. For other requests, the component decides
    /// whether a session is required.
    Component(ComponentOp),
    /// Like `Component`, but subject to a client's permissions and quota. The member that admits a
    /// client's operation converts it to this form.
    Client(Box<ClientOp>),
    /// An administrative operation that the history records with its sender. The node that admits
    /// the operation converts it to this form; see [`Request::audited`].
    Audited(Box<AuditedOp>),
    /// Supersedes one batch of the sessions that have a name, and removes their registrations.
    /// Needs no session.
    EndSessions {
        /// The session name: a client's node ID.
        name: String,
        /// The lowest session ID to end: 0, or the `next` of the previous batch's outcome.
        from: SessionId,
    },
    /// Like `ForceRelease` without a token, but spares the grants that are newer than its sender
    /// knows, however late it arrives. It does not depose a primary whose lock is free.
    ForceReleaseUpTo {
        /// The lock.
        key: Key,
        /// The highest token to release.
        max_token: Token,
        /// The lock-delay to apply, in ms.
        delay_ms: u32,
    },
    /// Like `Revoke` without a token, but spares newer grants.
    RevokeUpTo {
        /// The lock.
        key: Key,
        /// The highest token to revoke.
        max_token: Token,
        /// The reason, as in `Revoke`.
        reason: String,
        /// The grace period, as in `Revoke`.
        force_after_ms: Option<u32>,
    },
    /// Like `EndSessions`, but spares newer sessions.
    EndSessionsUpTo {
        /// The session name, as in `EndSessions`.
        name: String,
        /// The lowest session ID to end, as in `EndSessions`.
        from: SessionId,
        /// The highest session ID to end.
        max_session: SessionId,
    },
}
