//! What writers and clients see while shards migrate between servers.

use std::sync::mpsc;

use tenure::base::Status;
use tenure::gate::{LogAccess, RouteDenial, Verdict};
use tenure::node::Event;
use tenure::replication::{GroupConfig, Redirect, ReplicationOptions, Shards};

use super::cluster::{Cluster, Server, scaled};
use crate::waiting::{LIMIT, wait_until};

/// Starts `g1` with shards 0-7 on the server `a`, and `g2` with shards 8-15 on `b`.
fn two_groups() -> (Cluster, [Server<Shards>; 2]) {
    let pause = scaled(30_000);
    let options =
        ReplicationOptions { pause, callback_timeout: pause, ..ReplicationOptions::default() };
    let cluster = Cluster::new(options);
    let servers = ["a", "b"].map(|name| cluster.start(name));
    cluster.create("g1", &["a"], GroupConfig::new());
    cluster.create("g2", &["b"], GroupConfig::new());
    cluster.define("g1=0-7 g2=8-15");
    for (server, shard) in servers.iter().zip([0, 8]) {
        wait_until("an open gate", || server.handle.routes().unwrap().enter(shard).is_ok());
        wait_until("the routes", || {
            [0, 8].iter().all(|shard| server.handle.locate(*shard).is_ok())
        });
    }
    (cluster, servers)
}

#[test]
fn write_to_all_shards_excludes_a_migration() {
    let (cluster, [a, b]) = two_groups();
    assert_eq!(a.handle.enter_all("g2").err(), Some(RouteDenial::Away));
    let (on_source, on_target) =
        (a.handle.enter_all("g1").unwrap(), b.handle.enter_all("g2").unwrap());
    let (epoch, blocked) = (on_source.epoch(), a.host.block("copy_poll"));
    let id = cluster.migrate("0-3", "g2");
    for (server, group) in [(&a, "g1"), (&b, "g2")] {
        wait_until("a rejection", || {
            server.handle.enter_all(group).err() == Some(RouteDenial::Migrating)
        });
    }
    let early = b.handle.enter_copy(id, epoch, std::time::Duration::from_millis(100));
    assert_eq!(early.err().map(|error| error.status()), Some(Status::Again));
    assert_eq!(a.host.count("copy_begin"), 0, "the copy waits for the earlier write");
    drop((on_source, on_target));

    let batch = b.handle.enter_copy(id, epoch, *LIMIT).unwrap();
    let offset = b.host.append("g2", batch.epoch());
    assert_eq!(batch.finish_with(LogAccess::Written(offset), *LIMIT), Verdict::Held);
    drop(blocked);
    b.handle.wait(id, *LIMIT).unwrap();
    let late = b.handle.enter_copy(id, epoch, *LIMIT);
    assert_eq!(late.err().map(|error| error.status()), Some(Status::Fenced));
    assert_eq!(b.handle.enter_all("g2").unwrap().finish_at(offset, *LIMIT), Verdict::Held);
}

#[test]
fn redirects_never_send_a_client_back() {
    let (cluster, [a, b]) = two_groups();
    let is_moved =
        |server: &Server<Shards>| matches!(server.handle.redirect(0).unwrap(), Redirect::Moved(_));
    for (source, target, group) in [(&a, &b, "g2"), (&b, &a, "g1")] {
        assert!(is_moved(target) && !is_moved(source));
        let blocked = source.host.block("copy_finish");
        cluster.migrate("0-3", group);
        wait_until("the target holds requests", || !is_moved(target));
        assert!(!is_moved(source));
        drop(blocked);
        wait_until("the source redirects", || is_moved(source));
        assert!(!is_moved(target));
        wait_until("the target admits writes", || target.handle.routes().unwrap().enter(0).is_ok());
    }
}

#[test]
fn held_request_is_woken_by_a_routing_event() {
    let (cluster, [_a, b]) = two_groups();
    let (sender, versions) = mpsc::channel();
    let listener = move |event: &Event| {
        if let Event::RoutingChanged { version } = event {
            _ = sender.send(*version);
        }
    };
    b.node.subscribe(Box::new(listener)).unwrap();
    let before = b.handle.routing_version();
    cluster.migrate("0-3", "g2");
    while b.handle.routes().unwrap().enter(0).is_err() {
        assert!(versions.recv_timeout(*LIMIT).unwrap() <= b.handle.routing_version());
    }
    assert!(b.handle.wait_routing(before, *LIMIT).unwrap() > before);
    let routing = b.handle.routing().unwrap();
    let owners =
        routing.ranges.iter().map(|r| (r.shards.last, routing.groups[r.group].name.as_str()));
    assert_eq!(Vec::from_iter(owners), [(3, "g2"), (7, "g1"), (15, "g2")]);
}

#[test]
fn slow_deletions_stall_nothing_else() {
    let options = ReplicationOptions { max_groups: None, ..ReplicationOptions::default() };
    let cluster = Cluster::new(options);
    let a = cluster.start("a");
    let _blocked = a.host.block("drop_shards");
    let create = |shard: u32| {
        cluster.create(&format!("g{shard}"), &["a"], GroupConfig::new());
    };
    (0..=8).for_each(create);
    cluster.define("g0=0 g1=1 g2=2 g3=3 g4=4 g5=5 g6=6 g7=7 g8=8-15");
    for shard in 0..8 {
        cluster.migrate(&shard.to_string(), "g8");
    }
    wait_until("eight deletions", || a.host.count("drop_shards") == 8);
    create(9);
    let permit = wait_until("an open gate", || a.handle.enter_all("g9").ok());
    let offset = a.host.append("g9", permit.epoch());
    assert_eq!(permit.finish_at(offset, *LIMIT), Verdict::Held);
}
