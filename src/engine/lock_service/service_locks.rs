//! State of the locks that this process holds or has requested from the host's lock service. This
//! module uses no I/O, threads or clocks.
//!
//! A call is *abandoned* if it has timed out, or if it is a blocking acquire whose request has left
//! the wait queue, for example because it was cancelled. Nothing waits for the response to an
//! abandoned call. Apart from abandoned calls, each key has at most one mutating call in flight.
//!
//! Operations, responses and timers record their effects in a [`DeferredEffects`]. The parent
//! module executes those effects after it releases the mutex that protects this state.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, HashMap, HashSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::grant::{Renewal, RequestedTtl, ServiceGrant};
use super::releases::Release;
use crate::base::clock::NS_PER_MS;
use crate::base::sync::lock;
use crate::base::{Error, Key, Moment, Result, Rng, SessionId, Status, Token};
use crate::engine::Completion;
use crate::engine::lock_service::plug::{AcquireOutcome, Capabilities, unsupported};
use crate::ledger::{
    ComponentOp, Event, InvalidField, LedgerCounts, LimitKind, LockConflict, LockMode, Op, Outcome,
    Params, Rejection, RenewalMode, Request, SessionInfo, Spec, WaitAbortReason, WaiterView,
};

/// Settings of the lock service adapter. They do not change after startup.
pub(super) struct ServiceSettings {
    pub(super) caps: Capabilities,
    pub(super) params: Params,
    /// Timeout for one call.
    pub(super) timeout: Duration,
    /// Mean interval between a waiter's acquire attempts.
    pub(super) poll_interval: Duration,
}

pub(super) struct LockServiceCall {
    pub(super) id: u64,
    pub(super) key: Key,
    pub(super) operation: ServiceOperation,
    pub(super) timeout: Duration,
}

#[derive(Clone, Copy)]
pub(super) enum ServiceOperation {
    TryAcquire { ttl: Duration },
    Acquire { ttl: Duration, wait: Duration },
    Release(Release),
    Renew { token: u64, ttl: Duration },
    Trim { token: u64, ttl: Duration },
}

pub(super) enum LockServiceResult {
    Attempt(Result<AcquireOutcome>),
    Done(Result<bool>),
}

/// A grant whose holder must now count `ttl_ms` from `sent_at`.
pub(super) struct RenewedGrant {
    pub(super) session: SessionId,
    pub(super) token: Token,
    pub(super) ttl_ms: u32,
    pub(super) sent_at: Moment,
}

impl RenewedGrant {
    pub(super) fn of(grant: &ServiceGrant) -> RenewedGrant {
        let ServiceGrant { session, token, ttl_ms, sent_at, .. } = *grant;
        RenewedGrant { session, token, ttl_ms, sent_at }
    }
}

/// Effects of a state change, executed after the mutex that protects the state is released.
#[derive(Default)]
pub(super) struct DeferredEffects {
    pub(super) renewed: Vec<RenewedGrant>,
    pub(super) events: Vec<Event>,
    pub(super) results: Vec<(Completion, Result<Outcome>)>,
    pub(super) calls: Vec<LockServiceCall>,
    /// Whether a new timer is earlier than all existing timers.
    pub(super) has_earlier_deadline: bool,
}

impl DeferredEffects {
    pub(super) fn complete(&mut self, done: Completion, outcome: Outcome) {
        self.results.push((done, Ok(outcome)));
    }

    pub(super) fn fail(&mut self, done: Completion, error: Error) {
        self.results.push((done, Err(error)));
    }
}

pub(super) struct QueuedAcquisition {
    pub(super) session: SessionId,
    pub(super) req: u64,
    pub(super) ttl: RequestedTtl,
    /// Wait deadline in CLOCK_BOOTTIME nanoseconds, or `None` for a try-acquire.
    pub(super) deadline_ns: Option<u64>,
    pub(super) queued_at: Moment,
    /// Error of the last attempt, if it failed.
    pub(super) last_error: Option<Error>,
    /// Set if the deadline was extended to wait for a response.
    pub(super) is_overdue: bool,
    pub(super) done: Completion,
}

