//! [`Component`]: a sub-state-machine of the ledger with its own operations, queries and deadlines.
//!
//! A component accesses the rest of the ledger through a context. Its operations are replicated
//! through the log, as lock operations are. Components are registered only in
//! [`super::components`]. The engines that run the ledger, the wire protocol and snapshots handle
//! all components generically.

use std::time::Duration;

use crate::base::tagged::Tagged;
use crate::base::{FeatureLevel, Key, Result, SessionId, Token};

use super::acl::{Acl, Caller};
use super::common::CommonState;
use super::history::HistoryEvent;
use super::issued_leases::RequiredLock;
use super::locks::{Eligibility, LockChange, LockEffect, LockHolder};
use super::recovery::Recovery;
use super::rejection::Rejection;
use super::schedules::OrchestratorState;
use super::sessions::Sessions;

/// A part of the replicated state. Implementations must be deterministic: results may depend only
/// on the state, the operation and the context.
///
/// Everything that a component stores or sends is [`Tagged`], so that it can gain fields.
///
/// Items marked `where Self: Sized` are unavailable on `dyn Component`, which the ledger uses to
/// iterate over all components.
pub trait Component: Send {
    /// An operation that changes the state.
    type Op: Tagged
    where
        Self: Sized;
    /// The result of an operation.
    type Outcome: Tagged
    where
        Self: Sized;
    /// A read-only query.
    type Query: Tagged
    where
        Self: Sized;
    /// The result of a query.
    type QueryResult: Tagged
    where
        Self: Sized;
    /// One snapshot part.
    type Image: Tagged
    where
        Self: Sized;

    /// Checks an operation's size limits before it is logged, independently of the state.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`], naming the field.
    fn check(op: &Self::Op) -> Result<()>
    where
        Self: Sized;

    /// Returns whether the operation is idempotent: applying it twice gives the same state and the
    /// same outcome.
    fn is_idempotent(op: &Self::Op) -> bool
    where
        Self: Sized;

    /// See [`super::Op::overwrites`].
    fn overwrites(op: &Self::Op) -> bool
    where
        Self: Sized;

    /// Returns whether the operation can make the state larger. Such operations are rejected while
    /// disk space is low.
    fn grows_state(_op: &Self::Op) -> bool
    where
        Self: Sized,
    {
        true
    }

    /// Returns the feature level that introduced the
    /// operation, or the newest field that it sets. A cluster proposes the operation only after all
    /// members support this level. `sim::recordings` fails if a new operation keeps the default.
    fn feature_level(_op: &Self::Op) -> FeatureLevel
    where
        Self: Sized,
    {
        FeatureLevel::FIRST
    }

    /// Returns the feature level that a member needs to answer the query correctly. An older member
    /// rejects the query instead of ignoring its new fields. Match without a wildcard, so that a
    /// new variant must state its level.
    fn query_level(query: &Self::Query) -> FeatureLevel
    where
        Self: Sized;

    /// Returns the lock that the requesting session must hold for this operation. The ledger checks
    /// the lock and passes the result in the context.
    fn required_lock(_op: &Self::Op) -> Option<&RequiredLock>
    where
        Self: Sized,
    {
        None
    }

    /// Returns additional locks whose holders the operation needs to know. The context lists the
    /// holders in the same order.
    fn locks_read(&self, _op: &Self::Op) -> Vec<Key>
    where
        Self: Sized,
    {
        Vec::new()
    }

    /// Estimates how long [`Component::apply`] takes at most; see [`super::Ledger::cost`].
    fn cost(&self, op: &Self::Op) -> Duration
    where
        Self: Sized;

    /// Applies an operation.
    ///
    /// # Errors
    /// The reason for rejecting the operation. A rejected operation must not change the state.
    fn apply(
        &mut self,
        op: &Self::Op,
        cx: &mut ComponentContext<'_>,
    ) -> std::result::Result<Self::Outcome, Rejection>
    where
        Self: Sized;

