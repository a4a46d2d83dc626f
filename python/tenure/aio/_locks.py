"""Lock objects, and the lock methods of nodes and sessions, for asyncio.

``core`` is the session object of the native extension. A grant object is created with token 0
before its lock is requested, and gets the real token when the lock is granted. An *owner ID*
identifies the task that holds a re-entrant lock, and is 0 for other locks.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from typing import Any, ParamSpec, TypeVar

from tenure._arguments.help import LOCK_OPTIONS, with_options
from tenure._arguments.items import read_items
from tenure._arguments.settings import milliseconds
from tenure._base.noncopyable import NonCopyable
from tenure._base.typing import Unpack
from tenure._locks.lock import BaseLock, adopt
from tenure._locks.lock import Locks as _SyncLocks
from tenure._runtime.threads import seconds
from tenure.aio._grant import Grant, Grants, release, submit
from tenure.aio._threads import current_task_owner, to_thread
from tenure.aio._watch import Watch
from tenure.errors import (
    BusyError,
    CancelledError,
    InvalidArgumentError,
    LockDelayError,
    LockTimeout,
    OperationTimeout,
)
from tenure.types import DEFAULT_TTL, Contenders, Duration, Holder, Key, LocalHolder, LockOptions

P = ParamSpec("P")
T = TypeVar("T")


class Locks(NonCopyable):
    """Lock methods shared by nodes and sessions."""

    _sync: _SyncLocks
    _may_block: bool

    async def _run(self, call: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Calls a blocking function on a worker thread, or directly for an in-memory node."""
        if self._may_block:
            return await to_thread(call, *args, **kwargs)
        return call(*args, **kwargs)

    async def _submit_acquire(self, grants: Sequence[Grant], timeout: Duration | None) -> None:
        """Acquires the locks for ``grants``, which have the same options, and sets their tokens."""
        core = self._sync._core
        # ID 0 means that the session is not open yet, or is being reopened after a loss.
        if core.id == 0 and seconds(timeout) == 0:
            await self._run(core.ready)
        keys, first = [grant._key for grant in grants], grants[0]
        op, future = submit(
            core.submit_acquire, keys, first._ttl, timeout, first._options, first._owner_id
        )
        first._submitted(op)
        try:
            claim = await future
        except asyncio.CancelledError:
            core.cancel(op)
            # The locks may have been granted in the same loop iteration as the cancellation.
            if future.done() and not future.cancelled() and future.exception() is None:
                claim = future.result()
                if claim is not None:
                    claim.release()
            raise
        if claim is not None:
            claim.assign(grants)

    @with_options(LOCK_OPTIONS)
    async def try_acquire(
        self, key: Key, *, ttl: Duration = DEFAULT_TTL, **options: Unpack[LockOptions]
    ) -> Grant | None:
        """Acquires the lock if it is available. Otherwise returns ``None``.

        See :meth:`tenure.Node.try_acquire`.
        """
        grant = Grant(self._sync, key, ttl, options, current_task_owner())
        if not self._may_block:
            return grant if grant._try_acquire() else None
        try:
            await self._submit_acquire([grant], 0.0)
        except (BusyError, LockDelayError):
            return None
        return grant

    @with_options(LOCK_OPTIONS)
    async def acquire(
        self,
        key: Key,
        *,
        ttl: Duration = DEFAULT_TTL,
        timeout: Duration | None = None,
        **options: Unpack[LockOptions],
    ) -> Grant:
        """Acquires the lock, waiting up to ``timeout``, and returns the grant.

        Cancelling the call leaves no lock held. See :meth:`tenure.Node.acquire`.
        """
        grant = Grant(self._sync, key, ttl, options, current_task_owner())
        if not self._try_in_memory(grant, timeout):
            await self._acquire_all([grant], timeout)
        return grant

    def _try_in_memory(self, grant: Grant, timeout: Duration | None) -> bool:
        if timeout is not None:
            # Validate the timeout here, because the attempt may succeed without using it.
            milliseconds("timeout", timeout)
        return not self._may_block and grant._try_acquire()

    @with_options(LOCK_OPTIONS)
    async def acquire_all(
        self,
        keys: Iterable[Key],
        *,
        ttl: Duration = DEFAULT_TTL,
        timeout: Duration | None = None,
        **options: Unpack[LockOptions],
    ) -> Grants:
        """Acquires several locks atomically: all of them or none.

        Cancelling the call leaves no lock held. See :meth:`tenure.Node.acquire_all`.
        """
        if isinstance(keys, (str, bytes)):
            raise TypeError("keys: expected an iterable of keys, not a single key")
        user = current_task_owner()
        names = read_items("keys", keys)
        grants = Grants(Grant(self._sync, key, ttl, options, user) for key in names)
        if not grants:
            raise InvalidArgumentError("keys: must not be empty")
        await self._acquire_all(grants, timeout)
        return grants

    async def _acquire_all(self, grants: Sequence[Grant], timeout: Duration | None) -> None:
        try:
            await self._submit_acquire(grants, timeout)
        except (BusyError, LockDelayError):
            busy = self._sync._core.timeout_error([grant.key for grant in grants])
            raise LockTimeout._from(busy, grants[0].key) from None
        except (CancelledError, OperationTimeout) as error:
            raise grants[0]._acquire_error(error) from None

    @with_options(LOCK_OPTIONS)
    def lock(
        self,
        key: Key,
        *,
        ttl: Duration = DEFAULT_TTL,
        timeout: Duration | None = None,
        **options: Unpack[LockOptions],
    ) -> Lock:
        """Returns a reusable :class:`tenure.aio.Lock`: ``async with node.lock("k") as grant:``.

        See :meth:`tenure.Node.lock`.
        """
        return Lock(self, key, ttl, timeout, options)

    async def release(self, key: Key) -> None:
        """Releases the caller's most recent grant of ``key``. See :meth:`tenure.Node.release`."""
        await release(self._sync._releasable(key, current_task_owner()))

    async def holder(self, key: Key) -> Holder | None:
        """Returns the holder of the lock, or ``None`` if the lock is free.

        See :meth:`tenure.Node.holder`.
        """
        return await self._run(self._sync.holder, key)

    async def holder_local(self, key: Key) -> LocalHolder:
        """Returns the holder of the lock from this node's local state, without sending a request.

        See :meth:`tenure.Node.holder_local`.
        """
        return self._sync.holder_local(key)

    async def contenders(self, key: Key) -> Contenders:
        """Returns the holders of the lock and its queue of waiters, in order.

        See :meth:`tenure.Node.contenders`.
        """
        return await self._run(self._sync.contenders, key)

    def watch(self, key: Key) -> Watch:
        """Watches the holder of the lock: ``async for state in node.watch("k"): ...``.

        See :meth:`tenure.Node.watch`.
        """
        return Watch(self._sync._node, self._sync._node._open.watch_locks(key, False))

    async def revoke(
        self,
        key: Key,
        reason: str = "",
        force_after: Duration | None = None,
        token: int | None = None,
    ) -> int:
        """Requests that the holders release the lock. Returns the number of holders notified.

        See :meth:`tenure.Node.revoke`.
        """
        core = self._sync._core
        bound = await self._run(core.eviction_bound, key) if token is None else None
        return await self._run(core.revoke, key, bound, reason, force_after, token)

    @property
    def secret(self) -> bytes:
        """Secret that proves ownership of this session. Keep it confidential.

        See :attr:`tenure.Node.secret`.

        Experimental: this API may change in any release.
        """
        return self._sync.secret

    async def inherited(self) -> Grants:
        """Returns the locks that this session inherited through :meth:`Node.take_over`.

        See :meth:`tenure.Node.inherited`.

        Experimental: this API may change in any release.
        """
        inherited = await self._run(self._sync._core.inherited)
        return Grants(adopt(Grant, self._sync, current_task_owner(), *held) for held in inherited)

    async def release_all(self) -> int:
        """Releases all locks of this session except gate leases. Returns the number released.

        See :meth:`tenure.Node.release_all`.
        """
        return await self._run(self._sync.release_all)

    async def force_release(self, key: Key, delay: Duration = 0.0) -> bool:
        """Forcibly releases the lock, whoever holds it. Intended for operators.

        See :meth:`tenure.Node.force_release`.
        """
        # A worker thread outlives a cancellation. If it read the bound itself, it could evict a
        # holder that has come since.
        bound = await self._run(self._sync._core.eviction_bound, key)
        return await self._run(self._sync._core.force_release, key, bound, delay)


