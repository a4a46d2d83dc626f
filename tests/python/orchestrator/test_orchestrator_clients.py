"""Clients run jobs, while the members run no orchestrator."""

from __future__ import annotations

import asyncio
import queue

import pytest

import tenure
from cluster import PATIENT
from jobs import work, workers
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")


def outcome(orch, run):
    return wait_until(lambda: (found := orch.run(run)).get("ended") and found)["state"]


def test_client_becomes_a_worker_with_its_first_handler(member):
    with tenure.connect(member[1], node_id="c", **PATIENT) as client:
        manager, started = client.orchestrator(), queue.Queue()
        manager.schedule("s", "wait", scope="singleton")
        run = manager.run_now("s")
        status = manager.status()
        assert (status["workers"], status["clocks"], status["is_driver"]) == ([], {}, False)

        orch = work(client, started)
        assert started.get(timeout=LIMIT)[1].run == run
        assert outcome(manager, run) == "succeeded"
        assert orch.status()["is_driver"]
        with pytest.raises(tenure.errors.ExistsError, match="already has an orchestrator"):
            manager.task("other")(print)
        # The end of a manager does not deregister the worker.
        manager.close()
        assert outcome(orch, orch.run_now("s")) == "succeeded"


def test_running_job_follows_the_ledger(member):
    """The next attempt, on another client, gets the checkpoint."""
    seen = queue.Queue()

    def compact(task):
        seen.put(task.checkpoint)
        task.save_checkpoint(b"half")
        seen.put("saved")
        # The first throttle makes this sleep for hours.
        task.pace(1 << 20)
        seen.put("paced")
        task.wait_cancelled(10 * LIMIT)
        raise RuntimeError(task.stop_reason)

    fields = {"scope": "singleton", "lost_retries": 1}
    with (
        tenure.connect(member[1], **PATIENT) as first,
        tenure.connect(member[1], **PATIENT) as second,
    ):
        orch, other = first.orchestrator(), second.orchestrator()
        orch.task(compact)
        orch.schedule("s", "compact", throttle={"bytes_per_s": 10}, **fields)
        run = orch.run_now("s")
        assert [seen.get(timeout=LIMIT) for _ in range(2)] == [b"", "saved"]
        other.schedule("s", "compact", **fields)
        assert seen.get(timeout=LIMIT) == "paced"
        other.task(compact)
        orch.close(timeout=LIMIT)
        assert [seen.get(timeout=LIMIT) for _ in range(2)] == [b"half", "saved"]
        other.cancel(run)
        assert outcome(other, run) == "cancelled"


async def test_asyncio_client_runs_a_coroutine(member):
    done = asyncio.Event()
    async with tenure.aio.connect(member[1], **PATIENT) as client:
        orch = await client.orchestrator()

        @orch.task
        async def flush(task):
            done.set()

        await orch.schedule("s", "flush", scope="singleton")
        await orch.run_now("s")
        await asyncio.wait_for(done.wait(), LIMIT)


def test_generated_name_is_a_target_only_while_its_client_runs(member):
    admin, started = member[0].orchestrator(), queue.Queue()
    admin.schedule("s", "wait", every=0.2, scope={"each_node": {"max_parallel": 0}})
    for options in ({}, {"node_id": "named"}, {}):
        with tenure.connect(member[1], **options, **PATIENT) as client:
            work(client, started)
            wait_until(lambda: started.get(timeout=LIMIT)[0] == client.node_id)
    wait_until(lambda: not workers(admin))
    assert list(admin.get("s")["watermarks"]) == ["named"]
    # A run that was assigned just before its client left stays until the time to accept it is over.
    wait_until(lambda: {run["target"] for run in admin.runs()} <= {"named"})


def test_generated_name_that_returns_gets_its_watermark_back(member):
    admin, started = member[0].orchestrator(), queue.Queue()
    scope = {"each_node": {"max_parallel": 0}}
    admin.schedule("s", "wait", every=0.2, scope=scope)
    with tenure.connect(member[1], **PATIENT) as old, tenure.connect(member[1], **PATIENT) as new:
        orch = work(old, started)
        started.get(timeout=LIMIT)
        admin.schedule("s", "wait", every=0.2, scope=scope, enabled=False)
        watermark = admin.get("s")["watermarks"][old.node_id]
        orch.close()
        wait_until(lambda: not workers(admin))
        for client in (old, new):
            work(client, started)
        wait_until(lambda: len(workers(admin)) == 2)
        assert admin.get("s")["watermarks"] == {old.node_id: watermark}
