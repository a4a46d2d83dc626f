//! The engine of a cluster member: an operation runs once a majority of members has it on disk.
//!
//! Any member accepts operations. The member that was asked keeps the waits for locks. Such a
//! wait ends with an event that this member sees in its own copy of the ledger, or with the
//! answer of the operation itself.
#![expect(clippy::disallowed_methods, reason = "times early releases on the member's runtime")]

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, OnceLock, Weak, mpsc};
use std::time::Duration;

use tokio::time::Instant;

use crate::base::interrupt::receive;
use crate::base::mutant::mutant;
use crate::base::sync::lock;
use crate::base::worker_pool::WorkerPool;
use crate::base::{Clock, Error, Key, NodeId, Result, Rng, SessionId, Status, SystemRng, Token};
use crate::consensus::{
    self, Consensus, ConsensusObserver, ConsensusOptions, ConsensusParts, DiskSpace,
    ElectionTiming, LocalIdentity, NodeAddresses, PeerNetwork, PeerServer, QueueBounds,
};
use crate::ledger::{
    Event, KeyPattern, LedgerTime, LockView, Op, Outcome, Params, Query, QueryResult, Request,
    RightsTable, Spec, WatchStart, schedules,
};
use crate::net::{self, NetStatus, TransportSecurity};
use crate::store::disk::Disk;
use crate::store::{
    ClockMarkFile, DataDir, DirectoryOwner, LogStore, RedbState, StateStore, SyncTimes, Wal,
};

use super::client_access::ClientAccess;
use super::client_service::ClientService;
use super::delivery::OutcomeDelivery;
use super::remote::read_in_pages;
use super::{Completion, EventSink, KeyWatch, LedgerReader, LocalRead, SessionRequestId};

/// Bytes of log after which a snapshot is made, at most. The log keeps this much in memory, so
/// that a snapshot need not read it from the disk.
const SNAPSHOT_AFTER: u64 = 8 << 20;
/// Log entries that stay in the log after a snapshot, for followers that are a little behind.
const KEEP: u64 = 512;

/// Age at which a release that was answered early is checked. By then it is applied, unless a
/// leader has failed.
const SETTLE: Duration = Duration::from_millis(400);
/// Number of releases that one check covers at most.
const SETTLE_AT_ONCE: usize = 4096;

/// Name of the value in the data directory that holds the cluster's identity.
pub(super) const LINEAGE: &str = "cluster.lineage";
/// Key of the message with which the cluster reported this member's removal. Empty or absent while
/// it is a member.
pub(super) const REMOVED: &str = "cluster.removed";
/// Time that closing waits for a pending write to the data directory.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);

/// Options for opening a member.
pub struct RaftOptions {
    /// The member's data directory.
    pub data_dir: std::path::PathBuf,
    /// Allows the data directory to be created.
    pub create: bool,
    /// The cluster's name.
    pub cluster: String,
    /// The member's name.
    pub node: NodeId,
    /// Addresses at which the member listens.
    pub addresses: NodeAddresses,
    /// Address at which the other members reach this one; empty: the address at which it
    /// listens.
    pub advertise: String,
    /// Names and addresses of the nodes that found the cluster together, this one included.
    /// Empty if the member joins an existing cluster.
    pub founders: Vec<(String, String)>,
    /// Addresses of members that a new node asks for admission.
    pub seeds: Vec<String>,
    /// Token with which the node asks for admission.
    pub join_token: Option<String>,
    /// Requires join tokens in a cluster that this node founds.
    pub tokens_required: bool,
    /// Last known token of a lost cluster that the one replaces that this node founds; 0 for none.
    pub first_token: u64,
    /// Protection of the member's connections.
    pub security: TransportSecurity,
    /// Limits of the member's network.
    pub net: net::NetSettings,
    /// Rights of clients that count while the cluster has none of its own.
    pub rights: Arc<RightsTable>,
    /// The ledger's parameters, the same on all founders.
    pub params: Params,
    /// Heartbeat interval and election timeouts.
    pub timing: ElectionTiming,
    /// Longest time until an operation is answered, in any case.
    pub timeout: Duration,
    /// Size of one segment of the log, bytes.
    pub segment_bytes: u64,
    /// Bytes of log after which a snapshot is made, if fewer than the member's own limit.
    pub snapshot_bytes: u64,
}

