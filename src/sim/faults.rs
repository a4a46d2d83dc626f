//! Fault injection: applies a seeded random sequence of faults, then heals them all.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::clock::{ClockMode, HostClock};
use super::counts::Fault;
use super::host::{Host, LEASE_KEY, NodeProcess, REQUEST_TIMEOUT};
use super::net::Net;
use super::tasks;
use super::workload::{self, Client};
use super::world::{World, member_name};
use crate::base::{Clock, Key, Result, Rng, SeededRng, SessionId, Status};
use crate::ledger::{CommandSource, Op, Request};
use crate::net::AdminCommand;
use crate::node::LockOptions;
use crate::store::crash_disk;
use crate::store::disk::Disk;

/// Timeout for a process to start. Only a disk failure should exceed it.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// Polling interval for process and membership state.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Time allowed for the other members to learn of a new process, if that process is reachable.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for an administrative command, after which the operator retries.
const COMMAND_TIMEOUT: Duration = Duration::from_millis(400);
/// Time allowed for a member replacement to finish after the faults stop.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(20);

/// Phase of a member replacement, in which a member is removed and its machine rejoins with an
/// empty disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Replacement {
    /// The operator is retrying the removal command until it is acknowledged.
    Removing,
    /// The member has been removed. Its process may still be running.
    Removed,
    /// The machine has an empty disk, and its node is joining the cluster.
    Joining,
}

fn wall_ms(clock: &HostClock) -> i64 {
    (clock.realtime_ns() / 1_000_000) as i64
}

pub struct FaultInjector {
    pub world: Arc<World>,
    pub hosts: Vec<Host>,
    pub net: Net,
    pub rng: SeededRng,
    names: Vec<String>,
    /// A machine booted from a cloned disk. The cluster has rejected this clone, which must stay
    /// inactive.
    cloned_host: Option<Host>,
    /// The machine whose member is being replaced.
    replacement: Option<(usize, Replacement)>,
}

impl FaultInjector {
    pub fn new(world: Arc<World>, members: usize, net: Net, mut rng: SeededRng) -> FaultInjector {
        let names: Vec<String> = (0..members).map(member_name).collect();
        let hosts = names.iter().map(|name| Host::new(name, world.started_ms, &mut rng)).collect();
        FaultInjector { world, hosts, net, rng, names, cloned_host: None, replacement: None }
    }

    fn random_host(&mut self) -> usize {
        self.rng.below(self.hosts.len() as u64) as usize
    }

    fn random_process(&mut self) -> (usize, Arc<NodeProcess>) {
        loop {
            let i = self.random_host();
            if let Some(process) = self.hosts[i].process.clone() {
                return (i, process);
            }
        }
    }

    /// Starts a process and its workload on a machine that is not running a process.
    pub async fn boot(&mut self, i: usize) {
        let (world, host) = (self.world.clone(), &mut self.hosts[i]);
        world.trace.record(format_args!("boot {}", host.name));
        let booted = timeout(START_TIMEOUT, host.boot(&self.names, &self.net, &world)).await;
        match booted.unwrap_or_else(|_| Err(Status::Timeout.into())) {
            Ok(process) => {
                world.counts.record("started");
                world.running.lock().unwrap()[i] = Some(process.clone());
                for index in 0..2 {
                    let workload_task = workload::run_lock_holder(
                        world.clone(),
                        process.clone(),
                        index,
                        SeededRng::new(self.rng.next_u64()),
                    );
                    process.machine.spawn(workload_task);
                }
                for _ in 0..2 {
                    let workload_task = workload::run_gate_writer(
                        world.clone(),
                        process.clone(),
                        SeededRng::new(self.rng.next_u64()),
                    );
                    process.machine.spawn(workload_task);
                }
                let workload_task = tasks::run_operator(
                    world.clone(),
                    process.clone(),
                    SeededRng::new(self.rng.next_u64()),
                );
                process.machine.spawn(workload_task);
            }
            Err(error) => {
                world.trace.record(format_args!("{} failed to start: {error}", host.name));
                world.counts.record("start failed");
                // A removed member fails with the same errors as a corrupted one, so skip this
                // check for the member that is being replaced.
                if self.replacement.is_none_or(|(replaced_index, _)| replaced_index != i)
                    && matches!(
                        error.status(),
                        Status::DataCorrupt | Status::DataLost | Status::DataForeign
                    )
                {
                    // Detected corruption is safe: the member stays down. A member may report
                    // corruption only if the test injected some.
                    assert!(
                        world.counts.fault_count(Fault::StateCorruption)
                            + world.counts.fault_count(Fault::LogCorruption)
                            > 0,
                        "{} reports corruption, but none was injected: {error}",
                        host.name
                    );
                    host.corruption_error = Some(error);
                }
            }
        }
    }

