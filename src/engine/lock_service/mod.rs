//! Adapter for an external lock service that the host provides. The adapter is an engine.
//!
//! The service alone decides who holds a lock. Sessions, wait queues and deadlines are local to
//! this process. Calls to the service may be slow, hang or panic, and a holder must still stop
//! using a lock before the service expires the lock.
//!
//! - Calls run on thread pools, so a hung call delays no deadline. A call that exceeds its timeout
//!   is *abandoned*: its thread may stay blocked, but the engine stops waiting for it.
//! - A grant's TTL is measured from the send time of the call that acquired or last renewed the
//!   grant. A safety margin is subtracted from the TTL. The service starts its own timer later, on
//!   receipt, so the local deadline passes first.
//! - Automatic renewal starts after a third of the TTL. If no renewal succeeds before the local
//!   deadline, the grant is reported as lost.
//! - A grant must not outlast a crashed holder by more than the session's TTL, so that TTL bounds
//!   what the adapter requests from the service. The adapter itself renews a manual grant with a
//!   longer TTL, until that TTL has elapsed.
//! - A renewal whose outcome is unknown may take effect at any time, even after a later renewal.
//!   The holder therefore adopts a shorter TTL before the renewal is sent, and if the renewal
//!   fails, its TTL becomes the bound for the rest of the grant.
//! - If a grant arrives with less than half of its TTL left and the service supports renewal, the
//!   adapter renews the grant before returning it to the requester. The adapter never returns a
//!   grant that has already expired.
//! - A grant whose requester has cancelled or timed out is released. There is one exception. If the
//!   service has no fencing tokens and this process has acquired the key again, the adapter skips
//!   the release, because the release could free the newer grant.
//! - A release that fails is repeated if the service has fencing tokens (see `releases`).

mod grant;
pub mod plug;
mod releases;
mod service_locks;
mod state_machine;
mod thread_pools;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::time::Duration;

use self::releases::Release;
use self::service_locks::{
    DeferredEffects, LockServiceCall, LockServiceResult, ServiceLocks, ServiceOperation,
    ServiceSettings,
};
use self::thread_pools::{CallKind, CallThreadPools};
use super::delivery::OutcomeDelivery;
use super::{Backend, Completion, EngineKind, EventSink, KeyWatch, LedgerReader, LocalRead};
use crate::base::clock::NS_PER_MS;
use crate::base::interrupt::receive_within;
use crate::base::{
    Clock, Error, Key, Moment, NodeId, Result, Rng, SessionId, Status, Token, process, thread,
};
use crate::engine::lock_service::plug::{
    AcquireOutcome, Capabilities, HandoverService, LockService, ReportedHolder, unsupported,
};
use crate::ledger::{
    HolderView, KeyPattern, LockMode, LockView, OldestHolder, Params, Query, QueryResult, Request,
};

/// How long `close` waits for the in-flight calls of each thread pool.
const CLOSE_WAIT: Duration = Duration::from_secs(1);

/// Options for [`LockServiceEngine`].
pub struct LockServiceEngineOptions {
    /// Limits on sessions, locks, waiters and TTLs.
    pub params: Params,
    /// Timeout for one call to the service.
    pub timeout: Duration,
    /// Mean interval between a waiter's acquire attempts. Each interval has up to 25% jitter.
    pub poll_interval: Duration,
}

struct LockServiceEngineCore {
    service: Arc<dyn LockService>,
    caps: Capabilities,
    node: NodeId,
    timeout: Duration,
    clock: Arc<dyn Clock>,
    locks: Mutex<ServiceLocks>,
    pools: CallThreadPools,
    delivery: OutcomeDelivery,
    generation: u64,
}

/// An engine backed by the host's lock service. Methods may be called from any thread except those
/// that run completion and event callbacks.
pub struct LockServiceEngine {
    core: Arc<LockServiceEngineCore>,
}

impl std::fmt::Debug for LockServiceEngine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LockServiceEngine")
            .field("node", &self.core.node)
            .field("caps", &self.core.caps)
            .finish_non_exhaustive()
    }
}

/// Calls host code and converts a panic into an error.
fn catch_panic<R>(call: impl FnOnce() -> Result<R>) -> Result<R> {
    catch_unwind(AssertUnwindSafe(call))
        .unwrap_or_else(|_| Err(Error::new(Status::ServiceFailed, "the lock service panicked")))
}

impl LockServiceEngineCore {
    fn now(&self) -> Moment {
        Moment::now(&*self.clock)
    }