/// Files of a member, on a real disk or in memory.
struct MemberDisk {
    disk: Arc<dyn Disk>,
    /// Random number of the data directory.
    id: u128,
    /// Number of times that the directory has been opened, this time included.
    opens: u64,
}

/// State shared with the consensus thread.
struct RaftEngineCore {
    delivery: OutcomeDelivery,
    state: Arc<RedbState>,
    /// Thread for writes to `state`, which the Raft thread must not wait for. `None` in
    /// simulations.
    writer: Option<Arc<WorkerPool>>,
    clients: Arc<ClientService>,
    ended: Mutex<Option<Error>>,
    /// Releases that were answered early, perhaps before a majority had them, and the times at
    /// which to check that the grants are gone.
    released: Mutex<UnconfirmedReleases>,
}

#[derive(Default)]
struct UnconfirmedReleases {
    /// Ordered by the time of the check.
    grants: VecDeque<UnconfirmedRelease>,
    /// A check is scheduled.
    armed: bool,
}

struct UnconfirmedRelease {
    look: Instant,
    session: SessionId,
    key: Key,
    token: Token,
}

impl RaftEngineCore {
    fn new(
        sink: Arc<dyn EventSink>,
        state: &Arc<RedbState>,
        access: ClientAccess,
        writer: Option<Arc<WorkerPool>>,
    ) -> (Arc<ClientService>, Arc<RaftEngineCore>) {
        let clients = Arc::new(ClientService::new(access, sink.clone()));
        let front = RaftEngineCore {
            delivery: OutcomeDelivery::new(sink),
            state: state.clone(),
            writer,
            clients: clients.clone(),
            ended: Mutex::default(),
            released: Mutex::default(),
        };
        (clients, Arc::new(front))
    }

    /// Stores a value in the data directory, in the background.
    fn store(&self, key: &'static str, value: Vec<u8>) {
        let state = self.state.clone();
        let write = move || {
            let is_stored = state.get_meta(key).is_ok_and(|stored| stored.as_ref() == Some(&value));
            if !is_stored && let Err(error) = state.put_meta(&[(key, &value)]) {
                tracing::error!(key, %error, "cannot store a value in the data directory");
            }
        };
        match &self.writer {
            None => write(),
            Some(writer) => {
                if let Err(error) = writer.submit(Box::new(write)) {
                    tracing::error!(key, %error, "cannot store a value in the data directory");
                }
            }
        }
    }

    fn ended(&self) -> Option<Error> {
        lock(&self.ended).clone()
    }

    fn answer(&self, op: SessionRequestId, answer: Result<Outcome>) {
        self.delivery.answer(op, answer);
        self.delivery.deliver();
    }
}

impl ConsensusObserver for RaftEngineCore {
    fn events(&self, events: &mut Vec<Event>) {
        self.clients.tell(events);
        self.delivery.post(std::mem::take(events));
        self.delivery.deliver();
    }

    fn founded(&self, lineage: u128) {
        // Stored outside the log as well: the log proves the identity only once a majority is
        // there, and until then it must keep two clusters of the same name apart.
        self.store(LINEAGE, lineage.to_le_bytes().to_vec());
    }

    fn removed(&self, why: &Error) {
        self.store(REMOVED, why.message().as_bytes().to_vec());
    }

    fn skipped(&self, start: &dyn Fn(&KeyPattern) -> WatchStart) {
        self.clients.close_listeners("this member fell behind and may have missed events");
        self.delivery.watches().restart(start);
        self.delivery.sink().missed_events();
        let why = "this member fell behind and may have missed how the wait ended";
        self.delivery.fail(&Error::new(Status::Unavailable, why));
        self.delivery.deliver();
    }

    fn cluster_changed(&self, change: &str) {
        self.delivery.sink().cluster_changed(change);
    }

    fn needs_commits(&self) -> bool {
        self.delivery.is_awaited()
            || self.clients.has_sessions()
            || self.delivery.sink().needs_events()
    }

    fn handle_call(&self, payload: &[u8]) -> Result<Vec<u8>> {
        self.delivery.sink().handle_call(&super::CallOrigin::Member, payload)
    }

