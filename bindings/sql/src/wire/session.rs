//! [`Session`]: the messages of one user, one after the other.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use tenure::admin::{BlockStage, Statements};

use super::channel::{Channel, MESSAGE_MAX};
use super::clients::ClientEntry;
use super::message::{Binding, ClientMessage, Field, ServerMessage, Target};
use super::server::Server;
use super::split;
use super::startup::Login;
use super::statement::{Action, Answer, ClusterRows, ParsedStatement};
use super::values::{Format, check_format, decode, encode, size};
use crate::engine::{ColumnDescription, Limits, PgValue, SessionView, SqlError};

/// Longest time of a query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest time in which a client in a block says nothing.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(60);
/// Memory of a query, bytes.
const QUERY_MEMORY: u64 = 256 << 20;
/// Most rows of a table that a query reads.
const TABLE_ROWS: usize = 100_000;
/// Most prepared statements of a session.
const STATEMENTS_MAX: usize = 1_000;
/// Most portals of a session: each may keep the rows of a query.
const PORTALS_MAX: usize = 16;

/// Parameters whose values clients are told, at the beginning and after each change.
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

/// Reason for which a message was not answered.
enum Failure {
    /// The connection has ended.
    Connection(io::Error),
    /// The client is told, and goes on.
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

/// A statement with its parameters, and the rows that were not yet asked for.
struct Portal {
    statement: Arc<ParsedStatement>,
    parameters: Vec<PgValue>,
    formats: Vec<Format>,
    /// Answer that is under way.
    answer: Option<(&'static str, std::vec::IntoIter<Vec<PgValue>>)>,
}

impl Portal {
    fn keeps_rows(&self) -> bool {
        self.answer.as_ref().is_some_and(|(_, rows)| rows.len() > 0)
    }
}

/// Conversation with one user.
pub struct Session<'s> {
    server: &'s Server,
    entry: &'s ClientEntry,
    channel: Channel,
    statements: Arc<Statements>,
    view: SessionView,
    prepared: BTreeMap<String, Arc<ParsedStatement>>,
    portals: BTreeMap<String, Portal>,
    /// Values that the client was told, in the order of [`REPORTED`].
    reported: Vec<Option<String>>,
    /// A message has failed: those up to the next `Sync` are left out.
    is_skipping: bool,
}

impl<'s> Session<'s> {
    /// Begins a session.
    pub fn new(
        server: &'s Server,
        entry: &'s ClientEntry,
        channel: Channel,
        login: Login,
    ) -> Session<'s> {
        let statements = Arc::new(Statements::of_class(&server.node, login.class));
        let (asked, user) = (Arc::clone(&statements), login.user.clone());
        let settings = move |name: &str| match name.to_ascii_lowercase().as_str() {
            "in_hot_standby" | "is_superuser" => Some("off".to_owned()),
            "session_authorization" => Some(user.clone()),
            name => asked.parameter(name),
        };
        let view = SessionView {
            user: login.user,
            database: login.database,
            settings: Arc::new(settings),
        };
        Session {
            server,
            entry,
            channel,
            statements,
            view,
            prepared: BTreeMap::new(),
            portals: BTreeMap::new(),
            reported: vec![None; REPORTED.len()],
            is_skipping: false,
        }
    }

