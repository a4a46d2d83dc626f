//! [`GroupTopology`]: what a router needs to know about a group.
//!
//! A *group watch* follows the topologies of the groups whose names have a prefix. The ledger
//! notifies it only when one of those changes, and the watch then reads the changes.

use super::read::{PAGE_BYTES, ROW_BYTES_MIN};
use super::{GroupRow, GroupSet, REPLICATION_WATCH_KEY, ReplicationTable};
use crate::base::Token;
use crate::base::tagged::{self, Decode, Encode};

/// The topic that notifies every group watch. A node's topic is its name, which has no space.
pub(super) const ALL_GROUPS_TOPIC: &str = "all groups";
const PREFIX_TOPIC: &str = "groups ";

/// A replica of a group, and how to reach it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RouteReplica {
    /// Name of the node.
    #[n(0)]
    pub node: String,
    /// Address at which the host's clients reach the node.
    #[n(1)]
    pub address: String,
    /// True if the replica may serve reads: it is in sync, and has caught up since its last
    /// restart, resynchronization or rollback.
    #[n(2)]
    pub in_sync: bool,
    /// True if the node has a session or takes part in failsafe. Except in a group watch, gossip
    /// must also not report the node as unreachable. That report expires after two session TTLs
    /// (two lease TTLs for a primary).
    #[n(3)]
    pub is_reachable: bool,
}

/// A group's servers, and which of them is the primary.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct GroupTopology {
    /// Name of the group.
    #[n(0)]
    pub name: String,
    /// The node and the epoch of [`GroupRow::primary`].
    #[cbor(n(1), decode_with = "tagged::optional")]
    pub primary: Option<(String, Token)>,
    /// The replicas, including the primary.
    #[n(2)]
    pub replicas: Vec<RouteReplica>,
}

/// Which of the matching groups a [`TopologyQuery`] returns.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum TopologyRange {
    /// One page of them, after the group with this name.
    #[n(0)]
    Page(#[n(0)] Option<String>),
    /// Those whose topology has changed after this revision.
    #[n(1)]
    Changes(#[n(0)] u64),
}

/// Reads the topologies of the groups whose names have a prefix.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TopologyQuery {
    /// The prefix.
    #[n(0)]
    pub prefix: String,
    /// The groups to return.
    #[n(1)]
    pub range: TopologyRange,
}

/// The answer to a [`TopologyQuery`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct TopologyPage {
    /// Table revision at the time of the read.
    #[n(0)]
    pub rev: u64,
    /// The groups that exist, sorted by name.
    #[n(1)]
    pub groups: Vec<GroupTopology>,
    /// The changed groups that no longer exist.
    #[n(2)]
    pub dropped: Vec<String>,
    /// True if further groups did not fit.
    #[n(3)]
    pub has_more: bool,
}

/// Returns the keys that notify a group watch.
pub fn topology_watch_keys(prefix: &str) -> [Vec<u8>; 2] {
    [ALL_GROUPS_TOPIC, &format!("{PREFIX_TOPIC}{prefix}")]
        .map(|topic| [REPLICATION_WATCH_KEY, b"/", topic.as_bytes()].concat())
}

/// Returns the groups whose changes a watch key reveals; `None` if no group watch uses the key.
pub(in crate::ledger) fn groups_watched_by(key: &[u8]) -> Option<GroupSet> {
    let topic =
        str::from_utf8(key.strip_prefix(REPLICATION_WATCH_KEY)?.strip_prefix(b"/")?).ok()?;
    if topic == ALL_GROUPS_TOPIC {
        return Some(GroupSet::all());
    }
    topic.strip_prefix(PREFIX_TOPIC).map(GroupSet::with_prefix)
}

/// Returns the topics of the group watches that match a group, longest prefix first.
pub(super) fn topics_of(group: &str) -> impl Iterator<Item = String> {
    let prefixes = (0..=group.len()).rev().filter_map(|length| group.get(..length));
    prefixes.map(|prefix| [PREFIX_TOPIC, prefix].concat())
}

impl GroupRow {
    /// Returns the node and the epoch of the primary.
    fn routed_primary(&self) -> Option<(&str, Token)> {
        self.primary().map(|primary| (primary.node.as_str(), primary.epoch))
    }

    /// Returns the fields of each [`RouteReplica`], except for the address.
    fn routes(&self) -> impl Iterator<Item = (&str, bool, bool)> {
        let primary = self.primary();
        self.replicas.iter().map(move |replica| {
            let is_reachable = replica.session.is_some()
                || primary.is_some_and(|p| replica.is_promising || p.node == replica.node);
            (replica.node.as_str(), replica.is_proven_in_sync(), is_reachable)
        })
    }

    /// Returns whether two versions of a row give the same topology.
    pub(super) fn has_topology_of(&self, other: &GroupRow) -> bool {
        self.routed_primary() == other.routed_primary() && self.routes().eq(other.routes())
    }
}

impl ReplicationTable {
    pub(crate) fn topology(&self, group: &GroupRow) -> GroupTopology {
        let replica = |(node, in_sync, is_reachable): (&str, bool, bool)| RouteReplica {
            node: node.to_owned(),
            address: self.address(group, node).to_owned(),
            in_sync,
            is_reachable,
        };
        GroupTopology {
            name: group.name.clone(),
            primary: group.routed_primary().map(|(node, epoch)| (node.to_owned(), epoch)),
            replicas: group.routes().map(replica).collect(),
        }
    }

    /// Returns as many of the named groups as fit into a page.
    pub(super) fn topologies<'a>(&self, names: impl Iterator<Item = &'a str>) -> TopologyPage {
        let mut page = TopologyPage { rev: self.rev, ..TopologyPage::default() };
        let mut length = 0;
        for name in names {
            if length >= PAGE_BYTES {
                page.has_more = true;
                break;
            }
            if let Some(group) = self.group(name) {
                let topology = self.topology(group);
                length += tagged::length(&topology).max(ROW_BYTES_MIN * group.replicas.len());
                page.groups.push(topology);
            } else {
                length += name.len();
                page.dropped.push(name.to_owned());
            }
        }
        page
    }
}
