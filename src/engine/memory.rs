//! In-memory engine for a node without a data directory. This engine executes the operations
//! directly on the caller's thread.
//!
//! The lock table is partitioned by key hash into stripes, each with its own mutex. A single-key
//! operation locks one stripe. A multi-key or session-wide operation locks all stripes in index
//! order, which prevents deadlock. Session renewal locks no stripe. As an exception, a request with
//! a sequence number always locks all stripes.

use std::sync::atomic::{AtomicU8, Ordering::*};
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::time::Duration;

use crate::base::clock::NS_PER_MS;
use crate::base::{Clock, Error, Key, KeyRef, Result, SessionId, Status, Token};
use crate::ledger::{
    AllStripes, BusiestLocks, CommandSource, CommonState, HashedKey, KeyPattern, KeyRange,
    LIST_ALL_THRESHOLD, LedgerCounts, LockView, NEVER, Op, OpContext, OpTime, Outcome, Params,
    Query, QueryResult, Request, RequestOrigin, Spec, Stripe, StripeSet, WatchStart, first_locks,
    limit_to_usize, merge_busiest, page, stripe_of,
};

use super::delivery::OutcomeDelivery;
use super::{
    Backend, Completion, EngineKind, EventSink, KeyWatch, LedgerReader, LocalRead, SessionRequestId,
};

const OPEN: u8 = 0;
const CLOSED: u8 = 1;
const POISONED: u8 = 2;

/// Stripes per processor: enough that two threads rarely contend for a stripe. In benchmarks, 512
/// stripes were a third faster than 64 stripes with two threads, and no slower with one thread.
const STRIPES_PER_PROCESSOR: usize = 512;

/// One stripe and its mutex. The alignment prevents false sharing between stripes.
#[repr(align(128))]
struct StripeCell(Mutex<Stripe>);

/// A ledger in this process's memory. All methods may be called from any thread.
///
/// The ledger measures expiry with CLOCK_MONOTONIC, and lock holders use CLOCK_BOOTTIME.
/// CLOCK_MONOTONIC never runs ahead of CLOCK_BOOTTIME. A lock therefore never expires in the ledger
/// before it expires for its holder.
pub struct MemoryEngine {
    common: CommonState,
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

/// Poisons the engine if dropped during a panic, because the state may be inconsistent.
/// Non-panicking paths disarm the guard with `mem::forget`.
struct MemoryPanicGuard<'a>(&'a MemoryEngine);

impl Drop for MemoryPanicGuard<'_> {
    fn drop(&mut self) {
        self.0.poison();
    }
}

