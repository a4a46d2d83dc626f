//! Failover and switchover of a replica group, through `Node::replica`.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::mpsc;
use std::time::Duration;

use tenure::base::Status;
use tenure::gate::{GroupPermit, LogAccess, Verdict};
use tenure::ledger::HistoryRange;
use tenure::replication::ReplicationMode::{Async, Sync};
use tenure::replication::{
    BalanceMode, CallbackError, GroupConfig, Replica, ReplicationMode, ReplicationOptions,
};

use super::cluster::{Cluster, Server, scaled};
use crate::waiting::{LIMIT, scaled_ms, wait_until};

const MODES: [ReplicationMode; 2] = [Sync, Async];

/// Returns options under which a stalled machine does not cancel a switchover.
fn patient() -> GroupConfig {
    GroupConfig::new().switchover_timeout(scaled(30_000))
}

/// Starts the group `g` on the servers `a` and `b`, and waits until `a` admits writes. A replica
/// that stalls stays in the in-sync set.
fn pair(mode: ReplicationMode, config: GroupConfig) -> (Cluster, [Server<Replica>; 2]) {
    let config = match mode {
        Sync => config.min_in_sync(2),
        Async => config.lag_limit(scaled(30_000)),
    };
    let cluster = Cluster::new(ReplicationOptions::default());
    let servers = ["a", "b"].map(|name| cluster.open_replica(name));
    servers.iter().for_each(|server| server.handle.start().unwrap());
    cluster.create("g", &["a", "b"], config.mode(mode));
    assert_eq!(servers[0].write(), Verdict::Held);
    wait_until("b has the first write", || servers[1].host.records("g").len() == 2);
    cluster.wait_healthy();
    (cluster, servers)
}

impl Server<Replica> {
    /// Waits for the gate to open, and appends a record. Returns its permit and offset.
    #[track_caller]
    fn begin_write(&self) -> (GroupPermit, u64) {
        let permit = wait_until("an open gate", || self.handle.gate().enter().ok());
        let offset = self.host.append("g", permit.epoch());
        (permit, offset)
    }

    #[track_caller]
    fn write(&self) -> Verdict {
        let (permit, offset) = self.begin_write();
        permit.finish_at(offset, *LIMIT)
    }

    fn write_async(&self, timeout: Duration) -> mpsc::Receiver<Verdict> {
        let ((permit, offset), (sender, receiver)) = (self.begin_write(), mpsc::channel());
        let done = move |verdict| sender.send(verdict).unwrap();
        permit.finish_async(LogAccess::Written(offset), timeout, done);
        receiver
    }

    /// Stops the server without a switchover.
    fn crash(&self) {
        self.handle.join();
        self.node.close(*LIMIT).unwrap();
    }
}

#[track_caller]
fn wait_for_error(
    cluster: &Cluster,
    replica: usize,
    callback: &str,
    is_failing: bool,
) -> CallbackError {
    wait_until("a callback error in the status", || {
        let errors = cluster.group("g").replicas.swap_remove(replica).errors;
        errors.into_iter().find(|e| e.callback == callback && e.is_failing == is_failing)
    })
}

#[test]
fn host_is_called_only_between_start_and_join() {
    let cluster = Cluster::new(ReplicationOptions::default());
    let a = cluster.open_replica("a");
    assert_eq!(a.handle.status().unwrap_err().status(), Status::NotFound);
    // Waits for further rounds of the background thread.
    cluster.operator.balance(BalanceMode::On).unwrap();
    assert_eq!(a.handle.status().unwrap_err().status(), Status::NotFound);
    assert!(a.host.calls().is_empty() && cluster.servers().is_empty());

    let blocked = a.host.block("promote");
    a.handle.start().unwrap();
    cluster.create("g", &["a"], patient());
    wait_until("promote", || a.host.count("promote") == 1);
    assert!(a.handle.gate().enter().is_err() && a.handle.primary().is_none());
    std::thread::scope(|scope| {
        let joined = scope.spawn(|| {
            a.handle.join();
            (a.host.records("g").len(), a.host.calls())
        });
        wait_until("the close", || a.handle.start().is_err());
        drop(blocked);
        let (records, calls) = joined.join().unwrap();
        assert_eq!(records, 1, "join has waited for promote");
        a.node.close(*LIMIT).unwrap();
        assert_eq!(a.host.calls(), calls);
    });
}

