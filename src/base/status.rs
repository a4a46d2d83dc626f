//! Status codes. cbindgen generates the C constants from [`Status`], and `make fix` generates the
//! Python exceptions and `docs/reference/errors.md` from [`Status::spec`]. A test fails if they are
//! stale.
//!
//! Codes are append-only. A retired code stays here as a comment and is never reused.

/// Result of a call. Ranges: 0 success, 1-99 expected outcomes, 100-199 usage errors, 200-299
/// environment errors, 900-999 library bugs. Handle an unknown code (from a newer library) by its
/// range and by `tenure_status_is()`.
#[repr(i32)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Status {
    /// The call succeeded.
    Ok = 0,

    /// The lock is held by another owner, or a conflicting operation is in progress.
    Busy = 1,
    /// The operation timed out. If it was a lock request, the lock is not held.
    Timeout = 2,
    /// The token does not identify a current grant: the lock was never granted, was already
    /// released, or was lost.
    NotHolder = 3,
    /// The session or the lease has expired.
    Expired = 4,
    /// The fencing token or epoch is stale: a higher one has been seen.
    Fenced = 5,
    /// The operation was cancelled before it took effect.
    Cancelled = 6,
    /// The gate rejected the write or the heartbeat. The message gives the reason.
    Denied = 7,
    /// The write outlasted its lease or epoch. It may have taken effect and must not be
    /// acknowledged.
    Uncertain = 8,
    /// The lock has no holder but cannot be acquired yet. Its previous holder lost it without
    /// releasing it, so it stays unavailable for the lock-delay: a waiting period that lets the
    /// requests of that holder finish.
    LockDelay = 9,
    /// The previous holder's lease may still be valid. The error gives the maximum time to wait.
    TooEarly = 10,
    /// The state was modified after the caller read it. Read it again before retrying.
    Conflict = 11,
    /// The operation was rejected because it would endanger data or availability. For example, it
    /// would leave a group with too few replicas or without a primary, or it must wait for
    /// in-flight writes that the gate does not track in its current mode. The message gives the
    /// cause.
    Unsafe = 12,
    /// An object with this name already exists.
    Exists = 13,
    /// No object with this name exists.
    NotFound = 14,
    /// A catalog object cannot be changed again yet: some hosts have not applied its previous
    /// change, or still have transactions that use the older version. The message names the hosts.
    NotConverged = 15,
    /// A catalog object was modified after the transaction started. Restart the transaction.
    Replaced = 16,
    /// The operation cannot complete yet, and nothing has failed. Call it again. A host's callback
    /// returns this status to be called again within milliseconds.
    Again = 17,

    /// An argument is out of range, malformed or unexpectedly NULL. The message names the argument.
    InvalidArgument = 100,
    /// The call is not allowed in the current state. The message names the state.
    Misuse = 101,
    /// The call would deadlock, for example because it blocks inside a callback.
    WouldDeadlock = 102,
    /// The object was opened before a fork and cannot be used in the child process.
    Forked = 103,
    /// The object has been closed.
    Closed = 104,
    /// The header and the library have different ABI versions.
    AbiMismatch = 106,
    /// The handle is invalid: it was never issued, has been freed, or has the wrong type.
    BadHandle = 107,
    /// The setting does not exist. The message names it.
    UnknownOption = 108,
    /// The node does not support the operation or option, for example because the host's lock
    /// service lacks it. The message names the feature.
    Unsupported = 109,
    /// The cluster's ACL does not allow this client to perform the operation. The message names the
    /// missing permission.
    Forbidden = 110,

    /// An I/O operation failed. `os_errno` gives the cause.
    Io = 200,
    /// Required data is missing from the data directory. The library does not recreate it. The
    /// message names the file.
    DataLost = 201,
    /// Stored data is malformed or fails its checksum. The message names the file.
    DataCorrupt = 202,
    /// The data directory belongs to another node or cluster. The message names the file.
    DataForeign = 203,
    /// The data directory is in use by another process, or by another node in this process.
    DataLocked = 204,
    /// The data was written in a format version that this library cannot read.
    DataVersion = 205,
    /// A limit was reached. The message names the limit and its value.
    Limit = 206,
    /// The service is temporarily unavailable, for example without a quorum. A retry may succeed.
    Unavailable = 207,
    /// The connection was rejected because of a cluster mismatch, an unknown or removed node, a
    /// replaced disk, a duplicate node, a certificate for another name, or an incompatible version.
    /// The message gives the cause.
    Refused = 208,
    /// The host's lock service threw an exception, panicked, returned an invalid response or
    /// violated its contract. The message gives the cause.
    ServiceFailed = 209,

    /// A panic was caught inside the library. The object is now poisoned, which means permanently
    /// disabled.
    Panic = 900,
    /// An internal invariant was violated. Please report this as a bug.
    Internal = 901,
    /// An earlier failure has disabled the object. It can still report its status and be closed,
    /// but every other call fails. The gates of a poisoned node reject all writes.
    Poisoned = 902,
}

