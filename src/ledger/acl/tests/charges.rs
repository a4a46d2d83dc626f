//! Tests that every [`Resource`] has a quota, and that removing an item releases its charge.

use std::sync::Arc;

use crate::base::{FeatureLevel, Key, SessionId, Token};
use crate::ledger::acl::{AclOp, Caller, ClientOp, Item, Resource, quota_of};
use crate::ledger::catalog::{CatalogOp, CatalogStep, ObjectName, PAYLOAD_MAX};
use crate::ledger::schedules::{
    AttemptOutcome, CHECKPOINT_MAX, Claim, OrchOp, OrchOutcome, OverlapPolicy, PARAMS_MAX,
    RECORD_BYTES_MAX, Schedule, WindowStatus,
};
use crate::ledger::testing::bounds_probe::{
    SESSION, define_schedule, join, schedule, session_request, setup_requests, skip, trigger,
};
use crate::ledger::{
    ClaimOp, ComponentOutcome, GateOp, IssuedLeaseOp, Ledger, LogEntry, LogId, Op, Outcome, Params,
    Rejection, Request, RequiredLock, Restore, Spec, Stamp,
};

/// [`Resource::RecordBytes`] is never charged to an operation's sender, and has a test of its own.
const RESOURCES: [Resource; 13] = [
    Resource::Jobs,
    Resource::IssuedLeases,
    Resource::Campaigns,
    Resource::HandoverRecords,
    Resource::Schedules,
    Resource::ScheduleBytes,
    Resource::Budgets,
    Resource::CatalogBytes,
    Resource::CatalogKinds,
    Resource::CatalogHosts,
    Resource::Workers,
    Resource::WorkerBytes,
    Resource::CheckpointBytes,
];

fn key(number: u64) -> Key {
    Key::new(format!("k{number}").as_bytes()).unwrap()
}

fn commit(id: u64, step: CatalogStep) -> Op {
    CatalogOp::Commit { id: id.into(), steps: vec![step], seed: 1 }.into()
}

fn create(name: ObjectName, bytes: usize) -> CatalogStep {
    let payload = Arc::from(vec![0; bytes]);
    CatalogStep::Create { name, parent: None, payload, if_not_exists: false }
}

/// Returns the name of object number `n`. For [`Resource::CatalogKinds`], each object has its own
/// kind.
fn object(resource: Resource, n: u64) -> ObjectName {
    let length = if resource == Resource::CatalogKinds { n as usize } else { 1 };
    ObjectName::new(&"t".repeat(length), &n.to_string())
}

struct Fixture {
    ledger: Ledger,
    ticks_ms: u64,
}

impl Fixture {
    fn new() -> Fixture {
        Fixture::at_level(FeatureLevel::CURRENT)
    }

    fn at_level(level: FeatureLevel) -> Fixture {
        let ledger = Ledger::at_level(Params { max_step_ms: u64::MAX, ..Params::default() }, level);
        let mut fixture = Fixture { ledger, ticks_ms: 1 };
        setup_requests().into_iter().for_each(|request| _ = fixture.apply(request));
        fixture
    }

    fn apply(&mut self, request: Request) -> Outcome {
        let at = LogId { term: 1, index: self.ledger.applied().index + 1 };
        let stamp = Stamp { term: 1, instance_id: 1, ticks_ms: self.ticks_ms };
        let (entry, mut outcomes) =
            (LogEntry { unix_ms: 0, stamp, ops: vec![request] }, Vec::new());
        self.ledger.apply(at, &entry, None, &mut outcomes, &mut Vec::new());
        outcomes[0]
    }

    fn restore(&mut self) {
        let mut restore = Restore::new();
        self.ledger.snapshot(&mut |part| restore.push(part)).unwrap();
        self.ledger = restore.finish().unwrap();
    }

    fn open_session(&mut self, secret: u64) -> SessionId {
        let op = Op::OpenSession { secret: (secret + 1).into(), name: "s".into(), ttl_ms: 1_000 };
        let Outcome::Session { id, .. } = self.apply(session_request(op)) else { panic!() };
        id
    }

