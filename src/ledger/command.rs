//! Operations of the ledger and the log entries that carry them. The answers are in
//! [`super::outcome`] and [`super::event`].
//!
//! Every type here has a stored form. Variants and fields are append-only under one codec
//! version. All times are milliseconds of the ledger's own clock.

use crate::base::codec::{Decode, Encode};
use crate::base::{Key, SessionId, Token};

use super::clock::Stamp;
use super::components::ComponentOp;

/// One log entry: a stamp and the operations that were proposed together, in the order in which
/// they are applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct LogEntry {
    /// Time of the proposal.
    pub stamp: Stamp,
    /// The operations.
    pub ops: Vec<Request>,
}

/// An operation and the session that asks for it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Request {
    /// Session that asks; 0 where none is needed: [`Op::OpenSession`], [`Op::TakeOver`],
    /// [`Op::ForceRelease`], [`Op::Revoke`], [`Op::Tick`], and most of [`Op::Component`].
    pub session: SessionId,
    /// Number of this operation within its session, increasing. A request with the same number
    /// as an earlier one gets the same answer and has no second effect. 0 asks for no such
    /// memory.
    pub seq: u64,
    /// The operation.
    pub op: Op,
}

/// Sharing mode of a lock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum LockMode {
    /// One holder.
    #[default]
    Exclusive,
    /// Any number of shared holders, or one exclusive one.
    Shared,
    /// A semaphore: this grant takes `count` of `limit` permits. All users of one name state the
    /// same limit.
    Permits {
        /// Permits taken by this grant, at least 1.
        count: u32,
        /// Total number of permits.
        limit: u32,
    },
}

/// Renewals that keep a grant alive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum RenewalMode {
    /// Renewals of the session. The grant lives while the last of them is younger than the
    /// grant's ttl.
    #[default]
    Session,
    /// Only [`Op::Renew`] of this grant. The grant never outlives its session.
    Manual,
    /// As `Session`, for the lease of a gate. If the lease is revoked, the ledger does not reassign
    /// it until the holder has released it or it has expired.
    Gate,
}

/// The terms of a grant.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Spec {
    /// Exclusive, shared or permits.
    pub mode: LockMode,
    /// Time that the grant lives without a renewal, ms.
    pub ttl_ms: u32,
    /// Renewals that keep the grant alive.
    pub renew: RenewalMode,
    /// Lock-delay: time for which nobody gets the key after this grant was lost to expiry or
    /// force, ms. There is no delay after a release.
    pub lock_delay_ms: u32,
    /// Allows the same session to take the same exclusive lock again. It must then release the
    /// lock as many times as it took it.
    pub reentrant: bool,
    /// Bytes chosen by the holder, shown to everybody who asks about the lock.
    pub metadata: Vec<u8>,
}

impl Default for Spec {
    fn default() -> Spec {
        Spec {
            mode: LockMode::Exclusive,
            ttl_ms: 10_000,
            renew: RenewalMode::Session,
            lock_delay_ms: 0,
            reentrant: false,
            metadata: Vec::new(),
        }
    }
}

/// Most bytes of the reason given with [`Op::Revoke`].
pub const WHY_MAX: usize = 256;

/// Longest wait for a lock, ms. `None` or 0: do not wait. `u64::MAX`: wait as long as the
/// session lives.
pub type WaitLimit = Option<u64>;

