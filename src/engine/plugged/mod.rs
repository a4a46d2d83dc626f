//! Adapter that implements the engine on an external lock service provided by the host.
//!
//! The service alone decides who holds a lock. Sessions, wait queues and deadlines are local to
//! this process. Calls to the service may be slow, hang or panic, and a holder must still stop
//! using a lock before the service expires it.
//!
//! - Calls run on thread pools, so a hung call delays no deadline. A call that exceeds its timeout
//!   is abandoned.
//! - A grant's TTL is measured from the send time of the call that acquired or last renewed it,
//!   minus a safety margin. The service starts its own timer later, on receipt, so the local
//!   deadline passes first.
//! - Automatic renewal starts after a third of the TTL. If no renewal succeeds before the local
//!   deadline, the grant is reported as lost.
//! - A grant that arrives with less than half of its TTL left is renewed before it is reported, if
//!   the service supports renewal. A grant that has already expired is never reported.
//! - A grant whose requester has cancelled or timed out is released, unless that could free a newer
//!   grant on a service without fencing tokens.

mod flow;
mod service_locks;
mod thread_pools;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::time::Duration;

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
    Clock, Error, Key, Moment, NodeId, Result, Rng, SessionId, Status, Token, process,
};
use crate::ledger::{
    HolderView, KeyPattern, LockMode, LockView, Params, Query, QueryResult, Request,
};
use crate::plug::{AcquireOutcome, Capabilities, LockService, ReportedHolder, unsupported};

/// How long `close` waits for the in-flight calls of each thread pool.
const CLOSE_WAIT: Duration = Duration::from_secs(1);

/// Options for [`PluggedEngine`].
pub struct PluggedOptions {
    /// Limits on sessions, locks, waiters and TTLs.
    pub params: Params,
    /// Timeout for one call to the service.
    pub limit: Duration,
    /// Mean interval between a waiter's acquire attempts. Each interval has up to 25% jitter.
    pub poll: Duration,
}

struct PluggedEngineCore {
    service: Arc<dyn LockService>,
    caps: Capabilities,
    node: NodeId,
    limit: Duration,
    clock: Arc<dyn Clock>,
    desk: Mutex<ServiceLocks>,
    lanes: CallThreadPools,
    delivery: OutcomeDelivery,
    generation: u64,
}

/// An engine backed by the host's lock service. Methods may be called from any thread except those
/// that run completion and event callbacks.
pub struct PluggedEngine {
    shared: Arc<PluggedEngineCore>,
}

impl std::fmt::Debug for PluggedEngine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PluggedEngine")
            .field("node", &self.shared.node)
            .field("caps", &self.shared.caps)
            .finish_non_exhaustive()
    }
}

/// Calls host code and converts a panic into an error.
fn contained<R>(call: impl FnOnce() -> Result<R>) -> Result<R> {
    catch_unwind(AssertUnwindSafe(call))
        .unwrap_or_else(|_| Err(Error::new(Status::ServiceFailed, "the lock service panicked")))
}

impl PluggedEngineCore {
    fn now(&self) -> Moment {
        Moment::now(&*self.clock)
    }

