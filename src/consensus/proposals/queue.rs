//! [`ProposalQueue`]: queued and in-flight operations.
//!
//! An operation is *queued* until the proposer task (see [`super::proposer`]) takes it as part of a
//! batch. It is then *in flight*, proposed or forwarded to the leader, until its result is known.
//! Every operation completes or fails by its deadline.
//!
//! Every member applies an entry whole, and the entries in order. So that no client can keep the
//! others waiting, each client has a *backlog* of its own, and the leader fills an entry with:
//!
//! 1. Session renewals, one from each client in turn. Nothing else delays them.
//! 2. The operations whose *order is fixed*: a release that has been acknowledged early, with the
//!    operations that its client sent before it, or an operation that the last entry had no room
//!    for.
//! 3. Cheap operations, one from each client in turn.
//! 4. Costly operations. A client's turn lasts until the entry is full.
//!
//! An entry is full when the estimates of its operations reach [`ENTRY_BUDGET`]. The cheap and the
//! costly operations in flight have a limit each, so neither kind starves the other. A client's
//! operations keep their order, except for the renewals.
//!
//! A client that has released a lock usually sends another operation soon. If nobody waits for the
//! lock or watches it through the leader, the release is therefore *held* for a moment, so that
//! both share an entry and its syncs.
//!
//! The leader answers a forwarded batch as a whole. A follower therefore forwards the operations of
//! each client separately, and the renewals apart from the rest.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::backlogs::{Backlogs, Size};
use super::batch::{
    BATCH_OPS, CHEAP_MAX, Forwarding, OperationBatch, OutcomeCallback, Proposal, Submitter, Ticket,
};
use crate::base::sync::lock;
use crate::base::{Error, Result, SessionId, Status};
use crate::consensus::errors::unavailable;
use crate::consensus::metrics::ProposalCounts;
use crate::consensus::runtime::now;
use crate::consensus::steps::Pause;
use crate::ledger::{ENTRY_BUDGET, Op, Request};

/// Normal number of entries in flight. Further operations accumulate for the next entry.
const PROPOSE_DEPTH: usize = 2;
/// Normal number of one client's forwarded batches in flight.
const FORWARD_DEPTH: usize = 4;
/// Limit on the cost of the cheap operations in flight, and on that of the costly ones.
const IN_FLIGHT_BUDGET: Duration = ENTRY_BUDGET.saturating_mul(3);
/// On a slow disk, the leader's limits grow to a third of the disk's latency, up to this. The
/// members would otherwise be idle for most of each commit, while operations time out in the queue.
const IN_FLIGHT_BUDGET_MAX: Duration = IN_FLIGHT_BUDGET.saturating_mul(4);
/// Shortest interval between batches while the normal number of batches is already in flight; see
/// [`next_batch_at`].
const BATCH_INTERVAL: Duration = Duration::from_millis(3);
/// Backoff before requeued operations are proposed again. A leader without a quorum rejects
/// proposals immediately, so the proposer would otherwise spin.
const RETRY_BACKOFF: Duration = Duration::from_millis(3);
/// How long a release is held. The timer may add a millisecond.
const RELEASE_HOLD: Duration = Duration::from_millis(1);
/// A full queue still accepts a client that has less than one part in this many of its limits.
const SMALL_SHARE: usize = 64;

/// Estimates the time that a request takes to apply; see [`crate::ledger::Ledger::cost`].
pub(crate) type Estimate<'a> = &'a dyn Fn(&Request) -> Duration;

/// Limits of the proposal queue.
#[derive(Clone, Copy, Debug)]
pub struct QueueBounds {
    /// Maximum number of queued operations.
    pub ops: usize,
    /// Approximate maximum size of the queued operations, in bytes.
    pub bytes: usize,
}

impl QueueBounds {
    /// Returns the limits for `op`. Operations that renew or release sessions and grants may exceed
    /// the normal limits, so that one client's backlog cannot cost other clients their locks. Not
    /// even a backlog of releases may keep a session from being renewed.
    pub fn for_op(self, op: &Op) -> QueueBounds {
        match op {
            Op::RenewSession => QueueBounds { ops: self.ops / 2 * 3, bytes: self.bytes / 2 * 3 },
            Op::CloseSession
            | Op::Renew { .. }
            | Op::Release { .. }
            | Op::ReleaseAll
            | Op::Cancel { .. } => QueueBounds { ops: self.ops / 4 * 5, bytes: self.bytes / 4 * 5 },
            _ => self,
        }
    }
}

