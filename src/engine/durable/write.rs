//! The writer of the log: turns all queued operations into one entry, writes and applies it, and
//! answers the callers.

use crate::base::mutant::mutant;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::Ordering::*;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use super::{
    CallerSignal, DurableEngineCore, DurableStatus, NEVER_NS, NS_PER_MS, OutcomeRecipient,
    QueuedWrite, lock,
};
use crate::base::{Error, Result, SessionId, Status};
use crate::consensus::Stamper;
use crate::engine::SessionRequestId;
use crate::ledger::{Event, Ledger, LogEntry, LogId, Op, Outcome, Request};
use crate::store::{LogStore, SpaceReserve};

/// Most operations in one entry.
const MAX_OPS: usize = 1_024;
/// Most bytes in one entry, roughly; an operation that is larger goes alone.
const MAX_BYTES: usize = 256 << 10;
/// Longest time that a release answered early may stay off the disk while nothing else is
/// written.
const RELEASE_SYNC_PERIOD: Duration = Duration::from_millis(100);
/// Term of every entry: a node with its own data directory is a cluster of one.
pub(super) const TERM: u64 = 1;

/// State of the writer.
pub(super) struct DurableWriter {
    pub log: Box<dyn LogStore>,
    pub stamper: Stamper,
    pub buffer: Vec<u8>,
    pub outcomes: Vec<Outcome>,
    pub events: Vec<Event>,
    pub entries: u64,
    pub syncs: u64,
    /// Log size at which the next snapshot is due, bytes.
    pub snapshot_at: u64,
    /// Log size at the last attempt to make a snapshot, bytes.
    pub snapshot_tried: u64,
    pub reserve: SpaceReserve,
}

impl DurableWriter {
    pub fn status(&self) -> DurableStatus {
        DurableStatus {
            last_index: self.log.last_index(),
            log_bytes: self.log.written_bytes(),
            entries: self.entries,
            syncs: self.syncs,
            ..DurableStatus::default()
        }
    }

    pub fn close(&mut self) {
        // Even after an error everything acknowledged is on the disk, except early releases. The
        // next start notices that the log was not closed cleanly.
        if let Err(error) = self.log.close() {
            tracing::warn!(%error, "the log was not closed in good order");
        }
    }

    pub fn sync(&mut self) -> Result<()> {
        self.syncs += 1;
        self.log.sync()
    }
}

/// Poisons the engine when it is dropped by a panic, because the state may be half changed.
/// Every other path forgets the guard.
struct DurablePanicGuard<'a>(&'a DurableEngineCore);

impl Drop for DurablePanicGuard<'_> {
    fn drop(&mut self) {
        self.0.poison(&Error::new(Status::Panic, "a panic in the engine"));
    }
}

type EntryAnswers = Vec<(OutcomeRecipient, Result<Outcome>)>;

/// Consequences of a written entry.
struct WriteEffects {
    answers: EntryAnswers,
    /// The next tick is due earlier than before.
    nearer: bool,
    /// The files need upkeep.
    upkeep: bool,
}

impl DurableEngineCore {
    /// Returns whether an entry with this operation is answered only when it is on the disk.
    fn is_strict(&self, op: &Op) -> bool {
        match op {
            Op::Tick => false,
            Op::Release { .. } => self.options.sync_releases,
            _ => true,
        }
    }

    /// Adds queued operations to `batch`, up to the size of one entry. The caller is the writer.
    fn take(&self, batch: &mut Vec<QueuedWrite>) {
        let mut bytes: usize = batch.iter().map(|c| c.bytes).sum();
        let mut queue = lock(&self.queue);
        let room = MAX_OPS.saturating_sub(batch.len());
        let fits = |command: &&QueuedWrite| {
            bytes += command.bytes;
            bytes <= MAX_BYTES.min(self.options.segment_bytes as usize / 2)
        };
        let count = queue.waiting.iter().take(room).take_while(fits).count();
        let alone = usize::from(batch.is_empty() && !queue.waiting.is_empty());
        batch.extend(queue.waiting.drain(..count.max(alone)));
    }

