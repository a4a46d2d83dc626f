"""Orchestrator for asyncio.

It wraps :mod:`tenure.orchestrator`, which defines the terms tick, target, run, attempt and
watermark. A *budget* is a cluster-wide concurrency limit that schedules share. *Cluster time* is
the median of the members' wall clocks. A *worker* is a node that has task handlers. The ``themis``
methods provide compatibility with the scheduler of the ThemisDB database.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import functools
import inspect
import os
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from datetime import datetime
from typing import Any, ParamSpec, TypeVar, cast, overload

from tenure import _core
from tenure._arguments.help import SCHEDULE_FIELDS, with_options
from tenure._arguments.schedule import ScheduleFields
from tenure._arguments.settings import milliseconds
from tenure._base.deferred import call_awaitable
from tenure._base.noncopyable import NonCopyable
from tenure._base.paging import iterate_async
from tenure._base.typing import Self, Unpack
from tenure._locks.shutdown import CLOSE_TIMEOUT_S
from tenure._runtime.program import supervise
from tenure.aio._threads import await_on, awaited_on, running_loop, to_thread, write_in_thread
from tenure.node import Node
from tenure.orchestrator import Orchestrator as _SyncOrchestrator
from tenure.orchestrator import Task as _SyncTask
from tenure.orchestrator import _await_handler, _check_callback, _decorate
from tenure.plug import LockService
from tenure.status import OrchestratorStatus
from tenure.types import Duration

P = ParamSpec("P")
T = TypeVar("T")
HandlerT = TypeVar("HandlerT", bound=Callable[..., Any])

_STOP_POLL_S = 0.05


def _blocking_elsewhere(method: HandlerT) -> HandlerT:
    """Makes a coroutine method of :class:`Task` block on other threads, where nothing awaits it."""
    blocking = getattr(_SyncTask, method.__name__)

    @functools.wraps(method)
    def call(task: Task, *args: Any, **kwargs: Any) -> Any:
        chosen = method if running_loop() is task._loop else blocking
        return chosen(task, *args, **kwargs)

    return cast("HandlerT", call)


class Task(_SyncTask):
    """One execution of a task. See :class:`tenure.orchestrator.Task`.

    On the loop that registered the handler, methods that may block are coroutines. On any other
    thread, such as that of an ordinary handler, they block.
    """

    def __init__(self, core: _core.Task, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(core)
        self._loop = loop

    @_blocking_elsewhere
    async def save_checkpoint(self, data: bytes) -> None:  # type: ignore[override]
        """Saves a checkpoint of up to 64 KiB for the next attempt.

        See :meth:`tenure.orchestrator.Task.save_checkpoint`.

        Experimental: this API may change in any release.
        """
        await to_thread(super().save_checkpoint, data)

    @_blocking_elsewhere
    async def wait_cancelled(self, timeout: Duration) -> bool:  # type: ignore[override]
        """Waits up to ``timeout`` until the handler must stop. Returns whether it must stop.

        See :meth:`tenure.orchestrator.Task.wait_cancelled`.
        """
        await self._sleep(milliseconds("timeout", timeout) / 1000)
        return self.cancelled

    @_blocking_elsewhere
    async def pace(self, byte_count: int = 0) -> bool:  # type: ignore[override]
        """Sleeps as required by the schedule's throttle, after processing ``byte_count`` bytes.

        Returns ``False`` if the handler must stop. See :meth:`tenure.orchestrator.Task.pace`.

        Experimental: this API may change in any release.
        """
        # Even a handler that is not throttled must let the loop's other tasks run.
        await asyncio.sleep(0)
        for seconds in self._core.pacing(byte_count):
            await self._sleep(seconds)
        return not self.cancelled

    @_blocking_elsewhere
    async def run_program(  # type: ignore[override]
        self,
        argv: Sequence[str | os.PathLike[str]],
        *,
        cwd: str | os.PathLike[str] | None = None,
        env: Mapping[str, str] | None = None,
        report_stderr: bool = False,
    ) -> None:
        """Runs a program in a process group of its own, and waits for it and its descendants.

        Cancelling the call kills them. See :meth:`tenure.orchestrator.Task.run_program`.
        """
        with contextlib.closing(supervise(self._core, argv, cwd, env, report_stderr)) as pauses:
            for seconds in pauses:
                await asyncio.sleep(seconds)

    async def _sleep(self, seconds: float) -> None:
        # Waiting on a worker thread would let many handlers fill the pool, which `close` needs too.
        loop = asyncio.get_running_loop()
        deadline = loop.time() + seconds
        while not self.cancelled:
            remaining = deadline - loop.time()
            if remaining <= 0:
                return
            await asyncio.sleep(min(remaining, _STOP_POLL_S))


def _run_handler(
    loop: asyncio.AbstractEventLoop, handler: Callable[..., Any], task: _SyncTask
) -> None:
    result = call_awaitable(handler, Task(task._core, loop))
    if not inspect.isawaitable(result):
        return
    try:
        await_on(loop, _await_handler(task._core, result))
    except concurrent.futures.CancelledError:
        # A loop that shuts down cancels its tasks before the orchestrator closes. Failing now would
        # prevent a retry.
        task.wait_cancelled(CLOSE_TIMEOUT_S)
        raise
    except RuntimeError:
        # A closed loop has not started it.
        if inspect.iscoroutine(result):
            result.close()
        raise


class Orchestrator(NonCopyable):
    """A node's orchestrator. Leaving an ``async with`` block calls :meth:`close`.

    The callbacks of ``task``, ``add_precondition`` and ``set_topology`` are called on dedicated
    threads. If one returns a coroutine or another awaitable, that runs on the loop that registered
    the callback. See :class:`tenure.orchestrator.Orchestrator`.
    """

    def __init__(self, orchestrator: _SyncOrchestrator, may_block: bool) -> None:
        self._sync = orchestrator
        self._may_block = may_block
        self._opening_loop = asyncio.get_running_loop()

    def __repr__(self) -> str:
        return f"<tenure.aio.Orchestrator of {self._sync._node}>"

    def _loop(self) -> asyncio.AbstractEventLoop:
        return running_loop() or self._opening_loop

    async def _run(self, call: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        if self._may_block:
            return await to_thread(call, *args, **kwargs)
        return call(*args, **kwargs)

    async def _write(self, call: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        if self._may_block:
            return await write_in_thread(self._sync, call, *args, **kwargs)
        return call(*args, **kwargs)

    @overload
    def task(self, kind: str) -> Callable[[HandlerT], HandlerT]: ...

    @overload
    def task(self, kind: HandlerT) -> HandlerT: ...

    def task(self, kind: Any) -> Any:
        """Registers the handler for a task kind: ``@orch.task("compaction")``.

        The handler receives a :class:`tenure.aio.Task`. See
        :meth:`tenure.orchestrator.Orchestrator.task`.
        """
        return _decorate(kind, self._register)

    def _register(self, kind: str, handler: Callable[..., Any]) -> None:
        self._sync._register(kind, functools.partial(_run_handler, self._loop(), handler))

    def add_precondition(self, precondition: HandlerT) -> HandlerT:
        """Adds a precondition for runs on this node. May be used as a decorator.

        See :meth:`tenure.orchestrator.Orchestrator.add_precondition`.

        Experimental: this API may change in any release.
        """
        _check_callback(precondition, "schedule_id", "target")
        self._sync.add_precondition(awaited_on(self._loop(), precondition))
        return precondition

    def set_topology(self, topology: Callable[[str], Any] | None) -> None:
        """Sets the callback that lists the targets, for schedules with the scope ``each_target``.

        See :meth:`tenure.orchestrator.Orchestrator.set_topology`.

        Experimental: this API may change in any release.
        """
        if topology is not None:
            _check_callback(topology, "schedule_id")
            topology = awaited_on(self._loop(), topology)
        self._sync.set_topology(topology)

    @with_options(SCHEDULE_FIELDS)
    def declare(self, schedule_id: str, tasks: Any, **fields: Unpack[ScheduleFields]) -> None:
        """Checks a schedule, and writes it in the background. It never blocks: do not await it.

        See :meth:`tenure.orchestrator.Orchestrator.declare`.
        """
        self._sync.declare(schedule_id, tasks, **fields)

    @with_options(SCHEDULE_FIELDS)
    async def schedule(
        self,
        schedule_id: str,
        tasks: Any,
        *,
        expected: int | None = None,
        **fields: Unpack[ScheduleFields],
    ) -> int:
        """Creates or replaces a schedule, and returns its revision.

        See :meth:`tenure.orchestrator.Orchestrator.schedule`.
        """
        return await self._write(
            lambda: self._sync.schedule(schedule_id, tasks, expected=expected, **fields)
        )

    async def put_themis(self, entry: Mapping[str, Any], expected: int | None = None) -> int:
        """Stores a schedule given in ThemisDB's JSON format, and returns its revision.

        See :meth:`tenure.orchestrator.Orchestrator.put_themis`.

        Experimental: this API may change in any release.
        """
        return await self._write(self._sync.put_themis, entry, expected)

    async def get_themis(self, schedule_id: str) -> dict[str, Any]:
        """Returns a schedule in ThemisDB's JSON format.

        See :meth:`tenure.orchestrator.Orchestrator.get_themis`.

        Experimental: this API may change in any release.
        """
        return await self._run(self._sync.get_themis, schedule_id)

    async def patch_themis(self, schedule_id: str, **fields: Any) -> int:
        """Updates fields of a schedule by their ThemisDB names, and returns the new revision.

        See :meth:`tenure.orchestrator.Orchestrator.patch_themis`.

        Experimental: this API may change in any release.
        """
        return await self._write(lambda: self._sync.patch_themis(schedule_id, **fields))

    async def get(self, schedule_id: str) -> dict[str, Any]:
        """Returns a schedule with its definition, revision, watermarks and runs.

        See :meth:`tenure.orchestrator.Orchestrator.get`.
        """
        return await self._run(self._sync.get, schedule_id)

    def schedules(self) -> AsyncIterator[dict[str, Any]]:
        """Iterates over all schedules, sorted by ID: ``async for schedule in ...``."""
        return iterate_async(lambda last: self._run(self._sync._schedules_after, last))

    async def remove(self, schedule_id: str, expected: int | None = None) -> None:
        """Removes a schedule and its history. Its runs are cancelled.

        See :meth:`tenure.orchestrator.Orchestrator.remove`.
        """
        await self._write(self._sync.remove, schedule_id, expected)

    async def run_now(
        self,
        schedule_id: str,
        *,
        key: str = "",
        target: str = "",
        force: bool = False,
        tick: datetime | None = None,
        params: Any = None,
    ) -> int:
        """Requests a run and returns its ID. It can be called on any node.

        See :meth:`tenure.orchestrator.Orchestrator.run_now`.
        """
        return await self._run(
            lambda: self._sync.run_now(
                schedule_id, key=key, target=target, force=force, tick=tick, params=params
            )
        )

    async def backfill(
        self, schedule_id: str, start: datetime, end: datetime, target: str = ""
    ) -> list[int]:
        """Requests a run for each tick from ``start`` to ``end`` inclusive. Returns the run IDs.

        See :meth:`tenure.orchestrator.Orchestrator.backfill`.

        Experimental: this API may change in any release.
        """
        return await self._run(self._sync.backfill, schedule_id, start, end, target)

    async def cancel(self, run: int, reason: str = "") -> None:
        """Requests cancellation of a run. It can be called on any node.

        See :meth:`tenure.orchestrator.Orchestrator.cancel`.
        """
        await self._run(self._sync.cancel, run, reason)

    async def pause(
        self, schedule_id: str | None = None, note: str = "", until: datetime | None = None
    ) -> None:
        """Pauses one schedule or all schedules, optionally until a given time.

        See :meth:`tenure.orchestrator.Orchestrator.pause`.
        """
        await self._write(self._sync.pause, schedule_id, note, until)

    async def resume(self, schedule_id: str | None = None) -> None:
        """Resumes a paused schedule. Its ``misfire`` policy decides whether missed ticks run.

        See :meth:`tenure.orchestrator.Orchestrator.resume`.
        """
        await self._write(self._sync.resume, schedule_id)

    async def reset(self, schedule_id: str | None = None) -> None:
        """Reschedules the ticks that were processed too early because cluster time was ahead.

        See :meth:`tenure.orchestrator.Orchestrator.reset`.
        """
        await self._write(self._sync.reset, schedule_id)

    async def set_distributed_lock(self, lock: LockService | Node | None) -> None:
        """Sets the lock that is held during each run on this node.

        See :meth:`tenure.orchestrator.Orchestrator.set_distributed_lock`.
        """
        await self._run(self._sync.set_distributed_lock, lock)

    async def history(self, schedule_id: str, limit: int = 100) -> list[dict[str, Any]]:
        """Returns the latest entries of a schedule's history, oldest first.

        See :meth:`tenure.orchestrator.Orchestrator.history`.
        """
        return await self._run(self._sync.history, schedule_id, limit)

    async def run(self, run: int) -> dict[str, Any]:
        """Returns a run by its ID.

        See :meth:`tenure.orchestrator.Orchestrator.run`.
        """
        return await self._run(self._sync.run, run)

    async def runs(self) -> list[dict[str, Any]]:
        """Returns all active runs. See :meth:`tenure.orchestrator.Orchestrator.runs`."""
        return await self._run(self._sync.runs)

    async def next_fires(
        self, schedule_id: str, count: int = 10, after: datetime | None = None
    ) -> list[datetime]:
        """Returns the next ticks of a schedule.

        See :meth:`tenure.orchestrator.Orchestrator.next_fires`.
        """
        return await self._run(self._sync.next_fires, schedule_id, count, after)

    async def set_budget(self, name: str, limit: int) -> None:
        """Sets the size of a cluster-wide budget. 0 removes the budget.

        See :meth:`tenure.orchestrator.Orchestrator.set_budget`.

        Experimental: this API may change in any release.
        """
        await self._write(self._sync.set_budget, name, limit)

    async def health(self) -> dict[str, Any]:
        """Returns the health of scheduled maintenance.

        See :meth:`tenure.orchestrator.Orchestrator.health`.
        """
        return await self._run(self._sync.health)

    async def themis_job(self, run: int) -> dict[str, Any]:
        """Returns a run in ThemisDB's job format.

        See :meth:`tenure.orchestrator.Orchestrator.themis_job`.

        Experimental: this API may change in any release.
        """
        return await self._run(self._sync.themis_job, run)

    async def status(self) -> OrchestratorStatus:
        """Returns workers, budgets, counters, run start delays, and the node that assigns runs.

        See :meth:`tenure.orchestrator.Orchestrator.status`.
        """
        return await self._run(self._sync.status)

    @property
    def handlers(self) -> list[str]:
        """Task kinds for which this orchestrator has handlers.

        See :attr:`tenure.orchestrator.Orchestrator.handlers`.
        """
        return self._sync.handlers

    async def close(self, *, timeout: Duration = 5.0) -> None:
        """Stops accepting runs, signals the handlers to stop, and waits up to ``timeout``.

        See :meth:`tenure.orchestrator.Orchestrator.close`.
        """
        await to_thread(self._sync.close, timeout=timeout)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
