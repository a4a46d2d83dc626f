//! Indexes the runs by schedule, so that the cost of a run does not depend on how many others wait.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use super::state::Run;

/// Waiting runs that differ only in their age: the target, [`Run::manual`] and [`Run::force`].
type QueueName = (String, bool, bool);

#[derive(Debug, Default, PartialEq, Eq)]
struct ScheduleRuns {
    assigned: BTreeSet<u64>,
    /// The unassigned runs. No queue is empty.
    queues: BTreeMap<QueueName, BTreeSet<u64>>,
    /// The idempotency key, target and ID of each run that has a key.
    keyed: BTreeSet<(String, String, u64)>,
}

/// The runs of each schedule ID, including those that a removed schedule has left. A run must be
/// removed before its assignment, key, `manual` or `force` changes, and inserted afterwards.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct RunIndex(BTreeMap<String, ScheduleRuns>);

fn queue_name(run: &Run) -> QueueName {
    (run.target.clone(), run.manual, run.force)
}

fn keyed(run: &Run) -> Option<(String, String, u64)> {
    Some((run.key.clone()?, run.target.clone(), run.id))
}

impl RunIndex {
    pub(super) fn insert(&mut self, run: &Run) {
        let runs = self.0.entry(run.schedule.clone()).or_default();
        runs.keyed.extend(keyed(run));
        if run.is_assigned() {
            runs.assigned.insert(run.id);
        } else {
            runs.queues.entry(queue_name(run)).or_default().insert(run.id);
        }
    }

    pub(super) fn remove(&mut self, run: &Run) {
        let Some(runs) = self.0.get_mut(&run.schedule) else { return };
        if let Some(keyed) = keyed(run) {
            runs.keyed.remove(&keyed);
        }
        if !runs.assigned.remove(&run.id)
            && let Entry::Occupied(mut queue) = runs.queues.entry(queue_name(run))
        {
            queue.get_mut().remove(&run.id);
            if queue.get().is_empty() {
                queue.remove();
            }
        }
        if runs.assigned.is_empty() && runs.queues.is_empty() {
            self.0.remove(&run.schedule);
        }
    }

    /// Returns the assigned runs, ordered by ID.
    pub(super) fn assigned(&self, schedule: &str) -> impl Iterator<Item = u64> {
        self.0.get(schedule).into_iter().flat_map(|runs| &runs.assigned).copied()
    }

    /// Returns the queues of the unassigned runs.
    pub(super) fn queues(&self, schedule: &str) -> impl Iterator<Item = &BTreeSet<u64>> {
        self.0.get(schedule).into_iter().flat_map(|runs| runs.queues.values())
    }

    /// Returns the runs of a target that have this idempotency key, ordered by ID.
    pub(super) fn with_key(
        &self,
        schedule: &str,
        target: &str,
        key: &str,
    ) -> impl Iterator<Item = u64> {
        let bound = |id| (key.to_owned(), target.to_owned(), id);
        let range = self.0.get(schedule).map(|runs| runs.keyed.range(bound(0)..=bound(u64::MAX)));
        range.into_iter().flatten().map(|(_, _, id)| *id)
    }
}
