//! Issued leases in the ledger: authorization, snapshots and encoding.

use tenure::base::codec::{self, EnvelopeKind};
use tenure::base::tagged;
use tenure::base::{Key, SessionId, Token};
use tenure::ledger::{
    ComponentOutcome, IssuedLeaseOp, IssuedLeaseOutcome, Ledger, LogEntry, LogId, Op, Outcome,
    Params, Request, RequiredLock, Restore, Spec, Stamp,
};

struct Harness {
    ledger: Ledger,
    at: LogId,
    ticks_ms: u64,
}

fn key(name: &str) -> Key {
    Key::new(name.as_bytes()).unwrap()
}

fn granter_lock(term: Token) -> RequiredLock {
    RequiredLock { key: key("controller"), token: term }
}

fn promote(term: Token, lease_key: &str, holder: &str, epoch: u64) -> IssuedLeaseOp {
    IssuedLeaseOp::Promote {
        by: granter_lock(term),
        lease_key: key(lease_key),
        holder: holder.into(),
        epoch,
    }
}

fn extend(term: Token, epoch: u64, ttl_ms: u32) -> IssuedLeaseOp {
    IssuedLeaseOp::Extend { by: granter_lock(term), lease_key: key("shard"), epoch, ttl_ms }
}

impl Harness {
    fn new() -> Harness {
        let mut b = Harness {
            ledger: Ledger::new(Params { max_step_ms: u64::MAX, ..Params::default() }),
            at: LogId::default(),
            ticks_ms: 0,
        };
        b.at.term = 1;
        b.request(SessionId(0), 0, Op::Tick);
        b
    }

    fn request(&mut self, session: SessionId, seq: u64, op: Op) -> Outcome {
        self.at.index += 1;
        let mut outcomes = Vec::new();
        let stamp = Stamp { term: 1, instance_id: 1, ticks_ms: self.ticks_ms };
        self.ledger.apply(
            self.at,
            &LogEntry { unix_ms: 0, stamp, ops: vec![Request { session, seq, op }] },
            None,
            &mut outcomes,
            &mut Vec::new(),
        );
        outcomes[0]
    }

    /// Opens a session and acquires the granter lock.
    fn granter(&mut self, nonce: u128) -> (SessionId, Token) {
        let Outcome::Session { id, .. } = self.request(
            SessionId(0),
            0,
            Op::OpenSession { secret: nonce, name: "c".into(), ttl_ms: 60_000 },
        ) else {
            panic!()
        };
        let op = Op::Acquire {
            key: key("controller"),
            spec: Spec { ttl_ms: 60_000, ..Spec::default() },
            wait_ms: None,
            req: 0,
        };
        let Outcome::Granted { token, .. } = self.request(id, 0, op) else { panic!() };
        (id, token)
    }

