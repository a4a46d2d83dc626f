//! Tests of the limits on workers and catalog batches, of the backlog, and of the invariants.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::*;
use crate::base::{SessionId, Token};
use crate::ledger::catalog::{CatalogOp, CatalogOutcome, CatalogRejection, CatalogStep};
use crate::ledger::testing::bounds_probe::{schedule, trigger};
use crate::ledger::{
    AclOp, Caller, ClientOp, ComponentOp, ComponentOutcome, Ledger, LogEntry, LogId, Op, Outcome,
    Params, Request, Restore, Stamp,
};

const NOW_MS: i64 = 1_800_000_000_000;
const OPEN: WindowStatus = WindowStatus::Open { until_ms: i64::MAX };
const EACH_NODE: RunScope =
    RunScope::EachNode { max_parallel: 0, max_parallel_percent: 0, halt_after_failures: 0 };

struct Fixture {
    ledger: Ledger,
    sessions: u128,
}

fn apply_to(ledger: &mut Ledger, session: SessionId, op: Op) -> Outcome {
    let at = LogId { term: 1, index: ledger.applied().index + 1 };
    let stamp = Stamp { term: 1, instance_id: 1, ticks_ms: 1 };
    let ops = vec![Request { session, seq: 0, op }];
    let mut outcomes = Vec::new();
    let entry = LogEntry { unix_ms: NOW_MS as u64, stamp, ops };
    ledger.apply(at, &entry, None, &mut outcomes, &mut Vec::new());
    outcomes[0]
}

impl Fixture {
    fn new() -> Fixture {
        Fixture { ledger: Ledger::new(Params::default()), sessions: 0 }
    }

    fn apply(&mut self, op: impl Into<Op>) -> Outcome {
        apply_to(&mut self.ledger, SessionId(0), op.into())
    }

    fn execute(&mut self, session: SessionId, op: impl Into<Op>) -> OrchOutcome {
        match apply_to(&mut self.ledger, session, op.into()) {
            Outcome::Component(ComponentOutcome::Schedules(outcome)) => outcome,
            other => panic!("{other:?}"),
        }
    }

    fn define(&mut self, schedule: Schedule) {
        self.apply(OrchOp::Define { schedule: Box::new(schedule), expected: None, now_ms: NOW_MS });
    }

    /// Registers a new session as a worker of a client without a certificate, or of a member.
    fn join(&mut self, name: &str, is_client: bool, spec: WorkerSpec) -> (SessionId, OrchOutcome) {
        self.sessions += 1;
        let open = Op::OpenSession { secret: self.sessions, name: name.into(), ttl_ms: 60_000 };
        let Outcome::Session { id, .. } = self.apply(open) else { panic!() };
        let op = ComponentOp::Schedules(OrchOp::Join { spec, now_ms: NOW_MS });
        let caller = Caller { name: None, quota_percent: 100, ddl_prefixes: Vec::new() };
        let op = if is_client {
            Op::Client(Box::new(ClientOp { caller, op }))
        } else {
            Op::Component(op)
        };
        (id, self.execute(id, op))
    }

    fn has_backlog(&self) -> bool {
        self.ledger.with_orchestrator(|state| !state.backlog.is_empty())
    }

    /// Works off the backlog. After each entry, a member that was restored just before agrees.
    fn work_off_backlog(&mut self) {
        assert!(self.has_backlog());
        for _ in 0..1_000 {
            // A state with a backlog is usually too large to check itself.
            self.ledger.with_orchestrator(OrchestratorState::check_invariants);
            let mut restore = Restore::new();
            self.ledger.snapshot(&mut |part| restore.push(part)).unwrap();
            let mut restored = restore.finish().unwrap();
            apply_to(&mut restored, SessionId(0), Op::Tick);
            self.apply(Op::Tick);
            assert_eq!(restored.state_hash().unwrap(), self.ledger.state_hash().unwrap());
            if !self.has_backlog() {
                return;
            }
        }
        panic!("the backlog does not end");
    }
}

fn spec() -> WorkerSpec {
    WorkerSpec { kinds: vec![schedule("s").tasks[0].kind.clone()], ..WorkerSpec::default() }
}

fn commit(fixture: &mut Fixture, id: u128, steps: Vec<CatalogStep>) -> CatalogOutcome {
    match fixture.apply(CatalogOp::Commit { id, steps, seed: 1 }) {
        Outcome::Component(ComponentOutcome::Catalog(outcome)) => outcome,
        other => panic!("{other:?}"),
    }
}

#[test]
fn clients_leave_workers_to_the_members() {
    let mut fixture = Fixture::new();
    let mut join = |is_client| fixture.join("w", is_client, spec()).1 == OrchOutcome::Done;
    assert_eq!((0..WORKERS_MAX).take_while(|_| join(true)).count(), WORKERS_MAX - 32);
    assert_eq!((0..WORKERS_MAX).take_while(|_| join(false)).count(), 32);
}

