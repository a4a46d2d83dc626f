//! Cluster bootstrap, membership changes and leadership transfer.
//!
//! # Bootstrap
//!
//! Nodes start in any order, and a node with a wiped disk must not create a second cluster. So only
//! one initial member initializes Raft: the one whose name sorts first. If the members are given as
//! seeds, their addresses are sorted instead. The chosen member waits until all other initial
//! members have responded that they have no log. A node that knows that it has lost its log neither
//! initializes Raft nor gives that response; see
//! [`ConsensusObserver::bootstrap_blocker`](super::ConsensusObserver::bootstrap_blocker).
//!
//! The first leader then commits the bootstrap command, [`RosterChange::Bootstrap`]. This command
//! sets the cluster incarnation and the ledger parameters before any operation is proposed.
//!
//! With `bootstrap_expect`, [`self::discovery`] determines the initial members instead.
//!
//! # Membership changes
//!
//! Voters change one at a time. openraft appends such a change directly, once the leader has
//! committed an entry in its term. It uses joint consensus if it cannot prove that the old and the
//! new quorums intersect. The leader completes a change that was abandoned in that state.
//!
//! A new node sends join requests to its seeds; see [`self::seeds`]. The leader checks the node's
//! join token, adds the node as a learner, and promotes it once it has caught up.
//!
//! To remove a voter, the leader demotes it, drops it from the membership, and finally marks its
//! disk ID as *retired* in the roster, so that the node cannot return with the same data directory.
//! A leader that is to be removed transfers leadership first.
//!
//! Raft keeps these changes safe, but does not keep the cluster available: Raft lets a promotion, a
//! removal or a leadership transfer rely on a member that is down. So each of these operations
//! first waits until the members that it relies on have persisted the current log; see
//! [`self::health::wait_for_catch_up`].

pub(super) mod addresses;
pub(super) mod admission;
pub(super) mod change_tracker;
pub(super) mod clocks;
pub(super) mod discovery;
pub(super) mod health;
pub(super) mod levels;
pub(super) mod limits;
pub(super) mod recovery;
pub(super) mod roster;
pub(super) mod seeds;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;

use self::health::wait_for_catch_up;
use self::roster::{NodeRejection, RosterChange};
use super::core::{MemberCore, RaftRole};
use super::errors::{fatal, no_quorum, unavailable};
use super::runtime::{now, spawn};
use super::transport::wire::{MessageLane, PeerRequest, PeerResponse, SenderIdentity, raft_id_of};
use super::types::{MemberIdentity, RaftEntryId, check_members};
use crate::base::suggestions::did_you_mean;
use crate::base::{CollectTree, Error, Result, Status};
use crate::ledger::{CLOCK_TOKENS, bootstrap_token};
use crate::net::AdminCommand;

pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay between attempts to bootstrap or to reach the leader.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Timeout of a join request, which includes sending a snapshot to the new node.
pub(super) const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval at which the leader checks whether to record replication progress in the roster.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// A member's progress is recorded once it has advanced by more than this many entries.
const PROGRESS_THRESHOLD: u64 = 64;
/// Interval at which the leader checks for a stalled membership change.
const JOINT_CONFIG_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// On the leader: proposes the bootstrap command, [`RosterChange::Bootstrap`], unless a proposal is
/// already in flight.
pub(super) fn propose_bootstrap(core: &Arc<MemberCore>) {
    if core.proposing_bootstrap.swap(true, Relaxed) {
        return;
    }
    // The first leader chooses the cluster incarnation from its random disk and instance IDs. 0 is
    // reserved for "not bootstrapped".
    let incarnation = (core.options.disk_id ^ (u128::from(core.options.instance_id) << 64)).max(1);
    let change = RosterChange::Bootstrap {
        incarnation,
        params: core.options.params,
        tokens: core.options.tokens_required,
        level: levels::initial(core),
    };
    let last_token = core.options.previous_last_token.max(token_from_clock(core));
    let core = core.clone();
    drop(spawn(async move {
        let token_written = match last_token {
            0 => Ok(()),
            _ => core.write_roster_change(&RosterChange::PredecessorToken { last_token }).await,
        };
        let result = match token_written {
            Ok(()) => core.write_roster_change(&change).await,
            failed => failed,
        };
        if let Err(error) = result {
            tracing::debug!(%error, "cannot commit the bootstrap command; retrying");
            tokio::time::sleep(RETRY_DELAY).await;
        }
        core.proposing_bootstrap.store(false, Relaxed);
        core.queue.wakeup.notify_one();
    }));
}

