//! Many groups on 30 nodes in three zones. `TENURE_GROUPS` sets their number, so that a fleet that
//! is too large to run in real time can be measured.
//!
//! A log is only a position, and every replica sees its primary's writes at once.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::super::APPLICATION;
use super::super::machine::{Machine, Process};
use super::{Deployment, OPERATOR, SECOND, faults, run};
use crate::base::sync::lock;
use crate::base::{Config, Result, thread};
use crate::gate::Verdict;
use crate::ledger::replication::{
    GroupSpec, LogPosition, ReplicaPosition, ReplicationMode, ReplicationTable,
};
use crate::node::{Gate, Node};
use crate::replication::{HostReport, ReplicaHost, ReplicaOptions, Upstream};
use crate::store::crash_disk::CrashDisk;

const ZONES: usize = 3;
const NODES_PER_ZONE: usize = 10;
const WRITE_INTERVAL: Duration = Duration::from_millis(200);
const SAMPLE: Duration = Duration::from_secs(5);
/// The default lease TTL plus 3 s.
const RECOVERY_MAX: Duration = Duration::from_secs(5);

struct Group {
    spec: GroupSpec,
    end: Mutex<Option<LogPosition>>,
    acknowledged_at: Mutex<Option<Instant>>,
}

impl Group {
    /// Spreads groups and primaries evenly, so that each node shares groups with many others.
    fn new(number: usize, nodes_per_zone: usize) -> Group {
        let stride = number / nodes_per_zone;
        let zones = (number..number + ZONES).map(|zone| zone % ZONES);
        let nodes = zones.map(|zone| node_name(zone, (number + zone * stride) % nodes_per_zone));
        let spec = GroupSpec::new(&format!("g{number}"), nodes);
        Group { spec, end: Mutex::default(), acknowledged_at: Mutex::default() }
    }

    fn append(&self, epoch: u64) -> u64 {
        let mut end = lock(&self.end);
        assert!(end.is_none_or(|end| end.epoch <= epoch), "a deposed primary has written");
        let offset = end.map_or(1, |end| end.offset + 1);
        *end = Some(LogPosition { epoch, offset });
        offset
    }
}

impl ReplicaHost for Group {
    fn modes(&self) -> Vec<ReplicationMode> {
        vec![ReplicationMode::Async]
    }

    fn position(&self, _: &str) -> Result<HostReport> {
        Ok(lock(&self.end).map_or(ReplicaPosition::Empty, ReplicaPosition::At).into())
    }

    fn follow(&self, _: &str, _: Option<&Upstream>, _: u64) -> Result<()> {
        Ok(())
    }

    fn promote(&self, _: &str, epoch: u64) -> Result<()> {
        self.append(epoch);
        Ok(())
    }
}

fn node_name(zone: usize, number: usize) -> String {
    format!("z{zone}-{number}")
}

/// Runs the replicas of one node, and writes to those that are primaries.
fn serve(process: &Process, node: &Node, groups: &[Arc<Group>]) {
    let options = ReplicaOptions { address: process.name.to_owned(), ..ReplicaOptions::default() };
    let mut replicas = Vec::new();
    for group in groups.iter().filter(|g| g.spec.replicas.iter().any(|n| n == process.name)) {
        let replica = node.replica(&group.spec.name, group.clone(), &options).unwrap();
        replica.start().unwrap();
        replicas.push((group, replica));
    }
    loop {
        thread::sleep(WRITE_INTERVAL);
        for (group, replica) in &replicas {
            let Ok(permit) = replica.gate().enter() else { continue };
            let offset = group.append(permit.epoch());
            if permit.finish_at(offset, SECOND) == Verdict::Held {
                *lock(&group.acknowledged_at) = Some(Instant::now());
            }
        }
    }
}

/// Returns the time until every group has acknowledged another write, or `None` after a minute.
async fn time_to_write(groups: &[Arc<Group>]) -> Option<Duration> {
    let start = Instant::now();
    while start.elapsed() < 60 * SECOND {
        if groups.iter().all(|group| *lock(&group.acknowledged_at) > Some(start)) {
            return Some(start.elapsed());
        }
        sleep(SECOND / 50).await;
    }
    None
}

