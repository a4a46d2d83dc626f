//! [`MemberCore`]: the state that all parts of a member share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use openraft::Instant as _;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::ClientWriteResult;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::change::RaftProposal;
use super::commit_demand::CommitDemand;
use super::early_releases::{EarlyRelease, EarlyReleases};
use super::election::ElectionState;
use super::errors::{fatal, unavailable};
use super::links::Links;
use super::options::ConsensusOptions;
use super::peer_transport::PeerTransport;
use super::queue::{Forwarding, OutcomeCallback, ProposalQueue};
use super::roster::{NodeInstance, RosterChange};
use super::runtime::now;
use super::snapshot::IncomingSnapshot;
use super::stamper::Stamper;
use super::state_machine::{Raft, StateMachineContext};
use super::types::{MemberIdentity, ProposalResponder, TypeConfig};
use super::wire::{SenderIdentity, number_of};
use crate::base::sync::lock;
use crate::base::{Error, Result, Status};
use crate::ledger::{Op, Outcome, Request};

/// Role of this node, as far as the node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RaftRole {
    Leader {
        term: u64,
    },
    Follower {
        leader: u64,
    },
    /// The node knows no leader.
    Leaderless,
}

/// State of a node that this member does not know as a member.
#[derive(Clone, Copy)]
pub(super) enum VouchState {
    /// The members are being asked about the node.
    Asked,
    /// A member has confirmed at this time that the node is a member.
    Vouched(Instant),
}

/// Nodes that this member does not know as members, and numbers of refused messages.
#[derive(Default)]
pub(super) struct AdmissionState {
    strangers: Mutex<BTreeMap<(String, u128), VouchState>>,
    pub not_member: AtomicU64,
    pub term: AtomicU64,
}

impl AdmissionState {
    pub fn strangers(&self) -> MutexGuard<'_, BTreeMap<(String, u128), VouchState>> {
        // Only single insertions and removals happen under this lock, so a panic leaves the map
        // intact.
        lock(&self.strangers)
    }

    /// Returns the number of refused messages of other nodes, by reason.
    pub fn turned_away(&self) -> BTreeMap<&'static str, u64> {
        let counts = [("not_member", &self.not_member), ("term", &self.term)];
        counts.into_iter().map(|(why, n)| (why, n.load(Relaxed))).filter(|(_, n)| *n > 0).collect()
    }
}

pub(super) struct MemberCore {
    pub options: ConsensusOptions,
    pub me: SenderIdentity,
    pub number: u64,
    pub shared: StateMachineContext,
    pub queue: ProposalQueue,
    pub early_releases: Arc<EarlyReleases>,
    pub commit_demand: CommitDemand,
    pub transport: Arc<dyn PeerTransport>,
    pub stamper: Mutex<Stamper>,
    pub raft: OnceLock<Raft>,
    pub election: Mutex<ElectionState>,
    pub links: Links,
    /// Notified when a connection to another member has closed.
    pub connection_lost: Notify,
    /// Time at which this member sends its next heartbeat while it leads.
    heartbeat_due: Mutex<Option<Instant>>,
    /// The term and, for each member, the index after the last entry that the member has
    /// acknowledged to this leader in that term.
    acknowledged: Mutex<(u64, BTreeMap<u64, u64>)>,
    /// Member number and boot number of each start that was admitted. Entries that a member
    /// acknowledges after that are not compared with the log that it had at its start.
    admitted: Mutex<BTreeSet<(u64, u64)>>,
    /// Errors with which other members refuse this node, by the names of those members.
    refusals: Mutex<BTreeMap<String, Error>>,
    /// Set once the cluster's first command is known to have been applied.
    founded: AtomicBool,
    /// Set while the cluster's first command is being proposed.
    pub declaring: AtomicBool,
    /// Name and boot number of each node whose start is being written to the log.
    pub starts_being_written: Mutex<BTreeSet<(String, u64)>>,
    /// Reason why this node has stopped taking part in the cluster.
    ended: watch::Sender<Option<Error>>,
    pub incoming: tokio::sync::Mutex<Option<IncomingSnapshot>>,
    /// Admission of nodes that this member does not know as members.
    pub admission: AdmissionState,
    /// Number of the next snapshot transfer, which makes the transfer's id unique.
    pub transfers: AtomicU64,
    /// Number of leaders that this member has seen since it was opened.
    pub leader_changes: AtomicU64,
}

