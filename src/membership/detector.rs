//! The failure detector: its inputs and outputs, and everything that has a deadline.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::sync::Arc;

use super::directory::{Directory, ListedHost};
use super::listing::{DepartedPeer, OwnListing};
use super::message::{GossipMessage, MessageHead, MessageKind, MessageWriter};
use super::peer::{PeerChange, PeerRecord, PeerState};
use super::pings::PendingPings;
use super::rumours::Rumours;
use super::table::{OWN, PeerIndex, PeerTable};
use crate::base::mutant::mutant;
use crate::base::{Rng, SeededRng};

/// Longest pause between two rounds of gossip, ms.
const GOSSIP_MS: u64 = 200;
/// Number of peers that are told rumours in one round.
const LISTENERS: usize = 3;
/// Largest value of the local health, which is 0 when all is well.
const WORST_HEALTH: u64 = 7;
/// Times and numbers of a detector.
#[derive(Clone, Debug)]
pub struct DetectorOptions {
    /// Time between two pings, ms.
    pub interval_ms: u64,
    /// Time for the answer to a ping, ms.
    pub direct_ms: u64,
    /// Time for an answer through helpers, ms.
    pub indirect_ms: u64,
    /// Number of helpers that are asked.
    pub helpers: usize,
    /// Length of a suspicion as a multiple of the interval, for up to ten peers.
    pub suspicion: u32,
    /// Shortest length of a suspicion, ms.
    pub suspicion_min_ms: u64,
}

/// Event that a detector is told of.
#[derive(Debug)]
pub enum GossipInput<'a> {
    /// A message has arrived, from a sender that knows the keys.
    Message(&'a [u8]),
    /// The ledger's list or its keys have changed.
    Directory(&'a Directory),
    /// The time of [`Detector::next_deadline_ms`] has come. Messages that have arrived by then must
    /// be passed on first.
    Deadline,
    /// A peer may be gone, because a connection to it has ended, or because others suspect it and
    /// this process needs it. It is pinged, and its silence is enough: helpers are not asked.
    Doubt(&'a str),
    /// This process is about to close its session.
    Leave,
}

/// Reason for which a message or a claim was skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GossipRejection {
    /// It does not have the format of a message.
    Malformed,
    /// It comes from a former life of its sender, or is about a former life.
    Former,
    /// The ledger does not list the name, or not yet this life.
    Unlisted,
}

/// Message that has to be sealed and sent.
#[derive(Clone, Debug)]
pub struct OutgoingGossip {
    /// Name of the receiver.
    pub to: Arc<str>,
    /// Address of the receiver, `host:port`.
    pub address: Arc<str>,
    /// The message.
    pub message: Vec<u8>,
}

/// Results of an input.
#[derive(Debug, Default)]
pub struct GossipOutputs {
    /// Messages to be sent.
    pub messages: Vec<OutgoingGossip>,
    /// Changes of peers, in order.
    pub changes: Vec<PeerChange>,
    /// Messages and claims that were skipped.
    pub rejected: Vec<GossipRejection>,
    /// Peers that have stopped answering this process, or are dead or gone.
    pub silent: Vec<Arc<str>>,
    /// Peers have had a newer directory for a whole interval: the ledger should be asked for it.
    pub is_behind: bool,
}

/// Event that the detector has planned for itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum GossipTimer {
    /// The next peer is to be pinged.
    Ping,
    /// A dead peer is to be pinged.
    PingDead,
    /// Rumours are to be told.
    Gossip,
    /// No answer to the ping with this number has come directly.
    Unanswered(u32),
    /// No answer has come through helpers either.
    Silent(u32),
    /// The ping for another peer has not been answered yet.
    Unrelayed(u32),
    /// The doubt about this peer is to be checked.
    Doubt(PeerIndex),
    /// The suspicion against this peer may end, if it still is the one with this number.
    Suspicion(PeerIndex, u64),
}

/// Failure detector of one process, without I/O.
pub struct Detector {
    pub(super) options: DetectorOptions,
    pub(super) rng: SeededRng,
    pub(super) now_ms: u64,
    pub(super) table: PeerTable,
    pub(super) rumours: Rumours,
    timers: BinaryHeap<Reverse<(u64, u64, GossipTimer)>>,
    /// Number of timers and suspicions so far.
    pub(super) numbers: u64,
    pub(super) pings: PendingPings,
    /// Local health: 0 is best. A larger value slows down accusations.
    health: u64,
    /// A round of gossip is planned.
    gossip_planned: bool,
    /// No suspicion ends before this time.
    pub(super) patient_until_ms: u64,
    pub(super) listing: OwnListing,
    pub(super) rev: u64,
    pub(super) lists: u64,
    pub(super) departed: VecDeque<DepartedPeer>,
    /// Time since which peers have had a newer directory.
    pub(super) behind_since_ms: Option<u64>,
    /// Number of claims about names or lives that are not listed.
    pub(super) skipped_claims: u64,
    pub(super) out: GossipOutputs,
}

