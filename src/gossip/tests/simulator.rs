//! Gossip simulator in virtual time. It models packet loss, delay and partitions; process crashes,
//! pauses and restarts; and the directory.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::sync::Arc;

use super::super::message::{GossipHeader, GossipUpdate, MessageKind, MessageWriter};
use super::super::{
    Departure, Detector, DetectorOptions, Directory, GossipInput, GossipOutputs, ListedHost,
    OutgoingGossip, PeerState,
};
use crate::base::{Rng, SeededRng};

/// Socket receive buffer size, in messages.
const SOCKET_BUFFER: usize = 256;
/// Batching delay for directory updates, in microseconds.
const BATCH_US: u64 = 100_000;
/// Size overhead of encrypting a message, in bytes.
pub const ENVELOPE: u64 = 37;

/// The failure detector settings that a node uses by default.
pub const LAN: DetectorOptions = DetectorOptions {
    interval_ms: 1_000,
    direct_timeout_ms: 300,
    indirect_timeout_ms: 300,
    indirect_probes: 3,
    suspicion_multiplier: 4,
    suspicion_min_ms: 2_000,
};

/// Ways in which a process can stall.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StallKind {
    /// The process is paused. Messages queue in its socket.
    Stopped,
    /// The machine is suspended. Messages are lost.
    Suspended,
    /// Timers run, but incoming and outgoing messages are delayed.
    Offline,
}

/// A peer state change reported by a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Observation {
    pub at_ms: u64,
    pub observer: usize,
    pub subject: usize,
    pub old: Option<PeerState>,
    pub new: PeerState,
    pub incarnation: u64,
}

enum GossipEvent {
    Arrival(Vec<u8>),
    Deadline,
    Directory(Arc<Directory>),
    Resumption,
    Publication,
}

pub struct GossipProcess {
    pub detector: Detector,
    /// Restart count. Events scheduled before a restart are ignored, except message arrivals.
    restarts: u64,
    pub is_up: bool,
    stall: Option<(StallKind, u64)>,
    /// Socket receive buffer.
    arrived: Vec<Vec<u8>>,
    /// Outgoing messages queued while offline.
    unsent: Vec<OutgoingGossip>,
    directory: Option<Arc<Directory>>,
    /// Time of the scheduled [`GossipEvent::Deadline`].
    deadline_us: u64,
    pub messages: u64,
    pub bytes: u64,
}

/// The simulated network, processes and directory.
pub struct GossipSimulator {
    now_us: u64,
    events: BinaryHeap<Reverse<(u64, u64, usize, u64)>>,
    /// Event payloads, by event ID.
    payloads: std::collections::HashMap<u64, GossipEvent>,
    last_event_id: u64,
    pub processes: Vec<GossipProcess>,
    rng: SeededRng,
    options: DetectorOptions,
    pub loss_per_mille: u64,
    /// Each process's partition. Messages are delivered only within a partition.
    pub partitions: Vec<usize>,
    /// One-way link failures, as `(sender, receiver)`.
    pub cuts: BTreeSet<(usize, usize)>,
    pub directory: Directory,
    is_publishing: bool,
    sessions: u64,
    pub observations: Vec<Observation>,
}

pub fn name(process: usize) -> String {
    format!("n{process}")
}

fn number(name: &str) -> usize {
    name[1..].parse().unwrap()
}

impl GossipSimulator {
    /// Starts `count` processes, all listed in the initial directory.
    pub fn new(count: usize, options: DetectorOptions, seed: u64) -> GossipSimulator {
        let mut sim = GossipSimulator {
            now_us: 0,
            events: BinaryHeap::new(),
            payloads: std::collections::HashMap::new(),
            last_event_id: 0,
            processes: Vec::new(),
            rng: SeededRng::new(seed),
            options,
            loss_per_mille: 0,
            partitions: Vec::new(),
            cuts: BTreeSet::new(),
            directory: Directory::default(),
            is_publishing: false,
            sessions: 0,
            observations: Vec::new(),
        };
        let hosts: Vec<ListedHost> = (0..count).map(|process| sim.new_entry(process)).collect();
        sim.directory.hosts.clone_from(&hosts);
        sim.directory.rev = 1;
        let directory = Arc::new(sim.directory.clone());
        for (process, own) in hosts.iter().enumerate() {
            sim.spawn(process, own, &directory);
        }
        sim.observations.clear();
        sim
    }

    fn new_entry(&mut self, process: usize) -> ListedHost {
        self.sessions += 1;
        let name = name(process);
        ListedHost { address: format!("{name}:1"), name, session: self.sessions << 24 }
    }

    fn spawn(&mut self, process: usize, own: &ListedHost, directory: &Arc<Directory>) {
        let seed = self.rng.next_u64();
        let detector = Detector::new(self.now_us / 1_000, self.options.clone(), own, seed);
        let restarts = self.processes.get(process).map_or(0, |previous| previous.restarts + 1);
        let started = GossipProcess {
            detector,
            restarts,
            is_up: true,
            stall: None,
            arrived: Vec::new(),
            unsent: Vec::new(),
            directory: None,
            deadline_us: u64::MAX,
            messages: 0,
            bytes: 0,
        };
        if process == self.processes.len() {
            self.processes.push(started);
            self.partitions.push(0);
        } else {
            self.processes[process] = started;
        }
        self.input(process, GossipInput::Directory(directory));
    }

