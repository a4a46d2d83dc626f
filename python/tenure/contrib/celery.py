"""Celery integration: run ``celery beat`` on several machines; each periodic task is sent once.

Run ``celery -A app beat -S tenure.contrib.celery:OnceScheduler``, with the cluster's addresses in
``TENURE_CONNECT`` or in the app's ``tenure_connect`` setting.
"""

from __future__ import annotations

import platform
from datetime import datetime, timezone
from functools import cached_property
from typing import Any

from celery.beat import PersistentScheduler, ScheduleEntry
from celery.schedules import schedule as interval
from celery.utils.log import get_logger

import tenure

_logger = get_logger(__name__)


class OnceScheduler(PersistentScheduler):  # type: ignore[misc]  # The library has no types.
    """A ``celery beat`` scheduler that sends only the tasks that this process has claimed.

    Every process tries to *claim* each due task with ``Node.once``, and at most one succeeds.
    Without a quorum, no task is sent and a warning is logged.
    """

    @cached_property
    def node(self) -> tenure.Node:
        """The cluster client. Override it to pass other settings, such as TLS."""
        name = platform.node()[:64]
        return tenure.connect(self.app.conf.get("tenure_connect"), node_id=name)

    def apply_entry(self, entry: ScheduleEntry, producer: Any = None) -> None:
        """Sends a task that is due, unless another process has claimed it."""
        tick = _tick(entry)
        try:
            claimed = self.node.once(f"celery/{entry.name}", tick)
        except tenure.Error as error:
            _logger.warning("cannot send %s for %s: %s", entry.name, tick, error)
            return
        if claimed:
            super().apply_entry(entry, producer=producer)

    def close(self) -> None:
        """Closes the schedule and the client."""
        super().close()
        if "node" in self.__dict__:
            self.node.close()


def _tick(entry: ScheduleEntry) -> datetime:
    """Returns the time at which an entry became due, which is the same in all processes."""
    # Durations are added in UTC. In a local time zone, the sum is off by an hour if it crosses a
    # daylight saving transition.
    schedule = entry.schedule
    last = schedule.maybe_make_aware(entry.last_run_at)
    if isinstance(schedule, interval):
        # Intervals start at a different time in each process. Round to a multiple of the interval
        # since the Unix epoch, so that all processes claim the same time.
        due = last.astimezone(timezone.utc) + schedule.run_every
        return tenure.due(schedule.run_every, now=due)
    now = schedule.maybe_make_aware(schedule.now()).astimezone(timezone.utc)
    due = now + schedule.remaining_estimate(last)
    # `remaining_estimate` reads the clock again, slightly later than `now`. Round to whole seconds
    # to remove that difference.
    return datetime.fromtimestamp(round(due.timestamp()), timezone.utc)
