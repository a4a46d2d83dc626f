//! SQL-style administrative statements, such as `SHOW LOCKS` and `DRAIN NODE db-1`.
//!
//! [`Statement`] defines the grammar and [`Table`] lists the system tables. A lint forbids wildcard
//! match arms, so every `match` must handle a new statement or table explicitly. The user guide is
//! `docs/reference/statements.md`.
//!
//! | module | purpose |
//! |---|---|
//! | `lexer`, `parser`, `statement` | parse text into a [`Statement`] |
//! | `script` | splits a script into statements |
//! | `table` | table names, columns and types |
//! | `rows` | table contents |
//! | `parameters` | session parameters (`SET`) |
//! | `definitions` | DDL for catalog objects and schedules; transaction blocks |
//! | `commands` | cluster administration commands |
//! | `sqlstate` | errors and their SQLSTATE codes |
#![deny(clippy::wildcard_enum_match_arm)]

mod commands;
mod definitions;
mod lexer;
mod parameters;
mod parser;
mod rows;
mod script;
mod sqlstate;
mod statement;
mod table;

pub use definitions::TransactionState;
pub use parameters::SessionParameter;
pub use script::{ScriptStatement, is_terminated, parse_script};
pub use sqlstate::{SqlState, StatementError};
pub use statement::{
    AdminStatement, Definition, DefinitionAction, NamedLock, Parameter, RoutingKey, RowFilter,
    Statement, UserClass,
};
pub use table::{Column, ColumnType, SqlValue, Table};

use std::sync::Mutex;
use std::time::Duration;

use serde_json::{Value, json};

use self::definitions::TransactionBlock;
use self::parameters::{DEFAULT_READ_ONLY, ParameterValues, TRANSACTION_READ_ONLY};
use crate::base::sync::lock;
use crate::base::{Error, Status};
use crate::node::{Node, WeakNode};
use crate::replication::ReadLevel;
use crate::status::LevelReader;

/// Result of a statement.
#[derive(Clone, Debug, PartialEq)]
pub struct StatementResult {
    /// Command tag, such as `SHOW` or `DRAIN NODE`.
    pub tag: &'static str,
    /// Result columns; empty if the statement returns no rows.
    pub columns: &'static [Column],
    /// Result rows, each with one value per column.
    pub rows: Vec<Vec<SqlValue>>,
    /// Human-readable warning, if any.
    pub notice: Option<String>,
}

impl StatementResult {
    /// Returns the result as JSON:
    /// `{"tag", "columns": [{"name", "type"}], "rows": [[..]], "notice"}`. Timestamps are Unix ms.
    pub fn to_json(&self) -> Value {
        let columns = self.columns.iter();
        let columns: Vec<Value> = columns
            .map(|column| json!({"name": column.name, "type": column.column_type.as_str()}))
            .collect();
        json!({"tag": self.tag, "columns": columns, "rows": self.rows, "notice": self.notice})
    }
}

/// Session state that persists across statements.
#[derive(Default)]
struct StatementState {
    parameters: ParameterValues,
    /// Staleness of the last query's result: the maximum over all reads in that query.
    read_age: Duration,
    block: Option<TransactionBlock>,
}

impl StatementState {
    /// Closes the transaction block and clears its read-only mode.
    fn take_block(&mut self) -> Option<TransactionBlock> {
        self.parameters.set_flag(TRANSACTION_READ_ONLY, false);
        self.block.take()
    }

    /// Discards the transaction block and restores the parameters to their values at `BEGIN`.
    fn roll_back(&mut self) -> Option<TransactionBlock> {
        let block = self.take_block();
        if let Some(block) = &block {
            self.parameters = block.parameters.clone();
        }
        block
    }

    /// Returns whether write statements are rejected.
    fn is_read_only(&self) -> bool {
        match self.block {
            Some(_) => self.parameters.is_on(TRANSACTION_READ_ONLY),
            None => self.parameters.is_on(DEFAULT_READ_ONLY),
        }
    }
}

/// An SQL session: it executes statements, and keeps parameters and the open transaction between
/// them. Thread-safe.
pub struct Statements {
    node: WeakNode,
    class: UserClass,
    state: Mutex<StatementState>,
}

impl std::fmt::Debug for Statements {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Statements").finish_non_exhaustive()
    }
}

