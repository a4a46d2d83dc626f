//! The keeper thread: renews sessions, refreshes gates and drives expiry in the ledger. One
//! iteration of its loop is a *round*.
//!
//! The keeper never waits for a response. It submits renewals whose responses arrive on other
//! threads, so a stalled disk cannot prevent it from closing a gate.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::core::NodeCore;
use super::event::LossReason;
use super::session::SessionState;
use super::wake::WakeSignal;
use crate::base::clock::NS_PER_MS;
use crate::base::sync::lock;
use crate::base::timekeeping::TimingCriticalGuard;
use crate::base::{Moment, work};
use crate::gate::DenialReason;

/// Maximum sleep between rounds. This also bounds the delay in reporting a grant that is at risk or
/// has expired.
pub(super) const SLEEP_MAX_NS: u64 = 500_000_000;

/// Poll interval while a closed gate still has in-flight writes.
const IN_FLIGHT_POLL_INTERVAL_NS: u64 = 5_000_000;

/// The interval between sweeps (rounds that visit all sessions), in ms, is the number of sessions
/// divided by this constant. Sweeps thus take the same share of a CPU at any number of sessions.
const SESSIONS_PER_SWEEP_MS: usize = 20;

/// Decides which sessions a round visits.
///
/// A node with many sessions runs many rounds per second, so a round visits only the sessions that
/// are due. Grants have no timers of their own, because acquiring a lock must stay cheap. Instead,
/// a session is due every [`SLEEP_MAX_NS`] while one of its grants may be at risk. Some rounds are
/// *sweeps*, which visit all sessions for the work that is not urgent, such as audits. With few
/// sessions, every round is a sweep.
#[derive(Default)]
pub(super) struct SessionTimers {
    /// Due time (BOOTTIME ns) and serial number of each session.
    due: BTreeSet<(u64, u64)>,
    next_sweep_ns: u64,
}

