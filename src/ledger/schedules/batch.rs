//! Validates a batch of changes to job schedules. Another component of the ledger, such as the
//! catalog, then applies the whole batch atomically.

use std::collections::BTreeMap;

use crate::base::tagged::zero_as_none;

use super::cost::Work;
use super::failures::{owner_of_failure_schedule, written_sizes};
use super::op::OrchOp;
use super::schedule::DEFINITION_BYTES_MAX;
use super::state::{OrchestratorState, SCHEDULES_MAX, encoded_size};

/// Maximum number of schedule changes in one batch.
pub const BATCH_CHANGES_MAX: usize = 16;
/// Maximum work on the existing runs and targets of the schedules in a batch with several changes.
const BATCH_WORK_MAX: Work = Work::micros(3_000);

/// Why a schedule change was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::ledger) enum ScheduleRejection {
    /// A schedule with this ID already exists.
    Exists,
    /// The schedule does not exist.
    NotFound,
    /// The schedule's revision differs from the expected one. `None` if the schedule has none yet.
    Changed { revision: Option<u64> },
    /// The change would exceed a limit.
    Full { max: u64 },
    /// The schedules of the batch have too many runs and targets.
    TooLarge,
    /// The operation is not allowed in a batch, or its schedule is invalid.
    Invalid,
}

/// Validates a sequence of changes without applying any of them.
pub(in crate::ledger) struct ScheduleValidator<'a> {
    state: &'a OrchestratorState,
    /// Encoded size of each schedule changed so far in the batch; `None` if it was removed.
    changed: BTreeMap<String, Option<u64>>,
    schedules: u64,
    bytes: u64,
    work: Work,
}

impl<'a> ScheduleValidator<'a> {
    pub(in crate::ledger) fn new(state: &'a OrchestratorState) -> ScheduleValidator<'a> {
        let (schedules, bytes) = (state.schedules.len() as u64, state.definition_bytes);
        ScheduleValidator { state, changed: BTreeMap::new(), schedules, bytes, work: Work::ZERO }
    }

    /// Validates the next operation. The operation's schedule must exist if `exists` is true, and
    /// must not exist otherwise. Once the whole batch has passed, the caller can apply the
    /// operations in order.
    ///
    /// # Errors
    /// The reason for rejecting the operation.
    pub(in crate::ledger) fn validate(
        &mut self,
        op: &'a OrchOp,
        exists: bool,
    ) -> Result<(), ScheduleRejection> {
        let (id, expected, new) = match op {
            OrchOp::Define { schedule, expected, .. } => {
                schedule.check().map_err(|_| ScheduleRejection::Invalid)?;
                (schedule.id.as_str(), *expected, Some(&**schedule))
            }
            OrchOp::Remove { schedule, expected } => (schedule.as_str(), *expected, None),
            _ => return Err(ScheduleRejection::Invalid),
        };
        let existing = self.state.schedules.get(id);
        let before = self.size_of(id);
        match (before, exists) {
            (Some(_), false) => return Err(ScheduleRejection::Exists),
            (None, true) => return Err(ScheduleRejection::NotFound),
            _ => {}
        }
        // A schedule that this batch has already written has no known revision yet, so no expected
        // revision can match. Even an expected revision of 0 fails, because 0 requires that the
        // schedule does not exist.
        let revision = existing.filter(|_| !self.changed.contains_key(id)).map(|e| e.revision);
        let is_known = revision.is_some() || before.is_none();
        let expected = expected.map(zero_as_none::from_raw);
        if expected.is_some_and(|expected| !is_known || expected != revision) {
            return Err(ScheduleRejection::Changed { revision });
        }
        if before.is_some() && owner_of_failure_schedule(id).is_some() {
            return Err(ScheduleRejection::Invalid);
        }
        let (written, mut bytes, mut schedules) =
            (written_sizes(id, new), self.bytes, self.schedules);
        for (id, after) in &written {
            let before = self.size_of(id);
            bytes = (bytes + after.unwrap_or(0)).saturating_sub(before.unwrap_or(0));
            schedules = (schedules + u64::from(after.is_some())) - u64::from(before.is_some());
        }
        if bytes > self.bytes.max(DEFINITION_BYTES_MAX) {
            return Err(ScheduleRejection::Full { max: DEFINITION_BYTES_MAX });
        }
        if schedules > SCHEDULES_MAX {
            return Err(ScheduleRejection::Full { max: SCHEDULES_MAX });
        }
        let work = self.work + self.state.work_on_rows(op);
        if work > BATCH_WORK_MAX && !self.changed.is_empty() {
            return Err(ScheduleRejection::TooLarge);
        }
        (self.bytes, self.schedules, self.work) = (bytes, schedules, work);
        self.changed.extend(written);
        Ok(())
    }

    /// Returns the encoded size of a schedule after the changes so far, if it exists then.
    fn size_of(&self, id: &str) -> Option<u64> {
        let stored = || self.state.schedule(id).map(|entry| encoded_size(&entry.definition));
        self.changed.get(id).copied().unwrap_or_else(stored)
    }
}
