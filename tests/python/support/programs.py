"""Runs a program in a separate process and reads its output line by line."""

from __future__ import annotations

import contextlib
import dataclasses
import os
import queue
import signal
import subprocess
import sys
import threading
from collections.abc import Sequence

from waiting import LIMIT


@dataclasses.dataclass(frozen=True)
class ExitResult:
    """A program's exit code and unread output."""

    code: int
    """Exit code, or the negated number of the signal that killed the program."""
    out: str
    err: str


class Program:
    """A running program.

    ``expect`` reads a line, ``send`` writes one, ``signal`` sends a signal, and ``wait`` waits
    for the program to exit.
    """

    def __init__(self, command: Sequence[str], env: dict[str, str] | None = None) -> None:
        self.process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            env={**os.environ, "PYTHONUNBUFFERED": "1", **(env or {})},
            # A separate process group lets `kill` reach the program's children too.
            start_new_session=True,
        )
        self._lines: queue.SimpleQueue[str | None] = queue.SimpleQueue()
        self._errors: list[str] = []
        self._readers = [
            threading.Thread(target=read, daemon=True) for read in (self._read, self._read_errors)
        ]
        for reader in self._readers:
            reader.start()
        self._killed = False

    def _read(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            self._lines.put(line.rstrip("\n"))
        self._lines.put(None)

    def _read_errors(self) -> None:
        assert self.process.stderr is not None
        self._errors.extend(self.process.stderr)

    def line(self, seconds: float = LIMIT) -> str:
        """Returns the next line that the program prints."""
        try:
            line = self._lines.get(timeout=seconds)
        except queue.Empty:
            raise AssertionError(f"no output for {seconds} s: {''.join(self._errors)}") from None
        if line is None:
            # The cause may still be unread. A child process can keep the pipe open, though.
            self._readers[1].join(LIMIT / 10)
        assert line is not None, f"the program exited without another line: {''.join(self._errors)}"
        return line

    def expect(self, expected: str) -> None:
        """Reads the next line and asserts that it equals ``expected``."""
        assert self.line() == expected, "".join(self._errors)

    def send(self, line: str) -> None:
        """Writes a line to the program's standard input."""
        assert self.process.stdin is not None
        self.process.stdin.write(line + "\n")
        self.process.stdin.flush()

    def signal(self, number: signal.Signals) -> None:
        """Sends a signal to the program but not to its child processes."""
        self.process.send_signal(number)

    def wait(self, seconds: float = LIMIT) -> ExitResult:
        """Waits for the program to exit."""
        try:
            code = self.process.wait(seconds)
        except subprocess.TimeoutExpired:
            raise AssertionError(
                f"still running after {seconds} s: {''.join(self._errors)}"
            ) from None
        self.kill()
        lines = []
        while (line := self._lines.get()) is not None:
            lines.append(line + "\n")
        self._lines.put(None)
        return ExitResult(code, "".join(lines), "".join(self._errors))

    def kill(self) -> None:
        """Kills the program and its child processes, and reads the rest of its output."""
        if self._killed:
            return
        self._killed = True
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
        for reader in self._readers:
            reader.join(LIMIT)
        for pipe in (self.process.stdin, self.process.stdout, self.process.stderr):
            if pipe is not None:
                with contextlib.suppress(OSError):
                    pipe.close()


def python(code: str, *arguments: str) -> list[str]:
    """Returns the command line of a Python program."""
    return [sys.executable, "-c", code, *arguments]
