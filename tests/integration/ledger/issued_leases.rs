//! Issued leases in the ledger: authorization, snapshots and encoding.

use tenure::base::codec::{self, EnvelopeKind};
use tenure::base::{Key, SessionId, Token};
use tenure::ledger::{
    ComponentOutcome, GranterLock, Ledger, LogEntry, LogId, Op, Outcome, Params, PromiseOp,
    PromiseOutcome, Request, Restore, Spec, Stamp,
};

struct Bench {
    ledger: Ledger,
    at: LogId,
    ticks_ms: u64,
}

fn key(name: &str) -> Key {
    Key::new(name.as_bytes()).unwrap()
}

fn by(term: Token) -> GranterLock {
    GranterLock { key: key("controller"), term }
}

fn promote(term: Token, office: &str, holder: &str, epoch: u64) -> PromiseOp {
    PromiseOp::Promote { by: by(term), office: key(office), holder: holder.into(), epoch }
}

fn extend(term: Token, epoch: u64, ttl_ms: u32) -> PromiseOp {
    PromiseOp::Extend { by: by(term), office: key("shard"), epoch, ttl_ms }
}

impl Bench {
    fn new() -> Bench {
        let mut b = Bench {
            ledger: Ledger::new(Params { max_step_ms: u64::MAX, ..Params::default() }),
            at: LogId::default(),
            ticks_ms: 0,
        };
        b.at.term = 1;
        b.ask(SessionId(0), 0, Op::Tick);
        b
    }

    fn ask(&mut self, session: SessionId, seq: u64, op: Op) -> Outcome {
        self.at.index += 1;
        let mut outcomes = Vec::new();
        let stamp = Stamp { term: 1, instance: 1, ticks_ms: self.ticks_ms };
        self.ledger.apply(
            self.at,
            &LogEntry { stamp, ops: vec![Request { session, seq, op }] },
            &mut outcomes,
            &mut Vec::new(),
        );
        outcomes[0]
    }

    /// Opens a session and acquires the granter lock.
    fn granter(&mut self, nonce: u128) -> (SessionId, Token) {
        let Outcome::Session { id, .. } =
            self.ask(SessionId(0), 0, Op::OpenSession { nonce, name: "c".into(), ttl_ms: 60_000 })
        else {
            panic!()
        };
        let op = Op::Acquire {
            key: key("controller"),
            spec: Spec { ttl_ms: 60_000, ..Spec::default() },
            wait_ms: None,
            req: 0,
        };
        let Outcome::Granted { token, .. } = self.ask(id, 0, op) else { panic!() };
        (id, token)
    }

