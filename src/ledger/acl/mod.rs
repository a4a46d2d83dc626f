//! Client permissions (the ACL) and quotas.
//!
//! An operator defines both in one text document; see [`AclTable::parse`]. The ledger replicates
//! that text, so all members have the same ACL. The member that receives a request enforces the ACL
//! before proposing it. Operations that are already in the log are applied without further checks.

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod acl_test;
mod check;
mod op;
mod quotas;
mod state;
mod table;

pub use op::{AclOp, AclOutcome, AclQuery, AclQueryResult, ClientUsage};
pub(crate) use quotas::Demand;
pub use state::Acl;
pub use table::{ACL_MAX, AclTable, Permission};
