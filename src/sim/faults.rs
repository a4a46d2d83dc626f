//! Fault injection: applies a seeded random sequence of faults, then heals them all.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::clock::{HostClock, Stand};
use super::counts::Fault;
use super::host::{Host, OFFICE, TIMEOUT, Up};
use super::load::{self, Client};
use super::net::Net;
use super::tasks;
use super::world::{World, name_of};
use crate::base::{Clock, Key, Result, Rng, SeededRng, SessionId, Status};
use crate::ledger::{Op, Request};
use crate::net::AdminCommand;
use crate::store::crash_disk;
use crate::store::disk::Disk;

/// Timeout for a process to start. Only a disk failure should exceed it.
const START: Duration = Duration::from_secs(20);

/// Polling interval for process and membership state.
const LOOK: Duration = Duration::from_millis(10);
/// Time allowed for the other members to learn of a new process, if they can reach it.
const KNOWN: Duration = Duration::from_secs(2);
/// Timeout for an administrative command, after which the operator retries.
const ORDERED: Duration = Duration::from_millis(400);
/// Time allowed for a member replacement to finish after the faults stop.
const REPLACED: Duration = Duration::from_secs(20);

/// Phase of replacing a member with one that has an empty disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Replacement {
    /// The operator is retrying the removal command until it is acknowledged.
    Leaving,
    /// The member has been removed. Its process may still be running.
    Gone,
    /// The machine has an empty disk, and its node is joining the cluster.
    Joining,
}

fn wall_ms(clock: &HostClock) -> i64 {
    (clock.realtime_ns() / 1_000_000) as i64
}

pub struct Site {
    pub world: Arc<World>,
    pub hosts: Vec<Host>,
    pub net: Net,
    pub rng: SeededRng,
    names: Vec<String>,
    /// A machine booted from a cloned disk. The cluster has rejected it, and it must stay inactive.
    twin: Option<Host>,
    /// The machine whose member is being replaced.
    replaced: Option<(usize, Replacement)>,
}

impl Site {
    pub fn new(world: Arc<World>, members: usize, net: Net, mut rng: SeededRng) -> Site {
        let names: Vec<String> = (0..members).map(name_of).collect();
        let hosts = names.iter().map(|name| Host::new(name, world.began_ms, &mut rng)).collect();
        Site { world, hosts, net, rng, names, twin: None, replaced: None }
    }

    fn pick(&mut self) -> usize {
        self.rng.below(self.hosts.len() as u64) as usize
    }

    /// Starts a process and its workload on a machine that has none.
    pub async fn boot(&mut self, i: usize) {
        let (world, host) = (self.world.clone(), &mut self.hosts[i]);
        world.trace.note(format_args!("boot {}", host.name));
        let booted = timeout(START, host.boot(&self.names, &self.net, &world)).await;
        match booted.unwrap_or_else(|_| Err(Status::Timeout.into())) {
            Ok(up) => {
                world.counts.done("started");
                world.up.lock().unwrap()[i] = Some(up.clone());
                for number in 0..2 {
                    let load = load::holder(
                        world.clone(),
                        up.clone(),
                        number,
                        SeededRng::new(self.rng.next_u64()),
                    );
                    drop(tokio::spawn(up.machine.run(load)));
                }
                for _ in 0..2 {
                    let load = load::writer(
                        world.clone(),
                        up.clone(),
                        SeededRng::new(self.rng.next_u64()),
                    );
                    drop(tokio::spawn(up.machine.run(load)));
                }
                let load =
                    tasks::asker(world.clone(), up.clone(), SeededRng::new(self.rng.next_u64()));
                drop(tokio::spawn(up.machine.run(load)));
            }
            Err(error) => {
                world.trace.note(format_args!("{} failed to start: {error}", host.name));
                world.counts.done("start failed");
                // A removed member fails with the same errors, so exclude it.
                if self.replaced.is_none_or(|(replaced, _)| replaced != i)
                    && matches!(
                        error.status(),
                        Status::DataCorrupt | Status::DataLost | Status::DataForeign
                    )
                {
                    // Detected corruption is safe: the member stays down. It must not be reported
                    // unless corruption was injected.
                    assert!(
                        world.counts.of(Fault::Flip) + world.counts.of(Fault::FlipOfLog) > 0,
                        "I-16: {} reports corruption, but none was injected: {error}",
                        host.name
                    );
                    host.lost = Some(error);
                }
            }
        }
    }

