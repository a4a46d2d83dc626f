//! What Tenure's programs share, so that they treat settings, output, errors and signals alike.

pub mod context;
pub mod error;
pub mod files;
mod logging;
pub mod manual;
pub mod os;
pub mod output;
pub mod parser;
pub mod settings;
pub mod signals;
pub mod table;
pub mod version;

use std::ffi::OsString;

use tenure::base::suggestions;

use crate::context::Context;
use crate::error::{Error, Exit, Result};
use crate::output::Output;
use crate::parser::Invocation;

/// The commands of one program.
pub trait Program: clap::Subcommand {
    /// The name of the executable.
    const NAME: &str;
    /// The first line of the help.
    const ABOUT: &str;
    /// The headings of the help, each with its commands. If empty, the commands form one list.
    const SECTIONS: &[(&str, &[&str])] = &[];
    /// The end of the help.
    const AFTER_HELP: &str;
    /// The command that `--version` runs.
    const VERSION: Self;

    /// Runs the command.
    fn run(self, context: &Context) -> Result<Exit>;

    /// Returns whether the command runs until it is stopped, and logs what it does.
    fn is_server(&self) -> bool;

    /// Returns whether the command installs its own signal handlers.
    fn handles_signals(&self) -> bool {
        self.is_server()
    }
}

/// Runs a command line, whose first element is the program's name, and returns the exit status.
///
/// Call it once, from a process that has no other threads. It installs signal handlers and may
/// fork. If a signal interrupts the command, the process terminates with that signal.
pub fn run<P: Program>(arguments: impl IntoIterator<Item = OsString>) -> u8 {
    let invocation = match Invocation::<P>::parse(arguments) {
        Ok(invocation) => invocation,
        Err(error) => return parser::report(&error).0,
    };
    let (json, is_server) = (invocation.options.json, invocation.command.is_server());
    // A server's messages go to its clients, which have options of their own.
    if !json && !is_server {
        suggestions::set_connection_options(invocation.options.settings.connection_options());
    }
    let out = Output::new(json);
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
    result.unwrap_or_else(|error| report(&error, &out)).0
}

fn execute(Invocation { options, command }: Invocation<impl Program>) -> Result<Exit> {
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
