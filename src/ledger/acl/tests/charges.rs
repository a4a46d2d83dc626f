//! Tests that every [`Resource`] has a quota, and that removing an item releases its charge.

use std::sync::Arc;

use crate::base::{Key, SessionId, Token};
use crate::ledger::acl::{Caller, ClientOp, Resource};
use crate::ledger::bounds_probe::{
    SESSION, join, schedule, session_request, setup_requests, trigger,
};
use crate::ledger::catalog::{CatalogOp, CatalogStep, ObjectName, PAYLOAD_MAX};
use crate::ledger::schedules::{OrchOp, PARAMS_MAX};
use crate::ledger::{
    ClaimOp, GateOp, IssuedLeaseOp, Ledger, LogEntry, LogId, Op, Outcome, Params, Rejection,
    Request, RequiredLock, Restore, Spec, Stamp,
};

const RESOURCES: [Resource; 12] = [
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
        let ledger = Ledger::new(Params { max_step_ms: u64::MAX, ..Params::default() });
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

    /// Returns an operation that adds item number `n`, and the session from which to send it.
    fn addition(&mut self, resource: Resource, n: u64) -> (SessionId, Op) {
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
        let (session, Op::Component(op)) = self.addition(resource, n) else { panic!() };
        // Jobs need no session. Do not use a session for them: `remove_first` removes a job by
        // advancing the clock, and that also expires all sessions.
        let session = if resource == Resource::Jobs { SessionId(0) } else { session };
        let caller = Caller { name: Some(client.into()), quota_percent: 1, ddl_prefixes: vec![] };
        let op = Op::Client(Box::new(ClientOp { caller, op }));
        match self.apply(Request { session, seq: 0, op }) {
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
