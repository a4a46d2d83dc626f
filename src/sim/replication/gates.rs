//! The gates of a simulated process: the real [`Publisher`] and the real permits, on the machine's
//! virtual clocks. This module makes the calls that `node::gate` makes in production.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::cluster::Cluster;
use super::process::Pid;
use super::writers::PendingWrite;
use crate::base::{Clock, Config, Moment, Result, Status, Token, VirtualClock};
use crate::gate::{
    DenialReason, GateEvent, GateOptions, GatePhase, GateSetup, MemoryEpochs, Permit, PermitView,
    Publisher, Verdict,
};
use crate::ledger::replication::{LogPosition, ReplicaId};
use crate::replication::{AckTracker, NoWrites, WriteActivity, WritePath, WritePaths};

/// The clocks of a machine, as functions of virtual time.
#[derive(Clone, Copy, Debug)]
pub struct MachineClock {
    pub offset_us: u64,
    /// Rate of CLOCK_MONOTONIC_RAW.
    pub percent: u64,
    /// How much slower CLOCK_BOOTTIME runs, because NTP is slewing it.
    pub slew_percent: u64,
}

impl MachineClock {
    pub fn local_us(self, now_us: u64) -> u64 {
        now_us * self.percent / 100 + self.offset_us
    }

    pub fn moment(self, now_us: u64) -> Moment {
        let raw_ns = self.local_us(now_us) * 1_000;
        Moment { boottime_ns: raw_ns / 100 * (100 - self.slew_percent), raw_ns }
    }

    /// Returns the virtual time in which CLOCK_BOOTTIME advances by at least `boottime_ns`.
    pub fn delay_us(self, boottime_ns: u64) -> u64 {
        // `local_us` rounds down, by less than two virtual microseconds.
        (boottime_ns * 10).div_ceil(self.percent * (100 - self.slew_percent)) + 2
    }

    /// Returns the virtual time at which the clocks showed `moment`.
    pub fn virtual_us(self, moment: Moment) -> u64 {
        ((moment.raw_ns / 1_000 - self.offset_us) * 100).div_ceil(self.percent)
    }
}

/// What a lock or a set of promises allows a gate.
#[derive(Clone, Copy, Debug)]
pub struct LeaseTerms {
    pub epoch: Token,
    pub ttl_us: u64,
    /// The virtual time from which the TTL counts.
    pub sent_us: u64,
}

/// The gate of a group.
#[derive(Debug)]
pub struct GateState {
    /// The permit and admission time of each write in flight.
    pub in_flight: BTreeMap<u64, (Permit, u64)>,
    pub storage_failures: u64,
    pub acks: AckTracker<PendingWrite>,
    publisher: Publisher,
    clock: MachineClock,
    /// The clock that the gate's writers read.
    writers_clock: VirtualClock,
    /// Stands for a write of the latest epoch that could finish at any time.
    slowest_write: PermitView,
    /// Whether the keeper's next round is scheduled.
    is_kept: bool,
}

impl GateState {
    fn new(group: &str, clock: MachineClock, now_us: u64) -> GateState {
        let now = clock.moment(now_us);
        let writers_clock = VirtualClock::new(now.boottime_ns);
        let setup = GateSetup {
            name: group.to_owned(),
            options: GateOptions::from_config(&Config::new()).unwrap(),
            epochs: Arc::new(MemoryEpochs::default()),
            injected: Some(Arc::new(writers_clock.clone())),
        };
        GateState {
            in_flight: BTreeMap::new(),
            storage_failures: 0,
            acks: AckTracker::default(),
            publisher: Publisher::new(setup, now, &mut Vec::new()).unwrap(),
            clock,
            writers_clock,
            slowest_write: PermitView::default(),
            is_kept: false,
        }
    }

    /// Moves the writers' clock to `now_us`.
    fn advance(&self, now_us: u64) -> Moment {
        let now = self.clock.moment(now_us);
        self.writers_clock.advance(now.boottime_ns - self.writers_clock.boottime_ns());
        now
    }

    /// Returns the epoch under which the gate admits writes.
    pub fn open_epoch(&self, now_us: u64) -> Option<Token> {
        self.advance(now_us);
        self.publisher.cell().check().ok().map(Token)
    }

    /// Returns the epoch of which the gate would let a write be acknowledged.
    pub fn confirming_epoch(&self, now_us: u64) -> Option<Token> {
        self.advance(now_us);
        self.slowest_write.check().ok().map(|()| Token(self.slowest_write.epoch()))
    }

    /// Admits the write `id`. The gate must be open.
    pub fn enter(&mut self, id: u64, now_us: u64) {
        self.advance(now_us);
        self.in_flight.insert(id, (self.publisher.cell().enter().unwrap(), now_us));
    }

    /// Ends the write `id`, and returns whether it may be acknowledged.
    pub fn finish(&mut self, id: u64, now_us: u64) -> bool {
        self.advance(now_us);
        self.in_flight.remove(&id).is_some_and(|(permit, _)| permit.finish() == Verdict::Held)
    }
}