    fn kill(&mut self, i: usize) -> bool {
        let was_running = self.hosts[i].process.is_some();
        self.world.check_logs();
        // Record this machine's wall clock before its process dies. Since the last check, the
        // process may have sent other nodes a later time than the checker has seen.
        self.world
            .schedule_checker
            .lock()
            .unwrap()
            .observe_wall_clock(wall_ms(&self.hosts[i].clock));
        self.world.running.lock().unwrap()[i] = None;
        self.hosts[i].kill(&self.net);
        was_running
    }

    /// Kills the process on a machine, if there is one. The process's disk writes survive.
    pub fn kill_process(&mut self, i: usize) {
        if self.kill(i) {
            self.hosts[i].disk = self.hosts[i].disk.kill_process();
            self.hosts[i].check_disk(&self.world);
            self.world.counts.record_fault(Fault::Kill);
        }
    }

    /// Heals the network and all machines, and restarts every machine that can start.
    pub async fn heal(&mut self) {
        self.net.heal();
        for i in 0..self.hosts.len() {
            self.hosts[i].clock.set_mode(ClockMode::Running);
            self.hosts[i].disk.set_capacity(u64::MAX);
            self.hosts[i].disk.clear_faults();
            let has_stopped =
                self.hosts[i].process.as_ref().is_some_and(|process| !process.is_alive());
            if let Some(process) = &self.hosts[i].process {
                process.machine.resume();
                process.consensus.set_sync_time(Duration::ZERO);
            }
            if has_stopped {
                self.kill(i);
                self.hosts[i].disk = self.hosts[i].disk.kill_process();
                self.hosts[i].check_disk(&self.world);
            }
            if self.replacement == Some((i, Replacement::Removed)) {
                self.advance_replacement(i).await;
            } else if self.hosts[i].process.is_none() && self.hosts[i].corruption_error.is_none() {
                self.boot(i).await;
            }
        }
    }

    /// Sets all wall clocks to the latest time that any machine has seen, plus up to 40 ms.
    /// A clock that had jumped ahead may already have started future ticks. Without this step, no
    /// new tick would be due until the clocks had caught up.
    fn synchronize_wall_clocks(&mut self) {
        let latest_ms = {
            let mut checker = self.world.schedule_checker.lock().unwrap();
            self.hosts.iter().for_each(|host| checker.observe_wall_clock(wall_ms(&host.clock)));
            checker.latest_ms()
        };
        for host in &self.hosts {
            host.clock
                .step_wall_clock(latest_ms - wall_ms(&host.clock) + self.rng.below(40) as i64);
        }
    }

