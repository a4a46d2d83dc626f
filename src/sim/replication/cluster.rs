//! [`Cluster`]: a discrete-event simulation of one real ledger and the machines that use it.
//!
//! Events run in time order. A process's events are dropped if the process has exited, and deferred
//! while it is paused. Requests in flight to the ledger arrive even if their sender dies. The
//! *table* is the ledger's routing table.

use std::collections::BTreeMap;
use std::collections::btree_map::OccupiedEntry;
use std::fmt::Arguments;
use std::fs::File;
use std::io::Write;

use super::checks::Checks;
use super::faults::CrashPoints;
use super::host::{HostParams, Record};
use super::process::{Machine, Pid};
use super::tree::Tree;
use crate::base::{LedgerTime, LocalTime, Rng, SeededRng, SessionId, Token};
use crate::ledger::replication::{
    GroupConfig, GroupId, GroupProgress, GroupRow, GroupSpec, PrimaryOp, ProgressPage,
    ReplicationCommand, ReplicationMode, ReplicationOp, ReplicationOutcome, ReplicationQuery,
    ReplicationQueryResult, ReplicationRejection, ReplicationTable, TablePage, group_lock_key,
};
use crate::ledger::{
    ComponentOp, ComponentOutcome, ComponentQuery, ComponentResult, Event, HistoryEvent,
    HistoryQuery, HistoryRange, Ledger, LogEntry, LogId, Op, Outcome, Params, Query, QueryResult,
    Request, Stamp, TerminationReason,
};
use crate::replication::{GroupPrimary, MigrationNotice, ReplicationOptions};

/// Number of shards.
pub const SHARDS: u32 = 8;
/// More events than this in one second of virtual time indicate a livelock.
const MAX_EVENTS_PER_SECOND: u64 = 60_000;

/// Each group's primary (the holder of its lock), by group name.
pub type Primaries = BTreeMap<String, GroupPrimary>;
type Action = Box<dyn FnOnce(&mut Cluster)>;

pub struct Cluster {
    pub now_us: u64,
    queue: BTreeMap<(u64, u64), Action>,
    events: u64,
    /// The current second of virtual time and the event count at its start, for livelock detection.
    second: (u64, u64),
    pub rng: SeededRng,
    pub ledger: Ledger,
    /// Time of the next `Op::Tick`, the operation that advances the ledger clock.
    tick_us: u64,
    /// The ledger's current routing table.
    pub table: ReplicationTable,
    pub primaries: Primaries,
    /// Incremented whenever `table` or `primaries` changes.
    version: u64,
    /// Processes waiting for a change, each with its last known `version` and table revision.
    watchers: Vec<(Pid, u64, u64)>,
    pub machines: Vec<Machine>,
    /// The records of all logs.
    pub records: Tree<Record>,
    /// Number of operations on the routing table.
    pub route_ops: u64,
    /// True once a primary has reported a fault, even if the ledger has rejected the report.
    pub has_fault_report: bool,
    /// Number of `follow` and `promote` callbacks.
    pub role_changes: u64,
    /// If set, processes start with a failsafe address.
    pub has_failsafe: bool,
    /// Set while clients are generating writes.
    pub is_writing: bool,
    pub options: ReplicationOptions,
    /// The settings with which `create_group` creates a group.
    pub group_config: GroupConfig,
    pub host_params: HostParams,
    /// If set, all responses to proposals are dropped.
    pub drops_responses: bool,
    /// Set while random faults and commands are being injected.
    pub is_injecting_faults: bool,
    pub checks: Checks,
    /// Set when the invariants need to be checked again.
    pub needs_check: bool,
    pub crashes: CrashPoints,
    pub notices: Vec<MigrationNotice>,
    /// Text trace of the run, if `TENURE_TRACE=FILE` is set.
    trace: Option<File>,
}

