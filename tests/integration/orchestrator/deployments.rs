//! Workers are short-lived, may share a name, and run other code than their peers. Every test
//! counts the handlers that start.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use tenure::orchestrator::{RunNow, Stop};

use super::fleet::{Condition, Fleet};
use super::workers::{MINUTE, SECOND};

const DAY: u64 = 24 * 60 * MINUTE;

/// Returns a definition whose tasks have these kinds, and run one after the other.
fn tasks(kinds: &[&str]) -> Value {
    let tasks = Vec::from_iter(kinds.iter().map(|kind| json!({"kind": kind})));
    json!({"tasks": tasks, "lost_retries": 3})
}

/// Interrupts the first run of a job after `quick` has succeeded, and while `old` has a checkpoint.
/// The next server has handlers only for `kinds`, and writes `definition` after `delay_ms`. Returns
/// the kind and the checkpoint of each handler that this run then starts.
fn redeploy(kinds: &[&'static str], definition: Value, delay_ms: u64) -> Vec<(String, String)> {
    let mut fleet = Fleet::new(&[]);
    fleet.kinds = vec!["quick", "old"];
    fleet.start("a");
    fleet.set("a", Condition::Hanging);
    fleet.define("job", MINUTE, tasks(&["quick", "old"]));
    fleet.run_until(MINUTE + 2 * SECOND);
    fleet.save_checkpoints(b"half");
    fleet.crash("a");
    fleet.run(delay_ms);
    let is_per_node = definition["scope"] == "each_node";
    fleet.define("job", MINUTE, definition);
    fleet.kinds = kinds.to_vec();
    // Otherwise the crashed server would be a target that misses its ticks.
    fleet.start(if is_per_node { "a" } else { "b" });
    fleet.run_until(3 * MINUTE + 2 * SECOND);
    let starts = &fleet.starts()[2..];
    for tick_ms in [2 * MINUTE, 3 * MINUTE] {
        let count = starts.iter().filter(|start| start.tick_ms == tick_ms).count();
        assert_eq!(count, kinds.len(), "a later tick is incomplete: {starts:?}");
    }
    fleet.assert_reasons(&[]);
    let resumed = starts.iter().filter(|start| start.tick_ms == MINUTE);
    resumed.map(|s| (s.kind.clone(), String::from_utf8(s.checkpoint.clone()).unwrap())).collect()
}

#[test]
fn interrupted_run_continues_under_the_new_definition_or_ends() {
    type Resumed<'a> = &'a [(&'a str, &'a str)];
    let cases: [(&[&str], Resumed<'_>); 5] = [
        (&["quick", "new"], &[("new", "")]),
        (&["new", "old", "quick"], &[("new", ""), ("old", "half")]),
        (&["quick"], &[]),
        // The task that has succeeded may only have been renamed, now or by a later rollback.
        (&["fast", "old"], &[]),
        (&["old"], &[]),
    ];
    // The definition changes before the attempt's lease expires, or after it.
    for delay_ms in [0, 20 * SECOND] {
        for (kinds, expected) in cases {
            let resumed = redeploy(kinds, tasks(kinds), delay_ms);
            let resumed = Vec::from_iter(resumed.iter().map(|(k, c)| (k.as_str(), c.as_str())));
            assert_eq!(resumed, expected, "{kinds:?}");
        }
    }
}

#[test]
fn checkpoint_does_not_reach_another_kind_under_the_same_name() {
    let mut definition = tasks(&["quick", "new"]);
    definition["tasks"][1]["name"] = json!("old");
    assert_eq!(redeploy(&["quick", "new"], definition, 0), [("new".to_owned(), String::new())]);
}

#[test]
fn task_with_other_parameters_is_another_task() {
    let changed = |task: usize| {
        let mut definition = tasks(&["quick", "old"]);
        definition["tasks"][task]["params"] = json!("another table");
        redeploy(&["quick", "old"], definition, 0)
    };
    assert_eq!(changed(0), []);
    assert_eq!(changed(1), [("old".to_owned(), String::new())]);
}

#[test]
fn interrupted_run_ends_if_the_new_definition_allows_no_restart_or_has_another_scope() {
    for (field, value) in [("lost_retries", json!(0)), ("scope", json!("each_node"))] {
        let mut definition = tasks(&["quick", "new"]);
        definition[field] = value;
        assert_eq!(redeploy(&["quick", "new"], definition, 0), [], "{field}");
    }
}

/// Returns the number of handlers that each server starts in the next minute.
fn starts_in_a_minute(fleet: &Fleet) -> BTreeMap<&'static str, usize> {
    let earlier = fleet.starts().len();
    fleet.run(MINUTE);
    let mut counts = BTreeMap::new();
    for start in &fleet.starts()[earlier..] {
        *counts.entry(start.server).or_default() += 1;
    }
    counts
}

#[test]
fn targets_come_from_a_worker_that_can_run_the_job() {
    let mut fleet = Fleet::new(&[]);
    fleet.kinds = vec!["mail"];
    fleet.start("web");
    fleet.run(SECOND);
    (fleet.kinds, fleet.options.drive) = (vec!["work"], false);
    fleet.start("db1");
    fleet.start("db2");
    let place = |fleet: &Fleet, node: &str| {
        let table = |name: &str| (name.to_owned(), vec![node.to_owned()]);
        *fleet.topology.lock().unwrap() = vec![table("orders"), table("users")];
    };
    place(&fleet, "db1");
    fleet.define("compact", MINUTE, json!({"scope": "each_target"}));
    fleet.run(30 * SECOND);
    assert_eq!(starts_in_a_minute(&fleet), [("db1", 2)].into());
    place(&fleet, "db2");
    assert_eq!(starts_in_a_minute(&fleet), [("db2", 2)].into());
    fleet.assert_reasons(&[]);
    // The worker that was asked so far stops answering, but stays registered.
    fleet.set("db1", Condition::Frozen);
    fleet.topology.lock().unwrap().push(("items".to_owned(), vec!["db2".to_owned()]));
    assert_eq!(starts_in_a_minute(&fleet), [("db2", 3)].into());
    fleet.assert_reasons(&[]);
}

#[test]
fn no_run_starts_where_its_target_used_to_be() {
    // More schedules than fit into one round of the driver.
    const JOBS: usize = 100;
    for condition in [Condition::Fit, Condition::Frozen] {
        let mut fleet = Fleet::new(&[]);
        fleet.kinds = vec!["mail"];
        fleet.start("driver");
        (fleet.kinds, fleet.options.drive) = (vec!["work"], false);
        ["lister", "db1", "db2"].into_iter().for_each(|server| fleet.start(server));
        let place = |node: &str| {
            *fleet.topology.lock().unwrap() = vec![("orders".to_owned(), vec![node.to_owned()])];
        };
        place("db1");
        let definition = json!({"scope": "each_target"});
        (0..JOBS).for_each(|n| fleet.define(&format!("job{n}"), MINUTE, definition.clone()));
        fleet.run_until(2 * MINUTE - SECOND);
        place("db2");
        fleet.set("lister", condition);
        let before = fleet.starts().len();
        fleet.run(30 * SECOND);
        let servers = Vec::from_iter(fleet.starts()[before..].iter().map(|start| start.server));
        assert_eq!(servers, ["db2"; JOBS]);
    }
}

fn twelve_jobs(servers: &[&'static str]) -> Fleet {
    let fleet = Fleet::new(servers);
    (0..12).for_each(|n| fleet.define(&format!("job{n}"), MINUTE, json!({})));
    fleet.run_until(3 * SECOND);
    fleet
}

#[test]
fn processes_that_share_a_name_share_the_runs_and_decline_one_by_one() {
    let servers = ["app#1", "app#2", "app#3"];
    let fleet = twelve_jobs(&servers);
    let counts = starts_in_a_minute(&fleet);
    assert_eq!((counts.len(), counts.values().sum()), (3, 12), "{counts:?}");
    for fit in servers {
        servers.iter().for_each(|server| fleet.set(server, Condition::Unfit));
        fleet.set(fit, Condition::Fit);
        assert_eq!(starts_in_a_minute(&fleet), [(fit, 12)].into());
    }
}

#[test]
fn shared_name_is_one_node_while_any_of_its_processes_is_eligible() {
    let mut fleet = Fleet::new(&[]);
    fleet.options.labels.insert("disk".to_owned(), "ssd".to_owned());
    fleet.start("app#1");
    fleet.start("app#2");
    fleet.options.labels.clear();
    fleet.start("app#3");
    fleet.define("job", MINUTE, json!({"scope": "each_node", "requires": {"disk": "ssd"}}));
    fleet.run(3 * SECOND);
    for fit in ["app#1", "app#2"] {
        ["app#1", "app#2"].iter().for_each(|server| fleet.set(server, Condition::Unfit));
        fleet.set(fit, Condition::Fit);
        assert_eq!(starts_in_a_minute(&fleet), [(fit, 1)].into());
    }
    assert!(fleet.starts().iter().all(|start| start.target == "app"));
}

#[test]
fn restarted_worker_keeps_its_runs_and_waits_for_no_predecessor() {
    let mut fleet = twelve_jobs(&["a", "b", "c"]);
    fleet.run_until(2 * MINUTE - 2 * SECOND);
    fleet.crash("b");
    fleet.start("b");
    fleet.run(4 * SECOND);
    let placement = |tick_ms| {
        let starts = fleet.starts().into_iter().filter(|start| start.tick_ms == tick_ms);
        BTreeSet::from_iter(starts.map(|start| (start.schedule, start.server)))
    };
    assert!(placement(MINUTE).iter().any(|(_, server)| *server == "b"));
    assert_eq!(placement(MINUTE), placement(2 * MINUTE));
}

#[test]
fn removed_schedule_keeps_its_budget_and_its_turn_until_the_handler_has_stopped() {
    for (next, budgets) in [("other", json!({"disk": 1})), ("job", json!({}))] {
        let fleet = Fleet::new(&["a"]);
        fleet.set("a", Condition::Hanging);
        fleet.admin.set_budget("disk", 1).unwrap();
        fleet.define("job", DAY, json!({"budgets": {"disk": 1}}));
        fleet.admin.run_now("job", &RunNow::default()).unwrap();
        fleet.run(SECOND);
        fleet.admin.remove("job", None).unwrap();
        fleet.define(next, DAY, json!({"budgets": budgets}));
        fleet.admin.run_now(next, &RunNow::default()).unwrap();
        fleet.run(20 * SECOND);
        assert_eq!(fleet.stops(), [Stop::Cancelled], "{next}");
        fleet.obey_stops();
        fleet.run(SECOND);
        assert_eq!(fleet.stops(), [Stop::No], "{next}");
        fleet.assert_reasons(&[]);
    }
}

#[test]
fn budget_of_a_removed_schedule_is_freed_if_its_worker_never_returns() {
    let mut fleet = Fleet::new(&["a"]);
    fleet.set("a", Condition::Hanging);
    fleet.admin.set_budget("disk", 1).unwrap();
    for id in ["job", "other"] {
        fleet.define(id, DAY, json!({"budgets": {"disk": 1}}));
        fleet.admin.run_now(id, &RunNow::default()).unwrap();
        fleet.run(SECOND);
    }
    fleet.crash("a");
    fleet.admin.remove("job", None).unwrap();
    fleet.start("b");
    assert_eq!(starts_in_a_minute(&fleet), [("b", 1)].into());
}

#[test]
fn change_of_scope_neither_repeats_nor_drops_a_tick() {
    let scopes = ["singleton", "each_node", "each_target"];
    for (old, new) in scopes.into_iter().flat_map(|old| scopes.map(|new| (old, new))) {
        let mut fleet = Fleet::new(&["a"]);
        *fleet.topology.lock().unwrap() = vec![("orders".to_owned(), vec!["a".to_owned()])];
        fleet.define("job", MINUTE, json!({"scope": old}));
        fleet.run_until(MINUTE + 10 * SECOND);
        fleet.define("job", MINUTE, json!({"scope": new}));
        fleet.run(10 * SECOND);
        // The second tick passes while no worker is up, and a rollback precedes the next worker.
        fleet.close("a");
        fleet.run_until(2 * MINUTE + 10 * SECOND);
        fleet.define("job", MINUTE, json!({"scope": old}));
        fleet.start("a");
        fleet.run(10 * SECOND);
        let ticks = Vec::from_iter(fleet.starts().iter().map(|start| start.tick_ms));
        assert_eq!(ticks, [MINUTE, 2 * MINUTE], "from {old} to {new}");
    }
}
