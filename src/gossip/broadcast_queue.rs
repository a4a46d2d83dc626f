//! Broadcast queue for gossip updates, each retransmitted a limited number of times.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};

use super::table::PeerIndex;

/// Queue priority: fewest transmissions first, then newest first.
type BroadcastPriority = (u32, Reverse<u64>);

/// Peers whose current state is being broadcast. Each peer appears at most once.
#[derive(Default)]
pub(super) struct BroadcastQueue {
    queue: BTreeSet<(BroadcastPriority, PeerIndex)>,
    priorities: HashMap<PeerIndex, BroadcastPriority>,
    added: u64,
}

impl BroadcastQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Queues an update about `peer`, replacing any older one.
    pub(super) fn add(&mut self, peer: PeerIndex) {
        self.remove(peer);
        self.added += 1;
        self.insert((0, Reverse(self.added)), peer);
    }

    pub(super) fn remove(&mut self, peer: PeerIndex) {
        if let Some(priority) = self.priorities.remove(&peer) {
            self.queue.remove(&(priority, peer));
        }
    }

    fn insert(&mut self, priority: BroadcastPriority, peer: PeerIndex) {
        self.priorities.insert(peer, priority);
        self.queue.insert((priority, peer));
    }

    /// Passes updates to `write` in priority order until `write` returns false. Skips any update
    /// about `to`, the recipient of the message. An update is dropped after `limit` transmissions.
    pub(super) fn piggyback(
        &mut self,
        to: PeerIndex,
        limit: u32,
        mut write: impl FnMut(PeerIndex) -> bool,
    ) {
        let sent: Vec<_> = self
            .queue
            .iter()
            .filter(|(_, peer)| *peer != to)
            .take_while(|(_, peer)| write(*peer))
            .copied()
            .collect();
        for ((transmissions, age), peer) in sent {
            self.remove(peer);
            if transmissions + 1 < limit {
                self.insert((transmissions + 1, age), peer);
            }
        }
    }
}