/// Runs one round at `now`. Returns the time until the next round is due, in ns.
pub(super) fn step(core: &Arc<NodeCore>, now: Moment) -> u64 {
    let mut next = SLEEP_MAX_NS;
    check_clocks(core);
    // Handle gates first, so that slow work below cannot delay closing an expired gate.
    for gate in core.gates.iter() {
        next = next.min(gate.maintain());
    }
    if core.context.check().is_err() {
        return next;
    }
    if !core.gates.release_idle_leases() {
        next = next.min(IN_FLIGHT_POLL_INTERVAL_NS);
    }
    if core.missed_events.swap(false, Relaxed) {
        core.verify_grants();
    }
    next = next.min(maintain_sessions(core, now));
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

/// Visits the sessions that are due. Returns the time until the next session is due, in ns.
fn maintain_sessions(core: &NodeCore, now: Moment) -> u64 {
    let now_ns = now.boottime_ns;
    let mut serials = std::mem::take(&mut *lock(&core.context.urgent_sessions));
    let mut timers = lock(&core.session_timers);
    let sessions = if now_ns >= timers.next_sweep_ns {
        let all = core.session_list();
        let interval_ns = (all.len() / SESSIONS_PER_SWEEP_MS) as u64 * NS_PER_MS;
        timers.next_sweep_ns = now_ns + interval_ns;
        timers.due.clear();
        all
    } else {
        while let Some(&(_, serial)) = timers.due.first().filter(|(at, _)| *at <= now_ns) {
            timers.due.pop_first();
            serials.insert(serial);
        }
        serials.into_iter().filter_map(|serial| core.session_by_serial(serial)).collect()
    };
    // Unlock the timers, because a visit can deliver events, and host code must not run under this
    // mutex.
    drop(timers);
    let visit = |session: &Arc<SessionState>| {
        work::count();
        (now_ns.saturating_add(session.maintain(now)), session.serial)
    };
    let visited: Vec<(u64, u64)> = sessions.iter().map(visit).collect();
    let mut timers = lock(&core.session_timers);
    timers.due.extend(visited);
    timers.due.first().map_or(u64::MAX, |(at, _)| at.saturating_sub(now_ns))
}

/// Detects and handles clock anomalies, and a suspend, restore or clone of the machine.
fn check_clocks(core: &NodeCore) {
    let (anomalies, restored) = core.clock_monitor().check(&*core.context.clock);
    let counters = &core.clock_counters;
    counters.detects_clones.store(core.clock_monitor().detects_clones, Relaxed);
    counters.checks.fetch_add(1, Relaxed);
    if restored {
        counters.restores.fetch_add(1, Relaxed);
        tracing::warn!(
            "the machine was restored, cloned or live-migrated; closing gates and abandoning \
             sessions"
        );
        core.gates.invalidate_leases(DenialReason::Restored, None);
        core.context.has_restored_hosts.store(true, SeqCst);
        for session in core.session_list() {
            session.handle_termination(session.id(), LossReason::Restored);
        }
        #[cfg(feature = "cluster")]
        if let Some(peers) = core.peers.get() {
            peers.rekey();
        }
        let job = core.clock_monitor().store_generation();
        if let Some(Err(error)) = job.map(|job| core.context.run_disk_job(job)) {
            tracing::warn!(%error, "cannot store the machine's generation ID");
        }
    } else if anomalies.suspended {
        counters.suspends.fetch_add(1, Relaxed);
        tracing::warn!("the machine was suspended; closing gates until their leases are renewed");
        core.gates.invalidate_leases(DenialReason::Suspended, None);
    }
    if anomalies.slewed {
        counters.slews.fetch_add(1, Relaxed);
        tracing::warn!("CLOCK_BOOTTIME is slewed by more than 2 %");
    }
    if anomalies.wall_jumped {
        counters.wall_jumps.fetch_add(1, Relaxed);
        tracing::info!(
            "CLOCK_REALTIME jumped; leases are unaffected, but are renewed as a precaution"
        );
    }
    if anomalies.suspended || anomalies.wall_jumped {
        core.session_list().iter().for_each(|s| s.renew_now());
    }
}

/// Body of the keeper thread. The thread holds a strong reference to `core` only during a round, so
/// dropping the last handle to the node stops the thread.
pub(super) fn run(core: &Weak<NodeCore>, wake: &WakeSignal) {
    loop {
        let next = {
            let Some(core) = core.upgrade() else { return };
            // This guard marks the thread as timing-critical, and must be dropped before `core`.
            // Dropping the last reference to `core` closes the engine and calls fsync, which is not
            // allowed under the guard.
            let _timekeeping = TimingCriticalGuard::enter();
            step(&core, core.context.now())
        };
        if !wake.wait(Duration::from_nanos(next)) {
            return;
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::base::{Config, SeededRng, VirtualClock};
    use crate::node::{Env, LockOptions, Node, Renew, Session};

    /// Enough for 1.5 s between sweeps.
    const SESSIONS: u64 = 30_000;

    /// Returns a node that has just swept its sessions.
    fn node_with_sessions() -> (VirtualClock, Node, Vec<Session>) {
        let clock = VirtualClock::new(1_000_000_000_000);
        let rng = Box::new(SeededRng::new(7));
        let env = Env { clock: Arc::new(clock.clone()), rng, manual: true };
        let node = Node::open_with(&Config::new(), env).unwrap();
        let open = |n| node.open_session(&format!("s{n}"), Duration::from_secs(60)).unwrap();
        let sessions = (0..SESSIONS).map(open).collect();
        node.step();
        (clock, node, sessions)
    }

    #[test]
    fn idle_sessions_are_visited_at_a_fixed_rate_and_endangered_grants_on_time() {
        let (clock, node, sessions) = node_with_sessions();
        let step = |ms: u64| {
            clock.advance(ms * NS_PER_MS);
            node.step();
        };
        let ((), visits) = work::measure(|| (0..1_500).for_each(|_| step(1)));
        assert!((SESSIONS..2 * SESSIONS).contains(&visits), "{visits} visits in 1,500 rounds");

        // The holder's view ends at 980 ms, before the ledger's and before the next sweep.
        let ttl = Duration::from_secs(1);
        let options = LockOptions { ttl, renew: Renew::Manual, ..LockOptions::default() };
        let _grant = sessions[0].try_acquire(b"k", &options).unwrap().unwrap();
        step(490);
        assert_eq!(sessions[0].state.grants.list().len(), 1);
        step(500);
        assert_eq!(sessions[0].state.grants.list(), []);
    }
}
