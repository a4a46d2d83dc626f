//! Switchovers and failovers to replicas that have the log, but need time to apply it.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::super::database::Stream;
use super::super::machine::Process;
use super::super::{Deployment, GROUP, OPERATOR, SECOND, faults, run, run_release};
use super::{ASYNC, SYNC};
use crate::base::simulated_machine::SimulatedRelease;
use crate::base::sync::lock;
use crate::base::{FeatureLevel, Result, Status};
use crate::ledger::Ledger;

const MINUTE: Duration = Duration::from_secs(60);
/// The writers pause for up to 400 ms by themselves.
const OWN_PAUSE: Duration = SECOND;

impl Deployment {
    /// Lets `b` and `c` apply each record this long after they have received it.
    fn delay_applying(&self, b: Duration, c: Duration) {
        for (name, delay) in [("b", b), ("c", c)] {
            self.with_database(name, |database| *lock(&database.apply_delay) = Some(delay));
        }
    }

    async fn switch_over(&self, to: Option<&'static str>, timeout: Duration) -> Result<String> {
        self.command(move |groups| groups.switchover(GROUP, to, timeout)).await
    }

    /// Returns the longest time since `from_ms` in which no write was admitted and acknowledged.
    async fn longest_pause(&self, from_ms: u64) -> Duration {
        let to_ms = self.cluster_time_ms();
        self.await_write().await;
        Duration::from_millis(lock(&self.write_times).longest_pause_ms(from_ms, to_ms))
    }

    async fn evacuate_primary(&self) {
        let evacuate = |process: &Process| process.node.get().unwrap().servers().evacuate("a");
        self.call(OPERATOR, evacuate).await.unwrap();
    }

    async fn await_evacuation(&self, timeout: Duration) -> Result<()> {
        let wait = move |p: &Process| p.node.get().unwrap().servers().wait("a", timeout);
        self.call(OPERATOR, wait).await
    }
}

/// Runs a scenario in both modes, after `b` and `c` have had these delays for 3 s.
fn with_delays(
    b: Duration,
    c: Duration,
    scenario: impl AsyncFn(&Arc<Deployment>) + Clone + Send + 'static,
) {
    for seed in [SYNC, ASYNC] {
        let scenario = scenario.clone();
        run(seed, async move |deployment| {
            deployment.delay_applying(b, c);
            sleep(3 * SECOND).await;
            scenario(deployment).await;
        });
    }
}

#[test]
fn primary_keeps_serving_while_no_successor_is_ready() {
    with_delays(MINUTE, MINUTE, async |deployment| {
        let (from_ms, epoch) = (deployment.cluster_time_ms(), deployment.status().await.epoch);
        let error = deployment.switch_over(None, 8 * SECOND).await.unwrap_err();
        assert_eq!(error.status(), Status::Timeout, "{error}");
        assert!(error.message().contains("to apply the log"), "{error}");
        let status = deployment.status().await;
        assert!(status.replicas[1].apply_lag.is_some_and(|lag| lag > 7 * SECOND), "{status:?}");

        // The request has ended with its command.
        deployment.delay_applying(Duration::ZERO, Duration::ZERO);
        sleep(4 * SECOND).await;
        assert!(deployment.longest_pause(from_ms).await < OWN_PAUSE);
        let status = deployment.status().await;
        assert_eq!((status.epoch, status.problem_summary()), (epoch, None));
    });
}

#[test]
fn switchover_outlasts_a_backlog_that_begins_with_it() {
    with_delays(Duration::ZERO, Duration::ZERO, async |deployment| {
        let from_ms = deployment.cluster_time_ms();
        deployment.delay_applying(MINUTE, MINUTE);
        sleep(SECOND / 2).await;
        let recover = async {
            sleep(8 * SECOND).await;
            deployment.delay_applying(Duration::ZERO, MINUTE);
        };
        let (result, ()) = tokio::join!(deployment.switch_over(Some("b"), 20 * SECOND), recover);
        assert_eq!(result.unwrap(), "b");
        assert!(deployment.longest_pause(from_ms).await < OWN_PAUSE);
    });
}

#[test]
fn switchover_succeeds_under_constant_load() {
    for delay in [Duration::ZERO, SECOND / 10, 2 * SECOND] {
        with_delays(delay, delay, async move |deployment| {
            let (from_ms, start) = (deployment.cluster_time_ms(), Instant::now());
            deployment.switch_over(None, 20 * SECOND).await.unwrap();
            assert!(start.elapsed() < 5 * delay + SECOND, "{delay:?}: {:?}", start.elapsed());
            assert!(deployment.longest_pause(from_ms).await < delay + OWN_PAUSE);
        });
    }
}

