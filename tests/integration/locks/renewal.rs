//! A lease is measured from when its renewal was sent, not from when the response arrived (I-03,
//! C5).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use std::sync::mpsc;

use tenure::base::{Clock, Config, Rng, SeededRng, Status, Token, VirtualClock};
use tenure::node::{Env, Event, LockOptions, Node, Renew, Session};

use crate::virtual_node::Virtual;

/// A clock that advances one second per read while `slow` is set, to simulate a delayed response.
#[derive(Debug)]
struct Slow {
    clock: VirtualClock,
    slow: AtomicBool,
}

impl Slow {
    fn look(&self, read: u64) -> u64 {
        if self.slow.load(SeqCst) {
            self.clock.advance(1_000_000_000);
        }
        read
    }
}

impl Clock for Slow {
    fn boottime_ns(&self) -> u64 {
        self.look(self.clock.boottime_ns())
    }
    fn raw_ns(&self) -> u64 {
        self.look(self.clock.raw_ns())
    }
    fn monotonic_ns(&self) -> u64 {
        self.look(self.clock.monotonic_ns())
    }
    fn realtime_ns(&self) -> u64 {
        self.look(self.clock.realtime_ns())
    }
}

// I-03, F03.
#[test]
fn a_lease_counts_from_the_sending_of_its_renewal() {
    let clock = Arc::new(Slow {
        clock: VirtualClock::new(1_000_000_000_000),
        slow: AtomicBool::new(false),
    });
    let mut config = Config::new();
    config.set("delivery", "fd").unwrap().set("session_ttl_ms", "60000").unwrap();
    let node = Node::open_with(
        &config,
        Env { clock: clock.clone(), rng: Box::new(SeededRng::new(7)), manual: true },
    )
    .unwrap();
    let session = node.session();
    let token = session
        .try_acquire_token(
            b"k",
            &LockOptions { ttl: Duration::from_secs(60), ..LockOptions::default() },
        )
        .unwrap();
    // Long enough for a renewal to be due, which the next step sends.
    clock.clock.advance(40_000_000_000);
    let before = clock.clock.boottime_ns();
    clock.slow.store(true, SeqCst);
    node.step();
    clock.slow.store(false, SeqCst);
    let took = Duration::from_nanos(clock.clock.boottime_ns() - before);
    let mine = session.remaining(b"k", token);
    assert!(took > Duration::from_secs(6), "the response was not delayed: {took:?}");
    assert!(mine > Duration::from_secs(30), "the lease was not renewed: {mine:?} remain");
    // A step may read the clock a few times before it sends the renewal.
    let most = Duration::from_secs(60 + 3) - took;
    assert!(mine <= most, "the holder sees {mine:?}, above the bound of {most:?}");
    assert!(mine < session.holder(b"k").unwrap().unwrap().remaining);
}

// I-03.
#[test]
fn what_the_ledger_says_is_left_is_less_for_each_moment_that_its_answer_took() {
    let clock = Arc::new(Slow {
        clock: VirtualClock::new(1_000_000_000_000),
        slow: AtomicBool::new(false),
    });
    let mut config = Config::new();
    config.set("delivery", "fd").unwrap().set("session_ttl_ms", "60000").unwrap();
    let node = Node::open_with(
        &config,
        Env { clock: clock.clone(), rng: Box::new(SeededRng::new(7)), manual: true },
    )
    .unwrap();
    let options = LockOptions {
        ttl: Duration::from_secs(60),
        renew: Renew::Manual,
        ..LockOptions::default()
    };
    let token = node.session().try_acquire_token(b"k", &options).unwrap();
    let granted = clock.clock.boottime_ns();
    clock.slow.store(true, SeqCst);
    let left = node.session().remaining(b"k", token);
    clock.slow.store(false, SeqCst);
    let took = Duration::from_nanos(clock.clock.boottime_ns() - granted);
    assert!(took > Duration::from_secs(2), "the response was not delayed: {took:?}");
    // Allow for the drift margin, and for the second that passes after the last clock read.
    let most = Duration::from_secs(60) * 99 / 101 + Duration::from_millis(500);
    assert!(
        left > Duration::from_secs(30) && left + took <= most,
        "{left:?} remain after {took:?}"
    );
}

// I-03.
#[test]
fn a_lock_taken_again_lives_no_longer_for_it() {
    let v = Virtual::new();
    let session = v.node.session();
    let options = LockOptions { ttl: Duration::from_secs(2), owner: 1, ..LockOptions::default() };
    let token = session.try_acquire_token(b"k", &options).unwrap();
    v.freeze(1_500);
    assert_eq!(session.try_acquire_token(b"k", &options).unwrap(), token);
    for _ in 0..20 {
        v.freeze(100);
        let mine = session.remaining(b"k", token);
        let theirs = session.holder(b"k").unwrap().map_or(Duration::ZERO, |h| h.remaining);
        assert!(mine <= theirs, "holder sees {mine:?}, ledger has {theirs:?}");
    }
}

