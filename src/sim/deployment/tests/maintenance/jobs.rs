//! Drains, shutdowns and bursts beside running jobs.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::super::super::machine::Process;
use super::super::super::{Deployment, OPERATOR, SECOND, run};
use super::super::SYNC;
use super::workload::{Workload, long_handler};
use crate::base::sync::lock;
use crate::base::{Status, thread};
use crate::ledger::schedules::{
    MisfirePolicy, OrchCounts, OrchestratorState, RunScope, Schedule, Task,
};
use crate::orchestrator::{Handler, RunNow};
use crate::store::crash_disk::CrashDisk;

const DAY: Duration = Duration::from_secs(86_400);
/// The seed of a deployment whose servers are its members.
const EMBEDDED: u64 = 3;

impl Deployment {
    fn job_counts(&self) -> OrchCounts {
        self.read_ledger(|ledger| ledger.with_orchestrator(OrchestratorState::counts)).unwrap()
    }

    /// Starts a run on `name` whose handler ignores the stop signal. Returns the run's ID.
    async fn start_deaf_job(&self, name: &str, time: Duration, grace: Duration) -> u64 {
        let start = move |process: &Process| {
            let orchestrator = process.orchestrator.get().unwrap();
            orchestrator.register("dump", long_handler(move |_| thread::sleep(time)))?;
            orchestrator.put(&singleton("dump", "dump", grace), None)?;
            orchestrator.run_now("dump", &RunNow::default())
        };
        let run = self.call(name, start).await.unwrap();
        sleep(SECOND).await;
        run
    }
}

fn singleton(id: &str, kind: &str, grace: Duration) -> Schedule {
    Schedule {
        id: id.to_owned(),
        grace_ms: grace.as_millis() as u32,
        scope: Some(RunScope::Singleton),
        tasks: vec![Task { kind: kind.to_owned(), ..Task::default() }],
        ..Schedule::default()
    }
}

#[test]
fn drained_node_gets_no_run_until_the_drain_is_undone() {
    run(SYNC, async |deployment| {
        let workload = Workload::start(deployment, false).await;
        for _ in 0..12 {
            workload.schedule(RunScope::Singleton, 5 * SECOND, 3 * SECOND, 8 * SECOND).await;
        }
        workload.drain("b").await;
        sleep(5 * SECOND).await;
        assert_eq!(workload.handlers_on("b"), 0);
        assert_eq!(workload.handlers_on("a") + workload.handlers_on("c"), 12);
        workload.undrain("b").await;
        sleep(7 * SECOND).await;
        let running = workload.handlers_on("b");
        let remaining = workload.try_drain("b", SECOND).await;
        assert!(running > 0 && remaining.len() == running, "{running}: {remaining:?}");
        assert!(remaining.iter().all(|line| line.starts_with("job long")), "{remaining:?}");
        workload.drain("b").await;
        workload.assert_nothing_lost().await;
    });
}

#[test]
#[ignore = "slow"]
fn evacuated_server_gets_no_run() {
    run(EMBEDDED, async |deployment| {
        let workload = Workload::start(deployment, false).await;
        for _ in 0..12 {
            workload.schedule(RunScope::Singleton, 5 * SECOND, 4 * SECOND, DAY).await;
        }
        workload.evacuate("b").await;
        sleep(6 * SECOND).await;
        assert_eq!(workload.handlers_on("a") + workload.handlers_on("c"), 12);
    });
}

#[test]
#[ignore = "slow"]
fn close_waits_beyond_the_grace_period_while_another_node_drives() {
    run(SYNC, async |deployment| {
        let is_driver = |process: &Process| {
            process.orchestrator.get().unwrap().status().unwrap()["is_driver"] == true
        };
        let mut driver = None;
        for name in deployment.replicas {
            driver = driver.or(deployment.call(name, is_driver).await.then_some(name));
        }
        let driver = driver.unwrap();
        let grace = Duration::from_millis(Schedule::default().grace_ms.into());
        let run = deployment.start_deaf_job(driver, grace + 5 * SECOND, grace).await;
        let close = |process: &Process| process.orchestrator.get().unwrap().close(120 * SECOND);
        deployment.call(driver, close).await.unwrap();
        assert!(deployment.job_ran_at().unwrap().elapsed() < 6 * SECOND);
        let other = deployment.replicas.into_iter().find(|name| *name != driver).unwrap();
        let read = move |process: &Process| {
            process.orchestrator.get().unwrap().query_json("run", "", run).unwrap()
        };
        assert_eq!(deployment.call(other, read).await["state"], "succeeded");
    });
}

#[test]
fn node_close_reports_a_handler_that_remains_and_still_hands_over() {
    run(EMBEDDED, async |deployment| {
        let primary = deployment.primaries()[0];
        let run = deployment.start_deaf_job(primary, DAY, SECOND).await;
        // The ledger then records the run as stuck, but its handler is still there.
        let cancel = move |process: &Process| process.orchestrator.get().unwrap().cancel(run, "");
        deployment.call(primary, cancel).await.unwrap();
        sleep(2 * SECOND).await;
        let start = Instant::now();
        let close = |process: &Process| process.node.get().unwrap().close(8 * SECOND);
        let error = deployment.call(primary, close).await.unwrap_err();
        assert!((4 * SECOND..8 * SECOND).contains(&start.elapsed()), "{:?}", start.elapsed());
        assert!(error.status() == Status::Timeout && error.message().contains("dump"), "{error}");
        assert!(deployment.await_write().await < SECOND);
        assert_eq!(deployment.status().await.recent.counts.failovers, 0);
    });
}

