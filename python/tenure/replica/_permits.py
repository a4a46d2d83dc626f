"""Permits for writes that wait for replicas. :mod:`tenure.replica` defines the terms.

The *core* is the native extension, ``tenure._core``. A *block* is the ``with`` block of a permit.
"""

from __future__ import annotations

import functools
import operator
from collections.abc import Iterable
from typing import NamedTuple

from tenure import _core
from tenure._base.noncopyable import NonCopyable
from tenure._base.typing import Self
from tenure._runtime.inbox import Completion, inbox
from tenure._runtime.threads import Flag, seconds
from tenure.errors import Error, InvalidArgumentError, MisuseError, UncertainError
from tenure.types import Duration

FINISH_TIMEOUT_S = 10.0


class LogAccess(NamedTuple):
    """What a request has done with the log."""

    offset: int
    has_written: bool

    def merge(self, other: LogAccess) -> LogAccess:
        return LogAccess(max(self.offset, other.offset), self.has_written or other.has_written)


def check_offset(offset: int) -> int:
    """Rejects what the core would, because a merge with a higher offset would hide it."""
    if not 0 <= operator.index(offset) < 2**64:
        raise InvalidArgumentError(f"invalid offset: expected 0 to 2**64 - 1, not {offset}")
    return offset


class BasePermit(NonCopyable):
    """Permission for one request, which may be acknowledged only after it is finished."""

    def __init__(self, service: _core.Replica | _core.Shards, core: _core.GroupPermit) -> None:
        self._service = service
        self._core = core
        self._epoch = core.epoch
        self._has_ended = False
        self._has_failed = False

    @property
    def epoch(self) -> int:
        """The epoch to store with the write."""
        return self._epoch

    def finish_at(self, offset: int, *, timeout: Duration = FINISH_TIMEOUT_S) -> None:
        """Ends the write, and waits until it may be acknowledged. Ctrl-C interrupts the wait.

        ``offset`` covers all that the request has read or written. Up to there, the local log
        must be on disk if the group's ``persistence`` is ``fsync``. In a ``sync`` group, the
        call waits until every in-sync replica has confirmed that offset. In an ``async`` group, the
        call waits only while lagging replicas must first be removed from the in-sync set, or if the
        write is a batch copied by a migration.

        Raises ``UncertainError`` after ``timeout``, or if the lease was lost. The write may then
        have taken effect, but must not be acknowledged. Raises ``MisuseError`` if the permit
        has ended.
        """
        self._finish(LogAccess(offset, has_written=True), timeout)

    def finish_observed(self, offset: int, *, timeout: Duration = FINISH_TIMEOUT_S) -> None:
        """Like :meth:`finish_at`, for a request that has itself added nothing to the log.

        Its reply, even "not found" or "key exists", may depend on a write that no replica has.
        Pass the end of the log after the request's reads. The wait is the same, but the call is no
        evidence that storage works.
        """
        self._finish(LogAccess(offset, has_written=False), timeout)

    def leave(self) -> None:
        """Ends the permit without a verdict. Nothing of the request may be acknowledged."""
        self._release()

    def storage_failed(self) -> None:
        """Ends a write that storage could not complete. The gate counts and logs the failure.

        A primary whose writes keep failing for the group's ``failure_timeout`` is replaced.

        The write must not be acknowledged. Unless the block raises another exception, it therefore
        raises ``UncertainError`` when it ends. Raises ``MisuseError`` if the permit has ended.
        """
        self._end()
        self._has_failed = True
        self._release()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        is_forgotten = kind is None and not self._has_ended
        self._release()
        if is_forgotten:
            raise MisuseError(
                "cannot acknowledge the write: the block ended without waiting for the replicas; "
                "call permit.finish_at(offset) inside it, or permit.finish_observed(offset)"
            )
        if kind is None and self._has_failed:
            raise self._uncertain("storage has failed")

    def _release(self) -> None:
        self._has_ended = True
        if self._has_failed:
            self._core.storage_failed()
        else:
            self._core.release()

    def _uncertain(self, cause: str) -> UncertainError:
        message = f"cannot acknowledge the write: {cause}; it may still take effect"
        return UncertainError(message, token=self._epoch)

    def _end(self) -> None:
        if self._has_ended:
            raise MisuseError("cannot finish the permit: it is already finished or released")
        self._has_ended = True

    def _end_at(self, access: LogAccess) -> LogAccess:
        """Ends the request. Returns what to wait for."""
        self._end()
        return access

    def _finish(self, access: LogAccess, timeout: Duration) -> None:
        if _core.greenlets():
            self._finish_cooperatively(access, timeout)
        else:
            self._service.finish_at(self._core, self._end_at(access), timeout)

    def _submit(self, access: LogAccess, timeout: Duration, done: Completion) -> bool:
        """Starts ``finish_at`` without blocking. Returns true if there is nothing to wait for.

        Otherwise it returns false, and ``done`` is called later with the result.
        """
        awaited = self._end_at(access)
        tag, is_complete = inbox().expect(done), True
        try:
            is_complete = self._service.submit_finish_at(self._core, awaited, timeout, tag)
        finally:
            if is_complete:
                inbox().forget(tag)
        return is_complete

    def _timeout_error(self) -> UncertainError:
        """Returns the error for a write whose wait, started by ``_submit``, has timed out.

        The caller raises this error itself, because the core notices the timeout only later.
        """
        return self._uncertain("the replicas did not confirm it in time")

    def _finish_cooperatively(self, access: LogAccess, timeout: Duration) -> None:
        # Wait in Python: a wait in the core would also block the gevent or eventlet greenlet
        # that receives the replicas' confirmations.
        arrived = Flag()
        errors: list[Error] = []

        def done(_claim: object, error: Error | None) -> None:
            if error is not None:
                errors.append(error)
            arrived.set()

        if not self._submit(access, timeout, done) and not arrived.wait(seconds(timeout)):
            raise self._timeout_error()
        if errors:
            raise errors.pop()


