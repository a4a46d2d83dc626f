//! Cluster time: the wall time that schedules follow.
//!
//! Ticks are wall-clock times, but any node's wall clock may be wrong. A single fast clock must not
//! start ticks early or push a watermark far into the future.
//!
//! Each node that runs an orchestrator reports its wall clock, and the ledger stores each report as
//! an offset from the ledger clock. Cluster time is the ledger clock plus the median offset, so one
//! wrong clock out of three has no effect. With an even number of reports, the middle offset closer
//! to the previous one is used. A proposer's timestamp is accepted if it is within [`STEP_MS`] of
//! cluster time, and replaced by cluster time otherwise.
//!
//! Cluster time can step backward, after a clock correction or on the first report. Watermarks that
//! are then in the future are rewound, so that ticks skipped under the wrong time become due again.
//! Ticks that were already started are recorded as *early* and are not started twice. If the
//! history is too short to show which ticks were started, the watermark stays until an operator
//! resets it. Run leases use only the ledger clock and are unaffected.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::SessionId;
use crate::base::codec::{Decode, Encode};

use super::super::component::ComponentContext;
use super::op::{OrchAnswer, OrchFault};
use super::state::{HISTORY, OrchestratorState, ScheduleEntry};

/// Maximum accepted skew between a proposer's clock and cluster time, in ms.
pub const STEP_MS: i64 = 5_000;
/// Cluster time adjustments up to this size do not increment the state version, in ms.
const SLIGHT_MS: i64 = 1_000;
/// Upper bound for reported times, in Unix ms: the year 9000.
const LATEST_MS: i64 = 221_845_392_000_000;

/// One node's wall clock report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ClockReport {
    pub(super) session: SessionId,
    /// The node's wall clock minus the ledger clock, in ms.
    offset_ms: i64,
}

/// The nodes' clock reports and the cluster time derived from them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ClusterTime {
    /// Latest report of each node, by node name.
    pub(super) said: BTreeMap<String, ClockReport>,
    /// Cluster time minus the ledger clock, in ms; `None` before the first report.
    offset_ms: Option<i64>,
}

/// Ticks that were started before cluster time stepped back past them, by schedule and target.
pub(super) type EarlyTicks = BTreeMap<String, BTreeMap<String, BTreeSet<i64>>>;

impl ClusterTime {
    /// Converts a ledger clock reading to cluster time, in Unix ms; `None` before the first report.
    pub(super) fn at(&self, clock: u64) -> Option<i64> {
        self.offset_ms.map(|offset| offset.saturating_add(clock as i64))
    }

    /// Returns the offsets of a session's wall clock from cluster time and from the ledger clock,
    /// in ms, positive if ahead. Returns `None` if the session has not reported.
    pub fn ahead_of(&self, name: &str, session: SessionId) -> Option<(i64, i64)> {
        let said = self.said.get(name).filter(|said| said.session == session)?;
        Some((said.offset_ms - self.offset_ms?, said.offset_ms))
    }

    /// Returns the offset of each node's wall clock from cluster time, in ms.
    pub(super) fn all_ahead(&self) -> BTreeMap<String, i64> {
        let offset = self.offset_ms.unwrap_or(0);
        self.said.iter().map(|(name, said)| (name.clone(), said.offset_ms - offset)).collect()
    }

    /// Returns the median offset. Of two middle values, picks the one closer to the current offset:
    /// averaging them would let one wrong clock out of two shift cluster time.
    fn middle(&self) -> Option<i64> {
        let mut all: Vec<i64> = self.said.values().map(|said| said.offset_ms).collect();
        all.sort_unstable();
        let (low, high) = (*all.get(all.len().checked_sub(1)? / 2)?, *all.get(all.len() / 2)?);
        let before = self.offset_ms.unwrap_or(low);
        Some(if high.abs_diff(before) < low.abs_diff(before) { high } else { low })
    }
}

impl OrchestratorState {
    /// Records a node's clock report and recomputes cluster time.
    pub(super) fn report_clock(
        &mut self,
        now_ms: i64,
        cx: &mut ComponentContext<'_>,
    ) -> OrchAnswer {
        let Some((session, name)) = cx.asker.clone() else {
            return OrchAnswer::Invalid(OrchFault::Worker);
        };
        let before = self.time.offset_ms;
        // Session expiry may lag, and reports from dead sessions must not affect the median.
        self.strike_off(&|session| !cx.lives(session));
        let offset_ms = now_ms.clamp(0, LATEST_MS).saturating_sub(cx.now as i64);
        let first = self.time.said.insert(name, ClockReport { session, offset_ms }).is_none();
        self.time.offset_ms = self.time.middle();
        self.present_ms = self.time.at(cx.now);
        let moved = match (before, self.time.offset_ms) {
            (Some(a), Some(b)) => a.abs_diff(b) > SLIGHT_MS as u64,
            _ => true,
        };
        if moved || first {
            self.touch_common();
        }
        if let Some(present) = self.present_ms {
            let latest = present.saturating_add(STEP_MS);
            // Recorded times in the future mean that cluster time has stepped back.
            if self.nominal_ms > latest || self.first_seen.values().any(|since| *since > latest) {
                self.rewind_all(present);
            }
        }
        OrchAnswer::Done
    }

