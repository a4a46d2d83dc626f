//! Statement errors and their PostgreSQL SQLSTATE codes.

use crate::base::{Error, Status};

/// A PostgreSQL error code (SQLSTATE).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SqlState {
    /// The statement cannot be parsed.
    SyntaxError,
    /// The table does not exist.
    UndefinedTable,
    /// The parameter, node, group, lock or schedule does not exist.
    UndefinedObject,
    /// An object with this name already exists.
    DuplicateObject,
    /// A value is malformed or out of range.
    InvalidParameterValue,
    /// The node does not support the operation.
    FeatureNotSupported,
    /// The client lacks the required permission.
    InsufficientPrivilege,
    /// The operation would break something that depends on the object.
    DependentObjectsStillExist,
    /// The object is in use by an operation in progress.
    ObjectInUse,
    /// The transaction is aborted and must be rolled back, or its `COMMIT` is in doubt.
    InFailedTransaction,
    /// The statement cannot run inside a transaction block.
    ActiveTransaction,
    /// The statement can run only inside a transaction block.
    NoActiveTransaction,
    /// The transaction is read-only.
    ReadOnlyTransaction,
    /// The savepoint does not exist.
    InvalidSavepoint,
    /// The statement conflicts with a concurrent change.
    SerializationFailure,
    /// A limit was exceeded.
    ProgramLimitExceeded,
    /// No quorum is available, the request timed out, or the node is closed or poisoned.
    CannotConnectNow,
    /// The response was lost, so the statement may or may not have taken effect.
    StatementCompletionUnknown,
    /// An internal error, or an error that has no more specific code.
    InternalError,
}

impl SqlState {
    /// Returns the five-character code.
    pub fn code(self) -> &'static str {
        match self {
            SqlState::SyntaxError => "42601",
            SqlState::UndefinedTable => "42P01",
            SqlState::UndefinedObject => "42704",
            SqlState::DuplicateObject => "42710",
            SqlState::InvalidParameterValue => "22023",
            SqlState::FeatureNotSupported => "0A000",
            SqlState::InsufficientPrivilege => "42501",
            SqlState::DependentObjectsStillExist => "2BP01",
            SqlState::ObjectInUse => "55006",
            SqlState::InFailedTransaction => "25P02",
            SqlState::ActiveTransaction => "25001",
            SqlState::NoActiveTransaction => "25P01",
            SqlState::ReadOnlyTransaction => "25006",
            SqlState::InvalidSavepoint => "3B001",
            SqlState::SerializationFailure => "40001",
            SqlState::ProgramLimitExceeded => "54000",
            SqlState::CannotConnectNow => "57P03",
            SqlState::StatementCompletionUnknown => "40003",
            SqlState::InternalError => "XX000",
        }
    }
}

/// Error returned by a statement.
#[derive(Clone, Debug)]
pub struct StatementError {
    /// Error code for SQL clients.
    pub sqlstate: SqlState,
    /// The underlying library error.
    pub error: Error,
}

impl StatementError {
    /// Creates an error with the status `InvalidArgument`, for a mistake by the caller.
    pub(super) fn new(sqlstate: SqlState, text: impl Into<String>) -> StatementError {
        let text: String = text.into();
        StatementError { sqlstate, error: Error::new(Status::InvalidArgument, text) }
    }
}

impl From<Error> for StatementError {
    fn from(error: Error) -> StatementError {
        let sqlstate = match error.status() {
            Status::InvalidArgument => SqlState::InvalidParameterValue,
            Status::Unsupported | Status::Misuse => SqlState::FeatureNotSupported,
            Status::Forbidden => SqlState::InsufficientPrivilege,
            Status::Exists => SqlState::DuplicateObject,
            Status::NotFound => SqlState::UndefinedObject,
            Status::Unsafe => SqlState::DependentObjectsStillExist,
            Status::Busy | Status::NotConverged | Status::Again => SqlState::ObjectInUse,
            Status::Conflict | Status::Fenced | Status::Replaced => SqlState::SerializationFailure,
            Status::Limit => SqlState::ProgramLimitExceeded,
            Status::Unavailable | Status::Timeout | Status::Closed | Status::Poisoned => {
                SqlState::CannotConnectNow
            }
            Status::Uncertain => SqlState::StatementCompletionUnknown,
            Status::Ok
            | Status::NotHolder
            | Status::Expired
            | Status::Cancelled
            | Status::Denied
            | Status::LockDelay
            | Status::TooEarly
            | Status::WouldDeadlock
            | Status::Forked
            | Status::AbiMismatch
            | Status::BadHandle
            | Status::UnknownOption
            | Status::Io
            | Status::DataLost
            | Status::DataCorrupt
            | Status::DataForeign
            | Status::DataLocked
            | Status::DataVersion
            | Status::Refused
            | Status::ServiceFailed
            | Status::Panic
            | Status::Internal => SqlState::InternalError,
        };
        StatementError { sqlstate, error }
    }
}

/// Converts to a library error and appends the code to its message: `... (SQLSTATE 42601)`.
impl From<StatementError> for Error {
    fn from(source: StatementError) -> Error {
        let (error, code) = (source.error, source.sqlstate.code());
        Error::new(error.status(), format!("{} (SQLSTATE {code})", error.message()))
            .with_errno(error.os_errno())
    }
}
