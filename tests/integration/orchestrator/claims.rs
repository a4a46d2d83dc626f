//! The ledger validates every claim when it applies the entry. The planner only avoids needless
//! rejections, and is not trusted.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tenure::base::{SessionId, Token};
use tenure::ledger::schedules::{
    AttemptEnd, Claim, OrchAnswer, OrchFault, OrchOp, Schedule, WindowStatus,
};
use tenure::ledger::{
    ComponentOutcome, Ledger, LogEntry, LogId, Op, Outcome, Params, Request, Stamp,
};

/// 2026-01-01T00:00:00Z.
const START: i64 = 1_767_225_600_000;
const OPEN: WindowStatus = WindowStatus::Open { until_ms: i64::MAX };

struct World {
    ledger: Ledger,
    term: u64,
    boot: u64,
    now: u64,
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
            boot: 1,
            now: 0,
            index: 0,
            workers: Vec::new(),
        };
        for (n, (kind, version)) in [("work", 2), ("work", 1), ("other", 2)].into_iter().enumerate()
        {
            let open =
                Op::OpenSession { nonce: n as u128 + 1, name: format!("n{n}"), ttl_ms: 60_000 };
            let Outcome::Session { id, .. } = world.request(SessionId(0), open) else {
                panic!("no session")
            };
            let join = OrchOp::Join {
                kinds: vec![kind.to_owned()],
                labels: BTreeMap::new(),
                version,
                capacity: 1,
                now_ms: START,
            };
            assert_eq!(
                world.request(id, Op::from(join)),
                Outcome::Component(ComponentOutcome::Schedules(OrchAnswer::Done))
            );
            world.workers.push(id);
        }
        world
    }

    fn request(&mut self, session: SessionId, op: Op) -> Outcome {
        self.index += 1;
        let entry = LogEntry {
            stamp: Stamp { term: self.term, instance: self.boot, ticks_ms: self.now },
            ops: vec![Request { session, seq: 0, op }],
        };
        let (mut outcomes, mut events) = (Vec::new(), Vec::new());
        self.ledger.apply(
            LogId { term: self.term, index: self.index },
            &entry,
            &mut outcomes,
            &mut events,
        );
        outcomes[0]
    }

    fn orch(&mut self, op: OrchOp) -> OrchAnswer {
        match self.request(SessionId(0), Op::from(op)) {
            Outcome::Component(ComponentOutcome::Schedules(answer)) => answer,
            other => panic!("{other:?}"),
        }
    }

    fn put(&mut self, id: &str, fields: Value) -> u64 {
        let mut schedule = json!({"id": id, "scope": "singleton", "every_ms": 1_000, "min_version": 2, "tasks": [{"kind": "work"}]});
        schedule.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        let schedule: Schedule = serde_json::from_value(schedule).unwrap();
        match self.orch(OrchOp::Define {
            schedule: Box::new(schedule),
            expected: None,
            now_ms: START,
        }) {
            OrchAnswer::Written { revision } => revision,
            other => panic!("{other:?}"),
        }
    }

    /// Builds a claim for tick `n`, expecting the watermark at tick `from` (0: no watermark).
    fn claim(&self, id: &str, revision: u64, from: i64, n: i64) -> Claim {
        let (from_ms, tick_ms) =
            (if from == 0 { i64::MIN } else { START + from * 1_000 }, START + n * 1_000);
        let worker = self.workers[0];
        Claim {
            schedule: id.to_owned(),
            target: String::new(),
            revision,
            from_ms,
            tick_ms,
            now_ms: START + 3_600_000,
            view: OPEN,
            worker,
        }
    }

    fn propose(&mut self, claim: Claim) -> OrchAnswer {
        self.orch(OrchOp::Claim(Box::new(claim)))
    }

    fn end(&mut self, answer: OrchAnswer) {
        let OrchAnswer::Claimed { run, token, .. } = answer else { panic!("{answer:?}") };
        let end = OrchOp::Finish {
            run,
            token,
            end: AttemptEnd::Succeeded,
            message: String::new(),
            now_ms: START,
        };
        assert_eq!(self.orch(end), OrchAnswer::Done);
    }
}

