//! Releases that the leader has acknowledged, but not committed.

use tokio::time::{Instant, sleep};

use super::super::machine::Process;
use super::super::{APPLICATION, OPERATOR, SECOND, faults, run};
use super::SYNC;
use crate::base::{Result, Token};
use crate::node::LockOptions;

fn try_acquire(process: &Process) -> Result<Token> {
    process.node.get().unwrap().session().try_acquire_token(b"report", &LockOptions::default())
}

#[test]
fn release_that_dies_with_the_leader_is_repeated_within_two_seconds() {
    run(SYNC, async |deployment| {
        let token = deployment.call(APPLICATION, try_acquire).await.unwrap();
        let leader = deployment.leader().unwrap().name;
        for member in deployment.members.into_iter().filter(|member| *member != leader) {
            deployment.network.cut(leader, member);
        }
        let release = move |process: &Process| {
            process.node.get().unwrap().session().release(b"report", token)
        };
        let start = Instant::now();
        deployment.call(APPLICATION, release).await.unwrap();
        assert!(start.elapsed() < SECOND / 50, "the release was not acknowledged early");
        deployment.inject(faults::KILL, leader);
        while deployment.call(OPERATOR, try_acquire).await.is_err() {
            assert!(start.elapsed() < 2 * SECOND, "the lock is still held");
            sleep(SECOND / 50).await;
        }
        assert!(start.elapsed() < 2 * SECOND, "{:?}", start.elapsed());
    });
}
