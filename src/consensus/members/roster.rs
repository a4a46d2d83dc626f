//! [`Roster`]: the replicated record of nodes and their data directories.
//!
//! Raft assumes that a node never loses its vote or an acknowledged entry. A wiped, restored or
//! cloned data directory breaks that assumption, and release builds of the Raft library, openraft,
//! do not detect the loss.
//!
//! So every peer message identifies its sender by name, disk ID, open count and instance ID. The
//! *disk ID* is a random identifier of the data directory. The *open count* is the number of times
//! that the directory has been opened. The *instance ID* is a random identifier of this start of
//! the node. The roster stores the latest of these values for each node. A node is rejected if:
//!
//! - Its disk was removed from the cluster ([`NodeRejection::Removed`]).
//! - The roster has another disk ID for its name ([`NodeRejection::DiskMismatch`]). The disk was
//!   wiped or replaced, so its votes and entries are lost. The node may join as a new member once
//!   the old member is removed.
//! - Its open count is lower than recorded, or its log lacks an entry that it acknowledged
//!   ([`NodeRejection::Stale`]). The disk was restored from a backup.
//! - Its open count matches but its instance ID differs ([`NodeRejection::Cloned`]). One of two
//!   processes runs on a copy of the disk. The process recorded in the roster continues.
//!
//! Both sides of every exchange run this check, so neither the requests nor the responses of such a
//! node count.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::codec::{Decode, Encode};
use crate::base::{self, CollectTree, Error, FeatureLevel, LedgerLimit, NodeId, Status};
use crate::consensus::change::DecisionCheckpoint;
use crate::ledger::Params;

/// A node instance: one start of a node, as described in each of its messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct NodeInstance {
    /// Disk ID: the random identifier of the node's data directory.
    pub disk_id: u128,
    /// Number of times that the data directory has been opened, including this time.
    pub open_count: u64,
    /// Instance ID: the random identifier of this start.
    pub instance_id: u64,
    /// Index after the node's last log entry at startup.
    pub log_end: u64,
    /// Index after the last entry that the node knew to be committed at startup. The node's log
    /// must never end before this index. The roster raises its copy of this value as the node
    /// acknowledges entries.
    pub committed_end: u64,
}

/// Why a node is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeRejection {
    Removed,
    DiskMismatch,
    /// `actual` is the node's open count or log end, and `required` is the minimum allowed.
    Stale {
        actual: u64,
        required: u64,
    },
    Cloned,
}

impl NodeRejection {
    pub fn error(self, name: &str) -> Error {
        match self {
            NodeRejection::Removed => Error::new(
                Status::DataForeign,
                format!(
                    "node {name}: this data directory was removed from the cluster, or the \
                     cluster was recovered or restored without it; rejoin with an empty directory"
                ),
            ),
            NodeRejection::DiskMismatch => Error::new(
                Status::DataForeign,
                format!(
                    "node {name}: this name is registered with another data directory; first \
                     remove the member of this name from the cluster, then restart the node"
                ),
            ),
            NodeRejection::Stale { actual, required } => Error::new(
                Status::DataLost,
                format!(
                    "node {name}: its data directory was rolled back: its open count or Raft log \
                     end is {actual}, but the cluster has recorded {required}; \
                     remove the member and rejoin with an empty directory"
                ),
            ),
            NodeRejection::Cloned => Error::new(
                Status::DataLocked,
                format!(
                    "node {name}: its data directory is a copy or a restored backup; use the \
                     original directory or, if that is lost, remove the member and rejoin with \
                     an empty directory"
                ),
            ),
        }
    }
}

/// Maximum number of nodes in the roster, members or not.
pub(crate) const NODES_MAX: usize = 1024;
/// Maximum number of *retired* disk IDs, which belong to removed nodes and are rejected forever. A
/// snapshot header contains the roster, and the limits on the roster ensure that the header fits
/// into one message.
pub(crate) const RETIRED_MAX: usize = 32_768;
/// Maximum number of unexpired join tokens.
pub(crate) const TOKENS_MAX: usize = 1024;

