//! The cost of the node's calls. `tests/cost` covers the ledger's operations.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use crate::base::{Config, SeededRng, VirtualClock, work};
use crate::ledger::LockMode;
use crate::node::{Env, LockOptions, Node};

/// The ledger's test allows for the size of a result, so it would not notice if a call requested
/// all holders in order to return one.
#[test]
fn holder_of_a_shared_lock_does_not_visit_the_other_holders() {
    let [small, large] = [10, 1_000].map(|holders| {
        let clock = Arc::new(VirtualClock::new(1_000_000_000_000));
        let env = Env { clock, rng: Box::new(SeededRng::new(7)), manual: true };
        let node = Node::open_with(&Config::new(), env).unwrap();
        let session = node.session();
        let options = LockOptions { mode: LockMode::Shared, ..LockOptions::default() };
        let acquire = |_| session.try_acquire(b"shared", &options).unwrap().unwrap();
        let grants: Vec<_> = (0..holders).map(acquire).collect();
        let (results, steps) = work::measure(|| {
            [session.holder(b"shared").unwrap(), session.holder_local(b"shared").unwrap().holder]
        });
        assert_eq!(results.map(|holder| holder.unwrap().token), [grants[0].token(); 2]);
        steps
    });
    assert!(large <= 2 * small, "cost grew from {small} to {large} accesses");
}
