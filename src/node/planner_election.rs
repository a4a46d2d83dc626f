//! Runs a planner on one cluster node at a time.
//!
//! A *planner* keeps a copy of replicated state, decides what should happen next, and submits its
//! decisions to the ledger as *proposals*. The planner runs on the node that holds the election
//! lock; the other nodes are *standbys*. The *owner* is the component that embeds the election and
//! drives it from its own thread. A *term* here is one period of holding the lock.
//!
//! Nothing here blocks: responses arrive on any thread and wake the owner's thread.
//!
//! The lock only avoids duplicate work. Safety comes from the ledger, which must validate every
//! proposal, because a deposed planner may not yet know that it has lost the lock.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::options::LockOptions;
use super::session::Session;
use super::wake::WakeSignal;
use crate::base::clock::NS_PER_MS;
use crate::base::sync::lock;
use crate::base::{Key, Result, SessionId, Status, Token};
use crate::engine::Engine;
use crate::ledger::{Op, Outcome};

/// Interval at which standby nodes check their copy of the ledger for a free lock.
pub(crate) const LOCK_POLL_INTERVAL_NS: u64 = 200 * NS_PER_MS;
/// Interval at which standby nodes request the lock even if their copy of the ledger shows a
/// holder, because the copy may be stale.
const FORCED_ATTEMPT_INTERVAL_NS: u64 = 10_000 * NS_PER_MS;
/// Default sleep of the elected node when nothing is scheduled.
const IDLE_SLEEP_NS: u64 = 1_000 * NS_PER_MS;
/// Maximum number of passes per round. A *pass* is one call of [`ElectedPlanner::plan`], and a
/// *round* is one call of [`PlannerElection::run`].
const PASSES_MAX: usize = 16;

/// Operation that a planner proposes to the ledger.
pub(crate) trait Proposal: Clone + Into<Op> {
    type Response: Send + 'static;
    /// Whether the ledger needs the ID of the session that submits the proposal.
    const NEEDS_SESSION: bool = false;

    /// Extracts the response from an outcome, or converts an unexpected outcome to an error.
    fn parse_response(outcome: Outcome) -> Result<Self::Response>;
}

/// A planner and its copy of replicated state. Created when this node is elected, and dropped when
/// it loses the lock.
pub(crate) trait ElectedPlanner {
    /// Name of the election lock, until [`PlannerElection::set_key`] changes it.
    const KEY: &'static [u8];
    type Op: Proposal;
    /// The component that owns the election. Passed to each call.
    type Owner;

    /// Creates the planner for a node elected at `now_ns` (BOOTTIME) with the given lock token.
    fn new(now_ns: u64, token: Token) -> Self;

    /// Refreshes the planner's copy of replicated state, and plans. Returns the proposals that are
    /// due, and the time in ns until the next pass is due. A change to the state can trigger that
    /// pass earlier.
    fn plan(&mut self, owner: &Self::Owner) -> Result<(Vec<Self::Op>, Option<u64>)>;

    /// Handles the responses to `ops`, in the same order. The batch took `latency_ms`. Returns any
    /// follow-up proposals.
    fn handle_responses(
        &mut self,
        owner: &Self::Owner,
        ops: &[Self::Op],
        responses: Vec<Result<<Self::Op as Proposal>::Response>>,
        latency_ms: u64,
    ) -> Vec<Self::Op>;
}

/// One node's participation in the planner election.
///
/// The owner keeps this struct in a mutex. To shut down, the owner sets its closed flag and then
/// locks the mutex to resign. The owner must check that flag under the mutex before each call of
/// [`PlannerElection::elect`], or a closed owner could be re-elected.
pub(crate) struct PlannerElection<P: ElectedPlanner> {
    session: Session,
    key: Vec<u8>,
    /// Wakes the owner's thread.
    wake: Arc<WakeSignal>,
    /// Set if the owner has no thread and is polled instead.
    manual: bool,
    term: Option<PlannerTerm<P>>,
    /// The pending lock request, if any.
    lock_request: Option<Arc<PlannerLockRequest>>,
    last_poll_ns: Option<u64>,
    last_attempt_ns: Option<u64>,
}

/// State that exists while this node holds the lock.
struct PlannerTerm<P: ElectedPlanner> {
    token: Token,
    planner: P,
    /// Proposals whose responses have not been processed. The batch is dropped when the lock is
    /// lost, so that its responses cannot reach a later planner on this node.
    pending_batch: Option<ProposalBatch<P::Op>>,
}

impl<P: ElectedPlanner> PlannerElection<P> {
    pub(crate) fn new(session: Session, wake: Arc<WakeSignal>, manual: bool) -> Self {
        let (last_poll_ns, last_attempt_ns) = (None, None);
        PlannerElection {
            session,
            key: P::KEY.to_vec(),
            wake,
            manual,
            term: None,
            lock_request: None,
            last_poll_ns,
            last_attempt_ns,
        }
    }

