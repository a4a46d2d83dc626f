//! Model of a node's process: it maintains a session, group leases and gates, and executes the
//! commands of the real shard driver (the state machines that act on the node's copy of the routing
//! table).

use std::collections::BTreeMap;

use super::cluster::Cluster;
use super::host::{CopyJob, Disk, HostGroup};
use super::writers::{InFlightWrite, Write};
use crate::base::{Error, Key, Rng, SeededRng, SessionId, Status, Token};
use crate::ledger::routes::{MigrationStep, PrimaryOp, RetainedData, RouteOp, group_lock_key};
use crate::ledger::{ComponentOp, ComponentOutcome, Op, Outcome, RequiredLock, Spec};
use crate::shards::{CallId, CallResult, DriverCommand, HostCall, ShardDriver};

/// TTL of a group's lease.
pub const LEASE_TTL_US: u64 = 2_000_000;
/// Session TTL.
const SESSION_TTL_US: u64 = 6_000_000;
const RENEWAL_INTERVAL_US: u64 = 500_000;
/// Timeout for a proposal.
const PROPOSAL_TIMEOUT_US: u64 = 400_000;
/// Timeout for draining writes before a switchover.
const DRAIN_TIMEOUT_US: u64 = 1_000_000;
/// Campaign backoff after declining a lease.
const CAMPAIGN_BACKOFF_US: u64 = 1_000_000;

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
    start_count: u32,
    /// When the latest process first read the table.
    pub started_us: u64,
    /// Offset of the machine's clock from virtual time.
    clock_offset_us: u64,
    pub disks: BTreeMap<String, Disk>,
    /// The process is paused until this time.
    pub paused_until_us: u64,
    /// The machine is partitioned from the ledger until this time.
    pub ledger_partition_until_us: u64,
    /// The machine is partitioned from other hosts until this time.
    pub host_partition_until_us: u64,
    /// Table updates are delayed until this time.
    pub table_lag_until_us: u64,
}

impl Machine {
    pub fn new(number: usize, rng: &mut SeededRng) -> Machine {
        Machine {
            name: format!("n{number}"),
            process: None,
            start_count: 0,
            started_us: 0,
            clock_offset_us: rng.below(1 << 40),
            disks: BTreeMap::new(),
            paused_until_us: 0,
            ledger_partition_until_us: 0,
            host_partition_until_us: 0,
            table_lag_until_us: 0,
        }
    }
}

/// A campaign for a group's lease, and the resulting grant.
#[derive(Debug)]
pub struct GroupLease {
    /// ID of the acquire request.
    req: u64,
    pub token: Option<Token>,
    /// The holder's local lease deadline.
    deadline_us: u64,
}

/// The gate of a group.
#[derive(Debug, Default)]
pub struct GateState {
    /// The epoch under which the gate is open.
    epoch: Option<Token>,
    is_drained: bool,
    /// Admitted writes that are still in flight.
    pub in_flight: BTreeMap<u64, InFlightWrite>,
}

/// A shard's state in a process's routing table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShardAccess<'a> {
    Remote,
    Fenced,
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
    pub leases: BTreeMap<String, GroupLease>,
    pub gates: BTreeMap<String, GateState>,
    pub hosts: BTreeMap<String, HostGroup>,
    pub copies: BTreeMap<u64, CopyJob>,
    /// Source epoch, source process and sequence number of each migration's latest batch.
    pub batches: BTreeMap<u64, (Token, Pid, u64)>,
    pub parked: Vec<Write>,
    /// Shared ID counter for requests and writes.
    pub last_id: u64,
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
        let lease = self.leases.get(group).filter(|lease| now_us < lease.deadline_us)?;
        let epoch = self.gates.get(group)?.epoch?;
        (lease.token == Some(epoch)).then_some(epoch)
    }

    pub fn shard_access(&self, shard: u32) -> ShardAccess<'_> {
        let table = self.driver.table();
        let group = table.owner(shard).and_then(|owner| table.groups.get(&owner));
        let local_group = group.filter(|group| group.replica(&self.name).is_some());
        let Some(group) = local_group else { return ShardAccess::Remote };
        let is_fenced = table.migrations.values().any(|row| {
            row.step == MigrationStep::Fence
                && row.ranges().iter().any(|r| r.shards().contains(&shard))
        });
        if is_fenced { ShardAccess::Fenced } else { ShardAccess::Open(&group.name) }
    }

    pub fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}

