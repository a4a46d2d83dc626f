//! The invariants of the scheduler's state. Builds with debug assertions check them after every
//! change, unless the state is large.
//!
//! Each derived field is compared with what the rows imply, so a member that has restored a
//! snapshot agrees with one that has applied the log. Where the backlog lets a row lag, the
//! invariant is that the backlog has not forgotten that row.
//!
//! Some limits apply only when something is added, and are therefore no invariants. A budget, a
//! worker's capacity and a schedule's parallelism can be lowered below their use. A buffered tick
//! becomes a run even if that exceeds [`super::DEFINITION_BYTES_MAX`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use crate::base::{CollectTree, SessionId};

use super::failures::{failure_schedule_id, owner_of_failure_schedule};
use super::listing::count_names;
use super::run_index::RunIndex;
use super::schedule::RunScope;
use super::state::{
    ACTIVE_MAX, ATTEMPTS_MAX, BUDGET_NAMES_MAX, HISTORY_MAX, HistoryRecord, OrchestratorState, Run,
    RunState, SCHEDULES_MAX, ScheduleEntry, TARGETS_MAX, TOMBSTONES_MAX, Worker, encoded_size,
};
use super::targets::TARGET_RECORDS_MAX;
use super::workers::{NAMES_MAX, WORKER_BYTES_MAX, WORKERS_MAX, worker_bytes};

/// The size up to which every change is checked, in history records. A check visits all rows, so
/// without a limit, a test that fills a table would take quadratic time.
const CHECKED_SIZE_MAX: usize = 2_000;
/// The size of a schedule, a run or a worker. Most of the work is to measure a definition.
const LARGE_ROW_SIZE: usize = 16;

#[track_caller]
fn require(holds: bool, invariant: &str, subject: &dyn Debug) {
    assert!(holds, "violated: {invariant}\n{subject:?}");
}

/// Requires that an index has exactly the items that the rows imply.
#[track_caller]
fn require_index<T: Ord + Debug>(
    name: &str,
    index: impl Iterator<Item = T>,
    implied: impl Iterator<Item = T>,
) {
    // Not a set, which would hide two rows that claim one key.
    let mut implied = Vec::from_iter(implied);
    implied.sort_unstable();
    assert_eq!(Vec::from_iter(index), implied, "violated: `{name}` agrees with the rows");
}

fn are_distinct<T: Ord>(mut items: impl Iterator<Item = T>) -> bool {
    let mut seen = BTreeSet::new();
    items.all(|item| seen.insert(item))
}

impl OrchestratorState {
    /// Checks the whole state, whatever its size.
    ///
    /// # Panics
    /// If the state contradicts itself.
    pub fn check_invariants(&self) {
        self.schedules.iter().for_each(|(id, entry)| self.check_entry(id, entry));
        self.runs.iter().for_each(|(id, run)| self.check_run(*id, run));
        self.check_indexes();
        self.workers.iter().for_each(|(session, worker)| self.check_worker(*session, worker));
        self.check_budgets();
        self.check_bytes();
        self.check_versions();
        self.check_early_ticks();
        self.check_backlog();
        self.check_table_sizes();
        self.check_run_index();
    }

    fn check_run_index(&self) {
        let mut implied = RunIndex::default();
        self.runs.values().for_each(|run| implied.insert(run));
        assert_eq!(self.run_index, implied, "violated: `run_index` agrees with the rows");
    }

    /// Returns whether a build with debug assertions checks this state after every change. A
    /// simulator asserts this, so that it cannot outgrow the check unnoticed.
    pub fn is_small_enough_to_check(&self) -> bool {
        let large_rows = self.schedules.len() + self.runs.len() + self.workers.len();
        let size = LARGE_ROW_SIZE * large_rows + self.budgets.len() + self.early.len();
        let small_rows = |entry: &ScheduleEntry| {
            let targets = entry.targets.len() + entry.listing.names as usize;
            entry.history.len() + entry.buffer.len() + targets
        };
        size <= CHECKED_SIZE_MAX
            && size + self.schedules.values().map(small_rows).sum::<usize>() <= CHECKED_SIZE_MAX
    }

