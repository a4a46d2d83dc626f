//! Hostile states of schedules, workers and runs.

use std::time::Duration;

use super::{Case, repeat};
use crate::base::{SessionId, Token};
use crate::ledger::catalog::{CatalogOp, CatalogStep};
use crate::ledger::schedules::*;
use crate::ledger::{
    AclOp, ComponentOutcome, ComponentResult, KINDS_MAX, LABELS_MAX, LogEntry, LogId, Op, Outcome,
    QueryResult, Stamp,
};
use crate::load::schedules::*;
use crate::load::{self, Client, Scale, TTL_MS, request};
use crate::member::Member;

pub const CASES: &[Case] = &[
    ("schedules::full_tables", full_tables),
    ("schedules::one_read", one_read),
    ("schedules::backlog", backlog),
    ("schedules::fat_workers", fat_workers),
    ("schedules::acl_change", acl_change),
    ("schedules::almost_eligible_workers", almost_eligible_workers),
    ("schedules::task_graphs", task_graphs),
    ("schedules::calendars", calendars),
    ("schedules::catalog_batches", catalog_batches),
    ("schedules::departed_lister", departed_lister),
    ("schedules::ordinary_runs", ordinary_runs),
];

const OPEN: WindowStatus = WindowStatus::Open { until_ms: i64::MAX };
const OVERDUE: Duration = Duration::from_secs(200);

fn ask(member: &mut Member, question: OrchQuery) -> OrchQueryResult {
    match member.query(&query(question)).unwrap() {
        QueryResult::Component(ComponentResult::Schedules(result)) => result,
        other => panic!("{other:?}"),
    }
}

/// Reads one schedule in every way, and all pages of the status and of the driver's changes.
fn read_all(member: &mut Member, id: &str) {
    queries(id).iter().for_each(|query| drop(member.query(query).unwrap()));
    let mut next = Some(StatusCursor::Start);
    while let Some(from) = next {
        let OrchQueryResult::Status(page) = ask(member, OrchQuery::Status(from)) else { panic!() };
        next = page.next;
    }
    let mut cursor = None;
    while cursor.is_none_or(ChangeCursor::has_more) {
        let changes = ask(member, OrchQuery::Changes(cursor.unwrap_or_default(), None));
        let OrchQueryResult::Changes(page) = changes else { panic!() };
        cursor = Some(page.cursor);
    }
}

/// Without a driver, the health of a schedule is not evaluated any further.
fn drive(member: &mut Member, session: SessionId) {
    let key = crate::base::Key::new(DRIVER_KEY).unwrap();
    let spec = crate::ledger::Spec { ttl_ms: TTL_MS, ..Default::default() };
    member.apply(session, Op::Acquire { key, spec, wait_ms: None, req: 1 });
}

/// Assigns the first `count` runs, and returns those that have started.
fn assign(
    member: &mut Member,
    id: &str,
    count: usize,
    worker: impl Fn(usize) -> SessionId,
) -> Vec<(u64, Token)> {
    let entry = member.ledger.with_orchestrator(|state| state.schedule(id).cloned()).unwrap();
    let assign = |(n, run): (usize, &u64)| {
        let (revision, worker) = (entry.revision, worker(n));
        anonymous(OrchOp::Assign { run: *run, revision, worker, now_ms: 0, window: OPEN })
    };
    let outcomes = member.run(entry.active.iter().take(count).enumerate().map(assign).collect());
    let attempts = Vec::from_iter(outcomes.into_iter().filter_map(|outcome| match outcome {
        Ok(Outcome::Component(ComponentOutcome::Schedules(OrchOutcome::Claimed {
            run,
            token,
            ..
        }))) => Some((run, token)),
        _ => None,
    }));
    assert!(!attempts.is_empty());
    attempts
}

fn finish((run, token): (u64, Token), end: AttemptOutcome) -> OrchOp {
    OrchOp::Finish { run, token, end, message: "m".repeat(MESSAGE_MAX), now_ms: 0, report: None }
}

