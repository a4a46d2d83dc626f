//! Tests the planner election with a planner that force-releases locks.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::base::{Config, SeededRng, VirtualClock};
use crate::node::convert::unexpected;
use crate::node::{Env, Node};

/// Force-releases the named lock. The response is the number of grants released.
#[derive(Clone)]
struct ForceReleaseProposal(&'static [u8]);

impl From<ForceReleaseProposal> for Op {
    fn from(lock: ForceReleaseProposal) -> Op {
        Op::ForceRelease { key: Key::new(lock.0).unwrap(), token: None, delay_ms: Some(0) }
    }
}

impl Proposal for ForceReleaseProposal {
    type Response = u64;

    fn parse_response(outcome: Outcome) -> Result<u64> {
        match outcome {
            Outcome::ReleasedMany { count } => Ok(count),
            other => Err(unexpected(other)),
        }
    }
}

/// Proposes releasing `a` and `b` once, then `c` as a follow-up.
struct ReleasePlanner {
    elected_ns: u64,
    responses: Vec<(&'static [u8], u64)>,
}

impl ElectedPlanner for ReleasePlanner {
    const KEY: &'static [u8] = b"planner";
    type Op = ForceReleaseProposal;
    type Owner = ();

    fn new(now_ns: u64, _: Token) -> ReleasePlanner {
        ReleasePlanner { elected_ns: now_ns, responses: Vec::new() }
    }

    fn plan(&mut self, (): &()) -> Result<(Vec<ForceReleaseProposal>, Option<u64>)> {
        let due = if self.responses.is_empty() {
            vec![ForceReleaseProposal(b"a"), ForceReleaseProposal(b"b")]
        } else {
            vec![]
        };
        Ok((due, Some(7 * NS_PER_MS)))
    }

    fn handle_responses(
        &mut self,
        (): &(),
        ops: &[ForceReleaseProposal],
        responses: Vec<Result<u64>>,
        _latency_ms: u64,
    ) -> Vec<ForceReleaseProposal> {
        self.responses
            .extend(ops.iter().zip(responses).map(|(op, response)| (op.0, response.unwrap())));
        if self.responses.len() == 2 { vec![ForceReleaseProposal(b"c")] } else { vec![] }
    }
}

fn node() -> Node {
    let clock = Arc::new(VirtualClock::new(1_000_000_000_000));
    let env = Env { clock, rng: Box::new(SeededRng::new(7)), manual: true };
    Node::open_with(&Config::new(), env).unwrap()
}

fn election(session: &Session) -> PlannerElection<ReleasePlanner> {
    PlannerElection::new(session.clone(), Arc::default(), true)
}

#[test]
fn one_session_plans_until_it_resigns_or_loses_lock() {
    let node = node();
    let (own, other) =
        (node.session(), node.open_session("other", Duration::from_secs(9)).unwrap());
    let (mut first, mut second) = (election(&own), election(&other));
    assert_eq!(first.elect(1).unwrap().elected_ns, 1);
    assert!(second.elect(1).is_none());
    assert_eq!(first.elect(LOCK_POLL_INTERVAL_NS).unwrap().elected_ns, 1, "the planner is reused");

    first.resign();
    assert!(first.planner().is_none());
    assert!(second.elect(LOCK_POLL_INTERVAL_NS).is_none(), "the poll interval has not elapsed");
    assert!(second.elect(1 + LOCK_POLL_INTERVAL_NS).is_some());

    assert!(own.force_release(ReleasePlanner::KEY, Duration::ZERO).unwrap());
    let reelected_ns = 1 + 2 * LOCK_POLL_INTERVAL_NS;
    assert_eq!(
        second.elect(reelected_ns).unwrap().elected_ns,
        reelected_ns,
        "re-election creates a new planner"
    );
}

#[test]
fn responses_arrive_in_order_and_trigger_follow_ups() {
    let node = node();
    let session = node.session();
    let _held = session.try_acquire(b"b", &LockOptions::default()).unwrap().unwrap();
    let mut election = election(&session);
    assert_eq!(election.run(&()), LOCK_POLL_INTERVAL_NS, "not elected yet");
    election.elect(1).unwrap();
    assert_eq!(election.run(&()), 7 * NS_PER_MS);
    let expected: [(&[u8], u64); 3] = [(b"a", 0), (b"b", 1), (b"c", 0)];
    assert_eq!(election.planner().unwrap().responses, expected);
}

#[test]
fn uncollected_grant_is_released() {
    let node = node();
    let session = node.session();
    let request = PlannerLockRequest::send(&session, ReleasePlanner::KEY, &Arc::default()).unwrap();
    assert!(session.holder(ReleasePlanner::KEY).unwrap().is_some());
    drop(request);
    assert!(session.holder(ReleasePlanner::KEY).unwrap().is_none());
}

#[test]
fn dropped_callback_receives_closed() {
    let (sender, receiver) = std::sync::mpsc::channel();
    drop(OnceCallback(Some(move |response: Result<Outcome>| sender.send(response).unwrap())));
    assert_eq!(receiver.recv().unwrap().unwrap_err().status(), Status::Closed);
    assert!(receiver.recv().is_err(), "the callback runs only once");
}
