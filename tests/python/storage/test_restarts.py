"""Processes that a supervisor restarts repeatedly.

A dead process's locks must expire on time, and its successor must be able to start.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time

import pytest

import tenure
from cluster import free_address
from waiting import LIMIT, scaled, wait_until

TTL = scaled(3.0)

OPEN = """
import os, sys, time, tenure
data_dir, listen = sys.argv[1:3]
settings = dict(data_dir=data_dir)
if listen:
    settings |= dict(node_id="a", listen=listen, peers=f"a={listen}", request_timeout=60.0)
node = tenure.Node(**settings)
node.wait_ready(timeout=60)
"""

HOLDER = (
    OPEN
    + """
grant = node.try_acquire("k", ttl=float(sys.argv[3]))
print("held" if grant else "busy", flush=True)
if grant:
    sys.stdin.read()
    time.sleep(600)
os._exit(1)
"""
)


@pytest.fixture(params=["durable", "single member"])
def location(request, tmp_path) -> tuple[str, str]:
    """A data directory, and the node's address if it is a member of a cluster."""
    return str(tmp_path / "n"), free_address() if request.param == "single member" else ""


def kill(program) -> None:
    program.signal(signal.SIGKILL)
    program.process.wait()


def restart_until_not_busy(start, code: str, *arguments: str) -> str:
    """Restarts a program until its first line is not "busy", and returns that line."""

    def attempt() -> str | None:
        program = start(code, *arguments)
        if (line := program.line()) != "busy":
            return line
        program.wait()
        return None

    return wait_until(attempt, "the killed process's lock expires")


def test_orphaned_lock_expires_despite_a_crash_loop(start, location):
    """Restarts do not keep extending the TTL of a dead process's lock."""
    started = time.monotonic()
    first = start(HOLDER, *location, str(TTL))
    first.expect("held")
    kill(first)
    assert restart_until_not_busy(start, HOLDER, *location, str(TTL)) == "held"
    assert time.monotonic() - started >= TTL, "the lock must not expire early"


RUN = (
    OPEN.replace("dict(data_dir=data_dir)", f"dict(data_dir=data_dir, session_ttl={TTL})")
    + f"""
if sys.argv[3] == "again" and node.holder("tenure/orchestrator/driver"):
    print("busy", flush=True)
    os._exit(1)
orch = node.orchestrator()
@orch.task("work")
def work(task):
    print("attempt", task.attempt, flush=True)
    time.sleep(600)
if sys.argv[3] == "first":
    orch.schedule("s", "work", every=86400, scope="singleton", lease={TTL}, lost_retries=1000)
    orch.run_now("s")
time.sleep(600)
"""
)


def test_lost_run_is_retried_despite_a_crash_loop(start, location):
    first = start(RUN, *location, "first")
    lines = [first.line()]
    kill(first)
    # The first process loses attempts if the machine stalls for a whole lease TTL.
    lines += first.wait().out.splitlines()
    line = restart_until_not_busy(start, RUN, *location, "again")
    attempts = [int(text.removeprefix("attempt ")) for text in [*lines, line]]
    assert attempts == sorted(set(attempts))


@pytest.mark.parametrize(
    "listens",
    [False, pytest.param(True, marks=pytest.mark.suite("integration"))],
    ids=["durable", "single member"],
)
def test_directory_is_unlocked_when_close_returns(tmp_path, listens):
    """The directory is unlocked even if the node's objects are still referenced."""
    address = free_address()
    settings = {"node_id": "a", "listen": address, "peers": {"a": address}} if listens else {}
    kept = []
    for _ in range(2):
        with tenure.Node(data_dir=tmp_path / "n", request_timeout=LIMIT, **settings) as node:
            node.wait_ready(timeout=LIMIT)
            kept += [node, node.session("s"), node.acquire("k")]
    assert len(kept) == 6


FORKS = (
    OPEN
    + """
child = os.fork()
if child == 0:
    # The child has closed its copies of the parent's descriptors by now.
    print(os.getpid(), flush=True)
time.sleep(600)
"""
)


def test_forked_child_keeps_neither_the_directory_nor_the_port_of_its_killed_parent(
    start, location
):
    first = start("import warnings; warnings.simplefilter('ignore')\n" + FORKS, *location)
    child = int(first.line())
    kill(first)
    start(OPEN + "print('open', flush=True)", *location).expect("open")
    os.kill(child, 0)


LOGGED = (
    """
import logging
logging.basicConfig(level=logging.INFO)
"""
    + OPEN
    + """
node.close()
"""
)


def test_first_start_and_clean_restart_log_no_warning(start, location):
    for _ in range(2):
        result = start(LOGGED, *location).wait()
        assert result.code == 0
        # A member warns of every step that takes over 0.1 s, which is normal on a busy machine.
        log = "\n".join(line for line in result.err.splitlines() if "a slow step" not in line)
        assert [text for text in ("not closed cleanly", "WARNING") if text in log] == []


EXHAUST_DESCRIPTORS = (
    """
import resource
resource.setrlimit(resource.RLIMIT_NOFILE, (256, 256))
"""
    + OPEN.replace(
        "settings = dict(data_dir=data_dir)",
        "settings = dict(data_dir=data_dir, wal_segment_bytes=65536)",
    )
    + """
hog = []
try:
    while True:
        hog.append(os.open("/dev/null", os.O_RDONLY))
except OSError:
    pass
for i in range(1500):
    try:
        node.acquire("x" * 200).release()
    except tenure.errors.LimitError:
        pass
for fd in hog:
    os.close(fd)
while True:
    try:
        node.acquire("again").release()
        print("recovered", flush=True)
        break
    except tenure.errors.LimitError:
        time.sleep(0.05)
os._exit(0)
"""
)


def test_node_survives_temporary_descriptor_exhaustion(start, location):
    assert start(EXHAUST_DESCRIPTORS, *location).line(3 * LIMIT) == "recovered"


BOOTED = (
    OPEN.replace("dict(data_dir=data_dir)", "dict(data_dir=data_dir, session_ttl=600.0)")
    + """
print("ready", flush=True)
"""
)


@pytest.mark.suite("faults")
def test_member_is_ready_immediately_after_machine_boot(start, tmp_path):
    uptime = int(time.clock_gettime(time.CLOCK_BOOTTIME)) - 5
    unshare = ["unshare", "-T", "--boottime", str(-uptime)]
    try:
        possible = (
            subprocess.run([*unshare, "true"], capture_output=True, check=False).returncode == 0
        )
    except OSError:
        possible = False
    if not possible:
        pytest.skip("creating a time namespace needs root and Linux 5.6")
    program = start(
        command=[*unshare, sys.executable, "-c", BOOTED, str(tmp_path / "n"), free_address()]
    )
    program.expect("ready")
