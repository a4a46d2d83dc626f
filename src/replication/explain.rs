//! Explanations of what blocks a group, a server or a migration.

use std::fmt;

use super::remedy::{frozen_problem, primary_problem, why_no_primary};
use super::status::{Explanation, Problem, ProblemCode, TableView};
use crate::base::escape::name_argument;
use crate::base::suggestions::did_you_mean;
use crate::base::text::format_duration;
use crate::base::{Error, LedgerTime, NodeId, Result};
use crate::ledger::replication::{
    CatchUp, GroupId, GroupProgress, GroupReplica, GroupRow, Migration, MigrationStep, NodeRow,
    NodeState, Placement, ProgressPage, ReplicaChange, ReplicaPosition, ReplicationTable,
    SlowWrites,
};

/// What to explain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExplainSubject<'a> {
    /// All groups, servers and migrations.
    All,
    /// The group or the server with this name.
    Name(&'a str),
    /// One group.
    Group(&'a str),
    /// One server.
    Server(&'a str),
    /// The migration with this ID.
    Migration(u64),
}

impl ExplainSubject<'_> {
    fn covers_group(self, name: &str) -> bool {
        [ExplainSubject::All, ExplainSubject::Name(name), ExplainSubject::Group(name)]
            .contains(&self)
    }

    pub(super) fn covers_server(self, name: &str) -> bool {
        [ExplainSubject::All, ExplainSubject::Name(name), ExplainSubject::Server(name)]
            .contains(&self)
    }

    /// Returns the groups whose positions the explanation needs.
    pub(super) fn groups(self, table: &ReplicationTable) -> Vec<GroupId> {
        let is_leaving_server = |group: &GroupRow| {
            group.successor.is_some()
                && group.serving().is_some_and(|p| self.covers_server(&p.node))
        };
        let groups = table.groups.values();
        groups
            .filter(|g| self.covers_group(&g.name) || is_leaving_server(g))
            .map(|g| g.id)
            .collect()
    }

    /// Checks that a named group or server exists.
    pub(super) fn check(self, table: &ReplicationTable) -> Result<()> {
        let groups = table.groups.values().map(|group| group.name.as_str());
        let servers = table.nodes.keys().map(String::as_str);
        let (name, known): (&str, Vec<&str>) = match self {
            ExplainSubject::All | ExplainSubject::Migration(_) => return Ok(()),
            ExplainSubject::Name(name) => (name, groups.chain(servers).collect()),
            ExplainSubject::Group(name) => (name, groups.collect()),
            ExplainSubject::Server(name) => (name, servers.collect()),
        };
        NodeId::from_argument("name", name)?;
        if known.contains(&name) {
            return Ok(());
        }
        Err(Error::not_found("name", format_args!("unknown {self}{}", did_you_mean(name, known))))
    }
}

impl fmt::Display for ExplainSubject<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ExplainSubject::All => f.write_str("shards"),
            ExplainSubject::Name(name) => write!(f, "group or node {name}"),
            ExplainSubject::Group(name) => write!(f, "group {name}"),
            ExplainSubject::Server(name) => write!(f, "node {name}"),
            ExplainSubject::Migration(id) => write!(f, "migration {id}"),
        }
    }
}

impl ProblemCode {
    pub(crate) fn with(self, message: impl Into<String>) -> Problem {
        Problem { code: self, message: message.into(), command: None }
    }
}

impl Problem {
    pub(super) fn of(self, subject: ExplainSubject<'_>) -> Explanation {
        Explanation { subject: subject.to_string(), problem: self }
    }
}

