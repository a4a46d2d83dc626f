//! Admission control for peer messages.
//!
//! A valid certificate does not prove membership: a removed node may still have one, and could
//! disrupt Raft or submit commands. So the sender of every message is checked:
//!
//! 1. The sender must pass the checks against the *roster*, the replicated record of each node's
//!    data directory and latest start (its *instance*); see [`super::roster`]. These checks detect
//!    removed, wiped, restored and cloned data directories.
//!    A member at a new address must also pass the check in [`super::addresses`].
//! 2. Any node may send [`PeerRequest::Probe`], [`PeerRequest::Discover`] and
//!    [`PeerRequest::Join`]. All other requests require membership. A member is identified by its
//!    name and its *disk ID*, the random identifier of its data directory.
//! 3. A member that was offline may not know the current leader or a candidate, if that node joined
//!    in the meantime. The member rejects Raft messages from an unknown node until a known member
//!    *vouches* for that node, that is, confirms its membership. As an exception, a node that has
//!    no membership yet accepts such messages, because it can learn the membership only from the
//!    log.
//! 4. A message may raise the term by at most `TERM_STEP_MAX`, once the membership is known.
//!
//! To Raft a rejected message is a lost message, so rejections cannot violate its safety.
//!
//! Outgoing requests are also sent from this module, because their responses need the roster and
//! term checks too. Otherwise a vote or acknowledgement from a wiped node could count in a quorum.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;

use super::roster::{NODES_MAX, NodeRejection, RosterChange};
use super::{addresses, health, seeds};
use crate::base::sync::lock;
use crate::base::{Error, Result, Status};
use crate::consensus::core::{MemberCore, RaftRole, VouchState};
use crate::consensus::errors::unavailable;
use crate::consensus::log::encoding::StoredVote;
use crate::consensus::options::ConsensusOptions;
use crate::consensus::runtime::{now, spawn};
use crate::consensus::transport::relay;
use crate::consensus::transport::wire::{
    self, MessageLane, PeerRequest, PeerResponse, SenderIdentity, raft_id_of,
};
use crate::consensus::types::MemberIdentity;

/// Maximum term increase that one message may cause. An election adds only 1, so a jump beyond this
/// limit indicates a faulty sender, which could otherwise use up all term numbers.
const TERM_STEP_MAX: u64 = 1 << 24;
/// How long a member's confirmation of an unknown node is cached.
const VOUCH_TTL: Duration = Duration::from_secs(60);
/// Delay before a failed membership query for the same node is retried.
const VOUCH_RETRY_DELAY: Duration = Duration::from_millis(200);
/// Timeout of one membership query.
const VOUCH_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of unknown nodes tracked at once. Further unknown nodes are rejected until fewer
/// are tracked.
const UNKNOWN_NODES_MAX: usize = 16;

impl MemberCore {
    /// Sends a request to a member, and verifies that the responder has that member's disk ID.
    pub async fn send_request(
        self: &Arc<MemberCore>,
        to: &MemberIdentity,
        lane: MessageLane,
        request: &PeerRequest,
        records: &[Bytes],
        timeout: Duration,
    ) -> Result<PeerResponse> {
        let (sender, response) =
            self.send_request_unverified(to, lane, request, records, timeout).await?;
        // Disk ID 0 means unknown: `to` is only a configured address (a seed or an initial member).
        let is_expected_disk = to.disk_id == 0 || sender.instance.disk_id == to.disk_id;
        if !is_expected_disk {
            return Err(NodeRejection::DiskMismatch.error(&sender.name));
        }
        Ok(response)
    }

