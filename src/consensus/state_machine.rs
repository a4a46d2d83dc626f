//! [`LedgerStateMachine`]: the Raft state machine. Applies entries, and builds and installs
//! snapshots.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder, Snapshot};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::change::ReplicatedState;
use super::log::RaftLog;
use super::log::disk_space::DiskSpace;
use super::log::encoding::{LoggedMembership, RaftPosition};
use super::log::snapshot::{
    self, ClusterSnapshotHeader, RaftSnapshot, SnapshotContent, SnapshotWorkers,
};
use super::proposals::batch::QuotaReservation;
use super::runtime::now;
use super::steps::{SLICE, Steps};
use super::types::{RaftEntryId, SnapshotMeta, StoredMembership, TypeConfig};
use crate::base::sync::lock;
use crate::base::{Error, Result, Status};
use crate::ledger::{Event, KeyPattern, Ledger, Request, WatchRegistry, WatchStart};
use crate::store::StateStore;

/// Number of entries after which a snapshot is due. An entry occupies about 200 bytes of memory in
/// addition to its command, so a limit on bytes alone is a poor bound for small commands.
pub(super) const SNAPSHOT_ENTRIES: u64 = 32_768;

/// openraft applies entries in batches. The state machine yields to the other tasks after one
/// [`SLICE`], and after this many events, because those tasks have yet to send the events.
const EVENTS_PER_YIELD: usize = 512;

/// Callbacks for a member's events. They run on the consensus thread and must not block.
pub trait ConsensusObserver: Send + Sync {
    /// Receives the events of an applied entry, in order. Every member gets all events.
    fn events(&self, events: &mut Vec<Event>);

    /// Called once the cluster incarnation is known.
    fn bootstrapped(&self, incarnation: u128) {
        let _ = incarnation;
    }

    /// Returns why this node must not be an initial member of a new cluster. It may still join one.
    fn bootstrap_blocker(&self) -> Option<Error> {
        None
    }

    /// Called when a peer reports that this member was removed from the cluster, just before the
    /// member stops.
    fn removed(&self, reason: &Error) {
        let _ = reason;
    }

    /// Called after this member installs a snapshot. The member never receives the events of the
    /// entries that the snapshot replaces. `start` returns the state from which a watch resumes.
    fn missed_events(&self, start: &dyn Fn(&KeyPattern) -> WatchStart);

    /// Called when this member stops. The member stays out of the cluster until it is reopened.
    fn stopped(&self, reason: &Error);

    /// Returns whether this process or one of its clients is waiting for commits. While nothing is
    /// waiting, this member may learn of commits up to one heartbeat interval late. Called
    /// frequently.
    fn needs_commits(&self) -> bool {
        true
    }

    /// Receives an operator-facing description of a leader or membership change, and whether this
    /// member is now the leader.
    fn cluster_changed(&self, change: &str, is_leader: bool) {
        let _ = (change, is_leader);
    }

    /// Called at every heartbeat or election timeout, once this member has applied everything that
    /// was committed before it started.
    fn maintain(&self) {}

    /// On the leader: authorizes an operation that a member has admitted for `client`, and returns
    /// it with the limits that apply now. `ledger` is locked meanwhile.
    ///
    /// # Errors
    /// The error with which the operation fails.
    fn authorize(&self, _client: &str, _ledger: &Ledger, proposal: Request) -> Result<Request> {
        Ok(proposal)
    }

    /// On the leader: reserves the quota for an operation that another member has admitted for
    /// `client`. `ledger` is locked meanwhile.
    ///
    /// # Errors
    /// The error with which the operation fails.
    fn reserve(
        &self,
        _client: &str,
        _ledger: &Ledger,
        _proposal: &Request,
    ) -> Result<Option<QuotaReservation>> {
        Ok(None)
    }

    /// Responds to another member's [`super::Consensus::call`]. Unlike the other methods, this
    /// method runs on a separate thread and may block.
    ///
    /// # Errors
    /// Any error is returned to the caller.
    fn handle_call(&self, _payload: &[u8]) -> Result<Vec<u8>> {
        Err(Status::Unavailable.into())
    }
}

