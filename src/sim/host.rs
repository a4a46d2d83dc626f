//! A simulated machine: a fallible disk, its own clocks, and at most one process running a full
//! node.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use tokio::time::sleep;

use super::clock::HostClock;
use super::net::Net;
use super::raft;
use super::tasks;
use super::world::World;
use crate::base::{Clock, Config, Error, Moment, NodeId, Result, Rng, SeededRng, Status};
use crate::consensus::{
    ConsensusHandle, ConsensusOptions, ElectionTiming, LogView, PeerServer, QueueBounds,
    SimulatedMachine,
};
use crate::engine::{Engine, EventSink, RaftEngine};
use crate::gate::GateEvent;
use crate::ledger::{Event, Params};
use crate::node::orchestrator::{Orchestrator, OrchestratorOptions};
use crate::node::{self, Env, Gate, Node};
use crate::store::crash_disk::CrashDisk;
use crate::store::{ClockMarkFile, RedbState, Wal};

/// Log segment size in bytes. Kept small so that logs span many segments.
const SEGMENT: u64 = 128 << 10;
/// Request timeout.
pub const TIMEOUT: Duration = Duration::from_millis(800);
/// TTL of a node's session.
pub const SESSION_TTL: Duration = Duration::from_millis(3_000);
/// Name of the lease that all gates compete for.
pub const OFFICE: &str = "lease";
pub const OFFICE_TTL: Duration = Duration::from_millis(2_000);
/// Period during which a newly started orchestrator limits the number of runs that it starts.
const RAMP_UP: Duration = Duration::from_millis(500);
/// Maximum sleep between iterations of the node's background loop.
const STEP: Duration = Duration::from_millis(10);
/// A gap of this length between background iterations means that the machine was paused.
const GAP_NS: u64 = 50_000_000;

/// Forwards engine events to the node, which is created after the engine.
#[derive(Default)]
struct LateSink {
    sink: OnceLock<Arc<dyn EventSink>>,
    ended: Arc<Mutex<Option<Error>>>,
}

impl EventSink for LateSink {
    fn event(&self, event: Event) {
        if let Some(sink) = self.sink.get() {
            sink.event(event);
        }
    }

    fn nearer_deadline(&self) {}

    fn missed_events(&self) {
        if let Some(sink) = self.sink.get() {
            sink.missed_events();
        }
    }

    fn ended(&self, cause: &Error) {
        self.ended.lock().unwrap().get_or_insert_with(|| cause.clone());
        if let Some(sink) = self.sink.get() {
            sink.ended(cause);
        }
    }
}

/// A running node process.
pub struct Up {
    /// `a#3` is the third process on machine `a`. `a.2#1` is the first process on its second disk.
    pub name: String,
    pub machine: SimulatedMachine,
    pub node: Node,
    pub orchestrator: Orchestrator,
    pub gate: Gate,
    clock: HostClock,
    pub access: ConsensusHandle,
    /// Start time of the last background iteration by the machine's clocks, and the gap before it
    /// in nanoseconds.
    round: Mutex<(Moment, u64)>,
    /// The error that stopped the member, if any.
    pub ended: Arc<Mutex<Option<Error>>>,
}

impl Up {
    /// Returns the machine's name, which is also the node's name.
    pub fn host(&self) -> &str {
        self.name.split(['#', '.']).next().unwrap()
    }

    /// Records the start of a background iteration.
    fn begins(&self) {
        let (now, mut round) = (Moment::now(&self.clock), self.round.lock().unwrap());
        *round = (now, round.0.elapsed_ns(now));
    }

    /// Returns whether the background loop has been running without a recent pause.
    pub fn has_run(&self) -> bool {
        let round = self.round.lock().unwrap();
        round.1.max(round.0.elapsed_ns(Moment::now(&self.clock))) < GAP_NS
    }

    /// Returns the machine's wall-clock time in Unix milliseconds.
    pub fn wall_ms(&self) -> i64 {
        (self.clock.realtime_ns() / 1_000_000) as i64
    }

    /// Returns whether the process is alive. A paused process counts as alive.
    pub fn lives(&self) -> bool {
        !self.machine.is_dead() && self.ended.lock().unwrap().is_none()
    }
}

/// Timeouts of a machine's processes. Most runs shorten them to fit many expiries into a few
/// seconds.
pub struct Timeouts {
    pub request: Duration,
    pub session_ttl: Duration,
}

