//! Handling of gossip updates: merging, suspicion and refutation.
//!
//! An *update* reports a peer's state at one *incarnation*, a counter that only that peer
//! increments. A peer *refutes* a report that it is not alive by announcing a higher incarnation.
//! Each session in the directory has its own range of incarnations.

use super::detector::{Detector, GossipRejection, GossipTimer};
use super::listing::OwnListing;
use super::message::GossipUpdate;
use super::peer::{PeerChange, PeerState};
use super::suspicion::Suspicion;
use super::table::{LOCAL, PeerIndex, incarnations_of};

/// With fewer live processes than this, suspicions use the minimum timeout without waiting for
/// confirmations.
const SMALL_CLUSTER: usize = 5;

impl Detector {
    /// Validates a message's sender, and treats the message as an update that reports the sender as
    /// alive.
    pub(super) fn accept_sender(&mut self, name: &str, incarnation: u64) -> Option<PeerIndex> {
        match self.find_current(name, incarnation) {
            Ok(peer) if peer != LOCAL => {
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
    pub(super) fn apply_update(&mut self, update: &GossipUpdate<'_>) {
        match self.find_current(update.name, update.incarnation) {
            Ok(LOCAL) => self.refute(update),
            Ok(peer) => self.merge(peer, update.incarnation, update.state, update.accuser),
            Err(_) => self.skipped_updates += 1,
        }
    }

    /// Looks up a peer, and checks that `incarnation` is in the range of the session that the
    /// directory lists for that peer.
    fn find_current(&self, name: &str, incarnation: u64) -> Result<PeerIndex, GossipRejection> {
        let index = self.table.find(name);
        let peer = index.filter(|peer| *peer == LOCAL || self.table[*peer].is_listed);
        let peer = peer.ok_or(GossipRejection::Unlisted)?;
        let range = incarnations_of(self.table[peer].session);
        if incarnation < range.start {
            Err(GossipRejection::OldSession)
        } else if incarnation >= range.end {
            Err(GossipRejection::Unlisted)
        } else {
            Ok(peer)
        }
    }

    /// Refutes an update that reports this process as not alive, by moving to a higher incarnation.
    fn refute(&mut self, update: &GossipUpdate<'_>) {
        let own = &mut self.table[LOCAL];
        if update.state != PeerState::Alive
            && update.incarnation >= own.incarnation
            && is_refutable(own.session, update.incarnation)
        {
            own.incarnation = update.incarnation + 1;
            // Being suspected suggests that this process is slow, so worsen its local health score
            // (the Lifeguard extension to SWIM).
            self.adjust_health(1);
            self.broadcast(LOCAL);
        }
    }

    /// Merges an update into the peer table. The higher incarnation wins. At equal incarnations,
    /// the state that is higher in the order of `PeerState` wins. A repeated suspicion from a new
    /// accuser counts as a confirmation.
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
            self.broadcast(peer);
            self.schedule_suspicion_timeout(peer);
        }
    }

    fn accept(&mut self, peer: PeerIndex, incarnation: u64, state: PeerState, accuser: &str) {
        let had_few = self.has_few_peers();
        let suspicion = (state == PeerState::Suspect).then(|| self.new_suspicion(accuser));
        let known = &mut self.table[peer];
        (known.incarnation, known.suspicion) = (incarnation, suspicion);
        self.set_peer_state(peer, state);
        self.broadcast(peer);
        if self.has_few_peers() && !had_few {
            // The cluster just became too small to expect confirmations, so shorten all timeouts.
            for suspect in self.table.suspects().to_vec() {
                self.schedule_suspicion_timeout(suspect);
            }
        } else if state == PeerState::Suspect {
            self.schedule_suspicion_timeout(peer);
        }
    }

    /// Sets a peer's state. Emits a `PeerChange` if the new state differs from the old state.
    pub(super) fn set_peer_state(&mut self, peer: PeerIndex, state: PeerState) {
        let old = self.table.set_state(peer, state);
        match state {
            PeerState::Alive => self.mark_reachable(peer),
            PeerState::Suspect => {}
            PeerState::Dead | PeerState::Left => self.mark_unreachable(peer),
        }
        if old != state {
            let known = &mut self.table[peer];
            known.changed_ms = self.now_ms;
            self.out.changes.push(PeerChange {
                name: known.name.to_string(),
                old: Some(old),
                new: state,
                incarnation: known.incarnation,
            });
        }
    }

    /// Marks a peer as unreachable.
    pub(super) fn mark_unreachable(&mut self, peer: PeerIndex) {
        let known = &mut self.table[peer];
        if known.unreachable_since_ms.is_none() {
            known.unreachable_since_ms = Some(self.now_ms);
            self.out.unreachable.push(known.name.clone());
        }
    }

    fn mark_reachable(&mut self, peer: PeerIndex) {
        let known = &mut self.table[peer];
        if known.unreachable_since_ms.take().is_some() {
            // A restarted peer can become dead and then alive again while one input is handled. Do
            // not report such a peer as unreachable.
            self.out.unreachable.retain(|name| *name != known.name);
        }
    }

    fn has_few_peers(&self) -> bool {
        self.table.alive() < SMALL_CLUSTER
    }

    fn new_suspicion(&mut self, accuser: &str) -> Suspicion {
        let responsive = (self.table.alive() + self.table.suspects().len()) as f64;
        let intervals = f64::from(self.options.suspicion_multiplier) * responsive.log10().max(1.0);
        let min_timeout_ms = (self.options.interval_ms as f64 * intervals) as u64;
        self.last_id += 1;
        let min_timeout_ms = min_timeout_ms.max(self.options.suspicion_min_ms);
        Suspicion::new(self.last_id, self.now_ms, min_timeout_ms, accuser)
    }

    /// Suspects a peer that failed a probe at `incarnation`.
    pub(super) fn suspect(&mut self, peer: PeerIndex, incarnation: u64) {
        let own = self.table[LOCAL].name.clone();
        self.merge(peer, incarnation, PeerState::Suspect, &own);
    }

    fn schedule_suspicion_timeout(&mut self, peer: PeerIndex) {
        if let Some(suspicion) = &self.table[peer].suspicion {
            let deadline_ms = suspicion.deadline_ms(self.has_few_peers()).max(self.grace_until_ms);
            let timer = GossipTimer::Suspicion(peer, suspicion.id);
            self.schedule(deadline_ms.saturating_sub(self.now_ms), timer);
        }
    }

    /// Declares a suspect dead if its timeout has elapsed. Otherwise reschedules the timer.
    pub(super) fn on_suspicion_timeout(&mut self, peer: PeerIndex, id: u64) {
        let few_peers = self.has_few_peers();
        let known = &self.table[peer];
        let Some(suspicion) = known.suspicion.as_ref().filter(|s| s.id == id) else {
            return;
        };
        if self.listing != OwnListing::Listed {
            // This process is not in the directory, so peers ignore it and it would never receive a
            // refutation. Postpone the timeout.
            self.grace_until_ms = self.now_ms + self.options.interval_ms;
        }
        if suspicion.deadline_ms(few_peers).max(self.grace_until_ms) > self.now_ms {
            self.schedule_suspicion_timeout(peer);
        } else {
            self.accept(peer, known.incarnation, PeerState::Dead, "");
        }
    }
}

/// Returns whether the session's range contains an incarnation above `incarnation`. Without a
/// higher incarnation, the peer could never refute a report that it is suspect, is dead or has
/// left. Callers ignore such a report, because it would mark a live peer as failed for the rest of
/// its session.
fn is_refutable(session: u64, incarnation: u64) -> bool {
    incarnation + 1 < incarnations_of(session).end
}
