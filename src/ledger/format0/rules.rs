//! The rules that have changed since format 0, and how to tell that a log may have reached one.
//!
//! `replay` deals with the work that format 1 postpones. The other changes are listed here: lower
//! limits, another order within an entry, and a few corrections. Each check may report a log that
//! both formats treat alike, but must miss none that they do not.

use std::collections::BTreeSet;
use std::mem::discriminant;

use crate::base::{CollectTree, SessionId};
use crate::ledger::catalog::{CatalogOp, CatalogOutcome, CatalogRejection, CatalogStep};
use crate::ledger::claims::JOBS_MAX;
use crate::ledger::replication::{
    FailureKind, ProcessState, ReplicationCommand, ReplicationMode, ReplicationOp,
    ReplicationOutcome, ReplicationRejection, ReplicationTable, SERVER_GROUPS_MAX,
};
use crate::ledger::schedules::{
    ACTIVE_MAX, ATTEMPTS_MAX, OrchInvalidReason, OrchOp, OrchOutcome, OrchestratorState, RunScope,
    TARGETS_MAX,
};
use crate::ledger::sessions::Slot;
use crate::ledger::*;

/// The number of different TTLs below its own that a session's grants may now have.
const SHORT_TTLS_MAX: usize = 16;
/// The number of an ACL's prefixes that now count for a worker.
const PREFIXES_MAX: usize = 16;

/// What an entry does, as the rest of a sentence about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ChangedRule(pub &'static str);

const LIMIT: ChangedRule = ChangedRule("reaches a limit that is now lower");

fn check(is_reached: bool, rule: ChangedRule) -> Result<(), ChangedRule> {
    if is_reached { Err(rule) } else { Ok(()) }
}

/// An entry's expiry or one of its requests, and what the checks need to know from before it.
pub(super) struct Step {
    /// The operation without its sender; `None` for the expiry.
    op: Option<Op>,
    /// The servers' sessions, if this is an expiry.
    servers: BTreeSet<SessionId>,
    /// The workers that have runs of their own node or of a target, if this is an expiry.
    pinned_workers: BTreeSet<SessionId>,
    /// See [`corrected_rows`]. Only for the operations that can change them.
    corrected_rows: Option<(usize, usize)>,
    /// Whether format 0 evaluated no election, or fewer than format 1 does.
    skipped_elections: bool,
}

impl Step {
    pub(super) fn before(ledger: &Ledger, request: Option<&Request>) -> Result<Step, ChangedRule> {
        let (table, schedules) =
            (ledger.components.replication.table(), &ledger.components.schedules);
        let mut step = Step {
            op: request.map(|request| without_sender(&request.op)),
            servers: BTreeSet::new(),
            pinned_workers: BTreeSet::new(),
            corrected_rows: None,
            skipped_elections: false,
        };
        match (&step.op, request) {
            (Some(Op::Component(ComponentOp::Replication(op))), _) => {
                check_group_operation(table, op)?;
                step.skipped_elections = skipped_elections(table, op);
                let is_report =
                    matches!(op, ReplicationOp::Join { .. } | ReplicationOp::Report { .. });
                step.corrected_rows = (!is_report).then(|| corrected_rows(table));
            }
            (Some(Op::Component(ComponentOp::Acl(_))), _) => step.skipped_elections = true,
            (Some(op), Some(request)) => check_operation(ledger, request.session, op)?,
            _ if ledger.sessions.due(ledger.clock_ms()).is_some() => {
                step.servers = table.nodes.values().filter_map(|node| node.session).collect_tree();
                step.pinned_workers = pinned_workers(schedules);
            }
            _ => {}
        }
        Ok(step)
    }

    pub(super) fn op(&self) -> Option<&Op> {
        self.op.as_ref()
    }

