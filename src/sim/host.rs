//! A simulated machine: a fallible disk, its own clocks, and at most one process running a full
//! node.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use tokio::time::sleep;

use super::clock::HostClock;
use super::net::Net;
use super::world::World;
use super::{raft, tasks};
use crate::base::simulated_machine::SimulatedMachine;
use crate::base::{Clock, Config, Error, Moment, NodeId, Result, Rng, SeededRng, Status};
use crate::consensus::{
    ConsensusHandle, ConsensusOptions, DiskSpace, ElectionTiming, LogView, PeerServer, QueueBounds,
};
use crate::engine::{Engine, EventSink, RaftEngine};
use crate::gate::GateEvent;
use crate::ledger::{Event, Params};
use crate::node::{self, Env, Gate, Node};
use crate::orchestrator::{Orchestrator, OrchestratorOptions};
use crate::store::crash_disk::CrashDisk;
use crate::store::{ClockMarkFile, RedbState, Wal};

/// Log segment size in bytes. Kept small so that logs span many segments.
pub const SEGMENT_SIZE: u64 = 128 << 10;
/// Request timeout.
pub const REQUEST_TIMEOUT: Duration = Duration::from_millis(800);
/// TTL of a node's session.
pub const SESSION_TTL: Duration = Duration::from_millis(3_000);
/// Name of the lease that all gates compete for.
pub const LEASE_KEY: &str = "lease";
pub const LEASE_TTL: Duration = Duration::from_millis(2_000);
/// Maximum sleep between iterations of the node's background loop.
const MAX_STEP_INTERVAL: Duration = Duration::from_millis(10);
/// A gap of this length between background iterations means that the machine was paused.
const PAUSE_THRESHOLD_NS: u64 = 50_000_000;

/// Forwards engine events to the node, which is created after the engine.
#[derive(Default)]
struct DeferredSink {
    sink: OnceLock<Arc<dyn EventSink>>,
    stop_error: Arc<Mutex<Option<Error>>>,
}

impl EventSink for DeferredSink {
    fn event(&self, event: Event) {
        if let Some(sink) = self.sink.get() {
            sink.event(event);
        }
    }

    fn earlier_deadline(&self) {}

    fn missed_events(&self) {
        if let Some(sink) = self.sink.get() {
            sink.missed_events();
        }
    }

    fn stopped(&self, cause: &Error) {
        self.stop_error.lock().unwrap().get_or_insert_with(|| cause.clone());
        if let Some(sink) = self.sink.get() {
            sink.stopped(cause);
        }
    }
}

/// A running node process.
pub struct NodeProcess {
    /// `a#3` is the third process on machine `a`. `a.2#1` is the first process after that machine
    /// got its second disk.
    pub name: String,
    pub machine: SimulatedMachine,
    pub node: Node,
    pub orchestrator: Orchestrator,
    pub gate: Gate,
    clock: HostClock,
    pub consensus: ConsensusHandle,
    /// Start time of the last iteration of the background loop, by the machine's clocks, and the
    /// time since the previous iteration started, in nanoseconds.
    last_iteration: Mutex<(Moment, u64)>,
    /// The error that stopped the member, if any.
    pub stop_error: Arc<Mutex<Option<Error>>>,
}

impl NodeProcess {
    /// Returns the machine's name, which is also the node's name.
    pub fn host(&self) -> &str {
        self.name.split(['#', '.']).next().unwrap()
    }

    /// Records the start of a background iteration.
    fn record_iteration(&self) {
        let (now, mut last_iteration) =
            (Moment::now(&self.clock), self.last_iteration.lock().unwrap());
        *last_iteration = (now, last_iteration.0.elapsed_ns(now));
    }

    /// Returns whether the background loop has been running without a recent pause.
    pub fn is_running_steadily(&self) -> bool {
        let last_iteration = self.last_iteration.lock().unwrap();
        last_iteration.1.max(last_iteration.0.elapsed_ns(Moment::now(&self.clock)))
            < PAUSE_THRESHOLD_NS
    }

    /// Returns the machine's wall-clock time in Unix milliseconds.
    pub fn wall_ms(&self) -> i64 {
        (self.clock.realtime_ns() / 1_000_000) as i64
    }

    /// Returns whether the process is alive. A paused process counts as alive.
    pub fn is_alive(&self) -> bool {
        !self.machine.is_dead() && self.stop_error.lock().unwrap().is_none()
    }
}

