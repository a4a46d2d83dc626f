//! Limits, pages, and changes that concern more runs than one log entry may visit.

use serde_json::{Value, json};
use tenure::base::Status;
use tenure::orchestrator::RunNow;

use super::fleet::Fleet;
use super::workers::SECOND;

const RUNS: usize = 1_500;

fn request_runs(fleet: &Fleet, id: &str, count: usize) {
    (0..count).for_each(|_| _ = fleet.admin.run_now(id, &RunNow::default()).unwrap());
}

fn list(fleet: &Fleet, kind: &str, name: &str, limit: u64) -> Vec<Value> {
    fleet.admin.query_json(kind, name, limit).unwrap().as_array().unwrap().clone()
}

#[test]
fn waiting_runs_of_a_removed_schedule_are_no_part_of_its_successor() {
    let fleet = Fleet::new(&["a"]);
    fleet.define("job", 0, json!({}));
    request_runs(&fleet, "job", RUNS);
    fleet.admin.remove("job", None).unwrap();
    assert!(list(&fleet, "runs", "", u64::MAX).iter().all(|run| run["state"] == "cancelling"));
    fleet.define("job", 0, json!({}));
    request_runs(&fleet, "job", 1);
    fleet.run(30 * SECOND);
    assert_eq!(fleet.starts().len(), 1);
    assert_eq!(list(&fleet, "history", "job", 100).len(), 1);
    assert!(list(&fleet, "runs", "", u64::MAX).is_empty());
    assert_eq!(fleet.admin.status().unwrap()["counts"]["cancelled"], RUNS);
}

#[test]
fn every_waiting_run_executes_the_new_definition() {
    let fleet = Fleet::new(&["a"]);
    fleet.define("job", 0, json!({"tasks": [{"kind": "unknown"}]}));
    request_runs(&fleet, "job", 300);
    fleet.define("job", 0, json!({"overlap": {"allow": 100}}));
    fleet.run(30 * SECOND);
    assert_eq!(fleet.starts().len(), 300);
}

#[test]
fn lists_and_the_status_span_pages() {
    let fleet = Fleet::new(&["a"]);
    (0..RUNS).for_each(|n| fleet.define(&format!("job{n:04}"), 0, json!({})));
    fleet.define("last", 0, json!({"tasks": [{"kind": "wokr"}]}));
    request_runs(&fleet, "last", RUNS);
    let runs = list(&fleet, "runs", "", u64::MAX);
    assert!(runs.iter().map(|run| run["run"].as_u64().unwrap()).eq(1..=RUNS as u64));
    assert_eq!(runs[RUNS - 1]["reason"], "no worker has a handler for wokr");
    assert_eq!(list(&fleet, "schedules", "", u64::MAX).len(), RUNS + 1);
    assert_eq!(list(&fleet, "schedules", "job0099", 1_000).len(), 1_000);
    assert_eq!(fleet.admin.schedule("last").unwrap().runs.len(), 100);
    fleet.assert_reasons(&["schedule last: no worker has a handler for wokr"]);
    let status = fleet.admin.status().unwrap();
    assert_eq!(status["due"], RUNS);
    assert_eq!(status["last_success_ms"].as_object().unwrap().len(), 1_000);
}

#[test]
fn workers_that_span_pages_all_get_runs() {
    let mut fleet = Fleet::new(&[]);
    fleet.kinds.extend((0..500).map(|n| &*format!("{n:x>128}").leak()));
    ["a", "b", "c", "d"].into_iter().for_each(|name| fleet.start(name));
    fleet.run(SECOND);
    fleet.define("job", 60 * SECOND, json!({"scope": {"each_node": {"max_parallel": 0}}}));
    fleet.run_until(70 * SECOND);
    assert_eq!(fleet.starts().len(), 4);
    assert_eq!(fleet.admin.status().unwrap()["workers"].as_array().unwrap().len(), 4);
}

#[test]
fn reset_of_many_schedules_neither_repeats_nor_drops_a_tick() {
    let fleet = Fleet::new(&["a"]);
    (0..200).for_each(|n| fleet.define(&format!("job{n}"), 60 * SECOND, json!({})));
    fleet.run_until(60 * SECOND + 500);
    fleet.admin.reset(None).unwrap();
    fleet.run_until(90 * SECOND);
    assert_eq!(fleet.starts().len(), 200);
}

#[test]
fn definitions_are_accepted_up_to_their_limits() {
    fn map(count: usize) -> Value {
        (0..count).map(|n| (format!("k{n}"), json!(""))).collect()
    }
    /// Spreads the items of a list over the tasks after the first.
    fn tasks(list: &str, item: Value, count: usize) -> Value {
        let items = vec![item; count];
        let later = items.chunks(60).enumerate();
        let later = later.map(|(n, items)| json!({"kind": format!("k{n}"), list: items}));
        json!({"tasks": Vec::from_iter([json!({"kind": "work"})].into_iter().chain(later))})
    }
    type Fields = fn(usize) -> Value;
    let limits: [(&str, usize, Fields); 5] = [
        ("requires", 16, |n| json!({"requires": map(n)})),
        ("attributes", 256, |n| json!({"attributes": map(n)})),
        ("after", 256, |n| tasks("after", json!({"task": "work"}), n)),
        ("retry_on", 256, |n| tasks("retry_on", json!("busy"), n)),
        ("throttle_windows", 16, |n| {
            let window = json!({"window": {"from_min": 0, "to_min": 1}, "throttle": {}});
            json!({"throttle_windows": vec![window; n]})
        }),
    ];
    let fleet = Fleet::new(&[]);
    for (field, max, fields) in limits {
        fleet.define("job", 0, fields(max));
        let mut schedule = json!({"id": "job", "tasks": [{"kind": "work"}], "scope": "singleton"});
        schedule.as_object_mut().unwrap().extend(fields(max + 1).as_object().unwrap().clone());
        let error = fleet.admin.put_json(&schedule.to_string(), None).unwrap_err();
        assert!(error.status() == Status::InvalidArgument && error.message().contains(field));
    }
}

#[test]
fn date_that_no_year_has_is_rejected() {
    let fleet = Fleet::new(&[]);
    let put = |cron: &str| {
        let schedule =
            json!({"id": "job", "tasks": [{"kind": "work"}], "scope": "singleton", "cron": cron});
        fleet.admin.put_json(&schedule.to_string(), None)
    };
    for cron in ["0 0 15W * +SUN", "0 0 LW * +SAT", "0 0 1 * +MON#5"] {
        assert!(put(cron).unwrap_err().message().contains("never matches"), "{cron}");
    }
    for cron in ["0 0 15W * +FRI", "0 0 29 2 +MON", "0 0 * 2 SUN#5"] {
        put(cron).unwrap();
    }
}
