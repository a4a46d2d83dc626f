//! What the holder asks its surroundings to do, and what they report back.

use std::time::Duration;

use super::waits::QueueId;
use super::{AcquireId, RowId, Takeover};
use crate::base::{Error, Key, Moment, Result, SessionId, Token};
use crate::ledger::{GrantId, Outcome, Query, Request};
use crate::node::clocks::ClockVerdict;
use crate::node::event::LossReason;

/// An action that follows from an input. The effects of one step must be performed in order.
pub(in crate::node::session) enum Effect<C> {
    /// Open a ledger session with a new secret, and pass the result to `Holder::opened`.
    Open(Option<Takeover>),
    /// Send a request, and pass its result to `Holder::respond`.
    Submit(Submission),
    /// Run a query, and pass its result to `Holder::read`.
    Query(Query, Read),
    /// End a call. A wait that has its lock gets [`Outcome::Granted`].
    Complete(C, Result<Outcome>),
    /// End a wait with `Timeout`, because the ledger has found its locks busy.
    TimedOut(C, Vec<Key>),
    /// End a wait because the cluster does not respond. It has this error from its last request.
    Unreachable(C, Vec<Key>, Option<Error>),
    Opened(SessionId),
    Renewed(SessionId, ClockVerdict),
    Ended(SessionId),
    /// The host has closed the session.
    Closed,
    /// The closed session is left to expire. The host has not released this lock, if there is one.
    Abandoned(SessionId, Option<Key>),
    AtRisk {
        session: SessionId,
        key: Key,
        token: Token,
        remaining: Duration,
    },
    Lost(Loss),
    /// Release this grant, which no caller owns, unless it is the lease of a gate.
    Orphan(SessionId, Key, Token),
    WakeKeeper,
    Notice(Notice),
}

/// The request of a row.
pub(in crate::node::session) struct Submission {
    pub(in crate::node::session) row: RowId,
    pub(in crate::node::session) request: Request,
    /// Whether the request must get a new sequence number from the engine.
    pub(in crate::node::session) needs_seq: bool,
    /// Whether `Holder::receipt` must be called once the ledger has answered the request.
    pub(in crate::node::session) needs_receipt: bool,
    /// Whether the request is the trim of a delayed release.
    pub(in crate::node::session) is_trim: bool,
}

/// The result of a [`Submission`].
pub(in crate::node::session) struct Response {
    pub(in crate::node::session) row: RowId,
    /// The sequence number with which the request was submitted, or 0.
    pub(in crate::node::session) seq: u64,
    pub(in crate::node::session) result: Result<Outcome>,
    /// For a grant of a lock service, the start of its lease and its TTL in ms.
    pub(in crate::node::session) lease: Option<(Moment, u32)>,
}

/// The reason for a query. It travels with the query, so that the holder need not remember it.
pub(in crate::node::session) enum Read {
    /// These waits were overdue before the read began. It must be linearizable.
    Lock { queue: QueueId, waits: Vec<AcquireId>, sent_ns: u64 },
    /// The release of these grants was acknowledged, but may not have been committed.
    Releases(Vec<GrantId>),
    /// The grants of this ledger session may include orphans.
    Audit(SessionId),
}

/// A grant that has left the holder's view without a release.
pub(in crate::node::session) struct Loss {
    /// The number of grants that were lost before it in the same step.
    pub(in crate::node::session) index: usize,
    pub(in crate::node::session) session: SessionId,
    pub(in crate::node::session) key: Key,
    pub(in crate::node::session) token: Token,
    pub(in crate::node::session) reason: LossReason,
}

/// Something to log. The holder does not log it itself, because that may make a system call.
pub(in crate::node::session) enum Notice {
    NotOpenYet(Error),
    /// The session has failed to open for longer than a cluster normally takes to start.
    StillNotOpen,
    RenewalFailed(Error),
    ReleasedUnclaimedGrant,
}
