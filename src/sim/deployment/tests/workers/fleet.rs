//! The processes of the simulation, and their handlers.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::broadcast;
use tokio::time::{Instant, sleep};

use super::super::super::machine::Process;
use super::super::super::{Deployment, OPERATOR, SECOND};
use super::locks::{LockTable, RunLocks};
use super::oracle::{Ending, Journal, WATCH_INTERVAL};
use crate::base::sync::lock;
use crate::base::{Result, process, thread};
use crate::orchestrator::{
    Handler, Orchestrator, OrchestratorOptions, Schedule, Stop, TaskContext,
};

/// The name of a task whose first try fails.
pub const FAILS_ONCE: &str = "fails-once";
/// The longest interval at which the Python package asks whether to cancel a coroutine.
const COROUTINE_POLL: Duration = Duration::from_millis(250);

/// How a handler treats its stop signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Manner {
    /// It fails as soon as it is signaled.
    Obedient,
    /// It is one blocking call.
    Deaf,
    /// It ignores the signal, and its binding cancels it when it is out of time.
    Coroutine,
}

impl Manner {
    pub fn kind(self) -> &'static str {
        match self {
            Manner::Obedient => "obedient",
            Manner::Deaf => "deaf",
            Manner::Coroutine => "coroutine",
        }
    }

    /// Works for `time`. Returns false if the work was cut short.
    fn work(self, task: &TaskContext, time: Duration) -> bool {
        match self {
            Manner::Obedient => return !task.wait_stop(time),
            Manner::Deaf => thread::sleep(time),
            Manner::Coroutine => {
                let end = thread::now() + time;
                while thread::now() < end {
                    if task.is_out_of_time() {
                        return false;
                    }
                    let poll =
                        if task.stop() == Stop::No { COROUTINE_POLL } else { COROUTINE_POLL / 10 };
                    let time = poll.min(task.remaining()).min(end - thread::now());
                    thread::sleep(time.max(Duration::from_millis(1)));
                }
            }
        }
        true
    }
}

fn describe(task: &TaskContext) -> String {
    format!("{} of run {} ({}, {:?})", task.task(), task.run(), task.schedule(), task.token())
}

/// A point in a run at which a fault can begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Assigned,
    Accepted,
    Started,
    Returned,
}

