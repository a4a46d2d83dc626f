use serde_json::Value;

use super::*;
use crate::ledger::schedules::calendar::Calendar;

fn from_json(value: &Value) -> Result<Schedule> {
    super::from_json(value.as_object().unwrap())
}

fn apply_patch(schedule: &Schedule, patch: &Value) -> Result<Schedule> {
    super::apply_patch(schedule, patch.as_object().unwrap().clone())
}

fn entry() -> Value {
    json!({
        "id": "nightly", "name": "Nightly", "description": "d", "tenant_id": "t1",
        "frequency": "weekly", "tasks": ["flush", "compact"],
        "task_dependencies": [{"task_type": "compact", "depends_on": ["flush"]}],
        "enabled": true, "enforce_window": true,
        "window_start_hour": 22, "window_end_hour": 4,
        "halt_on_task_failure": true, "lock_ttl_ms": 90_000,
        "max_schedule_changes_per_interval": 5, "created_by": "ann", "updated_by": "bob",
    })
}

#[test]
fn round_trip_is_lossless() {
    let schedule = from_json(&entry()).unwrap();
    let back = json!(ThemisSchedule::from_definition(&schedule));
    for (name, value) in entry().as_object().unwrap() {
        assert_eq!(&back[name], value, "{name}");
    }
    assert_eq!(back["cron_expression"], "0 22 * * 0");
    assert_eq!(back.as_object().unwrap().len(), 23, "all ThemisDB fields are present");
    assert_eq!(from_json(&back).unwrap(), schedule);
}

#[test]
fn frequencies_convert_to_cron() {
    for (frequency, cron) in [
        ("daily", "0 3 * * *"),
        ("weekly", "0 3 * * 0"),
        ("monthly", "0 3 1 * *"),
        ("quarterly", "0 3 1 1,4,7,10 *"),
    ] {
        let s = from_json(
            &json!({"id": "s", "tasks": ["t"], "frequency": frequency, "window_start_hour": 3}),
        )
        .unwrap();
        assert_eq!(s.cron, cron);
    }
    let own = json!({
        "id": "s", "tasks": ["t"], "frequency": "custom", "cron_expression": "*/5 * * * *",
    });
    assert_eq!(from_json(&own).unwrap().cron, "*/5 * * * *");
}

#[test]
fn patched_schedule_is_validated() {
    let schedule = from_json(&entry()).unwrap();
    let patched = apply_patch(&schedule, &json!({"enabled": false, "frequency": "daily"})).unwrap();
    assert_eq!((patched.enabled, patched.cron.as_str()), (false, "0 22 * * *"));
    let custom = json!({"cron_expression": "5 3 * * * *"});
    assert_eq!(apply_patch(&schedule, &custom).unwrap().cron, "5 3 * * *");
    assert_eq!(apply_patch(&schedule, &json!({"cron_expression": ""})).unwrap(), schedule);
    for (patch, named) in [
        (json!({"frequency": null}), "frequency"),
        (json!({"id": "other"}), "id"),
        (json!({"task_dependencies": [{"task_type": "nothing", "depends_on": []}]}), "nothing"),
        (
            json!({"task_dependencies": [{"task_type": "flush", "depends_on": ["nothing"]}]}),
            "nothing",
        ),
        (
            json!({"task_dependencies": [
                {"task_type": "flush", "depends_on": ["compact"]},
                {"task_type": "compact", "depends_on": ["flush"]}]}),
            "cycle",
        ),
        (json!({"window_start_hour": 24}), "window_start_hour"),
        (json!({"frequency": "hourly"}), "frequency"),
        (json!({"cron_expression": "5 3 * * * 2030"}), "year"),
        (json!({"colour": 1}), "colour"),
    ] {
        let error = apply_patch(&schedule, &patch).unwrap_err();
        assert!(error.message().contains(named), "{patch}: {error}");
    }
}

fn custom(expression: &str) -> Value {
    json!({
        "id": "s", "tasks": ["t"], "frequency": "custom", "cron_expression": expression,
        "enforce_window": false,
    })
}

fn with(mut base: Value, fields: &Value) -> Value {
    base.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    base
}

/// Returns a schedule that was written in Tenure's own format.
fn native(fields: &Value) -> Schedule {
    let base = json!({
        "id": "s", "scope": "singleton", "tasks": [{"kind": "t"}], "cron": "0 3 * * *",
        "misfire": "skip",
    });
    serde_json::from_value(with(base, fields)).unwrap()
}

