//! Servers with default settings that share one ledger, in virtual time. The harness records what
//! their handlers see, and never reads a run's state.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use tenure::base::rng::SeededRng;
use tenure::base::{Clock, Config, VirtualClock};
use tenure::ledger::schedules::{FailureNotice, RunState};
use tenure::node::{Env, Node, Session};
use tenure::orchestrator::{
    Handler, Orchestrator, OrchestratorOptions, Schedule, Stop, TaskContext,
};

use super::workers::{SECOND, START};

const SESSION_TTL: Duration = Duration::from_secs(10);

/// A call of a handler.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Start {
    pub schedule: String,
    pub target: String,
    /// Time of the tick since the start of the test, in ms.
    pub tick_ms: u64,
    pub server: &'static str,
    pub kind: String,
    pub checkpoint: Vec<u8>,
    pub failure: Option<FailureNotice>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    Fit,
    /// Its precondition declines every run.
    Unfit,
    /// Its handler fails.
    Failing,
    /// Its handler does not return until [`Fleet::release`] or [`Fleet::obey_stops`], unless the
    /// task has the kind `quick`.
    Hanging,
    /// It does nothing, although its session lives on.
    Frozen,
}

#[derive(Default)]
struct Hosts {
    conditions: BTreeMap<&'static str, Condition>,
    starts: Vec<Start>,
    hanging: Vec<TaskContext>,
}

/// The targets, each with its nodes.
pub type Topology = Arc<Mutex<Vec<(String, Vec<String>)>>>;

pub struct Fleet {
    clock: VirtualClock,
    pub node: Node,
    pub admin: Orchestrator,
    pub options: OrchestratorOptions,
    /// The task kinds of the servers that start from now on.
    pub kinds: Vec<&'static str>,
    pub topology: Topology,
    hosts: Arc<Mutex<Hosts>>,
    servers: BTreeMap<&'static str, (Session, Orchestrator)>,
    /// Crashed servers, with the expiry of their sessions. Dropping one would deregister it.
    crashed: Vec<(Cell<Option<u64>>, Session, Orchestrator)>,
}

