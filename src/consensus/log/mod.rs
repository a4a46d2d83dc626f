//! [`RaftLog`]: openraft's log storage, with a dedicated writer thread and group commit.
//!
//! The log is stored in the *journal*, an append-only [`LogStore`] with two kinds of records: Raft
//! log entries, and *state records*, which hold the vote, the commit position and the bounds of the
//! log. Each record has a *journal sequence number*. It differs from the entry's Raft index,
//! because state records and truncated entries use up numbers too. The in-memory [`JournalIndex`]
//! maps Raft indexes to sequence numbers.
//!
//! Every change updates the [`JournalIndex`] and queues a job for the writer thread. Both happen
//! under one lock, so the journal receives the changes in the same order as the [`JournalIndex`].
//! The writer takes all queued jobs, writes their records together and syncs once. Only then does
//! the writer run the jobs' callbacks, which report that the changes are durable. A vote is written
//! as a state record, so it is ordered and synced with the entries.
//!
//! The first I/O failure poisons the log. All pending and later writes fail with that error, and
//! the member stays out of the cluster until it is reopened.

use crate::base::thread::JoinHandle;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use tokio::sync::oneshot;

use self::disk_space::DiskSpace;
use self::encoding::{RaftPosition, StoredVote};
use self::journal::{JournalIndex, RecordLocation};
use super::runtime::now;
use super::types::{Entry, RaftEntryId, TypeConfig, Vote};
use crate::base::sync::lock;
use crate::base::worker_pool::WorkerPool;
use crate::base::{Error, Result, Status, process};
use crate::store::LogStore;

pub(super) mod disk_space;
pub(super) mod encoding;
pub(super) mod journal;
pub(super) mod snapshot;
pub(super) mod snapshot_file;
#[cfg(test)]
pub(super) mod testing;

/// Approximate size limit of one read by openraft, in bytes.
const READ_BUDGET: usize = 1 << 20;
/// Approximate size limit of one read during replay, in bytes.
const REPLAY_BUDGET: usize = 8 << 20;
/// A state record is written after this many appended entries, to persist the commit position. A
/// stale position on disk is harmless, because a restarted member learns the current position from
/// the leader.
const STATE_RECORD_INTERVAL: u64 = 64;
/// Maximum number of jobs in one group commit.
const GROUP_COMMIT_MAX: usize = 4096;
/// Upper bound on the store's framing overhead per record, in bytes.
const RECORD_OVERHEAD: usize = 64;

type FlushCallback = Box<dyn FnOnce(&Result<()>) + Send>;
type ReadCallback = Box<dyn FnOnce(Result<Vec<Bytes>>) + Send>;

enum LogJob {
    /// Writes and syncs `records`, then deletes the records up to and including journal sequence
    /// number `purge`, if it is set.
    Write {
        records: Vec<Bytes>,
        purge: Option<u64>,
        callback: FlushCallback,
    },
    Read {
        numbers: Vec<u64>,
        callback: ReadCallback,
    },
    Close {
        callback: FlushCallback,
    },
}

/// Executes log jobs.
enum LogWriter {
    Thread(Sender<LogJob>),
    /// Executes each job on the calling thread, for single-threaded simulations.
    Inline(Box<LogWriterState>),
}

struct RaftLogState {
    index: JournalIndex,
    writer: LogWriter,
    /// First I/O error of the writer.
    failure: Arc<OnceLock<Error>>,
    /// Number of entries appended since `append` last wrote a state record.
    entries_since_state_record: u64,
    /// See [`RaftLog::flush_latency`].
    flush_micros: Arc<AtomicU64>,
    #[cfg(test)]
    sync_time: Duration,
}

/// Shared handle to this node's Raft log.
#[derive(Clone)]
pub(crate) struct RaftLog(Arc<Mutex<RaftLogState>>);

impl Debug for RaftLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftLog").field("last", &self.lock().index.last()).finish_non_exhaustive()
    }
}

fn to_io(e: &Error) -> io::Error {
    match e.os_errno() {
        0 => io::Error::other(e.to_string()),
        errno => io::Error::new(io::Error::from_raw_os_error(errno).kind(), e.to_string()),
    }
}

