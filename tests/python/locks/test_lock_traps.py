"""Idioms from other lock libraries must hold the lock, or fail visibly, in both APIs."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import gc
import itertools
import threading
import weakref

import pytest

import tenure
from tenure import LossReason
from tenure.testing import lose_lease
from waiting import LIMIT, wait_until_async

pytestmark = pytest.mark.suite("variants")

IGNORE_DROPPED = pytest.mark.filterwarnings("ignore:lock .* is still held")


async def test_dropped_grant_stays_held_until_released_by_key(api, any_node):
    node = any_node
    # Otherwise the warnings about the garbage of other tests would count.
    gc.collect()
    with pytest.warns(RuntimeWarning) as warned:
        assert await api(node.try_acquire("a"))
        await api(node.acquire("b"))
        token = (await api(node.acquire("c"))).token
        await api(node.acquire_all(["d"]))
        await api(node.election("e").campaign())
        assert await api(node.lock("f").acquire())
        gc.collect()
    assert sorted(str(w.message).split()[1] for w in warned) == [repr(key) for key in "abcdef"]
    assert (await api(node.holder("c"))).token == token
    for key in "abcdef":
        assert await api(node.holder(key)) is not None
        await api(node.release(key.encode()))
        assert await api(node.holder(key)) is None
        with pytest.raises(tenure.NotHolderError, match=repr(key)):
            await api(node.release(key))


async def test_release_by_key_marks_a_live_grant_as_released(api, any_node):
    async with api.enter(any_node.lock("k")) as grant:
        await api(any_node.release("k"))
        assert (grant.held, grant.lost.is_set()) == (False, False)


@IGNORE_DROPPED
async def test_dropped_grant_keeps_its_session_open_until_it_is_lost(api, any_node):
    session = await api(any_node.session("s"))
    alive = weakref.ref(session._sync if api.is_async else session)
    cycle = [session, await api(session.acquire("k"))]
    cycle.append(cycle)
    del session, cycle
    gc.collect()
    assert alive() is not None
    assert await api(any_node.force_release("k"))
    await wait_until_async(lambda: gc.collect() >= 0 and alive() is None)


class Host:
    """Host whose callbacks do nothing."""

    modes = ("async",)

    def __getattr__(self, _name):
        return lambda *_: None


HANDLES = {
    "grant": lambda node: node.acquire("k"),
    "lock": lambda node: node.lock("k"),
    "election": lambda node: node.election("k"),
    "observer": lambda node: node.election("k").observe(),
    "session": lambda node: node.session("s"),
    "watch": lambda node: node.watch("k"),
    "prefix watch": lambda node: node.watch_prefix(),
    "listing": lambda node: node.locks(),
    "admin": lambda node: node.admin,
    "groups": lambda node: node.groups,
    "servers": lambda node: node.servers,
    "statements": lambda node: node.admin.statements(),
    "gate": lambda node: node.gate(),
    "granter": lambda node: node.granter("g"),
    "orchestrator": lambda node: node.orchestrator(),
    "shards": lambda node: node.shards(),
    "shard host": lambda node: node.shards(Host(), address="127.0.0.1:1"),
    "replica": lambda node: node.replica("g", Host(), address="127.0.0.1:1"),
    "catalog": lambda node: node.catalog(kinds=["table"], apply=print),
}


def in_each_api(kinds):
    """Parametrizes a test with each kind of handle, and each API that has it."""
    cases = [("blocking", kind) for kind in kinds]
    cases += [("asyncio", kind) for kind in kinds if not kind.startswith(("shard", "catalog"))]
    return pytest.mark.parametrize(("api", "kind"), cases, indirect=["api"])


async def open_handle(api, kind):
    """Returns a handle, and a weak reference to its otherwise unreferenced node."""
    node = await api.node()
    return await api(HANDLES[kind](node)), weakref.ref(node._sync if api.is_async else node)


@in_each_api(HANDLES)
async def test_handle_keeps_its_node_alive(api, kind):
    handle, node = await open_handle(api, kind)
    gc.collect()
    assert node().status()["state"] == "running", handle
    node().close()


@IGNORE_DROPPED
@in_each_api(["grant", "gate", "granter", "shard host", "replica", "catalog"])
async def test_dropped_handle_keeps_running_until_its_node_is_closed(api, kind):
    handle, node = await open_handle(api, kind)
    locks = len(node().locks())
    del handle
    gc.collect()
    assert len(node().locks()) >= locks
    node().close()
    await wait_until_async(lambda: gc.collect() >= 0 and node() is None)


async def test_reentrant_lock_excludes_other_threads_and_tasks(api, any_node):
    balance, tokens = 0, set()

    async def deposit():
        nonlocal balance
        async with (
            api.enter(any_node.lock("account", reentrant=True)) as outer,
            api.enter(any_node.lock("account", reentrant=True, timeout=0)) as inner,
        ):
            assert inner.token == outer.token
            tokens.add(outer.token)
            seen = balance
            await asyncio.sleep(0.01)
            balance = seen + 1

    await asyncio.gather(*(api.spawn(deposit) for _ in range(8)))
    assert (balance, len(tokens)) == (8, 8)


async def test_reentrant_lock_is_not_inherited_from_a_finished_owner(api, any_node):
    async def attempt():
        return await api(any_node.try_acquire("k", reentrant=True))

    grant = await api.spawn(attempt)
    assert await api.spawn(attempt) is None
    with pytest.raises(tenure.NotHolderError):
        await api(any_node.release("k"))
    await api(grant.release())


async def test_second_release_of_an_inner_grant_has_no_effect(api, any_node):
    outer = await api(any_node.acquire("k", reentrant=True))
    inner = await api(any_node.acquire("k", reentrant=True))

    async def release():
        await api(inner.release())

    results = await asyncio.gather(api.spawn(release), api.spawn(release), return_exceptions=True)
    assert {type(result) for result in results} == {type(None), tenure.NotHolderError}
    for use in (inner.release, inner.renew, lambda: inner.annotate("x")):
        with pytest.raises(tenure.NotHolderError, match="'k'"):
            await api(use())
    assert outer.held
    assert (await api(any_node.holder("k"))).token == outer.token
    await api(outer.release())


async def test_second_resignation_has_no_effect(api, any_node):
    first = await api(any_node.election("e").campaign())
    await api(first.resign())
    async with api.enter(any_node.election("e")) as second:
        with pytest.raises(tenure.NotHolderError):
            await api(first.resign())
        assert second.grant.held


@pytest.mark.parametrize("noticed", [True, False], ids=["noticed", "just lost"])
@pytest.mark.parametrize("kind", ["lock", "election"])
async def test_lost_stays_lost_with_key_and_reason(api, any_node, kind, noticed):
    for _ in range(10):
        with pytest.raises(tenure.NotHolderError, match=r"orders/42.*forced") as raised:
            async with api.enter(getattr(any_node, kind)("orders/42")) as held:
                grant = getattr(held, "grant", held)
                if noticed:
                    lose_lease(held)
                else:
                    await api(any_node.force_release("orders/42"))
        assert raised.value.key == "orders/42"
        assert raised.value.reason is grant.lost.reason is LossReason.FORCED
        assert grant.lost.is_set()
        assert await api(grant.lost.wait(0))
        assert kind == "lock" or held.stop.is_set()


async def test_loss_is_recorded_when_the_block_raises(api, any_node):
    with pytest.raises(KeyError):
        async with api.enter(any_node.lock("k")) as grant:
            await api(any_node.force_release("k"))
            raise KeyError
    assert grant.lost.reason is LossReason.FORCED


@pytest.mark.parametrize("timeout", [0, 0.0001, 0.001, 0.005, 5])
async def test_short_timeout_acquires_a_free_lock(api, any_node, answered, timeout):
    keys = (f"free/{number}" for number in itertools.count())
    for _ in range(10):
        grant = await answered(lambda: any_node.acquire(next(keys), timeout=timeout))
        await api(grant.release())
    assert await api.collect(any_node.locks("free/")) == []


async def test_only_lock_requests_raise_lock_timeout(api, any_node, answered):
    node = any_node
    async with api.enter(node.lock("k")):
        for timeout in (0, 0.01):
            for request in (
                lambda timeout: node.acquire("k", timeout=timeout),
                lambda timeout: node.acquire_all(["k"], timeout=timeout),
                lambda timeout: node.election("k").campaign(timeout=timeout),
            ):
                with pytest.raises(tenure.LockTimeout) as raised:
                    await answered(functools.partial(request, timeout))
                assert raised.value.key == "k"
    gate = await api(node.gate(start_open=True, refresh_window=10))
    permit = gate.enter()
    with pytest.raises(TimeoutError) as raised:
        await api(gate.drain(timeout=0.01))
    assert type(raised.value) is tenure.OperationTimeout
    permit.leave()


async def test_listing_has_every_lock(api, any_node):
    keys = [f"k/{number:04}".encode() for number in range(1500)]
    grants = [await api(any_node.acquire_all(keys[n : n + 50])) for n in range(0, 1500, 50)]
    assert [lock.key for lock in await api.collect(any_node.locks("k/"))] == keys
    if not api.is_async:
        assert (len(any_node.locks("k/")), bool(any_node.locks("other/"))) == (1500, False)
    await api(any_node.release_all())
    assert not any(grant.held or grant.lost.is_set() for grant in grants[0])


@pytest.mark.suite("slow")
async def test_other_listings_are_complete(api):
    node = await api.node()
    granter, orchestrator = await api(node.granter("g")), await api(node.orchestrator(drive=False))
    for number in range(1100):
        await api(node.once(f"job/{number}", 0))
        await api(granter.promote(f"lease/{number}", "a"))
        await api(orchestrator.schedule(f"s{number}", "task", scope="singleton"))
        await api(orchestrator.run_now(f"s{number}"))
    assert len(await api(node.job_ticks())) == 1100
    assert len(await api(node.issued_leases())) == 1100
    assert len(await api.collect(orchestrator.schedules())) == 1100
    assert len(await api(orchestrator.runs())) == 1100
    await api(node.close())


async def test_in_memory_node_warns_if_a_cluster_is_configured(api, monkeypatch, tmp_path):
    monkeypatch.setenv("TENURE_CONNECT", "127.0.0.1:1")
    with pytest.warns(RuntimeWarning, match=r"tenure\.connect\(\)"):
        await api((await api.node()).close())
    await api((await api.node(data_dir=tmp_path / "data")).close())


async def test_background_candidate_campaigns_again_after_its_work_fails(api, any_node, caplog):
    tokens = []

    def fail_once(leadership):
        tokens.append(leadership.token)
        if len(tokens) == 1:
            raise ConnectionError("the database has restarted")
        return leadership.stop.wait(LIMIT)

    async with api.enter(any_node.election("e").start(fail_once)):
        await wait_until_async(lambda: len(tokens) == 2)
        assert (await api(any_node.holder("e"))).token == tokens[1] > tokens[0]
    assert await api(any_node.holder("e")) is None
    await wait_until_async(lambda: "the database has restarted" in caplog.text)


OUTLIVES_MAIN = """
import asyncio, sys, threading

