//! A sample of every operation and query, for the tests of the ACL and for `tests/cost`.
//!
//! The `rows!` lists expand to exhaustive matches, so a new operation or query does not compile
//! until it has a row.

use std::collections::BTreeMap;

use crate::base::{Key, SessionId, Token};
use crate::ledger::catalog::{CatalogOp, CatalogQuery};
use crate::ledger::gossip::GossipQuery;
use crate::ledger::gossip::{GossipKeyOp, GossipOp, GossipSecret};
use crate::ledger::replication::{
    ExitLock, GroupId, NodeSpec, PrimaryOp, ProcessObservation, ProcessState, ReplicationCommand,
    ReplicationOp, ReplicationQuery, TopologyQuery, TopologyRange,
};
use crate::ledger::schedules::{
    AttemptOutcome, ChangeCursor, OrchOp, OrchQuery, StatusCursor, WindowStatus, WorkerQuery,
};
use crate::ledger::testing::bounds_probe::{self as probe, SESSION};
use crate::ledger::*;
use crate::ledger::{CommandSource, HistoryOp, HistoryQuery, HistoryRange};

const TTL_MS: u32 = 3_600_000;
const SHARED: LockMode = LockMode::Shared;
const SEMAPHORE: LockMode = LockMode::Semaphore { units: 1, limit: 1_000_000 };

fn key(name: impl AsRef<[u8]>) -> Key {
    Key::new(name.as_ref()).unwrap()
}

fn spec(mode: LockMode) -> Spec {
    Spec { mode, ttl_ms: TTL_MS, ..Spec::default() }
}

fn acquire(name: impl AsRef<[u8]>, mode: LockMode, wait_ms: WaitLimit, req: u64) -> Op {
    Op::Acquire { key: key(name), spec: spec(mode), wait_ms, req }
}

fn open(secret: u64) -> Op {
    Op::OpenSession { secret: secret.into(), name: format!("client-{secret}"), ttl_ms: TTL_MS }
}

/// A ledger in which [`SESSION`] holds N exclusive locks, N shared grants of one lock, and N
/// semaphore units.
pub(crate) struct ScaledLedger {
    pub ledger: Ledger,
    pub watches: WatchRegistry,
    size: u64,
    last_secret: u64,
    granter: RequiredLock,
}

impl ScaledLedger {
    pub fn new(size: u64) -> ScaledLedger {
        let ledger = Ledger::new(Params::default());
        let granter = RequiredLock { key: key("granter"), token: Token(0) };
        let mut fixture = ScaledLedger {
            ledger,
            watches: WatchRegistry::default(),
            size,
            last_secret: 1_000,
            granter,
        };
        for request in probe::setup_requests() {
            fixture.apply(request.session, request.op);
        }
        fixture.granter.token = fixture.hold("granter", LockMode::Exclusive);
        fixture.watches.add(&KeyPattern::Key(key("shared")));
        let waiter = fixture.new_session();
        for n in 0..size {
            let name = format!("lock/{n:06}");
            fixture.apply(SESSION, acquire(&name, LockMode::Exclusive, None, n));
            // Leave room for the grants of the samples.
            if n + 32 < HOLDERS_MAX.into() {
                fixture.apply(SESSION, acquire("shared", SHARED, None, n));
                fixture.apply(SESSION, acquire("semaphore", SEMAPHORE, None, n));
            }
            // The remaining tables have lower size limits, so they get only N / 8 items.
            if n % 8 == 0 {
                fixture.new_session();
                fixture.apply(waiter, acquire(&name, LockMode::Exclusive, Some(u64::MAX), n));
                fixture.apply(SESSION, ScaledLedger::claim(&name));
                fixture.apply(SESSION, fixture.promote(&name));
                fixture.watches.add(&KeyPattern::Prefix(format!("w{n:06}").into()));
            }
        }
        assert!(fixture.ledger.counts().locks > size);
        fixture
    }