impl RaftLog {
    /// Loads the log and starts its writer thread. If the disk is full, the writer uses
    /// `disk_space` to wait for space and retry the write. With `inline`, no writer thread is
    /// started, and jobs run on the calling thread.
    pub fn open(
        store: Box<dyn LogStore>,
        disk_space: DiskSpace,
        inline: bool,
    ) -> Result<(RaftLog, Option<JoinHandle>)> {
        let index = JournalIndex::load(store.as_ref())?;
        let writer_state = LogWriterState {
            #[cfg(test)]
            synced: testing::inspection::SyncedState::read(&index, store.as_ref()),
            store,
            disk_space,
            failure: Arc::default(),
            preallocator: WorkerPool::new("tenure-log-prep", 1),
        };
        let failure = writer_state.failure.clone();
        if inline {
            return Ok((
                RaftLog::new(index, LogWriter::Inline(Box::new(writer_state)), failure),
                None,
            ));
        }
        let (jobs, queue) = channel();
        let thread = process::spawn("tenure-log", move || run(writer_state, &queue))?;
        Ok((RaftLog::new(index, LogWriter::Thread(jobs), failure), Some(thread)))
    }

    fn new(index: JournalIndex, writer: LogWriter, failure: Arc<OnceLock<Error>>) -> RaftLog {
        RaftLog(Arc::new(Mutex::new(RaftLogState {
            index,
            writer,
            failure,
            entries_since_state_record: 0,
            flush_micros: Arc::default(),
            #[cfg(test)]
            sync_time: Duration::ZERO,
        })))
    }

    fn lock(&self) -> MutexGuard<'_, RaftLogState> {
        lock(&self.0)
    }

    /// Returns the positions of the last entry and of the last entry known to be committed.
    pub fn ends(&self) -> (Option<RaftPosition>, Option<RaftPosition>) {
        let inner = self.lock();
        (inner.index.last(), inner.index.raft_state.committed)
    }

    /// Returns the number of entries and their total size in bytes.
    pub fn size(&self) -> (u64, u64) {
        self.lock().index.size()
    }

    /// Returns how long the last append took to become durable.
    pub fn flush_latency(&self) -> Duration {
        Duration::from_micros(self.lock().flush_micros.load(Relaxed))
    }

    /// Returns the position of the last purged entry.
    pub fn purged(&self) -> Option<RaftPosition> {
        self.lock().index.raft_state.purged
    }

    /// Returns the I/O error that poisoned the log, if any.
    pub fn failure(&self) -> Option<Error> {
        self.lock().failure.get().cloned()
    }

    /// Returns the stored vote.
    pub fn vote(&self) -> Option<StoredVote> {
        self.lock().index.raft_state.vote
    }

    /// Calls `callback` with the records of the existing entries in `start..end`. Reads at most
    /// about `budget` bytes, but at least one record if there is any.
    fn fetch(&self, start: u64, end: u64, budget: usize, callback: ReadCallback) {
        let mut inner = self.lock();
        let locations = inner.index.find(start, end, budget);
        let numbers: Vec<u64> = locations
            .iter()
            .filter_map(
                |location| if let RecordLocation::Stored(n) = location { Some(*n) } else { None },
            )
            .collect();
        let merge = move |stored: Result<Vec<Bytes>>| {
            stored.map(|stored| {
                let mut stored = stored.into_iter();
                let take = |location| match location {
                    RecordLocation::Cached(bytes) => Some(bytes),
                    RecordLocation::Stored(_) => stored.next(),
                };
                locations.into_iter().filter_map(take).collect()
            })
        };
        if numbers.is_empty() {
            drop(inner);
            callback(merge(Ok(Vec::new())));
        } else {
            inner.writer.submit(LogJob::Read {
                numbers,
                callback: Box::new(move |stored| callback(merge(stored))),
            });
        }
    }

    /// Returns the records of the entries in `start..end`. Reads at most about [`REPLAY_BUDGET`]
    /// bytes, but at least one record if there is any. Blocks, so it must not be called on the
    /// consensus thread.
    pub fn read_blocking(&self, start: u64, end: u64) -> Result<Vec<Bytes>> {
        let (tx, rx) = channel();
        self.fetch(start, end, REPLAY_BUDGET, Box::new(move |records| drop(tx.send(records))));
        rx.recv().unwrap_or_else(|_| {
            Err(Error::new(Status::Poisoned, "the log writer thread has exited"))
        })
    }

    async fn read(&self, start: u64, end: u64, budget: usize) -> io::Result<Vec<Entry>> {
        let (tx, rx) = oneshot::channel();
        self.fetch(start, end, budget, Box::new(move |records| drop(tx.send(records))));
        let records = rx.await.map_err(io::Error::other)?.map_err(|e| to_io(&e))?;
        records.iter().map(|r| encoding::decode_entry(r).map_err(|e| to_io(&e))).collect()
    }

    /// Applies `change` to the [`JournalIndex`], writes a state record, and calls `callback` once
    /// that record is durable. If `purge` is set, also deletes the journal records that precede the
    /// first remaining entry.
    fn write_state(
        &self,
        purge: bool,
        change: impl FnOnce(&mut JournalIndex),
        callback: FlushCallback,
    ) -> io::Result<()> {
        let mut inner = self.lock();
        change(&mut inner.index);
        let (record, obsolete_upto) = inner.index.state_record().map_err(|e| to_io(&e))?;
        #[cfg(test)]
        let callback = testing::inspection::delay_callback(inner.sync_time, callback);
        inner.writer.submit(LogJob::Write {
            records: vec![record],
            purge: purge.then_some(obsolete_upto),
            callback,
        });
        Ok(())
    }

    /// Like [`RaftLog::write_state`], but waits until the change is durable.
    async fn write_state_durably(&self, change: impl FnOnce(&mut JournalIndex)) -> io::Result<()> {
        let (tx, rx) = oneshot::channel();
        self.write_state(false, change, Box::new(move |result| drop(tx.send(result.clone()))))?;
        rx.await.map_err(io::Error::other)?.map_err(|e| to_io(&e))
    }

    /// Completes the queued jobs, closes the log and stops the writer thread.
    pub fn close(&self) -> Result<()> {
        let (tx, rx) = channel();
        self.lock().writer.submit(LogJob::Close {
            callback: Box::new(move |result| drop(tx.send(result.clone()))),
        });
        rx.recv().unwrap_or_else(|_| {
            Err(Error::new(Status::Poisoned, "the log writer thread has exited"))
        })
    }
}

