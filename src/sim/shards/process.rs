//! Model of a node's process: it maintains a session, group leases and gates, and executes the
//! commands of the real shard driver.

use std::collections::BTreeMap;

use super::cluster::Cluster;
use super::host::{CopyJob, Disk, HostGroup};
use super::writers::{Flight, Write};
use crate::base::{Error, Key, Rng, SeededRng, SessionId, Status, Token};
use crate::ledger::routes::{DriveOp, KeptData, MoveStep, RouteOp, office_of};
use crate::ledger::{ComponentOp, ComponentOutcome, GranterLock, Op, Outcome, Spec};
use crate::shards::{CallAnswer, CallId, DriverCommand, HostCall, ShardDriver};

/// TTL of a group's lease.
pub const OFFICE_US: u64 = 2_000_000;
/// Session TTL.
const SESSION_US: u64 = 6_000_000;
const RENEWAL_US: u64 = 500_000;
/// Timeout for a proposal.
const ANSWER_US: u64 = 400_000;
/// Timeout for draining writes before a switchover.
const DRAIN_US: u64 = 1_000_000;
/// Campaign backoff after declining a lease.
const DECLINED_US: u64 = 1_000_000;

/// Identifies a process by machine and start count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pid {
    pub machine: usize,
    pub start: u32,
}

/// A machine and its disks. Each fault field holds the time at which that fault stops.
#[derive(Debug)]
pub struct Machine {
    pub name: String,
    pub process: Option<Process>,
    starts: u32,
    /// When the latest process first read the table.
    pub started_us: u64,
    /// Offset of the machine's clock from virtual time.
    clock_us: u64,
    pub disks: BTreeMap<String, Disk>,
    /// The process is paused until this time.
    pub stopped_us: u64,
    /// The machine is partitioned from the ledger until this time.
    pub cut_us: u64,
    /// The machine is partitioned from other hosts until this time.
    pub mute_us: u64,
    /// Table updates are delayed until this time.
    pub slow_us: u64,
}

impl Machine {
    pub fn new(number: usize, rng: &mut SeededRng) -> Machine {
        Machine {
            name: format!("n{number}"),
            process: None,
            starts: 0,
            started_us: 0,
            clock_us: rng.below(1 << 40),
            disks: BTreeMap::new(),
            stopped_us: 0,
            cut_us: 0,
            mute_us: 0,
            slow_us: 0,
        }
    }
}

/// A campaign for a group's lease, and the resulting grant.
#[derive(Debug)]
pub struct Office {
    /// ID of the acquire request.
    req: u64,
    pub token: Option<Token>,
    /// The holder's local lease deadline.
    until_us: u64,
}

/// The gate of a group.
#[derive(Debug, Default)]
pub struct GateState {
    /// The epoch under which the gate is open.
    epoch: Option<Token>,
    is_drained: bool,
    /// Admitted writes that are still in flight.
    pub flights: BTreeMap<u64, Flight>,
}

/// A shard's state in a process's routing table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShardWord<'a> {
    Away,
    Frozen,
    Open(&'a str),
}

#[derive(Debug)]
pub struct Process {
    pub pid: Pid,
    pub name: String,
    pub driver: ShardDriver,
    /// 0 while no session is open.
    pub session: SessionId,
    /// Send time of the last acknowledged renewal.
    renewed_us: u64,
    pub offices: BTreeMap<String, Office>,
    pub gates: BTreeMap<String, GateState>,
    pub hosts: BTreeMap<String, HostGroup>,
    pub copies: BTreeMap<u64, CopyJob>,
    /// Source epoch, source process and sequence number of each migration's latest batch.
    pub batches: BTreeMap<u64, (Token, Pid, u64)>,
    pub parked: Vec<Write>,
    /// Shared ID counter for requests and writes.
    pub last_number: u64,
    wake_us: u64,
}

impl Process {
    /// Returns whether a group's gate admits writes.
    pub fn is_open(&self, group: &str, now_us: u64) -> bool {
        self.gates.get(group).is_some_and(|gate| !gate.is_drained)
            && self.open_epoch(group, now_us).is_some()
    }

