"""Methods that nodes and sessions have in common."""

from __future__ import annotations

from collections.abc import Iterable
from types import TracebackType
from typing import TYPE_CHECKING

from tenure import _waiting
from tenure._bound import Bound
from tenure._core import releasing_held
from tenure._grant import Grant, GrantOwner, Grants
from tenure._threads import greenlets
from tenure._types import (
    DEFAULT_TTL,
    Contenders,
    Duration,
    Holder,
    Key,
    LocalHolder,
    Waiter,
)
from tenure._watch import Watch
from tenure.errors import MisuseError

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from tenure._types import LockOptions


class Locks(GrantOwner):
    """Methods that nodes and sessions have in common."""

    def try_acquire(
        self, key: Key, ttl: Duration = DEFAULT_TTL, **options: Unpack[LockOptions]
    ) -> Grant | None:
        """Takes the lock if it is free. Returns ``None`` if it is not.

        ``ttl`` is how long the grant outlives its last renewal, 0.1 s to 24 h. ``options`` are
        those of :class:`tenure.LockOptions`.

        Raises ``InvalidArgumentError``, ``LimitError``, ``ClosedError`` or ``ForkedError``.
        """
        grant = Grant(self, key, 0, ttl)
        try:
            free = self._core.try_acquire(key, ttl, options, grant)
        except BaseException:
            grant._give_back_later()
            raise
        return grant if free else None

    def acquire(
        self,
        key: Key,
        ttl: Duration = DEFAULT_TTL,
        timeout: Duration | None = None,
        **options: Unpack[LockOptions],
    ) -> Grant:
        """Waits until the lock is free, at most ``timeout``, and takes it.

        Waiters are served in the order in which they came. ``timeout=None`` waits without a
        limit. Ctrl-C ends the wait and leaves nothing held.

        Raises ``LockTimeout`` if the lock was not acquired in time, otherwise the exceptions of
        ``try_acquire``.
        """
        grant = Grant(self, key, 0, ttl)
        try:
            if greenlets():
                _waiting.acquire(self._core, [grant], ttl, timeout, options)
            else:
                self._core.acquire(key, ttl, timeout, options, grant)
        except BaseException:
            # The handler of a signal may have raised this just after the grant.
            grant._give_back_later()
            raise
        return grant

    def acquire_all(
        self,
        keys: Iterable[Key],
        ttl: Duration = DEFAULT_TTL,
        timeout: Duration | None = None,
        **options: Unpack[LockOptions],
    ) -> Grants:
        """Takes all locks in one step, or none of them.

        Returns the grants in the order of ``keys``. Callers whose sets of locks overlap cannot
        deadlock. Raises the exceptions of ``acquire``.
        """
        if isinstance(keys, (str, bytes)):
            raise TypeError("keys: expected several keys, not one")
        grants = Grants(Grant(self, key, 0, ttl) for key in keys)
        try:
            if greenlets():
                _waiting.acquire(self._core, grants, ttl, timeout, options)
            else:
                self._core.acquire_all([g.key for g in grants], ttl, timeout, options, grants)
        except BaseException:
            for grant in grants:
                grant._give_back_later()
            raise
        return grants

    def lock(
        self,
        key: Key,
        ttl: Duration = DEFAULT_TTL,
        timeout: Duration | None = None,
        **options: Unpack[LockOptions],
    ) -> LockContext:
        """Holds the lock during a block: ``with node.lock("k") as grant:``.

        The start of the block raises ``LockTimeout`` if the lock was not acquired in time. The
        end of the block raises ``NotHolderError`` if the lock was lost during the block.
        """
        return LockContext(self, key, ttl, timeout, options)

    def holder(self, key: Key) -> Holder | None:
        """Returns the holder of the lock, or ``None`` if the lock is free.

        With several holders it is the first by token. The read is linearizable.
        """
        fields = self._core.holder(key)
        return None if fields is None else Holder(*fields)

    def holder_local(self, key: Key) -> LocalHolder:
        """Returns the holder of the lock as this node knows it, without asking another node.

        The answer may be old. Its field ``age`` says how old at most.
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
        return Watch(self._node._open.watch_locks(key, False))

    def revoke(
        self,
        key: Key,
        why: str = "",
        force_after: Duration | None = None,
        token: int | None = None,
    ) -> int:
        """Asks the holders of the lock to give it back. Returns the number of holders asked.

        Each holder gets the event ``revoke_requested``. ``why`` is a reason for the holder to
        read, up to 256 bytes. After ``force_after``, on the ledger's clock, the lock is taken
        away from those that still hold it. A second request can bring that moment forward but
        cannot delay it. With ``token`` only the grant with that token is asked for.

        The lease of a gate is not reassigned until its holder confirms that the gate is closed,
        or until the lease expires.
        """
        return self._core.revoke(key, why, force_after, token)

    @property
    def secret(self) -> bytes:
        """Secret that proves ownership of this session. Keep it confidential.

        A later process needs it for :meth:`Node.take_over`. It changes when the session is
        opened again after a loss.
        """
        return self._core.secret()

    def inherited(self) -> Grants:
        """Returns the locks that this session has taken over from another one.

        The caller owns the returned grants. A second call returns nothing.
        """
        return Grants(Grant(self, key, token, DEFAULT_TTL) for key, token in self._core.inherited())

    def release_all(self) -> int:
        """Releases all locks of this session but the offices of its gates. Returns their number."""
        return self._core.release_all()

    def force_release(self, key: Key, delay: Duration = 0.0) -> bool:
        """Takes the lock away from its holder. Meant for operators.

        Nobody is granted the lock for ``delay`` after that. Returns ``False`` if nobody held the
        lock. The former holder is told (``lost`` is set) but may be in the middle of a write:
        use fencing tokens to refuse late writes.

        The lease of a gate is not reassigned until its holder confirms that the gate is closed,
        or until the lease expires.
        """
        return self._core.force_release(key, delay)


class LockContext(Bound):
    """Context manager that ``lock()`` returns. It may be used again after its block has ended."""

    __slots__ = ("_arguments", "_held", "_owner")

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
        self._held: Grant | None = None

    def __enter__(self) -> Grant:
        key, ttl, timeout, options = self._arguments
        if self._held is None:
            grant = self._owner.acquire(key, ttl, timeout, **options)
            if self._held is None:
                self._held = grant
                return grant
            grant.release()
        raise MisuseError("this lock() object is in use by another block")

    @releasing_held
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        grant, self._held = self._held, None
        if grant is not None:
            grant._leave(error)
