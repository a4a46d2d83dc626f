//! The error type shared by all layers.

use std::borrow::Cow;
use std::fmt;

use super::status::Status;
use super::text::abridged;

/// Shorthand for a result with [`Error`].
pub type Result<T> = std::result::Result<T, Error>;

/// An error with a machine-readable [`Status`], a human-readable message and an optional `errno`.
#[derive(Clone, PartialEq, Eq)]
pub struct Error {
    status: Status,
    os_errno: i32,
    token: u64,
    retry_after_ms: u64,
    message: Cow<'static, str>,
}

impl Error {
    /// Creates an error with the given status and message.
    pub fn new(status: Status, message: impl Into<Cow<'static, str>>) -> Error {
        Error { status, os_errno: 0, token: 0, retry_after_ms: 0, message: message.into() }
    }

    /// Creates a [`Status::InvalidArgument`] error that names the argument and the reason.
    pub fn invalid(argument: &str, reason: impl fmt::Display) -> Error {
        Error::new(Status::InvalidArgument, abridged(format!("{argument}: {reason}")))
    }

    /// Creates a [`Status::NotFound`] error for an argument that names something that is not there.
    pub fn not_found(argument: &str, reason: impl fmt::Display) -> Error {
        Error::new(Status::NotFound, format!("{argument}: {reason}"))
    }

    /// Returns the [`Status::Unsupported`] error for an `action` that needs the full library.
    #[cfg(not(feature = "cluster"))]
    pub fn not_in_minimal_build(action: impl std::fmt::Display) -> Error {
        let text = format!("cannot {action}: this is the minimal build; link the full library");
        Error::new(Status::Unsupported, text)
    }

    /// Creates a [`Status::Io`] error with the `errno`. `context` names the operation and path.
    pub fn io(context: impl fmt::Display, cause: &std::io::Error) -> Error {
        Error {
            os_errno: cause.raw_os_error().unwrap_or(0),
            ..Error::new(Status::Io, abridged(format!("{context}: {cause}")))
        }
    }

    /// Attaches the relevant fencing token or epoch.
    pub fn with_token(mut self, token: u64) -> Error {
        self.token = token;
        self
    }

    /// Attaches a retry delay, in milliseconds.
    pub fn with_retry_after(mut self, ms: u64) -> Error {
        self.retry_after_ms = ms;
        self
    }

    /// Attaches the `errno` of the underlying failure.
    pub fn with_errno(mut self, os_errno: i32) -> Error {
        self.os_errno = os_errno;
        self
    }

    /// Converts the error of a retry into the error of the whole request, given that an earlier
    /// attempt may have been applied. Callers take a rejection as proof that nothing happened, so
    /// every layer that retries must call this.
    pub fn after_unknown_outcome(self) -> Error {
        if matches!(self.status, Status::Unavailable | Status::Closed) {
            return self;
        }
        let message = format!("outcome unknown: a retry was rejected: {}", self.message);
        Error::new(Status::Unavailable, message)
    }

    /// Returns the status code.
    pub fn status(&self) -> Status {
        self.status
    }

    /// Returns the `errno` of the failed system call, or 0.
    pub fn os_errno(&self) -> i32 {
        self.os_errno
    }

    /// Returns the relevant fencing token or epoch, or 0.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Returns the delay in milliseconds after which a retry can succeed, or 0 if unknown.
    pub fn retry_after_ms(&self) -> u64 {
        self.retry_after_ms
    }

    /// Returns a one-sentence message that names the affected argument, file, limit or key.
    pub fn message(&self) -> &str {
        &self.message
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Error {
        Error::new(status, status.spec().text)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.message, self.status.spec().name)
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}[{}]: {}", self.status.spec().name, self.status as i32, self.message)
    }
}

impl std::error::Error for Error {}