/// Defines group `g<number>`. `replicas` holds node numbers, such as 1 for `n1`, and `shards` is an
/// inclusive range.
pub fn group_spec(number: u32, replicas: &[usize], mode: ReplicationMode) -> GroupSpec {
    GroupSpec {
        name: format!("g{number}"),
        replicas: replicas.iter().map(|n| format!("n{n}")).collect(),
        config: GroupConfig::new().mode(mode),
        ..GroupSpec::default()
    }
}

impl Cluster {
    pub fn new(seed: u64, machines: usize, options: ReplicationOptions) -> Cluster {
        let mut rng = SeededRng::new(seed);
        let machines = (1..=machines).map(|n| Machine::new(n, &mut rng)).collect();
        let mut cluster = Cluster {
            now_us: 1_000_000,
            queue: BTreeMap::new(),
            events: 0,
            second: (0, 0),
            rng,
            ledger: Ledger::new(Params::for_seed(seed)),
            tick_us: u64::MAX,
            table: ReplicationTable::default(),
            primaries: Primaries::new(),
            version: 1,
            watchers: Vec::new(),
            machines,
            records: Tree::default(),
            route_ops: 0,
            has_fault_report: false,
            role_changes: 0,
            has_failsafe: false,
            is_writing: false,
            options: ReplicationOptions { max_groups: None, ..options },
            group_config: GroupConfig::new(),
            host_params: HostParams::default(),
            drops_responses: false,
            is_injecting_faults: false,
            checks: Checks::default(),
            needs_check: false,
            crashes: CrashPoints::new(),
            notices: Vec::new(),
            trace: std::env::var_os("TENURE_TRACE").map(|path| File::create(path).unwrap()),
        };
        for machine in 0..cluster.machines.len() {
            cluster.start(machine);
        }
        cluster.run_for(50_000);
        cluster
    }

    /// Creates the group that [`group_spec`] defines.
    pub fn create_group(&mut self, number: u32, replicas: &[usize], mode: ReplicationMode) {
        let config = self.group_config.clone().mode(mode);
        let spec = GroupSpec { config, ..group_spec(number, replicas, mode) };
        self.execute(ReplicationCommand::create_group(spec)).unwrap();
    }

    /// Defines the shards. `owners` is as in `tenure shard define --force`.
    pub fn define(&mut self, owners: &str) {
        let owners = owners.split_whitespace().map(|owner| owner.parse().unwrap()).collect();
        let command = ReplicationCommand::DefineShards { number: SHARDS, owners };
        self.execute_with(command, true).unwrap();
    }

    /// Appends a line to the trace, if tracing is enabled.
    pub fn record(&mut self, description: Arguments<'_>) {
        if let Some(trace) = &mut self.trace {
            writeln!(trace, "{} {description}", self.now_us).unwrap();
        }
    }

    // ---- time ----------------------------------------------------------------------------------

    /// Returns a random value in `from_us..to_us`.
    pub fn random_between(&mut self, from_us: u64, to_us: u64) -> u64 {
        from_us + self.rng.below(to_us - from_us)
    }

    pub fn chance(&mut self, percent: u64) -> bool {
        self.rng.below(100) < percent
    }

    pub fn schedule(&mut self, delay_us: u64, action: impl FnOnce(&mut Cluster) + 'static) {
        self.events += 1;
        self.queue.insert((self.now_us + delay_us, self.events), Box::new(action));
    }

    /// Schedules an action on a process.
    pub fn schedule_on(
        &mut self,
        pid: Pid,
        delay_us: u64,
        action: impl FnOnce(&mut Cluster) + 'static,
    ) {
        self.schedule(delay_us, move |c| c.run_on(pid, Box::new(action)));
    }

    fn run_on(&mut self, pid: Pid, action: Action) {
        let paused_until_us = self.machines[pid.machine].paused_until_us;
        if self.process(pid).is_none() {
            return;
        }
        if paused_until_us > self.now_us {
            return self.schedule(paused_until_us - self.now_us, move |c| c.run_on(pid, action));
        }
        action(self);
    }

