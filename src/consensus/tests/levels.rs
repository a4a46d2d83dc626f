//! Mixed-version clusters: an older member never receives an operation that it cannot decode.

use std::time::Duration;

use tokio::time::sleep;

use super::super::members;
use super::super::node::status;
use super::rig::{ClusterRig, key};
use crate::base::{Error, FeatureLevel, Result, SessionId, Status, Token};
use crate::ledger::{LATEST_LEVEL_MARKER, Op, Outcome};
use crate::net::AdminCommand;
use crate::waiting::wait_until_virtual;

/// Executes an operation that only the latest release supports.
async fn use_latest(rig: &ClusterRig, at: usize, session: SessionId) -> Result<Outcome> {
    let op =
        Op::Annotate { key: key("k"), token: Token(1), metadata: LATEST_LEVEL_MARKER.to_vec() };
    rig.execute(at, session, op).await
}

/// Retries `use_latest` until it succeeds, because members may have to connect first.
async fn use_latest_with_retry(rig: &ClusterRig, at: usize, session: SessionId) {
    let start = tokio::time::Instant::now();
    while let Err(error) = use_latest(rig, at, session).await {
        assert!(start.elapsed() < Duration::from_secs(5), "{error}");
        sleep(Duration::from_millis(50)).await;
    }
}

fn ledger_level(rig: &ClusterRig, i: usize) -> FeatureLevel {
    rig.core(i).shared.live().state.ledger.level()
}

fn assert_names(error: &Error, status: Status, member: &str) {
    assert_eq!(error.status(), status, "{error}");
    assert!(error.message().contains(member), "{error} does not name {member}");
}

#[tokio::test(start_paused = true)]
async fn new_operation_requires_all_members_to_be_upgraded() {
    let mut rig = ClusterRig::new(3, 61);
    rig.net.set_level("c", FeatureLevel::FIRST);
    for i in 0..3 {
        rig.boot(i).await.unwrap();
    }
    let session = rig.open_session(0, 3_600_000).await;
    rig.converge().await;
    for leader in [0, 1] {
        let command = AdminCommand::TransferLeader(Some(rig.machines[leader].name.clone()));
        while rig.leader().await != leader {
            // The command is rejected until a quorum has confirmed the current leader.
            let _ = members::admin(rig.core(leader).clone(), command.clone()).await;
            sleep(Duration::from_millis(20)).await;
        }
        for at in [0, 1] {
            let rejected = use_latest(&rig, at, session).await.unwrap_err();
            assert_names(&rejected, Status::Unsupported, "upgrade c first");
        }
        rig.acquire(0, session, &format!("old-{leader}")).await.unwrap();
    }
    rig.converge().await;
    assert_eq!(ledger_level(&rig, 2), FeatureLevel::FIRST, "the operation was never logged");

    rig.kill(2).await;
    let rejected = use_latest(&rig, 0, session).await.unwrap_err();
    assert_names(&rejected, Status::Unavailable, "start c, or remove it");
    rig.net.set_level("c", FeatureLevel::CURRENT);
    rig.boot(2).await.unwrap();
    use_latest_with_retry(&rig, 0, session).await;
    rig.converge().await;
    assert_eq!(ledger_level(&rig, 2), FeatureLevel::CURRENT);

    // The ledger now has the new level, so an offline member no longer blocks the operation, even
    // after a leader change.
    let leader = rig.leader().await;
    rig.kill(leader).await;
    let survivor = (leader + 1) % 3;
    rig.leader_among(&[survivor, (leader + 2) % 3]).await;
    use_latest_with_retry(&rig, survivor, session).await;
    rig.boot(leader).await.unwrap();
    rig.converge().await;
    assert_eq!(ledger_level(&rig, leader), FeatureLevel::CURRENT);
}

#[tokio::test(start_paused = true)]
async fn unsupported_operation_is_not_forwarded_to_an_older_leader() {
    let mut rig = ClusterRig::new(3, 62);
    // The rig cannot hide a member's level from itself, and a may be the one that bootstraps.
    for name in ["a", "c"] {
        rig.net.set_level(name, FeatureLevel::FIRST);
    }
    for i in 0..3 {
        rig.boot(i).await.unwrap();
    }
    while rig.leader().await != 0 {
        let command = AdminCommand::TransferLeader(Some("a".into()));
        let _ = members::admin(rig.core(0).clone(), command).await;
        sleep(Duration::from_millis(20)).await;
    }
    let session = rig.open_session(1, 3_600_000).await;
    rig.net.set_level("c", FeatureLevel::CURRENT);
    let rejected = use_latest(&rig, 1, session).await.unwrap_err();
    assert_names(&rejected, Status::Unsupported, "upgrade a first");
}

#[tokio::test(start_paused = true)]
async fn older_node_joins_only_after_its_upgrade() {
    let mut rig = ClusterRig::new(3, 63);
    (rig.snapshot_threshold_bytes, rig.retained_entries) = (2_000, 8);
    for i in 0..3 {
        rig.boot(i).await.unwrap();
    }
    let session = rig.open_session(0, 3_600_000).await;
    use_latest_with_retry(&rig, 0, session).await;
    for round in 0..80 {
        rig.acquire(0, session, &format!("k{round}")).await.unwrap();
    }
    let leader = rig.leader().await;
    wait_until_virtual("the log's start is only in the snapshot", || {
        status(rig.core(leader)).purged_end > 8
    })
    .await;

    rig.net.set_level("d", FeatureLevel::FIRST);
    let new = rig.add("d");
    rig.boot_with_seeds(new, vec!["a".into()]).await.unwrap();
    let rejected = rig.server(leader).check_level("d", FeatureLevel::FIRST).unwrap_err();
    assert_names(&rejected, Status::Refused, "upgrade d to 0.4.0-test or later");
    sleep(Duration::from_secs(5)).await;
    assert!(!rig.core(new).has_membership() && rig.core(new).check_running().is_ok());
    assert!(status(rig.core(leader)).members.iter().all(|member| member.name != "d"));

    rig.kill(new).await;
    rig.net.set_level("d", FeatureLevel::CURRENT);
    rig.boot_with_seeds(new, vec!["a".into()]).await.unwrap();
    wait_until_virtual("the node is a voter", || {
        status(rig.core(leader)).members.iter().any(|member| member.name == "d" && member.voter)
    })
    .await;
    rig.converge().await;
    assert_eq!(
        *rig.machines[new].recorded.snapshots_installed.lock().unwrap(),
        1,
        "the node started from a snapshot"
    );
    assert_eq!(ledger_level(&rig, new), FeatureLevel::CURRENT);
}
