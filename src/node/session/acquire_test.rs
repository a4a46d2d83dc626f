//! Tests of responses that arrive after their grant was lost or their request was cancelled.
#![allow(clippy::unwrap_used)]

use std::cell::Cell;

use super::*;
use crate::base::interrupt::{InterruptPoll, interruptible};
use crate::base::{Config, SeededRng, VirtualClock};
use crate::node::{Env, Node};

fn node() -> Node {
    let mut config = Config::new();
    config.set("delivery", "fd").unwrap();
    let clock = Arc::new(VirtualClock::new(1_000_000_000_000));
    Node::open_with(&config, Env { clock, rng: Box::new(SeededRng::new(7)), manual: true }).unwrap()
}

/// Acquires `keys` in the ledger, runs `meanwhile`, then delivers the response to the session.
fn deliver_late(
    session: &Session,
    keys: &[&[u8]],
    meanwhile: impl FnOnce(AcquireId),
) -> Result<Token> {
    let options = LockOptions::default();
    let (id, request_id) = (session.id(), session.state.next_request_id.fetch_add(1, SeqCst));
    let (sender, receiver) = mpsc::sync_channel(1);
    let done = Box::new(move |result| sender.send(result).unwrap());
    let request = AcquireRequest {
        session: id,
        caller_id: request_id,
        open: session.state.begin_request(request_id),
        options,
        for_gate: false,
        sent: session.context.now(),
        started: session.context.now(),
        refresh_attempts: 0,
        done,
    };
    let keys = parse_keys(keys).unwrap();
    session
        .state
        .pending()
        .insert(request_id, PendingAcquire { keys: keys.clone(), cancelled: None });
    let granted = session
        .context
        .engine
        .execute(&Request { session: id, seq: 0, op: request.op(keys, None) })
        .and_then(granted_token);
    assert!(granted.is_ok());
    meanwhile(AcquireId(request_id));
    session.handle_response(request, granted);
    receiver.recv().unwrap()
}

// I-01, I-03.
#[test]
fn grant_revoked_before_its_response_is_not_returned() {
    let node = node();
    let (own, other) =
        (node.session(), node.open_session("other", Duration::from_secs(9)).unwrap());
    for keys in [&[&b"a"[..]][..], &[b"a", b"b"]] {
        let result = deliver_late(&own, keys, |_| {
            assert!(other.force_release(b"a", Duration::ZERO).unwrap())
        });
        assert_eq!(result.unwrap_err().status(), Status::Unavailable);
        for key in keys {
            let other_grant = other.try_acquire(key, &LockOptions::default()).unwrap();
            assert!(other_grant.is_some(), "all keys were released");
        }
    }
}

// I-01, I-03.
#[test]
fn grant_of_expired_session_is_not_adopted_after_reopening() {
    let node = node();
    let own = node.session();
    let id = own.id();
    let result = deliver_late(&own, &[b"a"], |_| {
        own.context.engine.execute(&Request { session: id, seq: 0, op: Op::CloseSession }).unwrap();
        own.state.handle_termination(id, crate::node::LossReason::SessionExpired);
        own.state.open().unwrap();
    });
    assert_eq!(result.unwrap_err().status(), Status::Unavailable);
}

#[test]
fn grant_arriving_during_close_is_released() {
    let node = node();
    let own = node.session();
    let result = deliver_late(&own, &[b"a"], |_| own.state.cancel_all());
    assert_eq!(result.unwrap_err().status(), Status::Closed);
    assert!(own.holder(b"a").unwrap().is_none());
}

// I-01.
#[test]
fn cancelling_a_nested_acquisition_does_not_release_the_outer_one() {
    let node = node();
    let own = node.session();
    let options = LockOptions { owner: 1, ..LockOptions::default() };
    let token = own.try_acquire_token(b"a", &options).unwrap();
    let nested = own.submit_acquire(b"a", &options, None, Box::new(|_| {})).unwrap();
    assert!(!own.cancel(nested), "the request has already completed");
    own.release(b"a", token).unwrap();
    assert!(own.is_held(b"a", token) && own.holder(b"a").unwrap().is_some());
    own.release(b"a", token).unwrap();
    assert!(own.holder(b"a").unwrap().is_none());
}

thread_local! {
    /// A response that arrives while the caller is being interrupted.
    static LATE_RESPONSE: Cell<Option<(mpsc::SyncSender<Result<Token>>, Token)>> =
        const { Cell::new(None) };
}

// I-01.
#[test]
fn interrupted_caller_holds_no_lock() {
    let node = node();
    let own = node.session();
    let key = parse_keys(&[b"a"]).unwrap().remove(0);
    let receive_interrupted = |request, receiver: &mpsc::Receiver<Result<Token>>| {
        let stop = || {
            if let Some((sender, token)) = LATE_RESPONSE.take() {
                sender.send(Ok(token)).unwrap();
            }
            InterruptPoll::Stop
        };
        interruptible(stop, || own.receive_token(request, &key, receiver))
    };
    let token = own.try_acquire_token(b"a", &LockOptions::default()).unwrap();
    let (sender, receiver) = mpsc::sync_channel(1);
    LATE_RESPONSE.set(Some((sender, token)));
    let completed = AcquireId(u64::MAX);
    assert_eq!(
        receive_interrupted(completed, &receiver).unwrap_err().status(),
        Status::Unavailable
    );
    assert!(own.holder(b"a").unwrap().is_none());
    // Now interrupt a request that is still pending.
    let result = deliver_late(&own, &[b"a"], |request| {
        let (_sender, receiver) = mpsc::sync_channel(1);
        assert!(receive_interrupted(request, &receiver).is_err());
    });
    assert_eq!(result.unwrap_err().status(), Status::Cancelled);
    assert!(own.holder(b"a").unwrap().is_none());
}
