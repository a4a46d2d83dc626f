//! Task DAG of a run: decides which tasks may start and whether the run succeeded.

use std::collections::BTreeMap;

use crate::base::CollectTree;
use crate::ledger::schedules::{Schedule, Task};

/// Stage of a task within one attempt of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TaskStage {
    /// The task has not started, or is waiting for a retry.
    #[default]
    Waiting,
    /// The task is running.
    Running,
    /// The task finished; true if it succeeded.
    Finished(bool),
    /// The task will not start because a required dependency failed.
    UpstreamFailed,
}

/// Next step of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DagDecision {
    /// Start these tasks, possibly none. Running tasks continue.
    Start(Vec<usize>),
    /// The run is finished; true if all tasks succeeded.
    Finished(bool),
}

/// Returns the run's next step, and marks the tasks that can never start as `UpstreamFailed`. If
/// `stop` is set, no further task starts.
pub fn advance(schedule: &Schedule, stages: &mut [TaskStage], stop: bool) -> DagDecision {
    let failed =
        |s: &TaskStage| matches!(s, TaskStage::Finished(false) | TaskStage::UpstreamFailed);
    let indexes: BTreeMap<&str, usize> =
        schedule.tasks.iter().enumerate().map(|(at, task)| (task.name(), at)).collect_tree();
    let index = |name: &str| indexes.get(name).copied();
    // Each pass propagates failures along at least one edge.
    let mut has_new_failure = stages.iter().any(failed);
    while std::mem::take(&mut has_new_failure) {
        for (at, task) in schedule.tasks.iter().enumerate() {
            if stages[at] == TaskStage::Waiting
                && task
                    .after
                    .iter()
                    .any(|a| !a.allow_failure && index(&a.task).is_some_and(|i| failed(&stages[i])))
            {
                stages[at] = TaskStage::UpstreamFailed;
                has_new_failure = true;
            }
        }
    }
    let halted = stop || (schedule.halt_on_failure && stages.iter().any(failed));
    let running = stages.iter().filter(|s| **s == TaskStage::Running).count();
    let dependencies_done = |task: &Task| {
        task.after.iter().all(|a| {
            index(&a.task).is_some_and(|i| {
                matches!(stages[i], TaskStage::Finished(_) | TaskStage::UpstreamFailed)
            })
        })
    };
    let free_slots = if schedule.max_parallel_tasks == 0 {
        usize::MAX
    } else {
        (schedule.max_parallel_tasks as usize).saturating_sub(running)
    };
    let ready: Vec<usize> = (0..stages.len())
        .filter(|at| stages[*at] == TaskStage::Waiting && dependencies_done(&schedule.tasks[*at]))
        .collect();
    if running == 0 && (halted || ready.is_empty()) {
        return DagDecision::Finished(stages.iter().all(|s| *s == TaskStage::Finished(true)));
    }
    DagDecision::Start(if halted {
        Vec::new()
    } else {
        ready.into_iter().take(free_slots).collect()
    })
}

/// Returns the backoff before retry `n` (1-based), in ms. `random` determines the jitter.
pub fn backoff_ms(task: &Task, n: u32, random: u64) -> u64 {
    let retry = &task.retry;
    let full = u64::from(retry.base_ms)
        .saturating_mul(1 << (n.saturating_sub(1)).min(30))
        .min(u64::from(retry.cap_ms));
    let spread = full * u64::from(retry.jitter_percent.min(100)) / 100;
    full - spread + if spread == 0 { 0 } else { random % (spread + 1) }
}

/// Returns whether to retry a task that has run `tries` times and just failed with `message`.
pub fn should_retry(task: &Task, tries: u32, message: &str) -> bool {
    tries <= task.retry.max
        && (task.retry_on.is_empty()
            || task.retry_on.iter().any(|start| message.starts_with(start.as_str())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::schedules::TaskDependency;

    fn schedule(
        edges: &[(&str, &[(&str, bool)])],
        max_parallel_tasks: u32,
        halt: bool,
    ) -> Schedule {
        let after = |list: &[(&str, bool)]| {
            list.iter()
                .map(|(t, allow_failure)| TaskDependency {
                    task: (*t).to_owned(),
                    allow_failure: *allow_failure,
                })
                .collect()
        };
        let tasks = edges
            .iter()
            .map(|(kind, list)| Task {
                kind: (*kind).to_owned(),
                after: after(list),
                ..Task::default()
            })
            .collect();
        Schedule { tasks, max_parallel_tasks, halt_on_failure: halt, ..Schedule::default() }
    }

    #[test]
    fn failure_blocks_only_dependent_tasks() {
        let s = schedule(
            &[
                ("a", &[]),
                ("b", &[("a", false)]),
                ("c", &[("a", true)]),
                ("d", &[("b", false)]),
                ("e", &[]),
            ],
            0,
            false,
        );
        let mut stages = vec![TaskStage::Waiting; 5];
        assert_eq!(advance(&s, &mut stages, false), DagDecision::Start(vec![0, 4]));
        stages[0] = TaskStage::Finished(false);
        stages[4] = TaskStage::Running;
        assert_eq!(advance(&s, &mut stages, false), DagDecision::Start(vec![2]));
        assert_eq!((stages[1], stages[3]), (TaskStage::UpstreamFailed, TaskStage::UpstreamFailed));
        (stages[2], stages[4]) = (TaskStage::Finished(true), TaskStage::Finished(true));
        assert_eq!(advance(&s, &mut stages, false), DagDecision::Finished(false));
    }

    #[test]
    fn parallelism_and_halt_limit_task_starts() {
        let s = schedule(&[("a", &[]), ("b", &[]), ("c", &[])], 2, true);
        let mut stages = vec![TaskStage::Waiting; 3];
        assert_eq!(advance(&s, &mut stages, false), DagDecision::Start(vec![0, 1]));
        (stages[0], stages[1]) = (TaskStage::Finished(false), TaskStage::Running);
        assert_eq!(advance(&s, &mut stages, false), DagDecision::Start(vec![]));
        stages[1] = TaskStage::Finished(true);
        assert_eq!(advance(&s, &mut stages, false), DagDecision::Finished(false));
        let mut done = vec![TaskStage::Finished(true); 3];
        assert_eq!(advance(&s, &mut done, false), DagDecision::Finished(true));
    }

    #[test]
    fn backoff_doubles_up_to_cap() {
        let retry = crate::ledger::schedules::RetryPolicy {
            max: 9,
            base_ms: 100,
            cap_ms: 350,
            jitter_percent: 0,
        };
        let mut task = Task { retry, ..Task::default() };
        assert_eq!([1, 2, 3, 4].map(|n| backoff_ms(&task, n, 7)), [100, 200, 350, 350]);
        task.retry.jitter_percent = 50;
        assert!((0..200).all(|random| (50..=100).contains(&backoff_ms(&task, 1, random))));
        task.retry_on = vec!["io".to_owned()];
        assert!(
            should_retry(&task, 1, "io: busy")
                && !should_retry(&task, 1, "bug")
                && !should_retry(&task, 10, "io")
        );
    }
}