#[test]
fn existing_data_is_adopted_only_from_the_named_primary() {
    let cluster = Cluster::new(ReplicationOptions::default());
    let [a, b] = ["a", "b"].map(|name| cluster.open_replica(name));
    b.host.append("g", 0);
    [&a, &b].iter().for_each(|server| server.handle.start().unwrap());
    cluster.create("g", &["a", "b"], patient().mode(Async));
    wait_until("the explanation", || {
        cluster.group("g").problem_summary().unwrap_or_default().contains("data on b")
    });
    assert_eq!(cluster.member.groups().switchover("g", Some("b"), *LIMIT).unwrap(), "b");
    cluster.wait_healthy();
    assert_eq!(a.host.records("g")[0], 0);
    let primary = wait_until("the primary", || a.handle.primary());
    assert_eq!((primary.node.as_str(), primary.address.as_str()), ("b", "b:6379"));
    assert!(a.handle.gate().enter().is_err());
}

#[test]
fn every_ending_releases_the_permit_and_storage_failures_are_counted() {
    let (_cluster, [a, _b]) = pair(Sync, patient());
    a.begin_write().0.storage_failed();
    drop(wait_until("an open gate", || a.handle.gate().enter().ok()));
    drop(a.begin_write());
    let status = a.node.gate_status("g/g").unwrap();
    assert_eq!((status.storage_failures, status.in_flight), (1, 0));
    let plain = a.node.gate("g/other", &tenure::base::Config::new());
    assert_eq!(plain.err().map(|error| error.status()), Some(Status::InvalidArgument));
}

#[test]
fn sync_write_finishes_when_the_replica_confirms_it() {
    let (_cluster, [a, b]) = pair(Sync, patient());
    b.host.set_paused("g", true);
    let (waiting, short) = (a.write_async(*LIMIT), Duration::from_millis(20));
    let (permit, offset) = a.begin_write();
    assert_eq!(permit.finish_at(offset, short), Verdict::Uncertain);
    assert_eq!(a.write_async(short).recv_timeout(*LIMIT), Ok(Verdict::Uncertain));
    assert!(waiting.try_recv().is_err());
    b.host.set_paused("g", false);
    assert_eq!(waiting.recv_timeout(*LIMIT), Ok(Verdict::Held));

    b.host.set_paused("g", true);
    let abandoned = a.write_async(*LIMIT);
    a.handle.join();
    assert_eq!(abandoned.try_recv(), Ok(Verdict::Uncertain));
}

#[test]
fn furthest_replica_takes_over_after_a_crash() {
    for mode in MODES {
        let cluster = Cluster::new(ReplicationOptions::default());
        let [a, b, c] = ["a", "b", "c"].map(|name| cluster.open_replica(name));
        [&a, &b, &c].iter().for_each(|server| server.handle.start().unwrap());
        cluster.create("g", &["a", "b", "c"], patient().mode(mode));
        assert_eq!(a.write(), Verdict::Held);
        wait_until("b has the first write", || b.host.records("g").len() == 2);
        b.host.set_paused("g", true);
        // In sync mode, this waits until b has been removed from the in-sync set.
        assert_eq!(a.write(), Verdict::Held);
        let acknowledged = a.host.records("g");
        wait_until("c has the second write", || c.host.records("g") == acknowledged);
        wait_until("c is in sync", || cluster.group("g").replicas[2].in_sync);
        a.crash();
        wait_until("c is the primary", || c.handle.gate().enter().is_ok());
        b.host.set_paused("g", false);
        assert_eq!(c.write(), Verdict::Held, "{mode:?}");
        assert!(c.host.records("g").starts_with(&acknowledged));
        wait_until("b follows c", || b.host.records("g") == c.host.records("g"));
        let events = cluster.member.ledger_events(HistoryRange::latest(100)).unwrap().events;
        let event = events.iter().find(|event| event.kind.as_str() == "failover").unwrap();
        let bound_ms = if mode == Sync { 0 } else { 5_000 + scaled_ms(30_000) };
        assert_eq!(
            (event.successor.as_deref(), event.max_loss),
            (Some("c"), Some(Duration::from_millis(bound_ms)))
        );
    }
}

#[test]
fn resignation_under_load_loses_no_write() {
    for mode in MODES {
        let (_cluster, [a, b]) = pair(mode, patient());
        assert_eq!(b.handle.resign(None, *LIMIT).unwrap_err().status(), Status::NotHolder);
        for (from, to, name) in [(&a, &b, "b"), (&b, &a, "a")] {
            let is_over = AtomicBool::new(false);
            let (permit, mut offset) = from.begin_write();
            let epoch = permit.epoch();
            assert_eq!(permit.finish_at(offset, *LIMIT), Verdict::Held);
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    while !is_over.load(SeqCst) {
                        if let Ok(permit) = from.handle.gate().enter() {
                            offset = from.host.append("g", epoch);
                            assert_eq!(permit.finish_at(offset, *LIMIT), Verdict::Held);
                        }
                        std::thread::sleep(Duration::from_millis(1));
                    }
                });
                let successor = from.handle.resign(None, *LIMIT);
                is_over.store(true, SeqCst);
                assert_eq!(successor.unwrap(), name, "{mode:?}");
            });
            assert_eq!(to.write(), Verdict::Held);
            assert_eq!(to.host.records("g")[offset as usize - 1], epoch, "{mode:?}");
            assert!(from.handle.gate().enter().is_err());
        }
    }
}

