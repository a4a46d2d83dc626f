//! A replicated database that uses a real [`Replica`], and the checks of its writes.
//!
//! The database is one log, and every record is durable. A replica copies its primary's log with
//! the delays and partitions of the simulated network. `sim::shards` covers disks that lose
//! records.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use super::machine::Process;
use super::{Deployment, GROUP};
use crate::base::simulated_machine::SimulatedMachine;
use crate::base::sync::lock;
use crate::base::thread::sleep;
use crate::base::{Result, Status};
use crate::gate::Verdict;
use crate::ledger::replication::{LogPosition, Persistence, ReplicaPosition, ReplicationMode};
use crate::node::Node;
use crate::replication::{Replica, ReplicaHost, ReplicaOptions, Upstream};

const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
const REPLICATION_INTERVAL: Duration = Duration::from_millis(50);
/// The documented loss bound of an `async` group with default settings.
const ASYNC_LOSS_MAX: Duration = Duration::from_secs(7);

/// The epoch of each record. Only one process writes in an epoch, so a position identifies a
/// record.
#[derive(Clone, Default)]
pub struct Log(Vec<u64>);

impl Log {
    pub fn end(&self) -> Option<LogPosition> {
        Some(LogPosition { epoch: *self.0.last()?, offset: self.0.len() as u64 })
    }

    fn append(&mut self, epoch: u64) -> LogPosition {
        self.0.push(epoch);
        self.end().unwrap()
    }

    pub fn contains(&self, record: LogPosition) -> bool {
        self.0.get(record.offset as usize - 1) == Some(&record.epoch)
    }
}

#[derive(Clone, PartialEq)]
enum Role {
    Detached,
    Following(Upstream, u64),
    Primary(u64),
}

#[derive(Clone, Copy, PartialEq)]
pub enum WriteFault {
    Hang,
    Fail,
}

pub struct Database {
    tasks: SimulatedMachine,
    log: Arc<Mutex<Log>>,
    role: Mutex<Role>,
    /// If set, `promote` blocks.
    pub is_promotion_stuck: Mutex<bool>,
    /// If set, the clients' writes fail in this way.
    pub write_fault: Mutex<Option<WriteFault>>,
}

impl ReplicaHost for Database {
    fn modes(&self) -> Vec<ReplicationMode> {
        ReplicationMode::ALL.to_vec()
    }

    fn position(&self, _: &str) -> Result<ReplicaPosition> {
        Ok(lock(&self.log).end().map_or(ReplicaPosition::Empty, ReplicaPosition::At))
    }

    fn follow(&self, _: &str, primary: Option<&Upstream>, epoch: u64) -> Result<()> {
        *lock(&self.role) = match primary {
            Some(primary) => Role::Following(primary.clone(), epoch),
            None => Role::Detached,
        };
        Ok(())
    }

    fn promote(&self, _: &str, epoch: u64) -> Result<()> {
        // A pool thread of a killed process may still start a job while it is being unwound.
        if self.tasks.is_dead() {
            return Err(Status::Closed.into());
        }
        while *lock(&self.is_promotion_stuck) {
            sleep(REPLICATION_INTERVAL);
        }
        *lock(&self.role) = Role::Primary(epoch);
        lock(&self.log).append(epoch);
        Ok(())
    }
}

/// A running database server.
pub struct Server {
    pub replica: Replica,
    pub database: Arc<Database>,
}

impl Server {
    pub fn start(deployment: &Arc<Deployment>, process: &Arc<Process>, node: &Node) {
        let database = Arc::new(Database {
            tasks: process.tasks.clone(),
            log: deployment.machine(process.name).log.clone(),
            role: Mutex::new(Role::Detached),
            is_promotion_stuck: Mutex::new(false),
            write_fault: Mutex::new(None),
        });
        let options = ReplicaOptions {
            address: format!("{}:6379", process.name),
            ..ReplicaOptions::default()
        };
        let replica = node.replica(GROUP, database.clone(), &options).unwrap();
        replica.set_persistence(Persistence::Fsync).unwrap();
        replica.start().unwrap();
        process.server.get_or_init(|| Server { replica, database });
        for _ in 0..2 {
            deployment.repeat(process, |deployment, process| {
                deployment.think(Duration::from_millis(400));
                process.server.get().unwrap().write(deployment, process.name);
            });
        }
        deployment.repeat(process, |deployment, process| {
            sleep(REPLICATION_INTERVAL);
            process.server.get().unwrap().replicate(deployment, process.name);
        });
    }

