//! Schedules tolerate wall clock skew: one skewed clock has no effect, and a corrected clock leaves
//! no lasting damage.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use tenure::base::{Clock, SessionId};
use tenure::ledger::schedules::{
    AttemptOutcome, Claim, OrchOp, OrchOutcome, OrchQuery, Schedule, SkipReason, StatusCursor,
    WindowStatus, WorkerSpec,
};
use tenure::ledger::{
    ComponentOutcome, Ledger, LogEntry, LogId, Op, Outcome, Params, Request, Restore, Stamp,
};
use tenure::orchestrator::{OrchestratorOptions, RunNow};

use super::workers::{MINUTE, SECOND, START, Workers};

const HOUR_MS: i64 = 3_600_000;
const YEARS_MS: i64 = 20 * 365 * 24 * HOUR_MS;

fn with_clock_offset(wall_offset_ms: i64) -> OrchestratorOptions {
    OrchestratorOptions { wall_offset_ms, ..OrchestratorOptions::default() }
}

fn put(workers: &Workers, fields: Value) {
    let mut schedule = json!({"id": "s", "scope": "singleton", "tasks": [{"kind": "work"}]});
    schedule.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    workers.all[0].put_json(&schedule.to_string(), None).unwrap();
}

/// Returns the number of started ticks, and asserts that none started twice.
fn started(workers: &Workers) -> usize {
    let ticks: Vec<i64> = workers
        .history("s")
        .iter()
        .filter(|l| l["run"] != 0)
        .map(|l| l["tick_ms"].as_i64().unwrap())
        .collect();
    assert_eq!(
        ticks.iter().collect::<BTreeSet<_>>().len(),
        ticks.len(),
        "a tick was started twice: {ticks:?}"
    );
    ticks.len()
}

#[test]
fn one_skewed_clock_of_three_is_ignored_and_reported() {
    for offset in [HOUR_MS, -HOUR_MS, 24 * HOUR_MS] {
        // The first worker to join dispatches the runs.
        let workers = Workers::new(vec![
            with_clock_offset(offset),
            OrchestratorOptions::default(),
            OrchestratorOptions::default(),
        ]);
        workers.run(SECOND);
        put(&workers, json!({"every_ms": 1_000}));
        workers.all[0]
            .run_now("s", &RunNow { key: "manual".to_owned(), ..RunNow::default() })
            .unwrap();
        workers.run(60 * SECOND);
        assert!(started(&workers) >= 58, "{offset}: {:?}", workers.history("s"));
        let now_ms = (START + 61 * SECOND) as i64;
        for line in workers.history("s") {
            let tick_ms = line["tick_ms"].as_i64().unwrap();
            assert!((now_ms - 70_000..=now_ms).contains(&tick_ms), "{offset}: {line}");
        }
        let reasons = workers.all[1].health().unwrap()["reasons"].to_string();
        let direction = if offset > 0 { "ahead" } else { "behind" };
        assert!(reasons.contains("the clock of w0 is") && reasons.contains(direction), "{reasons}");
    }
}

#[test]
fn schedule_recovers_after_a_fast_clock_is_corrected() {
    let workers = Workers::new(vec![OrchestratorOptions::default()]);
    put(&workers, json!({"every_ms": 1_000}));
    let before = workers.run(10 * SECOND).len();
    let read_clocks =
        |workers: &Workers| (workers.clock.monotonic_ns(), workers.clock.realtime_ns());
    let (since, wall) = read_clocks(&workers);
    workers.clock.set_realtime(wall + HOUR_MS as u64 * 1_000_000);
    let ahead = workers.run(5 * SECOND).len();
    assert!((4..=7).contains(&ahead), "{ahead}");
    workers.clock.set_realtime(wall + workers.clock.monotonic_ns() - since);
    let after = workers.run(20 * SECOND).len();
    assert!(after >= 19, "{after} of 20: {:?}", workers.history("s"));
    assert_eq!(started(&workers), before + ahead + after);
    assert_eq!(workers.all[0].health().unwrap()["status"], "healthy");
}

