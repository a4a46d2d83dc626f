//! The task that a schedule names in `on_failure`, judged by the handlers that start.

use serde_json::{Value, json};
use tenure::base::Status;
use tenure::ledger::schedules::{FailureNotice, RunState};
use tenure::orchestrator::RunNow;

use super::fleet::{Condition, Fleet};
use super::workers::{MINUTE, SECOND};

/// Defines `job`, which only the server `a` can run.
fn fleet(every_ms: u64, mut fields: Value) -> Fleet {
    let mut fleet = Fleet::new(&["a"]);
    fields["on_failure"] = json!({"kind": "notify"});
    fleet.define("job", every_ms, fields);
    fleet.kinds = vec!["notify"];
    fleet
}

fn notices(fleet: &Fleet) -> Vec<FailureNotice> {
    fleet.starts().into_iter().filter_map(|start| start.failure).collect()
}

#[test]
fn each_failure_is_delivered_once_with_its_record() {
    let mut fleet = fleet(MINUTE, json!({"scope": "each_node"}));
    fleet.start("pager");
    fleet.run_until(70 * SECOND);
    assert_eq!((fleet.starts().len(), notices(&fleet).len()), (1, 0));
    fleet.assert_reasons(&[]);
    fleet.set("a", Condition::Failing);
    fleet.run(MINUTE);
    let [notice] = &notices(&fleet)[..] else { panic!("{:?}", fleet.starts()) };
    assert_eq!((notice.schedule.as_str(), notice.failures), ("job", 1));
    assert_eq!(Some(&notice.record), fleet.admin.schedule("job").unwrap().last.as_ref());
    assert_eq!(notice.record.task_details.as_ref().unwrap()[0].error.as_deref(), Some("broken"));
}

#[test]
fn crash_of_the_worker_is_delivered_by_another() {
    let mut fleet = fleet(5 * MINUTE, json!({}));
    fleet.set("a", Condition::Hanging);
    fleet.start("pager");
    fleet.run_until(5 * MINUTE + 5 * SECOND);
    fleet.crash("a");
    fleet.run(MINUTE);
    assert_eq!(Vec::from_iter(notices(&fleet).iter().map(|n| n.record.state)), [RunState::Lost]);
}

#[test]
fn each_tick_behind_the_run_of_a_dead_node_is_delivered() {
    let mut fleet = fleet(MINUTE, json!({"scope": "each_node", "lost_retries": 1}));
    fleet.set("a", Condition::Hanging);
    fleet.start("pager");
    fleet.run_until(65 * SECOND);
    fleet.crash("a");
    fleet.run_until(4 * MINUTE + 10 * SECOND);
    let reasons = Vec::from_iter(notices(&fleet).into_iter().map(|notice| notice.record.reason));
    assert_eq!(reasons, ["overlap: run 1 cannot start: no worker is running on that node"; 3]);
}

#[test]
fn ticks_of_a_pause_are_not_delivered_for_a_node_that_is_still_down() {
    let mut fleet = fleet(5 * MINUTE, json!({"scope": "each_node"}));
    fleet.admin.pause(Some("job"), "", i64::MAX).unwrap();
    fleet.close("a");
    fleet.run_until(16 * MINUTE);
    fleet.admin.resume(Some("job")).unwrap();
    fleet.run(20 * SECOND);
    fleet.start("pager");
    fleet.run(20 * SECOND);
    assert_eq!((fleet.misses("job", "a").len(), notices(&fleet).len()), (1, 0));
}

#[test]
fn missed_tick_is_delivered_outside_the_window() {
    let fields = json!({"cron": "1 0 * * *", "windows": [{"from_min": 1, "to_min": 3}]});
    let mut fleet = fleet(0, fields);
    fleet.close("a");
    fleet.start("pager");
    fleet.run_until(190 * SECOND);
    let reasons = Vec::from_iter(notices(&fleet).into_iter().map(|notice| notice.record.reason));
    assert_eq!(reasons, ["window_closed: no worker has a handler for work"]);
}

