"""Maintenance schedules for a cluster.

Each tick of a schedule is started once in the whole cluster.

>>> import tenure
>>> with tenure.orchestrator.Simulation(start="2026-01-01T00:00:00+00:00") as sim:
...     orch = sim.orchestrator()
...
...     @orch.task("compaction")
...     def compact(task):
...         print(task.tick.isoformat())
...
...     revision = orch.schedule("nightly", "compaction", cron="0 3 * * *", scope="singleton")
...     sim.run(days=2)
2026-01-01T03:00:00+00:00
2026-01-02T03:00:00+00:00

``docs/orchestrator.md`` says what is promised, and lists the fields of a schedule.
"""

from __future__ import annotations

import functools
import inspect
import json
import logging
import sys
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from datetime import datetime, timedelta
from typing import Any, TypeVar, Union, cast

from tenure import _core
from tenure._bound import Bound
from tenure._grant import BaseNode, keep_open, mark_closed
from tenure._help import SCHEDULE_FIELDS, with_options
from tenure._inbox import inbox
from tenure._log import say
from tenure._paging import PAGE_SIZE, Listing
from tenure._schedule import EPOCH, ScheduleFields, instant
from tenure._schedule import fields as schedule_fields
from tenure._threads import start
from tenure._typing import Self, Unpack
from tenure.enums import StopReason
from tenure.errors import WouldDeadlockError
from tenure.plug import LockService, Runner
from tenure.status import OrchestratorStatus
from tenure.types import Duration

__all__ = [
    "Orchestrator",
    "Precondition",
    "ScheduleFields",
    "Simulation",
    "Task",
    "TaskHandler",
    "Topology",
]

TaskHandler = Callable[["Task"], Any]
"""Handler of a task. It may be a coroutine function.

The task fails if the handler raises an exception. The return value is ignored.
"""

Precondition = Callable[[str, str], Union[str, None]]
"""Gate for runs. It is called with the id of a schedule and the target of the run.

It returns ``None`` if the run may begin on this node now, else the reason why not.
"""

Topology = Callable[[str], Mapping[str, "list[str]"]]
"""Function that is called with the id of a schedule and returns its shards.

Each shard comes with the names of the nodes that have it.
"""

Gated = TypeVar("Gated", bound=Precondition)
Handled = TypeVar("Handled", bound=TaskHandler)


class _Try:
    """A running handler and the orchestrator that runs it."""

    def __init__(self, orchestrator: Orchestrator | None) -> None:
        self.orchestrator = orchestrator


_INSIDE: ContextVar[_Try | None] = ContextVar("tenure_handler", default=None)
"""Set while a handler runs, also in the coroutines that it awaits."""


def _moment(ms: int) -> datetime:
    return EPOCH + timedelta(milliseconds=ms)


