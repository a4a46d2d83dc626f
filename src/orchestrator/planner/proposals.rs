//! Computes the proposals for one schedule: claims and skips for due ticks, and assignments for
//! waiting runs. The input is the cached ledger state of the planner.
//!
//! A *claim* creates the run for a tick, and an *assignment* gives an existing run to a worker.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::base::SessionId;
use crate::ledger::schedules::calendar::Calendar;
use crate::ledger::schedules::{
    Claim, OrchOp, OverlapPolicy, Pause, RunScope, RunSummary, Schedule, ScheduleSummary,
    SkipReason, TargetListing, WindowStatus, Worker, count_early, count_eligible_nodes,
};

use super::listing::ListingTimer;
use super::misfire::due_ticks;
use super::place::PlacementRequest;

/// Placeholder for the worker until one is chosen.
const UNASSIGNED: SessionId = SessionId(0);

/// The parts of a run that planning needs.
#[derive(Clone, Debug)]
pub(crate) struct CachedRun {
    pub run: u64,
    target: String,
    /// Earliest start time of a waiting run on the local clock, in ms; `None` if it is assigned.
    due_at: Option<u64>,
    manual: bool,
    force: bool,
    since: u64,
    tried_workers: Vec<SessionId>,
}

/// The parts of a schedule that planning needs.
#[derive(Debug)]
pub(crate) struct CachedSchedule {
    pub definition: Arc<Schedule>,
    pub revision: u64,
    created_ms: i64,
    paused: Option<Pause>,
    pub watermarks: BTreeMap<String, i64>,
    /// Ticks that were started before their time because a clock ran ahead, by target. They must
    /// not start again when their time comes.
    early: BTreeMap<String, BTreeSet<i64>>,
    last_runs: BTreeMap<String, u64>,
    listing: TargetListing,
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
            listing_timer: ListingTimer::new(&summary.listing),
            listing: summary.listing,
            runs,
            calendar: None,
            backoff_until_ms: i64::MIN,
            waiting_since: BTreeMap::new(),
        }
    }

    fn rank(&self, target: &str, at_ms: i64) -> Rank {
        Rank {
            at_ms: at_ms.saturating_sub(i64::from(self.definition.priority) * 1_000),
            last_run: self.last_runs.get(target).copied(),
        }
    }

    /// Returns how many more runs the schedule's parallelism limit allows.
    fn slots(&self, workers: &[Worker]) -> usize {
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

/// The order in which proposals get their resources, lowest first. It does not depend on the
/// current time, so the relative order of two proposals never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    /// When the proposal started to wait, minus one second per priority level, in Unix ms.
    pub at_ms: i64,
    /// Breaks ties in favor of the job that ran longest ago, so that equal jobs take turns.
    pub last_run: Option<u64>,
}

/// A proposal that has no worker yet, or needs none.
#[derive(Debug)]
pub(crate) struct RunProposal {
    pub rank: Rank,
    /// When the proposal started to wait, in Unix ms.
    pub at_ms: i64,
    /// The definition against which the ledger validates the run.
    pub definition: Arc<Schedule>,
    target: String,
    allowed_nodes: Option<Vec<String>>,
    tried_workers: Vec<SessionId>,
    /// See [`PlacementRequest::is_delayed`].
    is_delayed: bool,
    /// True if the tick overlaps an active run of its target. Such a claim needs no worker or
    /// budget, because the ledger only applies the schedule's overlap policy to it.
    pub overlaps: bool,
    op: OrchOp,
}

impl RunProposal {
    /// Creates a proposal that starts nothing. It precedes all starts.
    fn without_worker(definition: &Arc<Schedule>, target: &str, at_ms: i64, op: OrchOp) -> Self {
        RunProposal {
            rank: Rank { at_ms: i64::MIN, last_run: None },
            at_ms,
            definition: definition.clone(),
            target: target.to_owned(),
            allowed_nodes: None,
            tried_workers: Vec::new(),
            is_delayed: false,
            overlaps: false,
            op,
        }
    }

    pub fn is_start(&self) -> bool {
        matches!(self.op, OrchOp::Claim(_) | OrchOp::Assign { .. })
    }

