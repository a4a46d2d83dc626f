//! Real workers through outages, cuts, pauses, drains and restarts, at every phase of a run.
//!
//! The machines run nothing but members and orchestrators, with default settings. The handlers
//! write a journal, which the [`oracle`] judges.

mod faults;
mod fleet;
mod locks;
mod oracle;
mod scenarios;

use serde_json::{Value, json};

use self::fleet::{Fleet, Manner};
use super::super::super::counts::Counts;
use super::super::run_unbooted;
use crate::sweep::sweep;

/// Returns a task whose handler works for a random time in this range, in ms.
fn task(name: &str, manner: Manner, (from_ms, to_ms): (u64, u64)) -> Value {
    json!({"name": name, "kind": manner.kind(), "params": format!("{from_ms} {to_ms}")})
}

/// Makes each task wait for the one before it.
fn chain(mut tasks: Vec<Value>) -> Value {
    for at in 1..tasks.len() {
        let previous = tasks[at - 1]["name"].clone();
        tasks[at]["after"] = json!([{"task": previous}]);
    }
    tasks.into()
}

fn schedules() -> Vec<Value> {
    let single = |manner, times| json!([task("only", manner, times)]);
    let steps = ["stop", "copy", "start"].map(|name| task(name, Manner::Deaf, (1, 4_000)));
    let mut flaky = task(fleet::FAILS_ONCE, Manner::Deaf, (1, 3_000));
    flaky["retry"] = json!({"max": 1});
    let mut last = task("last", Manner::Coroutine, (1, 5_000));
    last["after"] = json!([{"task": fleet::FAILS_ONCE}, {"task": "beside"}]);
    let graph = json!([flaky, task("beside", Manner::Obedient, (1, 20_000)), last]);
    vec![
        json!({"id": "chain", "every_ms": 13_000, "tasks": chain(steps.to_vec())}),
        json!({
            "id": "short", "every_ms": 11_000, "lost_retries": 3,
            "tasks": single(Manner::Obedient, (1, 4_000)),
        }),
        json!({
            "id": "statement", "every_ms": 23_000, "lost_retries": 3,
            "tasks": single(Manner::Deaf, (1, 70_000)),
        }),
        json!({
            "id": "coroutine", "every_ms": 19_000, "lost_retries": 3,
            "tasks": single(Manner::Coroutine, (1, 50_000)),
        }),
        json!({
            "id": "graph", "every_ms": 17_000, "lost_retries": 3, "lease_ms": 30_000,
            "max_parallel_tasks": 2, "tasks": graph,
        }),
        json!({
            "id": "limited", "every_ms": 29_000, "lost_retries": 3, "max_runtime_ms": 18_000,
            "grace_ms": 4_000, "tasks": single(Manner::Deaf, (1, 40_000)),
        }),
    ]
}

#[test]
#[ignore = "slow"]
fn handlers_run_once_through_random_outages() {
    let totals = Counts::default();
    let runs = sweep(0..8, |seed| {
        let simulate = || {
            run_unbooted(seed, async |deployment| {
                let workers = &deployment.replicas[..1 + deployment.below(3) as usize];
                let fleet = Fleet::start(deployment, workers, deployment.below(3) == 0).await;
                for schedule in schedules() {
                    fleet.put(schedule).await;
                }
                for _ in 0..5 {
                    fleet.run_random_faults().await;
                }
                fleet.judge().await;
            })
        };
        let result = simulate();
        if seed % 31 == 0 {
            assert_eq!(result.hash, simulate().hash, "seed {seed} is not deterministic");
        }
        totals.merge(&result.counts);
    });
    println!("{runs} seeds; {totals}");
    if runs >= 50 {
        for counter in faults::COUNTERS.iter().chain(&oracle::COUNTERS) {
            assert!(totals.result_count(counter) > 0, "no `{counter}`");
        }
    }
}
