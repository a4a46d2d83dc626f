//! Cluster time: the wall time that schedules follow.
//!
//! Ticks are wall-clock times, but any node's wall clock may be wrong. A single fast clock must not
//! start ticks early. Nor may that clock push a watermark far into the future, because no tick
//! before that watermark would run.
//!
//! Cluster time is the wall time in each log entry, which the Raft leader computes as the median of
//! the members' clocks. One wrong clock out of three therefore has no effect, and neither has the
//! clock of any client. Each node that runs an orchestrator (the job scheduler) reports its wall
//! clock, and learns from the outcome how far that clock is off.
//!
//! Many operations carry a reading of their proposer's wall clock. The ledger uses that reading if
//! it is within [`MAX_SKEW_MS`] of cluster time, and uses cluster time otherwise.
//!
//! Cluster time steps backward if the members' clocks are corrected. Watermarks that are then in
//! the future are rewound, so that ticks skipped under the wrong time become due again.
//! A rewind can also move a watermark below ticks that have already started. Those ticks are
//! recorded as *early* ticks, so that they do not start a second time.
//!
//! The rewind learns which ticks have started from the schedule's history, which has a limited
//! length. If the records that the rewind needs may have been evicted, the watermark stays in the
//! future until an operator resets it.
//!
//! Run leases use only the ledger clock, so changes of cluster time do not affect them.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::tagged::{self, Decode, Encode};
use crate::base::{CollectTree, FeatureLevel, SessionId};

use super::super::acl::ClientKind;
use super::super::component::ComponentContext;
use super::op::{OrchInvalidReason, OrchOutcome};
use super::state::{OrchestratorState, ScheduleEntry};
use super::workers::max_workers;

/// Maximum accepted skew between a proposer's clock and cluster time, in ms.
pub const MAX_SKEW_MS: i64 = 5_000;
/// Adjustments of cluster time up to this size, in ms, are no change for the driver. Clock jitter
/// therefore does not make it plan again.
const MINOR_ADJUSTMENT_MS: i64 = 1_000;
/// Upper bound for wall times, in Unix ms: the year 9000.
const LATEST_MS: i64 = 221_845_392_000_000;

/// One session's wall clock report.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ClockReport {
    /// The session's name.
    #[n(0)]
    pub(super) name: String,
    /// How far the node's wall clock is ahead of cluster time, in ms.
    #[n(1)]
    ahead_ms: i64,
    /// How the ACL identifies the node; `None` for a member.
    #[cbor(n(2), decode_with = "tagged::optional")]
    pub(super) client: Option<ClientKind>,
    /// Whether the ACL lets the node drive.
    #[n(3)]
    pub(super) may_drive: bool,
}

/// Cluster time, and the nodes' clock reports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ClusterTime {
    /// Latest report of each session.
    #[n(0)]
    pub(super) reports: BTreeMap<u64, ClockReport>,
    /// Cluster time minus the ledger clock at the latest operation, in ms.
    #[n(1)]
    offset_ms: i64,
}

/// Ticks that have already started but are above their watermark again, because cluster time
/// stepped back and the watermark was rewound. Keyed by schedule ID, then by target.
pub(super) type EarlyTicks = BTreeMap<String, BTreeMap<String, BTreeSet<i64>>>;

/// Counts a target's early ticks from `from_ms` (exclusive) to `upto_ms` (inclusive).
pub(crate) fn count_early(ticks: Option<&BTreeSet<i64>>, from_ms: i64, upto_ms: i64) -> u64 {
    let later = ticks.into_iter().flat_map(|ticks| ticks.range(from_ms.saturating_add(1)..));
    later.take_while(|tick_ms| **tick_ms <= upto_ms).count() as u64
}

pub(super) fn covers_all(prefixes: &[String]) -> bool {
    prefixes.iter().any(String::is_empty)
}

impl ClusterTime {
    /// Converts a ledger clock reading to cluster time, in Unix ms.
    pub(super) fn at(&self, clock: u64) -> i64 {
        self.offset_ms.saturating_add(clock as i64)
    }

    pub(super) fn may_drive(&self, session: SessionId) -> bool {
        self.reports.get(&session.0).is_some_and(|report| report.may_drive)
    }

    /// Returns the offset of each node's wall clock from cluster time, in ms. Of the processes that
    /// share a name, the one with the worst clock counts.
    pub(super) fn all_offsets(&self) -> BTreeMap<String, i64> {
        let mut offsets: BTreeMap<String, i64> = BTreeMap::new();
        for report in self.reports.values() {
            let worst = offsets.entry(report.name.clone()).or_default();
            if report.ahead_ms.abs() > worst.abs() {
                *worst = report.ahead_ms;
            }
        }
        offsets
    }
}

