//! Checks the orchestrator's guarantees, G1 to G4 in `docs/reference/orchestrator.md`.
//!
//! In this module, a run is an execution of a schedule, and a tick is a time at which a schedule
//! fires. The worker's *claim* is its lease on that attempt.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::counts::Fault;
use super::host::NodeProcess;
use super::invariants::for_each_ledger;
use super::tasks::{MANUAL, WINDOWED, schedules};
use super::world::World;
use crate::ledger::schedules::{OrchestratorState, OverlapPolicy, RunScope, ScheduleEntry};
use crate::orchestrator::TaskContext;

/// Maximum delay from the close of a schedule's time window until the ledger starts a run. A claim
/// that a worker sent while the window was open can reach the ledger after the window has closed.
const MAX_START_DELAY_MS: i64 = 6_000;
/// Maximum delay, in the absence of faults, until a tick is started or recorded as skipped.
const MAX_EVALUATION_DELAY_MS: i64 = 2_500;

/// A try in progress.
struct RunningTry {
    process: Arc<NodeProcess>,
    context: TaskContext,
}

/// Invariant checker for the orchestrator.
#[derive(Default)]
pub struct ScheduleChecker {
    /// Latest wall-clock time seen on any machine, in Unix milliseconds.
    latest_ms: i64,
    /// Run IDs by schedule, target and tick time.
    runs: BTreeMap<(String, String, i64), u64>,
    /// IDs of manually triggered runs, by idempotency key.
    triggered: BTreeMap<String, u64>,
    /// Tries that have started, as (run, attempt, try).
    started: BTreeSet<(u64, u32, u32)>,
    /// Fencing tokens by run and attempt.
    tokens: BTreeMap<u64, BTreeMap<u32, u64>>,
    /// For each run, the highest token that the simulated resource has seen. The resource rejects
    /// writes with lower tokens.
    fenced_tokens: BTreeMap<u64, u64>,
    running: Vec<RunningTry>,
    /// Orchestrator state version up to which the ledger's schedules have been checked.
    checked_version: u64,
}

impl ScheduleChecker {
    /// Records a machine's wall-clock time.
    pub fn observe_wall_clock(&mut self, wall_ms: i64) {
        self.latest_ms = self.latest_ms.max(wall_ms);
    }

    /// Returns the latest wall-clock time seen on any machine, in Unix milliseconds.
    pub fn latest_ms(&self) -> i64 {
        self.latest_ms
    }

    fn observe_wall_clocks(&mut self, world: &World) {
        world.processes().iter().for_each(|process| self.observe_wall_clock(process.wall_ms()));
    }

    /// Checks a try as it starts.
    pub fn on_try_start(
        &mut self,
        world: &World,
        process: &Arc<NodeProcess>,
        context: &TaskContext,
    ) {
        self.observe_wall_clocks(world);
        let (run, attempt, token) = (context.run(), context.attempt(), context.token().0);
        world.trace.record(format_args!(
            "{} starts {} of run {run}/{attempt} with token {token}",
            process.name,
            context.idempotency_key()
        ));
        assert!(
            self.started.insert((run, attempt, context.try_number())),
            "G1: attempt {attempt} of run {run} started twice"
        );
        assert!(
            context.tick_ms() <= self.latest_ms,
            "{context:?} started early; the latest wall-clock time is {}",
            self.latest_ms
        );
        self.check_unique_run(context.schedule(), context.target(), context.tick_ms(), run);
        let tokens = self.tokens.entry(run).or_default();
        let token_changed = tokens.insert(attempt, token).is_some_and(|known| known != token);
        assert!(
            !token_changed && tokens.values().is_sorted_by(|a, b| a < b),
            "G2: run {run} must have one token per attempt, in increasing order: {tokens:?}"
        );
        let schedules = schedules(world.started_ms);
        let retries = schedules.iter().find(|s| s.id == context.schedule()).unwrap().lost_retries();
        assert!(tokens.len() as u32 <= retries + 1, "G3: run {run} has started as {tokens:?}");
        if context.try_number() == 1 {
            world.counts.record("run started");
            world.counts.record(match (tokens.len(), context.schedule()) {
                (1, MANUAL) => "manual run started",
                (1, _) => "tick started",
                _ => "takeover",
            });
        }
        self.running.push(RunningTry { process: process.clone(), context: context.clone() });
    }

    /// Checks that each tick has at most one run.
    fn check_unique_run(&mut self, schedule: &str, target: &str, tick_ms: i64, run: u64) {
        if schedule != MANUAL {
            let known =
                *self.runs.entry((schedule.to_owned(), target.to_owned(), tick_ms)).or_insert(run);
            assert_eq!(known, run, "two runs of {schedule}/{target}/{tick_ms}");
        }
    }

