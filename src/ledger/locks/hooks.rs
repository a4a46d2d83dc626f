//! [`Hooks`]: all that the lock table knows of the ledger's components, such as groups and jobs.

use crate::base::{Key, LedgerTime, SessionId, Token};

use super::super::outcome::TerminationReason;

/// The calls that the lock table makes to the components. None of them can reach the lock table. A
/// component that needs a lock changed leaves a [`LockEffect`], which is applied when the operation
/// ends.
pub(crate) trait Hooks {
    /// Returns whether a session may be granted a lock. Only a reserved key can be restricted.
    fn eligibility(&self, key: &Key, session: SessionId) -> Eligibility;

    /// Notifies the components that track a reserved lock. Returns whether one of them has changed.
    fn report_lock_change(&mut self, key: &Key, change: LockChange) -> bool;

    /// Records in the history that a session has lost a lock.
    fn record_loss(
        &mut self,
        session: SessionId,
        key: &Key,
        token: Token,
        reason: TerminationReason,
    );

    /// Removes what the components keep for a session that has ended.
    fn remove_session_from_components(&mut self, session: SessionId);
}

/// Whether the components allow a session to be granted a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Eligibility {
    /// The normal granting rules apply.
    Unrestricted,
    /// The session is the only one that may be granted the lock, regardless of arrival order.
    Chosen,
    /// The session is not currently eligible, but may wait for the lock.
    Excluded,
}

/// What a component's operation requires of a lock.
#[derive(Debug)]
pub enum LockEffect {
    /// Recheck the wait queue, because eligibility has changed.
    Recheck(Key),
    /// Forcibly revoke the lock's grants.
    Revoke(Key),
    /// End this session's grant at once, because its process has exited.
    Release(Key, SessionId),
}

/// What has happened to a lock.
#[derive(Clone, Copy, Debug)]
pub enum LockChange {
    /// The lock is now held under this token, or is free.
    Holder(Option<Token>),
    /// The lock has been released by force. It may have been free already.
    Revoked,
    /// A lock-delay lasts until this time.
    Delayed(LedgerTime),
}

/// The holder of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockHolder {
    /// The session that holds the lock.
    pub session: SessionId,
    /// The grant's fencing token.
    pub token: Token,
}
