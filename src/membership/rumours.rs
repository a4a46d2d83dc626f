//! Broadcast queue for gossip updates, each retransmitted a limited number of times.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};

use super::table::PeerIndex;

/// Queue priority: fewest transmissions first, then newest first.
type RumourPlace = (u32, Reverse<u64>);

/// Peers whose current state is being broadcast. Each peer appears at most once.
#[derive(Default)]
pub(super) struct Rumours {
    queue: BTreeSet<(RumourPlace, PeerIndex)>,
    places: HashMap<PeerIndex, RumourPlace>,
    added: u64,
}

impl Rumours {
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
        if let Some(place) = self.places.remove(&peer) {
            self.queue.remove(&(place, peer));
        }
    }

    fn insert(&mut self, place: RumourPlace, peer: PeerIndex) {
        self.places.insert(peer, place);
        self.queue.insert((place, peer));
    }

    /// Passes updates to `write` in priority order until it returns false, skipping any update
    /// about the recipient `to`. An update is dropped after `limit` transmissions.
    pub(super) fn tell(
        &mut self,
        to: PeerIndex,
        limit: u32,
        mut write: impl FnMut(PeerIndex) -> bool,
    ) {
        let told: Vec<_> = self
            .queue
            .iter()
            .filter(|(_, peer)| *peer != to)
            .take_while(|(_, peer)| write(*peer))
            .copied()
            .collect();
        for ((times, age), peer) in told {
            self.remove(peer);
            if times + 1 < limit {
                self.insert((times + 1, age), peer);
            }
        }
    }
}
