//! DDL statements for catalog objects and schedules, in autocommit mode or in a transaction block.

use std::time::Duration;

use super::parameters::ParameterValues;
use super::sqlstate::{SqlState, StatementError};
use super::statement::{Definition, DefinitionAction};
use crate::base::clock::NS_PER_MS;
use crate::base::text::excerpt;
use crate::base::{Error, Result, Status};
use crate::catalog::{CatalogChange, CatalogStep, CommittedChange, ObjectEdit, ObjectName};
use crate::ledger::schedules::Schedule;
use crate::node::Node;
use crate::orchestrator::planner::parse;

/// Reserved kind that refers to a schedule instead of a catalog object.
pub(super) const SCHEDULE: &str = "schedule";
/// Error message for statements issued while the outcome of `COMMIT` is unknown.
pub(super) const IN_DOUBT: &str = "outcome of COMMIT unknown; run COMMIT again to resolve it";
/// Maximum number of savepoints per transaction block.
const MAX_SAVEPOINTS: usize = 100;

/// Status of a transaction block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionState {
    /// The transaction accepts statements.
    Open,
    /// A statement failed, so the transaction is aborted and cannot commit.
    Failed,
    /// `COMMIT` got no response, so the transaction may or may not have committed.
    InDoubt,
}

struct Savepoint {
    name: String,
    /// Number of steps (buffered DDL statements) in the catalog change when the savepoint was
    /// created.
    steps: usize,
    parameters: ParameterValues,
}

/// A transaction block, from `BEGIN` to `COMMIT`.
pub(super) struct TransactionBlock {
    /// The DDL statements buffered so far.
    pub change: CatalogChange,
    pub state: TransactionState,
    /// Parameter values at `BEGIN`, restored by `ROLLBACK`.
    pub parameters: ParameterValues,
    savepoints: Vec<Savepoint>,
}

impl TransactionBlock {
    pub fn new(change: CatalogChange, parameters: ParameterValues) -> TransactionBlock {
        TransactionBlock {
            change,
            state: TransactionState::Open,
            parameters,
            savepoints: Vec::new(),
        }
    }

    /// Creates a savepoint.
    ///
    /// # Errors
    /// [`SqlState::ProgramLimitExceeded`] if the block has too many savepoints.
    pub fn savepoint(
        &mut self,
        name: &str,
        parameters: &ParameterValues,
    ) -> std::result::Result<(), StatementError> {
        if self.savepoints.len() >= MAX_SAVEPOINTS {
            let text = format!(
                "cannot create savepoint: the limit is {MAX_SAVEPOINTS} per transaction; \
                 run RELEASE SAVEPOINT first"
            );
            return Err(StatementError::new(SqlState::ProgramLimitExceeded, text));
        }
        let (name, steps) = (name.to_owned(), self.change.len());
        self.savepoints.push(Savepoint { name, steps, parameters: parameters.clone() });
        Ok(())
    }

    /// Releases a savepoint and all later savepoints.
    ///
    /// # Errors
    /// [`SqlState::InvalidSavepoint`] if the savepoint does not exist.
    pub fn release(&mut self, name: &str) -> std::result::Result<(), StatementError> {
        let at = self.find(name)?;
        self.savepoints.truncate(at);
        Ok(())
    }

    /// Rolls back to a savepoint and clears the aborted status. Returns the saved parameters.
    ///
    /// # Errors
    /// [`SqlState::InvalidSavepoint`] if the savepoint does not exist;
    /// [`SqlState::InFailedTransaction`] if a `COMMIT` is in doubt: it may have taken effect.
    pub fn rollback_to(
        &mut self,
        name: &str,
    ) -> std::result::Result<ParameterValues, StatementError> {
        if self.state == TransactionState::InDoubt {
            return Err(StatementError::new(SqlState::InFailedTransaction, IN_DOUBT));
        }
        let at = self.find(name)?;
        self.savepoints.truncate(at + 1);
        let Savepoint { steps, parameters, .. } = &self.savepoints[at];
        self.change.truncate(*steps);
        self.state = TransactionState::Open;
        Ok(parameters.clone())
    }

    fn find(&self, name: &str) -> std::result::Result<usize, StatementError> {
        let at =
            self.savepoints.iter().rposition(|savepoint| savepoint.name.eq_ignore_ascii_case(name));
        at.ok_or_else(|| {
            let text = format!("savepoint {name:?} does not exist", name = excerpt(name));
            StatementError::new(SqlState::InvalidSavepoint, text)
        })
    }
}

