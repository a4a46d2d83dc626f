//! Applies directory changes: participants that join, restart or depart.

use std::collections::HashMap;

use super::detector::Detector;
use super::directory::{Departure, Directory, ListedHost};
use super::message::is_name;
use super::peer::{PeerChange, PeerState};
use super::table::{KnownPeer, OWN, PeerIndex, incarnations_of};

/// Maximum number of participants to track. The ledger has the same limit.
const HOSTS_MAX: usize = 16_384;
/// How long a departed peer stays in the table.
const REMEMBERED_MS: u64 = 3_600_000;

/// This process's status in the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
    /// The peer's [`KnownPeer::list`] at departure. It changes if the peer is listed again, even
    /// with the same session.
    list: u64,
}

impl Detector {
    /// Applies `directory` unless its revision is older than the current one.
    pub(super) fn list(&mut self, directory: &Directory) {
        if directory.rev < self.rev {
            return;
        }
        (self.rev, self.behind_since_ms) = (directory.rev, None);
        self.lists += 1;
        let mut own = None;
        for host in directory.hosts.iter().take(HOSTS_MAX) {
            if *host.name == *self.table[OWN].name {
                own = Some(host);
            } else if is_name(&host.name) {
                self.list_host(host);
            }
        }
        self.list_own(own);
        let missing = self.table.delist_missing(self.lists);
        if !missing.is_empty() {
            self.part_from(&missing, &directory.departed);
        }
    }

    fn list_own(&mut self, host: Option<&ListedHost>) {
        let own = &mut self.table[OWN];
        self.listing = match host {
            Some(host) if host.session == own.session => OwnListing::Listed,
            // The entry of a previous session has not been replaced yet.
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

    fn list_host(&mut self, host: &ListedHost) {
        let Some(peer) = self.table.find(&host.name) else {
            let mut known = KnownPeer::new(host, self.now_ms);
            known.list = self.lists;
            self.out.changes.push(PeerChange {
                name: host.name.clone(),
                old: None,
                now: PeerState::Alive,
                incarnation: known.incarnation,
            });
            let peer = self.table.add(known);
            return self.table.enlist(peer, &mut self.rng);
        };
        let known = &mut self.table[peer];
        known.list = self.lists;
        if *known.address != *host.address {
            known.address = host.address.as_str().into();
        }
        if known.session != host.session || !known.is_listed {
            self.begin_life(peer, host.session);
        }
    }

    /// Switches a peer to a new session. The old session is reported as dead first, so watchers see
    /// the restart even if no probe failed.
    fn begin_life(&mut self, peer: PeerIndex, session: u64) {
        self.rumours.remove(peer);
        if self.table[peer].state < PeerState::Dead {
            self.table[peer].suspicion = None;
            self.change(peer, PeerState::Dead);
        }
        let known = &mut self.table[peer];
        (known.session, known.answered_ms) = (session, None);
        known.incarnation = incarnations_of(session).start;
        let was_listed = known.is_listed;
        self.change(peer, PeerState::Alive);
        if !was_listed {
            self.table.enlist(peer, &mut self.rng);
        }
    }

    fn part_from(&mut self, peers: &[PeerIndex], departed: &[(String, u64, Departure)]) {
        let ends: HashMap<(&str, u64), Departure> =
            departed.iter().map(|(name, session, end)| ((name.as_str(), *session), *end)).collect();
        for peer in peers.iter().copied() {
            self.rumours.remove(peer);
            let known = &mut self.table[peer];
            known.suspicion = None;
            let (state, session, list) = (known.state, known.session, known.list);
            let has_left = ends.get(&(&*known.name, session)) == Some(&Departure::Closed);
            let end = if has_left { PeerState::Left } else { PeerState::Dead };
            self.change(peer, state.max(end));
            let forget_ms = self.now_ms + REMEMBERED_MS;
            self.departed.push_back(DepartedPeer { forget_ms, peer, list });
        }
    }

    /// Removes peers whose retention period has elapsed, unless they have rejoined.
    pub(super) fn forget_departed(&mut self) {
        while self.departed.front().is_some_and(|departed| departed.forget_ms <= self.now_ms) {
            if let Some(DepartedPeer { peer, list, .. }) = self.departed.pop_front()
                && self.table[peer].list == list
            {
                self.table.forget(peer);
            }
        }
    }

    /// Sets `is_behind` once peers have had a newer directory for a full probe interval.
    pub(super) fn notice_old_directory(&mut self) {
        if self.behind_since_ms.is_some_and(|ms| ms + self.options.interval_ms <= self.now_ms) {
            self.behind_since_ms = None;
            self.out.is_behind = true;
        }
    }
}
