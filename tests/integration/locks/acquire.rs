//! The lock API on an in-memory node. Tests that depend on timing use virtual time.

use std::sync::mpsc;
use std::time::Duration;

use tenure::base::{Status, Token};
use tenure::node::{Event, LockMode, LockOptions, LossReason, Node, Renew};

use crate::real_time::{in_own_process, stall_tolerant};
use crate::virtual_node::VirtualNode;
use crate::waiting::LIMIT;

fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

fn manual(ttl: u64) -> LockOptions {
    LockOptions { ttl: ms(ttl), renew: Renew::Manual, ..LockOptions::default() }
}

fn auto(ttl: u64) -> LockOptions {
    LockOptions { ttl: ms(ttl), ..LockOptions::default() }
}

#[test]
fn lock_is_exclusive_and_tokens_increase() {
    let node = Node::open(&stall_tolerant()).unwrap();
    let other = node.open_session("peer", *LIMIT).unwrap();
    let first = node.session().try_acquire_token(b"k", &auto(60_000)).unwrap();
    let error = other.try_acquire_token(b"k", &auto(1_000)).unwrap_err();
    assert_eq!((error.status(), error.token()), (Status::Busy, first.0));
    assert_eq!(node.session().holder(b"k").unwrap().unwrap().token, first);
    node.session().release(b"k", first).unwrap();
    let second = other.try_acquire_token(b"k", &auto(60_000)).unwrap();
    assert!(second > first);
    // A stale release by the former holder has no effect.
    assert_eq!(node.session().release(b"k", first).unwrap_err().status(), Status::NotHolder);
    assert_eq!(other.holder(b"k").unwrap().unwrap().node, "peer");
    node.close(*LIMIT).unwrap();
}

#[test]
fn manual_grant_expires_after_its_ttl() {
    let v = VirtualNode::new();
    let s = v.node.session();
    let token = s.try_acquire_token(b"k", &manual(200)).unwrap();
    assert!(s.is_held(b"k", token));
    v.advance(150);
    assert!(s.renew(b"k", token, ms(200)).unwrap() <= ms(200));
    v.advance(150);
    assert!(s.is_held(b"k", token));
    v.advance(60);
    assert!(!s.is_held(b"k", token));
    assert_eq!(s.holder(b"k").unwrap(), None);
    assert!(s.try_acquire_token(b"k", &manual(200)).unwrap() > token);
    assert_eq!(s.renew(b"k", token, ms(200)).unwrap_err().status(), Status::NotHolder);
}

#[test]
fn automatic_grant_is_renewed_while_the_node_runs() {
    let v = VirtualNode::new();
    let s = v.node.session();
    let token = s.try_acquire_token(b"k", &auto(300)).unwrap();
    v.advance(5_000);
    assert!(s.is_held(b"k", token));
    assert_eq!(v.take_events(), []);
    v.freeze(400);
    assert!(!s.is_held(b"k", token), "the grant expires locally, without a response");
    v.advance(10);
    let lost = v.take_events();
    assert!(
        matches!(
            &lost[..], [Event::Lost { token: t, reason: LossReason::Expired, .. }] if *t == token
        ),
        "{lost:?}"
    );
    v.advance(1_000);
    assert_eq!(v.take_events(), [], "a loss is reported once");
}

#[test]
fn at_risk_event_precedes_expiry() {
    let v = VirtualNode::new();
    let s = v.node.session();
    let token = s.try_acquire_token(b"k", &auto(1_000)).unwrap();
    v.freeze(800);
    v.node.step();
    let events = v.take_events();
    assert!(matches!(&events[..], [Event::AtRisk { token: t, .. }] if *t == token), "{events:?}");
    // The same step renewed the grant.
    v.advance(500);
    assert!(s.is_held(b"k", token));
}

#[test]
fn expired_session_is_reopened_without_its_locks() {
    let v = VirtualNode::new();
    let s = v.node.session();
    let before = s.id();
    let token = s.try_acquire_token(b"k", &auto(5_000)).unwrap();
    v.freeze(20_000);
    v.advance(100);
    assert_ne!(s.id(), before);
    assert_eq!(s.release(b"k", token).unwrap_err().status(), Status::NotHolder);
    let lost: Vec<_> =
        v.take_events().into_iter().filter(|e| matches!(e, Event::Lost { .. })).collect();
    assert_eq!(lost.len(), 1, "{lost:?}");
    assert!(s.try_acquire_token(b"k", &auto(5_000)).unwrap() > token);
}

