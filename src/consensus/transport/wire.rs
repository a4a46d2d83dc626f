//! The peer protocol: requests, responses and their wire format, which is independent of openraft's
//! serialization.
//!
//! A message consists of the sender's identity and a request or response, optionally followed by
//! length-prefixed *records*, such as log entries. A *ballot* is a Raft vote: a term, and the
//! candidate or leader of that term.

use bytes::{Buf, Bytes};

use crate::base::codec::{self, Decode, Encode, EnvelopeKind};
use crate::base::{Error, Result, Status, WireError};
use crate::consensus::log::encoding::{RaftPosition, StoredVote};
use crate::consensus::members::roster::NodeInstance;
use crate::consensus::types::MemberIdentity;
use crate::ledger::{OpResult, Request};
use crate::net::AdminCommand;

/// Maximum size of a message without its trailing records, in bytes.
const HEADER_CAP: usize = 16 << 20;

/// The records that follow the [`PeerRequest::Operations`] of a client. They tell it from a member
/// of the same name. Releases before 0.4 ignore them, but could not have decoded another field.
pub(crate) static FOR_A_CLIENT: [Bytes; 1] = [Bytes::new()];

/// Traffic class of a message. Each lane has its own connection, to avoid head-of-line blocking.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum MessageLane {
    /// Votes, heartbeats and membership requests.
    Control,
    /// Log appends.
    Bulk,
    /// Snapshots.
    Snapshot,
    /// Forwarded operations and reads.
    Client,
}

/// Sender of a message.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct SenderIdentity {
    pub name: String,
    pub address: String,
    pub client_address: String,
    pub instance: NodeInstance,
}

impl SenderIdentity {
    pub fn member(&self) -> MemberIdentity {
        MemberIdentity {
            name: self.name.clone(),
            address: self.address.clone(),
            client_address: self.client_address.clone(),
            disk_id: self.instance.disk_id,
        }
    }
}

/// Derives a node's Raft ID from its disk ID, the random identifier of its data directory. A node
/// with a new disk is thus a different member.
pub(crate) fn raft_id_of(disk_id: u128) -> u64 {
    match disk_id as u64 ^ (disk_id >> 64) as u64 {
        0 => 1,
        n => n,
    }
}

#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(crate) enum PeerRequest {
    /// AppendEntries, or a heartbeat if there are no entries. The entry records follow the message.
    Append {
        ballot: StoredVote,
        prev: Option<RaftPosition>,
        commit: Option<RaftPosition>,
    },
    /// RequestVote.
    Vote {
        ballot: StoredVote,
        last: Option<RaftPosition>,
        /// The leader that has handed over to the candidate. Its followers grant the vote even
        /// during the leader lease (see [`crate::consensus::election`]).
        transfer_from: Option<StoredVote>,
    },
    TransferLeader {
        ballot: StoredVote,
        to: u64,
        last: Option<RaftPosition>,
    },
    SnapshotBegin {
        id: u64,
        header: Vec<u8>,
    },
    SnapshotPart {
        id: u64,
        number: u64,
        bytes: Vec<u8>,
    },
    SnapshotEnd {
        id: u64,
        parts: u64,
        ballot: StoredVote,
    },
    Operations {
        /// The client or member whose turn the operations take. See also [`FOR_A_CLIENT`].
        client: String,
        ops: Vec<Request>,
        /// For each operation, whether the leader may acknowledge it before it is durable. This
        /// applies only to lock releases.
        early: Vec<bool>,
        timeout_ms: u64,
    },
    /// Requests the index that a member must apply before a linearizable read.
    ReadIndex,
    /// Queries the receiver's identity, and whether the receiver has a Raft log.
    Probe,
    /// Requests that the sender be added as a voter. `token` is the digest of the sender's join
    /// token.
    Join {
        token: Option<[u8; 32]>,
    },
    Admin(AdminCommand),
    /// Queries whether the node with this name and disk ID is a member.
    Vouch {
        name: String,
        disk_id: u128,
    },
    /// A payload for [`crate::consensus::ConsensusObserver::handle_call`].
    Call(Vec<u8>),
    /// Shows that the leader is alive. The leader sends this request over a slow link while the
    /// last heartbeat is still awaiting its response.
    Keepalive {
        ballot: StoredVote,
        round_trip_ms: u64,
    },
    /// Requests that the receiver forward the request in the first record to member `to`.
    Relay {
        to: u64,
        lane: MessageLane,
        timeout_ms: u64,
    },
    /// Delivers another member's request, which is in the first record.
    Relayed,
    /// Requests the nodes that the receiver would choose as the initial members of a new cluster;
    /// see [`crate::consensus::members::discovery`].
    Discover,
    /// Queries whether the receiver has enough disk space for new sessions and locks.
    HasSpace,
    /// Queries whether the receiver would vote for a candidate whose log ends at `last`.
    PreVote {
        last: Option<RaftPosition>,
    },
    /// Queries whether the leader of `ballot` has exited; see
    /// [`crate::consensus::election::fast_failover`].
    ConfirmExit {
        ballot: StoredVote,
        last: Option<RaftPosition>,
    },
}

