//! Catalog tests: scenarios run through the ledger, and a comparison with a naive model.
#![allow(clippy::unwrap_used, clippy::panic)]

mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::base::SessionId;
use crate::ledger::queries::ReloadFrom;
use crate::ledger::schedules::{RunScope, Schedule, Task};
use crate::ledger::{
    ComponentOp, ComponentOutcome, Ledger, LogEntry, LogId, Op, Outcome, Params, Request, Restore,
    Stamp,
};

/// A ledger with registered catalog hosts.
struct CatalogLedger {
    ledger: Ledger,
    ticks_ms: u64,
    sessions: BTreeMap<String, SessionId>,
    /// Registration number of each host.
    registrations: BTreeMap<String, u64>,
    /// Sequence number of the last registration or report.
    last_seq: u64,
}

impl CatalogLedger {
    fn new() -> CatalogLedger {
        let ledger = Ledger::new(Params::default());
        CatalogLedger {
            ledger,
            ticks_ms: 1_000,
            sessions: BTreeMap::new(),
            registrations: BTreeMap::new(),
            last_seq: 0,
        }
    }

    fn apply(&mut self, session: SessionId, op: Op) -> Outcome {
        let at = LogId { term: 1, index: self.ledger.applied().index + 1 };
        let stamp = Stamp { term: 1, instance_id: 1, ticks_ms: self.ticks_ms };
        let entry = LogEntry { unix_ms: 0, stamp, ops: vec![Request { session, seq: 0, op }] };
        let mut outcomes = Vec::new();
        self.ledger.apply(at, &entry, None, &mut outcomes, &mut Vec::new());
        outcomes[0]
    }

    fn catalog(&mut self, by: &str, op: CatalogOp) -> CatalogOutcome {
        let session = self.sessions.get(by).copied().unwrap_or_default();
        match self.apply(session, Op::Component(ComponentOp::Catalog(op))) {
            Outcome::Component(ComponentOutcome::Catalog(outcome)) => outcome,
            other => panic!("{other:?}"),
        }
    }

    /// Opens a session and registers a host at `position`.
    fn open(
        &mut self,
        name: &str,
        kinds: &[&str],
        position: Option<CatalogPosition>,
    ) -> CatalogOutcome {
        let secret = u128::from(self.ledger.applied().index) + 1;
        let op = Op::OpenSession { secret, name: name.into(), ttl_ms: 5_000 };
        let Outcome::Session { id, .. } = self.apply(SessionId(0), op) else { panic!("{name}") };
        self.sessions.insert(name.into(), id);
        self.last_seq += 1;
        self.registrations.insert(name.into(), self.last_seq);
        let kinds = kinds.iter().map(|kind| (*kind).to_owned()).collect();
        self.catalog(
            name,
            CatalogOp::Open { seq: self.last_seq, kinds, position, seed: 7, checks: false },
        )
    }

    /// Registers a host and reports that it is up to date.
    fn start(&mut self, name: &str, kinds: &[&str]) {
        let outcome = self.open(name, kinds, None);
        let CatalogOutcome::Opened { version, reset: true } = outcome else {
            panic!("{outcome:?}")
        };
        self.report(name, version, &[]);
    }

    fn report(&mut self, name: &str, applied: u64, old: &[(u64, u64)]) {
        self.last_seq += 1;
        let old = old
            .iter()
            .map(|(family, version)| FamilyVersion { family: *family, version: *version });
        let (registration, seq, error) = (self.registrations[name], self.last_seq, String::new());
        let op =
            CatalogOp::Report { registration, seq, applied, old_versions: old.collect(), error };
        assert_eq!(self.catalog(name, op), CatalogOutcome::Recorded);
    }

    fn commit_with_id(&mut self, id: u128, steps: &[CatalogStep]) -> Result<u64, CatalogRejection> {
        match self.catalog("", CatalogOp::Commit { id, steps: steps.to_vec(), seed: 7 }) {
            CatalogOutcome::Committed { version } => Ok(version),
            CatalogOutcome::Rejected { reason, .. } => Err(reason),
            other => panic!("{other:?}"),
        }
    }

