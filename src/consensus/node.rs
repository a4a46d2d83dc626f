//! [`Consensus`]: a Raft member's lifecycle, writes, reads and status.
//!
//! Each member runs its tasks on one *consensus thread*.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak, mpsc};
use std::time::Duration;

use openraft::SnapshotPolicy;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::audit;
use super::change::DecisionCheckpoint;
use super::core::{MemberCore, RaftRole};
use super::errors::{fatal, no_quorum, unavailable};
use super::log::disk_space::DiskSpace;
use super::log::encoding::RaftPosition;
use super::log::{RaftLog, snapshot};
use super::members::change_tracker::ClusterChangeTracker;
use super::members::roster::NodeInstance;
use super::members::{addresses, discovery, health, limits, seeds};
use super::metrics::{self, RaftMetrics};
use super::options::ConsensusOptions;
use super::proposals::batch::{Authority, ClientName, Forwarding, OutcomeCallback, Submitter};
use super::proposals::early_releases::ReleaseOrigin;
use super::proposals::stamper::Stamper;
use super::runtime::{now, spawn, spawn_on};
use super::state_machine::{
    AppliedState, ConsensusObserver, LedgerStateMachine, Raft, StateMachineContext,
};
use super::steps::Steps;
use super::transport::calls::{MemberResponse, call_members};
use super::transport::peer_client::PeerClientFactory;
use super::transport::peer_transport::PeerTransport;
use super::transport::serve::{self, PeerServer};
use super::transport::wire::{MessageLane, PeerRequest, PeerResponse};
use super::types::StoredMembership;
use super::{election, members};
use crate::base::histogram::TimeHistogram;
use crate::base::interrupt::receive;
use crate::base::sync::lock;
use crate::base::text::variant_names;
use crate::base::thread::{self, JoinHandle};
use crate::base::timekeeping::{self, TimingCriticalGuard};
use crate::base::worker_pool::WorkerPool;
use crate::base::{Clock, Error, FeatureLevel, Result, Status as Code, process};
use crate::ledger::{CommandSource, Ledger, Query, QueryResult, Request, WatchRegistry};
use crate::net::{AdminCommand, Connection, MemberHealth, Party};
use crate::store::{ClockMarkFile, LogStore, StateStore};

const READ_RETRY_DELAY: Duration = Duration::from_millis(5);

/// Status of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// The member's node ID.
    pub name: String,
    /// The member's peer address.
    pub address: String,
    /// The address to which clients connect.
    pub client_address: String,
    /// True for a voter, false for a learner.
    pub voter: bool,
    /// Index after the last entry that the member has persisted. Known only on the leader.
    pub log_end: Option<u64>,
    /// Whether the member replicates the log. Known only on the leader.
    pub health: MemberHealth,
}

/// One member's view of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsensusStatus {
    /// Node ID of the leader, if known.
    pub leader: Option<String>,
    /// True if this member is the leader and a quorum has responded recently.
    pub is_leader: bool,
    /// True if `is_leader` is set, or this member has recently received a message from the leader.
    pub has_leader: bool,
    /// True if this member votes. `members` cannot tell: while a member catches up, the list may
    /// lack its name, or have the name for the member that it replaces.
    pub is_voter: bool,
    /// The current term.
    pub term: u64,
    /// Index after the last log entry.
    pub log_end: u64,
    /// Index after the last applied entry.
    pub applied_end: u64,
    /// Index after the last entry purged from the log.
    pub purged_end: u64,
    /// Numbers of queued and of in-flight operations.
    pub pending: (usize, usize),
    /// All members, including learners.
    pub members: Vec<MemberStatus>,
    /// Reasons why peers reject this member, by peer name.
    pub rejections: BTreeMap<String, String>,
    /// Number of peer messages that this member has rejected, by reason.
    pub rejected_messages: BTreeMap<&'static str, u64>,
    /// Each node's replication progress as recorded in the roster: the index after the last entry
    /// that the node has persisted.
    pub recorded_progress: BTreeMap<String, u64>,
    /// Number of leaders that this member has seen since startup.
    pub leader_changes: u64,
    /// Why this node has not bootstrapped or joined a cluster yet.
    pub waiting_reason: Option<String>,
    /// Why this member stopped; `None` while it is running.
    pub stop_reason: Option<Error>,
}

/// One member of a Raft cluster. Its methods may be called from any thread except the consensus
/// thread.
pub struct Consensus {
    core: Arc<MemberCore>,
    runtime: Handle,
    stop: Mutex<Option<oneshot::Sender<()>>>,
    thread: Mutex<Option<JoinHandle>>,
    turns: Arc<TimeHistogram>,
    /// Held during a local query, so that the consensus thread competes with one at most.
    local_reader: Mutex<()>,
}

