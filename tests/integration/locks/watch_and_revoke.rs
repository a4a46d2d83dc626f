//! Watches, revocation, elections, session takeover and loss reasons. Tests that depend on timing
//! use virtual time.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tenure::base::{Status, Token};
use tenure::node::{Event, LockOptions, LossReason, Node, Renew, WatchEvent};

use crate::real_time::stall_tolerant;
use crate::virtual_node::VirtualNode;
use crate::waiting::LIMIT;

fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

fn auto(ttl: u64) -> LockOptions {
    LockOptions { ttl: ms(ttl), ..LockOptions::default() }
}

fn holder_token(event: &WatchEvent) -> Option<Token> {
    event.holder.as_ref().map(|h| h.token)
}

#[test]
fn watch_reports_grant_expiry() {
    let v = VirtualNode::new();
    let watch = v.node.watch(b"k").unwrap();
    let token = v
        .node
        .session()
        .try_acquire_token(b"k", &LockOptions { renew: Renew::Manual, ..auto(1_000) })
        .unwrap();
    v.advance(900);
    assert_eq!(holder_token(&watch.next(None).unwrap().unwrap()), None);
    assert_eq!(holder_token(&watch.next(None).unwrap().unwrap()), Some(token));
    assert_eq!(watch.try_next().unwrap(), None);
    v.advance(200);
    assert_eq!(holder_token(&watch.next(None).unwrap().unwrap()), None);
    v.node.close(ms(20_000)).unwrap();
    assert_eq!(watch.try_next().unwrap_err().status(), Status::Closed);
}

#[test]
fn lagging_listener_sees_the_latest_state_until_dropped() {
    let v = VirtualNode::new();
    let seen = Arc::new(Mutex::new(Vec::new()));
    let sink = seen.clone();
    let watch = v
        .node
        .watch_with(b"k", false, Box::new(move |e| sink.lock().unwrap().push(holder_token(e))))
        .unwrap();
    let mut last = Token(0);
    for _ in 0..5_000 {
        last = v.node.session().try_acquire_token(b"k", &auto(1_000)).unwrap();
        v.node.session().release(b"k", last).unwrap();
    }
    last = v.node.session().try_acquire_token(b"k", &auto(1_000)).unwrap().max(last);
    v.take_events();
    let got = std::mem::take(&mut *seen.lock().unwrap());
    assert!(got.len() <= 1_100, "{}", got.len());
    assert_eq!(got.last(), Some(&Some(last)));
    assert!(got.iter().flatten().is_sorted());
    drop(watch);
    v.node.session().release(b"k", last).unwrap();
    v.take_events();
    assert_eq!(seen.lock().unwrap().len(), 0);
}

#[test]
fn panicking_listener_misses_only_one_event() {
    let v = VirtualNode::new();
    let seen = Arc::new(Mutex::new(0));
    let sink = seen.clone();
    let listener = move |_: &WatchEvent| {
        let mut seen = sink.lock().unwrap_or_else(PoisonError::into_inner);
        *seen += 1;
        assert!(*seen != 2, "injected panic");
    };
    let _watch = v.node.watch_with(b"k", false, Box::new(listener)).unwrap();
    for _ in 0..3 {
        let token = v.node.session().try_acquire_token(b"k", &auto(1_000)).unwrap();
        v.node.session().release(b"k", token).unwrap();
    }
    v.take_events();
    v.take_events();
    assert_eq!(*seen.lock().unwrap_or_else(PoisonError::into_inner), 7);
}

#[test]
fn watch_reports_contended_grants_in_order() {
    let node = Node::open(&stall_tolerant()).unwrap();
    let watch = node.watch_prefix(b"").unwrap();
    let spawn_locker = |n: usize| {
        let session = node.open_session(&format!("s{n}"), *LIMIT).unwrap();
        std::thread::spawn(move || {
            for _ in 0..200 {
                session.acquire(b"k", &auto(60_000), None).unwrap().release().unwrap();
            }
        })
    };
    let lockers: Vec<_> = (0..4).map(spawn_locker).collect();
    lockers.into_iter().for_each(|t| t.join().unwrap());
    let mut tokens = Vec::new();
    while let Some(event) = watch.try_next().unwrap() {
        tokens.push(holder_token(&event));
    }
    assert_eq!(tokens.last(), Some(&None));
    assert!(tokens.iter().flatten().is_sorted(), "tokens in order");
    assert!(tokens.iter().flatten().count() >= 400, "800 grants, with a buffer of 1024 events");
}

