"""A clean stop is never worse than a crash: every kind of holder, by every way to stop.

A holder prints the time until which it may rely on its lease, and then starts a step. In the first
table the step never ends, so no successor may get the lock before that time. In the second, the
step ends when it is signaled, so the lock is free once the stop has returned.
"""

from __future__ import annotations

import asyncio
import signal
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import tenure
import tenure.aio
from native import compile_program
from shell import COMMAND
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("variants")

PRELUDE = """
import atexit, signal, sys, threading, time
# The rest of the application's shutdown, which runs after Tenure has closed its nodes.
atexit.register(lambda: (print("stopped"), sys.stdin.readline()))
import tenure
address, key, is_cooperative = sys.argv[1], sys.argv[2], sys.argv[3] == "cooperative"

def step(grant, stop=None):
    print(time.monotonic() + grant.remaining)
    while not (is_cooperative and (grant.lost if stop is None else stop).is_set()):
        time.sleep(0.05)
        if grant.lost.is_set():
            assert grant.lost.reason != "forced"
"""

BLOCKING = """
def in_block(block):
    def run():
        with block as held:
            step(held[0] if isinstance(held, tuple) else getattr(held, "grant", held))
    background(run)

def background(function, *arguments):
    threading.Thread(target=function, args=arguments, daemon=True).start()

def lead(leadership):
    step(leadership.grant, leadership.stop)

node = tenure.connect(address, request_timeout=60)
node.wait_ready(timeout=600)
owner = node.session(key) if "session" in key else node
HOLD
sys.stdin.readline()
STOP
"""
BLOCKING_HOLDERS = {
    "lock": "in_block(owner.lock(key))",
    "locks": "in_block(owner.acquire_all([key, key + '/2']))",
    "leadership": "in_block(owner.election(key))",
    "candidate": "owner.election(key).start(lead)",
    "run": "background(owner.election(key).run, lead)",
    "grant": "background(step, owner.acquire(key))",
    "manual": "background(step, owner.acquire(key, renew='manual'))",
}
BLOCKING_STOPS = {
    "close": "node.close()",
    "session": "owner.close()",
    "exit": "",
    "sigterm": "signal.signal(15, lambda *_: sys.exit()); signal.raise_signal(15)",
    "sigint": "signal.raise_signal(signal.SIGINT)",
}

ASYNCIO = """
import asyncio, tenure.aio

async def lead(leadership):
    await asyncio.to_thread(step, leadership.grant, leadership.stop)

async def in_block(block):
    async with block as held:
        job = asyncio.get_running_loop().run_in_executor(None, step, getattr(held, "grant", held))
        try:
            await asyncio.shield(job)
        finally:
            await asyncio.wait([job])

async def serve(election):
    async with election.start(lead):
        await asyncio.Event().wait()

async def main():
    async with tenure.aio.connect(address, request_timeout=60) as node:
        await node.wait_ready(timeout=600)
        owner = await node.session(key) if "session" in key else node
        task = asyncio.create_task(HOLD)
        await asyncio.to_thread(sys.stdin.readline)
        STOP

asyncio.run(main())
"""
ASYNCIO_HOLDERS = {
    "lock": "in_block(owner.lock(key))",
    "leadership": "in_block(owner.election(key))",
    "candidate": "serve(owner.election(key))",
    "run": "owner.election(key).run(lead)",
}
ASYNCIO_STOPS = {
    "close": "pass",
    "session": "await owner.close()",
    "cancel": "task.cancel(); await asyncio.wait([task], timeout=6)",
}


def programs(template, holders, stops):
    return {
        f"{holder}-{stop}": PRELUDE + template.replace("HOLD", hold).replace("STOP", code)
        for holder, hold in holders.items()
        for stop, code in stops.items()
    }


TABLES = {
    "blocking": programs(BLOCKING, BLOCKING_HOLDERS, BLOCKING_STOPS),
    "asyncio": {
        **programs(ASYNCIO, ASYNCIO_HOLDERS, ASYNCIO_STOPS),
        **programs(
            ASYNCIO,
            {"run": ASYNCIO_HOLDERS["run"]},
            {"sigterm": "signal.raise_signal(15); await task"},
        ),
        # A closed session reports no remaining time, but the step still relies on the lease.
        **programs(
            ASYNCIO,
            {"lock": ASYNCIO_HOLDERS["lock"]},
            {"session-cancel": "await owner.close(); task.cancel(); await asyncio.Event().wait()"},
        ),
    },
}


@pytest.fixture
def successor(service):
    with tenure.connect(service.address, request_timeout=LIMIT) as node:
        yield node


