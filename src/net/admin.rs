//! Administrative commands that an operator sends to the cluster leader.

use crate::base::codec::{Decode, Encode};
use crate::base::{Error, LedgerLimit, Status};

/// A change to the cluster's leadership or membership. Only the leader executes it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum AdminCommand {
    /// Transfers leadership to the named member or, if `None`, to the member with the longest log.
    TransferLeader(Option<String>),
    /// Removes a member permanently. From then on, the cluster rejects a node that uses the removed
    /// member's data directory.
    RemoveMember {
        /// Name of the member.
        name: String,
        /// Whether to remove the member even if that endangers the quorum.
        force: bool,
    },
    /// Creates a single-use join token for a node.
    CreateJoinToken {
        /// SHA-256 of the token.
        hash: [u8; 32],
        /// Name of the node that may use the token.
        node: String,
        /// Token TTL, in milliseconds.
        ttl_ms: u64,
    },
    /// Raises the ledger's feature level to that of the members.
    FinishUpgrade,
    /// Raises a limit of the ledger.
    RaiseLimit {
        /// The limit.
        limit: LedgerLimit,
        /// Its new value.
        value: u64,
    },
}

impl AdminCommand {
    /// Converts the error of a retry into the error of the whole command, given that an earlier
    /// attempt may have been applied. For example, that attempt may be why the member to be removed
    /// no longer exists.
    pub(crate) fn error_of_retry(error: Error) -> Error {
        match error.status() {
            Status::InvalidArgument | Status::NotFound | Status::Forbidden => {
                error.after_unknown_outcome()
            }
            _ => error,
        }
    }
}
