//! Delivers a schedule's failures to the task that it names in [`Schedule::on_failure`].
//!
//! That task is the only one of a second schedule, the *failure schedule*, which the ledger writes
//! and removes together with its owner. A failure creates an ordinary run there. That run thus has
//! its own workers, retries, history and health, and none of its owner's windows. It causes no
//! further run, because a failure schedule names no such task itself.
//!
//! The ID of a failure schedule starts with that of its owner, so the same rules of the ACL apply.
//! The ID also contains a space, so no user can define it.

use serde::Serialize;

use crate::base::tagged::{self, Decode, Encode};

use super::super::acl::{Item, Resource};
use super::super::component::ComponentContext;
use super::schedule::{NAME_MAX, RunScope, Schedule};
use super::state::{HistoryRecord, OrchestratorState, RunState, encoded_size};

const ID_SUFFIX: &str = " on_failure";
/// Maximum length of the ID of a schedule that has a failure schedule, in bytes.
pub(super) const OWNER_ID_MAX: usize = NAME_MAX - ID_SUFFIX.len();
/// The time limit of a delivery whose task has none, in ms. One that hung would block all others.
const DELIVERY_LIMIT_MS: u64 = 600_000;
/// Maximum number of targets that a notice lists.
const LISTED_TARGETS_MAX: usize = 100;

/// What the task [`Schedule::on_failure`] is told.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct FailureNotice {
    /// ID of the schedule that has failed.
    #[n(0)]
    pub schedule: String,
    /// Number of failed runs and missed ticks that this notice stands for.
    #[n(1)]
    pub failures: u64,
    /// The record of the latest of them.
    #[serde(flatten)]
    #[n(2)]
    pub record: HistoryRecord,
    /// The targets of all of them, up to a limit. The whole cluster is not listed.
    #[n(3)]
    pub targets: Vec<String>,
}

/// Returns the ID of the schedule to which `id` belongs, if that is the ID of a failure schedule.
pub fn owner_of_failure_schedule(id: &str) -> Option<&str> {
    id.strip_suffix(ID_SUFFIX)
}

pub(super) fn failure_schedule_id(owner: &str) -> String {
    format!("{owner}{ID_SUFFIX}")
}

/// Returns the two schedules that the definition or removal of `id` concerns. Each comes with its
/// encoded size afterwards, or with `None` if it will not exist.
pub(super) fn written_sizes(id: &str, new: Option<&Schedule>) -> [(String, Option<u64>); 2] {
    let second = new.and_then(Schedule::failure_schedule);
    [
        (id.to_owned(), new.map(encoded_size)),
        (failure_schedule_id(id), second.as_ref().map(encoded_size)),
    ]
}

impl Schedule {
    /// Returns the failure schedule. Its fields are replicated state, and so a rule.
    pub(super) fn failure_schedule(&self) -> Option<Schedule> {
        let task = self.on_failure.clone()?;
        Some(Schedule {
            id: failure_schedule_id(&self.id),
            scope: Some(RunScope::Singleton),
            max_runtime_ms: if task.max_runtime_ms == 0 { DELIVERY_LIMIT_MS } else { 0 },
            tasks: vec![task],
            params: self.params.clone(),
            // A second message does less harm than none.
            lost_retries: Some(3),
            ..Schedule::default()
        })
    }
}

impl OrchestratorState {
    /// Delivers the failure that `record` describes, if the schedule asks for that.
    pub(super) fn deliver_failure(
        &mut self,
        schedule: &str,
        record: &HistoryRecord,
        cx: &mut ComponentContext<'_>,
    ) {
        if self.schedules.get(schedule).is_none_or(|entry| entry.definition.on_failure.is_none()) {
            return;
        }
        let id = failure_schedule_id(schedule);
        let waiting = self.waiting_deliveries(&id).next();
        let run = waiting.or_else(|| self.create_run(&id, "", self.cluster_time_ms, cx));
        let notice = FailureNotice {
            schedule: schedule.to_owned(),
            failures: record.count,
            record: record.clone(),
            targets: Vec::from_iter((!record.target.is_empty()).then(|| record.target.clone())),
        };
        if let Some(run) = run {
            self.add_notice(run, notice, cx);
        }
    }

    fn waiting_deliveries(&self, id: &str) -> impl Iterator<Item = u64> {
        let runs = self.schedules.get(id).into_iter().flat_map(|entry| self.runs_in(entry));
        runs.filter(|run| run.state == RunState::Due && run.failure.is_some()).map(|run| run.id)
    }

    /// Gives a waiting run a later notice, which then also counts the failures of the earlier one.
    fn add_notice(&mut self, id: u64, mut notice: FailureNotice, cx: &mut ComponentContext<'_>) {
        let Some(run) = self.runs.get(&id) else { return };
        if let Some(earlier) = &run.failure {
            notice.failures = notice.failures.saturating_add(earlier.failures);
            notice.targets.extend_from_slice(&earlier.targets);
            notice.targets.sort();
            notice.targets.dedup();
            notice.targets.truncate(LISTED_TARGETS_MAX);
        }
        let schedule = run.schedule.clone();
        let (payer, bytes) = (Item::Schedule(schedule.clone()), tagged::length(&notice) as u64);
        // No limit holds back a failure, so what exceeds one must be small.
        if !self.has_capacity(bytes) || !cx.payer_has_room(&payer, Resource::ScheduleBytes, bytes) {
            notice.targets.clear();
            notice.record.tasks.clear();
            notice.record.task_details = None;
        }
        let Some(run) = self.runs.get_mut(&id) else { return };
        self.definition_bytes -= run.definition_bytes();
        run.failure = Some(Box::new(notice));
        self.definition_bytes += run.definition_bytes();
        cx.charge_payer(&payer, Item::Run(id), run.definition_bytes());
        self.touch(&schedule);
    }

    /// If a delivery was interrupted while the next one waited, lets the first stand for both.
    pub(super) fn merge_deliveries(&mut self, id: &str, cx: &mut ComponentContext<'_>) {
        if owner_of_failure_schedule(id).is_none() {
            return;
        }
        let [first, second] = Vec::from_iter(self.waiting_deliveries(id))[..] else { return };
        let Some(run) = self.runs.get_mut(&second) else { return };
        run.withdraw(&format!("run {first} delivers its failures"));
        let notice = run.failure.clone();
        self.review_run(second, cx);
        if let Some(notice) = notice {
            self.add_notice(first, *notice, cx);
        }
    }
}
