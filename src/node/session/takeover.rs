//! Session takeover, and the acquisition of inherited locks.
//!
//! Without takeover, a restarted process must wait for its predecessor's session to expire. In a
//! takeover, the new process instead presents the old session's secret (see `node::stores`). In one
//! operation, the ledger then terminates the old session, opens a new one and optionally transfers
//! the locks to the new session. The transferred locks are called *inherited* locks.
//!
//! The old process may still be running, so transferred locks get new, higher fencing tokens. Gate
//! leases normally remain unavailable for one TTL, because the old gates may still be open. This
//! wait is skipped if the old process is known to have exited and did not share a gate with other
//! processes.
//!
//! The host can collect inherited locks with `Session::inherited`, or simply request them again.
//! Such a request would wait forever behind the session's own grant. For an exclusive lock, this
//! module therefore queues the request, and then hands the lock over to that request under a new
//! token. No other waiter can acquire the lock in between. If the inherited lock is not exclusive,
//! or the request has several keys, this module instead releases the inherited lock. The request
//! then competes with the other waiters.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc;
use std::time::Duration;

use super::Session;
use super::acquire::AcquireRequest;
use crate::base::{Error, Key, Result, Status, Token};
use crate::ledger::{Op, Outcome, Request};
use crate::node::convert::granted_token;
use crate::node::delivery::in_callback;
use crate::node::options::LockOptions;

/// Timeout for acquiring an inherited lock in a non-waiting request, such as `try_acquire`. Even
/// such a request must be queued briefly, so that the lock can be handed over to it.
const INHERITED_LOCK_TIMEOUT: Duration = Duration::from_secs(3);

impl Session {
    /// Returns the token of the grant that blocked a request, if this session inherited that grant.
    #[inline]
    pub(super) fn inherited_token(&self, outcome: &Outcome) -> Option<Token> {
        match outcome {
            Outcome::Held(o) if o.session == self.id() && self.state.is_inherited(o.token) => {
                Some(o.token)
            }
            _ => None,
        }
    }

    /// Acquires a lock that this session has inherited. Blocks for a few seconds at most.
    #[cold]
    pub(super) fn acquire_inherited(&self, key: Key, options: &LockOptions) -> Result<Token> {
        if in_callback() && self.context.engine.needs_quorum() {
            return Err(Error::new(
                Status::Busy,
                "cannot acquire an inherited lock inside a callback; collect it with inherited()",
            ));
        }
        let (sender, receiver) = mpsc::sync_channel(1);
        let done = Box::new(move |result| _ = sender.send(result));
        let request =
            self.request_locks(vec![key.clone()], options, Some(INHERITED_LOCK_TIMEOUT), done)?;
        self.receive_token(request, &key, &receiver)
    }

    /// Sends a request that may include inherited locks. The first attempt does not wait, so a
    /// blocked attempt returns the current holder at once. That holder shows whether an inherited
    /// grant blocks the request.
    pub(super) fn send_with_inherited_locks(
        &self,
        keys: Vec<Key>,
        wait_ms: Option<u64>,
        mut acquire: AcquireRequest,
    ) {
        acquire.open = self.state.begin_request(self.state.next_request_id.fetch_add(1, SeqCst));
        let request =
            Request { session: acquire.session, seq: 0, op: acquire.op(keys.clone(), None) };
        let (this, requester) = (self.clone(), acquire.requester);
        let on_probe = move |outcome: Result<Outcome>| {
            let inherited = outcome.as_ref().ok().and_then(|o| this.inherited_token(o));
            let must_wait = inherited.is_some() || wait_ms.is_some();
            if !matches!(outcome, Ok(Outcome::Held(_))) || !must_wait {
                return this.handle_response(acquire, outcome.and_then(granted_token));
            }
            let (session, caller_id) = (acquire.session, acquire.caller_id);
            if this.pending_keys(caller_id).1 {
                return this.complete(acquire, Err(Status::Cancelled.into()));
            }
            match (inherited, &keys[..]) {
                (Some(token), [key]) => {
                    let key = key.clone();
                    acquire.open = this.state.begin_request(caller_id);
                    this.send(
                        keys,
                        wait_ms.or(Some(INHERITED_LOCK_TIMEOUT.as_millis() as u64)),
                        acquire,
                    );
                    this.transfer_to_self(session, key, token, caller_id);
                }
                (Some(token), _) => {
                    // The outcome does not say which key the token belongs to, so release every key
                    // with this token. For the other keys, the release has no effect.
                    for key in &keys {
                        this.state.release_lost(key.clone(), token);
                    }
                    this.send_with_inherited_locks(keys, wait_ms, acquire);
                }
                (None, _) => {
                    acquire.open = this.state.begin_request(caller_id);
                    this.send(keys, wait_ms, acquire);
                }
            }
        };
        self.state.submit_for(requester, request, Box::new(on_probe));
    }

    /// Transfers an inherited lock to this session's own request, which is queued or in flight.
    fn transfer_to_self(
        &self,
        session: crate::base::SessionId,
        key: Key,
        token: Token,
        caller_id: u64,
    ) {
        let op = Op::HandOver { key: key.clone(), token, to: self.name().to_owned() };
        let this = self.clone();
        let done = move |outcome: Result<Outcome>| match outcome {
            // The transfer reached the ledger before the lock request was queued, so retry.
            Ok(Outcome::NoSuccessor) if !this.pending_keys(caller_id).1 => {
                this.transfer_to_self(session, key, token, caller_id)
            }
            // Only exclusive locks can be transferred. Release the lock to unblock the request.
            Ok(Outcome::Rejected(_)) => this.state.release_lost(key, token),
            // The release is retried, and has no effect if the transfer has succeeded.
            Err(_) => this.state.release_lost(key, token),
            Ok(_) => {}
        };
        self.context.engine.submit_op(session, op, Box::new(done));
    }
}