    /// Applies an operation of a client with a quota of 1%.
    fn apply_as(&mut self, client: &str, session: SessionId, op: Op) -> Outcome {
        let Op::Component(op) = op else { panic!() };
        let caller = Caller { name: Some(client.into()), quota_percent: 1, ddl_prefixes: vec![] };
        self.apply(Request { session, seq: 0, op: Op::Client(Box::new(ClientOp { caller, op })) })
    }

    fn execute(&mut self, op: impl Into<Op>) -> OrchOutcome {
        match self.apply(session_request(op.into())) {
            Outcome::Component(ComponentOutcome::Schedules(outcome)) => outcome,
            other => panic!("{other:?}"),
        }
    }

    /// Starts a run on a worker of the client. Returns the operation that saves its checkpoint.
    fn checkpoint(&mut self, client: &str, n: u64) -> Op {
        let open = Op::OpenSession { secret: (n + 1).into(), name: client.into(), ttl_ms: 600_000 };
        let Outcome::Session { id: worker, .. } = self.apply(session_request(open)) else {
            panic!()
        };
        // Another client pays for the registration, so that its quota does not end the test.
        self.apply_as(&format!("c{n}"), worker, join(vec!["t".into()], Default::default()));
        let id = format!("c{n}");
        let OrchOutcome::Written { revision } = self.execute(define_schedule(schedule(&id))) else {
            panic!()
        };
        let OrchOutcome::Triggered { run, .. } = self.execute(trigger(&id, "", "", None)) else {
            panic!()
        };
        let window = WindowStatus::Open { until_ms: i64::MAX };
        let assigned = self.execute(OrchOp::Assign { run, revision, worker, now_ms: 1, window });
        let OrchOutcome::Claimed { token, .. } = assigned else { panic!("{assigned:?}") };
        OrchOp::Checkpoint { run, token, task: 0, data: vec![7; CHECKPOINT_MAX], number: 0 }.into()
    }

    fn used(&self, client: &str, resource: Resource) -> u64 {
        self.ledger.components.acl.charges.used(client, resource)
    }

    /// Returns an operation that adds item number `n`, and the session from which to send it.
    fn addition(&mut self, client: &str, resource: Resource, n: u64) -> (SessionId, Op) {
        let op = match resource {
            Resource::Jobs => ClaimOp::Claim { job: key(n), tick_ms: 1, nonce: 1 }.into(),
            Resource::IssuedLeases => {
                let by = RequiredLock { key: key(0), token: Token(1) };
                IssuedLeaseOp::Promote { by, lease_key: key(n), holder: "h".into(), epoch: 0 }
                    .into()
            }
            Resource::Campaigns => {
                let op = GateOp::Campaign { lease_key: key(n), gate: "g".into() };
                return (self.open_session(n), op.into());
            }
            Resource::HandoverRecords => {
                let op = Op::Acquire { key: key(n), spec: Spec::default(), wait_ms: None, req: n };
                let Outcome::Granted { token, .. } = self.apply(session_request(op)) else {
                    panic!()
                };
                GateOp::SetRecord { lease_key: key(n), token, sequence: 0, record: vec![1] }.into()
            }
            // A schedule can be defined directly or in a catalog batch.
            Resource::Schedules if n.is_multiple_of(2) => {
                commit(n, CatalogStep::create_schedule(schedule(&n.to_string()), false, 1))
            }
            Resource::Schedules => {
                let schedule = Box::new(schedule(&n.to_string()));
                OrchOp::Define { schedule, expected: None, now_ms: 1 }.into()
            }
            Resource::ScheduleBytes => trigger("s", "", "", Some("p".repeat(PARAMS_MAX))).into(),
            Resource::Workers => return (self.open_session(n), OrchOp::Time { now_ms: 1 }.into()),
            Resource::WorkerBytes => {
                let kinds = (0..64).map(|n| format!("{n:x<128}")).collect();
                return (self.open_session(n), join(kinds, Default::default()));
            }
            Resource::CheckpointBytes => self.checkpoint(client, n),
            Resource::RecordBytes => unreachable!(),
            Resource::Budgets => OrchOp::Budget { name: n.to_string(), limit: 1 }.into(),
            Resource::CatalogBytes | Resource::CatalogKinds => {
                commit(n, create(object(resource, n), PAYLOAD_MAX))
            }
            Resource::CatalogHosts => {
                let kinds = Vec::new();
                let op = CatalogOp::Open { seq: 1, kinds, position: None, seed: 1, checks: false };
                return (self.open_session(n), op.into());
            }
        };
        (SESSION, op)
    }

