"""``python -m tenure.demo``."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from programs import Program
from tutorial import fetch
from waiting import LIMIT

pytestmark = pytest.mark.suite("variants")

LINE_LIMIT = 4 * LIMIT
"""One line can take 100 writes. The demo itself gives up, with a reason, if one of them hangs."""


@pytest.fixture
def demo(tmp_path):
    """Starts the demo, and afterwards checks that it has left no process and no file."""
    started = []

    def start(*options):
        environment = {"TMPDIR": str(tmp_path), "TENURE_CONNECT": "127.0.0.1:1"}
        started.append(Program([sys.executable, "-m", "tenure.demo", *options], environment))
        return started[-1]

    yield start
    for program in started:
        program.kill()
    assert list(tmp_path.iterdir()) == []


def read_until(program, pattern):
    while not (found := re.search(pattern, program.line(LINE_LIMIT))):
        pass
    return found


def children(program):
    pid = program.process.pid
    return Path(f"/proc/{pid}/task/{pid}/children").read_text().split()


def assert_exits(program, code, processes):
    # `Program.wait` would kill what the demo has left behind.
    assert program.process.wait(LIMIT) == code
    assert [pid for pid in processes if Path("/proc", pid).exists()] == []
    assert program.wait().err == ""


@pytest.mark.suite("integration")
def test_failover_keeps_every_write_although_the_usual_ports_are_taken(demo):
    with contextlib.ExitStack() as stack:
        for port in (7000, 7001, 7080):
            with contextlib.suppress(OSError):
                stack.enter_context(socket.create_server(("127.0.0.1", port)))
        program = demo()
        old = read_until(program, r"The primary (\S+)")[1]
        processes = children(program)
        assert read_until(program, r"Failover: (\S+) took over")[1] != old
        assert program.line(LINE_LIMIT) == "200 of 200 acknowledged writes survived."
        assert_exits(program, 0, processes)


def test_suggested_commands_work_until_ctrl_c(demo):
    program = demo("--keep")
    page = read_until(program, r"http://\S+")[0]
    script = [read_until(program, "export .*")[0], *(program.line() for _ in range(3))]
    assert "db-3" in fetch(f"{page}status?cluster")
    subprocess.run(["bash", "-ec", "\n".join(script)], check=True, timeout=LIMIT)
    read_until(program, r"db-\d is the primary")
    processes = children(program)
    os.killpg(program.process.pid, signal.SIGINT)
    assert_exits(program, 0, processes)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_interruption_leaves_nothing(demo, number):
    program = demo()
    read_until(program, "Status page")
    processes = children(program)
    program.signal(number)
    assert_exits(program, 130, processes)
