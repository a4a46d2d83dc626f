//! What a worker has to tell the ledger survives an outage. Every test counts the handlers that
//! start.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use super::super::super::machine::Process;
use super::super::super::{Deployment, SECOND, run};
use super::super::SYNC;
use super::workload::long_handler;
use crate::base::sync::lock;
use crate::base::thread;
use crate::orchestrator::{RunNow, Schedule};
use crate::store::crash_disk::CrashDisk;

/// The kinds of the handlers that have started, and of those that have succeeded.
#[derive(Default)]
struct Calls {
    started: Vec<&'static str>,
    succeeded: Vec<&'static str>,
}

impl Deployment {
    /// Gives `server` a handler for each kind, which takes that time unless it must stop.
    async fn add_handlers(
        &self,
        server: &str,
        kinds: &[(&'static str, Duration)],
        calls: &Arc<Mutex<Calls>>,
    ) {
        for &(kind, time) in kinds {
            let calls = calls.clone();
            let handler = long_handler(move |task| {
                lock(&calls).started.push(kind);
                if task.wait_stop(time) {
                    task.finish(Err("stopped".to_owned()));
                } else {
                    lock(&calls).succeeded.push(kind);
                }
            });
            let register = move |process: &Process| {
                process.orchestrator.get().unwrap().register(kind, handler)
            };
            self.call(server, register).await.unwrap();
        }
    }

    async fn start_run(&self, mut schedule: Value) {
        (schedule["id"], schedule["scope"]) = (json!("backup"), json!("singleton"));
        let start = move |process: &Process| {
            let orchestrator = process.orchestrator.get().unwrap();
            orchestrator.put_json(&schedule.to_string(), None)?;
            orchestrator.run_now("backup", &RunNow::default())
        };
        self.call("a", start).await.unwrap();
        sleep(SECOND / 2).await;
    }

    async fn stop_members_for(self: &Arc<Self>, time: Duration) {
        self.members.iter().for_each(|name| self.machine(name).kill(self, CrashDisk::kill_process));
        sleep(time).await;
        self.members.iter().for_each(|name| self.machine(name).boot(self));
    }
}

/// The longer outage outlasts the run's lease, as the worker counts it.
#[test]
fn task_that_succeeds_in_an_outage_never_runs_again() {
    let alone = json!([{"kind": "dump"}]);
    let chain = json!([{"kind": "dump"}, {"kind": "upload", "after": [{"task": "dump"}]}]);
    for (tasks, outage) in [(&chain, 5), (&chain, 16), (&alone, 16)] {
        run(SYNC, async |deployment| {
            let calls = Arc::default();
            let kinds = [("dump", SECOND), ("upload", 60 * SECOND)];
            deployment.add_handlers("a", &kinds, &calls).await;
            deployment.start_run(json!({"tasks": tasks, "lost_retries": 3})).await;
            deployment.stop_members_for(outage * SECOND).await;
            deployment.add_handlers("b", &kinds, &calls).await;
            sleep(4 * SECOND).await;
            let close = |process: &Process| process.orchestrator.get().unwrap().close(SECOND);
            deployment.call("a", close).await.unwrap();
            sleep(16 * SECOND).await;
            let started = &lock(&calls).started;
            assert_eq!(started.iter().filter(|kind| **kind == "dump").count(), 1, "{started:?}");
            assert_eq!(started.last() == Some(&"upload"), *tasks == chain, "{started:?}");
        });
    }
}

#[test]
fn handler_that_outlasts_its_lease_and_grace_period_in_an_outage_never_runs_again() {
    run(SYNC, async |deployment| {
        let starts = Arc::new(Mutex::new(0));
        let counted = starts.clone();
        let handler = long_handler(move |_| {
            *lock(&counted) += 1;
            thread::sleep(7 * SECOND);
        });
        let register =
            |process: &Process| process.orchestrator.get().unwrap().register("dump", handler);
        deployment.call("a", register).await.unwrap();
        let tasks = json!([{"kind": "dump", "idempotent": true}]);
        deployment.start_run(json!({"tasks": tasks, "lease_ms": 4_500, "grace_ms": 1_000})).await;
        deployment.stop_members_for(9 * SECOND).await;
        sleep(8 * SECOND).await;
        assert_eq!(*lock(&starts), 1);
    });
}

#[test]
fn run_survives_an_outage_over_two_renewals() {
    run(SYNC, async |deployment| {
        let calls = Arc::default();
        deployment.add_handlers("a", &[("dump", 31 * SECOND)], &calls).await;
        deployment.start_run(json!({"tasks": [{"kind": "dump"}], "lease_ms": 30_000})).await;
        sleep(9 * SECOND).await;
        deployment.stop_members_for(15 * SECOND).await;
        sleep(8 * SECOND).await;
        assert_eq!(lock(&calls).succeeded, ["dump"]);
    });
}

#[test]
fn run_whose_lease_ends_before_its_handler_starts_is_not_lost() {
    run(SYNC, async |deployment| {
        let is_first = AtomicBool::new(true);
        let precondition = Arc::new(move |_: &Schedule, _: &str| {
            if is_first.swap(false, SeqCst) {
                thread::sleep(5 * SECOND);
            }
            None
        });
        let add =
            |process: &Process| process.orchestrator.get().unwrap().add_precondition(precondition);
        deployment.call("a", add).await.unwrap();
        let calls = Arc::default();
        deployment.add_handlers("a", &[("dump", Duration::ZERO)], &calls).await;
        deployment.start_run(json!({"tasks": [{"kind": "dump"}], "lease_ms": 4_500})).await;
        deployment.stop_members_for(9 * SECOND).await;
        sleep(8 * SECOND).await;
        assert_eq!(lock(&calls).started, ["dump"]);
    });
}
