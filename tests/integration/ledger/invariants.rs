//! The guarantees and invariants that can be tested on a single ledger.

use std::time::Duration;

use tenure::base::{SessionId, Status, Token};
use tenure::ledger::{
    Event, InvalidField, LimitKind, LockConflict, LockMode, Op, Outcome, Params, Rejection,
    Request, Spec, Stamp, TerminationReason, WaitAbortReason,
};

use super::harness::{Harness, acquire, granted, key, manual};

#[test]
fn waiter_with_an_expired_session_is_notified_and_never_granted() {
    let mut b = Harness::new(Params::default());
    let (a, dead, c) = (b.open(1, 60_000), b.open(2, 1_000), b.open(3, 60_000));
    let held = b.hold(a, "k", &Spec { ttl_ms: 60_000, ..Spec::default() });
    b.wait(dead, "k", 5);
    b.wait(c, "k", 6);
    b.advance(1_001);
    let wait_ended =
        Event::WaitEnded { session: dead, req: 5, reason: WaitAbortReason::SessionExpired };
    assert_eq!(
        b.events(),
        [
            wait_ended,
            Event::SessionEnded { session: dead, reason: TerminationReason::SessionExpired }
        ],
        "the waiter is notified at session expiry, before the release"
    );
    b.advance(4_000);
    assert_eq!(b.release(a, "k", held), Outcome::Released);
    assert!(matches!(b.events()[..], [Event::Granted { session, req: 6, .. }] if session == c));
}

#[test]
fn grant_is_decided_at_apply_time() {
    // The waiter's session expires in the same entry as the release, before the expiry is
    // processed.
    let mut b = Harness::new(Params { expiry_batch_size: 1, ..Params::default() });
    let (a, dead, c) = (b.open(1, 60_000), b.open(2, 1_000), b.open(3, 60_000));
    let held = b.hold(a, "k", &Spec { ttl_ms: 60_000, ..Spec::default() });
    for other in 0..5 {
        b.hold(dead, &format!("other{other}"), &Spec::default());
    }
    b.wait(dead, "k", 5);
    b.wait(c, "k", 6);
    b.stamp.ticks_ms += 1_001;
    assert_eq!(b.release(a, "k", held), Outcome::Released);
    // Removing the dead waiter has spent the budget of the release.
    b.advance(0);
    assert_eq!(b.holders("k"), [c]);
}

#[test]
fn cancelled_request_is_never_granted() {
    let mut b = Harness::new(Params::default());
    let (a, c) = (b.open(1, 10_000), b.open(2, 10_000));
    let held = b.hold(a, "k", &Spec::default());
    // Cancel a queued request.
    b.wait(c, "k", 7);
    assert_eq!(
        b.request(c, Op::Cancel { keys: vec![key("k")], req: 7 }),
        Outcome::Cancelled { was_granted: false }
    );
    b.release(a, "k", held);
    assert_eq!(b.holders("k"), []);
    // Cancel a granted request whose response was lost.
    granted(b.request(c, acquire("k", &Spec::default(), Some(100), 8)));
    assert_eq!(
        b.request(c, Op::Cancel { keys: vec![key("k")], req: 8 }),
        Outcome::Cancelled { was_granted: true }
    );
    assert_eq!(b.holders("k"), []);
    // Cancel a request before it arrives.
    assert_eq!(
        b.request(c, Op::Cancel { keys: vec![key("k")], req: 9 }),
        Outcome::Cancelled { was_granted: false }
    );
    b.restart();
    assert_eq!(
        b.request(c, acquire("k", &Spec::default(), Some(100), 9)),
        Outcome::Rejected(Rejection::Cancelled)
    );
    assert_eq!(b.ledger.counts().locks, 0);
}

#[test]
fn timed_out_request_is_never_granted() {
    let mut b = Harness::new(Params::default());
    let (a, c) = (b.open(1, 60_000), b.open(2, 60_000));
    let held = b.hold(a, "k", &Spec { ttl_ms: 60_000, ..Spec::default() });
    assert_eq!(
        b.request(c, acquire("k", &Spec::default(), Some(500), 7)),
        Outcome::Queued { position: 0 }
    );
    b.advance(499);
    assert_eq!(b.events(), []);
    b.advance(1);
    assert_eq!(
        b.events(),
        [Event::WaitEnded { session: c, req: 7, reason: WaitAbortReason::Timeout }]
    );
    b.release(a, "k", held);
    assert_eq!(b.holders("k"), []);
}