#[test]
fn burst_on_a_slow_cluster_is_paced_and_repeats_no_request() {
    const TABLES: usize = 400;
    run(SYNC, async |deployment| {
        let starts = Arc::new(Mutex::new(0));
        for name in deployment.replicas {
            let starts = starts.clone();
            let prepare = move |process: &Process| {
                let orchestrator = process.orchestrator.get().unwrap();
                let handler = Handler::Blocking(Arc::new(move |_| {
                    *lock(&starts) += 1;
                    Ok(())
                }));
                orchestrator.register("compact", handler)?;
                let table =
                    |n: usize| (format!("table{n}"), vec![["a", "b", "c"][n % 3].to_owned()]);
                orchestrator
                    .set_topology(Some(Arc::new(move |_| Ok((0..TABLES).map(table).collect()))))
            };
            deployment.call(name, prepare).await.unwrap();
        }
        let schedule = Schedule {
            scope: Some(RunScope::EachTarget { max_parallel: 0 }),
            every_ms: DAY.as_millis() as u64,
            anchor_ms: deployment.wall_ms() + 3_000,
            ..singleton("compact", "compact", SECOND)
        };
        let put = move |process: &Process| process.orchestrator.get().unwrap().put(&schedule, None);
        deployment.call("a", put).await.unwrap();
        sleep(2 * SECOND).await;
        deployment.processes().for_each(|process| process.set_sync_time(SECOND / 3));
        let (before, deadline) = (deployment.job_counts(), Instant::now() + 30 * SECOND);
        let mut claimed = before.claimed;
        while *lock(&starts) < TABLES {
            assert!(Instant::now() < deadline, "{} runs have started", lock(&starts));
            sleep(SECOND / 10).await;
            let earlier = std::mem::replace(&mut claimed, deployment.job_counts().claimed);
            assert!(claimed - earlier <= 64, "{} claims at once", claimed - earlier);
            // With so many targets, the state is too large to check itself.
            let check = OrchestratorState::check_invariants;
            deployment.read_ledger(|ledger| ledger.with_orchestrator(check)).unwrap();
        }
        let after = deployment.job_counts();
        assert!(after.renewals - before.renewals <= claimed - before.claimed + 1, "{after:?}");
        assert_eq!(after.stale_tokens, before.stale_tokens);
    });
}

#[test]
fn client_runs_no_tick_from_an_outage_before_it_started() {
    run(SYNC, async |deployment| {
        let each_node =
            RunScope::EachNode { max_parallel: 0, max_parallel_percent: 0, halt_after_failures: 0 };
        let put = |id: &str, scope| {
            let schedule = Schedule {
                scope: Some(scope),
                every_ms: 1_000,
                misfire: MisfirePolicy::RunAll(100),
                ..singleton(id, "late", SECOND)
            };
            deployment.call(OPERATOR, move |process: &Process| {
                let orchestrator = process.node.get().unwrap().orchestrator(Default::default());
                orchestrator.unwrap().put(&schedule, None).unwrap()
            })
        };
        put("old", each_node).await;
        for name in deployment.replicas {
            let close = |process: &Process| process.orchestrator.get().unwrap().close(SECOND);
            deployment.call(name, close).await.unwrap();
        }
        for name in deployment.members {
            deployment.machine(name).kill(deployment, CrashDisk::kill_process);
        }
        sleep(60 * SECOND).await;
        deployment.members.iter().for_each(|name| deployment.machine(name).boot(deployment));
        sleep(10 * SECOND).await;

        let (start_ms, ticks) = (deployment.wall_ms(), Arc::new(Mutex::new(Vec::new())));
        put("new", RunScope::Singleton).await;
        let started = ticks.clone();
        let handler = Handler::Blocking(Arc::new(move |task| {
            lock(&started).push((task.schedule().to_owned(), task.tick_ms()));
            Ok(())
        }));
        let work = move |process: &Process| {
            let orchestrator = process.node.get().unwrap().orchestrator(Default::default())?;
            process.orchestrator.get_or_init(|| orchestrator).register("late", handler)
        };
        deployment.call(OPERATOR, work).await.unwrap();
        sleep(5 * SECOND).await;
        let ticks = lock(&ticks);
        assert!(
            ["old", "new"].iter().all(|id| ticks.iter().any(|tick| tick.0 == *id)),
            "{ticks:?}"
        );
        assert!(ticks.iter().all(|(_, tick_ms)| *tick_ms >= start_ms), "{start_ms}: {ticks:?}");
    });
}

#[test]
fn one_wrong_member_and_all_workers_together_do_not_move_cluster_time() {
    for error_ms in [DAY.as_millis() as i64, -(DAY.as_millis() as i64)] {
        run(SYNC, async |deployment| {
            let wrong = deployment.members[0];
            for name in deployment.replicas.into_iter().chain([wrong]) {
                deployment.machine(name).clock.step_wall_clock(error_ms);
            }
            let transfer =
                move |process: &Process| process.node.get().unwrap().transfer_leader(Some(wrong));
            deployment.call(OPERATOR, transfer).await.unwrap();
            for is_member_down in [false, true] {
                if is_member_down {
                    let member = deployment.machine(deployment.members[1]);
                    member.kill(deployment, CrashDisk::kill_process);
                }
                lock(&deployment.job_starts).clear();
                let start_ms = deployment.wall_ms();
                sleep(21 * SECOND).await;
                let ticks =
                    Vec::from_iter(lock(&deployment.job_starts).iter().map(|s| s.0 - start_ms));
                assert!(ticks.len() >= 4, "{error_ms}: {ticks:?}");
                assert!(ticks.iter().all(|ms| (-5_000..21_100).contains(ms)), "{ticks:?}");
            }
        });
    }
}
