//! [`Roster`]: the replicated record of nodes and their data directories.
//!
//! Raft assumes that a node never loses its vote or an acknowledged entry. A wiped, restored or
//! cloned data directory breaks that assumption, and openraft's release build does not detect it.
//!
//! So every peer message identifies its sender by name, disk ID (a random identifier of the data
//! directory), open count, and instance ID (a random identifier of this start). A node is rejected
//! if:
//!
//! - Its disk was removed from the cluster ([`NodeRefusal::Removed`]).
//! - The roster has another disk ID for its name ([`NodeRefusal::OtherDisk`]). The disk was wiped
//!   or replaced, so its votes and entries are lost. The node may join as a new member once the old
//!   member is removed.
//! - Its open count is lower than recorded, or its log lacks an entry that it acknowledged
//!   ([`NodeRefusal::Old`]). The disk was restored from a backup.
//! - Its open count matches but its instance ID differs ([`NodeRefusal::Twin`]). One of two
//!   processes runs on a copy of the disk. The process recorded in the roster continues.
//!
//! Both sides of every exchange run this check, so neither the requests nor the responses of such a
//! node count.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::codec::{Decode, Encode};
use crate::base::{self, Error, NodeId, Status};
use crate::ledger::Params;

/// A node instance: one start of a node, as described in each of its messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct NodeInstance {
    /// Disk ID: the random identifier of the node's data directory.
    pub disk: u128,
    /// Number of times that the data directory has been opened, including this time.
    pub opens: u64,
    /// Instance ID: the random identifier of this start.
    pub boot: u64,
    /// Index after the node's last log entry at startup.
    pub log_end: u64,
    /// Index after the last entry that the node knew to be committed at startup. Its log must never
    /// become shorter than this. The roster raises its copy as the node acknowledges entries.
    pub committed_end: u64,
}

/// Why a node is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeRefusal {
    Removed,
    OtherDisk,
    /// `has` is the node's open count or log end, and `at_least` is the required minimum.
    Old {
        has: u64,
        at_least: u64,
    },
    Twin,
}

impl NodeRefusal {
    pub fn error(self, name: &str) -> Error {
        match self {
            NodeRefusal::Removed => Error::new(
                Status::DataForeign,
                format!(
                    "node {name}: this data directory was removed from the cluster, or the \
                     cluster was recovered without it; rejoin with an empty directory"
                ),
            ),
            NodeRefusal::OtherDisk => Error::new(
                Status::DataForeign,
                format!(
                    "node {name}: the cluster has it registered with another data directory; \
                     remove the member before it rejoins"
                ),
            ),
            NodeRefusal::Old { has, at_least } => Error::new(
                Status::DataLost,
                format!(
                    "node {name}: its data directory is older than the cluster has recorded: \
                     the open count or log end is {has}, expected at least {at_least}"
                ),
            ),
            NodeRefusal::Twin => Error::new(
                Status::DataLocked,
                format!(
                    "node {name}: its data directory is a copy or a restored backup; start \
                     the original or, if it is lost, remove the member and rejoin with an \
                     empty directory"
                ),
            ),
        }
    }
}

/// Maximum number of nodes in the roster, members or not.
pub(super) const KNOWN_MAX: usize = 1024;
/// Maximum number of retired disk IDs. Together with the other limits, it ensures that a snapshot
/// header fits into one message.
pub(super) const RETIRED_MAX: usize = 32_768;
/// Maximum number of unexpired join tokens.
pub(super) const TOKENS_MAX: usize = 1024;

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
pub(super) enum RosterChange {
    /// A node has started.
    Seen { name: String, sighting: NodeInstance },
    /// An operator has permanently removed a node's disk from the cluster.
    Retired { name: String, disk: u128 },
    /// The bootstrap command. `lineage` is the cluster incarnation, which distinguishes clusters of
    /// the same name. `params` are the ledger parameters for all members. With `tokens`, new nodes
    /// need a join token.
    Founded { lineage: u128, params: Params, tokens: bool },
    /// Creates a single-use join token for `node`. It expires after `ttl_ms` on the ledger clock.
    TokenMade { hash: [u8; 32], node: String, ttl_ms: u64 },
    /// A node has presented a join token.
    TokenShown { hash: [u8; 32], node: String, disk: u128 },
    /// Replication progress. For each member: its name, its disk ID, and the index after the last
    /// committed entry that it has acknowledged.
    Marked { ends: Vec<(String, u128, u64)> },
    /// Last known fencing token of a lost cluster that this one replaces. Precedes `Founded`.
    Succeeds { last_token: u64 },
    /// A standalone node has become a cluster that requires join tokens.
    RequireTokens,
}

