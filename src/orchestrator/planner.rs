//! The planner: computes the proposals of the driver, the node that dispatches work.
//!
//! The planner keeps an incrementally updated cache of the ledger's schedules, and a timer queue
//! with the next evaluation time of each schedule. It proposes the starts that are due.
//!
//! Safety does not depend on the planner, because the ledger revalidates every proposal. Concurrent
//! planners, a stale cache or a wrong clock only cause rejected proposals.
//!
//! If the cache shows that a start lacks a budget or a free worker, the start is queued instead of
//! proposed. It is retried when a run finishes, a limit is raised or a worker registers. Each of
//! these changes triggers a planning round.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::base::SessionId;
use crate::ledger::schedules::{
    OrchAnswer, OrchOp, OrchestratorState, Pause, RunBudget, Schedule, ScheduleEntry, SkipReason,
    Worker,
};

use super::backlog::{AvailableCapacity, ProposalBacklog};
use super::calendar::Calendar;
use super::proposals::{
    NOBODY_MS, ScheduleCopy, ScheduleProposals, ShardLookup, schedule_proposals,
};

/// Backoff before retrying a rejected proposal, in ms. A change to its schedule cancels the
/// backoff.
const REST_MS: i64 = 250;
/// Maximum number of schedules evaluated per planning round.
const PLAN_MAX: usize = 4_096;

/// Changes to the orchestrator state since a given version.
#[derive(Debug, Default)]
pub struct LedgerChanges {
    version: u64,
    nominal_ms: i64,
    paused: Option<Pause>,
    workers: Vec<Worker>,
    budgets: BTreeMap<String, RunBudget>,
    removed: Vec<String>,
    schedules: Vec<ScheduleCopy>,
}

impl LedgerChanges {
    /// Reads the changes after version `since`. `clock` is the ledger clock and `local_ms` is the
    /// caller's monotonic clock, both in ms.
    pub fn read(state: &OrchestratorState, clock: u64, since: u64, local_ms: u64) -> LedgerChanges {
        if state.version() == since {
            return LedgerChanges {
                version: since,
                nominal_ms: state.nominal_ms(),
                ..LedgerChanges::default()
            };
        }
        let (changed, removed) = state.changed_since(since);
        LedgerChanges {
            version: state.version(),
            nominal_ms: state.nominal_ms(),
            paused: state.paused().cloned(),
            workers: state.workers().cloned().collect(),
            budgets: state.budgets().clone(),
            removed: removed.cloned().collect(),
            schedules: changed
                .map(|entry: &ScheduleEntry| ScheduleCopy::read(state, entry, clock, local_ms))
                .collect(),
        }
    }
}

/// Result of a planning round.
#[derive(Debug, Default)]
pub struct Plan {
    /// Proposals, in the order in which they must be submitted.
    pub ops: Vec<OrchOp>,
    /// When to plan again if nothing changes earlier, in Unix ms.
    pub next_ms: Option<i64>,
}

/// An assignment that the cache does not show yet: (schedule ID, definition, worker).
type PendingAssignment = (String, Arc<Schedule>, SessionId);

/// Caches the ledger's schedules and computes proposals from them.
#[derive(Debug, Default)]
pub struct Planner {
    version: u64,
    nominal_ms: i64,
    paused: Option<Pause>,
    workers: Vec<Worker>,
    budgets: BTreeMap<String, RunBudget>,
    copies: BTreeMap<String, ScheduleCopy>,
    /// Schedule ID of each active run.
    homes: BTreeMap<u64, String>,
    /// Timer queue: (next evaluation time, schedule ID). `timer_index` indexes the same entries by
    /// ID.
    looks: BTreeSet<(i64, String)>,
    look_at: BTreeMap<String, i64>,
    /// Proposals blocked on a resource.
    waits: ProposalBacklog,
    given: Vec<PendingAssignment>,
    /// Schedules whose proposal was rejected for lack of a resource that the cache shows as free.
    /// They are re-evaluated on the next cache update.
    misled: BTreeSet<String>,
    /// Maximum number of starts per planning round.
    starts_max: usize,
}

impl Planner {
    /// Creates a planner with an empty cache.
    pub fn new() -> Planner {
        Planner { starts_max: usize::MAX, ..Planner::default() }
    }

    /// Returns the state version that the cache reflects.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Limits the number of starts in each subsequent planning round.
    pub fn bound_starts(&mut self, most: usize) {
        self.starts_max = most;
    }

    /// Returns the number of registered workers. A restarted worker counts once, even if its old
    /// session has not expired yet.
    pub fn workers(&self) -> usize {
        self.workers.iter().map(|w| w.name.as_str()).collect::<BTreeSet<_>>().len()
    }

    /// Returns the number of blocked starts per resource: `worker`, `start` or `budget NAME`.
    pub fn waiting(&self) -> BTreeMap<String, usize> {
        self.waits.counts()
    }

