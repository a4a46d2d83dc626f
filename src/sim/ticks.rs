//! Checks the orchestrator's guarantees: I-26, I-27, and G1 to G5 in `docs/orchestrator.md`.
//!
//! In this module, a run is an execution of a schedule, and a tick is a time at which a schedule
//! fires. An attempt is one worker's claim on a run, and a try is one handler call within an
//! attempt.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::counts::Fault;
use super::host::Up;
use super::judge::ledgers;
use super::tasks::{ASKED, WINDOWED, schedules};
use super::world::World;
use crate::base::Token;
use crate::ledger::schedules::{
    HISTORY, OrchestratorState, OverlapPolicy, RunScope, ScheduleEntry,
};
use crate::node::orchestrator::TaskContext;

/// Maximum delay from the close of a window until a run claimed in it reaches the ledger.
const LATE_MS: i64 = 6_000;
/// Maximum delay, in the absence of faults, until a tick is started or recorded as skipped.
const JUDGED_MS: i64 = 2_500;

/// A try in progress.
struct Working {
    up: Arc<Up>,
    context: TaskContext,
}

/// Invariant checker for the orchestrator.
#[derive(Default)]
pub struct Ticks {
    /// Latest wall-clock time seen on any machine, in Unix milliseconds.
    latest_ms: i64,
    /// Run IDs by schedule, target and tick time.
    runs: BTreeMap<(String, String, i64), u64>,
    /// IDs of manually triggered runs, by idempotency key.
    asked: BTreeMap<String, u64>,
    /// Tries that have started, as (run, attempt, try).
    begun: BTreeSet<(u64, u32, u32)>,
    /// Tokens by run and attempt.
    tokens: BTreeMap<u64, BTreeMap<u32, u64>>,
    /// For each run, the highest token that the fenced resource has seen.
    resource: BTreeMap<u64, u64>,
    working: Vec<Working>,
    /// Orchestrator state version up to which the ledger's schedules have been checked.
    seen: u64,
}

impl Ticks {
    /// Records a machine's wall-clock time.
    pub fn hears(&mut self, wall_ms: i64) {
        self.latest_ms = self.latest_ms.max(wall_ms);
    }

    /// Returns the latest wall-clock time seen on any machine, in Unix milliseconds.
    pub fn latest_ms(&self) -> i64 {
        self.latest_ms
    }

    fn hear_all(&mut self, world: &World) {
        world.processes().iter().for_each(|up| self.hears(up.wall_ms()));
    }

    /// Checks a try as it starts.
    pub fn begins(&mut self, world: &World, up: &Arc<Up>, context: &TaskContext) {
        self.hear_all(world);
        let (run, attempt, token) = (context.run(), context.attempt(), context.token().0);
        world.trace.note(format_args!(
            "{} starts {} of run {run}/{attempt} with token {token}",
            up.name,
            context.idempotency_key()
        ));
        assert!(
            self.begun.insert((run, attempt, context.try_number())),
            "G1: attempt {attempt} of run {run} started twice"
        );
        assert!(
            context.tick_ms() <= self.latest_ms,
            "I-27: {context:?} started early; the latest wall-clock time is {}",
            self.latest_ms
        );
        self.makes(context.schedule(), context.target(), context.tick_ms(), run);
        let tokens = self.tokens.entry(run).or_default();
        let other = tokens.insert(attempt, token).is_some_and(|known| known != token);
        assert!(
            !other && tokens.values().is_sorted_by(|a, b| a < b),
            "G2: run {run} has inconsistent tokens {tokens:?}"
        );
        if context.try_number() == 1 {
            world.counts.done("run started");
            world.counts.done(match (attempt, context.schedule()) {
                (1, ASKED) => "manual run started",
                (1, _) => "tick started",
                _ => "takeover",
            });
        }
        self.working.push(Working { up: up.clone(), context: context.clone() });
    }

    /// I-26, G1: checks that each tick has at most one run.
    fn makes(&mut self, schedule: &str, target: &str, tick_ms: i64, run: u64) {
        if schedule != ASKED {
            let known =
                *self.runs.entry((schedule.to_owned(), target.to_owned(), tick_ms)).or_insert(run);
            assert_eq!(known, run, "I-26, G1: two runs of {schedule}/{target}/{tick_ms}");
        }
    }