    /// Sets the parameters that the client wants, and answers until the connection ends.
    pub fn run(mut self, parameters: Vec<(String, String)>) {
        if let Err(error) = set_at_start(&self.statements, parameters) {
            return self.channel.end(&error);
        }
        let error = match self.converse() {
            _ if self.server.clients.is_stopping() => SqlError::new("57P01", "the server stops"),
            Err(error) if error.kind() == ErrorKind::TimedOut => {
                let text = format!("the block was idle for {} s", BLOCK_TIMEOUT.as_secs());
                SqlError::new("25P03", text)
            }
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                SqlError::new("08P01", error.to_string())
            }
            Ok(()) | Err(_) => return,
        };
        self.channel.end(&error);
    }

    fn converse(&mut self) -> io::Result<()> {
        self.report_parameters()?;
        self.ready()?;
        loop {
            let in_block = self.statements.block().is_some();
            self.channel.set_deadline(in_block.then(|| Instant::now() + BLOCK_TIMEOUT));
            match self.channel.read(MESSAGE_MAX)? {
                None | Some(ClientMessage::Terminate) => return Ok(()),
                Some(message) => self.answer(message)?,
            }
        }
    }

    fn answer(&mut self, message: ClientMessage) -> io::Result<()> {
        if message == ClientMessage::Sync {
            self.is_skipping = false;
            return self.ready();
        }
        if self.is_skipping {
            return Ok(());
        }
        let is_query = matches!(message, ClientMessage::Query(_));
        let done = match message {
            ClientMessage::Query(text) => self.simple(&text),
            ClientMessage::Parse { name, text, types } => self.parse(name, &text, &types),
            ClientMessage::Bind(binding) => self.bind(binding),
            ClientMessage::Describe { target, name } => self.describe(target, &name),
            ClientMessage::Execute { portal, rows } => self.execute(portal, rows as usize),
            ClientMessage::Close { target, name } => self.close(target, &name),
            ClientMessage::Flush => self.channel.flush().map_err(Failure::from),
            // Rest of a COPY that was refused.
            ClientMessage::Copy => Ok(()),
            ClientMessage::Password(_) | ClientMessage::Sync | ClientMessage::Terminate => {
                return Err(io::Error::new(ErrorKind::InvalidData, "no message for a session"));
            }
        };
        match done {
            Ok(()) => {}
            Err(Failure::Connection(error)) => return Err(error),
            Err(Failure::Statement(error)) => {
                self.statements.fail_block();
                self.channel.put_error("ERROR", &error)?;
                self.is_skipping = !is_query;
            }
        }
        if is_query { self.ready() } else { Ok(()) }
    }

    /// Tells the client that it may go on.
    fn ready(&mut self) -> io::Result<()> {
        let status = match self.statements.block() {
            None => {
                self.portals.clear();
                b'I'
            }
            Some(BlockStage::Open) => b'T',
            Some(BlockStage::Failed | BlockStage::InDoubt) => b'E',
        };
        self.channel.put(&ServerMessage::Ready(status))?;
        self.channel.flush()
    }

    fn report_parameters(&mut self) -> io::Result<()> {
        for (name, told) in REPORTED.iter().zip(&mut self.reported) {
            let value = (self.view.settings)(name).unwrap_or_default();
            if told.as_ref() != Some(&value) {
                self.channel.put(&ServerMessage::Parameter(name, &value))?;
                *told = Some(value);
            }
        }
        Ok(())
    }

    /// Carries out the statements of one text. Definitions among them happen together.
    fn simple(&mut self, text: &str) -> Result<(), Failure> {
        let texts = split::statements(text);
        if texts.is_empty() {
            self.channel.put(&ServerMessage::NoStatement)?;
        }
        let is_whole = self.statements.block().is_none() && are_definitions(&texts);
        if is_whole {
            self.statements.execute("BEGIN").map_err(SqlError::from)?;
        }
        let done = texts.into_iter().try_for_each(|(begin, statement)| {
            self.simple_statement(statement).map_err(|failure| match failure {
                Failure::Statement(error) => Failure::Statement(error.moved(&text[..begin])),
                Failure::Connection(error) => Failure::Connection(error),
            })
        });
        if is_whole {
            let end = if done.is_ok() { "COMMIT" } else { "ROLLBACK" };
            let ended = self.statements.execute(end).map_err(SqlError::from)?;
            if let Some(notice) = ended.notice {
                self.channel.put_warning(&notice)?;
            }
        }
        done
    }

    fn simple_statement(&mut self, text: &str) -> Result<(), Failure> {
        let (engine, statements) = (&self.server.engine, &self.statements);
        let statement = ParsedStatement::parse(text, &[], engine, statements)?;
        if !statement.parameters.is_empty() {
            return Err(SqlError::new("42P02", "there is no parameter $1").into());
        }
        let answer = self.carry_out(&statement, &[])?;
        let formats = vec![Format::Text; statement.columns.len()];
        if !statement.columns.is_empty() || matches!(statement.action, Action::Query(_)) {
            self.put_columns(&statement.columns, &formats)?;
        }
        let count = answer.rows.len();
        for row in answer.rows {
            self.put_row(&row, &statement.columns, &formats)?;
        }
        self.complete(answer.tag, count)
    }

    fn put_row(
        &mut self,
        row: &[PgValue],
        columns: &[ColumnDescription],
        formats: &[Format],
    ) -> Result<(), Failure> {
        let mut bytes = BytesMut::new();
        for ((value, column), format) in row.iter().zip(columns).zip(formats) {
            encode(value, column.kind, *format, &mut bytes)?;
        }
        Ok(self.channel.put(&ServerMessage::Row(columns.len(), &bytes))?)
    }

    fn complete(&mut self, tag: &str, rows: usize) -> Result<(), Failure> {
        let tag = if tag == "SELECT" { format!("SELECT {rows}") } else { tag.to_owned() };
        Ok(self.channel.put(&ServerMessage::Complete(&tag))?)
    }

    /// Carries out a statement. Its warning is sent at once, its rows are not.
    fn carry_out(
        &mut self,
        statement: &ParsedStatement,
        parameters: &[PgValue],
    ) -> Result<Answer, Failure> {
        let cancel = self.entry.begin();
        let deadline = Instant::now() + self.query_timeout();
        let turn = || {
            self.entry.turn(&cancel, deadline).ok_or_else(|| {
                let reason = if cancel.is_cancelled() { "user request" } else { "its timeout" };
                SqlError::new("57014", format!("canceling statement due to {reason}"))
            })
        };
        let answer = match &statement.action {
            Action::Nothing => Answer::default(),
            Action::Done(tag) => Answer { tag, ..Answer::default() },
            Action::Deallocate(name) => {
                match name {
                    Some(name) => drop(self.prepared.remove(name)),
                    None => self.prepared.clear(),
                }
                Answer { tag: "DEALLOCATE", ..Answer::default() }
            }
            Action::Query(prepared) => {
                self.statements.begin_query().map_err(SqlError::from)?;
                let _turn = turn()?;
                // Portals that are read in parts keep their rows.
                let kept = self.portals.values().filter(|portal| portal.keeps_rows()).count();
                let memory_bytes = QUERY_MEMORY / (1 + kept as u64);
                let limits = Limits { deadline, memory_bytes, table_rows: TABLE_ROWS };
                let source = ClusterRows(&self.statements);
                let engine = &self.server.engine;
                let rows =
                    engine.run(prepared, parameters, &source, &self.view, &cancel, &limits)?;
                Answer { tag: "SELECT", rows, notice: None }
            }
            Action::Command(text) => {
                let _turn = if statement.columns.is_empty() { None } else { Some(turn()?) };
                self.statements.execute(text).map_err(SqlError::from)?.into()
            }
        };
        if answer.tag == "DISCARD ALL" {
            self.prepared.clear();
        }
        if let Some(notice) = &answer.notice {
            self.channel.put_warning(notice)?;
        }
        if let Action::Command(_) = statement.action {
            self.report_parameters()?;
        }
        Ok(answer)
    }

    fn query_timeout(&self) -> Duration {
        let wanted = self.statements.parameter("statement_timeout");
        let wanted = wanted.and_then(|ms| ms.parse().ok()).filter(|ms| *ms > 0);
        wanted.map_or(QUERY_TIMEOUT, |ms| Duration::from_millis(ms).min(QUERY_TIMEOUT))
    }

    fn parse(&mut self, name: String, text: &str, types: &[u32]) -> Result<(), Failure> {
        if !name.is_empty() && self.prepared.contains_key(&name) {
            let text = format!("there is a prepared statement {name:?} already");
            return Err(SqlError::new("42P05", text).into());
        }
        if self.prepared.len() >= STATEMENTS_MAX {
            let text = format!("there are {STATEMENTS_MAX} prepared statements: DEALLOCATE some");
            return Err(SqlError::new("54000", text).into());
        }
        let (engine, statements) = (&self.server.engine, &self.statements);
        let statement = ParsedStatement::parse(text, types, engine, statements)?;
        self.prepared.insert(name, Arc::new(statement));
        Ok(self.channel.put(&ServerMessage::ParseComplete)?)
    }

    fn statement(&self, name: &str) -> Result<Arc<ParsedStatement>, SqlError> {
        let found = self.prepared.get(name).map(Arc::clone);
        found.ok_or_else(|| {
            SqlError::new("26000", format!("there is no prepared statement {name:?}"))
        })
    }

    fn bind(&mut self, bind: Binding) -> Result<(), Failure> {
        let name = bind.portal;
        let statement = self.statement(&bind.statement)?;
        let (wanted, given) = (statement.parameters.len(), bind.parameters.len());
        if wanted != given {
            let text = format!("the statement has {wanted} parameters, and {given} are given");
            return Err(SqlError::new("08P01", text).into());
        }
        if !name.is_empty() && self.portals.contains_key(&name) {
            return Err(
                SqlError::new("42P03", format!("there is a cursor {name:?} already")).into()
            );
        }
        if self.portals.len() >= PORTALS_MAX {
            return Err(SqlError::new("54000", format!("{PORTALS_MAX} cursors are open")).into());
        }
        let given = bind.parameters.iter().zip(&statement.parameters).enumerate();
        let parameters = given.map(|(at, (bytes, kind))| {
            let format = Format::of(&bind.parameter_formats, at)?;
            decode(bytes.as_deref(), *kind, format)
        });
        let parameters = parameters.collect::<Result<_, _>>()?;
        let formats = statement.columns.iter().enumerate().map(|(at, column)| {
            let format = Format::of(&bind.result_formats, at)?;
            check_format(column.kind, format).map(|()| format)
        });
        let formats = formats.collect::<Result<_, SqlError>>()?;
        self.portals.insert(name, Portal { statement, parameters, formats, answer: None });
        Ok(self.channel.put(&ServerMessage::BindComplete)?)
    }

    fn describe(&mut self, target: Target, name: &str) -> Result<(), Failure> {
        let (statement, formats) = match target {
            Target::Statement => {
                let statement = self.statement(name)?;
                let types: Vec<u32> = statement.parameters.iter().map(|kind| kind.oid()).collect();
                self.channel.put(&ServerMessage::ParameterTypes(&types))?;
                let formats = vec![Format::Text; statement.columns.len()];
                (statement, formats)
            }
            Target::Portal => {
                let portal = self.portals.get(name).ok_or_else(|| no_portal(name))?;
                (Arc::clone(&portal.statement), portal.formats.clone())
            }
        };
        if statement.columns.is_empty() && !matches!(statement.action, Action::Query(_)) {
            return Ok(self.channel.put(&ServerMessage::NoColumns)?);
        }
        Ok(self.put_columns(&statement.columns, &formats)?)
    }

    fn put_columns(&mut self, columns: &[ColumnDescription], formats: &[Format]) -> io::Result<()> {
        let fields = columns.iter().zip(formats).map(|(column, format)| Field {
            name: &column.name,
            oid: column.kind.oid(),
            size: size(column.kind),
            format: *format as i16,
        });
        let fields: Vec<Field<'_>> = fields.collect();
        self.channel.put(&ServerMessage::Columns(&fields))
    }

    /// Sends at most `most` rows of a portal; 0 for all.
    fn execute(&mut self, name: String, most: usize) -> Result<(), Failure> {
        let mut portal = self.portals.remove(&name).ok_or_else(|| no_portal(&name))?;
        if let Action::Nothing = portal.statement.action {
            return Ok(self.channel.put(&ServerMessage::NoStatement)?);
        }
        let (tag, mut rows) = match portal.answer.take() {
            Some(answer) => answer,
            None => {
                let answer = self.carry_out(&portal.statement, &portal.parameters)?;
                (answer.tag, answer.rows.into_iter())
            }
        };
        let mut count = 0;
        for row in rows.by_ref().take(if most == 0 { usize::MAX } else { most }) {
            self.put_row(&row, &portal.statement.columns, &portal.formats)?;
            count += 1;
        }
        if rows.len() > 0 {
            self.channel.put(&ServerMessage::Suspended)?;
        } else {
            self.complete(tag, count)?;
        }
        portal.answer = Some((tag, rows));
        self.portals.insert(name, portal);
        Ok(())
    }

    fn close(&mut self, target: Target, name: &str) -> Result<(), Failure> {
        match target {
            Target::Statement => drop(self.prepared.remove(name)),
            Target::Portal => drop(self.portals.remove(name)),
        }
        Ok(self.channel.put(&ServerMessage::CloseComplete)?)
    }
}