#[test]
fn request_that_times_out_as_the_holder_expires_is_not_granted() {
    for (wait_ms, late) in [(499, true), (501, true), (550, true), (600, true), (601, false)] {
        let mut b = Harness::new(Params::default());
        let (a, c) = (b.open(1, 60_000), b.open(2, 60_000));
        b.hold(a, "k", &manual(500));
        b.request(c, acquire("k", &Spec::default(), Some(wait_ms), 7));
        b.advance(600);
        assert_eq!(b.holders("k").is_empty(), late, "wait timeout {wait_ms} ms");
        assert_eq!(
            b.events().contains(&Event::WaitEnded {
                session: c,
                req: 7,
                reason: WaitAbortReason::Timeout
            }),
            late
        );
    }
}

#[test]
fn retry_returns_the_same_result_without_a_second_effect() {
    let mut b = Harness::new(Params::default());
    let a = b.open(1, 10_000);
    assert_eq!(b.open(1, 10_000), a, "the nonce makes opening a session idempotent");
    let first = b.request_with_seq(a, 1, acquire("k", &Spec::default(), None, 1));
    assert_eq!(b.request_with_seq(a, 1, acquire("k", &Spec::default(), None, 1)), first);
    b.restart();
    assert_eq!(
        b.request_with_seq(a, 1, acquire("k", &Spec::default(), None, 1)),
        first,
        "the result survives a snapshot"
    );
    let token = granted(first);
    let renewed = b.request_with_seq(a, 2, Op::Renew { key: key("k"), token, ttl_ms: 5_000 });
    assert_eq!(
        b.request_with_seq(a, 2, Op::Renew { key: key("k"), token, ttl_ms: 5_000 }),
        renewed
    );
    assert_eq!(b.request_with_seq(a, 3, Op::Release { key: key("k"), token }), Outcome::Released);
    assert_eq!(
        b.request_with_seq(a, 1, acquire("k", &Spec::default(), None, 1)),
        first,
        "a late duplicate"
    );
    assert_eq!(b.holders("k"), [], "must not grant again");
    assert_eq!(b.request_with_seq(a, 3, Op::Release { key: key("k"), token }), Outcome::Released);
}

#[test]
fn retry_of_a_queued_request_returns_its_grant() {
    let mut b = Harness::new(Params::default());
    let (a, c) = (b.open(1, 10_000), b.open(2, 10_000));
    let held = b.hold(a, "k", &Spec::default());
    let request = || acquire("k", &Spec::default(), Some(u64::MAX), 4);
    assert_eq!(b.request_with_seq(c, 1, request()), Outcome::Queued { position: 0 });
    assert_eq!(b.request_with_seq(c, 1, request()), Outcome::Queued { position: 0 });
    assert_eq!(b.ledger.lock(&key("k")).unwrap().waiters.len(), 1);
    b.release(a, "k", held);
    let token = b
        .events()
        .iter()
        .find_map(|e| if let Event::Granted { token, .. } = e { Some(*token) } else { None })
        .unwrap();
    assert_eq!(granted(b.request_with_seq(c, 1, request())), token);
}

#[test]
fn retry_of_a_multi_key_request_returns_its_grant() {
    let mut b = Harness::new(Params::default());
    let (a, c) = (b.open(1, 10_000), b.open(2, 10_000));
    let held = b.hold(a, "k", &Spec::default());
    let request = || Op::AcquireAll {
        keys: vec![key("j"), key("k")],
        spec: Spec::default(),
        wait_ms: Some(u64::MAX),
        req: 4,
    };
    assert_eq!(b.request_with_seq(c, 1, request()), Outcome::Queued { position: 0 });
    b.release(a, "k", held);
    let token = b.ledger.lock(&key("j")).unwrap().holders[0].token;
    assert_eq!(granted(b.request_with_seq(c, 1, request())), token);
    assert_eq!(b.request(c, Op::ReleaseAll), Outcome::ReleasedMany { count: 2 });
    // A retry of a request that timed out returns the timeout.
    b.hold(a, "k", &Spec::default());
    let request = || Op::AcquireAll {
        keys: vec![key("j"), key("k")],
        spec: Spec::default(),
        wait_ms: Some(100),
        req: 5,
    };
    assert_eq!(b.request_with_seq(c, 2, request()), Outcome::Queued { position: 0 });
    b.advance(100);
    assert_eq!(b.request_with_seq(c, 2, request()), Outcome::WaitEnded(WaitAbortReason::Timeout));
}

