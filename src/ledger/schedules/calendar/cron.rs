//! Time-zone-aware cron expressions.
//!
//! A daylight saving time (DST) transition creates a *gap* (local times that do not occur) or a
//! *fold* (local times that occur twice).
//!
//! The timeline is split into spans with a constant UTC offset. Within a span, every local time
//! that the `croner` crate matches is a tick. At span boundaries, the schedule's `GapPolicy` and
//! `FoldPolicy` determine whether and when a match in a gap or fold fires.

use croner::Weekday;
use croner::parser::{CronParser, Seconds, Year};
use jiff::Timestamp;
use jiff::civil::{Date, DateTime};
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};

use super::{MINUTES_PER_DAY, REFERENCE_S, dialect};
use crate::base::text::excerpt;
use crate::base::{Error, Result};
use crate::ledger::schedules::{FoldPolicy, GapPolicy};

/// Maximum number of spans to search: 40 years at two DST transitions per year.
const MAX_SPANS: usize = 80;
/// Years after which dates fall on the same weekdays again.
const CALENDAR_CYCLE_YEARS: usize = 28;
/// A common year and a leap year for each weekday on which a year can begin.
const YEAR_TYPES: [i16; 14] =
    [2017, 2018, 2019, 2025, 2026, 2021, 2022, 2012, 2024, 2008, 2020, 2004, 2016, 2028];
/// More than any change of a UTC offset, in seconds.
const OFFSET_CHANGE_MAX_S: i64 = 2 * 86_400;

#[derive(Debug)]
pub(super) struct ZonedCron {
    pattern: croner::Cron,
    zone: TimeZone,
    gap: GapPolicy,
    fold: FoldPolicy,
}

/// A half-open interval `from..to` with a constant UTC offset. All fields are in seconds.
#[derive(Clone, Copy, Debug)]
struct OffsetSpan {
    from: i64,
    to: i64,
    offset: i64,
    /// Offsets of the previous and next spans; equal to `offset` if there is no such span.
    before: i64,
    after: i64,
}

fn civil(seconds: i64) -> Option<DateTime> {
    Timestamp::from_second(seconds).ok().map(|t| Offset::UTC.to_datetime(t))
}

fn seconds(civil: DateTime) -> Option<i64> {
    Offset::UTC.to_timestamp(civil).ok().map(Timestamp::as_second)
}

/// Returns whether the hour field of a canonical expression is a wildcard rather than a list of
/// fixed hours. By default, such an expression keeps its interval across DST transitions.
fn is_hourly(canonical: &str) -> bool {
    canonical.split(' ').nth(2).is_some_and(|hours| hours.starts_with('*'))
}

impl ZonedCron {
    pub(super) fn new(
        expression: &str,
        zone: TimeZone,
        gap: GapPolicy,
        fold: FoldPolicy,
    ) -> Result<ZonedCron> {
        let invalid = |cause: String| {
            Error::invalid(
                "cron",
                format_args!("{expression:?}: {cause}", expression = excerpt(expression)),
            )
        };
        let canonical = dialect::canonicalize(expression).map_err(invalid)?;
        let parser =
            CronParser::builder().seconds(Seconds::Required).year(Year::Disallowed).build();
        let pattern = parser.parse(&canonical).map_err(|e| invalid(e.to_string()))?;
        let hourly = is_hourly(&canonical);
        let gap = match gap {
            GapPolicy::Auto if hourly => GapPolicy::Skip,
            GapPolicy::Auto => GapPolicy::Shift,
            explicit => explicit,
        };
        let fold = match fold {
            FoldPolicy::Auto if hourly => FoldPolicy::Both,
            FoldPolicy::Auto => FoldPolicy::First,
            explicit => explicit,
        };
        let cron = ZonedCron { pattern, zone, gap, fold };
        if cron.weekdays().next().is_none() {
            return Err(invalid("never matches, because no such date exists".to_owned()));
        }
        Ok(cron)
    }

    /// Returns the weekdays on which the expression can match. Sunday is 0.
    ///
    /// The test needs real dates, because `15W` depends on the weekday. A search for the next match
    /// would scan thousands of years for an impossible date, such as 30 February.
    fn weekdays(&self) -> impl Iterator<Item = u32> {
        let pattern = &self.pattern.pattern;
        (0..7).filter(move |number| {
            let weekday = Weekday::from_days_from_sunday(*number);
            let matches_in = |year: i16, month: u32| {
                let Ok(first) = Date::new(year, month as i8, 1) else { return false };
                let first_day =
                    1 + (number + 7 - first.weekday().to_sunday_zero_offset() as u32) % 7;
                let mut days = (first_day..=first.days_in_month() as u32).step_by(7);
                days.any(|day| pattern.day_match(year.into(), month, day, weekday).unwrap_or(false))
            };
            (1..=12)
                .filter(|month| pattern.month_match(*month).unwrap_or(false))
                .any(|month| YEAR_TYPES.iter().any(|year| matches_in(*year, month)))
        })
    }