#[test]
fn waiters_are_served_in_order() {
    let node = Node::open(&stall_tolerant()).unwrap();
    let first = node.session().acquire_token(b"k", &auto(60_000), None).unwrap();
    let (tx, rx) = mpsc::channel();
    let mut sessions = Vec::new();
    for n in 0..8 {
        let s = node.open_session(&format!("w{n}"), ms(60_000)).unwrap();
        let tx = tx.clone();
        s.submit_acquire(
            b"k",
            &auto(60_000),
            None,
            Box::new(move |r| tx.send((n, r.unwrap())).unwrap()),
        )
        .unwrap();
        sessions.push(s);
    }
    node.session().release(b"k", first).unwrap();
    let mut last = first;
    for expected in 0..8 {
        let (n, token) = rx.recv_timeout(*LIMIT).unwrap();
        assert_eq!(n, expected);
        assert!(token > last);
        last = token;
        sessions[n].release(b"k", token).unwrap();
    }
    assert_eq!(node.session().holder(b"k").unwrap(), None);
}

#[test]
fn timed_out_waiter_is_never_granted() {
    let node = Node::open(&stall_tolerant()).unwrap();
    let other = node.open_session("peer", *LIMIT).unwrap();
    let held = node.session().try_acquire_token(b"k", &auto(60_000)).unwrap();
    let late = other.acquire_token(b"k", &auto(1_000), Some(ms(30))).unwrap_err();
    assert_eq!((late.status(), late.token()), (Status::Timeout, held.0));
    let holder = format!("{} holds it with token {held}", node.id());
    assert!(late.message().contains(&holder), "{late}");
    node.session().release(b"k", held).unwrap();
    assert_eq!(node.session().holder(b"k").unwrap(), None);
}

#[test]
fn cancelled_waiter_is_notified_and_never_granted() {
    let node = Node::open(&stall_tolerant()).unwrap();
    let other = node.open_session("peer", *LIMIT).unwrap();
    let held = node.session().try_acquire_token(b"k", &auto(60_000)).unwrap();
    let (tx, rx) = mpsc::channel();
    let op = other
        .submit_acquire(b"k", &auto(1_000), None, Box::new(move |r| tx.send(r).unwrap()))
        .unwrap();
    assert!(other.cancel(op));
    assert_eq!(rx.recv_timeout(*LIMIT).unwrap().unwrap_err().status(), Status::Cancelled);
    assert!(!other.cancel(op));
    node.session().release(b"k", held).unwrap();
    assert_eq!(node.session().holder(b"k").unwrap(), None);
}

#[test]
fn acquire_all_is_atomic() {
    let node = Node::open(&stall_tolerant()).unwrap();
    let other = node.open_session("peer", *LIMIT).unwrap();
    let held = node.session().try_acquire_token(b"b", &auto(60_000)).unwrap();
    let keys: [&[u8]; 3] = [b"a", b"b", b"c"];
    let error = other.acquire_all_tokens(&keys, &auto(1_000), Some(Duration::ZERO)).unwrap_err();
    assert_eq!(error.status(), Status::Busy);
    assert_eq!(node.session().holder(b"a").unwrap(), None);
    node.session().release(b"b", held).unwrap();
    let tokens = other.acquire_all_tokens(&keys, &auto(60_000), Some(*LIMIT)).unwrap();
    assert!(tokens.windows(2).all(|w| w[0] < w[1]) && tokens[0] > held);
    assert_eq!(other.release_all().unwrap(), 3);
}