/// Returns the predecessor's token that makes a new cluster start at cluster time, or 0. Nobody may
/// know that the cluster has had a predecessor.
fn token_from_clock(core: &MemberCore) -> u64 {
    // A member that is merely disconnected lowers the initial level, but must not lower the tokens.
    if core.options.is_temporary || levels::lowest_connected(core) < CLOCK_TOKENS {
        return 0;
    }
    bootstrap_token(clocks::cluster_time_ms(core))
}

/// On the leader: periodically records each member's replication progress in the roster, so that
/// any later leader can detect a member that restarts with a shorter log. Each such entry is also a
/// [`super::change::DecisionCheckpoint`].
pub(super) async fn record_progress(core: Arc<MemberCore>) {
    let mut stopped = core.stopped();
    while stopped.borrow_and_update().is_none() {
        tokio::select! {
            biased;
            _ = stopped.changed() => {}
            () = tokio::time::sleep(PROGRESS_INTERVAL) => {}
        }
        let RaftRole::Leader { term } = core.role() else { continue };
        let Ok((members, _)) = members(&core) else { continue };
        let acknowledged = core.acknowledged(term);
        let ends = progress_to_record(&core, &members, &acknowledged);
        let checkpoint = core.shared.live().state.checkpoints.back().copied();
        if !ends.is_empty()
            && let Err(error) =
                core.write_roster_change(&RosterChange::Progress { ends, checkpoint }).await
        {
            tracing::debug!(%error, "cannot record replication progress; will retry");
        }
    }
}

fn progress_to_record(
    core: &MemberCore,
    members: &BTreeMap<u64, MemberIdentity>,
    acknowledged: &BTreeMap<u64, u64>,
) -> Vec<(String, u128, u64)> {
    let live = core.shared.live();
    let committed = live.state.applied.map_or(0, |at| at.index + 1);
    let mut ends = Vec::new();
    for (raft_id, member) in members.iter().filter(|(raft_id, _)| **raft_id != core.raft_id) {
        // Cap at the applied index. A member may legitimately truncate uncommitted entries, so
        // their absence after a restart would not prove data loss.
        let end = acknowledged.get(raft_id).copied().unwrap_or(0).min(committed);
        if live
            .state
            .roster
            .progress_of(&member.name, member.disk_id)
            .is_some_and(|recorded| end > recorded + PROGRESS_THRESHOLD)
        {
            ends.push((member.name.clone(), member.disk_id, end));
        }
    }
    ends
}

/// On the leader: completes a membership change that is stuck in joint consensus, as happens if the
/// previous leader or the caller fails after proposing the joint configuration. Until the final
/// configuration commits, the cluster needs a majority of both the old and the new voters.
pub(super) async fn finish_membership_changes(core: Arc<MemberCore>) {
    let mut stopped = core.stopped();
    let mut previous = None;
    while stopped.borrow_and_update().is_none() {
        tokio::select! {
            biased;
            _ = stopped.changed() => {}
            () = tokio::time::sleep(JOINT_CONFIG_CHECK_INTERVAL) => {}
        }
        let joint = joint_config_id(&core);
        // Intervene only if the same joint configuration has lasted a whole interval. An empty
        // change makes openraft leave joint consensus.
        if joint.is_some()
            && joint == previous
            && let Err(error) =
                core.change_membership(ChangeMembers::AddVoterIds(BTreeSet::new())).await
        {
            tracing::debug!(%error, "cannot complete the membership change; will retry");
        }
        previous = joint;
    }
}

