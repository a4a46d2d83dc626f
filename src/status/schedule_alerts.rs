//! The alert rules for schedules. The ledger decides what their problems are.

use super::alerts::{Finding, command};
use super::format::{escaped, name_argument, name_list};
use super::view::StatusView;
use crate::ledger::schedules::{ProblemKind, ScheduleProblem};

/// Returns an alert for each schedule that has problems of `kind`.
fn schedule_findings(status: &StatusView, kind: ProblemKind, state: &str) -> Vec<Finding> {
    let finding = |(id, problems): (&String, &Vec<ScheduleProblem>)| {
        let mut problems = problems.iter().filter(|problem| problem.kind == kind).peekable();
        let first = *problems.peek()?;
        let targets = Vec::from_iter(problems.filter_map(|problem| problem.target.as_deref()));
        let on = if targets.is_empty() { "" } else { " on " };
        Some(Finding {
            node: None,
            subject: Some(id.clone()),
            title: format!("Schedule {} {state}{on}{}", escaped(id), name_list(targets)),
            text: match first.ending() {
                Some(ending) => format!("Cause: {first} ({ending})."),
                None => format!("Cause: {first}."),
            },
            fix: command(status, &format!("schedule show {}", name_argument(id))),
        })
    };
    status.schedule_problems.iter().filter_map(finding).collect()
}

pub(super) fn failed(status: &StatusView) -> Vec<Finding> {
    schedule_findings(status, ProblemKind::Failed, "has failed")
}

/// Returns when the earliest of a schedule's failed runs ended, in Unix ms.
pub(super) fn failed_at_ms(status: &StatusView, id: &str) -> Option<u64> {
    let problems = status.schedule_problems.get(id)?.iter();
    let failures = problems.filter(|problem| problem.kind == ProblemKind::Failed);
    failures.filter_map(|problem| problem.ended_ms).min()?.try_into().ok()
}

pub(super) fn stuck(status: &StatusView) -> Vec<Finding> {
    schedule_findings(status, ProblemKind::Stuck, "is stuck")
}

pub(super) fn missed(status: &StatusView) -> Vec<Finding> {
    schedule_findings(status, ProblemKind::Missed, "does not start")
}