impl std::fmt::Debug for Consensus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Consensus").field("name", &self.core.me.name).finish_non_exhaustive()
    }
}

/// A member's dependencies: storage, clock, transport and callbacks.
pub struct ConsensusParts {
    /// Raft log storage.
    pub log: Box<dyn LogStore>,
    /// Snapshot storage.
    pub state: Arc<dyn StateStore>,
    /// Clock for entry timestamps.
    pub clock: Arc<dyn Clock>,
    /// The clock readings that the previous process saved in the data directory, if any. A
    /// restarted sole voter uses them to measure its downtime.
    pub clock_marks: Option<ClockMarkFile>,
    /// Free-space monitor of the data directory.
    pub disk_space: DiskSpace,
    /// Transport for requests to other members.
    pub transport: Arc<dyn PeerTransport>,
    /// Receiver of the member's events.
    pub observer: Arc<dyn ConsensusObserver>,
    /// Server for incoming peer requests. It is bound to this member at startup.
    pub server: PeerServer,
}

/// A member whose tasks run in the runtime that started it.
pub(super) struct RunningMember {
    pub core: Arc<MemberCore>,
    log_thread: Option<JoinHandle>,
}

impl RunningMember {
    /// Starts a member. Must be called inside a current-thread runtime.
    pub async fn start(options: ConsensusOptions, parts: ConsensusParts) -> Result<RunningMember> {
        let (log, log_thread) = RaftLog::open(parts.log, parts.disk_space.clone(), options.inline)?;
        let workers = (!options.inline).then(|| WorkerPool::unbounded("tenure-snapshot"));
        let store = parts.state.clone();
        let applied = match snapshot::run_on_thread(&workers, move || {
            snapshot::load(store.as_ref())
        })
        .await?
        {
            Some((header, state)) => {
                AppliedState { state, membership: header.membership.try_into()?, applied_at: now() }
            }
            None => AppliedState {
                state: super::change::ReplicatedState::new(options.params),
                membership: StoredMembership::default(),
                applied_at: now(),
            },
        };
        let end = |last: Option<RaftPosition>| last.map_or(0, |last| last.index + 1);
        let (state_end, log_start) = (end(applied.state.applied), end(log.purged()));
        if state_end < log_start {
            return Err(Error::new(
                Code::DataLost,
                format!(
                    "cannot restore the state: the snapshot ends before entry {state_end}, \
                     but the log starts at entry {log_start}, as after a partial restore; \
                     in a cluster, remove the member and rejoin with an empty data directory"
                ),
            ));
        }
        let (last, committed) = log.ends();
        let last = end(last).max(state_end);
        let committed = end(committed).min(last);
        let instance = NodeInstance {
            disk_id: options.disk_id,
            open_count: options.open_count,
            instance_id: options.instance_id,
            log_end: last,
            committed_end: committed,
        };
        let stamper = Stamper::new(parts.clock, options.instance_id, parts.clock_marks);
        let shared = StateMachineContext::new(
            applied,
            parts.state,
            parts.observer,
            log.clone(),
            parts.disk_space,
            workers,
        );
        let core =
            Arc::new(MemberCore::new(options, instance, shared.clone(), parts.transport, stamper));
        core.me.member().check()?;
        let config = config(&core.options)?;
        let raft = Raft::new(
            core.raft_id,
            config,
            PeerClientFactory(core.clone()),
            log,
            LedgerStateMachine::new(shared),
        )
        .await;
        let raft =
            raft.map_err(|error| core.shared.version_error().unwrap_or_else(|| fatal(error)))?;
        drop(core.raft.set(raft));
        parts.server.bind(&core);
        drop(spawn(monitor(core.clone())));
        drop(spawn(super::proposals::proposer::run(core.clone())));
        drop(spawn(election::run(core.clone())));
        drop(spawn(super::election::fast_failover::run(core.clone())));
        drop(spawn(members::announce_instance(core.clone())));
        match core.options.bootstrap_expect {
            0 => drop(spawn(members::bootstrap(core.clone()))),
            _ => drop(spawn(discovery::bootstrap(core.clone()))),
        }
        drop(spawn(addresses::search(core.clone())));
        drop(spawn(health::probe_failing(core.clone())));
        drop(spawn(members::record_progress(core.clone())));
        drop(spawn(members::finish_membership_changes(core.clone())));
        let has_membership = core.raft()?.is_initialized().await.map_err(fatal)?;
        // A learner repeats its join request, because the leader that added it may have failed
        // before promoting it.
        if !has_membership || !core.is_voter(core.raft_id) {
            drop(spawn(seeds::join(core.clone())));
        }
        // Each snapshot is built from a copy of the state. Only `stop` ends the thread, so nothing
        // may fail after this.
        if let Some(workers) = &core.shared.workers {
            workers.keep_last_thread();
        }
        Ok(RunningMember { core, log_thread })
    }

