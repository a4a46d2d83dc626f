//! Fills the tables of schedules, workers and runs.

use std::collections::BTreeMap;

use super::{Attack, Client, Scale, request};
use crate::base::SessionId;
use crate::ledger::schedules::{
    ACTIVE_MAX, BUDGET_NAMES_MAX, ChangeCursor, LISTED_NODES_MAX, OrchOp, OrchQuery, RunScope,
    SCHEDULES_MAX, Schedule, StatusCursor, TARGET_RECORDS_MAX, Task, WORKERS_MAX, WorkerSpec,
};
use crate::ledger::{ComponentOp, ComponentQuery, Op, Outcome, Query, Request};

/// The number of workers. It leaves room for the members' reserve, and for one more.
pub const WORKERS: usize = WORKERS_MAX - 40;
/// The task kinds of each worker. With [`WORKERS`] workers, they almost reach the limit of bytes.
pub const KINDS: usize = 56;
pub const EACH_NODE: RunScope =
    RunScope::EachNode { max_parallel: 0, max_parallel_percent: 100, halt_after_failures: 0 };
pub const EACH_TARGET: RunScope = RunScope::EachTarget { max_parallel: 4 };

pub fn kind(n: usize) -> String {
    format!("k{n:03}")
}

pub fn node(n: usize) -> String {
    format!("job-worker-{n}")
}

pub fn target(n: usize) -> String {
    format!("{n:x>100}")
}

/// Returns a schedule that runs only when it is triggered.
pub fn schedule(id: &str, scope: RunScope, tasks: usize) -> Schedule {
    let task = |n| Task { name: format!("t{n}"), kind: kind(n % KINDS), ..Task::default() };
    let tasks = (0..tasks).map(task).collect();
    Schedule { id: id.into(), scope: Some(scope), tasks, ..Schedule::default() }
}

pub fn define(schedule: Schedule) -> OrchOp {
    OrchOp::Define { schedule: Box::new(schedule), expected: None, now_ms: 0 }
}

pub fn trigger(schedule: &str, target: &str, key: &str) -> OrchOp {
    let (schedule, target, key) = (schedule.into(), target.into(), key.into());
    OrchOp::Trigger { schedule, target, key, tick_ms: None, force: false, params: None, now_ms: 0 }
}

pub fn spec() -> WorkerSpec {
    WorkerSpec { kinds: (0..KINDS).map(kind).collect(), ..WorkerSpec::default() }
}

pub fn join(spec: WorkerSpec) -> OrchOp {
    OrchOp::Join { spec, now_ms: 0 }
}

/// Returns the largest listing.
pub fn listing(schedule: &str, scale: Scale) -> OrchOp {
    let nodes = |n| (n..n + LISTED_NODES_MAX / TARGET_RECORDS_MAX).map(|n| node(n % WORKERS));
    let targets = (0..scale.of(TARGET_RECORDS_MAX)).map(|n| (target(n), nodes(n).collect()));
    OrchOp::ListTargets { schedule: schedule.into(), targets: BTreeMap::from_iter(targets) }
}

pub fn anonymous(op: OrchOp) -> Request {
    request(SessionId(0), Op::Component(ComponentOp::Schedules(op)))
}

pub fn query(query: OrchQuery) -> Query {
    Query::Component(ComponentQuery::Schedules(query))
}

/// Registers `count` workers, which report their clocks too.
pub fn add_workers(
    client: &mut dyn Client,
    count: usize,
    worker: impl Fn(usize) -> (String, WorkerSpec),
) -> Vec<SessionId> {
    let (names, specs): (Vec<_>, Vec<_>) = (0..count).map(worker).unzip();
    let secrets = (0x5c4e_d000_0000_u128..).zip(&names);
    let sessions = Vec::from_iter(secrets.map(|(secret, name)| client.open(name, secret)));
    let register = |(session, spec): (&SessionId, _)| {
        [request(*session, OrchOp::Time { now_ms: 0 }), request(*session, join(spec))]
    };
    client.run(sessions.iter().zip(specs).flat_map(register).collect());
    sessions
}

pub fn run_all(client: &mut dyn Client, ops: impl IntoIterator<Item = OrchOp>) {
    for result in client.run(ops.into_iter().map(anonymous).collect()) {
        let outcome = result.unwrap();
        let is_refused = format!("{outcome:?}").contains("Limit");
        assert!(matches!(outcome, Outcome::Component(_)) && !is_refused, "{outcome:?}");
    }
}

/// Returns every query that concerns a schedule, or starts with it.
pub fn queries(id: &str) -> Vec<Query> {
    let before = || id[..id.len() - 1].to_owned();
    let all = [
        OrchQuery::Schedule(id.into()),
        OrchQuery::Schedules { after: before(), limit: u32::MAX },
        OrchQuery::History { schedule: id.into(), limit: u32::MAX },
        OrchQuery::Unschedulable(id.into()),
        OrchQuery::Run(u64::MAX),
        OrchQuery::Runs { after: 0, limit: u32::MAX },
        OrchQuery::Status(StatusCursor::Start),
        OrchQuery::Status(StatusCursor::Schedule(before())),
        OrchQuery::Changes(ChangeCursor::default(), None),
        OrchQuery::LongestRuns { after: before() },
    ];
    all.map(query).into()
}

pub fn fill(client: &mut dyn Client, scale: Scale) -> Attack {
    let workers = add_workers(client, scale.of(WORKERS), |n| (node(n), spec()));
    let budget = |n| OrchOp::Budget { name: format!("job/{n:x<120}"), limit: 1 };
    run_all(client, (1..scale.of(BUDGET_NAMES_MAX as usize)).map(|n| budget(n * 10 + 1)));

    let big = |version| Schedule { priority: version, ..schedule("job/big", EACH_TARGET, 64) };
    run_all(client, [define(big(0)), OrchOp::RequestTargets { schedule: "job/big".into() }]);
    client.apply(workers[0], listing("job/big", scale).into());
    let run = |n| trigger("job/big", &target(n % TARGET_RECORDS_MAX), "");
    run_all(client, (0..scale.of(ACTIVE_MAX as usize)).map(run));

    let small = |n: usize| {
        let scope = if n.is_multiple_of(2) { EACH_NODE } else { RunScope::Singleton };
        let (cron, zone) = ("30 2 29 2 *".into(), "Europe/Berlin".into());
        define(Schedule { cron, zone, ..schedule(&format!("job/small/{n}"), scope, 1) })
    };
    run_all(client, (100..scale.of(SCHEDULES_MAX as usize)).map(small));

    let visitor = client.open("job-visitor", 0x5c4e_d001_0000);
    let requests = vec![
        anonymous(define(big(1))),
        anonymous(define(big(0))),
        request(workers[0], listing("job/big", scale)),
        anonymous(trigger("job/big", &target(0), "key")),
        anonymous(OrchOp::Reset { schedule: Some("job/big".into()) }),
        anonymous(OrchOp::Reset { schedule: None }),
        anonymous(OrchOp::Unpause { schedule: None }),
        request(visitor, join(WorkerSpec { has_generated_name: true, ..spec() })),
        request(visitor, OrchOp::Leave),
    ];
    Attack { requests, queries: queries("job/big") }
}
