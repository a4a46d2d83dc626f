//! Per-key state machine of the lock service adapter: chooses the next call, and handles responses
//! and timers.
//!
//! A *call* is a request to the host's lock service. The adapter *abandons* a call that times out:
//! it stops waiting, although the response may still arrive. A grant is *reported* when the adapter
//! returns it to the requester.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::time::Duration;

use super::grant::{Renewal, ServiceGrant, remaining_ns};
use super::releases::Release;
use super::service_locks::{
    CallPurpose, DeadlineTarget, DeferredEffects, InFlightCall, LockServiceCall, LockServiceResult,
    QueuedAcquisition, RenewedGrant, ServiceLocks, ServiceOperation, TRACKED_KEYS_MAX,
};
use crate::base::clock::NS_PER_MS;
use crate::base::{Error, Key, Moment, Result, SessionId, Status, Token};
use crate::engine::lock_service::plug::AcquireOutcome;
use crate::ledger::{Event, LockConflict, Outcome, TerminationReason, WaitAbortReason};

/// Maximum duration of one blocking acquire in the service. After this time, the adapter sends the
/// request again.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Minimum delay before retrying a failed renewal.
const RETRY_MIN_NS: u64 = 10 * NS_PER_MS;
/// How long a response is awaited after the deadline of a wait.
const RESPONSE_WAIT_NS: u64 = 1_000 * NS_PER_MS;
const TOKEN_MAX: u64 = (1 << 63) - 1;

