"""A gate that is shared with worker processes. ``tests/cpp/shared_gate.cpp`` has the races."""

from __future__ import annotations

import pickle

import pytest

import tenure
import tenure.aio
from tenure.gate import SharedGate
from waiting import LIMIT, wait_until

PRELUDE = f"""
import os, signal, sys, time, warnings
import tenure
from tenure.gate import SharedGate
warnings.simplefilter("ignore", DeprecationWarning)

def spawn(body):
    pid = os.fork()
    if pid == 0:
        body()
        os._exit(0)
    return pid

def wait_until(condition):
    deadline = time.monotonic() + {LIMIT}
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.002)

shared = SharedGate(2)
"""
FORKED_WORKER = """
node = tenure.Node(gate_refresh_window=10)
gate = node.gate()
gate.share(shared)
gate.hold("primary")
wait_until(shared.check)
inherited = shared.write(0)

def work():
    assert not gate.check()
    assert not inherited.precommit() and not inherited.finish()
    with shared.write(1) as permit:
        print(permit.epoch == inherited.epoch, flush=True)
    abandoned = shared.write(1)
    os.kill(os.getpid(), signal.SIGKILL)

os.waitpid(spawn(work), 0)
print(gate.status()["in_flight"], bool(inherited.finish()))
shared.reap(1)
gate.resign()
print(gate.status()["permits"], shared.check())
node.close()
"""
RESTARTED_OWNER = """
def open_owner():
    node = tenure.Node(data_dir=sys.argv[1], take_over="release", gate_refresh_window=10)
    node.wait_ready()
    return node

def own():
    gate = open_owner().gate()
    gate.share(shared)
    gate.hold("primary", ttl=5)
    signal.pause()

owner = spawn(own)
wait_until(shared.check)
permit = shared.write(0)
os.kill(owner, signal.SIGKILL)
os.waitpid(owner, 0)
with open_owner() as node:
    with node.lock("primary"):
        print(bool(permit.finish()))
"""


@pytest.fixture
def shared():
    return SharedGate(2)


@pytest.fixture
def gate(node, shared):
    """An open gate that owns ``shared``."""
    gate = node.gate()
    gate.share(shared)
    gate.hold("primary")
    assert gate.wait(timeout=LIMIT)
    wait_until(shared.check)
    return gate


def rejection(shared: SharedGate) -> str:
    with pytest.raises(tenure.DeniedError) as caught:
        shared.write(0)
    return caught.value.reason


def test_forked_worker_writes_and_cannot_release_its_parents_permit(program):
    result = program(PRELUDE + FORKED_WORKER)
    assert (result.stdout, result.stderr) == ("True\n2 True\n3 False\n", "")


def test_takeover_waits_for_the_workers_of_a_dead_owner(program, tmp_path):
    """The owner's exit does not prove that its workers have stopped acknowledging writes."""
    result = program(PRELUDE + RESTARTED_OWNER, str(tmp_path / "data"))
    assert (result.stdout, result.stderr) == ("False\n", "")


def test_drain_stops_the_workers_and_waits_for_them(gate, shared):
    permit = shared.write(1)
    with pytest.raises(tenure.OperationTimeout):
        gate.drain(timeout=0.01)
    assert rejection(shared) == "draining"
    gate.cancel_drain()
    assert shared.check()
    assert permit.finish()
    gate.resign(timeout=LIMIT)
    assert not shared.check()


def test_grace_waits_for_the_workers_and_admits_new_writes(gate, shared):
    with shared.write(0):
        with pytest.raises(tenure.OperationTimeout):
            gate.grace(timeout=0.01)
        assert shared.write(1).finish()
    gate.grace(timeout=LIMIT)


def test_counters_cover_the_workers(gate, shared):
    own, theirs = gate.enter(), shared.write(1)
    assert gate.status()["in_flight"] == 2
    gate.observe(own.epoch + 1, "other")
    assert not theirs.finish()
    assert rejection(shared) == "superseded"
    status = gate.status()
    assert (status["permits"], status["in_flight"], status["uncertain"]) == (2, 1, 1)
    assert status["rejected"] == [("superseded", 1)]


def test_lease_is_not_released_while_a_worker_writes(node, gate, shared):
    permit = shared.write(0)
    gate.close()
    assert node.holder("primary") is not None
    assert not permit.finish()
    wait_until(lambda: node.holder("primary") is None)


@pytest.mark.parametrize("mode", ["disabled", "log-only"])
def test_mode_applies_to_the_workers(node, shared, mode):
    gate = node.gate(mode=mode)
    gate.share(shared)
    assert shared.write(0).finish()
    gate.mode = "block-write"
    assert rejection(shared) == "never_granted"


def test_shared_gate_has_one_owner_at_a_time(node, gate, shared):
    successor = node.gate("successor")
    with pytest.raises(tenure.BusyError, match="owns the shared gate"):
        successor.share(shared)
    with pytest.raises(tenure.MisuseError, match="already shared"):
        gate.share(SharedGate(1))
    permit = shared.write(0)
    gate.close()
    assert rejection(shared) == "closed"
    successor.hold("other")
    assert successor.wait(timeout=LIMIT)
    successor.share(shared)
    assert not permit.finish()
    assert shared.write(0).epoch == successor.require()


def test_invalid_arguments(shared):
    for slots in 0, -1, 2**20 + 1:
        with pytest.raises(tenure.InvalidArgumentError, match=r"^slots"):
            SharedGate(slots)
    for call in shared.write, shared.reap:
        for slot in -1, shared.slots:
            with pytest.raises(tenure.InvalidArgumentError, match=r"^slot"):
                call(slot)
    with pytest.raises(TypeError, match="before forking"):
        pickle.dumps(shared)


async def test_asyncio_gate_can_be_shared(shared):
    async with tenure.aio.Node(gate_refresh_window=10) as node:
        gate = await node.gate()
        await gate.hold("primary")
        assert await gate.wait(timeout=LIMIT)
        await gate.share(shared)
        assert shared.write(0).finish()