#[test]
fn ticks_started_early_are_not_repeated() {
    let workers = Workers::new(vec![OrchestratorOptions::default()]);
    put(&workers, json!({"every_ms": 10_000}));
    workers.run(20 * SECOND);
    let (since, wall) = (workers.clock.monotonic_ns(), workers.clock.realtime_ns());
    workers.clock.set_realtime(wall + 100 * SECOND * 1_000_000);
    let early = workers.run(30 * SECOND).len();
    workers.clock.set_realtime(wall + workers.clock.monotonic_ns() - since);
    let later = workers.run(200 * SECOND).len();
    // There are 20 ticks between 50 s and 250 s. Those from about 120 s to 150 s were started
    // early.
    assert!(
        (3..=4).contains(&early) && early + later >= 20,
        "{early}, {later}: {:?}",
        workers.history("s")
    );
    started(&workers);
}

// Ticks that started early split the backlog into ranges.
#[test]
fn misfire_limit_covers_the_whole_backlog_after_clock_corrections() {
    let workers = Workers::new(vec![OrchestratorOptions::default()]);
    let fields = json!({"every_ms": MINUTE, "misfire": {"run_all": 3}, "overlap": {"allow": 3}});
    put(&workers, fields);
    workers.run(SECOND);
    let start_ns = workers.clock.realtime_ns();
    let visit = |minutes: u64| {
        workers.clock.set_realtime(start_ns + minutes * MINUTE * 1_000_000);
        workers.run(15 * SECOND).len()
    };
    assert_eq!([10, 20, 30, 0].map(visit), [3, 3, 3, 0]);
    assert_eq!(visit(40), 3);
}

#[test]
fn workers_cannot_outvote_the_members_clocks() {
    for offset in [HOUR_MS, -HOUR_MS] {
        let workers = Workers::new(vec![with_clock_offset(offset), with_clock_offset(offset)]);
        workers.run(SECOND);
        put(&workers, json!({"every_ms": 1_000}));
        assert!(workers.run(30 * SECOND).len() >= 29);
        let now_ms = (START + 31 * SECOND) as i64;
        for line in workers.history("s") {
            let tick_ms = line["tick_ms"].as_i64().unwrap();
            assert!((now_ms - 31_000..=now_ms).contains(&tick_ms), "{offset}: {line}");
        }
        let clocks = || workers.all[1].status().unwrap()["clocks"].clone();
        assert_eq!(clocks(), json!({"w0": offset, "w1": offset}));
        workers.all[0].close(Duration::ZERO).unwrap();
        assert_eq!(clocks(), json!({"w1": offset}));
    }
}

// G1: the ledger clock stops during a suspend.
#[test]
fn schedule_created_after_a_suspend_has_no_missed_ticks() {
    let workers = Workers::new(vec![OrchestratorOptions::default()]);
    workers.run(SECOND);
    workers.clock.suspend(30 * MINUTE * 1_000_000);
    put(&workers, json!({"every_ms": 20 * MINUTE}));
    assert_eq!(workers.run(5 * MINUTE), [], "started a tick older than the schedule");
    assert_eq!(workers.run(10 * MINUTE).len(), 1);
}

/// A ledger whose members' clocks follow the times in its operations. From the first clock report
/// on, they follow only such reports.
struct BareLedger {
    ledger: Ledger,
    index: u64,
    now: u64,
    unix_ms: i64,
    has_report: bool,
    worker: SessionId,
    target: &'static str,
}

