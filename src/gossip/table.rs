//! The gossip failure detector's table of peers, and the order in which it probes (pings) them.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use super::directory::ListedHost;
use super::message::GossipUpdate;
use super::peer::{PeerRecord, PeerState};
use super::suspicion::Suspicion;
use crate::base::Rng;

/// Index into the [`PeerTable`].
pub(super) type PeerIndex = usize;
/// Index of this process.
pub(super) const LOCAL: PeerIndex = 0;
/// Number of incarnations reserved for each session.
const INCARNATIONS_PER_SESSION: u64 = 1 << 20;

/// Returns the incarnation range of a session. The upper 40 bits of a session ID are a counter, so
/// a later session always has higher incarnations.
pub(super) fn incarnations_of(session: u64) -> Range<u64> {
    let first = (session >> 24) * INCARNATIONS_PER_SESSION;
    first..first + INCARNATIONS_PER_SESSION
}

/// A peer, or this process.
pub(super) struct KnownPeer {
    pub(super) name: Arc<str>,
    pub(super) address: Arc<str>,
    /// The current or most recent session in the directory.
    pub(super) session: u64,
    pub(super) incarnation: u64,
    pub(super) state: PeerState,
    /// Time of the last state change.
    pub(super) changed_ms: u64,
    /// `Some` if and only if the state is [`PeerState::Suspect`].
    pub(super) suspicion: Option<Suspicion>,
    pub(super) is_listed: bool,
    /// Sequence number of the last directory update that included this peer.
    pub(super) last_listed: u64,
    /// When this peer was last notified that it is not considered alive.
    pub(super) notified_ms: Option<u64>,
    /// When the peer became unreachable: it died, left, or failed one of this process's own probes.
    pub(super) unreachable_since_ms: Option<u64>,
}

impl KnownPeer {
    pub(super) fn new(host: &ListedHost, now_ms: u64) -> KnownPeer {
        KnownPeer {
            name: host.name.as_str().into(),
            address: host.address.as_str().into(),
            session: host.session,
            incarnation: incarnations_of(host.session).start,
            state: PeerState::Alive,
            changed_ms: now_ms,
            suspicion: None,
            is_listed: false,
            last_listed: 0,
            notified_ms: None,
            unreachable_since_ms: None,
        }
    }

    pub(super) fn update(&self) -> GossipUpdate<'_> {
        GossipUpdate {
            name: &self.name,
            state: self.state,
            incarnation: self.incarnation,
            accuser: self.suspicion.as_ref().map_or("", Suspicion::latest_accuser),
        }
    }

    fn record(&self, now_ms: u64) -> PeerRecord {
        let accuser = self.suspicion.as_ref().map(|s| s.latest_accuser().to_owned());
        PeerRecord {
            name: self.name.to_string(),
            address: self.address.to_string(),
            incarnation: self.incarnation,
            state: self.state,
            accuser,
            since_ms: now_ms.saturating_sub(self.changed_ms),
        }
    }
}

/// This process, the peers in the directory, and peers that departed within the last hour.
pub(super) struct PeerTable {
    peers: Vec<KnownPeer>,
    /// Reusable indices in `peers`.
    free: Vec<PeerIndex>,
    names: HashMap<Arc<str>, PeerIndex>,
    /// Listed peers in probe order. Shuffled after each round.
    round: Vec<PeerIndex>,
    /// Next position in `round`.
    next: usize,
    /// Number of listed peers that are alive.
    alive: usize,
    /// Listed peers that are suspect.
    suspects: Vec<PeerIndex>,
    /// Listed peers that are dead or have left. They are still probed, because the gossip that
    /// reported their state may be false.
    dead: Vec<PeerIndex>,
}

impl std::ops::Index<PeerIndex> for PeerTable {
    type Output = KnownPeer;

    fn index(&self, peer: PeerIndex) -> &KnownPeer {
        &self.peers[peer]
    }
}

impl std::ops::IndexMut<PeerIndex> for PeerTable {
    fn index_mut(&mut self, peer: PeerIndex) -> &mut KnownPeer {
        &mut self.peers[peer]
    }
}

impl PeerTable {
    pub(super) fn new(own: &ListedHost) -> PeerTable {
        let own = KnownPeer::new(own, 0);
        PeerTable {
            names: HashMap::from([(own.name.clone(), LOCAL)]),
            peers: vec![own],
            free: Vec::new(),
            round: Vec::new(),
            next: 0,
            alive: 0,
            suspects: Vec::new(),
            dead: Vec::new(),
        }
    }

    pub(super) fn find(&self, name: &str) -> Option<PeerIndex> {
        self.names.get(name).copied()
    }

    /// Returns the number of listed peers.
    pub(super) fn len(&self) -> usize {
        self.round.len()
    }

    /// Returns the number of live processes, including this one.
    pub(super) fn alive(&self) -> usize {
        self.alive + 1
    }