    fn ended(&self, why: &Error) {
        lock(&self.ended).get_or_insert_with(|| why.clone());
        self.delivery.end(why);
        self.delivery.deliver();
        if why.status() != Status::Closed {
            self.clients.close_listeners("this member has left the cluster");
            self.delivery.sink().ended(why);
        }
    }
}

/// One member of a cluster. Every method may be called from any thread except those that run
/// completions and events.
pub struct RaftEngine {
    consensus: Arc<Consensus>,
    front: Arc<RaftEngineCore>,
    timeout: Duration,
    state: Arc<RedbState>,
    sync_times: Arc<SyncTimes>,
    cluster: String,
    links: Arc<OnceLock<Arc<PeerNetwork>>>,
    /// Keeps the directory locked until the engine is closed. `None` in a simulation.
    dir: Mutex<Option<DataDir>>,
}

impl std::fmt::Debug for RaftEngine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftEngine").field("consensus", &self.consensus).finish_non_exhaustive()
    }
}

/// Returns the error of a wait of whose end nothing was heard.
pub(super) fn late_end() -> Error {
    let why = "the cluster has not said in time how the wait ended";
    Error::new(Status::Unavailable, why)
}

pub(super) fn waits(request: &Request) -> Option<(SessionRequestId, u64)> {
    match &request.op {
        Op::Acquire { wait_ms: Some(wait), req, .. }
        | Op::AcquireAll { wait_ms: Some(wait), req, .. } => {
            Some((SessionRequestId { session: request.session, req: *req }, *wait))
        }
        _ => None,
    }
}

/// Remembers a release, and schedules a check of it.
fn settle_later(
    front: &Arc<RaftEngineCore>,
    consensus: &Weak<Consensus>,
    released: UnconfirmedRelease,
) {
    let look = released.look;
    let armed = {
        let mut waiting = lock(&front.released);
        waiting.grants.push_back(released);
        std::mem::replace(&mut waiting.armed, true)
    };
    if !armed {
        look_at(front, consensus, look);
    }
}

fn look_at(front: &Arc<RaftEngineCore>, consensus: &Weak<Consensus>, time: Instant) {
    if let Some(running) = consensus.upgrade() {
        let (front, consensus) = (front.clone(), consensus.clone());
        running.after(time.saturating_duration_since(Instant::now()), move || {
            settle(&front, &consensus)
        });
    }
}

impl LedgerReader for RaftEngine {
    fn query(&self, query: Query) -> Result<QueryResult> {
        match query {
            // Shown while there is no majority, too.
            Query::Counts => Ok(self.consensus.read_local(|ledger| ledger.query(&query))),
            // In pages, because a read blocks the application of log entries.
            _ => {
                read_in_pages(query, |page| self.consensus.read(move |ledger| ledger.query(&page)))
            }
        }
    }
}

#[cfg(test)]
impl RaftEngine {
    /// Acts as if a release of this grant had been answered early and then lost.
    pub(super) fn forget_release(&self, session: SessionId, key: &Key, token: Token) {
        let released =
            UnconfirmedRelease { look: Instant::now(), session, key: key.clone(), token };
        settle_later(&self.front, &Arc::downgrade(&self.consensus), released);
    }

    /// Returns whether this member has to learn at once that entries are committed.
    pub(super) fn needs_commits(&self) -> bool {
        ConsensusObserver::needs_commits(&*self.front)
    }

    /// Returns whether all releases that were due at this time have been checked.
    pub(super) fn has_looked(&self, at: Instant) -> bool {
        lock(&self.front.released).grants.iter().all(|r| r.look > at)
    }
}