impl BareLedger {
    fn new() -> BareLedger {
        let mut bare = BareLedger {
            ledger: Ledger::new(Params::default()),
            index: 0,
            now: 0,
            unix_ms: START as i64,
            has_report: false,
            worker: SessionId(0),
            target: "",
        };
        let open = Op::OpenSession { secret: 1, name: "a".to_owned(), ttl_ms: 3_600_000 };
        let Outcome::Session { id, .. } = bare.request(open) else { panic!("no session") };
        bare.worker = id;
        let join = OrchOp::Join {
            spec: WorkerSpec { kinds: vec!["work".to_owned()], ..WorkerSpec::default() },
            now_ms: START as i64,
        };
        assert_eq!(bare.orch(join), OrchOutcome::Done);
        let schedule = json!({
            "id": "s", "scope": "singleton", "every_ms": 1_000, "tasks": [{"kind": "work"}]
        });
        let schedule: Schedule = serde_json::from_value(schedule).unwrap();
        bare.orch(OrchOp::Define {
            schedule: Box::new(schedule),
            expected: None,
            now_ms: START as i64,
        });
        bare
    }

    fn request(&mut self, op: Op) -> Outcome {
        self.index += 1;
        self.now += 10;
        let stamp = Stamp { term: 1, instance_id: 1, ticks_ms: self.now };
        let entry = LogEntry {
            unix_ms: self.unix_ms as u64,
            stamp,
            ops: vec![Request { session: self.worker, seq: 0, op }],
        };
        let mut outcomes = Vec::new();
        self.ledger.apply(
            LogId { term: 1, index: self.index },
            &entry,
            None,
            &mut outcomes,
            &mut Vec::new(),
        );
        outcomes[0]
    }

    fn orch(&mut self, op: OrchOp) -> OrchOutcome {
        match &op {
            OrchOp::Time { now_ms } => (self.unix_ms, self.has_report) = (*now_ms, true),
            _ if self.has_report => {}
            OrchOp::Claim(claim) => self.unix_ms = self.unix_ms.max(claim.now_ms),
            OrchOp::Define { now_ms, .. }
            | OrchOp::Skip { now_ms, .. }
            | OrchOp::Trigger { now_ms, .. } => self.unix_ms = self.unix_ms.max(*now_ms),
            _ => {}
        }
        match self.request(Op::from(op)) {
            Outcome::Component(ComponentOutcome::Schedules(answer)) => answer,
            other => panic!("{other:?}"),
        }
    }

    fn claim(&mut self, from_ms: i64, tick_ms: i64, now_ms: i64) -> OrchOutcome {
        let (target, worker, view) =
            (self.target.to_owned(), self.worker, WindowStatus::Open { until_ms: i64::MAX });
        self.orch(OrchOp::Claim(Box::new(Claim {
            schedule: "s".to_owned(),
            target,
            revision: self.revision(),
            from_ms,
            tick_ms,
            now_ms,
            window: view,
            worker,
        })))
    }

    /// Makes the schedule one of `each_node`.
    fn per_node() -> BareLedger {
        let mut bare = BareLedger::new();
        bare.define_per_node(true);
        bare
    }

    fn define_per_node(&mut self, enabled: bool) {
        self.define_per_node_at(enabled, START as i64);
    }

    fn define_per_node_at(&mut self, enabled: bool, now_ms: i64) {
        let schedule = json!({
            "id": "s", "scope": {"each_node": {"max_parallel": 0}}, "every_ms": 1_000,
            "enabled": enabled, "tasks": [{"kind": "work"}]
        });
        let schedule = Box::new(serde_json::from_value(schedule).unwrap());
        self.orch(OrchOp::Define { schedule, expected: None, now_ms });
    }

    /// Registers a worker with a new session. Later requests and claims are that worker's.
    fn join(&mut self, name: &'static str, spec: WorkerSpec, now_ms: i64) {
        let secret = u128::from(self.index);
        let open = Op::OpenSession { secret, name: name.to_owned(), ttl_ms: 3_600_000 };
        let Outcome::Session { id, .. } = self.request(open) else { panic!("no session") };
        (self.worker, self.target) = (id, name);
        let spec = WorkerSpec { kinds: vec!["work".to_owned()], ..spec };
        assert_eq!(self.orch(OrchOp::Join { spec, now_ms }), OrchOutcome::Done);
    }

