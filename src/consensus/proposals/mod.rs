//! The path of an operation into the log: queueing, forwarding, timestamps and acknowledgement.

pub(super) mod authorization;
mod backlogs;
pub(super) mod batch;
pub(super) mod commit_demand;
pub(super) mod early_releases;
pub(super) mod proposer;
pub(super) mod queue;
pub(super) mod stamper;
