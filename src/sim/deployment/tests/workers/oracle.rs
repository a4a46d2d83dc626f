//! Judges the calls of the handlers:
//!
//! - Every tick runs, or the history says why not.
//! - No two copies of a job run at once, no success is repeated, and a run whose handlers were not
//!   interrupted completes. An attempt is excused if its process died, or if the ledger ended it as
//!   stuck or while its worker was cut off or paused. An outage of the cluster excuses nothing.
//! - Even then, a handler that obeys its signal has stopped before its successor starts, unless it
//!   was paused.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::super::super::SECOND;
use super::faults::Exit;
use super::fleet::{Fleet, Manner, Phase};
use crate::base::Token;
use crate::base::sync::lock;
use crate::ledger::Ledger;
use crate::ledger::schedules::{
    HistoryRecord, OrchQuery, OrchQueryResult, RunInfo, RunState, ScheduleInfo,
};
use crate::orchestrator::TaskContext;

/// What a long search must have seen.
pub const COUNTERS: [&str; 4] = ["excused copy", "excused repetition", "stuck", "succeeded"];
pub const WATCH_INTERVAL: Duration = Duration::from_millis(50);
/// The time that a worker gets to reach a working cluster after it was cut off or paused.
const RECONNECT_TIME: Duration = Duration::from_secs(6);
/// The time in which a healed cluster must finish the runs that are due.
const CATCH_UP_TIME: Duration = Duration::from_secs(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    Succeeded,
    Failed,
    /// The handler has obeyed its signal.
    Interrupted,
    Died,
}

/// One call of a handler.
#[derive(Debug)]
pub struct Call {
    pub worker: &'static str,
    schedule: String,
    tick_ms: i64,
    pub run: u64,
    token: Token,
    pub task: String,
    manner: Manner,
    was_paused: bool,
    /// `None` while it runs.
    pub ending: Option<Ending>,
}

struct Attempt {
    run: u64,
    worker: &'static str,
    /// Whether the ledger has ended it.
    is_over: bool,
    is_excused: bool,
}

#[derive(Default)]
pub struct Journal {
    pub schedules: Vec<String>,
    pub calls: Vec<Call>,
    /// The runs that the operator has tried to cancel.
    pub cancelled: BTreeSet<u64>,
    /// Each call that was running when another copy of its job began, with that copy.
    overlaps: Vec<(usize, usize)>,
    attempts: BTreeMap<Token, Attempt>,
    /// The workers that count as cut off, and for how much longer.
    reconnecting: BTreeMap<&'static str, Duration>,
    read_index: u64,
}

impl Journal {
    /// Records the start of a call, and returns its index.
    pub fn begin(&mut self, worker: &'static str, manner: Manner, task: &TaskContext) -> usize {
        let (run, token, index) = (task.run(), task.token(), self.calls.len());
        self.note_attempt(token, run, worker);
        for (at, other) in self.calls.iter().enumerate() {
            let is_sibling = other.token == token && other.task != task.task();
            if other.ending.is_none() && other.schedule == task.schedule() && !is_sibling {
                self.overlaps.push((at, index));
            }
        }
        self.calls.push(Call {
            worker,
            schedule: task.schedule().to_owned(),
            tick_ms: task.tick_ms(),
            run,
            token,
            task: task.task().to_owned(),
            manner,
            was_paused: false,
            ending: None,
        });
        index
    }

    /// Returns whether the attempt is new.
    fn note_attempt(&mut self, token: Token, run: u64, worker: &'static str) -> bool {
        let is_new = !self.attempts.contains_key(&token);
        if is_new {
            self.attempts.insert(token, Attempt { run, worker, is_over: false, is_excused: false });
        }
        is_new
    }

    fn running_on(&mut self, worker: &'static str) -> impl Iterator<Item = &mut Call> {
        self.calls.iter_mut().filter(move |call| call.worker == worker && call.ending.is_none())
    }

    pub fn note_pause(&mut self, worker: &'static str) {
        self.running_on(worker).for_each(|call| call.was_paused = true);
    }

