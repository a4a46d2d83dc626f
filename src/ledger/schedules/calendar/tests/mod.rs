//! Checks ticks against test vectors from Python's zoneinfo. Checks windows (times at which runs
//! may start) against a brute-force minute-by-minute model.

use std::collections::BTreeSet;

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{Span, Timestamp};
use proptest::prelude::*;

use super::*;
use crate::ledger::schedules::{FoldPolicy, GapPolicy, TimeWindow};

#[derive(serde::Deserialize)]
struct CalendarVector {
    cron: String,
    zone: String,
    gap: GapPolicy,
    fold: FoldPolicy,
    from: i64,
    to: i64,
    ticks: Vec<i64>,
}

#[test]
fn ticks_match_zoneinfo() {
    let text = std::fs::read_to_string(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/golden/calendar.jsonl"
    ))
    .unwrap();
    let vectors: Vec<CalendarVector> =
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(vectors.len() > 1000);
    for v in vectors {
        let name = format!("{} in {} with {:?}, {:?}", v.cron, v.zone, v.gap, v.fold);
        let calendar = Calendar::new(&Schedule {
            cron: v.cron,
            zone: v.zone,
            gap: v.gap,
            fold: v.fold,
            ..Schedule::default()
        })
        .unwrap();
        let (mut at, mut actual) = (v.from * 1000 - 1, Vec::new());
        while let Some(tick) = calendar.next(at).filter(|t| *t <= v.to * 1000) {
            actual.push(tick / 1000);
            at = tick;
        }
        assert_eq!(actual, v.ticks, "{name}, forward");
        let (mut at, mut actual) = (v.to * 1000, Vec::new());
        while let Some(tick) = calendar.latest(at).filter(|t| *t >= v.from * 1000) {
            actual.push(tick / 1000);
            at = tick - 1;
        }
        actual.reverse();
        assert_eq!(actual, v.ticks, "{name}, backward");
    }
}

#[test]
fn invalid_expression_or_zone_is_rejected() {
    for bad in [
        "",
        "* * *",
        "61 * * * *",
        "* * * * * * *",
        "a b c d e",
        "0 0 30 2 *",
        "*/0 * * * *",
        "5-1 * * * *",
    ] {
        let error = Calendar::new(&Schedule { cron: format!("{bad} "), ..Schedule::default() })
            .unwrap_err();
        assert!(error.message().starts_with("cron: "), "{bad}: {error}");
    }
    let error = Calendar::new(&Schedule { zone: "Mars/Olympus".to_owned(), ..Schedule::default() })
        .unwrap_err();
    assert!(error.message().contains("Mars/Olympus"));
    assert!(zone_data().starts_with("20"));
}

#[test]
fn extended_cron_syntax_is_supported() {
    // 2026-01-01T00:00:00Z, a Thursday.
    let start = 1_767_225_600_000;
    let next = |cron: &str| {
        Calendar::new(&Schedule { cron: cron.to_owned(), ..Schedule::default() })
            .unwrap()
            .next(start)
            .unwrap()
            - start
    };
    let (minute, hour, day) = (60_000, 3_600_000, 86_400_000);
    assert_eq!(next("@hourly"), hour);
    assert_eq!(next("@daily"), day);
    assert_eq!(next("@weekly"), 3 * day);
    assert_eq!(next("*/15 * * * * *"), 15_000);
    assert_eq!(next("5,10 * * * mon-FRI"), 5 * minute);
    assert_eq!(next("0 0 L * *"), 30 * day);
    assert_eq!(next("0 0 * * 5#2"), 8 * day);
    assert_eq!(next("0 0 * * 7"), 3 * day);
    assert_eq!(next("0 0 * * 0"), 3 * day);
    assert_eq!(next("0 0 29 2 *"), (365 + 365 + 31 + 28) * day);
}

