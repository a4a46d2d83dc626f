//! Model of the host database: one replicated log per group, and shard copies for migrations.
//!
//! A log is represented by its applied state: the position and the shard data. A replica that
//! receives a primary's log replaces its own, which discards any divergent entries.

use std::collections::BTreeMap;

use super::cluster::{Cluster, SHARDS};
use super::process::Pid;
use super::writers::{Effect, InFlightWrite, WRITERS};
use crate::base::{Error, Status, Token};
use crate::ledger::routes::ShardRange;
use crate::shards::{CallId, CallResult, CopyProgress, HostCall, Replication, ShardCopy};

/// A copy target is considered unreachable after this long without a response.
const UNREACHABLE_AFTER_US: u64 = 700_000;
/// Size of each shard copy.
const COPY_BYTES: u64 = 50_000_000;
/// Log bytes per write.
const WRITE_BYTES: u64 = 1_000;

/// Data of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardData {
    /// ID of the migration that brought the data here, or 0 if none did.
    pub origin: u64,
    /// Highest sequence number from each writer.
    pub writes: [u32; WRITERS],
}

/// Log of a group.
#[derive(Clone, Copy, Debug, Default)]
pub struct Log {
    pub position: u64,
    pub shards: [Option<ShardData>; SHARDS as usize],
}

/// A group's data on a disk.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    pub log: Log,
    /// The state that survives a crash.
    synced: Log,
    /// Highest epoch seen.
    epoch: Token,
    /// Epoch of the primary that this log came from.
    source: Token,
}

/// A host's replication state for one group.
#[derive(Debug, Default)]
pub struct HostGroup {
    /// The epoch, if this host is the primary.
    pub primary_epoch: Option<Token>,
    /// The connection to the primary, if this host is a replica.
    upstream: Option<Connection>,
    /// On the primary, each replica's acknowledged position and the connection it applies to.
    acked: BTreeMap<Pid, (Connection, u64)>,
}

/// A replica's connection to its primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Connection {
    primary: Pid,
    epoch: Token,
    number: u64,
}

/// Source-side state of a shard copy.
#[derive(Debug)]
pub struct CopyJob {
    copy: ShardCopy,
    params: HostParams,
    started_us: u64,
    /// Source log position up to which the target has acknowledged all data.
    confirmed: Option<u64>,
    /// Send time of the oldest unacknowledged batch.
    oldest_unacked_us: Option<u64>,
}

/// Performance parameters of the host model.
#[derive(Clone, Copy, Debug)]
pub struct HostParams {
    /// Maximum time for a write to reach the log.
    pub write_us: u64,
    /// Duration of a shard copy without concurrent writes.
    pub copy_us: u64,
    /// Interval between copy batches.
    pub batch_us: u64,
    /// Permanent copy lag in bytes, to model writes that outpace the copy.
    pub lag_bytes: u64,
}

impl Default for HostParams {
    fn default() -> HostParams {
        HostParams { write_us: 300, copy_us: 200_000, batch_us: 40_000, lag_bytes: 0 }
    }
}

impl Cluster {
    /// Returns a group's on-disk data for modification, and triggers an invariant check.
    fn disk(&mut self, pid: Pid, group: &str) -> &mut Disk {
        self.needs_check = true;
        self.machines[pid.machine].disks.entry(group.to_owned()).or_default()
    }

    fn host(&mut self, pid: Pid, group: &str) -> Option<&mut HostGroup> {
        Some(self.process_mut(pid)?.hosts.entry(group.to_owned()).or_default())
    }

    /// Kills a process. Non-durable groups lose their unsynced writes.
    pub fn kill(&mut self, machine: usize) {
        self.record(format_args!("n{} is killed", machine + 1));
        (self.machines[machine].process, self.needs_check) = (None, true);
        let durable: Vec<&str> =
            self.table.groups.values().filter(|g| g.durable).map(|g| g.name.as_str()).collect();
        for (group, disk) in &mut self.machines[machine].disks {
            if !durable.contains(&group.as_str()) {
                disk.log = disk.synced;
            }
        }
    }

    /// Returns the position of a group's log.
    fn position(&self, pid: Pid, group: &str) -> u64 {
        self.machines[pid.machine].disks.get(group).map_or(0, |disk| disk.log.position)
    }

    fn can_communicate(&self, from: Pid, to: Pid) -> bool {
        let is_partitioned =
            |pid: Pid| self.machines[pid.machine].host_partition_until_us > self.now_us;
        !is_partitioned(from) && !is_partitioned(to)
    }