impl RosterChange {
    /// Validates the node names in the change.
    pub fn check(&self) -> base::Result<()> {
        let name = |name: &str| NodeId::new(name).map(drop);
        match self {
            RosterChange::Founded { .. }
            | RosterChange::Succeeds { .. }
            | RosterChange::RequireTokens => Ok(()),
            RosterChange::Marked { ends } => ends.iter().try_for_each(|(node, ..)| name(node)),
            RosterChange::Seen { name: node, .. }
            | RosterChange::Retired { name: node, .. }
            | RosterChange::TokenMade { node, .. }
            | RosterChange::TokenShown { node, .. } => name(node),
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
pub(super) struct Roster {
    known: BTreeMap<String, NodeInstance>,
    /// Permanently retired IDs: removed disks, and cluster incarnations from before a recovery.
    retired: BTreeSet<u128>,
    lineage: u128,
    tokens_required: bool,
    tokens: BTreeMap<[u8; 32], JoinToken>,
}

impl Roster {
    /// Applies a change at ledger time `clock_ms`.
    pub fn apply(&mut self, note: RosterChange, clock_ms: u64) {
        match note {
            RosterChange::Seen { name, mut sighting } => {
                let known = self.known.get(&name);
                let newer =
                    known.is_none_or(|k| k.disk == sighting.disk && k.opens < sighting.opens);
                // Recheck the log end: a new leader may have proposed this before it applied all
                // `Marked` changes.
                let whole = known.is_none_or(|k| sighting.log_end >= k.committed_end);
                let room = known.is_some() || self.known.len() < KNOWN_MAX;
                if newer && whole && room && !self.retired.contains(&sighting.disk) {
                    sighting.committed_end =
                        sighting.committed_end.max(known.map_or(0, |k| k.committed_end));
                    self.known.insert(name, sighting);
                }
            }
            RosterChange::Founded { lineage, tokens, .. } if self.lineage == 0 => {
                self.lineage = lineage;
                self.tokens_required = tokens;
            }
            RosterChange::Founded { .. } | RosterChange::Succeeds { .. } => {}
            RosterChange::RequireTokens => self.tokens_required = true,
            RosterChange::TokenMade { hash, node, ttl_ms } => {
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
            RosterChange::TokenShown { hash, node, disk } => {
                if let Some(token) = self.tokens.get_mut(&hash)
                    && token.node == node
                    && token.used_by.is_none()
                    && token.expires_ms > clock_ms
                {
                    token.used_by = Some(disk);
                }
            }
            RosterChange::Marked { ends } => {
                for (name, disk, end) in ends {
                    if let Some(known) = self.known.get_mut(&name).filter(|k| k.disk == disk) {
                        known.committed_end = known.committed_end.max(end);
                    }
                }
            }
            RosterChange::Retired { name, disk } => {
                self.retired.insert(disk);
                if self.known.get(&name).is_some_and(|k| k.disk == disk) {
                    self.known.remove(&name);
                }
            }
        }
    }

    /// Starts a new cluster incarnation after quorum loss, with `disk` as the only member. Retires
    /// all other known disks, and those in `disks`.
    pub fn recover(&mut self, lineage: u128, disk: u128, disks: Vec<u128>) {
        let known = self.known.values().map(|known| known.disk);
        let mut gone: BTreeSet<u128> = known.chain(disks).filter(|gone| *gone != disk).collect();
        gone.insert(std::mem::replace(&mut self.lineage, lineage));
        // Evict earlier retired IDs to stay within the limit. The incarnation check alone rejects
        // most of those nodes.
        while self.retired.len() + gone.len() > RETIRED_MAX && self.retired.pop_first().is_some() {}
        self.retired.append(&mut gone);
        self.retired.remove(&disk);
        self.known.retain(|_, known| known.disk == disk);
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
        s: &NodeInstance,
        acknowledged: u64,
    ) -> Result<(), NodeRefusal> {
        if self.retired.contains(&s.disk) {
            return Err(NodeRefusal::Removed);
        }
        let Some(k) = self.known.get(name) else { return Ok(()) };
        if k.disk != s.disk {
            return Err(NodeRefusal::OtherDisk);
        }
        if s.opens < k.opens {
            return Err(NodeRefusal::Old { has: s.opens, at_least: k.opens });
        }
        if s.opens == k.opens {
            return if s.boot == k.boot { Ok(()) } else { Err(NodeRefusal::Twin) };
        }
        let at_least = acknowledged.max(k.committed_end);
        if s.log_end < at_least {
            Err(NodeRefusal::Old { has: s.log_end, at_least })
        } else {
            Ok(())
        }
    }

    /// Returns whether adding this node would exceed [`KNOWN_MAX`].
    pub fn has_no_room_for(&self, name: &str) -> bool {
        self.known.len() >= KNOWN_MAX && !self.known.contains_key(name)
    }

    /// Returns whether the limit on retired disks has been reached.
    pub fn is_full_of_retired(&self) -> bool {
        self.retired.len() >= RETIRED_MAX
    }

    /// Returns whether this is the node's latest recorded instance.
    pub fn is_known(&self, name: &str, s: &NodeInstance) -> bool {
        self.known.get(name).is_some_and(|k| (k.disk, k.opens, k.boot) == (s.disk, s.opens, s.boot))
            && !self.retired.contains(&s.disk)
    }

    /// Returns whether the roster records this instance of the node or a later one.
    pub fn has(&self, name: &str, s: &NodeInstance) -> bool {
        self.known.get(name).is_some_and(|k| k.disk == s.disk && k.opens >= s.opens)
    }

    /// Returns the cluster incarnation; 0 before bootstrap.
    pub fn lineage(&self) -> u128 {
        self.lineage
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
    pub fn was_let_in(&self, hash: &[u8; 32], disk: u128) -> bool {
        self.tokens.get(hash).is_some_and(|t| t.used_by == Some(disk))
    }

    /// Returns the earliest expiry of an unused join token on the ledger clock, in ms.
    pub fn next_deadline(&self) -> Option<u64> {
        self.tokens.values().filter(|t| t.used_by.is_none()).map(|t| t.expires_ms).min()
    }

    /// Returns, for each node, the index after the last entry recorded as persisted there.
    pub fn marks(&self) -> BTreeMap<String, u64> {
        self.known.iter().map(|(name, k)| (name.clone(), k.committed_end)).collect()
    }

    /// Returns the recorded disk ID of a node, member or not.
    pub fn disk_of(&self, name: &str) -> Option<u128> {
        self.known.get(name).map(|k| k.disk)
    }

    /// Returns the index after the last entry recorded as persisted on this node. Returns `None` if
    /// the roster does not have the node with this disk ID.
    pub fn settled(&self, name: &str, disk: u128) -> Option<u64> {
        self.known.get(name).filter(|k| k.disk == disk).map(|k| k.committed_end)
    }

    /// Returns whether this disk was removed from the cluster.
    pub fn is_retired(&self, disk: u128) -> bool {
        self.retired.contains(&disk)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rule() {
        let mut roster = Roster::default();
        let first = NodeInstance { disk: 1, opens: 3, boot: 100, log_end: 50, committed_end: 40 };
        assert_eq!(roster.check("a", &first, 0), Ok(()));
        roster.apply(RosterChange::Seen { name: "a".into(), sighting: first }, 0);
        let cases = [
            ("the same process", first, 90, Ok(())),
            ("a restart", NodeInstance { opens: 4, boot: 101, log_end: 90, ..first }, 90, Ok(())),
            (
                "wiped",
                NodeInstance { disk: 2, opens: 1, boot: 102, log_end: 0, committed_end: 0 },
                0,
                Err(NodeRefusal::OtherDisk),
            ),
            (
                "a backup with a lower open count",
                NodeInstance { opens: 2, boot: 103, ..first },
                0,
                Err(NodeRefusal::Old { has: 2, at_least: 3 }),
            ),
            (
                "a clone with the same open count",
                NodeInstance { boot: 104, ..first },
                0,
                Err(NodeRefusal::Twin),
            ),
            (
                "a backup that lacks acknowledged entries",
                NodeInstance { opens: 4, boot: 105, log_end: 80, ..first },
                90,
                Err(NodeRefusal::Old { has: 80, at_least: 90 }),
            ),
            (
                "a log that lacks committed entries",
                NodeInstance { opens: 4, boot: 106, log_end: 39, ..first },
                0,
                Err(NodeRefusal::Old { has: 39, at_least: 40 }),
            ),
            (
                "a log whose uncommitted end was replaced",
                NodeInstance { opens: 4, boot: 107, log_end: 45, ..first },
                0,
                Ok(()),
            ),
        ];
        for (what, sighting, acknowledged, want) in cases {
            assert_eq!(roster.check("a", &sighting, acknowledged), want, "{what}");
        }
        roster.apply(RosterChange::Retired { name: "a".into(), disk: 1 }, 0);
        assert_eq!(roster.check("a", &first, 0), Err(NodeRefusal::Removed));
        assert_eq!(
            roster.check("a", &NodeInstance { disk: 2, ..first }, 0),
            Ok(()),
            "the name may be used again"
        );
        roster.apply(RosterChange::Seen { name: "a".into(), sighting: first }, 0);
        assert_eq!(
            roster.check("b", &first, 0),
            Err(NodeRefusal::Removed),
            "a removed disk is rejected under any name"
        );
    }

    #[test]
    fn what_stands_before_a_snapshot_fits_into_one_message() {
        let (sighting, node) = (
            NodeInstance {
                disk: u128::MAX,
                opens: u64::MAX,
                boot: u64::MAX,
                log_end: u64::MAX,
                committed_end: u64::MAX,
            },
            "n".repeat(60),
        );
        let mut roster = Roster::default();
        for n in 0..KNOWN_MAX + 5 {
            roster.apply(RosterChange::Seen { name: format!("{node}{n:04}"), sighting }, 0);
        }
        assert!(roster.has_no_room_for("another") && roster.known.len() == KNOWN_MAX);
        for n in 0..TOKENS_MAX + 5 {
            let mut hash = [0; 32];
            hash[..8].copy_from_slice(&n.to_le_bytes());
            roster.apply(
                RosterChange::TokenMade { hash, node: format!("{node}{n:04}"), ttl_ms: u64::MAX },
                1,
            );
            roster.apply(
                RosterChange::TokenShown { hash, node: format!("{node}{n:04}"), disk: u128::MAX },
                1,
            );
        }
        roster.retired = (0..RETIRED_MAX as u128).map(|n| u128::MAX / 2 + n).collect();
        assert!(roster.is_full_of_retired());
        let bytes = crate::base::codec::length(&roster) + crate::consensus::types::members_length();
        assert!(
            bytes + 4096 < crate::net::ConnectionClass::Snapshot.payload_cap(),
            "{bytes} bytes"
        );
    }

    #[test]
    fn a_recovery_leaves_one_disk_and_remembers_the_lineage() {
        let mut roster = Roster::default();
        roster.apply(
            RosterChange::Founded { lineage: 7, params: Params::default(), tokens: false },
            0,
        );
        let seen =
            |disk| NodeInstance { disk, opens: 3, boot: 100, log_end: 50, committed_end: 40 };
        for (name, disk) in [("a", 1), ("b", 2)] {
            roster.apply(RosterChange::Seen { name: name.into(), sighting: seen(disk) }, 0);
        }
        roster.retired = (100..100 + RETIRED_MAX as u128).collect();
        roster.recover(8, 1, vec![1, 2, 3]);
        assert_eq!((roster.lineage(), roster.retired.len()), (8, RETIRED_MAX));
        assert!(roster.is_retired(7) && roster.is_retired(3) && !roster.is_retired(1));
        assert_eq!(roster.check("b", &seen(2), 0), Err(NodeRefusal::Removed));
        assert_eq!(roster.check("b", &seen(4), 0), Ok(()), "the node may rejoin with a new disk");
        let copy = NodeInstance { opens: 2, ..seen(1) };
        assert_eq!(roster.check("a", &copy, 0), Err(NodeRefusal::Old { has: 2, at_least: 3 }));
    }

    #[test]
    fn an_older_sighting_changes_nothing() {
        let mut roster = Roster::default();
        let new = NodeInstance { disk: 1, opens: 3, boot: 100, log_end: 50, committed_end: 40 };
        roster.apply(RosterChange::Seen { name: "a".into(), sighting: new }, 0);
        roster.apply(
            RosterChange::Seen {
                name: "a".into(),
                sighting: NodeInstance { opens: 2, boot: 9, ..new },
            },
            0,
        );
        assert!(roster.has("a", &new) && roster.check("a", &new, 0).is_ok());
    }

    #[test]
    fn an_opening_with_less_than_is_remembered_is_not_let_in_by_a_note() {
        let mut roster = Roster::default();
        let before = NodeInstance { disk: 1, opens: 3, boot: 100, log_end: 50, committed_end: 0 };
        roster.apply(RosterChange::Seen { name: "a".into(), sighting: before }, 0);
        roster.apply(RosterChange::Marked { ends: vec![("a".into(), 1, 200)] }, 0);
        // Proposed by a leader that had not applied the `Marked` change when it admitted the node.
        let old = NodeInstance { opens: 4, boot: 101, ..before };
        roster.apply(RosterChange::Seen { name: "a".into(), sighting: old }, 0);
        assert_eq!(roster.check("a", &old, 0), Err(NodeRefusal::Old { has: 50, at_least: 200 }));
        let whole = NodeInstance { opens: 4, boot: 102, log_end: 200, ..before };
        roster.apply(RosterChange::Seen { name: "a".into(), sighting: whole }, 0);
        assert!(roster.check("a", &whole, 0).is_ok());
    }
}
