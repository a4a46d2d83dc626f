//! Schedules with enough targets for an agenda.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::base::work;
use crate::ledger::schedules::{
    ChangeCursor, KnownTargets, OrchQuery, OrchQueryResult, RunScope, Schedule, ScheduleSummary,
    Task,
};
use crate::orchestrator::{RunNow, Simulation, TaskContext};

const PERIOD_MS: u64 = 60_000;
/// 2026-01-01T00:01:00Z.
const FIRST_TICK_MS: u64 = 1_767_225_660_000;

fn target(number: usize) -> String {
    format!("t{number:04}")
}

/// The first `stranded` targets are on a node that has no worker.
fn simulate(targets: usize, stranded: usize, max_parallel: u32, jitter_ms: u64) -> Simulation {
    let simulation = Simulation::new(FIRST_TICK_MS - 1_000, 7).unwrap();
    let node = move |number| if number < stranded { "gone" } else { "sim" };
    let list = Vec::from_iter((0..targets).map(|at| (target(at), vec![node(at).to_owned()])));
    simulation.orchestrator().set_topology(Some(Arc::new(move |_| Ok(list.clone())))).unwrap();
    simulation.handle("work").unwrap();
    let schedule = Schedule {
        id: "s".to_owned(),
        every_ms: PERIOD_MS,
        scope: Some(RunScope::EachTarget { max_parallel }),
        jitter_ms,
        tasks: vec![Task { kind: "work".to_owned(), ..Task::default() }],
        ..Schedule::default()
    };
    simulation.orchestrator().put(&schedule, None).unwrap();
    simulation
}

/// Returns the next task before the tick that follows `tick_ms`.
fn next_task(simulation: &Simulation, tick_ms: u64) -> Option<TaskContext> {
    simulation.next_task(tick_ms + PERIOD_MS - 1)
}

/// Finishes the tasks until the next tick. Returns their targets, in order.
fn run_tick(simulation: &Simulation, tick_ms: u64) -> Vec<String> {
    let finish = |task: TaskContext| {
        task.finish(Ok(()));
        task.target().to_owned()
    };
    std::iter::from_fn(|| next_task(simulation, tick_ms)).map(finish).collect()
}

#[test]
fn cost_of_a_tick_is_proportional_to_its_targets() {
    for case @ (is_half_stranded, max_parallel, jitter_ms) in
        [(false, 0, 0), (false, 4, 0), (false, 0, 3_000), (true, 4, 0)]
    {
        let [small, large] = [160, 640].map(|targets| {
            let stranded = if is_half_stranded { targets / 2 } else { 0 };
            let simulation = simulate(targets, stranded, max_parallel, jitter_ms);
            let (mut ran, steps) = work::measure(|| run_tick(&simulation, FIRST_TICK_MS));
            ran.sort();
            assert_eq!(ran, Vec::from_iter((stranded..targets).map(target)), "{case:?}");
            steps
        });
        assert!(large <= 7 * small, "{case:?}: cost grew from {small} to {large} steps");
    }
}

#[test]
fn targets_take_turns_across_a_pause_a_manual_run_and_the_next_tick() {
    let simulation = simulate(200, 0, 1, 0);
    let orchestrator = simulation.orchestrator();
    for number in 0..10 {
        let task = next_task(&simulation, FIRST_TICK_MS).unwrap();
        assert_eq!(task.target(), target(number));
        task.finish(Ok(()));
    }
    orchestrator.pause(Some("s"), "", (FIRST_TICK_MS + 10_000) as i64).unwrap();
    assert!(simulation.next_task(FIRST_TICK_MS + 9_999).is_none());
    let task = next_task(&simulation, FIRST_TICK_MS).unwrap();
    orchestrator.run_now("s", &RunNow { target: target(0), ..RunNow::default() }).unwrap();
    task.finish(Ok(()));
    let order = Vec::from_iter((11..200).chain([0]).map(target));
    assert_eq!(run_tick(&simulation, FIRST_TICK_MS), order);
    // The target whose latest run was created first goes first.
    let order = Vec::from_iter((1..11).chain([0]).chain(11..200).map(target));
    assert_eq!(run_tick(&simulation, FIRST_TICK_MS + PERIOD_MS), order);
}

#[test]
fn status_counts_the_waiting_targets_that_were_not_evaluated() {
    let simulation = simulate(300, 290, 0, 0);
    for _ in 0..10 {
        next_task(&simulation, FIRST_TICK_MS).unwrap().finish(Ok(()));
    }
    assert!(simulation.next_task(FIRST_TICK_MS + 1_000).is_none());
    assert_eq!(simulation.orchestrator().status().unwrap()["waiting"]["worker"], 290);
}

#[test]
fn summary_is_partial_only_if_the_copy_knows_all_other_targets() {
    let simulation = simulate(200, 0, 1, 0);
    let read = |known: Option<KnownTargets>| -> ScheduleSummary {
        let query = OrchQuery::Changes(ChangeCursor::default(), known.map(|known| vec![known]));
        let result = simulation.orchestrator().query(query).unwrap();
        let OrchQueryResult::Changes(mut changes) = result else { unreachable!("{result:?}") };
        changes.schedules.remove(0)
    };
    next_task(&simulation, FIRST_TICK_MS).unwrap().finish(Ok(()));
    let copy = read(None);
    let _second = next_task(&simulation, FIRST_TICK_MS).unwrap();
    let known = |number: usize| {
        let proposed = BTreeSet::from([target(number)]);
        KnownTargets {
            schedule: "s".to_owned(),
            revision: copy.revision,
            answers: copy.listing.answers,
            digest: KnownTargets::digest(&copy.watermarks, &proposed),
            proposed,
        }
    };
    let partial = read(Some(known(1)));
    assert_eq!(Vec::from_iter(partial.watermarks), [(target(1), FIRST_TICK_MS as i64)]);
    assert_eq!((partial.is_partial, partial.listing.targets), (Some(true), None));
    for wrong in [
        known(2),
        KnownTargets { revision: copy.revision + 1, ..known(1) },
        KnownTargets { answers: copy.listing.answers + 1, ..known(1) },
    ] {
        assert_eq!(read(Some(wrong)), read(None));
    }
}