    /// Campaigns for the lock `key` from now on.
    pub(crate) fn set_key(&mut self, key: Vec<u8>) {
        if self.key != key {
            self.resign();
            self.key = key;
        }
    }

    /// Returns the planner if this node was elected when it last checked.
    pub(crate) fn planner(&self) -> Option<&P> {
        self.term.as_ref().map(|term| &term.planner)
    }

    /// Returns the planner if this node is elected. Otherwise tries to acquire the lock. If the
    /// result is `None`, call this again after [`LOCK_POLL_INTERVAL_NS`].
    pub(crate) fn elect(&mut self, now_ns: u64) -> Option<&mut P> {
        self.elect_if(now_ns, |election| election.may_be_free(now_ns))
    }

    /// Like [`PlannerElection::elect`], for an owner that follows the lock itself. The lock is
    /// requested only if `is_free` returns true.
    pub(crate) fn elect_if(
        &mut self,
        now_ns: u64,
        is_free: impl FnOnce(&Self) -> bool,
    ) -> Option<&mut P> {
        if self.term.as_ref().is_some_and(|term| !self.session.is_held_locally(term.token)) {
            // The ledger may still list the grant, and nobody else could then be elected.
            self.resign();
        }
        if self.term.is_none() {
            let token = self.poll_lock(now_ns, is_free)?;
            let planner = P::new(now_ns, token);
            self.term = Some(PlannerTerm { token, planner, pending_batch: None });
        }
        self.term.as_mut().map(|term| &mut term.planner)
    }

    /// Returns the lock's token once a request has been granted.
    fn poll_lock(&mut self, now_ns: u64, is_free: impl FnOnce(&Self) -> bool) -> Option<Token> {
        if self.lock_request.is_none() {
            self.lock_request = self.request_lock(now_ns, is_free);
        }
        let lock_request = self.lock_request.as_ref()?;
        // The callback holds the only other reference. Once the callback is dropped, no response
        // can arrive.
        let (is_finished, response) = (Arc::strong_count(lock_request) == 1, lock_request.take());
        if !is_finished && response.is_none() {
            return None;
        }
        self.lock_request = None;
        response?.inspect_err(|error| self.session.context.log_denial(error)).ok()
    }

    /// Requests the lock if a request is due and the lock appears free.
    fn request_lock(
        &mut self,
        now_ns: u64,
        is_free: impl FnOnce(&Self) -> bool,
    ) -> Option<Arc<PlannerLockRequest>> {
        if self.last_poll_ns.is_some_and(|at| now_ns < at + LOCK_POLL_INTERVAL_NS) {
            return None;
        }
        self.last_poll_ns = Some(now_ns);
        if !is_free(self) {
            return None;
        }
        self.last_attempt_ns = Some(now_ns);
        PlannerLockRequest::send(&self.session, &self.key, &self.wake)
    }

    /// Looks at the nearest copy of the ledger, which blocks on a client.
    fn may_be_free(&self, now_ns: u64) -> bool {
        let holder = self.session.holder_local(&self.key).ok().and_then(|local| local.holder);
        holder.is_none_or(|holder| holder.remaining.is_zero())
            || self.last_attempt_ns.is_none_or(|at| now_ns >= at + FORCED_ATTEMPT_INTERVAL_NS)
    }

    /// Releases the lock. If a lock request is still pending, its grant is released on arrival.
    pub(crate) fn resign(&mut self) {
        if let Some(term) = self.term.take() {
            self.session.release_later(&self.key, term.token);
        }
        self.lock_request = None;
    }

    /// Runs one planner round: processes the responses once all have arrived, plans, and submits
    /// proposals. Returns the time until the next round, in ns.
    pub(crate) fn run(&mut self, owner: &P::Owner) -> u64 {
        let Some(term) = &mut self.term else { return LOCK_POLL_INTERVAL_NS };
        let (mut next_ns, mut passes) = (None, 0);
        loop {
            if let Some(batch) = &term.pending_batch {
                let Some((responses, latency_ms)) = batch.take() else {
                    // The last response wakes the owner's thread. In manual mode there is no
                    // thread, so the caller must poll.
                    return if self.manual { NS_PER_MS } else { IDLE_SLEEP_NS };
                };
                let follow_ups =
                    term.planner.handle_responses(owner, &batch.ops, responses, latency_ms);
                term.pending_batch = None;
                if !follow_ups.is_empty() {
                    let batch = ProposalBatch::send(&self.session, follow_ups, &self.wake);
                    term.pending_batch = Some(batch);
                    continue;
                }
            }
            if passes == PASSES_MAX {
                break;
            }
            passes += 1;
            let Ok((ops, next)) = term.planner.plan(owner) else { return LOCK_POLL_INTERVAL_NS };
            next_ns = next;
            if ops.is_empty() {
                break;
            }
            term.pending_batch = Some(ProposalBatch::send(&self.session, ops, &self.wake));
        }
        next_ns.map_or(IDLE_SLEEP_NS, |ns| ns.max(NS_PER_MS))
    }
}