    fn promise(&mut self, session: SessionId, op: PromiseOp) -> PromiseOutcome {
        match self.ask(session, 0, Op::from(op)) {
            Outcome::Component(ComponentOutcome::Offices(promised)) => promised,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn only_the_holder_of_the_granters_lock_records_anything() {
    let mut b = Bench::new();
    let (first, term) = b.granter(1);
    assert_eq!(
        b.promise(first, promote(term, "shard", "a", 0)),
        PromiseOutcome::Promoted { epoch: 1 }
    );
    let wrong = Token(term.0 + 7);
    assert_eq!(
        b.promise(first, extend(wrong, 1, 1_000)),
        PromiseOutcome::NotGranter { current: term }
    );
    let Outcome::Session { id: other, .. } =
        b.ask(SessionId(0), 0, Op::OpenSession { nonce: 2, name: "d".into(), ttl_ms: 60_000 })
    else {
        panic!()
    };
    assert_eq!(
        b.promise(other, extend(term, 1, 1_000)),
        PromiseOutcome::NotGranter { current: term }
    );
    // The granter's session has expired at this entry, even though the expiry has not been
    // processed yet.
    b.ticks_ms += 60_002;
    assert!(matches!(b.ask(first, 0, Op::from(extend(term, 1, 1_000))), Outcome::Refused(_)));
    let (next, later) = b.granter(3);
    assert_eq!(
        b.promise(next, extend(term, 1, 1_000)),
        PromiseOutcome::NotGranter { current: later }
    );
    assert!(matches!(b.promise(next, extend(later, 1, 1_000)), PromiseOutcome::Extended { .. }));
}

#[test]
fn a_promise_is_never_shortened_but_by_the_holder() {
    let mut b = Bench::new();
    let (s, term) = b.granter(1);
    b.promise(s, promote(term, "shard", "a", 0));
    let PromiseOutcome::Extended { remaining_ms } = b.promise(s, extend(term, 1, 9_900)) else {
        panic!()
    };
    assert_eq!(remaining_ms, 10_101);
    assert_eq!(b.promise(s, extend(term, 1, 1_000)), PromiseOutcome::Extended { remaining_ms });
    b.ticks_ms += 10_100;
    assert_eq!(
        b.promise(s, promote(term, "shard", "b", 0)),
        PromiseOutcome::TooEarly { remaining_ms: 1, epoch: 1 }
    );
    b.ticks_ms += 1;
    assert_eq!(b.promise(s, promote(term, "shard", "b", 9)), PromiseOutcome::Promoted { epoch: 9 });
    assert_eq!(b.promise(s, extend(term, 1, 1_000)), PromiseOutcome::Stale { epoch: 9 });
    assert_eq!(b.promise(s, promote(term, "shard", "a", 9)), PromiseOutcome::Stale { epoch: 9 });
    assert_eq!(
        b.promise(s, promote(term, "shard", "a", 1 << 63)),
        PromiseOutcome::Stale { epoch: 9 }
    );
}

#[test]
fn a_retry_gets_the_same_answer() {
    let mut b = Bench::new();
    let (s, term) = b.granter(1);
    let op = Op::from(promote(term, "shard", "a", 0));
    let once = b.ask(s, 5, op.clone());
    assert_eq!(
        (once, b.ask(s, 5, op)),
        (
            Outcome::Component(ComponentOutcome::Offices(PromiseOutcome::Promoted { epoch: 1 })),
            once
        )
    );
    assert_eq!(b.ledger.promises(b"", 9)[0].epoch, 1);
}

#[test]
fn a_snapshot_carries_every_promise() {
    let mut b = Bench::new();
    let (s, term) = b.granter(1);
    for n in 0..1_200 {
        assert!(matches!(
            b.promise(s, promote(term, &format!("lease{n:04}"), "a", n + 1)),
            PromiseOutcome::Promoted { .. }
        ));
    }
    b.promise(s, promote(term, "shard", "a", 0));
    b.promise(s, extend(term, 1, 5_000));
    b.promise(s, PromiseOp::Settle { by: by(term), office: key("lease0003"), epoch: 4 });
    let mut restore = Restore::new();
    b.ledger.snapshot(&mut |piece| restore.push(piece)).unwrap();
    let copy = restore.finish().unwrap();
    assert_eq!(copy.promises(b"", 2_000), b.ledger.promises(b"", 2_000));
    assert!(copy.promises(b"lease0003", 1)[0].settled);
    assert_eq!(copy.state_hash().unwrap(), b.ledger.state_hash().unwrap());
    b.ledger = copy;
    assert!(matches!(
        b.promise(s, promote(term, "shard", "b", 0)),
        PromiseOutcome::TooEarly { epoch: 1, .. }
    ));
}

/// Entries in existing logs must remain readable.
#[test]
fn golden_bytes_of_promises() {
    let ops = [
        promote(Token(3), "o", "n", 2),
        PromiseOp::Extend { by: by(Token(3)), office: key("o"), epoch: 2, ttl_ms: 300 },
        PromiseOp::Settle { by: by(Token(3)), office: key("o"), epoch: 2 },
    ];
    let bytes = codec::encode(EnvelopeKind::Meta, &ops.to_vec()).unwrap();
    let text: String = bytes[codec::HEADER..].iter().map(|b| format!("{b:02x}")).collect();
    assert_eq!(
        text,
        "03000a636f6e74726f6c6c657203016f016e02010a636f6e74726f6c6c657203016f02fb2c01020a636f6e74726f6c6c657203016f02"
    );
}
