//! [`Claims`]: the ledger component that stores tick claims.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::base::tagged::{self, Decode, Encode};
use crate::base::{FeatureLevel, Key, Result, Token};

use super::super::acl::Item;
use super::super::component::{Component, ComponentContext, QueryContext};
use super::super::cost::row_cost;
use super::super::key_range::KeyRange;
use super::super::parts::split;
use super::super::reads::page_rows;
use super::super::recovery::Recovery;
use super::super::rejection::{LimitKind, Rejection};
use super::super::schedules::RUN_RECORDS;
use super::op::{ClaimInfo, ClaimOp, ClaimOutcome, ClaimPage, ClaimQuery, JobResult};

/// Maximum number of jobs in the ledger.
pub(in crate::ledger) const JOBS_MAX: u64 = 16_384;
/// How long a job is protected from eviction after its last claim: 30 days, in ms of ledger time.
pub(super) const RETENTION_MS: u64 = 30 * 86_400_000;
/// Number of claims retained per job to deduplicate retries. The last claim alone is not enough,
/// because a retry can arrive after other callers have claimed later ticks.
pub(super) const RETAINED_CLAIMS: usize = 8;
/// Maximum number of jobs that one claim retires.
const RETIREMENTS_PER_CLAIM: usize = 8;
/// The time that it takes to retire a job.
const RETIREMENT_COST: Duration = Duration::from_micros(4);
/// Maximum number of jobs in one snapshot part.
const PART_ITEMS: usize = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct TickClaim {
    #[n(0)]
    tick_ms: i64,
    #[n(1)]
    token: Token,
    #[cbor(n(2), with = "tagged::adapted")]
    nonce: u128,
}

/// A job's recent claims.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct JobRecord {
    #[n(0)]
    last: TickClaim,
    /// Earlier claims, oldest first. A job retains at most [`RETAINED_CLAIMS`] claims, including
    /// `last`.
    #[n(1)]
    earlier: Vec<TickClaim>,
    /// The name of the session that made the last claim.
    #[n(2)]
    node: String,
    /// The ledger time of the last claim, in ms.
    #[n(3)]
    at: u64,
    /// Whether the job no longer counts against a quota, and may be evicted.
    #[n(4)]
    is_retired: bool,
    /// The result of the latest claim that has one.
    #[cbor(n(5), decode_with = "tagged::optional")]
    result: Option<JobResult>,
}

impl JobRecord {
    fn finish(&mut self, token: Token, exit_status: u8, duration_ms: u64) {
        let mut claims = std::iter::once(&self.last).chain(&self.earlier);
        let Some(&TickClaim { tick_ms, .. }) = claims.find(|claim| claim.token == token) else {
            return;
        };
        if self.result.as_ref().is_none_or(|known| known.tick_ms < tick_ms) {
            self.result = Some(JobResult { tick_ms, exit_status, duration_ms });
        }
    }
}

/// The recent claims of all jobs.
#[derive(Debug, Default)]
pub struct Claims {
    jobs: BTreeMap<Key, JobRecord>,
    /// The jobs that are not retired, as (time of the last claim, job name). Derived from `jobs`.
    by_age: BTreeSet<(u64, Key)>,
    /// The same for the retired jobs.
    retired: BTreeSet<(u64, Key)>,
}

impl Claims {
    /// Returns the last claims of up to `limit` jobs in `range`, sorted by job name.
    pub(crate) fn infos(&self, range: &KeyRange<'_>, limit: usize, now: u64) -> Vec<ClaimInfo> {
        let info = |(job, record): (&Key, &JobRecord)| ClaimInfo {
            job: job.clone(),
            tick_ms: record.last.tick_ms,
            token: record.last.token,
            node: record.node.clone(),
            age_ms: now.saturating_sub(record.at),
            result: record.result.clone(),
        };
        range.scan(&self.jobs).take(limit).map(info).collect()
    }

    /// Returns the number of jobs.
    pub(in crate::ledger) fn job_count(&self) -> usize {
        self.jobs.len()
    }

    /// If the table is full, evicts the oldest retired job.
    fn evict_if_full(&mut self) -> std::result::Result<(), Rejection> {
        if self.jobs.len() as u64 >= JOBS_MAX {
            let full = Rejection::Limit { kind: LimitKind::Jobs, max: JOBS_MAX };
            self.jobs.remove(&self.retired.pop_first().ok_or(full)?.1);
        }
        Ok(())
    }

    /// Retires a few of the jobs that have not been claimed for [`RETENTION_MS`].
    fn retire_old_jobs(&mut self, cx: &mut ComponentContext<'_>) {
        let now = cx.now;
        let is_old = |(at, _): &(u64, Key)| now.saturating_sub(*at) >= RETENTION_MS;
        for _ in 0..RETIREMENTS_PER_CLAIM {
            if self.by_age.first().is_some_and(is_old)
                && let Some((at, job)) = self.by_age.pop_first()
                && let Some(record) = self.jobs.get_mut(&job)
            {
                record.is_retired = true;
                cx.release_charge(&Item::Job(job.clone()));
                self.retired.insert((at, job));
            }
        }
    }
}

