//! Takes a lock and gates a write. Run it with `cargo run --example rust`.
#![allow(clippy::print_stdout)]

use std::time::Duration;

use tenure::{Config, LockOptions, Node, Result, Verdict};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs the example.
///
/// # Errors
/// Any error of the library.
pub fn main() -> Result<()> {
    // An in-memory node. Set `connect` to share the lock and the lease with other processes.
    let node = Node::open(&Config::new())?;
    let options = LockOptions::default();

    let grant = node.session().acquire(b"orders/compaction", &options, Some(TIMEOUT))?;
    println!("compacting with the fencing token {}", grant.token());
    assert!(node.session().try_acquire(b"orders/compaction", &options)?.is_none());
    grant.release()?;

    let gate = node.gate("writes", &Config::new())?;
    assert!(gate.enter().is_err(), "a gate without a lease admits no write");
    gate.hold(b"indexer/leader", Duration::from_secs(10))?;
    gate.wait(TIMEOUT)?;

    let permit = gate.enter()?;
    // Store the epoch with the record, so that the storage can reject a former leader.
    println!("writing under epoch {}", permit.epoch());
    match permit.finish() {
        Verdict::Held => println!("acknowledged"),
        Verdict::Uncertain => println!("outcome unknown"),
    }

    gate.resign(TIMEOUT)?;
    assert!(gate.enter().is_err(), "neither does a gate that has resigned");
    node.close(TIMEOUT)
}
