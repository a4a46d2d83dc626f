//! G5, judged by the handlers that start.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use tenure::base::rng::SeededRng;
use tenure::base::{Rng, Status};
use tenure::orchestrator::RunNow;

use super::fleet::{Condition, Fleet};
use super::workers::{MINUTE, SECOND, START};

const SERVERS: [&str; 3] = ["a", "b", "c"];
const DAY: u64 = 24 * 60 * MINUTE;

/// Defines twelve daily jobs that are due after a minute, half of them through ThemisDB's
/// interface.
fn twelve_jobs() -> Fleet {
    let fleet = Fleet::new(&SERVERS);
    for n in 0..6 {
        fleet.define(&format!("native{n}"), DAY, json!({"anchor_ms": START + MINUTE}));
        let themis = json!({
            "id": format!("themis{n}"),
            "tasks": ["work"],
            "cron_expression": "1 0 * * *",
            "enforce_window": false,
        });
        fleet.admin.put_themis(&themis.to_string(), None).unwrap();
    }
    fleet.run_until(55 * SECOND);
    fleet
}

#[track_caller]
fn assert_each_job_ran_once(fleet: &Fleet) {
    let starts = fleet.starts();
    let jobs = BTreeSet::from_iter(starts.iter().map(|start| &start.schedule));
    assert_eq!((jobs.len(), starts.len()), (12, 12), "{starts:?}");
    fleet.assert_reasons(&[]);
}

#[test]
fn jobs_of_a_server_that_crashed_before_the_tick_run_elsewhere() {
    for victim in SERVERS {
        let mut fleet = twelve_jobs();
        fleet.crash(victim);
        fleet.run(25 * SECOND);
        assert_each_job_ran_once(&fleet);
    }
}

#[test]
fn server_that_accepts_too_late_starts_nothing() {
    let fleet = twelve_jobs();
    fleet.set("b", Condition::Frozen);
    fleet.run(25 * SECOND);
    fleet.set("b", Condition::Fit);
    fleet.run(25 * SECOND);
    assert_each_job_ran_once(&fleet);
}

#[test]
fn jobs_run_after_all_servers_were_down_over_the_tick() {
    let mut fleet = twelve_jobs();
    fleet.close("a");
    // Without a quorum, the last servers to stop cannot deregister.
    fleet.crash("b");
    fleet.crash("c");
    for server in SERVERS {
        fleet.run(6 * SECOND);
        fleet.start(server);
    }
    fleet.run(10 * SECOND);
    assert_each_job_ran_once(&fleet);
}

#[test]
fn jobs_find_the_only_fit_server_at_once() {
    let fleet = twelve_jobs();
    fleet.set("a", Condition::Unfit);
    fleet.set("b", Condition::Unfit);
    fleet.run(8 * SECOND);
    assert_each_job_ran_once(&fleet);
}

#[test]
fn declined_tick_does_not_start_after_its_deadline() {
    let fleet = Fleet::new(&["a"]);
    fleet.set("a", Condition::Unfit);
    fleet.define("job", MINUTE, json!({"start_deadline_ms": 10 * SECOND}));
    fleet.run_until(80 * SECOND);
    fleet.set("a", Condition::Fit);
    fleet.run(20 * SECOND);
    assert_eq!(fleet.starts(), []);
    fleet.assert_reasons(&["the start deadline passed: disk 12% free"]);
}

#[test]
fn equal_jobs_take_turns_if_only_some_can_start() {
    let fleet = Fleet::new(&["a"]);
    fleet.set("a", Condition::Hanging);
    fleet.admin.set_budget("disk", 1).unwrap();
    for id in ["x", "y", "z"] {
        fleet.define(id, MINUTE, json!({"budgets": {"disk": 1}, "start_deadline_ms": 30 * SECOND}));
    }
    while fleet.now_ms() < 400 * SECOND {
        fleet.run_until((fleet.now_ms() + 1).next_multiple_of(20 * SECOND));
        fleet.release();
    }
    assert_eq!(String::from_iter(fleet.starts().into_iter().map(|s| s.schedule)), "xyz".repeat(4));
}