/// Returns the SHA-256 digest of a join token. Nodes store and send only the digest, so they never
/// reveal the token itself.
pub fn token_digest(token: &str) -> [u8; 32] {
    let digest = ring::digest::digest(&ring::digest::SHA256, token.as_bytes());
    let mut bytes = [0; 32];
    bytes.copy_from_slice(digest.as_ref());
    bytes
}

/// A replicated change to the [`Roster`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum RosterChange {
    /// A node has started.
    Started { name: String, instance: NodeInstance },
    /// An operator has permanently removed a node's disk from the cluster.
    Retired { name: String, disk_id: u128 },
    /// The bootstrap command, which initializes a new cluster. `incarnation`, the *cluster
    /// incarnation*, is a random ID that distinguishes clusters of the same name. `params` are the
    /// ledger parameters for all members. With `tokens`, new nodes need a join token. The ledger
    /// starts at `level`.
    Bootstrap { incarnation: u128, params: Params, tokens: bool, level: FeatureLevel },
    /// Creates a single-use join token for `node`. It expires after `ttl_ms` on the ledger clock.
    TokenCreated { hash: [u8; 32], node: String, ttl_ms: u64 },
    /// A node has presented a join token.
    TokenPresented { hash: [u8; 32], node: String, disk_id: u128 },
    /// Replication progress. For each member: its name, its disk ID, and the index after the last
    /// committed entry that it has acknowledged. `checkpoint` is the leader's latest, with which
    /// the other members compare their own.
    Progress { ends: Vec<(String, u128, u64)>, checkpoint: Option<DecisionCheckpoint> },
    /// Records the last known fencing token of a lost cluster that the new cluster replaces. This
    /// change precedes `Bootstrap` in the log.
    PredecessorToken { last_token: u64 },
    /// A standalone node has become a cluster that requires join tokens.
    RequireTokens,
    /// Raises the ledger's feature level.
    RaiseLevel(FeatureLevel),
    /// Raises a limit of the ledger, unless it is already that high.
    RaiseLimit { limit: LedgerLimit, value: u64 },
}

impl RosterChange {
    /// Validates the node names and the limit in the change.
    pub fn check(&self) -> base::Result<()> {
        let name = |name: &str| NodeId::new(name).map(drop);
        match self {
            RosterChange::Bootstrap { .. }
            | RosterChange::PredecessorToken { .. }
            | RosterChange::RaiseLevel(_)
            | RosterChange::RequireTokens => Ok(()),
            RosterChange::RaiseLimit { limit, value } => limit.check(*value),
            RosterChange::Progress { ends, .. } => {
                ends.iter().try_for_each(|(node, ..)| name(node))
            }
            RosterChange::Started { name: node, .. }
            | RosterChange::Retired { name: node, .. }
            | RosterChange::TokenCreated { node, .. }
            | RosterChange::TokenPresented { node, .. } => name(node),
        }
    }
}

/// A join token's state. The roster keys it by digest.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
struct JoinToken {
    node: String,
    /// Expiry time on the ledger clock, in ms.
    expires_ms: u64,
    /// Disk ID of the node that redeemed the token.
    used_by: Option<u128>,
}

/// The cluster's known nodes, retired disks and join tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Roster {
    known: BTreeMap<String, NodeInstance>,
    /// Permanently retired IDs: removed disks, and cluster incarnations from before a recovery.
    retired: BTreeSet<u128>,
    incarnation: u128,
    tokens_required: bool,
    tokens: BTreeMap<[u8; 32], JoinToken>,
}

