//! The engine of a node without a data directory: an operation runs on the caller's thread,
//! without a queue or another thread.
//!
//! The lock table is divided into stripes with one mutex each. An operation on one key locks one
//! stripe. An operation on several keys or on a whole session locks all stripes in order. Renewing
//! a session locks none.

use std::sync::atomic::{AtomicU8, Ordering::*};
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::time::Duration;

use crate::base::clock::NS_PER_MS;
use crate::base::sync::lock;
use crate::base::{Clock, Error, Key, KeyRef, Result, SessionId, Status, Token};
use crate::ledger::schedules;
use crate::ledger::{
    AllStripes, BusiestLocks, ClockRun, Common, FEW_LOCKS, HashedKey, KeyPattern, KeyRange,
    LedgerCounts, LedgerTime, LockView, NEVER, Op, OpContext, OpTime, Outcome, Params, Query,
    QueryResult, Request, RequestOrigin, Spec, Stripe, StripeSet, WatchStart, entries, first_locks,
    join_busiest, page, stripe_of,
};

use super::delivery::OutcomeDelivery;
use super::{
    Backend, Completion, EngineKind, EventSink, KeyWatch, LedgerReader, LocalRead, SessionRequestId,
};

const OPEN: u8 = 0;
const CLOSED: u8 = 1;
const POISONED: u8 = 2;

/// High enough that the locks of two threads seldom share a stripe. Measured against 64: two
/// threads gain a third, and a single thread loses nothing.
const SHARDS_PER_PROCESSOR: usize = 512;

/// One stripe, on its own cache lines.
#[repr(align(128))]
struct StripeCell(Mutex<Stripe>);

/// A ledger in this process's memory. Every method may be called from any thread.
///
/// Time is CLOCK_MONOTONIC, which never runs ahead of CLOCK_BOOTTIME, the clock of the holders.
pub struct MemoryEngine {
    common: Common,
    cells: Box<[StripeCell]>,
    clock: Arc<dyn Clock>,
    origin_ns: u64,
    state: AtomicU8,
    delivery: OutcomeDelivery,
}

impl std::fmt::Debug for MemoryEngine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MemoryEngine").field("stripes", &self.cells.len()).finish_non_exhaustive()
    }
}

struct LockedStripes<'a>(Vec<MutexGuard<'a, Stripe>>);

impl StripeSet for LockedStripes<'_> {
    fn count(&self) -> usize {
        self.0.len()
    }
    fn stripe(&mut self, number: usize) -> &mut Stripe {
        &mut self.0[number]
    }
}

/// Poisons the engine when it is dropped by a panic, because the state may be half changed.
/// Every other path forgets the guard.
struct MemoryPanicGuard<'a>(&'a MemoryEngine);

impl Drop for MemoryPanicGuard<'_> {
    fn drop(&mut self) {
        self.0.poison();
    }
}

