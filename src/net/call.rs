//! The dialler's side of a request.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::{Instant, timeout};

use super::connection::{Connection, ConnectionSide, ConnectionState, OutstandingCall};
use super::frame::Method;
use super::now;
use crate::base::codec::EnvelopeKind;
use crate::base::{Error, Result, Status};

/// Per-request options.
#[derive(Clone, Copy, Debug)]
pub struct CallOptions {
    /// Method to call.
    pub method: Method,
    /// Maximum time to wait for the response.
    pub timeout: Duration,
    /// Maximum response size, in bytes. `None` uses the connection class's payload cap.
    pub response_cap: Option<usize>,
}

impl CallOptions {
    /// Creates options that use the connection class's payload cap.
    pub fn new(method: Method, timeout: Duration) -> CallOptions {
        CallOptions { method, timeout, response_cap: None }
    }
}

/// A request that has been queued. Dropping it cancels the request on both sides.
pub struct Call {
    connection: Connection,
    id: u64,
    sent_at: Instant,
    timeout: Duration,
    response: oneshot::Receiver<Result<Bytes>>,
}

impl Connection {
    fn next_request_id(&self, state: &mut ConnectionState) -> Result<u64> {
        if self.0.side == ConnectionSide::Acceptor {
            return Err(Error::new(
                Status::Misuse,
                "cannot send a request on an accepted connection",
            ));
        }
        if state.outstanding.len() >= self.0.limits.in_flight {
            return Err(Error::new(
                Status::Unavailable,
                format!(
                    "the limit of {} in-flight requests to {} has been reached",
                    self.0.limits.in_flight, self.0.remote.hello.party
                ),
            ));
        }
        Ok(state.last_id + 1)
    }

    /// Sends a request and waits for the response. Dropping the future cancels the request on both
    /// sides.
    ///
    /// # Errors
    /// - The error returned by the peer.
    /// - [`Status::Unavailable`] on timeout, or if a local limit is reached.
    /// - [`Status::Limit`] if `body` is too large.
    /// - [`Status::Misuse`] if called on the accepting side.
    /// - The close reason, if the connection is closed.
    pub async fn call(&self, options: CallOptions, body: &[u8]) -> Result<Bytes> {
        let call = self.queue_call(options, body)?;
        self.0.state().wake_driver();
        call.response().await
    }

    /// Queues a request. The caller must then call [`Connection::flush`].
    ///
    /// # Errors
    /// Those of [`Connection::call`] that are known before the request is sent.
    pub fn queue_call(&self, options: CallOptions, body: &[u8]) -> Result<Call> {
        let mut state = self.0.state();
        let id = self.next_request_id(&mut state)?;
        self.0.queue(&mut state, EnvelopeKind::NetRequest, id, options.method, body)?;
        state.last_id = id;
        let (sender, response) = oneshot::channel();
        let cap = options.response_cap.unwrap_or(self.0.class.payload_cap());
        state
            .outstanding
            .insert(id, OutstandingCall { cap, chunks: BytesMut::new(), response: sender });
        Ok(Call {
            connection: self.clone(),
            id,
            sent_at: now(),
            timeout: options.timeout,
            response,
        })
    }
}

impl Call {
    /// Returns the connection that carries the request.
    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Returns when the request was queued.
    pub fn sent_at(&self) -> Instant {
        self.sent_at
    }

    fn close_reason(&self) -> Error {
        self.connection.0.state().close_reason.clone().unwrap_or_else(|| Status::Closed.into())
    }

    /// Takes the response if it has arrived, or the close reason if it never will.
    pub fn try_response(&mut self) -> Option<Result<Bytes>> {
        match self.response.try_recv() {
            Ok(response) => Some(response),
            Err(TryRecvError::Closed) => Some(Err(self.close_reason())),
            Err(TryRecvError::Empty) => None,
        }
    }

    /// Waits for the response.
    ///
    /// # Errors
    /// See [`Connection::call`].
    pub async fn response(mut self) -> Result<Bytes> {
        let (core, sent_at) = (&self.connection.0, self.sent_at);
        let first_wait = if core.breaker.is_some() { self.timeout / 2 } else { self.timeout };
        let first_rest = first_wait.saturating_sub(sent_at.elapsed());
        let mut result = timeout(first_rest, &mut self.response).await;
        if result.is_err() && core.breaker.is_some() {
            // A peer that is merely slow still replies to the ping, which keeps the breaker closed.
            self.connection.ping();
            result = timeout(self.timeout - first_wait, &mut self.response).await;
        }
        match result {
            Ok(Ok(response)) => response,
            Ok(Err(_)) => Err(self.close_reason()),
            Err(_) => {
                core.breaker.iter().for_each(|breaker| breaker.record_timeout(sent_at));
                let (party, timeout_ms) = (&core.remote.hello.party, self.timeout.as_millis());
                let message = format!("no response from {party} within {timeout_ms} ms");
                Err(Error::new(Status::Unavailable, message))
            }
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let mut state = self.connection.0.state();
        if state.outstanding.remove(&self.id).is_some() {
            self.connection.0.send_control(&mut state, EnvelopeKind::NetCancel, self.id, &[]);
        }
    }
}
