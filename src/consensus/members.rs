//! Cluster bootstrap, membership changes and leadership transfer.
//!
//! # Bootstrap
//!
//! Nodes start in any order, and a node with a wiped disk must not create a second cluster. So
//! only the lowest-sorting initial member initializes Raft, and only after all the others have
//! responded that they have no log. If any of them is unreachable or has a log, it does not
//! proceed. The first leader then commits the bootstrap command, [`RosterChange::Founded`], which
//! fixes the cluster incarnation and the ledger parameters before any operation is proposed.
//!
//! # Membership changes
//!
//! Voters change through Raft's joint consensus, which requires a majority of both the old and the
//! new voters and so rules out two disjoint quorums. The leader completes a change that was
//! abandoned in the joint configuration.
//!
//! A new node sends join requests to its seeds. The leader checks its join token, adds it as a
//! learner, and promotes it once it has caught up.
//!
//! A voter is removed only if a quorum of the remaining voters is healthy. The leader demotes it,
//! drops it from the membership, and finally retires its disk ID in the roster, so that it cannot
//! return with the same data directory. A leader that is to be removed transfers leadership first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{ChangeMembers, Instant as _};

use super::core::{MemberCore, RaftRole};
use super::errors::{fatal, unavailable, unreached};
use super::roster::{self, NodeRefusal, RosterChange};
use super::runtime::{now, spawn};
use super::types::{MemberIdentity, RaftEntryId, check_members};
use super::wire::{MessageLane, PeerRequest, PeerResponse, SenderIdentity, number_of};
use crate::base::mutant::mutant;
use crate::base::suggestions::did_you_mean;
use crate::base::{Error, Result, Status};
use crate::net::AdminCommand;

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay between attempts to bootstrap, to join, or to reach the leader.
const RETRY: Duration = Duration::from_millis(100);
/// Timeout of a join request, which includes sending a snapshot to the new node.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval at which the leader checks whether to record replication progress in the roster.
const MARK_EVERY: Duration = Duration::from_secs(5);
/// A member's progress is recorded once it has advanced by more than this many entries.
const MARK_AFTER: u64 = 64;
/// A voter counts as unreachable after this many times `election_max` without a response.
const SILENT_AFTER: u32 = 8;
/// Interval at which the leader checks for a stalled membership change.
const CHANGE_LOOK: Duration = Duration::from_secs(1);

/// On the leader: proposes the bootstrap command, [`RosterChange::Founded`], unless a proposal is
/// already in flight.
pub(super) fn declare(core: &Arc<MemberCore>) {
    if core.declaring.swap(true, Relaxed) {
        return;
    }
    // The first leader chooses the cluster incarnation from its random disk and instance IDs. 0 is
    // reserved for "not bootstrapped".
    let lineage = (core.options.disk ^ (u128::from(core.options.boot) << 64)).max(1);
    let note = RosterChange::Founded {
        lineage,
        params: core.options.params,
        tokens: core.options.tokens_required,
    };
    let core = core.clone();
    drop(spawn(async move {
        let last_token = core.options.first_token;
        let begun = match last_token {
            0 => Ok(()),
            _ => core.write_roster_change(&RosterChange::Succeeds { last_token }).await,
        };
        let declared = match begun {
            Ok(()) => core.write_roster_change(&note).await,
            failed => failed,
        };
        if let Err(error) = declared {
            tracing::debug!(%error, "cannot commit the bootstrap command; retrying");
            tokio::time::sleep(RETRY).await;
        }
        core.declaring.store(false, Relaxed);
        core.queue.stirred.notify_one();
    }));
}

/// On the leader: periodically records each member's replication progress in the roster, so that
/// any later leader can detect a member that restarts with a shorter log.
pub(super) async fn mark(core: Arc<MemberCore>) {
    let mut ended = core.ended();
    while ended.borrow_and_update().is_none() {
        tokio::select! {
            biased;
            _ = ended.changed() => {}
            () = tokio::time::sleep(MARK_EVERY) => {}
        }
        let RaftRole::Leader { term } = core.role() else { continue };
        let Ok((members, _)) = members(&core) else { continue };
        let acknowledged = core.acknowledged(term);
        let ends = to_mark(&core, &members, &acknowledged);
        if !ends.is_empty()
            && let Err(error) = core.write_roster_change(&RosterChange::Marked { ends }).await
        {
            tracing::debug!(%error, "cannot record replication progress; will retry");
        }
    }
}

