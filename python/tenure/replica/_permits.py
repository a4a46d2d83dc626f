"""Permits for writes that wait for replicas. :mod:`tenure.replica` defines the terms.

The *core* is the native extension, ``tenure._core``. A *block* is the ``with`` block of a permit.
"""

from __future__ import annotations

import contextvars
import sys
from collections.abc import Iterator
from typing import NamedTuple, cast

from tenure import _core
from tenure._base.noncopyable import NonCopyable
from tenure._base.typing import Self
from tenure._runtime.inbox import Completion, inbox
from tenure._runtime.threads import Flag, current_owner, greenlets, seconds
from tenure.errors import Error, MisuseError, UncertainError
from tenure.types import Duration

FINISH_TIMEOUT_S = 10.0

_innermost: contextvars.ContextVar[GroupPermit | None] = contextvars.ContextVar(
    "tenure_scope", default=None
)
"""The permit of the innermost ``with`` block that nested writes may share."""


def _caller() -> object:
    """Returns the identity of the running asyncio task, or else of the thread or greenlet."""
    asyncio = sys.modules.get("asyncio")
    try:
        return (asyncio and asyncio.current_task()) or current_owner()
    except RuntimeError:
        # This thread runs no event loop.
        return current_owner()


def enclosing_scopes(service: _core.Replica | _core.Shards) -> Iterator[GroupPermit]:
    """Yields the unfinished permits of the caller's enclosing ``with`` blocks, innermost first."""
    scope = _innermost.get()
    # A task inherits its creator's context, but may outlive the creator's block. The task must
    # therefore not share the creator's permit, so compare the callers.
    caller = scope and _caller()
    while scope is not None:
        if scope._service is service and scope._caller == caller and not scope._has_ended:
            yield scope
        scope = scope._enclosing


class LogAccess(NamedTuple):
    """What a request has done with the log."""

    offset: int
    has_written: bool

    def merge(self, other: LogAccess) -> LogAccess:
        return LogAccess(max(self.offset, other.offset), self.has_written or other.has_written)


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
        self._core.storage_failed()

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
        self._core.release()

    def _uncertain(self, cause: str) -> UncertainError:
        message = f"cannot acknowledge the write: {cause}; it may still take effect"
        return UncertainError(message, token=self._epoch)

    def _end(self) -> None:
        if self._has_ended:
            raise MisuseError("cannot finish the permit: it is already finished or released")
        self._has_ended = True

    def _end_at(self, access: LogAccess) -> LogAccess | None:
        """Ends the request. Returns what to wait for, if anything."""
        self._end()
        return access

    def _finish(self, access: LogAccess, timeout: Duration) -> None:
        if greenlets():
            self._finish_cooperatively(access, timeout)
        elif (awaited := self._end_at(access)) is not None:
            self._service.finish_at(self._core, awaited, timeout)

    def _submit(self, access: LogAccess, timeout: Duration, done: Completion) -> bool:
        """Starts ``finish_at`` without blocking. Returns true if there is nothing to wait for.

        Otherwise it returns false, and ``done`` is called later with the result.
        """
        awaited = self._end_at(access)
        if awaited is None:
            return True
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
    without a verdict, so finish the permit before raising a refusal that depends on the data.

    A client write to the same group that starts inside the block, on the same thread or task, is
    *nested* and shares the permit. A switchover therefore cannot reject the second half of a
    transaction. A nested :meth:`finish_at` does not wait. The outermost :meth:`finish_at` waits for
    the nested write's offset too. It raises ``UncertainError`` if a nested write has failed or has
    not ended, because that write's offset is then unknown.
    """

    def __init__(
        self,
        service: _core.Replica | _core.Shards,
        core: _core.GroupPermit,
        *,
        covered: set[int] | None = None,
        outer: GroupPermit | None = None,
    ) -> None:
        super().__init__(service, core)
        self._outer = outer
        # The shards that have been admitted so far; None if nested writes may not share the permit.
        self._covered = covered
        # What the nested requests have finished with.
        self._nested = LogAccess(0, has_written=False)
        self._open_nested = 0
        self._enclosing: GroupPermit | None = None
        self._caller: object = None

    @property
    def nested(self) -> bool:
        """Whether an enclosing block owns the permit. Only that block may acknowledge the write."""
        return self._outer is not None

    def precommit(self) -> bool:
        """Returns whether the lease is still valid. Call it before the first irreversible step."""
        return not self._has_ended and self._core.precommit()

    def storage_failed(self) -> None:
        super().storage_failed()
        if self._outer is not None:
            self._outer._has_failed = True

    def __enter__(self) -> Self:
        if self._covered is not None and self._caller is None:
            self._enclosing, self._caller = _innermost.get(), _caller()
            # Skip permits that have ended. Otherwise, blocks that end out of order would make the
            # chain of enclosing permits grow without bound.
            while self._enclosing is not None and self._enclosing._has_ended:
                self._enclosing = self._enclosing._enclosing
            _innermost.set(self)
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if _innermost.get() is self:
            _innermost.set(self._enclosing)
        super().__exit__(kind)

    def _release(self) -> None:
        self._has_ended = True
        if self._outer is None:
            super()._release()

    def _nest(self, shards: tuple[int, ...] = ()) -> GroupPermit | None:
        """Returns a permit for a nested write, which shares this permit.

        Returns ``None`` if this permit cannot be shared, or if another group owns the shards.
        """
        if self._covered is None:
            return None
        if self._has_failed:
            raise self._uncertain("storage has failed")
        # Check only the shards that the permit does not cover yet. The covered shards stay
        # writable, because a cutover waits for this permit.
        added = [shard for shard in shards if shard not in self._covered]
        if added and not cast("_core.Shards", self._service).extend(self._core, added):
            return None
        self._covered.update(added)
        self._open_nested += 1
        return GroupPermit(self._service, self._core, outer=self)

    def _end_at(self, access: LogAccess) -> LogAccess | None:
        self._end()
        if self._open_nested:
            self._release()
            raise self._uncertain("a nested write has failed or has not ended")
        if self._outer is None:
            return access.merge(self._nested)
        if not self._outer.precommit():
            raise self._uncertain("the lease was lost, or the enclosing write has ended")
        self._outer._nested = self._outer._nested.merge(access)
        self._outer._open_nested -= 1
        return None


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
