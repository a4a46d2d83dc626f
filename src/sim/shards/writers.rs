//! Clients that write to shards through each process's routing table and gates.

use super::cluster::{Cluster, SHARDS};
use super::process::{Pid, ShardAccess};
use crate::base::{Rng, Token};
use crate::ledger::routes::ShardRange;

/// Number of writers. Each assigns its own sequence numbers per shard.
pub const WRITERS: usize = 3;
/// Maximum number of attempts to reach a shard's primary.
const MAX_ATTEMPTS: u32 = 6;
/// Timeout after which a host abandons an unreplicated write.
const WRITE_TIMEOUT_US: u64 = 1_500_000;

/// A client's write.
#[derive(Clone, Copy, Debug)]
pub struct Write {
    pub shard: u32,
    pub writer: usize,
    pub seq: u32,
    /// Number of send attempts so far.
    attempts: u32,
}

/// The payload of a write that a gate has admitted.
#[derive(Clone, Copy, Debug)]
pub enum Effect {
    Client(Write),
    /// A copy batch that contains all data up to position `upto` of the source's log.
    Batch {
        id: u64,
        source: Pid,
        upto: u64,
    },
}

/// A write in flight.
#[derive(Clone, Copy, Debug)]
pub struct InFlightWrite {
    pub effect: Effect,
    pub epoch: Token,
    /// Log position, once the write has been appended.
    pub position: Option<u64>,
}

impl Cluster {
    /// Generates writes for the rest of the run, about one per writer every `interval_us`.
    pub fn start_writers(&mut self, interval_us: u64) {
        let mut shard = self.rng.below(u64::from(SHARDS)) as u32;
        // Bias writes towards shards that are migrating.
        let migrating = self.table.migrations.values().flat_map(|row| row.ranges()).next().copied();
        if let Some(range) = migrating.filter(|_| self.chance(50)) {
            shard = range.first;
        }
        if self.table.owner(shard).is_some_and(|owner| owner != 0) {
            self.write(shard);
        }
        let wait_us = self.random_between(1, 2 * interval_us / WRITERS as u64);
        self.schedule(wait_us, move |c| c.start_writers(interval_us));
    }

    /// Sends one write to a shard.
    pub fn write(&mut self, shard: u32) {
        let writer = self.rng.below(WRITERS as u64) as usize;
        let seq = &mut self.checks.written[shard as usize][writer];
        *seq += 1;
        let write = Write { shard, writer, seq: *seq, attempts: 0 };
        self.send_write(write);
    }

    /// Looks up the shard's primary on a random process, and sends the write there.
    fn send_write(&mut self, write: Write) {
        if write.attempts >= MAX_ATTEMPTS {
            return;
        }
        let write = Write { attempts: write.attempts + 1, ..write };
        let lookup_machine = self.rng.below(self.machines.len() as u64) as usize;
        let process = self.machines[lookup_machine].process.as_ref();
        let primary = process.and_then(|process| {
            let (driver, table) = (&process.driver, process.driver.table());
            let group = table.groups.get(&table.owner(write.shard)?)?;
            Some(driver.primary(&group.name)?.node.clone())
        });
        let machine = self.machines.iter().find(|machine| Some(&machine.name) == primary.as_ref());
        let to = machine.and_then(|machine| machine.process.as_ref()).map(|process| process.pid);
        let delay_us = self.random_between(50, 500);
        match to {
            Some(pid) => self.schedule_on(pid, delay_us, move |c| c.enter(pid, write)),
            None => self.schedule(50_000, move |c| c.send_write(write)),
        }
    }

