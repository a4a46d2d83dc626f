//! Slow networks, slow disks, and leaders that fail with requests pending.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::super::node::linearize;
use super::rig::ClusterRig;
use super::snapshots::{purge_more, short_logs};
use crate::base::Status;
use crate::consensus::members::roster::RosterChange;
use crate::consensus::transport::wire::MessageLane;
use crate::ledger::{Op, Outcome, Request};
use crate::net::AdminCommand;
use crate::waiting::wait_until_virtual;

/// Calls `slow_down`, and then acquires a lock every second. Asserts that every acquisition
/// succeeds and that the leader does not change.
async fn assert_stable_leader(rig: &ClusterRig, slow_down: impl FnOnce()) {
    let leader = rig.leader().await;
    let session = rig.open_session(leader, 3_600_000).await;
    rig.converge().await;
    let role = rig.core(leader).role();
    slow_down();
    for i in 0..10 {
        // Give the followers time to acknowledge the leader's last entries.
        sleep(Duration::from_secs(1)).await;
        let start = Instant::now();
        let acquired = rig.acquire(leader, session, &format!("k{i}")).await;
        assert!(acquired.is_ok(), "{acquired:?} after {:?}", start.elapsed());
    }
    assert_eq!(rig.core(leader).role(), role);
}

#[tokio::test(start_paused = true)]
async fn responses_slower_than_the_heartbeat_interval_count() {
    let rig = ClusterRig::start(3, 90).await;
    assert_stable_leader(&rig, || rig.net.slow_down(Duration::from_millis(50))).await;
}

#[tokio::test(start_paused = true)]
async fn slow_disks_do_not_depose_the_leader() {
    let rig = ClusterRig::start(3, 91).await;
    let slow_down = || {
        for i in 0..3 {
            rig.core(i).shared.log.set_sync_time(Duration::from_millis(1_200));
        }
    };
    assert_stable_leader(&rig, slow_down).await;
}

