//! The ledger validates every claim when it applies the entry. The planner only avoids needless
//! rejections, and is not trusted.

use serde_json::{Value, json};
use tenure::base::SessionId;
use tenure::ledger::schedules::{
    AttemptOutcome, Claim, OrchInvalidReason, OrchOp, OrchOutcome, Schedule, WindowStatus,
    WorkerSpec,
};
use tenure::ledger::{
    ComponentOutcome, Ledger, LogEntry, LogId, Op, Outcome, Params, Request, Stamp,
};

/// 2026-01-01T00:00:00Z.
const START: i64 = 1_767_225_600_000;
const CLAIMED_AT: i64 = START + 3_600_000;
const OPEN: WindowStatus = WindowStatus::Open { until_ms: i64::MAX };

struct World {
    ledger: Ledger,
    term: u64,
    instance: u64,
    now: u64,
    /// The members' wall time.
    unix_ms: i64,
    index: u64,
    workers: Vec<SessionId>,
}

impl World {
    /// Creates three workers of capacity 1: an eligible one, one with an old version, and one
    /// without the handler.
    fn new() -> World {
        let mut world = World {
            ledger: Ledger::new(Params::default()),
            term: 1,
            instance: 1,
            now: 0,
            unix_ms: START,
            index: 0,
            workers: Vec::new(),
        };
        for (n, (kind, version)) in [("work", 2), ("work", 1), ("other", 2)].into_iter().enumerate()
        {
            let open =
                Op::OpenSession { secret: n as u128 + 1, name: format!("n{n}"), ttl_ms: 60_000 };
            let Outcome::Session { id, .. } = world.request(SessionId(0), open) else {
                panic!("no session")
            };
            let join = OrchOp::Join {
                spec: WorkerSpec {
                    kinds: vec![kind.to_owned()],
                    version,
                    capacity: 1,
                    ..WorkerSpec::default()
                },
                now_ms: START,
            };
            assert_eq!(
                world.request(id, Op::from(join)),
                Outcome::Component(ComponentOutcome::Schedules(OrchOutcome::Done))
            );
            world.workers.push(id);
        }
        world
    }

    fn request(&mut self, session: SessionId, op: Op) -> Outcome {
        self.index += 1;
        let entry = LogEntry {
            unix_ms: self.unix_ms as u64,
            stamp: Stamp { term: self.term, instance_id: self.instance, ticks_ms: self.now },
            ops: vec![Request { session, seq: 0, op }],
        };
        let (mut outcomes, mut events) = (Vec::new(), Vec::new());
        self.ledger.apply(
            LogId { term: self.term, index: self.index },
            &entry,
            None,
            &mut outcomes,
            &mut events,
        );
        outcomes[0]
    }

    fn orch(&mut self, op: OrchOp) -> OrchOutcome {
        match self.request(SessionId(0), Op::from(op)) {
            Outcome::Component(ComponentOutcome::Schedules(outcome)) => outcome,
            other => panic!("{other:?}"),
        }
    }

    fn put(&mut self, id: &str, fields: Value) -> u64 {
        let mut schedule = json!({
            "id": id, "scope": "singleton", "every_ms": 1_000, "min_version": 2,
            "tasks": [{"kind": "work"}]
        });
        schedule.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        self.unix_ms = START;
        let schedule: Schedule = serde_json::from_value(schedule).unwrap();
        match self.orch(OrchOp::Define {
            schedule: Box::new(schedule),
            expected: None,
            now_ms: START,
        }) {
            OrchOutcome::Written { revision } => revision,
            other => panic!("{other:?}"),
        }
    }

    /// Builds a claim for tick `n`, expecting the watermark at tick `from` (0: no watermark).
    fn claim(&self, id: &str, revision: u64, from: i64, n: i64) -> Claim {
        let created_ms = self
            .ledger
            .with_orchestrator(|state| state.schedule(id).map_or(START, |s| s.created_ms));
        let (from_ms, tick_ms) =
            (if from == 0 { created_ms } else { START + from * 1_000 }, START + n * 1_000);
        let worker = self.workers[0];
        Claim {
            schedule: id.to_owned(),
            target: String::new(),
            revision,
            from_ms,
            tick_ms,
            now_ms: CLAIMED_AT,
            window: OPEN,
            worker,
        }
    }

    fn propose(&mut self, claim: Claim) -> OrchOutcome {
        self.unix_ms = CLAIMED_AT;
        self.orch(OrchOp::Claim(Box::new(claim)))
    }

