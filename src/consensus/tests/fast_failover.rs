//! Fast failover: a crashed leader is replaced immediately, and a live leader is not deposed.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::super::options::ElectionTiming;
use super::rig::ClusterRig;
use crate::waiting::wait_until_virtual;

#[tokio::test(start_paused = true)]
async fn crashed_leader_is_replaced_immediately() {
    for seed in 60..70 {
        let mut rig = ClusterRig::start(3, seed).await;
        let leader = rig.leader().await;
        sleep(Duration::from_secs(1)).await;
        let start = Instant::now();
        rig.kill(leader).await;
        rig.leader().await;
        // Failure detection by timeout would take at least `election_max` (260 ms).
        assert!(start.elapsed() < Duration::from_millis(100), "{seed}: {:?}", start.elapsed());
        rig.converge().await;
    }
}

#[tokio::test(start_paused = true)]
async fn crashed_leader_is_detected_over_long_links() {
    for (seed, round_trip) in (130..).zip([80, 150, 400].map(Duration::from_millis)) {
        let mut rig = ClusterRig::start(3, seed).await;
        rig.leader().await;
        sleep(Duration::from_secs(1)).await;
        rig.net.slow_down(round_trip / 2);
        sleep(Duration::from_secs(10)).await;
        let old = rig.leader().await;
        let (term, start) = (rig.core(old).term(), Instant::now());
        rig.kill(old).await;
        let has_campaigned = || (0..3).any(|i| i != old && rig.core(i).term() > term);
        wait_until_virtual("an election starts", has_campaigned).await;
        // The probe takes one round trip, the confirmation two, and the second follower's turn
        // comes one later. Detection by timeout would take four round trips and at least 300 ms.
        let limit = round_trip * 4 + Duration::from_millis(150);
        assert!(start.elapsed() < limit, "{round_trip:?}: {:?}", start.elapsed());
        let new = rig.leader().await;
        assert_eq!(rig.core(new).term(), term + 1, "{round_trip:?}: the vote was split");
    }
}

#[tokio::test(start_paused = true)]
async fn firewall_on_one_link_does_not_depose_the_leader() {
    let rig = ClusterRig::start(3, 71).await;
    let leader = rig.leader().await;
    sleep(Duration::from_secs(1)).await;
    let term = rig.core(leader).term();
    for follower in [(leader + 1) % 3, (leader + 2) % 3] {
        rig.net.refuse_connections(&rig.machines[follower].name, &rig.machines[leader].name);
        sleep(Duration::from_secs(3)).await;
        assert!(rig.is_leader(leader));
        assert_eq!(rig.core(leader).term(), term);
        rig.net.heal();
        sleep(Duration::from_secs(1)).await;
    }
    rig.converge().await;
}

#[tokio::test(start_paused = true)]
async fn leader_that_crashes_with_a_follower_is_replaced_immediately() {
    for seed in 72..74 {
        let mut rig = ClusterRig::start(5, seed).await;
        let leader = rig.leader().await;
        sleep(Duration::from_secs(1)).await;
        rig.kill((leader + 1) % 5).await;
        let start = Instant::now();
        rig.kill(leader).await;
        rig.leader().await;
        // Followers take turns to start an election, half a heartbeat interval apart, to avoid a
        // split vote. The bound allows for two turns before the winner's turn.
        assert!(start.elapsed() < Duration::from_millis(200), "{seed}: {:?}", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn stopped_member_abandons_failover() {
    let mut rig = ClusterRig::start(3, 74).await;
    let leader = rig.leader().await;
    let follower = (leader + 1) % 3;
    rig.net.refuse_connections(&rig.machines[follower].name, &rig.machines[leader].name);
    // After 6 s, the delay between the follower's failover attempts has grown to seconds.
    sleep(Duration::from_secs(6)).await;
    let core = Arc::downgrade(rig.core(follower));
    rig.kill(follower).await;
    sleep(Duration::from_secs(1)).await;
    assert!(core.upgrade().is_none(), "a task of the member is still running");
}

#[tokio::test(start_paused = true)]
async fn missed_elections_do_not_increase_the_backoff() {
    let mut rig = ClusterRig::start(3, 120).await;
    let first = rig.leader().await;
    let session = rig.open_session(first, 3_600_000).await;
    rig.converge().await;
    let offline = (first + 1) % 3;
    rig.kill(offline).await;
    for _ in 0..8 {
        let other = (0..3).find(|i| *i != offline && !rig.is_leader(*i)).unwrap();
        rig.core(other).raft().unwrap().trigger().elect(false).await.unwrap();
        sleep(Duration::from_secs(2)).await;
    }
    let missed = rig.core(rig.leader().await).term();
    assert!(missed > 8, "{missed}");
    rig.boot(offline).await.unwrap();
    rig.converge().await;
    let leader = rig.leader().await;
    let behind = (0..3).find(|i| *i != offline && *i != leader).unwrap();
    let name = |i: usize| rig.machines[i].name.as_str();
    rig.net.partition(&[name(behind)], &[name(leader), name(offline)]);
    rig.acquire(leader, session, "k").await.unwrap();
    // Of the two followers, only the member that was offline has the latest entry, so only that
    // member can win an election. Simulate a power loss on the leader with a partition, because a
    // power loss closes no connections.
    rig.net.heal();
    rig.net.partition(&[name(leader)], &[name(behind), name(offline)]);
    let start = Instant::now();
    assert_eq!(rig.leader_among(&[offline, behind]).await, offline);
    let took = start.elapsed();
    assert!(took < Duration::from_millis(1_500), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn sole_voter_skips_the_election_timeout() {
    let mut rig = ClusterRig::new(1, 121);
    let (min, max) = (Duration::from_secs(10), Duration::from_secs(20));
    rig.timing = ElectionTiming { election_min: min, election_max: max, ..rig.timing };
    rig.boot(0).await.unwrap();
    for sync_ms in [0, 700] {
        rig.leader().await;
        rig.kill(0).await;
        let start = Instant::now();
        rig.boot(0).await.unwrap();
        rig.core(0).shared.log.set_sync_time(Duration::from_millis(sync_ms));
        rig.leader().await;
        let took = start.elapsed();
        assert!(took < Duration::from_millis(200 + sync_ms), "{took:?}");
    }
}
