//! Direct probes, indirect probes, and probes relayed for other peers.

use super::detector::{Detector, GossipTimer};
use super::message::MessageKind;
use super::peer::PeerState;
use super::table::{OWN, PeerIndex};
use crate::base::Rng;

/// Maximum number of outstanding relayed probes.
const RELAYED_MAX: usize = 1_024;
/// Maximum number of outstanding extra probes (`GossipInput::Doubt`).
const DOUBTS_MAX: usize = 256;

/// A probe awaiting its ack.
struct PendingPing {
    number: u32,
    peer: PeerIndex,
    incarnation: u64,
    /// An extra probe (`GossipInput::Doubt`), which skips the indirect phase.
    is_doubt: bool,
    /// Relays that have sent neither an ack nor a nack.
    silent_helpers: Vec<PeerIndex>,
    /// A relay sent a nack, which proves that this process is reachable.
    has_nack: bool,
}

/// A probe sent on behalf of `origin`.
struct RelayedPing {
    number: u32,
    origin: PeerIndex,
    /// The origin's sequence number.
    origin_number: u32,
}

pub(super) struct PendingPings {
    last_number: u32,
    own: Vec<PendingPing>,
    relayed: Vec<RelayedPing>,
}

impl PendingPings {
    /// Starts at a random sequence number, so that acks sent to a previous run do not match.
    pub(super) fn new(random: u64) -> PendingPings {
        PendingPings { last_number: random as u32, own: Vec::new(), relayed: Vec::new() }
    }

    /// Discards this process's own probes without suspecting their targets.
    pub(super) fn clear(&mut self) {
        self.own.clear();
    }

    fn take(&mut self, number: u32) -> Option<PendingPing> {
        let at = self.own.iter().position(|ping| ping.number == number)?;
        Some(self.own.swap_remove(at))
    }

    fn take_relayed(&mut self, number: u32) -> Option<RelayedPing> {
        let at = self.relayed.iter().position(|ping| ping.number == number)?;
        Some(self.relayed.swap_remove(at))
    }
}

impl Detector {
    /// Sends a ping and returns its sequence number.
    pub(super) fn ping(&mut self, peer: PeerIndex) -> u32 {
        let number = self.pings.last_number.wrapping_add(1);
        self.pings.last_number = number;
        self.send(peer, MessageKind::Ping, number, peer);
        number
    }

    /// Starts a probe. The peer is suspected if the probe fails.
    pub(super) fn examine(&mut self, peer: PeerIndex, is_doubt: bool) {
        let (number, incarnation) = (self.ping(peer), self.table[peer].incarnation);
        self.pings.own.push(PendingPing {
            number,
            peer,
            incarnation,
            is_doubt,
            silent_helpers: Vec::new(),
            has_nack: false,
        });
        self.plan(self.options.direct_ms, GossipTimer::Unanswered(number));
    }

    /// Starts an extra probe: immediately, or after a random delay if the peer is already suspect.
    pub(super) fn doubt(&mut self, name: &str) {
        let Some(peer) = self.table.find(name) else { return };
        if self.table[peer].state == PeerState::Suspect {
            // Many processes learn of a suspicion at once. Jitter avoids a burst of probes.
            let pause_ms = self.rng.below(self.gossip_ms());
            self.plan(pause_ms, GossipTimer::Doubt(peer));
        } else {
            self.check_doubt(peer);
        }
    }

    /// Sends the extra probe, unless the peer is already known to be unreachable.
    pub(super) fn check_doubt(&mut self, peer: PeerIndex) {
        let doubts = self.pings.own.iter().filter(|ping| ping.is_doubt).count();
        let known = &self.table[peer];
        let is_open = known.is_listed && known.silent_since_ms.is_none();
        if is_open && self.is_listed() && doubts < DOUBTS_MAX {
            self.examine(peer, true);
        }
    }

    /// Handles a direct probe timeout by requesting indirect probes.
    pub(super) fn ask_helpers(&mut self, number: u32) {
        let Some(mut ping) = self.pings.take(number) else { return };
        if ping.is_doubt {
            return self.accuse(ping);
        }
        let count = self.options.helpers;
        let helpers = self.table.some(count, ping.peer, PeerState::Alive, &mut self.rng);
        for helper in &helpers {
            self.send(*helper, MessageKind::Ask, number, ping.peer);
        }
        ping.silent_helpers = helpers;
        self.pings.own.push(ping);
        let pause_ms = self.options.indirect_ms * (self.health() + 1);
        self.plan(pause_ms, GossipTimer::Silent(number));
    }

    /// Handles an indirect probe timeout by suspecting the peer, unless an ack has arrived.
    pub(super) fn end_ping(&mut self, number: u32) {
        if let Some(ping) = self.pings.take(number) {
            self.accuse(ping);
        }
    }

    fn accuse(&mut self, ping: PendingPing) {
        if !ping.is_doubt {
            // Missing nacks suggest a local fault, so each worsens the health score (Lifeguard).
            let is_alone = ping.silent_helpers.is_empty() && !ping.has_nack;
            self.feel(if is_alone { 1 } else { ping.silent_helpers.len() as i64 });
        }
        if self.table[ping.peer].is_listed {
            self.suspect(ping.peer, ping.incarnation);
            let accused = &self.table[ping.peer];
            if accused.state != PeerState::Alive && accused.incarnation == ping.incarnation {
                self.note_silence(ping.peer);
            }
        }
        if ping.has_nack {
            // This process is reachable, so the unresponsive relays may have crashed too.
            for helper in ping.silent_helpers {
                if self.table[helper].is_listed && self.table[helper].state == PeerState::Alive {
                    self.examine(helper, false);
                }
            }
        }
    }

    /// Completes a local probe, or forwards the ack of a relayed probe to its origin.
    pub(super) fn note_ack(&mut self, number: u32) {
        if let Some(ping) = self.pings.take_relayed(number) {
            self.send(ping.origin, MessageKind::Ack, ping.origin_number, OWN);
        } else if self.pings.take(number).is_some_and(|ping| !ping.is_doubt) {
            self.feel(-1);
        }
    }

    /// Records that a relay got no ack from the target.
    pub(super) fn note_nack(&mut self, helper: PeerIndex, number: u32) {
        if let Some(ping) = self.pings.own.iter_mut().find(|ping| ping.number == number) {
            ping.silent_helpers.retain(|silent| *silent != helper);
            ping.has_nack = true;
        }
    }

    /// Probes `target` on behalf of `origin`.
    pub(super) fn relay(&mut self, origin: PeerIndex, origin_number: u32, target: &str) {
        let found = self.table.find(target).filter(|peer| self.table[*peer].is_listed);
        let Some(target) = found else {
            self.skipped_claims += 1;
            return;
        };
        if self.pings.relayed.len() >= RELAYED_MAX {
            self.pings.relayed.swap_remove(0);
        }
        let number = self.ping(target);
        self.pings.relayed.push(RelayedPing { number, origin, origin_number });
        // Time out early, so that the nack reaches the origin within its `indirect_ms`.
        self.plan(self.options.indirect_ms * 4 / 5, GossipTimer::Unrelayed(number));
    }

    /// Sends a nack to the origin if the relayed probe is still outstanding.
    pub(super) fn end_relay(&mut self, number: u32) {
        if let Some(ping) = self.pings.take_relayed(number) {
            self.send(ping.origin, MessageKind::Nack, ping.origin_number, OWN);
        }
    }
}
