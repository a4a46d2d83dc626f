//! What the driver reads: the changes since its last read, a page at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use crate::base::tagged::{self, Decode, Encode};
use crate::base::{CollectTree, SessionId, work};

use super::listing::TargetListing;
use super::query::take_page;
use super::schedule::Schedule;
use super::state::{
    OrchestratorState, Pause, Run, RunBudget, RunState, ScheduleEntry, TOMBSTONES_MAX, Worker,
};

/// Maximum number of [`RunSummary::tried_workers`] in the summary of one schedule.
const TRIED_WORKERS_MAX: usize = 65_536;

/// Maximum number of [`KnownTargets`] in one query. Further ones are ignored.
pub const KNOWN_SCHEDULES_MAX: usize = 16;
/// Maximum number of [`KnownTargets::proposed`] for which a summary is partial.
const PROPOSED_TARGETS_MAX: usize = 1_024;

/// What a copy knows about the targets of a schedule. Every run changes its schedule, so a tick
/// with thousands of targets would otherwise send all of them again and again.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct KnownTargets {
    /// ID of the schedule.
    #[n(0)]
    pub schedule: String,
    /// Revision of the definition.
    #[n(1)]
    pub revision: u64,
    /// See [`TargetListing::answers`].
    #[n(2)]
    pub answers: u64,
    /// The targets whose watermarks the driver has proposed to move.
    #[n(3)]
    pub proposed: BTreeSet<String>,
    /// The [digest](KnownTargets::digest) of all other watermarks. It reveals a change that the
    /// driver has not caused, such as a rewind or a reset.
    #[n(4)]
    pub digest: u64,
}

impl KnownTargets {
    /// Sums up the watermarks of the targets that are not in `proposed`. It reads no other name,
    /// and so takes microseconds for thousands of targets.
    pub fn digest(watermarks: &BTreeMap<String, i64>, proposed: &BTreeSet<String>) -> u64 {
        // Without the mixing, equal steps forward and back would cancel out.
        let add = |sum: u64, at_ms: &i64| {
            let product = u128::from(*at_ms as u64) * 0x9e37_79b9_7f4a_7c15;
            sum.wrapping_add((product >> 64) as u64 ^ product as u64)
        };
        let excluded = proposed.iter().filter_map(|target| watermarks.get(target)).fold(0, add);
        watermarks.values().fold(0, add).wrapping_sub(excluded)
    }

    fn matches(&self, entry: &ScheduleEntry) -> bool {
        (self.revision, self.answers) == (entry.revision, entry.listing.answers)
            && self.proposed.len() <= PROPOSED_TARGETS_MAX
            && self.digest == Self::digest(&entry.watermarks, &self.proposed)
    }
}

/// How much a copy of the schedules knows. The default is an empty copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ChangeCursor {
    /// The state version up to which the copy has the removals.
    #[n(0)]
    version: u64,
    /// The state version up to which it has the changed schedules. Lower between two pages.
    #[n(1)]
    schedules: u64,
    /// The same for the changed workers.
    #[n(2)]
    workers: u64,
}

impl ChangeCursor {
    /// Returns whether a further page follows.
    pub fn has_more(self) -> bool {
        !self.covers(self)
    }

    /// Returns whether the copy has all changes that had happened when `earlier` was issued.
    pub fn covers(self, earlier: ChangeCursor) -> bool {
        self.schedules.min(self.workers) >= earlier.version.min(self.version)
    }
}

/// One page of the changes after a [`ChangeCursor`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ScheduleChanges {
    /// The cursor of a copy that has applied this page.
    #[n(0)]
    pub cursor: ChangeCursor,
    /// The ledger clock, in ms.
    #[n(1)]
    pub clock_ms: u64,
    /// Latest wall time at which a driver dispatched work, in Unix ms.
    #[n(2)]
    pub nominal_ms: i64,
    /// The workers whose registrations have changed.
    #[n(3)]
    pub workers: Vec<Worker>,
    /// The session of every worker and its number of runs, ordered by session.
    #[n(4)]
    pub loads: Vec<(SessionId, u32)>,
    /// All budgets.
    #[n(5)]
    pub budgets: BTreeMap<String, RunBudget>,
    /// The IDs of the removed schedules. `None` if the ledger no longer knows them: the copy must
    /// then discard all schedules, and gets them anew.
    #[cbor(n(6), decode_with = "tagged::optional")]
    pub removed: Option<Vec<String>>,
    /// The schedules that have changed.
    #[n(7)]
    pub schedules: Vec<ScheduleSummary>,
    /// The global pause, if any.
    #[cbor(n(8), decode_with = "tagged::optional")]
    pub paused: Option<Pause>,
    /// Whether a worker has left, or cluster time has been adjusted.
    #[n(9)]
    pub has_common_change: bool,
}

