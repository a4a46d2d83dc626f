//! Routes a statement to its executor by its first word.

use pgwire::api::Type;
use tenure::statements::{SqlState, Statements};

use crate::engine::{Column, Context, Interrupt, Plan, is_listed, types};
use crate::error::{Result, SqlError, UNSUPPORTED, unsupported};

/// PostgreSQL commands that Tenure does not support, or supports only in part.
const COMMANDS: &str = "ANALYSE ANALYZE BEGIN CALL CHECKPOINT CLOSE CLUSTER COMMENT COMMIT COPY \
    DEALLOCATE DECLARE DELETE DISCARD DO END EXECUTE EXPLAIN FETCH GRANT IMPORT INSERT LISTEN LOAD \
    LOCK MERGE NOTIFY PREPARE REASSIGN REFRESH REINDEX ROLLBACK SECURITY START TABLE TRUNCATE \
    UPDATE VACUUM VALUES WITH";
/// The words that can follow `CREATE`, `ALTER` or `DROP` in PostgreSQL.
const OBJECTS: &str = "ACCESS AGGREGATE CAST COLLATION CONSTRAINT CONVERSION DATABASE DEFAULT \
    DOMAIN EVENT EXTENSION FOREIGN FUNCTION GLOBAL GROUP INDEX LANGUAGE LARGE LOCAL MATERIALIZED \
    OPERATOR OR OWNED POLICY PROCEDURAL PROCEDURE PUBLICATION RECURSIVE ROLE ROUTINE RULE SCHEMA \
    SEQUENCE SERVER STATISTICS SUBSCRIPTION SYSTEM TABLE TABLESPACE TEMP TEMPORARY TEXT TRANSFORM \
    TRIGGER TRUSTED TYPE UNIQUE UNLOGGED USER VIEW";

#[derive(Debug)]
pub enum Statement {
    Empty,
    Query(Plan),
    /// The text and result columns of one of Tenure's own statements, such as `SHOW LOCKS`.
    /// [`Statements`] executes it.
    Command(String, Vec<Column>),
    /// Removes one prepared statement, or all.
    Deallocate(Option<String>),
    CloseAll,
    /// Connection pools send `UNLISTEN` to reset a session. The statement does nothing, because
    /// `LISTEN` is not supported.
    Unlisten,
}

/// Returns the first word of a statement in uppercase.
pub fn verb(text: &str) -> String {
    text.chars().take_while(char::is_ascii_alphabetic).collect::<String>().to_ascii_uppercase()
}

/// Returns whether a statement may be valid in PostgreSQL. If Tenure's parser rejects such a
/// statement, the client gets a "not supported" error instead of a syntax error.
fn may_be_postgresql(text: &str) -> bool {
    let is_in = |list: &str, word: &str| list.split(' ').any(|known| known == word);
    let words = text.split(|c: char| !c.is_alphanumeric() && c != '_');
    let object = words.filter(|word| !word.is_empty()).nth(1).unwrap_or_default().to_uppercase();
    match (verb(text).as_str(), object.as_str()) {
        ("ABORT", "MIGRATION") | ("MOVE", "SHARD" | "SHARDS") | ("REVOKE", "LOCK") => false,
        ("ABORT" | "MOVE" | "REVOKE", _) | ("SHOW", "ALL" | "SESSION") => true,
        ("SHOW", name) => is_listed("settings", name),
        ("SET" | "RESET", _) => !text.to_ascii_lowercase().contains("tenure."),
        ("CREATE", "INDEX") => text.contains('('),
        ("CREATE" | "ALTER" | "DROP", object) => is_in(OBJECTS, object),
        (command, _) => is_in(COMMANDS, command),
    }
}

impl Statement {
    /// Parses one of the statements that `syntax::split` returns.
    pub fn parse(
        text: &str,
        parameter_oids: &[u32],
        statements: &Statements,
        context: &Context,
        interrupt: &Interrupt,
    ) -> Result<Statement> {
        let words: Vec<&str> = text.split_ascii_whitespace().skip(1).take(3).collect();
        let is_all = |word: &str| word.eq_ignore_ascii_case("all");
        let deallocate = |name: &str| match name.strip_prefix('"') {
            Some(quoted) => Statement::Deallocate(Some(quoted.trim_end_matches('"').to_owned())),
            None => Statement::Deallocate((!is_all(name)).then(|| name.to_ascii_lowercase())),
        };
        Ok(match (verb(text).as_str(), &words[..]) {
            ("", _) if text.starts_with('(') => return unsupported("a query in parentheses"),
            ("SELECT", _) => Statement::Query(Plan::new(text, parameter_oids, context, interrupt)?),
            ("DEALLOCATE", [name]) => deallocate(name),
            ("DEALLOCATE", [word, name]) if word.eq_ignore_ascii_case("prepare") => {
                deallocate(name)
            }
            ("CLOSE", [name]) if is_all(name) => Statement::CloseAll,
            ("UNLISTEN", _) => Statement::Unlisten,
            _ => {
                let columns = match statements.describe(text) {
                    Err(error) if may_be_postgresql(text) => {
                        return match error.sqlstate {
                            // Keep the parser's message, because it names the supported values.
                            SqlState::InvalidParameterValue => {
                                Err(SqlError::new(UNSUPPORTED, error.error.message()))
                            }
                            _ => unsupported(text),
                        };
                    }
                    columns => columns?.iter().map(|column| Column {
                        name: column.name.to_owned(),
                        ty: types::column_type(column.column_type),
                    }),
                };
                Statement::Command(text.to_owned(), columns.collect())
            }
        })
    }

    /// Returns the approximate memory use in bytes.
    pub fn size(&self) -> usize {
        match self {
            Statement::Query(plan) => plan.size,
            Statement::Command(text, _) | Statement::Deallocate(Some(text)) => text.len(),
            _ => 0,
        }
    }

    pub fn columns(&self) -> &[Column] {
        match self {
            Statement::Query(plan) => &plan.columns,
            Statement::Command(_, columns) => columns,
            _ => &[],
        }
    }

    pub fn parameters(&self) -> &[Type] {
        match self {
            Statement::Query(plan) => &plan.parameters,
            _ => &[],
        }
    }
}
