"""Worker processes of ``multiprocessing`` that open a node and never close it."""

from __future__ import annotations

import subprocess
import sys

import pytest

import tenure
from waiting import LIMIT

WORKERS = """
import atexit, contextlib, multiprocessing, sys, threading, time, warnings
from concurrent.futures import ThreadPoolExecutor
import tenure

def work(address, variant):
    global node, grant, pool
    node = tenure.connect(address, session_ttl=3600, request_timeout=60)
    grant = node.acquire("job", ttl=3600)
    is_inside = threading.Event()
    def hold():
        with contextlib.suppress(tenure.NotHolderError), grant:
            is_inside.set()
            grant.lost.wait()
    threading.Thread(target=hold, daemon=True).start()
    is_inside.wait()
    def use_node():
        # The node must stay open until the last thread has exited.
        for i in range(20):
            assert grant.held
            node.acquire(f"step/{i}").release()
        print("worked", flush=True)
    if variant == "thread":
        threading.Thread(target=use_node).start()
    elif variant == "second thread":
        def start_later():
            time.sleep(0.1)  # Let the worker start joining its threads.
            threading.Thread(target=use_node).start()
        threading.Thread(target=start_later).start()
    elif variant == "atexit":
        # atexit handlers run only if the interpreter exits normally, not through os._exit.
        atexit.register(lambda: node.closed or node.holder("job"))
        use_node()
    elif variant == "pool":
        pool = ThreadPoolExecutor()
        pool.submit(use_node)
    else:
        use_node()

if __name__ == "__main__":
    warnings.simplefilter("ignore", DeprecationWarning)
    method, address = sys.argv[1:]
    context = multiprocessing.get_context(method)
    for variant in ("plain", "thread", "second thread", "pool", "atexit"):
        worker = context.Process(target=work, args=(address, variant))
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
def test_worker_releases_its_locks_on_exit(service, tmp_path, method):
    """Locks are released after the worker's threads finish, even if it calls ``os._exit``."""
    script = tmp_path / "workers.py"
    script.write_text(WORKERS)
    result = subprocess.run(
        [sys.executable, script, method, service.address],
        capture_output=True,
        text=True,
        timeout=4 * LIMIT,
        check=False,
    )
    assert (result.returncode, result.stdout, result.stderr) == (0, "worked\n" * 5, "")


OPENED_ON_IMPORT = """
import multiprocessing, sys, tenure

if __name__ != "__main__":
    node = tenure.connect(sys.argv[1], session_ttl=3600, request_timeout=60)

def work():
    gate = node.gate("writes")
    gate.hold("job", ttl=3600)
    gate.wait()

if __name__ == "__main__":
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload([])
    worker = context.Process(target=work)
    worker.start()
    worker.join()
    sys.exit(worker.exitcode)
"""


def test_worker_closes_a_node_that_its_main_module_opened(service, start, tmp_path):
    script = tmp_path / "workers.py"
    script.write_text(OPENED_ON_IMPORT)
    result = start(command=[sys.executable, str(script), service.address]).wait()
    assert (result.code, result.err) == (0, "")
    with tenure.connect(service.address, request_timeout=LIMIT) as node:
        assert node.holder("job") is None