    /// Executes the next event. Returns false if none is due by `end_us`.
    fn step(&mut self, end_us: u64) -> bool {
        let first = self.queue.first_entry().filter(|first| first.key().0 <= end_us);
        let Some(((at_us, _), action)) = first.map(OccupiedEntry::remove_entry) else {
            return false;
        };
        self.now_us = at_us;
        if self.second.0 != at_us / 1_000_000 {
            self.second = (at_us / 1_000_000, self.events);
        }
        assert!(self.events - self.second.1 < MAX_EVENTS_PER_SECOND, "livelock detected");
        action(self);
        self.check();
        true
    }

    /// Advances virtual time by `duration_us`.
    pub fn run_for(&mut self, duration_us: u64) {
        let end_us = self.now_us + duration_us;
        while self.step(end_us) {}
        self.now_us = end_us;
    }

    /// Runs until a condition holds, and returns the elapsed microseconds. Panics after
    /// `timeout_us`.
    pub fn run_until(
        &mut self,
        description: &str,
        timeout_us: u64,
        condition: impl Fn(&Cluster) -> bool,
    ) -> u64 {
        let started_us = self.now_us;
        while !condition(self) {
            let in_time = self.step(started_us + timeout_us);
            assert!(
                in_time,
                "timed out after {} ms waiting for: {description}\n{}",
                timeout_us / 1_000,
                self.describe()
            );
        }
        self.now_us - started_us
    }

    // ---- the ledger ----------------------------------------------------------------------------

    /// Applies an operation to the ledger now.
    pub fn apply(&mut self, session: SessionId, op: Op) -> Outcome {
        let log_id = LogId { term: 1, index: self.ledger.applied().index + 1 };
        let stamp = Stamp { term: 1, instance_id: 1, ticks_ms: self.now_us / 1_000 };
        let entry = LogEntry { unix_ms: 0, stamp, ops: vec![Request { session, seq: 0, op }] };
        let (mut outcomes, mut events) = (Vec::new(), Vec::new());
        self.ledger.apply(log_id, &entry, None, &mut outcomes, &mut events);
        if !matches!(outcomes[0], Outcome::Ticked | Outcome::Renewed { .. }) || !events.is_empty() {
            let op = &entry.ops[0].op;
            self.record(format_args!("{session} {op:?}: {:?} {events:?}", outcomes[0]));
        }
        for event in events {
            if let Event::Lost { token, reason, .. } = event
                && let TerminationReason::Expired | TerminationReason::SessionExpired = reason
            {
                self.check_expiry(token);
            }
            self.send_event(event);
        }
        self.refresh_from_ledger();
        if let Some(deadline) = self.ledger.next_deadline() {
            let remaining_ms = deadline.saturating_sub(self.ledger.clock_ms()) + 1;
            let tick_us = self.now_us + remaining_ms * 1_000;
            // Tick at least once a second, to advance the ledger clock while the cluster is idle.
            let tick_us = tick_us.min(self.now_us + 1_000_000);
            if tick_us < self.tick_us {
                self.tick_us = tick_us;
                self.schedule(tick_us - self.now_us, move |c| {
                    if c.tick_us == tick_us {
                        c.tick_us = u64::MAX;
                        c.apply(SessionId(0), Op::Tick);
                    }
                });
            }
        }
        outcomes[0]
    }

    pub fn apply_route_op(&mut self, session: SessionId, op: ReplicationOp) -> Outcome {
        self.route_ops += 1;
        self.has_fault_report |=
            matches!(op, ReplicationOp::Primary { step: PrimaryOp::SetFault(_), .. });
        self.apply(session, Op::Component(ComponentOp::Replication(op)))
    }

    /// Executes an operator command. Returns the migration ID, or 0 if it starts no migration.
    pub fn execute(&mut self, command: ReplicationCommand) -> Result<u64, ReplicationRejection> {
        self.execute_with(command, false)
    }

