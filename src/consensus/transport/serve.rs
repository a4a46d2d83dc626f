//! [`PeerServer`]: handles the requests that a member receives from other nodes.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use openraft::raft::{
    AppendEntriesRequest, AppendError, TransferLeaderError, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};
use openraft::{ReadPolicy, Snapshot};
use tokio::sync::oneshot;

use super::peer_transport::PeerResponseFuture;
use super::relay;
use super::wire::{self, PeerRequest, PeerResponse, SenderIdentity};
use crate::base::{Error, FeatureLevel, Result, Status};
use crate::consensus::core::{MemberCore, RaftRole};
use crate::consensus::election::fast_failover;
use crate::consensus::errors::{error_for_peers, fatal, unavailable, undecodable};
use crate::consensus::log::encoding::{self, RaftPosition};
use crate::consensus::log::snapshot::{ClusterSnapshotHeader, IncomingSnapshot, SnapshotContent};
use crate::consensus::members;
use crate::consensus::members::roster::NodeRejection;
use crate::consensus::members::{admission, discovery, health, levels};
use crate::consensus::proposals::authorization;
use crate::consensus::proposals::batch::{Authority, Forwarding, Submitter};
use crate::consensus::proposals::early_releases::ReleaseOrigin;
use crate::consensus::proposals::proposer::has_foreground_op;
use crate::consensus::types::{RaftEntryId, Vote};
use crate::ledger::Request;

/// Handles peer requests for a member. Until that member has started, every request fails with
/// [`Status::Unavailable`].
#[derive(Clone, Default)]
pub struct PeerServer(Arc<OnceLock<Weak<MemberCore>>>);

impl PeerServer {
    /// Handles one request. `from` is the name and disk ID of the connection's peer, if known. The
    /// future must be polled inside the member's runtime.
    pub fn serve(&self, from: Option<(String, u128)>, body: Bytes) -> PeerResponseFuture {
        match self.0.get() {
            Some(core) => match core.upgrade() {
                Some(core) => serve(core, Origin::Connection(from), body),
                None => Box::pin(async { Err(Status::Closed.into()) }),
            },
            None => {
                Box::pin(async { Err(Error::new(Status::Unavailable, "the node is starting")) })
            }
        }
    }

    /// Returns a rejection if the node `name` belongs to an incarnation from before a recovery, and
    /// `None` otherwise. Checking the disk ID is not enough: the recovery may have used a state
    /// from before the node joined, and the roster then has no record of the node.
    pub(crate) fn reject_former(&self, name: &str, incarnation: u128) -> Option<Result<Bytes>> {
        let core = self.0.get()?.upgrade()?;
        let is_former = core.shared.live().state.roster.is_retired(incarnation);
        is_former.then(|| {
            let response = PeerResponse::Removed((&NodeRejection::Removed.error(name)).into());
            wire::encode_response(&core.me, &response, core.clocks.own_ms()).map(Bytes::from)
        })
    }

    /// Returns whether a node is in the local membership. While the membership is unknown, returns
    /// true for every node.
    pub(crate) fn is_known_node(&self, name: &str, disk_id: u128) -> bool {
        let core = self.0.get().and_then(Weak::upgrade);
        core.is_none_or(|core| !core.has_membership() || core.is_member(name, disk_id))
    }

    /// Checks that a node at this feature level can read the locally applied ledger.
    ///
    /// # Errors
    /// [`Status::Refused`] if the node's release is too old.
    pub(crate) fn check_level(&self, name: &str, level: FeatureLevel) -> Result<()> {
        let core = self.0.get().and_then(Weak::upgrade);
        core.map_or(Ok(()), |core| levels::check_node(&core, name, level))
    }

    /// Reports a closed peer connection, which may trigger a fast failover.
    pub(crate) fn connection_lost(&self) {
        if let Some(core) = self.0.get().and_then(Weak::upgrade) {
            core.connection_lost.notify_one();
        }
    }

    pub(crate) fn bind(&self, core: &Arc<MemberCore>) {
        drop(self.0.set(Arc::downgrade(core)));
    }
}

/// The path by which a request arrived.
enum Origin {
    /// Directly from the connection's peer, with its name and disk ID if known.
    Connection(Option<(String, u128)>),
    /// Through a *relay*, a member that forwarded the request. The relay is trusted to name the
    /// sender correctly.
    Relay,
}

