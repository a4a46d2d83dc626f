//! A table of all variable-length operation fields, each with a builder for an operation that uses
//! the field. Used by tests and fuzzers.

use std::collections::BTreeMap;

use crate::base::ids::NODE_ID_MAX;
use crate::base::{Key, SessionId, Token};
use crate::ledger::acl::{ACL_MAX, AclOp};
use crate::ledger::bounds::{
    CRON_MAX, KEYS_MAX, KINDS_MAX, LABELS_MAX, METADATA_MAX, RETRY_ON_MAX, TEXT_MAX,
};
use crate::ledger::catalog::{
    BATCH_MAX, CatalogOp, CatalogStep, FamilyVersion, HOST_ERROR_MAX, HOST_KINDS_MAX, KIND_MAX,
    OBJECT_NAME_MAX, OLD_VERSIONS_MAX, ObjectEdit, ObjectName, PAYLOAD_MAX, STEPS_MAX,
};
use crate::ledger::command::{Op, Request};
use crate::ledger::components::ComponentOp;
use crate::ledger::gates::{GateOp, HANDOVER_RECORD_MAX};
use crate::ledger::gossip::{GOSSIP_ADDRESS_MAX, GossipOp, GossipSecret};
use crate::ledger::issued_leases::{IssuedLeaseOp, RequiredLock};
use crate::ledger::replication::ReplicationMode;
use crate::ledger::replication::{
    CALLBACK_ERRORS_MAX, COMMAND_NODES_MAX, CallbackError, FailsafeEndpoint, GROUP_NAME_MAX,
    GroupConfig, GroupId, GroupSpec, HostSpec, MigrationOp, NODE_LABELS_MAX, NODE_TEXT_MAX,
    NOTE_MAX, NodeSpec, PositionReport, PrimaryOp, RANGES_MAX, REPLICA_HOSTS_MAX, REPLICAS_MAX,
    REPORTS_MAX, ReplicaChange, ReplicaPosition, ReplicationCommand, ReplicationOp, ShardRange,
};
use crate::ledger::schedules::{
    AttemptOutcome, CHECKPOINT_MAX, Claim, NAME_MAX, OrchOp, PARAMS_MAX, RunScope, Schedule,
    SkipReason, TASKS_MAX, Task, TaskDependency, TimeWindow, WINDOWS_MAX, WindowStatus, WorkerSpec,
};
use crate::ledger::spec::{REVOKE_REASON_MAX, Spec};

/// A field with a length limit.
pub(crate) struct BoundedField {
    /// The field name, with which the error message must start.
    pub name: &'static str,
    /// The maximum accepted length, in bytes or list items.
    pub max: usize,
    /// Builds an otherwise valid operation in which the field has the given length.
    pub op: fn(usize) -> Op,
}

/// The session that [`setup_requests`] opens.
pub(crate) const SESSION: SessionId = SessionId(1 << 24);
/// The secret of `SESSION`.
pub(crate) const SECRET: u128 = 1;
/// The fencing token of the lock that `SESSION` holds.
const LOCK: Token = Token(1);
const RUN: u64 = 1;
const ATTEMPT: Token = Token(2);

/// Wraps `op` in a request from the session that [`setup_requests`] opens.
pub(crate) fn session_request(op: Op) -> Request {
    let is_sessionless = matches!(op, Op::OpenSession { .. } | Op::TakeOver { .. } | Op::Tick);
    Request { session: if is_sessionless { SessionId(0) } else { SESSION }, seq: 0, op }
}

/// Returns the operations that create the lock, schedule and run to which [`FIELDS`] refers. Apply
/// them to an empty ledger.
pub(crate) fn setup_requests() -> Vec<Request> {
    let spec = Spec { ttl_ms: 3_600_000, ..Spec::default() };
    let join = OrchOp::Join {
        spec: WorkerSpec { kinds: vec!["t".into()], ..WorkerSpec::default() },
        now_ms: 1,
    };
    let window = WindowStatus::Open { until_ms: i64::MAX };
    let assign = OrchOp::Assign { run: RUN, revision: 1, worker: SESSION, now_ms: 1, window };
    [
        Op::OpenSession { secret: SECRET, name: "s".into(), ttl_ms: 3_600_000 },
        Op::Acquire { key: key(0), spec, wait_ms: None, req: 1 },
        Op::from(join),
        define_schedule(schedule("s")),
        Op::from(trigger("s", "", "", None)),
        Op::from(assign),
    ]
    .map(session_request)
    .into()
}