    /// Stops the member, shuts down openraft and closes the log.
    pub async fn stop(self, reason: &Error) {
        self.core.stop(reason);
        if let Some(raft) = self.core.raft.get()
            && let Err(error) = raft.shutdown().await
        {
            tracing::warn!(%error, "cannot shut down consensus gracefully");
        }
        if let Err(error) = self.core.shared.log.close() {
            tracing::warn!(%error, "cannot close the log cleanly");
        }
        if let Some(workers) = &self.core.shared.workers {
            workers.retire();
        }
        if let Some(thread) = self.log_thread {
            drop(thread.join());
        }
    }
}

fn config(options: &ConsensusOptions) -> Result<Arc<openraft::Config>> {
    let ms = |d: Duration| d.as_millis() as u64;
    let lease = ms(election::leader_lease(options.timing));
    let config = openraft::Config {
        cluster_name: "tenure".to_owned(),
        // The `election` module drives heartbeats and elections. Only `election_timeout_max` has an
        // effect, as the leader lease; openraft requires `heartbeat_interval` <
        // `election_timeout_min` < `election_timeout_max`.
        enable_tick: false,
        enable_elect: false,
        heartbeat_interval: lease - 2,
        election_timeout_min: lease - 1,
        election_timeout_max: lease,
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: options.retained_entries,
        purge_batch_size: (options.retained_entries / 2).max(1),
        install_snapshot_timeout: 10_000,
        allow_log_reversion: Some(false),
        // A restarted leader would campaign without a pre-vote, and could depose its successor.
        enable_leader_restore: Some(false),
        backoff: Some("50ms".to_owned()),
        ..openraft::Config::default()
    };
    config.validate().map(Arc::new).map_err(|e| Error::invalid("timing", e))
}

/// Logs that this member differs from the leader, unless `logged` shows that it has done so.
fn log_divergence(core: &MemberCore, logged: &mut Option<u64>) {
    let diverged_at = core.shared.live().state.diverged_at;
    if std::mem::replace(logged, diverged_at) != diverged_at
        && let Some(index) = diverged_at
    {
        tracing::error!(
            index,
            "this member and the Raft leader have decided differently; restart nothing, and \
             follow the runbook of the alert member_diverged"
        );
    }
}

/// Reports cluster changes, tracks the members' addresses and health, and stops the member if
/// openraft exits. Triggers a snapshot when the log has grown enough or disk space is low.
async fn monitor(core: Arc<MemberCore>) {
    let Ok(raft) = core.raft() else { return };
    // Watch only openraft's server metrics (role, vote and membership). Its other metrics change
    // several times per entry.
    let mut metrics = raft.server_metrics();
    let mut stopped = core.stopped();
    let mut tracker = ClusterChangeTracker::default();
    let (mut compared_params, mut logged_divergence) = (None, None);
    loop {
        core.is_bootstrapped();
        let (changes, is_leader) = {
            let metrics = metrics.borrow_watched();
            let membership = &metrics.membership_config;
            let term = metrics.vote.leader_id().term;
            core.links.retain(|member| membership.get_node(&member).is_some());
            (tracker.changes(metrics.current_leader, term, membership), metrics.state.is_leader())
        };
        core.leader_changes.store(tracker.leader_count, std::sync::atomic::Ordering::Relaxed);
        changes.iter().for_each(|change| core.shared.observer.cluster_changed(change, is_leader));
        if stopped.borrow_and_update().is_some() {
            return;
        }
        addresses::maintain(&core);
        health::measure(&core);
        let log_growth =
            core.shared.bytes_since_snapshot.load(std::sync::atomic::Ordering::Relaxed);
        let frees_space = core.shared.disk_space.preallocation_failed()
            && log_growth >= core.shared.disk_space.early_snapshot_threshold();
        if (core.shared.is_snapshot_due(core.options.snapshot_threshold_bytes) || frees_space)
            && let Err(error) = raft.trigger().snapshot().await
        {
            core.stop(&fatal(error));
        }
        // Until its start is recorded, the member may be replaying what has since been corrected.
        if core.is_bootstrapped() && core.is_recorded(&core.me) {
            limits::warn_of_differences(&core, &mut compared_params);
            log_divergence(&core, &mut logged_divergence);
        }
        if core.has_caught_up() {
            core.shared.observer.maintain();
        }
        tokio::select! {
            biased;
            changed = metrics.changed() => if changed.is_err() {
                let reason = raft.metrics().borrow_watched().running_state.clone().err();
                let unknown = || Error::new(Code::Poisoned, "consensus stopped");
                core.stop(&reason.map_or_else(unknown, fatal));
            },
            _ = stopped.changed() => {}
            () = core.shared.monitor_wakeup.notified() => {}
        }
    }
}