impl TableView<'_> {
    /// Explains a subject. `page` has the positions of the subject's groups.
    pub(crate) fn explain(
        &self,
        subject: ExplainSubject<'_>,
        page: &ProgressPage,
    ) -> Vec<Explanation> {
        let table = self.table;
        if table.settings.frozen {
            let message = "frozen after a cluster recovery, so no group has a primary";
            return vec![frozen_problem(message).of(ExplainSubject::All)];
        }
        let mut explanations = Vec::new();
        for group in table.groups.values().filter(|group| subject.covers_group(&group.name)) {
            for problem in self.group_problems(group, page) {
                explanations.push(problem.of(ExplainSubject::Group(&group.name)));
            }
        }
        for node in table.nodes.values().filter(|node| subject.covers_server(&node.name)) {
            for problem in self.server_problems(node, page) {
                explanations.push(problem.of(ExplainSubject::Server(&node.name)));
            }
        }
        for row in table.migrations.values() {
            let migration = ExplainSubject::Migration(row.id);
            if subject == ExplainSubject::All || subject == migration {
                explanations.push(
                    ProblemCode::Migrating
                        .with(self.describe_migration(row, page.clock))
                        .of(migration),
                );
            }
        }
        explanations
    }

    /// Returns the reasons why a group is unhealthy.
    pub(crate) fn group_problems(&self, group: &GroupRow, page: &ProgressPage) -> Vec<Problem> {
        let no_progress = GroupProgress::default();
        let progress = page.group(group.id).unwrap_or(&no_progress);
        let name = name_argument(&group.name);
        if group.is_dropping {
            let message = "being dropped: waiting until a server confirms that the primary has \
                           stopped, or until all servers have stopped";
            let command = format!("tenure group drop {name} --force");
            let effect = "does not wait, although the primary may still be accepting writes";
            return vec![ProblemCode::Dropping.with(message).suggest(command, effect)];
        }
        let mut problems = Vec::from_iter(clock_problem(group, progress));
        if let Some(primary) = self.primaries.get(&group.name) {
            problems.extend(primary_problem(self.table, group, progress, page.clock));
            let problem = |replica| {
                replica_problem(replica, &primary.node, progress)
                    .or_else(|| lag_problem(group, replica, progress, page.clock))
                    .or_else(|| self.delay_problem(group, &replica.node, page))
            };
            problems.extend(group.replicas.iter().filter_map(problem));
            problems.extend(failsafe_problem(self.table, group, &primary.node));
            problems.extend(slow_ledger_problem(self.table, group, progress));
            if let Some(slow) = progress.slow_writes(group) {
                let node = &primary.node;
                problems.push(match slow {
                    SlowWrites::Ordinary(time) => ProblemCode::PrimarySlow.with(format!(
                        "an ordinary write on {node} takes about {}",
                        format_duration(time)
                    )),
                    SlowWrites::Unfinished => {
                        let problem = ProblemCode::PrimarySlow.with(format!(
                            "a request on {node} has not finished within {}, but no other \
                             requests are failing",
                            format_duration(group.settings.failure_timeout)
                        ));
                        let effect = format!("replaces {node} if that request has hung");
                        problem.suggest(format!("tenure group failover {name}"), effect)
                    }
                });
            }
        } else {
            problems.push(why_no_primary(self.table, group, progress, page.clock));
        }
        for replica in group.replicas.iter().filter(|replica| replica.session.is_some()) {
            let node = &replica.node;
            if let Some(reason) = self.table.unhealthy(group, node) {
                problems.push(
                    ProblemCode::ReplicaUnhealthy.with(format!("{node} is unhealthy: {reason}")),
                );
            }
            if replica.is_link_down {
                problems
                    .push(ProblemCode::LinkDown.with(format!("{node} cannot reach the primary")));
            }
            // A replica is often not ready for a moment after a burst of writes.
            let is_late = progress.apply_lag(node) > Some(group.settings.switchover_timeout);
            if is_late && self.table.is_eligible(group, node) {
                let message = describe_backlog(group, node, Some(progress));
                problems.push(ProblemCode::ReplicaNotReady.with(message));
            }
            if progress.replicas.get(node).is_some_and(|r| r.refuses_clients == Some(true)) {
                let message = format!("{node} refuses new clients");
                problems.push(ProblemCode::RefusingClients.with(message));
            }
        }
        if group.is_paused && problems.iter().all(|problem| problem.code != ProblemCode::Paused) {
            let problem = ProblemCode::Paused.with("automatic failover and repair are paused");
            problems.push(problem.suggest(format!("tenure group resume {name}"), "resumes them"));
        }
        if let Some(successor) = &group.successor {
            let message = if progress.is_awaiting_writes(group) {
                let limit = format_duration(group.settings.switchover_timeout);
                format!(
                    "the switchover to {successor} waits for a long write, and will not pause the \
                     other writes for longer than switchover_timeout_ms ({limit})"
                )
            } else {
                format!("switching over to {successor}, which must catch up first")
            };
            problems.push(ProblemCode::SwitchingOver.with(message));
        }
        let count = group.replicas.len();
        let size = group.settings.size;
        if count < size as usize && self.table.replica_migration(group.id).is_none() {
            let message = format!("{count} of {size} replicas, and no migration is adding one");
            problems.push(ProblemCode::TooFewReplicas.with(message));
        }
        problems
    }

    fn delay_problem(&self, group: &GroupRow, node: &str, page: &ProgressPage) -> Option<Problem> {
        let time = self.confirmation_time(group, node, page)?;
        if time <= group.lag_limit() / 2 {
            return None;
        }
        Some(ProblemCode::ReplicaLagging.with(format!(
            "writes wait {} ms for {node} to confirm them; repair it, or lower the group's \
             --lag-limit so that it leaves the in-sync set",
            time.as_millis()
        )))
    }

    fn server_problems(&self, node: &NodeRow, page: &ProgressPage) -> Vec<Problem> {
        let table = self.table;
        let mut problems = Vec::new();
        for error in node.spec.errors.iter().filter(|error| error.is_failing) {
            let message = format!("callback {} fails: {}", error.callback, error.message);
            problems.push(ProblemCode::CallbackFailing.with(message));
        }
        if node.spec.hosts.iter().any(|host| host.has_data) {
            let message = "has data but no group, so it is never assigned automatically";
            problems.push(ProblemCode::UnassignedData.with(message));
        }
        for group in
            table.groups_of(&node.name).filter(|group| !table.is_available(group, &node.name))
        {
            let name = &group.name;
            if self.is_primary(group, &node.name) {
                let progress = page.group(group.id);
                if progress.is_some_and(|progress| progress.is_awaiting_writes(group)) {
                    let message = format!("the switchover of group {name} waits for a long write");
                    problems.push(ProblemCode::SwitchingOver.with(message));
                } else if let Some(backlog) =
                    describe_wait_for_ready(table, group, progress, page.clock)
                {
                    let message = format!("group {name} has no ready successor: {backlog}");
                    problems.push(ProblemCode::NoSuccessor.with(message));
                } else if group.others().any(|replica| table.is_primary_candidate(group, replica)) {
                    problems.push(
                        ProblemCode::SwitchingOver.with(format!("switching over group {name}")),
                    );
                } else {
                    let message =
                        format!("primary of group {name}, which has no available in-sync replica");
                    problems.push(ProblemCode::NoSuccessor.with(message));
                }
            } else if node.state == NodeState::Decommissioning {
                let message = explain_decommission(table, group, &node.name);
                problems.push(ProblemCode::Decommissioning.with(message));
            }
        }
        problems
    }

    fn describe_migration(&self, row: &Migration, now: LedgerTime) -> String {
        if let Some(fault) = self.table.inconsistency(row) {
            return fault;
        }
        let group = self.table.group_name(row.group());
        if !self.primaries.contains_key(group) {
            return format!("waiting for a primary of group {group}");
        }
        let to = self.table.group_name(row.target());
        let added = row.replica_change().and_then(ReplicaChange::added);
        let state = match (row.step, added, row.departing()) {
            (MigrationStep::Copy, ..) if !self.primaries.contains_key(to) => {
                return format!("waiting for a primary of group {to}");
            }
            (MigrationStep::Copy, ..)
                if self.table.group(to).is_some_and(|target| !target.is_fully_replicated()) =>
            {
                return format!("waiting until all replicas of group {to} are running and in sync");
            }
            (MigrationStep::Copy, ..) => {
                let attempt = row.attempt + 1;
                format!("copying to group {to}, {} of {}, attempt {attempt}", row.copied, row.total)
            }
            (MigrationStep::Fence, ..) => "copying the final writes".to_owned(),
            (MigrationStep::Cleanup, ..) => format!("group {group} is deleting its copy"),
            (MigrationStep::CatchUp, Some(node), _) => {
                format!("{node} is catching up in group {group}")
            }
            (MigrationStep::Replace, _, Some(node)) => {
                let served = self.table.group(group).filter(|row| row.is_served_by(node));
                let backlog =
                    served.and_then(|row| describe_wait_for_ready(self.table, row, None, now));
                let cause = backlog.map(|backlog| format!(": {backlog}")).unwrap_or_default();
                format!("removing {node} from group {group}{cause}")
            }
            _ => "rolling back".to_owned(),
        };
        match &row.note {
            Some(note) => format!("{state}: {note}"),
            None => state,
        }
    }
}

