//! A table of all variable-length operation fields, each with a builder for an operation that uses
//! the field. Used by tests and fuzzers.

use std::collections::BTreeMap;

use super::bounds::{
    CRON_MAX, KEYS_MAX, KINDS_MAX, LABELS_MAX, METADATA_MAX, RETRY_ON_MAX, TEXT_MAX,
};
use super::catalog::{
    BATCH_MAX, CatalogOp, CatalogStep, FamilyVersion, HOST_KINDS_MAX, KIND_MAX, OBJECT_NAME_MAX,
    OLD_VERSIONS_MAX, ObjectEdit, ObjectName, PAYLOAD_MAX, STEPS_MAX, TROUBLE_MAX,
};
use super::command::{Op, Request, Spec, WHY_MAX};
use super::components::ComponentOp;
use super::gates::{GateOp, SWITCHOVER_FAILURE_MAX, SwitchoverEnd};
use super::gossip::{GOSSIP_ADDRESS_MAX, GossipOp, GossipSecret};
use super::offices::{GranterLock, PromiseOp};
use super::rights::{RIGHTS_MAX, RightsOp};
use super::routes::{
    DriveOp, GROUP_NAME_MAX, GroupOrder, KeptData, MEMBERS_MAX, MISSING_MAX, NODE_LABELS_MAX,
    NODE_TEXT_MAX, NOTE_MAX, ORDER_NODES_MAX, RUNS_MAX, RouteOp, RouteOrder, ShardRun,
};
use super::schedules::{
    AttemptEnd, CHECKPOINT_MAX, Claim, NAME_MAX, OrchOp, PARAMS_MAX, RunScope, Schedule,
    SkipReason, TASKS_MAX, Task, TaskDependency, TimeWindow, WINDOWS_MAX, WindowStatus,
};
use crate::base::ids::NODE_ID_MAX;
use crate::base::{Key, SessionId, Token};

/// A field with a length limit.
pub(crate) struct BoundedField {
    /// The field name, with which the error message must start.
    pub name: &'static str,
    /// The maximum accepted length, in bytes or list items.
    pub most: usize,
    /// Builds an otherwise valid operation in which the field has the given length.
    pub op: fn(usize) -> Op,
}

/// The session that [`setup_requests`] opens.
pub(crate) const SESSION: SessionId = SessionId(1 << 24);
/// The secret of that session.
pub(crate) const SECRET: u128 = 1;
/// The token of that session's lock.
const LOCK: Token = Token(1);
const RUN: u64 = 1;
const ATTEMPT: Token = Token(2);

/// Wraps `op` in a request from the session that [`setup_requests`] opens.
pub(crate) fn asked(op: Op) -> Request {
    let of_nobody = matches!(op, Op::OpenSession { .. } | Op::TakeOver { .. } | Op::Tick);
    Request { session: if of_nobody { SessionId(0) } else { SESSION }, seq: 0, op }
}

/// Returns the operations that create the lock, schedule and run to which [`FIELDS`] refers. Apply
/// them to an empty ledger.
pub(crate) fn preparation() -> Vec<Request> {
    let spec = Spec { ttl_ms: 3_600_000, ..Spec::default() };
    let join = OrchOp::Join {
        kinds: vec!["t".into()],
        labels: BTreeMap::new(),
        version: 0,
        capacity: 0,
        now_ms: 1,
    };
    let view = WindowStatus::Open { until_ms: i64::MAX };
    let assign = OrchOp::Assign { run: RUN, revision: 1, worker: SESSION, now_ms: 1, view };
    [
        Op::OpenSession { nonce: SECRET, name: "s".into(), ttl_ms: 3_600_000 },
        Op::Acquire { key: key(0), spec, wait_ms: None, req: 1 },
        Op::from(join),
        put(schedule("s")),
        Op::from(trigger("s", "", "", None)),
        Op::from(assign),
    ]
    .map(asked)
    .into()
}

fn text(length: usize) -> String {
    "x".repeat(length)
}

#[allow(clippy::unwrap_used)]
fn key(number: usize) -> Key {
    Key::new(format!("k{number}").as_bytes()).unwrap()
}

fn names(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|n| format!("n{n}"))
}

fn metadata(length: usize) -> Spec {
    Spec { metadata: vec![7; length], ..Spec::default() }
}

