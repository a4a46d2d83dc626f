//! A replicated database that uses a real [`Replica`].
//!
//! The database is one log. A replica copies its primary's log with the delays and partitions of
//! the simulated network.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use super::machine::Process;
use super::registers::{KEYS, Request, Value};
use super::{Deployment, GROUP};
use crate::base::simulated_machine::SimulatedMachine;
use crate::base::sync::lock;
use crate::base::thread::sleep;
use crate::base::{Error, Result, Status};
use crate::gate::{GroupPermit, LogAccess, Verdict};
use crate::ledger::replication::{LogPosition, Persistence, ReplicaPosition, ReplicationMode};
use crate::node::Node;
use crate::replication::{HostReport, Replica, ReplicaHost, ReplicaOptions, Upstream};

const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// Well below the lease TTL, so that a retry can reach a primary that is cut off.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
const REPLICATION_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy)]
struct Record {
    epoch: u64,
    /// The shared keys after this record.
    values: [Value; KEYS],
}

/// Only one process writes in an epoch, so a position identifies a
/// record.
#[derive(Clone, Default)]
pub struct Log(Vec<Record>);

impl Log {
    pub fn end(&self) -> Option<LogPosition> {
        Some(LogPosition { epoch: self.0.last()?.epoch, offset: self.0.len() as u64 })
    }

    fn values(&self) -> [Value; KEYS] {
        self.0.last().map_or([None; KEYS], |record| record.values)
    }

    fn append(&mut self, epoch: u64) -> LogPosition {
        self.0.push(Record { epoch, values: self.values() });
        self.end().unwrap()
    }

    /// Loses up to `count` records at the end.
    pub fn lose(&mut self, count: u64) {
        self.0.truncate(self.0.len().saturating_sub(count as usize));
    }

    pub fn contains(&self, record: LogPosition) -> bool {
        self.0.get(record.offset as usize - 1).is_some_and(|own| own.epoch == record.epoch)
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
    /// False while the usual clients send no requests.
    pub has_clients: Mutex<bool>,
    /// If set, `promote` blocks.
    pub is_promotion_stuck: Mutex<bool>,
    /// If set, the clients' writes fail in this way.
    pub write_fault: Mutex<Option<WriteFault>>,
    /// How much longer than usual storage needs for each write.
    pub write_time: Mutex<Duration>,
    /// Until this time, the host answers no callback, client or replica.
    pub stalled_until: Mutex<Instant>,
    pub stream: Mutex<Stream>,
    /// If set, the host applies each record this long after it has received it, and says how far.
    pub apply_delay: Mutex<Option<Duration>>,
    /// When each unapplied batch arrived, and the offset at which the log ended before it.
    received: Mutex<Vec<(Instant, u64)>>,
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
    /// Returns the offset of the last applied record, unless all that was received is applied.
    fn backlog_after(&self) -> Option<u64> {
        let delay = (*lock(&self.apply_delay))?;
        let mut received = lock(&self.received);
        received.retain(|(at, _)| at.elapsed() < delay);
        received.first().map(|(_, offset)| *offset)
    }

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

    fn position(&self, _: &str) -> Result<HostReport> {
        self.wait_out_stall();
        let end = lock(&self.log).end();
        let applied = self.backlog_after().or(end.map(|end| end.offset));
        Ok(HostReport {
            applied: applied.filter(|_| lock(&self.apply_delay).is_some()),
            ..end.map_or(ReplicaPosition::Empty, ReplicaPosition::At).into()
        })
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
        if self.backlog_after().is_some() {
            *lock(&self.role) = Role::Detached;
            return Err(Status::Again.into());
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
            has_clients: Mutex::new(true),
            is_promotion_stuck: Mutex::new(false),
            write_fault: Mutex::new(None),
            write_time: Mutex::default(),
            stalled_until: Mutex::new(Instant::now()),
            stream: Mutex::new(Stream::Flowing),
            apply_delay: Mutex::default(),
            received: Mutex::default(),
        });
        let options = ReplicaOptions {
            address: format!("{}:6379", process.name),
            ..ReplicaOptions::default()
        };
        let replica = node.replica(GROUP, database.clone(), &options).unwrap();
        replica.set_persistence(Persistence::Fsync).unwrap();
        replica.start().unwrap();
        process.server.get_or_init(|| Server { replica, database });
        deployment.repeat(process, Deployment::check_readiness);
        for _ in 0..2 {
            deployment.repeat(process, |deployment, process| {
                deployment.think(Duration::from_millis(400));
                let server = process.server.get().unwrap();
                if *lock(&server.database.has_clients)
                    && let Ok(permit) = server.replica.gate().enter()
                {
                    server.commit(deployment, process.name, permit);
                }
            });
        }
        deployment.repeat(process, |deployment, process| {
            deployment.think(Duration::from_millis(400));
            if !*lock(&process.server.get().unwrap().database.has_clients) {
                return;
            }
            let (key, request) = (deployment.below(KEYS as u64), Request::random(deployment));
            let execute =
                || process.server.get().unwrap().execute(deployment, key as usize, request);
            if execute() == Some(Verdict::Uncertain) {
                deployment.counts.record("retried request");
                execute();
            }
        });
        deployment.repeat(process, |deployment, process| {
            sleep(REPLICATION_INTERVAL);
            process.server.get().unwrap().replicate(deployment, process.name);
        });
    }