impl Drop for GateState {
    fn drop(&mut self) {
        self.in_flight.clear();
        self.publisher.close(&mut Vec::new());
        self.publisher.cell().free_pages();
    }
}

/// A process's gates at one time.
pub struct GateView<'a> {
    pub gates: &'a BTreeMap<String, GateState>,
    pub now_us: u64,
}

impl WritePaths for GateView<'_> {
    fn of(&self, group: &str) -> Box<dyn WritePath + '_> {
        let Some(gate) = self.gates.get(group) else { return Box::new(NoWrites) };
        Box::new(GateWriters { gate, now_us: self.now_us })
    }
}

struct GateWriters<'a> {
    gate: &'a GateState,
    now_us: u64,
}

impl GateWriters<'_> {
    fn permit_age(&self, index: usize) -> Duration {
        let permit = self.gate.in_flight.values().nth(index);
        Duration::from_micros(permit.map_or(0, |(_, at_us)| self.now_us - at_us))
    }
}

impl WritePath for GateWriters<'_> {
    fn confirmed(&self, replica: ReplicaId) -> Option<LogPosition> {
        self.gate.acks.confirmed(replica)
    }

    fn confirmation_times(&self) -> BTreeMap<ReplicaId, Duration> {
        self.gate.acks.confirmation_times()
    }

    fn activity(&self) -> WriteActivity {
        WriteActivity {
            has_permits: !self.gate.in_flight.is_empty(),
            storage_failures: self.gate.storage_failures,
            oldest_permit: self.permit_age(0),
            is_open: self.gate.open_epoch(self.now_us).is_some(),
            ..self.gate.acks.activity()
        }
    }

    fn second_oldest_permit(&self, _: Duration) -> Duration {
        self.permit_age(1)
    }
}

impl Cluster {
    /// Returns a group's gate, which is created on first use.
    pub fn gate(&mut self, pid: Pid, group: &str) -> &mut GateState {
        let (clock, now_us) = (self.machines[pid.machine].clock, self.now_us);
        let gates = &mut self.process_mut(pid).unwrap().gates;
        gates.entry(group.to_owned()).or_insert_with(|| GateState::new(group, clock, now_us))
    }

    /// Makes one call to a gate's publisher.
    pub fn step_gate<R>(
        &mut self,
        pid: Pid,
        group: &str,
        step: impl FnOnce(&mut Publisher, Moment, &mut Vec<GateEvent>) -> R,
    ) -> R {
        let now_us = self.now_us;
        let gate = self.gate(pid, group);
        let (before, now) = (gate.open_epoch(now_us), gate.advance(now_us));
        let result = step(&mut gate.publisher, now, &mut Vec::new());
        let has_opened = gate.open_epoch(now_us).is_some_and(|epoch| Some(epoch) != before);
        if has_opened {
            gate.slowest_write = gate.publisher.cell().enter().unwrap().view();
        }
        if !gate.is_kept && gate.publisher.remaining_ns(now) > 0 {
            gate.is_kept = true;
            self.keep_gate(pid, group.to_owned());
        }
        self.needs_check |= has_opened;
        result
    }

    /// Runs the keeper's rounds for as long as a gate has a lease. They stop with the process.
    fn keep_gate(&mut self, pid: Pid, group: String) {
        let (next_ns, remaining_ns) = self.step_gate(pid, &group, |publisher, now, events| {
            (publisher.tick(now, events), publisher.remaining_ns(now))
        });
        if remaining_ns == 0 {
            self.gate(pid, &group).is_kept = false;
        } else {
            self.schedule_on(pid, next_ns / 1_000, move |c| c.keep_gate(pid, group));
        }
    }

    /// Opens a gate, or extends its lease. A gate that is draining stays closed.
    pub fn grant(&mut self, pid: Pid, group: &str, terms: LeaseTerms) -> Result<()> {
        let sent = self.machines[pid.machine].clock.moment(terms.sent_us);
        self.step_gate(pid, group, |publisher, now, events| {
            let reply = publisher.grant(terms.epoch.0, terms.ttl_us * 1_000, sent, now, events)?;
            let is_granted = reply.accepted || publisher.phase() == GatePhase::Draining;
            if is_granted { Ok(()) } else { Err(Status::NotHolder.into()) }
        })
    }

    /// Closes a gate that has lost its lock, unless promises keep it open.
    pub fn end_lock_lease(&mut self, pid: Pid, group: &str, promised: Option<LeaseTerms>) {
        let clock = self.machines[pid.machine].clock;
        self.step_gate(pid, group, |publisher, now, events| {
            let is_promised = promised.is_some_and(|LeaseTerms { epoch, ttl_us, sent_us }| {
                publisher.shorten(epoch.0, ttl_us * 1_000, clock.moment(sent_us), now, events)
            });
            if !is_promised {
                publisher.revoke(DenialReason::Expired, events).unwrap();
            }
        });
    }
}
