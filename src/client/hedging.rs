//! Hedged requests (Dean and Barroso, "The Tail at Scale", 2013).
//!
//! An unresponsive member may be partitioned, or may just have a slow disk. After a delay, the
//! client therefore sends the request to the next member as well, but keeps waiting for the first.
//! The first *conclusive* response wins. A response is conclusive if it does not require a retry.
//! Attempts share the request's deadline and have no timeout of their own. The caller must hedge
//! only requests that are safe to retry.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, sleep_until};

use super::dispatch::{ConnectError, RETRY_DELAY, RequestDispatcher, now, unavailable};
use super::targets::TargetId;
use super::wire::{ClientRequest, ClientResponse, decode_response};
use crate::base::{Error, Result, Status};
use crate::net::{Call, Connection};

/// An event that the caller of [`HedgedCall::next`] must handle.
pub(super) enum Progress<T> {
    /// A connection is ready for another attempt. See [`HedgedCall::send`].
    Connected(Connection),
    /// An attempt has finished. `T` is the tag that the caller passed to `send` for that attempt.
    Finished(T, Connection, Result<ClientResponse>),
    /// The deadline has passed.
    Deadline,
}

enum Step<T> {
    Connected(std::result::Result<(TargetId, Connection), ConnectError>),
    Finished {
        tag: T,
        target: TargetId,
        connection: Connection,
        sent_at: Instant,
        response: Result<ClientResponse>,
    },
}

/// The concurrent attempts of one request. `T` tags an attempt.
pub(super) struct HedgedCall<T> {
    dispatcher: Arc<RequestDispatcher>,
    steps: FuturesUnordered<BoxFuture<'static, Step<T>>>,
    /// IDs of the connections that have an attempt in flight.
    busy: Vec<u64>,
    /// The member address to which the latest attempt was sent.
    target: Option<TargetId>,
    /// When to start the next attempt. `None` while waiting for a connection.
    next_attempt: Option<Instant>,
    /// How long to wait for the next member. Doubles with each member, because a request that is
    /// slow everywhere indicates a slow cluster.
    hedge_delay: Duration,
    /// Whether a member was skipped in this round because its connection was not open yet.
    has_skipped_member: bool,
    last_error: Option<Error>,
}

