//! The planner decides which runs to start. It runs on the driver.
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
//!
//! A round has few proposals, and the next round waits for their responses. The driver's load
//! therefore falls when the cluster slows down, and a lease renewal never has much ahead of it.

mod agenda;
mod backlog;
mod cache;
pub mod dag;
mod listing;
pub mod misfire;
pub mod parse;
pub mod place;
mod proposals;
#[cfg(test)]
mod tests;
pub mod themis;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::base::SessionId;
use crate::ledger::schedules::calendar::Calendar;
use crate::ledger::schedules::{
    ChangeCursor, KNOWN_SCHEDULES_MAX, KnownTargets, OrchOp, OrchOutcome, Pause, RunBudget,
    Schedule, ScheduleChanges, SkipReason, Worker,
};

use self::backlog::{AvailableCapacity, ProposalBacklog};
use self::cache::CachedSchedule;
use self::proposals::{RunProposal, ScheduleProposals, schedule_proposals};

/// Backoff before retrying a rejected proposal, in ms. A change to the proposal's schedule cancels
/// the backoff.
const REJECTION_BACKOFF_MS: i64 = 250;
/// The same for a proposal that lacked a worker or a budget.
const UNAVAILABLE_POLL_MS: i64 = 1_000;
/// Maximum number of proposals per planning round, and thereby in flight.
const MAX_PROPOSALS_PER_ROUND: usize = 64;
/// Maximum number of schedules evaluated per planning round.
const MAX_SCHEDULES_PER_ROUND: usize = 4_096;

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
    cursor: ChangeCursor,
    nominal_ms: i64,
    paused: Option<Pause>,
    workers: Vec<Worker>,
    budgets: BTreeMap<String, RunBudget>,
    schedules: BTreeMap<String, CachedSchedule>,
    /// Schedule ID of each active run.
    run_schedules: BTreeMap<u64, String>,
    /// Timer queue: (next evaluation time, schedule ID). `timer_index` indexes the same entries by
    /// ID.
    timers: BTreeSet<(i64, String)>,
    timer_index: BTreeMap<String, i64>,
    /// Proposals blocked on a resource.
    backlog: ProposalBacklog,
    pending_assignments: Vec<PendingAssignment>,
    /// Schedules whose proposal was rejected for lack of a resource that the cache shows as free.
    /// They are re-evaluated on the next cache update.
    stale_rejections: BTreeSet<String>,
    /// The schedules with many targets that have had proposals most recently.
    recent: VecDeque<String>,
}

impl Planner {
    /// Creates a planner with an empty cache.
    pub fn new() -> Planner {
        Planner::default()
    }

    /// Returns how much the cache knows.
    pub fn cursor(&self) -> ChangeCursor {
        self.cursor
    }

    /// Returns the targets that the next changes need not repeat. Those changes must be applied
    /// before the next planning round.
    pub fn known_targets(&self) -> Vec<KnownTargets> {
        self.recent.iter().filter_map(|id| self.schedules.get(id)?.known_targets()).collect()
    }

    /// Returns the number of blocked starts per resource: `worker`, `start` or `budget NAME`.
    pub fn waiting(&self) -> BTreeMap<String, usize> {
        self.backlog.counts()
    }

    /// Returns the planning time, in Unix ms: the later of `wall_ms` and the latest wall time at
    /// which a driver has dispatched work.
    pub fn now_ms(&self, wall_ms: i64) -> i64 {
        wall_ms.max(self.nominal_ms)
    }

