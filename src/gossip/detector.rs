//! The failure detector's inputs, outputs and timers. The parent module describes the algorithm.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::sync::Arc;

use super::broadcast_queue::BroadcastQueue;
use super::directory::{Directory, ListedHost};
use super::listing::{DepartedPeer, OwnListing};
use super::message::{GossipHeader, GossipMessage, MessageKind, MessageWriter};
use super::peer::{PeerChange, PeerRecord, PeerState};
use super::probes::PendingProbes;
use super::table::{LOCAL, PeerIndex, PeerTable};
use crate::base::{Rng, SeededRng};

/// Maximum interval between gossip rounds.
const GOSSIP_INTERVAL_MAX_MS: u64 = 200;
/// Gossip fanout: the number of peers contacted per round.
const FANOUT: usize = 3;
/// Upper bound of the local health score. 0 is healthy.
const WORST_HEALTH: u64 = 7;
/// Failure detector settings.
#[derive(Clone, Debug)]
pub struct DetectorOptions {
    /// Probe interval, in milliseconds.
    pub interval_ms: u64,
    /// Direct probe timeout, in milliseconds.
    pub direct_timeout_ms: u64,
    /// Indirect probe timeout, in milliseconds.
    pub indirect_timeout_ms: u64,
    /// Number of indirect probes.
    pub indirect_probes: usize,
    /// Base suspicion timeout, in probe intervals. With more than ten processes, it is multiplied
    /// by the base-10 logarithm of the cluster size.
    pub suspicion_multiplier: u32,
    /// Minimum suspicion timeout, in milliseconds.
    pub suspicion_min_ms: u64,
}

/// An input to the detector.
#[derive(Debug)]
pub enum GossipInput<'a> {
    /// An authenticated message has arrived.
    Message(&'a [u8]),
    /// The ledger's participant list or gossip keys have changed.
    Directory(&'a Directory),
    /// [`Detector::next_deadline_ms`] has been reached. Deliver any pending messages first.
    Deadline,
    /// Requests an extra probe of the named peer. The caller sends this input when a connection to
    /// the peer closes. The caller also sends it when this process depends on the peer and the peer
    /// becomes suspect. If the direct probe fails, the peer is suspected without indirect probes.
    ExtraProbe(&'a str),
    /// This process is about to close its session.
    Leave,
}

/// Why a message or gossip update was ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GossipRejection {
    /// The message could not be decoded.
    Malformed,
    /// The message or update is from or about a previous session of the peer.
    OldSession,
    /// The directory does not list this name, or does not list this session yet.
    Unlisted,
}

/// A message for the caller to encrypt and send.
#[derive(Clone, Debug)]
pub struct OutgoingGossip {
    /// The recipient's name.
    pub to: Arc<str>,
    /// The recipient's address, as `host:port`.
    pub address: Arc<str>,
    /// The encoded message.
    pub message: Vec<u8>,
}

/// The outputs produced by one input.
#[derive(Debug, Default)]
pub struct GossipOutputs {
    /// Messages to send.
    pub messages: Vec<OutgoingGossip>,
    /// Peer state changes, in order.
    pub changes: Vec<PeerChange>,
    /// Reasons for any ignored messages.
    pub rejected: Vec<GossipRejection>,
    /// Peers that have just become unreachable: they died, left, or failed one of this process's
    /// own probes.
    pub unreachable: Vec<Arc<str>>,
    /// True if peers have had a newer directory than this process for a full probe interval. The
    /// caller should then fetch the directory from the ledger.
    pub is_directory_stale: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum GossipTimer {
    /// Probe the next peer.
    Ping,
    /// Probe a random dead peer.
    PingDead,
    /// Run a gossip round.
    Gossip,
    /// Direct probe timeout, by sequence number.
    DirectTimeout(u32),
    /// Indirect probe timeout, by sequence number.
    IndirectTimeout(u32),
    /// Timeout of a probe sent on behalf of another peer.
    RelayTimeout(u32),
    /// Run the extra probe requested by [`GossipInput::ExtraProbe`].
    ExtraProbe(PeerIndex),
    /// Suspicion timeout. Ignored unless the peer's current suspicion has this ID.
    Suspicion(PeerIndex, u64),
}

/// One process's failure detector. Performs no I/O.
pub struct Detector {
    pub(super) options: DetectorOptions,
    pub(super) rng: SeededRng,
    pub(super) now_ms: u64,
    pub(super) table: PeerTable,
    pub(super) broadcasts: BroadcastQueue,
    timers: BinaryHeap<Reverse<(u64, u64, GossipTimer)>>,
    /// Source of timer and suspicion IDs.
    pub(super) last_id: u64,
    pub(super) probes: PendingProbes,
    /// Local health score, from the Lifeguard extensions to the SWIM gossip protocol. It rises when
    /// there are signs that this process is itself slow. 0 is healthy; higher values slow down
    /// probing.
    health: u64,
    /// Whether a gossip round is scheduled.
    gossip_scheduled: bool,
    /// No suspicion times out before this time.
    pub(super) grace_until_ms: u64,
    pub(super) listing: OwnListing,
    pub(super) rev: u64,
    pub(super) directory_updates: u64,
    pub(super) departed: VecDeque<DepartedPeer>,
    /// When a peer first reported a newer directory.
    pub(super) behind_since_ms: Option<u64>,
    /// Number of updates ignored because their name or session is not in the directory.
    pub(super) skipped_updates: u64,
    pub(super) out: GossipOutputs,
}

impl std::fmt::Debug for Detector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Detector({}, {} peers)", self.table[LOCAL].name, self.table.len())
    }
}

