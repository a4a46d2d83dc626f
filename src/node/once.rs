//! Cluster-wide at-most-once execution of periodic jobs.
//!
//! Before running the job, a caller claims the tick in the ledger. A claim succeeds only if its
//! tick is later than the job's last claimed tick. A claim is *in doubt* if its response was lost.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use serde::Serialize;

use super::Node;
use super::convert::unexpected;
use super::eviction::read_last_issued;
use super::granter::serialize_key;
use crate::base::clock::NS_PER_MS;
use crate::base::sync::lock;
use crate::base::time::millis;
use crate::base::{Error, Key, Result, SessionId, Status, Token};
use crate::engine::LedgerReader;
use crate::ledger::{ClaimOp, ClaimOutcome, ComponentOutcome, JobResult, Op, Outcome, check_tick};

/// How far a clock may be ahead before it counts as wrong.
pub(super) const AHEAD_MAX: Duration = Duration::from_secs(5 * 60);
/// Maximum number of in-doubt claims that a node remembers.
const IN_DOUBT_CLAIMS_MAX: usize = 1_024;

/// Last claimed tick of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct JobTick {
    /// Name of the job.
    #[serde(serialize_with = "serialize_key")]
    pub job: Key,
    /// The tick, in Unix ms.
    pub tick_ms: i64,
    /// The fencing token of the claim.
    pub token: Token,
    /// Name of the node or session that made the claim.
    pub node: String,
    /// Time since the claim on the ledger clock, in ms.
    pub age_ms: u64,
    /// The latest result that `tenure once` has recorded, which may be that of an earlier tick.
    pub result: Option<JobResult>,
}

/// Nonces (random request IDs) of claims whose responses were lost, by job and tick. Such a claim
/// may have succeeded. A retry reuses the nonce, so that the ledger recognizes the claim and
/// returns the same result.
#[derive(Default)]
pub(super) struct InDoubtClaims(Mutex<BTreeMap<(Key, i64), u128>>);

impl InDoubtClaims {
    fn take(&self, job: &Key, tick_ms: i64) -> Option<u128> {
        lock(&self.0).remove(&(job.clone(), tick_ms))
    }

    fn put(&self, job: Key, tick_ms: i64, nonce: u128) {
        let mut claims = lock(&self.0);
        if claims.len() >= IN_DOUBT_CLAIMS_MAX {
            claims.pop_first();
        }
        claims.insert((job, tick_ms), nonce);
    }
}

