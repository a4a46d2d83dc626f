//! The Raft engine, which executes a node's operations on a ledger that is stored in a Raft log. An
//! operation takes effect once a quorum has persisted it.
//!
//! A standalone node is a single-member Raft group without networking. It writes the same files as
//! a cluster member, so it can become a member by restarting with a listen address.
//!
//! Any member accepts operations. If an acquire may have to wait, the member that receives it
//! *parks* (stores) its result callback. If the request is granted or rejected at once, the
//! operation's response triggers the callback. If the request is queued, the callback runs later,
//! when this member applies the log entry that ends the wait.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::time::Duration;

use crate::base::interrupt::{self, receive};
use crate::base::sync::lock;
use crate::base::worker_pool::WorkerPool;
use crate::base::{
    Clock, CollectTree, Error, Key, LedgerLimit, NodeId, Result, Rng, SessionId, Status, SystemRng,
};
use crate::consensus::{
    self, Consensus, ConsensusObserver, ConsensusOptions, ConsensusParts, DiskSpace,
    ElectionTiming, LocalIdentity, NodeAddresses, PeerNetwork, PeerServer, PeerTransport,
    QueueBounds, QuotaReservation, Unconnected,
};
use crate::ledger::replication::GroupId;
use crate::ledger::{
    AclTable, Event, KeyPattern, Ledger, LockView, OldestHolder, Op, Outcome, Params, Query,
    QueryResult, Request, WatchStart,
};
use crate::net::{self, NetStatus, TransportSecurity};
use crate::store::disk::Disk;
use crate::store::{ClockMarkFile, DataDir, RedbState, StaleMarker, StateStore, SyncTimes, Wal};

use super::backend::{Receipt, wait_id};
use super::data_dir::explain_corruption;
use super::delivery::OutcomeDelivery;
use super::{
    Backend, ClusterEngine, Completion, EngineKind, EventSink, KeyWatch, LedgerReader, LocalRead,
    SessionRequestId, StorageStatus,
};
use crate::server::{ClientAccess, ClientService};

/// Number of log entries retained after a snapshot, for followers that lag slightly.
const RETAINED_ENTRIES: u64 = 512;

/// Metadata key for the cluster incarnation.
pub(super) const INCARNATION: &str = "cluster.incarnation";
/// Metadata key for the error message that this member received when it was removed from the
/// cluster. The value is empty or absent while the node is a member.
pub(super) const REMOVED: &str = "cluster.removed";
/// How long `close` waits for a pending metadata write.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// Time allowed for a standalone node to elect itself and replay its log.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// Options of a Raft engine.
pub struct RaftOptions {
    /// The cluster's name.
    pub cluster: String,
    /// The node's name, as recorded in its data directory.
    pub node: NodeId,
    /// Network options; `None` for a standalone node.
    pub member: Option<MemberOptions>,
    /// If this cluster replaces a lost cluster, the last fencing token that the lost cluster is
    /// known to have issued. Otherwise 0.
    pub previous_last_token: u64,
    /// See [`crate::base::Config::set_temporary`].
    pub is_temporary: bool,
    /// The ledger's parameters, which must be the same on all initial members.
    pub params: Params,
    /// Heartbeat interval and election timeouts.
    pub timing: ElectionTiming,
    /// Request timeout.
    pub timeout: Duration,
    /// Log segment size in bytes.
    pub segment_bytes: u64,
    /// Log growth that triggers a snapshot, in bytes.
    pub snapshot_bytes: u64,
}

/// Network options of a cluster member.
pub struct MemberOptions {
    /// Listen addresses.
    pub addresses: NodeAddresses,
    /// Address advertised to other members. If empty, the listen address is used.
    pub advertise: String,
    /// Names and addresses of the initial members, including this one. Empty if the node joins an
    /// existing cluster.
    pub initial_members: Vec<(String, String)>,
    /// Addresses of the members that a joining node contacts.
    pub seeds: Vec<String>,
    /// See [`ConsensusOptions::bootstrap_expect`].
    pub bootstrap_expect: usize,
    /// Token that a joining node presents.
    pub join_token: Option<String>,
    /// Whether a cluster that this node bootstraps requires join tokens.
    pub tokens_required: bool,
    /// Transport security.
    pub security: TransportSecurity,
    /// Network limits.
    pub net: net::NetSettings,
    /// Client permissions that apply until the cluster's ACL defines permissions.
    pub acl: Arc<AclTable>,
}