/// An explicit renewal requested by the holder.
pub(super) struct QueuedRenewal {
    pub(super) token: Token,
    pub(super) ttl_ms: u32,
    /// Whether the holder has given the grant up.
    pub(super) is_trim: bool,
    pub(super) done: Completion,
}

/// State of a key that is held, requested, or being released.
#[derive(Default)]
pub(super) struct ServiceKeyState {
    pub(super) held: Option<ServiceGrant>,
    /// ID of the key's in-flight call.
    pub(super) in_flight_call: Option<u64>,
    /// Pending releases, each with an optional completion.
    pub(super) releases: VecDeque<(Release, Option<Completion>)>,
    pub(super) renewals: VecDeque<QueuedRenewal>,
    pub(super) queue: VecDeque<QueuedAcquisition>,
    /// Time of the next acquire attempt, in CLOCK_BOOTTIME nanoseconds.
    pub(super) next_attempt_ns: u64,
    /// Time of the key's earliest timer, in CLOCK_BOOTTIME nanoseconds.
    pub(super) timer_ns: Option<u64>,
}

impl ServiceKeyState {
    fn is_empty(&self) -> bool {
        self.held.is_none()
            && self.in_flight_call.is_none()
            && self.releases.is_empty()
            && self.renewals.is_empty()
            && self.queue.is_empty()
    }

    pub(super) fn held_by(&self, session: SessionId, token: Token) -> Option<&ServiceGrant> {
        self.held.as_ref().filter(|h| h.session == session && h.token == token)
    }
}

pub(super) enum CallPurpose {
    Acquire {
        session: SessionId,
        req: u64,
        is_blocking: bool,
    },
    /// Renews a grant that arrived with less than half of its TTL left, before the grant is
    /// returned to the requester.
    Confirm {
        session: SessionId,
        req: u64,
        service_token: u64,
    },
    Release {
        release: Release,
        done: Option<Completion>,
    },
    Renew {
        renewal: Renewal,
        done: Option<Completion>,
    },
}

pub(super) struct InFlightCall {
    pub(super) key: Key,
    pub(super) purpose: CallPurpose,
    pub(super) is_abandoned: bool,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DeadlineTarget {
    Key(Key),
    Call(u64),
    FailedReleases,
}

struct LocalSession {
    name: String,
    ttl_ms: u32,
}

pub(super) struct ServiceLocks {
    pub(super) settings: ServiceSettings,
    pub(super) rng: Box<dyn Rng>,
    sessions: BTreeMap<u64, LocalSession>,
    pub(super) entries: HashMap<Key, ServiceKeyState>,
    pub(super) calls: HashMap<u64, InFlightCall>,
    pub(super) timers: BinaryHeap<Reverse<(u64, DeadlineTarget)>>,
    /// The releases that wait for a retry, oldest first.
    pub(super) failed_releases: VecDeque<(Key, Release)>,
    pub(super) has_release_timer: bool,
    /// Highest token seen per key, for at most [`TRACKED_KEYS_MAX`] keys.
    pub(super) highest_tokens: HashMap<Key, u64>,
    /// Tokens of the grants that this process holds.
    pub(super) held_tokens: HashSet<u64>,
    next_session: u64,
    pub(super) next_call: u64,
    pub(super) last_token: u64,
    pub(super) closed: bool,
}

/// Maximum number of keys whose highest token is kept. The kept tokens are used to check that the
/// service's tokens increase.
pub(super) const TRACKED_KEYS_MAX: usize = 1 << 16;

/// The releases of a closing session.
struct CompletionGroup {
    remaining: usize,
    failed: Option<Error>,
    done: Option<Completion>,
}

/// Returns a completion for each of `n` releases. After the last, `done` receives the last error,
/// or [`Outcome::Closed`] if there was none.
fn split_completion(n: usize, done: Completion) -> Vec<Completion> {
    let group = CompletionGroup { remaining: n, failed: None, done: Some(done) };
    let shared = Arc::new(Mutex::new(group));
    let completion = |_| -> Completion {
        let shared = shared.clone();
        Box::new(move |result| {
            // Mutex poisoning can be ignored: no update leaves the counters inconsistent.
            let mut group = lock(&shared);
            group.remaining -= 1;
            group.failed = result.err().or(group.failed.take());
            if group.remaining == 0
                && let Some(done) = group.done.take()
            {
                let failed = group.failed.take();
                drop(group);
                done(failed.map_or(Ok(Outcome::Closed), Err));
            }
        })
    };
    (0..n).map(completion).collect()
}

impl ServiceLocks {
    pub(super) fn new(settings: ServiceSettings, rng: Box<dyn Rng>) -> ServiceLocks {
        ServiceLocks {
            settings,
            rng,
            sessions: BTreeMap::new(),
            entries: HashMap::new(),
            calls: HashMap::new(),
            timers: BinaryHeap::new(),
            failed_releases: VecDeque::new(),
            has_release_timer: false,
            highest_tokens: HashMap::new(),
            held_tokens: HashSet::new(),
            next_session: 1,
            next_call: 1,
            last_token: 0,
            closed: false,
        }
    }