    /// Applies the changes after [`Planner::cursor`] to the cache. `local_ms` is the caller's
    /// monotonic clock, in ms.
    pub fn apply(&mut self, changes: ScheduleChanges, local_ms: u64) {
        self.nominal_ms = changes.nominal_ms;
        if std::mem::replace(&mut self.cursor, changes.cursor) == changes.cursor {
            return;
        }
        let has_same_pause = changes.paused == self.paused;
        self.paused = changes.paused;
        // The workers determine the targets of a schedule, and its limit on parallelism.
        if changes.has_common_change || !changes.workers.is_empty() {
            let affected = self
                .schedules
                .iter()
                .filter(|(_, s)| !has_same_pause || s.definition.has_targets());
            for id in Vec::from_iter(affected.map(|(id, _)| id.clone())) {
                self.set_timer(&id, i64::MIN);
            }
        }
        self.update_workers(changes.workers, &changes.loads);
        self.budgets = changes.budgets;
        for id in changes.removed.unwrap_or_else(|| self.schedules.keys().cloned().collect()) {
            self.remove_schedule(&id);
        }
        for summary in changes.schedules {
            let is_partial = summary.is_partial == Some(true);
            let mut cached = CachedSchedule::new(summary, changes.clock_ms, local_ms);
            let id = cached.definition.id.clone();
            let old = self.schedules.remove(&id);
            self.unindex_runs(old.as_ref());
            let mut calendar = None;
            if let Some(mut old) = old {
                if is_partial {
                    cached.complete(&mut old);
                }
                cached.waiting_since = old.waiting_since;
                if old.revision == cached.revision {
                    (calendar, cached.listing_timer) = (Some(old.calendar), old.listing_timer);
                }
            }
            // The definition may come from a node with different time zone data, so parsing it may
            // fail on this node. The schedule's ticks then wait for a driver that can parse the
            // definition.
            cached.calendar =
                calendar.unwrap_or_else(|| Calendar::new(&cached.definition).ok().map(Arc::new));
            self.pending_assignments.retain(|(schedule_id, ..)| *schedule_id != id);
            self.run_schedules.extend(cached.runs.iter().map(|r| (r.run, id.clone())));
            self.set_timer(&id, i64::MIN);
            self.schedules.insert(id, cached);
        }
        for id in std::mem::take(&mut self.stale_rejections) {
            if let Some(cached) = self.schedules.get_mut(&id) {
                cached.backoff_until_ms = i64::MIN;
                self.set_timer(&id, i64::MIN);
            }
        }
    }

    /// Keeps the workers ordered by session, as `loads` is.
    fn update_workers(&mut self, changed: Vec<Worker>, loads: &[(SessionId, u32)]) {
        for worker in changed {
            match self.workers.binary_search_by_key(&worker.session, |known| known.session) {
                Ok(at) => self.workers[at] = worker,
                Err(at) => self.workers.insert(at, worker),
            }
        }
        self.workers.retain_mut(|worker| {
            let at = loads.binary_search_by_key(&worker.session, |(session, _)| *session);
            at.map(|at| worker.running = loads[at].1).is_ok()
        });
    }

    fn unindex_runs(&mut self, cached: Option<&CachedSchedule>) {
        for run in cached.into_iter().flat_map(|c| &c.runs) {
            self.run_schedules.remove(&run.run);
        }
    }

    fn remove_schedule(&mut self, id: &str) {
        let cached = self.schedules.remove(id);
        self.unindex_runs(cached.as_ref());
        self.backlog.remove(id);
        self.pending_assignments.retain(|(schedule_id, ..)| schedule_id != id);
        if let Some(at) = self.timer_index.remove(id) {
            self.timers.remove(&(at, id.to_owned()));
        }
    }

    /// Sets a schedule's next evaluation time to `at`, unless an earlier time is already set.
    fn set_timer(&mut self, id: &str, at: i64) {
        if let Some(before) = self.timer_index.get(id).copied() {
            if before <= at {
                return;
            }
            self.timers.remove(&(before, id.to_owned()));
        }
        self.timer_index.insert(id.to_owned(), at);
        self.timers.insert((at, id.to_owned()));
    }

    /// Runs a planning round. `wall_ms` is the caller's wall clock, in Unix ms. `local_ms` must
    /// come from the same clock as in [`Planner::apply`].
    pub fn plan(&mut self, wall_ms: i64, local_ms: u64) -> Plan {
        self.plan_except(&|_| false, wall_ms, local_ms)
    }

