"""Many tasks of a session wait for one lock, with a certificate and so with a quota."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

import tenure
import tenure.aio
from certs import TlsCluster
from cluster import PATIENT
from waiting import LIMIT, wait_until_async

pytestmark = pytest.mark.suite("integration")

TASKS = 150
"""More than the waiters that one client may have in a lock's queue."""


@pytest.fixture(scope="module")
def connect(tmp_path_factory):
    with TlsCluster(
        tmp_path_factory.mktemp("waiters"), 1, max_waiters_per_key=100, **PATIENT
    ) as cluster:
        settings = {"node_id": "app", **cluster.ca.client("app"), **PATIENT}
        yield lambda: tenure.aio.connect(cluster.addresses, **settings)


async def start(coroutines):
    tasks = [asyncio.create_task(coroutine) for coroutine in coroutines]
    await asyncio.sleep(0)
    return tasks


async def wait_for_waiters(node, key, count):
    await wait_until_async(lambda: node._sync.holder(key).waiters == count)


async def test_sessions_take_turns_and_serve_their_tasks_in_order(connect):
    served = []

    async def work(node, session, task):
        async with await node.acquire("turns", timeout=10 * LIMIT):
            served.append((session, task))

    async with contextlib.AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(connect()) for _ in range(3)]
        tasks = []
        async with await nodes[0].acquire("turns", timeout=LIMIT):
            for session, node in enumerate(nodes):
                await node.wait_ready(timeout=LIMIT)
                tasks += await start(work(node, session, task) for task in range(TASKS))
                await wait_for_waiters(node, "turns", session + 1)
        await asyncio.gather(*tasks)
    assert served == [(session, task) for task in range(TASKS) for session in range(3)]


async def test_waits_behind_the_first_time_out_as_busy(connect, answered):
    async with connect() as node:
        async with await node.acquire("timeouts", timeout=LIMIT) as held:
            (first,) = await start([node.acquire("timeouts")])
            waits = [answered(lambda: node.acquire("timeouts", timeout=0.2)) for _ in range(TASKS)]
            errors = await asyncio.gather(*waits, return_exceptions=True)
            assert {type(error) for error in errors} == {tenure.LockTimeout}
            assert f"token {held.token}" in str(errors[-1])
        await (await first).release()


async def test_last_wait_is_served_after_all_others_are_cancelled(connect):
    async with connect() as node:
        async with await node.acquire("cancelled", timeout=LIMIT):
            *others, last = await start(node.acquire("cancelled") for _ in range(10 * TASKS))
            await wait_for_waiters(node, "cancelled", 1)
            for task in others:
                task.cancel()
            await asyncio.gather(*others, return_exceptions=True)
        await (await asyncio.wait_for(last, LIMIT)).release()
        assert await node.holder("cancelled") is None


async def test_owner_re_enters_past_the_waits_of_its_session(connect):
    async with connect() as node:
        async with await node.acquire("nested", reentrant=True, timeout=LIMIT) as outer:
            (waiter,) = await start([node.acquire("nested")])
            await wait_for_waiters(node, "nested", 1)
            async with await node.acquire("nested", reentrant=True, timeout=LIMIT) as inner:
                assert inner.token == outer.token
        await (await waiter).release()