#[test]
fn expired_session_loses_its_locks_in_token_order() {
    let mut b = Harness::new(Params::default());
    let (a, c) = (b.open(1, 60_000), b.open(2, 1_000));
    let held = b.hold(a, "k", &Spec::default());
    b.wait(c, "k", 1);
    let first = b.hold(c, "j", &Spec::default());
    // The request for k precedes the grant of j, but receives a higher token.
    b.release(a, "k", held);
    b.events();
    b.advance(1_001);
    let lost: Vec<Token> = b
        .events()
        .iter()
        .filter_map(|e| if let Event::Lost { token, .. } = e { Some(*token) } else { None })
        .collect();
    assert!(lost.len() == 2 && lost[0] == first && lost[1] > first, "{lost:?}");
}

#[test]
fn retry_finds_its_wait_after_the_cached_result_is_evicted() {
    let mut b = Harness::new(Params { dedup_window: 8, ..Params::default() });
    let (a, c) = (b.open(1, 60_000), b.open(2, 60_000));
    let first = granted(b.request(c, acquire("k", &Spec::default(), None, 1)));
    let wait = acquire("k", &Spec::default(), Some(30_000), 1);
    assert_eq!(b.request_with_seq(a, 1, wait.clone()), Outcome::Queued { position: 0 });
    for seq in (2..40).step_by(2) {
        let token = granted(b.request_with_seq(a, seq, acquire("x", &Spec::default(), None, seq)));
        b.request_with_seq(a, seq + 1, Op::Release { key: key("x"), token });
    }
    // A client retries like this after failing over to another member.
    assert_eq!(b.request_with_seq(a, 1, wait.clone()), Outcome::Queued { position: 0 });
    b.request(c, Op::Release { key: key("k"), token: first });
    let held = granted(b.request_with_seq(a, 1, wait.clone()));
    assert!(held > first);
    b.request(a, Op::Release { key: key("k"), token: held });
    assert_eq!(b.request_with_seq(a, 1, wait), Outcome::Rejected(Rejection::OutcomeEvicted));
}

#[test]
fn result_cache_is_bounded_and_dropped_with_its_session() {
    let mut b = Harness::new(Params { dedup_window: 8, ..Params::default() });
    let a = b.open(1, 60_000);
    let size = |b: &Harness| {
        let mut size = 0;
        b.ledger
            .snapshot(&mut |piece| {
                size += piece.len();
                Ok(())
            })
            .unwrap();
        size
    };
    let mut after_warm_up = 0;
    for seq in (1..4_000).step_by(2) {
        let token = granted(b.request_with_seq(a, seq, acquire("k", &Spec::default(), None, seq)));
        b.request_with_seq(a, seq + 1, Op::Release { key: key("k"), token });
        if seq == 2_001 {
            after_warm_up = size(&b);
        }
    }
    assert!(size(&b) <= after_warm_up + 16, "{} grew to {}", after_warm_up, size(&b));
    assert_eq!(
        b.request_with_seq(a, 1, acquire("k", &Spec::default(), None, 1)),
        Outcome::Rejected(Rejection::OutcomeEvicted)
    );
    assert_eq!(b.request(a, Op::CloseSession), Outcome::Closed);
    assert_eq!(
        b.request_with_seq(a, 3_999, acquire("k", &Spec::default(), None, 1)),
        Outcome::Rejected(Rejection::NoSession)
    );
    assert_eq!(b.ledger.counts().sessions, 0);
}

#[test]
fn renewal_has_the_same_effect_in_a_restored_replica() {
    let run = |restored: bool| {
        let mut b = Harness::new(Params { expiry_batch_size: 1, ..Params::default() });
        let (a, c) = (b.open(1, 60_000), b.open(2, 60_000));
        // A released grant leaves no trace in a snapshot, so it must not affect the original
        // either.
        let short = Spec { ttl_ms: 1_000, ..Spec::default() };
        let token = b.hold(a, "short", &short);
        b.release(a, "short", token);
        // Two grants expire together, and processing "other" uses up the slice.
        b.hold(c, "other", &short);
        b.hold(a, "manual", &manual(1_000));
        if restored {
            b.restart();
        }
        b.stamp.ticks_ms += 1_001;
        let renewed = b.request(a, Op::RenewSession);
        (renewed, b.events(), b.ledger.state_hash().unwrap())
    };
    assert_eq!(run(false), run(true));
}

