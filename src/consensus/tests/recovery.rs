//! Recovery of one member after the other two are permanently lost.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::rig::{ClusterRig, acquire, stores};
use crate::base::{SessionId, Status};
use crate::consensus::members::recovery::Survivor;
use crate::ledger::{Op, Outcome};
use crate::store::crash_disk::CrashDisk;
use crate::waiting::wait_until_virtual;

/// Returns the disk of member `a` of a three-member cluster. One lock is held in the member's
/// ledger. The member's log ends with entries that the member does not know to be committed.
pub(crate) fn survivor_of_three(disk_id: u128) -> CrashDisk {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .build()
        .unwrap();
    runtime.block_on(async {
        let mut rig = ClusterRig::new(3, 5);
        rig.machines[0].disk_id = disk_id;
        rig.machines[0].crash_disk = Some(CrashDisk::new(5));
        for i in 0..3 {
            rig.boot(i).await.unwrap();
        }
        rig.leader().await;
        let session = rig.open_session(0, 30_000).await;
        rig.acquire(0, session, "k").await.unwrap();
        rig.converge().await;
        rig.kill(0).await;
        rig.machines[0].crash_disk.take().unwrap()
    })
}

#[tokio::test(start_paused = true)]
async fn recovered_survivor_serves_alone_and_rejects_former_members() {
    for seed in 0..4 {
        let mut rig = ClusterRig::new(3, 700 + seed);
        rig.retained_entries = 8;
        rig.machines[0].crash_disk = Some(CrashDisk::new(seed));
        for i in 0..3 {
            rig.boot(i).await.unwrap();
        }
        rig.leader().await;
        let session = rig.open_session(1, 30_000).await;
        let token = rig.acquire(1, session, "k").await.unwrap();
        rig.converge().await;
        // On odd seeds, the survivor misses a session and a grant.
        if seed % 2 == 1 {
            rig.kill(0).await;
            let unknown = rig.open_session(2, 20_000).await;
            rig.acquire(2, unknown, "unknown").await.unwrap();
        }
        for i in 0..3 {
            if rig.machines[i].running.is_some() {
                rig.kill(i).await;
            }
        }
        let disk = rig.machines[0].crash_disk.clone().unwrap();
        let (log, state) = stores(&disk, rig.machines[0].disk_id).unwrap();
        let mut survivor = Survivor::read(Box::new(log), &state, rig.machines[0].disk_id).unwrap();
        survivor.recover(&state, (99, 0), 0, &[]).unwrap();
        survivor.close().unwrap();
        drop(state);

        rig.boot(0).await.unwrap();
        rig.leader_among(&[0]).await;
        let lost = rig.execute(0, session, Op::RenewSession).await.unwrap();
        assert!(matches!(lost, Outcome::Rejected(_)), "{lost:?}");
        let next = rig.open_session(0, 60_000).await;
        let held = rig.execute(0, next, acquire("k", None, 1)).await.unwrap();
        assert!(matches!(held, Outcome::Held(_)), "the old lease may still be valid: {held:?}");
        let free = rig.acquire(0, next, "free").await.unwrap();
        // Recovery advances the fencing token counter far past any token that the lost members may
        // have issued.
        assert!(free.0 > token.0 + (1 << 32));
        sleep(Duration::from_secs(32)).await;
        assert!(matches!(
            rig.execute(0, next, Op::RenewSession).await,
            Ok(Outcome::Renewed { .. })
        ));
        assert!(rig.acquire(0, next, "k").await.unwrap() > free);

        // Both former members restart together with their old data directories.
        for i in [1, 2] {
            // The member may be rejected before startup completes.
            drop(rig.boot(i).await);
        }
        for i in [1, 2] {
            let recorded = Arc::clone(&rig.machines[i].recorded);
            wait_until_virtual("the former member stops", || {
                recorded.stop_reason.lock().unwrap().is_some()
            })
            .await;
            let reason = recorded.stop_reason.lock().unwrap().clone().unwrap();
            assert_eq!(reason.status(), Status::DataForeign);
            assert!(reason.message().contains("empty directory"), "{reason}");
            rig.kill(i).await;
        }
        assert!(rig.is_leader(0), "the survivor remains the leader");

        // A former member may rejoin with an empty disk, even under its old name.
        let i = rig.add("b");
        rig.boot_with_seeds(i, vec!["a".into()]).await.unwrap();
        wait_until_virtual("the node is a voter", || {
            let core = rig.core(i);
            core.is_voter(core.raft_id)
        })
        .await;
        rig.converge().await;
        let session = rig.open_session(i, 60_000).await;
        assert!(rig.acquire(i, session, "more").await.unwrap() > free);
        assert_ne!(session, SessionId(0));
        for i in [0, i] {
            rig.kill(i).await;
        }
    }
}