class GroupPermit(BasePermit):
    """Permission for one write to a replica group. Any thread may finish it.

    Call :meth:`finish_at` inside the permit's ``with`` block, and acknowledge the write only after
    it has returned. A block that ends normally without :meth:`finish_at`, :meth:`finish_observed`,
    :meth:`storage_failed` or :meth:`leave` raises ``MisuseError``. An exception leaves the block
    without a verdict, which says that storage has kept the request from running. If the request
    was at fault, call :meth:`finish_observed` before raising.

    Each permit has its own verdict, even inside the block of another. To let a switchover wait for
    a whole transaction, take one permit, and pass it or a :meth:`borrow` to each write.
    """

    def __init__(
        self,
        service: _core.Replica | _core.Shards,
        core: _core.GroupPermit,
        shards: Iterable[int] = (),
    ) -> None:
        super().__init__(service, core)
        # The shards that have been admitted so far.
        self._shards = set(shards)
        # Borrowers may run on other threads, so each of their updates is one operation.
        self._open_borrows: set[object] = set()
        self._accesses: list[LogAccess] = []
        self._has_unknown_write = False
        self._has_precommitted = False
        self._is_rejected = False

    def precommit(self) -> bool:
        """Returns whether the lease is still valid. Call it before the first irreversible step.

        Later calls repeat the result, so that a request never stops halfway. After a rejection,
        :meth:`finish_at` raises ``UncertainError``.
        """
        if self._has_ended or self._is_rejected:
            return False
        if not self._has_precommitted and not self._core.precommit():
            self._is_rejected = True
            return False
        self._has_precommitted = True
        return True

    def borrow(self) -> Borrow:
        """Lends the permit to a storage layer for one write: ``with permit.borrow() as borrow:``.

        Raises ``MisuseError`` if the permit has ended, and ``UncertainError`` if an earlier
        borrower's storage has failed.
        """
        if self._has_failed:
            raise self._uncertain("storage has failed")
        if self._has_ended:
            raise MisuseError("cannot borrow the permit: it is already finished or released")
        return Borrow(self)

    def _release(self) -> None:
        self._has_ended = True
        # A drain must wait for a borrower's write, even if the owner has given up.
        if not self._open_borrows:
            super()._release()

    def _end_at(self, access: LogAccess) -> LogAccess:
        self._end()
        if self._open_borrows or self._has_unknown_write:
            self._release()
            raise self._uncertain("a borrow has failed, was abandoned or has not ended")
        if self._is_rejected:
            self._release()
            raise self._uncertain("precommit has rejected it")
        return functools.reduce(LogAccess.merge, self._accesses, access)

    def _end_borrow(self, borrow: object, access: LogAccess | None) -> None:
        if access is None:
            self._has_unknown_write = True
        else:
            self._accesses.append(access)
        self._open_borrows.remove(borrow)
        if self._has_ended:
            self._release()


class Borrow(NonCopyable):
    """One write under a :class:`GroupPermit` that the caller owns. It has no verdict.

    End it with :meth:`written`, :meth:`observed` or :meth:`storage_failed`. None of them waits. The
    owner's ``finish_at`` also covers the borrower's offset. It raises ``UncertainError`` if a
    borrow has failed, is still open, or has left its block without an offset.
    """

    def __init__(self, permit: GroupPermit) -> None:
        self._permit = permit
        self._has_ended = False
        # A reference to this object would form a cycle, which delays the release of the permit.
        self._id = object()
        permit._open_borrows.add(self._id)

    @property
    def epoch(self) -> int:
        """The epoch to store with the write."""
        return self._permit.epoch

    def precommit(self) -> bool:
        """See :meth:`GroupPermit.precommit`."""
        return not self._has_ended and self._permit.precommit()

    def written(self, offset: int) -> None:
        """Ends the borrow. ``offset`` is the end of its write in the local log."""
        self._end(LogAccess(check_offset(offset), has_written=True))

    def observed(self, offset: int) -> None:
        """Ends a borrow that has added nothing to the log. ``offset`` covers what it has read."""
        self._end(LogAccess(check_offset(offset), has_written=False))

    def storage_failed(self) -> None:
        """Ends a write that storage could not complete. Later borrows are rejected."""
        if not self._has_ended:
            self._permit._has_failed = True
        self._end(None)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if not self._has_ended:
            self._end(None)

    def _end(self, access: LogAccess | None) -> None:
        if self._has_ended:
            raise MisuseError("cannot end the borrow: it has already ended")
        self._has_ended = True
        self._permit._end_borrow(self._id, access)


class CopyPermit(BasePermit):
    """Permission to write one batch of copied data, on the target of a migration.

    Until the permit is finished or released, no other batch for the same shards is admitted, and
    those shards are not deleted. Call :meth:`finish_at` inside the permit's ``with`` block, and
    only then confirm the batch to the source.
    """

    def __init__(
        self, service: _core.Replica | _core.Shards, core: _core.GroupPermit, group: str
    ) -> None:
        super().__init__(service, core)
        self._group = group

    @property
    def group(self) -> str:
        """Name of the target group."""
        return self._group
