//! [`Agenda`]: which targets of a large schedule the planner has to evaluate.
//!
//! A schedule is evaluated whenever one of its runs starts or ends, but a round starts few runs. To
//! evaluate every target each time would make the cost of a tick quadratic. A target's proposals
//! change only with its watermark, its runs or its timer. The agenda therefore remembers each
//! target's timer and rank, and selects the targets that have changed or could be next.

use std::collections::{BTreeMap, BTreeSet};

use crate::ledger::schedules::Worker;

use super::MAX_PROPOSALS_PER_ROUND;
use super::proposals::Rank;

/// With fewer targets, an agenda would select most of them.
pub(crate) const AGENDA_TARGETS_MIN: usize = 2 * MAX_PROPOSALS_PER_ROUND;

/// Targets that have proposals, in the order in which those get their resources.
type TargetQueue = BTreeSet<(Rank, String)>;

/// The result of a target's last evaluation.
#[derive(Clone, Copy, Debug, Default)]
struct AgendaEntry {
    /// When to evaluate the target again, in Unix ms.
    check_ms: Option<i64>,
    /// The rank of its first proposal, if it has any.
    rank: Option<Rank>,
}

/// Valid for one listing of a schedule's targets.
#[derive(Debug, Default)]
pub(crate) struct Agenda {
    entries: BTreeMap<String, AgendaEntry>,
    /// The targets whose entries are out of date.
    changed: BTreeSet<String>,
    timers: BTreeSet<(i64, String)>,
    queue: TargetQueue,
    /// The same by node, so that the targets of a busy or failed node hold up no others.
    node_queues: BTreeMap<String, TargetQueue>,
}

impl Agenda {
    /// Makes the next selection include `targets`.
    pub fn invalidate(&mut self, targets: Vec<String>) {
        self.changed.extend(targets);
    }

    /// Returns the targets to evaluate. The caller must [`record`](Agenda::record) each result.
    pub fn select(&mut self, workers: &[Worker], now_ms: i64) -> BTreeSet<String> {
        let mut selected = std::mem::take(&mut self.changed);
        let due = self.timers.iter().take_while(|(at_ms, _)| *at_ms <= now_ms);
        selected.extend(due.map(|(_, target)| target.clone()));
        let queues = Vec::from_iter(workers.iter().filter_map(|w| self.node_queues.get(&w.name)));
        let share = MAX_PROPOSALS_PER_ROUND.div_ceil(queues.len().max(1));
        let shares = queues.into_iter().map(|queue| (queue, share));
        let mut next = Vec::new();
        for (queue, count) in shares.chain([(&self.queue, MAX_PROPOSALS_PER_ROUND)]) {
            // A target that is out of date may turn out to have no proposal.
            let targets = queue.iter().map(|(_, target)| target);
            next.extend(targets.filter(|target| !selected.contains(*target)).take(count).cloned());
        }
        selected.extend(next);
        selected
    }

    /// Records when to evaluate a target again, and the rank of its first proposal.
    pub fn record(
        &mut self,
        target: &str,
        nodes: &[String],
        check_ms: Option<i64>,
        rank: Option<Rank>,
    ) {
        let entry = AgendaEntry { check_ms, rank };
        let old = self.entries.insert(target.to_owned(), entry).unwrap_or_default();
        if old.check_ms != check_ms {
            reorder(&mut self.timers, target, old.check_ms, check_ms);
        }
        if old.rank != rank {
            reorder(&mut self.queue, target, old.rank, rank);
            for node in nodes {
                reorder(self.node_queues.entry(node.clone()).or_default(), target, old.rank, rank);
            }
        }
    }

    /// Returns the number of targets that have proposals.
    pub fn waiting(&self) -> usize {
        self.queue.len()
    }

    /// Returns the earliest timer, in Unix ms.
    pub fn next_check_ms(&self) -> Option<i64> {
        self.timers.first().map(|(at_ms, _)| *at_ms)
    }
}

/// Changes the sort key of a target. `None` means that the set does not have the target.
fn reorder<K: Ord>(set: &mut BTreeSet<(K, String)>, target: &str, old: Option<K>, new: Option<K>) {
    if let Some(old) = old {
        set.remove(&(old, target.to_owned()));
    }
    set.extend(new.map(|new| (new, target.to_owned())));
}
