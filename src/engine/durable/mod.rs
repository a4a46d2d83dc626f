//! The engine of a node with a data directory: an operation is in the log before it is applied,
//! and on the disk before it is answered.
//!
//! A caller that finds no writer becomes the writer on its own thread. So a single client costs
//! one write and one `fdatasync`, and no switch to another thread. Callers that arrive meanwhile
//! queue up, and all queued operations become one log entry. The log thread writes operations
//! that were submitted without blocking. Answers and events are delivered after the entry is
//! applied, with no lock held.
//!
//! Two kinds of operations may be answered before they are on the disk: ticks and, unless
//! [`DurableOptions::sync_releases`] is set, releases of locks. If the machine dies before the
//! next sync, the ledger's clock has stood still and the lock is still held. Both are safe: the
//! lock is only freed late. If a tick or a release lets a waiter have its lock, that grant is on
//! the disk before it is reported.

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod durable_test;
mod open;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod threads_test;
mod upkeep;
mod write;

use crate::base::mutant::mutant;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::*};
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::base::clock::NS_PER_MS;
use crate::base::sync::lock;
use crate::base::{Clock, Error, FeatureLevel, Key, Result, SessionId, Status, Token, process};
use crate::ledger::{
    KeyPattern, Ledger, LedgerTime, LockView, Op, Outcome, Params, Query, QueryResult, Request,
    Spec, WaitLimit, schedules,
};
use crate::store::disk::Disk;
use crate::store::{DataDir, DirectoryIdentity, StateStore, SyncTimes};

use self::write::DurableWriter;
use super::delivery::OutcomeDelivery;
use super::{Completion, KeyWatch, LedgerReader, LocalRead};

/// Value for no deadline.
const NEVER_NS: u64 = u64::MAX;

/// Options of a durable engine.
#[derive(Clone, Copy, Debug)]
pub struct DurableOptions {
    /// Parameters of a new ledger. An existing directory keeps those that it was created with.
    pub params: Params,
    /// Size of one preallocated segment of the log, bytes.
    pub segment_bytes: u64,
    /// Log size after which a snapshot is written, bytes.
    pub snapshot_bytes: u64,
    /// Answers releases of locks, too, only when they are on the disk.
    pub sync_releases: bool,
}

/// State of a durable engine's log and snapshots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DurableStatus {
    /// Index of the newest log entry.
    pub last_index: u64,
    /// Index of the newest snapshot.
    pub snapshot_index: u64,
    /// Bytes written to the log since the engine was opened.
    pub log_bytes: u64,
    /// Log entries written since the engine was opened. Each holds all operations that were
    /// queued.
    pub entries: u64,
    /// Syncs of the log since the engine was opened.
    pub syncs: u64,
    /// Space is short: new sessions and locks are refused, and everything else continues.
    pub full: bool,
}

/// An operation in the queue for the log.
struct QueuedWrite {
    request: Request,
    /// Size of the operation in the log.
    bytes: usize,
    done: OutcomeRecipient,
}

/// Recipient of an operation's outcome.
enum OutcomeRecipient {
    Caller(Arc<BlockedCaller>),
    Completion(Completion),
}

impl OutcomeRecipient {
    fn tell(self, answer: Result<Outcome>) {
        match self {
            OutcomeRecipient::Caller(slot) => slot.put(CallerSignal::Answer(answer)),
            OutcomeRecipient::Completion(done) => done(answer),
        }
    }
}

/// A caller that is blocked until its operation is answered.
#[derive(Default)]
struct BlockedCaller {
    turn: Mutex<Option<CallerSignal>>,
    changed: Condvar,
}

enum CallerSignal {
    /// The caller becomes the writer of the next entry.
    Lead,
    Answer(Result<Outcome>),
}

impl BlockedCaller {
    fn put(&self, turn: CallerSignal) {
        *lock(&self.turn) = Some(turn);
        self.changed.notify_one();
    }

