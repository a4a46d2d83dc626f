"""Programs that use gevent or eventlet."""

from __future__ import annotations

import importlib.util

import pytest

from waiting import LIMIT

pytestmark = pytest.mark.suite("variants")

PATCHED = {
    "gevent": (
        "from gevent import monkey; monkey.patch_all(); import gevent as green; spawn = "
        "green.spawn; Ended = green.GreenletExit"
    ),
    "eventlet": (
        "import eventlet as green; green.monkey_patch(); spawn = green.spawn; import greenlet; "
        "Ended = greenlet.GreenletExit"
    ),
}

WAIT_UNTIL = f"""
import time

def wait_until(condition):
    deadline = time.monotonic() + {LIMIT}
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        green.sleep(0.001)
"""

PROGRAM = """
import tenure

events = []
with tenure.Node() as node:
    green.sleep(0.01)
    node.on_event(events.append)
    held = node.acquire("k")
    steps = []

    def wait():
        with node.lock("k"):
            steps.append("locked")

    def lose():
        lost = node.acquire("l")
        steps.append(lost.lost.wait(60))

    first, second = spawn(wait), spawn(lose)
    wait_until(lambda: node.holder("k").waiters and node.holder("l"))
    # A waiter that is killed must leave the queue and hold nothing.
    third = spawn(wait)
    wait_until(lambda: node.holder("k").waiters == 2)
    third.kill()
    wait_until(lambda: node.holder("k").waiters == 1)
    assert steps == []
    node.force_release("l")
    held.release()
    wait_until(lambda: len(steps) == 2 and events)
    assert sorted(map(str, steps)) == ["True", "locked"], steps
    assert [event.kind for event in events] == ["lost"], events
    wait_until(lambda: node.holder("k") is None)
    with node.orchestrator() as orch:
        done = []
        orch.task("t")(lambda task: done.append(task.tick))
        orch.schedule("s", "t", every=3600, scope="singleton")
        orch.run_now("s")
        wait_until(lambda: done)
print("end")
"""


@pytest.mark.parametrize("order", ["patched first", "imported first"])
@pytest.mark.parametrize("library", PATCHED)
def test_blocked_greenlet_does_not_block_others(start, library, order):
    """Monkey patching may happen before or after Tenure is imported."""
    if importlib.util.find_spec(library) is None:
        pytest.skip(f"{library} is not installed")
    early_import = "import tenure\n" if order == "imported first" else ""
    result = start(
        "import warnings; warnings.simplefilter('ignore', DeprecationWarning)\n"
        + early_import
        + PATCHED[library]
        + WAIT_UNTIL
        + PROGRAM
    ).wait()
    assert (result.code, result.out) == (0, "end\n"), result.err
    assert "Traceback" not in result.err, result.err


FINISHED_OWNER = """
import tenure

def acquire(key):
    grants.append(node.try_acquire(key, reentrant=True))

with tenure.Node() as node:
    for key in map(str, range(20)):
        grants = []
        for count in (1, 2):
            spawn(acquire, key)
            wait_until(lambda: len(grants) == count)
        assert grants[1] is None, grants
        grants[0].release()
    with node.lock("k", reentrant=True), node.lock("k", reentrant=True, timeout=0):
        print("end")
"""


@pytest.mark.parametrize("library", PATCHED)
def test_reentrant_lock_is_not_inherited_from_a_finished_greenlet(program, library):
    if importlib.util.find_spec(library) is None:
        pytest.skip(f"{library} is not installed")
    result = program(PATCHED[library] + WAIT_UNTIL + FINISHED_OWNER)
    assert result.stdout == "end\n", result.stderr


REPLICATED_WRITE = """
import tenure
from tenure.replica import EMPTY, Position

class Host:
    modes = ["sync"]
    end, upstream = EMPTY, None

    def position(self, group):
        return self.end

    def follow(self, group, primary, epoch):
        self.upstream = primary

    def promote(self, group, epoch):
        self.end = Position(epoch, 0)

settings = {"session_ttl": 600, "gate_refresh_window": 10, "request_timeout": 600}
hosts = {"a": Host(), "b": Host()}
nodes = [tenure.connect(sys.argv[1], node_id=name, **settings) for name in hosts]
a, b = (node.replica("g", hosts[node.node_id]) for node in nodes)
a.start(), b.start()
wait_until(lambda: len(nodes[0].servers.list()) == 2)
nodes[0].groups.create("g", ["a", "b"], min_in_sync=2, lease_ttl=600)
wait_until(lambda: (a.check() or b.check()) and (hosts["a"].upstream or hosts["b"].upstream))
primary, upstream = a if a.check() else b, hosts["a"].upstream or hosts["b"].upstream
with primary.write() as permit:
    # This greenlet runs only if `finish_at` yields.
    spawn(primary.confirmed, upstream.replica_id, Position(permit.epoch, 1))
    permit.finish_at(1, timeout=30)
print("end", flush=True)
os._exit(0)
"""


@pytest.mark.parametrize("library", PATCHED)
def test_write_that_waits_for_a_replica_yields(program, service, library):
    if importlib.util.find_spec(library) is None:
        pytest.skip(f"{library} is not installed")
    code = f"{PATCHED[library]}; import os, sys{WAIT_UNTIL}{REPLICATED_WRITE}"
    result = program(code, service.address)
    assert result.stdout == "end\n", result.stderr


TEST_CLUSTER = """
import sys, tenure.testing

with tenure.testing.Cluster(sys.argv[1], size=1) as cluster:
    node = cluster.connect()
    for fault in (cluster.partition, cluster.pause):
        fault("n1")
        try:
            node.lock("k").acquire(timeout=0.2)
        except tenure.UnavailableError:
            print("unavailable")
        cluster.heal()
        cluster.resume("n1")
        node.acquire("k").release()
"""


@pytest.mark.parametrize("library", PATCHED)
def test_test_cluster_works_with_greenlets(program, library, tmp_path):
    if importlib.util.find_spec(library) is None:
        pytest.skip(f"{library} is not installed")
    result = program(PATCHED[library] + TEST_CLUSTER, str(tmp_path))
    assert (result.returncode, result.stdout) == (0, "unavailable\n" * 2), result.stderr
