//! The leader delays sending a new commit index to an idle follower, but sends the index
//! immediately to all other followers. A follower is *idle* if none of its callers is waiting for a
//! commit.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use tokio::time::Instant;

use super::super::node::expect_commits;
use super::rig::{ClusterRig, acquire, key};
use crate::base::Token;
use crate::ledger::{Event, Op};
use crate::waiting::wait_until_virtual;

/// Latency bound for a commit update that must not be deferred. The heartbeat interval is 80 ms,
/// and the one-way network delay is at most 1 ms.
const IMMEDIATE: Duration = Duration::from_millis(12);

/// Starts three members and lets the followers become idle. Returns the leader and one follower.
async fn idle_followers(seed: u64) -> (ClusterRig, usize, usize) {
    let rig = ClusterRig::start(3, seed).await;
    let leader = rig.leader().await;
    rig.machines.iter().for_each(|host| host.recorded.is_idle.store(true, SeqCst));
    tokio::time::sleep(Duration::from_secs(3)).await;
    (rig, leader, (leader + 1) % 3)
}

fn applied(rig: &ClusterRig, i: usize) -> Token {
    rig.core(i).shared.live().state.ledger.last_token()
}

#[tokio::test(start_paused = true)]
async fn idle_follower_learns_of_commits_by_the_next_heartbeat() {
    let (rig, leader, follower) = idle_followers(50).await;
    let session = rig.open_session(leader, 60_000).await;
    let mut late = 0;
    for round in 0..10 {
        let token = rig.acquire(leader, session, &format!("k{round}")).await.unwrap();
        let start = Instant::now();
        wait_until_virtual("the grant is applied", || applied(&rig, follower) >= token).await;
        assert!(start.elapsed() <= Duration::from_millis(90), "{:?}", start.elapsed());
        late += u32::from(start.elapsed() > IMMEDIATE);
    }
    assert!(late >= 5, "only {late} of 10 commit updates were deferred");
    rig.converge().await;
}

#[tokio::test(start_paused = true)]
async fn waiter_on_an_idle_follower_is_granted_immediately() {
    let (rig, leader, follower) = idle_followers(51).await;
    let holder = rig.open_session(leader, 60_000).await;
    let waiter = rig.open_session(follower, 60_000).await;
    for round in 0..10 {
        let name = format!("k{round}");
        let token = rig.acquire(leader, holder, &name).await.unwrap();
        let queue = acquire(&name, Some(u64::MAX), 100 + round);
        rig.execute(follower, waiter, queue).await.unwrap();
        rig.execute(leader, holder, Op::Release { key: key(&name), token }).await.unwrap();
        let start = Instant::now();
        let granted = |e: &Event| matches!(e, Event::Granted { token: t, .. } if *t > token);
        wait_until_virtual("the grant is seen", || {
            rig.machines[follower].recorded.events.lock().unwrap().iter().any(granted)
        })
        .await;
        assert!(start.elapsed() <= IMMEDIATE, "round {round}: {:?}", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn first_watch_on_an_idle_follower_sees_changes_immediately() {
    let (rig, leader, follower) = idle_followers(54).await;
    let session = rig.open_session(leader, 60_000).await;
    for round in 0..10 {
        rig.machines[follower].recorded.is_idle.store(true, SeqCst);
        // Wait until the follower counts as idle again.
        tokio::time::sleep(Duration::from_millis(2_500)).await;
        rig.machines[follower].recorded.is_idle.store(false, SeqCst);
        expect_commits(rig.core(follower).clone()).await;
        let token = rig.acquire(leader, session, &format!("k{round}")).await.unwrap();
        let start = Instant::now();
        wait_until_virtual("the grant is applied", || applied(&rig, follower) >= token).await;
        assert!(start.elapsed() <= IMMEDIATE, "round {round}: {:?}", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn read_on_an_idle_follower_is_not_delayed() {
    let (rig, leader, follower) = idle_followers(52).await;
    let session = rig.open_session(leader, 60_000).await;
    for round in 0..10 {
        // Wait until the follower counts as idle again.
        tokio::time::sleep(Duration::from_millis(2_500)).await;
        let name = format!("k{round}");
        let token = rig.acquire(leader, session, &name).await.unwrap();
        let start = Instant::now();
        assert_eq!(rig.holder(follower, &name).await.unwrap(), Some(token));
        assert!(start.elapsed() <= IMMEDIATE, "round {round}: {:?}", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn reelected_leader_ignores_stale_idle_state() {
    let (rig, leader, follower) = idle_followers(53).await;
    let session = rig.open_session(leader, 60_000).await;
    for (from, to) in [(leader, (leader + 2) % 3), ((leader + 2) % 3, leader)] {
        let raft = rig.core(from).raft().unwrap();
        raft.trigger().transfer_leader(rig.core(to).raft_id).await.unwrap();
        wait_until_virtual("the transfer completes", || rig.is_leader(to) && !rig.is_leader(from))
            .await;
        rig.machines[follower].recorded.is_idle.store(false, SeqCst);
    }
    let token = rig.acquire(leader, session, "k").await.unwrap();
    let start = Instant::now();
    wait_until_virtual("the grant is applied", || applied(&rig, follower) >= token).await;
    assert!(start.elapsed() <= IMMEDIATE, "{:?}", start.elapsed());
}
