//! Handling of gossip updates: merging, suspicion and refutation.

use super::detector::{Detector, GossipRejection, GossipTimer};
use super::listing::OwnListing;
use super::message::PeerClaim;
use super::peer::{PeerChange, PeerState};
use super::suspicion::Suspicion;
use super::table::{OWN, PeerIndex, incarnations_of};

/// With fewer live processes than this, suspicions use the minimum timeout without waiting for
/// confirmations.
const FEW: usize = 5;

impl Detector {
    /// Validates a message's sender, and treats the message as an alive update from it.
    pub(super) fn hear_from(&mut self, name: &str, incarnation: u64) -> Option<PeerIndex> {
        match self.current(name, incarnation) {
            Ok(peer) if peer != OWN => {
                self.merge(peer, incarnation, PeerState::Alive, "");
                Some(peer)
            }
            Ok(_) => {
                self.out.rejected.push(GossipRejection::Unlisted);
                None
            }
            Err(rejection) => {
                self.out.rejected.push(rejection);
                None
            }
        }
    }

    /// Applies one gossip update.
    pub(super) fn hear(&mut self, claim: &PeerClaim<'_>) {
        match self.current(claim.name, claim.incarnation) {
            Ok(OWN) => self.refute(claim),
            Ok(peer) => self.merge(peer, claim.incarnation, claim.state, claim.accuser),
            Err(_) => self.skipped_claims += 1,
        }
    }

    /// Looks up a peer, and checks that `incarnation` belongs to its session in the directory.
    fn current(&self, name: &str, incarnation: u64) -> Result<PeerIndex, GossipRejection> {
        let found = self.table.find(name);
        let peer = found.filter(|peer| *peer == OWN || self.table[*peer].is_listed);
        let peer = peer.ok_or(GossipRejection::Unlisted)?;
        let life = incarnations_of(self.table[peer].session);
        if incarnation < life.start {
            Err(GossipRejection::Former)
        } else if incarnation >= life.end {
            Err(GossipRejection::Unlisted)
        } else {
            Ok(peer)
        }
    }

    /// Refutes an update that reports this process as not alive, by moving to a higher incarnation.
    fn refute(&mut self, claim: &PeerClaim<'_>) {
        let own = &mut self.table[OWN];
        if claim.state != PeerState::Alive
            && claim.incarnation >= own.incarnation
            && is_refutable(own.session, claim.incarnation)
        {
            own.incarnation = claim.incarnation + 1;
            // Being suspected suggests that this process is slow (Lifeguard).
            self.feel(1);
            self.spread(OWN);
        }
    }

    /// Merges an update into the table. The higher incarnation wins, then the higher state. A
    /// repeated suspicion from a new accuser counts as a confirmation.
    fn merge(&mut self, peer: PeerIndex, incarnation: u64, state: PeerState, accuser: &str) {
        let known = &mut self.table[peer];
        if state != PeerState::Alive && !is_refutable(known.session, incarnation) {
            return;
        }
        if (incarnation, state) > (known.incarnation, known.state) {
            self.accept(peer, incarnation, state, accuser);
        } else if (incarnation, state) == (known.incarnation, PeerState::Suspect)
            && let Some(suspicion) = &mut known.suspicion
            && suspicion.confirm(accuser)
        {
            self.spread(peer);
            self.plan_end_of_suspicion(peer);
        }
    }

    fn accept(&mut self, peer: PeerIndex, incarnation: u64, state: PeerState, accuser: &str) {
        let had_few = self.has_few_peers();
        let suspicion = (state == PeerState::Suspect).then(|| self.suspicion(accuser));
        let known = &mut self.table[peer];
        (known.incarnation, known.suspicion) = (incarnation, suspicion);
        self.change(peer, state);
        self.spread(peer);
        if self.has_few_peers() && !had_few {
            // The cluster just became too small to expect confirmations, so shorten all timeouts.
            for suspect in self.table.suspects().to_vec() {
                self.plan_end_of_suspicion(suspect);
            }
        } else if state == PeerState::Suspect {
            self.plan_end_of_suspicion(peer);
        }
    }

    /// Sets a peer's state, and emits a change if it differs.
    pub(super) fn change(&mut self, peer: PeerIndex, state: PeerState) {
        let old = self.table.set_state(peer, state);
        match state {
            PeerState::Alive => self.end_silence(peer),
            PeerState::Suspect => {}
            PeerState::Dead | PeerState::Left => self.note_silence(peer),
        }
        if old != state {
            let known = &mut self.table[peer];
            known.changed_ms = self.now_ms;
            self.out.changes.push(PeerChange {
                name: known.name.to_string(),
                old: Some(old),
                now: state,
                incarnation: known.incarnation,
            });
        }
    }

    /// Marks a peer as unreachable.
    pub(super) fn note_silence(&mut self, peer: PeerIndex) {
        let known = &mut self.table[peer];
        if known.silent_since_ms.is_none() {
            known.silent_since_ms = Some(self.now_ms);
            self.out.silent.push(known.name.clone());
        }
    }

    fn end_silence(&mut self, peer: PeerIndex) {
        let known = &mut self.table[peer];
        if known.silent_since_ms.take().is_some() {
            // A restart goes from dead to alive in one step. Do not report it as unreachable.
            self.out.silent.retain(|name| *name != known.name);
        }
    }

    fn has_few_peers(&self) -> bool {
        self.table.alive() < FEW
    }

    fn suspicion(&mut self, accuser: &str) -> Suspicion {
        let answering = (self.table.alive() + self.table.suspects().len()) as f64;
        let intervals = f64::from(self.options.suspicion) * answering.log10().max(1.0);
        let shortest_ms = (self.options.interval_ms as f64 * intervals) as u64;
        self.numbers += 1;
        let shortest_ms = shortest_ms.max(self.options.suspicion_min_ms);
        Suspicion::new(self.numbers, self.now_ms, shortest_ms, accuser)
    }

    /// Suspects a peer that failed a probe at `incarnation`.
    pub(super) fn suspect(&mut self, peer: PeerIndex, incarnation: u64) {
        let own = self.table[OWN].name.clone();
        self.merge(peer, incarnation, PeerState::Suspect, &own);
    }

    fn plan_end_of_suspicion(&mut self, peer: PeerIndex) {
        if let Some(suspicion) = &self.table[peer].suspicion {
            let end_ms = suspicion.end_ms(self.has_few_peers()).max(self.patient_until_ms);
            let timer = GossipTimer::Suspicion(peer, suspicion.number);
            self.plan(end_ms.saturating_sub(self.now_ms), timer);
        }
    }

    /// Declares a suspect dead if its timeout has elapsed. Otherwise reschedules the timer.
    pub(super) fn end_suspicion(&mut self, peer: PeerIndex, number: u64) {
        let few_peers = self.has_few_peers();
        let known = &self.table[peer];
        let Some(suspicion) = known.suspicion.as_ref().filter(|s| s.number == number) else {
            return;
        };
        if self.listing != OwnListing::Listed {
            // Peers ignore an unlisted process, so it would never receive a refutation.
            self.patient_until_ms = self.now_ms + self.options.interval_ms;
        }
        if suspicion.end_ms(few_peers).max(self.patient_until_ms) > self.now_ms {
            self.plan_end_of_suspicion(peer);
        } else {
            self.accept(peer, known.incarnation, PeerState::Dead, "");
        }
    }
}

/// Returns whether the session's range has a higher incarnation left. Negative updates that cannot
/// be refuted are ignored; otherwise a single one could evict a live peer.
fn is_refutable(session: u64, incarnation: u64) -> bool {
    incarnation + 1 < incarnations_of(session).end
}
