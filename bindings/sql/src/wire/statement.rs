//! [`ParsedStatement`]: what a statement is, and who carries it out.

use tenure::admin::{
    ColumnType, RowFilter, SqlValue, StatementError, StatementResult, Statements, Table,
};

use super::split;
use crate::engine::{
    ColumnDescription, ColumnSet, Engine, PgType, PgValue, Prepared, SqlError, TableSource,
};

/// Statements of the engine.
const QUERIES: &[&str] = &["SELECT", "TABLE", "VALUES", "WITH"];
/// Statements of PostgreSQL that are for data, or for what a server of data needs.
const REFUSED: &[&str] = &[
    "ANALYZE", "CALL", "COPY", "DECLARE", "DELETE", "DO", "EXECUTE", "EXPLAIN", "FETCH", "GRANT",
    "INSERT", "LISTEN", "LOCK", "MERGE", "NOTIFY", "PREPARE", "TRUNCATE", "UPDATE", "VACUUM",
];

/// Part of the program that carries a statement out.
#[derive(Clone, Debug)]
pub enum Action {
    /// A text without a statement.
    Nothing,
    /// Work of the engine.
    Query(Prepared),
    /// Work of [`Statements`].
    Command(String),
    /// Work of the session: forgets a prepared statement, or all.
    Deallocate(Option<String>),
    /// No work: there is nothing that it could end.
    Done(&'static str),
}

/// A statement whose columns and parameters are known.
#[derive(Clone, Debug)]
pub struct ParsedStatement {
    pub action: Action,
    pub columns: Vec<ColumnDescription>,
    pub parameters: Vec<PgType>,
}

impl ParsedStatement {
    /// Reads a text with at most one statement.
    ///
    /// # Errors
    /// Those of the engine and of [`Statements::describe`].
    pub fn parse(
        text: &str,
        parameter_oids: &[u32],
        engine: &Engine,
        statements: &Statements,
    ) -> Result<ParsedStatement, SqlError> {
        // The decoder puts this sign in place of bytes that are not UTF-8.
        if text.contains(char::REPLACEMENT_CHARACTER) {
            let error = "invalid byte sequence for encoding \"UTF8\" in a statement";
            return Err(SqlError::new("22021", error));
        }
        let (before, text) = match split::statements(text)[..] {
            [] => ("", ""),
            [(begin, statement)] => (&text[..begin], statement),
            _ => return Err(SqlError::new("42601", "this has to be a single statement")),
        };
        let end = text.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(text.len());
        let verb = text[..end].to_ascii_uppercase();
        let words = || text.split_ascii_whitespace().skip(1).map(|word| word.trim_matches('"'));
        let action = match verb.as_str() {
            "" if text.is_empty() => Action::Nothing,
            verb if text.starts_with('(') || QUERIES.contains(&verb) => {
                let prepared = engine.prepare(text, parameter_oids).map_err(|e| e.moved(before))?;
                return Ok(ParsedStatement {
                    columns: prepared.columns().to_vec(),
                    parameters: prepared.parameters().to_vec(),
                    action: Action::Query(prepared),
                });
            }
            "DEALLOCATE" => {
                let name = words().find(|word| !word.eq_ignore_ascii_case("prepare"));
                let is_all = name.is_none_or(|name| name.eq_ignore_ascii_case("all"));
                Action::Deallocate(name.filter(|_| !is_all).map(str::to_owned))
            }
            "CLOSE" => Action::Done("CLOSE CURSOR"),
            "UNLISTEN" => Action::Done("UNLISTEN"),
            verb if REFUSED.contains(&verb) => {
                let text = format!("{verb} is not supported here");
                return Err(SqlError::new("0A000", text));
            }
            _ => {
                let columns = statements.describe(text)?.iter().map(|column| ColumnDescription {
                    name: column.name.to_owned(),
                    kind: kind(column.column_type),
                });
                let (columns, action) = (columns.collect(), Action::Command(text.to_owned()));
                return Ok(ParsedStatement { action, columns, parameters: Vec::new() });
            }
        };
        Ok(ParsedStatement { action, columns: Vec::new(), parameters: Vec::new() })
    }
}

/// Answer of a statement.
#[derive(Debug, Default)]
pub struct Answer {
    /// First words of the statement; for a query the number of rows is added.
    pub tag: &'static str,
    pub rows: Vec<Vec<PgValue>>,
    /// Warning, for people.
    pub notice: Option<String>,
}

impl From<StatementResult> for Answer {
    fn from(result: StatementResult) -> Answer {
        let rows = result.rows.into_iter().map(|row| row.into_iter().map(value).collect());
        Answer { tag: result.tag, rows: rows.collect(), notice: result.notice }
    }
}

fn kind(column_type: ColumnType) -> PgType {
    match column_type {
        ColumnType::Boolean => PgType::Bool,
        ColumnType::Integer => PgType::Int8,
        ColumnType::Real => PgType::Float8,
        ColumnType::Text => PgType::Text,
        ColumnType::Instant => PgType::Timestamptz,
    }
}

fn value(value: SqlValue) -> PgValue {
    match value {
        SqlValue::Null => PgValue::Null,
        SqlValue::Boolean(value) => PgValue::Bool(value),
        SqlValue::Integer(value) => PgValue::Int(value),
        SqlValue::Real(value) => PgValue::Float(value),
        SqlValue::Text(value) => PgValue::Text(value),
        SqlValue::Instant(ms) => PgValue::Instant(ms.saturating_mul(1000)),
    }
}

impl SqlError {
    /// Moves the place in the text, before which another one stands.
    pub fn moved(self, before: &str) -> SqlError {
        let position = self.position.map(|position| position + before.chars().count());
        SqlError { position, ..self }
    }
}

impl From<StatementError> for SqlError {
    fn from(failed: StatementError) -> SqlError {
        SqlError::new(failed.sqlstate.code(), failed.error.message())
    }
}

/// Rows of the cluster, as recent as the session wants them.
pub struct ClusterRows<'s>(pub &'s Statements);

impl TableSource for ClusterRows<'_> {
    fn rows(
        &self,
        table: Table,
        _columns: ColumnSet,
        filter: &RowFilter,
    ) -> Result<Vec<Vec<SqlValue>>, SqlError> {
        Ok(self.0.rows(table, filter)?)
    }
}