    /// Returns the epoch under which a group's writes can be acknowledged, if the lease is valid.
    pub fn open_epoch(&self, group: &str, now_us: u64) -> Option<Token> {
        let office = self.offices.get(group).filter(|office| now_us < office.until_us)?;
        let epoch = self.gates.get(group)?.epoch?;
        (office.token == Some(epoch)).then_some(epoch)
    }

    pub fn word(&self, shard: u32) -> ShardWord<'_> {
        let table = self.driver.table();
        let group = table.owner(shard).and_then(|owner| table.groups.get(&owner));
        let own = group.filter(|group| group.member(&self.name).is_some());
        let Some(group) = own else { return ShardWord::Away };
        let is_fenced = table.moves.values().any(|row| {
            row.step == MoveStep::Fence && row.runs().iter().any(|r| r.shards().contains(&shard))
        });
        if is_fenced { ShardWord::Frozen } else { ShardWord::Open(&group.name) }
    }

    pub fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }
}

fn proposed(outcome: Outcome) -> CallAnswer {
    match outcome {
        Outcome::Component(ComponentOutcome::Routes(outcome)) => CallAnswer::Proposed(outcome),
        other => CallAnswer::Failed(Error::new(Status::Expired, format!("{other:?}"))),
    }
}

/// A condition polled by a pending call. Returns the call's result once the condition holds.
type Check = Box<dyn FnMut(&mut Cluster) -> Option<CallAnswer>>;

impl Cluster {
    pub fn process(&self, pid: Pid) -> Option<&Process> {
        self.machines[pid.machine].process.as_ref().filter(|process| process.pid == pid)
    }

    pub fn process_mut(&mut self, pid: Pid) -> Option<&mut Process> {
        self.machines[pid.machine].process.as_mut().filter(|process| process.pid == pid)
    }

    /// Returns the time on a machine's own clock, in microseconds.
    pub fn local_us(&self, pid: Pid) -> u64 {
        self.now_us + self.machines[pid.machine].clock_us
    }

    /// Starts a process on a machine, unless one is running.
    pub fn start(&mut self, machine: usize) {
        let (options, host) = (self.options.clone(), &mut self.machines[machine]);
        if host.process.is_some() {
            return;
        }
        host.starts += 1;
        let pid = Pid { machine, start: host.starts };
        host.process = Some(Process {
            pid,
            name: host.name.clone(),
            driver: ShardDriver::new(&host.name, options),
            session: SessionId(0),
            renewed_us: 0,
            offices: BTreeMap::new(),
            gates: BTreeMap::new(),
            hosts: BTreeMap::new(),
            copies: BTreeMap::new(),
            batches: BTreeMap::new(),
            parked: Vec::new(),
            last_number: 0,
            wake_us: u64::MAX,
        });
        host.stopped_us = 0;
        self.open_session(pid);
        // Read the full table once before starting to watch it.
        let way_us = 2 * self.way_to_ledger(pid);
        self.on(pid, way_us, move |c| {
            let (table, clock_ms) = (c.table.clone(), c.ledger.clock_ms());
            c.machines[machine].started_us = c.now_us;
            let groups: Vec<String> = c.machines[machine].disks.keys().cloned().collect();
            let now_us = c.local_us(pid);
            let Some(process) = c.process_mut(pid) else { return };
            process.driver.replace(table, clock_ms, now_us);
            groups.iter().for_each(|group| process.driver.keep(group));
            c.table_changed(pid);
            c.watch(pid, 0);
        });
    }

    // ---- session -------------------------------------------------------------------------------

    /// Sends an operation in the process's session, and calls `then` with the response.
    fn ask(&mut self, pid: Pid, op: Op, then: impl FnOnce(&mut Cluster, Outcome) + 'static) {
        let Some(process) = self.process(pid) else { return };
        let (session, way_us) = (process.session, self.way_to_ledger(pid));
        self.later(way_us, move |c| {
            let outcome = c.apply(session, op);
            let way_us = c.way_to_ledger(pid);
            c.on(pid, way_us, move |c| then(c, outcome));
        });
    }