    /// Sends a request to the address of `to` without verifying the responder's disk ID. Returns
    /// the responder's identity and the response.
    pub async fn send_request_unverified(
        self: &Arc<MemberCore>,
        to: &MemberIdentity,
        lane: MessageLane,
        request: &PeerRequest,
        records: &[Bytes],
        timeout: Duration,
    ) -> Result<(SenderIdentity, PeerResponse)> {
        // openraft keeps running briefly after the member stops, and must not campaign meanwhile.
        self.check_running()?;
        let body = wire::encode_request(&self.me, request, records)?;
        let sent_at = now();
        let bytes = relay::call(self, to, lane, body, timeout)
            .await
            .inspect_err(|error| health::record_failure(self, to, sent_at, error))?;
        match request {
            _ if to.disk_id == 0 => {}
            PeerRequest::Append { .. } if lane == MessageLane::Bulk => {
                self.links.record_append(raft_id_of(to.disk_id), sent_at.elapsed());
            }
            // These responses do not wait for a disk sync, so they measure the network round trip.
            PeerRequest::Append { .. }
            | PeerRequest::Keepalive { .. }
            | PeerRequest::PreVote { .. } => {
                self.links.record_round_trip(raft_id_of(to.disk_id), sent_at.elapsed());
            }
            _ => {}
        }
        let (sender, response, unix_ms) = wire::decode_response(bytes)?;
        if let PeerResponse::Removed(failure) = response {
            // The responder reports that this node was removed. One member's report suffices,
            // because a removal is committed and irreversible. Waiting for more reports is unsafe.
            // After a recovery from quorum loss (see `recovery`), only the recovered member knows
            // of the removal. The removed members would never get a second report, and would keep
            // running as a separate cluster. The report is accepted without checking the responder
            // against the roster, because a responder that was restored from a snapshot has a new
            // data directory and would fail that check.
            let error = Error::from(failure);
            self.shared.observer.removed(&error);
            self.stop(&error);
            return Err(error);
        }
        self.admit_responder(to, &sender, sent_at)?;
        check_response(self, &sender, &response)?;
        self.clocks.record(&sender, unix_ms, sent_at.elapsed());
        let PeerResponse::Failed(failure) = response else {
            self.rejections().remove(&sender.name);
            return Ok((sender, response));
        };
        let error = Error::from(failure);
        if matches!(error.status(), Status::DataForeign | Status::DataLost | Status::DataLocked) {
            self.record_rejection(&sender, &error);
        }
        Err(error)
    }

    /// Checks a responder against the roster. The response counts toward the health of member `to`
    /// only if the responder really is `to`, and not another node at the same address.
    fn admit_responder(
        self: &Arc<MemberCore>,
        to: &MemberIdentity,
        sender: &SenderIdentity,
        sent_at: Instant,
    ) -> Result<()> {
        let admitted = self.admit_with(sender, || true);
        match &admitted {
            Ok(()) if sender.instance.disk_id == to.disk_id => {
                health::record_response(self, sender)
            }
            Ok(()) if to.disk_id == 0 => {}
            Ok(()) => {
                let error = NodeRejection::DiskMismatch.error(&sender.name);
                health::record_failure(self, to, sent_at, &error);
            }
            Err(error) => health::record_failure(self, to, sent_at, error),
        }
        admitted
    }

    /// Records that a peer rejected this node. A single peer may have stale state, so this node
    /// stops only when the leader or a majority of the other voters reject it. A learner's
    /// rejection does not count: while a learner replays the log, its roster may be far out of
    /// date.
    pub fn record_rejection(self: &Arc<MemberCore>, by: &SenderIdentity, reason: &Error) {
        let voters = self.voter_names();
        let mut rejections = self.rejections();
        rejections.insert(by.name.clone(), reason.clone());
        let counts = |name: &&String| voters.is_empty() || voters.contains(name);
        let rejecting = rejections.keys().filter(counts).count();
        drop(rejections);
        // While the membership is unknown, the peers are the other initial members or the seeds.
        let peers = match (voters.len(), self.options.initial_members.len()) {
            (0, 0) => self.options.seeds.len(),
            (0, members) | (members, _) => members - 1,
        };
        let leader = self.role() == RaftRole::Follower { leader: raft_id_of(by.instance.disk_id) };
        if leader || rejecting * 2 > peers {
            self.stop(reason);
        }
    }