    pub fn apply(&mut self, session: SessionId, op: Op) -> Outcome {
        let stamp = Stamp { term: 1, instance_id: 1, ticks_ms: self.ledger.clock_ms() };
        let ops = vec![Request { session, seq: 0, op }];
        let entry = LogEntry { unix_ms: self.ledger.last_unix_ms(), stamp, ops };
        let at = LogId { term: 1, index: self.ledger.applied().index + 1 };
        let mut outcomes = Vec::new();
        self.ledger.apply(at, &entry, Some(&mut self.watches), &mut outcomes, &mut Vec::new());
        outcomes[0]
    }

    fn next_secret(&mut self) -> u64 {
        self.last_secret += 1;
        self.last_secret
    }

    pub fn new_session(&mut self) -> SessionId {
        let op = open(self.next_secret());
        match self.apply(SessionId(0), op) {
            Outcome::Session { id, .. } => id,
            other => unreachable!("{other:?}"),
        }
    }

    /// Opens a session and returns its secret, which a takeover requires.
    fn new_secret(&mut self) -> u128 {
        self.new_session();
        self.last_secret.into()
    }

    /// Acquires a lock and returns the token. The new grant is last in the lock's holder list,
    /// which is the worst case for a linear search.
    fn hold(&mut self, name: &str, mode: LockMode) -> Token {
        match self.apply(SESSION, acquire(name, mode, None, u64::MAX)) {
            Outcome::Granted { token, .. } => token,
            other => unreachable!("{other:?}"),
        }
    }

    fn shared(&mut self) -> Token {
        self.hold("shared", SHARED)
    }

    fn claim(job: &str) -> Op {
        let claim = ClaimOp::Claim { job: key(job), tick_ms: 1, nonce: 1 };
        Op::Component(ComponentOp::Claims(claim))
    }

    fn promote(&self, name: &str) -> Op {
        let by = self.granter.clone();
        Op::from(IssuedLeaseOp::Promote { by, lease_key: key(name), holder: "h".into(), epoch: 0 })
    }

    /// Returns a prefix that matches the last ten locks, which is the worst case for a scan.
    pub fn last_keys(&self) -> Vec<u8> {
        format!("lock/{:05}", self.size / 10 - 1).into()
    }
}

pub(crate) struct Sample<T> {
    pub name: &'static str,
    build: fn(&mut ScaledLedger) -> T,
    is_match: fn(&T) -> bool,
}

impl<T> Sample<T> {
    /// Returns the sample, after creating the state that it refers to.
    pub fn build(&self, fixture: &mut ScaledLedger) -> T {
        let value = (self.build)(fixture);
        assert!((self.is_match)(&value), "the sample is in the wrong row: {}", self.name);
        value
    }
}

/// Builds a list of test rows from `pattern => value, ...;` lines. The patterns must be exhaustive.
macro_rules! rows {
    ($type:ty, $fixture:ident; $($pattern:pat => $($value:expr),+;)*) => {{
        let _exhaustive = |value: &$type| match value { $($pattern => ()),* };
        vec![$($(Sample::<$type> {
            name: stringify!($value),
            build: |#[allow(unused_variables)] $fixture| $value,
            is_match: |value| matches!(value, $pattern),
        }),+),*]
    }};
}

