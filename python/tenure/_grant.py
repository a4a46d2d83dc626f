"""Grants: locks that are held."""

from __future__ import annotations

import logging
import os
import sys
import warnings
from collections.abc import Callable
from datetime import timedelta
from types import TracebackType

from tenure import _core
from tenure._bound import Bound, public_name
from tenure._core import releasing
from tenure._inbox import inbox
from tenure._log import say
from tenure._threads import Flag
from tenure._types import Duration, Key
from tenure.errors import Error, NotHolderError, UnavailableError

_MAX_RECENT_LOSSES = 4096
"""Number of losses whose reasons are kept for grants that nothing watches yet."""


class BaseNode(Bound):
    """The state of a :class:`tenure.Node` that its sessions and grants use."""

    _open: _core.Node
    _losses: LossTracker
    _closed: bool
    _process: int
    """ID of the process that opened the node."""
    _waits: bool
    """True if calls may block, so that asyncio code must make them on another thread."""


class GrantOwner(Bound):
    """A node or session that holds grants. Its grants keep it alive."""

    _core: _core.Session
    _node: BaseNode
    _closed: bool


class LossTracker:
    """Delivers a node's loss events to the :class:`Lost` objects that wait for them.

    Only the inbox thread changes its state, so it needs no lock.
    """

    def __init__(self) -> None:
        self._watchers: dict[int, list[Lost]] = {}
        self._recent: dict[int, str] = {}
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
        if len(self._recent) > _MAX_RECENT_LOSSES:
            del self._recent[next(iter(self._recent))]
        for lost in self._watchers.pop(token, ()):
            try:
                lost._set(reason)
            except BaseException as error:
                # A callback may fail, or even call sys.exit(). The others must still run.
                say(logging.ERROR, "a callback of a loss failed", error=error)

    def close(self) -> None:
        """Reports every watched grant as lost. Call it on the inbox thread."""
        self._closed = True
        watchers, self._watchers = self._watchers, {}
        for waiting in watchers.values():
            for lost in waiting:
                lost._set("closed")


