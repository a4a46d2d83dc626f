//! The rule for the health of schedules.

use serde_json::json;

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
            fleet.assert_reasons(&["backup: on a, "]);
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
fn job_that_cannot_start_is_reported_after_a_minute_with_its_cause() {
    let causes = [
        (json!({}), true, "disk 12% free"),
        (json!({}), false, "no node is driving"),
        (json!({"budgets": {"undefined": 1}}), true, "the budget undefined, whose limit is 0"),
        (json!({"scope": "each_target"}), true, "the topology has listed no target"),
    ];
    for (fields, drive, cause) in causes {
        let mut fleet = Fleet::new(&[]);
        fleet.options.drive = drive;
        fleet.start("a");
        fleet.set("a", Condition::Unfit);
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
