//! Explains why a group serves no writes, which command ends that, and what the command loses.

use std::fmt::Display;
use std::time::Duration;

use super::explain::describe_positions;
use super::status::{Problem, ProblemCode};
use crate::base::LedgerTime;
use crate::base::escape::name_argument;
use crate::ledger::replication::{
    ElectionBlocker, ExpectedLoss, GroupPhase, GroupProgress, GroupRow, ReplicationTable,
    Suggestion,
};

impl Problem {
    /// Adds the command that resolves the problem. `effect` continues a sentence about it.
    pub(super) fn suggest(self, command: String, effect: impl Display) -> Problem {
        Problem { command: Some(command.clone()), ..self.and(format_args!("`{command}` {effect}")) }
    }

    /// Returns the `effect` that was passed to [`Problem::suggest`].
    pub(crate) fn command_effect(&self) -> Option<&str> {
        let quoted = format!("`{}` ", self.command.as_ref()?);
        self.message.rsplit_once(&quoted).map(|(_, effect)| effect)
    }

    fn and(self, clause: impl Display) -> Problem {
        Problem { message: format!("{}; {clause}", self.message), ..self }
    }
}

fn describe_loss(loss: ExpectedLoss) -> String {
    match loss {
        ExpectedLoss::Bounded(Duration::ZERO) => "loses no acknowledged write".to_owned(),
        ExpectedLoss::Bounded(bound) => {
            format!("loses at most {} s of writes", bound.as_secs_f64())
        }
        ExpectedLoss::After { kept, reached, had_failsafe } => {
            let since = if had_failsafe {
                "served on promises for any length of time"
            } else {
                "acknowledged more"
            };
            format!(
                "loses any write after {kept} (the log had reached at least {reached}, and the \
                 primary may have {since})"
            )
        }
        ExpectedLoss::Everything => "loses all of the group's data".to_owned(),
        ExpectedLoss::OtherCopies => "loses any data that only other replicas have".to_owned(),
        ExpectedLoss::Unknown => "may lose any number of writes".to_owned(),
    }
}

fn describe_choice(Suggestion { node, loss, overridden }: &Suggestion) -> String {
    let effect = format!("elects {node} now, and {}", describe_loss(*loss));
    if overridden.is_empty() {
        return effect;
    }
    format!("{effect}, although {} may have a better copy", overridden.join(" or "))
}

pub(super) fn frozen_problem(message: &str) -> Problem {
    let effect = "starts the elections, and loses the writes on servers that the table omits";
    let problem = ProblemCode::Frozen.with(message);
    let problem = problem.and("first compare the replication table with the data on the servers");
    problem.suggest("tenure group confirm".to_owned(), effect)
}

/// Says why a primary that cannot serve still has its role.
pub(super) fn primary_problem(
    table: &ReplicationTable,
    group: &GroupRow,
    progress: &GroupProgress,
    now: LedgerTime,
) -> Option<Problem> {
    let fault = group.primary_fault.as_ref()?;
    let promotion = group.last_promotion.as_ref()?;
    let primary = &promotion.node;
    let problem = ProblemCode::PrimaryFailing.with(format!("{primary} cannot serve: {fault}"));
    if promotion.is_revoked || group.successor.is_some() {
        return Some(problem.and("it is being replaced"));
    }
    let name = name_argument(&group.name);
    let has_successor = group.others().any(|replica| table.can_take_over(group, replica));
    let delay = match group.backoff_until {
        _ if group.is_paused => Some("the group is paused".to_owned()),
        Some(until) if until > now => Some(format!(
            "its predecessor failed too, so the failover waits {} s",
            (until - now).as_secs()
        )),
        _ => None,
    };
    let choice = table.choice_for_failover(group, progress);
    if has_successor
        && let Some(delay) = delay
        && let Some(choice) = &choice
    {
        let loss = describe_loss(choice.loss);
        let effect = format!("replaces {primary} now, and {loss}");
        return Some(problem.and(delay).suggest(format!("tenure group failover {name}"), effect));
    }
    let problem = problem.and("it stays until a replica can take over within the loss bound");
    let Some(choice) = choice else {
        return Some(
            problem.and(format_args!("no replica is healthy, so repair one, or {primary}")),
        );
    };
    let command =
        format!("tenure group failover {name} --to {} --force", name_argument(&choice.node));
    Some(problem.suggest(command, describe_choice(&choice)))
}

