//! Bootstrap of a cluster whose nodes find each other through one DNS name. The setting
//! `bootstrap_expect` is the number of initial members.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::sleep;

use super::super::node::status;
use super::rig::{ClusterRig, SERVICE};
use crate::base::{Rng, Status};
use crate::waiting::wait_until_virtual;

const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

/// Returns `count` stopped nodes that have `bootstrap_expect = 3` and require join tokens.
fn nodes(count: usize, seed: u64) -> ClusterRig {
    let mut rig = ClusterRig::new(count, seed);
    (rig.bootstrap_expect, rig.tokens_required) = (3, true);
    rig
}

async fn boot(rig: &mut ClusterRig, nodes: impl IntoIterator<Item = usize>) {
    for i in nodes {
        rig.boot_with_seeds(i, vec![SERVICE.into()]).await.unwrap();
    }
}

/// Returns the incarnations of the clusters that the running nodes belong to.
fn incarnations(rig: &ClusterRig) -> BTreeSet<u128> {
    let running = rig.machines.iter().filter_map(|host| host.running.as_ref());
    let all = running.map(|member| member.core.shared.live().state.roster.incarnation());
    all.filter(|incarnation| *incarnation != 0).collect()
}

async fn assert_waits(rig: &ClusterRig, i: usize, expected: &str) {
    sleep(Duration::from_secs(5)).await;
    let reason = status(rig.core(i)).waiting_reason.unwrap();
    assert!(reason.contains(expected), "{reason}");
}

async fn assert_members(rig: &ClusterRig, count: usize) {
    wait_until_virtual("the cluster bootstraps", || incarnations(rig).len() == 1).await;
    let status = status(rig.core(rig.leader().await));
    assert_eq!((status.members.len(), status.waiting_reason), (count, None));
}

#[tokio::test(start_paused = true)]
async fn nodes_report_why_they_wait_and_then_bootstrap() {
    let mut rig = nodes(3, 220);
    boot(&mut rig, 0..2).await;
    assert_waits(&rig, 0, "no such name").await;
    rig.net.set_records(&NAMES, &["a", "b"]);
    assert_waits(&rig, 0, "found 2 of the 3 nodes that `bootstrap_expect` requires (a, b)").await;
    rig.net.set_records(&NAMES, &["a", "b", "c"]);
    rig.bootstrap_expect = 2;
    boot(&mut rig, [2]).await;
    assert_waits(&rig, 0, "`bootstrap_expect` is 2 on node c").await;
    rig.kill(2).await;
    rig.bootstrap_expect = 3;
    boot(&mut rig, [2]).await;
    assert_members(&rig, 3).await;
}

#[tokio::test(start_paused = true)]
async fn wait_without_bootstrap_expect_names_the_setting() {
    let mut rig = ClusterRig::new(3, 221);
    rig.net.set_records(&NAMES, &["a", "b", "c"]);
    boot(&mut rig, 0..3).await;
    assert_waits(&rig, 0, "set `bootstrap_expect`").await;
}

#[tokio::test(start_paused = true)]
async fn overlapping_dns_answers_form_one_cluster() {
    let mut rig = nodes(5, 222);
    rig.net.set_records(&["a", "b"], &["a", "b", "c"]);
    rig.net.set_records(&["c"], &["c"]);
    rig.net.set_records(&["d", "e"], &["c", "d", "e"]);
    boot(&mut rig, 0..5).await;
    assert_members(&rig, 5).await;
}

#[tokio::test(start_paused = true)]
async fn random_dns_answers_and_start_times_never_form_two_clusters() {
    for seed in 0..20 {
        let mut rig = nodes(5, 230 + seed);
        rig.tokens_required = false;
        for step in 0..12 {
            for resolver in NAMES {
                let records: Vec<_> = NAMES.into_iter().filter(|_| rig.rng.below(3) == 0).collect();
                rig.net.set_records(&[resolver], &records);
            }
            // Start the nodes in reverse order of name. The node whose name sorts first then
            // competes with a node that may already be bootstrapping.
            boot(&mut rig, 4_usize.checked_sub(step)).await;
            sleep(Duration::from_millis(rig.rng.below(300))).await;
        }
        rig.net.set_records(&NAMES, &NAMES);
        wait_until_virtual("all nodes are voters of one cluster", || {
            assert!(incarnations(&rig).len() <= 1, "seed {seed}");
            (0..5).all(|i| {
                rig.core(i).is_voter(rig.core(i).raft_id) && rig.core(i).members().len() == 5
            })
        })
        .await;
        for i in 0..5 {
            rig.kill(i).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn deleted_node_blocks_the_bootstrap_only_temporarily() {
    let mut rig = nodes(4, 223);
    rig.net.set_records(&NAMES, &["a", "d"]);
    boot(&mut rig, [0, 3]).await;
    sleep(Duration::from_secs(1)).await;
    rig.kill(3).await;
    rig.net.set_records(&NAMES, &["a", "b", "c"]);
    boot(&mut rig, [1, 2]).await;
    assert_waits(&rig, 0, "refused").await;
    sleep(Duration::from_secs(25)).await;
    assert_members(&rig, 3).await;
}

#[tokio::test(start_paused = true)]
async fn empty_nodes_do_not_bootstrap_beside_an_existing_cluster() {
    let mut rig = nodes(5, 224);
    rig.net.set_records(&NAMES, &["a", "b", "c"]);
    boot(&mut rig, 0..3).await;
    assert_members(&rig, 3).await;
    rig.open_session(0, 60_000).await;
    rig.converge().await;
    // One member loses its disk and two nodes are added, while the other members are down.
    for i in 0..3 {
        rig.kill(i).await;
    }
    let wiped = rig.add("a");
    rig.net.set_records(&NAMES, &NAMES);
    boot(&mut rig, [wiped, 3, 4]).await;
    sleep(Duration::from_secs(40)).await;
    assert_waits(&rig, wiped, "refused").await;
    assert!(incarnations(&rig).is_empty());
    boot(&mut rig, [1, 2]).await;
    for (i, expected) in [(wiped, Status::DataForeign), (3, Status::Refused), (4, Status::Refused)]
    {
        let stop_reason = || rig.machines[i].recorded.stop_reason.lock().unwrap().clone();
        let reason = wait_until_virtual("the node is rejected", stop_reason).await;
        assert_eq!(reason.status(), expected, "{reason}");
    }
    assert_eq!(incarnations(&rig).len(), 1);
}
