"""Tenure's exceptions. ``docs/reference/errors.md`` lists them with their status codes.

All derive from :class:`Error`, most through one of these groups: :class:`LeaseError`,
:class:`GateError`, :class:`ContentionError`, :class:`StateError`, :class:`UsageError`,
:class:`StorageError`, :class:`ClusterError` and :class:`LibraryError`. Where a built-in exception
has the same meaning, it is a base class too.

Exceptions can be pickled and copied, and tests can raise them: ``raise LockTimeout("busy")``.
"""

from __future__ import annotations

from typing import Any, ClassVar

from tenure.enums import DenialReason, LossReason


class Error(Exception):
    """Base class of all Tenure exceptions.

    Class attributes describe the kind of failure. Instance attributes describe one occurrence.
    """

    #: Status code, as in the C API. 0 for this base class.
    code: ClassVar[int] = 0
    #: Name of the status, as in the C API but without the prefix.
    status: ClassVar[str] = ""
    #: True if a retry may succeed.
    retriable: ClassVar[bool] = False
    #: True if the operation may have taken effect although it did not report success.
    maybe_applied: ClassVar[bool] = False
    #: True if the object can no longer be used.
    fatal: ClassVar[bool] = False

    #: Description that names the relevant argument, file, limit or key.
    message: str
    #: ``errno`` of the failed system call, or 0.
    os_errno: int
    #: The relevant fencing token or epoch, or 0.
    token: int
    #: Key of the lock, for a lock that was lost, is not held or timed out. Otherwise ``None``.
    key: str | bytes | None
    #: Why a write was rejected (``DeniedError``) or a lock was lost. Otherwise ``None``.
    reason: DenialReason | LossReason | None
    #: Seconds until the same call can succeed, if known (``TooEarlyError``). Otherwise 0.
    retry_after: float

    def __init__(
        self,
        message: str = "",
        *,
        os_errno: int = 0,
        token: int = 0,
        key: str | bytes | None = None,
        reason: DenialReason | LossReason | None = None,
        retry_after: float = 0.0,
    ) -> None:
        super().__init__(message)
        self.message = message
        self.os_errno = os_errno
        self.token = token
        self.key = key
        self.reason = reason
        self.retry_after = retry_after
        if os_errno and isinstance(self, OSError):
            OSError.__init__(self, os_errno, message)

    def __str__(self) -> str:
        return self.message or self.status

    def __reduce__(self) -> tuple[Any, ...]:
        return _rebuild, (type(self), self.message, self.os_errno), self.__dict__


def _rebuild(cls: type[Error], message: str, os_errno: int) -> Error:
    return cls(message, os_errno=os_errno)


class LeaseError(Error):
    """The caller does not hold the lock or lease, and must stop acting on it."""


class GateError(Error):
    """A gated write must not be acknowledged."""


class ContentionError(Error):
    """The request conflicts with another holder or operation. A retry may succeed."""


class StateError(Error):
    """The request conflicts with the current state of the cluster."""


class UsageError(Error):
    """The call is invalid, given its arguments or the state of the object."""


class StorageError(Error):
    """The data directory or another file cannot be used."""


class ClusterError(Error, ConnectionError):
    """The cluster is unreachable, has no quorum, or rejected the connection."""


class LibraryError(Error):
    """The library failed internally."""


def from_status(
    code: int, message: str, os_errno: int, token: int, reason: str, retry_after: float = 0.0
) -> Error:
    """Returns the exception for a native status code. An unknown code gives :class:`Error`."""
    cls = BY_CODE.get(code, Error)
    denial = DenialReason(reason) if reason else None
    return cls(message, os_errno=os_errno, token=token, reason=denial, retry_after=retry_after)


# Generated from src/base/status.rs: begin


class BusyError(ContentionError):
    """The lock is held by another owner, or a conflicting operation is in progress."""

    code = 1
    status = "BUSY"
    retriable = True
    maybe_applied = False
    fatal = False


