//! A lease is measured from when its renewal was sent, not from when the response arrived.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use std::sync::mpsc;

use tenure::base::{Clock, Config, Rng, SeededRng, Status, Token, VirtualClock};
use tenure::node::{Env, Event, LockOptions, Node, Renew, Session};

use crate::virtual_node::VirtualNode;

/// A clock that advances one second per read while `slow` is set, to simulate a delayed response.
#[derive(Debug)]
struct SlowClock {
    clock: VirtualClock,
    slow: AtomicBool,
}

impl SlowClock {
    fn delay(&self, now_ns: u64) -> u64 {
        if self.slow.load(SeqCst) {
            self.clock.advance(1_000_000_000);
        }
        now_ns
    }
}

impl Clock for SlowClock {
    fn boottime_ns(&self) -> u64 {
        self.delay(self.clock.boottime_ns())
    }
    fn raw_ns(&self) -> u64 {
        self.delay(self.clock.raw_ns())
    }
    fn monotonic_ns(&self) -> u64 {
        self.delay(self.clock.monotonic_ns())
    }
    fn realtime_ns(&self) -> u64 {
        self.delay(self.clock.realtime_ns())
    }
}

#[test]
fn lease_is_measured_from_the_renewal_request() {
    let clock = Arc::new(SlowClock {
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
    let elapsed = Duration::from_nanos(clock.clock.boottime_ns() - before);
    let local_remaining = session.remaining(b"k", token);
    assert!(elapsed > Duration::from_secs(6), "the response was not delayed: {elapsed:?}");
    assert!(
        local_remaining > Duration::from_secs(30),
        "the lease was not renewed: {local_remaining:?} remain"
    );
    // A step may read the clock a few times before it sends the renewal.
    let upper_bound = Duration::from_secs(60 + 3) - elapsed;
    assert!(
        local_remaining <= upper_bound,
        "the holder sees {local_remaining:?}, above the bound of {upper_bound:?}"
    );
    assert!(local_remaining < session.holder(b"k").unwrap().unwrap().remaining);
}

#[test]
fn reentry_does_not_extend_the_lease() {
    let v = VirtualNode::new();
    let session = v.node.session();
    let options = LockOptions { ttl: Duration::from_secs(2), owner: 1, ..LockOptions::default() };
    let token = session.try_acquire_token(b"k", &options).unwrap();
    v.freeze(1_500);
    assert_eq!(session.try_acquire_token(b"k", &options).unwrap(), token);
    for _ in 0..20 {
        v.freeze(100);
        let local_remaining = session.remaining(b"k", token);
        let ledger_remaining =
            session.holder(b"k").unwrap().map_or(Duration::ZERO, |h| h.remaining);
        assert!(
            local_remaining <= ledger_remaining,
            "holder sees {local_remaining:?}, ledger has {ledger_remaining:?}"
        );
    }
}

fn with_ttl(ttl_ms: u64) -> LockOptions {
    LockOptions { ttl: Duration::from_millis(ttl_ms), ..LockOptions::default() }
}

/// Makes `session` wait `wait_ms` for `keys`, which `holder` holds. Returns the shortest remaining
/// lease at the time the grant is delivered.
fn remaining_after_wait(
    v: &VirtualNode,
    holder: &Session,
    session: &Session,
    keys: &[&[u8]],
    ttl_ms: u64,
    wait_ms: u64,
) -> Duration {
    let held: Vec<_> = keys
        .iter()
        .map(|key| (*key, holder.try_acquire_token(key, &with_ttl(60_000)).unwrap()))
        .collect();
    let (tx, rx) = mpsc::channel();
    let done = Box::new(move |result| tx.send(result).unwrap());
    match keys {
        [key] => session.submit_acquire(key, &with_ttl(ttl_ms), None, done).unwrap(),
        keys => session.submit_acquire_all(keys, &with_ttl(ttl_ms), None, done).unwrap(),
    };
    v.advance(wait_ms);
    held.iter().for_each(|(key, token)| holder.release(key, *token).unwrap());
    v.node.dispatch(1_000).unwrap();
    let first = rx.try_recv().unwrap().unwrap();
    let tokens: Vec<_> =
        keys.iter().zip(first.0..).map(|(key, token)| (*key, Token(token))).collect();
    let remaining = tokens.iter().map(|(key, token)| session.remaining(key, *token)).min().unwrap();
    v.advance(2 * ttl_ms);
    for (key, token) in tokens {
        assert!(session.is_held(key, token), "the grant is renewed");
        session.release(key, token).unwrap();
    }
    remaining
}

#[test]
fn grant_after_a_wait_has_at_least_half_its_ttl() {
    let (v, seed) =
        (VirtualNode::new(), std::env::var("TENURE_SEED").map_or(37, |s| s.parse().unwrap()));
    println!("TENURE_SEED={seed}");
    let (holder, mut rng) =
        (v.node.open_session("other", Duration::from_secs(60)).unwrap(), SeededRng::new(seed));
    for round in 0..60 {
        let session_ms = 300 + rng.below(15_000);
        let session =
            v.node.open_session(&format!("s{round}"), Duration::from_millis(session_ms)).unwrap();
        let (ttl_ms, wait_ms) = (100 + rng.below(6_000), rng.below(9_000));
        let keys: &[&[u8]] = if rng.below(3) == 0 { &[b"a", b"b", b"c"] } else { &[b"a"] };
        let remaining = remaining_after_wait(&v, &holder, &session, keys, ttl_ms, wait_ms);
        let lower_bound = Duration::from_millis(ttl_ms.min(session_ms) / 2);
        assert!(
            remaining >= lower_bound,
            "{remaining:?} of {ttl_ms} ms remain after a {wait_ms} ms wait, \
             session TTL {session_ms} ms"
        );
        session.close().unwrap();
    }
}

#[test]
fn gate_opens_immediately_after_waiting_for_its_lease() {
    let v = VirtualNode::new();
    let holder = v.node.open_session("other", Duration::from_secs(60)).unwrap();
    let held = holder.try_acquire_token(b"lease", &with_ttl(60_000)).unwrap();
    let gate = v.node.gate("master", &Config::new()).unwrap();
    gate.hold(b"lease", Duration::from_millis(1_000)).unwrap();
    v.advance(3_000);
    assert!(gate.check().is_err());
    holder.release(b"lease", held).unwrap();
    assert!(gate.check().is_ok(), "{:?}", gate.status());
}

#[test]
fn local_deadline_never_exceeds_the_session_expiry() {
    let v = VirtualNode::new();
    let session = v.node.session();
    let token = session.try_acquire_token(b"k", &with_ttl(60_000)).unwrap();
    let gate = v.node.gate("master", &Config::new()).unwrap();
    gate.hold(b"lease", Duration::from_secs(10)).unwrap();
    v.advance(100);
    assert!(gate.check().is_ok() && session.is_held(b"k", token));
    // The session expires after 10 s without a renewal.
    for _ in 0..120 {
        v.freeze(100);
        let ledger_remaining =
            v.node.session().holder(b"k").unwrap().map_or(Duration::ZERO, |h| h.remaining);
        let local_remaining = session.remaining(b"k", token);
        assert!(
            local_remaining <= ledger_remaining,
            "holder sees {local_remaining:?}, ledger has {ledger_remaining:?}"
        );
        assert!(
            v.node.session().holder(b"lease").unwrap().is_some() || gate.check().is_err(),
            "the gate is open without its lease"
        );
    }
    assert!(!session.is_held(b"k", token));
}

#[test]
fn manual_renewal_keeps_the_ttl_of_an_automatic_grant() {
    let v = VirtualNode::new();
    let session = v.node.session();
    let token = session.try_acquire_token(b"k", &with_ttl(9_000)).unwrap();
    session.renew(b"k", token, Duration::from_millis(200)).unwrap();
    for _ in 0..100 {
        v.advance(100);
        let ledger_remaining =
            session.holder(b"k").unwrap().map_or(Duration::ZERO, |h| h.remaining);
        assert!(session.remaining(b"k", token) <= ledger_remaining && session.is_held(b"k", token));
    }
}

#[test]
fn reentry_keeps_the_original_ttl() {
    // The two TTLs and the delay between the requests. The last delay is just short of the first
    // grant's local deadline.
    for (first_ms, again_ms, after_ms) in
        [(2_000, 9_000, 0), (2_000, 9_000, 1_500), (60_000, 200, 9_750)]
    {
        let v = VirtualNode::new();
        let session = v.node.session();
        let again = |ttl_ms| LockOptions { owner: 1, ..with_ttl(ttl_ms) };
        let token = session.try_acquire_token(b"k", &again(first_ms)).unwrap();
        v.freeze(after_ms);
        assert_eq!(
            session.acquire_token(b"k", &again(again_ms), Some(Duration::from_secs(1))).unwrap(),
            token
        );
        for _ in 0..120 {
            v.freeze(100);
            let ledger_remaining =
                v.node.session().holder(b"k").unwrap().map_or(Duration::ZERO, |h| h.remaining);
            let local_remaining = session.remaining(b"k", token);
            assert!(
                local_remaining <= ledger_remaining,
                "{first_ms}, {again_ms}: holder sees {local_remaining:?}, ledger has \
                 {ledger_remaining:?}"
            );
        }
    }
}

#[test]
fn reentered_manual_lock_has_one_deadline() {
    let v = VirtualNode::new();
    let session = v.node.session();
    let manual = LockOptions { owner: 1, renew: Renew::Manual, ..with_ttl(2_000) };
    let token = session.try_acquire_token(b"k", &manual).unwrap();
    assert_eq!(
        session.try_acquire_token(b"k", &LockOptions { owner: 1, ..with_ttl(9_000) }).unwrap(),
        token
    );
    for _ in 0..40 {
        let ledger_remaining =
            session.holder(b"k").unwrap().map_or(Duration::ZERO, |h| h.remaining);
        let local_remaining = session.remaining(b"k", token);
        assert!(
            local_remaining <= ledger_remaining,
            "holder sees {local_remaining:?}, ledger has {ledger_remaining:?}"
        );
        v.freeze(100);
    }
}

#[test]
fn reentered_lock_is_still_renewed_after_one_release() {
    let v = VirtualNode::new();
    let options = LockOptions { owner: 1, ..with_ttl(2_000) };
    let [once, again] =
        [(); 2].map(|()| v.node.session().try_acquire(b"k", &options).unwrap().unwrap());
    drop(again);
    v.advance(10_000);
    assert!(once.is_held(), "the lock was not renewed: {:?}", v.take_events());
    v.freeze(3_000);
    v.node.step();
    assert!(
        v.take_events()
            .iter()
            .any(|e| matches!(e, Event::Lost { token, .. } if *token == once.token())),
        "the loss is reported"
    );
}

#[test]
fn only_the_owner_reenters_a_lock() {
    let v = VirtualNode::new();
    let session = v.node.session();
    let acquire =
        |owner| session.try_acquire_token(b"k", &LockOptions { owner, ..with_ttl(2_000) });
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

#[test]
fn expired_lock_is_acquired_again_instead_of_reentered() {
    let v = VirtualNode::new();
    let session = v.node.session();
    let options = LockOptions { owner: 1, ..with_ttl(2_000) };
    let token = session.try_acquire_token(b"k", &options).unwrap();
    v.freeze(3_000);
    let next = session.try_acquire_token(b"k", &options).unwrap();
    v.node.step();
    assert!(next > token);
    assert_eq!(session.try_acquire_token(b"k", &options).unwrap(), next);
}

#[test]
fn only_a_single_exclusive_lock_can_be_reentrant() {
    let v = VirtualNode::new();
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

#[test]
fn wrong_key_does_not_affect_the_grant_with_that_token() {
    let v = VirtualNode::new();
    let session = v.node.session();
    let options = LockOptions { owner: 1, ..LockOptions::default() };
    let token = session.try_acquire_token(b"k", &options).unwrap();
    for error in [
        session.release(b"other", token).unwrap_err(),
        session.renew(b"other", token, options.ttl).unwrap_err(),
        session.annotate(b"other", token, b"").unwrap_err(),
    ] {
        assert_eq!(error.status(), Status::NotHolder);
    }
    session.release_later(b"other", token);
    assert!(session.is_held(b"k", token) && !session.is_held(b"other", token));
    assert_eq!(session.try_acquire_token(b"k", &options).unwrap(), token);
}
