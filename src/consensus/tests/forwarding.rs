//! Operations that followers forward to their leader.

use super::super::MessageLane;
use super::rig::{ClusterRig, acquire};
use crate::ledger::Outcome;
use crate::waiting::{VIRTUAL_LIMIT, wait_until_virtual};

// Otherwise every leader change would double the number of pending operations.
#[tokio::test(start_paused = true)]
async fn a_former_leader_forwards_nothing_that_another_member_forwards() {
    let mut rig = ClusterRig::new(5, 81);
    // Long enough that nothing in this test times out.
    rig.timeout = 10 * VIRTUAL_LIMIT;
    for i in 0..5 {
        rig.boot(i).await.unwrap();
    }
    let old = rig.leader().await;
    let others: Vec<usize> = (0..5).filter(|i| *i != old).collect();
    let (asker, names) = (others[0], |of: &[usize]| -> Vec<&str> {
        of.iter().map(|i| rig.hosts[*i].name.as_str()).collect()
    });
    let session = rig.open_session(old, 600_000).await;
    rig.converge().await;

    // The leader accepts the operation, but cannot reach a quorum.
    rig.net.part(&names(&[old]), &names(&others[1..]));
    let told = rig.submit(asker, session, 1, acquire("k", None, 1));
    wait_until_virtual("the leader has the operation", || rig.core(old).queue.counts() != (0, 0))
        .await;
    let new = rig.leader_among(&others).await;
    assert!(matches!(told.await, Ok(Ok(Outcome::Granted { .. }))));

    // Block the lane, so that a duplicate forwarded by the former leader would stay in flight.
    rig.net.heal();
    rig.net.fill(&rig.hosts[new].name, MessageLane::Client);
    wait_until_virtual("the former leader follows", || !rig.leads(old)).await;
    rig.converge().await;
    wait_until_virtual("the copy is dropped", || rig.core(old).queue.counts() == (0, 0)).await;
}