    /// Starts an operation. The result is added to `effects` at once or, if the operation must
    /// wait, to the effects of a later state change.
    pub(super) fn submit(
        &mut self,
        request: &Request,
        is_trim: bool,
        done: Completion,
        now: Moment,
        effects: &mut DeferredEffects,
    ) {
        if self.closed {
            return effects.fail(done, Status::Closed.into());
        }
        let session = request.session;
        let known = self.sessions.contains_key(&session.0);
        match &request.op {
            Op::OpenSession { name, ttl_ms, .. } => self.open(name, *ttl_ms, done, effects),
            Op::Tick => effects.complete(done, Outcome::Ticked),
            Op::ForceRelease { .. } | Op::ForceReleaseUpTo { .. } => {
                effects.fail(done, unsupported("force_release"))
            }
            Op::Component(ComponentOp::Schedules(_)) => {
                effects.fail(done, unsupported("orchestrator"))
            }
            Op::Component(ComponentOp::IssuedLeases(_)) => {
                effects.fail(done, unsupported("issued_leases"))
            }
            Op::Component(ComponentOp::Claims(_)) => effects.fail(done, unsupported("once")),
            Op::Component(ComponentOp::Acl(_)) => effects.fail(done, unsupported("set_acl")),
            Op::Component(_)
            | Op::Client(_)
            | Op::Audited(_)
            | Op::EndSessions { .. }
            | Op::EndSessionsUpTo { .. } => {
                effects.fail(done, unsupported("cluster administration"))
            }
            Op::Revoke { .. } | Op::RevokeUpTo { .. } => effects.fail(done, unsupported("revoke")),
            Op::Annotate { .. } => effects.fail(done, unsupported("annotate")),
            Op::HandOver { .. } => effects.fail(done, unsupported("resign_to")),
            Op::TakeOver { .. } => effects.fail(done, unsupported("take_over")),
            Op::CloseSession if !known => effects.complete(done, Outcome::Closed),
            _ if !known => effects.complete(done, Outcome::Rejected(Rejection::NoSession)),
            Op::RenewSession => {
                let ttl_ms = self.sessions.get(&session.0).map_or(0, |s| s.ttl_ms);
                effects.complete(
                    done,
                    Outcome::Renewed { remaining_ms: u64::from(ttl_ms), clock_ms: 0 },
                );
            }
            Op::CloseSession => self.close_session(session, done, now, effects),
            Op::Acquire { key, spec, wait_ms, req } => {
                self.acquire(session, key, spec, *wait_ms, *req, done, now, effects)
            }
            Op::AcquireAll { .. } => effects.fail(done, unsupported("acquire_all")),
            Op::Cancel { keys, req } => self.cancel(session, keys, *req, done, now, effects),
            Op::Release { key, token } => self.release(session, key, *token, done, now, effects),
            Op::ReleaseAll => effects.fail(done, unsupported("a release without a token")),
            Op::Renew { key, token, ttl_ms } => self.renew(
                session,
                key,
                QueuedRenewal { token: *token, ttl_ms: *ttl_ms, is_trim, done },
                now,
                effects,
            ),
        }
    }