    fn open_session(&mut self, pid: Pid) {
        let nonce = u128::from(self.rng.next_u64()) + 1;
        let name = self.machines[pid.machine].name.clone();
        let (sent_us, ttl_ms) = (self.now_us, (SESSION_US / 1_000) as u32);
        self.ask(pid, Op::OpenSession { nonce, name, ttl_ms }, move |c, outcome| {
            let Outcome::Session { id, .. } = outcome else { panic!("{outcome:?}") };
            let Some(process) = c.process_mut(pid) else { return };
            (process.session, process.renewed_us) = (id, sent_us);
            process.driver.set_session(id);
            let groups: Vec<String> = process.offices.keys().cloned().collect();
            c.poll(pid);
            groups.iter().for_each(|group| c.campaign(pid, group));
            c.on(pid, RENEWAL_US, move |c| c.renew(pid));
        });
    }

    /// Registers the node.
    fn join(&mut self, pid: Pid, call: CallId, seen: u64, data: KeptData) {
        let address = self.machines[pid.machine].name.clone();
        let labels = BTreeMap::from([("zone".to_owned(), format!("z{}", pid.machine % 3))]);
        let process = u64::from(pid.start) << 8 | pid.machine as u64;
        let op = RouteOp::Join { address, labels, weight: 1_000, room: 0, process, seen, data };
        self.ask(pid, Op::Component(ComponentOp::Routes(op)), move |c, outcome| {
            c.answer(pid, call, proposed(outcome));
        });
    }

    fn renew(&mut self, pid: Pid) {
        let sent_us = self.now_us;
        self.ask(pid, Op::RenewSession, move |c, outcome| {
            let now_us = c.now_us;
            let Some(process) = c.process_mut(pid) else { return };
            let is_renewed = matches!(outcome, Outcome::Renewed { .. });
            if is_renewed {
                process.renewed_us = sent_us;
            } else {
                process.session = SessionId(0);
                process.driver.set_session(SessionId(0));
            }
            let mut lost = Vec::new();
            for office in process.offices.values_mut() {
                // A renewal cannot revive a lease that has already expired locally.
                if is_renewed && now_us < office.until_us {
                    office.until_us = sent_us + OFFICE_US;
                } else {
                    lost.extend(office.token);
                }
            }
            for token in lost {
                c.give_back(pid, token);
                c.lost(pid, token);
            }
            if is_renewed {
                c.on(pid, RENEWAL_US, move |c| c.renew(pid));
            } else {
                c.open_session(pid);
            }
        });
    }

    // ---- leases --------------------------------------------------------------------------------

    fn campaign(&mut self, pid: Pid, group: &str) {
        let Some(key) = office_of(group) else { return };
        let Some(process) = self.process_mut(pid) else { return };
        let req = process.next_number();
        let Some(office) = process.offices.get_mut(group) else { return };
        *office = Office { req, token: None, until_us: 0 };
        if process.session.0 == 0 {
            return;
        }
        let spec = Spec { ttl_ms: (OFFICE_US / 1_000) as u32, ..Spec::default() };
        let op = Op::Acquire { key, spec, wait_ms: Some(u64::MAX), req };
        self.ask(pid, op, move |c, outcome| {
            if let Outcome::Granted { token, .. } = outcome {
                c.granted(pid, req, token);
            }
        });
    }

    /// Campaigns again after a delay, unless a newer campaign has started by then.
    fn campaign_later(&mut self, pid: Pid, group: &str, pause_us: u64) {
        let Some(office) = self.process_mut(pid).and_then(|p| p.offices.get_mut(group)) else {
            return;
        };
        (office.token, office.until_us) = (None, 0);
        let (group, req) = (group.to_owned(), office.req);
        self.on(pid, pause_us, move |c| {
            let office = c.process(pid).and_then(|process| process.offices.get(&group));
            if office.is_some_and(|office| office.req == req && office.token.is_none()) {
                c.campaign(pid, &group);
            }
        });
    }