pub struct Fleet {
    pub deployment: Arc<Deployment>,
    pub workers: Vec<&'static str>,
    /// The service from which the workers take a lock around each run, if they do.
    pub locks: Option<Arc<LockTable>>,
    pub journal: Mutex<Journal>,
    /// The workers that are cut off or paused.
    pub absent: Mutex<BTreeSet<&'static str>>,
    phases: broadcast::Sender<(Phase, &'static str)>,
}

impl Fleet {
    /// Starts the members, the workers and the operator.
    pub async fn start(
        deployment: &Arc<Deployment>,
        workers: &[&'static str],
        has_locks: bool,
    ) -> Arc<Fleet> {
        let fleet = Arc::new(Fleet {
            deployment: deployment.clone(),
            workers: workers.to_vec(),
            locks: has_locks.then(Arc::default),
            journal: Mutex::default(),
            absent: Mutex::default(),
            phases: broadcast::Sender::new(64),
        });
        fleet.boot_all();
        let watcher = fleet.clone();
        drop(tokio::spawn(async move {
            loop {
                sleep(WATCH_INTERVAL).await;
                watcher.watch();
            }
        }));
        sleep(3 * SECOND).await;
        fleet
    }

    /// Starts the processes that are down.
    pub fn boot_all(self: &Arc<Self>) {
        let members = self.deployment.members.iter();
        members.chain(&self.workers).chain(&[OPERATOR]).for_each(|name| self.boot(name));
    }

    pub fn boot(self: &Arc<Self>, name: &str) {
        let (fleet, machine) = (self.clone(), self.deployment.machine(name));
        if machine.process().is_some() {
            return;
        }
        machine.new_process(&self.deployment).spawn(move |process| {
            let deployment = &fleet.deployment;
            let node = deployment.machine(process.name).open_node(deployment, process, false);
            let is_worker = fleet.workers.contains(&process.name);
            if is_worker || process.name == OPERATOR {
                let orchestrator = node.orchestrator(OrchestratorOptions::default()).unwrap();
                if is_worker {
                    fleet.add_handlers(process.name, &orchestrator).unwrap();
                }
                process.orchestrator.get_or_init(|| orchestrator);
            }
            process.node.get_or_init(|| node);
        });
    }

    fn add_handlers(
        self: &Arc<Self>,
        worker: &'static str,
        orchestrator: &Orchestrator,
    ) -> Result<()> {
        if let Some(table) = self.locks.clone() {
            orchestrator.set_distributed_lock(Some(Arc::new(RunLocks { table, worker })))?;
        }
        let fleet = self.clone();
        orchestrator.add_precondition(Arc::new(move |_: &Schedule, _: &str| {
            fleet.announce(Phase::Accepted, worker);
            thread::sleep(fleet.deployment.up_to(SECOND / 5));
            None
        }))?;
        for manner in [Manner::Obedient, Manner::Deaf, Manner::Coroutine] {
            let fleet = self.clone();
            // Simulated threads share their thread-local variables, so a blocking handler that
            // sleeps would make every thread look like a handler.
            let start = move |task: TaskContext| {
                // A pause can come before the thread's first step.
                let (call, fleet) = (fleet.begin_call(worker, manner, &task), fleet.clone());
                let handle = move || fleet.handle(call, worker, manner, &task);
                process::spawn("handler", handle).unwrap();
            };
            orchestrator.register(manner.kind(), Handler::Deferred(Arc::new(start)))?;
        }
        Ok(())
    }

    fn begin_call(&self, worker: &'static str, manner: Manner, task: &TaskContext) -> usize {
        let name = describe(task);
        self.deployment.trace.record(format_args!("{worker} starts {name}"));
        if let Some(table) = &self.locks {
            assert!(table.is_held_by(task.schedule(), worker), "{name} starts without its lock");
        }
        self.announce(Phase::Started, worker);
        lock(&self.journal).begin(worker, manner, task)
    }

    fn handle(&self, call: usize, worker: &'static str, manner: Manner, task: &TaskContext) {
        let deployment = &self.deployment;
        let (from_ms, to_ms) = task.params().split_once(' ').unwrap();
        let (from_ms, to_ms): (u64, u64) = (from_ms.parse().unwrap(), to_ms.parse().unwrap());
        let time = Duration::from_millis(from_ms + deployment.below(to_ms - from_ms + 1));
        let ending = if !manner.work(task, time) {
            Ending::Interrupted
        } else if task.task() == FAILS_ONCE && task.try_number() == 1 {
            Ending::Failed
        } else {
            Ending::Succeeded
        };
        deployment.trace.record(format_args!("{worker} ends {}: {ending:?}", describe(task)));
        lock(&self.journal).calls[call].ending = Some(ending);
        self.announce(Phase::Returned, worker);
        task.finish(if ending == Ending::Succeeded { Ok(()) } else { Err(format!("{ending:?}")) });
    }

    pub fn announce(&self, phase: Phase, worker: &'static str) {
        _ = self.phases.send((phase, worker));
    }

    /// Waits until a run reaches `phase`, and returns its worker. Gives up after half a minute.
    pub async fn await_phase(&self, phase: Phase) -> Option<&'static str> {
        let (mut phases, deadline) = (self.phases.subscribe(), Instant::now() + 30 * SECOND);
        loop {
            match tokio::time::timeout_at(deadline, phases.recv()).await.ok()? {
                Ok((reached, worker)) if reached == phase => return Some(worker),
                _ => {}
            }
        }
    }

    /// Repeats an operator's command until it succeeds.
    pub async fn command<T: Send + 'static>(
        &self,
        command: impl Fn(&Orchestrator) -> Result<T> + Send + 'static,
    ) -> T {
        let repeat = move |process: &Process| {
            let mut results = (0..10).map(|_| command(process.orchestrator.get().unwrap()));
            let first = results.next().unwrap();
            first.or_else(|error| results.find_map(Result::ok).ok_or(error))
        };
        self.deployment.call(OPERATOR, repeat).await.unwrap()
    }

    pub async fn put(&self, mut schedule: Value) {
        schedule["scope"] = json!("singleton");
        let id = schedule["id"].as_str().unwrap().to_owned();
        self.command(move |orchestrator| orchestrator.put_json(&schedule.to_string(), None)).await;
        lock(&self.journal).schedules.push(id);
    }
}
