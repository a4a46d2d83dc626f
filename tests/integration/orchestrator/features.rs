//! Orchestrator features through the node API, in virtual time.

use serde_json::{Value, json};
use tenure::orchestrator::{RunNow, Simulation, Stop, TaskContext};

/// 2026-01-01T00:00:00Z.
const START: u64 = 1_767_225_600_000;
const SECOND: u64 = 1_000;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;

fn sim() -> Simulation {
    let sim = Simulation::new(START, 1).unwrap();
    for kind in ["work", "a", "b", "c"] {
        sim.handle(kind).unwrap();
    }
    sim
}

/// Defines a singleton schedule with one task, overridden by `fields`.
fn put(sim: &Simulation, id: &str, fields: Value) -> u64 {
    let mut schedule = json!({"id": id, "scope": "singleton", "tasks": [{"kind": "work"}]});
    schedule.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    sim.orchestrator().put_json(&schedule.to_string(), None).unwrap()
}

/// Completes every task immediately until time `at`. Returns the schedule, tick and start time of
/// each, in milliseconds since [`START`]. Earlier ticks are reported as 0.
fn run_until(sim: &Simulation, at: u64) -> Vec<(String, u64, u64)> {
    let mut done = Vec::new();
    while let Some(task) = sim.next_task(at) {
        done.push((
            task.schedule().to_owned(),
            (task.tick_ms() as u64).saturating_sub(START),
            sim.now_ms() - START,
        ));
        task.finish(Ok(()));
    }
    done
}

fn ticks(done: &[(String, u64, u64)], unit: u64) -> Vec<u64> {
    done.iter().map(|(_, tick, _)| tick / unit).collect()
}

fn history(sim: &Simulation, id: &str) -> Vec<Value> {
    let lines = sim.orchestrator().query_json("history", id, 1000).unwrap();
    lines.as_array().unwrap().clone()
}

fn state(sim: &Simulation, run: u64) -> String {
    sim.orchestrator().query_json("run", "", run).unwrap()["state"].as_str().unwrap().to_owned()
}

#[test]
fn misfire_policy_applies_after_a_pause() {
    for (misfire, deadline_ms, want) in [
        (json!("skip"), 0, vec![31]),
        (json!("run_once"), 0, vec![30, 31]),
        (json!({"run_all": 3}), 0, vec![28, 29, 30, 31]),
        (json!({"run_all": 100}), 150 * SECOND, vec![28, 29, 30, 31]),
    ] {
        let sim = sim();
        put(
            &sim,
            "s",
            json!({
                "every_ms": MINUTE, "misfire": misfire, "start_deadline_ms": deadline_ms,
                "overlap": {"buffer": 1}
            }),
        );
        sim.orchestrator()
            .pause(Some("s"), "repair", (START + 30 * MINUTE + 30 * SECOND) as i64)
            .unwrap();
        assert!(run_until(&sim, START + 30 * MINUTE).is_empty(), "{misfire}");
        let mut want = want;
        if misfire == json!("skip") {
            // A tick that is 30 s late does not count as missed.
            want.insert(0, 30);
        }
        assert_eq!(
            ticks(&run_until(&sim, START + 31 * MINUTE + SECOND), MINUTE),
            want,
            "{misfire}"
        );
        // Each tick was started or is in the history as missed.
        let missed: u64 = history(&sim, "s")
            .iter()
            .filter(|l| l["state"] == "missed")
            .map(|l| l["count"].as_u64().unwrap())
            .sum();
        assert_eq!(missed + want.len() as u64, 31, "{misfire}");
    }
}

#[test]
fn window_close_cancels_or_finishes_the_run() {
    for (on_close, expected_stop) in [("cancel", Stop::WindowClosed), ("finish", Stop::No)] {
        let sim = sim();
        put(
            &sim,
            "s",
            json!({
                "cron": "0 1 * * *", "windows": [{"from_min": 60, "to_min": 120}],
                "on_window_close": on_close
            }),
        );
        let task = sim.next_task(START + 2 * HOUR).unwrap();
        assert!(sim.next_task(START + 2 * HOUR - SECOND).is_none());
        assert_eq!(task.stop(), Stop::No);
        assert!(sim.next_task(START + 2 * HOUR + SECOND).is_none());
        assert_eq!(task.stop(), expected_stop, "{on_close}");
        task.finish(if expected_stop == Stop::No { Ok(()) } else { Err("stopped".to_owned()) });
        assert!(sim.next_task(START + 2 * HOUR + 2 * SECOND).is_none());
        let last = history(&sim, "s").pop().unwrap();
        assert_eq!(
            last["state"],
            if expected_stop == Stop::No { "succeeded" } else { "cancelled" }
        );
    }
}

