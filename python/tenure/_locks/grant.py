"""Grants (held locks) and loss notification.

A grant is *released* if its holder gives it up, and *lost* if it ends in any other way, such as by
expiry. A grant object is created before its lock is requested. Its ``_token`` is 0 until the lock
is granted. The native base class owns its state.

The *core* is the native extension, ``tenure._core``. The *inbox thread* is the Python thread that
delivers the core's results and events; see ``tenure._runtime.inbox``.
"""

from __future__ import annotations

import contextlib
import logging
import os
import sys
import warnings
from collections import deque
from collections.abc import Callable, Iterator
from types import TracebackType

from tenure import _core
from tenure._base.deferred import call, check_function
from tenure._base.noncopyable import NonCopyable, public_name
from tenure._core import not_held, releasing
from tenure._locks import waiting
from tenure._locks.holders import Holders
from tenure._runtime.inbox import inbox
from tenure._runtime.log import log
from tenure._runtime.threads import Flag, seconds
from tenure.enums import LossReason
from tenure.errors import CancelledError, Error, LeaseError, NotHolderError
from tenure.types import Duration, Key

_MAX_DROPPED_LOSSES = 4096
"""Number of losses that are remembered although their grants are gone."""


class BaseNode(NonCopyable):
    """The state of a :class:`tenure.Node` that its sessions and grants use."""

    _open: _core.Node
    _holders: Holders
    _closed: bool
    _closing: bool
    _pid: int
    """ID of the process that opened the node."""
    _may_block: bool
    """True if calls may block, so that asyncio code must make them on another thread."""
    _services: set[object]
    """Open gates, granters, shards and the like; see :func:`keep_open`."""
    _subscriptions: set[object]
    """The watches that call a callback. Nothing else refers to them."""


_roots: dict[object, object] = {}
"""Keeps services and their nodes reachable. The core does the same for the owners of grants."""


def keep_open(node: BaseNode, service: object) -> None:
    """Protects ``service`` and its node from garbage collection until either is closed."""
    node._services.add(service)
    _roots[service] = node


def mark_closed(node: BaseNode, service: object) -> None:
    """Undoes :func:`keep_open`."""
    node._services.discard(service)
    _roots.pop(service, None)


class GrantOwner(NonCopyable):
    """A node or session that holds grants. Its grants keep it alive."""

    _core: _core.Session
    _node: BaseNode
    _closed: bool
    _closing: bool = False
    _dropped_losses: deque[tuple[bytes, int]]
    """Key and user of recently lost grants whose objects are gone, for ``release(key)``."""

    def _init_grants(self) -> None:
        self._dropped_losses = deque(maxlen=_MAX_DROPPED_LOSSES)

    def _is_closing(self) -> bool:
        return self._closing or self._node._closing

    def _releasable(self, key: Key, owner_id: int) -> BaseGrant:
        """Returns the grant of ``key`` that the thread or task ``owner_id`` means to release.

        The caller's own grant comes first even if it is lost. Otherwise a late release would free
        the lock of the next holder.
        """
        grant: BaseGrant | None = _core.latest_grant(self._core, key, owner_id)
        if grant is None:
            with contextlib.suppress(ValueError):
                self._dropped_losses.remove((_encoded(key), owner_id))
                raise NotHolderError(f"cannot release lock {key!r}: it was lost", key=key)
            grant = _core.latest_grant(self._core, key, None)
        if grant is None:
            raise not_held(key)
        return grant


def end_grants(grants: list[BaseGrant]) -> None:
    """Reports the grants of a closed node or session as lost, and lets their owner be freed."""
    for grant in grants:
        grant._lose(LossReason.CLOSED)
        grant._unpin()


def _encoded(key: Key) -> bytes:
    return key.encode() if isinstance(key, str) else key


