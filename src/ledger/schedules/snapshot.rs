//! Snapshot encoding of the state of the orchestrator (the job scheduler).

use std::collections::{BTreeMap, BTreeSet};

use crate::base::tagged::{self, Decode, Encode};
use crate::base::{Result, SessionId};

use super::super::parts::split;
use super::state::{
    OrchCounts, OrchestratorState, Pause, Run, RunBudget, ScheduleEntry, Worker, encoded_size,
};
use super::sweep::Sweep;
use super::time::ClusterTime;
use super::workers::DriverLock;

/// Maximum number of schedules or runs per snapshot part.
const PART_ITEMS: usize = 64;

/// One snapshot part of the orchestrator state.
#[derive(Debug, Encode, Decode)]
pub enum OrchImage {
    /// Scalar fields.
    #[n(0)]
    Common {
        /// `version`, `last_revision`, `last_run`, `history_digest` and `common_version`, in this
        /// order.
        #[n(0)]
        numbers: [u64; 5],
        /// Latest wall time at which the driver dispatched work, in Unix ms.
        #[n(1)]
        nominal_ms: i64,
        /// Cumulative counters.
        #[n(2)]
        counts: Box<OrchCounts>,
        /// The global pause, if any.
        #[cbor(n(3), decode_with = "tagged::optional")]
        paused: Option<Pause>,
        /// When a worker, a budget or a driver last became available, in Unix ms.
        #[n(4)]
        freed_ms: Option<i64>,
        /// The state of the driver's lock.
        #[n(5)]
        driver: DriverLock,
        /// When the global pause was last lifted, in Unix ms.
        #[n(6)]
        resumed_ms: Option<i64>,
        /// When the latest driver took over, in Unix ms.
        #[n(7)]
        driver_since_ms: Option<i64>,
        /// The last revision that survived the latest forced recovery.
        #[n(8)]
        recovered_revision: Option<u64>,
    },
    /// Schedules, ordered by ID.
    #[n(1)]
    Schedules(#[n(0)] Vec<ScheduleEntry>),
    /// Runs, ordered by ID.
    #[n(2)]
    Runs(#[n(0)] Vec<Run>),
    /// Clock reports and the cluster time offset. Omitted before the first operation.
    #[n(3)]
    Time(#[n(0)] ClusterTime),
    /// Ticks that had already started when cluster time stepped back, as
    /// (schedule, target, ticks).
    #[n(4)]
    Early(#[n(0)] Vec<(String, String, BTreeSet<i64>)>),
    /// Items that belong to no schedule or run.
    #[n(5)]
    Items(#[n(0)] Vec<OrchestratorItem>),
}

/// An item of the state that belongs to no schedule or run.
#[derive(Debug, Encode, Decode)]
pub enum OrchestratorItem {
    #[n(0)]
    Worker(#[n(0)] Worker),
    /// A worker name and when it was first seen, in Unix ms.
    #[n(1)]
    Name(#[n(0)] String, #[n(1)] i64),
    #[n(2)]
    Budget(#[n(0)] String, #[n(1)] RunBudget),
    /// The state version at which a schedule was removed, and the schedule's ID.
    #[n(3)]
    Removed(#[n(0)] u64, #[n(1)] String),
    /// The remaining variants are the fields of [`super::sweep::ScheduleBacklog`].
    #[n(4)]
    OutdatedRun(#[n(0)] u64),
    #[n(5)]
    DepartedLister(#[n(0)] SessionId),
    #[n(6)]
    Sweep(#[n(0)] Sweep),
    #[n(7)]
    UncheckedFrom(#[n(0)] SessionId),
}

impl OrchestratorState {
    /// Emits the state as snapshot parts. An empty state emits nothing.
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
            numbers: [
                self.version,
                self.last_revision,
                self.last_run,
                self.history_digest,
                self.common_version,
            ],
            nominal_ms: self.nominal_ms,
            counts: Box::new(self.counts),
            paused: self.paused.clone(),
            freed_ms: self.freed_ms,
            driver: self.driver,
            resumed_ms: self.resumed_ms,
            driver_since_ms: self.driver_since_ms,
            recovered_revision: self.recovered_revision,
        })?;
        let backlog = (self.backlog.runs.iter().copied().map(OrchestratorItem::OutdatedRun))
            .chain(self.backlog.listers.iter().copied().map(OrchestratorItem::DepartedLister))
            .chain(self.backlog.unchecked_from.map(OrchestratorItem::UncheckedFrom))
            .chain(self.backlog.sweeps.iter().cloned().map(OrchestratorItem::Sweep));
        let items = workers.chain(names).chain(budgets).chain(removed).chain(backlog);
        split(items, usize::MAX, |part| out(OrchImage::Items(part)))?;
        split(self.schedules.values().cloned(), PART_ITEMS, |part| {
            out(OrchImage::Schedules(part))
        })?;
        split(self.runs.values().cloned(), PART_ITEMS, |part| out(OrchImage::Runs(part)))?;
        if self.time != ClusterTime::default() {
            out(OrchImage::Time(self.time.clone()))?;
        }
        let early_ticks = |(id, targets): (&String, &BTreeMap<String, BTreeSet<i64>>)| {
            targets
                .iter()
                .map(|(target, ticks)| (id.clone(), target.clone(), ticks.clone()))
                .collect::<Vec<_>>()
        };
        split(self.early.iter().flat_map(early_ticks), PART_ITEMS, |part| {
            out(OrchImage::Early(part))
        })
    }

    fn load_item(&mut self, item: OrchestratorItem) {
        match item {
            OrchestratorItem::Worker(worker) => self.insert_worker(worker),
            OrchestratorItem::Name(name, since) => _ = self.first_seen.insert(name, since),
            OrchestratorItem::Budget(name, budget) => _ = self.budgets.insert(name, budget),
            OrchestratorItem::Removed(version, id) => _ = self.removed.insert(version, id),
            OrchestratorItem::OutdatedRun(run) => _ = self.backlog.runs.insert(run),
            OrchestratorItem::DepartedLister(session) => _ = self.backlog.listers.insert(session),
            OrchestratorItem::UncheckedFrom(from) => self.backlog.unchecked_from = Some(from),
            OrchestratorItem::Sweep(sweep) => self.backlog.sweeps.push_back(sweep),
        }
    }

    /// Loads one snapshot part and rebuilds the derived fields.
    pub(super) fn read_part(&mut self, part: OrchImage) {
        match part {
            OrchImage::Common {
                numbers,
                nominal_ms,
                counts,
                paused,
                freed_ms,
                driver,
                resumed_ms,
                driver_since_ms,
                recovered_revision,
            } => {
                [
                    self.version,
                    self.last_revision,
                    self.last_run,
                    self.history_digest,
                    self.common_version,
                ] = numbers;
                (self.nominal_ms, self.counts, self.paused) = (nominal_ms, *counts, paused);
                (self.freed_ms, self.driver, self.resumed_ms) = (freed_ms, driver, resumed_ms);
                (self.driver_since_ms, self.recovered_revision) =
                    (driver_since_ms, recovered_revision);
            }
            OrchImage::Items(items) => items.into_iter().for_each(|item| self.load_item(item)),
            OrchImage::Schedules(entries) => {
                for entry in entries {
                    self.changes.insert(entry.changed, entry.definition.id.clone());
                    self.definition_bytes +=
                        encoded_size(&entry.definition) + entry.listing.bytes();
                    if let Some(worker) = entry.listing.pending_worker() {
                        self.listing_requests.insert((worker, entry.definition.id.clone()));
                    }
                    for run in entry.history.iter().filter_map(|record| record.run) {
                        self.finished.insert(run, entry.definition.id.clone());
                    }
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
                    if let Some(assignment) = run.assignment() {
                        self.leases.insert((run.until, run.id));
                        self.assignments.insert(assignment, run.id);
                        if !self.schedules.contains_key(&run.schedule) {
                            self.stopping.entry(run.schedule.clone()).or_default().insert(run.id);
                        }
                    }
                    self.definition_bytes += run.definition_bytes();
                    self.run_index.insert(&run);
                    self.runs.insert(run.id, run);
                }
            }
        }
    }
}
