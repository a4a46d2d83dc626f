"""Lock objects, and the lock methods of nodes and sessions.

A grant object is created with token 0 before its lock is requested, and the native extension
(``_core``) stores the real token in it. The lock can therefore still be released if a signal
handler raises just after the lock was granted. An *owner ID* identifies the thread that holds a
re-entrant lock, and is 0 for other locks.
"""

from __future__ import annotations

import functools
import threading
from collections.abc import Callable, Iterable
from typing import Generic, ParamSpec, TypeVar

from tenure._arguments.help import LOCK_OPTIONS, with_options
from tenure._base.deferred import check_function, check_result
from tenure._base.noncopyable import NonCopyable, public_name
from tenure._base.typing import Unpack
from tenure._core import check_lock_options, exit_method
from tenure._locks import waiting
from tenure._locks.grant import BaseGrant, Grant, GrantOwner, Grants, release_grant
from tenure._runtime.threads import current_owner, greenlets
from tenure.errors import (
    CancelledError,
    InvalidArgumentError,
    LockTimeout,
    NotHolderError,
    OperationTimeout,
)
from tenure.types import (
    DEFAULT_TTL,
    Contenders,
    Duration,
    Holder,
    Key,
    LocalHolder,
    LockOptions,
    Waiter,
)
from tenure.watch import Watch

G = TypeVar("G", bound=BaseGrant)
P = ParamSpec("P")
T = TypeVar("T")


def _owner_id(options: LockOptions) -> int:
    return current_owner() if options.get("reentrant") else 0