#[test]
fn cancel_other_starts_only_once_the_old_run_has_stopped() {
    let sim = sim();
    put(&sim, "s", json!({"every_ms": MINUTE, "overlap": "cancel_other"}));
    let first = sim.next_task(START + MINUTE + SECOND).unwrap();
    assert!(sim.next_task(START + 2 * MINUTE + 10 * SECOND).is_none());
    assert_eq!(first.stop(), Stop::Cancelled);
    first.finish(Err("stopped".to_owned()));
    let second = sim.next_task(START + 2 * MINUTE + 11 * SECOND).unwrap();
    assert_eq!(second.tick_ms() as u64 - START, 2 * MINUTE);
    assert!(second.token() > first.token());
    second.finish(Ok(()));
}

#[test]
fn cancel_other_starts_once_an_unresponsive_run_is_fenced() {
    let sim = sim();
    put(&sim, "s", json!({"every_ms": MINUTE, "overlap": "cancel_other", "grace_ms": 10 * SECOND}));
    let first = sim.next_task(START + MINUTE + SECOND).unwrap();
    // The first run ignores the stop request.
    let second = sim.next_task(START + 2 * MINUTE + 30 * SECOND).unwrap();
    let waited = sim.now_ms() - (START + 2 * MINUTE);
    assert!((10 * SECOND..11 * SECOND).contains(&waited), "{waited}");
    assert_eq!(
        (second.tick_ms() as u64 - START, state(&sim, first.run()).as_str()),
        (2 * MINUTE, "stuck")
    );
    assert!(
        first.check().is_err() && first.save_checkpoint(b"late").is_err() && second.check().is_ok()
    );
    second.finish(Ok(()));
}

#[test]
fn jitter_never_passes_the_next_tick() {
    let sim = sim();
    put(&sim, "s", json!({"every_ms": MINUTE, "jitter_ms": 24 * HOUR, "misfire": {"run_all": 10}}));
    let done = run_until(&sim, START + 60 * MINUTE - 1);
    assert_eq!(ticks(&done, MINUTE), (1..60).collect::<Vec<_>>());
    assert!(done.iter().all(|(_, tick, at)| (*tick..tick + MINUTE).contains(at)), "{done:?}");
    // The offsets cover the whole interval.
    assert!(
        (10..50).contains(&done.iter().filter(|(_, tick, at)| at - tick < MINUTE / 2).count()),
        "{done:?}"
    );
}

#[test]
fn jitter_is_bounded_and_stable_across_updates() {
    let sim = sim();
    put(&sim, "s", json!({"every_ms": HOUR, "jitter_ms": 30 * MINUTE}));
    let offsets = |done: &[(String, u64, u64)]| {
        done.iter().map(|(_, tick, at)| at - tick).collect::<Vec<_>>()
    };
    let first = offsets(&run_until(&sim, START + 24 * HOUR - 1));
    assert!(
        first.iter().all(|o| *o < 30 * MINUTE)
            && first.iter().collect::<std::collections::BTreeSet<_>>().len() > 10,
        "{first:?}"
    );
    // Another node computes the same start times, even if the schedule is updated halfway.
    let other = self::sim();
    put(&other, "s", json!({"every_ms": HOUR, "jitter_ms": 30 * MINUTE}));
    let mut again = offsets(&run_until(&other, START + 10 * HOUR - 1));
    put(&other, "s", json!({"every_ms": HOUR, "jitter_ms": 30 * MINUTE, "priority": 3}));
    again.extend(offsets(&run_until(&other, START + 24 * HOUR - 1)));
    assert_eq!(first, again);
}