#[test]
fn targets_that_appear_later_get_their_ticks() {
    let mut fleet = Fleet::new(&["a"]);
    fleet.define("nodes", MINUTE, json!({"scope": "each_node", "min_version": 2}));
    fleet.define("shards", MINUTE, json!({"scope": "each_target"}));
    fleet.run(10 * SECOND);
    fleet.options.version = 2;
    fleet.start("b");
    fleet.run(10 * SECOND);
    *fleet.topology.lock().unwrap() = vec![("s1".to_owned(), vec!["a".to_owned()])];
    fleet.run(MINUTE);
    let targets = BTreeSet::from_iter(fleet.starts().into_iter().map(|start| start.target));
    assert_eq!(Vec::from_iter(targets), ["b", "s1"]);
}

#[test]
fn manual_run_of_a_schedule_with_targets_must_name_one() {
    let fleet = Fleet::new(&SERVERS);
    fleet.define("backup", DAY, json!({"scope": "each_node"}));
    let error = fleet.admin.run_now("backup", &RunNow::default()).unwrap_err();
    assert_eq!(error.status(), Status::InvalidArgument);
    fleet.admin.run_now("backup", &RunNow { target: "c".to_owned(), ..RunNow::default() }).unwrap();
    fleet.run(5 * SECOND);
    assert_eq!(Vec::from_iter(fleet.starts().iter().map(|start| start.server)), ["c"]);
}

/// A schedule and target, with the servers that may run it.
type Job = ((String, String), Vec<&'static str>);

const PERIOD: u64 = 5 * MINUTE;

fn random_jobs(fleet: &Fleet, rng: &mut SeededRng) -> Vec<Job> {
    let shards = vec![("s1", vec!["a", "b"]), ("s2", vec!["c"])];
    let owned = |(name, servers): &(&str, Vec<&str>)| {
        (name.to_string(), servers.iter().map(ToString::to_string).collect())
    };
    *fleet.topology.lock().unwrap() = shards.iter().map(owned).collect();
    fleet.admin.set_budget("disk", 2).unwrap();
    let mut jobs = Vec::new();
    for _ in 0..4 {
        let id = format!("job{}", rng.next_u64());
        let (scope, targets) = match rng.below(4) {
            0 => ("each_node", SERVERS.map(|server| (server, vec![server])).to_vec()),
            1 => ("each_target", shards.clone()),
            _ => ("singleton", vec![("", SERVERS.to_vec())]),
        };
        let mut fields = json!({"scope": scope});
        match rng.below(6) {
            0 => fields["budgets"] = json!({"disk": 1}),
            1 => fields["placement"] = json!("least_loaded"),
            2 => fields["lease_ms"] = json!(10 * MINUTE),
            3 => fields["jitter_ms"] = json!(10 * SECOND),
            _ => {}
        }
        fleet.define(&id, PERIOD, fields);
        jobs.extend(targets.into_iter().map(|(name, on)| ((id.clone(), name.to_owned()), on)));
    }
    jobs
}

/// Faults strike around each tick, and last until they are drawn again, or for good. A handler ends
/// in the step in which its run is accepted, so no run may be lost.
fn check_progress(seed: u64) {
    let (mut rng, mut fleet) = (SeededRng::new(seed), Fleet::new(&[]));
    fleet.options.capacity = 2 * rng.below(2) as u32;
    for server in SERVERS {
        fleet.options.wall_offset_ms = (rng.below(3) as i64 - 1) * DAY as i64;
        fleet.start(server);
    }
    let jobs = random_jobs(&fleet, &mut rng);
    for tick_ms in (2..6).map(|round| round * PERIOD) {
        fleet.run_until(tick_ms - 12 * SECOND);
        let earlier = fleet.starts().len();
        for _ in 0..rng.below(5) {
            fleet.run(rng.below(10 * SECOND));
            let server = SERVERS[rng.below(3) as usize];
            match (fleet.condition(server), rng.below(6)) {
                (None, _) => fleet.start(server),
                (_, 0 | 1) => fleet.crash(server),
                (_, 2) => fleet.close(server),
                (_, 3) => fleet.set(server, Condition::Fit),
                _ => fleet.set(server, Condition::Unfit),
            }
        }
        fleet.run_until(tick_ms + 3 * MINUTE);
        let (starts, unhealthy) = (fleet.starts(), fleet.unhealthy());
        let ticks = BTreeSet::from_iter(starts.iter().map(|s| (&s.schedule, &s.target, s.tick_ms)));
        assert_eq!(ticks.len(), starts.len(), "G1: {starts:?}");
        for (job @ (id, target), servers) in &jobs {
            let mut own =
                starts[earlier..].iter().filter(|s| s.schedule == *id && s.target == *target);
            // A run that has waited since an earlier tick can displace this one, by the policy.
            let has_run = own.clone().next().is_some();
            let has_run_tick = own.any(|start| start.tick_ms == tick_ms);
            let has_fit = servers.iter().any(|s| fleet.condition(s) == Some(Condition::Fit));
            let is_reported =
                unhealthy.contains(job) || unhealthy.contains(&(id.clone(), String::new()));
            let has_workers = SERVERS.iter().any(|server| fleet.condition(server).is_some());
            assert!(has_run || !has_fit, "G5: {job:?} did not start at {tick_ms}");
            assert!(has_run || is_reported, "{job:?} did not start at {tick_ms}, but is healthy");
            let is_fine = has_fit || (has_run_tick && has_workers);
            assert!(
                !is_fine || !is_reported,
                "{job:?} ran at {tick_ms}: {:?}",
                fleet.admin.health()
            );
        }
    }
}

/// What a server is started with.
#[derive(Clone, Copy, Debug)]
struct Build {
    kinds: &'static [&'static str],
    has_label: bool,
    version: u32,
}