    /// Starts or restarts a process with a new session.
    pub fn start(&mut self, process: usize) {
        let own = self.new_entry(process);
        self.start_as(process, &own.clone(), own);
    }

    /// Like [`GossipSimulator::start`], but the process's own identity `own` may differ from its
    /// directory entry `entry`.
    pub fn start_as(&mut self, process: usize, own: &ListedHost, entry: ListedHost) {
        self.directory.hosts.retain(|host| host.name != entry.name);
        self.directory.hosts.push(entry);
        self.publish();
        let directory = Arc::new(self.directory.clone());
        self.spawn(process, own, &directory);
    }

    /// Returns a directory entry with a new session for the process.
    pub fn next_entry(&mut self, process: usize) -> ListedHost {
        self.new_entry(process)
    }

    /// Crashes a process without closing its session.
    pub fn crash(&mut self, process: usize) {
        self.processes[process].is_up = false;
    }

    /// Closes or expires a process's session.
    pub fn end_session(&mut self, process: usize, departure: Departure) {
        let hosts = &mut self.directory.hosts;
        let at = hosts.iter().position(|host| host.name == name(process)).unwrap();
        let entry = hosts.swap_remove(at);
        self.directory.departed.push((entry.name, entry.session, departure));
        self.publish();
    }

    fn publish(&mut self) {
        self.directory.rev += 1;
        if !std::mem::replace(&mut self.is_publishing, true) {
            self.schedule(self.now_us + BATCH_US, 0, GossipEvent::Publication);
        }
    }

    /// Stalls a process for `duration_ms`.
    pub fn stall(&mut self, process: usize, kind: StallKind, duration_ms: u64) {
        let until_us = self.now_us + duration_ms * 1_000;
        self.processes[process].stall = Some((kind, until_us));
        self.schedule(until_us, process, GossipEvent::Resumption);
    }

    fn schedule(&mut self, at_us: u64, process: usize, event: GossipEvent) {
        self.last_event_id += 1;
        let restarts = self.processes.get(process).map_or(0, |process| process.restarts);
        self.payloads.insert(self.last_event_id, event);
        self.events.push(Reverse((at_us, self.last_event_id, process, restarts)));
    }

    pub fn input(&mut self, process: usize, input: GossipInput<'_>) {
        let outputs = self.processes[process].detector.handle(self.now_us / 1_000, input);
        self.apply_outputs(process, outputs);
    }

    fn apply_outputs(&mut self, process: usize, outputs: GossipOutputs) {
        let at_ms = self.now_us / 1_000;
        for change in outputs.changes {
            self.observations.push(Observation {
                at_ms,
                observer: process,
                subject: number(&change.name),
                old: change.old,
                new: change.new,
                incarnation: change.incarnation,
            });
        }
        for message in outputs.messages {
            let sender = &mut self.processes[process];
            sender.messages += 1;
            sender.bytes += message.message.len() as u64 + ENVELOPE;
            match sender.stall {
                Some((StallKind::Offline, _)) => sender.unsent.push(message),
                _ => self.send(process, message),
            }
        }
        let sender = &mut self.processes[process];
        if let Some(deadline_ms) = sender.detector.next_deadline_ms() {
            let at_us = (deadline_ms * 1_000).max(self.now_us);
            if at_us < sender.deadline_us {
                sender.deadline_us = at_us;
                self.schedule(at_us, process, GossipEvent::Deadline);
            }
        }
    }

    fn send(&mut self, from: usize, message: OutgoingGossip) {
        let to = number(&message.to);
        let is_delivered = self.partitions[from] == self.partitions[to]
            && !self.cuts.contains(&(from, to))
            && self.rng.below(1_000) >= self.loss_per_mille;
        if is_delivered {
            let delay_us = 100 + self.rng.below(900);
            self.schedule(self.now_us + delay_us, to, GossipEvent::Arrival(message.message));
        }
    }

    fn handle_event(&mut self, process: usize, restarts: u64, event: GossipEvent) {
        if let GossipEvent::Publication = event {
            self.is_publishing = false;
            let directory = Arc::new(self.directory.clone());
            for process in 0..self.processes.len() {
                let at_us = self.now_us + self.rng.below(20_000);
                self.schedule(at_us, process, GossipEvent::Directory(directory.clone()));
            }
            return;
        }
        let receiver = &mut self.processes[process];
        let is_stale = restarts != receiver.restarts && !matches!(event, GossipEvent::Arrival(_));
        if !receiver.is_up || is_stale {
            return;
        }
        let stalled = receiver.stall.map(|(kind, _)| kind);
        match event {
            GossipEvent::Arrival(message) if stalled.is_none() => {
                self.input(process, GossipInput::Message(&message));
            }
            GossipEvent::Arrival(message) => {
                if receiver.arrived.len() < SOCKET_BUFFER && stalled != Some(StallKind::Suspended) {
                    receiver.arrived.push(message);
                }
            }
            GossipEvent::Directory(directory) if stalled.is_none() => {
                self.input(process, GossipInput::Directory(&directory));
            }
            GossipEvent::Directory(directory) => receiver.directory = Some(directory),
            GossipEvent::Deadline => {
                if stalled.is_none_or(|kind| kind == StallKind::Offline) {
                    self.run_timers(process);
                }
            }
            GossipEvent::Resumption => self.resume(process),
            GossipEvent::Publication => {}
        }
    }