    fn locks(&self) -> Result<MutexGuard<'_, ServiceLocks>> {
        self.locks.lock().map_err(|_| {
            Error::new(Status::Poisoned, "a panic has poisoned the lock service adapter")
        })
    }

    /// Applies `change` while holding the mutex of `self.locks`. Then releases the mutex, and
    /// executes the calls and callbacks that `change` requested.
    fn step<R>(
        self: &Arc<LockServiceEngineCore>,
        change: impl FnOnce(&mut ServiceLocks, Moment, &mut DeferredEffects) -> R,
    ) -> Result<R> {
        let mut effects = DeferredEffects::default();
        let mut locks = self.locks()?;
        let result = change(&mut locks, self.now(), &mut effects);
        // Queue events and results under the mutex, to preserve the order of the changes.
        self.delivery.post(effects.events);
        for (done, outcome) in effects.results {
            self.delivery.post_result(done, outcome);
        }
        drop(locks);
        for r in effects.renewed {
            self.delivery.sink().renewed(r.session, r.token, r.ttl_ms, r.sent_at);
        }
        for call in effects.calls {
            self.start(call);
        }
        if effects.has_earlier_deadline {
            self.delivery.sink().earlier_deadline();
        }
        self.delivery.deliver();
        Ok(result)
    }

    fn start(self: &Arc<LockServiceEngineCore>, mut call: LockServiceCall) {
        let kind = match call.operation {
            ServiceOperation::Acquire { .. } if self.pools.may_wait() => CallKind::Waits,
            ServiceOperation::Acquire { ttl, .. } => {
                // No thread is free for a blocking acquire, so this waiter polls instead.
                call.operation = ServiceOperation::TryAcquire { ttl };
                CallKind::Calls
            }
            ServiceOperation::Renew { .. } | ServiceOperation::Trim { .. } => CallKind::Renewals,
            ServiceOperation::TryAcquire { .. } | ServiceOperation::Release(_) => CallKind::Calls,
        };
        let (this, id, operation) = (self.clone(), call.id, call.operation);
        if let Err(error) = self.pools.submit(kind, Box::new(move || this.execute_call(&call))) {
            tracing::debug!(%error, "cannot start a thread to call the lock service");
            let failed = match operation {
                ServiceOperation::TryAcquire { .. } | ServiceOperation::Acquire { .. } => {
                    LockServiceResult::Attempt(Err(error))
                }
                ServiceOperation::Release(_)
                | ServiceOperation::Renew { .. }
                | ServiceOperation::Trim { .. } => LockServiceResult::Done(Err(error)),
            };
            // `step` fails only after a panic has poisoned the adapter.
            let _ =
                self.step(|locks, now, effects| locks.on_response(id, now, failed, now, effects));
        }
    }

    /// Calls the service. Runs on a pool thread, because the call may block indefinitely.
    fn execute_call(self: &Arc<LockServiceEngineCore>, call: &LockServiceCall) {
        if !self.locks().is_ok_and(|mut locks| locks.confirm_send(call.id)) {
            return;
        }
        let (service, key) = (&self.service, call.key.as_bytes());
        // Read the clock before the call, so that the local TTL starts no later than the service's
        // TTL.
        let sent_at = self.now();
        let response = match call.operation {
            ServiceOperation::TryAcquire { ttl } => LockServiceResult::Attempt(catch_panic(|| {
                service.try_acquire(key, ttl, call.timeout)
            })),
            ServiceOperation::Acquire { ttl, wait } => {
                LockServiceResult::Attempt(catch_panic(|| service.acquire(key, ttl, wait)))
            }
            ServiceOperation::Release(release) => {
                LockServiceResult::Done(self.release(&call.key, release))
            }
            ServiceOperation::Trim { token, ttl } => {
                LockServiceResult::Done(catch_panic(|| service.trim(key, token, ttl, call.timeout)))
            }
            ServiceOperation::Renew { token, ttl } => LockServiceResult::Done(catch_panic(|| {
                service.renew(key, token, ttl, call.timeout)
            })),
        };
        let orphan = match response {
            LockServiceResult::Attempt(Ok(AcquireOutcome::Acquired { token })) => Some(token),
            _ => None,
        };
        let known = self.step(|locks, now, effects| {
            locks.on_response(call.id, sent_at, response, now, effects)
        });
        if let (Some(token), Ok(false)) = (orphan, known) {
            // The engine closed while the call was in flight, so the grant has no owner.
            self.release_at_close(&call.key, Release::of(token));
        }
    }

    fn release(&self, key: &Key, release: Release) -> Result<bool> {
        catch_panic(|| match release.was_refused {
            true => self.service.release_refused(key.as_bytes(), release.token, self.timeout),
            false => self.service.release(key.as_bytes(), release.token, self.timeout),
        })
    }

    fn release_at_close(&self, key: &Key, release: Release) {
        let released = self.release(key, release);
        tracing::debug!(%key, ?released, "tried to release a grant after the engine closed");
    }

    fn submit(
        self: &Arc<LockServiceEngineCore>,
        request: &Request,
        is_trim: bool,
        done: Completion,
    ) {
        let mut slot = Some(done);
        let submitted = self.step(|locks, now, effects| {
            if let Some(done) = slot.take() {
                locks.submit(request, is_trim, done, now, effects);
            }
        });
        if let (Err(error), Some(done)) = (submitted, slot) {
            done(Err(error));
        }
    }
}

