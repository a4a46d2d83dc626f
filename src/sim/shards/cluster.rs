//! [`Cluster`]: a discrete-event simulation of one real ledger and the machines that use it.
//!
//! Events run in time order. A process's events are dropped if it has exited, and deferred while it
//! is paused. Requests in flight to the ledger arrive even if their sender dies.

use std::collections::BTreeMap;
use std::collections::btree_map::OccupiedEntry;
use std::fmt::Arguments;
use std::fs::File;
use std::io::Write;

use super::checks::Checks;
use super::host::HostTerms;
use super::process::{Machine, Pid};
use super::troubles::CrashPoints;
use crate::base::{Rng, SeededRng, SessionId};
use crate::ledger::routes::{
    GroupOrder, RouteObjection, RouteOp, RouteOrder, RouteOutcome, RoutePage, RouteQuery,
    RouteQueryResult, RouteTable, ShardRun, office_of,
};
use crate::ledger::{
    ComponentOp, ComponentOutcome, ComponentQuery, ComponentResult, Event, Ledger, LogEntry, LogId,
    Op, Outcome, Params, Query, QueryResult, Request, Stamp,
};
use crate::shards::{GroupLeader, MoveNews, ShardOptions};

/// Number of shards.
pub const SHARDS: u32 = 8;
/// More events than this in one second of virtual time indicate a livelock.
const BUSY: u64 = 60_000;

/// Each group's primary (the holder of its lock), by group name.
pub type Leaders = BTreeMap<String, GroupLeader>;
type Action = Box<dyn FnOnce(&mut Cluster)>;

pub struct Cluster {
    pub now_us: u64,
    queue: BTreeMap<(u64, u64), Action>,
    events: u64,
    /// The current second of virtual time and the event count at its start, for livelock detection.
    second: (u64, u64),
    pub rng: SeededRng,
    pub ledger: Ledger,
    /// Time of the ledger's next clock tick.
    tick_us: u64,
    /// The ledger's current routing table.
    pub table: RouteTable,
    pub leaders: Leaders,
    /// Incremented whenever `table` or `leaders` changes.
    version: u64,
    /// Processes waiting for a change, each with its last known `version` and table revision.
    watchers: Vec<(Pid, u64, u64)>,
    pub machines: Vec<Machine>,
    pub options: ShardOptions,
    pub terms: HostTerms,
    /// If set, all responses to proposals are dropped.
    pub loses_answers: bool,
    /// Set while random faults and commands are being injected.
    pub is_troubled: bool,
    pub checks: Checks,
    /// Set when the invariants need to be checked again.
    pub is_changed: bool,
    pub crashes: CrashPoints,
    pub news: Vec<MoveNews>,
    /// Text trace of the run, if `TENURE_TRACE=FILE` is set.
    trace: Option<File>,
}

impl Cluster {
    pub fn new(seed: u64, machines: usize, options: ShardOptions) -> Cluster {
        let mut rng = SeededRng::new(seed);
        let machines = (1..=machines).map(|n| Machine::new(n, &mut rng)).collect();
        let mut cluster = Cluster {
            now_us: 1_000_000,
            queue: BTreeMap::new(),
            events: 0,
            second: (0, 0),
            rng,
            ledger: Ledger::new(Params::default()),
            tick_us: u64::MAX,
            table: RouteTable::default(),
            leaders: Leaders::new(),
            version: 1,
            watchers: Vec::new(),
            machines,
            options,
            terms: HostTerms::default(),
            loses_answers: false,
            is_troubled: false,
            checks: Checks::default(),
            is_changed: false,
            crashes: CrashPoints::new(),
            news: Vec::new(),
            trace: std::env::var_os("TENURE_TRACE").map(|path| File::create(path).unwrap()),
        };
        cluster.order(RouteOrder::Define(SHARDS)).unwrap();
        for machine in 0..cluster.machines.len() {
            cluster.start(machine);
        }
        cluster.run(50_000);
        cluster
    }

    /// Creates group `g<number>` on the given machines, with an inclusive range of shards.
    pub fn group(&mut self, number: u32, members: &[usize], shards: (u32, u32), durable: bool) {
        let order = GroupOrder {
            name: format!("g{number}"),
            members: members.iter().map(|n| format!("n{n}")).collect(),
            durable,
            runs: vec![ShardRun { first: shards.0, last: shards.1 }],
            ..GroupOrder::default()
        };
        self.order(RouteOrder::Group(order)).unwrap();
    }

    /// Appends a line to the trace, if tracing is enabled.
    pub fn note(&mut self, what: Arguments<'_>) {
        if let Some(trace) = &mut self.trace {
            writeln!(trace, "{} {what}", self.now_us).unwrap();
        }
    }

    // ---- time ----------------------------------------------------------------------------------

    /// Returns a random value in `from_us..to_us`.
    pub fn between(&mut self, from_us: u64, to_us: u64) -> u64 {
        from_us + self.rng.below(to_us - from_us)
    }

    pub fn chance(&mut self, percent: u64) -> bool {
        self.rng.below(100) < percent
    }