impl MemberCore {
    pub fn new(
        options: ConsensusOptions,
        sighting: NodeInstance,
        shared: StateMachineContext,
        transport: Arc<dyn PeerTransport>,
        stamper: Stamper,
    ) -> MemberCore {
        let me = SenderIdentity {
            name: options.name.clone(),
            address: options.address.clone(),
            sighting,
        };
        MemberCore {
            number: number_of(options.disk),
            queue: ProposalQueue::new(options.bounds),
            early_releases: Arc::default(),
            commit_demand: CommitDemand::default(),
            me,
            shared,
            transport,
            stamper: Mutex::new(stamper),
            raft: OnceLock::new(),
            election: Mutex::default(),
            links: Links::default(),
            connection_lost: Notify::new(),
            heartbeat_due: Mutex::default(),
            acknowledged: Mutex::default(),
            // This start counts as admitted: entries that the node itself adds to its log must
            // not be compared with the log that it had at its start.
            admitted: Mutex::new(BTreeSet::from([(number_of(options.disk), sighting.boot)])),
            refusals: Mutex::default(),
            founded: AtomicBool::new(false),
            declaring: AtomicBool::new(false),
            starts_being_written: Mutex::default(),
            ended: watch::Sender::new(None),
            incoming: tokio::sync::Mutex::default(),
            admission: AdmissionState::default(),
            transfers: AtomicU64::new(1),
            leader_changes: AtomicU64::new(0),
            options,
        }
    }