    /// Returns the names of the voters, which are unknown until this node has a membership.
    fn voter_names(&self) -> Vec<String> {
        let Ok(raft) = self.raft() else { return Vec::new() };
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let voters = membership.voter_ids().filter_map(|id| membership.get_node(&id));
        voters.map(|voter| voter.name.clone()).collect()
    }

    /// Checks the sender against the roster.
    ///
    /// # Errors
    /// See [`NodeRejection::error`].
    pub fn admit(self: &Arc<MemberCore>, sender: &SenderIdentity) -> Result<()> {
        self.admit_with(sender, || self.is_member(&sender.name, sender.instance.disk_id))
    }

    /// See [`MemberCore::admit_instance`] for `remember`.
    fn admit_with(
        self: &Arc<MemberCore>,
        sender: &SenderIdentity,
        remember: impl FnOnce() -> bool,
    ) -> Result<()> {
        if !self.is_recorded(sender) {
            return self.admit_instance(sender, remember());
        }
        addresses::adopt(self, sender);
        Ok(())
    }

    /// Returns whether the roster already records this instance of the sender. This is the fast
    /// path for nearly all messages.
    pub fn is_recorded(&self, sender: &SenderIdentity) -> bool {
        self.shared.live().state.roster.is_latest_instance(&sender.name, &sender.instance)
    }

    /// Slow path of [`MemberCore::admit`], for a node instance that is not the latest one in the
    /// roster. On the leader, also proposes a member's new instance for the roster.
    ///
    /// The leader detects lost entries by comparing two values: the end of the sender's log at
    /// startup, and the leader's match index for the sender. `remember` adds the instance to the
    /// set of admitted instances, which skip this comparison from then on. `remember` is false for
    /// requests from non-members, so that they cannot grow that set.
    fn admit_instance(
        self: &Arc<MemberCore>,
        sender: &SenderIdentity,
        remember: bool,
    ) -> Result<()> {
        sender.member().check()?;
        let term = match self.role() {
            RaftRole::Leader { term } => Some(term),
            _ => None,
        };
        let instance_key = (raft_id_of(sender.instance.disk_id), sender.instance.instance_id);
        // No message is accepted before this check passes. So on an instance's first message, the
        // leader's match index for the sender covers only entries that the sender acknowledged
        // before it restarted. If the sender's log lacked any of them at startup, it has lost data.
        let acknowledged = match term {
            Some(term) if !self.admitted().contains(&instance_key) => {
                self.acknowledged(term).get(&instance_key.0).copied().unwrap_or(0)
            }
            _ => 0,
        };
        let live = self.shared.live();
        let roster = &live.state.roster;
        let checked = roster.check(&sender.name, &sender.instance, acknowledged);
        let (recorded, full) = (
            roster.has_instance_or_later(&sender.name, &sender.instance),
            roster.is_full_for(&sender.name),
        );
        drop(live);
        if let Err(rejection) = checked {
            // The sender may have rejoined with a new disk while this member was offline, which
            // makes the local roster stale. The local membership may already show the new disk,
            // because a membership entry takes effect as soon as it is appended to the log. If the
            // membership does not show the new disk, query the other members.
            let replaced = rejection == NodeRejection::DiskMismatch
                && term.is_none()
                && (self.is_member(&sender.name, sender.instance.disk_id)
                    || is_vouched_for(self, sender));
            if !replaced {
                return Err(rejection.error(&sender.name));
            }
        }
        addresses::check_move(self, sender)?;
        let should_record =
            term.is_some() && !recorded && self.is_member(&sender.name, sender.instance.disk_id);
        if should_record && full {
            return Err(Error::new(
                Status::Limit,
                format!(
                    "cannot admit node {}: the limit of {NODES_MAX} known nodes is reached",
                    sender.name
                ),
            ));
        }
        if remember {
            self.admitted().insert(instance_key);
        }
        if should_record {
            record_instance(self, sender);
        }
        Ok(())
    }
}

