//! The user's work during maintenance, and what that user observes of it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::super::super::machine::Process;
use super::super::super::{Deployment, OPERATOR, SECOND};
use super::shop::{Shop, TABLES};
use crate::base::sync::lock;
use crate::base::{Clock, Config, process, thread};
use crate::gate::Verdict;
use crate::ledger::schedules::{RunScope, Schedule, Task};
use crate::node::LockOptions;
use crate::orchestrator::{Handler, TaskContext};

const WRITE_INTERVAL: Duration = Duration::from_millis(50);
pub const LONG_WRITE: Duration = Duration::from_secs(30);
/// The drain limit grows from 500 ms to 5 s.
const DRAIN_LIMIT_GROWTH: Duration = Duration::from_millis(4_500);
const PLAIN_GATE: &str = "cache";
/// The task kind of the database servers' jobs.
const LONG_JOB: &str = "long";

/// What a write goes through. The database servers have both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Store {
    Group,
    PlainGate,
}

pub const STORES: [Store; 2] = [Store::Group, Store::PlainGate];

#[derive(Default)]
struct Observations {
    acknowledged_at: BTreeMap<Store, Instant>,
    longest_pause: Duration,
    /// When each store last admitted a [`LONG_WRITE`].
    long_write_at: BTreeMap<Store, Instant>,
    /// The server of each write in flight.
    writes: Vec<&'static str>,
    /// The server of each running handler.
    handlers: Vec<&'static str>,
    /// The ticks whose handler has started, by schedule and target.
    ticks: BTreeMap<(String, String), BTreeSet<i64>>,
    schedules: Vec<Schedule>,
}

fn remove_one(servers: &mut Vec<&'static str>, server: &str) {
    let index = servers.iter().position(|name| *name == server).unwrap();
    servers.remove(index);
}

/// Returns a handler that succeeds after `work`. Simulated threads share their thread-local
/// variables, so a [`Handler::Blocking`] that sleeps would make every thread look like a handler.
pub fn long_handler(work: impl Fn(&TaskContext) + Clone + Send + Sync + 'static) -> Handler {
    Handler::Deferred(Arc::new(move |task| {
        let work = work.clone();
        let handle = move || {
            work(&task);
            task.finish(Ok(()));
        };
        process::spawn("handler", handle).unwrap();
    }))
}

/// A steady flow of short writes and a held lock in each process. Any write that fails, job that is
/// stopped or lock that is lost fails the test.
#[derive(Clone)]
pub struct Workload {
    pub deployment: Arc<Deployment>,
    pub shop: Arc<Mutex<Shop>>,
    has_long_writes: bool,
    observed: Arc<Mutex<Observations>>,
}

impl Workload {
    pub async fn start(deployment: &Arc<Deployment>, has_long_writes: bool) -> Workload {
        let workload = Workload {
            deployment: deployment.clone(),
            shop: Arc::default(),
            has_long_writes,
            observed: Arc::default(),
        };
        for name in deployment.names() {
            workload.start_on(name).await;
        }
        sleep(2 * SECOND).await;
        workload.take_longest_pause();
        workload
    }

    /// Adds the work to a process, once that has started up.
    pub async fn start_on(&self, name: &'static str) {
        let deployment = &self.deployment;
        let is_server = deployment.replicas.contains(&name);
        let process = deployment.machine(name).process().unwrap();
        while process.node.get().is_none()
            || is_server && process.server.get().is_none()
            || is_server && process.orchestrator.get().is_none()
        {
            sleep(WRITE_INTERVAL).await;
        }
        self.spawn(&process, Workload::hold_lock);
        if is_server {
            self.spawn(&process, Workload::register_handler);
            self.spawn(&process, Workload::start_writers);
        }
    }

    fn spawn(
        &self,
        process: &Arc<Process>,
        body: impl FnOnce(&Self, &Arc<Process>) + Send + 'static,
    ) {
        let workload = self.clone();
        process.spawn(move |process| body(&workload, process));
    }

    fn hold_lock(&self, process: &Arc<Process>) {
        let (name, session) = (process.name, process.node.get().unwrap().session());
        let key = format!("held/{name}");
        // The previous process has left the lock to expire, so this one may be closed first.
        let token = session.acquire_token(key.as_bytes(), &LockOptions::default(), None);
        while token.as_ref().is_ok_and(|token| session.is_held_locally(*token)) {
            thread::sleep(SECOND / 4);
        }
        assert!(lock(&self.deployment.closing).contains(name), "{name} has lost its lock");
    }

    fn start_writers(&self, process: &Arc<Process>) {
        let gate = process.node.get().unwrap().gate(PLAIN_GATE, &Config::new()).unwrap();
        gate.hold(PLAIN_GATE.as_bytes(), gate.default_ttl()).unwrap();
        process.plain_gate.get_or_init(|| gate);
        for store in STORES {
            self.spawn(process, move |workload, process| {
                loop {
                    thread::sleep(WRITE_INTERVAL);
                    workload.write(process, store, Duration::ZERO);
                }
            });
            if self.has_long_writes {
                self.spawn(process, move |workload, process| {
                    loop {
                        workload.deployment.think(2 * LONG_WRITE);
                        workload.write(process, store, LONG_WRITE);
                    }
                });
            }
        }
    }

    /// Starts a write on whichever server admits it.
    pub fn start_write(&self, store: Store, time: Duration) {
        for name in self.deployment.replicas {
            let process = self.deployment.machine(name).process().unwrap();
            self.spawn(&process, move |workload, process| workload.write(process, store, time));
        }
    }