impl Roster {
    /// Applies a change at ledger time `clock_ms`.
    pub fn apply(&mut self, change: RosterChange, clock_ms: u64) {
        match change {
            RosterChange::Started { name, mut instance } => {
                let known = self.known.get(&name);
                let newer = known.is_none_or(|known_instance| {
                    known_instance.disk_id == instance.disk_id
                        && known_instance.open_count < instance.open_count
                });
                // Recheck the log end. A new leader may have proposed this change before applying
                // all `Progress` changes, and so may have checked against an outdated
                // `committed_end`.
                let log_is_complete = known
                    .is_none_or(|known_instance| instance.log_end >= known_instance.committed_end);
                let has_capacity = known.is_some() || self.known.len() < NODES_MAX;
                if newer
                    && log_is_complete
                    && has_capacity
                    && !self.retired.contains(&instance.disk_id)
                {
                    instance.committed_end = instance
                        .committed_end
                        .max(known.map_or(0, |known_instance| known_instance.committed_end));
                    self.known.insert(name, instance);
                }
            }
            RosterChange::Bootstrap { incarnation, tokens, .. } if self.incarnation == 0 => {
                self.incarnation = incarnation;
                self.tokens_required = tokens;
            }
            RosterChange::Bootstrap { .. }
            | RosterChange::PredecessorToken { .. }
            | RosterChange::RaiseLevel(_)
            | RosterChange::RaiseLimit { .. } => {}
            RosterChange::RequireTokens => self.tokens_required = true,
            RosterChange::TokenCreated { hash, node, ttl_ms } => {
                self.tokens.retain(|_, t| t.expires_ms > clock_ms);
                if self.tokens.len() < TOKENS_MAX {
                    self.tokens.insert(
                        hash,
                        JoinToken {
                            node,
                            expires_ms: clock_ms.saturating_add(ttl_ms),
                            used_by: None,
                        },
                    );
                }
            }
            RosterChange::TokenPresented { hash, node, disk_id } => {
                if let Some(token) = self.tokens.get_mut(&hash)
                    && token.node == node
                    && token.used_by.is_none()
                    && token.expires_ms > clock_ms
                {
                    token.used_by = Some(disk_id);
                }
            }
            RosterChange::Progress { ends, .. } => {
                for (name, disk_id, end) in ends {
                    if let Some(known) = self
                        .known
                        .get_mut(&name)
                        .filter(|known_instance| known_instance.disk_id == disk_id)
                    {
                        known.committed_end = known.committed_end.max(end);
                    }
                }
            }
            RosterChange::Retired { name, disk_id } => {
                self.retired.insert(disk_id);
                if self
                    .known
                    .get(&name)
                    .is_some_and(|known_instance| known_instance.disk_id == disk_id)
                {
                    self.known.remove(&name);
                }
            }
        }
    }

    /// Starts a new cluster incarnation after quorum loss, with `disk_id` as the only member.
    /// Retires all other known disks, and those in `disks`.
    pub fn recover(&mut self, incarnation: u128, disk_id: u128, disks: Vec<u128>) {
        let known = self.known.values().map(|known| known.disk_id);
        let mut to_retire: BTreeSet<u128> =
            known.chain(disks).filter(|to_retire| *to_retire != disk_id).collect_tree();
        to_retire.insert(std::mem::replace(&mut self.incarnation, incarnation));
        // Evict earlier retired IDs to stay within the limit. Most nodes with an evicted ID are
        // still rejected, because they present the previous cluster incarnation, which is being
        // retired here.
        while self.retired.len() + to_retire.len() > RETIRED_MAX
            && self.retired.pop_first().is_some()
        {}
        self.retired.append(&mut to_retire);
        self.retired.remove(&disk_id);
        self.known.retain(|_, known| known.disk_id == disk_id);
        self.tokens.clear();
    }

    /// Returns the retired disk IDs and former cluster incarnations.
    pub fn retired(&self) -> &BTreeSet<u128> {
        &self.retired
    }