fn remove(member: &mut Member, id: &str) {
    run_all(member, [OrchOp::Remove { schedule: id.into(), expected: None }]);
    member.advance(Duration::ZERO);
}

fn list(member: &mut Member, id: &str, worker: SessionId) {
    run_all(member, [OrchOp::RequestTargets { schedule: id.into() }]);
    member.apply(worker, listing(id, Scale(100)).into());
}

/// Lets cluster time step back by years, which rewinds every watermark.
fn step_back(member: &mut Member) {
    member.step("step back", |ledger| {
        let stamp = Stamp { term: 1, instance_id: 1, ticks_ms: ledger.clock_ms() };
        let ops = vec![anonymous(OrchOp::Unpause { schedule: None })];
        let at = LogId { term: 1, index: ledger.applied().index + 1 };
        let entry = LogEntry { stamp, unix_ms: 1_700_000_000_000, ops };
        ledger.apply(at, &entry, None, &mut Vec::new(), &mut Vec::new());
    });
    member.advance(Duration::ZERO);
}

fn fat_spec() -> WorkerSpec {
    let long = |n| format!("{n:x>128}");
    let labels = (0..LABELS_MAX).map(|n| (long(n), long(n))).collect();
    WorkerSpec { kinds: (0..KINDS_MAX).map(long).collect(), labels, ..WorkerSpec::default() }
}

fn windows() -> Vec<TimeWindow> {
    let window = |n| TimeWindow { from_min: 20 * n + 1, to_min: 20 * n, days: 0x7f };
    (0..WINDOWS_MAX as u16).map(window).collect()
}

fn full_tables(member: &mut Member) {
    let attack = load::schedules::fill(member, Scale(100));
    repeat(member, &attack);
    let driver = member.open("driver", 1);
    drive(member, driver);
    member.advance(OVERDUE);
    read_all(member, "job/big");
    remove(member, "job/big");
    member.advance(Duration::from_millis(TTL_MS.into()));
}

/// Waiting runs whose task has no handler, beside a worker with many handlers.
fn one_read(member: &mut Member) {
    add_workers(member, 1, |n| (node(n), fat_spec()));
    let mut job = schedule("job", RunScope::Singleton, 1);
    job.tasks[0].kind = "y".repeat(NAME_MAX);
    run_all(member, [define(job)]);
    run_all(member, (0..ACTIVE_MAX).map(|n| trigger("job", "", &format!("{n:x>128}"))));
    read_all(member, "job");
}

/// A failed and an overdue run for each target, of which four run at a time.
fn backlog(member: &mut Member) {
    let workers = add_workers(member, WORKERS, |n| (node(n), spec()));
    drive(member, workers[0]);
    let job = |scope| Schedule { every_ms: 1_000, ..schedule("job", scope, 1) };
    let runs = || (0..TARGET_RECORDS_MAX).map(|n| trigger("job", &target(n), ""));
    run_all(member, [define(job(RunScope::EachTarget { max_parallel: 0 }))]);
    list(member, "job", workers[0]);
    run_all(member, runs());
    let attempts = assign(member, "job", usize::MAX, |n| workers[n % WORKERS]);
    run_all(member, attempts.into_iter().map(|attempt| finish(attempt, AttemptOutcome::Failed)));
    member.advance(OVERDUE);
    read_all(member, "job");
    let entry = member.ledger.with_orchestrator(|state| state.schedule("job").cloned()).unwrap();
    let skip = |n| OrchOp::Skip {
        schedule: "job".into(),
        target: target(n),
        revision: entry.revision,
        from_ms: entry.created_ms,
        upto_ms: entry.created_ms + 1_000 + n as i64,
        count: 1,
        reason: SkipReason::Overlap,
        now_ms: 0,
        early_count: None,
    };
    run_all(member, (0..TARGETS_MAX).map(skip));
    run_all(member, [define(job(EACH_TARGET))].into_iter().chain(runs()));
    member.advance(OVERDUE);
    assign(member, "job", 100, |n| workers[n]);
    read_all(member, "job");
    step_back(member);
    read_all(member, "job");
    run_all(member, (0..16).map(|_| OrchOp::Reset { schedule: Some("job".into()) }));
    run_all(member, [OrchOp::Reset { schedule: None }]);
    member.advance(Duration::ZERO);
    remove(member, "job");
}

