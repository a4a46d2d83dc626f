//! In-memory engine for a node without a data directory: a ledger behind one mutex. Operations run
//! on the caller's thread, and their events are delivered after the mutex is released.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::time::Duration;

use crate::base::clock::NS_PER_MS;
use crate::base::sync::lock;
use crate::base::timekeeping::is_timing_critical;
use crate::base::{Clock, Key, KeyRef, Result, SessionId, Status, Token};
use crate::ledger::{
    CommandSource, Event, KeyPattern, Ledger, LockView, LogEntry, LogId, Op, Outcome, Params,
    Query, QueryResult, Request, Spec, Stamp, WatchRegistry, WatchStart,
};

use super::delivery::OutcomeDelivery;
use super::{
    Backend, Completion, EngineKind, EventSink, KeyWatch, LedgerReader, LocalRead, SessionRequestId,
};

/// A ledger in this process's memory. All methods may be called from any thread.
///
/// A member's ledger clock moves only with log entries, and by a limited step. Here, every call
/// first brings it up to CLOCK_MONOTONIC. Lock holders use CLOCK_BOOTTIME, which is never behind
/// that clock. A lock therefore never expires in the ledger before it expires for its holder.
pub struct MemoryEngine {
    state: Mutex<State>,
    /// Held by the keeper while it waits for `state`. A mutex is not fair, so threads that take
    /// locks without a pause could otherwise keep it from renewing the leases.
    turnstile: Mutex<()>,
    /// Lets other threads skip the turnstile while it is free.
    is_keeper_waiting: AtomicBool,
    watches: Arc<Mutex<WatchRegistry>>,
    clock: Arc<dyn Clock>,
    origin_ns: u64,
    delivery: OutcomeDelivery,
}

struct State {
    ledger: Ledger,
    /// Why the engine has stopped.
    stopped: Option<Status>,
}

impl std::fmt::Debug for MemoryEngine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MemoryEngine").finish_non_exhaustive()
    }
}

/// Poisons the engine if it is dropped, which happens only during a panic. The state may then be
/// inconsistent. Create it before locking the state, so that it is dropped after the lock.
struct PanicGuard<'a>(&'a MemoryEngine);

impl Drop for PanicGuard<'_> {
    fn drop(&mut self) {
        self.0.stop(Status::Poisoned);
    }
}

impl MemoryEngine {
    /// Creates an empty ledger.
    pub fn new(params: Params, clock: Arc<dyn Clock>, sink: Arc<dyn EventSink>) -> MemoryEngine {
        let (delivery, watches) = (OutcomeDelivery::new(sink), Arc::default());
        delivery.watches().connect(&watches);
        MemoryEngine {
            state: Mutex::new(State { ledger: Ledger::new(params), stopped: None }),
            turnstile: Mutex::default(),
            is_keeper_waiting: AtomicBool::new(false),
            watches,
            origin_ns: clock.monotonic_ns(),
            clock,
            delivery,
        }
    }

    #[inline(always)]
    fn now_ns(&self) -> u64 {
        self.clock.monotonic_ns().saturating_sub(self.origin_ns)
    }

    /// Fails all pending waits and later calls with `status`, unless the engine has stopped before.
    fn stop(&self, status: Status) {
        let status = *lock(&self.state).stopped.get_or_insert(status);
        self.delivery.close(&status.into());
        self.delivery.deliver();
    }

