//! The administration API. It has one method for each subcommand of `tenure group`, `tenure server`
//! and `tenure shard`. The ledger validates the arguments, so every language rejects the same ones.

use std::time::Duration;

pub(super) mod errors;
mod groups;
mod servers;
mod shards;
mod successor;

pub use self::groups::Groups;
pub(super) use self::groups::switchover_result;
pub use self::servers::Servers;
pub use self::shards::{BalanceMode, PlanScenario, PlannedChange, ShardPlan};
pub(super) use self::successor::SwitchoverRequest;
use super::core::outcome;
use super::snapshot::{RoutingSnapshot, refresh_table};
use crate::base::{Error, Result, Status, interrupt, thread};
use crate::engine::Engine;
use crate::ledger::replication::{
    MigrationOutcome, ReplicationCommand, ReplicationOp, ReplicationOutcome, ReplicationRejection,
    ReplicationTable,
};
use crate::node::delivery::check_may_block;
use crate::node::table_feed::read_progress;
use crate::node::wake::Deadline;
use crate::node::{Node, Session};
use crate::replication::{ExplainSubject, Explanation, TableView};

/// First interval between the reads of a wait. The interval doubles up to [`MAX_POLL_INTERVAL`].
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(2);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a command waits while the ledger applies a new ACL.
const ACL_WAIT: Duration = Duration::from_secs(10);

/// Executes commands and reads the replication table, without a thread or a watch.
#[derive(Clone, Debug)]
struct Administrator(Node);

impl Administrator {
    fn engine(&self) -> Result<&Engine> {
        check_may_block()?;
        let context = &self.0.0.context;
        context.check()?;
        context.engine.check_can_store("replica groups")?;
        Ok(&context.engine)
    }

    fn read(&self) -> Result<RoutingSnapshot> {
        RoutingSnapshot::read(&self.0, self.engine()?)
    }

    /// Executes a command. Returns the ID of the migration that it has started.
    fn execute(&self, command: ReplicationCommand) -> Result<Option<u64>> {
        self.execute_with(command, false)
    }

    /// Like [`Administrator::execute`]. See [`ReplicationOp::Command`] for `force`.
    fn execute_with(&self, command: ReplicationCommand, force: bool) -> Result<Option<u64>> {
        self.engine()?;
        match submit(&self.0.session(), &command, None, force)? {
            ReplicationOutcome::Done { .. } => Ok(None),
            ReplicationOutcome::Migrating { id } => Ok(Some(id)),
            ReplicationOutcome::Rejected(reason) => {
                // The table only adds detail. A failed read must not hide that nothing has changed.
                let (table, _) = refresh_table(&self.0, self.engine()?).unwrap_or_default();
                let error = errors::rejection_error(reason, Some(&command), &table);
                if !errors::depends_on_positions(reason) {
                    return Err(error);
                }
                let groups = Vec::from_iter(errors::affected_group(&command, &table).map(|g| g.id));
                let page = read_progress(self.engine()?, &groups).unwrap_or_default();
                Err(errors::with_positions(&error, &command, &table, &page))
            }
        }
    }

    /// Reads the table until `result` returns `Some`. The wait outlasts an outage of the cluster.
    fn wait<R>(
        &self,
        subject: ExplainSubject<'_>,
        timeout: Duration,
        result: impl Fn(TableView<'_>) -> Option<Result<R>>,
    ) -> Result<R> {
        let deadline = Deadline::after(timeout);
        let mut interval = FIRST_POLL_INTERVAL;
        loop {
            match self.read() {
                Ok(snapshot) => {
                    if let Some(result) = result(snapshot.view()) {
                        return result;
                    }
                    if deadline.remaining().is_zero() {
                        let page = read_progress(self.engine()?, &subject.groups(&snapshot.table))?;
                        return Err(timeout_error(
                            subject,
                            snapshot.view().explain(subject, &page),
                        ));
                    }
                }
                Err(error) if !is_outage(&error) => {
                    return Err(error);
                }
                Err(error) if deadline.remaining().is_zero() => {
                    return Err(outage_timeout_error(subject, &error));
                }
                Err(_) => {}
            }
            thread::sleep(interval.min(deadline.remaining()));
            interrupt::check()?;
            interval = (2 * interval).min(MAX_POLL_INTERVAL);
        }
    }
}

/// Returns whether a read has failed only because the cluster does not answer.
fn is_outage(error: &Error) -> bool {
    matches!(error.status(), Status::Unavailable | Status::Timeout)
}

fn outage_timeout_error(subject: ExplainSubject<'_>, outage: &Error) -> Error {
    Error::new(Status::Timeout, format!("timed out waiting for {subject}: {}", outage.message()))
}

/// Submits a command. See [`ReplicationOp::Command`] for `expected` and `force`.
pub(super) fn submit(
    session: &Session,
    command: &ReplicationCommand,
    expected: Option<u64>,
    force: bool,
) -> Result<ReplicationOutcome> {
    let op = ReplicationOp::Command { command: command.clone(), expected, force };
    let deadline = Deadline::after(ACL_WAIT);
    loop {
        let outcome = outcome(session.command(op.clone()))?;
        if outcome != ReplicationOutcome::Rejected(ReplicationRejection::ApplyingAcl)
            || deadline.remaining().is_zero()
        {
            return Ok(outcome);
        }
        thread::sleep(MAX_POLL_INTERVAL);
        interrupt::check()?;
    }
}

pub(super) fn timeout_error(subject: ExplainSubject<'_>, reasons: Vec<Explanation>) -> Error {
    let reasons: Vec<String> = reasons.into_iter().map(|reason| reason.problem.message).collect();
    Error::new(Status::Timeout, format!("timed out waiting for {subject}: {}", reasons.join("; ")))
}

/// Returns the result of a migration; `None` while it is in progress.
fn migration_result(table: &ReplicationTable, id: u64) -> Option<Result<()>> {
    if table.migrations.contains_key(&id) {
        return None;
    }
    let Some(finished) = table.finished_migration(id) else {
        let message = format_args!("no active or recent migration with ID {id}");
        return Some(Err(Error::not_found("migration", message)));
    };
    // Also wait until the group's membership change is complete. Until then, the group would reject
    // the caller's next replica migration.
    if table.groups.get(&finished.row.group()).is_some_and(|g| g.previous_members.is_some()) {
        return None;
    }
    let MigrationOutcome::Aborted(reason) = finished.end else { return Some(Ok(())) };
    let mut message = format!("migration {id} was aborted ({})", errors::abort_reason_name(reason));
    if let Some(note) = &finished.row.note {
        message += &format!(": {note}");
    }
    Some(Err(Error::new(Status::Cancelled, message)))
}
