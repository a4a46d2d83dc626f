"""The cron dialect, and the validation that all front ends share."""

from __future__ import annotations

import json
from datetime import datetime, timedelta, timezone
from zoneinfo import ZoneInfo

import pytest

import tenure

# A Tuesday.
START = datetime(2027, 6, 1, tzinfo=timezone.utc)
NIGHT = {"from_min": 60, "to_min": 360}
ALL_DAY = {"from_min": 0, "to_min": 0}
SUNDAY = 1
HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS

ACCEPTED_CRON = {
    "0/15 * * * *": "Tue 06-01 00:15, Tue 06-01 00:30, Tue 06-01 00:45",
    "2/15 * * * *": "Tue 06-01 00:02, Tue 06-01 00:17, Tue 06-01 00:32",
    "@midnight": "Wed 06-02 00:00, Thu 06-03 00:00, Fri 06-04 00:00",
    "0 3 * * SAT-SUN": "Sat 06-05 03:00, Sun 06-06 03:00, Sat 06-12 03:00",
    "0 3 * * SUN-SUN": "Sun 06-06 03:00, Sun 06-13 03:00, Sun 06-20 03:00",
    "0 3 * * 5-7": "Fri 06-04 03:00, Sat 06-05 03:00, Sun 06-06 03:00",
    "0 3 * * MON/2": "Wed 06-02 03:00, Fri 06-04 03:00, Mon 06-07 03:00",
    "0 3 */1 * MON": "Mon 06-07 03:00, Mon 06-14 03:00, Mon 06-21 03:00",
    "0 0 12 ? * FRI-SUN,MON": "Fri 06-04 12:00, Sat 06-05 12:00, Sun 06-06 12:00",
    "0 0 1-7 * +SUN": "Sun 06-06 00:00, Sun 07-04 00:00, Sun 08-01 00:00",
    "0 0 * jul friL": "Fri 07-30 00:00, Fri 07-28 00:00, Fri 07-27 00:00",
    "0 0 * * FRI#2": "Fri 06-11 00:00, Fri 07-09 00:00, Fri 08-13 00:00",
    "0 0 LW * ?": "Wed 06-30 00:00, Fri 07-30 00:00, Tue 08-31 00:00",
    "0 0 15W * *": "Tue 06-15 00:00, Thu 07-15 00:00, Mon 08-16 00:00",
    "0 0 29 2 +MON": "Mon 02-29 00:00, Mon 02-29 00:00, Mon 02-29 00:00",
}
REJECTED_CRON = {
    "61 * * * *": '"61" is not valid in the minute field; expected 0 to 59',
    "0 3 * MON *": '"MON" is not valid in the month field; expected 1 to 12 or JAN to DEC',
    "0 3 * * FEB": "day-of-week field",
    "MON 3 * * *": "minute field",
    "0 3 JAN * *": "day-of-month field",
    "0 3 * JANJAN *": "month field",
    "0 3 * 1JAN *": "month field",
    "0 3 * * */TUE": "the step",
    "0 3 * * FRI#MON": "after the #",
    "0 3 1 * L": "day-of-week field",
    "0 3 L,LW * *": "day-of-month field",
    "0 3 ?/2 * *": "day-of-month field",
    "0,,5 * * * *": "minute field",
    ", * * * *": "minute field",
    "/15 * * * *": "minute field",
    "0 3 *,1 * MON": "cannot be part of a list",
    "0 18 ? * MON-FRI *": "hour field",
    "0 12 * * ? *": "month field",
    "0 0 12 ? * 2-6": "Quartz",
    "0 0 12 * * ? 2030": "got 7",
    "0 22-2 * * *": "wraps around",
    "0 3 * * FRI-MON": "wraps around",
    "@every 1h": "use every_ms",
    "@reboot": "unknown alias",
    "CRON_TZ=UTC 0 3 * * *": "use zone",
    "H 3 * * *": "minute field",
    "*/90 * * * *": "exceeds the range",
    "0 0 30 2 *": "never matches",
    "0 0 31 APR,JUN *": "never matches",
    "0 0 1-7 * +MON#2": "never matches",
}
REJECTED = [
    *(({"cron": cron}, f"cron: .*{message}") for cron, message in REJECTED_CRON.items()),
    ({"cron": "* * * * * *", "zone": "Europe/Berlln"}, "zone: unknown time zone"),
    ({"zone": "Europe/Berlln"}, "zone: unknown time zone"),
    ({"cron": "30 2 * MAR SUNL", "zone": "Europe/Berlin", "gap": "skip"}, "cron: .*never fires"),
    ({"cron": "0 12 * * *", "windows": [NIGHT]}, "windows: every tick"),
    ({"cron": "0 6 * * *", "windows": [NIGHT]}, "windows: every tick"),
    ({"cron": "0 3 * * MON", "windows": [{**NIGHT, "days": SUNDAY}]}, "windows: every tick"),
    ({"cron": "0 3 * * *", "blackouts": [NIGHT]}, "blackouts: every tick"),
    ({"every_ms": DAY_MS, "windows": [NIGHT]}, "windows: every tick"),
    ({"windows": [NIGHT], "blackouts": [NIGHT]}, "blackouts: leave no time"),
    ({"blackouts": [ALL_DAY]}, "blackouts: leave no time"),
    ({"blackouts": [{"from_min": 1440, "to_min": 0}]}, "blackouts: minutes"),
    (
        {"throttle_windows": [{"window": NIGHT, "throttle": {"intensity": 0}}]},
        "throttle_windows: intensity",
    ),
    ({"every_ms": HOUR_MS, "anchor_ms": -(2**63)}, "anchor_ms: "),
    ({"every_ms": HOUR_MS, "jitter_ms": 2**64 - 1}, "jitter_ms: "),
    ({"requires": {"the rack": "7"}}, "requires: "),
    ({"tasks": [{"kind": "t", "retry": {"jitter_percent": 101}}]}, "tasks: .*jitter_percent"),
    ({"tasks": [{"kind": "t", "retry_on": ["x" * 257]}]}, "retry_on: "),
]
# Each of these is close to a rejected definition, but can start a run.
ACCEPTED = [
    {"cron": "30 2 * MAR SUNL", "zone": "Europe/Berlin"},
    {"cron": "30 2 24-30 MAR +SUN", "zone": "Europe/Berlin", "gap": "skip"},
    {"cron": "59 5 * * *", "windows": [NIGHT]},
    {"cron": "0 0 * * *", "jitter_ms": 2 * HOUR_MS, "windows": [NIGHT]},
    {"cron": "0 3 1 * MON", "windows": [{**NIGHT, "days": SUNDAY}]},
    {"cron": "0 1 * * SUN", "windows": [{"from_min": 1380, "to_min": 120, "days": 64}]},
    {"every_ms": DAY_MS, "anchor_ms": 2 * HOUR_MS, "windows": [NIGHT]},
    {"every_ms": DAY_MS, "zone": "Europe/London", "windows": [NIGHT]},
    {"every_ms": 25 * HOUR_MS, "windows": [NIGHT]},
    # 1 January 1970 was a Thursday.
    {"every_ms": 7 * DAY_MS, "windows": [{**ALL_DAY, "days": 1 << 4}]},
]


