//! Applies orchestrator commands. The result is deterministic: it depends only on the state, the
//! ledger clock and the command.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::base::mutant::mutant;
use crate::base::text::truncated;
use crate::base::{Key, SessionId, Token};

use super::super::bounds::KINDS_MAX;
use super::super::clock::HIDDEN_MS;
use super::super::component::ComponentContext;
use super::super::history::{HistoryEvent, HistoryKind};
use super::op::{AttemptEnd, MESSAGE_MAX, OrchAnswer, OrchFault, OrchOp};
use super::schedule::{OverlapPolicy, Schedule, TEXT_BYTES_MAX, check_labels, is_name};
use super::state::{
    HistoryRecord, OrchestratorState, Pause, Run, RunBudget, RunState, SCHEDULES_MAX,
    ScheduleEntry, Worker, length,
};
use super::tasks::{TaskRecord, without_success};

/// Size of `first_seen` above which the names of departed workers are pruned.
const NAMES_MAX: usize = 4096;

/// Truncates a message, note or reason to [`MESSAGE_MAX`] bytes.
pub fn cut(text: &str) -> String {
    truncated(text, MESSAGE_MAX).to_owned()
}

impl OrchestratorState {
    /// Applies an operation and returns its response.
    pub(in crate::ledger) fn answer(
        &mut self,
        op: &OrchOp,
        cx: &mut ComponentContext<'_>,
    ) -> OrchAnswer {
        let before = self.version;
        self.present_ms = self.time.at(cx.now);
        let answer = match op {
            OrchOp::Define { schedule, expected, now_ms } => {
                self.define(schedule, *expected, *now_ms)
            }
            OrchOp::Remove { schedule, expected } => self.remove(schedule, *expected, cx),
            OrchOp::Join { kinds, labels, version, capacity, now_ms } => {
                self.join(kinds, labels, (*version, *capacity), *now_ms, cx)
            }
            OrchOp::Leave => {
                if let Some((session, _)) = cx.asker {
                    self.strike_off(&|gone| gone == session);
                }
                OrchAnswer::Done
            }
            OrchOp::Claim(claim) => self.claim(claim, cx),
            OrchOp::Skip { .. } => self.skip(op),
            OrchOp::Trigger { .. } => self.trigger(op, cx),
            OrchOp::Assign { run, revision, worker, now_ms, view } => {
                self.assign(*run, (*revision, *view), *worker, *now_ms, cx)
            }
            OrchOp::Renew { run, token, progress } => self.renew(*run, *token, *progress, cx),
            OrchOp::TaskEnd { run, token, task, ok } => {
                self.with_task(*run, *token, *task, |mark| mark.ended = Some(*ok))
            }
            OrchOp::Checkpoint { run, token, task, data } => {
                if data.len() > super::op::CHECKPOINT_MAX {
                    OrchAnswer::Invalid(OrchFault::Checkpoint)
                } else {
                    self.with_task(*run, *token, *task, |mark| mark.checkpoint.clone_from(data))
                }
            }
            OrchOp::Finish { run, token, end, message, now_ms } => {
                self.finish(*run, *token, *end, message, *now_ms, cx)
            }
            OrchOp::Cancel { run, reason, now_ms } => self.cancel(*run, reason, *now_ms, cx),
            OrchOp::Pause { schedule, note, until_ms } => self.set_pause(
                schedule.as_deref(),
                Some(Pause { note: cut(note), until_ms: *until_ms }),
            ),
            OrchOp::Unpause { schedule } => self.set_pause(schedule.as_deref(), None),
            OrchOp::Budget { name, limit } => self.set_budget(name, *limit),
            OrchOp::Time { now_ms } => self.report_clock(*now_ms, cx),
            OrchOp::Reset { schedule } => self.reset(schedule.as_deref()),
        };
        if self.version != before {
            // Session 0 addresses the driver, whichever node that is.
            cx.wake(SessionId(0));
        }
        answer
    }

    // ---- schedules -----------------------------------------------------------------------------