#[test]
fn tokens_always_increase() {
    let mut b = Harness::new(Params::default());
    let a = b.open(1, 10_000);
    let mut last = Token(0);
    for round in 0..50 {
        let token = b.hold(a, &format!("k{}", round % 3), &Spec::default());
        assert!(token > last, "tokens increase even if the key is deleted and recreated");
        last = token;
        b.release(a, &format!("k{}", round % 3), token);
        if round % 10 == 0 {
            b.restart();
        }
    }
    let known = last.0 + 1_000;
    let held = b.hold(a, "held", &manual(4_000));
    b.ledger.recover(known, 1, 0);
    assert_eq!(b.request(a, Op::RenewSession), Outcome::Rejected(Rejection::NoSession));
    let a = b.open(2, 10_000);
    assert!(a.0 >> 24 > 1 << 28, "session IDs are not reused either");
    let try_hold = |b: &mut Harness| b.request(a, acquire("held", &Spec::default(), None, 0));
    let busy = try_hold(&mut b);
    assert!(
        matches!(
            busy,
            Outcome::Held(LockConflict { delay_ms: 3_900..=4_001, token: Token(0), .. })
        ),
        "{busy:?}: the lease of {held:?} may still be valid"
    );
    b.advance(4_002);
    assert!(matches!(try_hold(&mut b), Outcome::Granted { .. }));
    let token = b.hold(a, "k0", &Spec::default());
    assert!(
        token.0 > known + (1 << 31) && token.0 < 1 << 63,
        "recovery skips every token that the lost members may have issued"
    );
    assert_eq!(b.ledger.generation(), 1);
}

#[test]
fn stale_release_has_no_effect() {
    let mut b = Harness::new(Params::default());
    let (a, c) = (b.open(1, 10_000), b.open(2, 10_000));
    let old = b.hold(a, "k", &manual(1_000));
    b.advance(1_001);
    let current = b.hold(c, "k", &Spec::default());
    assert_eq!(b.release(a, "k", old), Outcome::NotHolder { current });
    assert_eq!(
        b.release(a, "k", current),
        Outcome::NotHolder { current },
        "token of another session"
    );
    assert_eq!(b.holders("k"), [c]);
    assert_eq!(b.release(c, "k", current), Outcome::Released);
    assert_eq!(b.release(c, "k", current), Outcome::NotHolder { current: Token(0) }, "twice");
    let again = b.hold(c, "k", &Spec::default());
    assert_eq!(
        b.release(c, "k", current),
        Outcome::NotHolder { current: again },
        "after reacquisition"
    );
    assert_eq!(b.holders("k"), [c]);
}

#[test]
fn renewal_does_not_revive_a_released_grant() {
    let mut b = Harness::new(Params::default());
    let (a, c) = (b.open(1, 10_000), b.open(2, 10_000));
    let token = b.hold(a, "k", &manual(1_000));
    let renew = |token| Op::Renew { key: key("k"), token, ttl_ms: 60_000 };
    assert!(matches!(b.request(a, renew(token)), Outcome::Renewed { .. }));
    assert_eq!(b.release(a, "k", token), Outcome::Released);
    assert_eq!(b.request(a, renew(token)), Outcome::NotHolder { current: Token(0) });
    assert_eq!(b.holders("k"), []);
    let other = b.hold(c, "k", &manual(1_000));
    assert_eq!(b.request(a, renew(token)), Outcome::NotHolder { current: other });
    b.advance(1_001);
    assert_eq!(
        b.request(c, renew(other)),
        Outcome::NotHolder { current: Token(0) },
        "a renewal does not revive an expired grant"
    );
    assert_eq!(b.ledger.counts().keys, 0);
}

#[test]
fn session_renewal_does_not_revive_an_expired_grant() {
    // With a slice of 1, most expired grants are still in the table when the renewal arrives.
    let mut b = Harness::new(Params { expiry_batch_size: 1, ..Params::default() });
    let a = b.open(1, 10_000);
    for name in ["x", "y", "z"] {
        b.hold(a, name, &Spec { ttl_ms: 1_000, ..Spec::default() });
    }
    b.stamp.ticks_ms += 5_000;
    assert_eq!(
        b.request(a, Op::RenewSession),
        Outcome::Renewed { remaining_ms: 10_000, clock_ms: 5_000 }
    );
    assert!(["x", "y", "z"].iter().all(|name| b.holders(name).is_empty()));
    assert_eq!(
        b.events()
            .iter()
            .filter(|e| matches!(e, Event::Lost { reason: TerminationReason::Expired, .. }))
            .count(),
        3,
        "each loss is reported once"
    );
}