    /// Follows each operation, each batch of the backlog, and each other change that the ledger
    /// makes. An expiry and a new ACL both end with a batch.
    pub(super) fn debug_check(&self) {
        if cfg!(debug_assertions) && self.is_small_enough_to_check() {
            self.check_invariants();
        }
    }

    fn check_entry(&self, id: &str, entry: &ScheduleEntry) {
        let require = |holds, invariant| require(holds, invariant, entry);
        require(entry.definition.id == id, "a schedule is stored under its ID");
        require((1..=self.last_revision).contains(&entry.revision), "its revision was issued");
        require((1..=self.version).contains(&entry.changed), "its last change has a version");
        require(entry.active.len() as u64 <= ACTIVE_MAX, "the active runs are limited");
        require(entry.buffer.len() as u64 <= ACTIVE_MAX, "the buffer is limited");
        require(entry.history.len() <= HISTORY_MAX, "the history is limited");
        require(entry.watermarks.len() <= TARGETS_MAX, "the watermarks are limited");
        require(entry.targets.len() <= TARGET_RECORDS_MAX, "the target records are limited");

        let second = self.schedules.get(&failure_schedule_id(id)).map(|e| (*e.definition).clone());
        require(second == entry.definition.failure_schedule(), "its failure schedule is current");
        if let Some(owner) = owner_of_failure_schedule(id) {
            require(self.schedules.contains_key(owner), "a failure schedule has an owner");
            let waiting = self.runs_in(entry).filter(|run| run.state == RunState::Due);
            require(waiting.count() <= 1, "at most one delivery waits");
        }

        let is_own = |run| self.runs.get(run).is_some_and(|run| run.schedule == id);
        require(entry.active.iter().all(is_own), "an active run exists, and is the schedule's");
        // Only the end of a run takes a tick from the buffer.
        let busy: BTreeSet<_> = self.runs_in(entry).map(|run| &run.target).collect_tree();
        let mut buffered = entry.buffer.iter();
        require(buffered.all(|(target, _)| busy.contains(target)), "a buffered tick awaits a run");
        let mut last_runs = entry.targets.values().filter_map(|target| target.last_run);
        require(last_runs.all(|run| run <= self.last_run), "a target's last run was created");
        entry.history.iter().for_each(|record| self.check_record(record));

        let listing = &entry.listing;
        let names = listing.targets.as_ref().map_or(0, count_names);
        require(listing.names == names as u64, "a listing counts its names");
        let mut listed = listing.targets.iter().flat_map(BTreeMap::keys);
        require(
            listed.all(|name| entry.targets.contains_key(name)),
            "a listed target has a record",
        );
        if !matches!(entry.definition.scope, Some(RunScope::EachTarget { .. })) {
            require(*listing == Default::default(), "only `each_target` has a listing");
        }
        if let Some(asked) = listing.pending_worker() {
            require(
                self.workers.contains_key(&asked.0) || self.backlog.listers.contains(&asked),
                "a request for targets is with a worker, or the backlog passes it on",
            );
        }
    }

    fn check_record(&self, record: &HistoryRecord) {
        let require = |holds, invariant| require(holds, invariant, record);
        let is_active =
            matches!(record.state, RunState::Due | RunState::Running | RunState::Cancelling);
        require(!is_active, "a history record has a final state");
        match record.run {
            Some(run) => {
                require((1..=self.last_run).contains(&run), "a finished run was created");
                require(!self.runs.contains_key(&run), "a finished run is not active");
                require(record.count == 1, "a run covers one tick");
            }
            None => {
                let is_skip = matches!(record.state, RunState::Skipped | RunState::Missed);
                require(is_skip && record.count > 0, "a record without a run covers skipped ticks");
                require(record.attempt == 0, "a skipped tick has no attempt");
            }
        }
        if record.attempt == 0 {
            require(record.token.is_none() && record.started_ms.is_none(), "only attempts start");
        }
    }

