//! Whether the status and the readiness of a server tell what clients experience.

use tokio::time::sleep;

use super::super::database::Stream;
use super::super::{Deployment, GROUP, OPERATOR, SECOND, faults, run};
use super::{ASYNC, SYNC};
use crate::base::Status;
use crate::base::sync::lock;
use crate::ledger::replication::GroupConfig;

impl Deployment {
    pub(super) async fn is_ready(&self, name: &str) -> bool {
        self.call(name, |process| process.node.get().unwrap().not_ready().is_empty()).await
    }

    pub(super) async fn problems(&self) -> String {
        self.status().await.problem_summary().unwrap_or_default()
    }
}

#[test]
fn server_is_ready_only_with_the_data_of_its_group() {
    run(SYNC, async |deployment| {
        sleep(5 * SECOND).await;
        // Otherwise c would return as a spare.
        deployment.command(|groups| groups.alter(GROUP, GroupConfig::new().size(2))).await.unwrap();
        deployment.inject(faults::REMOVAL, "c");
        sleep(2 * SECOND).await;
        deployment.inject(faults::RESTART, "c");
        lock(&deployment.machine("c").log).lose(u64::MAX);
        sleep(8 * SECOND).await;
        assert!(!deployment.is_ready("c").await);
        deployment.heal(&deployment.names());
        deployment.assert_live(&mut deployment.names()).await;
        assert!(deployment.is_ready("c").await);
    });
}

#[test]
fn replica_stays_ready_in_a_switchover_an_outage_and_an_election() {
    run(ASYNC, async |deployment| {
        let stays_ready = async {
            while deployment.is_ready("c").await {
                sleep(SECOND / 100).await;
            }
        };
        let events = async {
            deployment.command(|groups| groups.switchover(GROUP, Some("b"), SECOND)).await.unwrap();
            assert_eq!(deployment.primaries(), ["b"]);
            sleep(SECOND).await;
            deployment.members.iter().for_each(|member| deployment.inject(faults::PAUSE, member));
            sleep(10 * SECOND).await;
            deployment.heal(&deployment.names());
            sleep(4 * SECOND).await;
            deployment.inject(faults::KILL, "b");
            deployment.await_write().await;
        };
        tokio::select! {
            biased;
            () = stays_ready => panic!("c is no longer ready"),
            () = events => {}
        }
    });
}

#[test]
fn replica_that_delays_every_write_is_named() {
    run(SYNC, async |deployment| {
        // A write waits for up to two round trips, which must stay within the lag limit of 1 s.
        deployment.network.set_latency("c", SECOND * 23 / 100);
        sleep(5 * SECOND).await;
        // A write that needs only one round trip is not slow enough, so look more than once.
        let mut problems = String::new();
        for _ in 0..5 {
            problems += &deployment.problems().await;
            sleep(SECOND / 2).await;
        }
        assert!(problems.contains("ms for c to confirm"), "{problems}");
        assert!(!problems.contains("for b"), "{problems}");
        deployment.heal(&deployment.names());
        deployment.assert_live(&mut deployment.names()).await;
    });
}

#[test]
fn fast_clock_of_the_raft_leader_is_named_and_the_advice_works() {
    run(SYNC, async |deployment| {
        let leader = deployment.leader().unwrap().name;
        deployment.machine(leader).clock.set_rate(1_050_000);
        sleep(20 * SECOND).await;
        assert!(deployment.primaries().is_empty());
        let problems = deployment.problems().await;
        assert!(problems.starts_with("two clocks disagree"), "{problems}");
        assert!(problems.contains("transfer-leadership"), "{problems}");
        let to = deployment.members.into_iter().find(|member| *member != leader);
        let transfer =
            deployment.call(OPERATOR, move |p| p.node.get().unwrap().transfer_leader(to));
        transfer.await.unwrap();
        deployment.assert_live(&mut deployment.names()).await;
    });
}

#[test]
fn primary_without_a_lease_is_named_only_while_it_serves() {
    run(SYNC, async |deployment| {
        deployment.inject(faults::NO_MEMBERS, "a");
        sleep(3 * SECOND).await;
        assert_eq!(deployment.primaries(), ["a"]);
        assert_eq!(deployment.status().await.primary.unwrap(), "a");
        deployment.heal(&deployment.names());
        deployment.assert_live(&mut deployment.names()).await;
        sleep(2 * SECOND).await;

        deployment.replicas.iter().for_each(|server| deployment.inject(faults::KILL, server));
        sleep(3 * SECOND).await;
        assert_eq!(deployment.status().await.primary, None);
        assert!(deployment.problems().await.starts_with("no known primary"));
    });
}

#[test]
fn paused_group_does_not_ask_for_a_server_that_is_running() {
    run(ASYNC, async |deployment| {
        deployment.command(|groups| groups.pause(GROUP)).await.unwrap();
        deployment.inject(faults::KILL, "a");
        sleep(5 * SECOND).await;
        assert!(deployment.problems().await.contains("start or repair a"));
        lock(&deployment.machine("a").log).lose(10);
        deployment.heal(&["a"]);
        sleep(4 * SECOND).await;
        let problem = deployment.status().await.problems.remove(0);
        assert!(!problem.message.contains("start or repair"), "{problem:?}");
        assert_eq!(problem.command.unwrap(), "tenure group resume orders");
        deployment.command(|groups| groups.resume(GROUP)).await.unwrap();
        deployment.await_write().await;
    });
}

#[test]
fn switchover_on_a_slow_cluster_needs_force_and_succeeds_only_with_an_open_gate() {
    run(ASYNC, async |deployment| {
        deployment.processes().for_each(|process| process.set_sync_time(SECOND * 6 / 5));
        sleep(12 * SECOND).await;
        let switch_over = |force| {
            deployment.command(move |g| g.force(force).switchover(GROUP, Some("b"), 20 * SECOND))
        };
        assert_eq!(switch_over(false).await.unwrap_err().status(), Status::Unsafe);
        assert_eq!(deployment.primaries(), ["a"]);
        match switch_over(true).await {
            Ok(_) => assert_eq!(deployment.primaries(), ["b"]),
            Err(error) => assert_ne!(error.status(), Status::Unsafe),
        }
    });
}

#[test]
fn primary_whose_stall_ends_during_the_election_keeps_its_writes() {
    run(ASYNC, async |deployment| {
        ["b", "c"].iter().for_each(|name| deployment.set_stream(name, Stream::Hung));
        sleep(SECOND).await;
        deployment.inject(faults::HUNG_WRITES, "a");
        let round = deployment.group().unwrap().round;
        while deployment.group().unwrap().round == round {
            sleep(SECOND / 100).await;
        }
        sleep(SECOND / 10).await;
        deployment.heal(&deployment.names());
        deployment.await_write().await;
        assert_eq!(deployment.counts.result_count("async write lost"), 0);
    });
}