    fn wait(&self) -> CallerSignal {
        let mut turn = lock(&self.turn);
        loop {
            if let Some(turn) = turn.take() {
                return turn;
            }
            turn = self.changed.wait(turn).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

#[derive(Default)]
struct WriteQueue {
    waiting: VecDeque<QueuedWrite>,
    /// A thread is the writer.
    writing: bool,
    /// The log thread has been made the writer, and has not noticed yet.
    log_thread_leads: bool,
    /// The log thread sleeps.
    log_thread_sleeps: bool,
    /// A release was queued, so the log thread must check whether it still needs a sync.
    releases: bool,
    /// The engine has ended: the log thread exits.
    stop: bool,
}

struct DurableEngineCore {
    options: DurableOptions,
    clock: Arc<dyn Clock>,
    queue: Mutex<WriteQueue>,
    wake: Condvar,
    /// Locked by the writer, by the upkeep of the files, and by queries of the status.
    writer: Mutex<DurableWriter>,
    ledger: Mutex<Ledger>,
    delivery: OutcomeDelivery,
    state: Box<dyn StateStore>,
    disk: Arc<dyn Disk>,
    /// Keeps the directory locked until the engine is closed. `None` in tests.
    dir: Mutex<Option<DataDir>>,
    /// Reason why the engine has ended. Set once.
    ended: OnceLock<Error>,
    /// CLOCK_MONOTONIC time at which the next tick is due.
    wake_at_ns: AtomicU64,
    tick_pending: AtomicBool,
    /// A release was answered before it was on the disk.
    unsynced_release: AtomicBool,
    /// Space is short: new sessions and locks are refused, see [`crate::store::SpaceReserve`].
    full: Arc<AtomicBool>,
    /// The upkeep of the files is running.
    upkeep_runs: AtomicBool,
    /// Thread of the upkeep, if it has one.
    upkeep_thread: Mutex<Option<JoinHandle<()>>>,
    snapshot_index: AtomicU64,
    /// Entries of the log that could not be read when it was opened.
    skipped: u64,
    identity: Option<DirectoryIdentity>,
    sync_times: Arc<SyncTimes>,
    marked: bool,
    /// The engine has threads of its own. Without them a simulation calls
    /// `DurableEngineCore::drain`.
    threads: bool,
}

/// A ledger in a data directory. Every method may be called from any thread.
pub struct DurableEngine {
    shared: Arc<DurableEngineCore>,
    log_thread: Mutex<Option<JoinHandle<()>>>,
    /// Process generation in which the engine was opened; a forked child has another one.
    generation: u64,
}

impl std::fmt::Debug for DurableEngine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DurableEngine")
            .field("directory", &self.shared.disk.path())
            .finish_non_exhaustive()
    }
}

impl DurableEngineCore {
    fn ready(&self) -> Result<()> {
        self.ended.get().map_or(Ok(()), |e| Err(e.clone()))
    }

    /// Queues an operation. Returns true if the caller becomes the writer.
    fn enqueue(
        &self,
        request: &Request,
        done: OutcomeRecipient,
        blocking: bool,
    ) -> std::result::Result<bool, (OutcomeRecipient, Error)> {
        let bytes = match request.admit() {
            Ok(bytes) => bytes,
            Err(e) => return Err((done, e)),
        };
        let mut queue = lock(&self.queue);
        // Checked under the lock: when the engine ends, the queue is emptied only once, after
        // `ended` is set.
        if let Err(e) = self.ready() {
            return Err((done, e));
        }
        queue.waiting.push_back(QueuedWrite { request: request.clone(), bytes, done });
        let first_release = matches!(request.op, Op::Release { .. })
            && !std::mem::replace(&mut queue.releases, true);
        let lead = blocking && !queue.writing;
        if queue.log_thread_sleeps && (first_release || !(queue.writing || lead)) {
            queue.log_thread_sleeps = false;
            self.wake.notify_one();
        }
        queue.writing |= lead;
        Ok(lead)
    }

    fn execute(self: &Arc<Self>, request: &Request) -> Result<Outcome> {
        let slot = Arc::new(BlockedCaller::default());
        let mut lead = self
            .enqueue(request, OutcomeRecipient::Caller(slot.clone()), true)
            .map_err(|(_, e)| e)?;
        loop {
            if lead {
                self.lead();
            }
            match slot.wait() {
                CallerSignal::Lead => lead = true,
                CallerSignal::Answer(answer) => return answer,
            }
        }
    }

    /// Ends the engine, once. Queued operations, waits and later calls fail with `error`.
    fn end(&self, error: &Error) {
        if self.ended.set(error.clone()).is_ok() {
            self.tell_end(error);
        }
    }

    /// Tells everybody that the engine has ended.
    fn tell_end(&self, error: &Error) {
        let waiting = {
            let mut queue = lock(&self.queue);
            queue.stop = true;
            self.wake.notify_all();
            std::mem::take(&mut queue.waiting)
        };
        for command in waiting {
            command.done.tell(Err(error.clone()));
        }
        self.delivery.end(error);
        self.delivery.deliver();
        if error.status() == Status::Poisoned {
            tracing::error!(directory = %self.disk.path().display(), %error, "the store failed; the engine is of no use any more");
            self.delivery.sink().ended(error);
        }
    }

