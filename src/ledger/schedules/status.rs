//! The cluster-wide status of the orchestrator (the job scheduler), which is read in pages.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use serde::Serialize;

use crate::base::SessionId;
use crate::base::tagged::{self, Decode, Encode};

use super::cost::Work;
use super::health::ScheduleProblem;
use super::listing::ListingStatus;
use super::obstacle::StartCheck;
use super::query::take_page;
use super::state::{OrchCounts, OrchestratorState, Pause, RunBudget, Worker};

/// Maximum number of problems, of times of success and of listings in an [`OrchestratorStatus`].
pub(super) const STATUS_ITEMS_MAX: usize = 1_000;

/// Where a page of the [`OrchestratorStatus`] starts.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum StatusCursor {
    /// The first page. Only this one has the budgets and the clocks.
    #[n(0)]
    Start,
    /// After this worker.
    #[n(1)]
    Worker(#[n(0)] SessionId),
    /// After all workers, and after the schedule with this ID.
    #[n(2)]
    Schedule(#[n(0)] String),
}

/// Cluster-wide status of the orchestrator, or one page of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct OrchestratorStatus {
    /// Number of schedules.
    #[n(0)]
    pub schedules: u64,
    /// Number of active runs.
    #[n(1)]
    pub runs: u64,
    /// Number of active runs that are waiting for a worker.
    #[n(2)]
    pub due: u64,
    /// Registered workers.
    #[n(3)]
    pub workers: Vec<Worker>,
    /// Budgets by name.
    #[n(4)]
    pub budgets: BTreeMap<String, RunBudget>,
    /// Set if all schedules are paused.
    #[cbor(n(5), decode_with = "tagged::optional")]
    pub paused: Option<Pause>,
    /// Counters since the ledger was created.
    #[n(6)]
    pub counts: OrchCounts,
    /// The problems of each unhealthy schedule, up to a total of 1,000.
    #[n(7)]
    pub problems: BTreeMap<String, Vec<ScheduleProblem>>,
    /// Wall time of the latest assignment of work, in Unix ms.
    #[n(8)]
    pub nominal_ms: i64,
    /// Offset of each node's wall clock from the cluster time, in ms.
    #[n(9)]
    pub clocks: BTreeMap<String, i64>,
    /// Watermarks that are far in the future, in Unix ms, by schedule ID.
    #[n(10)]
    pub future_watermarks: BTreeMap<String, i64>,
    /// Order-sensitive digest of all run starts and outcomes, in hexadecimal.
    #[n(11)]
    pub history_digest: String,
    /// [`ScheduleInfo::last_success_ms`] of the first 1,000 schedules.
    #[n(12)]
    pub last_success_ms: BTreeMap<String, Option<i64>>,
    /// The latest listings of up to 1,000 `each_target` schedules, preferably the failed ones.
    #[n(13)]
    pub targets: BTreeMap<String, ListingStatus>,
    /// The start of the next page, if there is one.
    #[serde(skip)]
    #[cbor(n(14), decode_with = "tagged::optional")]
    pub next: Option<StatusCursor>,
}

impl OrchestratorStatus {
    /// Adds the page that starts at [`OrchestratorStatus::next`].
    pub fn append(&mut self, page: OrchestratorStatus) {
        self.next = page.next;
        self.workers.extend(page.workers);
        self.future_watermarks.extend(page.future_watermarks);
        let room = STATUS_ITEMS_MAX.saturating_sub(self.last_success_ms.len());
        self.last_success_ms.extend(page.last_success_ms.into_iter().take(room));
        let mut room = STATUS_ITEMS_MAX.saturating_sub(self.problems.values().map(Vec::len).sum());
        for (id, mut problems) in page.problems {
            problems.truncate(room);
            room -= problems.len();
            self.problems.extend((!problems.is_empty()).then_some((id, problems)));
        }
        self.targets.extend(page.targets);
        let mut excess = self.targets.len().saturating_sub(STATUS_ITEMS_MAX);
        for may_have_failed in [false, true] {
            self.targets.retain(|_, listing| {
                let is_dropped = excess > 0 && (may_have_failed || listing.failure.is_none());
                excess -= usize::from(is_dropped);
                !is_dropped
            });
        }
    }
}

impl OrchestratorState {
    /// Returns one page of the status. `now` is the ledger clock, in ms.
    pub(super) fn status(&self, from: &StatusCursor, now: u64) -> OrchestratorStatus {
        let mut status = OrchestratorStatus {
            schedules: self.schedules.len() as u64,
            runs: self.runs.len() as u64,
            due: (self.runs.len() - self.assignments.len()) as u64,
            paused: self.paused.clone().filter(|pause| pause.until_ms > self.time.at(now)),
            counts: self.counts,
            nominal_ms: self.nominal_ms,
            history_digest: format!("{:016x}", self.history_digest),
            ..OrchestratorStatus::default()
        };
        let after = match from {
            StatusCursor::Start => {
                (status.budgets, status.clocks) = (self.budgets.clone(), self.time.all_offsets());
                Unbounded
            }
            StatusCursor::Worker(session) => Excluded(session.0),
            StatusCursor::Schedule(id) => {
                self.inspect_schedules(id, now, &mut status);
                return status;
            }
        };
        let mut workers = self.workers.range((after, Unbounded)).map(|(_, worker)| worker);
        status.workers = take_page(workers.by_ref().cloned());
        status.next = match (status.workers.last(), workers.next()) {
            (Some(last), Some(_)) => Some(StatusCursor::Worker(last.session)),
            _ => (!self.schedules.is_empty()).then(|| StatusCursor::Schedule(String::new())),
        };
        status
    }

    fn inspect_schedules(&self, after: &str, now: u64, status: &mut OrchestratorStatus) {
        let (mut spent, mut entries) = (Work::ZERO, self.schedules_after(after).peekable());
        while let Some(entry) = entries.next() {
            let id = &entry.definition.id;
            let mut check = StartCheck::new(self, entry, now);
            let problems = check.problems();
            spent += check.spent + Work::rows(20 + problems.len()) + entry.work_on_targets();
            status.problems.extend((!problems.is_empty()).then(|| (id.clone(), problems)));
            status
                .future_watermarks
                .extend(self.future_watermark(entry, now).map(|ms| (id.clone(), ms)));
            status.last_success_ms.insert(id.clone(), entry.last_success_ms());
            status.targets.extend(entry.listing.status().map(|listing| (id.clone(), listing)));
            if spent >= Work::PAGE {
                status.next = entries.peek().map(|_| StatusCursor::Schedule(id.clone()));
                return;
            }
        }
    }
}
