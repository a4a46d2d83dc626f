//! Routes a statement to its executor by its first word.

use pgwire::api::Type;
use tenure::admin::{SqlState, Statements};

use crate::engine::{Column, Context, Interrupt, Plan, types};
use crate::error::{Result, unsupported};

/// PostgreSQL commands that have no Tenure counterpart.
const OTHER_COMMANDS: &str = "ANALYZE CALL CHECKPOINT CLUSTER COMMENT COPY DECLARE DELETE DO \
    EXECUTE EXPLAIN FETCH GRANT IMPORT INSERT LISTEN LOAD LOCK MERGE NOTIFY PREPARE REASSIGN \
    REFRESH REINDEX SECURITY TABLE TRUNCATE UPDATE VACUUM VALUES WITH";
/// Second words that identify PostgreSQL's form of a command, such as `CREATE`, that Tenure has.
const OTHER_OBJECTS: &str = "ALL DATABASE EXTENSION FUNCTION MATERIALIZED OR ROLE SCHEMA SELECT \
    SEQUENCE SYSTEM TABLE TEMP TEMPORARY TRIGGER TYPE UNIQUE USER VIEW";

#[derive(Debug)]
pub enum Statement {
    Empty,
    Query(Plan),
    /// The text and result columns of a statement for [`Statements`].
    Command(String, Vec<Column>),
    /// Removes one prepared statement, or all.
    Deallocate(Option<String>),
    /// A command with which connection pools reset state that no session has; holds its tag.
    NoOp(&'static str),
}

/// Returns the first word of a statement in uppercase.
pub fn verb(text: &str) -> String {
    text.chars().take_while(char::is_ascii_alphabetic).collect::<String>().to_ascii_uppercase()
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
        let is_in = |list: &str, word: &str| list.split(' ').any(|known| known == word);
        let mut words = text.split_ascii_whitespace().skip(1);
        Ok(match verb(text).as_str() {
            "" if text.is_empty() => Statement::Empty,
            "" if text.starts_with('(') => return unsupported("a query in parentheses"),
            "SELECT" => Statement::Query(Plan::new(text, parameter_oids, context, interrupt)?),
            "DEALLOCATE" => {
                let name = words.find(|word| !word.eq_ignore_ascii_case("prepare"));
                let name = name.filter(|name| !name.eq_ignore_ascii_case("all"));
                Statement::Deallocate(name.map(|name| name.trim_matches('"').to_owned()))
            }
            "CLOSE" => Statement::NoOp("CLOSE CURSOR"),
            "UNLISTEN" => Statement::NoOp("UNLISTEN"),
            command if is_in(OTHER_COMMANDS, command) => return unsupported(command),
            _ => {
                let object = verb(words.next().unwrap_or_default());
                let is_other =
                    is_in(OTHER_OBJECTS, &object) || object == "INDEX" && text.contains('(');
                let columns = match statements.describe(text) {
                    Err(error) if is_other && error.sqlstate == SqlState::SyntaxError => {
                        return unsupported(text);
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