    /// Tries to admit a write through a gate. Parks it if the shard is fenced, and retries it if
    /// the process is not the primary.
    fn enter(&mut self, pid: Pid, write: Write) {
        let now_us = self.now_us;
        let Some(process) = self.process_mut(pid) else { return };
        let group = match process.shard_access(write.shard) {
            ShardAccess::Fenced => return process.parked.push(write),
            ShardAccess::Open(group) if process.is_open(group, now_us) => group.to_owned(),
            ShardAccess::Open(_) | ShardAccess::Remote => {
                return self.schedule(20_000, move |c| c.send_write(write));
            }
        };
        let Some(epoch) = process.open_epoch(&group, now_us) else { return };
        self.checks.check_admission(&self.table, write.shard);
        let in_flight_write =
            InFlightWrite { effect: Effect::Client(write), epoch, position: None };
        let id = self.add_in_flight(pid, &group, in_flight_write);
        // Model the delay between admission and the log append.
        let max_us = if self.chance(10) { 60_000 } else { 0 }.max(self.host_params.write_us);
        let work_us = self.random_between(10, max_us);
        self.schedule_on(pid, work_us, move |c| c.append_write(pid, &group, id));
    }

    /// Registers an in-flight write and returns its ID.
    pub fn add_in_flight(&mut self, pid: Pid, group: &str, in_flight_write: InFlightWrite) -> u64 {
        let name = group.to_owned();
        let Some(process) = self.process_mut(pid) else { return 0 };
        let id = process.next_id();
        process.gates.entry(name.clone()).or_default().in_flight.insert(id, in_flight_write);
        let timeout_us = self.host_params.write_us.max(WRITE_TIMEOUT_US);
        self.schedule_on(pid, timeout_us, move |c| {
            if let Some(gate) = c.process_mut(pid).and_then(|process| process.gates.get_mut(&name))
            {
                gate.in_flight.remove(&id);
            }
        });
        self.complete_writes(pid, group);
        id
    }

    /// Appends a write to the log, if this host is still the group's primary.
    fn append_write(&mut self, pid: Pid, group: &str, id: u64) {
        let Some(process) = self.process(pid) else { return };
        let primary_epoch = process.hosts.get(group).and_then(|host| host.primary_epoch);
        let in_flight_write =
            process.gates.get(group).and_then(|gate| gate.in_flight.get(&id)).copied();
        let Some(InFlightWrite { effect: Effect::Client(write), epoch, .. }) = in_flight_write
        else {
            return;
        };
        if primary_epoch != Some(epoch) {
            return;
        }
        let position = self.append(pid, group, |log| {
            let data = log.shards[write.shard as usize].get_or_insert_default();
            let latest = &mut data.writes[write.writer];
            *latest = write.seq.max(*latest);
        });
        let gate = self.process_mut(pid).and_then(|process| process.gates.get_mut(group));
        if let Some(in_flight_write) = gate.and_then(|gate| gate.in_flight.get_mut(&id)) {
            in_flight_write.position = Some(position);
        }
        self.complete_writes(pid, group);
    }

    /// Completes the writes that every replica in the ack set has confirmed. A write is
    /// acknowledged only if the lease of its epoch is still valid.
    pub fn complete_writes(&mut self, pid: Pid, group: &str) {
        let now_us = self.now_us;
        let Some(confirmed) = self.confirmed_position(pid, group) else { return };
        let Some(process) = self.process_mut(pid) else { return };
        let open_epoch = process.open_epoch(group, now_us);
        let Some(gate) = process.gates.get_mut(group) else { return };
        let mut completed = Vec::new();
        gate.in_flight.retain(|_, in_flight_write| {
            let is_replicated =
                in_flight_write.position.is_some_and(|position| position <= confirmed);
            if is_replicated && open_epoch == Some(in_flight_write.epoch) {
                completed.push(in_flight_write.effect);
            }
            !is_replicated
        });
        self.needs_check |= !completed.is_empty();
        for effect in completed {
            match effect {
                Effect::Client(write) => self.checks.record_ack(write, now_us),
                Effect::Batch { id, source, upto } => self.acknowledge_batch(pid, source, id, upto),
            }
        }
    }

    /// Retries the parked writes to these shards.
    pub fn unpark(&mut self, pid: Pid, ranges: &[ShardRange]) {
        let Some(process) = self.process_mut(pid) else { return };
        let is_unparked =
            |write: &Write| ranges.iter().any(|range| range.shards().contains(&write.shard));
        let (unparked, parked) =
            std::mem::take(&mut process.parked).into_iter().partition(is_unparked);
        process.parked = parked;
        let unparked: Vec<Write> = unparked;
        unparked.into_iter().for_each(|write| self.enter(pid, write));
    }
}