/// Checks the releases that are due, and repeats those that were lost.
fn settle(front: &Arc<RaftEngineCore>, consensus: &Weak<Consensus>) {
    let Some(running) = consensus.upgrade() else { return };
    let due: Vec<UnconfirmedRelease> = {
        let mut waiting = lock(&front.released);
        let now = Instant::now();
        let due = waiting.grants.iter().take(SETTLE_AT_ONCE).take_while(|r| r.look <= now).count();
        waiting.grants.drain(..due).collect()
    };
    // A leader may have answered the release of a grant that this member has not applied yet.
    // That grant may still appear here, with its release lost, so it is checked again later.
    let (known, unknown): (Vec<_>, Vec<_>) = running.read_local(|ledger| {
        let last = ledger.last_token();
        due.into_iter().partition(|r| r.token <= last || mutant!("unapplied-release-dropped"))
    });
    for released in unknown {
        settle_later(
            front,
            consensus,
            UnconfirmedRelease { look: Instant::now() + SETTLE, ..released },
        );
    }
    let held = running.read_local(|ledger| {
        known.into_iter().filter(|r| ledger.frees(&r.key, r.session, r.token)).collect::<Vec<_>>()
    });
    for released in held {
        let request = Request {
            session: released.session,
            seq: 0,
            op: Op::Release { key: released.key.clone(), token: released.token },
        };
        let (front, consensus) = (front.clone(), consensus.clone());
        // Without a majority the release is tried again until there is one.
        let again = Box::new(move |answer: Result<Outcome>| {
            if answer.is_err_and(|e| e.status() == Status::Unavailable) {
                settle_later(
                    &front,
                    &consensus,
                    UnconfirmedRelease { look: Instant::now() + SETTLE, ..released },
                );
            }
        });
        running.submit(request, again);
    }
    let next = {
        let mut waiting = lock(&front.released);
        let next = waiting.grants.front().map(|r| r.look);
        waiting.armed = next.is_some();
        next
    };
    if let Some(look) = next {
        look_at(front, consensus, look);
    }
}

impl RaftEngine {
    /// Opens a member: its data directory, log and snapshots, and its connections.
    ///
    /// # Errors
    /// As [`DataDir::open`]; [`Status::Io`] if the member cannot listen at its address.
    pub fn open(
        options: RaftOptions,
        clock: Arc<dyn Clock>,
        sink: Arc<dyn EventSink>,
    ) -> Result<RaftEngine> {
        let mut rng = SystemRng::new()?;
        let owner = DirectoryOwner {
            cluster_id: &options.cluster,
            node_id: Some(&options.node),
            create: options.create,
        };
        let segment = options.segment_bytes;
        let mut fill = |disk: &Arc<dyn Disk>, disk_id: u128| {
            drop(RedbState::create(disk.as_ref(), disk_id)?);
            // Closed cleanly, or the first opening would take it for the log of a killed
            // process.
            Wal::create(disk.clone(), disk_id, segment, Box::new(SystemRng::new()?))?.close()
        };
        let dir = DataDir::open(&options.data_dir, &owner, &mut rng, &mut fill)?;
        RaftEngine::open_on(
            MemberDisk {
                disk: dir.disk().clone(),
                id: dir.identity().disk_id,
                opens: dir.identity().opens,
            },
            Some(dir),
            options,
            clock,
            sink,
        )
    }

