"""Worker processes of ``multiprocessing`` that open a node and never close it."""

from __future__ import annotations

import subprocess
import sys

import pytest

from waiting import LIMIT

WORKERS = """
import atexit, multiprocessing, sys, threading, time, warnings
from concurrent.futures import ThreadPoolExecutor
import tenure

def work(address, how):
    global node, grant, pool
    node = tenure.connect(address, session_ttl=3600, request_timeout=60)
    grant = node.acquire("job", ttl=3600)
    def rest():
        # The node is open until the last thread has ended.
        for i in range(20):
            assert grant.held
            node.acquire(f"step/{i}").release()
        print("worked", flush=True)
    if how == "thread":
        threading.Thread(target=rest).start()
    elif how == "second thread":
        def begin():
            time.sleep(0.1)  # Until the worker waits for its threads.
            threading.Thread(target=rest).start()
        threading.Thread(target=begin).start()
    elif how == "atexit":
        # Only interpreters that end by themselves call these functions.
        atexit.register(grant.release)
        rest()
    elif how == "pool":
        pool = ThreadPoolExecutor()
        pool.submit(rest)
    else:
        rest()

if __name__ == "__main__":
    warnings.simplefilter("ignore", DeprecationWarning)
    method, address = sys.argv[1:]
    context = multiprocessing.get_context(method)
    for how in ("plain", "thread", "second thread", "pool", "atexit"):
        worker = context.Process(target=work, args=(address, how))
        worker.start()
        worker.join()
        assert worker.exitcode == 0, worker.exitcode
        with tenure.connect(address, request_timeout=60) as node:
            # The TTL is an hour, so only the worker's exit can have released the lock.
            node.acquire("job", timeout=30).release()
"""


@pytest.mark.parametrize(
    "method", ["fork", pytest.param("forkserver", marks=pytest.mark.suite("slow")), "spawn"]
)
def test_the_locks_of_a_worker_are_free_when_it_has_ended(service, tmp_path, method):
    """A worker's locks are released at its end, after its threads. ``os._exit`` ends it."""
    script = tmp_path / "workers.py"
    script.write_text(WORKERS)
    ended = subprocess.run(
        [sys.executable, script, method, service.address],
        capture_output=True,
        text=True,
        timeout=4 * LIMIT,
        check=False,
    )
    assert (ended.returncode, ended.stdout, ended.stderr) == (0, "worked\n" * 5, "")