fn fat_workers(member: &mut Member) {
    let workers = add_workers(member, 125, |_| ("blog".into(), fat_spec()));
    run_all(member, [define(schedule("job", EACH_NODE, 1))]);
    read_all(member, "job");
    member.run(workers.iter().map(|worker| request(*worker, Op::CloseSession)).collect());
}

/// Every worker loses the permission for 10,000 per-node schedules.
fn acl_change(member: &mut Member) {
    let sessions = Vec::from_iter((0..WORKERS).map(|n| member.open(&node(n), n as u128 + 1)));
    let as_client = |n: usize, op: OrchOp| {
        let (name, ddl_prefixes) = (Some(node(n)), Vec::new());
        let caller = crate::ledger::Caller { name, quota_percent: 100, ddl_prefixes };
        let op = crate::ledger::ComponentOp::Schedules(op);
        request(sessions[n], Op::Client(Box::new(crate::ledger::ClientOp { caller, op })))
    };
    let register = |n| [as_client(n, OrchOp::Time { now_ms: 0 }), as_client(n, join(spec()))];
    member.run((0..WORKERS).flat_map(register).collect());
    run_all(member, (0..10_000).map(|n| define(schedule(&format!("job/{n}"), EACH_NODE, 1))));
    for prefix in ["a", "b"] {
        let rules = (0..200).map(|n| format!("* {prefix}{n:x>100}* schedule\n"));
        let acl = String::from_iter(rules) + "root * admin\n";
        member.apply(SessionId(0), AclOp::Set(acl).into());
    }
    for _ in 0..1_000 {
        member.apply(SessionId(0), Op::Tick);
    }
}

/// The processes of one node each fail the last test of eligibility, except the last process.
fn almost_eligible_workers(member: &mut Member) {
    let labels = (0..REQUIRES_MAX).map(|n| (kind(n), String::new()));
    let spec =
        WorkerSpec { kinds: (0..40).map(kind).collect(), labels: labels.collect(), ..spec() };
    let mut job = schedule("job", EACH_NODE, TASKS_MAX);
    (job.requires, job.every_ms) = (spec.labels.clone(), 1_000);
    job.tasks.iter_mut().enumerate().for_each(|(n, task)| task.kind = kind(n % 39));
    job.tasks[TASKS_MAX - 1].kind = kind(39);
    let workers = add_workers(member, WORKERS, |n| {
        let kinds = spec.kinds[..if n + 1 == WORKERS { 40 } else { 39 }].to_vec();
        (node(0), WorkerSpec { kinds, ..spec.clone() })
    });
    drive(member, workers[0]);
    run_all(member, [define(job.clone())]);
    run_all(member, (0..ACTIVE_MAX).map(|_| trigger("job", &node(0), "")));
    member.advance(OVERDUE);
    read_all(member, "job");
    assign(member, "job", 4, |_| workers[WORKERS - 1]);
    member.apply(workers[WORKERS - 1], Op::CloseSession);
    read_all(member, "job");
    job.requires.insert(kind(REQUIRES_MAX - 1), "other".into());
    run_all(member, [define(job)]);
    member.advance(OVERDUE);
    member.run(workers.iter().map(|worker| request(*worker, Op::CloseSession)).collect());
}

