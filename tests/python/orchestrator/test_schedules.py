"""Schedules in practice: clock errors, mistyped fields and redefinition at every startup."""

from __future__ import annotations

import asyncio
import logging
import signal
import threading

import pytest

import cluster
import tenure
import tenure.aio
from waiting import LIMIT, scaled, wait_until

START = "2026-01-01T00:00:00+00:00"


def every_second(orch, ran):
    orch.task("t")(lambda task: ran.append(task.tick))
    orch.schedule("s", "t", every=1.0, scope="singleton")


@pytest.mark.suite("integration")
def test_schedule_resumes_after_a_clock_that_was_an_hour_ahead_is_corrected():
    with tenure.Node() as node:
        for offset in (0.0, 3600.0, 0.0):
            ran: list = []
            with node.orchestrator(wall_offset=offset) as orch:
                every_second(orch, ran)
                wait_until(lambda ran=ran: len(ran) >= 2)
                # Take a copy, because handlers are still appending.
                ticks = list(ran)
                assert len(set(ticks)) == len(ticks)


def test_identical_definition_keeps_its_revision():
    """Rewriting an unchanged schedule must not invalidate existing claims."""
    with tenure.orchestrator.Simulation(START) as sim:
        orch = sim.orchestrator()
        first = orch.schedule("s", "t", cron="@daily", scope="singleton")
        assert orch.schedule("s", "t", cron="@daily", scope="singleton") == first
        assert orch.schedule("s", "t", cron="@daily", scope="singleton", expected=first) == first
        with pytest.raises(tenure.errors.ExistsError):
            orch.schedule("s", "t", cron="@daily", scope="singleton", expected=0)
        assert orch.schedule("s", "t", cron="@hourly", scope="singleton") > first


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"cron": ""}, "^cron: is empty"),
        ({"cron": " "}, "^cron: is empty"),
        ({"zone": ""}, "^zone: is empty"),
        ({"every": 0}, "^every: must be positive"),
        ({"cron": "*/90 * * * *"}, "exceeds the range of 60 minutes"),
        ({"misfire": "run_all"}, '^misfire: "run_all" takes a number: {"run_all": 3}'),
        ({"misfire": "runonce"}, 'did you mean "run_once"'),
        ({"overlap": "queue"}, 'is not one of "skip", {"buffer": 3}, "cancel_other", {"allow": 3}'),
        ({"on_window_close": "stop"}, '"cancel", "finish", "checkpoint"'),
        ({"placement": "least-loaded"}, 'did you mean "least_loaded"'),
        ({"scope": "singelton"}, 'did you mean "singleton"'),
        ({"window": [("01:00", "02:00")]}, 'no such field; did you mean "windows"'),
        ({"windows": [("25:00", "26:00")]}, "^windows: '25:00' is not a time of day"),
        ({"windows": [("01:75", "02:00")]}, "^windows: '01:75' is not a time of day"),
        ({"blackouts": [("01:00", "24:01")]}, "^blackouts: '24:01' is not a time of day"),
        ({"windows": [("01:00", "02:00", ["sun", "Sunday"])]}, "'Sunday' is given twice"),
        ({"windows": [("01:00", "02:00", ["someday"])]}, "'someday' is not a day of the week"),
        ({"windows": [("01:00", "02:00", [])]}, "no day is given"),
        ({"windows": ("01:00", "02:00")}, "expected a list of windows"),
    ],
)
def test_mistyped_field_is_rejected_with_the_allowed_values(fields, message):
    with tenure.orchestrator.Simulation(START) as sim:
        with pytest.raises(tenure.InvalidArgumentError, match=message):
            sim.orchestrator().schedule("s", "t", **{"scope": "singleton", **fields})
        assert list(sim.orchestrator().schedules()) == []


@pytest.mark.parametrize(
    ("labels", "message"),
    [
        ({"the rack": "7"}, '^labels: "the rack" must be 1 to 128 printable ASCII'),
        ({"rack": "7" * 129}, "^labels: 129 bytes exceeds the limit of 128"),
        ({str(i): "" for i in range(65)}, "^labels: 65 items exceeds the limit of 64"),
    ],
    ids=["name", "value", "number"],
)
def test_invalid_labels_are_rejected(node, labels, message):
    with pytest.raises(tenure.InvalidArgumentError, match=message):
        node.orchestrator(labels=labels)


def test_shorthand_forms_are_accepted():
    """Covers a single day as a string, full day names, a scope with defaults, and ``None``."""
    with tenure.orchestrator.Simulation(START) as sim:
        orch = sim.orchestrator()
        orch.schedule(
            "s",
            "t",
            scope="each_node",
            cron=None,
            every=60,
            windows=[("22:00", "24:00", "sat"), ("6", "07:30", ["Sunday", "mon"])],
        )
        definition = orch.get("s")["definition"]
        assert definition["windows"] == [
            {"from_min": 1320, "to_min": 0, "days": 64},
            {"from_min": 360, "to_min": 450, "days": 3},
        ]
        assert definition["scope"]["each_node"]["max_parallel"] == 1