pub struct Host {
    pub name: String,
    /// Network address. Equal to the name, except for a clone.
    address: String,
    pub disk: CrashDisk,
    disk_id: u128,
    /// Number of disks that the machine has had, including the current one.
    disks: u64,
    pub opens: u64,
    pub clock: HostClock,
    rng: SeededRng,
    pub up: Option<Arc<Up>>,
    /// The startup error from a corrupted disk. Once this is set, the machine stays down.
    pub lost: Option<Error>,
    pub timeouts: Timeouts,
}

impl Host {
    /// Creates a machine whose wall clock is less than 40 ms ahead of `wall_ms`.
    pub fn new(name: &str, wall_ms: i64, rng: &mut SeededRng) -> Host {
        let mut rng = SeededRng::new(rng.next_u64());
        Host {
            name: name.to_owned(),
            address: name.to_owned(),
            disk: CrashDisk::new(rng.next_u64()),
            disk_id: rng.next_u128(),
            disks: 1,
            opens: 0,
            clock: HostClock::new(
                1_000_000_000 + rng.below(1 << 40),
                wall_ms as u64 * 1_000_000 + rng.below(40_000_000),
            ),
            rng,
            up: None,
            lost: None,
            timeouts: Timeouts { request: TIMEOUT, session_ttl: SESSION_TTL },
        }
    }

    /// Creates a clone of this machine from a disk copy taken before the current process started.
    pub fn twin(&mut self, disk: CrashDisk, wall_ms: i64) -> Host {
        let twin = Host::new(&self.name, wall_ms, &mut self.rng);
        Host {
            address: format!("{}'", self.name),
            disk,
            disk_id: self.disk_id,
            disks: self.disks,
            opens: self.opens - 1,
            ..twin
        }
    }

    /// Replaces the machine's disk with an empty one, which makes its node a new member.
    pub fn renew(&mut self) {
        self.disk = CrashDisk::new(self.rng.next_u64());
        self.disk_id = self.rng.next_u128();
        (self.disks, self.opens) = (self.disks + 1, 0);
    }

    /// Returns the member's name, which is unique per disk: `a`, then `a.2`.
    pub fn member(&self) -> String {
        match self.disks {
            1 => self.address.clone(),
            disks => format!("{}.{disks}", self.address),
        }
    }

    fn seeded(&mut self) -> Box<SeededRng> {
        Box::new(SeededRng::new(self.rng.next_u64()))
    }

    /// Starts a real node on the simulated disk, clocks and network. On the machine's first disk,
    /// the node bootstraps the cluster with the other initial members. On later disks, it joins.
    pub async fn boot(
        &mut self,
        founders: &[String],
        net: &Net,
        world: &Arc<World>,
    ) -> Result<Arc<Up>> {
        self.opens += 1;
        let machine = SimulatedMachine::new(self.rng.next_u64());
        let (rngs, boot) = ([self.seeded(), self.seeded(), self.seeded()], self.rng.next_u64() | 1);
        let (mut founders, mut seeds) = (founders.to_vec(), Vec::new());
        if self.disks > 1 {
            std::mem::swap(&mut founders, &mut seeds);
            seeds.retain(|seed| *seed != self.name);
        }
        let options = ConsensusOptions {
            name: self.name.clone(),
            address: self.address.clone(),
            disk: self.disk_id,
            opens: self.opens,
            boot,
            founders: founders.iter().map(|n| (n.clone(), n.clone())).collect(),
            seeds,
            join_token: None,
            tokens_required: false,
            first_token: 0,
            params: Params {
                slice: if world.short_logs { 1 } else { Params::default().slice },
                ..Params::default()
            },
            timing: ElectionTiming::default(),
            timeout: self.timeouts.request,
            bounds: QueueBounds::default(),
            snapshot_after: 48 << 10,
            keep: if world.short_logs { 16 } else { 512 },
            inline: true,
        };
        let first = self.disk.ops() == 0 && self.opens == 1;
        let name = format!("{}#{}", self.member(), self.opens);
        machine.watch(raft::witness(world, &name));
        let opening = open(
            name,
            (options, self.timeouts.session_ttl),
            self.disk.clone(),
            first,
            self.clock.clone(),
            rngs,
            net.clone(),
            machine.clone(),
        );
        let up = Arc::new(machine.run(opening).await?);
        let number = up.access.sight().map_or(0, |sight| sight.number);
        world.raft.lock().unwrap().rises(&up.name, number, Arc::new(up.access.log_view()?));
        let (told, to) = (up.name.clone(), world.clone());
        up.node.subscribe(Box::new(move |event| listen(event, &told, &to)))?;
        tasks::register(world, &up, SeededRng::new(self.rng.next_u64()))?;
        let served = up.clone();
        drop(tokio::spawn(machine.run(async move {
            loop {
                served.begins();
                let next = served.node.step().min(STEP);
                // Fails once the node has stopped.
                let _ = served.node.dispatch(usize::MAX);
                let next = served.orchestrator.step().min(next);
                sleep(next.max(Duration::from_micros(100))).await;
            }
        })));
        self.up = Some(up.clone());
        Ok(up)
    }

