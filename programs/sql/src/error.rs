//! Errors that are reported to the client.

use std::fmt::Display;

use tenure::statements::StatementError;

/// SQLSTATE `feature_not_supported`.
pub const UNSUPPORTED: &str = "0A000";

pub type Result<T> = std::result::Result<T, SqlError>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SqlError {
    /// SQLSTATE.
    pub code: &'static str,
    pub message: String,
}

impl SqlError {
    pub fn new(code: &'static str, message: impl Into<String>) -> SqlError {
        SqlError { code, message: message.into() }
    }

    pub fn hint(&self) -> Option<&'static str> {
        (self.code == UNSUPPORTED).then_some(
            "This server supports statements such as SHOW LOCKS LIKE 'orders/%', and SELECT from \
             one table with WHERE, ORDER BY, LIMIT and count(*). For all of SQL, use the views \
             in a PostgreSQL server: see `python -m tenure.sql` (docs/guides/sql.md).",
        )
    }
}

impl From<StatementError> for SqlError {
    fn from(error: StatementError) -> SqlError {
        SqlError::new(error.sqlstate.code(), error.error.message())
    }
}

/// Rejects SQL that this server does not implement.
pub fn unsupported<T>(feature: impl Display) -> Result<T> {
    let message =
        format!("cannot execute statement: {:.200} is not supported", feature.to_string());
    Err(SqlError::new(UNSUPPORTED, message))
}
