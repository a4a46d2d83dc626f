//! Snapshots that overlap, supersede or predate a member's log.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::RaftSnapshotBuilder;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::storage::RaftStateMachine;
use tokio::time::sleep;

use super::super::encoding::StoredVote;
use super::super::node::status;
use super::super::snapshot::{parts, stored_about};
use super::super::state_machine::LedgerStateMachine;
use super::super::types::RaftEntryId;
use super::super::wire::{self, PeerRequest, PeerResponse};
use super::rig::ClusterRig;
use crate::base::{SessionId, Status};
use crate::waiting::wait_until_virtual;

/// Delivers a request from one member to another, bypassing the simulated network.
async fn send(rig: &ClusterRig, (from, to): (usize, usize), ask: PeerRequest, records: &[Bytes]) {
    let body = wire::encode_request(&rig.core(from).me, &ask, records).unwrap();
    let answer = rig.server(to).serve(None, Bytes::from(body)).await.unwrap();
    let (_, answer) = wire::decode_response(answer).unwrap();
    assert!(!matches!(answer, PeerResponse::Failed(_)), "{answer:?}");
}

#[tokio::test(start_paused = true)]
async fn a_member_that_has_more_than_a_snapshot_keeps_it() {
    let rig = ClusterRig::start(3, 100).await;
    let leader = rig.leader().await;
    let behind = (leader + 1) % 3;
    let session = rig.open_session(leader, 3_600_000).await;
    rig.converge().await;
    let names: Vec<&str> = rig.hosts.iter().map(|host| host.name.as_str()).collect();
    rig.net.part(&[names[behind]], &[names[leader], names[(leader + 2) % 3]]);
    let known = rig.core(behind).shared.log.ends().0.unwrap();
    let last = || rig.core(leader).shared.log.ends().0.unwrap();
    for i in 0..10 {
        rig.acquire(leader, session, &format!("k{i}")).await.unwrap();
    }
    let (raft, store) = (rig.core(leader).raft().unwrap(), rig.hosts[leader].state.clone());
    raft.trigger().snapshot().await.unwrap();
    wait_until_virtual("a snapshot", || stored_about(store.as_ref()).unwrap().is_some()).await;
    for i in 10..20 {
        rig.acquire(leader, session, &format!("k{i}")).await.unwrap();
    }
    let ballot = StoredVote::from(&raft.server_metrics().borrow_watched().vote);
    let way = (leader, behind);
    // The member has all entries before it learns that they are committed.
    let records = rig.core(leader).shared.log.read_blocking(known.index + 1, u64::MAX).unwrap();
    let (prev, commit) = (Some(known), Some(known));
    send(&rig, way, PeerRequest::Append { ballot, prev, commit }, &records).await;
    let (id, mut stored, mut number) = (1, parts(store, &None).unwrap(), 0);
    let about = stored.recv().await.unwrap().unwrap();
    send(&rig, way, PeerRequest::SnapshotBegin { id, about }, &[]).await;
    while let Some(part) = stored.recv().await {
        let bytes = part.unwrap();
        send(&rig, way, PeerRequest::SnapshotPart { id, number, bytes }, &[]).await;
        number += 1;
    }
    send(&rig, way, PeerRequest::SnapshotEnd { id, parts: number, ballot }, &[]).await;
    let (prev, commit) = (Some(last()), Some(last()));
    send(&rig, way, PeerRequest::Append { ballot, prev, commit }, &[]).await;
    wait_until_virtual("it has applied all entries", || {
        rig.core(behind).shared.live().state.applied == Some(last())
    })
    .await;
    assert_eq!(*rig.hosts[behind].seen.skipped.lock().unwrap(), 0, "no event is missing");
    rig.net.heal();
    rig.converge().await;
}

/// Starts members that take frequent snapshots and retain almost no log.
pub(super) async fn short_logs(seed: u64) -> ClusterRig {
    let mut rig = ClusterRig::new(3, seed);
    (rig.snapshot_after, rig.keep) = (512, 1);
    for i in 0..3 {
        rig.boot(i).await.unwrap();
    }
    rig.leader().await;
    rig
}

/// Acquires locks until a member has purged more of its log.
pub(super) async fn purge_more(rig: &ClusterRig, i: usize, session: SessionId) {
    let end = status(rig.core(i)).purged_end;
    while status(rig.core(i)).purged_end == end {
        rig.acquire(i, session, &format!("k{}", status(rig.core(i)).log_end)).await.unwrap();
        // The leader cannot purge entries in flight to a follower until that request fails.
        sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_of_the_leader_outlives_an_own_one_that_was_begun_before() {
    let rig = short_logs(101).await;
    let leader = rig.leader().await;
    let behind = (leader + 1) % 3;
    let session = rig.open_session(leader, 3_600_000).await;
    purge_more(&rig, behind, session).await;
    rig.acquire(leader, session, "last").await.unwrap();
    rig.converge().await;
    let mut own =
        LedgerStateMachine::new(rig.core(behind).shared.clone()).get_snapshot_builder().await;
    let names: Vec<&str> = rig.hosts.iter().map(|host| host.name.as_str()).collect();
    rig.net.part(&[names[behind]], &[names[leader], names[(leader + 2) % 3]]);
    purge_more(&rig, leader, session).await;
    purge_more(&rig, leader, session).await;
    rig.net.heal();
    rig.converge().await;
    assert_eq!(*rig.hosts[behind].seen.skipped.lock().unwrap(), 1, "it got a snapshot");
    let stored = || stored_about(rig.hosts[behind].state.as_ref()).unwrap().unwrap().last;
    let received = stored();
    let made = own.build_snapshot().await.unwrap();
    assert_eq!(made.meta.last_log_id, Some(RaftEntryId::from(received)));
    assert_eq!(stored(), received);
}

// I-15.
#[tokio::test(start_paused = true)]
async fn a_state_that_ends_before_the_log_begins_is_refused() {
    let mut rig = short_logs(102).await;
    let leader = rig.leader().await;
    let behind = (leader + 1) % 3;
    let session = rig.open_session(leader, 3_600_000).await;
    purge_more(&rig, behind, session).await;
    rig.kill(behind).await;
    let old = rig.hosts[behind].state.copy();
    // The others purge the entries that the member lacks, so it needs a snapshot.
    purge_more(&rig, leader, session).await;
    purge_more(&rig, leader, session).await;
    rig.boot(behind).await.unwrap();
    rig.converge().await;
    assert_eq!(*rig.hosts[behind].seen.skipped.lock().unwrap(), 1);
    rig.kill(behind).await;
    let good = std::mem::replace(&mut rig.hosts[behind].state, Arc::new(old));
    let refused = rig.boot(behind).await.unwrap_err();
    assert_eq!(refused.status(), Status::DataLost, "{refused}");
    rig.hosts[behind].state = good;
    rig.boot(behind).await.unwrap();
    rig.converge().await;
}
