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
//!
//! An exclusive wait for one key makes its attempts only when it is its turn; see `lines`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use super::Session;
use super::acquire::{AcquireCallback, AcquireId};
use super::lines::Lines;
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

/// A session's waits.
#[derive(Default)]
pub(super) struct LockWaits {
    by_id: BTreeMap<AcquireId, LockWait>,
    lines: Lines,
    /// The waits whose turn has come. The first is being started, and an attempt that ends at once
    /// adds its successor here instead of recursing.
    starting: VecDeque<AcquireId>,
}

impl LockWaits {
    fn remove(&mut self, id: AcquireId) -> Option<LockWait> {
        let wait = self.by_id.remove(&id)?;
        wait.line().into_iter().for_each(|key| self.lines.leave(key, id));
        Some(wait)
    }
}

/// A caller's wait for one or more locks.
struct LockWait {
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
pub(super) struct Attempt {
    pub(super) session: SessionId,
    request: AcquireId,
}

enum WaitStep {
    Sleep(Duration),
    Attempt,
    Read(Vec<Key>, LockMode),
    /// Like `Read`, for a wait whose turn has not come.
    ReadForLine(Key),
    Fail(Error),
}

impl LockWait {
    /// Returns the key in whose line this wait is, if any.
    fn line(&self) -> Option<&Key> {
        let is_in_line = self.keys.len() == 1 && self.options.mode == LockMode::Exclusive;
        self.keys.first().filter(|_| is_in_line)
    }

    fn has_turn(&self, id: AcquireId, lines: &Lines, session: SessionId) -> bool {
        self.line().is_none_or(|key| lines.turn(key, session) == Some(id))
    }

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
        // The owner of a re-entrant lock must not wait behind those who wait for it.
        if options.owner != 0
            && let Some(token) = self.acquire_nested(keys[0].clone(), &options.terms())?
        {
            done(Ok(token));
            return Ok(self.next_request_id());
        }
        let mut waits = lock(&self.state.waits);
        let id = self.next_request_id();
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
        wait.line().into_iter().for_each(|key| waits.lines.join(key, id));
        waits.by_id.insert(id, wait);
        drop(waits);
        self.start_attempt(id);
        if timeout.is_some_and(|timeout| timeout < VISIT_INTERVAL_MAX) {
            self.state.wake_keeper();
        }
        Ok(id)
    }

    /// Sends a request for the wait's locks, unless the current ledger session already has one, or
    /// it is not the wait's turn.
    fn start_attempt(&self, id: AcquireId) {
        let mut waits = lock(&self.state.waits);
        let LockWaits { by_id, lines, .. } = &mut *waits;
        let Some(wait) = by_id.get_mut(&id) else { return };
        let attempt = Attempt { session: self.id(), request: self.next_request_id() };
        // A wait that cannot make an attempt yet has a deadline too, which may be very near.
        wait.next_step = Duration::ZERO;
        if attempt.session.0 == 0 {
            // The keeper is woken when the session opens.
            drop(waits);
            return self.state.wake_keeper();
        }
        if wait.attempt.is_some_and(|current| current.session == attempt.session)
            || !wait.has_turn(id, lines, attempt.session)
        {
            return;
        }
        wait.line().into_iter().for_each(|key| lines.start_attempt(key, attempt));
        let superseded = wait.attempt.replace(attempt);
        let elapsed = wait.elapsed(self.context.now());
        let remaining = wait.timeout.map(|timeout| timeout.saturating_sub(elapsed));
        let (keys, options) = (wait.keys.clone(), wait.options.clone());
        drop(waits);
        if let Some(superseded) = superseded {
            self.cancel(superseded.request);
        }
        let (this, granted) = (self.clone(), keys.clone());
        let done = Box::new(move |result| this.finish_attempt(id, attempt, &granted, result));
        let request = attempt.request;
        match self.start_request(request, keys.clone(), &options, Requester::Host, remaining, done)
        {
            // The wait ended before there was a request to cancel.
            Ok(_) if !lock(&self.state.waits).by_id.contains_key(&id) => _ = self.cancel(request),
            Ok(_) => {}
            Err(error) => self.finish_attempt(id, attempt, &keys, Err(error)),
        }
    }

