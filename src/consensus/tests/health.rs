//! Member health, and the operations that must not rely on an unhealthy member.

use std::time::Duration;

use tokio::time::sleep;

use super::super::node::status;
use super::super::{MessageLane, members};
use super::rig::{ClusterRig, removal};
use crate::base::{Result, Status};
use crate::ledger::Op;
use crate::net::{AdminCommand, MemberHealth};
use crate::waiting::wait_until_virtual;

/// The ways in which a member can be unable to take part in a quorum.
#[derive(Clone, Copy, Debug)]
enum Failure {
    Killed,
    Partitioned,
    /// The member acknowledges heartbeats, but receives no entries.
    NoEntries,
}

const FAILURES: [Failure; 3] = [Failure::Killed, Failure::Partitioned, Failure::NoEntries];

/// Starts a cluster, and injects `failure` into the member whose index follows the leader's.
/// Returns the cluster and the leader's index, without waiting for the failure to be detected.
async fn with_failure(count: usize, failure: Failure) -> (ClusterRig, usize) {
    let mut rig = ClusterRig::start(count, 250).await;
    let leader = rig.leader().await;
    rig.open_session(leader, 600_000).await;
    rig.converge().await;
    let failed = (leader + 1) % count;
    let name = rig.machines[failed].name.clone();
    match failure {
        Failure::Killed => rig.kill(failed).await,
        Failure::Partitioned => rig.net.partition(&[&name], &["a", "b", "c", "d", "e"]),
        Failure::NoEntries => rig.net.block_lane(&name, MessageLane::Bulk),
    }
    (rig, leader)
}

fn health(rig: &ClusterRig, at: usize, of: usize) -> MemberHealth {
    let members = status(rig.core(at)).members;
    members.iter().find(|member| member.name == rig.machines[of].name).unwrap().health
}

async fn remove(rig: &ClusterRig, by: usize, member: usize) -> Result<()> {
    members::admin(rig.core(by).clone(), removal(&rig.machines[member].name)).await
}

fn voter_count(rig: &ClusterRig, at: usize) -> usize {
    status(rig.core(at)).members.iter().filter(|member| member.voter).count()
}

