//! The machines of a deployment, and the processes that run on them.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use tokio::time::Instant;

use super::super::EARLIEST_START_MS;
use super::super::clock::{ClockMode, HostClock};
use super::super::host::{SEGMENT_SIZE, open_stores};
use super::database::{Log, Server};
use super::{Deployment, application};
use crate::base::simulated_machine::{SimulatedMachine, SimulatedRelease};
use crate::base::sync::lock;
use crate::base::{Clock, Config, NodeId, Result, Rng, SeededRng, process, simulated_thread};
use crate::client::ClusterLinkOptions;
use crate::consensus::{
    ConsensusHandle, ConsensusOptions, DiskSpace, ElectionTiming, LocalIdentity, NodeAddresses,
    PeerNetwork, PeerServer, PeerTransport, QueueBounds,
};
use crate::engine::{ClientEngine, Engine, EventSink, RaftEngine};
use crate::ledger::AclTable;
use crate::net::{BreakerSettings, NetSettings, TransportSecurity};
use crate::node::{Env, Gate, Node};
use crate::orchestrator::Orchestrator;
use crate::store::crash_disk::CrashDisk;

const CLUSTER: &str = "sim";
/// Time that a process gets for each step of a clean shutdown.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A machine, with what survives the processes on it.
pub struct Machine {
    pub name: &'static str,
    /// The release of the next process.
    pub release: Mutex<SimulatedRelease>,
    /// The `acl_file` of the next process; without rules if it has none.
    pub acl_file: Mutex<Arc<AclTable>>,
    pub clock: HostClock,
    pub disk: Mutex<CrashDisk>,
    pub disk_id: u128,
    pub boots: Mutex<u64>,
    pub log: Arc<Mutex<Log>>,
    pub lost_records_at: Mutex<Option<Instant>>,
    process: Mutex<Option<Arc<Process>>>,
}

/// One start of a machine's program. Its parts are set as it starts up.
pub struct Process {
    pub name: &'static str,
    pub tasks: SimulatedMachine,
    pub node: OnceLock<Node>,
    pub consensus: OnceLock<ConsensusHandle>,
    pub server: OnceLock<Server>,
    pub orchestrator: OnceLock<Orchestrator>,
    pub plain_gate: OnceLock<Gate>,
    pub progress: Mutex<application::Progress>,
}

impl Process {
    pub fn spawn(self: &Arc<Process>, body: impl FnOnce(&Arc<Process>) + Send + 'static) {
        let this = self.clone();
        self.tasks.enter(|| process::spawn("host", move || body(&this))).unwrap();
    }

    /// Shuts down as a server does on SIGTERM. The steps may fail under faults.
    pub fn close(&self) {
        let Some(node) = self.node.get() else { return };
        if let Some(server) = self.server.get() {
            drop(server.replica.close(CLOSE_TIMEOUT));
        }
        drop(node.drain(CLOSE_TIMEOUT));
        drop(node.close(CLOSE_TIMEOUT));
    }
}

fn address(name: &str) -> String {
    format!("{name}:7000")
}

fn request_timeout() -> Duration {
    Duration::from_millis(Config::new().number("request_timeout_ms").unwrap())
}

impl Machine {
    pub fn new(name: &'static str, rng: &mut SeededRng) -> Machine {
        let wall_ns = EARLIEST_START_MS as u64 * 1_000_000 + rng.below(40_000_000);
        let clock = HostClock::new(1_000_000_000 + rng.below(1 << 40), wall_ns);
        clock.set_rate(999_950 + rng.below(100));
        Machine {
            name,
            release: Mutex::default(),
            acl_file: Mutex::default(),
            clock,
            disk: Mutex::new(CrashDisk::new(rng.next_u64())),
            disk_id: rng.next_u128(),
            boots: Mutex::new(0),
            log: Arc::default(),
            lost_records_at: Mutex::default(),
            process: Mutex::default(),
        }
    }

    /// Returns whether the ledger may not know yet that the log has lost records.
    pub fn has_just_lost_records(&self) -> bool {
        lock(&self.lost_records_at).is_some_and(|at| at.elapsed() < Duration::from_secs(60))
    }

    /// Returns the machine's wall clock, in Unix ms.
    pub fn wall_ms(&self) -> i64 {
        (self.clock.realtime_ns() / 1_000_000) as i64
    }

    pub fn process(&self) -> Option<Arc<Process>> {
        lock(&self.process).clone()
    }

    /// Starts a process, unless the machine has one.
    pub fn boot(&self, deployment: &Arc<Deployment>) {
        if self.process().is_some() {
            return;
        }
        let process = self.new_process(deployment);
        let deployment = deployment.clone();
        process.spawn(move |process| {
            let is_server = deployment.replicas.contains(&process.name);
            let has_failsafe = is_server && deployment.has_failsafe;
            let node =
                deployment.machine(process.name).open_node(&deployment, process, has_failsafe);
            let node = process.node.get_or_init(|| node);
            if is_server {
                Server::start(&deployment, process, node);
            }
            application::start(&deployment, process, node);
        });
    }

    /// Creates a process that has no threads yet.
    pub fn new_process(&self, deployment: &Deployment) -> Arc<Process> {
        deployment.trace.record(format_args!("boot {}", self.name));
        self.clock.set_mode(ClockMode::Running);
        let process = Arc::new(Process {
            name: self.name,
            tasks: SimulatedMachine::new(deployment.child_rng().next_u64()),
            node: OnceLock::new(),
            consensus: OnceLock::new(),
            server: OnceLock::new(),
            orchestrator: OnceLock::new(),
            plain_gate: OnceLock::new(),
            progress: Mutex::default(),
        });
        process.tasks.set_observer(self.name);
        process.tasks.set_release(*lock(&self.release));
        *lock(&self.process) = Some(process.clone());
        process
    }