class Locks(GrantOwner):
    """Lock methods shared by nodes and sessions."""

    @with_options(LOCK_OPTIONS)
    def try_acquire(
        self, key: Key, *, ttl: Duration = DEFAULT_TTL, **options: Unpack[LockOptions]
    ) -> Grant | None:
        """Acquires the lock if it is available. Otherwise returns ``None``.

        Keep the grant and release it: the lock stays held even if the grant is garbage-collected.

        Raises ``UnavailableError`` without a quorum, and ``RefusedError`` if the members reject
        this client. Also ``InvalidArgumentError``, ``LimitError``, ``ClosedError`` or
        ``ForkedError``.
        """
        grant = Grant(self, key, 0, ttl, _owner_id(options))
        try:
            acquired = self._core.try_acquire(key, ttl, options, grant._owner_id, grant)
        except BaseException:
            grant._release_later()
            raise
        return grant if acquired else None

    @with_options(LOCK_OPTIONS)
    def acquire(
        self,
        key: Key,
        *,
        ttl: Duration = DEFAULT_TTL,
        timeout: Duration | None = None,
        **options: Unpack[LockOptions],
    ) -> Grant:
        """Acquires the lock, waiting up to ``timeout``, and returns the grant.

        Waiters are served in FIFO order. ``timeout=None`` waits indefinitely. Ctrl-C interrupts the
        wait; the lock is then not acquired.

        Raises ``LockTimeout`` if the lock is still busy at the timeout, and ``UnavailableError`` if
        the cluster does not respond then. An outage does not end the wait earlier. Also raises the
        exceptions of :meth:`try_acquire`.
        """
        grant = Grant(self, key, 0, ttl, _owner_id(options))
        try:
            self._acquire(grant, timeout, options)
        except BaseException:
            # A signal handler may have raised just after the lock was granted.
            grant._release_later()
            raise
        return grant

    def _acquire(self, grant: Grant, timeout: Duration | None, options: LockOptions) -> None:
        """Acquires the lock of ``grant``. After an exception the caller must release the grant."""
        core, ttl, owner_id = self._core, grant._ttl, grant._owner_id
        try:
            if not greenlets():
                core.acquire(grant._key, ttl, timeout, options, owner_id, grant)
            elif not waiting.acquire(
                core, [grant], ttl, timeout, options, owner_id, lambda: grant._cancelled
            ):
                raise cancelled(grant._key)
        except OperationTimeout as error:
            raise LockTimeout._from(error, grant._key) from None

    @with_options(LOCK_OPTIONS)
    def acquire_all(
        self,
        keys: Iterable[Key],
        *,
        ttl: Duration = DEFAULT_TTL,
        timeout: Duration | None = None,
        **options: Unpack[LockOptions],
    ) -> Grants:
        """Acquires several locks atomically: all of them or none.

        Returns the grants in the order of ``keys``. Calls with overlapping keys cannot deadlock.
        Raises the same exceptions as :meth:`acquire`.
        """
        if isinstance(keys, (str, bytes)):
            raise TypeError("keys: expected an iterable of keys, not a single key")
        owner_id, names = _owner_id(options), list(keys)
        grants = Grants(Grant(self, key, 0, ttl, owner_id) for key in names)
        try:
            if greenlets():
                waiting.acquire(self._core, grants, ttl, timeout, options, owner_id)
            else:
                self._core.acquire_all(names, ttl, timeout, options, owner_id, grants)
        except BaseException as error:
            for grant in grants:
                grant._release_later()
            if isinstance(error, OperationTimeout):
                raise LockTimeout._from(error, names[0]) from None
            raise
        return grants

    @with_options(LOCK_OPTIONS)
    def lock(
        self,
        key: Key,
        *,
        ttl: Duration = DEFAULT_TTL,
        timeout: Duration | None = None,
        **options: Unpack[LockOptions],
    ) -> Lock:
        """Returns a reusable :class:`tenure.Lock`: ``with node.lock("k") as grant:``.

        ``timeout`` limits each acquisition; ``None`` waits indefinitely. Entering the block raises
        ``LockTimeout`` if the lock is not acquired in time. Leaving it raises ``NotHolderError``
        if the lock was lost in the meantime.
        """
        return Lock(self, key, ttl, timeout, options)

    def release(self, key: Key) -> None:
        """Releases the caller's most recent grant of ``key``, without needing the grant object.

        Use it, for example, if that object was garbage-collected. A thread that has not acquired
        the lock releases the session's most recent grant.

        A re-entrant grant can be released this way only by the thread that acquired it. Raises
        ``NotHolderError`` if there is no such grant, and the exceptions of ``Grant.release``.
        """
        release_grant(self._releasable(key, current_owner()))

    def holder(self, key: Key) -> Holder | None:
        """Returns the holder of the lock, or ``None`` if the lock is free.

        If there are several holders, returns the one with the lowest token. The read is
        linearizable.
        """
        fields = self._core.holder(key)
        return None if fields is None else Holder(*fields)

    def holder_local(self, key: Key) -> LocalHolder:
        """Returns the holder of the lock from this node's local state, without sending a request.

        The result may be stale. Its ``age`` is an upper bound on the staleness.
        """
        fields, applied, age = self._core.holder_local(key)
        return LocalHolder(None if fields is None else Holder(*fields), applied, age)

    def contenders(self, key: Key) -> Contenders:
        """Returns the holders of the lock and its queue of waiters, in order.

        The read is linearizable.
        """
        holders, waiters, delay = self._core.contenders(key)
        return Contenders(
            tuple(Holder(*h) for h in holders), tuple(Waiter(*w) for w in waiters), delay
        )

    def watch(self, key: Key) -> Watch:
        """Watches the holder of the lock: ``for state in node.watch("k"): ...``."""
        return Watch(self._node, self._node._open.watch_locks(key, False))

    def revoke(
        self,
        key: Key,
        reason: str = "",
        force_after: Duration | None = None,
        token: int | None = None,
    ) -> int:
        """Requests that the holders release the lock. Returns the number of holders notified.

        Each holder receives a ``revoke_requested`` event with ``reason`` (up to 256 bytes). After
        ``force_after``, measured on the ledger clock, the remaining holders lose the lock. A later
        request can shorten that deadline but not extend it. With ``token``, only that grant is
        revoked.

        A gate's lease is not reassigned until its holder confirms that the gate is closed, or until
        the lease expires.
        """
        return self._core.revoke(key, reason, force_after, token)

    @property
    def secret(self) -> bytes:
        """Secret that proves ownership of this session. Keep it confidential.

        A successor process needs it for :meth:`Node.take_over`. The secret changes when a lost
        session is reopened.

        Experimental: this API may change in any release.
        """
        return self._core.secret()

    def inherited(self) -> Grants:
        """Returns the locks that this session inherited through :meth:`Node.take_over`.

        The caller owns the returned grants. Later calls return an empty tuple. A durable node or a
        cluster stops renewing the locks that have not been collected or acquired within a minute.

        Experimental: this API may change in any release.
        """
        return Grants(Grant(self, key, token, DEFAULT_TTL) for key, token in self._core.inherited())

    def release_all(self) -> int:
        """Releases all locks of this session except gate leases. Returns the number released."""
        grants = self._unreleased()
        count = self._core.release_all()
        for grant in grants:
            if grant._loss_reason() is None:
                grant._mark_released()
        return count

    def force_release(self, key: Key, delay: Duration = 0.0) -> bool:
        """Forcibly releases the lock, whoever holds it. Intended for operators.

        The lock then stays unavailable for ``delay``. Returns ``False`` if it was not held. The
        former holder is notified through ``lost`` but may be in the middle of a write, so use
        fencing tokens to reject late writes.

        A gate's lease is not reassigned until its holder confirms that the gate is closed, or until
        the lease expires.
        """
        return self._core.force_release(key, delay)


