//! [`PeerClient`]: sends the requests of the Raft library, openraft, to other members.
//!
//! Each request travels on a lane, so that log entries and snapshots do not delay heartbeats.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::stream::{self, FuturesOrdered, Stream, StreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};

use super::wire::{MessageLane, PeerRequest, PeerResponse, raft_id_of};
use crate::base::{Error, Result, Status};
use crate::consensus::core::MemberCore;
use crate::consensus::election::VOTE_TIMEOUT;
use crate::consensus::errors::unavailable;
use crate::consensus::log::encoding::{self, RaftPosition, StoredVote};
use crate::consensus::log::snapshot::{RaftSnapshot, SnapshotContent, parts};
use crate::consensus::proposals::commit_demand::CoalescedCommits;
use crate::consensus::runtime::now;
use crate::consensus::types::{MemberIdentity, RaftEntryId, TypeConfig, Vote};

/// Maximum number of append requests in flight to one follower.
const APPENDS_IN_FLIGHT: usize = 64;
/// Minimum timeout of an append request.
const APPEND_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum snapshot chunk size, in bytes.
const CHUNK_BYTES: usize = 512 << 10;
/// Maximum number of snapshot chunks in flight. Sending one chunk at a time would cost a round trip
/// per chunk.
const CHUNKS_IN_FLIGHT: usize = 16;

type RpcResult<T> = std::result::Result<T, RPCError<TypeConfig>>;

/// Creates the clients for openraft.
pub(crate) struct PeerClientFactory(pub Arc<MemberCore>);

/// Sends requests to one member.
#[derive(Clone)]
pub(crate) struct PeerClient {
    core: Arc<MemberCore>,
    to: MemberIdentity,
    lane: MessageLane,
}

impl RaftNetworkFactory<TypeConfig> for PeerClientFactory {
    type Network = PeerClient;

    async fn new_client(&mut self, _target: u64, node: &MemberIdentity) -> PeerClient {
        PeerClient { core: self.0.clone(), to: node.clone(), lane: MessageLane::Bulk }
    }

    async fn new_heartbeat_client(&mut self, _target: u64, node: &MemberIdentity) -> PeerClient {
        PeerClient { core: self.0.clone(), to: node.clone(), lane: MessageLane::Control }
    }

    async fn new_snapshot_client(&mut self, _target: u64, node: &MemberIdentity) -> PeerClient {
        PeerClient { core: self.0.clone(), to: node.clone(), lane: MessageLane::Snapshot }
    }
}

fn rpc_error(error: &Error) -> RPCError<TypeConfig> {
    match error.status() {
        // `Unreachable` makes openraft back off before it retries.
        Status::Io | Status::DataForeign | Status::DataLost | Status::DataLocked => {
            RPCError::Unreachable(Unreachable::from_string(error))
        }
        _ => RPCError::Network(NetworkError::from_string(error)),
    }
}

fn unexpected(response: &PeerResponse) -> Error {
    Error::new(Status::Internal, format!("unexpected response: {response:?}"))
}

fn last_entry(rpc: &AppendEntriesRequest<TypeConfig>) -> Option<RaftEntryId> {
    rpc.entries.last().map(|entry| entry.log_id).or(rpc.prev_log_id)
}

impl PeerClient {
    async fn send_request(
        &self,
        lane: MessageLane,
        request: &PeerRequest,
        records: &[bytes::Bytes],
        timeout: Duration,
    ) -> Result<PeerResponse> {
        self.core.send_request(&self.to, lane, request, records, timeout).await
    }

    async fn append(
        self,
        rpc: AppendEntriesRequest<TypeConfig>,
    ) -> RpcResult<AppendResult<TypeConfig>> {
        let records = rpc
            .entries
            .iter()
            .map(encoding::encode_entry)
            .collect::<Result<Vec<_>>>()
            .map_err(|e| rpc_error(&e))?;
        let request = PeerRequest::Append {
            ballot: (&rpc.vote).into(),
            prev: rpc.prev_log_id.map(RaftPosition::from),
            commit: rpc.leader_commit.map(RaftPosition::from),
        };
        let (links, raft_id) = (&self.core.links, raft_id_of(self.to.disk_id));
        let timeout = match self.lane {
            MessageLane::Bulk => APPEND_TIMEOUT.max(links.append_latency(raft_id) * 3),
            _ => self.core.options.timing.election_min + links.round_trip(raft_id) * 3,
        };
        let sent_at = now();
        let record = |can_wait| {
            self.core.commit_demand.record_response(raft_id, sent_at, can_wait);
        };
        let response = self
            .send_request(self.lane, &request, &records, timeout)
            .await
            .map_err(|e| rpc_error(&e))?;
        let cannot_forward = matches!(response, PeerResponse::AppendedButCannotForward);
        self.core.health.set_cannot_forward(raft_id, cannot_forward);
        match response {
            PeerResponse::Appended | PeerResponse::AppendedButCannotForward => {
                record(false);
                Ok(Ok(last_entry(&rpc)))
            }
            PeerResponse::AppendedUpTo(position) => {
                record(true);
                Ok(Ok(position.map(RaftEntryId::from)))
            }
            PeerResponse::Conflict => match rpc.prev_log_id {
                Some(log_id) => Ok(Err(AppendError::Conflict { log_id, hint: None })),
                None => Err(rpc_error(&unexpected(&response))),
            },
            PeerResponse::HigherVote(ballot) => Ok(Err(AppendError::HigherVote(ballot.into()))),
            other => Err(rpc_error(&unexpected(&other))),
        }
    }

