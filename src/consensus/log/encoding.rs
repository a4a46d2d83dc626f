//! Disk and wire formats of log positions, votes, memberships and entries. They are independent of
//! openraft's own serialization.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes, BytesMut};
use openraft::EntryPayload;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::vote::RaftVote;

use crate::base::codec::{self, Decode, Encode, EnvelopeKind};
use crate::base::{CollectTree, Error, Result, Status};
use crate::consensus::types::{
    Entry, MemberIdentity, Membership, RaftCommand, RaftEntryId, StoredMembership, Vote,
};

/// Maximum size of an encoded membership when decoding, in bytes. Equals the maximum message
/// payload. [`crate::consensus::types::check_members`] bounds the memberships that are proposed.
const MEMBERSHIP_CAP: usize = 8 << 20;

/// Log position of an entry. `term` and `leader` identify the leader that proposed it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct RaftPosition {
    pub term: u64,
    pub leader: u64,
    pub index: u64,
}

impl From<RaftEntryId> for RaftPosition {
    fn from(id: RaftEntryId) -> RaftPosition {
        RaftPosition { term: id.leader_id.term, leader: id.leader_id.node_id, index: id.index }
    }
}

impl From<RaftPosition> for RaftEntryId {
    fn from(p: RaftPosition) -> RaftEntryId {
        RaftEntryId::new(LeaderId { term: p.term, node_id: p.leader }, p.index)
    }
}

/// A Raft vote in `term` for the member whose Raft ID is `node`. `elected` is set once that node
/// has been elected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct StoredVote {
    pub term: u64,
    pub node: u64,
    pub elected: bool,
}

impl From<&Vote> for StoredVote {
    fn from(v: &Vote) -> StoredVote {
        let id = v.leader_id();
        StoredVote { term: id.term, node: id.node_id, elected: v.is_committed() }
    }
}

impl From<StoredVote> for Vote {
    fn from(vote: StoredVote) -> Vote {
        Vote::from_leader_id(LeaderId { term: vote.term, node_id: vote.node }, vote.elected)
    }
}

/// A membership: the voter sets (two during joint consensus), and all members including learners.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct EncodedMembership {
    configs: Vec<BTreeSet<u64>>,
    nodes: BTreeMap<u64, MemberIdentity>,
}

impl From<&Membership> for EncodedMembership {
    fn from(m: &Membership) -> EncodedMembership {
        EncodedMembership {
            configs: m.get_joint_config().clone(),
            nodes: m.nodes().map(|(id, n)| (*id, n.clone())).collect_tree(),
        }
    }
}

impl TryFrom<EncodedMembership> for Membership {
    type Error = Error;
    fn try_from(m: EncodedMembership) -> Result<Membership> {
        if m.configs.is_empty() {
            return Ok(Membership::default());
        }
        Membership::new(m.configs, m.nodes)
            .map_err(|e| Error::new(Status::DataCorrupt, format!("invalid membership: {e}")))
    }
}

/// A membership and the position of its log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct LoggedMembership {
    at: Option<RaftPosition>,
    members: EncodedMembership,
}

impl From<&StoredMembership> for LoggedMembership {
    fn from(m: &StoredMembership) -> LoggedMembership {
        LoggedMembership { at: m.log_id().map(RaftPosition::from), members: m.membership().into() }
    }
}

impl TryFrom<LoggedMembership> for StoredMembership {
    type Error = Error;
    fn try_from(s: LoggedMembership) -> Result<StoredMembership> {
        Ok(StoredMembership::new(s.at.map(RaftEntryId::from), s.members.try_into()?))
    }
}

/// Size of a record header (kind, index, term and leader), in bytes.
pub(crate) const RECORD_HEADER: usize = 25;
// Record kinds, stored in the first byte.
const BLANK: u8 = 0;
const COMMAND: u8 = 1;
const MEMBERSHIP: u8 = 2;
/// Kind of a state record, which holds the vote and the bounds of the log. It is the only kind of
/// record on disk that is not a log entry; see [`super::journal`].
pub(crate) const STATE: u8 = 3;