    /// Like [`Planner::plan`], but proposes nothing for the schedules whose IDs are held back.
    pub fn plan_except(
        &mut self,
        is_held: &dyn Fn(&str) -> bool,
        wall_ms: i64,
        local_ms: u64,
    ) -> Plan {
        let now_ms = self.now_ms(wall_ms);
        let mut capacity = AvailableCapacity::new(
            std::mem::take(&mut self.workers),
            self.budgets.clone(),
            MAX_PROPOSALS_PER_ROUND,
        );
        for (_, definition, worker) in &self.pending_assignments {
            capacity.deduct(definition, *worker);
        }
        let (mut ops, mut seen) = (Vec::new(), BTreeSet::new());
        while seen.len() < MAX_SCHEDULES_PER_ROUND {
            let mut ids = self.pop_due(now_ms, MAX_SCHEDULES_PER_ROUND - seen.len());
            ids.extend(self.backlog.ready(&capacity, &seen, now_ms));
            if ids.is_empty() {
                break;
            }
            let mut all = Vec::new();
            for id in ids {
                if !seen.insert(id.clone()) {
                    continue;
                }
                if is_held(&id) {
                    self.backlog.remove(&id);
                    self.set_timer(&id, now_ms + REJECTION_BACKOFF_MS);
                    continue;
                }
                let evaluated = self.evaluate(&id, &capacity.workers, (now_ms, local_ms));
                if let Some(check_ms) = evaluated.next_check_ms {
                    self.set_timer(&id, check_ms.max(now_ms + 1));
                }
                self.backlog.set_omitted(&id, evaluated.omitted);
                all.extend(evaluated.all.into_iter().map(|proposal| (proposal, evaluated.slots)));
            }
            // Sort by rank, then by longest wait. A rank combines priority with waiting time, so a
            // waiting proposal eventually sorts before every new proposal. The sort must be stable:
            // each proposal for a target advances that target's watermark, and the next proposal is
            // valid only against the advanced watermark.
            all.sort_by_key(|(proposal, _)| (proposal.rank, proposal.at_ms));
            let mut started: BTreeMap<String, usize> = BTreeMap::new();
            for (proposal, slots) in all {
                if !proposal.is_start() || proposal.overlaps {
                    ops.extend(
                        self.backlog.admit(proposal, &mut capacity).map(RunProposal::into_op),
                    );
                    continue;
                }
                let started = started.entry(proposal.definition.id.clone()).or_default();
                // The schedule is at its parallelism limit. It is re-evaluated when a run finishes.
                if *started >= slots {
                    continue;
                }
                if let Some(op) = self.backlog.allocate(proposal, &mut capacity, now_ms) {
                    *started += 1;
                    ops.push(op);
                }
            }
        }
        self.workers = capacity.workers;
        ops.iter().for_each(|op| self.record_proposal(op, local_ms));
        let starts = self.backlog.waits_for_next_round().then_some(now_ms);
        Plan {
            ops,
            next_ms: self.timers.first().map(|(at, _)| *at).into_iter().chain(starts).min(),
        }
    }

    /// Records what the ledger may change because of `op`.
    fn record_proposal(&mut self, op: &OrchOp, local_ms: u64) {
        let (id, target) = match op {
            OrchOp::Claim(claim) => (&claim.schedule, &claim.target),
            OrchOp::Skip { schedule, target, .. } => (schedule, target),
            OrchOp::RequestTargets { schedule } => {
                if let Some(cached) = self.schedules.get_mut(schedule) {
                    cached.listing_timer.on_asked(local_ms);
                }
                return;
            }
            _ => return,
        };
        let Some(cached) = self.schedules.get_mut(id).filter(|c| c.agenda.is_some()) else {
            return;
        };
        cached.proposed.insert(target.clone());
        if self.recent.front() != Some(id) {
            self.recent.retain(|other| other != id);
            self.recent.push_front(id.clone());
            self.recent.truncate(KNOWN_SCHEDULES_MAX);
        }
    }

    /// Pops up to `limit` schedules whose evaluation time has arrived.
    fn pop_due(&mut self, now_ms: i64, limit: usize) -> Vec<String> {
        let mut ids = Vec::new();
        while let Some((_, id)) =
            self.timers.first().filter(|(at, _)| *at <= now_ms && ids.len() < limit).cloned()
        {
            self.timers.pop_first();
            self.timer_index.remove(&id);
            ids.push(id);
        }
        ids
    }

