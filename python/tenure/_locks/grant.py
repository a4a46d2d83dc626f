"""Grants (held locks) and loss notification.

A grant is *released* if its holder gives it up, and *lost* if it ends in any other way, such as by
expiry. A grant object is created before its lock is requested. Its ``_token`` is 0 until the lock
is granted. Its state, and what a successful acquisition or release does, is in the native base
class.

The *core* is the native extension, ``tenure._core``. The *inbox thread* is the Python thread that
delivers the core's results and events; see ``tenure._runtime.inbox``.
"""

from __future__ import annotations

import contextlib
import logging
import os
import sys
import warnings
import weakref
from collections import deque
from collections.abc import Callable, Iterator
from types import TracebackType

from tenure import _core
from tenure._base.deferred import call, check_function
from tenure._base.noncopyable import NonCopyable, public_name
from tenure._core import current_owner, releasing
from tenure._locks import waiting
from tenure._runtime.inbox import inbox
from tenure._runtime.log import log
from tenure._runtime.threads import Flag, seconds
from tenure.enums import LossReason
from tenure.errors import (
    CancelledError,
    ClosedError,
    Error,
    ExpiredError,
    ForkedError,
    LeaseError,
    LockTimeout,
    NotHolderError,
    OperationTimeout,
    UnavailableError,
)
from tenure.types import Duration, Key

_MAX_RECENT_LOSSES = 4096
"""Number of losses that are remembered although their grants are gone, or not yet there."""


class BaseNode(NonCopyable):
    """The state of a :class:`tenure.Node` that its sessions and grants use."""

    _open: _core.Node
    _losses: LossTracker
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
        self._dropped_losses = deque(maxlen=_MAX_RECENT_LOSSES)
        _owners[weakref.ref(self, _owners.pop)] = None

    def _is_closing(self) -> bool:
        return self._closing or self._node._closing

    def _unreleased(self) -> list[BaseGrant]:
        return [grant for grant in self._core.grants() if not grant._released]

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

    def _unpin_grants(self) -> None:
        self._core.unpin_grants()


_owners: dict[weakref.ref[GrantOwner], None] = {}
"""A weak set that, unlike ``WeakSet``, can be read while another thread adds to it."""


def grant_owners() -> list[GrantOwner]:
    """Returns the nodes and sessions of this process."""
    return [owner for ref in _owners.copy() if (owner := ref()) is not None]


def not_held(key: Key) -> NotHolderError:
    """Returns the exception for a release by a caller that has no grant."""
    return NotHolderError(f"cannot release lock {key!r}: the caller does not hold it", key=key)


def _encoded(key: Key) -> bytes:
    return key.encode() if isinstance(key, str) else key