#[test]
fn shared_and_semaphore_locks() {
    let node = Node::open(&stall_tolerant()).unwrap();
    let peers: Vec<_> =
        (0..3).map(|n| node.open_session(&format!("p{n}"), *LIMIT).unwrap()).collect();
    let shared = LockOptions { mode: LockMode::Shared, ..auto(60_000) };
    let tokens: Vec<Token> =
        peers.iter().map(|p| p.try_acquire_token(b"rw", &shared).unwrap()).collect();
    assert_eq!(
        node.session().try_acquire_token(b"rw", &auto(1_000)).unwrap_err().status(),
        Status::Busy
    );
    for (p, t) in peers.iter().zip(tokens) {
        p.release(b"rw", t).unwrap();
    }
    node.session().try_acquire_token(b"rw", &auto(60_000)).unwrap();

    let two_of_three =
        LockOptions { mode: LockMode::Semaphore { units: 2, limit: 3 }, ..auto(60_000) };
    let one_of_three =
        LockOptions { mode: LockMode::Semaphore { units: 1, limit: 3 }, ..auto(60_000) };
    peers[0].try_acquire_token(b"sem", &two_of_three).unwrap();
    assert_eq!(
        peers[1].try_acquire_token(b"sem", &two_of_three).unwrap_err().status(),
        Status::Busy
    );
    peers[1].try_acquire_token(b"sem", &one_of_three).unwrap();
    assert_eq!(
        peers[2].try_acquire_token(b"sem", &one_of_three).unwrap_err().status(),
        Status::Busy
    );
}

#[test]
fn lock_delay_follows_a_loss_and_never_a_release() {
    let v = VirtualNode::new();
    let s = v.node.session();
    let peer = v.node.open_session("peer", ms(60_000)).unwrap();
    let delayed = LockOptions { lock_delay: ms(500), ..manual(200) };
    let token = s.try_acquire_token(b"k", &delayed).unwrap();
    s.release(b"k", token).unwrap();
    let token = s.try_acquire_token(b"k", &delayed).unwrap();
    v.advance(230);
    assert!(!s.is_held(b"k", token));
    assert_eq!(peer.try_acquire_token(b"k", &manual(200)).unwrap_err().status(), Status::LockDelay);
    v.advance(520);
    peer.try_acquire_token(b"k", &manual(200)).unwrap();
}

#[test]
fn force_release_notifies_the_holder() {
    let v = VirtualNode::new();
    let s = v.node.session();
    let token = s.try_acquire_token(b"k", &auto(5_000)).unwrap();
    assert!(
        v.node.open_session("op", ms(60_000)).unwrap().force_release(b"k", Duration::ZERO).unwrap()
    );
    assert!(!s.is_held(b"k", token));
    let events = v.take_events();
    assert!(
        matches!(
            &events[..], [Event::Lost { token: t, reason: LossReason::Forced, .. }] if *t == token
        ),
        "{events:?}"
    );
}

#[test]
fn invalid_arguments_are_named_and_change_nothing() {
    let node = Node::open(&stall_tolerant()).unwrap();
    let s = node.session();
    let long = vec![b'x'; 1_025];
    let cases: [(&[u8], LockOptions, &str); 8] = [
        (b"", auto(1_000), "key"),
        (&long, auto(1_000), "key"),
        (b"k", auto(0), "ttl"),
        (b"k", auto(99), "ttl"),
        (b"k", auto(u64::MAX), "ttl"),
        (b"k", LockOptions { lock_delay: Duration::MAX, ..auto(1_000) }, "lock_delay"),
        (b"k", LockOptions { metadata: vec![0; 1_025], ..auto(1_000) }, "metadata"),
        (
            b"k",
            LockOptions { mode: LockMode::Semaphore { units: 2, limit: 1 }, ..auto(1_000) },
            "units",
        ),
    ];
    for (key, options, argument) in cases {
        for result in [
            s.try_acquire_token(key, &options),
            s.acquire_token(key, &options, Some(ms(10))),
            s.submit_acquire(key, &options, None, Box::new(|_| panic!("accepted")))
                .map(|_| Token(0)),
        ] {
            let e = result.unwrap_err();
            assert_eq!(e.status(), Status::InvalidArgument);
            assert!(e.message().starts_with(argument), "{e}");
        }
    }
    assert!(node.locks(b"", 10).unwrap().is_empty());
    assert_eq!(
        node.open_session("a b", ms(1_000)).err().unwrap().status(),
        Status::InvalidArgument
    );
    assert_eq!(node.open_session("ab", ms(1)).err().unwrap().status(), Status::InvalidArgument);
}

#[test]
fn dropped_grant_is_released() {
    let node = Node::open(&stall_tolerant()).unwrap();
    let grant = node.session().acquire(b"k", &auto(60_000), None).unwrap();
    assert!(node.session().try_acquire(b"k", &auto(1_000)).unwrap().is_none());
    std::thread::scope(|s| s.spawn(move || drop(grant)).join().unwrap());
    node.session().try_acquire(b"k", &auto(60_000)).unwrap().unwrap().release().unwrap();
}