    /// Checks whether messages from this node instance may be accepted. `acknowledged` is the index
    /// after the last entry that the node is known to have persisted.
    pub fn check(
        &self,
        name: &str,
        instance: &NodeInstance,
        acknowledged: u64,
    ) -> Result<(), NodeRejection> {
        if self.retired.contains(&instance.disk_id) {
            return Err(NodeRejection::Removed);
        }
        let Some(known_instance) = self.known.get(name) else { return Ok(()) };
        if known_instance.disk_id != instance.disk_id {
            return Err(NodeRejection::DiskMismatch);
        }
        if instance.open_count < known_instance.open_count {
            return Err(NodeRejection::Stale {
                actual: instance.open_count,
                required: known_instance.open_count,
            });
        }
        if instance.open_count == known_instance.open_count {
            return if instance.instance_id == known_instance.instance_id {
                Ok(())
            } else {
                Err(NodeRejection::Cloned)
            };
        }
        let required = acknowledged.max(known_instance.committed_end);
        if instance.log_end < required {
            Err(NodeRejection::Stale { actual: instance.log_end, required })
        } else {
            Ok(())
        }
    }

    /// Returns whether adding this node would exceed [`NODES_MAX`].
    pub fn is_full_for(&self, name: &str) -> bool {
        self.known.len() >= NODES_MAX && !self.known.contains_key(name)
    }

    /// Returns whether the limit on retired disks has been reached.
    pub fn is_retired_list_full(&self) -> bool {
        self.retired.len() >= RETIRED_MAX
    }

    /// Returns whether `instance` is the node's latest recorded instance.
    pub fn is_latest_instance(&self, name: &str, instance: &NodeInstance) -> bool {
        self.known.get(name).is_some_and(|known_instance| {
            (known_instance.disk_id, known_instance.open_count, known_instance.instance_id)
                == (instance.disk_id, instance.open_count, instance.instance_id)
        }) && !self.retired.contains(&instance.disk_id)
    }

    /// Returns whether the roster records this instance of the node or a later one.
    pub fn has_instance_or_later(&self, name: &str, instance: &NodeInstance) -> bool {
        self.known.get(name).is_some_and(|known_instance| {
            known_instance.disk_id == instance.disk_id
                && known_instance.open_count >= instance.open_count
        })
    }

    /// Returns the cluster incarnation; 0 before bootstrap.
    pub fn incarnation(&self) -> u128 {
        self.incarnation
    }

    /// Returns whether a new node needs a join token.
    pub fn tokens_required(&self) -> bool {
        self.tokens_required
    }

    /// Returns whether the roster has the join token with this digest.
    pub fn has_token(&self, hash: &[u8; 32]) -> bool {
        self.tokens.contains_key(hash)
    }

    /// Returns whether the node with this disk ID has redeemed the token.
    pub fn has_redeemed(&self, hash: &[u8; 32], disk_id: u128) -> bool {
        self.tokens.get(hash).is_some_and(|t| t.used_by == Some(disk_id))
    }

    /// Returns the earliest expiry of an unused join token on the ledger clock, in ms.
    pub fn next_deadline(&self) -> Option<u64> {
        self.tokens.values().filter(|t| t.used_by.is_none()).map(|t| t.expires_ms).min()
    }

    /// Returns, for each node, the index after the last entry that the node is recorded to have
    /// persisted.
    pub fn progress(&self) -> BTreeMap<String, u64> {
        self.known
            .iter()
            .map(|(name, known_instance)| (name.clone(), known_instance.committed_end))
            .collect_tree()
    }

    /// Returns the recorded disk ID of a node, member or not.
    pub fn disk_of(&self, name: &str) -> Option<u128> {
        self.known.get(name).map(|known_instance| known_instance.disk_id)
    }

    /// Returns the index after the last entry that the named node is recorded to have persisted.
    /// Returns `None` if the roster does not have the node with this disk ID.
    pub fn progress_of(&self, name: &str, disk_id: u128) -> Option<u64> {
        self.known
            .get(name)
            .filter(|known_instance| known_instance.disk_id == disk_id)
            .map(|known_instance| known_instance.committed_end)
    }