fn lasting(ttl_ms: u64) -> LockOptions {
    LockOptions { ttl: Duration::from_millis(ttl_ms), ..LockOptions::default() }
}

/// Makes `session` wait `wait_ms` for `keys`, which `holder` holds. Returns the shortest remaining
/// lease at the time the grant is delivered.
fn left_after(
    v: &Virtual,
    of: &Session,
    session: &Session,
    keys: &[&[u8]],
    ttl_ms: u64,
    wait_ms: u64,
) -> Duration {
    let held: Vec<_> = keys
        .iter()
        .map(|key| (*key, of.try_acquire_token(key, &lasting(60_000)).unwrap()))
        .collect();
    let (tell, told) = mpsc::channel();
    let done = Box::new(move |result| tell.send(result).unwrap());
    match keys {
        [key] => session.submit_acquire(key, &lasting(ttl_ms), None, done).unwrap(),
        keys => session.submit_acquire_all(keys, &lasting(ttl_ms), None, done).unwrap(),
    };
    v.pass(wait_ms);
    held.iter().for_each(|(key, token)| of.release(key, *token).unwrap());
    v.node.dispatch(1_000).unwrap();
    let first = told.try_recv().unwrap().unwrap();
    let tokens: Vec<_> =
        keys.iter().zip(first.0..).map(|(key, token)| (*key, Token(token))).collect();
    let left = tokens.iter().map(|(key, token)| session.remaining(key, *token)).min().unwrap();
    v.pass(2 * ttl_ms);
    for (key, token) in tokens {
        assert!(session.is_held(key, token), "the grant is renewed");
        session.release(key, token).unwrap();
    }
    left
}

// I-37, A1.
#[test]
fn what_was_waited_for_can_be_used() {
    let (v, seed) =
        (Virtual::new(), std::env::var("TENURE_SEED").map_or(37, |s| s.parse().unwrap()));
    println!("TENURE_SEED={seed}");
    let (of, mut rng) =
        (v.node.open_session("other", Duration::from_secs(60)).unwrap(), SeededRng::new(seed));
    for round in 0..60 {
        let session_ms = 300 + rng.below(15_000);
        let session =
            v.node.open_session(&format!("s{round}"), Duration::from_millis(session_ms)).unwrap();
        let (ttl_ms, wait_ms) = (100 + rng.below(6_000), rng.below(9_000));
        let keys: &[&[u8]] = if rng.below(3) == 0 { &[b"a", b"b", b"c"] } else { &[b"a"] };
        let left = left_after(&v, &of, &session, keys, ttl_ms, wait_ms);
        let least = Duration::from_millis(ttl_ms.min(session_ms) / 2);
        assert!(
            left >= least,
            "I-37: {left:?} of {ttl_ms} ms remain after a {wait_ms} ms wait, \
             session TTL {session_ms} ms"
        );
        session.close().unwrap();
    }
}

// I-37, A1.
#[test]
fn a_gate_that_waited_for_its_office_opens_at_once() {
    let v = Virtual::new();
    let of = v.node.open_session("other", Duration::from_secs(60)).unwrap();
    let held = of.try_acquire_token(b"lease", &lasting(60_000)).unwrap();
    let gate = v.node.gate("master", &Config::new()).unwrap();
    gate.hold(b"lease", Duration::from_millis(1_000)).unwrap();
    v.pass(3_000);
    assert!(gate.check().is_err());
    of.release(b"lease", held).unwrap();
    assert!(gate.check().is_ok(), "{:?}", gate.status());
}

// I-03.
#[test]
fn nothing_is_believed_in_for_longer_than_its_session_lives() {
    let v = Virtual::new();
    let session = v.node.session();
    let token = session.try_acquire_token(b"k", &lasting(60_000)).unwrap();
    let gate = v.node.gate("master", &Config::new()).unwrap();
    gate.hold(b"lease", Duration::from_secs(10)).unwrap();
    v.pass(100);
    assert!(gate.check().is_ok() && session.is_held(b"k", token));
    // The session expires after 10 s without a renewal.
    for _ in 0..120 {
        v.freeze(100);
        let theirs = v.node.session().holder(b"k").unwrap().map_or(Duration::ZERO, |h| h.remaining);
        let mine = session.remaining(b"k", token);
        assert!(mine <= theirs, "holder sees {mine:?}, ledger has {theirs:?}");
        assert!(
            v.node.session().holder(b"lease").unwrap().is_some() || gate.check().is_err(),
            "the gate is open without its lease"
        );
    }
    assert!(!session.is_held(b"k", token));
}

