//! The wall time for schedules. It is the ledger's own clock plus an offset that follows from
//! the nodes' wall clocks.
//!
//! Each node with an orchestrator reports its wall clock, and the median counts. So one wrong
//! clock of three moves nothing. Of two clocks that differ, the one nearer to the former time
//! counts. The driver's own clock may differ from this time by [`STEP_MS`]. If it differs by
//! more, the ledger's time is used instead.
//!
//! The time can go back: after a clock was corrected, or at the first clock report. Then ticks
//! that were left out ahead of the new time are due again. Ticks that were started ahead of it are
//! remembered and are not started a second time.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::SessionId;
use crate::base::codec::{Decode, Encode};

use super::super::component::ComponentContext;
use super::op::{OrchAnswer, OrchFault};
use super::state::{HISTORY, OrchestratorState, ScheduleEntry};

/// Largest difference between a proposer's clock and the ledger's time that is accepted, ms.
pub const STEP_MS: i64 = 5_000;
/// Largest change of the time that does not raise the version of the state, ms.
const SLIGHT_MS: i64 = 1_000;
/// Latest time that a clock report can state, UTC ms: the year 9000.
const LATEST_MS: i64 = 221_845_392_000_000;

/// Report of a node's wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ClockReport {
    /// Session under which the node reported.
    pub(super) session: SessionId,
    /// The node's wall clock minus the ledger's clock, ms.
    offset_ms: i64,
}

/// Clock reports of the nodes, and the time that follows from them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ClusterTime {
    /// Reports by the name of the node.
    pub(super) said: BTreeMap<String, ClockReport>,
    /// Wall time minus the ledger's clock, ms; `None` before the first report.
    offset_ms: Option<i64>,
}

/// Ticks that were started ahead of their time, by schedule and target.
pub(super) type EarlyTicks = BTreeMap<String, BTreeMap<String, BTreeSet<i64>>>;

impl ClusterTime {
    /// Returns the wall time for a reading of the ledger's clock, UTC ms; `None` before the
    /// first report.
    pub(super) fn at(&self, clock: u64) -> Option<i64> {
        self.offset_ms.map(|offset| offset.saturating_add(clock as i64))
    }

    /// Returns how far a session's wall clock is ahead of the wall time, and of the ledger's
    /// clock, ms; `None` when the session has reported nothing.
    pub fn ahead_of(&self, name: &str, session: SessionId) -> Option<(i64, i64)> {
        let said = self.said.get(name).filter(|said| said.session == session)?;
        Some((said.offset_ms - self.offset_ms?, said.offset_ms))
    }

    /// Returns how far each node's wall clock is ahead of the wall time, ms.
    pub(super) fn all_ahead(&self) -> BTreeMap<String, i64> {
        let offset = self.offset_ms.unwrap_or(0);
        self.said.iter().map(|(name, said)| (name.clone(), said.offset_ms - offset)).collect()
    }

    /// Returns the median of the reported offsets. If two are in the middle, the one nearer to
    /// the former offset counts.
    fn middle(&self) -> Option<i64> {
        let mut all: Vec<i64> = self.said.values().map(|said| said.offset_ms).collect();
        all.sort_unstable();
        let (low, high) = (*all.get(all.len().checked_sub(1)? / 2)?, *all.get(all.len() / 2)?);
        let before = self.offset_ms.unwrap_or(low);
        Some(if high.abs_diff(before) < low.abs_diff(before) { high } else { low })
    }
}

impl OrchestratorState {
    /// Records the wall clock that a node reports, and recomputes the wall time.
    pub(super) fn report_clock(
        &mut self,
        now_ms: i64,
        cx: &mut ComponentContext<'_>,
    ) -> OrchAnswer {
        let Some((session, name)) = cx.asker.clone() else {
            return OrchAnswer::Invalid(OrchFault::Worker);
        };
        let before = self.time.offset_ms;
        // Expiry may lag behind, and reports of ended sessions must not affect the median.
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
            if self.nominal_ms > latest || self.first_seen.values().any(|since| *since > latest) {
                self.rewind_all(present);
            }
        }
        OrchAnswer::Done
    }

    /// Returns the wall time for an operation of the driver, UTC ms, and remembers it. It never
    /// goes back, and is never far from the ledger's time.
    pub(super) fn advance_time(&mut self, now_ms: i64) -> i64 {
        let now_ms = self.bounded(now_ms);
        self.nominal_ms = self.nominal_ms.max(now_ms);
        self.nominal_ms
    }

    /// Returns the wall time for an operation of any other session, UTC ms. It moves nothing.
    pub(super) fn hear_now(&mut self, now_ms: i64) -> i64 {
        // Before the first clock report there is no other source of time.
        if self.present_ms.is_none() { self.advance_time(now_ms) } else { self.bounded(now_ms) }
    }

    /// Returns the wall time for an operation that states none, UTC ms.
    pub(super) fn present(&self) -> i64 {
        self.present_ms.unwrap_or(self.nominal_ms)
    }

    pub(super) fn bounded(&self, now_ms: i64) -> i64 {
        match self.present_ms {
            Some(present) if now_ms.abs_diff(present) > STEP_MS as u64 => present,
            _ => now_ms,
        }
    }

    /// Returns whether a tick was started ahead of its time.
    pub(super) fn is_early(&self, schedule: &str, target: &str, tick_ms: i64) -> bool {
        self.early
            .get(schedule)
            .and_then(|targets| targets.get(target))
            .is_some_and(|ticks| ticks.contains(&tick_ms))
    }

    /// Moves the watermark of a target: all its ticks up to `tick_ms` have been judged.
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

    /// Adapts the state after the time has gone back to `present`: ticks that were left out
    /// ahead of it are due again.
    fn rewind_all(&mut self, present: i64) {
        let latest = present.saturating_add(STEP_MS);
        self.nominal_ms = self.nominal_ms.min(present);
        // Nodes that joined at a time in the future get the present time instead.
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

    /// Finds the point from which a target's ticks continue. Returns `None` when the history
    /// does not reach back far enough, or when no tick was left out.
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
        // History records that were dropped may belong to ticks that were started.
        if mark.is_none() && entry.history.len() >= HISTORY {
            return None;
        }
        let started =
            judged.into_iter().filter(|tick| mark.is_none_or(|mark| *tick > mark)).collect();
        Some(ResumePoint { mark, started })
    }

    /// Returns the ticks of a target that have a run or wait for a run to end.
    fn claimed(&self, entry: &ScheduleEntry, target: &str) -> Vec<i64> {
        let runs = entry
            .active
            .iter()
            .filter_map(|run| self.runs.get(run))
            .filter(|run| run.target == target && !run.manual);
        let waiting = entry.buffer.iter().filter(|(of, _)| of == target).map(|(_, tick)| *tick);
        runs.map(|run| run.tick_ms).chain(waiting).collect()
    }

    /// Removes the history records and counts of a target's ticks that were left out after
    /// `mark`.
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

    /// Forgets that ticks after the present have been judged, for one schedule or for all. Ticks
    /// that were started ahead of their time can start again.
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

    /// Returns the schedules whose ticks have been judged further ahead than a clock may be,
    /// each with its last watermark, UTC ms.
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

/// Point from which a target's ticks continue.
struct ResumePoint {
    mark: Option<i64>,
    /// Ticks after `mark` that were started.
    started: BTreeSet<i64>,
}