pub(crate) fn operations() -> Vec<Sample<Op>> {
    use {ComponentOp as C, Op::Component};
    fn text() -> String {
        "s".into()
    }
    rows! { Op, f;
        Op::OpenSession { .. } => open(f.next_secret());
        Op::Client(_) => Op::Client(Box::new(ClientOp {
            caller: Caller { name: Some(text()), quota_percent: 10, ddl_prefixes: Vec::new() },
            op: C::Claims(ClaimOp::Claim { job: key("charged"), tick_ms: 1, nonce: 1 }),
        }));
        Op::RenewSession => Op::RenewSession;
        Op::CloseSession => Op::CloseSession;
        Op::TakeOver { .. } => Op::TakeOver {
            old_secret: f.new_secret(), secret: 2, name: text(), ttl_ms: TTL_MS, keep_locks: true,
            predecessor_exited: true,
        };
        Op::Acquire { .. } =>
            acquire("free", LockMode::Exclusive, None, 1),
            acquire("shared", SHARED, None, 1),
            acquire("semaphore", SEMAPHORE, None, 1),
            acquire("lock/000001", LockMode::Exclusive, Some(1_000), 1);
        Op::AcquireAll { .. } => Op::AcquireAll {
            keys: vec![key("shared"), key("other")], spec: spec(SHARED), wait_ms: None, req: 2,
        };
        Op::Cancel { .. } => Op::Cancel { keys: vec![key("shared")], req: f.size - 1 };
        Op::Release { .. } => Op::Release { key: key("shared"), token: f.shared() };
        Op::ReleaseAll => Op::ReleaseAll;
        Op::Renew { .. } => Op::Renew { key: key("shared"), token: f.shared(), ttl_ms: TTL_MS };
        Op::ForceRelease { .. } =>
            Op::ForceRelease { key: key("shared"), token: Some(f.shared()), delay_ms: None };
        Op::Revoke { .. } => Op::Revoke {
            key: key("shared"), token: Some(f.shared()), reason: text(),
            force_after_ms: Some(1_000),
        };
        Op::Annotate { .. } =>
            Op::Annotate { key: key("shared"), token: f.shared(), metadata: vec![1] };
        Op::HandOver { .. } =>
            Op::HandOver {
                key: key("own"), token: f.hold("own", LockMode::Exclusive), to: text(),
            };
        Op::EndSessions { .. } => Op::EndSessions { name: "absent".into(), from: SessionId(0) };
        Op::ForceReleaseUpTo { .. } => Op::ForceReleaseUpTo {
            key: key("forced"), max_token: f.hold("forced", SHARED), delay_ms: 0,
        };
        Op::RevokeUpTo { .. } => Op::RevokeUpTo {
            key: key("revoked"), max_token: f.hold("revoked", SHARED), reason: text(),
            force_after_ms: Some(1_000),
        };
        Op::EndSessionsUpTo { .. } =>
            Op::EndSessionsUpTo { name: "absent".into(), from: SessionId(0), max_session: SESSION };
        Op::Tick => Op::Tick;

        Component(C::IssuedLeases(IssuedLeaseOp::Promote { .. })) => f.promote("new");
        Component(C::IssuedLeases(IssuedLeaseOp::Extend { .. })) => Op::from(IssuedLeaseOp::Extend {
            by: f.granter.clone(), lease_key: key("new"), epoch: 1, ttl_ms: 1_000,
        });
        Component(C::IssuedLeases(IssuedLeaseOp::Acknowledge { .. })) =>
            Op::from(IssuedLeaseOp::Acknowledge {
                by: f.granter.clone(), lease_key: key("new"), epoch: 1,
            });

        Component(C::Schedules(OrchOp::Define { .. })) =>
            probe::define_schedule(probe::schedule("t")),
            probe::define_schedule(probe::schedule("u"));
        Component(C::Schedules(OrchOp::Remove { .. })) =>
            Op::from(OrchOp::Remove { schedule: "u".into(), expected: None });
        Component(C::Schedules(OrchOp::Join { .. })) =>
            probe::join(vec!["t".into()], BTreeMap::new());
        Component(C::Schedules(OrchOp::Claim(_))) => probe::claim("s", "");
        Component(C::Schedules(OrchOp::Skip { .. })) => probe::skip("s", "");
        Component(C::Schedules(OrchOp::RequestTargets { .. })) =>
            Op::from(OrchOp::RequestTargets { schedule: "s".into() });
        Component(C::Schedules(OrchOp::ListTargets { .. })) => Op::from(OrchOp::ListTargets {
            schedule: "s".into(), targets: BTreeMap::from([(text(), vec![text()])]),
        });
        Component(C::Schedules(OrchOp::FailListing { .. })) =>
            Op::from(OrchOp::FailListing { schedule: "s".into(), reason: text() });
        Component(C::Schedules(OrchOp::Trigger { .. })) =>
            Op::from(probe::trigger("t", "", "", None));
        Component(C::Schedules(OrchOp::Assign { .. })) => Op::from(OrchOp::Assign {
            run: 2, revision: 1, worker: SESSION, now_ms: 1,
            window: WindowStatus::Open { until_ms: i64::MAX },
        });
        Component(C::Schedules(OrchOp::Renew { .. })) =>
            Op::from(OrchOp::Renew { run: 1, token: Token(2), progress: 1, has_started: true,
                report: None });
        Component(C::Schedules(OrchOp::Checkpoint { .. })) =>
            Op::from(OrchOp::Checkpoint { run: 1, token: Token(2), task: 0, data: vec![1],
                number: 0 });
        Component(C::Schedules(OrchOp::FinishTask { .. })) =>
            Op::from(OrchOp::FinishTask { run: 1, token: Token(2), task: 0, ok: true,
                report: None });
        Component(C::Schedules(OrchOp::Finish { .. })) => Op::from(OrchOp::Finish {
            run: 1, token: Token(2), end: AttemptOutcome::Succeeded, message: text(), now_ms: 1,
            report: None,
        });
        Component(C::Schedules(OrchOp::Cancel { .. })) =>
            Op::from(OrchOp::Cancel { run: 2, reason: text(), now_ms: 1 });
        Component(C::Schedules(OrchOp::Pause { .. })) =>
            Op::from(OrchOp::Pause { schedule: None, note: text(), until_ms: 9 });
        Component(C::Schedules(OrchOp::Unpause { .. })) =>
            Op::from(OrchOp::Unpause { schedule: None });
        Component(C::Schedules(OrchOp::Budget { .. })) =>
            Op::from(OrchOp::Budget { name: text(), limit: 1 });
        Component(C::Schedules(OrchOp::Time { .. })) => Op::from(OrchOp::Time { now_ms: 9 });
        Component(C::Schedules(OrchOp::Reset { .. })) => Op::from(OrchOp::Reset { schedule: None });
        Component(C::Schedules(OrchOp::Leave)) => Op::from(OrchOp::Leave);

        Component(C::Acl(AclOp::Set(_))) =>
            Component(C::Acl(AclOp::Set("ops * admin".into())));
        Component(C::Acl(AclOp::SetDefault(_))) => AclOp::SetDefault("ops * admin".into()).into();
        Component(C::Claims(ClaimOp::Claim { .. })) => ScaledLedger::claim("job");
        Component(C::Claims(ClaimOp::Finish { .. })) => Op::from(ClaimOp::Finish {
            job: key("job"), token: Token(2), exit_status: 1, duration_ms: 9,
        });

        Component(C::Replication(ReplicationOp::Join { .. })) =>
            probe::join_table(NodeSpec::default());
        Component(C::Replication(ReplicationOp::Report { .. })) => probe::position_reports(1);
        Component(C::Replication(ReplicationOp::OpenElection { .. })) =>
            probe::replication(ReplicationOp::OpenElection {
                group: GroupId(1), round: 1, is_ledger_slow: false,
            });
        Component(C::Replication(ReplicationOp::Dropped { .. })) =>
            probe::replication(ReplicationOp::Dropped { group: text(), rev: 1 });
        Component(C::Replication(ReplicationOp::Observe(_))) =>
            probe::replication(ReplicationOp::Observe(ProcessObservation {
                node: text(), lock: ExitLock::default(), state: ProcessState::Exited,
            }));
        Component(C::Replication(ReplicationOp::Leave(_))) =>
            probe::replication(ReplicationOp::Leave(0));
        Component(C::Replication(ReplicationOp::Command { .. })) =>
            probe::route_command(ReplicationCommand::DefineShards { number: 16, owners: vec![] });
        Component(C::Replication(ReplicationOp::Primary { .. })) =>
            probe::primary_op(PrimaryOp::CancelSwitchover(text()));
        Component(C::Replication(ReplicationOp::Rebalance { .. })) =>
            probe::replication(ReplicationOp::Rebalance {
                lock: f.granter.clone(), command: ReplicationCommand::Confirm, expected: 0,
            });

        Component(C::Gossip(GossipOp::Join { .. })) =>
            GossipOp::Join { address: "h:2".into(), secret: GossipSecret::default() }.into();
        Component(C::Gossip(GossipOp::Keys(_))) => GossipOp::Keys(GossipKeyOp::Use(1)).into();

        Component(C::Gates(GateOp::Campaign { .. })) =>
            probe::gates(GateOp::Campaign { lease_key: key("shared"), gate: text() });
        Component(C::Gates(GateOp::Deregister { .. })) =>
            probe::gates(GateOp::Deregister { lease_key: key("shared") });
        Component(C::Gates(GateOp::SetRecord { .. })) => probe::gates(GateOp::SetRecord {
            lease_key: key("shared"), token: Token(1), sequence: 0, record: text().into_bytes(),
        });

        Component(C::Catalog(CatalogOp::Open { .. })) => probe::catalog(CatalogOp::Open {
            seq: 1, kinds: vec!["k".into()], position: None, seed: 1, checks: false,
        });
        Component(C::Catalog(CatalogOp::Commit { .. })) =>
            probe::batch(vec![probe::create_step("k", "table", 1)]);
        Component(C::Catalog(CatalogOp::Report { .. })) => probe::catalog(CatalogOp::Report {
            registration: 1, seq: 2, applied: 1, old_versions: Vec::new(), error: String::new(),
        });
        Component(C::Catalog(CatalogOp::Close { .. })) =>
            probe::catalog(CatalogOp::Close { registration: 1 });
        Component(C::History(_)) => Op::from(HistoryOp {
            source: CommandSource::local("a"), command: text(), error: None,
        });
        Op::Audited(_) =>
            probe::session_request(probe::route_command(ReplicationCommand::Balance(true)))
            .audited(|| CommandSource::local("a")).unwrap().op;
    }
}