#[test]
fn failures_wait_as_one_delivery_with_a_count() {
    let mut fleet = fleet(MINUTE, json!({}));
    fleet.set("a", Condition::Failing);
    fleet.run_until(5 * MINUTE + 10 * SECOND);
    fleet.assert_reasons(&["the last run failed", "no worker has a handler for notify"]);
    fleet.start("pager");
    fleet.run(10 * SECOND);
    assert_eq!(Vec::from_iter(notices(&fleet).iter().map(|notice| notice.failures)), [5]);
}

#[test]
fn delivery_names_every_node_that_has_missed_the_tick() {
    let mut fleet = fleet(MINUTE, json!({"scope": "each_node", "start_deadline_ms": 10 * SECOND}));
    fleet.start("pager");
    fleet.kinds = vec!["work"];
    fleet.start("b");
    fleet.run(SECOND);
    ["a", "b"].iter().for_each(|server| fleet.close(server));
    fleet.run_until(80 * SECOND);
    assert_eq!(Vec::from_iter(notices(&fleet).into_iter().flat_map(|n| n.targets)), ["a", "b"]);
}

#[test]
fn interrupted_delivery_is_repeated_together_with_the_next() {
    let mut fleet = fleet(MINUTE, json!({}));
    fleet.set("a", Condition::Failing);
    fleet.start("pager");
    fleet.set("pager", Condition::Hanging);
    fleet.run_until(125 * SECOND);
    fleet.crash("pager");
    fleet.run(40 * SECOND);
    fleet.start("pager");
    fleet.run(10 * SECOND);
    assert_eq!(Vec::from_iter(notices(&fleet).iter().map(|notice| notice.failures)), [1, 2]);
}

#[test]
fn failed_delivery_is_a_problem_and_causes_no_other() {
    let mut fleet = fleet(0, json!({}));
    fleet.start("pager");
    fleet.set("a", Condition::Failing);
    fleet.set("pager", Condition::Failing);
    fleet.admin.run_now("job", &RunNow::default()).unwrap();
    fleet.run(10 * MINUTE);
    assert_eq!(notices(&fleet).len(), 1);
    fleet.assert_reasons(&["job: the last run failed", "job on_failure: the last run failed"]);
}

#[test]
fn pause_and_cancellation_by_an_operator_deliver_nothing() {
    let mut fleet = fleet(MINUTE, json!({}));
    fleet.start("pager");
    fleet.set("a", Condition::Hanging);
    fleet.run_until(70 * SECOND);
    let run = fleet.admin.schedule("job").unwrap().runs[0].run;
    fleet.admin.cancel(run, "not today").unwrap();
    fleet.run(2 * SECOND);
    fleet.obey_stops();
    fleet.set("a", Condition::Fit);
    fleet.admin.pause(Some("job"), "", i64::MAX).unwrap();
    fleet.run(5 * MINUTE);
    fleet.admin.resume(Some("job")).unwrap();
    fleet.run(10 * SECOND);
    assert_eq!(fleet.misses("job", "").len(), 1);
    assert_eq!(notices(&fleet), []);
}

#[test]
fn schedule_of_the_deliveries_only_follows_its_owner() {
    let fleet = fleet(MINUTE, json!({}));
    let id = "job on_failure";
    let definition = fleet.admin.schedule(id).unwrap().definition;
    for result in [
        fleet.admin.put(&definition, None).map(drop),
        fleet.admin.remove(id, None),
        fleet.admin.run_now(id, &RunNow::default()).map(drop),
    ] {
        assert_eq!(result.unwrap_err().status(), Status::InvalidArgument);
    }
    fleet.define("job", MINUTE, json!({}));
    assert_eq!(fleet.admin.schedule(id).unwrap_err().status(), Status::NotFound);
    fleet.define("job", MINUTE, json!({"on_failure": {"kind": "notify"}}));
    fleet.admin.remove("job", None).unwrap();
    assert_eq!(fleet.admin.schedule(id).unwrap_err().status(), Status::NotFound);
}
