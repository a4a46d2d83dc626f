//! Starting runs: tick claims, manual triggers, and assignment of waiting runs.
//!
//! All start conditions are checked atomically in one log entry, before any host code runs. The
//! parent module describes the protocol.
//!
//! To claim a tick is to advance the watermark to that tick and start its run.

use crate::base::SessionId;
use crate::base::tagged::zero_as_none;
use crate::ledger::Decision;

use super::super::clock::ROUNDING_MARGIN_MS;
use super::super::component::ComponentContext;
use super::RUN_RECORDS;
use super::apply::truncate_message;
use super::failures::owner_of_failure_schedule;
use super::obstacle::StartCheck;
use super::op::{Claim, OrchInvalidReason, OrchOp, OrchOutcome, SkipReason, WindowStatus};
use super::quotas::RECORD_BYTES_MAX;
use super::schedule::{DEFINITION_BYTES_MAX, NAME_MAX, OverlapPolicy, RunScope, Schedule, is_name};
use super::state::{
    ACTIVE_MAX, DISPLACED_TICKS_MAX, HistoryRecord, OrchestratorState, Pause, Run, RunState,
    ScheduleEntry, encoded_size,
};
use super::time::count_early;
use super::workers::count_eligible_nodes;

/// The reason of a manual run that nothing holds back.
pub const MANUAL_REASON: &str = "triggered manually";
/// Maximum time for a worker to accept an attempt, in ms. A long lease must not delay a run that
/// was assigned to a dead worker.
const ACCEPT_TIMEOUT_MS: u32 = 15_000;

/// Returns the ID of the last of `runs`, if there are at least `limit` of them.
fn blocking_run<'a>(runs: impl Iterator<Item = &'a Run>, limit: u32) -> Option<u64> {
    let (count, last) = (1..).zip(runs).last()?;
    (limit <= count).then_some(last.id)
}

/// Returns a rejection if the schedule is disabled, paused, in a blackout or outside its windows. A
/// `manual` run may start while the schedule is disabled, and a `force` run may start outside the
/// windows.
pub(super) fn policy_rejection(
    definition: &Schedule,
    pause: Option<&Pause>,
    now_ms: i64,
    (manual, force): (bool, bool),
    window: WindowStatus,
) -> Option<OrchOutcome> {
    if !manual && !definition.enabled {
        return Some(OrchOutcome::Disabled);
    }
    if let Some(pause) = pause.filter(|pause| pause.until_ms > now_ms) {
        return Some(OrchOutcome::Paused { until_ms: pause.until_ms });
    }
    match window {
        WindowStatus::Outside { until_ms } if !force => {
            Some(OrchOutcome::OutsideWindow { until_ms })
        }
        WindowStatus::Blackout { until_ms } => Some(OrchOutcome::Blackout { until_ms }),
        WindowStatus::Open { .. } | WindowStatus::Outside { .. } => None,
    }
}

impl Run {
    fn already_claimed(&self) -> OrchOutcome {
        OrchOutcome::AlreadyClaimed {
            run: Some(self.id),
            token: self.token,
            by: self.worker,
            since_ms: self.started_ms,
        }
    }
}