pub(super) fn ns(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

impl ServiceLocks {
    /// Advances a key's state machine: completes the requests that can be decided locally, starts
    /// the next call if none is in flight, and sets the key's timer.
    pub(super) fn advance(&mut self, key: &Key, now: Moment, effects: &mut DeferredEffects) {
        self.start_next_call(key, now, effects);
        self.set_key_timer(key, effects);
        self.remove_if_idle(key);
    }

    fn start_next_call(&mut self, key: &Key, now: Moment, effects: &mut DeferredEffects) {
        let (caps, timeout) = (self.settings.caps, self.settings.timeout);
        let Some(entry) = self.entries.get_mut(key) else { return };
        if let Some(held) = &entry.held {
            let conflict = LockConflict {
                token: held.token,
                session: held.session,
                remaining_ms: held.remaining_ns(now) / NS_PER_MS,
                delay_ms: 0,
            };
            let queue = std::mem::take(&mut entry.queue);
            for request in queue {
                match request.deadline_ns {
                    Some(_) => entry.queue.push_back(request),
                    None => effects.complete(request.done, Outcome::Held(conflict)),
                }
            }
        }
        // Send releases first, because the service may consider the key held until it receives the
        // release. That includes a blocking acquire, which can be waiting behind the grant of a
        // cancelled one. Only a token keeps such a release from ending the newer grant.
        let in_flight = entry.in_flight_call;
        let is_waiting = in_flight.and_then(|id| self.calls.get(&id)).is_some_and(|call| {
            matches!(call.purpose, CallPurpose::Acquire { is_blocking: true, .. })
        });
        if (in_flight.is_none() || (is_waiting && caps.fencing))
            && let Some((release, done)) = entry.releases.pop_front()
        {
            let operation = ServiceOperation::Release(release);
            let purpose = CallPurpose::Release { release, done };
            return self.start_call(key, purpose, operation, timeout, now, effects);
        }
        if in_flight.is_some() {
            return;
        }
        let Some(held) = &mut entry.held else {
            // The grant that these renewals refer to no longer exists.
            entry.renewals.drain(..).for_each(|renewal| {
                effects.complete(renewal.done, Outcome::NotHolder { current: Token(0) })
            });
            return self.try_next_request(key, now, effects);
        };
        let (service_token, current) = (held.service_token, held.token);
        for renewal in std::mem::take(&mut entry.renewals) {
            match renewal.token == current {
                true => entry.renewals.push_back(renewal),
                false => effects.complete(renewal.done, Outcome::NotHolder { current }),
            }
        }
        let (renewal, is_trim, done) = match entry.renewals.pop_front() {
            Some(queued) => {
                let renewal = held.renewal(Some(queued.ttl_ms));
                // If the TTL is bounded, the adapter's own renewals will follow.
                (renewal, queued.is_trim && renewal.ttl_ms == queued.ttl_ms, Some(queued.done))
            }
            None if held.auto_renew && caps.renew && now.boottime_ns >= held.renew_ns => {
                (held.renewal(None), false, None)
            }
            None => return,
        };
        if held.begin_renewal(renewal, now) {
            effects.renewed.push(RenewedGrant::of(held));
        }
        let ttl = Duration::from_millis(u64::from(renewal.ttl_ms));
        let (token, rounded) = (service_token, caps.round_ttl(ttl));
        let (operation, timeout) = if is_trim {
            (ServiceOperation::Trim { token, ttl: rounded }, timeout)
        } else {
            // Automatic renewal starts after the first third of the TTL. Limit the call to another
            // third, so that the last third is left for a retry.
            (ServiceOperation::Renew { token, ttl: rounded }, timeout.min(ttl / 3))
        };
        self.start_call(
            key,
            CallPurpose::Renew { renewal, done },
            operation,
            timeout,
            now,
            effects,
        );
    }

    /// Tries to acquire a key that is not held locally, for the request at the head of its queue.
    fn try_next_request(&mut self, key: &Key, now: Moment, effects: &mut DeferredEffects) {
        let (caps, timeout) = (self.settings.caps, self.settings.timeout);
        let Some(entry) = self.entries.get(key) else { return };
        let Some(request) = entry.queue.front() else { return };
        let ttl = caps.round_ttl(Duration::from_millis(u64::from(request.ttl.bounded_ms())));
        let purpose =
            CallPurpose::Acquire { session: request.session, req: request.req, is_blocking: false };
        let blocking_purpose =
            CallPurpose::Acquire { session: request.session, req: request.req, is_blocking: true };
        match request.deadline_ns {
            None => self.start_call(
                key,
                purpose,
                ServiceOperation::TryAcquire { ttl },
                timeout,
                now,
                effects,
            ),
            Some(_) if now.boottime_ns < entry.next_attempt_ns => {}
            // A blocking acquire needs a service that supports both waiting and renewal. The
            // adapter counts the TTL from the send time of the acquire, so a long wait uses up the
            // TTL. The grant must then be renewed before it is reported.
            Some(until) if caps.wait && caps.renew => {
                let wait =
                    WAIT_MAX.min(Duration::from_nanos(until.saturating_sub(now.boottime_ns)));
                self.start_call(
                    key,
                    blocking_purpose,
                    ServiceOperation::Acquire { ttl, wait },
                    wait.saturating_add(timeout),
                    now,
                    effects,
                );
            }
            Some(_) => self.start_call(
                key,
                purpose,
                ServiceOperation::TryAcquire { ttl },
                timeout,
                now,
                effects,
            ),
        }
    }

    fn start_call(
        &mut self,
        key: &Key,
        purpose: CallPurpose,
        operation: ServiceOperation,
        timeout: Duration,
        now: Moment,
        effects: &mut DeferredEffects,
    ) {
        let id = self.next_call;
        self.next_call += 1;
        if let Some(entry) = self.entries.get_mut(key) {
            entry.in_flight_call.get_or_insert(id);
        }
        self.calls.insert(id, InFlightCall { key: key.clone(), purpose, is_abandoned: false });
        self.add_timer(
            now.boottime_ns.saturating_add(ns(timeout)),
            DeadlineTarget::Call(id),
            effects,
        );
        effects.calls.push(LockServiceCall { id, key: key.clone(), operation, timeout });
    }

    pub(super) fn add_timer(
        &mut self,
        at_ns: u64,
        timer: DeadlineTarget,
        effects: &mut DeferredEffects,
    ) {
        effects.has_earlier_deadline |=
            self.timers.peek().is_none_or(|Reverse((first, _))| at_ns < *first);
        self.timers.push(Reverse((at_ns, timer)));
        // Each key and each call needs at most one timer, so this removes at least half of them.
        if self.timers.len() > 2 * (self.entries.len() + self.calls.len()) {
            self.remove_obsolete_timers();
        }
    }

    /// A heap cannot remove a single timer. Without this, the timer of each released lock would
    /// stay for the lock's TTL.
    fn remove_obsolete_timers(&mut self) {
        self.timers.retain(|Reverse((at_ns, target))| match target {
            DeadlineTarget::Key(key) => {
                self.entries.get(key).is_some_and(|entry| entry.timer_ns == Some(*at_ns))
            }
            DeadlineTarget::Call(id) => self.calls.contains_key(id),
            DeadlineTarget::FailedReleases => true,
        });
    }

    /// Sets a timer for the next deadline of the key, unless the key already has an earlier timer.
    fn set_key_timer(&mut self, key: &Key, effects: &mut DeferredEffects) {
        let (renew, Some(entry)) = (self.settings.caps.renew, self.entries.get_mut(key)) else {
            return;
        };
        let held = entry.held.as_ref();
        let expiry = held.map(|h| {
            h.sent_at.boottime_ns.saturating_add(remaining_ns(h.ttl_ms, h.sent_at, h.sent_at))
        });
        let renewal = held
            .filter(|h| h.auto_renew && renew && entry.in_flight_call.is_none())
            .map(|h| h.renew_ns);
        let wait_deadline = entry.queue.iter().filter_map(|queued| queued.deadline_ns).min();
        let retry = (held.is_none() && entry.in_flight_call.is_none() && !entry.queue.is_empty())
            .then_some(entry.next_attempt_ns);
        let Some(next) = [expiry, renewal, wait_deadline, retry].into_iter().flatten().min() else {
            return;
        };
        if next != u64::MAX && entry.timer_ns.is_none_or(|armed| next < armed) {
            entry.timer_ns = Some(next);
            self.add_timer(next, DeadlineTarget::Key(key.clone()), effects);
        }
    }

    /// Returns the nanoseconds from `now` until the next deadline, if any.
    pub(super) fn until_next_deadline_ns(&self, now: Moment) -> Option<u64> {
        self.timers
            .peek()
            .map(|Reverse((deadline_ns, _))| deadline_ns.saturating_sub(now.boottime_ns))
    }

    /// Fires all expired timers.
    pub(super) fn tick(&mut self, now: Moment, effects: &mut DeferredEffects) {
        while let Some(Reverse((deadline_ns, _))) = self.timers.peek() {
            if *deadline_ns > now.boottime_ns {
                return;
            }
            match self.timers.pop() {
                Some(Reverse((_, DeadlineTarget::Call(id)))) => self.abandon_call(id, now, effects),
                Some(Reverse((_, DeadlineTarget::Key(key)))) => {
                    self.on_key_timer(&key, now, effects)
                }
                Some(Reverse((_, DeadlineTarget::FailedReleases))) => {
                    self.on_release_timer(now, effects)
                }
                None => return,
            }
        }
    }

    /// Removes and returns the queued requests that match `should_remove`. If a blocking acquire is
    /// in flight for a removed request, abandons that call.
    pub(super) fn take_requests(
        &mut self,
        key: &Key,
        should_remove: impl Fn(&QueuedAcquisition) -> bool,
    ) -> Vec<QueuedAcquisition> {
        let Some(entry) = self.entries.get_mut(key) else { return Vec::new() };
        let (mut taken, mut remaining) = (Vec::new(), VecDeque::new());
        for request in std::mem::take(&mut entry.queue) {
            if should_remove(&request) { taken.push(request) } else { remaining.push_back(request) }
        }
        entry.queue = remaining;
        if let Some(id) = entry.in_flight_call
            && let Some(call) = self.calls.get_mut(&id)
            && let CallPurpose::Acquire { session, req, is_blocking: true } = call.purpose
            && taken.iter().any(|queued| queued.session == session && queued.req == req)
        {
            call.is_abandoned = true;
            entry.in_flight_call = None;
        }
        taken
    }

    fn on_key_timer(&mut self, key: &Key, now: Moment, effects: &mut DeferredEffects) {
        let Some(entry) = self.entries.get_mut(key) else { return };
        entry.timer_ns = None;
        let is_expired = |queued: &QueuedAcquisition| {
            queued.deadline_ns.is_some_and(|until| now.boottime_ns >= until)
        };
        // A timeout means that the lock is busy, which only the service can say.
        let call = entry.in_flight_call.and_then(|id| self.calls.get(&id));
        if let Some(&CallPurpose::Acquire { req, is_blocking, .. }) = call.map(|call| &call.purpose)
        {
            for request in entry.queue.iter_mut().filter(|request| is_expired(request)) {
                if request.last_error.is_none()
                    && !request.is_overdue
                    && (!is_blocking || request.req == req)
                {
                    let error =
                        Error::new(Status::Unavailable, "the lock service does not respond");
                    request.last_error = Some(error);
                    request.deadline_ns = Some(now.boottime_ns + RESPONSE_WAIT_NS);
                    request.is_overdue = true;
                }
            }
        }
        for request in self.take_requests(key, is_expired) {
            let result =
                request.last_error.map_or(Ok(Outcome::WaitEnded(WaitAbortReason::Timeout)), Err);
            effects.results.push((request.done, result));
        }
        if self
            .entries
            .get(key)
            .and_then(|e| e.held.as_ref())
            .is_some_and(|h| h.remaining_ns(now) == 0)
        {
            self.report_lost(key, Release::of, effects);
        }
        self.advance(key, now, effects);
    }

    /// Reports a grant as lost, because it expired locally or the service rejected its renewal.
    /// Also queues a release, since the service may still consider the lock held.
    fn report_lost(
        &mut self,
        key: &Key,
        release: fn(u64) -> Release,
        effects: &mut DeferredEffects,
    ) {
        let Some(held) = self.entries.get(key).and_then(|e| e.held.as_ref()) else { return };
        effects.events.push(Event::Lost {
            session: held.session,
            key: key.clone(),
            token: held.token,
            reason: TerminationReason::Expired,
        });
        self.queue_release(key, release, None);
    }

    /// Abandons a call that timed out. Its thread may stay blocked, but the key accepts new calls.
    fn abandon_call(&mut self, id: u64, now: Moment, effects: &mut DeferredEffects) {
        let Some(call) = self.calls.get_mut(&id) else { return };
        call.is_abandoned = true;
        let key = call.key.clone();
        let taken = match &mut call.purpose {
            CallPurpose::Release { done, .. } | CallPurpose::Renew { done, .. } => done.take(),
            CallPurpose::Acquire { .. } | CallPurpose::Confirm { .. } => None,
        };
        let requester = match call.purpose {
            CallPurpose::Acquire { session, req, .. }
            | CallPurpose::Confirm { session, req, .. } => Some((session, req)),
            _ => None,
        };
        let confirming_token = match call.purpose {
            CallPurpose::Confirm { service_token, .. } => Some(service_token),
            _ => None,
        };
        let error = Error::new(Status::Unavailable, "the call to the lock service timed out");
        tracing::warn!(%key, "abandoned a lock service call that timed out");
        if let Some(entry) = self.entries.get_mut(&key) {
            if entry.in_flight_call == Some(id) {
                entry.in_flight_call = None;
            }
            entry.releases.extend(confirming_token.map(|token| (Release::of(token), None)));
            if let CallPurpose::Renew { renewal, .. } = call.purpose
                && let Some(held) = entry.held.as_mut().filter(|held| held.token == renewal.token)
            {
                held.doubt(renewal);
            }
        }
        if let Some(done) = taken {
            effects.fail(done, error.clone());
        }
        if let Some((session, req)) = requester {
            self.on_attempt_error(&key, session, req, error, now, effects);
        }
        self.postpone_due_renewal(&key, now);
        self.advance(&key, now, effects);
    }

    /// Handles a failed acquire attempt. A waiting request is retried if the error is transient.
    /// Otherwise the request fails with the error.
    fn on_attempt_error(
        &mut self,
        key: &Key,
        session: SessionId,
        req: u64,
        error: Error,
        now: Moment,
        effects: &mut DeferredEffects,
    ) {
        let next_attempt_ns = self.next_attempt_ns(now);
        let Some(entry) = self.entries.get_mut(key) else { return };
        let Some(index) =
            entry.queue.iter().position(|queued| queued.session == session && queued.req == req)
        else {
            return;
        };
        let is_transient = matches!(
            error.status(),
            Status::Unavailable | Status::Io | Status::Timeout | Status::Limit
        );
        match entry.queue.get_mut(index) {
            Some(request) if request.deadline_ns.is_some() && is_transient => {
                entry.queue.iter_mut().for_each(|queued| queued.last_error = Some(error.clone()));
                entry.next_attempt_ns = next_attempt_ns;
            }
            _ => {
                if let Some(request) = entry.queue.remove(index) {
                    effects.fail(request.done, error);
                }
            }
        }
    }

    /// Returns the time of a waiter's next attempt, with 25% jitter so that nodes do not poll in
    /// lockstep.
    fn next_attempt_ns(&mut self, now: Moment) -> u64 {
        let poll = ns(self.settings.poll_interval).max(1);
        now.boottime_ns.saturating_add(poll - poll / 4 + self.rng.below(poll / 2 + 1))
    }

    /// If a renewal is due, postpones it by a twelfth of the TTL, but by at least `RETRY_MIN_NS`.
    fn postpone_due_renewal(&mut self, key: &Key, now: Moment) {
        if let Some(held) = self.entries.get_mut(key).and_then(|e| e.held.as_mut())
            && now.boottime_ns >= held.renew_ns
        {
            held.renew_ns = now
                .boottime_ns
                .saturating_add((u64::from(held.ttl_ms) * NS_PER_MS / 12).max(RETRY_MIN_NS));
        }
    }

    /// Returns whether a call should still be sent after it has waited for a pool thread. Abandoned
    /// releases are still sent, but other abandoned calls are not. A call that will not be sent is
    /// removed here, because no response will arrive to remove it.
    pub(super) fn confirm_send(&mut self, id: u64) -> bool {
        let Some(call) = self.calls.get(&id) else { return false };
        let is_wanted = !call.is_abandoned || matches!(call.purpose, CallPurpose::Release { .. });
        if !is_wanted {
            self.calls.remove(&id);
        }
        is_wanted
    }

    /// Handles the response to a call sent at `sent_at`. Returns false if the call is unknown,
    /// which happens after the engine closes.
    pub(super) fn on_response(
        &mut self,
        id: u64,
        sent_at: Moment,
        response: LockServiceResult,
        now: Moment,
        effects: &mut DeferredEffects,
    ) -> bool {
        let Some(call) = self.calls.remove(&id) else { return false };
        let key = call.key;
        let entry = self.entries.entry(key.clone()).or_default();
        if entry.in_flight_call == Some(id) {
            entry.in_flight_call = None;
        }
        match (call.purpose, response) {
            (CallPurpose::Acquire { session, req, .. }, LockServiceResult::Attempt(attempt)) => {
                let requester = (!call.is_abandoned).then_some((session, req));
                self.on_acquire_response(&key, requester, attempt, sent_at, now, effects);
            }
            (
                CallPurpose::Confirm { session, req, service_token },
                LockServiceResult::Done(renewed),
            ) if !call.is_abandoned => {
                self.on_confirm_response(
                    &key,
                    (session, req),
                    service_token,
                    renewed,
                    sent_at,
                    now,
                    effects,
                );
            }
            (CallPurpose::Release { release, done }, LockServiceResult::Done(released)) => {
                self.on_release_response(&key, release, &released, now, effects);
                let outcome = released.map(|was_held| match was_held {
                    true => Outcome::Released,
                    false => Outcome::NotHolder { current: Token(0) },
                });
                effects.results.extend(done.map(|done| (done, outcome)));
            }
            (CallPurpose::Renew { renewal, done }, LockServiceResult::Done(renewed)) => {
                let sent = (sent_at, call.is_abandoned);
                let outcome = self.on_renew_response(&key, renewal, renewed, sent, now, effects);
                effects.results.extend(done.map(|done| (done, outcome)));
            }
            _ => {}
        }
        self.advance(&key, now, effects);
        true
    }

    fn on_acquire_response(
        &mut self,
        key: &Key,
        requester: Option<(SessionId, u64)>,
        attempt: Result<AcquireOutcome>,
        sent_at: Moment,
        now: Moment,
        effects: &mut DeferredEffects,
    ) {
        let next_attempt_ns = self.next_attempt_ns(now);
        let Some(entry) = self.entries.get_mut(key) else { return };
        if attempt.is_ok() {
            // The service responds, so a timeout now means that the lock is busy.
            for request in &mut entry.queue {
                request.last_error = None;
                if request.is_overdue && matches!(attempt, Ok(AcquireOutcome::Held { .. })) {
                    request.deadline_ns = Some(now.boottime_ns);
                }
            }
        }
        let index = requester.and_then(|(session, req)| {
            entry.queue.iter().position(|queued| queued.session == session && queued.req == req)
        });
        let (token, index) = match (attempt, index) {
            (Ok(AcquireOutcome::Acquired { token }), Some(index)) => (token, index),
            (Ok(AcquireOutcome::Acquired { token }), None) => {
                // The requester is gone, so release the grant. Without fencing tokens the release
                // could free a newer grant, so skip the release if this process holds the key
                // again.
                if entry.held.is_none() || self.settings.caps.fencing {
                    entry.releases.push_back((Release::of(token), None));
                }
                return;
            }
            (Ok(AcquireOutcome::Held { token }), Some(index)) => {
                if entry.queue.get(index).is_some_and(|queued| queued.deadline_ns.is_some()) {
                    entry.next_attempt_ns = next_attempt_ns;
                } else if let Some(request) = entry.queue.remove(index) {
                    effects.complete(
                        request.done,
                        Outcome::Held(LockConflict {
                            token: Token(token),
                            ..LockConflict::default()
                        }),
                    );
                }
                return;
            }
            (Err(error), Some(_)) => {
                if let Some((session, req)) = requester {
                    self.on_attempt_error(key, session, req, error, now, effects);
                }
                return;
            }
            (_, None) => return,
        };
        let Some((session, req, ttl_ms)) = entry
            .queue
            .get(index)
            .map(|queued| (queued.session, queued.req, queued.ttl.bounded_ms()))
        else {
            return;
        };
        if let Err(error) = self.validate_token(key, token) {
            if let Some(entry) = self.entries.get_mut(key) {
                entry.releases.push_back((Release::of(token), None));
            }
            return self.on_attempt_error(key, session, req, error, now, effects);
        }
        let (caps, timeout) = (self.settings.caps, self.settings.timeout);
        let remaining = remaining_ns(ttl_ms, sent_at, now);
        let ttl = Duration::from_millis(u64::from(ttl_ms));
        // If a slow response used up half of the TTL, renew before reporting the grant.
        if remaining < ns(ttl) / 2 && caps.renew {
            let operation = ServiceOperation::Renew { token, ttl: caps.round_ttl(ttl) };
            let purpose = CallPurpose::Confirm { session, req, service_token: token };
            self.start_call(key, purpose, operation, timeout, now, effects);
        } else if remaining == 0 {
            self.release_late_grant(key, (session, req), token, now, effects);
        } else {
            self.grant(key, (session, req), token, sent_at, now, effects);
        }
    }

    /// Releases a grant that expired, or could not be renewed, before it was reported.
    fn release_late_grant(
        &mut self,
        key: &Key,
        (session, req): (SessionId, u64),
        token: u64,
        now: Moment,
        effects: &mut DeferredEffects,
    ) {
        if let Some(entry) = self.entries.get_mut(key) {
            entry.releases.push_back((Release::of(token), None));
        }
        let error = Error::new(
            Status::Unavailable,
            "cannot acquire the lock: the grant expired before the lock service confirmed it",
        );
        self.on_attempt_error(key, session, req, error, now, effects);
    }

    #[allow(clippy::too_many_arguments)] // The arguments are those of a call and its result.
    fn on_confirm_response(
        &mut self,
        key: &Key,
        requester: (SessionId, u64),
        token: u64,
        renewed: Result<bool>,
        sent_at: Moment,
        now: Moment,
        effects: &mut DeferredEffects,
    ) {
        let position = |q: &VecDeque<QueuedAcquisition>| {
            q.iter().position(|queued| (queued.session, queued.req) == requester)
        };
        let Some(ttl_ms) = self.entries.get(key).and_then(|e| {
            position(&e.queue)
                .and_then(|index| e.queue.get(index))
                .map(|queued| queued.ttl.bounded_ms())
        }) else {
            // The request was cancelled during the renewal.
            if let Some(entry) = self.entries.get_mut(key) {
                entry.releases.push_back((Release::of(token), None));
            }
            return;
        };
        match renewed {
            Ok(true) if remaining_ns(ttl_ms, sent_at, now) > 0 => {
                self.grant(key, requester, token, sent_at, now, effects)
            }
            _ => self.release_late_grant(key, requester, token, now, effects),
        }
    }

    /// Validates a fencing token from the service: it must be in range, higher than the last token
    /// seen for the key, and not used by another grant of this process.
    fn validate_token(&mut self, key: &Key, token: u64) -> Result<()> {
        if !self.settings.caps.fencing {
            return Ok(());
        }
        if token == 0 || token > TOKEN_MAX {
            return Err(Error::new(
                Status::ServiceFailed,
                format!("the lock service issued token {token}; the valid range is 1 to 2^63-1"),
            ));
        }
        let seen = self.highest_tokens.get(key).copied().unwrap_or(0);
        if token <= seen || self.held_tokens.contains(&token) {
            let message = format!(
                "token {token} from the lock service is invalid: either it did not increase (the \
                 key's previous token was {seen}), or another grant of this process has it; \
                 fencing tokens must increase and be unique across keys"
            );
            return Err(Error::new(Status::ServiceFailed, message).with_token(seen));
        }
        // Clear the map to bound its memory. The only cost is that the next token of each key
        // cannot be compared with the previous token.
        if self.highest_tokens.len() >= TRACKED_KEYS_MAX {
            self.highest_tokens.clear();
        }
        self.highest_tokens.insert(key.clone(), token);
        Ok(())
    }

    fn grant(
        &mut self,
        key: &Key,
        requester: (SessionId, u64),
        service_token: u64,
        sent_at: Moment,
        now: Moment,
        effects: &mut DeferredEffects,
    ) {
        let token = if self.settings.caps.fencing { service_token } else { self.last_token + 1 };
        let Some(entry) = self.entries.get_mut(key) else { return };
        let Some(index) =
            entry.queue.iter().position(|queued| (queued.session, queued.req) == requester)
        else {
            return;
        };
        let Some(request) = entry.queue.remove(index) else { return };
        let token = Token(token);
        self.last_token = self.last_token.max(token.0);
        let held = ServiceGrant::new(requester, (token, service_token), request.ttl, sent_at, now);
        let remaining_ms = held.remaining_ns(now) / NS_PER_MS;
        entry.held = Some(held);
        self.held_tokens.insert(token.0);
        effects.complete(request.done, Outcome::Granted { token, remaining_ms });
    }

    /// Returns the result for the holder, if it has requested the renewal.
    fn on_renew_response(
        &mut self,
        key: &Key,
        renewal: Renewal,
        renewed: Result<bool>,
        (sent_at, is_abandoned): (Moment, bool),
        now: Moment,
        effects: &mut DeferredEffects,
    ) -> Result<Outcome> {
        let held = self.entries.get_mut(key).and_then(|e| e.held.as_mut());
        match (renewed, held.filter(|held| held.token == renewal.token)) {
            (Ok(true), Some(held)) => {
                if held.renewed(renewal, sent_at, is_abandoned) {
                    effects.renewed.push(RenewedGrant::of(held));
                }
                Ok(Outcome::Renewed { remaining_ms: u64::from(held.ttl_ms), clock_ms: 0 })
            }
            (Ok(false), Some(_)) => {
                self.report_lost(key, Release::refused, effects);
                Ok(Outcome::NotHolder { current: Token(0) })
            }
            (Ok(_), None) => Ok(Outcome::NotHolder { current: Token(0) }),
            (Err(error), held) => {
                tracing::warn!(%key, %error, "cannot renew a grant with the lock service");
                if let Some(held) = held {
                    held.doubt(renewal);
                }
                self.postpone_due_renewal(key, now);
                Err(error)
            }
        }
    }
}
