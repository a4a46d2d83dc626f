"""Cluster-wide scheduling of maintenance tasks.

A *tick* is one scheduled fire time of a schedule, and a *target* is what the tasks apply to: the
cluster, a node, or a unit that the application names. A *run* executes the schedule's tasks for one
tick and one target, and starts once in the whole cluster. An *attempt* is one assignment of a run
to a *worker*, which is a node that has task handlers. A *topology* maps each application-named
target to the nodes that store it.

A target's *watermark* is the time up to which its ticks have been started, buffered or skipped. A
tick is due when *cluster time*, the median of the members' wall clocks, reaches it. The ``themis``
methods provide compatibility with the scheduler of the ThemisDB database.

>>> import tenure
>>> with tenure.orchestrator.Simulation(start="2026-01-01T00:00:00+00:00") as sim:
...     orch = sim.orchestrator()
...
...     @orch.task("compaction")
...     def compact(task):
...         print(task.tick.isoformat())
...
...     revision = orch.schedule("nightly", "compaction", cron="0 3 * * *")
...     sim.run(days=2)
2026-01-01T03:00:00+00:00
2026-01-02T03:00:00+00:00

``docs/reference/orchestrator.md`` describes the guarantees and the fields of a schedule.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import json
import logging
import os
import sys
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextvars import ContextVar
from datetime import datetime, timedelta
from typing import Any, TypeVar, Union, cast, overload

from tenure import _core
from tenure._arguments.help import SCHEDULE_FIELDS, with_options
from tenure._arguments.schedule import EPOCH, ScheduleFields, to_json, to_unix_ms
from tenure._arguments.schedule import fields as schedule_fields
from tenure._arguments.settings import milliseconds, node_names
from tenure._base.deferred import call, call_awaitable, check_not_generator
from tenure._base.noncopyable import NonCopyable
from tenure._base.paging import PAGE_SIZE, Listing
from tenure._base.typing import Self, Unpack
from tenure._locks.grant import BaseNode, keep_open, mark_closed
from tenure._runtime.declarations import Declarations
from tenure._runtime.inbox import inbox
from tenure._runtime.log import log
from tenure._runtime.program import ProgramError, supervise
from tenure._runtime.threads import now, start
from tenure.enums import StopReason
from tenure.errors import Error, OperationTimeout, WouldDeadlockError
from tenure.plug import LockService, Runner
from tenure.status import OrchestratorStatus
from tenure.types import Duration

__all__ = [
    "Orchestrator",
    "Precondition",
    "ProgramError",
    "ScheduleFields",
    "Simulation",
    "Task",
    "TaskHandler",
    "Topology",
]

TaskHandler = Callable[["Task"], Any]
"""A task handler. It may be a coroutine function.

The task fails if the handler raises an exception. The return value is ignored.
"""

Precondition = Callable[[str, str], Union[str, None]]
"""A precondition for runs, called with the schedule ID and the run's target.