impl OrchestratorState {
    /// Takes cluster time from the log entry that is being applied. Returns whether it has stepped
    /// back.
    pub(super) fn update_cluster_time(&mut self, cx: &ComponentContext<'_>) -> bool {
        let current_ms = cx.common.unix_ms(cx.now).min(LATEST_MS as u64) as i64;
        let step_ms = current_ms - self.time.at(cx.now);
        self.time.offset_ms += step_ms;
        self.cluster_time_ms = current_ms;
        let has_stepped_back = step_ms < -MAX_SKEW_MS || self.nominal_ms > current_ms + MAX_SKEW_MS;
        if has_stepped_back {
            self.rewind_all(current_ms);
        } else if step_ms.abs() > MINOR_ADJUSTMENT_MS && !self.schedules.is_empty() {
            self.touch_common();
        }
        has_stepped_back
    }

    /// Records a node's clock report.
    pub(super) fn report_clock(
        &mut self,
        now_ms: i64,
        cx: &mut ComponentContext<'_>,
    ) -> OrchOutcome {
        let Some((session, name)) = cx.requester.clone() else {
            return OrchOutcome::Invalid(OrchInvalidReason::Worker);
        };
        let max = max_workers(cx);
        if self.time.reports.len() >= max && !self.time.reports.contains_key(&session.0) {
            return OrchOutcome::Limit { max: max as u64 };
        }
        let ahead_ms = now_ms.clamp(0, LATEST_MS) - self.cluster_time_ms;
        let (client, prefixes) = cx.schedule_permissions(&name);
        let report = ClockReport { name, ahead_ms, client, may_drive: covers_all(&prefixes) };
        if self.time.reports.insert(session.0, report).is_none() {
            // The node may now drive.
            self.version += 1;
            cx.wake(session);
        }
        self.confirm_worker(session);
        OrchOutcome::Time { cluster_ms: self.cluster_time_ms }
    }

    /// Returns the effective wall time of a driver operation, in Unix ms, and records it in
    /// `nominal_ms`. That field holds the latest time at which the driver dispatched work. The
    /// result stays close to cluster time. It can be lower than the previous result only after
    /// `rewind_all` has run.
    pub(super) fn advance_time(&mut self, now_ms: i64) -> i64 {
        let now_ms = self.correct_skew(now_ms);
        self.nominal_ms = self.nominal_ms.max(now_ms);
        self.nominal_ms
    }

    /// Returns the proposer's reading `now_ms`, or cluster time if the two differ by more than
    /// [`MAX_SKEW_MS`].
    pub(super) fn correct_skew(&self, now_ms: i64) -> i64 {
        if now_ms.abs_diff(self.cluster_time_ms) > MAX_SKEW_MS as u64 {
            self.cluster_time_ms
        } else {
            now_ms
        }
    }

    /// Returns whether a tick was already started before cluster time stepped back.
    pub(super) fn is_early(&self, schedule: &str, target: &str, tick_ms: i64) -> bool {
        self.early
            .get(schedule)
            .and_then(|targets| targets.get(target))
            .is_some_and(|ticks| ticks.contains(&tick_ms))
    }

    /// Advances a target's watermark to `tick_ms` and forgets the early ticks up to that time,
    /// because the watermark now keeps them from starting again.
    pub(super) fn advance_watermark(&mut self, schedule: &str, target: &str, tick_ms: i64) {
        if let Some(entry) = self.schedules.get_mut(schedule) {
            entry.set_watermark(target, tick_ms);
        }
        self.forget_early(schedule, target, |early_ms| early_ms <= tick_ms);
    }

    /// Forgets the selected early ticks of a target. Returns whether there were any.
    pub(super) fn forget_early(
        &mut self,
        schedule: &str,
        target: &str,
        is_selected: impl Fn(i64) -> bool,
    ) -> bool {
        let Some(targets) = self.early.get_mut(schedule) else { return false };
        let Some(ticks) = targets.get_mut(target) else { return false };
        let count = ticks.len();
        ticks.retain(|tick_ms| !is_selected(*tick_ms));
        let has_forgotten = ticks.len() < count;
        if ticks.is_empty() {
            targets.remove(target);
        }
        if targets.is_empty() {
            self.early.remove(schedule);
        }
        has_forgotten
    }