// I-03.
#[test]
fn a_renewal_by_hand_changes_no_ttl_that_the_node_serves() {
    let v = Virtual::new();
    let session = v.node.session();
    let token = session.try_acquire_token(b"k", &lasting(9_000)).unwrap();
    session.renew(b"k", token, Duration::from_millis(200)).unwrap();
    for _ in 0..100 {
        v.pass(100);
        let theirs = session.holder(b"k").unwrap().map_or(Duration::ZERO, |h| h.remaining);
        assert!(session.remaining(b"k", token) <= theirs && session.is_held(b"k", token));
    }
}

// I-03.
#[test]
fn a_lock_taken_again_keeps_its_ttl() {
    // The two TTLs and the delay between the requests. The last delay is just short of the first
    // grant's local deadline.
    for (first_ms, again_ms, after_ms) in
        [(2_000, 9_000, 0), (2_000, 9_000, 1_500), (60_000, 200, 9_750)]
    {
        let v = Virtual::new();
        let session = v.node.session();
        let again = |ttl_ms| LockOptions { owner: 1, ..lasting(ttl_ms) };
        let token = session.try_acquire_token(b"k", &again(first_ms)).unwrap();
        v.freeze(after_ms);
        assert_eq!(
            session.acquire_token(b"k", &again(again_ms), Some(Duration::from_secs(1))).unwrap(),
            token
        );
        for _ in 0..120 {
            v.freeze(100);
            let theirs =
                v.node.session().holder(b"k").unwrap().map_or(Duration::ZERO, |h| h.remaining);
            let mine = session.remaining(b"k", token);
            assert!(
                mine <= theirs,
                "{first_ms}, {again_ms}: holder sees {mine:?}, ledger has {theirs:?}"
            );
        }
    }
}

// I-03.
#[test]
fn a_lock_renewed_by_hand_and_taken_again_has_one_deadline() {
    let v = Virtual::new();
    let session = v.node.session();
    let by_hand = LockOptions { owner: 1, renew: Renew::Manual, ..lasting(2_000) };
    let token = session.try_acquire_token(b"k", &by_hand).unwrap();
    assert_eq!(
        session.try_acquire_token(b"k", &LockOptions { owner: 1, ..lasting(9_000) }).unwrap(),
        token
    );
    for _ in 0..40 {
        let theirs = session.holder(b"k").unwrap().map_or(Duration::ZERO, |h| h.remaining);
        let mine = session.remaining(b"k", token);
        assert!(mine <= theirs, "holder sees {mine:?}, ledger has {theirs:?}");
        v.freeze(100);
    }
}

#[test]
fn a_lock_taken_twice_and_dropped_once_is_looked_after_still() {
    let v = Virtual::new();
    let options = LockOptions { owner: 1, ..lasting(2_000) };
    let [once, again] =
        [(); 2].map(|()| v.node.session().try_acquire(b"k", &options).unwrap().unwrap());
    drop(again);
    v.pass(10_000);
    assert!(once.is_held(), "the lock was not renewed: {:?}", v.told());
    v.freeze(3_000);
    v.node.step();
    assert!(
        v.told().iter().any(|e| matches!(e, Event::Lost { token, .. } if *token == once.token())),
        "the loss is reported"
    );
}

// I-01.
#[test]
fn only_the_owner_reenters_a_lock() {
    let v = Virtual::new();
    let session = v.node.session();
    let acquire = |owner| session.try_acquire_token(b"k", &LockOptions { owner, ..lasting(2_000) });
    let token = acquire(1).unwrap();
    assert_eq!(acquire(1).unwrap(), token);
    for _ in 0..2 {
        for other in [0, 2] {
            assert_eq!(acquire(other).unwrap_err().status(), Status::Busy);
        }
        session.release(b"k", token).unwrap();
    }
    assert_eq!(session.release(b"k", token).unwrap_err().status(), Status::NotHolder);
    assert!(acquire(2).unwrap() > token);
}

// I-03.
#[test]
fn expired_lock_is_acquired_again_instead_of_reentered() {
    let v = Virtual::new();
    let session = v.node.session();
    let options = LockOptions { owner: 1, ..lasting(2_000) };
    let token = session.try_acquire_token(b"k", &options).unwrap();
    v.freeze(3_000);
    let next = session.try_acquire_token(b"k", &options).unwrap();
    v.node.step();
    assert!(next > token);
    assert_eq!(session.try_acquire_token(b"k", &options).unwrap(), next);
}

#[test]
fn only_a_single_exclusive_lock_can_be_reentrant() {
    let v = Virtual::new();
    let session = v.node.session();
    let options = LockOptions { owner: 1, ..LockOptions::default() };
    let shared = LockOptions { mode: tenure::node::LockMode::Shared, ..options.clone() };
    for error in [
        session.try_acquire_token(b"k", &shared).unwrap_err(),
        session.acquire_all_tokens(&[b"a", b"b"], &options, None).unwrap_err(),
    ] {
        assert_eq!(error.status(), Status::InvalidArgument);
    }
}
