"""The asyncio lock API. A cancelled, abandoned or interrupted acquisition leaks no lock."""

from __future__ import annotations

import asyncio
import threading

import pytest

import tenure
import tenure.aio
from tenure.aio import _threads
from waiting import LIMIT, wait_until, wait_until_async


@pytest.fixture(params=["memory", "durable"])
async def node(request, tmp_path):
    settings = (
        {}
        if request.param == "memory"
        else {"data_dir": tmp_path / "n", "wal_segment_bytes": 1 << 17, "request_timeout": LIMIT}
    )
    async with tenure.aio.Node(node_id="n1", **settings) as node:
        yield node
        await node.close(timeout=LIMIT)


async def test_basic_lock_operations(node, answered):
    assert node.node_id == "n1"
    grant = await node.try_acquire("k", ttl=60)
    assert grant is not None
    assert await node.try_acquire("k") is None
    with pytest.raises(tenure.LockTimeout):
        await answered(lambda: node.acquire("k", timeout=0.05))
    with pytest.raises(tenure.LockTimeout):
        await node.acquire("k", timeout=0)
    assert (await node.holder("k")).token == grant.token
    assert [i.key async for i in node.locks()] == [b"k"]
    assert await grant.renew(ttl=60) > 0
    await grant.release()
    with pytest.raises(tenure.NotHolderError):
        await grant.release()
    async with node.lock("k") as again, await node.acquire_all(["a", "b"]) as both:
        assert again.token > grant.token
        assert (await node.holder("b")).token == both[1].token
    assert [lock async for lock in node.locks()] == []
    assert (await node.status())["state"] == "running"


async def test_sessions(node):
    async with await node.session("other") as other:
        async with other.lock("k"):
            assert (await node.holder("k")).node == "other"
        kept = await other.acquire("k2")
        assert await other.release_all() == 1
        kept = await other.acquire("k2")
    assert (await node.holder("k2")).node == "other"
    assert not kept.held


@pytest.mark.filterwarnings("ignore::ResourceWarning")
async def test_lock_loss_is_reported(node):
    events = []
    node.on_event(lambda event: events.append(event) if event.kind == "lost" else None)
    with pytest.raises(tenure.NotHolderError):
        async with node.lock("k") as grant:
            assert not grant.lost.is_set()
            await node.force_release("k")
            await asyncio.wait_for(grant.lost.wait(), LIMIT)
            assert grant.lost.reason == "forced"
    await wait_until_async(lambda: events)
    assert (events[0].kind, events[0].key) == ("lost", b"k")


def places(node, waits):
    """Returns how many places a session's exclusive waits take in the queue of a lock."""
    return waits if node._sync.status()["engine"] == "memory" else 1


async def test_hundred_waiters_are_granted_in_fifo_order(node):
    held = await node.acquire("k")
    order = []

    async def worker(n):
        async with node.lock("k"):
            order.append(n)

    workers = [asyncio.create_task(worker(n)) for n in range(100)]
    await wait_until_async(lambda: node._sync.holder("k").waiters == places(node, 100))
    await held.release()
    await asyncio.wait_for(asyncio.gather(*workers), LIMIT)
    assert order == list(range(100)), "first come, first served"
    assert await node.holder("k") is None


async def test_cancelled_waiter_leaks_no_lock(node):
    held = await node.acquire("k")
    waits = [asyncio.create_task(node.acquire("k")) for _ in range(10)]
    await wait_until_async(lambda: node._sync.holder("k").waiters == places(node, 10))
    for wait in waits:
        wait.cancel()
    results = await asyncio.gather(*waits, return_exceptions=True)
    assert all(isinstance(r, asyncio.CancelledError) for r in results)
    await wait_until_async(lambda: node._sync.holder("k").waiters == 0)
    with pytest.raises((TimeoutError, asyncio.TimeoutError)):
        await asyncio.wait_for(node.acquire("k"), 0.02)
    await held.release()
    await wait_until_async(lambda: node._sync.holder("k") is None)


async def test_cancellation_that_races_with_the_grant_leaks_no_lock(node):
    for delay in range(40):
        held = await node.acquire("k")
        wait = asyncio.create_task(node.acquire("k"))
        await wait_until_async(lambda: node._sync.holder("k").waiters == 1)
        await held.release()
        for _ in range(delay % 8):
            await asyncio.sleep(0)
        wait.cancel()
        try:
            await (await wait).release()
        except asyncio.CancelledError:
            await wait_until_async(lambda: node._sync.holder("k") is None)
    await wait_until_async(lambda: node._sync.holder("k") is None)


async def test_cancelled_release_still_releases(node):
    for _ in range(20):
        grant = await node.acquire("k")
        task = asyncio.create_task(grant.__aexit__(None, None, None))
        await asyncio.sleep(0)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        await wait_until_async(lambda: node._sync.holder("k") is None)


