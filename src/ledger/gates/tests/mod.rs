//! Tests for handover records, applied one log entry at a time.

use super::super::{
    ComponentOp, ComponentOutcome, Ledger, LogEntry, LogId, Op, Outcome, Params, Query,
    QueryResult, RenewalMode, Request, Restore, Spec, Stamp,
};
use super::{GateOp, GateOutcome};
use crate::base::{Key, SessionId, Token};
use crate::ledger::queries::HandoverRecordOf;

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
        self.ledger.apply(at, &entry, None, &mut outcomes, &mut Vec::new());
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
    let rejected = GateOutcome::NotHolder;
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

#[test]
fn campaigns_of_a_session_are_limited_and_end_with_it() {
    let mut fixture = GatesFixture::new();
    let campaign = |n: u32| {
        Op::from(GateOp::Campaign {
            lease_key: Key::new(&n.to_be_bytes()).unwrap(),
            gate: "g".into(),
        })
    };
    let mut is_accepted =
        |n| matches!(fixture.apply(fixture.other, campaign(n)), Outcome::Component(_));
    assert!((0..1_024).all(&mut is_accepted));
    assert_eq!([1_024, 5].map(is_accepted), [false, true]);
    fixture.campaign();
    fixture.apply(fixture.other, Op::CloseSession);
    let leases = fixture.ledger.read(crate::ledger::queries::GateLeases { after: None, limit: 9 });
    assert_eq!(Vec::from_iter(leases.unwrap().into_iter().map(|l| l.lease_key)), [lease_key()]);
}
