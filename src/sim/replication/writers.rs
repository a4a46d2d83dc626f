//! Clients that write to shards through each process's routing table and gates.
//!
//! A shard is *fenced* while a migration pauses writes to it. Writes to a fenced shard are *held*:
//! they wait until the pause ends.

use std::time::Duration;

use super::cluster::{Cluster, SHARDS};
use super::copies::BatchReceipt;
use super::host::{HostRole, StorageFault};
use super::process::{Pid, ShardAccess};
use super::tree::EntryId;
use crate::base::{Rng, Token};
use crate::gate::LogAccess::Written;
use crate::ledger::replication::{Migration, ReplicationMode};
use crate::replication::WriteKind;

/// Maximum number of attempts to reach a shard's primary.
const MAX_ATTEMPTS: u32 = 6;
/// Timeout after which a host abandons an unreplicated write.
const WRITE_TIMEOUT_US: u64 = 1_500_000;

/// What happens when a write is acknowledged.
#[derive(Debug)]
pub enum Effect {
    /// A client's write, with one entry for each shard that it has changed.
    Client(Vec<EntryId>, ReplicationMode),
    Batch(BatchReceipt),
}

/// The ID of a write in flight, and its effect.
pub type PendingWrite = (u64, Effect);

impl Cluster {
    /// Generates writes until [`Cluster::is_writing`] is cleared, about one every `interval_us`.
    pub fn start_writers(&mut self, interval_us: u64) {
        self.is_writing = true;
        self.write_periodically(interval_us);
    }

    fn write_periodically(&mut self, interval_us: u64) {
        if !self.is_writing {
            return;
        }
        let mut shard = self.rng.below(u64::from(SHARDS)) as u32;
        // Bias writes towards shards that are migrating.
        let migrating = self.table.migrations.values().flat_map(|row| row.ranges()).next().copied();
        if let Some(range) = migrating.filter(|_| self.chance(50)) {
            shard = range.first;
        }
        self.write(shard);
        let wait_us = self.random_between(1, 2 * interval_us);
        self.schedule(wait_us, move |c| c.write_periodically(interval_us));
    }

    /// Sends one write to a shard.
    pub fn write(&mut self, shard: u32) {
        self.send_write(shard, MAX_ATTEMPTS);
    }

    /// Looks up the shard's primary on a random process, and sends the write there.
    fn send_write(&mut self, shard: u32, attempts: u32) {
        let Some(attempts) = attempts.checked_sub(1) else { return };
        let lookup_machine = self.rng.below(self.machines.len() as u64) as usize;
        let to = self.machines[lookup_machine].process.as_ref().and_then(|process| {
            let table = process.driver.table();
            let group = table.groups.get(&table.owner(shard)?)?;
            let primary = process.driver.primaries().get(&group.name)?;
            self.pid(table.address(group, &primary.node).parse().ok()?)
        });
        let delay_us = self.random_between(50, 500);
        match to {
            Some(pid) if !self.machines[pid.machine].rejects_clients => {
                self.schedule_on(pid, delay_us, move |c| c.enter(pid, shard, attempts))
            }
            _ => self.schedule(20_000, move |c| c.send_write(shard, attempts)),
        }
    }

    /// Tries to admit a write through a gate. Holds the write if the shard is fenced, and retries
    /// the write if the process is not the primary.
    pub fn enter(&mut self, pid: Pid, shard: u32, attempts: u32) {
        let now_us = self.now_us;
        let Some(process) = self.process_mut(pid) else { return };
        let group = match process.shard_access(shard) {
            ShardAccess::Fenced => return process.held.push(shard),
            ShardAccess::Open(group) if process.is_open(group, now_us) => group.to_owned(),
            ShardAccess::Open(_) | ShardAccess::Remote => {
                return self.schedule(20_000, move |c| c.send_write(shard, attempts));
            }
        };
        self.checks.check_admission(&self.table, shard);
        // Model the delay between admission and the log append.
        let max_us = if self.chance(10) { 60_000 } else { 0 }.max(self.host_params.write_us);
        let work_us = self.random_between(10, max_us);
        self.execute_write(pid, group, Some(shard), work_us);
    }

    /// Starts a write to all shards of a group, such as `FLUSHALL`, if `Shards::enter_all` would
    /// admit it. Returns whether the write was started.
    pub fn write_all(&mut self, group: &str, work_us: u64) -> bool {
        let Some(pid) = self.primary_of(group).and_then(|machine| self.pid(machine)) else {
            return false;
        };
        let is_admitted = self.copying(pid, group).next().is_none();
        if is_admitted {
            self.execute_write(pid, group.to_owned(), None, work_us);
        }
        is_admitted
    }

    /// Returns the migrations that are copying shards from or to a group, according to the routing
    /// table of process `pid`.
    fn copying(&self, pid: Pid, group: &str) -> impl Iterator<Item = &Migration> {
        let table = self.process(pid).unwrap().driver.table();
        let number = table.group(group).map(|row| row.id);
        let shards = table.migrations.values().filter(|row| !row.ranges().is_empty());
        shards.filter(move |row| {
            row.is_abortable() && [row.group(), row.target()].map(Some).contains(&number)
        })
    }

