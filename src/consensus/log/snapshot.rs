//! Building, storing, loading and transferring snapshots of the replicated state.
//!
//! A worker thread builds a new snapshot by replaying the log on top of the stored snapshot, so the
//! member keeps serving while a large state is written. A snapshot from the leader arrives as a
//! sequence of byte chunks, called *parts*, and is assembled into a separate state. That state
//! replaces the member's state only after the snapshot is complete and its digest is verified.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::{EntryPayload, SnapshotMeta as Meta};
use tokio::sync::{mpsc, oneshot};

use super::RaftLog;
use super::encoding::{self, LoggedMembership, RaftPosition};
use crate::base::codec::{self, Decode, Encode, EnvelopeKind};
use crate::base::sync::lock;
use crate::base::worker_pool::WorkerPool;
use crate::base::{Error, Result, Status, platform};
use crate::consensus::change::ReplicatedState;
use crate::consensus::members::roster::Roster;
use crate::consensus::types::{RaftEntryId, SnapshotMeta, StoredMembership, TypeConfig};
use crate::ledger::{Params, Restore};
use crate::store::{SnapshotHead, StateStore};

const HEADER_CAP: usize = 16 << 20;
/// After building a snapshot of at least this many bytes, the member returns the freed memory to
/// the OS.
const TRIM_THRESHOLD_BYTES: u64 = 16 << 20;
/// Maximum number of snapshot parts buffered between two threads.
const BUFFERED_PARTS: usize = 4;

/// First part of a snapshot. The ledger's parts follow.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct ClusterSnapshotHeader {
    pub last: RaftPosition,
    pub membership: LoggedMembership,
    pub roster: Roster,
}

impl ClusterSnapshotHeader {
    /// Decodes the first part of a snapshot.
    pub fn from_part(part: &[u8]) -> Result<ClusterSnapshotHeader> {
        codec::decode(EnvelopeKind::Meta, part, HEADER_CAP)
    }

    pub fn meta(&self) -> Result<SnapshotMeta> {
        Ok(Meta {
            last_log_id: Some(RaftEntryId::from(self.last)),
            last_membership: self.membership.clone().try_into()?,
        })
    }
}

/// The snapshot data type passed to openraft.
pub(crate) enum SnapshotContent {
    /// The snapshot in the store.
    Stored(Arc<dyn StateStore>),
    /// A snapshot from the leader, complete and verified.
    Received(Box<ReplicatedState>),
}

impl std::fmt::Debug for SnapshotContent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if matches!(self, SnapshotContent::Stored(_)) { "Stored" } else { "Received" })
    }
}

pub(crate) type RaftSnapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotContent>;

/// Retry interval for spawning a worker thread.
const SPAWN_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The threads for snapshot work; `None` in simulations, which have only one thread. The pool is
/// unbounded, because a transfer blocks its thread for as long as the peer stalls, and must not
/// delay other snapshot work.
pub(crate) type SnapshotWorkers = Option<Arc<WorkerPool>>;

/// Runs `body` on a worker thread, or on the calling thread if there is no pool. Retries while the
/// OS cannot spawn a thread, because a failed snapshot stops the member.
pub(crate) async fn run_on_thread<T: Send + 'static>(
    workers: &SnapshotWorkers,
    body: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let Some(workers) = workers else { return body() };
    let (tx, rx) = oneshot::channel();
    let work = Arc::new(Mutex::new(Some(move || drop(tx.send(body())))));
    loop {
        let shared_work = work.clone();
        let started = workers.submit(Box::new(move || {
            let work = lock(&shared_work).take();
            if let Some(work) = work {
                work();
            }
        }));
        match started {
            Ok(()) => break,
            Err(_) => tokio::time::sleep(SPAWN_RETRY_DELAY).await,
        }
    }
    // Make the worker the sole owner of `work`. A panic then drops `tx`, which ends the wait below.
    drop(work);
    rx.await.unwrap_or_else(|_| Err(Error::new(Status::Panic, "a snapshot job panicked")))
}

/// Rebuilds a state from snapshot parts, which must be pushed in order.
pub(crate) struct SnapshotAssembler {
    header: Option<ClusterSnapshotHeader>,
    restore: Restore,
}

impl SnapshotAssembler {
    pub fn new() -> SnapshotAssembler {
        SnapshotAssembler { header: None, restore: Restore::new() }
    }

    pub fn push(&mut self, part: &[u8]) -> Result<()> {
        if self.header.is_none() {
            self.header = Some(ClusterSnapshotHeader::from_part(part)?);
            return Ok(());
        }
        self.restore.push(part)
    }

    pub fn finish(self) -> Result<(ClusterSnapshotHeader, ReplicatedState)> {
        let header =
            self.header.ok_or_else(|| Error::new(Status::DataCorrupt, "the snapshot is empty"))?;
        let ledger = self.restore.finish()?;
        if ledger.applied().index > header.last.index {
            return Err(Error::new(
                Status::DataCorrupt,
                "cannot load the snapshot: its data is newer than the log index in its header",
            ));
        }
        let (roster, applied) = (header.roster.clone(), Some(header.last));
        let state = ReplicatedState {
            ledger,
            roster,
            applied,
            checkpoints: VecDeque::new(),
            diverged_at: None,
        };
        Ok((header, state))
    }
}

