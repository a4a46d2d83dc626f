//! Uses gossip to *mask* (hide) unreachable primaries from routing lookups until failover
//! completes. This is only a hint: the ledger alone decides which node is primary.

use std::collections::HashSet;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::base::{CollectTree, LocalTime, Token};
use crate::ledger::replication::{NodeRow, Promotion, ReplicationTable};
use crate::node::peers::NodePeers;
use crate::replication::GroupPrimary;

/// The highest epoch that a node is known to hold in any group.
struct LatestEpoch {
    epoch: Token,
    /// When this process learned of the epoch; `None` if the election may have happened long before
    /// that, as for the epochs that this process reads at startup. An old election does not show
    /// that the node is still alive.
    since: Option<LocalTime>,
    lease_ttl: Duration,
}

/// A period in which gossip has been unable to reach a node, up to now.
#[derive(Clone, Copy)]
struct GossipOutage {
    start: LocalTime,
    length: Duration,
}

impl GossipOutage {
    fn of(peers: &NodePeers, node: &str) -> Option<GossipOutage> {
        let start = LocalTime(Duration::from_millis(peers.unreachable_since_ms(node)?));
        Some(GossipOutage { start, length: now(peers) - start })
    }

    /// Returns whether the outage is still evidence against a node that holds a lease or a session
    /// with this TTL. After two TTLs, the node must have renewed it. It is therefore alive, and
    /// only its gossip datagrams are being lost.
    fn is_credible(self, ttl: Duration) -> bool {
        self.length < ttl.saturating_mul(2)
    }
}

fn now(peers: &NodePeers) -> LocalTime {
    LocalTime(Duration::from_millis(peers.now_ms()))
}

fn is_unreachable(peers: &NodePeers, node: &NodeRow) -> bool {
    GossipOutage::of(peers, &node.name).is_some_and(|o| o.is_credible(node.spec.session_ttl))
}

/// Returns the servers that gossip reports as unreachable, for the status.
pub(super) fn unreachable_servers(
    peers: Option<&Arc<NodePeers>>,
    table: &ReplicationTable,
) -> BTreeSet<String> {
    let Some(peers) = peers else { return BTreeSet::new() };
    let unreachable = table.nodes.values().filter(|node| is_unreachable(peers, node));
    unreachable.map(|node| node.name.clone()).collect_tree()
}

/// Masks the nodes that gossip reports as unreachable. Without gossip, nothing is masked.
pub(super) struct PrimaryHints {
    peers: Option<Arc<NodePeers>>,
    epochs: BTreeMap<String, LatestEpoch>,
}

impl PrimaryHints {
    pub(super) fn new(peers: Option<Arc<NodePeers>>) -> PrimaryHints {
        PrimaryHints { peers, epochs: BTreeMap::new() }
    }

    /// Records the current primaries. The keys of `primaries` are group names.
    pub(super) fn update(
        &mut self,
        table: &ReplicationTable,
        primaries: &BTreeMap<String, GroupPrimary>,
    ) {
        let Some(peers) = &self.peers else { return };
        let newest = self.epochs.values().map(|latest| latest.epoch).max();
        let mut epochs: BTreeMap<String, LatestEpoch> = BTreeMap::new();
        for promotion in primaries.keys().filter_map(|group| table.group(group)?.serving()) {
            let Promotion { ref node, epoch, lease_ttl, .. } = *promotion;
            if epochs.get(node).is_some_and(|latest| latest.epoch >= epoch) {
                continue;
            }
            let since = match self.epochs.get(node) {
                Some(previous) if previous.epoch == epoch => previous.since,
                _ if newest.is_some_and(|newest| epoch > newest) => Some(now(peers)),
                _ => None,
            };
            epochs.insert(node.clone(), LatestEpoch { epoch, since, lease_ttl });
        }
        if !epochs.keys().eq(self.epochs.keys()) {
            peers.set_primaries(epochs.keys().cloned().collect::<HashSet<_>>());
        }
        self.epochs = epochs;
    }

    /// Returns whether a node is masked as unreachable.
    pub(super) fn masks(&self, table: &ReplicationTable, node: &str) -> bool {
        let outage = self.peers.as_ref().and_then(|peers| GossipOutage::of(peers, node));
        outage
            .zip(table.nodes.get(node))
            .is_some_and(|(outage, node)| self.masks_outage(node, outage))
    }

    /// Returns the nodes that are the primary of a group, and are masked.
    pub(super) fn masked_primaries(
        &self,
        table: &ReplicationTable,
    ) -> impl Iterator<Item = &String> {
        self.epochs.keys().filter(|node| self.masks(table, node))
    }

    fn masks_outage(&self, node: &NodeRow, outage: GossipOutage) -> bool {
        match self.epochs.get(&node.name) {
            // Winning an election after the outage started proved that the node was alive.
            Some(latest) => {
                Some(outage.start) >= latest.since && outage.is_credible(latest.lease_ttl)
            }
            None => outage.is_credible(node.spec.session_ttl),
        }
    }

    /// See [`unreachable_servers`].
    pub(super) fn unreachable(&self, table: &ReplicationTable) -> BTreeSet<String> {
        unreachable_servers(self.peers.as_ref(), table)
    }

    /// Returns whether gossip reports a table revision above `rev`.
    pub(super) fn has_newer_table(&self, rev: u64) -> bool {
        self.peers.as_ref().is_some_and(|peers| peers.table_rev() > rev)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_masked_until_its_lease_or_session_must_have_been_renewed() {
        let mut hints = PrimaryHints::new(None);
        let latest =
            LatestEpoch { epoch: Token(1), since: None, lease_ttl: Duration::from_secs(2) };
        hints.epochs.insert("primary".into(), latest);
        let outage =
            |ms| GossipOutage { start: LocalTime::default(), length: Duration::from_millis(ms) };
        for (name, limit_ms) in [("primary", 4_000), ("replica", 20_000)] {
            let mut node = NodeRow { name: name.into(), ..NodeRow::default() };
            node.spec.session_ttl = Duration::from_secs(10);
            assert!(hints.masks_outage(&node, outage(limit_ms - 1)), "{name}");
            assert!(!hints.masks_outage(&node, outage(limit_ms)), "{name}");
        }
    }
}