#[test]
fn revocation_takes_effect_at_its_deadline() {
    let v = VirtualNode::new();
    let session = v.node.session();
    let options = LockOptions { lock_delay: ms(300), ..auto(60_000) };
    let token = session.try_acquire_token(b"k", &options).unwrap();
    assert_eq!(session.revoke(b"k", None, "please", Some(ms(500))).unwrap(), 1);
    // A second revocation cannot postpone the deadline.
    assert_eq!(session.revoke(b"k", Some(token), "again", Some(ms(5_000))).unwrap(), 1);
    v.advance(450);
    assert!(session.is_held(b"k", token));
    let requests = v.take_events();
    assert!(
        matches!(&requests[..], [
            Event::RevokeRequested { reason: why, force_after: Some(a), .. },
            Event::RevokeRequested { force_after: Some(b), .. }
        ]
        if why == "please" && *a == ms(500) && *b <= ms(500)),
        "{requests:?}"
    );
    v.advance(100);
    let lost = v.take_events();
    assert!(
        matches!(
            lost[..], [Event::Lost { token: t, reason: LossReason::Revoked, .. }] if t == token
        ),
        "{lost:?}"
    );
    assert_eq!(session.loss_reason(token), Some(LossReason::Revoked));
    assert_eq!(session.try_acquire_token(b"k", &options).unwrap_err().status(), Status::LockDelay);
    v.advance(300);
    assert!(session.try_acquire_token(b"k", &options).unwrap() > token);
}

#[test]
fn release_cancels_a_pending_revocation() {
    let v = VirtualNode::new();
    let session = v.node.session();
    let token = session.try_acquire_token(b"k", &auto(60_000)).unwrap();
    session.revoke(b"k", None, "", Some(ms(500))).unwrap();
    session.release(b"k", token).unwrap();
    let next = session.try_acquire_token(b"k", &auto(60_000)).unwrap();
    v.advance(2_000);
    assert!(session.is_held(b"k", next), "the revocation does not affect the next grant");
    assert!(!v.take_events().iter().any(|e| matches!(e, Event::Lost { .. })));
}

#[test]
fn suspend_is_reported_as_a_clock_loss() {
    let v = VirtualNode::new();
    let token = v.node.session().try_acquire_token(b"k", &auto(2_000)).unwrap();
    v.advance(100);
    v.clock.suspend(3_000_000_000);
    v.advance(20);
    let lost = v.take_events();
    assert!(
        matches!(lost[..], [Event::Lost { token: t, reason: LossReason::Clock, .. }] if t == token),
        "{lost:?}"
    );
    v.advance(5_000);
    assert_eq!(v.take_events(), [], "a loss is reported once");
}

#[test]
fn paused_process_is_notified_of_expiry_once() {
    let v = VirtualNode::new();
    let token = v.node.session().try_acquire_token(b"k", &auto(1_000)).unwrap();
    v.advance(500);
    v.freeze(1_100);
    v.node.step();
    let events = v.take_events();
    let lost: Vec<_> = events.iter().filter(|e| matches!(e, Event::Lost { .. })).collect();
    assert!(
        matches!(
            lost[..], [Event::Lost { token: t, reason: LossReason::Expired, .. }] if *t == token
        ),
        "{events:?}"
    );
    v.advance(3_000);
    assert_eq!(v.take_events(), [], "a loss is reported once");
    assert_eq!(v.node.session().loss_reason(token), Some(LossReason::Expired));
}

#[test]
fn closing_a_session_reports_unreleased_locks_as_lost() {
    let v = VirtualNode::new();
    let session = v.node.open_session("s", ms(5_000)).unwrap();
    let (kept, released) = (
        session.try_acquire_token(b"a", &auto(1_000)).unwrap(),
        session.try_acquire_token(b"b", &auto(1_000)).unwrap(),
    );
    session.release(b"b", released).unwrap();
    session.close().unwrap();
    let lost = v.take_events();
    assert!(
        matches!(
            lost[..], [Event::Lost { token, reason: LossReason::Closed, .. }] if token == kept
        ),
        "{lost:?}"
    );
    assert_eq!(
        (session.loss_reason(kept), session.loss_reason(released)),
        (Some(LossReason::Closed), None)
    );
}

#[test]
fn takeover_fences_the_old_process_and_retains_its_locks() {
    let v = VirtualNode::new();
    let old = v.node.open_session("w", ms(5_000)).unwrap();
    let waiting = v.node.open_session("x", ms(5_000)).unwrap();
    let before = old.try_acquire_token(b"k", &auto(2_000)).unwrap();
    let got = Arc::new(Mutex::new(None));
    let set = got.clone();
    waiting
        .submit_acquire(b"k", &auto(2_000), None, Box::new(move |r| *set.lock().unwrap() = Some(r)))
        .unwrap();
    let successor = v.node.take_over("w", ms(5_000), old.secret().unwrap(), true).unwrap();
    let events = v.take_events();
    assert!(
        matches!(
            events[..],
            [Event::Lost { token, reason: LossReason::Superseded, .. }] if token == before
        ),
        "the waiter must not be granted the lock: {events:?}"
    );
    assert!(got.lock().unwrap().is_none());
    let inherited = successor.inherited().unwrap();
    let [(key, after)] = &inherited[..] else { panic!("{inherited:?}") };
    assert!(*after > before && key.as_bytes() == b"k");
    // The old process may still be running, but its requests are rejected.
    assert!(old.release(b"k", before).is_err());
    assert_eq!(successor.holder(b"k").unwrap().unwrap().token, *after);
    v.advance(8_000);
    assert!(successor.is_held(b"k", *after), "an inherited lock is renewed");
    successor.release(b"k", *after).unwrap();
    v.take_events();
    assert!(matches!(*got.lock().unwrap(), Some(Ok(token)) if token > *after));
}