/// One snapshot part.
#[derive(Debug, Encode, Decode)]
pub enum ClaimImage {
    /// Consecutive jobs.
    #[n(0)]
    Jobs(#[n(0)] Vec<(Key, JobRecord)>),
}

impl Component for Claims {
    type Op = ClaimOp;
    type Outcome = ClaimOutcome;
    type Query = ClaimQuery;
    type QueryResult = ClaimPage;
    type Image = ClaimImage;

    fn check(_: &ClaimOp) -> Result<()> {
        Ok(())
    }

    fn is_idempotent(_: &ClaimOp) -> bool {
        true
    }

    fn overwrites(_: &ClaimOp) -> bool {
        false
    }

    // Claims are allowed while disk space is low, because the job may be the one that frees space.
    fn grows_state(_: &ClaimOp) -> bool {
        false
    }

    fn feature_level(op: &ClaimOp) -> FeatureLevel {
        match op {
            ClaimOp::Claim { .. } => FeatureLevel::FIRST,
            ClaimOp::Finish { .. } => RUN_RECORDS,
        }
    }

    fn cost(&self, op: &ClaimOp) -> Duration {
        row_cost(op.job()) + RETIREMENT_COST * self.by_age.len().min(RETIREMENTS_PER_CLAIM) as u32
    }

    fn apply(
        &mut self,
        op: &ClaimOp,
        cx: &mut ComponentContext<'_>,
    ) -> std::result::Result<ClaimOutcome, Rejection> {
        let (job, tick_ms, nonce) = match op {
            ClaimOp::Claim { job, tick_ms, nonce } => (job, tick_ms, nonce),
            ClaimOp::Finish { job, token, exit_status, duration_ms } => {
                if let Some(record) = self.jobs.get_mut(job) {
                    record.finish(*token, *exit_status, *duration_ms);
                }
                return Ok(ClaimOutcome::Finished);
            }
        };
        if let Some(restored_ms) =
            cx.common.floors.tick_ms.filter(|restored_ms| tick_ms <= restored_ms)
        {
            return Ok(ClaimOutcome::BeforeRestore { restored_ms });
        }
        self.retire_old_jobs(cx);
        let (mut earlier, mut result) = (Vec::new(), None);
        if let Some(record) = self.jobs.get_mut(job) {
            let is_same_claim =
                |claim: &&TickClaim| (claim.tick_ms, claim.nonce) == (*tick_ms, *nonce);
            let duplicate =
                std::iter::once(&record.last).chain(&record.earlier).find(is_same_claim);
            if let Some(TickClaim { token, .. }) = duplicate {
                return Ok(ClaimOutcome::Claimed { token: *token });
            }
            let TickClaim { tick_ms: last_ms, token, .. } = record.last;
            if *tick_ms <= last_ms {
                return Ok(ClaimOutcome::Taken { tick_ms: last_ms, token });
            }
            if record.is_retired {
                cx.charge(Item::Job(job.clone()), 1)?;
            }
            let index = if record.is_retired { &mut self.retired } else { &mut self.by_age };
            index.remove(&(record.at, job.clone()));
            (earlier, result) = (std::mem::take(&mut record.earlier), record.result.take());
            earlier.push(record.last);
            earlier.drain(..(earlier.len() + 1).saturating_sub(RETAINED_CLAIMS));
        } else {
            self.evict_if_full()?;
            cx.charge(Item::Job(job.clone()), 1)?;
        }
        let token = cx.common.next_token();
        debug_assert!(
            earlier.last().is_none_or(|last| last.tick_ms < *tick_ms && last.token < token),
            "the ticks and tokens of a job increase together"
        );
        let last = TickClaim { tick_ms: *tick_ms, token, nonce: *nonce };
        let node = cx.requester.as_ref().map_or_else(String::new, |(_, name)| name.clone());
        self.by_age.insert((cx.now, job.clone()));
        let record = JobRecord { last, earlier, node, at: cx.now, is_retired: false, result };
        self.jobs.insert(job.clone(), record);
        Ok(ClaimOutcome::Claimed { token })
    }

    fn query_level(query: &ClaimQuery) -> FeatureLevel {
        let ClaimQuery { prefix: _, limit: _, after: _ } = query;
        FeatureLevel::FIRST
    }

    fn query(&self, query: &ClaimQuery, cx: &QueryContext<'_>) -> ClaimPage {
        let range = KeyRange::prefix(&query.prefix).after(query.after.as_ref());
        ClaimPage { claims: self.infos(&range, page_rows(query.limit), cx.now) }
    }

    // Nothing to do here: `apply` rejects every tick up to the time of the last restore from a
    // snapshot file. That check also protects jobs that are missing from the restored state.
    fn recover(&mut self, _: Recovery, _: &mut ComponentContext<'_>) {}

    fn write_snapshot(&self, out: &mut dyn FnMut(Self::Image) -> Result<()>) -> Result<()> {
        split(
            self.jobs.iter().map(|(job, record)| (job.clone(), record.clone())),
            PART_ITEMS,
            |part| out(ClaimImage::Jobs(part)),
        )
    }

    fn load_snapshot_part(&mut self, ClaimImage::Jobs(image): ClaimImage) {
        for (job, record) in &image {
            let index = if record.is_retired { &mut self.retired } else { &mut self.by_age };
            index.insert((record.at, job.clone()));
        }
        self.jobs.extend(image);
    }
}