fn proposal_result(outcome: Outcome) -> CallResult {
    match outcome {
        Outcome::Component(ComponentOutcome::Routes(outcome)) => CallResult::Proposed(outcome),
        other => CallResult::Failed(Error::new(Status::Expired, format!("{other:?}"))),
    }
}

/// A condition polled by a pending call. Returns the call's result once the condition holds.
type Check = Box<dyn FnMut(&mut Cluster) -> Option<CallResult>>;

impl Cluster {
    pub fn process(&self, pid: Pid) -> Option<&Process> {
        self.machines[pid.machine].process.as_ref().filter(|process| process.pid == pid)
    }

    pub fn process_mut(&mut self, pid: Pid) -> Option<&mut Process> {
        self.machines[pid.machine].process.as_mut().filter(|process| process.pid == pid)
    }

    /// Returns the time on a machine's own clock, in microseconds.
    pub fn local_us(&self, pid: Pid) -> u64 {
        self.now_us + self.machines[pid.machine].clock_offset_us
    }

    /// Starts a process on a machine, unless one is running.
    pub fn start(&mut self, machine: usize) {
        let (options, host) = (self.options.clone(), &mut self.machines[machine]);
        if host.process.is_some() {
            return;
        }
        host.start_count += 1;
        let pid = Pid { machine, start: host.start_count };
        host.process = Some(Process {
            pid,
            name: host.name.clone(),
            driver: ShardDriver::new(&host.name, options),
            session: SessionId(0),
            renewed_us: 0,
            leases: BTreeMap::new(),
            gates: BTreeMap::new(),
            hosts: BTreeMap::new(),
            copies: BTreeMap::new(),
            batches: BTreeMap::new(),
            parked: Vec::new(),
            last_id: 0,
            wake_us: u64::MAX,
        });
        host.paused_until_us = 0;
        self.open_session(pid);
        // Read the full table once before starting to watch it.
        let delay_us = 2 * self.ledger_delay_us(pid);
        self.schedule_on(pid, delay_us, move |c| {
            let (table, clock_ms) = (c.table.clone(), c.ledger.clock_ms());
            c.machines[machine].started_us = c.now_us;
            let groups: Vec<String> = c.machines[machine].disks.keys().cloned().collect();
            let now_us = c.local_us(pid);
            let Some(process) = c.process_mut(pid) else { return };
            process.driver.replace(table, clock_ms, now_us);
            groups.iter().for_each(|group| process.driver.add_stored_group(group));
            c.table_changed(pid);
            c.watch(pid, 0);
        });
    }

    // ---- session -------------------------------------------------------------------------------

    /// Sends an operation in the process's session, and calls `on_response` with the response.
    fn request(
        &mut self,
        pid: Pid,
        op: Op,
        on_response: impl FnOnce(&mut Cluster, Outcome) + 'static,
    ) {
        let Some(process) = self.process(pid) else { return };
        let (session, delay_us) = (process.session, self.ledger_delay_us(pid));
        self.schedule(delay_us, move |c| {
            let outcome = c.apply(session, op);
            let delay_us = c.ledger_delay_us(pid);
            c.schedule_on(pid, delay_us, move |c| on_response(c, outcome));
        });
    }

