//! Lost, cancelled, paused and failed runs, with several workers, in virtual time.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use tenure::base::{Clock, Status};
use tenure::orchestrator::{Handler, OrchestratorOptions, RunNow, Stop, TaskContext};
use tenure::plug::{AcquireOutcome, Capabilities, LockService, ReportedHolder};

use super::workers::{MINUTE, SECOND, START, Workers};
use crate::waiting::{LIMIT, wait_until};

const HOUR: u64 = 60 * MINUTE;

/// Worker 0 only dispatches. Workers 1 and 2 have the label that `put` requires.
fn dispatcher_and_two_workers() -> Workers {
    let eligible = || OrchestratorOptions {
        drive: false,
        labels: BTreeMap::from([("eligible".to_owned(), "yes".to_owned())]),
        ..OrchestratorOptions::default()
    };
    let workers = Workers::new(vec![OrchestratorOptions::default(), eligible(), eligible()]);
    workers.run(SECOND);
    workers
}

fn put(workers: &Workers, id: &str, fields: Value) {
    let mut all = json!({"scope": "singleton", "requires": {"eligible": "yes"}});
    all.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    workers.put_long(id, all);
}

#[test]
fn holder_detects_loss_before_the_run_is_reassigned() {
    for lease_ms in [1_000, 3_000, 15_000] {
        let workers = dispatcher_and_two_workers();
        put(&workers, "s", json!({"lease_ms": lease_ms, "lost_retries": 1}));
        workers.trigger("s");
        workers.run(SECOND / 2);
        let (holder, context) = workers.take_long_tasks().pop().unwrap();
        let (lost_at, mut noticed_at) = (workers.clock.monotonic_ns() / 1_000_000, None);
        let again = loop {
            workers.run_without(holder, 10);
            let now = workers.clock.monotonic_ns() / 1_000_000;
            assert!(now < lost_at + 20 * SECOND, "no worker took over the run");
            if context.check().is_err() {
                assert_eq!((context.stop(), context.remaining()), (Stop::Lost, Duration::ZERO));
                noticed_at.get_or_insert(now);
            }
            if workers.take_long_tasks().pop().is_some() {
                break now;
            }
        };
        // The holder's lease ends 2% plus 200 ms early. Allow 20 ms for the step size.
        let margin = lease_ms / 50 + 200;
        assert!(noticed_at.unwrap() + margin <= again + 20, "{lease_ms}: {noticed_at:?}, {again}");
    }
}

#[test]
fn lost_run_resumes_only_if_idempotent() {
    let workers = dispatcher_and_two_workers();
    let tasks = |idempotent: bool| {
        json!([{"kind": "work", "idempotent": idempotent}, {
            "kind": "long", "after": [{"task": "work"}], "idempotent": idempotent
        },
               {
                   "kind": "work", "name": "last", "after": [{"task": "long"}],
                   "idempotent": idempotent
               }])
    };
    put(&workers, "again", json!({"tasks": tasks(true)}));
    let run = workers.trigger("again");
    let mut worked = workers.run(SECOND);
    let (mut holder, mut context) = workers.take_long_tasks().pop().unwrap();
    // An idempotent run is retried three times.
    for attempt in 2..=4 {
        context.save_checkpoint(format!("attempt {}", attempt - 1).as_bytes()).unwrap();
        worked.extend(workers.run_without(holder, 20 * SECOND));
        let (next, later) = workers.take_long_tasks().pop().unwrap();
        assert!(
            next != holder
                && later.token() > context.token()
                && later.idempotency_key() == context.idempotency_key()
        );
        assert_eq!((later.attempt(), later.run()), (attempt, run));
        assert_eq!(later.checkpoint(), format!("attempt {}", attempt - 1).into_bytes());
        // The former holder is fenced, and its checkpoint is preserved.
        assert_eq!(context.save_checkpoint(b"late").unwrap_err().status(), Status::Fenced);
        (holder, context) = (next, later);
    }
    worked.extend(workers.run_without(holder, 20 * SECOND));
    // The task that succeeded was not repeated.
    assert_eq!(worked.len(), 1, "{worked:?}");
    let run_status = workers.run_status(run);
    assert_eq!((&run_status["state"], &run_status["attempt"]), (&json!("lost"), &json!(4)));
    assert_eq!(run_status["tasks"], json!({"long": "pending", "last": "pending"}));

    put(&workers, "once", json!({"tasks": tasks(false)}));
    let run = workers.trigger("once");
    workers.run(SECOND);
    let (holder, _context) = workers.take_long_tasks().pop().unwrap();
    workers.run_without(holder, 20 * SECOND);
    assert!(workers.take_long_tasks().is_empty());
    let run_status = workers.run_status(run);
    assert_eq!(
        (&run_status["state"], &run_status["reason"]),
        (&json!("lost"), &json!("worker lost"))
    );
    assert_eq!(workers.all[0].status().unwrap()["counts"]["lost"], 5);
}

