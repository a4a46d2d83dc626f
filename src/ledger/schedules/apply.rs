//! Applies the operations of the orchestrator (the job scheduler). The result is deterministic: it
//! depends only on the state, the ledger clock and the operation.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::text::truncated;
use crate::base::{Key, Token};
use crate::ledger::Decision;

use super::super::acl::{FULL_QUOTAS_LEVEL, Item};
use super::super::clock::ROUNDING_MARGIN_MS;
use super::super::component::ComponentContext;
use super::super::history::{HistoryEvent, HistoryKind};
use super::cost::Work;
use super::op::{AttemptOutcome, MESSAGE_MAX, OrchInvalidReason, OrchOp, OrchOutcome};
use super::schedule::{OverlapPolicy, Schedule, is_name};
use super::state::{
    BUDGET_NAMES_MAX, HistoryRecord, OrchestratorState, Pause, Run, RunBudget, RunState,
};
use super::tasks::{TaskRecord, unsuccessful_tasks};

/// Truncates a message, note or reason to [`MESSAGE_MAX`] bytes.
pub fn truncate_message(text: &str) -> String {
    truncated(text, MESSAGE_MAX).to_owned()
}

impl OrchestratorState {
    /// Applies an operation and returns its outcome.
    pub(in crate::ledger) fn execute(
        &mut self,
        op: &OrchOp,
        cx: &mut ComponentContext<'_>,
    ) -> OrchOutcome {
        let before = self.version;
        if self.update_cluster_time(cx) {
            self.start_backlog(cx);
        }
        if let Some((attempt, report)) = op.report() {
            // An outcome that may requeue the run leaves its report in that run.
            let is_last = matches!(op, OrchOp::Finish { end, .. }
                if !matches!(RunState::from_outcome(*end), RunState::Due | RunState::Lost));
            self.record_report(attempt, report, is_last, cx);
        }
        let outcome = match op {
            OrchOp::Define { schedule, expected, now_ms } => {
                self.define(schedule, *expected, *now_ms, cx)
            }
            OrchOp::Remove { schedule, expected } => self.remove(schedule, *expected, cx),
            OrchOp::Join { spec, now_ms } => self.join(spec, *now_ms, cx),
            OrchOp::Leave => {
                if let Some((session, _)) = cx.requester {
                    self.remove_worker(session, cx);
                }
                OrchOutcome::Done
            }
            OrchOp::Claim(claim) => self.claim(claim, cx),
            OrchOp::Skip { .. } => self.skip(op, cx),
            OrchOp::Trigger { .. } => self.trigger(op, cx),
            OrchOp::Assign { run, revision, worker, now_ms, window } => {
                self.assign(*run, (*revision, *window), *worker, *now_ms, cx)
            }
            OrchOp::Renew { run, token, progress, has_started, .. } => {
                self.renew(*run, *token, *progress, *has_started, cx)
            }
            OrchOp::FinishTask { run, token, task, ok, .. } => {
                self.with_task(*run, *token, *task, cx, |record| record.ended = Some(*ok))
            }
            OrchOp::Checkpoint { run, token, task, data, number } => {
                if data.len() > super::op::CHECKPOINT_MAX {
                    OrchOutcome::Invalid(OrchInvalidReason::Checkpoint)
                } else {
                    self.with_task(*run, *token, *task, cx, |record| {
                        if record.checkpoint_number < Some(*number) {
                            record.checkpoint_number = Some(*number);
                            record.checkpoint.clone_from(data);
                        }
                    })
                }
            }
            OrchOp::Finish { run, token, end, message, now_ms, .. } => {
                self.finish(*run, *token, *end, message, *now_ms, cx)
            }
            OrchOp::Cancel { run, reason, now_ms } => {
                if let Some(run) = self.runs.get_mut(run) {
                    run.is_cancelled_by_operator = true;
                }
                self.cancel(*run, reason, *now_ms, cx)
            }
            OrchOp::Pause { schedule, note, until_ms } => self.set_pause(
                schedule.as_deref(),
                Some(Pause { note: truncate_message(note), until_ms: *until_ms }),
            ),
            OrchOp::Unpause { schedule } => self.set_pause(schedule.as_deref(), None),
            OrchOp::Budget { name, limit } => self.set_budget(name, *limit),
            OrchOp::Time { now_ms } => self.report_clock(*now_ms, cx),
            OrchOp::Reset { schedule } => self.reset(schedule.as_deref(), cx.common.level),
            OrchOp::RequestTargets { schedule } => self.request_targets(schedule, cx),
            OrchOp::ListTargets { schedule, targets } => {
                self.record_listing(schedule, Ok(targets), cx)
            }
            OrchOp::FailListing { schedule, reason } => {
                self.record_listing(schedule, Err(reason), cx)
            }
        };
        if let OrchOp::Claim(claim) = op {
            self.charge_records(&claim.schedule, cx);
        } else if let OrchOp::Define { schedule, .. } = op {
            self.charge_records(&schedule.id, cx);
        } else if let OrchOp::Skip { schedule, .. }
        | OrchOp::ListTargets { schedule, .. }
        | OrchOp::Remove { schedule, .. } = op
        {
            self.charge_records(schedule, cx);
        }
        if self.version != before {
            cx.wake_driver();
        }
        self.debug_check();
        outcome
    }

