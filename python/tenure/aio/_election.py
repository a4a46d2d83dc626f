"""Leader elections for asyncio.

An election is a lock: a candidate *campaigns* by waiting for the lock, and the holder is the
leader. The leader's *term* is the fencing token of its grant.
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import logging
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from tenure._base.noncopyable import NonCopyable
from tenure._base.typing import Self
from tenure._locks.election import (
    CAMPAIGN_BACKOFF_S,
    LEADERSHIP_LOST_ERRORS,
    RETRYABLE_CAMPAIGN_ERRORS,
    log_failed_work,
    still_running,
)
from tenure._locks.shutdown import CLOSE_TIMEOUT_S
from tenure._locks.waiting import POLL_INTERVAL_S
from tenure._runtime.log import log
from tenure._runtime.sigterm import at_sigterm
from tenure._runtime.threads import now, seconds
from tenure.aio._grant import Grant
from tenure.aio._locks import Lock, Locks
from tenure.aio._threads import current_task_owner, wait_for_event
from tenure.aio._watch import LeaderWatch
from tenure.errors import CancelledError, ClosedError, Error
from tenure.types import DEFAULT_TTL, Duration, Key, Leader
from tenure.watch import leader_of


class Stop(NonCopyable):
    """Event that is set when the leader must stop, because leadership ended or shutdown began."""

    def __init__(self, grant: Grant, is_stopping: Callable[[], bool]) -> None:
        self._grant = grant
        self._stopping = is_stopping

    def is_set(self) -> bool:
        """Returns whether the leader must stop. Never blocks."""
        return self._stopping() or self._grant._released or self._grant.lost.is_set()

    __bool__ = is_set

    async def wait(self, timeout: Duration | None = None) -> bool:
        """Waits up to ``timeout`` until the leader must stop. Returns whether it must stop."""
        limit = seconds(timeout)
        deadline = None if limit is None else now() + limit
        while not self.is_set():
            remaining = (
                POLL_INTERVAL_S if deadline is None else min(deadline - now(), POLL_INTERVAL_S)
            )
            if remaining <= 0:
                return False
            await self._grant.lost.wait(remaining)
        return True


class Leadership(NonCopyable):
    """Leadership of an election. Leaving an ``async with`` block calls :meth:`resign`.

    See :class:`tenure.Leadership`.
    """

    def __init__(self, grant: Grant, is_stopping: Callable[[], bool] = lambda: False) -> None:
        self.grant = grant
        """Grant of the election's lock."""
        self.stop = Stop(grant, is_stopping)
        """Event that is set when the leader must stop."""

    @property
    def token(self) -> int:
        """The leader's term, greater than that of every earlier leader."""
        return self.grant.token

    async def proclaim(self, value: Key) -> None:
        """Publishes a new value, up to 1024 bytes, to the election's observers.

        See :meth:`tenure.Leadership.proclaim`.
        """
        await self.grant.annotate(value)

    async def resign(self) -> None:
        """Gives up leadership. The next candidate in the queue is elected immediately.

        See :meth:`tenure.Leadership.resign`.
        """
        await self.grant.release()

    async def __aenter__(self) -> Self:
        self.grant._enter_block(current_task_owner())
        return self

    async def __aexit__(self, *exc_info: Any) -> None:
        await self.grant.__aexit__(*exc_info)

    def __repr__(self) -> str:
        return f"<tenure.aio.Leadership {self.grant.key!r} token={self.token}>"


