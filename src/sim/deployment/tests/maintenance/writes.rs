//! Planned changes of primary beside long writes.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::super::super::machine::Process;
use super::super::super::{Deployment, GROUP, SECOND, faults, run};
use super::super::{ASYNC, SYNC};
use super::workload::{STORES, Store, Workload};
use crate::base::sync::lock;
use crate::base::{Result, Status, thread};
use crate::gate::Verdict;
use crate::ledger::replication::GroupConfig;

/// The successor's lag and an ordinary write, between two ordinary writes.
const SHORT_PAUSE: Duration = Duration::from_millis(450);

impl Deployment {
    fn set_write_time(&self, time: Duration) {
        for process in self.processes() {
            if let Some(server) = process.server.get() {
                *lock(&server.database.write_time) = time;
            }
        }
    }

    /// Keeps a write in flight that the next drain of the group's gate waits for, for `time`.
    fn start_write_at_drain(self: &Arc<Self>, time: Duration) {
        let deployment = self.clone();
        self.machine(self.primaries()[0]).process().unwrap().spawn(move |process| {
            let server = process.server.get().unwrap();
            let mut permit = server.replica.gate().enter().unwrap();
            while let Ok(next) = server.replica.gate().enter() {
                permit = next;
                thread::sleep(Duration::from_millis(5));
            }
            thread::sleep(time);
            assert_eq!(server.commit(&deployment, process.name, permit), Some(Verdict::Held));
        });
    }
}

#[test]
fn evacuation_waits_for_a_long_write_and_says_so() {
    run(SYNC, async |deployment| {
        let workload = Workload::start(deployment, false).await;
        let primary = workload.writer_of(Store::Group);
        workload.start_write(Store::Group, 18 * SECOND);
        let watch = async {
            sleep(12 * SECOND).await;
            let problems = deployment.problems().await;
            assert!(problems.contains("waits for a long write"), "{problems}");
            assert!(!problems.contains("takes"), "{problems}");
            assert!(deployment.is_ready(primary).await, "a load balancer would stop the writes");
        };
        tokio::join!(workload.evacuate(primary), watch);
        sleep(SECOND).await;
        assert!(workload.take_longest_pause() < SHORT_PAUSE);
        assert!(!deployment.is_ready(primary).await);
        assert_eq!(deployment.problems().await, "");
    });
}

#[test]
fn operation_that_times_out_names_the_write_and_leaves_the_primary() {
    run(ASYNC, async |deployment| {
        let workload = Workload::start(deployment, false).await;
        let primary = workload.writer_of(Store::Group);
        workload.start_write(Store::Group, 9 * SECOND);
        let resign =
            |process: &Process| process.server.get().unwrap().replica.resign(None, 2 * SECOND);
        let errors = [
            deployment.command(|groups| groups.switchover(GROUP, None, 2 * SECOND)).await,
            deployment.call(primary, resign).await,
        ];
        for error in errors.map(Result::unwrap_err) {
            assert_eq!(error.status(), Status::Timeout);
            assert!(error.message().contains("long write"), "{error}");
        }
        assert_eq!(deployment.problems().await, "");
        let remaining = workload.try_drain(primary, 2 * SECOND).await.join("; ");
        assert!(remaining.contains("long write"), "{remaining}");
        workload.undrain(primary).await;
        sleep(5 * SECOND).await;
        assert_eq!(deployment.primaries(), [primary]);
        assert_eq!(deployment.problems().await, "");
    });
}

#[test]
fn drain_of_a_plain_gate_admits_writes_while_it_waits_for_a_long_one() {
    run(SYNC, async |deployment| {
        let workload = Workload::start(deployment, false).await;
        let holder = workload.writer_of(Store::PlainGate);
        workload.start_write(Store::PlainGate, 6 * SECOND);
        sleep(SECOND / 10).await;
        let remaining = workload.try_drain(holder, 2 * SECOND).await;
        assert!(remaining[0].starts_with("gate cache: "), "{remaining:?}");
        assert!(deployment.is_ready(holder).await);
        workload.drain(holder).await;
        assert!(!deployment.is_ready(holder).await);
        sleep(SECOND).await;
        assert_ne!(workload.writer_of(Store::PlainGate), holder);
        assert!(workload.take_longest_pause() < SHORT_PAUSE);
    });
}

