//! Timing guarantees of leases and grants under leader changes, pauses and slow disks. The bounds
//! are those of `docs/concepts/guarantees.md`.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use super::rig::{ClusterRig, acquire, key};
use crate::base::simulated_machine::SimulatedMachine;
use crate::base::{SessionId, Token};
use crate::ledger::{Event, Op, Outcome, RenewalMode, Spec, TerminationReason};
use crate::waiting::wait_until_virtual;

const HOUR: Duration = Duration::from_secs(3_600);
/// Documented delay between TTL expiry and the next grant, under a stable leader.
const EXPIRY_DELAY: Duration = Duration::from_millis(50);
/// Documented further delay for each leader change, in addition to the time without a leader.
const LEADER_CHANGE_DELAY: Duration = Duration::from_millis(500);

fn millis(duration: Duration) -> u32 {
    duration.as_millis().try_into().unwrap()
}

/// Starts three members on machines that can be paused. `seed` determines the election timeouts.
async fn start(seed: u64) -> (ClusterRig, Vec<SimulatedMachine>) {
    let mut rig = ClusterRig::new(3, seed);
    let machines: Vec<_> = (0..3).map(|i| SimulatedMachine::new(3 * seed + i)).collect();
    for (i, machine) in machines.iter().enumerate() {
        machine.run(rig.boot(i)).await.unwrap();
    }
    rig.leader().await;
    (rig, machines)
}

fn isolate(rig: &ClusterRig, member: usize) {
    let name = |offset: usize| rig.machines[(member + offset) % 3].name.as_str();
    rig.net.partition(&[name(0)], &[name(1), name(2)]);
}

/// Transfers leadership, and returns the expiry delay that the transfer may cause.
async fn transfer_leadership(rig: &ClusterRig) -> Duration {
    let (old, start) = (rig.leader().await, Instant::now());
    rig.change_leader().await;
    assert_ne!(rig.leader().await, old, "the leader did not change");
    start.elapsed() + LEADER_CHANGE_DELAY
}

async fn renew_session(rig: &ClusterRig, member: usize, session: SessionId) {
    let outcome = rig.execute(member, session, Op::RenewSession).await;
    assert!(matches!(outcome, Ok(Outcome::Renewed { .. })), "{outcome:?}");
}

/// Opens a session that waits for the lock `k`.
async fn enqueue_waiter(rig: &ClusterRig) -> SessionId {
    let waiter = rig.open_session(0, millis(HOUR)).await;
    let queued = rig.execute(0, waiter, acquire("k", Some(u64::MAX), 1)).await;
    assert!(matches!(queued, Ok(Outcome::Queued { .. })), "{queued:?}");
    waiter
}

/// Returns the events that the members have reported.
fn events(rig: &ClusterRig) -> Vec<Event> {
    rig.machines.iter().flat_map(|host| host.recorded.events.lock().unwrap().clone()).collect()
}

/// Waits until any member reports a grant to `waiter`, and returns its token.
async fn granted(rig: &ClusterRig, waiter: SessionId) -> Token {
    let token = |event| match event {
        Event::Granted { session, token, .. } if session == waiter => Some(token),
        _ => None,
    };
    wait_until_virtual("the waiter's grant", || events(rig).into_iter().find_map(token)).await
}

