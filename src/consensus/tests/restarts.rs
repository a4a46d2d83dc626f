//! Lease expiry on a sole member that restarts repeatedly.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::rig::ClusterRig;
use crate::base::{Rng, SeededRng, Status};
use crate::store::crash_disk::CrashDisk;

const TTL_MS: u32 = 5_000;
/// Tolerated expiry delay per restart, in ms, because the timestamps of log entries are rounded to
/// whole milliseconds.
const RESTART_ROUNDING_MS: u64 = 3;

#[tokio::test(start_paused = true)]
async fn dead_session_expires_despite_repeated_restarts() {
    let mut restarts = 0;
    for seed in 0..6 {
        let mut rng = SeededRng::new(seed);
        let mut rig = ClusterRig::new(1, seed);
        rig.machines[0].crash_disk = Some(CrashDisk::new(seed));
        rig.boot(0).await.unwrap();
        rig.leader().await;
        let dead = rig.open_session(0, TTL_MS).await;
        let requested_at = Instant::now();
        rig.acquire(0, dead, "k").await.unwrap();
        let granted = Instant::now();
        let (mut restart, mut checked_at) = (0, granted);
        loop {
            sleep(Duration::from_millis(rng.below(400))).await;
            rig.kill(0).await;
            sleep(Duration::from_millis(rng.below(1_500))).await;
            rig.boot(0).await.unwrap();
            rig.leader().await;
            restart += 1;
            let before = checked_at;
            checked_at = Instant::now();
            let session = rig.open_session(0, 60_000 + restart).await;
            match rig.acquire(0, session, "k").await {
                Ok(_) => {
                    let held = requested_at.elapsed();
                    assert!(
                        held >= Duration::from_millis(TTL_MS.into()),
                        "seed {seed}: the lock was freed early, after {held:?}"
                    );
                    break;
                }
                Err(error) => assert_eq!(error.status(), Status::Busy, "{error}"),
            }
            let bound =
                Duration::from_millis(u64::from(TTL_MS) + RESTART_ROUNDING_MS * u64::from(restart));
            assert!(
                checked_at - granted <= bound,
                "seed {seed}: the lock is overdue but still held after {:?} (previous check: {:?})",
                checked_at - granted,
                before - granted
            );
        }
        restarts += restart;
    }
    assert!(restarts >= 12, "only {restarts} restarts");
}