impl LockServiceEngine {
    /// Opens an engine backed by `service`.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] if the service's capabilities are inconsistent or its node ID is
    /// invalid, or the service's own error if it cannot return its node ID.
    pub fn open(
        service: Arc<dyn LockService>,
        options: LockServiceEngineOptions,
        clock: Arc<dyn Clock>,
        rng: Box<dyn Rng>,
        sink: Arc<dyn EventSink>,
    ) -> Result<LockServiceEngine> {
        let node = NodeId::new(&catch_panic(|| service.node_id())?)?;
        let caps = catch_panic(|| Ok(service.capabilities()))?;
        caps.check()?;
        let settings = ServiceSettings {
            caps,
            params: options.params,
            timeout: options.timeout,
            poll_interval: options.poll_interval,
        };
        let core = LockServiceEngineCore {
            service,
            caps,
            node,
            timeout: options.timeout,
            clock,
            locks: Mutex::new(ServiceLocks::new(settings, rng)),
            pools: CallThreadPools::new(),
            delivery: OutcomeDelivery::new(sink),
            generation: process::generation(),
        };
        Ok(LockServiceEngine { core: Arc::new(core) })
    }

    /// Returns this node's name in the service.
    pub fn node(&self) -> &NodeId {
        &self.core.node
    }

    /// Calls the service on a pool thread, and waits for the result until the timeout.
    fn call<R: Send + 'static>(
        &self,
        call: impl FnOnce(&dyn LockService, Duration) -> Result<R> + Send + 'static,
    ) -> Result<R> {
        if self.core.locks()?.closed {
            return Err(Status::Closed.into());
        }
        let (tx, rx) = mpsc::sync_channel(1);
        let (service, timeout) = (self.core.service.clone(), self.core.timeout);
        let submitted_at = thread::now();
        // The time in the pool's queue counts. A write that began after its caller had given up
        // could overwrite that caller's next write.
        let job = move || {
            if let Some(left) = timeout.checked_sub(thread::now() - submitted_at) {
                _ = tx.send(catch_panic(|| call(&*service, left)));
            }
        };
        self.core.pools.submit(CallKind::Calls, Box::new(job))?;
        let timed_out =
            |_| Error::new(Status::Unavailable, "the call to the lock service timed out");
        receive_within(&rx, timeout).map_err(timed_out)?
    }

    /// Queries the service for the lock's holder.
    fn query_holder(&self, key: &Key) -> Result<Option<LockView>> {
        let owned_key = key.clone();
        let reported =
            self.call(move |service, timeout| service.holder(owned_key.as_bytes(), timeout))?;
        reported.map(|reported| self.merge_holder(key, reported)).transpose()
    }

    /// Merges the holder reported by the service with the local grant and waiters.
    fn merge_holder(&self, key: &Key, reported: ReportedHolder) -> Result<LockView> {
        let (now, locks) = (self.core.now(), self.core.locks()?);
        let token = if self.core.caps.fencing { reported.token } else { 0 };
        let mut holder = HolderView {
            session: SessionId(0),
            name: reported.node,
            token: Token(token),
            mode: LockMode::Exclusive,
            remaining_ms: reported
                .remaining
                .map_or(0, |remaining| u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX)),
            held_ms: 0,
            metadata: Vec::new(),
        };
        let is_local = |h: &grant::ServiceGrant| {
            holder.name == self.core.node.as_str() && (token == 0 || h.token.0 == token)
        };
        if let Some((held, name)) = locks.held(key).filter(|(h, _)| is_local(h)) {
            (holder.session, holder.token, holder.name) =
                (held.session, held.token, name.to_owned());
            holder.held_ms = held.granted_at.elapsed_ns(now) / NS_PER_MS;
            if reported.remaining.is_none() {
                holder.remaining_ms = held.remaining_ns(now) / NS_PER_MS;
            }
        }
        Ok(LockView {
            key: key.clone(),
            holders: vec![holder],
            waiters: locks.waiters(key, now),
            delay_ms: 0,
        })
    }
}