    fn commit(&mut self, steps: &[CatalogStep]) -> Result<u64, CatalogRejection> {
        self.commit_with_id(u128::from(self.ledger.applied().index) << 64, steps)
    }

    fn query(&self, query: CatalogQuery) -> CatalogQueryResult {
        self.ledger.read(query).unwrap()
    }

    fn pending_hosts(&self, version: u64) -> Vec<String> {
        match self.query(CatalogQuery::PendingHosts { version, family: 0 }) {
            CatalogQueryResult::Names(names) => names,
            other => panic!("{other:?}"),
        }
    }

    fn table(&self) -> CatalogTable {
        self.ledger.components.catalog.table.clone()
    }

    /// Returns an object's version and payload.
    fn object(&self, kind: &str, name: &str) -> Option<(u64, Vec<u8>)> {
        let table = self.table();
        let object = table.find(&ObjectName::new(kind, name))?;
        Some((object.version, object.payload.to_vec()))
    }

    /// Replaces the ledger with a copy restored from its snapshot.
    fn restore(&mut self) {
        let (mut restore, hash) = (Restore::new(), self.ledger.state_hash().unwrap());
        self.ledger.snapshot(&mut |part| restore.push(part)).unwrap();
        self.ledger = restore.finish().unwrap();
        assert_eq!(self.ledger.state_hash().unwrap(), hash);
    }

    /// Advances the clock past the session TTL, renewing only the sessions in `alive`.
    fn expire_sessions_except(&mut self, alive: &[&str]) {
        for _ in 0..4 {
            self.ticks_ms += 2_000;
            self.apply(SessionId(0), Op::Tick);
            for name in alive {
                self.apply(self.sessions[*name], Op::RenewSession);
            }
        }
    }
}

pub(super) fn create(kind: &str, name: &str, payload: &[u8]) -> CatalogStep {
    let (name, payload) = (ObjectName::new(kind, name), payload.into());
    CatalogStep::Create { name, parent: None, payload, if_not_exists: false }
}

fn create_on(kind: &str, name: &str, on: &str) -> CatalogStep {
    let (name, parent) = (ObjectName::new(kind, name), Some(ObjectName::new("", on)));
    CatalogStep::Create { name, parent, payload: Arc::default(), if_not_exists: false }
}

fn edit(kind: &str, name: &str, edit: ObjectEdit) -> CatalogStep {
    let name = ObjectName::new(kind, name);
    CatalogStep::Alter { name, edit, expected: None, if_exists: false }
}

pub(super) fn alter(kind: &str, name: &str, payload: &[u8]) -> CatalogStep {
    edit(kind, name, ObjectEdit::Payload(payload.into()))
}

fn rename(kind: &str, name: &str, to: &str) -> CatalogStep {
    edit(kind, name, ObjectEdit::Rename(to.to_owned()))
}

fn drop_step(kind: &str, name: &str) -> CatalogStep {
    CatalogStep::Drop { name: ObjectName::new(kind, name), cascade: false, if_exists: false }
}

#[test]
fn index_change_versions_its_collection() {
    let mut c = CatalogLedger::new();
    let initial = [create("collection", "orders", b"o"), create("sequence", "orders", b"")];
    assert_eq!(c.commit(&initial), Ok(1));
    let index = create_on("index", "by_day", "orders");
    assert_eq!(c.commit(&[index]), Err(CatalogRejection::AmbiguousParent));
    c.commit(&[drop_step("sequence", "orders")]).unwrap();
    let indexes = [create_on("index", "by_day", "orders"), create_on("index", "by_sum", "orders")];
    assert_eq!(c.commit(&indexes), Ok(3));
    assert_eq!(
        c.object("collection", "orders"),
        Some((2, b"o".to_vec())),
        "one batch, one version"
    );
    c.commit(&[alter("index", "by_day", b"public")]).unwrap();
    assert_eq!(c.object("collection", "orders").unwrap().0, 3);
    assert_eq!(c.object("index", "by_day").unwrap().0, 2);
    assert_eq!(c.object("index", "by_sum").unwrap().0, 1, "a sibling keeps its version");
    c.commit(&[drop_step("index", "by_sum")]).unwrap();
    assert_eq!(c.object("collection", "orders").unwrap().0, 4);
    let under_index = create_on("trigger", "t", "by_day");
    assert_eq!(c.commit(&[under_index]), Err(CatalogRejection::NoParent));
    let orders = drop_step("collection", "orders");
    assert_eq!(c.commit(&[orders]), Err(CatalogRejection::HasChildren { count: 1 }));
    let name = ObjectName::new("collection", "orders");
    c.commit(&[CatalogStep::Drop { name, cascade: true, if_exists: false }]).unwrap();
    assert!(c.table().is_empty());
}

