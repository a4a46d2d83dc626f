//! A waiting run starts as soon as its resources are free. The tests call `next_task` with the
//! current time, so no virtual time passes.

use std::time::Duration;

use serde_json::{Value, json};
use tenure::orchestrator::{RunNow, Simulation, Stop, TaskContext};

/// 2026-01-01T00:00:00Z.
const START: u64 = 1_767_225_600_000;
const SECOND: u64 = 1_000;
const MINUTE: u64 = 60 * SECOND;

fn sim() -> Simulation {
    let sim = Simulation::new(START, 1).unwrap();
    sim.handle("work").unwrap();
    sim
}

/// Defines a singleton schedule with one task, overridden by `fields`.
fn put(sim: &Simulation, id: &str, fields: Value) {
    let mut schedule = json!({"id": id, "scope": "singleton", "tasks": [{"kind": "work"}]});
    schedule.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    sim.orchestrator().put_json(&schedule.to_string(), None).unwrap();
}

fn trigger(sim: &Simulation, id: &str) -> u64 {
    sim.orchestrator().run_now(id, &RunNow::default()).unwrap()
}

/// Returns a task that can start without advancing the clock.
fn ready_task(sim: &Simulation) -> Option<TaskContext> {
    let before = sim.now_ms();
    let task = sim.next_task(before);
    assert_eq!(sim.now_ms(), before);
    task
}

/// Advances the clock and asserts that no task starts.
fn advance_idle(sim: &Simulation, ms: u64) {
    assert!(sim.next_task(sim.now_ms() + ms).is_none());
}

/// Returns the proposal counts by outcome.
fn proposals(sim: &Simulation) -> Value {
    sim.orchestrator().status().unwrap()["metrics"]["proposals"].clone()
}

#[test]
fn released_budget_is_reassigned_immediately() {
    let sim = sim();
    sim.orchestrator().set_budget("disk", 2).unwrap();
    for (id, amount) in [("a", 2), ("b", 1), ("c", 1), ("d", 1)] {
        put(&sim, id, json!({"budgets": {"disk": amount}}));
        trigger(&sim, id);
    }
    let a = ready_task(&sim).unwrap();
    assert_eq!(a.schedule(), "a");
    advance_idle(&sim, 1_234);
    let before = proposals(&sim);
    a.finish(Ok(()));
    let (b, c) = (ready_task(&sim).unwrap(), ready_task(&sim).unwrap());
    assert_eq!((b.schedule(), c.schedule()), ("b", "c"));
    advance_idle(&sim, 777);
    b.finish(Err("failed".to_owned()));
    assert_eq!(ready_task(&sim).unwrap().schedule(), "d");
    // The planner never proposed a claim that exceeds the budget.
    assert_eq!(proposals(&sim)["budget_exhausted"], before["budget_exhausted"]);
    assert_eq!(proposals(&sim)["budget_exhausted"], Value::Null);
}

#[test]
fn oversized_run_blocks_no_others_and_starts_when_the_limit_is_raised() {
    let sim = sim();
    sim.orchestrator().set_budget("disk", 1).unwrap();
    put(&sim, "big", json!({"budgets": {"disk": 3}}));
    put(&sim, "small", json!({"budgets": {"disk": 1}}));
    trigger(&sim, "big");
    advance_idle(&sim, 10 * MINUTE);
    trigger(&sim, "small");
    ready_task(&sim).unwrap().finish(Ok(()));
    advance_idle(&sim, 100);
    sim.orchestrator().set_budget("disk", 3).unwrap();
    assert_eq!(ready_task(&sim).unwrap().schedule(), "big");
}