impl std::fmt::Debug for Detector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Detector({}, {} peers)", self.table[OWN].name, self.table.len())
    }
}

impl Detector {
    /// Creates the detector of the process `own`. It knows nobody yet.
    pub fn new(now_ms: u64, options: DetectorOptions, own: &ListedHost, seed: u64) -> Detector {
        let mut rng = SeededRng::new(seed);
        let mut detector = Detector {
            table: PeerTable::new(own),
            options,
            pings: PendingPings::new(rng.next_u64()),
            rng,
            now_ms,
            rumours: Rumours::default(),
            timers: BinaryHeap::new(),
            numbers: 0,
            health: 0,
            gossip_planned: false,
            patient_until_ms: 0,
            listing: OwnListing::Missing,
            rev: 0,
            lists: 0,
            departed: VecDeque::new(),
            skipped_claims: 0,
            behind_since_ms: None,
            out: GossipOutputs::default(),
        };
        for timer in [GossipTimer::Ping, GossipTimer::PingDead] {
            let pause = detector.rng.below(detector.options.interval_ms);
            detector.plan(pause, timer);
        }
        detector
    }

    /// Handles an input. `now_ms` counts time spent suspended, and never decreases.
    pub fn on(&mut self, now_ms: u64, input: GossipInput<'_>) -> GossipOutputs {
        self.now_ms = self.now_ms.max(now_ms);
        match input {
            GossipInput::Message(bytes) => self.receive(bytes),
            GossipInput::Directory(directory) => self.list(directory),
            GossipInput::Deadline => self.run_timers(),
            GossipInput::Doubt(name) => self.doubt(name),
            GossipInput::Leave => self.leave(),
        }
        std::mem::take(&mut self.out)
    }