    /// Executes an admitted write to `shard`, or to all of the group's shards if `shard` is `None`.
    pub fn execute_write(&mut self, pid: Pid, group: String, shard: Option<u32>, work_us: u64) {
        let process = self.process(pid).unwrap();
        let (epoch, table) =
            (process.open_epoch(&group, self.now_us).unwrap(), process.driver.table());
        let Some(row) = table.group(&group) else { return };
        let is_written = |s: &u32| shard.map_or(table.owner(*s) == Some(row.id), |only| only == *s);
        let (shards, mode): (Vec<u32>, _) =
            ((0..SHARDS).filter(is_written).collect(), row.settings.mode);
        let id = self.add_in_flight(pid, &group);
        self.schedule_on_storage(pid, work_us, move |c| {
            let has_failed = c.machines[pid.machine].storage_fault == Some(StorageFault::Full);
            c.gate(pid, &group).storage_failures += u64::from(has_failed);
            let is_written = c.role(pid, &group) == HostRole::Primary(epoch) && !has_failed;
            let (mut writes, mut data) = (Vec::new(), c.data(pid.machine, &group));
            let end = is_written.then(|| {
                if shard.is_none() {
                    c.assert_no_copy(pid, &group, epoch);
                }
                for shard in shards {
                    data[shard as usize] =
                        c.checks.record_write(shard, data[shard as usize], epoch);
                    writes.push(data[shard as usize]);
                }
                c.append(pid, &group, |stored| *stored = data)
            });
            if let Some(offset) = end.filter(|_| mode == ReplicationMode::Async) {
                c.host(pid, &group).waiting.extend(writes.iter().map(|write| (offset, *write)));
                c.confirm_majority(pid, &group);
            }
            let write = (id, Effect::Client(writes, mode));
            c.finish_write(pid, &group, write, end, WriteKind::Client);
        });
    }

    /// Asserts that no shard copy from or to the group has started. A write to all shards must not
    /// overlap a copy. On the source group, the copy would miss the write. On the target group, the
    /// write would erase imported data.
    fn assert_no_copy(&self, pid: Pid, group: &str, epoch: Token) {
        let process = self.process(pid).unwrap();
        for row in self.copying(pid, group) {
            let has_started = process.copies.get(&row.id).is_some_and(|j| j.copy.epoch == epoch)
                || process.batches.get(&row.id).is_some_and(|batch| batch.target_epoch == epoch);
            assert!(!has_started, "a write to all shards of {group} overlaps {row:?}");
        }
    }

    /// Takes a permit for a write from an open gate, and returns the write's ID.
    pub fn add_in_flight(&mut self, pid: Pid, group: &str) -> u64 {
        let id = self.process_mut(pid).unwrap().next_id();
        let now_us = self.now_us;
        self.gate(pid, group).enter(id, now_us);
        id
    }

    /// Waits for the replication of a write that ends at offset `end`. `end` is `None` if the write
    /// failed.
    pub fn finish_write(
        &mut self,
        pid: Pid,
        group: &str,
        write: PendingWrite,
        end: Option<u64>,
        kind: WriteKind,
    ) {
        let deadline = Duration::from_micros(self.now_us + WRITE_TIMEOUT_US);
        let gate = self.gate(pid, group);
        let completed = match end {
            Some(end) => {
                let epoch = Token(gate.in_flight[&write.0].0.epoch());
                gate.acks.wait((epoch, Written(end)), kind, deadline, write)
            }
            None => Some((write, false)),
        };
        if gate.acks.is_at_bound() {
            self.process_mut(pid).unwrap().driver.wake_group(group);
            self.schedule_on(pid, 0, move |c| c.poll(pid));
        }
        self.complete_writes(pid, group, Vec::from_iter(completed));
    }

    /// Finishes writes. A replicated write is acknowledged if the lease of its epoch is still
    /// valid.
    pub fn complete_writes(&mut self, pid: Pid, group: &str, writes: Vec<(PendingWrite, bool)>) {
        let now_us = self.now_us;
        for ((id, effect), is_replicated) in writes {
            let is_held = self.gate(pid, group).finish(id, now_us);
            if !is_replicated {
                self.gate(pid, group).acks.record_drops();
            }
            if !is_replicated || !is_held {
                continue;
            }
            self.needs_check = true;
            match effect {
                Effect::Client(writes, mode) => {
                    self.checks.promised_acks += u64::from(!self.primaries.contains_key(group));
                    writes.iter().for_each(|id| self.checks.record_ack(*id, mode, self.now_us));
                }
                Effect::Batch(receipt) => self.confirm_batch(pid, receipt),
            }
        }
    }

    /// Retries the writes that were held because their shard was fenced.
    pub fn retry_held_writes(&mut self, pid: Pid) {
        for shard in std::mem::take(&mut self.process_mut(pid).unwrap().held) {
            self.enter(pid, shard, MAX_ATTEMPTS);
        }
    }
}
