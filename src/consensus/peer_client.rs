//! [`PeerClient`]: sends openraft's requests to other members.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::stream::{self, FuturesOrdered, Stream, StreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::error::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendError,
    StreamAppendResult, TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};

use super::ballot_runtime::BALLOT_LIMIT;
use super::commit_demand::MergedCommits;
use super::core::MemberCore;
use super::encoding::{self, LogPosition, StoredVote};
use super::runtime::now;
use super::snapshot::{RaftSnapshot, SnapshotContent, parts};
use super::types::{MemberIdentity, RaftEntryId, TypeConfig, Vote};
use super::wire::{MessageLane, PeerRequest, PeerResponse, number_of};
use crate::base::{Error, Result, Status};

/// Maximum number of append requests in flight to one follower.
const PIPELINE: usize = 64;
/// Minimum timeout of an append request.
const APPEND_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum snapshot chunk size, in bytes.
const CHUNK: usize = 512 << 10;
/// Maximum number of snapshot chunks in flight. One at a time would cost a round trip each.
const CHUNKS_IN_FLIGHT: usize = 16;

type RpcResult<T> = std::result::Result<T, RPCError<TypeConfig>>;

/// Creates the clients for openraft.
pub(super) struct PeerClientFactory(pub Arc<MemberCore>);

/// Sends requests to one member.
#[derive(Clone)]
pub(super) struct PeerClient {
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

fn failed(error: &Error) -> RPCError<TypeConfig> {
    match error.status() {
        // `Unreachable` makes openraft back off before it retries.
        Status::Io | Status::DataForeign | Status::DataLost | Status::DataLocked => {
            RPCError::Unreachable(Unreachable::from_string(error))
        }
        _ => RPCError::Network(NetworkError::from_string(error)),
    }
}

fn unexpected(answer: &PeerResponse) -> Error {
    Error::new(Status::Internal, format!("unexpected response: {answer:?}"))
}

impl PeerClient {
    async fn ask(
        &self,
        lane: MessageLane,
        ask: &PeerRequest,
        records: &[bytes::Bytes],
        timeout: Duration,
    ) -> Result<PeerResponse> {
        self.core.ask(&self.to, lane, ask, records, timeout).await
    }

    async fn append(
        self,
        rpc: AppendEntriesRequest<TypeConfig>,
    ) -> RpcResult<AppendEntriesResponse<TypeConfig>> {
        let records = rpc
            .entries
            .iter()
            .map(encoding::encode_entry)
            .collect::<Result<Vec<_>>>()
            .map_err(|e| failed(&e))?;
        let ask = PeerRequest::Append {
            ballot: (&rpc.vote).into(),
            prev: rpc.prev_log_id.map(LogPosition::from),
            commit: rpc.leader_commit.map(LogPosition::from),
        };
        let (links, number) = (&self.core.links, number_of(self.to.disk));
        let timeout = match self.lane {
            MessageLane::Bulk => APPEND_TIMEOUT.max(links.append_latency(number) * 3),
            _ => self.core.options.timing.election_min + links.round_trip(number) * 3,
        };
        let sent = now();
        let note = |can_wait| {
            self.core.commit_demand.note_answer(number, sent, can_wait);
        };
        match self.ask(self.lane, &ask, &records, timeout).await.map_err(|e| failed(&e))? {
            PeerResponse::Appended => {
                note(false);
                Ok(AppendEntriesResponse::Success)
            }
            PeerResponse::AppendedUpTo(place) => {
                note(true);
                Ok(AppendEntriesResponse::PartialSuccess(place.map(RaftEntryId::from)))
            }
            PeerResponse::Conflict => Ok(AppendEntriesResponse::Conflict),
            PeerResponse::HigherVote(ballot) => {
                Ok(AppendEntriesResponse::HigherVote(ballot.into()))
            }
            other => Err(failed(&unexpected(&other))),
        }
    }

    async fn ballot(&self, rpc: VoteRequest<TypeConfig>) -> RpcResult<VoteResponse<TypeConfig>> {
        let last = rpc.last_log_id.map(LogPosition::from);
        let ask = PeerRequest::Vote {
            ballot: (&rpc.vote).into(),
            last,
            transfer: rpc.leadership_transfer,
            pre: false,
        };
        match self
            .ask(MessageLane::Control, &ask, &[], BALLOT_LIMIT)
            .await
            .map_err(|e| failed(&e))?
        {
            PeerResponse::Voted { ballot, last, granted } => {
                Ok(VoteResponse::new(Vote::from(ballot), last.map(RaftEntryId::from), granted))
            }
            other => Err(failed(&unexpected(&other))),
        }
    }

