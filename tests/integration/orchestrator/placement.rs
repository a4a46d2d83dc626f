//! Run placement, concurrency limits and clock faults, with several workers, in virtual time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tenure::base::{Clock, Status};
use tenure::ledger::schedules::Schedule;
use tenure::orchestrator::{Orchestrator, OrchestratorOptions, RunNow, Stop, TaskContext};

use super::workers::{MINUTE, SECOND, START, Workers};

#[test]
fn labels_and_versions_choose_the_worker() {
    let disk = |kind: &str| BTreeMap::from([("disk".to_owned(), kind.to_owned())]);
    let workers = Workers::new(vec![
        OrchestratorOptions { version: 1, labels: disk("ssd"), ..OrchestratorOptions::default() },
        OrchestratorOptions { version: 2, labels: disk("hdd"), ..OrchestratorOptions::default() },
        OrchestratorOptions {
            version: 2,
            labels: disk("ssd"),
            capacity: 1,
            ..OrchestratorOptions::default()
        },
    ]);
    let put = |id: &str, fields: Value| {
        let mut schedule = json!({
            "id": id, "scope": "singleton", "every_ms": SECOND, "tasks": [{"kind": "work"}]
        });
        schedule.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        let schedule: Schedule = serde_json::from_value(schedule).unwrap();
        workers.all[0].put(&schedule, None).unwrap();
    };
    put("new", json!({"min_version": 2, "requires": {"disk": "ssd"}}));
    put("hdd", json!({"requires": {"disk": "hdd"}}));
    put("newer", json!({"min_version": 3}));
    // A minimum version on one task applies to the whole run.
    for n in 0..8 {
        put(
            &format!("task{n}"),
            json!({
                "tasks": [{"kind": "work"}, {"kind": "work", "name": "second", "min_version": 2}]
            }),
        );
    }
    let started = workers.run(10 * SECOND);
    let workers_of =
        |id: &str| started.iter().filter(|(_, s)| s == id).map(|(n, _)| *n).collect::<Vec<_>>();
    assert!(
        workers_of("new").len() >= 9 && workers_of("new").iter().all(|n| *n == 2),
        "{started:?}"
    );
    assert!(
        workers_of("hdd").len() >= 9 && workers_of("hdd").iter().all(|n| *n == 1),
        "{started:?}"
    );
    assert!(workers_of("newer").is_empty());
    for n in 0..8 {
        let workers_of = workers_of(&format!("task{n}"));
        assert!(workers_of.len() >= 10 && !workers_of.contains(&0), "{started:?}");
    }
}

#[test]
fn least_loaded_placement_spreads_runs_evenly() {
    for (placement, even) in [("least_loaded", true), ("rendezvous", false)] {
        let workers = Workers::new(vec![
            OrchestratorOptions::default(),
            OrchestratorOptions::default(),
            OrchestratorOptions::default(),
        ]);
        workers.run(SECOND);
        for n in 0..30 {
            workers
                .put_long(&format!("s{n}"), json!({"scope": "singleton", "placement": placement}));
            workers.trigger(&format!("s{n}"));
        }
        // The load must also count runs assigned earlier in the same plan.
        workers.run(SECOND);
        let mut counts = [0; 3];
        workers.take_long_tasks().iter().for_each(|(node, _)| counts[*node] += 1);
        assert_eq!(
            (counts == [10, 10, 10], counts.iter().sum::<i32>()),
            (even, 30),
            "{placement}: {counts:?}"
        );
    }
}

#[test]
fn run_needing_a_budget_and_a_worker_is_not_starved() {
    let label = |what: &str| BTreeMap::from([(what.to_owned(), "yes".to_owned())]);
    let workers = Workers::new(vec![
        OrchestratorOptions {
            labels: label("pinned"),
            capacity: 1,
            ..OrchestratorOptions::default()
        },
        OrchestratorOptions { labels: label("other"), ..OrchestratorOptions::default() },
    ]);
    workers.run(SECOND);
    workers.all[0].set_budget("disk", 1).unwrap();
    let singleton = |fields: Value| {
        let mut all = json!({"scope": "singleton"});
        all.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        all
    };
    workers.put_long("worker", singleton(json!({"requires": {"pinned": "yes"}, "priority": 255})));
    workers.put_long(
        "disk",
        singleton(json!({"requires": {"other": "yes"}, "priority": 255, "budgets": {"disk": 1}})),
    );
    workers.put_long(
        "both",
        singleton(json!({"requires": {"pinned": "yes"}, "budgets": {"disk": 1}})),
    );
    let mut running = Vec::new();
    for id in ["worker", "disk"] {
        workers.trigger(id);
        workers.run(SECOND);
        running.extend(workers.take_long_tasks());
    }
    assert_eq!(running.len(), 2);
    workers.trigger("both");
    let triggered_at = workers.clock.monotonic_ns();
    let waited_s = || (workers.clock.monotonic_ns() - triggered_at) / 1_000_000_000;
    // The budget and the worker are never free at the same time.
    let waited_s = loop {
        assert!(waited_s() < 600, "the run is starved");
        if !running.is_empty() {
            let (_, one): (usize, TaskContext) = running.remove(0);
            workers.trigger(one.schedule());
            one.finish(Ok(()));
        }
        workers.run(2 * SECOND);
        running.extend(workers.take_long_tasks());
        if running.iter().any(|(_, context)| context.schedule() == "both") {
            break waited_s();
        }
    };
    assert!((256..280).contains(&waited_s), "{waited_s}");
}