    fn finish(&mut self, outcome: OrchOutcome) {
        let OrchOutcome::Claimed { run, token, .. } = outcome else { panic!("{outcome:?}") };
        let end = OrchOp::Finish {
            run,
            token,
            end: AttemptOutcome::Succeeded,
            message: String::new(),
            now_ms: START,
            report: None,
        };
        assert_eq!(self.orch(end), OrchOutcome::Done);
    }
}

#[test]
fn claim_is_validated_at_apply_time() {
    let mut world = World::new();
    let revision = world.put("s", json!({}));
    let (disabled, second) =
        (world.put("off", json!({"enabled": false})), world.put("t", json!({})));
    let valid = world.claim("s", revision, 0, 1);
    let hour = START + 3_600_000;
    for (claim, outcome) in [
        (
            Claim { schedule: "none".to_owned(), ..valid.clone() },
            OrchOutcome::StaleRevision { current: None },
        ),
        (
            Claim { revision: revision + 1, ..valid.clone() },
            OrchOutcome::StaleRevision { current: Some(revision) },
        ),
        (
            Claim { tick_ms: hour + 1, ..valid.clone() },
            OrchOutcome::Invalid(OrchInvalidReason::Future),
        ),
        (Claim { tick_ms: START, ..valid.clone() }, OrchOutcome::ALREADY_PROCESSED),
        (
            Claim { from_ms: START + 1, ..valid.clone() },
            OrchOutcome::WatermarkMismatch { watermark_ms: START },
        ),
        (
            Claim { window: WindowStatus::Outside { until_ms: 7 }, ..valid.clone() },
            OrchOutcome::OutsideWindow { until_ms: 7 },
        ),
        (
            Claim { window: WindowStatus::Blackout { until_ms: 7 }, ..valid.clone() },
            OrchOutcome::Blackout { until_ms: 7 },
        ),
        // Old version, missing handler, unknown worker.
        (Claim { worker: world.workers[1], ..valid.clone() }, OrchOutcome::NoEligibleNode),
        (Claim { worker: world.workers[2], ..valid.clone() }, OrchOutcome::NoEligibleNode),
        (Claim { worker: SessionId(99), ..valid.clone() }, OrchOutcome::NoEligibleNode),
    ] {
        assert_eq!(world.propose(claim.clone()), outcome, "{claim:?}");
    }
    for schedule in [None, Some("s".to_owned())] {
        world.orch(OrchOp::Pause {
            schedule: schedule.clone(),
            note: String::new(),
            until_ms: hour + 1,
        });
        assert_eq!(world.propose(valid.clone()), OrchOutcome::Paused { until_ms: hour + 1 });
        world.orch(OrchOp::Unpause { schedule });
    }
    let claim = world.claim("off", disabled, 0, 1);
    assert_eq!(world.propose(claim), OrchOutcome::Disabled);

    // A duplicate claim returns the existing run.
    let claimed = world.propose(valid.clone());
    let OrchOutcome::Claimed { run, token, attempt: 1, .. } = claimed else {
        panic!("{claimed:?}")
    };
    let (run, token) = (Some(run), Some(token));
    let (by, since_ms) = (Some(world.workers[0]), Some(valid.now_ms));
    assert_eq!(world.propose(valid), OrchOutcome::AlreadyClaimed { run, token, by, since_ms });
    // The worker is at capacity.
    let claim = world.claim("t", second, 0, 1);
    assert_eq!(world.propose(claim.clone()), OrchOutcome::NoEligibleNode);
    // The next tick overlaps the active run.
    let next = world.claim("s", revision, 1, 2);
    assert_eq!(world.propose(next), OrchOutcome::Busy { run, due: false });
    world.finish(claimed);
    let claimed = world.propose(claim);
    world.finish(claimed);
}