fn export(schedule: &Schedule) -> Value {
    let entry = ThemisSchedule::from_definition(schedule);
    json!(ThemisSchedule { differences: entry.differences_from(schedule), ..entry })
}

/// Returns the first three ticks after Thursday, 1 January 2026, 00:00 UTC.
fn ticks(schedule: &Schedule) -> String {
    let calendar = Calendar::new(schedule).unwrap();
    let all = std::iter::successors(calendar.next(1_767_225_600_000), |ms| calendar.next(*ms));
    let text = |ms| jiff::Timestamp::from_millisecond(ms).unwrap().strftime("%m-%d %R").to_string();
    Vec::from_iter(all.take(3).map(text)).join(", ")
}

#[test]
fn expressions_fire_when_they_do_in_themis() {
    for (expression, expected) in [
        // The sixth field is the year.
        ("0 3 * * * *", "01-01 03:00, 01-02 03:00, 01-03 03:00"),
        ("30 2 1 * * *", "01-01 02:30, 02-01 02:30, 03-01 02:30"),
        ("*/5 * * * * 2020-2199", "01-01 00:05, 01-01 00:10, 01-01 00:15"),
        // A day field with all its values restricts nothing, however it is written.
        ("0 3 1-31 * 1", "01-05 03:00, 01-12 03:00, 01-19 03:00"),
        ("0 3 1/1 * 1", "01-05 03:00, 01-12 03:00, 01-19 03:00"),
        ("0 3 15 * 0-6", "01-15 03:00, 02-15 03:00, 03-15 03:00"),
        ("0 3 15 * SUN-TUE,3-6", "01-15 03:00, 02-15 03:00, 03-15 03:00"),
        ("0 3 15 * 1,*", "01-15 03:00, 02-15 03:00, 03-15 03:00"),
        // Otherwise either day field may match.
        ("0 3 6 * 1", "01-05 03:00, 01-06 03:00, 01-12 03:00"),
        ("0 3 */10 * 5", "01-01 03:00, 01-02 03:00, 01-09 03:00"),
        ("0 3 * february Monday", "02-02 03:00, 02-09 03:00, 02-16 03:00"),
        ("0 3 1 MAR/4 *", "03-01 03:00, 07-01 03:00, 11-01 03:00"),
        ("0 3 * * 5/2", "01-02 03:00, 01-09 03:00, 01-16 03:00"),
        ("*/90 * * * *", "01-01 01:00, 01-01 02:00, 01-01 03:00"),
        ("10-50/+20min 04 * * *", "01-01 04:10, 01-01 04:30, 01-01 04:50"),
        (" 1,2,\t3\x0b* *  *\r\n", "01-01 03:01, 01-01 03:02, 01-02 03:01"),
        ("@weekly \t", "01-04 00:00, 01-11 00:00, 01-18 00:00"),
    ] {
        let schedule = from_json(&custom(expression)).unwrap();
        assert_eq!(ticks(&schedule), expected, "{expression:?}");
        let back = export(&schedule);
        assert_eq!((&back["cron_expression"], back.get("differences")), (&json!(expression), None));
    }
}

#[test]
fn entries_that_would_run_differently_are_rejected_with_the_reason() {
    let repeated = json!([{"task_type": "t", "depends_on": ["u"]}]);
    for (entry, reason) in [
        (custom("0 3 * * * 2026"), "excludes 2027"),
        (custom("0 3 * * * 2030-2199"), "excludes 2026"),
        (custom("0 0 3 * * 1"), "year field"),
        (custom("0 3 * *"), "expected 5 fields"),
        (custom("0 0 3 * * * *"), "got 7"),
        (custom("0 3 * * 7"), "0 to 6"),
        (custom("0 3 * * FRI-SUN"), "wraps around"),
        (custom("0 3 L * *"), "day-of-month field"),
        (custom("0 3 ? * 1"), "day-of-month field"),
        (custom("0 3 13 * +FRI"), "day-of-week field"),
        (custom("0 3 * * FRI#2"), "day-of-week field"),
        (custom("1,,2 3 * * *"), "minute field"),
        (custom("*/0 3 * * *"), "positive"),
        (custom("@DAILY"), "no such alias"),
        (custom("@reboot"), "never fires"),
        (custom("0 3 30 2 0-6"), "never matches"),
        (with(custom("0 12 * * *"), &json!({"enforce_window": true})), "every tick would be"),
        (json!({"id": "s", "tasks": ["t", "u", "t"], "task_dependencies": repeated}), "twice"),
    ] {
        let error = from_json(&entry).unwrap_err();
        assert!(error.message().contains(reason), "{entry}: {error}");
    }
}