    pub(super) fn after(
        &self,
        ledger: &Ledger,
        outcome: Option<Outcome>,
        events: &[Event],
        decisions: &[Decision],
    ) -> Result<(), ChangedRule> {
        let table = ledger.components.replication.table();
        check(outcome.is_some_and(|outcome| is_new_rejection(table, outcome)), LIMIT)?;
        if let Some((positions, failures)) = self.corrected_rows {
            let now = corrected_rows(table);
            check(now.0 < positions, ChangedRule("removes a replica that has just registered"))?;
            check(now.1 > failures, ChangedRule("replaces a primary that has never served"))?;
        }
        let count_ended = |sessions: &BTreeSet<SessionId>| {
            let is_among = |event: &&Event| match event {
                Event::SessionEnded { session, .. } => sessions.contains(session),
                _ => false,
            };
            events.iter().filter(is_among).count()
        };
        check(
            (self.skipped_elections || count_ended(&self.servers) > 0)
                && decisions
                    .iter()
                    .any(|decision| matches!(decision, Decision::Group { elected: Some(_), .. })),
            ChangedRule("ends an election that might have ended later"),
        )?;
        check(
            count_ended(&self.pinned_workers) > 0,
            ChangedRule("loses a worker in the middle of a run on each node or target"),
        )?;
        // Timers that are due in the same millisecond fire in another order, which gives the
        // waiters of their locks other tokens.
        let count = |is_match: fn(&&Event) -> bool| events.iter().filter(is_match).count();
        check(
            self.op.is_none()
                && count(|event| matches!(event, Event::Granted { .. })) > 1
                && count(|event| {
                    matches!(event, Event::Lost { reason: TerminationReason::Expired, .. })
                }) > 0,
            ChangedRule("passes several expired locks to their waiters at once"),
        )?;
        let may_change_prefixes = matches!(
            self.op,
            Some(Op::Component(ComponentOp::Acl(_) | ComponentOp::Schedules(OrchOp::Join { .. })))
        );
        let mut workers = ledger.components.schedules.workers();
        check(may_change_prefixes && workers.any(|w| w.prefixes.len() >= PREFIXES_MAX), LIMIT)
    }
}

fn without_sender(op: &Op) -> Op {
    match op {
        Op::Audited(audited) => without_sender(&audited.to_op()),
        Op::Client(client) => Op::Component(client.op.clone()),
        op => op.clone(),
    }
}

/// Returns whether the outcome may be due to a limit that format 0 lacked, or had higher.
fn is_new_rejection(table: &ReplicationTable, outcome: Outcome) -> bool {
    use ComponentOutcome::{Catalog, Replication, Schedules};
    match outcome {
        Outcome::Rejected(Rejection::Limit { kind, .. }) => matches!(
            kind,
            LimitKind::HoldersPerKey | LimitKind::LocksPerTakeOver | LimitKind::CampaignsPerSession
        ),
        Outcome::Rejected(Rejection::Quota { resource, .. }) => matches!(
            resource,
            Resource::Workers | Resource::WorkerBytes | Resource::Budgets | Resource::Jobs
        ),
        Outcome::Component(
            Schedules(
                OrchOutcome::Limit { .. } | OrchOutcome::Invalid(OrchInvalidReason::Schedule),
            )
            | Catalog(CatalogOutcome::Rejected {
                reason: CatalogRejection::InvalidSchedule | CatalogRejection::SchedulesTooLarge,
                ..
            }),
        ) => true,
        Outcome::Component(Replication(ReplicationOutcome::Rejected(reason))) => match reason {
            ReplicationRejection::Full | ReplicationRejection::AssignmentTooLarge => true,
            ReplicationRejection::NodeFull | ReplicationRejection::StillDropping => {
                let drops = table.nodes.values().map(|node| node.drops.len()).max();
                table.groups.len() + drops.unwrap_or(0) >= SERVER_GROUPS_MAX
            }
            _ => false,
        },
        _ => false,
    }
}

fn check_operation(ledger: &Ledger, session: SessionId, op: &Op) -> Result<(), ChangedRule> {
    let check_request = |keys: &[crate::base::Key], spec: &Spec| {
        let is_full = |key| ledger.locks.records_of_key(key) >= HOLDERS_MAX;
        check(spec.mode != LockMode::Exclusive && keys.iter().any(is_full), LIMIT)?;
        check(ledger.locks.count_short_ttls(Slot::of(session)) >= SHORT_TTLS_MAX, LIMIT)
    };
    match op {
        Op::Acquire { key, spec, .. } => check_request(std::slice::from_ref(key), spec),
        Op::AcquireAll { keys, spec, .. } => check_request(keys, spec),
        Op::Renew { .. } => check_request(&[], &Spec::default()),
        Op::Component(ComponentOp::Claims(_)) => {
            check(ledger.components.claims.job_count() as u64 >= JOBS_MAX, LIMIT)
        }
        Op::Component(ComponentOp::Schedules(op)) => {
            check_schedule_operation(&ledger.components.schedules, op)
        }
        Op::Component(ComponentOp::Catalog(CatalogOp::Commit { steps, .. })) => {
            steps.iter().try_for_each(|step| match step {
                CatalogStep::Schedule { op, .. } => {
                    check_schedule_operation(&ledger.components.schedules, op)
                }
                _ => Ok(()),
            })
        }
        _ => Ok(()),
    }
}