#[test]
fn large_run_is_overtaken_for_a_bounded_time() {
    let sim = sim();
    sim.orchestrator().set_budget("disk", 2).unwrap();
    put(&sim, "big", json!({"budgets": {"disk": 2}}));
    for id in ["small1", "small2"] {
        put(&sim, id, json!({"budgets": {"disk": 1}, "priority": 255}));
        trigger(&sim, id);
    }
    let mut running = vec![ready_task(&sim).unwrap(), ready_task(&sim).unwrap()];
    let triggered_at = sim.now_ms();
    trigger(&sim, "big");
    // One small run is always active, with another queued behind it.
    let mut overtaken = 0;
    while sim.now_ms() < triggered_at + 20 * MINUTE {
        let one = running.remove(0);
        trigger(&sim, one.schedule());
        advance_idle(&sim, 10 * SECOND);
        one.finish(Ok(()));
        match ready_task(&sim) {
            Some(task) if task.schedule() == "big" => break,
            Some(task) => running.push(task),
            None if running.is_empty() => panic!("no run is active"),
            None => {
                // The budget is now reserved for the starved run, which starts when the other small
                // run finishes.
                running.remove(0).finish(Ok(()));
                let big = ready_task(&sim).unwrap();
                assert_eq!(big.schedule(), "big");
                break;
            }
        }
        overtaken += 1;
    }
    let waited = sim.now_ms() - triggered_at;
    assert!(
        overtaken >= 20 && (256 * SECOND..300 * SECOND).contains(&waited),
        "overtaken {overtaken} times, waited {waited} ms"
    );
}

/// Returns how long `id` waits, in milliseconds, while the competing schedules in `others` always
/// have one run active and another queued.
fn measure_wait(sim: &Simulation, id: &str, others: &[&str]) -> u64 {
    let mut running = Vec::new();
    for other in others {
        trigger(sim, other);
        running.push(ready_task(sim).unwrap());
        assert_eq!(running.last().unwrap().schedule(), *other);
        advance_idle(sim, 5 * SECOND);
    }
    let triggered_at = sim.now_ms();
    if id != "often" {
        trigger(sim, id);
    }
    while sim.now_ms() < triggered_at + 20 * MINUTE {
        if !running.is_empty() {
            let one: TaskContext = running.remove(0);
            trigger(sim, one.schedule());
            one.finish(Ok(()));
        }
        while let Some(task) = ready_task(sim) {
            if task.schedule() == id {
                let waited = sim.now_ms() - triggered_at;
                task.finish(Ok(()));
                return waited;
            }
            running.push(task);
        }
        advance_idle(sim, 5 * SECOND);
    }
    panic!("{id} was starved for {} s", (sim.now_ms() - triggered_at) / SECOND);
}

#[test]
fn run_needing_several_budgets_is_not_starved() {
    let sim = sim();
    for (id, budgets) in
        [("a", json!({"cpu": 1})), ("b", json!({"disk": 1})), ("c", json!({"net": 1}))]
    {
        sim.orchestrator()
            .set_budget(budgets.as_object().unwrap().keys().next().unwrap(), 1)
            .unwrap();
        put(&sim, id, json!({"budgets": budgets, "priority": 255}));
    }
    put(&sim, "all", json!({"budgets": {"cpu": 1, "disk": 1, "net": 1}}));
    // No two budgets are ever free at the same time.
    let waited = measure_wait(&sim, "all", &["a", "b", "c"]);
    assert!((256 * SECOND..300 * SECOND).contains(&waited), "{waited}");
    // The reservation is released, and the other schedules continue.
    let mut started: Vec<String> =
        std::iter::from_fn(|| ready_task(&sim)).map(|task| task.schedule().to_owned()).collect();
    started.sort();
    assert_eq!(started, ["a", "b", "c"]);
}

#[test]
fn cancelled_waiter_releases_its_reservation() {
    let sim = sim();
    sim.orchestrator().set_budget("disk", 1).unwrap();
    sim.orchestrator().set_budget("net", 1).unwrap();
    put(&sim, "holder", json!({"budgets": {"net": 1}}));
    put(&sim, "both", json!({"budgets": {"disk": 1, "net": 1}}));
    put(&sim, "small", json!({"budgets": {"disk": 1}, "priority": 255}));
    trigger(&sim, "holder");
    let holder = ready_task(&sim).unwrap();
    let both = trigger(&sim, "both");
    advance_idle(&sim, 255 * SECOND);
    // Below the starvation threshold, any run that fits may start.
    trigger(&sim, "small");
    ready_task(&sim).unwrap().finish(Ok(()));
    advance_idle(&sim, 2 * SECOND);
    trigger(&sim, "small");
    advance_idle(&sim, MINUTE);
    assert_eq!(
        sim.orchestrator().status().unwrap()["waiting"],
        json!({"budget disk": 1, "budget net": 1})
    );
    sim.orchestrator().cancel(both, "not needed").unwrap();
    assert_eq!(ready_task(&sim).unwrap().schedule(), "small");
    holder.finish(Ok(()));
}

