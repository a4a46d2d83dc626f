"""Blocking leader elections."""

from __future__ import annotations

import contextlib
import logging
import time
from collections.abc import Callable
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Protocol

from tenure import _waiting
from tenure._bound import Bound
from tenure._core import releasing, releasing_held
from tenure._grant import Grant
from tenure._locks import Locks
from tenure._log import say
from tenure._sigterm import at_sigterm
from tenure._threads import Flag, now
from tenure._types import DEFAULT_TTL, Duration, Key, Leader
from tenure._watch import Leaders
from tenure.errors import (
    ClosedError,
    Error,
    ExpiredError,
    FencedError,
    MisuseError,
    NotHolderError,
    UnavailableError,
)

if TYPE_CHECKING:
    from typing_extensions import Self

    from tenure._types import LockOptions

OUT_OF_OFFICE = (ClosedError, ExpiredError, FencedError, NotHolderError)
"""Errors that a leader's work may raise because the office was lost."""

NOT_ELECTED = (ExpiredError, UnavailableError)
"""Errors after which a candidate campaigns again.

Its session has ended while it waited, or no member of the cluster could be asked.
"""

AGAIN_S = 1.0
"""Pause of a candidate after such an error, in seconds."""


class Event(Protocol):
    """Protocol of an event that tells the program to end, for example a ``threading.Event``."""

    def is_set(self) -> bool:
        """Returns whether the program is to end."""


class Stop(Bound):
    """Event that tells a leader to stop, because the office was lost or the program is to end.

    It is read like a ``threading.Event``.
    """

    def __init__(self, grant: Grant, ended: Callable[[], bool]) -> None:
        self._grant = grant
        self._ended = ended

    def is_set(self) -> bool:
        """Returns whether the leader has to stop. Never waits."""
        return self._ended() or self._grant.lost.is_set()

    __bool__ = is_set

    def wait(self, timeout: Duration | None = None) -> bool:
        """Waits until the leader has to stop, at most ``timeout``. Returns whether it has to stop.

        Ctrl-C ends the wait.
        """
        seconds = timeout.total_seconds() if isinstance(timeout, timedelta) else timeout
        end = None if seconds is None else now() + seconds
        while not self.is_set():
            left = _waiting.LOOK_S if end is None else min(end - now(), _waiting.LOOK_S)
            if left <= 0:
                return False
            self._grant.lost.wait(left)
        return True


class Leadership(Bound):
    """Office of a leader. A context manager that gives the office up."""

    def __init__(self, grant: Grant, ended: Callable[[], bool] = lambda: False) -> None:
        self.grant = grant
        """Grant of the election's lock, with ``remaining``, ``lost`` and ``ensure()``."""
        self.stop = Stop(grant, ended)
        """Event that is set once the leader has to stop.

        ``while not leadership.stop.wait(1): ...``
        """

    @property
    def token(self) -> int:
        """The leader's term, larger than the term of every earlier leader.

        Send it with everything that the leader writes.
        """
        return self.grant.token

    def proclaim(self, value: Key) -> None:
        """Publishes a new value, up to 1024 bytes, to everybody who watches the election.

        Raises ``NotHolderError`` if the office was lost.
        """
        self.grant.annotate(value)

    @releasing
    def resign(self) -> None:
        """Gives the office up. The next candidate in the queue leads at once.

        Raises ``NotHolderError`` if the office was lost.
        """
        self.grant.release()

    @releasing
    def __enter__(self) -> Self:
        return self

    @releasing
    def __exit__(self, *exc_info: Any) -> None:
        self.grant.__exit__(*exc_info)