/// A member's storage, on a real disk or in memory.
struct MemberDisk {
    disk: Arc<dyn Disk>,
    /// Random ID of the data directory.
    disk_id: u128,
    /// Number of times the directory has been opened, including this time.
    open_count: u64,
}

/// State shared with the consensus thread.
struct RaftEngineCore {
    delivery: OutcomeDelivery,
    state: Arc<RedbState>,
    /// Writes to `state` in the background, so that the consensus thread does not block. `None` in
    /// simulations.
    writer: Option<Arc<WorkerPool>>,
    clients: Arc<ClientService>,
    stop_error: Mutex<Option<Error>>,
    /// The marker of a lost data directory, until this member belongs to a cluster again.
    stale_marker: Mutex<Option<StaleMarker>>,
}

impl RaftEngineCore {
    fn new(
        sink: Arc<dyn EventSink>,
        state: &Arc<RedbState>,
        access: ClientAccess,
        writer: Option<Arc<WorkerPool>>,
    ) -> Arc<RaftEngineCore> {
        Arc::new(RaftEngineCore {
            clients: Arc::new(ClientService::new(access, Arc::new(sink.clone()))),
            delivery: OutcomeDelivery::new(sink),
            state: state.clone(),
            writer,
            stop_error: Mutex::default(),
            stale_marker: Mutex::default(),
        })
    }

    /// Connects the watches and the client service to the running member.
    fn bind(&self, consensus: &Consensus) {
        self.delivery.watches().connect(consensus.watch_registry());
        self.clients.bind(consensus.handle());
    }

    /// Writes a metadata value in the background. Failures are only logged.
    fn store(&self, key: &'static str, value: Vec<u8>) {
        let state = self.state.clone();
        self.write_later(move || {
            let is_stored = state.get_meta(key).is_ok_and(|stored| stored.as_ref() == Some(&value));
            if !is_stored && let Err(error) = state.put_meta(&[(key, &value)]) {
                tracing::error!(key, %error, "cannot store a value in the data directory");
            }
        });
    }

    fn write_later(&self, write: impl FnOnce() + Send + 'static) {
        match &self.writer {
            None => write(),
            Some(writer) => {
                if let Err(error) = writer.submit(Box::new(write)) {
                    tracing::error!(%error, "cannot write to the data directory");
                }
            }
        }
    }

    fn stop_error(&self) -> Option<Error> {
        lock(&self.stop_error).clone()
    }

    fn complete(&self, op: SessionRequestId, result: Result<Outcome>) {
        self.delivery.complete(op, result);
        self.delivery.deliver();
    }
}

impl ConsensusObserver for RaftEngineCore {
    fn events(&self, events: &mut Vec<Event>) {
        self.clients.send_events(events);
        self.delivery.post(std::mem::take(events));
        self.delivery.deliver();
    }

    fn bootstrapped(&self, incarnation: u128) {
        // Store the incarnation outside the log as well. After a restart, the member needs a quorum
        // to recover the incarnation from the log. But it must reject nodes of another cluster with
        // the same name even before it reaches a quorum.
        self.store(INCARNATION, incarnation.to_le_bytes().to_vec());
        if let Some(marker) = lock(&self.stale_marker).take() {
            self.write_later(move || marker.replace());
        }
    }

    fn bootstrap_blocker(&self) -> Option<Error> {
        lock(&self.stale_marker).as_ref()?.bootstrap_blocker()
    }

    fn removed(&self, reason: &Error) {
        self.store(REMOVED, reason.message().as_bytes().to_vec());
    }

    fn missed_events(&self, start: &dyn Fn(&KeyPattern) -> WatchStart) {
        self.clients.close_listeners("this member fell behind and may have missed events");
        self.delivery.watches().restart(start);
        self.delivery.sink().missed_events();
        let reason = "outcome unknown: this member fell behind and may have missed the result of \
             the wait";
        self.delivery.fail_waits(&Error::new(Status::Unavailable, reason));
        self.delivery.deliver();
    }