/// The state that this member has applied.
pub(crate) struct AppliedState {
    pub state: ReplicatedState,
    pub membership: StoredMembership,
    /// Time at which the member began to apply the last entry.
    pub applied_at: Instant,
}

/// State that the state machine shares with readers and with the member's other tasks.
#[derive(Clone)]
pub(crate) struct StateMachineContext {
    live: Arc<Mutex<AppliedState>>,
    /// Held while a thread waits for `live`. A mutex is not fair, so a reader that takes one page
    /// after another could otherwise keep the consensus thread waiting for all of them.
    turnstile: Arc<Mutex<()>>,
    /// The watches on this copy of the ledger. Lock order: `live` first.
    pub watches: Arc<Mutex<WatchRegistry>>,
    pub steps: Arc<Steps>,
    pub store: Arc<dyn StateStore>,
    pub observer: Arc<dyn ConsensusObserver>,
    pub log: RaftLog,
    pub disk_space: DiskSpace,
    pub workers: SnapshotWorkers,
    /// Bytes of commands applied since the last snapshot started.
    pub bytes_since_snapshot: Arc<AtomicU64>,
    /// Number of commands applied since the last snapshot started.
    pub entries_since_snapshot: Arc<AtomicU64>,
    /// Size of the last snapshot, in bytes.
    pub snapshot_bytes: Arc<AtomicU64>,
    /// Number of undecodable entries that were skipped.
    pub skipped_entries: Arc<AtomicU64>,
    /// The error with which an entry could not be applied.
    pub apply_failure: Arc<OnceLock<Error>>,
    /// Wakes the member's background monitor task. The task is woken whenever the heartbeat or
    /// election timer fires, and after bootstrap.
    pub monitor_wakeup: Arc<Notify>,
    /// Serializes snapshot writes: openraft may build one snapshot while it installs another.
    saving: Arc<Mutex<()>>,
}

impl StateMachineContext {
    pub fn new(
        live: AppliedState,
        store: Arc<dyn StateStore>,
        observer: Arc<dyn ConsensusObserver>,
        log: RaftLog,
        disk_space: DiskSpace,
        workers: SnapshotWorkers,
    ) -> StateMachineContext {
        let live = Arc::new(Mutex::new(live));
        StateMachineContext {
            live,
            turnstile: Arc::default(),
            watches: Arc::default(),
            steps: Arc::default(),
            store,
            observer,
            log,
            disk_space,
            workers,
            bytes_since_snapshot: Arc::default(),
            entries_since_snapshot: Arc::default(),
            snapshot_bytes: Arc::default(),
            skipped_entries: Arc::default(),
            apply_failure: Arc::default(),
            monitor_wakeup: Arc::default(),
            saving: Arc::default(),
        }
    }

    fn reset_log_growth(&self) {
        self.bytes_since_snapshot.store(0, Relaxed);
        self.entries_since_snapshot.store(0, Relaxed);
    }

    /// Returns whether the log has grown by `threshold_bytes` or by [`SNAPSHOT_ENTRIES`]. It must
    /// also have grown by the size of the last snapshot, which bounds write amplification.
    pub fn is_snapshot_due(&self, threshold_bytes: u64) -> bool {
        let bytes = self.bytes_since_snapshot.load(Relaxed);
        let has_many_entries = self.entries_since_snapshot.load(Relaxed) >= SNAPSHOT_ENTRIES;
        (bytes >= threshold_bytes || has_many_entries) && bytes >= self.snapshot_bytes.load(Relaxed)
    }

    /// Returns why the log is of another release, if applying it has shown that. openraft would
    /// hide the status of that error.
    pub fn version_error(&self) -> Option<Error> {
        self.apply_failure.get().filter(|error| error.status() == Status::DataVersion).cloned()
    }