#[tokio::test(start_paused = true)]
async fn paused_leader_expires_no_lease_after_resuming() {
    // One log entry advances the ledger clock by at most 2 s. The TTL is shorter, so a single entry
    // from the resumed leader could expire the lease.
    const TTL: Duration = Duration::from_millis(1_500);
    for (seed, resumes_isolated) in [(60, false), (61, true)] {
        let (rig, machines) = start(seed).await;
        let old = rig.leader().await;
        let follower = (old + 1) % 3;
        let session = rig.open_session(follower, millis(TTL)).await;
        let token = rig.acquire(follower, session, "k").await.unwrap();
        let keep_renewing = async |duration: Duration| {
            let end = Instant::now() + duration;
            while Instant::now() < end {
                renew_session(&rig, follower, session).await;
                sleep(TTL / 3).await;
            }
        };

        machines[old].pause();
        // A paused member would still respond, because the test network handles each request in the
        // sender's task. So also partition the paused leader.
        isolate(&rig, old);
        keep_renewing(2 * TTL).await;
        assert!(rig.is_leader(old), "a paused leader cannot notice its successor");
        machines[old].resume();
        if resumes_isolated {
            keep_renewing(TTL).await;
        }
        rig.net.heal();
        keep_renewing(TTL).await;

        assert!(!rig.is_leader(old));
        rig.converge().await;
        for member in 0..3 {
            assert_eq!(rig.holder(member, "k").await.unwrap(), Some(token));
        }
        assert_eq!(events(&rig), [], "no member reports a loss");
    }
}

#[tokio::test(start_paused = true)]
async fn acknowledged_renewal_lasts_its_ttl_across_leader_changes() {
    const TTL: Duration = Duration::from_secs(2);
    let (rig, _machines) = start(62).await;
    let holder = rig.open_session(1, millis(HOUR)).await;
    let spec = Spec { ttl_ms: millis(TTL), renew: RenewalMode::Manual, ..Spec::default() };
    let op = Op::Acquire { key: key("k"), spec, wait_ms: None, req: 1 };
    let Ok(Outcome::Granted { token, .. }) = rig.execute(1, holder, op).await else {
        panic!("the free lock was not granted")
    };
    let waiter = enqueue_waiter(&rig).await;

    let (mut sent, mut acknowledged) = (Instant::now(), Instant::now());
    let mut delay = Duration::ZERO;
    for _ in 0..4 {
        sleep(TTL / 2).await;
        let renew = Op::Renew { key: key("k"), token, ttl_ms: millis(TTL) };
        sent = Instant::now();
        let outcome = rig.execute(rig.leader().await, holder, renew).await;
        assert!(matches!(outcome, Ok(Outcome::Renewed { .. })), "{outcome:?}");
        acknowledged = Instant::now();
        // The next leader must honour a renewal that the previous leader acknowledged.
        delay = transfer_leadership(&rig).await;
    }

    assert!(granted(&rig, waiter).await > token);
    assert!(sent.elapsed() >= TTL, "regranted {:?} after the renewal", sent.elapsed());
    let (elapsed, bound) = (acknowledged.elapsed(), TTL + EXPIRY_DELAY + delay);
    assert!(elapsed <= bound, "regranted after {elapsed:?}; the bound is {bound:?}");
}

#[tokio::test(start_paused = true)]
async fn leader_changes_neither_extend_dead_leases_nor_expire_live_ones() {
    const TTL: Duration = Duration::from_secs(4);
    /// Time between two leader changes, and between two renewals of a live session.
    const PERIOD: Duration = Duration::from_secs(2);
    let (rig, _machines) = start(63).await;
    let mut live = Vec::new();
    for member in 0..3 {
        // The TTL exceeds the renewal period by only 100 ms, so the session would expire if a
        // leader change shortened its lease.
        let session = rig.open_session(member, millis(PERIOD) + 100).await;
        let name = format!("live-{member}");
        live.push((session, rig.acquire(member, session, &name).await.unwrap(), name));
    }
    let sent = Instant::now();
    let dead = rig.open_session(0, millis(TTL)).await;
    let dead_token = rig.acquire(0, dead, "k").await.unwrap();
    let acknowledged = Instant::now();
    let waiter = enqueue_waiter(&rig).await;

    let delay = Cell::new(EXPIRY_DELAY);
    let change_leaders = async {
        for _ in 0..5 {
            let next = Instant::now() + PERIOD;
            for (member, (session, ..)) in live.iter().enumerate() {
                renew_session(&rig, member, *session).await;
            }
            sleep(PERIOD * 3 / 4).await;
            delay.set(transfer_leadership(&rig).await + delay.get());
            sleep_until(next).await;
        }
    };
    let check_regrant = async {
        assert!(granted(&rig, waiter).await > dead_token);
        assert!(sent.elapsed() >= TTL, "regranted after {:?}", sent.elapsed());
        let (elapsed, bound) = (acknowledged.elapsed(), TTL + delay.get());
        assert!(elapsed <= bound, "regranted after {elapsed:?}; the bound is {bound:?}");
    };
    tokio::join!(change_leaders, check_regrant);

    for (_, token, name) in &live {
        assert_eq!(rig.holder(0, name).await.unwrap(), Some(*token));
    }
    let reason = TerminationReason::SessionExpired;
    let mut losses = events(&rig);
    losses.retain(|event| matches!(event, Event::Lost { .. }));
    losses.dedup();
    assert_eq!(losses, [Event::Lost { session: dead, key: key("k"), token: dead_token, reason }]);
}