#[test]
fn every_minute_fires_throughout_a_quarter() {
    let calendar = Calendar::new(&Schedule {
        cron: "* * * * *".to_owned(),
        zone: "Europe/Berlin".to_owned(),
        fold: FoldPolicy::Both,
        ..Schedule::default()
    });
    let calendar = calendar.unwrap();
    let (mut at, mut count) = (1_767_225_600_000 - 1, 0);
    while let Some(tick) = calendar.next(at).filter(|t| *t < 1_775_001_600_000) {
        assert_eq!(tick % 60_000, 0);
        (at, count) = (tick, count + 1);
    }
    assert_eq!(count, 90 * 1440);
}

fn window() -> impl Strategy<Value = TimeWindow> {
    (0u16..1440, 0u16..1440, 1u8..=0x7f).prop_map(|(from_min, to_min, days)| TimeWindow {
        from_min,
        to_min,
        days,
    })
}

/// Enumerates every local minute that the window covers in the days around `start`.
fn minutes(window: &TimeWindow, start: i64) -> BTreeSet<DateTime> {
    let first = Timestamp::from_second(start)
        .unwrap()
        .to_zoned(TimeZone::UTC)
        .date()
        .checked_sub(Span::new().days(3))
        .unwrap();
    let length = (i64::from(window.to_min) - i64::from(window.from_min)).rem_euclid(1440);
    let length = if length == 0 { 1440 } else { length };
    let mut marked = BTreeSet::new();
    for day in (0..8).map(|n| first.checked_add(Span::new().days(n)).unwrap()) {
        if window.days >> day.weekday().to_sunday_zero_offset() & 1 == 1 {
            let opens = day
                .at(0, 0, 0, 0)
                .checked_add(Span::new().minutes(i64::from(window.from_min)))
                .unwrap();
            marked.extend((0..length).map(|n| opens.checked_add(Span::new().minutes(n)).unwrap()));
        }
    }
    marked
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, ..ProptestConfig::default() })]

    #[test]
    fn windows_match_brute_force_model(
        windows in proptest::collection::vec(window(), 0..3),
        blackouts in proptest::collection::vec(window(), 0..2),
        zone_index in 0usize..4,
        day in 0i64..365,
    ) {
        let name = ["UTC", "Europe/Berlin", "America/New_York", "Australia/Lord_Howe"][zone_index];
        let schedule = Schedule {
            windows: windows.clone(),
            blackouts: blackouts.clone(),
            zone: name.to_owned(),
            ..Schedule::default()
        };
        let calendar = Calendar::new(&schedule).unwrap();
        let zone = super::zone(name).unwrap();
        // Half of the cases start near a daylight saving time (DST) transition. The times below are
        // the dates of such transitions, in Unix seconds.
        let changes = [
            1_774_742_400, 1_792_886_400, 1_772_928_000,
            1_793_491_200, 1_775_347_200, 1_791_072_000,
        ];
        let start = if day % 2 == 0 {
            changes[(day as usize / 2) % changes.len()] - 43_200
        } else {
            1_767_225_600 + day * 86_400
        };
        let open_minutes: Vec<_> = windows.iter().map(|w| minutes(w, start)).collect();
        let blackout_minutes: Vec<_> = blackouts.iter().map(|w| minutes(w, start)).collect();
        let mut previous: Option<(WindowStatus, i64)> = None;
        for at in (start..start + 2 * 86_400).step_by(60) {
            let local = Timestamp::from_second(at).unwrap().to_zoned(zone.clone()).datetime();
            let closed = blackout_minutes.iter().any(|w| w.contains(&local));
            let open = windows.is_empty() || open_minutes.iter().any(|w| w.contains(&local));
            let status = calendar.window_status(at * 1000);
            let until = match status {
                WindowStatus::Blackout { until_ms } => {
                    prop_assert!(closed, "{at}");
                    until_ms
                }
                WindowStatus::Open { until_ms } => {
                    prop_assert!(open && !closed, "{at}");
                    until_ms
                }
                WindowStatus::Outside { until_ms } => {
                    prop_assert!(!open && !closed, "{at}");
                    until_ms
                }
            };
            if let Some((before, until_before)) = previous {
                let same = std::mem::discriminant(&before) == std::mem::discriminant(&status);
                prop_assert_eq!(
                    same, at * 1000 < until_before,
                    "the status must change exactly at {} ms; mismatch at {} s", until_before, at
                );
                prop_assert!(!same || until == until_before);
            }
            previous = Some((status, until));
        }
    }
}