impl OrchestratorState {
    /// Claims a due tick. If all start conditions hold, creates the tick's run and assigns it to
    /// the worker.
    pub(super) fn claim(&mut self, claim: &Claim, cx: &mut ComponentContext<'_>) -> OrchOutcome {
        let now_ms = self.advance_time(claim.now_ms);
        let id = claim.schedule.as_str();
        let Some(entry) = self.schedules.get(id) else {
            return OrchOutcome::StaleRevision { current: None };
        };
        if entry.revision != claim.revision {
            return OrchOutcome::StaleRevision { current: Some(entry.revision) };
        }
        if self.backlog.may_move_watermark(id, &claim.target) {
            return OrchOutcome::Busy { run: None, due: true };
        }
        if claim.tick_ms > now_ms {
            return OrchOutcome::Invalid(OrchInvalidReason::Future);
        }
        if claim.target.len() > NAME_MAX {
            return OrchOutcome::Invalid(OrchInvalidReason::Name);
        }
        if self.is_before_join(entry, &claim.target, claim.tick_ms) {
            return OrchOutcome::NoEligibleNode;
        }
        let watermark = entry.watermark(&claim.target);
        // If cluster time has stepped back, the watermark may have been rewound below a tick that
        // has already started. Such a tick is called *early*.
        let early = self.is_early(id, &claim.target, claim.tick_ms);
        if early || claim.tick_ms <= watermark.max(entry.created_ms) {
            self.counts.already_claimed += 1;
            return self.existing_claim(id, &claim.target, claim.tick_ms);
        }
        // Compare-and-swap. The ledger cannot compute ticks, so it relies on the proposer's
        // guarantee that no tick lies between `from_ms` and the claimed tick. If the watermark is
        // not `from_ms`, the claim might jump over an unprocessed tick.
        if watermark != claim.from_ms {
            return OrchOutcome::WatermarkMismatch { watermark_ms: watermark };
        }
        if let Some(rejection) = self.check_schedule(entry, now_ms, (false, false), claim.window) {
            return rejection;
        }
        if !Self::has_room_for_records(entry, cx) {
            return OrchOutcome::Limit { max: RECORD_BYTES_MAX };
        }
        let definition = entry.definition.clone();
        if let Some(RunScope::EachNode { halt_after_failures, .. }) = definition.scope
            && halt_after_failures != 0
            && entry.tick_failures.0 == claim.tick_ms
            && entry.tick_failures.1 >= halt_after_failures
        {
            return OrchOutcome::Halted;
        }
        // Check overlap before parallelism. The target's own active run may be what exhausts the
        // parallelism limit. If parallelism were checked first, the tick would then wait instead of
        // being handled by the overlap policy.
        let active = self.runs_in(entry).filter(|r| r.target == claim.target);
        if let Some(other) = blocking_run(active, Self::max_active_runs(&definition)) {
            return self.apply_overlap(claim, other, now_ms, cx);
        }
        let nodes = || count_eligible_nodes(self.workers.values(), &entry.definition);
        if let Some(rejection) = self.check_parallelism(entry, nodes) {
            return rejection;
        }
        if entry.active.len() as u64 >= ACTIVE_MAX {
            return OrchOutcome::Limit { max: ACTIVE_MAX };
        }
        if !self.has_capacity(encoded_size(&definition)) || !Self::has_room_for_run(entry, cx) {
            return OrchOutcome::Limit { max: DEFINITION_BYTES_MAX };
        }
        if let Some(rejection) = self.check_capacity(&definition, claim.worker, cx) {
            return rejection;
        }
        // All checks passed. The rejections above leave the watermark unchanged. The exception is
        // `apply_overlap`, which buffers or skips the tick and therefore advances the watermark.
        self.advance_watermark(id, &claim.target, claim.tick_ms);
        if let Some(entry) = self.schedules.get_mut(id)
            && entry.tick_failures.0 != claim.tick_ms
        {
            entry.tick_failures = (claim.tick_ms, 0);
        }
        let Some(run) = self.create_run(id, &claim.target, claim.tick_ms, cx) else {
            return OrchOutcome::NotFound;
        };
        self.start(run, claim.worker, now_ms, claim.window, cx)
    }

