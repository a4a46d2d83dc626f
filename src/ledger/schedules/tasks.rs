//! The state of each task in a run (one execution of a scheduled job).

use std::collections::BTreeMap;

use crate::base::CollectTree;
use crate::base::tagged::{self, Decode, Encode};

use super::reports::ReportedTask;
use super::schedule::{Schedule, Task};

/// Stored result and checkpoint of one task of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, serde::Serialize)]
pub struct TaskRecord {
    /// `None` until the task finishes, then whether it succeeded.
    #[n(0)]
    pub ended: Option<bool>,
    /// Last checkpoint of the task.
    #[serde(skip)]
    #[cbor(n(1), with = "tagged::bytes")]
    pub checkpoint: Vec<u8>,
    /// The number of that checkpoint, if the current attempt has saved it.
    #[serde(skip)]
    #[n(2)]
    pub checkpoint_number: Option<u64>,
    /// What a worker has last reported of the task.
    #[serde(skip)]
    #[cbor(n(3), decode_with = "tagged::optional")]
    pub reported: Option<Box<ReportedTask>>,
}

/// State of a task. Release 0.3 cannot decode the last two, so only newer fields contain them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskState {
    /// No start of the task has been reported.
    #[n(0)]
    Pending,
    /// The task succeeded.
    #[n(1)]
    Succeeded,
    /// The task failed.
    #[n(2)]
    Failed,
    /// The task was skipped because a required dependency failed or was skipped.
    #[n(3)]
    UpstreamFailed,
    /// The task has started, and is running or waits for a retry.
    #[n(4)]
    Running,
    /// The task's attempt ended before the task did.
    #[n(5)]
    Interrupted,
}

/// Returns the state of each task, in definition order.
pub(super) fn states(definition: &Schedule, records: &[TaskRecord]) -> Vec<TaskState> {
    let state = |record: &TaskRecord| match record.ended {
        None => TaskState::Pending,
        Some(true) => TaskState::Succeeded,
        Some(false) => TaskState::Failed,
    };
    let mut states: Vec<TaskState> = records.iter().map(state).collect();
    if !states.contains(&TaskState::Failed) {
        return states;
    }
    let indexes = indexes(definition);
    let required = |task: &Task| {
        let edges = task.after.iter().filter(|edge| !edge.allow_failure);
        edges.filter_map(|edge| indexes.get(edge.task.as_str())).fold(0u64, |all, at| all | 1 << at)
    };
    let required = Vec::from_iter(definition.tasks.iter().map(required));
    // `UpstreamFailed` is not stored. Derive it by marking the dependents of failed tasks.
    let mut failed =
        Vec::from_iter((0..states.len()).filter(|at| states[*at] == TaskState::Failed));
    while let Some(upstream) = failed.pop() {
        for (at, (state, required)) in states.iter_mut().zip(&required).enumerate() {
            if *state == TaskState::Pending && required >> upstream & 1 == 1 {
                *state = TaskState::UpstreamFailed;
                failed.push(at);
            }
        }
    }
    states
}

fn indexes(definition: &Schedule) -> BTreeMap<&str, usize> {
    definition.tasks.iter().enumerate().map(|(at, task)| (task.name(), at)).collect_tree()
}

/// Returns a run's records for the tasks of a new definition. A task keeps its result and its
/// checkpoint if it has the same name, kind and parameters in both. Returns `None` if a task that
/// has succeeded has no such counterpart, because it may only have been renamed.
pub(super) fn carry_over(
    old: &Schedule,
    records: &[TaskRecord],
    new: &Schedule,
) -> Option<Vec<TaskRecord>> {
    let mut carried = vec![TaskRecord::default(); new.tasks.len()];
    let indexes = indexes(new);
    for (task, record) in old.tasks.iter().zip(records) {
        let is_same = |at: &usize| {
            let other = &new.tasks[*at];
            (&other.kind, new.params_of(other)) == (&task.kind, old.params_of(task))
        };
        match indexes.get(task.name()).copied().filter(is_same) {
            Some(at) => carried[at] = record.clone(),
            None if record.ended == Some(true) => return None,
            None => {}
        }
    }
    Some(carried)
}

/// Returns the tasks that did not succeed. Empty for a single-task run.
pub(super) fn unsuccessful_tasks(
    definition: &Schedule,
    records: &[TaskRecord],
) -> BTreeMap<String, TaskState> {
    if definition.tasks.len() < 2 {
        return BTreeMap::new();
    }
    let states = definition.tasks.iter().zip(states(definition, records));
    states
        .filter(|(_, state)| *state != TaskState::Succeeded)
        .map(|(task, state)| (task.name().to_owned(), state))
        .collect_tree()
}