It returns ``None`` if the run may start on this node now, or the reason for postponing it.
"""

Topology = Callable[[str], Mapping[str, "list[str]"]]
"""A function that takes a schedule ID and maps each target to the nodes that store it."""

_RUNNING_POLL_S = 0.25
_STOPPING_POLL_S = 0.02

PreconditionT = TypeVar("PreconditionT", bound=Precondition)
HandlerT = TypeVar("HandlerT", bound=TaskHandler)


class _HandlerScope:
    """Refers to the orchestrator of a running handler, until that handler returns."""

    def __init__(self, orchestrator: Orchestrator | None) -> None:
        self.orchestrator = orchestrator


_CURRENT_HANDLER: ContextVar[_HandlerScope | None] = ContextVar("tenure_handler", default=None)
"""The scope of the running handler. The coroutines that the handler awaits see it too."""


def _to_datetime(ms: int) -> datetime:
    return EPOCH + timedelta(milliseconds=ms)


class Task(NonCopyable):
    """One execution of a task, as passed to its handler. It is thread-safe."""

    def __init__(self, core: _core.Task) -> None:
        self._core = core

    @property
    def run(self) -> int:
        """ID of the run."""
        return self._core.run

    @property
    def schedule(self) -> str:
        """ID of the schedule."""
        return self._core.schedule

    @property
    def target(self) -> str:
        """Name of the run's target. Empty if the schedule has the scope ``singleton``."""
        return self._core.target

    @property
    def kind(self) -> str:
        """Kind of the task."""
        return self._core.kind

    @property
    def name(self) -> str:
        """Name of the task within its schedule."""
        return self._core.name

    @property
    def tick(self) -> datetime:
        """Scheduled time of the run."""
        return _to_datetime(self._core.tick_ms)

    @property
    def attempt(self) -> int:
        """Attempt number, starting at 1. It increases when a run is reassigned to a worker."""
        return self._core.attempt

    @property
    def try_number(self) -> int:
        """Counts the executions of this task within the current attempt, starting at 1."""
        return self._core.try_number

    @property
    def token(self) -> int:
        """Fencing token, greater than that of every earlier attempt. Send it with each write."""
        return self._core.token

    @property
    def idempotency_key(self) -> str:
        """The string ``schedule/target/tick``, which is the same for all attempts."""
        return self._core.idempotency_key

    @property
    def params(self) -> Any:
        """Parameters from ``run_now``, the task or the schedule, in that order of precedence.

        It is ``None`` if there are none. Text from another language that is not JSON is a ``str``.
        """
        try:
            return json.loads(self._core.params or "null")
        except json.JSONDecodeError:
            return self._core.params

    @property
    def failure(self) -> dict[str, Any] | None:
        """What a schedule's ``on_failure`` task is to deliver. ``None`` for any other task.

        It is an entry of :meth:`Orchestrator.history`, with three further keys. ``schedule`` is the
        schedule's ID, ``failures`` the number of failures that were merged, and ``targets`` says
        where those happened.
        """
        return cast("dict[str, Any] | None", _with_datetimes(json.loads(self._core.failure)))

    def note(self, text: str) -> None:
        """Sets the task's note in the record of the run. The first 256 bytes are kept."""
        self._core.note(text)

    @property
    def checkpoint(self) -> bytes:
        """Checkpoint saved by this or an earlier attempt of the task. Empty if there is none.

        Experimental: this API may change in any release.
        """
        return self._core.checkpoint

    def save_checkpoint(self, data: bytes) -> None:
        """Saves a checkpoint of up to 64 KiB for the next attempt.

        Raises ``FencedError`` if this attempt has been superseded.

        Experimental: this API may change in any release.
        """
        self._core.save_checkpoint(data)

    def progress(self, done: float) -> None:
        """Reports the progress of the run, 0 to 1.

        Experimental: this API may change in any release.
        """
        self._core.progress(done)

    @property
    def cancelled(self) -> bool:
        """``True`` once the handler must stop."""
        return self._core.stop() != ""

    @property
    def stop_reason(self) -> StopReason | None:
        """Why the handler must stop. ``None`` while it may continue."""
        reason = self._core.stop()
        return StopReason(reason) if reason else None

    def wait_cancelled(self, timeout: Duration) -> bool:
        """Waits up to ``timeout`` until the handler must stop. Returns whether it must stop."""
        return self._core.wait_stop(timeout)

    @property
    def remaining(self) -> float:
        """Seconds until the run's lease expires, according to this node's clocks."""
        return self._core.remaining

    def check(self) -> None:
        """Raises ``ExpiredError`` if the lease may have expired or the run has finished.

        Call it before and after each write.
        """
        self._core.check()

    def pace(self, byte_count: int = 0) -> bool:
        """Sleeps as required by the schedule's throttle, after processing ``byte_count`` bytes.

        Returns ``False`` if the handler must stop.

        Experimental: this API may change in any release.
        """
        return self._core.pace(byte_count)

    def run_program(
        self,
        argv: Sequence[str | os.PathLike[str]],
        *,
        cwd: str | os.PathLike[str] | None = None,
        env: Mapping[str, str] | None = None,
        report_stderr: bool = False,
    ) -> None:
        """Runs a program in a process group of its own, and waits for it and its descendants.

        When the handler must stop, they get SIGTERM, and SIGKILL shortly before the schedule's
        ``grace`` or the timeout of a close ends. If the run's lease is lost, they get SIGKILL at
        once. The processes of other users cannot be signaled, so the call waits for them. A daemon
        that starts a session of its own is left alone. Except on Linux, so is any process that
        leaves the group.

        Raises :class:`ProgramError` if the program fails or is stopped. With ``report_stderr``, the
        message ends with the last 160 bytes of the error output, and the rest is discarded.
        Otherwise that output goes to this process's. ``cwd`` and ``env`` are as in ``subprocess``,
        and so is the ``OSError`` for a program that cannot be executed.
        """
        with contextlib.closing(supervise(self._core, argv, cwd, env, report_stderr)) as pauses:
            for seconds in pauses:
                time.sleep(seconds)

    def __repr__(self) -> str:
        details = f"{self.kind!r} of {self.idempotency_key!r}, attempt {self.attempt}"
        return f"<tenure.orchestrator.Task {details}>"