/// Appends a DDL statement to a catalog change.
///
/// # Errors
/// [`Status::InvalidArgument`] for an invalid name, payload or schedule.
pub(super) fn add(node: &Node, change: &mut CatalogChange, definition: &Definition) -> Result<()> {
    let Definition { kind, name, action } = definition;
    if kind == SCHEDULE {
        return change.add(schedule_step(node, name, action)?);
    }
    let name = ObjectName::new(kind, name);
    change.add(match action.clone() {
        DefinitionAction::Create { parent, payload, if_not_exists } => {
            let parent = parent.map(|parent| ObjectName::new("", &parent));
            CatalogStep::Create { name, parent, payload: payload.into(), if_not_exists }
        }
        DefinitionAction::Replace { payload, expected, if_exists } => {
            let edit = ObjectEdit::Payload(payload.into());
            CatalogStep::Alter { name, edit, expected, if_exists }
        }
        DefinitionAction::Rename { to, expected, if_exists } => {
            CatalogStep::Alter { name, edit: ObjectEdit::Rename(to), expected, if_exists }
        }
        DefinitionAction::Drop { cascade, if_exists } => {
            CatalogStep::Drop { name, cascade, if_exists }
        }
    })
}

fn schedule_step(node: &Node, id: &str, action: &DefinitionAction) -> Result<CatalogStep> {
    let now_ms = (node.clock().realtime_ns() / NS_PER_MS) as i64;
    Ok(match action {
        DefinitionAction::Create { parent: None, payload, if_not_exists } => {
            CatalogStep::create_schedule(schedule(id, payload)?, *if_not_exists, now_ms)
        }
        DefinitionAction::Replace { payload, expected, if_exists } => {
            CatalogStep::alter_schedule(schedule(id, payload)?, *expected, *if_exists, now_ms)
        }
        DefinitionAction::Drop { cascade: false, if_exists } => {
            CatalogStep::drop_schedule(id, *if_exists)
        }
        DefinitionAction::Create { parent: Some(_), .. }
        | DefinitionAction::Rename { .. }
        | DefinitionAction::Drop { cascade: true, .. } => {
            let text = "schedules do not support ON, CASCADE or RENAME";
            return Err(Error::new(Status::Unsupported, text));
        }
    })
}

/// Parses a schedule from JSON and sets its ID to the name in the statement.
fn schedule(id: &str, payload: &[u8]) -> Result<Schedule> {
    let schedule = parse::schedule(payload)?;
    if !schedule.id.is_empty() && schedule.id != id {
        let cause =
            format_args!("{:?} differs from the name in the statement; omit it", schedule.id);
        return Err(Error::invalid("id", cause));
    }
    Ok(Schedule { id: id.to_owned(), ..schedule })
}

/// Commits a catalog change. Returns a notice if some hosts still use older definitions after
/// `wait`, or if no host is running to validate the kind of a new object.
///
/// # Errors
/// - [`SqlState::CannotConnectNow`] if there is no quorum. The change had no effect.
/// - [`SqlState::StatementCompletionUnknown`] if the outcome is unknown. Retry the same change.
pub(super) fn commit(
    node: &Node,
    change: &mut CatalogChange,
    wait: Duration,
) -> std::result::Result<Option<String>, StatementError> {
    if change.is_empty() {
        return Ok(None);
    }
    let creates = change.creates_objects();
    // A change submitted without a quorum could still commit later. Check for a quorum with a read
    // first, so that the caller gets a definite failure instead of an unknown outcome.
    if !change.may_have_committed()
        && let Err(error) = node.catalog_changes(0)
        && error.status() == Status::Unavailable
    {
        return Err(error.into());
    }
    let committed = change.commit(wait);
    let CommittedChange { converged, pending_hosts, .. } =
        committed.map_err(|error| match change.may_have_committed() {
            true => StatementError { sqlstate: SqlState::StatementCompletionUnknown, error },
            false => error.into(),
        })?;
    if converged {
        let unvalidated = creates && node.catalog_hosts().is_ok_and(|hosts| hosts.is_empty());
        let text = "committed, but no catalog host is running to validate this object kind";
        return Ok(unvalidated.then(|| text.to_owned()));
    }
    let lagging = match pending_hosts.is_empty() {
        true => "some hosts".to_owned(),
        false => node.describe_lagging_hosts(&pending_hosts),
    };
    Ok(Some(format!(
        "committed, but older definitions are still in use by {lagging}; see SHOW HOSTS"
    )))
}
