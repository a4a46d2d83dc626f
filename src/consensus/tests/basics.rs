//! Operations, elections, failures and membership changes in one- and three-member clusters.

use std::time::Duration;

use tokio::time::Instant;

use openraft::raft::VoteRequest;

use super::super::types::{RaftEntryId, Vote};
use super::rig::{ClusterRig, acquire, key, removal};
use crate::base::{SessionId, Status, Token};
use crate::consensus::log::encoding::{RaftPosition, StoredVote};
use crate::consensus::transport::wire::MessageLane;
use crate::ledger::{Event, Op, Outcome};
use crate::net::AdminCommand;
use crate::waiting::wait_until_virtual;

#[tokio::test(start_paused = true)]
async fn single_member_keeps_grants_across_restart() {
    let mut rig = ClusterRig::start(1, 1).await;
    let session = rig.open_session(0, 60_000).await;
    let token = rig.acquire(0, session, "k").await.unwrap();
    rig.kill(0).await;
    rig.boot(0).await.unwrap();
    rig.leader().await;
    assert_eq!(rig.holder(0, "k").await.unwrap(), Some(token));
    let next = rig.acquire(0, session, "other").await.unwrap();
    assert!(next > token);
}

#[tokio::test(start_paused = true)]
async fn any_member_serves_writes_and_reads() {
    let rig = ClusterRig::start(3, 2).await;
    let mut last = Token(0);
    for i in 0..3 {
        let session = rig.open_session(i, 10_000).await;
        let token = rig.acquire(i, session, &format!("k{i}")).await.unwrap();
        assert!(token > last);
        last = token;
        for reader in 0..3 {
            assert_eq!(
                rig.holder(reader, &format!("k{i}")).await.unwrap(),
                Some(token),
                "read on {reader}"
            );
        }
        let other = (i + 1) % 3;
        assert_eq!(
            rig.acquire(other, session, "x").await.is_ok(),
            i == 0,
            "every member sees the lock as held after the first round"
        );
    }
    rig.converge().await;
}

#[tokio::test(start_paused = true)]
async fn failover_is_timely_and_preserves_grants() {
    for seed in 0..10 {
        let mut rig = ClusterRig::start(3, 100 + seed).await;
        let session = rig.open_session(0, 60_000).await;
        let token = rig.acquire(0, session, "k").await.unwrap();
        let leader = rig.leader().await;
        rig.kill(leader).await;
        let start = Instant::now();
        let other = (leader + 1) % 3;
        let next = rig.acquire(other, session, "k2").await.unwrap();
        let gap = start.elapsed();
        println!("seed {seed}: the next grant came {gap:?} after the leader was killed");
        assert!(gap <= Duration::from_millis(600), "failover took {gap:?}");
        assert!(next > token);
        assert_eq!(rig.holder(other, "k").await.unwrap(), Some(token));
        rig.boot(leader).await.unwrap();
        rig.converge().await;
    }
}

#[tokio::test(start_paused = true)]
async fn minority_is_unavailable_while_the_quorum_keeps_serving() {
    let rig = ClusterRig::start(3, 3).await;
    let session = rig.open_session(0, 60_000).await;
    let old = rig.leader().await;
    let others: Vec<usize> = (0..3).filter(|i| *i != old).collect();
    let names: Vec<&str> = others.iter().map(|i| rig.machines[*i].name.as_str()).collect();
    rig.net.partition(&[&rig.machines[old].name], &names);
    let start = Instant::now();
    let minority_write = rig.submit(old, session, 0, acquire("k", None, 1));
    let new = rig.leader_among(&others).await;
    let token = rig.acquire(new, session, "k").await.unwrap();
    let rejected = minority_write.await.unwrap().unwrap_err();
    assert_eq!(rejected.status(), Status::Unavailable, "{rejected}");
    assert!(
        start.elapsed() <= rig.timeout + Duration::from_millis(100),
        "failed after {:?}",
        start.elapsed()
    );
    let start = Instant::now();
    assert_eq!(
        rig.holder(old, "k").await.unwrap_err().status(),
        Status::Unavailable,
        "a minority serves no reads"
    );
    assert!(start.elapsed() <= rig.timeout * 2);
    rig.net.heal();
    assert_eq!(rig.holder(old, "k").await.unwrap(), Some(token));
    rig.converge().await;
}

