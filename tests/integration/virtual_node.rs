//! A node that runs in virtual time.

use std::sync::{Arc, Mutex};

use tenure::base::{Config, SeededRng, VirtualClock};
use tenure::node::{Env, Event, Node};

pub struct VirtualNode {
    pub node: Node,
    pub clock: VirtualClock,
    events: Arc<Mutex<Vec<Event>>>,
}

impl VirtualNode {
    pub fn new() -> VirtualNode {
        let clock = VirtualClock::new(1_000_000_000_000);
        let mut config = Config::new();
        config.set("delivery", "fd").unwrap().set("node_id", "n1").unwrap();
        let env =
            Env { clock: Arc::new(clock.clone()), rng: Box::new(SeededRng::new(7)), manual: true };
        let node = Node::open_with(&config, env).unwrap();
        let events = Arc::new(Mutex::new(Vec::new()));
        let seen = events.clone();
        node.subscribe(Box::new(move |e| seen.lock().unwrap().push(e.clone()))).unwrap();
        VirtualNode { node, clock, events }
    }

    /// Advances the clock in 10 ms increments, and steps the node after each.
    pub fn advance(&self, total_ms: u64) {
        for _ in 0..total_ms.div_ceil(10) {
            self.freeze(10);
            self.node.step();
        }
    }

    /// Advances the clock without stepping the node, as if the process were paused.
    pub fn freeze(&self, total_ms: u64) {
        self.clock.advance(total_ms * 1_000_000);
    }

    /// Returns the events delivered since the last call.
    pub fn take_events(&self) -> Vec<Event> {
        self.node.dispatch(1_000).unwrap();
        std::mem::take(&mut *self.events.lock().unwrap())
    }
}