#[test]
fn every_obstacle_is_found_in_the_entry_that_claims() {
    let mut world = World::new();
    let revision = world.put("s", json!({}));
    let (off, second) = (world.put("off", json!({"enabled": false})), world.put("t", json!({})));
    let good = world.claim("s", revision, 0, 1);
    let hour = START + 3_600_000;
    for (claim, answer) in [
        (
            Claim { schedule: "none".to_owned(), ..good.clone() },
            OrchAnswer::StaleRevision { current: 0 },
        ),
        (
            Claim { revision: revision + 1, ..good.clone() },
            OrchAnswer::StaleRevision { current: revision },
        ),
        (Claim { tick_ms: hour + 1, ..good.clone() }, OrchAnswer::Invalid(OrchFault::Future)),
        (
            Claim { tick_ms: START, ..good.clone() },
            OrchAnswer::AlreadyClaimed { run: 0, token: Token(0), by: SessionId(0), since_ms: 0 },
        ),
        (Claim { from_ms: START, ..good.clone() }, OrchAnswer::OtherMark { mark_ms: i64::MIN }),
        (
            Claim { view: WindowStatus::Outside { until_ms: 7 }, ..good.clone() },
            OrchAnswer::OutsideWindow { until_ms: 7 },
        ),
        (
            Claim { view: WindowStatus::Blackout { until_ms: 7 }, ..good.clone() },
            OrchAnswer::Blackout { until_ms: 7 },
        ),
        // Old version, missing handler, unknown worker.
        (Claim { worker: world.workers[1], ..good.clone() }, OrchAnswer::NoEligibleNode),
        (Claim { worker: world.workers[2], ..good.clone() }, OrchAnswer::NoEligibleNode),
        (Claim { worker: SessionId(99), ..good.clone() }, OrchAnswer::NoEligibleNode),
    ] {
        assert_eq!(world.propose(claim.clone()), answer, "{claim:?}");
    }
    for schedule in [None, Some("s".to_owned())] {
        world.orch(OrchOp::Pause {
            schedule: schedule.clone(),
            note: String::new(),
            until_ms: hour + 1,
        });
        assert_eq!(world.propose(good.clone()), OrchAnswer::Paused { until_ms: hour + 1 });
        world.orch(OrchOp::Unpause { schedule });
    }
    let claim = world.claim("off", off, 0, 1);
    assert_eq!(world.propose(claim), OrchAnswer::Disabled);

    // A duplicate claim returns the existing run.
    let claimed = world.propose(good.clone());
    let OrchAnswer::Claimed { run, token, attempt: 1, .. } = claimed else { panic!("{claimed:?}") };
    let by = world.workers[0];
    let since_ms = good.now_ms;
    assert_eq!(world.propose(good), OrchAnswer::AlreadyClaimed { run, token, by, since_ms });
    // The worker is at capacity.
    let claim = world.claim("t", second, 0, 1);
    assert_eq!(world.propose(claim.clone()), OrchAnswer::NoEligibleNode);
    // The next tick overlaps the active run.
    let next = world.claim("s", revision, 1, 2);
    assert_eq!(world.propose(next), OrchAnswer::Busy { run, due: false });
    world.end(claimed);
    let claimed = world.propose(claim);
    world.end(claimed);
}