    fn write(&self, deployment: &Deployment, name: &str) {
        let Ok(permit) = self.replica.gate().enter() else { return };
        sleep(deployment.up_to(Duration::from_millis(20)));
        while *lock(&self.database.write_fault) == Some(WriteFault::Hang) {
            sleep(REPLICATION_INTERVAL);
        }
        if *lock(&self.database.write_fault) == Some(WriteFault::Fail) {
            return permit.storage_failed();
        }
        let written_at = Instant::now();
        if *lock(&self.database.role) != Role::Primary(permit.epoch()) {
            assert!(!permit.precommit(), "I-02: {name} was demoted during a write");
            permit.nothing_written();
            return;
        }
        let record = lock(&self.database.log).append(permit.epoch());
        if permit.finish_at(record.offset, WRITE_TIMEOUT) == Verdict::Held {
            deployment.trace.record(format_args!("{name} wrote {record}"));
            deployment.counts.record("group write");
            let log = lock(&self.database.log);
            lock(&deployment.writes).acknowledge(deployment, record, written_at, &log);
        } else {
            deployment.counts.record("uncertain write");
        }
    }

    /// Copies the primary's log and confirms it. Returns `None` if the primary is not reachable.
    fn replicate(&self, deployment: &Deployment, name: &str) -> Option<()> {
        let role = lock(&self.database.role).clone();
        let Role::Following(upstream, epoch) = &role else { return None };
        // The primary can be killed during each wait, so look it up again afterwards.
        let primary = || {
            let process = deployment.machine(&upstream.node).process()?;
            let is_serving = *lock(&process.server.get()?.database.role) == Role::Primary(*epoch);
            (is_serving && process.tasks.is_running()).then_some(process)
        };
        let log = lock(&primary()?.server.get()?.database.log).clone();
        let end = log.end()?;
        sleep(deployment.network.delay(&upstream.node, name)?);
        if *lock(&self.database.role) != role {
            return None;
        }
        *lock(&self.database.log) = log;
        sleep(deployment.network.delay(name, &upstream.node)?);
        primary()?.server.get()?.replica.confirmed(upstream.replica_id, end);
        Some(())
    }
}

/// The acknowledged writes that have survived so far, each with the time at which it was written.
#[derive(Default)]
pub struct AcknowledgedWrites(Vec<(LogPosition, Instant)>);

impl AcknowledgedWrites {
    pub fn latest(&self) -> Option<Instant> {
        self.0.last().map(|(_, at)| *at)
    }

    /// I-24: checks each new primary's `log` against the writes of its predecessors.
    fn acknowledge(
        &mut self,
        deployment: &Deployment,
        record: LogPosition,
        written_at: Instant,
        log: &Log,
    ) {
        if let Some(&(last, last_at)) = self.0.last()
            && last.epoch < record.epoch
        {
            deployment.counts.record("primary changed");
            for (lost, at) in self.0.extract_if(.., |(write, _)| !log.contains(*write)) {
                assert!(
                    deployment.mode == ReplicationMode::Async && last_at - at <= ASYNC_LOSS_MAX,
                    "I-24: write {lost} is lost in epoch {}",
                    record.epoch
                );
                deployment.counts.record("async write lost");
            }
        }
        // A process that was paused can return a verdict that it had reached before the pause.
        if self.0.last().is_none_or(|(last, _)| last.epoch <= record.epoch) {
            self.0.push((record, written_at));
        }
    }
}