fn to_mark(
    core: &MemberCore,
    members: &BTreeMap<u64, MemberIdentity>,
    acknowledged: &BTreeMap<u64, u64>,
) -> Vec<(String, u128, u64)> {
    let live = core.shared.live();
    let committed = live.state.applied.map_or(0, |at| at.index + 1);
    let mut ends = Vec::new();
    for (number, member) in members.iter().filter(|(number, _)| **number != core.number) {
        // Cap at the applied index, because uncommitted entries may legitimately be truncated.
        let end = acknowledged.get(number).copied().unwrap_or(0).min(committed);
        if live
            .state
            .roster
            .settled(&member.name, member.disk)
            .is_some_and(|settled| end > settled + MARK_AFTER)
        {
            ends.push((member.name.clone(), member.disk, end));
        }
    }
    ends
}

/// On the leader: completes a membership change that is stuck in joint consensus, because the
/// previous leader or the caller failed after the first step. Until the second step commits, the
/// cluster needs a majority of both the old and the new voters.
pub(super) async fn finish_changes(core: Arc<MemberCore>) {
    let mut ended = core.ended();
    let mut before = None;
    while ended.borrow_and_update().is_none() {
        tokio::select! {
            biased;
            _ = ended.changed() => {}
            () = tokio::time::sleep(CHANGE_LOOK) => {}
        }
        let begun = begun_change(&core);
        // Intervene only if the same joint configuration has lasted a whole interval. An empty
        // change makes openraft leave joint consensus.
        if begun.is_some()
            && begun == before
            && !mutant!("half-changed-voters")
            && let Ok(raft) = core.raft()
            && let Err(error) =
                raft.change_membership(ChangeMembers::AddVoterIds(BTreeSet::new()), true).await
        {
            tracing::debug!(%error, "cannot complete the membership change; will retry");
        }
        before = begun;
    }
}

/// On the leader: returns the log ID of the current membership if it is a joint configuration.
fn begun_change(core: &MemberCore) -> Option<RaftEntryId> {
    let RaftRole::Leader { .. } = core.role() else { return None };
    let metrics = core.raft().ok()?.server_metrics();
    let metrics = metrics.borrow_watched();
    let members = &metrics.membership_config;
    (*members.log_id()).filter(|_| members.membership().get_joint_config().len() > 1)
}