impl RaftLogReader<TypeConfig> for RaftLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let start = match range.start_bound() {
            Bound::Included(at) => *at,
            Bound::Excluded(at) => at + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(at) => at + 1,
            Bound::Excluded(at) => *at,
            Bound::Unbounded => u64::MAX,
        };
        self.read(start, end, usize::MAX).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start, end, READ_BUDGET).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.vote().map(Vote::from))
    }
}

impl RaftLogStorage<TypeConfig> for RaftLog {
    type LogReader = RaftLog;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let inner = self.lock();
        Ok(LogState {
            last_purged_log_id: inner.index.raft_state.purged.map(RaftEntryId::from),
            last_log_id: inner.index.last().map(RaftEntryId::from),
        })
    }

    async fn get_log_reader(&mut self) -> RaftLog {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        debug_assert!(
            self.vote().is_none_or(|stored| stored.term <= StoredVote::from(vote).term),
            "the term never decreases"
        );
        self.write_state_durably(|index| index.raft_state.vote = Some(vote.into())).await
    }

    async fn save_committed(&mut self, committed: Option<RaftEntryId>) -> io::Result<()> {
        debug_assert!(
            committed.map(|at| at.index) >= self.ends().1.map(|at| at.index),
            "the commit index never decreases"
        );
        // Persisted lazily, with the next state record (see `STATE_RECORD_INTERVAL`). After a
        // restart the member learns the current commit index from the leader.
        self.lock().index.raft_state.committed = committed.map(RaftPosition::from);
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<RaftEntryId>> {
        Ok(self.lock().index.raft_state.committed.map(RaftEntryId::from))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut inner = self.lock();
        let mut records = Vec::new();
        for entry in entries {
            let record = encoding::encode_entry(&entry).map_err(|e| to_io(&e))?;
            inner.index.push(entry.log_id.into(), record.clone()).map_err(|e| to_io(&e))?;
            records.push(record);
        }
        inner.entries_since_state_record += records.len() as u64;
        if inner.entries_since_state_record >= STATE_RECORD_INTERVAL {
            inner.entries_since_state_record = 0;
            records.push(inner.index.state_record().map_err(|e| to_io(&e))?.0);
        }
        let (started, flush_micros) = (now(), inner.flush_micros.clone());
        let on_written: FlushCallback = Box::new(move |result| {
            flush_micros.store((now() - started).as_micros() as u64, Relaxed);
            callback.io_completed(result.clone().map_err(|e| to_io(&e)));
        });
        #[cfg(test)]
        let on_written = testing::inspection::delay_callback(inner.sync_time, on_written);
        inner.writer.submit(LogJob::Write { records, purge: None, callback: on_written });
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<RaftEntryId>) -> io::Result<()> {
        self.write_state_durably(|index| index.truncate(last.map_or(0, |l| l.index + 1))).await
    }

    /// Returns without waiting for the disk, because openraft sends no heartbeats until this call
    /// returns. Not waiting is safe: the snapshot that covers the purged entries is already
    /// durable, so a purge that is lost in a crash only leaves extra entries. If the write fails,
    /// it poisons the log, and the next write reports the error.
    async fn purge(&mut self, upto: RaftEntryId) -> io::Result<()> {
        self.write_state(true, |index| index.purge(upto.into()), Box::new(|_| ()))
    }
}