    async fn request_vote(
        &self,
        rpc: VoteRequest<TypeConfig>,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        let last = rpc.last_log_id.map(RaftPosition::from);
        let request = PeerRequest::Vote {
            ballot: (&rpc.vote).into(),
            last,
            transfer_from: rpc.leadership_transfer_from.as_ref().map(StoredVote::from),
        };
        match self
            .send_request(MessageLane::Control, &request, &[], VOTE_TIMEOUT)
            .await
            .map_err(|e| rpc_error(&e))?
        {
            PeerResponse::Voted { ballot, last, granted } => {
                Ok(VoteResponse::new(Vote::from(ballot), last.map(RaftEntryId::from), granted))
            }
            other => Err(rpc_error(&unexpected(&other))),
        }
    }

    async fn send_snapshot(
        &self,
        ballot: StoredVote,
        snapshot: RaftSnapshot,
        timeout: Duration,
    ) -> Result<StoredVote> {
        let SnapshotContent::Stored(store) = snapshot.snapshot else {
            return Err(Error::new(Status::Internal, "cannot send a snapshot that is not stored"));
        };
        let id = self.core.options.instance_id
            ^ (self.core.next_transfer_id.fetch_add(1, Relaxed) << 32);
        let mut stored = parts(store, &self.core.shared.workers)?;
        let truncated = || Error::new(Status::Internal, "the stored snapshot is truncated");
        let header = stored.recv().await.ok_or_else(truncated)??;
        self.expect_done(&PeerRequest::SnapshotBegin { id, header }, timeout).await?;
        let mut number = 0;
        let mut in_flight = FuturesOrdered::new();
        while let Some(part) = stored.recv().await {
            for chunk in part?.chunks(CHUNK_BYTES) {
                let request = PeerRequest::SnapshotPart { id, number, bytes: chunk.to_vec() };
                // A chunk queues behind the others on the same connection, so its timeout grows
                // with the number of chunks in flight.
                let timeout = timeout * (in_flight.len() as u32 + 1);
                in_flight.push_back(async move { self.expect_done(&request, timeout).await });
                number += 1;
                if in_flight.len() == CHUNKS_IN_FLIGHT {
                    in_flight.next().await.transpose()?;
                }
            }
        }
        while in_flight.next().await.transpose()?.is_some() {}
        // Installing a large snapshot takes longer than receiving a part of it.
        match self
            .send_request(
                MessageLane::Snapshot,
                &PeerRequest::SnapshotEnd { id, parts: number, ballot },
                &[],
                timeout * 12,
            )
            .await?
        {
            PeerResponse::Installed(ballot) => Ok(ballot),
            other => Err(unexpected(&other)),
        }
    }

    async fn expect_done(&self, request: &PeerRequest, timeout: Duration) -> Result<()> {
        match self.send_request(MessageLane::Snapshot, request, &[], timeout).await? {
            PeerResponse::Done => Ok(()),
            other => Err(unexpected(&other)),
        }
    }
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = SnapshotContent;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> RpcResult<AppendResult<TypeConfig>> {
        self.clone().append(rpc).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let client = self.clone();
        let responses =
            CoalescedCommits::new(input, self.core.clone(), raft_id_of(self.to.disk_id))
                .map(move |rpc| {
                    let client = client.clone();
                    async move { (last_entry(&rpc), client.append(rpc).await) }
                })
                .buffered(APPENDS_IN_FLIGHT);
        // Close the stream at the first response that invalidates the pipelined requests after it.
        let results = stream::unfold(Some((Box::pin(responses), None)), |state| async move {
            let (mut responses, acknowledged): (_, Option<RaftEntryId>) = state?;
            let (last, response) = responses.next().await?;
            let continues = matches!(response, Ok(Ok(upto)) if upto == last);
            let result = match response {
                // The follower reports a conflict at a position that it has already acknowledged,
                // so two appends were reordered in transit. Report a network error instead. Given a
                // conflict, openraft would conclude that the follower has lost acknowledged
                // entries.
                Ok(Err(AppendError::Conflict { log_id, .. })) if Some(log_id) <= acknowledged => {
                    Err(rpc_error(&unavailable("append requests were reordered")))
                }
                other => other,
            };
            Some((result, continues.then_some((responses, last.max(acknowledged)))))
        });
        let results: BoxStream<'s, _> = Box::pin(results);
        Box::pin(async move { Ok(results) })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.request_vote(rpc).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> std::result::Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let timeout = option.hard_ttl().max(Duration::from_secs(5));
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            result = self.send_snapshot((&vote).into(), snapshot, timeout) => match result {
                Ok(ballot) => Ok(SnapshotResponse::new(ballot.into())),
                Err(error) => Err(rpc_error(&error).into()),
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        let request = PeerRequest::TransferLeader {
            ballot: rpc.from_leader().into(),
            to: *rpc.to_node_id(),
            last: rpc.last_log_id().map(|l| RaftPosition::from(*l)),
        };
        match self
            .send_request(MessageLane::Control, &request, &[], option.hard_ttl())
            .await
            .map_err(|e| rpc_error(&e))?
        {
            PeerResponse::LeaderTransferred => Ok(Ok(())),
            PeerResponse::VoteChanged { expected, actual } => {
                Ok(Err(TransferLeaderError::VoteChanged {
                    expected: expected.into(),
                    actual: actual.into(),
                }))
            }
            PeerResponse::NotFlushed { expected, actual } => {
                Ok(Err(TransferLeaderError::LogNotFlushed {
                    expected: expected.map(RaftEntryId::from),
                    actual: actual.map(RaftEntryId::from),
                }))
            }
            other => Err(rpc_error(&unexpected(&other))),
        }
    }
}