    pub fn note_exit(&mut self, worker: &'static str, exit: Exit) {
        for call in self.running_on(worker) {
            assert!(exit != Exit::Drain, "the drain has not waited for {call:?}");
            call.ending = Some(Ending::Died);
        }
        for attempt in self.attempts.values_mut().filter(|a| a.worker == worker && !a.is_over) {
            attempt.is_excused |= exit != Exit::Drain;
        }
    }

    fn is_excused(&self, call: &Call) -> bool {
        self.attempts[&call.token].is_excused
    }

    /// Checks one line of a schedule's history against the calls.
    fn check_record(&self, schedule: &ScheduleInfo, record: &HistoryRecord) {
        let calls = Vec::from_iter(self.calls.iter().filter(|call| Some(call.run) == record.run));
        let has_succeeded = |name: &str| {
            calls.iter().any(|call| call.task == name && call.ending == Some(Ending::Succeeded))
        };
        if record.state == RunState::Succeeded {
            let is_complete = schedule.definition.tasks.iter().all(|t| has_succeeded(t.name()));
            return assert!(is_complete, "a success without its calls: {record:?}, {calls:?}");
        }
        let is_cancelled = record.run.is_some_and(|run| self.cancelled.contains(&run));
        assert!(is_cancelled || !record.reason.is_empty(), "no reason: {record:?}");
        let has_cause = match record.state {
            RunState::Skipped | RunState::Missed => calls.is_empty(),
            RunState::Cancelled => is_cancelled,
            RunState::TimedOut | RunState::Stuck => {
                is_cancelled || schedule.definition.max_runtime_ms != 0
            }
            _ => {
                let is_unfinished = |call: &&Call| match call.ending {
                    Some(Ending::Failed) => !has_succeeded(&call.task),
                    ending => ending != Some(Ending::Succeeded),
                };
                calls.iter().any(is_unfinished)
                    || self.attempts.values().any(|a| Some(a.run) == record.run && a.is_excused)
            }
        };
        assert!(has_cause, "a run was cut short without a cause: {record:?}, {calls:?}");
    }
}

fn active_runs(ledger: &Ledger) -> Vec<RunInfo> {
    match ledger.query_orchestrator(&OrchQuery::Runs { after: 0, limit: u32::MAX }) {
        OrchQueryResult::Runs(runs) => runs,
        other => panic!("{other:?}"),
    }
}

fn read_schedule(ledger: &Ledger, id: &str) -> (ScheduleInfo, Vec<HistoryRecord>) {
    let history = OrchQuery::History { schedule: id.to_owned(), limit: u32::MAX };
    let schedule = OrchQuery::Schedule(id.to_owned());
    match (ledger.query_orchestrator(&schedule), ledger.query_orchestrator(&history)) {
        (OrchQueryResult::Schedule(info), OrchQueryResult::History(records)) => (*info, records),
        other => panic!("{other:?}"),
    }
}

/// Returns the latest tick that has been processed, in Unix ms.
fn watermark(schedule: &ScheduleInfo) -> i64 {
    schedule.watermarks.get("").copied().unwrap_or(schedule.created_ms)
}

impl Fleet {
    /// Called once per [`WATCH_INTERVAL`].
    pub fn watch(&self) {
        let mut journal = lock(&self.journal);
        if !journal.reconnecting.is_empty() && self.deployment.leader().is_some() {
            journal.reconnecting.retain(|_, left| {
                *left = left.saturating_sub(WATCH_INTERVAL);
                !left.is_zero()
            });
        }
        journal.reconnecting.extend(lock(&self.absent).iter().map(|name| (*name, RECONNECT_TIME)));
        drop(journal);
        self.read_attempts();
    }