#[test]
fn hourly_expressions_keep_their_interval_across_dst() {
    let berlin = |cron: &str| {
        Calendar::new(&Schedule {
            cron: cron.to_owned(),
            zone: "Europe/Berlin".to_owned(),
            ..Schedule::default()
        })
        .unwrap()
    };
    // Each start time, in Unix ms, begins a six-hour range. The first range starts at
    // 2026-10-24T22:00Z, and the clocks go back at 01:00Z. In the second range, in March, the
    // clocks go forward.
    for start in [1_792_879_200_000i64, 1_774_731_600_000] {
        for (cron, minutes) in
            [("*/15 * * * *", 15), ("30 * * * *", 60), ("@hourly", 60), ("0 30 * * * *", 60)]
        {
            let (calendar, mut at) = (berlin(cron), start - 1);
            let first = calendar.next(at).unwrap();
            for n in 0..6 * 60 / minutes {
                at = calendar.next(at).unwrap();
                assert_eq!(at, first + n * minutes * 60_000, "{cron}: tick {n} after {start}");
            }
        }
    }
    // A fixed hour fires once a day, even when that hour occurs twice or does not exist.
    for start in [1_792_879_200_000, 1_774_731_600_000] {
        let calendar = berlin("30 2 * * *");
        let first = calendar.next(start).unwrap();
        assert!(
            first < start + 6 * 3_600_000 && calendar.next(first).unwrap() > first + 20 * 3_600_000,
            "{start}"
        );
    }
}

#[test]
fn step_larger_than_its_field_is_rejected() {
    let of = |cron: &str| {
        Calendar::new_strict(&Schedule { cron: cron.to_owned(), ..Schedule::default() })
    };
    for bad in [
        "*/90 * * * *",
        "0 */25 * * *",
        "0 0 */32 * *",
        "0 0 1 */13 *",
        "0 0 * * */8",
        "*/61 * * * * *",
        "5,*/70 * * * *",
    ] {
        let error = of(bad).unwrap_err();
        assert!(
            error.message().contains("exceeds the range") && error.message().contains("every_ms"),
            "{bad}: {error}"
        );
    }
    for valid in ["*/60 * * * *", "*/15 * * * *", "0 */24 * * *", "*/30 */5 * * * *", "@daily"] {
        assert!(of(valid).is_ok(), "{valid}");
    }
}

#[test]
fn skewed_clocks_agree_on_the_due_tick() {
    const MINUTE: i64 = 60_000;
    let every = |every_ms| Calendar::new(&Schedule { every_ms, ..Schedule::default() }).unwrap();
    let daily =
        Schedule { cron: "0 3 * * *".into(), zone: "Europe/Berlin".into(), ..Schedule::default() };
    let daily = Calendar::new(&daily).unwrap();
    let three = 1_774_746_000_000; // 2026-03-29 01:00 UTC, when 02:00 in Berlin becomes 03:00.
    for (calendar, tick, before, after) in [
        (every(60 * MINUTE as u64), 500_000 * 60 * MINUTE, EARLY_MS, 60 * MINUTE - EARLY_MS),
        (every(MINUTE as u64), 7 * MINUTE, EARLY_MS, EARLY_MS),
        (every(1_000), 7_000, 500, 500),
        (daily, three, EARLY_MS, 24 * 60 * MINUTE - EARLY_MS),
    ] {
        for near in [-before, -50, 0, 50, after - 1] {
            assert_eq!(calendar.due(tick + near), Some(tick), "{near} ms after {tick}");
        }
        for beyond in [-before - 1, after] {
            assert_ne!(calendar.due(tick + beyond), Some(tick), "{beyond} ms after {tick}");
        }
    }
    assert_eq!(Calendar::new(&Schedule::default()).unwrap().due(0), None);
}