#[test]
fn expired_session_is_notified_and_its_tokens_are_invalid() {
    let mut b = Harness::new(Params::default());
    let (a, c) = (b.open(1, 1_000), b.open(2, 60_000));
    let old = b.hold(a, "k", &Spec::default());
    b.wait(c, "k", 1);
    b.restart();
    // The session is still alive, because the ledger clock stops during downtime.
    b.stamp = Stamp { term: 1, instance_id: 10, ticks_ms: 0 };
    b.advance(900);
    assert!(matches!(b.request(a, Op::RenewSession), Outcome::Renewed { .. }));
    // After the session expires, every request is rejected.
    b.advance(1_001);
    assert_eq!(b.request(a, Op::RenewSession), Outcome::Rejected(Rejection::NoSession));
    assert_eq!(b.release(a, "k", old), Outcome::Rejected(Rejection::NoSession));
    assert_eq!(b.holders("k"), [c]);
    assert_ne!(b.open(1, 1_000), a, "the same nonce gets a new session");
}

#[test]
fn restarted_process_waits_only_until_its_old_session_expires() {
    let mut b = Harness::new(Params::default());
    let old = b.open(1, 2_000);
    let token = b.hold(old, "k", &Spec::default());
    let new = b.open(2, 10_000);
    assert!(matches!(
        b.try_acquire(new, "k", &Spec::default()),
        Outcome::Held(o) if o.session == old && o.remaining_ms == 2_000
    ));
    b.wait(new, "k", 1);
    b.advance(2_001);
    let events = b.events();
    assert_eq!(
        events[0],
        Event::Lost {
            session: old,
            key: key("k"),
            token,
            reason: TerminationReason::SessionExpired
        }
    );
    assert!(
        matches!(events[1], Event::Granted { session, token: t, .. } if session == new && t > token)
    );
}

#[test]
fn ownership_requires_both_session_and_token() {
    let mut b = Harness::new(Params::default());
    let (a, c) = (b.open(1, 10_000), b.open(2, 10_000));
    let token = b.hold(a, "k", &Spec::default());
    // A second request from the same session conflicts like any other.
    assert!(
        matches!(b.try_acquire(a, "k", &Spec::default()), Outcome::Held(o) if o.token == token)
    );
    assert_eq!(b.release(c, "k", token), Outcome::NotHolder { current: token });
    assert_eq!(b.release(a, "k", token), Outcome::Released);
}

#[test]
fn duplicate_cancel_releases_once() {
    let mut b = Harness::new(Params::default());
    let a = b.open(1, 10_000);
    granted(b.request(a, acquire("k", &Spec::default(), None, 8)));
    let cancel = || Op::Cancel { keys: vec![key("k")], req: 8 };
    assert_eq!(b.request(a, cancel()), Outcome::Cancelled { was_granted: true });
    granted(b.request(a, acquire("k", &Spec::default(), None, 9)));
    assert_eq!(b.request(a, cancel()), Outcome::Cancelled { was_granted: false });
    assert_eq!(b.holders("k"), [a], "the later grant is unaffected");
}

#[test]
#[ignore = "slow"]
fn mass_expiry_is_processed_in_slices() {
    const N: u64 = 200_000;
    let mut b = Harness::new(Params { max_sessions: 1 << 10, ..Params::default() });
    let sessions: Vec<SessionId> = (0..100).map(|n| b.open(n, 1_000)).collect();
    let survivor = b.open(1_000, 60_000);
    for n in 0..N {
        b.hold(sessions[n as usize % 100], &format!("lock-{n}"), &Spec::default());
    }
    b.advance(1_001);
    let mut entries = 1;
    while b.ledger.next_deadline().is_some_and(|at| at <= b.ledger.clock_ms()) {
        // A renewal is served without waiting for the backlog.
        assert!(matches!(b.request(survivor, Op::RenewSession), Outcome::Renewed { .. }));
        entries += 1;
    }
    assert_eq!((b.ledger.counts().locks, b.ledger.counts().sessions), (0, 1));
    let slices = N.div_ceil(u64::from(b.ledger.params().expiry_batch_size));
    assert!(entries >= slices && entries <= slices + 100, "{entries} entries");
}

/// Returns the CPU time of this thread, which does not advance while the thread is descheduled.
fn thread_cpu_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is writable.
    assert_eq!(unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut time) }, 0);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