impl Consensus {
    /// Starts a member on a dedicated consensus thread.
    ///
    /// `prepare` runs inside the member's runtime before any message is sent, and returns the
    /// member's options and dependencies. It can therefore bind a listener and put the bound
    /// address in the options.
    ///
    /// # Errors
    /// Any error from `prepare`, from opening the log or snapshot, or from starting the thread.
    pub fn open<F>(
        has_network: bool,
        prepare: impl FnOnce() -> F + Send + 'static,
    ) -> Result<Consensus>
    where
        F: Future<Output = Result<(ConsensusOptions, ConsensusParts)>>,
    {
        let (tx, rx) = mpsc::channel();
        let (stop, stopped) = oneshot::channel();
        let turns = Arc::<TimeHistogram>::default();
        let mut builder = tokio::runtime::Builder::new_current_thread();
        metrics::measure_turns(&mut builder, turns.clone());
        let thread = process::spawn("tenure-raft", move || {
            // Enable tokio's I/O driver only if it is needed. The driver opens file descriptors,
            // and a host that calls closefrom(3) would close them while they are in use.
            if has_network {
                builder.enable_io();
            }
            let runtime = match builder.enable_time().thread_name("tenure-block").build() {
                Ok(runtime) => runtime,
                Err(e) => return drop(tx.send(Err(Error::io("cannot start the runtime", &e)))),
            };
            runtime.block_on(async {
                let started = match prepare().await {
                    Ok((options, parts)) => RunningMember::start(options, parts).await,
                    Err(error) => Err(error),
                };
                match started {
                    Err(error) => drop(tx.send(Err(error))),
                    Ok(running) => {
                        drop(tx.send(Ok((running.core.clone(), Handle::current()))));
                        // Waits for `Consensus::close`, or until the sender is dropped.
                        let timekeeping = TimingCriticalGuard::enter();
                        drop(stopped.await);
                        drop(timekeeping);
                        let _suspension = running.core.commit_releases().await;
                        running.stop(&Code::Closed.into()).await;
                    }
                }
            });
            // Drops any remaining tasks without waiting for them.
            runtime.shutdown_background();
        })?;
        let (core, runtime) = rx
            .recv()
            .unwrap_or_else(|_| Err(Error::new(Code::Panic, "the consensus thread panicked")))?;
        Ok(Consensus {
            core,
            runtime,
            stop: Mutex::new(Some(stop)),
            thread: Mutex::new(Some(thread)),
            turns,
            local_reader: Mutex::default(),
        })
    }

    /// Wraps a member that runs in the current runtime and stops with it.
    #[cfg(test)]
    pub(super) fn from_running(core: Arc<MemberCore>) -> Consensus {
        Consensus {
            core,
            runtime: Handle::current(),
            stop: Mutex::default(),
            thread: Mutex::default(),
            turns: Arc::default(),
            local_reader: Mutex::default(),
        }
    }

    /// Submits an operation. `done` is called exactly once with the result, no later than the
    /// request timeout.
    ///
    /// An acquisition that has to wait completes when it enters the lock's wait queue. The result
    /// of the wait is delivered as an event.
    pub fn submit(&self, request: Request, done: OutcomeCallback) {
        self.core.submit(request, done);
    }

    /// Like [`Consensus::submit`], but a release that frees its lock may be acknowledged once the
    /// leader has queued it. On the leader, `done` then runs on the calling thread. The release is
    /// ordered before all later operations except session renewals.
    ///
    /// The release is lost if the leader fails before a quorum has persisted it. The caller must
    /// therefore check later that the lock was freed, and otherwise release it again.
    pub fn submit_early(&self, request: Request, done: OutcomeCallback) {
        let from = self.core.submitter(Forwarding::EarlyRelease);
        self.core.submit_early(&from, ReleaseOrigin::Local, request, done);
    }

    /// Performs a linearizable query, which observes every operation that any member acknowledged
    /// before this call. Blocks.
    ///
    /// # Errors
    /// [`Code::Unavailable`] without a quorum, or the error that stopped the member.
    pub fn query(&self, query: Query) -> Result<QueryResult> {
        let (result, pause_end) = self.run(query_in_turn(self.core.clone(), query))?;
        pause_until(pause_end);
        Ok(result)
    }