impl Detector {
    /// Creates a detector for the process `own`, with no peers.
    pub fn new(now_ms: u64, options: DetectorOptions, own: &ListedHost, seed: u64) -> Detector {
        let mut rng = SeededRng::new(seed);
        let mut detector = Detector {
            table: PeerTable::new(own),
            options,
            probes: PendingProbes::new(rng.next_u64()),
            rng,
            now_ms,
            broadcasts: BroadcastQueue::default(),
            timers: BinaryHeap::new(),
            last_id: 0,
            health: 0,
            gossip_scheduled: false,
            grace_until_ms: 0,
            listing: OwnListing::Missing,
            rev: 0,
            directory_updates: 0,
            departed: VecDeque::new(),
            skipped_updates: 0,
            behind_since_ms: None,
            out: GossipOutputs::default(),
        };
        // Randomize the first probes so that processes started together do not probe in lockstep.
        for timer in [GossipTimer::Ping, GossipTimer::PingDead] {
            let delay_ms = detector.rng.below(detector.options.interval_ms);
            detector.schedule(delay_ms, timer);
        }
        detector
    }

    /// Processes one input. `now_ms` must be monotonic and include time spent suspended.
    pub fn handle(&mut self, now_ms: u64, input: GossipInput<'_>) -> GossipOutputs {
        self.now_ms = self.now_ms.max(now_ms);
        match input {
            GossipInput::Message(bytes) => self.receive(bytes),
            GossipInput::Directory(directory) => self.apply_directory(directory),
            GossipInput::Deadline => self.run_timers(),
            GossipInput::ExtraProbe(name) => self.request_extra_probe(name),
            GossipInput::Leave => self.leave(),
        }
        std::mem::take(&mut self.out)
    }