/// The parts of a schedule that planning needs. Undocumented fields are those of [`ScheduleEntry`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[allow(missing_docs)]
pub struct ScheduleSummary {
    #[cbor(n(0), with = "tagged::adapted")]
    pub definition: Arc<Schedule>,
    #[n(1)]
    pub revision: u64,
    #[n(2)]
    pub created_ms: i64,
    #[cbor(n(3), decode_with = "tagged::optional")]
    pub paused: Option<Pause>,
    #[n(4)]
    pub watermarks: BTreeMap<String, i64>,
    /// The ticks that have started, but are above the watermark again because cluster time stepped
    /// back, by target.
    #[n(5)]
    pub early: BTreeMap<String, BTreeSet<i64>>,
    /// The ID of each target's latest run.
    #[n(6)]
    pub last_runs: BTreeMap<String, u64>,
    /// The active runs, ordered by ID, except for waiting runs that cannot be next.
    #[n(7)]
    pub runs: Vec<RunSummary>,
    #[n(8)]
    pub listing: TargetListing,
    /// `Some(true)` if the copy's [`KnownTargets`] are right. `listing` then has no targets, and
    /// `watermarks` and `last_runs` have only the proposed ones.
    #[n(9)]
    pub is_partial: Option<bool>,
    /// The recorded targets of a per-node schedule, each with its join time in Unix ms. They have
    /// ticks even while they are down.
    #[cbor(n(10), decode_with = "tagged::optional")]
    pub nodes: Option<BTreeMap<String, i64>>,
}

/// The parts of a run that planning needs. Undocumented fields are those of [`Run`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[allow(missing_docs)]
pub struct RunSummary {
    #[n(0)]
    pub id: u64,
    #[n(1)]
    pub target: String,
    /// When a waiting run may start, in ms on the ledger clock; `None` if the run is assigned.
    #[n(2)]
    pub due_at: Option<u64>,
    #[n(3)]
    pub manual: bool,
    #[n(4)]
    pub force: bool,
    #[n(5)]
    pub since: u64,
    #[n(6)]
    pub tried_workers: Vec<SessionId>,
}

impl RunSummary {
    fn of(run: &Run, tried_max: usize) -> RunSummary {
        let first_tried = run.tried_workers.len().saturating_sub(tried_max);
        RunSummary {
            id: run.id,
            target: run.target.clone(),
            due_at: (run.state == RunState::Due).then_some(run.until),
            manual: run.manual,
            force: run.force,
            since: run.since,
            tried_workers: run.tried_workers[first_tried..].to_vec(),
        }
    }
}

impl OrchestratorState {
    /// Returns the first page of the changes after `cursor`. `clock_ms` is the ledger clock.
    pub fn changes_after(
        &self,
        cursor: ChangeCursor,
        known: &[KnownTargets],
        clock_ms: u64,
    ) -> ScheduleChanges {
        let removed = self.removed_after(cursor.version);
        let cursor = if removed.is_some() { cursor } else { ChangeCursor::default() };
        // A schedule that has been removed and defined again is not the one that the copy knows.
        let known = if removed.as_ref().is_some_and(Vec::is_empty) { known } else { &[] };
        let summary = |entry: &ScheduleEntry| {
            let mut known = known.iter().take(KNOWN_SCHEDULES_MAX);
            let known = known.find(|known| known.schedule == entry.definition.id);
            self.summary(entry, known.filter(|known| known.matches(entry)), clock_ms)
        };
        let schedules = take_page(self.changed_since(cursor.schedules).map(summary));
        let unread = self.changed_since(cursor.schedules).nth(schedules.len());
        let mut changed =
            Vec::from_iter(self.workers.values().filter(|w| w.changed > cursor.workers));
        changed.sort_unstable_by_key(|worker| worker.changed);
        let workers = take_page(changed.iter().copied().cloned());
        ScheduleChanges {
            cursor: ChangeCursor {
                version: self.version,
                schedules: unread.map_or(self.version, |entry| entry.changed - 1),
                workers: changed.get(workers.len()).map_or(self.version, |w| w.changed - 1),
            },
            clock_ms,
            nominal_ms: self.nominal_ms,
            workers,
            paused: self.paused.clone(),
            has_common_change: self.common_version > cursor.version,
            loads: self.workers.values().map(|worker| (worker.session, worker.running)).collect(),
            budgets: self.budgets.clone(),
            removed,
            schedules,
        }
    }

