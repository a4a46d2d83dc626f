//! Fast failover: starts an election as soon as a quorum finds the leader's port closed.
//!
//! Detecting a crashed leader by timeout takes hundreds of milliseconds. But when a process exits,
//! the kernel immediately closes its connections and refuses new ones. So when a follower's
//! connection to the leader closes, the follower tries to reconnect. If the new connection is
//! refused, the follower asks the other voters to run the same check. If a quorum agrees, the
//! follower campaigns at once. It does not wait for the election timeout, or for the leader lease
//! during which followers normally reject vote requests. Followers take turns, to avoid a split
//! vote.
//!
//! The election is an ordinary Raft election, so a false positive cannot violate safety. Because a
//! quorum must agree, a firewall that blocks only one follower cannot cause an election. A machine
//! that loses power or is partitioned does not respond at all, not even with a refusal, and is
//! detected by the timeouts in [`crate::consensus::election`].

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::TransferLeaderRequest;

use crate::base::Result;
use crate::consensus::core::{MemberCore, RaftRole};
use crate::consensus::errors::fatal;
use crate::consensus::log::encoding::{RaftPosition, StoredVote};
use crate::consensus::transport::wire::{MessageLane, PeerRequest, PeerResponse};
use crate::consensus::types::MemberIdentity;

/// Timeout for probing the leader's port, and for another member's confirmation, in addition to
/// the measured round trips.
const PROBE_TIMEOUT_MIN: Duration = Duration::from_millis(100);
/// Delay before asking the other voters, so that they have seen their own connections to the leader
/// close.
const DISCONNECT_DELAY: Duration = Duration::from_millis(4);
/// Maximum number of failover attempts. The backoff starts at one heartbeat interval and doubles.
const ATTEMPTS: u32 = 8;

/// Checks the leader whenever a peer connection closes. Exits when the member stops.
pub(crate) async fn run(core: Arc<MemberCore>) {
    let mut stopped = core.stopped();
    while stopped.borrow_and_update().is_none() {
        tokio::select! {
            biased;
            _ = stopped.changed() => {}
            () = core.connection_lost.notified() => replace_dead_leader(&core).await,
        }
    }
}

fn probe_timeout(core: &MemberCore) -> Duration {
    PROBE_TIMEOUT_MIN + core.round_trip() * 2
}

/// On a follower: returns the leader if its process has exited.
async fn dead_leader(core: &MemberCore) -> Option<MemberIdentity> {
    let RaftRole::Follower { leader } = core.role() else { return None };
    let member = core.member(leader)?;
    let probe = core.transport.has_exited(&member.name, &member.address);
    tokio::time::timeout(probe_timeout(core), probe).await.unwrap_or(false).then_some(member)
}

/// Returns whether so many voters have exited that the others are no quorum.
pub(crate) async fn has_quorum_exited(core: &MemberCore) -> Result<bool> {
    let metrics = core.raft()?.server_metrics();
    let voters =
        Vec::from_iter(metrics.borrow_watched().membership_config.membership().voter_ids());
    let mut exited = 0;
    for member in voters.iter().filter(|id| **id != core.raft_id).filter_map(|id| core.member(*id))
    {
        // A leader stays connected to every voter. Behind a proxy, that is the only sign.
        let has_left = matches!(core.role(), RaftRole::Leader { .. })
            && !core.transport.is_connected(&member.name);
        let probe = core.transport.has_exited(&member.name, &member.address);
        if has_left || tokio::time::timeout(probe_timeout(core), probe).await == Ok(true) {
            exited += 1;
        }
    }
    Ok(exited > 0 && 2 * exited >= voters.len())
}

/// Returns whether this member agrees that another follower, the candidate, may start an election.
/// Three conditions must hold. This member follows the term and leader that `ballot` names. The
/// candidate's log, which ends at `last`, is not behind this member's log. This member also finds
/// the leader's port closed.
pub(crate) async fn confirms_leader_exit(
    core: &MemberCore,
    ballot: StoredVote,
    last: Option<RaftPosition>,
) -> Result<bool> {
    let vote = core.raft()?.server_metrics().borrow_watched().vote;
    Ok(StoredVote::from(&vote) == ballot
        && core.shared.log.ends().0 <= last
        && dead_leader(core).await.is_some())
}

/// Attempts failover while the leader's process is down. Returns early if this member stops.
async fn replace_dead_leader(core: &Arc<MemberCore>) {
    let (mut stopped, mut backoff) = (core.stopped(), core.options.timing.heartbeat);
    for _ in 0..ATTEMPTS {
        let Some(leader) = dead_leader(core).await else { return };
        if let Err(error) = campaign(core, &leader).await {
            tracing::debug!(%error, "fast failover attempt failed");
        }
        if tokio::time::timeout(backoff, stopped.changed()).await.is_ok() {
            return;
        }
        backoff *= 2;
    }
}

/// Campaigns if a quorum confirms that the leader's process has exited. Voters start half a
/// heartbeat interval plus a round trip apart, to avoid a split vote.
async fn campaign(core: &Arc<MemberCore>, leader: &MemberIdentity) -> Result<()> {
    let raft = core.raft()?;
    let (vote, voters) = {
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        (metrics.vote, membership.voter_ids().collect::<Vec<_>>())
    };
    let successors: Vec<_> = voters
        .iter()
        .filter_map(|raft_id| core.member(*raft_id))
        .filter(|member| member != leader)
        .collect();
    let Some(rank) =
        successors.iter().position(|successor| successor.disk_id == core.options.disk_id)
    else {
        return Ok(());
    };
    let turn = core.options.timing.heartbeat / 2 + core.round_trip();
    let stagger = turn * u32::try_from(rank).unwrap_or(u32::MAX);
    tokio::time::sleep(DISCONNECT_DELAY + stagger).await;
    let ballot = StoredVote::from(&vote);
    let request = PeerRequest::ConfirmExit { ballot, last: core.shared.log.ends().0 };
    // The voter runs its own probe. The request takes one round trip, after up to three to connect.
    let timeout = probe_timeout(core) + core.round_trip() * 4;
    let mut responses: FuturesUnordered<_> = successors
        .iter()
        .filter(|successor| successor.disk_id != core.options.disk_id)
        .map(|successor| core.send_request(successor, MessageLane::Control, &request, &[], timeout))
        .collect();
    let mut confirmations = 1;
    while confirmations <= voters.len() / 2 {
        match responses.next().await {
            Some(Ok(PeerResponse::Agrees(true))) => confirmations += 1,
            Some(_) => {}
            None => return Ok(()),
        }
    }
    // Another election may have started while this member waited for its turn.
    if StoredVote::from(&raft.server_metrics().borrow_watched().vote) == ballot {
        tracing::info!(
            leader = leader.name,
            "the leader's process has exited; starting an election"
        );
        core.begin_election(ballot.term);
        // A leadership transfer to this member itself starts an election that bypasses the leader
        // lease.
        let self_transfer = TransferLeaderRequest::new(vote, core.raft_id, None);
        drop(raft.handle_transfer_leader(self_transfer).await.map_err(fatal)?);
    }
    Ok(())
}
