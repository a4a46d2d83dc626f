"""Blocking leader elections.

An election is a lock: a candidate *campaigns* by waiting for the lock, and the holder is the
leader. The leader's *term* is the fencing token of its grant.
"""

from __future__ import annotations

import contextlib
import logging
import operator
import threading
import time
from collections.abc import Callable
from typing import Any, Protocol

from tenure._base.deferred import check_function, check_result
from tenure._base.noncopyable import NonCopyable
from tenure._base.typing import Self
from tenure._core import exit_method, releasing
from tenure._locks import waiting
from tenure._locks.grant import Grant
from tenure._locks.lock import Lock, Locks
from tenure._runtime.log import log
from tenure._runtime.sigterm import at_sigterm
from tenure._runtime.threads import Flag, now, seconds
from tenure.errors import (
    ClosedError,
    Error,
    ExpiredError,
    FencedError,
    NotHolderError,
    OperationTimeout,
    UnavailableError,
)
from tenure.types import DEFAULT_TTL, Duration, Key, Leader
from tenure.watch import LeaderWatch, leader_of

LEADERSHIP_LOST_ERRORS = (ClosedError, ExpiredError, FencedError, NotHolderError)
"""Errors that a leader's work may raise because leadership was lost."""

RETRYABLE_CAMPAIGN_ERRORS = (ExpiredError, UnavailableError)
"""Errors after which a candidate campaigns again: its session expired or the cluster is down."""

CAMPAIGN_BACKOFF_S = 1.0
"""Delay before a candidate campaigns again after an error, in seconds."""


class Event(Protocol):
    """A shutdown event, such as a ``threading.Event``."""

    def is_set(self) -> bool:
        """Returns whether shutdown was requested."""


class Stop(NonCopyable):
    """Event that is set when the leader must stop, because leadership ended or shutdown began.

    It has the read-only methods of ``threading.Event``.
    """

    def __init__(self, grant: Grant, stopping: Callable[[], bool]) -> None:
        self._grant = grant
        self._stopping = stopping

    def is_set(self) -> bool:
        """Returns whether the leader must stop. Never blocks."""
        return self._stopping() or self._grant._released or self._grant.lost.is_set()

    __bool__ = is_set

    def wait(self, timeout: Duration | None = None) -> bool:
        """Waits up to ``timeout`` until the leader must stop. Returns whether it must stop.

        Ctrl-C interrupts the wait.
        """
        limit = seconds(timeout)
        deadline = None if limit is None else now() + limit
        while not self.is_set():
            remaining = (
                waiting.POLL_INTERVAL_S
                if deadline is None
                else min(deadline - now(), waiting.POLL_INTERVAL_S)
            )
            if remaining <= 0:
                return False
            self._grant.lost.wait(remaining)
        return True


class Leadership(NonCopyable):
    """Leadership of an election. Leaving a ``with`` block calls :meth:`resign`."""

    def __init__(self, grant: Grant, stopping: Callable[[], bool] = lambda: False) -> None:
        self.grant = grant
        """Grant of the election's lock, with ``remaining``, ``lost`` and ``require_ttl()``."""
        self.stop = Stop(grant, stopping)
        """Event that is set when the leader must stop: ``while not leadership.stop.wait(1):``."""

    @property
    def token(self) -> int:
        """The leader's term, greater than that of every earlier leader.

        Send it as a fencing token with every write.
        """
        return self.grant.token

    def proclaim(self, value: Key) -> None:
        """Publishes a new value, up to 1024 bytes, to the election's observers.

        Raises ``NotHolderError`` if leadership was lost.
        """
        self.grant.annotate(value)

    @releasing
    def resign(self) -> None:
        """Gives up leadership. The next candidate in the queue is elected immediately.

        Raises ``NotHolderError`` if leadership was lost.
        """
        self.grant.release()

    @releasing
    def __enter__(self) -> Self:
        self.grant._enter_block()
        return self

    @releasing
    def __exit__(self, *exc_info: Any) -> None:
        self.grant.__exit__(*exc_info)

    def __repr__(self) -> str:
        return f"<tenure.Leadership {self.grant.key!r} token={self.token}>"