fn no_portal(name: &str) -> SqlError {
    SqlError::new("34000", format!("there is no cursor {name:?}"))
}

/// Returns whether a text has several statements, with definitions among them and no block.
fn are_definitions(texts: &[(usize, &str)]) -> bool {
    let begins = |verbs: &[&str]| {
        texts.iter().any(|(_, text)| {
            let verb = text.split(|c: char| !c.is_ascii_alphabetic()).next().unwrap_or_default();
            verbs.iter().any(|known| known.eq_ignore_ascii_case(verb))
        })
    };
    let blocks = ["BEGIN", "START", "COMMIT", "END", "ROLLBACK", "SAVEPOINT", "DISCARD"];
    texts.len() > 1 && begins(&["CREATE", "ALTER", "DROP"]) && !begins(&blocks)
}

/// Sets what a client wants from the beginning. Values of PostgreSQL's own parameters are wishes:
/// the client is told which ones it has.
fn set_at_start(
    statements: &Statements,
    parameters: Vec<(String, String)>,
) -> Result<(), SqlError> {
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
            let done = set(&name, &value);
            if name.starts_with("tenure.") {
                done?;
            }
        }
    }
    Ok(())
}

/// Reads `-c name=value --name=value`, in which `\` keeps a space.
fn options(text: &str) -> Vec<(String, String)> {
    let (mut words, mut is_kept) = (vec![String::new()], false);
    for c in text.chars() {
        match c {
            '\\' if !is_kept => is_kept = true,
            c if c.is_whitespace() && !is_kept => words.push(String::new()),
            c => {
                is_kept = false;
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
    use super::{are_definitions, options};
    use crate::wire::split::statements;

    #[test]
    fn options_of_the_command_line_are_parameters() {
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

    #[test]
    fn definitions_of_one_text_are_one_block() {
        assert!(are_definitions(&statements("create collection a as 'b'; SELECT 1")));
        assert!(!are_definitions(&statements("CREATE COLLECTION a AS 'b'")));
        assert!(!are_definitions(&statements("BEGIN; DROP COLLECTION a; COMMIT")));
        assert!(!are_definitions(&statements("SHOW LOCKS; SHOW MEMBERS")));
    }
}