#[test]
fn if_exists_is_evaluated_on_apply() {
    let mut c = CatalogLedger::new();
    let idempotent = |payload: &[u8]| CatalogStep::Create {
        name: ObjectName::new("collection", "a"),
        parent: None,
        payload: payload.into(),
        if_not_exists: true,
    };
    assert_eq!(c.commit(&[idempotent(b"1")]), Ok(1));
    assert_eq!(c.commit(&[idempotent(b"2")]), Ok(1), "a no-op batch creates no version");
    assert_eq!(c.object("collection", "a"), Some((1, b"1".to_vec())));
    assert_eq!(c.commit(&[create("collection", "a", b"")]), Err(CatalogRejection::Exists));
    let alter_if = |name: &str, expected| CatalogStep::Alter {
        name: ObjectName::new("collection", name),
        edit: ObjectEdit::Payload(b"3".as_slice().into()),
        expected,
        if_exists: true,
    };
    let changed = CatalogRejection::VersionMismatch { version: 1 };
    assert_eq!(c.commit(&[alter_if("a", Some(2))]), Err(changed));
    assert_eq!(c.commit(&[alter_if("b", Some(2))]), Ok(1));
    assert_eq!(c.commit(&[alter_if("a", Some(1))]), Ok(2));
    let drop_if = |name: &str| CatalogStep::Drop {
        name: ObjectName::new("collection", name),
        cascade: false,
        if_exists: true,
    };
    assert_eq!(c.commit(&[drop_if("a"), drop_if("a")]), Ok(3));
    assert_eq!(c.commit(&[drop_step("collection", "a")]), Err(CatalogRejection::NotFound));
}

#[test]
fn retried_commit_is_applied_once() {
    let mut c = CatalogLedger::new();
    let steps = [create("collection", "a", b"")];
    assert_eq!(c.commit_with_id(5, &steps), Ok(1));
    c.commit(&[drop_step("collection", "a")]).unwrap();
    c.restore();
    assert_eq!(c.commit_with_id(5, &steps), Ok(1));
    assert!(c.table().is_empty());
    let idempotent = CatalogStep::Drop {
        name: ObjectName::new("collection", "b"),
        cascade: false,
        if_exists: true,
    };
    assert_eq!(c.commit_with_id(6, std::slice::from_ref(&idempotent)), Ok(2));
    c.commit(&[create("collection", "b", b"")]).unwrap();
    assert_eq!(c.commit_with_id(6, &[idempotent]), Ok(2), "there was nothing to drop");
    assert!(c.object("collection", "b").is_some());
}

#[test]
fn unknown_kind_is_rejected_while_an_old_host_is_alive() {
    let mut c = CatalogLedger::new();
    c.start("new", &["collection", "trigger"]);
    c.start("old", &["collection"]);
    let host = c.sessions["old"];
    let steps = [create("collection", "a", b""), create_on("trigger", "t", "a")];
    assert_eq!(c.commit(&steps), Err(CatalogRejection::UnknownKind { host }));
    c.expire_sessions_except(&["new"]);
    c.commit(&steps).unwrap();
    let rejected = CatalogOutcome::Rejected { step: 0, reason: CatalogRejection::MissingKind };
    assert_eq!(c.open("old", &["collection"], None), rejected);
}

