//! `tenure exec`: executes administrative statements.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;
use std::{iter, thread};

use serde_json::{Map, Value, json};
use tenure::base::text::excerpt;
use tenure::base::user_file::UserFile;
use tenure::base::{Status, interrupt};
use tenure::node::Node;
use tenure::statements::{
    Column, ScriptStatement, SqlValue, Statement, StatementResult, Statements, is_terminated,
    parse_script,
};

use crate::context::Context;
use crate::error::{Error, Exit, Result};
use crate::files::{InputFile, claim_stdin};
use crate::name::Name;
use crate::output::{Output, notice};
use crate::{signals, time};

/// How often to check which catalog hosts a slow statement is waiting for.
const LAG_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The longest script in bytes. It is held in memory, to be parsed before any of it runs.
const SCRIPT_MAX: usize = 16 << 20;
/// The statements that consist of one word.
const SINGLE_WORDS: [&str; 3] = ["BEGIN", "COMMIT", "ROLLBACK"];
/// The columns whose values are free-form names. These values are escaped, like the names that
/// every other command prints.
const NAME_COLUMNS: [&str; 7] =
    ["id", "key", "lease_key", "metadata", "name", "parent", "schedule"];

const DETAILS: &str = "\
A statement ends at a semicolon, or at the end of a line if the next line does
not continue it. All statements are parsed before the first is executed, and
execution stops at the first error. Examples:
  tenure exec 'SHOW LOCKS'
  tenure exec \"SHOW WAITERS LIKE 'orders/%'\"
  tenure exec 'DRAIN NODE db-1'";

#[derive(clap::Args)]
#[command(after_help = DETAILS)]
pub struct Args {
    /// One or more whole statements per argument [default: standard input]
    #[arg(value_name = "STATEMENT")]
    statements: Vec<String>,
}

pub fn run(args: Args, context: &Context) -> Result<Exit> {
    let client = context.connect()?;
    let session = Statements::new(&client);
    let execute = |Script { statements, .. }: Script<'_>| {
        statements.iter().try_for_each(|text| {
            signals::check()?;
            let result = execute_reporting_lag(&client, &session, text).inspect_err(|_| {
                if signals::check().is_err() {
                    notice("interrupted: the statement may still take effect; check SHOW CHANGES");
                } else if statements.len() > 1 {
                    notice(format_args!("stopped at this statement: {}", excerpt(text.trim())));
                }
            })?;
            print(&result, &context.out)
        })
    };
    if args.statements.is_empty() && io::stdin().is_terminal() {
        typed_scripts()?.try_for_each(|script| execute(Script::parse(&[script?])?))?;
        return match session.transaction_state() {
            None => Ok(Exit::SUCCESS),
            Some(_) => Err(missing_commit("its statements were discarded")),
        };
    }
    let texts = if args.statements.is_empty() {
        let script = || [InputFile::from(OsString::from("-")).read_text(SCRIPT_MAX)];
        in_background(script)?.collect::<Result<_>>()?
    } else if args.statements.iter().any(|argument| argument.trim().is_empty()) {
        return Err(Error::usage("cannot execute an empty argument; expected a statement"));
    } else {
        join_unquoted(args.statements)
    };
    let script = Script::parse(&texts)?;
    if script.ends_in_transaction {
        return Err(missing_commit("nothing was executed"));
    }
    execute(script)?;
    Ok(Exit::SUCCESS)
}

/// Statements without a syntax error. Only their texts are kept, because a parsed statement can be
/// dozens of times as large.
#[derive(Default)]
struct Script<'a> {
    statements: Vec<&'a str>,
    ends_in_transaction: bool,
}

impl Script<'_> {
    fn parse(texts: &[String]) -> Result<Script<'_>> {
        let mut script = Script::default();
        for parsed in texts.iter().flat_map(|text| parse_script(text)) {
            let ScriptStatement { text, statement } =
                parsed.map_err(|error| Error::Library(error.into()))?;
            match statement {
                Statement::Begin { .. } => script.ends_in_transaction = true,
                Statement::Commit | Statement::Rollback => script.ends_in_transaction = false,
                _ => {}
            }
            script.statements.push(text);
        }
        Ok(script)
    }
}

fn missing_commit(effect: &str) -> Error {
    let message = format!("cannot apply the transaction: COMMIT is missing, so {effect}");
    Error::failed("transaction", message)
}

