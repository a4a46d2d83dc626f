//! `tenure exec`: executes administrative statements.

use std::io::{self, IsTerminal};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;
use std::{iter, thread};

use serde_json::{Map, Value, json};
use tenure::base::{Status, interrupt};
use tenure::node::Node;
use tenure::statements::{Column, SqlValue, StatementResult, Statements};

use crate::context::Context;
use crate::error::{Error, Exit, Result};
use crate::files::claim_stdin;
use crate::name::Name;
use crate::output::{Output, notice};
use crate::{signals, time};

/// How often to check which catalog hosts a slow statement is waiting for.
const LAG_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The statements that consist of one word.
const SINGLE_WORDS: [&str; 3] = ["BEGIN", "COMMIT", "ROLLBACK"];
/// The columns whose values are free-form names. These values are escaped, like the names that
/// every other command prints.
const NAME_COLUMNS: [&str; 7] =
    ["id", "key", "lease_key", "metadata", "name", "parent", "schedule"];

const DETAILS: &str = "\
Execution stops at the first error. Examples:
  tenure exec 'SHOW LOCKS'
  tenure exec \"SHOW WAITERS LIKE 'orders/%'\"
  tenure exec 'DRAIN NODE db-1'";

#[derive(clap::Args)]
#[command(after_help = DETAILS)]
pub struct Args {
    /// One statement per argument [default: one per line of standard input]
    #[arg(value_name = "STATEMENT")]
    statements: Vec<String>,
}

pub fn run(args: Args, context: &Context) -> Result<Exit> {
    let client = context.connect()?;
    let session = Statements::new(&client);
    let statements = join_unquoted(args.statements);
    let is_script = statements.len() != 1;
    let execute = |text: Result<String>| {
        let text = text?;
        signals::check()?;
        let result = execute_reporting_lag(&client, &session, &text).inspect_err(|_| {
            if signals::check().is_err() {
                notice("interrupted: the statement may still take effect; check SHOW CHANGES");
            } else if is_script {
                notice(format_args!("stopped at this statement: {}", text.trim()));
            }
        })?;
        print(&result, &context.out)
    };
    if statements.is_empty() {
        input_lines()?.try_for_each(execute)?;
    } else {
        statements.into_iter().map(Ok).try_for_each(execute)?;
    }
    match session.transaction_state() {
        None => Ok(Exit::SUCCESS),
        Some(_) => Err(Error::failed(
            "transaction",
            "cannot apply the transaction: COMMIT is missing, so its statements were discarded",
        )),
    }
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

/// Returns the lines of standard input, without blank lines and comments.
fn input_lines() -> Result<impl Iterator<Item = Result<String>>> {
    claim_stdin()?;
    if io::stdin().is_terminal() {
        notice("enter one statement per line; press Ctrl-D to exit");
    }
    let failed = |error: io::Error| Error::io("read standard input", &error);
    // A read cannot be interrupted, so a separate thread reads the input.
    let (sender, lines) = mpsc::sync_channel(0);
    let read = move || io::stdin().lines().try_for_each(|line| sender.send(line));
    thread::Builder::new().spawn(read).map_err(failed)?;
    let next = move || match interrupt::receive(&lines) {
        Ok(line) => Some(line.map_err(failed)),
        Err(error) if error.status() == Status::Closed => None,
        Err(_) => Some(Err(Error::Interrupted)),
    };
    let is_blank = |line: &String| line.trim().is_empty() || line.trim_start().starts_with("--");
    Ok(iter::from_fn(next).filter(move |line| !line.as_ref().is_ok_and(is_blank)))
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