    /// Assigns a waiting run to a worker.
    pub(super) fn assign(
        &mut self,
        run: u64,
        (revision, window): (u64, WindowStatus),
        worker: SessionId,
        now_ms: i64,
        cx: &mut ComponentContext<'_>,
    ) -> OrchOutcome {
        let now_ms = self.advance_time(now_ms);
        if self.backlog.runs.remove(&run) {
            self.review_run(run, cx);
        }
        let Some(r) = self.runs.get(&run) else { return OrchOutcome::NotFound };
        if r.state != RunState::Due || (r.until > cx.now && r.tried_workers.contains(&worker)) {
            return r.already_claimed();
        }
        let Some(entry) = self.schedules.get(&r.schedule) else {
            return OrchOutcome::StaleRevision { current: None };
        };
        if entry.revision != revision {
            return OrchOutcome::StaleRevision { current: Some(entry.revision) };
        }
        if let Some(rejection) = self.check_schedule(entry, now_ms, (r.manual, r.force), window) {
            return rejection;
        }
        if r.is_past_deadline(now_ms) {
            let reason = format!("the start deadline passed: {}", r.reason);
            self.finish_run(run, RunState::Missed, &reason, now_ms, cx);
            return OrchOutcome::Done;
        }
        let nodes = || count_eligible_nodes(self.workers.values(), &entry.definition);
        if let Some(rejection) = self.check_parallelism(entry, nodes) {
            return rejection;
        }
        let running = self.assigned_in(entry).filter(|other| other.target == r.target);
        if let Some(other) = blocking_run(running, Self::max_active_runs(&r.definition)) {
            return OrchOutcome::Busy { run: Some(other), due: true };
        }
        let definition = r.definition.clone();
        if let Some(rejection) = self.check_capacity(&definition, worker, cx) {
            return rejection;
        }
        self.start(run, worker, now_ms, window, cx)
    }

    fn check_schedule(
        &self,
        entry: &ScheduleEntry,
        now_ms: i64,
        flags: (bool, bool),
        window: WindowStatus,
    ) -> Option<OrchOutcome> {
        let mut pauses = [&self.paused, &entry.paused].into_iter().flatten();
        let pause = pauses.find(|pause| pause.until_ms > now_ms);
        policy_rejection(&entry.definition, pause, now_ms, flags, window)
    }

    /// Returns a rejection if the schedule has reached its parallelism limit. Waiting runs do not
    /// count, so a run that waits for a failed node does not block other targets.
    pub(super) fn check_parallelism(
        &self,
        entry: &ScheduleEntry,
        eligible_nodes: impl FnOnce() -> usize,
    ) -> Option<OrchOutcome> {
        let (parallel, percent) = match entry.definition.scope {
            Some(RunScope::EachNode { max_parallel, max_parallel_percent, .. }) => {
                (max_parallel, max_parallel_percent)
            }
            Some(RunScope::EachTarget { max_parallel }) => (max_parallel, 0),
            Some(RunScope::Singleton) | None => (0, 0),
        };
        if parallel == 0 && percent == 0 {
            return None;
        }
        let mut limit = if parallel == 0 { u32::MAX } else { parallel };
        if percent != 0 {
            let eligible = eligible_nodes() as u32;
            limit = limit.min((eligible.saturating_mul(percent) / 100).max(1));
        }
        let running = self.assigned_in(entry);
        blocking_run(running, limit).map(|run| OrchOutcome::Busy { run: Some(run), due: true })
    }

    /// Returns a rejection if a budget is exhausted or the worker cannot accept the run.
    fn check_capacity(
        &mut self,
        definition: &Schedule,
        worker: SessionId,
        cx: &mut ComponentContext<'_>,
    ) -> Option<OrchOutcome> {
        if !cx.is_alive(worker) {
            // Remove the dead worker so that the driver chooses another one.
            self.remove_worker(worker, cx);
            return Some(OrchOutcome::NoEligibleNode);
        }
        self.ensure_permissions(worker, cx);
        let is_exhausted = |(name, amount): (&String, &u32)| {
            self.budgets.get(name).is_none_or(|b| b.limit.saturating_sub(b.used) < *amount)
        };
        if definition.budgets.iter().any(is_exhausted) {
            return Some(OrchOutcome::BudgetExhausted);
        }
        let eligible = self
            .workers
            .get(&worker.0)
            .is_some_and(|w| w.is_eligible(definition) && w.has_capacity());
        (!eligible).then_some(OrchOutcome::NoEligibleNode)
    }