    fn run_timers(&mut self, process: usize) {
        let now_ms = self.now_us / 1_000;
        let receiver = &mut self.processes[process];
        receiver.deadline_us = u64::MAX;
        let is_due = receiver.detector.next_deadline_ms().is_some_and(|due| due <= now_ms);
        if is_due {
            self.input(process, GossipInput::Deadline);
        } else {
            self.apply_outputs(process, GossipOutputs::default());
        }
    }

    /// Resumes a stalled process, which reads queued messages before running timers.
    fn resume(&mut self, process: usize) {
        let resumed = &mut self.processes[process];
        if resumed.stall.is_none_or(|(_, until_us)| until_us > self.now_us) {
            return;
        }
        resumed.stall = None;
        let (arrived, unsent) =
            (std::mem::take(&mut resumed.arrived), std::mem::take(&mut resumed.unsent));
        if let Some(directory) = resumed.directory.take() {
            self.input(process, GossipInput::Directory(&directory));
        }
        unsent.into_iter().for_each(|message| self.send(process, message));
        for message in arrived {
            self.input(process, GossipInput::Message(&message));
        }
        self.run_timers(process);
    }

    /// Forges a gossip message from process `from`, and delivers it to all processes except `from`.
    /// The message reports that process `about` has `state` at `incarnation`, the counter that
    /// orders the reports about a process.
    pub fn inject_update(&mut self, from: usize, about: usize, state: PeerState, incarnation: u64) {
        let (sender, subject) = (name(from), name(about));
        let mut writer = MessageWriter::new(&GossipHeader {
            kind: MessageKind::Gossip,
            sender: &sender,
            incarnation: self.processes[from].detector.incarnation(),
            rev: self.directory.rev,
            seq: 0,
            target: "",
        });
        let accuser = if state == PeerState::Suspect { &*sender } else { "" };
        assert!(writer.update(&GossipUpdate { name: &subject, state, incarnation, accuser }));
        let message = writer.finish();
        for receiver in (0..self.processes.len()).filter(|receiver| *receiver != from) {
            self.input(receiver, GossipInput::Message(&message));
        }
    }

    /// Advances virtual time.
    pub fn run(&mut self, duration_ms: u64) {
        let until_us = self.now_us + duration_ms * 1_000;
        while let Some(Reverse((at_us, number, process, restarts))) = self.events.peek().copied() {
            if at_us > until_us {
                break;
            }
            self.events.pop();
            self.now_us = at_us;
            let event = self.payloads.remove(&number).unwrap();
            self.handle_event(process, restarts, event);
        }
        self.now_us = until_us;
    }

    /// Advances time until `condition` holds, and returns the elapsed milliseconds. Panics if the
    /// condition still does not hold after `limit_ms`.
    pub fn run_until(
        &mut self,
        limit_ms: u64,
        what: &str,
        condition: impl Fn(&GossipSimulator) -> bool,
    ) -> u64 {
        let start_ms = self.now_ms();
        while !condition(self) {
            let elapsed_ms = self.now_ms() - start_ms;
            assert!(elapsed_ms < limit_ms, "{what}: timed out after {limit_ms} ms");
            self.run((limit_ms / 100).clamp(10, 250));
        }
        self.now_ms() - start_ms
    }

    pub fn now_ms(&self) -> u64 {
        self.now_us / 1_000
    }

    /// Returns whether every running process sees all `subjects` in `state`.
    pub fn all_see(&self, subjects: &[usize], state: PeerState) -> bool {
        let names: Vec<String> = subjects.iter().map(|subject| name(*subject)).collect();
        self.processes.iter().enumerate().filter(|(_, process)| process.is_up).all(
            |(observer, process)| {
                names.iter().zip(subjects).all(|(name, subject)| {
                    *subject == observer || process.detector.state_of(name) == Some(state)
                })
            },
        )
    }

    /// Returns whether all running processes see each other as alive.
    pub fn is_converged(&self) -> bool {
        let up: Vec<usize> =
            (0..self.processes.len()).filter(|p| self.processes[*p].is_up).collect();
        self.all_see(&up, PeerState::Alive)
    }

    /// Returns the number of observed transitions to `state`.
    pub fn count(&self, state: PeerState) -> usize {
        self.observations.iter().filter(|observation| observation.new == state).count()
    }
}