impl Fleet {
    pub fn new(names: &[&'static str]) -> Fleet {
        let clock = VirtualClock::new(START * 1_000_000);
        let config = Config::new();
        let env =
            Env { clock: Arc::new(clock.clone()), rng: Box::new(SeededRng::new(1)), manual: true };
        let node = Node::open_with(&config, env).unwrap();
        let options = OrchestratorOptions::default();
        let admin = node.orchestrator(OrchestratorOptions { drive: false, ..options.clone() });
        let mut fleet = Fleet {
            clock,
            admin: admin.unwrap(),
            node,
            options,
            kinds: vec!["work"],
            topology: Arc::default(),
            hosts: Arc::default(),
            servers: BTreeMap::new(),
            crashed: Vec::new(),
        };
        names.iter().for_each(|name| fleet.start(name));
        fleet.run(SECOND);
        fleet
    }

    /// Starts a server. The name of its session ends before any `#`, so `app#1` and `app#2` are two
    /// processes that share a name.
    pub fn start(&mut self, server: &'static str) {
        self.set(server, Condition::Fit);
        let name = server.split('#').next().unwrap();
        let session = self.node.open_session(name, SESSION_TTL).unwrap();
        let orchestrator = session.orchestrator(self.options.clone(), true).unwrap();
        let hosts = self.hosts.clone();
        let handler = move |task: TaskContext| {
            let mut hosts = hosts.lock().unwrap();
            let (schedule, target) = (task.schedule().to_owned(), task.target().to_owned());
            let tick_ms = task.tick_ms() as u64 - START;
            let (kind, checkpoint) = (task.kind().to_owned(), task.checkpoint());
            let failure = task.failure().cloned();
            if kind == "dump" {
                task.note(&format!("dumped {server}"));
            }
            let start = Start { schedule, target, tick_ms, server, kind, checkpoint, failure };
            hosts.starts.push(start);
            match hosts.conditions[server] {
                Condition::Hanging if task.kind() == "quick" => task.finish(Ok(())),
                Condition::Hanging => hosts.hanging.push(task),
                Condition::Failing => task.finish(Err("broken".to_owned())),
                _ => task.finish(Ok(())),
            }
        };
        let handler = Handler::Deferred(Arc::new(handler));
        for kind in &self.kinds {
            orchestrator.register(kind, handler.clone()).unwrap();
        }
        let (hosts, topology) = (self.hosts.clone(), self.topology.clone());
        let is_unfit = move || hosts.lock().unwrap().conditions[server] == Condition::Unfit;
        orchestrator
            .add_precondition(Arc::new(move |_, _| is_unfit().then(|| "disk 12% free".to_owned())))
            .unwrap();
        // A server without the usual handler belongs to another application.
        if self.kinds.contains(&"work") {
            let list = move |_: &Schedule| Ok(topology.lock().unwrap().clone());
            orchestrator.set_topology(Some(Arc::new(list))).unwrap();
        }
        self.servers.insert(server, (session, orchestrator));
    }

    pub fn set(&self, server: &'static str, condition: Condition) {
        self.hosts.lock().unwrap().conditions.insert(server, condition);
    }

    /// Returns `None` if the server is down.
    pub fn condition(&self, server: &str) -> Option<Condition> {
        self.servers.contains_key(server).then(|| self.hosts.lock().unwrap().conditions[server])
    }

    pub fn crash(&mut self, server: &str) {
        let (session, orchestrator) = self.servers.remove(server).unwrap();
        let expiry = self.now_ms() + SESSION_TTL.as_millis() as u64;
        self.crashed.push((Cell::new(Some(expiry)), session, orchestrator));
    }

    /// Closes the orchestrator of an idle server.
    pub fn close(&mut self, server: &str) {
        self.servers.remove(server).unwrap().1.close(Duration::ZERO).unwrap();
    }

    /// Lets the hanging handlers save a checkpoint.
    pub fn save_checkpoints(&self, data: &[u8]) {
        let hanging = self.hosts.lock().unwrap().hanging.clone();
        hanging.iter().for_each(|task| task.save_checkpoint(data).unwrap());
    }

    /// Returns why each hanging handler must stop.
    pub fn stops(&self) -> Vec<Stop> {
        self.hosts.lock().unwrap().hanging.iter().map(TaskContext::stop).collect()
    }

    /// Lets the hanging handlers succeed.
    pub fn release(&self) {
        self.hosts.lock().unwrap().hanging.drain(..).for_each(|task| task.finish(Ok(())));
    }

    /// Lets the hanging handlers fail that were signaled to stop.
    pub fn obey_stops(&self) {
        let hanging = &mut self.hosts.lock().unwrap().hanging;
        for task in hanging.extract_if(.., |task| task.stop() != Stop::No) {
            task.finish(Err(task.stop().as_str().to_owned()));
        }
    }

    /// Makes each run on `server` take a lock, as in ThemisDB.
    pub fn use_run_locks(&self, server: &str) {
        let (session, orchestrator) = &self.servers[server];
        orchestrator.set_distributed_lock(Some(session.lock_service())).unwrap();
    }

    /// Defines a singleton that is due every `every_ms`, overridden by `fields`.
    pub fn define(&self, id: &str, every_ms: u64, fields: Value) {
        let mut schedule = json!({"id": id, "tasks": [{"kind": "work"}], "scope": "singleton"});
        (schedule["every_ms"], schedule["anchor_ms"]) = (every_ms.into(), START.into());
        schedule.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        self.admin.put_json(&schedule.to_string(), None).unwrap();
    }

    /// Returns the time since the start of the test.
    pub fn now_ms(&self) -> u64 {
        self.clock.realtime_ns() / 1_000_000 - START
    }

    pub fn run(&self, ms: u64) {
        self.run_until(self.now_ms() + ms);
    }

    pub fn run_until(&self, end_ms: u64) {
        while self.now_ms() < end_ms {
            self.node.step();
            for (expiry, session, _) in &self.crashed {
                if expiry.get().is_some_and(|at_ms| at_ms <= self.now_ms()) {
                    expiry.set(None);
                    session.close().unwrap();
                }
            }
            for (name, (_, orchestrator)) in &self.servers {
                if self.condition(name) != Some(Condition::Frozen) {
                    orchestrator.step();
                }
            }
            self.clock.advance(500_000_000);
        }
    }

    pub fn starts(&self) -> Vec<Start> {
        self.hosts.lock().unwrap().starts.clone()
    }

    /// Returns the reasons in a schedule's history that a target's missed ticks have.
    pub fn misses(&self, id: &str, target: &str) -> Vec<String> {
        let history = self.admin.history(id, 100).unwrap().into_iter();
        let missed = history.filter(|r| r.state == RunState::Missed && r.target == target);
        missed.map(|record| record.reason).collect()
    }

    /// Returns the schedules and targets that have a problem.
    pub fn unhealthy(&self) -> BTreeSet<(String, String)> {
        let mut found = BTreeSet::new();
        for (id, problems) in self.admin.status().unwrap()["problems"].as_object().unwrap() {
            for problem in problems.as_array().unwrap() {
                found.insert((id.clone(), problem["target"].as_str().unwrap_or("").to_owned()));
            }
        }
        found
    }

    /// Asserts that the health report has one reason for each of `texts`, which contains it.
    #[track_caller]
    pub fn assert_reasons(&self, texts: &[&str]) {
        let health = self.admin.health().unwrap();
        let reasons = health["reasons"].as_array().unwrap();
        let has_text = |(reason, text): (&Value, &&str)| reason.as_str().unwrap().contains(text);
        assert!(
            reasons.len() == texts.len() && reasons.iter().zip(texts).all(has_text),
            "{health}"
        );
        assert_eq!(health["status"] == "healthy", texts.is_empty());
    }
}
