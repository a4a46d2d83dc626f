//! Faults of the members alone, with the production connections, sessions and gates.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::super::oracle::{Service, read_group};
use super::super::{Deployment, SECOND, faults, run};
use crate::ledger::{HistoryKind, HistoryQuery, HistoryRange};

/// Injects each kind of outage in turn, and lets the members recover.
async fn inject_outages(deployment: &Arc<Deployment>) {
    let members = deployment.members;
    let recover = async || {
        deployment.heal(&deployment.names());
        sleep(8 * SECOND).await;
    };
    for fault in [faults::KILL, faults::PAUSE, faults::ISOLATION] {
        for length in [3 * SECOND, 30 * SECOND] {
            members.iter().for_each(|member| deployment.inject(fault, member));
            sleep(length).await;
            recover().await;
        }
    }
    deployment.replicas.iter().for_each(|server| deployment.inject(faults::NO_MEMBERS, server));
    sleep(30 * SECOND).await;
    recover().await;
    deployment.processes().for_each(|process| process.set_sync_time(SECOND * 6 / 5));
    sleep(30 * SECOND).await;
    recover().await;
    let set_round_trip = |ms: u64| {
        members.iter().for_each(|member| {
            deployment.network.set_latency(member, Duration::from_millis(ms / 2))
        })
    };
    for round_trip_ms in [80, 400] {
        set_round_trip(round_trip_ms);
        sleep(3 * SECOND).await;
        deployment
            .inject(faults::KILL, deployment.leader().map_or(members[0], |leader| leader.name));
        sleep(20 * SECOND).await;
        recover().await;
    }
    set_round_trip(150);
    for member in members {
        deployment.inject(faults::CLEAN_RESTART, member);
        sleep(10 * SECOND).await;
    }
    recover().await;
}

#[test]
#[ignore = "slow"]
fn outages_close_no_armed_gate() {
    for seed in [0, 6] {
        run(seed, async |deployment| {
            let group = || deployment.read_ledger(read_group).flatten().unwrap().0;
            let before = group();
            assert!(before.is_armed());
            let stays_open = async {
                while deployment.primaries() == [before.last_primary().unwrap()] {
                    sleep(SECOND / 100).await;
                }
            };
            tokio::select! {
                biased;
                () = stays_open => panic!("the gate has closed"),
                () = inject_outages(deployment) => {}
            }
            assert_eq!(deployment.counts.result_count("uncertain write"), 0);
            assert_eq!((group().round, group().in_sync()), (before.round, 3));
            assert!(group().lease.is_some());
        });
    }
}

#[test]
#[ignore = "slow"]
fn outages_move_no_primary_without_failsafe() {
    for seed in [2, 8] {
        run(seed, async |deployment| {
            assert!(!deployment.has_failsafe);
            let primary = deployment.primaries()[0];
            let stays = async {
                while deployment.primaries().iter().all(|name| *name == primary) {
                    sleep(SECOND / 10).await;
                }
            };
            tokio::select! {
                biased;
                () = stays => panic!("the primary has moved"),
                () = inject_outages(deployment) => {}
            }
            deployment.assert_none_missing(&deployment.await_services(vec![Service::Write]).await);
            assert_eq!(deployment.counts.result_count("async write lost"), 0);
        });
    }
}

/// The outage is long enough for the backoffs of connections to reach their limits.
#[test]
#[ignore = "slow"]
fn outage_of_five_minutes_moves_no_primary() {
    for seed in [0, 2] {
        run(seed, async |deployment| {
            let primary = deployment.primaries()[0];
            deployment.members.iter().for_each(|member| deployment.inject(faults::KILL, member));
            sleep(300 * SECOND).await;
            deployment.heal(&deployment.names());
            sleep(20 * SECOND).await;
            assert_eq!(deployment.primaries(), [primary]);
            deployment.assert_none_missing(&deployment.await_services(vec![Service::Write]).await);
            assert_eq!(deployment.counts.result_count("async write lost"), 0);
        });
    }
}

#[test]
fn promises_expire_while_the_machine_is_suspended() {
    run(0, async |deployment| {
        let primary = deployment.primaries()[0];
        deployment.inject(faults::NO_MEMBERS, primary);
        sleep(4 * SECOND).await;
        assert_eq!(deployment.primaries(), [primary]);
        deployment.inject(faults::SUSPEND, primary);
        sleep(3 * SECOND).await;
        let successor = deployment.primaries();
        deployment.heal(&deployment.replicas);
        sleep(3 * SECOND).await;
        assert!(successor.len() == 1 && successor != [primary]);
        assert_eq!(deployment.primaries(), successor);
    });
}

#[test]
#[ignore = "slow"]
fn outages_are_recorded_with_their_length_and_effect() {
    for seed in [0, 2] {
        run(seed, async |deployment| {
            deployment.members.iter().for_each(|member| deployment.inject(faults::PAUSE, member));
            sleep(6 * SECOND).await;
            deployment.heal(&deployment.names());
            sleep(4 * SECOND).await;
            let query = || HistoryQuery::Range(HistoryRange::latest(100));
            let page = deployment.read_ledger(|ledger| ledger.read(query()).unwrap()).unwrap();
            let lapses = page.entries.iter().filter_map(|entry| match entry.event.kind {
                HistoryKind::LeaseLapsed { duration, downtime } => Some((duration, downtime)),
                _ => None,
            });
            let [(duration, downtime)] = Vec::from_iter(lapses)[..] else { panic!("{page:#?}") };
            assert!((4 * SECOND..8 * SECOND).contains(&duration), "{duration:?}");
            assert_eq!(downtime, if deployment.has_failsafe { Duration::ZERO } else { duration });
        });
    }
}