    pub fn granted(&mut self, pid: Pid, req: u64, token: Token) {
        let (now_us, local_us) = (self.now_us, self.local_us(pid));
        let Some(process) = self.process_mut(pid) else { return };
        let until_us = process.renewed_us + OFFICE_US;
        let won = process.offices.iter_mut().find(|(_, office)| office.req == req);
        let Some((group, office)) = won.filter(|_| now_us < until_us) else {
            // The campaign was withdrawn, or the lease has already expired locally.
            self.give_back(pid, token);
            return self.retry_campaign(pid, req);
        };
        (office.token, office.until_us) = (Some(token), until_us);
        process.driver.elected(group, token, local_us);
        self.poll(pid);
    }

    fn retry_campaign(&mut self, pid: Pid, req: u64) {
        let Some(process) = self.process(pid) else { return };
        let group = process.offices.iter().find(|(_, office)| office.req == req);
        if let Some(group) = group.map(|(group, _)| group.clone()) {
            self.campaign_later(pid, &group, 10_000);
        }
    }

    fn give_back(&mut self, pid: Pid, token: Token) {
        let groups = self.table.groups.values();
        let keys: Vec<_> = groups.filter_map(|group| office_of(&group.name)).collect();
        let held = |key: &&Key| {
            self.ledger.lock(key).is_some_and(|lock| lock.holders.iter().any(|h| h.token == token))
        };
        if let Some(key) = keys.iter().find(held).cloned() {
            self.ask(pid, Op::Release { key, token }, |_, _| {});
        }
    }

    /// Handles the loss of a lease, and campaigns for it again.
    pub fn lost(&mut self, pid: Pid, token: Token) {
        let Some(process) = self.process_mut(pid) else { return };
        let held = process.offices.iter().find(|(_, office)| office.token == Some(token));
        let Some(group) = held.map(|(group, _)| group.clone()) else { return };
        process.driver.lost(&group, token);
        self.campaign_later(pid, &group, 5_000);
        self.poll(pid);
    }

    // ---- driver --------------------------------------------------------------------------------

    /// Polls the driver after its table has changed.
    pub fn table_changed(&mut self, pid: Pid) {
        let Some(process) = self.process(pid) else { return };
        let table = process.driver.table();
        let sealed = table.moves.values().filter(|row| {
            row.step == MoveStep::Fence && process.driver.office(row.group()).is_some()
        });
        let sealed: Vec<_> = sealed.map(|row| (row.id, row.attempt)).collect();
        let groups: Vec<String> = process.gates.keys().cloned().collect();
        self.checks.sealed.extend(sealed);
        self.is_changed = true;
        groups.iter().for_each(|group| self.settle(pid, group));
        self.poll(pid);
    }

    pub fn poll(&mut self, pid: Pid) {
        let (now_us, local_us) = (self.now_us, self.local_us(pid));
        let Some(process) = self.process_mut(pid) else { return };
        let (commands, wake_us) = process.driver.poll(local_us);
        if wake_us != u64::MAX {
            let delay_us = wake_us.saturating_sub(local_us).max(100);
            let at_us = now_us + delay_us;
            if at_us < process.wake_us || process.wake_us <= now_us {
                process.wake_us = at_us;
                self.on(pid, delay_us, move |c| {
                    if c.process(pid).is_some_and(|process| process.wake_us == at_us) {
                        c.poll(pid);
                    }
                });
            }
        }
        for command in commands {
            self.carry_out(pid, command);
        }
    }

    pub fn answer(&mut self, pid: Pid, call: CallId, answer: CallAnswer) {
        let local_us = self.local_us(pid);
        if let Some(process) = self.process_mut(pid) {
            process.driver.answer(call, answer, local_us);
            self.poll(pid);
        }
    }

    /// Polls `check` and completes the call with its result, or with a timeout error.
    pub fn answer_when(
        &mut self,
        pid: Pid,
        call: CallId,
        timeout_us: u64,
        check: impl FnMut(&mut Cluster) -> Option<CallAnswer> + 'static,
    ) {
        self.look_again(pid, call, self.now_us + timeout_us, 500, Box::new(check));
    }