class Lost(Bound):
    """Event that is set when a grant is lost.

    The holder must then no longer believe that it holds the lock. The event follows the holder's
    own view of the grant. That view ends before the lock can be granted to another session, and
    it needs no answer from the cluster. A grant that was released is not lost.
    """

    def __init__(self, owner: GrantOwner, key: Key, token: int) -> None:
        self._owner = owner
        self._key = key
        self._token = token
        self._told = Flag()
        self._callbacks: list[Callable[[Lost], object]] = []
        self._watching = False
        self._watched = False
        self._released = False
        self._reason: str | None = None

    def is_set(self) -> bool:
        """Returns whether the grant is lost, even if the reason is not known yet. Never waits."""
        if self._told.is_set() or self._owner._node._process != os.getpid():
            return True
        return not self._released and self._owner._core.remaining(self._key, self._token) <= 0

    __bool__ = is_set

    def wait(self, timeout: Duration | None = None) -> bool:
        """Waits until the grant is lost, at most ``timeout``. Returns whether it is lost.

        Ctrl-C ends the wait.
        """
        self._watch()
        seconds = timeout.total_seconds() if isinstance(timeout, timedelta) else timeout
        return self._told.wait(seconds) or self.is_set()

    @property
    def reason(self) -> str | None:
        """Reason of the loss.

        ``None`` while the grant is not lost, and for a moment after the loss.

        - ``expired``, ``session_expired``: the grant was not renewed in time.
        - ``node_lost``: the renewals were not answered.
        - ``clock``: the machine's clocks disagree, for example after a suspend.
        - ``revoked``: the holder was asked to give the lock back and did not do so in time.
        - ``forced``: an operator has taken the lock away.
        - ``superseded``: another process has taken over the session.
        - ``closed``, ``poisoned``: the session or its node has ended.
        - ``forked``: the grant belongs to the parent process.
        """
        if self._owner._node._process != os.getpid():
            return "forked"
        self._watch()
        return self._reason

    def add_callback(self, callback: Callable[[Lost], object]) -> None:
        """Calls ``callback(lost)`` once when the grant is lost, on the thread "tenure-inbox".

        If the loss is known already, the callback runs at once on the calling thread.
        """
        self._callbacks.append(callback)
        if self._told.is_set():
            if self._forget(callback):
                callback(self)
            return
        self._watch()

    def _forget(self, callback: Callable[[Lost], object]) -> bool:
        """Removes a callback. Returns whether it was still to be called."""
        try:
            self._callbacks.remove(callback)
        except ValueError:
            return False
        return True

    def _watch(self) -> None:
        if self._watched or self._released:
            return
        self._watching = True
        node = self._owner._node
        reason = node._losses.watch(self._token, self)
        self._watched = True
        if reason is not None:
            self._set(reason)
        elif self.is_set():
            # The grant is lost but the reason has not arrived yet. The answer to this release
            # arrives after everything that is already on its way. The release itself has no
            # effect any more.
            tag = inbox().expect(
                lambda _claim, _error: self._set(self._owner._core.loss(self._token) or "expired")
            )
            try:
                self._owner._core.submit_release(tag, self._key, self._token)
            except Error:
                inbox().forget(tag)
                self._set(
                    self._owner._core.loss(self._token) or ("closed" if node._closed else "expired")
                )

    def _set(self, reason: str) -> None:
        if self._released or self._told.is_set():
            return
        self._reason = reason
        self._told.set()
        while self._callbacks:
            try:
                callback = self._callbacks.pop(0)
            except IndexError:
                # ``add_callback`` has called the last one.
                return
            callback(self)

    def _given_back(self) -> None:
        self._released = True
        self._callbacks.clear()
        if self._watching:
            self._owner._node._losses.unwatch(self._token, self)


class BaseGrant(Bound):
    """Methods that ``tenure.Grant`` and ``tenure.aio.Grant`` have in common."""

    __slots__ = ("__weakref__", "_key", "_lost", "_owner", "_released", "_token", "_ttl")

    def __init__(self, owner: GrantOwner, key: Key, token: int, ttl: Duration) -> None:
        self._owner = owner
        self._key = key
        self._token = token
        self._ttl = ttl
        self._lost: Lost | None = None
        self._released = False

    @property
    def key(self) -> Key:
        """Name of the lock, as the caller gave it."""
        return self._key

    @property
    def token(self) -> int:
        """Fencing token, larger than that of every earlier grant of any lock.

        Send it with every write that the lock protects, and let the receiver refuse a token that
        is smaller than one it has seen.
        """
        return self._token

    @property
    def remaining(self) -> float:
        """Seconds left of the grant in the holder's own view.

        0 if the grant was lost, released or closed, or if the time cannot be found out. For a
        grant that the node renews this asks nobody. For ``renew="manual"`` it may ask the
        ledger, which in a cluster can take as long as a read.
        """
        return 0.0 if self._released else self._owner._core.remaining(self._key, self._token)

    @property
    def held(self) -> bool:
        """``True`` while the lock is held, in the holder's own view."""
        return self.remaining > 0

    def ensure(self, left: Duration) -> float:
        """Returns the seconds left of the grant.

        Raises ``ExpiredError`` if they are fewer than ``left``.

        Call it before a step that takes up to ``left``. It asks nobody: it uses the holder's own
        view.
        """
        return self._owner._core.ensure(self._key, self._token, left)

    @property
    def lost(self) -> Lost:
        """Event that is set when the lock is lost against the holder's will."""
        if self._lost is None:
            self._lost = Lost(self._owner, self._key, self._token)
            self._lost._released = self._released
        return self._lost

    def _given_back(self) -> None:
        self._released = True
        if self._lost is not None:
            self._lost._given_back()

    def _give_back_later(self) -> None:
        """Releases the lock, if it was granted, without waiting for an answer."""
        if self._token and not self._released:
            self._given_back()
            self._owner._core.release_later(self._key, self._token)

    def _end_error(self, error: Error, loss: str | None) -> Error:
        """Returns the error of a ``with`` block whose release has failed.

        ``loss`` is the reason why the lock was lost inside the block. Then it does not matter that
        the cluster has not answered the release.
        """
        if loss is None or not isinstance(error, UnavailableError):
            return error
        return NotHolderError(f"the lock {self._key!r} was lost inside the block: {loss}")

    def __repr__(self) -> str:
        return f"<{public_name(type(self))} {self._key!r} token={self._token}>"

    def __del__(self) -> None:
        # The attribute is missing if the constructor itself failed. No lock has the token 0.
        if getattr(self, "_released", True) or not self._token or sys.is_finalizing():
            return
        owner = self._owner
        if owner._node._process != os.getpid():
            # The lock belongs to the parent process, not to this forked child.
            return
        # ``loss`` does not wait for an answer. A finaliser may interrupt any code, so it must
        # not wait.
        held = not (owner._closed or owner._node._closed) and owner._core.loss(self._token) is None
        self._give_back_later()
        if held:
            warnings.warn(
                f"{self!r} was never released", ResourceWarning, stacklevel=2, source=self
            )


