//! The `tenure` command, as a library. The native program and the Python wheel both call [`run`].
//!
//! Each module in `commands` defines the arguments of one command and a function that runs it.
//! The other modules are shared, so that all commands treat settings, names, output, errors and
//! signals alike.

mod commands;
mod context;
mod error;
mod files;
mod job;
mod logging;
mod name;
mod os;
mod output;
mod parser;
mod settings;
mod signals;
mod time;
mod wait;

use std::ffi::OsString;

use crate::context::Context;
use crate::error::{Error, Exit, Result};
use crate::output::Output;
use crate::parser::Invocation;

/// Runs a command line, whose first element is the program's name, and returns the exit status.
///
/// Call it once, from a process that has no other threads. It installs signal handlers and may
/// fork. If a signal interrupts the command, the process terminates with that signal.
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> u8 {
    let invocation = match Invocation::parse(arguments) {
        Ok(invocation) => invocation,
        Err(error) => return parser::report(&error).0,
    };
    let (json, is_server) = (invocation.options.json, invocation.command.is_server());
    let result = execute(invocation).or_else(|error| {
        // A log collector reads a server's standard error, and expects a log record on every line.
        if is_server && !json && logging::is_installed() {
            tracing::error!(target: "tenure", "{error}");
            return Ok(error.exit());
        }
        Err(error)
    });
    logging::flush();
    // After a signal, the error in `result` is only a consequence of the interruption, so terminate
    // without printing it.
    if let Some(signal) = signals::received() {
        os::die_by(signal);
    }
    result.unwrap_or_else(|error| report(&error, &Output::new(json))).0
}

fn execute(Invocation { options, command }: Invocation) -> Result<Exit> {
    logging::install(&options.logging, command.is_server())?;
    let context = Context::new(options.settings, Output::new(options.json));
    if !command.handles_signals() {
        signals::watch()?;
    }
    signals::interruptible(|| command.run(&context))
}

fn report(error: &Error, out: &Output) -> Exit {
    if !matches!(error, Error::BrokenPipe) {
        out.error(error.code(), error);
    }
    error.exit()
}
