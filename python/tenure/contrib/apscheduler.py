"""APScheduler 3 integration: each run of a job starts in only one process of the cluster.

Define the same jobs in every process, and give each job an explicit ID::

    executor = OnceExecutor(ThreadPoolExecutor(), tenure.connect())
    scheduler = BackgroundScheduler(executors={"default": executor})
    scheduler.add_job(report, "cron", hour=3, id="report")
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import math
import re
import threading
from collections.abc import Sequence
from datetime import date, datetime, timedelta, timezone
from typing import Any, NamedTuple

from apscheduler.events import (
    EVENT_JOB_MISSED,
    EVENT_JOB_MODIFIED,
    EVENT_JOB_REMOVED,
    JobExecutionEvent,
)
from apscheduler.executors.base import BaseExecutor
from apscheduler.job import Job
from apscheduler.triggers.cron import CronTrigger
from apscheduler.triggers.interval import IntervalTrigger

import tenure
from tenure.types import JobTick

_RETRY_DELAY_S = 0.5
_OUTAGE_ERRORS = (tenure.UnavailableError, tenure.ExpiredError)


class _Run(NamedTuple):
    """A run time, and the job name and tick under which it is claimed."""

    time: datetime
    name: str
    tick: datetime


class OnceExecutor(BaseExecutor):  # type: ignore[misc]  # The library has no types.
    """Executor that submits to ``inner`` only the runs that this process has claimed.

    Every process tries to *claim* each run with ``Node.once``, and at most one succeeds. A claim
    runs on its own thread, and counts against ``max_instances``. Without a quorum, it is repeated.
    ``misfire_grace_time`` applies only until the claim: a claimed run always starts.

    Applications that share a cluster and a job ID must pass different values of ``namespace``.
    ``node`` is a node of the blocking API, even with an ``AsyncIOScheduler``.
    """

    def __init__(
        self, inner: BaseExecutor, node: tenure.Node, *, namespace: str = "apscheduler"
    ) -> None:
        if inspect.iscoroutinefunction(node.once):
            raise TypeError("node: expected tenure.connect(), not tenure.aio.connect()")
        super().__init__()
        self._inner = inner
        self._node = node
        self._namespace = namespace
        self._is_running = False
        self._stopping = threading.Event()
        self._claimers: set[threading.Thread] = set()
        self._last_run_times: dict[str, datetime] = {}
        self._modified: set[str] = set()
        # APScheduler calls `_do_submit_job` after its `max_instances` check. Replace that method,
        # so that a run is claimed only after the check has passed.
        self._submit = inner._do_submit_job
        inner._do_submit_job = self._do_submit_job

    def start(self, scheduler: Any, alias: str) -> None:
        """Starts this executor and the inner executor."""
        super().start(scheduler, alias)
        self._inner.start(scheduler, alias)
        self._stopping.clear()
        self._is_running = True
        scheduler.add_listener(self._on_job_change, EVENT_JOB_MODIFIED | EVENT_JOB_REMOVED)

    def _on_job_change(self, event: Any) -> None:
        if event.code == EVENT_JOB_MODIFIED:
            self._modified.add(event.job_id)
        else:
            self._modified.discard(event.job_id)
            self._last_run_times.pop(event.job_id, None)

    def shutdown(self, wait: bool = True) -> None:
        """Shuts down the inner executor. The node stays open."""
        self._stopping.set()
        # A claim that is in flight may still succeed, and its run then has to start. An event loop
        # cannot wait for that.
        if wait and _running_loop() is None:
            for thread in self._claimers.copy():
                thread.join()
        for thread in self._claimers.copy():
            self._logger.warning("stopped during the claim of %s; its run may be lost", thread.name)
        self._is_running = False
        self._inner.shutdown(wait)

    def submit_job(self, job: Job, run_times: Sequence[datetime]) -> None:
        """Submits the runs that this process claims.

        Raises ``ValueError`` if the job's runs could differ between processes. That is so if it has
        a generated ID, jitter, a custom trigger, an interval inside a combined trigger, or a
        calendar interval that mixes months and days.
        """
        # APScheduler generates a random ID of 32 hex digits for a job that has none.
        if re.fullmatch("[0-9a-f]{32}", job.id):
            raise ValueError(f"{job.name}: give the job an id that all processes share")
        _check_trigger(job.id, job.trigger)
        self._inner.submit_job(job, run_times)

    def _do_submit_job(self, job: Job, run_times: Sequence[datetime]) -> None:
        runs = []
        for run_time in run_times:
            run = self._run_of(job, run_time)
            if _is_missed(job, run_time):
                self._report_missed(job, run_time)
            else:
                runs.append(run)
        arguments = (job, runs, _running_loop())
        thread = threading.Thread(target=self._claim_and_start, args=arguments, daemon=True)
        thread.name = job.id
        self._claimers.add(thread)
        thread.start()

    def _claim_and_start(
        self, job: Job, runs: list[_Run], loop: asyncio.AbstractEventLoop | None
    ) -> None:
        claimed = [run.time for run in runs if self._claims_eventually(job, run)]
        if loop is None:
            self._start(job, claimed)
        else:
            try:
                loop.call_soon_threadsafe(self._start, job, claimed)
            except RuntimeError:
                # The loop is closed.
                for run_time in claimed:
                    self._report_missed(job, run_time)
        self._claimers.discard(threading.current_thread())

    def _claims_eventually(self, job: Job, run: _Run) -> bool:
        """Repeats a claim that may have succeeded, in which case nobody else starts the run."""
        try:
            return self._claims(job, run)
        except _OUTAGE_ERRORS as error:
            self._logger.warning("cannot start %s for %s yet: %s", job.id, run.time, error)
        while not self._stopping.wait(_RETRY_DELAY_S):
            with contextlib.suppress(*_OUTAGE_ERRORS):
                return self._claims(job, run, is_retry=True)
        self._report_missed(job, run.time)
        return False

    def _start(self, job: Job, claimed: list[datetime]) -> None:
        if claimed and self._is_running:
            # No other process can start a claimed run, so it must start however late it now is.
            try:
                self._submit(_without_misfires(job), claimed)
            except Exception:
                self._logger.exception("cannot start %s", job.id)
            else:
                return
        for run_time in claimed:
            self._report_missed(job, run_time)
        # APScheduler increments the job's count of running instances for each submission, even
        # though nothing started. Report a completion, which decrements the count.
        self._inner._run_job_success(job.id, [])

    def _report_missed(self, job: Job, run_time: datetime) -> None:
        self._logger.warning("missed the run of %s for %s", job.id, run_time)
        event = JobExecutionEvent(EVENT_JOB_MISSED, job.id, job._jobstore_alias, run_time)
        self._scheduler._dispatch_event(event)

    def _run_of(self, job: Job, run_time: datetime) -> _Run:
        name, previous = f"{self._namespace}/{job.id}", self._last_run_times.get(job.id)
        self._last_run_times[job.id] = run_time
        # The first run time may come from `add_job(next_run_time=...)`, which every process calls.
        may_be_manual = previous is not None or job.id in self._modified
        if may_be_manual and not _is_scheduled(job.trigger, run_time, previous):
            return _Run(run_time, f"{name}/manual", run_time)
        if isinstance(job.trigger, IntervalTrigger):
            # Without a start_date, intervals start at a different time in each process. Round to a
            # multiple of the interval since the Unix epoch, so all processes claim the same time.
            return _Run(run_time, name, tenure.due(job.trigger.interval, now=run_time))
        if _kind(job.trigger) == "calendarinterval":
            return _Run(run_time, name, _calendar_tick(job.trigger, run_time))
        return _Run(run_time, name, run_time)

    def _claims(self, job: Job, run: _Run, *, is_retry: bool = False) -> bool:
        try:
            if is_retry and _is_missed(job, run.time):
                # Too late for a new claim, but the earlier attempt may have succeeded.
                last = self._last_claim(run)
                if last is None or last.tick <= run.tick - timedelta(milliseconds=1):
                    self._report_missed(job, run.time)
                    return False
            return self._node.once(run.name, run.tick) is not None
        except _OUTAGE_ERRORS:
            raise
        except tenure.Error as error:
            self._logger.error("cannot start %s for %s: %s", job.id, run.time, error)
            self._report_missed(job, run.time)
            return False

    def _last_claim(self, run: _Run) -> JobTick | None:
        claims = self._node.job_ticks(run.name)
        return next((claim for claim in claims if claim.job == run.name.encode()), None)


def _running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def _kind(trigger: Any) -> str:
    """Returns the module that computes the trigger's times, relative to APScheduler's triggers."""
    module: str = trigger.get_next_fire_time.__module__
    return module.removeprefix("apscheduler.triggers.")


def _check_trigger(job_id: str, trigger: Any, *, is_combined: bool = False) -> None:
    """Raises ``ValueError`` unless all processes derive the same ticks from the trigger."""
    kind, name = _kind(trigger), type(trigger).__name__
    if getattr(trigger, "jitter", None):
        cause = "jitter gives each process different run times; remove it"
    elif kind == "combining":
        for part in trigger.triggers:
            _check_trigger(job_id, part, is_combined=True)
        return
    elif kind in ("cron", "date"):
        return
    elif kind not in ("interval", "calendarinterval"):
        cause = f"{name} may fire at other times in each process; call node.once() in the job"
    elif is_combined:
        cause = f"a combined {name} starts at another time in each process; use a CronTrigger"
    elif kind == "calendarinterval" and all(_calendar_length(trigger)):
        cause = "an interval of months and days differs in each process; use only one of them"
    else:
        return
    raise ValueError(f"cannot run {job_id} once: {cause}")


def _calendar_length(trigger: Any) -> tuple[int, int]:
    """Returns the months and the days of a calendar interval."""
    return 12 * trigger.years + trigger.months, 7 * trigger.weeks + trigger.days


def _calendar_tick(trigger: Any, run_time: datetime) -> datetime:
    """Returns the trigger's time of day on the first day of the period that contains the run.

    Periods count from a fixed date. The trigger's own ``start_date`` will not do, because it
    defaults to the day on which the process started, and the default cannot be recognized.
    """
    day, (months, days) = run_time.astimezone(trigger.timezone).date(), _calendar_length(trigger)
    if months:
        year, month = divmod((12 * day.year + day.month - 1) // months * months, 12)
        first = date(year, month + 1, 1)
    else:
        first = day - timedelta(days=day.toordinal() % days)
    return datetime.combine(first, trigger._time)


def _is_scheduled(trigger: Any, run_time: datetime, previous: datetime | None) -> bool:
    """Returns whether the trigger produced ``run_time``, as opposed to a request to run now."""
    if isinstance(trigger, CronTrigger):
        scheduled = trigger.get_next_fire_time(None, run_time)
        return scheduled is not None and scheduled.timestamp() == run_time.timestamp()
    if _kind(trigger) == "calendarinterval":
        return bool(
            run_time.astimezone(trigger.timezone).time() == trigger._time.replace(tzinfo=None)
        )
    if not isinstance(trigger, IntervalTrigger):
        return True
    # After a manual run, the intervals count from that run.
    starts = [start for start in (trigger.start_date, previous) if start and start <= run_time]
    offsets = [run_time.timestamp() - start.timestamp() for start in starts]
    return any(round(math.remainder(offset, trigger.interval_length), 3) == 0 for offset in offsets)


def _is_missed(job: Job, run_time: datetime) -> bool:
    """Returns whether the run is overdue by more than the job's ``misfire_grace_time``."""
    grace = job.misfire_grace_time
    return grace is not None and datetime.now(timezone.utc) - run_time > timedelta(seconds=grace)


def _without_misfires(job: Job) -> Job:
    """Returns a copy of the job that has no ``misfire_grace_time``."""
    # `copy.copy` would serialize the job, which fails for a lambda or a bound method.
    copy = Job.__new__(Job)
    for name in Job.__slots__:
        if name != "__weakref__" and hasattr(job, name):
            setattr(copy, name, getattr(job, name))
    copy.misfire_grace_time = None
    return copy