    pub fn live(&self) -> MutexGuard<'_, AppliedState> {
        let _waiting = lock(&self.turnstile);
        // Mutex poisoning can be ignored: a panic while an entry is applied stops the member before
        // a partial update can be observed.
        lock(&self.live)
    }
}

pub(crate) struct LedgerStateMachine {
    shared: StateMachineContext,
    events: Vec<Event>,
}

pub(super) type Raft = openraft::Raft<TypeConfig, LedgerStateMachine>;

fn to_io_error(e: &Error) -> io::Error {
    io::Error::other(e.to_string())
}

impl LedgerStateMachine {
    pub fn new(shared: StateMachineContext) -> LedgerStateMachine {
        LedgerStateMachine { shared, events: Vec::new() }
    }

    /// Applies one entry, and returns the number of events that the entry produced.
    fn apply_one(&mut self, (entry, responder): EntryResponder<TypeConfig>) -> Result<usize> {
        let at = RaftPosition::from(entry.log_id);
        #[cfg(test)]
        super::testing::simulated::on_apply(&entry);
        let (start, mut outcomes, mut bytes) = (now(), Vec::new(), Bytes::new());
        {
            let mut live = self.shared.live();
            let last = live.state.applied;
            debug_assert!(at.index == last.map_or(0, |last| last.index + 1), "no entry is skipped");
            live.applied_at = now();
            match entry.payload {
                EntryPayload::Blank => live.state.applied = Some(at),
                EntryPayload::Normal(command) => {
                    self.shared.bytes_since_snapshot.fetch_add(command.bytes.len() as u64, Relaxed);
                    self.shared.entries_since_snapshot.fetch_add(1, Relaxed);
                    let (state, mut watches) = (&mut live.state, lock(&self.shared.watches));
                    let is_bootstrapped = state.roster.incarnation() != 0;
                    let decoded = catch_unwind(AssertUnwindSafe(|| {
                        let watches = Some(&mut *watches);
                        state.apply(at, &command.bytes, watches, &mut outcomes, &mut self.events)
                    }))
                    .unwrap_or_else(|_| {
                        Err(Error::new(
                            Status::Panic,
                            format!("applying entry {} panicked", at.index),
                        ))
                    })?;
                    if !is_bootstrapped && state.roster.incarnation() != 0 {
                        self.shared.monitor_wakeup.notify_one();
                    }
                    if !decoded {
                        self.shared.skipped_entries.fetch_add(1, Relaxed);
                        tracing::error!(
                            entry = at.index,
                            bytes = command.bytes.len(),
                            "cannot decode a log entry; all members skip it"
                        );
                    }
                    bytes = command.bytes;
                }
                EntryPayload::Membership(m) => {
                    live.state.applied = Some(at);
                    live.membership = StoredMembership::new(Some(entry.log_id), m);
                }
            }
        }
        if let Some(responder) = responder {
            responder.send(outcomes);
        }
        // Deliver events after the results, so that a caller learns that it is queued for a lock
        // before it learns how the wait ended.
        let events = self.events.len();
        if events > 0 {
            self.shared.observer.events(&mut self.events);
            self.events.clear();
        }
        self.shared.steps.record(start.elapsed(), || self.shared.live().state.describe(&bytes));
        Ok(events)
    }
}