    pub fn placement_request(&self) -> PlacementRequest<'_> {
        PlacementRequest {
            schedule: &self.definition,
            target: &self.target,
            allowed_nodes: self.allowed_nodes.as_deref(),
            tried_workers: &self.tried_workers,
            is_delayed: self.is_delayed,
        }
    }

    pub fn assign_to(mut self, session: SessionId) -> OrchOp {
        match &mut self.op {
            OrchOp::Claim(claim) => claim.worker = session,
            OrchOp::Assign { worker, .. } => *worker = session,
            _ => {}
        }
        self.op
    }

    pub fn into_op(self) -> OrchOp {
        self.op
    }
}

#[derive(Debug, Default)]
pub(crate) struct ScheduleProposals {
    pub all: Vec<RunProposal>,
    /// Maximum number of these proposals that may start a run now.
    pub slots: usize,
    /// True if a run waits for a target that does not exist now.
    lacks_target: bool,
    /// When to re-evaluate the schedule if nothing changes earlier, in Unix ms.
    pub next_check_ms: Option<i64>,
}

impl ScheduleProposals {
    fn check_again_at(&mut self, at_ms: i64) {
        self.next_check_ms = Some(self.next_check_ms.map_or(at_ms, |before| before.min(at_ms)));
    }
}

/// Computes the proposals of a schedule as of `now_ms`.
pub(crate) fn schedule_proposals(
    cached: &mut CachedSchedule,
    workers: &[Worker],
    global_pause_ms: Option<i64>,
    (now_ms, local_ms): (i64, u64),
) -> ScheduleProposals {
    let mut proposals = ScheduleProposals::default();
    let Some(calendar) = cached.calendar.clone() else { return proposals };
    let paused = [global_pause_ms, cached.paused.as_ref().map(|p| p.until_ms)]
        .into_iter()
        .flatten()
        .max()
        .filter(|until| *until > now_ms);
    if let Some(until) = paused {
        proposals.next_check_ms = (until != i64::MAX).then_some(until);
        cached.waiting_since.clear();
        return proposals;
    }
    if cached.backoff_until_ms > now_ms {
        proposals.check_again_at(cached.backoff_until_ms);
        return proposals;
    }
    cached.backoff_until_ms = i64::MIN;
    let window = calendar.window_status(now_ms);
    let targets = targets(cached, workers);
    let has_targets = !targets.is_empty();
    proposals.slots = cached.slots(workers);
    propose_assignments(cached, &targets, workers, (now_ms, local_ms), window, &mut proposals);
    let mut waiting_since = BTreeMap::new();
    if cached.definition.enabled {
        for target in targets {
            waiting_since.extend(propose_ticks(
                cached,
                &calendar,
                target,
                now_ms,
                window,
                &mut proposals,
            ));
        }
    }
    cached.waiting_since = waiting_since;
    if proposals.all.iter().any(RunProposal::is_start)
        && let WindowStatus::Open { until_ms } = window
        && until_ms != i64::MAX
    {
        proposals.check_again_at(until_ms);
    }
    if matches!(cached.definition.scope, Some(RunScope::EachTarget { .. }))
        && workers.iter().any(|worker| worker.is_eligible(&cached.definition))
    {
        // A target may appear by the next tick.
        if let Some(next_ms) = calendar.next(now_ms).filter(|_| !has_targets) {
            proposals.check_again_at(next_ms);
        }
        propose_listing(cached, &calendar, (now_ms, local_ms), &mut proposals);
    }
    proposals
}

/// Requests the schedule's targets if the known ones are too old for `proposals`, and withholds
/// those until the answer has come.
fn propose_listing(
    cached: &mut CachedSchedule,
    calendar: &Calendar,
    (now_ms, local_ms): (i64, u64),
    proposals: &mut ScheduleProposals,
) {
    let has_work = proposals.lacks_target || proposals.all.iter().any(RunProposal::is_start);
    let calendar = cached.definition.enabled.then_some(calendar);
    let step = cached.listing_timer.poll(&cached.listing, calendar, has_work, (now_ms, local_ms));
    if step.must_wait {
        proposals.all.clear();
    }
    if step.must_ask {
        let op = OrchOp::RequestTargets { schedule: cached.definition.id.clone() };
        proposals.all.push(RunProposal::without_worker(&cached.definition, "", i64::MIN, op));
    }
    if let Some(next_ms) = step.next_ms {
        proposals.check_again_at(now_ms + next_ms as i64);
    }
}

