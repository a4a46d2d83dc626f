"""A process that has released a lock with a minimum hold, which only the C API offers."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

import native
from waiting import LIMIT

ENDINGS = ("runs", "exits", "crashes")
"""What the process does during the hold."""


@contextlib.contextmanager
def minimum_hold(
    directory: Path, setting: tuple[str, str], key: str, seconds: float, ending: str
) -> Iterator[tuple[int, float]]:
    """Yields the token of a lock whose TTL is a day, and the monotonic time of the hold's end."""
    program = directory / "minimum_hold"
    if not program.exists():
        native.compile_program(native.dev_prefix(), ["tests/c/minimum_hold.c"], program)
    command = [program, *setting, key, str(round(seconds * 1000))]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            token, end = process.stdout.readline().split()
            if ending == "exits":
                process.stdin.close()
                assert process.wait(2 * LIMIT) == 0
            elif ending == "crashes":
                process.kill()
            yield int(token), float(end)
        finally:
            process.kill()