def cancelled(key: Key) -> CancelledError:
    """Returns the exception for an acquisition that ``Lock.cancel`` interrupted."""
    return CancelledError(f"cannot acquire lock {key!r}: the request was cancelled", key=key)


class BaseLock(NonCopyable, Generic[G]):
    """State shared by the blocking and asyncio lock objects.

    There is no mutex: a signal handler or finalizer that uses this object would deadlock if the
    interrupted code held the mutex. Instead, each update is a single dict operation.
    """

    __slots__ = ("__weakref__", "_held", "_key", "_options", "_pending", "_timeout", "_ttl")

    def __init__(
        self, key: Key, ttl: Duration, timeout: Duration | None, options: LockOptions
    ) -> None:
        if options:
            check_lock_options(key, ttl, options)
        self._key = key
        self._ttl = ttl
        self._timeout = timeout
        self._options = options
        # Grants acquired through this object, oldest first, each with the ID of the thread or task
        # that acquired it.
        self._held: dict[G, int] = {}
        # Grants that are still being acquired, for `cancel`. The dict is used as a set.
        self._pending: dict[G, None] = {}

    def _caller(self) -> int:
        return current_owner()

    @property
    def key(self) -> Key:
        """Key of the lock."""
        return self._key

    @property
    def grant(self) -> G | None:
        """The grant that ``release()`` would release, or ``None``. It carries the fencing token."""
        caller, other = self._caller(), None
        for grant, holder in reversed(self._held.copy().items()):
            if holder == caller:
                return grant
            if not grant._owner_id:
                other = grant
        return other

    def _pop(self) -> G:
        """Removes and returns :attr:`grant`. If the call raises, nothing was removed."""
        while (grant := self.grant) is not None:
            # Use `del` rather than `dict.pop()`. Python may run a signal handler after a call, and
            # an exception there would leave the grant removed but not returned. No handler can run
            # between `del` and `return`.
            try:
                del self._held[grant]
            except KeyError:
                continue
            return grant
        message = f"cannot release lock {self._key!r}: the caller does not hold it"
        raise NotHolderError(message, key=self._key)

    def _wait_limit(self, blocking: bool, timeout: Duration | None) -> Duration | None:
        """Validates the arguments of ``acquire`` like ``threading.Lock``; returns the timeout."""
        if not blocking:
            if timeout not in (None, -1):
                raise InvalidArgumentError("timeout: cannot be combined with blocking=False")
            return 0
        if isinstance(timeout, (int, float)) and timeout > threading.TIMEOUT_MAX:
            raise OverflowError("timeout: exceeds threading.TIMEOUT_MAX")
        if timeout is None:
            return self._timeout
        return None if timeout == -1 else timeout

    def _check_release_count(self, n: int) -> None:
        if n < 1:
            raise InvalidArgumentError(f"n: expected at least 1, not {n}")
        if n == 1:
            return
        caller = self._caller()
        held = sum(grant._owner_id in (0, caller) for grant in self._held.copy())
        if held < n:
            message = (
                f"cannot release lock {self._key!r} {n} times: "
                f"the caller holds only {held} of its grants"
            )
            raise NotHolderError(message, key=self._key)

    def cancel(self) -> None:
        """Cancels the acquisitions that are waiting on this object. Never blocks.

        They raise ``tenure.CancelledError``. Held grants and later acquisitions are not affected.
        """
        for grant in self._pending.copy():
            grant._cancelled = True
            if grant._request:
                grant._owner._core.cancel(grant._request)

    def __repr__(self) -> str:
        return f"<{public_name(type(self))} {self._key!r}>"