/// A request for the election lock. Dropping the request releases the grant, unless `take` has
/// already returned that grant.
struct PlannerLockRequest {
    session: Session,
    key: Vec<u8>,
    response: Mutex<Option<Result<Token>>>,
}

impl PlannerLockRequest {
    /// Requests the lock without queueing. Returns `None` if the session is not open.
    fn send(
        session: &Session,
        key: &[u8],
        wake: &Arc<WakeSignal>,
    ) -> Option<Arc<PlannerLockRequest>> {
        let lock_request = Arc::new(PlannerLockRequest {
            session: session.clone(),
            key: key.to_vec(),
            response: Mutex::default(),
        });
        let (shared, wake) = (lock_request.clone(), wake.clone());
        let options = LockOptions { ttl: session.state.ttl(), ..LockOptions::default() };
        let done = Box::new(move |response| {
            *lock(&shared.response) = Some(response);
            wake.raise();
        });
        session
            .request_locks(vec![Key::new(key).ok()?], &options, Some(Duration::ZERO), done)
            .ok()?;
        Some(lock_request)
    }

    fn take(&self) -> Option<Result<Token>> {
        lock(&self.response).take()
    }
}

impl Drop for PlannerLockRequest {
    fn drop(&mut self) {
        if let Some(Ok(token)) = self.take() {
            self.session.release_later(&self.key, token);
        }
    }
}

/// Proposals that were submitted together, and their responses.
struct ProposalBatch<O: Proposal> {
    ops: Vec<O>,
    sent_ms: u64,
    responses: Arc<Mutex<ProposalResponses<O::Response>>>,
}

struct ProposalResponses<A> {
    results: Vec<Option<Result<A>>>,
    missing: usize,
    /// Arrival time of the last response (local monotonic clock).
    completed_ms: u64,
}

impl<O: Proposal> ProposalBatch<O> {
    /// Submits all proposals concurrently. The last response raises `wake`.
    fn send(session: &Session, ops: Vec<O>, wake: &Arc<WakeSignal>) -> ProposalBatch<O> {
        let empty = ProposalResponses {
            results: ops.iter().map(|_| None).collect(),
            missing: ops.len(),
            completed_ms: 0,
        };
        let clock = &session.context.clock;
        let (sent_ms, responses) = (clock.monotonic_ns() / NS_PER_MS, Arc::new(Mutex::new(empty)));
        let proposer = if O::NEEDS_SESSION { session.id() } else { SessionId(0) };
        for (index, op) in ops.iter().enumerate() {
            let (responses, clock, wake) = (responses.clone(), clock.clone(), wake.clone());
            propose(&session.context.engine, proposer, op.clone(), move |response| {
                let mut responses = lock(&responses);
                responses.results[index] = Some(response);
                responses.missing -= 1;
                if responses.missing == 0 {
                    responses.completed_ms = clock.monotonic_ns() / NS_PER_MS;
                    wake.raise();
                }
            });
        }
        ProposalBatch { ops, sent_ms, responses }
    }

    /// Returns the responses in proposal order and the batch latency in ms, or `None` until all
    /// responses have arrived.
    fn take(&self) -> Option<(Vec<Result<O::Response>>, u64)> {
        let mut responses = lock(&self.responses);
        if responses.missing > 0 {
            return None;
        }
        let latency_ms = responses.completed_ms.saturating_sub(self.sent_ms);
        Some((std::mem::take(&mut responses.results).into_iter().flatten().collect(), latency_ms))
    }
}

/// Guarantees that a callback runs exactly once. If dropped without a response, the callback
/// receives [`Status::Closed`].
struct OnceCallback<F: FnOnce(Result<Outcome>)>(Option<F>);

impl<F: FnOnce(Result<Outcome>)> OnceCallback<F> {
    fn call(&mut self, response: Result<Outcome>) {
        if let Some(done) = self.0.take() {
            done(response);
        }
    }
}

impl<F: FnOnce(Result<Outcome>)> Drop for OnceCallback<F> {
    fn drop(&mut self) {
        self.call(Err(Status::Closed.into()));
    }
}

/// Submits an operation on behalf of `session` (0 for none). `done` is called exactly once, on any
/// thread, possibly before this function returns.
pub(crate) fn propose<O: Proposal>(
    engine: &Engine,
    session: SessionId,
    op: O,
    done: impl FnOnce(Result<O::Response>) + Send + 'static,
) {
    let mut once = OnceCallback(Some(move |response: Result<Outcome>| {
        done(response.and_then(O::parse_response))
    }));
    let completion = move |response| once.call(response);
    engine.submit_op(session, op, Box::new(completion));
}

/// Tests the planner election with a planner that force-releases locks.
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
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
        assert_eq!(
            first.elect(LOCK_POLL_INTERVAL_NS).unwrap().elected_ns,
            1,
            "the planner is reused"
        );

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
        let request =
            PlannerLockRequest::send(&session, ReleasePlanner::KEY, &Arc::default()).unwrap();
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
}
