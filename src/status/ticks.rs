//! A schedule's upcoming ticks.

use std::iter::successors;
use std::time::Duration;

use super::view::NextTicks;
use crate::base::time::millis;
use crate::ledger::schedules::Schedule;
use crate::ledger::schedules::calendar::Calendar;

/// The period that [`coming_day`] covers.
pub(super) const DAY: Duration = Duration::from_secs(86_400);
/// Maximum number of ticks in a day that are all listed.
const LISTED_MAX: usize = 48;
/// Minimum distance between the listed ticks of a schedule that has more, in ms.
const SPACING_MS: i64 = 15 * 60_000;

/// Returns the first tick after `now_ms`, in Unix ms.
pub(crate) fn next_tick(schedule: &Schedule, now_ms: i64) -> Option<i64> {
    Calendar::new(schedule).ok()?.next(now_ms)
}

/// Returns the ticks of the next 24 hours.
pub(super) fn coming_day(schedule: &Schedule, now_ms: i64) -> NextTicks {
    let Ok(calendar) = &Calendar::new(schedule) else { return NextTicks::Times(Vec::new()) };
    let ticks = |spacing_ms: i64| {
        successors(calendar.next(now_ms), move |tick| calendar.next(tick + spacing_ms - 1))
            .take_while(move |tick| *tick < now_ms + millis(DAY) as i64)
    };
    match Vec::from_iter(ticks(1).take(LISTED_MAX + 1)) {
        all if all.len() <= LISTED_MAX => NextTicks::Times(all),
        _ if schedule.cron.is_empty() => {
            NextTicks::Every { interval: Duration::from_millis(schedule.every_ms) }
        }
        // The first ticks of a cron expression say nothing about the rest of its day.
        _ => NextTicks::Times(ticks(SPACING_MS).collect()),
    }
}