#[test]
fn gate_reopens_for_a_write_that_outlasts_the_drain_which_is_no_fault() {
    run(SYNC, async |deployment| {
        let workload = Workload::start(deployment, false).await;
        // Shorter than the drain, which must not count towards it.
        let config = GroupConfig::new().failure_timeout(SECOND / 4);
        workload.admin(move |node| node.groups().alter(GROUP, config)).await;
        deployment.start_write_at_drain(4 * SECOND);
        workload.resign(workload.writer_of(Store::Group)).await;
        sleep(SECOND).await;
        let pause = workload.take_longest_pause();
        assert!((SECOND * 2 / 5..SECOND).contains(&pause), "{pause:?}");
        assert_eq!(deployment.status().await.recent.counts.failovers, 0);
    });
}

/// Runs `operation` while writes of `time` start at each `interval`.
async fn beside_writes<T>(
    workload: &Workload,
    (store, interval): (Store, Duration),
    time: impl Fn(&Deployment) -> Duration,
    operation: impl Future<Output = T>,
) -> T {
    let write = async {
        loop {
            workload.start_write(store, time(&workload.deployment));
            sleep(interval).await;
        }
    };
    let operate = async {
        sleep(2 * SECOND).await;
        operation.await
    };
    tokio::select! {
        () = write => unreachable!(),
        result = operate => result,
    }
}

/// Drains the server that writes to `store` within 30 s, in calls of 10 s.
fn drain_beside(seed: u64, store: Store, interval: Duration, time: fn(&Deployment) -> Duration) {
    run(seed, async move |deployment| {
        let workload = Workload::start(deployment, false).await;
        let server = workload.writer_of(store);
        let drain = async {
            for _ in 0..2 {
                workload.try_drain(server, 10 * SECOND).await;
            }
            workload.try_drain(server, 10 * SECOND).await
        };
        let remaining = beside_writes(&workload, (store, interval), time, drain).await;
        assert_eq!(remaining, [""; 0], "{store:?}");
    });
}

/// Requests a switchover with the command's default timeout, beside overlapping writes of `time`.
fn switch_over_beside(time: Duration, check: fn(Result<String>, Duration)) {
    run(SYNC, async move |deployment| {
        let workload = Workload::start(deployment, false).await;
        let switchover = deployment.command(|groups| groups.switchover(GROUP, None, 30 * SECOND));
        let result = beside_writes(&workload, (Store::Group, time / 3), |_| time, switchover).await;
        sleep(SECOND).await;
        check(result, workload.take_longest_pause());
    });
}

#[test]
fn switchover_completes_beside_writes_that_take_three_seconds() {
    switch_over_beside(3 * SECOND, |result, pause| {
        result.unwrap();
        assert!(pause < 3 * SECOND + SHORT_PAUSE, "{pause:?}");
    });
}

#[test]
#[ignore = "slow"]
fn switchover_names_its_setting_if_the_writes_exceed_it() {
    switch_over_beside(9 * SECOND, |result, pause| {
        assert!(result.unwrap_err().message().contains("switchover_timeout_ms (5"));
        assert!(pause < SHORT_PAUSE, "{pause:?}");
    });
}

#[test]
fn plain_gate_is_drained_beside_a_bulk_loader() {
    drain_beside(ASYNC, Store::PlainGate, 2 * SECOND, |_| 2 * SECOND);
}

#[test]
#[ignore = "slow"]
fn primary_is_drained_beside_a_bulk_loader() {
    drain_beside(SYNC, Store::Group, 2 * SECOND, |_| 2 * SECOND);
}

