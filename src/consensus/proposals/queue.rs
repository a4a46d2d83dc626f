//! [`ProposalQueue`]: queued and in-flight operations.
//!
//! An operation is *queued* until the proposer task (see [`super::proposer`]) takes it as part of a
//! batch. It is then *in flight*, proposed or forwarded to the leader, until its result is known.
//! The numbers of queued and of in-flight operations are both bounded. Every operation completes or
//! fails by its deadline.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::base::sync::lock;
use crate::base::{Error, Result, SessionId, Status};
use crate::consensus::errors::unavailable;
use crate::consensus::metrics::ProposalCounts;
use crate::consensus::runtime::now;
use crate::ledger::{Op, Outcome, Request};

/// Called once with the result of an operation, on the consensus thread or on the thread that
/// submitted the operation. Must not block.
pub type OutcomeCallback = Box<dyn FnOnce(Result<Outcome>) + Send>;

/// Maximum number of operations per entry.
const BATCH_OPS: usize = 1024;
/// Approximate size limit of the operations in one entry, in bytes.
const BATCH_BYTES: usize = 256 << 10;
/// Shortest interval between batches while the normal number of batches is already in flight; see
/// [`ProposalQueue::next_batch_at`].
const BATCH_INTERVAL: Duration = Duration::from_millis(3);
/// Backoff before requeued operations are proposed again. A leader without a quorum rejects
/// proposals immediately, so the proposer would otherwise spin.
const RETRY_BACKOFF: Duration = Duration::from_millis(3);

/// How an operation is handled when this member is not the leader.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Forwarding {
    /// Forwarded to the leader.
    Plain,
    /// Forwarded to the leader, which may acknowledge a release before it is persisted. The caller
    /// must retry the release if it is lost.
    EarlyRelease,
    /// Dropped without a result. This applies to an operation that another member has forwarded
    /// here. That member retries the operation with the next leader.
    Dropped,
}

/// An operation, with its deadline and callback.
pub(crate) struct QueuedProposal {
    pub request: Request,
    pub bytes: usize,
    pub waiter: ProposalWaiter,
}

/// Deadline and callback of an operation.
pub(crate) struct ProposalWaiter {
    pub deadline: Instant,
    pub forwarding: Forwarding,
    pub done: OutcomeCallback,
    /// Whether an earlier proposal of the operation had an unknown outcome.
    maybe_applied: bool,
}

impl ProposalWaiter {
    /// Passes the result of the latest proposal of `request` to the caller.
    fn complete(self, request: &Request, result: Result<Outcome>) {
        if self.maybe_applied {
            (self.done)(request.result_of_retry(result));
        } else {
            (self.done)(result);
        }
    }
}

/// Operations dequeued together, in order.
pub(crate) struct OperationBatch {
    pub requests: Vec<Request>,
    /// Deadline and callback of each operation; `None` once the callback has run.
    waiters: Vec<Option<ProposalWaiter>>,
    created: Instant,
}

impl OperationBatch {
    /// Creates a batch of one operation without a callback.
    pub fn single(request: Request) -> OperationBatch {
        OperationBatch { requests: vec![request], waiters: vec![None], created: now() }
    }

    /// Completes each operation with its result.
    pub fn complete(self, results: impl IntoIterator<Item = Result<Outcome>>) {
        let mut results = results.into_iter();
        for (request, waiter) in self.requests.iter().zip(self.waiters) {
            let result = results.next();
            if let Some(waiter) = waiter {
                waiter.complete(
                    request,
                    result.unwrap_or_else(|| {
                        Err(Error::new(Status::Internal, "the applied operation has no result"))
                    }),
                );
            }
        }
    }

    pub fn fail(self, error: &Error) {
        for waiter in self.waiters.into_iter().flatten() {
            (waiter.done)(Err(error.clone()));
        }
    }

