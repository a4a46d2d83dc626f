//! Per-key state machine of the lock service adapter: chooses the next call, and handles responses
//! and timers.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::time::Duration;

use super::service_locks::{
    CallPurpose, DeadlineTarget, DeferredEffects, HIGHEST_MAX, InFlightCall, LockServiceCall,
    LockServiceResult, QueuedAcquisition, RenewedGrant, ServiceGrant, ServiceLocks,
    ServiceOperation, left_ns,
};
use crate::base::clock::NS_PER_MS;
use crate::base::{Error, Key, Moment, Result, SessionId, Status, Token};
use crate::ledger::{Event, Obstacle, Outcome, TerminationReason, WaitEnd};
use crate::plug::AcquireOutcome;

/// Maximum duration of one blocking acquire in the service. The request is then sent again.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Minimum delay before retrying a failed renewal.
const RETRY_MIN_NS: u64 = 10 * NS_PER_MS;
const TOKEN_MAX: u64 = (1 << 63) - 1;

fn ns(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

impl ServiceLocks {
    /// Advances a key's state machine: completes the requests that can be decided locally, starts
    /// the next call if none is in flight, and sets the key's timer.
    pub(super) fn pump(&mut self, key: &Key, now: Moment, out: &mut DeferredEffects) {
        self.next_call(key, now, out);
        self.arm(key, out);
        self.tidy(key);
    }

    fn next_call(&mut self, key: &Key, now: Moment, out: &mut DeferredEffects) {
        let (caps, limit) = (self.terms.caps, self.terms.limit);
        let Some(entry) = self.entries.get_mut(key) else { return };
        if let Some(held) = &entry.held {
            let obstacle = Obstacle {
                token: held.token,
                session: held.session,
                remaining_ms: held.left_ns(now) / NS_PER_MS,
                delay_ms: 0,
            };
            let queue = std::mem::take(&mut entry.queue);
            for ask in queue {
                match ask.until_ns {
                    Some(_) => entry.queue.push_back(ask),
                    None => out.answer(ask.done, Outcome::Held(obstacle)),
                }
            }
        }
        if entry.busy.is_some() {
            return;
        }
        // Releases go first: until then the service may still consider the key held.
        if let Some((token, done)) = entry.releases.pop_front() {
            let verb = ServiceOperation::Release { token };
            return self.begin(key, CallPurpose::Release { done }, verb, limit, now, out);
        }
        let Some(held) = &entry.held else {
            // The grant that these renewals refer to no longer exists.
            entry
                .renewals
                .drain(..)
                .for_each(|asked| out.answer(asked.done, Outcome::NotHolder { current: Token(0) }));
            return self.attempt(key, now, out);
        };
        let (service_token, current) = (held.service_token, held.token);
        for asked in std::mem::take(&mut entry.renewals) {
            match asked.token == current {
                true => entry.renewals.push_back(asked),
                false => out.answer(asked.done, Outcome::NotHolder { current }),
            }
        }
        let (token, ttl_ms, done) = match entry.renewals.pop_front() {
            Some(asked) => (asked.token, asked.ttl_ms, Some(asked.done)),
            None if held.auto && caps.renew && now.boottime_ns >= held.renew_ns => {
                (held.token, held.ttl_ms, None)
            }
            None => return,
        };
        let ttl = Duration::from_millis(u64::from(ttl_ms));
        // Time out after a third of the TTL, which leaves another third for a retry.
        let limit = limit.min(ttl / 3);
        let verb = ServiceOperation::Renew { token: service_token, ttl: caps.ttl(ttl) };
        self.begin(key, CallPurpose::Renew { token, ttl_ms, done }, verb, limit, now, out);
    }

    /// Tries to acquire a key that is not held locally, for the request at the head of its queue.
    fn attempt(&mut self, key: &Key, now: Moment, out: &mut DeferredEffects) {
        let (caps, limit) = (self.terms.caps, self.terms.limit);
        let Some(entry) = self.entries.get(key) else { return };
        let Some(ask) = entry.queue.front() else { return };
        let ttl = caps.ttl(Duration::from_millis(u64::from(ask.ttl_ms)));
        let what = CallPurpose::Acquire { session: ask.session, req: ask.req, waits: false };
        let waits = CallPurpose::Acquire { session: ask.session, req: ask.req, waits: true };
        match ask.until_ns {
            None => self.begin(key, what, ServiceOperation::TryAcquire { ttl }, limit, now, out),
            Some(_) if now.boottime_ns < entry.again_ns => {}
            // A blocking acquire also needs renewal support. The TTL is measured from the send
            // time, so after a long wait the grant must be renewed before it is reported.
            Some(until) if caps.wait && caps.renew => {
                let wait =
                    WAIT_MAX.min(Duration::from_nanos(until.saturating_sub(now.boottime_ns)));
                self.begin(
                    key,
                    waits,
                    ServiceOperation::Acquire { ttl, wait },
                    wait.saturating_add(limit),
                    now,
                    out,
                );
            }
            Some(_) => self.begin(key, what, ServiceOperation::TryAcquire { ttl }, limit, now, out),
        }
    }

    fn begin(
        &mut self,
        key: &Key,
        what: CallPurpose,
        verb: ServiceOperation,
        limit: Duration,
        now: Moment,
        out: &mut DeferredEffects,
    ) {
        let id = self.next_call;
        self.next_call += 1;
        if let Some(entry) = self.entries.get_mut(key) {
            entry.busy = Some(id);
        }
        self.calls.insert(id, InFlightCall { key: key.clone(), what, given_up: false });
        self.timer(now.boottime_ns.saturating_add(ns(limit)), DeadlineTarget::Call(id), out);
        out.calls.push(LockServiceCall { id, key: key.clone(), verb, limit });
    }

    fn timer(&mut self, at_ns: u64, timer: DeadlineTarget, out: &mut DeferredEffects) {
        out.nearer |= self.timers.peek().is_none_or(|Reverse((first, _))| at_ns < *first);
        self.timers.push(Reverse((at_ns, timer)));
    }

    /// Sets a timer for the next deadline of the key, unless an earlier one is set.
    fn arm(&mut self, key: &Key, out: &mut DeferredEffects) {
        let (renew, Some(entry)) = (self.terms.caps.renew, self.entries.get_mut(key)) else {
            return;
        };
        let held = entry.held.as_ref();
        let end =
            held.map(|h| h.sent.boottime_ns.saturating_add(left_ns(h.ttl_ms, h.sent, h.sent)));
        let renewal = held.filter(|h| h.auto && renew && entry.busy.is_none()).map(|h| h.renew_ns);
        let asks = entry.queue.iter().filter_map(|a| a.until_ns).min();
        let again = (held.is_none() && entry.busy.is_none() && !entry.queue.is_empty())
            .then_some(entry.again_ns);
        let Some(next) = [end, renewal, asks, again].into_iter().flatten().min() else { return };
        if next != u64::MAX && entry.armed_ns.is_none_or(|armed| next < armed) {
            entry.armed_ns = Some(next);
            self.timer(next, DeadlineTarget::Key(key.clone()), out);
        }
    }

    /// Returns the nanoseconds from `now` until the next deadline, if any.
    pub(super) fn next_ns(&self, now: Moment) -> Option<u64> {
        self.timers.peek().map(|Reverse((at, _))| at.saturating_sub(now.boottime_ns))
    }

    /// Fires all expired timers.
    pub(super) fn tick(&mut self, now: Moment, out: &mut DeferredEffects) {
        while let Some(Reverse((at, _))) = self.timers.peek() {
            if *at > now.boottime_ns {
                return;
            }
            match self.timers.pop() {
                Some(Reverse((_, DeadlineTarget::Call(id)))) => self.give_up(id, now, out),
                Some(Reverse((_, DeadlineTarget::Key(key)))) => self.look(&key, now, out),
                None => return,
            }
        }
    }

    /// Removes and returns the queued requests that match `gone`. Abandons a blocking acquire that
    /// is in flight for one of them.
    pub(super) fn take_asks(
        &mut self,
        key: &Key,
        gone: impl Fn(&QueuedAcquisition) -> bool,
    ) -> Vec<QueuedAcquisition> {
        let Some(entry) = self.entries.get_mut(key) else { return Vec::new() };
        let (mut taken, mut stay) = (Vec::new(), VecDeque::new());
        for ask in std::mem::take(&mut entry.queue) {
            if gone(&ask) { taken.push(ask) } else { stay.push_back(ask) }
        }
        entry.queue = stay;
        if let Some(id) = entry.busy
            && let Some(call) = self.calls.get_mut(&id)
            && let CallPurpose::Acquire { session, req, waits: true } = call.what
            && taken.iter().any(|a| a.session == session && a.req == req)
        {
            call.given_up = true;
            entry.busy = None;
        }
        taken
    }

    fn look(&mut self, key: &Key, now: Moment, out: &mut DeferredEffects) {
        let Some(entry) = self.entries.get_mut(key) else { return };
        entry.armed_ns = None;
        let over = |a: &QueuedAcquisition| a.until_ns.is_some_and(|until| now.boottime_ns >= until);
        for ask in self.take_asks(key, over) {
            let ended = ask.trouble.map_or(Ok(Outcome::WaitEnded(WaitEnd::Timeout)), Err);
            out.answers.push((ask.done, ended));
        }
        if self.entries.get(key).and_then(|e| e.held.as_ref()).is_some_and(|h| h.left_ns(now) == 0)
        {
            self.lost(key, out);
        }
        self.pump(key, now, out);
    }

    /// Reports a grant as lost, because it expired locally or the service rejected its renewal.
    /// Also queues a release, since the service may still consider the lock held.
    fn lost(&mut self, key: &Key, out: &mut DeferredEffects) {
        let Some(held) = self.entries.get(key).and_then(|e| e.held.as_ref()) else { return };
        out.events.push(Event::Lost {
            session: held.session,
            key: key.clone(),
            token: held.token,
            why: TerminationReason::Expired,
        });
        self.give_back(key, None);
    }

    /// Abandons a call that timed out. Its thread may stay blocked, but the key accepts new calls.
    fn give_up(&mut self, id: u64, now: Moment, out: &mut DeferredEffects) {
        let Some(call) = self.calls.get_mut(&id) else { return };
        call.given_up = true;
        let key = call.key.clone();
        let taken = match &mut call.what {
            CallPurpose::Release { done } | CallPurpose::Renew { done, .. } => done.take(),
            CallPurpose::Acquire { .. } | CallPurpose::Confirm { .. } => None,
        };
        let asker = match call.what {
            CallPurpose::Acquire { session, req, .. }
            | CallPurpose::Confirm { session, req, .. } => Some((session, req)),
            _ => None,
        };
        let confirmed = match call.what {
            CallPurpose::Confirm { service_token, .. } => Some(service_token),
            _ => None,
        };
        let error = Error::new(Status::Unavailable, "the call to the lock service timed out");
        tracing::warn!(%key, "abandoned a lock service call that timed out");
        if let Some(entry) = self.entries.get_mut(&key) {
            if entry.busy == Some(id) {
                entry.busy = None;
            }
            entry.releases.extend(confirmed.map(|token| (token, None)));
        }
        if let Some(done) = taken {
            out.fail(done, error.clone());
        }
        if let Some((session, req)) = asker {
            self.trouble(&key, session, req, error, now, out);
        }
        self.retry_renewal(&key, now);
        self.pump(&key, now, out);
    }

    /// Handles a failed acquire attempt. A waiting request is retried if the error is transient.
    /// Any other request fails with the error.
    fn trouble(
        &mut self,
        key: &Key,
        session: SessionId,
        req: u64,
        error: Error,
        now: Moment,
        out: &mut DeferredEffects,
    ) {
        let again_ns = self.again_ns(now);
        let Some(entry) = self.entries.get_mut(key) else { return };
        let Some(at) = entry.queue.iter().position(|a| a.session == session && a.req == req) else {
            return;
        };
        let hope = matches!(
            error.status(),
            Status::Unavailable | Status::Io | Status::Timeout | Status::Limit
        );
        match entry.queue.get_mut(at) {
            Some(ask) if ask.until_ns.is_some() && hope => {
                ask.trouble = Some(error);
                entry.again_ns = again_ns;
            }
            _ => {
                if let Some(ask) = entry.queue.remove(at) {
                    out.fail(ask.done, error);
                }
            }
        }
    }

    /// Returns the time of a waiter's next attempt, with 25% jitter so that nodes do not poll in
    /// lockstep.
    fn again_ns(&mut self, now: Moment) -> u64 {
        let poll = ns(self.terms.poll).max(1);
        now.boottime_ns.saturating_add(poll - poll / 4 + self.rng.below(poll / 2 + 1))
    }

    fn retry_renewal(&mut self, key: &Key, now: Moment) {
        if let Some(held) = self.entries.get_mut(key).and_then(|e| e.held.as_mut())
            && now.boottime_ns >= held.renew_ns
        {
            held.renew_ns = now
                .boottime_ns
                .saturating_add((u64::from(held.ttl_ms) * NS_PER_MS / 12).max(RETRY_MIN_NS));
        }
    }

    /// Returns whether a queued call should still be sent, and removes it otherwise, because it
    /// will get no response. A release is sent even if abandoned.
    pub(super) fn confirm_send(&mut self, id: u64) -> bool {
        let Some(call) = self.calls.get(&id) else { return false };
        let is_wanted = !call.given_up || matches!(call.what, CallPurpose::Release { .. });
        if !is_wanted {
            self.calls.remove(&id);
        }
        is_wanted
    }

    /// Handles the response to a call sent at `sent`. Returns false if the call is unknown, which
    /// happens after the engine closes.
    pub(super) fn finished(
        &mut self,
        id: u64,
        sent: Moment,
        answer: LockServiceResult,
        now: Moment,
        out: &mut DeferredEffects,
    ) -> bool {
        let Some(call) = self.calls.remove(&id) else { return false };
        let key = call.key;
        let entry = self.entries.entry(key.clone()).or_default();
        if entry.busy == Some(id) {
            entry.busy = None;
        }
        match (call.what, answer) {
            (CallPurpose::Acquire { session, req, .. }, LockServiceResult::Attempt(attempt)) => {
                let asker = (!call.given_up).then_some((session, req));
                self.attempted(&key, asker, attempt, sent, now, out);
            }
            (
                CallPurpose::Confirm { session, req, service_token },
                LockServiceResult::Done(renewed),
            ) if !call.given_up => {
                self.confirmed(&key, (session, req), service_token, renewed, sent, now, out);
            }
            (CallPurpose::Release { done: Some(done) }, LockServiceResult::Done(released)) => {
                match released {
                    Ok(true) => out.answer(done, Outcome::Released),
                    Ok(false) => out.answer(done, Outcome::NotHolder { current: Token(0) }),
                    Err(error) => out.fail(done, error),
                }
            }
            (CallPurpose::Renew { token, ttl_ms, done }, LockServiceResult::Done(renewed)) => {
                self.renewed(&key, token, ttl_ms, done, renewed, sent, now, out)
            }
            _ => {}
        }
        self.pump(&key, now, out);
        true
    }

    fn attempted(
        &mut self,
        key: &Key,
        asker: Option<(SessionId, u64)>,
        attempt: Result<AcquireOutcome>,
        sent: Moment,
        now: Moment,
        out: &mut DeferredEffects,
    ) {
        let again_ns = self.again_ns(now);
        let Some(entry) = self.entries.get_mut(key) else { return };
        let at = asker.and_then(|(session, req)| {
            entry.queue.iter().position(|a| a.session == session && a.req == req)
        });
        let (token, at) = match (attempt, at) {
            (Ok(AcquireOutcome::Acquired { token }), Some(at)) => (token, at),
            (Ok(AcquireOutcome::Acquired { token }), None) => {
                // The requester is gone, so release the grant. Without fencing tokens the release
                // could free a newer grant, so skip it if this process holds the key again.
                if entry.held.is_none() || self.terms.caps.fencing {
                    entry.releases.push_back((token, None));
                }
                return;
            }
            (Ok(AcquireOutcome::Held { token }), Some(at)) => {
                if entry.queue.get(at).is_some_and(|a| a.until_ns.is_some()) {
                    entry.again_ns = again_ns;
                } else if let Some(ask) = entry.queue.remove(at) {
                    out.answer(
                        ask.done,
                        Outcome::Held(Obstacle { token: Token(token), ..Obstacle::default() }),
                    );
                }
                return;
            }
            (Err(error), Some(_)) => {
                if let Some((session, req)) = asker {
                    self.trouble(key, session, req, error, now, out);
                }
                return;
            }
            (_, None) => return,
        };
        let Some((session, req, ttl_ms)) =
            entry.queue.get(at).map(|a| (a.session, a.req, a.ttl_ms))
        else {
            return;
        };
        if let Err(error) = self.acceptable(key, token) {
            if let Some(entry) = self.entries.get_mut(key) {
                entry.releases.push_back((token, None));
            }
            return self.trouble(key, session, req, error, now, out);
        }
        let (caps, limit) = (self.terms.caps, self.terms.limit);
        let left = left_ns(ttl_ms, sent, now);
        let ttl = Duration::from_millis(u64::from(ttl_ms));
        // If a slow response used up half of the TTL, renew before reporting the grant.
        if left < ns(ttl) / 2 && caps.renew {
            let verb = ServiceOperation::Renew { token, ttl: caps.ttl(ttl) };
            let what = CallPurpose::Confirm { session, req, service_token: token };
            self.begin(key, what, verb, limit, now, out);
        } else if left == 0 {
            self.late(key, (session, req), token, now, out);
        } else {
            self.grant(key, (session, req), token, sent, now, out);
        }
    }

    /// Releases a grant that expired, or could not be renewed, before it was reported.
    fn late(
        &mut self,
        key: &Key,
        (session, req): (SessionId, u64),
        token: u64,
        now: Moment,
        out: &mut DeferredEffects,
    ) {
        if let Some(entry) = self.entries.get_mut(key) {
            entry.releases.push_back((token, None));
        }
        let error =
            Error::new(Status::Unavailable, "the grant expired before the lock service confirmed it");
        self.trouble(key, session, req, error, now, out);
    }

    #[allow(clippy::too_many_arguments)] // The arguments are those of a call and its result.
    fn confirmed(
        &mut self,
        key: &Key,
        asker: (SessionId, u64),
        token: u64,
        renewed: Result<bool>,
        sent: Moment,
        now: Moment,
        out: &mut DeferredEffects,
    ) {
        let position =
            |q: &VecDeque<QueuedAcquisition>| q.iter().position(|a| (a.session, a.req) == asker);
        let Some(ttl_ms) = self
            .entries
            .get(key)
            .and_then(|e| position(&e.queue).and_then(|at| e.queue.get(at)).map(|a| a.ttl_ms))
        else {
            // The request was cancelled during the renewal.
            if let Some(entry) = self.entries.get_mut(key) {
                entry.releases.push_back((token, None));
            }
            return;
        };
        match renewed {
            Ok(true) if left_ns(ttl_ms, sent, now) > 0 => {
                self.grant(key, asker, token, sent, now, out)
            }
            _ => self.late(key, asker, token, now, out),
        }
    }

    /// Validates a fencing token from the service: it must be in range, higher than the last token
    /// seen for the key, and not used by another grant of this process.
    fn acceptable(&mut self, key: &Key, token: u64) -> Result<()> {
        if !self.terms.caps.fencing {
            return Ok(());
        }
        if token == 0 || token > TOKEN_MAX {
            return Err(Error::new(
                Status::ServiceFailed,
                format!("token {token} from the lock service is outside the range 1..=2^63-1"),
            ));
        }
        let seen = self.highest.get(key).copied().unwrap_or(0);
        if token <= seen || self.live.contains(&token) {
            let why = format!(
                "token {token} from the lock service is invalid: fencing tokens must be \
                 unique and increasing, and the previous token was {seen}"
            );
            return Err(Error::new(Status::ServiceFailed, why).with_token(seen));
        }
        // Bounds memory. Clearing only weakens this sanity check on the service.
        if self.highest.len() >= HIGHEST_MAX {
            self.highest.clear();
        }
        self.highest.insert(key.clone(), token);
        Ok(())
    }

    fn grant(
        &mut self,
        key: &Key,
        asker: (SessionId, u64),
        service_token: u64,
        sent: Moment,
        now: Moment,
        out: &mut DeferredEffects,
    ) {
        let token = if self.terms.caps.fencing { service_token } else { self.last_token + 1 };
        let Some(entry) = self.entries.get_mut(key) else { return };
        let Some(at) = entry.queue.iter().position(|a| (a.session, a.req) == asker) else { return };
        let Some(ask) = entry.queue.remove(at) else { return };
        let token = Token(token);
        self.last_token = self.last_token.max(token.0);
        let held = ServiceGrant {
            session: ask.session,
            req: ask.req,
            token,
            service_token,
            ttl_ms: ask.ttl_ms,
            auto: ask.auto,
            sent,
            since: now,
            renew_ns: renew_ns(sent, ask.ttl_ms),
        };
        let remaining_ms = held.left_ns(now) / NS_PER_MS;
        entry.held = Some(held);
        self.live.insert(token.0);
        out.answer(ask.done, Outcome::Granted { token, remaining_ms });
    }

    #[allow(clippy::too_many_arguments)] // The arguments are those of a call and its result.
    fn renewed(
        &mut self,
        key: &Key,
        token: Token,
        ttl_ms: u32,
        done: Option<crate::engine::Completion>,
        renewed: Result<bool>,
        sent: Moment,
        now: Moment,
        out: &mut DeferredEffects,
    ) {
        let held =
            self.entries.get_mut(key).and_then(|e| e.held.as_mut()).filter(|h| h.token == token);
        let outcome = match (renewed, held) {
            (Ok(true), Some(held)) => {
                if sent.boottime_ns >= held.sent.boottime_ns {
                    (held.sent, held.ttl_ms, held.renew_ns) =
                        (sent, ttl_ms, renew_ns(sent, ttl_ms));
                    out.renewed.push(RenewedGrant { session: held.session, token, ttl_ms, sent });
                }
                Ok(Outcome::Renewed { remaining_ms: u64::from(ttl_ms), clock_ms: 0 })
            }
            (Ok(false), Some(_)) => {
                self.lost(key, out);
                Ok(Outcome::NotHolder { current: Token(0) })
            }
            (Ok(_), None) => Ok(Outcome::NotHolder { current: Token(0) }),
            (Err(error), _) => {
                tracing::warn!(%key, %error, "cannot renew a grant with the lock service");
                self.retry_renewal(key, now);
                Err(error)
            }
        };
        out.answers.extend(done.map(|done| (done, outcome)));
    }
}

/// Returns the time of the next renewal: a third of the TTL after the last one was sent.
fn renew_ns(sent: Moment, ttl_ms: u32) -> u64 {
    sent.boottime_ns.saturating_add(u64::from(ttl_ms) * NS_PER_MS / 3)
}
