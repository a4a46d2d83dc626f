//! [`MemberCore`]: the state shared by all tasks of a member.
//!
//! A node *instance* is one start of a node; see [`super::members::roster`]. The *bootstrap
//! command* is the log entry that initializes a new cluster; see [`super::members`]. A member's
//! *Raft ID* is derived from its disk ID. The *observer* is the set of callbacks through which the
//! member reports events to the rest of the node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::ClientWriteResult;
use openraft::{ChangeMembers, ServerState};
use tokio::sync::{Notify, OwnedMutexGuard, Semaphore};
use tokio::time::Instant;

use super::change::RaftProposal;
use super::election::ElectionState;
use super::errors::{fatal, unavailable};
use super::log::snapshot::IncomingSnapshot;
use super::members::addresses::AddressBook;
use super::members::clocks::MemberClocks;
use super::members::discovery::Candidates;
use super::members::health::HealthTracker;
use super::members::roster::{NodeInstance, RosterChange};
use super::members::seeds::WaitingReason;
use super::options::ConsensusOptions;
use super::proposals::batch::{Authority, ClientName, Forwarding, OutcomeCallback, Submitter};
use super::proposals::commit_demand::CommitDemand;
use super::proposals::early_releases::{EarlyReleases, ReleaseOrigin, Suspension};
use super::proposals::queue::ProposalQueue;
use super::proposals::stamper::Stamper;
use super::runtime::now;
use super::state_machine::{Raft, StateMachineContext};
use super::transport::links::Links;
use super::transport::peer_transport::PeerTransport;
use super::transport::wire::{SenderIdentity, raft_id_of};
use super::types::{MemberIdentity, ProposalResponder, TypeConfig};
use crate::base::rejections::Rejections;
use crate::base::sync::lock;
use crate::base::{CollectTree, Error, Result, Status, watch};
use crate::ledger::{Op, Outcome, Request};

/// Read-index requests may fill half of the connection to the leader, which also carries renewals.
const READ_INDEX_REQUESTS: usize = 2_048;

/// This node's view of its own role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RaftRole {
    Leader {
        term: u64,
    },
    Follower {
        leader: u64,
    },
    /// No leader is known.
    Leaderless,
}

/// Verification state of a node that is not in the local membership.
#[derive(Clone, Copy)]
pub(crate) enum VouchState {
    /// A membership query is in progress.
    Pending,
    /// A member confirmed the node's membership at this time.
    Vouched(Instant),
}

/// Verification state of unknown nodes, and counters of rejected messages.
#[derive(Default)]
pub(crate) struct AdmissionState {
    unknown_nodes: Mutex<BTreeMap<(String, u128), VouchState>>,
    pub not_member: AtomicU64,
    pub term: AtomicU64,
    pub credentials: Rejections<&'static str>,
}

impl AdmissionState {
    pub fn unknown_nodes(&self) -> MutexGuard<'_, BTreeMap<(String, u128), VouchState>> {
        // Mutex poisoning is harmless: no update under this lock can leave the map inconsistent.
        lock(&self.unknown_nodes)
    }

    /// Returns the number of rejected peer messages, by reason.
    pub fn rejected_messages(&self) -> BTreeMap<&'static str, u64> {
        let counts = [("not_member", &self.not_member), ("term", &self.term)];
        counts
            .into_iter()
            .map(|(reason, n)| (reason, n.load(Relaxed)))
            .filter(|(_, n)| *n > 0)
            .chain(self.credentials.counts())
            .collect_tree()
    }
}

