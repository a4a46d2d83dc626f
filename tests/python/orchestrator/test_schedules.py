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
def test_a_clock_that_was_an_hour_ahead_holds_up_nothing():
    """Schedules go on after a clock that was an hour ahead is corrected."""
    with tenure.Node() as node:
        for offset in (0.0, 3600.0, 0.0):
            ran: list = []
            with node.orchestrator(ramp_up=0, wall_offset=offset) as orch:
                every_second(orch, ran)
                wait_until(lambda ran=ran: len(ran) >= 2)
                # Take a copy, because handlers are still appending.
                ticks = list(ran)
                assert len(set(ticks)) == len(ticks)


def test_an_equal_definition_keeps_its_revision():
    """A definition equal to the stored one keeps its revision, so claims stay valid."""
    with tenure.orchestrator.Simulation(START) as sim:
        orch = sim.orchestrator()
        first = orch.schedule("s", "t", cron="@daily", scope="singleton")
        assert orch.schedule("s", "t", cron="@daily", scope="singleton") == first
        assert orch.schedule("s", "t", cron="@daily", scope="singleton", expected=first) == first
        with pytest.raises(tenure.FencedError):
            orch.schedule("s", "t", cron="@daily", scope="singleton", expected=0)
        assert orch.schedule("s", "t", cron="@hourly", scope="singleton") > first


@pytest.mark.parametrize(
    ("given", "said"),
    [
        ({"cron": ""}, "^cron: is empty"),
        ({"cron": " "}, "^cron: is empty"),
        ({"zone": ""}, "^zone: is empty"),
        ({"every": 0}, "^every: 0 is no period"),
        ({"cron": "*/90 * * * *"}, "exceeds the range of 60 minutes"),
        ({"misfire": "run_all"}, '^misfire: "run_all" takes a number: {"run_all": 3}'),
        ({"misfire": "runonce"}, 'did you mean "run_once"'),
        ({"overlap": "queue"}, 'is none of "skip", {"buffer": 3}, "cancel_other", {"allow": 3}'),
        ({"on_window_close": "stop"}, '"cancel", "finish", "checkpoint"'),
        ({"placement": "least-loaded"}, 'did you mean "least_loaded"'),
        ({"scope": "singelton"}, 'did you mean "singleton"'),
        ({"window": [("01:00", "02:00")]}, 'no such field; did you mean "windows"'),
        ({"windows": [("25:00", "26:00")]}, "^windows: '25:00' is no time of day"),
        ({"windows": [("01:75", "02:00")]}, "^windows: '01:75' is no time of day"),
        ({"blackouts": [("01:00", "24:01")]}, "^blackouts: '24:01' is no time of day"),
        ({"windows": [("01:00", "02:00", ["sun", "Sunday"])]}, "'Sunday' is given twice"),
        ({"windows": [("01:00", "02:00", ["someday"])]}, "'someday' is no day of the week"),
        ({"windows": [("01:00", "02:00", [])]}, "no day is given"),
        ({"windows": ("01:00", "02:00")}, "is a list of windows"),
    ],
)
def test_what_is_mistyped_is_refused_with_what_is_allowed(given, said):
    """A mistyped field or value is refused, with the values that are allowed."""
    with tenure.orchestrator.Simulation(START) as sim:
        with pytest.raises(tenure.InvalidArgumentError, match=said):
            sim.orchestrator().schedule("s", "t", **{"scope": "singleton", **given})
        assert list(sim.orchestrator().schedules()) == []


@pytest.mark.parametrize(
    ("labels", "said"),
    [
        ({"the rack": "7"}, '^labels: "the rack" must be 1 to 128 printable ASCII'),
        ({"rack": "7" * 129}, "^labels: 129 bytes exceeds the limit of 128"),
        ({str(i): "" for i in range(65)}, "^labels: 65 items exceeds the limit of 64"),
    ],
    ids=["name", "value", "number"],
)
def test_labels_with_which_a_node_would_get_no_work_are_refused(node, labels, said):
    with pytest.raises(tenure.InvalidArgumentError, match=said):
        node.orchestrator(labels=labels)


def test_what_people_write_is_understood():
    """Short forms are accepted: one day as a word, whole days, a scope with defaults, ``None``."""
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


def test_a_schedule_that_nobody_can_do_says_so(caplog):
    """A schedule without a worker that can do its tasks is reported in the log and the health."""
    with tenure.Node() as node, node.orchestrator(ramp_up=0) as orch:
        orch.task("vacuum")(lambda _task: None)
        wait_until(lambda: orch.status()["workers"])
        with caplog.at_level(logging.WARNING, logger="tenure"):
            orch.schedule("s", "vacuumm", cron="@yearly", scope="singleton")
            orch.put_themis({"id": "themis", "name": "T", "tasks": ["vacum"], "frequency": "daily"})
            wait_until(lambda: all(word in caplog.text for word in ("vacuumm", "vacum;")))
        run = orch.run_now("s", force=True)
        why = 'no worker has a handler for vacuumm; did you mean "vacuum"?'
        assert (orch.run(run)["state"], orch.run(run)["reason"]) == ("due", why)
        health = orch.health()
        assert health["status"] == "degraded"
        assert f"schedule s: {why}" in health["reasons"]
        assert any(
            reason.startswith("schedule themis: no worker has a handler for vacum;")
            for reason in health["reasons"]
        )
        orch.remove("themis")
        orch.schedule("s", "vacuum", cron="@yearly", scope="singleton")
        after = orch.health()
        assert after == {
            **health,
            "status": "healthy",
            "reasons": [],
            "running": after["running"],
        }


def test_closing_inside_a_handler_is_refused_at_once():
    """Closing an orchestrator in its own handler is refused at once, and nothing is closed.

    The same holds for coroutines.
    """
    with tenure.Node() as node, node.orchestrator(ramp_up=0) as orch:
        said: list = []

        def last(_task):
            with pytest.raises(tenure.errors.WouldDeadlockError, match="another thread") as refused:
                orch.close()
            said.append(refused.value)

        orch.task("t")(last)
        orch.schedule("s", "t", scope="singleton")
        run = orch.run_now("s")
        wait_until(lambda: orch.run(run)["state"] == "succeeded")
        assert said

    async def main():
        async with tenure.aio.Node() as node, await node.orchestrator(ramp_up=0) as orch:
            refused = asyncio.Event()

            @orch.task("t")
            async def last(_task):
                with pytest.raises(tenure.errors.WouldDeadlockError):
                    await orch.close()
                refused.set()

            await orch.schedule("s", "t", scope="singleton")
            await orch.run_now("s")
            await asyncio.wait_for(refused.wait(), LIMIT)

    asyncio.run(main())


WORKER = """
import sys, time, tenure
node = tenure.Node(node_id="a", data_dir=sys.argv[1], session_ttl=float(sys.argv[3]))
orch = node.orchestrator(ramp_up=0)
orch.task(sys.argv[2])(lambda task: None)
while [worker["kinds"] for worker in orch.status()["workers"]] != [[sys.argv[2]]]: time.sleep(0.05)
print("alone")
time.sleep(600)
"""


def test_a_killed_process_is_no_worker_any_more(start, tmp_path):
    """A killed process is no longer listed as a worker after a restart."""
    for kind in ("first", "second"):
        program = start(WORKER, str(tmp_path / "d"), kind, str(scaled(3.0)))
        program.expect("alone")
        program.signal(signal.SIGKILL)
        program.end()


@pytest.mark.suite("integration")
def test_servers_write_their_schedules_while_members_elect_a_leader(tmp_path):
    """Writing an equal definition succeeds while the members elect a new leader."""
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