#[test]
fn switchover_that_times_out_keeps_the_lease_and_resumes_writes() {
    let options = GroupConfig::new().switchover_timeout(Duration::from_millis(300));
    let (cluster, [a, b]) = pair(Async, options);
    let failure = || {
        let error = cluster.member.groups().switchover("g", Some("b"), *LIMIT).unwrap_err();
        assert_eq!(error.status(), Status::Cancelled, "{error}");
        error.message().to_owned()
    };
    let (in_flight, offset) = a.begin_write();
    let epoch = in_flight.epoch();
    wait_until("a switchover that waits for the write", || {
        let result = cluster.member.groups().switchover("g", Some("b"), Duration::from_secs(1));
        assert_eq!(a.write(), Verdict::Held);
        result.unwrap_err().message().contains("waits for a long write")
    });
    assert_eq!(in_flight.finish_at(offset, *LIMIT), Verdict::Held);

    b.host.set_paused("g", true);
    assert_eq!(a.write(), Verdict::Held);
    assert!(failure().contains("b did not catch up"));
    assert_eq!(a.begin_write().0.epoch(), epoch);
}

#[test]
fn drain_and_close_switch_over() {
    for mode in MODES {
        let (cluster, [a, b]) = pair(mode, patient());
        assert_eq!(a.node.drain(*LIMIT).unwrap().remaining, [""; 0], "{mode:?}");
        assert_eq!(b.write(), Verdict::Held);
        a.node.undrain().unwrap();

        wait_until("the end of the drain", || {
            cluster.servers().iter().all(|server| !server.draining)
        });
        // Waits until b's copy of the table shows that too.
        b.handle.status().unwrap();
        let acknowledged = b.host.records("g");
        b.node.close(*LIMIT).unwrap();
        drop(a.begin_write());
        assert!(a.host.records("g").starts_with(&acknowledged));
        let events = cluster.member.ledger_events(HistoryRange::latest(100)).unwrap().events;
        let kinds = events.iter().map(|event| event.kind.as_str());
        let kinds: Vec<_> =
            kinds.filter(|kind| !["command", "group_changed"].contains(kind)).collect();
        let switchover = ["switchover_requested", "handed_over"];
        assert_eq!(kinds, [&["first_primary"][..], &switchover, &switchover].concat(), "{mode:?}");
    }
}

#[test]
fn close_without_a_successor_protects_the_last_writes() {
    let options = GroupConfig::new().switchover_timeout(scaled(2_000));
    let (cluster, [a, b]) = pair(Async, options);
    b.host.set_paused("g", true);
    assert_eq!(a.write(), Verdict::Held);
    assert!(a.node.drain(Duration::ZERO).unwrap().remaining.concat().contains("group g"));
    // The primary serves its log to the paused replica for most of this time.
    a.handle.close(scaled(10_000)).unwrap();
    wait_until("a blocked election", || {
        cluster
            .group("g")
            .problem_summary()
            .unwrap_or_default()
            .contains("no reporting replica has reached")
    });
    assert_eq!(cluster.group("g").floor.unwrap().offset, 3);
    cluster.member.groups().accept_loss("g", Some("b"), *LIMIT).unwrap();
    assert_eq!(b.write(), Verdict::Held);
}

#[test]
fn winner_that_cannot_promote_steps_down_and_shows_its_error() {
    let cluster = Cluster::new(ReplicationOptions::default());
    let [a, b] = ["a", "b"].map(|name| cluster.open_replica(name));
    a.host.fail("promote", Status::Io);
    b.host.fail("promote", Status::Again);
    [&a, &b].iter().for_each(|server| server.handle.start().unwrap());
    cluster.create("g", &["a", "b"], patient());
    wait_until("b repeats promote", || b.host.count("promote") > 3);
    b.host.set_hook(|_, _| Ok(()));
    assert_eq!(b.write(), Verdict::Held);
    wait_for_error(&cluster, 0, "promote", true);
}

#[test]
fn hung_callback_is_reported_and_never_overlaps_another() {
    let options =
        ReplicationOptions { callback_timeout: scaled(1_000), ..ReplicationOptions::default() };
    let cluster = Cluster::new(options);
    let a = cluster.open_replica("a");
    let blocked = a.host.block("follow");
    a.handle.start().unwrap();
    cluster.create("g", &["a"], patient());
    let error = wait_for_error(&cluster, 0, "follow", true);
    assert!(error.message.contains("did not return within"), "{error:?}");
    assert_eq!((a.host.count("follow"), a.host.count("promote")), (1, 0));
    drop(blocked);
    assert_eq!(a.write(), Verdict::Held);
    wait_for_error(&cluster, 0, "follow", false);
}