    fn watermark(&self) -> i64 {
        let created_ms =
            self.ledger.with_orchestrator(|state| state.schedule("s").unwrap().created_ms);
        self.watermarks()[self.target].as_i64().unwrap_or(created_ms)
    }

    /// Runs a tick at its time, if the ledger lets it start.
    fn try_run(&mut self, tick_ms: i64) -> bool {
        let OrchOutcome::Claimed { run, token, .. } =
            self.claim(self.watermark(), tick_ms, tick_ms)
        else {
            return false;
        };
        let (end, message) = (AttemptOutcome::Succeeded, String::new());
        self.orch(OrchOp::Finish { run, token, end, message, now_ms: tick_ms, report: None });
        true
    }

    /// Plans to skip the ticks from the current watermark to `upto_ms`, of which none is early.
    fn plan_skip(&self, upto_ms: i64) -> OrchOp {
        let from_ms = self.watermark();
        OrchOp::Skip {
            schedule: "s".to_owned(),
            target: self.target.to_owned(),
            revision: self.revision(),
            from_ms,
            upto_ms,
            count: ((upto_ms - from_ms) / 1_000) as u64,
            reason: SkipReason::Misfire,
            now_ms: upto_ms,
            early_count: Some(0),
        }
    }

    /// Moves cluster time to `now_ms`, and skips all ticks up to it.
    fn jump_to(&mut self, now_ms: i64) {
        self.orch(OrchOp::Time { now_ms });
        assert_eq!(self.orch(self.plan_skip(now_ms)), OrchOutcome::Done);
    }

    fn revision(&self) -> u64 {
        self.ledger.with_orchestrator(|state| state.schedule("s").unwrap().revision)
    }

    fn watermarks(&self) -> Value {
        let query = OrchQuery::Schedule("s".to_owned());
        self.ledger.with_orchestrator(|state| {
            json!(state.execute_query(&query, self.ledger.clock_ms()))
        })["watermarks"]
            .clone()
    }

    fn status(&self) -> Value {
        self.ledger.with_orchestrator(|state| {
            json!(state.execute_query(
                &OrchQuery::Status(StatusCursor::Schedule(String::new())),
                self.ledger.clock_ms()
            ))
        })
    }
}

// G1: the members' clocks were years ahead.
#[test]
fn corrected_cluster_time_rewinds_a_time_in_the_future() {
    let (mut bare, start) = (BareLedger::new(), START as i64);
    assert!(matches!(bare.claim(start, start + 1_000, start + 1_000), OrchOutcome::Claimed { .. }));
    let far = start + YEARS_MS;
    let trigger = OrchOp::Trigger {
        schedule: "s".to_owned(),
        target: String::new(),
        key: String::new(),
        tick_ms: None,
        force: false,
        params: None,
        now_ms: far,
    };
    assert!(matches!(bare.orch(trigger), OrchOutcome::Triggered { .. }));
    let skip = OrchOp::Skip {
        schedule: "s".to_owned(),
        target: String::new(),
        revision: 1,
        from_ms: start + 1_000,
        upto_ms: far,
        count: 10_000,
        reason: SkipReason::Misfire,
        now_ms: far,
        early_count: None,
    };
    assert_eq!(bare.orch(skip), OrchOutcome::Done);
    assert_eq!(
        (bare.watermarks(), bare.status()["counts"]["missed"].clone()),
        (json!({"": far}), json!(10_000))
    );
    bare.orch(OrchOp::Time { now_ms: start + 3_000 });
    assert_eq!(
        (bare.watermarks(), bare.status()["counts"]["missed"].clone()),
        (json!({"": start + 1_000}), json!(0))
    );
    // The state survives a snapshot.
    let mut restore = Restore::new();
    bare.ledger.snapshot(&mut |piece| restore.push(piece)).unwrap();
    assert_eq!(restore.finish().unwrap().state_hash().unwrap(), bare.ledger.state_hash().unwrap());
    // A proposer cannot move the time far ahead.
    assert_eq!(
        bare.claim(start + 1_000, far, far),
        OrchOutcome::Invalid(tenure::ledger::schedules::OrchInvalidReason::Future)
    );
}