#[test]
fn retries_back_off_within_one_claim() {
    for (jitter, lowest) in [(0, 100), (50, 50)] {
        let sim = sim();
        let retry = json!({"max": 6, "base_ms": 1_000, "cap_ms": 5_000, "jitter_percent": jitter});
        put(&sim, "s", json!({"tasks": [{"kind": "a", "retry": retry}]}));
        let run = sim.orchestrator().run_now("s", &RunNow::default()).unwrap();
        let (mut at, mut claims) = (Vec::new(), Vec::new());
        while let Some(task) = sim.next_task(START + MINUTE) {
            at.push(sim.now_ms());
            claims.push((
                task.run(),
                task.token(),
                task.attempt(),
                task.try_number() as usize - claims.len(),
            ));
            task.finish(Err("busy".to_owned()));
        }
        claims.dedup();
        assert_eq!((claims.len(), claims[0].0, claims[0].2, claims[0].3), (1, run, 1, 1));
        let pauses: Vec<u64> = at.windows(2).map(|pair| pair[1] - pair[0]).collect();
        let full = [1_000, 2_000, 4_000, 5_000, 5_000, 5_000];
        assert_eq!(pauses.len(), full.len(), "jitter {jitter}");
        // Allow for one simulation step.
        let fits = |(pause, full): (&u64, u64)| (full * lowest / 100..=full + 10).contains(pause);
        assert!(pauses.iter().zip(full).all(fits), "jitter {jitter}: {pauses:?}");
        assert_eq!(
            pauses.iter().zip(full).all(|(pause, full)| *pause >= full),
            jitter == 0,
            "{pauses:?}"
        );
        assert_eq!(state(&sim, run), "failed");
    }
}

#[test]
fn task_has_its_own_time_limit() {
    let sim = sim();
    put(
        &sim,
        "s",
        json!({
            "tasks": [
                {"kind": "a", "max_runtime_ms": 10 * SECOND},
                {"kind": "b", "after": [{"task": "a"}]}
            ]
        }),
    );
    let run = sim.orchestrator().run_now("s", &RunNow::default()).unwrap();
    let task = sim.next_task(START + MINUTE).unwrap();
    assert!(sim.next_task(START + 9 * SECOND).is_none());
    assert_eq!(task.stop(), Stop::No);
    assert!(sim.next_task(START + 11 * SECOND).is_none());
    assert_eq!(task.stop(), Stop::TimedOut);
    task.finish(Err("out of time".to_owned()));
    assert!(sim.next_task(START + 12 * SECOND).is_none());
    assert_eq!(state(&sim, run), "timed_out");
}

#[test]
fn huge_time_limits_do_not_overflow() {
    // In nanoseconds, this wraps around to less than 1 ms.
    let huge = u64::MAX / 1_000_000 + 1;
    for fields in [
        json!({"max_runtime_ms": huge}),
        json!({"tasks": [{"kind": "work", "max_runtime_ms": huge}]}),
    ] {
        let sim = sim();
        put(&sim, "s", fields);
        sim.orchestrator().run_now("s", &RunNow::default()).unwrap();
        let task = sim.next_task(START + MINUTE).unwrap();
        assert!(sim.next_task(START + MINUTE).is_none());
        assert_eq!(task.stop(), Stop::No);
    }
}

#[test]
fn task_parallelism_is_limited_and_failure_skips_dependents() {
    for (max_parallel_tasks, expected_parallel) in [(1, 1), (2, 2), (0, 3)] {
        let sim = sim();
        put(
            &sim,
            "s",
            json!({"max_parallel_tasks": max_parallel_tasks, "tasks": [
                {"kind": "a"}, {"kind": "b"}, {"kind": "c"},
                {"kind": "work", "name": "needs-a", "after": [{"task": "a"}]},
                {
                    "kind": "work", "name": "needs-that",
                    "after": [{"task": "needs-a"}, {"task": "b"}]
                },
                {
                    "kind": "work", "name": "in-any-case",
                    "after": [{"task": "needs-that", "allow_failure": true}]
                },
            ]}),
        );
        let run = sim.orchestrator().run_now("s", &RunNow::default()).unwrap();
        let (mut running, mut max_running, mut done) = (Vec::new(), 0, Vec::new());
        loop {
            running.extend(std::iter::from_fn(|| sim.next_task(sim.now_ms())));
            max_running = max_running.max(running.len());
            if running.is_empty() {
                break;
            }
            let task: TaskContext = running.remove(0);
            done.push(task.task().to_owned());
            task.finish(if task.kind() == "a" { Err("disk full".to_owned()) } else { Ok(()) });
            if done.len() == 1 {
                // An active run reports the state of each task.
                running.extend(sim.next_task(sim.now_ms()));
                let tasks = sim.orchestrator().query_json("run", "", run).unwrap()["tasks"].clone();
                // A task that has just started shows as running only with the next report.
                let has_started = |name: &Value| running.iter().any(|task| name == task.task());
                let states = Vec::from_iter(tasks.as_array().unwrap().iter().map(|task| {
                    match task["state"].as_str().unwrap() {
                        "running" if has_started(&task["name"]) => "pending",
                        state => state,
                    }
                }));
                assert_eq!(
                    states,
                    [
                        "failed",
                        "pending",
                        "pending",
                        "upstream_failed",
                        "upstream_failed",
                        "pending"
                    ],
                    "max_parallel_tasks {max_parallel_tasks}"
                );
            }
        }
        done.sort();
        assert_eq!(
            (max_running, done),
            (expected_parallel, ["a", "b", "c", "in-any-case"].map(str::to_owned).to_vec())
        );
        let line = history(&sim, "s").pop().unwrap();
        assert_eq!((&line["state"], &line["reason"]), (&json!("failed"), &json!("a: disk full")));
        assert_eq!(
            line["tasks"],
            json!({"a": "failed", "needs-a": "upstream_failed", "needs-that": "upstream_failed"})
        );
    }
}

