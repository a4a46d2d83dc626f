"""Tests of ``tenure top``, with and without a terminal."""

from __future__ import annotations

import fcntl
import os
import pty
import re
import select
import struct
import subprocess
import sys
import termios
import threading

import pytest

import tenure
from cluster import Cluster
from shell import LONG_TIMEOUTS
from tenure.cli import main
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    """Yields the address of a cluster in which ``waiter`` is queued for a lock of ``holder``."""
    timeouts = {"request_timeout": LIMIT, "session_ttl": LIMIT}
    with (
        Cluster(tmp_path_factory.mktemp("top"), 1, **timeouts) as cluster,
        tenure.connect(cluster.addresses, node_id="holder", **timeouts) as holder,
        tenure.connect(cluster.addresses, node_id="waiter", **timeouts) as waiter,
    ):

        def wait() -> None:
            with waiter.acquire("backup", timeout=10 * LIMIT):
                pass

        thread = threading.Thread(target=wait)
        with holder.acquire("backup", ttl=600, timeout=LIMIT):
            thread.start()
            wait_until(lambda: holder.contenders("backup").waiters, "the waiter is queued")
            yield cluster.addresses[0]
        thread.join(LIMIT)


class Terminal:
    """Runs the command in a pseudo-terminal."""

    def __init__(self, *arguments: str) -> None:
        self._pty, child_pty = pty.openpty()
        self.resize(80, 24)
        environment = {**os.environ, "NO_COLOR": "1", "TERM": "xterm"}
        for name in ("COLUMNS", "LINES"):
            environment.pop(name, None)
        command = [sys.executable, "-m", "tenure", *arguments]
        self.process = subprocess.Popen(
            command, stdin=child_pty, stdout=child_pty, stderr=child_pty, env=environment
        )
        os.close(child_pty)
        self.text = ""

    def resize(self, columns: int, lines: int) -> None:
        fcntl.ioctl(self._pty, termios.TIOCSWINSZ, struct.pack("HHHH", lines, columns, 0, 0))

    def press(self, keys: str) -> None:
        self.text = ""
        os.write(self._pty, keys.encode())

    def read(self) -> str:
        """Returns the output since the last key press."""
        while select.select([self._pty], [], [], 0)[0]:
            self.text += os.read(self._pty, 65_536).decode(errors="replace")
        return self.text

    def wait(self, pattern: str) -> None:
        wait_until(lambda: re.search(pattern, self.read(), re.DOTALL), f"the output {pattern!r}")

    def shows_frame_within(self, columns: int, lines: int) -> bool:
        """Returns whether the latest complete frame fits the given size."""
        frames = re.findall(r"\x1b\[H(.*?)\x1b\[J", self.read(), re.DOTALL)
        if not frames:
            return False
        rows = frames[-1].replace("\x1b[K", "").split("\r\n")
        return len(rows) <= lines and max(map(len, rows)) <= columns

    def close(self) -> None:
        self.process.kill()
        self.process.wait(LIMIT)
        os.close(self._pty)


@pytest.fixture
def terminal(address):
    terminal = Terminal("top", "--connect", address, *LONG_TIMEOUTS)
    yield terminal
    print(repr(terminal.text[-2000:]))  # pytest shows this if the test failed.
    terminal.close()


def test_keys_select_and_filter_views(terminal):
    terminal.wait("GATE .*no gates")
    terminal.press("l")
    terminal.wait("backup +holder ")
    terminal.press("\r")
    terminal.wait("waiters for backup.*1. waiter")
    terminal.press("/nothing")
    terminal.wait("no locks.*/nothing")
    terminal.press("\rm")
    terminal.wait("no members")
    terminal.press("/\r")
    terminal.wait("n0 +127.*healthy")
    assert "\x1b[3" not in terminal.text, "NO_COLOR must disable colours"
    terminal.resize(30, 5)
    terminal.press("g")
    wait_until(lambda: terminal.shows_frame_within(30, 5), "the frame fits the new size")
    terminal.press("q")
    assert terminal.process.wait(LIMIT) == 0


def test_once_prints_one_frame_without_a_terminal(address, capsys):
    def shows_lock():
        assert main(["top", "--once", "--view", "locks", "--connect", address, *LONG_TIMEOUTS]) == 0
        return re.search(r"^backup +holder ", capsys.readouterr().out, re.MULTILINE)

    # The status omits the locks if the member responds late.
    wait_until(shows_lock, "the frame lists the lock")
    assert main(["top", "--connect", address]) == 64
    assert "use --once" in capsys.readouterr().err