    fn open(&mut self, name: &str, ttl_ms: u32, done: Completion, effects: &mut DeferredEffects) {
        let max = self.settings.params.max_sessions;
        if self.sessions.len() as u64 >= max {
            return effects.complete(
                done,
                Outcome::Rejected(Rejection::Limit { kind: LimitKind::Sessions, max }),
            );
        }
        let id = self.next_session;
        self.next_session += 1;
        self.sessions.insert(id, LocalSession { name: name.to_owned(), ttl_ms });
        effects.complete(
            done,
            Outcome::Session { id: SessionId(id), remaining_ms: u64::from(ttl_ms) },
        );
    }

    pub(super) fn abandon_session(&mut self, session: SessionId) {
        let grants = self.entries.values_mut().filter_map(|entry| entry.held.as_mut());
        grants.filter(|grant| grant.session == session).for_each(|grant| grant.auto_renew = false);
    }

    fn close_session(
        &mut self,
        session: SessionId,
        done: Completion,
        now: Moment,
        effects: &mut DeferredEffects,
    ) {
        self.sessions.remove(&session.0);
        let keys: Vec<Key> = self
            .entries
            .iter()
            .filter(|(_, e)| e.queue.iter().any(|queued| queued.session == session))
            .map(|(k, _)| k.clone())
            .collect();
        for key in keys {
            for request in self.take_requests(&key, |queued| queued.session == session) {
                effects.complete(request.done, Outcome::WaitEnded(WaitAbortReason::SessionClosed));
            }
            self.advance(&key, now, effects);
        }
        let is_held = |e: &ServiceKeyState| e.held.as_ref().is_some_and(|h| h.session == session);
        let keys: Vec<Key> =
            self.entries.iter().filter(|(_, e)| is_held(e)).map(|(k, _)| k.clone()).collect();
        if keys.is_empty() {
            return effects.complete(done, Outcome::Closed);
        }
        for (key, done) in keys.iter().zip(split_completion(keys.len(), done)) {
            self.queue_release(key, Release::of, Some(done));
            self.advance(key, now, effects);
        }
    }

    /// Drops a grant locally and queues its release at the service.
    pub(super) fn queue_release(
        &mut self,
        key: &Key,
        release: fn(u64) -> Release,
        done: Option<Completion>,
    ) {
        let Some(entry) = self.entries.get_mut(key) else { return };
        if let Some(held) = entry.held.take() {
            self.held_tokens.remove(&held.token.0);
            entry.releases.push_back((release(held.service_token), done));
            entry.next_attempt_ns = 0;
        }
    }

    /// Returns an error if `spec` requires a feature or TTL that the service does not support.
    fn spec_error(&self, spec: &Spec) -> Option<Error> {
        let missing = match spec.mode {
            LockMode::Shared => Some("shared locks"),
            LockMode::Semaphore { .. } => Some("semaphores"),
            LockMode::Exclusive if spec.lock_delay_ms > 0 => Some("lock_delay"),
            LockMode::Exclusive if !spec.metadata.is_empty() => Some("metadata"),
            LockMode::Exclusive => None,
        };
        let ttl = Duration::from_millis(u64::from(spec.ttl_ms));
        match missing {
            Some(operation) => Some(unsupported(operation)),
            None if ttl > self.settings.caps.ttl_max => Some(Error::invalid(
                "ttl",
                format_args!(
                    "{ttl:?} exceeds the lock service's maximum of {:?}",
                    self.settings.caps.ttl_max
                ),
            )),
            None => None,
        }
    }