class Task(Bound):
    """One try of one task, as its handler sees it. Any thread may use it."""

    def __init__(self, core: _core.Task) -> None:
        self._core = core

    @property
    def run(self) -> int:
        """Number of the run."""
        return self._core.run

    @property
    def schedule(self) -> str:
        """Id of the schedule."""
        return self._core.schedule

    @property
    def target(self) -> str:
        """Target of the run: empty for a singleton, else the name of the node or shard."""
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
        """Nominal instant of the tick that the run belongs to."""
        return _moment(self._core.tick_ms)

    @property
    def attempt(self) -> int:
        """Number of the attempt at this run, from 1. It grows when an attempt is lost."""
        return self._core.attempt

    @property
    def try_number(self) -> int:
        """Number of this try within the attempt, from 1."""
        return self._core.try_number

    @property
    def token(self) -> int:
        """Fencing token, larger than that of every earlier attempt.

        Give it to the resource that the task writes to.
        """
        return self._core.token

    @property
    def idempotency_key(self) -> str:
        """Text ``schedule/target/tick``, the same for all attempts."""
        return self._core.idempotency_key

    @property
    def params(self) -> Any:
        """Parameters given to ``run_now``, else those of the task, else those of the schedule.

        ``None`` if there are none.
        """
        return json.loads(self._core.params) if self._core.params else None

    @property
    def checkpoint(self) -> bytes:
        """Data that this or an earlier attempt of this task has saved. Empty if there is none."""
        return self._core.checkpoint

    def save_checkpoint(self, data: bytes) -> None:
        """Saves up to 64 KiB for the next attempt.

        Raises ``FencedError`` if this attempt is no longer the current one.
        """
        self._core.save_checkpoint(data)

    def progress(self, done: float) -> None:
        """Reports the progress of the run, 0 to 1."""
        self._core.progress(done)

    @property
    def cancelled(self) -> bool:
        """``True`` once the handler has to stop."""
        return self._core.stop() != ""

    @property
    def stop_reason(self) -> StopReason | None:
        """Why the handler must stop. ``None`` while it may continue."""
        reason = self._core.stop()
        return StopReason(reason) if reason else None

    def wait_cancelled(self, timeout: Duration) -> bool:
        """Waits until the handler has to stop, at most ``timeout``.

        Returns whether it has to stop.
        """
        return self._core.wait_stop(timeout)

    @property
    def remaining(self) -> float:
        """Seconds left of the run's lease, by this node's own clocks."""
        return self._core.remaining

    def check(self) -> None:
        """Raises ``ExpiredError`` if the lease may be over or the run has ended.

        Call it before and after each write.
        """
        self._core.check()

    def pace(self, byte_count: int = 0) -> bool:
        """Pauses as the schedule's throttle demands, after a piece of work of ``byte_count`` bytes.

        Returns ``False`` if the handler has to stop.
        """
        return self._core.pace(byte_count)

    def __repr__(self) -> str:
        details = f"{self.kind!r} of {self.idempotency_key!r}, attempt {self.attempt}"
        return f"<tenure.orchestrator.Task {details}>"


def _do(orchestrator: Orchestrator, handler: TaskHandler, core: _core.Task) -> None:
    """Runs a handler and reports its result, even if the handler fails."""
    failure: str | None = None
    attempt = _Try(orchestrator)
    token = _INSIDE.set(attempt)
    try:
        result = handler(Task(core))
        if inspect.iscoroutine(result):
            import asyncio  # noqa: PLC0415  # Slow to import, and few handlers need it.

            asyncio.run(result)
    except BaseException as error:
        # Even a sys.exit() in the handler fails only this task.
        say(logging.WARNING, "task %s of %s failed", core.kind, core.idempotency_key, error=error)
        failure = f"{type(error).__name__}: {error}"
    finally:
        attempt.orchestrator = None
        _INSIDE.reset(token)
    core.finish(failure)


def _readable(value: Any) -> Any:
    """Converts instants in the core's answer to ``datetime``: ``tick_ms`` becomes ``tick``."""
    if isinstance(value, list):
        return [_readable(item) for item in value]
    if not isinstance(value, dict):
        return value
    found: dict[str, Any] = {}
    for name, item in value.items():
        if name in ("tick_ms", "started_ms", "ended_ms", "created_ms", "updated_ms"):
            found[name.removesuffix("_ms")] = _moment(item) if item else None
        elif name == "watermarks":
            found[name] = {target: _moment(mark) for target, mark in item.items()}
        elif name == "until_ms":
            found["until"] = _moment(item) if item < 1 << 60 else None
        else:
            found[name] = item if name == "definition" else _readable(item)
    return found


class _Host:
    """Function of the host that the core calls.

    Each call runs on a thread of its own, because the inbox's thread must not wait.
    """

    def __init__(self, call: Callable[[_core.Question], None], name: str) -> None:
        self._call = call
        self._name = name

    def ask(self, question: _core.Question) -> None:
        start(self._call, self._name, question)


def _ask_gate(gate: Precondition, question: _core.Question) -> None:
    try:
        said = gate(question.schedule, question.target)
        if said is not None and not isinstance(said, str):
            raise TypeError(f"a gate says None or why not, and this one said {said!r}")
    except BaseException as error:
        # A gate that fails holds the run back.
        say(logging.WARNING, "a gate of %s failed", question.schedule, error=error)
        said = f"{type(error).__name__}: {error}"
    question.gate(said)


def _ask_topology(topology: Topology, question: _core.Question) -> None:
    try:
        said = [
            (str(shard), [nodes] if isinstance(nodes, str) else list(nodes))
            for shard, nodes in topology(question.schedule).items()
        ]
        question.shards(said)
    except BaseException as error:
        say(logging.WARNING, "the topology of %s failed", question.schedule, error=error)
        question.failed(f"{type(error).__name__}: {error}")