    pub fn execute_with(
        &mut self,
        command: ReplicationCommand,
        force: bool,
    ) -> Result<u64, ReplicationRejection> {
        if let ReplicationCommand::Decommission(nodes) = &command {
            self.ledger.with_table(|table| table.check_decommission(nodes))?;
        }
        match self
            .apply_route_op(SessionId(0), ReplicationOp::Command { command, expected: None, force })
        {
            Outcome::Component(ComponentOutcome::Replication(outcome)) => match outcome {
                ReplicationOutcome::Done { .. } => Ok(0),
                ReplicationOutcome::Migrating { id } => Ok(id),
                ReplicationOutcome::Rejected(reason) => Err(reason),
            },
            other => panic!("{other:?}"),
        }
    }

    /// Returns the table's changes after revision `since`, or `None` if there are too many changes.
    pub fn changes(&self, since: u64) -> Option<TablePage> {
        let query = Query::Component(ComponentQuery::Replication(ReplicationQuery::Changes(since)));
        match self.ledger.query(&query) {
            QueryResult::Component(ComponentResult::Replication(ReplicationQueryResult::Rows(
                page,
            ))) => Some(page),
            _ => None,
        }
    }

    /// Returns the reported positions of the groups with these IDs.
    pub fn query_progress(&self, groups: Vec<GroupId>) -> ProgressPage {
        let query =
            Query::Component(ComponentQuery::Replication(ReplicationQuery::Progress(groups)));
        match self.ledger.query(&query) {
            QueryResult::Component(ComponentResult::Replication(
                ReplicationQueryResult::Progress(page),
            )) => page,
            other => panic!("{other:?}"),
        }
    }

    pub fn progress(&self, group: &GroupRow) -> GroupProgress {
        self.query_progress(vec![group.id]).groups.remove(0)
    }

    /// Returns the event that the ledger's history has for the promotion that started `epoch`.
    pub fn promotion_event(&self, epoch: Token) -> HistoryEvent {
        let page = self.ledger.read(HistoryQuery::Range(HistoryRange::latest(64))).unwrap();
        let mut events = page.entries.into_iter().map(|entry| entry.event);
        events.find(|event| event.token == Some(epoch)).unwrap()
    }

    /// Reads the whole table again, after the ledger has been replaced.
    pub fn reload_table(&mut self) {
        let query = Query::Component(ComponentQuery::Replication(ReplicationQuery::Page(None)));
        let QueryResult::Component(ComponentResult::Replication(ReplicationQueryResult::Rows(
            page,
        ))) = self.ledger.query(&query)
        else {
            panic!("no page")
        };
        self.table = ReplicationTable::default();
        page.rows.into_iter().for_each(|row| self.table.put(row));
        self.table.rev = page.rev;
    }

    /// Updates `table` and `primaries` from the ledger, checks them, and notifies the watchers.
    fn refresh_from_ledger(&mut self) {
        let page = self.changes(self.table.rev).unwrap();
        let changed = page.rev != self.table.rev;
        let before = changed.then(|| self.table.clone());
        page.rows.into_iter().for_each(|row| self.table.put(row));
        self.table.rev = page.rev;
        let mut primaries = Primaries::new();
        for group in self.table.groups.values() {
            let lock =
                group_lock_key(&group.name).and_then(|lease_key| self.ledger.lock(&lease_key));
            let holder = lock.and_then(|lock| lock.holders.into_iter().next());
            // The lock can outlast a group that has been dropped and created again.
            if group.last_promotion.is_none() && group.lease.is_none() {
                continue;
            }
            // Reads hide an expired grant at once, but an entry's budget can defer its removal.
            let is_deferred = holder.is_none()
                && self.ledger.next_deadline().is_some_and(|at| at <= self.ledger.clock_ms());
            let token = holder.as_ref().map(|holder| holder.token);
            assert!(group.lease == token || is_deferred, "{token:?} holds the lock of {group:?}");
            if let Some(holder) = holder {
                let primary = GroupPrimary { node: holder.name, epoch: holder.token };
                if self.primaries.get(&group.name) != Some(&primary) {
                    self.checks.check_holder(group, holder.session);
                }
                primaries.insert(group.name.clone(), primary);
            }
        }
        if let Some(before) = before {
            self.checks.check_table(&self.table);
            self.check_change(&before);
            self.checks.check_cutovers(&before, &self.table);
            self.schedule_step_faults(&before);
        } else if primaries == self.primaries {
            return;
        }
        self.primaries = primaries;
        (self.version, self.needs_check) = (self.version + 1, true);
        for (pid, _, rev) in std::mem::take(&mut self.watchers) {
            self.complete_watch(pid, rev);
        }
    }