/// Bootstraps the cluster if this node is the initial member with the lowest name, or the seed with
/// the lowest address. See the module documentation.
///
/// The other initial members only check for an existing cluster that does not include them.
pub(super) async fn found(core: Arc<MemberCore>) {
    let options = &core.options;
    let mut founders = options.founders.clone();
    if founders.is_empty() && options.seeds.contains(&options.address) {
        founders = options.seeds.iter().map(|address| (String::new(), address.clone())).collect();
    }
    founders.sort();
    let mut ended = core.ended();
    let mut strange = BTreeSet::new();
    while !founders.is_empty() && ended.borrow_and_update().is_none() {
        match try_to_found(&core, &founders, &mut strange).await {
            Ok(true) => return,
            Ok(false) => {}
            Err(error) => core.end(&error),
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Makes one bootstrap attempt. Returns true if no further attempt is needed. `strange` collects
/// the initial members known to belong to a cluster that excludes this node.
async fn try_to_found(
    core: &Arc<MemberCore>,
    founders: &[(String, String)],
    strange: &mut BTreeSet<String>,
) -> Result<bool> {
    let raft = core.raft()?;
    let named = !core.options.founders.is_empty();
    let me = |name: &str, address: &str| {
        if named { name == core.options.name } else { address == core.options.address }
    };
    let mut members = BTreeMap::from([(core.number, core.me.member())]);
    let mut missing = false;
    for (name, address) in founders.iter().filter(|(name, address)| !me(name, address)) {
        // Require membership, not just a log: a node with a wiped disk may receive messages meant
        // for its previous disk before it learns that it is rejected.
        if core.member(core.number).is_some() {
            return Ok(true);
        }
        let to = MemberIdentity { name: name.clone(), address: address.clone(), disk: 0 };
        match probe(core, &to).await {
            Ok((sender, PeerResponse::Probed { founded: true, member: false })) => {
                missing = true;
                if named {
                    let own_name = &core.options.name;
                    let why = format!(
                        "node {own_name}: {name} belongs to a cluster that excludes this data \
                         directory, after a replacement or recovery; set `seeds` instead of \
                         `peers` to join"
                    );
                    if strange.insert(name.clone()) {
                        tracing::warn!("cannot bootstrap the cluster: {why}");
                    }
                    core.refused_by(&sender, &Error::new(Status::DataForeign, why));
                }
            }
            Ok((_, PeerResponse::Probed { founded: true, .. })) => missing = true,
            Ok((sender, _)) => {
                drop(members.insert(number_of(sender.sighting.disk), sender.member()))
            }
            Err(error) => {
                tracing::debug!(
                    %error,
                    member = %address,
                    "cannot reach an initial member; retrying"
                );
                missing = true;
            }
        }
    }
    if missing || founders.first().is_none_or(|(name, address)| !me(name, address)) {
        return Ok(false);
    }
    if members.len() != founders.len() {
        return Err(Error::new(
            Status::DataForeign,
            "cannot bootstrap the cluster: two initial members share a data directory, or one \
             is listed under two addresses",
        ));
    }
    check_members(members.values())?;
    match raft.initialize(members).await {
        Ok(()) => Ok(true),
        Err(error) => {
            tracing::debug!(%error, "cannot bootstrap the cluster; retrying");
            Ok(false)
        }
    }
}

/// Updates a sole member's address in the membership if it is missing or outdated. This turns a
/// standalone node into a cluster that others can join.
pub(super) async fn publish_address(core: Arc<MemberCore>) {
    while core.check_running().is_ok() && !core.options.address.is_empty() {
        match &core.members()[..] {
            [] => {}
            [sole] if sole.disk == core.options.disk && sole.address != core.options.address => {
                if core.is_founded()
                    && let Err(error) = try_to_publish_address(&core, sole).await
                {
                    tracing::debug!(%error, "cannot record this member's address; retrying");
                }
            }
            _ => return,
        }
        tokio::time::sleep(RETRY).await;
    }
}

async fn try_to_publish_address(core: &MemberCore, recorded: &MemberIdentity) -> Result<()> {
    // Require tokens first: joins become possible as soon as the address is recorded.
    if recorded.address.is_empty() && core.options.tokens_required {
        core.write_roster_change(&RosterChange::RequireTokens).await?;
    }
    let change = ChangeMembers::SetNodes(BTreeMap::from([(core.number, core.me.member())]));
    let changed = core.raft()?.change_membership(change, true).await;
    changed.map(drop).map_err(|e| unavailable(e.to_string()))
}

/// Queries an initial member's identity. If `to` has no name, accepts any node at that address.
async fn probe(
    core: &Arc<MemberCore>,
    to: &MemberIdentity,
) -> Result<(SenderIdentity, PeerResponse)> {
    let (sender, answer) =
        core.ask_anybody(to, MessageLane::Control, &PeerRequest::Probe, &[], PROBE_TIMEOUT).await?;
    match answer {
        PeerResponse::Probed { .. } if to.name.is_empty() || sender.name == to.name => {
            Ok((SenderIdentity { address: to.address.clone(), ..sender }, answer))
        }
        _ => Err(Error::new(
            Status::Unavailable,
            format!("node {} responded at the address of {}", sender.name, to.name),
        )),
    }
}

/// Sends join requests to the seeds until a leader admits or rejects this node. Join requests are
/// idempotent.
pub(super) async fn join(core: Arc<MemberCore>) {
    let mut seeds = core.options.seeds.clone();
    seeds.retain(|seed| *seed != core.options.address);
    let mut ended = core.ended();
    for turn in 0.. {
        if ended.borrow_and_update().is_some() || seeds.is_empty() {
            return;
        }
        let address = seeds[turn % seeds.len()].clone();
        let to = MemberIdentity { name: String::new(), address, disk: 0 };
        let ask = PeerRequest::Join { token: core.options.join_token };
        match core.ask(&to, MessageLane::Client, &ask, &[], JOIN_TIMEOUT).await {
            Ok(PeerResponse::Done) => return,
            Ok(PeerResponse::NotLeader(Some(leader)))
                if leader != core.options.address && !seeds.contains(&leader) =>
            {
                seeds.push(leader)
            }
            Ok(_) => {}
            // Only the leader checks tokens, so this rejection is final.
            Err(error) if error.status() == Status::Refused => core.end(&error),
            Err(error) => {
                tracing::debug!(%error, seed = %to.address, "cannot join the cluster; retrying")
            }
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Probes the leader until the roster records this node instance, so that even an idle node learns
/// if it is rejected. A successful response is not enough, because a leader that has not applied
/// its whole log may have a stale roster.
pub(super) async fn introduce(core: Arc<MemberCore>) {
    let Ok(raft) = core.raft() else { return };
    let mut roles = raft.server_metrics();
    let mut ended = core.ended();
    while ended.borrow_and_update().is_none() && !core.is_noted(&core.me) {
        match core.role() {
            RaftRole::Leader { .. } => {
                if let Err(refused) = core.admit(&core.me) {
                    return core.end(&refused);
                }
            }
            RaftRole::Follower { leader } => {
                if let Some(member) = core.member(leader)
                    && let Err(error) = core
                        .ask(&member, MessageLane::Control, &PeerRequest::Probe, &[], PROBE_TIMEOUT)
                        .await
                {
                    tracing::debug!(
                        %error,
                        "cannot announce this instance to the leader; retrying"
                    );
                }
            }
            RaftRole::Leaderless => {}
        }
        tokio::select! {
            biased;
            _ = roles.changed() => tokio::time::sleep(RETRY).await,
            _ = ended.changed() => {}
            () = tokio::time::sleep(PROBE_TIMEOUT) => {}
        }
    }
}

fn members(core: &MemberCore) -> Result<(BTreeMap<u64, MemberIdentity>, BTreeSet<u64>)> {
    let metrics = core.raft()?.server_metrics();
    let metrics = metrics.borrow_watched();
    let membership = metrics.membership_config.membership();
    Ok((
        membership.nodes().map(|(id, m)| (*id, m.clone())).collect(),
        membership.voter_ids().collect(),
    ))
}

/// On the leader: adds a node as a learner, and promotes it to voter once it has caught up.
pub(super) async fn admit_member(
    core: &Arc<MemberCore>,
    member: MemberIdentity,
    token: Option<[u8; 32]>,
) -> Result<()> {
    let (known, _) = members(core)?;
    if known.len() == 1 && known.values().any(|sole| sole.address != core.options.address) {
        return Err(unavailable("the leader has not recorded its address yet"));
    }
    let number = number_of(member.disk);
    if let Some(other) = known.values().find(|m| m.name == member.name && m.disk != member.disk) {
        return Err(NodeRefusal::OtherDisk.error(&other.name));
    }
    if core.shared.live().state.roster.is_retired(member.disk) {
        return Err(NodeRefusal::Removed.error(&member.name));
    }
    if core.is_voter(number) {
        return Ok(());
    }
    let raft = core.raft()?;
    let (disk, removed) = (member.disk, NodeRefusal::Removed.error(&member.name));
    if !known.contains_key(&number) {
        check_members(known.values().chain([&member]))?;
        check_token(core, &member, token).await?;
    }
    // Wait for catch-up even if the node is already a learner: its previous leader may have failed
    // midway, and promoting a voter without the log could cost the cluster its quorum.
    raft.add_learner(number, member, true).await.map_err(|e| unavailable(e.to_string()))?;
    // The node may have been removed while it was catching up.
    if core.shared.live().state.roster.is_retired(disk) {
        return Err(removed);
    }
    raft.change_membership(ChangeMembers::AddVoterIds(BTreeSet::from([number])), true)
        .await
        .map_err(|e| unavailable(e.to_string()))?;
    Ok(())
}

/// On the leader: checks the join token of a new node, if the cluster requires one.
async fn check_token(
    core: &Arc<MemberCore>,
    member: &MemberIdentity,
    token: Option<[u8; 32]>,
) -> Result<()> {
    let refused = |what: &str| {
        Err(Error::new(Status::Refused, format!("cannot admit node {}: {what}", member.name)))
    };
    if !core.shared.live().state.roster.tokens_required() {
        return Ok(());
    }
    let Some(hash) = token else {
        return refused("this cluster requires a join token");
    };
    // An unknown token writes nothing, so that guessing cannot fill the log.
    super::node::linearize(core).await?;
    let is_known = core.shared.live().state.roster.has_token(&hash);
    if is_known && !core.shared.live().state.roster.was_let_in(&hash, member.disk) {
        core.write_roster_change(&RosterChange::TokenShown {
            hash,
            node: member.name.clone(),
            disk: member.disk,
        })
        .await?;
    }
    if core.shared.live().state.roster.was_let_in(&hash, member.disk) {
        return Ok(());
    }
    refused("its join token is unknown, expired, already used, or issued for another node")
}

/// On the leader: executes an admin command.
pub(super) async fn carry_out(core: &Arc<MemberCore>, command: AdminCommand) -> Result<()> {
    let (known, voters) = members(core)?;
    let named = |name: &str| {
        let found = known.iter().find(|(_, m)| m.name == name);
        found.map(|(number, m)| (*number, m.clone())).ok_or_else(|| {
            let hint = did_you_mean(name, known.values().map(|member| member.name.as_str()));
            Error::invalid("name", format_args!("{name} is not a member{hint}"))
        })
    };
    match command {
        AdminCommand::RemoveMember(name) => {
            if core.shared.live().state.roster.is_full_of_retired() {
                let most = roster::RETIRED_MAX;
                return Err(Error::new(
                    Status::Limit,
                    format!("cannot remove the member: the limit of {most} removed members is reached"),
                ));
            }
            let (number, member) = match named(&name) {
                Ok(found) => found,
                Err(unknown) => {
                    let left = core.shared.live().state.roster.disk_of(&name);
                    return match left {
                        Some(disk) => {
                            core.write_roster_change(&RosterChange::Retired { name, disk }).await
                        }
                        None => Err(unknown),
                    };
                }
            };
            if voters.len() == 1 && voters.contains(&number) {
                return Err(Error::new(Status::Misuse, "cannot remove the last voter"));
            }
            if number == core.number {
                hand_over(core, None, &voters).await?;
                return Err(unavailable(
                    "cannot remove the leader: it has transferred leadership; retry",
                ));
            }
            remove(core, number, &member, &voters).await
        }
        AdminCommand::TransferLeader(to) => {
            let to = to.map(|name| named(&name)).transpose()?.map(|(number, _)| number);
            hand_over(core, to, &voters).await
        }
        AdminCommand::CreateJoinToken { hash, node, ttl_ms } => {
            core.write_roster_change(&RosterChange::TokenMade { hash, node, ttl_ms }).await?;
            if core.shared.live().state.roster.has_token(&hash) {
                return Ok(());
            }
            Err(Error::new(
                Status::Limit,
                format!("cannot create a join token: the limit of {} unexpired tokens is reached", roster::TOKENS_MAX),
            ))
        }
    }
}

/// On the leader: returns the `voters` that have responded recently. The leader itself always
/// qualifies.
fn answering(core: &MemberCore, voters: &BTreeSet<u64>) -> Result<BTreeSet<u64>> {
    let metrics = core.raft()?.data_metrics();
    let metrics = metrics.borrow_watched();
    let limit =
        core.options.timing.election_max * SILENT_AFTER + core.links.longest_round_trip() * 2;
    let has_answered = |number: &u64| {
        let heard = metrics.heartbeat.as_ref().and_then(|heard| heard.get(number));
        heard.is_some_and(|at| at.as_ref().is_some_and(|at| at.elapsed() < limit))
    };
    let answers = voters.iter().filter(|number| **number == core.number || has_answered(number));
    Ok(answers.copied().collect())
}

async fn remove(
    core: &Arc<MemberCore>,
    number: u64,
    member: &MemberIdentity,
    voters: &BTreeSet<u64>,
) -> Result<()> {
    let raft = core.raft()?;
    let gone = BTreeSet::from([number]);
    if voters.contains(&number) {
        let left = voters - &gone;
        let answers = answering(core, &left)?.len();
        if answers <= left.len() / 2 {
            return Err(unavailable(format!(
                "cannot remove {}: only {answers} of the other {} voters are healthy, which \
                 is not a quorum; start the unreachable members first",
                member.name,
                left.len()
            )));
        }
        raft.change_membership(ChangeMembers::RemoveVoters(gone.clone()), true)
            .await
            .map_err(|e| unavailable(e.to_string()))?;
    }
    raft.change_membership(ChangeMembers::RemoveNodes(gone), false)
        .await
        .map_err(|e| unavailable(e.to_string()))?;
    // Retire the disk last, because the steps above may need this member's acknowledgements. If
    // the write fails, repeating the command completes it.
    core.write_roster_change(&RosterChange::Retired {
        name: member.name.clone(),
        disk: member.disk,
    })
    .await
}

/// On the leader: transfers leadership to voter `to`, or to the most up-to-date healthy voter if
/// `to` is `None`. Waits until this node has stepped down.
async fn hand_over(core: &Arc<MemberCore>, to: Option<u64>, voters: &BTreeSet<u64>) -> Result<()> {
    let raft = core.raft()?;
    let answering = answering(core, voters)?;
    let furthest = || {
        let metrics = raft.data_metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics.replication.iter().flatten();
        let others =
            matched.filter(|(n, at)| answering.contains(n) && **n != core.number && at.is_some());
        others.max_by_key(|(_, at)| at.map(|a| a.index)).map(|(n, _)| *n)
    };
    let to = match to {
        // Already the leader; confirm that with a quorum.
        Some(to) if to == core.number => return super::serve::read_index(core).await.map(drop),
        Some(to) => to,
        None if voters.len() == 1 => {
            return Err(Error::new(Status::Misuse, "cannot transfer leadership: there is no other voter"));
        }
        None => {
            furthest().ok_or_else(|| unavailable("cannot transfer leadership: no other voter is reachable"))?
        }
    };
    if !voters.contains(&to) {
        return Err(Error::invalid("name", "is not a voter"));
    }
    if !answering.contains(&to) {
        return Err(unavailable("cannot transfer leadership: the target member is unreachable"));
    }
    raft.trigger().transfer_leader(to).await.map_err(fatal)?;
    let mut roles = raft.server_metrics();
    let limit = core.options.timing.election_max * 5 + core.links.append_latency(to) * 3;
    let waited = tokio::time::timeout(limit, async {
        while matches!(core.role(), RaftRole::Leader { .. }) {
            if roles.changed().await.is_err() {
                return;
            }
        }
    });
    waited.await.map_err(|_| unavailable("the leadership transfer timed out"))
}

/// Executes an admin command on the leader. Retries while the leader is unavailable, until the
/// request timeout expires.
pub(super) async fn admin(core: Arc<MemberCore>, command: AdminCommand) -> Result<()> {
    let deadline = now() + core.options.timeout;
    loop {
        let result = match core.role() {
            RaftRole::Leader { .. } => carry_out(&core, command.clone()).await,
            RaftRole::Follower { leader } => match core.member(leader) {
                Some(member) => {
                    match core
                        .ask(
                            &member,
                            MessageLane::Client,
                            &PeerRequest::Admin(command.clone()),
                            &[],
                            core.options.timeout,
                        )
                        .await
                    {
                        Ok(PeerResponse::Done) => Ok(()),
                        Ok(_) => Err(unavailable("the leader has changed")),
                        Err(error) => Err(unreached(error)),
                    }
                }
                None => Err(unavailable("the leader is unknown")),
            },
            RaftRole::Leaderless => Err(unavailable("there is no leader")),
        };
        match result {
            Err(error) if error.status() == Status::Unavailable && now() < deadline => {
                tokio::time::sleep(RETRY).await
            }
            other => return other,
        }
    }
}
