"""Shutdown while calls or runs are in progress."""

from __future__ import annotations

import threading

import pytest

import tenure
from waiting import LIMIT


def test_closing_a_node_closes_its_orchestrator_first(tmp_path):
    """A run is cancelled while it still holds its lease, so its result is recorded."""
    started, seen = threading.Event(), []
    with tenure.Node(node_id="a", data_dir=tmp_path) as node:
        orch = node.orchestrator()

        @orch.task("work")
        def work(task):
            started.set()
            task.wait_cancelled(LIMIT)
            seen.append(task.stop_reason)
            task.save_checkpoint(b"half")

        orch.schedule("s", "work", scope="singleton")
        run = orch.run_now("s")
        assert started.wait(LIMIT)
        node.close(timeout=LIMIT)
    assert seen == ["closing"]
    with (
        tenure.Node(node_id="a", data_dir=tmp_path) as node,
        node.orchestrator(drive=False) as orch,
    ):
        assert orch.run(run)["state"] == "succeeded"


BUSY = """
import sys, threading, tenure
node = tenure.connect(sys.argv[1], request_timeout=60)
started = threading.Barrier(9)
def work(name):
    node.acquire(name).release()
    started.wait()
    while True:
        node.acquire(name).release()
for i in range(8):
    threading.Thread(target=work, args=(f"k{i}",), daemon=True).start()
started.wait()
"""


def test_program_exits_quietly_while_its_threads_acquire_locks(start, service):
    for _ in range(5):
        result = start(BUSY, service.address).wait()
        # A thread may be between its acquisition and its release.
        warning = "a lock is still held, and is left to expire; release it first key=k{}\n"
        assert (result.code, result.out) == (0, "")
        assert result.err in ("", *map(warning.format, range(8)))


UNDER_NATIVE_FRAMES = """
import os, sys, threading, time, types, tenure.errors
is_inside = threading.Event()
def spin(*_):
    is_inside.set()
    while True:
        time.sleep(0.001)
class Spinning:
    __fspath__ = spin
class Lingering:
    def __del__(self, sleep=time.sleep, write=os.write):
        sleep(0.2)
        write(1, b"finalized\\n")
def convert_argument():
    tenure._core.client_settings(Spinning())
def raise_error():
    tenure.InvalidArgumentError.__setattr__ = spin
    tenure.due(cron="not cron")
def drop_reference():
    class Path:
        def __fspath__(self):
            return type("Name", (str,), {"__del__": spin})("/dev/null")
    tenure._core.client_settings(Path())
threading.Thread(target=globals()[sys.argv[1]], daemon=True).start()
is_inside.wait()
# The thread keeps the globals of this module alive, but not those of another.
sys.modules["other"] = types.ModuleType("other")
sys.modules["other"].lingering = Lingering()
"""


@pytest.mark.parametrize("way", ["convert_argument", "raise_error", "drop_reference"])
def test_program_exits_while_a_thread_runs_python_code_under_the_extension(start, way):
    """The thread takes the GIL during finalization, which is when CPython ends it."""
    result = start(UNDER_NATIVE_FRAMES, way).wait()
    assert (result.code, result.out, result.err) == (0, "finalized\n", "")