    /// Like [`Consensus::query`], but passes the result to `done`, on the consensus thread.
    pub fn query_later(
        &self,
        query: Query,
        done: impl FnOnce(Result<QueryResult>) + Send + 'static,
    ) {
        let core = self.core.clone();
        drop(spawn_on(&self.runtime, async move {
            let result = query_in_turn(core, query).await;
            done(result.map(|(result, _)| result));
        }));
    }

    /// Queries the locally applied ledger, which may be stale. Also returns the index of the last
    /// entry that the result reflects.
    pub fn query_local(&self, query: &Query) -> (QueryResult, u64) {
        let reader = lock(&self.local_reader);
        let (result, applied, pause_end) = execute_query(&self.core, query);
        drop(reader);
        pause_until(pause_end);
        (result, applied)
    }

    /// Returns the parts of a snapshot that contains every operation acknowledged before this call.
    /// Blocks.
    ///
    /// # Errors
    /// See [`Consensus::query`]. Also any storage error.
    pub fn export_snapshot(&self) -> Result<Vec<Vec<u8>>> {
        self.run(audit::export_snapshot(self.core.clone(), self.own_source()))
    }

    /// Returns the feature level of the local ledger, or `None` until the bootstrap has chosen it.
    pub fn ledger_level(&self) -> Option<FeatureLevel> {
        let state = &self.core.shared.live().state;
        (state.roster.incarnation() != 0).then(|| state.ledger.level())
    }

    /// Reads the locally applied ledger, which may be stale. `body` must be brief, because entries
    /// are not applied meanwhile.
    pub fn read_local<T>(&self, body: impl FnOnce(&Ledger) -> T) -> T {
        body(&self.core.shared.live().state.ledger)
    }

    /// Returns the registry of the watches on the local ledger. It may be locked within
    /// [`Consensus::read_local`], but not around it.
    pub fn watch_registry(&self) -> &Arc<Mutex<WatchRegistry>> {
        &self.core.shared.watches
    }

    /// Returns the time since this member last applied an entry. This is an estimate of how stale
    /// the local state is, not an upper bound: the leader may already have committed later entries
    /// when this member applied that entry.
    pub fn applied_age(&self) -> Duration {
        let at = self.core.shared.live().applied_at;
        now().saturating_duration_since(at)
    }

    /// Executes an admin command on the leader. Blocks until it completes.
    ///
    /// # Errors
    /// [`Code::InvalidArgument`] for an unknown member, [`Code::Misuse`] for removing the last
    /// voter, [`Code::Unsafe`] for a removal that endangers the quorum, [`Code::Limit`] for too
    /// many join tokens or removed data directories, and [`Code::Unavailable`] if no leader
    /// completes the command in time.
    pub fn admin(&self, command: AdminCommand) -> Result<()> {
        self.run(audit::admin(self.core.clone(), command, self.own_source()))
    }

    /// Finds out whether so many voters have exited that the others are no quorum. `done` must not
    /// block.
    pub(crate) fn has_quorum_exited(&self, done: impl FnOnce(bool) + Send + 'static) {
        let core = self.core.clone();
        drop(spawn_on(&self.runtime, async move {
            done(super::election::fast_failover::has_quorum_exited(&core).await.unwrap_or(false));
        }));
    }

    /// Returns the source under which the history records this process's commands.
    pub fn own_source(&self) -> CommandSource {
        CommandSource::local(&self.core.me.name)
    }

