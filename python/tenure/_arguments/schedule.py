"""Converts the keyword arguments of a schedule to the core's JSON fields.

The *core* is the native extension, ``tenure._core``. In its JSON form, a time of day is a number of
minutes after midnight, and ``days`` is a bit mask in which bit 0 is Sunday, so 127 means every day.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime, timedelta, timezone, tzinfo
from typing import Any, Literal, TypedDict, Union

from tenure._arguments.items import read_items
from tenure._arguments.settings import milliseconds, unique_fields
from tenure.errors import InvalidArgumentError
from tenure.types import Duration

EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)
_DAYS = ("sunday", "monday", "tuesday", "wednesday", "thursday", "friday", "saturday")
_SECONDS = ("every", "start_deadline", "jitter", "lease", "grace", "max_runtime", "lock_ttl")

Window = Union["tuple[str, str]", "tuple[str, str, str | Iterable[str]]", "Mapping[str, int]"]
"""Time window: ``("22:00", "04:00")``, ``("22:00", "04:00", ["sat", "sun"])``, or a mapping.

A mapping has the keys of the JSON form: ``from_min``, ``to_min`` and ``days``.
"""


class ScheduleFields(TypedDict, total=False):
    """Fields of a schedule, see ``docs/reference/orchestrator.md``.

    Durations are seconds or a ``timedelta``.
    """

    scope: Literal["singleton", "each_node", "each_target"] | Mapping[str, Mapping[str, int]] | None
    cron: str | None
    every: Duration | None
    anchor: datetime | str | None
    zone: str | tzinfo | None
    gap: Literal["auto", "shift", "skip"] | None
    fold: Literal["auto", "first", "last", "both"] | None
    windows: Iterable[Window] | None
    blackouts: Iterable[Window] | None
    on_window_close: Literal["cancel", "finish", "checkpoint"] | None
    misfire: Literal["skip", "run_once"] | Mapping[str, int] | None
    start_deadline: Duration | None
    overlap: Literal["skip", "cancel_other"] | Mapping[str, int] | None
    jitter: Duration | None
    budgets: Mapping[str, int] | None
    priority: int | None
    max_parallel_tasks: int | None
    halt_on_failure: bool | None
    on_failure: str | Mapping[str, Any] | None
    lease: Duration | None
    grace: Duration | None
    max_runtime: Duration | None
    lock_ttl: Duration | None
    lost_retries: int | None
    requires: Mapping[str, str] | None
    min_version: int | None
    placement: Literal["rendezvous", "least_loaded"] | None
    throttle: Mapping[str, int] | None
    throttle_windows: Sequence[Mapping[str, Any]] | None
    enabled: bool | None
    params: Any
    attributes: Mapping[str, str] | None


def to_unix_ms(argument: str, value: datetime | str) -> int:
    """Converts a timezone-aware ``datetime`` or ISO 8601 string to Unix milliseconds."""
    if isinstance(value, str):
        value = datetime.fromisoformat(value)
    if not isinstance(value, datetime):
        raise TypeError(
            f"{argument}: expected a datetime or an ISO 8601 string, got {value!r:.128}"
        )
    if value.tzinfo is None:
        raise InvalidArgumentError(f"{argument}: {value} has no time zone")
    return (value - EPOCH) // timedelta(milliseconds=1)


def _minute(argument: str, text: Any) -> int:
    hours, colon, minutes = text.partition(":") if isinstance(text, str) else ("", "", "")
    if hours.isdecimal() and (minutes.isdecimal() or not colon):
        hour, minute = int(hours), int(minutes or 0)
        if (hour < 24 and minute < 60) or (hour, minute) == (24, 0):
            return hour % 24 * 60 + minute
    raise InvalidArgumentError(
        f'{argument}: {text!r:.128} is not a time of day, "00:00" to "24:00"'
    )


def _days(argument: str, names: str | Iterable[str]) -> int:
    mask = 0
    for name in [names] if isinstance(names, str) else names:
        short = name.lower() if isinstance(name, str) else ""
        number = next((n for n, day in enumerate(_DAYS) if short in (day, day[:3])), None)
        if number is None:
            raise InvalidArgumentError(
                f'{argument}: {name!r:.128} is not a day of the week, "sun" to "sat"'
            )
        if mask >> number & 1:
            raise InvalidArgumentError(f"{argument}: {name!r} is given twice")
        mask |= 1 << number
    if not mask:
        raise InvalidArgumentError(
            f"{argument}: no day is given; omit the list to select every day"
        )
    return mask


def _window(argument: str, value: Any) -> dict[str, Any]:
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, str) or len(value) not in (2, 3):
        raise InvalidArgumentError(
            f'{argument}: {value!r:.128} is not ("22:00", "04:00") or '
            '("22:00", "04:00", ["sat", "sun"])'
        )
    start, end, *days = value
    return {
        "from_min": _minute(argument, start),
        "to_min": _minute(argument, end),
        "days": _days(argument, days[0]) if days else 127,
    }


def _windows(argument: str, value: Any) -> list[dict[str, Any]]:
    if isinstance(value, tuple) and value and isinstance(value[0], str):
        raise InvalidArgumentError(f"{argument}: expected a list of windows: [{value!r:.128}]")
    return [_window(argument, window) for window in read_items(argument, value)]


def _zone(zone: tzinfo) -> str:
    name = "UTC" if zone == timezone.utc else getattr(zone, "key", None)
    if not isinstance(name, str):
        raise InvalidArgumentError(
            f'zone: {zone!r:.128} has no name; pass "Europe/Berlin" or ZoneInfo("Europe/Berlin")'
        )
    return name


def to_json(argument: str, value: object) -> str:
    """Like ``json.dumps``, but its error names the argument."""
    try:
        return json.dumps(value, allow_nan=False)
    except (TypeError, ValueError) as error:
        raise InvalidArgumentError(f"{argument}: {error}") from None


def _field(name: str, value: Any) -> tuple[str, Any]:
    """Converts a keyword argument to a field of the core's schedule."""
    if name in ("cron", "zone") and isinstance(value, str) and not value.strip():
        raise InvalidArgumentError(f"{name}: is empty; omit it if the schedule has none")
    if name in _SECONDS:
        duration = milliseconds(name, value)
        if name == "every" and not duration:
            raise InvalidArgumentError(
                "every: must be positive; omit it for a schedule that runs only on request"
            )
        return f"{name}_ms", duration
    if name in ("windows", "blackouts"):
        return name, _windows(name, value)
    if name == "on_failure":
        return name, _task(value, name)
    if name == "anchor":
        return "anchor_ms", to_unix_ms(name, value)
    if name == "zone" and isinstance(value, tzinfo):
        return name, _zone(value)
    text = to_json(name, value)
    return name, text if name == "params" else value