/// Describes the backlog of the best successor, if that keeps the primary from leaving.
pub(super) fn describe_wait_for_ready(
    table: &ReplicationTable,
    group: &GroupRow,
    progress: Option<&GroupProgress>,
    now: LedgerTime,
) -> Option<String> {
    let (best, _) = table.choose_successor(group, now, true, |_| CatchUp::default())?;
    (group.successor.is_none() && !best.is_ready())
        .then(|| describe_backlog(group, &best.node, progress))
}

/// Says why the replica on `node` is not [ready](GroupReplica::is_ready).
pub(super) fn describe_backlog(
    group: &GroupRow,
    node: &str,
    progress: Option<&GroupProgress>,
) -> String {
    let lag = progress.and_then(|progress| progress.apply_lag(node));
    format!(
        "{node} needs longer than switchover_timeout_ms ({}) to apply the log that it has \
         received{}",
        format_duration(group.settings.switchover_timeout),
        lag.map(|lag| format!(" in the last {}", format_duration(lag))).unwrap_or_default()
    )
}

fn clock_problem(group: &GroupRow, progress: &GroupProgress) -> Option<Problem> {
    let slow = progress.of_running(group).filter(|(_, report)| report.is_clock_slow);
    let nodes = Vec::from_iter(slow.map(|(node, _)| node)).join(", ");
    if nodes.is_empty() {
        return None;
    }
    Some(ProblemCode::ClocksDisagree.with(format!(
        "two clocks disagree: the Raft leader's runs over 2% faster than that of {nodes}, where no \
         gate can open; repair the wrong clock, or move the leadership with `tenure member \
         transfer-leadership NAME`"
    )))
}

