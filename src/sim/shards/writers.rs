//! Clients that write to shards through each process's routing table and gates.

use super::cluster::{Cluster, SHARDS};
use super::process::{Pid, ShardWord};
use crate::base::{Rng, Token};
use crate::ledger::routes::ShardRun;

/// Number of writers. Each assigns its own sequence numbers per shard.
pub const WRITERS: usize = 3;
/// Maximum number of attempts to reach a shard's primary.
const ATTEMPTS: u32 = 6;
/// Timeout after which a host abandons an unreplicated write.
const PATIENCE_US: u64 = 1_500_000;

/// A client's write.
#[derive(Clone, Copy, Debug)]
pub struct Write {
    pub shard: u32,
    pub writer: usize,
    pub number: u32,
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
pub struct Flight {
    pub effect: Effect,
    pub epoch: Token,
    /// Log position, once the write has been appended.
    pub position: Option<u64>,
}

impl Cluster {
    /// Generates writes for the rest of the run, about one per writer every `pause_us`.
    pub fn write_on(&mut self, pause_us: u64) {
        let mut shard = self.rng.below(u64::from(SHARDS)) as u32;
        // Bias writes towards shards that are migrating.
        let moving = self.table.moves.values().flat_map(|row| row.runs()).next().copied();
        if let Some(run) = moving.filter(|_| self.chance(50)) {
            shard = run.first;
        }
        if self.table.owner(shard).is_some_and(|owner| owner != 0) {
            self.write(shard);
        }
        let wait_us = self.between(1, 2 * pause_us / WRITERS as u64);
        self.later(wait_us, move |c| c.write_on(pause_us));
    }

    /// Sends one write to a shard.
    pub fn write(&mut self, shard: u32) {
        let writer = self.rng.below(WRITERS as u64) as usize;
        let number = &mut self.checks.written[shard as usize][writer];
        *number += 1;
        let write = Write { shard, writer, number: *number, attempts: 0 };
        self.send_write(write);
    }

    /// Looks up the shard's primary on a random process, and sends the write there.
    fn send_write(&mut self, write: Write) {
        if write.attempts >= ATTEMPTS {
            return;
        }
        let write = Write { attempts: write.attempts + 1, ..write };
        let asked = self.rng.below(self.machines.len() as u64) as usize;
        let process = self.machines[asked].process.as_ref();
        let leader = process.and_then(|process| {
            let (driver, table) = (&process.driver, process.driver.table());
            let group = table.groups.get(&table.owner(write.shard)?)?;
            Some(driver.leader(&group.name)?.node.clone())
        });
        let machine = self.machines.iter().find(|machine| Some(&machine.name) == leader.as_ref());
        let to = machine.and_then(|machine| machine.process.as_ref()).map(|process| process.pid);
        let way_us = self.between(50, 500);
        match to {
            Some(pid) => self.on(pid, way_us, move |c| c.enter(pid, write)),
            None => self.later(50_000, move |c| c.send_write(write)),
        }
    }

    /// Tries to admit a write at a process. Parks it if the shard is fenced, and retries it if the
    /// process is not the primary.
    fn enter(&mut self, pid: Pid, write: Write) {
        let now_us = self.now_us;
        let Some(process) = self.process_mut(pid) else { return };
        let group = match process.word(write.shard) {
            ShardWord::Frozen => return process.parked.push(write),
            ShardWord::Open(group) if process.is_open(group, now_us) => group.to_owned(),
            ShardWord::Open(_) | ShardWord::Away => {
                return self.later(20_000, move |c| c.send_write(write));
            }
        };
        let Some(epoch) = process.open_epoch(&group, now_us) else { return };
        self.checks.admitted(&self.table, write.shard);
        let flight = Flight { effect: Effect::Client(write), epoch, position: None };
        let id = self.fly(pid, &group, flight);
        // Model the delay between admission and the log append.
        let most_us = if self.chance(10) { 60_000 } else { 0 }.max(self.terms.write_us);
        let work_us = self.between(10, most_us);
        self.on(pid, work_us, move |c| c.land(pid, &group, id));
    }

    /// Registers an in-flight write and returns its ID.
    pub fn fly(&mut self, pid: Pid, group: &str, flight: Flight) -> u64 {
        let name = group.to_owned();
        let Some(process) = self.process_mut(pid) else { return 0 };
        let id = process.next_number();
        process.gates.entry(name.clone()).or_default().flights.insert(id, flight);
        let patience_us = self.terms.write_us.max(PATIENCE_US);
        self.on(pid, patience_us, move |c| {
            if let Some(gate) = c.process_mut(pid).and_then(|process| process.gates.get_mut(&name))
            {
                gate.flights.remove(&id);
            }
        });
        self.settle(pid, group);
        id
    }

    /// Appends a write to the log, if this host is still the group's primary.
    fn land(&mut self, pid: Pid, group: &str, id: u64) {
        let Some(process) = self.process(pid) else { return };
        let leads = process.hosts.get(group).and_then(|host| host.leads);
        let flight = process.gates.get(group).and_then(|gate| gate.flights.get(&id)).copied();
        let Some(Flight { effect: Effect::Client(write), epoch, .. }) = flight else { return };
        if leads != Some(epoch) {
            return;
        }
        let position = self.append(pid, group, |log| {
            let data = log.shards[write.shard as usize].get_or_insert_default();
            let latest = &mut data.writes[write.writer];
            *latest = write.number.max(*latest);
        });
        let gate = self.process_mut(pid).and_then(|process| process.gates.get_mut(group));
        if let Some(flight) = gate.and_then(|gate| gate.flights.get_mut(&id)) {
            flight.position = Some(position);
        }
        self.settle(pid, group);
    }

    /// Completes the writes that every replica in the ack set has confirmed. A write is
    /// acknowledged only if the lease of its epoch is still valid.
    pub fn settle(&mut self, pid: Pid, group: &str) {
        let now_us = self.now_us;
        let Some(confirmed) = self.confirmed(pid, group) else { return };
        let Some(process) = self.process_mut(pid) else { return };
        let held = process.open_epoch(group, now_us);
        let Some(gate) = process.gates.get_mut(group) else { return };
        let mut ended = Vec::new();
        gate.flights.retain(|_, flight| {
            let is_over = flight.position.is_some_and(|position| position <= confirmed);
            if is_over && held == Some(flight.epoch) {
                ended.push(flight.effect);
            }
            !is_over
        });
        self.is_changed |= !ended.is_empty();
        for effect in ended {
            match effect {
                Effect::Client(write) => self.checks.acknowledged(write, now_us),
                Effect::Batch { id, source, upto } => self.batch_confirmed(pid, source, id, upto),
            }
        }
    }

    /// Retries the parked writes to these shards.
    pub fn unpark(&mut self, pid: Pid, runs: &[ShardRun]) {
        let Some(process) = self.process_mut(pid) else { return };
        let is_free = |write: &Write| runs.iter().any(|run| run.shards().contains(&write.shard));
        let (free, parked) = std::mem::take(&mut process.parked).into_iter().partition(is_free);
        process.parked = parked;
        let free: Vec<Write> = free;
        free.into_iter().for_each(|write| self.enter(pid, write));
    }
}