#[test]
fn lock_cost_is_independent_of_the_number_of_locks_held() {
    let mut b = Harness::new(Params::default());
    let a = b.open(1, 60_000);
    let batch = |b: &mut Harness, from: u64, to: u64| {
        let ops = |n: u64| Request {
            session: a,
            seq: 0,
            op: acquire(&format!("lock-{n}"), &Spec::default(), None, n),
        };
        let requests: Vec<Request> = (from..to).map(ops).collect();
        let start = thread_cpu_time();
        b.apply(requests);
        thread_cpu_time() - start
    };
    let release_batch = |b: &mut Harness, from: u64| {
        let start = thread_cpu_time();
        for n in from..from + 200 {
            let token = b.ledger.lock(&key(&format!("lock-{n}"))).unwrap().holders[0].token;
            assert_eq!(b.release(a, &format!("lock-{n}"), token), Outcome::Released);
        }
        thread_cpu_time() - start
    };
    batch(&mut b, 0, 2_000);
    let among_few = (0..5).map(|i| release_batch(&mut b, 500 + i * 200)).min().unwrap();
    let first = (0..5).map(|i| batch(&mut b, 2_000 + i * 2_000, 4_000 + i * 2_000)).min().unwrap();
    batch(&mut b, 100_000, 300_000);
    let last =
        (0..5).map(|i| batch(&mut b, 400_000 + i * 2_000, 402_000 + i * 2_000)).min().unwrap();
    assert!(last < first * 40, "the first batches took {first:?}, the last {last:?}");
    let among_many = (0..5).map(|i| release_batch(&mut b, 150_000 + i * 200)).min().unwrap();
    assert!(among_many < among_few * 10, "releases took {among_few:?}, then {among_many:?}");
}

#[test]
fn lock_delay_is_exact_and_applies_only_after_a_loss() {
    let mut b = Harness::new(Params::default());
    let (a, c) = (b.open(1, 60_000), b.open(2, 60_000));
    let spec = Spec { lock_delay_ms: 500, ..manual(1_000) };
    let token = b.hold(a, "k", &spec);
    b.release(a, "k", token);
    let token = b.hold(c, "k", &spec);
    b.release(c, "k", token);
    // The delay starts at the expiry time, not when the expiry is processed.
    b.hold(a, "k", &spec);
    b.advance(1_200);
    assert!(matches!(
        b.try_acquire(c, "k", &spec),
        Outcome::Held(o) if o.token == Token(0) && o.delay_ms == 301
    ));
    assert_eq!(b.ledger.lock(&key("k")).unwrap().delay_ms, 301, "visible");
    b.wait(c, "k", 1);
    b.advance(300);
    assert_eq!(b.holders("k"), []);
    b.advance(1);
    assert_eq!(b.holders("k"), [c]);
    // A forced release uses the operator's delay, or the grant's delay by default.
    for (delay_ms, want) in [(Some(0), 0), (None, 500), (Some(70), 70)] {
        b.request(a, Op::ReleaseAll);
        b.request(c, Op::ReleaseAll);
        b.advance(1_000);
        b.hold(a, "f", &spec);
        let force = Op::ForceRelease { key: key("f"), token: None, delay_ms };
        assert_eq!(b.request(SessionId(0), force), Outcome::ReleasedMany { count: 1 });
        assert_eq!(b.ledger.lock(&key("f")).map_or(0, |l| l.delay_ms), want);
    }
    // A lock delay of 0 disables the delay.
    b.advance(1_000);
    b.hold(a, "z", &manual(1_000));
    b.advance(1_001);
    b.hold(c, "z", &Spec::default());
}

#[test]
fn queue_position_lasts_as_long_as_its_session() {
    let mut b = Harness::new(Params { max_sessions: 1 << 10, ..Params::default() });
    let holder = b.open(0, 600_000);
    let held = b.hold(holder, "k", &Spec { ttl_ms: 600_000, ..Spec::default() });
    let dead: Vec<SessionId> = (1..=200).map(|n| b.open(n, 1_000)).collect();
    dead.iter().for_each(|s| b.wait(*s, "k", 1));
    let last = b.open(900, 600_000);
    b.wait(last, "k", 1);
    b.advance(1_001);
    assert_eq!(
        b.ledger.lock(&key("k")).unwrap().waiters.len(),
        1,
        "waiters of expired sessions are removed"
    );
    b.release(holder, "k", held);
    assert_eq!(b.holders("k"), [last]);
}

