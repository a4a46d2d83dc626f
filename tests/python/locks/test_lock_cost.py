"""What a lock costs in Python. The tests count executed lines, which no load changes."""

from __future__ import annotations

import asyncio
import gc
import sys
import threading

import pytest

import tenure
import tenure.aio
from cluster import PATIENT
from tenure._runtime.inbox import inbox
from waiting import LIMIT


def package_lines(action):
    """Returns the number of lines of the package that ``action`` executes."""
    lines = 0

    def trace(frame, event, _):
        nonlocal lines
        lines += event == "line" and frame.f_globals["__name__"].startswith("tenure.")
        return trace

    # Otherwise the finalizers of other tests' objects would count.
    gc.disable()
    sys.settrace(trace)
    try:
        action()
    finally:
        sys.settrace(None)
        gc.enable()
    return lines


@pytest.mark.parametrize("options", [{}, {"reentrant": True}, {"mode": "shared", "ttl": 600}])
def test_uncontended_block_runs_no_python_code(node, options):
    lock = node.lock("k", **options)

    def block():
        with lock:
            pass

    assert package_lines(block) == 0


def close_a_session(node, count):
    sessions = [node.session(f"s{number}") for number in range(count)]
    grants = [session.acquire(session.name) for session in sessions]
    grants[0].release()
    return grants, sessions[0].close


def release_by_key(node, count):
    return [node.acquire(f"k{number}") for number in range(count)], lambda: node.release("k0")


@pytest.mark.parametrize("prepare", [close_a_session, release_by_key])
def test_cost_does_not_depend_on_other_grants(prepare):
    def cost(count):
        with tenure.Node() as node:
            _grants, action = prepare(node, count)
            return package_lines(action)

    assert cost(200) == cost(2)


async def test_asyncio_lock_needs_no_other_python_thread(service):
    """The thread that runs callbacks is blocked here."""
    finished = threading.Event()
    async with tenure.aio.connect(service.address, **PATIENT) as node:
        inbox().post(finished.wait)
        try:
            grant = await asyncio.wait_for(node.acquire("k"), LIMIT)
            await asyncio.wait_for(grant.release(), LIMIT)
        finally:
            finished.set()
        assert await node.holder("k") is None