    fn finish_attempt(&self, id: AcquireId, attempt: Attempt, keys: &[Key], result: Result<Token>) {
        let mut waits = lock(&self.state.waits);
        keys.iter().take(1).for_each(|key| waits.lines.finish_attempt(key, attempt));
        let Some(wait) = waits.by_id.get_mut(&id).filter(|wait| wait.attempt == Some(attempt))
        else {
            drop(waits);
            if let Ok(first) = result {
                for (key, token) in keys.iter().zip(first.0..) {
                    self.release_later(key.as_bytes(), Token(token));
                }
            }
            return self.pass_turn(keys);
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
        let Some(wait) = waits.remove(id) else { return };
        drop(waits);
        // The successor asks before the caller can release, so that nobody finds the lock free.
        self.pass_turn(keys);
        match result {
            // An attempt after the deadline does not join the queue.
            Err(error) if matches!(error.status(), Status::Busy | Status::LockDelay) => {
                (wait.done)(Err(self.timeout_error(keys, false)));
            }
            result => (wait.done)(result),
        }
    }

    /// Starts the next wait in the line of `keys`, if there is one and its turn has come.
    fn pass_turn(&self, keys: &[Key]) {
        let mut waits = lock(&self.state.waits);
        let [key] = keys else { return };
        let Some(next) = waits.lines.turn(key, self.id()) else { return };
        // A wait that has failed retries at its own time.
        if waits.by_id.get(&next).is_none_or(|wait| wait.last_error.is_some()) {
            return;
        }
        waits.starting.push_back(next);
        if waits.starting.len() > 1 {
            return;
        }
        while let Some(id) = waits.starting.front().copied() {
            drop(waits);
            self.start_attempt(id);
            waits = lock(&self.state.waits);
            waits.starting.pop_front();
        }
    }

    /// Fails a wait and cancels its attempt. Returns false if the wait has already ended.
    pub(super) fn end_wait(&self, id: AcquireId, error: Error) -> bool {
        let Some(wait) = lock(&self.state.waits).remove(id) else { return false };
        if let Some(attempt) = wait.attempt {
            self.cancel(attempt.request);
        }
        self.pass_turn(&wait.keys);
        (wait.done)(Err(error));
        true
    }

    /// Fails the wait, if any, that made the attempt `request`, because a retry would fail too.
    pub(super) fn end_wait_of(&self, request: AcquireId, error: &Error) {
        let made_it = |wait: &LockWait| wait.attempt.is_some_and(|made| made.request == request);
        let waits = lock(&self.state.waits);
        let id = waits.by_id.iter().find(|(_, wait)| made_it(wait)).map(|(id, _)| *id);
        drop(waits);
        if let Some(id) = id {
            self.end_wait(id, error.clone());
        }
    }

    /// Fails all waits if the session or its node can no longer be used.
    pub(in crate::node) fn end_waits(&self) {
        let Err(error) = self.check_not_closed() else { return };
        let waits = std::mem::take(&mut *lock(&self.state.waits));
        for wait in waits.by_id.into_values() {
            (wait.done)(Err(error.clone()));
        }
    }

    /// Retries and times out the session's waits. Returns the time until the next call is due.
    pub(super) fn advance_waits(&self, now: Moment) -> Duration {
        let ids: Vec<AcquireId> = lock(&self.state.waits).by_id.keys().copied().collect();
        let (mut next, mut overdue) = (Duration::MAX, BTreeMap::<Key, Vec<AcquireId>>::new());
        for id in ids {
            let mut waits = lock(&self.state.waits);
            let LockWaits { by_id, lines, .. } = &mut *waits;
            let step = by_id.get_mut(&id).map(|wait| self.next_step(id, wait, lines, now));
            drop(waits);
            let mut delay = RETRY_DELAY;
            match step {
                None => {}
                Some(WaitStep::Sleep(time)) => delay = time,
                Some(WaitStep::Attempt) => self.start_attempt(id),
                Some(WaitStep::Read(keys, mode)) => self.end_wait_if_busy(id, keys, mode),
                Some(WaitStep::ReadForLine(key)) => overdue.entry(key).or_default().push(id),
                Some(WaitStep::Fail(error)) => _ = self.end_wait(id, error),
            }
            next = next.min(delay);
        }
        overdue.into_iter().for_each(|(key, ids)| self.end_line_waits_if_busy(key, ids));
        next
    }

    fn next_step(
        &self,
        id: AcquireId,
        wait: &mut LockWait,
        lines: &Lines,
        now: Moment,
    ) -> WaitStep {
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
        let is_unsent = wait.attempt.is_none_or(|attempt| attempt.session != session);
        if is_unsent && wait.has_turn(id, lines, session) {
            return WaitStep::Attempt;
        }
        if !remaining.is_zero() {
            return WaitStep::Sleep(remaining);
        }
        // The earlier reads may be unanswered, so the interval doubles.
        wait.next_step = elapsed + RETRY_DELAY.max(elapsed - limit);
        match wait.line().filter(|_| is_unsent) {
            Some(key) => WaitStep::ReadForLine(key.clone()),
            None => WaitStep::Read(wait.keys.clone(), wait.options.mode),
        }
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

    /// Times out the waits `ids`, whose turn had not come, with one read. The read also shows that
    /// the line is slow because of the lock, and not because of an outage.
    fn end_line_waits_if_busy(&self, key: Key, ids: Vec<AcquireId>) {
        let (this, query) = (self.clone(), Query::Lock(key.clone()));
        let done = move |result: Result<QueryResult>| {
            let Ok(QueryResult::Lock(view)) = result else { return };
            let busy = view.filter(|view| view.delay_ms > 0 || !view.holders.is_empty());
            let error = match &busy {
                Some(view) => timeout_error_for(view, this.id()),
                None => this.timeout_error(std::slice::from_ref(&key), false),
            };
            // The youngest goes first, so that the turn does not pass to a wait that is ending.
            for id in ids.into_iter().rev() {
                let waits = lock(&this.state.waits);
                let is_unsent = waits.by_id.get(&id).is_some_and(|wait| wait.attempt.is_none());
                let is_first = waits.lines.first(&key) == Some(id);
                drop(waits);
                if is_unsent && (busy.is_some() || !is_first) {
                    this.end_wait(id, error.clone());
                }
            }
        };
        self.context.engine.query_linearizable_async(query, Box::new(done));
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