/// Prefetches the cache lines of a stripe that every operation touches.
#[inline]
fn prefetch(cell: &StripeCell) {
    #[cfg(target_arch = "x86_64")]
    #[allow(unsafe_code)]
    for line in 0..3 {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        // SAFETY: a prefetch of any address is allowed; these are within the cell.
        unsafe {
            _mm_prefetch::<_MM_HINT_T0>(
                std::ptr::from_ref(cell).cast::<i8>().wrapping_add(line * 64),
            )
        };
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = cell;
}

impl MemoryEngine {
    /// Creates an empty ledger with `stripes` stripes, rounded up to a power of two; 0 chooses a
    /// number that suits the processors. More stripes let more threads work at once and take more
    /// of the cache.
    pub fn new(
        params: Params,
        stripes: usize,
        clock: Arc<dyn Clock>,
        sink: Arc<dyn EventSink>,
    ) -> MemoryEngine {
        let suitable = || {
            std::thread::available_parallelism()
                .map_or(1, usize::from)
                .saturating_mul(SHARDS_PER_PROCESSOR)
        };
        let count =
            if stripes == 0 { suitable() } else { stripes }.clamp(1, 1 << 16).next_power_of_two();
        let common = Common::new(params, count, true);
        let delivery = OutcomeDelivery::new(sink);
        delivery.watches().connect(&common.watched);
        MemoryEngine {
            common,
            cells: (0..count).map(|number| StripeCell(Mutex::new(Stripe::new(number)))).collect(),
            origin_ns: clock.monotonic_ns(),
            clock,
            state: AtomicU8::new(OPEN),
            delivery,
        }
    }

    #[inline]
    fn now_ns(&self) -> u64 {
        self.clock.monotonic_ns().saturating_sub(self.origin_ns)
    }

    #[inline]
    fn now(&self) -> u64 {
        self.now_ns() / NS_PER_MS
    }

    #[inline]
    fn ready(&self) -> Result<()> {
        if self.state.load(Acquire) == OPEN { Ok(()) } else { Err(self.refusal()) }
    }

    #[cold]
    fn refusal(&self) -> Error {
        if self.state.load(Acquire) == POISONED {
            Status::Poisoned.into()
        } else {
            Status::Closed.into()
        }
    }

    /// Ends the engine: every wait and every later call fails with [`Status::Poisoned`].
    pub fn poison(&self) {
        self.state.store(POISONED, Release);
        self.delivery.end(&Status::Poisoned.into());
        self.delivery.deliver();
    }

    /// Locks the stripe that has the keys with this hash.
    #[inline]
    fn cell(&self, hash: u64) -> Result<MutexGuard<'_, Stripe>> {
        self.stripe(&self.cells[stripe_of(hash, self.cells.len())])
    }

    #[cold]
    fn refusal_after_panic(&self) -> Error {
        self.poison();
        self.refusal()
    }

    /// Ends an operation: posts its events in the order of the changes, and delivers them after
    /// the locks are released.
    #[inline]
    fn finish<G>(&self, cx: OpContext<'_>, locks: G) {
        if cx.is_quiet() {
            // Spares the checks of three empty vectors.
            std::mem::forget(cx);
            return;
        }
        self.finish_loud(cx, locks);
    }

    #[cold]
    fn finish_loud<G>(&self, cx: OpContext<'_>, locks: G) {
        let nearer = cx.nearer;
        if cx.events.is_empty() && !nearer {
            return;
        }
        self.delivery.post(cx.events);
        drop(locks);
        if nearer {
            self.delivery.sink().nearer_deadline();
        }
        self.delivery.deliver();
    }

    /// Runs `change` with every stripe locked.
    fn whole<R>(
        &self,
        change: impl FnOnce(&mut AllStripes<'_, '_, LockedStripes<'_>>) -> R,
    ) -> Result<R> {
        let unwind = MemoryPanicGuard(self);
        let mut all = LockedStripes(Vec::with_capacity(self.cells.len()));
        for cell in &self.cells {
            all.0.push(cell.0.lock().map_err(|_| self.refusal_after_panic())?);
        }
        // Read while the locks are held: no stripe has seen a later time.
        let mut world = AllStripes {
            stripes: &mut all,
            cx: OpContext::new(&self.common, OpTime::At(self.now()), true),
        };
        let result = change(&mut world);
        let cx = world.cx;
        std::mem::forget(unwind);
        self.finish(cx, all);
        Ok(result)
    }

    /// Runs one operation. If the operation has to wait, `park` is called while nothing can end
    /// the wait yet.
    fn run(&self, request: &Request, park: &mut dyn FnMut(SessionRequestId)) -> Result<Outcome> {
        self.ready()?;
        if request.seq == 0 {
            let session = request.session;
            let now = || OpTime::At(self.now());
            let done = match &request.op {
                Op::Acquire { key, spec, wait_ms, req } => self.one(
                    key.borrowed(),
                    now,
                    |stripe, cx, probe| {
                        let asks = RequestOrigin { session, req: *req, flags: 0 };
                        let outcome = stripe.acquire(cx, probe, asks, spec, *wait_ms);
                        if let Outcome::Queued { .. } = outcome {
                            park(SessionRequestId { session, req: *req });
                        }
                        outcome
                    },
                    |outcome| outcome,
                )?,
                Op::Renew { key, token, ttl_ms } => self.one(
                    key.borrowed(),
                    now,
                    |stripe, cx, probe| stripe.renew(cx, probe, session, *token, *ttl_ms),
                    |outcome| outcome,
                )?,
                Op::Release { key, token } => return self.release(session, key, *token),
                Op::RenewSession => self.common.renew_session(session, self.now()),
                _ => None,
            };
            if let Some(outcome) = done {
                return Ok(outcome);
            }
        }
        self.whole(|world| self.run_whole(world, request, park))
    }

    fn run_whole(
        &self,
        world: &mut AllStripes<'_, '_, LockedStripes<'_>>,
        request: &Request,
        park: &mut dyn FnMut(SessionRequestId),
    ) -> Outcome {
        let outcome = world.execute(request);
        if let (Outcome::Queued { .. }, Op::Acquire { req, .. } | Op::AcquireAll { req, .. }) =
            (&outcome, &request.op)
        {
            park(SessionRequestId { session: request.session, req: *req });
        }
        outcome
    }

    /// Runs an operation on one key with only its stripe locked, and returns what `read` makes of
    /// the outcome. Returns `None`, and has done nothing, if the operation turns out to concern
    /// other stripes too.
    #[inline(always)]
    fn one<'n, R>(
        &self,
        key: KeyRef<'_>,
        now: impl FnOnce() -> OpTime<'n>,
        act: impl FnOnce(&mut Stripe, &mut OpContext<'_>, &HashedKey<'_>) -> Outcome,
        read: impl FnOnce(Outcome) -> R,
    ) -> Result<Option<R>> {
        let probe = self.common.hash_key(key);
        let cell = &self.cells[stripe_of(probe.hash, self.cells.len())];
        // Loads while the clock is read.
        prefetch(cell);
        let mut cx = OpContext::new(&self.common, now(), false);
        let unwind = MemoryPanicGuard(self);
        let mut stripe = cell.0.lock().map_err(|_| self.refusal_after_panic())?;
        let outcome = act(&mut stripe, &mut cx, &probe);
        std::mem::forget(unwind);
        let result = if cx.escalated { None } else { Some(read(outcome)) };
        self.finish(cx, stripe);
        Ok(result)
    }

    /// Runs an operation for which [`MemoryEngine::one`] has returned `None`.
    #[cold]
    fn escalated(&self, session: SessionId, op: impl FnOnce() -> Op) -> Result<Outcome> {
        self.whole(|world| world.execute(&Request { session, seq: 0, op: op() }))
    }

    /// Takes a lock if it is free. `req` is the caller's number for the request, as in
    /// [`Op::Acquire`].
    ///
    /// # Errors
    /// [`Status::Closed`], [`Status::Poisoned`]. Everything else is in the outcome.
    pub fn try_acquire(
        &self,
        session: SessionId,
        key: &Key,
        spec: &Spec,
        req: u64,
    ) -> Result<Outcome> {
        self.try_acquire_with(session, key.borrowed(), spec, req, |outcome| outcome)
    }

    /// As [`MemoryEngine::try_acquire`]. Returns what `read` makes of the outcome, which is large:
    /// to copy it takes as long as a third of the operation.
    ///
    /// # Errors
    /// As [`MemoryEngine::try_acquire`].
    #[inline(always)]
    pub fn try_acquire_with<R>(
        &self,
        session: SessionId,
        key: KeyRef<'_>,
        spec: &Spec,
        req: u64,
        mut read: impl FnMut(Outcome) -> R,
    ) -> Result<R> {
        self.ready()?;
        let asks = RequestOrigin { session, req, flags: 0 };
        let act = |stripe: &mut Stripe, cx: &mut OpContext<'_>, probe: &HashedKey<'_>| {
            stripe.acquire(cx, probe, asks, spec, None)
        };
        if let Some(result) = self.one(key, || OpTime::At(self.now()), act, &mut read)? {
            return Ok(result);
        }
        let op = || Op::Acquire { key: key.to_key(), spec: spec.clone(), wait_ms: None, req };
        self.escalated(session, op).map(read)
    }

    /// Releases a lock.
    ///
    /// # Errors
    /// As [`MemoryEngine::try_acquire`].
    pub fn release(&self, session: SessionId, key: &Key, token: Token) -> Result<Outcome> {
        self.release_with(session, key.borrowed(), token, |outcome| outcome)
    }

    /// As [`MemoryEngine::release`]. Returns what `read` makes of the outcome.
    ///
    /// # Errors
    /// As [`MemoryEngine::try_acquire`].
    #[inline(always)]
    pub fn release_with<R>(
        &self,
        session: SessionId,
        key: KeyRef<'_>,
        token: Token,
        mut read: impl FnMut(Outcome) -> R,
    ) -> Result<R> {
        self.ready()?;
        let now = || self.now();
        let act = |stripe: &mut Stripe, cx: &mut OpContext<'_>, probe: &HashedKey<'_>| {
            stripe.release(cx, probe, session, token)
        };
        if let Some(result) = self.one(key, || OpTime::Unread(&now), act, &mut read)? {
            return Ok(result);
        }
        self.escalated(session, || Op::Release { key: key.to_key(), token }).map(read)
    }

    fn stripe<'a>(&'a self, cell: &'a StripeCell) -> Result<MutexGuard<'a, Stripe>> {
        cell.0.lock().map_err(|_| self.refusal_after_panic())
    }

    fn lock_view(&self, key: &Key) -> Result<Option<LockView>> {
        let probe = self.common.hash_key(key.borrowed());
        let stripe = self.cell(probe.hash)?;
        Ok(stripe
            .lock_info(&mut OpContext::new(&self.common, OpTime::At(self.now()), false), &probe))
    }
}