    /// Sends a message between hosts. It is dropped if either host is partitioned.
    fn send(&mut self, from: Pid, to: Pid, action: impl FnOnce(&mut Cluster) + 'static) {
        let delay_us = self.random_between(50, 600);
        if self.can_communicate(from, to) {
            self.schedule_on(to, delay_us, action);
        }
    }

    pub fn call_host(&mut self, pid: Pid, call: CallId, host_call: HostCall) {
        let wait_us = self.random_between(10, 500);
        self.schedule_on(pid, wait_us, move |c| c.run_host_call(pid, call, host_call));
    }

    fn run_host_call(&mut self, pid: Pid, call: CallId, host_call: HostCall) {
        let failure = |status: Status| CallResult::Failed(status.into());
        if self.is_injecting_faults && self.chance(2) {
            if let HostCall::DropGroup { group } = &host_call {
                // Model a partial delete.
                self.disk(pid, group).log.shards = Default::default();
            }
            let has_timeout =
                matches!(host_call, HostCall::Lead { .. } | HostCall::CopyFinish { .. });
            if has_timeout && self.chance(50) {
                // Model a call that hangs.
                return;
            }
            return self.complete_call(pid, call, failure(Status::Timeout));
        }
        let result = match host_call {
            HostCall::Follow { group, primary, epoch, .. } => {
                let primary = self.machines.iter().find(|machine| machine.name == primary);
                let primary = primary.and_then(|machine| machine.process.as_ref()).map(|p| p.pid);
                let disk = self.disk(pid, &group);
                if disk.epoch > epoch {
                    failure(Status::Fenced)
                } else if let Some(primary) = primary {
                    disk.epoch = epoch;
                    let number = self.process_mut(pid).map_or(0, |process| process.next_id());
                    if let Some(host) = self.host(pid, &group) {
                        (host.primary_epoch, host.upstream) =
                            (None, Some(Connection { primary, epoch, number }));
                    }
                    self.send(pid, primary, move |c| c.replicate(primary, &group));
                    CallResult::Done
                } else {
                    failure(Status::Unavailable)
                }
            }
            HostCall::Lead { group, epoch, timeout_ms } => {
                let disk = self.disk(pid, &group);
                if disk.epoch > epoch {
                    return self.complete_call(pid, call, failure(Status::Fenced));
                }
                (disk.epoch, disk.source) = (epoch, epoch);
                let position = disk.log.position;
                let Some(host) = self.host(pid, &group) else { return };
                if host.primary_epoch != Some(epoch) {
                    (host.primary_epoch, host.upstream) = (Some(epoch), None);
                    host.acked.clear();
                }
                self.replicate(pid, &group);
                return self.complete_when(pid, call, timeout_ms * 1_000, move |c| {
                    let confirmed = c.confirmed_position(pid, &group)? >= position;
                    confirmed.then_some(CallResult::Done)
                });
            }
            HostCall::Replication { group, replicas } => {
                self.replicate(pid, &group);
                let position = self.position(pid, &group);
                let acked = replicas
                    .iter()
                    .map(|replica| self.acked_position(pid, &group, replica))
                    .collect();
                CallResult::Replication(Replication { position, acked })
            }
            HostCall::CopyBegin(copy) => {
                let (id, started_us) = (copy.id, self.now_us);
                let (confirmed, oldest_unacked_us) = (None, None);
                let job = CopyJob {
                    copy,
                    params: self.host_params,
                    started_us,
                    confirmed,
                    oldest_unacked_us,
                };
                if let Some(process) = self.process_mut(pid) {
                    process.copies.insert(id, job);
                }
                self.send_batches(pid, id, started_us);
                CallResult::Done
            }
            HostCall::CopyPoll(copy) => self.copy_progress(pid, copy.id),
            HostCall::CopyFinish { copy, position, timeout_ms } => {
                self.send_batch(pid, copy.id);
                let mut resend_at_us = self.now_us + 20_000;
                return self.complete_when(pid, call, timeout_ms * 1_000, move |c| {
                    if c.now_us >= resend_at_us {
                        resend_at_us = c.now_us + 20_000;
                        c.send_batch(pid, copy.id);
                    }
                    let job = c.process(pid)?.copies.get(&copy.id)?;
                    let has_all = job.confirmed.is_some_and(|confirmed| confirmed >= position);
                    let complete = c.now_us - job.started_us >= job.params.copy_us
                        && job.params.lag_bytes == 0;
                    (has_all && complete).then_some(CallResult::Done)
                });
            }
            HostCall::CopyCancel(copy) => {
                if let Some(process) = self.process_mut(pid) {
                    process.copies.remove(&copy.id);
                }
                CallResult::Done
            }
            HostCall::Unpark { ranges } => {
                self.unpark(pid, &ranges);
                CallResult::Done
            }
            HostCall::DropShards { group, ranges, upto } => {
                if self.process(pid).and_then(|p| p.hosts.get(&group)?.primary_epoch).is_none() {
                    failure(Status::NotHolder)
                } else {
                    self.append(pid, &group, |log| {
                        for shard in ranges.iter().flat_map(|range| range.shards()) {
                            let data = &mut log.shards[shard as usize];
                            data.take_if(|data| data.origin <= upto);
                        }
                    });
                    CallResult::Done
                }
            }
            HostCall::DropGroup { group } => {
                self.machines[pid.machine].disks.remove(&group);
                if let Some(process) = self.process_mut(pid) {
                    process.hosts.remove(&group);
                }
                CallResult::Done
            }
        };
        self.complete_call(pid, call, result);
    }