    fn open_on(
        files: MemberDisk,
        dir: Option<DataDir>,
        options: RaftOptions,
        clock: Arc<dyn Clock>,
        sink: Arc<dyn EventSink>,
    ) -> Result<RaftEngine> {
        let mut rng = SystemRng::new()?;
        let (log, recovery) = Wal::open(
            files.disk.clone(),
            files.id,
            options.segment_bytes,
            Box::new(SystemRng::new()?),
        )?;
        if !recovery.clean && crate::store::LogStore::last_index(&log) > 0 {
            tracing::info!(node = %options.node, "the log was not closed in good order; its last write may be gone");
        }
        let state = Arc::new(RedbState::open(files.disk.as_ref(), files.id, !recovery.clean)?);
        let room = if dir.is_some() {
            DiskSpace::new(files.disk.clone(), options.segment_bytes)
        } else {
            DiskSpace::default()
        };
        let kept = (state.clone(), log.sync_times().clone());
        let marks = ClockMarkFile::open(files.disk.as_ref());
        let access = ClientAccess::new(options.rights.clone(), options.net.max_connections);
        if let Some(message) = state.get_meta(REMOVED)?.filter(|message| !message.is_empty()) {
            // Former members must not restart the old cluster among themselves.
            let message = String::from_utf8_lossy(&message).into_owned();
            return Err(Error::new(Status::DataForeign, message));
        }
        let writer = Some(WorkerPool::new("tenure-persist", 1));
        let (clients, front) = RaftEngineCore::new(sink, &state, access, writer);
        let served: Arc<dyn crate::net::ConnectionHandler> = Arc::new(clients.clone());
        let lineage = match state.get_meta(LINEAGE)?.map(<[u8; 16]>::try_from) {
            None => 0,
            Some(Ok(bytes)) => u128::from_le_bytes(bytes),
            Some(Err(_)) => {
                return Err(Error::new(
                    Status::DataCorrupt,
                    "the cluster's identity kept in the data directory is no number",
                ));
            }
        };
        let (cluster, links) = (options.cluster.clone(), Arc::new(OnceLock::new()));
        let opened = links.clone();
        let (boot, timeout, observer) = (rng.next_u128() | 1, options.timeout, front.clone());
        let consensus = Consensus::open(move || async move {
            let who = LocalIdentity {
                cluster: options.cluster,
                name: options.node.clone(),
                disk: files.id,
                boot,
                lineage,
            };
            let transport = Arc::new(crate::net::Tcp(crate::net::TcpOptions::default()));
            let server = PeerServer::default();
            let links = PeerNetwork::open(
                who,
                &options.addresses,
                transport,
                (options.security, options.net),
                Box::new(SystemRng::new()?),
                server.clone(),
                served,
            );
            let (links, bound) = links.await?;
            let links = Arc::new(links);
            drop(opened.set(links.clone()));
            let address = if options.advertise.is_empty() { bound } else { options.advertise };
            let options = ConsensusOptions {
                name: options.node.as_str().to_owned(),
                address,
                disk: files.id,
                opens: files.opens,
                boot: boot as u64,
                founders: options.founders,
                seeds: options.seeds,
                join_token: options.join_token.as_deref().map(consensus::token_digest),
                tokens_required: options.tokens_required,
                first_token: options.first_token,
                params: options.params,
                timing: options.timing,
                timeout: options.timeout,
                bounds: QueueBounds::default(),
                snapshot_after: SNAPSHOT_AFTER.min(options.snapshot_bytes),
                keep: KEEP,
                inline: false,
            };
            Ok((
                options,
                ConsensusParts {
                    log: Box::new(log),
                    state,
                    clock,
                    marks,
                    room,
                    transport: links,
                    observer,
                    server,
                },
            ))
        })?;
        Ok(RaftEngine::over(consensus, (clients, front), timeout, kept, cluster, links, dir))
    }

    /// Opens a member whose files are in memory. The first opening (`opens` is 1) creates them.
    #[cfg(any(test, tenure_fuzz))]
    pub(super) fn open_in_memory(
        (disk, opens): (&crate::store::crash_disk::CrashDisk, u64),
        options: RaftOptions,
        sink: Arc<dyn EventSink>,
    ) -> Result<RaftEngine> {
        let (id, shared): (u128, Arc<dyn Disk>) = (1, Arc::new(disk.clone()));
        if opens == 1 {
            drop(Wal::create(
                shared.clone(),
                id,
                options.segment_bytes,
                Box::new(SystemRng::new()?),
            )?);
            drop(RedbState::create(disk, id)?);
        }
        RaftEngine::open_on(
            MemberDisk { disk: shared, id, opens },
            None,
            options,
            Arc::new(crate::base::SystemClock),
            sink,
        )
    }

    fn over(
        consensus: Consensus,
        (clients, front): (Arc<ClientService>, Arc<RaftEngineCore>),
        timeout: Duration,
        (state, sync_times): (Arc<RedbState>, Arc<SyncTimes>),
        cluster: String,
        links: Arc<OnceLock<Arc<PeerNetwork>>>,
        dir: Option<DataDir>,
    ) -> RaftEngine {
        consensus.read_local(|ledger| front.delivery.watches().connect(ledger.watched()));
        clients.bind(consensus.access(), front.delivery.watches().clone());
        RaftEngine {
            consensus: Arc::new(consensus),
            front,
            timeout,
            state,
            sync_times,
            cluster,
            links,
            dir: dir.into(),
        }
    }