/// Proposes a node instance for the roster, unless a proposal for it is already in flight.
fn record_instance(core: &Arc<MemberCore>, sender: &SenderIdentity) {
    let key = (sender.name.clone(), sender.instance.instance_id);
    if !lock(&core.pending_instances).insert(key.clone()) {
        return;
    }
    let (core, change) = (
        core.clone(),
        RosterChange::Started { name: sender.name.clone(), instance: sender.instance },
    );
    drop(spawn(async move {
        if let Err(error) = core.write_roster_change(&change).await {
            tracing::debug!(%error, "cannot record the node instance; will retry");
        }
        lock(&core.pending_instances).remove(&key);
    }));
}

/// Authorizes a request.
///
/// # Errors
/// [`Status::Refused`] for a non-member or a term that is too far ahead. [`Status::Unavailable`]
/// for a Raft message from an unknown node that no member has vouched for yet.
pub(crate) fn check(
    core: &Arc<MemberCore>,
    sender: &SenderIdentity,
    request: &PeerRequest,
) -> Result<()> {
    let is_public =
        matches!(request, PeerRequest::Probe | PeerRequest::Discover | PeerRequest::Join { .. });
    if !is_public && !core.is_member(&sender.name, sender.instance.disk_id) {
        match request {
            PeerRequest::Append { .. }
            | PeerRequest::Keepalive { .. }
            | PeerRequest::Vote { .. }
            | PeerRequest::PreVote { .. }
            | PeerRequest::ConfirmExit { .. }
            | PeerRequest::TransferLeader { .. } => check_unknown_node(core, sender)?,
            PeerRequest::SnapshotBegin { .. }
            | PeerRequest::SnapshotPart { .. }
            | PeerRequest::SnapshotEnd { .. } => check_unknown_node(core, sender)?,
            _ => return Err(reject_non_member(core, sender)),
        }
    }
    match request {
        PeerRequest::Append { ballot, .. } | PeerRequest::Vote { ballot, .. } => {
            check_term(core, sender, ballot)
        }
        PeerRequest::TransferLeader { ballot, .. } | PeerRequest::SnapshotEnd { ballot, .. } => {
            check_term(core, sender, ballot)
        }
        _ => Ok(()),
    }
}

/// Validates the term in a response.
///
/// # Errors
/// [`Status::Refused`] if the term is too far ahead.
fn check_response(
    core: &MemberCore,
    sender: &SenderIdentity,
    response: &PeerResponse,
) -> Result<()> {
    match response {
        PeerResponse::HigherVote(ballot) | PeerResponse::Installed(ballot) => {
            check_term(core, sender, ballot)
        }
        PeerResponse::Voted { ballot, .. } => check_term(core, sender, ballot),
        _ => Ok(()),
    }
}

fn reject_non_member(core: &MemberCore, sender: &SenderIdentity) -> Error {
    core.admission.not_member.fetch_add(1, Relaxed);
    let SenderIdentity { name, .. } = sender;
    Error::new(
        Status::Refused,
        format!("node {name} with this data directory is not a member; it must join first"),
    )
}

fn check_term(core: &MemberCore, sender: &SenderIdentity, ballot: &StoredVote) -> Result<()> {
    // A joining node starts at term 0, so it has to accept any term.
    let step = ballot.term.saturating_sub(core.term());
    if step <= TERM_STEP_MAX || !core.has_membership() {
        return Ok(());
    }
    core.admission.term.fetch_add(1, Relaxed);
    let reason = format!(
        "cannot accept a message from node {}: its Raft term is {step} terms ahead, and the limit \
         is {TERM_STEP_MAX}",
        sender.name
    );
    Err(Error::new(Status::Refused, reason))
}