#[test]
fn only_a_known_frequency_overrides_the_expression() {
    for (frequency, cron) in [("daily", "0 2 * * *"), ("hourly", "0 * * * *")] {
        let entry = with(custom("0 * * * *"), &json!({"frequency": frequency}));
        assert_eq!(from_json(&entry).unwrap().cron, cron);
    }
}

/// A new field, or a new default, must be compared with ThemisDB's behavior before it is listed.
#[test]
fn import_inherits_only_defaults_that_themis_shares() {
    let mut schedule = from_json(&json!({"id": "s", "tasks": ["t"]})).unwrap();
    schedule.attributes.clear();
    let retry = json!({"max": 0, "base_ms": 1000, "cap_ms": 60_000, "jitter_percent": 20});
    let task = json!({
        "name": "", "kind": "t", "after": [], "retry": retry, "retry_on": [], "max_runtime_ms": 0,
        "idempotent": false, "min_version": 0, "params": "",
    });
    let times = json!({
        "cron": "0 2 * * *", "every_ms": 0, "anchor_ms": 0, "zone": "UTC", "gap": "auto",
        "fold": "auto", "windows": [{"from_min": 120, "to_min": 360, "days": 127}], "blackouts": [],
        "on_window_close": "finish", "misfire": "skip", "start_deadline_ms": 0, "overlap": "skip",
        "jitter_ms": 0, "enabled": true,
    });
    let runs = json!({
        "id": "s", "scope": "singleton", "tasks": [task], "max_parallel_tasks": 1,
        "halt_on_failure": false, "budgets": {}, "priority": 0, "lease_ms": 15_000,
        "grace_ms": 30_000, "max_runtime_ms": 0, "lost_retries": null, "requires": {},
        "min_version": 0, "placement": "rendezvous", "throttle_windows": [], "params": "",
        "throttle": {"intensity": 1000, "bytes_per_s": 0}, "attributes": {},
        "lock_ttl_ms": 14_430_000,
    });
    assert_eq!(json!(schedule), with(times, &runs));
}

#[test]
fn lock_ttl_follows_the_window_unless_it_is_stated() {
    let hours = |hours: u64| Some(hours * HOUR_MS + 30_000);
    for (fields, ttl_ms, ttl_ms_until_8) in [
        (json!({}), hours(4), hours(6)),
        (json!({"enforce_window": false}), hours(4), hours(6)),
        (json!({"window_start_hour": 22}), hours(8), hours(10)),
        (json!({"window_start_hour": 6}), None, hours(2)),
        (json!({"lock_ttl_ms": -1}), hours(4), hours(6)),
        (json!({"lock_ttl_ms": 90_000}), Some(90_000), Some(90_000)),
        (json!({"lock_ttl_ms": hours(4)}), hours(4), hours(4)),
    ] {
        let schedule = from_json(&with(json!({"id": "s", "tasks": ["t"]}), &fields)).unwrap();
        let patched = apply_patch(&schedule, &json!({"window_end_hour": 8})).unwrap();
        assert_eq!(
            (schedule.lock_ttl_ms, patched.lock_ttl_ms),
            (ttl_ms, ttl_ms_until_8),
            "{fields}"
        );
        assert_eq!(from_json(&export(&schedule)).unwrap(), schedule, "{fields}");
    }
}

#[test]
fn export_translates_the_expression() {
    for (cron, expected) in [
        ("*/15 3 * * MON", "*/15 3 * * MON"),
        ("0 30 3 * * *", "30 3 * * *"),
        ("0 3 * * FRI-SUN", "0 3 * * 0,5-6"),
        ("0 3 ? * 7", "0 3 * * 0"),
        ("0 3 1-31 * 1", "0 3 * * *"),
        ("0 3 1-31 * +1", "0 3 * * 1"),
        ("@DAILY", "0 0 * * *"),
    ] {
        let schedule = native(&json!({"cron": cron}));
        let entry = export(&schedule);
        assert_eq!((&entry["cron_expression"], entry.get("differences")), (&json!(expected), None));
        assert_eq!(ticks(&from_json(&entry).unwrap()), ticks(&schedule), "{cron}");
    }
}

