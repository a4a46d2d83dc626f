//! Tick claims: cluster-wide at-most-once execution of periodic jobs.
//!
//! A job is identified by a name that all its callers share, and a tick is one scheduled execution
//! time. The ledger stores a high-water mark for each job: its last claimed tick. A claim succeeds
//! only for a later tick, and returns a fencing token. The log serializes claims, so each tick
//! starts at most once, regardless of the number of callers or their clock skew. The exception is a
//! forced recovery from a surviving member: if that member lacks the last claims, those ticks can
//! be claimed again.
//!
//! If the job table is full, jobs that have not been claimed for 30 days are evicted and lose their
//! high-water marks. A job counts against the quota of the client that added it, until the job has
//! gone unclaimed for 30 days.

mod op;
mod state;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests;

pub(crate) use op::check_tick;
pub use op::{ClaimInfo, ClaimOp, ClaimOutcome, ClaimPage, ClaimQuery, JobResult};
#[cfg(test)]
pub(super) use state::ClaimImage;
pub use state::Claims;
pub(super) use state::JOBS_MAX;