    fn define(&mut self, schedule: &Schedule, expected: Option<u64>, now_ms: i64) -> OrchAnswer {
        if schedule.check().is_err() {
            return OrchAnswer::Invalid(OrchFault::Schedule);
        }
        let current = self.schedules.get(&schedule.id).map_or(0, |e| e.revision);
        if expected.is_some_and(|e| e != current) {
            return OrchAnswer::StaleRevision { current };
        }
        if self.schedules.get(&schedule.id).is_some_and(|entry| *entry.definition == *schedule) {
            return OrchAnswer::Written { revision: current };
        }
        if current == 0 && self.schedules.len() as u64 >= SCHEDULES_MAX {
            return OrchAnswer::Limit { max: SCHEDULES_MAX };
        }
        let before = self.schedules.get(&schedule.id).map_or(0, |e| length(&e.definition));
        let after = length(schedule);
        if after > before && !self.has_room(after - before) {
            return OrchAnswer::Limit { max: TEXT_BYTES_MAX };
        }
        self.text_bytes = self.text_bytes - before + after;
        // This may become `created_ms`, the floor for due ticks. Every started tick is at or before
        // this time or is recorded in `early`, so clearing the watermarks cannot repeat a tick.
        let now_ms = self.hear_now(now_ms).max(self.nominal_ms);
        // Revisions come from one global counter, so a recreated schedule never reuses one.
        self.revisions += 1;
        let (revision, definition) = (self.revisions, Arc::new(schedule.clone()));
        match self.schedules.get_mut(&schedule.id) {
            Some(entry) => {
                // Restart from now: do not catch up on ticks from before a calendar change, or from
                // while the schedule was disabled.
                if calendar(&entry.definition) != calendar(schedule)
                    || (schedule.enabled && !entry.definition.enabled)
                {
                    entry.created_ms = now_ms;
                    entry.marks.clear();
                }
                // Runs that never started adopt the new definition if the size limit allows. An
                // error in the old definition may be what kept them from starting.
                for run in &entry.active {
                    let run = self.runs.get_mut(run);
                    let Some(run) = run.filter(|r| r.state == RunState::Due && r.attempt == 0)
                    else {
                        continue;
                    };
                    let text_bytes = self.text_bytes - length(&run.definition) + after;
                    if text_bytes <= TEXT_BYTES_MAX {
                        self.text_bytes = text_bytes;
                        run.tasks = vec![TaskRecord::default(); definition.tasks.len()];
                        run.definition = definition.clone();
                    }
                }
                (entry.definition, entry.revision, entry.updated_ms) =
                    (definition, revision, now_ms);
            }
            None => {
                let entry = ScheduleEntry {
                    definition,
                    revision,
                    created_ms: now_ms,
                    updated_ms: now_ms,
                    paused: None,
                    marks: BTreeMap::new(),
                    buffer: VecDeque::new(),
                    active: BTreeSet::new(),
                    history: VecDeque::new(),
                    tick_failures: (0, 0),
                    changed: 0,
                };
                self.schedules.insert(schedule.id.clone(), entry);
            }
        }
        self.touch(&schedule.id);
        OrchAnswer::Written { revision }
    }

    fn remove(
        &mut self,
        id: &str,
        expected: Option<u64>,
        cx: &mut ComponentContext<'_>,
    ) -> OrchAnswer {
        let Some(entry) = self.schedules.get_mut(id) else {
            return if expected.unwrap_or(0) == 0 {
                OrchAnswer::NotFound
            } else {
                OrchAnswer::StaleRevision { current: 0 }
            };
        };
        if expected.is_some_and(|e| e != entry.revision) {
            return OrchAnswer::StaleRevision { current: entry.revision };
        }
        // Clear the buffer first, or `finish_run` would create runs for the buffered ticks.
        entry.buffer.clear();
        for run in entry.active.clone() {
            self.end(run, RunState::Cancelled, "the schedule was removed", self.present(), cx);
        }
        self.early.remove(id);
        if let Some(entry) = self.schedules.remove(id) {
            self.changes.remove(&entry.changed);
            self.text_bytes -= length(&entry.definition);
        }
        self.version += 1;
        self.removed.insert(self.version, id.to_owned());
        if self.removed.len() as u64 > SCHEDULES_MAX {
            self.removed.pop_first();
        }
        OrchAnswer::Done
    }

    fn set_pause(&mut self, schedule: Option<&str>, pause: Option<Pause>) -> OrchAnswer {
        let Some(id) = schedule else {
            self.paused = pause;
            self.touch_common();
            return OrchAnswer::Done;
        };
        let Some(entry) = self.schedules.get_mut(id) else { return OrchAnswer::NotFound };
        entry.paused = pause;
        self.touch(id);
        OrchAnswer::Done
    }