/// Blocking calls to a lock service's [`HandoverService`].
#[derive(Debug)]
pub struct HandoverCalls<'a>(&'a LockServiceEngine);

impl HandoverCalls<'_> {
    /// Reads a lease's handover record on a pool thread, and passes the result to `done`.
    ///
    /// # Errors
    /// The pool's error, in which case `done` is not called.
    pub fn record_async(
        &self,
        key: Key,
        done: impl FnOnce(Result<Vec<u8>>) + Send + 'static,
    ) -> Result<()> {
        let service = self.0.core.service.clone();
        let timeout = self.0.core.timeout;
        let read = move || {
            let handover = service.handover().ok_or_else(|| unsupported("handover"))?;
            handover.record(key.as_bytes(), timeout)
        };
        self.0.core.pools.submit(CallKind::Calls, Box::new(move || done(catch_panic(read))))
    }

    /// Runs `call` with the service, the lock's key and the timeout.
    ///
    /// # Errors
    /// The service's error; [`Status::Unavailable`] if the call times out.
    pub fn call<R: Send + 'static>(
        &self,
        key: Key,
        call: impl FnOnce(&dyn HandoverService, &[u8], Duration) -> Result<R> + Send + 'static,
    ) -> Result<R> {
        self.0.call(move |service, timeout| {
            let handover = service.handover().ok_or_else(|| unsupported("handover"))?;
            call(handover, key.as_bytes(), timeout)
        })
    }
}

impl Backend for LockServiceEngine {
    fn kind(&self) -> EngineKind {
        EngineKind::LockService
    }

    fn submit(&self, request: &Request, done: Completion) {
        self.core.submit(request, false, done);
    }

    fn submit_trim(&self, request: &Request, done: Completion) {
        self.core.submit(request, true, done);
    }

    fn tick(&self) -> Result<()> {
        self.core.step(|locks, now, effects| locks.tick(now, effects))
    }

    fn next_tick(&self) -> Option<Duration> {
        let locks = self.core.locks().ok()?;
        locks.until_next_deadline_ns(self.core.now()).map(Duration::from_nanos)
    }

    fn close(&self) {
        let unanswered = self.core.step(|locks, _, effects| locks.close(effects));
        tracing::debug!(error = ?unanswered.as_ref().err(), "closed the lock service adapter");
        _ = catch_panic(|| {
            self.core.service.end_waits();
            Ok(())
        });
        // The service may be back, although the next retry is not due yet.
        if let Some(releases) = unanswered.ok().filter(|releases| !releases.is_empty()) {
            for (key, release) in releases {
                let core = self.core.clone();
                let job = move || core.release_at_close(&key, release);
                // Without a thread, the lock is left to expire.
                _ = self.core.pools.submit(CallKind::Calls, Box::new(job));
            }
            self.core.pools.finish_calls(CLOSE_WAIT);
        }
        self.core.pools.stop();
        self.core.pools.wait(CLOSE_WAIT);
    }

    fn abandon_session(&self, session: SessionId) {
        // This fails only if the engine is closed, which also ends the renewals.
        drop(self.core.step(|locks, _, _| locks.abandon_session(session)));
    }

    fn lock_local(&self, _: &Key) -> Result<LocalRead<Option<LockView>>> {
        Err(unsupported("holder_local"))
    }

    fn holder_local(&self, _: &Key) -> Result<LocalRead<Option<OldestHolder>>> {
        Err(unsupported("holder_local"))
    }

    fn watch(&self, _: KeyPattern) -> Result<KeyWatch> {
        Err(unsupported("watch"))
    }

    fn last_renewal(&self, session: SessionId, key: &Key, token: Token) -> Option<(Moment, u32)> {
        let locks = self.core.locks().ok()?;
        locks.entries.get(key)?.held_by(session, token).map(|held| (held.sent_at, held.ttl_ms))
    }

    fn lock_service(&self) -> Option<&Capabilities> {
        Some(&self.core.caps)
    }

