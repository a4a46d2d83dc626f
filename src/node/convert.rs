//! Converts lock options to ledger types, and ledger outcomes to results.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use super::options::{LockTerms, Renew};
use super::wake::Deadline;
use crate::base::interrupt::{is_interrupted, slice};
use crate::base::sync::{Condvar, lock};
use crate::base::{Error, Key, Result, Status, Token};
use crate::ledger::{self, Outcome, Spec, WaitAbortReason};

pub(super) fn parse_keys(keys: &[&[u8]]) -> Result<Vec<Key>> {
    if keys.is_empty() {
        return Err(Error::invalid("keys", "must not be empty"));
    }
    ledger::check_count("keys", keys.len(), ledger::KEYS_MAX)?;
    keys.iter().map(|k| Key::for_host(k)).collect()
}

#[inline]
pub(super) fn renewal_mode(renew: Renew) -> ledger::RenewalMode {
    match renew {
        Renew::Auto => ledger::RenewalMode::Session,
        Renew::Manual => ledger::RenewalMode::Manual,
        Renew::UntilConfirmed => ledger::RenewalMode::Gate,
    }
}

#[inline]
pub(super) fn lock_spec(terms: &LockTerms<'_>) -> Spec {
    Spec {
        mode: terms.mode,
        ttl_ms: terms.ttl_ms as u32,
        renew: renewal_mode(terms.renew),
        lock_delay_ms: terms.lock_delay_ms as u32,
        // Fast path: `to_vec` costs function calls even for an empty slice.
        metadata: if terms.metadata.is_empty() { Vec::new() } else { terms.metadata.to_vec() },
    }
}

#[inline]
pub(super) fn granted_token(outcome: Outcome) -> Result<Token> {
    match outcome {
        Outcome::Granted { token, .. } => Ok(token),
        Outcome::Held(o) if o.token.0 == 0 && o.delay_ms > 0 => Err(Status::LockDelay.into()),
        Outcome::Held(o) => Err(Error::from(Status::Busy).with_token(o.token.0)),
        Outcome::WaitEnded(WaitAbortReason::Timeout) => Err(Status::Timeout.into()),
        Outcome::WaitEnded(WaitAbortReason::Cancelled) => Err(Status::Cancelled.into()),
        Outcome::WaitEnded(WaitAbortReason::SessionExpired) => {
            Err(Error::new(Status::Expired, "the session expired while waiting for the lock"))
        }
        Outcome::WaitEnded(WaitAbortReason::SessionClosed) => {
            Err(Error::new(Status::Closed, "the session was closed while waiting for the lock"))
        }
        other => Err(unexpected(other)),
    }
}

pub(super) fn not_holder(current: Token) -> Error {
    Error::from(Status::NotHolder).with_token(current.0)
}

pub(crate) fn unexpected(outcome: Outcome) -> Error {
    match outcome {
        Outcome::Rejected(rejection) => rejection.into(),
        other => Error::new(Status::Internal, format!("unexpected ledger response: {other:?}")),
    }
}

/// One-shot slot that passes a result to a blocked caller.
#[derive(Default)]
pub(super) struct TokenSlot {
    result: Mutex<Option<Result<Token>>>,
    filled: Condvar,
    /// A notification is a system call, and the caller has often read its response itself.
    has_waiter: AtomicBool,
}

impl TokenSlot {
    pub(super) fn set(&self, result: Result<Token>) {
        *lock(&self.result) = Some(result);
        if self.has_waiter.load(SeqCst) {
            self.filled.notify_one();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        lock(&self.result).is_none()
    }

    /// Waits for the result. Returns `None` on timeout or interruption.
    pub(super) fn wait(&self, timeout: Option<Duration>) -> Option<Result<Token>> {
        self.has_waiter.store(true, SeqCst);
        let deadline = Deadline::after(timeout.unwrap_or(Duration::MAX));
        loop {
            let remaining = deadline.remaining();
            let is_empty = |r: &mut Option<Result<Token>>| r.is_none();
            let result = self.filled.wait_while(&self.result, slice(remaining), is_empty).take();
            if result.is_some() || remaining.is_zero() || is_interrupted() {
                return result;
            }
        }
    }
}