#[test]
fn budgets_are_taken_with_the_claim_and_given_back_with_the_end() {
    let mut world = World::new();
    let revisions: Vec<u64> =
        ["a", "b"].iter().map(|id| world.put(id, json!({"budgets": {"disk": 2}}))).collect();
    let (a, b) = (world.claim("a", revisions[0], 0, 1), world.claim("b", revisions[1], 0, 1));
    let used = |world: &World| {
        world.ledger.orch(|state| state.budgets().get("disk").map(|b| (b.limit, b.used)))
    };
    assert_eq!(world.propose(a.clone()), OrchAnswer::BudgetExhausted);
    for (limit, fits) in [(1, false), (3, true)] {
        world.orch(OrchOp::Budget { name: "disk".to_owned(), limit });
        assert_eq!(used(&world), Some((limit, 0)));
        if !fits {
            assert_eq!(world.propose(a.clone()), OrchAnswer::BudgetExhausted);
        }
    }
    let claimed = world.propose(a);
    assert_eq!(used(&world), Some((3, 2)));
    assert_eq!(world.propose(b.clone()), OrchAnswer::BudgetExhausted);
    // Lowering the limit does not affect active runs.
    world.orch(OrchOp::Budget { name: "disk".to_owned(), limit: 0 });
    assert_eq!(used(&world), Some((0, 2)));
    world.end(claimed);
    assert_eq!(used(&world), None);
    assert_eq!(world.propose(b.clone()), OrchAnswer::BudgetExhausted);
    world.orch(OrchOp::Budget { name: "disk".to_owned(), limit: 2 });
    let claimed = world.propose(b);
    world.end(claimed);
    assert_eq!(used(&world), Some((2, 0)));
}

#[test]
fn as_many_targets_at_once_as_are_allowed() {
    for scope in [
        json!({"each_shard": {"max_parallel": 1}}),
        json!({"each_node": {"max_parallel_percent": 50}}),
    ] {
        let mut world = World::new();
        let revision = world.put("s", json!({"scope": scope}));
        let of = |world: &World, target: &str| Claim {
            target: target.to_owned(),
            ..world.claim("s", revision, 0, 1)
        };
        let (one, two) = (of(&world, "one"), of(&world, "two"));
        let claimed = world.propose(one);
        let OrchAnswer::Claimed { run, .. } = claimed else { panic!("{claimed:?}") };
        assert_eq!(world.propose(two.clone()), OrchAnswer::Busy { run, due: true }, "{scope}");
        world.end(claimed);
        let claimed = world.propose(two);
        world.end(claimed);
        let remove = |expected| OrchOp::Remove { schedule: "s".to_owned(), expected };
        assert_eq!(
            world.orch(remove(Some(revision + 1))),
            OrchAnswer::StaleRevision { current: revision }
        );
        assert_eq!(world.orch(remove(Some(revision))), OrchAnswer::Done);
        assert_eq!(world.orch(remove(Some(revision))), OrchAnswer::StaleRevision { current: 0 });
    }
}

#[test]
fn what_remains_of_a_lease_survives_a_change_of_the_leader() {
    let mut world = World::new();
    let revision = world.put("s", json!({"lease_ms": 15_000, "lost_retries": 1}));
    world.now = 1_000;
    let claim = world.claim("s", revision, 0, 1);
    let claimed = world.propose(claim);
    let OrchAnswer::Claimed { run, token, .. } = claimed else { panic!("{claimed:?}") };
    let holds = |world: &World| world.ledger.orch(|state| state.run(run).unwrap().token == token);
    for now in (2_000..=11_000).step_by(1_000) {
        world.now = now;
        world.request(SessionId(0), Op::Tick);
    }
    // 5 s of the 15 s lease remain after two elections, regardless of their duration and of the new
    // leaders' clocks.
    for (term, boot, ticks) in [(2, 7, 900_000), (3, 8, 50)] {
        (world.term, world.boot, world.now) = (term, boot, ticks);
        world.request(SessionId(0), Op::Tick);
        assert!(holds(&world), "term {term}");
    }
    for (passed, lives) in [(2_000, true), (4_000, true), (4_990, true), (5_010, false)] {
        world.now = 50 + passed;
        world.request(SessionId(0), Op::Tick);
        assert_eq!(holds(&world), lives, "{passed} ms later");
    }
    // The former holder's renewal is rejected and counted.
    assert!(matches!(
        world.orch(OrchOp::Renew { run, token, progress: 0 }),
        OrchAnswer::StaleToken { .. }
    ));
    assert_eq!(
        world.ledger.orch(|state| (state.counts().lost, state.counts().stale_tokens)),
        (1, 1)
    );
}