impl<T: Send + 'static> HedgedCall<T> {
    pub fn new(dispatcher: Arc<RequestDispatcher>, hedge_delay: Duration) -> HedgedCall<T> {
        let mut call = HedgedCall::without_attempts(dispatcher, hedge_delay);
        call.connect();
        call
    }

    /// Continues a request whose first attempt has been sent to `target` already.
    pub fn resume(
        dispatcher: Arc<RequestDispatcher>,
        tag: T,
        target: TargetId,
        call: Call,
        response: Option<Result<ClientResponse>>,
    ) -> HedgedCall<T> {
        let (connection, sent_at) = (call.connection().clone(), call.sent_at());
        let hedge_delay = dispatcher.latency().hedge_delay();
        let mut hedged = HedgedCall::without_attempts(dispatcher, hedge_delay);
        hedged.target = Some(target);
        hedged.busy.push(connection.id());
        hedged.hedge_after(sent_at);
        let attempt = async move {
            let response = match response {
                Some(response) => response,
                None => call.response().await.and_then(|bytes| decode_response(&bytes)),
            };
            Step::Finished { tag, target, connection, sent_at, response }
        };
        hedged.steps.push(attempt.boxed());
        hedged
    }

    fn without_attempts(
        dispatcher: Arc<RequestDispatcher>,
        hedge_delay: Duration,
    ) -> HedgedCall<T> {
        HedgedCall {
            dispatcher,
            steps: FuturesUnordered::new(),
            busy: Vec::new(),
            target: None,
            next_attempt: None,
            hedge_delay,
            has_skipped_member: false,
            last_error: None,
        }
    }

    fn connect(&mut self) {
        let dispatcher = self.dispatcher.clone();
        if let Some(previous) = self.target.take() {
            dispatcher.targets().fail_over(previous);
        }
        self.next_attempt = None;
        self.steps.push(async move { Step::Connected(dispatcher.connection().await) }.boxed());
    }

    fn retry_soon(&mut self) {
        self.next_attempt = Some(now() + self.dispatcher.jitter(RETRY_DELAY));
    }

    fn hedge_after(&mut self, start: Instant) {
        self.next_attempt = Some(start + self.hedge_delay);
        self.hedge_delay = (self.hedge_delay * 2).min(self.dispatcher.latency().longest_wait());
    }

    /// Sends a request over the connection that [`Progress::Connected`] has just returned.
    pub fn send(
        &mut self,
        tag: T,
        connection: Connection,
        request: ClientRequest,
        deadline: Instant,
    ) {
        let (dispatcher, Some(target)) = (self.dispatcher.clone(), self.target) else { return };
        let sent_at = now();
        let timeout = deadline.saturating_duration_since(sent_at).max(Duration::from_millis(1));
        self.busy.push(connection.id());
        let attempt = async move {
            let response = dispatcher.send(&connection, &request, timeout).await;
            Step::Finished { tag, target, connection, sent_at, response }
        };
        self.steps.push(attempt.boxed());
    }

    /// Records the error of an inconclusive attempt, for use in the timeout message.
    pub fn record_error(&mut self, error: Error) {
        self.last_error = Some(error);
    }

    /// Builds the timeout error, with `outcome` appended to its message. If the members refuse this
    /// client, returns that error instead.
    pub fn timeout_error(&self, outcome: &str) -> Error {
        if let Some(error) = self.dispatcher.targets().error()
            && error.status() == Status::Refused
        {
            return error;
        }
        let is_unreachable = self.dispatcher.targets().error().is_some();
        // The last error is that of any one member, so it does not explain the timeout.
        let mut cause = if is_unreachable || self.busy.is_empty() && self.last_error.is_none() {
            "no member is reachable".to_owned()
        } else {
            "the cluster is slow or has no quorum".to_owned()
        };
        if let Some(error) = &self.last_error {
            cause += &format!("; last error: {}", error.message());
        }
        let timeout_ms = self.dispatcher.timeout.as_millis();
        unavailable(format!(
            "the request to the cluster timed out (request_timeout_ms = {timeout_ms}: \
             {cause}){outcome}"
        ))
    }

    /// Drives the attempts until the caller must act. If the caller wants to retry after
    /// [`Progress::Finished`], it calls this method again.
    pub async fn next(&mut self, deadline: Instant) -> Progress<T> {
        loop {
            let wake = self.next_attempt.map_or(deadline, |at| at.min(deadline));
            let step = tokio::select! {
                biased;
                Some(step) = self.steps.next() => step,
                () = sleep_until(wake) => {
                    if now() >= deadline {
                        return Progress::Deadline;
                    }
                    self.connect();
                    continue;
                }
            };
            match step {
                Step::Connected(Err(ConnectError { target, cause })) => {
                    self.target = target;
                    self.retry_soon();
                    self.has_skipped_member |= cause.is_none();
                    self.last_error = cause.or(self.last_error.take());
                }
                Step::Connected(Ok((target, connection))) => {
                    self.target = Some(target);
                    let has_skipped_member = std::mem::take(&mut self.has_skipped_member);
                    // Do not duplicate an attempt that is still in flight on this connection.
                    if !self.busy.contains(&connection.id()) {
                        self.hedge_after(now());
                        return Progress::Connected(connection);
                    }
                    if has_skipped_member {
                        // On a long link, a handshake outlasts a round over all members.
                        self.retry_soon();
                    } else {
                        self.hedge_after(now());
                    }
                }
                Step::Finished { tag, target, connection, sent_at, response } => {
                    self.busy.retain(|id| *id != connection.id());
                    if self.target == Some(target) {
                        self.retry_soon();
                    }
                    if !response.as_ref().is_err_and(|e| e.status() == Status::Unavailable) {
                        self.dispatcher.latency().record(sent_at.elapsed());
                    }
                    return Progress::Finished(tag, connection, response);
                }
            }
        }
    }
}
