//! Windows and blackouts: ranges of local time, with one-minute resolution.
//!
//! If a schedule has *windows*, its runs may start only inside one of them. No run may start during
//! a *blackout*, even inside a window.

use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::{MINUTE_MS, MINUTES_PER_DAY, MINUTES_PER_WEEK};
use crate::ledger::schedules::{Schedule, Throttle, TimeWindow, WindowStatus};

const MINUTE: i64 = 60;
const DAY: i64 = 86_400;
/// How far ahead to search for a status change, in days. A daylight saving time (DST) transition
/// can skip a weekly window once.
const HORIZON_DAYS: i64 = 15;

#[derive(Debug)]
pub(super) struct ScheduleWindows {
    zone: TimeZone,
    open: Vec<TimeWindow>,
    blackouts: Vec<TimeWindow>,
    /// The minutes of the week at which the status changes, in ascending order.
    changes: Vec<i64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WindowKind {
    Open,
    Outside,
    Blackout,
}

/// Returns whether a local time, in seconds, is within the window.
fn contains(window: &TimeWindow, civil: i64) -> bool {
    let (day, minute) = (civil.div_euclid(DAY), civil.rem_euclid(DAY) / MINUTE);
    // Day 0, 1 January 1970, was a Thursday. Adding 4 maps each Sunday to 0, which is Sunday's bit
    // in `days`.
    let opens_on = |day: i64| window.days >> (day + 4).rem_euclid(7) & 1 == 1;
    let (from, to) = (i64::from(window.from_min), i64::from(window.to_min));
    if from < to {
        opens_on(day) && (from..to).contains(&minute)
    } else {
        (opens_on(day) && minute >= from) || (opens_on(day - 1) && minute < to)
    }
}

/// Sets the minutes of the week that `window` covers to `value`.
fn fill(week: &mut [WindowKind], window: &TimeWindow, value: WindowKind) {
    let day_length = MINUTES_PER_DAY as usize;
    let (from, to) = (usize::from(window.from_min), usize::from(window.to_min));
    let to = if from < to { to } else { to + day_length };
    for day in (0..7).filter(|day| window.days >> day & 1 == 1) {
        let (start, end) = (day * day_length + from, day * day_length + to);
        let week_length = week.len();
        week[start.min(week_length)..end.min(week_length)].fill(value);
        // Saturday's window can continue into Sunday, at the start of the week.
        week[..end.saturating_sub(week_length).min(week_length)].fill(value);
    }
}

/// Returns the status in each minute of the week.
fn week(open: &[TimeWindow], blackouts: &[TimeWindow]) -> Vec<WindowKind> {
    let default = if open.is_empty() { WindowKind::Open } else { WindowKind::Outside };
    let mut week = vec![default; MINUTES_PER_WEEK as usize];
    open.iter().for_each(|window| fill(&mut week, window, WindowKind::Open));
    blackouts.iter().for_each(|window| fill(&mut week, window, WindowKind::Blackout));
    week
}

/// Returns the longest time for which runs may start without interruption, in ms of local time.
/// Adjacent windows count as one. The result exceeds a week if the window never closes.
pub fn longest_window_ms(schedule: &Schedule) -> u64 {
    // A window can continue from Saturday into Sunday.
    let two_weeks = week(&schedule.windows, &schedule.blackouts).repeat(2);
    let windows = two_weeks.split(|kind| *kind != WindowKind::Open);
    windows.map(|minutes| minutes.len() as u64 * MINUTE_MS.unsigned_abs()).max().unwrap_or(0)
}

impl ScheduleWindows {
    pub(super) fn new(schedule: &Schedule, zone: TimeZone) -> ScheduleWindows {
        let (open, blackouts) = (schedule.windows.clone(), schedule.blackouts.clone());
        let mut changes = Vec::new();
        if !open.is_empty() || !blackouts.is_empty() {
            let week = week(&open, &blackouts);
            changes.extend((week.first() != week.last()).then_some(0));
            let pairs = (1..).zip(week.windows(2));
            changes.extend(pairs.filter(|(_, pair)| pair[0] != pair[1]).map(|(minute, _)| minute));
        }
        ScheduleWindows { zone, open, blackouts, changes }
    }

    /// Returns the minutes in which a run may start, in ascending order. They are counted from
    /// Sunday, 00:00, local time.
    pub(super) fn open_minutes_of_week(&self) -> Vec<i64> {
        let minutes = (0..).zip(week(&self.open, &self.blackouts));
        minutes.filter_map(|(minute, kind)| (kind == WindowKind::Open).then_some(minute)).collect()
    }

    fn offset(&self, at: i64) -> i64 {
        Timestamp::from_second(at).map_or(0, |t| i64::from(self.zone.to_offset(t).seconds()))
    }

    fn kind(&self, at: i64) -> WindowKind {
        let civil = at + self.offset(at);
        if self.blackouts.iter().any(|w| contains(w, civil)) {
            WindowKind::Blackout
        } else if self.open.is_empty() || self.open.iter().any(|w| contains(w, civil)) {
            WindowKind::Open
        } else {
            WindowKind::Outside
        }
    }

    pub(super) fn status(&self, at_ms: i64) -> WindowStatus {
        if self.open.is_empty() && self.blackouts.is_empty() {
            return WindowStatus::Open { until_ms: i64::MAX };
        }
        let at = at_ms.div_euclid(1000);
        let kind = self.kind(at);
        let until_ms = self.next_change(at, kind).map_or(i64::MAX, |s| s * 1000);
        match kind {
            WindowKind::Open => WindowStatus::Open { until_ms },
            WindowKind::Outside => WindowStatus::Outside { until_ms },
            WindowKind::Blackout => WindowStatus::Blackout { until_ms },
        }
    }

    /// Returns the first time after `at` at which the status changes.
    fn next_change(&self, at: i64, kind: WindowKind) -> Option<i64> {
        let candidates =
            std::iter::successors(self.next_candidate(at), |c| self.next_candidate(*c));
        candidates.take_while(|c| *c <= at + HORIZON_DAYS * DAY).find(|c| self.kind(*c) != kind)
    }

    /// Returns the first of `changes` or DST transition after `at`.
    fn next_candidate(&self, at: i64) -> Option<i64> {
        // Day 0 was a Thursday.
        let second = (at + self.offset(at) + 4 * DAY).rem_euclid(MINUTES_PER_WEEK * MINUTE);
        let later = self.changes.get(self.changes.partition_point(|m| m * MINUTE <= second));
        let minute = later.copied().or(self.changes.first().map(|m| m + MINUTES_PER_WEEK))?;
        let change = at + minute * MINUTE - second;
        let transition =
            Timestamp::from_second(at).ok().and_then(|t| self.zone.following(t).next());
        Some(transition.map_or(change, |transition| change.min(transition.timestamp().as_second())))
    }

    pub(super) fn throttle(&self, at_ms: i64, schedule: &Schedule) -> Throttle {
        let at = at_ms.div_euclid(1000);
        let civil = at + self.offset(at);
        schedule
            .throttle_windows
            .iter()
            .find(|t| contains(&t.window, civil))
            .map_or(schedule.throttle, |t| t.throttle)
    }
}