    /// Adds item number `n` for a client with a quota of 1%. Returns whether the quota allowed it.
    fn add(&mut self, client: &str, resource: Resource, n: u64) -> bool {
        let (session, op) = self.addition(client, resource, n);
        // Jobs need no session. Do not use a session for them: `remove_first` removes a job by
        // advancing the clock, and that also expires all sessions.
        let session = if resource == Resource::Jobs { SessionId(0) } else { session };
        match self.apply_as(client, session, op) {
            Outcome::Component(_) => true,
            Outcome::Rejected(Rejection::Quota { resource: exceeded, .. }) => {
                assert_eq!(exceeded, resource);
                false
            }
            other => panic!("{other:?}"),
        }
    }

    /// Removes item number 1. Returns false if items of this resource are never removed.
    fn remove_first(&mut self, resource: Resource) -> bool {
        let op = match resource {
            Resource::IssuedLeases => return false,
            Resource::RecordBytes => unreachable!(),
            Resource::CheckpointBytes => {
                let token = self.ledger.with_orchestrator(|state| state.run(2)?.token).unwrap();
                let (end, message) = (AttemptOutcome::Succeeded, String::new());
                OrchOp::Finish { run: 2, token, end, message, now_ms: 1, report: None }.into()
            }
            Resource::Jobs
            | Resource::Campaigns
            | Resource::CatalogHosts
            | Resource::Workers
            | Resource::WorkerBytes => {
                self.ticks_ms += 31 * 86_400_000;
                Op::Tick
            }
            Resource::HandoverRecords => {
                let token = self.ledger.lock(&key(1)).unwrap().holders[0].token;
                GateOp::SetRecord { lease_key: key(1), token, sequence: 1, record: vec![] }.into()
            }
            Resource::Schedules => OrchOp::Remove { schedule: "1".into(), expected: None }.into(),
            Resource::ScheduleBytes => {
                OrchOp::Cancel { run: 2, reason: String::new(), now_ms: 1 }.into()
            }
            Resource::Budgets => OrchOp::Budget { name: "1".into(), limit: 0 }.into(),
            Resource::CatalogBytes | Resource::CatalogKinds => {
                let name = object(resource, 1);
                commit(u64::MAX, CatalogStep::Drop { name, cascade: false, if_exists: false })
            }
        };
        self.apply(session_request(op));
        true
    }
}

#[test]
fn client_at_its_quota_of_any_resource_does_not_affect_others() {
    for resource in RESOURCES {
        let mut fixture = Fixture::new();
        let rejected = (1..2_000).find(|n| !fixture.add("greedy", resource, *n));
        let next = rejected.unwrap_or_else(|| panic!("{resource:?} has no quota")) + 1;
        assert!(next > 2, "{resource:?}: the first item was rejected");
        fixture.restore();
        assert!(!fixture.add("greedy", resource, next), "{resource:?}: snapshots keep charges");
        assert!(fixture.add("other", resource, next + 1), "{resource:?}");
        if fixture.remove_first(resource) {
            assert!(fixture.add("greedy", resource, next + 2), "{resource:?} was not released");
        }
    }
}

#[test]
fn checkpoints_are_not_charged_before_their_feature_level() {
    let mut fixture = Fixture::at_level(FeatureLevel(2));
    assert!((1..30).all(|n| fixture.add("greedy", Resource::CheckpointBytes, n)));
    assert_eq!(fixture.used("greedy", Resource::CheckpointBytes), 0);
}