    /// Fails and removes the operations for which `rejection_for` returns an error.
    pub fn reject(&mut self, rejection_for: impl Fn(&Request) -> Option<Error>) {
        let (requests, waiting) =
            (std::mem::take(&mut self.requests), std::mem::take(&mut self.waiters));
        for (request, waiting) in requests.into_iter().zip(waiting) {
            match rejection_for(&request) {
                None => {
                    self.requests.push(request);
                    self.waiters.push(waiting);
                }
                Some(error) => {
                    if let Some(waiting) = waiting {
                        waiting.complete(&request, Err(error));
                    }
                }
            }
        }
    }

    /// Returns, for each operation, whether its caller allows early acknowledgement.
    pub fn early(&self) -> Vec<bool> {
        let early = |w: &ProposalWaiter| w.forwarding == Forwarding::EarlyRelease;
        self.waiters.iter().map(|w| w.as_ref().is_some_and(early)).collect()
    }

    /// Returns the number of session renewals, which precede the other operations.
    fn renewal_count(&self) -> usize {
        self.requests.partition_point(|request| request.op == Op::RenewSession)
    }

    fn drop_forwarded(&mut self) {
        let (requests, waiters) =
            (std::mem::take(&mut self.requests), std::mem::take(&mut self.waiters));
        let stays = |waiter: &Option<ProposalWaiter>| {
            waiter.as_ref().is_none_or(|w| w.forwarding != Forwarding::Dropped)
        };
        (self.requests, self.waiters) =
            requests.into_iter().zip(waiters).filter(|(_, waiter)| stays(waiter)).unzip();
    }

    /// Fails the operations whose deadline has passed, and returns their number.
    fn fail_expired(&mut self, now: Instant, error: &Error) -> u64 {
        let mut failed = 0;
        for waiter in &mut self.waiters {
            if waiter.as_ref().is_some_and(|w| w.deadline <= now)
                && let Some(waiter) = waiter.take()
            {
                (waiter.done)(Err(error.clone()));
                failed += 1;
            }
        }
        failed
    }

    fn deadline(&self) -> Option<Instant> {
        self.waiters.iter().flatten().map(|w| w.deadline).min()
    }

    #[cfg(test)]
    fn is_complete(&self) -> bool {
        self.waiters.iter().all(Option::is_none)
    }
}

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

#[derive(Default)]
struct ProposalQueueState {
    queued: VecDeque<QueuedProposal>,
    bytes: usize,
    in_flight: BTreeMap<u64, OperationBatch>,
    last_batch_id: u64,
    /// End of the retry backoff. Nothing is dequeued before this time.
    backoff_end: Option<Instant>,
    closed: Option<Error>,
    submitted: u64,
    failed: u64,
}

impl ProposalQueueState {
    /// Renewals do not count, or a steady flow of them could keep all other operations waiting.
    fn is_saturated(&self) -> bool {
        let other_operations =
            |batch: &OperationBatch| batch.requests.len() - batch.renewal_count();
        self.in_flight.values().map(other_operations).sum::<usize>() >= BATCH_OPS
    }