def _retry(retry: object) -> dict[str, Any]:
    if isinstance(retry, int) and not isinstance(retry, bool):
        return {"max": retry}
    if not isinstance(retry, Mapping):
        raise InvalidArgumentError(
            f"retry: {retry!r:.128} is not a number of retries, or a dict like "
            '{"max": 3, "base": 0.5}'
        )
    return unique_fields(
        (f"{name}_ms", milliseconds(name, value)) if name in ("base", "cap") else (name, value)
        for name, value in retry.items()
    )


def _task_field(name: str, value: Any) -> tuple[str, Any]:
    if name == "retry":
        return name, _retry(value)
    if name == "after":
        entries = [value] if isinstance(value, (str, Mapping)) else read_items(name, value)
        return name, [{"task": entry} if isinstance(entry, str) else entry for entry in entries]
    if name in ("max_runtime", "params"):
        return _field(name, value)
    return name, value


def _task(task: str | Mapping[str, Any], argument: str = "tasks") -> dict[str, Any]:
    if isinstance(task, str):
        return {"kind": task}
    if not isinstance(task, Mapping):
        raise InvalidArgumentError(
            f'{argument}: {task!r:.128} is not a kind, or a dict with a "kind"'
        )
    return unique_fields(_task_field(*item) for item in task.items() if item[1] is not None)


def fields(schedule_id: str, tasks: Any, options: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the JSON fields of a schedule. ``None`` selects a field's default."""
    is_single = isinstance(tasks, (str, Mapping)) or callable(tasks)
    entries = [tasks] if is_single else read_items("tasks", tasks)
    specs = [_task(task) for task in entries]
    if "retry" in options:
        raise InvalidArgumentError('retry: belongs to a task, as in {"kind": "vacuum", "retry": 3}')
    others = (_field(name, value) for name, value in options.items() if value is not None)
    return unique_fields([("id", schedule_id), ("tasks", specs), *others])