    /// Returns the time at which [`GossipInput::Deadline`] is due.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.timers.peek().map(|Reverse((due_ms, ..))| *due_ms)
    }

    /// Returns all known peers, sorted by name.
    pub fn peers(&self, now_ms: u64) -> Vec<PeerRecord> {
        self.table.records(now_ms)
    }

    /// Returns the state of a peer.
    #[cfg(test)]
    pub fn state_of(&self, name: &str) -> Option<PeerState> {
        self.table.find(name).filter(|peer| *peer != LOCAL).map(|peer| self.table[peer].state)
    }

    /// Returns when a peer became unreachable: it died, left, or failed one of this process's own
    /// probes. Returns `None` if the peer is healthy or is suspected only by others.
    pub fn unreachable_since_ms(&self, name: &str) -> Option<u64> {
        self.table.find(name).and_then(|peer| self.table[peer].unreachable_since_ms)
    }

    /// Returns this process's own incarnation.
    #[cfg(test)]
    pub fn incarnation(&self) -> u64 {
        self.table[LOCAL].incarnation
    }

    /// Returns the local health score, from 0 (healthy) to 7. The probe interval and the indirect
    /// probe timeout are multiplied by the score plus 1.
    pub fn health(&self) -> u64 {
        self.health
    }

    /// Returns this process's status in the directory.
    pub fn listing(&self) -> OwnListing {
        self.listing
    }

    /// Returns the number of updates ignored because their name or session is not in the directory.
    pub fn skipped_updates(&self) -> u64 {
        self.skipped_updates
    }

    /// Returns the current directory revision.
    pub fn rev(&self) -> u64 {
        self.rev
    }

    pub(super) fn is_listed(&self) -> bool {
        self.listing == OwnListing::Listed
    }

    pub(super) fn gossip_interval_ms(&self) -> u64 {
        (self.options.interval_ms / 5).clamp(1, GOSSIP_INTERVAL_MAX_MS)
    }

    pub(super) fn schedule(&mut self, delay_ms: u64, timer: GossipTimer) {
        self.last_id += 1;
        self.timers.push(Reverse((self.now_ms.saturating_add(delay_ms), self.last_id, timer)));
    }

    /// Adds `delta` to the local health score. Positive is worse.
    pub(super) fn adjust_health(&mut self, delta: i64) {
        self.health = self.health.saturating_add_signed(delta).min(WORST_HEALTH);
    }

    /// Queues a gossip update about `peer`, and schedules a gossip round if none is pending.
    pub(super) fn broadcast(&mut self, peer: PeerIndex) {
        self.broadcasts.add(peer);
        if !self.gossip_scheduled {
            self.gossip_scheduled = true;
            let delay_ms = self.rng.below(self.gossip_interval_ms()) + 1;
            self.schedule(delay_ms, GossipTimer::Gossip);
        }
    }

    /// Sends a message with piggybacked updates. If this process considers the recipient suspect,
    /// dead or departed, the first update reports that state, because only the recipient can refute
    /// the state.
    pub(super) fn send(&mut self, to: PeerIndex, kind: MessageKind, seq: u32, target: PeerIndex) {
        if self.listing == OwnListing::Replaced {
            return;
        }
        let (table, own) = (&self.table, &self.table[LOCAL]);
        let mut writer = MessageWriter::new(&GossipHeader {
            kind,
            sender: &own.name,
            incarnation: own.incarnation,
            rev: self.rev,
            seq,
            target: &table[target].name,
        });
        let receiver = &table[to];
        if receiver.state != PeerState::Alive {
            writer.update(&receiver.update());
        }
        // Limit how often each update is retransmitted. An update reaches all n peers in about
        // log2(n) rounds, and the limit is twice that number to allow for packet loss.
        let limit = (2.0 * (table.len() as f64 + 2.0).log2()).ceil() as u32;
        self.broadcasts.piggyback(to, limit, |peer| writer.update(&table[peer].update()));
        self.out.messages.push(OutgoingGossip {
            to: receiver.name.clone(),
            address: receiver.address.clone(),
            message: writer.finish(),
        });
    }

    fn run_timers(&mut self) {
        let late_ms = self.next_deadline_ms().map_or(0, |due| self.now_ms.saturating_sub(due));
        if late_ms > self.options.direct_timeout_ms / 2 {
            // The timers are late, so this process was paused and may have missed acks or
            // refutations. Discard pending probes and postpone suspicion timeouts, to avoid
            // declaring healthy peers dead.
            self.probes.clear();
            self.grace_until_ms =
                self.now_ms + 2 * self.options.direct_timeout_ms + self.gossip_interval_ms();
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
                self.schedule(interval_ms * (self.health + 1), GossipTimer::Ping);
                self.check_directory_lag();
                self.forget_departed();
                if self.is_listed()
                    && let Some(peer) = self.table.next_probe_target(&mut self.rng)
                {
                    self.probe(peer, false);
                }
            }
            GossipTimer::PingDead => {
                // Pinging dead peers is how this process notices that a partition has healed. A bad
                // local health score therefore does not lengthen this interval.
                self.schedule(interval_ms, GossipTimer::PingDead);
                if self.is_listed()
                    && let Some(peer) = self.table.random_dead(&mut self.rng)
                {
                    self.ping(peer);
                }
            }
            GossipTimer::Gossip => {
                self.gossip_scheduled = !self.broadcasts.is_empty();
                if self.gossip_scheduled {
                    self.schedule(self.gossip_interval_ms(), GossipTimer::Gossip);
                    self.gossip_round();
                }
            }
            GossipTimer::DirectTimeout(seq) => self.on_direct_timeout(seq),
            GossipTimer::IndirectTimeout(seq) => self.on_indirect_timeout(seq),
            GossipTimer::RelayTimeout(seq) => self.on_relay_timeout(seq),
            GossipTimer::ExtraProbe(peer) => self.send_extra_probe(peer),
            GossipTimer::Suspicion(peer, id) => self.on_suspicion_timeout(peer, id),
        }
    }

    fn gossip_round(&mut self) {
        for peer in self.table.sample(FANOUT, LOCAL, PeerState::Suspect, &mut self.rng) {
            self.send(peer, MessageKind::Gossip, 0, LOCAL);
        }
    }

    fn receive(&mut self, bytes: &[u8]) {
        let Some(message) = GossipMessage::decode(bytes) else {
            return self.out.rejected.push(GossipRejection::Malformed);
        };
        if !self.is_active() {
            return;
        }
        let head = message.header;
        let Some(sender) = self.accept_sender(head.sender, head.incarnation) else { return };
        if head.rev > self.rev {
            self.behind_since_ms.get_or_insert(self.now_ms);
        }
        for update in &message.updates {
            self.apply_update(update);
        }
        match head.kind {
            // The ping was meant for a previous owner of this address.
            MessageKind::Ping if head.target != &*self.table[LOCAL].name => {}
            MessageKind::Ping => self.send(sender, MessageKind::Ack, head.seq, LOCAL),
            MessageKind::Ack => self.on_ack(head.seq),
            MessageKind::PingRequest => self.relay(sender, head.seq, head.target),
            MessageKind::Nack => self.on_nack(sender, head.seq),
            MessageKind::Gossip => {}
        }
        // If this process does not consider the sender alive, notify the sender so that it can
        // refute that state. A ping needs no notification, because the ack already carries the same
        // update.
        if head.kind != MessageKind::Ping {
            self.notify_accused(sender);
        }
    }

    /// If this process does not consider `sender` alive, notifies `sender` of that state. Sends at
    /// most one such notification per direct probe timeout.
    fn notify_accused(&mut self, sender: PeerIndex) {
        let peer = &mut self.table[sender];
        let next_notice_ms = peer.notified_ms.map_or(0, |ms| ms + self.options.direct_timeout_ms);
        if peer.state != PeerState::Alive && next_notice_ms <= self.now_ms {
            peer.notified_ms = Some(self.now_ms);
            self.send(sender, MessageKind::Gossip, 0, LOCAL);
        }
    }

    fn leave(&mut self) {
        if self.is_active() {
            self.table[LOCAL].state = PeerState::Left;
            self.broadcasts.add(LOCAL);
            self.gossip_round();
        }
    }

    /// Returns false once this process has left, or a newer process has registered the same name.
    fn is_active(&self) -> bool {
        self.listing != OwnListing::Replaced && self.table[LOCAL].state != PeerState::Left
    }
}