#[test]
fn non_retryable_failure_halts_the_run() {
    let sim = sim();
    put(
        &sim,
        "s",
        json!({"halt_on_failure": true, "max_parallel_tasks": 2, "tasks": [
            {
                "kind": "a", "retry": {"max": 5, "base_ms": 10, "jitter_percent": 0},
                "retry_on": ["busy"]
            },
            {"kind": "b", "after": [{"task": "a"}]},
            {"kind": "c"},
        ]}),
    );
    let run = sim.orchestrator().run_now("s", &RunNow::default()).unwrap();
    let (mut seen, mut other) = (Vec::new(), None);
    while let Some(task) = sim.next_task(sim.now_ms() + SECOND) {
        seen.push((task.kind().to_owned(), task.try_number()));
        match (task.kind(), task.try_number()) {
            ("c", _) => other = Some(task),
            (_, 1) => task.finish(Err("busy: a lock".to_owned())),
            _ => task.finish(Err("disk full".to_owned())),
        }
    }
    seen.sort();
    assert_eq!(seen, [("a".to_owned(), 1), ("a".to_owned(), 2), ("c".to_owned(), 1)]);
    let other = other.unwrap();
    assert_eq!(other.stop(), Stop::Halted);
    other.finish(Err("stopped".to_owned()));
    assert!(sim.next_task(sim.now_ms() + SECOND).is_none());
    assert_eq!(state(&sim, run), "failed");
}

#[test]
fn throttles_follow_the_time_of_day_and_edits() {
    let sim = sim();
    let night = json!({
        "window": {"from_min": 60, "to_min": 120}, "throttle": {"intensity": 1000, "bytes_per_s": 0}
    });
    put(
        &sim,
        "s",
        json!({
            "throttle": {"intensity": 250, "bytes_per_s": 1 << 20}, "throttle_windows": [night]
        }),
    );
    sim.orchestrator().run_now("s", &RunNow::default()).unwrap();
    let task = sim.next_task(START + MINUTE).unwrap();
    let now = |task: &TaskContext| (task.throttle().intensity, task.throttle().bytes_per_s);
    assert_eq!(now(&task), (250, 1 << 20));
    assert!(sim.next_task(START + 90 * MINUTE).is_none());
    assert_eq!(now(&task), (1000, 0));
    assert!(sim.next_task(START + 121 * MINUTE).is_none());
    assert_eq!(now(&task), (250, 1 << 20));
    put(&sim, "s", json!({"throttle": {"intensity": 500, "bytes_per_s": 7}}));
    assert!(sim.next_task(sim.now_ms() + 1).is_none());
    assert_eq!(now(&task), (500, 7));
    task.finish(Ok(()));
}

#[test]
fn priority_aging_prevents_starvation() {
    let sim = sim();
    sim.orchestrator().set_budget("disk", 1).unwrap();
    // A high-priority schedule is always due, so the low-priority one can only run through aging.
    for n in 0..3 {
        put(
            &sim,
            &format!("high{n}"),
            json!({"every_ms": SECOND, "priority": 30, "budgets": {"disk": 1}}),
        );
    }
    put(&sim, "low", json!({"every_ms": MINUTE, "priority": 0, "budgets": {"disk": 1}}));
    let mut low = Vec::new();
    while let Some(task) = sim.next_task(START + 2 * MINUTE + 50 * SECOND) {
        if task.schedule() == "low" {
            low.push((sim.now_ms() - task.tick_ms() as u64) / SECOND);
        }
        assert!(sim.next_task(sim.now_ms() + 2_500).is_none());
        task.finish(Ok(()));
    }
    // Priority rises by one per second of waiting, so the wait is about the priority difference of
    // 30.
    assert!(!low.is_empty() && low.iter().all(|s| (20..40).contains(s)), "{low:?}");
}