    /// Applies the overlap policy to a tick that is due while run `other` is still active.
    fn apply_overlap(
        &mut self,
        claim: &Claim,
        other: u64,
        now_ms: i64,
        cx: &mut ComponentContext<'_>,
    ) -> OrchOutcome {
        let (id, target) = (claim.schedule.as_str(), claim.target.as_str());
        self.advance_watermark(id, target, claim.tick_ms);
        let Some(entry) = self.schedules.get_mut(id) else { return OrchOutcome::NotFound };
        let overlap = entry.definition.overlap;
        let mut skipped = None;
        match overlap {
            OverlapPolicy::CancelOther => {
                skipped = entry
                    .buffer
                    .iter()
                    .position(|(t, _)| t == target)
                    .and_then(|at| entry.buffer.remove(at))
                    .map(|(_, tick)| tick);
                if (entry.buffer.len() as u64) < ACTIVE_MAX {
                    entry.buffer.push_back((target.to_owned(), claim.tick_ms));
                } else {
                    skipped = Some(claim.tick_ms);
                }
            }
            OverlapPolicy::Buffer(n)
                if (entry.buffer.iter().filter(|(t, _)| t == target).count() as u64)
                    < u64::from(n)
                    && (entry.buffer.len() as u64) < ACTIVE_MAX =>
            {
                entry.buffer.push_back((target.to_owned(), claim.tick_ms));
            }
            OverlapPolicy::Skip | OverlapPolicy::Allow(_) | OverlapPolicy::Buffer(_) => {
                skipped = Some(claim.tick_ms)
            }
        }
        // A displaced tick that is early becomes due again. Rewinds rely on finding no record of a
        // skip above the watermark.
        if let Some(tick_ms) = skipped
            && !self.forget_early(id, target, |early_ms| early_ms == tick_ms)
        {
            let mut record =
                HistoryRecord::skipped((target, tick_ms), 1, SkipReason::Overlap, now_ms);
            let displaced = self.runs.get_mut(&other).map(|other| {
                other.skipped_ticks = other.skipped_ticks.saturating_add(1);
                other.skipped_ticks
            });
            if cx.common.level >= RUN_RECORDS {
                let fault = StartCheck::new(self, &self.schedules[id], cx.now).fault_of_run(other);
                record.reason = truncate_message(&match &fault {
                    Some(cause) => format!("{}: run {other} cannot start: {cause}", record.reason),
                    None => format!("{}: run {other} has not ended", record.reason),
                });
                // A run that never ends would otherwise stop its schedule without any failure.
                if fault.is_some() || displaced == Some(DISPLACED_TICKS_MAX) {
                    self.deliver_failure(id, &record, cx);
                }
            }
            self.record_skipped(id, record, SkipReason::Overlap, cx);
        }
        if overlap == OverlapPolicy::CancelOther {
            self.cancel(other, "superseded by the next tick", now_ms, cx);
        }
        self.touch(id);
        OrchOutcome::Busy { run: Some(other), due: false }
    }

