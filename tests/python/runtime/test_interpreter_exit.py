"""Shutdown while calls or runs are in progress."""

from __future__ import annotations

import threading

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