fn check_schedule_operation(state: &OrchestratorState, op: &OrchOp) -> Result<(), ChangedRule> {
    let is_full = |id: &str| {
        state.schedule(id).is_some_and(|entry| {
            entry.watermarks.len() >= TARGETS_MAX || entry.buffer.len() as u64 >= ACTIVE_MAX
        })
    };
    let is_busy = |worker: SessionId| state.runs_of(worker).count() >= ATTEMPTS_MAX as usize;
    match op {
        OrchOp::Claim(claim) => check(is_full(&claim.schedule) || is_busy(claim.worker), LIMIT),
        OrchOp::Skip { schedule, .. } => check(is_full(schedule), LIMIT),
        OrchOp::Assign { worker, .. } => check(is_busy(*worker), LIMIT),
        OrchOp::Define { schedule: new, .. } => {
            let Some(old) = state.schedule(&new.id) else { return Ok(()) };
            let [from, to] =
                [&old.definition.scope, &new.scope].map(|s| s.as_ref().map(discriminant));
            let has_ticks = !old.watermarks.is_empty() || old.forgotten_ms.is_some();
            check(from != to && has_ticks, ChangedRule("changes the scope of a schedule"))?;
            check(
                matches!(new.scope, Some(RunScope::EachNode { .. }))
                    && **new != *old.definition
                    && !old.active.is_empty(),
                ChangedRule("changes a schedule in the middle of a run on each node"),
            )
        }
        _ => Ok(()),
    }
}

fn pinned_workers(state: &OrchestratorState) -> BTreeSet<SessionId> {
    let sessions = state.workers().map(|worker| worker.session);
    sessions.filter(|id| state.runs_of(*id).any(|run| !run.target.is_empty())).collect_tree()
}

fn check_group_operation(table: &ReplicationTable, op: &ReplicationOp) -> Result<(), ChangedRule> {
    match op {
        ReplicationOp::Command { command: ReplicationCommand::Decommission(names), .. } => check(
            matches!(
                table.check_decommission(names),
                Err(ReplicationRejection::TooFewNodes | ReplicationRejection::NotPermitted)
            ),
            ChangedRule("decommissions a server that nothing can replace"),
        ),
        ReplicationOp::Command {
            command: ReplicationCommand::Failover { group, to: Some(_), .. },
            force: false,
            ..
        } => check(
            table.group(group).is_some_and(|row| row.settings.mode == ReplicationMode::Sync),
            ChangedRule("fails a sync group over to a chosen replica"),
        ),
        _ => Ok(()),
    }
}

fn skipped_elections(table: &ReplicationTable, op: &ReplicationOp) -> bool {
    use ReplicationCommand::{Confirm, Evacuate, Restore};
    match op {
        ReplicationOp::Command { command, .. } => {
            matches!(command, Evacuate(_) | Restore(_) | Confirm)
        }
        ReplicationOp::Observe(observation) => {
            let server = table.nodes.get(&observation.node);
            observation.state != ProcessState::Exited || server.is_none_or(|s| s.session.is_none())
        }
        ReplicationOp::Join { spec, .. } => table
            .nodes
            .values()
            .any(|server| server.spec.process == spec.process && server.spec.hosts == spec.hosts),
        _ => false,
    }
}

/// Counts what format 1 treats differently: the positions in the servers' registrations, which the
/// removal of a replica now clears, and the primaries that count as unable to serve.
fn corrected_rows(table: &ReplicationTable) -> (usize, usize) {
    let hosts = table.nodes.values().flat_map(|server| &server.spec.hosts);
    let groups = table.groups.values().filter(|group| group.primary_fault.is_none());
    let failures = groups.flat_map(|group| &group.replicas).filter_map(|r| r.failure.as_ref());
    (
        hosts.filter(|host| host.position.is_some()).count(),
        failures.filter(|failure| failure.kind == FailureKind::Unable(1)).count(),
    )
}