#[test]
fn a_run_that_hangs_is_met_by_its_next_tick_on_each_node() {
    let mut world = World::new();
    let revision = world.put("s", json!({"scope": {"each_node": {}}, "overlap": "skip"}));
    let on = |mut claim: Claim| {
        claim.target = "n0".to_owned();
        claim
    };
    let first = world.propose(on(world.claim("s", revision, 0, 1)));
    assert!(matches!(first, OrchAnswer::Claimed { .. }), "{first:?}");
    // The run also fills the parallelism limit of 1, but the tick is skipped instead of waiting.
    let met = world.propose(on(world.claim("s", revision, 1, 2)));
    assert!(matches!(met, OrchAnswer::Busy { due: false, .. }), "{met:?}");
}

#[test]
fn a_run_that_never_started_follows_a_corrected_schedule() {
    let mut world = World::new();
    world.put("s", json!({"tasks": [{"kind": "wrok"}]}));
    let asked = OrchOp::Trigger {
        schedule: "s".to_owned(),
        target: String::new(),
        key: String::new(),
        tick_ms: None,
        force: false,
        params: None,
        now_ms: START,
    };
    let OrchAnswer::Triggered { run, .. } = world.orch(asked) else { panic!("no run") };
    let revision = world.put("s", json!({}));
    let (worker, view) = (world.workers[0], OPEN);
    let given = world.orch(OrchOp::Assign { run, revision, worker, now_ms: START, view });
    assert!(matches!(given, OrchAnswer::Claimed { .. }), "{given:?}");
}

#[test]
fn ticks_from_before_a_schedule_was_enabled_are_not_made_up_for() {
    let mut world = World::new();
    world.put("s", json!({"enabled": false}));
    let schedule = json!({"id": "s", "scope": "singleton", "every_ms": 1_000, "min_version": 2, "tasks": [{"kind": "work"}]});
    let schedule = Box::new(serde_json::from_value(schedule).unwrap());
    let enabled = OrchOp::Define { schedule, expected: None, now_ms: START + 10_000 };
    let OrchAnswer::Written { revision } = world.orch(enabled) else { panic!("not written") };
    let old = world.propose(world.claim("s", revision, 0, 10));
    assert!(!matches!(old, OrchAnswer::Claimed { .. }), "{old:?}");
    let next = world.propose(world.claim("s", revision, 0, 11));
    assert!(matches!(next, OrchAnswer::Claimed { .. }), "{next:?}");
}

#[test]
fn a_removed_schedule_leaves_no_run() {
    let mut world = World::new();
    let revision = world.put("s", json!({"overlap": {"buffer": 1}}));
    let first = world.propose(world.claim("s", revision, 0, 1));
    let waits = world.propose(world.claim("s", revision, 1, 2));
    assert!(matches!(waits, OrchAnswer::Busy { .. }), "{waits:?}");
    let OrchAnswer::Claimed { run, .. } = first else { panic!("{first:?}") };
    assert_eq!(
        world.orch(OrchOp::Remove { schedule: "s".to_owned(), expected: None }),
        OrchAnswer::Done
    );
    // The buffered tick would have received the next run ID.
    let cancel = OrchOp::Cancel { run: run + 1, reason: String::new(), now_ms: START };
    assert_eq!(world.orch(cancel), OrchAnswer::NotFound);
}

#[test]
fn a_run_that_is_being_cancelled_does_not_start_again() {
    let mut world = World::new();
    let revision = world.put("s", json!({}));
    let claimed = world.propose(world.claim("s", revision, 0, 1));
    let OrchAnswer::Claimed { run, token, .. } = claimed else { panic!("{claimed:?}") };
    let cancel = OrchOp::Cancel { run, reason: String::new(), now_ms: START };
    assert_eq!(world.orch(cancel.clone()), OrchAnswer::Done);
    let end = AttemptEnd::Postponed { retry_ms: 0 };
    let finish = OrchOp::Finish { run, token, end, message: String::new(), now_ms: START };
    assert_eq!(world.orch(finish), OrchAnswer::Done);
    assert_eq!(world.orch(cancel), OrchAnswer::NotFound, "the run has finished");
}