#[test]
#[ignore = "slow"]
fn server_whose_writes_all_take_about_a_second_is_drained() {
    for (seed, store) in [SYNC, ASYNC].into_iter().zip(STORES) {
        drain_beside(seed, store, SECOND / 20, |deployment| SECOND / 2 + deployment.up_to(SECOND));
    }
}

#[test]
#[ignore = "slow"]
fn server_whose_write_times_have_a_long_tail_is_drained() {
    // An exponential distribution with a mean of 200 ms.
    let exponential: fn(&Deployment) -> Duration =
        |deployment| (SECOND / 5).mul_f64(-deployment.up_to(SECOND).as_secs_f64().ln());
    let one_in_fifty: fn(&Deployment) -> Duration =
        |deployment| if deployment.below(50) == 0 { SECOND * 3 / 2 } else { Duration::ZERO };
    for time in [exponential, one_in_fifty] {
        STORES.into_iter().for_each(|store| drain_beside(ASYNC, store, SECOND / 150, time));
    }
}

#[test]
fn primary_whose_writes_all_take_seconds_has_a_warning_and_stays() {
    run(SYNC, async |deployment| {
        let workload = Workload::start(deployment, false).await;
        let primary = workload.writer_of(Store::Group);
        deployment.set_write_time(4 * SECOND);
        for _ in 0..24 {
            workload.start_write(Store::Group, Duration::ZERO);
            sleep(SECOND / 2).await;
        }
        let problems = deployment.problems().await;
        assert!(problems.contains(&format!("an ordinary write on {primary} takes")), "{problems}");
        deployment.set_write_time(Duration::ZERO);
        sleep(6 * SECOND).await;
        assert_eq!(deployment.problems().await, "");
        assert_eq!(deployment.primaries(), [primary]);
    });
}

// A shard's primary runs one for each read index.
#[test]
fn grace_periods_hide_no_unfinished_permit() {
    run(SYNC, async |deployment| {
        let holder = Workload::start(deployment, false).await.writer_of(Store::PlainGate);
        let check = |process: &Process| {
            let gate = process.plain_gate.get().unwrap();
            let finds_two = || {
                (0..12).any(|_| {
                    gate.write_times(std::iter::empty());
                    let has_two = gate.second_oldest_permit(SECOND) >= SECOND;
                    drop(gate.grace(SECOND / 100));
                    thread::sleep(SECOND / 4);
                    has_two
                })
            };
            let _first = gate.enter().unwrap();
            assert!(!finds_two());
            let _second = gate.enter().unwrap();
            assert!(finds_two());
        };
        deployment.call(holder, check).await;
    });
}

#[test]
fn close_drains_at_once_and_reports_the_write_that_it_cuts_off() {
    run(SYNC, async |deployment| {
        let primary = deployment.primaries()[0];
        let close = |process: &Process| {
            let replica = &process.server.get().unwrap().replica;
            let _long_write = replica.gate().enter().unwrap();
            replica.close(2 * SECOND)
        };
        let check = async {
            sleep(SECOND / 10).await;
            assert!(deployment.primaries().is_empty());
        };
        let (result, ()) = tokio::join!(deployment.call(primary, close), check);
        assert!(result.unwrap_err().message().contains("writes in flight of group orders"));
        deployment.await_write().await;
    });
}

#[test]
#[ignore = "slow"]
fn evacuation_does_not_delay_the_replacement_of_a_hung_primary() {
    run(SYNC, async |deployment| {
        let (primary, start) = (deployment.primaries()[0], Instant::now());
        deployment.inject(faults::HUNG_WRITES, primary);
        sleep(SECOND).await;
        deployment.operate(move |node| node.servers().evacuate(primary));
        deployment.await_write().await;
        assert!(start.elapsed() < 15 * SECOND, "{:?}", start.elapsed());
    });
}
