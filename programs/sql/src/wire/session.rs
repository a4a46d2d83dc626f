//! The simple and extended query protocols.
//!
//! A *block* is a transaction block. A *command* is one of Tenure's own statements, such as `SHOW
//! LOCKS`, which `Statements` executes.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use pgwire::api::results::{DataRowEncoder, FieldInfo};
use pgwire::messages::data::{NoData, ParameterDescription, RowDescription};
use pgwire::messages::extendedquery::{
    Bind, BindComplete, CloseComplete, Parse, ParseComplete, PortalSuspended,
    TARGET_TYPE_BYTE_PORTAL, TARGET_TYPE_BYTE_STATEMENT,
};
use pgwire::messages::response::{
    CommandComplete, EmptyQueryResponse, ReadyForQuery, TransactionStatus,
};
use pgwire::messages::startup::ParameterStatus;
use pgwire::messages::{PgWireBackendMessage as Backend, PgWireFrontendMessage as Frontend};
use rusqlite::types::Value;
use tenure::statements::{RowFilter, Statements, TransactionState};

use super::channel::{Channel, protocol_violation};
use super::clients::ClientEntry;
use super::server::Server;
use super::startup::Login;
use super::statement::{Statement, verb};
use super::values;
use crate::engine::{Context, Interrupt, Row, syntax, types};
use crate::error::{Result, SqlError, unsupported};

/// Default and upper bound of `statement_timeout`.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
const IDLE_IN_TRANSACTION_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_MESSAGE_BYTES: usize = 4 << 20;
const MAX_RESULT_BYTES: usize = 256 << 20;
const MAX_STATEMENTS: usize = 1_000;
/// Limit on the memory of one session's prepared statements.
const MAX_PREPARED_BYTES: usize = 32 << 20;
const MAX_PORTALS: usize = 16;
/// The longest query text that is tokenized without a query slot. Tokenizing a longer text takes a
/// lot of memory, so that work must hold a slot.
const SHORT_TEXT_BYTES: usize = 16 << 10;

/// The tags of the commands that only read, or that control the session or its block.
const SESSION_TAGS: &[&str] =
    &["BEGIN", "COMMIT", "DISCARD ALL", "RELEASE", "RESET", "ROLLBACK", "SAVEPOINT", "SET", "SHOW"];

/// Parameters that are reported to the client at startup and whenever they change.
const REPORTED: &[&str] = &[
    "application_name",
    "client_encoding",
    "DateStyle",
    "default_transaction_read_only",
    "in_hot_standby",
    "integer_datetimes",
    "IntervalStyle",
    "is_superuser",
    "search_path",
    "server_encoding",
    "server_version",
    "session_authorization",
    "standard_conforming_strings",
    "TimeZone",
];

enum Failure {
    /// An I/O or protocol error, which closes the session.
    Connection(io::Error),
    /// A statement failed. The client receives the error and may continue.
    Statement(SqlError),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure::Connection(error)
    }
}

impl From<SqlError> for Failure {
    fn from(error: SqlError) -> Failure {
        Failure::Statement(error)
    }
}

type Outcome<T = ()> = std::result::Result<T, Failure>;

/// A statement with bound parameters.
struct Portal {
    statement: Arc<Statement>,
    parameters: Vec<Value>,
    fields: Arc<Vec<FieldInfo>>,
    /// After execution, the command tag and the rows that have not been sent.
    result: Option<(&'static str, std::vec::IntoIter<Row>)>,
}

/// The state of an authenticated connection.
pub struct Session<'s> {
    entry: &'s ClientEntry,
    channel: Channel,
    statements: Arc<Statements>,
    context: Context,
    prepared: BTreeMap<String, Arc<Statement>>,
    portals: BTreeMap<String, Portal>,
    /// The values last sent for [`REPORTED`].
    reported: Vec<Option<String>>,
}