/// Handles one request. The future is boxed because relayed requests make this recursive.
fn serve(core: Arc<MemberCore>, origin: Origin, body: Bytes) -> PeerResponseFuture {
    Box::pin(authorize_and_handle(core, origin, body))
}

async fn authorize_and_handle(core: Arc<MemberCore>, origin: Origin, body: Bytes) -> Result<Bytes> {
    let (sender, request, records) = wire::decode_request(body).map_err(undecodable)?;
    let is_relayed = matches!(origin, Origin::Relay);
    if let Origin::Connection(Some((name, disk_id))) = origin
        && (name.as_str(), disk_id) != (sender.name.as_str(), sender.instance.disk_id)
    {
        return Err(Error::new(
            Status::InvalidArgument,
            "cannot accept the message: its sender is not the node that opened the connection",
        ));
    }
    // A stopped member must not accept or reject other nodes, because its list of known nodes may
    // be stale.
    core.check_running().map_err(error_for_peers)?;
    let response = match core
        .admit(&sender)
        .and_then(|()| admission::check(&core, &sender, &request))
    {
        Ok(()) => handle_request(&core, &sender, request, records, is_relayed)
            .await
            .map_err(error_for_peers)?,
        Err(rejection) if core.shared.live().state.roster.is_retired(sender.instance.disk_id) => {
            PeerResponse::Removed((&rejection).into())
        }
        Err(rejection) => PeerResponse::Failed((&rejection).into()),
    };
    wire::encode_response(&core.me, &response, core.clocks.own_ms()).map(Bytes::from)
}