    /// Returns the planning time, in Unix ms: the later of `wall_ms` and the last dispatch time.
    pub fn now_ms(&self, wall_ms: i64) -> i64 {
        wall_ms.max(self.nominal_ms)
    }

    /// Applies ledger changes to the cache.
    pub fn take(&mut self, changes: LedgerChanges) {
        self.nominal_ms = changes.nominal_ms;
        if changes.version == self.version {
            return;
        }
        self.version = changes.version;
        let paused = std::mem::replace(&mut self.paused, changes.paused);
        (self.workers, self.budgets) = (changes.workers, changes.budgets);
        for id in changes.removed {
            self.forget(&id);
        }
        for mut copy in changes.schedules {
            let id = copy.definition.id.clone();
            let old = self.copies.remove(&id);
            self.leave(old.as_ref());
            let (calendar, waited) = match old {
                Some(old) => ((old.revision == copy.revision).then_some(old.calendar), old.waited),
                None => (None, BTreeMap::new()),
            };
            copy.waited = waited;
            // The definition may come from a node with different time zone data and fail to parse
            // here. Its ticks then wait for a driver that can parse it.
            copy.calendar =
                calendar.unwrap_or_else(|| Calendar::new(&copy.definition).ok().map(Arc::new));
            self.given.retain(|(of, ..)| *of != id);
            self.homes.extend(copy.runs.iter().map(|r| (r.run, id.clone())));
            self.look(&id, i64::MIN);
            self.copies.insert(id, copy);
        }
        for id in std::mem::take(&mut self.misled) {
            if let Some(copy) = self.copies.get_mut(&id) {
                copy.rests_until = i64::MIN;
                self.look(&id, i64::MIN);
            }
        }
        if paused != self.paused {
            let all: Vec<String> = self.copies.keys().cloned().collect();
            all.iter().for_each(|id| self.look(id, i64::MIN));
        }
    }

    fn leave(&mut self, copy: Option<&ScheduleCopy>) {
        for run in copy.into_iter().flat_map(|c| &c.runs) {
            self.homes.remove(&run.run);
        }
    }

    fn forget(&mut self, id: &str) {
        let copy = self.copies.remove(id);
        self.leave(copy.as_ref());
        self.waits.forget(id);
        self.given.retain(|(of, ..)| of != id);
        if let Some(at) = self.look_at.remove(id) {
            self.looks.remove(&(at, id.to_owned()));
        }
    }

    /// Marks a schedule for evaluation in the next planning round.
    pub fn look_again(&mut self, id: &str) {
        if self.copies.contains_key(id) {
            self.look(id, i64::MIN);
        }
    }

    /// Sets a schedule's next evaluation time to `at`, unless an earlier time is already set.
    fn look(&mut self, id: &str, at: i64) {
        if let Some(before) = self.look_at.get(id).copied() {
            if before <= at {
                return;
            }
            self.looks.remove(&(before, id.to_owned()));
        }
        self.look_at.insert(id.to_owned(), at);
        self.looks.insert((at, id.to_owned()));
    }

    /// Runs a planning round. `wall_ms` is the caller's wall clock, in Unix ms. `local_ms` must
    /// come from the same clock as in [`LedgerChanges::read`].
    pub fn plan(&mut self, wall_ms: i64, local_ms: u64, topology: ShardLookup<'_>) -> Plan {
        let now_ms = self.now_ms(wall_ms);
        let mut stock = AvailableCapacity::new(
            std::mem::take(&mut self.workers),
            self.budgets.clone(),
            self.starts_max,
        );
        for (_, definition, worker) in &self.given {
            stock.take(definition, *worker);
        }
        let (mut ops, mut seen) = (Vec::new(), BTreeSet::new());
        while seen.len() < PLAN_MAX {
            let mut ids = self.due(now_ms, PLAN_MAX - seen.len());
            ids.extend(self.waits.ready(&stock, &seen, now_ms));
            if ids.is_empty() {
                break;
            }
            let mut all = Vec::new();
            for id in ids {
                if !seen.insert(id.clone()) {
                    continue;
                }
                let found = self.proposals_of(&id, &stock.workers, (now_ms, local_ms), topology);
                if let Some(again) = found.again_ms {
                    self.look(&id, again.max(now_ms + 1));
                }
                all.extend(found.all.into_iter().map(|wish| (wish, found.slots)));
            }
            // Break rank ties by longest wait. Ranks include aging, so no proposal starves. The
            // sort must be stable: each watermark update expects the result of the previous one.
            all.sort_by_key(|(wish, _)| (wish.rank, wish.at_ms));
            let mut begun: BTreeMap<String, usize> = BTreeMap::new();
            for (wish, slots) in all {
                if !wish.is_start() || wish.meets {
                    ops.push(wish.into_op());
                    continue;
                }
                let begun = begun.entry(wish.definition.id.clone()).or_default();
                // At the parallelism limit. The schedule is re-evaluated when a run finishes.
                if *begun >= slots {
                    continue;
                }
                if let Some(op) = self.waits.allot(wish, &mut stock, now_ms) {
                    *begun += 1;
                    ops.push(op);
                }
            }
        }
        self.workers = stock.workers;
        let starts = self.waits.for_starts().then_some(now_ms + REST_MS);
        Plan { ops, next_ms: self.looks.first().map(|(at, _)| *at).into_iter().chain(starts).min() }
    }

