//! Tests of the links between database servers, on a simulated network without a cluster.

#![allow(clippy::unwrap_used)]

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::base::{Result, SeededRng, Status};
use crate::net::simulated_network::SimulatedNetwork;
use crate::net::tests::simulation::{certificate_authority, process_on, with_tls};
use crate::net::tests::{NetProcessBuilder, SECOND};
use crate::net::{AllowedParties, ConnectionClass, Party, PartyRole, Secret, now};
use crate::node::server_links::ServerLinks;

fn network() -> SimulatedNetwork {
    SimulatedNetwork::new(Box::new(SeededRng::new(3)))
}

fn client(network: &SimulatedNetwork, name: &str) -> NetProcessBuilder {
    let mut builder = process_on(network, name);
    builder.hello.party = Party::Client(name.to_owned());
    builder.hello.role = PartyRole::Client;
    builder
}

/// Starts a server that answers with the identity of its caller.
async fn start(builder: NetProcessBuilder, address: &str) -> Arc<ServerLinks> {
    let links = ServerLinks::listen(&builder.build().net, address).await.unwrap();
    links.serve(Some(Arc::new(|_, caller, _| Ok(caller.into()))));
    links
}

async fn two_clients(network: &SimulatedNetwork) -> (Arc<ServerLinks>, Arc<ServerLinks>) {
    (start(client(network, "a"), "a:1").await, start(client(network, "b"), "b:1").await)
}

async fn send(from: &ServerLinks, address: &str, identity: &str, body: &[u8]) -> Result<Vec<u8>> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let done = Box::new(|result| drop(sender.send(result)));
    from.call(address, identity, body.to_vec(), SECOND, done);
    receiver.await.unwrap()
}

async fn call(from: &ServerLinks, to: &ServerLinks) -> Result<Vec<u8>> {
    send(from, &to.address("")?, &to.identity(), b"").await
}

#[track_caller]
fn assert_refused<T: fmt::Debug>(result: Result<T>, cause: &str) {
    let error = result.unwrap_err();
    assert_eq!(error.status(), Status::Refused, "{error}");
    assert!(error.message().contains(cause), "{error}");
}

