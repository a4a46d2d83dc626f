"""Shutdown while calls or runs are in progress."""

from __future__ import annotations

import threading

import tenure
from waiting import LIMIT


def test_closing_a_node_closes_its_orchestrator_first(tmp_path):
    """A run is told to stop while it has its lease, and its end is recorded."""
    began, seen = threading.Event(), []
    with tenure.Node(node_id="a", data_dir=tmp_path) as node:
        orch = node.orchestrator(ramp_up=0)

        @orch.task("work")
        def work(task):
            began.set()
            task.wait_cancelled(LIMIT)
            seen.append(task.stop_reason)
            task.save_checkpoint(b"half")

        orch.schedule("s", "work", scope="singleton")
        run = orch.run_now("s")
        assert began.wait(LIMIT)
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
begun = threading.Barrier(9)
def work(name):
    node.acquire(name).release()
    begun.wait()
    while True:
        node.acquire(name).release()
for i in range(8):
    threading.Thread(target=work, args=(f"k{i}",), daemon=True).start()
begun.wait()
"""


def test_a_program_ends_quietly_while_its_threads_acquire_locks(start, service):
    for _ in range(5):
        ended = start(BUSY, service.address).end()
        assert (ended.code, ended.out, ended.err) == (0, "", "")
