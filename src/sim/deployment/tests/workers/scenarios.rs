//! One run and one fault each. The oracle judges them too.

use std::sync::Arc;

use serde_json::{Value, json};
use tokio::time::sleep;

use super::super::super::{SECOND, run_unbooted};
use super::super::SYNC;
use super::faults::{Exit, Outage};
use super::fleet::{FAILS_ONCE, Fleet, Manner, Phase};
use super::oracle::Ending;
use super::{chain, task};
use crate::base::sync::lock;
use crate::orchestrator::{RunNow, RunState};

/// What the user has seen of a run.
#[derive(Debug, PartialEq, Eq)]
struct Story {
    endings: Vec<Ending>,
    state: RunState,
}

fn succeeded(calls: usize) -> Story {
    Story { endings: vec![Ending::Succeeded; calls], state: RunState::Succeeded }
}

/// Triggers one run on two workers, and calls `disturb` with the worker whose handler starts.
fn tell(
    mut schedule: Value,
    has_locks: bool,
    disturb: impl AsyncFnOnce(&Arc<Fleet>, &'static str) + Send,
) -> Story {
    let mut story = None;
    schedule["id"] = json!("job");
    run_unbooted(SYNC, async |deployment| {
        let fleet = Fleet::start(deployment, &["a", "b"], has_locks).await;
        fleet.put(schedule).await;
        fleet.command(|orchestrator| orchestrator.run_now("job", &RunNow::default())).await;
        let worker = fleet.await_phase(Phase::Started).await.unwrap();
        disturb(&fleet, worker).await;
        fleet.heal();
        let state = fleet.judge().await[0];
        let endings = lock(&fleet.journal).calls.iter().filter_map(|call| call.ending).collect();
        story = Some(Story { endings, state });
    });
    story.unwrap()
}

/// Returns a schedule with retries, and with one task that takes this many seconds.
fn single(manner: Manner, seconds: u64) -> Value {
    json!({"lost_retries": 3, "tasks": [task("only", manner, (seconds * 1_000, seconds * 1_000))]})
}

/// Returns a schedule without retries, and with three tasks that take this many seconds each.
fn three_steps(seconds: u64) -> Value {
    let step = |name| task(name, Manner::Deaf, (seconds * 1_000, seconds * 1_000));
    json!({"tasks": chain(["stop", "copy", "start"].map(step).to_vec())})
}

async fn outage(fleet: &Arc<Fleet>, seconds: u32) {
    fleet.begin_outage(Outage::AllKilled);
    sleep(seconds * SECOND).await;
    fleet.heal();
}

#[test]
fn drain_waits_through_an_outage_for_the_result_that_it_owes() {
    let story = tell(single(Manner::Obedient, 2), false, async |fleet, worker| {
        fleet.restart(worker, Exit::Drain);
        outage(fleet, 20).await;
    });
    assert_eq!(story, succeeded(1));
}

#[test]
fn close_does_not_wait_for_a_cluster_that_is_gone() {
    tell(single(Manner::Deaf, 1), false, async |fleet, worker| {
        fleet.begin_outage(Outage::AllKilled);
        sleep(2 * SECOND).await;
        let process = fleet.deployment.call(worker, |process| {
            process.orchestrator.get().unwrap().close(300 * SECOND).unwrap_err()
        });
        let error = tokio::time::timeout(5 * SECOND, process).await.unwrap();
        assert!(error.message().contains("has no recorded result"), "{error}");
        fleet.restart(worker, Exit::Crash);
    });
}

#[test]
fn handler_that_outlasts_an_outage_gets_no_second_copy() {
    let story = tell(single(Manner::Deaf, 60), false, async |fleet, _| outage(fleet, 16).await);
    assert_eq!(story, succeeded(1));
}

#[test]
fn slow_release_of_the_lock_repeats_no_success() {
    let mut schedule = single(Manner::Deaf, 1);
    schedule["lease_ms"] = json!(4_000);
    let story = tell(schedule, true, async |fleet, _| {
        *lock(&fleet.locks.as_ref().unwrap().release_time) = SECOND * 9 / 2;
    });
    assert_eq!(story, succeeded(1));
}

#[test]
fn release_that_hangs_does_not_hold_back_the_outcome() {
    let story = tell(single(Manner::Deaf, 1), true, async |fleet, _| {
        *lock(&fleet.locks.as_ref().unwrap().release_time) = 3_600 * SECOND;
    });
    assert_eq!(story, succeeded(1));
}

#[test]
fn chain_continues_on_its_worker_after_an_outage() {
    let story = tell(three_steps(1), false, async |fleet, worker| {
        outage(fleet, 16).await;
        sleep(15 * SECOND).await;
        assert!(lock(&fleet.journal).calls.iter().all(|call| call.worker == worker));
    });
    assert_eq!(story, succeeded(3));
}

#[test]
fn chain_continues_elsewhere_after_a_close_between_its_tasks() {
    let story = tell(three_steps(1), false, async |fleet, worker| {
        fleet.restart(worker, Exit::Close);
    });
    assert_eq!(story, succeeded(3));
}

#[test]
fn chain_takes_a_lost_lock_again_before_its_next_task() {
    let story = tell(three_steps(17), true, async |fleet, _| {
        fleet.stop_lock_service();
        sleep(20 * SECOND).await;
    });
    assert_eq!(story, succeeded(3));
}

#[test]
fn retry_of_a_task_waits_for_a_renewal() {
    let mut flaky = task(FAILS_ONCE, Manner::Deaf, (1_000, 1_000));
    flaky["retry"] = json!({"max": 1, "base_ms": 10_000, "jitter_percent": 0});
    let story = tell(json!({"tasks": [flaky]}), false, async |fleet, _| {
        outage(fleet, 20).await;
        assert_eq!(lock(&fleet.journal).calls.len(), 1);
    });
    assert_eq!(story, Story { endings: vec![Ending::Failed, Ending::Succeeded], ..succeeded(0) });
}

#[test]
fn coroutine_of_a_worker_that_is_cut_off_ends_before_its_successor() {
    let story = tell(single(Manner::Coroutine, 60), false, async |fleet, worker| {
        fleet.cut_off(worker);
        sleep(50 * SECOND).await;
    });
    let endings = vec![Ending::Interrupted, Ending::Succeeded];
    assert_eq!(story, Story { endings, ..succeeded(0) });
}

#[test]
fn run_outlives_the_session_of_its_worker() {
    let mut schedule = single(Manner::Obedient, 60);
    schedule["lease_ms"] = json!(40_000);
    let story = tell(schedule, false, async |fleet, worker| {
        fleet.cut_off(worker);
        sleep(20 * SECOND).await;
    });
    assert_eq!(story, succeeded(1));
}

#[test]
fn handler_that_an_outage_interrupts_is_not_retried_without_permission() {
    let mut schedule = single(Manner::Obedient, 60);
    schedule["lost_retries"] = json!(0);
    schedule["tasks"][0]["retry"] = json!({"max": 3});
    let story = tell(schedule, false, async |fleet, _| outage(fleet, 16).await);
    assert_eq!(story, Story { endings: vec![Ending::Interrupted], state: RunState::Lost });
}

#[test]
fn unresponsive_run_still_becomes_stuck_after_an_outage() {
    for has_limit in [false, true] {
        let mut schedule = single(Manner::Deaf, 3_600);
        schedule["max_runtime_ms"] = json!(if has_limit { 25_000 } else { 0 });
        let story = tell(schedule, false, async |fleet, worker| {
            outage(fleet, 16).await;
            sleep(5 * SECOND).await;
            if !has_limit {
                fleet.cancel(worker);
            }
        });
        assert_eq!(story, Story { endings: Vec::new(), state: RunState::Stuck });
    }
}
