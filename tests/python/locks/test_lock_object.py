"""The object that ``node.lock()`` returns, in both APIs."""

from __future__ import annotations

import asyncio
import inspect
import re

import pytest

import tenure
from tenure.testing import lose_lease
from waiting import wait_until_async

pytestmark = pytest.mark.suite("variants")


async def test_acquire_release_and_reuse(api, any_node, answered):
    lock, rival = any_node.lock("k"), any_node.lock("k", timeout=0.01)
    for _ in range(2):
        assert (await api(lock.locked()), lock.grant) == (False, None)
        assert await api(lock.acquire()) is True
        assert lock.grant.token == (await api(any_node.holder("k"))).token
        assert await api(rival.locked())
        assert await api(rival.acquire(blocking=False)) is False
        assert await answered(rival.acquire) is False
        with pytest.raises(RuntimeError, match="'k'"):
            await api(rival.release())
        await api(lock.release())
    with pytest.raises(ValueError, match="blocking"):
        await api(lock.acquire(False, 1))


async def test_cancel_interrupts_only_pending_acquisitions(api, any_node):
    lock = any_node.lock("k")
    blocking_node = any_node._sync if api.is_async else any_node

    async def wait():
        with pytest.raises(tenure.CancelledError, match="'k'"):
            await api(lock.acquire())

    async with api.enter(lock) as grant:
        waiters = [api.spawn(wait) for _ in range(2)]
        # In a cluster, the queue shows only the first wait, so the second may not have begun.
        await wait_until_async(lambda: blocking_node.holder("k").waiters > 0)
        await wait_until_async(lambda: lock.cancel() or all(waiter.done() for waiter in waiters))
        await asyncio.gather(*waiters)
        await wait_until_async(lambda: blocking_node.holder("k").waiters == 0)
        assert grant.held
    async with api.enter(lock):
        pass


async def test_block_that_lost_the_lock_does_not_release_its_successor(api, any_node):
    lock = any_node.lock("k")

    async def succeed():
        assert await api(lock.acquire())

    with pytest.raises(tenure.NotHolderError):
        async with api.enter(lock):
            lose_lease(lock)
            await api.spawn(succeed)
    assert lock.grant.held
    await api(lock.release())


async def test_inner_block_released_early_leaves_the_outer_one_held(api, any_node):
    lock = any_node.lock("k", reentrant=True)
    async with api.enter(lock) as outer:
        async with api.enter(lock) as inner:
            await api(inner.release())
        assert outer.held
    assert not await api(lock.locked())


async def test_decorator_holds_the_lock_during_each_call(api, any_node):
    lock = any_node.lock("k")

    def blocking(value):
        return value, lock.grant.held

    async def coroutine(value):
        return blocking(value)

    def generator():
        yield

    right, wrong = (coroutine, blocking) if api.is_async else (blocking, coroutine)
    decorated = lock(right)
    assert inspect.signature(decorated) == inspect.signature(right)
    assert await api(decorated(7)) == (7, True)
    assert not await api(lock.locked())
    for function in (wrong, generator):
        with pytest.raises(TypeError, match="cannot decorate"):
            lock(function)


@pytest.mark.parametrize(
    ("blocking", "error"), [(0.2, TypeError), (1.0, TypeError), (None, TypeError), (5, ValueError)]
)
async def test_timeout_in_place_of_blocking_is_rejected(api, blocking, error):
    """In filelock, the first argument of ``acquire`` is the timeout."""
    node = await api.node()
    lock = node.lock("k")
    with pytest.raises(error, match="timeout="):
        await api(lock.acquire(blocking))
    assert [await api(lock.acquire(1)), await api(lock.acquire(0))] == [True, False]
    await api(lock.release())
    await api(node.close())


async def test_reprs_name_their_subject(api):
    node = await api.node(node_id="n1")
    async with api.enter(node.election("e")) as leadership:
        for subject in (node.election("e"), leadership, leadership.grant.lost):
            assert re.fullmatch(r"<tenure\.[\w.]+ 'e'( token=\d+)?>", repr(subject))
    assert "'n1'" in repr(await api(node.orchestrator()))
    await api(node.close())
