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
from typing import TYPE_CHECKING, Generic, ParamSpec, TypeVar

from tenure import _core
from tenure._arguments.help import LOCK_OPTIONS, with_options
from tenure._arguments.items import read_items
from tenure._base.deferred import check_function, check_result
from tenure._base.noncopyable import NonCopyable, public_name
from tenure._base.typing import Unpack
from tenure._core import current_owner, greenlets
from tenure._locks import waiting
from tenure._locks.grant import BaseGrant, Grant, GrantOwner, Grants
from tenure.errors import (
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
        grant = Grant(self, key, ttl, options)
        try:
            acquired = grant._try_acquire()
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
        grant = Grant(self, key, ttl, options)
        try:
            grant._acquire(timeout)
        except BaseException:
            # A signal handler may have raised just after the lock was granted.
            grant._release_later()
            raise
        return grant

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
        names = read_items("keys", keys)
        grants = Grants(Grant(self, key, ttl, options) for key in names)
        owner_id = grants[0]._owner_id if grants else 0
        try:
            if grants and greenlets():
                waiting.acquire(self._core, grants, timeout)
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
        self._releasable(key, current_owner())._release()

    def holder(self, key: Key) -> Holder | None:
        """Returns the holder of the lock, or ``None`` if the lock is free.

        If there are several holders, returns the one with the lowest token. The read is
        linearizable.
        """
        fields = self._core.holder(key)
        return None if fields is None else self._node._holders.build([fields])[0]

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
            tuple(self._node._holders.build(holders)), tuple(Waiter(*w) for w in waiters), delay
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
        bound = self._core.eviction_bound(key) if token is None else None
        return self._core.revoke(key, bound, reason, force_after, token)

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
        return Grants(adopt(Grant, self, current_owner(), *held) for held in self._core.inherited())

    def release_all(self) -> int:
        """Releases all locks of this session except gate leases. Returns the number released."""
        grants = self._core.grants()
        count = self._core.release_all()
        for grant in grants:
            if not grant._released and not grant._is_lost:
                grant._mark_released()
        return count

    def force_release(self, key: Key, delay: Duration = 0.0) -> bool:
        """Forcibly releases the lock, whoever holds it now. Intended for operators.

        The lock then stays unavailable for ``delay``. Returns ``False`` if it was not held. The
        former holder is notified through ``lost`` but may be in the middle of a write, so use
        fencing tokens to reject late writes.

        A gate's lease is not reassigned until its holder confirms that the gate is closed, or until
        the lease expires.
        """
        return self._core.force_release(key, self._core.eviction_bound(key), delay)


def adopt(kind: type[G], owner: GrantOwner, user: int, key: Key, token: int) -> G:
    """Returns the grant object for a lock that ``owner`` has inherited."""
    grant = kind(owner, key, DEFAULT_TTL, {}, user)
    grant._token = token
    return grant


class BaseLock(_core.LockState, NonCopyable, Generic[G]):
    """What the blocking and asyncio lock objects share."""

    __slots__ = ()

    def _caller(self) -> int:
        return current_owner()

    @property
    def key(self) -> Key:
        """Key of the lock."""
        return self._key

    @property
    def grant(self) -> G | None:
        """The grant that ``release()`` would release, or ``None``. It carries the fencing token."""
        grant: G | None = self._releasable(self._caller())
        return grant

    def _wait_limit(self, blocking: bool, timeout: Duration | None) -> Duration | None:
        """Validates the arguments of ``acquire`` like ``threading.Lock``; returns the timeout."""
        # In filelock the first argument is the timeout, which must not mean "wait forever" here.
        if not isinstance(blocking, int) or blocking not in (0, 1):
            kind = InvalidArgumentError if isinstance(blocking, int) else TypeError
            raise kind(f"blocking: expected a bool, not {blocking!r}; pass a timeout as timeout=")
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
        held = self._count_releasable(self._caller())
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
        self._cancel()

    def __repr__(self) -> str:
        return f"<{public_name(type(self))} {self._key!r}>"


class Lock(BaseLock[Grant]):
    """A reusable distributed lock with the interface of ``threading.Lock``, from ``node.lock()``.

    It is also a context manager that yields the :class:`tenure.Grant`, and a decorator that holds
    the lock during each call. Threads may share it. With ``reentrant=True`` it behaves like
    ``threading.RLock``, and with ``mode="semaphore"`` like ``threading.BoundedSemaphore``.
    """

    __slots__ = ()

    _owner: Locks
    _grant_type = Grant

    def acquire(self, blocking: bool = True, timeout: Duration | None = None) -> bool:
        """Acquires the lock. Returns ``False`` if it was not available in time.

        With ``blocking=False`` the call does not wait for other holders. ``timeout`` defaults to
        the one passed to ``node.lock()``; -1 waits indefinitely. :attr:`grant` has the fencing
        token. Raises ``CancelledError`` if :meth:`cancel` interrupts the wait, and the exceptions
        of ``Node.try_acquire``.
        """
        limit = self._wait_limit(blocking, timeout)
        grant = Grant(self._owner, self._key, self._ttl, self._options)
        try:
            self._acquire_grant(grant, limit)
        except LockTimeout:
            return False
        except BaseException:
            # A signal handler may have raised just after the lock was granted.
            self._discard(grant)
            raise
        return True

    def release(self, n: int = 1) -> None:
        """Undoes ``n`` acquisitions made through this object, starting with the caller's latest.

        A re-entrant lock can be released only by the thread that acquired it; any thread may
        release other locks. Raises ``NotHolderError`` (a subclass of ``RuntimeError``) if the lock
        is not held or was lost.
        """
        self._check_release_count(n)
        for _ in range(n):
            self._release_one()

    def locked(self) -> bool:
        """Returns whether any process holds the lock. The read is linearizable."""
        return self._owner.holder(self._key) is not None

    if TYPE_CHECKING:

        def __enter__(self) -> Grant: ...

        def __exit__(self, kind: object, error: object, trace: object, /) -> None: ...

    else:
        __enter__, __exit__ = _core.LockState._enter, _core.LockState._exit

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
