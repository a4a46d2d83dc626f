"""Permits for writes that wait for replicas. :mod:`tenure.replica` defines the terms.

The *core* is the native extension, ``tenure._core``. A *block* is the ``with`` block of a permit.
"""

from __future__ import annotations

import contextvars
import sys
from collections.abc import Iterator

from tenure import _core
from tenure._core import Verdict
from tenure._inbox import Completion, inbox
from tenure._noncopyable import NonCopyable
from tenure._threads import Flag, current_owner, greenlets, seconds
from tenure._typing import Self
from tenure.errors import Error, MisuseError, UncertainError
from tenure.types import Duration

FINISH_TIMEOUT_S = 10.0

_innermost: contextvars.ContextVar[WritePermit | None] = contextvars.ContextVar(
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


def enclosing_scopes(shards: _core.Shards) -> Iterator[WritePermit]:
    """Yields the unfinished permits of the caller's enclosing ``with`` blocks, innermost first."""
    scope = _innermost.get()
    # A task inherits its creator's context, but may outlive the creator's block. The task must
    # therefore not share the creator's permit, so compare the callers.
    caller = scope and _caller()
    while scope is not None:
        if scope._shards is shards and scope._caller == caller and not scope._has_ended:
            yield scope
        scope = scope._enclosing


class BasePermit(NonCopyable):
    """Permission for one write. The caller must end it with ``finish_at`` or ``leave``."""

    def __init__(
        self, shards: _core.Shards, core: _core.Permit | _core.CopyPermit | None, epoch: int
    ) -> None:
        self._shards = shards
        self._core = core
        self._epoch = epoch
        self._has_ended = False

    @property
    def epoch(self) -> int:
        """The epoch to store with the write. It is 0 for ``replica.write(empty=True)``."""
        return self._epoch

    def finish_at(self, offset: int, *, timeout: Duration = FINISH_TIMEOUT_S) -> None:
        """Ends the write, and waits until it may be acknowledged. Ctrl-C interrupts the wait.

        ``offset`` is where the write ends in the log. Before the call, the write must be in the
        local log, and on disk if the group is durable. In a ``sync`` group, the call waits until
        every in-sync replica has confirmed that offset. In an ``async`` group, the call waits only
        if the write is a batch copied by a migration.

        Raises ``UncertainError`` after ``timeout``, or if the lease was lost. The write may then
        have taken effect, but must not be acknowledged. Raises ``MisuseError`` on a second call.
        """
        if greenlets():
            self._finish_cooperatively(offset, timeout)
        elif (write := self._end_at(offset)) is not None:
            self._shards.finish_at(*write, timeout)

    def leave(self) -> None:
        """Releases the permit without a verdict. Use it if nothing was written."""
        self._has_ended = True
        if self._core is not None:
            self._core.leave()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        is_forgotten = kind is None and not self._has_ended and self._epoch != 0
        self.leave()
        if is_forgotten:
            raise MisuseError(
                "cannot acknowledge the write: the block ended without waiting for the replicas; "
                "call permit.finish_at(offset) inside it, or permit.leave() if nothing was written"
            )

    def _end(self) -> None:
        if self._has_ended:
            raise MisuseError("cannot finish the permit: it is already finished or released")
        self._has_ended = True

    def _end_at(self, offset: int) -> tuple[_core.Permit | _core.CopyPermit, int] | None:
        """Ends the write. Returns the permit and the offset to wait for, if any."""
        self._end()
        return None if self._core is None else (self._core, offset)

    def _submit(self, offset: int, timeout: Duration, done: Completion) -> bool:
        """Starts ``finish_at`` without blocking. Returns true if there is nothing to wait for.

        Otherwise it returns false, and ``done`` is called later with the result.
        """
        write = self._end_at(offset)
        if write is None:
            return True
        tag, is_complete = inbox().expect(done), True
        try:
            is_complete = self._shards.submit_finish_at(*write, timeout, tag)
        finally:
            if is_complete:
                inbox().forget(tag)
        return is_complete

    def _timeout_error(self) -> UncertainError:
        """Returns the error for a write whose wait, started by ``_submit``, has timed out.

        The caller raises this error itself, because the core notices the timeout only later.
        """
        message = (
            "cannot acknowledge the write: the replicas did not confirm it in time; it may still "
            "take effect"
        )
        return UncertainError(message, token=self._epoch)

    def _finish_cooperatively(self, offset: int, timeout: Duration) -> None:
        # Wait in Python: a wait in the core would also block the gevent or eventlet greenlet
        # that receives the replicas' confirmations.
        arrived = Flag()
        errors: list[Error] = []

        def done(_claim: object, error: Error | None) -> None:
            if error is not None:
                errors.append(error)
            arrived.set()

        if not self._submit(offset, timeout, done) and not arrived.wait(seconds(timeout)):
            raise self._timeout_error()
        if errors:
            raise errors.pop()


class WritePermit(BasePermit):
    """Permission for one write to a replica group. Any thread may finish it.

    Call :meth:`finish_at` inside the permit's ``with`` block, and acknowledge the write only after
    it has returned. A block that ends normally without :meth:`finish_at`, :meth:`finish_local` or
    :meth:`leave` raises ``MisuseError``, because the write may not have reached any replica.

    A client write to the same group that starts inside the block, on the same thread or task, is
    *nested* and shares the permit. A switchover therefore cannot reject the second half of a
    transaction. A nested :meth:`finish_at` does not wait. The outermost :meth:`finish_at` waits for
    the nested write's offset too.
    """

    def __init__(
        self,
        shards: _core.Shards,
        core: _core.Permit | None,
        *,
        covered: set[int] | None = None,
        outer: WritePermit | None = None,
    ) -> None:
        shared = core if outer is None else outer._permit
        super().__init__(shards, core, 0 if shared is None else shared.epoch)
        self._permit: _core.Permit | None = shared
        self._outer = outer
        # The shards that have been admitted so far; None if nested writes may not share the permit.
        self._covered = covered
        # The highest offset that nested writes have passed to `finish_at`. This permit's own
        # `finish_at` includes that offset in its wait, and resets the field.
        self._nested_offset: int | None = None
        self._enclosing: WritePermit | None = None
        self._caller: object = None

    def precommit(self) -> Verdict:
        """Returns whether the lease is still valid. Call it before the first irreversible step."""
        if self._has_ended:
            return Verdict.UNCERTAIN
        return Verdict.HELD if self._permit is None else self._permit.precommit()

    def finish_local(self) -> None:
        """Ends the write without waiting for any replica, so a failover may lose it.

        In an ``async`` group this equals :meth:`finish_at`, but needs no offset. In a ``sync``
        group, never use it for a client's write. Raises ``UncertainError`` if the lease was lost.
        """
        verdict = self.precommit()
        self._end()
        self._require(self._core.finish() if isinstance(self._core, _core.Permit) else verdict)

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
        if kind is None and self._outer is None and self._nested_offset is not None:
            raise MisuseError(
                "cannot acknowledge the write: a nested write relies on this block to wait for the "
                "replicas; end the block with permit.finish_at(offset)"
            )

    def _nest(self, shards: tuple[int, ...] = ()) -> WritePermit | None:
        """Returns a permit for a nested write, which shares this permit.

        Returns ``None`` if this permit cannot be shared, or if another group owns the shards.
        """
        if self._permit is None or self._covered is None:
            return None
        # Check only the shards that the permit does not cover yet. The covered shards stay
        # writable, because a cutover waits for this permit.
        added = [shard for shard in shards if shard not in self._covered]
        if added and not self._shards.extend(self._permit, added):
            return None
        self._covered.update(added)
        return WritePermit(self._shards, None, outer=self)

    def _end_at(self, offset: int) -> tuple[_core.Permit | _core.CopyPermit, int] | None:
        offset, self._nested_offset = max(offset, self._nested_offset or 0), None
        if self._outer is not None:
            self._outer._nested_offset = max(offset, self._outer._nested_offset or 0)
            self.finish_local()
            return None
        return super()._end_at(offset)

    def _require(self, verdict: Verdict) -> None:
        if not verdict:
            message = (
                "outcome unknown: the lease expired, was lost or changed during the write; "
                "the write may still take effect, but do not acknowledge it"
            )
            raise UncertainError(message, token=self._epoch)


class CopyPermit(BasePermit):
    """Permission to write one batch of copied data, on the target of a migration.

    Until the permit is finished or released, no other batch for the same shards is admitted, and
    those shards are not deleted. Call :meth:`finish_at` inside the permit's ``with`` block, and
    only then confirm the batch to the source.
    """

    def __init__(self, shards: _core.Shards, core: _core.CopyPermit) -> None:
        super().__init__(shards, core, core.epoch)
        self._group = core.group

    @property
    def group(self) -> str:
        """Name of the target group."""
        return self._group
