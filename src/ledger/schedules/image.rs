//! The orchestrator's state as parts of a snapshot, written and read.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::Result;
use crate::base::codec::{Decode, Encode};

use super::super::parts::split;
use super::state::{
    OrchCounts, OrchestratorState, Pause, Run, RunBudget, ScheduleEntry, Worker, length,
};
use super::time::ClusterTime;

/// Most schedules or runs in one part.
const PART: usize = 64;

/// One part of the orchestrator's state in a snapshot.
#[derive(Debug, Encode, Decode)]
pub enum OrchImage {
    /// Values that exist once.
    Common {
        /// Version, revisions, last run, journal, and version of the last common change.
        numbers: [u64; 5],
        /// Latest wall time at which the driver gave out work, UTC ms.
        nominal_ms: i64,
        /// Counts of the orchestrator.
        counts: OrchCounts,
        /// Pause of everything.
        paused: Option<Pause>,
    },
    /// Schedules by id.
    Schedules(Vec<ScheduleEntry>),
    /// Runs by number.
    Runs(Vec<Run>),
    /// Clock reports of the nodes. Left out when there are none.
    Time(ClusterTime),
    /// Ticks that were started ahead of their time: schedule, target and ticks.
    Early(Vec<(String, String, BTreeSet<i64>)>),
    /// Items that belong to no schedule or run.
    Items(Vec<OrchestratorItem>),
}

/// An item of the state that belongs to no schedule or run.
#[derive(Debug, Encode, Decode)]
pub enum OrchestratorItem {
    Worker(Worker),
    /// The name of a worker and the time at which it was first seen, UTC ms.
    Name(String, i64),
    Budget(String, RunBudget),
    /// The version at which a schedule was removed, and its ID.
    Removed(u64, String),
}

impl OrchestratorState {
    /// Writes the state in parts. Writes nothing for an empty state.
    pub(super) fn write_parts(&self, out: &mut dyn FnMut(OrchImage) -> Result<()>) -> Result<()> {
        if self.is_empty() {
            return Ok(());
        }
        let workers = self.workers.values().cloned().map(OrchestratorItem::Worker);
        let names = self
            .first_seen
            .iter()
            .map(|(name, since)| OrchestratorItem::Name(name.clone(), *since));
        let budgets = self
            .budgets
            .iter()
            .map(|(name, budget)| OrchestratorItem::Budget(name.clone(), *budget));
        let removed = self
            .removed
            .iter()
            .map(|(version, id)| OrchestratorItem::Removed(*version, id.clone()));
        out(OrchImage::Common {
            numbers: [self.version, self.revisions, self.last_run, self.journal, self.common],
            nominal_ms: self.nominal_ms,
            counts: self.counts,
            paused: self.paused.clone(),
        })?;
        let items = workers.chain(names).chain(budgets).chain(removed);
        split(items, usize::MAX, |part| out(OrchImage::Items(part)))?;
        split(self.schedules.values().cloned(), PART, |part| out(OrchImage::Schedules(part)))?;
        split(self.runs.values().cloned(), PART, |part| out(OrchImage::Runs(part)))?;
        if self.time != ClusterTime::default() {
            out(OrchImage::Time(self.time.clone()))?;
        }
        let of = |(id, targets): (&String, &BTreeMap<String, BTreeSet<i64>>)| {
            targets
                .iter()
                .map(|(target, ticks)| (id.clone(), target.clone(), ticks.clone()))
                .collect::<Vec<_>>()
        };
        split(self.early.iter().flat_map(of), PART, |part| out(OrchImage::Early(part)))
    }

    fn load_item(&mut self, item: OrchestratorItem) {
        match item {
            OrchestratorItem::Worker(worker) => _ = self.workers.insert(worker.session.0, worker),
            OrchestratorItem::Name(name, since) => _ = self.first_seen.insert(name, since),
            OrchestratorItem::Budget(name, budget) => _ = self.budgets.insert(name, budget),
            OrchestratorItem::Removed(version, id) => _ = self.removed.insert(version, id),
        }
    }

    /// Adds one part of a snapshot to the state.
    pub(super) fn read_part(&mut self, part: OrchImage) {
        match part {
            OrchImage::Common { numbers, nominal_ms, counts, paused } => {
                [self.version, self.revisions, self.last_run, self.journal, self.common] = numbers;
                (self.nominal_ms, self.counts, self.paused) = (nominal_ms, counts, paused);
            }
            OrchImage::Items(items) => items.into_iter().for_each(|item| self.load_item(item)),
            OrchImage::Schedules(entries) => {
                for entry in entries {
                    self.changes.insert(entry.changed, entry.definition.id.clone());
                    self.text_bytes += length(&entry.definition);
                    self.schedules.insert(entry.definition.id.clone(), entry);
                }
            }
            OrchImage::Time(time) => self.time = time,
            OrchImage::Early(all) => {
                for (id, target, ticks) in all {
                    self.early.entry(id).or_default().insert(target, ticks);
                }
            }
            OrchImage::Runs(runs) => {
                for run in runs {
                    if run.token.0 != 0 {
                        self.leases.insert((run.until, run.id));
                    }
                    self.text_bytes += run.text_bytes();
                    self.runs.insert(run.id, run);
                }
            }
        }
    }
}