    /// Sends `payload` to [`ConsensusObserver::handle_call`] on the peer named `only`, or on all
    /// peers concurrently. Blocks for at most `timeout`.
    ///
    /// # Errors
    /// The error that stopped the member.
    pub fn call(
        &self,
        only: Option<&str>,
        payload: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<MemberResponse>> {
        self.run(call_members(self.core.clone(), only.map(str::to_owned), payload, timeout))
    }

    /// Asks the leader to send each new commit index to this member immediately. The leader defers
    /// these updates for an idle follower. Without this call, the leader would learn only from the
    /// next heartbeat response that this member is no longer idle. Does not block.
    pub fn expect_commits(&self) {
        drop(spawn_on(&self.runtime, expect_commits(self.core.clone())));
    }

    /// Returns a handle for tasks inside the member's runtime.
    pub fn handle(&self) -> ConsensusHandle {
        ConsensusHandle(Arc::downgrade(&self.core))
    }

    /// Returns the number of undecodable log entries skipped since startup.
    pub fn skipped_entries(&self) -> u64 {
        self.core.shared.skipped_entries.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Returns this member's latest checkpoints, oldest first.
    pub fn checkpoints(&self) -> Vec<DecisionCheckpoint> {
        self.core.shared.live().state.checkpoints.iter().copied().collect()
    }

    /// Returns whether free disk space is too low for new sessions and locks.
    pub fn is_disk_full(&self) -> bool {
        self.core.shared.disk_space.is_full()
    }

    /// Returns the member's status.
    pub fn status(&self) -> ConsensusStatus {
        status(&self.core)
    }

    /// Returns the member's statistics.
    pub fn metrics(&self) -> RaftMetrics {
        metrics::collect(&self.core, &self.turns)
    }

    fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let (tx, rx) = mpsc::sync_channel(1);
        drop(spawn_on(&self.runtime, async move { drop(tx.send(work.await)) }));
        // If the runtime shuts down, it drops the task and its sender, which ends this wait.
        receive(&rx)?
    }

    /// Returns the member's single-threaded runtime, which shuts down when the member closes. Tasks
    /// on it must not block.
    pub fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Returns the member's network endpoint, if its transport has one.
    pub fn endpoint(&self) -> Option<crate::net::Net> {
        self.core.transport.endpoint()
    }

    /// Shuts the member down. Pending operations fail with [`Code::Closed`].
    pub fn close(&self) {
        let stop = lock(&self.stop).take();
        if let Some(stop) = stop {
            // Sending fails only if the thread has already exited.
            let _ = stop.send(());
        }
        let thread = lock(&self.thread).take();
        if let Some(thread) = thread {
            drop(thread.join());
        }
    }
}

/// Weak handle to a member, for tasks inside the member's runtime. It does not keep the member
/// open. Clones refer to the same member.
#[derive(Clone)]
pub struct ConsensusHandle(Weak<MemberCore>);

impl ConsensusHandle {
    pub(super) fn core(&self) -> Result<Arc<MemberCore>> {
        self.0.upgrade().ok_or_else(|| Code::Closed.into())
    }

    /// Checks that the member is still running.
    ///
    /// # Errors
    /// The error that stopped the member.
    pub fn check_running(&self) -> Result<()> {
        self.core()?.check_running()
    }

    /// Returns the member's latest checkpoint.
    #[cfg(test)]
    pub(crate) fn last_checkpoint(&self) -> Option<DecisionCheckpoint> {
        self.core().ok()?.shared.live().state.checkpoints.back().copied()
    }

    /// Stops the member as if it had failed.
    #[cfg(test)]
    pub(crate) fn stop(&self, reason: &Error) {
        if let Ok(core) = self.core() {
            core.stop(reason);
        }
    }

    /// Like [`Consensus::submit_early`], but for a client. Times out after `limit` if that is
    /// shorter than the request timeout. The caller must have authorized the request by the local
    /// ledger, without waiting since.
    pub fn submit_early(
        &self,
        client: ClientName,
        reservation: Option<super::QuotaReservation>,
        request: Request,
        limit: Duration,
        done: OutcomeCallback,
    ) {
        match self.core() {
            Ok(core) => {
                let timeout = limit.min(core.options.timeout);
                let from = Submitter {
                    client,
                    authority: Authority::Client { checked_in: core.established_term() },
                    timeout,
                    forwarding: Forwarding::EarlyRelease,
                    reservation,
                };
                core.submit_early(&from, ReleaseOrigin::Connection, request, done)
            }
            Err(error) => done(Err(error)),
        }
    }

    /// Waits until this member has applied everything that any member acknowledged before this
    /// call. A local read is then linearizable.
    ///
    /// # Errors
    /// See [`Consensus::query`].
    pub async fn linearize(&self) -> Result<()> {
        linearize(&self.core()?).await
    }

    /// Returns whether this member has applied everything that was committed before it started.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.core().is_ok_and(|core| core.has_caught_up())
    }

    /// Returns whether this member is the leader, but has yet to apply an entry of its term.
    pub(crate) fn is_new_leader(&self) -> bool {
        self.core().is_ok_and(
            |core| matches!(core.role(), RaftRole::Leader { term } if !core.has_applied_term(term)),
        )
    }

    /// Returns the names of the other members that are connected and have an `acl_file`. Visits all
    /// connections.
    pub(crate) fn members_with_acl_file(&self) -> Vec<String> {
        let Ok(core) = self.core() else { return Vec::new() };
        let connections = core.transport.endpoint().map(|net| net.connections());
        let name_of = |connection: &Connection| {
            let hello = &connection.remote().hello;
            let Party::Node(name) = &hello.party else { return None };
            (hello.has_acl_file.0 && connection.is_open() && core.is_member(name, hello.disk_id))
                .then(|| name.clone())
        };
        connections.iter().flatten().filter_map(name_of).collect()
    }