    fn set_budget(&mut self, name: &str, limit: u32) -> OrchAnswer {
        if !is_name(name) {
            return OrchAnswer::Invalid(OrchFault::Name);
        }
        let budget = self.budgets.entry(name.to_owned()).or_insert(RunBudget { limit, used: 0 });
        budget.limit = limit;
        // A removed budget stays until its last unit is released; see `release_budgets`.
        if limit == 0 && budget.used == 0 {
            self.budgets.remove(name);
        }
        self.touch_common();
        OrchAnswer::Done
    }

    // ---- workers -------------------------------------------------------------------------------

    fn join(
        &mut self,
        kinds: &[String],
        labels: &BTreeMap<String, String>,
        (version, capacity): (u32, u32),
        now_ms: i64,
        cx: &mut ComponentContext<'_>,
    ) -> OrchAnswer {
        let Some((session, name)) = cx.asker.clone() else {
            return OrchAnswer::Invalid(OrchFault::Worker);
        };
        if kinds.iter().any(|k| !is_name(k)) || check_labels(labels).is_err() {
            return OrchAnswer::Invalid(OrchFault::Name);
        }
        if kinds.len() > KINDS_MAX {
            return OrchAnswer::Limit { max: KINDS_MAX as u64 };
        }
        let now_ms = self.bounded(now_ms);
        let (mut kinds, since_ms) =
            (kinds.to_vec(), *self.first_seen.entry(name.clone()).or_insert(now_ms));
        kinds.sort_unstable();
        kinds.dedup();
        let running = self.workers.get(&session.0).map_or(0, |w| w.running);
        let worker = Worker {
            session,
            name,
            kinds,
            labels: labels.clone(),
            version,
            capacity,
            running,
            since_ms,
        };
        self.workers.insert(session.0, worker);
        // Also prune workers whose sessions have expired.
        self.workers.retain(|id, _| cx.lives(SessionId(*id)));
        if self.first_seen.len() > NAMES_MAX {
            let living: BTreeSet<&str> = self.workers.values().map(|w| w.name.as_str()).collect();
            self.first_seen.retain(|name, _| living.contains(name.as_str()));
        }
        self.touch_common();
        OrchAnswer::Done
    }

    // ---- runs ----------------------------------------------------------------------------------

    /// Fencing check: returns the run if `token` belongs to its current attempt.
    fn current(&mut self, run: u64, token: Token) -> Result<&mut Run, OrchAnswer> {
        let stale =
            |r: &Run| (r.token != token || r.token.0 == 0) && !mutant!("run-without-token-check");
        match self.runs.get_mut(&run) {
            Some(r) if !stale(r) => Ok(r),
            found => {
                let current = found.map_or(Token(0), |r| r.token);
                self.counts.stale_tokens += 1;
                Err(OrchAnswer::StaleToken { current })
            }
        }
    }

    fn renew(
        &mut self,
        run: u64,
        token: Token,
        progress: u16,
        cx: &mut ComponentContext<'_>,
    ) -> OrchAnswer {
        let now = cx.now;
        let r = match self.current(run, token) {
            Ok(r) => r,
            Err(answer) => return answer,
        };
        let (from, lease) = (r.until, r.definition.lease_ms);
        r.until = now + u64::from(lease) + HIDDEN_MS;
        r.progress = progress.min(1000);
        let (to, cancel) = (r.until, r.state == RunState::Cancelling);
        self.leases.remove(&(from, run));
        self.leases.insert((to, run));
        self.counts.renewals += 1;
        OrchAnswer::Renewed { remaining_ms: lease, cancel }
    }

    fn with_task(
        &mut self,
        run: u64,
        token: Token,
        task: u16,
        change: impl FnOnce(&mut TaskRecord),
    ) -> OrchAnswer {
        match self.current(run, token) {
            Err(answer) => answer,
            Ok(r) => match r.tasks.get_mut(usize::from(task)) {
                None => OrchAnswer::Invalid(OrchFault::Task),
                Some(mark) => {
                    change(mark);
                    OrchAnswer::Done
                }
            },
        }
    }