#[test]
fn every_change_of_primary_prefers_a_ready_replica() {
    for change in ["switchover", "evacuation", "close", "crash"] {
        with_delays(MINUTE, Duration::ZERO, async move |deployment| {
            deployment.with_database("a", |database| *lock(&database.has_clients) = false);
            sleep(2 * SECOND).await;
            match change {
                "switchover" => _ = deployment.switch_over(None, SECOND).await.unwrap(),
                "evacuation" => deployment.evacuate_primary().await,
                "close" => deployment.call("a", Process::close).await,
                _ => deployment.inject(faults::KILL, "a"),
            }
            sleep(4 * SECOND).await;
            assert_eq!(deployment.primaries(), ["c"], "{change}");
        });
    }
}

#[test]
fn successor_without_an_apply_lag_is_preferred_among_the_ready() {
    for is_evacuation in [true, false] {
        with_delays(4 * SECOND, Duration::ZERO, async move |deployment| {
            sleep(12 * SECOND).await;
            assert_eq!(deployment.group().unwrap().replicas[1].readiness, Some(true));
            if is_evacuation {
                deployment.evacuate_primary().await;
            } else {
                deployment.switch_over(None, SECOND).await.unwrap();
            }
            sleep(SECOND).await;
            assert_eq!(deployment.primaries(), ["c"]);
        });
    }
}

#[test]
fn evacuation_says_what_it_waits_for_and_then_completes() {
    with_delays(MINUTE, MINUTE, async |deployment| {
        let from_ms = deployment.cluster_time_ms();
        deployment.evacuate_primary().await;
        let error = deployment.await_evacuation(7 * SECOND).await.unwrap_err();
        assert!(error.message().contains("to apply the log"), "{error}");
        deployment.delay_applying(MINUTE, Duration::ZERO);
        deployment.await_evacuation(5 * SECOND).await.unwrap();
        assert!(deployment.longest_pause(from_ms).await < OWN_PAUSE);
        assert_eq!(deployment.primaries(), ["c"]);
    });
}

#[test]
fn close_and_forced_switchover_do_not_wait_until_a_replica_is_ready() {
    for is_close in [true, false] {
        with_delays(7 * SECOND, 7 * SECOND, async move |deployment| {
            if is_close {
                deployment.call("a", Process::close).await;
            } else {
                let forced = deployment.command(|g| g.force(true).switchover(GROUP, None, MINUTE));
                forced.await.unwrap();
            }
            deployment.await_write().await;
            let counts = deployment.status().await.recent.counts;
            assert_eq!((counts.switchovers, counts.failovers), (1, 0));
        });
    }
}

#[test]
fn failover_elects_the_furthest_log_although_another_is_ready() {
    run(ASYNC, async |deployment| {
        deployment.delay_applying(7 * SECOND, Duration::ZERO);
        sleep(3 * SECOND).await;
        deployment.set_stream("c", Stream::Hung);
        sleep(SECOND).await;
        deployment.inject(faults::KILL, "a");
        sleep(10 * SECOND).await;
        assert_eq!(deployment.primaries(), ["b"]);
    });
}

#[test]
fn waiting_switchover_succeeds_if_a_forced_one_has_the_same_successor() {
    with_delays(7 * SECOND, 7 * SECOND, async |deployment| {
        let forced = async {
            sleep(SECOND).await;
            deployment.command(|g| g.force(true).switchover(GROUP, Some("b"), MINUTE)).await
        };
        let (waiting, forced) = tokio::join!(deployment.switch_over(Some("b"), MINUTE), forced);
        assert_eq!([waiting.unwrap(), forced.unwrap()], ["b", "b"]);
    });
}

#[test]
fn waiting_switchover_does_not_depose_a_later_primary() {
    with_delays(7 * SECOND, 7 * SECOND, async |deployment| {
        let crash = async {
            sleep(SECOND).await;
            deployment.inject(faults::KILL, "a");
        };
        let (result, ()) = tokio::join!(deployment.switch_over(None, MINUTE), crash);
        assert_eq!(result.map_err(|error| error.status()), Err(Status::Cancelled));
        deployment.await_write().await;
        sleep(3 * SECOND).await;
        assert_eq!(deployment.status().await.recent.counts.switchovers, 0);
    });
}

/// A member of release 0.3 drops the report, so the others must not act on it.
#[test]
fn ledger_below_level_4_ignores_how_far_a_log_is_applied() {
    let level = FeatureLevel(3);
    run_release(SYNC, SimulatedRelease::AtLevel(level), async move |deployment| {
        deployment.delay_applying(MINUTE, MINUTE);
        sleep(4 * SECOND).await;
        assert!(deployment.group().unwrap().replicas.iter().all(|r| r.readiness.is_none()));
        assert!(deployment.status().await.replicas.iter().all(|r| r.apply_lag.is_none()));
        assert_eq!(deployment.read_ledger(Ledger::level), Some(level));
    });
}