fn failsafe_problem(table: &ReplicationTable, group: &GroupRow, primary: &str) -> Option<Problem> {
    if group.lease.is_none() && group.is_armed() {
        let message =
            format!("{primary} cannot renew its lease, and serves only while all replicas promise");
        return Some(ProblemCode::FailsafeInUse.with(message));
    }
    let (listening, others): (Vec<_>, Vec<_>) =
        group.replica_names().into_iter().partition(|node| table.endpoint(node).is_some());
    if listening.is_empty() {
        return None;
    }
    let message = if others.is_empty() {
        // A replica that is down or catching up has its own problem.
        let is_proven_in_sync = |r: &GroupReplica| r.session.is_some() && r.is_proven_in_sync();
        // A new primary waits for such a replica before it records anybody's promise.
        if !group.others().all(is_proven_in_sync)
            && !group.others().any(|replica| replica.is_promising)
        {
            return None;
        }
        let silent = &group
            .others()
            .find(|replica| is_proven_in_sync(replica) && !replica.is_promising)?
            .node;
        let address = &table.endpoint(silent)?.address;
        format!("failsafe is not armed: {primary} has no promise from {silent} at {address}")
    } else {
        format!("failsafe is off: set failsafe_listen on {}", others.join(", "))
    };
    Some(ProblemCode::FailsafeUnarmed.with(message))
}

/// Failsafe keeps a primary serving however slow the ledger is, but cannot promote its successor.
fn slow_ledger_problem(
    table: &ReplicationTable,
    group: &GroupRow,
    progress: &GroupProgress,
) -> Option<Problem> {
    if !progress.is_lease_too_short(group) {
        return None;
    }
    let ttl = group.settings.lease_ttl;
    let message = format!(
        "a failover may not complete: Tenure needs over a third of the lease TTL ({}) to answer \
         the replicas",
        format_duration(ttl)
    );
    let name = name_argument(&group.name);
    let servers = group.replicas.iter().filter_map(|replica| table.nodes.get(&replica.node));
    let longest = servers.map(|server| server.spec.session_ttl).min()?;
    if longest <= ttl {
        let advice = "; raise the servers' session_ttl_ms, and then the group's --lease-ttl";
        return Some(ProblemCode::LeaseTooShort.with(message + advice));
    }
    let command = format!("tenure group alter {name} --lease-ttl {}", longest.as_secs_f64());
    let effect =
        "gives a new primary more time, and lengthens later failovers and their loss bound";
    Some(ProblemCode::LeaseTooShort.with(message).suggest(command, effect))
}

fn lag_problem(
    group: &GroupRow,
    replica: &GroupReplica,
    progress: &GroupProgress,
    now: LedgerTime,
) -> Option<Problem> {
    let node = &replica.node;
    // The margin gives the primary time to exclude the replica.
    let limit = group.lag_limit() + group.settings.lease_ttl;
    let lag = progress.lag(group, node, now).filter(|lag| *lag > limit)?;
    let message = format!(
        "{node} has been behind its primary for {} s, but is still in the in-sync set",
        lag.as_secs()
    );
    Some(ProblemCode::ReplicaLagging.with(message))
}