#[tokio::test(start_paused = true)]
async fn clients_and_members_call_each_other_whatever_their_incarnation() {
    let network = network();
    let (mut a, mut b) = (client(&network, "a"), process_on(&network, "b"));
    (a.hello.incarnation, b.hello.incarnation) = (1, 2);
    let (a, b) = (start(a, "a:1").await, start(b, "b:1").await);
    assert_eq!(call(&a, &b).await.unwrap(), b"client a");
    assert_eq!(call(&b, &a).await.unwrap(), b"node b");
    b.serve(None);
    assert_eq!(call(&a, &b).await.unwrap_err().status(), Status::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn messages_are_limited_to_one_mebibyte() {
    let (a, b) = two_clients(&network()).await;
    b.serve(Some(Arc::new(|_, _, request| Ok(request.to_vec()))));
    let mut body = vec![7; 1 << 20];
    assert!(send(&a, "b:1", "client b", &body).await.unwrap() == body);
    body.push(7);
    assert_eq!(send(&a, "b:1", "client b", &body).await.unwrap_err().status(), Status::Limit);
}

#[tokio::test(start_paused = true)]
async fn wrong_identity_is_refused() {
    let (a, b) = two_clients(&network()).await;
    for identity in ["client c", "node b"] {
        assert_refused(send(&a, "b:1", identity, b"").await, "found client b");
    }
    call(&a, &b).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn certificate_of_another_client_is_refused() {
    let (network, ca) = (network(), certificate_authority());
    let directory = tempfile::tempdir().unwrap();
    let [a, mut c] = ["a", "c"].map(|name| with_tls(client(&network, name), &ca, directory.path()));
    c.hello.party = Party::Client("b".to_owned());
    let (a, impostor) = (start(a, "a:1").await, start(c, "c:1").await);
    assert_refused(call(&a, &impostor).await, "the certificate is for client c");
    assert_refused(call(&impostor, &a).await, "the certificate is for client c");
}

#[tokio::test(start_paused = true)]
async fn wrong_secret_is_refused() {
    let network = network();
    let with_secret = |name, secret: &[u8]| {
        let mut builder = client(&network, name);
        builder.settings.secret = Some(Arc::new(Secret::new(secret)));
        builder
    };
    let a = start(with_secret("a", b"right"), "a:1").await;
    let b = start(with_secret("b", b"right"), "b:1").await;
    call(&a, &b).await.unwrap();
    for (other, address) in [(with_secret("c", b"wrong"), "c:1"), (client(&network, "d"), "d:1")] {
        let other = start(other, address).await;
        assert_refused(call(&a, &other).await, "secret");
        assert_refused(call(&other, &a).await, "secret");
    }
}

#[tokio::test(start_paused = true)]
async fn other_cluster_is_refused() {
    let network = network();
    let mut b = client(&network, "b");
    b.hello.cluster = "other".to_owned();
    let (a, b) = (start(client(&network, "a"), "a:1").await, start(b, "b:1").await);
    assert_refused(call(&a, &b).await, "cluster other");
}

#[tokio::test(start_paused = true)]
async fn server_links_and_cluster_connections_do_not_mix() {
    let network = network();
    let a = start(process_on(&network, "a"), "a:1").await;
    let member = process_on(&network, "b").build();
    member.net.listen("b:1", AllowedParties::All).await.unwrap();
    assert_refused(send(&a, "b:1", "node b", b"").await, "this is a member's address");
    let peer = member.net.peer(None, vec!["a:1".to_owned()]);
    for class in [ConnectionClass::Control, ConnectionClass::Client] {
        assert_refused(peer.connection(class, SECOND).await, "this is a failsafe_listen address");
    }
}

#[tokio::test(start_paused = true)]
async fn calls_time_out_in_a_partition_and_succeed_right_after_it() {
    let network = network();
    let (a, b) = two_clients(&network).await;
    call(&a, &b).await.unwrap();
    network.cut("a", "b");
    for _ in 0..5 {
        let sent = now();
        assert_eq!(call(&a, &b).await.unwrap_err().status(), Status::Unavailable);
        assert!(sent.elapsed() < SECOND + Duration::from_millis(5));
    }
    network.heal("a", "b");
    call(&a, &b).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn restarted_server_is_reconnected_quickly() {
    let network = network();
    let (a, b) = two_clients(&network).await;
    call(&a, &b).await.unwrap();
    b.close();
    sleep(5 * SECOND).await;
    assert_eq!(call(&b, &a).await.unwrap_err().status(), Status::Closed);
    let b = start(client(&network, "b"), "b:1").await;
    let restarted = now();
    call(&a, &b).await.unwrap();
    assert!(restarted.elapsed() < Duration::from_millis(200));
}

#[tokio::test(start_paused = true)]
async fn aged_tls_connections_are_replaced_without_a_failed_call() {
    let (network, ca) = (network(), certificate_authority());
    let directory = tempfile::tempdir().unwrap();
    let [a, b] = ["a", "b"].map(|name| {
        let mut builder = with_tls(client(&network, name), &ca, directory.path());
        builder.settings.max_age = 2 * SECOND;
        builder
    });
    let (a, b) = (start(a, "a:1").await, start(b, "b:1").await);
    network.set_latency("b", Duration::from_millis(10));
    let started = now();
    while started.elapsed() < 7 * SECOND {
        assert_eq!(call(&a, &b).await.unwrap(), b"client a");
    }
}

#[tokio::test(start_paused = true)]
async fn server_that_is_no_longer_called_is_forgotten() {
    let network = network();
    let (a, b) = two_clients(&network).await;
    call(&a, &b).await.unwrap();
    sleep(21 * SECOND).await;
    let delivered = network.delivered();
    sleep(60 * SECOND).await;
    assert_eq!(network.delivered(), delivered);
    call(&a, &b).await.unwrap();
}
