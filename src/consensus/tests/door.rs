//! Admission control: non-members may only probe and join.

use std::time::Duration;

use bytes::Bytes;

use super::super::PeerServer;
use super::super::encoding::StoredVote;
use super::super::members;
use super::super::roster::NodeInstance;
use super::super::wire::{self, PeerRequest, PeerResponse, SenderIdentity};
use super::rig::ClusterRig;
use crate::base::{Error, Status};
use crate::net::AdminCommand;
use crate::waiting::wait_until_virtual;

/// Sends a request to a member, impersonating `sender`.
async fn say(
    rig: &ClusterRig,
    to: usize,
    sender: &SenderIdentity,
    ask: &PeerRequest,
) -> PeerResponse {
    let server: PeerServer = rig.server(to);
    let bytes = server
        .serve(None, Bytes::from(wire::encode_request(sender, ask, &[]).unwrap()))
        .await
        .unwrap();
    wire::decode_response(bytes).unwrap().1
}

fn refusal(answer: PeerResponse) -> Error {
    match answer {
        PeerResponse::Failed(failure) => failure.into(),
        other => panic!("not rejected: {other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_no_member_is_not_obeyed() {
    let rig = ClusterRig::start(3, 21).await;
    let stranger = SenderIdentity {
        name: "x".into(),
        address: "x".into(),
        sighting: NodeInstance { disk: 99, opens: 1, boot: 5, ..NodeInstance::default() },
    };
    let ballot = StoredVote { term: 100, node: 99, won: false };
    for at in 0..3 {
        let term = rig.core(at).term();
        for order in [AdminCommand::RemoveMember("a".into()), AdminCommand::TransferLeader(None)] {
            let refused = refusal(say(&rig, at, &stranger, &PeerRequest::Admin(order)).await);
            assert_eq!(refused.status(), Status::Refused, "{refused}");
        }
        let operations =
            PeerRequest::Operations { ops: Vec::new(), early: Vec::new(), timeout_ms: 1 };
        assert_eq!(refusal(say(&rig, at, &stranger, &operations).await).status(), Status::Refused);
        let vote = PeerRequest::Vote { ballot, last: None, transfer: true, pre: false };
        assert_eq!(refusal(say(&rig, at, &stranger, &vote).await).status(), Status::Unavailable);
        assert!(matches!(
            say(&rig, at, &stranger, &PeerRequest::Probe).await,
            PeerResponse::Probed { .. }
        ));
        assert_eq!(rig.core(at).term(), term);
        assert_eq!(rig.core(at).admission.turned_away()["not_member"], 4);
    }
    assert!(
        rig.core(0).shared.live().state.roster.disk_of("x").is_none(),
        "the roster does not record the non-member"
    );
}

#[tokio::test(start_paused = true)]
async fn strangers_leave_nothing_behind() {
    let rig = ClusterRig::start(1, 24).await;
    let before = rig.core(0).admitted().len();
    for boot in 1..=100 {
        let sighting = NodeInstance { disk: 99, opens: 1, boot, ..NodeInstance::default() };
        let stranger = SenderIdentity { name: "x".into(), address: "x".into(), sighting };
        assert!(matches!(
            say(&rig, 0, &stranger, &PeerRequest::Probe).await,
            PeerResponse::Probed { .. }
        ));
    }
    assert_eq!(rig.core(0).admitted().len(), before);
}

#[tokio::test(start_paused = true)]
async fn a_removed_founder_is_a_stranger_whatever_its_disk() {
    let mut rig = ClusterRig::start(3, 25).await;
    members::admin(rig.core(1).clone(), AdminCommand::RemoveMember("a".into())).await.unwrap();
    rig.kill(0).await;
    rig.open_session(1, 60_000).await;
    rig.converge().await;
    let sighting = NodeInstance { disk: 99, opens: 1, boot: 5, ..NodeInstance::default() };
    let removed = SenderIdentity { name: "a".into(), address: "a".into(), sighting };
    for at in 1..3 {
        let ballot = StoredVote { term: rig.core(at).term() + 100, node: 99, won: false };
        let vote = PeerRequest::Vote { ballot, last: None, transfer: true, pre: false };
        assert_eq!(refusal(say(&rig, at, &removed, &vote).await).status(), Status::Unavailable);
    }
}

#[tokio::test(start_paused = true)]
async fn no_message_uses_up_the_terms() {
    let rig = ClusterRig::start(3, 22).await;
    let leader = rig.leader().await;
    let (other, third) = ((leader + 1) % 3, (leader + 2) % 3);
    rig.open_session(third, 60_000).await;
    rig.converge().await;
    let ballot = StoredVote { term: u64::MAX - 1, node: rig.core(other).number, won: false };
    let vote = PeerRequest::Vote { ballot, last: None, transfer: true, pre: false };
    let refused = refusal(say(&rig, third, &rig.core(other).me.clone(), &vote).await);
    assert_eq!(refused.status(), Status::Refused, "{refused}");
    assert!(rig.core(third).term() < 1000);
    assert_eq!(rig.core(third).admission.turned_away()["term"], 1);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_was_away_follows_colleagues_that_it_has_not_met() {
    let mut rig = ClusterRig::start(3, 23).await;
    let away = (rig.leader().await + 1) % 3;
    let here = (away + 1) % 3;
    rig.kill(away).await;
    let new = rig.add("d");
    rig.boot_with(new, vec![rig.hosts[here].name.clone()]).await.unwrap();
    let votes = |rig: &ClusterRig| {
        super::super::node::status(rig.core(here)).members.iter().any(|m| m.name == "d" && m.voter)
    };
    wait_until_virtual("the new member is a voter", || votes(&rig)).await;
    let transfer = AdminCommand::TransferLeader(Some("d".into()));
    members::admin(rig.core(here).clone(), transfer).await.unwrap();
    wait_until_virtual("the new member is the leader", || rig.leads(new)).await;
    let session = rig.open_session(new, 60_000).await;
    let token = rig.acquire(new, session, "k").await.unwrap();
    rig.boot(away).await.unwrap();
    wait_until_virtual("it has caught up", || {
        rig.core(away)
            .shared
            .live()
            .state
            .ledger
            .lock(&super::rig::key("k"))
            .is_some_and(|lock| lock.holders[0].token == token)
    })
    .await;
}

/// Joins a new node through `seed`, and waits until it is a voter.
async fn let_in(rig: &mut ClusterRig, name: &str, seed: &str) -> usize {
    let new = rig.add(name);
    rig.boot_with(new, vec![seed.into()]).await.unwrap();
    let number = rig.core(new).number;
    wait_until_virtual("the new member is a voter", || {
        let members = super::super::node::status(rig.core(new)).members;
        rig.core(new).member(number).is_some() && members.iter().any(|m| m.name == name && m.voter)
    })
    .await;
    new
}

/// Removes a member from the cluster, and kills its process.
async fn let_go(rig: &mut ClusterRig, member: usize, by: usize) {
    let order = AdminCommand::RemoveMember(rig.hosts[member].name.clone());
    members::admin(rig.core(by).clone(), order).await.unwrap();
    rig.kill(member).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_node_reads_of_members_that_are_gone_and_comes_in() {
    let mut rig = ClusterRig::start(1, 26).await;
    let session = rig.open_session(0, 60_000).await;
    // Put more than one message's worth of entries between the initial single-member configuration
    // and the later ones.
    for i in 0..400 {
        rig.acquire(0, session, &format!("k{i}")).await.unwrap();
    }
    let b = let_in(&mut rig, "b", "a").await;
    let_in(&mut rig, "c", "a").await;
    let_go(&mut rig, 0, b).await;
    let_in(&mut rig, "d", "b").await;
}

#[tokio::test(start_paused = true)]
async fn a_member_whose_vote_is_needed_is_not_removed() {
    let mut rig = ClusterRig::start(3, 29).await;
    let leader = rig.leader().await;
    let (needed, silent) = ((leader + 1) % 3, (leader + 2) % 3);
    rig.kill(silent).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    let order = |member: usize| AdminCommand::RemoveMember(rig.hosts[member].name.clone());
    let refused = members::admin(rig.core(leader).clone(), order(needed)).await.unwrap_err();
    assert!(refused.message().contains("only 1 of the other 2"), "{refused:?}");
    let to_silent = AdminCommand::TransferLeader(Some(rig.hosts[silent].name.clone()));
    let refused = members::admin(rig.core(leader).clone(), to_silent).await.unwrap_err();
    assert!(refused.message().contains("is unreachable"), "{refused:?}");
    members::admin(rig.core(leader).clone(), order(silent)).await.unwrap();
    rig.kill(needed).await;
    // Without a quorum the leader cannot confirm its leadership.
    let to_itself = AdminCommand::TransferLeader(Some(rig.hosts[leader].name.clone()));
    members::admin(rig.core(leader).clone(), to_itself).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn a_member_that_was_away_finds_the_cluster_by_its_seeds_when_nobody_it_knew_is_left() {
    let mut rig = ClusterRig::start(3, 27).await;
    rig.open_session(0, 60_000).await;
    rig.converge().await;
    rig.kill(2).await;
    let d = let_in(&mut rig, "d", "b").await;
    let_go(&mut rig, 0, d).await;
    let_in(&mut rig, "e", "d").await;
    let_go(&mut rig, 1, d).await;
    let session = rig.open_session(d, 60_000).await;
    rig.acquire(d, session, "k").await.unwrap();
    rig.boot_with(2, vec!["d".into(), "e".into()]).await.unwrap();
    wait_until_virtual("it has caught up", || {
        rig.core(2).shared.live().state.ledger.lock(&super::rig::key("k")).is_some()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_member_that_was_away_follows_a_colleague_whose_disk_was_replaced() {
    let mut rig = ClusterRig::start(3, 28).await;
    rig.open_session(0, 60_000).await;
    rig.converge().await;
    rig.kill(2).await;
    let d = let_in(&mut rig, "d", "b").await;
    let_go(&mut rig, 0, d).await;
    let new = let_in(&mut rig, "a", "d").await;
    members::admin(rig.core(d).clone(), AdminCommand::TransferLeader(Some("a".into())))
        .await
        .unwrap();
    wait_until_virtual("the new member is the leader", || rig.leads(new)).await;
    let session = rig.open_session(new, 60_000).await;
    rig.acquire(new, session, "k").await.unwrap();
    rig.boot(2).await.unwrap();
    wait_until_virtual("it has caught up", || {
        rig.core(2).shared.live().state.ledger.lock(&super::rig::key("k")).is_some()
    })
    .await;
    assert!(rig.leads(new), "the stale roster does not stop the leader");
}