    fn cluster_changed(&self, change: &str, is_leader: bool) {
        self.clients.send_members_changed();
        // A follower that was down or cut off learns of a change long after it has happened.
        if is_leader {
            self.delivery.sink().cluster_changed(change);
        }
    }

    fn needs_commits(&self) -> bool {
        self.delivery.has_waiters()
            || self.clients.has_listeners()
            || self.delivery.sink().needs_events()
    }

    fn maintain(&self) {
        self.clients.maintain_acl();
    }

    fn authorize(&self, client: &str, ledger: &Ledger, proposal: Request) -> Result<Request> {
        self.clients.authorize(client, ledger, proposal)
    }

    fn reserve(
        &self,
        client: &str,
        ledger: &Ledger,
        proposal: &Request,
    ) -> Result<Option<QuotaReservation>> {
        self.clients.reserve(client, ledger, proposal).map(Some)
    }

    fn handle_call(&self, payload: &[u8]) -> Result<Vec<u8>> {
        self.delivery.sink().handle_call(&super::CallOrigin::Member, payload)
    }

    fn stopped(&self, reason: &Error) {
        lock(&self.stop_error).get_or_insert_with(|| reason.clone());
        self.delivery.close(reason);
        self.delivery.deliver();
        if reason.status() != Status::Closed {
            self.clients.close_listeners("this member has stopped");
            self.delivery.sink().stopped(reason);
        }
    }
}

/// A Raft member or standalone node. Methods may be called from any thread except those that run
/// completion and event callbacks.
pub struct RaftEngine {
    consensus: Arc<Consensus>,
    core: Arc<RaftEngineCore>,
    kind: EngineKind,
    sync_times: Arc<SyncTimes>,
    cluster: String,
    peer_network: Arc<OnceLock<Arc<PeerNetwork>>>,
    /// Shared by all sessions, which need their numbers only to rise.
    last_seq: AtomicU64,
    /// Keeps the directory locked until the engine is closed. `None` in a simulation.
    dir: Mutex<Option<DataDir>>,
}

impl std::fmt::Debug for RaftEngine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftEngine").field("consensus", &self.consensus).finish_non_exhaustive()
    }
}

/// Returns the cluster incarnation, or 0 if the node has not joined a cluster yet.
fn stored_incarnation(state: &RedbState) -> Result<u128> {
    match state.get_meta(INCARNATION)?.map(<[u8; 16]>::try_from) {
        None => Ok(0),
        Some(Ok(bytes)) => Ok(u128::from_le_bytes(bytes)),
        Some(Err(_)) => Err(Error::new(
            Status::DataCorrupt,
            "cannot read the cluster incarnation in the data directory: the stored value is not \
             16 bytes long",
        )),
    }
}

impl LedgerReader for RaftEngine {
    fn query(&self, query: Query) -> Result<QueryResult> {
        match query {
            // A local read, so that counts are available without a quorum.
            Query::Counts => Ok(self.consensus.read_local(|ledger| ledger.query(&query))),
            _ => self.consensus.query(query),
        }
    }
}

#[cfg(test)]
impl RaftEngine {
    /// Returns whether this member needs to be notified of commits immediately.
    pub(super) fn needs_commits(&self) -> bool {
        ConsensusObserver::needs_commits(&*self.core)
    }
}

impl RaftEngine {
    /// Opens the log and snapshots in `dir` and, for a member, starts listening. A standalone node
    /// is ready when this returns.
    ///
    /// # Errors
    /// A status whose name starts with `Data` if the files are damaged or mismatched;
    /// [`Status::DataForeign`] if a standalone node is given the directory of a cluster with
    /// several members; [`Status::Io`].
    pub fn open(
        dir: DataDir,
        options: RaftOptions,
        clock: Arc<dyn Clock>,
        sink: Arc<dyn EventSink>,
    ) -> Result<RaftEngine> {
        let identity = dir.identity();
        let files = MemberDisk {
            disk: dir.disk().clone(),
            disk_id: identity.disk_id,
            open_count: identity.open_count,
        };
        RaftEngine::open_on(files, Some(dir), options, clock, sink).map_err(explain_corruption)
    }

