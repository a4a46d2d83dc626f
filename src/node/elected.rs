//! Runs a planner on one cluster node at a time.
//!
//! A lock elects the node. The planner keeps a copy of replicated state and proposes operations to
//! the ledger. Nothing here blocks: responses arrive on any thread and wake the owner's thread.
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

/// Interval at which standby nodes check their ledger replica for a free lock.
pub(super) const LOOK_NS: u64 = 200 * NS_PER_MS;
/// Interval at which standby nodes request the lock even if their replica shows a holder.
const TRY_NS: u64 = 10_000 * NS_PER_MS;
/// Default sleep of the elected node when nothing is scheduled.
const LONGEST_NS: u64 = 1_000 * NS_PER_MS;
/// Maximum number of planning passes per round.
const PLANS: usize = 16;

/// Operation that a planner proposes to the ledger.
pub(super) trait Proposal: Clone + Into<Op> {
    type Answer: Send + 'static;
    /// Whether the ledger needs the proposer's session ID.
    const NAMES_SESSION: bool = false;

    /// Extracts the response from an outcome, or converts an unexpected outcome to an error.
    fn answer(outcome: Outcome) -> Result<Self::Answer>;
}

/// A planner and its copy of replicated state. Created when this node is elected, and dropped when
/// it loses the lock.
pub(super) trait ElectedPlanner {
    /// Name of the election lock.
    const KEY: &'static [u8];
    type Op: Proposal;
    /// The component that owns the election. Passed to each call.
    type Owner;

    /// Creates the planner for a node elected at `now_ns` (BOOTTIME) with the given lock token.
    fn new(now_ns: u64, token: Token) -> Self;

    /// Refreshes the copy and plans. Returns the proposals that are due, and the time in ns until
    /// the next pass if nothing changes earlier.
    fn plan(&mut self, owner: &Self::Owner) -> Result<(Vec<Self::Op>, Option<u64>)>;

    /// Handles the responses to `ops`, in the same order. The batch took `took_ms`. Returns any
    /// follow-up proposals.
    fn take_answers(
        &mut self,
        owner: &Self::Owner,
        ops: &[Self::Op],
        answers: Vec<Result<<Self::Op as Proposal>::Answer>>,
        took_ms: u64,
    ) -> Vec<Self::Op>;
}

/// One node's participation in the planner election.
///
/// The owner keeps this in a mutex. To shut down, it sets its closed flag and then locks the mutex
/// to resign. It must check that flag under the mutex before each call of
/// [`PlannerElection::elect`], or a closed owner could be re-elected.
pub(super) struct PlannerElection<P: ElectedPlanner> {
    session: Session,
    /// Wakes the owner's thread.
    wake: Arc<WakeSignal>,
    /// Set if the owner has no thread and is polled instead.
    manual: bool,
    term: Option<PlannerTerm<P>>,
    /// The pending lock request, if any.
    bid: Option<Arc<PlannerBid>>,
    looked_ns: Option<u64>,
    tried_ns: Option<u64>,
}

/// State that exists while this node holds the lock.
struct PlannerTerm<P: ElectedPlanner> {
    token: Token,
    planner: P,
    /// Proposals whose responses have not been processed. Dropped with the lock, so that they do
    /// not affect a later election of this node.
    open_proposals: Option<ProposalBatch<P::Op>>,
}

impl<P: ElectedPlanner> PlannerElection<P> {
    pub(super) fn new(session: Session, wake: Arc<WakeSignal>, manual: bool) -> Self {
        let (looked_ns, tried_ns) = (None, None);
        PlannerElection { session, wake, manual, term: None, bid: None, looked_ns, tried_ns }
    }

    /// Returns the planner if this node was elected when it last checked.
    pub(super) fn planner(&self) -> Option<&P> {
        self.term.as_ref().map(|term| &term.planner)
    }

