//! The rule for the health of schedules.

use std::time::Duration;

use serde_json::json;
use tenure::node::LockOptions;
use tenure::orchestrator::RunNow;

use super::fleet::{Condition, Fleet};
use super::workers::{MINUTE, SECOND, START};

#[test]
fn failure_names_its_node_until_that_succeeds_or_is_forgotten() {
    for does_return in [true, false] {
        let mut fleet = Fleet::new(&["a", "b", "c"]);
        let last_success = |fleet: &Fleet| fleet.admin.schedule("backup").unwrap().last_success_ms;
        fleet.set("a", Condition::Failing);
        fleet.define("backup", MINUTE, json!({"scope": "each_node"}));
        fleet.run(70 * SECOND);
        fleet.assert_reasons(&["backup: on a, the last run failed: work: broken"]);
        fleet.crash("a");
        for _ in 0..6 {
            fleet.run(30 * SECOND);
            let health = fleet.admin.health().unwrap().to_string();
            assert!(health.contains("backup: on a, the last run failed"), "{health}");
        }
        assert_eq!(last_success(&fleet), None);
        if does_return {
            fleet.start("a");
        } else {
            fleet.admin.reset(Some("backup")).unwrap();
        }
        fleet.run(5 * SECOND);
        fleet.assert_reasons(&[]);
        assert!(last_success(&fleet) >= Some((START + 4 * MINUTE) as i64));
    }
}

#[test]
fn failure_outlasts_the_only_worker() {
    let mut fleet = Fleet::new(&["a"]);
    fleet.set("a", Condition::Hanging);
    fleet.define("backup", MINUTE, json!({}));
    fleet.run(70 * SECOND);
    fleet.crash("a");
    fleet.run(5 * MINUTE);
    let health = fleet.admin.health().unwrap().to_string();
    assert!(health.contains("the last run") && health.contains("no worker"), "{health}");
}

#[test]
fn job_that_cannot_start_is_reported_after_a_minute_with_its_cause() {
    let causes = [
        (json!({}), Condition::Unfit, "disk 12% free"),
        (json!({}), Condition::Frozen, "the driver is stalled"),
        (
            json!({"budgets": {"undefined": 1}}),
            Condition::Unfit,
            "the budget undefined, whose limit is 0",
        ),
        (json!({"scope": "each_target"}), Condition::Unfit, "the topology has listed no target"),
    ];
    for (fields, condition, cause) in causes {
        let fleet = Fleet::new(&["a"]);
        fleet.set("a", condition);
        fleet.define("job", 2 * MINUTE, fields);
        fleet.run_until(175 * SECOND);
        fleet.assert_reasons(&[]);
        fleet.run(10 * SECOND);
        fleet.assert_reasons(&[cause]);
        fleet.admin.pause(Some("job"), "", i64::MAX).unwrap();
        fleet.assert_reasons(&[]);
    }
}

#[test]
fn problem_of_a_declined_run_ends_when_its_handler_starts() {
    let fleet = Fleet::new(&["a"]);
    fleet.set("a", Condition::Unfit);
    fleet.define("job", 2 * MINUTE, json!({"lease_ms": 10 * MINUTE}));
    fleet.run_until(190 * SECOND);
    fleet.set("a", Condition::Hanging);
    fleet.run(6 * SECOND);
    assert_eq!(fleet.starts().len(), 1);
    fleet.assert_reasons(&[]);
}

#[test]
fn hanging_run_is_a_problem_from_the_second_skipped_tick_until_it_ends() {
    let fleet = Fleet::new(&["a"]);
    fleet.set("a", Condition::Hanging);
    fleet.define("job", MINUTE, json!({}));
    fleet.run_until(175 * SECOND);
    fleet.assert_reasons(&[]);
    fleet.run(10 * SECOND);
    fleet.assert_reasons(&["2 ticks were skipped"]);
    fleet.release();
    fleet.run(SECOND);
    fleet.assert_reasons(&[]);
}

#[test]
fn queued_tick_is_healthy_until_its_window_closes() {
    let fleet = Fleet::new(&["a"]);
    fleet.set("a", Condition::Hanging);
    fleet.admin.set_budget("disk", 1).unwrap();
    let fields = json!({
        "cron": "1 0 * * *",
        "windows": [{"from_min": 1, "to_min": 4}],
        "on_window_close": "finish",
        "budgets": {"disk": 1},
    });
    fleet.define("first", 0, fields.clone());
    fleet.define("second", 0, fields);
    fleet.run_until(235 * SECOND);
    fleet.assert_reasons(&[]);
    fleet.run(10 * SECOND);
    fleet.assert_reasons(&["second: a tick was missed: window_closed"]);
}