impl<'s> Session<'s> {
    /// Serves a connection until it closes.
    pub fn run(server: &Server, entry: &'s ClientEntry, channel: Channel, login: Login) {
        let Login { user, class, database, parameters } = login;
        let statements = Arc::new(Statements::with_class(&server.node, class));
        if let Err(error) = apply_startup_parameters(&statements, parameters) {
            return channel.close(&error);
        }
        let (shared, authorization) = (Arc::clone(&statements), user.clone());
        let settings = Arc::new(move |name: &str| match name {
            "in_hot_standby" | "is_superuser" => Some("off".to_owned()),
            "default_table_access_method" => Some("heap".to_owned()),
            "server_version_num" => Some("150000".to_owned()),
            "session_authorization" => Some(authorization.clone()),
            name => shared.parameter(name),
        });
        let mut session = Session {
            entry,
            channel,
            statements,
            context: Context { user, database, settings },
            prepared: BTreeMap::new(),
            portals: BTreeMap::new(),
            reported: vec![None; REPORTED.len()],
        };
        let (code, cause) = match session.serve() {
            _ if server.clients.is_stopping() => ("57P01", "the server is shutting down".into()),
            Err(error) if error.kind() == ErrorKind::TimedOut => {
                ("25P03", "idle-in-transaction timeout".into())
            }
            Err(error) if error.kind() == ErrorKind::InvalidData => ("08P01", error.to_string()),
            Ok(()) | Err(_) => return,
        };
        session.channel.close(&SqlError::new(code, format!("terminating connection: {cause}")));
    }

    fn serve(&mut self) -> io::Result<()> {
        self.ready()?;
        // After an error in the extended protocol, messages are discarded until `Sync`.
        let mut awaits_sync = false;
        loop {
            let deadline = self
                .statements
                .transaction_state()
                .map(|_| Instant::now() + IDLE_IN_TRANSACTION_TIMEOUT);
            let message = self.channel.read(MAX_MESSAGE_BYTES, deadline)?;
            match message {
                Frontend::Terminate(_) => return Ok(()),
                Frontend::Sync(_) => awaits_sync = false,
                _ if awaits_sync => continue,
                _ => {}
            }
            let ends_cycle = matches!(message, Frontend::Query(_) | Frontend::Sync(_));
            match self.handle(message) {
                Ok(()) => {}
                Err(Failure::Connection(error)) => return Err(error),
                Err(Failure::Statement(error)) => {
                    self.statements.fail_block();
                    self.channel.send_error("ERROR", &error)?;
                    awaits_sync = !ends_cycle;
                }
            }
            if ends_cycle {
                self.ready()?;
            }
        }
    }

    fn handle(&mut self, message: Frontend) -> Outcome {
        match message {
            Frontend::Query(query) => self.simple_query(&query.query),
            Frontend::Parse(parse) => self.parse(parse),
            Frontend::Bind(bind) => self.bind(bind),
            Frontend::Describe(target) => {
                self.describe(target.target_type, &target.name.unwrap_or_default())
            }
            Frontend::Execute(execute) => {
                let name = execute.name.unwrap_or_default();
                let mut portal = self.portals.remove(&name).ok_or_else(|| no_portal(&name))?;
                let max_rows = usize::try_from(execute.max_rows).ok().filter(|rows| *rows > 0);
                self.fetch(&mut portal, max_rows.unwrap_or(usize::MAX))?;
                self.portals.insert(name, portal);
                Ok(())
            }
            Frontend::Close(target) => {
                let name = target.name.unwrap_or_default();
                match target.target_type {
                    TARGET_TYPE_BYTE_STATEMENT => drop(self.prepared.remove(&name)),
                    _ => drop(self.portals.remove(&name)),
                }
                self.send(Backend::CloseComplete(CloseComplete::new()))
            }
            Frontend::Flush(_) => Ok(self.channel.flush()?),
            // A client may send copy messages before it sees that COPY was rejected.
            Frontend::CopyData(_) | Frontend::CopyDone(_) | Frontend::CopyFail(_) => Ok(()),
            Frontend::Sync(_) => Ok(()),
            _ => Err(protocol_violation("unexpected message").into()),
        }
    }

    fn send(&mut self, message: Backend) -> Outcome {
        Ok(self.channel.send(message)?)
    }

    fn ready(&mut self) -> io::Result<()> {
        for (name, reported) in REPORTED.iter().zip(&mut self.reported) {
            // Escape zero bytes, because the protocol ends a field at the first zero byte.
            let value = (self.context.settings)(name).unwrap_or_default().replace('\0', "\\0");
            if reported.replace(value.clone()).is_none_or(|old| old != value) {
                let status = ParameterStatus::new((*name).to_owned(), value);
                self.channel.send(Backend::ParameterStatus(status))?;
            }
        }
        let status = match self.statements.transaction_state() {
            None => {
                self.portals.clear();
                TransactionStatus::Idle
            }
            Some(TransactionState::Open) => TransactionStatus::Transaction,
            Some(TransactionState::Failed | TransactionState::InDoubt) => TransactionStatus::Error,
        };
        self.channel.send(Backend::ReadyForQuery(ReadyForQuery::new(status)))?;
        self.channel.flush()
    }