    pub fn later(&mut self, delay_us: u64, act: impl FnOnce(&mut Cluster) + 'static) {
        self.events += 1;
        self.queue.insert((self.now_us + delay_us, self.events), Box::new(act));
    }

    /// Schedules an action on a process.
    pub fn on(&mut self, pid: Pid, delay_us: u64, act: impl FnOnce(&mut Cluster) + 'static) {
        self.later(delay_us, move |c| c.run_on(pid, Box::new(act)));
    }

    fn run_on(&mut self, pid: Pid, act: Action) {
        let stopped_us = self.machines[pid.machine].stopped_us;
        if self.process(pid).is_none() {
            return;
        }
        if stopped_us > self.now_us {
            return self.later(stopped_us - self.now_us, move |c| c.run_on(pid, act));
        }
        act(self);
    }

    /// Executes the next event. Returns false if none is due by `end_us`.
    fn step(&mut self, end_us: u64) -> bool {
        let first = self.queue.first_entry().filter(|first| first.key().0 <= end_us);
        let Some(((at_us, _), act)) = first.map(OccupiedEntry::remove_entry) else { return false };
        self.now_us = at_us;
        if self.second.0 != at_us / 1_000_000 {
            self.second = (at_us / 1_000_000, self.events);
        }
        assert!(self.events - self.second.1 < BUSY, "livelock detected");
        act(self);
        self.check();
        true
    }

    /// Advances virtual time by `us` microseconds.
    pub fn run(&mut self, us: u64) {
        let end_us = self.now_us + us;
        while self.step(end_us) {}
        self.now_us = end_us;
    }

    /// Runs until a condition holds, and returns the elapsed microseconds. Panics after `most_us`.
    pub fn run_until(&mut self, what: &str, most_us: u64, is_so: impl Fn(&Cluster) -> bool) -> u64 {
        let began_us = self.now_us;
        while !is_so(self) {
            let in_time = self.step(began_us + most_us);
            assert!(in_time, "timed out after {} ms waiting for: {what}\n{}", most_us / 1_000, self.state());
        }
        self.now_us - began_us
    }

    // ---- the ledger ----------------------------------------------------------------------------

    /// Applies an operation to the ledger now.
    pub fn apply(&mut self, session: SessionId, op: Op) -> Outcome {
        let at = LogId { term: 1, index: self.ledger.applied().index + 1 };
        let stamp = Stamp { term: 1, instance: 1, ticks_ms: self.now_us / 1_000 };
        let entry = LogEntry { stamp, ops: vec![Request { session, seq: 0, op }] };
        let (mut outcomes, mut events) = (Vec::new(), Vec::new());
        self.ledger.apply(at, &entry, &mut outcomes, &mut events);
        if !matches!(outcomes[0], Outcome::Ticked | Outcome::Renewed { .. }) || !events.is_empty() {
            let op = &entry.ops[0].op;
            self.note(format_args!("{session} {op:?}: {:?} {events:?}", outcomes[0]));
        }
        for event in events {
            match event {
                Event::Granted { session, req, token, .. } => self.tell(session, move |c, pid| {
                    c.granted(pid, req, token);
                }),
                Event::Lost { session, token, .. } => self.tell(session, move |c, pid| {
                    c.lost(pid, token);
                }),
                _ => {}
            }
        }
        self.look_at_ledger();
        if let Some(deadline) = self.ledger.next_deadline() {
            let left_ms = deadline.saturating_sub(self.ledger.clock_ms()) + 1;
            let tick_us = self.now_us + left_ms * 1_000;
            // Tick at least once a second, to advance the ledger clock while the cluster is idle.
            let tick_us = tick_us.min(self.now_us + 1_000_000);
            if tick_us < self.tick_us {
                self.tick_us = tick_us;
                self.later(tick_us - self.now_us, move |c| {
                    if c.tick_us == tick_us {
                        c.tick_us = u64::MAX;
                        c.apply(SessionId(0), Op::Tick);
                    }
                });
            }
        }
        outcomes[0]
    }

    /// Delivers a ledger event to the process that owns `session`, after a network delay.
    fn tell(&mut self, session: SessionId, act: impl FnOnce(&mut Cluster, Pid) + 'static) {
        let processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        let pid = processes.filter(|process| process.session == session).map(|p| p.pid).next();
        if let Some(pid) = pid {
            let way_us = self.way_to_ledger(pid);
            self.on(pid, way_us, move |c| act(c, pid));
        }
    }

    pub fn routes(&mut self, session: SessionId, op: RouteOp) -> Outcome {
        self.apply(session, Op::Component(ComponentOp::Routes(op)))
    }

    /// Executes an operator command. Returns the migration ID, or 0 if it starts no migration.
    pub fn order(&mut self, order: RouteOrder) -> Result<u64, RouteObjection> {
        match self.routes(SessionId(0), RouteOp::Order { order, expected: None }) {
            Outcome::Component(ComponentOutcome::Routes(outcome)) => match outcome {
                RouteOutcome::Done { .. } => Ok(0),
                RouteOutcome::Moving { id } => Ok(id),
                RouteOutcome::Refused(why) => Err(why),
            },
            other => panic!("{other:?}"),
        }
    }

