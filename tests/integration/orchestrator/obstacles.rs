//! Why a job does not start: in the history, in a waiting run, and in the time of the next run.

use serde_json::json;
use tenure::orchestrator::RunNow;

use super::fleet::{Condition, Fleet};
use super::workers::{MINUTE, SECOND, START};

#[test]
fn new_task_of_one_upgraded_worker_is_reported_for_the_others() {
    let mut fleet = Fleet::new(&["a", "b"]);
    fleet.kinds = vec!["other"];
    fleet.start("foreign");
    fleet.kinds = vec!["work", "verify"];
    fleet.start("c");
    let tasks = json!([{"kind": "work"}, {"kind": "verify"}]);
    fleet.define("backup", 2 * MINUTE, json!({"scope": "each_node", "tasks": tasks}));
    fleet.run_until(190 * SECOND);
    assert!(fleet.starts().iter().all(|start| start.server == "c"));
    fleet.assert_reasons(&[
        "on a, a due tick cannot start: that node lacks a handler for verify",
        "on b, a due tick cannot start: that node lacks a handler for verify",
    ]);
    fleet.close("a");
    fleet.start("a");
    fleet.run_until(310 * SECOND);
    fleet.assert_reasons(&["on b, "]);
    assert_eq!(fleet.misses("backup", "b"), ["misfire: that node lacks a handler for verify"]);
    assert_eq!(fleet.misses("backup", "foreign"), [""; 0]);
}

#[test]
fn missed_tick_names_its_cause() {
    let causes = [
        (json!({"tasks": [{"kind": "vacuum"}]}), "no worker has a handler for vacuum"),
        (json!({"requires": {"disk": "ssd"}}), "lacks the label disk=ssd"),
        (json!({"min_version": 7}), "lacks the version 7"),
        (json!({"budgets": {"disk": 1}}), "the budget disk, whose limit is 0"),
    ];
    for (fields, cause) in causes {
        let fleet = Fleet::new(&["a"]);
        fleet.define("job", MINUTE, fields);
        fleet.run_until(150 * SECOND);
        let misses = fleet.misses("job", "");
        assert!(matches!(&misses[..], [reason] if reason.contains(cause)), "{misses:?}");
    }
}

#[test]
fn missed_tick_names_a_pause_or_an_outage_that_has_ended() {
    let mut fleet = Fleet::new(&["a"]);
    fleet.define("paused", MINUTE, json!({}));
    fleet.admin.pause(Some("paused"), "", (START + 150 * SECOND) as i64).unwrap();
    assert!(fleet.admin.schedule("paused").unwrap().paused.is_some());
    fleet.run_until(160 * SECOND);
    assert_eq!(fleet.misses("paused", ""), ["misfire: the schedule was paused"]);
    assert_eq!(fleet.admin.schedule("paused").unwrap().paused, None);
    fleet.assert_reasons(&[]);

    fleet.define("down", MINUTE, json!({}));
    fleet.close("a");
    fleet.run(170 * SECOND);
    fleet.start("a");
    fleet.run(5 * SECOND);
    assert_eq!(fleet.misses("down", ""), ["misfire: no worker was running, or none was driving"]);
}

#[test]
fn node_that_stays_down_keeps_one_record_until_it_is_forgotten() {
    let mut fleet = Fleet::new(&["a", "b"]);
    fleet.define("backup", MINUTE, json!({"scope": "each_node"}));
    fleet.close("b");
    fleet.run_until(10 * MINUTE + 5 * SECOND);
    assert_eq!(fleet.misses("backup", "b"), ["misfire: no worker is running on that node"]);
    let history = fleet.admin.history("backup", 100).unwrap();
    assert_eq!(history.iter().find(|record| record.target == "b").unwrap().count, 9);
    fleet.admin.reset(Some("backup")).unwrap();
    fleet.run(5 * MINUTE);
    fleet.assert_reasons(&[]);
}

#[test]
fn manual_run_says_what_it_waits_for() {
    let night = json!({"windows": [{"from_min": 60, "to_min": 120}]});
    for (fields, target, cause) in [
        (night.clone(), "", "no window is open until "),
        (night, "", "only a forced run (--force) starts outside the windows"),
        (
            json!({"scope": "each_node"}),
            "z",
            "no running worker has that name; its targets include a",
        ),
        (json!({"tasks": [{"kind": "vacuum"}]}), "", "no worker has a handler for vacuum"),
    ] {
        let fleet = Fleet::new(&["a"]);
        fleet.set("a", Condition::Hanging);
        fleet.define("job", 0, fields);
        let options = RunNow { target: target.to_owned(), ..RunNow::default() };
        fleet.admin.run_now("job", &options).unwrap();
        fleet.run(2 * SECOND);
        let reason = &fleet.admin.schedule("job").unwrap().runs[0].reason;
        assert!(reason.contains(cause), "{reason}");
    }
}

#[test]
fn next_run_is_the_tick_whose_handler_starts_next() {
    for pause_ms in [0, 5 * MINUTE + SECOND] {
        let fleet = Fleet::new(&["a"]);
        let windows = json!([{"from_min": 3, "to_min": 5}, {"from_min": 8, "to_min": 9}]);
        fleet.define("job", MINUTE, json!({"windows": windows}));
        if pause_ms != 0 {
            fleet.admin.pause(None, "", (START + pause_ms) as i64).unwrap();
        }
        let next_ms = fleet.admin.schedule("job").unwrap().next_start((START + SECOND) as i64);
        fleet.run_until(9 * MINUTE);
        assert_eq!(next_ms, Some((START + fleet.starts()[0].tick_ms) as i64));
    }
}