    fn desk(&self) -> Result<MutexGuard<'_, ServiceLocks>> {
        self.desk.lock().map_err(|_| {
            Error::new(Status::Poisoned, "a panic has poisoned the lock service adapter")
        })
    }

    /// Applies `change` under the state lock, then executes its effects outside the lock.
    fn step<R>(
        self: &Arc<PluggedEngineCore>,
        change: impl FnOnce(&mut ServiceLocks, Moment, &mut DeferredEffects) -> R,
    ) -> Result<R> {
        let mut out = DeferredEffects::default();
        let mut desk = self.desk()?;
        let result = change(&mut desk, self.now(), &mut out);
        // Queue events and results under the lock, to preserve the order of the changes.
        self.delivery.post(out.events);
        for (done, answer) in out.answers {
            self.delivery.post_answer(done, answer);
        }
        drop(desk);
        for r in out.renewed {
            self.delivery.sink().renewed(r.session, r.token, r.ttl_ms, r.sent);
        }
        for call in out.calls {
            self.start(call);
        }
        if out.nearer {
            self.delivery.sink().nearer_deadline();
        }
        self.delivery.deliver();
        Ok(result)
    }

    fn start(self: &Arc<PluggedEngineCore>, mut call: LockServiceCall) {
        let kind = match call.verb {
            ServiceOperation::Acquire { .. } if self.lanes.may_wait() => CallKind::Waits,
            ServiceOperation::Acquire { ttl, .. } => {
                // No thread is free for a blocking acquire, so this waiter polls instead.
                call.verb = ServiceOperation::TryAcquire { ttl };
                CallKind::Calls
            }
            ServiceOperation::Renew { .. } => CallKind::Renewals,
            ServiceOperation::TryAcquire { .. } | ServiceOperation::Release { .. } => {
                CallKind::Calls
            }
        };
        let (this, id, verb) = (self.clone(), call.id, call.verb);
        if let Err(error) = self.lanes.submit(kind, Box::new(move || this.make(&call))) {
            let failed = match verb {
                ServiceOperation::TryAcquire { .. } | ServiceOperation::Acquire { .. } => {
                    LockServiceResult::Attempt(Err(error))
                }
                ServiceOperation::Release { .. } | ServiceOperation::Renew { .. } => {
                    LockServiceResult::Done(Err(error))
                }
            };
            let ended = self.step(|desk, now, out| desk.finished(id, now, failed, now, out));
            tracing::debug!(?ended, "cannot start a thread to call the lock service");
        }
    }

    /// Calls the service. Runs on a pool thread, because the call may block indefinitely.
    fn make(self: &Arc<PluggedEngineCore>, call: &LockServiceCall) {
        if !self.desk().is_ok_and(|mut desk| desk.confirm_send(call.id)) {
            return;
        }
        let (service, key) = (&self.service, call.key.as_bytes());
        // Read before the call, so that the local TTL starts no later than the service's.
        let sent = self.now();
        let answer = match call.verb {
            ServiceOperation::TryAcquire { ttl } => {
                LockServiceResult::Attempt(contained(|| service.try_acquire(key, ttl, call.limit)))
            }
            ServiceOperation::Acquire { ttl, wait } => {
                LockServiceResult::Attempt(contained(|| service.acquire(key, ttl, wait)))
            }
            ServiceOperation::Release { token } => {
                LockServiceResult::Done(contained(|| service.release(key, token, call.limit)))
            }
            ServiceOperation::Renew { token, ttl } => {
                LockServiceResult::Done(contained(|| service.renew(key, token, ttl, call.limit)))
            }
        };
        let orphan = match answer {
            LockServiceResult::Attempt(Ok(AcquireOutcome::Acquired { token })) => Some(token),
            _ => None,
        };
        let known = self.step(|desk, now, out| desk.finished(call.id, sent, answer, now, out));
        if let (Some(token), Ok(false)) = (orphan, known) {
            // The engine closed while the call was in flight, so the grant has no owner.
            let released = contained(|| service.release(key, token, self.limit));
            tracing::debug!(key = %call.key, ?released, "released a grant that arrived after the engine closed");
        }
    }
}

impl PluggedEngine {
    /// Opens an engine backed by `service`.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] if the service's capabilities are inconsistent or its node ID is
    /// invalid, or the service's own error if it cannot return its node ID.
    pub fn open(
        service: Arc<dyn LockService>,
        options: PluggedOptions,
        clock: Arc<dyn Clock>,
        rng: Box<dyn Rng>,
        sink: Arc<dyn EventSink>,
    ) -> Result<PluggedEngine> {
        let node = NodeId::new(&contained(|| service.node_id())?)?;
        let caps = contained(|| Ok(service.capabilities()))?;
        caps.check()?;
        let terms = ServiceSettings {
            caps,
            params: options.params,
            limit: options.limit,
            poll: options.poll,
        };
        let shared = PluggedEngineCore {
            service,
            caps,
            node,
            limit: options.limit,
            clock,
            desk: Mutex::new(ServiceLocks::new(terms, rng)),
            lanes: CallThreadPools::new(),
            delivery: OutcomeDelivery::new(sink),
            generation: process::generation(),
        };
        Ok(PluggedEngine { shared: Arc::new(shared) })
    }

    /// Returns this node's name in the service.
    pub fn node(&self) -> &NodeId {
        &self.shared.node
    }

    /// Queries the service for the lock's holder.
    fn ask_holder(&self, key: &Key) -> Result<Option<LockView>> {
        if self.shared.desk()?.closed {
            return Err(Status::Closed.into());
        }
        let (tx, rx) = mpsc::sync_channel(1);
        let (service, asked, limit) = (self.shared.service.clone(), key.clone(), self.shared.limit);
        let ask = move || _ = tx.send(contained(|| service.holder(asked.as_bytes(), limit)));
        self.shared.lanes.submit(CallKind::Calls, Box::new(ask))?;
        let late = |_| Error::new(Status::Unavailable, "the call to the lock service timed out");
        let Some(holding) = receive_within(&rx, limit).map_err(late)?? else { return Ok(None) };
        self.seen(key, holding).map(Some)
    }

    /// Merges the holder reported by the service with the local grant and waiters.
    fn seen(&self, key: &Key, holding: ReportedHolder) -> Result<LockView> {
        let (now, desk) = (self.shared.now(), self.shared.desk()?);
        let token = if self.shared.caps.fencing { holding.token } else { 0 };
        let mut holder = HolderView {
            session: SessionId(0),
            name: holding.node,
            token: Token(token),
            mode: LockMode::Exclusive,
            remaining_ms: holding
                .remaining
                .map_or(0, |left| u64::try_from(left.as_millis()).unwrap_or(u64::MAX)),
            held_ms: 0,
            metadata: Vec::new(),
        };
        let here = |h: &service_locks::ServiceGrant| {
            holder.name == self.shared.node.as_str() && (token == 0 || h.token.0 == token)
        };
        if let Some((held, name)) = desk.held(key).filter(|(h, _)| here(h)) {
            (holder.session, holder.token, holder.name) =
                (held.session, held.token, name.to_owned());
            holder.held_ms = held.since.elapsed_ns(now) / NS_PER_MS;
            if holding.remaining.is_none() {
                holder.remaining_ms = held.left_ns(now) / NS_PER_MS;
            }
        }
        Ok(LockView {
            key: key.clone(),
            holders: vec![holder],
            waiters: desk.waiters(key, now),
            delay_ms: 0,
        })
    }
}