fn task(name: &str) -> Task {
    Task { name: name.into(), kind: "t".into(), ..Task::default() }
}

pub(super) fn schedule(id: &str) -> Schedule {
    Schedule {
        id: id.into(),
        scope: Some(RunScope::Singleton),
        tasks: vec![task("a")],
        ..Schedule::default()
    }
}

pub(super) fn put(schedule: Schedule) -> Op {
    Op::from(OrchOp::Define { schedule: Box::new(schedule), expected: None, now_ms: 1 })
}

pub(super) fn trigger(schedule: &str, target: &str, key: &str, params: Option<String>) -> OrchOp {
    let (schedule, target, key) = (schedule.into(), target.into(), key.into());
    OrchOp::Trigger { schedule, target, key, tick_ms: None, force: false, params, now_ms: 1 }
}

pub(super) fn claim(schedule: &str, target: &str) -> Op {
    let view = WindowStatus::Open { until_ms: i64::MAX };
    let (schedule, target) = (schedule.into(), target.into());
    Op::from(OrchOp::Claim(Box::new(Claim {
        schedule,
        target,
        revision: 1,
        from_ms: i64::MIN,
        tick_ms: 5,
        now_ms: 5,
        view,
        worker: SESSION,
    })))
}

pub(super) fn skip(schedule: &str, target: &str) -> Op {
    let (schedule, target) = (schedule.into(), target.into());
    let (from_ms, upto_ms, count, reason) = (i64::MIN, 5, u64::MAX, SkipReason::Misfire);
    Op::from(OrchOp::Skip {
        schedule,
        target,
        revision: 1,
        from_ms,
        upto_ms,
        count,
        reason,
        now_ms: 5,
    })
}

pub(super) fn join(kinds: Vec<String>, labels: BTreeMap<String, String>) -> Op {
    Op::from(OrchOp::Join { kinds, labels, version: 0, capacity: 0, now_ms: 1 })
}

pub(super) fn routes(op: RouteOp) -> Op {
    Op::Component(ComponentOp::Routes(op))
}

pub(super) fn join_routes(address: String, labels: BTreeMap<String, String>) -> RouteOp {
    RouteOp::Join {
        address,
        labels,
        weight: 1,
        room: 0,
        process: 1,
        seen: 0,
        data: KeptData::AllBut(vec![]),
    }
}

pub(super) fn ordered(order: RouteOrder) -> Op {
    routes(RouteOp::Order { order, expected: None })
}

pub(super) fn driven(step: DriveOp) -> Op {
    routes(RouteOp::Drive { office: GranterLock { key: key(0), term: LOCK }, step })
}

pub(super) fn gates(op: GateOp) -> Op {
    Op::Component(ComponentOp::Gates(op))
}

fn reported(end: SwitchoverEnd) -> Op {
    gates(GateOp::Report { office: key(0), order: 1, end })
}

pub(super) fn catalog(op: CatalogOp) -> Op {
    Op::Component(ComponentOp::Catalog(op))
}

/// Builds a catalog batch. Its ID is derived from the length of the first name and the number of
/// steps, so that it is not deduplicated as a retry of another batch.
pub(super) fn batch(steps: Vec<CatalogStep>) -> Op {
    let id = steps.first().map_or(0, |step| step.name().name.len() as u128);
    catalog(CatalogOp::Commit { id: id << 64 | steps.len() as u128, steps, seed: 1 })
}

pub(super) fn created(kind: &str, name: &str, payload: usize) -> CatalogStep {
    let (name, payload) = (ObjectName::new(kind, name), vec![7; payload].into());
    CatalogStep::Create { name, parent: None, payload, if_not_exists: true }
}

fn edited(name: &str, edit: ObjectEdit) -> CatalogStep {
    let name = ObjectName::new("k", name);
    CatalogStep::Alter { name, edit, expected: None, if_exists: true }
}

/// Builds steps whose names and payloads total `bytes` bytes.
fn steps_of(mut bytes: usize) -> Vec<CatalogStep> {
    let mut steps = Vec::new();
    while bytes > 0 {
        let name = format!("{:04}", steps.len());
        let payload = bytes.saturating_sub(5).min(PAYLOAD_MAX);
        bytes = bytes.saturating_sub(5 + payload);
        steps.push(created("k", &name, payload));
    }
    steps
}