fn text(length: usize) -> String {
    "x".repeat(length)
}

/// Returns a valid cron expression, padded with spaces to `length` bytes.
fn padded_cron(length: usize) -> String {
    let expression = "@daily";
    expression.to_owned() + &" ".repeat(length.saturating_sub(expression.len()))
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

pub(in crate::ledger) fn schedule(id: &str) -> Schedule {
    Schedule {
        id: id.into(),
        scope: Some(RunScope::Singleton),
        tasks: vec![task("a")],
        ..Schedule::default()
    }
}

pub(in crate::ledger) fn define_schedule(schedule: Schedule) -> Op {
    Op::from(OrchOp::Define { schedule: Box::new(schedule), expected: None, now_ms: 1 })
}

pub(in crate::ledger) fn trigger(
    schedule: &str,
    target: &str,
    key: &str,
    params: Option<String>,
) -> OrchOp {
    let (schedule, target, key) = (schedule.into(), target.into(), key.into());
    OrchOp::Trigger { schedule, target, key, tick_ms: None, force: false, params, now_ms: 1 }
}

pub(in crate::ledger) fn claim(schedule: &str, target: &str) -> Op {
    let window = WindowStatus::Open { until_ms: i64::MAX };
    let (schedule, target) = (schedule.into(), target.into());
    Op::from(OrchOp::Claim(Box::new(Claim {
        schedule,
        target,
        revision: 1,
        from_ms: 1,
        tick_ms: 5,
        now_ms: 5,
        window,
        worker: SESSION,
    })))
}

pub(in crate::ledger) fn skip(schedule: &str, target: &str) -> Op {
    let (schedule, target) = (schedule.into(), target.into());
    let (from_ms, upto_ms, count, reason) = (1, 5, u64::MAX, SkipReason::Misfire);
    Op::from(OrchOp::Skip {
        schedule,
        target,
        revision: 1,
        from_ms,
        upto_ms,
        count,
        reason,
        now_ms: 5,
        early_count: Some(0),
    })
}

pub(in crate::ledger) fn join(kinds: Vec<String>, labels: BTreeMap<String, String>) -> Op {
    Op::from(OrchOp::Join {
        spec: WorkerSpec { kinds, labels, ..WorkerSpec::default() },
        now_ms: 1,
    })
}

pub(in crate::ledger) fn replication(op: ReplicationOp) -> Op {
    Op::Component(ComponentOp::Replication(op))
}

pub(in crate::ledger) fn join_table(mut spec: NodeSpec) -> Op {
    if spec.hosts.is_empty() {
        spec.hosts.push(HostSpec::default());
    }
    spec.hosts.iter_mut().for_each(|host| host.modes = ReplicationMode::ALL.to_vec());
    replication(ReplicationOp::Join { spec: Box::new(spec), exited: None })
}

fn join_with_host(host: HostSpec) -> Op {
    join_table(NodeSpec { hosts: vec![host], ..NodeSpec::default() })
}

fn join_with_endpoint(address: String, identity: String) -> Op {
    join_table(NodeSpec {
        failsafe: Some(FailsafeEndpoint { address, identity }),
        ..NodeSpec::default()
    })
}

fn join_with_error(error: CallbackError) -> Op {
    join_table(NodeSpec { errors: vec![error], ..NodeSpec::default() })
}

pub(in crate::ledger) fn position_reports(count: usize) -> Op {
    let position = ReplicaPosition::Empty;
    let report = PositionReport::new(GroupId(1), position);
    replication(ReplicationOp::Report {
        process: 0,
        seq: 1,
        seen_rev: 0,
        reports: vec![report; count],
    })
}

pub(in crate::ledger) fn route_command(command: ReplicationCommand) -> Op {
    replication(ReplicationOp::Command { command, expected: None, force: false })
}

pub(in crate::ledger) fn primary_op(step: PrimaryOp) -> Op {
    replication(ReplicationOp::Primary { lock: RequiredLock { key: key(0), token: LOCK }, step })
}

pub(in crate::ledger) fn gates(op: GateOp) -> Op {
    Op::Component(ComponentOp::Gates(op))
}

pub(in crate::ledger) fn catalog(op: CatalogOp) -> Op {
    Op::Component(ComponentOp::Catalog(op))
}

/// Builds a catalog batch: an atomic list of steps, such as create or alter. The ledger treats a
/// repeated batch ID as a retry. To keep IDs distinct, the ID is derived from the length of the
/// first step's object name and the number of steps.
pub(in crate::ledger) fn batch(steps: Vec<CatalogStep>) -> Op {
    let id = steps.first().map_or(0, |step| step.name().name.len() as u128);
    catalog(CatalogOp::Commit { id: id << 64 | steps.len() as u128, steps, seed: 1 })
}

pub(in crate::ledger) fn create_step(kind: &str, name: &str, payload: usize) -> CatalogStep {
    let (name, payload) = (ObjectName::new(kind, name), vec![7; payload].into());
    CatalogStep::Create { name, parent: None, payload, if_not_exists: true }
}

fn alter_step(name: &str, edit: ObjectEdit) -> CatalogStep {
    let name = ObjectName::new("k", name);
    CatalogStep::Alter { name, edit, expected: None, if_exists: true }
}

/// Builds steps whose names and payloads total `bytes` bytes. The kind and name of each step take 5
/// bytes.
fn steps_with_size(mut bytes: usize) -> Vec<CatalogStep> {
    let mut steps = Vec::new();
    while bytes > 0 {
        let name = format!("{:04}", steps.len());
        let payload = bytes.saturating_sub(5).min(PAYLOAD_MAX);
        bytes = bytes.saturating_sub(5 + payload);
        steps.push(create_step("k", &name, payload));
    }
    steps
}

/// The variable-length fields of all operations. Keys are omitted: `Key` enforces its own limit.
pub(crate) const FIELDS: &[BoundedField] = &[
    BoundedField {
        name: "name",
        max: NODE_ID_MAX,
        op: |n| Op::OpenSession { secret: 2, name: text(n), ttl_ms: 3_600_000 },
    },
    BoundedField {
        name: "name",
        max: NODE_ID_MAX,
        op: |n| Op::TakeOver {
            old_secret: 2,
            secret: 3,
            name: text(n),
            ttl_ms: 3_600_000,
            keep_locks: true,
            predecessor_exited: false,
        },
    },
    BoundedField {
        name: "metadata",
        max: METADATA_MAX,
        op: |n| Op::Acquire { key: key(n), spec: metadata(n), wait_ms: None, req: 2 },
    },
    BoundedField {
        name: "metadata",
        max: METADATA_MAX,
        op: |n| Op::AcquireAll { keys: vec![key(n)], spec: metadata(n), wait_ms: None, req: 3 },
    },
    BoundedField {
        name: "keys",
        max: KEYS_MAX,
        op: |n| Op::AcquireAll {
            keys: (0..n).map(key).collect(),
            spec: Spec::default(),
            wait_ms: Some(u64::MAX),
            req: 4,
        },
    },
    BoundedField {
        name: "keys",
        max: KEYS_MAX,
        op: |n| Op::Cancel { keys: (1..=n).map(key).collect(), req: 5 },
    },
    BoundedField {
        name: "metadata",
        max: METADATA_MAX,
        op: |n| Op::Annotate { key: key(0), token: LOCK, metadata: vec![7; n] },
    },
    BoundedField {
        name: "reason",
        max: REVOKE_REASON_MAX,
        op: |n| Op::Revoke { key: key(0), token: None, reason: text(n), force_after_ms: None },
    },
    BoundedField {
        name: "name",
        max: NODE_ID_MAX,
        op: |n| Op::EndSessions { name: text(n), from: SessionId(0) },
    },
    BoundedField {
        name: "reason",
        max: REVOKE_REASON_MAX,
        op: |n| Op::RevokeUpTo {
            key: key(0),
            max_token: LOCK,
            reason: text(n),
            force_after_ms: None,
        },
    },
    BoundedField {
        name: "name",
        max: NODE_ID_MAX,
        op: |n| Op::EndSessionsUpTo { name: text(n), from: SessionId(0), max_session: SESSION },
    },
    BoundedField {
        name: "to",
        max: NODE_ID_MAX,
        op: |n| Op::HandOver { key: key(0), token: LOCK, to: text(n) },
    },
    BoundedField {
        name: "holder",
        max: NODE_ID_MAX,
        op: |n| {
            Op::from(IssuedLeaseOp::Promote {
                by: RequiredLock { key: key(0), token: LOCK },
                lease_key: key(n),
                holder: text(n),
                epoch: 0,
            })
        },
    },
    BoundedField {
        name: "acl",
        max: ACL_MAX,
        op: |n| Op::Component(ComponentOp::Acl(AclOp::Set("#".repeat(n)))),
    },
    BoundedField {
        name: "address",
        max: NODE_TEXT_MAX,
        op: |n| join_with_host(HostSpec { address: text(n), ..HostSpec::default() }),
    },
    BoundedField {
        name: "labels",
        max: NODE_LABELS_MAX,
        op: |n| {
            let labels = names(n).map(|name| (name, String::new())).collect();
            join_table(NodeSpec { labels, ..NodeSpec::default() })
        },
    },
    BoundedField {
        name: "labels",
        max: NODE_TEXT_MAX,
        op: |n| join_table(NodeSpec { labels: [(text(n), text(n))].into(), ..NodeSpec::default() }),
    },
    BoundedField {
        name: "group",
        max: GROUP_NAME_MAX,
        op: |n| join_with_host(HostSpec { group: Some(text(n)), ..HostSpec::default() }),
    },
    BoundedField {
        name: "errors",
        max: CALLBACK_ERRORS_MAX,
        op: |n| {
            join_table(NodeSpec {
                errors: vec![CallbackError::default(); n],
                ..NodeSpec::default()
            })
        },
    },
    BoundedField {
        name: "errors",
        max: NOTE_MAX,
        op: |n| join_with_error(CallbackError { callback: text(n), ..CallbackError::default() }),
    },
    BoundedField {
        name: "errors",
        max: NOTE_MAX,
        op: |n| join_with_error(CallbackError { group: Some(text(n)), ..CallbackError::default() }),
    },
    BoundedField {
        name: "errors",
        max: NOTE_MAX,
        op: |n| join_with_error(CallbackError { message: text(n), ..CallbackError::default() }),
    },
    BoundedField {
        name: "group",
        max: GROUP_NAME_MAX,
        op: |n| replication(ReplicationOp::Dropped { group: text(n), rev: 1 }),
    },
    BoundedField {
        name: "primary",
        max: NODE_ID_MAX,
        op: |n| {
            route_command(ReplicationCommand::create_group(GroupSpec {
                primary: Some(text(n)),
                ..GroupSpec::new("g", [text(n.min(NODE_ID_MAX))])
            }))
        },
    },
    BoundedField {
        name: "group",
        max: GROUP_NAME_MAX,
        op: |n| {
            route_command(ReplicationCommand::AlterGroup {
                group: text(n),
                config: GroupConfig::new().size(1),
            })
        },
    },
    BoundedField {
        name: "note",
        max: NOTE_MAX,
        op: |n| primary_op(PrimaryOp::CancelSwitchover(text(n))),
    },
    BoundedField {
        name: "note",
        max: NOTE_MAX,
        op: |n| primary_op(PrimaryOp::SetFault(Some(text(n)))),
    },
    BoundedField {
        name: "hosts",
        max: REPLICA_HOSTS_MAX,
        op: |n| {
            let hosts = (0..n).map(|index| HostSpec {
                group: Some(format!("g{index:06}")),
                ..HostSpec::default()
            });
            join_table(NodeSpec { hosts: hosts.collect(), ..NodeSpec::default() })
        },
    },
    BoundedField {
        name: "failsafe_listen",
        max: NODE_TEXT_MAX,
        op: |n| join_with_endpoint(text(n), text(1)),
    },
    BoundedField {
        name: "identity",
        max: NODE_TEXT_MAX,
        op: |n| join_with_endpoint(text(1), text(n)),
    },
    BoundedField {
        name: "promisers",
        max: REPLICAS_MAX,
        op: |n| primary_op(PrimaryOp::SetPromisers { promisers: names(n).collect(), rev: 1 }),
    },
    BoundedField {
        name: "promisers",
        max: NODE_ID_MAX,
        op: |n| primary_op(PrimaryOp::SetPromisers { promisers: vec![text(n)], rev: 1 }),
    },
    BoundedField {
        name: "reason",
        max: NOTE_MAX,
        op: |n| join_with_host(HostSpec { unhealthy: Some(text(n)), ..HostSpec::default() }),
    },
    BoundedField {
        name: "node",
        max: NODE_ID_MAX,
        op: |n| primary_op(PrimaryOp::RequestSwitchover(text(n))),
    },
    BoundedField {
        name: "node",
        max: NODE_ID_MAX,
        op: |n| primary_op(PrimaryOp::Admit { node: text(n), rev: 0 }),
    },
    BoundedField {
        name: "holders",
        max: REPLICAS_MAX,
        op: |n| primary_op(PrimaryOp::ConfirmMembership { holders: names(n).collect(), rev: 0 }),
    },
    BoundedField {
        name: "holders",
        max: NODE_ID_MAX,
        op: |n| primary_op(PrimaryOp::ConfirmMembership { holders: vec![text(n)], rev: 0 }),
    },
    BoundedField { name: "reports", max: REPORTS_MAX, op: position_reports },
    BoundedField {
        name: "gossip",
        max: GOSSIP_ADDRESS_MAX,
        op: |n| GossipOp::Join { address: text(n), secret: GossipSecret::default() }.into(),
    },
    BoundedField {
        name: "group",
        max: GROUP_NAME_MAX,
        op: |n| route_command(ReplicationCommand::create_group(GroupSpec::new(&text(n), ["n"]))),
    },
    BoundedField {
        name: "replicas",
        max: REPLICAS_MAX,
        op: |n| {
            let replicas = names(n).collect();
            route_command(ReplicationCommand::create_group(GroupSpec {
                name: "g".into(),
                replicas,
                ..GroupSpec::default()
            }))
        },
    },
    BoundedField {
        name: "replicas",
        max: NODE_ID_MAX,
        op: |n| {
            let replicas = vec![text(n)];
            route_command(ReplicationCommand::create_group(GroupSpec {
                name: "g".into(),
                replicas,
                ..GroupSpec::default()
            }))
        },
    },
    BoundedField {
        name: "shards",
        max: RANGES_MAX,
        op: |n| {
            let run = |n: usize| ShardRange { first: 2 * n as u32, last: 2 * n as u32 };
            let (ranges, to) = ((0..n).map(run).collect(), "g".into());
            route_command(ReplicationCommand::Migrate { ranges, to, max_pause: None })
        },
    },
    BoundedField {
        name: "group",
        max: GROUP_NAME_MAX,
        op: |n| {
            route_command(ReplicationCommand::Migrate {
                ranges: vec![ShardRange { first: 0, last: 0 }],
                to: text(n),
                max_pause: None,
            })
        },
    },
    BoundedField {
        name: "group",
        max: GROUP_NAME_MAX,
        op: |n| {
            route_command(ReplicationCommand::Assign {
                ranges: vec![ShardRange { first: 0, last: 0 }],
                to: text(n),
            })
        },
    },
    BoundedField {
        name: "node",
        max: NODE_ID_MAX,
        op: |n| {
            route_command(ReplicationCommand::ChangeReplica {
                group: "g".into(),
                change: ReplicaChange::Add(text(n)),
            })
        },
    },
    BoundedField {
        name: "replaces",
        max: NODE_ID_MAX,
        op: |n| {
            route_command(ReplicationCommand::ChangeReplica {
                group: "g".into(),
                change: ReplicaChange::Replace { old: text(n), new: "n".into() },
            })
        },
    },
    BoundedField {
        name: "node",
        max: NODE_ID_MAX,
        op: |n| route_command(ReplicationCommand::Switchover { group: "g".into(), node: text(n) }),
    },
    BoundedField {
        name: "node",
        max: NODE_ID_MAX,
        op: |n| route_command(ReplicationCommand::Evacuate(text(n))),
    },
    BoundedField {
        name: "nodes",
        max: COMMAND_NODES_MAX,
        op: |n| route_command(ReplicationCommand::Decommission(names(n).collect())),
    },
    BoundedField {
        name: "note",
        max: NOTE_MAX,
        op: |n| {
            primary_op(PrimaryOp::Migrate {
                id: 1,
                step: MigrationOp::Unfence { attempt: 0, note: text(n) },
            })
        },
    },
    BoundedField {
        name: "node",
        max: NODE_ID_MAX,
        op: |n| primary_op(PrimaryOp::Exclude { node: text(n) }),
    },
    BoundedField { name: "id", max: NAME_MAX, op: |n| define_schedule(schedule(&text(n))) },
    BoundedField {
        name: "cron",
        max: CRON_MAX,
        op: |n| define_schedule(Schedule { cron: padded_cron(n), ..schedule("cron") }),
    },
    BoundedField {
        name: "params",
        max: PARAMS_MAX,
        op: |n| define_schedule(Schedule { params: text(n), ..schedule("params") }),
    },
    BoundedField {
        name: "attributes",
        max: PARAMS_MAX,
        op: |n| {
            define_schedule(Schedule {
                attributes: BTreeMap::from([(String::new(), text(n))]),
                ..schedule("attributes")
            })
        },
    },
    BoundedField {
        name: "tasks",
        max: TASKS_MAX,
        op: |n| {
            define_schedule(Schedule {
                tasks: names(n).map(|name| task(&name)).collect(),
                ..schedule("tasks")
            })
        },
    },
    BoundedField {
        name: "tasks",
        max: NAME_MAX,
        op: |n| define_schedule(Schedule { tasks: vec![task(&text(n))], ..schedule("task") }),
    },
    BoundedField {
        name: "tasks",
        max: NAME_MAX,
        op: |n| {
            define_schedule(Schedule {
                tasks: vec![Task { kind: text(n), ..Task::default() }],
                ..schedule("kind")
            })
        },
    },
    BoundedField {
        name: "tasks: params",
        max: PARAMS_MAX,
        op: |n| {
            define_schedule(Schedule {
                tasks: vec![Task { params: text(n), ..task("a") }],
                ..schedule("task-params")
            })
        },
    },
    BoundedField {
        name: "after",
        max: TASKS_MAX,
        op: |n| {
            let after = vec![TaskDependency { task: "a".into(), allow_failure: false }; n];
            define_schedule(Schedule {
                tasks: vec![task("a"), Task { after, ..task("b") }],
                ..schedule("after")
            })
        },
    },
    BoundedField {
        name: "after",
        max: NAME_MAX,
        op: |n| {
            let after = vec![TaskDependency { task: text(n), allow_failure: true }];
            let first = text(n.min(NAME_MAX));
            define_schedule(Schedule {
                tasks: vec![task(&first), Task { after, ..task("b") }],
                ..schedule("after-name")
            })
        },
    },
    BoundedField {
        name: "retry_on",
        max: RETRY_ON_MAX.0,
        op: |n| {
            define_schedule(Schedule {
                tasks: vec![Task { retry_on: vec![String::new(); n], ..task("a") }],
                ..schedule("retries")
            })
        },
    },
    BoundedField {
        name: "retry_on",
        max: RETRY_ON_MAX.1,
        op: |n| {
            define_schedule(Schedule {
                tasks: vec![Task { retry_on: vec![text(n)], ..task("a") }],
                ..schedule("retry")
            })
        },
    },
    BoundedField {
        name: "budgets",
        max: 16,
        op: |n| {
            define_schedule(Schedule {
                budgets: names(n).map(|name| (name, 1)).collect(),
                ..schedule("budgets")
            })
        },
    },
    BoundedField {
        name: "budgets",
        max: NAME_MAX,
        op: |n| define_schedule(Schedule { budgets: [(text(n), 1)].into(), ..schedule("budget") }),
    },
    BoundedField {
        name: "requires",
        max: crate::ledger::schedules::REQUIRES_MAX,
        op: |n| {
            define_schedule(Schedule {
                requires: names(n).map(|name| (name, String::new())).collect(),
                ..schedule("requires")
            })
        },
    },
    BoundedField {
        name: "requires",
        max: NAME_MAX,
        op: |n| {
            define_schedule(Schedule { requires: [(text(n), text(n))].into(), ..schedule("label") })
        },
    },
    BoundedField {
        name: "windows",
        max: WINDOWS_MAX,
        op: |n| {
            define_schedule(Schedule {
                windows: vec![TimeWindow { from_min: 0, to_min: 0, days: 1 }; n],
                ..schedule("windows")
            })
        },
    },
    BoundedField {
        name: "schedule",
        max: NAME_MAX,
        op: |n| Op::from(OrchOp::Remove { schedule: text(n), expected: None }),
    },
    BoundedField {
        name: "kinds",
        max: KINDS_MAX,
        op: |n| join(names(n).collect(), BTreeMap::new()),
    },
    BoundedField {
        name: "kinds",
        max: NAME_MAX,
        op: |n| join(vec!["t".into(), text(n)], BTreeMap::new()),
    },
    BoundedField {
        name: "labels",
        max: LABELS_MAX,
        op: |n| join(vec!["t".into()], names(n).map(|name| (name, String::new())).collect()),
    },
    BoundedField {
        name: "labels",
        max: NAME_MAX,
        op: |n| join(vec!["t".into()], [(text(n), text(n))].into()),
    },
    BoundedField { name: "schedule", max: NAME_MAX, op: |n| claim(&text(n), "") },
    BoundedField { name: "target", max: NAME_MAX, op: |n| claim("s", &text(n)) },
    BoundedField { name: "schedule", max: NAME_MAX, op: |n| skip(&text(n), "") },
    BoundedField { name: "target", max: NAME_MAX, op: |n| skip("s", &text(n)) },
    BoundedField {
        name: "schedule",
        max: NAME_MAX,
        op: |n| Op::from(trigger(&text(n), "", "", None)),
    },
    BoundedField {
        name: "target",
        max: NAME_MAX,
        op: |n| Op::from(trigger("s", &text(n), "", None)),
    },
    BoundedField { name: "key", max: NAME_MAX, op: |n| Op::from(trigger("s", "", &text(n), None)) },
    BoundedField {
        name: "params",
        max: PARAMS_MAX,
        op: |n| Op::from(trigger("s", "", "", Some(text(n)))),
    },
    BoundedField {
        name: "checkpoint",
        max: CHECKPOINT_MAX,
        op: |n| {
            Op::from(OrchOp::Checkpoint {
                run: RUN,
                token: ATTEMPT,
                task: 0,
                data: vec![7; n],
                number: 0,
            })
        },
    },
    BoundedField {
        name: "message",
        max: TEXT_MAX,
        op: |n| {
            Op::from(OrchOp::Finish {
                run: RUN,
                token: ATTEMPT,
                end: AttemptOutcome::Failed,
                message: text(n),
                now_ms: 1,
                report: None,
            })
        },
    },
    BoundedField {
        name: "reason",
        max: TEXT_MAX,
        op: |n| Op::from(OrchOp::Cancel { run: RUN, reason: text(n), now_ms: 1 }),
    },
    BoundedField {
        name: "note",
        max: TEXT_MAX,
        op: |n| Op::from(OrchOp::Pause { schedule: Some("s".into()), note: text(n), until_ms: 9 }),
    },
    BoundedField {
        name: "schedule",
        max: NAME_MAX,
        op: |n| {
            Op::from(OrchOp::Pause { schedule: Some(text(n)), note: String::new(), until_ms: 9 })
        },
    },
    BoundedField {
        name: "schedule",
        max: NAME_MAX,
        op: |n| Op::from(OrchOp::Unpause { schedule: Some(text(n)) }),
    },
    BoundedField {
        name: "schedule",
        max: NAME_MAX,
        op: |n| Op::from(OrchOp::Reset { schedule: Some(text(n)) }),
    },
    BoundedField {
        name: "name",
        max: NAME_MAX,
        op: |n| Op::from(OrchOp::Budget { name: text(n), limit: 9 }),
    },
    BoundedField {
        name: "gate",
        max: NODE_ID_MAX,
        op: |n| gates(GateOp::Campaign { lease_key: key(0), gate: text(n) }),
    },
    BoundedField {
        name: "record",
        max: HANDOVER_RECORD_MAX,
        op: |n| {
            let (lease_key, token) = (key(0), Token(1));
            gates(GateOp::SetRecord { lease_key, token, sequence: 0, record: vec![1; n] })
        },
    },
    BoundedField {
        name: "kinds",
        max: HOST_KINDS_MAX,
        op: |n| {
            let kinds = vec!["k".to_owned(); n];
            catalog(CatalogOp::Open {
                seq: n as u64,
                kinds,
                position: None,
                seed: 1,
                checks: false,
            })
        },
    },
    BoundedField {
        name: "kinds",
        max: KIND_MAX,
        op: |n| {
            let kinds = vec!["k".to_owned(), text(n)];
            catalog(CatalogOp::Open {
                seq: 99 + n as u64,
                kinds,
                position: None,
                seed: 1,
                checks: false,
            })
        },
    },
    BoundedField {
        name: "old versions",
        max: OLD_VERSIONS_MAX,
        op: |n| {
            let old = (0..n as u64).map(|family| FamilyVersion { family, version: 1 }).collect();
            let (number, error) = (1 << 32, String::new());
            catalog(CatalogOp::Report {
                registration: 1,
                seq: number,
                applied: 0,
                old_versions: old,
                error,
            })
        },
    },
    BoundedField {
        name: "error",
        max: HOST_ERROR_MAX,
        op: |n| {
            let (number, old) = (1 << 33, Vec::new());
            catalog(CatalogOp::Report {
                registration: 1,
                seq: number,
                applied: 0,
                old_versions: old,
                error: text(n),
            })
        },
    },
    BoundedField {
        name: "steps",
        max: STEPS_MAX,
        op: |n| batch(names(n).map(|name| create_step("k", &name, 0)).collect()),
    },
    BoundedField { name: "batch", max: BATCH_MAX, op: |n| batch(steps_with_size(n)) },
    BoundedField {
        name: "kind",
        max: KIND_MAX,
        op: |n| batch(vec![create_step(&text(n), "n", 0)]),
    },
    BoundedField {
        name: "name",
        max: OBJECT_NAME_MAX,
        op: |n| batch(vec![create_step("k", &text(n), 0)]),
    },
    BoundedField {
        name: "parent",
        max: OBJECT_NAME_MAX,
        op: |n| {
            let mut step = create_step("k", "child", 0);
            if let CatalogStep::Create { parent, .. } = &mut step {
                *parent = Some(ObjectName::new("", &text(n)));
            }
            batch(vec![step])
        },
    },
    BoundedField {
        name: "payload",
        max: PAYLOAD_MAX,
        op: |n| batch(vec![create_step("k", "payload", n)]),
    },
    BoundedField {
        name: "payload",
        max: PAYLOAD_MAX,
        op: |n| batch(vec![alter_step("payload", ObjectEdit::Payload(vec![8; n].into()))]),
    },
    BoundedField {
        name: "id",
        max: NAME_MAX,
        op: |n| batch(vec![CatalogStep::create_schedule(schedule(&text(n)), true, 1)]),
    },
    BoundedField {
        name: "new name",
        max: OBJECT_NAME_MAX,
        op: |n| batch(vec![alter_step("payload", ObjectEdit::Rename(text(n)))]),
    },
];
