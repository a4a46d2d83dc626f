//! The proposal queue on its own.

use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use tokio::time::{Instant, advance};

use crate::base::{Result, SessionId, Status};
use crate::consensus::proposals::batch::{Authority, Forwarding, OperationBatch, Submitter};
use crate::consensus::proposals::queue::{ProposalQueue, QueueBounds};
use crate::ledger::{Op, Outcome, Request};

const CHEAP: Op = Op::Tick;
/// Unlike the others, this operation is idempotent only with a sequence number.
const COSTLY: Op = Op::CloseSession;
const RENEWAL: Op = Op::RenewSession;
const LONG: Duration = Duration::from_secs(9);

fn estimate(request: &Request) -> Duration {
    Duration::from_micros(if request.op == COSTLY { 15_000 } else { 1 })
}

fn from(client: &str, timeout: Duration) -> Submitter {
    Submitter {
        client: client.into(),
        authority: Authority::Member,
        timeout,
        forwarding: Forwarding::Plain,
        reservation: None,
    }
}

fn request(seq: u64, op: Op) -> Request {
    Request { session: SessionId(1), seq, op }
}

fn seqs(batch: &OperationBatch) -> Vec<u64> {
    batch.requests.iter().map(|request| request.seq).collect()
}

struct Queue(ProposalQueue);

impl Queue {
    fn new() -> Queue {
        Queue(ProposalQueue::new(QueueBounds::default()))
    }

    fn with_room_for(ops: usize) -> Queue {
        Queue(ProposalQueue::new(QueueBounds { ops, bytes: 1 << 20 }))
    }

    fn submit(&self, client: &str, seq: u64, op: Op) -> Receiver<Result<Outcome>> {
        self.submit_from(&from(client, LONG), seq, op)
    }

    fn submit_from(&self, from: &Submitter, seq: u64, op: Op) -> Receiver<Result<Outcome>> {
        let (sender, receiver) = channel();
        self.0.submit(from, request(seq, op), Box::new(move |result| drop(sender.send(result))));
        receiver
    }

    fn flood(&self, client: &str, count: usize, op: Op) {
        (0..count).for_each(|_| drop(self.submit(client, 0, op.clone())));
    }

    fn is_rejected(&self, client: &str, op: Op) -> bool {
        let result = self.submit(client, 0, op).try_recv();
        result.is_ok_and(|result| result.unwrap_err().status() == Status::Limit)
    }

    fn submit_ordered(&self, client: &str, seq: u64) -> bool {
        let (from, request) = (from(client, LONG), request(seq, CHEAP));
        self.0.submit_ordered(&from, &request, &estimate, false, Box::new(drop))
    }

    fn take(&self) -> OperationBatch {
        self.0.take(&estimate, Duration::ZERO).unwrap()
    }

    /// Takes the next entry, and leaves it in flight. Returns its sequence numbers.
    fn propose(&self) -> Option<Vec<u64>> {
        let batch = self.0.take(&estimate, Duration::ZERO)?;
        let seqs = seqs(&batch);
        self.0.track_in_flight(batch);
        Some(seqs)
    }

    fn forward(&self) -> Vec<Vec<u64>> {
        let (batches, _) = self.0.take_to_forward(&estimate);
        let seqs = batches.iter().map(seqs).collect();
        batches.into_iter().for_each(|batch| _ = self.0.track_in_flight(batch));
        seqs
    }
}

#[test]
fn full_queue_has_bounded_headroom_for_releases_and_renewals() {
    let queue = Queue::with_room_for(4);
    queue.flood("a", 4, CHEAP);
    assert!(queue.is_rejected("a", CHEAP));
    assert!(!queue.is_rejected("a", Op::CloseSession));
    assert!(queue.is_rejected("a", Op::CloseSession));
    assert!(!queue.is_rejected("a", RENEWAL));
    assert!(queue.is_rejected("a", RENEWAL));
}

#[test]
fn client_that_fills_the_queue_does_not_shut_out_another() {
    let queue = Queue::with_room_for(640);
    queue.flood("a", 640, CHEAP);
    assert!(queue.is_rejected("a", CHEAP));
    assert!(!queue.is_rejected("b", CHEAP));
    queue.flood("b", 9, CHEAP);
    assert!(queue.is_rejected("b", CHEAP));
}