/// Proposes assignments for waiting runs: lost, postponed and manual runs, and runs created from
/// buffered ticks.
fn propose_assignments(
    cached: &CachedSchedule,
    targets: &[ScheduleTarget],
    workers: &[Worker],
    (now_ms, local_ms): (i64, u64),
    window: WindowStatus,
    proposals: &mut ScheduleProposals,
) {
    let mut busy: BTreeMap<&str, usize> = BTreeMap::new();
    for run in cached.runs.iter().filter(|r| r.due_at.is_none()) {
        *busy.entry(&run.target).or_default() += 1;
    }
    for run in &cached.runs {
        let Some(due_at) = run.due_at.filter(|_| run.manual || cached.definition.enabled) else {
            continue;
        };
        if let (false, WindowStatus::Outside { until_ms })
        | (_, WindowStatus::Blackout { until_ms }) = (run.force, window)
        {
            proposals.check_again_at(until_ms);
            continue;
        }
        // A run bound to a target must wait until that target is available again.
        let target =
            targets.binary_search_by(|t| t.name.cmp(&run.target)).ok().map(|at| &targets[at]);
        if target.is_none() && !run.target.is_empty() {
            proposals.lacks_target = true;
            continue;
        }
        let at_ms = now_ms - local_ms.saturating_sub(run.since) as i64;
        let proposal = RunProposal {
            rank: cached.rank(&run.target, at_ms),
            at_ms,
            definition: cached.definition.clone(),
            target: run.target.clone(),
            allowed_nodes: target.and_then(|target| target.allowed_nodes.clone()),
            tried_workers: run.tried_workers.clone(),
            is_delayed: due_at > local_ms,
            overlaps: false,
            op: OrchOp::Assign {
                run: run.run,
                revision: cached.revision,
                worker: UNASSIGNED,
                now_ms,
                window,
            },
        };
        if proposal.is_delayed {
            proposals.check_again_at(now_ms + (due_at - local_ms) as i64);
            if !workers.iter().any(|worker| proposal.placement_request().is_eligible(worker)) {
                continue;
            }
        }
        let busy = busy.entry(&run.target).or_default();
        if *busy < max_concurrent_runs(&cached.definition) {
            *busy += 1;
            proposals.all.push(proposal);
        }
    }
}