/// Timeouts of a machine's processes. Most simulation runs use short timeouts, so that many leases
/// expire within a few seconds.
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
    disk_count: u64,
    pub open_count: u64,
    pub clock: HostClock,
    rng: SeededRng,
    pub process: Option<Arc<NodeProcess>>,
    /// The startup error from a corrupted disk. Once this is set, the machine stays down.
    pub corruption_error: Option<Error>,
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
            disk_count: 1,
            open_count: 0,
            clock: HostClock::new(
                1_000_000_000 + rng.below(1 << 40),
                wall_ms as u64 * 1_000_000 + rng.below(40_000_000),
            ),
            rng,
            process: None,
            corruption_error: None,
            timeouts: Timeouts { request: REQUEST_TIMEOUT, session_ttl: SESSION_TTL },
        }
    }

    /// Creates a clone of this machine from a disk copy taken before the current process started.
    pub fn clone_with_disk(&mut self, disk: CrashDisk, wall_ms: i64) -> Host {
        let cloned = Host::new(&self.name, wall_ms, &mut self.rng);
        Host {
            address: format!("{}'", self.name),
            disk,
            disk_id: self.disk_id,
            disk_count: self.disk_count,
            open_count: self.open_count - 1,
            ..cloned
        }
    }

    /// Replaces the machine's disk with an empty one, which makes its node a new member.
    pub fn replace_disk(&mut self) {
        self.disk = CrashDisk::new(self.rng.next_u64());
        self.disk_id = self.rng.next_u128();
        (self.disk_count, self.open_count) = (self.disk_count + 1, 0);
    }

    /// Returns the member's name, which is unique per disk: `a`, then `a.2`.
    pub fn member_name(&self) -> String {
        match self.disk_count {
            1 => self.address.clone(),
            disk_count => format!("{}.{disk_count}", self.address),
        }
    }

    fn child_rng(&mut self) -> Box<SeededRng> {
        Box::new(SeededRng::new(self.rng.next_u64()))
    }

    /// Starts a real node on the simulated disk, clocks and network. On the machine's first disk,
    /// the node bootstraps the cluster with the other initial members. On a replacement disk, the
    /// node joins the existing cluster.
    pub async fn boot(
        &mut self,
        initial_members: &[String],
        net: &Net,
        world: &Arc<World>,
    ) -> Result<Arc<NodeProcess>> {
        self.open_count += 1;
        let machine = SimulatedMachine::new(self.rng.next_u64());
        let (rngs, instance_id) =
            ([self.child_rng(), self.child_rng(), self.child_rng()], self.rng.next_u64() | 1);
        let (mut initial_members, mut seeds) = (initial_members.to_vec(), Vec::new());
        if self.disk_count > 1 {
            std::mem::swap(&mut initial_members, &mut seeds);
            seeds.retain(|seed| *seed != self.name);
        }
        let options = ConsensusOptions {
            name: self.name.clone(),
            address: self.address.clone(),
            client_address: String::new(),
            disk_id: self.disk_id,
            open_count: self.open_count,
            instance_id,
            initial_members: initial_members.iter().map(|n| (n.clone(), n.clone())).collect(),
            seeds,
            bootstrap_expect: 0,
            join_token: None,
            tokens_required: false,
            previous_last_token: 0,
            is_temporary: false,
            params: Params {
                expiry_batch_size: if world.short_logs {
                    1
                } else {
                    Params::default().expiry_batch_size
                },
                ..Params::default()
            },
            timing: ElectionTiming::default(),
            timeout: self.timeouts.request,
            bounds: QueueBounds::default(),
            snapshot_threshold_bytes: 48 << 10,
            retained_entries: if world.short_logs { 16 } else { 512 },
            inline: true,
        };
        let is_first_boot = self.disk.ops() == 0 && self.open_count == 1;
        let name = format!("{}#{}", self.member_name(), self.open_count);
        machine.set_observer(raft::observer(world, &name));
        let opening = open(
            name,
            (options, self.timeouts.session_ttl),
            self.disk.clone(),
            is_first_boot,
            self.clock.clone(),
            rngs,
            net.clone(),
            machine.clone(),
        );
        let process = Arc::new(machine.run(opening).await?);
        let raft_id = process.consensus.observe().map_or(0, |observed| observed.raft_id);
        world.raft.lock().unwrap().on_start(
            &process.name,
            raft_id,
            Arc::new(process.consensus.log_view()?),
        );
        let (process_name, listener_world) = (process.name.clone(), world.clone());
        process
            .node
            .subscribe(Box::new(move |event| on_event(event, &process_name, &listener_world)))?;
        tasks::register(world, &process, SeededRng::new(self.rng.next_u64()))?;
        let stepped = process.clone();
        drop(tokio::spawn(machine.run(async move {
            loop {
                stepped.record_iteration();
                let next = stepped.node.step().min(MAX_STEP_INTERVAL);
                // Ignore the error that `dispatch` returns once the node has stopped.
                let _ = stepped.node.dispatch(usize::MAX);
                let next = stepped.orchestrator.step().min(next);
                sleep(next.max(Duration::from_micros(100))).await;
            }
        })));
        self.process = Some(process.clone());
        Ok(process)
    }

    /// Passes the disk contents of a stopped machine to the Raft checker.
    pub fn check_disk(&self, world: &World) {
        // Opening the log and the state store writes to the disk, so open a copy of the disk. A
        // separate RNG leaves the run's random sequence unchanged.
        let (copy, rng) = (self.disk.copy(), Box::new(SeededRng::new(1)));
        let contents = Wal::open(Arc::new(copy.clone()), self.disk_id, SEGMENT_SIZE, rng).and_then(
            |(log, recovery)| {
                let state = RedbState::open(&copy, self.disk_id, !recovery.clean)?;
                LogView::from_disk(Box::new(log), &state)
            },
        );
        // Ignore errors: corruption is reported when the machine boots.
        if let Ok((log, snapshot)) = contents {
            world.raft.lock().unwrap().on_crash(&self.member_name(), Arc::new(log), snapshot);
        }
    }

    /// Kills the process. Data that it had not yet written to the disk is lost.
    pub fn kill(&mut self, net: &Net) {
        net.unregister(&self.address);
        if let Some(process) = self.process.take() {
            process.machine.kill();
            // Put the node into its failed state too, so that dropping it does not block.
            process.node.poison("killed");
            process.consensus.stop(&Status::Closed.into());
            let _ = process.node.dispatch(usize::MAX);
        }
    }
}

