//! Recovery from permanent quorum loss, using one surviving member.
//!
//! [`Survivor`] reads the data directory of a stopped member, and turns it into a new single-member
//! cluster:
//!
//! 1. It replays the whole log, including entries not known to be committed. A quorum may have
//!    persisted those entries, so a grant or a shard migration in them may have been acknowledged.
//!    Applying an entry that never committed is harmless, because step 2 closes every session
//!    anyway.
//! 2. It closes all sessions. It puts a lock-delay on every held lock, because the holder may still
//!    be using the lock. It also advances the fencing token past every token that the lost members
//!    could have granted; see [`crate::ledger::Ledger::recover`].
//! 3. It picks a new *cluster incarnation*, the random ID that distinguishes clusters of the same
//!    name. It also retires the IDs of the other members' data directories, so that those members
//!    are rejected if they return.
//! 4. It stores the result as a snapshot that is ahead of the log. The next start discards the log,
//!    as it does after an interrupted snapshot installation.
//!
//! The last step is a single commit to the state store, which holds the snapshot and the node's
//! metadata, so a crash leaves either the old or the new state. Committed entries that the survivor
//! never received are lost.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::{CollectTree, Error, Result, Status};
use crate::consensus::change::ReplicatedState;
use crate::consensus::log::disk_space::DiskSpace;
use crate::consensus::log::encoding::{LoggedMembership, RaftPosition};
use crate::consensus::log::{RaftLog, snapshot};
use crate::consensus::transport::wire::raft_id_of;
use crate::consensus::types::{MemberIdentity, Membership, RaftEntryId, StoredMembership};
use crate::ledger::Params;
use crate::store::{LogStore, StateStore};

/// A recovery advances the fencing token by one of this many different amounts, picked at random.
/// If an operator recovers two members by mistake, the two resulting clusters are then unlikely to
/// issue the same tokens.
const RECOVERY_STEPS: u128 = 128;
/// Maximum value that an operator may supply as the highest known fencing token.
const KNOWN_TOKEN_MAX: u64 = 1 << 62;

/// The state of a stopped member, loaded from its data directory.
#[derive(Debug)]
pub struct Survivor {
    log: RaftLog,
    state: ReplicatedState,
    /// The latest membership in the log, committed or not.
    membership: StoredMembership,
    last: RaftPosition,
    /// Index after the last entry known to be committed.
    committed_end: u64,
    disk_id: u128,
}

/// Summary for choosing between survivors. The most up-to-date survivor has the highest
/// `last_term`, with ties broken by `log_end`.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct SurvivorStatus {
    /// Term of the last log entry.
    pub last_term: u64,
    /// Index after the last log entry.
    pub log_end: u64,
    /// Index after the last entry that the member knew to be committed.
    pub committed_end: u64,
    /// Highest fencing token granted.
    pub last_token: u64,
    /// Names of all members.
    pub members: Vec<String>,
    /// Names of the voters.
    pub voters: Vec<String>,
    /// Addresses of the members, by name.
    pub addresses: BTreeMap<String, String>,
    /// Cluster incarnation in hexadecimal. It distinguishes clusters of the same name.
    pub incarnation: String,
    /// Number of recoveries so far.
    pub recoveries: u64,
    /// Maximum time by which a lease can outlive its last renewal, in ms.
    pub longest_lease_ms: u64,
}

impl Survivor {
    /// Loads a member's snapshot and replays its whole log.
    ///
    /// # Errors
    /// [`Status::Misuse`] if the directory holds no cluster state, or any storage error.
    pub fn read(log: Box<dyn LogStore>, store: &dyn StateStore, disk_id: u128) -> Result<Survivor> {
        let (log, _) = RaftLog::open(log, DiskSpace::default(), true)?;
        let (last, committed) = log.ends();
        let (mut state, mut membership) = snapshot::load_or_empty(store, Params::default())?;
        let end = |at: Option<RaftPosition>| at.map_or(0, |at| at.index + 1);
        let committed_end = end(committed).max(end(state.applied));
        if let Some(last) = last {
            snapshot::replay(&mut state, &log, last.index, &mut |members| membership = members)?;
        }
        match state.applied.filter(|_| state.roster.incarnation() != 0) {
            Some(last) => Ok(Survivor { log, state, membership, last, committed_end, disk_id }),
            None => Err(Error::new(
                Status::Misuse,
                "cannot recover: the data directory contains no cluster state",
            )),
        }
    }

    /// Closes the log cleanly. A clean close makes the next start assume that the state store is
    /// fully on disk too, so that start does not rewrite the store. This method must therefore not
    /// be called after a state store failure.
    ///
    /// # Errors
    /// See [`LogStore::close`].
    pub fn close(&self) -> Result<()> {
        self.log.close()
    }