pub(crate) fn queries() -> Vec<Sample<Query>> {
    use {ComponentQuery as C, Query::Component};
    rows! { Query, f;
        Query::Lock(_) => Query::Lock(key("lock/000008")), Query::Lock(key("shared"));
        Query::Holder(_) => Query::Holder(key("shared")), Query::Holder(key("semaphore"));
        Query::Locks { .. } =>
            Query::Locks { prefix: Vec::new(), after: Some(key("lock/")), limit: 10 },
            Query::Locks { prefix: f.last_keys(), after: None, limit: 10 },
            Query::Locks { prefix: b"missing".into(), after: None, limit: 10 };
        Query::Sessions { .. } => Query::Sessions { start: 0 };
        Query::Counts => Query::Counts;
        Query::LastIssued => Query::LastIssued;
        Query::Held { .. } => Query::Held { session: SESSION, limit: 10 };
        Query::Grants(_) => Query::Grants(vec![
            GrantId { session: SESSION, key: key("shared"), token: f.shared() },
        ]);
        Query::Waits(_) =>
            Query::Waits(vec![WaitId { session: SESSION, key: key("shared"), req: 1 }]);
        Query::Busiest { .. } =>
            Query::Busiest { prefix: Vec::new(), limit: 10 },
            Query::Busiest { prefix: f.last_keys(), limit: 10 };
        Component(C::IssuedLeases(_)) =>
            Component(C::IssuedLeases(IssuedLeaseQuery {
                prefix: f.last_keys(), limit: 10, after: None,
            }));
        Component(C::Claims(_)) =>
            Component(C::Claims(ClaimQuery { prefix: f.last_keys(), limit: 10, after: None }));
        Component(C::History(_)) =>
            Component(C::History(HistoryQuery::Range(HistoryRange::latest(100)))),
            Component(C::History(HistoryQuery::Timelines(vec!["g".into()])));
        Component(C::Acl(AclQuery::Text)) => Component(C::Acl(AclQuery::Text));
        Component(C::Acl(AclQuery::Usage(_))) => Component(C::Acl(AclQuery::Usage(String::new())));

        Component(C::Schedules(OrchQuery::Schedule(_))) =>
            Component(C::Schedules(OrchQuery::Schedule("s".into())));
        Component(C::Schedules(OrchQuery::Schedules { .. })) =>
            Component(C::Schedules(OrchQuery::Schedules { after: String::new(), limit: 10 }));
        Component(C::Schedules(OrchQuery::History { .. })) =>
            Component(C::Schedules(OrchQuery::History { schedule: "s".into(), limit: 10 }));
        Component(C::Schedules(OrchQuery::Run(_))) => Component(C::Schedules(OrchQuery::Run(1)));
        Component(C::Schedules(OrchQuery::Runs { .. })) =>
            Component(C::Schedules(OrchQuery::Runs { after: 0, limit: 10 }));
        Component(C::Schedules(OrchQuery::Status(_))) =>
            Component(C::Schedules(OrchQuery::Status(StatusCursor::Start)));
        Component(C::Schedules(OrchQuery::Changes(..))) =>
            Component(C::Schedules(OrchQuery::Changes(ChangeCursor::default(), None)));
        Component(C::Schedules(OrchQuery::Worker(_))) => Component(C::Schedules(
            OrchQuery::Worker(WorkerQuery { session: SESSION, after: None }),
        ));
        Component(C::Schedules(OrchQuery::Unschedulable(_))) =>
            Component(C::Schedules(OrchQuery::Unschedulable("s".into())));
        Component(C::Schedules(OrchQuery::LongestRuns { .. })) =>
            Component(C::Schedules(OrchQuery::LongestRuns { after: String::new() }));

        Component(C::Replication(ReplicationQuery::Page(_))) =>
            Component(C::Replication(ReplicationQuery::Page(None)));
        Component(C::Replication(ReplicationQuery::Changes(_))) =>
            Component(C::Replication(ReplicationQuery::Changes(0)));
        Component(C::Replication(ReplicationQuery::Revision)) =>
            Component(C::Replication(ReplicationQuery::Revision));
        Component(C::Replication(ReplicationQuery::Scope(_))) =>
            Component(C::Replication(ReplicationQuery::Scope(Default::default())));
        Component(C::Replication(ReplicationQuery::Progress(_))) =>
            Component(C::Replication(ReplicationQuery::Progress(vec![GroupId(1)])));
        Component(C::Replication(ReplicationQuery::Topologies(_))) =>
            Component(C::Replication(ReplicationQuery::Topologies(TopologyQuery {
                prefix: String::new(),
                range: TopologyRange::Page(None),
            })));
        Component(C::Gossip(_)) => Component(C::Gossip(GossipQuery { after: 0 }));

        Component(C::Gates(GateQuery::Leases { .. })) =>
            Component(C::Gates(GateQuery::Leases { after: None, limit: 10 }));
        Component(C::Gates(GateQuery::Record(_))) =>
            Component(C::Gates(GateQuery::Record(key("k"))));

        Component(C::Catalog(CatalogQuery::Batches(_))) =>
            Component(C::Catalog(CatalogQuery::Batches(0)));
        Component(C::Catalog(CatalogQuery::Objects(_))) =>
            Component(C::Catalog(CatalogQuery::Objects(0)));
        Component(C::Catalog(CatalogQuery::Kinds)) => Component(C::Catalog(CatalogQuery::Kinds));
        Component(C::Catalog(CatalogQuery::PendingHosts { .. })) =>
            Component(C::Catalog(CatalogQuery::PendingHosts { version: 1, family: 1 }));
        Component(C::Catalog(CatalogQuery::Hosts)) => Component(C::Catalog(CatalogQuery::Hosts));
        Component(C::Catalog(CatalogQuery::Checkers)) =>
            Component(C::Catalog(CatalogQuery::Checkers));
        Component(C::Catalog(CatalogQuery::Changes(_))) =>
            Component(C::Catalog(CatalogQuery::Changes(0)));
        Component(C::Catalog(CatalogQuery::Position)) =>
            Component(C::Catalog(CatalogQuery::Position));
        Component(C::Catalog(CatalogQuery::Reload(_))) =>
            Component(C::Catalog(CatalogQuery::Reload(Default::default())));
    }
}
