//! Task DAG of a run: decides which tasks may start and whether the run succeeded.

use crate::ledger::schedules::{Schedule, Task};

/// Stage of a task within one attempt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TaskStage {
    /// The task has not started, or is waiting for a retry.
    #[default]
    Waiting,
    /// The task is running.
    Running,
    /// The task finished; true if it succeeded.
    Ended(bool),
    /// The task will not start because a required dependency failed.
    UpstreamFailed,
}

/// Next step of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DagDecision {
    /// Start these tasks, possibly none. Running tasks continue.
    Start(Vec<usize>),
    /// The run is finished; true if all tasks succeeded.
    Over(bool),
}

fn index(schedule: &Schedule, name: &str) -> Option<usize> {
    schedule.tasks.iter().position(|t| t.name() == name)
}

/// Returns the next step and marks the tasks that can never start. If `stop` is set, no further
/// task starts.
pub fn advance(schedule: &Schedule, steps: &mut [TaskStage], stop: bool) -> DagDecision {
    let failed = |s: &TaskStage| matches!(s, TaskStage::Ended(false) | TaskStage::UpstreamFailed);
    // Each pass propagates failures along at least one edge, so one pass per task is enough.
    for _ in 0..steps.len() {
        for (at, task) in schedule.tasks.iter().enumerate() {
            if steps[at] == TaskStage::Waiting
                && task
                    .after
                    .iter()
                    .any(|a| !a.done && index(schedule, &a.task).is_some_and(|i| failed(&steps[i])))
            {
                steps[at] = TaskStage::UpstreamFailed;
            }
        }
    }
    let halted = stop || (schedule.halt_on_failure && steps.iter().any(failed));
    let running = steps.iter().filter(|s| **s == TaskStage::Running).count();
    let over = |task: &Task| {
        task.after.iter().all(|a| {
            index(schedule, &a.task).is_some_and(|i| {
                matches!(steps[i], TaskStage::Ended(_) | TaskStage::UpstreamFailed)
            })
        })
    };
    let room = if schedule.width == 0 {
        usize::MAX
    } else {
        (schedule.width as usize).saturating_sub(running)
    };
    let ready: Vec<usize> = (0..steps.len())
        .filter(|at| steps[*at] == TaskStage::Waiting && over(&schedule.tasks[*at]))
        .collect();
    if running == 0 && (halted || ready.is_empty()) {
        return DagDecision::Over(steps.iter().all(|s| *s == TaskStage::Ended(true)));
    }
    DagDecision::Start(if halted { Vec::new() } else { ready.into_iter().take(room).collect() })
}

/// Returns the backoff before retry `n` (1-based), in ms. `random` determines the jitter.
pub fn pause_ms(task: &Task, n: u32, lot: u64) -> u64 {
    let retry = &task.retry;
    let full = u64::from(retry.base_ms)
        .saturating_mul(1 << (n.saturating_sub(1)).min(30))
        .min(u64::from(retry.cap_ms));
    let spread = full * u64::from(retry.jitter_percent.min(100)) / 100;
    full - spread + if spread == 0 { 0 } else { lot % (spread + 1) }
}

/// Returns whether to retry a task that has run `tries` times and just failed with `message`.
pub fn tries_again(task: &Task, tries: u32, message: &str) -> bool {
    tries <= task.retry.max
        && (task.retry_on.is_empty()
            || task.retry_on.iter().any(|start| message.starts_with(start.as_str())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::schedules::TaskDependency;

    fn schedule(edges: &[(&str, &[(&str, bool)])], width: u32, halt: bool) -> Schedule {
        let after = |list: &[(&str, bool)]| {
            list.iter()
                .map(|(t, done)| TaskDependency { task: (*t).to_owned(), done: *done })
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
        Schedule { tasks, width, halt_on_failure: halt, ..Schedule::default() }
    }

    #[test]
    fn a_failure_stops_what_needs_it_and_nothing_else() {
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
        let mut steps = vec![TaskStage::Waiting; 5];
        assert_eq!(advance(&s, &mut steps, false), DagDecision::Start(vec![0, 4]));
        steps[0] = TaskStage::Ended(false);
        steps[4] = TaskStage::Running;
        assert_eq!(advance(&s, &mut steps, false), DagDecision::Start(vec![2]));
        assert_eq!((steps[1], steps[3]), (TaskStage::UpstreamFailed, TaskStage::UpstreamFailed));
        (steps[2], steps[4]) = (TaskStage::Ended(true), TaskStage::Ended(true));
        assert_eq!(advance(&s, &mut steps, false), DagDecision::Over(false));
    }

    #[test]
    fn width_and_halt_bound_what_starts() {
        let s = schedule(&[("a", &[]), ("b", &[]), ("c", &[])], 2, true);
        let mut steps = vec![TaskStage::Waiting; 3];
        assert_eq!(advance(&s, &mut steps, false), DagDecision::Start(vec![0, 1]));
        (steps[0], steps[1]) = (TaskStage::Ended(false), TaskStage::Running);
        assert_eq!(advance(&s, &mut steps, false), DagDecision::Start(vec![]));
        steps[1] = TaskStage::Ended(true);
        assert_eq!(advance(&s, &mut steps, false), DagDecision::Over(false));
        let mut done = vec![TaskStage::Ended(true); 3];
        assert_eq!(advance(&s, &mut done, false), DagDecision::Over(true));
    }

    #[test]
    fn pauses_double_up_to_their_cap() {
        let retry = crate::ledger::schedules::RetryPolicy {
            max: 9,
            base_ms: 100,
            cap_ms: 350,
            jitter_percent: 0,
        };
        let mut task = Task { retry, ..Task::default() };
        assert_eq!([1, 2, 3, 4].map(|n| pause_ms(&task, n, 7)), [100, 200, 350, 350]);
        task.retry.jitter_percent = 50;
        assert!((0..200).all(|lot| (50..=100).contains(&pause_ms(&task, 1, lot))));
        task.retry_on = vec!["io".to_owned()];
        assert!(
            tries_again(&task, 1, "io: busy")
                && !tries_again(&task, 1, "bug")
                && !tries_again(&task, 10, "io")
        );
    }
}