    fn look_again(
        &mut self,
        pid: Pid,
        call: CallId,
        until_us: u64,
        pause_us: u64,
        mut check: Check,
    ) {
        match check(self) {
            Some(answer) => self.answer(pid, call, answer),
            None if self.now_us >= until_us => {
                self.answer(pid, call, CallAnswer::Failed(Status::Timeout.into()));
            }
            None => self.on(pid, pause_us, move |c| {
                c.look_again(pid, call, until_us, (pause_us * 5 / 4).min(10_000), check);
            }),
        }
    }

    fn carry_out(&mut self, pid: Pid, command: DriverCommand) {
        if !matches!(command, DriverCommand::Host(_, HostCall::Replication { .. })) {
            self.note(format_args!("n{} {command:?}", pid.machine + 1));
        }
        match command {
            DriverCommand::Campaign { group } => {
                let Some(process) = self.process_mut(pid) else { return };
                process.offices.insert(group.clone(), Office { req: 0, token: None, until_us: 0 });
                self.campaign(pid, &group);
            }
            DriverCommand::Withdraw { group } => self.withdraw(pid, &group),
            DriverCommand::Refresh(call) => {
                let way_us = self.way_to_ledger(pid);
                self.later(way_us, move |c| {
                    let (table, clock_ms) = (c.table.clone(), c.ledger.clock_ms());
                    let way_us = c.way_to_ledger(pid);
                    c.on(pid, way_us, move |c| {
                        let now_us = c.local_us(pid);
                        if let Some(process) = c.process_mut(pid) {
                            process.driver.replace(table, clock_ms, now_us);
                        }
                        c.answer(pid, call, CallAnswer::Done);
                        c.table_changed(pid);
                    });
                });
            }
            DriverCommand::Join { call, seen, data } => self.join(pid, call, seen, data),
            DriverCommand::Observe { group, epoch, .. } => {
                let gate = self.process_mut(pid).and_then(|process| process.gates.get_mut(&group));
                if let Some(gate) = gate
                    && gate.epoch.is_some_and(|own| own < epoch)
                {
                    gate.epoch = None;
                }
            }
            DriverCommand::Open { call, group, epoch } => {
                // Model the time that it takes to persist the epoch.
                let store_us = self.between(500, 3_000);
                self.on(pid, store_us, move |c| {
                    let now_us = c.now_us;
                    let Some(process) = c.process_mut(pid) else { return };
                    let office = process.offices.get(&group);
                    let held =
                        office.is_some_and(|o| o.token == Some(epoch) && now_us < o.until_us);
                    let answer = if held {
                        let gate = process.gates.entry(group).or_default();
                        (gate.epoch, gate.is_drained) = (Some(epoch), false);
                        c.is_changed = true;
                        CallAnswer::Done
                    } else {
                        CallAnswer::Failed(Status::NotHolder.into())
                    };
                    c.answer(pid, call, answer);
                });
            }
            DriverCommand::Decline { group, epoch } => {
                let office = self.process(pid).and_then(|process| process.offices.get(&group));
                if office.is_some_and(|office| office.token == Some(epoch)) {
                    self.give_back(pid, epoch);
                    self.campaign_later(pid, &group, DECLINED_US);
                }
            }
            DriverCommand::HandOver { call, group, to } => self.hand_over(pid, call, group, to),
            DriverCommand::Grace { call, group, timeout_ms } => {
                let gate = self.process(pid).and_then(|process| process.gates.get(&group));
                let before: Vec<u64> =
                    gate.map_or_else(Vec::new, |g| g.flights.keys().copied().collect());
                self.answer_when(pid, call, timeout_ms * 1_000, move |c| {
                    let gate = c.process(pid)?.gates.get(&group);
                    let is_over = |id: &u64| gate.is_none_or(|gate| !gate.flights.contains_key(id));
                    before.iter().all(is_over).then_some(CallAnswer::Done)
                });
            }
            DriverCommand::Host(call, host_call) => self.call_host(pid, call, host_call),
            DriverCommand::Propose { call, group, epoch, step } => {
                self.propose(pid, call, &group, epoch, step);
            }
            DriverCommand::Report(news) => self.news.push(news),
        }
    }