    /// Returns a new cancellation token and deadline, for parsing or executing one statement.
    fn interrupt(&self) -> Interrupt {
        let timeout = self.statements.parameter("statement_timeout");
        let timeout = timeout.and_then(|ms| ms.parse().ok()).filter(|ms| *ms > 0);
        let timeout = timeout.map_or(QUERY_TIMEOUT, Duration::from_millis).min(QUERY_TIMEOUT);
        Interrupt { cancel: self.entry.start_statement(), deadline: Instant::now() + timeout }
    }

    fn split<'t>(&self, text: &'t str) -> Result<Vec<&'t str>> {
        let is_long = text.len() > SHORT_TEXT_BYTES;
        let _slot =
            is_long.then(|| self.entry.acquire_query_slot(&self.interrupt())).transpose()?;
        syntax::split(text)
    }

    fn prepare(&self, text: &str, parameter_oids: &[u32]) -> Result<Arc<Statement>> {
        let interrupt = self.interrupt();
        let _slot = (verb(text) == "SELECT")
            .then(|| self.entry.acquire_query_slot(&interrupt))
            .transpose()?;
        Statement::parse(text, parameter_oids, &self.statements, &self.context, &interrupt)
            .map(Arc::new)
    }

    fn prepare_simple(&self, text: &str) -> Result<Arc<Statement>> {
        let statement = self.prepare(text, &[])?;
        if !statement.parameters().is_empty() {
            let message = "cannot execute statement: a simple query has no parameters";
            return Err(SqlError::new("42P02", message));
        }
        Ok(statement)
    }

    /// Executes the statements of a `Query` message. If the message has several statements, the
    /// first DDL statement outside a transaction block opens an implicit block. That block lasts
    /// until `COMMIT`, `ROLLBACK` or the end of the message.
    fn simple_query(&mut self, text: &str) -> Outcome {
        self.prepared.remove("");
        self.portals.remove("");
        let texts = self.split(text)?;
        if texts.is_empty() {
            return self.send(Backend::EmptyQueryResponse(EmptyQueryResponse::new()));
        }
        // As in PostgreSQL, a syntax error anywhere executes nothing. The plans are not kept,
        // because together they could be large.
        if texts.len() > 1 {
            texts.iter().try_for_each(|text| self.prepare_simple(text).map(drop))?;
        }
        let mut is_implicit = false;
        let outcome = texts.iter().try_for_each(|text| {
            let is_in_block = self.statements.transaction_state().is_some();
            is_implicit &= is_in_block;
            match verb(text).as_str() {
                "CREATE" | "ALTER" | "DROP" if texts.len() > 1 && !is_in_block => {
                    self.command("BEGIN")?;
                    is_implicit = true;
                }
                "BEGIN" | "START" if is_implicit => unsupported("BEGIN after DDL in one query")?,
                _ => {}
            }
            let statement = self.prepare_simple(text)?;
            let fields = values::fields(statement.columns(), &[])?;
            if !fields.is_empty() {
                self.send(description(&fields))?;
            }
            let mut portal = Portal { statement, parameters: Vec::new(), fields, result: None };
            self.fetch(&mut portal, usize::MAX)
        });
        if is_implicit && self.statements.transaction_state().is_some() {
            self.command(if outcome.is_ok() { "COMMIT" } else { "ROLLBACK" })?;
        }
        outcome
    }

    fn parse(&mut self, parse: Parse) -> Outcome {
        let name = parse.name.unwrap_or_default();
        if name.is_empty() {
            // If parsing fails, a later `Bind` must not find the previous statement.
            self.prepared.remove("");
        }
        let rejected =
            |code, cause| SqlError::new(code, format!("cannot prepare {name:?}: {cause}"));
        if self.prepared.contains_key(&name) {
            return Err(rejected("42P05", "the statement already exists").into());
        }
        let bytes: usize = self.prepared.iter().map(|(name, s)| name.len() + s.size()).sum();
        if self.prepared.len() >= MAX_STATEMENTS || bytes >= MAX_PREPARED_BYTES {
            return Err(rejected("54000", "too many prepared statements; DEALLOCATE some").into());
        }
        let statement = match self.split(&parse.query)?[..] {
            [] => Arc::new(Statement::Empty),
            [text] => self.prepare(text, &parse.type_oids)?,
            _ => return Err(rejected("42601", "the text has several statements").into()),
        };
        self.prepared.insert(name, statement);
        self.send(Backend::ParseComplete(ParseComplete::new()))
    }

    fn statement(&self, name: &str) -> Result<Arc<Statement>> {
        let missing = || SqlError::new("26000", format!("cannot find prepared statement {name:?}"));
        self.prepared.get(name).cloned().ok_or_else(missing)
    }

    fn bind(&mut self, bind: Bind) -> Outcome {
        let name = bind.portal_name.unwrap_or_default();
        let statement = self.statement(&bind.statement_name.unwrap_or_default())?;
        let rejected =
            |code, cause| SqlError::new(code, format!("cannot bind portal {name:?}: {cause}"));
        if bind.parameters.len() != statement.parameters().len() {
            return Err(rejected("08P01", "wrong number of parameters").into());
        }
        if !name.is_empty() && self.portals.contains_key(&name) {
            return Err(rejected("42P03", "the portal already exists").into());
        }
        if self.portals.len() >= MAX_PORTALS {
            return Err(rejected("54000", "too many open portals; close some").into());
        }
        let formats = values::formats(&bind.parameter_format_codes, bind.parameters.len())?;
        let parameters = bind.parameters.iter().zip(statement.parameters()).zip(formats);
        let parameters = parameters.map(|((bytes, ty), format)| {
            bytes.as_ref().map_or(Ok(Value::Null), |bytes| values::decode(bytes, ty, format))
        });
        let parameters = parameters.collect::<Result<_>>()?;
        let fields = values::fields(statement.columns(), &bind.result_column_format_codes)?;
        self.portals.insert(name, Portal { statement, parameters, fields, result: None });
        self.send(Backend::BindComplete(BindComplete::new()))
    }

    fn describe(&mut self, target: u8, name: &str) -> Outcome {
        let fields = if target == TARGET_TYPE_BYTE_PORTAL {
            Arc::clone(&self.portals.get(name).ok_or_else(|| no_portal(name))?.fields)
        } else {
            let statement = self.statement(name)?;
            let oids = statement.parameters().iter().map(|ty| ty.oid()).collect();
            self.send(Backend::ParameterDescription(ParameterDescription::new(oids)))?;
            values::fields(statement.columns(), &[])?
        };
        self.send(description(&fields))
    }

    /// Sends up to `max_rows` rows of a portal, executing it first if necessary.
    fn fetch(&mut self, portal: &mut Portal, max_rows: usize) -> Outcome {
        if let Statement::Empty = *portal.statement {
            return self.send(Backend::EmptyQueryResponse(EmptyQueryResponse::new()));
        }
        // `Statements` decides which of its own commands may run in a failed block.
        let is_new_command =
            matches!(*portal.statement, Statement::Command(..)) && portal.result.is_none();
        if !is_new_command
            && self
                .statements
                .transaction_state()
                .is_some_and(|stage| stage != TransactionState::Open)
        {
            return Ok(self.statements.begin_query().map_err(SqlError::from)?);
        }
        let (tag, rows) = match &mut portal.result {
            Some(result) => result,
            result => {
                let (tag, rows) = self.execute(&portal.statement, &portal.parameters)?;
                result.insert((tag, rows.into_iter()))
            }
        };
        let count = rows.len().min(max_rows);
        let mut encoder = DataRowEncoder::new(Arc::clone(&portal.fields));
        for row in rows.by_ref().take(count) {
            values::encode(&mut encoder, row, &portal.fields)?;
            self.send(Backend::DataRow(encoder.take_row()))?;
        }
        if rows.len() > 0 {
            return self.send(Backend::PortalSuspended(PortalSuspended::new()));
        }
        let tag = if *tag == "SELECT" { format!("SELECT {count}") } else { (*tag).to_owned() };
        self.send(Backend::CommandComplete(CommandComplete::new(tag)))
    }

    /// Returns the command tag and the rows.
    fn execute(
        &mut self,
        statement: &Statement,
        parameters: &[Value],
    ) -> Outcome<(&'static str, Vec<Row>)> {
        let (entry, interrupt) = (self.entry, self.interrupt());
        let _slot = (!statement.columns().is_empty())
            .then(|| entry.acquire_query_slot(&interrupt))
            .transpose()?;
        let tag = match statement {
            Statement::Query(plan) => {
                self.statements.begin_query().map_err(SqlError::from)?;
                // A suspended portal keeps its unsent rows in memory. The more such portals there
                // are, the smaller the memory limit for this result.
                let results = self.portals.values().filter_map(|portal| portal.result.as_ref());
                let budget =
                    MAX_RESULT_BYTES / (1 + results.filter(|(_, rows)| rows.len() > 0).count());
                let read = |table, filter: &RowFilter| Ok(self.statements.rows(table, filter)?);
                let rows = plan.execute(parameters, &self.context, &read, &interrupt, budget)?;
                return Ok(("SELECT", rows));
            }
            Statement::Command(text, _) => return self.command(text),
            Statement::Deallocate(Some(name)) => {
                self.statement(name)?;
                self.prepared.remove(name);
                "DEALLOCATE"
            }
            Statement::Deallocate(None) => {
                self.prepared.retain(|name, _| name.is_empty());
                // JDBC and PgBouncer clear their statement caches when they see this tag.
                "DEALLOCATE ALL"
            }
            Statement::CloseAll => {
                self.portals.clear();
                "CLOSE CURSOR ALL"
            }
            Statement::Unlisten => "UNLISTEN",
            Statement::Empty => "",
        };
        Ok((tag, Vec::new()))
    }

    fn command(&mut self, text: &str) -> Outcome<(&'static str, Vec<Row>)> {
        let result = self.statements.execute(text).map_err(SqlError::from)?;
        if !SESSION_TAGS.contains(&result.tag) {
            // The cluster's history knows only this server as the caller.
            tracing::info!(user = self.context.user, statement = result.tag, "ran a statement");
        }
        if result.tag == "DISCARD ALL" {
            self.prepared.clear();
        }
        if let Some(notice) = &result.notice {
            self.channel.send_warning(notice)?;
        }
        let rows = result.rows.into_iter().map(|row| row.into_iter().map(types::stored).collect());
        Ok((result.tag, rows.collect()))
    }
}

