//! A short scenario in which the ledger makes most kinds of decisions, for `sim::recordings`.

use std::sync::Arc;

use tokio::time::sleep;

use super::super::EARLIEST_START_MS;
use super::{APPLICATION, Deployment, SECOND, faults, run};
use crate::base::thread;
use crate::ledger::schedules::{OverlapPolicy, RunScope, Schedule, Task};
use crate::orchestrator::{Handler, OrchestratorOptions};

const SLOW_JOB: &str = "slow";

pub fn run_every_feature(seed: u64) {
    run(seed, async |deployment| {
        start_slow_jobs(deployment);
        for tick_ms in [1_000, 1_000, 3_000, 2_000].map(|ms| EARLIEST_START_MS - 9_000 + ms) {
            deployment.operate(move |node| node.once(b"report", tick_ms).map(drop));
            sleep(SECOND / 10).await;
        }
        deployment.operate(|node| {
            node.granter(b"controller", 5 * SECOND, None)?.promote(b"lease", "a", None).map(drop)
        });
        sleep(6 * SECOND).await;
        for name in [APPLICATION, deployment.primaries()[0]] {
            deployment.inject(faults::PAUSE, name);
        }
        sleep(14 * SECOND).await;
    });
}

/// Starts jobs that outlast their interval, and some of which fail.
fn start_slow_jobs(deployment: &Deployment) {
    for process in deployment.processes().filter(|process| process.orchestrator.get().is_some()) {
        process.spawn(|process| {
            let handler = Handler::Blocking(Arc::new(|task| {
                thread::sleep(SECOND * 5 / 2);
                if task.tick_ms() % 3_000 == 0 { Err("failed".to_owned()) } else { Ok(()) }
            }));
            process.orchestrator.get().unwrap().register(SLOW_JOB, handler).unwrap();
        });
    }
    let policies = [OverlapPolicy::Skip, OverlapPolicy::Buffer(2), OverlapPolicy::CancelOther];
    for (number, overlap) in policies.into_iter().enumerate() {
        let schedule = Schedule {
            id: format!("slow{number}"),
            every_ms: 1_000,
            lease_ms: 3_000,
            overlap,
            scope: Some(RunScope::Singleton),
            tasks: vec![Task { kind: SLOW_JOB.to_owned(), ..Task::default() }],
            ..Schedule::default()
        };
        deployment.operate(move |node| {
            node.orchestrator(OrchestratorOptions::default())?.put(&schedule, None).map(drop)
        });
    }
}
