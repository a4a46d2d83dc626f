//! Replaces a leader whose process has ended, before its silence shows it.
//!
//! When a process ends, its connections close at once, and its machine refuses new ones. A follower
//! that finds both asks the others. If a majority finds the same, it stands for election without
//! waiting for the end of the leader's lease. So a firewall between two members changes nothing. A
//! machine that loses power or is cut off refuses nothing, and is replaced after its silence.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::TransferLeaderRequest;

use super::core::{MemberCore, RaftRole};
use super::encoding::{LogPosition, StoredVote};
use super::errors::fatal;
use super::types::MemberIdentity;
use super::wire::{MessageLane, PeerRequest, PeerResponse};
use crate::base::Result;
use crate::base::mutant::mutant;

/// Time limit for a look at the leader, and for the answer of another member about it.
const LOOK: Duration = Duration::from_millis(100);
/// Time in which the connections of the other members close, too.
const OTHERS_LOOK: Duration = Duration::from_millis(4);
/// Number of attempts to replace a leader, with pauses that begin at one heartbeat and double.
const ATTEMPTS: u32 = 8;

/// Looks after the leader each time a connection to another member has closed. Ends with this
/// member.
pub(super) async fn run(core: Arc<MemberCore>) {
    let mut ended = core.ended();
    while ended.borrow_and_update().is_none() {
        tokio::select! {
            biased;
            _ = ended.changed() => {}
            () = core.connection_lost.notified() => replace_dead_leader(&core).await,
        }
    }
}

/// Returns the leader that this member follows, if its process has ended.
async fn dead_leader(core: &MemberCore) -> Option<MemberIdentity> {
    let RaftRole::Follower { leader } = core.role() else { return None };
    let member = core.member(leader)?;
    let look = core.transport.is_gone(&member.name, &member.address);
    tokio::time::timeout(LOOK, look).await.unwrap_or(false).then_some(member)
}

/// Answers another follower that wants to replace the leader of the term of `ballot`. `last` is the
/// end of its log.
pub(super) async fn agrees(
    core: &MemberCore,
    ballot: StoredVote,
    last: Option<LogPosition>,
) -> Result<bool> {
    let vote = core.raft()?.server_metrics().borrow_watched().vote;
    Ok(StoredVote::from(&vote) == ballot
        && core.shared.log.ends().0 <= last
        && dead_leader(core).await.is_some())
}

/// Replaces the leader if its process has ended. Gives up when this member ends.
async fn replace_dead_leader(core: &Arc<MemberCore>) {
    let (mut ended, mut pause) = (core.ended(), core.options.timing.heartbeat);
    for _ in 0..ATTEMPTS {
        let Some(leader) = dead_leader(core).await else { return };
        if let Err(error) = stand_for(core, &leader).await {
            tracing::debug!(%error, "the leader is not replaced yet");
        }
        if tokio::time::timeout(pause, ended.changed()).await.is_ok() {
            return;
        }
        pause *= 2;
    }
}

/// Stands for election in the place of a leader if a majority agrees that its process has ended.
/// The voters do so in turn, so that they do not split the votes.
async fn stand_for(core: &Arc<MemberCore>, leader: &MemberIdentity) -> Result<()> {
    let raft = core.raft()?;
    let (vote, voters) = {
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        (metrics.vote, membership.voter_ids().collect::<Vec<_>>())
    };
    let heirs: Vec<_> = voters
        .iter()
        .filter_map(|number| core.member(*number))
        .filter(|member| member != leader)
        .collect();
    let Some(place) = heirs.iter().position(|heir| heir.disk == core.options.disk) else {
        return Ok(());
    };
    let turn = core.options.timing.heartbeat / 2 * u32::try_from(place).unwrap_or(u32::MAX);
    tokio::time::sleep(OTHERS_LOOK + turn).await;
    let ballot = StoredVote::from(&vote);
    let ask =
        PeerRequest::Vote { ballot, last: core.shared.log.ends().0, transfer: true, pre: true };
    let mut answers: FuturesUnordered<_> = heirs
        .iter()
        .filter(|heir| heir.disk != core.options.disk)
        .map(|heir| core.ask(heir, MessageLane::Control, &ask, &[], LOOK))
        .collect();
    let mut agreed = 1;
    while agreed <= voters.len() / 2 && !mutant!("leader-deposed-by-one") {
        match answers.next().await {
            Some(Ok(PeerResponse::Voted { granted: true, .. })) => agreed += 1,
            Some(_) => {}
            None => return Ok(()),
        }
    }
    if StoredVote::from(&raft.server_metrics().borrow_watched().vote) == ballot {
        tracing::info!(leader = leader.name, "the leader's process has ended: electing another");
        let own_turn = TransferLeaderRequest::new(vote, core.number, None);
        drop(raft.handle_transfer_leader(own_turn).await.map_err(fatal)?);
    }
    Ok(())
}