    /// Heals all faults permanently, and finishes any member replacement.
    pub async fn stop_faults(&mut self) {
        self.hosts.iter().for_each(|host| host.clock.set_rate(1_000_000));
        self.synchronize_wall_clocks();
        self.heal().await;
        self.assert_clone_rejected();
        self.kill_clone();
        // Repeat for members whose failure has not been detected yet, and for those that could not
        // start because their disk was full.
        for _ in 0..20 {
            sleep(Duration::from_millis(100)).await;
            self.heal().await;
        }
        let healed_at = Instant::now();
        while let Some((i, step)) = self.replacement {
            let processes = self.world.processes();
            assert!(
                healed_at.elapsed() < REPLACEMENT_TIMEOUT,
                "{REPLACEMENT_TIMEOUT:?} after healing, {} is still {step:?}: {:#?}",
                self.names[i],
                processes.iter().map(|process| process.consensus.status()).collect::<Vec<_>>()
            );
            self.advance_replacement(i).await;
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Kills all processes.
    pub fn kill_all(&mut self) {
        self.kill_clone();
        for i in 0..self.hosts.len() {
            self.kill(i);
        }
    }

    /// Injects one random fault, or heals the current ones. Some faults must run for a while before
    /// the next fault is injected. Returns the time spent waiting for such a fault, which is
    /// usually zero.
    pub async fn inject_random_fault(&mut self) -> Duration {
        let (i, counts, bounded_drift) =
            (self.random_host(), self.world.counts.clone(), self.world.bounded_drift);
        let other =
            (i + 1 + self.rng.below(self.hosts.len() as u64 - 1) as usize) % self.hosts.len();
        let (host_name, other_name) = (self.names[i].clone(), self.names[other].clone());
        self.assert_clone_rejected();
        let kind = self.rng.below(37);
        self.world.trace.record(format_args!("fault {kind} {host_name} {other_name}"));
        match kind {
            0 | 1 => self.kill_process(i),
            2 | 3 => self.cut_power(i).await,
            4 => {
                for i in 0..self.hosts.len() {
                    self.cut_power(i).await;
                }
            }
            5 | 6 => self.pause(i, Fault::Pause).await,
            7 => self.pause(i, Fault::Suspend).await,
            8 if !bounded_drift => self.pause(i, Fault::Freeze).await,
            8 | 9 => {
                let error = if bounded_drift { 5_000 } else { 500_000 };
                self.hosts[i].clock.set_rate(1_000_000 - error + self.rng.below(2 * error + 1));
                counts.record_fault(Fault::ClockRate);
            }
            10 => {
                // Usually step by at most 2 s. Large steps are rare, because schedules follow the
                // latest clock: if one clock jumps an hour ahead, no tick is due on the other
                // machines for an hour.
                let max_step_ms = if self.rng.below(4) == 0 { 3_600_000 } else { 2_000 };
                let clock = &self.hosts[i].clock;
                let mut checker = self.world.schedule_checker.lock().unwrap();
                checker.observe_wall_clock(wall_ms(clock));
                clock.step_wall_clock(self.rng.below(2 * max_step_ms) as i64 - max_step_ms as i64);
                checker.observe_wall_clock(wall_ms(clock));
                counts.record_fault(Fault::WallClockStep);
            }
            11 | 12 => {
                let side: Vec<bool> = self.names.iter().map(|_| self.rng.below(2) == 0).collect();
                for (a, one) in self.names.iter().zip(&side) {
                    for (b, _) in self.names.iter().zip(&side).filter(|(_, other)| *other != one) {
                        self.net.update_link(a, b, |link| link.is_cut = true);
                    }
                }
                if side.iter().any(|s| *s != side[0]) {
                    counts.record_fault(Fault::Partition);
                }
            }
            13 | 14 => {
                self.net.update_link(&host_name, &other_name, |link| link.is_cut = true);
                counts.record_fault(Fault::OneWayPartition);
            }
            15 => {
                self.net.update_link(&host_name, &other_name, |link| link.delay = (20_000, 120_000))
            }
            16 => self.net.update_link(&host_name, &other_name, |link| link.loss_rate = 150),
            17 => self.net.update_link(&host_name, &other_name, |link| {
                (link.duplicate_rate, link.reorder_rate) = (200, 200)
            }),
            18 => {
                let errno = if self.rng.below(2) == 0 { libc::EIO } else { libc::ENOSPC };
                self.hosts[i]
                    .disk
                    .schedule_fault(self.rng.below(20), crash_disk::DiskFault::Errno(errno));
                counts.record_fault(if errno == libc::EIO { Fault::Eio } else { Fault::Enospc });
            }
            19 => {
                let disk = &self.hosts[i].disk;
                disk.set_capacity(disk.used() + self.rng.below(64 << 10));
                counts.record_fault(Fault::Enospc);
            }
            20 => self.corrupt_disk(i).await,
            21 => self.boot_clone(i).await,
            22 if self.rng.below(2) == 0 => return self.delay_then_block_responses(i, other).await,
            23 | 24 => {
                let to = (self.rng.below(2) == 0).then_some(other_name);
                if self.send_command(i, AdminCommand::TransferLeader(to)).await.is_ok() {
                    counts.record_fault(Fault::LeaderTransfer);
                }
            }
            25 | 26 if self.replacement.is_some() || self.has_no_corruption() => {
                self.advance_replacement(i).await
            }
            27 => {
                if let Some(process) = &self.hosts[i].process {
                    process
                        .consensus
                        .set_sync_time(Duration::from_millis(50 + self.rng.below(300)));
                    counts.record_fault(Fault::SlowDisk);
                }
            }
            28 => {
                let one_way = (100_000, 150_000);
                for other in self.names.iter().filter(|name| **name != host_name) {
                    for (from, to) in [(&host_name, other), (other, &host_name)] {
                        self.net.update_link(from, to, |link| {
                            (link.delay, link.response_delay) = (one_way, one_way)
                        });
                    }
                }
                counts.record_fault(Fault::HighLatency);
            }
            29 => {
                self.cut_link(&host_name, &other_name);
                counts.record_fault(Fault::PartialPartition);
            }
            30 | 31 => self.revoke_lease(),
            _ => self.heal().await,
        }
        Duration::ZERO
    }

    fn cut_link(&self, one: &str, other: &str) {
        assert!(self.names.iter().any(|name| name == one), "{one} is not the name of a machine");
        for (from, to) in [(one, other), (other, one)] {
            self.net.update_link(from, to, |link| link.is_cut = true);
        }
    }

    /// Releases a lock on a machine that is cut off until the release has returned. The host does
    /// not repeat the release, so only the node's own retry can free the lock.
    pub async fn release_during_partition(&mut self, name: &str) {
        let (i, process) = self.random_process();
        let (session, key) = (process.node.session(), name.as_bytes());
        let (sender, response) = oneshot::channel();
        let done = Box::new(move |result| drop(sender.send(result)));
        session.submit_attempt(key, &LockOptions::default(), Some(Duration::ZERO), done).unwrap();
        let token = response.await.unwrap().unwrap();
        self.names.iter().for_each(|other| self.cut_link(&self.names[i], other));
        let (sender, response) = oneshot::channel();
        session.submit_release(key, token, Box::new(move |r| drop(sender.send(r)))).unwrap();
        _ = response.await.unwrap();
        self.net.heal();
    }

    /// Attempts an acquisition on a machine that can send, but receives nothing until the attempt
    /// has failed. The host has no grant to release, so only the node's own cancellation can free
    /// the lock.
    pub async fn acquire_without_response(&mut self, name: &str) {
        let (i, process) = self.random_process();
        for other in &self.names {
            self.net.update_link(other, &self.names[i], |link| link.is_cut = true);
        }
        let (session, key) = (process.node.session(), name.as_bytes());
        let (sender, response) = oneshot::channel();
        let done = Box::new(move |result| drop(sender.send(result)));
        session.submit_attempt(key, &LockOptions::default(), Some(Duration::ZERO), done).unwrap();
        response.await.unwrap().unwrap_err();
        self.net.heal();
    }

    /// Revokes the gate's lease through a member other than the holder. In half of the cases the
    /// holder is partitioned first, so it does not learn of the revocation.
    fn revoke_lease(&mut self) {
        let is_primary =
            |host: &Host| host.process.as_ref().is_some_and(|process| process.gate.check().is_ok());
        let Some(primary) = self.hosts.iter().position(is_primary) else { return };
        let Some(process) = self.hosts[(primary + 1) % self.hosts.len()].process.clone() else {
            return;
        };
        if self.rng.below(2) == 0 {
            self.names.iter().for_each(|other| self.cut_link(&self.names[primary], other));
        }
        let key = Key::new(LEASE_KEY.as_bytes()).unwrap();
        let op = match self.rng.below(2) {
            0 => Op::ForceRelease { key, token: None, delay_ms: Some(0) },
            _ => Op::Revoke { key, token: None, reason: String::new(), force_after_ms: Some(100) },
        };
        let request = Request { session: SessionId(0), seq: 0, op };
        process.consensus.submit_early(
            "operator".into(),
            None,
            request,
            REQUEST_TIMEOUT,
            Box::new(drop),
        );
        self.world.counts.record_fault(Fault::Revocation);
    }

    /// Returns whether no disk has been corrupted.
    fn has_no_corruption(&self) -> bool {
        self.corruption_count() == 0
            && self.hosts.iter().all(|host| host.corruption_error.is_none())
    }

    /// Sends an administrative command to the member on machine `i`, with a timeout.
    async fn send_command(&self, i: usize, command: AdminCommand) -> Result<()> {
        let Some(process) = self.hosts[i].process.clone() else {
            return Err(Status::Closed.into());
        };
        let consensus = process.consensus.clone();
        let response = process
            .machine
            .run(async move { consensus.admin(command, CommandSource::local("operator")).await });
        timeout(COMMAND_TIMEOUT, response).await.unwrap_or_else(|_| Err(Status::Timeout.into()))
    }

    /// Advances the replacement in progress by one step, or starts replacing the member on machine
    /// `i`.
    async fn advance_replacement(&mut self, i: usize) {
        let (i, step) = self.replacement.unwrap_or((i, Replacement::Removing));
        self.world.trace.record(format_args!("{} is {step:?}", self.names[i]));
        self.replacement = Some((i, step));
        match step {
            Replacement::Removing => {
                let operator_host = (i + 1 + self.rng.below(self.hosts.len() as u64 - 1) as usize)
                    % self.hosts.len();
                let command =
                    AdminCommand::RemoveMember { name: self.names[i].clone(), force: false };
                let result = self.send_command(operator_host, command).await;
                // "No such member" means that an earlier attempt succeeded without a response.
                if result.map_or_else(|e| e.status() == Status::NotFound, |()| true) {
                    self.world.counts.record_fault(Fault::MemberRemoval);
                    self.replacement = Some((i, Replacement::Removed));
                }
            }
            Replacement::Removed => {
                self.kill_process(i);
                self.hosts[i].replace_disk();
                self.world.raft.lock().unwrap().add_member(&self.hosts[i].member_name());
                self.replacement = Some((i, Replacement::Joining));
                self.boot(i).await;
            }
            Replacement::Joining => {
                let observed =
                    self.hosts[i].process.as_ref().and_then(|process| process.consensus.observe());
                if observed.is_some_and(|observed| observed.is_stable_voter) {
                    self.world.counts.record_fault(Fault::MemberJoin);
                    self.replacement = None;
                }
            }
        }
    }

    /// Delays the responses to a member's renewals by a large part of the TTL, then blocks the
    /// responses for longer than the TTL. A holder that measured its lease from the response, and
    /// not from the request, would keep using an expired lease.
    async fn delay_then_block_responses(&mut self, i: usize, other: usize) -> Duration {
        let start = Instant::now();
        let is_leader = |index: &usize| {
            self.hosts[*index]
                .process
                .as_ref()
                .is_some_and(|process| process.consensus.status().is_ok_and(|s| s.is_leader))
        };
        let leader =
            (0..self.hosts.len()).filter(|index| *index != i).find(is_leader).unwrap_or(other);
        let (name, leader) = (self.names[i].clone(), self.names[leader].clone());
        self.net.update_link(&leader, &name, |link| link.response_delay = (400_000, 700_000));
        sleep(Duration::from_millis(900 + self.rng.below(600))).await;
        self.cut_link(&leader, &name);
        self.world.counts.record_fault(Fault::Partition);
        sleep(Duration::from_millis(2_300)).await;
        start.elapsed()
    }

    /// Cuts a machine's power, either immediately or during one of its next writes.
    async fn cut_power(&mut self, i: usize) {
        if self.hosts[i].process.is_none() {
            return;
        }
        if self.rng.below(2) == 0 {
            let hits = self.hosts[i].disk.faults_fired();
            self.hosts[i].disk.schedule_fault(self.rng.below(6), crash_disk::DiskFault::PowerCut);
            for _ in 0..200 {
                if self.hosts[i].disk.faults_fired() > hits {
                    break;
                }
                sleep(Duration::from_micros(500)).await;
            }
        }
        self.kill(i);
        self.hosts[i].disk = self.hosts[i].disk.power_cycle();
        self.hosts[i].check_disk(&self.world);
        self.world.counts.record_fault(Fault::PowerCut);
    }

    /// Pauses a process, or suspends or freezes its machine, for a random time.
    async fn pause(&mut self, i: usize, fault: Fault) {
        let Some(process) = self.hosts[i].process.clone() else { return };
        let clock = self.hosts[i].clock.clone();
        process.machine.pause();
        clock.set_mode(match fault {
            Fault::Suspend => ClockMode::Suspended,
            Fault::Freeze => ClockMode::Frozen,
            _ => ClockMode::Running,
        });
        let exponent = self.rng.below(9);
        let duration = Duration::from_millis(20 + self.rng.below(16 << exponent));
        self.world.counts.record_fault(fault);
        // Resume in the background, so that other faults can overlap with this one.
        drop(tokio::spawn(async move {
            sleep(duration).await;
            clock.set_mode(ClockMode::Running);
            process.machine.resume();
        }));
    }

    /// Boots a second machine from a clone of machine `i`'s disk, taken while `i` is down. Machine
    /// `i` then restarts. The clone starts only after all other members know `i`'s new process,
    /// because until then they cannot tell that the clone is stale.
    async fn boot_clone(&mut self, i: usize) {
        let busy = self.cloned_host.is_some() || self.replacement.is_some();
        if busy || self.hosts[i].corruption_error.is_some() || !self.kill(i) {
            return;
        }
        let disk = self.hosts[i].disk.kill_process();
        let copy = disk.copy();
        self.hosts[i].disk = disk;
        self.hosts[i].check_disk(&self.world);
        self.net.heal();
        self.boot(i).await;
        let Some(process) = self.hosts[i].process.clone() else { return };
        let index = |process: &Arc<NodeProcess>| {
            process.consensus.read_local(|ledger| ledger.applied().index).unwrap_or(0)
        };
        let propagated = async {
            while process.node.session().id().0 == 0 {
                sleep(POLL_INTERVAL).await;
            }
            let min_index = index(&process);
            while self
                .world
                .processes()
                .iter()
                .any(|process| process.is_alive() && index(process) < min_index)
            {
                sleep(POLL_INTERVAL).await;
            }
        };
        if timeout(PROPAGATION_TIMEOUT, propagated).await.is_err() {
            return;
        }
        let mut cloned = self.hosts[i].clone_with_disk(copy, self.world.wall_ms());
        let booted = timeout(START_TIMEOUT, cloned.boot(&self.names, &self.net, &self.world)).await;
        if let Ok(Ok(process)) = booted
            && timeout(PROPAGATION_TIMEOUT, async {
                while process.is_alive() {
                    sleep(POLL_INTERVAL).await
                }
            })
            .await
            .is_ok()
        {
            let reason = process.stop_error.lock().unwrap().clone();
            self.world.trace.record(format_args!("clone {} stopped: {reason:?}", process.name));
            self.world.counts.record_fault(Fault::DiskClone);
            self.cloned_host = Some(cloned);
        } else {
            // The clone failed to start, or was not rejected in time. For example, the member that
            // would have rejected it was paused.
            cloned.kill(&self.net);
            self.world.counts.record("clone not detected");
        }
        self.assert_clone_rejected();
    }

    /// Checks that the cluster has not accepted the clone as a member.
    fn assert_clone_rejected(&self) {
        let Some(process) = self.cloned_host.as_ref().and_then(|cloned| cloned.process.as_ref())
        else {
            return;
        };
        assert!(
            !process.is_alive() && process.node.session().id().0 == 0,
            "the cluster has opened a session for clone {}",
            process.name
        );
    }

    fn kill_clone(&mut self) {
        if let Some(mut cloned) = self.cloned_host.take() {
            cloned.kill(&self.net);
        }
    }

    fn corruption_count(&self) -> u64 {
        self.world.counts.fault_count(Fault::StateCorruption)
            + self.world.counts.fault_count(Fault::LogCorruption)
    }

    /// Stops a machine and flips a bit on its disk. At most one machine per run is corrupted, so
    /// the others retain all committed data.
    async fn corrupt_disk(&mut self, i: usize) {
        let has_corrupt_host = self.hosts.iter().any(|h| h.corruption_error.is_some());
        if has_corrupt_host || self.corruption_count() > 0 || self.replacement.is_some() {
            return;
        }
        // After a power cut, corruption at the log's tail is indistinguishable from a torn write.
        // The log is therefore corrupted only after a process kill.
        let corrupts_log = self.kill(i) && self.rng.below(2) == 0;
        let disk = &mut self.hosts[i].disk;
        *disk = if corrupts_log { disk.kill_process() } else { disk.power_cycle() };
        self.hosts[i].check_disk(&self.world);
        let disk = &self.hosts[i].disk;
        let mut files = disk.list().unwrap();
        files.retain(
            |name| if corrupts_log { name.starts_with("wal-") } else { name == "state.redb" },
        );
        // Pick one of the last two log segments, and only the used part of the file.
        let Some(name) =
            files.iter().rev().nth(self.rng.below(files.len().clamp(1, 2) as u64) as usize)
        else {
            return;
        };
        let used = disk
            .content(name)
            .iter()
            .rposition(|byte| *byte != 0)
            .map_or(0, |last| last as u64 + 1);
        if used > 0 {
            // Bias towards live data: the tail of a log, or the start of the state store.
            let within = 1 + self.rng.below(used * 8);
            let bit = self.rng.below(within);
            let bit = if corrupts_log { used * 8 - 1 - bit } else { bit };
            disk.flip_bit(name, bit);
            self.world.raft.lock().unwrap().on_corruption(&self.hosts[i].member_name());
            self.world.counts.record_fault(if corrupts_log {
                Fault::LogCorruption
            } else {
                Fault::StateCorruption
            });
            self.world
                .trace
                .record(format_args!("flipped bit {bit} of {name} on {}", self.hosts[i].name));
        }
    }

    /// Creates clients of the cluster.
    pub fn clients(&mut self, count: u64) -> Vec<Client> {
        (1..=count).map(|index| Client::new(&self.world, index, &mut self.rng)).collect()
    }
}
