//! Tests of responses that arrive after their grant was lost or cancelled.
#![allow(clippy::unwrap_used)]

use std::cell::Cell;

use super::*;
use crate::base::interrupt::{CallerAnswer, interruptible};
use crate::base::{Config, SeededRng, VirtualClock};
use crate::node::{Env, Node};

fn node() -> Node {
    let mut config = Config::new();
    config.set("delivery", "fd").unwrap();
    let clock = Arc::new(VirtualClock::new(1_000_000_000_000));
    Node::open_with(&config, Env { clock, rng: Box::new(SeededRng::new(7)), manual: true }).unwrap()
}

/// Acquires `keys` in the ledger, runs `meanwhile`, then delivers the response to the session.
fn late(session: &Session, keys: &[&[u8]], meanwhile: impl FnOnce(AcquireId)) -> Result<Token> {
    let options = LockOptions::default();
    let (id, number) = (session.id(), session.state.next_req.fetch_add(1, SeqCst));
    let (tell, told) = mpsc::sync_channel(1);
    let done = Box::new(move |result| tell.send(result).unwrap());
    let asked = AcquireRequest {
        session: id,
        number,
        req: number,
        options,
        for_gate: false,
        sent: session.context.now(),
        began: session.context.now(),
        renewals: 0,
        done,
    };
    let keys = several(keys).unwrap();
    session.state.pending().insert(number, PendingAcquire { keys: keys.clone(), cancelled: None });
    let granted = session
        .context
        .engine
        .execute(&Request { session: id, seq: 0, op: asked.op(keys, None) })
        .and_then(granted);
    assert!(granted.is_ok());
    meanwhile(AcquireId(number));
    session.answered(asked, granted);
    told.recv().unwrap()
}

// I-01, I-03.
#[test]
fn a_grant_that_was_taken_away_before_its_answer_came_is_not_believed_in() {
    let node = node();
    let (mine, other) =
        (node.session(), node.open_session("other", Duration::from_secs(9)).unwrap());
    for keys in [&[&b"a"[..]][..], &[b"a", b"b"]] {
        let answer =
            late(&mine, keys, |_| assert!(other.force_release(b"a", Duration::ZERO).unwrap()));
        assert_eq!(answer.unwrap_err().status(), Status::Unavailable);
        for key in keys {
            let theirs = other.try_acquire(key, &LockOptions::default()).unwrap();
            assert!(theirs.is_some(), "all keys were released");
        }
    }
}

// I-01, I-03.
#[test]
fn a_grant_of_a_session_that_has_ended_is_not_the_next_ones() {
    let node = node();
    let mine = node.session();
    let id = mine.id();
    let answer = late(&mine, &[b"a"], |_| {
        mine.context
            .engine
            .execute(&Request { session: id, seq: 0, op: Op::CloseSession })
            .unwrap();
        mine.state.ended(id, crate::node::LossReason::SessionExpired);
        mine.state.open().unwrap();
    });
    assert_eq!(answer.unwrap_err().status(), Status::Unavailable);
}

#[test]
fn a_grant_that_arrives_while_its_node_is_closed_is_given_back() {
    let node = node();
    let mine = node.session();
    let answer = late(&mine, &[b"a"], |_| mine.state.cancel_all());
    assert_eq!(answer.unwrap_err().status(), Status::Closed);
    assert!(mine.holder(b"a").unwrap().is_none());
}

// I-01.
#[test]
fn cancelling_a_nested_acquisition_does_not_release_the_outer_one() {
    let node = node();
    let mine = node.session();
    let options = LockOptions { owner: 1, ..LockOptions::default() };
    let token = mine.try_acquire_token(b"a", &options).unwrap();
    let nested = mine.submit_acquire(b"a", &options, None, Box::new(|_| {})).unwrap();
    assert!(!mine.cancel(nested), "the request has already completed");
    mine.release(b"a", token).unwrap();
    assert!(mine.is_held(b"a", token) && mine.holder(b"a").unwrap().is_some());
    mine.release(b"a", token).unwrap();
    assert!(mine.holder(b"a").unwrap().is_none());
}

thread_local! {
    /// A response that arrives while the caller is being interrupted.
    static LATE: Cell<Option<(mpsc::SyncSender<Result<Token>>, Token)>> = const { Cell::new(None) };
}

// I-01.
#[test]
fn a_caller_that_is_told_to_stop_leaves_no_lock_held() {
    let node = node();
    let mine = node.session();
    let key = several(&[b"a"]).unwrap().remove(0);
    let stopped = |request, told: &mpsc::Receiver<Result<Token>>| {
        let stop = || {
            if let Some((tell, token)) = LATE.take() {
                tell.send(Ok(token)).unwrap();
            }
            CallerAnswer::Stop
        };
        interruptible(stop, || mine.receive_token(request, &key, told))
    };
    let token = mine.try_acquire_token(b"a", &LockOptions::default()).unwrap();
    let (tell, told) = mpsc::sync_channel(1);
    LATE.set(Some((tell, token)));
    let ended = AcquireId(u64::MAX);
    assert_eq!(stopped(ended, &told).unwrap_err().status(), Status::Unavailable);
    assert!(mine.holder(b"a").unwrap().is_none());
    // Now interrupt a request that is still pending.
    let answer = late(&mine, &[b"a"], |request| {
        let (_tell, told) = mpsc::sync_channel(1);
        assert!(stopped(request, &told).is_err());
    });
    assert_eq!(answer.unwrap_err().status(), Status::Cancelled);
    assert!(mine.holder(b"a").unwrap().is_none());
}