    /// Rewinds the state after cluster time has stepped back to `current_ms`. Skipped ticks that
    /// are now in the future become due again.
    fn rewind_all(&mut self, current_ms: i64) {
        let latest = current_ms.saturating_add(MAX_SKEW_MS);
        self.nominal_ms = self.nominal_ms.min(current_ms);
        // In an `each_node` schedule, a worker gets no ticks from before it joined. A join time in
        // the future would keep the worker idle, so move the join time back to the present.
        let new_workers: BTreeSet<String> = self
            .first_seen
            .iter()
            .filter(|(_, since)| **since > latest)
            .map(|(name, _)| name.clone())
            .collect_tree();
        for name in &new_workers {
            self.first_seen.insert(name.clone(), current_ms);
        }
        for worker in self.workers.values_mut().filter(|worker| worker.since_ms > latest) {
            self.version += 1;
            (worker.since_ms, worker.changed) = (current_ms, self.version);
        }
        let sweep = self.backlog.next_sweep();
        sweep.rewinds = true;
        sweep.rejoined.extend(new_workers);
        self.touch_common();
    }

    /// Gives generated names that were forgotten watermarks above all ticks that they have started.
    /// Their join times would not do, because cluster time may have stepped back since, or may yet.
    pub(super) fn restore_watermarks(&mut self, id: &str, nodes: &BTreeSet<String>) {
        let mut ahead = BTreeSet::new();
        for node in nodes {
            let Some(entry) = self.schedules.get(id) else { return };
            // The name has kept a watermark if it left while the schedule had another scope.
            let Some(watermark) = entry.forgotten_ms.max(entry.watermarks.get(node).copied())
            else {
                continue;
            };
            self.advance_watermark(id, node, watermark);
            self.touch(id);
            if watermark > self.cluster_time_ms.saturating_add(MAX_SKEW_MS) {
                ahead.insert(node.clone());
            }
        }
        if !ahead.is_empty() {
            self.rewind_schedule(id, &ahead);
        }
    }

    /// Rewinds the watermarks of one schedule. `new_workers` are the workers whose join time was in
    /// the future.
    ///
    /// A rewind is *full* if the schedule's creation time or the target's join time was in the
    /// future. All of the target's ticks were then processed under the wrong time, so its watermark
    /// is removed instead of lowered.
    pub(super) fn rewind_schedule(&mut self, id: &str, new_workers: &BTreeSet<String>) {
        let current_ms = self.cluster_time_ms;
        let latest = current_ms.saturating_add(MAX_SKEW_MS);
        let Some(entry) = self.schedules.get_mut(id) else { return };
        let is_full_rewind = entry.created_ms > latest;
        if is_full_rewind {
            entry.created_ms = current_ms;
        }
        let enrollments = entry.targets.values_mut().filter_map(|t| t.enrolled_ms.as_mut());
        enrollments.for_each(|at_ms| *at_ms = current_ms.min(*at_ms));
        let ahead = entry.watermarks.iter().filter(|(target, watermark)| {
            **watermark > latest || is_full_rewind || new_workers.contains(*target)
        });
        let targets: Vec<String> = ahead.map(|(target, _)| target.clone()).collect();
        let mut ticks = self.known_ticks(id, &targets, latest);
        for target in &targets {
            let is_full_rewind = is_full_rewind || new_workers.contains(target);
            let ticks = ticks.remove(target.as_str()).unwrap_or_default();
            let has_records = ticks.has_records;
            let Some(resume) = self.find_resume_point(id, target, ticks, is_full_rewind) else {
                continue;
            };
            if has_records {
                self.remove_skip_records(id, target, resume.watermark);
            }
            // 98 is an arbitrary tag that marks this event as a rewind in the history digest, a
            // running hash of run events.
            let words = [resume.watermark.unwrap_or(i64::MIN) as u64, 0, 0, 0, 98];
            self.update_history_digest(id, target, words);
            let Some(entry) = self.schedules.get_mut(id) else { return };
            match resume.watermark {
                Some(watermark) => entry.watermarks.insert(target.clone(), watermark),
                None => entry.watermarks.remove(target),
            };
            if !resume.started.is_empty() {
                self.early
                    .entry(id.to_owned())
                    .or_default()
                    .entry(target.clone())
                    .or_default()
                    .extend(resume.started);
            }
        }
        if is_full_rewind || !targets.is_empty() {
            self.touch(id);
        }
    }

