//! The short path of an operation. Waking a thread costs more than anything else in a request, so
//! this path involves as few threads as possible.
//!
//! - A batch's *first attempt* on a healthy connection is only a record, without a task or a timer
//!   of its own. If the link is idle, the submitting thread sends it.
//! - A thread that would sleep until the response arrives takes a *loan* of the connection's input:
//!   it waits for the socket, in place of the link's thread, and reads the response itself.
//! - If a response only says that locks were granted, busy, released or not held, the thread that
//!   has read it completes the batch. After any other response, or if the response is overdue, the
//!   attempt is handed to a task on the link's thread. That task retries and hedges; see
//!   [`super::dispatch`]. Events are also handled only on the link's thread.
//!
//! # No request waits for another thread's loan
//!
//! The host may have given a borrower a low priority. So a thread takes a loan only for a request
//! that it has sent itself, while no other is in flight, and the next request recalls the loan. A
//! borrower runs no callback of the host, and signal handlers run only while it holds nothing that
//! cannot be recalled. If the system stops it while it has the connection's driver, the next
//! request is hedged to another member, as on any silent connection.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, MutexGuard};
use std::thread::{self, ThreadId};
use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout_at};

use super::dispatch::{OperationQueue, PendingOperation, RequestDispatcher, now};
use super::hedging::HedgedCall;
use super::targets::TargetId;
use super::wire::{self, CALL, ClientRequest, ClientResponse};
use crate::base::Result;
use crate::base::process::BlockedSignals;
use crate::base::response_reader::ResponseReader;
use crate::base::sync::lock;
use crate::ledger::Outcome;
use crate::net::{Call, CallOptions, Connection, ConnectionClass, InputWatch};

/// When a first attempt is handed to a task. This is shorter than any hedge delay.
const OVERDUE_AFTER: Duration = Duration::from_millis(100);
/// The longest loan. Beyond it a wake-up costs nothing in comparison, and the borrower must attend
/// to its own timeout and to interruptions.
const LOAN_MAX: Duration = Duration::from_millis(10);

struct FirstAttempt {
    batch: Vec<PendingOperation>,
    slot: Option<OwnedSemaphorePermit>,
    target: TargetId,
    call: Call,
    overdue_at: Instant,
    sender: ThreadId,
}

/// The first attempts that have not been answered, oldest first.
#[derive(Default)]
pub(super) struct FirstAttempts {
    attempts: VecDeque<FirstAttempt>,
    /// When the link's thread next looks for overdue attempts. The timer outlives the attempt that
    /// has set it, so that a busy caller rarely wakes that thread.
    timer: Option<Instant>,
    /// The input that a thread has borrowed.
    loan: Option<Arc<dyn InputWatch>>,
}

impl FirstAttempts {
    /// Gives the input back to the link's thread, and wakes the borrower.
    pub fn recall_loan(&self) {
        if let Some(input) = &self.loan {
            input.restore();
            input.interrupt();
        }
    }
}

/// Returns whether any thread may complete the batch with this response. These outcomes leave
/// nothing to retry, and neither open a session nor start a wait.
fn is_plain(batch: &[PendingOperation], response: &ClientResponse) -> bool {
    use Outcome::{Granted, Held, NotHolder, Released};
    let is_plain =
        |result: &_| matches!(result, Ok(Granted { .. } | Held(_) | Released | NotHolder { .. }));
    response.results.len() == batch.len() && response.results.iter().all(is_plain)
}

impl RequestDispatcher {
    /// Sends a batch. The queue stays locked until the request has its place on the connection, so
    /// that operations are sent in the order of their sequence numbers.
    pub fn start_batch(
        self: &Arc<RequestDispatcher>,
        mut queue: MutexGuard<'_, OperationQueue>,
        mut batch: Vec<PendingOperation>,
        slot: Option<OwnedSemaphorePermit>,
    ) {
        let Some(deadline) = batch.iter().map(|pending| pending.deadline).min() else { return };
        queue.in_flight += batch.len();
        queue.first_attempts.recall_loan();
        let Some((target, call)) = self.queue_call(&batch) else {
            drop(queue);
            let dispatcher = self.clone();
            return self.spawn(async move {
                dispatcher.send_batch(batch).await;
                drop(slot);
            });
        };
        batch.iter_mut().for_each(|pending| pending.attempts += 1);
        let (sent, connection) = (&mut queue.first_attempts, call.connection().clone());
        let overdue_at = deadline.min(call.sent_at() + OVERDUE_AFTER);
        if sent.timer.is_none_or(|at| overdue_at < at) {
            sent.timer = Some(overdue_at);
            self.timer_changed.notify_one();
        }
        let sender = thread::current().id();
        sent.attempts.push_back(FirstAttempt { batch, slot, target, call, overdue_at, sender });
        drop(queue);
        connection.flush();
    }