#[test]
fn budget_is_acquired_on_claim_and_released_on_finish() {
    let mut world = World::new();
    let revisions: Vec<u64> =
        ["a", "b"].iter().map(|id| world.put(id, json!({"budgets": {"disk": 2}}))).collect();
    let (a, b) = (world.claim("a", revisions[0], 0, 1), world.claim("b", revisions[1], 0, 1));
    let used = |world: &World| {
        world
            .ledger
            .with_orchestrator(|state| state.budgets().get("disk").map(|b| (b.limit, b.used)))
    };
    assert_eq!(world.propose(a.clone()), OrchOutcome::BudgetExhausted);
    for (limit, fits) in [(1, false), (3, true)] {
        world.orch(OrchOp::Budget { name: "disk".to_owned(), limit });
        assert_eq!(used(&world), Some((limit, 0)));
        if !fits {
            assert_eq!(world.propose(a.clone()), OrchOutcome::BudgetExhausted);
        }
    }
    let claimed = world.propose(a);
    assert_eq!(used(&world), Some((3, 2)));
    assert_eq!(world.propose(b.clone()), OrchOutcome::BudgetExhausted);
    // Lowering the limit does not affect active runs.
    world.orch(OrchOp::Budget { name: "disk".to_owned(), limit: 0 });
    assert_eq!(used(&world), Some((0, 2)));
    world.finish(claimed);
    assert_eq!(used(&world), None);
    assert_eq!(world.propose(b.clone()), OrchOutcome::BudgetExhausted);
    world.orch(OrchOp::Budget { name: "disk".to_owned(), limit: 2 });
    let claimed = world.propose(b);
    world.finish(claimed);
    assert_eq!(used(&world), Some((2, 0)));
}

#[test]
fn max_parallel_limits_concurrent_targets() {
    for scope in [
        json!({"each_target": {"max_parallel": 1}}),
        json!({"each_node": {"max_parallel_percent": 50}}),
    ] {
        let mut world = World::new();
        let revision = world.put("s", json!({"scope": scope}));
        let claim_for = |world: &World, target: &str| Claim {
            target: target.to_owned(),
            ..world.claim("s", revision, 0, 1)
        };
        let (one, two) = (claim_for(&world, "n0"), claim_for(&world, "n1"));
        let claimed = world.propose(one);
        let OrchOutcome::Claimed { run, .. } = claimed else { panic!("{claimed:?}") };
        assert_eq!(
            world.propose(two.clone()),
            OrchOutcome::Busy { run: Some(run), due: true },
            "{scope}"
        );
        world.finish(claimed);
        let claimed = world.propose(two);
        world.finish(claimed);
        let remove = |expected| OrchOp::Remove { schedule: "s".to_owned(), expected };
        assert_eq!(
            world.orch(remove(Some(revision + 1))),
            OrchOutcome::StaleRevision { current: Some(revision) }
        );
        assert_eq!(world.orch(remove(Some(revision))), OrchOutcome::Done);
        assert_eq!(
            world.orch(remove(Some(revision))),
            OrchOutcome::StaleRevision { current: None }
        );
    }
}

#[test]
fn remaining_lease_survives_a_leader_change() {
    let mut world = World::new();
    let revision = world.put("s", json!({"lease_ms": 15_000, "lost_retries": 1}));
    world.now = 1_000;
    let claim = world.claim("s", revision, 0, 1);
    let claimed = world.propose(claim);
    let OrchOutcome::Claimed { run, token, .. } = claimed else { panic!("{claimed:?}") };
    world.orch(OrchOp::Renew { run, token, progress: 0, has_started: true, report: None });
    let holds = |world: &World| {
        world.ledger.with_orchestrator(|state| state.run(run).unwrap().token == Some(token))
    };
    for now in (2_000..=11_000).step_by(1_000) {
        world.now = now;
        world.request(SessionId(0), Op::Tick);
    }
    // 5 s of the 15 s lease remain after two elections, regardless of their duration and of the new
    // leaders' clocks.
    for (term, instance, ticks) in [(2, 7, 900_000), (3, 8, 50)] {
        (world.term, world.instance, world.now) = (term, instance, ticks);
        world.request(SessionId(0), Op::Tick);
        assert!(holds(&world), "term {term}");
    }
    for (elapsed_ms, is_held) in [(2_000, true), (4_000, true), (4_990, true), (5_010, false)] {
        world.now = 50 + elapsed_ms;
        world.request(SessionId(0), Op::Tick);
        assert_eq!(holds(&world), is_held, "{elapsed_ms} ms later");
    }
    // The former holder's renewal is rejected and counted.
    assert!(matches!(
        world.orch(OrchOp::Renew { run, token, progress: 0, has_started: true, report: None }),
        OrchOutcome::StaleToken { .. }
    ));
    assert_eq!(
        world.ledger.with_orchestrator(|state| (state.counts().lost, state.counts().stale_tokens)),
        (1, 1)
    );
}

#[test]
fn overlap_policy_applies_to_a_hung_per_node_run() {
    let mut world = World::new();
    let revision = world.put("s", json!({"scope": {"each_node": {}}, "overlap": "skip"}));
    let on_node = |mut claim: Claim| {
        claim.target = "n0".to_owned();
        claim
    };
    let first = world.propose(on_node(world.claim("s", revision, 0, 1)));
    assert!(matches!(first, OrchOutcome::Claimed { .. }), "{first:?}");
    // The run also fills the parallelism limit of 1, but the tick is skipped instead of waiting.
    let overlapping = world.propose(on_node(world.claim("s", revision, 1, 2)));
    assert!(matches!(overlapping, OrchOutcome::Busy { due: false, .. }), "{overlapping:?}");
}