    fn check_run(&self, id: u64, run: &Run) {
        let require = |holds, invariant| require(holds, invariant, run);
        require(run.id == id && (1..=self.last_run).contains(&id), "a run has an issued ID");
        require(run.definition.id == run.schedule, "a run has a definition of its schedule");
        require(run.tasks.len() == run.definition.tasks.len(), "each task has a record");
        let is_delivery = owner_of_failure_schedule(&run.schedule).is_some();
        require(run.failure.is_some() == is_delivery, "exactly a delivery has a notice");
        require(run.progress <= 1_000, "progress is per mille");
        require(run.lost <= run.attempt, "only an attempt is lost");
        require(run.lost <= run.definition.lost_retries(), "a run ends with its last retry");
        require(run.worker.is_some() == (run.attempt > 0), "an attempt has a worker");
        if run.attempt == 0 {
            require(run.token.is_none() && run.started_ms.is_none(), "only attempts start");
        }
        require(
            run.started_ms != Some(0)
                && [&run.node, &run.key].iter().all(|text| text.as_deref() != Some("")),
            "no field has the value that a snapshot stores for `None`",
        );

        // A schedule with the same ID may have replaced that of a waiting run.
        let entry = self.schedules.get(&run.schedule);
        let owner = entry.filter(|entry| entry.active.contains(&id));
        let awaits_review = self.backlog.runs.contains(&id);
        match (run.state, run.is_assigned()) {
            (RunState::Due, false) => {
                let is_current = owner.is_some_and(|entry| entry.definition == run.definition);
                require(is_current || awaits_review, "the backlog updates an outdated run");
            }
            (RunState::Cancelling, false) => {
                require(awaits_review, "the backlog ends a cancelled run that has no worker");
            }
            (RunState::Running | RunState::Cancelling, true) => {
                require(owner.is_some() || entry.is_none(), "a schedule knows its assigned runs");
            }
            _ => require(false, "a run's state agrees with its assignment"),
        }
        if owner.is_none() {
            require(run.state == RunState::Cancelling, "a removal cancels the schedule's runs");
        }
    }

    fn check_worker(&self, session: u64, worker: &Worker) {
        let require = |holds, invariant| require(holds, invariant, worker);
        require(worker.session == SessionId(session), "a worker is stored under its session");
        require(worker.kinds.is_sorted_by(|a, b| a < b), "the task kinds are sorted");
        let running = self.runs_of(worker.session).count();
        require(worker.running as usize == running, "a worker counts its attempts");
        require(worker.running <= ATTEMPTS_MAX, "the attempts of a worker are limited");
        require((1..=self.version).contains(&worker.changed), "its last change has a version");
        let first_seen = self.first_seen.get(&worker.name);
        require(first_seen == Some(&worker.since_ms), "a worker has the join time of its name");
    }

    fn assigned_runs(&self) -> impl Iterator<Item = &Run> {
        self.runs.values().filter(|run| run.is_assigned())
    }

    fn check_indexes(&self) {
        let leases = self.assigned_runs().map(|run| (run.until, run.id));
        require_index("leases", self.leases.iter().copied(), leases);

        let assignments = self.runs.values().filter_map(|run| Some((run.assignment()?, run.id)));
        let index = self.assignments.iter().map(|(attempt, run)| (*attempt, *run));
        require_index("assignments", index, assignments);
        let tokens = self.assigned_runs().map(|run| run.token);
        require(are_distinct(tokens), "each attempt has its own token", &self.assignments);

        let orphans = self.assigned_runs().filter(|r| !self.schedules.contains_key(&r.schedule));
        let orphans = orphans.map(|run| (&run.schedule, run.id));
        require_index("stopping", pairs(&self.stopping), orphans);

        let names = self.workers.values().map(|worker| (&worker.name, worker.session.0));
        require_index("nodes", pairs(&self.nodes), names);

        let changes = self.schedules.iter().map(|(id, entry)| (&entry.changed, id));
        require_index("changes", self.changes.iter(), changes);

        let finished = self.schedules.iter().flat_map(|(id, entry)| {
            entry.history.iter().filter_map(move |record| Some((record.run.as_ref()?, id)))
        });
        require_index("finished", self.finished.iter(), finished);

        let schedules = self.schedules.iter();
        let requests = schedules.filter_map(|(id, e)| Some((e.listing.pending_worker()?, id)));
        let index = self.listing_requests.iter().map(|(worker, id)| (*worker, id));
        require_index("listing_requests", index, requests);
    }