    /// Opens a member in the runtime of a simulation, with the simulation's disk and network.
    #[cfg(test)]
    pub(crate) async fn open_here(
        options: ConsensusOptions,
        (log, state, marks): (Wal, RedbState, Option<ClockMarkFile>),
        clock: Arc<dyn Clock>,
        transport: Arc<dyn consensus::PeerTransport>,
        server: PeerServer,
        sink: Arc<dyn EventSink>,
    ) -> Result<RaftEngine> {
        let (state, sync_times) = (Arc::new(state), log.sync_times().clone());
        let access = ClientAccess::new(Arc::default(), usize::MAX);
        let (clients, front) = RaftEngineCore::new(sink, &state, access, None);
        let (timeout, observer) = (options.timeout, front.clone());
        let parts = ConsensusParts {
            log: Box::new(log),
            state: state.clone(),
            clock,
            marks,
            room: DiskSpace::default(),
            transport,
            observer,
            server,
        };
        let consensus = Consensus::open_here(options, parts).await?;
        Ok(RaftEngine::over(
            consensus,
            (clients, front),
            timeout,
            (state, sync_times),
            "sim".to_owned(),
            Arc::default(),
            None,
        ))
    }

    /// Returns the member's part in the consensus: its role, and the members of the cluster.
    pub fn consensus(&self) -> &Consensus {
        &self.consensus
    }

    /// Returns the durations of the syncs of the member's log.
    pub(super) fn sync_times(&self) -> &SyncTimes {
        &self.sync_times
    }

    /// Returns the store of snapshots and small values in the data directory.
    pub fn state(&self) -> &Arc<RedbState> {
        &self.state
    }

    /// Runs an operation without blocking. `done` is called once: when the operation is
    /// answered, or when the wait for a lock ends.
    pub fn submit(&self, request: &Request, done: Completion) {
        let Some((op, wait_ms)) = waits(request) else {
            return match &request.op {
                // Only a release without a number is answered early. A numbered one may be
                // repeated by another process, which can end before it checks the release.
                Op::Release { key, token } if request.seq == 0 => {
                    self.release_early(request, key.clone(), *token, done)
                }
                _ => self.consensus.submit(request.clone(), done),
            };
        };
        // Parked before the operation is submitted: the event that ends the wait may arrive
        // before the answer.
        self.front.delivery.park(op, done);
        if let Some(why) = self.front.ended() {
            return self.front.answer(op, Err(why));
        }
        let (front, consensus) = (self.front.clone(), Arc::downgrade(&self.consensus));
        let limit = Duration::from_millis(wait_ms).saturating_add(self.timeout);
        self.consensus.submit(
            request.clone(),
            Box::new(move |answer| {
                if !matches!(answer, Ok(Outcome::Queued { .. })) {
                    return front.answer(op, answer);
                }
                if let Some(consensus) = consensus.upgrade().filter(|_| wait_ms != u64::MAX) {
                    consensus.after(limit, move || front.answer(op, Err(late_end())));
                }
            }),
        );
    }

    /// Releases a lock of a session of this process. The answer may come before a majority has
    /// the release on disk. If the leader fails in that moment, this member notices that the
    /// lock is still held and releases it again. If this process ends too, its session expires
    /// and frees the lock.
    fn release_early(&self, request: &Request, key: Key, token: Token, done: Completion) {
        let (front, consensus, session) =
            (self.front.clone(), Arc::downgrade(&self.consensus), request.session);
        self.consensus.submit_early(
            request.clone(),
            Box::new(move |answer| {
                if matches!(answer, Ok(Outcome::Released { left: 0 })) {
                    settle_later(
                        &front,
                        &consensus,
                        UnconfirmedRelease { look: Instant::now() + SETTLE, session, key, token },
                    );
                }
                done(answer);
            }),
        );
    }

    /// Runs an operation and, if it has to wait for a lock, blocks until the wait ends.
    ///
    /// # Errors
    /// [`Status::Unavailable`] without a majority; the error that ended the member. Every other
    /// result is in the outcome.
    pub fn execute(&self, request: &Request) -> Result<Outcome> {
        let (tell, told) = mpsc::sync_channel(1);
        self.submit(request, Box::new(move |answer| drop(tell.send(answer))));
        receive(&told).map_err(|error| self.front.ended().unwrap_or(error))?
    }