pub(crate) struct MemberCore {
    pub options: ConsensusOptions,
    pub me: SenderIdentity,
    pub raft_id: u64,
    pub shared: StateMachineContext,
    pub queue: ProposalQueue,
    /// The name under which this process's own operations take their turns. It is empty, so that
    /// they share no backlog, and hence no forwarded batch, with a client.
    own_name: ClientName,
    pub early_releases: Arc<EarlyReleases>,
    pub commit_demand: CommitDemand,
    /// On a follower: limits the read-index requests in flight.
    pub read_index_requests: Semaphore,
    pub transport: Arc<dyn PeerTransport>,
    pub clocks: MemberClocks,
    pub stamper: Mutex<Stamper>,
    pub raft: OnceLock<Raft>,
    pub election: Mutex<ElectionState>,
    pub links: Links,
    pub addresses: AddressBook,
    pub health: HealthTracker,
    pub candidates: Candidates,
    pub waiting: WaitingReason,
    /// See [`MemberCore::lock_membership`].
    membership_lock: Arc<tokio::sync::Mutex<()>>,
    /// Notified when a peer connection closes.
    pub connection_lost: Notify,
    /// On the leader: when the next heartbeat is due.
    heartbeat_due: Mutex<Option<Instant>>,
    /// The followers' replication progress in one term. Holds the term, and a map from each
    /// member's Raft ID to the index after the last entry that the member acknowledged to this
    /// leader.
    acknowledged: Mutex<(u64, BTreeMap<u64, u64>)>,
    /// Raft ID and instance ID of each admitted node instance. To detect a lost log, the leader
    /// compares the entries that a node has acknowledged with the log end that the node reported at
    /// startup. The leader must compare them only once per instance. Entries that the node
    /// acknowledges later lie beyond that log end, and would wrongly appear to be lost.
    admitted: Mutex<BTreeSet<(u64, u64)>>,
    /// Errors with which peers currently reject this node, by peer name.
    rejections: Mutex<BTreeMap<String, Error>>,
    /// Set once the bootstrap command is known to be applied.
    bootstrapped: AtomicBool,
    /// Set while the bootstrap command is being proposed.
    pub proposing_bootstrap: AtomicBool,
    /// Name and instance ID of each node instance whose roster change is being proposed.
    pub pending_instances: Mutex<BTreeSet<(String, u64)>>,
    /// Why this member stopped; `None` while it is running.
    stopped: watch::Sender<Option<Error>>,
    pub incoming_snapshot: tokio::sync::Mutex<Option<IncomingSnapshot>>,
    /// Admission state for nodes outside the local membership.
    pub admission: AdmissionState,
    /// Counter that makes snapshot transfer IDs unique.
    pub next_transfer_id: AtomicU64,
    /// Number of leaders that this member has seen since it started.
    pub leader_changes: AtomicU64,
}

impl MemberCore {
    pub fn new(
        options: ConsensusOptions,
        instance: NodeInstance,
        shared: StateMachineContext,
        transport: Arc<dyn PeerTransport>,
        stamper: Stamper,
    ) -> MemberCore {
        let me = SenderIdentity {
            name: options.name.clone(),
            address: options.address.clone(),
            client_address: options.client_address.clone(),
            instance,
        };
        MemberCore {
            raft_id: raft_id_of(options.disk_id),
            queue: ProposalQueue::new(options.bounds),
            own_name: "".into(),
            early_releases: Arc::default(),
            commit_demand: CommitDemand::default(),
            read_index_requests: Semaphore::new(READ_INDEX_REQUESTS),
            me,
            shared,
            transport,
            clocks: MemberClocks::new(stamper.clock()),
            stamper: Mutex::new(stamper),
            raft: OnceLock::new(),
            election: Mutex::default(),
            links: Links::default(),
            addresses: AddressBook::default(),
            health: HealthTracker::default(),
            candidates: Candidates::default(),
            waiting: WaitingReason::default(),
            membership_lock: Arc::default(),
            connection_lost: Notify::new(),
            heartbeat_due: Mutex::default(),
            acknowledged: Mutex::default(),
            // Admit this instance up front. Otherwise the entries that it appends from now on would
            // appear to be lost, because they lie beyond its log end at startup.
            admitted: Mutex::new(BTreeSet::from([(
                raft_id_of(options.disk_id),
                instance.instance_id,
            )])),
            rejections: Mutex::default(),
            bootstrapped: AtomicBool::new(false),
            proposing_bootstrap: AtomicBool::new(false),
            pending_instances: Mutex::default(),
            stopped: watch::Sender::new(None),
            incoming_snapshot: tokio::sync::Mutex::default(),
            admission: AdmissionState::default(),
            next_transfer_id: AtomicU64::new(1),
            leader_changes: AtomicU64::new(0),
            options,
        }
    }

    /// Fails with the stop reason if this member has stopped.
    pub fn check_running(&self) -> Result<()> {
        self.stopped.borrow().as_ref().map_or(Ok(()), |reason| Err(reason.clone()))
    }