#[test]
fn dropped_name_is_reserved_until_converged() {
    let mut c = CatalogLedger::new();
    c.start("h", &["collection"]);
    let old = create("collection", "a", b"");
    assert_eq!(c.commit(std::slice::from_ref(&old)), Ok(1));
    assert_eq!(
        c.commit(&[drop_step("collection", "a")]),
        Err(CatalogRejection::NotConverged { family: 1 })
    );
    c.report("h", 1, &[]);
    c.commit(&[drop_step("collection", "a")]).unwrap();
    let reserved = CatalogRejection::NameReserved { family: 1 };
    assert_eq!(c.commit(std::slice::from_ref(&old)), Err(reserved));
    c.report("h", 2, &[(1, 1)]);
    c.restore();
    assert_eq!(c.commit(std::slice::from_ref(&old)), Err(reserved), "a transaction still uses it");
    assert_eq!(c.pending_hosts(2), ["h"]);
    c.report("h", 2, &[]);
    assert!(c.pending_hosts(2).is_empty());
    assert_eq!(c.commit(std::slice::from_ref(&old)), Ok(3));
    c.report("h", 3, &[]);
    c.commit(&[rename("collection", "a", "b")]).unwrap();
    assert_eq!(c.commit(&[old]), Err(CatalogRejection::NameReserved { family: 2 }));
    c.report("h", 4, &[]);
}

#[test]
fn changes_converge_at_once_when_a_stalled_host_leaves() {
    let mut c = CatalogLedger::new();
    let names = Vec::from_iter((0..2 * STEPS_MAX).map(|number| number.to_string()));
    let commit_all = |c: &mut CatalogLedger, step: fn(&str) -> CatalogStep| {
        for names in names.chunks(STEPS_MAX) {
            c.commit(&Vec::from_iter(names.iter().map(|name| step(name)))).unwrap();
        }
    };
    commit_all(&mut c, |name| create("table", name, b""));
    c.start("stalled", &["table"]);
    c.start("quick", &["table"]);
    commit_all(&mut c, |name| drop_step("table", name));
    c.report("quick", 4, &[(1, 1)]);
    assert_eq!(c.pending_hosts(3), ["stalled", "quick"]);
    assert_eq!(c.pending_hosts(4), ["stalled"]);
    c.apply(c.sessions["stalled"], Op::CloseSession);

    // The old change that has freed this name is the last to be removed.
    let last = names.last().unwrap();
    c.commit(&[create("table", last, b"")]).unwrap();
    c.report("quick", 5, &[(1, 1)]);
    c.commit(&[drop_step("table", last)]).unwrap();
    assert_eq!(c.ledger.next_deadline(), Some(0), "the removal must take several entries");
    c.restore();
    (0..10).for_each(|_| _ = c.apply(SessionId(0), Op::Tick));
    assert_ne!(c.ledger.next_deadline(), Some(0));
    for (name, family) in [("0", 1), (last, names.len() as u64 + 1)] {
        let reserved = CatalogRejection::NameReserved { family };
        assert_eq!(c.commit(&[create("table", name, b"")]), Err(reserved));
    }
    c.commit(&[create("table", "1", b"")]).unwrap();
}

#[test]
fn rules_between_batches_also_apply_within_one() {
    use CatalogRejection::{DefinedTwiceInBatch, NameFreedInBatch};
    let name = ObjectName::new("t", "a");
    let cascade = CatalogStep::Drop { name, cascade: true, if_exists: false };
    let cases = [
        ([drop_step("t", "b"), create("t", "b", b"")], NameFreedInBatch),
        ([drop_step("t", "b"), rename("t", "a", "b")], NameFreedInBatch),
        ([rename("t", "a", "c"), create("t", "a", b"")], NameFreedInBatch),
        ([rename("t", "a", "c"), rename("t", "b", "a")], NameFreedInBatch),
        ([drop_step("i", "child"), create_on("i", "child", "b")], NameFreedInBatch),
        ([cascade, create_on("i", "child", "b")], NameFreedInBatch),
        ([alter("i", "child", b"1"), alter("i", "child", b"2")], DefinedTwiceInBatch),
        ([create_on("i", "new", "b"), alter("i", "new", b"2")], DefinedTwiceInBatch),
    ];
    let objects = [create("t", "a", b""), create("t", "b", b""), create_on("i", "child", "a")];
    for (steps, rejection) in cases {
        let mut c = CatalogLedger::new();
        c.commit(&objects).unwrap();
        c.start("h", &["t", "i"]);
        assert_eq!(c.commit(&steps), Err(rejection), "{steps:?}");
        c.expire_sessions_except(&[]);
        assert_eq!(c.commit(&steps), Ok(2), "without hosts, no transaction is affected");
    }
}

