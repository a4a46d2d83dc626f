//! Admission control: non-members may only probe and join.

use std::time::Duration;

use bytes::Bytes;

use super::super::{PeerServer, members};
use super::rig::{ClusterRig, removal};
use crate::base::{Error, Status};
use crate::consensus::log::encoding::StoredVote;
use crate::consensus::members::roster::NodeInstance;
use crate::consensus::transport::wire::{self, PeerRequest, PeerResponse, SenderIdentity};
use crate::net::AdminCommand;
use crate::waiting::wait_until_virtual;

/// Sends a request to a member, impersonating `sender`.
async fn send_as(
    rig: &ClusterRig,
    to: usize,
    sender: &SenderIdentity,
    request: &PeerRequest,
) -> PeerResponse {
    let server: PeerServer = rig.server(to);
    let bytes = server
        .serve(None, Bytes::from(wire::encode_request(sender, request, &[]).unwrap()))
        .await
        .unwrap();
    wire::decode_response(bytes).unwrap().1
}

fn rejection(response: PeerResponse) -> Error {
    match response {
        PeerResponse::Failed(failure) => failure.into(),
        other => panic!("not rejected: {other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn non_member_requests_are_rejected() {
    let rig = ClusterRig::start(3, 21).await;
    let non_member = SenderIdentity {
        name: "x".into(),
        address: "x".into(),
        client_address: String::new(),
        instance: NodeInstance {
            disk_id: 99,
            open_count: 1,
            instance_id: 5,
            ..NodeInstance::default()
        },
    };
    let ballot = StoredVote { term: 100, node: 99, elected: false };
    for at in 0..3 {
        let term = rig.core(at).term();
        for command in [removal("a"), AdminCommand::TransferLeader(None)] {
            let rejected =
                rejection(send_as(&rig, at, &non_member, &PeerRequest::Admin(command)).await);
            assert_eq!(rejected.status(), Status::Refused, "{rejected}");
        }
        let operations = PeerRequest::Operations {
            client: "c".into(),
            ops: Vec::new(),
            early: Vec::new(),
            timeout_ms: 1,
        };
        assert_eq!(
            rejection(send_as(&rig, at, &non_member, &operations).await).status(),
            Status::Refused
        );
        let vote = PeerRequest::Vote { ballot, last: None, transfer_from: Some(ballot) };
        assert_eq!(
            rejection(send_as(&rig, at, &non_member, &vote).await).status(),
            Status::Unavailable
        );
        assert!(matches!(
            send_as(&rig, at, &non_member, &PeerRequest::Probe).await,
            PeerResponse::Probed { .. }
        ));
        assert_eq!(rig.core(at).term(), term);
        assert_eq!(rig.core(at).admission.rejected_messages()["not_member"], 4);
    }
    assert!(
        rig.core(0).shared.live().state.roster.disk_of("x").is_none(),
        "the roster does not record the non-member"
    );
}

#[tokio::test(start_paused = true)]
async fn non_member_probes_leave_no_state() {
    let rig = ClusterRig::start(1, 24).await;
    let before = rig.core(0).admitted().len();
    for instance_id in 1..=100 {
        let instance =
            NodeInstance { disk_id: 99, open_count: 1, instance_id, ..NodeInstance::default() };
        let non_member = SenderIdentity {
            name: "x".into(),
            address: "x".into(),
            client_address: String::new(),
            instance,
        };
        assert!(matches!(
            send_as(&rig, 0, &non_member, &PeerRequest::Probe).await,
            PeerResponse::Probed { .. }
        ));
    }
    assert_eq!(rig.core(0).admitted().len(), before);
}

#[tokio::test(start_paused = true)]
async fn removed_initial_member_is_rejected_with_a_new_disk() {
    let mut rig = ClusterRig::start(3, 25).await;
    members::admin(rig.core(1).clone(), removal("a")).await.unwrap();
    rig.kill(0).await;
    rig.open_session(1, 60_000).await;
    rig.converge().await;
    let instance =
        NodeInstance { disk_id: 99, open_count: 1, instance_id: 5, ..NodeInstance::default() };
    let removed = SenderIdentity {
        name: "a".into(),
        address: "a".into(),
        client_address: String::new(),
        instance,
    };
    for at in 1..3 {
        let ballot = StoredVote { term: rig.core(at).term() + 100, node: 99, elected: false };
        let vote = PeerRequest::Vote { ballot, last: None, transfer_from: Some(ballot) };
        assert_eq!(
            rejection(send_as(&rig, at, &removed, &vote).await).status(),
            Status::Unavailable
        );
    }
}

#[tokio::test(start_paused = true)]
async fn excessive_term_jump_is_rejected() {
    let rig = ClusterRig::start(3, 22).await;
    let leader = rig.leader().await;
    let (other, third) = ((leader + 1) % 3, (leader + 2) % 3);
    rig.open_session(third, 60_000).await;
    rig.converge().await;
    let ballot = StoredVote { term: u64::MAX - 1, node: rig.core(other).raft_id, elected: false };
    let vote = PeerRequest::Vote { ballot, last: None, transfer_from: Some(ballot) };
    let rejected = rejection(send_as(&rig, third, &rig.core(other).me.clone(), &vote).await);
    assert_eq!(rejected.status(), Status::Refused, "{rejected}");
    assert!(rig.core(third).term() < 1000);
    assert_eq!(rig.core(third).admission.rejected_messages()["term"], 1);
}

#[tokio::test(start_paused = true)]
async fn returning_member_follows_a_leader_added_in_its_absence() {
    let mut rig = ClusterRig::start(3, 23).await;
    let offline = (rig.leader().await + 1) % 3;
    let online = (offline + 1) % 3;
    rig.kill(offline).await;
    let new = rig.add("d");
    rig.boot_with_seeds(new, vec![rig.machines[online].name.clone()]).await.unwrap();
    let votes = |rig: &ClusterRig| {
        super::super::node::status(rig.core(online))
            .members
            .iter()
            .any(|m| m.name == "d" && m.voter)
    };
    wait_until_virtual("the new member is a voter", || votes(&rig)).await;
    let transfer = AdminCommand::TransferLeader(Some("d".into()));
    members::admin(rig.core(online).clone(), transfer).await.unwrap();
    wait_until_virtual("the new member is the leader", || rig.is_leader(new)).await;
    // Without entries, the member cannot learn that its leader is a member. Another member's
    // confirmation of that expires during the wait.
    rig.net.block_lane(&rig.machines[offline].name, super::super::MessageLane::Bulk);
    rig.boot(offline).await.unwrap();
    tokio::time::sleep(Duration::from_secs(70)).await;
    rig.net.heal();
    let session = rig.open_session(new, 60_000).await;
    let token = rig.acquire(new, session, "k").await.unwrap();
    wait_until_virtual("the member has caught up", || {
        rig.core(offline)
            .shared
            .live()
            .state
            .ledger
            .lock(&super::rig::key("k"))
            .is_some_and(|lock| lock.holders[0].token == token)
    })
    .await;
}

/// Adds a new node to the cluster through the address `seed`, and waits until the node is a voter.
async fn add_member(rig: &mut ClusterRig, name: &str, seed: &str) -> usize {
    let new = rig.add(name);
    rig.boot_with_seeds(new, vec![seed.into()]).await.unwrap();
    let raft_id = rig.core(new).raft_id;
    wait_until_virtual("the new member is a voter", || {
        let members = super::super::node::status(rig.core(new)).members;
        rig.core(new).member(raft_id).is_some() && members.iter().any(|m| m.name == name && m.voter)
    })
    .await;
    new
}

/// Removes a member from the cluster, and kills its process. `force` is required while another
/// member is down.
async fn remove_member(rig: &mut ClusterRig, member: usize, by: usize, force: bool) {
    let command = AdminCommand::RemoveMember { name: rig.machines[member].name.clone(), force };
    members::admin(rig.core(by).clone(), command).await.unwrap();
    rig.kill(member).await;
}

#[tokio::test(start_paused = true)]
async fn new_node_joins_despite_removed_members_in_the_log() {
    let mut rig = ClusterRig::start(1, 26).await;
    let session = rig.open_session(0, 60_000).await;
    // Append more entries than one message can carry. A new node then receives the initial
    // single-member configuration and the later configurations in separate messages.
    for i in 0..400 {
        rig.acquire(0, session, &format!("k{i}")).await.unwrap();
    }
    let b = add_member(&mut rig, "b", "a").await;
    add_member(&mut rig, "c", "a").await;
    remove_member(&mut rig, 0, b, false).await;
    add_member(&mut rig, "d", "b").await;
}

#[tokio::test(start_paused = true)]
async fn removal_that_would_lose_the_quorum_is_rejected() {
    let mut rig = ClusterRig::start(3, 29).await;
    let leader = rig.leader().await;
    let (needed, unreachable) = ((leader + 1) % 3, (leader + 2) % 3);
    rig.kill(unreachable).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    let command = |member: usize| removal(&rig.machines[member].name);
    let rejected = members::admin(rig.core(leader).clone(), command(needed)).await.unwrap_err();
    assert_eq!(rejected.status(), Status::Unsafe, "{rejected:?}");
    let to_unreachable = AdminCommand::TransferLeader(Some(rig.machines[unreachable].name.clone()));
    let rejected = members::admin(rig.core(leader).clone(), to_unreachable).await.unwrap_err();
    assert!(rejected.message().contains("is unreachable"), "{rejected:?}");
    members::admin(rig.core(leader).clone(), command(unreachable)).await.unwrap();
    rig.kill(needed).await;
    // Without a quorum the leader cannot confirm its leadership.
    let to_itself = AdminCommand::TransferLeader(Some(rig.machines[leader].name.clone()));
    members::admin(rig.core(leader).clone(), to_itself).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn returning_member_uses_seeds_after_all_peers_were_replaced() {
    let mut rig = ClusterRig::start(3, 27).await;
    rig.open_session(0, 60_000).await;
    rig.converge().await;
    rig.kill(2).await;
    let d = add_member(&mut rig, "d", "b").await;
    remove_member(&mut rig, 0, d, true).await;
    add_member(&mut rig, "e", "d").await;
    remove_member(&mut rig, 1, d, true).await;
    let session = rig.open_session(d, 60_000).await;
    rig.acquire(d, session, "k").await.unwrap();
    rig.boot_with_seeds(2, vec!["d".into(), "e".into()]).await.unwrap();
    wait_until_virtual("the member has caught up", || {
        rig.core(2).shared.live().state.ledger.lock(&super::rig::key("k")).is_some()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn returning_member_follows_a_leader_with_a_replaced_disk() {
    let mut rig = ClusterRig::start(3, 28).await;
    rig.open_session(0, 60_000).await;
    rig.converge().await;
    rig.kill(2).await;
    let d = add_member(&mut rig, "d", "b").await;
    remove_member(&mut rig, 0, d, true).await;
    let new = add_member(&mut rig, "a", "d").await;
    members::admin(rig.core(d).clone(), AdminCommand::TransferLeader(Some("a".into())))
        .await
        .unwrap();
    wait_until_virtual("the new member is the leader", || rig.is_leader(new)).await;
    let session = rig.open_session(new, 60_000).await;
    rig.acquire(new, session, "k").await.unwrap();
    rig.boot(2).await.unwrap();
    wait_until_virtual("the member has caught up", || {
        rig.core(2).shared.live().state.ledger.lock(&super::rig::key("k")).is_some()
    })
    .await;
    assert!(rig.is_leader(new), "the stale roster does not stop the leader");
}

#[tokio::test(start_paused = true)]
async fn rejection_stops_a_leader_only_if_it_comes_from_the_voters() {
    let rig = ClusterRig::start(2, 29).await;
    let leader = rig.leader().await;
    let (core, voter) = (rig.core(leader), &rig.core(1 - leader).me);
    let reason = Error::new(Status::DataForeign, "the peer's roster has another disk");
    let learner = SenderIdentity { name: "learner".into(), ..voter.clone() };
    core.record_rejection(&learner, &reason);
    assert!(core.check_running().is_ok());
    core.record_rejection(voter, &reason);
    assert!(core.check_running().is_err());
}

#[tokio::test(start_paused = true)]
async fn join_that_outlasts_its_timeout_is_retried() {
    let mut rig = ClusterRig::start(3, 24).await;
    let (leader, new) = (rig.leader().await, rig.add("d"));
    rig.net.block_lane("d", super::super::MessageLane::Bulk);
    rig.boot_with_seeds(new, vec!["a".into()]).await.unwrap();
    tokio::time::sleep(members::JOIN_TIMEOUT * 2).await;
    let is_voter = || rig.core(leader).is_voter(rig.core(new).raft_id);
    assert!(!is_voter());
    rig.net.heal();
    wait_until_virtual("the new member is a voter", is_voter).await;
}