class Election(Bound):
    """Leader election. The holder of the lock with the election's name is the leader.

    ``with node.election("x") as leadership:`` runs the block as leader. ``node.contenders("x")``
    lists the leader and the candidates.
    """

    def __init__(self, owner: Locks, name: Key, ttl: Duration, value: Key) -> None:
        self._owner = owner
        self._name = name
        self._ttl = ttl
        self._value = value
        self._held: Leadership | None = None

    def campaign(self, value: Key | None = None, timeout: Duration | None = None) -> Leadership:
        """Waits until this session is elected, at most ``timeout``, and returns its leadership.

        Candidates are elected in the order in which they came. ``value`` (up to 1024 bytes) is
        what the leader proclaims. Raises the exceptions of ``acquire()``.
        """
        shown = self._value if value is None else value
        grant = self._owner.acquire(self._name, self._ttl, timeout, metadata=shown)
        try:
            return Leadership(grant)
        except BaseException:
            grant._give_back_later()
            raise

    def run(self, work: Callable[[Leadership], object], stop: Event | None = None) -> None:
        """Campaigns until elected, calls ``work(leadership)``, and then gives the office up.

        ``work`` has to return soon after ``leadership.stop`` is set. That event is set when the
        office was lost and when the program is to end. After a loss, ``run`` campaigns again. It
        does the same when no member of the cluster could be asked.

        ``run`` returns when ``work`` has returned while still in office, when ``stop`` is set,
        at SIGTERM, and when the node is closed. SIGTERM is only noticed on the main thread of a
        program that has no SIGTERM handler of its own. Elsewhere use ``stop``. If ``work``
        raises, the office is given up and the exception is passed on.
        """
        terminated = Flag()

        def ended() -> bool:
            return terminated.is_set() or (stop is not None and stop.is_set())

        with at_sigterm(terminated.set):
            while not ended():
                grant = Grant(self._owner, self._name, 0, self._ttl)
                options: LockOptions = {"metadata": self._value}
                try:
                    try:
                        elected = _waiting.acquire(
                            self._owner._core, [grant], self._ttl, None, options, ended
                        )
                    except NOT_ELECTED as error:
                        say(logging.WARNING, "standing for %r: %s", self._name, error)
                        _rest(ended)
                        continue
                    except ClosedError:
                        return
                    if not elected or self._lead(Leadership(grant, ended), work):
                        return
                except BaseException:
                    grant._give_back_later()
                    raise

    def _lead(self, leadership: Leadership, work: Callable[[Leadership], object]) -> bool:
        """Runs the work. Returns whether it ended while still in office."""
        grant = leadership.grant
        try:
            work(leadership)
        except OUT_OF_OFFICE:
            if not grant.lost.is_set():
                raise
        finally:
            lost = grant.lost.is_set()
            with contextlib.suppress(Error):
                grant.__exit__(None, None, None)
        return not lost

    def leader(self) -> Leader | None:
        """Returns the present leader, or ``None`` if there is none. The read is linearizable."""
        holder = self._owner.holder(self._name)
        return None if holder is None else Leader(holder.node, holder.token, holder.metadata)

    def observe(self) -> Leaders:
        """Watches the election.

        Reports the present leader first, then every change of leader or value.
        """
        return Leaders(self._owner.watch(self._name))

    def __enter__(self) -> Leadership:
        if self._held is None:
            leadership = self.campaign()
            if self._held is None:
                self._held = leadership
                return leadership
            leadership.resign()
        raise MisuseError("this election() object is in use by another block")

    @releasing_held
    def __exit__(self, *exc_info: Any) -> None:
        leadership, self._held = self._held, None
        if leadership is not None:
            leadership.__exit__(*exc_info)


class LocksAndElections(Locks):
    """Base class of nodes and sessions: adds elections, which are built on locks."""

    def election(self, name: Key, ttl: Duration = DEFAULT_TTL, value: Key = b"") -> Election:
        """Returns the election of this name, see :class:`tenure.Election`.

        ``value`` is what a leader proclaims until it calls ``proclaim()``.
        """
        return Election(self, name, ttl, value)


def _rest(ended: Callable[[], bool]) -> None:
    end = now() + AGAIN_S
    while not ended() and now() < end:
        time.sleep(_waiting.LOOK_S)