impl RaftStateMachine<TypeConfig> for LedgerStateMachine {
    type SnapshotData = SnapshotContent;
    type SnapshotBuilder = LedgerSnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<RaftEntryId>, StoredMembership)> {
        let live = self.shared.live();
        Ok((live.state.applied.map(RaftEntryId::from), live.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let (mut events, mut slice_start) = (0, now());
        while let Some(next) = entries.try_next().await? {
            events += self.apply_one(next).map_err(|error| {
                tracing::error!(%error, "cannot apply a log entry; stopping the member");
                to_io_error(self.shared.apply_failure.get_or_init(|| error))
            })?;
            if events >= EVENTS_PER_YIELD || slice_start.elapsed() >= SLICE {
                tokio::task::yield_now().await;
                (events, slice_start) = (0, now());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> LedgerSnapshotBuilder {
        let live = self.shared.live();
        self.shared.reset_log_growth();
        LedgerSnapshotBuilder {
            shared: self.shared.clone(),
            upto: live.state.applied,
            membership: live.membership.clone(),
            params: *live.state.ledger.params(),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        data: SnapshotContent,
    ) -> io::Result<()> {
        let SnapshotContent::Received(state) = data else {
            return Err(io::Error::other("cannot install this node's own snapshot"));
        };
        let membership = meta.last_membership.clone();
        let (shared, logged_membership) =
            (self.shared.clone(), LoggedMembership::from(&membership));
        let saved = snapshot::run_on_thread(&self.shared.workers, move || {
            let bytes = shared.disk_space.retry_while_full(|| {
                let _saving = lock(&shared.saving);
                snapshot::store(shared.store.as_ref(), &state, logged_membership.clone())
            })?;
            Ok((state, bytes))
        });
        let (state, bytes) = saved.await.map_err(|e| to_io_error(&e))?;
        #[cfg(test)]
        super::testing::simulated::on_install(&state);
        let state = *state;
        let replaced = {
            let mut live = self.shared.live();
            debug_assert!(
                state.applied.map(|at| at.index) >= live.state.applied.map(|at| at.index),
                "a snapshot never rewinds the state"
            );
            std::mem::replace(&mut *live, AppliedState { state, membership, applied_at: now() })
        };
        if let Some(workers) = &self.shared.workers {
            // Freeing a full ledger takes long. If no thread can start, it is freed here.
            drop(workers.submit(Box::new(move || drop(replaced))));
        }
        self.shared.snapshot_bytes.store(bytes, Relaxed);
        self.shared.reset_log_growth();
        self.shared.observer.missed_events(&|pattern| {
            let live = self.shared.live();
            live.state.ledger.watch_start(&lock(&self.shared.watches), pattern)
        });
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        let store = self.shared.store.clone();
        let header = snapshot::run_on_thread(&self.shared.workers, move || {
            snapshot::stored_header(store.as_ref())
        });
        match header.await.map_err(|e| to_io_error(&e))? {
            None => Ok(None),
            Some(header) => {
                stored_snapshot(&header, &self.shared.store).map(Some).map_err(|e| to_io_error(&e))
            }
        }
    }
}

fn stored_snapshot(
    header: &ClusterSnapshotHeader,
    store: &Arc<dyn StateStore>,
) -> Result<RaftSnapshot> {
    Ok(Snapshot { meta: header.meta()?, snapshot: SnapshotContent::Stored(store.clone()) })
}

/// Builds a snapshot of the state that was applied when openraft requested the builder.
pub(crate) struct LedgerSnapshotBuilder {
    shared: StateMachineContext,
    upto: Option<RaftPosition>,
    membership: StoredMembership,
    params: crate::ledger::Params,
}

impl RaftSnapshotBuilder<TypeConfig> for LedgerSnapshotBuilder {
    type SnapshotData = SnapshotContent;

    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        let Some(upto) = self.upto else {
            return Err(io::Error::other("cannot build a snapshot: no entry has been applied"));
        };
        let (shared, params, membership) =
            (self.shared.clone(), self.params, self.membership.clone());
        let built = snapshot::run_on_thread(&self.shared.workers, move || {
            shared.disk_space.retry_while_full(|| {
                let (store, saving) = (shared.store.as_ref(), &shared.saving);
                snapshot::rebuild(store, &shared.log, params, upto, &membership, saving)
            })
        });
        let Some((header, bytes)) = built.await.map_err(|e| to_io_error(&e))? else {
            let later = LedgerStateMachine::new(self.shared.clone()).get_current_snapshot().await?;
            return later.ok_or_else(|| {
                io::Error::other(
                    "cannot build a snapshot: a stored snapshot superseded it, but is now missing",
                )
            });
        };
        self.shared.snapshot_bytes.store(bytes, Relaxed);
        stored_snapshot(&header, &self.shared.store).map_err(|e| to_io_error(&e))
    }
}