#[test]
fn takeover_without_retention_drops_locks_and_starts_their_delays() {
    let v = VirtualNode::new();
    let old = v.node.open_session("w", ms(5_000)).unwrap();
    old.try_acquire_token(b"k", &LockOptions { lock_delay: ms(400), ..auto(2_000) }).unwrap();
    old.try_acquire_token(b"l", &auto(2_000)).unwrap();
    let successor = v.node.take_over("w", ms(5_000), old.secret().unwrap(), false).unwrap();
    assert_eq!(successor.inherited().unwrap(), []);
    assert_eq!(
        successor.try_acquire_token(b"k", &auto(2_000)).unwrap_err().status(),
        Status::LockDelay
    );
    successor.try_acquire_token(b"l", &auto(2_000)).unwrap();
    v.advance(410);
    successor.try_acquire_token(b"k", &auto(2_000)).unwrap();
    // A takeover requires the secret of a live session.
    assert_eq!(
        v.node.take_over("w", ms(5_000), 12_345, false).err().unwrap().status(),
        Status::Expired
    );
}

#[test]
fn election_has_one_leader_and_increasing_terms() {
    let node = Node::open(&stall_tolerant()).unwrap();
    let (a, b) = (node.session(), node.open_session("b", *LIMIT).unwrap());
    let (election_a, election_b) =
        (a.election(b"e", ms(60_000)).unwrap(), b.election(b"e", ms(60_000)).unwrap());
    let observed = election_b.observe().unwrap();
    let leading = election_a.campaign(b"one", None).unwrap();
    assert_eq!(
        election_b.campaign(b"two", Some(Duration::ZERO)).err().unwrap().status(),
        Status::Busy
    );
    leading.proclaim(b"more").unwrap();
    let leader = election_b.leader().unwrap().unwrap();
    assert_eq!((leader.token, &leader.value[..]), (leading.token(), &b"more"[..]));
    let term = leading.token();
    leading.resign().unwrap();
    let next = election_b.campaign(b"two", None).unwrap();
    assert!(next.token() > term);
    let values: Vec<_> = std::iter::from_fn(|| observed.try_next().unwrap())
        .map(|e| e.holder.map(|h| h.metadata))
        .collect();
    let value = |v: &[u8]| Some(v.to_vec());
    assert_eq!(values, [None, value(b"one"), value(b"more"), None, value(b"two")]);
}

#[test]
fn closing_a_session_leaves_its_locks_to_expire_and_ends_its_waits() {
    for renew in [Renew::Auto, Renew::Manual] {
        let v = VirtualNode::new();
        let (other, options) = (v.node.session(), LockOptions { renew, ..LockOptions::default() });
        let session = v.node.open_session("closing", ms(10_000)).unwrap();
        let grant = session.try_acquire(b"k", &options).unwrap().unwrap();
        let finished = session.try_acquire(b"finished", &options).unwrap();
        session.submit_acquire(b"k", &options, None, Box::new(drop)).unwrap();
        session.close().unwrap();
        drop(finished);
        assert!(other.holder(b"finished").unwrap().is_none());
        assert_eq!(grant.loss_reason(), Some(LossReason::Closed));
        v.advance(9_900);
        assert_eq!(other.holder(b"k").unwrap().unwrap().waiters, 0);
        v.advance(200);
        assert!(other.holder(b"k").unwrap().is_none());
    }
}

#[test]
fn manual_grant_that_was_seen_as_lost_stays_lost() {
    let v = VirtualNode::new();
    let options = LockOptions { renew: Renew::Manual, ..auto(1_000) };
    let grant = v.node.session().try_acquire(b"k", &options).unwrap().unwrap();
    v.clock.advance(999_000_000);
    assert!(!grant.is_held());
    assert!(v.node.session().holder(b"k").unwrap().is_some(), "the ledger's deadline is later");
    assert_eq!(grant.renew(ms(1_000)).unwrap_err().status(), Status::NotHolder);
    assert_eq!(grant.loss_reason(), Some(LossReason::Expired));
}