#[test]
fn waiters_are_served_in_order_and_readers_together() {
    let mut b = Harness::new(Params::default());
    let s: Vec<SessionId> = (0..6).map(|n| b.open(n, 60_000)).collect();
    let shared = Spec { mode: LockMode::Shared, ..Spec::default() };
    let token = b.hold(s[0], "k", &Spec::default());
    for (i, spec) in [(1, &shared), (2, &shared), (3, &Spec::default()), (4, &shared)] {
        assert!(matches!(
            b.request(s[i], acquire("k", spec, Some(u64::MAX), 1)),
            Outcome::Queued { .. }
        ));
    }
    assert!(
        matches!(b.try_acquire(s[5], "k", &shared), Outcome::Held(_)),
        "a new request cannot overtake the queue"
    );
    b.release(s[0], "k", token);
    assert_eq!(b.holders("k"), [s[1], s[2]], "waiters are served in queue order");
    b.request(s[1], Op::ReleaseAll);
    b.request(s[2], Op::ReleaseAll);
    assert_eq!(b.holders("k"), [s[3]]);
    b.request(s[3], Op::ReleaseAll);
    assert_eq!(b.holders("k"), [s[4]]);
}

#[test]
fn multi_key_acquire_is_atomic() {
    let mut b = Harness::new(Params::default());
    let (a, c, d) = (b.open(1, 60_000), b.open(2, 60_000), b.open(3, 60_000));
    let all = |names: &[&str], req| Op::AcquireAll {
        keys: names.iter().map(|n| key(n)).collect(),
        spec: Spec::default(),
        wait_ms: Some(u64::MAX),
        req,
    };
    let y = b.hold(a, "y", &Spec::default());
    // Opposite key orders cannot deadlock, because a request joins all of its queues atomically.
    assert!(matches!(b.request(c, all(&["x", "y"], 1)), Outcome::Queued { .. }));
    assert!(matches!(b.request(d, all(&["y", "x"], 2)), Outcome::Queued { .. }));
    assert_eq!(b.holders("x"), [], "a queued request holds no keys");
    assert!(
        matches!(b.try_acquire(a, "x", &Spec::default()), Outcome::Held(_)),
        "a new request cannot overtake it"
    );
    b.release(a, "y", y);
    assert_eq!((b.holders("x"), b.holders("y")), (vec![c], vec![c]));
    let Event::Granted { token, .. } = b.events()[0] else { panic!() };
    assert_eq!(b.release(c, "x", token), Outcome::Released);
    assert_eq!(b.holders("x"), []);
    assert_eq!(
        b.release(c, "y", Token(token.0 + 1)),
        Outcome::Released,
        "keys[i] has the token first + i"
    );
    assert_eq!((b.holders("x"), b.holders("y")), (vec![d], vec![d]));
    assert_eq!(
        b.request(d, Op::Cancel { keys: vec![key("x"), key("y")], req: 2 }),
        Outcome::Cancelled { was_granted: true }
    );
    assert_eq!(b.ledger.counts().locks, 0);
}