    fn kill(&mut self, i: usize) -> bool {
        let had = self.hosts[i].up.is_some();
        self.world.look_at_logs();
        // The machine may have sent other nodes a later wall-clock time since the last check.
        self.world.ticks.lock().unwrap().hears(wall_ms(&self.hosts[i].clock));
        self.world.up.lock().unwrap()[i] = None;
        self.hosts[i].kill(&self.net);
        had
    }

    /// Kills the process on a machine, if there is one. Its writes survive.
    pub fn kill_process(&mut self, i: usize) {
        if self.kill(i) {
            self.hosts[i].disk = self.hosts[i].disk.kill_process();
            self.hosts[i].read_disk(&self.world);
            self.world.counts.add(Fault::Kill);
        }
    }

    /// Heals the network and all machines, and restarts every machine that can start.
    pub async fn mend(&mut self) {
        self.net.heal();
        for i in 0..self.hosts.len() {
            self.hosts[i].clock.set_stand(Stand::Runs);
            self.hosts[i].disk.set_capacity(u64::MAX);
            self.hosts[i].disk.forget_plans();
            let ended = self.hosts[i].up.as_ref().is_some_and(|up| !up.lives());
            if let Some(up) = &self.hosts[i].up {
                up.machine.go_on();
                up.access.set_sync_time(Duration::ZERO);
            }
            if ended {
                self.kill(i);
                self.hosts[i].disk = self.hosts[i].disk.kill_process();
                self.hosts[i].read_disk(&self.world);
            }
            if self.replaced == Some((i, Replacement::Gone)) {
                self.replace(i).await;
            } else if self.hosts[i].up.is_none() && self.hosts[i].lost.is_none() {
                self.boot(i).await;
            }
        }
    }

    /// Sets all wall clocks to the latest time that any machine has seen, plus up to 40 ms.
    /// Otherwise no schedule tick would be due until the clocks reached that time again.
    fn set_walls(&mut self) {
        let latest_ms = {
            let mut ticks = self.world.ticks.lock().unwrap();
            self.hosts.iter().for_each(|host| ticks.hears(wall_ms(&host.clock)));
            ticks.latest_ms()
        };
        for host in &self.hosts {
            host.clock.set_wall(latest_ms - wall_ms(&host.clock) + self.rng.below(40) as i64);
        }
    }

    /// Heals all faults permanently, and finishes any member replacement.
    pub async fn calm_down(&mut self) {
        self.hosts.iter().for_each(|host| host.clock.set_rate(1_000_000));
        self.set_walls();
        self.mend().await;
        self.twin_is_nobody();
        self.kill_twin();
        // Repeat for members whose failure has not been detected yet, and for those that could not
        // start because their disk was full.
        for _ in 0..20 {
            sleep(Duration::from_millis(100)).await;
            self.mend().await;
        }
        let healed = Instant::now();
        while let Some((i, step)) = self.replaced {
            let processes = self.world.processes();
            assert!(
                healed.elapsed() < REPLACED,
                "I-33: {REPLACED:?} after healing, {} is still {step:?}: {:#?}",
                self.names[i],
                processes.iter().map(|up| up.access.status()).collect::<Vec<_>>()
            );
            self.replace(i).await;
            sleep(LOOK).await;
        }
    }

    /// Kills all processes.
    pub fn close(&mut self) {
        self.kill_twin();
        for i in 0..self.hosts.len() {
            self.kill(i);
        }
    }

