"""Methods for asyncio that nodes and sessions have in common."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, TypeVar

from tenure._aio_grant import Grant, Grants, Request
from tenure._aio_watch import Watch
from tenure._bound import Bound
from tenure._types import DEFAULT_TTL, Contenders, Duration, Holder, Key, LocalHolder
from tenure.errors import BusyError, LockDelayError, MisuseError

if TYPE_CHECKING:
    from typing_extensions import ParamSpec, Unpack

    from tenure import _locks
    from tenure._types import LockOptions

    P = ParamSpec("P")

T = TypeVar("T")


class Locks(Bound):
    """Methods that nodes and sessions have in common."""

    _sync: _locks.Locks
    _waits: bool

    async def _run(self, call: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Calls a blocking function: directly for a node in memory, else on another thread."""
        if self._waits:
            return await asyncio.to_thread(call, *args, **kwargs)
        return call(*args, **kwargs)

    async def _ask(
        self, grants: Grants, ttl: Duration, timeout: Duration | None, options: LockOptions
    ) -> None:
        """Acquires the locks of all grants, and gives the grants their tokens."""
        core = self._sync._core
        if core.id == 0:
            await self._run(core.ready)
        request, keys = Request(), [grant.key for grant in grants]
        op = request.submit(lambda: core.submit_acquire(request.tag, keys, ttl, timeout, options))
        try:
            claim = await request.future
        except asyncio.CancelledError:
            core.cancel(op)
            future = request.future
            # The locks were granted and the task was cancelled in the same turn of the loop.
            if future.done() and not future.cancelled() and future.exception() is None:
                claim = future.result()
                if claim is not None:
                    claim.give_back()
            raise
        if claim is not None:
            claim.give(grants)

    async def try_acquire(
        self, key: Key, ttl: Duration = DEFAULT_TTL, **options: Unpack[LockOptions]
    ) -> Grant | None:
        """Takes the lock if it is free. Returns ``None`` if it is not.

        See :meth:`tenure.Node.try_acquire`.
        """
        if not self._waits:
            grant = Grant(self._sync, key, 0, ttl)
            return grant if self._sync._core.try_acquire(key, ttl, options, grant) else None
        grants = Grants([Grant(self._sync, key, 0, ttl)])
        try:
            await self._ask(grants, ttl, 0.0, options)
        except (BusyError, LockDelayError):
            return None
        return grants[0]

    async def acquire(
        self,
        key: Key,
        ttl: Duration = DEFAULT_TTL,
        timeout: Duration | None = None,
        **options: Unpack[LockOptions],
    ) -> Grant:
        """Waits until the lock is free, at most ``timeout``, and takes it.

        Cancelling the call leaves nothing held. See :meth:`tenure.Node.acquire`.
        """
        if not self._waits:
            grant = Grant(self._sync, key, 0, ttl)
            if self._sync._core.try_acquire(key, ttl, options, grant):
                return grant
        return (await self.acquire_all([key], ttl, timeout, **options))[0]

    async def acquire_all(
        self,
        keys: Iterable[Key],
        ttl: Duration = DEFAULT_TTL,
        timeout: Duration | None = None,
        **options: Unpack[LockOptions],
    ) -> Grants:
        """Takes all locks in one step, or none of them.

        Cancelling the call leaves nothing held. See :meth:`tenure.Node.acquire_all`.
        """
        if isinstance(keys, (str, bytes)):
            raise TypeError("keys: expected several keys, not one")
        grants = Grants(Grant(self._sync, key, 0, ttl) for key in keys)
        try:
            await self._ask(grants, ttl, timeout, options)
        except (BusyError, LockDelayError):
            raise self._sync._core.not_free([g.key for g in grants]) from None
        return grants

    def lock(
        self,
        key: Key,
        ttl: Duration = DEFAULT_TTL,
        timeout: Duration | None = None,
        **options: Unpack[LockOptions],
    ) -> LockContext:
        """Holds the lock during a block: ``async with node.lock("k") as grant:``.

        See :meth:`tenure.Node.lock`.
        """
        return LockContext(self, key, ttl, timeout, options)

    async def holder(self, key: Key) -> Holder | None:
        """Returns the holder of the lock, or ``None`` if the lock is free.

        See :meth:`tenure.Node.holder`.
        """
        return await self._run(self._sync.holder, key)

    async def holder_local(self, key: Key) -> LocalHolder:
        """Returns the holder of the lock as this node knows it, without asking another node.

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
        return Watch(self._sync._node._open.watch_locks(key, False))

    async def revoke(
        self,
        key: Key,
        why: str = "",
        force_after: Duration | None = None,
        token: int | None = None,
    ) -> int:
        """Asks the holders of the lock to give it back. Returns the number of holders asked.

        See :meth:`tenure.Node.revoke`.
        """
        return await self._run(self._sync.revoke, key, why, force_after, token)

    @property
    def secret(self) -> bytes:
        """Secret that proves ownership of this session. Keep it confidential.

        See :attr:`tenure.Node.secret`.
        """
        return self._sync.secret

    async def inherited(self) -> Grants:
        """Returns the locks that this session has taken over from another one.

        See :meth:`tenure.Node.inherited`.
        """
        found = await self._run(self._sync._core.inherited)
        return Grants(Grant(self._sync, key, token, DEFAULT_TTL) for key, token in found)

    async def release_all(self) -> int:
        """Releases all locks of this session but the offices of its gates. Returns their number.

        See :meth:`tenure.Node.release_all`.
        """
        return await self._run(self._sync.release_all)

    async def force_release(self, key: Key, delay: Duration = 0.0) -> bool:
        """Takes the lock away from its holder. Meant for operators.

        See :meth:`tenure.Node.force_release`.
        """
        return await self._run(self._sync.force_release, key, delay)


class LockContext(Bound):
    """Async context manager that ``lock()`` returns.

    It may be used again after its block has ended.
    """

    __slots__ = ("_arguments", "_grant", "_owner")

    def __init__(
        self,
        owner: Locks,
        key: Key,
        ttl: Duration,
        timeout: Duration | None,
        options: LockOptions,
    ) -> None:
        self._owner = owner
        self._arguments = (key, ttl, timeout, options)
        self._grant: Grant | None = None

    async def __aenter__(self) -> Grant:
        key, ttl, timeout, options = self._arguments
        grant = await self._owner.acquire(key, ttl, timeout, **options)
        if self._grant is not None:
            await grant.release()
            raise MisuseError("this lock() object is in use by another block")
        self._grant = grant
        return grant

    async def __aexit__(self, *exc_info: Any) -> None:
        grant, self._grant = self._grant, None
        if grant is not None:
            await grant.__aexit__(*exc_info)
