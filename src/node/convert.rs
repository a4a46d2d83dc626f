//! Converts lock options to the ledger's terms, and the ledger's outcomes to results.

use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use super::options::{LockTerms, Renew};
use super::wake::Deadline;
use crate::base::interrupt::{is_interrupted, slice};
use crate::base::sync::lock;
use crate::base::{Error, Key, Result, Status, Token};
use crate::ledger::{self, Outcome, Spec, WaitEnd};

/// Checks the options, and returns whether the session's view tracks the grant in any case. A
/// grant that the caller renews need not be tracked if the ledger is in this process and can be
/// asked about it.
#[inline]
pub(super) fn tracked(terms: &LockTerms<'_>) -> Result<bool> {
    terms.check()?;
    // A lock that is held more than once has one deadline, however each acquisition is renewed.
    Ok(terms.renew == Renew::Auto || terms.reentrant)
}

pub(super) fn several(keys: &[&[u8]]) -> Result<Vec<Key>> {
    if keys.is_empty() {
        return Err(Error::invalid("keys", "none given"));
    }
    keys.iter().map(|k| Key::of_host(k)).collect()
}

#[inline]
pub(super) fn spec(terms: &LockTerms<'_>) -> Spec {
    Spec {
        mode: terms.mode,
        ttl_ms: terms.ttl_ms as u32,
        renew: match terms.renew {
            Renew::Auto => ledger::RenewalMode::Session,
            Renew::Manual => ledger::RenewalMode::Manual,
        },
        lock_delay_ms: terms.lock_delay_ms as u32,
        reentrant: terms.reentrant,
        // A copy of an empty slice takes calls, and an empty vector takes none.
        metadata: if terms.metadata.is_empty() { Vec::new() } else { terms.metadata.to_vec() },
    }
}

/// Converts the outcome of an acquisition to a result.
#[inline]
pub(super) fn granted(outcome: Outcome) -> Result<Token> {
    match outcome {
        Outcome::Granted { token, .. } => Ok(token),
        Outcome::Held(o) if o.token.0 == 0 && o.delay_ms > 0 => Err(Status::LockDelay.into()),
        Outcome::Held(o) => Err(Error::from(Status::Held).with_token(o.token.0)),
        Outcome::WaitEnded(WaitEnd::Timeout) => Err(Status::Timeout.into()),
        Outcome::WaitEnded(WaitEnd::Cancelled) => Err(Status::Cancelled.into()),
        Outcome::WaitEnded(WaitEnd::SessionExpired) => {
            Err(Error::new(Status::Expired, "the session expired while it waited"))
        }
        Outcome::WaitEnded(WaitEnd::SessionClosed) => {
            Err(Error::new(Status::Closed, "the session was closed while it waited"))
        }
        other => Err(unexpected(other)),
    }
}

pub(super) fn not_holder(current: Token) -> Error {
    Error::from(Status::NotHolder).with_token(current.0)
}

pub(super) fn unexpected(outcome: Outcome) -> Error {
    match outcome {
        Outcome::Refused(refusal) => refusal.into(),
        other => Error::new(Status::Internal, format!("an answer to another question: {other:?}")),
    }
}

/// Slot in which a blocked caller receives its result.
#[derive(Default)]
pub(super) struct TokenSlot {
    result: Mutex<Option<Result<Token>>>,
    filled: Condvar,
}

impl TokenSlot {
    pub(super) fn set(&self, result: Result<Token>) {
        *lock(&self.result) = Some(result);
        self.filled.notify_one();
    }

    /// Waits for the result; `None` if the time runs out first, or the caller is told to stop.
    pub(super) fn wait(&self, timeout: Option<Duration>) -> Option<Result<Token>> {
        // A timeout of zero means not to wait in the lock's queue; the answer still takes as long
        // as a commit.
        let timeout = timeout.filter(|t| !t.is_zero()).unwrap_or(Duration::MAX);
        let deadline = Deadline::after(timeout);
        loop {
            let left = deadline.left();
            let empty = |r: &mut Option<Result<Token>>| r.is_none();
            let waited = self.filled.wait_timeout_while(lock(&self.result), slice(left), empty);
            let result = waited.unwrap_or_else(PoisonError::into_inner).0.take();
            if result.is_some() || left.is_zero() || is_interrupted() {
                return result;
            }
        }
    }
}