    fn lease_op(&mut self, session: SessionId, op: IssuedLeaseOp) -> IssuedLeaseOutcome {
        match self.request(session, 0, Op::from(op)) {
            Outcome::Component(ComponentOutcome::IssuedLeases(outcome)) => outcome,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn only_the_granter_can_issue_leases() {
    let mut b = Harness::new();
    let (first, term) = b.granter(1);
    assert_eq!(
        b.lease_op(first, promote(term, "shard", "a", 0)),
        IssuedLeaseOutcome::Promoted { epoch: 1 }
    );
    let wrong = Token(term.0 + 7);
    assert_eq!(
        b.lease_op(first, extend(wrong, 1, 1_000)),
        IssuedLeaseOutcome::NotGranter { current: term }
    );
    let Outcome::Session { id: other, .. } =
        b.request(SessionId(0), 0, Op::OpenSession { secret: 2, name: "d".into(), ttl_ms: 60_000 })
    else {
        panic!()
    };
    assert_eq!(
        b.lease_op(other, extend(term, 1, 1_000)),
        IssuedLeaseOutcome::NotGranter { current: term }
    );
    // The granter's session has expired at this entry, even though the expiry has not been
    // processed yet.
    b.ticks_ms += 60_002;
    assert!(matches!(b.request(first, 0, Op::from(extend(term, 1, 1_000))), Outcome::Rejected(_)));
    let (next, later) = b.granter(3);
    assert_eq!(
        b.lease_op(next, extend(term, 1, 1_000)),
        IssuedLeaseOutcome::NotGranter { current: later }
    );
    assert!(matches!(
        b.lease_op(next, extend(later, 1, 1_000)),
        IssuedLeaseOutcome::Extended { .. }
    ));
}

#[test]
fn granter_cannot_shorten_an_issued_lease() {
    let mut b = Harness::new();
    let (s, term) = b.granter(1);
    b.lease_op(s, promote(term, "shard", "a", 0));
    let IssuedLeaseOutcome::Extended { remaining_ms } = b.lease_op(s, extend(term, 1, 9_900))
    else {
        panic!()
    };
    assert_eq!(remaining_ms, 10_101);
    assert_eq!(
        b.lease_op(s, extend(term, 1, 1_000)),
        IssuedLeaseOutcome::Extended { remaining_ms }
    );
    b.ticks_ms += 10_100;
    assert_eq!(
        b.lease_op(s, promote(term, "shard", "b", 0)),
        IssuedLeaseOutcome::TooEarly { remaining_ms: 1, epoch: 1 }
    );
    b.ticks_ms += 1;
    assert_eq!(
        b.lease_op(s, promote(term, "shard", "b", 9)),
        IssuedLeaseOutcome::Promoted { epoch: 9 }
    );
    assert_eq!(b.lease_op(s, extend(term, 1, 1_000)), IssuedLeaseOutcome::Stale { epoch: 9 });
    assert_eq!(
        b.lease_op(s, promote(term, "shard", "a", 9)),
        IssuedLeaseOutcome::Stale { epoch: 9 }
    );
    assert_eq!(
        b.lease_op(s, promote(term, "shard", "a", 1 << 63)),
        IssuedLeaseOutcome::Stale { epoch: 9 }
    );
}

#[test]
fn retry_returns_the_same_outcome() {
    let mut b = Harness::new();
    let (s, term) = b.granter(1);
    let op = Op::from(promote(term, "shard", "a", 0));
    let once = b.request(s, 5, op.clone());
    assert_eq!(
        (once, b.request(s, 5, op)),
        (
            Outcome::Component(ComponentOutcome::IssuedLeases(IssuedLeaseOutcome::Promoted {
                epoch: 1
            })),
            once
        )
    );
    assert_eq!(b.ledger.issued_leases(b"", 9)[0].epoch, 1);
}

#[test]
fn snapshot_includes_every_issued_lease() {
    let mut b = Harness::new();
    let (s, term) = b.granter(1);
    for n in 0..1_200 {
        assert!(matches!(
            b.lease_op(s, promote(term, &format!("lease{n:04}"), "a", n + 1)),
            IssuedLeaseOutcome::Promoted { .. }
        ));
    }
    b.lease_op(s, promote(term, "shard", "a", 0));
    b.lease_op(s, extend(term, 1, 5_000));
    b.lease_op(
        s,
        IssuedLeaseOp::Acknowledge {
            by: granter_lock(term),
            lease_key: key("lease0003"),
            epoch: 4,
        },
    );
    let mut restore = Restore::new();
    b.ledger.snapshot(&mut |piece| restore.push(piece)).unwrap();
    let copy = restore.finish().unwrap();
    assert_eq!(copy.issued_leases(b"", 2_000), b.ledger.issued_leases(b"", 2_000));
    assert!(copy.issued_leases(b"lease0003", 1)[0].acknowledged);
    assert_eq!(copy.state_hash().unwrap(), b.ledger.state_hash().unwrap());
    b.ledger = copy;
    assert!(matches!(
        b.lease_op(s, promote(term, "shard", "b", 0)),
        IssuedLeaseOutcome::TooEarly { epoch: 1, .. }
    ));
}

/// Entries in existing logs must remain readable.
#[test]
fn golden_bytes_of_issued_leases() {
    let ops = [
        promote(Token(3), "o", "n", 2),
        IssuedLeaseOp::Extend {
            by: granter_lock(Token(3)),
            lease_key: key("o"),
            epoch: 2,
            ttl_ms: 300,
        },
        IssuedLeaseOp::Acknowledge { by: granter_lock(Token(3)), lease_key: key("o"), epoch: 2 },
    ];
    let bytes = tagged::encode(EnvelopeKind::Meta, &ops.to_vec()).unwrap();
    let text: String = bytes[codec::HEADER..].iter().map(|b| format!("{b:02x}")).collect();
    assert_eq!(
        text,
        "013f83820084824a636f6e74726f6c6c657203416f616e02820184824a636f6e74\
         726f6c6c657203416f0219012c820283824a636f6e74726f6c6c657203416f02"
    );
}
