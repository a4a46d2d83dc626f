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
use crate::base::{CollectTree, SessionId};

use super::super::acl::{AclTable, ClientKind};
use super::super::component::ComponentContext;
use super::op::{OrchInvalidReason, OrchOutcome};
use super::state::{OrchestratorState, ScheduleEntry};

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
    name: String,
    /// How far the node's wall clock is ahead of cluster time, in ms.
    #[n(1)]
    ahead_ms: i64,
    /// How the ACL identifies the node; `None` for a member.
    #[cbor(n(2), decode_with = "tagged::optional")]
    client: Option<ClientKind>,
    /// Whether the ACL lets the node drive.
    #[n(3)]
    may_drive: bool,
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

fn covers_all(prefixes: &[String]) -> bool {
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

    /// Returns the sessions that gain or lose the permission to drive under a new ACL.
    pub(super) fn apply_acl(&mut self, acl: &AclTable) -> Vec<SessionId> {
        let mut changed = Vec::new();
        for (session, report) in &mut self.reports {
            let may_drive = covers_all(&acl.schedule_prefixes(&report.name, report.client));
            if report.may_drive != may_drive {
                report.may_drive = may_drive;
                changed.push(SessionId(*session));
            }
        }
        changed
    }
}

impl OrchestratorState {
    /// Takes cluster time from the log entry that is being applied.
    pub(super) fn update_cluster_time(&mut self, cx: &ComponentContext<'_>) {
        let current_ms = cx.ledger.unix_ms(cx.now).min(LATEST_MS as u64) as i64;
        let step_ms = current_ms - self.time.at(cx.now);
        self.time.offset_ms += step_ms;
        self.cluster_time_ms = current_ms;
        if step_ms < -MAX_SKEW_MS || self.nominal_ms > current_ms + MAX_SKEW_MS {
            self.rewind_all(current_ms);
        } else if step_ms.abs() > MINOR_ADJUSTMENT_MS && !self.schedules.is_empty() {
            self.touch_common();
        }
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
        self.workers
            .values_mut()
            .filter(|w| w.since_ms > latest)
            .for_each(|w| w.since_ms = current_ms);
        let ids: Vec<String> = self.schedules.keys().cloned().collect();
        for id in ids {
            self.rewind_schedule(&id, current_ms, &new_workers);
        }
        self.touch_common();
    }

    /// Gives a generated name that was forgotten watermarks above all ticks that it has started.
    /// Its join time would not do, because cluster time may have stepped back since, or may yet.
    pub(super) fn restore_watermarks(&mut self, node: &str) {
        let restored = self.schedules.iter().filter_map(|(id, entry)| {
            // The name has kept a watermark if it left while the schedule had another scope.
            let watermark = entry.forgotten_ms.max(entry.watermarks.get(node).copied())?;
            Some((id.clone(), watermark))
        });
        for (id, watermark) in Vec::from_iter(restored) {
            self.advance_watermark(&id, node, watermark);
            self.touch(&id);
            let current_ms = self.cluster_time_ms;
            if watermark > current_ms.saturating_add(MAX_SKEW_MS) {
                self.rewind_schedule(&id, current_ms, &BTreeSet::from([node.to_owned()]));
            }
        }
    }