/// What a schedule asks of a server.
#[derive(Clone, Copy, Debug)]
struct Needs {
    is_per_node: bool,
    has_second_task: bool,
    has_label: bool,
    version: u32,
}

impl Needs {
    fn selects(&self, build: &Build) -> bool {
        build.has_label || !self.has_label
    }

    fn is_met_by(&self, build: &Build) -> bool {
        let has = |kind| build.kinds.contains(&kind);
        let has_handlers = has("work") && (has("verify") || !self.has_second_task);
        has_handlers && self.selects(build) && build.version >= self.version
    }

    fn define(&self, fleet: &Fleet, id: &str) {
        let mut fields = json!({"min_version": self.version, "start_deadline_ms": MINUTE});
        fields["scope"] = json!(if self.is_per_node { "each_node" } else { "singleton" });
        if self.has_second_task {
            fields["tasks"] = json!([{"kind": "work"}, {"kind": "verify"}]);
        }
        if self.has_label {
            fields["requires"] = json!({"disk": "ssd"});
        }
        fleet.define(id, PERIOD, fields);
    }
}

fn start_build(fleet: &mut Fleet, server: &'static str, build: Build) {
    (fleet.kinds, fleet.options.version) = (build.kinds.to_vec(), build.version);
    let label = build.has_label.then(|| ("disk".to_owned(), "ssd".to_owned()));
    fleet.options.labels = label.into_iter().collect();
    fleet.start(server);
}