    /// Finds the watermark to rewind a target to.
    ///
    /// Returns `None` if the watermark must stay. That is the case if the history is too short to
    /// rewind safely. A partial rewind (`is_full_rewind` is false) also returns `None` if no future
    /// tick was skipped.
    fn find_resume_point(
        &self,
        id: &str,
        target: &str,
        ticks: KnownTicks,
        is_full_rewind: bool,
    ) -> Option<ResumePoint> {
        let entry = self.schedules.get(id)?;
        let first = if is_full_rewind { i64::MIN } else { ticks.first_future_skip? };
        let mut processed = ticks.processed;
        processed.extend(
            self.early.get(id).and_then(|targets| targets.get(target)).into_iter().flatten(),
        );
        let watermark = processed.range(..first).next_back().copied();
        // The history may have evicted the records of started ticks. Those would run a second time
        // without a watermark, or below the one that stands for a generated name's early ticks.
        let is_generated = self.workers_named(target).any(|worker| worker.has_generated_name);
        let is_too_low = watermark.is_none() || is_generated && watermark < entry.forgotten_ms;
        if is_too_low && entry.is_history_truncated {
            return None;
        }
        let started = processed
            .into_iter()
            .filter(|tick| watermark.is_none_or(|watermark| *tick > watermark))
            .collect_tree();
        Some(ResumePoint { watermark, started })
    }

    /// Returns what a schedule's history, runs and buffer show about each of `targets`. Ticks after
    /// `latest` count as being in the future.
    fn known_ticks<'t>(
        &self,
        id: &str,
        targets: &'t [String],
        latest: i64,
    ) -> BTreeMap<&'t str, KnownTicks> {
        let mut known: BTreeMap<&str, KnownTicks> =
            targets.iter().map(|target| (target.as_str(), KnownTicks::default())).collect_tree();
        let Some(entry) = self.schedules.get(id).filter(|_| !known.is_empty()) else {
            return known;
        };
        for record in &entry.history {
            let Some(ticks) = known.get_mut(record.target.as_str()) else { continue };
            ticks.has_records = true;
            // A history record without a run stands for skipped ticks.
            if record.run.is_some() || record.tick_ms <= latest {
                ticks.processed.insert(record.tick_ms);
            } else if ticks.first_future_skip.is_none_or(|first| record.tick_ms < first) {
                ticks.first_future_skip = Some(record.tick_ms);
            }
        }
        let runs = self.runs_in(entry).filter(|run| !run.manual);
        let buffered = entry.buffer.iter().map(|(target, tick_ms)| (target, *tick_ms));
        for (target, tick_ms) in runs.map(|run| (&run.target, run.tick_ms)).chain(buffered) {
            if let Some(ticks) = known.get_mut(target.as_str()) {
                ticks.processed.insert(tick_ms);
            }
        }
        known
    }

    /// Removes the history records and counts of a target's skipped ticks after `watermark`.
    fn remove_skip_records(&mut self, id: &str, target: &str, watermark: Option<i64>) {
        let Some(entry) = self.schedules.get_mut(id) else { return };
        let counts = &mut self.counts;
        entry.history.retain(|record| {
            let undone = record.target == target
                && record.run.is_none()
                && watermark.is_none_or(|watermark| record.tick_ms > watermark);
            if undone {
                counts.subtract(record);
            }
            !undone
        });
    }

    /// Lowers every future watermark to the current time, in one schedule or in all schedules. This
    /// also forgets the early ticks, so a tick that has already started can then run a second time.
    pub(super) fn reset(&mut self, schedule: Option<&str>, level: FeatureLevel) -> OrchOutcome {
        match schedule {
            Some(id) if !self.schedules.contains_key(id) => return OrchOutcome::NotFound,
            Some(id) => self.reset_schedule(id, level),
            None => self.backlog.next_sweep().resets = true,
        }
        OrchOutcome::Done
    }

    pub(super) fn reset_schedule(&mut self, id: &str, level: FeatureLevel) {
        let current_ms = self.cluster_time_ms;
        self.early.remove(id);
        self.reset_targets(id, level);
        if let Some(entry) = self.schedules.get_mut(id) {
            entry.created_ms = entry.created_ms.min(current_ms);
            entry.forgotten_ms = entry.forgotten_ms.map(|ms| ms.min(current_ms));
            entry.watermarks.values_mut().for_each(|at_ms| *at_ms = current_ms.min(*at_ms));
        }
        self.touch(id);
    }

    /// Returns the highest watermark of a schedule, if it is far ahead of cluster time.
    pub(super) fn future_watermark(&self, entry: &ScheduleEntry, clock: u64) -> Option<i64> {
        let latest_ms = self.time.at(clock).saturating_add(2 * MAX_SKEW_MS);
        entry.watermarks.values().copied().max().filter(|watermark| *watermark > latest_ms)
    }
}

#[derive(Default)]
struct KnownTicks {
    /// The ticks that have started, are buffered, or were skipped in the past.
    processed: BTreeSet<i64>,
    first_future_skip: Option<i64>,
    /// Whether the history has a record of the target.
    has_records: bool,
}

struct ResumePoint {
    watermark: Option<i64>,
    /// Ticks after `watermark` that were already started.
    started: BTreeSet<i64>,
}
