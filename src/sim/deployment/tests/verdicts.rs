//! Requests that change nothing, and primaries that serve many requests on one thread. All threads
//! of a simulation share one slot of permit counters, as the requests of an event loop do.

use tokio::time::sleep;

use super::super::database::Stream;
use super::super::registers::Request;
use super::super::{Deployment, SECOND, faults, run};
use super::{ASYNC, SYNC};
use crate::base::sync::lock;
use crate::base::thread;
use crate::gate::{LogAccess, Verdict};

impl Deployment {
    fn hang_replication(&self) {
        for name in self.replicas {
            self.with_process(name, |process| {
                *lock(&process.server.get().unwrap().database.stream) = Stream::Hung;
            });
        }
    }
}

#[test]
fn retry_is_not_acknowledged_before_its_first_attempt_is_replicated() {
    run(SYNC, async |deployment| {
        let primary = deployment.primaries()[0];
        let execute = async |request| {
            let shared = deployment.clone();
            deployment
                .call(primary, move |process| process.server.get()?.execute(&shared, 0, request))
                .await
        };
        assert_eq!(execute(Request::Set(1)).await, Some(Verdict::Held));
        assert_eq!(execute(Request::Set(1)).await, Some(Verdict::Held));
        deployment.hang_replication();
        sleep(SECOND).await;
        for request in [Request::Delete, Request::Delete, Request::Get] {
            assert_eq!(execute(request).await, Some(Verdict::Uncertain));
        }
    });
}

#[test]
fn other_requests_do_not_hide_a_broken_disk() {
    // No replica ever confirms the highest offset, so in `sync` mode a request is always waiting.
    for (seed, fault, offset) in [
        (SYNC, faults::HUNG_WRITES, u64::MAX),
        (ASYNC, faults::HUNG_WRITES, 1),
        (SYNC, faults::FAILING_WRITES, 1),
    ] {
        run(seed, async move |deployment| {
            let primary = deployment.primaries()[0];
            deployment.inject(fault, primary);
            deployment.machine(primary).process().unwrap().spawn(move |process| {
                while let Ok(permit) = process.server.get().unwrap().replica.gate().enter() {
                    permit.finish_async(LogAccess::Observed(offset), SECOND, drop);
                    thread::sleep(SECOND / 5);
                }
            });
            sleep(SECOND).await;
            deployment.await_write().await;
            assert_ne!(deployment.primaries(), [primary]);
        });
    }
}

#[test]
fn slow_and_overlapping_requests_are_no_fault() {
    run(SYNC, async |deployment| {
        let process = deployment.machine(deployment.primaries()[0]).process().unwrap();
        let gate = process.server.get().unwrap().replica.gate();
        let slow = gate.enter().unwrap();
        sleep(15 * SECOND).await;
        assert_eq!(gate.check(), Ok(slow.epoch()));
        let overlapping = async {
            let mut _open = slow;
            for _ in 0..15 {
                _open = gate.enter().unwrap();
                sleep(SECOND).await;
            }
        };
        tokio::join!(biased; deployment.be_quiet(15 * SECOND), overlapping);
    });
}