#[test]
fn pending_run_uses_the_updated_schedule() {
    let mut world = World::new();
    world.put("s", json!({"tasks": [{"kind": "wrok"}]}));
    let trigger = OrchOp::Trigger {
        schedule: "s".to_owned(),
        target: String::new(),
        key: String::new(),
        tick_ms: None,
        force: false,
        params: None,
        now_ms: START,
    };
    let OrchOutcome::Triggered { run, .. } = world.orch(trigger) else { panic!("no run") };
    let revision = world.put("s", json!({}));
    let (worker, view) = (world.workers[0], OPEN);
    let assigned =
        world.orch(OrchOp::Assign { run, revision, worker, now_ms: START, window: view });
    assert!(matches!(assigned, OrchOutcome::Claimed { .. }), "{assigned:?}");
}

#[test]
fn ticks_before_a_schedule_was_enabled_never_run() {
    let mut world = World::new();
    let expected = Some(world.put("s", json!({"enabled": false})));
    let schedule = json!({
        "id": "s", "scope": "singleton", "every_ms": 1_000, "min_version": 2,
        "tasks": [{"kind": "work"}]
    });
    let schedule = Box::new(serde_json::from_value(schedule).unwrap());
    world.unix_ms = START + 10_000;
    let enabled = OrchOp::Define { schedule, expected, now_ms: world.unix_ms };
    let OrchOutcome::Written { revision } = world.orch(enabled) else { panic!("not written") };
    let old = world.propose(world.claim("s", revision, 0, 10));
    assert!(!matches!(old, OrchOutcome::Claimed { .. }), "{old:?}");
    let next = world.propose(world.claim("s", revision, 0, 11));
    assert!(matches!(next, OrchOutcome::Claimed { .. }), "{next:?}");
}

#[test]
fn removing_a_schedule_drops_its_buffered_ticks() {
    let mut world = World::new();
    let revision = world.put("s", json!({"overlap": {"buffer": 1}}));
    let first = world.propose(world.claim("s", revision, 0, 1));
    let buffered = world.propose(world.claim("s", revision, 1, 2));
    assert!(matches!(buffered, OrchOutcome::Busy { .. }), "{buffered:?}");
    let OrchOutcome::Claimed { run, .. } = first else { panic!("{first:?}") };
    assert_eq!(
        world.orch(OrchOp::Remove { schedule: "s".to_owned(), expected: None }),
        OrchOutcome::Done
    );
    // The buffered tick would have received the next run ID.
    let cancel = OrchOp::Cancel { run: run + 1, reason: String::new(), now_ms: START };
    assert_eq!(world.orch(cancel), OrchOutcome::NotFound);
}

#[test]
fn cancelling_run_is_not_restarted() {
    let mut world = World::new();
    let revision = world.put("s", json!({}));
    let claimed = world.propose(world.claim("s", revision, 0, 1));
    let OrchOutcome::Claimed { run, token, .. } = claimed else { panic!("{claimed:?}") };
    let cancel = OrchOp::Cancel { run, reason: String::new(), now_ms: START };
    assert_eq!(world.orch(cancel.clone()), OrchOutcome::Done);
    let end = AttemptOutcome::Postponed { retry_ms: 0 };
    let finish =
        OrchOp::Finish { run, token, end, message: String::new(), now_ms: START, report: None };
    assert_eq!(world.orch(finish), OrchOutcome::Done);
    assert_eq!(world.orch(cancel), OrchOutcome::NotFound, "the run has finished");
}

#[test]
fn late_copy_of_a_checkpoint_does_not_replace_a_newer_one() {
    let mut world = World::new();
    let revision = world.put("s", json!({}));
    let claimed = world.propose(world.claim("s", revision, 0, 1));
    let OrchOutcome::Claimed { run, token, .. } = claimed else { panic!("{claimed:?}") };
    for number in [0, 1, 0] {
        let checkpoint =
            OrchOp::Checkpoint { run, token, task: 0, data: vec![number as u8], number };
        assert_eq!(world.orch(checkpoint), OrchOutcome::Done);
    }
    let tasks = world.ledger.with_orchestrator(|state| state.run(run).unwrap().tasks.clone());
    assert_eq!(tasks[0].checkpoint, [1]);
}
