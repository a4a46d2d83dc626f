//! Operations and queries for tick claims.

use std::time::Duration;

use crate::base::tagged::{self, Decode, Encode};
use crate::base::{Error, Key, Result, Token};

/// Maximum time by which a tick may be ahead of the wall clock. Without this limit, a tick in the
/// wrong unit (microseconds, for example) would be recorded far in the future, and every correct
/// tick would then be rejected as too old.
const TICK_AHEAD_MAX: Duration = Duration::from_secs(86_400);

/// Checks a tick against [`TICK_AHEAD_MAX`]. The ledger cannot make this check, because it has no
/// wall clock. `now_ms` is the current Unix time. `owner` tells the error message whose clock was
/// read, for example "this node".
///
/// # Errors
/// [`crate::base::Status::InvalidArgument`].
pub(crate) fn check_tick(tick_ms: i64, now_ms: i64, owner: &str) -> Result<()> {
    let ahead_ms = tick_ms.saturating_sub(now_ms);
    if ahead_ms <= TICK_AHEAD_MAX.as_millis() as i64 {
        return Ok(());
    }
    let ahead_s = ahead_ms / 1000;
    let cause = format_args!("is {ahead_s} s ahead of {owner}'s clock; the limit is one day");
    Err(Error::invalid("tick", cause))
}

/// An operation on a job's ticks.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ClaimOp {
    /// Claims a tick, which must be later than the job's last claimed tick.
    #[n(0)]
    Claim {
        /// The job name.
        #[n(0)]
        job: Key,
        /// The tick, in ms since the Unix epoch.
        #[n(1)]
        tick_ms: i64,
        /// Random value chosen by the caller, which makes the claim idempotent.
        #[cbor(n(2), with = "tagged::adapted")]
        nonce: u128,
    },
    /// Records how the program of a recent claim has ended, unless a later claim has a result.
    #[n(1)]
    Finish {
        /// The job name.
        #[n(0)]
        job: Key,
        /// The claim's fencing token.
        #[n(1)]
        token: Token,
        /// See [`JobResult::exit_status`].
        #[n(2)]
        exit_status: u8,
        /// See [`JobResult::duration_ms`].
        #[n(3)]
        duration_ms: u64,
    },
}

impl ClaimOp {
    pub(crate) fn job(&self) -> &Key {
        let (ClaimOp::Claim { job, .. } | ClaimOp::Finish { job, .. }) = self;
        job
    }
}

/// How the program of a claimed tick has ended.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, serde::Serialize)]
pub struct JobResult {
    /// The tick, in ms since the Unix epoch.
    #[n(0)]
    pub tick_ms: i64,
    /// The exit status, as a shell reports it.
    #[n(1)]
    pub exit_status: u8,
    /// How long the program ran, in ms.
    #[n(2)]
    pub duration_ms: u64,
}

/// The outcome of a [`ClaimOp`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ClaimOutcome {
    /// The caller has claimed the tick.
    #[n(0)]
    Claimed {
        /// The fencing token.
        #[n(0)]
        token: Token,
    },
    /// This tick or a later one has already been claimed. Nothing was changed.
    #[n(1)]
    Taken {
        /// The last claimed tick, in ms since the Unix epoch.
        #[n(0)]
        tick_ms: i64,
        /// The last claim's fencing token.
        #[n(1)]
        token: Token,
    },
    /// The tick may have been claimed before the cluster was restored from a snapshot. Nothing was
    /// changed.
    #[n(2)]
    BeforeRestore {
        /// The time of the restore, in ms since the Unix epoch.
        #[n(0)]
        restored_ms: i64,
    },
    /// The result has been recorded, or is outdated.
    #[n(3)]
    Finished,
}

/// Lists the last claim of each job, sorted by job name.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ClaimQuery {
    /// The job name prefix to match.
    #[cbor(n(0), with = "tagged::bytes")]
    pub prefix: Vec<u8>,
    /// Maximum number of jobs. A page has at most [`super::super::PAGE_ROWS`].
    #[n(1)]
    pub limit: u64,
    /// Pagination cursor: only names after this one are returned.
    #[n(2)]
    pub after: Option<Key>,
}

/// The result of [`ClaimQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ClaimPage {
    /// The matching claims, sorted by key.
    #[n(0)]
    pub claims: Vec<ClaimInfo>,
}

/// A job's last claim in a query result.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ClaimInfo {
    /// The job name.
    #[n(0)]
    pub job: Key,
    /// The last claimed tick, in ms since the Unix epoch.
    #[n(1)]
    pub tick_ms: i64,
    /// The claim's fencing token.
    #[n(2)]
    pub token: Token,
    /// The claiming session's name; empty if the claim had no live session.
    #[n(3)]
    pub node: String,
    /// Time since the claim, in ms on the ledger clock.
    #[n(4)]
    pub age_ms: u64,
    /// The latest result, which may be that of an earlier claim.
    #[cbor(n(5), decode_with = "tagged::optional")]
    pub result: Option<JobResult>,
}