    #[allow(clippy::too_many_arguments)] // The fields of one operation.
    fn acquire(
        &mut self,
        session: SessionId,
        key: &Key,
        spec: &Spec,
        wait_ms: Option<u64>,
        req: u64,
        done: Completion,
        now: Moment,
        effects: &mut DeferredEffects,
    ) {
        if let Some(error) = self.spec_error(spec) {
            return effects.fail(done, error);
        }
        let (params, used) = (self.settings.params, self.entries.len() as u64);
        if spec.ttl_ms < params.min_ttl_ms || spec.ttl_ms > params.max_ttl_ms {
            return effects
                .complete(done, Outcome::Rejected(Rejection::Invalid(InvalidField::Ttl)));
        }
        if used >= params.max_locks && !self.entries.contains_key(key) {
            return effects.complete(
                done,
                Outcome::Rejected(Rejection::Limit {
                    kind: LimitKind::Locks,
                    max: params.max_locks,
                }),
            );
        }
        let deadline_ns = wait_ms
            .filter(|w| *w > 0)
            .map(|w| now.boottime_ns.saturating_add(w.saturating_mul(NS_PER_MS)));
        // Only renewals can stretch a bounded TTL to the requested one. A gate's TTL is the outage
        // that its host has chosen to survive, so it must not be shortened.
        let is_bounded = self.settings.caps.renew && spec.renew != RenewalMode::Gate;
        let bound = self.sessions.get(&session.0).filter(|_| is_bounded);
        let ttl = RequestedTtl {
            ttl_ms: spec.ttl_ms,
            bound_ms: bound.map_or(u32::MAX, |session| session.ttl_ms),
            is_manual: spec.renew == RenewalMode::Manual,
        };
        let entry = self.entries.entry(key.clone()).or_default();
        if deadline_ns.is_none() {
            if let Some(held) = &entry.held {
                let remaining_ms = held.remaining_ns(now) / NS_PER_MS;
                return effects.complete(
                    done,
                    Outcome::Held(LockConflict {
                        token: held.token,
                        session: held.session,
                        remaining_ms,
                        delay_ms: 0,
                    }),
                );
            }
            if entry.queue.iter().any(|queued| queued.deadline_ns.is_some()) {
                return effects.complete(done, Outcome::Held(LockConflict::default()));
            }
        } else if entry.queue.len() as u64 >= u64::from(params.max_waiters_per_key) {
            let max = u64::from(params.max_waiters_per_key);
            return effects.complete(
                done,
                Outcome::Rejected(Rejection::Limit { kind: LimitKind::WaitersPerKey, max }),
            );
        }
        entry.queue.push_back(QueuedAcquisition {
            session,
            req,
            ttl,
            deadline_ns,
            queued_at: now,
            last_error: None,
            is_overdue: false,
            done,
        });
        self.advance(key, now, effects);
    }

    fn cancel(
        &mut self,
        session: SessionId,
        keys: &[Key],
        req: u64,
        done: Completion,
        now: Moment,
        effects: &mut DeferredEffects,
    ) {
        for key in keys {
            if let Some(request) = self
                .take_requests(key, |queued| queued.session == session && queued.req == req)
                .pop()
            {
                effects.complete(request.done, Outcome::WaitEnded(WaitAbortReason::Cancelled));
                effects.complete(done, Outcome::Cancelled { was_granted: false });
                return self.advance(key, now, effects);
            }
            let Some(entry) = self.entries.get(key) else { continue };
            if entry.held.as_ref().is_some_and(|h| h.session == session && h.req == req && req != 0)
            {
                self.queue_release(key, Release::of, None);
                effects.complete(done, Outcome::Cancelled { was_granted: true });
                return self.advance(key, now, effects);
            }
        }
        effects.complete(done, Outcome::Cancelled { was_granted: false });
    }

    fn release(
        &mut self,
        session: SessionId,
        key: &Key,
        token: Token,
        done: Completion,
        now: Moment,
        effects: &mut DeferredEffects,
    ) {
        match self.entries.get(key).and_then(|e| e.held_by(session, token)) {
            Some(_) => {
                self.queue_release(key, Release::of, Some(done));
                self.advance(key, now, effects);
            }
            None => effects.complete(done, Outcome::NotHolder { current: self.current_token(key) }),
        }
    }

    fn current_token(&self, key: &Key) -> Token {
        self.entries.get(key).and_then(|e| e.held.as_ref()).map_or(Token(0), |h| h.token)
    }

