//! Client permissions (the ACL) and quotas.
//!
//! An operator defines both in one text document; see [`RightsTable::parse`]. The ledger replicates
//! that text, so all members have the same ACL. The member that receives a request enforces the ACL
//! before proposing it. Operations that are already in the log are applied without further checks.

mod check;
mod op;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod rights_test;
mod shares;
mod state;
mod table;

pub use op::{ClientUsage, RightsOp, RightsOutcome, RightsQuery, RightsQueryResult};
pub(crate) use shares::Demand;
pub use state::Rights;
pub use table::{RIGHTS_MAX, RightsTable, Verb};