/// One worker has all the runs it may have, and the first task of each has failed.
fn task_graphs(member: &mut Member) {
    let worker = add_workers(member, 1, |n| (node(n), spec()))[0];
    let mut job = schedule("job", RunScope::EachTarget { max_parallel: 0 }, TASKS_MAX);
    let name = |n: usize| format!("{n:x>128}");
    for (n, task) in job.tasks.iter_mut().enumerate() {
        let edge = |n| TaskDependency { task: name(n), allow_failure: false };
        (task.name, task.after) = (name(n), (n + 1..TASKS_MAX).take(4).map(edge).collect());
        task.retry_on = vec![String::new(); LIST_ITEMS_MAX / TASKS_MAX];
    }
    job.attributes = (0..LIST_ITEMS_MAX).map(|n| (kind(n), String::new())).collect();
    (job.params, job.lost_retries) = ("p".repeat(PARAMS_MAX), Some(1));
    run_all(member, [define(job.clone())]);
    run_all(member, (0..1_500).map(|n| trigger("job", &target(n), "")));
    let attempts = assign(member, "job", usize::MAX, |_| worker);
    assert_eq!(attempts.len(), ATTEMPTS_MAX as usize);
    let task = TASKS_MAX as u16 - 1;
    let fail = |&(run, token): &(u64, Token)| {
        OrchOp::FinishTask { run, token, task, ok: false, report: None }
    };
    run_all(member, attempts.iter().map(fail));
    let ((run, token), data) = (attempts[0], vec![0; CHECKPOINT_MAX]);
    let save = |task| OrchOp::Checkpoint { run, token, task, data: data.clone(), number: 1 };
    run_all(member, (0..TASKS_MAX as u16).map(save));
    let throttle = |window| ThrottleWindow { window, throttle: Throttle::default() };
    job.throttle_windows = windows().into_iter().take(THROTTLE_WINDOWS_MAX).map(throttle).collect();
    run_all(member, [define(job)]);
    ask(member, OrchQuery::Worker(WorkerQuery { session: worker, after: None }));
    read_all(member, "job");
    run_all(
        member,
        attempts[1..200].iter().map(|attempt| finish(*attempt, AttemptOutcome::Failed)),
    );
    read_all(member, "job");
    member.advance(OVERDUE);
    remove(member, "job");
}

/// Ticks that are rare or impossible, and windows that overlap.
fn calendars(member: &mut Member) {
    let workers = add_workers(member, WORKERS, |n| (node(n), spec()));
    drive(member, workers[0]);
    let long = format!("{}0 0 * * *", "0-59,".repeat(200));
    let expressions = [
        "0 * 15W * +SUN",
        "0 * 1 * +MON#5",
        "59 59 * 29 2 +MON",
        "30 2 31 3 +SUN",
        "59 59 23 * * *",
        "* * * * * *",
        &long,
    ];
    for (n, cron) in expressions.into_iter().enumerate() {
        let job = |copy| Schedule {
            cron: cron.into(),
            zone: "Europe/Berlin".into(),
            gap: GapPolicy::Skip,
            jitter_ms: 60_000,
            windows: windows(),
            blackouts: vec![TimeWindow { from_min: 1, to_min: 1438, days: 0x7f }; WINDOWS_MAX],
            ..schedule(&format!("job/{n}/{copy}"), EACH_NODE, 1)
        };
        let steps =
            (0..BATCH_CHANGES_MAX).map(|copy| CatalogStep::create_schedule(job(copy), false, 0));
        let commit = CatalogOp::Commit { id: n as u128, steps: steps.collect(), seed: 1 };
        member.run(vec![request(SessionId(0), commit)]);
    }
    member.advance(Duration::from_secs(100_000));
    read_all(member, "job/4/0");
}

