//! What a proven exit speeds up, and what it must not.

use tokio::time::{Instant, sleep};

use super::super::database::Stream;
use super::super::{SECOND, faults, run};

/// Seeds of deployments that have failsafe, and a dedicated member beside each server.
const SYNC: u64 = 4;
const ASYNC: u64 = 22;

#[test]
fn retried_fatal_request_spares_the_last_server() {
    run(ASYNC, async |deployment| {
        let end = Instant::now() + SECOND * 3 / 2;
        while Instant::now() < end {
            deployment.primaries().iter().for_each(|name| deployment.inject(faults::KILL, name));
            sleep(SECOND / 20).await;
        }
        assert_eq!(deployment.counts.result_count("kill"), 2);
        deployment.heal(&deployment.names());
        assert!(deployment.await_write().await < 2 * SECOND);
    });
}

#[test]
fn primary_with_a_backlog_is_awaited_for_its_lease() {
    for restarts in [true, false] {
        run(ASYNC, async move |deployment| {
            ["b", "c"].iter().for_each(|name| deployment.set_stream(name, Stream::Hung));
            sleep(3 * SECOND).await;
            deployment.inject(faults::KILL, "a");
            deployment.heal(&["b", "c"]);
            sleep(SECOND).await;
            if restarts {
                deployment.heal(&["a"]);
            }
            assert!(deployment.await_write().await < 2 * SECOND);
            assert_eq!(deployment.counts.result_count("async write lost") == 0, restarts);
        });
    }
}

#[test]
fn replica_that_has_exited_delays_no_write() {
    run(SYNC, async |deployment| {
        assert!(deployment.group().unwrap().is_armed());
        deployment.inject(faults::KILL, "c");
        assert!(deployment.await_write().await <= SECOND * 6 / 10);
    });
}