#[test]
fn cancellation_works_from_any_node_and_is_visible_on_all() {
    let workers = dispatcher_and_two_workers();
    put(&workers, "s", json!({}));
    for canceller in 0..3 {
        let run = workers.trigger("s");
        workers.run(SECOND);
        let (_, context) = workers.take_long_tasks().pop().unwrap();
        workers.all[canceller].cancel(run, "by hand").unwrap();
        assert_eq!(
            (&workers.run_status(run)["state"], &workers.run_status(run)["reason"]),
            (&json!("cancelling"), &json!("by hand"))
        );
        workers.run(20);
        assert_eq!(context.stop(), Stop::Cancelled);
        assert_eq!(workers.run_status(run)["state"], "cancelling");
        context.finish(Err("stopped".to_owned()));
        workers.run(20);
        assert_eq!(workers.run_status(run)["state"], "cancelled");
    }
}

#[test]
fn pause_is_cluster_wide_has_a_note_and_expires() {
    let workers = dispatcher_and_two_workers();
    put(&workers, "s", json!({"tasks": [{"kind": "work"}], "every_ms": MINUTE}));
    let until = (START + 10 * MINUTE + 30 * SECOND) as i64;
    for (n, id) in [(1, None), (2, Some("s"))] {
        workers.all[n].pause(id, "repair", until).unwrap();
        assert!(workers.run(3 * MINUTE).is_empty());
        let status = workers.all[3 - n].status().unwrap();
        let entry = workers.all[0].query_json("schedule", "s", 0).unwrap();
        let paused = if id.is_none() { &status["paused"] } else { &entry["paused"] };
        assert_eq!(*paused, json!({"note": "repair", "until_ms": until}));
        if id.is_none() {
            workers.all[n].resume(None).unwrap();
            // The misfire policy runs the latest missed tick.
            assert_eq!(workers.run(SECOND).len(), 1);
        }
    }
    let remaining_ms = until as u64 - workers.clock.realtime_ns() / 1_000_000;
    assert!(workers.run(remaining_ms - SECOND).is_empty());
    assert_eq!(workers.run(2 * SECOND).len(), 1);
}

