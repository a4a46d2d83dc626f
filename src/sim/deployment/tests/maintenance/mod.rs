//! Routine operations while long writes and jobs are running. There are no faults, so the user must
//! lose nothing.

mod jobs;
mod operations;
mod results;
mod shop;
mod workload;
mod writes;

use std::collections::BTreeMap;
use std::time::Duration;

use self::operations::Operation;
use self::workload::Workload;
use super::super::{SECOND, VARIANTS, run};
use crate::ledger::schedules::RunScope;
use crate::sweep::sweep;

/// Performs operations beside jobs that take `job_time`. Returns the pause of each.
fn maintain(
    seed: u64,
    job_time: Duration,
    choose: fn(&Workload) -> Vec<Operation>,
) -> Vec<(Operation, Duration)> {
    let mut pauses = Vec::new();
    run(seed, async |deployment| {
        let workload = Workload::start(deployment, true).await;
        for _ in 0..4 {
            let first = SECOND + deployment.up_to(job_time);
            workload.schedule(RunScope::Singleton, job_time, first, job_time * 3 / 2).await;
        }
        let each_node =
            RunScope::EachNode { max_parallel: 0, max_parallel_percent: 0, halt_after_failures: 0 };
        workload.schedule(each_node, job_time / 2, job_time, 400 * SECOND).await;
        workload.deploy().await;
        for operation in choose(&workload) {
            pauses.push((operation, workload.perform(operation).await));
        }
        workload.assert_nothing_lost().await;
    });
    pauses
}

#[test]
#[ignore = "slow"]
fn random_operations_cost_nothing() {
    let mut totals = BTreeMap::<_, (u32, Duration)>::new();
    sweep(0..VARIANTS.len() as u64 / 2, |seed| {
        let choose = |workload: &Workload| {
            (0..10).map(|_| workload.deployment.choose(&Operation::ALL)).collect()
        };
        for (operation, pause) in maintain(seed, 120 * SECOND, choose) {
            let (count, longest) = totals.entry(operation).or_default();
            (*count, *longest) = (*count + 1, pause.max(*longest));
        }
    });
    for (operation, (count, longest)) in totals {
        println!("{operation:?}: {count} times, longest pause {longest:?}");
    }
}

#[test]
fn a_few_operations_cost_nothing() {
    let choose = |_: &Workload| {
        vec![
            Operation::AclChange,
            Operation::ServerRestart,
            Operation::Deployment,
            Operation::Evacuation,
        ]
    };
    maintain(3, 20 * SECOND, choose);
}