#[test]
fn schedule_steps_are_atomic_with_their_batch() {
    let mut c = CatalogLedger::new();
    let backup = |cron: &str| Schedule {
        id: "backup".into(),
        cron: cron.into(),
        scope: Some(RunScope::Singleton),
        tasks: vec![Task { name: "t".into(), kind: "k".into(), ..Task::default() }],
        ..Schedule::default()
    };
    let cron = |c: &CatalogLedger| {
        c.ledger.with_orchestrator(|state| {
            state.schedule("backup").map(|known| known.definition.cron.clone())
        })
    };
    let create_backup =
        |if_exists_clause| CatalogStep::create_schedule(backup("0 3 * * *"), if_exists_clause, 1);
    let missing = drop_step("collection", "a");
    assert_eq!(c.commit(&[create_backup(false), missing]), Err(CatalogRejection::NotFound));
    assert_eq!(cron(&c), None, "the batch was rolled back");
    assert_eq!(c.commit(&[create_backup(false), create("collection", "a", b"")]), Ok(1));
    assert_eq!(c.commit(&[create_backup(false)]), Err(CatalogRejection::Exists));
    let alter = |expected| CatalogStep::alter_schedule(backup("0 4 * * *"), expected, false, 1);
    let rejected = c.commit(&[create_backup(true), alter(Some(9))]);
    assert_eq!(rejected, Err(CatalogRejection::VersionMismatch { version: 1 }));
    assert_eq!(
        c.commit(&[create_backup(true), alter(Some(1))]),
        Ok(1),
        "the schema version is unchanged"
    );
    assert_eq!(cron(&c).as_deref(), Some("0 4 * * *"));
    let remove = |if_exists_clause| CatalogStep::drop_schedule("backup", if_exists_clause);
    assert_eq!(
        c.commit(&[remove(false), remove(true), create_backup(false), remove(false)]),
        Ok(1)
    );
    assert_eq!(cron(&c), None);
    assert_eq!(c.commit(&[alter(None)]), Err(CatalogRejection::NotFound));
    let rejected = c.commit(&[create_backup(false), alter(Some(0))]);
    assert_eq!(rejected, Err(CatalogRejection::VersionMismatch { version: 0 }));
}

#[test]
fn dead_host_delays_a_change_by_its_ttl() {
    let mut c = CatalogLedger::new();
    c.start("a", &["collection"]);
    c.start("b", &["collection"]);
    c.commit(&[create("collection", "x", b"")]).unwrap();
    c.report("a", 1, &[]);
    assert_eq!(c.pending_hosts(1), ["b"]);
    let steps = [alter("collection", "x", b"1")];
    assert_eq!(c.commit(&steps), Err(CatalogRejection::NotConverged { family: 1 }));
    c.expire_sessions_except(&["a"]);
    assert!(c.pending_hosts(1).is_empty());
    c.commit(&steps).unwrap();
    // A stale report is ignored, and a stale `Open` does not revive a closed host.
    c.report("a", 2, &[]);
    let registration = c.registrations["a"];
    let error = String::new();
    let stale = CatalogOp::Report { registration, seq: 1, applied: 0, old_versions: vec![], error };
    assert_eq!(c.catalog("a", stale), CatalogOutcome::Recorded);
    assert!(c.pending_hosts(2).is_empty());
    assert_eq!(c.catalog("a", CatalogOp::Close { registration }), CatalogOutcome::Recorded);
    let kinds = vec!["collection".to_owned()];
    let stale =
        CatalogOp::Open { seq: registration - 1, kinds, position: None, seed: 1, checks: false };
    let rejected = CatalogOutcome::Rejected { step: 0, reason: CatalogRejection::NotOpen };
    assert_eq!(c.catalog("a", stale), rejected);
    // A `Close` may reach the ledger before the `Open` of the same registration.
    let registration = c.last_seq + 1;
    assert_eq!(c.catalog("a", CatalogOp::Close { registration }), CatalogOutcome::Recorded);
    let kinds = vec!["collection".to_owned()];
    c.catalog(
        "a",
        CatalogOp::Open { seq: registration, kinds, position: None, seed: 1, checks: false },
    );
    assert_eq!(c.commit(&[alter("collection", "x", b"2")]), Ok(3));
    assert_eq!(c.commit(&[alter("collection", "x", b"3")]), Ok(4), "no host is open");
}