#[test]
fn history_is_bounded_and_backfill_is_idempotent() {
    let sim = sim();
    put(&sim, "s", json!({"every_ms": MINUTE}));
    run_until(&sim, START + 150 * MINUTE);
    let lines = history(&sim, "s");
    assert_eq!(lines.len(), 100);
    assert_eq!(lines[99]["tick_ms"].as_u64().unwrap(), START + 150 * MINUTE);

    // A backfill runs even if the schedule is disabled.
    put(&sim, "b", json!({"cron": "0 * * * *", "enabled": false}));
    let (from, to) = ((START - 24 * HOUR) as i64, START as i64);
    let runs = sim.orchestrator().backfill("b", "", from, to).unwrap();
    assert_eq!(runs.len(), 25);
    let done = run_until(&sim, sim.now_ms() + 10 * MINUTE);
    assert_eq!(done.iter().filter(|d| d.0 == "b").count(), 25);
    let mut tick_times: Vec<_> =
        history(&sim, "b").iter().map(|l| l["tick_ms"].as_i64().unwrap()).collect();
    tick_times.sort_unstable();
    tick_times.dedup();
    assert_eq!(tick_times.len(), 25);
    assert_eq!(sim.orchestrator().backfill("b", "", from, to).unwrap(), runs);
    assert!(run_until(&sim, sim.now_ms() + MINUTE).iter().all(|d| d.0 == "s"));
}

#[test]
fn handler_that_ignores_window_close_is_stuck_after_the_grace_period() {
    let sim = sim();
    put(
        &sim,
        "s",
        json!({
            "cron": "0 1 * * *", "windows": [{"from_min": 60, "to_min": 120}],
            "grace_ms": 30 * SECOND
        }),
    );
    let task = sim.next_task(START + 2 * HOUR).unwrap();
    assert!(sim.next_task(START + 2 * HOUR + 29 * SECOND).is_none());
    assert_eq!((task.stop(), state(&sim, task.run()).as_str()), (Stop::WindowClosed, "running"));
    assert!(sim.next_task(START + 2 * HOUR + 31 * SECOND).is_none());
    assert_eq!(state(&sim, task.run()), "stuck");
    // The stuck handler is fenced.
    assert!(task.save_checkpoint(b"late").is_err() && task.check().is_err());
    // The documented defaults.
    put(&sim, "plain", json!({}));
    let plain = sim.orchestrator().schedule("plain").unwrap().definition;
    assert_eq!(
        (plain.lease_ms, plain.grace_ms, plain.jitter_ms, plain.lost_retries()),
        (15_000, 30_000, 0, 0)
    );
    assert_eq!(
        json!([plain.overlap, plain.misfire, plain.on_window_close]),
        json!(["skip", "run_once", "cancel"])
    );
}

#[test]
#[ignore = "slow"]
fn million_missed_ticks_produce_one_history_entry() {
    let sim = sim();
    put(&sim, "s", json!({"every_ms": SECOND}));
    sim.orchestrator().pause(Some("s"), "repair", i64::MAX).unwrap();
    assert!(run_until(&sim, START + 1_000_000 * SECOND).is_empty());
    sim.orchestrator().resume(Some("s")).unwrap();
    assert_eq!(
        ticks(&run_until(&sim, START + 1_000_003 * SECOND), SECOND),
        [1_000_000, 1_000_001, 1_000_002, 1_000_003]
    );
    let lines = history(&sim, "s");
    assert_eq!((lines.len(), lines[0]["state"].as_str()), (5, Some("missed")));
    assert!(lines[0]["count"].as_u64().unwrap() >= 10_000);
}