    fn finish(
        &mut self,
        run: u64,
        token: Token,
        end: AttemptEnd,
        message: &str,
        now_ms: i64,
        cx: &mut ComponentContext<'_>,
    ) -> OrchAnswer {
        let end = match self.current(run, token) {
            Err(answer) => return answer,
            // Cancellation takes precedence over an outcome that would requeue the run.
            Ok(r) if r.state == RunState::Cancelling && RunState::of_end(end) == RunState::Due => {
                AttemptEnd::Cancelled
            }
            Ok(_) => end,
        };
        let now_ms = self.hear_now(now_ms);
        match end {
            AttemptEnd::Postponed { retry_ms } => {
                self.wait_again(run, cut(message), u64::from(retry_ms), cx)
            }
            AttemptEnd::WindowClosed => self.wait_again(run, "the window closed".to_owned(), 0, cx),
            end => self.end(run, RunState::of_end(end), message, now_ms, cx),
        }
        OrchAnswer::Done
    }

    pub(super) fn cancel(
        &mut self,
        run: u64,
        reason: &str,
        now_ms: i64,
        cx: &mut ComponentContext<'_>,
    ) -> OrchAnswer {
        let Some(r) = self.runs.get_mut(&run) else { return OrchAnswer::NotFound };
        if r.state == RunState::Due {
            let now_ms = self.hear_now(now_ms);
            self.end(run, RunState::Cancelled, reason, now_ms, cx);
            return OrchAnswer::Done;
        }
        // The run keeps its lease and budgets until the worker finishes or the lease expires.
        (r.state, r.reason) = (RunState::Cancelling, cut(reason));
        let (worker, schedule) = (r.worker, r.schedule.clone());
        cx.wake(worker);
        self.touch(&schedule);
        OrchAnswer::Done
    }

    /// Revokes the token and lease of the run's current attempt and releases its budgets.
    pub(super) fn detach(&mut self, run: u64) {
        let Some(r) = self.runs.get_mut(&run) else { return };
        if r.token.0 == 0 {
            return;
        }
        r.token = Token(0);
        let (worker, until, definition) = (r.worker, r.until, r.definition.clone());
        self.leases.remove(&(until, run));
        if let Some(worker) = self.workers.get_mut(&worker.0) {
            worker.running = worker.running.saturating_sub(1);
        }
        self.give_back(&definition);
        self.touch_common();
    }

    fn give_back(&mut self, definition: &Schedule) {
        for (name, amount) in &definition.budgets {
            let Some(budget) = self.budgets.get_mut(name) else { continue };
            budget.used = budget.used.saturating_sub(*amount);
            if budget.limit == 0 && budget.used == 0 {
                self.budgets.remove(name);
            }
        }
    }

    /// Revokes the current attempt and requeues the run, to start no sooner than `after_ms` from
    /// now.
    fn wait_again(
        &mut self,
        run: u64,
        reason: String,
        after_ms: u64,
        cx: &mut ComponentContext<'_>,
    ) {
        self.detach(run);
        let Some(r) = self.runs.get_mut(&run) else { return };
        (r.state, r.reason, r.until) = (RunState::Due, reason, cx.now + after_ms);
        let (schedule, target, words) = (
            r.schedule.clone(),
            r.target.clone(),
            [r.tick_ms as u64, run, u64::from(r.attempt), 0, 99],
        );
        self.journal(&schedule, &target, words);
        self.touch(&schedule);
    }

    /// Finishes a run: moves it to the history and creates a run for the next buffered tick.
    pub(super) fn end(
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
        self.text_bytes -= r.text_bytes();
        cx.wake(r.worker);
        if state.failed()
            && let Ok(name) = Key::new(r.schedule.as_bytes())
        {
            let note = format!("{}: {}", state.as_str(), cut(message));
            let (holder, successor) = (r.node.clone(), String::new());
            let kind = HistoryKind::RunFailed;
            cx.to_history.push(HistoryEvent { kind, name, holder, token, successor, note });
        }
        let begun = r.attempt > 0 && state != RunState::Succeeded;
        let tasks = if begun { without_success(&r.definition, &r.tasks) } else { BTreeMap::new() };
        let record = HistoryRecord {
            run,
            target: r.target.clone(),
            tick_ms: r.tick_ms,
            count: 1,
            state,
            reason: cut(message),
            attempt: r.attempt,
            token,
            node: r.node,
            key: r.key,
            started_ms: r.started_ms,
            ended_ms: now_ms,
            tasks,
        };
        self.remember(&r.schedule, record);
        if let Some(entry) = self.schedules.get_mut(&r.schedule) {
            entry.active.remove(&run);
            if state.failed() && entry.tick_failures.0 == r.tick_ms {
                entry.tick_failures.1 += 1;
            }
            // Promote the oldest buffered tick of this target.
            let next = entry.buffer.iter().position(|(target, _)| *target == r.target);
            if let Some((target, tick_ms)) = next.and_then(|at| entry.buffer.remove(at)) {
                self.make_run(&r.schedule, &target, tick_ms, cx);
            }
        }
        self.touch(&r.schedule);
    }