#[test]
fn host_lock_is_released_after_every_outcome() {
    let workers = Workers::new(vec![OrchestratorOptions::default()]);
    let session = workers.node.session();
    workers.all[0].set_distributed_lock(Some(session.lock_service())).unwrap();
    let panics = |_: &TaskContext| -> Result<(), String> { panic!("in a handler") };
    workers.all[0].register("panics", Handler::Blocking(Arc::new(panics))).unwrap();
    workers.put_long(
        "s",
        json!({
            "scope": "singleton", "lease_ms": 3_000, "grace_ms": 1_000,
            "max_runtime_ms": 10 * SECOND
        }),
    );
    workers.put_long("p", json!({"scope": "singleton", "tasks": [{"kind": "panics"}]}));
    let held = |id: &str| session.holder(id.as_bytes()).unwrap().is_some();
    // Expected final state, and the handler behaviour that causes it.
    for (state, behaviour) in [
        ("succeeded", "succeeds"),
        ("failed", "fails"),
        ("cancelled", "stops"),
        ("timed_out", "late"),
        ("stuck", "hangs"),
        ("lost", "frozen"),
    ] {
        let run = workers.trigger("s");
        workers.run(SECOND);
        let (_, context) = workers.take_long_tasks().pop().unwrap();
        assert!(held("s"), "{state}");
        match behaviour {
            "succeeds" => context.finish(Ok(())),
            "fails" => context.finish(Err("disk full".to_owned())),
            "stops" => {
                workers.all[0].cancel(run, "by hand").unwrap();
                workers.run(100);
                context.finish(Err("stopped".to_owned()));
            }
            "late" => {
                workers.run(9 * SECOND + 100);
                assert_eq!(context.stop(), Stop::TimedOut);
                context.finish(Err("stopped".to_owned()));
            }
            "hangs" => {
                workers.all[0].cancel(run, "by hand").unwrap();
                workers.run(2 * SECOND);
            }
            _ => workers.run_without(0, 4 * SECOND).clear(),
        }
        workers.run(3 * SECOND);
        assert_eq!(workers.run_status(run)["state"], state);
        // A background thread releases the lock of a lost run.
        wait_until(&format!("the lock of the {state} run is released"), || !held("s"));
    }
    let run = workers.trigger("p");
    workers.run(SECOND);
    let run_status = workers.run_status(run);
    assert_eq!(
        (&run_status["state"], &run_status["reason"]),
        (&json!("failed"), &json!("panics: the handler panicked"))
    );
    assert!(!held("p"));
    // The panic does not affect other runs.
    let run = workers.trigger("s");
    workers.run(SECOND);
    workers.take_long_tasks().pop().unwrap().1.finish(Ok(()));
    workers.run(SECOND);
    assert_eq!(workers.run_status(run)["state"], "succeeded");
}

/// A lock service that renews nothing. It grants every lock, and records the last TTL.
#[derive(Default)]
struct FixedTtlService(Mutex<Duration>);

impl LockService for FixedTtlService {
    fn node_id(&self) -> tenure::base::Result<String> {
        Ok("w0".to_owned())
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { ttl_max: Duration::from_millis(30 * HOUR), ..Capabilities::default() }
    }

    fn try_acquire(
        &self,
        _: &[u8],
        ttl: Duration,
        _: Duration,
    ) -> tenure::base::Result<AcquireOutcome> {
        *self.0.lock().unwrap() = ttl;
        Ok(AcquireOutcome::Acquired { token: 1 })
    }

    fn release(&self, _: &[u8], _: u64, _: Duration) -> tenure::base::Result<bool> {
        Ok(true)
    }

    fn holder(&self, _: &[u8], _: Duration) -> tenure::base::Result<Option<ReportedHolder>> {
        Ok(None)
    }
}

fn worker_with_fixed_ttls() -> (Workers, Arc<FixedTtlService>) {
    let workers = Workers::new(vec![OrchestratorOptions::default()]);
    let service = Arc::<FixedTtlService>::default();
    workers.all[0].set_distributed_lock(Some(service.clone())).unwrap();
    (workers, service)
}