async fn handle_request(
    core: &Arc<MemberCore>,
    sender: &SenderIdentity,
    request: PeerRequest,
    records: Vec<Bytes>,
    is_relayed: bool,
) -> Result<PeerResponse> {
    let raft = core.raft()?;
    Ok(match request {
        PeerRequest::Append { ballot, prev, commit } => {
            let entries = records.iter().map(encoding::decode_entry).collect::<Result<Vec<_>>>()?;
            let rpc = AppendEntriesRequest {
                vote: ballot.into(),
                prev_log_id: prev.map(RaftEntryId::from),
                entries,
                leader_commit: commit.map(RaftEntryId::from),
            };
            let appended = raft.append_entries(rpc).await.map_err(fatal)?;
            if !matches!(appended, Err(AppendError::HigherVote(_))) {
                core.record_leader_message();
            }
            match appended {
                Ok(_) if health::cannot_forward(core) => PeerResponse::AppendedButCannotForward,
                Ok(_) if core.needs_commits() => PeerResponse::Appended,
                Ok(last) => PeerResponse::AppendedUpTo(last.map(RaftPosition::from)),
                Err(AppendError::Conflict { .. }) => PeerResponse::Conflict,
                Err(AppendError::HigherVote(vote)) => PeerResponse::HigherVote((&vote).into()),
            }
        }
        PeerRequest::ConfirmExit { ballot, last } => {
            PeerResponse::Agrees(fast_failover::confirms_leader_exit(core, ballot, last).await?)
        }
        PeerRequest::PreVote { last } => PeerResponse::Agrees(core.grants_pre_vote(last)),
        PeerRequest::Keepalive { ballot, round_trip_ms } => {
            core.record_keepalive(ballot, Duration::from_millis(round_trip_ms));
            PeerResponse::Done
        }
        PeerRequest::Relay { .. } | PeerRequest::Relayed if is_relayed => {
            return Err(Error::new(
                Status::InvalidArgument,
                "cannot relay the request: another member has already relayed it",
            ));
        }
        PeerRequest::Relay { to, lane, timeout_ms } => {
            let timeout = Duration::from_millis(timeout_ms);
            PeerResponse::Relayed(relay::forward(core, to, lane, &records, timeout).await?)
        }
        PeerRequest::Relayed => {
            let inner = records.into_iter().next().unwrap_or_default();
            PeerResponse::Relayed(serve(core.clone(), Origin::Relay, inner).await?.into())
        }
        PeerRequest::Vote { ballot, last, transfer_from } => {
            let mut rpc = VoteRequest::new(Vote::from(ballot), last.map(RaftEntryId::from));
            // openraft rejects vote requests for some time after each message from the leader. This
            // *leader lease* outlasts the election timeout (see `election`), and would delay a
            // failover. openraft does not apply the leader lease to leadership transfers, so mark
            // the request as a transfer if this member no longer has a live leader.
            let deposed = if core.has_live_leader() { transfer_from } else { core.ballot() };
            rpc.leadership_transfer_from = deposed.map(Vote::from);
            let _in_progress = core.begin_vote();
            let voted = raft.vote(rpc).await;
            let VoteResponse { vote, vote_granted: granted, last_log_id } = voted.map_err(fatal)?;
            PeerResponse::Voted {
                ballot: (&vote).into(),
                last: last_log_id.map(RaftPosition::from),
                granted,
            }
        }
        PeerRequest::TransferLeader { ballot, to, last } => {
            let rpc = TransferLeaderRequest::new(ballot.into(), to, last.map(RaftEntryId::from));
            match raft.handle_transfer_leader(rpc).await.map_err(fatal)? {
                Ok(()) => PeerResponse::LeaderTransferred,
                Err(TransferLeaderError::VoteChanged { expected, actual }) => {
                    PeerResponse::VoteChanged {
                        expected: (&expected).into(),
                        actual: (&actual).into(),
                    }
                }
                Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
                    PeerResponse::NotFlushed {
                        expected: expected.map(RaftPosition::from),
                        actual: actual.map(RaftPosition::from),
                    }
                }
            }
        }
        PeerRequest::SnapshotBegin { id, header } => {
            ClusterSnapshotHeader::from_part(&header)?;
            let mut incoming = IncomingSnapshot::start(id, &core.shared.workers)?;
            incoming.push(header).await?;
            // A new transfer supersedes any unfinished one.
            *core.incoming_snapshot.lock().await = Some(incoming);
            PeerResponse::Done
        }
        PeerRequest::SnapshotPart { id, number, bytes } => {
            let mut slot = core.incoming_snapshot.lock().await;
            let pushed = match slot.as_mut() {
                // The header was part 0, so the sender's part `n` is part `n + 1` here.
                Some(incoming) if incoming.id == id && incoming.next == number + 1 => {
                    incoming.push(bytes).await
                }
                _ => Err(unavailable("cannot receive the snapshot: a part is missing")),
            };
            if pushed.is_err() {
                *slot = None;
            }
            pushed?;
            PeerResponse::Done
        }
        PeerRequest::SnapshotEnd { id, parts, ballot } => {
            let incoming =
                core.incoming_snapshot.lock().await.take_if(|i| i.id == id && i.next == parts + 1);
            let Some(incoming) = incoming else {
                return Err(unavailable("cannot receive the snapshot: a part is missing"));
            };
            let (header, state) = incoming.finish().await?;
            let snapshot = Snapshot {
                meta: header.meta()?,
                snapshot: SnapshotContent::Received(Box::new(state)),
            };
            let installed =
                raft.install_full_snapshot(ballot.into(), snapshot).await.map_err(fatal)?;
            PeerResponse::Installed((&installed.vote).into())
        }
        PeerRequest::Operations { client, ops, early, timeout_ms } => {
            if has_foreground_op(&ops) {
                core.commit_demand.record_request(wire::raft_id_of(sender.instance.disk_id));
            }
            let timeout = Duration::from_millis(timeout_ms).min(core.options.timeout);
            // A member of a release before 0.4 marks its clients only by their names.
            let authority = if records == wire::FOR_A_CLIENT || client != sender.name {
                Authority::Client { checked_in: core.established_term() }
            } else {
                Authority::Member
            };
            let from = Submitter {
                client: client.into(),
                authority,
                timeout,
                forwarding: Forwarding::Dropped,
                reservation: None,
            };
            operations(core, &from, ops, &early).await?
        }
        PeerRequest::HasSpace => {
            let snapshot_bytes = core.shared.snapshot_bytes.load(Relaxed);
            PeerResponse::HasSpace(core.shared.disk_space.rejection(snapshot_bytes).is_none())
        }
        PeerRequest::ReadIndex => {
            core.commit_demand.record_request(wire::raft_id_of(sender.instance.disk_id));
            match read_index(core).await {
                Ok(index) => PeerResponse::ReadIndex(index),
                Err(_) => PeerResponse::NotLeader(None),
            }
        }
        PeerRequest::Probe => {
            let has_log = raft.is_initialized().await.map_err(fatal)?;
            if has_log && !core.has_membership() {
                // The membership is read from openraft's metrics, which lag the log slightly. Until
                // the metrics catch up, the sender would wrongly be reported as a non-member.
                return Err(unavailable("the node is still loading the membership"));
            }
            // A lost log forbids a bootstrap too, but cannot tell that the sender is no member.
            let has_lost_log = !has_log && core.shared.observer.bootstrap_blocker().is_some();
            let is_member = core.member(wire::raft_id_of(sender.instance.disk_id)).is_some();
            PeerResponse::Probed {
                has_log: has_log || has_lost_log,
                member: is_member || has_lost_log,
            }
        }
        PeerRequest::Discover => discovery::respond(core, sender).await?,
        PeerRequest::Vouch { name, disk_id } => PeerResponse::Vouched(
            core.members().iter().any(|m| m.name == name && m.disk_id == disk_id),
        ),
        PeerRequest::Call(payload) => {
            let observer = core.shared.observer.clone();
            let response = tokio::task::spawn_blocking(move || observer.handle_call(&payload));
            PeerResponse::Call(response.await.map_err(|e| unavailable(e.to_string()))??)
        }
        PeerRequest::Join { token } => match core.role() {
            RaftRole::Leader { .. } if core.is_bootstrapped() => {
                to_response(members::admit_member(core, sender.member(), token).await)
            }
            _ => not_leader(core),
        },
        PeerRequest::Admin(command) => match core.role() {
            RaftRole::Leader { .. } => to_response(members::execute_admin(core, command).await),
            _ => not_leader(core),
        },
    })
}