    /// Returns the effective wall time of a driver operation, in Unix ms, and records it in
    /// `nominal_ms`. The result stays close to cluster time and is monotonic, except across
    /// `rewind_all`.
    pub(super) fn advance_time(&mut self, now_ms: i64) -> i64 {
        let now_ms = self.bounded(now_ms);
        self.nominal_ms = self.nominal_ms.max(now_ms);
        self.nominal_ms
    }

    /// Returns the effective wall time of a non-driver operation, in Unix ms. Does not advance
    /// `nominal_ms` once cluster time is known.
    pub(super) fn hear_now(&mut self, now_ms: i64) -> i64 {
        // Before the first clock report there is no other source of time.
        if self.present_ms.is_none() { self.advance_time(now_ms) } else { self.bounded(now_ms) }
    }

    /// Returns the wall time for an operation that carries no timestamp, in Unix ms.
    pub(super) fn present(&self) -> i64 {
        self.present_ms.unwrap_or(self.nominal_ms)
    }

    pub(super) fn bounded(&self, now_ms: i64) -> i64 {
        match self.present_ms {
            Some(present) if now_ms.abs_diff(present) > STEP_MS as u64 => present,
            _ => now_ms,
        }
    }

    /// Returns whether a tick was already started before cluster time stepped back.
    pub(super) fn is_early(&self, schedule: &str, target: &str, tick_ms: i64) -> bool {
        self.early
            .get(schedule)
            .and_then(|targets| targets.get(target))
            .is_some_and(|ticks| ticks.contains(&tick_ms))
    }

    /// Advances a target's watermark to `tick_ms` and drops the early ticks that it now covers.
    pub(super) fn move_mark(&mut self, schedule: &str, target: &str, tick_ms: i64) {
        if let Some(entry) = self.schedules.get_mut(schedule) {
            entry.judged(target, tick_ms);
        }
        let Some(targets) = self.early.get_mut(schedule) else { return };
        if let Some(ticks) = targets.get_mut(target) {
            *ticks = ticks.split_off(&(tick_ms.saturating_add(1)));
            if ticks.is_empty() {
                targets.remove(target);
            }
        }
        if targets.is_empty() {
            self.early.remove(schedule);
        }
    }

    /// Rewinds the state after cluster time has stepped back to `current_ms`. Skipped ticks that
    /// are now in the future become due again.
    fn rewind_all(&mut self, present: i64) {
        let latest = present.saturating_add(STEP_MS);
        self.nominal_ms = self.nominal_ms.min(present);
        // Clamp future join times: an `each_node` target has no ticks before its join time.
        let newcomers: BTreeSet<String> = self
            .first_seen
            .iter()
            .filter(|(_, since)| **since > latest)
            .map(|(name, _)| name.clone())
            .collect();
        for name in &newcomers {
            self.first_seen.insert(name.clone(), present);
        }
        self.workers
            .values_mut()
            .filter(|w| w.since_ms > latest)
            .for_each(|w| w.since_ms = present);
        let ids: Vec<String> = self.schedules.keys().cloned().collect();
        for id in ids {
            self.rewind_schedule(&id, present, &newcomers);
        }
        self.touch_common();
    }

    fn rewind_schedule(&mut self, id: &str, present: i64, newcomers: &BTreeSet<String>) {
        let latest = present.saturating_add(STEP_MS);
        let Some(entry) = self.schedules.get_mut(id) else { return };
        let anew = entry.created_ms > latest;
        if anew {
            entry.created_ms = present;
        }
        let ahead = entry
            .marks
            .iter()
            .filter(|(target, mark)| **mark > latest || anew || newcomers.contains(*target));
        let targets: Vec<String> = ahead.map(|(target, _)| target.clone()).collect();
        for target in &targets {
            let anew = anew || newcomers.contains(target);
            let Some(found) = self.find_early(id, target, latest, anew) else { continue };
            self.undo(id, target, found.mark);
            let Some(entry) = self.schedules.get_mut(id) else { return };
            match found.mark {
                Some(mark) => entry.marks.insert(target.clone(), mark),
                None => entry.marks.remove(target),
            };
            if !found.started.is_empty() {
                self.early
                    .entry(id.to_owned())
                    .or_default()
                    .entry(target.clone())
                    .or_default()
                    .extend(found.started);
            }
        }
        if anew || !targets.is_empty() {
            self.touch(id);
        }
    }

