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
where, listen = sys.argv[1:3]
settings = dict(data_dir=where)
if listen:
    settings |= dict(node_id="a", listen=listen, peers=f"a={listen}", request_timeout=60.0)
node = tenure.Node(**settings)
node.wait_ready(timeout=60)
"""

BEAT = (
    OPEN
    + """
grant = node.try_acquire("beat", ttl=float(sys.argv[3]))
print("held" if grant else "busy", flush=True)
if grant:
    sys.stdin.read()
    time.sleep(600)
os._exit(1)
"""
)


@pytest.fixture(params=["durable", "lone member"])
def place(request, tmp_path) -> tuple[str, str]:
    """A data directory, and the node's address if it is a member of a cluster."""
    return str(tmp_path / "n"), free_address() if request.param == "lone member" else ""


def killed(program) -> None:
    program.signal(signal.SIGKILL)
    program.process.wait()


def restart_until_not_busy(start, code: str, *arguments: str) -> str:
    """Restarts a program until its first line is not "busy", and returns that line."""

    def attempt() -> str | None:
        program = start(code, *arguments)
        if (line := program.line()) != "busy":
            return line
        program.end()
        return None

    return wait_until(attempt, "the killed process's lock expires")


def test_what_the_dead_held_is_free_in_its_time_however_often_they_restart(start, place):
    """I-38: a dead process's lock becomes free after its ttl, however often its successors
    restart.
    """
    began = time.monotonic()
    first = start(BEAT, *place, str(TTL))
    first.expect("held")
    killed(first)
    assert restart_until_not_busy(start, BEAT, *place, str(TTL)) == "held"
    assert time.monotonic() - began >= TTL, "never before its time"


RUN = (
    OPEN.replace("dict(data_dir=where)", f"dict(data_dir=where, session_ttl={TTL})")
    + f"""
if sys.argv[3] == "again" and node.holder("tenure/orchestrator/driver"):
    print("busy", flush=True)
    os._exit(1)
orch = node.orchestrator(ramp_up=0)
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


def test_a_lost_run_is_begun_again_though_the_processes_after_it_live_for_a_moment(start, place):
    """A lost run begins again although the processes after it live only for a moment."""
    first = start(RUN, *place, "first")
    lines = [first.line()]
    killed(first)
    # The first process loses attempts if the machine stands still for a whole lease.
    lines += first.end().out.splitlines()
    line = restart_until_not_busy(start, RUN, *place, "again")
    attempts = [int(said.removeprefix("attempt ")) for said in [*lines, line]]
    assert attempts == sorted(set(attempts))


@pytest.mark.parametrize(
    "listens",
    [False, pytest.param(True, marks=pytest.mark.suite("integration"))],
    ids=["durable", "lone member"],
)
def test_a_directory_is_free_once_close_has_returned(tmp_path, listens):
    """A closed node frees its directory, even if objects of the node still exist."""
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


def test_a_killed_process_leaves_nothing_to_the_child_that_it_had_forked(start, place):
    """A forked child keeps neither the directory nor the port of its killed parent."""
    first = start("import warnings; warnings.simplefilter('ignore')\n" + FORKS, *place)
    child = int(first.line())
    killed(first)
    start(OPEN + "print('open', flush=True)", *place).expect("open")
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


def test_a_first_start_is_quiet(start, place):
    """The first start in a new directory logs no warning about an unclean end."""
    for _ in range(2):
        ended = start(LOGGED, *place).end()
        assert ended.code == 0
        assert [
            said for said in ("good order", "after a crash", "WARNING") if said in ended.err
        ] == []


HOG = (
    """
import resource
resource.setrlimit(resource.RLIMIT_NOFILE, (256, 256))
"""
    + OPEN.replace(
        "settings = dict(data_dir=where)",
        "settings = dict(data_dir=where, wal_segment_bytes=65536)",
    )
    + """
hog = []
try:
    while True:
        hog.append(os.open("/dev/null", os.O_RDONLY))
except OSError:
    pass
refused = 0
for i in range(1500):
    try:
        node.acquire("x" * 200).release()
    except tenure.errors.LimitError:
        refused += 1
for fd in hog:
    os.close(fd)
while True:
    try:
        node.acquire("again").release()
        print("goes on", flush=True)
        break
    except tenure.errors.LimitError:
        time.sleep(0.05)
os._exit(0)
"""
)


def test_a_host_that_is_out_of_descriptors_for_a_moment_goes_on(start, place):
    """A node goes on after the process had no file descriptors left for a moment."""
    assert start(HOG, *place).line(3 * LIMIT) == "goes on"


BOOTED = (
    OPEN.replace("dict(data_dir=where)", "dict(data_dir=where, session_ttl=600.0)")
    + """
print("ready", flush=True)
"""
)


@pytest.mark.suite("faults")
def test_a_member_is_ready_at_once_on_a_machine_that_has_just_been_started(start, tmp_path):
    """A member is ready at once, even if the machine has just been started."""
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