    /// Queues the request for a batch, if the current member is ready for it.
    fn queue_call(&self, batch: &[PendingOperation]) -> Option<(TargetId, Call)> {
        let (target, peer) = self.targets().current(self.net.get()?);
        let connection = peer.healthy_connection(ConnectionClass::Client)?;
        let level = connection.remote().hello.level();
        if self.ready.load(SeqCst) != connection.id()
            || batch.iter().any(|pending| pending.request.op.feature_level() > level)
        {
            return None;
        }
        let deadline = batch.iter().map(|pending| pending.deadline).max()?;
        let timeout = deadline.checked_duration_since(now())?;
        let ops = batch.iter().map(|pending| pending.request.clone()).collect();
        let request = ClientRequest::Run { ops, timeout_ms: timeout.as_millis() as u64 };
        let body = wire::encode_request(&request).ok()?;
        Some((target, connection.queue_call(CallOptions::new(CALL, timeout), &body).ok()?))
    }

    /// Completes or hands over the attempts that have ended.
    pub fn collect_responses(self: &Arc<RequestDispatcher>) {
        loop {
            let mut queue = self.queue();
            let sent = &mut queue.first_attempts;
            let mut attempts = sent.attempts.iter_mut().enumerate();
            let ended = attempts.find_map(|(at, attempt)| Some((at, attempt.call.try_response()?)));
            let Some((at, response)) = ended else { return };
            let Some(attempt) = sent.attempts.remove(at) else { return };
            // The borrower may be waiting for this very response.
            sent.recall_loan();
            match response.and_then(|bytes| wire::decode_response(&bytes)) {
                Ok(response) if is_plain(&attempt.batch, &response) => {
                    queue.in_flight -= attempt.batch.len();
                    drop(queue);
                    self.complete(attempt, response);
                }
                response => {
                    drop(queue);
                    self.hand_over(attempt, Some(response));
                }
            }
        }
    }

    fn complete(self: &Arc<RequestDispatcher>, attempt: FirstAttempt, response: ClientResponse) {
        let FirstAttempt { batch, slot, call, .. } = attempt;
        drop(slot);
        self.latency().record(call.sent_at().elapsed());
        self.prefer_leader(response.leader, call.connection());
        for (pending, result) in batch.into_iter().zip(response.results) {
            pending.complete(result.map_err(Into::into));
        }
    }

    fn hand_over(
        self: &Arc<RequestDispatcher>,
        attempt: FirstAttempt,
        response: Option<Result<ClientResponse>>,
    ) {
        let (FirstAttempt { batch, slot, target, call, .. }, dispatcher) = (attempt, self.clone());
        self.spawn(async move {
            let positions = (0..batch.len()).collect();
            let call = HedgedCall::resume(dispatcher.clone(), positions, target, call, response);
            dispatcher.finish_batch(batch, call).await;
            drop(slot);
        });
    }

    /// Hands over the attempts that become overdue. Runs until the link closes.
    pub async fn hand_over_overdue(self: Arc<RequestDispatcher>) {
        loop {
            let timer = self.queue().first_attempts.timer;
            let Some(timer) = timer else {
                self.timer_changed.notified().await;
                continue;
            };
            if timeout_at(timer, self.timer_changed.notified()).await.is_ok() {
                continue;
            }
            let mut queue = self.queue();
            let (sent, now) = (&mut queue.first_attempts, now());
            let overdue: VecDeque<FirstAttempt>;
            (overdue, sent.attempts) = sent.attempts.drain(..).partition(|a| a.overdue_at <= now);
            sent.timer = sent.attempts.iter().map(|attempt| attempt.overdue_at).min();
            if !overdue.is_empty() {
                sent.recall_loan();
            }
            drop(queue);
            overdue.into_iter().for_each(|attempt| self.hand_over(attempt, None));
        }
    }

    /// Starts a loan of the input on which a response is due, if that is allowed.
    pub fn lend_input(&self) -> Option<Loan<'_>> {
        let mut queue = self.queue();
        let is_alone = queue.in_flight == 1 && queue.waiting.is_empty();
        let sent = &mut queue.first_attempts;
        let attempt = sent.attempts.back().filter(|_| is_alone && sent.loan.is_none())?;
        if attempt.sender != thread::current().id() {
            return None;
        }
        let connection = attempt.call.connection().clone();
        let input = sent.loan.insert(connection.input_watch()?).clone();
        Some(Loan { dispatcher: self, connection, input })
    }
}

/// Returns the input to the link's thread when it is dropped.
pub(super) struct Loan<'a> {
    dispatcher: &'a RequestDispatcher,
    connection: Connection,
    pub input: Arc<dyn InputWatch>,
}

impl Drop for Loan<'_> {
    fn drop(&mut self) {
        self.input.restore();
        self.dispatcher.queue().first_attempts.loan = None;
    }
}

impl ResponseReader for Arc<RequestDispatcher> {
    fn read(&self, is_waiting: &mut dyn FnMut() -> bool) {
        // Once the loan has started, a result that another thread delivers ends the wait.
        let Some(loan) = self.lend_input().filter(|_| is_waiting()) else { return };
        loan.input.divert();
        if loan.input.wait(LOAN_MAX) {
            let _blocked = BlockedSignals::new();
            loan.connection.receive_responses();
            drop(loan);
            let _completing = lock(&self.completing);
            self.collect_responses();
        }
    }

    fn interrupt(&self) {
        self.queue().first_attempts.recall_loan();
    }
}
