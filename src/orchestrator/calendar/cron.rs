//! Time-zone-aware cron expressions.
//!
//! A *tick* is a time at which the expression fires. A daylight saving time (DST) transition
//! creates a *gap* (local times that do not occur) or a *fold* (local times that occur twice).
//!
//! The timeline is split into spans with a constant UTC offset. Within a span, every local time
//! that the `croner` crate matches is a tick. At span boundaries, the gap and fold policies apply.

use croner::parser::{CronParser, Seconds, Year};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::{Offset, TimeZone};

use crate::base::{Error, Result};
use crate::ledger::schedules::{FoldPolicy, GapPolicy};

/// Maximum number of spans to search: 40 years at two DST transitions per year.
const MAX_SPANS: usize = 80;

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

/// Returns the fields of an expression without the seconds: minutes, hours, days, months and
/// weekdays.
fn fields(expression: &str) -> Vec<&str> {
    let fields: Vec<&str> = expression.split_whitespace().collect();
    let first = fields.len().saturating_sub(5);
    fields[first..].to_vec()
}

/// Returns whether the hour field is a wildcard rather than a list of fixed hours. By default, such
/// an expression keeps its interval across DST transitions.
fn is_hourly(expression: &str) -> bool {
    expression.trim().eq_ignore_ascii_case("@hourly")
        || fields(expression).get(1).is_some_and(|hours| hours.starts_with('*'))
}

/// Rejects a step that exceeds its field's range: `*/90` would fire hourly, not every 90 minutes.
///
/// # Errors
/// [`crate::base::Status::InvalidArgument`], naming the step and suggesting an alternative.
pub(super) fn check_steps(expression: &str) -> Result<()> {
    let sizes = [
        ("minutes", 60),
        ("hours", 24),
        ("days of the month", 31),
        ("months", 12),
        ("weekdays", 7),
    ];
    let seconds =
        expression.split_whitespace().next().filter(|_| expression.split_whitespace().count() == 6);
    let all = seconds
        .map(|field| (field, ("seconds", 60)))
        .into_iter()
        .chain(fields(expression).into_iter().zip(sizes));
    for (field, (name, size)) in all {
        for part in field.split(',') {
            if let Some(step) = part
                .split_once('/')
                .and_then(|(_, step)| step.parse::<u64>().ok())
                .filter(|step| *step > size)
            {
                return Err(Error::invalid(
                    "cron",
                    format_args!(
                        "{expression:?}: the step in {part} exceeds the range of {size} \
                         {name}; use every_ms for a period of {step}"
                    ),
                ));
            }
        }
    }
    Ok(())
}

impl ZonedCron {
    pub(super) fn new(
        expression: &str,
        zone: TimeZone,
        gap: GapPolicy,
        fold: FoldPolicy,
    ) -> Result<ZonedCron> {
        let parser =
            CronParser::builder().seconds(Seconds::Optional).year(Year::Disallowed).build();
        let pattern = parser
            .parse(expression)
            .map_err(|e| Error::invalid("cron", format_args!("{expression:?}: {e}")))?;
        let hourly = is_hourly(expression);
        let gap = match gap {
            GapPolicy::Auto => {
                if hourly {
                    GapPolicy::Skip
                } else {
                    GapPolicy::Shift
                }
            }
            explicit => explicit,
        };
        let fold = match fold {
            FoldPolicy::Auto => {
                if hourly {
                    FoldPolicy::Both
                } else {
                    FoldPolicy::First
                }
            }
            explicit => explicit,
        };
        let cron = ZonedCron { pattern, zone, gap, fold };
        // Reject expressions that never match, such as 30 February.
        if cron.next_match(0).is_none() {
            return Err(Error::invalid("cron", format_args!("{expression:?} never matches")));
        }
        Ok(cron)
    }

    /// Returns the first matching local time at or after `from`, in seconds as if it were UTC.
    fn next_match(&self, from: i64) -> Option<i64> {
        self.pattern.find_next_occurrence(&civil(from)?, true).ok().and_then(seconds)
    }

    /// Returns the last matching local time at or before `to`, in seconds as if it were UTC.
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
            at = s.to;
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