impl Deployment {
    fn start_server(self: &Arc<Self>, name: String, groups: &[Arc<Group>]) -> Arc<Machine> {
        let machine = Arc::new(Machine::new(name.leak(), &mut self.child_rng()));
        let (deployment, groups, own) = (self.clone(), groups.to_vec(), machine.clone());
        machine.new_process(self).spawn(move |process| {
            let node = own.open_node(&deployment, process, deployment.has_failsafe);
            serve(process, process.node.get_or_init(|| node), &groups);
        });
        machine
    }

    /// Starts the servers, and asks for `size` groups on them.
    async fn start_fleet(
        self: &Arc<Self>,
        size: usize,
        per_zone: usize,
    ) -> (Vec<Arc<Group>>, Vec<Arc<Machine>>) {
        *lock(&self.quiet_until) = Instant::now() + 3_600 * SECOND;
        let groups = Vec::from_iter((0..size).map(|n| Arc::new(Group::new(n, per_zone))));
        let names = (0..ZONES * per_zone).map(|n| node_name(n / per_zone, n % per_zone));
        let machines = Vec::from_iter(names.map(|name| self.start_server(name, &groups)));
        sleep(2 * SECOND).await;
        for batch in groups.chunks(100).map(<[_]>::to_vec) {
            self.operate(move |node| {
                batch
                    .iter()
                    .try_for_each(|group| node.groups().create(group.spec.clone()).map(drop))
            });
        }
        (groups, machines)
    }

    /// Returns the Raft operations and the network bytes of the next `SAMPLE`, per second.
    async fn traffic(&self) -> (u64, u64) {
        let leader = self.leader().unwrap();
        let operations = || leader.consensus.get().unwrap().proposal_count().unwrap();
        let (old_operations, old_bytes) = (operations(), self.network.delivered());
        sleep(SAMPLE).await;
        let seconds = SAMPLE.as_secs();
        (
            (operations() - old_operations) / seconds,
            (self.network.delivered() - old_bytes) / seconds,
        )
    }
}

/// Otherwise, each creation would cost every server that shares any group with these.
#[test]
fn new_group_does_not_make_its_servers_register_again() {
    run(0, async move |deployment| {
        *lock(&deployment.quiet_until) = Instant::now() + 3_600 * SECOND;
        let groups = [Arc::new(Group::new(0, NODES_PER_ZONE))];
        let spec = groups[0].spec.clone();
        let names = spec.replicas.clone();
        let machines =
            Vec::from_iter(names.iter().map(|n| deployment.start_server(n.clone(), &groups)));
        let registrations = || {
            let specs = |table: &ReplicationTable| {
                Vec::from_iter(names.iter().map(|name| table.nodes[name].spec.clone()))
            };
            deployment.read_ledger(|ledger| ledger.with_table(specs)).unwrap()
        };
        sleep(2 * SECOND).await;
        let before = registrations();

        deployment.operate(move |node| node.groups().create(spec).map(drop));
        assert!(time_to_write(&groups).await.is_some());
        assert_eq!(registrations(), before);
        machines.iter().for_each(|machine| machine.kill(deployment, CrashDisk::kill_process));
    });
}

#[test]
#[ignore = "slow"]
fn fleet_survives_the_loss_of_a_zone() {
    let size = std::env::var("TENURE_GROUPS").map_or(60, |size| size.parse().unwrap());
    run(0, async move |deployment| {
        let (groups, machines) = deployment.start_fleet(size, NODES_PER_ZONE).await;
        let startup = time_to_write(&groups).await;
        sleep(3 * SECOND).await;
        let (operations, bytes) = deployment.traffic().await;

        let kill = |machine: &Arc<Machine>| machine.kill(deployment, CrashDisk::kill_process);
        machines[..NODES_PER_ZONE].iter().for_each(kill);
        let (recovery, (peak_operations, peak_bytes)) =
            tokio::join!(time_to_write(&groups), deployment.traffic());
        machines.iter().for_each(kill);

        println!("{size} groups: {operations} operations/s, {bytes} B/s");
        println!("zone lost: {peak_operations} operations/s, {peak_bytes} B/s, for {recovery:?}");
        assert!(startup.is_some(), "some groups never wrote");
        assert!(recovery.is_some_and(|recovery| recovery <= RECOVERY_MAX));
        assert!(operations <= 5 * size as u64);
        // Routine reports are batched per node, but each group needs its own election or exclusion.
        let extra = peak_operations.saturating_sub(operations) * SAMPLE.as_secs();
        assert!(extra <= 5 * size as u64, "retries multiply the load");
    });
}