    pub fn raft(&self) -> Result<&Raft> {
        self.check_running()?;
        self.raft.get().ok_or_else(|| Error::new(Status::Unavailable, "the node is starting"))
    }

    pub fn role(&self) -> RaftRole {
        let Ok(raft) = self.raft() else { return RaftRole::Leaderless };
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        match (metrics.state, metrics.current_leader) {
            (ServerState::Leader, Some(leader)) if leader == self.raft_id => {
                RaftRole::Leader { term: metrics.vote.leader_id.term }
            }
            (_, Some(leader)) if leader != self.raft_id => RaftRole::Follower { leader },
            _ => RaftRole::Leaderless,
        }
    }

    /// Returns whether the last applied entry is of `term`.
    pub fn has_applied_term(&self, term: u64) -> bool {
        self.shared.live().state.applied.is_some_and(|applied| applied.term == term)
    }

    /// Returns the term, if this node is its leader and has applied all entries of earlier terms.
    pub fn established_term(&self) -> Option<u64> {
        let RaftRole::Leader { term } = self.role() else { return None };
        self.has_applied_term(term).then_some(term)
    }

    /// Returns whether this member has applied everything that was committed before it started.
    pub fn has_caught_up(&self) -> bool {
        self.is_bootstrapped() && (self.is_recorded(&self.me) || self.established_term().is_some())
    }

    /// Returns whether this node is the leader and a quorum has responded recently.
    ///
    /// An openraft leader does not step down when it loses its quorum. It accepts no more
    /// proposals, and may already have been replaced.
    pub fn is_leader_with_quorum(&self) -> bool {
        let timing = self.options.timing;
        let limit = timing.election_max + timing.heartbeat + self.links.longest_round_trip() * 2;
        self.quorum_silence().is_some_and(|silence| silence < limit)
    }

    /// Returns the age of the last request that a quorum acknowledged. Returns `None` if there is
    /// no such request or this node is not the leader.
    pub fn quorum_silence(&self) -> Option<Duration> {
        let metrics = self.raft().ok()?.metrics();
        let metrics = metrics.borrow_watched();
        if !metrics.state.is_leader() {
            return None;
        }
        if metrics.membership_config.membership().voter_ids().eq([self.raft_id]) {
            return Some(Duration::ZERO);
        }
        metrics.last_quorum_acked.map(|at| at.elapsed())
    }

    /// Describes this process as the sender of an operation.
    pub fn submitter(&self, forwarding: Forwarding) -> Submitter {
        Submitter {
            client: self.own_name.clone(),
            authority: Authority::Member,
            timeout: self.options.timeout,
            forwarding,
            reservation: None,
        }
    }

    /// Submits an operation of this process.
    pub fn submit(&self, request: Request, done: OutcomeCallback) {
        self.queue.submit(&self.submitter(Forwarding::Plain), request, done);
    }

    /// Submits an operation, allowing early acknowledgement; see
    /// [`super::proposals::early_releases`].
    ///
    /// On the leader, a release that frees its lock is acknowledged as soon as no later operation
    /// can overtake it. The caller must retry the release if it is lost.
    pub fn submit_early(
        &self,
        from: &Submitter,
        origin: ReleaseOrigin,
        request: Request,
        done: OutcomeCallback,
    ) {
        if self.order_release(from, origin, &request) {
            done(Ok(Outcome::Released));
        } else {
            self.queue.submit(from, request, done);
        }
    }

    /// Queues a release that qualifies for early acknowledgement. Returns false for any other
    /// request.
    fn order_release(&self, from: &Submitter, origin: ReleaseOrigin, request: &Request) -> bool {
        let Op::Release { key, token } = &request.op else { return false };
        if !self.is_leader_with_quorum() {
            return false;
        }
        // Register before reading the ledger. A release is unregistered only after it is applied,
        // so a second release of the same grant either fails to register or fails the ledger check
        // below.
        let Some(release) = self.early_releases.register(*token) else { return false };
        let live = self.shared.live();
        let ledger = &live.state.ledger;
        // A request that repeats one of its session's sequence numbers is a duplicate and is not
        // applied, so it frees nothing.
        if !ledger.owns_grant(key, request.session, *token)
            || ledger.has_seen_seq(request.session, request.seq)
        {
            return false;
        }
        let from = Submitter { forwarding: Forwarding::Plain, ..from.clone() };
        let done = Box::new(move |_| drop(release));
        // The entries of an earlier leader may have waiters that the queue does not know.
        let is_own = |at| self.role() == RaftRole::Leader { term: at };
        let may_hold = origin == ReleaseOrigin::Connection
            && !ledger.has_waiters(key)
            && !lock(&self.shared.watches).matches(key)
            && live.state.applied.is_some_and(|applied| is_own(applied.term));
        self.queue.submit_ordered(&from, request, &|request| ledger.cost(request), may_hold, done)
    }