    /// Starts an attempt: issues a fencing token and a lease, and acquires the run's budgets.
    fn start(
        &mut self,
        run: u64,
        worker: SessionId,
        now_ms: i64,
        window: WindowStatus,
        cx: &mut ComponentContext<'_>,
    ) -> OrchOutcome {
        let (Some(r), Some(w)) = (self.runs.get_mut(&run), self.workers.get_mut(&worker.0)) else {
            return OrchOutcome::NotFound;
        };
        let token = cx.common.next_token();
        let of = (r.schedule.clone(), r.target.clone(), r.tick_ms);
        cx.common.decide(Decision::Attempt { run, of, worker, token });
        let lease_ms = r.definition.lease_ms;
        r.attempt += 1;
        self.run_index.remove(r);
        (r.token, r.worker, r.state) = (Some(token), Some(worker), RunState::Running);
        self.run_index.insert(r);
        r.node = zero_as_none::from_raw(w.name.clone());
        (r.client, r.is_accepted, r.report_number) = (w.client, false, None);
        self.assignments.insert((worker, token), run);
        if r.declined_since.is_none() {
            r.reason.clear();
        }
        for task in &mut r.tasks {
            // Retry the tasks that failed in an earlier attempt.
            task.ended = task.ended.filter(|has_succeeded| *has_succeeded);
            task.checkpoint_number = None;
        }
        r.until = cx.now + u64::from(lease_ms.min(ACCEPT_TIMEOUT_MS)) + ROUNDING_MARGIN_MS;
        r.started_ms = r.started_ms.or(zero_as_none::from_raw(now_ms));
        r.closes_ms =
            if let WindowStatus::Open { until_ms } = window { until_ms } else { i64::MAX };
        w.running += 1;
        w.last_assigned = Some(cx.now);
        let (until, attempt, definition) = (r.until, r.attempt, r.definition.clone());
        let (schedule, target, tick_ms) = (r.schedule.clone(), r.target.clone(), r.tick_ms);
        self.leases.insert((until, run));
        if let Some(record) = self.schedules.get_mut(&schedule).and_then(|e| e.target_mut(&target))
        {
            record.last_run = Some(run);
        }
        for (name, amount) in &definition.budgets {
            if let Some(budget) = self.budgets.get_mut(name) {
                budget.used += amount;
            }
        }
        self.counts.claimed += 1;
        // 100 is an arbitrary tag that marks this event as a start in the history digest, a running
        // hash of run events.
        self.update_history_digest(
            &schedule,
            &target,
            [tick_ms as u64, run, u64::from(attempt), token.0, 100],
        );
        self.touch(&schedule);
        cx.wake(worker);
        OrchOutcome::Claimed { run, token, attempt, lease_ms }
    }

    /// Builds the outcome of a duplicate claim, which names the tick's run if that run is active or
    /// in the history.
    fn existing_claim(&self, schedule: &str, target: &str, tick_ms: i64) -> OrchOutcome {
        let Some(entry) = self.schedules.get(schedule) else {
            return OrchOutcome::ALREADY_PROCESSED;
        };
        let mut runs = self.runs_in(entry);
        if let Some(r) = runs.find(|r| r.target == target && r.tick_ms == tick_ms) {
            return r.already_claimed();
        }
        let old = entry.history.iter().rev().find(|h| h.target == target && h.tick_ms == tick_ms);
        old.map_or(OrchOutcome::ALREADY_PROCESSED, |h| OrchOutcome::AlreadyClaimed {
            run: h.run,
            token: h.token,
            by: None,
            since_ms: h.started_ms,
        })
    }

    /// Advances a target's watermark past skipped ticks. With a `count` of 0, advances the
    /// watermark past an early tick instead. An early tick has already started, but is above the
    /// watermark again because cluster time stepped back.
    pub(super) fn skip(&mut self, op: &OrchOp, cx: &mut ComponentContext<'_>) -> OrchOutcome {
        let OrchOp::Skip {
            schedule,
            target,
            revision,
            from_ms,
            upto_ms,
            count,
            reason,
            now_ms,
            early_count,
        } = op
        else {
            return OrchOutcome::NotFound;
        };
        let now_ms = self.advance_time(*now_ms);
        let Some(entry) = self.schedules.get(schedule) else {
            return OrchOutcome::StaleRevision { current: None };
        };
        if entry.revision != *revision {
            return OrchOutcome::StaleRevision { current: Some(entry.revision) };
        }
        if self.backlog.may_move_watermark(schedule, target) {
            return OrchOutcome::Busy { run: None, due: true };
        }
        if *upto_ms > now_ms {
            return OrchOutcome::Invalid(OrchInvalidReason::Future);
        }
        if target.len() > NAME_MAX {
            return OrchOutcome::Invalid(OrchInvalidReason::Name);
        }
        // The driver may not know yet that the schedule has forgotten the node.
        let is_forgotten =
            cx.common.level >= RUN_RECORDS && entry.is_per_node() && !self.is_target(entry, target);
        if is_forgotten || self.is_before_join(entry, target, *upto_ms) {
            return OrchOutcome::NoEligibleNode;
        }
        let watermark = entry.watermark(target);
        let early = self.early.get(schedule).and_then(|targets| targets.get(target));
        if watermark != *from_ms
            || *upto_ms <= watermark
            || early_count.is_some_and(|known| known != count_early(early, watermark, *upto_ms))
            || (*count == 0 && !self.is_early(schedule, target, *upto_ms))
        {
            self.counts.already_claimed += 1;
            return OrchOutcome::ALREADY_PROCESSED;
        }
        self.advance_watermark(schedule, target, *upto_ms);
        if *count != 0 {
            let record = HistoryRecord::skipped((target, *upto_ms), *count, *reason, now_ms);
            self.record_skipped(schedule, record, *reason, cx);
        }
        self.touch(schedule);
        OrchOutcome::Done
    }