/// Loads the stored snapshot, if there is one.
pub(crate) fn load(
    store: &dyn StateStore,
) -> Result<Option<(ClusterSnapshotHeader, ReplicatedState)>> {
    let mut assembler = SnapshotAssembler::new();
    match store.load_snapshot(&mut |part| assembler.push(part))? {
        None => Ok(None),
        Some(_) => assembler.finish().map(Some),
    }
}

/// Loads the stored snapshot and its membership. Without a snapshot, returns an empty state.
pub(crate) fn load_or_empty(
    store: &dyn StateStore,
    params: Params,
) -> Result<(ReplicatedState, StoredMembership)> {
    match load(store)? {
        Some((header, state)) => Ok((state, header.membership.try_into()?)),
        None => Ok((ReplicatedState::new(params), StoredMembership::default())),
    }
}

/// Reads the header of the stored snapshot, if there is one.
pub(crate) fn stored_header(store: &dyn StateStore) -> Result<Option<ClusterSnapshotHeader>> {
    let mut first = None;
    // Only the first part is needed, so abort the read with a sentinel error.
    let result = store.load_snapshot(&mut |part| {
        first = Some(ClusterSnapshotHeader::from_part(part)?);
        Err(Error::from(Status::Cancelled))
    });
    match result {
        Ok(_) => Ok(first),
        Err(e) if e.status() == Status::Cancelled => Ok(first),
        Err(e) => Err(e),
    }
}

/// Stores a snapshot of `state` durably. Returns the snapshot's size in bytes.
pub(crate) fn store(
    store: &dyn StateStore,
    state: &ReplicatedState,
    membership: LoggedMembership,
) -> Result<u64> {
    store_with(store, state, membership, &[])
}

/// Like [`store`], but also writes the metadata `values` in the same commit.
pub(crate) fn store_with(
    store: &dyn StateStore,
    state: &ReplicatedState,
    membership: LoggedMembership,
    values: &[(&str, &[u8])],
) -> Result<u64> {
    let parts = encode(state, membership)?;
    let bytes = parts.iter().map(|p| p.len() as u64).sum();
    let index = state.applied.map_or(0, |last| last.index);
    let head = SnapshotHead { index, clock_ms: state.ledger.clock_ms() };
    store.save_snapshot(head, &mut parts.into_iter().map(Ok), values)?;
    Ok(bytes)
}

/// Returns the parts of a snapshot of this state.
pub(crate) fn encode(
    state: &ReplicatedState,
    membership: LoggedMembership,
) -> Result<Vec<Vec<u8>>> {
    let last = state
        .applied
        .ok_or_else(|| Error::new(Status::Internal, "cannot snapshot an empty state"))?;
    let header = ClusterSnapshotHeader { last, membership, roster: state.roster.clone() };
    let mut parts = vec![codec::encode(EnvelopeKind::Meta, &header)?];
    state.ledger.snapshot(&mut |part| {
        parts.push(part.to_vec());
        Ok(())
    })?;
    Ok(parts)
}

/// Applies the log entries after `state.applied`, up to and including index `upto`. Calls
/// `on_membership` for each membership entry. Blocks.
pub(crate) fn replay(
    state: &mut ReplicatedState,
    log: &RaftLog,
    upto: u64,
    on_membership: &mut dyn FnMut(StoredMembership),
) -> Result<()> {
    let (mut outcomes, mut events) = (Vec::new(), Vec::new());
    let mut next = state.applied.map_or(0, |p| p.index + 1);
    while next <= upto {
        let records = log.read_blocking(next, upto + 1)?;
        if records.is_empty() {
            return Err(Error::new(
                Status::Internal,
                format!("cannot build a snapshot: entry {next} is missing from the log"),
            ));
        }
        for record in &records {
            let at = encoding::decode_position(record)?;
            if at.index != next {
                return Err(Error::new(
                    Status::Internal,
                    format!("cannot replay the log: expected entry {next}, found {}", at.index),
                ));
            }
            match encoding::decode_entry(record)?.payload {
                EntryPayload::Normal(command) => {
                    outcomes.clear();
                    events.clear();
                    state.apply(at, &command.bytes, None, &mut outcomes, &mut events)?;
                }
                EntryPayload::Membership(members) => {
                    on_membership(StoredMembership::new(Some(RaftEntryId::from(at)), members));
                }
                EntryPayload::Blank => {}
            }
            state.applied = Some(at);
            next += 1;
        }
    }
    Ok(())
}

