"""Tests of ``tenure top``, with and without a terminal."""

from __future__ import annotations

import fcntl
import os
import pty
import re
import select
import signal
import struct
import subprocess
import termios
import threading

import pytest

import tenure
from cluster import Cluster
from shell import COMMAND, LONG_TIMEOUTS, run_until, tenure_command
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
    """Runs the command in a pseudo-terminal, and emulates the screen."""

    def __init__(self, *arguments: str) -> None:
        self._pty, self._child_pty = pty.openpty()
        self.resize(80, 24)
        self.initial_mode = self.mode()
        self.process = subprocess.Popen(
            [*COMMAND, *arguments],
            stdin=self._child_pty,
            stdout=self._child_pty,
            stderr=self._child_pty,
            env={**os.environ, "NO_COLOR": "1", "TERM": "xterm"},
            start_new_session=True,
        )
        self._output = b""

    def mode(self) -> list[object]:
        return termios.tcgetattr(self._child_pty)

    def resize(self, columns: int, lines: int) -> None:
        fcntl.ioctl(self._pty, termios.TIOCSWINSZ, struct.pack("HHHH", lines, columns, 0, 0))

    def press(self, keys: str) -> None:
        os.write(self._pty, keys.encode())

    def output(self) -> str:
        """Returns everything that the command has written."""
        while select.select([self._pty], [], [], 0)[0]:
            self._output += os.read(self._pty, 65_536)
        return self._output.decode(errors="replace")

    def screen(self) -> list[str]:
        """Returns the visible lines. Interprets only cursor positioning and screen erasure."""
        lines: dict[int, str] = {}
        row = column = 0
        for arguments, code, text in re.findall(r"\x1b\[([\d;?]*)(\w)([^\x1b]*)", self.output()):
            if code == "H":
                row, column = (int(number) - 1 for number in arguments.split(";"))
            elif code == "J":
                lines.clear()
            if text:
                line = lines.get(row, "").ljust(column)
                lines[row] = line[:column] + text + line[column + len(text) :]
                column += len(text)
        return [lines.get(row, "") for row in range(max(lines, default=-1) + 1)]

    def wait(self, pattern: str) -> None:
        wait_until(
            lambda: re.search(pattern, "\n".join(self.screen()), re.DOTALL),
            f"the screen shows {pattern!r}",
        )

    def shows_frame_within(self, columns: int, lines: int) -> bool:
        screen = self.screen()
        return 0 < len(screen) <= lines and max(map(len, screen)) <= columns

    def wait_for_exit(self) -> int:
        """Returns the exit status, after checking that the terminal was restored."""
        status = self.process.wait(LIMIT)
        assert self.mode() == self.initial_mode
        assert "\x1b[?1049l" in self.output(), "the alternate screen is closed"
        return status

    def close(self) -> None:
        self.process.kill()
        self.process.wait(LIMIT)
        os.close(self._pty)
        os.close(self._child_pty)


@pytest.fixture
def terminal(address):
    terminal = Terminal("top", "--connect", address, *LONG_TIMEOUTS)
    yield terminal
    print(*terminal.screen(), sep="\n")  # pytest shows this if the test failed.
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
    assert not re.search(r"\x1b\[3[0-8](;[\d;]*)?m", terminal.output()), "NO_COLOR is ignored"
    terminal.resize(30, 5)
    terminal.press("g")
    wait_until(lambda: terminal.shows_frame_within(30, 5), "the frame fits the new size")
    terminal.wait(r"\[g\]ates .*…")
    terminal.press("q")
    assert terminal.wait_for_exit() == 0


def test_signal_restores_the_terminal(terminal):
    terminal.wait("GATE ")
    terminal.process.send_signal(signal.SIGTERM)
    assert terminal.wait_for_exit() == -signal.SIGTERM


def test_ctrl_c_quits_while_typing_a_filter(terminal):
    terminal.wait("GATE ")
    terminal.press("/q")
    terminal.wait("/q")
    terminal.press("\x03")
    assert terminal.wait_for_exit() == 0


def test_once_prints_one_frame_without_a_terminal(address):
    # The status omits the locks if the member responds late.
    shown = run_until(
        lambda result: re.search(r"^backup +holder ", result.stdout, re.MULTILINE),
        *("top", "--once", "--view", "locks", "--connect", address, *LONG_TIMEOUTS),
    )
    assert (shown.returncode, "\x1b" in shown.stdout) == (0, False)
    live = tenure_command("top", "--connect", address)
    assert (live.returncode, "use --once" in live.stderr) == (64, True)


def test_long_name_does_not_displace_other_columns(address):
    with tenure.connect(address, node_id="long") as node, node.acquire("a" * 200 + "-end"):
        run_until(
            lambda result: re.search(r"^a{17}…a{6}-end +long ", result.stdout, re.MULTILINE),
            *("top", "--once", "--view", "locks", "--connect", address, *LONG_TIMEOUTS),
        )


@pytest.mark.parametrize("view", ["groups", "gates", "replicas", "locks", "schedules"])
def test_unreachable_cluster_is_shown_as_unknown(view):
    shown = tenure_command("top", "--once", "--view", view, "--connect", "127.0.0.1:1").stdout
    assert shown.endswith(f"unknown: the {view} cannot be read\n")
