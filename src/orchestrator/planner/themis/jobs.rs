//! Converts runs to ThemisDB's JSON format for jobs.

use serde_json::{Value, json};

use crate::ledger::schedules::{HistoryRecord, RunInfo, RunState};

/// Converts an active run to a ThemisDB job.
pub fn active_job(run: &RunInfo) -> Value {
    let ms = (run.started_ms, None);
    job(run.run, &run.schedule, run.state, &run.reason, run.node.as_deref(), ms)
}

/// Converts a finished run to a ThemisDB job. Skipped ticks are no job, because they had no run.
pub fn finished_job(schedule: &str, record: &HistoryRecord) -> Option<Value> {
    let ms = (record.started_ms, Some(record.ended_ms));
    Some(job(record.run?, schedule, record.state, &record.reason, record.node.as_deref(), ms))
}

fn job(
    id: u64,
    schedule: &str,
    state: RunState,
    error: &str,
    node: Option<&str>,
    (started_ms, ended_ms): (Option<i64>, Option<i64>),
) -> Value {
    json!({
        "id": id.to_string(),
        "schedule_id": schedule,
        "state": job_state(state),
        "error_message": error,
        "node_id": node.unwrap_or_default(),
        "started_at_ms": started_ms.unwrap_or(0),
        "finished_at_ms": ended_ms.unwrap_or(0),
    })
}

/// Returns ThemisDB's name for the state of a run.
pub(super) fn job_state(state: RunState) -> &'static str {
    match state {
        RunState::Due => "pending",
        RunState::Cancelling => "running",
        RunState::TimedOut | RunState::Lost | RunState::Stuck => "failed",
        RunState::Missed => "skipped",
        other => other.as_str(),
    }
}