    pub(super) fn suspects(&self) -> &[PeerIndex] {
        &self.suspects
    }

    /// Returns all peers, sorted by name.
    pub(super) fn records(&self, now_ms: u64) -> Vec<PeerRecord> {
        let peers = self.names.values().filter(|peer| **peer != LOCAL);
        let mut records: Vec<_> = peers.map(|peer| self.peers[*peer].record(now_ms)).collect();
        records.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        records
    }

    /// Inserts a peer without marking it as listed.
    pub(super) fn add(&mut self, peer: KnownPeer) -> PeerIndex {
        let name = peer.name.clone();
        let index = match self.free.pop() {
            Some(index) => {
                self.peers[index] = peer;
                index
            }
            None => {
                self.peers.push(peer);
                self.peers.len() - 1
            }
        };
        self.names.insert(name, index);
        index
    }

    /// Removes a peer that is no longer listed.
    pub(super) fn forget(&mut self, peer: PeerIndex) {
        self.names.remove(&self.peers[peer].name);
        self.free.push(peer);
    }

    /// Marks a peer as listed, and inserts it at a random position in the rest of the probe round.
    pub(super) fn mark_listed(&mut self, peer: PeerIndex, rng: &mut dyn Rng) {
        self.peers[peer].is_listed = true;
        self.count(peer);
        let last = self.round.len();
        self.round.push(peer);
        let next = self.next.min(last);
        let at = next + rng.below((last + 1 - next) as u64) as usize;
        self.round.swap(at, last);
    }

    /// Marks the peers that were absent from the latest directory update as not listed, and returns
    /// them. `update` is the sequence number of that update.
    pub(super) fn delist_missing(&mut self, update: u64) -> Vec<PeerIndex> {
        let peers = &self.peers;
        let missing: Vec<_> =
            self.round.iter().copied().filter(|peer| peers[*peer].last_listed != update).collect();
        if !missing.is_empty() {
            self.round.retain(|peer| peers[*peer].last_listed == update);
        }
        for peer in &missing {
            self.uncount(*peer);
            self.peers[*peer].is_listed = false;
        }
        missing
    }

    /// Sets a peer's state and returns the previous one.
    pub(super) fn set_state(&mut self, peer: PeerIndex, state: PeerState) -> PeerState {
        if !self.peers[peer].is_listed {
            return std::mem::replace(&mut self.peers[peer].state, state);
        }
        self.uncount(peer);
        let old = std::mem::replace(&mut self.peers[peer].state, state);
        self.count(peer);
        old
    }

    fn count(&mut self, peer: PeerIndex) {
        match self.peers[peer].state {
            PeerState::Alive => self.alive += 1,
            PeerState::Suspect => self.suspects.push(peer),
            PeerState::Dead | PeerState::Left => self.dead.push(peer),
        }
    }

    fn uncount(&mut self, peer: PeerIndex) {
        let group = match self.peers[peer].state {
            PeerState::Alive => return self.alive -= 1,
            PeerState::Suspect => &mut self.suspects,
            PeerState::Dead | PeerState::Left => &mut self.dead,
        };
        if let Some(at) = group.iter().position(|member| *member == peer) {
            group.swap_remove(at);
        }
    }

    /// Returns the next peer to probe, skipping those that are dead or have left.
    pub(super) fn next_probe_target(&mut self, rng: &mut dyn Rng) -> Option<PeerIndex> {
        for _ in 0..=self.round.len() {
            if self.next >= self.round.len() {
                self.next = 0;
                for last in (1..self.round.len()).rev() {
                    self.round.swap(last, rng.below(last as u64 + 1) as usize);
                }
            }
            let peer = *self.round.get(self.next)?;
            self.next += 1;
            if self.peers[peer].state < PeerState::Dead {
                return Some(peer);
            }
        }
        None
    }

    /// Returns a random listed peer that is dead or has left.
    pub(super) fn random_dead(&self, rng: &mut dyn Rng) -> Option<PeerIndex> {
        self.dead.get(rng.below(self.dead.len() as u64) as usize).copied()
    }

    /// Picks up to `count` random listed peers, other than `excluded`, whose state is no worse than
    /// `worst`.
    pub(super) fn sample(
        &self,
        count: usize,
        excluded: PeerIndex,
        worst: PeerState,
        rng: &mut dyn Rng,
    ) -> Vec<PeerIndex> {
        let mut picked = Vec::with_capacity(count);
        while picked.len() < count {
            let (before, after) = self.round.split_at(rng.below(self.round.len() as u64) as usize);
            let candidate = after.iter().chain(before).copied().find(|peer| {
                *peer != excluded && self.peers[*peer].state <= worst && !picked.contains(peer)
            });
            match candidate {
                Some(peer) => picked.push(peer),
                None => break,
            }
        }
        picked
    }
}
