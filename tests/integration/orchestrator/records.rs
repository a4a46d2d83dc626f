//! What the record of a run says of its tasks.

use serde_json::json;
use tenure::ledger::schedules::{TaskDetails, TaskState};
use tenure::orchestrator::RunNow;

use super::fleet::{Condition, Fleet};
use super::workers::{MINUTE, SECOND};

fn fleet(kinds: &[&'static str]) -> Fleet {
    let mut fleet = Fleet::new(&[]);
    fleet.kinds = kinds.to_vec();
    fleet.start("a");
    fleet
}

fn last_details(fleet: &Fleet) -> Vec<TaskDetails> {
    fleet.admin.schedule("job").unwrap().last.unwrap().task_details.unwrap()
}

#[test]
fn task_shows_while_it_runs_and_afterwards() {
    let fleet = fleet(&["quick", "dump"]);
    fleet.set("a", Condition::Hanging);
    let tasks = json!([{"kind": "quick"}, {"kind": "dump", "after": [{"task": "quick"}]}]);
    fleet.define("job", MINUTE, json!({"tasks": tasks}));
    fleet.run_until(MINUTE + 7 * SECOND);
    let run = fleet.admin.schedule("job").unwrap().runs.remove(0);
    assert_eq!(json!(run.tasks)[1]["state"], "running");
    let details = run.task_details.unwrap();
    assert_eq!((details[0].state, details[1].state), (TaskState::Succeeded, TaskState::Running));
    assert_eq!((details[1].note.as_deref(), details[1].ended_ms), (Some("dumped a"), None));

    fleet.run_until(MINUTE + 30 * SECOND);
    fleet.release();
    fleet.run(SECOND);
    let [quick, dump] = &last_details(&fleet)[..] else { panic!("the job has two tasks") };
    assert_eq!((quick.note.as_deref(), dump.note.as_deref()), (None, Some("dumped a")));
    assert_eq!((dump.state, dump.node.as_deref()), (TaskState::Succeeded, Some("a")));
    let duration_ms = dump.ended_ms.unwrap() - dump.started_ms.unwrap();
    assert!((28_000..=30_000).contains(&duration_ms), "{dump:?}");
}

#[test]
fn failed_task_has_its_tries_and_its_error() {
    let fleet = fleet(&["work", "dump"]);
    fleet.set("a", Condition::Failing);
    let first = json!({"kind": "work", "retry": {"max": 2}});
    fleet.define(
        "job",
        0,
        json!({"tasks": [first, {"kind": "dump", "after": [{"task": "work"}]}]}),
    );
    fleet.admin.run_now("job", &RunNow::default()).unwrap();
    fleet.run(5 * MINUTE);
    let [work, dump] = &last_details(&fleet)[..] else { panic!("the job has two tasks") };
    assert_eq!((work.state, work.error.as_deref()), (TaskState::Failed, Some("broken")));
    assert_eq!((work.tries as usize, dump.tries, dump.started_ms), (fleet.starts().len(), 0, None));
    assert!(work.tries > 1);
}

#[test]
fn lost_run_keeps_what_its_worker_had_reported() {
    let mut fleet = fleet(&["work"]);
    fleet.set("a", Condition::Hanging);
    fleet.define("job", 5 * MINUTE, json!({}));
    fleet.run_until(5 * MINUTE + 10 * SECOND);
    fleet.start("b");
    fleet.crash("a");
    fleet.run(MINUTE);
    let task = &last_details(&fleet)[0];
    assert_eq!((task.state, task.node.as_deref()), (TaskState::Interrupted, Some("a")));
}

#[test]
fn only_the_latest_runs_keep_their_details() {
    let fleet = fleet(&["work"]);
    fleet.define("job", 10 * SECOND, json!({}));
    fleet.run_until(155 * SECOND);
    let mut history = fleet.admin.history("job", 100).unwrap();
    history.sort_by_key(|record| record.tick_ms);
    let kept = Vec::from_iter(history.iter().map(|record| record.task_details.is_some()));
    assert_eq!(kept, [[false; 5], [true; 5], [true; 5]].concat());
}