    /// Rewinds the watermarks of one schedule. `new_workers` are the workers whose join time was in
    /// the future.
    ///
    /// A rewind is *full* if the schedule's creation time or the target's join time was in the
    /// future. All of the target's ticks were then processed under the wrong time, so its watermark
    /// is removed instead of lowered.
    fn rewind_schedule(&mut self, id: &str, current_ms: i64, new_workers: &BTreeSet<String>) {
        let latest = current_ms.saturating_add(MAX_SKEW_MS);
        let Some(entry) = self.schedules.get_mut(id) else { return };
        let is_full_rewind = entry.created_ms > latest;
        if is_full_rewind {
            entry.created_ms = current_ms;
        }
        let ahead = entry.watermarks.iter().filter(|(target, watermark)| {
            **watermark > latest || is_full_rewind || new_workers.contains(*target)
        });
        let targets: Vec<String> = ahead.map(|(target, _)| target.clone()).collect();
        for target in &targets {
            let is_full_rewind = is_full_rewind || new_workers.contains(target);
            let Some(resume) = self.find_resume_point(id, target, latest, is_full_rewind) else {
                continue;
            };
            self.remove_skip_records(id, target, resume.watermark);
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

    /// Finds the watermark to rewind a target to. Ticks after `latest` count as being in the
    /// future.
    ///
    /// Returns `None` if the watermark must stay. That is the case if the history is too short to
    /// rewind safely. A partial rewind (`is_full_rewind` is false) also returns `None` if no future
    /// tick was skipped.
    fn find_resume_point(
        &self,
        id: &str,
        target: &str,
        latest: i64,
        is_full_rewind: bool,
    ) -> Option<ResumePoint> {
        let entry = self.schedules.get(id)?;
        let records = || entry.history.iter().filter(|record| record.target == target);
        // A history record with run ID 0 stands for skipped ticks, which never had a run.
        let skipped = records()
            .filter(|record| record.run == 0 && record.tick_ms > latest)
            .map(|record| record.tick_ms)
            .min();
        let first = if is_full_rewind { i64::MIN } else { skipped? };
        let mut processed: BTreeSet<i64> = records()
            .filter(|record| record.run != 0 || record.tick_ms <= latest)
            .map(|record| record.tick_ms)
            .collect_tree();
        processed.extend(self.claimed(entry, target));
        processed.extend(
            self.early.get(id).and_then(|targets| targets.get(target)).into_iter().flatten(),
        );
        let watermark = processed.range(..first).next_back().copied();
        // The history may have evicted the records of started ticks. Those would run a second time
        // without a watermark, or below the one that stands for a generated name's early ticks.
        let is_generated = self.workers.values().any(|w| w.name == target && w.has_generated_name);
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

    /// Returns the ticks of a target that are buffered or have an active, non-manual run.
    fn claimed(&self, entry: &ScheduleEntry, target: &str) -> Vec<i64> {
        let runs = entry
            .active
            .iter()
            .filter_map(|run| self.runs.get(run))
            .filter(|run| run.target == target && !run.manual);
        let waiting = entry
            .buffer
            .iter()
            .filter(|(buffered_target, _)| buffered_target == target)
            .map(|(_, tick)| *tick);
        runs.map(|run| run.tick_ms).chain(waiting).collect()
    }

    /// Removes the history records and counts of a target's skipped ticks after `watermark`.
    fn remove_skip_records(&mut self, id: &str, target: &str, watermark: Option<i64>) {
        let Some(entry) = self.schedules.get_mut(id) else { return };
        let counts = &mut self.counts;
        entry.history.retain(|record| {
            let undone = record.target == target
                && record.run == 0
                && watermark.is_none_or(|watermark| record.tick_ms > watermark);
            if undone {
                counts.subtract(record);
            }
            !undone
        });
        // 98 is an arbitrary tag that marks this event as a rewind in the history digest, a running
        // hash of run events.
        self.update_history_digest(id, target, [watermark.unwrap_or(i64::MIN) as u64, 0, 0, 0, 98]);
    }

    /// Lowers every future watermark to the current time, in one schedule or in all schedules. This
    /// also forgets the early ticks, so a tick that has already started can then run a second time.
    pub(super) fn reset(&mut self, schedule: Option<&str>) -> OrchOutcome {
        if schedule.is_some_and(|id| !self.schedules.contains_key(id)) {
            return OrchOutcome::NotFound;
        }
        let current_ms = self.cluster_time_ms;
        let ids: Vec<String> = self
            .schedules
            .keys()
            .filter(|id| schedule.is_none_or(|only| only == *id))
            .cloned()
            .collect();
        for id in ids {
            self.early.remove(&id);
            self.reset_targets(&id);
            if let Some(entry) = self.schedules.get_mut(&id) {
                entry.created_ms = entry.created_ms.min(current_ms);
                entry.forgotten_ms = entry.forgotten_ms.map(|ms| ms.min(current_ms));
                entry
                    .watermarks
                    .values_mut()
                    .for_each(|watermark| *watermark = (*watermark).min(current_ms));
            }
            self.touch(&id);
        }
        OrchOutcome::Done
    }

    /// Returns the highest watermark of a schedule, if it is far ahead of cluster time.
    pub(super) fn future_watermark(&self, entry: &ScheduleEntry, clock: u64) -> Option<i64> {
        let latest_ms = self.time.at(clock).saturating_add(2 * MAX_SKEW_MS);
        entry.watermarks.values().copied().max().filter(|watermark| *watermark > latest_ms)
    }
}

struct ResumePoint {
    watermark: Option<i64>,
    /// Ticks after `watermark` that were already started.
    started: BTreeSet<i64>,
}
