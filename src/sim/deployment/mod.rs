//! Simulates a whole deployment with default settings: three members, a replica group of three
//! servers, an application and an operator.
//!
//! Each process runs the production threads (see `base::simulated_thread`), and reaches the others
//! through the production connections, handshakes and retries. Only the byte streams, disks and
//! clocks are simulated.
//!
//! A run consists of rounds, each with three phases:
//!
//! 1. The *fault phase* injects random faults under load.
//! 2. The *liveness phase* heals only a core of the machines, and requires service (see
//!    [`oracle`]).
//! 3. In most rounds, a *quiet period* without load or new faults lets the long timers fire.

mod application;
mod database;
mod diagnostics;
mod every_feature;
mod faults;
mod garbled_sector;
mod loss;
mod machine;
mod oracle;
mod registers;
mod rollback;
mod status;
mod tests;
mod timeline;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::{Instant, sleep};

pub(super) use self::every_feature::run_every_feature;
use self::loss::AcknowledgedWrites;
use self::machine::{Machine, Process};
use self::registers::RegisterHistory;
use self::rollback::HighestToken;
use self::timeline::WriteTimes;
use super::counts::Counts;
use super::trace::Trace;
use super::{RunResult, seeding};
use crate::base::simulated_machine::SimulatedRelease;
use crate::base::sync::lock;
use crate::base::{Result, Rng, SeededRng, SessionId, simulated_thread, thread};
use crate::ledger::replication::{GroupConfig, GroupRow, GroupSpec, ReplicationMode};
use crate::ledger::{AclOp, DecisionDigest, Ledger, Params, Request};
use crate::net::simulated_network::{LinkConditions, SimulatedNetwork};
use crate::node::Node;
use crate::store::crash_disk::CrashDisk;

const GROUP: &str = "orders";
const APPLICATION: &str = "web";
/// The client that runs administrative commands. No fault targets its process.
const OPERATOR: &str = "operator";
const SAFETY_CHECK_INTERVAL: Duration = Duration::from_millis(20);
const SECOND: Duration = Duration::from_secs(1);

/// Where the Raft members run.
#[derive(Clone, Copy, Debug)]
enum Layout {
    /// In the database servers.
    Embedded,
    /// On their own machines. The database servers are remote clients.
    Dedicated,
}

const VARIANTS: [(Layout, ReplicationMode); 4] = [
    (Layout::Dedicated, ReplicationMode::Sync),
    (Layout::Embedded, ReplicationMode::Async),
    (Layout::Dedicated, ReplicationMode::Async),
    (Layout::Embedded, ReplicationMode::Sync),
];