#[test]
fn triggers_with_the_same_key_create_one_run() {
    let workers = Workers::new(vec![
        OrchestratorOptions::default(),
        OrchestratorOptions::default(),
        OrchestratorOptions::default(),
    ]);
    let schedule: Schedule = serde_json::from_value(
        json!({"id": "s", "scope": "singleton", "tasks": [{"kind": "work"}]}),
    )
    .unwrap();
    workers.all[0].put(&schedule, None).unwrap();
    let options = RunNow { key: "deploy-7".to_owned(), ..RunNow::default() };
    let runs: Vec<u64> = workers.all.iter().map(|o| o.run_now("s", &options).unwrap()).collect();
    assert!(runs.iter().all(|r| *r == runs[0]), "{runs:?}");
    assert_eq!(workers.run(5 * SECOND).len(), 1);
}

#[test]
fn burst_of_runs_starts_at_once_up_to_the_default_capacity() {
    let workers = Workers::new(vec![OrchestratorOptions::default()]);
    workers.run(SECOND / 2);
    for n in 0..300 {
        workers.put_long(&format!("s{n}"), json!({"scope": "singleton"}));
        workers.trigger(&format!("s{n}"));
    }
    for expected in [256, 44] {
        workers.run(SECOND / 10);
        let tasks = workers.take_long_tasks();
        assert_eq!(tasks.len(), expected);
        tasks.iter().for_each(|(_, task)| task.finish(Ok(())));
    }
}

#[test]
fn each_node_scope_respects_max_parallel() {
    for (scope, expected_parallel) in [
        (json!({}), 1),
        (json!({"max_parallel": 1}), 1),
        (json!({"max_parallel": 3}), 3),
        (json!({"max_parallel": 0}), 5),
        (json!({"max_parallel": 0, "max_parallel_percent": 40}), 2),
        (json!({"max_parallel": 3, "max_parallel_percent": 40}), 2),
        (json!({"max_parallel": 0, "max_parallel_percent": 1}), 1),
    ] {
        let workers = Workers::new((0..5).map(|_| OrchestratorOptions::default()).collect());
        workers.run(SECOND);
        workers.put_long("s", json!({"scope": {"each_node": scope}, "every_ms": MINUTE}));
        let (mut running, mut done, mut max_running) = (Vec::new(), BTreeSet::new(), 0);
        workers.run(MINUTE - SECOND - SECOND / 2);
        assert!(workers.take_long_tasks().is_empty());
        workers.run(2 * SECOND);
        loop {
            running.extend(workers.take_long_tasks());
            max_running = max_running.max(running.len());
            let Some((node, context)): Option<(usize, TaskContext)> = running.pop() else { break };
            assert_eq!(context.target(), format!("w{node}"));
            assert!(done.insert(node), "{scope}: node {node} ran twice");
            context.finish(Ok(()));
            // The next run starts as soon as this one finishes, without a 250 ms polling delay.
            workers.run(30);
        }
        assert_eq!((done.len(), max_running), (5, expected_parallel), "{scope}");
    }
}

#[test]
fn each_target_scope_runs_on_one_replica_and_respects_max_parallel() {
    for (scope, expected_parallel) in
        [(json!({}), 6), (json!({"max_parallel": 1}), 1), (json!({"max_parallel": 4}), 4)]
    {
        let workers = Workers::new((0..3).map(|_| OrchestratorOptions::default()).collect());
        // Each target has two replicas, and only one of them runs the task.
        let owners =
            |target: usize| vec![format!("w{}", target % 3), format!("w{}", (target + 1) % 3)];
        let targets: Vec<_> =
            (0..6).map(|target| (format!("target{target}"), owners(target))).collect();
        for orchestrator in &workers.all {
            let targets = targets.clone();
            orchestrator
                .set_topology(Some(Arc::new(move |_: &Schedule| Ok(targets.clone()))))
                .unwrap();
        }
        workers.run(SECOND);
        workers.put_long("s", json!({"scope": {"each_target": scope}, "every_ms": MINUTE}));
        let (mut running, mut done, mut max_running) = (Vec::new(), BTreeSet::new(), 0);
        workers.run(MINUTE);
        loop {
            running.extend(workers.take_long_tasks());
            max_running = max_running.max(running.len());
            let Some((node, context)): Option<(usize, TaskContext)> = running.pop() else { break };
            let target = targets.iter().find(|(name, _)| name == context.target()).unwrap();
            assert!(
                target.1.contains(&format!("w{node}")) && done.insert(target.0.clone()),
                "{scope}: {} at {node}",
                target.0
            );
            context.finish(Ok(()));
            workers.run(SECOND);
        }
        assert_eq!((done.len(), max_running), (6, expected_parallel), "{scope}");
    }
}