/// Batches that change schedules with many runs.
fn catalog_batches(member: &mut Member) {
    let job = |n: usize| schedule(&format!("job/{n}"), RunScope::Singleton, TASKS_MAX);
    for n in 0..BATCH_CHANGES_MAX {
        run_all(member, [define(job(n))]);
        let runs = if n == 0 { ACTIVE_MAX } else { 200 };
        run_all(member, (0..runs).map(|_| trigger(&job(n).id, "", "")));
    }
    let alter = |n| CatalogStep::alter_schedule(Schedule { priority: 1, ..job(n) }, None, false, 0);
    let drop = |n| CatalogStep::drop_schedule(&job(n).id, false);
    let batches = [
        vec![alter(0); BATCH_CHANGES_MAX],
        (1..BATCH_CHANGES_MAX).map(alter).collect(),
        (1..BATCH_CHANGES_MAX).map(drop).collect(),
        vec![drop(0)],
    ];
    for (id, steps) in (1..).zip(batches) {
        member.apply(SessionId(0), CatalogOp::Commit { id, steps, seed: 1 }.into());
    }
    member.advance(Duration::ZERO);
    let OrchQueryResult::Runs(runs) = ask(member, OrchQuery::Runs { after: 0, limit: 1 }) else {
        panic!()
    };
    member.check("removal", runs.is_empty(), || "the runs of a removed schedule remain".into());
}

/// A worker leaves while it is asked for the targets of many schedules.
fn departed_lister(member: &mut Member) {
    let workers = add_workers(member, WORKERS, |n| (node(n), spec()));
    let ids = Vec::from_iter((0..2_000).map(|n| format!("job/{n}")));
    run_all(member, ids.iter().map(|id| define(schedule(id, EACH_TARGET, 1))));
    run_all(member, ids.iter().map(|id| OrchOp::RequestTargets { schedule: id.clone() }));
    member.apply(workers[0], Op::CloseSession);
    member.advance(Duration::ZERO);
    let view = ask(member, OrchQuery::Worker(WorkerQuery { session: workers[1], after: None }));
    let is_asked = matches!(view, OrchQueryResult::Worker(view) if !view.listings.is_empty());
    member.check("reassignment", is_asked, || "no other worker is asked".into());
}

/// The frequent operations must be estimated as cheap, or few of them would share an entry.
fn ordinary_runs(member: &mut Member) {
    let workers = add_workers(member, 200, |n| (node(n), spec()));
    let id = |n| format!("job/{n}");
    let job = |n| Schedule { every_ms: 1_000, ..schedule(&id(n), RunScope::Singleton, 1) };
    run_all(member, (0..10_000).map(|n| define(job(n))));
    member.advance(Duration::from_secs(2));
    let claim = |n: usize| {
        let entry =
            member.ledger.with_orchestrator(|state| state.schedule(&id(n)).cloned()).unwrap();
        OrchOp::Claim(Box::new(Claim {
            schedule: id(n),
            target: String::new(),
            revision: entry.revision,
            from_ms: entry.created_ms,
            tick_ms: entry.created_ms + 1_000,
            now_ms: 0,
            window: OPEN,
            worker: workers[n % workers.len()],
        }))
    };
    let claims = Vec::from_iter((0..10_000).map(claim));
    let run_cheaply = |member: &mut Member, ops: Vec<OrchOp>| {
        let cost = member.ledger.cost(&anonymous(ops[0].clone()));
        member.check("estimate", cost < Duration::from_micros(100), || format!("{cost:?}"));
        run_all(member, ops);
    };
    run_cheaply(member, claims);
    let attempt = |state: &OrchestratorState, run| (run, state.run(run).unwrap().token.unwrap());
    let attempts: Vec<_> = member
        .ledger
        .with_orchestrator(|state| (1..=10_000).map(|run| attempt(state, run)).collect());
    let renew = |&(run, token): &_| {
        OrchOp::Renew { run, token, progress: 0, has_started: true, report: None }
    };
    run_cheaply(member, attempts.iter().map(renew).collect());
    let succeed = |attempt: &(u64, Token)| finish(*attempt, AttemptOutcome::Succeeded);
    run_cheaply(member, attempts[..5_000].iter().map(succeed).collect());
    member.advance(OVERDUE);
}