    /// Checks a try's write to the fenced resource.
    pub fn check_write(&mut self, world: &World, process: &NodeProcess, context: &TaskContext) {
        let (run, token) = (context.run(), context.token().0);
        let max_token = self.fenced_tokens.entry(run).or_default();
        if token >= *max_token {
            *max_token = token;
            return world.counts.record("task wrote");
        }
        world.counts.record("stale task write rejected");
        let claim_is_valid = context.check().is_ok();
        assert!(
            !world.bounded_drift || !claim_is_valid,
            "G4: {} considers token {token} of run {run} valid, but token {max_token} has written",
            process.name
        );
    }

    /// Records that a try has finished.
    pub fn on_try_finish(&mut self, context: &TaskContext) {
        let same = |t: &RunningTry| {
            t.context.token() == context.token() && t.context.try_number() == context.try_number()
        };
        self.running.retain(|t| !same(t));
    }

    /// Checks the response to a trigger: the same idempotency key must always return the same run.
    pub fn check_trigger(&mut self, world: &World, key: &str, run: u64) {
        world.counts.record("run triggered");
        let known = *self.triggered.entry(key.to_owned()).or_insert(run);
        assert_eq!(known, run, "two runs for the key {key}");
    }

    /// Checks all processes. If `check_ledger` is set, also checks the run records in the ledger.
    pub fn check(&mut self, world: &World, check_ledger: bool) {
        self.observe_wall_clocks(world);
        self.running.retain(|t| !t.process.machine.is_dead());
        if world.bounded_drift {
            self.check_claims(world);
        }
        let mut needs_check = check_ledger;
        for_each_ledger(world, |_, ledger| {
            if std::mem::take(&mut needs_check) {
                ledger.with_orchestrator(|state| self.check_records(world, state));
            }
        });
    }

    /// G2: while a worker considers its claim valid, every member's ledger must
    /// show that claim. A lagging ledger that has not issued the claim's token yet is exempt.
    fn check_claims(&self, world: &World) {
        for running_try in &self.running {
            let (run, token) = (running_try.context.run(), running_try.context.token());
            if !running_try.process.is_alive()
                || !running_try.process.machine.is_running()
                || running_try.context.check().is_err()
            {
                continue;
            }
            world.counts.record("claim checked");
            for_each_ledger(world, |process, ledger| {
                let ledger_token =
                    ledger.with_orchestrator(|state| state.run(run).and_then(|r| r.token));
                assert!(
                    ledger_token == Some(token) || ledger.counts().last_token < token.0,
                    "G2: {} still claims run {run} with {token:?}, but {} has {ledger_token:?}",
                    running_try.process.name,
                    process.name
                );
            });
        }
    }

    fn check_records(&mut self, world: &World, state: &OrchestratorState) {
        assert!(state.is_small_enough_to_check(), "the ledger no longer checks its schedules");
        let checked_version = self.checked_version.min(state.version());
        for entry in state.changed_since(checked_version) {
            let definition = &*entry.definition;
            let (id, retries) = (definition.id.as_str(), definition.lost_retries());
            let mut active_runs: BTreeMap<&str, u32> = BTreeMap::new();
            for run in entry.active.iter().filter_map(|id| state.run(*id)) {
                self.check_unique_run(id, &run.target, run.tick_ms, run.id);
                assert!(run.lost <= retries, "G3: run {} of {id}: {run:?}", run.id);
                if run.token.is_some() {
                    *active_runs.entry(&run.target).or_default() += 1;
                }
            }
            let max_overlap = if let OverlapPolicy::Allow(n) = definition.overlap { n } else { 1 };
            assert!(
                active_runs.values().all(|n| *n <= max_overlap),
                "{id} exceeds its overlap limit: {active_runs:?}"
            );
            if let Some(RunScope::EachNode { max_parallel, .. }) = definition.scope {
                assert!(
                    active_runs.values().sum::<u32>() <= max_parallel,
                    "{id} exceeds max_parallel: {active_runs:?}"
                );
            }
            for record in &entry.history {
                if let Some(run) = record.run {
                    self.check_unique_run(id, &record.target, record.tick_ms, run);
                }
            }
            if id == WINDOWED {
                check_window(world, entry, state);
            }
        }
        self.checked_version = state.version();
    }

    /// Returns whether every overdue tick has been started or recorded as skipped. A tick is
    /// overdue if it was due more than one interval plus `MAX_EVALUATION_DELAY_MS` before
    /// `wall_ms`. A per-node schedule is checked for each live node.
    pub fn all_ticks_evaluated(world: &World, state: &OrchestratorState, wall_ms: i64) -> bool {
        let names: Vec<_> =
            world.processes().iter().map(|process| process.host().to_owned()).collect();
        schedules(world.started_ms).iter().filter(|s| s.every_ms != 0).all(|s| {
            let Some(entry) = state.schedule(&s.id) else { return false };
            let min_watermark = wall_ms - MAX_EVALUATION_DELAY_MS - s.every_ms as i64;
            let is_evaluated = |target: &str| {
                entry.watermarks.get(target).is_some_and(|watermark| *watermark >= min_watermark)
            };
            match s.scope {
                Some(RunScope::EachNode { .. }) => names.iter().all(|name| is_evaluated(name)),
                _ => is_evaluated(""),
            }
        })
    }