#[test]
fn frequent_schedule_keeps_its_waiting_time_across_ticks() {
    let sim = sim();
    sim.orchestrator().set_budget("disk", 2).unwrap();
    for id in ["small1", "small2"] {
        put(&sim, id, json!({"budgets": {"disk": 1}, "priority": 255}));
    }
    // Each tick replaces the previous one, which is recorded as missed, and inherits its waiting
    // time.
    put(&sim, "often", json!({"every_ms": 7 * SECOND, "budgets": {"disk": 2}}));
    let waited = measure_wait(&sim, "often", &["small1", "small2"]);
    assert!((200 * SECOND..300 * SECOND).contains(&waited), "{waited}");
    assert!(sim.orchestrator().status().unwrap()["counts"]["missed"].as_u64().unwrap() > 30);
}

#[test]
fn queued_runs_start_back_to_back_with_one_proposal_each() {
    let sim = sim();
    put(&sim, "s", json!({}));
    for _ in 0..200 {
        trigger(&sim, "s");
    }
    let mut tokens = Vec::new();
    while let Some(task) = ready_task(&sim) {
        tokens.push(task.token());
        advance_idle(&sim, 7);
        task.finish(Ok(()));
    }
    assert_eq!(tokens.len(), 200);
    assert!(tokens.is_sorted());
    assert_eq!(proposals(&sim), json!({"claimed": 200}));
    assert_eq!(sim.now_ms() - START, 200 * 7);
}

#[test]
fn overlap_policy_applies_without_waiting_for_the_budget() {
    for (overlap, buffered) in [(json!("skip"), 0), (json!({"buffer": 1}), 1)] {
        let sim = sim();
        sim.orchestrator().set_budget("disk", 1).unwrap();
        put(&sim, "s", json!({"every_ms": MINUTE, "budgets": {"disk": 1}, "overlap": overlap}));
        let first = sim.next_task(START + MINUTE).unwrap();
        advance_idle(&sim, 2 * MINUTE + 1);
        let lines = sim.orchestrator().query_json("history", "s", 9).unwrap();
        let skipped = lines.as_array().unwrap().iter().filter(|l| l["state"] == "skipped").count();
        assert_eq!(skipped, 2 - buffered, "{overlap}: {lines}");
        // The schedule's own run holds the budget. A skipped tick does not wait for it.
        first.finish(Ok(()));
        assert_eq!(ready_task(&sim).is_some(), buffered == 1, "{overlap}");
    }
}

#[test]
fn blocked_runs_cause_no_proposals() {
    let sim = sim();
    sim.orchestrator().set_budget("disk", 1).unwrap();
    put(&sim, "holder", json!({"budgets": {"disk": 1}}));
    trigger(&sim, "holder");
    let holder = ready_task(&sim).unwrap();
    for n in 0..500 {
        put(&sim, &format!("s{n:03}"), json!({"budgets": {"disk": 1}}));
        trigger(&sim, &format!("s{n:03}"));
    }
    let claim_count =
        |sim: &Simulation| sim.orchestrator().status().unwrap()["counts"]["claimed"].clone();
    let (before, claimed) = (proposals(&sim), claim_count(&sim));
    advance_idle(&sim, 10 * MINUTE);
    assert_eq!((proposals(&sim), claim_count(&sim)), (before, claimed));
    // Each finished run lets the next one start.
    holder.finish(Ok(()));
    for n in 0..500 {
        let task = ready_task(&sim).unwrap();
        assert_eq!(task.schedule(), format!("s{n:03}"));
        task.finish(Ok(()));
    }
    assert_eq!(proposals(&sim), json!({"claimed": 501}));
}