class Lost(NonCopyable):
    """Event that is set when a grant is lost.

    Once it is set, the application must stop acting as the holder. The holder detects an expiry by
    its own local deadline, so the event is set even if the cluster is unreachable. That deadline
    passes before the lock can be granted to another session. Releasing the grant neither sets nor
    clears the event.
    """

    def __init__(self, owner: GrantOwner, key: Key, token: int) -> None:
        self._owner = owner
        self._key = key
        self._token = token
        self._flag = Flag()
        self._callbacks: list[Callable[[Lost], object]] = []
        self._watched = False
        self._released = False
        self._reason: LossReason | None = None

    def is_set(self) -> bool:
        """Returns whether the grant is lost, even if the reason is not known yet. Never blocks."""
        if self._flag.is_set() or self._owner._node._pid != os.getpid():
            return True
        is_over = not self._released and self._owner._core.remaining(self._key, self._token) <= 0
        # Another thread may have released the grant in the meantime.
        return is_over and not self._released

    __bool__ = is_set

    def wait(self, timeout: Duration | None = None) -> bool:
        """Waits up to ``timeout`` for the grant to be lost. Returns whether it is lost.

        Ctrl-C interrupts the wait.
        """
        self._watch()
        return self._flag.wait(seconds(timeout)) or self.is_set()

    @property
    def reason(self) -> LossReason | None:
        """Why the lock was lost. ``None`` until the reason arrives, shortly after the loss."""
        if self._owner._node._pid != os.getpid():
            return LossReason.FORKED
        self._watch()
        return self._reason

    def add_callback(self, callback: Callable[[Lost], object]) -> None:
        """Calls ``callback(lost)`` once when the grant is lost, on the "tenure-inbox" thread.

        If the loss is already known, the callback runs immediately on the calling thread.
        """
        check_function("register", callback)
        self._callbacks.append(callback)
        if self._flag.is_set():
            if self._remove_callback(callback):
                call(callback, self)
            return
        self._watch()

    def _remove_callback(self, callback: Callable[[Lost], object]) -> bool:
        """Removes a callback. Returns whether it was still pending."""
        try:
            self._callbacks.remove(callback)
        except ValueError:
            return False
        return True

    def _watch(self) -> None:
        """Fetches the reason of a loss whose event came before the grant had its token."""
        was_watched, self._watched = self._watched, True
        if was_watched or self._flag.is_set() or not self.is_set():
            return
        core = self._owner._core

        def settle(*_: object) -> None:
            if not self._released:
                default = "closed" if self._owner._is_closing() else "expired"
                self._update(core.loss_reason(self._token) or default, False)

        # The release has no effect on a lost grant. Its result is delivered after all queued
        # events, so a loss event that is still in the queue sets the reason first.
        tag = inbox().expect(settle)
        try:
            core.submit_release(tag, self._key, self._token, None)
        except Error:
            inbox().forget(tag)
            settle()

    def _update(self, reason: str | None, is_released: bool) -> None:
        """Takes over the state of the grant, which this object may outlive."""
        # The callbacks that a forked child has inherited belong to its parent.
        if reason and not self._flag.is_set() and self._owner._node._pid == os.getpid():
            self._reason = LossReason(reason)
            self._flag.set()
            if inbox().on_inbox_thread():
                self._run_callbacks()
            elif self._callbacks:
                inbox().post(self._run_callbacks)
        if is_released:
            self._released = True
            if not self._flag.is_set():
                self._callbacks.clear()

    def _run_callbacks(self) -> None:
        for callback in self._callbacks.copy():
            try:
                if self._remove_callback(callback):
                    call(callback, self)
            except BaseException as error:
                # The remaining callbacks must run even if one calls sys.exit().
                log(logging.ERROR, "a lock loss callback failed", error=error)

    def __repr__(self) -> str:
        return f"<tenure.Lost {self._key!r} token={self._token}>"