fn description(fields: &[FieldInfo]) -> Backend {
    match fields {
        [] => Backend::NoData(NoData::new()),
        _ => Backend::RowDescription(RowDescription::new(fields.iter().map(Into::into).collect())),
    }
}

fn no_portal(name: &str) -> SqlError {
    SqlError::new("34000", format!("cannot find portal {name:?}"))
}

/// Applies the startup parameters. An invalid value of one of PostgreSQL's own parameters is
/// ignored, unless it is passed in `options`. `ParameterStatus` reports the effective values.
fn apply_startup_parameters(
    statements: &Statements,
    parameters: BTreeMap<String, String>,
) -> Result<()> {
    let set = |name: &str, value: &str| {
        let (name, value) = (name.replace('"', "\"\""), value.replace('\'', "''"));
        statements.execute(&format!("SET \"{name}\" = '{value}'"))
    };
    for (name, value) in parameters {
        if name == "options" {
            for (name, value) in options(&value) {
                set(&name, &value)?;
            }
        } else {
            let result = set(&name, &value);
            if name.starts_with("tenure.") {
                result?;
            }
        }
    }
    Ok(())
}

/// Parses `-c name=value --name=value`, where `\` escapes a space.
fn options(text: &str) -> Vec<(String, String)> {
    let (mut words, mut is_escaped) = (vec![String::new()], false);
    for c in text.chars() {
        match c {
            '\\' if !is_escaped => is_escaped = true,
            c if c.is_whitespace() && !is_escaped => words.push(String::new()),
            c => {
                is_escaped = false;
                if let Some(word) = words.last_mut() {
                    word.push(c);
                }
            }
        }
    }
    let words = words.iter().map(|word| word.trim_start_matches("--"));
    let words = words.map(|word| word.strip_prefix("-c").unwrap_or(word));
    let pairs = words.filter_map(|word| word.split_once('='));
    pairs.map(|(name, value)| (name.replace('-', "_"), value.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::options;

    #[test]
    fn startup_options_are_parsed_into_parameters() {
        let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        assert_eq!(
            options(
                "-c tenure.read_consistency=eventual  -csearch_path=a,\\ b --statement-timeout=5s"
            ),
            [
                pair("tenure.read_consistency", "eventual"),
                pair("search_path", "a, b"),
                pair("statement_timeout", "5s")
            ]
        );
    }
}