    /// Returns the planner if this node is elected. Otherwise tries to acquire the lock, and should
    /// be called again after [`LOOK_NS`].
    pub(super) fn elect(&mut self, now_ns: u64) -> Option<&mut P> {
        if self.term.as_ref().is_some_and(|term| !self.session.believes(term.token)) {
            self.term = None;
        }
        if self.term.is_none() {
            let token = self.won(now_ns)?;
            let planner = P::new(now_ns, token);
            self.term = Some(PlannerTerm { token, planner, open_proposals: None });
        }
        self.term.as_mut().map(|term| &mut term.planner)
    }

    /// Returns the lock's token once a request has been granted.
    fn won(&mut self, now_ns: u64) -> Option<Token> {
        if self.bid.is_none() {
            self.bid = self.request(now_ns);
        }
        let bid = self.bid.as_ref()?;
        // The callback holds the only other reference. Once it is dropped, no response can arrive.
        let (over, answer) = (Arc::strong_count(bid) == 1, bid.take());
        if !over && answer.is_none() {
            return None;
        }
        self.bid = None;
        answer.and_then(Result::ok)
    }

    /// Requests the lock if a request is due and the lock appears free.
    fn request(&mut self, now_ns: u64) -> Option<Arc<PlannerBid>> {
        if self.looked_ns.is_some_and(|at| now_ns < at + LOOK_NS) {
            return None;
        }
        self.looked_ns = Some(now_ns);
        let holder = self.session.holder_local(P::KEY).ok().and_then(|local| local.holder);
        let held = holder.is_some_and(|h| !h.remaining.is_zero());
        if held && self.tried_ns.is_some_and(|at| now_ns < at + TRY_NS) {
            return None;
        }
        self.tried_ns = Some(now_ns);
        PlannerBid::send(&self.session, P::KEY, &self.wake)
    }

    /// Releases the lock, including a grant that arrives later for a pending request.
    pub(super) fn resign(&mut self) {
        if let Some(term) = self.term.take() {
            self.session.release_later(P::KEY, term.token);
        }
        self.bid = None;
    }

    /// Runs one planner round: processes the responses once all have arrived, plans, and submits
    /// proposals. Returns the time until the next round, in ns.
    pub(super) fn run(&mut self, owner: &P::Owner) -> u64 {
        let Some(term) = &mut self.term else { return LOOK_NS };
        let (mut next_ns, mut plans) = (None, 0);
        loop {
            if let Some(batch) = &term.open_proposals {
                let Some((answers, took_ms)) = batch.take() else {
                    // The last response wakes the owner's thread. In manual mode there is no
                    // thread, so the caller must poll.
                    return if self.manual { NS_PER_MS } else { LONGEST_NS };
                };
                let follow = term.planner.take_answers(owner, &batch.ops, answers, took_ms);
                term.open_proposals = None;
                if !follow.is_empty() {
                    let batch = ProposalBatch::send(&self.session, follow, &self.wake);
                    term.open_proposals = Some(batch);
                    continue;
                }
            }
            if plans == PLANS {
                break;
            }
            plans += 1;
            let Ok((ops, next)) = term.planner.plan(owner) else { return LOOK_NS };
            next_ns = next;
            if ops.is_empty() {
                break;
            }
            term.open_proposals = Some(ProposalBatch::send(&self.session, ops, &self.wake));
        }
        next_ns.map_or(LONGEST_NS, |ns| ns.max(NS_PER_MS))
    }
}

/// A request for the election lock. Dropping it releases any grant that was not collected.
struct PlannerBid {
    session: Session,
    key: &'static [u8],
    answer: Mutex<Option<Result<Token>>>,
}

impl PlannerBid {
    /// Requests the lock without queueing. Returns `None` if the session is not open.
    fn send(
        session: &Session,
        key: &'static [u8],
        wake: &Arc<WakeSignal>,
    ) -> Option<Arc<PlannerBid>> {
        let bid = Arc::new(PlannerBid { session: session.clone(), key, answer: Mutex::default() });
        let (told, wake) = (bid.clone(), wake.clone());
        let options = LockOptions { ttl: session.state.ttl(), ..LockOptions::default() };
        let done = Box::new(move |answer| {
            *lock(&told.answer) = Some(answer);
            wake.raise();
        });
        session.ask(vec![Key::new(key).ok()?], &options, Some(Duration::ZERO), done).ok()?;
        Some(bid)
    }