/// An operation.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Op {
    /// Opens a session, or finds the living session that was opened with the same nonce.
    OpenSession {
        /// Random number chosen by the caller. It makes the opening idempotent.
        nonce: u128,
        /// Name of the session for people: a node id.
        name: String,
        /// Time that the session lives without a renewal, ms.
        ttl_ms: u32,
    },
    /// Renews the session for another ttl.
    RenewSession,
    /// Ends the session. Its locks are released without a lock-delay, and its waits end.
    CloseSession,
    /// Takes one lock.
    Acquire {
        /// The lock.
        key: Key,
        /// The terms.
        spec: Spec,
        /// Longest wait.
        wait_ms: WaitLimit,
        /// Number that the caller gives to this request. It identifies the request in a
        /// cancellation and in the event of its grant.
        req: u64,
    },
    /// Takes several locks at once, or none of them. `keys[i]` gets the token `first + i`.
    AcquireAll {
        /// The locks, without duplicates.
        keys: Vec<Key>,
        /// Terms of every grant.
        spec: Spec,
        /// Longest wait for all of them.
        wait_ms: WaitLimit,
        /// As in `Acquire`.
        req: u64,
    },
    /// Cancels the request `req` for these keys. A wait ends, and a grant is released. If the
    /// request has not arrived yet, it is refused when it arrives.
    Cancel {
        /// Keys of the request.
        keys: Vec<Key>,
        /// Number of the request.
        req: u64,
    },
    /// Releases one lock. Has no effect unless `token` is this session's current grant of `key`.
    Release {
        /// The lock.
        key: Key,
        /// Token of the grant.
        token: Token,
    },
    /// Releases every lock of the session. Its waits go on.
    ReleaseAll,
    /// Renews one grant from now on, with a new ttl. Has no effect unless `token` is this
    /// session's current grant of `key`.
    Renew {
        /// The lock.
        key: Key,
        /// Token of the grant.
        token: Token,
        /// The new ttl, ms.
        ttl_ms: u32,
    },
    /// Takes a lock away from its holders. Meant for operators.
    ForceRelease {
        /// The lock.
        key: Key,
        /// Token of the only grant to take away; `None` for every grant.
        token: Option<Token>,
        /// Lock-delay that follows, ms; `None` for the grant's own lock-delay.
        delay_ms: Option<u32>,
    },
    /// Moves the clock and does nothing else.
    Tick,
    /// Asks the holders of a lock to give it back. Each holder is told by
    /// [`super::event::Event::RevokeRequested`].
    Revoke {
        /// The lock.
        key: Key,
        /// Token of the only grant to ask for; `None` for every grant.
        token: Option<Token>,
        /// Reason for the holder to read, at most [`WHY_MAX`] bytes.
        why: String,
        /// Time after which a lock that was not given back is taken away, ms from now; `None`
        /// for never. An earlier time that was set before stays.
        force_after_ms: Option<u32>,
    },
    /// Replaces the metadata of a grant. Has no effect unless `token` is this session's current
    /// grant of `key`.
    Annotate {
        /// The lock.
        key: Key,
        /// Token of the grant.
        token: Token,
        /// The new metadata.
        metadata: Vec<u8>,
    },
    /// Opens a session that replaces a living one, which ends as superseded. The caller proves
    /// that it owns the old session by knowing its nonce.
    TakeOver {
        /// The nonce with which the old session was opened.
        old: u128,
        /// Nonce of the new session. It makes the take-over idempotent.
        nonce: u128,
        /// As in `OpenSession`.
        name: String,
        /// As in `OpenSession`.
        ttl_ms: u32,
        /// Moves the old session's locks to the new one, each under a new token. Without it the
        /// locks are lost and their lock-delays begin.
        keep: bool,
        /// The caller has evidence that the old session's process has exited. Otherwise that
        /// process may still be writing, so its gate leases do not move, and stay unavailable for
        /// one TTL.
        predecessor_exited: bool,
    },
    /// Gives an exclusive lock, however many times it is held, to a waiting session with the
    /// name `to`, ahead of earlier waiters. Has no effect unless `token` is this session's
    /// current grant of `key`.
    HandOver {
        /// The lock.
        key: Key,
        /// Token of the grant.
        token: Token,
        /// Name of the session. If several waiting sessions have it, the first in the queue gets
        /// the lock.
        to: String,
    },
    /// An operation of a component. The component decides whether it needs a session, but a request
    /// with a sequence number always does.
    Component(ComponentOp),
}