async def work():
    import tenure.aio
    async with tenure.aio.Node(data_dir=sys.argv[1]) as node, node.election("e"):
        async with node.lock("k") as grant, await node.gate():
            print((await node.holder("k")).token == grant.token)

def outlive():
    threading.main_thread().join()
    asyncio.run(work())

threading.Thread(target=outlive).start()
"""


def test_asyncio_works_after_the_main_thread_has_exited(program, tmp_path):
    result = program(OUTLIVES_MAIN, str(tmp_path / "data"))
    assert (result.stdout, result.stderr) == ("True\n", "")


async def test_released_grant_cannot_be_entered(api, any_node):
    for holder in (
        await api(any_node.acquire("a")),
        await api(any_node.acquire_all(["b", "c"])),
        await api(any_node.election("d").campaign()),
    ):
        async with api.enter(holder):
            pass
        with pytest.raises(tenure.NotHolderError, match="already released"):
            async with api.enter(holder):
                pytest.fail("the block ran without the lock")


async def test_releasing_more_than_is_held_has_no_effect(api, any_node):
    lock = any_node.lock("k", reentrant=True)
    async with api.enter(lock) as grant:
        with pytest.raises(tenure.NotHolderError, match="2 times"):
            await api(lock.release(2))
        assert grant.held


async def test_leader_must_stop_once_its_lock_is_released(api, any_node):
    leadership = await api(any_node.election("e").campaign())
    await api(any_node.release_all())
    assert leadership.stop.is_set()


async def test_connect_rejects_the_connect_setting(api):
    with pytest.raises(tenure.InvalidArgumentError, match="first argument"):
        (tenure.aio if api.is_async else tenure).connect("127.0.0.1:1", connect="127.0.0.1:2")


def test_blocking_api_rejects_functions_whose_body_would_not_run(node):
    async def coroutine(_=None):
        pass

    def generator(_=None):
        yield

    election = node.election("e")
    with node.lock("held") as grant:
        for call in (election.run, election.start, node.on_event, grant.lost.add_callback):
            for function in (coroutine, generator):
                with pytest.raises(TypeError, match="does not run its body"):
                    call(function)
    with pytest.raises(TypeError, match="does not run its body"):
        election.run(lambda leadership: coroutine(leadership.token))
    for wrapper in (lambda: coroutine(1), contextlib.contextmanager(generator)):
        with pytest.raises(TypeError, match="does not run its body"):
            node.lock("k")(wrapper)()
    assert not node.locks()


async def test_aio_coroutine_callbacks_run():
    received = asyncio.Queue()
    async with tenure.aio.Node() as node:
        grant = await node.acquire("k")
        grant.lost.add_callback(received.put)
        node.on_event(received.put)
        lose_lease(grant)
        await wait_until_async(lambda: received.qsize() == 2)


async def test_aio_concurrent_opens_share_one_node():
    node = tenure.aio.Node()

    async def node_id():
        return (await node).node_id

    assert len(set(await asyncio.gather(node_id(), node_id()))) == 1
    await node.close()


@pytest.mark.parametrize("kind", ["acquire_all", "release(2)"])
async def test_aio_cancelled_release_releases_every_grant(kind, tmp_path):
    async with tenure.aio.Node(data_dir=tmp_path / "data") as node:

        async def work():
            if kind == "acquire_all":
                async with await node.acquire_all(["a", "b"]):
                    asyncio.current_task().cancel()
            else:
                lock = node.lock("a", reentrant=True)
                await lock.acquire()
                await lock.acquire()
                asyncio.current_task().cancel()
                await lock.release(2)

        with pytest.raises(asyncio.CancelledError):
            await asyncio.create_task(work())
        await (await node.acquire_all(["a", "b"], timeout=LIMIT)).release()


async def test_aio_candidate_campaigns_again_after_a_stray_cancellation():
    tokens = []

    async def work(leadership):
        tokens.append(leadership.token)
        child = asyncio.create_task(asyncio.sleep(LIMIT))
        child.cancel()
        await child

    async with tenure.aio.Node() as node, node.election("e").start(work):
        await wait_until_async(lambda: len(tokens) >= 2)


async def test_aio_run_checks_its_stop_event_before_it_campaigns():
    blocking, stop = threading.Event(), asyncio.Event()
    blocking.set()
    stop.set()
    async with tenure.aio.Node() as node:
        with pytest.raises(TypeError, match="stop: expected"):
            await node.election("e").run(asyncio.sleep, blocking)
        elected = asyncio.Queue()
        await node.election("e").run(elected.put, stop)
        assert elected.empty()