class Election(NonCopyable):
    """Leader election. The holder of the lock with the election's name is the leader.

    ``with node.election("x") as leadership:`` runs the block as leader. ``node.contenders("x")``
    lists the leader and the candidates.
    """

    def __init__(self, owner: Locks, name: Key, ttl: Duration, value: Key) -> None:
        self._owner = owner
        self._name = name
        self._ttl = ttl
        self._value = value
        self._lock = Lock(owner, name, ttl, None, {"metadata": value})

    def campaign(self, value: Key | None = None, *, timeout: Duration | None = None) -> Leadership:
        """Waits up to ``timeout`` for this session to be elected, and returns its leadership.

        Candidates are elected in FIFO order. ``value``, up to 1024 bytes, is published to
        observers. Raises the same exceptions as ``Node.acquire``.
        """
        metadata = self._value if value is None else value
        grant = Grant(self._owner, self._name, self._ttl, {"metadata": metadata})
        try:
            grant._acquire(timeout)
            return Leadership(grant)
        except BaseException:
            grant._release_later()
            raise

    def run(self, work: Callable[[Leadership], object], stop: Event | None = None) -> None:
        """Campaigns until elected, calls ``work(leadership)``, and then resigns.

        ``work`` must return promptly once ``leadership.stop`` is set, which happens on loss of
        leadership and on shutdown. After a loss, or if the cluster is unavailable, ``run``
        campaigns again.

        ``run`` returns once ``work`` has returned without a loss of leadership. It also returns
        when ``stop`` is set, on SIGTERM, or when the node is closed. ``run`` handles SIGTERM only
        if it is called on the main thread and the application has no SIGTERM handler. Otherwise use
        ``stop``.

        If ``work`` raises, the leader resigns and the exception propagates. In a server, use
        :meth:`start`, which campaigns again instead.
        """
        check_function("run", work)
        terminated = Flag()

        def stopping() -> bool:
            if terminated.is_set() or self._owner._is_closing():
                return True
            return stop is not None and stop.is_set()

        with at_sigterm(terminated.set):
            while not stopping():
                grant = self._block_grant()
                try:
                    try:
                        elected = waiting.acquire(self._owner._core, [grant], None, stopping)
                    except RETRYABLE_CAMPAIGN_ERRORS as error:
                        log(logging.WARNING, "cannot campaign for %r: %s", self._name, error)
                        _back_off(stopping)
                        continue
                    except ClosedError:
                        return
                    if stopping():
                        grant._release_later()
                        return
                    if not elected or self._lead(Leadership(grant, stopping), work):
                        return
                except BaseException:
                    grant._release_later()
                    raise

    def start(self, work: Callable[[Leadership], object]) -> Candidate:
        """Like :meth:`run`, but on a background thread, for servers. Returns at once.

        If ``work`` raises, the exception is logged and the leader resigns, so that another
        candidate can take over. This candidate campaigns again one second later.
        """
        check_function("run", work)
        return Candidate(self, work)

    def _lead(self, leadership: Leadership, work: Callable[[Leadership], object]) -> bool:
        """Runs ``work`` and resigns. Returns whether ``work`` ended without losing leadership."""
        grant = leadership.grant
        try:
            check_result("run", work, work(leadership))
        except LEADERSHIP_LOST_ERRORS:
            if not grant.lost.is_set():
                raise
        finally:
            lost = grant.lost.is_set()
            with contextlib.suppress(Error):
                grant.__exit__(None, None, None)
        return not lost

    def leader(self) -> Leader | None:
        """Returns the current leader, or ``None`` if there is none. The read is linearizable."""
        return leader_of(self._owner.holder(self._name), self._owner._core)

    def observe(self) -> LeaderWatch:
        """Watches the election.

        The watch reports the current leader first, then each change of leader or value.
        """
        return LeaderWatch(self._owner.watch(self._name), self._owner._core)

    def _block_grant(self) -> Grant:
        """Returns a grant for whose work a shutdown waits."""
        grant = Grant(self._owner, self._name, self._ttl, self._lock._options)
        grant._enter_block()
        return grant

    def __enter__(self) -> Leadership:
        grant = self._block_grant()
        try:
            self._lock._acquire_grant(grant, None)
            return Leadership(grant)
        except BaseException:
            self._lock._discard(grant)
            raise

    __exit__ = exit_method(operator.attrgetter("_lock"))

    def __repr__(self) -> str:
        return f"<tenure.Election {self._name!r}>"


class Candidate(NonCopyable):
    """A campaign that runs on a daemon thread, returned by :meth:`Election.start`.

    Leaving a ``with`` block calls :meth:`stop`. Closing the node also stops the candidate. If
    ``work`` does not return in time, the leadership is then left to expire.
    """

    def __init__(self, election: Election, work: Callable[[Leadership], object]) -> None:
        self._name = election._name
        self._stopping = Flag()
        self._thread = threading.Thread(
            target=self._run, args=(election, work), name="tenure-election", daemon=True
        )
        self._thread.start()

    def _run(self, election: Election, work: Callable[[Leadership], object]) -> None:
        while not self._stopping.is_set():
            try:
                election.run(work, self._stopping)
            except Exception as error:
                log_failed_work(self._name, error)
                self._stopping.wait(CAMPAIGN_BACKOFF_S)
            else:
                return

    def stop(self, *, timeout: Duration | None = None) -> None:
        """Sets ``leadership.stop``, and waits until ``work`` has returned and the leader resigned.

        Raises ``OperationTimeout`` if that takes longer than ``timeout``. The leader then resigns
        when ``work`` returns.
        """
        self._stopping.set()
        if threading.current_thread() is not self._thread:
            self._thread.join(seconds(timeout))
            if self._thread.is_alive():
                raise still_running(self._name)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def log_failed_work(name: Key, error: Exception) -> None:
    """Logs the failure of a background candidate."""
    log(
        logging.ERROR,
        "election %r: the candidate failed and will campaign again",
        name,
        error=error,
    )


def still_running(name: Key) -> OperationTimeout:
    """Returns the exception for a candidate that did not stop in time."""
    return OperationTimeout(f"cannot stop the candidate for {name!r}: its work is still running")


class LocksAndElections(Locks):
    """Base class of nodes and sessions: adds elections, which are built on locks."""

    def election(self, name: Key, *, ttl: Duration = DEFAULT_TTL, value: Key = b"") -> Election:
        """Returns the :class:`tenure.Election` with this name.

        ``value`` is the leader's initial published value; ``proclaim()`` replaces it.
        """
        return Election(self, name, ttl, value)


def _back_off(stopping: Callable[[], bool]) -> None:
    deadline = now() + CAMPAIGN_BACKOFF_S
    while not stopping() and now() < deadline:
        time.sleep(waiting.POLL_INTERVAL_S)