impl Backend for MemoryEngine {
    fn kind(&self) -> EngineKind {
        EngineKind::Memory
    }

    fn execute(&self, request: &Request) -> Result<Outcome> {
        let mut waiting = None;
        let outcome = self.run(request, &mut |op| {
            let (tell, told) = mpsc::sync_channel(1);
            // If the receiver is gone, its thread is gone too, and nobody needs the answer.
            self.delivery.park(op, Box::new(move |answer| drop(tell.send(answer))));
            waiting = Some(told);
        })?;
        match waiting {
            None => Ok(outcome),
            Some(told) => {
                if self.state.load(Acquire) != OPEN {
                    // The engine ended after `run` had checked it and before the wait was
                    // parked.
                    self.delivery.fail(&self.refusal());
                    self.delivery.deliver();
                }
                told.recv().unwrap_or_else(|_| Err(self.refusal()))
            }
        }
    }

    fn submit(&self, request: &Request, done: Completion) {
        let mut done = Some(done);
        let result = self.run(request, &mut |op| {
            if let Some(done) = done.take() {
                self.delivery.park(op, done);
            }
        });
        match done {
            Some(done) => done(result),
            None if self.state.load(Acquire) != OPEN => {
                self.delivery.fail(&self.refusal());
                self.delivery.deliver();
            }
            None => {}
        }
    }