    fn handover_service(&self) -> Option<HandoverCalls<'_>> {
        self.core.service.handover().map(|_| HandoverCalls(self))
    }
}

impl LedgerReader for LockServiceEngine {
    fn query(&self, query: Query) -> Result<QueryResult> {
        match query {
            Query::Lock(key) => Ok(QueryResult::Lock(self.query_holder(&key)?)),
            Query::Holder(key) => {
                let oldest = self.query_holder(&key)?.and_then(|lock| {
                    let holder = lock.holders.into_iter().next()?;
                    Some(OldestHolder { holder, waiters: lock.waiters.len() as u32 })
                });
                Ok(QueryResult::Holder(oldest))
            }
            Query::Sessions { .. } => {
                Ok(QueryResult::Sessions(self.core.locks()?.sessions(), None))
            }
            Query::Counts => Ok(QueryResult::Counts(self.core.locks()?.counts())),
            Query::Locks { .. } | Query::Busiest { .. } => Err(unsupported("locks")),
            Query::Held { .. } | Query::Grants(_) => Err(unsupported("inherited")),
            Query::Component(_) | Query::LastIssued | Query::Waits(_) => Err(Error::new(
                Status::Unsupported,
                "cannot query the ledger: this node uses an external lock service, which stores \
                 only locks",
            )),
        }
    }
}