    /// Checks that this node still takes part in the cluster. The error is the reason why not.
    pub fn check_running(&self) -> Result<()> {
        self.ended.borrow().as_ref().map_or(Ok(()), |why| Err(why.clone()))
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
            (ServerState::Leader, Some(leader)) if leader == self.number => {
                RaftRole::Leader { term: metrics.vote.leader_id.term }
            }
            (_, Some(leader)) if leader != self.number => RaftRole::Follower { leader },
            _ => RaftRole::Leaderless,
        }
    }

    /// Returns whether this node leads and a majority has answered it lately. In openraft a leader
    /// that no majority answers remains the leader. It accepts nothing more, and may have been
    /// replaced.
    pub fn leads_majority(&self) -> bool {
        let timing = self.options.timing;
        let limit = timing.election_max + timing.heartbeat + self.links.longest_round_trip() * 2;
        self.quorum_silence().is_some_and(|silence| silence < limit)
    }

    /// Returns the age of the last request that a quorum has acknowledged; `None` if there is none,
    /// or this node does not lead.
    pub fn quorum_silence(&self) -> Option<Duration> {
        let metrics = self.raft().ok()?.metrics();
        let metrics = metrics.borrow_watched();
        if !metrics.state.is_leader() {
            return None;
        }
        if metrics.membership_config.membership().voter_ids().eq([self.number]) {
            return Some(Duration::ZERO);
        }
        metrics.last_quorum_acked.map(|at| at.elapsed())
    }

    /// Submits an operation whose caller repeats a release that is lost. A release that frees its
    /// lock is answered at once if this node leads. It is in the queue then, ahead of everything
    /// that is submitted later.
    pub fn submit_early(
        &self,
        request: Request,
        timeout: Duration,
        forwarding: Forwarding,
        done: OutcomeCallback,
    ) {
        let Some(release) = self.begin_release(&request) else {
            return self.queue.submit(request, timeout, forwarding, done);
        };
        self.queue.submit(request, timeout, Forwarding::Plain, Box::new(move |_| drop(release)));
        done(Ok(Outcome::Released { left: 0 }));
    }

    /// Notes a release that may be answered before it is applied; `None` for other operations.
    fn begin_release(&self, request: &Request) -> Option<EarlyRelease> {
        let Op::Release { key, token } = &request.op else { return None };
        if !self.leads_majority() {
            return None;
        }
        // Noted before the ledger is read: a release leaves this list after it is applied.
        let release = self.early_releases.begin(*token)?;
        let live = self.shared.live();
        let ledger = &live.state.ledger;
        // A release that was applied before and is repeated frees nothing, even if the session took
        // the lock twice.
        let frees = ledger.frees(key, request.session, *token)
            && !ledger.was_asked(request.session, request.seq);
        frees.then_some(release)
    }

    /// On the leader: notes that a heartbeat was sent. Returns the time of the next one.
    pub fn note_heartbeat(&self) -> Instant {
        *lock(&self.heartbeat_due).insert(now() + self.options.timing.heartbeat)
    }

    /// On the leader: returns the time of the next heartbeat.
    pub fn next_heartbeat(&self) -> Instant {
        lock(&self.heartbeat_due).unwrap_or_else(now)
    }

    /// Returns whether the cluster's first command has been applied here. Nothing else is proposed
    /// before it. The first call that finds it applied tells the transport and the observer.
    pub fn is_founded(&self) -> bool {
        if !self.founded.load(Relaxed) {
            let (lineage, former) = {
                let live = self.shared.live();
                let roster = &live.state.roster;
                if roster.lineage() == 0 {
                    return false;
                }
                (roster.lineage(), roster.retired().clone())
            };
            self.founded.store(true, Relaxed);
            self.transport.founded(lineage, &former);
            self.shared.observer.founded(lineage);
        }
        true
    }

    /// On a follower: returns whether somebody here waits for what the leader commits.
    pub fn needs_commits(&self) -> bool {
        self.commit_demand.is_in_use() || self.shared.observer.needs_commits()
    }

    /// Returns the member with this number.
    pub fn member(&self, number: u64) -> Option<MemberIdentity> {
        let metrics = self.raft().ok()?.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.get_node(&number).cloned()
    }

    /// Returns whether a node is a member, by its name and data directory.
    pub fn is_member(&self, name: &str, disk: u128) -> bool {
        self.member(number_of(disk)).is_some_and(|member| member.name == name)
    }

    /// The members, as far as this node knows them.
    pub fn members(&self) -> Vec<MemberIdentity> {
        let Ok(raft) = self.raft() else { return Vec::new() };
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.nodes().map(|(_, member)| member.clone()).collect()
    }

    /// The highest term that this node has voted in or heard of.
    pub fn term(&self) -> u64 {
        self.raft().map_or(0, |raft| raft.server_metrics().borrow_watched().vote.leader_id.term)
    }

    /// Returns whether a member is a voter, according to the last change that this node knows to be
    /// committed. A later one may be undone.
    pub fn is_voter(&self, number: u64) -> bool {
        let Ok(raft) = self.raft() else { return false };
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.committed_membership_config.membership().voter_ids().any(|voter| voter == number)
    }

    /// Returns whether this node is the only voter. Then nobody else adds entries to the log.
    pub fn is_alone(&self) -> bool {
        let Ok(raft) = self.raft() else { return false };
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().voter_ids().eq([self.number])
    }

    /// Returns whether this node knows the members of its cluster.
    pub fn knows_members(&self) -> bool {
        self.raft().is_ok_and(|raft| {
            raft.server_metrics().borrow_watched().membership_config.nodes().next().is_some()
        })
    }

    /// Returns the errors with which other members refuse this node, by the names of those
    /// members.
    pub fn refusals(&self) -> MutexGuard<'_, BTreeMap<String, Error>> {
        lock(&self.refusals)
    }

    /// Returns the reasons why other members refuse this node, by the names of those members.
    pub fn refusal_texts(&self) -> BTreeMap<String, String> {
        self.refusals().iter().map(|(name, why)| (name.clone(), why.message().to_owned())).collect()
    }

    pub fn admitted(&self) -> MutexGuard<'_, BTreeSet<(u64, u64)>> {
        lock(&self.admitted)
    }

    /// Returns, for each follower, the index after the last entry that it has acknowledged to
    /// this leader in this term.
    pub fn acknowledged(&self, term: u64) -> BTreeMap<u64, u64> {
        let mut kept = lock(&self.acknowledged);
        if kept.0 != term {
            *kept = (term, BTreeMap::new());
        }
        if let Ok(raft) = self.raft() {
            let metrics = raft.data_metrics();
            let metrics = metrics.borrow_watched();
            for (number, matched) in metrics.replication.iter().flatten() {
                let end = matched.map_or(0, |m| m.index + 1);
                let known = kept.1.entry(*number).or_default();
                *known = (*known).max(end);
            }
        }
        kept.1.clone()
    }

    /// On the leader: writes a roster change to the log, and waits until it is applied here.
    pub async fn write_roster_change(&self, note: &RosterChange) -> Result<()> {
        let command = RaftProposal::roster_change(note)?.command();
        let (tell, told) = tokio::sync::oneshot::channel();
        let reply = ProposalResponder::new(move |result: ClientWriteResult<TypeConfig>| {
            drop(tell.send(result.map(drop)))
        });
        self.raft()?.client_write_ff(command, Some(reply)).await.map_err(fatal)?;
        match told.await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(unavailable(error.to_string())),
            Err(_) => Err(unavailable("the proposal was given up")),
        }
    }

    /// Ends this node's part in the cluster, until the node is opened again.
    pub fn end(&self, why: &Error) {
        // openraft buries a log failure in its own details, and C callers see only 256 bytes.
        let failure =
            (why.status() == Status::Poisoned).then(|| self.shared.log.failure()).flatten();
        let failure = failure.map(|cause| {
            Error::new(Status::Poisoned, cause.message().to_owned()).with_errno(cause.os_errno())
        });
        let why = failure.as_ref().unwrap_or(why);
        let first = self.ended.send_if_modified(|ended| {
            let first = ended.is_none();
            ended.get_or_insert_with(|| why.clone());
            first
        });
        if first {
            if why.status() != Status::Closed {
                tracing::error!(node = %self.me.name, error = %why, "this node's part in the cluster has ended");
            }
            self.queue.end(why);
            self.shared.room.stop();
            self.shared.observer.ended(why);
        }
    }

    pub fn ended(&self) -> watch::Receiver<Option<Error>> {
        self.ended.subscribe()
    }
}