    /// Ends the engine with [`Status::Poisoned`] and the message of `cause`.
    fn poison(&self, cause: &Error) {
        if mutant!("disk-error-survived") {
            return;
        }
        self.end(&poisoned_by(cause));
    }
}

impl LedgerReader for DurableEngine {
    fn query(&self, query: Query) -> Result<QueryResult> {
        self.shared.ready()?;
        Ok(lock(&self.shared.ledger).query(&query))
    }
}

impl DurableEngine {
    /// Returns the identity of the data directory; `None` in tests.
    pub fn identity(&self) -> Option<&DirectoryIdentity> {
        self.shared.identity.as_ref()
    }

    /// Returns the durations of the log's syncs.
    pub(super) fn sync_times(&self) -> &SyncTimes {
        &self.shared.sync_times
    }

    /// Returns the number of log entries that could not be read when the engine was opened, and
    /// were left out.
    pub fn skipped_entries(&self) -> u64 {
        self.shared.skipped
    }

    /// Returns the feature level that a release needs to read the ledger.
    pub(super) fn ledger_level(&self) -> FeatureLevel {
        lock(&self.shared.ledger).level()
    }

    /// Returns whether the parent directory has a mark of this one, see [`DataDir::is_marked`].
    pub fn is_marked(&self) -> bool {
        self.shared.marked
    }

    /// Runs an operation and, if it has to wait for a lock, blocks until the wait ends. Another
    /// thread must call [`DurableEngine::tick`] meanwhile, or waits with a time limit never end.
    ///
    /// # Errors
    /// [`Status::Closed`]; [`Status::Poisoned`] with the cause; [`Status::Limit`] if space is
    /// short; [`Status::InvalidArgument`] for a field that is too long (see [`Request::check`]).
    /// With the last two nothing was done. Every other result is in the outcome.
    pub fn execute(&self, request: &Request) -> Result<Outcome> {
        self.shared.execute(request)
    }

    /// Runs an operation without blocking. `done` is called once, on another thread; or on this
    /// one if the engine has ended or refuses the operation.
    pub fn submit(&self, request: &Request, done: Completion) {
        if let Err((done, e)) =
            self.shared.enqueue(request, OutcomeRecipient::Completion(done), false)
        {
            done.tell(Err(e));
        }
    }

    /// Takes a lock if it is free. `req` is the caller's number for the request.
    ///
    /// # Errors
    /// As [`DurableEngine::execute`].
    pub fn try_acquire(
        &self,
        session: SessionId,
        key: &Key,
        spec: &Spec,
        req: u64,
    ) -> Result<Outcome> {
        let wait_ms: WaitLimit = None;
        self.execute(&Request {
            session,
            seq: 0,
            op: Op::Acquire { key: key.clone(), spec: spec.clone(), wait_ms, req },
        })
    }

    /// Releases a lock.
    ///
    /// # Errors
    /// As [`DurableEngine::execute`].
    pub fn release(&self, session: SessionId, key: &Key, token: Token) -> Result<Outcome> {
        self.execute(&Request { session, seq: 0, op: Op::Release { key: key.clone(), token } })
    }

    /// Submits a tick if one is due. The tick moves the ledger's clock and ends the sessions,
    /// grants and waits that have expired, a limited number at a time. The call does not wait
    /// for the disk: [`crate::engine::EventSink::nearer_deadline`] is called when the tick is
    /// done.
    ///
    /// # Errors
    /// As [`DurableEngine::execute`].
    pub fn tick(&self) -> Result<()> {
        self.shared.ready()?;
        let due = self.shared.wake_at_ns.load(Acquire) <= self.shared.clock.monotonic_ns();
        if due && !self.shared.tick_pending.swap(true, AcqRel) {
            let shared = self.shared.clone();
            let done = move |_| {
                shared.tick_pending.store(false, Release);
                shared.delivery.sink().nearer_deadline();
            };
            self.submit(&Request { session: SessionId(0), seq: 0, op: Op::Tick }, Box::new(done));
        }
        Ok(())
    }

    /// Returns the time until the next tick is due; `None` while nothing can expire, and while a
    /// tick is under way. The result may be too early, never too late.
    pub fn next_tick(&self) -> Option<Duration> {
        match self.shared.wake_at_ns.load(Acquire) {
            NEVER_NS => None,
            _ if self.shared.tick_pending.load(Acquire) => None,
            at => Some(Duration::from_nanos(at.saturating_sub(self.shared.clock.monotonic_ns()))),
        }
    }

    /// Ends every wait with [`Status::Closed`], refuses every later operation, and closes the
    /// log cleanly. Blocks while a write is under way. Afterwards the data directory may be
    /// opened again. In a forked child the call does nothing, because files and threads belong
    /// to the parent.
    pub fn close(&self) {
        if process::check_generation(self.generation).is_err() {
            return;
        }
        self.shared.end(&Status::Closed.into());
        // An engine that has ended by itself may not have told its threads yet.
        lock(&self.shared.queue).stop = true;
        self.shared.wake.notify_all();
        for thread in [&self.log_thread, &self.shared.upkeep_thread] {
            let thread = lock(thread).take();
            if let Some(thread) = thread.filter(|t| t.thread().id() != std::thread::current().id())
            {
                // A panic on that thread has ended the engine already.
                let _ = thread.join();
            }
        }
        let Some(dir) = lock(&self.shared.dir).take() else { return };
        let mut writer = lock(&self.shared.writer);
        if self.shared.ended.get().is_some_and(|e| e.status() == Status::Closed) {
            writer.close();
        }
        self.shared.state.close();
        // From here on another process may open the directory.
        drop(dir);
    }

