"""Programs that use gevent or eventlet."""

from __future__ import annotations

import importlib.util

import pytest

PATCHED = {
    "gevent": (
        "from gevent import monkey; monkey.patch_all(); import gevent as green; go = "
        "green.spawn; Ended = green.GreenletExit"
    ),
    "eventlet": (
        "import eventlet as green; green.monkey_patch(); go = green.spawn; import greenlet; "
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

    first, second = go(wait), go(lose)
    while node.holder("k").waiters == 0 or node.holder("l") is None:
        green.sleep(0.001)
    # Given up while it waits: nothing stays queued or held.
    third = go(wait)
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
def test_greenlets_go_on(start, library, order):
    """Other greenlets run while one waits, whether the library was patched before or after the
    import.
    """
    if importlib.util.find_spec(library) is None:
        pytest.skip(f"{library} is not installed")
    begin = "import tenure\n" if order == "imported first" else ""
    ended = start(
        "import warnings; warnings.simplefilter('ignore', DeprecationWarning)\n"
        + begin
        + PATCHED[library]
        + PROGRAM
    ).end()
    assert (ended.code, ended.out) == (0, "end\n"), ended.err
    assert "Traceback" not in ended.err, ended.err
