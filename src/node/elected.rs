//! Planning on one node of a cluster at a time. The node is elected by a lock. It keeps a copy of
//! replicated state, plans over it, and proposes operations to the ledger. Nothing here waits:
//! answers come on any thread, and wake the owner's thread.
//!
//! The lock only saves effort. The ledger has to judge every proposal, because a former holder may
//! not know yet that it has lost the lock.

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

/// Interval at which other nodes check in their own copy of the ledger whether the lock is free,
/// ns.
pub(super) const LOOK_NS: u64 = 200 * NS_PER_MS;
/// Interval at which other nodes request the lock even if their copy shows a holder, ns.
const TRY_NS: u64 = 10_000 * NS_PER_MS;
/// Longest sleep of the lock's holder, ns.
const LONGEST_NS: u64 = 1_000 * NS_PER_MS;
/// Most plans in one round.
const PLANS: usize = 16;

/// Operation that a planner proposes to the ledger.
pub(super) trait Proposal: Clone + Into<Op> {
    type Answer: Send + 'static;
    /// True if the ledger has to know the session that proposes.
    const NAMES_SESSION: bool = false;

    /// Returns the answer in an outcome, or the error for an outcome that has none.
    fn answer(outcome: Outcome) -> Result<Self::Answer>;
}

/// Planner with its copy of replicated state. It is made when this node is elected, and dropped
/// with the lock.
pub(super) trait ElectedPlanner {
    /// Lock whose holder plans.
    const KEY: &'static [u8];
    type Op: Proposal;
    /// Owner of the election. Each call has access to it.
    type Owner;

    /// Creates the planner of a node that was elected at `now_ns`, BOOTTIME, with this token of the
    /// lock.
    fn new(now_ns: u64, token: Token) -> Self;

    /// Updates the copy and plans over it. Returns the proposals that are due, and the time until
    /// the next plan if nothing changes before, ns.
    fn plan(&mut self, owner: &Self::Owner) -> Result<(Vec<Self::Op>, Option<u64>)>;

    /// Takes the answers to `ops`, in the same order. The last one came after `took_ms`. Returns
    /// the proposals that follow from them.
    fn take_answers(
        &mut self,
        owner: &Self::Owner,
        ops: &[Self::Op],
        answers: Vec<Result<<Self::Op as Proposal>::Answer>>,
        took_ms: u64,
    ) -> Vec<Self::Op>;
}

/// Election of the node that plans, as one node takes part in it.
///
/// Its owner keeps it in a mutex. An owner that closes first marks itself as closed, and then locks
/// the mutex to resign. So it has to check that mark with the mutex locked before each call of
/// [`PlannerElection::elect`]: otherwise a closed owner could be elected again.
pub(super) struct PlannerElection<P: ElectedPlanner> {
    session: Session,
    /// Signal that wakes the owner's thread.
    wake: Arc<WakeSignal>,
    /// Set if the owner has no thread, and its caller polls.
    manual: bool,
    term: Option<PlannerTerm<P>>,
    /// Request for the lock that has no answer yet.
    bid: Option<Arc<PlannerBid>>,
    looked_ns: Option<u64>,
    tried_ns: Option<u64>,
}

/// Time for which this node holds the lock.
struct PlannerTerm<P: ElectedPlanner> {
    token: Token,
    planner: P,
    /// Proposals whose answers have not been taken. Dropped with the lock: the proposals of a
    /// former holder do not concern the next one.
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

    /// Returns the planner if this node is the elected one. If not, it tries to get the lock; the
    /// next call is due after [`LOOK_NS`].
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

    /// Returns the token of the lock once a request for it is granted.
    fn won(&mut self, now_ns: u64) -> Option<Token> {
        if self.bid.is_none() {
            self.bid = self.request(now_ns);
        }
        let bid = self.bid.as_ref()?;
        // No answer can come any more if this is the last reference.
        let (over, answer) = (Arc::strong_count(bid) == 1, bid.take());
        if !over && answer.is_none() {
            return None;
        }
        self.bid = None;
        answer.and_then(Result::ok)
    }

    /// Requests the lock if a request is due and the lock seems to be free.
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

    /// Gives the lock back, also if a request for it is granted later.
    pub(super) fn resign(&mut self) {
        if let Some(term) = self.term.take() {
            self.session.release_later(P::KEY, term.token);
        }
        self.bid = None;
    }

    /// Runs one round of an elected planner: takes the answers once all have come, plans, and
    /// proposes what is due. Returns the time until the next round is due, ns.
    pub(super) fn run(&mut self, owner: &P::Owner) -> u64 {
        let Some(term) = &mut self.term else { return LOOK_NS };
        let (mut next_ns, mut plans) = (None, 0);
        loop {
            if let Some(batch) = &term.open_proposals {
                let Some((answers, took_ms)) = batch.take() else {
                    // The last answer wakes the owner's thread. With `manual` there is no
                    // thread, so the caller has to poll.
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

/// Request for the lock of an election. A grant that is not taken from here is given back when
/// the request is dropped.
struct PlannerBid {
    session: Session,
    key: &'static [u8],
    answer: Mutex<Option<Result<Token>>>,
}

impl PlannerBid {
    /// Requests the lock, without waiting in its queue. `None` while the session is not open.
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

    /// Takes the answer, once it has come.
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

/// Proposals that were sent together, and their answers.
struct ProposalBatch<O: Proposal> {
    ops: Vec<O>,
    asked_ms: u64,
    answers: Arc<Mutex<ProposalAnswers<O::Answer>>>,
}

struct ProposalAnswers<A> {
    all: Vec<Option<Result<A>>>,
    missing: usize,
    /// Time of the last answer, by the local clock, ms.
    ended_ms: u64,
}

impl<O: Proposal> ProposalBatch<O> {
    /// Sends all these proposals at once. The last answer raises `wake`.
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

    /// Takes the answers, in the order of the proposals, and the time that the last of them
    /// took, ms. `None` until all have come.
    fn take(&self) -> Option<(Vec<Result<O::Answer>>, u64)> {
        let mut answers = lock(&self.answers);
        if answers.missing > 0 {
            return None;
        }
        let took_ms = answers.ended_ms.saturating_sub(self.asked_ms);
        Some((std::mem::take(&mut answers.all).into_iter().flatten().collect(), took_ms))
    }
}

/// Callback that is called exactly once. If it is dropped without an answer, it receives
/// [`Status::Closed`].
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

/// Sends an operation to the ledger, for `session` or with number 0 for no session. `done`
/// receives the answer once, on any thread, possibly before this call returns.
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
