//! How schedules and runs are shown.

use jiff::Timestamp;
use serde::Serialize;
use serde_json::{Map, Value};
use tenure::ledger::schedules::{RunScope, ScheduleInfo};

use crate::error::Result;
use crate::name::{Name, escaped_json};
use crate::output::{Output, cell};

/// Names of the fields that hold Unix time in milliseconds. The suffix `_ms` is omitted here.
const TIME_FIELDS: &[&str] =
    &["created", "ended", "last_success", "started", "tick", "until", "updated"];

/// The precision of timestamps.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Precision {
    Seconds,
    Milliseconds,
}

impl Precision {
    /// Returns milliseconds for JSON, and seconds for text, because tables must be narrow.
    pub fn of(out: &Output) -> Precision {
        if out.is_json() { Precision::Milliseconds } else { Precision::Seconds }
    }
}

/// Formats Unix time in milliseconds as RFC 3339 in UTC. Returns `None` for 0, which means "not
/// yet", and for `i64::MAX`, which means "never".
pub fn timestamp(unix_ms: i64, precision: Precision) -> Option<String> {
    let time = Timestamp::from_millisecond(unix_ms).ok().filter(|_| unix_ms != 0)?;
    let has_fraction = precision == Precision::Milliseconds && unix_ms % 1000 != 0;
    let format = if has_fraction { "%Y-%m-%dT%H:%M:%S%.3f" } else { "%Y-%m-%dT%H:%M:%S" };
    Some(format!("{}+00:00", time.strftime(format)))
}

/// One line of `tenure schedule list`.
#[derive(Serialize)]
pub struct ScheduleRow {
    id: Name,
    fires: String,
    tasks: String,
    scope: &'static str,
    enabled: bool,
    paused: bool,
    next: Option<String>,
    last_success: Option<String>,
    /// The first problem, and the number of the others.
    problem: Option<String>,
}

impl ScheduleRow {
    pub fn new(schedule: &ScheduleInfo, now_ms: i64, precision: Precision) -> ScheduleRow {
        let definition = &schedule.definition;
        let kinds: Vec<&str> = definition.tasks.iter().map(|task| task.kind.as_str()).collect();
        let next_ms = schedule.next_start(now_ms);
        ScheduleRow {
            id: Name::new(&definition.id),
            fires: match (definition.cron.as_str(), definition.every_ms) {
                ("", 0) => "on demand".to_owned(),
                ("", every_ms) => format!("every {} s", every_ms as f64 / 1000.0),
                (cron, _) => cron.to_owned(),
            },
            tasks: kinds.join(","),
            scope: match definition.scope {
                None | Some(RunScope::Singleton) => "singleton",
                Some(RunScope::EachNode { .. }) => "each_node",
                Some(RunScope::EachTarget { .. }) => "each_target",
            },
            enabled: definition.enabled,
            paused: schedule.paused.is_some(),
            next: next_ms.and_then(|ms| timestamp(ms, precision)),
            last_success: schedule.last_success_ms.and_then(|ms| timestamp(ms, precision)),
            problem: match schedule.problems.as_slice() {
                [] => None,
                [only] => Some(only.to_string()),
                [first, others @ ..] => Some(format!("{first} (and {} more)", others.len())),
            },
        }
    }
}

/// Converts a schedule or a run to JSON with readable times: `tick_ms` becomes `tick`.
pub fn report(subject: &impl Serialize, precision: Precision) -> Result<Value> {
    Ok(with_timestamps(escaped_json(subject)?, precision))
}

fn with_timestamps(value: Value, precision: Precision) -> Value {
    let time = |ms: &Value| Value::from(ms.as_i64().and_then(|ms| timestamp(ms, precision)));
    let convert = |(name, value): (String, Value)| {
        if let Some(stem) = name.strip_suffix("_ms").filter(|stem| TIME_FIELDS.contains(stem)) {
            return (stem.to_owned(), time(&value));
        }
        let value = match (name.as_str(), value) {
            // Definitions and tasks are not converted, so they keep their input format.
            ("definition" | "tasks", value) => value,
            ("watermarks", Value::Object(targets)) => targets
                .iter()
                .map(|(target, ms)| (Name::new(target).to_string(), time(ms)))
                .collect(),
            (_, value) => with_timestamps(value, precision),
        };
        (name, value)
    };
    match value {
        Value::Array(items) => items.into_iter().map(|v| with_timestamps(v, precision)).collect(),
        Value::Object(fields) => fields.into_iter().map(convert).collect(),
        other => other,
    }
}

/// Formats a definition as `field: value` lines. A list gets one line per item. Empty values are
/// omitted.
pub fn definition_lines(definition: &Value) -> Vec<String> {
    let mut lines = Vec::new();
    for (name, value) in definition.as_object().into_iter().flatten() {
        let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        let texts = items.iter().map(plain_text).filter(|text| !text.is_empty());
        lines.extend(texts.map(|text| format!("{name}: {text}")));
    }
    lines
}

/// Formats a value without JSON's punctuation.
fn plain_text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::Array(items) => items.iter().map(plain_text).collect::<Vec<_>>().join(" "),
        Value::Object(fields) => object_text(fields),
        Value::Number(number) => number.to_string(),
        Value::Bool(_) | Value::String(_) => cell(value),
    }
}

/// Formats an object as `kind, field value, ...`. The kind comes first, because it identifies a
/// task.
fn object_text(fields: &Map<String, Value>) -> String {
    let others = fields.iter().filter(|(name, _)| *name != "kind").filter_map(|(name, value)| {
        let text = plain_text(value);
        (!text.is_empty()).then(|| format!("{name} {text}"))
    });
    fields.get("kind").map(plain_text).into_iter().chain(others).collect::<Vec<_>>().join(", ")
}