    fn open_session(&mut self, pid: Pid) {
        let secret = u128::from(self.rng.next_u64()) + 1;
        let name = self.machines[pid.machine].name.clone();
        let (sent_us, ttl_ms) = (self.now_us, (SESSION_TTL_US / 1_000) as u32);
        self.request(pid, Op::OpenSession { secret, name, ttl_ms }, move |c, outcome| {
            let Outcome::Session { id, .. } = outcome else { panic!("{outcome:?}") };
            let Some(process) = c.process_mut(pid) else { return };
            (process.session, process.renewed_us) = (id, sent_us);
            process.driver.set_session(id);
            let groups: Vec<String> = process.leases.keys().cloned().collect();
            c.poll(pid);
            groups.iter().for_each(|group| c.campaign(pid, group));
            c.schedule_on(pid, RENEWAL_INTERVAL_US, move |c| c.renew(pid));
        });
    }

    /// Registers the node.
    fn register(&mut self, pid: Pid, call: CallId, seen_rev: u64, data: RetainedData) {
        let address = self.machines[pid.machine].name.clone();
        let labels = BTreeMap::from([("zone".to_owned(), format!("z{}", pid.machine % 3))]);
        let process = u64::from(pid.start) << 8 | pid.machine as u64;
        let op = RouteOp::Join {
            address,
            labels,
            weight: 1_000,
            max_groups: 0,
            process,
            seen_rev,
            data,
        };
        self.request(pid, Op::Component(ComponentOp::Routes(op)), move |c, outcome| {
            c.complete_call(pid, call, proposal_result(outcome));
        });
    }

    fn renew(&mut self, pid: Pid) {
        let sent_us = self.now_us;
        self.request(pid, Op::RenewSession, move |c, outcome| {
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
            for lease in process.leases.values_mut() {
                // A renewal cannot revive a lease that has already expired locally.
                if is_renewed && now_us < lease.deadline_us {
                    lease.deadline_us = sent_us + LEASE_TTL_US;
                } else {
                    lost.extend(lease.token);
                }
            }
            for token in lost {
                c.release_lease(pid, token);
                c.on_lease_lost(pid, token);
            }
            if is_renewed {
                c.schedule_on(pid, RENEWAL_INTERVAL_US, move |c| c.renew(pid));
            } else {
                c.open_session(pid);
            }
        });
    }

    // ---- leases --------------------------------------------------------------------------------

    fn campaign(&mut self, pid: Pid, group: &str) {
        let Some(key) = group_lock_key(group) else { return };
        let Some(process) = self.process_mut(pid) else { return };
        let req = process.next_id();
        let Some(lease) = process.leases.get_mut(group) else { return };
        *lease = GroupLease { req, token: None, deadline_us: 0 };
        if process.session.0 == 0 {
            return;
        }
        let spec = Spec { ttl_ms: (LEASE_TTL_US / 1_000) as u32, ..Spec::default() };
        let op = Op::Acquire { key, spec, wait_ms: Some(u64::MAX), req };
        self.request(pid, op, move |c, outcome| {
            if let Outcome::Granted { token, .. } = outcome {
                c.on_granted(pid, req, token);
            }
        });
    }

    /// Campaigns again after a delay, unless a newer campaign has started by then.
    fn campaign_later(&mut self, pid: Pid, group: &str, backoff_us: u64) {
        let Some(lease) = self.process_mut(pid).and_then(|p| p.leases.get_mut(group)) else {
            return;
        };
        (lease.token, lease.deadline_us) = (None, 0);
        let (group, req) = (group.to_owned(), lease.req);
        self.schedule_on(pid, backoff_us, move |c| {
            let lease = c.process(pid).and_then(|process| process.leases.get(&group));
            if lease.is_some_and(|lease| lease.req == req && lease.token.is_none()) {
                c.campaign(pid, &group);
            }
        });
    }

    pub fn on_granted(&mut self, pid: Pid, req: u64, token: Token) {
        let (now_us, local_us) = (self.now_us, self.local_us(pid));
        let Some(process) = self.process_mut(pid) else { return };
        let deadline_us = process.renewed_us + LEASE_TTL_US;
        let won = process.leases.iter_mut().find(|(_, lease)| lease.req == req);
        let Some((group, lease)) = won.filter(|_| now_us < deadline_us) else {
            // The campaign was withdrawn, or the lease has already expired locally.
            self.release_lease(pid, token);
            return self.retry_campaign(pid, req);
        };
        (lease.token, lease.deadline_us) = (Some(token), deadline_us);
        process.driver.on_elected(group, token, local_us);
        self.poll(pid);
    }