    /// Starts a process's long poll for a change of the table or of a primary.
    pub fn watch(&mut self, pid: Pid, version: u64) {
        let delay_us = self.ledger_delay_us(pid);
        let rev = self.process(pid).map_or(0, |process| process.driver.table().rev);
        self.schedule(delay_us, move |c| {
            if c.version > version {
                c.complete_watch(pid, rev);
            } else {
                c.watchers.push((pid, version, rev));
            }
        });
    }

    fn complete_watch(&mut self, pid: Pid, rev: u64) {
        // A new process reads the whole table.
        let page = self.changes(rev).filter(|_| rev != 0);
        let table = if page.is_none() { self.table.clone() } else { ReplicationTable::default() };
        let version = self.version;
        let clock_ms = self.ledger.clock_ms();
        // A fault can make this process's copy of the table lag far behind.
        let extra_lag_us =
            self.machines[pid.machine].table_lag_until_us.saturating_sub(self.now_us);
        let lag_us = self.ledger_delay_us(pid) + extra_lag_us;
        self.schedule_on(pid, lag_us, move |c| {
            let now_us = c.local_us(pid);
            let Some(process) = c.process_mut(pid) else { return };
            match page {
                Some(page) => process.driver.update(page, LocalTime::from_micros(now_us)),
                None => process.driver.replace(
                    table,
                    LedgerTime::from_millis(clock_ms),
                    LocalTime::from_micros(now_us),
                ),
            }

            c.table_changed(pid);
            c.watch(pid, version);
        });
    }

    /// Returns the delay of one message to or from the ledger, in microseconds. During a partition,
    /// the delay includes the time until the partition heals.
    pub fn ledger_delay_us(&mut self, pid: Pid) -> u64 {
        let partition_us =
            self.machines[pid.machine].ledger_partition_until_us.saturating_sub(self.now_us);
        partition_us + self.machines[pid.machine].ledger_delay_us + self.random_between(100, 800)
    }

    // ---- inspection ----------------------------------------------------------------------------

    /// Returns the machine that is the group's primary and has an open gate.
    pub fn primary_of(&self, group: &str) -> Option<usize> {
        (0..self.machines.len()).find(|machine| {
            let process = self.machines[*machine].process.as_ref();
            process.is_some_and(|process| process.is_open(group, self.now_us))
        })
    }

    /// Returns the machine that most recently registered as `node`. The simulation uses a
    /// machine's index as its network address.
    pub fn machine_of(&self, node: &str) -> usize {
        self.table.nodes[node].spec.hosts[0].address.parse().unwrap()
    }

    /// Describes the cluster's state, for failure messages.
    pub fn describe(&self) -> String {
        let mut text = format!("at {} ms\n", self.now_us / 1_000);
        for row in self.table.migrations.values() {
            text += &format!("{row:?}\n");
        }
        for group in self.table.groups.values() {
            let (holder, progress) = (self.primaries.get(&group.name), self.progress(group));
            text += &format!(
                "{group:?}\n  {holder:?}\n  {:?} {:?}\n",
                progress.floor, progress.replicas
            );
        }
        for (index, machine) in self.machines.iter().enumerate() {
            let row = self.table.nodes.get(&machine.name);
            let row = row.map(|row| (row.session, row.state, &row.spec.hosts, &row.drops));
            let session = machine.process.as_ref().map(|process| process.session);
            text += &format!("{} on machine {index}: {session:?}, row {row:?}\n", machine.name);
            for group in machine.disks.keys() {
                let role = self.pid(index).map(|pid| self.role(pid, group));
                text += &format!("  {group}: {} {role:?}\n", self.position(index, group));
            }
        }
        text
    }
}