impl Statements {
    /// Creates a session with owner privileges on a cluster member, client or standalone node. The
    /// session does not keep the node open.
    pub fn new(node: &Node) -> Statements {
        Statements::with_class(node, UserClass::Owner)
    }

    /// As [`Statements::new`], but limited to the privileges of `class`.
    pub fn with_class(node: &Node, class: UserClass) -> Statements {
        Statements { node: node.downgrade(), class, state: Mutex::default() }
    }

    /// Permanently disables the underlying node; see [`Node::poison`].
    pub fn poison_node(&self, reason: &str) {
        if let Some(node) = self.node.upgrade() {
            node.poison(reason);
        }
    }

    /// Executes one statement, such as `SHOW LOCKS`. Each request to the cluster waits for at most
    /// `request_timeout_ms`.
    ///
    /// # Errors
    /// [`SqlState::SyntaxError`], with the byte offset. The other [`SqlState`] codes have their
    /// PostgreSQL meanings.
    pub fn execute(&self, text: &str) -> Result<StatementResult, StatementError> {
        let node = self.node.upgrade().ok_or_else(|| Error::from(Status::Closed))?;
        let result = parser::parse(text).and_then(|statement| {
            self.check(&statement)?;
            self.execute_parsed(&node, &statement)
        });
        // A parse error also aborts the transaction. Otherwise the transaction could commit without
        // the malformed statement.
        if result.is_err() {
            self.fail_block();
        }
        result
    }

