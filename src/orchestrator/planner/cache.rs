//! The planner's copy of one schedule.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::base::{CollectTree, SessionId};
use crate::ledger::schedules::calendar::Calendar;
use crate::ledger::schedules::{
    KnownTargets, Pause, RunScope, RunSummary, Schedule, ScheduleSummary, TargetListing, Worker,
    count_eligible_nodes,
};

use super::agenda::Agenda;
use super::listing::ListingTimer;
use super::proposals::Rank;

/// The parts of a run that planning needs.
#[derive(Clone, Debug)]
pub(crate) struct CachedRun {
    pub run: u64,
    pub target: String,
    /// Earliest start time of a waiting run on the local clock, in ms; `None` if it is assigned.
    pub due_at: Option<u64>,
    pub manual: bool,
    pub force: bool,
    pub since: u64,
    pub tried_workers: Vec<SessionId>,
}

/// The parts of a schedule that planning needs.
#[derive(Debug)]
pub(crate) struct CachedSchedule {
    pub definition: Arc<Schedule>,
    pub revision: u64,
    pub created_ms: i64,
    pub paused: Option<Pause>,
    pub watermarks: BTreeMap<String, i64>,
    /// Ticks that were started before their time because a clock ran ahead, by target. They must
    /// not start again when their time comes.
    pub early: BTreeMap<String, BTreeSet<i64>>,
    last_runs: BTreeMap<String, u64>,
    /// See [`ScheduleSummary::nodes`].
    pub nodes: BTreeMap<String, i64>,
    pub listing: TargetListing,
    pub listing_timer: ListingTimer,
    /// The active runs, sorted by target and ID.
    pub runs: Vec<CachedRun>,
    pub calendar: Option<Arc<Calendar>>,
    /// End of the backoff after a rejected proposal, in Unix ms.
    pub backoff_until_ms: i64,
    /// For each target, the time since which it has been waiting to start a run, in Unix ms. If a
    /// waiting tick is missed, the next tick inherits this time. Otherwise each new tick would
    /// reset the waiting time, and a frequent schedule would never gain priority by waiting.
    pub waiting_since: BTreeMap<String, i64>,
    /// `None` if the next evaluation must cover all targets.
    pub agenda: Option<Agenda>,
    /// The targets whose watermarks may have moved since they were read, because of a proposal.
    pub proposed: BTreeSet<String>,
}

impl CachedSchedule {
    /// `clock_ms` is the ledger clock in the summary, and `local_ms` the local clock at its
    /// arrival.
    pub fn new(summary: ScheduleSummary, clock_ms: u64, local_ms: u64) -> CachedSchedule {
        let cache = |run: RunSummary| CachedRun {
            run: run.id,
            target: run.target,
            due_at: run.due_at.map(|at| local_ms + at.saturating_sub(clock_ms)),
            manual: run.manual,
            force: run.force,
            since: local_ms.saturating_sub(clock_ms.saturating_sub(run.since)),
            tried_workers: run.tried_workers,
        };
        let mut runs = Vec::from_iter(summary.runs.into_iter().map(cache));
        runs.sort_by(|a, b| a.target.cmp(&b.target));
        CachedSchedule {
            definition: summary.definition,
            revision: summary.revision,
            created_ms: summary.created_ms,
            paused: summary.paused,
            watermarks: summary.watermarks,
            early: summary.early,
            last_runs: summary.last_runs,
            nodes: summary.nodes.unwrap_or_default(),
            listing_timer: ListingTimer::new(&summary.listing),
            listing: summary.listing,
            runs,
            calendar: None,
            backoff_until_ms: i64::MIN,
            waiting_since: BTreeMap::new(),
            agenda: None,
            proposed: BTreeSet::new(),
        }
    }

    /// Describes the copy, if it has many targets and their runs keep changing the schedule.
    pub fn known_targets(&self) -> Option<KnownTargets> {
        let is_busy = !self.proposed.is_empty() || !self.runs.is_empty();
        (is_busy && self.agenda.is_some()).then(|| KnownTargets {
            schedule: self.definition.id.clone(),
            revision: self.revision,
            answers: self.listing.answers,
            proposed: self.proposed.clone(),
            digest: KnownTargets::digest(&self.watermarks, &self.proposed),
        })
    }

    /// Takes what a partial summary has omitted from `old`, whose [`KnownTargets`] it answers.
    pub fn complete(&mut self, old: &mut CachedSchedule) {
        let mut changed = Vec::new();
        for target in std::mem::take(&mut old.proposed) {
            copy_entry(&self.last_runs, &mut old.last_runs, &target);
            if copy_entry(&self.watermarks, &mut old.watermarks, &target) {
                changed.push(target);
            } else {
                // A lagging member may show the proposal's effect only in a later summary.
                self.proposed.insert(target);
            }
        }
        self.watermarks = std::mem::take(&mut old.watermarks);
        self.last_runs = std::mem::take(&mut old.last_runs);
        self.listing.targets = old.listing.targets.take();
        let is_comparable = self.created_ms == old.created_ms && self.early == old.early;
        self.agenda = old.agenda.take().filter(|_| is_comparable);
        let Some(agenda) = &mut self.agenda else { return };
        let [before, after] = [&old.runs, &self.runs].map(|runs| -> BTreeSet<(u64, &String)> {
            runs.iter().map(|run| (run.run, &run.target)).collect_tree()
        });
        changed
            .extend(before.symmetric_difference(&after).map(|(_, target)| String::clone(target)));
        agenda.invalidate(changed);
    }

    pub fn rank(&self, target: &str, at_ms: i64) -> Rank {
        Rank {
            at_ms: at_ms.saturating_sub(i64::from(self.definition.priority) * 1_000),
            last_run: self.last_runs.get(target).copied(),
        }
    }

    /// Returns how many more runs the schedule's parallelism limit allows.
    pub fn slots(&self, workers: &[Worker]) -> usize {
        let (parallel, percent) = match self.definition.scope {
            Some(RunScope::EachNode { max_parallel, max_parallel_percent, .. }) => {
                (max_parallel as usize, max_parallel_percent as usize)
            }
            Some(RunScope::EachTarget { max_parallel }) => (max_parallel as usize, 0),
            Some(RunScope::Singleton) | None => (0, 0),
        };
        let mut limit = if parallel == 0 { usize::MAX } else { parallel };
        if percent != 0 {
            let eligible = count_eligible_nodes(workers.iter(), &self.definition);
            limit = limit.min((eligible.saturating_mul(percent) / 100).max(1));
        }
        limit.saturating_sub(self.runs.iter().filter(|r| r.due_at.is_none()).count())
    }
}

/// Copies the entry of `target` from `from` to `to`. Returns whether that has changed `to`.
fn copy_entry<V: Copy + PartialEq>(
    from: &BTreeMap<String, V>,
    to: &mut BTreeMap<String, V>,
    target: &str,
) -> bool {
    match from.get(target).copied() {
        Some(value) => to.insert(target.to_owned(), value) != Some(value),
        None => to.remove(target).is_some(),
    }
}
