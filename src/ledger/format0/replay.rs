//! Applies entries as format 0 did: the components finish their work within each operation.

use super::entry::Entry;
use super::rules::{ChangedRule, Step};
use crate::ledger::component::Component;
use crate::ledger::decisions::Decision;
use crate::ledger::replication::{ReplicationCommand, ReplicationOp};
use crate::ledger::state::earliest_deadline;
use crate::ledger::{ComponentOp, Event, Ledger, LogEntry, LogId, Op, Request};

/// Applies an entry, and records the decisions that format 0 has made.
///
/// # Errors
/// The rule that keeps this build from knowing them. The ledger must then be discarded.
pub(crate) fn replay(ledger: &mut Ledger, at: LogId, entry: &Entry) -> Result<(), ChangedRule> {
    let (first_token, mut events) = (ledger.common.last_token, Vec::new());
    ledger.begin_entry(at, &entry.head);
    run(ledger, None, &mut events)?;
    for (position, requests) in entry.operations.iter().enumerate() {
        // The observations of one operation shared a revision of the table.
        let revision = ledger.components.replication.table().rev;
        let mut last_revision = revision;
        for request in requests {
            ledger.components.replication.table_mut().rev = revision;
            run(ledger, Some((position, request)), &mut events)?;
            last_revision = last_revision.max(ledger.components.replication.table().rev);
        }
        ledger.components.replication.table_mut().rev = last_revision;
    }
    ledger.common.next_deadline =
        earliest_deadline(&ledger.locks, &ledger.sessions, &ledger.components);
    ledger.record_decisions(first_token, &events);
    Ok(())
}

/// Runs an entry's expiry or one of its requests, and then the work that has been postponed.
fn run(
    ledger: &mut Ledger,
    request: Option<(usize, &Request)>,
    events: &mut Vec<Event>,
) -> Result<(), ChangedRule> {
    let (first_event, first_decision) = (events.len(), ledger.common.decisions.len());
    let step = Step::before(ledger, request.map(|(_, request)| request))?;
    let mut executor = ledger.executor(None, events);
    let outcome = request.map(|(position, request)| {
        let outcome = executor.execute(request);
        let decision = Decision::of_outcome(position, request.session, outcome);
        executor.cx.common.decisions.extend(decision);
        outcome
    });
    if request.is_none() {
        executor.expire();
    }
    finish_postponed_work(ledger, step.op(), events)?;
    step.after(ledger, outcome, &events[first_event..], &ledger.common.decisions[first_decision..])
}

fn finish_postponed_work(
    ledger: &mut Ledger,
    op: Option<&Op>,
    events: &mut Vec<Event>,
) -> Result<(), ChangedRule> {
    let now = ledger.clock_ms();
    let is_due = |component: &dyn Component| component.deadline().is_some_and(|at| at <= now);
    // Each batch of the groups has a revision of its own, where format 0 used one for all. These
    // operations do none of their work on the groups themselves, so one batch may follow them.
    let mut may_follow = matches!(
        op,
        Some(
            Op::CloseSession
                | Op::TakeOver { .. }
                | Op::Component(ComponentOp::Replication(ReplicationOp::Command {
                    command: ReplicationCommand::Confirm,
                    ..
                }))
        )
    );
    while ledger.components.all().any(is_due) {
        if is_due(&ledger.components.replication) && !std::mem::take(&mut may_follow) {
            return Err(ChangedRule("changes more groups at once than an entry now does"));
        }
        let mut executor = ledger.executor(None, events);
        executor.cx.reset_budget();
        executor.cx.expire_components();
        executor.locks.finish_operation(&mut executor.cx);
    }
    // A revocation without a grace period has always been left to the next entry.
    let has_due_locks = ledger.locks.due(now).is_some() && !matches!(op, Some(Op::Revoke { .. }));
    if has_due_locks || !ledger.sessions.terminated.is_empty() {
        return Err(ChangedRule("ends or grants more locks at once than an entry now does"));
    }
    Ok(())
}

/// Returns whether a ledger that has applied converted entries is where [`replay`] has taken
/// another. Both get one more entry, in which the first can do what it has postponed.
pub(crate) fn agrees(mut applied: Ledger, mut replayed: Ledger) -> bool {
    let summary = |ledger: &mut Ledger| {
        let at = LogId { index: ledger.applied.index + 1, ..ledger.applied };
        let entry = LogEntry { stamp: ledger.anchor(), ..LogEntry::default() };
        ledger.apply(at, &entry, None, &mut Vec::new(), &mut Vec::new());
        (ledger.decision_digest, ledger.components.replication.table().rev)
    };
    summary(&mut applied) == summary(&mut replayed)
}