    /// Finds the watermark to rewind a target to. Returns `None` if no future tick was skipped, or
    /// if the history is too short to rewind safely.
    fn find_early(&self, id: &str, target: &str, latest: i64, anew: bool) -> Option<ResumePoint> {
        let entry = self.schedules.get(id)?;
        let lines = || entry.history.iter().filter(|line| line.target == target);
        let left_out = lines()
            .filter(|line| line.run == 0 && line.tick_ms > latest)
            .map(|line| line.tick_ms)
            .min();
        let first = if anew { i64::MIN } else { left_out? };
        let mut judged: BTreeSet<i64> = lines()
            .filter(|line| line.run != 0 || line.tick_ms <= latest)
            .map(|line| line.tick_ms)
            .collect();
        judged.extend(self.claimed(entry, target));
        judged.extend(
            self.early.get(id).and_then(|targets| targets.get(target)).into_iter().flatten(),
        );
        let mark = judged.range(..first).next_back().copied();
        // A full history may have evicted records of started ticks, which would then run twice.
        if mark.is_none() && entry.history.len() >= HISTORY {
            return None;
        }
        let started =
            judged.into_iter().filter(|tick| mark.is_none_or(|mark| *tick > mark)).collect();
        Some(ResumePoint { mark, started })
    }

    /// Returns the ticks of a target that are buffered or have an active, non-manual run.
    fn claimed(&self, entry: &ScheduleEntry, target: &str) -> Vec<i64> {
        let runs = entry
            .active
            .iter()
            .filter_map(|run| self.runs.get(run))
            .filter(|run| run.target == target && !run.manual);
        let waiting = entry.buffer.iter().filter(|(of, _)| of == target).map(|(_, tick)| *tick);
        runs.map(|run| run.tick_ms).chain(waiting).collect()
    }

    /// Removes the history records and counts of a target's skipped ticks after `watermark`.
    fn undo(&mut self, id: &str, target: &str, mark: Option<i64>) {
        let Some(entry) = self.schedules.get_mut(id) else { return };
        let counts = &mut self.counts;
        entry.history.retain(|line| {
            let undone = line.target == target
                && line.run == 0
                && mark.is_none_or(|mark| line.tick_ms > mark);
            if undone {
                counts.take_back(line);
            }
            !undone
        });
        self.journal(id, target, [mark.unwrap_or(i64::MIN) as u64, 0, 0, 0, 98]);
    }

    /// Rewinds future watermarks to the current time, for one schedule or for all. Ticks that were
    /// started early can then run a second time.
    pub(super) fn reset(&mut self, schedule: Option<&str>) -> OrchAnswer {
        if schedule.is_some_and(|id| !self.schedules.contains_key(id)) {
            return OrchAnswer::NotFound;
        }
        let present = self.present();
        let ids: Vec<String> = self
            .schedules
            .keys()
            .filter(|id| schedule.is_none_or(|only| only == *id))
            .cloned()
            .collect();
        for id in ids {
            self.early.remove(&id);
            if let Some(entry) = self.schedules.get_mut(&id) {
                entry.created_ms = entry.created_ms.min(present);
                entry.marks.values_mut().for_each(|mark| *mark = (*mark).min(present));
            }
            self.touch(&id);
        }
        OrchAnswer::Done
    }

    /// Returns the schedules with a watermark further in the future than the tolerated clock skew
    /// explains, each with its highest watermark, in Unix ms.
    pub(super) fn judged_ahead(&self, clock: u64) -> BTreeMap<String, i64> {
        let Some(present) = self.time.at(clock) else { return BTreeMap::new() };
        let last = |entry: &ScheduleEntry| {
            entry
                .marks
                .values()
                .copied()
                .max()
                .filter(|mark| *mark > present.saturating_add(2 * STEP_MS))
        };
        self.schedules
            .iter()
            .filter_map(|(id, entry)| last(entry).map(|mark| (id.clone(), mark)))
            .collect()
    }
}

struct ResumePoint {
    mark: Option<i64>,
    /// Ticks after `watermark` that were already started.
    started: BTreeSet<i64>,
}