#[test]
fn blocking_inside_a_callback_is_rejected() {
    let node = Node::open(&stall_tolerant()).unwrap();
    let held = node.session().try_acquire_token(b"k", &auto(60_000)).unwrap();
    let (tx, rx) = mpsc::channel();
    let inner = node.clone();
    let done = Box::new(move |_| {
        let blocked = inner.session().acquire_token(b"k", &auto(1_000), None).unwrap_err().status();
        let closed = inner.close(*LIMIT).unwrap_err().status();
        let tried = inner.session().try_acquire_token(b"k", &auto(1_000)).unwrap_err().status();
        tx.send((blocked, closed, tried)).unwrap();
    });
    node.session().submit_acquire(b"other", &auto(1_000), None, done).unwrap();
    assert_eq!(
        rx.recv_timeout(*LIMIT).unwrap(),
        (Status::WouldDeadlock, Status::WouldDeadlock, Status::Busy)
    );
    node.session().release(b"k", held).unwrap();
}

#[test]
fn closed_node_fails_waiters_and_rejects_calls() {
    let v = VirtualNode::new();
    let s = v.node.session();
    let token = s.try_acquire_token(b"k", &auto(5_000)).unwrap();
    let (tx, rx) = mpsc::channel();
    let peer = v.node.open_session("peer", ms(60_000)).unwrap();
    peer.submit_acquire(b"k", &auto(5_000), None, Box::new(move |r| tx.send(r).unwrap())).unwrap();
    v.node.close(*LIMIT).unwrap();
    v.node.close(*LIMIT).unwrap();
    assert!(rx.recv_timeout(*LIMIT).unwrap().is_err(), "closing the node fails the wait");
    assert_eq!(s.release(b"k", token).unwrap_err().status(), Status::Closed);
    assert_eq!(v.node.status().state.as_str(), "closed");
}

#[test]
fn poisoned_node_rejects_calls_and_emits_one_event() {
    let v = VirtualNode::new();
    let s = v.node.session();
    let token = s.try_acquire_token(b"k", &auto(5_000)).unwrap();
    v.node.poison("injected failure");
    v.node.poison("again");
    assert!(!s.is_held(b"k", token));
    let e = s.release(b"k", token).unwrap_err();
    assert_eq!(e.status(), Status::Poisoned);
    assert!(e.message().contains("injected failure"));
    assert_eq!(
        (v.node.status().state.as_str(), v.node.status().poisoned.unwrap().as_str()),
        ("poisoned", "injected failure")
    );
    let events = v.take_events();
    assert_eq!(
        events.iter().filter(|e| matches!(e, Event::Poisoned { .. })).count(),
        1,
        "{events:?}"
    );
    v.node.close(*LIMIT).unwrap();
}

#[test]
fn forked_child_cannot_use_the_parent_node() {
    in_own_process(|| {
        let node = Node::open(&stall_tolerant()).unwrap();
        let grant = node.session().try_acquire_token(b"k", &auto(60_000)).unwrap();
        // SAFETY: the child only calls the library, and exits without running exit handlers.
        let child = unsafe { libc::fork() };
        if child == 0 {
            // An uncaught panic would make the child exit with status 0.
            let passed = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                let forked = node
                    .session()
                    .release(b"k", grant)
                    .is_err_and(|e| e.status() == Status::Forked)
                    && node.status().state.as_str() == "forked"
                    && node.close(*LIMIT).is_err_and(|e| e.status() == Status::Forked);
                let fresh = Node::open(&stall_tolerant())
                    .and_then(|n| n.session().try_acquire_token(b"k", &auto(60_000)));
                drop(node);
                forked && fresh.is_ok()
            }));
            // SAFETY: `_exit` has no preconditions.
            unsafe { libc::_exit(i32::from(!passed.unwrap_or(false))) };
        }
        let mut code = -1;
        // SAFETY: `child` is the process forked above, and `code` is writable.
        unsafe { libc::waitpid(child, &mut code, 0) };
        assert_eq!(code, 0);
        node.session().release(b"k", grant).unwrap();
    });
}