    /// Checks, at the end of the simulation, that exactly one record covers each tick up
    /// to the watermark. A record represents a run, a buffered tick or a range of skipped ticks.
    pub fn check_tick_coverage(&self, world: &World, state: &OrchestratorState) {
        for entry in schedules(world.started_ms)
            .iter()
            .filter(|s| s.every_ms != 0)
            .filter_map(|s| state.schedule(&s.id))
        {
            if entry.is_history_truncated {
                world.counts.record("history too long to account for");
                continue;
            }
            for target in entry.watermarks.keys() {
                let since_ms = match entry.definition.scope {
                    Some(RunScope::EachNode { .. }) => {
                        state.workers().find(|w| w.name == *target).map(|w| w.since_ms)
                    }
                    _ => Some(i64::MIN),
                };
                let tick_records = tick_records(entry, state, target);
                let start_ms = since_ms.map(|since_ms| since_ms.max(entry.created_ms));
                check_target_coverage(entry, target, &tick_records, start_ms);
                world.counts.record_many(
                    "ticks accounted for",
                    tick_records.iter().map(|(_, count)| count).sum(),
                );
            }
        }
    }
}

/// Returns a target's records in time order. Each record is a pair: the time of its last tick, and
/// the number of ticks that it covers.
fn tick_records(entry: &ScheduleEntry, state: &OrchestratorState, target: &str) -> Vec<(i64, u64)> {
    let mut tick_records: Vec<(i64, u64)> =
        entry.history.iter().filter(|l| l.target == target).map(|l| (l.tick_ms, l.count)).collect();
    tick_records.extend(
        entry
            .active
            .iter()
            .filter_map(|id| state.run(*id))
            .filter(|r| r.target == target)
            .map(|r| (r.tick_ms, 1)),
    );
    tick_records.extend(
        entry
            .buffer
            .iter()
            .filter(|(buffered_target, _)| buffered_target == target)
            .map(|(_, tick)| (*tick, 1)),
    );
    tick_records.sort_unstable();
    tick_records
}

fn check_target_coverage(
    entry: &ScheduleEntry,
    target: &str,
    tick_records: &[(i64, u64)],
    start_ms: Option<i64>,
) {
    let (id, every_ms) = (&entry.definition.id, entry.definition.every_ms as i64);
    let mut previous = start_ms;
    for (tick, count) in tick_records {
        assert_eq!(tick % every_ms, 0, "{id}/{target}: {tick} is not a tick time");
        if let Some(previous) = previous {
            let ticks = tick.div_euclid(every_ms) - previous.div_euclid(every_ms);
            assert_eq!(
                ticks, *count as i64,
                "{id}/{target}: the record at {tick} covers {count} ticks, but must cover all \
                 ticks after {previous}: {tick_records:?}"
            );
        }
        previous = Some(*tick);
    }
    let watermark = entry.watermarks.get(target);
    assert_eq!(
        tick_records.last().map(|(tick, _)| tick),
        watermark,
        "{id}/{target}: the watermark does not match the last record: {tick_records:?}"
    );
}

/// Checks that each run's tick precedes the close of the time window. Also checks that no run
/// started more than `MAX_START_DELAY_MS` after the close.
fn check_window(world: &World, entry: &ScheduleEntry, state: &OrchestratorState) {
    let active = entry
        .active
        .iter()
        .filter_map(|id| state.run(*id))
        .map(|r| (r.id, r.tick_ms, r.started_ms));
    let finished = entry.history.iter().filter_map(|l| Some((l.run?, l.tick_ms, l.started_ms)));
    // The ledger takes a run's start time from the wall-clock times that nodes report. While a
    // claim is in flight, other nodes may report later times. If wall clocks were stepped, those
    // times are arbitrary, so the start time cannot be checked.
    let clocks_are_reliable =
        world.bounded_drift && world.counts.fault_count(Fault::WallClockStep) == 0;
    for (run, tick_ms, started_ms) in active.chain(finished) {
        let late =
            clocks_are_reliable && started_ms > Some(world.window_close_ms() + MAX_START_DELAY_MS);
        assert!(
            tick_ms < world.window_close_ms() && !late,
            "run {run} for tick {tick_ms}, started at {started_ms:?}, is outside the window"
        );
    }
}
