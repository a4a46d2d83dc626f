//! Model of a node's process: it starts and exits, and executes the commands of the real shard
//! driver.

use std::collections::BTreeMap;
use std::time::Duration;

use super::cluster::Cluster;
use super::copies::{CopyJob, ImportedBatch};
use super::gates::{GateState, GateView, MachineClock};
use super::host::{CallbackFault, Disk, HostGroup, HostRole, StorageFault};
use super::promises::Tampering;
use super::session::{GroupLease, SESSION_TTL_MS, SessionDriver};
use crate::base::time::micros;
use crate::base::{Error, LocalTime, Rng, SeededRng, SessionId, Status, Token};
use crate::gate::Publisher;
use crate::ledger::replication::{
    DEFAULT_PRIORITY, ExitLock, FailsafeEndpoint, MigrationStep, Persistence, ProcessIdentity,
    ProcessObservation, ProcessState, ReplicaId, ReplicationMode, ReplicationOp,
};
use crate::ledger::{ComponentOutcome, Outcome};
use crate::replication::{
    CallId, CallResult, DriverCommand, HostCall, ReplicationDriver, ReplicationOptions, WakeupAudit,
};

/// Default TTL of a group's lease.
pub const LEASE_TTL_US: u64 = 2_000_000;
/// Timeout for a proposal.
const PROPOSAL_TIMEOUT_US: u64 = 400_000;
/// A proposal that would take longer than this to arrive is lost.
const PROPOSAL_LIFETIME_US: u64 = 60_000_000;
/// Time limit of a graceful close.
const CLOSE_TIMEOUT_US: u64 = 4_000_000;
/// Maximum age of the records that a crash can lose in a `buffered` group.
const SYNC_INTERVAL_US: u64 = 200_000;

/// Identifies a process by machine and start count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pid {
    pub machine: usize,
    pub start: u32,
}

impl Pid {
    pub fn exit_lock(self) -> ExitLock {
        ExitLock { id: self.start.into(), machine: self.machine as u64, ..ExitLock::default() }
    }
}

/// A machine and its disks. Each `_until_us` field holds the time at which that fault stops.
#[derive(Debug)]
pub struct Machine {
    pub name: String,
    pub process: Option<Process>,
    start_count: u32,
    /// True if the machine is a copy of another machine, and has the same name.
    pub is_clone: bool,
    /// Change it only together with a restart.
    pub clock: MachineClock,
    pub disks: BTreeMap<String, Disk>,
    /// The process is paused until this time.
    pub paused_until_us: u64,
    /// The machine is partitioned from the ledger until this time.
    pub ledger_partition_until_us: u64,
    /// The machine is partitioned from other hosts until this time.
    pub host_partition_until_us: u64,
    /// Messages to and from the ledger take this much longer.
    pub ledger_delay_us: u64,
    /// The machine exchanges no promises until this time.
    pub link_partition_until_us: u64,
    /// The machine's requests and promises take this much longer to arrive.
    pub link_delay_us: u64,
    pub tampering: Option<Tampering>,
    /// Table updates are delayed until this time.
    pub table_lag_until_us: u64,
    /// Records take this much longer to reach the machine.
    pub replication_lag_us: u64,
    /// The callbacks that misbehave, by name.
    pub callback_faults: BTreeMap<&'static str, CallbackFault>,
    pub storage_fault: Option<StorageFault>,
    /// True if clients cannot reach the machine.
    pub rejects_clients: bool,
    /// True if the host reports itself unhealthy.
    pub is_unhealthy: bool,
    /// The priority with which the next process starts.
    pub priority: u32,
    /// True if the last graceful close has reported that writes may be lost.
    pub has_close_failed: bool,
}

