//! Direct probes, indirect probes, and probes relayed for other peers.
//!
//! A *direct probe* is a ping. If no ack arrives, the prober (the *origin*) starts an *indirect
//! probe*: it asks a few other peers, the *relays*, to ping the target. A relay forwards the
//! target's ack, or sends a *nack* if the target does not reply.
//!
//! An *extra probe* is a direct probe that the detector's caller requests outside the regular
//! schedule, for example after a connection closes.

use super::detector::{Detector, GossipTimer};
use super::message::MessageKind;
use super::peer::PeerState;
use super::table::{LOCAL, PeerIndex};
use crate::base::Rng;

/// Maximum number of outstanding relayed probes.
const RELAYED_MAX: usize = 1_024;
/// Maximum number of outstanding extra probes (`GossipInput::ExtraProbe`).
const EXTRA_PROBES_MAX: usize = 256;

/// A probe awaiting its ack.
struct PendingProbe {
    seq: u32,
    peer: PeerIndex,
    incarnation: u64,
    /// True for an extra probe (`GossipInput::ExtraProbe`), which fails without indirect probes.
    is_extra: bool,
    /// Relays that have sent neither an ack nor a nack.
    pending_relays: Vec<PeerIndex>,
    /// True if a relay sent a nack, which proves that this process is reachable.
    has_nack: bool,
}

/// A probe sent on behalf of `origin`.
struct RelayedProbe {
    seq: u32,
    origin: PeerIndex,
    /// The origin's sequence number.
    origin_seq: u32,
}

pub(super) struct PendingProbes {
    last_seq: u32,
    own: Vec<PendingProbe>,
    relayed: Vec<RelayedProbe>,
}

impl PendingProbes {
    /// Starts at a random sequence number, so that a late ack for a probe from before a restart
    /// matches no new probe.
    pub(super) fn new(random: u64) -> PendingProbes {
        PendingProbes { last_seq: random as u32, own: Vec::new(), relayed: Vec::new() }
    }

    /// Discards this process's own probes without suspecting their targets.
    pub(super) fn clear(&mut self) {
        self.own.clear();
    }

    fn take(&mut self, seq: u32) -> Option<PendingProbe> {
        let index = self.own.iter().position(|probe| probe.seq == seq)?;
        Some(self.own.swap_remove(index))
    }

    fn take_relayed(&mut self, seq: u32) -> Option<RelayedProbe> {
        let index = self.relayed.iter().position(|probe| probe.seq == seq)?;
        Some(self.relayed.swap_remove(index))
    }
}

impl Detector {
    /// Sends a ping and returns its sequence number.
    pub(super) fn ping(&mut self, peer: PeerIndex) -> u32 {
        let seq = self.probes.last_seq.wrapping_add(1);
        self.probes.last_seq = seq;
        self.send(peer, MessageKind::Ping, seq, peer);
        seq
    }

    /// Starts a probe. The peer is suspected if the probe fails.
    pub(super) fn probe(&mut self, peer: PeerIndex, is_extra: bool) {
        let (seq, incarnation) = (self.ping(peer), self.table[peer].incarnation);
        self.probes.own.push(PendingProbe {
            seq,
            peer,
            incarnation,
            is_extra,
            pending_relays: Vec::new(),
            has_nack: false,
        });
        self.schedule(self.options.direct_timeout_ms, GossipTimer::DirectTimeout(seq));
    }

    /// Starts an extra probe: immediately, or after a random delay if the peer is already suspect.
    pub(super) fn request_extra_probe(&mut self, name: &str) {
        let Some(peer) = self.table.find(name) else { return };
        if self.table[peer].state == PeerState::Suspect {
            // Many processes learn of a suspicion at once. Jitter avoids a burst of probes.
            let delay_ms = self.rng.below(self.gossip_interval_ms());
            self.schedule(delay_ms, GossipTimer::ExtraProbe(peer));
        } else {
            self.send_extra_probe(peer);
        }
    }

    /// Sends the extra probe, unless the peer is already known to be unreachable.
    pub(super) fn send_extra_probe(&mut self, peer: PeerIndex) {
        let extra_probes = self.probes.own.iter().filter(|probe| probe.is_extra).count();
        let known = &self.table[peer];
        let is_reachable = known.is_listed && known.unreachable_since_ms.is_none();
        if is_reachable && self.is_listed() && extra_probes < EXTRA_PROBES_MAX {
            self.probe(peer, true);
        }
    }