async def _await_handler(core: _core.Task, handler: Awaitable[object]) -> None:
    """Awaits a handler. Cancels it when its lease ends, or if it ignores a signal for too long."""
    import asyncio  # noqa: PLC0415  # Slow to import, and few handlers need it.

    loop = asyncio.get_running_loop()
    task = cast("asyncio.Task[None]", asyncio.current_task())
    timer: asyncio.TimerHandle

    def next_poll() -> float:
        return min(_STOPPING_POLL_S if core.stop() else _RUNNING_POLL_S, core.remaining)

    def poll() -> None:
        nonlocal timer
        if core.is_out_of_time:
            task.cancel()
        else:
            timer = loop.call_later(next_poll(), poll)

    timer = loop.call_later(next_poll(), poll)
    try:
        await handler
    finally:
        timer.cancel()


def _check_callback(callback: Any, *parameters: str) -> None:
    """Rejects a callback that would fail, or do nothing, only once a tick is due."""
    name = getattr(callback, "__name__", repr(callback))
    if not callable(callback):
        raise TypeError(f"{name} is not a function")
    check_not_generator(callback)
    try:
        # A decorator may supply some arguments of the function that it wraps.
        signature = inspect.signature(callback, follow_wrapped=False)
    except ValueError:
        # Some built-in functions have no signature.
        return
    try:
        signature.bind(*parameters)
    except TypeError as error:
        raise TypeError(f"cannot call {name}({', '.join(parameters)}): {error}") from None


def _decorate(kind: Any, register: Callable[[str, Any], None]) -> Any:
    """Implements both ``@orch.task`` and ``@orch.task("kind")``."""
    if not isinstance(kind, str):
        if not hasattr(kind, "__name__"):
            raise TypeError(f"expected a task kind or a named function, not {kind!r}")
        return _decorate(kind.__name__, register)(kind)

    def decorator(handler: HandlerT) -> HandlerT:
        _check_callback(handler, "task")
        register(kind, handler)
        return handler

    return decorator


