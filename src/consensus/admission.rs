//! Admission control for peer messages.
//!
//! A valid certificate does not prove membership: a removed node may still have one, and could
//! disrupt Raft or submit commands. So the sender of every message is checked:
//!
//! 1. The sender must pass the checks of [`super::roster`], which detect removed, wiped, restored
//!    and cloned data directories.
//! 2. Any node may send [`PeerRequest::Probe`] and [`PeerRequest::Join`]. All other requests
//!    require membership. A member is identified by its name and data directory.
//! 3. A member that was offline may not know the current leader or a candidate. It rejects Raft
//!    messages from an unknown node until a known member vouches for that node. A node that has no
//!    membership yet accepts them, because it needs the log to learn the membership.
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

use super::core::{MemberCore, RaftRole, VouchState};
use super::encoding::StoredVote;
use super::errors::unavailable;
use super::options::ConsensusOptions;
use super::relay;
use super::roster::{KNOWN_MAX, NodeRefusal, RosterChange};
use super::runtime::{now, spawn};
use super::types::MemberIdentity;
use super::wire::{self, MessageLane, PeerRequest, PeerResponse, SenderIdentity, number_of};
use crate::base::mutant::mutant;
use crate::base::sync::lock;
use crate::base::{Error, Result, Status};

/// Maximum term increase that one message may cause. An election adds one, so a larger jump
/// indicates a faulty sender, which could exhaust the term space.
const TERM_STEP_MAX: u64 = 1 << 24;
/// How long a member's confirmation of an unknown node is cached.
const VOUCHED_FOR: Duration = Duration::from_secs(60);
/// Delay before a failed membership query for the same node is retried.
const ASK_AGAIN: Duration = Duration::from_millis(200);
/// Timeout of one membership query.
const VOUCH_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of unknown nodes tracked at once. Others are rejected until a slot is free.
const STRANGERS_MAX: usize = 16;

impl MemberCore {
    /// Sends a request to a member, and verifies that the responder has that member's disk ID.
    pub async fn ask(
        self: &Arc<MemberCore>,
        to: &MemberIdentity,
        lane: MessageLane,
        ask: &PeerRequest,
        records: &[Bytes],
        timeout: Duration,
    ) -> Result<PeerResponse> {
        let (sender, answer) = self.ask_anybody(to, lane, ask, records, timeout).await?;
        // Disk ID 0 denotes a seed or an initial member whose disk ID is not known yet.
        let expected = to.disk == 0 || sender.sighting.disk == to.disk;
        if !expected && !mutant!("any-voter-counts") {
            return Err(NodeRefusal::OtherDisk.error(&sender.name));
        }
        Ok(answer)
    }

    /// Sends a request to the address of `to` without verifying the responder's disk ID. Returns
    /// the responder's identity and the response.
    pub async fn ask_anybody(
        self: &Arc<MemberCore>,
        to: &MemberIdentity,
        lane: MessageLane,
        ask: &PeerRequest,
        records: &[Bytes],
        timeout: Duration,
    ) -> Result<(SenderIdentity, PeerResponse)> {
        // openraft keeps running briefly after the member stops, and must not campaign meanwhile.
        self.check_running()?;
        let body = wire::encode_request(&self.me, ask, records)?;
        let sent = now();
        let bytes = relay::call(self, to, lane, body, timeout).await?;
        match ask {
            _ if to.disk == 0 => {}
            PeerRequest::Append { .. } if lane == MessageLane::Bulk => {
                self.links.record_append(number_of(to.disk), sent.elapsed());
            }
            // These responses do not wait for a disk sync, so they measure the network round trip.
            PeerRequest::Append { .. }
            | PeerRequest::Keepalive { .. }
            | PeerRequest::Vote { pre: true, .. } => {
                self.links.record_round_trip(number_of(to.disk), sent.elapsed());
            }
            _ => {}
        }
        let (sender, answer) = wire::decode_response(bytes)?;
        if !self.is_noted(&sender) {
            self.admit_opening(&sender, true)?;
        }
        check_answer(self, &sender, &answer)?;
        if let PeerResponse::Removed(failure) = answer {
            // One member's report suffices, because a removal is committed and irreversible.
            // Waiting for more is unsafe: after a forced recovery the remaining peers may all be
            // former members, which would keep running as a separate cluster.
            let error = Error::from(failure);
            self.shared.observer.removed(&error);
            self.end(&error);
            return Err(error);
        }
        let PeerResponse::Failed(failure) = answer else {
            self.refusals().remove(&sender.name);
            return Ok((sender, answer));
        };
        let error = Error::from(failure);
        if matches!(error.status(), Status::DataForeign | Status::DataLost | Status::DataLocked) {
            self.refused_by(&sender, &error);
        }
        Err(error)
    }

