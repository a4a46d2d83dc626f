//! Members that restart at new addresses, and other nodes that use a member's name or a copy of its
//! data directory.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::super::MessageLane::{Bulk, Client, Control, Snapshot};
use super::rig::{ClusterRig, SERVICE};
use crate::base::{SessionId, Status};
use crate::ledger::{Op, Spec};
use crate::waiting::wait_until_virtual;

/// Kills a member and assigns it a new address. Packets to its old address are dropped.
async fn relocate(rig: &mut ClusterRig, i: usize) {
    rig.kill(i).await;
    let old = rig.machines[i].address.clone();
    rig.machines[i].address = format!("{old}'");
    for lane in [Control, Bulk, Snapshot, Client] {
        rig.net.block_lane(&old, lane);
    }
}

/// Waits until each of the first three members has recorded the current addresses of all three.
/// Then asserts that each member serves writes.
async fn assert_adopted(rig: &ClusterRig) {
    let is_recorded = |at: usize| {
        let recorded = rig.core(at).recorded_members();
        (0..3).all(|i| recorded.contains(&rig.core(i).me.member()))
    };
    wait_until_virtual("the addresses are recorded", || (0..3).all(is_recorded)).await;
    for i in 0..3 {
        rig.open_session(i, 60_000).await;
    }
}

/// Renews a session through a member that has just started. Asserts that the renewal takes less
/// than half the default lease TTL.
async fn renew_after_restart(rig: &ClusterRig, i: usize, session: SessionId) {
    let limit = Duration::from_millis(Spec::default().ttl_ms.into()) / 2;
    let renew = async {
        while rig.execute(i, session, Op::RenewSession).await.is_err() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(limit, renew).await.unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn rolling_restart_changes_every_address() {
    for seed in 0..4 {
        let mut rig = ClusterRig::start(3, 200 + seed).await;
        let session = rig.open_session(0, 600_000).await;
        let token = rig.acquire(0, session, "k").await.unwrap();
        for i in [0, 1, 2, 0, 1, 2] {
            relocate(&mut rig, i).await;
            // The seed address is a DNS name that does not resolve, so the member must use the
            // addresses in its stored membership.
            rig.boot_with_seeds(i, vec![SERVICE.into()]).await.unwrap();
            renew_after_restart(&rig, i, session).await;
            assert_adopted(&rig).await;
            assert_eq!(rig.holder(i, "k").await.unwrap(), Some(token));
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn next_member_may_move_before_the_previous_address_is_recorded() {
    for seed in 0..4 {
        let mut rig = ClusterRig::start(3, 204 + seed).await;
        let session = rig.open_session(0, 600_000).await;
        let token = rig.acquire(0, session, "k").await.unwrap();
        for i in [0, 1, 2, 0, 1, 2] {
            relocate(&mut rig, i).await;
            let records: Vec<&str> = rig.machines.iter().map(|m| m.address.as_str()).collect();
            rig.net.set_records(&records, &records);
            rig.boot_with_seeds(i, vec![SERVICE.into()]).await.unwrap();
            renew_after_restart(&rig, i, session).await;
        }
        assert_adopted(&rig).await;
        assert_eq!(rig.holder(0, "k").await.unwrap(), Some(token));
    }
}

#[tokio::test(start_paused = true)]
async fn members_that_all_move_find_each_other_through_peers() {
    let mut rig = ClusterRig::start(3, 210).await;
    assert_adopted(&rig).await;
    for i in 0..3 {
        relocate(&mut rig, i).await;
    }
    for i in 0..3 {
        rig.boot(i).await.unwrap();
    }
    assert_adopted(&rig).await;
}

#[tokio::test(start_paused = true)]
async fn members_that_all_move_find_each_other_if_one_resolves_the_seed() {
    for informed in ["a'", "b'", "c'"] {
        let mut rig = ClusterRig::start(3, 211).await;
        assert_adopted(&rig).await;
        for i in 0..3 {
            relocate(&mut rig, i).await;
        }
        for i in 0..3 {
            rig.boot_with_seeds(i, vec![SERVICE.into()]).await.unwrap();
        }
        sleep(Duration::from_secs(5)).await;
        rig.net.set_records(&[informed], &["a'", "b'", "c'"]);
        assert_adopted(&rig).await;
    }
}

#[tokio::test(start_paused = true)]
async fn members_can_swap_addresses() {
    let mut rig = ClusterRig::start(3, 212).await;
    assert_adopted(&rig).await;
    for i in 0..3 {
        rig.kill(i).await;
    }
    for (i, address) in ["b", "c", "a"].into_iter().enumerate() {
        rig.machines[i].address = address.into();
    }
    for i in 0..3 {
        rig.boot(i).await.unwrap();
    }
    assert_adopted(&rig).await;
}

#[tokio::test(start_paused = true)]
async fn only_the_members_own_data_directory_moves_its_address() {
    for (is_copy, expected) in [(true, Status::DataLocked), (false, Status::DataForeign)] {
        for original in 0..3 {
            let mut rig = ClusterRig::start(3, 213).await;
            assert_adopted(&rig).await;
            rig.converge().await;
            let name = rig.machines[original].name.clone();
            let impostor = rig.add(&name);
            rig.machines[impostor].address = "elsewhere".into();
            if is_copy {
                // The copy has the whole log, so the impostor looks like the original member after
                // a restart.
                let host = &rig.machines[original];
                let copy = (host.disk_id, host.open_count, host.log.copy(), host.state.copy());
                let host = &mut rig.machines[impostor];
                (host.disk_id, host.open_count, host.log) = (copy.0, copy.1, copy.2);
                host.state = Arc::new(copy.3);
            }
            rig.boot_with_seeds(impostor, ["a", "b", "c"].map(Into::into).into()).await.unwrap();
            let reason = wait_until_virtual("the impostor stops", || {
                let known = (0..3).flat_map(|i| rig.core(i).members());
                assert!(known.into_iter().all(|member| member.address != "elsewhere"));
                rig.machines[impostor].recorded.stop_reason.lock().unwrap().clone()
            })
            .await;
            assert_eq!(reason.status(), expected, "{reason}");
            assert_adopted(&rig).await;
        }
    }
}
