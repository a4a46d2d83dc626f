//! openraft's [`TypeConfig`] and its associated types.

use std::fmt;

use bytes::Bytes;
use openraft::raft::responder::Responder;
use openraft::{OptionalSend, RaftTypeConfig};

use crate::base::codec::{Decode, Encode};
use crate::base::{Error, NodeId, Result, Status};
use crate::ledger::Outcome;

/// A member's identity in the Raft membership.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct MemberIdentity {
    /// The member's node ID.
    pub name: String,
    /// The member's peer address.
    pub address: String,
    /// The member's separate client address; empty if clients use the peer address.
    pub client_address: String,
    /// Disk ID: the random identifier of the member's data directory.
    pub disk_id: u128,
}

/// Maximum number of members, including learners.
pub const MEMBERS_MAX: usize = 256;
/// Maximum address length, in bytes.
const ADDRESS_MAX: usize = 300;

impl MemberIdentity {
    /// Returns the destination for a request to whichever node listens at `address`.
    pub(super) fn at(address: String) -> MemberIdentity {
        MemberIdentity { address, ..MemberIdentity::default() }
    }

    /// Returns the address to which clients connect.
    pub(super) fn address_for_clients(&self) -> &str {
        if self.client_address.is_empty() { &self.address } else { &self.client_address }
    }

    /// Validates the name and the address lengths.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] if a field is invalid. The message names the field and its
    /// limit.
    pub(super) fn check(&self) -> Result<()> {
        NodeId::new(&self.name)?;
        match self.address.len().max(self.client_address.len()) {
            length if length > ADDRESS_MAX => Err(Error::invalid(
                "address",
                format_args!("{length} bytes exceed the limit of {ADDRESS_MAX}"),
            )),
            _ => Ok(()),
        }
    }
}

/// Validates a proposed membership.
///
/// # Errors
/// See [`MemberIdentity::check`]. [`Status::Limit`] if there are too many members.
pub(super) fn check_members<'a>(
    members: impl Iterator<Item = &'a MemberIdentity> + Clone,
) -> Result<()> {
    if members.clone().count() > MEMBERS_MAX {
        return Err(Error::new(
            Status::Limit,
            format!("cannot add members: a cluster can have at most {MEMBERS_MAX} members"),
        ));
    }
    members.clone().try_for_each(MemberIdentity::check)
}

/// Returns the maximum encoded size of a membership, in bytes, allowing for the two voter sets of
/// joint consensus. Each set takes up to 9 bytes per member.
#[cfg(test)]
pub(super) fn members_length() -> usize {
    let member = MemberIdentity {
        name: "n".repeat(64),
        address: "a".repeat(ADDRESS_MAX),
        client_address: "a".repeat(ADDRESS_MAX),
        disk_id: u128::MAX,
    };
    MEMBERS_MAX * (crate::base::codec::length(&(u64::MAX, member)) + 2 * 9)
}

/// Payload of a normal log entry.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct RaftCommand {
    /// An encoded ledger entry, or an encoded change to the roster. See [`super::change`].
    pub bytes: Bytes,
}

impl RaftCommand {
    pub fn new(bytes: Bytes) -> RaftCommand {
        RaftCommand { bytes }
    }
}

impl fmt::Debug for RaftCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.bytes.len())
    }
}

impl fmt::Display for RaftCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// Result of applying an entry: one outcome for each operation.
pub(super) type Outcomes = Vec<Outcome>;

/// Callback for the result of a proposed log entry. The consensus thread calls it once. The
/// callback is dropped without being called if the member stops first.
pub(crate) struct ProposalResponder<T>(Box<dyn FnOnce(T) + Send>);

impl<T> ProposalResponder<T> {
    pub fn new(callback: impl FnOnce(T) + Send + 'static) -> ProposalResponder<T> {
        ProposalResponder(Box::new(callback))
    }
}

impl<T: OptionalSend + 'static> Responder<TypeConfig, T> for ProposalResponder<T> {
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypeConfig;

type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, u64>;

impl RaftTypeConfig for TypeConfig {
    type D = RaftCommand;
    type R = Outcomes;
    type NodeId = u64;
    type Node = MemberIdentity;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = openraft::impls::Vote<LeaderId>;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<u64, MemberIdentity>;
    type Payload = openraft::EntryPayload<RaftCommand, Membership>;
    type Entry = openraft::Entry<LeaderId, Self::Payload>;
    #[cfg(not(test))]
    type AsyncRuntime = openraft_rt_tokio::TokioRuntime;
    #[cfg(test)]
    type AsyncRuntime = super::testing::simulated::SimulatedRuntime;
    type Responder<T>
        = ProposalResponder<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

pub(super) type RaftEntryId = openraft::alias::LogIdOf<TypeConfig>;
pub(super) type Vote = openraft::alias::VoteOf<TypeConfig>;
pub(super) type Entry = openraft::alias::EntryOf<TypeConfig>;
pub(super) type Membership = openraft::Membership<u64, MemberIdentity>;
pub(super) type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
pub(super) type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