/// Opens a member's log and state store. Creates them on the first boot.
pub fn open_stores(
    disk: &CrashDisk,
    disk_id: u128,
    is_first_boot: bool,
    [create_rng, open_rng]: [Box<SeededRng>; 2],
) -> Result<(Wal, RedbState)> {
    let shared = Arc::new(disk.clone());
    if is_first_boot {
        drop(Wal::create(shared.clone(), disk_id, SEGMENT_SIZE, create_rng)?);
        drop(RedbState::create(disk, disk_id)?);
    }
    let (log, recovery) = Wal::open(shared, disk_id, SEGMENT_SIZE, open_rng)?;
    Ok((log, RedbState::open(disk, disk_id, !recovery.clean)?))
}

#[allow(clippy::too_many_arguments)]
async fn open(
    name: String,
    (options, session_ttl): (ConsensusOptions, Duration),
    disk: CrashDisk,
    is_first_boot: bool,
    clock: HostClock,
    [create_rng, open_rng, node_rng]: [Box<SeededRng>; 3],
    net: Net,
    machine: SimulatedMachine,
) -> Result<NodeProcess> {
    let (id, is_single_member) = (NodeId::new(&options.name)?, options.initial_members.len() == 1);
    let (log, state) = open_stores(&disk, options.disk_id, is_first_boot, [create_rng, open_rng])?;
    let (deferred_sink, server) = (Arc::new(DeferredSink::default()), PeerServer::default());
    let (stop_error, address) = (deferred_sink.stop_error.clone(), options.address.clone());
    let host_clock = clock.clone();
    let clock: Arc<dyn crate::base::Clock> = Arc::new(clock);
    // Only a single-member cluster needs the clock mark file, which stores clock readings across
    // restarts. In a larger cluster, writes to that file would consume the injected disk faults
    // that are meant for the log.
    let marks = if is_single_member { ClockMarkFile::open(&disk) } else { None };
    let engine = RaftEngine::open_simulated(
        (options, Arc::default()),
        (log, state, marks),
        clock.clone(),
        DiskSpace::default(),
        async |_, _| net.transport(&address),
        server.clone(),
        deferred_sink.clone(),
    )
    .await?;
    let consensus = engine.consensus().handle();
    let mut config = Config::new();
    config.set("session_ttl_ms", &session_ttl.as_millis().to_string())?;
    config.set("delivery", "fd")?;
    config.set("boot_id_path", "/nowhere")?;
    config.set("vmgenid_path", "/nowhere")?;
    let node =
        Node::open_with_engine(&config, Env { clock, rng: node_rng, manual: true }, |sink| {
            drop(deferred_sink.sink.set(sink));
            Ok((Engine::boxed(engine), id))
        })?;
    let gate = node.gate("gate", &Config::new())?;
    gate.hold(LEASE_KEY.as_bytes(), LEASE_TTL)?;
    net.serve(&address, server, &machine, stop_error.clone());
    let options = OrchestratorOptions::default();
    let orchestrator = node.orchestrator(options)?;
    let last_iteration = Mutex::new((Moment::now(&host_clock), 0));
    Ok(NodeProcess {
        name,
        machine,
        node,
        orchestrator,
        gate,
        clock: host_clock,
        consensus,
        last_iteration,
        stop_error,
    })
}

fn on_event(event: &node::Event, process_name: &str, world: &World) {
    let counts = &world.counts;
    world.trace.record(format_args!("{process_name} {event:?}"));
    match event {
        node::Event::Gate { event: GateEvent::Drained { epoch, .. }, .. } => {
            world.check_drained(process_name, *epoch)
        }
        node::Event::Gate { event: GateEvent::Granted { .. }, .. } => counts.record("gate opened"),
        node::Event::Gate { event: GateEvent::Lost { .. }, .. } => counts.record("gate lost"),
        node::Event::Lost { .. } => counts.record("grant lost"),
        _ => {}
    }
}
