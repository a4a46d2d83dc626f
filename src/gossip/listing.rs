//! Applies directory changes: participants that join, restart or depart.
//!
//! The *directory* is the ledger's list of gossip participants. Each is *listed* under its name and
//! its current session, so a restart appears as the same name with a higher session ID.

use std::collections::HashMap;

use super::detector::Detector;
use super::directory::{Departure, Directory, ListedHost};
use super::message::is_valid_name;
use super::peer::{PeerChange, PeerState};
use super::table::{KnownPeer, LOCAL, PeerIndex, incarnations_of};

/// Maximum number of participants to track. The ledger has the same limit.
const HOSTS_MAX: usize = 16_384;
/// How long a departed peer stays in the table.
const DEPARTED_RETENTION_MS: u64 = 3_600_000;

/// This process's status in the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum OwnListing {
    /// Not registered. This process responds to probes but does not suspect other peers.
    Missing,
    /// Registered with its current session.
    Listed,
    /// A newer process has registered the same name. This process sends no more messages.
    Replaced,
}

/// A peer that was removed from the directory, and when to forget it.
pub(super) struct DepartedPeer {
    forget_ms: u64,
    peer: PeerIndex,
    /// The peer's [`KnownPeer::last_listed`] at departure. The peer's `last_listed` changes
    /// whenever the peer is listed again, even with the same session. A mismatch therefore shows
    /// that the peer has rejoined.
    last_listed: u64,
}

impl Detector {
    /// Applies `directory` unless the detector already has a newer revision.
    pub(super) fn apply_directory(&mut self, directory: &Directory) {
        if directory.rev < self.rev {
            return;
        }
        (self.rev, self.behind_since_ms) = (directory.rev, None);
        self.directory_updates += 1;
        let mut own = None;
        for host in directory.hosts.iter().take(HOSTS_MAX) {
            if *host.name == *self.table[LOCAL].name {
                own = Some(host);
            } else if is_valid_name(&host.name) {
                self.apply_host_entry(host);
            }
        }
        self.apply_own_entry(own);
        let missing = self.table.delist_missing(self.directory_updates);
        if !missing.is_empty() {
            self.mark_departed(&missing, &directory.departed);
        }
    }

    fn apply_own_entry(&mut self, host: Option<&ListedHost>) {
        let own = &mut self.table[LOCAL];
        self.listing = match host {
            Some(host) if host.session == own.session => OwnListing::Listed,
            // The directory still lists an earlier session under this process's name.
            Some(host) if host.session < own.session => OwnListing::Missing,
            Some(host) if *host.address == *own.address => {
                // This process has opened a new session.
                own.session = host.session;
                own.incarnation = incarnations_of(host.session).start;
                OwnListing::Listed
            }
            Some(_) => OwnListing::Replaced,
            None => OwnListing::Missing,
        };
    }

    fn apply_host_entry(&mut self, host: &ListedHost) {
        let Some(peer) = self.table.find(&host.name) else {
            let mut known = KnownPeer::new(host, self.now_ms);
            known.last_listed = self.directory_updates;
            self.out.changes.push(PeerChange {
                name: host.name.clone(),
                old: None,
                new: PeerState::Alive,
                incarnation: known.incarnation,
            });
            let peer = self.table.add(known);
            return self.table.mark_listed(peer, &mut self.rng);
        };
        let known = &mut self.table[peer];
        known.last_listed = self.directory_updates;
        if *known.address != *host.address {
            known.address = host.address.as_str().into();
        }
        if known.session != host.session || !known.is_listed {
            self.start_session(peer, host.session);
        }
    }

    /// Switches a peer to a new session. The old session is reported as dead first, so watchers see
    /// the restart even if no probe failed.
    fn start_session(&mut self, peer: PeerIndex, session: u64) {
        self.broadcasts.remove(peer);
        if self.table[peer].state < PeerState::Dead {
            self.table[peer].suspicion = None;
            self.set_peer_state(peer, PeerState::Dead);
        }
        let known = &mut self.table[peer];
        (known.session, known.notified_ms) = (session, None);
        known.incarnation = incarnations_of(session).start;
        let was_listed = known.is_listed;
        self.set_peer_state(peer, PeerState::Alive);
        if !was_listed {
            self.table.mark_listed(peer, &mut self.rng);
        }
    }

    fn mark_departed(&mut self, peers: &[PeerIndex], departed: &[(String, u64, Departure)]) {
        let departures: HashMap<(&str, u64), Departure> = departed
            .iter()
            .map(|(name, session, departure)| ((name.as_str(), *session), *departure))
            .collect();
        for peer in peers.iter().copied() {
            self.broadcasts.remove(peer);
            let known = &mut self.table[peer];
            known.suspicion = None;
            let (state, session, last_listed) = (known.state, known.session, known.last_listed);
            let has_left = departures.get(&(&*known.name, session)) == Some(&Departure::Closed);
            let departure = if has_left { PeerState::Left } else { PeerState::Dead };
            self.set_peer_state(peer, state.max(departure));
            let forget_ms = self.now_ms + DEPARTED_RETENTION_MS;
            self.departed.push_back(DepartedPeer { forget_ms, peer, last_listed });
        }
    }

    /// Removes peers whose retention period has elapsed, unless they have rejoined.
    pub(super) fn forget_departed(&mut self) {
        while self.departed.front().is_some_and(|departed| departed.forget_ms <= self.now_ms) {
            if let Some(DepartedPeer { peer, last_listed, .. }) = self.departed.pop_front()
                && self.table[peer].last_listed == last_listed
            {
                self.table.forget(peer);
            }
        }
    }

    /// Sets `is_directory_stale` once peers have had a newer directory for a full probe interval.
    pub(super) fn check_directory_lag(&mut self) {
        if self.behind_since_ms.is_some_and(|ms| ms + self.options.interval_ms <= self.now_ms) {
            self.behind_since_ms = None;
            self.out.is_directory_stale = true;
        }
    }
}
