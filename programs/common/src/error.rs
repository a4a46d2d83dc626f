//! Errors and exit statuses.

use std::{fmt, io};

use tenure::base::Status;

/// Shorthand for a result with [`Error`].
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// An exit status. Those from 64 to 78 follow sysexits.h.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exit(pub u8);

impl Exit {
    /// The command succeeded.
    pub const SUCCESS: Exit = Exit(0);
    /// The operation failed.
    pub const FAILURE: Exit = Exit(1);
    /// The command line or a setting is invalid.
    pub const USAGE: Exit = Exit(64);
    /// No member responded in time, or the cluster has no quorum.
    pub const UNAVAILABLE: Exit = Exit(69);
    /// The lock was lost while the program was running.
    pub const LOCK_LOST: Exit = Exit(75);
    /// The cluster rejects this client.
    pub const REFUSED: Exit = Exit(77);

    /// Returns [`Exit::SUCCESS`] or [`Exit::FAILURE`].
    pub fn success_if(succeeded: bool) -> Exit {
        if succeeded { Exit::SUCCESS } else { Exit::FAILURE }
    }

    /// Returns the status that a shell reports for a process that `signal` killed.
    pub fn killed_by(signal: i32) -> Exit {
        Exit(u8::try_from(128 + signal).unwrap_or(u8::MAX))
    }
}

impl From<std::process::ExitStatus> for Exit {
    fn from(status: std::process::ExitStatus) -> Exit {
        use std::os::unix::process::ExitStatusExt;
        let code = status.code().and_then(|code| u8::try_from(code).ok());
        status.signal().map_or(code.map_or(Exit::FAILURE, Exit), Exit::killed_by)
    }
}

/// The reason why a command stopped. It is printed on standard error.
#[derive(Debug)]
pub enum Error {
    /// The command line is invalid.
    Usage(String),
    /// The library returned an error.
    Library(tenure::base::Error),
    /// The command itself found that the operation failed.
    Failed {
        /// The value of `error` in JSON output.
        code: &'static str,
        /// The text for the user.
        message: String,
        /// The exit status.
        exit: Exit,
    },
    /// A termination signal arrived.
    Interrupted,
    /// The reader of standard output closed it, as `head` does.
    BrokenPipe,
}

impl Error {
    /// Creates a usage error.
    pub fn usage(message: impl Into<String>) -> Error {
        Error::Usage(message.into())
    }

    /// Creates an error with exit status 1. `code` identifies it in JSON output.
    pub fn failed(code: &'static str, message: impl Into<String>) -> Error {
        Error::Failed { code, message: message.into(), exit: Exit::FAILURE }
    }

    /// Creates the error "cannot `action`: `cause`".
    pub fn io(action: impl fmt::Display, cause: &io::Error) -> Error {
        Error::Library(tenure::base::Error::io(format_args!("cannot {action}"), cause))
    }

    /// Replaces the exit status 1 of a library error, for a command in which 1 means "busy".
    pub fn never_busy(self) -> Error {
        let exit = match &self {
            Error::Library(error) if self.exit() == Exit::FAILURE => match error.status() {
                Status::Forbidden | Status::Refused => Exit::REFUSED,
                _ => Exit::UNAVAILABLE,
            },
            _ => return self,
        };
        Error::Failed { code: self.code(), message: self.to_string(), exit }
    }

    /// Returns the value of `error` in JSON output.
    pub fn code(&self) -> &'static str {
        match self {
            Error::Usage(_) => "usage",
            Error::Library(error) => error.status().spec().name,
            Error::Failed { code, .. } => code,
            Error::Interrupted => "interrupted",
            Error::BrokenPipe => "broken_pipe",
        }
    }

    /// Returns the exit status.
    pub fn exit(&self) -> Exit {
        match self {
            Error::Usage(_) => Exit::USAGE,
            Error::Library(error) => match error.status() {
                Status::InvalidArgument | Status::UnknownOption => Exit::USAGE,
                Status::Unavailable => Exit::UNAVAILABLE,
                _ => Exit::FAILURE,
            },
            Error::Failed { exit, .. } => *exit,
            Error::Interrupted => Exit::FAILURE,
            Error::BrokenPipe => Exit::killed_by(libc::SIGPIPE),
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Error::Usage(message) | Error::Failed { message, .. } => message,
            Error::Library(error) => error.message(),
            Error::Interrupted => "interrupted by a signal",
            Error::BrokenPipe => "cannot write to standard output: it is closed",
        })
    }
}

impl std::error::Error for Error {}

impl From<tenure::base::Error> for Error {
    fn from(error: tenure::base::Error) -> Error {
        Error::Library(error)
    }
}

impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Error {
        Error::failed("json", format!("cannot convert JSON: {error}"))
    }
}