    pub fn open_node(
        &self,
        deployment: &Deployment,
        process: &Process,
        has_failsafe: bool,
    ) -> Node {
        let mut config = Config::new();
        for (name, value) in
            [("delivery", "fd"), ("boot_id_path", "/nowhere"), ("vmgenid_path", "/nowhere")]
        {
            config.set(name, value).unwrap();
        }
        config.set("node_id", self.name).unwrap();
        config.set("exit_dir", &format!("/kernel/{}", deployment.kernel_of(self.name))).unwrap();
        if has_failsafe {
            config.set("failsafe_listen", &format!("{}:7100", self.name)).unwrap();
        }
        let env =
            Env { clock: Arc::new(self.clock.clone()), rng: deployment.child_rng(), manual: false };
        let open_engine = |sink| {
            let engine = if deployment.members.contains(&self.name) {
                let engine = simulated_thread::block_on(self.open_member(deployment, sink))?;
                process.consensus.get_or_init(|| engine.consensus().handle());
                Engine::boxed(engine)
            } else {
                Engine::boxed(self.open_client(deployment, sink)?)
            };
            Ok((engine, NodeId::new(self.name)?))
        };
        Node::open_with_engine(&config, env, open_engine).unwrap()
    }

    fn open_client(
        &self,
        deployment: &Deployment,
        sink: Arc<dyn EventSink>,
    ) -> Result<ClientEngine> {
        let options = ClusterLinkOptions {
            cluster: CLUSTER.to_owned(),
            name: self.name.to_owned(),
            instance_id: deployment.child_rng().next_u128() | 1,
            addresses: deployment.members.map(address).to_vec(),
            transport: deployment.network.host(self.name),
            security: TransportSecurity::Loopback,
            secret: None,
            breaker: BreakerSettings::default(),
            rng: deployment.child_rng(),
            timeout: request_timeout(),
        };
        ClientEngine::open(options, sink)
    }

    async fn open_member(
        &self,
        deployment: &Deployment,
        sink: Arc<dyn EventSink>,
    ) -> Result<RaftEngine> {
        *lock(&self.boots) += 1;
        let open_count = *lock(&self.boots);
        let instance_id = deployment.child_rng().next_u64() | 1;
        let options = ConsensusOptions {
            name: self.name.to_owned(),
            address: address(self.name),
            client_address: String::new(),
            disk_id: self.disk_id,
            open_count,
            instance_id,
            initial_members: deployment
                .members
                .map(|name| (name.to_owned(), address(name)))
                .to_vec(),
            seeds: Vec::new(),
            bootstrap_expect: 0,
            join_token: None,
            tokens_required: false,
            previous_last_token: 0,
            is_temporary: false,
            params: deployment.params,
            timing: ElectionTiming::default(),
            timeout: request_timeout(),
            bounds: QueueBounds::default(),
            // Far below the default, so that a member that was down needs a snapshot.
            snapshot_threshold_bytes: SEGMENT_SIZE,
            retained_entries: 512,
            inline: true,
        };
        let disk = lock(&self.disk).clone();
        let rngs = [deployment.child_rng(), deployment.child_rng()];
        let (log, state) = open_stores(&disk, self.disk_id, open_count == 1, rngs)?;
        let server = PeerServer::default();
        let acl_file = lock(&self.acl_file).clone();
        let connect = async |clients, incarnation| {
            let identity = LocalIdentity {
                cluster: CLUSTER.to_owned(),
                name: NodeId::new(self.name).unwrap(),
                disk_id: self.disk_id,
                instance_id: instance_id.into(),
                incarnation,
                has_acl_file: !acl_file.allows_all(),
            };
            let addresses =
                NodeAddresses { listen: address(self.name), ..NodeAddresses::default() };
            let network = PeerNetwork::open(
                identity,
                &addresses,
                deployment.network.host(self.name),
                (TransportSecurity::Loopback, NetSettings::default()),
                deployment.child_rng(),
                server.clone(),
                clients,
            );
            Arc::new(network.await.unwrap().0) as Arc<dyn PeerTransport>
        };
        let clock = Arc::new(self.clock.clone());
        let space = DiskSpace::new(Arc::new(disk), SEGMENT_SIZE);
        RaftEngine::open_simulated(
            (options, acl_file.clone()),
            (log, state, None),
            clock,
            space,
            connect,
            server.clone(),
            sink,
        )
        .await
    }

    /// Kills the machine's process, if it has one. `surviving` returns what remains of the disk.
    pub fn kill(&self, deployment: &Deployment, surviving: fn(&CrashDisk) -> CrashDisk) {
        let Some(process) = lock(&self.process).take() else { return };
        deployment.trace.record(format_args!("kill {}", self.name));
        // Disconnect the process first, so that its destructors have no effect on the others.
        deployment.network.crash(self.name);
        let disk = surviving(&lock(&self.disk));
        *lock(&self.disk) = disk;
        let tasks = process.tasks.clone();
        tasks.kill();
        tasks.enter(|| {
            if let Some(node) = process.node.get() {
                node.poison("killed");
            }
            simulated_thread::kill(&tasks);
            drop(process);
        });
    }
}