impl Machine {
    pub fn new(number: usize, rng: &mut SeededRng) -> Machine {
        Machine {
            name: format!("n{number}"),
            process: None,
            start_count: 0,
            is_clone: false,
            clock: MachineClock { offset_us: rng.below(1 << 40), percent: 100, slew_percent: 0 },
            disks: BTreeMap::new(),
            paused_until_us: 0,
            ledger_partition_until_us: 0,
            host_partition_until_us: 0,
            table_lag_until_us: 0,
            ledger_delay_us: 0,
            link_partition_until_us: 0,
            link_delay_us: 0,
            tampering: None,
            replication_lag_us: 0,
            callback_faults: BTreeMap::new(),
            storage_fault: None,
            rejects_clients: false,
            is_unhealthy: false,
            priority: DEFAULT_PRIORITY,
            has_close_failed: false,
        }
    }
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
    pub driver: ReplicationDriver,
    /// `None` if the process has too many groups to step them all after each poll.
    pub audit: Option<WakeupAudit>,
    /// 0 while no session is open.
    pub session: SessionId,
    /// Send time of the last acknowledged renewal.
    pub renewed_us: u64,
    pub session_driver: SessionDriver,
    pub leases: BTreeMap<String, GroupLease>,
    pub gates: BTreeMap<String, GateState>,
    pub hosts: BTreeMap<String, HostGroup>,
    pub copies: BTreeMap<u64, CopyJob>,
    /// The latest batch of each incoming migration.
    pub batches: BTreeMap<u64, ImportedBatch>,
    /// The shard of each write that is waiting because its shard is fenced.
    pub held: Vec<u32>,
    /// Whether the process can prove that the machine's previous process has exited. False models a
    /// start after a reboot.
    pub sees_predecessor: bool,
    is_closing: bool,
    /// Shared ID counter for writes and copies.
    pub last_id: u64,
    wake_us: u64,
    /// Number of steps of its groups.
    pub steps: u64,
    /// Number of calls of `position`.
    pub reads: u64,
}

impl Process {
    /// Returns the epoch under which a group's gate admits writes.
    pub fn open_epoch(&self, group: &str, now_us: u64) -> Option<Token> {
        self.gates.get(group)?.open_epoch(now_us)
    }

    pub fn is_open(&self, group: &str, now_us: u64) -> bool {
        self.open_epoch(group, now_us).is_some()
    }

    pub fn shard_access(&self, shard: u32) -> ShardAccess<'_> {
        let table = self.driver.table();
        let group = table.owner(shard).and_then(|owner| table.groups.get(&owner));
        let local_group = group.filter(|group| group.replica(&self.name).is_some());
        let Some(group) = local_group else { return ShardAccess::Remote };
        if self.is_fenced(shard) { ShardAccess::Fenced } else { ShardAccess::Open(&group.name) }
    }

    pub fn is_fenced(&self, shard: u32) -> bool {
        self.driver.table().migrations.values().any(|row| {
            row.step == MigrationStep::Fence
                && row.ranges().iter().any(|r| r.shards().contains(&shard))
        })
    }

    pub fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}

fn proposal_result(outcome: Outcome) -> CallResult {
    match outcome {
        Outcome::Component(ComponentOutcome::Replication(outcome)) => {
            CallResult::Submitted(outcome)
        }
        other => CallResult::Failed(Error::new(Status::Expired, format!("{other:?}"))),
    }
}

/// A condition for which a call of the shard driver waits. Returns the call's result once the
/// condition holds.
type Check = Box<dyn FnMut(&mut Cluster) -> Option<CallResult>>;

impl Cluster {
    pub fn process(&self, pid: Pid) -> Option<&Process> {
        self.machines[pid.machine].process.as_ref().filter(|process| process.pid == pid)
    }

    pub fn process_mut(&mut self, pid: Pid) -> Option<&mut Process> {
        self.machines[pid.machine].process.as_mut().filter(|process| process.pid == pid)
    }

    pub fn pid(&self, machine: usize) -> Option<Pid> {
        self.machines[machine].process.as_ref().map(|process| process.pid)
    }

    /// Returns the time on a machine's own clock, in microseconds.
    pub fn local_us(&self, pid: Pid) -> u64 {
        self.machines[pid.machine].clock.local_us(self.now_us)
    }

    /// Starts a process on a machine, unless one is running.
    pub fn start(&mut self, machine: usize) {
        let labels = BTreeMap::from([("zone".to_owned(), format!("z{}", machine % 3))]);
        let options = ReplicationOptions {
            address: machine.to_string(),
            labels,
            priority: self.machines[machine].priority,
            ..self.options.clone()
        };
        let sees_predecessor = !self.is_injecting_faults || self.chance(85);
        let seed = self.rng.next_u64();
        let host = &mut self.machines[machine];
        if host.process.is_some() {
            return;
        }
        host.start_count += 1;
        let pid = Pid { machine, start: host.start_count };
        let id = u64::from(pid.start) << 8 | machine as u64;
        let identity = ProcessIdentity { id, exit_lock: Some(pid.exit_lock()) };
        let session_ttl = Duration::from_millis(SESSION_TTL_MS.into());
        let mut spec = options.node_spec(identity, session_ttl);
        if self.has_failsafe {
            spec.failsafe = Some(FailsafeEndpoint {
                address: machine.to_string(),
                identity: host.name.clone(),
            });
        }
        let mut driver = ReplicationDriver::new(&host.name, options.clone(), spec);
        driver.add_host(options.host_spec(None, ReplicaId(id), ReplicationMode::ALL.to_vec()));
        driver.configure_host(None, options.priority, Some(Persistence::Fsync));
        host.process = Some(Process {
            pid,
            name: host.name.clone(),
            driver,
            audit: Some(WakeupAudit::default()),
            session: SessionId(0),
            renewed_us: 0,
            session_driver: SessionDriver::new(&host.name, seed),
            leases: BTreeMap::new(),
            gates: BTreeMap::new(),
            hosts: BTreeMap::new(),
            copies: BTreeMap::new(),
            batches: BTreeMap::new(),
            held: Vec::new(),
            sees_predecessor,
            is_closing: false,
            last_id: 0,
            wake_us: u64::MAX,
            steps: 0,
            reads: 0,
        });
        host.paused_until_us = 0;
        self.wake_keeper(pid, 0);
        self.watch(pid, 0);
    }