#[test]
fn close_before_the_first_open_survives_a_snapshot() {
    let mut catalog = CatalogState::default();
    catalog.hosts.insert(SessionId(1), Default::default());
    let mut restored = CatalogState::default();
    let mut load = |part| {
        crate::ledger::component::Component::load_snapshot_part(&mut restored, part);
        Ok(())
    };
    crate::ledger::component::Component::write_snapshot(&catalog, &mut load).unwrap();
    assert_eq!(restored.hosts.len(), 1);
}

#[test]
fn checkers_query_lists_live_checking_hosts() {
    let mut c = CatalogLedger::new();
    c.start("a", &["collection"]);
    c.start("b", &["collection"]);
    assert_eq!(c.query(CatalogQuery::Checkers), CatalogQueryResult::Names(vec![]));
    let (seq, kinds) = (c.last_seq + 1, vec!["collection".to_owned()]);
    c.catalog("b", CatalogOp::Open { seq, kinds, position: None, seed: 1, checks: true });
    assert_eq!(c.query(CatalogQuery::Checkers), CatalogQueryResult::Names(vec!["b".to_owned()]));
    c.expire_sessions_except(&["a"]);
    assert_eq!(c.query(CatalogQuery::Checkers), CatalogQueryResult::Names(vec![]));
}

#[test]
fn host_resumes_from_its_position_or_reloads() {
    let mut c = CatalogLedger::new();
    c.commit(&[create("collection", "a", b"")]).unwrap();
    c.commit(&[alter("collection", "a", b"1")]).unwrap();
    let at = |incarnation, version| Some(CatalogPosition { incarnation, version });
    let foreign = CatalogOutcome::Rejected { step: 0, reason: CatalogRejection::ForeignPosition };
    assert_eq!(c.open("h", &["collection"], at(8, 1)), foreign);
    assert_eq!(c.open("h", &["collection"], at(7, 3)), foreign, "a future version");
    let outcome = CatalogOutcome::Opened { version: 2, reset: false };
    assert_eq!(c.open("h", &["collection"], at(7, 1)), outcome);
    let CatalogQueryResult::Batches(page) = c.query(CatalogQuery::Batches(1)) else {
        panic!("the batches were compacted")
    };
    assert_eq!((page.incarnation, page.records.len(), page.records[0].version), (7, 1, 2));
    c.ledger.recover(0, 1, 0);
    let outcome = c.open("h", &["collection"], at(7, 1));
    let CatalogOutcome::Opened { version, reset: true } = outcome else { panic!("{outcome:?}") };
    assert!(version > 2, "versions increase across a recovery");
    assert_eq!(c.query(CatalogQuery::Batches(2)), CatalogQueryResult::Compacted);
    c.report("h", version, &[]);
    assert_eq!(c.commit(&[alter("collection", "a", b"2")]), Ok(version + 1));
    assert!(c.object("collection", "a").unwrap().0 > 3, "object versions increase too");
}