    /// Checks a try's write to the fenced resource.
    pub fn writes(&mut self, world: &World, up: &Up, context: &TaskContext) {
        let (run, token) = (context.run(), context.token().0);
        let largest = self.resource.entry(run).or_default();
        if token >= *largest {
            *largest = token;
            return world.counts.done("task wrote");
        }
        world.counts.done("stale task write rejected");
        let believes = context.check().is_ok();
        assert!(
            !world.calm || !believes,
            "G4: {} considers token {token} of run {run} valid after a write with {largest}",
            up.name
        );
    }

    /// Records that a try has finished.
    pub fn ends(&mut self, context: &TaskContext) {
        let same = |w: &Working| {
            w.context.token() == context.token() && w.context.try_number() == context.try_number()
        };
        self.working.retain(|w| !same(w));
    }

    /// Checks the response to a trigger: the same idempotency key must always return the same run.
    pub fn asked_for(&mut self, world: &World, key: &str, run: u64) {
        world.counts.done("run triggered");
        let known = *self.asked.entry(key.to_owned()).or_insert(run);
        assert_eq!(known, run, "I-26: two runs for the key {key}");
    }

    /// Checks all processes. If `whole` is set, also checks the run records in the ledger.
    pub fn look(&mut self, world: &World, whole: bool) {
        self.hear_all(world);
        self.working.retain(|w| !w.up.machine.is_dead());
        if world.calm {
            self.views(world);
        }
        let mut first = whole;
        ledgers(world, |_, ledger| {
            if std::mem::take(&mut first) {
                ledger.orch(|state| self.records(world, state));
            }
        });
    }

    /// G2, analogous to I-03: if a worker considers its claim valid, every replica that has issued
    /// the claim's token must still show that claim.
    fn views(&self, world: &World) {
        for w in &self.working {
            let (run, token) = (w.context.run(), w.context.token());
            if !w.up.lives() || !w.up.machine.runs() || w.context.check().is_err() {
                continue;
            }
            world.counts.done("claim checked");
            ledgers(world, |up, ledger| {
                let of = ledger.orch(|state| state.run(run).map(|r| r.token));
                assert!(
                    of == Some(token) || ledger.counts().last_token < token.0,
                    "G2: {} still claims run {run} with {token:?}, but {} has {of:?}",
                    w.up.name,
                    up.name
                );
            });
        }
    }

    fn records(&mut self, world: &World, state: &OrchestratorState) {
        let seen = self.seen.min(state.version());
        let (changed, _) = state.changed_since(seen);
        for entry in changed {
            let definition = &*entry.definition;
            let (id, retries) = (definition.id.as_str(), definition.lost_retries());
            let mut at_work: BTreeMap<&str, u32> = BTreeMap::new();
            for run in entry.active.iter().filter_map(|id| state.run(*id)) {
                self.makes(id, &run.target, run.tick_ms, run.id);
                assert!(
                    run.lost <= retries && run.attempt <= run.lost + 1,
                    "G3: run {} of {id}: {run:?}",
                    run.id
                );
                if run.token != Token(0) {
                    *at_work.entry(&run.target).or_default() += 1;
                }
            }
            let most = if let OverlapPolicy::Allow(n) = definition.overlap { n } else { 1 };
            assert!(
                at_work.values().all(|n| *n <= most),
                "I-26: {id} exceeds its overlap limit: {at_work:?}"
            );
            if let Some(RunScope::EachNode { max_parallel, .. }) = definition.scope {
                assert!(
                    at_work.values().sum::<u32>() <= max_parallel,
                    "I-26: {id} exceeds max_parallel: {at_work:?}"
                );
            }
            for line in entry.history.iter().filter(|line| line.run != 0) {
                self.makes(id, &line.target, line.tick_ms, line.run);
            }
            if id == WINDOWED {
                in_window(world, entry, state);
            }
        }
        self.seen = state.version();
    }