class LossTracker:
    """Delivers a node's loss events to the :class:`Lost` objects that wait for them.

    Only the inbox thread changes its state, so it needs no lock.
    """

    def __init__(self) -> None:
        self._watchers: dict[int, list[Lost]] = {}
        self._recent: dict[int, str] = {}
        self._capacity = 2 * _MAX_RECENT_LOSSES
        self._closed = False

    def watch(self, token: int, lost: Lost) -> str | None:
        """Registers ``lost``. Returns the reason if the loss is already known."""
        inbox().post(lambda: self._add(token, lost))
        return self._recent.get(token)

    def _add(self, token: int, lost: Lost) -> None:
        reason = self._recent.get(token) or ("closed" if self._closed else None)
        if reason is not None:
            lost._set(reason)
        elif not lost._released:
            self._watchers.setdefault(token, []).append(lost)

    def unwatch(self, token: int, lost: Lost) -> None:
        """Unregisters ``lost``."""
        inbox().post(lambda: self._remove(token, lost))

    def _remove(self, token: int, lost: Lost) -> None:
        watchers = [other for other in self._watchers.pop(token, ()) if other is not lost]
        if watchers:
            self._watchers[token] = watchers

    def report(self, token: int, reason: str) -> None:
        """Reports the loss of a grant. Call it on the inbox thread."""
        self._recent[token] = reason
        if len(self._recent) > self._capacity:
            self._forget_old_losses()
        for lost in self._watchers.pop(token, ()):
            try:
                lost._set(reason)
            except BaseException as error:
                # The remaining callbacks must run even if one calls sys.exit().
                log(logging.ERROR, "a lock loss callback failed", error=error)

    def reason(self, token: int) -> str | None:
        """Returns why an unreleased grant was lost, if that has been reported."""
        return self._recent.get(token)

    def _forget_old_losses(self) -> None:
        """Keeps the latest losses, and those that the application can still ask about."""
        owners = grant_owners()
        grants = [grant for owner in owners for grant in owner._core.grants()]
        kept = {grant._token for grant in grants}
        kept.update(list(self._recent)[-_MAX_RECENT_LOSSES:])
        self._recent = {token: why for token, why in self._recent.items() if token in kept}
        # The next pass comes only after enough losses to pay for it.
        self._capacity = len(self._recent) + max(len(owners) + len(grants), _MAX_RECENT_LOSSES)

    def close(self) -> None:
        """Reports every watched grant as lost. Call it on the inbox thread."""
        self._closed = True
        watchers, self._watchers = self._watchers, {}
        for events in watchers.values():
            for lost in events:
                lost._set("closed")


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
        self._watching = False
        self._watched = False
        self._released = False
        self._reason: LossReason | None = None
        # Set if the application has seen the loss before its reason arrived.
        self._seen = False

    def is_set(self) -> bool:
        """Returns whether the grant is lost, even if the reason is not known yet. Never blocks."""
        if self._flag.is_set() or self._owner._node._pid != os.getpid():
            return True
        if not self._released and self._owner._core.remaining(self._key, self._token) <= 0:
            self._seen = not self._released
        return self._seen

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
        if self._watched or self._released or self._flag.is_set():
            return
        self._watching = True
        node = self._owner._node
        reason = node._losses.watch(self._token, self)
        self._watched = True
        if reason is not None:
            self._set(reason)
        elif self.is_set():
            # The grant is lost, but the reason has not arrived yet. Submit a release, which has no
            # effect on a lost grant. The release's result is delivered after all queued events, so
            # a loss event that is still in the queue sets the reason first.
            tag = inbox().expect(
                lambda _claim, _error: self._set(
                    self._owner._core.loss_reason(self._token) or "expired"
                )
            )
            try:
                self._owner._core.submit_release(tag, self._key, self._token, None)
            except Error:
                inbox().forget(tag)
                self._set(
                    self._owner._core.loss_reason(self._token)
                    or ("closed" if node._closed else "expired")
                )

    def _set(self, reason: str) -> None:
        if self._released or self._flag.is_set():
            return
        self._reason = LossReason(reason)
        self._flag.set()
        self._run_callbacks()

    def _set_locally(self, reason: LossReason) -> None:
        """Records a loss that no event reports. Callbacks still run on the inbox thread."""
        if not self._flag.is_set():
            self._reason = reason
            self._flag.set()
            inbox().post(self._run_callbacks)

    def _run_callbacks(self) -> None:
        while self._callbacks:
            try:
                callback = self._callbacks.pop(0)
            except IndexError:
                # A concurrent `add_callback` took the last callback.
                return
            call(callback, self)

    def _mark_released(self) -> None:
        self._released = True
        # A concurrent `is_set` may have mistaken the release for a loss.
        self._seen = False
        if not self._flag.is_set():
            self._callbacks.clear()
        if self._watching:
            self._owner._node._losses.unwatch(self._token, self)

    def __repr__(self) -> str:
        return f"<tenure.Lost {self._key!r} token={self._token}>"