#[test]
fn buffered_tick_and_dependent_task_start_without_delay() {
    let sim = sim();
    put(
        &sim,
        "s",
        json!({"every_ms": MINUTE, "overlap": {"buffer": 1}, "tasks": [
        {"kind": "work", "name": "one"},
        {"kind": "work", "name": "two", "after": [{"task": "one"}]}]}),
    );
    let one = sim.next_task(START + MINUTE).unwrap();
    advance_idle(&sim, MINUTE + 333);
    one.finish(Ok(()));
    let two = ready_task(&sim).unwrap();
    assert_eq!((two.task(), two.run()), ("two", one.run()));
    advance_idle(&sim, 321);
    two.finish(Ok(()));
    let next = ready_task(&sim).unwrap();
    assert_eq!((next.task(), next.tick_ms() as u64), ("one", START + 2 * MINUTE));
}

#[test]
fn ticks_resume_after_an_indefinite_global_pause() {
    let sim = sim();
    put(&sim, "s", json!({"every_ms": MINUTE}));
    sim.orchestrator().pause(None, "repair", i64::MAX).unwrap();
    advance_idle(&sim, 10 * MINUTE + 5 * SECOND);
    sim.orchestrator().resume(None).unwrap();
    // The latest missed tick runs immediately, and the schedule then continues.
    let task = ready_task(&sim).unwrap();
    assert_eq!(task.tick_ms() as u64, START + 10 * MINUTE);
    task.finish(Ok(()));
    assert_eq!(sim.next_task(START + 11 * MINUTE).unwrap().tick_ms() as u64, START + 11 * MINUTE);
}

#[test]
fn waiting_tick_is_missed_at_its_start_deadline() {
    let sim = sim();
    sim.orchestrator().set_budget("disk", 1).unwrap();
    put(&sim, "holder", json!({"budgets": {"disk": 1}}));
    trigger(&sim, "holder");
    let _holder = ready_task(&sim).unwrap();
    put(
        &sim,
        "s",
        json!({"cron": "0 1 1 1 *", "budgets": {"disk": 1}, "start_deadline_ms": 90 * SECOND}),
    );
    let missed = || sim.orchestrator().status().unwrap()["counts"]["missed"].clone();
    advance_idle(&sim, 61 * MINUTE);
    assert_eq!(missed(), 0);
    advance_idle(&sim, MINUTE);
    assert_eq!(missed(), 1);
}

#[test]
fn tick_that_waits_until_its_window_closes_is_missed() {
    let sim = sim();
    sim.orchestrator().set_budget("disk", 1).unwrap();
    put(&sim, "holder", json!({"budgets": {"disk": 1}}));
    trigger(&sim, "holder");
    let holder = ready_task(&sim).unwrap();
    put(
        &sim,
        "s",
        json!({
            "cron": "0 1 * * *", "budgets": {"disk": 1},
            "windows": [{"from_min": 60, "to_min": 120}]
        }),
    );
    advance_idle(&sim, 121 * MINUTE);
    let skipped = sim.orchestrator().query_json("history", "s", 9).unwrap();
    assert_eq!(
        (skipped[0]["state"].as_str(), skipped[0]["reason"].as_str()),
        (Some("missed"), Some("window_closed: other runs may hold or have reserved its budgets"))
    );
    holder.finish(Ok(()));
    assert!(ready_task(&sim).is_none());
}

/// Simulates `worked_ms` of work, and returns how long `pace` then blocks, in milliseconds.
fn paced(sim: &Simulation, task: &TaskContext, worked_ms: u64, bytes: u64) -> u64 {
    advance_idle(sim, worked_ms);
    let before = sim.now_ms();
    assert!(task.pace(bytes));
    sim.now_ms() - before
}