    fn check_budgets(&self) {
        let mut held: BTreeMap<&String, u32> = BTreeMap::new();
        for (name, amount) in self.assigned_runs().flat_map(|run| &run.definition.budgets) {
            *held.entry(name).or_default() += amount;
        }
        for (name, budget) in &self.budgets {
            let require = |holds, invariant| require(holds, invariant, &(name, budget));
            require(budget.used == held.remove(name).unwrap_or(0), "a budget counts its units");
            require(budget.limit > 0 || budget.used > 0, "a removed budget ends with its use");
        }
        require(held.is_empty(), "a budget exists while a run holds it", &held);
    }

    fn check_bytes(&self) {
        let schedules = self.schedules.values();
        let bytes = schedules.map(|entry| encoded_size(&entry.definition) + entry.listing.bytes());
        let bytes: u64 = bytes.chain(self.runs.values().map(Run::definition_bytes)).sum();
        assert_eq!(self.definition_bytes, bytes, "violated: `definition_bytes` is the total");

        let bytes: u64 = self.workers.values().map(|w| worker_bytes(&w.kinds, &w.labels)).sum();
        assert_eq!(self.worker_bytes, bytes, "violated: `worker_bytes` is the total");
        require(bytes <= WORKER_BYTES_MAX, "the size of the workers is limited", &bytes);
    }

    /// A cached copy would miss a change whose version is shared, or in the future.
    fn check_versions(&self) {
        let require = |holds, invariant| require(holds, invariant, &self.version);
        let revisions = self.schedules.values().map(|entry| entry.revision);
        require(are_distinct(revisions), "each schedule has its own revision");
        let changes = self.workers.values().map(|worker| worker.changed);
        require(are_distinct(changes), "each worker's change has its own version");
        require(self.common_version <= self.version, "a common change is in the past");
        let last_removal = self.removed.keys().next_back();
        require(last_removal <= Some(&self.version), "a removal is in the past");
    }

    fn check_early_ticks(&self) {
        for (id, targets) in &self.early {
            let require = |holds, invariant| require(holds, invariant, &(id, targets));
            require(self.schedules.contains_key(id), "early ticks belong to a schedule");
            // A snapshot would not restore an empty map.
            let is_empty = targets.is_empty() || targets.values().any(BTreeSet::is_empty);
            require(!is_empty, "`early` has no empty entry");
        }
    }

    fn check_backlog(&self) {
        let require = |holds, invariant| require(holds, invariant, &self.backlog);
        let is_waiting = |run| self.runs.get(run).is_some_and(|run| !run.is_assigned());
        require(self.backlog.runs.iter().all(is_waiting), "only waiting runs await a review");
        let sweeps = &self.backlog.sweeps;
        require(sweeps.len() <= 2, "at most one sweep waits for another");
        require(sweeps.get(1).is_none_or(|next| !next.has_begun()), "sweeps run in order");
    }

    fn check_table_sizes(&self) {
        for (table, rows, max) in [
            ("schedules", self.schedules.len(), SCHEDULES_MAX as usize),
            ("removed", self.removed.len(), TOMBSTONES_MAX),
            ("budgets", self.budgets.len(), BUDGET_NAMES_MAX as usize),
            ("workers", self.workers.len(), WORKERS_MAX),
            ("reports", self.time.reports.len(), WORKERS_MAX),
            ("first_seen", self.first_seen.len(), NAMES_MAX),
        ] {
            require(rows <= max, "a table is limited", &(table, rows));
        }
    }
}

/// Returns each key of an index with each of its IDs.
fn pairs(index: &BTreeMap<String, BTreeSet<u64>>) -> impl Iterator<Item = (&String, u64)> {
    require(!index.values().any(BTreeSet::is_empty), "an index has no empty entry", index);
    index.iter().flat_map(|(key, ids)| ids.iter().map(move |id| (key, *id)))
}