    // ---- replication ---------------------------------------------------------------------------

    /// Appends to the log of a group for which this host is primary. Returns the new position.
    pub fn append(&mut self, pid: Pid, group: &str, change: impl FnOnce(&mut Log)) -> u64 {
        let disk = self.disk(pid, group);
        change(&mut disk.log);
        disk.log.position += 1;
        let log = disk.log;
        self.sync(pid, group, log);
        self.replicate(pid, group);
        log.position
    }

    fn sync(&mut self, pid: Pid, group: &str, log: Log) {
        let (delay_us, name) = (self.random_between(1_000, 200_000), group.to_owned());
        if self.table.group(group).is_some_and(|group| group.durable) {
            self.disk(pid, group).synced = log;
        } else {
            self.schedule_on(pid, delay_us, move |c| {
                if let Some(disk) = c.machines[pid.machine].disks.get_mut(&name) {
                    disk.synced = log;
                }
            });
        }
    }

    /// Sends the log to every replica that follows this primary.
    fn replicate(&mut self, pid: Pid, group: &str) {
        let Some(epoch) = self.process(pid).and_then(|p| p.hosts.get(group)?.primary_epoch) else {
            return;
        };
        let log = self.machines[pid.machine].disks.get(group).map_or(Log::default(), |d| d.log);
        let processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        let replicas = processes.filter_map(|process| {
            let connection = process.hosts.get(group)?.upstream?;
            let is_connected = connection.primary == pid && connection.epoch == epoch;
            is_connected.then_some((process.pid, connection))
        });
        for (to, connection) in replicas.collect::<Vec<_>>() {
            let group = group.to_owned();
            self.send(pid, to, move |c| c.receive(to, group, connection, log));
        }
    }

    fn receive(&mut self, pid: Pid, group: String, connection: Connection, log: Log) {
        if self.process(pid).and_then(|p| p.hosts.get(&group)?.upstream) != Some(connection) {
            return;
        }
        let Connection { primary: from, epoch, .. } = connection;
        let disk = self.disk(pid, &group);
        if disk.source != epoch || log.position > disk.log.position {
            (disk.log, disk.source) = (log, epoch);
            self.sync(pid, &group, log);
        }
        let position = self.position(pid, &group);
        self.send(pid, from, move |c| {
            if let Some(host) = c.host(from, &group)
                && host.primary_epoch == Some(epoch)
            {
                let acked = host.acked.entry(pid).or_insert((connection, position));
                let before = if acked.0 == connection { acked.1 } else { 0 };
                *acked = (connection, position.max(before));
            }
            c.complete_writes(from, &group);
        });
    }

    /// Returns the position that a replica has acknowledged on its current connection.
    fn acked_position(&self, pid: Pid, group: &str, replica: &str) -> u64 {
        let machine = self.machines.iter().find(|machine| machine.name == replica);
        let process = machine.filter(|machine| machine.paused_until_us <= self.now_us);
        let Some(to) = process.and_then(|machine| machine.process.as_ref()) else { return 0 };
        let host = self.process(pid).and_then(|process| process.hosts.get(group));
        let acked = host.and_then(|host| host.acked.get(&to.pid));
        let current_connection = to.hosts.get(group).and_then(|host| host.upstream);
        let acked = acked.filter(|(connection, _)| current_connection == Some(*connection));
        if self.can_communicate(pid, to.pid) {
            acked.map_or(0, |(_, position)| *position)
        } else {
            0
        }
    }

    /// Returns the highest position acknowledged by every replica in the driver's ack set, or
    /// `None` if no write may be acknowledged.
    pub fn confirmed_position(&self, pid: Pid, group: &str) -> Option<u64> {
        let ack_set = self.process(pid)?.driver.ack_set(group)?;
        Some(
            ack_set
                .iter()
                .map(|replica| self.acked_position(pid, group, replica))
                .min()
                .unwrap_or(u64::MAX),
        )
    }