    /// Creates a run that waits for a worker and returns its ID.
    pub(super) fn make_run(
        &mut self,
        schedule: &str,
        target: &str,
        tick_ms: i64,
        cx: &mut ComponentContext<'_>,
    ) -> u64 {
        self.last_run += 1;
        let id = self.last_run;
        let Some(entry) = self.schedules.get_mut(schedule) else { return 0 };
        entry.active.insert(id);
        let run = Run {
            id,
            schedule: schedule.to_owned(),
            target: target.to_owned(),
            tick_ms,
            attempt: 0,
            lost: 0,
            token: Token(0),
            worker: SessionId(0),
            node: String::new(),
            state: RunState::Due,
            reason: String::new(),
            key: String::new(),
            manual: false,
            force: false,
            params: None,
            until: cx.now,
            started_ms: 0,
            since: cx.now,
            definition: entry.definition.clone(),
            tasks: vec![TaskRecord::default(); entry.definition.tasks.len()],
            progress: 0,
            closes_ms: i64::MAX,
        };
        self.text_bytes += run.text_bytes();
        self.runs.insert(id, run);
        id
    }

    /// Expires up to `limit` overdue run leases.
    pub(super) fn end_leases(&mut self, limit: u32, cx: &mut ComponentContext<'_>) {
        let before = self.version;
        self.present_ms = self.time.at(cx.now);
        let now_ms = self.present();
        if self.has_gone(&|session| cx.lives(session)) {
            self.strike_off(&|session| !cx.lives(session));
        }
        for _ in 0..limit {
            let Some(&(at, run)) = self.leases.first() else { break };
            if at > cx.now {
                break;
            }
            self.leases.pop_first();
            self.counts.lost += 1;
            let Some(r) = self.runs.get_mut(&run) else { continue };
            cx.wake(r.worker);
            r.lost += 1;
            let (again, cancelled) =
                (r.lost <= r.definition.lost_retries(), r.state == RunState::Cancelling);
            if cancelled {
                self.end(
                    run,
                    RunState::Cancelled,
                    "worker lost during cancellation",
                    now_ms,
                    cx,
                );
            } else if again {
                self.wait_again(run, "worker lost".to_owned(), 0, cx);
            } else {
                self.end(run, RunState::Lost, "worker lost", now_ms, cx);
            }
        }
        if self.version != before {
            cx.wake(SessionId(0));
        }
    }

    /// Removes the workers and clock reports of the given sessions. Cluster time is not recomputed
    /// until the next clock report, so a quick node restart does not shift it.
    pub(super) fn strike_off(&mut self, gone: &dyn Fn(SessionId) -> bool) {
        let before = self.workers.len() + self.time.said.len();
        self.workers.retain(|id, _| !gone(SessionId(*id)));
        self.time.said.retain(|_, said| !gone(said.session));
        if self.workers.len() + self.time.said.len() != before {
            self.touch_common();
        }
    }

    /// Returns whether any worker or clock report belongs to a session that is no longer alive.
    pub(super) fn has_gone(&self, lives: &dyn Fn(SessionId) -> bool) -> bool {
        let mut known = self
            .workers
            .keys()
            .map(|id| SessionId(*id))
            .chain(self.time.said.values().map(|said| said.session));
        known.any(|session| !lives(session))
    }

    /// Returns the number of active runs of a target and the ID of one of them.
    pub(super) fn active_runs(&self, entry: &ScheduleEntry, target: &str) -> (u32, u64) {
        let mut found = (0, 0);
        for run in
            entry.active.iter().filter_map(|id| self.runs.get(id)).filter(|r| r.target == target)
        {
            found = (found.0 + 1, run.id);
        }
        found
    }

    /// Returns how many runs of a target may be active before the overlap policy applies.
    pub(super) fn max_active_runs(definition: &Schedule) -> u32 {
        if let OverlapPolicy::Allow(n) = definition.overlap { n } else { 1 }
    }
}

/// Returns the parts of a definition that determine the ticks.
fn calendar(
    s: &Schedule,
) -> (&str, u64, i64, &str, super::schedule::GapPolicy, super::schedule::FoldPolicy) {
    (&s.cron, s.every_ms, s.anchor_ms, &s.zone, s.gap, s.fold)
}