impl Node {
    /// Claims a tick of a job. Only one caller in the cluster succeeds, and receives a fencing
    /// token higher than those of all earlier ticks. `job` follows the rules for lock names, but
    /// has a separate namespace. `tick_ms` is the scheduled time in Unix ms, not the current time,
    /// so all callers compute the same value regardless of clock skew.
    ///
    /// A claimed tick is never reassigned, even if the caller exits before starting the job. After
    /// [`Status::Unavailable`] the claim may have succeeded. If the claim did succeed, repeating
    /// the same call on this node returns its token.
    ///
    /// # Errors
    /// - [`Status::Exists`] if this tick or a later one is already claimed. The error carries the
    ///   last claim's token. After a restore from a snapshot, all ticks before the restore count as
    ///   claimed, and the error carries no token.
    /// - [`Status::InvalidArgument`] for an invalid name, or a tick more than one day in the
    ///   future. The tick is checked against this node's clock and, on a client, against the
    ///   connected member's clock. Also if both the tick and this node's clock are over five
    ///   minutes ahead of cluster time.
    /// - [`Status::Limit`] if the ledger already has 16384 jobs. Jobs that have not been claimed
    ///   for 30 days are discarded.
    /// - [`Status::Unsupported`] on a lock service.
    /// - The common errors.
    pub fn once(&self, job: &[u8], tick_ms: i64) -> Result<Token> {
        let context = &self.0.context;
        context.check()?;
        let job = Key::for_host(job)
            .map_err(|e| Error::new(e.status(), e.message().replacen("key", "job", 1)))?;
        let now_ms = (context.clock.realtime_ns() / NS_PER_MS) as i64;
        check_tick(tick_ms, now_ms, "this node")?;
        let session = self.0.session.ready()?;
        #[cfg(feature = "cluster")]
        super::claim_clock::check(&context.engine, session, tick_ms, now_ms)?;
        let in_doubt = &self.0.in_doubt_claims;
        let earlier = in_doubt.take(&job, tick_ms);
        let nonce = earlier.unwrap_or_else(|| context.nonce());
        let op = ClaimOp::Claim { job: job.clone(), tick_ms, nonce };
        let outcome = match context.engine.execute_op(session, op) {
            Ok(Outcome::Component(ComponentOutcome::Claims(outcome))) => outcome,
            failure => {
                let error = failure.map_or_else(|error| error, unexpected);
                // The failure of a retry says nothing about the earlier attempt.
                if earlier.is_some() || error.status() == Status::Unavailable {
                    in_doubt.put(job, tick_ms, nonce);
                }
                return Err(error);
            }
        };
        match outcome {
            ClaimOutcome::Claimed { token } => Ok(token),
            ClaimOutcome::BeforeRestore { restored_ms } => {
                tracing::warn!(%job, tick_ms, "skipped a tick from before the restore");
                let message = format!(
                    "cannot claim tick {tick_ms}: it may have run before the cluster was restored \
                     from a snapshot at {restored_ms} (Unix ms)"
                );
                Err(Error::new(Status::Exists, message))
            }
            ClaimOutcome::Taken { tick_ms: last_ms, token } => {
                let ahead_ms = last_ms.saturating_sub(now_ms.max(tick_ms));
                if ahead_ms > AHEAD_MAX.as_millis() as i64 {
                    tracing::warn!(
                        %job,
                        last_ms,
                        "the last claimed tick is in the future, perhaps because a clock was \
                         wrong; to run the job before that tick, rename the job"
                    );
                }
                let message = format!(
                    "cannot claim tick {tick_ms}: it or a later tick is already claimed \
                     (last claimed: {last_ms}, Unix ms)"
                );
                Err(Error::new(Status::Exists, message).with_token(token.0))
            }
            ClaimOutcome::Finished => {
                Err(unexpected(Outcome::Component(ComponentOutcome::Claims(outcome))))
            }
        }
    }

    /// Records how the program of the claim with `token` has ended, for [`Node::job_ticks`]. Does
    /// nothing until an upgrade is finished, because it would rule out a downgrade.
    ///
    /// # Errors
    /// The common errors.
    pub fn finish_job(
        &self,
        job: &[u8],
        token: Token,
        exit_status: u8,
        duration: Duration,
    ) -> Result<()> {
        self.0.context.check()?;
        let (engine, job) = (&self.0.context.engine, Key::for_host(job)?);
        let op =
            Op::from(ClaimOp::Finish { job, token, exit_status, duration_ms: millis(duration) });
        if read_last_issued(engine)?.is_some_and(|last| last.level >= op.feature_level()) {
            engine.execute_op(SessionId(0), op)?;
        }
        Ok(())
    }

    /// Lists the last claimed tick of up to `limit` jobs whose names start with `prefix`, sorted by
    /// name.
    ///
    /// # Errors
    /// The common errors; see [`Node`].
    pub fn job_ticks(&self, prefix: &[u8], limit: usize) -> Result<Vec<JobTick>> {
        self.0.context.check()?;
        let claims = self.0.context.engine.claims(prefix, limit)?;
        let tick = |claim: crate::ledger::ClaimInfo| JobTick {
            job: claim.job,
            tick_ms: claim.tick_ms,
            token: claim.token,
            node: claim.node,
            age_ms: claim.age_ms,
            result: claim.result,
        };
        Ok(claims.into_iter().map(tick).collect())
    }
}
