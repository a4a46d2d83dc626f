"""Heartbeat receivers, and the granter's loop that feeds them."""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time

import pytest

import tenure
import tenure.aio
from bothapis import Api
from waiting import LIMIT, wait_until


@pytest.fixture(params=[False, True], ids=["blocking", "asyncio"])
def api(request):
    return Api(request.param)


def renews(receiver, *heartbeat, ttl):
    with contextlib.suppress(tenure.DeniedError):
        receiver.receive(*heartbeat, ttl=ttl)
        return True
    return False


async def test_receiver_grants_only_to_the_named_primary(api):
    node = await api.node(node_id="a")
    gate = await api(node.gate(refresh_window=10))
    receiver = gate.heartbeat_receiver()
    with pytest.raises(tenure.DeniedError, match="first on its connection"):
        await api(receiver.receive("a", 0, ttl=300))
    assert not gate.check()
    await api(receiver.receive("a", 0, ttl=300))
    assert gate.require() == 1
    await api(receiver.receive_unnamed(1, ttl=300))
    assert gate.require() == 2
    with pytest.raises(tenure.DeniedError, match="names b as the primary"):
        await api(receiver.receive("b", 2, ttl=300))
    assert not gate.check()
    await api(gate.reset())
    with pytest.raises(tenure.DeniedError) as denied:
        gate.write()
    assert denied.value.reason is tenure.DenialReason.RESET
    await api(node.close())


def test_switchover_stops_the_writes_until_it_is_abandoned():
    with tenure.Node(node_id="a") as node, node.gate(refresh_window=10) as gate:
        receiver = gate.heartbeat_receiver()
        assert [renews(receiver, "a", 6, ttl=300) for _ in range(2)] == [False, True]
        with pytest.raises(tenure.FencedError):
            receiver.receive("b", 5, ttl=300)
        with pytest.raises(tenure.UncertainError), gate.write():
            assert not renews(receiver, "b", 6, ttl=300)
        with pytest.raises(tenure.DeniedError):
            gate.write()
        assert renews(receiver, "a", 6, ttl=300)
        with gate.write() as permit:
            assert permit.epoch == 7


def test_server_without_a_name_rejects_a_named_heartbeat_and_keeps_its_epoch():
    with tenure.Node() as node, node.gate(refresh_window=10) as gate:
        with pytest.raises(tenure.MisuseError, match="node_id"):
            gate.heartbeat_receiver().receive("a", 0, ttl=300)
        receiver = gate.heartbeat_receiver("a")
        assert [renews(receiver, "a", 0, ttl=300) for _ in range(2)] == [False, True]


async def test_cancelled_call_leaves_no_nonce(tmp_path):
    """Its thread could otherwise take a nonce after the server has replied."""
    async with tenure.aio.Node(node_id="a", data_dir=tmp_path) as node:
        receiver = (await node.gate()).heartbeat_receiver()
        with pytest.raises(tenure.DeniedError):
            await receiver.receive("a", 0, ttl=300)
        call = asyncio.ensure_future(receiver.receive("a", 0, ttl=300))
        await asyncio.sleep(0)
        call.cancel()
        await asyncio.wait([call])
        with pytest.raises(tenure.DeniedError, match="first on its connection"):
            await receiver.receive("a", 0, ttl=300)


def test_loop_fails_over_and_never_opens_two_gates(node):
    stop, unreachable, sent = threading.Event(), set(), []
    gates = {name: node.gate(name, refresh_window=10) for name in "ab"}
    receivers = {name: gate.heartbeat_receiver(name) for name, gate in gates.items()}

    def send(primary, version, ttl):
        sent.append((primary, version))
        if primary in unreachable or not renews(receivers[primary], primary, version, ttl=ttl):
            return False
        assert not any(gate.check() for name, gate in gates.items() if name != primary)
        unreachable.add(primary)
        return True

    with node.granter("controller") as granter:
        for name in "ab":
            while name not in unreachable:
                granter.promote_and_renew("kv", name, send, ttl=0.2, stop=stop)
    assert sent[0] == ("a", 0)
    assert gates["b"].status()["epoch"] == sent[-1][1] + 1 > gates["a"].status()["epoch"]