impl Default for QueueBounds {
    fn default() -> QueueBounds {
        QueueBounds { ops: 65_536, bytes: 32 << 20 }
    }
}

/// Returns when a batch may follow those that are `in_flight`, oldest first.
///
/// Normally `depth` batches are in flight, and operations accumulate meanwhile. On a slow disk or a
/// high-latency link, the accumulated operations could wait for the duration of a whole commit. So
/// further batches follow at short intervals.
fn next_batch_at(in_flight: &[&OperationBatch], depth: usize) -> Instant {
    match in_flight {
        [oldest, .., newest] if in_flight.len() >= depth => {
            newest.created + BATCH_INTERVAL.max((newest.created - oldest.created) / 16)
        }
        _ => now(),
    }
}

#[derive(Default)]
struct ProposalQueueState {
    renewals: Backlogs,
    /// The operations whose order is fixed. Each is older than the rest of its client's backlog.
    ordered: VecDeque<Proposal>,
    backlogs: Backlogs,
    /// Whether the proposer has left operations in the queue when it last took some.
    is_congested: bool,
    /// Set while the ordered operations are all held releases: when their hold ends.
    hold_end: Option<Instant>,
    in_flight: BTreeMap<u64, OperationBatch>,
    last_batch_id: u64,
    /// End of the retry backoff. Nothing is dequeued before this time.
    backoff_end: Option<Instant>,
    /// No costly operation is proposed until this pause ends.
    pause: Pause,
    closed: Option<Error>,
    submitted: u64,
    failed: u64,
}

impl ProposalQueueState {
    fn size(&self) -> Size {
        let (renewals, others) = (self.renewals.size(), self.backlogs.size());
        Size {
            ops: renewals.ops + self.ordered.len() + others.ops,
            bytes: renewals.bytes + others.bytes,
        }
    }

    fn backlogs_for(&mut self, proposal: &Proposal) -> &mut Backlogs {
        if proposal.is_renewal() { &mut self.renewals } else { &mut self.backlogs }
    }

    /// Checks that the queue is open, and has room for another operation.
    fn check_room(&mut self, proposal: &Proposal, bounds: QueueBounds) -> Result<()> {
        if let Some(error) = &self.closed {
            return Err(error.clone());
        }
        let (bounds, bytes) = (bounds.for_op(&proposal.request.op), proposal.ticket.bytes);
        // The clients that have filled the queue must not shut out the others.
        let own = self.backlogs_for(proposal).size_of(&proposal.ticket.client);
        let is_small =
            own.ops < bounds.ops / SMALL_SHARE && own.bytes + bytes < bounds.bytes / SMALL_SHARE;
        let (total, factor) = (self.size(), if is_small { 2 } else { 1 });
        let reason = if total.ops >= factor * bounds.ops {
            format!("the limit is {} operations", bounds.ops)
        } else if total.bytes + bytes > factor * bounds.bytes {
            format!("{} of {} bytes are in use", total.bytes, bounds.bytes)
        } else {
            return Ok(());
        };
        Err(Error::new(Status::Limit, format!("the proposal queue is full: {reason}")))
    }

    fn proposal(
        &self,
        from: &Submitter,
        request: Request,
        bytes: usize,
        done: OutcomeCallback,
    ) -> Proposal {
        let ticket = Ticket {
            client: from.client.clone(),
            authority: from.authority,
            number: self.submitted,
            bytes,
            deadline: now() + from.timeout,
            forwarding: from.forwarding,
            done: Some(done),
            maybe_applied: false,
            reservation: from.reservation.clone(),
        };
        Proposal { request, ticket }
    }

    /// Returns the ordered operations to their backlogs, because this member cannot propose them
    /// now. A release that was acknowledged early then counts as lost.
    fn abandon_order(&mut self) {
        self.hold_end = None;
        self.ordered.drain(..).for_each(|proposal| self.backlogs.insert(proposal));
    }