    fn open_on(
        files: MemberDisk,
        mut dir: Option<DataDir>,
        options: RaftOptions,
        clock: Arc<dyn Clock>,
        sink: Arc<dyn EventSink>,
    ) -> Result<RaftEngine> {
        let mut rng = SystemRng::new()?;
        let (log, recovery) = Wal::open(
            files.disk.clone(),
            files.disk_id,
            options.segment_bytes,
            Box::new(SystemRng::new()?),
        )?;
        if !recovery.clean && crate::store::LogStore::last_index(&log) > 0 {
            tracing::info!(
                node = %options.node,
                "the log was not closed cleanly; its last write may be lost"
            );
        }
        let state = Arc::new(RedbState::open(files.disk.as_ref(), files.disk_id, !recovery.clean)?);
        state.record_release()?;
        let disk_space = if dir.is_some() {
            DiskSpace::new(files.disk.clone(), options.segment_bytes)
        } else {
            DiskSpace::default()
        };
        let (sync_times, path) = (log.sync_times().clone(), files.disk.path().to_owned());
        let clock_marks = ClockMarkFile::open(files.disk.as_ref());
        let (kind, access) = match &options.member {
            Some(member) => (
                EngineKind::Member,
                ClientAccess::new(member.acl.clone(), member.net.max_connections, clock.clone()),
            ),
            None => (EngineKind::Standalone, ClientAccess::new(Arc::default(), 0, clock.clone())),
        };
        if let Some(message) = state.get_meta(REMOVED)?.filter(|message| !message.is_empty()) {
            // Refuse to start, so that removed members cannot revive the old cluster on their own.
            let message = String::from_utf8_lossy(&message).into_owned();
            return Err(Error::new(Status::DataForeign, message));
        }
        let writer = Some(WorkerPool::new("tenure-persist", 1));
        let core = RaftEngineCore::new(sink, &state, access, writer);
        *lock(&core.stale_marker) = dir.as_mut().and_then(DataDir::take_stale_marker);
        let handler: Arc<dyn net::ConnectionHandler> = Arc::new(core.clients.clone());
        let incarnation = stored_incarnation(&state)?;
        let (cluster, network_cell) =
            (options.cluster.clone(), Arc::new(OnceLock::<Arc<PeerNetwork>>::new()));
        let opened = network_cell.clone();
        let (instance_id, timeout, observer) = (rng.secret()? | 1, options.timeout, core.clone());
        let consensus = Consensus::open(kind == EngineKind::Member, move || async move {
            let (name, server) = (options.node.as_str().to_owned(), PeerServer::default());
            let mut consensus_options = ConsensusOptions {
                initial_members: vec![(name.clone(), String::new())],
                name,
                address: String::new(),
                client_address: String::new(),
                disk_id: files.disk_id,
                open_count: files.open_count,
                instance_id: instance_id as u64,
                seeds: Vec::new(),
                bootstrap_expect: 0,
                join_token: None,
                tokens_required: false,
                previous_last_token: options.previous_last_token,
                is_temporary: options.is_temporary,
                params: options.params,
                timing: options.timing,
                timeout,
                bounds: QueueBounds::default(),
                snapshot_threshold_bytes: options.snapshot_bytes,
                retained_entries: RETAINED_ENTRIES,
                inline: false,
            };
            let mut transport: Arc<dyn PeerTransport> = Arc::new(Unconnected);
            if let Some(member) = options.member {
                let identity = LocalIdentity {
                    cluster: options.cluster,
                    name: options.node,
                    disk_id: files.disk_id,
                    instance_id,
                    incarnation,
                    has_acl_file: !member.acl.allows_all(),
                };
                let network = PeerNetwork::open(
                    identity,
                    &member.addresses,
                    Arc::new(net::Tcp(net::TcpOptions::default())),
                    (member.security, member.net),
                    Box::new(SystemRng::new()?),
                    server.clone(),
                    handler,
                );
                let (network, bound) = network.await?;
                consensus_options.client_address = network.client_address();
                consensus_options.bootstrap_expect = member.bootstrap_expect;
                transport = opened.get_or_init(|| Arc::new(network)).clone();
                consensus_options.address =
                    if member.advertise.is_empty() { bound } else { member.advertise };
                (consensus_options.initial_members, consensus_options.seeds) =
                    (member.initial_members, member.seeds);
                consensus_options.join_token =
                    member.join_token.as_deref().map(consensus::token_digest);
                consensus_options.tokens_required = member.tokens_required;
            }
            let log = Box::new(log);
            Ok((
                consensus_options,
                ConsensusParts {
                    log,
                    state,
                    clock,
                    clock_marks,
                    disk_space,
                    transport,
                    observer,
                    server,
                },
            ))
        })?;
        core.bind(&consensus);
        let (consensus, dir) = (Arc::new(consensus), dir.into());
        let engine = RaftEngine {
            consensus,
            core,
            kind,
            sync_times,
            cluster,
            peer_network: network_cell,
            last_seq: AtomicU64::new(0),
            dir,
        };
        if kind == EngineKind::Standalone {
            engine.wait_until_elected(&path).inspect_err(|_| engine.close())?;
        }
        Ok(engine)
    }

