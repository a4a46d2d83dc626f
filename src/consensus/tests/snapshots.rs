//! Snapshots that overlap, supersede or predate a member's log.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use openraft::RaftSnapshotBuilder;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::storage::RaftStateMachine;
use tokio::time::sleep;

use super::super::node::status;
use super::super::state_machine::{LedgerStateMachine, SNAPSHOT_ENTRIES};
use super::super::types::RaftEntryId;
use super::rig::ClusterRig;
use crate::base::{SessionId, Status};
use crate::consensus::log::encoding::StoredVote;
use crate::consensus::log::snapshot::{parts, stored_header};
use crate::consensus::transport::wire::{self, PeerRequest, PeerResponse};
use crate::waiting::wait_until_virtual;

/// Delivers a request from one member to another, bypassing the simulated network.
async fn send(
    rig: &ClusterRig,
    (from, to): (usize, usize),
    request: PeerRequest,
    records: &[Bytes],
) {
    let body = wire::encode_request(&rig.core(from).me, &request, records).unwrap();
    let response = rig.server(to).serve(None, Bytes::from(body)).await.unwrap();
    let (_, response, _) = wire::decode_response(response).unwrap();
    assert!(!matches!(response, PeerResponse::Failed(_)), "{response:?}");
}

#[tokio::test(start_paused = true)]
async fn snapshot_does_not_replace_a_longer_log() {
    let rig = ClusterRig::start(3, 100).await;
    let leader = rig.leader().await;
    let behind = (leader + 1) % 3;
    let session = rig.open_session(leader, 3_600_000).await;
    rig.converge().await;
    let names: Vec<&str> = rig.machines.iter().map(|host| host.name.as_str()).collect();
    rig.net.partition(&[names[behind]], &[names[leader], names[(leader + 2) % 3]]);
    let known = rig.core(behind).shared.log.ends().0.unwrap();
    let last = || rig.core(leader).shared.log.ends().0.unwrap();
    for i in 0..10 {
        rig.acquire(leader, session, &format!("k{i}")).await.unwrap();
    }
    let (raft, store) = (rig.core(leader).raft().unwrap(), rig.machines[leader].state.clone());
    raft.trigger().snapshot().await.unwrap();
    wait_until_virtual("a snapshot", || stored_header(store.as_ref()).unwrap().is_some()).await;
    for i in 10..20 {
        rig.acquire(leader, session, &format!("k{i}")).await.unwrap();
    }
    let ballot = StoredVote::from(&raft.server_metrics().borrow_watched().vote);
    let route = (leader, behind);
    // Send the lagging member all entries, but with the old commit index. Then send the member a
    // snapshot that covers only some of those entries.
    let records = rig.core(leader).shared.log.read_blocking(known.index + 1, u64::MAX).unwrap();
    let (prev, commit) = (Some(known), Some(known));
    send(&rig, route, PeerRequest::Append { ballot, prev, commit }, &records).await;
    let (id, mut stored, mut number) = (1, parts(store, &None).unwrap(), 0);
    let header = stored.recv().await.unwrap().unwrap();
    send(&rig, route, PeerRequest::SnapshotBegin { id, header }, &[]).await;
    while let Some(part) = stored.recv().await {
        let bytes = part.unwrap();
        send(&rig, route, PeerRequest::SnapshotPart { id, number, bytes }, &[]).await;
        number += 1;
    }
    send(&rig, route, PeerRequest::SnapshotEnd { id, parts: number, ballot }, &[]).await;
    let (prev, commit) = (Some(last()), Some(last()));
    send(&rig, route, PeerRequest::Append { ballot, prev, commit }, &[]).await;
    wait_until_virtual("the member has applied all entries", || {
        rig.core(behind).shared.live().state.applied == Some(last())
    })
    .await;
    assert_eq!(rig.core(behind).shared.log.ends().0, Some(last()));
    rig.net.heal();
    rig.converge().await;
}

/// Starts members that take frequent snapshots and retain almost no log.
pub(super) async fn short_logs(seed: u64) -> ClusterRig {
    let mut rig = ClusterRig::new(3, seed);
    (rig.snapshot_threshold_bytes, rig.retained_entries) = (512, 1);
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
        // The leader cannot purge entries while it is sending them to a follower. Give a request to
        // an unreachable follower time to fail.
        sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn older_local_snapshot_does_not_replace_an_installed_one() {
    let rig = short_logs(101).await;
    let leader = rig.leader().await;
    let behind = (leader + 1) % 3;
    let session = rig.open_session(leader, 3_600_000).await;
    purge_more(&rig, behind, session).await;
    rig.acquire(leader, session, "last").await.unwrap();
    rig.converge().await;
    let mut own =
        LedgerStateMachine::new(rig.core(behind).shared.clone()).get_snapshot_builder().await;
    let names: Vec<&str> = rig.machines.iter().map(|host| host.name.as_str()).collect();
    rig.net.partition(&[names[behind]], &[names[leader], names[(leader + 2) % 3]]);
    purge_more(&rig, leader, session).await;
    purge_more(&rig, leader, session).await;
    rig.net.heal();
    rig.converge().await;
    assert_eq!(
        *rig.machines[behind].recorded.snapshots_installed.lock().unwrap(),
        1,
        "the member must install exactly one snapshot"
    );
    let stored = || stored_header(rig.machines[behind].state.as_ref()).unwrap().unwrap().last;
    let received = stored();
    let built = own.build_snapshot().await.unwrap();
    assert_eq!(built.meta.last_log_id, Some(RaftEntryId::from(received)));
    assert_eq!(stored(), received);
}

#[tokio::test(start_paused = true)]
async fn gap_between_snapshot_and_log_is_rejected() {
    let mut rig = short_logs(102).await;
    let leader = rig.leader().await;
    let behind = (leader + 1) % 3;
    let session = rig.open_session(leader, 3_600_000).await;
    purge_more(&rig, behind, session).await;
    rig.kill(behind).await;
    let old = rig.machines[behind].state.copy();
    // The other members purge the entries that the stopped member lacks, so that member will need a
    // snapshot.
    purge_more(&rig, leader, session).await;
    purge_more(&rig, leader, session).await;
    rig.boot(behind).await.unwrap();
    rig.converge().await;
    assert_eq!(*rig.machines[behind].recorded.snapshots_installed.lock().unwrap(), 1);
    rig.kill(behind).await;
    let good = std::mem::replace(&mut rig.machines[behind].state, Arc::new(old));
    let rejected = rig.boot(behind).await.unwrap_err();
    assert_eq!(rejected.status(), Status::DataLost, "{rejected}");
    rig.machines[behind].state = good;
    rig.boot(behind).await.unwrap();
    rig.converge().await;
}

#[tokio::test(start_paused = true)]
async fn many_small_entries_trigger_a_snapshot() {
    let rig = ClusterRig::start(1, 140).await;
    let session = rig.open_session(rig.leader().await, 3_600_000).await;
    let shared = &rig.core(0).shared;
    assert_eq!(shared.snapshot_bytes.load(Relaxed), 0);
    // Committing this many entries would take too long.
    shared.entries_since_snapshot.store(SNAPSHOT_ENTRIES - 1, Relaxed);
    rig.acquire(0, session, "k").await.unwrap();
    wait_until_virtual("a snapshot", || shared.snapshot_bytes.load(Relaxed) > 0).await;
    assert!(shared.entries_since_snapshot.load(Relaxed) < SNAPSHOT_ENTRIES);
}