class Lock(BaseLock[Grant]):
    """A reusable distributed lock for asyncio. See :class:`tenure.Lock`.

    It is also an async context manager that yields the grant, and a decorator for coroutine
    functions. A re-entrant lock belongs to the task that acquired it. Child tasks are different
    owners. Before Python 3.12, ``asyncio.wait_for`` runs its argument in a child task, which would
    then own the lock. To limit a wait, pass ``timeout`` instead of using ``wait_for``.
    """

    __slots__ = ()

    _owner: Locks

    def _caller(self) -> int:
        return current_task_owner()

    async def acquire(self, blocking: bool = True, timeout: Duration | None = None) -> bool:
        """Acquires the lock. Returns ``False`` if it was not available in time.

        Cancelling the call leaves no lock held. See :meth:`tenure.Lock.acquire`.
        """
        try:
            await self._acquire(self._wait_limit(blocking, timeout))
        except LockTimeout:
            return False
        return True

    async def _acquire(self, timeout: Duration | None) -> Grant:
        owner = self._owner
        grant = Grant(owner._sync, self._key, self._ttl, self._options, current_task_owner())
        if not owner._try_in_memory(grant, timeout):
            self._add_pending(grant)
            try:
                await owner._acquire_all([grant], timeout)
            finally:
                self._remove_pending(grant)
        self._hold(grant)
        return grant

    def _pop(self) -> Grant:
        grant: Grant = self._take(current_task_owner())
        return grant

    async def release(self, n: int = 1) -> None:
        """Undoes ``n`` acquisitions made through this object. See :meth:`tenure.Lock.release`."""
        self._check_release_count(n)
        if n == 1:
            await self._pop().release()
        else:
            await Grants(self._pop() for _ in range(n)).release()

    async def locked(self) -> bool:
        """Returns whether any process holds the lock. The read is linearizable."""
        return await self._owner.holder(self._key) is not None

    async def __aenter__(self) -> Grant:
        grant = await self._acquire(self._timeout)
        grant._enter_block(grant._user)
        return grant

    async def __aexit__(self, *exc_info: Any) -> None:
        await self._pop().__aexit__(*exc_info)

    def __call__(self, function: Callable[P, Awaitable[T]]) -> Callable[P, Coroutine[Any, Any, T]]:
        """Wraps a coroutine function so that each call holds the lock."""
        if not inspect.iscoroutinefunction(function):
            raise TypeError(f"cannot decorate {function!r}: it is not a coroutine function")

        @functools.wraps(function)
        async def locked(*args: P.args, **kwargs: P.kwargs) -> T:
            async with self:
                result: T = await function(*args, **kwargs)
                return result

        return locked