#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(crate) enum PeerResponse {
    /// All entries are persisted. The leader must send this follower each new commit index
    /// immediately.
    Appended,
    /// The entries are persisted up to this position. A follower on which no caller is waiting for
    /// commits sends this response instead of `Appended`, even if it has persisted all entries. The
    /// leader may then delay sending new commit indexes to that follower.
    AppendedUpTo(Option<RaftPosition>),
    Conflict,
    HigherVote(StoredVote),
    Voted {
        ballot: StoredVote,
        last: Option<RaftPosition>,
        granted: bool,
    },
    LeaderTransferred,
    VoteChanged {
        expected: StoredVote,
        actual: StoredVote,
    },
    NotFlushed {
        expected: Option<RaftPosition>,
        actual: Option<RaftPosition>,
    },
    Installed(StoredVote),
    Operations(Vec<OpResult>),
    ReadIndex(u64),
    /// The node is not the leader and did not execute the request. Holds the leader's address, if
    /// known.
    NotLeader(Option<String>),
    /// `has_log` is set if the responder has a log, and `member` is set if the requester is in the
    /// responder's membership.
    Probed {
        has_log: bool,
        member: bool,
    },
    Done,
    Failed(WireError),
    /// Whether the queried node is in the responder's membership.
    Vouched(bool),
    /// The response to [`PeerRequest::Call`].
    Call(Vec<u8>),
    /// The requester's disk was permanently removed from the cluster.
    Removed(WireError),
    /// The encoded response to a relayed request.
    Relayed(Vec<u8>),
    /// The responder's `bootstrap_expect` setting, and the nodes that it would choose as initial
    /// members.
    Candidates {
        expect: u64,
        candidates: Vec<MemberIdentity>,
    },
    /// The responder already has a log, so it takes part in no bootstrap.
    Bootstrapped,
    /// Like `Appended`, from a follower whose forwarded operations do not reach the leader.
    AppendedButCannotForward,
    HasSpace(bool),
    /// The response to [`PeerRequest::PreVote`] and [`PeerRequest::ConfirmExit`].
    Agrees(bool),
}

fn encode<T: Encode>(sender: &SenderIdentity, message: &T, records: &[Bytes]) -> Result<Vec<u8>> {
    let mut out = Vec::with_capacity(160 + records.iter().map(|r| r.len() + 4).sum::<usize>());
    out.extend_from_slice(&[0; 4]);
    codec::encode_into(EnvelopeKind::Consensus, &(sender, message), &mut out)?;
    let head = (out.len() - 4) as u32;
    out[..4].copy_from_slice(&head.to_le_bytes());
    for record in records {
        out.extend_from_slice(&(record.len() as u32).to_le_bytes());
        out.extend_from_slice(record);
    }
    Ok(out)
}

fn decode<T: Decode<()>>(mut bytes: Bytes) -> Result<(SenderIdentity, T, Vec<Bytes>)> {
    let head = take_record(&mut bytes)?;
    let (sender, message) = codec::decode(EnvelopeKind::Consensus, &head, HEADER_CAP)?;
    let mut records = Vec::new();
    while !bytes.is_empty() {
        records.push(take_record(&mut bytes)?);
    }
    Ok((sender, message, records))
}

fn take_record(bytes: &mut Bytes) -> Result<Bytes> {
    let truncated = || Error::new(Status::DataCorrupt, "the peer message is truncated");
    if bytes.len() < 4 {
        return Err(truncated());
    }
    let length = bytes.get_u32_le() as usize;
    if bytes.len() < length {
        return Err(truncated());
    }
    Ok(bytes.split_to(length))
}

/// Encodes a request, followed by `records`.
pub(crate) fn encode_request(
    sender: &SenderIdentity,
    request: &PeerRequest,
    records: &[Bytes],
) -> Result<Vec<u8>> {
    encode(sender, request, records)
}

pub(crate) fn decode_request(bytes: Bytes) -> Result<(SenderIdentity, PeerRequest, Vec<Bytes>)> {
    decode(bytes)
}

/// Encodes a response, with the sender's wall clock in Unix ms.
pub(crate) fn encode_response(
    sender: &SenderIdentity,
    response: &PeerResponse,
    unix_ms: u64,
) -> Result<Vec<u8>> {
    encode(sender, &(response, unix_ms), &[])
}

pub(crate) fn decode_response(bytes: Bytes) -> Result<(SenderIdentity, PeerResponse, u64)> {
    decode(bytes).map(|(sender, (response, unix_ms), _)| (sender, response, unix_ms))
}

/// Fuzz target: decodes arbitrary bytes as a request and as a response. A decodable request must
/// survive a round trip unchanged.
#[cfg(any(test, tenure_fuzz))]
#[allow(clippy::unwrap_used)]
pub(crate) fn fuzz_message(bytes: Bytes) {
    if let Ok((sender, request, records)) = decode_request(bytes.clone()) {
        let again =
            decode_request(encode_request(&sender, &request, &records).unwrap().into()).unwrap();
        assert_eq!(again, (sender, request, records));
    }
    let _ = decode_response(bytes);
}