/// A retry may succeed. After [`Status::Conflict`], read the state again first; after
/// [`Status::Replaced`], restart the transaction.
pub const RETRIABLE: u32 = 1;
/// The operation may have taken effect although it did not report success.
pub const MAYBE_APPLIED: u32 = 2;
/// The object can no longer be used.
pub const FATAL: u32 = 4;

/// Properties of a status.
#[derive(Clone, Copy, Debug)]
pub struct StatusSpec {
    /// Name without prefix, as in `TENURE_ERR_<NAME>`.
    pub name: &'static str,
    /// The Python exception class; empty for success.
    pub class: &'static str,
    /// Comma-separated base classes of the Python exception; empty for success.
    pub bases: &'static str,
    /// [`RETRIABLE`], [`MAYBE_APPLIED`], [`FATAL`].
    pub flags: u32,
    /// Default error message.
    pub text: &'static str,
}

macro_rules! spec {
    ($name:literal, $class:literal, $bases:literal, $flags:expr, $text:literal) => {
        StatusSpec { name: $name, class: $class, bases: $bases, flags: $flags, text: $text }
    };
}

impl Status {
    /// Every status, in numeric order.
    pub const ALL: &'static [Status] = &[
        Status::Ok,
        Status::Busy,
        Status::Timeout,
        Status::NotHolder,
        Status::Expired,
        Status::Fenced,
        Status::Cancelled,
        Status::Denied,
        Status::Uncertain,
        Status::LockDelay,
        Status::TooEarly,
        Status::Conflict,
        Status::Unsafe,
        Status::Exists,
        Status::NotFound,
        Status::NotConverged,
        Status::Replaced,
        Status::Again,
        Status::InvalidArgument,
        Status::Misuse,
        Status::WouldDeadlock,
        Status::Forked,
        Status::Closed,
        Status::AbiMismatch,
        Status::BadHandle,
        Status::UnknownOption,
        Status::Unsupported,
        Status::Forbidden,
        Status::Io,
        Status::DataLost,
        Status::DataCorrupt,
        Status::DataForeign,
        Status::DataLocked,
        Status::DataVersion,
        Status::Limit,
        Status::Unavailable,
        Status::Refused,
        Status::ServiceFailed,
        Status::Panic,
        Status::Internal,
        Status::Poisoned,
    ];

    /// Returns the properties of this status.
    pub const fn spec(self) -> StatusSpec {
        match self {
            Status::Ok => spec!("OK", "", "", 0, "success"),
            Status::Busy => {
                spec!("BUSY", "BusyError", "ContentionError", RETRIABLE, "the resource is busy")
            }
            Status::Timeout => spec!(
                "TIMEOUT",
                "OperationTimeout",
                "Error, TimeoutError",
                RETRIABLE,
                "the operation timed out"
            ),
            Status::NotHolder => spec!(
                "NOT_HOLDER",
                "NotHolderError",
                "LeaseError, RuntimeError",
                0,
                "the lock is not held under this token"
            ),
            Status::Expired => spec!(
                "EXPIRED",
                "ExpiredError",
                "LeaseError",
                0,
                "the session or lease has expired"
            ),
            Status::Fenced => spec!(
                "FENCED",
                "FencedError",
                "LeaseError",
                0,
                "the fencing token or epoch is stale"
            ),
            Status::Cancelled => spec!(
                "CANCELLED",
                "CancelledError",
                "Error",
                RETRIABLE,
                "the operation was cancelled"
            ),
            Status::Denied => {
                spec!("DENIED", "DeniedError", "GateError", RETRIABLE, "the gate is closed")
            }
            Status::Uncertain => spec!(
                "UNCERTAIN",
                "UncertainError",
                "GateError",
                MAYBE_APPLIED,
                "the write outlasted its lease and must not be acknowledged"
            ),
            Status::LockDelay => spec!(
                "LOCK_DELAY",
                "LockDelayError",
                "ContentionError",
                RETRIABLE,
                "the lock-delay has not elapsed"
            ),
            Status::TooEarly => spec!(
                "TOO_EARLY",
                "TooEarlyError",
                "ContentionError",
                RETRIABLE,
                "the previous lease may still be valid"
            ),
            Status::Conflict => spec!(
                "CONFLICT",
                "ConflictError",
                "StateError",
                RETRIABLE,
                "the state was modified concurrently"
            ),
            Status::Unsafe => spec!(
                "UNSAFE",
                "UnsafeError",
                "StateError",
                0,
                "the change would endanger durability or availability"
            ),
            Status::Exists => {
                spec!("EXISTS", "ExistsError", "StateError", 0, "the object already exists")
            }
            Status::NotFound => spec!(
                "NOT_FOUND",
                "NotFoundError",
                "StateError, LookupError",
                0,
                "the object does not exist"
            ),
            Status::NotConverged => spec!(
                "NOT_CONVERGED",
                "NotConvergedError",
                "StateError",
                RETRIABLE,
                "the previous change has not reached every host"
            ),
            Status::Replaced => spec!(
                "REPLACED",
                "ReplacedError",
                "StateError",
                RETRIABLE,
                "the object was modified during the transaction"
            ),
            Status::Again => spec!("AGAIN", "AgainError", "Error", RETRIABLE, "not ready yet"),
            Status::InvalidArgument => spec!(
                "INVALID_ARGUMENT",
                "InvalidArgumentError",
                "UsageError, ValueError",
                0,
                "invalid argument"
            ),
            Status::Misuse => spec!(
                "MISUSE",
                "MisuseError",
                "UsageError, RuntimeError",
                0,
                "the call is not allowed in the current state"
            ),
            Status::WouldDeadlock => spec!(
                "WOULD_DEADLOCK",
                "WouldDeadlockError",
                "UsageError, RuntimeError",
                0,
                "the call would deadlock"
            ),
            Status::Forked => spec!(
                "FORKED",
                "ForkedError",
                "UsageError",
                FATAL,
                "the object belongs to the parent process"
            ),
            Status::Closed => {
                spec!("CLOSED", "ClosedError", "UsageError", FATAL, "the object is closed")
            }
            Status::AbiMismatch => spec!(
                "ABI_MISMATCH",
                "AbiMismatchError",
                "UsageError",
                FATAL,
                "the header and the library have different ABI versions"
            ),
            Status::BadHandle => {
                spec!("BAD_HANDLE", "BadHandleError", "UsageError", 0, "invalid handle")
            }
            Status::UnknownOption => spec!(
                "UNKNOWN_OPTION",
                "UnknownOptionError",
                "UsageError, ValueError",
                0,
                "unknown setting"
            ),
            Status::Unsupported => spec!(
                "UNSUPPORTED",
                "UnsupportedError",
                "UsageError",
                0,
                "the operation is not supported by this node"
            ),
            Status::Forbidden => spec!(
                "FORBIDDEN",
                "ForbiddenError",
                "Error, PermissionError",
                0,
                "permission denied"
            ),
            Status::Io => {
                spec!("IO", "IoError", "StorageError, OSError", MAYBE_APPLIED, "I/O error")
            }
            Status::DataLost => spec!(
                "DATA_LOST",
                "DataLostError",
                "StorageError",
                FATAL,
                "a required file is missing from the data directory"
            ),
            Status::DataCorrupt => spec!(
                "DATA_CORRUPT",
                "DataCorruptError",
                "StorageError",
                FATAL,
                "stored data is corrupt"
            ),
            Status::DataForeign => spec!(
                "DATA_FOREIGN",
                "DataForeignError",
                "StorageError",
                FATAL,
                "the data directory belongs to another node or cluster"
            ),
            Status::DataLocked => spec!(
                "DATA_LOCKED",
                "DataLockedError",
                "StorageError",
                RETRIABLE,
                "the data directory is in use"
            ),
            Status::DataVersion => spec!(
                "DATA_VERSION",
                "DataVersionError",
                "StorageError",
                FATAL,
                "the data format version is not supported"
            ),
            Status::Limit => {
                spec!("LIMIT", "LimitError", "Error", RETRIABLE, "a limit was reached")
            }
            Status::Unavailable => spec!(
                "UNAVAILABLE",
                "UnavailableError",
                "ClusterError",
                RETRIABLE | MAYBE_APPLIED,
                "the service is temporarily unavailable"
            ),
            Status::Refused => spec!(
                "REFUSED",
                "RefusedError",
                "ClusterError",
                FATAL,
                "the connection was rejected"
            ),
            Status::ServiceFailed => spec!(
                "SERVICE_FAILED",
                "LockServiceError",
                "Error",
                MAYBE_APPLIED,
                "the host's lock service failed"
            ),
            Status::Panic => spec!(
                "PANIC",
                "PanicError",
                "LibraryError",
                FATAL | MAYBE_APPLIED,
                "the library panicked"
            ),
            Status::Internal => {
                spec!("INTERNAL", "InternalError", "LibraryError", MAYBE_APPLIED, "internal error")
            }
            Status::Poisoned => spec!(
                "POISONED",
                "PoisonedError",
                "LibraryError",
                FATAL | MAYBE_APPLIED,
                "the object was disabled by an earlier failure"
            ),
        }
    }

    /// Returns the status with this code, or `None` if the code is unknown.
    pub fn from_code(code: i32) -> Option<Status> {
        Status::ALL.iter().copied().find(|s| *s as i32 == code)
    }

    /// Returns whether all of `flags` ([`RETRIABLE`], [`MAYBE_APPLIED`], [`FATAL`]) hold for
    /// this status.
    pub const fn is(self, flags: u32) -> bool {
        self.spec().flags & flags == flags
    }
}