/// Advances the stored snapshot to `upto` by replaying the log, and stores the result. Blocks.
///
/// Returns the header and the size in bytes, or `None` if the stored snapshot already covers
/// `upto`. In that case the stored snapshot must not be replaced by an older snapshot, because the
/// log entries between the two may have been purged. `saving` serializes snapshot writes.
pub(crate) fn rebuild(
    base: &dyn StateStore,
    log: &RaftLog,
    params: Params,
    upto: RaftPosition,
    membership: &StoredMembership,
    saving: &Mutex<()>,
) -> Result<Option<(ClusterSnapshotHeader, u64)>> {
    let mut state = load(base)?.map_or_else(|| ReplicatedState::new(params), |(_, state)| state);
    let replayed = replay(&mut state, log, upto.index, &mut drop);
    let saving = lock(saving);
    if stored_header(base)?.is_some_and(|stored| stored.last.index >= upto.index) {
        return Ok(None);
    }
    // Report a replay error only after the check above: installing a newer snapshot may have purged
    // the entries to replay, which is not a failure.
    replayed?;
    let logged = LoggedMembership::from(membership);
    let bytes = store(base, &state, logged.clone())?;
    drop(saving);
    let header = ClusterSnapshotHeader {
        last: upto,
        membership: logged,
        roster: std::mem::take(&mut state.roster),
    };
    // The allocator does not return the memory of the freed state to the OS by itself.
    if bytes >= TRIM_THRESHOLD_BYTES {
        drop(state);
        platform::release_memory();
    }
    Ok(Some((header, bytes)))
}

/// Streams the parts of the stored snapshot. A worker thread reads the parts, and blocks while the
/// channel is full.
pub(crate) fn parts(
    store: Arc<dyn StateStore>,
    workers: &SnapshotWorkers,
) -> Result<mpsc::Receiver<Result<Vec<u8>>>> {
    let cancelled = || Error::from(Status::Cancelled);
    let Some(workers) = workers else {
        let mut all = Vec::new();
        store.load_snapshot(&mut |part| {
            all.push(Ok(part.to_vec()));
            Ok(())
        })?;
        let (parts_tx, parts_rx) = mpsc::channel(all.len().max(1));
        for part in all {
            parts_tx.try_send(part).map_err(|_| cancelled())?;
        }
        return Ok(parts_rx);
    };
    let (parts_tx, parts_rx) = mpsc::channel(BUFFERED_PARTS);
    workers.submit(Box::new(move || {
        let result = store.load_snapshot(&mut |part| {
            parts_tx.blocking_send(Ok(part.to_vec())).map_err(|_| cancelled())
        });
        if let Err(error) = result {
            // Sending fails only if the receiver was dropped.
            drop(parts_tx.blocking_send(Err(error)));
        }
    }))?;
    Ok(parts_rx)
}

/// A snapshot that is being received.
pub(crate) struct IncomingSnapshot {
    pub id: u64,
    /// Number of the next expected part. The header is part 0.
    pub next: u64,
    sink: SnapshotSink,
}

enum SnapshotSink {
    Inline(Box<SnapshotAssembler>),
    Thread {
        parts_tx: mpsc::Sender<Vec<u8>>,
        result: oneshot::Receiver<Result<(ClusterSnapshotHeader, ReplicatedState)>>,
    },
}

impl IncomingSnapshot {
    pub fn start(id: u64, workers: &SnapshotWorkers) -> Result<IncomingSnapshot> {
        let Some(workers) = workers else {
            return Ok(IncomingSnapshot {
                id,
                next: 0,
                sink: SnapshotSink::Inline(Box::new(SnapshotAssembler::new())),
            });
        };
        let (parts_tx, mut parts_rx) = mpsc::channel::<Vec<u8>>(BUFFERED_PARTS);
        let (tx, result) = oneshot::channel();
        workers.submit(Box::new(move || {
            let mut assembler = SnapshotAssembler::new();
            let built = loop {
                match parts_rx.blocking_recv() {
                    None => break assembler.finish(),
                    Some(part) => {
                        if let Err(e) = assembler.push(&part) {
                            break Err(e);
                        }
                    }
                }
            };
            drop(tx.send(built));
        }))?;
        Ok(IncomingSnapshot { id, next: 0, sink: SnapshotSink::Thread { parts_tx, result } })
    }

    /// Adds the next part.
    pub async fn push(&mut self, part: Vec<u8>) -> Result<()> {
        self.next += 1;
        match &mut self.sink {
            SnapshotSink::Inline(assembler) => assembler.push(&part),
            // The worker exits early only on a corrupt part.
            SnapshotSink::Thread { parts_tx, .. } => parts_tx
                .send(part)
                .await
                .map_err(|_| Error::new(Status::DataCorrupt, "the received snapshot is corrupt")),
        }
    }

    /// Verifies that the snapshot is complete and matches its digest. Returns its header and state.
    pub async fn finish(self) -> Result<(ClusterSnapshotHeader, ReplicatedState)> {
        match self.sink {
            SnapshotSink::Inline(assembler) => assembler.finish(),
            SnapshotSink::Thread { parts_tx, result } => {
                drop(parts_tx);
                result.await.unwrap_or_else(|_| {
                    Err(Error::new(Status::Panic, "the snapshot reader thread panicked"))
                })
            }
        }
    }
}