    fn retry_campaign(&mut self, pid: Pid, req: u64) {
        let Some(process) = self.process(pid) else { return };
        let group = process.leases.iter().find(|(_, lease)| lease.req == req);
        if let Some(group) = group.map(|(group, _)| group.clone()) {
            self.campaign_later(pid, &group, 10_000);
        }
    }

    fn release_lease(&mut self, pid: Pid, token: Token) {
        let groups = self.table.groups.values();
        let keys: Vec<_> = groups.filter_map(|group| group_lock_key(&group.name)).collect();
        let held = |key: &&Key| {
            self.ledger.lock(key).is_some_and(|lock| lock.holders.iter().any(|h| h.token == token))
        };
        if let Some(key) = keys.iter().find(held).cloned() {
            self.request(pid, Op::Release { key, token }, |_, _| {});
        }
    }

    /// Handles the loss of a lease, and campaigns for it again.
    pub fn on_lease_lost(&mut self, pid: Pid, token: Token) {
        let Some(process) = self.process_mut(pid) else { return };
        let held = process.leases.iter().find(|(_, lease)| lease.token == Some(token));
        let Some(group) = held.map(|(group, _)| group.clone()) else { return };
        process.driver.on_lease_lost(&group, token);
        self.campaign_later(pid, &group, 5_000);
        self.poll(pid);
    }

    // ---- driver --------------------------------------------------------------------------------