/// Prefetches the first three cache lines of a stripe, which every operation touches.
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
    /// Creates an empty ledger with `stripes` stripes, rounded up to a power of two and capped at
    /// 65,536. Pass 0 to derive the number from the processor count. More stripes reduce contention
    /// but use more CPU cache.
    pub fn new(
        params: Params,
        stripes: usize,
        clock: Arc<dyn Clock>,
        sink: Arc<dyn EventSink>,
    ) -> MemoryEngine {
        let default_count = || {
            std::thread::available_parallelism()
                .map_or(1, usize::from)
                .saturating_mul(STRIPES_PER_PROCESSOR)
        };
        let count = if stripes == 0 { default_count() } else { stripes }
            .clamp(1, 1 << 16)
            .next_power_of_two();
        let common = CommonState::new(params, count, true);
        let delivery = OutcomeDelivery::new(sink);
        delivery.watches().connect(&common.watch_registry);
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
    fn check_open(&self) -> Result<()> {
        if self.state.load(Acquire) == OPEN { Ok(()) } else { Err(self.stop_error()) }
    }

    #[cold]
    fn stop_error(&self) -> Error {
        if self.state.load(Acquire) == POISONED {
            Status::Poisoned.into()
        } else {
            Status::Closed.into()
        }
    }

    /// Stops the engine. All pending waits and later calls fail with [`Status::Poisoned`].
    pub fn poison(&self) {
        self.state.store(POISONED, Release);
        self.delivery.close(&Status::Poisoned.into());
        self.delivery.deliver();
    }

    /// Locks the stripe for a key hash.
    #[inline]
    fn lock_stripe_for(&self, hash: u64) -> Result<MutexGuard<'_, Stripe>> {
        self.lock_stripe(&self.cells[stripe_of(hash, self.cells.len())])
    }

    #[cold]
    fn poison_error(&self) -> Error {
        self.poison();
        self.stop_error()
    }

    /// Queues an operation's events while `locks` is still held, to preserve their order, and
    /// delivers the events after releasing `locks`.
    #[inline]
    fn finish<G>(&self, cx: OpContext<'_>, locks: G) {
        if cx.has_no_effects() {
            // `cx` holds only empty vectors, so forgetting it leaks nothing and saves the cost of
            // dropping them.
            std::mem::forget(cx);
            return;
        }
        self.finish_with_events(cx, locks);
    }

    #[cold]
    fn finish_with_events<G>(&self, cx: OpContext<'_>, locks: G) {
        let has_earlier_deadline = cx.has_earlier_deadline;
        if cx.events.is_empty() && !has_earlier_deadline {
            return;
        }
        self.delivery.post(cx.events);
        drop(locks);
        if has_earlier_deadline {
            self.delivery.sink().earlier_deadline();
        }
        self.delivery.deliver();
    }

    /// Runs `change` with every stripe locked.
    fn with_all_stripes<R>(
        &self,
        change: impl FnOnce(&mut AllStripes<'_, '_, LockedStripes<'_>>) -> R,
    ) -> Result<R> {
        let panic_guard = MemoryPanicGuard(self);
        let mut all = LockedStripes(Vec::with_capacity(self.cells.len()));
        for cell in &self.cells {
            all.0.push(cell.0.lock().map_err(|_| self.poison_error())?);
        }
        // Read the clock after locking the stripes. Otherwise another thread could first update a
        // stripe with a later time than the time read here.
        let now = self.now();
        self.common.set_wall_clock(now, self.clock.realtime_ns() / NS_PER_MS);
        let mut stripes_view = AllStripes {
            stripes: &mut all,
            cx: OpContext::new(&self.common, OpTime::At(now), true),
        };
        let result = change(&mut stripes_view);
        let cx = stripes_view.cx;
        std::mem::forget(panic_guard);
        self.finish(cx, all);
        Ok(result)
    }

    /// Executes one operation. If the operation must wait for a lock, calls `park` to register the
    /// result callback. The stripe is still locked during that call, so the wait cannot complete
    /// before the callback is registered.
    fn run(&self, request: &Request, park: &mut dyn FnMut(SessionRequestId)) -> Result<Outcome> {
        self.check_open()?;
        if request.seq == 0 {
            let session = request.session;
            let now = || OpTime::At(self.now());
            let done = match &request.op {
                Op::Acquire { key, spec, wait_ms, req } => self.with_stripe(
                    key.borrowed(),
                    now,
                    |stripe, cx, hashed_key| {
                        let origin = RequestOrigin { session, req: *req, flags: 0 };
                        let outcome = stripe.acquire(cx, hashed_key, origin, spec, *wait_ms);
                        if let Outcome::Queued { .. } = outcome {
                            park(SessionRequestId { session, req: *req });
                        }
                        outcome
                    },
                    |outcome| outcome,
                )?,
                Op::Renew { key, token, ttl_ms } => self.with_stripe(
                    key.borrowed(),
                    now,
                    |stripe, cx, hashed_key| stripe.renew(cx, hashed_key, session, *token, *ttl_ms),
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
        // Components rely on the validation that the other engines run before they log a request.
        if let Op::Component(_) = request.op {
            request.check()?;
        }
        let audited = request.audited(|| CommandSource::local("this process"));
        let request = audited.as_ref().unwrap_or(request);
        self.with_all_stripes(|stripes_view| self.run_on_all_stripes(stripes_view, request, park))
    }

    fn run_on_all_stripes(
        &self,
        stripes_view: &mut AllStripes<'_, '_, LockedStripes<'_>>,
        request: &Request,
        park: &mut dyn FnMut(SessionRequestId),
    ) -> Outcome {
        let outcome = stripes_view.execute(request);
        if let (Outcome::Queued { .. }, Op::Acquire { req, .. } | Op::AcquireAll { req, .. }) =
            (&outcome, &request.op)
        {
            park(SessionRequestId { session: request.session, req: *req });
        }
        outcome
    }

    /// Single-key fast path: locks only the key's stripe, and returns `read(outcome)`. Returns
    /// `None` without any effect if the operation needs other stripes too.
    #[inline(always)]
    fn with_stripe<'n, R>(
        &self,
        key: KeyRef<'_>,
        now: impl FnOnce() -> OpTime<'n>,
        apply: impl FnOnce(&mut Stripe, &mut OpContext<'_>, &HashedKey<'_>) -> Outcome,
        read: impl FnOnce(Outcome) -> R,
    ) -> Result<Option<R>> {
        let hashed_key = self.common.hash_key(key);
        let cell = &self.cells[stripe_of(hashed_key.hash, self.cells.len())];
        // Start loading the stripe into the CPU cache, so that the load overlaps with reading the
        // clock.
        prefetch(cell);
        let mut cx = OpContext::new(&self.common, now(), false);
        let panic_guard = MemoryPanicGuard(self);
        let mut stripe = cell.0.lock().map_err(|_| self.poison_error())?;
        let outcome = apply(&mut stripe, &mut cx, &hashed_key);
        std::mem::forget(panic_guard);
        let result = if cx.escalated { None } else { Some(read(outcome)) };
        self.finish(cx, stripe);
        Ok(result)
    }

    /// Slow path, used when [`MemoryEngine::with_stripe`] returns `None`.
    #[cold]
    fn execute_on_all_stripes(
        &self,
        session: SessionId,
        op: impl FnOnce() -> Op,
    ) -> Result<Outcome> {
        self.with_all_stripes(|stripes_view| {
            stripes_view.execute(&Request { session, seq: 0, op: op() })
        })
    }

    /// Acquires a lock without waiting. `req` is the caller's request ID, as in [`Op::Acquire`].
    ///
    /// # Errors
    /// [`Status::Closed`] or [`Status::Poisoned`]. All other failures are reported in the outcome.
    pub fn try_acquire(
        &self,
        session: SessionId,
        key: &Key,
        spec: &Spec,
        req: u64,
    ) -> Result<Outcome> {
        self.try_acquire_with(session, key.borrowed(), spec, req, |outcome| outcome)
    }

    /// Like [`MemoryEngine::try_acquire`], but returns `read(outcome)`. Passing the large
    /// [`Outcome`] to `read` avoids a copy, which would cost about a third of the operation's time.
    ///
    /// # Errors
    /// Same as [`MemoryEngine::try_acquire`].
    #[inline(always)]
    pub fn try_acquire_with<R>(
        &self,
        session: SessionId,
        key: KeyRef<'_>,
        spec: &Spec,
        req: u64,
        mut read: impl FnMut(Outcome) -> R,
    ) -> Result<R> {
        self.check_open()?;
        let origin = RequestOrigin { session, req, flags: 0 };
        let apply = |stripe: &mut Stripe, cx: &mut OpContext<'_>, hashed_key: &HashedKey<'_>| {
            stripe.acquire(cx, hashed_key, origin, spec, None)
        };
        if let Some(result) = self.with_stripe(key, || OpTime::At(self.now()), apply, &mut read)? {
            return Ok(result);
        }
        let op = || Op::Acquire { key: key.to_key(), spec: spec.clone(), wait_ms: None, req };
        self.execute_on_all_stripes(session, op).map(read)
    }

    /// Releases a lock.
    ///
    /// # Errors
    /// Same as [`MemoryEngine::try_acquire`].
    pub fn release(&self, session: SessionId, key: &Key, token: Token) -> Result<Outcome> {
        self.release_with(session, key.borrowed(), token, |outcome| outcome)
    }

    /// Like [`MemoryEngine::release`], but returns `read(outcome)`.
    ///
    /// # Errors
    /// Same as [`MemoryEngine::try_acquire`].
    #[inline(always)]
    pub fn release_with<R>(
        &self,
        session: SessionId,
        key: KeyRef<'_>,
        token: Token,
        mut read: impl FnMut(Outcome) -> R,
    ) -> Result<R> {
        self.check_open()?;
        let now = || self.now();
        let apply = |stripe: &mut Stripe, cx: &mut OpContext<'_>, hashed_key: &HashedKey<'_>| {
            stripe.release(cx, hashed_key, session, token)
        };
        if let Some(result) = self.with_stripe(key, || OpTime::Lazy(&now), apply, &mut read)? {
            return Ok(result);
        }
        self.execute_on_all_stripes(session, || Op::Release { key: key.to_key(), token }).map(read)
    }

    fn lock_stripe<'a>(&'a self, cell: &'a StripeCell) -> Result<MutexGuard<'a, Stripe>> {
        cell.0.lock().map_err(|_| self.poison_error())
    }

    fn lock_view(&self, key: &Key) -> Result<Option<LockView>> {
        let hashed_key = self.common.hash_key(key.borrowed());
        let stripe = self.lock_stripe_for(hashed_key.hash)?;
        Ok(stripe.lock_info(
            &mut OpContext::new(&self.common, OpTime::At(self.now()), false),
            &hashed_key,
        ))
    }
}

impl Backend for MemoryEngine {
    fn kind(&self) -> EngineKind {
        EngineKind::Memory
    }

    fn execute(&self, request: &Request) -> Result<Outcome> {
        let mut waiting = None;
        let outcome = self.run(request, &mut |op| {
            let (sender, receiver) = mpsc::sync_channel(1);
            // A send error means that the caller has stopped waiting for the result.
            self.delivery.park(op, Box::new(move |result| drop(sender.send(result))));
            waiting = Some(receiver);
        })?;
        match waiting {
            None => Ok(outcome),
            Some(receiver) => {
                if self.state.load(Acquire) != OPEN {
                    // The engine may have stopped after `run` checked its state but before the wait
                    // was registered. Nothing else would then fail this wait.
                    self.delivery.fail_waits(&self.stop_error());
                    self.delivery.deliver();
                }
                receiver.recv().unwrap_or_else(|_| Err(self.stop_error()))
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
                self.delivery.fail_waits(&self.stop_error());
                self.delivery.deliver();
            }
            None => {}
        }
    }

    fn tick(&self) -> Result<()> {
        self.check_open()?;
        if self.common.next_deadline() > self.now() {
            return Ok(());
        }
        self.with_all_stripes(|stripes_view| stripes_view.expire()).map(drop)
    }

    fn next_tick(&self) -> Option<Duration> {
        match self.common.next_deadline() {
            NEVER => None,
            at => Some(Duration::from_nanos(
                at.saturating_mul(NS_PER_MS).saturating_sub(self.now_ns()),
            )),
        }
    }

    fn close(&self) {
        if self.state.compare_exchange(OPEN, CLOSED, AcqRel, Acquire).is_ok() {
            self.delivery.close(&Status::Closed.into());
            self.delivery.deliver();
        }
    }

    fn lock_local(&self, key: &Key) -> Result<LocalRead<Option<LockView>>> {
        Ok(LocalRead { value: self.lock(key)?, applied: 0, age: Duration::ZERO })
    }

    fn watch(&self, pattern: KeyPattern) -> Result<KeyWatch> {
        self.check_open()?;
        self.delivery.watches().open(pattern, |pattern| {
            // Each watched change has an increasing revision number. Read the current revision
            // before reading the stripes, so that every later change has a higher revision.
            let floor = self.common.watch_registry.revision();
            let cx = OpContext::new(&self.common, OpTime::At(self.now()), false);
            let mut changes = Vec::new();
            match pattern {
                KeyPattern::Key(key) => {
                    let hashed_key = self.common.hash_key(key.borrowed());
                    changes.push(self.lock_stripe_for(hashed_key.hash)?.change(&cx, &hashed_key));
                }
                KeyPattern::Prefix(prefix) => {
                    let range = KeyRange::prefix(prefix);
                    for cell in &self.cells {
                        changes.extend(self.lock_stripe(cell)?.changes(&cx, &range));
                    }
                    changes.retain(|change| change.holder.is_some());
                }
            }
            Ok(WatchStart { floor, changes })
        })
    }
}

/// Stripes are read one at a time, so a multi-key result is not a consistent snapshot.
impl LedgerReader for MemoryEngine {
    /// Reads one page of any size, because each page scans all keys.
    fn locks(&self, prefix: &[u8], after: Option<&Key>, limit: usize) -> Result<Vec<LockView>> {
        self.check_open()?;
        let keys = |last: Option<&Key>, limit: usize| {
            let range = KeyRange::prefix(prefix).after(last.or(after));
            let mut keys = Vec::new();
            for cell in &self.cells {
                keys.extend(self.lock_stripe(cell)?.keys(&range, limit));
            }
            Ok(page(keys, limit))
        };
        first_locks(limit, keys, |key| self.lock_view(key))
    }

    fn query(&self, query: Query) -> Result<QueryResult> {
        self.check_open()?;
        Ok(match query {
            Query::Lock(key) => QueryResult::Lock(self.lock_view(&key)?),
            Query::Holder(key) => {
                let hashed_key = self.common.hash_key(key.borrowed());
                let stripe = self.lock_stripe_for(hashed_key.hash)?;
                let mut cx = OpContext::new(&self.common, OpTime::At(self.now()), false);
                QueryResult::Holder(stripe.oldest_holder(&mut cx, &hashed_key))
            }
            Query::Locks { prefix, after, limit } => {
                let limit = limit_to_usize(limit);
                let locks = self.locks(&prefix, after.as_ref(), limit)?;
                let next = locks.last().filter(|_| locks.len() == limit);
                let next = next.map(|lock| lock.key.clone());
                QueryResult::Locks(locks, next)
            }
            Query::Sessions { start } => self.common.sessions.page(start, self.now()),
            Query::Counts => {
                let (sessions, last_token) = self.common.totals();
                let mut counts = LedgerCounts { sessions, last_token, ..LedgerCounts::default() };
                for cell in &self.cells {
                    let stripe = self.lock_stripe(cell)?;
                    counts.keys += stripe.key_count();
                    counts.locks += stripe.lock_count();
                }
                QueryResult::Counts(counts)
            }
            Query::Held { session, limit } => {
                let mut held = Vec::new();
                for cell in &self.cells {
                    held.extend(self.lock_stripe(cell)?.held_by(session, limit_to_usize(limit)));
                }
                held.sort_unstable_by_key(|grant| grant.token);
                held.truncate(limit_to_usize(limit));
                QueryResult::Held(held)
            }
            Query::Grants(grants) => {
                let cx = OpContext::new(&self.common, OpTime::At(self.now()), false);
                let statuses = grants.iter().map(|grant| {
                    let hashed_key = self.common.hash_key(grant.key.borrowed());
                    Ok(self.lock_stripe_for(hashed_key.hash)?.grant_status(&cx, &hashed_key, grant))
                });
                QueryResult::Grants(statuses.collect::<Result<_>>()?)
            }
            Query::Component(query) => {
                let panic_guard = MemoryPanicGuard(self);
                let result = self.common.query_component(&query, self.now());
                std::mem::forget(panic_guard);
                QueryResult::Component(result)
            }
            Query::Busiest { prefix, limit } => {
                let (limit, mut keys, mut parts) = (limit_to_usize(limit), 0, Vec::new());
                for cell in &self.cells {
                    keys += self.lock_stripe(cell)?.key_count();
                }
                let all = keys <= LIST_ALL_THRESHOLD || !prefix.is_empty();
                for cell in &self.cells {
                    parts.push(self.lock_stripe(cell)?.busiest(&prefix, limit, all));
                }
                let (waiting, keys) = merge_busiest(parts.into_iter(), limit);
                let mut locks = Vec::with_capacity(keys.len());
                for key in &keys {
                    if let Some(lock) = self.lock_view(key)? {
                        let hashed_key = self.common.hash_key(key.borrowed());
                        locks.push((
                            lock,
                            self.lock_stripe_for(hashed_key.hash)?.first_ttl(&hashed_key),
                        ));
                    }
                }
                QueryResult::Busiest(BusiestLocks { waiting, locks })
            }
        })
    }
}