def _run_handler(orchestrator: Orchestrator, handler: TaskHandler, core: _core.Task) -> None:
    """Runs a handler and reports its result, even if the handler fails."""
    failure: str | None = None
    scope = _HandlerScope(orchestrator)
    token = _CURRENT_HANDLER.set(scope)
    try:
        result = call_awaitable(handler, Task(core))
        if inspect.isawaitable(result):
            import asyncio  # noqa: PLC0415  # Slow to import, and few handlers need it.

            asyncio.run(_await_handler(core, result))
    except BaseException as error:
        # Even a sys.exit() in the handler fails only this task.
        log(logging.WARNING, "task %s of %s failed", core.kind, core.idempotency_key, error=error)
        failure = f"{type(error).__name__}: {error}"
    finally:
        scope.orchestrator = None
        _CURRENT_HANDLER.reset(token)
    core.finish(failure)


def _with_datetimes(value: Any) -> Any:
    """Converts timestamps in a result to ``datetime``: ``tick_ms`` becomes ``tick``."""
    if isinstance(value, list):
        return [_with_datetimes(item) for item in value]
    if not isinstance(value, dict):
        return value
    converted: dict[str, Any] = {}
    for name, item in value.items():
        if name in ("tick_ms", "started_ms", "ended_ms", "created_ms", "updated_ms"):
            converted[name.removesuffix("_ms")] = _to_datetime(item) if item else None
        elif name == "watermarks":
            converted[name] = {target: _to_datetime(mark) for target, mark in item.items()}
        elif name == "until_ms":
            # A huge value means that the pause has no end time.
            converted["until"] = _to_datetime(item) if item < 1 << 60 else None
        else:
            converted[name] = item if name == "definition" else _with_datetimes(item)
    return converted


class _Callback:
    """Runs an application callback on a new thread per call.

    The calls arrive on the inbox thread, which delivers all events and must never block.
    """

    def __init__(self, serve: Callable[[_core.HostRequest], None], name: str) -> None:
        self._serve = serve
        self._name = name

    def handle(self, request: _core.HostRequest) -> None:
        start(self._serve, self._name, request)


def _check_precondition(precondition: Precondition, request: _core.HostRequest) -> None:
    try:
        result = call(precondition, request.schedule, request.target)
        if result is not None and not isinstance(result, str):
            raise TypeError(f"a precondition must return None or a str, not {result!r}")
    except BaseException as error:
        # A precondition that raises postpones the run.
        log(logging.WARNING, "a precondition of %s failed", request.schedule, error=error)
        result = f"{type(error).__name__}: {error}"
    request.precondition(result)


def _query_topology(topology: Topology, request: _core.HostRequest) -> None:
    try:
        result = [
            (str(target), node_names("topology", nodes))
            for target, nodes in call(topology, request.schedule).items()
        ]
        request.targets(result)
    except BaseException as error:
        log(logging.WARNING, "cannot get the topology of %s", request.schedule, error=error)
        request.failed(f"{type(error).__name__}: {error}")


