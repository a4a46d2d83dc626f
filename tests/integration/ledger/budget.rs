//! Work that exceeds the budget of one entry continues in later entries.

use tenure::base::{SessionId, Status};
use tenure::ledger::{
    Event, HOLDERS_MAX, LimitKind, LockMode, Op, Outcome, Params, Rejection, Request, Spec,
};

use super::harness::{Harness, acquire, key, manual};

const FOREVER: Option<u64> = Some(u64::MAX);

fn with_batch(expiry_batch_size: u32) -> Harness {
    Harness::new(Params { expiry_batch_size, ..Params::default() })
}

fn lasting(ttl_ms: u32) -> Spec {
    Spec { ttl_ms, ..Spec::default() }
}

fn shared() -> Spec {
    Spec { mode: LockMode::Shared, ..lasting(60_000) }
}

fn granted_requests(b: &mut Harness) -> Vec<u64> {
    let request = |event| if let Event::Granted { req, .. } = event { Some(req) } else { None };
    b.events().into_iter().filter_map(request).collect()
}

/// Applies entries until nothing is overdue.
fn finish_deferred_work(b: &mut Harness, restarts: bool) {
    for _ in 0..1_000 {
        if b.ledger.next_deadline().is_none_or(|at| at > b.ledger.clock_ms()) {
            return;
        }
        if restarts {
            b.restart();
        }
        b.advance(0);
    }
    panic!("expiry does not end");
}

#[test]
fn chain_of_grants_continues_in_order_and_survives_a_snapshot() {
    let run = |restarts: bool| {
        let mut b = with_batch(8);
        b.advance(5);
        let (a, c) = (b.open(1, 60_000), b.open(2, 60_000));
        let token = b.hold(a, "k0", &lasting(60_000));
        for req in 0..40 {
            let keys = [req, req + 1].map(|n| key(&format!("k{n}"))).into();
            b.request(c, Op::AcquireAll { keys, spec: shared(), wait_ms: FOREVER, req });
        }
        (40..60).for_each(|req| _ = b.request(c, acquire("k40", &shared(), FOREVER, req)));
        b.release(a, "k0", token);
        let mut granted = granted_requests(&mut b);
        assert!((1..=8).contains(&granted.len()), "{granted:?}");
        assert!(matches!(b.try_acquire(a, "k40", &shared()), Outcome::Held(_)), "no overtaking");
        finish_deferred_work(&mut b, restarts);
        granted.extend(granted_requests(&mut b));
        assert_eq!(granted, Vec::from_iter(0..60));
        b.ledger.state_hash().unwrap()
    };
    assert_eq!(run(false), run(true));
}

#[test]
fn large_session_does_not_delay_other_expiries() {
    let mut b = with_batch(4);
    let (large, silent, a) = (b.open(1, 60_000), b.open(2, 1_000), b.open(3, 60_000));
    (0..200).for_each(|n| _ = b.hold(large, &format!("k{n}"), &lasting(60_000)));
    b.hold(silent, "by session", &lasting(60_000));
    b.hold(a, "by timer", &manual(1_000));
    b.wait(a, "by session", 1);
    b.wait(a, "by timer", 2);
    b.request(large, Op::CloseSession);
    b.advance(1_001);
    (0..3).for_each(|_| b.advance(0));
    assert_eq!(granted_requests(&mut b), [2, 1]);
    assert!(b.ledger.counts().locks > 100);
}

#[test]
fn renewal_waits_for_the_removal_of_many_expired_grants() {
    let mut b = with_batch(4);
    let a = b.open(1, 60_000);
    (0..20).for_each(|n| _ = b.hold(a, &format!("k{n}"), &lasting(1_000)));
    b.hold(a, "longer", &lasting(5_000));
    b.stamp.ticks_ms += 2_000;
    assert_eq!(b.request(a, Op::RenewSession), Outcome::Rejected(Rejection::ExpiryPending));
    finish_deferred_work(&mut b, true);
    assert!(matches!(b.request(a, Op::RenewSession), Outcome::Renewed { .. }));
    b.advance(4_000);
    assert_eq!((b.ledger.counts().locks, b.holders("longer")), (1, vec![a]));
}

#[test]
fn seventeenth_short_ttl_is_rounded_up() {
    let mut b = Harness::new(Params::default());
    let a = b.open(1, 60_000);
    let mut granted_ttl =
        |name: u32, ttl_ms| match b.try_acquire(a, &name.to_string(), &lasting(ttl_ms)) {
            Outcome::Granted { remaining_ms, .. } => remaining_ms as u32,
            other => panic!("{other:?}"),
        };
    (1..=16).for_each(|n| assert_eq!(granted_ttl(n, n * 1_000), n * 1_000));
    assert_eq!(granted_ttl(17, 3_000), 3_000);
    assert_eq!(granted_ttl(18, 3_001), 4_000);
    assert_eq!(granted_ttl(19, 16_001), 60_000);
}

#[test]
fn holders_of_a_lock_are_limited() {
    let mut b = Harness::new(Params::default());
    let a = b.open(1, 60_000);
    let tokens = Vec::from_iter((0..HOLDERS_MAX).map(|_| b.hold(a, "k", &shared())));
    let full = Rejection::Limit { kind: LimitKind::HoldersPerKey, max: HOLDERS_MAX.into() };
    assert_eq!(b.try_acquire(a, "k", &shared()), Outcome::Rejected(full));
    assert_eq!(b.request(a, acquire("k", &shared(), FOREVER, 7)), Outcome::Queued { position: 0 });
    b.release(a, "k", tokens[5]);
    assert_eq!(granted_requests(&mut b), [7]);
}

#[test]
fn release_of_all_locks_does_not_enter_the_log() {
    let request = Request { session: SessionId(1), seq: 0, op: Op::ReleaseAll };
    assert_eq!(request.admit().unwrap_err().status(), Status::InvalidArgument);
}