    /// As [`DurableEngine::lock`]: there is no other replica that could know more.
    ///
    /// # Errors
    /// As [`DurableEngine::lock`].
    pub fn lock_local(&self, key: &Key) -> Result<LocalRead<Option<LockView>>> {
        self.shared.ready()?;
        let ledger = lock(&self.shared.ledger);
        Ok(LocalRead {
            value: ledger.lock(key),
            applied: ledger.applied().index,
            age: Duration::ZERO,
        })
    }

    /// Watches the holders of a key, or of all keys of a prefix. A release is reported when it
    /// is applied, which may be before it is on the disk.
    ///
    /// # Errors
    /// As [`DurableEngine::lock`].
    pub fn watch(&self, pattern: KeyPattern) -> Result<KeyWatch> {
        self.shared.ready()?;
        self.shared
            .delivery
            .watches()
            .open(pattern, |pattern| Ok(lock(&self.shared.ledger).watch_start(pattern)))
    }

    /// Calls `look` with the orchestrator's part of the ledger and a reading of its clock.
    ///
    /// # Errors
    /// As [`DurableEngine::lock`].
    pub fn orch<R>(
        &self,
        look: impl FnOnce(&schedules::OrchestratorState, LedgerTime) -> R,
    ) -> Result<R> {
        self.shared.ready()?;
        let ledger = lock(&self.shared.ledger);
        Ok(ledger.orch(|state| look(state, ledger.clock_reading())))
    }

    /// Returns the small values that the directory holds beside the ledger.
    pub fn values(&self) -> DataDirValues {
        DataDirValues(self.shared.clone())
    }

    /// Returns whether space is short, see [`DurableStatus::full`]. Does not block.
    pub fn is_full(&self) -> bool {
        self.shared.full.load(Acquire)
    }

    /// Returns the state of the log. Blocks while a write is under way.
    pub fn status(&self) -> DurableStatus {
        let writer = lock(&self.shared.writer);
        DurableStatus {
            snapshot_index: self.shared.snapshot_index.load(Acquire),
            full: self.shared.full.load(Acquire),
            ..writer.status()
        }
    }
}

/// Small values in a data directory, such as a gate's highest epoch. Any thread may use them;
/// clones share the same values.
#[derive(Clone)]
pub struct DataDirValues(Arc<DurableEngineCore>);

impl std::fmt::Debug for DataDirValues {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("DataDirValues").field(&self.0.disk.path()).finish()
    }
}

impl DataDirValues {
    /// Returns the value of a key.
    ///
    /// # Errors
    /// [`Status::Closed`], [`Status::Poisoned`]; a damaged value ends the engine.
    pub fn get(&self, key: &str) -> Result<Option<Vec<u8>>> {
        self.0.ready()?;
        self.0.state.get_meta(key).inspect_err(|e| self.failed(e))
    }

    /// Sets the values of these keys, which are on the disk on return. Blocks for two or three
    /// syncs, however many values there are, and while a snapshot is written.
    ///
    /// # Errors
    /// [`Status::Closed`], [`Status::Poisoned`]; [`Status::Limit`] if space is short: the
    /// directory then holds either all old or all new values.
    pub fn put(&self, values: &[(&str, &[u8])]) -> Result<()> {
        self.0.ready()?;
        self.0.state.put_meta(values).inspect_err(|e| self.failed(e))
    }

    fn failed(&self, error: &Error) {
        if error.status() == Status::Limit {
            return;
        }
        let (shared, error) = (self.0.clone(), poisoned_by(error));
        if mutant!("disk-error-survived") || shared.ended.set(error.clone()).is_err() {
            return;
        }
        // Gates store their epochs under locks that the end of the node needs.
        if let Err(error) = process::spawn("tenure-end", move || shared.tell_end(&error)) {
            tracing::error!(%error, "the store has failed, and the node cannot be told");
        }
    }
}

/// Returns the error of an engine that ends because of `cause`.
fn poisoned_by(cause: &Error) -> Error {
    Error::new(Status::Poisoned, cause.message().to_owned()).with_errno(cause.os_errno())
}

impl Drop for DurableEngine {
    fn drop(&mut self) {
        self.close();
    }
}