#[test]
#[ignore = "slow"]
fn halt_after_failures_applies_per_tick() {
    let workers = Workers::new((0..5).map(|_| OrchestratorOptions::default()).collect());
    workers.run(SECOND);
    let scope = json!({"each_node": {"max_parallel": 1, "halt_after_failures": 2}});
    workers.put_long("s", json!({"scope": scope, "every_ms": 10 * MINUTE}));
    for tick in 1..=2 {
        workers.run(START + tick * 10 * MINUTE + SECOND - workers.clock.realtime_ns() / 1_000_000);
        let mut failed = 0;
        while let Some((_, context)) = workers.take_long_tasks().pop() {
            failed += 1;
            context.finish(Err("broken".to_owned()));
            workers.run(SECOND);
        }
        assert_eq!(failed, 2, "tick {tick}");
        let lines = workers.history("s");
        let count = |state: &str, reason: &str| {
            let same =
                |l: &&Value| l["tick_ms"] == START + tick * 10 * MINUTE && l["state"] == state;
            lines
                .iter()
                .filter(same)
                .filter(|l| l["reason"].as_str().unwrap().ends_with(reason))
                .count()
        };
        assert_eq!((count("failed", "broken"), count("skipped", "halted")), (2, 3), "{lines:?}");
    }
}

#[test]
fn wall_clock_steps_do_not_affect_a_run_lease() {
    // Worker 0 only dispatches. The other two execute runs.
    let eligible = || OrchestratorOptions {
        drive: false,
        labels: BTreeMap::from([("eligible".to_owned(), "yes".to_owned())]),
        ..OrchestratorOptions::default()
    };
    let workers = Workers::new(vec![OrchestratorOptions::default(), eligible(), eligible()]);
    workers.put_long(
        "s",
        json!({"scope": "singleton", "lost_retries": 3, "requires": {"eligible": "yes"}}),
    );
    let run = workers.all[0].run_now("s", &RunNow::default()).unwrap();
    workers.run(SECOND);
    let (holder, context) = workers.take_long_tasks().pop().unwrap();
    let wall = |ms: i64| {
        workers.clock.set_realtime(
            ((workers.clock.realtime_ns() / 1_000_000) as i64 + ms) as u64 * 1_000_000,
        )
    };
    for jump_ms in [3_600_000, -7_200_000, 3_600_000, 86_400_000, -86_400_000] {
        wall(jump_ms);
        workers.run(20 * SECOND);
        context.check().unwrap();
        assert_eq!((context.stop(), workers.take_long_tasks().len()), (Stop::No, 0));
    }
    // The holder stops renewing. The run is reassigned when the lease expires, regardless of the
    // wall clock.
    workers.run_without(holder, 5 * SECOND);
    wall(7_200_000);
    workers.run_without(holder, 4 * SECOND);
    assert!(workers.take_long_tasks().is_empty());
    wall(-10_800_000);
    workers.run_without(holder, 8 * SECOND);
    let (next, again) = workers.take_long_tasks().pop().unwrap();
    assert_eq!((next, again.run(), again.attempt()), (3 - holder, run, 2));
    assert!(again.token() > context.token());
}

#[test]
fn task_detects_lease_expiry_when_renewals_stall() {
    let workers = Workers::new(vec![OrchestratorOptions::default()]);
    workers.put_long("s", json!({"scope": "singleton"}));
    workers.all[0].run_now("s", &RunNow::default()).unwrap();
    workers.run(SECOND);
    let (_, context) = workers.take_long_tasks().pop().unwrap();
    context.check().unwrap();
    // Only the clock advances: no background thread runs and no response arrives.
    workers.clock.advance(14_000 * 1_000_000);
    let late = workers.clock.clone();
    late.advance(600 * 1_000_000);
    assert_eq!(context.check().unwrap_err().status(), Status::Expired);
    assert_eq!(
        (context.stop(), context.remaining(), context.pace(1)),
        (Stop::Lost, Duration::ZERO, false)
    );
}