    /// Returns the member's record of its steps.
    pub(crate) fn steps(&self) -> Result<Arc<Steps>> {
        Ok(self.core()?.shared.steps.clone())
    }

    /// Async version of [`Consensus::export_snapshot`].
    ///
    /// # Errors
    /// See [`Consensus::export_snapshot`].
    pub async fn export_snapshot(&self, source: CommandSource) -> Result<Vec<Vec<u8>>> {
        audit::export_snapshot(self.core()?, source).await
    }

    /// See [`Consensus::read_local`].
    ///
    /// # Errors
    /// [`Code::Closed`].
    pub fn read_local<T>(&self, body: impl FnOnce(&Ledger) -> T) -> Result<T> {
        Ok(body(&self.core()?.shared.live().state.ledger))
    }

    /// See [`Consensus::watch_registry`].
    ///
    /// # Errors
    /// [`Code::Closed`].
    pub fn watch_registry(&self) -> Result<Arc<Mutex<WatchRegistry>>> {
        Ok(self.core()?.shared.watches.clone())
    }

    /// See [`Consensus::applied_age`].
    ///
    /// # Errors
    /// [`Code::Closed`].
    pub fn applied_age(&self) -> Result<Duration> {
        let at = self.core()?.shared.live().applied_at;
        Ok(now().saturating_duration_since(at))
    }

    /// See [`Consensus::own_source`].
    ///
    /// # Errors
    /// [`Code::Closed`].
    pub fn own_source(&self) -> Result<CommandSource> {
        Ok(CommandSource::local(&self.core()?.me.name))
    }

    /// Async version of [`Consensus::admin`].
    ///
    /// # Errors
    /// See [`Consensus::admin`].
    pub async fn admin(&self, command: AdminCommand, source: CommandSource) -> Result<()> {
        audit::admin(self.core()?, command, source).await
    }

    /// Returns the member's status.
    ///
    /// # Errors
    /// [`Code::Closed`].
    pub fn status(&self) -> Result<ConsensusStatus> {
        Ok(status(&*self.core()?))
    }

    /// Returns whether this member is the leader.
    pub fn is_leader(&self) -> bool {
        self.core().is_ok_and(|core| matches!(core.role(), RaftRole::Leader { .. }))
    }

    /// Returns the leader's client address. Returns `None` if this member is the leader or no
    /// leader is known.
    pub fn leader(&self) -> Option<String> {
        let core = self.core().ok()?;
        match core.role() {
            RaftRole::Follower { leader } => {
                core.member(leader).map(|m| m.address_for_clients().to_owned())
            }
            RaftRole::Leader { .. } | RaftRole::Leaderless => None,
        }
    }
}

impl Drop for Consensus {
    fn drop(&mut self) {
        self.close();
    }
}

/// Executes a query of this process. Returns its result, the index of the last applied entry, and
/// the time until which the caller should pause.
fn execute_query(core: &MemberCore, query: &Query) -> (QueryResult, u64, Option<Instant>) {
    let live = core.shared.live();
    let start = now();
    let (result, applied) = (live.state.ledger.query(query), live.state.ledger.applied().index);
    drop(live);
    let describe = || format!("query {} of {}", variant_names(query), core.me.name);
    (result, applied, core.shared.steps.record_query(start.elapsed(), describe))
}

async fn query_in_turn(
    core: Arc<MemberCore>,
    query: Query,
) -> Result<(QueryResult, Option<Instant>)> {
    linearize(&core).await?;
    core.shared.steps.query_turn().await;
    let (result, _, pause_end) = execute_query(&core, &query);
    Ok((result, pause_end))
}

/// Keeps a thread that reads one page after another, as for a scrape, from occupying the ledger.
fn pause_until(end: Option<Instant>) {
    if let Some(end) = end
        && !timekeeping::is_timing_critical()
    {
        thread::sleep(end.saturating_duration_since(now()));
    }
}

/// On a follower: sends a read-index request only for its side effect. The leader then sends this
/// follower commit index updates immediately instead of deferring them; see
/// [`super::proposals::commit_demand`].
pub(super) async fn expect_commits(core: Arc<MemberCore>) {
    if let RaftRole::Follower { .. } = core.role()
        && let Err(error) = linearize(&core).await
    {
        tracing::debug!(%error, "cannot request commit updates from the leader");
    }
}