class BaseGrant(_core.GrantState, NonCopyable):
    """Base class of ``tenure.Grant`` and ``tenure.aio.Grant``."""

    __slots__ = ()

    _owner: GrantOwner
    _lost: Lost | None

    def _caller(self) -> int:
        return current_owner()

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
        remaining = 0.0 if self._released else self._owner._core.remaining(self._key, self._token)
        if remaining <= 0 and not self._released:
            self._lost_event()._seen = True
        return remaining

    @property
    def held(self) -> bool:
        """``True`` while the lock is held, that is, while :attr:`remaining` is positive."""
        return self.remaining > 0

    def require_ttl(self, minimum: Duration) -> float:
        """Returns the remaining seconds, or raises ``ExpiredError`` if they are below ``minimum``.

        Call it before a step that takes up to ``minimum``. Like :attr:`remaining`, it sends no
        network request.
        """
        with self._operation("use", ExpiredError):
            return self._owner._core.require_ttl(self._key, self._token, minimum)

    @property
    def lost(self) -> Lost:
        """Event that is set when the lock is lost. Releasing the grant does not clear it."""
        return self._lost_event()

    def _lost_event(self) -> Lost:
        if (lost := self._lost) is None:
            lost = self._attach(Lost(self._owner, self._key, self._token))
            lost._released = self._released
        return lost

    def _wait_cooperatively(self, timeout: Duration | None) -> None:
        """Called by the core to wait for the lock while other greenlets run."""
        if not waiting.acquire(self._owner._core, [self], timeout, lambda: self._cancelled):
            raise self._cancellation()

    def _cancellation(self) -> CancelledError:
        message = f"cannot acquire lock {self._key!r}: the request was cancelled"
        return CancelledError(message, key=self._key)

    def _acquire_error(self, error: Error) -> Error:
        """Returns the exception that the caller of a failed acquisition gets."""
        if isinstance(error, OperationTimeout):
            return LockTimeout._from(error, self._key)
        if self._cancelled and isinstance(error, CancelledError):
            return self._cancellation()
        return error

    def _loss_reason(self) -> LossReason | None:
        """Returns why the lock was lost, if that is known. Never blocks."""
        if self._lost is not None and self._lost._reason is not None:
            return self._lost._reason
        owner = self._owner
        reason = owner._core.loss_reason(self._token) or owner._node._losses.reason(self._token)
        if reason is not None:
            return LossReason(reason)
        if self._lost is not None and self._lost._seen:
            return LossReason.CLOSED if self._owner._is_closing() else LossReason.EXPIRED
        return None

    def _not_held(
        self, verb: str, loss: LossReason | None, kind: type[Error] = NotHolderError
    ) -> Error:
        cause = "it was already released" if loss is None else f"it was lost ({loss})"
        message = f"cannot {verb} lock {self._key!r}: {cause}"
        return kind(message, token=self._token, key=self._key, reason=loss)

    def _already_released(self, verb: str, kind: type[Error] = NotHolderError) -> Error:
        return self._not_held(verb, None if self._lost is None else self._lost._reason, kind)

    def _enter_block(self) -> None:
        """Starts a ``with`` block. On a released grant, it would run without the lock."""
        if self._released:
            raise self._already_released("use")
        self._user = self._caller()
        self._in_block = True

    @contextlib.contextmanager
    def _operation(self, verb: str, kind: type[Error] = NotHolderError) -> Iterator[None]:
        """Rejects the use of a released grant, and adds the key and loss reason to errors."""
        if self._released:
            # Nested re-entrant grants share one token. While an outer grant is still held, the core
            # would accept that token, so this check cannot be left to the core.
            raise self._already_released(verb, kind)
        try:
            yield
        except LeaseError as error:
            if (loss := self._loss_reason()) is not None:
                raise self._not_held(verb, loss, type(error)) from None
            error.key = self._key
            raise

    def _finish_release(self, loss: LossReason | None, error: Error | None) -> None:
        """Records the outcome of a release, and raises if it failed or the lock had been lost.

        ``loss`` is the reason if the lock was already known to be lost before the release. This
        method then raises an error for the loss even if the release succeeded or got no response,
        because the lock did not protect the caller's work to the end.
        """
        if isinstance(error, ForkedError):
            raise error
        if isinstance(error, ClosedError):
            loss = loss or LossReason.CLOSED
        elif isinstance(error, LeaseError):
            loss = loss or self._loss_reason() or LossReason.EXPIRED
        if loss is not None:
            lost = self._lost_event()
            lost._set_locally(loss)
            self._mark_released()
            if error is None or isinstance(error, (LeaseError, UnavailableError)):
                raise self._not_held("release", loss) from None
        elif error is None or isinstance(error, UnavailableError):
            self._mark_released()
        if error is not None:
            error.key, error.reason = self._key, loss
            raise error

    def _mark_released(self) -> None:
        self._released = True
        if self._lost is not None:
            self._lost._mark_released()
        self._unpin()

    def _forget_lost(self) -> None:
        if not self._released:
            self._owner._dropped_losses.append((_encoded(self._key), self._user))
        self._unpin()

    def _release_later(self) -> None:
        """Releases the lock, if it was granted, without waiting for the result."""
        self._release_unwatched()
        self._mark_released()

    def __repr__(self) -> str:
        return f"<{public_name(type(self))} {self._key!r} token={self._token}>"

    __del__ = _core.GrantState._finalize

    def _dropped(self, _is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:
        """Called by the finalizer if the grant has not been released."""
        owner = self._owner
        if _is_finalizing() or owner._closed or owner._node._closed:
            return
        # A lost grant needs no warning. In a forked child every inherited grant counts as lost,
        # because it belongs to the parent.
        if self._loss_reason() is not None:
            self._forget_lost()
            return
        self._keep()
        lost = self._lost_event()
        lost._callbacks.append(lambda _: self._forget_lost())
        if not lost._watching:
            lost._watching = lost._watched = True
            owner._node._losses.watch(self._token, lost)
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