    fn set_pause(&mut self, schedule: Option<&str>, pause: Option<Pause>) -> OrchOutcome {
        let now_ms = self.cluster_time_ms;
        let end_of = |old: Option<Pause>| old.map(|old| old.until_ms.min(now_ms));
        let Some(id) = schedule else {
            let resumed_ms = end_of(std::mem::replace(&mut self.paused, pause));
            self.resumed_ms = self.resumed_ms.max(resumed_ms);
            self.touch_common();
            return OrchOutcome::Done;
        };
        let Some(entry) = self.schedules.get_mut(id) else { return OrchOutcome::NotFound };
        entry.resumed_ms =
            entry.resumed_ms.max(end_of(std::mem::replace(&mut entry.paused, pause)));
        self.touch(id);
        OrchOutcome::Done
    }

    fn set_budget(&mut self, name: &str, limit: u32) -> OrchOutcome {
        if !is_name(name) {
            return OrchOutcome::Invalid(OrchInvalidReason::Name);
        }
        let is_new = limit != 0 && !self.budgets.contains_key(name);
        if is_new && self.budgets.len() as u64 >= BUDGET_NAMES_MAX {
            return OrchOutcome::Limit { max: BUDGET_NAMES_MAX };
        }
        let budget = self.budgets.entry(name.to_owned()).or_insert(RunBudget { limit, used: 0 });
        budget.limit = limit;
        // A limit of 0 removes the budget, but its entry stays until its last unit is released; see
        // `release_budgets`.
        if limit == 0 && budget.used == 0 {
            self.budgets.remove(name);
        }
        self.note_freed();
        self.version += 1;
        OrchOutcome::Done
    }

    /// Notes a change that may let a queued job start.
    pub(super) fn note_freed(&mut self) {
        self.freed_ms = Some(self.cluster_time_ms);
    }

    // ---- runs ----------------------------------------------------------------------------------

    /// Fencing check: returns the run if `token` belongs to its current attempt, and that attempt
    /// to the caller. Tokens are no secret.
    fn current_attempt(
        &mut self,
        run: u64,
        token: Token,
        cx: &mut ComponentContext<'_>,
    ) -> Result<&mut Run, OrchOutcome> {
        let stale = |r: &Run| r.token != Some(token);
        match self.runs.get_mut(&run).filter(|r| cx.caller.is_none_or(|c| r.belongs_to(c))) {
            Some(r) if !stale(r) => Ok(r),
            other => {
                let current = other.and_then(|r| r.token);
                self.counts.stale_tokens += 1;
                Err(OrchOutcome::StaleToken { current })
            }
        }
    }

    fn renew(
        &mut self,
        run: u64,
        token: Token,
        progress: u16,
        has_started: bool,
        cx: &mut ComponentContext<'_>,
    ) -> OrchOutcome {
        let now = cx.now;
        let r = match self.current_attempt(run, token, cx) {
            Ok(r) => r,
            Err(outcome) => return outcome,
        };
        let (from, lease) = (r.until, r.definition.lease_ms);
        r.until = now + u64::from(lease) + ROUNDING_MARGIN_MS;
        r.progress = progress.min(1000);
        r.is_accepted = true;
        if has_started && r.declined_since.take().is_some() && r.state == RunState::Running {
            r.reason.clear();
        }
        let (to, cancel) = (r.until, r.state == RunState::Cancelling);
        self.leases.remove(&(from, run));
        self.leases.insert((to, run));
        self.counts.renewals += 1;
        OrchOutcome::Renewed { remaining_ms: lease, cancel }
    }