fn to_response(result: Result<()>) -> PeerResponse {
    match result {
        Ok(()) => PeerResponse::Done,
        Err(error) => PeerResponse::Failed((&error).into()),
    }
}

fn not_leader(core: &MemberCore) -> PeerResponse {
    let leader = match core.role() {
        RaftRole::Follower { leader } => core.member(leader),
        _ => None,
    };
    PeerResponse::NotLeader(leader.map(|m| m.address))
}

async fn operations(
    core: &Arc<MemberCore>,
    from: &Submitter,
    ops: Vec<Request>,
    early: &[bool],
) -> Result<PeerResponse> {
    // Never forward twice: two nodes that each believe the other is the leader would bounce the
    // operations back and forth.
    if !matches!(core.role(), RaftRole::Leader { .. }) {
        return Ok(not_leader(core));
    }
    let waiting: Vec<_> = ops
        .into_iter()
        .enumerate()
        .map(|(i, request)| {
            let (tx, rx) = oneshot::channel();
            let (from, request) = match authorization::admit_forwarded(core, from, request) {
                Ok(admitted) => admitted,
                Err(error) => {
                    drop(tx.send(Err(error)));
                    return rx;
                }
            };
            let callback = Box::new(move |result| drop(tx.send(result)));
            if early.get(i).copied().unwrap_or(false) {
                core.submit_early(&from, ReleaseOrigin::Connection, request, callback);
            } else {
                core.queue.submit(&from, request, callback);
            }
            rx
        })
        .collect();
    let mut results = Vec::with_capacity(waiting.len());
    for rx in waiting {
        results.push(match rx.await {
            Ok(result) => result.map_err(|error| (&error_for_peers(error)).into()),
            // The queue dropped the operation. The sender retries the operation with the next
            // leader.
            Err(_) => return Err(unavailable("this member is no longer the leader")),
        });
    }
    Ok(PeerResponse::Operations(results))
}

/// On the leader: returns the index that a member must apply before a linearizable read. The read
/// then observes everything acknowledged before this call.
pub(crate) async fn read_index(core: &Arc<MemberCore>) -> Result<u64> {
    if core.is_yielding() {
        // This leader has lost its quorum and is withholding heartbeats so that the others can
        // elect a new leader. Confirming the read would send heartbeats and prevent that election.
        return Err(unavailable("the leader has lost its quorum"));
    }
    let releases = core.early_releases.pending();
    core.queue.end_hold();
    let (last, _) = core.shared.log.ends();
    let (at, _) = core
        .raft()?
        .get_read_log_id(ReadPolicy::ReadIndex)
        .await
        .map_err(|_| unavailable("no quorum has confirmed the leader"))?;
    // Lock releases may be acknowledged before they commit (see `early_releases`), so Raft's read
    // index may not cover them. Wait for the releases that were pending when the read started. Then
    // raise the index so that it covers every applied entry, and every entry that was in the log
    // when the read started.
    core.early_releases.wait_for(&releases).await;
    let applied = core.shared.live().state.applied;
    let ends = [last, applied].into_iter().flatten().map(|position| position.index);
    Ok(ends.fold(at.log_id().index, u64::max))
}