    /// Handles a direct probe timeout by requesting indirect probes.
    pub(super) fn on_direct_timeout(&mut self, seq: u32) {
        let Some(mut probe) = self.probes.take(seq) else { return };
        if probe.is_extra {
            return self.fail_probe(probe);
        }
        let count = self.options.indirect_probes;
        let relays = self.table.sample(count, probe.peer, PeerState::Alive, &mut self.rng);
        for relay in &relays {
            self.send(*relay, MessageKind::PingRequest, seq, probe.peer);
        }
        probe.pending_relays = relays;
        self.probes.own.push(probe);
        let delay_ms = self.options.indirect_timeout_ms * (self.health() + 1);
        self.schedule(delay_ms, GossipTimer::IndirectTimeout(seq));
    }

    /// Handles an indirect probe timeout by suspecting the peer, unless an ack has arrived.
    pub(super) fn on_indirect_timeout(&mut self, seq: u32) {
        if let Some(probe) = self.probes.take(seq) {
            self.fail_probe(probe);
        }
    }

    fn fail_probe(&mut self, probe: PendingProbe) {
        if !probe.is_extra {
            // A relay should send a nack even if the target is dead. Each missing nack therefore
            // suggests a fault in this process, and worsens the local health score by 1. A worse
            // score slows down this process's probing (the Lifeguard extension to the SWIM
            // protocol). If there was no relay to ask, the score worsens by 1.
            let is_alone = probe.pending_relays.is_empty() && !probe.has_nack;
            self.adjust_health(if is_alone { 1 } else { probe.pending_relays.len() as i64 });
        }
        if self.table[probe.peer].is_listed {
            self.suspect(probe.peer, probe.incarnation);
            let accused = &self.table[probe.peer];
            if accused.state != PeerState::Alive && accused.incarnation == probe.incarnation {
                self.mark_unreachable(probe.peer);
            }
        }
        if probe.has_nack {
            // A nack arrived, so this process is reachable. The relays that did not respond may
            // therefore have crashed too. Probe them.
            for relay in probe.pending_relays {
                if self.table[relay].is_listed && self.table[relay].state == PeerState::Alive {
                    self.probe(relay, false);
                }
            }
        }
    }

    /// Completes one of this process's own probes, or forwards the ack of a relayed probe to its
    /// origin.
    pub(super) fn on_ack(&mut self, seq: u32) {
        if let Some(probe) = self.probes.take_relayed(seq) {
            self.send(probe.origin, MessageKind::Ack, probe.origin_seq, LOCAL);
        } else if self.probes.take(seq).is_some_and(|probe| !probe.is_extra) {
            self.adjust_health(-1);
        }
    }

    /// Records that a relay got no ack from the target.
    pub(super) fn on_nack(&mut self, relay: PeerIndex, seq: u32) {
        if let Some(probe) = self.probes.own.iter_mut().find(|probe| probe.seq == seq) {
            probe.pending_relays.retain(|pending| *pending != relay);
            probe.has_nack = true;
        }
    }

    /// Probes `target` on behalf of `origin`.
    pub(super) fn relay(&mut self, origin: PeerIndex, origin_seq: u32, target: &str) {
        let index = self.table.find(target).filter(|peer| self.table[*peer].is_listed);
        let Some(target) = index else {
            self.skipped_updates += 1;
            return;
        };
        if self.probes.relayed.len() >= RELAYED_MAX {
            self.probes.relayed.swap_remove(0);
        }
        let seq = self.ping(target);
        self.probes.relayed.push(RelayedProbe { seq, origin, origin_seq });
        // Time out early, so that the nack reaches the origin within the origin's
        // `indirect_timeout_ms`.
        self.schedule(self.options.indirect_timeout_ms * 4 / 5, GossipTimer::RelayTimeout(seq));
    }

    /// Sends a nack to the origin if the relayed probe is still outstanding.
    pub(super) fn on_relay_timeout(&mut self, seq: u32) {
        if let Some(probe) = self.probes.take_relayed(seq) {
            self.send(probe.origin, MessageKind::Nack, probe.origin_seq, LOCAL);
        }
    }
}