@pytest.fixture
def slow_thread(monkeypatch):
    """Returns a function that cancels a call while its worker thread is held up.

    That function returns another, which lets the thread go on and waits for its end.
    """

    async def cancel(call):
        pool, started, proceed, jobs = _threads._pool, threading.Event(), threading.Event(), []
        submit = pool.submit

        def submit_slowly(job):
            monkeypatch.undo()
            jobs.append(submit(lambda: (started.set(), proceed.wait(LIMIT), job())[-1]))
            return jobs[0]

        monkeypatch.setattr(pool, "submit", submit_slowly)
        task = asyncio.ensure_future(call)
        await wait_until_async(started.is_set)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        return lambda: (proceed.set(), jobs[0].exception(LIMIT))

    return cancel


@pytest.mark.parametrize("node", ["durable"], indirect=True)
@pytest.mark.parametrize("command", ["force_release", "revoke"])
async def test_cancelled_command_spares_a_later_grant(node, slow_thread, command):
    options = {"force_after": 0} if command == "revoke" else {}
    finish = await slow_thread(getattr(node, command)("k", **options))
    grant = await node.acquire("k")
    finish()
    assert (await node.holder("k")).token == grant.token
    await grant.release()


@pytest.mark.parametrize("node", ["durable"], indirect=True)
async def test_writes_keep_the_order_of_their_calls(node):
    grant = await node.acquire("k", renew="manual", ttl=LIMIT)
    for _ in range(30):
        await asyncio.gather(*(grant.annotate(str(n)) for n in range(8)))
        assert (await node.holder("k")).metadata == b"7"
        cancelled = asyncio.ensure_future(grant.annotate("old"))
        await asyncio.sleep(0)
        cancelled.cancel()
        await grant.annotate("new")
        assert (await node.holder("k")).metadata == b"new"
    await grant.release()


async def test_writes_that_wait_through_an_outage_fail_together():
    calls, proceed = [], threading.Event()

    def write():
        calls.append(proceed.wait(LIMIT))
        raise tenure.UnavailableError("no quorum")

    writes = [asyncio.ensure_future(_threads.write_in_thread("t", write)) for _ in range(100)]
    await asyncio.sleep(0)
    proceed.set()
    errors = await asyncio.gather(*writes, return_exceptions=True)
    assert {type(error) for error in errors} == {tenure.UnavailableError}
    assert len(calls) <= 2


async def test_cancelled_reentrant_release_releases_only_once(node):
    outer = await node.acquire("k", reentrant=True)
    for _ in range(20):
        task = asyncio.create_task(
            (await node.acquire("k", reentrant=True)).__aexit__(None, None, None)
        )
        await asyncio.sleep(0)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
    # Acts as a barrier: this request is processed after all earlier ones.
    await (await node.acquire("k", reentrant=True)).release()
    assert node._sync.holder("k").token == outer.token
    await outer.release()
    assert node._sync.holder("k") is None


async def test_bad_arguments(node):
    for bad, error in (
        ({"key": ""}, tenure.InvalidArgumentError),
        ({"ttl": 0}, tenure.InvalidArgumentError),
        ({"key": 5}, TypeError),
    ):
        for method in (node.try_acquire, node.acquire):
            with pytest.raises(error):
                await method(**{"key": "k", **bad})
    with pytest.raises(TypeError):
        await node.acquire_all("ab")
    assert [lock async for lock in node.locks()] == []


async def test_node_must_be_opened_before_use():
    node = tenure.aio.Node()
    with pytest.raises(tenure.MisuseError):
        await node.try_acquire("k")
    with pytest.raises(tenure.errors.UnknownOptionError):
        await tenure.aio.Node(nonsense=1)
    opened = await node
    async with opened.lock("k") as grant:
        assert grant.held
    await opened.close()
    await opened.close()


def test_waiter_on_a_closed_loop_leaks_no_lock():
    with tenure.Node() as shared:
        node = tenure.aio.Node()
        node._opened = shared
        held = shared.acquire("k")
        loop = asyncio.new_event_loop()
        loop.create_task(node.acquire("k"))
        loop.run_until_complete(asyncio.sleep(0.01))
        wait_until(lambda: shared.holder("k").waiters == 1)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(loop, "call_exception_handler", lambda context: None)
            loop.close()
            held.release()
            wait_until(lambda: shared.holder("k") is None)


def test_two_loops_share_a_node():
    with tenure.Node() as shared:
        counts = []

        def run():
            async def main():
                node = tenure.aio.Node()
                node._opened = shared
                for _ in range(50):
                    async with node.lock("k"):
                        counts.append(shared.holder("k").token)

            asyncio.run(main())

        threads = [threading.Thread(target=run) for _ in range(2)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(LIMIT)
        assert counts == sorted(set(counts))
        assert len(counts) == 100