/// Encodes a join request from the node with this name and disk ID.
#[cfg(any(test, tenure_fuzz))]
#[allow(clippy::unwrap_used)]
pub(crate) fn encode_join_request(name: &str, disk_id: u128, address: String) -> Vec<u8> {
    let instance =
        NodeInstance { disk_id, open_count: 1, instance_id: 1, ..NodeInstance::default() };
    encode_request(
        &SenderIdentity { name: name.into(), address, client_address: String::new(), instance },
        &PeerRequest::Join { token: None },
        &[],
    )
    .unwrap()
}

/// Returns the error in an encoded response, if any.
#[cfg(any(test, tenure_fuzz))]
#[allow(clippy::unwrap_used)]
pub(crate) fn failure(response: Vec<u8>) -> Option<Error> {
    if let PeerResponse::Failed(failure) = decode_response(response.into()).unwrap().1 {
        Some(failure.into())
    } else {
        None
    }
}

/// Returns whether the bytes decode as a message and re-encode identically.
#[cfg(test)]
pub(crate) fn is_message(bytes: &[u8]) -> bool {
    let whole = || Bytes::copy_from_slice(bytes);
    let again = [
        decode_request(whole())
            .and_then(|(sender, request, records)| encode_request(&sender, &request, &records)),
        decode_response(whole())
            .and_then(|(sender, response, unix_ms)| encode_response(&sender, &response, unix_ms)),
    ];
    again.iter().any(|again| again.as_deref().is_ok_and(|again| again == bytes))
}

/// Returns sample encoded requests and responses.
#[cfg(any(test, tenure_fuzz))]
#[allow(clippy::unwrap_used)]
pub(crate) fn sample_messages() -> Vec<Vec<u8>> {
    use crate::ledger::Outcome;
    let sender = SenderIdentity {
        name: "a".into(),
        address: "h:1".into(),
        client_address: String::new(),
        instance: NodeInstance { disk_id: 9, ..NodeInstance::default() },
    };
    let ballot = StoredVote { term: 1, node: 2, elected: true };
    let operation =
        Request { session: crate::base::SessionId(1), seq: 4, op: crate::ledger::Op::RenewSession };
    let requests = [
        PeerRequest::Append { ballot, prev: Some(RaftPosition::default()), commit: None },
        PeerRequest::Vote { ballot, last: None, transfer_from: Some(ballot) },
        PeerRequest::SnapshotPart { id: 1, number: 2, bytes: vec![1, 2, 3] },
        PeerRequest::Operations {
            client: "c".into(),
            ops: vec![operation],
            timeout_ms: 500,
            early: vec![false],
        },
        PeerRequest::Admin(AdminCommand::TransferLeader(Some("b".into()))),
        PeerRequest::Call(vec![1, 2, 3]),
    ];
    let responses = [
        PeerResponse::Operations(vec![Ok(Outcome::Ticked)]),
        PeerResponse::NotLeader(Some("h:2".into())),
        PeerResponse::Call(vec![4, 5]),
        PeerResponse::Failed((&Error::new(Status::InvalidArgument, "no such member")).into()),
    ];
    let encoded_requests =
        requests.iter().map(|message| encode_request(&sender, message, &[]).unwrap());
    encoded_requests
        .chain(
            responses
                .iter()
                .map(|message| encode_response(&sender, message, 1_800_000_000_000).unwrap()),
        )
        .collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::ledger::Outcome;
    use proptest::prelude::*;

    fn sender() -> SenderIdentity {
        SenderIdentity {
            name: "a".into(),
            address: "h:1".into(),
            client_address: String::new(),
            instance: NodeInstance { disk_id: 9, ..NodeInstance::default() },
        }
    }

    #[test]
    fn messages_round_trip() {
        let request = PeerRequest::Append {
            ballot: StoredVote { term: 1, node: 2, elected: true },
            prev: None,
            commit: Some(RaftPosition::default()),
        };
        let records = vec![Bytes::from_static(b"one"), Bytes::new(), Bytes::from_static(b"three")];
        let bytes = encode_request(&sender(), &request, &records).unwrap();
        assert_eq!(decode_request(bytes.into()).unwrap(), (sender(), request, records));
        let bytes =
            encode_response(&sender(), &PeerResponse::Operations(vec![Ok(Outcome::Ticked)]), 1)
                .unwrap();
        assert_eq!(
            decode_response(bytes.into()).unwrap().1,
            PeerResponse::Operations(vec![Ok(Outcome::Ticked)])
        );
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes: Vec<u8>, truncated in 0usize..200) {
            let _ = decode_request(bytes.clone().into());
            let records = [Bytes::from(bytes)];
            let good = encode_request(&sender(), &PeerRequest::Probe, &records).unwrap();
            let _ = decode_request(Bytes::copy_from_slice(&good[..truncated.min(good.len())]));
        }
    }
}