class BaseGrant(_core.GrantState, NonCopyable):
    """Base class of ``tenure.Grant`` and ``tenure.aio.Grant``."""

    __slots__ = ()

    _owner: GrantOwner
    _lost: Lost | None

    @property
    def key(self) -> Key:
        """Key of the lock, as passed by the caller."""
        return self._key

    @property
    def token(self) -> int:
        """Fencing token, greater than that of every earlier grant of any lock.

        Send it with every write that the lock protects. The receiver should reject a token lower
        than the highest it has seen.
        """
        return self._token

    @property
    def remaining(self) -> float:
        """Seconds until the grant expires, according to the holder's local deadline.

        It is 0 if the grant was lost or released, its session was closed, or the time cannot be
        determined. Reading the property sends no network request.
        """
        return 0.0 if self._released else self._owner._core.remaining(self._key, self._token)

    @property
    def held(self) -> bool:
        """``True`` while the lock is held, that is, while :attr:`remaining` is positive."""
        return self.remaining > 0

    def require_ttl(self, minimum: Duration) -> float:
        """Returns the remaining seconds, or raises ``ExpiredError`` if they are below ``minimum``.

        Call it before a step that takes up to ``minimum``. Like :attr:`remaining`, it sends no
        network request.
        """
        with self._operation("use", "ExpiredError"):
            return self._owner._core.require_ttl(self._key, self._token, minimum)

    @property
    def lost(self) -> Lost:
        """Event that is set when the lock is lost. Releasing the grant does not clear it."""
        return self._lost_event()

    def _lost_event(self) -> Lost:
        while (lost := self._lost) is None:
            self._attach(Lost(self._owner, self._key, self._token))
        return lost

    def _wait_cooperatively(self, timeout: Duration | None) -> None:
        """Called by the core to wait for the lock while other greenlets run."""
        if not waiting.acquire(self._owner._core, [self], timeout, lambda: self._cancelled):
            raise CancelledError

    @contextlib.contextmanager
    def _operation(self, verb: str, kind: str = "NotHolderError") -> Iterator[None]:
        """Rejects the use of a released grant, and adds the key and loss reason to errors."""
        self._check(verb, kind)
        try:
            yield
        except LeaseError as error:
            if self._is_lost:
                self._lose(LossReason.EXPIRED)
                raise self._not_held(verb, type(error).__name__) from None
            error.key = self._key
            raise

    def _forget_lost(self) -> None:
        if not self._released:
            self._owner._dropped_losses.append((_encoded(self._key), self._user))
        self._unpin()

    def __repr__(self) -> str:
        return f"<{public_name(type(self))} {self._key!r} token={self._token}>"

    __del__ = _core.GrantState._finalize

    def _dropped(self, _is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:
        """Called by the finalizer if the grant has not been released."""
        owner = self._owner
        if _is_finalizing() or owner._closed or owner._node._closed:
            return
        # A loss that is reported from now on finds the grant, and the core knows an earlier one.
        self._keep()
        # A lost grant needs no warning. In a forked child every inherited grant counts as lost,
        # because it belongs to the parent.
        if self._is_lost:
            self._lose(LossReason.EXPIRED)
            self._forget_lost()
            return
        self._lost_event().add_callback(lambda _: self._forget_lost())
        warnings.warn(
            f"lock {self._key!r} is still held, but its grant was garbage-collected; use "
            f"`with node.lock({self._key!r}):`, or release it with `node.release({self._key!r})`",
            RuntimeWarning,
            stacklevel=2,
        )


class Grant(BaseGrant):
    """A held lock. Leaving a ``with`` block releases the lock. Any thread may use the grant.

    The lock is held until it is released or lost, or its session closes. Garbage collection does
    not release it: a dropped grant emits a ``RuntimeWarning``, and ``node.release(key)`` can still
    release the lock.
    """

    __slots__ = ()

    @releasing
    def release(self) -> None:
        """Releases the lock.

        Raises ``NotHolderError`` with ``key`` and ``reason`` if the lock was lost. A second release
        also raises ``NotHolderError``, and has no effect. After an ``UnavailableError`` the node
        retries the release in the background.
        """
        self._release()

    def renew(self, *, ttl: Duration | None = None) -> float:
        """Extends the grant to ``ttl`` from now and returns the remaining seconds.

        ``ttl`` defaults to the TTL used to acquire the lock. Only grants with ``renew="manual"``
        need this: an automatic grant keeps its own TTL, whatever ``ttl`` says. Raises
        ``NotHolderError`` or ``ExpiredError`` if the lock was lost.
        """
        with self._operation("renew"):
            return self._owner._core.renew(
                self._key, self._token, self._ttl if ttl is None else ttl
            )

    def annotate(self, metadata: Key) -> None:
        """Replaces the metadata that ``holder()`` and watches report.

        Raises ``NotHolderError`` if the lock was lost.
        """
        with self._operation("annotate"):
            self._owner._core.annotate(self._key, self._token, metadata)

    @releasing
    def __enter__(self) -> Grant:
        self._enter_block()
        return self

    @releasing
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Releases the lock.

        Raises ``NotHolderError`` if the lock was lost during the block, unless the block raised an
        exception of its own.
        """
        self._exit_block(error)


class Grants(tuple[Grant, ...]):
    """Tuple of grants that were acquired atomically. Leaving a ``with`` block releases them all."""

    __slots__ = ()

    @releasing
    def release(self) -> None:
        """Releases all grants. If any release fails, tries the rest and raises the first error."""
        first_error: Error | None = None
        for grant in self:
            try:
                grant._release()
            except Error as error:
                first_error = first_error or error
        if first_error is not None:
            raise first_error

    @releasing
    def __enter__(self) -> Grants:
        for grant in self:
            grant._enter_block()
        return self

    @releasing
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        first_error: Error | None = None
        for grant in self:
            try:
                grant._exit_block(error)
            except Error as lost:
                first_error = first_error or lost
        if first_error is not None:
            raise first_error