    /// Writes the queued operations as the writer, and passes the role on.
    ///
    /// Operations that need no sync go first, in an entry of their own. They are answered
    /// without waiting for the disk. Callers that go on from there are in time for the entry
    /// that is synced.
    pub(super) fn lead(self: &Arc<Self>) {
        let mut batch = Vec::new();
        self.take(&mut batch);
        let (loose, strict): (Vec<_>, Vec<_>) =
            batch.into_iter().partition(|c| !self.is_strict(&c.request.op));
        let mut panicked = Ok(());
        batch = if loose.is_empty() || strict.is_empty() {
            // One of the two is empty, so the other is the whole batch.
            loose.into_iter().chain(strict).collect()
        } else {
            let written = self.write(loose);
            // A panic in a completion belongs to the caller of this function. It is raised again
            // only later, because the operations in `strict` still wait for this thread.
            panicked = catch_unwind(AssertUnwindSafe(|| self.tell(written)));
            batch = strict;
            self.take(&mut batch);
            batch
        };
        let written = self.write(batch);
        self.hand_over();
        self.tell(written);
        if let Err(panic) = panicked {
            resume_unwind(panic);
        }
    }

    /// Writes one entry. The caller is the writer.
    fn write(&self, batch: Vec<QueuedWrite>) -> WriteEffects {
        let unwind = DurablePanicGuard(self);
        let mut written =
            WriteEffects { answers: Vec::with_capacity(batch.len()), nearer: false, upkeep: false };
        let mut writer = lock(&self.writer);
        match self.commit(&mut writer, batch, &mut written.answers) {
            Ok(nearer) => {
                written.nearer = nearer;
                written.upkeep = self.wants_upkeep(&mut writer);
            }
            Err(cause) => {
                drop(writer);
                self.poison(&cause);
            }
        }
        std::mem::forget(unwind);
        written
    }

    /// Delivers answers and events with no lock held. A panic in a completion is raised again
    /// after all others were called.
    fn tell(self: &Arc<Self>, written: WriteEffects) {
        let mut panicked = None;
        for (done, answer) in written.answers {
            if let Err(panic) = catch_unwind(AssertUnwindSafe(|| done.tell(answer))) {
                panicked = Some(panic);
            }
        }
        if written.nearer {
            self.delivery.sink().nearer_deadline();
        }
        self.delivery.deliver();
        if written.upkeep {
            self.start_upkeep();
        }
        if let Some(panic) = panicked {
            resume_unwind(panic);
        }
    }

    /// Appoints the next writer, if operations are queued.
    fn hand_over(&self) {
        let mut queue = lock(&self.queue);
        match queue.waiting.front().map(|c| &c.done) {
            Some(OutcomeRecipient::Caller(slot)) => slot.put(CallerSignal::Lead),
            Some(OutcomeRecipient::Completion(_)) if self.threads => {
                queue.log_thread_leads = true;
                if queue.log_thread_sleeps {
                    queue.log_thread_sleeps = false;
                    self.wake.notify_one();
                }
            }
            _ => queue.writing = false,
        }
    }

    /// Moves the ledger's clock by the time that has passed since the previous process, before
    /// this process runs any operation.
    pub(super) fn catch_up(&self) -> Result<()> {
        let writer = &mut lock(&self.writer);
        let mut more = writer.stamper.recover_elapsed(&lock(&self.ledger));
        while more {
            // The first tick only sets the point from which the next ones count.
            let request = Request { session: SessionId(0), seq: 0, op: Op::Tick };
            self.commit(
                writer,
                vec![QueuedWrite {
                    bytes: request.weight(),
                    request,
                    done: OutcomeRecipient::Completion(Box::new(drop)),
                }],
                &mut Vec::new(),
            )?;
            more = writer.stamper.add_missed_time(&lock(&self.ledger));
        }
        Ok(())
    }