    fn has_renewals(&self) -> bool {
        self.queued.front().is_some_and(|first| first.request.op == Op::RenewSession)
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
    pub fn submit(
        &self,
        request: Request,
        timeout: Duration,
        forwarding: Forwarding,
        done: OutcomeCallback,
    ) {
        let bytes = match request.admit() {
            Ok(bytes) => bytes,
            Err(error) => return done(Err(error)),
        };
        let bounds = self.bounds.for_op(&request.op);
        let mut inner = self.lock();
        let rejection = if let Some(error) = &inner.closed {
            error.clone()
        } else if inner.queued.len() >= bounds.ops {
            Error::new(
                Status::Limit,
                format!("the proposal queue is full: the limit is {} operations", bounds.ops),
            )
        } else if inner.bytes + bytes > bounds.bytes {
            Error::new(
                Status::Limit,
                format!(
                    "the proposal queue is full: {} of {} bytes are in use",
                    inner.bytes, bounds.bytes
                ),
            )
        } else {
            // Wake the proposer if the queue was empty. Also wake it if the queue holds only
            // renewals, because the proposer may be sleeping to batch them.
            let first = inner.queued.back().is_none_or(|last| last.request.op == Op::RenewSession);
            let is_first_renewal = request.op == Op::RenewSession && !inner.has_renewals();
            inner.submitted += 1;
            inner.bytes += bytes;
            // Renewals go first: a backlog of other work must not make leases expire.
            let position = match request.op {
                Op::RenewSession => inner.queued.partition_point(|p| p.request.op == request.op),
                _ => inner.queued.len(),
            };
            let deadline = now() + timeout;
            let waiter = ProposalWaiter { deadline, forwarding, done, maybe_applied: false };
            inner.queued.insert(position, QueuedProposal { request, bytes, waiter });
            drop(inner);
            if first || is_first_renewal {
                self.wakeup.notify_one();
            }
            return;
        };
        inner.failed += 1;
        drop(inner);
        done(Err(rejection));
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
        let session =
            |p: &QueuedProposal| (p.request.op == Op::RenewSession).then_some(p.request.session);
        let fits = (1..BATCH_OPS).contains(&inner.queued.len());
        fits.then(|| inner.queued.iter().rev().map(session).collect())?
    }

    /// Returns when the next batch may start; `None` if an in-flight batch must finish first.
    ///
    /// Normally `depth` batches are in flight, and operations accumulate meanwhile. On a slow disk
    /// or a high-latency link, the accumulated operations could wait for the duration of a whole
    /// commit. So further batches follow at short intervals, as long as fewer than `BATCH_OPS`
    /// operations are in flight in total. Renewals follow regardless.
    pub fn next_batch_at(&self, depth: usize) -> Option<Instant> {
        let inner = self.lock();
        if inner.in_flight.len() < depth {
            return Some(now());
        }
        if inner.queued.is_empty() || (inner.is_saturated() && !inner.has_renewals()) {
            return None;
        }
        let (oldest, newest) = (inner.in_flight.values().next()?, inner.in_flight.values().last()?);
        Some(newest.created + BATCH_INTERVAL.max((newest.created - oldest.created) / 16))
    }

    /// Returns the numbers of queued and of in-flight operations.
    pub fn counts(&self) -> (usize, usize) {
        let inner = self.lock();
        (inner.queued.len(), inner.in_flight.values().map(|b| b.requests.len()).sum())
    }

    pub fn proposal_counts(&self) -> ProposalCounts {
        let (queued, in_flight) = self.counts();
        let inner = self.lock();
        let pending = (queued + in_flight) as u64;
        ProposalCounts { submitted: inner.submitted, failed: inner.failed, pending }
    }

    /// Dequeues as many operations as fit into one entry.
    pub fn take(&self) -> Option<OperationBatch> {
        let mut inner = self.lock();
        // On a saturated queue, only renewals have the right to another batch.
        let only_renewals = inner.has_renewals() && inner.is_saturated();
        let (mut batch, mut bytes) =
            (OperationBatch { requests: Vec::new(), waiters: Vec::new(), created: now() }, 0);
        while let Some(next) = inner.queued.front() {
            let full = batch.requests.len() >= BATCH_OPS || bytes + next.bytes > BATCH_BYTES;
            if (full && !batch.requests.is_empty()) || (only_renewals && !inner.has_renewals()) {
                break;
            }
            if let Some(next) = inner.queued.pop_front() {
                inner.bytes -= next.bytes;
                bytes += next.bytes;
                batch.requests.push(next.request);
                batch.waiters.push(Some(next.waiter));
            }
        }
        debug_assert!(
            !inner.queued.is_empty() || inner.bytes == 0,
            "the queue is empty, but its byte count is not 0"
        );
        (!batch.requests.is_empty()).then_some(batch)
    }

    /// Like [`ProposalQueue::take`], but drops operations that another member forwarded, and
    /// separates the renewals from the rest. The leader answers a batch as a whole, and only its
    /// renewals skip the leader's backlog. Either batch may be empty.
    pub fn take_to_forward(&self) -> Option<[OperationBatch; 2]> {
        let mut batch = self.take()?;
        batch.drop_forwarded();
        let count = batch.renewal_count();
        let others = OperationBatch {
            requests: batch.requests.split_off(count),
            waiters: batch.waiters.split_off(count),
            created: batch.created,
        };
        Some([batch, others])
    }

    /// Registers a batch as in flight. Returns its ID for [`ProposalQueue::take_in_flight`].
    pub fn track_in_flight(&self, batch: OperationBatch) -> u64 {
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

    /// Requeues a batch at the front, in order. `maybe_applied` means that the outcome of the batch
    /// is unknown. In that case, operations that are not idempotent fail instead of being requeued.
    pub fn requeue(&self, batch: OperationBatch, maybe_applied: bool) {
        let mut lost = Vec::new();
        let mut inner = self.lock();
        inner.backoff_end = Some(now() + RETRY_BACKOFF);
        let closed = inner.closed.clone();
        debug_assert!(
            batch.requests.len() == batch.waiters.len(),
            "each request has one waiter slot"
        );
        let pairs: Vec<_> = batch.requests.into_iter().zip(batch.waiters).collect();
        for (request, waiter) in pairs.into_iter().rev() {
            let Some(mut waiter) = waiter else { continue };
            waiter.maybe_applied |= maybe_applied;
            if closed.is_some() || (maybe_applied && !request.is_idempotent()) {
                lost.push(waiter.done);
                continue;
            }
            let bytes = request.encoded_len();
            inner.bytes += bytes;
            inner.queued.push_front(QueuedProposal { request, bytes, waiter });
        }
        // Renewals stay ahead of all other work, as `submit` assumes. The sort is stable.
        inner.queued.make_contiguous().sort_by_key(|p| p.request.op != Op::RenewSession);
        inner.failed += lost.len() as u64;
        drop(inner);
        let error = closed.unwrap_or_else(|| unavailable("outcome unknown: the leader changed"));
        for done in lost.into_iter().rev() {
            done(Err(error.clone()));
        }
    }

    /// Fails every operation whose deadline has passed. Returns the next deadline.
    pub fn expire_overdue(&self) -> Option<Instant> {
        let now = now();
        let mut expired = Vec::new();
        let mut inner = self.lock();
        let mut nearest: Option<Instant> = None;
        let mut track_deadline = |at: Instant| nearest = Some(nearest.map_or(at, |n| n.min(at)));
        if inner.queued.iter().any(|p| p.waiter.deadline <= now) {
            let (timed_out, kept) = std::mem::take(&mut inner.queued)
                .into_iter()
                .partition::<Vec<_>, _>(|p| p.waiter.deadline <= now);
            inner.queued = kept.into();
            inner.bytes -= timed_out.iter().map(|p| p.bytes).sum::<usize>();
            expired = timed_out;
        }
        inner.queued.iter().for_each(|p| track_deadline(p.waiter.deadline));
        let overdue: Vec<u64> = inner
            .in_flight
            .iter()
            .filter(|(_, b)| b.deadline().is_some_and(|d| d <= now))
            .map(|(n, _)| *n)
            .collect();
        // Take overdue batches out temporarily, so that their callbacks run without the lock.
        let mut overdue_batches: Vec<(u64, OperationBatch)> = overdue
            .into_iter()
            .filter_map(|n| inner.in_flight.remove(&n).map(|b| (n, b)))
            .collect();
        inner.in_flight.values().filter_map(OperationBatch::deadline).for_each(&mut track_deadline);
        drop(inner);
        let unsent = unavailable(
            "timed out waiting for a quorum, or behind queued operations; the operation was not \
             applied",
        );
        let error = unavailable("outcome unknown: timed out waiting for a quorum");
        let mut failed = expired.len() as u64;
        for QueuedProposal { waiter, .. } in expired {
            (waiter.done)(Err(if waiter.maybe_applied { &error } else { &unsent }.clone()));
        }
        for (_, batch) in &mut overdue_batches {
            failed += batch.fail_expired(now, &error);
        }
        let mut inner = self.lock();
        inner.failed += failed;
        let closed = inner.closed.clone();
        for (batch_id, batch) in overdue_batches {
            if let Some(error) = &closed {
                batch.fail(error);
                continue;
            }
            batch.deadline().into_iter().for_each(&mut track_deadline);
            // The batch stays in flight until its proposal finishes, even if all its operations
            // have timed out.
            inner.in_flight.insert(batch_id, batch);
        }
        nearest
    }

    /// Closes the queue. All pending and future operations fail with `error`.
    pub fn close(&self, error: &Error) {
        let mut inner = self.lock();
        inner.closed.get_or_insert_with(|| error.clone());
        let (queued, in_flight) =
            (std::mem::take(&mut inner.queued), std::mem::take(&mut inner.in_flight));
        inner.bytes = 0;
        drop(inner);
        for batch in in_flight.into_values() {
            batch.fail(error);
        }
        for pending in queued {
            (pending.waiter.done)(Err(error.clone()));
        }
        self.wakeup.notify_one();
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::ledger::Op;
    use std::sync::mpsc::{Receiver, channel};

    fn request(seq: u64, op: Op) -> Request {
        Request { session: crate::base::SessionId(1), seq, op }
    }

    fn submit(
        queue: &ProposalQueue,
        request: Request,
        timeout_ms: u64,
    ) -> Receiver<Result<Outcome>> {
        let (tx, rx) = channel();
        queue.submit(
            request,
            Duration::from_millis(timeout_ms),
            Forwarding::Plain,
            Box::new(move |r| tx.send(r).unwrap()),
        );
        rx
    }

    #[test]
    fn full_queue_rejects_operations() {
        let queue = ProposalQueue::new(QueueBounds { ops: 2, bytes: 1 << 20 });
        let _waiting = [
            submit(&queue, request(1, Op::Tick), 9_000),
            submit(&queue, request(2, Op::Tick), 9_000),
        ];
        assert_eq!(
            submit(&queue, request(3, Op::Tick), 9_000).recv().unwrap().unwrap_err().status(),
            Status::Limit
        );
    }

    #[test]
    fn renewals_have_headroom_in_a_full_queue() {
        let queue = ProposalQueue::new(QueueBounds { ops: 4, bytes: 1 << 20 });
        let _waiting: Vec<_> =
            (0..4).map(|seq| submit(&queue, request(seq, Op::Tick), 9_000)).collect();
        let rejected = |op| submit(&queue, request(9, op), 9_000).try_recv().is_ok();
        assert!(rejected(Op::Tick));
        assert!(!rejected(Op::ReleaseAll));
        assert!(rejected(Op::ReleaseAll));
        assert!(!rejected(Op::RenewSession));
        assert!(rejected(Op::RenewSession), "the headroom is bounded too");
    }

    #[test]
    fn unknown_outcome_is_retried_only_if_idempotent() {
        let queue = ProposalQueue::new(QueueBounds::default());
        let once = submit(&queue, request(0, Op::ReleaseAll), 9_000);
        let twice = submit(&queue, request(7, Op::ReleaseAll), 9_000);
        queue.requeue(queue.take().unwrap(), true);
        assert_eq!(once.recv().unwrap().unwrap_err().status(), Status::Unavailable);
        let again = queue.take().unwrap();
        assert_eq!(again.requests.len(), 1);
        again.complete([Ok(Outcome::Ticked)]);
        assert_eq!(twice.recv().unwrap().unwrap(), Outcome::Ticked);
    }

    #[test]
    fn renewals_overtake_a_backlog() {
        let queue = ProposalQueue::new(QueueBounds::default());
        let ops = [Op::Tick, Op::RenewSession, Op::Tick, Op::RenewSession];
        let _waiting: Vec<_> =
            (1..).zip(ops).map(|(seq, op)| submit(&queue, request(seq, op), 9_000)).collect();
        let order: Vec<_> = queue.take().unwrap().requests.iter().map(|r| r.seq).collect();
        assert_eq!(order, [2, 4, 1, 3]);
    }

    #[test]
    fn renewal_neither_waits_for_a_backlog_nor_shares_its_response() {
        let queue = ProposalQueue::new(QueueBounds::default());
        let _backlog: Vec<_> = (0..3 * BATCH_OPS as u64)
            .map(|seq| submit(&queue, request(seq, Op::Tick), 9_000))
            .collect();
        let _first = submit(&queue, request(0, Op::RenewSession), 9_000);
        let forwarded = queue.take_to_forward().unwrap().map(|batch| batch.requests.len());
        assert_eq!(forwarded, [1, BATCH_OPS - 1]);
        queue.track_in_flight(queue.take().unwrap());
        assert_eq!(queue.next_batch_at(1), None);
        let _second = submit(&queue, request(0, Op::RenewSession), 9_000);
        assert!(queue.next_batch_at(1).is_some());
        assert_eq!(queue.take().unwrap().requests.len(), 1);
    }

    #[test]
    fn requeued_batch_does_not_overtake_renewals() {
        let queue = ProposalQueue::new(QueueBounds::default());
        let _requeued = submit(&queue, request(1, Op::Tick), 9_000);
        let batch = queue.take().unwrap();
        let _renewal = submit(&queue, request(2, Op::RenewSession), 9_000);
        queue.requeue(batch, false);
        let order: Vec<_> = queue.take().unwrap().requests.iter().map(|r| r.seq).collect();
        assert_eq!(order, [2, 1]);
    }

    #[test]
    fn requeue_preserves_order() {
        let queue = ProposalQueue::new(QueueBounds::default());
        let _waiting: Vec<_> =
            (1..=3).map(|seq| submit(&queue, request(seq, Op::Tick), 9_000)).collect();
        queue.requeue(queue.take().unwrap(), false);
        assert_eq!(
            queue.take().unwrap().requests.iter().map(|r| r.seq).collect::<Vec<_>>(),
            [1, 2, 3]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn queued_and_in_flight_operations_time_out() {
        let queue = ProposalQueue::new(QueueBounds::default());
        let in_flight = submit(&queue, request(1, Op::Tick), 100);
        let batch_id = queue.track_in_flight(queue.take().unwrap());
        let waiting = submit(&queue, request(2, Op::Tick), 50);
        tokio::time::advance(Duration::from_millis(60)).await;
        assert_eq!(queue.expire_overdue().unwrap(), Instant::now() + Duration::from_millis(40));
        assert_eq!(waiting.try_recv().unwrap().unwrap_err().status(), Status::Unavailable);
        assert!(in_flight.try_recv().is_err());
        tokio::time::advance(Duration::from_millis(60)).await;
        assert_eq!(queue.expire_overdue(), None);
        assert_eq!(in_flight.try_recv().unwrap().unwrap_err().status(), Status::Unavailable);
        assert!(queue.take_in_flight(batch_id).unwrap().is_complete());
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_after_an_uncertain_proposal_reports_an_unknown_outcome() {
        let queue = ProposalQueue::new(QueueBounds::default());
        let uncertain = submit(&queue, request(1, Op::ReleaseAll), 50);
        queue.requeue(queue.take().unwrap(), true);
        let rejected = submit(&queue, request(2, Op::ReleaseAll), 50);
        // The second proposal certainly failed, but the outcome of the first is still unknown.
        queue.requeue(queue.take().unwrap(), false);
        tokio::time::advance(Duration::from_millis(60)).await;
        queue.expire_overdue();
        for (result, expected) in [(uncertain, "outcome unknown"), (rejected, "was not applied")] {
            let error = result.try_recv().unwrap().unwrap_err();
            assert!(error.message().contains(expected), "{error}");
        }
    }

    #[test]
    fn closed_queue_fails_all_operations() {
        let queue = ProposalQueue::new(QueueBounds::default());
        let in_flight = submit(&queue, request(1, Op::Tick), 9_000);
        queue.track_in_flight(queue.take().unwrap());
        let waiting = submit(&queue, request(2, Op::Tick), 9_000);
        queue.close(&Status::Closed.into());
        for rx in [in_flight, waiting, submit(&queue, request(3, Op::Tick), 9_000)] {
            assert_eq!(rx.recv().unwrap().unwrap_err().status(), Status::Closed);
        }
    }
}
