//! A leader whose disk is full, while the other members have space.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::rig::{ClusterRig, acquire};
use crate::consensus::DiskSpace;
use crate::consensus::core::RaftRole;
use crate::consensus::proposals::proposer::{propose, take_entry};
use crate::ledger::Outcome;
use crate::store::crash_disk::CrashDisk;

#[tokio::test(start_paused = true)]
async fn batch_that_fills_during_the_transfer_goes_to_the_successor() {
    let mut rig = ClusterRig::new(3, 130);
    let disks = [0, 1, 2].map(CrashDisk::new);
    for (i, disk) in disks.iter().enumerate() {
        rig.machines[i].disk_space = DiskSpace::new(Arc::new(disk.clone()), 1 << 16);
        rig.boot(i).await.unwrap();
    }
    let old = rig.leader().await;
    let session = rig.open_session(old, 3_600_000).await;
    rig.converge().await;
    let core = rig.core(old);
    let RaftRole::Leader { term } = core.role() else { panic!("no leader") };

    disks[old].set_low(true);
    sleep(Duration::from_secs(1)).await;
    rig.acquire(old, session, "first").await.unwrap();
    sleep(Duration::from_secs(1)).await;
    assert_ne!(rig.leader().await, old);

    // The proposer reads its role before it yields to fill a batch.
    let response = rig.submit(old, session, 100, acquire("second", None, 100));
    propose(core, take_entry(core).unwrap(), term).await;
    let outcome = response.await.unwrap();
    assert!(matches!(outcome, Ok(Outcome::Granted { .. })), "{outcome:?}");
}