    /// Injects one random fault, or heals the current ones. Returns how long the fault needed to
    /// run without other faults being injected, which is usually zero.
    pub async fn trouble(&mut self) -> Duration {
        let (i, counts, calm) = (self.pick(), self.world.counts.clone(), self.world.calm);
        let other =
            (i + 1 + self.rng.below(self.hosts.len() as u64 - 1) as usize) % self.hosts.len();
        let (me, you) = (self.names[i].clone(), self.names[other].clone());
        self.twin_is_nobody();
        let kind = self.rng.below(37);
        self.world.trace.note(format_args!("fault {kind} {me} {you}"));
        match kind {
            0 | 1 => self.kill_process(i),
            2 | 3 => self.cut_power(i).await,
            4 => {
                for i in 0..self.hosts.len() {
                    self.cut_power(i).await;
                }
            }
            5 | 6 => self.stand(i, Fault::Pause).await,
            7 => self.stand(i, Fault::Suspend).await,
            8 if !calm => self.stand(i, Fault::Freeze).await,
            8 | 9 => {
                let error = if calm { 5_000 } else { 500_000 };
                self.hosts[i].clock.set_rate(1_000_000 - error + self.rng.below(2 * error + 1));
                counts.add(Fault::Rate);
            }
            10 => {
                // Usually step by at most 2 s. If one clock jumps an hour ahead, the other machines
                // have no schedule ticks for that hour.
                let by_ms = if self.rng.below(4) == 0 { 3_600_000 } else { 2_000 };
                let clock = &self.hosts[i].clock;
                let mut ticks = self.world.ticks.lock().unwrap();
                ticks.hears(wall_ms(clock));
                clock.set_wall(self.rng.below(2 * by_ms) as i64 - by_ms as i64);
                ticks.hears(wall_ms(clock));
                counts.add(Fault::Wall);
            }
            11 | 12 => {
                let side: Vec<bool> = self.names.iter().map(|_| self.rng.below(2) == 0).collect();
                for (a, one) in self.names.iter().zip(&side) {
                    for (b, _) in self.names.iter().zip(&side).filter(|(_, other)| *other != one) {
                        self.net.set(a, b, |way| way.cut = true);
                    }
                }
                if side.iter().any(|s| *s != side[0]) {
                    counts.add(Fault::Partition);
                }
            }
            13 | 14 => {
                self.net.set(&me, &you, |way| way.cut = true);
                counts.add(Fault::OneWay);
            }
            15 => self.net.set(&me, &you, |way| way.delay = (20_000, 120_000)),
            16 => self.net.set(&me, &you, |way| way.lost = 150),
            17 => self.net.set(&me, &you, |way| (way.doubled, way.overtaken) = (200, 200)),
            18 => {
                let errno = if self.rng.below(2) == 0 { libc::EIO } else { libc::ENOSPC };
                self.hosts[i].disk.plan(self.rng.below(20), crash_disk::DiskFault::Errno(errno));
                counts.add(if errno == libc::EIO { Fault::Eio } else { Fault::Enospc });
            }
            19 => {
                let disk = &self.hosts[i].disk;
                disk.set_capacity(disk.used() + self.rng.below(64 << 10));
                counts.add(Fault::Enospc);
            }
            20 => self.flip(i).await,
            21 => self.twin(i).await,
            22 if self.rng.below(2) == 0 => return self.answers_late_and_no_more(i, other).await,
            23 | 24 => {
                let to = (self.rng.below(2) == 0).then_some(you);
                if self.order(i, AdminCommand::TransferLeader(to)).await.is_ok() {
                    counts.add(Fault::HandOver);
                }
            }
            25 | 26 if self.replaced.is_some() || self.is_whole() => self.replace(i).await,
            27 => {
                if let Some(up) = &self.hosts[i].up {
                    up.access.set_sync_time(Duration::from_millis(50 + self.rng.below(300)));
                    counts.add(Fault::SlowDisk);
                }
            }
            28 => {
                let one_way = (100_000, 150_000);
                for other in self.names.iter().filter(|name| **name != me) {
                    for (from, to) in [(&me, other), (other, &me)] {
                        self.net.set(from, to, |way| (way.delay, way.answers) = (one_way, one_way));
                    }
                }
                counts.add(Fault::Distance);
            }
            29 => {
                self.cut_link(&me, &you);
                counts.add(Fault::PartialPartition);
            }
            30 | 31 => self.revoke_lease(),
            _ => self.mend().await,
        }
        Duration::ZERO
    }

    fn cut_link(&self, one: &str, other: &str) {
        for (from, to) in [(one, other), (other, one)] {
            self.net.set(from, to, |way| way.cut = true);
        }
    }

    /// Revokes the gate's lease through another member. In half of the cases the holder is
    /// partitioned first, so it does not learn of the revocation.
    fn revoke_lease(&mut self) {
        let is_primary = |host: &Host| host.up.as_ref().is_some_and(|up| up.gate.check().is_ok());
        let Some(primary) = self.hosts.iter().position(is_primary) else { return };
        let Some(up) = self.hosts[(primary + 1) % self.hosts.len()].up.clone() else { return };
        if self.rng.below(2) == 0 {
            self.names.iter().for_each(|other| self.cut_link(&self.names[primary], other));
        }
        let key = Key::new(OFFICE.as_bytes()).unwrap();
        let op = match self.rng.below(2) {
            0 => Op::ForceRelease { key, token: None, delay_ms: Some(0) },
            _ => Op::Revoke { key, token: None, why: String::new(), force_after_ms: Some(100) },
        };
        let request = Request { session: SessionId(0), seq: 0, op };
        up.access.submit_early(request, TIMEOUT, Box::new(drop));
        self.world.counts.add(Fault::Revocation);
    }

