"""Blocking watches of locks, elections and peers."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Generic, Protocol, TypeVar

from tenure import _core
from tenure._bound import Bound
from tenure._typing import Self
from tenure.enums import PeerState
from tenure.errors import ClosedError
from tenure.types import Duration, Leader, LockState, PeerChange

__all__ = ["LeaderWatch", "PeerWatch", "Watch"]

Fields_co = TypeVar("Fields_co", covariant=True)
State = TypeVar("State")


class CoreWatch(Protocol[Fields_co]):
    """A watch of the core."""

    def next(self, timeout: Duration | None) -> Fields_co | None:
        """Waits at most ``timeout`` for the next state."""

    def ring(self, tag: int) -> None:
        """Puts an item with this tag into the inbox when there is a state."""

    def close(self) -> None:
        """Ends the watch."""


def watched(fields: tuple[bytes, tuple[str, int, int, bytes, int] | None]) -> LockState:
    """Converts the core's state of a lock."""
    key, holder = fields
    return LockState(key, False) if holder is None else LockState(key, True, *holder)


def peer_change(fields: tuple[str, PeerState | None, PeerState, int]) -> PeerChange:
    """Converts the core's change of a peer."""
    return PeerChange(*fields)


def leader_of(state: LockState) -> Leader | None:
    """Returns the leader according to a state of the election's lock."""
    return Leader(state.node, state.token, state.metadata) if state.held else None


class BaseWatch(Bound, Generic[State]):
    """Part that the blocking watches have in common."""

    def __init__(self, node: object, core: CoreWatch[Any], convert: Callable[[Any], State]) -> None:
        self._node = node  # Keeps the node alive.
        self._core = core
        self._convert = convert

    def next(self, *, timeout: Duration | None = None) -> State | None:
        """Waits at most ``timeout`` for the next state. Returns ``None`` if there was none.

        Ctrl-C ends the wait. Raises ``ClosedError`` once the watch or its node is closed,
        ``ForbiddenError`` once a client may not see the locks any more, ``PoisonedError`` or
        ``ForkedError``.
        """
        fields = self._core.next(timeout)
        return None if fields is None else self._convert(fields)

    def close(self) -> None:
        """Ends the watch."""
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
    """Reports the holder of a lock, or of all locks with a prefix, each time it changes.

    An iterator, and a context manager that closes the watch. The first states are the present
    ones; for a prefix they cover the locks that are held. After them come the changes, in order
    for each lock. A slow reader may miss some states in between but always gets the last one.
    The watch does not poll. The iteration ends when the watch or its node is closed.
    """

    def __init__(self, node: object, core: _core.Watch) -> None:
        super().__init__(node, core, watched)


class PeerWatch(BaseWatch[PeerChange]):
    """Reports the peers of a node, each time one of them changes.

    An iterator, and a context manager that closes the watch. The first changes are the present
    states. Otherwise like :class:`Watch`.
    """

    def __init__(self, node: object, core: _core.PeerWatch) -> None:
        super().__init__(node, core, peer_change)


class LeaderWatch(Bound):
    """Reports the leader of an election and its value each time one of them changes.

    An iterator, and a context manager that closes the watch. The first item is the present
    state. ``None`` means that there is no leader. Otherwise like :class:`Watch`.
    """

    def __init__(self, watch: Watch) -> None:
        self._watch = watch

    def next(self, *, timeout: Duration | None = None) -> tuple[Leader | None] | None:
        """Waits for the next state and returns ``(leader,)``. Returns ``None`` after ``timeout``.

        ``leader`` is ``None`` while there is no leader. Raises the exceptions of
        :meth:`Watch.next`.
        """
        state = self._watch.next(timeout=timeout)
        return None if state is None else (leader_of(state),)

    def close(self) -> None:
        """Ends the watch."""
        self._watch.close()

    def __iter__(self) -> Iterator[Leader | None]:
        return self

    def __next__(self) -> Leader | None:
        return leader_of(next(self._watch))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