    fn with_task(
        &mut self,
        run: u64,
        token: Token,
        task: u16,
        cx: &mut ComponentContext<'_>,
        change: impl FnOnce(&mut TaskRecord),
    ) -> OrchOutcome {
        match self.current_attempt(run, token, cx) {
            Err(outcome) => outcome,
            Ok(r) => match r.tasks.get_mut(usize::from(task)) {
                None => OrchOutcome::Invalid(OrchInvalidReason::Task),
                Some(task_record) => {
                    change(task_record);
                    OrchOutcome::Done
                }
            },
        }
    }

    fn finish(
        &mut self,
        run: u64,
        token: Token,
        end: AttemptOutcome,
        message: &str,
        now_ms: i64,
        cx: &mut ComponentContext<'_>,
    ) -> OrchOutcome {
        let end = match self.current_attempt(run, token, cx) {
            Err(outcome) => return outcome,
            // Cancellation takes precedence over an outcome that would requeue the run.
            Ok(r)
                if r.state == RunState::Cancelling
                    && RunState::from_outcome(end) == RunState::Due =>
            {
                AttemptOutcome::Cancelled
            }
            Ok(_) => end,
        };
        let now_ms = self.correct_skew(now_ms);
        if end == (AttemptOutcome::Skipped { is_lock_only: false }) {
            self.record_lock_skip(run, now_ms);
        }
        match end {
            AttemptOutcome::Postponed { retry_ms } => {
                self.decline(run, truncate_message(message), u64::from(retry_ms), cx)
            }
            AttemptOutcome::WindowClosed => {
                self.requeue(run, "the window closed".to_owned(), 0, cx)
            }
            AttemptOutcome::Interrupted => self.lose_attempt(run, "worker stopped", now_ms, cx),
            end => self.finish_run(run, RunState::from_outcome(end), message, now_ms, cx),
        }
        OrchOutcome::Done
    }

    pub(super) fn cancel(
        &mut self,
        run: u64,
        reason: &str,
        now_ms: i64,
        cx: &mut ComponentContext<'_>,
    ) -> OrchOutcome {
        let Some(r) = self.runs.get_mut(&run) else { return OrchOutcome::NotFound };
        let Some((worker, _)) = r.assignment() else {
            let now_ms = self.correct_skew(now_ms);
            self.finish_run(run, RunState::Cancelled, reason, now_ms, cx);
            return OrchOutcome::Done;
        };
        // The run keeps its lease and budgets until the worker finishes or the lease expires.
        (r.state, r.reason) = (RunState::Cancelling, truncate_message(reason));
        let schedule = r.schedule.clone();
        cx.wake(worker);
        self.touch(&schedule);
        OrchOutcome::Done
    }

    /// Revokes the token and lease of the run's current attempt and releases its budgets.
    pub(super) fn detach(&mut self, run: u64) {
        let Some(r) = self.runs.get_mut(&run) else { return };
        let Some((worker, token)) = r.assignment() else { return };
        self.run_index.remove(r);
        r.token = None;
        self.run_index.insert(r);
        self.assignments.remove(&(worker, token));
        let (until, definition) = (r.until, r.definition.clone());
        self.leases.remove(&(until, run));
        if let Some(worker) = self.workers.get_mut(&worker.0) {
            worker.running = worker.running.saturating_sub(1);
        }
        self.release_budgets(&definition);
        self.note_freed();
    }

    fn release_budgets(&mut self, definition: &Schedule) {
        for (name, amount) in &definition.budgets {
            let Some(budget) = self.budgets.get_mut(name) else { continue };
            budget.used = budget.used.saturating_sub(*amount);
            if budget.limit == 0 && budget.used == 0 {
                self.budgets.remove(name);
            }
        }
    }

    /// Requeues a run whose attempt has started no handler. The workers that have already had the
    /// run get it again no sooner than `after_ms` from now.
    fn decline(&mut self, run: u64, reason: String, after_ms: u64, cx: &mut ComponentContext<'_>) {
        let Some(since) = self.runs.get(&run).map(|r| r.declined_since) else { return };
        self.note_tried(run);
        self.requeue(run, reason, after_ms, cx);
        let Some(r) = self.runs.get_mut(&run) else { return };
        r.declined_since = since.or(Some(cx.now));
        if r.lost == 0 && r.tasks.iter().all(|task| *task == TaskRecord::default()) {
            r.started_ms = None;
        }
    }

