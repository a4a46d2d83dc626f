//! Admission of messages between nodes: only members are obeyed. A valid certificate alone is
//! not enough.
//!
//! Any node may send [`PeerRequest::Probe`] and [`PeerRequest::Join`]. All other requests are
//! for members, which are identified by name and data directory. A member that was away may not
//! know the newest members yet. Before it accepts messages of an unknown node, it asks the
//! members that it knows.
//!
//! A member's own requests are here as well, because their answers are admitted in the same way.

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

/// Maximum step by which a message may raise this node's term. Terms rise by one with each
/// election. A larger step comes from a broken sender, and could use up all terms.
const TERM_STEP_MAX: u64 = 1 << 24;
/// Time for which the confirmation of a member by another one is valid.
const VOUCHED_FOR: Duration = Duration::from_secs(60);
/// Pause before the members are asked about the same node again.
const ASK_AGAIN: Duration = Duration::from_millis(200);
/// Timeout of a question to a member about a node.
const VOUCH_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of unknown nodes in `strangers`. Others have to wait.
const STRANGERS_MAX: usize = 16;

impl MemberCore {
    /// Sends a request to a member, and checks that the answer comes from the member's disk.
    pub async fn ask(
        self: &Arc<MemberCore>,
        to: &MemberIdentity,
        lane: MessageLane,
        ask: &PeerRequest,
        records: &[Bytes],
        timeout: Duration,
    ) -> Result<PeerResponse> {
        let (sender, answer) = self.ask_anybody(to, lane, ask, records, timeout).await?;
        let expected = to.disk == 0 || sender.sighting.disk == to.disk;
        if !expected && !mutant!("any-voter-counts") {
            return Err(NodeRefusal::OtherDisk.error(&sender.name));
        }
        Ok(answer)
    }

    /// Sends a request to the address of `to`, and returns the answer with the identity of the
    /// node that gave it.
    pub async fn ask_anybody(
        self: &Arc<MemberCore>,
        to: &MemberIdentity,
        lane: MessageLane,
        ask: &PeerRequest,
        records: &[Bytes],
        timeout: Duration,
    ) -> Result<(SenderIdentity, PeerResponse)> {
        // openraft continues for a while after the end, and would stand for election.
        self.check_running()?;
        let body = wire::encode_request(&self.me, ask, records)?;
        let sent = now();
        let bytes = relay::call(self, to, lane, body, timeout).await?;
        match ask {
            _ if to.disk == 0 => {}
            PeerRequest::Append { .. } if lane == MessageLane::Bulk => {
                self.links.record_append(number_of(to.disk), sent.elapsed());
            }
            // Their responses wait for no disk.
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
            // One member's word is enough: it has this from the log, and nothing undoes it. After a
            // recovery the others may all be former members, who would go on without it.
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

    /// Takes note that another member refuses this node. One member may be wrong. So this node
    /// ends only when the leader refuses it, or when more than half of the other members do.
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

    /// Returns the number of other nodes whose refusals count: the other voters or, while no
    /// members are known, the other founders or the seeds.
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

    /// Checks that messages of this sender may be accepted.
    ///
    /// # Errors
    /// As [`NodeRefusal::error`].
    pub fn admit(self: &Arc<MemberCore>, sender: &SenderIdentity) -> Result<()> {
        if self.is_noted(sender) {
            return Ok(());
        }
        self.admit_opening(sender, self.is_member(&sender.name, sender.sighting.disk))
    }

    /// Returns whether the log already has this start of the sender. That is so for nearly all
    /// messages.
    pub fn is_noted(&self, sender: &SenderIdentity) -> bool {
        self.shared.live().state.roster.is_known(&sender.name, &sender.sighting)
    }

    /// As [`MemberCore::admit`], for a start that is not the last one in the log. A leader has
    /// a member's start written to the log. `remember` adds the start to `admitted`; it is
    /// false for nodes that are not members, so that they leave nothing behind.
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
        // Every message passes here before it counts. At the first message of a start, these
        // are therefore the entries that the member acknowledged before that start.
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
            // This member may have been away while the sender's disk was replaced, and still
            // know the old disk. Then the other members are asked.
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
                    "node {}: {KNOWN_MAX} nodes are remembered, which is the limit",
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

/// Writes a start of a node to the log. While that is under way, further calls for the same
/// start do nothing.
fn note_sighting(core: &Arc<MemberCore>, sender: &SenderIdentity) {
    let key = (sender.name.clone(), sender.sighting.boot);
    if !lock(&core.starts_being_written).insert(key.clone()) {
        return;
    }
    let (core, note) =
        (core.clone(), RosterChange::Seen { name: sender.name.clone(), sighting: sender.sighting });
    drop(spawn(async move {
        if let Err(error) = core.write_roster_change(&note).await {
            tracing::debug!(%error, "a node's sighting is not noted yet");
        }
        lock(&core.starts_being_written).remove(&key);
    }));
}

/// Checks that the sender may make this request.
///
/// # Errors
/// [`Status::Refused`] for a node that is not a member; [`Status::Unavailable`] while the
/// members are being asked about it.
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

/// Checks the term in a member's answer.
///
/// # Errors
/// [`Status::Refused`] for a term that is too far ahead.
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
            "node {name} is no member of this cluster, with this data directory: it may only ask to join"
        ),
    )
}

fn check_term(core: &MemberCore, sender: &SenderIdentity, ballot: &StoredVote) -> Result<()> {
    // A new node begins at term 0, whatever the cluster's term is.
    let step = ballot.term.saturating_sub(core.term());
    if step <= TERM_STEP_MAX || !core.knows_members() {
        return Ok(());
    }
    core.admission.term.fetch_add(1, Relaxed);
    let why = format!(
        "node {} is {step} terms ahead, more than {TERM_STEP_MAX}: it is not believed",
        sender.name
    );
    Err(Error::new(Status::Refused, why))
}

/// Checks a node that acts as leader or candidate, and that this member does not know as a
/// member.
fn check_stranger(core: &Arc<MemberCore>, sender: &SenderIdentity) -> Result<()> {
    let founders = &core.options.founders;
    // While this node knows no members, it is joining a cluster or founding one with others. It
    // must then accept the messages of their leader.
    let expected = founders.is_empty() || founders.iter().any(|(name, _)| *name == sender.name);
    if (expected && !core.knows_members()) || is_vouched_for(core, sender) {
        return Ok(());
    }
    core.admission.not_member.fetch_add(1, Relaxed);
    Err(unavailable(format!(
        "node {} is no member as far as this one knows; the others are being asked",
        sender.name
    )))
}

/// Returns whether a member has lately confirmed that this node is one, too. If none has, the
/// members are asked.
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

/// Asks the known members whether a node is a member. If none of them answers, they may all
/// have been replaced. Then the founders and seeds of this node's options are asked.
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
        "a node acts as a member, but no known member confirms that it is one; if it is, add current members to this node's seeds"
    );
    false
}
