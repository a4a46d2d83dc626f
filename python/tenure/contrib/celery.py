"""Celery integration: run ``celery beat`` on several machines; each periodic task is sent once.

Run ``celery -A app beat -S tenure.contrib.celery:OnceScheduler``, with the cluster's addresses in
``TENURE_CONNECT`` or in the app's ``tenure_connect`` setting. Applications that share a cluster
must have different names (``Celery("shop")``) or ``tenure_namespace`` settings.
"""

from __future__ import annotations

from datetime import datetime, timedelta, timezone
from functools import cached_property
from typing import Any

from celery.beat import PersistentScheduler, ScheduleEntry
from celery.schedules import crontab, solar
from celery.schedules import schedule as interval
from celery.utils.log import get_logger

import tenure

_logger = get_logger(__name__)

_RETRY_DELAY_S = 0.5


class OnceScheduler(PersistentScheduler):  # type: ignore[misc]  # The library has no types.
    """A ``celery beat`` scheduler that sends only the tasks that this process has claimed.

    Every process tries to *claim* each due task with ``Node.once``, and at most one succeeds.
    Without a quorum, the claim is repeated, and the task is sent when the cluster is back. An entry
    that falls due several times during an outage is sent once, as after a restart of beat.

    A custom schedule needs a ``remaining_estimate`` that leads to fixed times, as that of
    ``crontab`` does. Otherwise its task is not sent, and an error is logged whenever it is due.
    """

    @cached_property
    def _in_doubt(self) -> dict[str, tuple[ScheduleEntry, datetime, Any]]:
        """Arguments of the claims that got no response, by entry name."""
        return {}

    @cached_property
    def node(self) -> tenure.Node:
        """The cluster client. Override it to pass other settings, such as TLS."""
        return tenure.connect(self.app.conf.get("tenure_connect"))

    def apply_entry(self, entry: ScheduleEntry, producer: Any = None) -> None:
        """Sends a task that is due, unless another process has claimed it."""
        if entry.name in self._in_doubt:
            return
        try:
            tick = _tick(entry)
        except Exception as error:  # It would end beat, and so all other entries.
            _logger.error(
                "cannot send %s: its schedule gives no time that all processes agree on (%r); "
                "use crontab or an interval",
                entry.name,
                error,
            )
        else:
            self._claim(entry, tick, producer)

    def tick(self, *args: Any, **kwargs: Any) -> float:
        """Repeats the claims that got no response, and then sends the next task that is due."""
        for name, arguments in self._in_doubt.copy().items():
            self._claim(*arguments)
            if name in self._in_doubt:
                return _RETRY_DELAY_S
        delay: float = super().tick(*args, **kwargs)
        return _RETRY_DELAY_S if self._in_doubt else delay

    def _claim(self, entry: ScheduleEntry, tick: datetime, producer: Any) -> None:
        namespace = self.app.conf.get("tenure_namespace") or self.app.main or "__main__"
        is_retry = entry.name in self._in_doubt
        # A signal can end beat at any point from here on.
        self._in_doubt[entry.name] = (entry, tick, producer)
        try:
            claimed = self.node.once(f"celery/{namespace}/{entry.name}", tick)
        except (tenure.UnavailableError, tenure.ExpiredError) as error:
            # The claim may have succeeded, and then no other process sends this task.
            if not is_retry:
                _logger.warning("cannot send %s for %s yet: %s", entry.name, tick, error)
            return
        except tenure.Error as error:
            _logger.error("cannot send %s for %s: %s", entry.name, tick, error)
            claimed = None
        if claimed:
            super().apply_entry(entry, producer=producer)
        self._in_doubt.pop(entry.name, None)

    def close(self) -> None:
        """Closes the schedule and the client."""
        while self._in_doubt:
            name, (_, tick, _) = self._in_doubt.popitem()
            _logger.error("stopping: %s for %s may be claimed but not sent", name, tick)
        super().close()
        if "node" in self.__dict__:
            self.node.close()


def _tick(entry: ScheduleEntry) -> datetime:
    """Returns the latest time at which an entry became due. Processes agree on it, although each
    has its own record of the last run.
    """
    schedule = entry.schedule
    now = schedule.maybe_make_aware(schedule.now()).astimezone(timezone.utc)
    if isinstance(schedule, interval):
        # Intervals start at a different time in each process. Round to a multiple of the interval
        # since the Unix epoch, so that all processes claim the same time.
        return tenure.due(schedule.run_every, now=now)

    last = schedule.maybe_make_aware(entry.last_run_at)
    tick, latest = _next_tick(schedule, last), now + timedelta(seconds=1)
    # Skip most of a long pause, which may have had a tick in every minute.
    window = timedelta(minutes=1)
    while now - window > tick:
        if (recent := _next_tick(schedule, now - window)) <= latest:
            tick = recent
            break
        window *= 2
    while tick < (following := _next_tick(schedule, tick)) <= latest:
        tick = following
    if type(schedule) not in (crontab, solar):
        second = timedelta(seconds=1)
        if tick > latest:
            raise ValueError("is_due and remaining_estimate disagree")
        if _next_tick(schedule, tick - second) != tick or _next_tick(schedule, tick) <= tick:
            raise ValueError("remaining_estimate does not lead to fixed times")
    return tick


def _next_tick(schedule: Any, after: datetime) -> datetime:
    # Durations are added in UTC. In a local time zone, the sum is off by an hour if it crosses a
    # daylight saving transition.
    now = schedule.maybe_make_aware(schedule.now())
    due = now.astimezone(timezone.utc) + schedule.remaining_estimate(after.astimezone(now.tzinfo))
    # `remaining_estimate` reads the clock again, slightly later than `now`. Round to whole seconds
    # to remove that difference.
    return datetime.fromtimestamp(round(due.timestamp()), timezone.utc)