    /// Lets the releases that have been acknowledged so far commit, before this member gives up its
    /// leadership. Waits for at most one election timeout, because their sessions repeat them.
    /// Keep the result until the leadership has ended.
    pub async fn commit_releases(&self) -> Suspension {
        let suspension = self.early_releases.suspend();
        let releases = self.early_releases.pending();
        self.queue.end_hold();
        let applied = self.early_releases.wait_for(&releases);
        _ = tokio::time::timeout(self.options.timing.election_max, applied).await;
        suspension
    }

    /// On the leader: records that a heartbeat was sent, and returns when the next one is due.
    pub fn record_heartbeat(&self) -> Instant {
        *lock(&self.heartbeat_due).insert(now() + self.options.timing.heartbeat)
    }

    /// On the leader: returns when the next heartbeat is due.
    pub fn next_heartbeat(&self) -> Instant {
        lock(&self.heartbeat_due).unwrap_or_else(now)
    }

    /// Returns whether the bootstrap command is applied locally. No operation is proposed before
    /// then. The first call that returns true notifies the transport and the observer.
    pub fn is_bootstrapped(&self) -> bool {
        if !self.bootstrapped.load(Relaxed) {
            let (incarnation, retired) = {
                let live = self.shared.live();
                let roster = &live.state.roster;
                if roster.incarnation() == 0 {
                    return false;
                }
                (roster.incarnation(), roster.retired().clone())
            };
            self.bootstrapped.store(true, Relaxed);
            self.transport.bootstrapped(incarnation, &retired);
            self.shared.observer.bootstrapped(incarnation);
        }
        true
    }

    /// On a follower: returns whether a local caller is waiting for commits.
    pub fn needs_commits(&self) -> bool {
        self.commit_demand.is_in_use() || self.shared.observer.needs_commits()
    }

    /// Looks up a member by Raft ID, and returns it with its current addresses.
    pub fn member(&self, raft_id: u64) -> Option<MemberIdentity> {
        let metrics = self.raft().ok()?.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.get_node(&raft_id).map(|member| self.at_current_address(member))
    }

    /// Returns whether a node with this name and disk ID is a member.
    pub fn is_member(&self, name: &str, disk_id: u128) -> bool {
        self.member(raft_id_of(disk_id)).is_some_and(|member| member.name == name)
    }

    /// Returns the members of [`MemberCore::recorded_members`] with their current addresses.
    pub fn members(&self) -> Vec<MemberIdentity> {
        self.recorded_members().iter().map(|member| self.at_current_address(member)).collect()
    }

    /// Returns the latest locally known membership, which may be uncommitted.
    pub fn recorded_members(&self) -> Vec<MemberIdentity> {
        let Ok(raft) = self.raft() else { return Vec::new() };
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.nodes().map(|(_, member)| member.clone()).collect()
    }

    /// Returns the highest term that this node has seen.
    pub fn term(&self) -> u64 {
        self.raft().map_or(0, |raft| raft.server_metrics().borrow_watched().vote.leader_id.term)
    }

    /// Returns whether a member is a voter in the last membership known to be committed. A later,
    /// uncommitted membership could still be rolled back.
    pub fn is_voter(&self, raft_id: u64) -> bool {
        let Ok(raft) = self.raft() else { return false };
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.committed_membership_config.membership().voter_ids().any(|voter| voter == raft_id)
    }

    /// Returns whether this node is the sole voter, in which case no other node appends entries.
    pub fn is_sole_voter(&self) -> bool {
        let Ok(raft) = self.raft() else { return false };
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().voter_ids().eq([self.raft_id])
    }

    /// Returns whether this node has a membership yet.
    pub fn has_membership(&self) -> bool {
        self.raft().is_ok_and(|raft| {
            raft.server_metrics().borrow_watched().membership_config.nodes().next().is_some()
        })
    }