    /// Returns the schedules changed after `version`, ordered by last change.
    pub fn changed_since(&self, version: u64) -> impl Iterator<Item = &ScheduleEntry> {
        let later = self.changes.range((Excluded(version), Unbounded));
        later.filter_map(|(_, id)| self.schedules.get(id))
    }

    /// Returns the IDs of the schedules removed after `version`. Returns `None` if some may have
    /// been forgotten, or if that version was lost in a restore.
    fn removed_after(&self, version: u64) -> Option<Vec<String>> {
        let later = self.removed.range((Excluded(version), Unbounded));
        let removed = Vec::from_iter(later.map(|(_, id)| id.clone()));
        (removed.len() < TOMBSTONES_MAX && version <= self.version).then_some(removed)
    }

    /// Returns the runs that a plan depends on, ordered by ID. The driver starts the runs of a
    /// queue in order, and passes over only those that are delayed. It therefore never gets beyond
    /// as many undelayed runs as may be assigned at once.
    fn runs_to_plan<'a>(&'a self, entry: &'a ScheduleEntry, clock_ms: u64) -> Vec<&'a Run> {
        let mut runs = Vec::from_iter(self.assigned_in(entry));
        for queue in self.run_index.queues(&entry.definition.id) {
            let mut startable = 0;
            for run in queue.iter().filter_map(|id| self.runs.get(id)) {
                // A cancelled run may be left over from a removed schedule.
                if run.state == RunState::Due || entry.active.contains(&run.id) {
                    runs.push(run);
                }
                startable += u32::from(run.state == RunState::Due && run.until <= clock_ms);
                if startable >= Self::max_active_runs(&entry.definition) {
                    break;
                }
            }
        }
        runs.sort_unstable_by_key(|run| run.id);
        runs
    }

    fn summary(
        &self,
        entry: &ScheduleEntry,
        known: Option<&KnownTargets>,
        clock_ms: u64,
    ) -> ScheduleSummary {
        let mut tried_max = TRIED_WORKERS_MAX;
        let runs = self.runs_to_plan(entry, clock_ms).into_iter().map(|run| {
            let summary = RunSummary::of(run, tried_max.max(1));
            tried_max = tried_max.saturating_sub(summary.tried_workers.len());
            summary
        });
        let proposed = known.map(|known| &known.proposed);
        ScheduleSummary {
            definition: entry.definition.clone(),
            revision: entry.revision,
            created_ms: entry.created_ms,
            paused: entry.paused.clone(),
            watermarks: select(&entry.watermarks, proposed, |at_ms| Some(*at_ms)),
            early: self.early.get(&entry.definition.id).cloned().unwrap_or_default(),
            last_runs: select(&entry.targets, proposed, |record| record.last_run),
            runs: runs.collect(),
            listing: known
                .map_or_else(|| entry.listing.clone(), |_| entry.listing.without_targets()),
            is_partial: known.map(|_| true),
            nodes: entry.is_per_node().then(|| {
                let nodes = self.target_nodes(entry, entry.targets.keys()).into_iter();
                nodes.map(|(name, since_ms)| (name.to_owned(), since_ms)).collect_tree()
            }),
        }
    }
}

/// Copies a value of each target in `names`, or of all targets if that is `None`.
fn select<R, V>(
    rows: &BTreeMap<String, R>,
    names: Option<&BTreeSet<String>>,
    value: impl Fn(&R) -> Option<V>,
) -> BTreeMap<String, V> {
    let copy = |(name, row): (&String, &R)| {
        work::count();
        Some((name.clone(), value(row)?))
    };
    match names {
        Some(names) => {
            names.iter().filter_map(|name| copy(rows.get_key_value(name)?)).collect_tree()
        }
        None => rows.iter().filter_map(copy).collect_tree(),
    }
}