    /// Returns the table's changes after revision `since`, or `None` if there are too many.
    pub fn changes(&self, since: u64) -> Option<RoutePage> {
        let query = Query::Component(ComponentQuery::Routes(RouteQuery::Changes(since)));
        match self.ledger.query(&query) {
            QueryResult::Component(ComponentResult::Routes(RouteQueryResult::Rows(page))) => {
                Some(page)
            }
            _ => None,
        }
    }

    /// Updates `table` and `leaders` from the ledger, checks them, and notifies the watchers.
    fn look_at_ledger(&mut self) {
        let page = self.changes(self.table.rev).unwrap();
        let changed = page.rev != self.table.rev;
        let before = changed.then(|| self.table.clone());
        page.rows.into_iter().for_each(|row| self.table.put(row));
        self.table.rev = page.rev;
        let mut leaders = Leaders::new();
        for group in self.table.groups.values() {
            let lock = office_of(&group.name).and_then(|office| self.ledger.lock(&office));
            if let Some(holder) = lock.and_then(|lock| lock.holders.into_iter().next()) {
                let leader = GroupLeader { node: holder.name, epoch: holder.token };
                let is_new = self.leaders.get(&group.name) != Some(&leader);
                let former = before.as_ref().and_then(|table| table.groups.get(&group.number));
                self.checks.leads(group, former, holder.session, is_new);
                leaders.insert(group.name.clone(), leader);
            }
        }
        if let Some(before) = before {
            self.checks.table(&self.table);
            let gone = before.groups.values().filter(|g| self.table.group(&g.name).is_none());
            self.checks.dissolved.extend(gone.map(|group| (group.name.clone(), self.now_us)));
            self.checks.cuts(&before, &self.table, &leaders);
            self.crash_in_steps(&before);
        } else if leaders == self.leaders {
            return;
        }
        self.leaders = leaders;
        (self.version, self.is_changed) = (self.version + 1, true);
        for (pid, _, rev) in std::mem::take(&mut self.watchers) {
            self.answer_watch(pid, rev);
        }
    }

    /// Starts a process's long poll for a change of the table or of a primary.
    pub fn watch(&mut self, pid: Pid, version: u64) {
        let way_us = self.way_to_ledger(pid);
        let rev = self.process(pid).map_or(0, |process| process.driver.table().rev);
        self.later(way_us, move |c| {
            if c.version > version {
                c.answer_watch(pid, rev);
            } else {
                c.watchers.push((pid, version, rev));
            }
        });
    }

    fn answer_watch(&mut self, pid: Pid, rev: u64) {
        let (page, table) = (self.changes(rev), self.table.clone());
        let (leaders, version) = (self.leaders.clone(), self.version);
        let clock_ms = self.ledger.clock_ms();
        // A fault can make this process's copy of the table lag far behind.
        let slow_us = self.machines[pid.machine].slow_us.saturating_sub(self.now_us);
        let lag_us = self.way_to_ledger(pid) + slow_us;
        self.on(pid, lag_us, move |c| {
            let now_us = c.local_us(pid);
            let Some(process) = c.process_mut(pid) else { return };
            match page {
                Some(page) => process.driver.update(page, now_us),
                None => process.driver.replace(table, clock_ms, now_us),
            }
            let names: Vec<String> =
                process.driver.table().groups.values().map(|group| group.name.clone()).collect();
            for name in names {
                process.driver.set_leader(&name, leaders.get(&name).cloned());
            }
            c.table_changed(pid);
            c.watch(pid, version);
        });
    }

    /// Returns a one-way message delay to or from the ledger in microseconds, including any
    /// partition.
    pub fn way_to_ledger(&mut self, pid: Pid) -> u64 {
        let cut_us = self.machines[pid.machine].cut_us.saturating_sub(self.now_us);
        cut_us + self.between(100, 800)
    }

    // ---- inspection ----------------------------------------------------------------------------

    /// Returns the machine that is the group's primary and has an open gate.
    pub fn leader_of(&self, group: &str) -> Option<usize> {
        (0..self.machines.len()).find(|machine| {
            let process = self.machines[*machine].process.as_ref();
            process.is_some_and(|process| process.is_open(group, self.now_us))
        })
    }

    pub fn machine(&self, name: &str) -> &Machine {
        self.machines.iter().find(|machine| machine.name == name).unwrap()
    }

    /// Describes the cluster's state, for failure messages.
    pub fn state(&self) -> String {
        let mut text = format!("at {} ms\n", self.now_us / 1_000);
        for row in self.table.moves.values() {
            text += &format!("{row:?}\n");
        }
        for group in self.table.groups.values() {
            text += &format!("{group:?}\n  primary {:?}\n", self.leaders.get(&group.name));
        }
        for node in self.table.nodes.values() {
            text += &format!("{node:?}\n");
        }
        for machine in &self.machines {
            text += &format!("{machine:?}\n");
        }
        text
    }
}