#[test]
fn status_reports_skip_reasons_and_waiting_runs() {
    let workers =
        Workers::new(vec![OrchestratorOptions { capacity: 2, ..OrchestratorOptions::default() }]);
    workers.all[0].set_budget("disk", 1).unwrap();
    workers.put_long(
        "a",
        json!({"scope": "singleton", "every_ms": 10 * SECOND, "budgets": {"disk": 1}}),
    );
    workers.put_long("b", json!({"scope": "singleton", "budgets": {"disk": 1}}));
    workers.put_long("c", json!({"scope": "singleton", "priority": 1}));
    workers.put_long("d", json!({"scope": "singleton"}));
    workers.put_long(
        "w",
        json!({
            "scope": "singleton", "every_ms": 10 * SECOND,
            "windows": [{"from_min": 600, "to_min": 660}]
        }),
    );
    workers.run(10 * SECOND + SECOND);
    for id in ["b", "c", "d"] {
        workers.all[0].run_now(id, &RunNow::default()).unwrap();
    }
    workers.run(20 * SECOND);
    let status = workers.all[0].status().unwrap();
    assert_eq!(status["waiting"], json!({"budget disk": 1, "worker": 1}));
    assert_eq!(
        (&status["due"], &status["budgets"]["disk"]),
        (&json!(2), &json!({"limit": 1, "used": 1}))
    );
    let reasons = &status["counts"]["reasons"];
    assert_eq!(
        *reasons,
        json!({
            "misfire": 0, "deadline": 0, "window": 3, "blackout": 0, "overlap": 2, "halted": 0,
            "locked": 0
        })
    );
    for (_, context) in workers.take_long_tasks() {
        context.finish(Ok(()));
    }
    workers.run(SECOND);
    let status = workers.all[0].status().unwrap();
    assert_eq!(status["waiting"], json!({}));
    let metric = |name: &str| status[name].as_u64().unwrap();
    assert!(
        metric("run_duration_p50_ms") >= 20 * SECOND && metric("run_duration_p99_ms") <= MINUTE,
        "{status}"
    );
    assert!(
        metric("claim_latency_p99_ms") <= 10 && metric("start_lag_p50_ms") <= 1_000,
        "{status}"
    );
    assert!(status["metrics"]["renewal_gap_max_ms"].as_u64().unwrap() >= 4 * SECOND);
}

#[test]
fn dropped_orchestrator_neither_dispatches_nor_runs_tasks() {
    let mut workers =
        Workers::new(vec![OrchestratorOptions::default(), OrchestratorOptions::default()]);
    workers.all[0]
        .put_json(
            r#"{"id": "s", "scope": "singleton", "every_ms": 1000, "tasks": [{"kind": "work"}]}"#,
            None,
        )
        .unwrap();
    assert!(workers.run(5 * SECOND).len() >= 4);
    let drives = |o: &Orchestrator| o.status().unwrap()["is_driver"] == json!(true);
    assert!(drives(&workers.all[0]));
    drop(workers.all.remove(0));
    let started = workers.run(10 * SECOND);
    assert!(drives(&workers.all[0]));
    assert!(started.len() >= 9 && started.iter().all(|(n, _)| *n == 1), "{started:?}");
}

#[test]
fn dispatch_resumes_after_the_lock_expires_locally() {
    let workers =
        Workers::new(vec![OrchestratorOptions::default(), OrchestratorOptions::default()]);
    workers.all[0]
        .put_json(
            r#"{"id": "s", "scope": "singleton", "every_ms": 1000, "tasks": [{"kind": "work"}]}"#,
            None,
        )
        .unwrap();
    assert!(workers.run(5 * SECOND).len() >= 4);
    // The one-hour session has expired locally but not in the ledger, where it still holds the
    // dispatcher lock.
    workers.clock.advance(3_560_000 * 1_000_000);
    for orchestrator in &workers.all {
        orchestrator.step();
    }
    workers.run(15 * SECOND);
    assert!(workers.run(10 * SECOND).len() >= 9);
}

#[test]
fn locally_lost_attempt_is_not_restarted() {
    let workers = Workers::new(vec![OrchestratorOptions::default()]);
    workers.put_long("s", json!({"scope": "singleton", "lease_ms": 1000, "lost_retries": 1}));
    workers.all[0].run_now("s", &RunNow::default()).unwrap();
    workers.run(50);
    let (_, first) = workers.take_long_tasks().remove(0);
    // The lease has expired locally but not in the ledger.
    workers.clock.advance(850_000_000);
    workers.all[0].step();
    assert_eq!(first.stop(), Stop::Lost);
    first.finish(Err("lost".to_owned()));
    workers.all[0].step();
    workers.put_long("other", json!({"scope": "singleton"}));
    workers.run(3 * SECOND);
    let started: Vec<u32> =
        workers.take_long_tasks().iter().map(|(_, task)| task.attempt()).collect();
    assert_eq!(started, [2], "attempts started after the first was lost");
}