    /// Waits until a standalone node has elected itself and applied its log.
    fn wait_until_elected(&self, path: &Path) -> Result<()> {
        let started = consensus::now();
        loop {
            let status = self.status();
            if status.members.len() > 1 {
                let names: Vec<&str> = status.members.iter().map(|m| m.name.as_str()).collect();
                let text = format!(
                    "cannot open {} as a standalone node: it belongs to a cluster with the members \
                     {}; set `listen` and either `peers` or `seeds`",
                    path.display(),
                    names.join(", ")
                );
                return Err(Error::new(Status::DataForeign, text));
            }
            self.tick()?;
            if status.is_leader && status.applied_end == status.log_end {
                return Ok(());
            }
            if started.elapsed() > STARTUP_TIMEOUT {
                let text = format!("cannot open {}: timed out replaying the log", path.display());
                return Err(Error::new(Status::Timeout, text));
            }
            interrupt::sleep(Duration::from_millis(1))?;
        }
    }

    /// Opens a member on an in-memory disk. Creates the files if `open_count` is 1.
    #[cfg(any(test, tenure_fuzz))]
    pub(crate) fn open_in_memory(
        (disk, open_count): (&crate::store::crash_disk::CrashDisk, u64),
        options: RaftOptions,
        sink: Arc<dyn EventSink>,
    ) -> Result<RaftEngine> {
        let (id, shared): (u128, Arc<dyn Disk>) = (1, Arc::new(disk.clone()));
        if open_count == 1 {
            crate::store::create_files(&shared, id, options.segment_bytes)?;
        }
        RaftEngine::open_on(
            MemberDisk { disk: shared, disk_id: id, open_count },
            None,
            options,
            Arc::new(crate::base::SystemClock),
            sink,
        )
    }

    /// Opens a member in the runtime of a simulation, with the simulation's disk and network.
    /// `connect` receives the handler for client connections and the stored cluster incarnation.
    #[cfg(test)]
    pub(crate) async fn open_simulated(
        (options, acl): (ConsensusOptions, Arc<AclTable>),
        (log, state, clock_marks): (Wal, RedbState, Option<ClockMarkFile>),
        clock: Arc<dyn Clock>,
        disk_space: DiskSpace,
        connect: impl AsyncFnOnce(Arc<dyn net::ConnectionHandler>, u128) -> Arc<dyn PeerTransport>,
        server: PeerServer,
        sink: Arc<dyn EventSink>,
    ) -> Result<RaftEngine> {
        let (state, sync_times) = (Arc::new(state), log.sync_times().clone());
        let access = ClientAccess::new(acl, usize::MAX, clock.clone());
        let core = RaftEngineCore::new(sink, &state, access, None);
        let transport = connect(Arc::new(core.clients.clone()), stored_incarnation(&state)?).await;
        let observer = core.clone();
        let parts = ConsensusParts {
            log: Box::new(log),
            state,
            clock,
            clock_marks,
            disk_space,
            transport,
            observer,
            server,
        };
        let consensus = Consensus::open_inline(options, parts).await?;
        core.bind(&consensus);
        Ok(RaftEngine {
            consensus: Arc::new(consensus),
            core,
            kind: EngineKind::Member,
            sync_times,
            cluster: "sim".to_owned(),
            peer_network: Arc::default(),
            last_seq: AtomicU64::new(0),
            dir: Mutex::default(),
        })
    }