// G1: a watermark that cannot be rebuilt from the history is reported until an operator resets it.
#[test]
fn operator_can_reset_a_future_watermark() {
    let (mut bare, start) = (BareLedger::new(), START as i64);
    let far = start + YEARS_MS;
    let mut watermark = start;
    for n in 0..150 {
        let tick_ms = far + n * 1_000;
        let OrchOutcome::Claimed { run, token, .. } = bare.claim(watermark, tick_ms, tick_ms)
        else {
            panic!("not claimed")
        };
        let end = AttemptOutcome::Succeeded;
        bare.orch(OrchOp::Finish {
            run,
            token,
            end,
            message: String::new(),
            now_ms: tick_ms,
            report: None,
        });
        watermark = tick_ms;
    }
    bare.orch(OrchOp::Time { now_ms: start + 5_000 });
    assert_eq!(
        (bare.watermarks(), bare.status()["future_watermarks"].clone()),
        (json!({"": watermark}), json!({"s": watermark}))
    );
    assert_eq!(bare.orch(OrchOp::Reset { schedule: Some("s".to_owned()) }), OrchOutcome::Done);
    assert_eq!(bare.status()["future_watermarks"], json!({}));
    let from = bare.watermarks()[""].as_i64().unwrap();
    assert!(
        matches!(bare.claim(from, start + 6_000, start + 6_000), OrchOutcome::Claimed { .. }),
        "{from}"
    );
    assert_eq!(
        bare.orch(OrchOp::Reset { schedule: Some("none".to_owned()) }),
        OrchOutcome::NotFound
    );
}

#[test]
fn skip_from_an_outdated_creation_time_hides_no_tick() {
    let (mut bare, start) = (BareLedger::new(), START as i64);
    let outdated = bare.plan_skip(start + 5_000);
    bare.orch(OrchOp::Time { now_ms: start - 60_000 });
    bare.orch(OrchOp::Time { now_ms: start + 5_000 });
    bare.orch(outdated);
    assert!(bare.try_run(start - 59_000));
}

// The rewind restores the watermark from which the outdated skip was planned.
#[test]
fn outdated_skip_does_not_count_a_started_tick_as_missed() {
    let (mut bare, start) = (BareLedger::new(), START as i64);
    assert!(bare.try_run(start + 1_000));
    let outdated = bare.plan_skip(start + HOUR_MS + 2_000);
    bare.jump_to(start + HOUR_MS);
    assert!(bare.try_run(start + HOUR_MS + 1_000));
    bare.orch(OrchOp::Time { now_ms: start + 2_000 });
    assert_eq!(bare.watermark(), start + 1_000);
    bare.orch(OrchOp::Time { now_ms: start + HOUR_MS + 2_000 });
    bare.orch(outdated);
    assert_eq!(bare.status()["counts"]["missed"], 0);
}