impl Backend for PluggedEngine {
    fn kind(&self) -> EngineKind {
        EngineKind::LockService
    }

    fn submit(&self, request: &Request, done: Completion) {
        let slot = Mutex::new(Some(done));
        let taken = || slot.lock().ok().and_then(|mut s| s.take());
        let asked = self.shared.step(|desk, now, out| {
            if let Some(done) = taken() {
                desk.submit(request, done, now, out);
            }
        });
        if let (Err(error), Some(done)) = (asked, taken()) {
            done(Err(error));
        }
    }

    fn tick(&self) -> Result<()> {
        self.shared.step(|desk, now, out| desk.tick(now, out))
    }

    fn next_tick(&self) -> Option<Duration> {
        let desk = self.shared.desk().ok()?;
        desk.next_ns(self.shared.now()).map(Duration::from_nanos)
    }

    fn close(&self) {
        let ended = self.shared.step(|desk, _, out| desk.close(out));
        tracing::debug!(?ended, "closed the lock service adapter");
        self.shared.lanes.stop();
        self.shared.lanes.wait(CLOSE_WAIT);
    }

    fn lock_local(&self, _: &Key) -> Result<LocalRead<Option<LockView>>> {
        Err(unsupported("holder_local"))
    }

    fn watch(&self, _: KeyPattern) -> Result<KeyWatch> {
        Err(unsupported("watch"))
    }

    fn since(&self, session: SessionId, key: &Key, token: Token) -> Option<Moment> {
        self.shared.desk().ok()?.entries.get(key)?.held_by(session, token).map(|h| h.sent)
    }

    fn lock_service(&self) -> Option<&Capabilities> {
        Some(&self.shared.caps)
    }
}

impl LedgerReader for PluggedEngine {
    fn query(&self, query: Query) -> Result<QueryResult> {
        match query {
            Query::Lock(key) => Ok(QueryResult::Lock(self.ask_holder(&key)?)),
            Query::Sessions => Ok(QueryResult::Sessions(self.shared.desk()?.sessions())),
            Query::Counts => Ok(QueryResult::Counts(self.shared.desk()?.counts())),
            Query::Locks { .. } | Query::Busiest { .. } => Err(unsupported("locks")),
            Query::Held { .. } | Query::Grants(_) => Err(unsupported("inherited")),
            Query::Component(_) => Err(Error::new(
                Status::Misuse,
                "cannot query issued leases, schedules or the ACL: this node uses an external \
                 lock service, which stores only locks",
            )),
        }
    }
}

impl Drop for PluggedEngine {
    fn drop(&mut self) {
        if process::check_generation(self.shared.generation).is_ok() {
            self.shared.lanes.stop();
        } else {
            // In a forked child. The service and the threads belong to the parent, so leak them.
            std::mem::forget(self.shared.clone());
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::client_test::{ClientEventLog, acquire};
    use super::*;
    use crate::base::{SeededRng, VirtualClock};
    use crate::ledger::Op;

    /// A service on which no lock is ever free.
    struct BusyService;

    impl LockService for BusyService {
        fn node_id(&self) -> Result<String> {
            Ok("here".to_owned())
        }

        fn capabilities(&self) -> Capabilities {
            Capabilities::default()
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

    #[test]
    fn call_abandoned_while_queued_is_removed() {
        let (clock, second) = (Arc::new(VirtualClock::new(0)), Duration::from_secs(1));
        let options = PluggedOptions { params: Params::default(), limit: second, poll: second };
        let (rng, sink) = (Box::new(SeededRng::new(1)), Arc::new(ClientEventLog::default()));
        let engine =
            PluggedEngine::open(Arc::new(BusyService), options, clock.clone(), rng, sink).unwrap();
        let core = &engine.shared;
        // The effects are not executed, so the call stays queued.
        let mut out = DeferredEffects::default();
        let open = Op::OpenSession { nonce: 1, name: "s".into(), ttl_ms: 10_000 };
        for op in [open, acquire("k", None, 1)] {
            let request = Request { session: SessionId(1), seq: 0, op };
            core.desk().unwrap().submit(&request, Box::new(drop), core.now(), &mut out);
        }
        clock.advance(2_000 * NS_PER_MS);
        engine.tick().unwrap();
        assert_eq!(core.desk().unwrap().calls.len(), 1);
        core.make(&out.calls[0]);
        assert!(core.desk().unwrap().calls.is_empty());
    }
}