    /// Returns the consensus layer, which exposes the member's role and the cluster membership.
    pub fn consensus(&self) -> &Consensus {
        &self.consensus
    }

    /// Returns the time since this member last applied an entry, or zero for a standalone node,
    /// which is never stale.
    fn age(&self) -> Duration {
        self.as_cluster().map_or(Duration::ZERO, |_| self.consensus.applied_age())
    }

    /// Returns the cluster's name.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Returns the effective ACL for this member's clients.
    pub fn client_acl(&self) -> Arc<AclTable> {
        self.consensus.read_local(|ledger| self.core.clients.effective_acl(ledger))
    }

    /// Returns whether this member has no `acl_file`, and is still catching up with a log that may
    /// contain an ACL. An empty ledger does not count, because it has nothing to protect.
    pub fn awaits_acl(&self) -> bool {
        self.core.clients.awaits_acl()
            && self.consensus.read_local(|ledger| ledger.applied().index != 0)
    }

    /// Checks that the serving groups could continue under the ACL `text`. If `text` is empty and
    /// no member has an `acl_file` any more, also erases the recorded one.
    pub fn prepare_acl(&self, text: &str) -> Result<()> {
        // The checks below read the local ledger, which this query brings up to date.
        self.consensus.query(Query::Counts)?;
        self.consensus.read_local(|ledger| ledger.acl().check_replacement(text))?;
        let (acl, erasure) = self.core.clients.plan_acl(text)?;
        let mut next = Some(GroupId::default());
        while let Some(after) = next {
            next = self.consensus.read_local(|ledger| acl.check_keeps_groups(ledger, after))?;
        }
        erasure.map_or(Ok(()), |erasure| self.execute(&erasure).map(drop))
    }

    /// Returns the host and process ID of a client's session that is attached to this member.
    pub(crate) fn client_process(&self, session: crate::base::SessionId) -> Option<String> {
        self.core.clients.process(session)
    }

    /// Returns the number of client operations that have failed on this member, by status name.
    pub fn rejected_operations(&self) -> BTreeMap<&'static str, u64> {
        self.core.clients.rejected_operations()
    }

    /// Returns the member's network status, or `None` for a standalone node or in a simulation.
    pub fn net(&self) -> Option<NetStatus> {
        self.peer_network.get().map(|peer_network| peer_network.status())
    }

    /// Returns the unreachable members, each with its error.
    pub fn failures(&self) -> Vec<(String, Error)> {
        self.peer_network.get().map(|peer_network| peer_network.failures()).unwrap_or_default()
    }

    /// Returns the member's role, term and progress.
    pub fn status(&self) -> consensus::ConsensusStatus {
        self.consensus.status()
    }
}

impl Backend for RaftEngine {
    fn kind(&self) -> EngineKind {
        self.kind
    }

    fn submit(&self, request: &Request, done: Completion) {
        if let Some(audited) = request.audited(|| self.consensus.own_source()) {
            return self.consensus.submit(audited, done);
        }
        match &request.op {
            _ if wait_id(request).is_some() => self.submit_wait(request, Box::new(()), done),
            // A release without a sequence number may be acknowledged before it commits, because
            // the session later checks that the lock was freed. A release with a sequence number
            // may be retried by another process, which could exit before it makes that check. Such
            // a release must therefore wait for the commit.
            Op::Release { .. } if request.seq == 0 => {
                self.consensus.submit_early(request.clone(), done);
            }
            _ => self.consensus.submit(request.clone(), done),
        }
    }

