//! Model of a node's process: it maintains a session, group leases and gates, and executes the
//! commands of the real shard driver.

use std::collections::BTreeMap;
use std::time::Duration;

use super::cluster::Cluster;
use super::copies::{CopyJob, ImportedBatch};
use super::gates::{GateState, GateView, LeaseTerms, MachineClock};
use super::host::{CallbackFault, Disk, HostGroup, HostRole, StorageFault};
use super::promises::Tampering;
use crate::base::time::micros;
use crate::base::{Error, Key, LocalTime, Result, Rng, SeededRng, SessionId, Status, Token};
use crate::gate::Publisher;
use crate::ledger::replication::{
    DEFAULT_PRIORITY, ExitLock, FailsafeEndpoint, MigrationStep, Persistence, ProcessIdentity,
    ProcessObservation, ProcessState, ReplicaId, ReplicationMode, ReplicationOp, group_lock_key,
};
use crate::ledger::{ComponentOutcome, Op, Outcome, RenewalMode, Spec};
use crate::replication::{
    CallId, CallResult, DriverCommand, HostCall, ReplicationDriver, ReplicationOptions, WakeupAudit,
};

/// Default TTL of a group's lease.
pub const LEASE_TTL_US: u64 = 2_000_000;
/// Session TTL.
const SESSION_TTL_US: u64 = 6_000_000;
const RENEWAL_INTERVAL_US: u64 = 500_000;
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

/// A campaign for a group's lease, and the resulting grant.
#[derive(Debug, Default)]
pub struct GroupLease {
    ttl_us: u64,
    /// ID of the acquire request.
    req: u64,
    pub token: Option<Token>,
    /// When the session gives the grant up. This has no margin, so only the gate keeps writes safe.
    deadline_us: u64,
    /// The epoch under which the grant has opened the gate.
    epoch: Option<Token>,
    /// The last promises. They outlast the grant, but not the campaign.
    pub promised: Option<LeaseTerms>,
}

impl GroupLease {
    /// Returns whether the replicas still keep their promises, even if their clocks are 1% fast.
    pub fn is_promised(&self, now_us: u64) -> bool {
        self.promised.is_some_and(|terms| now_us < terms.sent_us + terms.ttl_us * 100 / 101)
    }