#[test]
fn server_registers_as_soon_as_its_session_is_open() {
    run(0, async move |deployment| {
        deployment.processes().for_each(|process| process.set_sync_time(SECOND / 50));
        let groups = [Arc::new(Group::new(0, NODES_PER_ZONE))];
        let name = &groups[0].spec.replicas[0];
        let machine = deployment.start_server(name.clone(), &groups);
        sleep(SECOND / 2).await;
        let is_listed = |table: &ReplicationTable| table.nodes.contains_key(name);
        let is_registered = deployment.read_ledger(|ledger| ledger.with_table(is_listed));
        machine.kill(deployment, CrashDisk::kill_process);
        assert_eq!(is_registered, Some(true));
    });
}

/// Opens `count` gates, each of which campaigns for a lease of its own.
fn hold_gates(process: &Process, count: usize) -> Vec<Gate> {
    let hold = |number| {
        let name = format!("gate{number}");
        let gate = process.node.get().unwrap().gate(&name, &Config::new()).unwrap();
        gate.hold(name.as_bytes(), 10 * SECOND).unwrap();
        gate
    };
    (0..count).map(hold).collect()
}

#[test]
fn outage_does_not_multiply_the_campaigns() {
    const GATES: usize = 200;
    run(2, async move |deployment| {
        *lock(&deployment.quiet_until) = Instant::now() + 3_600 * SECOND;
        let leader = deployment.leader().unwrap();
        let operations = || leader.consensus.get().unwrap().proposal_count().unwrap();
        deployment.members.iter().for_each(|member| deployment.network.cut(OPERATOR, member));
        let gates = deployment.call(OPERATOR, |process| hold_gates(process, GATES)).await;
        sleep(4 * SECOND).await;
        let before = operations();
        deployment.heal(&deployment.names());
        sleep(3 * SECOND).await;
        assert!(gates.iter().all(|gate| gate.check().is_ok()));
        // Each gate announces its lease, requests it, and renews it if the grant was late.
        let count = operations() - before;
        assert!(count < 5 * GATES as u64, "{count} operations");
    });
}

#[test]
fn standbys_do_not_delay_a_campaign_for_a_free_lease() {
    run(2, async move |deployment| {
        let primaries = deployment.call(OPERATOR, |process| hold_gates(process, 40)).await;
        sleep(SECOND).await;
        let standbys = deployment.call(APPLICATION, |process| hold_gates(process, 41)).await;
        sleep(SECOND).await;
        let open = |gates: &[Gate]| gates.iter().filter(|gate| gate.check().is_ok()).count();
        assert_eq!((open(&primaries), open(&standbys)), (40, 1));
    });
}

/// Pauses the members of a fleet whose commits are slow. With `kills`, a server dies soon after.
fn recovery_from_a_pause(seed: u64, kills: bool) {
    let size = std::env::var("TENURE_GROUPS").map_or(1_000, |size| size.parse().unwrap());
    run(seed, async move |deployment| {
        let (groups, machines) = deployment.start_fleet(size, 4).await;
        assert!(time_to_write(&groups).await.is_some(), "some groups never wrote");
        // With syncs of 200 ms, an entry also waits for half of the sync in progress.
        deployment.processes().for_each(|process| process.set_sync_time(SECOND * 3 / 10));
        sleep(3 * SECOND).await;
        deployment.members.iter().for_each(|member| deployment.inject(faults::PAUSE, member));
        sleep(5 * SECOND).await;
        deployment.processes().for_each(|process| process.tasks.resume());
        if kills {
            sleep(3 * SECOND).await;
            machines[1].kill(deployment, CrashDisk::kill_process);
        }
        let recovery = time_to_write(&groups).await;
        machines.iter().for_each(|machine| machine.kill(deployment, CrashDisk::kill_process));
        println!("{size} groups write again after {recovery:?}");
        assert!(recovery.is_some_and(|recovery| recovery <= 10 * SECOND));
    });
}

#[test]
#[ignore = "slow"]
fn fleet_on_slow_disks_recovers_from_a_pause() {
    recovery_from_a_pause(2, false);
}

#[test]
#[ignore = "slow"]
fn fleet_with_failsafe_recovers_from_a_pause_and_a_kill() {
    recovery_from_a_pause(0, true);
}