#[test]
fn exceeded_limit_is_named_and_changes_nothing() {
    let params = Params {
        max_locks: 2,
        max_sessions: 2,
        max_waiters_per_key: 1,
        max_metadata: 4,
        max_keys: 2,
        ..Params::default()
    };
    let mut b = Harness::new(params);
    let (a, c) = (b.open(1, 10_000), b.open(2, 10_000));
    let open = Op::OpenSession { secret: 3, name: "x".into(), ttl_ms: 1_000 };
    let limit = |kind, max| Outcome::Rejected(Rejection::Limit { kind, max });
    assert_eq!(b.request(SessionId(0), open), limit(LimitKind::Sessions, 2));
    let big = Spec { metadata: vec![0; 5], ..Spec::default() };
    assert_eq!(b.try_acquire(a, "k", &big), limit(LimitKind::MetadataBytes, 4));
    let keys = ["a", "b", "c"].iter().map(|n| key(n)).collect();
    let all = Op::AcquireAll { keys, spec: Spec::default(), wait_ms: None, req: 1 };
    assert_eq!(b.request(a, all), limit(LimitKind::KeysPerRequest, 2));
    b.hold(a, "k", &Spec::default());
    b.wait(c, "k", 1);
    assert_eq!(b.try_acquire(a, "j", &Spec::default()), limit(LimitKind::Locks, 2));
    b.request(c, Op::Cancel { keys: vec![key("k")], req: 1 });
    b.hold(a, "j", &Spec::default());
    b.request(a, Op::ReleaseAll);
    b.hold(a, "k", &Spec::default());
    b.wait(c, "k", 2);
    let hash = b.ledger.state_hash().unwrap();
    let mut more = Harness::new(Params { max_locks: 10, ..params });
    let (x, y) = (more.open(1, 10_000), more.open(2, 10_000));
    more.hold(x, "k", &Spec::default());
    more.wait(y, "k", 1);
    assert_eq!(
        more.request(y, acquire("k", &Spec::default(), Some(5), 9)),
        limit(LimitKind::WaitersPerKey, 1)
    );
    for (limit_kind, name) in
        [(LimitKind::Locks, "max_locks"), (LimitKind::Sessions, "max_sessions")]
    {
        let error = tenure::base::Error::from(Rejection::Limit { kind: limit_kind, max: 2 });
        assert!(
            error.status() == Status::Limit
                && error.message().contains(name)
                && error.message().contains('2'),
            "{error}"
        );
    }
    let counts = b.ledger.counts();
    assert_eq!(b.try_acquire(a, "m", &Spec::default()), limit(LimitKind::Locks, 2));
    assert_eq!(b.ledger.counts(), counts);
    assert_ne!(hash, 0);
}

#[test]
fn invalid_request_is_rejected_with_its_fault() {
    let mut b = Harness::new(Params::default());
    let a = b.open(1, 10_000);
    let invalid = |fault| Outcome::Rejected(Rejection::Invalid(fault));
    let with = |change: fn(&mut Spec)| {
        let mut spec = Spec::default();
        change(&mut spec);
        spec
    };
    for (spec, fault) in [
        (with(|s| s.ttl_ms = 0), InvalidField::Ttl),
        (with(|s| s.ttl_ms = u32::MAX), InvalidField::Ttl),
        (with(|s| s.lock_delay_ms = u32::MAX), InvalidField::LockDelay),
        (with(|s| s.mode = LockMode::Semaphore { units: 0, limit: 1 }), InvalidField::Units),
        (with(|s| s.mode = LockMode::Semaphore { units: 3, limit: 2 }), InvalidField::Units),
        (with(|s| s.mode = LockMode::Semaphore { units: 1, limit: u32::MAX }), InvalidField::Units),
    ] {
        assert_eq!(b.try_acquire(a, "k", &spec), invalid(fault), "{spec:?}");
    }
    let twice = Op::AcquireAll {
        keys: vec![key("k"), key("k")],
        spec: Spec::default(),
        wait_ms: None,
        req: 1,
    };
    assert_eq!(b.request(a, twice), invalid(InvalidField::Keys));
    for name in [String::new(), "n".repeat(65)] {
        assert_eq!(
            b.request(SessionId(0), Op::OpenSession { secret: 9, name, ttl_ms: 1_000 }),
            invalid(InvalidField::Name)
        );
    }
    b.hold(a, "sem", &Spec { mode: LockMode::Semaphore { units: 1, limit: 3 }, ..Spec::default() });
    let other = Spec { mode: LockMode::Semaphore { units: 1, limit: 4 }, ..Spec::default() };
    assert_eq!(b.try_acquire(a, "sem", &other), invalid(InvalidField::SemaphoreLimit));
    assert_eq!(b.ledger.counts().locks, 1);
}

#[test]
fn semaphore_never_exceeds_its_limit() {
    let mut b = Harness::new(Params::default());
    let (a, c) = (b.open(1, 10_000), b.open(2, 10_000));
    let units =
        |count| Spec { mode: LockMode::Semaphore { units: count, limit: 5 }, ..Spec::default() };
    let two = b.hold(a, "s", &units(2));
    b.hold(c, "s", &units(2));
    assert!(matches!(b.try_acquire(c, "s", &units(2)), Outcome::Held(_)));
    assert!(matches!(
        b.request(c, acquire("s", &units(3), Some(u64::MAX), 1)),
        Outcome::Queued { .. }
    ));
    assert!(
        matches!(b.try_acquire(a, "s", &units(1)), Outcome::Held(_)),
        "a unit is free, but an earlier request is queued"
    );
    b.release(a, "s", two);
    assert_eq!(b.holders("s"), [c, c]);
    assert!(matches!(b.try_acquire(a, "s", &units(1)), Outcome::Held(_)));
}