#[test]
fn only_a_host_that_is_ahead_of_a_recovery_waits_for_its_confirmation() {
    use ReloadVerdict::{Allowed, Foreign, Unconfirmed};
    let recoveries: [fn(&mut Ledger); 2] =
        [|ledger| ledger.recover(0, 1, 0), |ledger| ledger.recover_snapshot(0, 1 << 40, 1 << 41)];
    for recover in recoveries {
        let mut c = CatalogLedger::new();
        c.commit(&[create("collection", "a", b"")]).unwrap();
        c.commit(&[drop_step("collection", "a")]).unwrap();
        let verdicts = |c: &CatalogLedger| {
            [(7, 0), (7, 1), (7, 2), (7, 3), (99, 1)].map(|(incarnation, version)| {
                c.ledger.read(ReloadFrom(CatalogPosition { incarnation, version })).unwrap()
            })
        };
        // Neither later changes nor another recovery count as a confirmation.
        for name in ["b", "c"] {
            recover(&mut c.ledger);
            assert_eq!(verdicts(&c), [Allowed, Allowed, Allowed, Unconfirmed, Foreign]);
            c.commit(&[create("collection", name, b"")]).unwrap();
            c.restore();
            assert_eq!(verdicts(&c), [Allowed, Allowed, Allowed, Unconfirmed, Foreign]);
        }
    }
}

#[test]
fn history_is_trimmed_by_count_and_size() {
    let mut c = CatalogLedger::new();
    c.commit(&[create("collection", "a", b"")]).unwrap();
    let has_history = |c: &CatalogLedger, after| {
        matches!(c.query(CatalogQuery::Batches(after)), CatalogQueryResult::Batches(_))
    };
    for n in 0..1_100_u32 {
        c.commit(&[alter("collection", "a", &n.to_le_bytes())]).unwrap();
    }
    c.restore();
    assert!(has_history(&c, 0), "small batches are retained");
    let mut payload = vec![0; PAYLOAD_MAX];
    for n in 0..400_u32 {
        payload[..4].copy_from_slice(&n.to_le_bytes());
        c.commit(&[alter("collection", "a", &payload)]).unwrap();
    }
    assert!(has_history(&c, 501) && !has_history(&c, 0));
}

#[derive(Clone, Debug, PartialEq)]
struct NaiveObject {
    id: u64,
    name: ObjectName,
    parent: u64,
    version: u64,
    payload: Vec<u8>,
}

/// Reference model: the simplest possible catalog, without hosts.
#[derive(Clone, Debug, Default)]
struct NaiveCatalog {
    objects: Vec<NaiveObject>,
    last_id: u64,
    version: u64,
}

impl NaiveCatalog {
    fn find(&self, name: &ObjectName) -> Option<usize> {
        self.objects.iter().position(|object| object.name == *name)
    }

    /// Returns the catalog after a batch; `None` if the batch is rejected.
    fn after(&self, steps: &[CatalogStep]) -> Option<NaiveCatalog> {
        let (mut next, mut touched) = (self.clone(), BTreeSet::new());
        for step in steps {
            next.step(step, self, &mut touched)?;
        }
        for object in next.objects.iter_mut().filter(|object| touched.contains(&object.id)) {
            let before = self.objects.iter().find(|before| before.id == object.id);
            object.version = before.map_or(0, |before| before.version) + 1;
        }
        next.version += u64::from(!touched.is_empty());
        Some(next)
    }