    /// Returns whether no disk has been corrupted.
    fn is_whole(&self) -> bool {
        self.flips() == 0 && self.hosts.iter().all(|host| host.lost.is_none())
    }

    /// Sends an administrative command to the member on machine `i`, with a timeout.
    async fn order(&self, i: usize, command: AdminCommand) -> Result<()> {
        let Some(up) = self.hosts[i].up.clone() else { return Err(Status::Closed.into()) };
        let access = up.access.clone();
        let ordered = up.machine.run(async move { access.admin(command).await });
        timeout(ORDERED, ordered).await.unwrap_or_else(|_| Err(Status::Timeout.into()))
    }

    /// Advances the replacement in progress by one step, or starts replacing the member on machine
    /// `i`.
    async fn replace(&mut self, i: usize) {
        let (i, step) = self.replaced.unwrap_or((i, Replacement::Leaving));
        self.world.trace.note(format_args!("{} is {step:?}", self.names[i]));
        self.replaced = Some((i, step));
        match step {
            Replacement::Leaving => {
                let by = (i + 1 + self.rng.below(self.hosts.len() as u64 - 1) as usize)
                    % self.hosts.len();
                let done = self.order(by, AdminCommand::RemoveMember(self.names[i].clone())).await;
                // "No such member" means that an earlier attempt succeeded without a response.
                if done.map_or_else(|e| e.status() == Status::InvalidArgument, |()| true) {
                    self.world.counts.add(Fault::Removal);
                    self.replaced = Some((i, Replacement::Gone));
                }
            }
            Replacement::Gone => {
                self.kill_process(i);
                self.hosts[i].renew();
                self.world.raft.lock().unwrap().adds(&self.hosts[i].member());
                self.replaced = Some((i, Replacement::Joining));
                self.boot(i).await;
            }
            Replacement::Joining => {
                let sight = self.hosts[i].up.as_ref().and_then(|up| up.access.sight());
                if sight.is_some_and(|sight| sight.seated) {
                    self.world.counts.add(Fault::Joining);
                    self.replaced = None;
                }
            }
        }
    }

    /// Delays the responses to a member's renewals by a large part of the TTL, then blocks them for
    /// longer than the TTL. A holder that measured its lease from the response, and not from the
    /// request, would keep using an expired lease (F03).
    async fn answers_late_and_no_more(&mut self, i: usize, other: usize) -> Duration {
        let began = Instant::now();
        let leads = |at: &usize| {
            self.hosts[*at].up.as_ref().is_some_and(|up| up.access.status().is_ok_and(|s| s.leads))
        };
        let by = (0..self.hosts.len()).filter(|at| *at != i).find(leads).unwrap_or(other);
        let (me, by) = (self.names[i].clone(), self.names[by].clone());
        self.net.set(&by, &me, |way| way.answers = (400_000, 700_000));
        sleep(Duration::from_millis(900 + self.rng.below(600))).await;
        self.cut_link(&by, &me);
        self.world.counts.add(Fault::Partition);
        sleep(Duration::from_millis(2_300)).await;
        began.elapsed()
    }

    /// Cuts a machine's power, either immediately or during one of its next writes.
    async fn cut_power(&mut self, i: usize) {
        if self.hosts[i].up.is_none() {
            return;
        }
        if self.rng.below(2) == 0 {
            let hits = self.hosts[i].disk.hits();
            self.hosts[i].disk.plan(self.rng.below(6), crash_disk::DiskFault::PowerCut);
            for _ in 0..200 {
                if self.hosts[i].disk.hits() > hits {
                    break;
                }
                sleep(Duration::from_micros(500)).await;
            }
        }
        self.kill(i);
        self.hosts[i].disk = self.hosts[i].disk.power_cycle();
        self.hosts[i].read_disk(&self.world);
        self.world.counts.add(Fault::PowerCut);
    }

    /// Pauses a process, or suspends or freezes its machine, for a random time.
    async fn stand(&mut self, i: usize, how: Fault) {
        let Some(up) = self.hosts[i].up.clone() else { return };
        let clock = self.hosts[i].clock.clone();
        up.machine.stop();
        clock.set_stand(match how {
            Fault::Suspend => Stand::Suspended,
            Fault::Freeze => Stand::Frozen,
            _ => Stand::Runs,
        });
        let size = self.rng.below(9);
        let time = Duration::from_millis(20 + self.rng.below(16 << size));
        self.world.counts.add(how);
        // Resume in the background, so that other faults can overlap with this one.
        drop(tokio::spawn(async move {
            sleep(time).await;
            clock.set_stand(Stand::Runs);
            up.machine.go_on();
        }));
    }

