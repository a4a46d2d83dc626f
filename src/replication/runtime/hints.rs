//! Uses gossip to *mask* (hide) unreachable primaries from routing lookups until failover
//! completes. This is only a hint: the ledger alone decides which node is primary.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use crate::base::Token;
use crate::node::peers::NodePeers;
use crate::replication::GroupPrimary;

/// The highest epoch that a node is known to hold in any group.
struct LatestEpoch {
    epoch: Token,
    /// When this process learned of the epoch. The value is 0 if the election may have happened
    /// long before that, as for the epochs that this process reads at startup. An old election does
    /// not show that the node is still alive.
    since_ms: u64,
}

/// Masks the nodes that gossip reports as unreachable. Without gossip, nothing is masked.
pub(super) struct PrimaryHints {
    peers: Option<Arc<NodePeers>>,
    /// Maximum time for which a primary is masked: twice the lease TTL. A node that is still
    /// primary after this time must have renewed its lease. It is therefore alive, and only its
    /// gossip datagrams are being lost.
    primary_limit_ms: u64,
    /// Maximum time for which any other node is masked: twice the session TTL, because such a node
    /// renews only its session. The local session TTL is used as an estimate. The lease TTL is a
    /// lower bound for it, in case this process is a client with a short session TTL.
    replica_limit_ms: u64,
    epochs: BTreeMap<String, LatestEpoch>,
}

impl PrimaryHints {
    /// Creates the hints for nodes whose lease TTL is `lease_ms` and session TTL is `session_ms`.
    pub(super) fn new(
        peers: Option<Arc<NodePeers>>,
        lease_ms: u64,
        session_ms: u64,
    ) -> PrimaryHints {
        PrimaryHints {
            peers,
            primary_limit_ms: lease_ms.saturating_mul(2),
            replica_limit_ms: session_ms.max(lease_ms).saturating_mul(2),
            epochs: BTreeMap::new(),
        }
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

    /// Returns whether a node is masked as unreachable.
    pub(super) fn masks(&self, node: &str) -> bool {
        let Some(peers) = &self.peers else { return false };
        let since_ms = peers.unreachable_since_ms(node);
        since_ms.is_some_and(|since_ms| self.masks_outage(node, since_ms, peers.now_ms()))
    }

    /// Returns whether an outage that started at `since_ms` still masks the node at `now_ms`.
    fn masks_outage(&self, node: &str, since_ms: u64, now_ms: u64) -> bool {
        let outage_ms = now_ms.saturating_sub(since_ms);
        match self.epochs.get(node) {
            // Winning an election after the outage started proved that the node was alive.
            Some(latest) => since_ms >= latest.since_ms && outage_ms < self.primary_limit_ms,
            None => outage_ms < self.replica_limit_ms,
        }
    }

    /// Returns whether gossip reports a table revision above `rev`.
    pub(super) fn has_newer_table(&self, rev: u64) -> bool {
        self.peers.as_ref().is_some_and(|peers| peers.routes_rev() > rev)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_masked_until_its_lease_or_session_must_have_been_renewed() {
        let mut hints = PrimaryHints::new(None, 2_000, 10_000);
        hints.epochs.insert("primary".into(), LatestEpoch { epoch: Token(1), since_ms: 0 });
        for (node, limit_ms) in [("primary", 4_000), ("replica", 20_000)] {
            assert!(hints.masks_outage(node, 0, limit_ms - 1), "{node}");
            assert!(!hints.masks_outage(node, 0, limit_ms), "{node}");
        }
        assert!(PrimaryHints::new(None, 2_000, 1_000).masks_outage("replica", 0, 3_999));
    }
}