    /// Returns the errors with which peers reject this node, by peer name.
    pub fn rejections(&self) -> MutexGuard<'_, BTreeMap<String, Error>> {
        lock(&self.rejections)
    }

    /// Returns the messages of [`MemberCore::rejections`].
    pub fn rejection_messages(&self) -> BTreeMap<String, String> {
        self.rejections()
            .iter()
            .map(|(name, reason)| (name.clone(), reason.message().to_owned()))
            .collect_tree()
    }

    pub fn admitted(&self) -> MutexGuard<'_, BTreeSet<(u64, u64)>> {
        lock(&self.admitted)
    }

    /// Returns, for each follower, the index after the last entry that it acknowledged to this
    /// leader in `term`.
    pub fn acknowledged(&self, term: u64) -> BTreeMap<u64, u64> {
        let mut cache = lock(&self.acknowledged);
        if cache.0 != term {
            *cache = (term, BTreeMap::new());
        }
        if let Ok(raft) = self.raft() {
            let metrics = raft.data_metrics();
            let metrics = metrics.borrow_watched();
            for (raft_id, matched) in metrics.replication.iter().flatten() {
                let end = matched.map_or(0, |m| m.index + 1);
                let known = cache.1.entry(*raft_id).or_default();
                *known = (*known).max(end);
            }
        }
        cache.1.clone()
    }

    /// On the leader: proposes a roster change, and waits until it is applied locally.
    pub async fn write_roster_change(&self, change: &RosterChange) -> Result<()> {
        let command = RaftProposal::roster_change(change)?.command();
        let (tx, rx) = tokio::sync::oneshot::channel();
        let reply = ProposalResponder::new(move |result: ClientWriteResult<TypeConfig>| {
            drop(tx.send(result.map(drop)))
        });
        self.raft()?.client_write_ff(command, Some(reply)).await.map_err(fatal)?;
        match rx.await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(unavailable("the leader has changed, or has lost its quorum")),
            Err(_) => Err(unavailable("the proposal was dropped")),
        }
    }

    /// On the leader: takes the lock that serializes membership changes. A change must take this
    /// lock before it reads the membership. Otherwise two changes that are each safe could together
    /// cause a loss of quorum.
    ///
    /// # Errors
    /// [`Status::Unavailable`] while another change is in progress.
    pub fn lock_membership(&self) -> Result<OwnedMutexGuard<()>> {
        let guard = self.membership_lock.clone().try_lock_owned();
        guard.map_err(|_| unavailable("another membership change is in progress"))
    }

    /// On the leader: changes the membership, and waits until the change has committed. A voter
    /// that is removed becomes a learner.
    pub async fn change_membership(
        &self,
        change: ChangeMembers<u64, MemberIdentity>,
    ) -> Result<()> {
        let changed = self.raft()?.change_membership(change, true).await;
        changed.map(drop).map_err(|error| {
            tracing::debug!(%error, "cannot change the membership");
            unavailable("the leader has changed, or a membership change is waiting for a quorum")
        })
    }

    /// Stops this member's participation in the cluster until the member is reopened. If this
    /// method is called more than once, the first `reason` is kept.
    pub fn stop(&self, reason: &Error) {
        // If the Raft log failed, report its original error. openraft wraps that error in a long
        // message, and C callers see only the first 215 bytes of a message.
        let failure =
            (reason.status() == Status::Poisoned).then(|| self.shared.log.failure()).flatten();
        let failure = failure.map(|cause| {
            Error::new(Status::Poisoned, cause.message().to_owned()).with_errno(cause.os_errno())
        });
        let failure = failure.or_else(|| self.shared.version_error());
        let reason = failure.as_ref().unwrap_or(reason);
        let first = self.stopped.send_if_modified(|stopped| {
            let first = stopped.is_none();
            stopped.get_or_insert_with(|| reason.clone());
            first
        });
        if first {
            if reason.status() != Status::Closed {
                tracing::error!(node = %self.me.name, error = %reason, "member stopped");
            }
            // Notify the observer first, so that the node's gates are closed before any caller sees
            // the error.
            self.shared.observer.stopped(reason);
            self.queue.close(reason);
            self.shared.disk_space.stop();
        }
    }

    pub fn stopped(&self) -> watch::Receiver<Option<Error>> {
        self.stopped.subscribe()
    }
}