    fn renew(
        &mut self,
        session: SessionId,
        key: &Key,
        renewal: QueuedRenewal,
        now: Moment,
        effects: &mut DeferredEffects,
    ) {
        let caps = self.settings.caps;
        let current = self.current_token(key);
        let Some(entry) =
            self.entries.get_mut(key).filter(|e| e.held_by(session, renewal.token).is_some())
        else {
            return effects.complete(renewal.done, Outcome::NotHolder { current });
        };
        if !caps.renew {
            return effects.fail(renewal.done, unsupported("renew"));
        }
        if Duration::from_millis(u64::from(renewal.ttl_ms)) > caps.ttl_max {
            return effects
                .complete(renewal.done, Outcome::Rejected(Rejection::Invalid(InvalidField::Ttl)));
        }
        entry.renewals.push_back(renewal);
        self.advance(key, now, effects);
    }

    /// Fails all pending requests with [`Status::Closed`]. Returns the releases that the service
    /// has not answered, if they may be repeated.
    pub(super) fn close(&mut self, effects: &mut DeferredEffects) -> Vec<(Key, Release)> {
        self.closed = true;
        let mut unanswered: Vec<_> = self.failed_releases.drain(..).collect();
        for (key, entry) in self.entries.drain() {
            unanswered.extend(entry.releases.iter().map(|(release, _)| (key.clone(), *release)));
            let renewals = entry.renewals.into_iter().map(|queued| queued.done);
            let releases = entry.releases.into_iter().filter_map(|(_, done)| done);
            entry
                .queue
                .into_iter()
                .map(|queued| queued.done)
                .chain(renewals)
                .chain(releases)
                .for_each(|d| effects.fail(d, Status::Closed.into()));
        }
        for (_, call) in self.calls.drain() {
            if let CallPurpose::Release { release, .. } = call.purpose {
                unanswered.push((call.key, release));
            }
            if let CallPurpose::Release { done: Some(done), .. }
            | CallPurpose::Renew { done: Some(done), .. } = call.purpose
            {
                effects.fail(done, Status::Closed.into());
            }
        }
        self.timers.clear();
        if self.settings.caps.fencing { unanswered } else { Vec::new() }
    }

    /// Removes the key's entry if it has no grant, request or in-flight call.
    pub(super) fn remove_if_idle(&mut self, key: &Key) {
        if self.entries.get(key).is_some_and(ServiceKeyState::is_empty) {
            self.entries.remove(key);
        }
    }

    pub(super) fn held(&self, key: &Key) -> Option<(&ServiceGrant, &str)> {
        let held = self.entries.get(key)?.held.as_ref()?;
        Some((held, self.name(held.session)))
    }

    fn name(&self, session: SessionId) -> &str {
        self.sessions.get(&session.0).map_or("", |s| s.name.as_str())
    }

    pub(super) fn waiters(&self, key: &Key, now: Moment) -> Vec<WaiterView> {
        let waiter = |queued: &QueuedAcquisition| WaiterView {
            session: queued.session,
            name: self.name(queued.session).to_owned(),
            req: queued.req,
            mode: LockMode::Exclusive,
            waited_ms: queued.queued_at.elapsed_ns(now) / NS_PER_MS,
            metadata: Vec::new(),
        };
        self.entries
            .get(key)
            .map(|e| {
                e.queue.iter().filter(|queued| queued.deadline_ns.is_some()).map(waiter).collect()
            })
            .unwrap_or_default()
    }

    pub(super) fn sessions(&self) -> Vec<SessionInfo> {
        let info = |(id, s): (&u64, &LocalSession)| SessionInfo {
            id: SessionId(*id),
            name: s.name.clone(),
            ttl_ms: s.ttl_ms,
            remaining_ms: u64::from(s.ttl_ms),
        };
        self.sessions.iter().map(info).collect()
    }

    pub(super) fn counts(&self) -> LedgerCounts {
        let locks =
            self.entries.values().map(|e| u64::from(e.held.is_some()) + e.queue.len() as u64).sum();
        LedgerCounts {
            sessions: self.sessions.len() as u64,
            keys: self.entries.len() as u64,
            locks,
            last_token: if self.settings.caps.fencing { self.last_token } else { 0 },
            clamped: 0,
        }
    }
}
