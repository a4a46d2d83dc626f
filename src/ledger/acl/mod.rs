//! Client permissions (the ACL) and quotas.
//!
//! An operator defines both in one text document; see [`AclTable::parse`]. The ledger replicates
//! that text to all members. If the text has no permission rules, each member uses those of its own
//! `acl_file` setting, or else those of the file that the ledger has recorded. The member that
//! receives a request enforces the ACL before it proposes the request.
//!
//! Some checks depend on the state of a component. The receiving member's copy of that state may be
//! stale, so those checks run later, when the operation is applied. They use the client's name and
//! limits, which the member attaches to the operation as a [`Caller`].
//!
//! | module | purpose |
//! |---|---|
//! | `table`, `state` | the parsed ACL, and the component that stores it |
//! | `check` | the permission that each operation, query and watch requires |
//! | `groups` | the same for replica groups, and the groups and servers that a client sees |
//! | `filter`, `redaction` | remove from query results and outcomes what a client may not read |
//! | `quotas` | quotas for sessions, locks and wait queues |
//! | `charges` | quotas for the tables of the components |

mod charges;
mod check;
mod filter;
mod groups;
mod op;
mod quotas;
mod redaction;
mod state;
mod table;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

pub use charges::Resource;
pub(super) use charges::{Amounts, FULL_QUOTAS_LEVEL, Item};
pub(crate) use groups::missing_serve;
pub use op::{AclOp, AclOutcome, AclQuery, AclQueryResult, Caller, ClientKind, ClientOp};
pub(crate) use quotas::{Demand, check_quota_of, quota_of};
pub use state::Acl;
#[cfg(test)]
pub(super) use state::AclImage;
pub use table::{ACL_MAX, AclTable, Permission};
