//! Jobs whose ticks are started once in the whole cluster.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use serde::Serialize;

use super::Node;
use super::convert::unexpected;
use super::granter::text;
use crate::base::clock::NS_PER_MS;
use crate::base::sync::lock;
use crate::base::{Error, Key, Result, Status, Token};
use crate::engine::LedgerReader;
use crate::ledger::{ClaimOp, ClaimOutcome, ComponentOutcome, Outcome};

/// Longest time by which a tick may be ahead of this node's clock. A tick in the wrong unit would
/// otherwise keep all later ones from being claimed.
pub const TICK_AHEAD_MAX: Duration = Duration::from_secs(86_400);

/// Most claims without an answer that a node remembers.
const UNANSWERED_MAX: usize = 1_024;

/// Last claimed tick of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct JobTick {
    /// Name of the job.
    #[serde(serialize_with = "text")]
    pub job: Key,
    /// The tick, ms since 1970 in UTC.
    pub tick_ms: i64,
    /// The fencing token of the claim.
    pub token: Token,
    /// Name of the node or session that made the claim.
    pub node: String,
    /// Time since the claim on the ledger's clock, ms.
    pub age_ms: u64,
}

/// Nonces of claims whose answers were lost, by job and tick. The cluster may have given the tick
/// to such a claim, so the next one for it uses the same nonce, and gets the same answer.
#[derive(Default)]
pub(super) struct UnansweredClaims(Mutex<BTreeMap<(Key, i64), u128>>);

impl UnansweredClaims {
    fn take(&self, job: &Key, tick_ms: i64) -> Option<u128> {
        lock(&self.0).remove(&(job.clone(), tick_ms))
    }

    fn put(&self, job: Key, tick_ms: i64, nonce: u128) {
        let mut claims = lock(&self.0);
        if claims.len() >= UNANSWERED_MAX {
            claims.pop_first();
        }
        claims.insert((job, tick_ms), nonce);
    }
}

impl Node {
    /// Claims a tick of a job: of all callers in the cluster one gets it, with a fencing token that
    /// is larger than those of all earlier ticks. `job` has the form of a lock's name and is
    /// independent of locks. `tick_ms` is the instant at which the job is due by its timetable, ms
    /// since 1970 in UTC: all callers derive the same one, whatever their clocks show.
    ///
    /// The tick belongs to the caller from then on and is given to nobody else, even if the caller
    /// ends before it has started the job. After [`Status::Unavailable`] the tick may have been
    /// claimed for this node: the same call, repeated on this node, then succeeds.
    ///
    /// # Errors
    /// [`Status::Held`] when this tick or a later one was claimed before; the error's token is that
    /// of the last claim. [`Status::InvalidArgument`] for the name, or a tick that is further ahead
    /// of this node's clock than [`TICK_AHEAD_MAX`]. [`Status::Limit`] when the ledger has 16384
    /// jobs; it drops those that were not claimed for 30 days. [`Status::Unsupported`] over a
    /// host's lock service. The errors common to all calls.
    pub fn once(&self, job: &[u8], tick_ms: i64) -> Result<Token> {
        let context = &self.0.context;
        context.check()?;
        let job = Key::of_host(job)
            .map_err(|e| Error::new(e.status(), e.message().replacen("key", "job", 1)))?;
        let now_ms = (context.clock.realtime_ns() / NS_PER_MS) as i64;
        let latest_ms = now_ms.saturating_add(TICK_AHEAD_MAX.as_millis() as i64);
        if tick_ms > latest_ms {
            let ahead = tick_ms.saturating_sub(now_ms) / 1000;
            return Err(Error::invalid(
                "tick",
                format_args!("{ahead} s ahead of this node's clock, at most a day"),
            ));
        }
        let session = self.0.session.ready()?;
        let unanswered = &self.0.unanswered_claims;
        let nonce = unanswered.take(&job, tick_ms).unwrap_or_else(|| context.nonce());
        let op = ClaimOp::Claim { job: job.clone(), tick_ms, nonce };
        let outcome = match context.engine.execute_op(session, op) {
            Ok(Outcome::Component(ComponentOutcome::Claims(outcome))) => outcome,
            Ok(other) => return Err(unexpected(other)),
            Err(error) => {
                if error.status() == Status::Unavailable {
                    unanswered.put(job, tick_ms, nonce);
                }
                return Err(error);
            }
        };
        match outcome {
            ClaimOutcome::Claimed { token } => Ok(token),
            ClaimOutcome::Taken { tick_ms: last_ms, token } => {
                if last_ms > latest_ms {
                    tracing::warn!(
                        job = %String::from_utf8_lossy(job.as_bytes()),
                        last_ms,
                        "the last claimed tick is more than a day ahead, because a clock was wrong: \
                         the job rests until then, unless it gets another name"
                    );
                }
                let text = format!("the last claimed tick is {last_ms}, not before {tick_ms}");
                Err(Error::new(Status::Held, text).with_token(token.0))
            }
        }
    }

    /// Lists the last claimed ticks of the jobs whose names begin with `prefix`, sorted by name, at
    /// most `limit`.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub fn job_ticks(&self, prefix: &[u8], limit: usize) -> Result<Vec<JobTick>> {
        self.0.context.check()?;
        let claims = self.0.context.engine.claims(prefix, limit)?;
        let tick = |claim: crate::ledger::ClaimInfo| JobTick {
            job: claim.job,
            tick_ms: claim.tick_ms,
            token: claim.token,
            node: claim.node,
            age_ms: claim.age_ms,
        };
        Ok(claims.into_iter().map(tick).collect())
    }
}
