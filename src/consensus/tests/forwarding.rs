//! Operations that followers forward to their leader.

use super::super::MessageLane;
use super::rig::{ClusterRig, acquire};
use crate::ledger::Outcome;
use crate::waiting::{VIRTUAL_LIMIT, wait_until_virtual};

// The follower resends its operations to the new leader. If the former leader also forwarded its
// copies, every leader change would double the number of pending operations.
#[tokio::test(start_paused = true)]
async fn former_leader_drops_forwarded_operations() {
    let mut rig = ClusterRig::new(5, 81);
    // Long enough that nothing in this test times out.
    rig.timeout = 10 * VIRTUAL_LIMIT;
    for i in 0..5 {
        rig.boot(i).await.unwrap();
    }
    let old = rig.leader().await;
    let others: Vec<usize> = (0..5).filter(|i| *i != old).collect();
    let (follower, names) = (others[0], |of: &[usize]| -> Vec<&str> {
        of.iter().map(|i| rig.machines[*i].name.as_str()).collect()
    });
    let session = rig.open_session(old, 600_000).await;
    rig.converge().await;

    // The leader accepts the operation, but cannot reach a quorum.
    rig.net.partition(&names(&[old]), &names(&others[1..]));
    let rx = rig.submit(follower, session, 1, acquire("k", None, 1));
    wait_until_virtual("the leader has the operation", || rig.core(old).queue.counts() != (0, 0))
        .await;
    let new = rig.leader_among(&others).await;
    assert!(matches!(rx.await, Ok(Ok(Outcome::Granted { .. }))));

    // Block all forwarding to the new leader. If the former leader tried to forward its copy of the
    // operation instead of dropping it, the copy would stay in the former leader's queue, and the
    // last wait below would fail.
    rig.net.heal();
    rig.net.block_lane(&rig.machines[new].name, MessageLane::Client);
    wait_until_virtual("the former leader follows", || !rig.is_leader(old)).await;
    rig.converge().await;
    wait_until_virtual("the copy is dropped", || rig.core(old).queue.counts() == (0, 0)).await;
}