    // ---- copies --------------------------------------------------------------------------------

    fn copy_progress(&self, pid: Pid, id: u64) -> CallResult {
        let Some(job) = self.process(pid).and_then(|process| process.copies.get(&id)) else {
            return CallResult::Failed(Error::new(Status::Misuse, "no such copy"));
        };
        let elapsed_us = self.now_us - job.started_us;
        let part_us = u128::from(elapsed_us.min(job.params.copy_us));
        let done = (u128::from(COPY_BYTES) * part_us / u128::from(job.params.copy_us)) as u64;
        let position = self.position(pid, &job.copy.from);
        let written = position.saturating_sub(job.confirmed.unwrap_or(0)) * WRITE_BYTES;
        let since_us = job.oldest_unacked_us.unwrap_or(self.now_us);
        // Concurrent writes add to the bytes copied, so the copy keeps reporting progress.
        let recopied = if job.params.lag_bytes > 0 { elapsed_us } else { 0 };
        CallResult::Copy(CopyProgress {
            done: done + recopied,
            total: COPY_BYTES,
            lag: COPY_BYTES - done
                + job.params.lag_bytes
                + if done == COPY_BYTES { written } else { 0 },
            reachable: self.now_us - since_us < UNREACHABLE_AFTER_US,
        })
    }

    /// Sends batches periodically until the copy that started at `started_us` stops.
    fn send_batches(&mut self, pid: Pid, id: u64, started_us: u64) {
        let job = self.process(pid).and_then(|process| process.copies.get(&id));
        if job.is_some_and(|job| job.started_us == started_us) {
            self.send_batch(pid, id);
            self.schedule_on(pid, self.host_params.batch_us, move |c| {
                c.send_batches(pid, id, started_us)
            });
        }
    }

    /// Sends the shards' current data to the target's primary.
    fn send_batch(&mut self, pid: Pid, id: u64) {
        let now_us = self.now_us;
        let Some(process) = self.process_mut(pid) else { return };
        let number = process.next_id();
        let Some(job) = process.copies.get_mut(&id) else { return };
        job.oldest_unacked_us.get_or_insert(now_us);
        let copy = job.copy.clone();
        let log =
            self.machines[pid.machine].disks.get(&copy.from).map_or(Log::default(), |d| d.log);
        let target = self.machines.iter().find(|machine| machine.name == copy.target);
        let Some(to) = target.and_then(|m| m.process.as_ref()).map(|process| process.pid) else {
            return;
        };
        self.send(pid, to, move |c| c.receive_batch(to, pid, number, &copy, log));
    }

    /// Applies a batch at the target. It is acknowledged to the source once it is replicated.
    fn receive_batch(&mut self, pid: Pid, from: Pid, number: u64, copy: &ShardCopy, log: Log) {
        let now_us = self.now_us;
        let Some(process) = self.process_mut(pid) else { return };
        // A real connection delivers batches in order, so drop any that was overtaken.
        let known = process.batches.get(&copy.id).copied();
        if known.is_some_and(|(_, source, latest)| source == from && latest >= number) {
            return;
        }
        let epoch = process.open_epoch(&copy.to, now_us);
        if process.driver.may_copy(copy.id, copy.epoch).is_err() || epoch != Some(copy.target_epoch)
        {
            return;
        }
        let is_stale_source = known.is_some_and(|(latest, ..)| latest > copy.epoch);
        assert!(!is_stale_source, "a deposed primary of {} is still copying", copy.from);
        process.batches.insert(copy.id, (copy.epoch, from, number));
        let (id, ranges): (u64, Vec<ShardRange>) = (copy.id, copy.ranges.clone());
        let position = self.append(pid, &copy.to, move |target_log| {
            for shard in ranges.iter().flat_map(|range| range.shards()).map(|shard| shard as usize)
            {
                let writes = log.shards[shard].unwrap_or_default().writes;
                target_log.shards[shard] = Some(ShardData { origin: id, writes });
            }
        });
        let effect = Effect::Batch { id, source: from, upto: log.position };
        self.add_in_flight(
            pid,
            &copy.to,
            InFlightWrite { effect, epoch: copy.target_epoch, position: Some(position) },
        );
    }

    /// Sends the target's acknowledgement of a batch to the source.
    pub fn acknowledge_batch(&mut self, target: Pid, source: Pid, id: u64, upto: u64) {
        self.send(target, source, move |c| {
            let Some(process) = c.process_mut(source) else { return };
            if let Some(job) = process.copies.get_mut(&id) {
                (job.confirmed, job.oldest_unacked_us) = (job.confirmed.max(Some(upto)), None);
            }
        });
    }
}