class Lock(BaseLock[Grant]):
    """A reusable distributed lock with the interface of ``threading.Lock``, from ``node.lock()``.

    It is also a context manager that yields the :class:`tenure.Grant`, and a decorator that holds
    the lock during each call. Threads may share it. With ``reentrant=True`` it behaves like
    ``threading.RLock``, and with ``mode="semaphore"`` like ``threading.BoundedSemaphore``.
    """

    __slots__ = ("_owner",)

    def __init__(
        self, owner: Locks, key: Key, ttl: Duration, timeout: Duration | None, options: LockOptions
    ) -> None:
        super().__init__(key, ttl, timeout, options)
        self._owner = owner

    def acquire(self, blocking: bool = True, timeout: Duration | None = None) -> bool:
        """Acquires the lock. Returns ``False`` if it was not available in time.

        With ``blocking=False`` the call does not wait for other holders. ``timeout`` defaults to
        the one passed to ``node.lock()``; -1 waits indefinitely. :attr:`grant` has the fencing
        token. Raises ``CancelledError`` if :meth:`cancel` interrupts the wait, and the exceptions
        of ``Node.try_acquire``.
        """
        try:
            self._acquire(self._wait_limit(blocking, timeout))
        except LockTimeout:
            return False
        return True

    def _acquire(self, timeout: Duration | None, *, in_block: bool = False) -> Grant:
        caller = current_owner()
        owner_id = caller if self._options.get("reentrant") else 0
        grant = Grant(self._owner, self._key, 0, self._ttl, owner_id)
        grant._in_block = in_block
        try:
            self._pending[grant] = None
            self._owner._acquire(grant, timeout, self._options)
            self._held[grant] = caller
        except BaseException as error:
            grant._release_later()
            if grant._cancelled and isinstance(error, CancelledError):
                raise cancelled(self._key) from None
            raise
        finally:
            del self._pending[grant]
        return grant

    def release(self, n: int = 1) -> None:
        """Undoes ``n`` acquisitions made through this object, starting with the caller's latest.

        A re-entrant lock can be released only by the thread that acquired it; any thread may
        release other locks. Raises ``NotHolderError`` (a subclass of ``RuntimeError``) if the lock
        is not held or was lost.
        """
        self._check_release_count(n)
        for _ in range(n):
            self._pop().release()

    def locked(self) -> bool:
        """Returns whether any process holds the lock. The read is linearizable."""
        return self._owner.holder(self._key) is not None

    def __enter__(self) -> Grant:
        return self._acquire(self._timeout, in_block=True)

    __exit__ = exit_method(BaseLock._pop)

    def __call__(self, function: Callable[P, T]) -> Callable[P, T]:
        """Wraps ``function`` so that each call holds the lock."""
        check_function("decorate", function)

        @functools.wraps(function)
        def locked(*args: P.args, **kwargs: P.kwargs) -> T:
            with self:
                result = function(*args, **kwargs)
                check_result("decorate", function, result)
                return result

        return locked