/// Encodes an entry. The log and append requests use the same format.
pub(crate) fn encode_entry(entry: &Entry) -> Result<Bytes> {
    let (kind, body) = match &entry.payload {
        EntryPayload::Blank => (BLANK, Bytes::new()),
        EntryPayload::Normal(command) => (COMMAND, command.bytes.clone()),
        EntryPayload::Membership(m) => {
            (MEMBERSHIP, codec::encode(EnvelopeKind::Meta, &EncodedMembership::from(m))?.into())
        }
    };
    let at = RaftPosition::from(entry.log_id);
    let mut out = BytesMut::with_capacity(RECORD_HEADER + body.len());
    out.put_u8(kind);
    out.put_u64_le(at.index);
    out.put_u64_le(at.term);
    out.put_u64_le(at.leader);
    out.put_slice(&body);
    Ok(out.freeze())
}

/// Decodes only the log position of an entry record.
pub(crate) fn decode_position(record: &[u8]) -> Result<RaftPosition> {
    let word =
        |at: usize| record.get(at..at + 8).and_then(|b| b.try_into().ok()).map(u64::from_le_bytes);
    match (record.first(), word(1), word(9), word(17)) {
        (Some(&(BLANK | COMMAND | MEMBERSHIP)), Some(index), Some(term), Some(leader)) => {
            Ok(RaftPosition { term, leader, index })
        }
        _ => Err(Error::new(Status::DataCorrupt, "cannot decode a log entry: invalid header")),
    }
}

/// Decodes an entry record. A command's payload shares the record's buffer.
pub(crate) fn decode_entry(record: &Bytes) -> Result<Entry> {
    let at = decode_position(record)?;
    let body = record.slice(RECORD_HEADER..);
    let payload = match record[0] {
        COMMAND => EntryPayload::Normal(RaftCommand::new(body)),
        MEMBERSHIP => EntryPayload::Membership(
            codec::decode::<EncodedMembership>(EnvelopeKind::Meta, &body, MEMBERSHIP_CAP)?
                .try_into()?,
        ),
        _ => EntryPayload::Blank,
    };
    Ok(Entry { log_id: at.into(), payload })
}

/// Returns the voter sets of a membership record (two during joint consensus); `None` otherwise.
#[cfg(test)]
pub(crate) fn decode_voters(record: &[u8]) -> Option<Vec<BTreeSet<u64>>> {
    let body = record.get(RECORD_HEADER..).filter(|_| record[0] == MEMBERSHIP)?;
    codec::decode::<EncodedMembership>(EnvelopeKind::Meta, body, MEMBERSHIP_CAP)
        .ok()
        .map(|members| members.configs)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn entries_round_trip() {
        let member =
            MemberIdentity { name: "a".into(), disk_id: 7, ..MemberIdentity::at("h:1".into()) };
        let members = Membership::new(
            vec![BTreeSet::from([5, 6])],
            BTreeMap::from([(5, member.clone()), (6, member)]),
        )
        .unwrap();
        let at = RaftEntryId::from(RaftPosition { term: 3, leader: 9, index: 12 });
        for payload in [
            EntryPayload::Blank,
            EntryPayload::Normal(RaftCommand::new(Bytes::from_static(b"x"))),
            EntryPayload::Membership(members),
        ] {
            let before = Entry { log_id: at, payload };
            let bytes = encode_entry(&before).unwrap();
            assert_eq!(
                decode_position(&bytes).unwrap(),
                RaftPosition { term: 3, leader: 9, index: 12 }
            );
            assert_eq!(decode_entry(&bytes).unwrap(), before);
        }
        assert!(decode_entry(&Bytes::from_static(b"")).is_err());
        assert!(decode_entry(&Bytes::from_static(&[STATE; 40])).is_err());
        assert!(decode_entry(&Bytes::from_static(&[MEMBERSHIP; 40])).is_err());
    }
}
