//! A harness with several workers that share one ledger, in virtual time.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use tenure::base::rng::SeededRng;
use tenure::base::{Clock, Config, VirtualClock};
use tenure::node::{Env, Node};
use tenure::orchestrator::{Handler, Orchestrator, OrchestratorOptions, RunNow, TaskContext};

/// 2026-01-01T00:00:00Z.
pub const START: u64 = 1_767_225_600_000;
pub const SECOND: u64 = 1_000;
pub const MINUTE: u64 = 60 * SECOND;

pub struct Workers {
    pub clock: VirtualClock,
    pub node: Node,
    pub all: Vec<Orchestrator>,
    pub started: Arc<Mutex<Vec<(usize, String)>>>,
    /// Tasks of kind `long`, which run until the test finishes them.
    pub long_tasks: Arc<Mutex<Vec<(usize, TaskContext)>>>,
}

impl Workers {
    pub fn new(options: Vec<OrchestratorOptions>) -> Workers {
        let clock = VirtualClock::new(START * 1_000_000);
        let mut config = Config::new();
        config.set("session_ttl_ms", "3600000").unwrap();
        let env =
            Env { clock: Arc::new(clock.clone()), rng: Box::new(SeededRng::new(1)), manual: true };
        let node = Node::open_with(&config, env).unwrap();
        let started: Arc<Mutex<Vec<(usize, String)>>> = Arc::default();
        let long: Arc<Mutex<Vec<(usize, TaskContext)>>> = Arc::default();
        let mut all = Vec::new();
        for (n, options) in options.into_iter().enumerate() {
            let session = node.open_session(&format!("w{n}"), Duration::from_secs(3600)).unwrap();
            let orchestrator = session.orchestrator(options, true).unwrap();
            let sink = started.clone();
            let handler = move |context: &TaskContext| {
                sink.lock().unwrap().push((n, context.schedule().to_owned()));
                Ok(())
            };
            orchestrator.register("work", Handler::Blocking(Arc::new(handler))).unwrap();
            let long_sink = long.clone();
            let long_handler =
                move |context: TaskContext| long_sink.lock().unwrap().push((n, context));
            orchestrator.register("long", Handler::Deferred(Arc::new(long_handler))).unwrap();
            all.push(orchestrator);
        }
        Workers { clock, node, all, started, long_tasks: long }
    }

    pub fn run(&self, ms: u64) -> Vec<(usize, String)> {
        self.run_without(usize::MAX, ms)
    }

    /// Advances the clock by `ms` without stepping the worker `stopped`. Returns the worker and
    /// schedule of each `work` task that started.
    pub fn run_without(&self, stopped: usize, ms: u64) -> Vec<(usize, String)> {
        let end = self.clock.monotonic_ns() + ms * 1_000_000;
        while self.clock.monotonic_ns() < end {
            self.node.step();
            for (_, orchestrator) in self.all.iter().enumerate().filter(|(n, _)| *n != stopped) {
                orchestrator.step();
            }
            self.clock.advance(10_000_000);
        }
        std::mem::take(&mut *self.started.lock().unwrap())
    }

    pub fn trigger(&self, id: &str) -> u64 {
        self.all[0].run_now(id, &RunNow::default()).unwrap()
    }

    /// Returns the status of a run, and asserts that all workers agree on it.
    pub fn run_status(&self, run: u64) -> Value {
        let mut statuses: Vec<Value> =
            self.all.iter().map(|o| o.query_json("run", "", run).unwrap()).collect();
        statuses.dedup();
        assert_eq!(statuses.len(), 1, "{statuses:?}");
        statuses.remove(0)
    }

    /// Defines a schedule with one `long` task, overridden by `fields`.
    pub fn put_long(&self, id: &str, fields: Value) {
        let mut schedule = json!({"id": id, "tasks": [{"kind": "long"}]});
        schedule.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        self.all[0].put_json(&schedule.to_string(), None).unwrap();
    }

    /// Returns the `long` tasks that started since the last call.
    pub fn take_long_tasks(&self) -> Vec<(usize, TaskContext)> {
        std::mem::take(&mut *self.long_tasks.lock().unwrap())
    }

    pub fn history(&self, id: &str) -> Vec<Value> {
        let lines = self.all[0].query_json("history", id, 100).unwrap();
        lines.as_array().unwrap().clone()
    }
}