#[test]
fn ttl_of_a_lock_without_renewals_follows_the_schedule() {
    let (workers, service) = worker_with_fixed_ttls();
    let hours = |from: u64, to: u64| json!({"from_min": from * 60, "to_min": to * 60});
    let saturday = json!({"from_min": 21 * 60, "to_min": 0, "days": 64});
    let sunday = json!({"from_min": 0, "to_min": 2 * 60, "days": 1});
    let (night, margin) = (json!([hours(2, 6)]), 30 * SECOND);
    for (mut fields, ttl_ms) in [
        (json!({"lock_ttl_ms": 5_000, "max_runtime_ms": HOUR, "windows": night}), 5_000),
        (json!({"max_runtime_ms": HOUR, "windows": night}), HOUR + margin),
        (json!({"windows": night}), 4 * HOUR + margin),
        (json!({"windows": [hours(12, 13), hours(22, 4)]}), 6 * HOUR + margin),
        (json!({"windows": [saturday, sunday]}), 5 * HOUR + margin),
        (json!({"windows": night, "on_window_close": "finish"}), 24 * HOUR + margin),
        (json!({"windows": [hours(2, 2)]}), 24 * HOUR + margin),
        (json!({}), 24 * HOUR + margin),
    ] {
        (fields["scope"], fields["tasks"]) = (json!("singleton"), json!([{"kind": "work"}]));
        workers.put_long("s", fields.clone());
        workers.all[0].run_now("s", &RunNow { force: true, ..RunNow::default() }).unwrap();
        assert_eq!(workers.run(SECOND).len(), 1, "{fields}");
        assert_eq!(*service.0.lock().unwrap(), Duration::from_millis(ttl_ms), "{fields}");
    }
}

#[test]
fn renewable_lock_is_held_for_as_long_as_the_attempt_runs() {
    let workers = Workers::new(vec![OrchestratorOptions::default()]);
    let session = workers.node.session();
    workers.all[0].set_distributed_lock(Some(session.lock_service())).unwrap();
    workers.put_long("s", json!({"scope": "singleton", "lock_ttl_ms": SECOND}));
    workers.trigger("s");
    workers.run(SECOND);
    let (_, context) = workers.take_long_tasks().pop().unwrap();
    for _ in 0..25 * HOUR / (10 * SECOND) {
        workers.node.step();
        workers.all[0].step();
        assert!(session.holder(b"s").unwrap().is_some());
        workers.clock.advance(10_000_000_000);
    }
    context.finish(Ok(()));
    workers.run(SECOND);
    assert!(session.holder(b"s").unwrap().is_none());
    assert_eq!(workers.all[0].status().unwrap()["warnings"], json!([]));
}

#[test]
fn ttl_that_the_service_cannot_grant_is_rejected() {
    let (workers, _) = worker_with_fixed_ttls();
    for field in ["lock_ttl_ms", "max_runtime_ms"] {
        let put = |ms: u64| {
            let tasks = json!([{"kind": "work"}]);
            let schedule = json!({"id": "s", "scope": "singleton", "tasks": tasks, field: ms});
            workers.all[0].put_json(&schedule.to_string(), None)
        };
        put(30 * HOUR).unwrap();
        let error = put(30 * HOUR + 1).unwrap_err();
        assert!(error.message().starts_with("lock_ttl_ms: "), "{error}");
    }
}

#[test]
fn ttl_that_is_too_short_for_a_recent_run_is_reported() {
    for (field, ms, is_short) in [
        ("lock_ttl_ms", 40 * SECOND, true),
        ("lock_ttl_ms", MINUTE, false),
        ("max_runtime_ms", 15 * SECOND, false),
    ] {
        let (workers, _) = worker_with_fixed_ttls();
        workers.put_long("s", json!({"scope": "singleton", field: ms}));
        workers.trigger("s");
        workers.run(20 * SECOND);
        workers.take_long_tasks().pop().unwrap().1.finish(Ok(()));
        workers.run(SECOND);
        let (status, health) = (workers.all[0].status().unwrap(), workers.all[0].health().unwrap());
        for report in [&status["warnings"], &health["reasons"]] {
            assert_eq!(report.to_string().contains("set lock_ttl_ms"), is_short, "{report}");
        }
    }
}

