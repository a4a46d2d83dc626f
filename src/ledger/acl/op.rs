//! Operations and queries for the ACL.

use crate::base::codec::{Decode, Encode};

/// An operation on the ACL.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum AclOp {
    /// Replaces the entire ACL text. If the text is empty, each member falls back to its own
    /// `acl_file` setting.
    Set(String),
}

/// The outcome of an [`AclOp`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum AclOutcome {
    /// The ACL was replaced.
    Set,
}

/// A query of the ACL or of quota usage.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum AclQuery {
    /// The ACL text.
    Text,
    /// Each client's resource usage.
    Usage,
}

/// The result of an [`AclQuery`]. The variant matches that of the query.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum AclQueryResult {
    /// The ACL text; empty if none is set.
    Text(String),
    /// The resource usage for each session name, sorted by name.
    Usage(Vec<ClientUsage>),
}

/// The combined resource usage of all sessions with the same name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, serde::Serialize)]
pub struct ClientUsage {
    /// The session name, which is the name in the client's certificate.
    pub name: String,
    /// Number of sessions.
    pub sessions: u64,
    /// Total number of grants and waiters.
    pub locks: u64,
}