    fn terms(&self, epoch: Token) -> LeaseTerms {
        LeaseTerms { epoch, ttl_us: self.ttl_us, sent_us: self.deadline_us - self.ttl_us }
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
    /// Arrival time of the last session or lease request. Those requests arrive in order.
    last_request_us: u64,
    /// Leases whose loss was reported before their grant. A real session remembers them too.
    early_losses: Vec<Token>,
    /// Shared ID counter for requests and writes.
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
        let host = &mut self.machines[machine];
        if host.process.is_some() {
            return;
        }
        host.start_count += 1;
        let pid = Pid { machine, start: host.start_count };
        let id = u64::from(pid.start) << 8 | machine as u64;
        let identity = ProcessIdentity { id, exit_lock: Some(pid.exit_lock()) };
        let session_ttl = Duration::from_micros(SESSION_TTL_US);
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
            leases: BTreeMap::new(),
            gates: BTreeMap::new(),
            hosts: BTreeMap::new(),
            copies: BTreeMap::new(),
            batches: BTreeMap::new(),
            held: Vec::new(),
            sees_predecessor,
            is_closing: false,
            last_request_us: 0,
            early_losses: Vec::new(),
            last_id: 0,
            wake_us: u64::MAX,
            steps: 0,
            reads: 0,
        });
        host.paused_until_us = 0;
        self.open_session(pid);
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

    // ---- session -------------------------------------------------------------------------------

    /// Sends an operation in the process's session, and calls `on_response` with the response.
    fn request(
        &mut self,
        pid: Pid,
        op: Op,
        on_response: impl FnOnce(&mut Cluster, Outcome) + 'static,
    ) {
        let (now_us, delay_us) = (self.now_us, self.ledger_delay_us(pid));
        let Some(process) = self.process_mut(pid) else { return };
        process.last_request_us = process.last_request_us.max(now_us + delay_us);
        let (session, delay_us) = (process.session, process.last_request_us - now_us);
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
            process.driver.set_session(Some(id));
            let groups: Vec<String> = process.leases.keys().cloned().collect();
            groups.iter().for_each(|group| c.campaign(pid, group));
            c.poll(pid);
            c.schedule_on(pid, RENEWAL_INTERVAL_US, move |c| c.renew(pid));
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
                process.driver.set_renewal_latency(Duration::from_micros(now_us - sent_us));
            } else {
                process.session = SessionId(0);
                process.driver.set_session(None);
            }
            let (mut renewed, mut lost) = (Vec::new(), Vec::new());
            for (group, lease) in &mut process.leases {
                // A renewal cannot revive a lease that has already expired locally.
                if is_renewed && now_us < lease.deadline_us {
                    lease.deadline_us = sent_us + lease.ttl_us;
                    renewed.extend(lease.epoch.map(|epoch| (group.clone(), lease.terms(epoch))));
                } else {
                    lost.extend(lease.token);
                }
            }
            for (group, terms) in renewed {
                // The gate rejects an epoch that it has seen superseded.
                _ = c.grant(pid, &group, terms);
            }
            for token in lost {
                c.release_lease(pid, token);
                c.on_lease_lost(pid, token);
            }
            if is_renewed {
                c.schedule_on(
                    pid,
                    RENEWAL_INTERVAL_US.saturating_sub(now_us - sent_us),
                    move |c| c.renew(pid),
                );
            } else {
                c.poll(pid);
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
        let ttl_us = lease.ttl_us;
        *lease = GroupLease { req, ttl_us, promised: lease.promised, ..GroupLease::default() };
        if process.session.0 == 0 {
            return;
        }
        let spec =
            Spec { ttl_ms: (ttl_us / 1_000) as u32, renew: RenewalMode::Gate, ..Spec::default() };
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
        (lease.token, lease.epoch, lease.deadline_us) = (None, None, 0);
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
        let campaign = process.leases.values().find(|lease| lease.req == req);
        let deadline_us = process.renewed_us + campaign.map_or(0, |lease| lease.ttl_us);
        let won = process.leases.iter_mut().find(|(_, lease)| lease.req == req);
        let is_valid = now_us < deadline_us && !process.early_losses.contains(&token);
        let Some((group, lease)) = won.filter(|_| is_valid) else {
            // The campaign was withdrawn, or the lease has already ended.
            self.release_lease(pid, token);
            return self.retry_campaign(pid, req);
        };
        (lease.token, lease.deadline_us) = (Some(token), deadline_us);
        process.driver.on_elected(group, token, LocalTime::from_micros(local_us));
        self.poll(pid);
    }

    /// Opens a group's gate in `epoch`, if the process still holds the grant `token`.
    fn open_gate(&mut self, pid: Pid, group: &str, token: Token, epoch: Token) -> Result<()> {
        let lease = self.process(pid).unwrap().leases.get(group);
        let held = lease.filter(|l| l.token == Some(token) && self.now_us < l.deadline_us);
        let terms = held.ok_or(Status::NotHolder)?.terms(epoch);
        self.grant(pid, group, terms)?;
        self.process_mut(pid).unwrap().leases.get_mut(group).unwrap().epoch = Some(epoch);
        Ok(())
    }

    fn retry_campaign(&mut self, pid: Pid, req: u64) {
        let Some(process) = self.process(pid) else { return };
        let group = process.leases.iter().find(|(_, lease)| lease.req == req);
        if let Some(group) = group.map(|(group, _)| group.clone()) {
            self.campaign_later(pid, &group, 10_000);
        }
    }

    pub fn release_lease(&mut self, pid: Pid, token: Token) {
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
        let Some((group, promised)) = held.map(|(group, lease)| (group.clone(), lease.promised))
        else {
            return process.early_losses.push(token);
        };
        process.driver.on_lease_lost(&group, token);
        self.end_lock_lease(pid, &group, promised);
        self.campaign_later(pid, &group, 5_000);
        self.poll(pid);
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
        let mut expired = process.leases.values().filter(|lease| lease.deadline_us <= now_us);
        if let Some(token) = expired.find_map(|lease| lease.token) {
            self.release_lease(pid, token);
            return self.on_lease_lost(pid, token);
        }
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
            DriverCommand::Campaign { group, ttl } => {
                let Some(process) = self.process_mut(pid) else { return };
                process.leases.insert(
                    group.clone(),
                    GroupLease { ttl_us: micros(ttl), ..GroupLease::default() },
                );
                self.campaign(pid, &group);
            }
            DriverCommand::Withdraw { group, is_deposed } => self.withdraw(pid, &group, is_deposed),
            DriverCommand::ReadProgress(call, groups) => {
                self.read(pid, call, |c| CallResult::Progress(c.query_progress(groups)))
            }
            DriverCommand::Ping(call) => self.read(pid, call, |_| CallResult::Done),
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
                let lease = self.process(pid).and_then(|process| process.leases.get(&group));
                if let Some(token) = lease.and_then(|lease| lease.token).filter(|_| drained.is_ok())
                {
                    self.release_lease(pid, token);
                    self.campaign_later(pid, &group, 0);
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

    fn read(
        &mut self,
        pid: Pid,
        call: CallId,
        query: impl FnOnce(&Cluster) -> CallResult + 'static,
    ) {
        let delay_us = self.ledger_delay_us(pid);
        self.schedule(delay_us, move |c| {
            let result = query(c);
            let delay_us = c.ledger_delay_us(pid);
            c.schedule_on(pid, delay_us, move |c| c.complete_call(pid, call, result));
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

    /// Closes a group's gate, and releases its lease after the last in-flight write.
    fn withdraw(&mut self, pid: Pid, group: &str, is_deposed: bool) {
        let Some(process) = self.process_mut(pid) else { return };
        let Some(lease) = process.leases.remove(group) else { return };
        if process.gates.contains_key(group) {
            self.step_gate(pid, group, |gate, _, events| gate.reset(events)).unwrap();
        }
        let (group, req) = (group.to_owned(), lease.req);
        match lease.token {
            Some(token) if is_deposed => self.release_lease(pid, token),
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
}
