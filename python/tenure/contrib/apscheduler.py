"""APScheduler 3 integration: each run of a job starts in only one process of the cluster.

Define the same jobs in every process, and give each job an explicit ID::

    executor = OnceExecutor(ThreadPoolExecutor(), tenure.connect())
    scheduler = BackgroundScheduler(executors={"default": executor})
    scheduler.add_job(report, "cron", hour=3, id="report")
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import datetime, timedelta, timezone
from typing import Any

from apscheduler.events import EVENT_JOB_MISSED, JobExecutionEvent
from apscheduler.executors.base import BaseExecutor
from apscheduler.job import Job
from apscheduler.triggers.interval import IntervalTrigger

import tenure


class OnceExecutor(BaseExecutor):  # type: ignore[misc]  # The library has no types.
    """Executor that submits to ``inner`` only the runs that this process has claimed.

    Every process tries to *claim* each run with ``Node.once``, and at most one succeeds. Each claim
    blocks the scheduler for one write to the cluster. Without a quorum, no run starts and a warning
    is logged. ``misfire_grace_time`` applies only until the claim: a claimed run always starts.
    """

    def __init__(self, inner: BaseExecutor, node: tenure.Node) -> None:
        super().__init__()
        self._inner = inner
        self._node = node
        # APScheduler calls `_do_submit_job` after its `max_instances` check. Replace that method,
        # so that a run is claimed only after the check has passed.
        self._submit = inner._do_submit_job
        inner._do_submit_job = self._do_submit_job

    def start(self, scheduler: Any, alias: str) -> None:
        """Starts this executor and the inner executor."""
        super().start(scheduler, alias)
        self._inner.start(scheduler, alias)

    def shutdown(self, wait: bool = True) -> None:
        """Shuts down the inner executor. The node stays open."""
        self._inner.shutdown(wait)

    def submit_job(self, job: Job, run_times: Sequence[datetime]) -> None:
        """Submits the runs that this process claims.

        Raises ``ValueError`` if the job has a generated ID or jitter, because its runs would then
        differ between processes.
        """
        # APScheduler generates a random ID of 32 hex digits for a job that has none.
        if re.fullmatch("[0-9a-f]{32}", job.id):
            raise ValueError(f"{job.name}: give the job an id that all processes share")
        if getattr(job.trigger, "jitter", None):
            raise ValueError(f"{job.id}: jitter gives each process different run times; remove it")
        self._inner.submit_job(job, run_times)

    def _do_submit_job(self, job: Job, run_times: Sequence[datetime]) -> None:
        claimed = []
        for run_time in run_times:
            if _is_missed(job, run_time):
                self._report_missed(job, run_time)
            elif self._claims(job, run_time):
                claimed.append(run_time)
        if claimed:
            # No other process can start a claimed run, so it must start however late it now is.
            self._submit(_without_misfires(job), claimed)
        else:
            # APScheduler increments the job's count of running instances after this call, even
            # though nothing started. Report a completion, which decrements the count.
            self._inner._run_job_success(job.id, [])

    def _report_missed(self, job: Job, run_time: datetime) -> None:
        self._logger.warning("missed the run of %s for %s", job.id, run_time)
        event = JobExecutionEvent(EVENT_JOB_MISSED, job.id, job._jobstore_alias, run_time)
        self._scheduler._dispatch_event(event)

    def _claims(self, job: Job, run_time: datetime) -> bool:
        tick = run_time
        if isinstance(job.trigger, IntervalTrigger):
            # Without a start_date, intervals start at a different time in each process. Round to a
            # multiple of the interval since the Unix epoch, so all processes claim the same time.
            tick = tenure.due(job.trigger.interval, now=run_time)
        try:
            return self._node.once(f"apscheduler/{job.id}", tick) is not None
        except tenure.Error as error:
            self._logger.warning("cannot start %s for %s: %s", job.id, run_time, error)
            return False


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