    /// Takes a lock if it is free. `req` is the caller's number for the request.
    ///
    /// # Errors
    /// As [`RaftEngine::execute`].
    pub fn try_acquire(
        &self,
        session: SessionId,
        key: &Key,
        spec: &Spec,
        req: u64,
    ) -> Result<Outcome> {
        let op = Op::Acquire { key: key.clone(), spec: spec.clone(), wait_ms: None, req };
        self.execute(&Request { session, seq: 0, op })
    }

    /// Releases a lock.
    ///
    /// # Errors
    /// As [`RaftEngine::execute`].
    pub fn release(&self, session: SessionId, key: &Key, token: Token) -> Result<Outcome> {
        self.execute(&Request { session, seq: 0, op: Op::Release { key: key.clone(), token } })
    }

    /// Does nothing, because the leader moves the ledger's clock.
    ///
    /// # Errors
    /// The error that ended the member.
    pub fn tick(&self) -> Result<()> {
        self.front.ended().map_or(Ok(()), Err)
    }

    /// Ends every wait, and the member's part in the cluster, cleanly. Afterwards the data
    /// directory may be opened again.
    pub fn close(&self) {
        self.consensus.close();
        if let Some(writer) = &self.front.writer {
            writer.finish(FLUSH_TIMEOUT);
        }
        let dir = lock(&self.dir).take();
        if dir.is_some() {
            // Waits for threads that still write to the directory.
            self.state.close();
        }
        // From here on another process may open the directory.
        drop(dir);
    }

    /// Returns a lock as this member knows it. The result may be stale.
    ///
    /// # Errors
    /// The error that ended the member.
    pub fn lock_local(&self, key: &Key) -> Result<LocalRead<Option<LockView>>> {
        self.tick()?;
        let (applied, value) =
            self.consensus.read_local(|ledger| (ledger.applied().index, ledger.lock(key)));
        Ok(LocalRead { value, applied, age: self.consensus.applied_age() })
    }

    /// Answers a query from this member's copy of the ledger.
    pub(super) fn query_local(&self, query: &Query) -> LocalRead<QueryResult> {
        let (applied, value) =
            self.consensus.read_local(|ledger| (ledger.applied().index, ledger.query(query)));
        LocalRead { value, applied, age: self.consensus.applied_age() }
    }

    /// Watches the holders of a key, or of all keys of a prefix, as this member learns of them.
    ///
    /// # Errors
    /// The error that ended the member.
    pub fn watch(&self, pattern: KeyPattern) -> Result<KeyWatch> {
        self.tick()?;
        let (watches, was_idle) = (self.front.delivery.watches(), !self.front.needs_commits());
        let watch = watches.open(pattern, |pattern| {
            Ok(self.consensus.read_local(|ledger| ledger.watch_start(pattern)))
        })?;
        if was_idle {
            self.consensus.expect_commits();
        }
        Ok(watch)
    }

    /// Calls `look` with the orchestrator's part of the ledger, as far as this member has
    /// applied it, and the ledger's clock in ms.
    ///
    /// # Errors
    /// None.
    pub fn orch<R: Send + 'static>(
        &self,
        look: impl FnOnce(&schedules::OrchestratorState, LedgerTime) -> R + Send + 'static,
    ) -> Result<R> {
        Ok(self
            .consensus
            .read_local(move |ledger| ledger.orch(|state| look(state, ledger.clock_reading()))))
    }

    /// Returns the cluster's name.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Returns the rights that this member's clients have.
    pub fn client_rights(&self) -> Arc<RightsTable> {
        self.consensus.read_local(|ledger| self.front.clients.rights(ledger))
    }

    /// Returns the state of the member's network; `None` in a simulation.
    pub fn net(&self) -> Option<NetStatus> {
        self.links.get().map(|links| links.status())
    }

    /// Returns the members that cannot be reached, each with the reason.
    pub fn failures(&self) -> Vec<(String, Error)> {
        self.links.get().map(|links| links.failures()).unwrap_or_default()
    }

    /// Returns the member's role, term and progress.
    pub fn status(&self) -> consensus::ConsensusStatus {
        self.consensus.status()
    }
}