    /// Notes the attempts that the ledger has begun and ended.
    pub fn read_attempts(&self) {
        let journal = &mut *lock(&self.journal);
        for process in self.deployment.processes() {
            let Some(member) = process.consensus.get() else { continue };
            let read = member.read_local(|ledger| {
                let index = ledger.applied().index;
                (index > journal.read_index)
                    .then(|| (index, ledger.last_token(), active_runs(ledger)))
            });
            let Ok(Some((index, last_token, runs))) = read else { continue };
            journal.read_index = index;
            for run in &runs {
                let worker = self.workers.iter().find(|name| run.node.as_deref() == Some(**name));
                if let (Some(token), Some(worker)) = (run.token, worker)
                    && journal.note_attempt(token, run.run, worker)
                {
                    self.announce(Phase::Assigned, worker);
                }
            }
            for (token, attempt) in journal.attempts.range_mut(..=last_token) {
                if !attempt.is_over && runs.iter().all(|run| run.token != Some(*token)) {
                    attempt.is_over = true;
                    attempt.is_excused |= journal.reconnecting.contains_key(attempt.worker);
                    self.deployment.trace.record(format_args!("the ledger has ended {token:?}"));
                }
            }
        }
    }

    /// Waits until every tick up to now is in its schedule's history.
    async fn wait_until_caught_up(&self) -> Vec<(ScheduleInfo, Vec<HistoryRecord>)> {
        let (now_ms, deadline) = (self.deployment.wall_ms(), Instant::now() + CATCH_UP_TIME);
        let ids = lock(&self.journal).schedules.clone();
        let is_caught_up = |(schedule, _): &(ScheduleInfo, _)| {
            (schedule.definition.every_ms == 0 || watermark(schedule) >= now_ms)
                && schedule.runs.iter().all(|run| run.tick_ms > now_ms + 1_000)
        };
        loop {
            let read = |ledger: &Ledger| ids.iter().map(|id| read_schedule(ledger, id)).collect();
            match self.deployment.read_ledger::<Vec<_>>(read) {
                Some(all) if all.iter().all(is_caught_up) => return all,
                all if Instant::now() > deadline => {
                    let late = all.iter().flatten().find(|schedule| !is_caught_up(schedule));
                    panic!("a schedule makes no progress: {:?}", late.map(|late| &late.0));
                }
                _ => sleep(SECOND).await,
            }
        }
    }

    /// Lets the runs end, and checks all that has happened. Returns the state of each run.
    pub async fn judge(&self) -> Vec<RunState> {
        let schedules = self.wait_until_caught_up().await;
        self.read_attempts();
        let (journal, counts) = (lock(&self.journal), &self.deployment.counts);
        let records = || schedules.iter().flat_map(|(_, history)| history);
        let is_stuck = |call: &Call| {
            let is_its_end = |r: &HistoryRecord| r.token == Some(call.token);
            records().any(|record| is_its_end(record) && record.state == RunState::Stuck)
        };
        for (first, second) in &journal.overlaps {
            let (first, second) = (&journal.calls[*first], &journal.calls[*second]);
            assert!(
                journal.is_excused(first) || is_stuck(first),
                "two copies ran at once: {first:?}, {second:?}"
            );
            assert!(
                first.manner == Manner::Deaf || first.was_paused,
                "a handler was stopped too late: {first:?}, {second:?}"
            );
            counts.record("excused copy");
        }
        let mut successes = BTreeMap::new();
        for call in &journal.calls {
            let key = (&call.schedule, call.tick_ms, &call.task);
            if let Some(first) = successes.remove(&key) {
                assert!(journal.is_excused(first), "a success was repeated: {first:?}, {call:?}");
                counts.record("excused repetition");
            }
            if call.ending == Some(Ending::Succeeded) {
                successes.insert(key, call);
            }
        }
        for (schedule, history) in &schedules {
            for record in history {
                journal.check_record(schedule, record);
                counts.record(record.state.as_str());
            }
            if let every_ms @ 1.. = schedule.definition.every_ms as i64 {
                let ticks = watermark(schedule) / every_ms - schedule.created_ms / every_ms;
                let recorded = history.iter().map(|record| record.count).sum::<u64>();
                let known = recorded as usize + schedule.runs.len();
                assert_eq!(known as i64, ticks, "a tick has vanished: {schedule:?}, {history:?}");
            }
        }
        records().map(|record| record.state).collect()
    }
}