    fn step(
        &mut self,
        step: &CatalogStep,
        start: &NaiveCatalog,
        touched: &mut BTreeSet<u64>,
    ) -> Option<()> {
        let position = self.find(step.name());
        match step {
            CatalogStep::Create { name, parent, payload, if_not_exists } => {
                if position.is_some() {
                    return if_not_exists.then_some(());
                }
                let parent = match parent {
                    None => 0,
                    Some(parent) => {
                        let parent = &self.objects[self.find(parent)?];
                        if parent.parent != 0 {
                            return None;
                        }
                        parent.id
                    }
                };
                self.last_id += 1;
                touched.extend([self.last_id, parent]);
                self.objects.push(NaiveObject {
                    id: self.last_id,
                    name: name.clone(),
                    parent,
                    version: 0,
                    payload: payload.to_vec(),
                });
            }
            CatalogStep::Alter { edit, expected, if_exists, .. } => {
                let Some(at) = position else { return if_exists.then_some(()) };
                let (id, parent) = (self.objects[at].id, self.objects[at].parent);
                let before = start.objects.iter().find(|before| before.id == id);
                if expected.is_some_and(|e| e != before.map_or(0, |before| before.version)) {
                    return None;
                }
                match edit {
                    ObjectEdit::Payload(new) if self.objects[at].payload == **new => {
                        return Some(());
                    }
                    ObjectEdit::Payload(new) => self.objects[at].payload = new.to_vec(),
                    ObjectEdit::Rename(to) => {
                        let name = ObjectName::new(&self.objects[at].name.kind, to);
                        if self.objects[at].name == name {
                            return Some(());
                        }
                        if self.find(&name).is_some() {
                            return None;
                        }
                        self.objects[at].name = name;
                    }
                }
                touched.extend([id, parent]);
            }
            CatalogStep::Schedule { .. } => return None,
            CatalogStep::Drop { cascade, if_exists, .. } => {
                let Some(at) = position else { return if_exists.then_some(()) };
                let (id, parent) = (self.objects[at].id, self.objects[at].parent);
                if self.objects.iter().any(|child| child.parent == id) && !cascade {
                    return None;
                }
                self.objects.retain(|object| object.id != id && object.parent != id);
                touched.extend([id, parent]);
            }
        }
        Some(())
    }
}

fn any_name() -> impl Strategy<Value = ObjectName> {
    (0..2usize, 0..3usize).prop_map(|(k, n)| ObjectName::new(["a", "b"][k], ["x", "y", "z"][n]))
}

fn any_payload() -> impl Strategy<Value = Arc<[u8]>> {
    (0..3u8).prop_map(|byte| Arc::from([byte].as_slice()))
}

fn any_step() -> impl Strategy<Value = CatalogStep> {
    let create = (any_name(), prop::option::of(any_name()), any_payload(), any::<bool>()).prop_map(
        |(name, parent, payload, if_not_exists)| CatalogStep::Create {
            name,
            parent,
            payload,
            if_not_exists,
        },
    );
    let edit = prop_oneof![
        any_payload().prop_map(ObjectEdit::Payload),
        any_name().prop_map(|name| ObjectEdit::Rename(name.name)),
    ];
    let alter = (any_name(), edit, prop::option::weighted(0.2, 1..3u64), any::<bool>()).prop_map(
        |(name, edit, expected, if_exists)| CatalogStep::Alter { name, edit, expected, if_exists },
    );
    let drop_step = (any_name(), any::<bool>(), any::<bool>())
        .prop_map(|(name, cascade, if_exists)| CatalogStep::Drop { name, cascade, if_exists });
    prop_oneof![3 => create, 2 => alter, 1 => drop_step]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn batches_match_the_reference_model_and_replay_on_copies(
        batches in prop::collection::vec(prop::collection::vec(any_step(), 1..5), 1..24)
    ) {
        let (mut c, mut model) = (CatalogLedger::new(), NaiveCatalog::default());
        let mut copy = CatalogTable::default();
        for batch in batches {
            let expected = model.after(&batch);
            let result = c.commit(&batch);
            prop_assert_eq!(result.is_ok(), expected.is_some(), "{:?}: {:?}", batch, result);
            let before = model.version;
            model = expected.unwrap_or(model);
            let table = c.table();
            let objects: Vec<NaiveObject> = table.after(0).map(|object| NaiveObject {
                id: object.id,
                name: object.name.clone(),
                parent: object.parent,
                version: object.version,
                payload: object.payload.to_vec(),
            }).collect();
            prop_assert_eq!(&objects, &model.objects);
            let CatalogQueryResult::Batches(page) = c.query(CatalogQuery::Batches(before)) else {
                panic!("the batches were compacted")
            };
            prop_assert_eq!(page.version, model.version);
            page.records.iter().for_each(|record| copy.apply(record));
            prop_assert_eq!(&copy, &table);
        }
        c.restore();
        prop_assert_eq!(copy, c.table());
    }
}
