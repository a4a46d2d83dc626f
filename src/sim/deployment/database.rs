//! A replicated database that uses a real [`Replica`].
//!
//! The database is one log. A replica copies its primary's log with the delays and partitions of
//! the simulated network.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use super::machine::Process;
use super::{Deployment, GROUP};
use crate::base::simulated_machine::SimulatedMachine;
use crate::base::sync::lock;
use crate::base::thread::sleep;
use crate::base::{Error, Result, Status};
use crate::gate::Verdict;
use crate::ledger::replication::{LogPosition, Persistence, ReplicaPosition, ReplicationMode};
use crate::node::Node;
use crate::replication::{Replica, ReplicaHost, ReplicaOptions, Upstream};

const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
const REPLICATION_INTERVAL: Duration = Duration::from_millis(50);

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

    /// Loses up to `count` records at the end.
    pub fn lose(&mut self, count: u64) {
        self.0.truncate(self.0.len().saturating_sub(count as usize));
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
    /// The record of a promotion fails too.
    NoSpace,
}

pub struct Database {
    tasks: SimulatedMachine,
    log: Arc<Mutex<Log>>,
    role: Mutex<Role>,
    /// If set, `promote` blocks.
    pub is_promotion_stuck: Mutex<bool>,
    /// If set, the clients' writes fail in this way.
    pub write_fault: Mutex<Option<WriteFault>>,
    /// Until this time, the host answers no callback, client or replica.
    pub stalled_until: Mutex<Instant>,
    pub stream: Mutex<Stream>,
}

/// The state of a replica's replication.
#[derive(Clone, Copy, PartialEq)]
pub enum Stream {
    Flowing,
    /// It hangs at random.
    Flaky,
    Hung,
}

impl Database {
    fn wait_out_stall(&self) {
        while *lock(&self.stalled_until) > Instant::now() {
            sleep(REPLICATION_INTERVAL);
        }
    }
}

impl ReplicaHost for Database {
    fn modes(&self) -> Vec<ReplicationMode> {
        ReplicationMode::ALL.to_vec()
    }

    fn position(&self, _: &str) -> Result<ReplicaPosition> {
        self.wait_out_stall();
        Ok(lock(&self.log).end().map_or(ReplicaPosition::Empty, ReplicaPosition::At))
    }

    fn follow(&self, _: &str, primary: Option<&Upstream>, epoch: u64) -> Result<()> {
        self.wait_out_stall();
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
        self.wait_out_stall();
        if *lock(&self.write_fault) == Some(WriteFault::NoSpace) {
            return Err(Error::new(Status::Io, "no space left on device"));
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
            stalled_until: Mutex::new(Instant::now()),
            stream: Mutex::new(Stream::Flowing),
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
        self.database.wait_out_stall();
        if lock(&self.database.write_fault).is_some() {
            return permit.storage_failed();
        }
        let written_at = Instant::now();
        if *lock(&self.database.role) != Role::Primary(permit.epoch()) {
            assert!(!permit.precommit(), "{name} was demoted during a write");
            permit.nothing_written();
            return;
        }
        let record = lock(&self.database.log).append(permit.epoch());
        if permit.finish_at(record.offset, WRITE_TIMEOUT) == Verdict::Held {
            deployment.trace.record(format_args!("{name} wrote {record}"));
            deployment.counts.record("group write");
            let log = lock(&self.database.log).clone();
            lock(&deployment.writes).acknowledge(deployment, record, written_at, &log);
        } else {
            deployment.counts.record("uncertain write");
        }
    }

    /// Copies the primary's log and confirms it. Returns `None` if the primary is not reachable.
    fn replicate(&self, deployment: &Deployment, name: &str) -> Option<()> {
        self.database.wait_out_stall();
        let stream = || *lock(&self.database.stream);
        if stream() == Stream::Flaky && deployment.below(30) == 0 {
            let end = Instant::now() + deployment.up_to(Duration::from_secs(20));
            while stream() == Stream::Flaky && Instant::now() < end {
                sleep(REPLICATION_INTERVAL);
            }
        }
        if stream() == Stream::Hung {
            return None;
        }
        let role = lock(&self.database.role).clone();
        let Role::Following(upstream, epoch) = &role else { return None };
        if deployment.machine(&upstream.node).process().is_none() {
            drop(self.replica.report_link(false));
        }
        // The primary can be killed during each wait, so look it up again afterwards.
        let primary = || {
            let process = deployment.machine(&upstream.node).process()?;
            let database = &process.server.get()?.database;
            let is_serving = *lock(&database.role) == Role::Primary(*epoch)
                && *lock(&database.stalled_until) <= Instant::now();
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
