//! Tests the planner election with a planner that force-releases locks.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::base::{Config, SeededRng, VirtualClock};
use crate::node::convert::unexpected;
use crate::node::{Env, Node};

/// Force-releases the named lock. The response is the number of grants released.
#[derive(Clone)]
struct FreeLock(&'static [u8]);

impl From<FreeLock> for Op {
    fn from(lock: FreeLock) -> Op {
        Op::ForceRelease { key: Key::new(lock.0).unwrap(), token: None, delay_ms: Some(0) }
    }
}

impl Proposal for FreeLock {
    type Answer = u64;

    fn answer(outcome: Outcome) -> Result<u64> {
        match outcome {
            Outcome::ReleasedMany { count } => Ok(count),
            other => Err(unexpected(other)),
        }
    }
}

/// Proposes releasing `a` and `b` once, then `c` as a follow-up.
struct LockFreer {
    began_ns: u64,
    answers: Vec<(&'static [u8], u64)>,
}

impl ElectedPlanner for LockFreer {
    const KEY: &'static [u8] = b"planner";
    type Op = FreeLock;
    type Owner = ();

    fn new(now_ns: u64, _: Token) -> LockFreer {
        LockFreer { began_ns: now_ns, answers: Vec::new() }
    }

    fn plan(&mut self, (): &()) -> Result<(Vec<FreeLock>, Option<u64>)> {
        let due =
            if self.answers.is_empty() { vec![FreeLock(b"a"), FreeLock(b"b")] } else { vec![] };
        Ok((due, Some(7 * NS_PER_MS)))
    }

    fn take_answers(
        &mut self,
        (): &(),
        ops: &[FreeLock],
        answers: Vec<Result<u64>>,
        _took_ms: u64,
    ) -> Vec<FreeLock> {
        self.answers.extend(ops.iter().zip(answers).map(|(op, answer)| (op.0, answer.unwrap())));
        if self.answers.len() == 2 { vec![FreeLock(b"c")] } else { vec![] }
    }
}

fn node() -> Node {
    let clock = Arc::new(VirtualClock::new(1_000_000_000_000));
    let env = Env { clock, rng: Box::new(SeededRng::new(7)), manual: true };
    Node::open_with(&Config::new(), env).unwrap()
}

fn election(session: &Session) -> PlannerElection<LockFreer> {
    PlannerElection::new(session.clone(), Arc::default(), true)
}

#[test]
fn one_session_plans_until_it_resigns_or_loses_the_lock() {
    let node = node();
    let (mine, other) =
        (node.session(), node.open_session("other", Duration::from_secs(9)).unwrap());
    let (mut first, mut second) = (election(&mine), election(&other));
    assert_eq!(first.elect(1).unwrap().began_ns, 1);
    assert!(second.elect(1).is_none());
    assert_eq!(first.elect(LOOK_NS).unwrap().began_ns, 1, "the planner is reused");

    first.resign();
    assert!(first.planner().is_none());
    assert!(second.elect(LOOK_NS).is_none(), "the poll interval has not elapsed");
    assert!(second.elect(1 + LOOK_NS).is_some());

    assert!(mine.force_release(LockFreer::KEY, Duration::ZERO).unwrap());
    let again = 1 + 2 * LOOK_NS;
    assert_eq!(second.elect(again).unwrap().began_ns, again, "re-election creates a new planner");
}

#[test]
fn answers_come_in_order_and_proposals_follow_from_them() {
    let node = node();
    let session = node.session();
    let _held = session.try_acquire(b"b", &LockOptions::default()).unwrap().unwrap();
    let mut election = election(&session);
    assert_eq!(election.run(&()), LOOK_NS, "not elected yet");
    election.elect(1).unwrap();
    assert_eq!(election.run(&()), 7 * NS_PER_MS);
    let expected: [(&[u8], u64); 3] = [(b"a", 0), (b"b", 1), (b"c", 0)];
    assert_eq!(election.planner().unwrap().answers, expected);
}

#[test]
fn a_grant_that_nobody_takes_is_given_back() {
    let node = node();
    let session = node.session();
    let bid = PlannerBid::send(&session, LockFreer::KEY, &Arc::default()).unwrap();
    assert!(session.holder(LockFreer::KEY).unwrap().is_some());
    drop(bid);
    assert!(session.holder(LockFreer::KEY).unwrap().is_none());
}

#[test]
fn a_callback_that_is_dropped_receives_closed() {
    let (tell, told) = std::sync::mpsc::channel();
    drop(OnceCallback(Some(move |answer: Result<Outcome>| tell.send(answer).unwrap())));
    assert_eq!(told.recv().unwrap().unwrap_err().status(), Status::Closed);
    assert!(told.recv().is_err(), "the callback runs only once");
}
