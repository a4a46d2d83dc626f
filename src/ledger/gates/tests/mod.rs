//! Tests for switchover commands, applied one log entry at a time.

use super::super::{
    ComponentOp, ComponentOutcome, HistoryKind, Ledger, LogEntry, LogId, Op, Outcome, Params,
    Query, QueryResult, RenewalMode, Request, Restore, Spec, Stamp,
};
use super::{GateOp, GateOutcome, GateRejection, SwitchoverResult};
use crate::base::{Key, SessionId, Token};
use crate::ledger::queries::{HandoverRecordOf, LatestCommand};
use crate::ledger::{HistoryQuery, HistoryRange};

/// A ledger with a manual clock, in which session `a` holds the lease.
struct GatesFixture {
    ledger: Ledger,
    ticks_ms: u64,
    holder: SessionId,
    other: SessionId,
}

fn lease_key() -> Key {
    Key::new(b"orders/master").unwrap()
}

impl GatesFixture {
    fn new() -> GatesFixture {
        let none = SessionId(0);
        let ledger = Ledger::new(Params::default());
        let mut fixture = GatesFixture { ledger, ticks_ms: 1, holder: none, other: none };
        [fixture.holder, fixture.other] = [(1, "a"), (2, "b")].map(|(secret, name)| {
            let op = Op::OpenSession { secret, name: name.into(), ttl_ms: 600_000 };
            let Outcome::Session { id, .. } = fixture.apply(none, op) else { panic!("no session") };
            id
        });
        let spec = Spec { ttl_ms: 600_000, ..Spec::default() };
        fixture
            .apply(fixture.holder, Op::Acquire { key: lease_key(), spec, wait_ms: None, req: 1 });
        fixture
    }

    fn apply(&mut self, session: SessionId, op: Op) -> Outcome {
        let at = LogId { term: 1, index: self.ledger.applied().index + 1 };
        let stamp = Stamp { term: 1, instance_id: 1, ticks_ms: self.ticks_ms };
        let entry = LogEntry { unix_ms: 0, stamp, ops: vec![Request { session, seq: 0, op }] };
        let mut outcomes = Vec::new();
        self.ledger.apply(at, &entry, &mut outcomes, &mut Vec::new());
        outcomes[0]
    }

    fn execute(&mut self, session: SessionId, op: GateOp) -> GateOutcome {
        match self.apply(session, Op::Component(ComponentOp::Gates(op))) {
            Outcome::Component(ComponentOutcome::Gates(outcome)) => outcome,
            other => panic!("{other:?}"),
        }
    }

    fn campaign(&mut self) {
        let op = GateOp::Campaign { lease_key: lease_key(), gate: "master".into() };
        assert_eq!(self.execute(self.holder, op), GateOutcome::Done);
    }

    fn request_switchover(&mut self, nonce: u128) -> GateOutcome {
        let (to, timeout_ms) = ("b".into(), 1_000);
        self.execute(
            self.other,
            GateOp::Switchover { lease_key: lease_key(), to, timeout_ms, nonce },
        )
    }

    fn accept(&mut self, session: SessionId, command_id: u64) -> GateOutcome {
        self.execute(session, GateOp::Accept { lease_key: lease_key(), command_id })
    }

    fn result(&self) -> Option<SwitchoverResult> {
        self.ledger.read(LatestCommand(lease_key())).unwrap().unwrap().result
    }

    fn history(&self) -> Vec<HistoryKind> {
        let page = self.ledger.read(HistoryQuery::Range(HistoryRange::latest(100))).unwrap();
        page.entries.iter().map(|entry| entry.event.kind).collect()
    }
}

const STALE: GateOutcome = GateOutcome::Rejected(GateRejection::StaleCommand);

#[test]
fn switchover_command_expires_after_its_deadline() {
    let mut fixture = GatesFixture::new();
    assert_eq!(
        fixture.request_switchover(1),
        GateOutcome::Rejected(GateRejection::NoGate),
        "a plain lock"
    );
    fixture.campaign();
    let GateOutcome::Issued { command_id: first } = fixture.request_switchover(2) else {
        panic!("no command")
    };
    assert_eq!(
        fixture.request_switchover(2),
        GateOutcome::Issued { command_id: first },
        "a repeated request"
    );
    assert_eq!(fixture.request_switchover(3), GateOutcome::Rejected(GateRejection::InProgress));
    assert_eq!(fixture.accept(fixture.other, first), STALE, "addressed to another session");
    fixture.ticks_ms += 1_000;
    assert_eq!(fixture.accept(fixture.holder, first), STALE);

    let GateOutcome::Issued { command_id: second } = fixture.request_switchover(4) else {
        panic!("no command")
    };
    assert_eq!(fixture.accept(fixture.holder, first), STALE);
    assert_eq!(
        fixture.accept(fixture.holder, second),
        GateOutcome::Accepted { remaining_ms: 1_000 }
    );
    // A result that is reported after the deadline is still recorded.
    fixture.ticks_ms += 1_500;
    let result = SwitchoverResult::HandedOver { to: "b".into(), downtime_us: 7 };
    fixture.execute(
        fixture.holder,
        GateOp::Report { lease_key: lease_key(), command_id: second, result: result.clone() },
    );
    assert_eq!(fixture.result(), Some(result));
    assert_eq!(fixture.history(), [HistoryKind::HandedOver { downtime_us: 7, after_fault: false }]);
}