    fn tick(&self) -> Result<()> {
        self.ready()?;
        if self.common.nearest() > self.now() {
            return Ok(());
        }
        self.whole(|world| world.expire()).map(drop)
    }

    fn next_tick(&self) -> Option<Duration> {
        match self.common.nearest() {
            NEVER => None,
            at => Some(Duration::from_nanos(
                at.saturating_mul(NS_PER_MS).saturating_sub(self.now_ns()),
            )),
        }
    }

    fn close(&self) {
        if self.state.compare_exchange(OPEN, CLOSED, AcqRel, Acquire).is_ok() {
            self.delivery.end(&Status::Closed.into());
            self.delivery.deliver();
        }
    }

    fn lock_local(&self, key: &Key) -> Result<LocalRead<Option<LockView>>> {
        Ok(LocalRead { value: self.lock(key)?, applied: 0, age: Duration::ZERO })
    }

    fn watch(&self, pattern: KeyPattern) -> Result<KeyWatch> {
        self.ready()?;
        self.delivery.watches().open(pattern, |pattern| {
            // Read before the stripes: a change reported later has a larger revision.
            let floor = self.common.watched.revision();
            let cx = OpContext::new(&self.common, OpTime::At(self.now()), false);
            let mut changes = Vec::new();
            match pattern {
                KeyPattern::Key(key) => {
                    let probe = self.common.hash_key(key.borrowed());
                    changes.push(self.cell(probe.hash)?.change(&cx, &probe));
                }
                KeyPattern::Prefix(prefix) => {
                    for cell in &self.cells {
                        changes.extend(self.stripe(cell)?.changes(&cx, prefix, usize::MAX));
                    }
                }
            }
            Ok(WatchStart { floor, changes })
        })
    }

