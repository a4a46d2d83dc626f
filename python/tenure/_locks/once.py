"""Tick calculation for :meth:`tenure.Node.once`.

A *tick* is one scheduled fire time of a job. Processes compete to claim a tick, so they must all
compute the same time for it, even if their clocks differ slightly.
"""

from __future__ import annotations

import time
from datetime import datetime, timedelta

from tenure import _core
from tenure._arguments.schedule import EPOCH, to_unix_ms
from tenure._arguments.settings import milliseconds
from tenure.errors import InvalidArgumentError
from tenure.types import Duration


def tick_ms(tick: datetime | float) -> int:
    """Converts a tick to UTC milliseconds."""
    if isinstance(tick, datetime):
        return to_unix_ms("tick", tick)
    if isinstance(tick, bool) or not isinstance(tick, (int, float)):
        raise TypeError(f"tick: expected a datetime or seconds, not {type(tick).__name__}")
    if not abs(tick) < 1 << 53:
        raise InvalidArgumentError(f"tick: {tick} is not a valid Unix timestamp")
    return round(tick * 1000)


def to_datetime(ms: int) -> datetime:
    """Converts Unix milliseconds to a UTC ``datetime``."""
    return EPOCH + timedelta(milliseconds=ms)


def due(
    every: Duration | None = None,
    *,
    cron: str | None = None,
    zone: str = "UTC",
    now: datetime | float | None = None,
) -> datetime:
    """Returns the tick (scheduled time) that is currently due, for :meth:`Node.once`.

    Pass either an interval aligned to the Unix epoch, ``due(every=3600)``, or a cron expression,
    ``due(cron="0 3 * * *", zone="Europe/Berlin")``. ``now`` overrides the current time.

    ``zone`` defaults to UTC, whereas ``tenure once`` uses the machine's zone. A job that is claimed
    in both ways needs the same explicit zone in both. An interval accepts no other zone than UTC.

    To tolerate clock skew, a tick becomes due 30 s before its scheduled time. If ticks are less
    than a minute apart, it becomes due half an interval early instead. Processes that call this
    near the scheduled time therefore get the same tick.

    Raises ``InvalidArgumentError`` if the schedule is invalid or no tick has occurred yet.
    """
    if (every is None) == (cron is None):
        raise InvalidArgumentError("due: expected exactly one of every and cron")
    period = 0 if every is None else milliseconds("every", every)
    if every is not None and period == 0:
        raise InvalidArgumentError("every: the interval is shorter than a millisecond")
    at_ms = tick_ms(time.time() if now is None else now)
    due_ms = _core.due_tick(cron or "", zone, period, at_ms)
    if due_ms is None:
        raise InvalidArgumentError(f"cron: {cron!r} has no tick at or before the given time")
    return to_datetime(due_ms)
