//! Requests for inherited locks: locks that a session holds because it has taken over another
//! session.
//!
//! The session already holds such a lock, so its own request for the lock would wait for ever.
//! The lock is therefore handed over to that request under a new token. No other waiter can get
//! the lock in between.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc;
use std::time::Duration;

use super::Session;
use super::acquire::AcquireRequest;
use crate::base::{Error, Key, Result, Status, Token};
use crate::ledger::{Op, Outcome};
use crate::node::convert::granted;
use crate::node::delivery::in_callback;
use crate::node::options::LockOptions;

/// Longest wait for an inherited lock, for a request that does not wait for other sessions.
const OWN: Duration = Duration::from_secs(3);

impl Session {
    /// Returns the token of the grant that blocks a request, if this session has inherited that
    /// grant.
    #[inline]
    pub(super) fn inherited_token(&self, outcome: &Outcome) -> Option<Token> {
        match outcome {
            Outcome::Held(o) if o.session == self.id() && self.state.inherits(o.token) => {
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
                Status::Held,
                "the lock came with the session that was taken over: see inherited()",
            ));
        }
        let (tell, told) = mpsc::sync_channel(1);
        let done = Box::new(move |result| _ = tell.send(result));
        let request = self.ask(vec![key.clone()], options, Some(OWN), done)?;
        self.receive_token(request, &key, &told)
    }

    /// Sends a request for locks, some of which the session may have inherited. A first request
    /// that does not wait shows whether an inherited grant is in the way.
    pub(super) fn send_as_heir(
        &self,
        keys: Vec<Key>,
        wait_ms: Option<u64>,
        mut asked: AcquireRequest,
    ) {
        asked.req = self.state.next_req.fetch_add(1, SeqCst);
        let request =
            self.acquire_request(asked.session, &asked.options, asked.op(keys.clone(), None));
        let this = self.clone();
        let seen = move |outcome: Result<Outcome>| {
            let own = outcome.as_ref().ok().and_then(|o| this.inherited_token(o));
            let waits = own.is_some() || wait_ms.is_some();
            if !matches!(outcome, Ok(Outcome::Held(_))) || !waits {
                return this.answered(asked, outcome.and_then(granted));
            }
            let (session, number) = (asked.session, asked.number);
            if this.asked_keys(number).1 {
                return this.end(asked, Err(Status::Cancelled.into()));
            }
            match (own, &keys[..]) {
                (Some(token), [key]) => {
                    let key = key.clone();
                    asked.req = number;
                    this.send(keys, wait_ms.or(Some(OWN.as_millis() as u64)), asked);
                    this.hand_to_itself(session, key, token, number);
                }
                (Some(token), _) => {
                    // The outcome does not say which of the keys has this token. For the others
                    // the release has no effect.
                    for key in &keys {
                        this.state.release_lost(key.clone(), token);
                    }
                    this.send_as_heir(keys, wait_ms, asked);
                }
                (None, _) => {
                    asked.req = number;
                    this.send(keys, wait_ms, asked);
                }
            }
        };
        self.context.engine.submit(&request, Box::new(seen));
    }

    /// Hands an inherited lock to this session's own request, which waits for it or is about to.
    fn hand_to_itself(&self, session: crate::base::SessionId, key: Key, token: Token, number: u64) {
        let op = Op::HandOver { key: key.clone(), token, to: self.name().to_owned() };
        let this = self.clone();
        let done = move |outcome: Result<Outcome>| match outcome {
            // The hand-over has overtaken the request: try again.
            Ok(Outcome::NoSuccessor) if !this.asked_keys(number).1 => {
                this.hand_to_itself(session, key, token, number)
            }
            // Only an exclusive lock can be handed over.
            Ok(Outcome::Refused(_)) => this.state.release_lost(key, token),
            _ => {}
        };
        self.context.engine.submit_op(session, op, Box::new(done));
    }
}
