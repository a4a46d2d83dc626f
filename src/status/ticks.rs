//! A schedule's upcoming ticks.

use std::iter::successors;
use std::time::Duration;

use super::view::NextTicks;
use crate::base::time::millis;
use crate::ledger::schedules::calendar::Calendar;
use crate::ledger::schedules::{ScheduleInfo, next_start};

/// The period that [`coming_day`] covers.
pub(super) const DAY: Duration = Duration::from_secs(86_400);
/// Maximum number of ticks in a day that are all listed.
const LISTED_MAX: usize = 48;
/// Minimum distance between the listed ticks of a schedule that has more, in ms.
const SPACING_MS: i64 = 15 * 60_000;

/// Returns the ticks of the next 24 hours that are to start a run.
pub(super) fn coming_day(info: &ScheduleInfo, now_ms: i64) -> NextTicks {
    let (schedule, pause) = (&info.definition, info.paused.as_ref());
    let Some(calendar) = &Calendar::new(schedule).ok().filter(|_| schedule.enabled) else {
        return NextTicks::Times(Vec::new());
    };
    let next = |after_ms| next_start(schedule, calendar, pause, after_ms);
    let has_gaps =
        pause.is_some() || !schedule.windows.is_empty() || !schedule.blackouts.is_empty();
    let ticks = |spacing_ms: i64| {
        successors(next(now_ms), move |tick| next(tick + spacing_ms - 1))
            .take_while(move |tick| *tick < now_ms + millis(DAY) as i64)
    };
    match Vec::from_iter(ticks(1).take(LISTED_MAX + 1)) {
        all if all.len() <= LISTED_MAX => NextTicks::Times(all),
        _ if schedule.cron.is_empty() && !has_gaps => {
            NextTicks::Every { interval: Duration::from_millis(schedule.every_ms) }
        }
        // The first ticks say nothing about the rest of such a day.
        _ => NextTicks::Times(ticks(SPACING_MS).collect()),
    }
}
