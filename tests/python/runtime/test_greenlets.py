"""Programs that use gevent or eventlet."""

from __future__ import annotations

import importlib.util

import pytest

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

PROGRAM = """
import time, tenure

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
    while node.holder("k").waiters == 0 or node.holder("l") is None:
        green.sleep(0.001)
    # A waiter that is killed must leave the queue and hold nothing.
    third = spawn(wait)
    while node.holder("k").waiters < 2:
        green.sleep(0.001)
    third.kill()
    while node.holder("k").waiters > 1:
        green.sleep(0.001)
    assert steps == []
    node.force_release("l")
    held.release()
    while len(steps) < 2 or not events:
        green.sleep(0.001)
    assert sorted(map(str, steps)) == ["True", "locked"], steps
    assert [event.kind for event in events] == ["lost"], events
    while node.holder("k") is not None:
        green.sleep(0.001)
    with node.orchestrator(ramp_up=0) as orch:
        done = []
        orch.task("t")(lambda task: done.append(task.tick))
        orch.schedule("s", "t", every=3600, scope="singleton")
        orch.run_now("s")
        while not done:
            green.sleep(0.001)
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
            while len(grants) < count:
                green.sleep(0.001)
        assert grants[1] is None, grants
        grants[0].release()
    with node.lock("k", reentrant=True), node.lock("k", reentrant=True, timeout=0):
        print("end")
"""


@pytest.mark.parametrize("library", PATCHED)
def test_reentrant_lock_is_not_inherited_from_a_finished_greenlet(program, library):
    if importlib.util.find_spec(library) is None:
        pytest.skip(f"{library} is not installed")
    result = program(PATCHED[library] + FINISHED_OWNER)
    assert result.stdout == "end\n", result.stderr