struct Deployment {
    mode: ReplicationMode,
    /// True if the servers have `failsafe_listen`.
    has_failsafe: bool,
    /// True if each member can prove the exit of one server.
    shares_kernels: bool,
    params: Params,
    members: [&'static str; 3],
    replicas: [&'static str; 3],
    machines: Vec<Machine>,
    network: SimulatedNetwork,
    rng: Mutex<SeededRng>,
    counts: Counts,
    trace: Trace,
    writes: Mutex<AcknowledgedWrites>,
    /// When each acknowledged write was admitted.
    write_times: Mutex<WriteTimes>,
    /// When a gate was seen to be open.
    open_times: Mutex<WriteTimes>,
    registers: Mutex<RegisterHistory>,
    highest_token: HighestToken,
    /// The tick and the time of each call of the job's handler.
    job_starts: Arc<Mutex<Vec<(i64, Instant)>>>,
    /// The digest that the first member to reach each checkpoint had.
    checkpoints: Mutex<BTreeMap<u64, DecisionDigest>>,
    /// When the last fault began.
    injected_at: Mutex<Instant>,
    /// When the operator last asked for a status that listed no problem.
    no_problem_at: Mutex<Option<Instant>>,
    /// End of the latest quiet period.
    quiet_until: Mutex<Instant>,
    /// The ACL that the operator wants the cluster to have.
    acl: Mutex<&'static str>,
    /// The server that the operator wants outside the group.
    removed: Mutex<Option<&'static str>>,
    /// The machines whose process is shutting down.
    closing: Mutex<BTreeSet<&'static str>>,
}

/// Runs `scenario` against a deployment that is serving. The seed selects one of the [`VARIANTS`].
fn run(seed: u64, scenario: impl AsyncFnOnce(&Arc<Deployment>) + Send) -> RunResult {
    run_release(seed, SimulatedRelease::Unchanged, scenario)
}

/// Like [`run`], but all machines start with `release`.
fn run_release(
    seed: u64,
    release: SimulatedRelease,
    scenario: impl AsyncFnOnce(&Arc<Deployment>) + Send,
) -> RunResult {
    run_unbooted(seed, async move |deployment| {
        deployment.machines.iter().for_each(|machine| *lock(&machine.release) = release);
        deployment.start().await;
        scenario(deployment).await;
    })
}

/// Runs `scenario` against machines that have no processes yet.
fn run_unbooted(seed: u64, scenario: impl AsyncFnOnce(&Arc<Deployment>) + Send) -> RunResult {
    diagnostics::watch_panics();
    seeding::run_on_seeded_thread(seed, move || {
        simulated_thread::enable();
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_time().start_paused(true).build().unwrap().block_on(async {
            let deployment = Arc::new(Deployment::new(seed));
            let Deployment { trace, counts, machines, .. } = &*deployment;
            let log = diagnostics::TraceLog(trace.clone());
            let _log = trace.has_file().then(|| tracing::subscriber::set_default(log));
            let checked = async {
                tokio::select! {
                    biased;
                    () = deployment.check_safety() => {}
                    () = scenario(&deployment) => {}
                }
            };
            // Even after a failure, the threads must be unwound while the runtime exists.
            let outcome = AssertUnwindSafe(checked).catch_unwind().await;
            machines.iter().for_each(|machine| machine.kill(&deployment, CrashDisk::kill_process));
            outcome.unwrap_or_else(|panic| resume_unwind(panic));
            let virtual_time = Duration::from_nanos(trace.now());
            RunResult { hash: trace.hash(), counts: counts.clone(), virtual_time }
        })
    })
}

impl Deployment {
    fn new(seed: u64) -> Deployment {
        let (layout, mode) = VARIANTS[seed as usize % VARIANTS.len()];
        let has_failsafe = seed % 3 != 2;
        println!("seed {seed}: {layout:?}, {mode:?}, failsafe: {has_failsafe}");
        let mut rng = SeededRng::new(seed);
        let replicas = ["a", "b", "c"];
        let members = match layout {
            Layout::Embedded => replicas,
            Layout::Dedicated => ["t1", "t2", "t3"],
        };
        let names: BTreeSet<_> =
            members.into_iter().chain(replicas).chain([APPLICATION, OPERATOR]).collect();
        let network = SimulatedNetwork::new(Box::new(SeededRng::new(rng.next_u64())));
        let delay_max = Duration::from_millis(2);
        network.set_default(LinkConditions { delay_max, ..LinkConditions::default() });
        Deployment {
            mode,
            has_failsafe,
            shares_kernels: matches!(seed % 5, 2 | 4),
            params: Params::for_seed(seed),
            members,
            replicas,
            machines: names.into_iter().map(|name| Machine::new(name, &mut rng)).collect(),
            network,
            rng: Mutex::new(rng),
            counts: Counts::default(),
            trace: Trace::new(),
            writes: Mutex::default(),
            write_times: Mutex::default(),
            open_times: Mutex::default(),
            registers: Mutex::default(),
            highest_token: HighestToken::default(),
            job_starts: Arc::default(),
            checkpoints: Mutex::default(),
            injected_at: Mutex::new(Instant::now()),
            no_problem_at: Mutex::default(),
            quiet_until: Mutex::new(Instant::now()),
            acl: Mutex::default(),
            removed: Mutex::default(),
            closing: Mutex::default(),
        }
    }

    fn kernel_of(&self, name: &'static str) -> &'static str {
        let member = self.members.iter().position(|member| *member == name);
        member.filter(|_| self.shares_kernels).map_or(name, |index| self.replicas[index])
    }

    async fn start(self: &Arc<Self>) {
        self.heal(&self.names());
        sleep(SECOND).await;
        let deployment = self.clone();
        self.operate(move |node| deployment.administer(node));
        let deployment = self.clone();
        self.operate(move |node| deployment.restore_members(node));
        let deployment = self.clone();
        self.operate(move |node| deployment.check_status(node));
        self.assert_live(&mut self.names()).await;
    }

    /// Adds each removed replica again once its fault is healed.
    fn restore_members(&self, node: &Node) -> Result<()> {
        loop {
            thread::sleep(SECOND);
            let Some(group) = self.group() else { continue };
            for name in self.replicas.into_iter().filter(|name| group.replica(name).is_none()) {
                if *lock(&self.removed) != Some(name) {
                    drop(node.groups().add(GROUP, name, None));
                }
            }
        }
    }

    /// Injects a few faults into a healthy group, and gives them time.
    async fn run_lingering_faults(self: &Arc<Self>) {
        self.heal(&self.names());
        self.assert_live(&mut self.names()).await;
        sleep(3 * SECOND).await;
        // A removal from the previous round may still be in progress.
        let has_no_migration =
            self.read_ledger(|ledger| ledger.with_table(|t| t.migrations.is_empty()));
        let mut is_sound = has_no_migration == Some(true)
            && self.group().is_some_and(|group| group.in_sync() == 3);
        for _ in 0..2 + self.below(3) {
            let fault = self.choose(&faults::LINGERING);
            is_sound &= fault.name == faults::STALLED_PRIMARY.name;
            self.inject(fault, self.choose(&self.replicas));
            if is_sound {
                self.assert_all_stay_in_sync(12 * SECOND).await;
            }
            sleep(self.up_to(5 * SECOND)).await;
        }
        sleep(self.up_to(50 * SECOND)).await;
    }

    async fn assert_all_stay_in_sync(&self, time: Duration) {
        let end = Instant::now() + time;
        while Instant::now() < end {
            assert!(
                self.group().is_none_or(|g| g.in_sync() == 3),
                "a healthy replica was excluded"
            );
            sleep(SECOND / 200).await;
        }
    }

    /// Creates the group, and then keeps the cluster's ACL up to date.
    fn administer(&self, node: &Node) -> Result<()> {
        let spec = GroupSpec {
            name: GROUP.to_owned(),
            replicas: self.replicas.map(str::to_owned).to_vec(),
            config: GroupConfig::new().mode(self.mode),
            ..GroupSpec::default()
        };
        while node.groups().create(spec.clone()).is_err() {
            thread::sleep(SECOND);
        }
        loop {
            // Compare with the ledger, because a request that has timed out can still take effect.
            let acl = *lock(&self.acl);
            if self.read_ledger(|ledger| ledger.acl().allows_all()) == Some(!acl.is_empty())
                && let Some(leader) = self.leader()
                && let Some(member) = leader.consensus.get()
            {
                // `set_acl` refuses to exclude all servers, but an `acl_file` can still do so.
                let op = AclOp::Set(acl.to_owned()).into();
                let request = Request { session: SessionId(0), seq: 0, op };
                member.submit_early("operator".into(), None, request, SECOND, Box::new(drop));
            }
            thread::sleep(SECOND / 4);
        }
    }

    /// Runs a fault phase and a liveness phase, and returns the core.
    async fn run_faults(self: &Arc<Self>) -> Vec<&'static str> {
        // Severe faults end in restarts, which hide hangs. So some rounds have only routine events.
        let is_routine = self.below(3) == 0;
        if !is_routine && self.below(2) == 0 {
            self.run_lingering_faults().await;
        }
        for _ in 0..2 + self.below(8) {
            if is_routine {
                self.inject(self.choose(&faults::DISRUPTIONS), self.victim());
                sleep(2 * SECOND).await;
            } else {
                self.inject_random().await;
            }
            sleep(self.up_to(3 * SECOND)).await;
        }
        let mut core = self.names();
        for _ in 0..2 {
            let name = self.victim();
            let is_spare =
                |set: &[&str; 3]| set.contains(&name) && set.iter().all(|n| core.contains(n));
            if is_spare(&self.members) || is_spare(&self.replicas) {
                core.retain(|other| *other != name);
                if self.below(5) != 0 {
                    self.inject(self.choose(&faults::PERMANENT), name);
                }
            }
        }
        self.heal(&core);
        // The first check can pass on leases and connections from before the faults.
        self.assert_live(&mut core).await;
        sleep(10 * SECOND).await;
        self.assert_live(&mut core).await;
        self.check_timeline();
        core
    }

    /// Suspends the load for `time`. Locks stay held, and waiters and watches stay open.
    async fn be_quiet(&self, time: Duration) {
        self.trace.record(format_args!("quiet for {time:?}"));
        self.counts.record("quiet period");
        *lock(&self.quiet_until) = Instant::now() + time;
        sleep(time).await;
    }

    async fn run_random_rounds(self: &Arc<Self>, rounds: u32) {
        let mut core = self.run_faults().await;
        for _ in 1..rounds {
            if self.below(2) == 0 {
                core = self.names();
                self.heal(&core);
            }
            match self.below(16) {
                0 => self.be_quiet(330 * SECOND).await,
                1..12 => self.be_quiet(61 * SECOND + self.up_to(35 * SECOND)).await,
                _ => {}
            }
            self.assert_live(&mut core).await;
            self.heal(&self.names());
            sleep(self.up_to(5 * SECOND)).await;
            core = self.run_faults().await;
        }
    }

    async fn check_safety(&self) {
        loop {
            sleep(SAFETY_CHECK_INTERVAL).await;
            assert!(!diagnostics::has_panicked(), "a process has panicked");
            let primaries = self.primaries();
            assert!(primaries.len() <= 1, "the gates of {primaries:?} are open");
            if !primaries.is_empty() {
                lock(&self.open_times).record(self.cluster_time_ms());
            }
            self.compare_decisions();
            let mut held = BTreeSet::new();
            for process in self.processes() {
                for (key, token) in &lock(&process.progress).locks {
                    let session = process.node.get().unwrap().session();
                    if token.is_some_and(|token| session.is_held_locally(token)) {
                        assert!(held.insert(*key), "{key} has two holders");
                    }
                }
            }
        }
    }

    fn compare_decisions(&self) {
        for process in self.processes() {
            if *lock(&self.machine(process.name).release) != SimulatedRelease::Ungated
                && let Some(own) = process.consensus.get().and_then(|m| m.last_checkpoint())
            {
                let first = *lock(&self.checkpoints).entry(own.index).or_insert(own.digest);
                assert_eq!(own.digest, first, "{} has diverged at {}", process.name, own.index);
            }
        }
    }

    /// Returns when the job's handler was last called. It has no retries, so no tick may repeat.
    fn job_ran_at(&self) -> Option<Instant> {
        let starts = lock(&self.job_starts);
        let ticks = BTreeSet::from_iter(starts.iter().map(|(tick_ms, _)| tick_ms));
        assert_eq!(ticks.len(), starts.len(), "a tick has started twice: {starts:?}");
        starts.last().map(|(_, at)| *at)
    }

    fn names(&self) -> Vec<&'static str> {
        self.machines.iter().map(|machine| machine.name).collect()
    }

    fn others(&self, name: &str) -> Vec<&'static str> {
        self.names().into_iter().filter(|other| *other != name).collect()
    }