#[test]
fn interrupted_run_that_then_succeeds_leaves_no_problem() {
    let mut fleet = Fleet::new(&["a"]);
    fleet.set("a", Condition::Hanging);
    fleet.define("job", MINUTE, json!({"lost_retries": 1}));
    fleet.run(MINUTE);
    fleet.crash("a");
    fleet.start("b");
    fleet.run(30 * SECOND);
    assert_eq!(fleet.starts().len(), 2);
    fleet.assert_reasons(&[]);
}

#[test]
fn ticks_that_the_user_has_excluded_are_no_problem() {
    let fleet = Fleet::new(&["a"]);
    fleet.define("disabled", MINUTE, json!({"enabled": false}));
    fleet.define("outside", MINUTE, json!({"windows": [{"from_min": 60, "to_min": 120}]}));
    fleet.define("paused", 3 * MINUTE, json!({"misfire": "skip"}));
    fleet.admin.pause(Some("paused"), "", i64::MAX).unwrap();
    fleet.run(5 * MINUTE);
    assert!(fleet.admin.resume(Some("paused")).unwrap());
    assert!(!fleet.admin.resume(Some("disabled")).unwrap());
    for _ in 0..2 {
        fleet.assert_reasons(&[]);
        fleet.run(20 * SECOND);
    }
    assert_eq!(fleet.starts(), []);
}

#[test]
fn target_that_leaves_the_topology_takes_its_problem_along() {
    let fleet = Fleet::new(&["a"]);
    let target = |name: &str, node: &str| (name.to_owned(), vec![node.to_owned()]);
    *fleet.topology.lock().unwrap() = vec![target("s1", "a"), target("s2", "gone")];
    fleet.define("job", 2 * MINUTE, json!({"scope": "each_target"}));
    fleet.run_until(190 * SECOND);
    fleet.assert_reasons(&["on s2, a due tick cannot start: no eligible worker"]);
    fleet.topology.lock().unwrap().pop();
    fleet.run(5 * SECOND);
    fleet.assert_reasons(&[]);
}

#[test]
fn run_that_is_cut_off_is_a_problem_until_one_succeeds() {
    let window = json!({"windows": [{"from_min": 0, "to_min": 3}], "cron": "1 0 * * *"});
    for (every_ms, fields, cause) in [
        (0, window, "window_closed"),
        (100 * SECOND, json!({"overlap": "cancel_other"}), "superseded by the next tick"),
    ] {
        let fleet = Fleet::new(&["a"]);
        fleet.set("a", Condition::Hanging);
        fleet.define("backup", every_ms, fields);
        fleet.run_until(205 * SECOND);
        fleet.obey_stops();
        fleet.run(SECOND);
        fleet.assert_reasons(&[cause]);
        fleet.set("a", Condition::Fit);
        fleet.release();
        fleet.admin.run_now("backup", &RunNow { force: true, ..RunNow::default() }).unwrap();
        fleet.run(2 * SECOND);
        fleet.assert_reasons(&[]);
    }
}

#[test]
fn job_that_outgrows_its_window_is_a_problem() {
    let fleet = Fleet::new(&["a"]);
    fleet.set("a", Condition::Hanging);
    let windows = json!([{"from_min": 0, "to_min": 60}]);
    fleet.define("backup", 0, json!({"cron": "58 0 * * *", "windows": windows}));
    fleet.run_until(60 * MINUTE + SECOND);
    fleet.obey_stops();
    fleet.run(SECOND);
    fleet.assert_reasons(&["backup: the last run was cut off"]);
}

#[test]
fn cancellation_by_an_operator_and_a_checkpoint_are_no_problem() {
    let fleet = Fleet::new(&["a"]);
    fleet.set("a", Condition::Hanging);
    let windows = json!([{"from_min": 0, "to_min": 3}]);
    let fields = json!({"windows": windows, "cron": "1 0 * * *", "on_window_close": "checkpoint"});
    fleet.define("resumes", 0, fields);
    fleet.define("cancelled", 0, json!({}));
    let run = fleet.admin.run_now("cancelled", &RunNow::default()).unwrap();
    fleet.run_until(185 * SECOND);
    fleet.admin.cancel(run, "not today").unwrap();
    fleet.run(SECOND);
    fleet.obey_stops();
    fleet.run(2 * MINUTE);
    assert_eq!(fleet.starts().len(), 2);
    fleet.assert_reasons(&[]);
}