class OperationTimeout(Error, TimeoutError):
    """The operation timed out. If it was a lock request, the lock is not held."""

    code = 2
    status = "TIMEOUT"
    retriable = True
    maybe_applied = False
    fatal = False


class NotHolderError(LeaseError, RuntimeError):
    """The token does not identify a current grant: the lock was never granted, was already
    released, or was lost.
    """

    code = 3
    status = "NOT_HOLDER"
    retriable = False
    maybe_applied = False
    fatal = False


class ExpiredError(LeaseError):
    """The session or the lease has expired."""

    code = 4
    status = "EXPIRED"
    retriable = False
    maybe_applied = False
    fatal = False


class FencedError(LeaseError):
    """The fencing token or epoch is stale: a higher one has been seen."""

    code = 5
    status = "FENCED"
    retriable = False
    maybe_applied = False
    fatal = False


class CancelledError(Error):
    """The operation was cancelled before it took effect."""

    code = 6
    status = "CANCELLED"
    retriable = True
    maybe_applied = False
    fatal = False


class DeniedError(GateError):
    """The gate rejected the write or the heartbeat. The message gives the reason."""

    code = 7
    status = "DENIED"
    retriable = True
    maybe_applied = False
    fatal = False


class UncertainError(GateError):
    """The write outlasted its lease or epoch. It may have taken effect and must not be
    acknowledged.
    """

    code = 8
    status = "UNCERTAIN"
    retriable = False
    maybe_applied = True
    fatal = False


class LockDelayError(ContentionError):
    """The lock has no holder but cannot be acquired yet. Its previous holder lost it without
    releasing it, so it stays unavailable for the lock-delay: a waiting period that lets the
    requests of that holder finish.
    """

    code = 9
    status = "LOCK_DELAY"
    retriable = True
    maybe_applied = False
    fatal = False


class TooEarlyError(ContentionError):
    """The previous holder's lease may still be valid. The error gives the maximum time to wait."""

    code = 10
    status = "TOO_EARLY"
    retriable = True
    maybe_applied = False
    fatal = False


class ConflictError(StateError):
    """The state was modified after the caller read it. Read it again before retrying."""

    code = 11
    status = "CONFLICT"
    retriable = True
    maybe_applied = False
    fatal = False


class UnsafeError(StateError):
    """The operation was rejected because it would endanger data or availability. For example, it
    would leave a group with too few replicas or without a primary, or it must wait for
    in-flight writes that the gate does not track in its current mode. The message gives the
    cause.
    """

    code = 12
    status = "UNSAFE"
    retriable = False
    maybe_applied = False
    fatal = False


class ExistsError(StateError):
    """An object with this name already exists."""

    code = 13
    status = "EXISTS"
    retriable = False
    maybe_applied = False
    fatal = False


class NotFoundError(StateError, LookupError):
    """No object with this name exists."""

    code = 14
    status = "NOT_FOUND"
    retriable = False
    maybe_applied = False
    fatal = False


class NotConvergedError(StateError):
    """A catalog object cannot be changed again yet: some hosts have not applied its previous
    change, or still have transactions that use the older version. The message names the
    hosts.
    """

    code = 15
    status = "NOT_CONVERGED"
    retriable = True
    maybe_applied = False
    fatal = False


class ReplacedError(StateError):
    """A catalog object was modified after the transaction started. Restart the transaction."""

    code = 16
    status = "REPLACED"
    retriable = True
    maybe_applied = False
    fatal = False


class AgainError(Error):
    """The operation cannot complete yet, and nothing has failed. Call it again. A host's
    callback returns this status to be called again within milliseconds.
    """

    code = 17
    status = "AGAIN"
    retriable = True
    maybe_applied = False
    fatal = False