#[test]
fn renewals_go_first_and_other_operations_keep_their_order() {
    let queue = Queue::new();
    for (seq, op) in (1..).zip([CHEAP, RENEWAL, COSTLY, RENEWAL, CHEAP]) {
        queue.submit("a", seq, op);
    }
    assert_eq!([(); 3].map(|()| seqs(&queue.take())), [vec![2, 4, 1], vec![3], vec![5]]);
}

#[test]
fn no_backlog_delays_another_client() {
    for backlog in [CHEAP, COSTLY, RENEWAL] {
        for op in [CHEAP, COSTLY, RENEWAL] {
            let queue = Queue::new();
            queue.flood("a", 20_000, backlog.clone());
            drop(queue.take());
            queue.submit("b", 7, op.clone());
            let entries = (1..).find(|_| seqs(&queue.take()).contains(&7)).unwrap();
            let limit = if op == RENEWAL { 1 } else { 3 };
            assert!(entries <= limit, "{op:?} waited for {entries} entries of {backlog:?}");
        }
    }
}

#[test]
fn cost_in_flight_is_bounded_for_each_kind() {
    let queue = Queue::new();
    queue.flood("a", 100, COSTLY);
    assert_eq!(std::iter::from_fn(|| queue.propose()).flatten().count(), 2);
    queue.flood("b", 20_000, CHEAP);
    let cheap = std::iter::from_fn(|| queue.propose()).flatten().count();
    assert!((1_024..=4_096).contains(&cheap), "{cheap}");
    queue.submit("b", 7, RENEWAL);
    assert_eq!(queue.propose(), Some(vec![7]));
}

#[tokio::test(start_paused = true)]
async fn costly_operations_pause_after_a_long_entry() {
    let queue = Queue::new();
    queue.submit("a", 1, COSTLY);
    queue.0.record_applied(&queue.take(), Duration::from_millis(15));
    queue.submit("a", 2, COSTLY);
    queue.submit("b", 3, CHEAP);
    assert_eq!(seqs(&queue.take()), [3]);
    assert_eq!(queue.propose(), None);
    assert_eq!(queue.0.pause_end(), Some(Instant::now() + Duration::from_millis(15)));
    advance(Duration::from_millis(15)).await;
    assert_eq!(seqs(&queue.take()), [2]);
}

#[test]
fn nothing_overtakes_an_ordered_release() {
    let queue = Queue::new();
    queue.submit("b", 1, CHEAP);
    (2..5).for_each(|seq| drop(queue.submit("a", seq, CHEAP)));
    assert!(queue.submit_ordered("a", 5));
    queue.submit("b", 6, CHEAP);
    assert_eq!(seqs(&queue.take()), [2, 3, 4, 5, 1, 6]);
}

#[test]
fn release_takes_no_costly_work_ahead_and_overtakes_no_waiting_client() {
    let queue = Queue::new();
    queue.flood("a", 3, COSTLY);
    assert!(!queue.submit_ordered("a", 1));
    drop(queue.take());
    assert!(!queue.submit_ordered("b", 2));
    while queue.0.take(&estimate, Duration::ZERO).is_some() {}
    assert!(queue.submit_ordered("b", 3));
}

#[tokio::test(start_paused = true)]
async fn follower_forwards_each_client_and_its_renewals_separately() {
    let queue = Queue::new();
    queue.flood("a", 20_000, CHEAP);
    for _ in 0..100 {
        queue.forward();
        advance(Duration::from_millis(50)).await;
    }
    let (queued, _) = queue.0.counts();
    assert!(queued > 15_000, "a client's operations in flight are bounded");
    queue.submit("a", 1, RENEWAL);
    queue.submit("b", 2, RENEWAL);
    queue.submit("b", 3, CHEAP);
    queue.submit("c", 4, CHEAP);
    assert_eq!(queue.forward(), [[1], [2], [3], [4]]);
}

