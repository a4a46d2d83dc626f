//! Waits for locks that outlast outages.
//!
//! A request to the ledger fails after the request timeout, and a place in a lock's queue ends with
//! its session. A [`LockWait`] hides both from the caller: it makes one *attempt* after another,
//! until the lock is granted, an error is permanent, or the caller's timeout expires.
//!
//! [`Status::Timeout`] means that the lock was busy, so only the ledger can justify that result.
//! The ledger ends the attempt itself, but does so late if its clock has stalled. From the deadline
//! on, the wait therefore also reads the lock. Without any response, the wait fails with
//! [`Status::Unavailable`].

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use super::Session;
use super::acquire::{AcquireCallback, AcquireId};
use super::timeout_error::{describe_locks, timeout_error_for};
use super::window::Requester;
use crate::base::completion::exactly_once;
use crate::base::sync::lock;
use crate::base::{Error, Key, Moment, Result, SessionId, Status, Token};
use crate::ledger::{LockMode, LockView, Query, QueryResult};
use crate::node::options::LockOptions;

/// Delay between two attempts, and between two reads of the lock.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Minimum time after the deadline in which a response is still expected. On a fast network, a time
/// derived from the latency alone would not cover thread scheduling delays.
const RESPONSE_WAIT_MIN: Duration = Duration::from_secs(1);
/// The keeper visits every session within this time, so only an earlier deadline has to wake it.
const VISIT_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// A session's waits, oldest first.
pub(super) type LockWaits = BTreeMap<AcquireId, LockWait>;

/// A caller's wait for one or more locks.
pub(super) struct LockWait {
    keys: Vec<Key>,
    options: LockOptions,
    started: Moment,
    timeout: Option<Duration>,
    attempt: Option<Attempt>,
    /// Time from `started` until the next attempt or read.
    next_step: Duration,
    last_error: Option<Error>,
    done: AcquireCallback,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Attempt {
    session: SessionId,
    request: AcquireId,
}

enum WaitStep {
    Sleep(Duration),
    Attempt,
    Read(Vec<Key>, LockMode),
    Fail(Error),
}

impl LockWait {
    fn elapsed(&self, now: Moment) -> Duration {
        Duration::from_nanos(self.started.elapsed_ns(now))
    }
}

impl Session {
    pub(super) fn start_wait(
        &self,
        keys: Vec<Key>,
        options: &LockOptions,
        timeout: Option<Duration>,
        done: AcquireCallback,
    ) -> Result<AcquireId> {
        let id = self.next_request_id();
        let mut waits = lock(&self.state.waits);
        // Checked under the mutex, so that a concurrent `end_waits` cannot miss this wait.
        self.check_not_closed()?;
        let wait = LockWait {
            keys,
            options: options.clone(),
            started: self.context.now(),
            timeout,
            attempt: None,
            next_step: RETRY_DELAY,
            last_error: None,
            done: exactly_once(done),
        };
        waits.insert(id, wait);
        drop(waits);
        self.start_attempt(id);
        if timeout.is_some_and(|timeout| timeout < VISIT_INTERVAL_MAX) {
            self.state.wake_keeper();
        }
        Ok(id)
    }

    /// Sends a request for the wait's locks, unless the current ledger session already has one.
    fn start_attempt(&self, id: AcquireId) {
        let mut waits = lock(&self.state.waits);
        let Some(wait) = waits.get_mut(&id) else { return };
        let attempt = Attempt { session: self.id(), request: self.next_request_id() };
        if attempt.session.0 == 0 {
            // The keeper is woken when the session opens.
            wait.next_step = Duration::ZERO;
            drop(waits);
            return self.state.wake_keeper();
        }
        if wait.attempt.is_some_and(|current| current.session == attempt.session) {
            return;
        }
        let superseded = wait.attempt.replace(attempt);
        wait.next_step = Duration::ZERO;
        let elapsed = wait.elapsed(self.context.now());
        let remaining = wait.timeout.map(|timeout| timeout.saturating_sub(elapsed));
        let (keys, options) = (wait.keys.clone(), wait.options.clone());
        drop(waits);
        if let Some(superseded) = superseded {
            self.cancel(superseded.request);
        }
        let (this, granted) = (self.clone(), keys.clone());
        let done = Box::new(move |result| this.finish_attempt(id, attempt, &granted, result));
        match self.start_request(attempt.request, keys, &options, Requester::Host, remaining, done)
        {
            // The wait ended before there was a request to cancel.
            Ok(_) if !lock(&self.state.waits).contains_key(&id) => _ = self.cancel(attempt.request),
            Ok(_) => {}
            Err(error) => self.finish_attempt(id, attempt, &[], Err(error)),
        }
    }

    fn finish_attempt(&self, id: AcquireId, attempt: Attempt, keys: &[Key], result: Result<Token>) {
        let mut waits = lock(&self.state.waits);
        let Some(wait) = waits.get_mut(&id).filter(|wait| wait.attempt == Some(attempt)) else {
            drop(waits);
            if let Ok(first) = result {
                for (key, token) in keys.iter().zip(first.0..) {
                    self.release_later(key.as_bytes(), Token(token));
                }
            }
            return;
        };
        if let Err(error) = &result
            && matches!(error.status(), Status::Unavailable | Status::Expired)
        {
            wait.attempt = None;
            let delay = self.context.with_rng(|rng| rng.jitter(RETRY_DELAY));
            wait.next_step = wait.elapsed(self.context.now()) + delay;
            wait.last_error = Some(error.clone());
            drop(waits);
            if error.status() == Status::Expired {
                // The response to a renewal makes the keeper replace the ledger session.
                return self.state.renew_soon();
            }
            return self.state.wake_keeper();
        }
        let Some(wait) = waits.remove(&id) else { return };
        drop(waits);
        match result {
            // An attempt after the deadline does not join the queue.
            Err(error) if matches!(error.status(), Status::Busy | Status::LockDelay) => {
                (wait.done)(Err(self.timeout_error(keys, false)));
            }
            result => (wait.done)(result),
        }
    }