struct LogWriterState {
    store: Box<dyn LogStore>,
    disk_space: DiskSpace,
    failure: Arc<OnceLock<Error>>,
    /// Thread that preallocates the next segment file of the journal. The thread writes to the data
    /// directory, so it must finish before the log is closed.
    preallocator: Arc<WorkerPool>,
    #[cfg(test)]
    synced: testing::inspection::SyncedState,
}

impl LogWriter {
    fn submit(&mut self, job: LogJob) {
        match self {
            LogWriter::Inline(writer_state) => writer_state.execute(vec![job]),
            // If the thread has exited, the job is dropped with its callback, and the waiting
            // caller gets an error.
            LogWriter::Thread(jobs) => drop(jobs.send(job)),
        }
    }
}

/// Preallocates the next log segment in the background while the current one fills up.
fn preallocate_segment(writer_state: &mut LogWriterState) {
    if writer_state.disk_space.may_preallocate()
        && let Some(task) = writer_state.store.preallocation_task()
    {
        let disk_space = writer_state.disk_space.clone();
        // If the job cannot start, the store creates the segment on demand.
        let _ = writer_state.preallocator.submit(Box::new(move || {
            let result = task.run();
            disk_space.record_preallocation(&result);
            if let Err(error) = result {
                tracing::warn!(%error, "cannot preallocate a log segment");
            }
        }));
    }
}

fn run(mut writer_state: LogWriterState, queue: &Receiver<LogJob>) {
    let mut closed = false;
    while !closed {
        let Ok(first) = queue.recv() else { return };
        let mut jobs = vec![first];
        while jobs.len() < GROUP_COMMIT_MAX
            && let Ok(job) = queue.try_recv()
        {
            jobs.push(job);
        }
        closed = jobs.iter().any(|j| matches!(j, LogJob::Close { .. }));
        writer_state.execute(jobs);
        if !closed {
            preallocate_segment(&mut writer_state);
        }
    }
}

impl LogWriterState {
    fn execute(&mut self, jobs: Vec<LogJob>) {
        let (mut records, mut callbacks, mut purge) = (Vec::new(), Vec::new(), None);
        for job in jobs {
            match job {
                LogJob::Write { records: more, purge: upto, callback } => {
                    records.extend(more);
                    callbacks.push(callback);
                    purge = purge.max(upto);
                }
                LogJob::Read { numbers, callback } => {
                    // Flush first: the read may refer to records that are in this batch and not yet
                    // written.
                    self.flush(&mut records, &mut callbacks, &mut purge);
                    callback(self.read(&numbers));
                }
                LogJob::Close { callback } => {
                    self.flush(&mut records, &mut callbacks, &mut purge);
                    self.preallocator.finish(Duration::MAX);
                    let result = match self.failure.get() {
                        None => self.store.close(),
                        Some(e) => Err(e.clone()),
                    };
                    callback(&result);
                }
            }
        }
        self.flush(&mut records, &mut callbacks, &mut purge);
    }