    fn write(&self, process: &Process, store: Store, time: Duration) {
        let (name, server) = (process.name, process.server.get().unwrap());
        let work = || {
            lock(&self.observed).writes.push(name);
            if time == LONG_WRITE {
                lock(&self.observed).long_write_at.insert(store, Instant::now());
            }
            thread::sleep(time);
        };
        let verdict = match store {
            Store::Group => {
                let Ok(permit) = server.replica.gate().enter() else { return };
                work();
                server.commit(&self.deployment, name, permit)
            }
            Store::PlainGate => {
                let Ok(permit) = process.plain_gate.get().unwrap().enter() else { return };
                work();
                Some(permit.finish())
            }
        };
        assert_eq!(verdict, Some(Verdict::Held), "a write of {time:?} to {store:?} on {name}");
        let mut observed = lock(&self.observed);
        remove_one(&mut observed.writes, name);
        if let Some(last) = observed.acknowledged_at.insert(store, Instant::now()) {
            // A long write that begins just as the gate drains may use up the drain limit.
            let began_at = observed.long_write_at.get(&store);
            let has_met_drain = began_at.is_some_and(|at| *at + 4 * WRITE_INTERVAL > last);
            let excused = if has_met_drain { DRAIN_LIMIT_GROWTH } else { Duration::ZERO };
            observed.longest_pause =
                observed.longest_pause.max(last.elapsed().saturating_sub(excused));
        }
    }

    /// Returns the longest time between two replies of one store since the last call.
    pub fn take_longest_pause(&self) -> Duration {
        let mut observed = lock(&self.observed);
        let ended = std::mem::take(&mut observed.longest_pause);
        observed.acknowledged_at.values().map(Instant::elapsed).fold(ended, Ord::max)
    }

    /// Returns the server that admits writes to a store.
    pub fn writer_of(&self, store: Store) -> &'static str {
        let holds_gate = |process: &Arc<Process>| {
            process.plain_gate.get().is_some_and(|gate| gate.check().is_ok())
        };
        match store {
            Store::Group => self.deployment.primaries()[0],
            Store::PlainGate => self.deployment.processes().find(holds_gate).unwrap().name,
        }
    }

    fn register_handler(&self, process: &Arc<Process>) {
        let orchestrator = process.orchestrator.get().unwrap();
        orchestrator.register(LONG_JOB, self.handler(process.name)).unwrap();
    }

    /// Returns a handler for the server `name`. Its parameter is its duration in seconds.
    pub fn handler(&self, name: &'static str) -> Handler {
        let (observed, clock) =
            (self.observed.clone(), self.deployment.machine(OPERATOR).clock.clone());
        let handler = move |task: &TaskContext| {
            let job = (task.schedule().to_owned(), task.target().to_owned());
            let is_new = lock(&observed).ticks.entry(job).or_default().insert(task.tick_ms());
            assert!(is_new, "{task:?} has started twice");
            let early_ms = task.tick_ms() - (clock.realtime_ns() / 1_000_000) as i64;
            assert!(early_ms < 1_000, "{task:?} has started {early_ms} ms early");
            lock(&observed).handlers.push(name);
            let is_stopped = task.wait_stop(task.params().parse::<u32>().unwrap() * SECOND);
            assert!(!is_stopped, "{task:?} was stopped on {name}: {:?}", task.stop());
            remove_one(&mut lock(&observed).handlers, name);
        };
        long_handler(handler)
    }

    /// Notes that every tick of a schedule must start.
    pub fn expect(&self, schedule: Schedule) {
        lock(&self.observed).schedules.push(schedule);
    }

    /// Defines a job that takes `time`, and is first due in `first`.
    pub async fn schedule(
        &self,
        scope: RunScope,
        time: Duration,
        first: Duration,
        every: Duration,
    ) {
        let anchor_ms = self.deployment.wall_ms() + first.as_millis() as i64;
        let schedule = Schedule {
            id: format!("long{}", lock(&self.observed).schedules.len()),
            every_ms: every.as_millis() as u64,
            anchor_ms,
            scope: Some(scope),
            params: time.as_secs().to_string(),
            tasks: vec![Task { kind: LONG_JOB.to_owned(), ..Task::default() }],
            ..Schedule::default()
        };
        self.expect(schedule.clone());
        let put = move |process: &Process| {
            process.node.get().unwrap().orchestrator(Default::default())?.put(&schedule, None)
        };
        self.deployment.call(OPERATOR, put).await.unwrap();
    }

    pub fn handlers_on(&self, name: &str) -> usize {
        lock(&self.observed).handlers.iter().filter(|server| **server == name).count()
    }

    /// Returns the number of a server's handlers and writes in flight.
    pub fn work_on(&self, name: &str) -> usize {
        let writes = lock(&self.observed).writes.iter().filter(|server| **server == name).count();
        writes + self.handlers_on(name)
    }

    /// Asserts that every tick up to now starts, and that no acknowledged write was lost.
    pub async fn assert_nothing_lost(&self) {
        let now_ms = self.deployment.wall_ms();
        sleep(5 * SECOND).await;
        let observed = lock(&self.observed);
        for schedule in &observed.schedules {
            let targets: &[&str] = match schedule.scope {
                Some(RunScope::EachNode { .. }) => &self.deployment.replicas,
                Some(RunScope::EachTarget { .. }) => &TABLES,
                _ => &[""],
            };
            for &target in targets {
                let started = observed.ticks.get(&(schedule.id.clone(), target.to_owned()));
                for tick in (schedule.anchor_ms..now_ms).step_by(schedule.every_ms as usize) {
                    let has_started = started.is_some_and(|ticks| ticks.contains(&tick));
                    assert!(has_started, "{}/{target}/{tick} has not started", schedule.id);
                }
            }
        }
        for failure in ["uncertain write", "async write lost"] {
            assert_eq!(self.deployment.counts.result_count(failure), 0, "{failure}");
        }
    }
}