#[test]
fn departed_worker_frees_its_bytes() {
    let mut fixture = Fixture::new();
    let fat = WorkerSpec { kinds: (0..1_024).map(|n| format!("{n:x>128}")).collect(), ..spec() };
    let joins = Vec::from_iter((0..26).map(|_| fixture.join("w", true, fat.clone())));
    assert_eq!(joins[24].1, OrchOutcome::Done);
    assert_eq!(joins[25].1, OrchOutcome::Limit { max: WORKER_BYTES_MAX });
    apply_to(&mut fixture.ledger, joins[0].0, Op::CloseSession);
    assert_eq!(fixture.join("w", true, fat).1, OrchOutcome::Done);
}

#[test]
fn catalog_removes_one_large_schedule_at_a_time() {
    let mut fixture = Fixture::new();
    for id in ["a", "b"] {
        fixture.define(schedule(id));
    }
    (0..ACTIVE_MAX).for_each(|_| _ = fixture.apply(trigger("a", "", "", None)));
    let drop = |id| CatalogStep::drop_schedule(id, false);
    let outcome = format!("{:?}", commit(&mut fixture, 1, vec![drop("b"), drop("a")]));
    assert!(outcome.contains(&format!("{:?}", CatalogRejection::SchedulesTooLarge)), "{outcome}");
    (400..=ACTIVE_MAX).for_each(|run| {
        fixture.apply(OrchOp::Cancel { run, reason: String::new(), now_ms: NOW_MS });
    });
    commit(&mut fixture, 2, vec![drop("b"), drop("a")]);
    fixture.work_off_backlog();
    assert!(fixture.ledger.with_orchestrator(|state| state.runs.is_empty()));
}

#[test]
fn new_acl_applies_to_an_assignment_at_once() {
    let mut fixture = Fixture::new();
    fixture.define(schedule("s"));
    fixture.apply(trigger("s", "", "", None));
    let workers = Vec::from_iter((0..600).map(|n| fixture.join(&format!("w{n}"), true, spec()).0));
    fixture.apply(AclOp::Set("* other* schedule\nroot * admin".into()));
    let worker = workers.into_iter().max().unwrap();
    let assign = OrchOp::Assign { run: 1, revision: 1, worker, now_ms: NOW_MS, window: OPEN };
    assert_eq!(fixture.execute(SessionId(0), assign), OrchOutcome::NoEligibleNode);
    fixture.work_off_backlog();
    assert!(fixture.ledger.with_orchestrator(|state| state.workers().all(|w| !w.may_run("s"))));
}

#[test]
fn departed_node_is_forgotten_by_every_schedule() {
    let mut fixture = Fixture::new();
    let (worker, _) = fixture.join("w", true, WorkerSpec { has_generated_name: true, ..spec() });
    for id in (0..500).map(|n| format!("s{n}")) {
        fixture.define(Schedule { scope: Some(EACH_NODE), ..schedule(&id) });
        fixture.apply(trigger(&id, "w", "", None));
    }
    apply_to(&mut fixture.ledger, worker, Op::CloseSession);
    fixture.work_off_backlog();
    let counts =
        fixture.ledger.with_orchestrator(|state| (state.runs.len(), state.counts.cancelled));
    assert_eq!(counts, (0, 500));
}

// The reset would lower the watermark below that tick, which would then start again.
#[test]
fn no_tick_starts_before_a_reset_has_reached_its_schedule() {
    let mut fixture = Fixture::new();
    let (worker, _) = fixture.join("w", false, spec());
    fixture.define(schedule("z"));
    (0..2_000).for_each(|n| fixture.define(schedule(&format!("s{n}"))));
    let (from_ms, tick_ms) = (NOW_MS, NOW_MS + 1_000);
    let claim = OrchOp::Claim(Box::new(Claim {
        schedule: "z".into(),
        target: String::new(),
        revision: 1,
        from_ms,
        tick_ms,
        now_ms: tick_ms,
        window: OPEN,
        worker,
    }));
    fixture.apply(OrchOp::Reset { schedule: None });
    let outcome = fixture.execute(SessionId(0), claim.clone());
    assert_eq!(outcome, OrchOutcome::Busy { run: None, due: true });
    fixture.work_off_backlog();
    assert!(matches!(fixture.execute(SessionId(0), claim), OrchOutcome::Claimed { .. }));
}