    /// Makes the worker of the current attempt the last choice for the next one.
    fn note_tried(&mut self, run: u64) {
        let Some(r) = self.runs.get_mut(&run) else { return };
        let Some(worker) = r.worker else { return };
        r.tried_workers.retain(|tried| *tried != worker && self.workers.contains_key(&tried.0));
        r.tried_workers.push(worker);
    }

    /// Revokes the current attempt and requeues the run, to start no sooner than `after_ms` from
    /// now.
    fn requeue(&mut self, run: u64, reason: String, after_ms: u64, cx: &mut ComponentContext<'_>) {
        self.detach(run);
        let Some(r) = self.runs.get_mut(&run) else { return };
        (r.state, r.reason, r.until) = (RunState::Due, reason, cx.now + after_ms);
        r.declined_since = None;
        // 99 is an arbitrary tag that marks this event as a requeue in the history digest, a
        // running hash of run events.
        let (schedule, target, words) = (
            r.schedule.clone(),
            r.target.clone(),
            [r.tick_ms as u64, run, u64::from(r.attempt), 0, 99],
        );
        self.update_history_digest(&schedule, &target, words);
        self.touch(&schedule);
        let entry = self.schedules.get(&schedule);
        if entry.is_some_and(|entry| self.excludes_node(entry, &target, cx.common.level)) {
            self.forget_nodes(&schedule, &BTreeSet::from([target]));
        }
        self.review_run(run, cx);
        self.merge_deliveries(&schedule, cx);
    }

    /// Finishes a run: moves it to the history and creates a run for the next buffered tick.
    pub(super) fn finish_run(
        &mut self,
        run: u64,
        state: RunState,
        message: &str,
        now_ms: i64,
        cx: &mut ComponentContext<'_>,
    ) {
        let Some(token) = self.runs.get(&run).map(|r| r.token) else { return };
        self.detach(run);
        let Some(r) = self.runs.remove(&run) else { return };
        self.run_index.remove(&r);
        self.backlog.runs.remove(&run);
        if let Some(stopping) = self.stopping.get_mut(&r.schedule) {
            stopping.remove(&run);
            if stopping.is_empty() {
                self.stopping.remove(&r.schedule);
            }
        }
        cx.common.decide(Decision::Finished(run, state as u8));
        self.definition_bytes -= r.definition_bytes();
        cx.release_charge(&Item::Run(run));
        cx.release_charge(&Item::Checkpoints(run));
        match r.worker {
            Some(worker) => cx.wake(worker),
            None => cx.wake_driver(),
        }
        let (entry, level) = (self.schedules.get(&r.schedule), cx.common.level);
        let is_excused = (state == RunState::Cancelled && r.is_cancelled_by_operator)
            || entry.is_some_and(|entry| self.excludes_node(entry, &r.target, level));
        let is_cut_off = state == RunState::Cancelled && !is_excused;
        // The handler knows only that it was cancelled, not why.
        let was_asked_to_stop = state == RunState::Cancelled && r.state == RunState::Cancelling;
        let message = if was_asked_to_stop { &r.reason } else { message };
        if (state.is_failure() || is_cut_off)
            && let Ok(name) = Key::new(r.schedule.as_bytes())
        {
            let note = format!("{}: {}", state.as_str(), truncate_message(message));
            cx.history_events.push(HistoryEvent {
                holder: r.node.clone(),
                token,
                note: Some(note),
                ..HistoryEvent::new(HistoryKind::RunFailed, Some(name))
            });
        }
        let has_started = r.attempt > 0 && state != RunState::Succeeded;
        let tasks =
            if has_started { unsuccessful_tasks(&r.definition, &r.tasks) } else { BTreeMap::new() };
        let record = HistoryRecord {
            task_details: r.task_details(),
            run: Some(run),
            target: r.target.clone(),
            tick_ms: r.tick_ms,
            count: 1,
            state,
            reason: truncate_message(message),
            attempt: r.attempt,
            token,
            node: r.node,
            key: r.key,
            started_ms: r.started_ms,
            ended_ms: now_ms,
            tasks,
        };
        // A waiting run of a removed schedule is no part of a later schedule with the same ID.
        let Some(entry) = entry.filter(|entry| entry.active.contains(&run)) else {
            self.count_result(&r.schedule, &record);
            self.version += 1;
            return;
        };
        let is_in_pause = self.is_missed_in_pause(entry, &record);
        if !is_excused && !is_in_pause {
            self.record_result(&r.schedule, &record, level);
        }
        // A run whose node is forgotten leaves no problem, but it has still failed.
        let has_failed = !matches!(state, RunState::Succeeded | RunState::Skipped);
        if has_failed && !r.is_cancelled_by_operator && !is_in_pause {
            self.deliver_failure(&r.schedule, &record, cx);
        }
        self.add_to_history(&r.schedule, record);
        if let Some(entry) = self.schedules.get_mut(&r.schedule) {
            entry.active.remove(&run);
            if state.is_failure() && entry.tick_failures.0 == r.tick_ms {
                entry.tick_failures.1 += 1;
            }
            // Create a run for the oldest buffered tick of this target.
            let next = entry.buffer.iter().position(|(target, _)| *target == r.target);
            if let Some((target, tick_ms)) = next.and_then(|at| entry.buffer.remove(at)) {
                self.create_run(&r.schedule, &target, tick_ms, cx);
            }
        }
        self.charge_records(&r.schedule, cx);
        self.touch(&r.schedule);
    }