#[test]
fn switchover_command_fails_with_its_holder_and_survives_a_snapshot() {
    let mut fixture = GatesFixture::new();
    fixture.campaign();
    assert!(matches!(fixture.request_switchover(1), GateOutcome::Issued { .. }));
    let mut restore = Restore::new();
    fixture.ledger.snapshot(&mut |part| restore.push(part)).unwrap();
    let copy = restore.finish().unwrap();
    assert_eq!(copy.state_hash().unwrap(), fixture.ledger.state_hash().unwrap());
    fixture.ledger = copy;
    fixture.apply(fixture.holder, Op::CloseSession);
    assert!(matches!(fixture.result(), Some(SwitchoverResult::Failed(_))));
    assert_eq!(fixture.request_switchover(2), GateOutcome::Rejected(GateRejection::NoGate));
}

#[test]
fn only_the_current_grant_can_store_the_handover_record() {
    let mut fixture = GatesFixture::new();
    let (holder, other) = (fixture.holder, fixture.other);
    let QueryResult::Lock(Some(lock)) = fixture.ledger.query(&Query::Lock(lease_key())) else {
        panic!("the lease is free")
    };
    let token = lock.holders[0].token;
    let set = |token, sequence, record: &[u8]| GateOp::SetRecord {
        lease_key: lease_key(),
        token,
        sequence,
        record: record.to_vec(),
    };
    let rejected = GateOutcome::Rejected(GateRejection::NotHolder);
    assert_eq!(fixture.execute(holder, set(token, 1, b"stored")), GateOutcome::Done);
    assert_eq!(fixture.execute(holder, set(token, 0, b"delayed")), GateOutcome::Done);
    assert_eq!(fixture.execute(other, set(token, 2, b"another session")), rejected);
    assert_eq!(fixture.execute(holder, set(Token(token.0 + 1), 2, b"another token")), rejected);
    fixture.apply(holder, Op::Release { key: lease_key(), token });
    assert_eq!(fixture.execute(holder, set(token, 2, b"released")), rejected);

    let mut restore = Restore::new();
    fixture.ledger.snapshot(&mut |part| restore.push(part)).unwrap();
    assert_eq!(restore.finish().unwrap().read(HandoverRecordOf(lease_key())).unwrap(), b"stored");
}

#[test]
fn delayed_update_does_not_restore_a_deleted_handover_record() {
    let mut fixture = GatesFixture::new();
    fixture.campaign();
    let QueryResult::Lock(Some(lock)) = fixture.ledger.query(&Query::Lock(lease_key())) else {
        panic!("the lease is free")
    };
    let token = lock.holders[0].token;
    let set = |fixture: &mut GatesFixture, sequence, record: &[u8]| {
        let record = record.to_vec();
        let op = GateOp::SetRecord { lease_key: lease_key(), token, sequence, record };
        assert_eq!(fixture.execute(fixture.holder, op), GateOutcome::Done);
        fixture.ledger.read(HandoverRecordOf(lease_key())).unwrap()
    };
    assert_eq!(set(&mut fixture, 0, b"first"), b"first");
    assert_eq!(set(&mut fixture, 1, b""), b"");
    assert_eq!(set(&mut fixture, 0, b"first"), b"");

    let mut restore = Restore::new();
    fixture.ledger.snapshot(&mut |part| restore.push(part)).unwrap();
    fixture.ledger = restore.finish().unwrap();
    assert_eq!(set(&mut fixture, 0, b"first"), b"");
    assert_eq!(set(&mut fixture, 2, b"second"), b"second");
}

#[test]
fn grant_list_reports_each_renewal_mode() {
    let mut fixture = GatesFixture::new();
    let modes = [RenewalMode::Session, RenewalMode::Manual, RenewalMode::Gate];
    for (req, renew) in (1..).zip(modes) {
        let (key, spec) = (Key::new(&[req as u8]).unwrap(), Spec { renew, ..Spec::default() });
        fixture.apply(fixture.other, Op::Acquire { key, spec, wait_ms: None, req });
    }
    let grants = fixture.ledger.held_by(fixture.other);
    assert_eq!(grants.iter().map(|grant| grant.renew).collect::<Vec<_>>(), modes);
}