    fn read_schedules(
        &self,
        read: &mut dyn FnMut(&schedules::OrchestratorState, LedgerTime),
    ) -> Result<()> {
        self.ready()?;
        let unwind = MemoryPanicGuard(self);
        // The clock of a ledger in memory never stands still, so it has one run.
        let clock = LedgerTime { now_ms: self.now(), run: ClockRun::default() };
        read(&lock(&self.common.components.schedules), clock);
        std::mem::forget(unwind);
        Ok(())
    }
}

/// The stripes are read one after another, not at one moment.
impl LedgerReader for MemoryEngine {
    fn query(&self, query: Query) -> Result<QueryResult> {
        self.ready()?;
        Ok(match query {
            Query::Lock(key) => QueryResult::Lock(self.lock_view(&key)?),
            Query::Locks { prefix, after, limit } => {
                let keys = |last: Option<&Key>, limit: usize| {
                    let range = KeyRange::prefix(&prefix).after(last.or(after.as_ref()));
                    let mut keys = Vec::new();
                    for cell in &self.cells {
                        keys.extend(self.stripe(cell)?.keys(&range, limit));
                    }
                    Ok(page(keys, limit))
                };
                QueryResult::Locks(first_locks(entries(limit), keys, |key| self.lock_view(key))?)
            }
            Query::Sessions => QueryResult::Sessions(self.common.session_infos(self.now())),
            Query::Counts => {
                let (sessions, last_token) = self.common.totals();
                let mut counts = LedgerCounts { sessions, last_token, ..LedgerCounts::default() };
                for cell in &self.cells {
                    let stripe = self.stripe(cell)?;
                    counts.keys += stripe.key_count();
                    counts.locks += stripe.lock_count();
                }
                QueryResult::Counts(counts)
            }
            Query::Held { session, limit } => {
                let mut held = Vec::new();
                for cell in &self.cells {
                    held.extend(self.stripe(cell)?.held_by(session, entries(limit)));
                }
                held.sort_unstable_by_key(|grant| grant.token);
                held.truncate(entries(limit));
                QueryResult::Held(held)
            }
            Query::Grants(grants) => {
                let cx = OpContext::new(&self.common, OpTime::At(self.now()), false);
                let statuses = grants.iter().map(|grant| {
                    let probe = self.common.hash_key(grant.key.borrowed());
                    Ok(self.cell(probe.hash)?.grant_status(&cx, &probe, grant))
                });
                QueryResult::Grants(statuses.collect::<Result<_>>()?)
            }
            Query::Component(query) => {
                let unwind = MemoryPanicGuard(self);
                let result = self.common.query_component(&query, self.now());
                std::mem::forget(unwind);
                QueryResult::Component(result)
            }
            Query::Busiest { prefix, limit } => {
                let (limit, mut keys, mut parts) = (entries(limit), 0, Vec::new());
                for cell in &self.cells {
                    keys += self.stripe(cell)?.key_count();
                }
                let all = keys <= FEW_LOCKS || !prefix.is_empty();
                for cell in &self.cells {
                    parts.push(self.stripe(cell)?.busiest(&prefix, limit, all));
                }
                let (waiting, keys) = join_busiest(parts.into_iter(), limit);
                let mut locks = Vec::with_capacity(keys.len());
                for key in &keys {
                    if let Some(lock) = self.lock_view(key)? {
                        let probe = self.common.hash_key(key.borrowed());
                        locks.push((lock, self.cell(probe.hash)?.first_ttl(&probe)));
                    }
                }
                QueryResult::Busiest(BusiestLocks { waiting, locks })
            }
        })
    }
}