class Election(NonCopyable):
    """Leader election. The holder of the lock with the election's name is the leader.

    ``async with node.election("x") as leadership:`` runs the block as leader. See
    :class:`tenure.Election`.
    """

    def __init__(self, owner: Locks, name: Key, ttl: Duration, value: Key) -> None:
        self._owner = owner
        self._name = name
        self._ttl = ttl
        self._value = value
        self._lock = Lock(owner, name, ttl, None, {"metadata": value})

    async def campaign(
        self, value: Key | None = None, *, timeout: Duration | None = None
    ) -> Leadership:
        """Waits up to ``timeout`` for this session to be elected, and returns its leadership.

        Cancelling the call withdraws the candidate and leaves no lock held. See
        :meth:`tenure.Election.campaign`.
        """
        metadata = self._value if value is None else value
        return Leadership(
            await self._owner.acquire(self._name, ttl=self._ttl, timeout=timeout, metadata=metadata)
        )

    async def run(
        self, work: Callable[[Leadership], Awaitable[object]], stop: asyncio.Event | None = None
    ) -> None:
        """Campaigns until elected, awaits ``work(leadership)``, and then resigns.

        ``work`` is cancelled on loss of leadership. On shutdown, or if ``run`` is cancelled,
        ``leadership.stop`` is set and ``work`` has 5 s to return. After that it is cancelled, and
        the leadership is left to expire, because cancellation does not stop threads or requests.

        ``run`` handles SIGTERM only if it is called on the main thread and the application has no
        SIGTERM handler. Otherwise use ``stop``. See :meth:`tenure.Election.run`.
        """
        if stop is not None and not inspect.iscoroutinefunction(stop.wait):
            # Waiting for a `threading.Event` would block the event loop.
            raise TypeError(f"stop: expected an asyncio.Event, not {stop!r}")
        loop, terminated = asyncio.get_running_loop(), asyncio.Event()

        def is_stopping() -> bool:
            return terminated.is_set() or (stop is not None and stop.is_set())

        with at_sigterm(lambda: loop.call_soon_threadsafe(terminated.set)):
            triggers = [terminated.wait(), _poll_signals()]
            await _run_until(
                self._campaign_loop(work, is_stopping),
                *triggers,
                *([] if stop is None else [stop.wait()]),
            )

    def start(self, work: Callable[[Leadership], Awaitable[object]]) -> Candidate:
        """Like :meth:`run`, but in a background task: ``async with election.start(work):``.

        The task does not handle SIGTERM, and campaigns again if ``work`` raises. See
        :meth:`tenure.Election.start`.
        """
        return Candidate(self, work)

    async def _campaign_loop(
        self, work: Callable[[Leadership], Awaitable[object]], is_stopping: Callable[[], bool]
    ) -> None:
        while not is_stopping() and not self._owner._sync._is_closing():
            try:
                grant = (await self.campaign()).grant
            except RETRYABLE_CAMPAIGN_ERRORS as error:
                log(logging.WARNING, "cannot campaign for %r: %s", self._name, error)
                await asyncio.sleep(CAMPAIGN_BACKOFF_S)
                continue
            except ClosedError:
                return
            if await self._lead(grant, work, is_stopping):
                return

    async def _lead(
        self,
        grant: Grant,
        work: Callable[[Leadership], Awaitable[object]],
        is_stopping: Callable[[], bool],
    ) -> bool:
        """Runs ``work`` and resigns. Returns whether ``work`` ended without losing leadership."""
        stop = asyncio.Event()

        async def run_work() -> None:
            grant._enter_block(current_task_owner())
            await work(Leadership(grant, lambda: stop.is_set() or is_stopping()))

        task, loss = asyncio.ensure_future(run_work()), asyncio.ensure_future(grant.lost.wait())
        try:
            await asyncio.wait({task, loss}, return_when=asyncio.FIRST_COMPLETED)
            if task.cancelled():
                raise CancelledError(
                    "cannot finish the leader's work: it was cancelled unexpectedly"
                )
        finally:
            loss.cancel()
            stop.set()
            lost = await _resign_after(task, grant)
        return not lost

    async def leader(self) -> Leader | None:
        """Returns the current leader, or ``None`` if there is none. The read is linearizable.

        See :meth:`tenure.Election.leader`.
        """
        return leader_of(await self._owner.holder(self._name), self._owner._sync._core)

    def observe(self) -> LeaderWatch:
        """Watches the election. See :meth:`tenure.Election.observe`."""
        return LeaderWatch(self._owner.watch(self._name), self._owner._sync._core)

    async def __aenter__(self) -> Leadership:
        return Leadership(await self._lock.__aenter__())

    async def __aexit__(self, *exc_info: Any) -> None:
        await self._lock.__aexit__(*exc_info)

    def __repr__(self) -> str:
        return f"<tenure.aio.Election {self._name!r}>"