    /// Returns whether `id` identifies a removed disk or a former cluster incarnation.
    pub fn is_retired(&self, id: u128) -> bool {
        self.retired.contains(&id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wiped_restored_cloned_and_removed_disks_are_rejected() {
        let mut roster = Roster::default();
        let first = NodeInstance {
            disk_id: 1,
            open_count: 3,
            instance_id: 100,
            log_end: 50,
            committed_end: 40,
        };
        assert_eq!(roster.check("a", &first, 0), Ok(()));
        roster.apply(RosterChange::Started { name: "a".into(), instance: first }, 0);
        let cases = [
            ("the same process", first, 90, Ok(())),
            (
                "a restart",
                NodeInstance { open_count: 4, instance_id: 101, log_end: 90, ..first },
                90,
                Ok(()),
            ),
            (
                "wiped",
                NodeInstance {
                    disk_id: 2,
                    open_count: 1,
                    instance_id: 102,
                    log_end: 0,
                    committed_end: 0,
                },
                0,
                Err(NodeRejection::DiskMismatch),
            ),
            (
                "a backup with a lower open count",
                NodeInstance { open_count: 2, instance_id: 103, ..first },
                0,
                Err(NodeRejection::Stale { actual: 2, required: 3 }),
            ),
            (
                "a clone with the same open count",
                NodeInstance { instance_id: 104, ..first },
                0,
                Err(NodeRejection::Cloned),
            ),
            (
                "a backup that lacks acknowledged entries",
                NodeInstance { open_count: 4, instance_id: 105, log_end: 80, ..first },
                90,
                Err(NodeRejection::Stale { actual: 80, required: 90 }),
            ),
            (
                "a log that lacks committed entries",
                NodeInstance { open_count: 4, instance_id: 106, log_end: 39, ..first },
                0,
                Err(NodeRejection::Stale { actual: 39, required: 40 }),
            ),
            (
                "a log whose uncommitted end was replaced",
                NodeInstance { open_count: 4, instance_id: 107, log_end: 45, ..first },
                0,
                Ok(()),
            ),
        ];
        for (what, instance, acknowledged, expected) in cases {
            assert_eq!(roster.check("a", &instance, acknowledged), expected, "{what}");
        }
        roster.apply(RosterChange::Retired { name: "a".into(), disk_id: 1 }, 0);
        assert_eq!(roster.check("a", &first, 0), Err(NodeRejection::Removed));
        assert_eq!(
            roster.check("a", &NodeInstance { disk_id: 2, ..first }, 0),
            Ok(()),
            "the name may be used again"
        );
        roster.apply(RosterChange::Started { name: "a".into(), instance: first }, 0);
        assert_eq!(
            roster.check("b", &first, 0),
            Err(NodeRejection::Removed),
            "a removed disk is rejected under any name"
        );
    }

    #[test]
    fn largest_snapshot_header_fits_in_one_message() {
        let (instance, node) = (
            NodeInstance {
                disk_id: u128::MAX,
                open_count: u64::MAX,
                instance_id: u64::MAX,
                log_end: u64::MAX,
                committed_end: u64::MAX,
            },
            "n".repeat(60),
        );
        let mut roster = Roster::default();
        for n in 0..NODES_MAX + 5 {
            roster.apply(RosterChange::Started { name: format!("{node}{n:04}"), instance }, 0);
        }
        assert!(roster.is_full_for("another") && roster.known.len() == NODES_MAX);
        for n in 0..TOKENS_MAX + 5 {
            let mut hash = [0; 32];
            hash[..8].copy_from_slice(&n.to_le_bytes());
            roster.apply(
                RosterChange::TokenCreated {
                    hash,
                    node: format!("{node}{n:04}"),
                    ttl_ms: u64::MAX,
                },
                1,
            );
            roster.apply(
                RosterChange::TokenPresented {
                    hash,
                    node: format!("{node}{n:04}"),
                    disk_id: u128::MAX,
                },
                1,
            );
        }
        roster.retired = (0..RETIRED_MAX as u128).map(|n| u128::MAX / 2 + n).collect();
        assert!(roster.is_retired_list_full());
        let bytes = crate::base::codec::length(&roster) + crate::consensus::types::members_length();
        assert!(
            bytes + 4096 < crate::net::ConnectionClass::Snapshot.payload_cap(),
            "{bytes} bytes"
        );
    }

    #[test]
    fn recovery_retires_other_disks_and_the_old_incarnation() {
        let mut roster = Roster::default();
        roster.apply(
            RosterChange::Bootstrap {
                incarnation: 7,
                params: Params::default(),
                tokens: false,
                level: FeatureLevel::FIRST,
            },
            0,
        );
        let instance_on = |disk_id| NodeInstance {
            disk_id,
            open_count: 3,
            instance_id: 100,
            log_end: 50,
            committed_end: 40,
        };
        for (name, disk_id) in [("a", 1), ("b", 2)] {
            roster.apply(
                RosterChange::Started { name: name.into(), instance: instance_on(disk_id) },
                0,
            );
        }
        roster.retired = (100..100 + RETIRED_MAX as u128).collect();
        roster.recover(8, 1, vec![1, 2, 3]);
        assert_eq!((roster.incarnation(), roster.retired.len()), (8, RETIRED_MAX));
        assert!(roster.is_retired(7) && roster.is_retired(3) && !roster.is_retired(1));
        assert_eq!(roster.check("b", &instance_on(2), 0), Err(NodeRejection::Removed));
        assert_eq!(
            roster.check("b", &instance_on(4), 0),
            Ok(()),
            "the node may rejoin with a new disk"
        );
        let copy = NodeInstance { open_count: 2, ..instance_on(1) };
        assert_eq!(
            roster.check("a", &copy, 0),
            Err(NodeRejection::Stale { actual: 2, required: 3 })
        );
    }

    #[test]
    fn older_instance_is_ignored() {
        let mut roster = Roster::default();
        let new = NodeInstance {
            disk_id: 1,
            open_count: 3,
            instance_id: 100,
            log_end: 50,
            committed_end: 40,
        };
        roster.apply(RosterChange::Started { name: "a".into(), instance: new }, 0);
        roster.apply(
            RosterChange::Started {
                name: "a".into(),
                instance: NodeInstance { open_count: 2, instance_id: 9, ..new },
            },
            0,
        );
        assert!(roster.has_instance_or_later("a", &new) && roster.check("a", &new, 0).is_ok());
    }

    #[test]
    fn instance_with_a_truncated_log_is_not_recorded() {
        let mut roster = Roster::default();
        let before = NodeInstance {
            disk_id: 1,
            open_count: 3,
            instance_id: 100,
            log_end: 50,
            committed_end: 0,
        };
        roster.apply(RosterChange::Started { name: "a".into(), instance: before }, 0);
        roster.apply(
            RosterChange::Progress { ends: vec![("a".into(), 1, 200)], checkpoint: None },
            0,
        );
        // Simulate a leader that admitted the restarted node before it had applied the `Progress`
        // change.
        let old = NodeInstance { open_count: 4, instance_id: 101, ..before };
        roster.apply(RosterChange::Started { name: "a".into(), instance: old }, 0);
        assert_eq!(
            roster.check("a", &old, 0),
            Err(NodeRejection::Stale { actual: 50, required: 200 })
        );
        let complete = NodeInstance { open_count: 4, instance_id: 102, log_end: 200, ..before };
        roster.apply(RosterChange::Started { name: "a".into(), instance: complete }, 0);
        assert!(roster.check("a", &complete, 0).is_ok());
    }
}