def test_schedule_without_a_handler_is_reported_in_log_and_health(caplog):
    with tenure.Node() as node, node.orchestrator() as orch:
        orch.task("vacuum")(lambda _task: None)
        wait_until(lambda: orch.status()["workers"])
        with caplog.at_level(logging.WARNING, logger="tenure"):
            orch.schedule("s", "vacuumm", cron="@yearly", scope="singleton")
            orch.put_themis({"id": "themis", "name": "T", "tasks": ["vacum"], "frequency": "daily"})
            wait_until(lambda: all(word in caplog.text for word in ("vacuumm", "vacum;")))
        run = orch.run_now("s", force=True)
        expected = "no worker has a handler for vacuumm"
        assert (orch.run(run)["state"], orch.run(run)["reason"]) == ("due", expected)
        health = orch.health()
        assert health["status"] == "degraded"
        assert f"schedule s: {expected}" in health["reasons"]
        assert "schedule themis: no worker has a handler for vacum" in health["reasons"]
        orch.remove("themis")
        orch.schedule("s", "vacuum", cron="@yearly", scope="singleton")
        after = orch.health()
        assert after == {
            **health,
            "status": "healthy",
            "reasons": [],
            "running": after["running"],
        }


def test_close_inside_a_handler_is_rejected():
    """The call fails immediately and closes nothing, in both APIs."""
    with tenure.Node() as node, node.orchestrator() as orch:
        errors: list = []

        def close_orchestrator(_task):
            with pytest.raises(
                tenure.errors.WouldDeadlockError, match="another thread"
            ) as rejected:
                orch.close()
            errors.append(rejected.value)

        orch.task("t")(close_orchestrator)
        orch.schedule("s", "t", scope="singleton")
        run = orch.run_now("s")
        wait_until(lambda: orch.run(run)["state"] == "succeeded")
        assert errors

    async def main():
        async with tenure.aio.Node() as node, await node.orchestrator() as orch:
            rejected = asyncio.Event()

            @orch.task("t")
            async def close_orchestrator(_task):
                with pytest.raises(tenure.errors.WouldDeadlockError):
                    await orch.close()
                rejected.set()

            await orch.schedule("s", "t", scope="singleton")
            await orch.run_now("s")
            await asyncio.wait_for(rejected.wait(), LIMIT)

    asyncio.run(main())


WORKER = """
import sys, time, tenure
node = tenure.Node(node_id="a", data_dir=sys.argv[1], session_ttl=float(sys.argv[3]))
orch = node.orchestrator()
orch.task(sys.argv[2])(lambda task: None)
while [worker["kinds"] for worker in orch.status()["workers"]] != [[sys.argv[2]]]: time.sleep(0.05)
print("alone")
time.sleep(600)
"""


def test_killed_process_is_not_listed_as_a_worker_after_a_restart(start, tmp_path):
    for kind in ("first", "second"):
        program = start(WORKER, str(tmp_path / "d"), kind, str(scaled(3.0)))
        program.expect("alone")
        program.signal(signal.SIGKILL)
        program.wait()


@pytest.mark.suite("integration")
def test_identical_definition_can_be_written_during_a_leader_election(tmp_path):
    with (
        cluster.Cluster(tmp_path, 3) as members,
        tenure.connect(members.addresses, request_timeout=LIMIT) as client,
    ):
        client.wait_ready(timeout=LIMIT)
        with client.orchestrator() as orch:
            revisions, stop, failed = set(), threading.Event(), []

            def server():
                while not stop.wait(0.005):
                    try:
                        revisions.add(orch.schedule("s", "t", cron="@daily", scope="singleton"))
                    except tenure.Error as error:
                        failed.append(error)

            thread = threading.Thread(target=server)
            thread.start()
            try:
                wait_until(lambda: revisions or failed, "the first write")
                leader = members.leader()
                members.kill(leader)
                members.leader(members.others(leader))
                members.restart(leader)
            finally:
                stop.set()
                thread.join()
            assert (len(revisions), failed) == (1, [])


@pytest.mark.suite("variants")
def test_definition_is_stored_as_written_and_undoes_no_pause():
    with tenure.orchestrator.Simulation("2026-01-01T00:00:00+00:00") as sim:
        orch, starts = sim.orchestrator(), []
        orch.task("compact")(lambda task: starts.append(task.schedule))

        def starts_after_declaring(enabled):
            starts.clear()
            orch.schedule("native", "compact", cron="0 3 * * *", scope="singleton", enabled=enabled)
            orch.put_themis({"id": "themis", "tasks": ["compact"], "enabled": enabled})
            sim.run(days=1)
            return sorted(starts)

        assert starts_after_declaring(False) == []
        assert starts_after_declaring(True) == ["native", "themis"]
        orch.pause("native")
        orch.pause("themis")
        assert starts_after_declaring(False) == starts_after_declaring(True) == []


@pytest.mark.parametrize("params", ["orders", '{"a": 1}', "", {"table": "orders"}, [1], 0, False])
def test_params_reach_the_handler_unchanged(params):
    with tenure.orchestrator.Simulation("2026-01-01T00:00:00+00:00") as sim:
        orch, seen = sim.orchestrator(), []
        orch.task("t")(lambda task: seen.append(task.params))
        orch.schedule("schedule", "t", scope="singleton", params=params)
        orch.schedule("task", {"kind": "t", "params": params}, scope="singleton")
        orch.schedule("run", "t", scope="singleton")
        orch.run_now("schedule")
        orch.run_now("task")
        orch.run_now("run", params=params)
        sim.run(hours=1)
        assert seen == [params] * 3