#[test]
fn displaced_early_tick_becomes_due_again() {
    let (mut bare, start) = (BareLedger::new(), START as i64);
    let schedule = json!({
        "id": "s", "scope": "singleton", "every_ms": 1_000, "overlap": "cancel_other",
        "lease_ms": HOUR_MS, "tasks": [{"kind": "work"}]
    });
    let schedule = Box::new(serde_json::from_value(schedule).unwrap());
    bare.orch(OrchOp::Define { schedule, expected: None, now_ms: start });
    let claim = |bare: &mut BareLedger, tick_ms| bare.claim(bare.watermark(), tick_ms, tick_ms);
    let OrchOutcome::Claimed { run, .. } = claim(&mut bare, start + 1_000) else {
        panic!("not claimed")
    };
    let (early_ms, buffered) =
        (start + HOUR_MS + 1_000, OrchOutcome::Busy { run: Some(run), due: false });
    bare.jump_to(start + HOUR_MS);
    assert_eq!(claim(&mut bare, early_ms), buffered);
    bare.orch(OrchOp::Time { now_ms: start + 2_000 });
    assert_eq!(claim(&mut bare, start + 2_000), buffered);
    bare.jump_to(start + HOUR_MS);
    assert_eq!(claim(&mut bare, early_ms), buffered);
}

#[test]
fn closed_worker_is_removed_before_any_clock_report() {
    let mut bare = BareLedger::new();
    let node = bare.worker;
    let open = Op::OpenSession { secret: 2, name: "b".to_owned(), ttl_ms: 1_000 };
    let Outcome::Session { id, .. } = bare.request(open) else { panic!("no session") };
    bare.worker = id;
    let join = OrchOp::Join {
        spec: WorkerSpec { kinds: vec!["work".to_owned()], ..WorkerSpec::default() },
        now_ms: START as i64,
    };
    assert_eq!(bare.orch(join), OrchOutcome::Done);
    assert_eq!(bare.request(Op::CloseSession), Outcome::Closed);
    let workers =
        |bare: &BareLedger| bare.ledger.with_orchestrator(|state| state.workers().count());
    assert_eq!(workers(&bare), 1);
    let mut restore = Restore::new();
    bare.ledger.snapshot(&mut |piece| restore.push(piece)).unwrap();
    let mut restored = BareLedger { ledger: restore.finish().unwrap(), worker: node, ..bare };
    bare.worker = node;
    for replica in [&mut bare, &mut restored] {
        replica.orch(OrchOp::Time { now_ms: START as i64 });
        // Advance past the original expiry time of the closed session.
        replica.now += 1_500;
        replica.orch(OrchOp::Reset { schedule: None });
    }
    assert_eq!((workers(&bare), workers(&restored)), (1, 1));
    assert_eq!(bare.ledger.state_hash().unwrap(), restored.ledger.state_hash().unwrap());
}

// G1: cluster time steps back to before a node's join time.
#[test]
fn future_join_time_is_rewound_with_cluster_time() {
    let (mut bare, start) = (BareLedger::new(), START as i64);
    let first = bare.worker;
    bare.orch(OrchOp::Time { now_ms: start + HOUR_MS });
    let open = Op::OpenSession { secret: 2, name: "b".to_owned(), ttl_ms: 3_600_000 };
    let Outcome::Session { id, .. } = bare.request(open) else { panic!("no session") };
    bare.worker = id;
    let (kinds, now_ms) = (vec!["work".to_owned()], start + HOUR_MS);
    bare.orch(OrchOp::Join { spec: WorkerSpec { kinds, ..WorkerSpec::default() }, now_ms });
    bare.worker = first;
    bare.orch(OrchOp::Time { now_ms: start + 5_000 });
    let since: Vec<i64> =
        bare.ledger.with_orchestrator(|state| state.workers().map(|w| w.since_ms).collect());
    assert_eq!(since, [start, start + 5_000]);
}

fn generated(has_joined_before: bool) -> WorkerSpec {
    WorkerSpec { has_generated_name: true, has_joined_before, ..WorkerSpec::default() }
}

/// Lets the client `g` run ticks an hour early and lose its session. Then corrects the time.
fn forget_after_early_ticks(count: i64) -> BareLedger {
    let (mut bare, start) = (BareLedger::per_node(), START as i64);
    let member = bare.worker;
    bare.join("g", generated(false), start);
    for n in 0..count {
        assert!(bare.try_run(start + HOUR_MS + n * 1_000));
    }
    assert_eq!(bare.request(Op::CloseSession), Outcome::Closed);
    bare.worker = member;
    bare.orch(OrchOp::Time { now_ms: start + 5_000 });
    assert_eq!(bare.watermarks(), json!({}));
    bare
}

