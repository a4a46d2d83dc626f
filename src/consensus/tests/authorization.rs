//! The leader's check of operations that a member has admitted by an outdated ACL.

use std::sync::atomic::Ordering::SeqCst;

use tokio::sync::oneshot;

use super::rig::ClusterRig;
use crate::base::{Result, SessionId, Status};
use crate::consensus::proposals::batch::{Authority, Forwarding, Submitter};
use crate::ledger::{AclOp, Op, Outcome, Request};

/// Submits an operation that needs any permission, and that member `i` has admitted for `client`.
fn submit(rig: &ClusterRig, i: usize, client: &str) -> oneshot::Receiver<Result<Outcome>> {
    let (core, (sender, receiver)) = (rig.core(i), oneshot::channel());
    let authority = Authority::Client { checked_in: core.established_term() };
    let from = Submitter { client: client.into(), authority, ..core.submitter(Forwarding::Plain) };
    let request = Request { session: SessionId(0), seq: 0, op: Op::Tick };
    core.queue.submit(&from, request, Box::new(move |result| drop(sender.send(result))));
    receiver
}

async fn status(receiver: oneshot::Receiver<Result<Outcome>>) -> Option<Status> {
    receiver.await.unwrap().err().map(|error| error.status())
}

async fn allow_only_ops(rig: &ClusterRig, leader: usize) {
    rig.execute(leader, SessionId(0), AclOp::Set("ops * admin".into()).into()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn client_with_the_name_of_its_member_is_checked_and_the_member_is_not() {
    let rig = ClusterRig::start(3, 91).await;
    let leader = rig.leader().await;
    allow_only_ops(&rig, leader).await;
    let follower = (leader + 1) % 3;
    let name = &rig.machines[follower].name;
    // All three wait in the queue at once, so that they could be forwarded together.
    let own = || rig.submit(follower, SessionId(0), 0, Op::Tick);
    let (before, namesake, after) = (own(), submit(&rig, follower, name), own());
    assert_eq!(status(namesake).await, Some(Status::Forbidden));
    assert_eq!((status(before).await, status(after).await), (None, None));
}

#[tokio::test(start_paused = true)]
async fn new_leader_authorizes_by_the_acl_that_its_predecessor_committed_last() {
    for seed in 0..8 {
        let mut rig = ClusterRig::start(3, seed).await;
        let leader = rig.leader().await;
        // Idle followers learn of a commit only with the next heartbeat.
        rig.machines.iter().for_each(|machine| machine.recorded.is_idle.store(true, SeqCst));
        rig.converge().await;
        tokio::time::sleep(std::time::Duration::from_secs(5)).await;
        allow_only_ops(&rig, leader).await;
        rig.kill(leader).await;
        let mut results = Vec::new();
        // One of the two proposes what it has queued, and the other forwards it.
        for i in (0..3).filter(|i| *i != leader) {
            assert!(rig.core(i).shared.live().state.ledger.acl().allows_all(), "seed {seed}");
            results.push((submit(&rig, i, "web"), submit(&rig, i, "ops")));
        }
        for (web, ops) in results {
            assert_eq!((status(web).await, status(ops).await), (Some(Status::Forbidden), None));
        }
    }
}