def overlaps(successor, holders):
    """Stops the holders, and returns those whose successor started during their lease."""

    def overlap(key):
        holder = holders[key]
        deadline = float(holder.line())
        holder.send("stop")
        with successor.acquire(key, timeout=LIMIT):
            return time.monotonic() < deadline

    with ThreadPoolExecutor(len(holders)) as pool:
        return [
            key
            for key, is_early in zip(holders, pool.map(overlap, holders), strict=True)
            if is_early
        ]


@pytest.mark.parametrize("api", TABLES)
def test_lease_outlasts_a_step_that_does_not_end(start, service, successor, api):
    holders = {key: start(code, service.address, key, "stuck") for key, code in TABLES[api].items()}
    assert overlaps(successor, holders) == []


@pytest.mark.suite("slow")
def test_native_lease_outlasts_a_step_that_does_not_end(
    start, service, successor, prefix, tmp_path
):
    sources, out = ["tests/cpp/clean_stop.cpp"], tmp_path / "holder"
    program = str(compile_program(prefix, sources, out, "-std=c++17", compiler="c++"))
    cells = [
        (holder, stop)
        for holder in ("c", "grant", "leadership")
        for stop in ("close", "session", "destructor", "free")
    ]
    cells += [
        (holder, stop) for holder in ("permit", "themis", "job") for stop in ("close", "free")
    ]
    cells += [("job", "orchestrator")]
    holders = {"-".join(cell): start(command=[program, service.address, *cell]) for cell in cells}
    assert overlaps(successor, holders) == []


@pytest.mark.parametrize(
    ("api", "key"),
    [
        ("blocking", "lock-close"),
        ("blocking", "candidate-close"),
        ("blocking", "run-session"),
        ("asyncio", "lock-close"),
        ("asyncio", "candidate-close"),
        ("asyncio", "candidate-cancel"),
        ("asyncio", "run-sigterm"),
    ],
)
def test_lock_is_released_once_the_step_ends(start, service, successor, api, key):
    holder = start(TABLES[api][key], service.address, key, "cooperative")
    holder.line()
    holder.send("stop")
    holder.expect("stopped")
    assert successor.holder(key) is None


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP])
def test_command_keeps_the_lock_until_its_program_exits(start, service, successor, number):
    code = f"import signal; signal.signal({number:d}, lambda *_: print('signal'))"
    # Python would not handle a signal that arrives just before a blocking read.
    code += "; import os, select; os.write(1, b'up\\n')"
    code += "\nwhile not select.select([0], [], [], 0.05)[0]: pass"
    arguments = ["lock", "--connect", service.address, "k", "--", sys.executable, "-c", code]
    job = start(command=[*COMMAND, *arguments])
    job.expect("up")
    job.signal(number)
    job.expect("signal")
    assert successor.holder("k") is not None
    job.send("")
    wait_until(lambda: successor.holder("k") is None)


@pytest.mark.parametrize(
    "code",
    [
        "g = node.acquire('k'); node.close()",
        "g = node.acquire('k')",
        "with node.lock('k'): node.close()",
    ],
)
def test_lock_that_is_still_held_is_left_to_expire(program, service, successor, code):
    code = code.replace("'k'", "'k', ttl=3600")
    connect = f"node = tenure.connect({service.address!r}, session_ttl=3600); node.wait_ready()"
    result = program(f"import logging, tenure; logging.basicConfig(); {connect}\n{code}")
    assert successor.holder("k") is not None
    assert "left to expire" in result.stderr


async def test_timeout_in_a_block_releases_the_lock_although_a_thread_is_busy():
    stop = threading.Event()
    unrelated = asyncio.create_task(asyncio.to_thread(stop.wait, LIMIT))
    async with tenure.aio.Node() as node:
        with pytest.raises(asyncio.TimeoutError):
            async with node.lock("k", ttl=3600):
                await asyncio.wait_for(asyncio.Event().wait(), 0.05)
        assert await node.holder("k") is None
    stop.set()
    await unrelated


@pytest.mark.filterwarnings("ignore:.*garbage-collected")
@pytest.mark.parametrize("keeps_grant", [True, False])
def test_late_release_by_key_spares_the_next_holder(node, keeps_grant):
    first = node.acquire("k", ttl=0.1, renew="manual")
    if not keeps_grant:
        del first
    with ThreadPoolExecutor(1) as other:
        second = other.submit(node.acquire, "k").result()
    with pytest.raises(tenure.NotHolderError):
        node.release("k")
    second.release()


def test_loss_of_a_manual_grant_is_final(node):
    def work(grant):
        # The holder's deadline is only a millisecond before the ledger's, so do not sleep.
        deadline = time.monotonic() + LIMIT
        while not grant.lost.is_set():
            assert time.monotonic() < deadline

    for _ in range(10):
        with pytest.raises(tenure.NotHolderError), node.lock("k", ttl=0.1, renew="manual") as grant:
            work(grant)
        assert grant.lost.is_set()