    /// Polls the driver after its table has changed.
    pub fn table_changed(&mut self, pid: Pid) {
        let Some(process) = self.process(pid) else { return };
        let table = process.driver.table();
        let fences = table.migrations.values().filter(|row| {
            row.step == MigrationStep::Fence && process.driver.primary_epoch(row.group()).is_some()
        });
        let fences: Vec<_> = fences.map(|row| (row.id, row.attempt)).collect();
        let groups: Vec<String> = process.gates.keys().cloned().collect();
        self.checks.applied_fences.extend(fences);
        self.needs_check = true;
        groups.iter().for_each(|group| self.complete_writes(pid, group));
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
                self.schedule_on(pid, delay_us, move |c| {
                    if c.process(pid).is_some_and(|process| process.wake_us == at_us) {
                        c.poll(pid);
                    }
                });
            }
        }
        for command in commands {
            self.execute_driver_command(pid, command);
        }
    }

    pub fn complete_call(&mut self, pid: Pid, call: CallId, result: CallResult) {
        let local_us = self.local_us(pid);
        if let Some(process) = self.process_mut(pid) {
            process.driver.on_result(call, result, local_us);
            self.poll(pid);
        }
    }

    /// Polls `check` and completes the call with its result, or with a timeout error.
    pub fn complete_when(
        &mut self,
        pid: Pid,
        call: CallId,
        timeout_us: u64,
        check: impl FnMut(&mut Cluster) -> Option<CallResult> + 'static,
    ) {
        self.poll_condition(pid, call, self.now_us + timeout_us, 500, Box::new(check));
    }

    fn poll_condition(
        &mut self,
        pid: Pid,
        call: CallId,
        deadline_us: u64,
        backoff_us: u64,
        mut check: Check,
    ) {
        match check(self) {
            Some(result) => self.complete_call(pid, call, result),
            None if self.now_us >= deadline_us => {
                self.complete_call(pid, call, CallResult::Failed(Status::Timeout.into()));
            }
            None => self.schedule_on(pid, backoff_us, move |c| {
                c.poll_condition(pid, call, deadline_us, (backoff_us * 5 / 4).min(10_000), check);
            }),
        }
    }

    fn execute_driver_command(&mut self, pid: Pid, command: DriverCommand) {
        if !matches!(command, DriverCommand::Host(_, HostCall::Replication { .. })) {
            self.record(format_args!("n{} {command:?}", pid.machine + 1));
        }
        match command {
            DriverCommand::Campaign { group } => {
                let Some(process) = self.process_mut(pid) else { return };
                process
                    .leases
                    .insert(group.clone(), GroupLease { req: 0, token: None, deadline_us: 0 });
                self.campaign(pid, &group);
            }
            DriverCommand::Withdraw { group } => self.withdraw(pid, &group),
            DriverCommand::Refresh(call) => {
                let delay_us = self.ledger_delay_us(pid);
                self.schedule(delay_us, move |c| {
                    let (table, clock_ms) = (c.table.clone(), c.ledger.clock_ms());
                    let delay_us = c.ledger_delay_us(pid);
                    c.schedule_on(pid, delay_us, move |c| {
                        let now_us = c.local_us(pid);
                        if let Some(process) = c.process_mut(pid) {
                            process.driver.replace(table, clock_ms, now_us);
                        }
                        c.complete_call(pid, call, CallResult::Done);
                        c.table_changed(pid);
                    });
                });
            }
            DriverCommand::Register { call, seen_rev, data } => {
                self.register(pid, call, seen_rev, data)
            }
            DriverCommand::Observe { group, epoch, .. } => {
                let gate = self.process_mut(pid).and_then(|process| process.gates.get_mut(&group));
                if let Some(gate) = gate
                    && gate.epoch.is_some_and(|current| current < epoch)
                {
                    gate.epoch = None;
                }
            }
            DriverCommand::Open { call, group, epoch } => {
                // Model the time that it takes to persist the epoch.
                let store_us = self.random_between(500, 3_000);
                self.schedule_on(pid, store_us, move |c| {
                    let now_us = c.now_us;
                    let Some(process) = c.process_mut(pid) else { return };
                    let lease = process.leases.get(&group);
                    let held =
                        lease.is_some_and(|l| l.token == Some(epoch) && now_us < l.deadline_us);
                    let result = if held {
                        let gate = process.gates.entry(group).or_default();
                        (gate.epoch, gate.is_drained) = (Some(epoch), false);
                        c.needs_check = true;
                        CallResult::Done
                    } else {
                        CallResult::Failed(Status::NotHolder.into())
                    };
                    c.complete_call(pid, call, result);
                });
            }
            DriverCommand::Decline { group, epoch } => {
                let lease = self.process(pid).and_then(|process| process.leases.get(&group));
                if lease.is_some_and(|lease| lease.token == Some(epoch)) {
                    self.release_lease(pid, epoch);
                    self.campaign_later(pid, &group, CAMPAIGN_BACKOFF_US);
                }
            }
            DriverCommand::Switchover { call, group, to } => self.switch_over(pid, call, group, to),
            DriverCommand::WaitGracePeriod { call, group, timeout_ms } => {
                let gate = self.process(pid).and_then(|process| process.gates.get(&group));
                let before: Vec<u64> =
                    gate.map_or_else(Vec::new, |g| g.in_flight.keys().copied().collect());
                self.complete_when(pid, call, timeout_ms * 1_000, move |c| {
                    let gate = c.process(pid)?.gates.get(&group);
                    let is_finished =
                        |id: &u64| gate.is_none_or(|gate| !gate.in_flight.contains_key(id));
                    before.iter().all(is_finished).then_some(CallResult::Done)
                });
            }
            DriverCommand::Host(call, host_call) => self.call_host(pid, call, host_call),
            DriverCommand::Propose { call, group, epoch, op } => {
                self.propose(pid, call, &group, epoch, op);
            }
            DriverCommand::Report(notice) => self.notices.push(notice),
        }
    }

    /// Sends a proposal. The response may be lost, and the proposal may arrive after its sender has
    /// timed out.
    fn propose(&mut self, pid: Pid, call: CallId, group: &str, epoch: Token, step: PrimaryOp) {
        let Some(key) = group_lock_key(group) else { return };
        let session = self.process(pid).map_or(SessionId(0), |process| process.session);
        let op = RouteOp::Primary { lock: RequiredLock { key, token: epoch }, step };
        let injects_faults = self.is_injecting_faults;
        let extra_delay_us =
            if injects_faults && self.chance(6) { self.random_between(1, 4_000_000) } else { 0 };
        let drops_response = self.drops_responses || injects_faults && self.chance(5);
        if extra_delay_us > 0 && self.chance(40) {
            // Make the proposal arrive after its sender has died.
            self.crash(pid.machine);
        }
        let delay_us = self.ledger_delay_us(pid) + extra_delay_us;
        self.schedule(delay_us, move |c| {
            let outcome = proposal_result(c.apply_route_op(session, op));
            let delay_us = c.ledger_delay_us(pid);
            if !drops_response {
                c.schedule_on(pid, delay_us, move |c| c.complete_call(pid, call, outcome));
            }
        });
        // The timeout always fires, but the driver ignores a second result.
        self.schedule_on(pid, PROPOSAL_TIMEOUT_US, move |c| {
            c.complete_call(pid, call, CallResult::Failed(Status::Timeout.into()));
        });
    }

    /// Closes a group's gate, and releases its lease after the last in-flight write.
    fn withdraw(&mut self, pid: Pid, group: &str) {
        let Some(process) = self.process_mut(pid) else { return };
        let Some(lease) = process.leases.remove(group) else { return };
        if let Some(gate) = process.gates.get_mut(group) {
            gate.epoch = None;
        }
        let (group, req) = (group.to_owned(), lease.req);
        match lease.token {
            Some(token) => self.release_when_drained(pid, group, token, lease.deadline_us),
            None => {
                let keys = group_lock_key(&group).into_iter().collect();
                self.request(pid, Op::Cancel { keys, req }, |_, _| {});
            }
        }
    }

    fn release_when_drained(&mut self, pid: Pid, group: String, token: Token, deadline_us: u64) {
        let gate = self.process(pid).and_then(|process| process.gates.get(&group));
        if gate.is_none_or(|gate| gate.in_flight.is_empty()) || self.now_us >= deadline_us {
            return self.release_lease(pid, token);
        }
        self.schedule_on(pid, 5_000, move |c| {
            c.release_when_drained(pid, group, token, deadline_us)
        });
    }

    fn switch_over(&mut self, pid: Pid, call: CallId, group: String, to: String) {
        let Some(key) = group_lock_key(&group) else { return };
        let lock = self.ledger.lock(&key);
        let is_waiting =
            lock.is_some_and(|lock| lock.waiters.iter().any(|waiter| waiter.name == to));
        let Some(process) = self.process_mut(pid) else { return };
        let token = process.leases.get(&group).and_then(|lease| lease.token);
        let (Some(token), true) = (token, is_waiting) else {
            let error = Error::new(Status::Unavailable, "the successor is not waiting");
            return self.schedule_on(pid, 500, move |c| {
                c.complete_call(pid, call, CallResult::Failed(error))
            });
        };
        if let Some(gate) = process.gates.get_mut(&group) {
            gate.is_drained = true;
        }
        let mut is_sent = false;
        self.complete_when(pid, call, DRAIN_TIMEOUT_US, move |c| {
            let process = c.process(pid)?;
            let has_lease =
                process.leases.get(&group).is_some_and(|lease| lease.token == Some(token));
            if !has_lease {
                return Some(CallResult::Done);
            }
            let is_idle = process.gates.get(&group).is_none_or(|gate| gate.in_flight.is_empty());
            if is_idle && !is_sent {
                is_sent = true;
                let (group, key) = (group.clone(), key.clone());
                let op = Op::HandOver { key, token, to: to.clone() };
                c.request(pid, op, move |c, outcome| {
                    if outcome == Outcome::NoSuccessor {
                        c.release_lease(pid, token);
                    }
                    c.campaign_later(pid, &group, 0);
                });
            }
            None
        });
    }
}