#[test]
fn second_skip_for_a_peers_lock_is_a_problem_until_a_run_succeeds() {
    let fleet = Fleet::new(&["a"]);
    fleet.use_run_locks("a");
    let held = fleet.node.session().try_acquire_token(b"job", &LockOptions::default()).unwrap();
    fleet.define("job", MINUTE, json!({}));
    fleet.run_until(110 * SECOND);
    fleet.assert_reasons(&[]);
    fleet.run(20 * SECOND);
    fleet.assert_reasons(&["a peer holds the run lock"]);
    fleet.node.session().release(b"job", held).unwrap();
    fleet.run(MINUTE);
    assert_eq!(fleet.starts().len(), 1);
    fleet.assert_reasons(&[]);
}

#[test]
fn node_that_a_per_node_job_excludes_is_forgotten() {
    for does_node_change in [true, false] {
        let mut fleet = Fleet::new(&["a"]);
        fleet.options.labels.insert("disk".to_owned(), "ssd".to_owned());
        fleet.options.labels.insert("rack".to_owned(), "1".to_owned());
        fleet.start("b");
        fleet.options.labels.remove("rack");
        fleet.start("c");
        fleet.set("c", Condition::Failing);
        let mut fields = json!({"scope": "each_node", "requires": {"disk": "ssd"}});
        fleet.define("trim", MINUTE, fields.clone());
        fleet.run(70 * SECOND);
        // The next run waits for c.
        fleet.set("c", Condition::Unfit);
        fleet.run(MINUTE);
        fleet.assert_reasons(&["on c, "]);
        if does_node_change {
            fleet.crash("c");
            fleet.options.labels.clear();
            fleet.start("c");
        } else {
            fields["requires"]["rack"] = json!("1");
            fleet.define("trim", MINUTE, fields);
        }
        fleet.run(30 * SECOND);
        fleet.assert_reasons(&[]);
        fleet.close("c");
        fleet.run(3 * MINUTE);
        fleet.assert_reasons(&[]);
    }
}

#[test]
fn lost_run_is_not_retried_on_a_node_that_is_now_excluded() {
    let mut fleet = Fleet::new(&[]);
    fleet.options.labels.insert("disk".to_owned(), "ssd".to_owned());
    fleet.start("a");
    fleet.start("b");
    fleet.set("b", Condition::Hanging);
    let fields = json!({"scope": "each_node", "requires": {"disk": "ssd"}, "lost_retries": 1});
    fleet.define("trim", MINUTE, fields);
    fleet.run(MINUTE);
    fleet.crash("b");
    fleet.options.labels.clear();
    fleet.start("b");
    fleet.run(2 * MINUTE);
    fleet.assert_reasons(&[]);
}

#[test]
fn tick_waits_for_a_drained_node_which_stays_a_target() {
    let fleet = Fleet::new(&["a"]);
    fleet.define("trim", 2 * MINUTE, json!({"scope": "each_node"}));
    assert!(fleet.node.drain(Duration::ZERO).unwrap().remaining.is_empty());
    fleet.run_until(190 * SECOND);
    assert_eq!(fleet.starts(), []);
    fleet.assert_reasons(&["on a, a due tick cannot start: every eligible worker is drained"]);
    fleet.node.undrain().unwrap();
    fleet.run(2 * SECOND);
    assert_eq!(fleet.starts().len(), 1);
    fleet.assert_reasons(&[]);
}

#[test]
fn job_behind_long_runs_is_a_problem_unless_the_queue_moves() {
    let mut fleet = Fleet::new(&[]);
    fleet.options.capacity = 1;
    fleet.start("a");
    fleet.set("a", Condition::Hanging);
    for n in 0..5 {
        fleet.define(&format!("job{n}"), 0, json!({"cron": "1 0 * * *"}));
    }
    fleet.run_until(MINUTE);
    for _ in 0..3 {
        fleet.run(50 * SECOND);
        fleet.assert_reasons(&[]);
        fleet.release();
    }
    fleet.run(70 * SECOND);
    fleet.assert_reasons(&["long runs occupy the whole capacity"]);
}

#[test]
fn workers_without_a_driver_are_reported() {
    let mut fleet = Fleet::new(&[]);
    fleet.options.drive = false;
    fleet.start("a");
    fleet.define("s", 3_600_000, json!({}));
    fleet.run(5_000);
    fleet.assert_reasons(&[]);
    fleet.run(6_000);
    fleet.assert_reasons(&["no node is driving"]);
    fleet.options.drive = true;
    fleet.start("b");
    fleet.run(2_000);
    fleet.assert_reasons(&[]);
}