#[test]
fn byte_rate_throttle_delays_in_proportion_to_bytes() {
    let sim = sim();
    put(&sim, "s", json!({"throttle": {"intensity": 1000, "bytes_per_s": 1000}}));
    trigger(&sim, "s");
    let task = ready_task(&sim).unwrap();
    // The burst allowance is one second's worth of bytes. Time spent working also refills it.
    assert_eq!(paced(&sim, &task, 0, 1_000), 0);
    assert_eq!(paced(&sim, &task, 0, 500), 500);
    assert_eq!(paced(&sim, &task, 300, 500), 200);
    assert_eq!(paced(&sim, &task, 0, 60_000), 60_000);
    assert_eq!(paced(&sim, &task, 10_000, 1_000), 0);
    // Small increments accumulate no rounding error.
    let before = sim.now_ms();
    for _ in 0..4_000 {
        paced(&sim, &task, 1, 3);
    }
    assert_eq!(sim.now_ms() - before, 12_000);
    // Throttling does not expire the lease.
    task.check().unwrap();
    task.finish(Ok(()));
}

#[test]
fn intensity_throttle_delays_in_proportion_to_work() {
    for (intensity, work, delay_ms) in [
        (1_000, 5_000, 0),
        (500, 5_000, 5_000),
        (250, 5_000, 15_000),
        (800, 4_000, 1_000),
        (1, 10, 9_990),
    ] {
        let sim = sim();
        put(&sim, "s", json!({"throttle": {"intensity": intensity, "bytes_per_s": 0}}));
        trigger(&sim, "s");
        let task = ready_task(&sim).unwrap();
        assert_eq!(
            paced(&sim, &task, work, 1 << 40),
            delay_ms,
            "d * (1 / i - 1) of {work} ms at {intensity}"
        );
        // Time spent throttled does not count as work.
        assert_eq!(paced(&sim, &task, work, 0), delay_ms);
    }
}

#[test]
fn throttled_task_reacts_to_updates_windows_and_stop_requests() {
    let sim = sim();
    let night = json!({
        "window": {"from_min": 60, "to_min": 120},
        "throttle": {"intensity": 1000, "bytes_per_s": 1_000_000}
    });
    put(
        &sim,
        "s",
        json!({
            "throttle": {"intensity": 1000, "bytes_per_s": 10}, "throttle_windows": [night],
            "lease_ms": 15_000
        }),
    );
    trigger(&sim, "s");
    let task = ready_task(&sim).unwrap();
    // 100,000 bytes at 10 bytes/s would take hours, but the higher limit applies from 01:00.
    let took = paced(&sim, &task, 0, 100_000);
    assert!((60 * MINUTE..=60 * MINUTE + 2 * SECOND).contains(&took), "{took}");
    // An update applies to the next call immediately, and to a blocked call within a second.
    put(&sim, "s", json!({"throttle": {"intensity": 1000, "bytes_per_s": 100}}));
    assert_eq!(paced(&sim, &task, 60 * MINUTE, 600), 5 * SECOND);
    put(&sim, "s", json!({"throttle": {"intensity": 500, "bytes_per_s": 0}}));
    assert_eq!(paced(&sim, &task, 8 * SECOND, 600), 8 * SECOND);
    // A stop request interrupts the 999 s delay when the run reaches its one-minute limit.
    put(
        &sim,
        "late",
        json!({"throttle": {"intensity": 1, "bytes_per_s": 0}, "max_runtime_ms": MINUTE}),
    );
    trigger(&sim, "late");
    let (task, started_at) = (ready_task(&sim).unwrap(), sim.now_ms());
    advance_idle(&sim, SECOND);
    assert!(!task.pace(0));
    assert_eq!((task.stop(), sim.now_ms() - started_at), (Stop::TimedOut, MINUTE));
}

#[test]
fn wait_stop_can_outlast_the_lease_ttl() {
    let sim = sim();
    put(&sim, "s", json!({"lease_ms": 3_000}));
    trigger(&sim, "s");
    let task = ready_task(&sim).unwrap();
    assert!(!task.wait_stop(Duration::from_secs(600)));
    assert_eq!(sim.now_ms() - START, 600 * SECOND);
    task.check().unwrap();
}