    /// G5: returns whether every tick due by `wall_ms`, on every live node, has been started or
    /// recorded as skipped.
    pub fn are_judged(world: &World, state: &OrchestratorState, wall_ms: i64) -> bool {
        let names: Vec<_> = world.processes().iter().map(|up| up.host().to_owned()).collect();
        schedules(world.began_ms).iter().filter(|s| s.every_ms != 0).all(|s| {
            let Some(entry) = state.schedule(&s.id) else { return false };
            let upto = wall_ms - JUDGED_MS - s.every_ms as i64;
            let judged = |target: &str| entry.marks.get(target).is_some_and(|mark| *mark >= upto);
            match s.scope {
                Some(RunScope::EachNode { .. }) => names.iter().all(|name| judged(name)),
                _ => judged(""),
            }
        })
    }

    /// I-27, G5: final check that each tick up to the watermark is covered by exactly one record. A
    /// record represents either a run or a range of skipped ticks.
    pub fn account(&self, world: &World, state: &OrchestratorState) {
        for entry in schedules(world.began_ms)
            .iter()
            .filter(|s| s.every_ms != 0)
            .filter_map(|s| state.schedule(&s.id))
        {
            if entry.history.len() >= HISTORY {
                world.counts.done("history too long to account for");
                continue;
            }
            for target in entry.marks.keys() {
                let since_ms = match entry.definition.scope {
                    Some(RunScope::EachNode { .. }) => {
                        state.workers().find(|w| w.name == *target).map(|w| w.since_ms)
                    }
                    _ => Some(i64::MIN),
                };
                let lines = lines(entry, state, target);
                let first = since_ms.map(|since_ms| since_ms.max(entry.created_ms));
                account_for(entry, target, &lines, first);
                world
                    .counts
                    .done_many("ticks accounted for", lines.iter().map(|(_, count)| count).sum());
            }
        }
    }
}

/// Returns a target's records in time order, each as its last tick and the number of ticks that it
/// covers.
fn lines(entry: &ScheduleEntry, state: &OrchestratorState, target: &str) -> Vec<(i64, u64)> {
    let mut lines: Vec<(i64, u64)> =
        entry.history.iter().filter(|l| l.target == target).map(|l| (l.tick_ms, l.count)).collect();
    lines.extend(
        entry
            .active
            .iter()
            .filter_map(|id| state.run(*id))
            .filter(|r| r.target == target)
            .map(|r| (r.tick_ms, 1)),
    );
    lines.extend(entry.buffer.iter().filter(|(of, _)| of == target).map(|(_, tick)| (*tick, 1)));
    lines.sort_unstable();
    lines
}

fn account_for(entry: &ScheduleEntry, target: &str, lines: &[(i64, u64)], first: Option<i64>) {
    let (id, every_ms) = (&entry.definition.id, entry.definition.every_ms as i64);
    let mut before = first;
    for (tick, count) in lines {
        assert_eq!(tick % every_ms, 0, "I-27: {id}/{target}: {tick} is not a tick time");
        if let Some(before) = before {
            let ticks = tick.div_euclid(every_ms) - before.div_euclid(every_ms);
            assert_eq!(
                ticks, *count as i64,
                "G5: {id}/{target}: record {tick} after {before} covers {count} ticks: \
                 {lines:?}"
            );
        }
        before = Some(*tick);
    }
    let mark = entry.marks.get(target);
    assert_eq!(
        lines.last().map(|(tick, _)| tick),
        mark,
        "G5: {id}/{target}: the watermark does not match the last record: {lines:?}"
    );
}

/// I-27: checks that no run has a tick after the window closed, or started long after it closed.
fn in_window(world: &World, entry: &ScheduleEntry, state: &OrchestratorState) {
    let active = entry
        .active
        .iter()
        .filter_map(|id| state.run(*id))
        .map(|r| (r.id, r.tick_ms, r.started_ms));
    let ended =
        entry.history.iter().filter(|l| l.run != 0).map(|l| (l.run, l.tick_ms, l.started_ms));
    // Between a claim and its log entry, other nodes may report later times to the ledger. If wall
    // clocks were stepped, those times are arbitrary, so the start time cannot be checked.
    let calm = world.calm && world.counts.of(Fault::Wall) == 0;
    for (run, tick_ms, started_ms) in active.chain(ended) {
        let late = calm && started_ms > world.closes_ms() + LATE_MS;
        assert!(
            tick_ms < world.closes_ms() && !late,
            "I-27: run {run} for tick {tick_ms}, started at {started_ms}, is outside the window"
        );
    }
}