    /// Returns whether a request in flight may wait for the lock that `release` frees.
    fn has_waiter_in_flight(&self, release: &Request) -> bool {
        let Op::Release { key: released, .. } = &release.op else { return false };
        self.in_flight.values().flat_map(|batch| &batch.requests).any(|request| match &request.op {
            Op::Acquire { key, wait_ms: Some(_), .. } => key == released,
            Op::AcquireAll { keys, wait_ms: Some(_), .. } => keys.contains(released),
            _ => false,
        })
    }

    /// Returns the cost of a client's oldest operation.
    fn next_cost(&self, client: &str, estimate: Estimate<'_>) -> Option<Duration> {
        self.backlogs.of(client).next().map(|proposal| proposal.cost(estimate(&proposal.request)))
    }

    fn take_renewals(&mut self, batch: &mut OperationBatch) {
        // A steady flow of renewals must not keep all other operations waiting.
        let has_others = !self.backlogs.is_empty() || !self.ordered.is_empty();
        let limit = if has_others { BATCH_OPS / 2 } else { BATCH_OPS };
        let mut turns = self.renewals.turns();
        while batch.requests.len() < limit
            && let Some(client) = turns.pop_front()
        {
            if let Some(renewal) = self.renewals.pop(&client) {
                batch.push(renewal, Duration::ZERO);
                turns.push_back(client);
            }
        }
    }

    fn take_ordered(&mut self, batch: &mut OperationBatch, estimate: Estimate<'_>) {
        while let Some(proposal) = self.ordered.pop_front() {
            let cost = proposal.cost(estimate(&proposal.request));
            if !batch.has_room(cost) {
                return self.ordered.push_front(proposal);
            }
            batch.push(proposal, cost);
        }
    }

    fn take_cheap(&mut self, batch: &mut OperationBatch, estimate: Estimate<'_>) {
        let mut turns = self.backlogs.turns();
        while let Some(client) = turns.pop_front() {
            if let Some(cost) = self.next_cost(&client, estimate)
                && cost <= CHEAP_MAX
                && batch.has_room(cost)
                && let Some(proposal) = self.backlogs.pop(&client)
            {
                batch.push(proposal, cost);
                turns.push_back(client);
            }
        }
    }

    /// Takes the operations of each client whose next operation is costly.
    fn take_costly(&mut self, batch: &mut OperationBatch, estimate: Estimate<'_>) {
        for client in self.backlogs.turns() {
            if self.next_cost(&client, estimate).is_none_or(|cost| cost <= CHEAP_MAX) {
                continue;
            }
            while let Some(cost) = self.next_cost(&client, estimate) {
                if batch.has_room(cost)
                    && let Some(proposal) = self.backlogs.pop(&client)
                {
                    batch.push(proposal, cost);
                    continue;
                }
                if batch.costly.is_zero() {
                    // Otherwise the cheap operations could leave too little room in every entry.
                    self.ordered.extend(self.backlogs.pop(&client));
                }
                return;
            }
        }
    }
}

/// Takes one batch of a client's operations, and drops those that another member has forwarded. The
/// leader validates a batch in one step, so it has the budget of an entry.
fn take_of(backlogs: &mut Backlogs, client: &str, estimate: Estimate<'_>) -> OperationBatch {
    let mut batch = OperationBatch::new();
    loop {
        let cost = backlogs.of(client).next().map(|next| next.cost(estimate(&next.request)));
        let Some(cost) = cost.filter(|cost| batch.has_room(*cost)) else { return batch };
        if let Some(proposal) = backlogs.pop(client)
            && proposal.ticket.forwarding != Forwarding::Dropped
        {
            batch.push(proposal, cost);
        }
    }
}

/// One member's proposal queue.
pub(crate) struct ProposalQueue {
    inner: Mutex<ProposalQueueState>,
    bounds: QueueBounds,
    /// Wakes the proposer when an operation arrives, a proposal finishes or the queue closes.
    pub wakeup: Notify,
}

impl ProposalQueue {
    pub fn new(bounds: QueueBounds) -> ProposalQueue {
        ProposalQueue { inner: Mutex::default(), bounds, wakeup: Notify::new() }
    }

