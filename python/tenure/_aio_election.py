"""Leader elections for asyncio."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Coroutine
from typing import TYPE_CHECKING, Any

from tenure._aio_grant import Grant
from tenure._aio_locks import Locks
from tenure._aio_watch import Leaders
from tenure._bound import Bound
from tenure._election import AGAIN_S, NOT_ELECTED, OUT_OF_OFFICE
from tenure._log import say
from tenure._sigterm import at_sigterm
from tenure._types import DEFAULT_TTL, Duration, Key, Leader
from tenure._waiting import LOOK_S
from tenure.errors import ClosedError, Error, MisuseError

if TYPE_CHECKING:
    from typing_extensions import Self


class Leadership(Bound):
    """Office of a leader. An async context manager that gives the office up.

    See :class:`tenure.Leadership`.
    """

    def __init__(self, grant: Grant) -> None:
        self.grant = grant
        """Grant of the election's lock."""

    @property
    def token(self) -> int:
        """The leader's term, larger than the term of every earlier leader."""
        return self.grant.token

    async def proclaim(self, value: Key) -> None:
        """Publishes a new value, up to 1024 bytes, to everybody who watches the election.

        See :meth:`tenure.Leadership.proclaim`.
        """
        await self.grant.annotate(value)

    async def resign(self) -> None:
        """Gives the office up. The next candidate in the queue leads at once.

        See :meth:`tenure.Leadership.resign`.
        """
        await self.grant.release()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc_info: Any) -> None:
        await self.grant.__aexit__(*exc_info)


class Election(Bound):
    """Leader election. The holder of the lock with the election's name is the leader.

    ``async with node.election("x") as leadership:`` runs the block as leader. See
    :class:`tenure.Election`.
    """

    def __init__(self, owner: Locks, name: Key, ttl: Duration, value: Key) -> None:
        self._owner = owner
        self._name = name
        self._ttl = ttl
        self._value = value
        self._leading: Leadership | None = None

    async def campaign(
        self, value: Key | None = None, timeout: Duration | None = None
    ) -> Leadership:
        """Waits until this session is elected, at most ``timeout``, and returns its leadership.

        Cancelling the call leaves nothing held or queued. See :meth:`tenure.Election.campaign`.
        """
        shown = self._value if value is None else value
        return Leadership(await self._owner.acquire(self._name, self._ttl, timeout, metadata=shown))

    async def run(
        self, work: Callable[[Leadership], Awaitable[object]], stop: asyncio.Event | None = None
    ) -> None:
        """Campaigns until elected, awaits ``work(leadership)``, and then gives the office up.

        ``work`` is cancelled when the office was lost and when the program is to end. SIGTERM is
        only noticed on the main thread of a program that has no SIGTERM handler of its own.
        Elsewhere use ``stop``. Cancelling ``run`` gives the office up as well. See
        :meth:`tenure.Election.run`.
        """
        loop, terminated = asyncio.get_running_loop(), asyncio.Event()
        with at_sigterm(lambda: loop.call_soon_threadsafe(terminated.set)):
            ends = [terminated.wait(), _poll_signals()]
            await _unless(self._stand(work), *ends, *([] if stop is None else [stop.wait()]))

    async def _stand(self, work: Callable[[Leadership], Awaitable[object]]) -> None:
        while True:
            try:
                leadership = await self.campaign()
            except NOT_ELECTED as error:
                say(logging.WARNING, "standing for %r: %s", self._name, error)
                await asyncio.sleep(AGAIN_S)
                continue
            except ClosedError:
                return
            if await self._lead(leadership, work):
                return

    async def _lead(
        self, leadership: Leadership, work: Callable[[Leadership], Awaitable[object]]
    ) -> bool:
        """Runs the work. Returns whether it ended while still in office."""
        grant = leadership.grant

        async def do() -> None:
            await work(leadership)

        try:
            await _unless(do(), grant.lost.wait())
        except OUT_OF_OFFICE:
            if not grant.lost.is_set():
                raise
        finally:
            lost = grant.lost.is_set()
            with contextlib.suppress(Error):
                await grant.__aexit__(None, None, None)
        return not lost

    async def leader(self) -> Leader | None:
        """Returns the present leader, or ``None`` if there is none. The read is linearizable.

        See :meth:`tenure.Election.leader`.
        """
        holder = await self._owner.holder(self._name)
        return None if holder is None else Leader(holder.node, holder.token, holder.metadata)

    def observe(self) -> Leaders:
        """Watches the election. See :meth:`tenure.Election.observe`."""
        return Leaders(self._owner.watch(self._name))

    async def __aenter__(self) -> Leadership:
        if self._leading is not None:
            raise MisuseError("this election() object is in use by another block")
        leading = await self.campaign()
        self._leading = leading
        return leading

    async def __aexit__(self, *exc_info: Any) -> None:
        leading, self._leading = self._leading, None
        if leading is not None:
            await leading.__aexit__(*exc_info)


class LocksAndElections(Locks):
    """Base class of nodes and sessions: adds elections, which are built on locks."""

    def election(self, name: Key, ttl: Duration = DEFAULT_TTL, value: Key = b"") -> Election:
        """Returns the election of this name. See :meth:`tenure.Node.election`."""
        return Election(self, name, ttl, value)


async def _poll_signals() -> None:
    """Wakes the event loop periodically, so that Python runs pending signal handlers.

    A signal does not interrupt the loop if it is delivered to another thread, or just before the
    loop blocks.
    """
    while True:  # noqa: ASYNC110
        await asyncio.sleep(LOOK_S)


async def _unless(work: Coroutine[Any, Any, None], *ends: Coroutine[Any, Any, object]) -> None:
    """Awaits ``work``, and cancels it once one of ``ends`` is done.

    Raises the exception of ``work``.
    """
    doing = asyncio.ensure_future(work)
    others = [asyncio.ensure_future(end) for end in ends]
    try:
        await asyncio.wait({doing, *others}, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in (doing, *others):
            task.cancel()
        await asyncio.gather(doing, *others, return_exceptions=True)
        if not doing.cancelled():
            doing.result()
