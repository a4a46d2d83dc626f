//! What happens to the cluster and to the workers. A fault lasts until [`Fleet::heal`] ends it.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::sleep;

use super::super::super::{OPERATOR, SECOND, faults};
use super::fleet::{Fleet, Phase};
use crate::base::sync::lock;
use crate::store::crash_disk::CrashDisk;

/// What a long search must have done.
pub const COUNTERS: [&str; 8] =
    ["outage", "isolation", "pause", "crash", "drain", "close", "cancellation", "no lock service"];
/// Longer than any job and any fault together.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(300);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// How the members fail in an outage.
#[derive(Clone, Copy, Debug)]
pub enum Outage {
    AllKilled,
    TwoKilled,
    Paused,
    Partitioned,
}

/// How a worker's process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    Drain,
    Close,
    Crash,
}

impl Fleet {
    fn record(&self, fault: &'static str, subject: impl std::fmt::Debug) {
        self.deployment.trace.record(format_args!("fault: {fault} {subject:?}"));
        self.deployment.counts.record(fault);
    }

    pub fn begin_outage(&self, outage: Outage) {
        self.record("outage", outage);
        let (deployment, members) = (&self.deployment, self.deployment.members);
        let spared = deployment.choose(&members);
        for name in members {
            match outage {
                Outage::TwoKilled if name == spared => {}
                Outage::AllKilled | Outage::TwoKilled => {
                    deployment.machine(name).kill(deployment, CrashDisk::kill_process);
                }
                Outage::Paused => deployment.with_process(name, |process| process.tasks.pause()),
                Outage::Partitioned => {
                    let others = members.iter().filter(|other| **other != name);
                    others.for_each(|other| deployment.network.cut(name, other));
                }
            }
        }
    }

    pub fn cut_off(&self, worker: &'static str) {
        lock(&self.absent).insert(worker);
        self.deployment.inject(faults::ISOLATION, worker);
    }

    fn pause(&self, worker: &'static str) {
        lock(&self.absent).insert(worker);
        lock(&self.journal).note_pause(worker);
        self.deployment.inject(faults::PAUSE, worker);
    }

    pub fn stop_lock_service(&self) {
        if let Some(table) = &self.locks {
            self.record("no lock service", ());
            table.is_down.store(true, SeqCst);
        }
    }

    fn exit(&self, worker: &'static str, exit: Exit) {
        self.read_attempts();
        lock(&self.journal).note_exit(worker, exit);
        self.deployment.machine(worker).kill(&self.deployment, CrashDisk::kill_process);
    }

    /// Ends a worker's process in the background, and then starts another.
    pub fn restart(self: &Arc<Self>, worker: &'static str, exit: Exit) {
        if exit == Exit::Crash {
            self.record("crash", worker);
            self.exit(worker, exit);
            return self.boot(worker);
        }
        let Some(process) = self.deployment.machine(worker).process() else { return };
        if process.node.get().is_none() || !lock(&self.deployment.closing).insert(worker) {
            return;
        }
        self.record(if exit == Exit::Drain { "drain" } else { "close" }, worker);
        let (closed, has_closed) = oneshot::channel();
        process.spawn(move |process| {
            let node = process.node.get().unwrap();
            // Like the guide's worker, the process ends whatever the drain reports.
            if exit == Exit::Drain {
                drop(node.drain(DRAIN_TIMEOUT));
            }
            drop(node.close(CLOSE_TIMEOUT));
            _ = closed.send(());
        });
        let fleet = self.clone();
        drop(tokio::spawn(async move {
            if has_closed.await.is_ok() {
                fleet.exit(worker, exit);
                fleet.boot(worker);
            }
            lock(&fleet.deployment.closing).remove(worker);
        }));
    }

    /// Cancels the run that `worker` has started last.
    pub fn cancel(&self, worker: &str) {
        let mut journal = lock(&self.journal);
        let Some(run) = journal.calls.iter().rfind(|c| c.worker == worker).map(|c| c.run) else {
            return;
        };
        journal.cancelled.insert(run);
        self.record("cancellation", run);
        self.deployment.with_process(OPERATOR, |process| {
            process.spawn(move |process| drop(process.orchestrator.get().unwrap().cancel(run, "")));
        });
    }

    pub fn heal(self: &Arc<Self>) {
        self.deployment.trace.record(format_args!("heal"));
        self.deployment.network.heal_all();
        self.deployment.processes().for_each(|process| process.tasks.resume());
        self.locks.iter().for_each(|table| table.is_down.store(false, SeqCst));
        lock(&self.absent).clear();
        self.boot_all();
    }

    fn begin_random_fault(self: &Arc<Self>, worker: &'static str) {
        let deployment = &self.deployment;
        match deployment.below(10) {
            0..5 if deployment.members.contains(&worker) => self.begin_outage(Outage::Partitioned),
            0..5 => self.begin_outage(deployment.choose(&[
                Outage::AllKilled,
                Outage::TwoKilled,
                Outage::Paused,
                Outage::Partitioned,
            ])),
            5 if self.locks.is_some() => self.stop_lock_service(),
            5..8 => self.cut_off(worker),
            8 => self.pause(worker),
            _ => self.act_randomly(worker),
        }
    }

    fn act_randomly(self: &Arc<Self>, worker: &'static str) {
        match self.deployment.below(6) {
            0..3 => self.restart(worker, Exit::Drain),
            3 => self.restart(worker, Exit::Close),
            // A machine that restarts is not paused.
            4 if !lock(&self.absent).contains(worker) => self.restart(worker, Exit::Crash),
            _ => self.cancel(worker),
        }
    }

    /// Begins a fault of 1 to 60 s at some phase of a run, often with a second one, and heals them.
    pub async fn run_random_faults(self: &Arc<Self>) {
        let deployment = &self.deployment;
        for worker in &self.workers {
            let latency = Duration::from_millis(deployment.choose(&[0, 0, 10, 40]));
            deployment.network.set_latency(worker, latency);
        }
        let phases = [Phase::Assigned, Phase::Accepted, Phase::Started, Phase::Returned];
        let worker = self.await_phase(deployment.choose(&phases)).await;
        let worker = worker.unwrap_or(self.workers[0]);
        if deployment.below(4) == 0 {
            self.act_randomly(worker);
        }
        let delay_max_ms = deployment.choose(&[1, 10, 100, 3_000]);
        sleep(Duration::from_millis(deployment.below(delay_max_ms))).await;
        self.begin_random_fault(worker);
        let time = SECOND + deployment.up_to(deployment.choose(&[19, 59]) * SECOND);
        let first_part = deployment.up_to(time);
        sleep(first_part).await;
        match deployment.below(6) {
            0 | 1 => self.act_randomly(worker),
            2 => self.begin_random_fault(deployment.choose(&self.workers)),
            _ => {}
        }
        sleep(time - first_part).await;
        self.heal();
        sleep(5 * SECOND + deployment.up_to(10 * SECOND)).await;
    }
}
