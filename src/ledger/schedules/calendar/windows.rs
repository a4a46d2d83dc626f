//! Windows and blackouts: ranges of local time, with one-minute resolution.
//!
//! If a schedule has *windows*, its runs may start only inside one of them. No run may start during
//! a *blackout*, even inside a window.

use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::{MINUTES_PER_DAY, MINUTES_PER_WEEK};
use crate::ledger::schedules::{Schedule, Throttle, TimeWindow, WindowStatus};

const MINUTE: i64 = 60;
const DAY: i64 = 86_400;
/// How far ahead to search for a status change, in days: one week plus a margin for daylight saving
/// time (DST) transitions.
const HORIZON_DAYS: i64 = 9;

#[derive(Debug)]
pub(super) struct ScheduleWindows {
    zone: TimeZone,
    open: Vec<TimeWindow>,
    blackouts: Vec<TimeWindow>,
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
fn fill(week: &mut [bool], window: &TimeWindow, value: bool) {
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

impl ScheduleWindows {
    pub(super) fn new(schedule: &Schedule, zone: TimeZone) -> ScheduleWindows {
        ScheduleWindows {
            zone,
            open: schedule.windows.clone(),
            blackouts: schedule.blackouts.clone(),
        }
    }

    /// Returns the minutes in which a run may start, in ascending order. They are counted from
    /// Sunday, 00:00, local time.
    pub(super) fn open_minutes_of_week(&self) -> Vec<i64> {
        let mut is_open = vec![self.open.is_empty(); MINUTES_PER_WEEK as usize];
        self.open.iter().for_each(|window| fill(&mut is_open, window, true));
        self.blackouts.iter().for_each(|window| fill(&mut is_open, window, false));
        (0..).zip(is_open).filter_map(|(minute, is_open)| is_open.then_some(minute)).collect()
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

    /// Returns the first time after `at` at which the status changes. The only candidates are
    /// window boundaries and DST transitions.
    fn next_change(&self, at: i64, kind: WindowKind) -> Option<i64> {
        let mut offsets = vec![self.offset(at)];
        let mut candidates = Vec::new();
        if let Ok(from) = Timestamp::from_second(at) {
            let changes = self.zone.following(from).map(|t| t.timestamp().as_second());
            for change in changes.take_while(|c| *c <= at + HORIZON_DAYS * DAY) {
                candidates.push(change);
                offsets.push(self.offset(change));
            }
        }
        for offset in offsets {
            let today = (at + offset).div_euclid(DAY);
            for day in today - 1..=today + HORIZON_DAYS {
                for window in self.open.iter().chain(&self.blackouts) {
                    for minute in [window.from_min, window.to_min] {
                        candidates.push(day * DAY + i64::from(minute) * MINUTE - offset);
                    }
                }
            }
        }
        candidates.retain(|c| *c > at);
        candidates.sort_unstable();
        candidates.dedup();
        candidates.into_iter().find(|c| self.kind(*c) != kind)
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
