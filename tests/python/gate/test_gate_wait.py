"""Waiting for a gate, its typed events, and arguments that it rejects."""

from __future__ import annotations

import asyncio
import queue
from concurrent.futures import ThreadPoolExecutor

import pytest

import tenure
import tenure.aio
from waiting import LIMIT


def test_wait_returns_when_the_gate_opens():
    with tenure.Node() as node, node.gate("g") as gate, ThreadPoolExecutor() as pool:
        assert not gate.wait(timeout=0.01)
        waiter = pool.submit(gate.wait, timeout=LIMIT)
        gate.hold("primary")
        assert waiter.result()


def test_wait_fails_when_the_gate_is_closed():
    with tenure.Node() as node, ThreadPoolExecutor() as pool:
        gate = node.gate("g")
        waiter = pool.submit(gate.wait, timeout=LIMIT)
        gate.close()
        assert waiter.exception().status == "CLOSED"


def test_asyncio_wait():
    async def main():
        async with tenure.aio.Node() as node:
            gate = await node.gate("g")
            assert not await gate.wait(timeout=0.01)
            await gate.hold("primary")
            assert await gate.wait(timeout=LIMIT)

    asyncio.run(main())


def test_events_carry_phase_reason_and_epoch():
    events = queue.Queue()
    with tenure.Node() as node, node.gate("g") as gate:
        node.on_event(events.put)
        gate.heartbeat(4, ttl=60.0, nonce=gate.next_nonce())
        gate.observe(5, "other")
        received = [events.get(timeout=LIMIT) for _ in range(2)]
    assert [(e.kind, e.phase, e.reason, e.epoch) for e in received] == [
        ("gate_granted", "open", None, 4),
        ("gate_lost", "closed", "superseded", 4),
    ]


def test_hold_rejects_a_ttl_above_the_session_ttl():
    with (
        tenure.Node() as node,
        node.gate("g") as gate,
        pytest.raises(ValueError, match="session_ttl_ms"),
    ):
        gate.hold("primary", ttl=60)