    /// Waits until storage accepts a write. Returns the permit, unless the write has failed.
    fn reach_storage(&self, deployment: &Deployment, permit: GroupPermit) -> Option<GroupPermit> {
        let write_time = *lock(&self.database.write_time);
        sleep(write_time + deployment.up_to(Duration::from_millis(20)));
        while *lock(&self.database.write_fault) == Some(WriteFault::Hang) {
            sleep(REPLICATION_INTERVAL);
        }
        self.database.wait_out_stall();
        if lock(&self.database.write_fault).is_some() {
            permit.storage_failed();
            return None;
        }
        if *lock(&self.database.role) != Role::Primary(permit.epoch()) {
            assert!(!permit.precommit(), "a primary was demoted during a write");
            return None;
        }
        Some(permit)
    }

    /// Executes a request on a shared key. Like most databases, it writes only what changes.
    pub fn execute(
        &self,
        deployment: &Deployment,
        key: usize,
        request: Request,
    ) -> Option<Verdict> {
        self.database.wait_out_stall();
        let mut permit = self.replica.gate().enter().ok()?;
        let current = lock(&self.database.log).values()[key];
        if request.apply(current) != current {
            permit = self.reach_storage(deployment, permit)?;
        }
        let invocation = lock(&deployment.registers).invoke(key, permit.epoch(), request);
        let mut log = lock(&self.database.log);
        let mut values = log.values();
        let old = values[key];
        values[key] = request.apply(old);
        let has_written = values[key] != old;
        if has_written {
            log.0.push(Record { epoch: permit.epoch(), values });
        }
        let access = LogAccess::new(log.end()?.offset, has_written);
        drop(log);
        let verdict = permit.finish_with(access, REQUEST_TIMEOUT);
        if verdict == Verdict::Held {
            lock(&deployment.registers).reply(invocation, old);
        }
        Some(verdict)
    }

    /// Appends an admitted write to the log. Returns `None` if storage has rejected it.
    pub fn commit(
        &self,
        deployment: &Deployment,
        name: &str,
        permit: GroupPermit,
    ) -> Option<Verdict> {
        let admitted_ms = deployment.cluster_time_ms();
        let permit = self.reach_storage(deployment, permit)?;
        let written_at = Instant::now();
        let record = lock(&self.database.log).append(permit.epoch());
        let verdict = permit.finish_at(record.offset, WRITE_TIMEOUT);
        if verdict == Verdict::Held {
            deployment.trace.record(format_args!("{name} wrote {record}"));
            deployment.counts.record("group write");
            lock(&deployment.write_times).record(admitted_ms);
            let log = lock(&self.database.log).clone();
            lock(&deployment.writes).acknowledge(deployment, record, written_at, &log);
        } else {
            deployment.counts.record("uncertain write");
        }
        Some(verdict)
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
        let previous = std::mem::replace(&mut *lock(&self.database.log), log).0.len() as u64;
        if previous < end.offset && lock(&self.database.apply_delay).is_some() {
            lock(&self.database.received).push((Instant::now(), previous));
        }
        sleep(deployment.network.delay(name, &upstream.node)?);
        primary()?.server.get()?.replica.confirmed(upstream.replica_id, end);
        Some(())
    }
}