#[test]
fn export_says_what_themis_would_do_differently() {
    let window = |from_min: u16| json!([{"from_min": from_min, "to_min": 300}]);
    let dependent = json!([{"kind": "t"}, {"kind": "u", "after": [{"task": "t"}]}]);
    for (fields, difference, has_same_times) in [
        (json!({"cron": "30 0 3 * * *"}), "cron: ThemisDB has no field for seconds", false),
        (json!({"cron": "0 3 L * *"}), "cron: ThemisDB has no day modifiers", false),
        (json!({"cron": "0 3 13 * +FRI"}), "cron: ThemisDB cannot require both", false),
        (json!({"cron": ""}), "cron: ", false),
        (json!({"cron": "", "every_ms": 1000}), "every_ms: ", false),
        (json!({"zone": "Europe/London"}), "zone: ", false),
        (json!({"blackouts": window(240)}), "blackouts: ", false),
        (json!({"windows": window(90), "on_window_close": "finish"}), "windows: ", false),
        (json!({"windows": window(60)}), r#"on_window_close: is "cancel", but "finish""#, true),
        (json!({"misfire": "run_once", "zone": "Etc/UTC"}), "misfire: ", true),
        (json!({"max_runtime_ms": 5}), "max_runtime_ms: is 5, but 0", true),
        (json!({"tasks": dependent}), "tasks: ", true),
    ] {
        let schedule = native(&fields);
        let entry = export(&schedule);
        let differences: Vec<String> =
            serde_json::from_value(entry["differences"].clone()).unwrap();
        assert!(matches!(&differences[..], [only] if only.starts_with(difference)), "{entry}");
        assert_eq!(from_json(&entry).is_ok(), has_same_times, "{entry}");
        let disabled = apply_patch(&schedule, &json!({"enabled": false})).unwrap();
        let attributes = disabled.attributes.clone();
        assert_eq!(disabled, Schedule { enabled: false, attributes, ..schedule });
    }
}

#[test]
fn export_follows_a_change_in_the_native_format() {
    let windows = vec![TimeWindow { from_min: 60, to_min: 300, days: EVERY_DAY }];
    for entry in [entry(), custom("0 3 * * * *")] {
        let (cron, windows) = ("0 4 * * *".to_owned(), windows.clone());
        let changed = Schedule { cron, windows, ..from_json(&entry).unwrap() };
        let back = from_json(&export(&changed)).unwrap();
        assert_eq!((back.cron, back.windows), (changed.cron, changed.windows));
    }
}

#[test]
fn schedule_that_an_earlier_release_misread_changes_only_on_request() {
    let attributes = json!({
        "themis.frequency": "custom", "themis.window": "2-6", "themis.name": "s",
        "themis.max_schedule_changes_per_interval": "0",
    });
    let tasks = json!([{"kind": "t"}, {"kind": "u", "after": [{"task": "t"}]}]);
    let base = json!({"attributes": attributes, "tasks": tasks, "misfire": "run_once"});
    for cron in ["0 3 * * * *", "30 2 1 * * *", "0 3 1-31 * 1"] {
        let stored = native(&with(base.clone(), &json!({"cron": cron})));
        let mut disabled = apply_patch(&stored, &json!({"enabled": false})).unwrap();
        disabled.attributes.remove("themis.cron_expression");
        assert_eq!(disabled, Schedule { enabled: false, ..stored.clone() });

        let longer = apply_patch(&stored, &json!({"tasks": ["t", "u", "v"]})).unwrap();
        assert_eq!((&longer.cron, &longer.tasks[..2]), (&stored.cron, &stored.tasks[..]));

        let again = from_json(&with(export(&stored), &json!({"cron_expression": cron}))).unwrap();
        assert_eq!(ticks(&again), ticks(&from_json(&custom(cron)).unwrap()));
        assert_ne!(ticks(&again), ticks(&stored));
        assert_eq!(export(&again).get("differences"), None);
    }
}

#[test]
fn window_that_a_patch_adds_lets_a_job_finish() {
    let patch = json!({"enforce_window": true, "window_start_hour": 3, "window_end_hour": 4});
    let patched = apply_patch(&native(&json!({})), &patch).unwrap();
    assert_eq!(patched.on_window_close, WindowClosePolicy::Finish);
    assert_eq!(patched.lock_ttl_ms, Some(HOUR_MS + 30_000));
}