#[tokio::test(start_paused = true)]
async fn partitioned_follower_does_not_depose_the_leader() {
    let rig = ClusterRig::start(3, 4).await;
    let leader = rig.leader().await;
    let role = rig.core(leader).role();
    let (isolated, near) = ((leader + 1) % 3, (leader + 2) % 3);
    let (a, l, n) =
        (&rig.machines[isolated].name, &rig.machines[leader].name, &rig.machines[near].name);
    rig.net.partition(&[a], &[l, n]);
    tokio::time::sleep(Duration::from_secs(6)).await;
    rig.net.heal();
    rig.converge().await;
    assert_eq!(rig.core(leader).role(), role, "the same leader in the same term");
    // Asymmetric partition: only messages from the leader to the follower are dropped.
    rig.net.partition_one_way(l, a);
    tokio::time::sleep(Duration::from_secs(6)).await;
    rig.net.heal();
    rig.converge().await;
    assert_eq!(rig.core(leader).role(), role);
}

#[tokio::test(start_paused = true)]
async fn every_member_reports_a_grant_to_a_waiter() {
    let rig = ClusterRig::start(3, 5).await;
    let leader = rig.leader().await;
    let follower = (leader + 1) % 3;
    let holder = rig.open_session(leader, 60_000).await;
    let waiter = rig.open_session(follower, 60_000).await;
    let token = rig.acquire(leader, holder, "k").await.unwrap();
    let queued = rig.execute(follower, waiter, acquire("k", Some(u64::MAX), 9)).await.unwrap();
    assert!(matches!(queued, Outcome::Queued { position: 0 }), "{queued:?}");
    rig.execute(leader, holder, Op::Release { key: key("k"), token }).await.unwrap();
    for i in 0..3 {
        let granted = |e: &Event| match e {
            Event::Granted { session, req: 9, token: t, .. } => *session == waiter && *t > token,
            _ => false,
        };
        wait_until_virtual("the grant is seen", || {
            rig.machines[i].recorded.events.lock().unwrap().iter().any(granted)
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn leases_expire_in_an_idle_cluster() {
    let mut rig = ClusterRig::start(3, 6).await;
    let short = rig.open_session(0, 1_000).await;
    rig.acquire(0, short, "k").await.unwrap();
    let start = Instant::now();
    wait_until_virtual("the session expires", || {
        rig.core(1).shared.live().state.ledger.sessions().is_empty()
    })
    .await;
    let took = start.elapsed();
    assert!(took >= Duration::from_millis(990) && took < Duration::from_millis(1_600), "{took:?}");
    // A leader change preserves the remaining TTL instead of resetting it.
    let short = rig.open_session(0, 1_000).await;
    rig.acquire(0, short, "k").await.unwrap();
    tokio::time::sleep(Duration::from_millis(600)).await;
    let leader = rig.leader().await;
    rig.kill(leader).await;
    let start = Instant::now();
    let survivor = (leader + 1) % 3;
    wait_until_virtual("the session expires", || {
        rig.core(survivor).shared.live().state.ledger.sessions().is_empty()
    })
    .await;
    assert!(start.elapsed() < Duration::from_millis(1_500), "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn lagging_follower_receives_a_snapshot() {
    let mut rig = ClusterRig::new(3, 7);
    rig.snapshot_threshold_bytes = 4_096;
    for i in 0..3 {
        rig.boot(i).await.unwrap();
    }
    let leader = rig.leader().await;
    let behind = (leader + 1) % 3;
    let session = rig.open_session(leader, 3_600_000).await;
    rig.kill(behind).await;
    for round in 0..1_500 {
        let name = format!("k{}", round % 50);
        let token = rig.acquire(leader, session, &name).await.unwrap();
        if round < 1_450 {
            rig.execute(leader, session, Op::Release { key: key(&name), token }).await.unwrap();
        }
    }
    let status = super::super::node::status(rig.core(leader));
    assert!(status.purged_end > 1_000, "the log is purged behind snapshots: {status:?}");
    rig.boot(behind).await.unwrap();
    rig.converge().await;
    assert_eq!(
        *rig.machines[behind].recorded.snapshots_installed.lock().unwrap(),
        1,
        "the observer is notified of missed events"
    );
    assert_eq!(rig.core(behind).shared.live().state.ledger.counts().locks, 50);
    // The member restarts from its own snapshot and log.
    rig.kill(behind).await;
    rig.boot(behind).await.unwrap();
    rig.converge().await;
}

#[tokio::test(start_paused = true)]
async fn blocked_appends_do_not_delay_heartbeats() {
    let rig = ClusterRig::start(3, 22).await;
    let (leader, session) = (rig.leader().await, rig.open_session(0, 60_000).await);
    let role = rig.core(leader).role();
    let behind = (leader + 1) % 3;
    rig.net.block_lane(&rig.machines[behind].name, MessageLane::Bulk);
    for i in 0..20 {
        rig.acquire(leader, session, &format!("k{i}")).await.unwrap();
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    assert_eq!(rig.core(leader).role(), role, "the lagging member still receives heartbeats");
    rig.net.heal();
    rig.converge().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn blocked_snapshot_does_not_delay_heartbeats() {
    let mut rig = ClusterRig::new(3, 23);
    (rig.snapshot_threshold_bytes, rig.retained_entries) = (256, 1);
    for i in 0..3 {
        rig.boot(i).await.unwrap();
    }
    let (leader, session) = (rig.leader().await, rig.open_session(0, 60_000).await);
    let behind = (leader + 1) % 3;
    rig.kill(behind).await;
    for i in 0..600 {
        rig.acquire(leader, session, &format!("k{i}")).await.unwrap();
    }
    wait_until_virtual("the missing entries are purged", || {
        super::super::node::status(rig.core(leader)).purged_end > 256
    })
    .await;
    let role = rig.core(leader).role();
    rig.net.block_lane(&rig.machines[behind].name, MessageLane::Snapshot);
    rig.boot(behind).await.unwrap();
    tokio::time::sleep(Duration::from_secs(10)).await;
    let applied = rig.core(behind).shared.live().state.applied.map_or(0, |last| last.index);
    assert!(applied < 256, "applied entry {applied} although the snapshot is blocked");
    assert_eq!(rig.core(leader).role(), role, "the lagging member still receives heartbeats");
    rig.net.heal();
    rig.converge().await;
}

#[tokio::test(start_paused = true)]
async fn leadership_can_be_transferred() {
    let rig = ClusterRig::start(3, 8).await;
    let session = rig.open_session(0, 60_000).await;
    for _ in 0..6 {
        let old = rig.leader().await;
        let to = (old + 1) % 3;
        let command = AdminCommand::TransferLeader(Some(rig.machines[to].name.clone()));
        let start = Instant::now();
        super::super::members::admin(rig.core((old + 2) % 3).clone(), command).await.unwrap();
        let token = rig.acquire(to, session, "k").await.unwrap();
        assert!(start.elapsed() < Duration::from_millis(100), "{:?}", start.elapsed());
        rig.execute(to, session, Op::Release { key: key("k"), token }).await.unwrap();
        wait_until_virtual("the transfer completes", || rig.is_leader(to)).await;
    }
    rig.converge().await;
}

#[tokio::test(start_paused = true)]
async fn disk_failure_stops_only_the_leader() {
    let rig = ClusterRig::start(3, 9).await;
    let session = rig.open_session(0, 60_000).await;
    let leader = rig.leader().await;
    rig.machines[leader].log.inject_failure();
    let forwarded = rig.submit((leader + 1) % 3, session, 0, acquire("other", None, 2));
    let failed = rig.execute(leader, session, acquire("k", None, 1)).await.unwrap_err();
    assert!(failed.status().is(crate::base::status::MAYBE_APPLIED), "{failed}");
    let failed = forwarded.await.unwrap().unwrap_err();
    assert_eq!(
        failed.status(),
        Status::Unavailable,
        "the outcome is unknown, and the forwarding member is healthy: {failed}"
    );
    wait_until_virtual("the leader stops", || {
        rig.machines[leader].recorded.stop_reason.lock().unwrap().is_some()
    })
    .await;
    // The command is first sent to the failed leader, and then executed by its successor.
    let command = AdminCommand::CreateJoinToken { hash: [7; 32], node: "z".into(), ttl_ms: 60_000 };
    let admin_task =
        tokio::spawn(super::super::members::admin(rig.core((leader + 1) % 3).clone(), command));
    let start = Instant::now();
    let others: Vec<usize> = (0..3).filter(|i| *i != leader).collect();
    let new = rig.leader_among(&others).await;
    rig.execute(new, session, acquire("k", None, 1)).await.unwrap();
    assert!(start.elapsed() < Duration::from_millis(700), "{:?}", start.elapsed());
    admin_task.await.unwrap().unwrap();
    let later = rig.execute(leader, session, acquire("k", None, 1)).await.unwrap_err();
    assert_eq!(later.status(), Status::Poisoned, "{later}");
}

#[tokio::test(start_paused = true)]
async fn members_can_be_added_and_removed() {
    let mut rig = ClusterRig::start(3, 10).await;
    let session = rig.open_session(0, 60_000).await;
    let token = rig.acquire(0, session, "k").await.unwrap();
    let d = rig.add("d");
    rig.boot_with_seeds(d, vec!["b".into()]).await.unwrap();
    let voters = |rig: &ClusterRig, at: usize| {
        super::super::node::status(rig.core(at))
            .members
            .into_iter()
            .filter(|m| m.voter)
            .map(|m| m.name)
            .collect::<Vec<_>>()
    };
    wait_until_virtual("four voters", || voters(&rig, d).len() == 4).await;
    assert_eq!(rig.holder(d, "k").await.unwrap(), Some(token));
    let command = removal("a");
    super::super::members::admin(rig.core(1).clone(), command).await.unwrap();
    wait_until_virtual("three voters", || !voters(&rig, d).contains(&"a".to_owned())).await;
    // A removed node cannot rejoin with its old disk.
    rig.kill(0).await;
    rig.boot(0).await.unwrap();
    let stop_reason = &rig.machines[0].recorded.stop_reason;
    wait_until_virtual("the removed node stops", || stop_reason.lock().unwrap().is_some()).await;
    assert_eq!(stop_reason.lock().unwrap().as_ref().unwrap().status(), Status::DataForeign);
    let session2 = rig.open_session(1, 50_000).await;
    assert!(rig.acquire(1, session2, "k9").await.unwrap() > token);
}

#[tokio::test(start_paused = true)]
async fn restored_cloned_or_wiped_disk_is_rejected() {
    let mut rig = ClusterRig::start(3, 11).await;
    let session = rig.open_session(0, 60_000).await;
    rig.acquire(0, session, "k").await.unwrap();
    let leader = rig.leader().await;
    let victim = (leader + 1) % 3;
    let assert_rejected = async |rig: &ClusterRig, expected: Status| {
        wait_until_virtual("the member is rejected", || {
            rig.machines[victim].recorded.stop_reason.lock().unwrap().is_some()
        })
        .await;
        let reason = rig.machines[victim].recorded.stop_reason.lock().unwrap().clone().unwrap();
        assert_eq!(reason.status(), expected, "{reason}");
    };
    // Back up the running member's disk, and restore the backup after the member has acknowledged
    // more entries.
    let copy = rig.machines[victim].log.copy();
    let open_count = rig.machines[victim].open_count;
    for i in 0..20 {
        rig.acquire(0, session, &format!("more{i}")).await.unwrap();
    }
    rig.converge().await;
    rig.kill(victim).await;
    let good = std::mem::replace(&mut rig.machines[victim].log, copy);
    rig.boot(victim).await.unwrap();
    assert_rejected(&rig, Status::DataLost).await;
    rig.kill(victim).await;
    // With its original disk the member is admitted again.
    rig.machines[victim].log = good;
    rig.boot(victim).await.unwrap();
    wait_until_virtual("the roster records the instance", || {
        let me = &rig.core(victim).me;
        (0..3).all(|i| {
            rig.core(i).shared.live().state.roster.is_latest_instance(&me.name, &me.instance)
        })
    })
    .await;
    // A cloned disk: the disk reports the same number of opens as before, but the process has a
    // different instance ID.
    rig.kill(victim).await;
    rig.machines[victim].open_count -= 1;
    rig.boot(victim).await.unwrap();
    assert_rejected(&rig, Status::DataLocked).await;
    rig.kill(victim).await;
    assert!(rig.machines[victim].open_count > open_count);
    // A wiped disk: the node starts under its old name, but with a new disk ID.
    let name = rig.machines[victim].name.clone();
    let wiped = rig.add(&name);
    rig.machines.swap(victim, wiped);
    rig.boot(victim).await.unwrap();
    assert_rejected(&rig, Status::DataForeign).await;
    // The remaining members keep serving.
    assert!(rig.execute(leader, SessionId(session.0), Op::RenewSession).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn wiped_node_is_rejected_after_receiving_messages_for_its_old_disk() {
    let mut rig = ClusterRig::start(3, 12).await;
    let leader = rig.leader().await;
    let victim = (leader + 1) % 3;
    rig.kill(victim).await;
    let name = rig.machines[victim].name.clone();
    let wiped = rig.add(&name);
    rig.machines.swap(victim, wiped);
    for other in rig.machines.iter().filter(|other| other.name != name) {
        rig.net.partition_one_way(&name, &other.name);
    }
    rig.boot(victim).await.unwrap();
    wait_until_virtual("the node receives a leader message", || rig.core(victim).term() > 0).await;
    rig.net.heal();
    let stop_reason = || rig.machines[victim].recorded.stop_reason.lock().unwrap().clone();
    wait_until_virtual("the member is rejected", || stop_reason().is_some()).await;
    assert_eq!(stop_reason().unwrap().status(), Status::DataForeign);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn restored_disk_is_rejected_after_a_full_cluster_restart() {
    for seed in 0..8 {
        println!("seed {seed}");
        let mut rig = ClusterRig::start(3, seed).await;
        let session = rig.open_session(0, 60_000).await;
        let leader = rig.leader().await;
        let (old, other) = ((leader + 1) % 3, (leader + 2) % 3);
        let copy = rig.machines[old].log.copy();
        for i in 0..100 {
            rig.acquire(0, session, &format!("k{i}")).await.unwrap();
        }
        let name = rig.machines[old].name.clone();
        wait_until_virtual("the member's progress is recorded", || {
            let live = rig.core(other).shared.live();
            live.state.roster.progress().get(&name).is_some_and(|end| *end > 100)
        })
        .await;
        for i in 0..3 {
            rig.kill(i).await;
        }
        rig.machines[old].log = copy;
        for i in 0..3 {
            rig.boot(i).await.unwrap();
        }
        wait_until_virtual("the member is rejected", || {
            rig.machines[old].recorded.stop_reason.lock().unwrap().is_some()
        })
        .await;
        let reason = rig.machines[old].recorded.stop_reason.lock().unwrap().clone().unwrap();
        assert_eq!(reason.status(), Status::DataLost, "{reason}");
        rig.acquire(leader, session, "after").await.unwrap();
        for i in 0..3 {
            rig.kill(i).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn restarted_member_does_not_vote_twice_in_a_term() {
    const TERM: u64 = 1_000;
    let mut rig = ClusterRig::start(3, 12).await;
    let voter = (rig.leader().await + 1) % 3;
    rig.net.partition(&["a", "b", "c"], &["a", "b", "c"]);
    let request_vote = async |rig: &ClusterRig, candidate: u64| {
        let ballot = StoredVote { term: TERM, node: candidate, elected: false };
        let ahead = RaftPosition { term: TERM, leader: candidate, index: 1 << 40 };
        let mut request = VoteRequest::new(Vote::from(ballot), Some(RaftEntryId::from(ahead)));
        // Otherwise the voter would reject the request, because it has recently received a message
        // from the leader.
        request.leadership_transfer_from = rig.core(voter).ballot().map(Into::into);
        rig.core(voter).raft().unwrap().vote(request).await.unwrap().vote_granted
    };
    assert!(request_vote(&rig, 2_000).await, "the first vote in this term was rejected");
    assert!(!request_vote(&rig, 1_999).await, "the member voted twice in one term");
    rig.kill(voter).await;
    rig.boot(voter).await.unwrap();
    assert!(!request_vote(&rig, 1_999).await, "the vote survives a restart");
    assert!(request_vote(&rig, 2_000).await, "the same candidate is granted again");
    // Votes are ordered by term, then by the candidate's Raft ID, so a higher ID supersedes a vote
    // in the same term.
    assert!(request_vote(&rig, 2_001).await, "a higher Raft ID supersedes the vote");
    assert!(!request_vote(&rig, 2_000).await, "a superseded vote is rejected");
}