impl Drop for LockServiceEngine {
    fn drop(&mut self) {
        if process::check_generation(self.core.generation).is_ok() {
            self.core.pools.stop();
        } else {
            // This process is a forked child. The service and the threads belong to the parent, so
            // leak them instead of stopping them.
            std::mem::forget(self.core.clone());
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::base::{SeededRng, VirtualClock};
    use crate::engine::tests::client::{ClientEventLog, acquire};
    use crate::ledger::{Event, Op};

    /// A service on which no lock is ever free.
    struct BusyService(Capabilities);

    impl LockService for BusyService {
        fn node_id(&self) -> Result<String> {
            Ok("here".to_owned())
        }

        fn capabilities(&self) -> Capabilities {
            self.0
        }

        fn try_acquire(&self, _: &[u8], _: Duration, _: Duration) -> Result<AcquireOutcome> {
            Ok(AcquireOutcome::Held { token: 0 })
        }

        fn release(&self, _: &[u8], _: u64, _: Duration) -> Result<bool> {
            Ok(false)
        }

        fn holder(&self, _: &[u8], _: Duration) -> Result<Option<ReportedHolder>> {
            Ok(None)
        }
    }

    /// Returns an engine with one lock request. The effects are not executed, so the call to the
    /// service stays queued.
    fn with_request(
        capabilities: Capabilities,
        request: Op,
    ) -> (LockServiceEngine, Arc<VirtualClock>, DeferredEffects) {
        let (clock, second) = (Arc::new(VirtualClock::new(0)), Duration::from_secs(1));
        let options = LockServiceEngineOptions {
            params: Params::default(),
            timeout: second,
            poll_interval: second,
        };
        let (rng, sink) = (Box::new(SeededRng::new(1)), Arc::new(ClientEventLog::default()));
        let engine = LockServiceEngine::open(
            Arc::new(BusyService(capabilities)),
            options,
            clock.clone(),
            rng,
            sink,
        )
        .unwrap();
        let core = &engine.core;
        let mut effects = DeferredEffects::default();
        let open = Op::OpenSession { secret: 1, name: "s".into(), ttl_ms: 10_000 };
        for op in [open, request] {
            let request = Request { session: SessionId(1), seq: 0, op };
            core.locks().unwrap().submit(&request, false, Box::new(drop), core.now(), &mut effects);
        }
        (engine, clock, effects)
    }

    #[test]
    fn long_wait_is_sent_again() {
        let capabilities = Capabilities { wait: true, renew: true, ..Capabilities::default() };
        let (engine, clock, mut effects) =
            with_request(capabilities, acquire("k", Some(3_600_000), 1));
        let core = &engine.core;
        let mut waited = Duration::ZERO;
        while waited < Duration::from_secs(180) {
            let call = effects.calls.pop().unwrap();
            let elapsed = match call.operation {
                ServiceOperation::Acquire { wait, .. } => wait,
                _ => Duration::from_millis(500),
            };
            assert!(elapsed <= Duration::from_secs(60));
            waited += elapsed;
            clock.advance(elapsed.as_nanos() as u64);
            let busy = LockServiceResult::Attempt(Ok(AcquireOutcome::Held { token: 0 }));
            core.locks().unwrap().on_response(call.id, core.now(), busy, core.now(), &mut effects);
            clock.advance(2_000 * NS_PER_MS);
            core.locks().unwrap().tick(core.now(), &mut effects);
        }
    }

    #[test]
    fn released_locks_leave_no_timers_and_a_held_lock_still_expires() {
        let (engine, clock, mut effects) =
            with_request(Capabilities::default(), acquire("held", None, 1));
        let (now, mut locks) = (engine.core.now(), engine.core.locks().unwrap());
        let granted = || LockServiceResult::Attempt(Ok(AcquireOutcome::Acquired { token: 0 }));
        locks.on_response(effects.calls.pop().unwrap().id, now, granted(), now, &mut effects);
        for req in 2..1_000 {
            let released = LockServiceResult::Done(Ok(true));
            let name = req.to_string();
            let request = Request { session: SessionId(1), seq: 0, op: acquire(&name, None, req) };
            locks.submit(&request, false, Box::new(drop), now, &mut effects);
            let LockServiceCall { id, key, .. } = effects.calls.pop().unwrap();
            locks.on_response(id, now, granted(), now, &mut effects);
            let token = locks.held(&key).unwrap().0.token;
            let request = Request { op: Op::Release { key, token }, ..request };
            locks.submit(&request, false, Box::new(drop), now, &mut effects);
            locks.on_response(effects.calls.pop().unwrap().id, now, released, now, &mut effects);
        }
        assert!(locks.timers.len() < 10, "{} timers", locks.timers.len());

        clock.advance(600_000 * NS_PER_MS);
        locks.tick(engine.core.now(), &mut effects);
        assert!(matches!(effects.events[..], [Event::Lost { .. }]), "{:?}", effects.events);
    }

    /// Acquires and releases `count` locks while the service fails every release. Returns the
    /// number of calls in each of the next poll intervals, in the last of which it is back.
    fn calls_after_failed_releases(fencing: bool, count: u64, intervals: usize) -> Vec<usize> {
        let capabilities = Capabilities { fencing, ..Capabilities::default() };
        let (engine, clock, mut effects) = with_request(capabilities, Op::Tick);
        let (now, mut locks) = (engine.core.now(), engine.core.locks().unwrap());
        let failed = || LockServiceResult::Done(Err(Status::Unavailable.into()));
        for token in 1..=count {
            let op = acquire(&token.to_string(), None, token);
            let request = Request { session: SessionId(1), seq: 0, op };
            locks.submit(&request, false, Box::new(drop), now, &mut effects);
            let LockServiceCall { id, key, .. } = effects.calls.pop().unwrap();
            let granted = LockServiceResult::Attempt(Ok(AcquireOutcome::Acquired { token }));
            locks.on_response(id, now, granted, now, &mut effects);
            let request = Request { op: Op::Release { key, token: Token(token) }, ..request };
            locks.submit(&request, false, Box::new(drop), now, &mut effects);
            locks.on_response(effects.calls.pop().unwrap().id, now, failed(), now, &mut effects);
        }
        let calls_in = |interval| {
            clock.advance(1_000 * NS_PER_MS);
            let (now, mut calls) = (engine.core.now(), 0);
            locks.tick(now, &mut effects);
            while let Some(call) = effects.calls.pop() {
                let is_back = interval == intervals;
                let response = if is_back { LockServiceResult::Done(Ok(true)) } else { failed() };
                locks.on_response(call.id, now, response, now, &mut effects);
                calls += 1;
            }
            calls
        };
        let calls = (1..=intervals).map(calls_in).collect();
        assert!(locks.close(&mut effects).is_empty());
        calls
    }

    #[test]
    fn outage_costs_one_release_per_interval_and_only_with_fencing() {
        assert_eq!(calls_after_failed_releases(true, 1_000, 4), [1, 1, 1, 1_000]);
        assert_eq!(calls_after_failed_releases(false, 1_000, 4), [0; 4]);
    }

    #[test]
    fn call_abandoned_while_queued_is_removed() {
        let (engine, clock, effects) = with_request(Capabilities::default(), acquire("k", None, 1));
        let core = &engine.core;
        clock.advance(2_000 * NS_PER_MS);
        engine.tick().unwrap();
        assert_eq!(core.locks().unwrap().calls.len(), 1);
        core.execute_call(&effects.calls[0]);
        assert!(core.locks().unwrap().calls.is_empty());
    }
}
