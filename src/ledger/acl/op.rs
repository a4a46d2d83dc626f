//! Operations and queries for the ACL.

use super::super::command::{Op, Request};
use super::super::components::ComponentOp;
use super::super::key_range::KeyRange;
use super::super::view::ClientUsage;
use crate::base::tagged::{self, Decode, Encode};

/// The client on whose behalf a member proposes an operation, with the limits that the member's ACL
/// sets for that client.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Caller {
    /// The name in the client's certificate. A client without a certificate has no individual
    /// quota.
    #[n(0)]
    pub name: Option<String>,
    /// The client's quota, as a percentage of each limit.
    #[n(1)]
    pub quota_percent: u32,
    /// The name prefixes on which the client has the `ddl` permission. Empty unless the operation
    /// is a catalog commit.
    #[n(2)]
    pub ddl_prefixes: Vec<String>,
}

/// How the ACL identifies a server or a worker that is a client of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ClientKind {
    /// By its name, which is that of its certificate.
    #[n(0)]
    Certified,
    /// It has no certificate, and matches only the client pattern `*`.
    #[n(1)]
    Anonymous,
}

impl Caller {
    pub(in crate::ledger) fn kind(&self) -> ClientKind {
        if self.name.is_some() { ClientKind::Certified } else { ClientKind::Anonymous }
    }

    /// Returns the names of the catalog objects that the client may change.
    pub(in crate::ledger) fn ddl_names(&self) -> KeyRange<'_> {
        KeyRange::prefixes(self.ddl_prefixes.iter().map(String::as_bytes).collect())
    }
}

/// A client's operation on a component.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ClientOp {
    /// The client.
    #[n(0)]
    pub caller: Caller,
    /// The operation.
    #[n(1)]
    pub op: ComponentOp,
}

impl Request {
    /// Attaches a client's limits to an operation on a component.
    pub(crate) fn with_caller(self, caller: Option<Caller>) -> Request {
        let op = match (self.op, caller) {
            (Op::Component(op), Some(caller)) => Op::Client(Box::new(ClientOp { caller, op })),
            (op, _) => op,
        };
        Request { op, ..self }
    }
}

/// An operation on the ACL.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum AclOp {
    /// Replaces the entire ACL text. If the text has no permission rules, each member falls back to
    /// the permissions in its own `acl_file` setting, or else to the recorded file. If the text has
    /// no quota rules either, the quotas also come from that file.
    #[n(0)]
    Set(#[n(0)] String),
    /// Records the text of a member's `acl_file`. While the ACL has no permission rules, the ledger
    /// derives the servers' permissions on groups from this text. Only the removal of the ACL
    /// records the empty text.
    #[n(1)]
    SetDefault(#[n(0)] String),
}

/// The outcome of an [`AclOp`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum AclOutcome {
    /// The ACL was replaced.
    #[n(0)]
    Set,
}

/// A query of the ACL or of quota usage.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum AclQuery {
    /// The ACL text.
    #[n(0)]
    Text,
    /// The resource usage of the first [`super::super::PAGE_MAX`] clients after this name.
    #[n(1)]
    Usage(#[n(0)] String),
}

/// The result of an [`AclQuery`]. The variant matches that of the query.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum AclQueryResult {
    /// The ACL text; empty if none is set.
    #[n(0)]
    Text(#[n(0)] String),
    /// The resource usage for each session name, sorted by name.
    #[n(1)]
    Usage(#[n(0)] Vec<ClientUsage>),
}

tagged::embed!(ClientOp, |client: &ClientOp| client.op.feature_level());