/// Joins the arguments into one statement if the user omitted the quotes, as in `tenure exec SHOW
/// LOCKS`.
fn join_unquoted(arguments: Vec<String>) -> Vec<String> {
    let is_keyword = |word: &String| {
        word.chars().all(char::is_alphabetic)
            && !SINGLE_WORDS.iter().any(|statement| word.eq_ignore_ascii_case(statement))
    };
    if arguments.first().is_some_and(is_keyword) { vec![arguments.join(" ")] } else { arguments }
}

/// Returns what is typed at the terminal, up to each line that ends with a semicolon. Without one,
/// the next line could still change the statement.
fn typed_scripts() -> Result<impl Iterator<Item = Result<String>>> {
    claim_stdin()?;
    notice("end each statement with a semicolon; press Ctrl-D to exit");
    let mut lines = in_background(|| iter::from_fn(|| typed_line().transpose()))?;
    Ok(iter::from_fn(move || {
        let mut script = String::new();
        loop {
            let line = match lines.next() {
                Some(Ok(line)) => line,
                None => return (!script.is_empty()).then_some(Ok(script)),
                failure => return failure,
            };
            script += &line;
            if script.len() > SCRIPT_MAX {
                let limit = SCRIPT_MAX >> 20;
                let message = format!("cannot read a statement: no semicolon within {limit} MiB");
                return Some(Err(Error::usage(message)));
            }
            // No other line can end the script, so a pasted file is not scanned again at each line.
            if (line.contains(';') || line.contains("*/")) && is_terminated(&script) {
                return Some(Ok(script));
            }
        }
    }))
}

/// Returns `None` at the end of the input.
fn typed_line() -> Result<Option<String>> {
    let line = UserFile::read_line(io::stdin().lock(), "standard input")?.text()?;
    Ok(Some(line).filter(|line| !line.is_empty()))
}

/// Reads standard input in another thread, because a signal cannot interrupt a read.
fn in_background<I: IntoIterator<Item = Result<String>>>(
    read: impl FnOnce() -> I + Send + 'static,
) -> Result<impl Iterator<Item = Result<String>>> {
    let (sender, texts) = mpsc::sync_channel(0);
    let send = move || read().into_iter().all(|text| sender.send(text).is_ok());
    thread::Builder::new().spawn(send).map_err(|error| Error::io("read standard input", &error))?;
    Ok(iter::from_fn(move || match interrupt::receive(&texts) {
        Ok(text) => Some(text),
        Err(error) if error.status() == Status::Closed => None,
        Err(_) => Some(Err(Error::Interrupted)),
    }))
}

fn execute_reporting_lag(node: &Node, session: &Statements, text: &str) -> Result<StatementResult> {
    let (_running, finished) = mpsc::channel();
    let observer = Statements::new(node);
    // The lag report is only informational, so the statement runs even if the thread cannot start.
    let _ = thread::Builder::new().spawn(move || report_lagging_hosts(&observer, &finished));
    session.execute(text).map_err(|error| Error::Library(error.into()))
}

/// Reports, at most once, the catalog hosts that a slow statement is waiting for.
fn report_lagging_hosts(observer: &Statements, finished: &Receiver<()>) {
    let runs_after = |time| finished.recv_timeout(time) == Err(RecvTimeoutError::Timeout);
    while runs_after(LAG_POLL_INTERVAL) {
        let changes = observer.execute("SHOW CHANGES").map(|result| rows(&result).collect());
        let changes: Vec<_> = changes.unwrap_or_default();
        let mut pending = changes.iter().filter_map(|row| row.get("pending_hosts")?.as_str());
        if let Some(hosts) = pending.find(|hosts| !hosts.is_empty())
            && runs_after(Duration::ZERO)
        {
            return notice(format_args!("waiting for {hosts} to apply a catalog change"));
        }
    }
}

fn print(result: &StatementResult, out: &Output) -> Result<()> {
    result.notice.iter().for_each(notice);
    if result.columns.is_empty() {
        return out.value(&json!({ "tag": result.tag }), result.tag);
    }
    let columns: Vec<_> = result.columns.iter().map(|column| column.name).collect();
    out.table(rows(result), &columns, "no rows")
}

fn rows(result: &StatementResult) -> impl Iterator<Item = Map<String, Value>> {
    let field = |(column, value): (&Column, &SqlValue)| {
        let value = match value {
            SqlValue::Timestamp(unix_ms) => json!(time::utc_time(*unix_ms)),
            SqlValue::Text(text) if NAME_COLUMNS.contains(&column.name) => {
                json!(Name::new(SqlValue::decode_text(text)))
            }
            value => json!(value),
        };
        (column.name.to_owned(), value)
    };
    result.rows.iter().map(move |row| result.columns.iter().zip(row).map(field).collect())
}