    /// Locks the state of an engine that is running, and brings the ledger clock up to date.
    #[inline(always)]
    fn lock_state(&self) -> Result<MutexGuard<'_, State>> {
        let mut state = if !self.is_keeper_waiting.load(Relaxed)
            && let Ok(state) = self.state.try_lock()
        {
            state
        } else {
            self.wait_for_state()?
        };
        if let Some(status) = state.stopped {
            return Err(status.into());
        }
        state.ledger.advance_clock_to(self.now_ns() / NS_PER_MS);
        Ok(state)
    }

    #[cold]
    fn wait_for_state(&self) -> Result<MutexGuard<'_, State>> {
        let state = if is_timing_critical() {
            let _turn = lock(&self.turnstile);
            self.is_keeper_waiting.store(true, Relaxed);
            let state = self.state.lock();
            self.is_keeper_waiting.store(false, Relaxed);
            state
        } else {
            if self.is_keeper_waiting.load(Relaxed) {
                drop(lock(&self.turnstile));
            }
            self.state.lock()
        };
        state.map_err(|_| Status::Poisoned.into())
    }

    fn read_ledger<R>(&self, read: impl FnOnce(&Ledger) -> R) -> Result<R> {
        let panic_guard = PanicGuard(self);
        let result = self.lock_state().map(|state| read(&state.ledger));
        std::mem::forget(panic_guard);
        result
    }

    /// Changes the ledger, and then delivers the events.
    #[inline(always)]
    fn change_ledger<R>(
        &self,
        change: impl FnOnce(&mut Ledger, &mut WatchRegistry, &mut Vec<Event>) -> R,
    ) -> Result<R> {
        let panic_guard = PanicGuard(self);
        let (mut has_events, mut has_earlier_deadline) = (false, false);
        let result = self.lock_state().map(|mut state| {
            let deadline = |ledger: &Ledger| ledger.next_deadline().unwrap_or(u64::MAX);
            let (before, mut events) = (deadline(&state.ledger), Vec::new());
            let result = change(&mut state.ledger, &mut lock(&self.watches), &mut events);
            has_earlier_deadline = deadline(&state.ledger) < before;
            if !events.is_empty() {
                has_events = true;
                self.delivery.post(events);
            }
            result
        });
        std::mem::forget(panic_guard);
        if has_earlier_deadline {
            self.delivery.sink().earlier_deadline();
        }
        if has_events {
            self.delivery.deliver();
        }
        result
    }

    /// Applies requests as one entry. Calls `inspect` with their outcomes, while the ledger is
    /// still locked.
    fn apply<R>(&self, ops: Vec<Request>, inspect: impl FnOnce(&[Outcome]) -> R) -> Result<R> {
        let unix_ms = self.clock.realtime_ns() / NS_PER_MS;
        let entry = LogEntry { stamp: Stamp::default(), unix_ms, ops };
        self.change_ledger(|ledger, watches, events| {
            let at = LogId { term: 0, index: ledger.applied().index + 1 };
            let mut outcomes = Vec::new();
            ledger.apply(at, &entry, Some(watches), &mut outcomes, events);
            inspect(&outcomes)
        })
    }

    /// Executes one request. If it must wait for a lock, calls `park` to register its completion.
    /// The ledger is still locked during that call, so the wait cannot end before that.
    fn run(&self, request: &Request, park: impl FnOnce(SessionRequestId)) -> Result<Outcome> {
        // Components rely on the validation that the other engines run before they log.
        if matches!(request.op, Op::Component(_)) {
            request.check()?;
        }
        let audited = request.audited(|| CommandSource::local("this process"));
        self.apply(vec![audited.unwrap_or_else(|| request.clone())], |outcomes| {
            if let (Outcome::Queued { .. }, Op::Acquire { req, .. } | Op::AcquireAll { req, .. }) =
                (outcomes[0], &request.op)
            {
                park(SessionRequestId { session: request.session, req: *req });
            }
            outcomes[0]
        })
    }

    /// Acquires a lock without waiting. `req` is the caller's request ID, as in [`Op::Acquire`].
    ///
    /// # Errors
    /// [`Status::Closed`] or [`Status::Poisoned`]. All other failures are reported in the outcome.
    #[inline(always)]
    pub fn try_acquire<'k>(
        &self,
        session: SessionId,
        key: impl Into<KeyRef<'k>>,
        spec: &Spec,
        req: u64,
    ) -> Result<Outcome> {
        self.change_ledger(|ledger, watches, events| {
            ledger.try_acquire((session, req), key.into(), spec, watches, events)
        })
    }

    /// Releases a lock.
    ///
    /// # Errors
    /// Same as [`MemoryEngine::try_acquire`].
    #[inline(always)]
    pub fn release<'k>(
        &self,
        session: SessionId,
        key: impl Into<KeyRef<'k>>,
        token: Token,
    ) -> Result<Outcome> {
        self.change_ledger(|ledger, watches, events| {
            ledger.release(session, key.into(), token, watches, events)
        })
    }
}

impl Backend for MemoryEngine {
    fn kind(&self) -> EngineKind {
        EngineKind::Memory
    }

    fn execute(&self, request: &Request) -> Result<Outcome> {
        let mut waiting = None;
        let outcome = self.run(request, |op| {
            let (sender, receiver) = mpsc::sync_channel(1);
            // A send error means that the caller has stopped waiting for the result.
            self.delivery.park(op, Box::new(move |result| drop(sender.send(result))));
            waiting = Some(receiver);
        })?;
        match waiting {
            None => Ok(outcome),
            Some(receiver) => receiver.recv().unwrap_or_else(|_| Err(Status::Closed.into())),
        }
    }

    fn submit(&self, request: &Request, done: Completion) {
        let mut done = Some(done);
        let result = self.run(request, |op| {
            if let Some(done) = done.take() {
                self.delivery.park(op, done);
            }
        });
        if let Some(done) = done {
            done(result);
        }
    }

    fn tick(&self) -> Result<()> {
        let is_due =
            |ledger: &Ledger| ledger.next_deadline().is_some_and(|at| at <= ledger.clock_ms());
        if self.read_ledger(is_due)? {
            self.apply(Vec::new(), |_| ())?;
        }
        Ok(())
    }

    fn next_tick(&self) -> Option<Duration> {
        let at = self.read_ledger(Ledger::next_deadline).ok()??;
        Some(Duration::from_nanos(at.saturating_mul(NS_PER_MS).saturating_sub(self.now_ns())))
    }

    fn close(&self) {
        self.stop(Status::Closed);
    }

    fn lock_local(&self, key: &Key) -> Result<LocalRead<Option<LockView>>> {
        Ok(LocalRead { value: self.lock(key)?, applied: 0, age: Duration::ZERO })
    }

    fn watch(&self, pattern: KeyPattern) -> Result<KeyWatch> {
        self.delivery.watches().open(pattern, |pattern| {
            WatchStart::join(|after| {
                self.read_ledger(|ledger| ledger.watch_page(&lock(&self.watches), pattern, after))
            })
        })
    }
}

impl LedgerReader for MemoryEngine {
    fn query(&self, query: Query) -> Result<QueryResult> {
        self.read_ledger(|ledger| ledger.query(&query))
    }
}