/// On the leader: returns the log ID of the current membership if it is a joint configuration.
fn joint_config_id(core: &MemberCore) -> Option<RaftEntryId> {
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
pub(super) async fn bootstrap(core: Arc<MemberCore>) {
    let options = &core.options;
    let mut initial_members = options.initial_members.clone();
    if initial_members.is_empty() && options.seeds.contains(&options.address) {
        initial_members =
            options.seeds.iter().map(|address| (String::new(), address.clone())).collect();
    }
    initial_members.sort();
    if initial_members.is_empty() {
        return;
    }
    let mut foreign = BTreeSet::new();
    while core.check_running().is_ok() && core.member(core.raft_id).is_none() {
        match try_bootstrap(&core, &initial_members, &mut foreign).await {
            Ok(true) => return,
            Ok(false) => {}
            Err(error) => core.stop(&error),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Makes one bootstrap attempt. Returns true if no further attempt is needed. `foreign` collects
/// the initial members known to belong to a cluster that excludes this node.
async fn try_bootstrap(
    core: &Arc<MemberCore>,
    initial_members: &[(String, String)],
    foreign: &mut BTreeSet<String>,
) -> Result<bool> {
    let raft = core.raft()?;
    let named = !core.options.initial_members.is_empty();
    let is_self = |name: &str, address: &str| {
        if named { name == core.options.name } else { address == core.options.address }
    };
    let mut members = BTreeMap::from([(core.raft_id, core.me.member())]);
    let (mut blocked, mut unreachable) = (false, None);
    for (name, address) in initial_members.iter().filter(|(name, address)| !is_self(name, address))
    {
        // Stop trying only once this node is in the membership. Having a log is not enough: a node
        // with a wiped disk may receive entries from a leader that has not noticed the wipe. Such a
        // node must keep probing to learn that it is rejected.
        if core.member(core.raft_id).is_some() {
            return Ok(true);
        }
        let to = MemberIdentity { name: name.clone(), ..MemberIdentity::at(address.clone()) };
        match probe(core, &to).await {
            Ok((sender, PeerResponse::Probed { has_log: true, member: false })) => {
                blocked = true;
                if named {
                    let own_name = &core.options.name;
                    let reason = format!(
                        "node {own_name}: {name} belongs to a cluster that excludes this data \
                         directory, after a replacement or recovery; set `seeds` instead of \
                         `peers` to join"
                    );
                    if foreign.insert(name.clone()) {
                        tracing::warn!("cannot bootstrap the cluster: {reason}");
                    }
                    core.record_rejection(&sender, &Error::new(Status::DataForeign, reason));
                }
            }
            Ok((_, PeerResponse::Probed { has_log: true, .. })) => blocked = true,
            Ok((sender, _)) => {
                drop(members.insert(raft_id_of(sender.instance.disk_id), sender.member()))
            }
            Err(error) => {
                unreachable.get_or_insert(error);
                blocked = true;
            }
        }
    }
    if let Some(blocker) = core.shared.observer.bootstrap_blocker() {
        // Another node may still have the data, so only a node that knows no other gives up.
        if initial_members.len() == 1 && !raft.is_initialized().await.map_err(fatal)? {
            return Err(blocker);
        }
        core.report_wait(blocker.message().to_owned());
        return Ok(false);
    }
    core.report_wait(match unreachable {
        Some(error) => {
            format!(
                "cannot bootstrap a cluster yet: {}; start all initial members",
                error.message()
            )
        }
        None => "waiting for a leader to contact this node".to_owned(),
    });
    if blocked || initial_members.first().is_none_or(|(name, address)| !is_self(name, address)) {
        return Ok(false);
    }
    if members.len() != initial_members.len() {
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

/// Queries an initial member's identity. If `to` has no name, accepts any node at that address.
async fn probe(
    core: &Arc<MemberCore>,
    to: &MemberIdentity,
) -> Result<(SenderIdentity, PeerResponse)> {
    let (sender, response) = core
        .send_request_unverified(to, MessageLane::Control, &PeerRequest::Probe, &[], PROBE_TIMEOUT)
        .await?;
    match response {
        PeerResponse::Probed { .. } if to.name.is_empty() || sender.name == to.name => {
            Ok((sender, response))
        }
        _ => Err(Error::new(
            Status::Unavailable,
            format!("node {} responded at the address of node {}", sender.name, to.name),
        )),
    }
}

/// Probes the leader until the roster records this node instance (this start of the node), so that
/// even an idle node learns whether the leader rejects it. A successful response is not enough,
/// because a leader that has not applied its whole log may have a stale roster.
pub(super) async fn announce_instance(core: Arc<MemberCore>) {
    let Ok(raft) = core.raft() else { return };
    let mut roles = raft.server_metrics();
    let mut stopped = core.stopped();
    while stopped.borrow_and_update().is_none() && !core.is_recorded(&core.me) {
        match core.role() {
            RaftRole::Leader { .. } => {
                if let Err(rejection) = core.admit(&core.me) {
                    return core.stop(&rejection);
                }
            }
            RaftRole::Follower { leader } => {
                if let Some(member) = core.member(leader)
                    && let Err(error) = core
                        .send_request(
                            &member,
                            MessageLane::Control,
                            &PeerRequest::Probe,
                            &[],
                            PROBE_TIMEOUT,
                        )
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
            _ = roles.changed() => tokio::time::sleep(RETRY_DELAY).await,
            _ = stopped.changed() => {}
            () = tokio::time::sleep(PROBE_TIMEOUT) => {}
        }
    }
}

fn members(core: &MemberCore) -> Result<(BTreeMap<u64, MemberIdentity>, BTreeSet<u64>)> {
    let metrics = core.raft()?.server_metrics();
    let metrics = metrics.borrow_watched();
    let membership = metrics.membership_config.membership();
    Ok((
        membership.nodes().map(|(id, m)| (*id, m.clone())).collect_tree(),
        membership.voter_ids().collect_tree(),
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
    let raft_id = raft_id_of(member.disk_id);
    if let Some(other) =
        known.values().find(|m| m.name == member.name && m.disk_id != member.disk_id)
    {
        return Err(NodeRejection::DiskMismatch.error(&other.name));
    }
    if core.shared.live().state.roster.is_retired(member.disk_id) {
        return Err(NodeRejection::Removed.error(&member.name));
    }
    if core.is_voter(raft_id) {
        return Ok(());
    }
    if !known.contains_key(&raft_id) {
        check_token(core, &member, token).await?;
        let _guard = core.lock_membership()?;
        check_members(core.members().iter().chain([&member]))?;
        let learner = BTreeMap::from([(raft_id, member.clone())]);
        core.change_membership(ChangeMembers::AddNodes(learner)).await?;
    }
    promote(core, &member).await
}

/// On the leader: promotes a learner once it has caught up. The wait is needed because a voter that
/// receives no entries would raise the quorum size without helping to commit anything.
async fn promote(core: &MemberCore, member: &MemberIdentity) -> Result<()> {
    let learner = BTreeSet::from([raft_id_of(member.disk_id)]);
    // The second round covers the entries that were appended during the first, which may have
    // included a long snapshot transfer.
    for limit in [JOIN_TIMEOUT / 2, core.options.timeout] {
        let target = (health::log_end(core), limit);
        if wait_for_catch_up(core, &learner, target, |_| false).await?.is_empty() {
            return Err(unavailable(format!(
                "node {} has not caught up with the log; check that the leader can reach it at {}",
                member.name, member.address
            )));
        }
    }
    let _guard = core.lock_membership()?;
    // The node may have been removed while it was catching up.
    if core.shared.live().state.roster.is_retired(member.disk_id) {
        return Err(NodeRejection::Removed.error(&member.name));
    }
    core.change_membership(ChangeMembers::AddVoterIds(learner)).await
}

/// On the leader: checks the join token of a new node, if the cluster requires one.
async fn check_token(
    core: &Arc<MemberCore>,
    member: &MemberIdentity,
    token: Option<[u8; 32]>,
) -> Result<()> {
    let reject = |reason: &str| {
        let message = format!("cannot admit node {}: {reason}", member.name);
        if let Some(count) = core.admission.credentials.record("join_token") {
            tracing::warn!(reason = "join_token", address = member.address, count, "{message}");
        }
        Err(Error::new(Status::Refused, message))
    };
    if !core.shared.live().state.roster.tokens_required() {
        return Ok(());
    }
    let Some(hash) = token else {
        return reject("this cluster requires a join token");
    };
    // Nothing is written to the log for an unknown token, so that guessing tokens cannot fill the
    // log.
    super::node::linearize(core).await?;
    let is_known = core.shared.live().state.roster.has_token(&hash);
    if is_known && !core.shared.live().state.roster.has_redeemed(&hash, member.disk_id) {
        core.write_roster_change(&RosterChange::TokenPresented {
            hash,
            node: member.name.clone(),
            disk_id: member.disk_id,
        })
        .await?;
    }
    if core.shared.live().state.roster.has_redeemed(&hash, member.disk_id) {
        return Ok(());
    }
    reject("its join token is unknown, expired, already used, or issued for another node")
}

/// On the leader: executes an admin command.
pub(super) async fn execute_admin(core: &Arc<MemberCore>, command: AdminCommand) -> Result<()> {
    match command {
        AdminCommand::RemoveMember { name, force } => remove_member(core, name, force).await,
        AdminCommand::TransferLeader(None) => transfer_leadership(core, None).await,
        AdminCommand::TransferLeader(Some(name)) => {
            let to = find_member(core, &name)?;
            transfer_leadership(core, Some(&to)).await?;
            // On slow disks, a third member can win the election. `admin` then repeats the command.
            let has_leader = |role| role != RaftRole::Leaderless;
            let leader = match wait_for_role(core, core.options.timeout, has_leader).await? {
                RaftRole::Leader { .. } => Some(core.raft_id),
                RaftRole::Follower { leader } => Some(leader),
                RaftRole::Leaderless => None,
            };
            if leader != Some(raft_id_of(to.disk_id)) {
                return Err(unavailable(format!(
                    "cannot transfer leadership: {name} has not been elected"
                )));
            }
            Ok(())
        }
        AdminCommand::FinishUpgrade => levels::finish_upgrade(core).await,
        AdminCommand::RaiseLimit { limit, value } => limits::raise(core, limit, value).await,
        AdminCommand::CreateJoinToken { hash, node, ttl_ms } => {
            core.write_roster_change(&RosterChange::TokenCreated { hash, node, ttl_ms }).await?;
            if core.shared.live().state.roster.has_token(&hash) {
                return Ok(());
            }
            Err(Error::new(
                Status::Limit,
                format!(
                    "cannot create a join token: the limit of {} unexpired tokens is reached",
                    roster::TOKENS_MAX
                ),
            ))
        }
    }
}

fn find_member(core: &MemberCore, name: &str) -> Result<MemberIdentity> {
    core.check_running()?;
    let known = core.members();
    known.iter().find(|member| member.name == name).cloned().ok_or_else(|| {
        let hint = did_you_mean(name, known.iter().map(|member| member.name.as_str()));
        Error::not_found("name", format_args!("{name} is not a member{hint}"))
    })
}

async fn remove_member(core: &Arc<MemberCore>, name: String, force: bool) -> Result<()> {
    if core.shared.live().state.roster.is_retired_list_full() {
        let max_retired = roster::RETIRED_MAX;
        return Err(Error::new(
            Status::Limit,
            format!(
                "cannot remove the member: the limit of {max_retired} removed members is reached"
            ),
        ));
    }
    let guard = core.lock_membership()?;
    let member = match find_member(core, &name) {
        Ok(member) => member,
        Err(unknown) => {
            // An earlier attempt may have removed the member but failed to retire its disk ID.
            let disk_id = core.shared.live().state.roster.disk_of(&name).ok_or(unknown)?;
            return core.write_roster_change(&RosterChange::Retired { name, disk_id }).await;
        }
    };
    let (raft_id, (_, voters)) = (raft_id_of(member.disk_id), members(core)?);
    let is_voter = voters.contains(&raft_id);
    if is_voter && voters.len() == 1 {
        return Err(Error::new(Status::Misuse, "cannot remove the last voter"));
    }
    if is_voter && !force {
        check_removal(core, &member, &voters).await?;
    }
    if raft_id == core.raft_id {
        transfer_leadership(core, None).await?;
        return Err(unavailable("cannot remove the leader: it has transferred leadership; retry"));
    }
    // The steps run in their own task, so that they continue if the caller gives up.
    let (task_core, timeout) = (core.clone(), core.options.timeout);
    let removal = spawn(async move {
        let _guard = guard;
        remove(&task_core, member, is_voter).await
    });
    match tokio::time::timeout(timeout, removal).await {
        Ok(Ok(result)) => result,
        _ => Err(unavailable(format!("the removal of member {name} is waiting for a quorum"))),
    }
}

/// On the leader: checks that removing the voter `member` does not endanger the quorum. The removal
/// is allowed if all remaining voters are healthy. It is also allowed if `member` is unhealthy and
/// a majority of the remaining voters is healthy.
async fn check_removal(
    core: &MemberCore,
    member: &MemberIdentity,
    voters: &BTreeSet<u64>,
) -> Result<()> {
    // A voter that failed a moment ago still has the whole log, and would look healthy. So append a
    // no-op entry, which only live voters can persist.
    let (no_op, timeout) =
        (RosterChange::Progress { ends: Vec::new(), checkpoint: None }, core.options.timeout);
    let written = tokio::time::timeout(timeout, core.write_roster_change(&no_op)).await;
    written.map_err(|_| unavailable("the leader has lost its quorum"))??;
    let raft_id = raft_id_of(member.disk_id);
    let remaining = voters - &BTreeSet::from([raft_id]);
    // Half the timeout, so that the caller receives the rejection before its request times out.
    let target = (health::log_end(core), timeout / 2);
    let healthy = wait_for_catch_up(core, voters, target, |up| remaining.is_subset(up)).await?;
    let unhealthy: Vec<String> =
        (&remaining - &healthy).iter().filter_map(|id| Some(core.member(*id)?.name)).collect();
    let keeps_quorum = unhealthy.len() * 2 < remaining.len();
    if unhealthy.is_empty() || (keeps_quorum && !healthy.contains(&raft_id)) {
        return Ok(());
    }
    let (verb, unhealthy) = (if unhealthy.len() == 1 { "is" } else { "are" }, unhealthy.join(", "));
    Err(Error::new(
        Status::Unsafe,
        format!(
            "cannot remove member {}: {unhealthy} {verb} not healthy, so the removal would \
             endanger the quorum; start or remove {unhealthy} first, or force the removal",
            member.name
        ),
    ))
}

async fn remove(core: &MemberCore, member: MemberIdentity, is_voter: bool) -> Result<()> {
    let MemberIdentity { name, disk_id, .. } = member;
    let removed = BTreeSet::from([raft_id_of(disk_id)]);
    if is_voter {
        core.change_membership(ChangeMembers::RemoveVoters(removed.clone())).await?;
    }
    core.change_membership(ChangeMembers::RemoveNodes(removed)).await?;
    // Retire the disk ID last, because the steps above may need this member's acknowledgements. If
    // the write fails, repeating the command completes the removal.
    core.write_roster_change(&RosterChange::Retired { name, disk_id }).await
}

/// On the leader: waits until a successor has caught up, and returns its Raft ID. The successor is
/// voter `to`, or the most up-to-date other voter if `to` is `None`. The leader accepts no writes
/// during a transfer, so it must not start the transfer before the successor has caught up.
async fn wait_for_successor(core: &MemberCore, to: Option<&MemberIdentity>) -> Result<u64> {
    let (_, mut candidates) = members(core)?;
    candidates
        .retain(|id| *id != core.raft_id && to.is_none_or(|to| raft_id_of(to.disk_id) == *id));
    if candidates.is_empty() {
        return Err(match to {
            Some(to) => Error::invalid("name", format_args!("{} is not a voter", to.name)),
            None => {
                Error::new(Status::Misuse, "cannot transfer leadership: there is no other voter")
            }
        });
    }
    let target = (health::log_end(core), core.options.timeout / 2);
    let caught_up = wait_for_catch_up(core, &candidates, target, |up| !up.is_empty()).await?;
    caught_up.into_iter().max_by_key(|id| health::persisted_end(core, *id)).ok_or_else(|| {
        let who = to.map_or("every other voter", |to| &to.name);
        // Not `Unavailable`, which is retried until the caller blames the whole cluster.
        let message = format!("cannot transfer leadership: {who} is unreachable or lagging");
        Error::new(Status::Unsafe, message)
    })
}

/// On the leader: transfers leadership to voter `to`, or to the most up-to-date healthy voter if
/// `to` is `None`. Waits until this node has stepped down.
async fn transfer_leadership(core: &Arc<MemberCore>, to: Option<&MemberIdentity>) -> Result<()> {
    if to.is_some_and(|to| to.disk_id == core.options.disk_id) {
        // Already the leader; confirm that with a quorum.
        return super::transport::serve::read_index(core).await.map(drop);
    }
    let (to, raft) = (wait_for_successor(core, to).await?, core.raft()?);
    let _suspension = core.commit_releases().await;
    raft.trigger().transfer_leader(to).await.map_err(fatal)?;
    let limit = core.options.timing.election_max * 5 + core.links.append_latency(to) * 3;
    let has_stepped_down = |role| !matches!(role, RaftRole::Leader { .. });
    if !has_stepped_down(wait_for_role(core, limit, has_stepped_down).await?) {
        return Err(unavailable("the leadership transfer timed out"));
    }
    Ok(())
}

/// Waits for at most `limit` until this member's role is as expected. Returns its role then.
async fn wait_for_role(
    core: &MemberCore,
    limit: Duration,
    is_expected: impl Fn(RaftRole) -> bool,
) -> Result<RaftRole> {
    let mut roles = core.raft()?.server_metrics();
    let wait = async { while !is_expected(core.role()) && roles.changed().await.is_ok() {} };
    let _ = tokio::time::timeout(limit, wait).await;
    Ok(core.role())
}

/// On the leader: transfers leadership to a voter that has disk space, if there is one. Asking
/// first keeps leadership from circulating among members whose disks are all full.
pub(super) async fn transfer_to_voter_with_space(core: &Arc<MemberCore>) {
    let Ok((members, voters)) = members(core) else { return };
    let ask = async |voter: MemberIdentity| {
        let (request, timeout) = (PeerRequest::HasSpace, core.options.timeout);
        let response = core.send_request(&voter, MessageLane::Client, &request, &[], timeout).await;
        matches!(response, Ok(PeerResponse::HasSpace(true))).then_some(voter)
    };
    let mut responses = FuturesUnordered::new();
    for (raft_id, member) in members {
        if raft_id != core.raft_id && voters.contains(&raft_id) {
            responses.push(ask(member));
        }
    }
    while let Some(response) = responses.next().await {
        let Some(successor) = response else { continue };
        if transfer_leadership(core, Some(&successor)).await.is_ok() {
            tracing::warn!(to = successor.name, "disk is full; transferred leadership");
            return;
        }
    }
}

/// Executes an admin command on the leader. Retries while the leader is unavailable, until the
/// request timeout expires.
pub(super) async fn admin(core: Arc<MemberCore>, command: AdminCommand) -> Result<()> {
    let deadline = now() + core.options.timeout;
    let mut maybe_applied = false;
    loop {
        let role = core.role();
        let result = match role {
            RaftRole::Leader { .. } => execute_admin(&core, command.clone()).await,
            RaftRole::Follower { leader } => match core.member(leader) {
                Some(member) => {
                    match core
                        .send_request(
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
                        Err(error) if error.status() == Status::Io => Err(no_quorum(error)),
                        Err(error) => Err(error),
                    }
                }
                None => Err(unavailable("the leader is unknown")),
            },
            RaftRole::Leaderless => Err(no_quorum(unavailable("there is no leader"))),
        };
        match result {
            Err(error) if error.status() == Status::Unavailable && now() < deadline => {
                maybe_applied |= role != RaftRole::Leaderless;
                tokio::time::sleep(RETRY_DELAY).await
            }
            Err(error) if maybe_applied => return Err(AdminCommand::error_of_retry(error)),
            other => return other,
        }
    }
}