#[test]
fn requeued_batches_return_to_their_positions() {
    let queue = Queue::new();
    let batches = [1, 2].map(|seq| {
        queue.submit("a", seq, CHEAP);
        queue.take()
    });
    assert!(queue.submit_ordered("a", 3));
    queue.submit("a", 4, RENEWAL);
    batches.into_iter().for_each(|batch| queue.0.requeue(batch, false));
    assert_eq!(seqs(&queue.take()), [4, 1, 2, 3]);
}

#[test]
fn unknown_outcome_is_retried_only_if_idempotent() {
    let queue = Queue::new();
    let [once, twice] = [0, 7].map(|seq| queue.submit("a", seq, COSTLY));
    [queue.take(), queue.take()].into_iter().for_each(|batch| queue.0.requeue(batch, true));
    assert_eq!(once.recv().unwrap().unwrap_err().status(), Status::Unavailable);
    queue.take().complete([Ok(Outcome::Closed)]);
    assert_eq!(twice.recv().unwrap().unwrap(), Outcome::Closed);
}

/// Otherwise a client could exceed its quota by asking for short timeouts.
#[tokio::test(start_paused = true)]
async fn operation_that_times_out_in_flight_keeps_its_reservation() {
    let (queue, reservation) = (Queue::new(), std::sync::Arc::new(()));
    let from = Submitter { reservation: Some(reservation.clone()), ..from("a", LONG) };
    let result = queue.submit_from(&from, 1, CHEAP);
    drop(from);
    let batch_id = queue.0.track_in_flight(queue.0.take(&estimate, Duration::ZERO).unwrap());
    advance(LONG).await;
    queue.0.expire_overdue();
    assert_eq!(result.try_recv().unwrap().unwrap_err().status(), Status::Unavailable);
    assert_eq!(std::sync::Arc::strong_count(&reservation), 2);
    drop(queue.0.take_in_flight(batch_id));
    assert_eq!(std::sync::Arc::strong_count(&reservation), 1);
}

#[tokio::test(start_paused = true)]
async fn queued_and_in_flight_operations_time_out() {
    let (queue, ms) = (Queue::new(), Duration::from_millis);
    let in_flight = queue.submit_from(&from("a", ms(100)), 1, CHEAP);
    queue.propose();
    let patient = queue.submit("a", 2, CHEAP);
    let waiting = queue.submit_from(&from("a", ms(50)), 3, CHEAP);
    advance(ms(60)).await;
    assert_eq!(queue.0.expire_overdue(), Some(Instant::now() + ms(40)));
    assert_eq!(waiting.try_recv().unwrap().unwrap_err().status(), Status::Unavailable);
    assert!(in_flight.try_recv().is_err());
    advance(ms(60)).await;
    assert_eq!(queue.0.expire_overdue(), Some(Instant::now() + LONG - ms(120)));
    assert_eq!(in_flight.try_recv().unwrap().unwrap_err().status(), Status::Unavailable);
    assert!(patient.try_recv().is_err());
}

#[tokio::test(start_paused = true)]
async fn timeout_after_an_uncertain_proposal_reports_an_unknown_outcome() {
    let queue = Queue::new();
    let uncertain = queue.submit("a", 1, CHEAP);
    queue.0.requeue(queue.take(), true);
    let rejected = queue.submit("a", 2, CHEAP);
    // The second proposal certainly failed, but the outcome of the first is still unknown.
    queue.0.requeue(queue.take(), false);
    advance(LONG).await;
    queue.0.expire_overdue();
    for (result, expected) in [(uncertain, "outcome unknown"), (rejected, "was not applied")] {
        let error = result.try_recv().unwrap().unwrap_err();
        assert!(error.message().contains(expected), "{error}");
    }
}

#[test]
fn closed_queue_fails_all_operations() {
    let queue = Queue::new();
    let in_flight = queue.submit("a", 1, CHEAP);
    let ordered = queue.submit("a", 2, COSTLY);
    queue.propose();
    let waiting = [queue.submit("a", 3, CHEAP), queue.submit("a", 4, RENEWAL)];
    queue.0.close(&Status::Closed.into());
    for result in [in_flight, ordered, queue.submit("a", 5, CHEAP)].into_iter().chain(waiting) {
        assert_eq!(result.try_recv().unwrap().unwrap_err().status(), Status::Closed);
    }
}