// Otherwise `close` would wait for its own caller until the timeout.
#[test]
fn close_from_a_handler_fails_with_would_deadlock() {
    let workers = Workers::new(vec![OrchestratorOptions::default()]);
    let (own, close_status) = (workers.all[0].clone(), Arc::new(Mutex::new(None)));
    let sink = close_status.clone();
    let closes = move |_: &TaskContext| {
        *sink.lock().unwrap() = Some(own.close(Duration::from_secs(3_600)).unwrap_err().status());
        Ok(())
    };
    workers.all[0].register("closes", Handler::Blocking(Arc::new(closes))).unwrap();
    workers.put_long("c", json!({"scope": "singleton", "tasks": [{"kind": "closes"}]}));
    let run = workers.trigger("c");
    workers.run(SECOND);
    assert_eq!(*close_status.lock().unwrap(), Some(Status::WouldDeadlock));
    assert_eq!(workers.run_status(run)["state"], "succeeded");
}

#[test]
fn run_that_a_shutdown_interrupts_is_retried_like_a_lost_one() {
    for (lost_retries, state) in [(1, "running"), (0, "lost")] {
        let workers = dispatcher_and_two_workers();
        put(&workers, "s", json!({"lost_retries": lost_retries}));
        let run = workers.trigger("s");
        workers.run(SECOND);
        let (holder, context) = workers.take_long_tasks().pop().unwrap();
        context.finish(Err("interrupted".to_owned()));
        workers.all[holder].close(*LIMIT).unwrap();
        workers.run_without(holder, SECOND);
        assert_eq!(workers.all[0].query_json("run", "", run).unwrap()["state"], state);
    }
}

#[test]
fn run_that_was_assigned_before_a_declaration_is_handed_back_if_that_changes_it() {
    for (params, attempt) in [("new", 2), ("old", 1)] {
        let worker = OrchestratorOptions {
            drive: false,
            labels: BTreeMap::from([("eligible".to_owned(), "yes".to_owned())]),
            ..OrchestratorOptions::default()
        };
        let workers = Workers::new(vec![OrchestratorOptions::default(), worker]);
        put(&workers, "s", json!({"params": "old"}));
        workers.run(SECOND);
        workers.trigger("s");
        // The worker hears of its attempt only after the write.
        workers.run_without(1, SECOND);
        let mut declared = workers.all[1].schedule("s").unwrap().definition;
        params.clone_into(&mut declared.params);
        workers.all[1].declare(declared.clone()).unwrap();
        workers.all[1].write_declared(&declared).unwrap();
        workers.run(SECOND);
        let (_, task) = workers.take_long_tasks().pop().unwrap();
        assert_eq!((task.params(), task.attempt()), (params, attempt));
    }
}

#[test]
fn lost_run_frees_its_lock_for_the_retry() {
    for crash_after in [SECOND, 6 * SECOND, 64 * SECOND] {
        let workers = dispatcher_and_two_workers();
        for worker in &workers.all {
            worker.set_distributed_lock(Some(workers.node.session().lock_service())).unwrap();
        }
        put(&workers, "s", json!({"lost_retries": 1}));
        workers.trigger("s");
        workers.run(crash_after);
        let (holder, context) = workers.take_long_tasks().pop().unwrap();
        assert_eq!(context.stop(), Stop::No);
        workers.run_without(holder, 20 * SECOND);
        assert_eq!(workers.take_long_tasks().len(), 1);
    }
}

#[test]
fn run_stops_if_its_lock_cannot_be_renewed() {
    let workers = Workers::new(vec![OrchestratorOptions::default()]);
    let session = workers.node.open_session("locks", Duration::from_secs(60)).unwrap();
    workers.all[0].set_distributed_lock(Some(session.lock_service())).unwrap();
    workers.put_long("s", json!({"scope": "singleton"}));
    workers.trigger("s");
    workers.run(SECOND);
    let (_, context) = workers.take_long_tasks().pop().unwrap();
    session.close().unwrap();
    while context.stop() == Stop::No {
        assert!(workers.node.session().holder(b"s").unwrap().is_some());
        workers.run(100);
    }
    assert_eq!(context.stop(), Stop::Lost);
}
