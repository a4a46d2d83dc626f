//! Misfire handling: decides which due ticks of a target to start and which to skip.
//!
//! A *misfire* is a tick that did not start on time.

use crate::ledger::schedules::calendar::Calendar;
use crate::ledger::schedules::{MisfirePolicy, Schedule, SkipReason};

/// Maximum number of missed ticks that are counted. If the count reaches this limit, the true
/// number may be higher.
const MAX_MISSED_COUNT: u64 = 10_000;

/// The ticks of a target to skip and to start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DueTicks {
    /// The ticks to skip before any tick starts: (last skipped tick, number of ticks, reason). The
    /// number is capped at `MAX_MISSED_COUNT`.
    pub skip: Option<(i64, u64, SkipReason)>,
    /// Ticks to start, oldest first. Each tick except the last must wait until the target has no
    /// active run.
    pub start: Vec<i64>,
    /// When to re-evaluate the target if nothing changes earlier, in Unix ms.
    pub next_check_ms: Option<i64>,
}

/// Evaluates the ticks strictly between `watermark` and `end_ms`, as of `now_ms`. The cost is
/// bounded regardless of how many ticks were missed.
pub fn due_ticks(
    schedule: &Schedule,
    calendar: &Calendar,
    target: &str,
    watermark: i64,
    end_ms: i64,
    now_ms: i64,
) -> DueTicks {
    let start_of = |tick| calendar.jittered_start(&schedule.id, target, tick);
    let mut due = DueTicks {
        next_check_ms: calendar.next(now_ms.max(watermark)).map(start_of),
        ..DueTicks::default()
    };
    let before = |tick: i64| calendar.latest(tick - 1).filter(|t| *t > watermark);
    let Some(mut last) =
        calendar.latest(now_ms.min(end_ms.saturating_sub(1))).filter(|t| *t > watermark)
    else {
        return due;
    };
    if start_of(last) > now_ms {
        // The latest tick is still within its jitter delay, so it is not due yet.
        due.next_check_ms = Some(start_of(last));
        match before(last) {
            Some(earlier) => last = earlier,
            None => return due,
        }
    }
    let deadline = schedule.start_deadline().unwrap_or(i64::MAX);
    let is_late = |tick: i64| now_ms - start_of(tick) > deadline;
    let limit = match schedule.misfire {
        MisfirePolicy::Skip | MisfirePolicy::RunOnce => 1,
        MisfirePolicy::RunAll(n) => n.max(1) as usize,
    };
    // A clock that ran ahead may have started some ticks early. Those ticks split the overdue ticks
    // into several ranges, and this call handles only the range before `end_ms`. `limit` applies to
    // all ranges together, and the newest ticks use it up first. Therefore reduce `limit` by the
    // number of due ticks at or after `end_ms`.
    let later = std::iter::successors(calendar.latest(now_ms), |tick| before(*tick));
    let keep = limit - later.take(limit).take_while(|tick| *tick >= end_ms).count();
    let mut at = Some(last);
    while let Some(tick) = at.filter(|t| due.start.len() < keep && !is_late(*t)) {
        due.start.push(tick);
        at = before(tick);
    }
    due.start.reverse();
    if let Some(first) = due.start.first().filter(|_| deadline != i64::MAX) {
        // Re-evaluate just after the deadline, to record the tick as missed if it has not started.
        let missed = start_of(*first).saturating_add(deadline).saturating_add(1);
        due.next_check_ms = Some(due.next_check_ms.map_or(missed, |at| at.min(missed)));
    }
    if let Some(upto) = at {
        let reason = if !calendar.has_start_between(&schedule.id, target, watermark, start_of(upto))
        {
            SkipReason::Window
        } else if due.start.len() < keep && schedule.start_deadline_ms != 0 {
            SkipReason::Deadline
        } else {
            SkipReason::Misfire
        };
        let (mut count, mut tick) = (1, upto);
        while let Some(earlier) = before(tick).filter(|_| count < MAX_MISSED_COUNT) {
            (count, tick) = (count + 1, earlier);
        }
        due.skip = Some((upto, count, reason));
    }
    due
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const MIN: i64 = 60_000;

    fn evaluate(schedule: Schedule, watermark: i64, now: i64) -> DueTicks {
        due_ticks(&schedule, &Calendar::new(&schedule).unwrap(), "", watermark, i64::MAX, now)
    }

    fn every(misfire: MisfirePolicy) -> Schedule {
        Schedule { id: "s".to_owned(), every_ms: MIN as u64, misfire, ..Schedule::default() }
    }

    #[test]
    fn misfire_policies_select_ticks() {
        let now = 100 * MIN + 5;
        let due = evaluate(every(MisfirePolicy::RunOnce), 90 * MIN, now);
        assert_eq!(
            (due.skip, due.start),
            (Some((99 * MIN, 9, SkipReason::Misfire)), vec![100 * MIN])
        );
        assert_eq!(due.next_check_ms, Some(101 * MIN));
        let due = evaluate(every(MisfirePolicy::RunAll(3)), 90 * MIN, now);
        assert_eq!(
            (due.skip, due.start),
            (Some((97 * MIN, 7, SkipReason::Misfire)), vec![98 * MIN, 99 * MIN, 100 * MIN])
        );
        let due = evaluate(
            Schedule { every_ms: 3_600_000, ..every(MisfirePolicy::Skip) },
            0,
            3_600_000 + 61_000,
        );
        assert_eq!((due.skip, due.start), (Some((3_600_000, 1, SkipReason::Misfire)), vec![]));
        let due = evaluate(
            Schedule { start_deadline_ms: 10, ..every(MisfirePolicy::RunOnce) },
            99 * MIN,
            100 * MIN + 11,
        );
        assert_eq!((due.skip, due.start), (Some((100 * MIN, 1, SkipReason::Deadline)), vec![]));
        assert_eq!(
            evaluate(every(MisfirePolicy::RunOnce), 100 * MIN, now).start,
            Vec::<i64>::new()
        );
    }

    #[test]
    fn misfire_limit_spans_ticks_that_started_early() {
        let schedule = every(MisfirePolicy::RunAll(3));
        let calendar = Calendar::new(&schedule).unwrap();
        let starts = |early| due_ticks(&schedule, &calendar, "", 80 * MIN, early, 100 * MIN).start;
        assert_eq!(starts(90 * MIN), Vec::<i64>::new());
        assert_eq!(starts(100 * MIN), [98 * MIN, 99 * MIN]);
        assert_eq!(starts(101 * MIN), [98 * MIN, 99 * MIN, 100 * MIN]);
    }

    #[test]
    fn missed_tick_count_is_capped() {
        for schedule in [
            every(MisfirePolicy::RunOnce),
            Schedule {
                every_ms: 0,
                cron: "* * * * *".to_owned(),
                ..every(MisfirePolicy::RunAll(5))
            },
        ] {
            let due = evaluate(schedule, 60 * MIN, 1_000_060 * MIN);
            assert_eq!(due.skip.unwrap().1, MAX_MISSED_COUNT);
            assert_eq!(*due.start.last().unwrap(), 1_000_060 * MIN);
        }
    }

    #[test]
    fn jitter_is_deterministic_and_stays_before_next_tick() {
        let schedule = Schedule { jitter_ms: 10 * MIN as u64, ..every(MisfirePolicy::RunOnce) };
        let calendar = Calendar::new(&schedule).unwrap();
        let starts: Vec<i64> =
            (1..1000).map(|n| calendar.jittered_start("s", "", n * MIN)).collect();
        assert!(starts.iter().zip(1..).all(|(s, n)| (n * MIN..(n + 1) * MIN).contains(s)));
        assert!(
            starts.iter().zip(1..).map(|(s, n)| s - n * MIN).filter(|d| *d < MIN / 2).count() > 400
        );
    }
}