    /// Recomputes a schedule's proposals and next evaluation time, discarding its blocked
    /// proposals.
    fn evaluate(&mut self, id: &str, workers: &[Worker], now: (i64, u64)) -> ScheduleProposals {
        self.backlog.remove(id);
        let global_pause_ms = self.paused.as_ref().map(|p| p.until_ms);
        self.schedules
            .get_mut(id)
            .map(|cached| schedule_proposals(cached, workers, global_pause_ms, now))
            .unwrap_or_default()
    }

    /// Returns the schedule ID of a proposal.
    fn schedule_id_of(&self, op: &OrchOp) -> Option<String> {
        match op {
            OrchOp::Claim(claim) => Some(claim.schedule.clone()),
            OrchOp::Assign { run, .. } => self.run_schedules.get(run).cloned(),
            OrchOp::Skip { schedule, .. } | OrchOp::RequestTargets { schedule } => {
                Some(schedule.clone())
            }
            _ => None,
        }
    }

    /// Stops planning the schedule that `op` belongs to until `backoff_ms` has passed. Returns the
    /// schedule's ID.
    fn back_off(&mut self, op: &OrchOp, now_ms: i64, backoff_ms: i64) -> Option<String> {
        let id = self.schedule_id_of(op)?;
        self.backlog.remove(&id);
        let cached = self.schedules.get_mut(&id)?;
        cached.backoff_until_ms = now_ms + backoff_ms;
        if let OrchOp::RequestTargets { .. } = op {
            cached.listing_timer.on_lost();
        }
        self.set_timer(&id, now_ms + backoff_ms);
        Some(id)
    }

    /// Handles the ledger's response to a proposal. Returns a follow-up proposal, if any.
    pub fn on_response(
        &mut self,
        op: &OrchOp,
        response: OrchOutcome,
        wall_ms: i64,
    ) -> Option<OrchOp> {
        let now_ms = self.now_ms(wall_ms);
        match (response, op) {
            (OrchOutcome::StaleRevision { current: None }, OrchOp::Claim(claim)) => {
                self.remove_schedule(&claim.schedule)
            }
            (OrchOutcome::Claimed { .. }, op) => self.record_assignment(op),
            (OrchOutcome::Done | OrchOutcome::Busy { due: false, .. }, _) => {}
            (OrchOutcome::Halted, OrchOp::Claim(claim)) => {
                // Too many runs of this tick have failed on other targets, so skip the tick for
                // this target.
                return Some(OrchOp::Skip {
                    schedule: claim.schedule.clone(),
                    target: claim.target.clone(),
                    revision: claim.revision,
                    from_ms: claim.from_ms,
                    upto_ms: claim.tick_ms,
                    count: 1,
                    reason: SkipReason::Halted,
                    now_ms,
                    // The ledger has just found that this tick is not early.
                    early_count: None,
                });
            }
            (OrchOutcome::NoEligibleNode | OrchOutcome::BudgetExhausted, op) => {
                let id = self.back_off(op, now_ms, UNAVAILABLE_POLL_MS);
                self.stale_rejections.extend(id);
            }
            (_, op) => drop(self.back_off(op, now_ms, REJECTION_BACKOFF_MS)),
        }
        None
    }

    /// Records an assignment so that planning accounts for it before the cache shows it.
    fn record_assignment(&mut self, op: &OrchOp) {
        let Some(id) = self.schedule_id_of(op) else { return };
        let Some(cached) = self.schedules.get_mut(&id) else { return };
        match op {
            OrchOp::Claim(claim) => {
                cached.waiting_since.remove(&claim.target);
                self.pending_assignments.push((id, cached.definition.clone(), claim.worker));
            }
            OrchOp::Assign { worker, .. } => {
                self.pending_assignments.push((id, cached.definition.clone(), *worker));
            }
            _ => {}
        }
    }

    /// Handles a proposal that got no response. After a backoff, the proposal is retried if the
    /// cache shows that it is still due.
    pub fn on_no_response(&mut self, op: &OrchOp, wall_ms: i64) {
        self.back_off(op, self.now_ms(wall_ms), REJECTION_BACKOFF_MS);
    }
}