    /// Kills a process. Groups without `fsync` lose their latest records, or all.
    pub fn kill(&mut self, machine: usize) {
        self.record(format_args!("machine {machine} is killed"));
        if let Some(process) = self.machines[machine].process.take() {
            self.on_exit(process.pid);
        }
        self.needs_check = true;
        let groups = self.table.groups.values().map(|g| (g.name.clone(), g.settings.persistence));
        for (group, persistence) in groups.collect::<Vec<_>>() {
            if persistence != Persistence::Fsync
                && self.is_injecting_faults
                && self.disk(machine, &group).head != 0
            {
                let synced_us = self.now_us - self.random_between(0, SYNC_INTERVAL_US);
                let kept_us = if persistence == Persistence::None { 0 } else { synced_us };
                self.roll_back_disk(machine, &group, kept_us);
            }
        }
    }

    /// Closes a process gracefully. The process exits when its shard driver has finished closing,
    /// or after `CLOSE_TIMEOUT_US`.
    pub fn close(&mut self, machine: usize) {
        let Some(pid) = self.pid(machine) else { return };
        self.schedule_on(pid, 0, move |c| {
            let local_us = c.local_us(pid);
            let process = c.process_mut(pid).unwrap();
            process.is_closing = true;
            process.driver.close(
                None,
                LocalTime::from_micros(local_us),
                Duration::from_micros(CLOSE_TIMEOUT_US),
            );
            c.exit_after(pid, CLOSE_TIMEOUT_US);
            c.poll(pid);
        });
    }

    fn exit_after(&mut self, pid: Pid, delay_us: u64) {
        self.schedule_on(pid, delay_us, move |c| {
            let process = c.machines[pid.machine].process.take().unwrap();
            let gates = GateView { gates: &process.gates, now_us: c.now_us };
            c.machines[pid.machine].has_close_failed =
                !process.driver.unsecured_groups(&gates).is_empty();
            c.on_exit(pid);
            if c.is_injecting_faults {
                c.restart_later(pid.machine);
            }
        });
    }

    /// Closes the connections of a process. Under random faults, members may prove the exit, and a
    /// proof may arrive late or twice.
    fn on_exit(&mut self, pid: Pid) {
        self.close_links(pid);
        for max_delay_us in [20_000, 20_000_000] {
            if self.is_injecting_faults && self.chance(50) {
                let delay_us = self.random_between(0, max_delay_us);
                self.schedule(delay_us, move |c| c.prove_exit(pid));
            }
        }
    }

    /// Presents the proof that a member on the machine would have.
    pub fn prove_exit(&mut self, pid: Pid) {
        assert!(self.process(pid).is_none());
        let node = self.machines[pid.machine].name.clone();
        let seen = ProcessObservation { node, lock: pid.exit_lock(), state: ProcessState::Exited };
        self.apply_route_op(SessionId(0), ReplicationOp::Observe(seen));
    }

    /// Starts or ends the drain of a node. A draining node hands its primary roles to other nodes.
    pub fn set_draining(&mut self, machine: usize, is_draining: bool) {
        let Some(pid) = self.pid(machine) else { return };
        self.schedule_on(pid, 0, move |c| {
            c.process_mut(pid).unwrap().driver.set_draining(is_draining);
            c.poll(pid);
        });
    }

    // ---- driver --------------------------------------------------------------------------------