class Orchestrator(NonCopyable):
    """A node's orchestrator, from ``node.orchestrator()``. It is thread-safe.

    Leaving a ``with`` block closes the orchestrator. A method raises ``NotFoundError`` if the
    schedule or run that it names does not exist.
    """

    def __init__(
        self, node: BaseNode | None, core: _core.Orchestrator, sim: _core.Simulation | None = None
    ) -> None:
        self._node = node
        self._lock_source: object = None
        self._core = core
        self._sim = sim
        self._handlers: dict[str, TaskHandler] = {}
        self._preconditions: list[_Callback] = []
        self._topology: _Callback | None = None
        self._runner: Runner | None = None
        self._declarations = Declarations(core)

    def __repr__(self) -> str:
        return f"<tenure.orchestrator.Orchestrator of {self._node or 'a simulation'}>"

    @overload
    def task(self, kind: str) -> Callable[[HandlerT], HandlerT]: ...

    @overload
    def task(self, kind: HandlerT) -> HandlerT: ...

    def task(self, kind: Any) -> Any:
        """Registers the handler for a task kind: ``@orch.task("compaction")``.

        With a bare ``@orch.task``, the kind is the function's name. A client becomes a worker with
        its first handler. A waiting run can start at once, so register the handlers after the
        preconditions, the topology and the distributed lock.

        The handler is called with a :class:`Task` on a dedicated thread. A coroutine that it
        returns runs on that thread in a new event loop. The task fails if the handler raises an
        exception. **A handler that returns has succeeded, even after a stop signal**, so raise if
        work remains.

        A coroutine is cancelled as soon as the run's lease ends. After any other stop signal, it is
        cancelled shortly before the schedule's ``grace_ms`` or the timeout of :meth:`close` ends.

        Raises ``TypeError`` if the handler cannot be called with one argument.
        """
        return _decorate(kind, self._register)

    def _register(self, kind: str, handler: TaskHandler) -> None:
        self._handlers[kind] = handler
        if self._sim is None:
            self._core.register(kind)
            if self._node is not None:
                keep_open(self._node, self)
        else:
            self._sim.handle(kind)

    def add_precondition(self, precondition: PreconditionT) -> PreconditionT:
        """Adds a precondition for runs on this node. May be used as a decorator.

        ``precondition(schedule_id, target)`` is called on its own thread before each attempt on
        this node. It returns ``None`` to let the run start, or the reason for postponing it. After
        a postponement, the precondition is called again in 5 s, and ``run()`` and ``runs()`` report
        the ``reason``. Raising an exception or taking longer than 5 s also postpones the run.

        Experimental: this API may change in any release.
        """
        _check_callback(precondition, "schedule_id", "target")
        callback = _Callback(functools.partial(_check_precondition, precondition), "tenure-check")
        self._core.add_precondition(inbox().attach(callback))
        self._preconditions.append(callback)
        return precondition

    def set_topology(self, topology: Topology | None) -> None:
        """Sets the callback that lists the targets, for schedules with the scope ``each_target``.

        ``topology(schedule_id)`` returns ``{"target": ["node", ...]}``, mapping each target to the
        nodes that store it. Before each tick, one of the workers that can run the schedule calls
        ``topology`` on a dedicated thread. Set the callback on all of them, before their handlers.

        If the callback raises or takes longer than 5 s, the last known targets are used, and
        ``status()["targets"]`` and ``health()`` report the failure. There are no targets until the
        callback first succeeds.

        Experimental: this API may change in any release.
        """
        callback = None
        if topology is not None:
            _check_callback(topology, "schedule_id")
            callback = _Callback(functools.partial(_query_topology, topology), "tenure-topology")
        self._core.set_topology(None if callback is None else inbox().attach(callback))
        self._topology = callback

    @with_options(SCHEDULE_FIELDS)
    def declare(self, schedule_id: str, tasks: Any, **fields: Unpack[ScheduleFields]) -> None:
        """Checks a schedule, and writes it in the background. Call it when a worker starts.

        Raises ``InvalidArgumentError`` naming an invalid field. It does not wait for the cluster,
        so the process starts even while the cluster is down. The write is repeated until the
        cluster answers, or until the node drains or closes. A refusal, such as by the ACL, is
        logged as an error. Without a cluster or a data directory, the write is immediate.

        From this call on, the worker starts no run of that schedule with an older definition,
        unless the write is refused. So declare the schedules before you register their handlers.

        If the cluster is restored from an older backup, the worker writes the schedule again.

        The arguments are those of :meth:`schedule`, which waits for the write instead.
        """
        text = to_json("tasks", schedule_fields(schedule_id, tasks, fields))
        self._core.validate(text)
        if self._node is None or not self._node._open.may_block:
            self._core.put(text, None)
            return
        keep_open(self._node, self)
        self._declarations.add(schedule_id, text)

    @with_options(SCHEDULE_FIELDS)
    def schedule(
        self,
        schedule_id: str,
        tasks: Any,
        *,
        expected: int | None = None,
        **fields: Unpack[ScheduleFields],
    ) -> int:
        """Creates or replaces a schedule, and returns its revision.

        An unchanged definition keeps its revision, and no write undoes a :meth:`pause`. At the
        start of a worker, use :meth:`declare` instead.

        - ``tasks``: a task kind, or a list of kinds and dicts such as
          ``{"kind": "b", "after": ["a"], "retry": 3}``.
        - ``expected``: the revision to replace, or 0 if the schedule must not exist yet.
        - ``fields``: the options below; see ``docs/reference/orchestrator.md`` for details.

        Raises ``InvalidArgumentError`` naming an invalid field, ``ExistsError`` if a schedule
        that must be new exists, and ``ConflictError`` if
        ``expected`` is not the current revision.
        """
        text = to_json("tasks", schedule_fields(schedule_id, tasks, fields))
        self._core.validate(text)
        self._declarations.withdraw(schedule_id)
        return self._core.put(text, expected)

    def put_themis(self, entry: Mapping[str, Any], expected: int | None = None) -> int:
        """Stores a schedule given in ThemisDB's JSON format, and returns its revision.

        ThemisDB's field names and validation rules apply.

        Experimental: this API may change in any release.
        """
        return self._core.put_themis(json.dumps(dict(entry)), expected)

    def get_themis(self, schedule_id: str) -> dict[str, Any]:
        """Returns a schedule in ThemisDB's JSON format.

        The key ``differences``, if present, lists what that format cannot express.

        Experimental: this API may change in any release.
        """
        return cast("dict[str, Any]", self._query("themis", schedule_id, 0))

    def patch_themis(self, schedule_id: str, **fields: Any) -> int:
        """Updates fields of a schedule by their ThemisDB names, and returns the new revision.

        Experimental: this API may change in any release.
        """
        return self._core.patch_themis(schedule_id, json.dumps(fields))

    def get(self, schedule_id: str) -> dict[str, Any]:
        """Returns a schedule with its definition, revision, watermarks and up to 100 runs."""
        return cast("dict[str, Any]", self._read("schedule", schedule_id, 0))

    def schedules(self) -> Listing[dict[str, Any]]:
        """Returns an iterator over all schedules, sorted by ID. They are fetched in pages."""
        return Listing(self._schedules_after)

    def _schedules_after(self, last: dict[str, Any] | None) -> list[dict[str, Any]]:
        after = "" if last is None else last["definition"]["id"]
        return cast("list[dict[str, Any]]", self._read("schedules", after, PAGE_SIZE))

    def remove(self, schedule_id: str, expected: int | None = None) -> None:
        """Removes a schedule and its history. Its runs are cancelled."""
        self._declarations.withdraw(schedule_id)
        self._core.remove(schedule_id, expected)

    def run_now(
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

        A schedule with the scope ``each_node`` or ``each_target`` requires a ``target``.
        ``key`` is an idempotency key: repeated requests return the same run as long as that run is
        in the schedule's history. ``force`` ignores the schedule's time windows. Blackouts (periods
        in which no run may start), pauses, the overlap policy, budgets and locks still apply.
        """
        text = None if params is None else to_json("params", params)
        return self._core.run_now(
            schedule_id,
            target,
            key,
            force,
            None if tick is None else to_unix_ms("tick", tick),
            text,
        )

    def backfill(
        self, schedule_id: str, start: datetime, end: datetime, target: str = ""
    ) -> list[int]:
        """Requests a run for each tick from ``start`` to ``end`` inclusive. Returns the run IDs.

        Experimental: this API may change in any release.
        """
        return self._core.backfill(
            schedule_id, target, to_unix_ms("start", start), to_unix_ms("end", end)
        )

    def cancel(self, run: int, reason: str = "") -> None:
        """Requests cancellation of a run. It can be called on any node.

        Raises ``NotFoundError`` if the run has already ended.
        """
        self._core.cancel(run, reason)

    def pause(
        self, schedule_id: str | None = None, note: str = "", until: datetime | None = None
    ) -> None:
        """Pauses one schedule or all schedules, optionally until a given time.

        Active runs continue.
        """
        self._core.pause(schedule_id, note, None if until is None else to_unix_ms("until", until))

    def resume(self, schedule_id: str | None = None) -> None:
        """Resumes a paused schedule. Its misfire policy applies to the ticks that it missed.

        If its definition is disabled, nothing will run, and a warning is logged.
        """
        self._core.resume(schedule_id)

    def reset(self, schedule_id: str | None = None) -> None:
        """Reschedules the ticks that were processed too early because cluster time was ahead.

        While the clocks are ahead, watermarks move into the future. Once the clocks are corrected,
        those watermarks block new ticks. ``health()`` lists the schedules that are blocked for this
        reason.

        Call this method after the correction. Ticks that started too early then start a second
        time. Without ``schedule_id``, the call applies to all schedules.

        The call also forgets past failures, and the nodes that are down or have none of the
        schedule's handlers.
        """
        self._core.reset(schedule_id)

    def set_distributed_lock(self, lock: LockService | BaseNode | None) -> None:
        """Makes each run on this node hold a lock from ``lock`` while it executes.

        ``lock`` is a :class:`tenure.plug.LockService` or a node. ``None`` turns the locking off. If
        the lock is already held, the run is skipped, and its history entry names the holder.

        The lock is an additional requirement: the ledger still ensures that each tick starts only
        once in the cluster, unless the orchestrator uses ``lock_only``.
        """
        runner, self._runner = self._runner, None
        self._lock_source = lock  # Keeps a node alive.
        if lock is None or isinstance(lock, BaseNode):
            self._core.set_lock(None, None if lock is None else lock._open.session())
        else:
            self._runner = Runner(lock)
            self._core.set_lock(self._runner.plug, None)
        if runner is not None:
            runner.close()

    def history(self, schedule_id: str, limit: int = 100) -> list[dict[str, Any]]:
        """Returns the latest entries of a schedule's history, oldest first."""
        return cast("list[dict[str, Any]]", self._read("history", schedule_id, limit))

    def run(self, run: int) -> dict[str, Any]:
        """Returns a run by its ID.

        A finished run is available as long as it remains in its schedule's history.
        """
        return cast("dict[str, Any]", self._read("run", "", run))

    def runs(self) -> list[dict[str, Any]]:
        """Returns all active runs."""
        return cast("list[dict[str, Any]]", self._read("runs", "", sys.maxsize))

    def next_fires(
        self, schedule_id: str, count: int = 10, after: datetime | None = None
    ) -> list[datetime]:
        """Returns the next ticks of a schedule, without those that its windows exclude."""
        return [
            _to_datetime(ms)
            for ms in self._core.next_fires(
                schedule_id, None if after is None else to_unix_ms("after", after), count
            )
        ]

    def set_budget(self, name: str, limit: int) -> None:
        """Sets the size of a cluster-wide budget. 0 removes the budget.

        A *budget* limits concurrency across schedules: each active run takes the number of units
        that its schedule lists in ``budgets``.

        Experimental: this API may change in any release.
        """
        self._core.set_budget(name, limit)

    def health(self) -> dict[str, Any]:
        """Returns the health of scheduled maintenance.

        ``status`` is ``healthy``, ``degraded`` or ``unhealthy``, and ``reasons`` lists the causes.
        """
        return cast("dict[str, Any]", self._query("health", "", 0))

    def themis_job(self, run: int) -> dict[str, Any]:
        """Returns a run in ThemisDB's job format.

        Experimental: this API may change in any release.
        """
        return cast("dict[str, Any]", self._query("themis_job", "", run))

    def status(self) -> OrchestratorStatus:
        """Returns a status report that covers workers, budgets, counters and start delays."""
        return cast("OrchestratorStatus", self._query("status", "", 0))

    @property
    def handlers(self) -> list[str]:
        """Task kinds for which this orchestrator has handlers."""
        return sorted(self._handlers)

    def close(self, *, timeout: Duration = 5.0) -> None:
        """Stops accepting runs, signals the handlers to stop, and waits up to ``timeout``.

        The runs keep their leases meanwhile, and their results are recorded. Raises
        ``OperationTimeout``, naming the runs, if a handler remains. A call from inside a handler
        raises ``WouldDeadlockError`` immediately and closes nothing.
        """
        self._check_not_in_handler()
        self._close_core(milliseconds("timeout", timeout) / 1000)
        if self._node is not None:
            mark_closed(self._node, self)
        if self._runner is not None:
            self._runner.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _check_not_in_handler(self, action: str = "close the orchestrator") -> None:
        scope = _CURRENT_HANDLER.get()
        if scope is not None and scope.orchestrator is self:
            raise WouldDeadlockError(
                f"cannot {action} from one of its handlers: it would wait for itself; "
                "use another thread"
            )

    def _begin_drain(self) -> None:
        self._check_not_in_handler("drain the node")

    def _close_core(self, timeout: float) -> None:
        deadline = now() + timeout
        # A script may close as soon as it has declared its schedules.
        self._declarations.finish(timeout / 2)
        self._core.close(max(deadline - now(), 0.0))

    def _stop_runs(self, timeout: float) -> OperationTimeout | None:
        self._check_not_in_handler()
        try:
            self._close_core(timeout)
        except OperationTimeout as error:
            return error
        except Error:
            # Closing the node reports the same error.
            pass
        return None

    def _query(self, kind: str, name: str, number: int) -> Any:
        return json.loads(self._core.query(kind, name, number))

    def _read(self, kind: str, name: str, number: int) -> Any:
        """Like :meth:`_query`, with timestamps converted to ``datetime``."""
        return _with_datetimes(self._query(kind, name, number))

    def _deliver(self, core: _core.Task) -> None:
        handler = self._handlers.get(core.kind)
        if handler is None:
            core.finish(f"this node has no handler for {core.kind}")
            return
        start(_run_handler, f"tenure-{core.kind}"[:15], self, handler, core)


class Simulation(NonCopyable):
    """Deterministic simulation of a node and its orchestrator, in virtual time.

    Time advances only in :meth:`run`, and the same seed gives the same result. Handlers run
    sequentially on the calling thread. They take no virtual time except in ``wait_cancelled`` and
    ``pace``.
    """

    def __init__(self, start: datetime | str, seed: int = 0) -> None:
        self._core = _core.Simulation(to_unix_ms("start", start), seed)
        self._orchestrator = Orchestrator(None, self._core.orchestrator(), self._core)

    def orchestrator(self) -> Orchestrator:
        """Returns the orchestrator of the simulated node."""
        return self._orchestrator

    @property
    def now(self) -> datetime:
        """Current virtual time."""
        return _to_datetime(self._core.now_ms)

    def run(self, until: datetime | None = None, **duration: float) -> None:
        """Advances virtual time to ``until``, or by a duration: ``sim.run(days=365)``.

        The duration takes the keyword arguments of ``timedelta``.
        """
        end = (
            self._core.now_ms + timedelta(**duration) // timedelta(milliseconds=1)
            if until is None
            else to_unix_ms("until", until)
        )
        handlers = self._orchestrator._handlers
        while (task := self._core.next_task(end)) is not None:
            _run_handler(self._orchestrator, handlers[task.kind], task)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._orchestrator.close()


def create_orchestrator(
    node: BaseNode, labels: Mapping[str, str] | None, **options: Any
) -> Orchestrator:
    """Creates the orchestrator of a node, for ``Node.orchestrator``."""
    number = inbox().next_id()
    text = json.dumps({"labels": dict(labels or {}), **options})
    orchestrator = Orchestrator(node, node._open.orchestrator(text, number))
    inbox().register(number, orchestrator)
    return orchestrator