    /// Writes, applies and answers a batch. Returns true if the next tick is due earlier than
    /// before. An error means that the store has failed.
    fn commit(
        &self,
        writer: &mut DurableWriter,
        batch: Vec<QueuedWrite>,
        answers: &mut EntryAnswers,
    ) -> Result<bool> {
        if let Err(e) = self.ready() {
            answers.extend(batch.into_iter().map(|c| (c.done, Err(e.clone()))));
            return Ok(false);
        }
        let stamp = writer.stamper.stamp_alone(TERM);
        let full = writer.reserve.check_space(writer.stamper.monotonic_ns());
        let (mut ops, mut dones) =
            (Vec::with_capacity(batch.len()), Vec::with_capacity(batch.len()));
        for command in batch {
            if full && command.request.op.is_new_work() {
                answers.push((command.done, Err(writer.reserve.refusal())));
            } else {
                ops.push(command.request);
                dones.push(command.done);
            }
        }
        if ops.is_empty() {
            return Ok(false);
        }
        let entry = LogEntry { stamp, ops };
        match self.store(writer, &entry) {
            Ok(()) => {}
            // Nothing was written.
            Err(e) if e.status() == Status::Limit => {
                answers.extend(dones.into_iter().map(|done| (done, Err(e.clone()))));
                return Ok(false);
            }
            Err(cause) => {
                let e = Error::new(Status::Poisoned, cause.message().to_owned())
                    .with_errno(cause.os_errno());
                answers.extend(dones.into_iter().map(|done| (done, Err(e.clone()))));
                return Err(cause);
            }
        }
        let nearer = match self.apply(writer, &entry) {
            Ok(nearer) => nearer,
            Err(cause) => {
                let e = Error::new(Status::Poisoned, cause.message().to_owned())
                    .with_errno(cause.os_errno());
                answers.extend(dones.into_iter().map(|done| (done, Err(e.clone()))));
                return Err(cause);
            }
        };
        for ((request, done), outcome) in entry.ops.iter().zip(dones).zip(writer.outcomes.drain(..))
        {
            match (&outcome, &request.op) {
                (Outcome::Queued { .. }, Op::Acquire { req, .. } | Op::AcquireAll { req, .. }) => {
                    // Only the writer applies entries, so nothing can end this wait before it is
                    // parked.
                    self.delivery.park(
                        SessionRequestId { session: request.session, req: *req },
                        Box::new(move |answer| done.tell(answer)),
                    );
                }
                _ => answers.push((done, Ok(outcome))),
            }
        }
        // The engine may have ended after the entry was applied and before the wait was parked.
        // Then nothing else ends these waits.
        if let Some(error) = self.ended.get() {
            self.delivery.fail(error);
        }
        // Posted after the parking, because one entry may hold both a wait and the operation
        // that ends it.
        self.delivery.post(std::mem::take(&mut writer.events));
        Ok(nearer)
    }

    /// Appends an entry to the log, and syncs the log if one of the operations requires it.
    fn store(&self, writer: &mut DurableWriter, entry: &LogEntry) -> Result<()> {
        writer.buffer.clear();
        entry.log_into(&mut writer.buffer)?;
        let index = writer.log.last_index() + 1;
        if let Err(e) = writer.log.append(index, &[&writer.buffer]) {
            let now_ns = writer.stamper.monotonic_ns();
            if e.status() != Status::Limit
                || writer.buffer.len() > writer.log.max_record()
                || !writer.reserve.release_ballast(&e, now_ns)?
            {
                return Err(e);
            }
            writer.log.append(index, &[&writer.buffer])?;
        }
        writer.entries += 1;
        if entry.ops.iter().any(|r| self.is_strict(&r.op)) && !mutant!("acknowledge-before-sync") {
            self.sync(writer)?;
        } else if entry.ops.iter().any(|r| matches!(r.op, Op::Release { .. })) {
            self.unsynced_release.store(true, Relaxed);
        }
        Ok(())
    }

