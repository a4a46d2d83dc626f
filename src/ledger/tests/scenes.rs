//! *Scenes*: scripted histories that reach what the simulators do not, for `tests/compat`.
//!
//! Most of them exhaust a budget. Their recordings thus pin the entry in which postponed work is
//! done, and with it every weight that the budget counts.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::collections::BTreeMap;

use crate::base::{Key, SessionId, Token};
use crate::ledger::catalog::{CatalogOp, CatalogStep, FamilyVersion, ObjectEdit, ObjectName};
use crate::ledger::gossip::{GossipKeyOp, GossipOp, GossipSecret};
use crate::ledger::replication::tests::scenes::{
    forbidden_primaries, group_commands, paused_clock, unready_replica, unsettled_groups,
};
use crate::ledger::schedules::{
    AttemptOutcome, Claim, OrchOp, OrchOutcome, OrchQuery, OrchQueryResult, RunReport, RunScope,
    Schedule, SkipReason, TaskReport, WindowStatus, WorkerSpec,
};
use crate::ledger::testing::bounds_probe::{SESSION, create_step, schedule, trigger};
use crate::ledger::testing::samples::{ScaledLedger, operations};
use crate::ledger::*;

/// A name, and a function that applies the scene's entries to a new ledger.
pub(crate) type Scene = (&'static str, fn());

/// The scenes that need a snapshot in the middle of their backlog.
pub(crate) const BACKLOGS: &[Scene] = &[
    ("deferred-queues", deferred_queues),
    ("overdue-grants", overdue_grants),
    ("expired-sessions", expired_sessions),
    ("ended-sessions", ended_sessions),
    ("converged-changes", converged_changes),
    ("outdated-schedules", outdated_schedules),
    ("unsettled-groups", unsettled_groups),
    ("forbidden-primaries", forbidden_primaries),
];
pub(crate) const OTHERS: &[Scene] = &[
    ("every-operation", every_operation),
    ("every-row", every_row),
    ("early-tick", early_tick),
    ("run-records", run_records),
    ("group-commands", group_commands),
    ("bounded-commands", bounded_commands),
    ("new-leaders", new_leaders),
    ("paused-clock", paused_clock),
    ("unready-replica", unready_replica),
];

const ACL: &str = "ops * admin\napp * schedule";
const HOUR_MS: u32 = 3_600_000;
const NO_SESSION: SessionId = SessionId(0);
const FOREVER: WaitLimit = Some(u64::MAX);

struct Stage {
    ledger: Ledger,
    term: u64,
    ticks_ms: u64,
    unix_ms: u64,
    /// The source of secrets and request IDs.
    last_number: u64,
}

impl Stage {
    fn new() -> Stage {
        let ledger = Ledger::new(Params::default());
        let mut stage =
            Stage { ledger, term: 1, ticks_ms: 0, unix_ms: 1_800_000_000_000, last_number: 0 };
        // The first entry only anchors the clock, and no deadline is due at the time 0.
        (0..2).for_each(|_| stage.advance(1_000));
        stage
    }

    fn number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Applies one entry.
    fn entry(&mut self, ops: impl IntoIterator<Item = (SessionId, Op)>) -> Vec<Outcome> {
        let ops = ops.into_iter().map(|(session, op)| Request { session, seq: 0, op });
        self.requests(ops.collect())
    }

    fn requests(&mut self, ops: Vec<Request>) -> Vec<Outcome> {
        let at = LogId { term: self.term, index: self.ledger.applied().index + 1 };
        let stamp = Stamp { term: self.term, instance_id: 1, ticks_ms: self.ticks_ms };
        let (entry, mut outcomes) = (LogEntry { unix_ms: self.unix_ms, stamp, ops }, Vec::new());
        self.ledger.apply(at, &entry, None, &mut outcomes, &mut Vec::new());
        outcomes
    }

    fn apply(&mut self, session: SessionId, op: impl Into<Op>) -> Outcome {
        self.entry([(session, op.into())])[0]
    }

    /// Applies the operation of a client, which is charged for its rows.
    fn apply_as_client(&mut self, session: SessionId, op: impl Into<Op>) {
        let Op::Component(op) = op.into() else { panic!("not an operation of a component") };
        let name = Some("app".into());
        let caller = Caller { name, quota_percent: 50, ddl_prefixes: vec![String::new()] };
        let (op, seq) = (Op::Client(Box::new(ClientOp { caller, op })), self.number());
        self.requests(vec![Request { session, seq, op }]);
    }

    fn open(&mut self, name: &str, count: usize, ttl_ms: u32) -> Vec<SessionId> {
        let mut open =
            || Op::OpenSession { secret: self.number().into(), name: name.into(), ttl_ms };
        let ops = Vec::from_iter((0..count).map(|_| (NO_SESSION, open())));
        let id = |outcome| match outcome {
            Outcome::Session { id, .. } => id,
            other => panic!("{other:?}"),
        };
        self.entry(ops).into_iter().map(id).collect()
    }

    fn acquire(&mut self, name: &str, spec: &Spec) -> Op {
        Op::Acquire { key: key(name), spec: spec.clone(), wait_ms: FOREVER, req: self.number() }
    }

    fn hold(&mut self, session: SessionId, name: &str, spec: &Spec) -> Token {
        let acquire = self.acquire(name, spec);
        match self.apply(session, acquire) {
            Outcome::Granted { token, .. } => token,
            other => panic!("{other:?}"),
        }
    }

    fn advance(&mut self, ms: u64) {
        (self.ticks_ms, self.unix_ms) = (self.ticks_ms + ms, self.unix_ms + ms);
        self.apply(NO_SESSION, Op::Tick);
    }

    fn finish_backlog(&mut self) {
        let has_backlog = |ledger: &Ledger| {
            ledger.next_deadline().is_some_and(|deadline| deadline <= ledger.clock_ms())
        };
        assert!(has_backlog(&self.ledger), "the work must take several entries");
        while has_backlog(&self.ledger) {
            self.advance(1);
        }
    }

    fn define(&self, schedule: Schedule) -> Op {
        let now_ms = self.unix_ms as i64;
        OrchOp::Define { schedule: Box::new(schedule), expected: None, now_ms }.into()
    }

    fn join(&self) -> Op {
        let spec = WorkerSpec { kinds: vec!["t".into()], ..WorkerSpec::default() };
        OrchOp::Join { spec, now_ms: self.unix_ms as i64 }.into()
    }

    fn commit(&mut self, steps: Vec<CatalogStep>) -> Op {
        CatalogOp::Commit { id: self.number().into(), steps, seed: 1 }.into()
    }
}

fn key(name: &str) -> Key {
    Key::new(name.as_bytes()).unwrap()
}

fn spec(mode: LockMode) -> Spec {
    Spec { mode, ttl_ms: HOUR_MS, ..Spec::default() }
}

fn campaign(name: &str) -> Op {
    GateOp::Campaign { lease_key: key(name), gate: "g".into() }.into()
}

/// Registers a catalog host that supports the kind `k`, and `others` more.
fn open_catalog(others: usize) -> Op {
    let kinds = (0..others).map(|n| format!("k{n}")).chain(["k".into()]).collect();
    CatalogOp::Open { seq: 1, kinds, position: None, seed: 1, checks: false }.into()
}

fn every_operation() {
    let mut fixture = ScaledLedger::new(16);
    // These two would take away what the other samples refer to.
    let last = ["Op::ReleaseAll", "Op::CloseSession"];
    let mut samples = operations();
    samples.sort_by_key(|sample| last.iter().position(|name| *name == sample.name));
    for sample in samples {
        let op = sample.build(&mut fixture);
        fixture.apply(SESSION, op);
    }
}

fn every_row() {
    let mut stage = Stage::new();
    let [app, other] = stage.open("app", 2, HOUR_MS)[..] else { unreachable!() };
    stage.apply(NO_SESSION, AclOp::SetDefault("* * admin".into()));
    stage.apply(NO_SESSION, AclOp::Set(ACL.into()));
    lock_rows(&mut stage, app, other);
    schedule_rows(&mut stage, app);
    catalog_rows(&mut stage, app);

    let by = RequiredLock { key: key("granter"), token: stage.hold(app, "granter", &gate_spec()) };
    let promote = IssuedLeaseOp::Promote { by, lease_key: key("l"), holder: "h".into(), epoch: 0 };
    stage.apply_as_client(app, promote);
    stage.apply_as_client(app, ClaimOp::Claim { job: key("job"), tick_ms: 1, nonce: 1 });
    for (name, record) in [("recorded", b"position".to_vec()), ("erased", Vec::new())] {
        stage.apply_as_client(app, campaign(name));
        let (lease_key, token) = (key(name), stage.hold(app, name, &gate_spec()));
        stage.apply_as_client(app, GateOp::SetRecord { lease_key, token, sequence: 1, record });
    }
    let secret = |byte| GossipSecret([byte; 32]);
    stage.apply(app, GossipOp::Join { address: "h:1".into(), secret: secret(1) });
    for op in [
        GossipKeyOp::Install(secret(2)),
        GossipKeyOp::Use(2),
        GossipKeyOp::Remove(1),
        GossipKeyOp::Rotate(secret(3)),
    ] {
        stage.apply(NO_SESSION, GossipOp::Keys(op));
    }
}

fn gate_spec() -> Spec {
    Spec { renew: RenewalMode::Gate, ..spec(LockMode::Exclusive) }
}

fn lock_rows(stage: &mut Stage, app: SessionId, other: SessionId) {
    let delayed = Spec { lock_delay_ms: 60_000, metadata: vec![7], ..spec(LockMode::Exclusive) };
    stage.hold(app, "delayed", &delayed);
    stage.apply(NO_SESSION, Op::ForceRelease { key: key("delayed"), token: None, delay_ms: None });
    stage.hold(app, "revoked", &delayed);
    let (reason, force_after_ms) = ("maintenance".into(), Some(60_000));
    stage.apply(other, Op::Revoke { key: key("revoked"), token: None, reason, force_after_ms });
    stage.hold(app, "shared", &spec(LockMode::Shared));
    stage.hold(app, "units", &spec(LockMode::Semaphore { units: 2, limit: 3 }));
    stage.hold(app, "manual", &Spec { renew: RenewalMode::Manual, ..Spec::default() });
    stage.hold(app, "short", &Spec::default());
    let (keys, req) = (vec![key("shared"), key("revoked")], stage.number());
    let op = Op::AcquireAll { keys, spec: Spec::default(), wait_ms: FOREVER, req };
    stage.requests(vec![Request { session: other, seq: 1, op }]);
    stage.apply(other, Op::Cancel { keys: vec![key("late")], req: u64::MAX });
    stage.advance(100);
    stage.apply(app, Op::RenewSession);
}

fn schedule_rows(stage: &mut Stage, app: SessionId) {
    stage.apply_as_client(app, stage.join());
    stage.apply_as_client(app, OrchOp::Budget { name: "disk".into(), limit: 2 });
    let scope = Some(RunScope::EachTarget { max_parallel: 1 });
    for definition in [schedule("s"), schedule("removed"), Schedule { scope, ..schedule("each") }] {
        stage.apply_as_client(app, stage.define(definition));
    }
    stage.apply_as_client(app, OrchOp::Remove { schedule: "removed".into(), expected: None });
    stage.apply(app, OrchOp::RequestTargets { schedule: "each".into() });
    let targets = BTreeMap::from(["t1", "t2"].map(|name| (name.into(), vec!["app".into()])));
    stage.apply_as_client(app, OrchOp::ListTargets { schedule: "each".into(), targets });
    stage.apply_as_client(app, trigger("each", "t1", "key", None));
}

/// A tick starts under a clock that is a day ahead, and the clock is then corrected.
fn early_tick() {
    let mut stage = Stage::new();
    let worker = stage.open("app", 1, HOUR_MS)[0];
    stage.unix_ms += 86_400_000;
    stage.apply(worker, stage.join());
    stage.apply(NO_SESSION, stage.define(schedule("s")));
    let from_ms = stage.unix_ms as i64;
    stage.advance(1_000);
    let now_ms = stage.unix_ms as i64;
    let claim = Claim {
        schedule: "s".into(),
        target: String::new(),
        revision: 1,
        from_ms,
        tick_ms: now_ms,
        now_ms,
        window: WindowStatus::Open { until_ms: i64::MAX },
        worker,
    };
    stage.apply(worker, OrchOp::Claim(Box::new(claim)));
    stage.unix_ms -= 86_400_000;
    stage.apply(worker, OrchOp::Time { now_ms: stage.unix_ms as i64 });
}

/// The reports of a run that fails, its delivery, a missed tick, and the result of a claim.
fn run_records() {
    let mut stage = Stage::new();
    let worker = stage.open("app", 1, HOUR_MS)[0];
    stage.apply_as_client(worker, stage.join());
    let scope = serde_json::from_str(r#"{"each_node": {}}"#).unwrap();
    let on_failure = schedule("s").tasks.pop();
    let definition = Schedule { scope, on_failure, every_ms: 1_000, ..schedule("s") };
    stage.apply_as_client(worker, stage.define(definition));
    // The schedule of the deliveries is written first.
    let revision = 2;
    let from_ms = stage.unix_ms as i64;
    stage.advance(1_000);
    let (now_ms, window) = (stage.unix_ms as i64, WindowStatus::Open { until_ms: i64::MAX });
    let (schedule, target, tick_ms) = ("s".to_owned(), "app".to_owned(), now_ms);
    let claim = Claim { schedule, target, revision, from_ms, tick_ms, now_ms, window, worker };
    let claimed = stage.apply(worker, OrchOp::Claim(Box::new(claim)));
    let Outcome::Component(ComponentOutcome::Schedules(OrchOutcome::Claimed {
        run, token, ..
    })) = claimed
    else {
        panic!("{claimed:?}")
    };
    let report = |number, ended_ms, error: Option<&str>| {
        let (error, note) = (error.map(str::to_owned), Some("12 MB".to_owned()));
        let task = TaskReport { started_ms: now_ms, ended_ms, tries: 1, error, note };
        Some(RunReport { number, tasks: vec![(0, task)] })
    };
    let running = report(1, None, None);
    let renew = OrchOp::Renew { run, token, progress: 1, has_started: true, report: running };
    stage.apply_as_client(worker, renew);
    let (end, message) = (AttemptOutcome::Failed, "full".to_owned());
    let report = report(2, Some(now_ms), Some("full"));
    stage.apply_as_client(worker, OrchOp::Finish { run, token, end, message, now_ms, report });

    stage.apply(worker, OrchOp::Leave);
    stage.advance(1_000);
    let skip = OrchOp::Skip {
        schedule: "s".into(),
        target: "app".into(),
        revision,
        from_ms: tick_ms,
        upto_ms: tick_ms + 1_000,
        count: 1,
        reason: SkipReason::Deadline,
        now_ms: tick_ms + 1_000,
        early_count: None,
    };
    stage.apply(worker, skip);
    let query = OrchQuery::Run(run + 1);
    assert!(matches!(stage.ledger.read(query), Ok(OrchQueryResult::ActiveRun(_))), "no delivery");

    let claimed = stage.apply(worker, ClaimOp::Claim { job: key("job"), tick_ms: 1, nonce: 1 });
    let Outcome::Component(ComponentOutcome::Claims(ClaimOutcome::Claimed { token })) = claimed
    else {
        panic!("{claimed:?}")
    };
    stage.apply(worker, ClaimOp::Finish { job: key("job"), token, exit_status: 3, duration_ms: 9 });
}

fn catalog_rows(stage: &mut Stage, app: SessionId) {
    let without_hosts = stage.commit(vec![create_step("k0", "first", 0)]);
    stage.apply_as_client(app, without_hosts);
    stage.apply_as_client(app, open_catalog(1));
    let name = |name| ObjectName::new("k", name);
    let alter =
        |of, edit| CatalogStep::Alter { name: name(of), edit, expected: None, if_exists: false };
    let report = |seq, applied, old_versions| CatalogOp::Report {
        registration: 1,
        seq,
        applied,
        old_versions,
        error: String::new(),
    };
    let create = stage.commit(["a", "b", "c"].map(|name| create_step("k", name, 4)).into());
    stage.apply_as_client(app, create);
    stage.apply_as_client(app, report(2, 2, Vec::new()));
    let change = stage.commit(vec![
        alter("a", ObjectEdit::Payload([1].into())),
        alter("b", ObjectEdit::Rename("d".into())),
        CatalogStep::Drop { name: name("c"), cascade: false, if_exists: false },
        CatalogStep::drop_schedule("absent", true),
    ]);
    stage.apply_as_client(app, change);
    stage.apply_as_client(app, report(3, 3, vec![FamilyVersion { family: 2, version: 1 }]));
}

/// One release unblocks more requests than an operation serves. Some of them have several keys.
fn deferred_queues() {
    let mut stage = Stage::new();
    let [writer, reader] = stage.open("app", 2, HOUR_MS)[..] else { unreachable!() };
    let token = stage.hold(writer, "table", &spec(LockMode::Exclusive));
    let shared = spec(LockMode::Shared);
    let waiters = Vec::from_iter((0..600).map(|n| {
        if n % 20 != 0 {
            return (reader, stage.acquire("table", &shared));
        }
        let keys = (0..16).map(|m| key(&format!("{n}/{m}"))).chain([key("table")]).collect();
        let req = stage.number();
        (reader, Op::AcquireAll { keys, spec: shared.clone(), wait_ms: FOREVER, req })
    }));
    stage.entry(waiters);
    stage.apply(writer, Op::Release { key: key("table"), token });
    stage.finish_backlog();
}

/// More grants expire than an entry removes. Long keys count for more.
fn overdue_grants() {
    let mut stage = Stage::new();
    let session = stage.open("app", 1, HOUR_MS)[0];
    let manual = Spec { renew: RenewalMode::Manual, ttl_ms: 1_000, ..Spec::default() };
    let name =
        |n: usize| format!("{n:0width$}", width = if n.is_multiple_of(30) { 256 + n } else { 1 });
    let grants = Vec::from_iter((0..600).map(|n| (session, stage.acquire(&name(n), &manual))));
    stage.entry(grants);
    stage.advance(2_000);
    stage.finish_backlog();
}

/// Sessions expire whose registrations take several entries to remove.
fn expired_sessions() {
    let mut stage = Stage::new();
    for (n, session) in stage.open("app", 120, 1_000).into_iter().enumerate() {
        let campaigns = (0..n % 7).map(|m| campaign(&format!("{m}")));
        let ops = campaigns.chain([open_catalog(n % 50), stage.join()]);
        stage.entry(ops.map(|op| (session, op)));
    }
    stage.advance(2_000);
    stage.finish_backlog();
}

/// An administrator ends more sessions than one operation does.
fn ended_sessions() {
    let mut stage = Stage::new();
    let sessions = stage.open("app", 700, HOUR_MS);
    stage.entry(sessions.iter().map(|session| (*session, campaign("lease"))));
    stage.entry(sessions.iter().step_by(8).map(|session| (*session, open_catalog(20))));
    let mut next = Some(NO_SESSION);
    while let Some(from) = next {
        let outcome = stage.apply(NO_SESSION, Op::EndSessions { name: "app".into(), from });
        let Outcome::SessionsEnded { next: rest, .. } = outcome else { panic!("{outcome:?}") };
        next = rest;
        stage.finish_backlog();
    }
}

/// Each bounded operation meets a grant or a session on either side of its bound.
fn bounded_commands() {
    let mut stage = Stage::new();
    let [seen, later] = stage.open("app", 2, HOUR_MS)[..] else { unreachable!() };
    let shared = spec(LockMode::Shared);
    let [_, max_token] = ["forced", "revoked"].map(|name| stage.hold(seen, name, &shared));
    for name in ["forced", "revoked"] {
        stage.hold(later, name, &shared);
    }
    let (reason, force_after_ms) = ("maintenance".into(), Some(100));
    for op in [
        Op::ForceReleaseUpTo { key: key("forced"), max_token, delay_ms: 60_000 },
        Op::RevokeUpTo { key: key("revoked"), max_token, reason, force_after_ms },
        Op::EndSessionsUpTo { name: "app".into(), from: NO_SESSION, max_session: seen },
    ] {
        let request = Request { session: NO_SESSION, seq: 0, op };
        stage.requests(vec![request.audited(|| CommandSource::local("ops")).unwrap()]);
        stage.advance(1_000);
    }
}

/// A catalog host that has delayed many changes leaves.
fn converged_changes() {
    let mut stage = Stage::new();
    let host = stage.open("app", 1, HOUR_MS)[0];
    stage.apply(host, open_catalog(0));
    for batch in 0..6 {
        let steps = (0..100).map(|n| create_step("k", &format!("{batch}-{n}"), 0)).collect();
        let commit = stage.commit(steps);
        stage.apply(NO_SESSION, commit);
    }
    stage.apply(host, Op::CloseSession);
    stage.finish_backlog();
}

/// Each kind of the scheduler's backlog, one after the other.
fn outdated_schedules() {
    let mut stage = Stage::new();
    let workers = stage.open("app", 40, HOUR_MS);
    workers.iter().for_each(|worker| stage.apply_as_client(*worker, stage.join()));
    let ids = Vec::from_iter((0..60).map(|n| format!("s{n}")));
    let scope = Some(RunScope::EachTarget { max_parallel: 1 });
    let definitions = ids.iter().map(|id| stage.define(Schedule { scope, ..schedule(id) }));
    let definitions = Vec::from_iter(definitions.chain([stage.define(schedule("queued"))]));
    stage.entry(definitions.into_iter().map(|op| (NO_SESSION, op)));

    stage.apply(NO_SESSION, AclOp::Set(ACL.into()));
    stage.finish_backlog();
    stage.apply(NO_SESSION, OrchOp::Reset { schedule: None });
    stage.finish_backlog();
    stage.entry(
        ids.into_iter().map(|id| (NO_SESSION, OrchOp::RequestTargets { schedule: id }.into())),
    );
    stage.entry(workers[1..].iter().map(|worker| (*worker, Op::CloseSession)));
    stage.finish_backlog();
    stage.entry((0..120).map(|_| (NO_SESSION, trigger("queued", "", "", None).into())));
    stage.apply(NO_SESSION, OrchOp::Remove { schedule: "queued".into(), expected: None });
    stage.finish_backlog();
}

/// Each leader has another clock: a right one, one that is behind, two implausible ones, and a
/// right one again.
fn new_leaders() {
    let mut stage = Stage::new();
    let (session, start_ms) = (stage.open("a", 1, HOUR_MS)[0], stage.unix_ms);
    for unix_ms in [start_ms, start_ms - 1_000, 1_000, 10 * start_ms, start_ms + 1_000] {
        (stage.term, stage.unix_ms) = (stage.term + 1, unix_ms);
        for name in ["first", "second"] {
            stage.hold(session, &format!("{name}/{}", stage.term), &Spec::default());
        }
    }
}
