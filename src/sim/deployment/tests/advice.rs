//! What the status advises when a group cannot help itself, and whether the advice works.

use tokio::time::{Instant, sleep};

use super::super::machine::Process;
use super::super::{GROUP, SECOND, faults, run};
use super::{ASYNC, SYNC};
use crate::base::Status;
use crate::base::sync::lock;
use crate::ledger::replication::GroupConfig;
use crate::replication::ProblemCode;

#[test]
fn advice_after_an_outage_admits_what_the_ledger_cannot_know() {
    run(SYNC, async |deployment| {
        let old_disk = lock(&deployment.machine("b").log).clone();
        deployment.members.iter().for_each(|member| deployment.inject(faults::KILL, member));
        sleep(8 * SECOND).await;
        // To the ledger, these are the same as servers that keep running behind a partition.
        deployment.replicas.iter().for_each(|server| deployment.inject(faults::KILL, server));
        *lock(&deployment.machine("b").log) = old_disk;
        deployment.heal(&["t1", "t2", "t3", "b"]);
        sleep(18 * SECOND).await;

        let problem = deployment.status().await.problems.remove(0);
        for part in ["for any length of time", "(down) at least", "a may be serving on promises"] {
            assert!(problem.message.contains(part), "{}", problem.message);
        }
        assert_eq!(problem.command.unwrap(), "tenure group accept-loss orders b --force");
        let accept = |force| {
            deployment.command(move |groups| groups.force(force).accept_loss(GROUP, None, SECOND))
        };
        assert_eq!(accept(false).await.unwrap_err().status(), Status::Unsafe);
        let dropped = deployment.command(|groups| groups.drop(GROUP)).await;
        assert_eq!(dropped.unwrap_err().status(), Status::Unsafe);
        assert_eq!(accept(true).await.unwrap(), "b");
        assert!(deployment.status().await.last_loss.is_some());
    });
}

#[test]
#[ignore = "slow"]
fn full_disks_cause_one_election_per_lease_and_no_advice_to_accept_a_loss() {
    run(ASYNC, async |deployment| {
        deployment.inject(faults::NO_SPACE, "a");
        sleep(45 * SECOND).await;
        let events = deployment.group_events().unwrap().len();
        let mut rounds = Vec::new();
        for _ in 0..80 {
            sleep(SECOND).await;
            rounds.push(deployment.group().unwrap().round);
            let problem = deployment.status().await.problems.remove(0);
            assert_eq!(problem.command, None);
            let has_error = problem.message.contains("no space left on device");
            let has_wait = problem.message.contains("longest wait: retry");
            assert!(has_error && has_wait || problem.code != ProblemCode::Electing, "{problem:?}");
        }
        rounds.dedup();
        assert!(rounds.len() <= 41, "{rounds:?}");
        assert_eq!(deployment.group_events().unwrap()[events..], []);
        deployment.heal(&deployment.names());
        assert!(deployment.await_write().await < 15 * SECOND);
    });
}

#[test]
fn slow_cluster_is_reported_before_a_crash_and_a_longer_lease_helps() {
    run(ASYNC, async |deployment| {
        deployment.processes().for_each(|process| process.set_sync_time(SECOND * 6 / 5));
        sleep(12 * SECOND).await;
        let problems = deployment.status().await.problems;
        let problem = problems.iter().find(|problem| problem.code == ProblemCode::LeaseTooShort);
        let command = problem.and_then(|problem| problem.command.as_deref());
        assert_eq!(command, Some("tenure group alter orders --lease-ttl 10"), "{problems:?}");
        let config = GroupConfig::new().lease_ttl(10 * SECOND);
        deployment.command(|groups| groups.alter(GROUP, config)).await.unwrap();
        deployment.inject(faults::KILL, "a");
        sleep(10 * SECOND).await;
        deployment.await_write().await;
    });
}

#[test]
#[ignore = "slow"]
fn group_with_embedded_members_restarts_without_any_one_server() {
    for (seed, absent) in [(1, "a"), (1, "b"), (1, "c"), (3, "a"), (3, "b"), (3, "c")] {
        run(seed, async move |deployment| {
            deployment.command(|groups| groups.pause(GROUP)).await.unwrap();
            for name in deployment.replicas {
                let start = Instant::now();
                let close = |process: &Process| {
                    process.server.get().unwrap().replica.close(30 * SECOND)?;
                    process.node.get().unwrap().close(30 * SECOND)
                };
                deployment.call(name, close).await.unwrap();
                assert!(start.elapsed() < 3 * SECOND, "{name}: {:?}", start.elapsed());
                deployment.inject(faults::KILL, name);
            }
            deployment.heal(&deployment.others(absent));
            deployment.command(|groups| groups.resume(GROUP)).await.unwrap();
            deployment.await_write().await;
            assert_eq!(deployment.counts.result_count("async write lost"), 0);
        });
    }
}