    async fn send_snapshot(
        &self,
        ballot: StoredVote,
        snapshot: RaftSnapshot,
        timeout: Duration,
    ) -> Result<StoredVote> {
        let SnapshotContent::Stored(store) = snapshot.snapshot else {
            return Err(Error::new(
                Status::Internal,
                "cannot send a snapshot that is not stored",
            ));
        };
        let id = self.core.options.boot ^ (self.core.transfers.fetch_add(1, Relaxed) << 32);
        let mut stored = parts(store, &self.core.shared.workers)?;
        let gone = || Error::new(Status::Internal, "the stored snapshot is truncated");
        let about = stored.recv().await.ok_or_else(gone)??;
        self.expect_done(&PeerRequest::SnapshotBegin { id, about }, timeout).await?;
        let mut number = 0;
        let mut in_flight = FuturesOrdered::new();
        while let Some(part) = stored.recv().await {
            for chunk in part?.chunks(CHUNK) {
                let request = PeerRequest::SnapshotPart { id, number, bytes: chunk.to_vec() };
                // A chunk queues behind the others on the same connection.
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
            .ask(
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

    async fn expect_done(&self, ask: &PeerRequest, timeout: Duration) -> Result<()> {
        match self.ask(MessageLane::Snapshot, ask, &[], timeout).await? {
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
    ) -> RpcResult<AppendEntriesResponse<TypeConfig>> {
        self.clone().append(rpc).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<StreamAppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let link = self.clone();
        let answers = MergedCommits::new(input, self.core.clone(), number_of(self.to.disk))
            .map(move |rpc| {
                let link = link.clone();
                let prev = rpc.prev_log_id;
                let last = rpc.entries.last().map_or(prev, |e| Some(e.log_id));
                async move { (prev, last, link.append(rpc).await) }
            })
            .buffered(PIPELINE);
        // Close the stream at the first response that invalidates the pipelined requests after it.
        let results = stream::unfold(Some((Box::pin(answers), None)), |going_on| async move {
            let (mut answers, had): (_, Option<RaftEntryId>) = going_on?;
            let (prev, last, answer) = answers.next().await?;
            let (result, goes_on) = match answer {
                Ok(AppendEntriesResponse::Success) => (Ok(Ok(last)), true),
                Ok(AppendEntriesResponse::PartialSuccess(upto)) => (Ok(Ok(upto)), upto == last),
                Ok(AppendEntriesResponse::HigherVote(vote)) => {
                    (Ok(Err(StreamAppendError::HigherVote(vote))), false)
                }
                // Two appends were reordered in transit. If this were reported as a conflict,
                // openraft would conclude that the follower has lost acknowledged entries.
                Ok(AppendEntriesResponse::Conflict) if prev.is_some() && prev <= had => (
                    Err(failed(&Error::new(
                        Status::Unavailable,
                        "append requests were reordered",
                    ))),
                    false,
                ),
                Ok(AppendEntriesResponse::Conflict) => match prev {
                    Some(prev) => (Ok(Err(StreamAppendError::Conflict(prev))), false),
                    None => (
                        Err(failed(&Error::new(
                            Status::Internal,
                            "the follower rejected the first log entry",
                        ))),
                        false,
                    ),
                },
                Err(error) => (Err(error), false),
            };
            Some((result, goes_on.then_some((answers, last.max(had)))))
        });
        let results: BoxStream<'s, _> = Box::pin(results);
        Box::pin(async move { Ok(results) })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.ballot(rpc).await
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
            sent = self.send_snapshot((&vote).into(), snapshot, timeout) => match sent {
                Ok(ballot) => Ok(SnapshotResponse::new(ballot.into())),
                Err(error) => Err(failed(&error).into()),
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        let ask = PeerRequest::TakeOver {
            ballot: rpc.from_leader().into(),
            to: *rpc.to_node_id(),
            last: rpc.last_log_id().map(|l| LogPosition::from(*l)),
        };
        match self
            .ask(MessageLane::Control, &ask, &[], option.hard_ttl())
            .await
            .map_err(|e| failed(&e))?
        {
            PeerResponse::TakenOver => Ok(Ok(())),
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
            other => Err(failed(&unexpected(&other))),
        }
    }
}
