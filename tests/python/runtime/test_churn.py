"""An object that has ended leaves nothing behind, however many have come and gone.

The node is in memory, because a log would hide a leak of a few bytes. ``soak.py`` covers members.
Gates are left out: their memory stays mapped, so that a stale pointer reads a closed gate.
"""

from __future__ import annotations

import pytest

from waiting import LIMIT

pytestmark = pytest.mark.suite("variants")

PROGRAM = """
import ctypes, gc, sys, threading, tenure

class MallocInfo(ctypes.Structure):
    _fields_ = [("counters", ctypes.c_int * 10)]

def allocated_bytes():
    gc.collect()
    mallinfo = ctypes.CDLL(None).mallinfo
    mallinfo.restype = MallocInfo
    counters = mallinfo().counters
    return counters[4] + counters[7]  # In mappings of their own, and in the heaps.

# A timer that outlives its object must show, so nothing expires during the test.
DAY = 86_400

def session(name):
    node.session(name, ttl=DAY).close()

def lock(name):
    node.acquire(name, ttl=DAY).release()

def lock_in_a_new_session(name):
    with node.session(name, ttl=DAY) as owner:
        owner.acquire(name, ttl=DAY).release()

def abandoned_wait(name):
    with node.lock(name), node.session(name) as waiter:
        try:
            waiter.acquire(name, timeout=0.001)
        except tenure.LockTimeout:
            pass

def watch(name):
    with node.watch(name):
        lock(name)

def schedule(name):
    orchestrator.schedule(name, "task", every=DAY, scope="singleton")
    orchestrator.remove(name)

def run(name):
    orchestrator.schedule(name, "task", scope="singleton")
    orchestrator.run_now(name, key=name)
    started.acquire()
    orchestrator.remove(name)

run_under_a_lock = run

with tenure.Node() as node, node.orchestrator() as orchestrator:
    started = threading.Semaphore(0)
    orchestrator.task("task")(lambda task: started.release())
    if sys.argv[1] == "run_under_a_lock":
        orchestrator.set_distributed_lock(node)
    samples = []
    # The first batch fills the bounded tables. The count then triples, so that a vector must grow.
    for batch, size in enumerate([1_100, 100, 3_000, 100]):
        for number in range(size):
            globals()[sys.argv[1]](f"{batch}-{number:04}")
        samples.append(allocated_bytes())
    # The minimum leaves out what a thread is just using.
    print((min(samples[2:]) - min(samples[:2])) / 3_100)
"""


@pytest.mark.parametrize(
    "kind",
    [
        "session",
        "lock",
        "lock_in_a_new_session",
        "abandoned_wait",
        "watch",
        "schedule",
        "run",
        "run_under_a_lock",
    ],
)
def test_memory_levels_off(program, kind):
    result = program(PROGRAM, kind, seconds=4 * LIMIT)
    assert result.returncode == 0, result.stderr
    bytes_per_object = float(result.stdout)
    assert bytes_per_object < 8