#[test]
fn driver_reads_only_the_runs_that_can_be_next() {
    let mut fixture = Fixture::new();
    let (worker, _) = fixture.join("w", false, spec());
    fixture.define(Schedule { overlap: OverlapPolicy::Allow(2), ..schedule("s") });
    for number in 1..=50 {
        let op = OrchOp::Trigger {
            schedule: "s".into(),
            target: String::new(),
            key: format!("key{number}"),
            tick_ms: None,
            force: number == 40,
            params: None,
            now_ms: NOW_MS,
        };
        fixture.apply(op.clone());
        let repeated = fixture.execute(SessionId(0), op);
        assert_eq!(repeated, OrchOutcome::Triggered { run: number, existed: true });
    }
    let mut assign = |run| {
        let op = OrchOp::Assign { run, revision: 1, worker, now_ms: NOW_MS, window: OPEN };
        let OrchOutcome::Claimed { token, .. } = fixture.execute(SessionId(0), op) else {
            panic!()
        };
        token
    };
    let (token, _) = (assign(1), assign(30));
    let end = AttemptOutcome::Postponed { retry_ms: 10_000 };
    let postpone =
        OrchOp::Finish { run: 1, token, end, message: String::new(), now_ms: NOW_MS, report: None };
    assert_eq!(fixture.execute(worker, postpone), OrchOutcome::Done);
    let clock_ms = fixture.ledger.clock_ms();
    let read =
        |state: &OrchestratorState| state.changes_after(ChangeCursor::default(), &[], clock_ms);
    let changes = fixture.ledger.with_orchestrator(read);
    // Run 1 is delayed, run 30 is assigned, and only run 40 may start outside a window.
    assert_eq!(
        Vec::from_iter(changes.schedules[0].runs.iter().map(|run| run.id)),
        [1, 2, 3, 30, 40]
    );
}

/// Returns a copy of a state in which run 1 has finished, run 2 is assigned and run 3 is waiting.
fn state_with_runs() -> OrchestratorState {
    let mut fixture = Fixture::new();
    let (worker, _) = fixture.join("w", false, spec());
    fixture.apply(OrchOp::Budget { name: "disk".into(), limit: 2 });
    fixture.define(Schedule { budgets: [("disk".into(), 1)].into(), ..schedule("s") });
    (0..3).for_each(|_| _ = fixture.apply(trigger("s", "", "", None)));
    fixture.apply(OrchOp::Cancel { run: 1, reason: String::new(), now_ms: NOW_MS });
    let assign = OrchOp::Assign { run: 2, revision: 1, worker, now_ms: NOW_MS, window: OPEN };
    assert!(matches!(fixture.execute(SessionId(0), assign), OrchOutcome::Claimed { .. }));
    let mut copy = OrchestratorState::default();
    let mut load = |part| {
        copy.read_part(part);
        Ok(())
    };
    fixture.ledger.with_orchestrator(|state| state.write_parts(&mut load)).unwrap();
    copy
}

#[test]
fn check_names_the_violated_invariant() {
    fn entry(state: &mut OrchestratorState) -> &mut ScheduleEntry {
        state.schedules.get_mut("s").unwrap()
    }
    fn run(state: &mut OrchestratorState, id: u64) -> &mut Run {
        state.runs.get_mut(&id).unwrap()
    }
    type Corruption = fn(&mut OrchestratorState);
    let cases: &[(Corruption, &str)] = &[
        (|s| run(s, 2).until += 1, "`leases`"),
        (|s| run(s, 2).token = Some(Token(99)), "`assignments`"),
        (|s| s.finished.clear(), "`finished`"),
        (|s| s.changes.clear(), "`changes`"),
        (|s| s.nodes.clear(), "`nodes`"),
        (|s| run(s, 3).force ^= true, "`run_index`"),
        (|s| _ = s.stopping.insert("s".into(), [2].into()), "`stopping`"),
        (|s| _ = s.listing_requests.insert((SessionId(1), "s".into())), "`listing_requests`"),
        (|s| s.definition_bytes += 1, "`definition_bytes`"),
        (|s| s.worker_bytes += 1, "`worker_bytes`"),
        (|s| s.budgets.values_mut().for_each(|budget| budget.used = 0), "counts its units"),
        (|s| s.budgets.clear(), "a budget exists"),
        (|s| s.workers.values_mut().for_each(|worker| worker.running = 0), "counts its attempts"),
        (|s| s.first_seen.clear(), "join time"),
        (|s| _ = s.runs.remove(&3), "an active run exists"),
        (|s| _ = entry(s).active.remove(&2), "knows its assigned runs"),
        (|s| entry(s).buffer.push_back(("idle".into(), NOW_MS)), "a buffered tick"),
        (|s| entry(s).history[0].run = Some(3), "a finished run is not active"),
        (|s| entry(s).definition = schedule("s").into(), "updates an outdated run"),
        (|s| run(s, 3).withdraw("why"), "ends a cancelled run"),
        (|s| run(s, 3).state = RunState::Running, "agrees with its assignment"),
        (|s| run(s, 3).key = Some(String::new()), "stores for `None`"),
        (|s| _ = s.backlog.runs.insert(2), "only waiting runs"),
        (|s| _ = s.early.insert("gone".into(), [].into()), "early ticks"),
        (|s| s.common_version = s.version + 1, "in the past"),
    ];
    state_with_runs().check_invariants();
    for (corrupt, invariant) in cases {
        let mut state = state_with_runs();
        corrupt(&mut state);
        let panic = catch_unwind(AssertUnwindSafe(|| state.check_invariants())).unwrap_err();
        let message = panic.downcast_ref::<String>().unwrap();
        assert!(message.lines().next().unwrap().contains(invariant), "{invariant}: {message}");
    }
}