    /// Pops up to `limit` schedules whose evaluation time has arrived.
    fn due(&mut self, now_ms: i64, most: usize) -> Vec<String> {
        let mut ids = Vec::new();
        while let Some((_, id)) =
            self.looks.first().filter(|(at, _)| *at <= now_ms && ids.len() < most).cloned()
        {
            self.looks.pop_first();
            self.look_at.remove(&id);
            ids.push(id);
        }
        ids
    }

    /// Recomputes a schedule's proposals and next evaluation time, discarding its blocked
    /// proposals.
    fn proposals_of(
        &mut self,
        id: &str,
        workers: &[Worker],
        now: (i64, u64),
        topology: ShardLookup<'_>,
    ) -> ScheduleProposals {
        self.waits.forget(id);
        let all_paused = self.paused.as_ref().map(|p| p.until_ms);
        self.copies
            .get_mut(id)
            .map(|copy| schedule_proposals(copy, workers, all_paused, now, topology))
            .unwrap_or_default()
    }

    /// Returns the schedule ID of a claim or assignment.
    fn about(&self, op: &OrchOp) -> Option<String> {
        match op {
            OrchOp::Claim(claim) => Some(claim.schedule.clone()),
            OrchOp::Assign { run, .. } => self.homes.get(run).cloned(),
            _ => None,
        }
    }

    /// Backs off the schedule of a rejected proposal for `backoff_ms` and returns its ID.
    fn refused(&mut self, op: &OrchOp, now_ms: i64, rest_ms: i64) -> Option<String> {
        let id = self.about(op)?;
        self.waits.forget(&id);
        self.copies.get_mut(&id)?.rests_until = now_ms + rest_ms;
        self.look(&id, now_ms + rest_ms);
        Some(id)
    }

    /// Handles the ledger's response to a proposal. Returns a follow-up proposal, if any.
    pub fn answered(&mut self, op: &OrchOp, answer: OrchAnswer, wall_ms: i64) -> Option<OrchOp> {
        let now_ms = self.now_ms(wall_ms);
        match (answer, op) {
            (OrchAnswer::StaleRevision { current: 0 }, OrchOp::Claim(claim)) => {
                self.forget(&claim.schedule)
            }
            (OrchAnswer::Claimed { .. }, op) => self.note_assignment(op),
            (OrchAnswer::Done | OrchAnswer::Busy { due: false, .. }, _) => {}
            (OrchAnswer::Halted, OrchOp::Claim(claim)) => {
                // The tick reached its failure limit, so skip it for this target.
                return Some(OrchOp::Skip {
                    schedule: claim.schedule.clone(),
                    target: claim.target.clone(),
                    revision: claim.revision,
                    from_ms: self.mark(&claim.schedule, &claim.target).unwrap_or(i64::MIN),
                    upto_ms: claim.tick_ms,
                    count: 1,
                    reason: SkipReason::Halted,
                    now_ms,
                });
            }
            (OrchAnswer::NoEligibleNode | OrchAnswer::BudgetExhausted, op) => {
                let id = self.refused(op, now_ms, NOBODY_MS);
                self.misled.extend(id);
            }
            (_, op) => drop(self.refused(op, now_ms, REST_MS)),
        }
        None
    }

    /// Records an assignment so that planning accounts for it before the cache shows it.
    fn note_assignment(&mut self, op: &OrchOp) {
        let Some(id) = self.about(op) else { return };
        let Some(copy) = self.copies.get_mut(&id) else { return };
        match op {
            OrchOp::Claim(claim) => {
                copy.waited.remove(&claim.target);
                self.given.push((id, copy.definition.clone(), claim.worker));
            }
            OrchOp::Assign { run, worker, .. } => {
                let definition = copy
                    .runs
                    .iter()
                    .find(|r| r.run == *run)
                    .map_or(&copy.definition, |r| &r.definition);
                self.given.push((id, definition.clone(), *worker));
            }
            _ => {}
        }
    }

    /// Handles a proposal that got no response. It is retried if the cache still shows it as due.
    pub fn unanswered(&mut self, op: &OrchOp, wall_ms: i64) {
        self.refused(op, self.now_ms(wall_ms), REST_MS);
    }

    /// Returns the cached watermark of a target.
    fn mark(&self, schedule: &str, target: &str) -> Option<i64> {
        self.copies.get(schedule)?.marks.get(target).copied()
    }
}
