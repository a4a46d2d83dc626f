"""Blocked threads do not poll."""

from __future__ import annotations

import threading
from pathlib import Path

import pytest

import tenure
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")

THREADS = 20
WAITS = {
    "a lock": lambda node, held: node.acquire("k").release(),
    "a loss": lambda node, held: held.lost.wait(),
}


def wakes(thread: threading.Thread) -> int:
    """Returns how often a thread has begun to sleep."""
    status = Path(f"/proc/self/task/{thread.native_id}/status").read_text()
    return int(status.partition("voluntary_ctxt_switches:")[2].split()[0])


@pytest.mark.parametrize("what", WAITS)
def test_threads_that_wait_sleep(node, what):
    """Only the main thread wakes to look for Ctrl-C. A thousand others would hold it up."""
    held = node.session("other").acquire("k", renew="manual", ttl=600)
    threads = [
        threading.Thread(target=WAITS[what], args=(node, held), daemon=True) for _ in range(THREADS)
    ]
    for thread in threads:
        thread.start()

    def rested() -> bool:
        """Returns whether the threads have slept while the main thread has waited for a second."""
        before = sum(map(wakes, threads))
        with pytest.raises(tenure.LockTimeout):
            node.acquire("k", timeout=1)
        return sum(map(wakes, threads)) - before < THREADS

    wait_until(rested)
    node.force_release("k")
    for thread in threads:
        thread.join(LIMIT)
        assert not thread.is_alive()
