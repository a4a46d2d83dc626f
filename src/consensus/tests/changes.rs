//! Elections and membership changes, including leader failures partway through.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, sleep};

use super::super::node::status;
use super::rig::{ClusterRig, acquire};
use crate::base::Status;
use crate::consensus::transport::wire::MessageLane;
use crate::waiting::wait_until_virtual;

/// Returns the voter sets that member `at` knows. There are two sets during joint consensus, and
/// one set otherwise.
fn voters(rig: &ClusterRig, at: usize) -> Vec<BTreeSet<String>> {
    let metrics = rig.core(at).raft().unwrap().server_metrics();
    let metrics = metrics.borrow_watched();
    let members = metrics.membership_config.membership();
    let name = |raft_id: &u64| members.get_node(raft_id).unwrap().name.clone();
    members.get_joint_config().iter().map(|set| set.iter().map(name).collect()).collect()
}

/// Addresses of the first three members.
fn initial_members() -> Vec<String> {
    ["a", "b", "c"].map(str::to_owned).to_vec()
}

fn initial_members_and_d() -> BTreeSet<String> {
    initial_members().into_iter().chain(["d".to_owned()]).collect()
}

#[tokio::test(start_paused = true)]
async fn duplicate_votes_from_one_voter_count_once() {
    let mut rig = ClusterRig::start(5, 40).await;
    let leader = rig.leader().await;
    let (one, other, third) = ((leader + 1) % 5, (leader + 2) % 5, (leader + 3) % 5);
    for i in [leader, third, (leader + 4) % 5] {
        rig.kill(i).await;
    }
    // One of the two survivors also responds at a dead member's address.
    rig.net.serve_at(&rig.machines[third].name, rig.server(other));
    let start = Instant::now();
    while start.elapsed() < Duration::from_secs(10) {
        assert!(!rig.is_leader(one) && !rig.is_leader(other), "elected by only two of five voters");
        sleep(Duration::from_millis(5)).await;
    }
    rig.boot(third).await.unwrap();
    rig.leader_among(&[one, other, third]).await;
}

#[tokio::test(start_paused = true)]
async fn join_survives_a_leader_crash() {
    let mut rig = ClusterRig::start(3, 41).await;
    let leader = rig.leader().await;
    let (survivor, d) = ((leader + 1) % 3, rig.add("d"));
    // Block replication to the new node, so that the leader stalls after adding the node as a
    // learner.
    rig.net.block_lane("d", MessageLane::Bulk);
    rig.boot_with_seeds(d, initial_members()).await.unwrap();
    wait_until_virtual("the learner is added", || {
        status(rig.core(survivor)).members.iter().any(|m| m.name == "d" && !m.voter)
    })
    .await;
    rig.kill(leader).await;
    rig.net.heal();
    wait_until_virtual("the new node is a voter", || {
        voters(&rig, survivor) == [initial_members_and_d()]
    })
    .await;
    rig.boot(leader).await.unwrap();
    rig.converge().await;
}

#[tokio::test(start_paused = true)]
async fn restarted_learner_is_promoted() {
    let mut rig = ClusterRig::start(3, 43).await;
    let leader = rig.leader().await;
    let (survivor, d) = ((leader + 1) % 3, rig.add("d"));
    rig.open_session(leader, 60_000).await;
    rig.boot_with_seeds(d, vec!["nobody".into()]).await.unwrap();
    // The leader adds the learner, and is killed before promoting it.
    let (raft_id, member) = (rig.core(d).raft_id, rig.core(d).me.member());
    rig.core(leader).raft().unwrap().add_learner(raft_id, member, true).await.unwrap();
    wait_until_virtual("the learner has the membership", || rig.core(d).has_membership()).await;
    rig.kill(leader).await;
    rig.kill(d).await;
    rig.boot_with_seeds(d, initial_members()).await.unwrap();
    wait_until_virtual("the learner is promoted", || {
        voters(&rig, survivor) == [initial_members_and_d()]
    })
    .await;
    rig.boot(leader).await.unwrap();
    rig.converge().await;
}

#[tokio::test(start_paused = true)]
async fn next_leader_completes_a_joint_configuration() {
    let mut interrupted = 0;
    for seed in 0..4 {
        let mut rig = ClusterRig::start(5, 50 + seed).await;
        let leader = rig.leader().await;
        let others = [1, 2, 3, 4].map(|step| (leader + step) % 5);
        let (kept, removed) = others.split_at(2);
        sleep(Duration::from_secs(1)).await;
        // Otherwise joint consensus can begin and end between two polls.
        rig.net.slow_down(Duration::from_millis(3));
        let removed = removed.iter().map(|i| rig.core(*i).raft_id).collect();
        let change = openraft::ChangeMembers::RemoveVoters(removed);
        let is_joint = || kept.iter().all(|i| voters(&rig, *i).len() == 2);
        let core = rig.core(leader);
        tokio::select! {
            result = core.change_membership(change) => panic!("{result:?}"),
            () = wait_until_virtual("joint consensus", is_joint) => {}
        }
        let names = others.map(|i| rig.machines[i].name.as_str());
        rig.net.partition(&[&rig.machines[leader].name], &names);
        rig.kill(leader).await;
        rig.net.heal();
        let next = rig.leader_among(&others).await;
        interrupted += usize::from(voters(&rig, next).len() == 2);
        let is_final = |i: &usize| matches!(&voters(&rig, *i)[..], [set] if set.len() == 3);
        wait_until_virtual("one set of voters", || kept.iter().all(is_final)).await;
    }
    assert!(interrupted > 0, "no leader was killed during joint consensus");
}

#[tokio::test(start_paused = true)]
async fn overwritten_entry_fails_its_operations() {
    let mut rig = ClusterRig::new(3, 42);
    rig.timeout = Duration::from_secs(30);
    for i in 0..3 {
        rig.boot(i).await.unwrap();
    }
    let old = rig.leader().await;
    let session = rig.open_session(old, 60_000).await;
    rig.converge().await;
    let others = [(old + 1) % 3, (old + 2) % 3];
    let names = others.map(|i| rig.machines[i].name.as_str());
    rig.net.partition(&[&rig.machines[old].name], &names);
    let end = |i: usize| rig.core(i).shared.log.ends().0.map_or(0, |last| last.index);
    let (start, mut lost) = (Instant::now(), Vec::new());
    for name in ["one", "two"] {
        let before = end(old);
        lost.push(rig.submit(old, session, 0, acquire(name, None, 1)));
        wait_until_virtual("the operation is appended", || end(old) > before).await;
    }
    // The next leader writes different entries at the same indexes.
    let new = rig.leader_among(&others).await;
    for name in ["three", "four"] {
        rig.acquire(new, session, name).await.unwrap();
    }
    assert!(end(new) >= end(old));
    rig.net.heal();
    for response in lost {
        let error = response.await.unwrap().unwrap_err();
        assert_eq!(error.status(), Status::Unavailable, "{error}");
    }
    assert!(start.elapsed() < rig.timeout, "the operations did not fail before their timeout");
    rig.converge().await;
    for name in ["one", "two"] {
        assert_eq!(rig.holder(old, name).await.unwrap(), None, "{name}");
    }
}