/// Checks a Raft message from a leader or candidate that is not in the local membership.
fn check_unknown_node(core: &Arc<MemberCore>, sender: &SenderIdentity) -> Result<()> {
    let initial_members = &core.options.initial_members;
    // A node without a membership is joining or bootstrapping. It can learn the membership only
    // by accepting the leader's messages.
    let expected =
        initial_members.is_empty() || initial_members.iter().any(|(name, _)| *name == sender.name);
    if (expected && !core.has_membership()) || is_vouched_for(core, sender) {
        return Ok(());
    }
    core.admission.not_member.fetch_add(1, Relaxed);
    Err(unavailable(format!(
        "node {} is not a member in this node's view; checking with the other members",
        sender.name
    )))
}

/// Returns whether a member has recently confirmed the sender's membership. If not, starts a
/// background query; the sender's retry picks up the result.
fn is_vouched_for(core: &Arc<MemberCore>, sender: &SenderIdentity) -> bool {
    let key = (sender.name.clone(), sender.instance.disk_id);
    let mut unknown_nodes = core.admission.unknown_nodes();
    match unknown_nodes.get(&key) {
        Some(VouchState::Vouched(at)) if at.elapsed() < VOUCH_TTL => return true,
        Some(VouchState::Pending) => return false,
        _ => {}
    }
    unknown_nodes.retain(|_, s| !matches!(s, VouchState::Vouched(at) if at.elapsed() >= VOUCH_TTL));
    if unknown_nodes.len() < UNKNOWN_NODES_MAX {
        unknown_nodes.insert(key.clone(), VouchState::Pending);
        let core = core.clone();
        drop(spawn(async move {
            if query_membership(&core, &key).await {
                core.admission.unknown_nodes().insert(key, VouchState::Vouched(now()));
                return;
            }
            tokio::time::sleep(VOUCH_RETRY_DELAY).await;
            core.admission.unknown_nodes().remove(&key);
        }));
    }
    false
}

/// Queries the known members for a node's membership. If no known member responds, all of them may
/// have been replaced, so the query falls back to the configured initial members and seeds.
async fn query_membership(core: &Arc<MemberCore>, (name, disk_id): &(String, u128)) -> bool {
    let ConsensusOptions { initial_members, address, .. } = &core.options;
    let initial_members =
        initial_members.iter().filter(|(initial_member, _)| initial_member != name).cloned();
    let initial_members = initial_members
        .map(|(name, address)| MemberIdentity { name, ..MemberIdentity::at(address) });
    let request = PeerRequest::Vouch { name: name.clone(), disk_id: *disk_id };
    let mut is_member = query_nodes(core, core.members(), &request).await;
    if is_member.is_none() {
        let seeds = seeds::resolve(core).await.into_iter().flatten().flatten();
        let seeds = seeds.filter(|seed| seed != address).map(MemberIdentity::at);
        is_member = query_nodes(core, initial_members.chain(seeds).collect(), &request).await;
    }
    if is_member == Some(true) {
        return true;
    }
    tracing::warn!(
        node = name,
        "cannot confirm the node's membership; if it is a member, add current members to this \
         node's seeds"
    );
    false
}

/// Sends a [`PeerRequest::Vouch`] to each node in turn. Returns whether any of them vouches, or
/// `None` if none responds.
async fn query_nodes(
    core: &Arc<MemberCore>,
    nodes: Vec<MemberIdentity>,
    request: &PeerRequest,
) -> Option<bool> {
    let mut vouched = None;
    for node in nodes.iter().filter(|node| node.name != core.me.name) {
        match core.send_request(node, MessageLane::Control, request, &[], VOUCH_TIMEOUT).await {
            Ok(PeerResponse::Vouched(true)) => return Some(true),
            Ok(_) => vouched = Some(false),
            Err(_) => {}
        }
    }
    vouched
}
