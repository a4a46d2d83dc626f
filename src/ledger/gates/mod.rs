//! Gate campaigns and switchover commands.
//!
//! A gate's lease is an ordinary lock in the lock table. This component only records which locks
//! are gate leases, and which gates *campaign* for each lease. A gate campaigns by registering as a
//! candidate for the lease.
//!
//! A *switchover* is a planned handover of the lease to a successor. A switchover command is
//! addressed to the session that holds the lease. That session accepts the command, performs the
//! switchover itself and reports the result. A command expires unless it is accepted before its
//! deadline, so a process that resumes after a pause cannot execute a stale command.
//!
//! A lease may also have a *handover record*: a few bytes that its holder leaves for later holders.

mod op;
mod state;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests;

pub use op::{
    CampaignedLease, GateOp, GateOutcome, GateQuery, GateQueryResult, GateRejection,
    SwitchoverCommand, SwitchoverResult,
};
pub(super) use state::{CAMPAIGNS_MAX, RECORDS_MAX};
pub use state::{GateCampaigns, HANDOVER_RECORD_MAX, SWITCHOVER_FAILURE_MAX};

/// The watch key for changes to switchover commands. Watchers receive this component's revision in
/// place of a fencing token.
pub const GATES_WATCH_KEY: &[u8] = b"tenure/gates";