    /// Creates a manual run, which then waits for a worker. A repeated idempotency key returns the
    /// original run, as long as that run is active or still in the history.
    pub(super) fn trigger(&mut self, op: &OrchOp, cx: &mut ComponentContext<'_>) -> OrchOutcome {
        let OrchOp::Trigger { schedule, target, key, tick_ms, force, params, now_ms } = op else {
            return OrchOutcome::NotFound;
        };
        if (!key.is_empty() && !is_name(key)) || target.len() > NAME_MAX {
            return OrchOutcome::Invalid(OrchInvalidReason::Name);
        }
        if params.as_ref().is_some_and(|p| p.len() > super::schedule::PARAMS_MAX) {
            return OrchOutcome::Invalid(OrchInvalidReason::Schedule);
        }
        let now_ms = self.correct_skew(*now_ms);
        let Some(entry) = self.schedules.get(schedule) else { return OrchOutcome::NotFound };
        if owner_of_failure_schedule(schedule).is_some() {
            return OrchOutcome::Invalid(OrchInvalidReason::Name);
        }
        if entry.definition.has_targets() == target.is_empty() {
            return OrchOutcome::Invalid(OrchInvalidReason::Target);
        }
        if let Some(run) = self.triggered_run(entry, target, key) {
            return OrchOutcome::Triggered { run, existed: true };
        }
        if entry.active.len() as u64 >= ACTIVE_MAX {
            return OrchOutcome::Limit { max: ACTIVE_MAX };
        }
        if !Self::has_room_for_records(entry, cx) {
            return OrchOutcome::Limit { max: RECORD_BYTES_MAX };
        }
        let params_bytes = params.as_ref().map_or(0, |params| params.len() as u64);
        if !self.has_capacity(encoded_size(&entry.definition) + params_bytes) {
            return OrchOutcome::Limit { max: DEFINITION_BYTES_MAX };
        }
        let Some(run) = self.create_run(schedule, target, tick_ms.unwrap_or(now_ms), cx) else {
            return OrchOutcome::NotFound;
        };
        self.definition_bytes += params_bytes;
        if let Some(r) = self.runs.get_mut(&run) {
            self.run_index.remove(r);
            r.key = zero_as_none::from_raw(key.clone());
            (r.manual, r.force, r.params) = (true, *force, params.clone());
            r.reason = MANUAL_REASON.to_owned();
            self.run_index.insert(r);
        }
        self.touch(schedule);
        OrchOutcome::Triggered { run, existed: false }
    }

    /// Returns the run that an earlier trigger with this idempotency key created.
    pub(super) fn triggered_run(
        &self,
        entry: &ScheduleEntry,
        target: &str,
        key: &str,
    ) -> Option<u64> {
        let key = zero_as_none::from_raw(key)?;
        let mut keyed = self.run_index.with_key(&entry.definition.id, target, key);
        keyed.find(|run| entry.active.contains(run)).or_else(|| {
            let mut history = entry.history.iter().rev();
            history.find(|h| h.key.as_deref() == Some(key) && h.target == target)?.run
        })
    }
}
