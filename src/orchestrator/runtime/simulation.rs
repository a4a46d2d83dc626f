//! Deterministic simulation of a node and its orchestrator in virtual time. A year of schedules
//! runs in seconds, and the same seed reproduces the same run.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};

use super::{Handler, Orchestrator, OrchestratorOptions, TaskContext};
use crate::base::clock::NS_PER_MS;
use crate::base::rng::SeededRng;
use crate::base::sync::lock;
use crate::base::{Clock, Config, Result, VirtualClock};
use crate::node::{Env, Node};

/// The maximum session TTL, 24 hours. Session renewals are the only work between scheduled fire
/// times, so making them rare speeds up the simulation.
const SESSION_TTL_MS: &str = "86400000";

/// An in-memory node with a virtual clock. Time advances only in [`Simulation::next_task`],
/// [`TaskContext::wait_stop`] and [`TaskContext::pace`]. The caller acts as the handler: it
/// receives each task in turn and reports the result.
#[derive(Debug)]
pub struct Simulation(Arc<SimulatedNode>);

#[derive(Debug)]
struct SimulatedNode {
    node: Node,
    clock: VirtualClock,
    orchestrator: Orchestrator,
    tasks: Arc<Mutex<VecDeque<TaskContext>>>,
    /// Time at which the next [`Node::step`] is due. The simulation calls that method once per
    /// simulated hour, to run the node's background work, such as session renewals.
    next_step_ns: AtomicU64,
}

impl SimulatedNode {
    /// Runs one *round*: the background work that is due on the node and in its orchestrator. If
    /// `is_done` is still false afterwards, advances the clock to the time of the next round, but
    /// not beyond `until_ns`. Returns false once the clock has reached `until_ns`.
    fn run_round(&self, until_ns: u64, is_done: &dyn Fn() -> bool) -> bool {
        let now = self.clock.realtime_ns();
        if now >= self.next_step_ns.load(SeqCst) {
            self.node.step();
            self.next_step_ns.store(now + 3_600_000 * NS_PER_MS, SeqCst);
        }
        let step = self.orchestrator.step();
        if is_done() {
            return true;
        }
        if now >= until_ns {
            return false;
        }
        let next = now
            .saturating_add((step.as_nanos() as u64).max(NS_PER_MS))
            .min(self.next_step_ns.load(SeqCst))
            .min(until_ns);
        self.clock.advance(next.saturating_sub(now));
        true
    }

    fn queue(&self) -> MutexGuard<'_, VecDeque<TaskContext>> {
        lock(&self.tasks)
    }
}

impl Simulation {
    /// Creates a simulation with one node named `sim`, whose wall clock starts at `start_ms` (Unix
    /// ms).
    ///
    /// # Errors
    /// See [`Node::open_with`].
    pub fn new(start_ms: u64, seed: u64) -> Result<Simulation> {
        let clock = VirtualClock::new(start_ms.saturating_mul(NS_PER_MS));
        let mut config = Config::new();
        config.set("node_id", "sim")?;
        config.set("session_ttl_ms", SESSION_TTL_MS)?;
        let env = Env {
            clock: Arc::new(clock.clone()),
            rng: Box::new(SeededRng::new(seed)),
            manual: true,
        };
        let node = Node::open_with(&config, env)?;
        let orchestrator = node.orchestrator(OrchestratorOptions::default())?;
        let simulated = Arc::new(SimulatedNode {
            node,
            clock,
            orchestrator,
            tasks: Arc::default(),
            next_step_ns: AtomicU64::new(0),
        });
        let weak = Arc::downgrade(&simulated);
        simulated.orchestrator.set_clock_advancer(Arc::new(move |time, is_done| {
            let Some(simulated) = weak.upgrade() else { return };
            let until_ns = simulated.clock.realtime_ns().saturating_add(time.as_nanos() as u64);
            while !is_done() && simulated.run_round(until_ns, is_done) {}
        }));
        Ok(Simulation(simulated))
    }

    /// The simulated node's orchestrator.
    pub fn orchestrator(&self) -> &Orchestrator {
        &self.0.orchestrator
    }

    /// Returns the current simulated time, in Unix ms.
    pub fn now_ms(&self) -> u64 {
        self.0.clock.realtime_ns() / NS_PER_MS
    }

    /// Registers the caller as the handler for tasks of this kind.
    ///
    /// # Errors
    /// See [`Orchestrator::register`].
    pub fn handle(&self, kind: &str) -> Result<()> {
        let tasks = self.0.tasks.clone();
        let queue = move |context| lock(&tasks).push_back(context);
        self.0.orchestrator.register(kind, Handler::Deferred(Arc::new(queue)))
    }

    /// Advances time until a task is due, and returns the task. Returns `None` if `until_ms` is
    /// reached first or has already passed. The task remains running as time advances, until the
    /// caller calls [`TaskContext::finish`].
    pub fn next_task(&self, until_ms: u64) -> Option<TaskContext> {
        let until_ns = until_ms.saturating_mul(NS_PER_MS);
        let has_task = || !self.0.queue().is_empty();
        loop {
            if self.0.clock.realtime_ns() > until_ns {
                return None;
            }
            if let Some(task) = self.0.queue().pop_front() {
                return Some(task);
            }
            if !self.0.run_round(until_ns, &has_task) {
                return None;
            }
        }
    }
}