    /// Creates a run that waits for a worker and returns its ID, unless the schedule is gone.
    pub(super) fn create_run(
        &mut self,
        schedule: &str,
        target: &str,
        tick_ms: i64,
        cx: &mut ComponentContext<'_>,
    ) -> Option<u64> {
        let entry = self.schedules.get_mut(schedule)?;
        self.last_run += 1;
        let id = self.last_run;
        entry.active.insert(id);
        let run = Run {
            id,
            schedule: schedule.to_owned(),
            target: target.to_owned(),
            tick_ms,
            attempt: 0,
            lost: 0,
            token: None,
            worker: None,
            node: None,
            state: RunState::Due,
            reason: String::new(),
            key: None,
            manual: false,
            force: false,
            params: None,
            until: cx.now,
            started_ms: None,
            since: cx.now,
            definition: entry.definition.clone(),
            tasks: vec![TaskRecord::default(); entry.definition.tasks.len()],
            progress: 0,
            closes_ms: i64::MAX,
            is_accepted: false,
            tried_workers: Vec::new(),
            declined_since: None,
            skipped_ticks: 0,
            is_cancelled_by_operator: false,
            client: None,
            report_number: None,
            failure: None,
        };
        let bytes = run.definition_bytes();
        self.definition_bytes += bytes;
        if cx.common.level >= FULL_QUOTAS_LEVEL {
            cx.charge_payer(&Item::Schedule(schedule.to_owned()), Item::Run(id), bytes);
        }
        self.run_index.insert(&run);
        self.runs.insert(id, run);
        Some(id)
    }

    /// Ends an attempt whose worker is gone, and retries the run if its schedule allows that.
    fn lose_attempt(&mut self, run: u64, cause: &str, now_ms: i64, cx: &mut ComponentContext<'_>) {
        let Some(r) = self.runs.get_mut(&run) else { return };
        if let Some(worker) = r.worker {
            cx.wake(worker);
        }
        if r.is_accepted {
            r.lost += 1;
            self.counts.lost += 1;
        }
        if r.state == RunState::Cancelling {
            let message = format!("{cause} during cancellation");
            self.finish_run(run, RunState::Cancelled, &message, now_ms, cx);
        } else if !r.is_accepted {
            let reason = format!("{} did not accept the run", r.worker_name());
            self.decline(run, reason, 0, cx);
        } else if r.lost <= r.definition.lost_retries() {
            self.note_tried(run);
            self.requeue(run, cause.to_owned(), 0, cx);
        } else {
            self.finish_run(run, RunState::Lost, cause, now_ms, cx);
        }
    }

    /// Expires up to `limit` overdue run leases, or fewer if they take more than a batch.
    pub(super) fn expire_leases(&mut self, limit: u32, cx: &mut ComponentContext<'_>) {
        let mut spent = Work::ZERO;
        for _ in 0..limit {
            let Some(&(at, run)) = self.leases.first() else { break };
            if at > cx.now || spent >= Work::BATCH {
                break;
            }
            spent += self.work_to_end(run);
            self.leases.pop_first();
            self.lose_attempt(run, "worker lost", self.cluster_time_ms, cx);
        }
    }

    /// Returns how many runs of a target may be active before the overlap policy applies.
    pub(super) fn max_active_runs(definition: &Schedule) -> u32 {
        if let OverlapPolicy::Allow(n) = definition.overlap { n } else { 1 }
    }
}
