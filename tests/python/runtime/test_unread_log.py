"""Programs whose stderr is a full pipe."""

from __future__ import annotations

import os
import subprocess

import pytest

from programs import python
from waiting import LIMIT

PROGRAM = """
import threading, time, tenure
node = tenure.Node()
grant = node.acquire("k")
notified, done = threading.Event(), threading.Event()
grant.lost.add_callback(lambda lost: notified.set())
gate = node.gate("w")
orch = node.orchestrator()

def fail(task):
    raise RuntimeError("x" * 4000)

orch.task("fail")(fail)
orch.task("work")(lambda task: done.set())
for kind in ("fail", "work"):
    orch.schedule(kind, kind, every=3600, scope="singleton")
for epoch in range(1, 4000, 2):
    # Each iteration logs a warning.
    gate.heartbeat(epoch, ttl=5, nonce=gate.next_nonce())
    gate.observe(epoch + 1, "other")
node.on_event(lambda event: 1 / 0)
node.force_release("k")
print("notified", notified.wait(60), flush=True)
run = orch.run_now("fail")
while orch.run(run)["state"] not in ("failed", "succeeded"):
    time.sleep(0.01)
orch.run_now("work")
print("done", done.wait(60), flush=True)
import os; os._exit(0)
"""


@pytest.mark.suite("integration")
def test_blocked_log_output_stalls_nothing():
    """Losses are still reported and tasks still run."""
    unread, stderr = os.pipe()
    try:
        result = subprocess.run(
            python(PROGRAM),
            stdout=subprocess.PIPE,
            stderr=stderr,
            text=True,
            timeout=3 * LIMIT,
            check=False,
        )
    finally:
        os.close(unread)
        os.close(stderr)
    assert (result.returncode, result.stdout) == (0, "notified True\ndone True\n")
