//! Computes the proposals for one schedule: claims and skips for due ticks, and assignments for
//! waiting runs. The input is the cached ledger state of the planner.
//!
//! A *claim* creates the run for a tick, and an *assignment* gives an existing run to a worker.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::{CollectTree, SessionId, work};
use crate::ledger::schedules::calendar::Calendar;
use crate::ledger::schedules::{
    Claim, OrchOp, OverlapPolicy, RunScope, Schedule, SkipReason, WindowStatus, Worker, count_early,
};

use super::agenda::{AGENDA_TARGETS_MIN, Agenda};
use super::cache::CachedSchedule;
use super::misfire::due_ticks;
use super::place::PlacementRequest;

/// Placeholder for the worker until one is chosen.
const UNASSIGNED: SessionId = SessionId(0);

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

impl Rank {
    /// The rank of a proposal that needs no worker. It precedes all starts.
    const FIRST: Rank = Rank { at_ms: i64::MIN, last_run: None };
}

impl RunProposal {
    /// Creates a proposal that starts nothing. It precedes all starts.
    fn without_worker(definition: &Arc<Schedule>, target: &str, at_ms: i64, op: OrchOp) -> Self {
        RunProposal {
            rank: Rank::FIRST,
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
    /// Number of further targets that have proposals, which rank behind these.
    pub omitted: usize,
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
        cached.agenda = None;
        return proposals;
    }
    if cached.backoff_until_ms > now_ms {
        proposals.check_again_at(cached.backoff_until_ms);
        return proposals;
    }
    cached.backoff_until_ms = i64::MIN;
    let window = calendar.window_status(now_ms);
    let targets = targets(cached, workers, now_ms);
    let has_targets = !targets.is_empty() || cached.agenda.is_some();
    proposals.slots = cached.slots(workers);
    propose_assignments(cached, &targets, workers, (now_ms, local_ms), window, &mut proposals);
    if cached.definition.enabled {
        propose_all_ticks(cached, &calendar, &targets, now_ms, window, &mut proposals);
    } else {
        cached.waiting_since.clear();
    }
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
        let target = find_target(targets, &run.target);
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

/// Proposes claims and skips for `targets`, and records what each of them is waiting for.
fn propose_all_ticks(
    cached: &mut CachedSchedule,
    calendar: &Calendar,
    targets: &[ScheduleTarget],
    now_ms: i64,
    window: WindowStatus,
    proposals: &mut ScheduleProposals,
) {
    if cached.agenda.is_none() {
        cached.waiting_since.retain(|name, _| find_target(targets, name).is_some());
        let is_listed = matches!(cached.definition.scope, Some(RunScope::EachTarget { .. }));
        cached.agenda = (is_listed && targets.len() >= AGENDA_TARGETS_MIN).then(Agenda::default);
    }
    let mut proposing = 0;
    for target in targets {
        work::count();
        let mut own = ScheduleProposals::default();
        match propose_ticks(cached, calendar, target, now_ms, window, &mut own) {
            Some(since_ms) => cached.waiting_since.insert(target.name.clone(), since_ms),
            None => cached.waiting_since.remove(&target.name),
        };
        if let Some(agenda) = &mut cached.agenda {
            let ranks = own.all.iter().map(|p| if p.overlaps { Rank::FIRST } else { p.rank });
            let nodes = target.allowed_nodes.as_deref().unwrap_or_default();
            agenda.record(&target.name, nodes, own.next_check_ms, ranks.min());
        }
        proposing += usize::from(!own.all.is_empty());
        proposals.all.append(&mut own.all);
        own.next_check_ms.into_iter().for_each(|at_ms| proposals.check_again_at(at_ms));
    }
    if let Some(agenda) = &cached.agenda {
        proposals.omitted = agenda.waiting() - proposing;
        agenda.next_check_ms().into_iter().for_each(|at_ms| proposals.check_again_at(at_ms));
    }
}

/// Proposes claims and skips for a target's due ticks. If a claim is proposed that needs a worker,
/// returns the time since which the target has waited.
fn propose_ticks(
    cached: &CachedSchedule,
    calendar: &Calendar,
    target: &ScheduleTarget,
    now_ms: i64,
    window: WindowStatus,
    proposals: &mut ScheduleProposals,
) -> Option<i64> {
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
        allowed_nodes: target.allowed_nodes.clone(),
        tried_workers: Vec::new(),
        is_delayed: false,
        overlaps,
        op: OrchOp::Claim(Box::new(claim)),
    });
    (!overlaps).then_some(waiting_since)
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

fn find_target<'a>(targets: &'a [ScheduleTarget], name: &str) -> Option<&'a ScheduleTarget> {
    targets.binary_search_by(|target| target.name.as_str().cmp(name)).ok().map(|at| &targets[at])
}

/// Returns the targets to evaluate, ordered by name. Without an agenda, those are all targets.
fn targets(cached: &mut CachedSchedule, workers: &[Worker], now_ms: i64) -> Vec<ScheduleTarget> {
    let definition = &cached.definition;
    match definition.scope {
        Some(RunScope::EachNode { .. }) => {
            // A node that cannot run the job has ticks too, so that they are recorded as missed.
            let recorded = cached.nodes.iter().map(|(name, since_ms)| (name.as_str(), *since_ms));
            let live = workers.iter().filter(|worker| worker.makes_target(definition));
            let live = live.map(|worker| (worker.name.as_str(), worker.since_ms));
            let nodes: BTreeMap<&str, i64> = recorded.chain(live).collect_tree();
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
            let Some(listed) = &cached.listing.targets else { return Vec::new() };
            let Some(agenda) = &mut cached.agenda else {
                return listed.iter().map(target).collect();
            };
            let mut names = agenda.select(workers, now_ms);
            let waiting_runs = cached.runs.iter().filter(|run| run.due_at.is_some());
            names.extend(waiting_runs.map(|run| run.target.clone()));
            names.iter().filter_map(|name| listed.get_key_value(name)).map(target).collect()
        }
        Some(RunScope::Singleton) | None => {
            vec![ScheduleTarget { name: String::new(), allowed_nodes: None, since_ms: i64::MIN }]
        }
    }
}
