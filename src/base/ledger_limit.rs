//! [`LedgerLimit`]: the limits that an operator can raise in a running cluster.

use super::codec::{Decode, Encode};
use super::{Config, Result};

/// A limit of the ledger. None can be lowered, because a snapshot that exceeds a limit does not
/// load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum LedgerLimit {
    /// The number of grants and waiters.
    Locks,
    /// The number of sessions.
    Sessions,
    /// The length of a key's wait queue.
    WaitersPerKey,
}

impl LedgerLimit {
    /// Every limit.
    pub const ALL: [LedgerLimit; 3] =
        [LedgerLimit::Locks, LedgerLimit::Sessions, LedgerLimit::WaitersPerKey];

    /// Returns the name of the setting that gives a new ledger this limit.
    pub fn setting(self) -> &'static str {
        match self {
            LedgerLimit::Locks => "max_locks",
            LedgerLimit::Sessions => "max_sessions",
            LedgerLimit::WaitersPerKey => "max_waiters_per_key",
        }
    }

    /// Checks that the limit's setting allows `value`.
    ///
    /// # Errors
    /// [`super::Status::InvalidArgument`].
    pub fn check(self, value: u64) -> Result<()> {
        Config::default().set(self.setting(), &value.to_string()).map(drop)
    }
}