def statement(verb, fields):
    definition = {"scope": "singleton", "tasks": [{"kind": "t"}], **fields}
    return f"{verb} SCHEDULE s AS '{json.dumps(definition)}'"


def define(orch, fields):
    orch.schedule("s", **{"tasks": "t", "scope": "singleton", **fields})


@pytest.mark.parametrize(("cron", "expected"), ACCEPTED_CRON.items())
def test_cron_expression_has_its_documented_meaning(node, cron, expected):
    with node.orchestrator(drive=False) as orch:
        define(orch, {"cron": cron})
        ticks = orch.next_fires("s", 3, START)
    assert ", ".join(f"{tick:%a %m-%d %H:%M}" for tick in ticks) == expected


@pytest.mark.parametrize(("fields", "message"), REJECTED, ids=str)
def test_python_and_sql_reject_the_same_definitions(node, fields, message):
    with pytest.raises(tenure.InvalidArgumentError, match=message):
        node.admin.execute(statement("CREATE", fields))
    with node.orchestrator(drive=False) as orch:
        with pytest.raises(tenure.InvalidArgumentError, match=message):
            define(orch, fields)
        assert list(orch.schedules()) == []
        define(orch, {})
        with pytest.raises(tenure.InvalidArgumentError, match=message):
            node.admin.execute(statement("ALTER", fields))


@pytest.mark.parametrize("fields", ACCEPTED, ids=str)
def test_schedule_that_can_start_a_run_is_accepted(node, fields):
    node.admin.execute(statement("CREATE", fields))
    assert len(node.admin.execute("SHOW SCHEDULES").dicts()) == 1


def test_python_values_are_converted():
    with tenure.orchestrator.Simulation(START) as sim:
        orch = sim.orchestrator()
        second = {"kind": "b", "after": ["a"], "retry": {"max": 2, "base": 0.5}, "max_runtime": 9}
        tasks = [{"kind": "a", "retry": 3}, second]
        orch.schedule("s", tasks, scope="singleton", zone=ZoneInfo("Europe/Berlin"))
        definition = orch.get("s")["definition"]
    a, b = definition["tasks"]
    assert (definition["zone"], a["retry"]["max"]) == ("Europe/Berlin", 3)
    assert (b["after"][0]["task"], b["retry"]["base_ms"], b["max_runtime_ms"]) == ("a", 500, 9000)


@pytest.mark.parametrize(
    ("tasks", "fields", "message"),
    [
        ("a", {"retry": 3}, "retry: belongs to a task"),
        ({"kind": "a", "retry": "3"}, {}, "retry: '3' is not a number"),
        ({"kind": "a", "retry": {"base": 1, "base_ms": 5}}, {}, "base_ms: duplicate"),
        (print, {}, "tasks: .* is not a kind"),
        ("a", {"zone": timezone(timedelta(hours=2))}, "zone: .* has no name"),
        ("a", {"params": {1}}, "params: "),
        ("a", {"attributes": {"created": START}}, "attributes: "),
    ],
)
def test_unsuitable_python_value_is_named(tasks, fields, message):
    with (
        tenure.orchestrator.Simulation(START) as sim,
        pytest.raises(tenure.InvalidArgumentError, match=message),
    ):
        sim.orchestrator().schedule("s", tasks, scope="singleton", **fields)


async def test_callback_that_cannot_be_called_is_rejected_at_once():
    def generator(task):
        yield

    async def no_arguments(): ...

    with tenure.Node() as node:
        async with tenure.aio.Node() as aio_node:
            for orch in (node.orchestrator(), await aio_node.orchestrator()):
                for register in (
                    orch.task,
                    orch.task("a"),
                    orch.add_precondition,
                    orch.set_topology,
                ):
                    for callback in (no_arguments, lambda a, b, c: None, generator, 3):
                        with pytest.raises(TypeError):
                            register(callback)