    /// Records that a peer rejected this node. A single peer may have stale state, so this node
    /// stops only when the leader or a majority of the other members reject it.
    pub fn refused_by(self: &Arc<MemberCore>, by: &SenderIdentity, why: &Error) {
        let mut refusals = self.refusals();
        refusals.insert(by.name.clone(), why.clone());
        let refusing = refusals.len();
        drop(refusals);
        let leader = self.role() == RaftRole::Follower { leader: number_of(by.sighting.disk) };
        if leader || refusing * 2 > self.others() {
            self.end(why);
        }
    }

    /// Returns the number of peers whose rejections count: the other voters or, while the
    /// membership is unknown, the other initial members or the seeds.
    fn others(&self) -> usize {
        let members = self.raft().map_or(0, |raft| {
            let metrics = raft.server_metrics();
            let metrics = metrics.borrow_watched();
            metrics.membership_config.membership().voter_ids().count()
        });
        match (members, self.options.founders.len()) {
            (0, 0) => self.options.seeds.len(),
            (0, founders) => founders - 1,
            (members, _) => members - 1,
        }
    }

    /// Checks the sender against the roster.
    ///
    /// # Errors
    /// See [`NodeRefusal::error`].
    pub fn admit(self: &Arc<MemberCore>, sender: &SenderIdentity) -> Result<()> {
        if self.is_noted(sender) {
            return Ok(());
        }
        self.admit_opening(sender, self.is_member(&sender.name, sender.sighting.disk))
    }

    /// Returns whether the roster already records this instance of the sender. This is the fast
    /// path for nearly all messages.
    pub fn is_noted(&self, sender: &SenderIdentity) -> bool {
        self.shared.live().state.roster.is_known(&sender.name, &sender.sighting)
    }

    /// Slow path of [`MemberCore::admit`], for a node instance that is not the latest one in the
    /// roster. On the leader, also proposes a member's new instance for the roster.
    ///
    /// `remember` adds the instance to `admitted`. It is false for requests from non-members, so
    /// that they cannot grow that set.
    fn admit_opening(
        self: &Arc<MemberCore>,
        sender: &SenderIdentity,
        remember: bool,
    ) -> Result<()> {
        sender.member().check()?;
        let term = match self.role() {
            RaftRole::Leader { term } => Some(term),
            _ => None,
        };
        let opening = (number_of(sender.sighting.disk), sender.sighting.boot);
        // No message counts before it passes this check. So on an instance's first message, the
        // match index covers only entries acknowledged before the restart. The sender's log must
        // have contained all of them at startup.
        let acknowledged = match term {
            Some(term) if !self.admitted().contains(&opening) => {
                self.acknowledged(term).get(&opening.0).copied().unwrap_or(0)
            }
            _ => 0,
        };
        let live = self.shared.live();
        let roster = &live.state.roster;
        let checked = roster.check(&sender.name, &sender.sighting, acknowledged);
        let (noted, full) =
            (roster.has(&sender.name, &sender.sighting), roster.has_no_room_for(&sender.name));
        drop(live);
        if let Err(refused) = checked {
            // The sender may have rejoined with a new disk while this member was offline, which
            // makes the local roster stale. Query the other members before rejecting it.
            let replaced =
                refused == NodeRefusal::OtherDisk && term.is_none() && is_vouched_for(self, sender);
            if !replaced {
                return Err(refused.error(&sender.name));
            }
        }
        let note = term.is_some() && !noted && self.is_member(&sender.name, sender.sighting.disk);
        if note && full {
            return Err(Error::new(
                Status::Limit,
                format!(
                    "cannot admit node {}: the limit of {KNOWN_MAX} known nodes is reached",
                    sender.name
                ),
            ));
        }
        if remember {
            self.admitted().insert(opening);
        }
        if note {
            note_sighting(self, sender);
        }
        Ok(())
    }
}

/// Proposes a node instance for the roster, unless a proposal for it is already in flight.
fn note_sighting(core: &Arc<MemberCore>, sender: &SenderIdentity) {
    let key = (sender.name.clone(), sender.sighting.boot);
    if !lock(&core.starts_being_written).insert(key.clone()) {
        return;
    }
    let (core, note) =
        (core.clone(), RosterChange::Seen { name: sender.name.clone(), sighting: sender.sighting });
    drop(spawn(async move {
        if let Err(error) = core.write_roster_change(&note).await {
            tracing::debug!(%error, "cannot record the node instance; will retry");
        }
        lock(&core.starts_being_written).remove(&key);
    }));
}