    fn machine(&self, name: &str) -> &Machine {
        self.machines.iter().find(|machine| machine.name == name).unwrap()
    }

    fn processes(&self) -> impl Iterator<Item = Arc<Process>> {
        self.machines.iter().filter_map(Machine::process)
    }

    fn with_process(&self, name: &str, action: impl FnOnce(&Arc<Process>)) {
        if let Some(process) = self.machine(name).process() {
            action(&process);
        }
    }

    /// Returns the servers whose gate admits writes.
    fn primaries(&self) -> Vec<&'static str> {
        let is_open = |process: &Arc<Process>| {
            process.server.get().is_some_and(|server| server.replica.gate().check().is_ok())
        };
        self.processes().filter(is_open).map(|process| process.name).collect()
    }

    fn leader(&self) -> Option<Arc<Process>> {
        self.processes().filter(|process| process.tasks.is_running()).find(|process| {
            process.consensus.get().is_some_and(|member| member.status().is_ok_and(|s| s.is_leader))
        })
    }

    /// Reads the Raft leader's ledger directly.
    fn read_ledger<T>(&self, read: impl FnOnce(&Ledger) -> T) -> Option<T> {
        self.leader()?.consensus.get()?.read_local(read).ok()
    }

    fn group(&self) -> Option<GroupRow> {
        self.read_ledger(oracle::read_group)?.map(|(group, _)| group)
    }

    /// Runs an operator's command in the background.
    fn operate(&self, command: impl FnOnce(&Node) -> Result<()> + Send + 'static) {
        let trace = self.trace.clone();
        self.machine(OPERATOR).process().unwrap().spawn(move |process| {
            let result = command(process.node.get().unwrap());
            trace.record(format_args!("the command returned {result:?}"));
        });
    }

    /// Starts a thread that repeats `step` until the process is killed.
    fn repeat(self: &Arc<Self>, process: &Arc<Process>, step: fn(&Deployment, &Process)) {
        let deployment = self.clone();
        process.spawn(move |process| {
            loop {
                step(&deployment, process);
            }
        });
    }

    /// Pauses a thread between two requests, for up to `limit` and through any quiet period.
    fn think(&self, limit: Duration) {
        let quiet_until = *lock(&self.quiet_until);
        thread::sleep(quiet_until - Instant::now() + self.up_to(limit));
    }

    fn below(&self, bound: u64) -> u64 {
        lock(&self.rng).below(bound)
    }

    fn up_to(&self, limit: Duration) -> Duration {
        Duration::from_millis(1 + self.below(limit.as_millis() as u64))
    }

    fn choose<T: Copy>(&self, items: &[T]) -> T {
        items[self.below(items.len() as u64) as usize]
    }

    fn child_rng(&self) -> Box<SeededRng> {
        Box::new(SeededRng::new(lock(&self.rng).next_u64()))
    }
}
