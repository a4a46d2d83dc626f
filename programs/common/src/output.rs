//! Results go to standard output, as text or as JSON lines. Progress and errors go to standard
//! error. Control characters are escaped, because much of the text comes from other clients.

use std::cell::Cell;
use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use serde::Serialize;
use serde_json::{Value, json};
use tenure::base::escape::printable;

use crate::error::{Error, Result};
use crate::table::{Aligner, Table};

/// Minimum interval between progress lines if standard error is not a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Moves a terminal's cursor to the start of the line, and erases the line.
const ERASE_LINE: &str = "\r\x1b[K";

/// Standard output and standard error of one command.
///
/// The methods that print results fail if standard output cannot be written.
pub struct Output {
    json: bool,
    is_stdout_reserved: Cell<bool>,
    last_progress: Cell<Option<Instant>>,
}

impl Output {
    /// Creates an output for text or, if `json` is set, for JSON.
    pub fn new(json: bool) -> Output {
        Output { json, is_stdout_reserved: Cell::new(false), last_progress: Cell::new(None) }
    }

    /// Sends further results to standard error, because standard output carries a file.
    pub fn reserve_stdout(&self) {
        self.is_stdout_reserved.set(true);
    }

    /// Returns whether `--json` was given.
    pub fn is_json(&self) -> bool {
        self.json
    }

    /// Prints one result: `value` as JSON, or else one line of `text`.
    pub fn value(&self, value: &impl Serialize, text: impl Display) -> Result<()> {
        self.lines(value, [text])
    }

    /// Prints one result: `value` as JSON, or else `lines`.
    pub fn lines(
        &self,
        value: &impl Serialize,
        lines: impl IntoIterator<Item = impl Display>,
    ) -> Result<()> {
        if self.json {
            self.raw(serde_json::to_string(value)? + "\n")
        } else {
            lines.into_iter().try_for_each(|line| self.text(line))
        }
    }

    /// Prints one line, unless the output is JSON.
    pub fn text(&self, line: impl Display) -> Result<()> {
        if self.json { Ok(()) } else { self.raw(printable(&line.to_string()) + "\n") }
    }

    /// Prints each row as JSON, or else a table of the fields in `columns`. A table without rows is
    /// replaced by the line `empty`.
    pub fn table(
        &self,
        rows: impl IntoIterator<Item = impl Serialize>,
        columns: &[&str],
        empty: &str,
    ) -> Result<()> {
        let mut table = Table::new(self, columns);
        rows.into_iter().try_for_each(|row| table.push(&row))?;
        table.finish(empty)
    }

    /// Prints trusted text exactly as it is.
    pub fn raw(&self, text: impl AsRef<[u8]>) -> Result<()> {
        self.progress_done();
        if self.is_stdout_reserved.get() {
            write_stderr(&String::from_utf8_lossy(text.as_ref()));
            return Ok(());
        }
        let mut stdout = io::stdout().lock();
        stdout.write_all(text.as_ref()).and_then(|()| stdout.flush()).map_err(|error| {
            match error.kind() {
                io::ErrorKind::BrokenPipe => Error::BrokenPipe,
                _ => Error::io("write to standard output", &error),
            }
        })
    }

    /// Shows the progress of a long operation. On a terminal, each call rewrites the same line.
    /// Unlike an error, the line does not start with `tenure:`.
    pub fn progress(&self, text: impl Display) {
        let text = printable(&text.to_string());
        if io::stderr().is_terminal() {
            write_stderr(&format!("{ERASE_LINE}{text}"));
        } else if self.last_progress.get().is_none_or(|at| at.elapsed() >= PROGRESS_INTERVAL) {
            write_stderr(&format!("{text}\n"));
        } else {
            return;
        }
        self.last_progress.set(Some(Instant::now()));
    }

    /// Erases the progress line. The methods that print results and errors call this first.
    pub fn progress_done(&self) {
        if self.last_progress.take().is_some() && io::stderr().is_terminal() {
            write_stderr(ERASE_LINE);
        }
    }

    /// Prints an error or a warning on standard error. `code` identifies it in JSON output.
    pub fn error(&self, code: &str, message: impl Display) {
        self.progress_done();
        if self.json {
            let error = json!({ "error": code, "message": message.to_string() });
            write_stderr(&format!("{error}\n"));
        } else {
            notice(message);
        }
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        self.progress_done();
    }
}

/// Prints a remark for a human reader on standard error.
pub fn notice(text: impl Display) {
    write_stderr(&format!("tenure: {}\n", printable(&text.to_string())));
}

fn write_stderr(text: &str) {
    // There is nowhere to report a failure.
    let _ = io::stderr().write_all(text.as_bytes());
}

/// Returns the heading and the rows of a table that shows the fields in `columns`.
///
/// # Errors
/// If a row cannot be serialized.
pub fn table_lines(rows: &[impl Serialize], columns: &[&str]) -> Result<Vec<String>> {
    let mut cells: Vec<Vec<String>> = vec![columns.iter().map(|c| c.to_uppercase()).collect()];
    for row in rows {
        let row = serde_json::to_value(row)?;
        cells.push(columns.iter().map(|column| cell(&row[column])).collect());
    }
    Ok(align(&cells))
}

/// Pads the cells so that they form columns.
pub fn align(rows: &[Vec<String>]) -> Vec<String> {
    let (mut aligner, mut lines) = (Aligner::new(rows.first().map_or(0, Vec::len)), Vec::new());
    rows.iter().for_each(|row| aligner.push(row.iter().map(|cell| printable(cell))));
    aligner.take(&mut lines);
    String::from_utf8_lossy(&lines).lines().map(str::to_owned).collect()
}

/// Formats a value for a table.
pub fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::Bool(true) => "yes".to_owned(),
        Value::Bool(false) => "no".to_owned(),
        Value::Number(number) => match number.as_f64() {
            Some(fraction) if number.is_f64() => format!("{fraction:.1}"),
            _ => number.to_string(),
        },
        Value::String(text) => printable(text),
        Value::Array(_) | Value::Object(_) => printable(&value.to_string()),
    }
}