/// A server that was silent throughout a failover keeps its session for some seconds.
pub(super) fn is_down(replica: &GroupReplica, progress: Option<&GroupProgress>) -> bool {
    let is_silent = progress.is_some_and(|progress| {
        let Some(report) = progress.replicas.get(&replica.node) else { return false };
        // A restarted process has no position until its first report.
        report.position.is_some()
            && !report.is_detached
            && progress.events.failovers.first().is_some_and(|at| report.reported_at < *at)
    });
    replica.session.is_none() || !replica.in_sync && is_silent
}

fn replica_problem(
    replica: &GroupReplica,
    primary: &str,
    progress: &GroupProgress,
) -> Option<Problem> {
    let node = &replica.node;
    let cause = match progress.position(node) {
        _ if is_down(replica, Some(progress)) => "it is down".to_owned(),
        Some(position @ ReplicaPosition::At(log)) if progress.has_diverged(node, log) => {
            let position = progress.describe(node, position);
            format!("it must discard records that the primary lacks (position: {position})")
        }
        // Reports are not simultaneous, so a replica can seem to be ahead.
        Some(ReplicaPosition::At(log)) if Some(log) >= progress.primary_position => {
            format!("the primary has not confirmed its position ({log}) yet")
        }
        Some(ReplicaPosition::Unknown { .. }) => "it cannot determine its position".to_owned(),
        Some(position) => format!("it is behind the primary (position: {position})"),
        None => "it has not reported its position".to_owned(),
    };
    let problem = if !replica.in_sync {
        ProblemCode::ReplicaOutOfSync.with(format!("{node} is not in sync: {cause}"))
    } else if !replica.is_proven() {
        ProblemCode::ReplicaUnproven.with(format!("{node} has restarted or lost records: {cause}"))
    } else if replica.session.is_none() {
        ProblemCode::ReplicaDown.with(format!("{node} is down, and still in the in-sync set"))
    } else if node != primary && progress.position(node) == Some(ReplicaPosition::Empty) {
        ProblemCode::ReplicaSyncing
            .with(format!("{node} has not completed its first synchronization"))
    } else {
        return None;
    };
    Some(problem)
}

/// Lists the positions of a group's replicas, and of the other servers that were opened for it.
pub(super) fn describe_positions(
    table: &ReplicationTable,
    group: &GroupRow,
    progress: &GroupProgress,
    now: LedgerTime,
) -> String {
    let mut positions = Vec::new();
    for replica in &group.replicas {
        let node = &replica.node;
        let position = match (progress.position(node), progress.last_known(node)) {
            (Some(position), _) => progress.describe(node, position),
            (None, Some(last)) => format!("not reported, last at {last}"),
            (None, None) => "not reported".to_owned(),
        };
        let state = match replica.session {
            None => " (down)",
            _ if table.unhealthy(group, node).is_some() => " (unhealthy)",
            _ if table.priority(group, node) == 0 => " (priority 0)",
            _ if !replica.is_proven() && group.last_promotion.is_some() => " (unproven)",
            _ if !replica.in_sync => " (out of sync)",
            _ => "",
        };
        // The ledger's clock stops in an outage, so the true age can be greater.
        let age = match progress.report_age(group, node, now) {
            Some(age) => format!(" at least {} s ago", age.as_secs()),
            None => String::new(),
        };
        positions.push(format!("{node} {position}{state}{age}"));
    }
    for node in table.replica_hosts(&group.name).filter(|node| group.replica(node).is_none()) {
        if let Some(host) = table.host(group, node)
            && let Some(position) = host.position
            && host.has_data
            && table.nodes.get(node).is_some_and(|row| row.may_replicate(&group.name))
        {
            positions.push(format!("{node} {position} (not in the group)"));
        }
    }
    positions.join(", ")
}

fn explain_decommission(table: &ReplicationTable, group: &GroupRow, node: &str) -> String {
    match table.replica_migration(group.id) {
        Some(row) => {
            format!("its replica of group {} is being replaced by migration {}", group.name, row.id)
        }
        None => {
            let remaining: Vec<&str> =
                group.replicas.iter().map(|r| r.node.as_str()).filter(|n| *n != node).collect();
            match Placement::new(table, [node]).choose(group, &remaining) {
                Some(next) => {
                    format!("its replica of group {} will migrate to {}", group.name, next.name)
                }
                None => format!("no node can take its replica of group {}", group.name),
            }
        }
    }
}