    /// Returns the time at which [`GossipInput::Deadline`] is due.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.timers.peek().map(|Reverse((due_ms, ..))| *due_ms)
    }

    /// Returns what is known of each peer, by name.
    pub fn peers(&self, now_ms: u64) -> Vec<PeerRecord> {
        self.table.records(now_ms)
    }

    /// Returns the state of a peer.
    #[cfg(test)]
    pub fn state_of(&self, name: &str) -> Option<PeerState> {
        self.table.find(name).filter(|peer| *peer != OWN).map(|peer| self.table[peer].state)
    }

    /// Returns the time since which a peer has not answered this process, or has been dead or gone.
    /// `None` while it answers, and while only others suspect it.
    pub fn silent_since_ms(&self, name: &str) -> Option<u64> {
        self.table.find(name).and_then(|peer| self.table[peer].silent_since_ms)
    }

    /// Returns this process's own incarnation.
    #[cfg(test)]
    pub fn incarnation(&self) -> u64 {
        self.table[OWN].incarnation
    }

    /// Returns the local health, from 0 (best) to 7. Accusations are slower by that factor plus 1.
    pub fn health(&self) -> u64 {
        self.health
    }

    /// Returns whether the ledger lists this process.
    pub fn listing(&self) -> OwnListing {
        self.listing
    }

    /// Returns the number of claims that were skipped because the ledger does not list the peer, or
    /// not this life of it.
    pub fn skipped_claims(&self) -> u64 {
        self.skipped_claims
    }

    /// Returns the revision of the directory in use.
    pub fn rev(&self) -> u64 {
        self.rev
    }

    pub(super) fn is_listed(&self) -> bool {
        self.listing == OwnListing::Listed
    }

    pub(super) fn gossip_ms(&self) -> u64 {
        (self.options.interval_ms / 5).clamp(1, GOSSIP_MS)
    }

    pub(super) fn plan(&mut self, pause_ms: u64, timer: GossipTimer) {
        self.numbers += 1;
        self.timers.push(Reverse((self.now_ms.saturating_add(pause_ms), self.numbers, timer)));
    }

    /// Worsens the local health by `by`, or improves it if that is negative.
    pub(super) fn feel(&mut self, by: i64) {
        self.health = self.health.saturating_add_signed(by).min(WORST_HEALTH);
    }

    /// Adds a rumour about a peer, and plans that it is told.
    pub(super) fn spread(&mut self, peer: PeerIndex) {
        self.rumours.add(peer);
        if !self.gossip_planned {
            self.gossip_planned = true;
            let pause = self.rng.below(self.gossip_ms()) + 1;
            self.plan(pause, GossipTimer::Gossip);
        }
    }

    /// Sends a message. It begins with the claim against its receiver, if there is one: nobody else
    /// can refute that.
    pub(super) fn send(
        &mut self,
        to: PeerIndex,
        kind: MessageKind,
        number: u32,
        target: PeerIndex,
    ) {
        if self.listing == OwnListing::Replaced {
            return;
        }
        let (table, own) = (&self.table, &self.table[OWN]);
        let mut writer = MessageWriter::new(&MessageHead {
            kind,
            sender: &own.name,
            incarnation: own.incarnation,
            rev: self.rev,
            number,
            target: &table[target].name,
        });
        let receiver = &table[to];
        if receiver.state != PeerState::Alive && !mutant!("accusation-withheld") {
            writer.claim(&receiver.claim());
        }
        // A rumour reaches everybody within log n rounds; twice that makes up for losses.
        let limit = (2.0 * (table.len() as f64 + 2.0).log2()).ceil() as u32;
        self.rumours.tell(to, limit, |peer| writer.claim(&table[peer].claim()));
        self.out.messages.push(OutgoingGossip {
            to: receiver.name.clone(),
            address: receiver.address.clone(),
            message: writer.finish(),
        });
    }

    fn run_timers(&mut self) {
        let late_ms = self.next_deadline_ms().map_or(0, |due| self.now_ms.saturating_sub(due));
        if late_ms > self.options.direct_ms / 2 && !mutant!("standstill-ignored") {
            // This process stood still. Answers may have been lost meanwhile, refutations too.
            self.pings.clear();
            self.patient_until_ms = self.now_ms + 2 * self.options.direct_ms + self.gossip_ms();
        }
        while self.next_deadline_ms().is_some_and(|due| due <= self.now_ms) {
            if let Some(Reverse((_, _, timer))) = self.timers.pop() {
                self.run_timer(timer);
            }
        }
    }

    fn run_timer(&mut self, timer: GossipTimer) {
        let interval_ms = self.options.interval_ms;
        match timer {
            GossipTimer::Ping => {
                self.plan(interval_ms * (self.health + 1), GossipTimer::Ping);
                self.notice_old_directory();
                self.forget_departed();
                if self.is_listed()
                    && let Some(peer) = self.table.next_of_round(&mut self.rng)
                {
                    self.examine(peer, false);
                }
            }
            GossipTimer::PingDead => {
                // Partitions heal by this, so it is never slowed down.
                self.plan(interval_ms, GossipTimer::PingDead);
                if self.is_listed()
                    && let Some(peer) = self.table.any_dead(&mut self.rng)
                {
                    self.ping(peer);
                }
            }
            GossipTimer::Gossip => {
                self.gossip_planned = !self.rumours.is_empty();
                if self.gossip_planned {
                    self.plan(self.gossip_ms(), GossipTimer::Gossip);
                    self.tell_some();
                }
            }
            GossipTimer::Unanswered(number) => self.ask_helpers(number),
            GossipTimer::Silent(number) => self.end_ping(number),
            GossipTimer::Unrelayed(number) => self.end_relay(number),
            GossipTimer::Doubt(peer) => self.check_doubt(peer),
            GossipTimer::Suspicion(peer, number) => self.end_suspicion(peer, number),
        }
    }

    fn tell_some(&mut self) {
        for peer in self.table.some(LISTENERS, OWN, PeerState::Suspect, &mut self.rng) {
            self.send(peer, MessageKind::Gossip, 0, OWN);
        }
    }

    fn receive(&mut self, bytes: &[u8]) {
        let Some(message) = GossipMessage::decode(bytes) else {
            return self.out.rejected.push(GossipRejection::Malformed);
        };
        if !self.takes_part() {
            return;
        }
        let head = message.head;
        let Some(sender) = self.hear_from(head.sender, head.incarnation) else { return };
        if head.rev > self.rev {
            self.behind_since_ms.get_or_insert(self.now_ms);
        }
        for claim in &message.claims {
            self.hear(claim);
        }
        match head.kind {
            // Another process has this address now.
            MessageKind::Ping if head.target != &*self.table[OWN].name => {}
            MessageKind::Ping => self.send(sender, MessageKind::Ack, head.number, OWN),
            MessageKind::Ack => self.note_ack(head.number),
            MessageKind::Ask => self.relay(sender, head.number, head.target),
            MessageKind::Nack => self.note_nack(sender, head.number),
            MessageKind::Gossip => {}
        }
        if head.kind != MessageKind::Ping {
            self.answer_accused(sender);
        }
    }

    /// Tells a sender what is held against it, at most once in the time for an answer.
    fn answer_accused(&mut self, sender: PeerIndex) {
        let peer = &mut self.table[sender];
        let again_ms = peer.answered_ms.map_or(0, |ms| ms + self.options.direct_ms);
        if peer.state != PeerState::Alive && again_ms <= self.now_ms {
            peer.answered_ms = Some(self.now_ms);
            self.send(sender, MessageKind::Gossip, 0, OWN);
        }
    }

    fn leave(&mut self) {
        if self.takes_part() {
            self.table[OWN].state = PeerState::Left;
            self.rumours.add(OWN);
            self.tell_some();
        }
    }

    /// Returns whether this process sends and receives.
    fn takes_part(&self) -> bool {
        self.listing != OwnListing::Replaced && self.table[OWN].state != PeerState::Left
    }
}