    /// Boots a second machine from a clone of machine `i`'s disk, taken while `i` is down. The
    /// clone starts only after all other members know `i`'s new process, because until then they
    /// cannot tell that the clone is stale.
    async fn twin(&mut self, i: usize) {
        let busy = self.twin.is_some() || self.replaced.is_some();
        if busy || self.hosts[i].lost.is_some() || !self.kill(i) {
            return;
        }
        let disk = self.hosts[i].disk.kill_process();
        let copy = disk.copy();
        self.hosts[i].disk = disk;
        self.hosts[i].read_disk(&self.world);
        self.net.heal();
        self.boot(i).await;
        let Some(up) = self.hosts[i].up.clone() else { return };
        let index =
            |up: &Arc<Up>| up.access.read_local(|ledger| ledger.applied().index).unwrap_or(0);
        let known = async {
            while up.node.session().id().0 == 0 {
                sleep(LOOK).await;
            }
            let least = index(&up);
            while self.world.processes().iter().any(|up| up.lives() && index(up) < least) {
                sleep(LOOK).await;
            }
        };
        if timeout(KNOWN, known).await.is_err() {
            return;
        }
        let mut twin = self.hosts[i].twin(copy, self.world.wall_ms());
        let booted = timeout(START, twin.boot(&self.names, &self.net, &self.world)).await;
        if let Ok(Ok(up)) = booted
            && timeout(KNOWN, async {
                while up.lives() {
                    sleep(LOOK).await
                }
            })
            .await
            .is_ok()
        {
            let why = up.ended.lock().unwrap().clone();
            self.world.trace.note(format_args!("clone {} stopped: {why:?}", up.name));
            self.world.counts.add(Fault::Twin);
            self.twin = Some(twin);
        } else {
            // The member that would have rejected the clone was paused.
            twin.kill(&self.net);
            self.world.counts.done("clone not detected");
        }
        self.twin_is_nobody();
    }

    /// I-19: checks that the cluster has not accepted the clone as a member.
    fn twin_is_nobody(&self) {
        let Some(up) = self.twin.as_ref().and_then(|twin| twin.up.as_ref()) else { return };
        assert!(
            !up.lives() && up.node.session().id().0 == 0,
            "I-19: the cluster has opened a session for clone {}",
            up.name
        );
    }

    fn kill_twin(&mut self) {
        if let Some(mut twin) = self.twin.take() {
            twin.kill(&self.net);
        }
    }

    fn flips(&self) -> u64 {
        self.world.counts.of(Fault::Flip) + self.world.counts.of(Fault::FlipOfLog)
    }

    /// Stops a machine and flips a bit on its disk. At most one machine per run is corrupted, so
    /// the others retain all committed data.
    async fn flip(&mut self, i: usize) {
        let lost = self.hosts.iter().any(|h| h.lost.is_some());
        if lost || self.flips() > 0 || self.replaced.is_some() {
            return;
        }
        // After a power cut, corruption at the log's tail is indistinguishable from a torn write.
        // The log is therefore corrupted only after a process kill.
        let log = self.kill(i) && self.rng.below(2) == 0;
        let disk = &mut self.hosts[i].disk;
        *disk = if log { disk.kill_process() } else { disk.power_cycle() };
        self.hosts[i].read_disk(&self.world);
        let disk = &self.hosts[i].disk;
        let mut files = disk.list().unwrap();
        files.retain(|name| if log { name.starts_with("wal-") } else { name == "state.redb" });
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
            let bit = if log { used * 8 - 1 - bit } else { bit };
            disk.flip(name, bit);
            self.world.raft.lock().unwrap().damaged(&self.hosts[i].member());
            self.world.counts.add(if log { Fault::FlipOfLog } else { Fault::Flip });
            self.world
                .trace
                .note(format_args!("flipped bit {bit} of {name} on {}", self.hosts[i].name));
        }
    }

    /// Creates clients of the cluster.
    pub fn clients(&mut self, count: u64) -> Vec<Client> {
        (1..=count).map(|number| Client::new(&self.world, number, &mut self.rng)).collect()
    }
}
