//! Errors and shutdowns without a quorum.

use tokio::time::{Instant, sleep};

use super::super::machine::Process;
use super::super::{APPLICATION, GROUP, OPERATOR, SECOND, faults, run};
use super::SYNC;
use crate::node::LockOptions;

#[test]
fn every_kind_of_process_closes_within_two_seconds() {
    run(SYNC, async |deployment| {
        let leader = deployment.leader().unwrap().name;
        for member in deployment.members.into_iter().filter(|member| *member != leader) {
            deployment.inject(faults::KILL, member);
        }
        for name in [leader, "b", "a", APPLICATION] {
            let start = Instant::now();
            deployment.call(name, Process::close).await;
            // A member can tell that the others have exited.
            let limit = if name == leader { SECOND / 4 } else { 2 * SECOND };
            assert!(start.elapsed() <= limit, "{name}: {:?}", start.elapsed());
            deployment.inject(faults::KILL, name);
        }
    });
}

#[test]
fn close_waits_for_a_slow_handover_while_the_cluster_answers() {
    run(SYNC, async |deployment| {
        deployment.stall_primary(3 * SECOND);
        let close = |process: &Process| process.server.get().unwrap().replica.close(30 * SECOND);
        let start = Instant::now();
        deployment.call("a", close).await.unwrap();
        assert!(start.elapsed() >= 3 * SECOND);
        deployment.await_write().await;
        assert_eq!(deployment.status().await.recent.counts.failovers, 0);
    });
}

#[test]
fn errors_say_that_there_is_no_quorum() {
    for is_leader in [true, false] {
        run(SYNC, async move |deployment| {
            let leader = deployment.leader().unwrap().name;
            let members = deployment.members.into_iter();
            let survivor = members.clone().find(|name| (*name == leader) == is_leader).unwrap();
            members
                .filter(|name| *name != survivor)
                .for_each(|name| deployment.inject(faults::KILL, name));
            sleep(SECOND / 10).await;
            for name in [survivor, OPERATOR] {
                let errors = deployment.call(name, |process| {
                    let node = process.node.get().unwrap();
                    let options = LockOptions::default();
                    [
                        node.groups().status(GROUP).unwrap_err(),
                        node.groups().pause(GROUP).unwrap_err(),
                        node.session().acquire(b"free", &options, Some(SECOND)).err().unwrap(),
                    ]
                });
                for error in errors.await {
                    let message = error.message();
                    assert!(message.contains("quorum") && !message.contains('{'), "{message}");
                }
            }
        });
    }
}