/// The variable-length fields of all operations. Keys are omitted: `Key` enforces its own limit.
pub(crate) const FIELDS: &[BoundedField] = &[
    BoundedField {
        name: "name",
        most: NODE_ID_MAX,
        op: |n| Op::OpenSession { nonce: 2, name: text(n), ttl_ms: 3_600_000 },
    },
    BoundedField {
        name: "name",
        most: NODE_ID_MAX,
        op: |n| Op::TakeOver {
            old: 2,
            nonce: 3,
            name: text(n),
            ttl_ms: 3_600_000,
            keep: true,
            predecessor_exited: false,
        },
    },
    BoundedField {
        name: "metadata",
        most: METADATA_MAX,
        op: |n| Op::Acquire { key: key(n), spec: metadata(n), wait_ms: None, req: 2 },
    },
    BoundedField {
        name: "metadata",
        most: METADATA_MAX,
        op: |n| Op::AcquireAll { keys: vec![key(n)], spec: metadata(n), wait_ms: None, req: 3 },
    },
    BoundedField {
        name: "keys",
        most: KEYS_MAX,
        op: |n| Op::AcquireAll {
            keys: (0..n).map(key).collect(),
            spec: Spec::default(),
            wait_ms: Some(u64::MAX),
            req: 4,
        },
    },
    BoundedField {
        name: "keys",
        most: KEYS_MAX,
        op: |n| Op::Cancel { keys: (1..=n).map(key).collect(), req: 5 },
    },
    BoundedField {
        name: "metadata",
        most: METADATA_MAX,
        op: |n| Op::Annotate { key: key(0), token: LOCK, metadata: vec![7; n] },
    },
    BoundedField {
        name: "reason",
        most: WHY_MAX,
        op: |n| Op::Revoke { key: key(0), token: None, why: text(n), force_after_ms: None },
    },
    BoundedField {
        name: "to",
        most: NODE_ID_MAX,
        op: |n| Op::HandOver { key: key(0), token: LOCK, to: text(n) },
    },
    BoundedField {
        name: "holder",
        most: NODE_ID_MAX,
        op: |n| {
            Op::from(PromiseOp::Promote {
                by: GranterLock { key: key(0), term: LOCK },
                office: key(n),
                holder: text(n),
                epoch: 0,
            })
        },
    },
    BoundedField {
        name: "acl",
        most: RIGHTS_MAX,
        op: |n| Op::Component(ComponentOp::Rights(RightsOp::Set("#".repeat(n)))),
    },
    BoundedField {
        name: "address",
        most: NODE_TEXT_MAX,
        op: |n| routes(join_routes(text(n), BTreeMap::new())),
    },
    BoundedField {
        name: "labels",
        most: NODE_LABELS_MAX,
        op: |n| {
            let labels = names(n).map(|name| (name, String::new())).collect();
            routes(join_routes(String::new(), labels))
        },
    },
    BoundedField {
        name: "labels",
        most: NODE_TEXT_MAX,
        op: |n| routes(join_routes(String::new(), [(text(n), text(n))].into())),
    },
    BoundedField {
        name: "missing groups",
        most: MISSING_MAX,
        op: |n| {
            let mut join = join_routes(String::new(), BTreeMap::new());
            if let RouteOp::Join { data, .. } = &mut join {
                *data = KeptData::AllBut((0..n as u32).collect());
            }
            routes(join)
        },
    },
    BoundedField {
        name: "gossip",
        most: GOSSIP_ADDRESS_MAX,
        op: |n| GossipOp::Join { address: text(n), secret: GossipSecret::default() }.into(),
    },
    BoundedField {
        name: "group",
        most: GROUP_NAME_MAX,
        op: |n| ordered(RouteOrder::Group(GroupOrder { name: text(n), ..GroupOrder::default() })),
    },
    BoundedField {
        name: "replicas",
        most: MEMBERS_MAX,
        op: |n| {
            let members = names(n).collect();
            ordered(RouteOrder::Group(GroupOrder { members, ..GroupOrder::default() }))
        },
    },
    BoundedField {
        name: "replicas",
        most: NODE_ID_MAX,
        op: |n| {
            let members = vec![text(n)];
            ordered(RouteOrder::Group(GroupOrder { members, ..GroupOrder::default() }))
        },
    },
    BoundedField {
        name: "shards",
        most: RUNS_MAX,
        op: |n| {
            let run = |n: usize| ShardRun { first: 2 * n as u32, last: 2 * n as u32 };
            let (runs, to) = ((0..n).map(run).collect(), "g".into());
            ordered(RouteOrder::Move { runs, to, budget_ms: 0 })
        },
    },
    BoundedField {
        name: "to",
        most: NODE_ID_MAX,
        op: |n| ordered(RouteOrder::Move { runs: Vec::new(), to: text(n), budget_ms: 0 }),
    },
    BoundedField {
        name: "to",
        most: NODE_ID_MAX,
        op: |n| ordered(RouteOrder::Assign { runs: Vec::new(), to: text(n) }),
    },
    BoundedField {
        name: "replica",
        most: NODE_ID_MAX,
        op: |n| {
            let (group, replaces) = (String::new(), String::new());
            ordered(RouteOrder::Member { group, node: text(n), replaces })
        },
    },
    BoundedField {
        name: "replaces",
        most: NODE_ID_MAX,
        op: |n| {
            let (group, node) = (String::new(), String::new());
            ordered(RouteOrder::Member { group, node, replaces: text(n) })
        },
    },
    BoundedField {
        name: "node",
        most: NODE_ID_MAX,
        op: |n| ordered(RouteOrder::Lead { group: String::new(), node: text(n) }),
    },
    BoundedField { name: "node", most: NODE_ID_MAX, op: |n| ordered(RouteOrder::Drain(text(n))) },
    BoundedField {
        name: "nodes",
        most: ORDER_NODES_MAX,
        op: |n| ordered(RouteOrder::Leave(names(n).collect())),
    },
    BoundedField {
        name: "note",
        most: NOTE_MAX,
        op: |n| driven(DriveOp::Progress { id: 1, bytes: 0, total: 0, note: text(n) }),
    },
    BoundedField {
        name: "node",
        most: NODE_ID_MAX,
        op: |n| driven(DriveOp::Exclude { node: text(n) }),
    },
    BoundedField { name: "id", most: NAME_MAX, op: |n| put(schedule(&text(n))) },
    BoundedField {
        name: "cron",
        most: CRON_MAX,
        op: |n| put(Schedule { cron: text(n), ..schedule("cron") }),
    },
    BoundedField {
        name: "zone",
        most: NAME_MAX,
        op: |n| put(Schedule { zone: text(n), ..schedule("zone") }),
    },
    BoundedField {
        name: "params",
        most: PARAMS_MAX,
        op: |n| put(Schedule { params: text(n), ..schedule("params") }),
    },
    BoundedField {
        name: "params",
        most: PARAMS_MAX,
        op: |n| {
            put(Schedule {
                attributes: BTreeMap::from([(String::new(), text(n))]),
                ..schedule("attributes")
            })
        },
    },
    BoundedField {
        name: "tasks",
        most: TASKS_MAX,
        op: |n| {
            put(Schedule { tasks: names(n).map(|name| task(&name)).collect(), ..schedule("tasks") })
        },
    },
    BoundedField {
        name: "tasks",
        most: NAME_MAX,
        op: |n| put(Schedule { tasks: vec![task(&text(n))], ..schedule("task") }),
    },
    BoundedField {
        name: "tasks",
        most: NAME_MAX,
        op: |n| {
            put(Schedule {
                tasks: vec![Task { kind: text(n), ..Task::default() }],
                ..schedule("kind")
            })
        },
    },
    BoundedField {
        name: "tasks: params",
        most: PARAMS_MAX,
        op: |n| {
            put(Schedule {
                tasks: vec![Task { params: text(n), ..task("a") }],
                ..schedule("task-params")
            })
        },
    },
    BoundedField {
        name: "after",
        most: TASKS_MAX,
        op: |n| {
            let after = vec![TaskDependency { task: "a".into(), done: false }; n];
            put(Schedule {
                tasks: vec![task("a"), Task { after, ..task("b") }],
                ..schedule("after")
            })
        },
    },
    BoundedField {
        name: "after",
        most: NAME_MAX,
        op: |n| {
            let after = vec![TaskDependency { task: text(n), done: true }];
            let first = text(n.min(NAME_MAX));
            put(Schedule {
                tasks: vec![task(&first), Task { after, ..task("b") }],
                ..schedule("after-name")
            })
        },
    },
    BoundedField {
        name: "retry_on",
        most: RETRY_ON_MAX.0,
        op: |n| {
            put(Schedule {
                tasks: vec![Task { retry_on: vec![String::new(); n], ..task("a") }],
                ..schedule("retries")
            })
        },
    },
    BoundedField {
        name: "retry_on",
        most: RETRY_ON_MAX.1,
        op: |n| {
            put(Schedule {
                tasks: vec![Task { retry_on: vec![text(n)], ..task("a") }],
                ..schedule("retry")
            })
        },
    },
    BoundedField {
        name: "budgets",
        most: 16,
        op: |n| {
            put(Schedule {
                budgets: names(n).map(|name| (name, 1)).collect(),
                ..schedule("budgets")
            })
        },
    },
    BoundedField {
        name: "budgets",
        most: NAME_MAX,
        op: |n| put(Schedule { budgets: [(text(n), 1)].into(), ..schedule("budget") }),
    },
    BoundedField {
        name: "requires",
        most: LABELS_MAX,
        op: |n| {
            put(Schedule {
                requires: names(n).map(|name| (name, String::new())).collect(),
                ..schedule("requires")
            })
        },
    },
    BoundedField {
        name: "requires",
        most: NAME_MAX,
        op: |n| put(Schedule { requires: [(text(n), text(n))].into(), ..schedule("label") }),
    },
    BoundedField {
        name: "windows",
        most: WINDOWS_MAX,
        op: |n| {
            put(Schedule {
                windows: vec![TimeWindow { from_min: 0, to_min: 0, days: 1 }; n],
                ..schedule("windows")
            })
        },
    },
    BoundedField {
        name: "schedule",
        most: NAME_MAX,
        op: |n| Op::from(OrchOp::Remove { schedule: text(n), expected: None }),
    },
    BoundedField {
        name: "kinds",
        most: KINDS_MAX,
        op: |n| join(names(n).collect(), BTreeMap::new()),
    },
    BoundedField {
        name: "kinds",
        most: NAME_MAX,
        op: |n| join(vec!["t".into(), text(n)], BTreeMap::new()),
    },
    BoundedField {
        name: "labels",
        most: LABELS_MAX,
        op: |n| join(vec!["t".into()], names(n).map(|name| (name, String::new())).collect()),
    },
    BoundedField {
        name: "labels",
        most: NAME_MAX,
        op: |n| join(vec!["t".into()], [(text(n), text(n))].into()),
    },
    BoundedField { name: "schedule", most: NAME_MAX, op: |n| claim(&text(n), "") },
    BoundedField { name: "target", most: NAME_MAX, op: |n| claim("s", &text(n)) },
    BoundedField { name: "schedule", most: NAME_MAX, op: |n| skip(&text(n), "") },
    BoundedField { name: "target", most: NAME_MAX, op: |n| skip("s", &text(n)) },
    BoundedField {
        name: "schedule",
        most: NAME_MAX,
        op: |n| Op::from(trigger(&text(n), "", "", None)),
    },
    BoundedField {
        name: "target",
        most: NAME_MAX,
        op: |n| Op::from(trigger("s", &text(n), "", None)),
    },
    BoundedField {
        name: "key",
        most: NAME_MAX,
        op: |n| Op::from(trigger("s", "", &text(n), None)),
    },
    BoundedField {
        name: "params",
        most: PARAMS_MAX,
        op: |n| Op::from(trigger("s", "", "", Some(text(n)))),
    },
    BoundedField {
        name: "checkpoint",
        most: CHECKPOINT_MAX,
        op: |n| {
            Op::from(OrchOp::Checkpoint { run: RUN, token: ATTEMPT, task: 0, data: vec![7; n] })
        },
    },
    BoundedField {
        name: "message",
        most: TEXT_MAX,
        op: |n| {
            Op::from(OrchOp::Finish {
                run: RUN,
                token: ATTEMPT,
                end: AttemptEnd::Failed,
                message: text(n),
                now_ms: 1,
            })
        },
    },
    BoundedField {
        name: "reason",
        most: TEXT_MAX,
        op: |n| Op::from(OrchOp::Cancel { run: RUN, reason: text(n), now_ms: 1 }),
    },
    BoundedField {
        name: "note",
        most: TEXT_MAX,
        op: |n| Op::from(OrchOp::Pause { schedule: Some("s".into()), note: text(n), until_ms: 9 }),
    },
    BoundedField {
        name: "schedule",
        most: NAME_MAX,
        op: |n| {
            Op::from(OrchOp::Pause { schedule: Some(text(n)), note: String::new(), until_ms: 9 })
        },
    },
    BoundedField {
        name: "schedule",
        most: NAME_MAX,
        op: |n| Op::from(OrchOp::Unpause { schedule: Some(text(n)) }),
    },
    BoundedField {
        name: "schedule",
        most: NAME_MAX,
        op: |n| Op::from(OrchOp::Reset { schedule: Some(text(n)) }),
    },
    BoundedField {
        name: "name",
        most: NAME_MAX,
        op: |n| Op::from(OrchOp::Budget { name: text(n), limit: 9 }),
    },
    BoundedField {
        name: "gate",
        most: NODE_ID_MAX,
        op: |n| gates(GateOp::Campaign { office: key(0), gate: text(n) }),
    },
    BoundedField {
        name: "to",
        most: NODE_ID_MAX,
        op: |n| {
            let (office, within_ms, nonce) = (key(0), 1_000, n as u128);
            gates(GateOp::Switch { office, to: text(n), within_ms, nonce })
        },
    },
    BoundedField {
        name: "to",
        most: NODE_ID_MAX,
        op: |n| reported(SwitchoverEnd::HandedOver { to: text(n), refused_us: 1 }),
    },
    BoundedField {
        name: "failure",
        most: SWITCHOVER_FAILURE_MAX,
        op: |n| reported(SwitchoverEnd::Failed(text(n))),
    },
    BoundedField {
        name: "kinds",
        most: HOST_KINDS_MAX,
        op: |n| {
            let kinds = vec!["k".to_owned(); n];
            catalog(CatalogOp::Open {
                number: n as u64,
                kinds,
                position: None,
                seed: 1,
                checks: false,
            })
        },
    },
    BoundedField {
        name: "kinds",
        most: KIND_MAX,
        op: |n| {
            let kinds = vec!["k".to_owned(), text(n)];
            catalog(CatalogOp::Open {
                number: 99 + n as u64,
                kinds,
                position: None,
                seed: 1,
                checks: false,
            })
        },
    },
    BoundedField {
        name: "old versions",
        most: OLD_VERSIONS_MAX,
        op: |n| {
            let old = (0..n as u64).map(|family| FamilyVersion { family, version: 1 }).collect();
            let (number, trouble) = (1 << 32, String::new());
            catalog(CatalogOp::Seen { opened: 1, number, applied: 0, old, trouble })
        },
    },
    BoundedField {
        name: "error",
        most: TROUBLE_MAX,
        op: |n| {
            let (number, old) = (1 << 33, Vec::new());
            catalog(CatalogOp::Seen { opened: 1, number, applied: 0, old, trouble: text(n) })
        },
    },
    BoundedField {
        name: "steps",
        most: STEPS_MAX,
        op: |n| batch(names(n).map(|name| created("k", &name, 0)).collect()),
    },
    BoundedField { name: "batch", most: BATCH_MAX, op: |n| batch(steps_of(n)) },
    BoundedField { name: "kind", most: KIND_MAX, op: |n| batch(vec![created(&text(n), "n", 0)]) },
    BoundedField {
        name: "name",
        most: OBJECT_NAME_MAX,
        op: |n| batch(vec![created("k", &text(n), 0)]),
    },
    BoundedField {
        name: "parent",
        most: OBJECT_NAME_MAX,
        op: |n| {
            let mut step = created("k", "child", 0);
            if let CatalogStep::Create { parent, .. } = &mut step {
                *parent = Some(ObjectName::new("", &text(n)));
            }
            batch(vec![step])
        },
    },
    BoundedField {
        name: "payload",
        most: PAYLOAD_MAX,
        op: |n| batch(vec![created("k", "payload", n)]),
    },
    BoundedField {
        name: "payload",
        most: PAYLOAD_MAX,
        op: |n| batch(vec![edited("payload", ObjectEdit::Payload(vec![8; n].into()))]),
    },
    BoundedField {
        name: "id",
        most: NAME_MAX,
        op: |n| batch(vec![CatalogStep::create_schedule(schedule(&text(n)), true, 1)]),
    },
    BoundedField {
        name: "new name",
        most: OBJECT_NAME_MAX,
        op: |n| batch(vec![edited("payload", ObjectEdit::Rename(text(n)))]),
    },
];