/// Proposes claims and skips for a target's due ticks. If a claim is proposed that needs a worker,
/// returns the target's name and the time since which the target has waited.
fn propose_ticks(
    cached: &CachedSchedule,
    calendar: &Calendar,
    target: ScheduleTarget,
    now_ms: i64,
    window: WindowStatus,
    proposals: &mut ScheduleProposals,
) -> Option<(String, i64)> {
    let definition = &cached.definition;
    let mut watermark = cached.watermarks.get(&target.name).copied().unwrap_or(cached.created_ms);
    let mut from = watermark.max(cached.created_ms).max(target.since_ms);
    let skip = |watermark: i64, upto_ms: i64, count: u64, reason: SkipReason| {
        let op = OrchOp::Skip {
            schedule: definition.id.clone(),
            target: target.name.clone(),
            revision: cached.revision,
            from_ms: watermark,
            upto_ms,
            count,
            reason,
            now_ms,
            early_count: Some(count_early(cached.early.get(&target.name), watermark, upto_ms)),
        };
        RunProposal::without_worker(definition, &target.name, upto_ms, op)
    };
    let mut end_ms = i64::MAX;
    // Advance the watermark past the ticks that were started early. These skips have a count of 0,
    // because nothing was missed. Then evaluate only up to the next tick that was started early, so
    // that a skip range never includes a tick that ran.
    if let Some(early) = cached.early.get(&target.name) {
        while let Some(tick) =
            calendar.next(from).filter(|tick| *tick <= now_ms && early.contains(tick))
        {
            proposals.all.push(skip(watermark, tick, 0, SkipReason::Misfire));
            (watermark, from) = (tick, tick);
        }
        let mut ahead = early.range(from.saturating_add(1)..);
        end_ms = ahead
            .find(|tick| calendar.next(**tick - 1) == Some(**tick))
            .copied()
            .unwrap_or(i64::MAX);
    }
    let due = due_ticks(definition, calendar, &target.name, from, end_ms, now_ms);
    if let Some(at) = due.next_check_ms {
        proposals.check_again_at(at);
    }
    if let Some((upto, count, reason)) = due.skip {
        proposals.all.push(skip(watermark, upto, count, reason));
        watermark = upto;
    }
    let closed = match window {
        WindowStatus::Open { .. } => None,
        WindowStatus::Outside { .. } => Some(SkipReason::Window),
        WindowStatus::Blackout { .. } => Some(SkipReason::Blackout),
    };
    if let Some(reason) = closed {
        for tick_ms in due.start {
            let start_ms = calendar.jittered_start(&definition.id, &target.name, tick_ms);
            let reason = if calendar.is_open(start_ms) { SkipReason::WindowClosed } else { reason };
            proposals.all.push(skip(watermark, tick_ms, 1, reason));
            watermark = tick_ms;
        }
        return None;
    }
    let tick_ms = due.start.first().copied()?;
    // Only the latest due tick is subject to the overlap policy. Earlier due ticks wait until the
    // target has no active run.
    let first_run = cached.runs.partition_point(|run| run.target < target.name);
    let active_runs = cached.runs[first_run..].partition_point(|run| run.target == target.name);
    if due.start.len() > 1 && active_runs > 0 {
        return None;
    }
    let overlaps = active_runs >= max_concurrent_runs(definition);
    let waiting_since = cached
        .waiting_since
        .get(&target.name)
        .copied()
        .filter(|_| !overlaps)
        .map_or(tick_ms, |since| since.max(cached.created_ms).min(tick_ms));
    let claim = Claim {
        schedule: definition.id.clone(),
        target: target.name.clone(),
        revision: cached.revision,
        from_ms: watermark,
        tick_ms,
        now_ms,
        window,
        worker: UNASSIGNED,
    };
    proposals.all.push(RunProposal {
        rank: cached.rank(&target.name, waiting_since),
        at_ms: waiting_since,
        definition: definition.clone(),
        target: target.name.clone(),
        allowed_nodes: target.allowed_nodes,
        tried_workers: Vec::new(),
        is_delayed: false,
        overlaps,
        op: OrchOp::Claim(Box::new(claim)),
    });
    (!overlaps).then_some((target.name, waiting_since))
}

/// Returns the maximum number of concurrent runs per target.
fn max_concurrent_runs(definition: &Schedule) -> usize {
    if let OverlapPolicy::Allow(n) = definition.overlap { n as usize } else { 1 }
}

struct ScheduleTarget {
    name: String,
    allowed_nodes: Option<Vec<String>>,
    since_ms: i64,
}

/// Returns the targets, ordered by name.
fn targets(cached: &CachedSchedule, workers: &[Worker]) -> Vec<ScheduleTarget> {
    let definition = &cached.definition;
    match definition.scope {
        Some(RunScope::EachNode { .. }) => {
            let mut nodes: BTreeMap<&str, i64> = BTreeMap::new();
            for worker in workers.iter().filter(|w| w.is_eligible(definition)) {
                nodes.entry(&worker.name).or_insert(worker.since_ms);
            }
            let target = |(name, since_ms): (&str, i64)| ScheduleTarget {
                name: name.to_owned(),
                allowed_nodes: Some(vec![name.to_owned()]),
                since_ms,
            };
            nodes.into_iter().map(target).collect()
        }
        Some(RunScope::EachTarget { .. }) => {
            let target = |(name, nodes): (&String, &Vec<String>)| ScheduleTarget {
                name: name.clone(),
                allowed_nodes: Some(nodes.clone()),
                since_ms: i64::MIN,
            };
            cached.listing.targets.iter().flatten().map(target).collect()
        }
        Some(RunScope::Singleton) | None => {
            vec![ScheduleTarget { name: String::new(), allowed_nodes: None, since_ms: i64::MIN }]
        }
    }
}