    fn submit_wait(&self, request: &Request, receipt: Receipt, done: Completion) {
        let Some(op) = wait_id(request) else { return self.submit(request, done) };
        // Park before submitting: the event that completes the wait may arrive before the response.
        self.core.delivery.park(op, done);
        if let Some(reason) = self.core.stop_error() {
            return self.core.complete(op, Err(reason));
        }
        let core = self.core.clone();
        self.consensus.submit(
            request.clone(),
            Box::new(move |result| {
                let _receipt = receipt;
                if !matches!(result, Ok(Outcome::Queued { .. })) {
                    core.complete(op, result);
                }
            }),
        );
    }

    fn next_seq(&self, _session: SessionId) -> u64 {
        self.last_seq.fetch_add(1, Relaxed) + 1
    }

    fn query_linearizable_async(&self, query: Query, done: super::QueryCompletion) {
        self.consensus.query_later(query, done);
    }

    fn execute(&self, request: &Request) -> Result<Outcome> {
        let (sender, receiver) = mpsc::sync_channel(1);
        self.submit(request, Box::new(move |result| drop(sender.send(result))));
        receive(&receiver).map_err(|error| self.core.stop_error().unwrap_or(error))?
    }

    fn tick(&self) -> Result<()> {
        self.core.stop_error().map_or_else(|| self.core.state.check(), Err)
    }

    fn close(&self) {
        self.consensus.close();
        if let Some(writer) = &self.core.writer {
            writer.finish(FLUSH_TIMEOUT);
        }
        let dir = lock(&self.dir).take();
        if dir.is_some() {
            // Waits for threads that still write to the directory.
            self.core.state.close();
        }
        // Releases the directory lock, so another process may now open it.
        drop(dir);
    }

    fn lock_local(&self, key: &Key) -> Result<LocalRead<Option<LockView>>> {
        self.tick()?;
        let (applied, value) =
            self.consensus.read_local(|ledger| (ledger.applied().index, ledger.lock(key)));
        Ok(LocalRead { value, applied, age: self.age() })
    }

    fn holder_local(&self, key: &Key) -> Result<LocalRead<Option<OldestHolder>>> {
        self.tick()?;
        let (applied, value) =
            self.consensus.read_local(|ledger| (ledger.applied().index, ledger.oldest_holder(key)));
        Ok(LocalRead { value, applied, age: self.age() })
    }

    fn query_local(&self, query: &Query) -> Result<LocalRead<QueryResult>> {
        let (value, applied) = self.consensus.query_local(query);
        Ok(LocalRead { value, applied, age: self.age() })
    }

    fn watch(&self, pattern: KeyPattern) -> Result<KeyWatch> {
        self.tick()?;
        let (watches, was_idle) = (self.core.delivery.watches(), !self.core.needs_commits());
        let watch = watches.open(pattern, |pattern| {
            let registry = self.consensus.watch_registry();
            WatchStart::join(|after| {
                let page = |ledger: &Ledger| ledger.watch_page(&lock(registry), pattern, after);
                Ok(self.consensus.read_local(page))
            })
        })?;
        if was_idle {
            self.consensus.expect_commits();
        }
        Ok(watch)
    }

    fn state_store(&self) -> Option<Arc<RedbState>> {
        Some(self.core.state.clone())
    }

    fn storage(&self) -> Option<StorageStatus> {
        let checkpoints = self.consensus.checkpoints().into_iter();
        Some(StorageStatus {
            sync_times: self.sync_times.clone(),
            is_full: self.consensus.is_disk_full(),
            is_marked: lock(&self.dir).as_ref().is_none_or(DataDir::is_marked),
            skipped_entries: self.consensus.skipped_entries(),
            ledger_level: self.consensus.ledger_level(),
            decision_digests: checkpoints.map(|at| (at.index, at.digest)).collect_tree(),
        })
    }

    fn finish_upgrade(&self) -> Result<()> {
        self.consensus.admin(net::AdminCommand::FinishUpgrade)
    }

    fn raise_limit(&self, limit: LedgerLimit, value: u64) -> Result<()> {
        self.consensus.admin(net::AdminCommand::RaiseLimit { limit, value })
    }

    fn as_cluster(&self) -> Option<ClusterEngine<'_>> {
        (self.kind == EngineKind::Member).then_some(ClusterEngine::Member(self))
    }
}