    /// Returns the minutes in which the expression can match, counted from Sunday, 00:00, local
    /// time.
    pub(super) fn minutes_of_week(&self) -> Vec<i64> {
        let pattern = &self.pattern.pattern;
        let (hours, minutes) = (pattern.hours.values(), pattern.minutes.values());
        let mut all = Vec::new();
        for weekday in self.weekdays() {
            for hour in &hours {
                let start = i64::from(weekday) * MINUTES_PER_DAY + i64::from(*hour) * 60;
                all.extend(minutes.iter().map(|minute| start + i64::from(*minute)));
            }
        }
        all
    }

    /// Returns whether every match falls into a DST gap and is skipped.
    pub(super) fn is_always_skipped(&self) -> bool {
        let end_of_gap_at_next_match = |from: i64, _| {
            let matched = self.next_match(from)?;
            let offset = self.zone.to_ambiguous_timestamp(civil(matched)?).offset();
            let AmbiguousOffset::Gap { before, .. } = offset else { return None };
            let span = self.span_at(matched - i64::from(before.seconds()))?;
            Some(span.from + span.offset)
        };
        self.gap == GapPolicy::Skip
            && (0..CALENDAR_CYCLE_YEARS).try_fold(REFERENCE_S, end_of_gap_at_next_match).is_some()
    }

    /// Returns the first matching local time at or after `from`. Both times are local times,
    /// encoded as Unix seconds with no UTC offset applied.
    fn next_match(&self, from: i64) -> Option<i64> {
        self.pattern.find_next_occurrence(&civil(from)?, true).ok().and_then(seconds)
    }

    /// Returns the last matching local time at or before `to`. The encoding is as in `next_match`.
    fn previous_match(&self, to: i64) -> Option<i64> {
        self.pattern.find_previous_occurrence(&civil(to)?, true).ok().and_then(seconds)
    }

    fn span_at(&self, at: i64) -> Option<OffsetSpan> {
        let instant = Timestamp::from_second(at).ok()?;
        let offset_at = |t: i64| {
            Timestamp::from_second(t).ok().map(|t| i64::from(self.zone.to_offset(t).seconds()))
        };
        let offset = offset_at(at)?;
        let from = Timestamp::from_second(at + 1)
            .ok()
            .and_then(|t| self.zone.preceding(t).next())
            .map(|t| t.timestamp().as_second());
        let to = self.zone.following(instant).next().map(|t| t.timestamp().as_second());
        Some(OffsetSpan {
            before: from.and_then(|t| offset_at(t - 1)).unwrap_or(offset),
            after: to.and_then(offset_at).unwrap_or(offset),
            from: from.unwrap_or(i64::MIN / 2),
            to: to.unwrap_or(i64::MAX / 2),
            offset,
        })
    }

    /// Returns the half-open range of local times that can be ticks in a span. Excludes repeated
    /// local times that the fold policy assigns to the adjacent span.
    fn civil_range(&self, s: &OffsetSpan) -> (i64, i64) {
        let first = if s.offset < s.before && self.fold == FoldPolicy::First {
            s.from + s.before
        } else {
            s.from + s.offset
        };
        let end = if s.after < s.offset && self.fold == FoldPolicy::Last {
            s.to + s.after
        } else {
            s.to + s.offset
        };
        (first, end)
    }

    /// Returns whether a match falls into the DST gap before this span and is shifted to the span's
    /// start.
    fn has_shifted_tick(&self, s: &OffsetSpan) -> bool {
        let gap = (s.from.saturating_add(s.before), s.from.saturating_add(s.offset));
        self.gap == GapPolicy::Shift
            && gap.0 < gap.1
            && self.next_match(gap.0).is_some_and(|m| m < gap.1)
    }

    /// Returns the first tick at or after `at`, in seconds.
    pub(super) fn next(&self, mut at: i64) -> Option<i64> {
        for _ in 0..MAX_SPANS {
            let s = self.span_at(at)?;
            if at == s.from && self.has_shifted_tick(&s) {
                return Some(at);
            }
            let (first, end) = self.civil_range(&s);
            let matched = self.next_match((at + s.offset).max(first))?;
            if matched < end {
                return Some(matched - s.offset);
            }
            // The spans before the match have no tick, unless the next one repeats local times that
            // precede `at`. Searching each of them again would be quadratic.
            let may_repeat = s.to - at < OFFSET_CHANGE_MAX_S;
            at = if may_repeat { s.to } else { s.to.max(matched - OFFSET_CHANGE_MAX_S) };
        }
        None
    }

    /// Returns the last tick at or before `at`, in seconds.
    pub(super) fn latest(&self, mut at: i64) -> Option<i64> {
        for _ in 0..MAX_SPANS {
            let s = self.span_at(at)?;
            let (first, end) = self.civil_range(&s);
            if let Some(matched) =
                self.previous_match((at + s.offset).min(end - 1)).filter(|m| *m >= first)
            {
                return Some(matched - s.offset);
            }
            if self.has_shifted_tick(&s) {
                return Some(s.from);
            }
            if s.from <= 0 {
                return None;
            }
            at = s.from - 1;
        }
        None
    }
}