    fn lock(&self) -> MutexGuard<'_, ProposalQueueState> {
        // No callback runs under this lock.
        lock(&self.inner)
    }

    /// Enqueues an operation, or fails it immediately if it is invalid or the queue is full or
    /// closed.
    pub fn submit(&self, from: &Submitter, request: Request, done: OutcomeCallback) {
        let bytes = match request.admit() {
            Ok(bytes) => bytes,
            Err(error) => return done(Err(error)),
        };
        let mut inner = self.lock();
        let mut proposal = inner.proposal(from, request, bytes, done);
        if let Err(error) = inner.check_room(&proposal, self.bounds) {
            inner.failed += 1;
            drop(inner);
            return proposal.ticket.fail(&error);
        }
        inner.submitted += 1;
        let is_congested = inner.is_congested;
        let backlogs = inner.backlogs_for(&proposal);
        // The proposer takes this operation with the earlier ones, unless it is holding those back.
        let is_first = if is_congested {
            backlogs.size_of(&from.client).ops == 0
        } else {
            backlogs.is_empty()
        };
        backlogs.insert(proposal);
        drop(inner);
        if is_first {
            self.wakeup.notify_one();
        }
    }

    /// On the leader: enqueues a release so that no later operation overtakes it, except renewals.
    ///
    /// The release and its client's backlog then precede the other clients' backlogs. That is
    /// allowed only if those operations are few and cheap, and nobody is waiting for a turn.
    /// Otherwise the method returns false, and drops `done` without calling it.
    ///
    /// With `may_hold`, the release is held, unless a request in flight may wait for its lock.
    pub fn submit_ordered(
        &self,
        from: &Submitter,
        request: &Request,
        estimate: Estimate<'_>,
        may_hold: bool,
        done: OutcomeCallback,
    ) -> bool {
        let (request, bytes) = (request.clone(), request.encoded_len());
        let mut inner = self.lock();
        let proposal = inner.proposal(from, request, bytes, done);
        let is_cheap =
            |proposal: &Proposal| proposal.cost(estimate(&proposal.request)) <= CHEAP_MAX;
        let may_go_ahead = !inner.is_congested
            && inner.check_room(&proposal, self.bounds).is_ok()
            && inner.ordered.len() + inner.backlogs.size_of(&from.client).ops < BATCH_OPS / 2
            && inner.backlogs.of(&from.client).chain([&proposal]).all(is_cheap);
        if !may_go_ahead {
            return false;
        }
        inner.submitted += 1;
        let (is_first, previous_end) = (inner.ordered.is_empty(), inner.hold_end);
        let is_held =
            may_hold && inner.backlogs.is_empty() && !inner.has_waiter_in_flight(&proposal.request);
        let end = if is_first { Some(now() + RELEASE_HOLD) } else { previous_end };
        inner.hold_end = end.filter(|_| is_held);
        let is_news = is_first || inner.hold_end != previous_end;
        while let Some(earlier) = inner.backlogs.pop(&from.client) {
            inner.ordered.push_back(earlier);
        }
        inner.ordered.push_back(proposal);
        drop(inner);
        if is_news {
            self.wakeup.notify_one();
        }
        true
    }

    /// If only held releases are queued, returns until when they wait for another operation.
    pub fn hold_end(&self) -> Option<Instant> {
        let inner = self.lock();
        inner.hold_end.filter(|end| inner.size().ops == inner.ordered.len() && *end > now())
    }

    /// Lets the held releases be proposed now.
    pub fn end_hold(&self) {
        if self.lock().hold_end.take().is_some() {
            self.wakeup.notify_one();
        }
    }

    /// Returns the end of the retry backoff, if it is still in the future.
    pub fn backoff_end(&self) -> Option<Instant> {
        self.lock().backoff_end.filter(|end| *end > now())
    }

    /// Returns the number of batches in flight.
    pub fn in_flight(&self) -> usize {
        self.lock().in_flight.len()
    }

    /// Returns the sessions with queued renewals, if nothing else is queued and the renewals fit in
    /// one batch.
    pub fn only_renewals(&self) -> Option<Vec<SessionId>> {
        let inner = self.lock();
        let count = inner.renewals.size().ops;
        ((1..BATCH_OPS).contains(&count) && count == inner.size().ops)
            .then(|| inner.renewals.iter().map(|renewal| renewal.request.session).collect())
    }

    /// On the leader: returns when the next entry may start; `None` if nothing is queued.
    pub fn next_entry_at(&self) -> Option<Instant> {
        let inner = self.lock();
        let in_flight = Vec::from_iter(inner.in_flight.values());
        (inner.size().ops > 0).then(|| next_batch_at(&in_flight, PROPOSE_DEPTH))
    }

    /// Returns the numbers of queued and of in-flight operations.
    pub fn counts(&self) -> (usize, usize) {
        let inner = self.lock();
        (inner.size().ops, inner.in_flight.values().map(|b| b.requests.len()).sum())
    }

    pub fn proposal_counts(&self) -> ProposalCounts {
        let (queued, in_flight) = self.counts();
        let inner = self.lock();
        let pending = (queued + in_flight) as u64;
        ProposalCounts { submitted: inner.submitted, failed: inner.failed, pending }
    }

    /// On the leader: dequeues the operations of the next entry. Returns `None` if all have to wait
    /// for an entry in flight, or for [`ProposalQueue::pause_end`].
    pub fn take(&self, estimate: Estimate<'_>, disk_latency: Duration) -> Option<OperationBatch> {
        let budget = (disk_latency / 3).clamp(IN_FLIGHT_BUDGET, IN_FLIGHT_BUDGET_MAX);
        let mut inner = self.lock();
        let cheap: Duration = inner.in_flight.values().map(|batch| batch.cheap).sum();
        let costly: Duration = inner.in_flight.values().map(|batch| batch.costly).sum();
        let mut batch = OperationBatch::new();
        inner.hold_end = None;
        inner.take_renewals(&mut batch);
        inner.take_ordered(&mut batch, estimate);
        if inner.ordered.is_empty() {
            if cheap < budget {
                inner.take_cheap(&mut batch, estimate);
            }
            if costly + batch.costly < budget && inner.pause.end().is_none() {
                inner.take_costly(&mut batch, estimate);
            }
        }
        inner.is_congested = inner.size().ops > 0 || cheap >= budget;
        (!batch.requests.is_empty()).then_some(batch)
    }

    /// On the leader: records the time that a batch took to apply. After a long one, costly
    /// operations pause for as long again. Followers apply the same entries and answer queries too,
    /// so they would otherwise fall behind.
    pub fn record_applied(&self, batch: &OperationBatch, elapsed: Duration) {
        if !batch.costly.is_zero() {
            self.lock().pause.extend(elapsed, 1);
        }
    }

    /// Returns when costly operations may be proposed again, if that is in the future.
    pub fn pause_end(&self) -> Option<Instant> {
        self.lock().pause.end()
    }

    /// On a follower: dequeues a batch of renewals and a batch of other operations for each client
    /// that may send more. Also returns when the next of the remaining clients may.
    pub fn take_to_forward(
        &self,
        estimate: Estimate<'_>,
    ) -> (Vec<OperationBatch>, Option<Instant>) {
        let inner = &mut *self.lock();
        inner.abandon_order();
        let mut in_flight = BTreeMap::<_, Vec<_>>::new();
        for batch in inner.in_flight.values() {
            let is_renewal = batch.requests[0].op == Op::RenewSession;
            in_flight.entry((batch.client().cloned(), is_renewal)).or_default().push(batch);
        }
        let (mut batches, mut next) = (Vec::new(), None::<Instant>);
        for (backlogs, is_renewal) in [(&mut inner.renewals, true), (&mut inner.backlogs, false)] {
            for client in backlogs.turns() {
                let own = in_flight.remove(&(Some(client.clone()), is_renewal)).unwrap_or_default();
                let cost: Duration = own.iter().map(|batch| batch.cheap + batch.costly).sum();
                let at = next_batch_at(&own, FORWARD_DEPTH);
                if cost >= IN_FLIGHT_BUDGET && !is_renewal {
                    continue;
                } else if at > now() {
                    next = Some(next.map_or(at, |next| next.min(at)));
                } else {
                    batches.push(take_of(backlogs, &client, estimate));
                }
            }
        }
        inner.is_congested = inner.size().ops > 0;
        (batches, next)
    }

    /// Registers a batch as in flight. Returns its ID for [`ProposalQueue::take_in_flight`].
    pub fn track_in_flight(&self, batch: OperationBatch) -> u64 {
        debug_assert!(!batch.requests.is_empty(), "an empty batch is never sent");
        let mut inner = self.lock();
        inner.last_batch_id += 1;
        let batch_id = inner.last_batch_id;
        inner.in_flight.insert(batch_id, batch);
        batch_id
    }

    /// Removes a batch whose proposal has finished. Returns `None` if the queue has closed.
    pub fn take_in_flight(&self, batch_id: u64) -> Option<OperationBatch> {
        let batch = self.lock().in_flight.remove(&batch_id);
        self.wakeup.notify_one();
        batch
    }

    /// Returns a batch to the queue. `maybe_applied` means that the outcome of the batch is
    /// unknown. In that case, operations that are not idempotent fail instead.
    pub fn requeue(&self, batch: OperationBatch, maybe_applied: bool) {
        let mut lost = Vec::new();
        let mut inner = self.lock();
        inner.backoff_end = Some(now() + RETRY_BACKOFF);
        inner.abandon_order();
        let closed = inner.closed.clone();
        for mut proposal in batch.into_proposals().filter(|p| p.ticket.done.is_some()) {
            proposal.ticket.maybe_applied |= maybe_applied;
            if closed.is_some() || (maybe_applied && !proposal.request.is_idempotent()) {
                lost.push(proposal.ticket);
            } else {
                inner.backlogs_for(&proposal).insert(proposal);
            }
        }
        inner.failed += lost.len() as u64;
        drop(inner);
        let error = closed.unwrap_or_else(|| unavailable("outcome unknown: the leader changed"));
        lost.iter_mut().for_each(|ticket| ticket.fail(&error));
    }

    /// Fails every operation whose deadline has passed. Returns the next deadline.
    pub fn expire_overdue(&self) -> Option<Instant> {
        let now = now();
        let mut inner = self.lock();
        let mut queued = Vec::new();
        inner.renewals.take_overdue(now, &mut queued);
        while let Some(position) = inner.ordered.iter().position(|p| p.ticket.deadline <= now) {
            queued.extend(inner.ordered.remove(position));
        }
        inner.backlogs.take_overdue(now, &mut queued);
        // A batch stays in flight until its proposal finishes, even if all its operations have
        // timed out.
        let sent: Vec<_> = inner.in_flight.values_mut().flat_map(|b| b.take_overdue(now)).collect();
        inner.failed += (queued.len() + sent.len()) as u64;
        let next = (inner.in_flight.values().filter_map(OperationBatch::deadline))
            .chain(inner.ordered.iter().map(|proposal| proposal.ticket.deadline))
            .chain(inner.renewals.deadline())
            .chain(inner.backlogs.deadline())
            .min();
        drop(inner);
        let unknown = || unavailable("outcome unknown: timed out waiting for a quorum");
        for Proposal { mut ticket, .. } in queued {
            if ticket.maybe_applied {
                ticket.fail(&unknown());
            } else {
                ticket.fail(&unavailable(
                    "timed out waiting for a quorum, or behind queued operations; the operation \
                     was not applied",
                ));
            }
        }
        sent.into_iter().for_each(|done| done(Err(unknown())));
        next
    }

    /// Closes the queue. All pending and future operations fail with `error`.
    pub fn close(&self, error: &Error) {
        let mut inner = self.lock();
        inner.closed.get_or_insert_with(|| error.clone());
        inner.abandon_order();
        let in_flight = std::mem::take(&mut inner.in_flight);
        let queued = [std::mem::take(&mut inner.renewals), std::mem::take(&mut inner.backlogs)];
        drop(inner);
        for batch in in_flight.into_values() {
            batch.fail(error);
        }
        for mut proposal in queued.into_iter().flat_map(Backlogs::into_proposals) {
            proposal.ticket.fail(error);
        }
        self.wakeup.notify_one();
    }
}