/// Between the ticks, servers return with other handlers, labels and versions, or stay down, and
/// the definitions change. Every target that should run either runs, or has a recorded reason and a
/// problem. The server `other` belongs to another application, and is never a target.
fn check_mixed_fleet(seed: u64) {
    let (mut rng, mut fleet) = (SeededRng::new(seed), Fleet::new(&[]));
    start_build(&mut fleet, "other", Build { kinds: &["other"], has_label: true, version: 2 });
    let full = Build { kinds: &["work", "verify"], has_label: true, version: 2 };
    let mut builds = BTreeMap::from(SERVERS.map(|server| (server, full)));
    SERVERS.iter().for_each(|server| start_build(&mut fleet, server, full));
    let draw_needs = |rng: &mut SeededRng, is_per_node| Needs {
        is_per_node,
        has_second_task: rng.below(2) == 0,
        has_label: rng.below(3) == 0,
        version: rng.below(3) as u32,
    };
    let mut jobs = [("one", false), ("each", true)].map(|(id, is_per_node)| {
        let needs = draw_needs(&mut rng, is_per_node);
        needs.define(&fleet, id);
        (id, needs, BTreeSet::from(SERVERS))
    });
    for tick_ms in (1..5).map(|round| round * PERIOD) {
        for _ in 0..rng.below(4) {
            fleet.run(10 * SECOND);
            let server = SERVERS[rng.below(3) as usize];
            match (fleet.condition(server), rng.below(4)) {
                (_, 0) => {
                    let (id, needs, _) = &mut jobs[rng.below(2) as usize];
                    *needs = draw_needs(&mut rng, needs.is_per_node);
                    needs.define(&fleet, id);
                }
                (Some(_), 1) => fleet.crash(server),
                (Some(_), _) => fleet.close(server),
                (None, _) => {}
            }
            if fleet.condition(server).is_none() {
                builds.remove(server);
                fleet.run(12 * SECOND);
                if rng.below(4) != 0 {
                    let kinds = [full.kinds, &["work"], &["other"]][rng.below(3) as usize];
                    let (has_label, version) = (rng.below(3) != 0, rng.below(3) as u32);
                    builds.insert(server, Build { kinds, has_label, version });
                    start_build(&mut fleet, server, builds[server]);
                }
            }
            fleet.run(2 * SECOND);
            for (_, needs, targets) in &mut jobs {
                targets.retain(|name| builds.get(name).is_none_or(|build| needs.selects(build)));
                let first_task = Needs { has_second_task: false, ..*needs };
                let added = builds.iter().filter(|(_, build)| first_task.is_met_by(build));
                targets.extend(added.map(|(name, _)| *name));
            }
        }
        fleet.run_until(tick_ms + 150 * SECOND);
        let (starts, unhealthy) = (fleet.starts(), fleet.unhealthy());
        for (id, needs, targets) in &jobs {
            let history = fleet.admin.history(id, 100).unwrap();
            let context = format!("{id} at {tick_ms}, {needs:?}, {builds:?}, {history:?}");
            let names = if needs.is_per_node { &["a", "b", "c", "other"][..] } else { &[""] };
            for target in names.iter().copied() {
                let mut own = builds.iter().filter(|(name, _)| ["", **name].contains(&target));
                let can_run = own.any(|(_, build)| needs.is_met_by(build));
                let should_run = target.is_empty() || targets.contains(target);
                let has_run = (starts.iter())
                    .any(|s| s.schedule == *id && s.target == target && s.tick_ms == tick_ms);
                assert_eq!(has_run, can_run, "{target}: {context}");
                let has_reason = history.iter().any(|record| {
                    let is_own = record.target == target && record.run.is_none();
                    is_own
                        && record.tick_ms as u64 == START + tick_ms
                        && record.reason.contains(':')
                });
                assert_eq!(has_reason, should_run && !has_run, "{target}: {context}");
                let has_problem = unhealthy.contains(&(id.to_string(), target.to_owned()));
                assert_eq!(has_problem, has_reason, "{target}: {context}, {unhealthy:?}");
            }
        }
    }
}

#[test]
fn due_job_starts_or_is_reported() {
    crate::sweep::sweep(0..6, |seed| {
        check_progress(seed);
        check_mixed_fleet(seed);
    });
}

#[test]
fn declined_run_is_reported_while_another_has_the_slot() {
    let fleet = Fleet::new(&["a", "b"]);
    fleet.set("a", Condition::Unfit);
    fleet.set("b", Condition::Unfit);
    *fleet.topology.lock().unwrap() =
        vec![("s1".to_owned(), vec!["a".to_owned()]), ("s2".to_owned(), vec!["b".to_owned()])];
    fleet.define("job", PERIOD, json!({"scope": {"each_target": {"max_parallel": 1}}}));
    fleet.run_until(PERIOD + MINUTE);
    fleet.set("a", Condition::Hanging);
    fleet.run(2 * MINUTE);
    assert_eq!(Vec::from_iter(fleet.starts().into_iter().map(|start| start.target)), ["s1"]);
    fleet.assert_reasons(&["cannot start: disk 12% free"]);
}