class Grant(BaseGrant):
    """A lock that is held. A context manager that releases the lock.

    A grant that is collected as garbage releases its lock too, with a ``ResourceWarning``. Any
    thread may use a grant: it belongs to the object, not to a thread.
    """

    __slots__ = ()

    @releasing
    def release(self) -> None:
        """Releases the lock.

        Raises ``NotHolderError`` if the lock was lost or released before; nothing was done then.
        After an ``UnavailableError`` the node repeats the release until it is answered.
        """
        self._release()

    def _release(self) -> None:
        try:
            self._owner._core.release(self._key, self._token, self)
        except UnavailableError:
            self._given_back()
            raise
        self._given_back()

    def renew(self, ttl: Duration | None = None) -> float:
        """Extends the grant to ``ttl`` from now and returns the seconds left.

        ``ttl`` defaults to that of the acquisition. Only grants with ``renew="manual"`` need
        this. Raises ``NotHolderError`` or ``ExpiredError`` if the grant was lost.
        """
        return self._owner._core.renew(self._key, self._token, self._ttl if ttl is None else ttl)

    def annotate(self, metadata: Key) -> None:
        """Replaces the metadata that ``holder()`` and watches show.

        Raises ``NotHolderError`` if the lock was lost.
        """
        self._owner._core.annotate(self._key, self._token, metadata)

    @releasing
    def __enter__(self) -> Grant:
        return self

    @releasing
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Releases the lock.

        Raises ``NotHolderError`` if the lock was lost before the end of the block, unless the
        block itself has failed.
        """
        self._leave(error)

    def _leave(self, error: BaseException | None) -> None:
        """Ends a ``with`` block that has raised ``error``, or nothing."""
        if self._released:
            return
        loss = None
        try:
            loss = self._owner._core.loss(self._token)
            self._release()
        except Error as failed:
            self._given_back()
            if error is None:
                raise self._end_error(failed, loss) from None


class Grants(tuple[Grant, ...]):
    """Grants that were acquired in one step. A context manager that releases all of them."""

    __slots__ = ()

    @releasing
    def release(self) -> None:
        """Releases all grants.

        If some releases fail, raises the first error after trying them all.
        """
        failed: Error | None = None
        for grant in self:
            try:
                grant._release()
            except Error as error:
                failed = failed or error
        if failed is not None:
            raise failed

    @releasing
    def __enter__(self) -> Grants:
        return self

    @releasing
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        failed: Error | None = None
        for grant in self:
            try:
                grant._leave(error)
            except Error as lost:
                failed = failed or lost
        if failed is not None:
            raise failed