#[test]
fn dst_transitions_follow_the_gap_and_fold_policies() {
    // In Berlin, 02:30 does not exist on 29 March 2026, and occurs twice on 25 October.
    let start = 1_774_569_600_000;
    for (gap, fold, spring, autumn) in
        [("shift", "first", 3, 3), ("skip", "last", 2, 3), ("shift", "both", 3, 4)]
    {
        for (first, days) in [(start, spring), (start + 210 * 24 * HOUR, autumn)] {
            let sim = Simulation::new(first, 1).unwrap();
            sim.handle("work").unwrap();
            put(
                &sim,
                "night",
                json!({"cron": "30 2 * * *", "zone": "Europe/Berlin", "gap": gap, "fold": fold}),
            );
            put(&sim, "hourly", json!({"cron": "0 * * * *"}));
            let (mut night, mut hourly) = (0, 0);
            while let Some(task) = sim.next_task(first + 72 * HOUR - 1) {
                *(if task.schedule() == "night" { &mut night } else { &mut hourly }) += 1;
                task.finish(Ok(()));
            }
            assert_eq!((night, hourly), (days, 71), "{gap}, {fold}");
        }
    }
}

#[test]
fn force_bypasses_only_the_window() {
    let sim = sim();
    sim.orchestrator().set_budget("disk", 1).unwrap();
    // The blackout lasts from 01:00 to 02:00.
    let fields = json!({
        "windows": [{"from_min": 600, "to_min": 660}],
        "blackouts": [{"from_min": 60, "to_min": 120}], "budgets": {"disk": 1}
    });
    put(&sim, "s", fields);
    let trigger = |force: bool| {
        sim.orchestrator().run_now("s", &RunNow { force, ..RunNow::default() }).unwrap()
    };
    let plain = trigger(false);
    let started = |at: u64| {
        run_until(&sim, at).iter().map(|(_, _, started)| *started / MINUTE).collect::<Vec<_>>()
    };
    assert!(started(START + MINUTE).is_empty());
    trigger(true);
    assert_eq!(started(START + 2 * MINUTE), [1]);
    assert!(run_until(&sim, START + 70 * MINUTE).is_empty());
    trigger(true);
    assert_eq!(started(START + 5 * HOUR), [120]);
    // Pauses and budgets still apply to a forced run.
    sim.orchestrator().pause(Some("s"), "repair", (START + 6 * HOUR) as i64).unwrap();
    trigger(true);
    assert_eq!(started(START + 7 * HOUR), [360]);
    put(&sim, "other", json!({"budgets": {"disk": 1}}));
    sim.orchestrator().run_now("other", &RunNow::default()).unwrap();
    let other = sim.next_task(sim.now_ms()).unwrap();
    trigger(true);
    assert!(started(START + 8 * HOUR).is_empty());
    other.finish(Ok(()));
    assert_eq!(started(START + 8 * HOUR + MINUTE), [480]);
    // The unforced run waits for the window.
    assert_eq!((state(&sim, plain).as_str(), started(START + 11 * HOUR)), ("due", vec![600]));
}

#[test]
fn fixed_rate_is_aligned_to_its_anchor() {
    let sim = sim();
    put(&sim, "s", json!({"every_ms": HOUR, "anchor_ms": START - 10 * HOUR + 25 * MINUTE}));
    assert_eq!(ticks(&run_until(&sim, START + 4 * HOUR), MINUTE), [25, 85, 145, 205]);
    let fires = sim.orchestrator().next_fires("s", None, 2).unwrap();
    assert_eq!(fires, [265, 325].map(|minute| (START + minute * MINUTE) as i64));
}

#[test]
fn overlap_allow_and_buffer_respect_their_limits() {
    for (overlap, expected_parallel, later) in
        [(json!({"allow": 3}), 3, 0), (json!({"buffer": 2}), 1, 2)]
    {
        let sim = sim();
        put(&sim, "s", json!({"every_ms": MINUTE, "overlap": overlap}));
        let mut running = Vec::new();
        while let Some(task) = sim.next_task(START + 6 * MINUTE + SECOND) {
            running.push(task);
        }
        assert_eq!(running.len(), expected_parallel, "{overlap}");
        running.drain(..).for_each(|task| task.finish(Ok(())));
        let started = run_until(&sim, sim.now_ms() + SECOND);
        assert_eq!(started.len(), later, "{overlap}");
        let skipped: u64 = history(&sim, "s")
            .iter()
            .filter(|l| l["reason"].as_str().unwrap().starts_with("overlap: run "))
            .map(|l| l["count"].as_u64().unwrap())
            .sum();
        assert_eq!(skipped as usize, 6 - expected_parallel - later, "{overlap}");
    }
}