#[test]
fn author_of_a_schedule_pays_for_its_records() {
    let mut fixture = Fixture::new();
    fixture.apply(session_request(AclOp::Set("greedy quota 1%".into()).into()));
    for id in ["s", "plain"] {
        fixture.apply_as("greedy", SESSION, define_schedule(schedule(id)));
    }
    let elsewhere = quota_of(RECORD_BYTES_MAX, 1) - 1_000;
    let charges = &mut fixture.ledger.components.acl.charges;
    charges.set(Item::ScheduleRecords("large".into()), Some("greedy"), elsewhere);
    let may_run = |fixture: &mut Fixture, id| {
        matches!(fixture.execute(trigger(id, "", "", None)), OrchOutcome::Triggered { .. })
    };
    assert!(may_run(&mut fixture, "s"));
    for target in 0..10 {
        assert_eq!(fixture.execute(skip("s", &target.to_string())), OrchOutcome::Done);
    }
    fixture.restore();
    assert!(!may_run(&mut fixture, "s"));
    assert!(may_run(&mut fixture, "plain"), "its records do not grow");
    fixture.execute(OrchOp::Remove { schedule: "s".into(), expected: None });
    assert_eq!(fixture.used("greedy", Resource::RecordBytes), elsewhere);
}

#[test]
fn author_of_a_schedule_pays_for_the_runs_of_its_ticks() {
    let mut fixture = Fixture::new();
    fixture.apply(session_request(AclOp::Set("greedy quota 1%".into()).into()));
    let (params, overlap) = ("p".repeat(PARAMS_MAX), OverlapPolicy::Allow(64));
    let mut large = Schedule { params, overlap, every_ms: 1_000, ..schedule("large") };
    large.tasks[0].params = large.params.clone();
    fixture.apply_as("greedy", SESSION, define_schedule(large));
    let definition = fixture.used("greedy", Resource::ScheduleBytes);
    let mut from_ms = 1;
    let refused = (1..200).find(|_| {
        let window = WindowStatus::Open { until_ms: i64::MAX };
        let (schedule, target, tick_ms) = ("large".into(), String::new(), from_ms + 1);
        let (revision, now_ms, worker) = (2, tick_ms, SESSION);
        let claim = Claim { schedule, target, revision, from_ms, tick_ms, now_ms, window, worker };
        from_ms = tick_ms;
        match fixture.execute(OrchOp::Claim(Box::new(claim))) {
            OrchOutcome::Claimed { .. } => false,
            OrchOutcome::Limit { .. } => true,
            other => panic!("{other:?}"),
        }
    });
    assert_eq!(refused, Some(quota_of(128 << 20, 1) / definition));
}

#[test]
fn lock_counts_for_its_name_until_nothing_remains_of_it() {
    let mut fixture = Fixture::new();
    let counts = |fixture: &Fixture| {
        let names = &fixture.ledger.sessions.names;
        let own = names.counts("web");
        assert_eq!((own.delays, own.extra_bytes), (names.delays, names.extra_bytes));
        (own.records, own.delays, own.extra_bytes)
    };
    let open = Op::OpenSession { secret: 7, name: "web".into(), ttl_ms: 1_000 };
    let Outcome::Session { id: session, .. } = fixture.apply(session_request(open)) else {
        panic!()
    };
    let key = Key::new(&[b'k'; 1_000]).unwrap();
    let spec = Spec { lock_delay_ms: 60_000, metadata: vec![7; 100], ..Spec::default() };
    let mut acquire = |req| {
        let op = Op::Acquire { key: key.clone(), spec: spec.clone(), wait_ms: Some(9_000), req };
        fixture.apply(Request { session, seq: 0, op })
    };
    let (Outcome::Granted { token, .. }, _) = (acquire(1), acquire(2)) else { panic!() };
    let op = Op::Annotate { key: key.clone(), token, metadata: vec![7; 500] };
    fixture.apply(Request { session, seq: 0, op });
    for (elapsed_ms, expected) in
        [(0, (2, 0, 2_500 + 4_356)), (2_000, (0, 1, 2_000)), (60_000, (0, 0, 0))]
    {
        fixture.ticks_ms += elapsed_ms;
        fixture.apply(session_request(Op::Tick));
        assert_eq!(counts(&fixture), expected);
        fixture.restore();
        assert_eq!(counts(&fixture), expected, "after a restore");
    }
    assert_eq!(fixture.ledger.sessions.names.index_of("web"), None);
}