    /// Polls the driver after its table has changed.
    pub fn table_changed(&mut self, pid: Pid) {
        let Some(process) = self.process_mut(pid) else { return };
        let (driver, table) = (&process.driver, process.driver.table());
        for (group, host) in &mut process.hosts {
            if let Some(row) = table.group(group) {
                host.update_members(row);
            }
        }
        let fences = table.migrations.values().filter(|row| {
            // A deposed primary may see the fence before it has stepped down.
            let epoch = driver.primary_epoch(table.group_name(row.group()));
            row.step == MigrationStep::Fence && epoch.is_some() && epoch == row.primary_epoch
        });
        let fences: Vec<_> = fences.map(|row| (row.id, row.attempt)).collect();
        let registered = table.nodes.get(&process.name).and_then(|row| row.spec.process.exit_lock);
        let predecessor = registered
            .filter(|lock| lock.machine == pid.exit_lock().machine && *lock != pid.exit_lock());
        if let Some(predecessor) = predecessor.filter(|_| process.sees_predecessor) {
            process.driver.set_exited(predecessor);
        }
        self.checks.applied_fences.extend(fences);
        self.needs_check = true;
        self.poll(pid);
        self.retry_held_writes(pid);
    }

    pub fn poll(&mut self, pid: Pid) {
        let (now_us, local_us) = (self.now_us, self.local_us(pid));
        let unhealthy = self.machines[pid.machine].is_unhealthy.then_some("simulated");
        let Some(process) = self.process_mut(pid) else { return };
        process.driver.set_unhealthy(None, unhealthy);
        let gates = GateView { gates: &process.gates, now_us };
        let now = LocalTime::from_micros(local_us);
        let (commands, wake) = process.driver.poll(now, &gates);
        if let Some(audit) = &mut process.audit {
            audit.check(&mut process.driver, now, &gates);
        }
        let mut completed = Vec::new();
        for group in process.driver.stepped() {
            process.steps += 1;
            let Some(gate) = process.gates.get_mut(group.name) else { continue };
            let writes = gate.acks.update(group.ack_rule.cloned(), Duration::from_micros(now_us));
            completed.extend((!writes.is_empty()).then(|| (group.name.to_owned(), writes)));
        }
        let has_closed = process.is_closing && process.driver.is_closed(None);
        process.is_closing &= !has_closed;
        if let Some(wake) = wake {
            let delay_us = wake.as_micros().saturating_sub(local_us).max(100);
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
        for (group, writes) in completed {
            self.complete_writes(pid, &group, writes);
        }
        if has_closed {
            self.exit_after(pid, 0);
        }
        for command in commands {
            self.execute_driver_command(pid, command);
        }
    }

    pub fn complete_call(&mut self, pid: Pid, call: CallId, result: CallResult) {
        let local_us = self.local_us(pid);
        if let Some(process) = self.process_mut(pid) {
            process.driver.on_result(call, result, LocalTime::from_micros(local_us));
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
        let deadline_us = self.now_us + timeout_us;
        self.schedule_on(pid, 50, move |c| {
            c.poll_condition(pid, call, deadline_us, 500, Box::new(check))
        });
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
        self.record(format_args!("machine {} {command:?}", pid.machine));
        match command {
            DriverCommand::Campaign { group, ttl } => self.campaign(pid, group, ttl),
            DriverCommand::Withdraw { group, is_deposed } => self.withdraw(pid, &group, is_deposed),
            DriverCommand::ReadProgress(call, groups) => self.read(
                pid,
                |c| c.query_progress(groups),
                move |c, page| c.complete_call(pid, call, CallResult::Progress(page)),
            ),
            DriverCommand::Ping(call) => {
                self.read(pid, |_| (), move |c, ()| c.complete_call(pid, call, CallResult::Done))
            }
            DriverCommand::RequestPromises { call, to, request, timeout } => {
                self.request_promises(pid, call, &to, request, timeout)
            }
            DriverCommand::Extend { group, epoch, ttl, sent } => {
                self.extend(pid, &group, epoch, ttl, sent)
            }
            DriverCommand::Observe { group, epoch, node } => {
                if self.process(pid).is_some_and(|process| process.gates.contains_key(&group)) {
                    self.step_gate(pid, &group, |gate, _, events| {
                        gate.observe(epoch.0, &node, events).unwrap()
                    });
                }
            }
            DriverCommand::Open { call, group, epoch, token } => {
                // Model the time that it takes to persist the epoch.
                let store_us = self.random_between(500, 3_000);
                self.schedule_on(pid, store_us, move |c| {
                    let result = c.open_gate(pid, &group, token, epoch);
                    let result = result.map_or_else(CallResult::Failed, |()| CallResult::Done);
                    c.complete_call(pid, call, result);
                });
            }
            DriverCommand::Drain { call, group, timeout } => {
                self.step_gate(pid, &group, Publisher::begin_drain).unwrap();
                self.wait_for_writes(pid, call, group, micros(timeout).div_ceil(1_000));
            }
            // The drain may have ended with the campaign.
            DriverCommand::Resume { group } => {
                _ = self.step_gate(pid, &group, Publisher::cancel_drain)
            }
            DriverCommand::Release { group } => {
                let drained = self.step_gate(pid, &group, |gate, now, events| {
                    gate.begin_drain(now, events).and_then(|()| gate.end_drain(now, events))
                });
                if drained.is_ok() {
                    self.release_drained(pid, &group);
                }
            }
            DriverCommand::WaitGracePeriod { call, group, timeout } => {
                self.wait_for_writes(pid, call, group, micros(timeout).div_ceil(1_000));
            }
            DriverCommand::Host(call, host_call) => {
                self.role_changes += u64::from(matches!(
                    host_call,
                    HostCall::Follow { .. } | HostCall::Promote { .. }
                ));
                if let (HostCall::Position { .. }, Some(process)) =
                    (&host_call, self.process_mut(pid))
                {
                    process.reads += 1;
                }
                self.call_host(pid, call, host_call);
            }
            DriverCommand::Submit(call, op) => self.submit(pid, call, op),
            DriverCommand::Report(notice) => self.notices.push(notice),
        }
    }

    /// Runs `query` at the ledger, and then passes its result to `on_result` in the process.
    pub fn read<R: 'static>(
        &mut self,
        pid: Pid,
        query: impl FnOnce(&Cluster) -> R + 'static,
        on_result: impl FnOnce(&mut Cluster, R) + 'static,
    ) {
        let delay_us = self.ledger_delay_us(pid);
        self.schedule(delay_us, move |c| {
            let result = query(c);
            let delay_us = c.ledger_delay_us(pid);
            c.schedule_on(pid, delay_us, move |c| on_result(c, result));
        });
    }

    /// Completes a call once the writes that are now in flight have finished.
    fn wait_for_writes(&mut self, pid: Pid, call: CallId, group: String, timeout_ms: u64) {
        let before: Vec<u64> = self.gate(pid, &group).in_flight.keys().copied().collect();
        self.complete_when(pid, call, timeout_ms * 1_000, move |c| {
            let in_flight = &c.gate(pid, &group).in_flight;
            before.iter().all(|id| !in_flight.contains_key(id)).then_some(CallResult::Done)
        });
    }

    /// Sends an operation. The response may be lost, and the operation may arrive after its sender
    /// has timed out or died.
    fn submit(&mut self, pid: Pid, call: CallId, op: ReplicationOp) {
        let Some(process) = self.process(pid) else { return };
        if let ReplicationOp::Report { reports, .. } = &op {
            for report in reports.iter().filter(|report| report.detached_in.is_some()) {
                let role = self.role(pid, process.driver.table().group_name(report.group));
                assert_eq!(role, HostRole::Detached, "{} sends {report:?}", process.name);
            }
        }
        let (session, injects_faults) = (process.session, self.is_injecting_faults);
        let extra_delay_us =
            if injects_faults && self.chance(4) { self.random_between(1, 4_000_000) } else { 0 };
        let drops_response = self.drops_responses || injects_faults && self.chance(3);
        if extra_delay_us > 0 && matches!(op, ReplicationOp::Primary { .. }) && self.chance(40) {
            self.schedule_on(pid, 0, move |c| c.crash(pid.machine));
        }
        let delay_us = self.ledger_delay_us(pid) + extra_delay_us;
        let timeout_us = PROPOSAL_TIMEOUT_US + 2 * self.machines[pid.machine].ledger_delay_us;
        if drops_response || delay_us > timeout_us {
            // If the real response also arrives, the driver ignores whichever result comes second.
            self.schedule_on(pid, timeout_us, move |c| {
                c.complete_call(pid, call, CallResult::Failed(Status::Timeout.into()));
            });
        }
        if delay_us > PROPOSAL_LIFETIME_US {
            return;
        }
        self.schedule(delay_us, move |c| {
            let outcome = proposal_result(c.apply_route_op(session, op));
            let delay_us = c.ledger_delay_us(pid);
            if !drops_response {
                c.schedule_on(pid, delay_us, move |c| c.complete_call(pid, call, outcome));
            }
        });
    }
}