    /// Passes the disk contents of a stopped machine to the Raft checker.
    pub fn read_disk(&self, world: &World) {
        // Opening a disk writes to it, so read a copy. A separate RNG leaves the run's random
        // sequence unchanged.
        let (copy, rng) = (self.disk.copy(), Box::new(SeededRng::new(1)));
        let read = Wal::open(Arc::new(copy.clone()), self.disk_id, SEGMENT, rng).and_then(
            |(log, recovery)| {
                let state = RedbState::open(&copy, self.disk_id, !recovery.clean)?;
                LogView::of_disk(Box::new(log), &state)
            },
        );
        // Ignore errors: corruption is reported when the machine boots.
        if let Ok((log, snapshot)) = read {
            world.raft.lock().unwrap().falls(&self.member(), Arc::new(log), snapshot);
        }
    }

    /// Kills the process. Data that it had not yet written to the disk is lost.
    pub fn kill(&mut self, net: &Net) {
        net.leave(&self.address);
        if let Some(up) = self.up.take() {
            up.machine.die();
            // Poison the node too, so that dropping it does not block.
            up.node.poison("killed");
            up.access.end(&Status::Closed.into());
            let _ = up.node.dispatch(usize::MAX);
        }
    }
}

#[allow(clippy::too_many_arguments)]
async fn open(
    name: String,
    (options, session_ttl): (ConsensusOptions, Duration),
    disk: CrashDisk,
    first: bool,
    clock: HostClock,
    [salts, more, own]: [Box<SeededRng>; 3],
    net: Net,
    machine: SimulatedMachine,
) -> Result<Up> {
    let (id, shared, lone) =
        (NodeId::new(&options.name)?, Arc::new(disk.clone()), options.founders.len() == 1);
    if first {
        drop(Wal::create(shared.clone(), options.disk, SEGMENT, salts)?);
        drop(RedbState::create(&disk, options.disk)?);
    }
    let (log, recovery) = Wal::open(shared, options.disk, SEGMENT, more)?;
    let state = RedbState::open(&disk, options.disk, !recovery.clean)?;
    let (late, server) = (Arc::new(LateSink::default()), PeerServer::default());
    let (ended, address) = (late.ended.clone(), options.address.clone());
    let own_clock = clock.clone();
    let clock: Arc<dyn crate::base::Clock> = Arc::new(clock);
    // Only a single-member cluster needs clock marks. On other members, writing them would absorb
    // disk faults meant for the log.
    let marks = if lone { ClockMarkFile::open(&disk) } else { None };
    let engine = RaftEngine::open_here(
        options,
        (log, state, marks),
        clock.clone(),
        net.wire(&address),
        server.clone(),
        late.clone(),
    )
    .await?;
    let access = engine.consensus().access();
    let mut config = Config::new();
    config.set("session_ttl_ms", &session_ttl.as_millis().to_string())?;
    config.set("delivery", "fd")?;
    config.set("boot_id_path", "/nowhere")?;
    config.set("vmgenid_path", "/nowhere")?;
    let node = Node::open_over(&config, Env { clock, rng: own, manual: true }, |sink| {
        drop(late.sink.set(sink));
        Ok((Engine::boxed(engine), id))
    })?;
    let gate = node.gate("gate", &Config::new())?;
    gate.hold(OFFICE.as_bytes(), OFFICE_TTL)?;
    net.serve(&address, server, &machine, ended.clone());
    let options = OrchestratorOptions { ramp_up: RAMP_UP, ..OrchestratorOptions::default() };
    let orchestrator = node.orchestrator(options)?;
    let round = Mutex::new((Moment::now(&own_clock), 0));
    Ok(Up { name, machine, node, orchestrator, gate, clock: own_clock, access, round, ended })
}

fn listen(event: &node::Event, who: &str, world: &World) {
    let counts = &world.counts;
    world.trace.note(format_args!("{who} {event:?}"));
    match event {
        node::Event::Gate { event: GateEvent::Drained { epoch, .. }, .. } => {
            world.drained(who, *epoch)
        }
        node::Event::Gate { event: GateEvent::Granted { .. }, .. } => counts.done("gate opened"),
        node::Event::Gate { event: GateEvent::Lost { .. }, .. } => counts.done("gate lost"),
        node::Event::Lost { .. } => counts.done("grant lost"),
        _ => {}
    }
}
