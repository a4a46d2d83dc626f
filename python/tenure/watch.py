"""Blocking watches of locks, elections and peers.

The *core* is the native extension, ``tenure._core``. The *inbox* is the queue through which the
core delivers events to a Python thread. An item's *tag* selects the listener that receives it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Generic, Protocol, TypeVar

from tenure import _core
from tenure._base.noncopyable import NonCopyable
from tenure._base.typing import Self
from tenure.enums import PeerState
from tenure.errors import ClosedError
from tenure.types import Duration, Holder, Leader, LockState, PeerChange

__all__ = ["LeaderWatch", "PeerWatch", "Watch"]

Fields_co = TypeVar("Fields_co", covariant=True)
State = TypeVar("State")


class CoreWatch(Protocol[Fields_co]):
    """Interface of the extension module's watches."""

    def next(self, timeout: Duration | None) -> Fields_co | None:
        """Waits up to ``timeout`` for the next state."""

    def notify_inbox(self, tag: int) -> None:
        """Posts an item with this tag to the inbox whenever a state is available."""

    def close(self) -> None:
        """Closes the watch."""


def lock_state(fields: tuple[bytes, tuple[str, int, int, bytes, int] | None]) -> LockState:
    """Converts the core's tuple to a :class:`LockState`."""
    key, holder = fields
    return LockState(key, False) if holder is None else LockState(key, True, *holder)


def peer_change(fields: tuple[str, PeerState | None, PeerState, int]) -> PeerChange:
    """Converts the core's tuple to a :class:`PeerChange`."""
    return PeerChange(*fields)


def leader_of(state: LockState | Holder | None, asker: _core.Session) -> Leader | None:
    """Returns the leader according to the state or the holder of the election's lock."""
    if state is None or (isinstance(state, LockState) and not state.held):
        return None
    return Leader(state.node, state.token, state.metadata, state.session == asker.id)


class BaseWatch(NonCopyable, Generic[State]):
    """Base class of the blocking watches."""

    def __init__(self, node: object, core: CoreWatch[Any], convert: Callable[[Any], State]) -> None:
        self._node = node  # Keeps the node alive.
        self._core = core
        self._convert = convert

    def next(self, *, timeout: Duration | None = None) -> State | None:
        """Waits up to ``timeout`` for the next state. Returns ``None`` on timeout.

        Ctrl-C interrupts the wait. Raises ``ClosedError`` if the watch or its node is closed, and
        ``ForbiddenError`` if the client has lost permission to read the locks. Raises
        ``RefusedError`` if the members reject the client, ``PoisonedError`` if a failure has
        disabled the node, and ``ForkedError`` in a forked child.
        """
        fields = self._core.next(timeout)
        return None if fields is None else self._convert(fields)

    def close(self) -> None:
        """Closes the watch."""
        self._core.close()

    def __iter__(self) -> Iterator[State]:
        return self

    def __next__(self) -> State:
        try:
            while (state := self.next()) is None:
                pass
        except ClosedError:
            raise StopIteration from None
        return state

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Watch(BaseWatch[LockState]):
    """Reports changes to the holder of a lock, or of all locks under a prefix.

    The watch is an iterator. It first yields the current state of the lock, or of each held lock
    under the prefix. It then yields the changes, in order for each lock. A slow reader may miss
    intermediate states but always receives the latest one. The watch does not poll.

    Leaving a ``with`` block closes the watch. Iteration stops when the watch or its node is closed.
    """

    def __init__(self, node: object, core: _core.Watch) -> None:
        super().__init__(node, core, lock_state)


class PeerWatch(BaseWatch[PeerChange]):
    """Reports changes to the states of a node's peers.

    It yields the current states first, and otherwise behaves like :class:`Watch`.
    """

    def __init__(self, node: object, core: _core.PeerWatch) -> None:
        super().__init__(node, core, peer_change)


class LeaderWatch(NonCopyable):
    """Reports changes to an election's leader or its published value.

    It yields the current leader first, and ``None`` while there is no leader. It otherwise behaves
    like :class:`Watch`.
    """

    def __init__(self, watch: Watch, session: _core.Session) -> None:
        self._watch = watch
        self._session = session

    def next(self, *, timeout: Duration | None = None) -> tuple[Leader | None] | None:
        """Waits for the next state and returns ``(leader,)``, or ``None`` after ``timeout``.

        ``leader`` is ``None`` if there is no leader. Raises the same exceptions as
        :meth:`Watch.next`.
        """
        state = self._watch.next(timeout=timeout)
        return None if state is None else (leader_of(state, self._session),)

    def close(self) -> None:
        """Closes the watch."""
        self._watch.close()

    def __iter__(self) -> Iterator[Leader | None]:
        return self

    def __next__(self) -> Leader | None:
        return leader_of(next(self._watch), self._session)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