class InvalidArgumentError(UsageError, ValueError):
    """An argument is out of range, malformed or unexpectedly NULL. The message names the
    argument.
    """

    code = 100
    status = "INVALID_ARGUMENT"
    retriable = False
    maybe_applied = False
    fatal = False


class MisuseError(UsageError, RuntimeError):
    """The call is not allowed in the current state. The message names the state."""

    code = 101
    status = "MISUSE"
    retriable = False
    maybe_applied = False
    fatal = False


class WouldDeadlockError(UsageError, RuntimeError):
    """The call would deadlock, for example because it blocks inside a callback."""

    code = 102
    status = "WOULD_DEADLOCK"
    retriable = False
    maybe_applied = False
    fatal = False


class ForkedError(UsageError):
    """The object was opened before a fork and cannot be used in the child process."""

    code = 103
    status = "FORKED"
    retriable = False
    maybe_applied = False
    fatal = True


class ClosedError(UsageError):
    """The object has been closed."""

    code = 104
    status = "CLOSED"
    retriable = False
    maybe_applied = False
    fatal = True


class AbiMismatchError(UsageError):
    """The header and the library have different ABI versions."""

    code = 106
    status = "ABI_MISMATCH"
    retriable = False
    maybe_applied = False
    fatal = True


class BadHandleError(UsageError):
    """The handle is invalid: it was never issued, has been freed, or has the wrong type."""

    code = 107
    status = "BAD_HANDLE"
    retriable = False
    maybe_applied = False
    fatal = False


class UnknownOptionError(UsageError, ValueError):
    """The setting does not exist. The message names it."""

    code = 108
    status = "UNKNOWN_OPTION"
    retriable = False
    maybe_applied = False
    fatal = False


class UnsupportedError(UsageError):
    """The node does not support the operation or option, for example because the host's lock
    service lacks it. The message names the feature.
    """

    code = 109
    status = "UNSUPPORTED"
    retriable = False
    maybe_applied = False
    fatal = False


class ForbiddenError(Error, PermissionError):
    """The cluster's ACL does not allow this client to perform the operation. The message names
    the missing permission.
    """

    code = 110
    status = "FORBIDDEN"
    retriable = False
    maybe_applied = False
    fatal = False


class IoError(StorageError, OSError):
    """An I/O operation failed. ``os_errno`` gives the cause."""

    code = 200
    status = "IO"
    retriable = False
    maybe_applied = True
    fatal = False


class DataLostError(StorageError):
    """Required data is missing from the data directory. The library does not recreate it. The
    message names the file.
    """

    code = 201
    status = "DATA_LOST"
    retriable = False
    maybe_applied = False
    fatal = True


class DataCorruptError(StorageError):
    """Stored data is malformed or fails its checksum. The message names the file."""

    code = 202
    status = "DATA_CORRUPT"
    retriable = False
    maybe_applied = False
    fatal = True


class DataForeignError(StorageError):
    """The data directory belongs to another node or cluster. The message names the file."""

    code = 203
    status = "DATA_FOREIGN"
    retriable = False
    maybe_applied = False
    fatal = True


class DataLockedError(StorageError):
    """The data directory is in use by another process, or by another node in this process."""

    code = 204
    status = "DATA_LOCKED"
    retriable = True
    maybe_applied = False
    fatal = False


class DataVersionError(StorageError):
    """The data was written in a format version that this library cannot read."""

    code = 205
    status = "DATA_VERSION"
    retriable = False
    maybe_applied = False
    fatal = True


class LimitError(Error):
    """A limit was reached. The message names the limit and its value."""

    code = 206
    status = "LIMIT"
    retriable = True
    maybe_applied = False
    fatal = False


class UnavailableError(ClusterError):
    """The service is temporarily unavailable, for example without a quorum. A retry may succeed."""

    code = 207
    status = "UNAVAILABLE"
    retriable = True
    maybe_applied = True
    fatal = False