/// Read barrier: waits until this member has applied everything acknowledged before the call.
pub(super) async fn linearize(core: &Arc<MemberCore>) -> Result<()> {
    let deadline = now() + core.options.timeout;
    core.commit_demand.record_use();
    let mut last_error = None;
    loop {
        let raft = core.raft()?;
        let term = raft.metrics().borrow_watched().current_term;
        let attempt = read_index(core);
        let index_result = match last_error.take() {
            None => attempt.await,
            // Without the deadline, each retry could take a full request timeout.
            Some(error) => tokio::time::timeout_at(deadline, attempt).await.unwrap_or(Err(error)),
        };
        let remaining = deadline.saturating_duration_since(now());
        match index_result {
            Ok(index) => {
                let is_applied =
                    || core.shared.live().state.applied.is_some_and(|a| a.index >= index);
                if is_applied() {
                    return Ok(());
                }
                // Stop waiting and retry if the term changes. The read index may cover uncommitted
                // entries that the next leader lacks, so the log may never grow to that index.
                raft.wait(Some(remaining))
                    .metrics(|now| now.current_term != term || is_applied(), "read")
                    .await
                    .map_err(|_| unavailable("this member is behind, or reaches no quorum"))?;
                if is_applied() {
                    return Ok(());
                }
                last_error = Some(unavailable("the leader has changed"));
            }
            Err(error) if remaining.is_zero() => return Err(no_quorum(error)),
            Err(error) => {
                last_error = Some(error);
                tokio::time::sleep(READ_RETRY_DELAY.min(remaining)).await;
            }
        }
    }
}

/// Obtains a read index from the leader.
async fn read_index(core: &Arc<MemberCore>) -> Result<u64> {
    let leader = match core.role() {
        RaftRole::Leader { .. } => return serve::read_index(core).await,
        RaftRole::Follower { leader } => core.member(leader),
        RaftRole::Leaderless => return Err(unavailable("there is no leader")),
    };
    let leader = leader.ok_or_else(|| unavailable("the leader is unknown"))?;
    let timeout = core.options.timeout;
    let _permit = core.read_index_requests.acquire().await;
    match core
        .send_request(&leader, MessageLane::Client, &PeerRequest::ReadIndex, &[], timeout)
        .await?
    {
        PeerResponse::ReadIndex(index) => Ok(index),
        _ => Err(unavailable("the leader has changed")),
    }
}

pub(super) fn status(core: &MemberCore) -> ConsensusStatus {
    let pending = core.queue.counts();
    let stop_reason = core.stopped().borrow().clone();
    let live = core.shared.live();
    let (applied_end, recorded_progress) =
        (live.state.applied.map_or(0, |p| p.index + 1), live.state.roster.progress());
    drop(live);
    let mut status = ConsensusStatus {
        applied_end,
        pending,
        rejections: core.rejection_messages(),
        rejected_messages: core.admission.rejected_messages(),
        recorded_progress,
        leader_changes: core.leader_changes.load(std::sync::atomic::Ordering::Relaxed),
        waiting_reason: core
            .waiting
            .get()
            .filter(|_| stop_reason.is_none() && !core.has_membership()),
        stop_reason,
        ..ConsensusStatus::default()
    };
    let (is_leader, health) = (core.is_leader_with_quorum(), health::measure(core));
    let Some(raft) = core.raft.get() else { return status };
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let membership = metrics.membership_config.membership();
    let voters: Vec<u64> = membership.voter_ids().collect();
    status.is_leader = is_leader;
    status.is_voter = voters.contains(&core.raft_id);
    let has_recent_message =
        core.suspects_leader_at().is_some_and(|at| at + core.options.timing.heartbeat > now());
    status.has_leader = status.is_leader || (!metrics.state.is_leader() && has_recent_message);
    // On a partitioned member, openraft still reports the last known leader. Omit that leader.
    let leader = metrics.current_leader.filter(|_| status.has_leader);
    status.leader = leader.and_then(|n| membership.get_node(&n)).map(|m| m.name.clone());
    status.term = metrics.current_term;
    status.log_end = metrics.last_log_index.map_or(0, |i| i + 1);
    status.purged_end = metrics.purged.map_or(0, |p| p.index + 1);
    let matched = metrics.replication.as_ref();
    status.members = membership
        .nodes()
        .map(|(raft_id, recorded)| (raft_id, core.at_current_address(recorded)))
        .map(|(raft_id, m)| MemberStatus {
            client_address: m.address_for_clients().to_owned(),
            name: m.name,
            address: m.address,
            health: health.get(raft_id).copied().unwrap_or_default(),
            voter: voters.contains(raft_id),
            log_end: matched.and_then(|r| r.get(raft_id).copied().flatten()).map(|p| p.index + 1),
        })
        .collect();
    status
}