_campaigns: set[asyncio.Task[None]] = set()
"""Keeps the candidates' tasks alive, because the event loop references its tasks only weakly."""


class Candidate(NonCopyable):
    """A campaign that runs in the background, returned by :meth:`Election.start`.

    Leaving an ``async with`` block calls :meth:`stop`.
    """

    def __init__(self, election: Election, work: Callable[[Leadership], Awaitable[object]]) -> None:
        self._name = election._name
        self._stopping = asyncio.Event()
        self._task = asyncio.get_running_loop().create_task(self._run(election, work))
        _campaigns.add(self._task)
        self._task.add_done_callback(_campaigns.discard)

    async def _run(
        self, election: Election, work: Callable[[Leadership], Awaitable[object]]
    ) -> None:
        stopping = self._stopping
        while not stopping.is_set():
            try:
                await _run_until(election._campaign_loop(work, stopping.is_set), stopping.wait())
            except Exception as error:
                log_failed_work(self._name, error)
                await wait_for_event(stopping, CAMPAIGN_BACKOFF_S)
            else:
                return

    async def stop(self, *, timeout: Duration | None = None) -> None:
        """Stops ``work`` as :meth:`Election.run` does, and waits until it has finished.

        Raises ``OperationTimeout`` if that takes longer than ``timeout``.
        """
        self._stopping.set()
        _, pending = await asyncio.wait({self._task}, timeout=seconds(timeout))
        if pending:
            raise still_running(self._name)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()


class LocksAndElections(Locks):
    """Base class of nodes and sessions: adds elections, which are built on locks."""

    def election(self, name: Key, *, ttl: Duration = DEFAULT_TTL, value: Key = b"") -> Election:
        """Returns the election with this name. See :meth:`tenure.Node.election`."""
        return Election(self, name, ttl, value)


async def _resign_after(work: asyncio.Future[None], grant: Grant) -> bool:
    """Waits for ``work`` to stop, and gives up the leadership. Returns whether it was lost."""
    deadline = now() + CLOSE_TIMEOUT_S
    try:
        while not work.done() and grant.held and now() < deadline:
            await asyncio.wait({work}, timeout=POLL_INTERVAL_S)
    finally:
        has_ended = work.done() and not work.cancelled()
        work.cancel()
        try:
            await asyncio.wait({work})
        finally:
            lost = grant.lost.is_set()
            if not has_ended:
                grant._let_expire()
            with contextlib.suppress(Error):
                await grant.__aexit__(None, None, None)
    error = None if work.cancelled() else work.exception()
    if error is not None and not (lost and isinstance(error, LEADERSHIP_LOST_ERRORS)):
        raise error
    return lost


async def _poll_signals() -> None:
    """Wakes the event loop periodically, so that Python runs pending signal handlers.

    A signal does not interrupt the loop if it is delivered to another thread, or just before the
    loop blocks.
    """
    while True:  # noqa: ASYNC110
        await asyncio.sleep(POLL_INTERVAL_S)


async def _run_until(
    work: Coroutine[Any, Any, None], *triggers: Coroutine[Any, Any, object]
) -> None:
    """Awaits ``work``, and cancels it when any of ``triggers`` completes.

    An exception from ``work`` propagates. If other code cancels ``work`` or something that ``work``
    awaits, the work did not finish, so this function raises ``tenure.CancelledError``.
    """
    main = asyncio.ensure_future(work)
    others = [asyncio.ensure_future(trigger) for trigger in triggers]
    try:
        await asyncio.wait({main, *others}, return_when=asyncio.FIRST_COMPLETED)
        if main.cancelled():
            raise CancelledError("cannot finish the leader's work: it was cancelled unexpectedly")
    finally:
        for task in (main, *others):
            task.cancel()
        await asyncio.gather(main, *others, return_exceptions=True)
        if not main.cancelled():
            main.result()
