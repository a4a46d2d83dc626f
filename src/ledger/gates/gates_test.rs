//! Tests for switchover commands, applied one log entry at a time.

use super::super::{
    ComponentOp, ComponentOutcome, ComponentQuery, ComponentResult, HistoryKind, Ledger, LogEntry,
    LogId, Op, Outcome, Params, Query, QueryResult, Request, Restore, Spec, Stamp,
};
use super::{GateObjection, GateOp, GateOutcome, GateQuery, GateQueryResult, SwitchoverEnd};
use crate::base::{Key, SessionId};

/// A ledger with a manual clock, in which session `a` holds the lease.
struct OfficeBench {
    ledger: Ledger,
    ticks_ms: u64,
    holder: SessionId,
    other: SessionId,
}

fn office() -> Key {
    Key::new(b"orders/master").unwrap()
}

impl OfficeBench {
    fn new() -> OfficeBench {
        let none = SessionId(0);
        let ledger = Ledger::new(Params::default());
        let mut rig = OfficeBench { ledger, ticks_ms: 1, holder: none, other: none };
        [rig.holder, rig.other] = [(1, "a"), (2, "b")].map(|(nonce, name)| {
            let op = Op::OpenSession { nonce, name: name.into(), ttl_ms: 600_000 };
            let Outcome::Session { id, .. } = rig.apply(none, op) else { panic!("no session") };
            id
        });
        let spec = Spec { ttl_ms: 600_000, ..Spec::default() };
        rig.apply(rig.holder, Op::Acquire { key: office(), spec, wait_ms: None, req: 1 });
        rig
    }

    fn apply(&mut self, session: SessionId, op: Op) -> Outcome {
        let at = LogId { term: 1, index: self.ledger.applied().index + 1 };
        let stamp = Stamp { term: 1, instance: 1, ticks_ms: self.ticks_ms };
        let entry = LogEntry { stamp, ops: vec![Request { session, seq: 0, op }] };
        let mut outcomes = Vec::new();
        self.ledger.apply(at, &entry, &mut outcomes, &mut Vec::new());
        outcomes[0]
    }

    fn ask(&mut self, session: SessionId, op: GateOp) -> GateOutcome {
        match self.apply(session, Op::Component(ComponentOp::Gates(op))) {
            Outcome::Component(ComponentOutcome::Gates(outcome)) => outcome,
            other => panic!("{other:?}"),
        }
    }

    fn campaign(&mut self) {
        let op = GateOp::Campaign { office: office(), gate: "master".into() };
        assert_eq!(self.ask(self.holder, op), GateOutcome::Done);
    }

    fn order(&mut self, nonce: u128) -> GateOutcome {
        let (to, within_ms) = ("b".into(), 1_000);
        self.ask(self.other, GateOp::Switch { office: office(), to, within_ms, nonce })
    }

    fn accept(&mut self, session: SessionId, order: u64) -> GateOutcome {
        self.ask(session, GateOp::Accept { office: office(), order })
    }

    fn end(&self) -> Option<SwitchoverEnd> {
        let query = Query::Component(ComponentQuery::Gates(GateQuery::Order(office())));
        let QueryResult::Component(ComponentResult::Gates(GateQueryResult::Orders(mut orders))) =
            self.ledger.query(&query)
        else {
            panic!("no commands")
        };
        orders.pop().unwrap().end
    }

    fn history(&self) -> Vec<HistoryKind> {
        let query = Query::Component(ComponentQuery::History(0));
        let QueryResult::Component(ComponentResult::History(page)) = self.ledger.query(&query)
        else {
            panic!("no history")
        };
        page.entries.iter().map(|entry| entry.event.kind).collect()
    }
}

const VOID: GateOutcome = GateOutcome::Refused(GateObjection::Void);

#[test]
fn switchover_command_expires_after_its_deadline() {
    let mut rig = OfficeBench::new();
    assert_eq!(rig.order(1), GateOutcome::Refused(GateObjection::NoGate), "a plain lock");
    rig.campaign();
    let GateOutcome::Ordered { order: first } = rig.order(2) else { panic!("no command") };
    assert_eq!(rig.order(2), GateOutcome::Ordered { order: first }, "a repeated request");
    assert_eq!(rig.order(3), GateOutcome::Refused(GateObjection::Ordered));
    assert_eq!(rig.accept(rig.other, first), VOID, "addressed to another session");
    rig.ticks_ms += 1_000;
    assert_eq!(rig.accept(rig.holder, first), VOID);

    let GateOutcome::Ordered { order: second } = rig.order(4) else { panic!("no command") };
    assert_eq!(rig.accept(rig.holder, first), VOID);
    assert_eq!(rig.accept(rig.holder, second), GateOutcome::Accepted { remaining_ms: 1_000 });
    // A result that is reported after the deadline is still recorded.
    rig.ticks_ms += 1_500;
    let end = SwitchoverEnd::HandedOver { to: "b".into(), refused_us: 7 };
    rig.ask(rig.holder, GateOp::Report { office: office(), order: second, end: end.clone() });
    assert_eq!(rig.end(), Some(end));
    let ordered = HistoryKind::SwitchoverOrdered;
    assert_eq!(rig.history(), [ordered, ordered, HistoryKind::HandedOver { refused_us: 7 }]);
}

// I-14.
#[test]
fn switchover_command_fails_with_its_holder_and_survives_a_snapshot() {
    let mut rig = OfficeBench::new();
    rig.campaign();
    assert!(matches!(rig.order(1), GateOutcome::Ordered { .. }));
    let mut restore = Restore::new();
    rig.ledger.snapshot(&mut |part| restore.push(part)).unwrap();
    let copy = restore.finish().unwrap();
    assert_eq!(copy.state_hash().unwrap(), rig.ledger.state_hash().unwrap());
    rig.ledger = copy;
    rig.apply(rig.holder, Op::CloseSession);
    assert!(matches!(rig.end(), Some(SwitchoverEnd::Failed(_))));
    assert_eq!(rig.order(2), GateOutcome::Refused(GateObjection::NoGate));
}
