//! Uses gossip to *mask* (hide) unreachable primaries from routing lookups until failover
//! completes. This is only a hint: the ledger alone decides which node is primary.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use crate::base::Token;
use crate::node::peers::NodePeers;
use crate::shards::GroupPrimary;

/// The highest epoch that a node is known to hold in any group.
struct LatestEpoch {
    epoch: Token,
    /// When this process learned of the epoch. The value is 0 if the election may have happened
    /// long before that, as for the epochs that this process reads at startup. An old election does
    /// not show that the node is still alive.
    since_ms: u64,
}

/// Masks the primaries that gossip reports as unreachable. Without gossip, nothing is masked.
pub(super) struct PrimaryHints {
    peers: Option<Arc<NodePeers>>,
    /// Maximum time for which a primary is masked: twice the lease TTL. A node that is still
    /// primary after this time must have renewed its lease. It is therefore alive, and only its
    /// gossip datagrams are being lost.
    limit_ms: u64,
    epochs: BTreeMap<String, LatestEpoch>,
}

impl PrimaryHints {
    /// Creates the hints for primaries whose lease TTL is `lease_ms`.
    pub(super) fn new(peers: Option<Arc<NodePeers>>, lease_ms: u64) -> PrimaryHints {
        PrimaryHints { peers, limit_ms: lease_ms.saturating_mul(2), epochs: BTreeMap::new() }
    }

    /// Records the current primaries. The keys of `primaries` are group names.
    pub(super) fn update(&mut self, primaries: &BTreeMap<String, GroupPrimary>) {
        let Some(peers) = &self.peers else { return };
        let newest = self.epochs.values().map(|latest| latest.epoch).max();
        let now_ms = peers.now_ms();
        let mut epochs: BTreeMap<String, LatestEpoch> = BTreeMap::new();
        for GroupPrimary { node, epoch } in primaries.values() {
            if epochs.get(node).is_some_and(|latest| latest.epoch >= *epoch) {
                continue;
            }
            let previous = self.epochs.get(node).filter(|latest| latest.epoch == *epoch);
            let is_new = newest.is_some_and(|newest| *epoch > newest);
            let since_ms =
                previous.map_or(if is_new { now_ms } else { 0 }, |previous| previous.since_ms);
            epochs.insert(node.clone(), LatestEpoch { epoch: *epoch, since_ms });
        }
        if !epochs.keys().eq(self.epochs.keys()) {
            peers.set_primaries(epochs.keys().cloned().collect::<HashSet<_>>());
        }
        self.epochs = epochs;
    }

    /// Returns whether a primary is masked as unreachable. An outage is ignored if it started
    /// before the node's latest election, because winning the election proved that the node was
    /// alive.
    pub(super) fn masks(&self, node: &str) -> bool {
        let Some(peers) = &self.peers else { return false };
        let elected_ms = self.epochs.get(node).map_or(0, |latest| latest.since_ms);
        peers.unreachable_since_ms(node).is_some_and(|since_ms| {
            since_ms >= elected_ms && peers.now_ms().saturating_sub(since_ms) < self.limit_ms
        })
    }

    /// Returns whether gossip reports a table revision above `rev`.
    pub(super) fn has_newer_table(&self, rev: u64) -> bool {
        self.peers.as_ref().is_some_and(|peers| peers.routes_rev() > rev)
    }
}