class Orchestrator(Bound):
    """Orchestrator of a node, made by ``node.orchestrator()``. A context manager that closes it.

    Any thread may use it.
    """

    def __init__(
        self, node: BaseNode | None, core: _core.Orchestrator, sim: _core.Simulation | None = None
    ) -> None:
        self._node = node
        self._lock_source: object = None
        self._core = core
        self._sim = sim
        self._handlers: dict[str, TaskHandler] = {}
        self._gates: list[_Host] = []
        self._topology: _Host | None = None
        self._runner: Runner | None = None

    def task(self, kind: str) -> Callable[[Handled], Handled]:
        """Registers the handler of a kind of task: ``@orch.task("compaction")``.

        The handler is called with a :class:`Task` on a thread of its own. A coroutine function
        runs there in an event loop of its own. The task fails if the handler raises an
        exception.
        """

        def register(handler: Handled) -> Handled:
            self._handlers[kind] = handler
            if self._sim is None:
                self._core.register(kind)
                if self._node is not None:
                    keep_open(self._node, self)
            else:
                self._sim.handle(kind)
            return handler

        return register

    def add_precondition(self, precondition: Gated) -> Gated:
        """Adds a precondition for runs on this node. May be used as a decorator.

        ``precondition(schedule_id, target)`` is called on its own thread before each attempt on
        this node. It returns ``None`` to let the run start, or the reason for postponing it. It is
        then called again after 5 s, and ``run()`` and ``runs()`` report the ``reason``. Raising an
        exception or taking longer than 5 s also postpones the run.
        """
        host = _Host(functools.partial(_ask_gate, precondition), "tenure-check")
        self._core.add_precondition(inbox().attach(host))
        self._gates.append(host)
        return precondition

    def set_topology(self, topology: Topology | None) -> None:
        """Sets the function that names the shards, for schedules of scope ``each_shard``.

        ``topology(schedule_id)`` returns ``{"shard": ["node", ...]}``: each shard with the nodes
        that have it. It is called before each tick, on a thread of its own, on the node that
        assigns the runs. So every node that may do this needs the function.

        If the function raises an exception or takes longer than 5 s, the last known shards are
        used, and ``status()["shards"]`` and ``health()`` report it. Before its first answer
        there are no shards.
        """
        host = (
            None
            if topology is None
            else _Host(functools.partial(_ask_topology, topology), "tenure-topology")
        )
        self._core.set_topology(None if host is None else inbox().attach(host))
        self._topology = host

    @with_options(SCHEDULE_FIELDS)
    def schedule(
        self,
        schedule_id: str,
        tasks: Any,
        *,
        expected: int | None = None,
        **fields: Unpack[ScheduleFields],
    ) -> int:
        """Writes a schedule and returns its revision.

        A definition equal to the stored one keeps its revision, so a program can write its
        schedules at each start.

        - ``tasks``: a kind of task, or a list of kinds and of dicts such as
          ``{"kind": "b", "after": [{"task": "a"}]}``.
        - ``expected``: the revision to replace. 0 if there must be no such schedule yet.
        - ``fields``: the options below; ``docs/orchestrator.md`` has the details.

        Raises ``InvalidArgumentError`` naming the field, ``FencedError`` if ``expected`` is not
        the current revision.
        """
        return self._core.put(json.dumps(schedule_fields(schedule_id, tasks, fields)), expected)

    def put_themis(self, entry: Mapping[str, Any], expected: int | None = None) -> int:
        """Writes a schedule in ThemisDB's JSON form and returns its revision.

        The field names and rules are those of ThemisDB.
        """
        return self._core.put_themis(json.dumps(dict(entry)), expected)

    def get_themis(self, schedule_id: str) -> dict[str, Any]:
        """Returns a schedule in ThemisDB's JSON form."""
        return cast("dict[str, Any]", self._ask("themis", schedule_id, 0))

    def patch_themis(self, schedule_id: str, **fields: Any) -> int:
        """Changes some fields of a schedule, by their names in ThemisDB.

        Returns the new revision.
        """
        return self._core.patch_themis(schedule_id, json.dumps(fields))

    def get(self, schedule_id: str) -> dict[str, Any] | None:
        """Returns a schedule with its definition, revision, watermarks and runs.

        ``None`` if there is no such schedule.
        """
        return cast("dict[str, Any] | None", self._read("schedule", schedule_id, 0))

    def schedules(self) -> Listing[dict[str, Any]]:
        """Returns an iterator over all schedules, sorted by ID. They are fetched in pages."""
        return Listing(self._schedules_after)

    def _schedules_after(self, last: dict[str, Any] | None) -> list[dict[str, Any]]:
        after = "" if last is None else last["definition"]["id"]
        return cast("list[dict[str, Any]]", self._read("schedules", after, PAGE_SIZE))

    def remove(self, schedule_id: str, expected: int | None = None) -> None:
        """Removes a schedule and its history. Its runs are cancelled."""
        self._core.remove(schedule_id, expected)

    def enable(self, schedule_id: str, enabled: bool = True) -> None:
        """Enables a schedule, or disables it with ``enabled=False``."""
        self._core.enable(schedule_id, enabled)

    def disable(self, schedule_id: str) -> None:
        """Disables a schedule."""
        self._core.enable(schedule_id, False)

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
        """Requests a run and returns its number. Works on any node.

        Requests with the same ``key`` give one run while that is in the schedule's history.
        ``force`` ignores the schedule's windows, but not blackouts, pauses, overlap, budgets and
        locks.
        """
        text = params if params is None or isinstance(params, str) else json.dumps(params)
        return self._core.run_now(
            schedule_id, target, key, force, None if tick is None else instant("tick", tick), text
        )

    def backfill(
        self, schedule_id: str, start: datetime, end: datetime, target: str = ""
    ) -> list[int]:
        """Requests a run for each tick from ``start`` to ``end``, both included.

        Returns their numbers.
        """
        return self._core.backfill(
            schedule_id, target, instant("start", start), instant("end", end)
        )

    def cancel(self, run: int, reason: str = "") -> None:
        """Asks a run to stop. Works on any node."""
        self._core.cancel(run, reason)

    def pause(
        self, schedule_id: str | None = None, note: str = "", until: datetime | None = None
    ) -> None:
        """Pauses a schedule, or all schedules, until an instant. Current runs go on."""
        self._core.pause(schedule_id, note, None if until is None else instant("until", until))

    def unpause(self, schedule_id: str | None = None) -> None:
        """Ends a pause. The schedule's misfire policy decides about the ticks missed meanwhile."""
        self._core.unpause(schedule_id)

    def reset(self, schedule_id: str | None = None) -> None:
        """Starts ticks of a schedule again that were decided while the cluster's time was ahead.

        Use it after that time was corrected. Without ``schedule_id`` it applies to all
        schedules. Ticks that were started during that time are started a second time.
        ``health()`` names the schedules that wait for this reason.
        """
        self._core.reset(schedule_id)

    def set_distributed_lock(self, lock: LockService | BaseNode | None) -> None:
        """Sets the lock that is taken around each run on this node.

        ``lock`` is a :class:`tenure.plug.LockService`, a node whose own locks are used, or
        ``None``. A run that does not get the lock is skipped, and its history names the holder.
        Each tick is still started once in the cluster, except by an orchestrator made with
        ``lock_only``.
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

    def history(self, schedule_id: str, limit: int = 100) -> list[dict[str, Any]] | None:
        """Returns the latest entries of a schedule's history, oldest first.

        ``None`` if there is no such schedule.
        """
        return cast("list[dict[str, Any]] | None", self._read("history", schedule_id, limit))

    def run(self, run: int) -> dict[str, Any] | None:
        """Returns a run. ``None`` if it is not known.

        A run that has ended is known as long as a schedule's history remembers it.
        """
        return cast("dict[str, Any] | None", self._read("run", "", run))

    def runs(self) -> list[dict[str, Any]]:
        """Returns all active runs."""
        return cast("list[dict[str, Any]]", self._read("runs", "", sys.maxsize))

    def next_fires(
        self, schedule_id: str, count: int = 10, after: datetime | None = None
    ) -> list[datetime]:
        """Returns the next ticks of a schedule."""
        return [
            _moment(ms)
            for ms in self._core.next_fires(
                schedule_id, None if after is None else instant("after", after), count
            )
        ]

    def set_budget(self, name: str, limit: int) -> None:
        """Sets the size of a cluster-wide budget. 0 removes the budget."""
        self._core.set_budget(name, limit)

    def health(self) -> dict[str, Any]:
        """Returns the health of maintenance.

        ``status`` is ``healthy``, ``degraded`` or ``unhealthy``. ``reasons`` says why.
        """
        return cast("dict[str, Any]", self._ask("health", "", 0))

    def themis_job(self, run: int) -> dict[str, Any] | None:
        """Returns a run in the form of a ThemisDB job. ``None`` if it is not known."""
        return cast("dict[str, Any] | None", self._ask("themis_job", "", run))

    def status(self) -> OrchestratorStatus:
        """Returns workers, budgets, counts, start lags, and the node that assigns the runs."""
        return cast("OrchestratorStatus", self._ask("status", "", 0))

    @property
    def handlers(self) -> list[str]:
        """Kinds of tasks that this orchestrator has handlers for."""
        return sorted(self._handlers)

    @property
    def journal(self) -> str:
        """Digest of all starts and ends of runs, in order."""
        return self._core.journal()

    def close(self, *, timeout: Duration = 5.0) -> None:
        """Stops taking runs, tells the handlers to stop, and waits for them at most ``timeout``.

        Raises ``OperationTimeout`` if some handlers did not stop in time. In a handler it raises
        ``WouldDeadlockError`` at once and closes nothing, because it would wait for itself.
        """
        inside = _INSIDE.get()
        if inside is not None and inside.orchestrator is self:
            raise WouldDeadlockError(
                "a handler that closes its orchestrator would wait for itself: return, and close "
                "it from another thread"
            )
        self._core.close(timeout)
        if self._node is not None:
            mark_closed(self._node, self)
        if self._runner is not None:
            self._runner.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _ask(self, what: str, name: str, number: int) -> Any:
        return json.loads(self._core.ask(what, name, number))

    def _read(self, what: str, name: str, number: int) -> Any:
        """As :meth:`_ask`, with instants converted to datetimes."""
        return _readable(self._ask(what, name, number))

    def _deliver(self, core: _core.Task) -> None:
        handler = self._handlers.get(core.kind)
        if handler is None:
            core.finish(f"no handler for {core.kind}")
            return
        start(_do, f"tenure-{core.kind}"[:15], self, handler, core)


class Simulation(Bound):
    """Simulation of a node and its orchestrator in virtual time.

    Time passes only in ``run()``. The same seed gives the same result. Handlers run on the
    calling thread, one after the other. They take no virtual time except in ``wait_cancelled``
    and ``pace``.
    """

    def __init__(self, start: datetime | str, seed: int = 0) -> None:
        self._core = _core.Simulation(instant("start", start), seed)
        self._orchestrator = Orchestrator(None, self._core.orchestrator(), self._core)

    def orchestrator(self) -> Orchestrator:
        """Returns the orchestrator of the simulated node."""
        return self._orchestrator

    @property
    def now(self) -> datetime:
        """Present instant of the virtual time."""
        return _moment(self._core.now_ms)

    def run(self, until: datetime | None = None, **duration: float) -> None:
        """Lets time pass until an instant, or for a duration: ``sim.run(days=365)``.

        The duration has the keyword arguments of ``timedelta``.
        """
        end = (
            self._core.now_ms + timedelta(**duration) // timedelta(milliseconds=1)
            if until is None
            else instant("until", until)
        )
        handlers = self._orchestrator._handlers
        while (task := self._core.next_task(end)) is not None:
            _do(self._orchestrator, handlers[task.kind], task)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._orchestrator.close()


def make(node: BaseNode, labels: Mapping[str, str] | None, **options: Any) -> Orchestrator:
    """Creates the orchestrator of a node, for ``Node.orchestrator``."""
    number = inbox().number()
    text = json.dumps({"labels": dict(labels or {}), **options})
    orchestrator = Orchestrator(node, node._open.orchestrator(text, number))
    inbox().know(number, orchestrator)
    return orchestrator
