"""Workers whose cluster goes down during a run. The simulator `workers` has the timing."""

from __future__ import annotations

import asyncio
import queue
import threading

import pytest

import tenure
import tenure.aio
from tenure.testing import Cluster
from waiting import LIMIT, scaled, wait_until, wait_until_async

pytestmark = pytest.mark.suite("integration")

LONG_GRACE = {"lease": scaled(3.0), "grace": 10 * LIMIT}


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path, size=1) as members:
        yield members


def sleeper(seen):
    async def handler(task):
        seen.append("started")
        try:
            await asyncio.sleep(10 * LIMIT)
        finally:
            seen.append(task.stop_reason)

    return handler


def test_coroutine_is_cancelled_when_its_lease_ends(cluster):
    seen, orch = [], cluster.connect(request_timeout=LIMIT).orchestrator()
    orch.task("sleep")(sleeper(seen))
    orch.schedule("s", "sleep", **LONG_GRACE)
    orch.run_now("s")
    wait_until(lambda: seen, "the handler")
    cluster.kill("n1")
    wait_until(lambda: seen == ["started", "lost"], "the cancellation")


async def test_coroutine_on_the_applications_loop_is_cancelled_when_its_lease_ends(cluster):
    seen = []
    async with tenure.aio.connect(cluster.address, request_timeout=LIMIT) as node:
        orch = await node.orchestrator()
        orch.task("sleep")(sleeper(seen))
        await orch.schedule("s", "sleep", **LONG_GRACE)
        await orch.run_now("s")
        await wait_until_async(lambda: seen, "the handler")
        cluster.kill("n1")
        await wait_until_async(lambda: seen == ["started", "lost"], "the cancellation")


def test_drain_waits_for_the_cluster_while_it_owes_a_result(cluster):
    started, may_end = queue.Queue(), threading.Event()
    node = cluster.connect()
    orch = node.orchestrator()

    @orch.task
    def dump(task):
        started.put(task.run)
        may_end.wait(LIMIT)

    with cluster.connect(request_timeout=LIMIT).orchestrator() as operator:
        operator.schedule("s", "dump", lease=10 * LIMIT)
        operator.run_now("s")
        run = started.get(timeout=LIMIT)
        cluster.kill("n1")
        may_end.set()
        # An idle node gives up on the cluster after 2 s.
        restart = threading.Timer(3, cluster.restart, ["n1"])
        restart.start()
        try:
            node.drain(timeout=2 * LIMIT)
        finally:
            restart.join()
        node.close()
        assert operator.run(run)["state"] == "succeeded"
