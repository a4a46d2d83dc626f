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
    "lock": lambda node, held: node.acquire("k").release(),
    "loss": lambda node, held: held.lost.wait(),
}


def context_switches(thread: threading.Thread) -> int:
    """Returns the thread's number of voluntary context switches."""
    status = Path(f"/proc/self/task/{thread.native_id}/status").read_text()
    return int(status.partition("voluntary_ctxt_switches:")[2].split()[0])


@pytest.mark.parametrize("wait_for", WAITS)
def test_waiting_threads_stay_asleep(node, wait_for):
    """Only the main thread polls for Ctrl-C. A thousand polling threads would starve it."""
    held = node.session("other").acquire("k", renew="manual", ttl=600)
    threads = [
        threading.Thread(target=WAITS[wait_for], args=(node, held), daemon=True)
        for _ in range(THREADS)
    ]
    for thread in threads:
        thread.start()

    def stayed_asleep() -> bool:
        """Returns whether the threads stay asleep while the main thread waits for one second."""
        before = sum(map(context_switches, threads))
        with pytest.raises(tenure.LockTimeout):
            node.acquire("k", timeout=1)
        return sum(map(context_switches, threads)) - before < THREADS

    wait_until(stayed_asleep)
    node.force_release("k")
    for thread in threads:
        thread.join(LIMIT)
        assert not thread.is_alive()