class RefusedError(ClusterError):
    """The connection was rejected because of a cluster mismatch, an unknown or removed node, a
    replaced disk, a duplicate node, a certificate for another name, or an incompatible
    version. The message gives the cause.
    """

    code = 208
    status = "REFUSED"
    retriable = False
    maybe_applied = False
    fatal = True


class LockServiceError(Error):
    """The host's lock service threw an exception, panicked, returned an invalid response or
    violated its contract. The message gives the cause.
    """

    code = 209
    status = "SERVICE_FAILED"
    retriable = False
    maybe_applied = True
    fatal = False


class PanicError(LibraryError):
    """A panic was caught inside the library. The object is now poisoned, which means permanently
    disabled.
    """

    code = 900
    status = "PANIC"
    retriable = False
    maybe_applied = True
    fatal = True


class InternalError(LibraryError):
    """An internal invariant was violated. Please report this as a bug."""

    code = 901
    status = "INTERNAL"
    retriable = False
    maybe_applied = True
    fatal = False


class PoisonedError(LibraryError):
    """An earlier failure has disabled the object. It can still report its status and be closed,
    but every other call fails. The gates of a poisoned node reject all writes.
    """

    code = 902
    status = "POISONED"
    retriable = False
    maybe_applied = True
    fatal = True


BY_CODE: dict[int, type[Error]] = {
    1: BusyError,
    2: OperationTimeout,
    3: NotHolderError,
    4: ExpiredError,
    5: FencedError,
    6: CancelledError,
    7: DeniedError,
    8: UncertainError,
    9: LockDelayError,
    10: TooEarlyError,
    11: ConflictError,
    12: UnsafeError,
    13: ExistsError,
    14: NotFoundError,
    15: NotConvergedError,
    16: ReplacedError,
    17: AgainError,
    100: InvalidArgumentError,
    101: MisuseError,
    102: WouldDeadlockError,
    103: ForkedError,
    104: ClosedError,
    106: AbiMismatchError,
    107: BadHandleError,
    108: UnknownOptionError,
    109: UnsupportedError,
    110: ForbiddenError,
    200: IoError,
    201: DataLostError,
    202: DataCorruptError,
    203: DataForeignError,
    204: DataLockedError,
    205: DataVersionError,
    206: LimitError,
    207: UnavailableError,
    208: RefusedError,
    209: LockServiceError,
    900: PanicError,
    901: InternalError,
    902: PoisonedError,
}

__all__ = [
    "AbiMismatchError",
    "AgainError",
    "BadHandleError",
    "BusyError",
    "CancelledError",
    "ClosedError",
    "ClusterError",
    "ConflictError",
    "ContentionError",
    "DataCorruptError",
    "DataForeignError",
    "DataLockedError",
    "DataLostError",
    "DataVersionError",
    "DeniedError",
    "Error",
    "ExistsError",
    "ExpiredError",
    "FencedError",
    "ForbiddenError",
    "ForkedError",
    "GateError",
    "InternalError",
    "InvalidArgumentError",
    "IoError",
    "LeaseError",
    "LibraryError",
    "LimitError",
    "LockDelayError",
    "LockServiceError",
    "LockTimeout",
    "MisuseError",
    "NotConvergedError",
    "NotFoundError",
    "NotHolderError",
    "OperationTimeout",
    "PanicError",
    "PoisonedError",
    "RefusedError",
    "ReplacedError",
    "StateError",
    "StorageError",
    "TooEarlyError",
    "UnavailableError",
    "UncertainError",
    "UnknownOptionError",
    "UnsafeError",
    "UnsupportedError",
    "UsageError",
    "WouldDeadlockError",
]

# Generated from src/base/status.rs: end


class LockTimeout(OperationTimeout):
    """The lock was not acquired within the timeout, and is not held."""

    @classmethod
    def _from(cls, error: Error, key: str | bytes) -> LockTimeout:
        return cls(error.message, token=error.token, key=key, retry_after=error.retry_after)
