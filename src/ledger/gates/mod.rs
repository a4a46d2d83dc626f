//! Gate campaigns and handover records.
//!
//! A gate's lease is an ordinary lock in the lock table. This component only records which locks
//! are gate leases, and which gates *campaign* for each lease. A gate campaigns by registering as a
//! candidate for the lease.
//!
//! A lease may also have a *handover record*: a few bytes that its holder leaves for later holders.

mod op;
mod state;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests;

pub use op::{CampaignedLease, GateOp, GateOutcome, GateQuery, GateQueryResult};
#[cfg(test)]
pub(super) use state::GateImage;
pub(super) use state::{CAMPAIGNS_MAX, RECORDS_MAX};
pub use state::{GateCampaigns, HANDOVER_RECORD_MAX};