    /// Returns a summary of the member's state.
    pub fn status(&self) -> SurvivorStatus {
        let members = self.membership.membership();
        let names = |include: &dyn Fn(u64) -> bool| -> Vec<String> {
            let nodes = members.nodes().filter(|(raft_id, _)| include(**raft_id));
            let names: BTreeSet<String> =
                nodes.map(|(_, member)| member.name.clone()).collect_tree();
            names.into_iter().collect()
        };
        let voters: BTreeSet<u64> = members.voter_ids().collect_tree();
        SurvivorStatus {
            last_term: self.last.term,
            log_end: self.last.index + 1,
            committed_end: self.committed_end,
            last_token: self.state.ledger.last_token().0,
            members: names(&|_| true),
            voters: names(&|raft_id| voters.contains(&raft_id)),
            addresses: members
                .nodes()
                .map(|(_, member)| (member.name.clone(), member.address.clone()))
                .collect_tree(),
            incarnation: format!("{:032x}", self.state.roster.incarnation()),
            recoveries: self.state.ledger.generation(),
            longest_lease_ms: self.state.ledger.longest_lease_ms(),
        }
    }

    /// Checks that recovery is possible and necessary, and returns this member's identity.
    /// `known_token` is the highest token known to have been granted.
    ///
    /// # Errors
    /// [`Status::Misuse`] if this node is not a member or is already the sole voter.
    /// [`Status::InvalidArgument`] if `known_token` exceeds 2^62.
    pub fn check(&self, known_token: u64) -> Result<MemberIdentity> {
        check_known_token(known_token)?;
        let (members, own_raft_id) = (self.membership.membership(), raft_id_of(self.disk_id));
        let misuse = |reason: &'static str| Error::new(Status::Misuse, reason);
        let entry = members.nodes().find(|(raft_id, _)| **raft_id == own_raft_id);
        let (_, member) = entry.ok_or_else(|| {
            misuse("cannot recover: the node was removed from its cluster or never joined")
        })?;
        if members.voter_ids().eq([own_raft_id]) {
            return Err(misuse(
                "the member is the only voter and needs no recovery; start it normally",
            ));
        }
        Ok(member.clone())
    }

    /// Converts the state into a new single-member cluster, and commits it atomically with the
    /// metadata `values`. The new cluster rejects the other members' data directories.
    ///
    /// `incarnation` is a new random cluster incarnation. See [`crate::ledger::Ledger::recover`]
    /// for the effect on sessions, locks and tokens.
    ///
    /// # Errors
    /// See [`Survivor::check`]. After a storage error, the store still has the old state.
    pub fn recover(
        &mut self,
        store: &dyn StateStore,
        (incarnation, known_token): (u128, u64),
        now_us: u64,
        values: &[(&str, &[u8])],
    ) -> Result<()> {
        let member = self.check(known_token)?;
        self.state.ledger.recover(known_token, (incarnation % RECOVERY_STEPS) as u64 + 1, now_us);
        // Place the snapshot one entry past the log, so that the next start discards the whole log.
        self.last.index += 1;
        self.committed_end = self.last.index + 1;
        self.membership =
            start_incarnation(&mut self.state, &self.membership, incarnation, member, self.last)?;
        let membership = LoggedMembership::from(&self.membership);
        snapshot::store_with(store, &self.state, membership, values).map(drop)
    }
}

/// Checks the highest token that an operator knows to have been issued.
pub(crate) fn check_known_token(known_token: u64) -> Result<()> {
    if known_token <= KNOWN_TOKEN_MAX {
        return Ok(());
    }
    Err(Error::invalid(
        "tokens_above",
        format_args!("{known_token} exceeds the limit of {KNOWN_TOKEN_MAX}"),
    ))
}

/// Starts a new cluster incarnation at the log position `last`, and retires the data directories of
/// the `previous` members except that of `member`. Returns a membership with only `member`.
pub(crate) fn start_incarnation(
    state: &mut ReplicatedState,
    previous: &StoredMembership,
    incarnation: u128,
    member: MemberIdentity,
    last: RaftPosition,
) -> Result<StoredMembership> {
    let disks = previous.membership().nodes().map(|(_, previous)| previous.disk_id).collect();
    state.roster.recover(incarnation, member.disk_id, disks);
    state.applied = Some(last);
    let raft_id = raft_id_of(member.disk_id);
    let sole =
        Membership::new(vec![BTreeSet::from([raft_id])], BTreeMap::from([(raft_id, member)]))
            .map_err(|e| Error::new(Status::Internal, format!("invalid membership: {e}")))?;
    Ok(StoredMembership::new(Some(RaftEntryId::from(last)), sole))
}