    fn sync(&self, writer: &mut DurableWriter) -> Result<()> {
        self.unsynced_release.store(false, Relaxed);
        writer.sync()
    }

    /// Applies the newest entry of the log. Returns true if the next tick is due earlier than
    /// before.
    fn apply(&self, writer: &mut DurableWriter, entry: &LogEntry) -> Result<bool> {
        let mut ledger = lock(&self.ledger);
        let at = LogId { term: TERM, index: writer.log.last_index() };
        ledger.apply(at, entry, &mut writer.outcomes, &mut writer.events);
        // This event means that a tick or a release has let a waiter have its lock. That tick or
        // release may not be on the disk yet. Until it is, not even a query may see the grant.
        if writer.events.iter().any(|e| matches!(e, Event::Granted { .. }))
            && !mutant!("hand-off-before-sync")
        {
            self.sync(writer)?;
        }
        Ok(self.set_wake(&ledger, writer.stamper.monotonic_ns()))
    }

    /// Computes when the next tick is due; `moved_ns` is the time at which the ledger's clock
    /// was last moved. Returns true if the tick is due earlier than before.
    pub(super) fn set_wake(&self, ledger: &Ledger, moved_ns: u64) -> bool {
        let at = ledger.next_deadline().map_or(NEVER_NS, |deadline| {
            // The ledger cuts a pause that is longer than one step, so ticks come more often
            // than that.
            let longest = ledger.params().max_step_ms * 3 / 4;
            let left_ms = deadline.saturating_sub(ledger.clock_ms()).min(longest);
            moved_ns.saturating_add(left_ms.saturating_mul(NS_PER_MS))
        });
        let before = self.wake_at_ns.swap(at, AcqRel);
        at.saturating_add(NS_PER_MS) < before
    }

    /// Runs the log thread, which writes submitted operations and syncs releases that were
    /// answered early.
    pub(super) fn run_log_thread(self: &Arc<Self>) {
        loop {
            let work = {
                let mut queue = lock(&self.queue);
                loop {
                    if queue.stop {
                        return;
                    }
                    if queue.log_thread_leads || (!queue.writing && !queue.waiting.is_empty()) {
                        queue.log_thread_leads = false;
                        queue.writing = true;
                        break true;
                    }
                    queue.log_thread_sleeps = true;
                    if !queue.releases {
                        queue = self.wake.wait(queue).unwrap_or_else(PoisonError::into_inner);
                        queue.log_thread_sleeps = false;
                        continue;
                    }
                    let woken = self
                        .wake
                        .wait_timeout(queue, RELEASE_SYNC_PERIOD)
                        .unwrap_or_else(PoisonError::into_inner);
                    queue = woken.0;
                    queue.log_thread_sleeps = false;
                    if woken.1.timed_out() && !queue.writing {
                        queue.releases = false;
                        if self.unsynced_release.load(Relaxed) {
                            queue.writing = true;
                            break false;
                        }
                    }
                }
            };
            let turn = || if work { self.lead() } else { self.sync_releases() };
            if catch_unwind(AssertUnwindSafe(turn)).is_err() {
                // This panic came from a completion: a panic of the engine itself ends the
                // engine. Other callers still depend on this thread.
                tracing::error!("a completion panicked on the log thread");
            }
        }
    }

    /// Syncs releases that were answered early. The caller is the writer.
    fn sync_releases(self: &Arc<Self>) {
        let unwind = DurablePanicGuard(self);
        let synced = self.sync(&mut lock(&self.writer));
        if let Err(cause) = synced {
            self.poison(&cause);
        }
        self.hand_over();
        std::mem::forget(unwind);
    }

    /// Writes all queued operations on this thread, as the writer.
    #[cfg(test)]
    pub(super) fn drain(self: &Arc<Self>) {
        while !lock(&self.queue).waiting.is_empty() {
            lock(&self.queue).writing = true;
            self.lead();
        }
    }
}