#[tokio::test(start_paused = true)]
async fn only_a_replicating_member_is_healthy() {
    for failure in FAILURES {
        let (mut rig, leader) = with_failure(3, failure).await;
        let (failed, other) = ((leader + 1) % 3, (leader + 2) % 3);
        rig.open_session(leader, 60_000).await;
        sleep(Duration::from_secs(4)).await;
        let expected = match failure {
            Failure::Killed | Failure::Partitioned => MemberHealth::Unreachable,
            Failure::NoEntries => MemberHealth::Lagging,
        };
        assert_eq!(health(&rig, leader, failed), expected, "{failure:?}");
        assert_eq!(expected.observed(true), MemberHealth::Lagging);
        assert_eq!(health(&rig, leader, other), MemberHealth::Healthy);
        assert_eq!(health(&rig, other, failed), MemberHealth::Unknown, "only the leader knows");
        rig.net.heal();
        if rig.machines[failed].running.is_none() {
            rig.boot(failed).await.unwrap();
        }
        wait_until_virtual("the member is healthy", || {
            health(&rig, leader, failed) == MemberHealth::Healthy
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn healthy_member_is_not_removed_right_after_another_fails() {
    for (count, failure) in [3, 5].into_iter().flat_map(|count| FAILURES.map(|f| (count, f))) {
        let (rig, leader) = with_failure(count, failure).await;
        let (failed, other) = ((leader + 1) % count, (leader + 2) % count);
        for (by, member) in [(leader, other), (other, other), (other, leader)] {
            let error = remove(&rig, by, member).await.unwrap_err();
            assert_eq!(error.status(), Status::Unsafe, "{failure:?}: {error}");
            let cause = format!("{} is not healthy", rig.machines[failed].name);
            assert!(error.message().contains(&cause), "{error}");
        }
        assert_eq!((rig.leader().await, voter_count(&rig, leader)), (leader, count));
        remove(&rig, other, failed).await.unwrap();
        rig.open_session(leader, 60_000).await;
    }
}

#[tokio::test(start_paused = true)]
async fn failed_member_is_removed_while_another_is_down() {
    let (mut rig, leader) = with_failure(5, Failure::Killed).await;
    rig.kill((leader + 2) % 5).await;
    remove(&rig, leader, (leader + 1) % 5).await.unwrap();
    assert_eq!(voter_count(&rig, leader), 4);
}

#[tokio::test(start_paused = true)]
async fn forced_removal_completes_when_the_quorum_returns() {
    let (mut rig, leader) = with_failure(3, Failure::Killed).await;
    let name = rig.machines[(leader + 2) % 3].name.clone();
    let command = AdminCommand::RemoveMember { name, force: true };
    let error = members::admin(rig.core(leader).clone(), command).await.unwrap_err();
    assert!(error.message().contains("is waiting for a quorum"), "{error}");
    rig.boot((leader + 1) % 3).await.unwrap();
    wait_until_virtual("the member is demoted", || voter_count(&rig, leader) == 2).await;
}

#[tokio::test(start_paused = true)]
async fn leadership_is_not_transferred_to_an_unhealthy_member() {
    for failure in FAILURES {
        let (rig, leader) = with_failure(3, failure).await;
        rig.open_session(leader, 60_000).await;
        let (core, role) = (rig.core(leader), rig.core(leader).role());
        let to = rig.machines[(leader + 1) % 3].name.clone();
        let transfer = members::admin(core.clone(), AdminCommand::TransferLeader(Some(to))).await;
        let error = transfer.unwrap_err();
        assert!(error.message().contains("is unreachable or lagging"), "{failure:?}: {error}");
        assert_eq!(error.status(), Status::Unsafe, "a client would retry `Unavailable`");
        assert_eq!(core.role(), role);
        members::admin(core.clone(), AdminCommand::TransferLeader(None)).await.unwrap();
        rig.leader_among(&[(leader + 2) % 3]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_receives_no_entries_is_not_promoted() {
    let mut rig = ClusterRig::start(1, 251).await;
    let new = rig.add("b");
    rig.net.block_lane("b", MessageLane::Bulk);
    rig.boot_with_seeds(new, vec!["a".into()]).await.unwrap();
    sleep(Duration::from_secs(40)).await;
    assert_eq!(voter_count(&rig, 0), 1);
    let reason = status(rig.core(new)).waiting_reason.unwrap();
    assert!(reason.contains("has not caught up"), "{reason}");
    rig.open_session(0, 60_000).await;
    rig.net.heal();
    wait_until_virtual("the node is promoted", || voter_count(&rig, 0) == 2).await;
}

#[tokio::test(start_paused = true)]
async fn member_whose_requests_cannot_commit_is_not_healthy() {
    // Each case blocks a lane to some members, given by their distance from the leader, and names
    // a member that still persists the log.
    let cases: [(MessageLane, &[usize], usize); 3] = [
        (MessageLane::Client, &[0], 1),
        (MessageLane::Bulk, &[2, 3, 4], 0),
        (MessageLane::Bulk, &[2, 3, 4], 1),
    ];
    for (lane, blocked, member) in cases {
        let rig = ClusterRig::start(5, 251).await;
        let leader = rig.leader().await;
        let member = (leader + member) % 5;
        let session = rig.open_session(member, 600_000).await;
        for distance in blocked {
            rig.net.block_lane(&rig.machines[(leader + distance) % 5].name, lane);
        }
        for _ in 0..3 {
            rig.execute(member, session, Op::RenewSession).await.unwrap_err();
        }
        assert_eq!(health(&rig, leader, member), MemberHealth::Lagging, "{lane:?}");
        rig.net.heal();
        rig.open_session(member, 600_000).await;
        let is_healthy = || health(&rig, leader, member) == MemberHealth::Healthy;
        wait_until_virtual("the member is healthy", is_healthy).await;
    }
}