#[tokio::test(start_paused = true)]
async fn lock_is_regranted_within_bound_after_holder_and_leader_crash() {
    const TTL: Duration = Duration::from_secs(2);
    // Followers detect a crashed process at once, because its port is closed. They detect a crashed
    // machine only through the election timeout.
    let crashes = [(0, false), (0, true), (1_900, false), (1_900, true)];
    for (seed, (after_ms, machine_crashes)) in (64..).zip(crashes) {
        let (mut rig, _machines) = start(seed).await;
        let leader = rig.leader().await;
        let holder = rig.open_session(leader, millis(TTL)).await;
        let token = rig.acquire(leader, holder, "k").await.unwrap();
        let waiter = enqueue_waiter(&rig).await;
        let sent = Instant::now();
        renew_session(&rig, leader, holder).await;
        let acknowledged = Instant::now();

        sleep(Duration::from_millis(after_ms)).await;
        if machine_crashes {
            isolate(&rig, leader);
        }
        let crashed = Instant::now();
        rig.kill(leader).await;
        rig.leader().await;
        let election = crashed.elapsed();
        assert!(election <= 2 * rig.timing.election_max, "seed {seed}: elected in {election:?}");

        assert!(granted(&rig, waiter).await > token);
        assert!(sent.elapsed() >= TTL, "seed {seed}: regranted after {:?}", sent.elapsed());
        let elapsed = acknowledged.elapsed();
        let bound = TTL + EXPIRY_DELAY + election + LEADER_CHANGE_DELAY;
        assert!(elapsed <= bound, "seed {seed}: regranted after {elapsed:?}, not {bound:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn grant_waits_for_a_quorum_of_disks_but_not_for_a_slow_minority() {
    const SLOW_SYNC: Duration = Duration::from_millis(700);
    /// Time limit for a grant that waits for no slow disk: a few round trips of the simulated
    /// network.
    const FAST_GRANT: Duration = Duration::from_millis(20);
    let (rig, _machines) = start(68).await;
    let leader = rig.leader().await;
    let (first, second) = ((leader + 1) % 3, (leader + 2) % 3);
    let session = rig.open_session(leader, millis(HOUR)).await;
    let role = rig.core(leader).role();
    for slow in [&[leader][..], &[first], &[first, second], &[leader, second]] {
        let set_sync_time =
            |time| slow.iter().for_each(|i| rig.core(*i).shared.log.set_sync_time(time));
        set_sync_time(SLOW_SYNC);
        for n in 0..3 {
            let start = Instant::now();
            rig.acquire(leader, session, &format!("{slow:?}/{n}")).await.unwrap();
            let elapsed = start.elapsed();
            if slow.len() == 1 {
                assert!(elapsed <= FAST_GRANT, "slow disk {slow:?}: granted after {elapsed:?}");
            } else {
                assert!(elapsed >= SLOW_SYNC, "slow disks {slow:?}: granted after {elapsed:?}");
            }
        }
        set_sync_time(Duration::ZERO);
        // Pending slow writes must not affect the next case.
        sleep(2 * SLOW_SYNC).await;
    }
    assert_eq!(rig.core(leader).role(), role, "slow disks deposed the leader");
}