    /// Sends a proposal. The response may be lost, and the proposal may arrive after its sender has
    /// timed out.
    fn propose(&mut self, pid: Pid, call: CallId, group: &str, term: Token, step: DriveOp) {
        let Some(key) = office_of(group) else { return };
        let session = self.process(pid).map_or(SessionId(0), |process| process.session);
        let op = RouteOp::Drive { office: GranterLock { key, term }, step };
        let trouble = self.is_troubled;
        let late_us = if trouble && self.chance(6) { self.between(1, 4_000_000) } else { 0 };
        let lost = self.loses_answers || trouble && self.chance(5);
        if late_us > 0 && self.chance(40) {
            // Make the proposal arrive after its sender has died.
            self.crash(pid.machine);
        }
        let way_us = self.way_to_ledger(pid) + late_us;
        self.later(way_us, move |c| {
            let outcome = proposed(c.routes(session, op));
            let way_us = c.way_to_ledger(pid);
            if !lost {
                c.on(pid, way_us, move |c| c.answer(pid, call, outcome));
            }
        });
        // The timeout always fires, but the driver ignores a second result.
        self.on(pid, ANSWER_US, move |c| {
            c.answer(pid, call, CallAnswer::Failed(Status::Timeout.into()));
        });
    }

    /// Closes a group's gate, and releases its lease after the last in-flight write.
    fn withdraw(&mut self, pid: Pid, group: &str) {
        let Some(process) = self.process_mut(pid) else { return };
        let Some(office) = process.offices.remove(group) else { return };
        if let Some(gate) = process.gates.get_mut(group) {
            gate.epoch = None;
        }
        let (group, req) = (group.to_owned(), office.req);
        match office.token {
            Some(token) => self.give_back_quietly(pid, group, token, office.until_us),
            None => {
                let keys = office_of(&group).into_iter().collect();
                self.ask(pid, Op::Cancel { keys, req }, |_, _| {});
            }
        }
    }

    fn give_back_quietly(&mut self, pid: Pid, group: String, token: Token, until_us: u64) {
        let gate = self.process(pid).and_then(|process| process.gates.get(&group));
        if gate.is_none_or(|gate| gate.flights.is_empty()) || self.now_us >= until_us {
            return self.give_back(pid, token);
        }
        self.on(pid, 5_000, move |c| c.give_back_quietly(pid, group, token, until_us));
    }

    fn hand_over(&mut self, pid: Pid, call: CallId, group: String, to: String) {
        let Some(key) = office_of(&group) else { return };
        let lock = self.ledger.lock(&key);
        let waits = lock.is_some_and(|lock| lock.waiters.iter().any(|waiter| waiter.name == to));
        let Some(process) = self.process_mut(pid) else { return };
        let token = process.offices.get(&group).and_then(|office| office.token);
        let (Some(token), true) = (token, waits) else {
            let error = Error::new(Status::Unavailable, "the successor is not waiting");
            return self.on(pid, 500, move |c| c.answer(pid, call, CallAnswer::Failed(error)));
        };
        if let Some(gate) = process.gates.get_mut(&group) {
            gate.is_drained = true;
        }
        let mut is_sent = false;
        self.answer_when(pid, call, DRAIN_US, move |c| {
            let process = c.process(pid)?;
            let has_office =
                process.offices.get(&group).is_some_and(|office| office.token == Some(token));
            if !has_office {
                return Some(CallAnswer::Done);
            }
            let is_quiet = process.gates.get(&group).is_none_or(|gate| gate.flights.is_empty());
            if is_quiet && !is_sent {
                is_sent = true;
                let (group, key) = (group.clone(), key.clone());
                let op = Op::HandOver { key, token, to: to.clone() };
                c.ask(pid, op, move |c, outcome| {
                    if outcome == Outcome::NoSuccessor {
                        c.give_back(pid, token);
                    }
                    c.campaign_later(pid, &group, 0);
                });
            }
            None
        });
    }
}
