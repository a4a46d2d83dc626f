//! The keeper thread of a node: renews sessions, updates gates, and lets the ledger expire what
//! is due.
//!
//! The thread never waits for an answer. It submits renewals, and their answers arrive on other
//! threads, so a stalled disk does not keep it from closing a gate.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::core::NodeCore;
use super::event::LossReason;
use super::wake::WakeSignal;
use crate::base::Moment;
use crate::base::mutant::mutant;
use crate::gate::DenialReason;

/// Longest sleep of the keeper, ns. A missed wake-up delays a round by no more than this.
const LONGEST_NS: u64 = 500_000_000;

/// Interval at which the keeper checks whether the last writes of a closed gate have ended, ns.
const WRITES_NS: u64 = 5_000_000;

/// Runs one round at `now`. Returns the time until the next one is due, ns.
pub(super) fn step(core: &Arc<NodeCore>, now: Moment) -> u64 {
    let mut next = LONGEST_NS;
    check_clocks(core);
    // Gates first: a lease that has ended closes its gate, however slow the rest is.
    for gate in core.gates.iter() {
        next = next.min(gate.keep());
    }
    if core.context.check().is_err() {
        return next;
    }
    core.gates.follow_orders(&core.context);
    if !core.gates.leave_offices() {
        next = next.min(WRITES_NS);
    }
    for session in core.session_list() {
        next = next.min(session.keep(now));
    }
    match core.context.engine.tick() {
        Ok(()) => {
            next = next.min(
                core.context
                    .engine
                    .next_tick()
                    .map_or(next, |t| u64::try_from(t.as_nanos()).unwrap_or(u64::MAX)),
            )
        }
        Err(error) => core.poison(error.message()),
    }
    next
}

/// Checks the clocks and the machine, and acts on anomalies.
fn check_clocks(core: &NodeCore) {
    let (signs, restored) = core.clock_monitor().look(&*core.context.clock);
    let count = &core.clock_counts;
    count.checks.fetch_add(1, Relaxed);
    if restored && !mutant!("restored-machine-ignored") {
        count.restores.fetch_add(1, Relaxed);
        tracing::warn!(
            "the machine was restored, cloned or moved: gates close, sessions are given up"
        );
        core.gates.distrust(DenialReason::Restored, None);
        for session in core.session_list() {
            session.ended(session.id(), LossReason::Restored);
        }
        if let Some(peers) = core.peers.get() {
            peers.renew_key();
        }
    } else if signs.suspended && !mutant!("suspend-ignored") {
        count.suspends.fetch_add(1, Relaxed);
        tracing::warn!("the machine was suspended: gates close until their leases are confirmed");
        core.gates.distrust(DenialReason::Suspended, None);
    }
    if signs.slewed {
        count.slews.fetch_add(1, Relaxed);
        tracing::warn!("CLOCK_BOOTTIME is slewed by more than 2 %");
    }
    if signs.wall_jumped {
        count.wall_jumps.fetch_add(1, Relaxed);
        tracing::info!(
            "CLOCK_REALTIME was set; leases do not depend on it, and are confirmed all the same"
        );
    }
    if signs.suspended || signs.wall_jumped {
        core.session_list().iter().for_each(|s| s.hurry());
    }
}

/// Body of the keeper thread. It holds the node only while it works, so that dropping the last
/// handle ends the thread.
pub(super) fn run(core: &Weak<NodeCore>, wake: &WakeSignal) {
    loop {
        let next = {
            let Some(core) = core.upgrade() else { return };
            step(&core, core.context.now())
        };
        if !wake.wait(Duration::from_nanos(next)) {
            return;
        }
    }
}