    fn take(&self) -> Option<Result<Token>> {
        lock(&self.answer).take()
    }
}

impl Drop for PlannerBid {
    fn drop(&mut self) {
        if let Some(Ok(token)) = self.take() {
            self.session.release_later(self.key, token);
        }
    }
}

/// Proposals that were submitted together, and their responses.
struct ProposalBatch<O: Proposal> {
    ops: Vec<O>,
    asked_ms: u64,
    answers: Arc<Mutex<ProposalAnswers<O::Answer>>>,
}

struct ProposalAnswers<A> {
    all: Vec<Option<Result<A>>>,
    missing: usize,
    /// Arrival time of the last response (local monotonic clock).
    ended_ms: u64,
}

impl<O: Proposal> ProposalBatch<O> {
    /// Submits all proposals concurrently. The last response raises `wake`.
    fn send(session: &Session, ops: Vec<O>, wake: &Arc<WakeSignal>) -> ProposalBatch<O> {
        let none = ProposalAnswers {
            all: ops.iter().map(|_| None).collect(),
            missing: ops.len(),
            ended_ms: 0,
        };
        let clock = &session.context.clock;
        let (asked_ms, answers) = (clock.monotonic_ns() / NS_PER_MS, Arc::new(Mutex::new(none)));
        let proposer = if O::NAMES_SESSION { session.id() } else { SessionId(0) };
        for (at, op) in ops.iter().enumerate() {
            let (answers, clock, wake) = (answers.clone(), clock.clone(), wake.clone());
            propose(&session.context.engine, proposer, op.clone(), move |answer| {
                let mut answers = lock(&answers);
                answers.all[at] = Some(answer);
                answers.missing -= 1;
                if answers.missing == 0 {
                    answers.ended_ms = clock.monotonic_ns() / NS_PER_MS;
                    wake.raise();
                }
            });
        }
        ProposalBatch { ops, asked_ms, answers }
    }

    /// Returns the responses in proposal order and the batch latency in ms, or `None` until all
    /// responses have arrived.
    fn take(&self) -> Option<(Vec<Result<O::Answer>>, u64)> {
        let mut answers = lock(&self.answers);
        if answers.missing > 0 {
            return None;
        }
        let took_ms = answers.ended_ms.saturating_sub(self.asked_ms);
        Some((std::mem::take(&mut answers.all).into_iter().flatten().collect(), took_ms))
    }
}

/// Guarantees that a callback runs exactly once. If dropped without a response, the callback
/// receives [`Status::Closed`].
struct OnceCallback<F: FnOnce(Result<Outcome>)>(Option<F>);

impl<F: FnOnce(Result<Outcome>)> OnceCallback<F> {
    fn tell(&mut self, answer: Result<Outcome>) {
        if let Some(done) = self.0.take() {
            done(answer);
        }
    }
}

impl<F: FnOnce(Result<Outcome>)> Drop for OnceCallback<F> {
    fn drop(&mut self) {
        self.tell(Err(Status::Closed.into()));
    }
}

/// Submits an operation on behalf of `session` (0 for none). `done` is called exactly once, on any
/// thread, possibly before this function returns.
pub(super) fn propose<O: Proposal>(
    engine: &Engine,
    session: SessionId,
    op: O,
    done: impl FnOnce(Result<O::Answer>) + Send + 'static,
) {
    let mut once =
        OnceCallback(Some(move |answer: Result<Outcome>| done(answer.and_then(O::answer))));
    let told = move |answer| once.tell(answer);
    engine.submit_op(session, op, Box::new(told));
}

#[cfg(test)]
#[path = "elected_test.rs"]
mod tests;