    /// Parses a statement without executing it and returns its result columns.
    ///
    /// # Errors
    /// The same parse errors as [`Statements::execute`].
    pub fn describe(&self, text: &str) -> Result<&'static [Column], StatementError> {
        Ok(parser::parse(text)?.columns())
    }

    /// Marks the open transaction block as aborted, as if a statement had failed.
    pub fn fail_block(&self) {
        if let Some(block) = &mut lock(&self.state).block
            && block.state == TransactionState::Open
        {
            block.state = TransactionState::Failed;
        }
    }

    /// Returns the transaction status; `None` outside a transaction block.
    pub fn transaction_state(&self) -> Option<TransactionState> {
        lock(&self.state).block.as_ref().map(|block| block.state)
    }

    /// Returns a parameter's value as `SHOW` would display it. The name is case-insensitive.
    pub fn parameter(&self, name: &str) -> Option<String> {
        let parameter = parser::parameter(&name.to_ascii_lowercase())?;
        Some(match self.parameter_value(parameter) {
            SqlValue::Text(value) => value,
            SqlValue::Integer(value) => value.to_string(),
            SqlValue::Null | SqlValue::Boolean(_) | SqlValue::Real(_) | SqlValue::Timestamp(_) => {
                String::new()
            }
        })
    }

    /// Starts a query that an external SQL engine executes through [`Statements::rows`].
    ///
    /// # Errors
    /// [`SqlState::InFailedTransaction`] if the transaction is aborted or in doubt.
    pub fn begin_query(&self) -> Result<(), StatementError> {
        let mut state = lock(&self.state);
        check_block(state.block.as_ref())?;
        state.read_age = Duration::ZERO;
        Ok(())
    }

    /// Returns the rows of a table, at the consistency level set by `tenure.read_consistency`.
    ///
    /// # Errors
    /// [`SqlState::ProgramLimitExceeded`] if the result exceeds 100 000 rows, and any error from
    /// the cluster.
    pub fn rows(
        &self,
        table: Table,
        filter: &RowFilter,
    ) -> Result<Vec<Vec<SqlValue>>, StatementError> {
        let node = self.node.upgrade().ok_or_else(|| Error::from(Status::Closed))?;
        self.read(&node, |reader| rows::rows(&node, reader, table, filter))
    }

    /// Reads from the ledger and records the staleness of the result.
    fn read<T>(
        &self,
        node: &Node,
        read: impl FnOnce(&LevelReader<'_>) -> Result<T, StatementError>,
    ) -> Result<T, StatementError> {
        let level = lock(&self.state).parameters.read_level;
        let reader = node.reader(level);
        let result = read(&reader).map_err(|error| match (error.sqlstate, level) {
            (SqlState::CannotConnectNow, ReadLevel::Strong) => {
                let hint = "to read possibly stale rows without a quorum, SET \
                     tenure.read_consistency = 'eventual'";
                let text = format!("{}; {hint}", error.error.message());
                StatementError { error: Error::new(error.error.status(), text), ..error }
            }
            _ => error,
        })?;
        let mut state = lock(&self.state);
        state.read_age = state.read_age.max(reader.age());
        Ok(result)
    }

    /// Checks privileges, transaction status and read-only mode.
    fn check(&self, statement: &Statement) -> Result<(), StatementError> {
        let (tag, class) = (statement.tag(), statement.class());
        if class > self.class {
            let (required, actual) = (class.as_str(), self.class.as_str());
            let text = format!(
                "permission denied: {tag} requires the user class {required}, but this user has \
                 the class {actual}; classes are assigned in the --users file"
            );
            return Err(StatementError::new(SqlState::InsufficientPrivilege, text));
        }
        let state = lock(&self.state);
        if !matches!(statement, Statement::Commit | Statement::Rollback | Statement::RollbackTo(_))
        {
            check_block(state.block.as_ref())?;
        }
        if class > UserClass::Viewer && state.is_read_only() {
            let text = format!("cannot execute {tag} in a read-only transaction");
            return Err(StatementError::new(SqlState::ReadOnlyTransaction, text));
        }
        Ok(())
    }

    fn parameter_value(&self, parameter: Parameter) -> SqlValue {
        let state = lock(&self.state);
        let values = &state.parameters;
        match parameter {
            Parameter::ReadConsistency => SqlValue::Text(values.read_level.to_string()),
            Parameter::DefinitionWait => SqlValue::integer(values.definition_wait.as_secs()),
            Parameter::ReadAge => SqlValue::milliseconds(state.read_age),
            Parameter::Session(parameter) => SqlValue::Text(values.text(parameter).to_owned()),
        }
    }

    fn execute_parsed(
        &self,
        node: &Node,
        statement: &Statement,
    ) -> Result<StatementResult, StatementError> {
        let tag = statement.tag();
        let columns = statement.columns();
        let result = |rows| StatementResult { tag, columns, rows, notice: None };
        let done = || result(Vec::new());
        Ok(match statement {
            Statement::Show { table, filter } => {
                self.begin_query()?;
                result(self.rows(*table, filter)?)
            }
            Statement::ShowRouting(key) => {
                self.begin_query()?;
                let row = self.read(node, |reader| rows::routing(reader, key))?;
                result(vec![row])
            }
            Statement::ShowSchemaVersion => result(rows::schema_version(node)?),
            Statement::ShowParameter(parameter) => {
                result(vec![vec![self.parameter_value(*parameter)]])
            }
            Statement::SetReadConsistency(level) => {
                lock(&self.state).parameters.read_level = *level;
                done()
            }
            Statement::SetDefinitionWait(wait) => {
                lock(&self.state).parameters.definition_wait = *wait;
                done()
            }
            Statement::SetSessionParameter { parameter, value } => {
                lock(&self.state).parameters.set_text(parameter, value.clone());
                done()
            }
            Statement::SetTransaction { session_default, read_only } => {
                let name = if *session_default { DEFAULT_READ_ONLY } else { TRANSACTION_READ_ONLY };
                if let Some(read_only) = read_only {
                    lock(&self.state).parameters.set_flag(name, *read_only);
                }
                done()
            }
            Statement::ResetParameter(parameter) => {
                lock(&self.state).parameters.reset(*parameter);
                done()
            }
            Statement::ResetParameters => {
                let values = &mut lock(&self.state).parameters;
                let is_read_only = values.is_on(TRANSACTION_READ_ONLY);
                *values = ParameterValues::default();
                values.set_flag(TRANSACTION_READ_ONLY, is_read_only);
                done()
            }
            Statement::Discard => {
                let mut state = lock(&self.state);
                if state.block.is_some() {
                    return Err(not_allowed_in_block(tag));
                }
                *state = StatementState::default();
                done()
            }
            Statement::Define(definition) => {
                let wait = {
                    let mut state = lock(&self.state);
                    if let Some(block) = &mut state.block {
                        definitions::add(node, &mut block.change, definition)?;
                        return Ok(done());
                    }
                    state.parameters.definition_wait
                };
                let mut change = node.catalog_change()?;
                definitions::add(node, &mut change, definition)?;
                StatementResult { notice: definitions::commit(node, &mut change, wait)?, ..done() }
            }
            Statement::Begin { read_only } => {
                let change = node.catalog_change()?;
                let mut state = lock(&self.state);
                if state.block.is_some() {
                    let notice = Some("there is already a transaction in progress".to_owned());
                    return Ok(StatementResult { notice, ..done() });
                }
                state.block = Some(TransactionBlock::new(change, state.parameters.clone()));
                let session_default = state.parameters.is_on(DEFAULT_READ_ONLY);
                state
                    .parameters
                    .set_flag(TRANSACTION_READ_ONLY, read_only.unwrap_or(session_default));
                done()
            }
            Statement::Commit => self.commit(node)?,
            Statement::Rollback => {
                let notice = match lock(&self.state).roll_back().map(|block| block.state) {
                    Some(TransactionState::InDoubt) => {
                        "the transaction may have committed; check SHOW CHANGES"
                    }
                    None => "there is no transaction in progress",
                    Some(TransactionState::Open | TransactionState::Failed) => return Ok(done()),
                };
                StatementResult { notice: Some(notice.to_owned()), ..done() }
            }
            Statement::Savepoint(name) => {
                let StatementState { block, parameters, .. } = &mut *lock(&self.state);
                block.as_mut().ok_or_else(|| requires_block(tag))?.savepoint(name, parameters)?;
                done()
            }
            Statement::ReleaseSavepoint(name) => {
                lock(&self.state)
                    .block
                    .as_mut()
                    .ok_or_else(|| requires_block(tag))?
                    .release(name)?;
                done()
            }
            Statement::RollbackTo(name) => {
                let StatementState { block, parameters, .. } = &mut *lock(&self.state);
                *parameters =
                    block.as_mut().ok_or_else(|| requires_block(tag))?.rollback_to(name)?;
                done()
            }
            Statement::Admin(statement) => {
                if lock(&self.state).block.is_some() {
                    return Err(not_allowed_in_block(tag));
                }
                result(commands::execute_command(node, statement)?)
            }
        })
    }

    /// Commits the transaction block. An aborted block is rolled back instead, and the result has
    /// the tag `ROLLBACK`, as in PostgreSQL.
    fn commit(&self, node: &Node) -> Result<StatementResult, StatementError> {
        let result = |tag, notice| StatementResult { tag, columns: &[], rows: Vec::new(), notice };
        let (block, wait) = {
            let mut state = lock(&self.state);
            let failed = state.block.as_ref().is_some_and(|b| b.state == TransactionState::Failed);
            let block = if failed { state.roll_back() } else { state.take_block() };
            (block, state.parameters.definition_wait)
        };
        let Some(mut block) = block else {
            return Ok(result("COMMIT", Some("there is no transaction in progress".to_owned())));
        };
        if block.state == TransactionState::Failed {
            return Ok(result("ROLLBACK", None));
        }
        // The state mutex is not held here, because the commit blocks on the cluster.
        let committed = definitions::commit(node, &mut block.change, wait);
        if let Err(failed) = &committed {
            let mut state = lock(&self.state);
            if failed.sqlstate == SqlState::StatementCompletionUnknown {
                // Keep the block: retrying COMMIT is idempotent and resolves the outcome.
                block.state = TransactionState::InDoubt;
                state.block = Some(block);
            } else {
                state.parameters = block.parameters;
            }
        }
        Ok(result("COMMIT", committed?))
    }
}

/// Rejects statements while the transaction is aborted or its `COMMIT` is in doubt.
fn check_block(block: Option<&TransactionBlock>) -> Result<(), StatementError> {
    let text = match block.map(|block| block.state) {
        Some(TransactionState::Failed) => {
            "current transaction is aborted; run ROLLBACK and retry the transaction"
        }
        Some(TransactionState::InDoubt) => definitions::IN_DOUBT,
        Some(TransactionState::Open) | None => return Ok(()),
    };
    Err(StatementError::new(SqlState::InFailedTransaction, text))
}

fn not_allowed_in_block(tag: &str) -> StatementError {
    let text = format!("{tag} cannot run inside a transaction block; COMMIT or ROLLBACK first");
    StatementError::new(SqlState::ActiveTransaction, text)
}

fn requires_block(tag: &str) -> StatementError {
    StatementError::new(
        SqlState::NoActiveTransaction,
        format!("{tag} can only be used in a transaction block"),
    )
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic, clippy::wildcard_enum_match_arm)]
mod tests;