    /// Fails a wait and cancels its attempt. Returns false if the wait has already ended.
    pub(super) fn end_wait(&self, id: AcquireId, error: Error) -> bool {
        let Some(wait) = lock(&self.state.waits).remove(&id) else { return false };
        if let Some(attempt) = wait.attempt {
            self.cancel(attempt.request);
        }
        (wait.done)(Err(error));
        true
    }

    /// Fails the wait, if any, that made the attempt `request`, because a retry would fail too.
    pub(super) fn end_wait_of(&self, request: AcquireId, error: &Error) {
        let made_it = |wait: &LockWait| wait.attempt.is_some_and(|made| made.request == request);
        let id = lock(&self.state.waits).iter().find(|(_, wait)| made_it(wait)).map(|(id, _)| *id);
        if let Some(id) = id {
            self.end_wait(id, error.clone());
        }
    }

    /// Fails all waits if the session or its node can no longer be used.
    pub(in crate::node) fn end_waits(&self) {
        let Err(error) = self.check_not_closed() else { return };
        let waits = std::mem::take(&mut *lock(&self.state.waits));
        for wait in waits.into_values() {
            (wait.done)(Err(error.clone()));
        }
    }

    /// Retries and times out the session's waits. Returns the time until the next call is due.
    pub(super) fn advance_waits(&self, now: Moment) -> Duration {
        let ids: Vec<AcquireId> = lock(&self.state.waits).keys().copied().collect();
        let mut next = Duration::MAX;
        for id in ids {
            let step = lock(&self.state.waits).get_mut(&id).map(|wait| self.next_step(wait, now));
            let mut delay = RETRY_DELAY;
            match step {
                None => {}
                Some(WaitStep::Sleep(time)) => delay = time,
                Some(WaitStep::Attempt) => self.start_attempt(id),
                Some(WaitStep::Read(keys, mode)) => self.end_wait_if_busy(id, keys, mode),
                Some(WaitStep::Fail(error)) => _ = self.end_wait(id, error),
            }
            next = next.min(delay);
        }
        next
    }

    fn next_step(&self, wait: &mut LockWait, now: Moment) -> WaitStep {
        if let Some(rejection) = self.state.rejection() {
            return WaitStep::Fail(rejection);
        }
        let (session, elapsed) = (self.id(), wait.elapsed(now));
        let limit = match wait.timeout {
            Some(timeout) => timeout,
            None if self.state.has_opened.load(SeqCst) => Duration::MAX,
            // The node has never reached its cluster, so its settings may be wrong.
            None => self.request_timeout(),
        };
        let remaining = limit.saturating_sub(elapsed);
        if remaining.is_zero() {
            let is_hopeless = wait.timeout.is_none() || self.context.engine.link_error().is_some();
            if is_hopeless || elapsed - limit >= self.response_wait() {
                return WaitStep::Fail(self.outage_error(wait));
            }
        }
        if session.0 == 0 || elapsed < wait.next_step {
            return WaitStep::Sleep(RETRY_DELAY);
        }
        if wait.attempt.is_none_or(|attempt| attempt.session != session) {
            return WaitStep::Attempt;
        }
        if !remaining.is_zero() {
            return WaitStep::Sleep(remaining);
        }
        // The earlier reads may be unanswered, so the interval doubles.
        wait.next_step = elapsed + RETRY_DELAY.max(elapsed - limit);
        WaitStep::Read(wait.keys.clone(), wait.options.mode)
    }

    /// Returns how long a response may take before the cluster counts as unavailable. Without this
    /// allowance, a timeout below the round-trip time would fail even for a free lock.
    pub(super) fn response_wait(&self) -> Duration {
        (self.state.latency() * 4).max(RESPONSE_WAIT_MIN).min(self.request_timeout())
    }

    fn end_wait_if_busy(&self, id: AcquireId, keys: Vec<Key>, mode: LockMode) {
        for key in keys {
            let this = self.clone();
            let done = move |result: Result<QueryResult>| {
                if let Ok(QueryResult::Lock(Some(view))) = result
                    && is_busy(&view, this.id(), mode)
                {
                    this.end_wait(id, timeout_error_for(&view, this.id()));
                }
            };
            self.context.engine.query_linearizable_async(Query::Lock(key), Box::new(done));
        }
    }

    fn outage_error(&self, wait: &LockWait) -> Error {
        let fallback = wait.last_error.as_ref();
        let cause = self.state.outage_error(Status::Unavailable, fallback);
        let message = format!("cannot acquire {}: {}", describe_locks(&wait.keys), cause.message());
        Error::new(cause.status(), message)
    }
}

/// Returns whether the lock is unavailable to a request of `session`. The session's own grant does
/// not count, because it may be the response to that request.
fn is_busy(lock: &LockView, session: SessionId, mode: LockMode) -> bool {
    if lock.delay_ms > 0 {
        return true;
    }
    if lock.holders.iter().any(|holder| holder.session == session) {
        return lock.waiters.iter().any(|waiter| waiter.session == session);
    }
    !lock.holders.is_empty() && (mode == LockMode::Exclusive || !lock.waiters.is_empty())
}