    /// Executes a read-only query.
    fn query(&self, query: &Self::Query, cx: &QueryContext<'_>) -> Self::QueryResult
    where
        Self: Sized;

    /// Writes the state as size-limited snapshot parts. Writes nothing if the state is empty.
    ///
    /// # Errors
    /// Any error returned by `out`.
    fn write_snapshot(&self, out: &mut dyn FnMut(Self::Image) -> Result<()>) -> Result<()>
    where
        Self: Sized;

    /// Loads one part written by [`Component::write_snapshot`].
    fn load_snapshot_part(&mut self, image: Self::Image)
    where
        Self: Sized;

    /// Makes the state safe to use after a forced recovery, which restarts a cluster from an
    /// outdated state. Hosts may have acted on the changes that were lost. All sessions have ended
    /// at this point. The method has no default implementation, so that every component must handle
    /// this case.
    fn recover(&mut self, recovery: Recovery, cx: &mut ComponentContext<'_>);

    /// Returns whether a session may be granted a lock. Called only for reserved keys, which start
    /// with `tenure/`; see [`Key::is_reserved`].
    fn eligibility(&self, _lock: &Key, _session: SessionId) -> Eligibility {
        Eligibility::Unrestricted
    }

    /// Returns whether [`Component::lock_changed`] must be called for a reserved key.
    fn tracks(&self, _lock: &Key) -> bool {
        false
    }

    /// Handles a change of a lock that the component tracks. Must cause no [`LockEffect`].
    fn lock_changed(&mut self, _lock: &Key, _change: LockChange, _cx: &mut ComponentContext<'_>) {}

    /// Returns the component's current revision and its watch key, a pseudo lock key that clients
    /// can watch. Watchers are notified of every change to the component, and receive the revision
    /// in place of a fencing token. The key cannot be locked. The key followed by `/` and a *topic*
    /// fires only for the changes that name that topic.
    fn watch_revision(&self) -> Option<(&'static [u8], u64)> {
        None
    }

    /// Returns the component's next expiry deadline, in ms on the ledger clock.
    fn deadline(&self) -> Option<u64> {
        None
    }

    /// Expires up to `limit` overdue items.
    fn expire(&mut self, _limit: u32, _cx: &mut ComponentContext<'_>) {}

    /// Removes what a terminated session owns. Called exactly once for every session, so it must
    /// find the session's rows without a scan.
    ///
    /// The operation that closes or supersedes a session makes the call. For a session that has
    /// expired, the call follows the removal of its locks, which may be several entries later.
    fn remove_session(&mut self, _session: SessionId, _cx: &mut ComponentContext<'_>) {}

    /// Returns an upper bound on the time that [`Component::remove_session`] takes; zero if the
    /// session owns nothing here. It decides how many expired sessions one entry removes, so it may
    /// depend only on replicated state, and changing it changes a rule.
    fn session_cost(&self, _session: SessionId) -> Duration {
        Duration::ZERO
    }
}

/// The other components that a component may use. [`super::components`] lists them for each.
#[derive(Default)]
pub struct Peers<'a> {
    pub(super) acl: Option<&'a mut Acl>,
    pub(super) schedules: Option<&'a mut OrchestratorState>,
}

impl Peers<'_> {
    pub(super) fn acl(&self) -> &Acl {
        let Some(acl) = &self.acl else { unreachable!("the component is registered with the ACL") };
        acl
    }

    pub(super) fn acl_mut(&mut self) -> &mut Acl {
        let Some(acl) = &mut self.acl else {
            unreachable!("the component is registered with the ACL")
        };
        acl
    }
}

/// A component's view of the ledger while it executes a query.
pub struct QueryContext<'a> {
    /// The ledger time, in ms.
    pub(super) now: u64,
    pub(super) sessions: &'a Sessions,
    /// True from a forced recovery until an operator confirms the recovered state.
    pub(super) awaits_confirmation: bool,
    /// See [`super::recovery::RecoveryFloors::token`].
    pub(super) token_floor: Token,
}

/// A component's view of the ledger while it applies an operation.
pub struct ComponentContext<'a> {
    /// The ledger time, in ms.
    pub(super) now: u64,
    /// The session ID in the request, even if that session has terminated; 0 if there is none.
    pub(super) session: SessionId,
    /// The requesting session and its name; `None` if there is no session or it has terminated.
    pub(super) requester: Option<(SessionId, String)>,
    /// The client that sent the operation; `None` if no permissions or quotas apply.
    pub(super) caller: Option<&'a Caller>,
    /// Whether the session holds [`Component::required_lock`]. The error contains the token of the
    /// lock's first (oldest) holder, or 0 if the lock is free.
    pub(super) lock_check: std::result::Result<(), Token>,
    /// The first holder of each lock in [`Component::locks_read`]; `None` if the lock is free.
    pub(super) lock_holders: Vec<Option<LockHolder>>,
    pub(super) common: &'a mut CommonState,
    pub(super) sessions: &'a Sessions,
    pub(super) peers: Peers<'a>,
    /// See [`ComponentContext::wake`].
    pub(super) to_wake: Vec<SessionId>,
    /// Changes to locks, which are applied after the operation.
    pub(super) lock_effects: Vec<LockEffect>,
    /// The topics whose watchers to notify; see [`Component::watch_revision`].
    pub(super) changed_topics: Vec<String>,
    /// Events to append to the history after the operation.
    pub(super) history_events: Vec<HistoryEvent>,
}

impl ComponentContext<'_> {
    pub(super) fn is_alive(&self, session: SessionId) -> bool {
        self.sessions.is_alive(session, self.now)
    }

    /// Notifies a session's orchestrator of a change of the schedules, which a catalog batch can
    /// make too. Session 0 addresses the driver.
    pub(super) fn wake(&mut self, session: SessionId) {
        self.to_wake.push(session);
    }
}