#[tokio::test(start_paused = true)]
async fn purge_on_slow_disks_does_not_depose_the_leader() {
    let rig = short_logs(93).await;
    let leader = rig.leader().await;
    let session = rig.open_session(leader, 3_600_000).await;
    rig.converge().await;
    let role = rig.core(leader).role();
    for i in 0..3 {
        rig.core(i).shared.log.set_sync_time(Duration::from_millis(700));
    }
    for _ in 0..5 {
        purge_more(&rig, leader, session).await;
    }
    sleep(Duration::from_secs(5)).await;
    assert_eq!(rig.core(leader).role(), role);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn members_with_slow_disks_elect_a_stable_leader() {
    for (seed, sync_ms) in (100..112).zip([150, 300, 900].into_iter().cycle()) {
        let mut rig = ClusterRig::start(3, seed).await;
        let old = rig.leader().await;
        let session = rig.open_session(old, 3_600_000).await;
        rig.converge().await;
        for i in 0..3 {
            rig.core(i).shared.log.set_sync_time(Duration::from_millis(sync_ms));
        }
        let start = Instant::now();
        rig.kill(old).await;
        let new = rig.leader().await;
        println!("{sync_ms} ms: a leader after {:?}", start.elapsed());
        let role = rig.core(new).role();
        // Give the new leader time to commit its first entry.
        sleep(Duration::from_secs(5)).await;
        for i in 0..10 {
            rig.acquire(new, session, &format!("k{i}")).await.unwrap();
            sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(rig.core(new).role(), role, "{sync_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn leadership_transfer_on_slow_disks_succeeds_only_if_the_target_leads() {
    for (seed, sync_ms) in (120..126).zip([150, 300, 900].into_iter().cycle()) {
        let rig = ClusterRig::start(3, seed).await;
        let old = rig.leader().await;
        let session = rig.open_session(old, 3_600_000).await;
        rig.converge().await;
        for i in 0..3 {
            rig.core(i).shared.log.set_sync_time(Duration::from_millis(sync_ms));
        }
        // The leader measures the disks with this entry.
        rig.acquire(old, session, "before").await.unwrap();
        let to = (old + 1) % 3;
        let command = AdminCommand::TransferLeader(Some(rig.machines[to].name.clone()));
        let mut attempts = 1;
        while super::super::members::admin(rig.core(old).clone(), command.clone()).await.is_err() {
            // Only on the slowest disks does an election outlast the request timeout.
            assert!(sync_ms == 900 && attempts < 10, "{sync_ms} ms, attempt {attempts}");
            attempts += 1;
        }
        sleep(Duration::from_secs(10)).await;
        assert_eq!(rig.leader().await, to, "{sync_ms} ms");
        rig.acquire(to, session, "after").await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn read_does_not_wait_for_entries_that_the_next_leader_lacks() {
    let mut rig = ClusterRig::start(3, 92).await;
    let leader = rig.leader().await;
    let (reader, other) = ((leader + 1) % 3, (leader + 2) % 3);
    // Wait until bootstrap completes and the log is idle.
    sleep(Duration::from_secs(1)).await;
    for i in [reader, other] {
        rig.net.block_lane(&rig.machines[i].name, MessageLane::Bulk);
    }
    let core = rig.core(leader).clone();
    let end = || core.shared.log.ends().0.map_or(0, |last| last.index);
    let before = end();
    for _ in 0..8 {
        let core = core.clone();
        let change = RosterChange::Progress { ends: Vec::new(), checkpoint: None };
        drop(tokio::spawn(async move { core.write_roster_change(&change).await }));
    }
    wait_until_virtual("the leader has unreplicated entries", || end() >= before + 8).await;
    let core = rig.core(reader).clone();
    let read = tokio::spawn(async move { linearize(&core).await });
    // Let the reader obtain its read index.
    sleep(Duration::from_millis(20)).await;
    assert!(!read.is_finished());
    rig.kill(leader).await;
    rig.net.heal();
    read.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn retried_read_fails_within_the_request_timeout() {
    let mut rig = ClusterRig::start(3, 97).await;
    let leader = rig.leader().await;
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    rig.converge().await;
    // Attempts fail quickly until a new leader is elected. The next attempt of its follower hangs.
    for i in followers {
        rig.net.block_lane(&rig.machines[i].name, MessageLane::Client);
    }
    rig.kill(leader).await;
    let start = Instant::now();
    let (a, b) = tokio::join!(linearize(rig.core(followers[0])), linearize(rig.core(followers[1])));
    assert_eq!(a.and(b).unwrap_err().status(), Status::Unavailable);
    // Tokio rounds timers up to a millisecond.
    assert!(start.elapsed() <= rig.timeout + Duration::from_millis(1), "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn cluster_recovers_from_a_transfer_to_a_partitioned_member() {
    for seed in 93..96 {
        let rig = ClusterRig::start(3, seed).await;
        let leader = rig.leader().await;
        let (to, other) = ((leader + 1) % 3, (leader + 2) % 3);
        let session = rig.open_session(leader, 3_600_000).await;
        let names: Vec<&str> = rig.machines.iter().map(|host| host.name.as_str()).collect();
        rig.net.partition(&[names[to]], &[names[leader], names[other]]);
        let command = AdminCommand::TransferLeader(Some(names[to].to_owned()));
        let start = Instant::now();
        let core = rig.core(leader).clone();
        drop(tokio::spawn(super::super::members::admin(core, command)));
        sleep(Duration::from_millis(1)).await;
        rig.acquire(other, session, "k").await.unwrap();
        assert!(start.elapsed() < Duration::from_secs(1), "{:?}", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn renewals_of_idle_sessions_share_log_entries() {
    const SESSIONS: u32 = 500;
    const PERIOD: Duration = Duration::from_millis(3_333);
    let rig = ClusterRig::start(3, 97).await;
    let leader = rig.leader().await;
    let mut sessions = Vec::new();
    for number in 0..SESSIONS {
        sessions.push(rig.open_session(leader, 10_000 + number).await);
    }
    let log_end = || super::super::node::status(rig.core(leader)).log_end;
    let (start, before) = (Instant::now(), log_end());
    for &session in sessions.iter().cycle().take(4 * sessions.len()) {
        let request = Request { session, seq: 0, op: Op::RenewSession };
        let check = |result| assert!(matches!(result, Ok(Outcome::Renewed { .. })), "{result:?}");
        rig.core(leader).submit(request, Box::new(check));
        sleep(PERIOD / SESSIONS).await;
    }
    sleep(Duration::from_secs(1)).await;
    let entries_per_second = (log_end() - before) as f64 / start.elapsed().as_secs_f64();
    assert!(entries_per_second <= 10.0, "{entries_per_second}");
}
