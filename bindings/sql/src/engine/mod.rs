//! Text of a query to rows: [`Engine`] prepares and runs `SELECT`, `VALUES` and `WITH`.
//!
//! PostgreSQL decides what a query means, and SQLite carries it out. The grammar, the choice among
//! functions of one name, and the types are those of PostgreSQL 15. What comes out is a text for
//! SQLite in which nothing is left to its own rules. **Only functions, operators and casts that are
//! on a list are carried out**; everything else is refused with `0A000`, since an answer that
//! silently differs from PostgreSQL's is worse than none.
//!
//! | file | purpose |
//! |---|---|
//! | `lexer`, `syntax`, `parser` | text to a tree |
//! | `facts`, `resolution` | what PostgreSQL has, and which function or operator it would take |
//! | `analysis` | tree to a [`plan`](plan::Plan): names, types, and the text for SQLite |
//! | `operators`, `casts`, `functions`, `aggregates` | the list of what can be carried out |
//! | `routines`, `number`, `time`, `text`, `values` | what SQLite calls, or stores |
//! | `system` | contents of `pg_catalog` and `information_schema` |
//! | `sqlite` | carries a plan out |
//!
//! Everything else that clients say is for `tenure::admin::Statements`.

mod aggregates;
mod analysis;
mod casts;
mod facts;
mod functions;
mod lexer;
mod number;
mod operators;
mod parser;
mod plan;
mod resolution;
mod routines;
mod sqlite;
mod syntax;
mod system;
mod text;
mod time;
mod types;
mod values;

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::print_stdout, clippy::panic)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use tenure::admin::{RowFilter, SqlValue, Table};

pub use self::types::{PgType, PgValue};
pub use self::values::output;

/// Column of a result, fixed when the query is prepared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColumnDescription {
    /// Name of the column.
    pub name: String,
    /// Type of its values.
    pub kind: PgType,
}

/// Error of a query, with the code that PostgreSQL has for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SqlError {
    /// SQLSTATE, five characters.
    pub state: &'static str,
    /// What is wrong.
    pub message: String,
    /// What to do.
    pub hint: Option<String>,
    /// Place in the text, characters from 1.
    pub position: Option<usize>,
}

impl SqlError {
    /// Makes an error without hint and place.
    pub fn new(state: &'static str, message: impl Into<String>) -> SqlError {
        SqlError { state, message: message.into(), hint: None, position: None }
    }

    /// Makes the refusal of what PostgreSQL has and this engine has not.
    fn unsupported(what: impl std::fmt::Display) -> SqlError {
        let hint = "`tenure sql` brings these tables into a PostgreSQL server (docs/sql.md)";
        let error = SqlError::new("0A000", format!("{what} is not supported"));
        SqlError { hint: Some(hint.to_owned()), ..error }
    }

    /// Adds the place, unless one is known: a byte of the text, until the text's end is reached.
    fn at(self, place: usize) -> SqlError {
        SqlError { position: self.position.or(Some(place)), ..self }
    }
}

/// Columns of a table that a query reads, as bits in the order of [`Table::columns`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ColumnSet(pub u64);

/// Rows of the cluster.
pub trait TableSource: Send + Sync {
    /// Returns the rows of a table, each with a value for every column of it. Columns that are not
    /// in `columns` may be null. The filter is a hint: more rows than it wants may come.
    ///
    /// # Errors
    /// Those of the cluster, such as `57P03` without a majority.
    fn rows(
        &self,
        table: Table,
        columns: ColumnSet,
        filter: &RowFilter,
    ) -> Result<Vec<Vec<SqlValue>>, SqlError>;
}

/// Returns the value of a parameter, if there is one of that name.
pub type SettingLookup = dyn Fn(&str) -> Option<String> + Send + Sync;

/// What a query may ask about the session that runs it.
#[derive(Clone)]
pub struct SessionView {
    /// Name of the user.
    pub user: String,
    /// Name of the database.
    pub database: String,
    /// Values of parameters for `current_setting`, by their names in small letters.
    pub settings: Arc<SettingLookup>,
}

/// Request to end a query, made by any thread.
#[derive(Clone, Debug, Default)]
pub struct CancelToken(Arc<AtomicBool>);

impl CancelToken {
    /// Ends the query soon, with `57014`.
    pub fn cancel(&self) {
        self.0.store(true, Ordering::Release);
    }

    /// Returns whether the query has to end.
    pub fn is_cancelled(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// Limits of one query.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The query ends with `57014` at this instant.
    pub deadline: Instant,
    /// Memory for tables and results, bytes; beyond it `53200`.
    pub memory_bytes: u64,
    /// Rows of one table; beyond them `54000`.
    pub table_rows: usize,
}

/// Query whose columns and parameters are known.
#[derive(Clone, Debug)]
pub struct Prepared(Arc<plan::Plan>);

impl Prepared {
    /// Returns the columns of the rows.
    pub fn columns(&self) -> &[ColumnDescription] {
        &self.0.columns
    }

    /// Returns the types of `$1`, `$2` and so on.
    pub fn parameters(&self) -> &[PgType] {
        &self.0.parameters
    }
}

/// Runs queries over the tables of a cluster and the system catalogs of PostgreSQL.
#[derive(Debug, Default)]
pub struct Engine;

impl Engine {
    /// Reads one query. Types of parameters that the client has not named are 0 or missing.
    ///
    /// # Errors
    /// `42601`, `42P01`, `42703` and others with the place; `0A000` for what is not supported.
    pub fn prepare(&self, text: &str, parameter_oids: &[u32]) -> Result<Prepared, SqlError> {
        let plan = parser::parse(text).and_then(|query| analysis::analyse(&query, parameter_oids));
        let plan = plan.map_err(|error| SqlError {
            position: error
                .position
                .map(|byte| text.char_indices().take_while(|(index, _)| *index < byte).count() + 1),
            ..error
        })?;
        Ok(Prepared(Arc::new(plan)))
    }

    /// Runs a query on the calling thread, which may take until the deadline.
    ///
    /// # Errors
    /// `57014` if it is cancelled or late, those of the source, and others.
    pub fn run(
        &self,
        prepared: &Prepared,
        parameters: &[PgValue],
        source: &dyn TableSource,
        session: &SessionView,
        cancel: &CancelToken,
        limits: &Limits,
    ) -> Result<Vec<Vec<PgValue>>, SqlError> {
        sqlite::Run { plan: &prepared.0, source, session, cancel, limits }.rows(parameters)
    }
}