// G1: the ledger has forgotten the watermark of a generated name.
#[test]
fn returning_client_repeats_no_tick_that_it_started_early() {
    let start = START as i64;
    for (count, is_in_history) in [(3, true), (150, false)] {
        let mut bare = forget_after_early_ticks(count);
        let member = bare.worker;
        bare.join("g", generated(true), start + 5_000);
        assert_eq!(bare.try_run(start + 6_000), is_in_history);
        assert_eq!(bare.status()["future_watermarks"] == json!({}), is_in_history);
        bare.define_per_node(false);
        bare.define_per_node(true);
        let client = std::mem::replace(&mut bare.worker, member);
        bare.orch(OrchOp::Time { now_ms: start + HOUR_MS });
        bare.worker = client;
        assert!(!bare.try_run(start + HOUR_MS), "{count}");
    }
}

#[test]
fn early_ticks_of_a_forgotten_client_delay_no_new_client_and_nobody_after_a_reset() {
    let (mut bare, start) = (forget_after_early_ticks(150), START as i64);
    bare.join("new", generated(false), start + 5_000);
    assert!(bare.try_run(start + 6_000));
    bare.orch(OrchOp::Reset { schedule: None });
    bare.join("g", generated(true), start + 5_000);
    assert!(bare.try_run(start + 7_000));
}

// G1: the rewind of one target shortens a history that has evicted the records of another.
#[test]
fn shortened_history_does_not_count_as_complete() {
    let (mut bare, start) = (BareLedger::per_node(), START as i64);
    bare.join("c", WorkerSpec::default(), start);
    assert!(bare.try_run(start + 1_000));
    bare.join("b", WorkerSpec::default(), start);
    for n in 1..=100 {
        assert!(bare.try_run(start + n * 1_000));
    }
    let (now_ms, revision) = (start + HOUR_MS, bare.revision());
    for (target, from_ms) in [("b", start + 100_000), ("c", start + 1_000)] {
        let skip = OrchOp::Skip {
            schedule: "s".to_owned(),
            target: target.to_owned(),
            revision,
            from_ms,
            upto_ms: now_ms,
            count: 3_000,
            reason: SkipReason::Misfire,
            now_ms,
            early_count: None,
        };
        assert_eq!(bare.orch(skip), OrchOutcome::Done);
    }
    bare.orch(OrchOp::Time { now_ms: start + 100_000 });
    assert!(bare.try_run(start + 101_000));
    bare.join("c", WorkerSpec::default(), start + 100_000);
    assert!(!bare.try_run(start + 1_000));
}

// G1: the schedule restarts under the wrong time, after the ticks that it started early.
#[test]
fn schedule_that_was_enabled_again_repeats_no_tick_that_it_started_early() {
    let start = START as i64;
    for (count, is_in_history) in [(3, true), (150, false)] {
        let mut bare = BareLedger::per_node();
        bare.target = "a";
        for n in 0..count {
            assert!(bare.try_run(start + HOUR_MS + n * 1_000));
        }
        bare.define_per_node_at(false, start + 2 * HOUR_MS);
        bare.define_per_node_at(true, start + 2 * HOUR_MS);
        assert!(!bare.try_run(start + 2 * HOUR_MS - 1_000), "it catches up on no earlier tick");
        bare.orch(OrchOp::Time { now_ms: start + 5_000 });
        assert_eq!(bare.try_run(start + 6_000), is_in_history);
        bare.orch(OrchOp::Time { now_ms: start + 2 * HOUR_MS });
        assert!(!bare.try_run(start + HOUR_MS), "{count}");
        assert!(bare.try_run(start + HOUR_MS + count * 1_000), "{count}");
    }
}
