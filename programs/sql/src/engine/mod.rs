//! Executes `SELECT`.
//!
//! sqlparser parses the query, a translator derives its PostgreSQL types and emits SQLite SQL, and
//! SQLite executes the emitted SQL over an in-memory copy of the rows. The two databases disagree
//! on much: NULL ordering, `LIKE`, type coercion, arithmetic. The translator therefore **denies by
//! default**. It accepts only constructs that it can map to PostgreSQL's semantics, and rejects
//! everything else with SQLSTATE `0A000` (feature not supported).
//!
//! No client text reaches SQLite as SQL: literals are bound, and all identifiers are generated or
//! come from the catalog.
//!
//! | file | purpose |
//! |---|---|
//! | `syntax` | statement splitting and parsing, with limits |
//! | `select`, `from`, `expression`, `functions`, `names` | the translator |
//! | `types` | text input and output of values |
//! | `catalog` | the relations, and the contents of `pg_catalog` |
//! | `execute` | runs a [`Plan`] in SQLite |

mod catalog;
mod execute;
mod expression;
mod from;
mod functions;
mod names;
mod select;
pub mod syntax;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests;
pub mod types;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use pgwire::api::Type;
use rusqlite::types::Value;
use tenure::statements::Table;

use crate::error::{Result, SqlError};

pub use catalog::is_listed;

pub type Row = Vec<Value>;

/// A result column.
#[derive(Clone, Debug)]
pub struct Column {
    pub name: String,
    pub ty: Type,
}

/// A translated query.
#[derive(Debug)]
pub struct Plan {
    pub columns: Vec<Column>,
    pub parameters: Vec<Type>,
    /// Approximate memory use in bytes.
    pub size: usize,
    sql: String,
    /// Values of the literals, which are bound after the parameters.
    constants: Vec<Value>,
    scan: Option<Scan>,
}

/// A query's read of one table of cluster state, such as `locks`. `pattern` and `limit` are SQLite
/// expressions whose values reduce the number of rows that are read.
#[derive(Debug)]
struct Scan {
    table: Table,
    /// The value with which the `WHERE` clause compares the table's name column, by `=` or `LIKE`,
    /// such as `orders/%` in `key LIKE 'orders/%'`.
    pattern: Option<String>,
    limit: Option<String>,
}

/// Looks up a session parameter by its lowercase name.
pub type Settings = dyn Fn(&str) -> Option<String> + Send + Sync;

/// The session state that queries can observe.
#[derive(Clone)]
pub struct Context {
    pub user: String,
    pub database: String,
    pub settings: Arc<Settings>,
}

/// Lets any thread cancel a statement.
#[derive(Clone, Debug, Default)]
pub struct CancelToken(Arc<AtomicBool>);

impl CancelToken {
    pub fn cancel(&self) {
        self.0.store(true, Ordering::Release);
    }
}

/// The conditions that abort a statement.
#[derive(Clone, Debug)]
pub struct Interrupt {
    pub cancel: CancelToken,
    pub deadline: Instant,
}

impl Interrupt {
    /// Fails with SQLSTATE `57014` (query canceled) if the statement was cancelled or its deadline
    /// has passed.
    pub fn check(&self) -> Result<()> {
        let cause = if self.cancel.0.load(Ordering::Acquire) {
            "user request"
        } else if Instant::now() >= self.deadline {
            "statement timeout"
        } else {
            return Ok(());
        };
        Err(SqlError::new("57014", format!("canceling statement due to {cause}")))
    }
}