    fn flush(
        &mut self,
        records: &mut Vec<Bytes>,
        callbacks: &mut Vec<FlushCallback>,
        purge: &mut Option<u64>,
    ) {
        if callbacks.is_empty() {
            return;
        }
        let disk_space = self.disk_space.clone();
        let result = self.write(&std::mem::take(records), purge.take(), &disk_space);
        self.record_result(&result);
        for callback in callbacks.drain(..) {
            callback(&result);
        }
        self.finish_sync();
    }

    /// Writes the *sync proof*, which records that the preceding records were synced. After a
    /// crash, damage to those records is corruption, whereas later damage may be a torn write.
    /// [`LogStore::sync_data`] has already made the records durable but has not written the proof.
    /// The proof is written after the callbacks, so that it adds no commit latency.
    fn finish_sync(&mut self) {
        if self.failure.get().is_none() {
            let result = self.store.sync();
            self.record_result(&result);
        }
    }

    /// Records the result of a write. The first failure poisons the log.
    fn record_result(&mut self, result: &Result<()>) {
        if let Err(error) = result
            && self.failure.set(error.clone()).is_ok()
        {
            tracing::error!(
                %error,
                "log write failed; the member is stopped until it is reopened"
            );
        }
    }

    fn write(
        &mut self,
        records: &[Bytes],
        purge: Option<u64>,
        disk_space: &DiskSpace,
    ) -> Result<()> {
        if let Some(error) = self.failure.get() {
            return Err(error.clone());
        }
        let mut left: Vec<&[u8]> = records.iter().map(|r| &r[..]).collect();
        while !left.is_empty() {
            let mut bytes = 0;
            let fits = |record: &&&[u8]| {
                bytes += record.len() + RECORD_OVERHEAD;
                bytes <= self.store.max_batch()
            };
            let count = left.iter().take_while(fits).count().max(1);
            let later = left.split_off(count);
            disk_space
                .retry_while_full(|| self.store.append(self.store.last_index() + 1, &left))?;
            left = later;
        }
        if !records.is_empty() {
            self.store.sync_data()?;
            #[cfg(test)]
            self.synced
                .add(self.store.last_index(), &records.iter().map(|r| &r[..]).collect::<Vec<_>>());
        }
        match purge {
            Some(upto) if upto >= self.store.first_index() => {
                disk_space.retry_while_full(|| self.store.purge_upto(upto))
            }
            _ => Ok(()),
        }
    }

    fn read(&self, numbers: &[u64]) -> Result<Vec<Bytes>> {
        let mut records = Vec::with_capacity(numbers.len());
        let (Some(&first), Some(&last)) = (numbers.first(), numbers.last()) else {
            return Ok(records);
        };
        // `numbers` are ascending journal sequence numbers. Read their whole range in one call and
        // skip the unwanted records (state records and truncated entries), which are usually few.
        let mut wanted = numbers.iter().peekable();
        self.store.read(first..=last, &mut |number, bytes| {
            if wanted.next_if(|w| **w == number).is_some() {
                records.push(Bytes::copy_from_slice(bytes));
            }
            Ok(())
        })?;
        Ok(records)
    }
}

/// Tests of the log writer on a full disk.
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::disk_space::is_resource_shortage;
    use super::*;
    use crate::base::SeededRng;
    use crate::store::Wal;
    use crate::store::crash_disk::CrashDisk;

    const SEGMENT: u64 = 8 << 10;

    #[test]
    fn disk_filling_up_during_a_large_batch_does_not_poison_the_log() {
        let disk = CrashDisk::new(1);
        disk.set_capacity(3 * SEGMENT);
        let store =
            Wal::create(Arc::new(disk.clone()), 1, SEGMENT, Box::new(SeededRng::new(1))).unwrap();
        let synced =
            testing::inspection::SyncedState::read(&JournalIndex::load(&store).unwrap(), &store);
        let mut writer_state = LogWriterState {
            store: Box::new(store),
            disk_space: DiskSpace::default(),
            failure: Arc::default(),
            preallocator: WorkerPool::new("test", 1),
            synced,
        };
        let records = vec![Bytes::from(vec![1; 500]); 100];
        assert!(is_resource_shortage(
            &writer_state.write(&records, None, &DiskSpace::default()).unwrap_err()
        ));
        disk.set_capacity(u64::MAX);
        writer_state.write(&records, None, &DiskSpace::default()).unwrap();
    }
}