/// Authorizes a request.
///
/// # Errors
/// [`Status::Refused`] for a non-member or a term that is too far ahead. [`Status::Unavailable`]
/// for a Raft message from an unknown node that no member has vouched for yet.
pub(super) fn check(
    core: &Arc<MemberCore>,
    sender: &SenderIdentity,
    ask: &PeerRequest,
) -> Result<()> {
    let open = matches!(ask, PeerRequest::Probe | PeerRequest::Join { .. });
    if !open
        && !core.is_member(&sender.name, sender.sighting.disk)
        && !mutant!("any-node-is-obeyed")
    {
        match ask {
            PeerRequest::Append { .. }
            | PeerRequest::Keepalive { .. }
            | PeerRequest::Vote { .. }
            | PeerRequest::TakeOver { .. } => check_stranger(core, sender)?,
            PeerRequest::SnapshotBegin { .. }
            | PeerRequest::SnapshotPart { .. }
            | PeerRequest::SnapshotEnd { .. } => check_stranger(core, sender)?,
            _ => return Err(refuse(core, sender)),
        }
    }
    match ask {
        PeerRequest::Append { ballot, .. } | PeerRequest::Vote { ballot, .. } => {
            check_term(core, sender, ballot)
        }
        PeerRequest::TakeOver { ballot, .. } | PeerRequest::SnapshotEnd { ballot, .. } => {
            check_term(core, sender, ballot)
        }
        _ => Ok(()),
    }
}

/// Validates the term in a response.
///
/// # Errors
/// [`Status::Refused`] if the term is too far ahead.
fn check_answer(core: &MemberCore, sender: &SenderIdentity, answer: &PeerResponse) -> Result<()> {
    match answer {
        PeerResponse::HigherVote(ballot) | PeerResponse::Installed(ballot) => {
            check_term(core, sender, ballot)
        }
        PeerResponse::Voted { ballot, .. } => check_term(core, sender, ballot),
        _ => Ok(()),
    }
}

fn refuse(core: &MemberCore, sender: &SenderIdentity) -> Error {
    core.admission.not_member.fetch_add(1, Relaxed);
    let SenderIdentity { name, .. } = sender;
    Error::new(
        Status::Refused,
        format!(
            "node {name} with this data directory is not a member; it must join first"
        ),
    )
}

fn check_term(core: &MemberCore, sender: &SenderIdentity, ballot: &StoredVote) -> Result<()> {
    // A joining node starts at term 0, so it has to accept any term.
    let step = ballot.term.saturating_sub(core.term());
    if step <= TERM_STEP_MAX || !core.knows_members() {
        return Ok(());
    }
    core.admission.term.fetch_add(1, Relaxed);
    let why = format!(
        "cannot accept a message from node {}: it is {step} terms ahead, and the limit is \
         {TERM_STEP_MAX}",
        sender.name
    );
    Err(Error::new(Status::Refused, why))
}

/// Checks a Raft message from a leader or candidate that is not in the local membership.
fn check_stranger(core: &Arc<MemberCore>, sender: &SenderIdentity) -> Result<()> {
    let founders = &core.options.founders;
    // A node without a membership is joining or bootstrapping. It can learn the membership only
    // by accepting the leader's messages.
    let expected = founders.is_empty() || founders.iter().any(|(name, _)| *name == sender.name);
    if (expected && !core.knows_members()) || is_vouched_for(core, sender) {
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
    let key = (sender.name.clone(), sender.sighting.disk);
    let mut strangers = core.admission.strangers();
    match strangers.get(&key) {
        Some(VouchState::Vouched(at)) if at.elapsed() < VOUCHED_FOR => return true,
        Some(VouchState::Asked) => return false,
        _ => {}
    }
    strangers.retain(|_, s| !matches!(s, VouchState::Vouched(at) if at.elapsed() >= VOUCHED_FOR));
    if strangers.len() < STRANGERS_MAX {
        strangers.insert(key.clone(), VouchState::Asked);
        let core = core.clone();
        drop(spawn(async move {
            if ask_about(&core, &key).await {
                core.admission.strangers().insert(key, VouchState::Vouched(now()));
                return;
            }
            tokio::time::sleep(ASK_AGAIN).await;
            core.admission.strangers().remove(&key);
        }));
    }
    false
}

/// Queries the known members for a node's membership. If none responds, they may all have been
/// replaced, so the query falls back to the configured initial members and seeds.
async fn ask_about(core: &Arc<MemberCore>, (name, disk): &(String, u128)) -> bool {
    let ConsensusOptions { founders, seeds, name: me, address, .. } = &core.options;
    let founders = founders.iter().filter(|(founder, _)| founder != name).cloned();
    let seeds =
        seeds.iter().filter(|seed| *seed != address).map(|seed| (String::new(), seed.clone()));
    let configured = founders
        .chain(seeds)
        .map(|(name, address)| MemberIdentity { name, address, disk: 0 })
        .collect();
    let ask = PeerRequest::Vouch { name: name.clone(), disk: *disk };
    for asked in [core.members(), configured] {
        let mut answered = false;
        for member in asked.into_iter().filter(|m| m.name != *me) {
            match core.ask(&member, MessageLane::Control, &ask, &[], VOUCH_TIMEOUT).await {
                Ok(PeerResponse::Vouched(true)) => return true,
                Ok(_) => answered = true,
                Err(_) => {}
            }
        }
        if answered {
            break;
        }
    }
    tracing::warn!(
        node = name,
        "cannot confirm the node's membership; if it is a member, add current members to this \
         node's seeds"
    );
    false
}