async def test_loop_tries_three_times_however_long_the_controller_stalls(api):
    results = [True, False, False, True, False, False, False]

    def send(_primary, _version, ttl):
        time.sleep(ttl / 2)
        return results.pop(0)

    node = await api.node()
    granter = await api(node.granter("controller", ttl=LIMIT))
    await api(granter.promote_and_renew("kv", "a", send, ttl=0.1))
    assert results == []
    await api(node.close())


async def test_stop_ends_the_wait_for_the_next_heartbeat(api):
    stop = asyncio.Event() if api.is_async else threading.Event()
    node = await api.node()
    granter = await api(node.granter("controller"))
    await api(granter.promote_and_renew("kv", "a", lambda *_: not stop.set(), ttl=3600, stop=stop))
    assert (await api(granter.issued_lease("kv"))).remaining > 1800
    await api(node.close())


async def test_loop_returns_only_once_the_lease_of_a_failed_holder_has_expired(api):
    node = await api.node()
    granter = await api(node.granter("controller", ttl=LIMIT))
    await api(granter.promote_and_renew("kv", "a", lambda *_: False, ttl=0.5))
    # This would raise TooEarlyError if the holder could still write.
    assert await api(granter.promote("kv", "b")) == 2
    await api(node.close())


@pytest.mark.parametrize("remaining", [0.1, 3600], ids=["expired", "valid"])
async def test_next_granter_resumes_the_holder_in_its_epoch(api, remaining):
    stop, sent = asyncio.Event() if api.is_async else threading.Event(), []

    def send(*heartbeat):
        sent.append(heartbeat)
        stop.set()
        return True

    node = await api.node()
    first = await api(node.granter("controller", ttl=LIMIT))
    await api(first.promote("kv", "a", 7))
    await api(first.heartbeat("kv", ttl=remaining, nonce=None))
    await api(first.resign())
    await asyncio.sleep(0.2)
    second = await api(node.granter("controller", ttl=LIMIT))
    await api(second.resume("kv", send, ttl=5, stop=stop))
    assert sent == [("a", 6, 5.0)]
    await api(node.close())


def test_resume_sends_nothing_without_a_holder(node):
    with node.granter("controller", ttl=LIMIT) as granter:
        granter.resume("kv", pytest.fail, ttl=3600)
        epoch = granter.promote("kv", "a")
        granter.heartbeat("kv", ttl=3600, nonce=None)
        granter.acknowledge("kv", epoch)
        granter.resume("kv", pytest.fail, ttl=3600)


def test_loop_ends_after_a_switchover(node):
    versions = []

    def send(_primary, version, _ttl):
        versions.append(version)
        granter.acknowledge("kv", version + 1)
        if version:
            granter.promote("kv", "a")
        return True

    with node.granter("controller") as granter:
        for _ in range(2):
            granter.promote_and_renew("kv", "a", send, ttl=0.1)
    assert versions == [0, 1]


def test_loop_rejects_a_result_that_is_merely_truthy(node):
    with node.granter("controller") as granter, pytest.raises(TypeError, match="not str"):
        granter.promote_and_renew("kv", "a", lambda *_: "-ERR", ttl=1)


async def test_cancelling_the_asyncio_loop_ends_it():
    sent = asyncio.Event()

    async def send(*_):
        sent.set()
        return True

    async with tenure.aio.Node() as node, await node.granter("controller") as granter:
        loop = asyncio.ensure_future(granter.promote_and_renew("kv", "a", send, ttl=0.1))
        await sent.wait()
        loop.cancel()
        await asyncio.wait([loop])
        assert loop.cancelled()
        wait_until(lambda: not granter._sync.issued_lease("kv").remaining)