pub(super) fn why_no_primary(
    table: &ReplicationTable,
    group: &GroupRow,
    progress: &GroupProgress,
    now: LedgerTime,
) -> Problem {
    let positions = format!("positions: {}", describe_positions(table, group, progress, now));
    if let Some(promotion) = group.serving() {
        let node = &promotion.node;
        let problem = ProblemCode::LeaseLost.with(if group.is_armed() {
            format!("no known primary: {node} has lost its lease, but may be serving on promises")
        } else {
            format!("no primary: {node} has lost its lease")
        });
        return if group.is_down() {
            problem.and(positions).and("start the servers, or restore their connection to Tenure")
        } else {
            problem.and("it resumes or is replaced once a server of the group reaches Tenure")
        };
    }
    if let GroupPhase::Elected(elect) = &group.phase {
        return ProblemCode::Promoting
            .with(format!("no primary: {} is being promoted", elect.node));
    }
    if table.settings.frozen {
        return frozen_problem(&format!(
            "no primary: the replication table is frozen after a cluster recovery; {positions}"
        ));
    }
    let Some(blocker) = table.election_blocker(group, progress) else {
        let mut problem = ProblemCode::Electing.with("no primary: an election is in progress");
        if let Some(wait) = progress.events.waits.longest(now) {
            problem = problem.and(wait);
        }
        let mut failed = group.replica_names();
        failed.retain(|node| group.has_failed(node));
        if failed.is_empty() {
            return problem;
        }
        problem = problem.and(format_args!("{} could not serve as primary", failed.join(", ")));
        for node in failed.iter().filter(|node| table.is_failing(group, node, "promote")) {
            problem = problem.and(table.why_not_promoted(group, node));
        }
        return match table.choice_in_election(group, progress) {
            Some(choice) => suggest_election(problem.and(positions), group, progress, &choice),
            None => problem,
        };
    };
    let mut problem = code(&blocker).with(format!("no primary: {blocker}; {positions}"));
    if let Some(node) = group.named_primary()
        && !group.is_new()
    {
        problem = problem.and(format_args!("a data loss has been accepted in favour of {node}"));
    }
    if let Some(node) = group.last_primary()
        && group.may_still_serve(progress)
    {
        problem = problem.and(format_args!("{node} may be serving on promises"));
    }
    let has_reported = |node: &&str| {
        progress.of_running(group).any(|(other, report)| other == *node && report.is_detached)
    };
    if blocker == ElectionBlocker::Paused
        && let Some(node) = group.last_primary().filter(has_reported)
        && table.is_eligible(group, node)
    {
        problem = problem.and(format_args!("{node} is running, but may lack the latest writes"));
    } else if let Some(repair) = repair(&blocker, group) {
        problem = problem.and(format_args!("to keep the data, {repair}"));
    }
    if blocker == ElectionBlocker::Paused
        && let Some(choice) = table.choice_after_resume(group, progress)
    {
        let command = format!("tenure group resume {}", name_argument(&group.name));
        return problem.suggest(command, describe_choice(&choice));
    }
    match table.choice_in_election(group, progress) {
        Some(choice) => suggest_election(problem, group, progress, &choice),
        None => problem.and("no command can elect a primary until a healthy replica has reported"),
    }
}

fn code(blocker: &ElectionBlocker) -> ProblemCode {
    match blocker {
        ElectionBlocker::MissingReports(_) => ProblemCode::MissingReports,
        ElectionBlocker::BehindFloor(_) => ProblemCode::BehindFloor,
        ElectionBlocker::NeedsFirstPrimary(_) => ProblemCode::NeedsFirstPrimary,
        ElectionBlocker::BetterCopy { .. } => ProblemCode::BetterCopy,
        ElectionBlocker::NoEligibleReplica(_) => ProblemCode::NoEligibleReplica,
        ElectionBlocker::Paused => ProblemCode::Paused,
    }
}

/// Returns what unblocks an election without a command.
fn repair(blocker: &ElectionBlocker, group: &GroupRow) -> Option<String> {
    Some(match blocker {
        ElectionBlocker::MissingReports(nodes) => format!("start or repair {}", nodes.join(", ")),
        ElectionBlocker::BehindFloor(_) => "start or restore a replica that has it".to_owned(),
        ElectionBlocker::NoEligibleReplica(nodes) => {
            format!("repair {}, or raise its priority", nodes.join(" or "))
        }
        ElectionBlocker::Paused => format!("start or repair {}", group.last_primary()?),
        ElectionBlocker::NeedsFirstPrimary(_) | ElectionBlocker::BetterCopy { .. } => return None,
    })
}

fn suggest_election(
    problem: Problem,
    group: &GroupRow,
    progress: &GroupProgress,
    choice: &Suggestion,
) -> Problem {
    let name = name_argument(&group.name);
    let node = name_argument(&choice.node);
    let may_still_serve = group.may_still_serve(progress);
    let force = if may_still_serve || !choice.overridden.is_empty() { " --force" } else { "" };
    let command = if group.is_new() {
        format!("tenure group switchover {name} --to {node}{force}")
    } else {
        format!("tenure group accept-loss {name} {node}{force}")
    };
    let mut effect = describe_choice(choice);
    if may_still_serve {
        effect += ", and opens a second gate unless the last primary has stopped";
    }
    problem.suggest(command, effect)
}
