"""Starts the ``tenure`` command as a shell does."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Callable
from typing import Any

from paths import DEV_BUILD
from waiting import LIMIT, wait_until

COMMAND = [str(DEV_BUILD / "tenure")]
SQL_COMMAND = [str(DEV_BUILD / "tenure-sql")]
STATUS_TIMEOUT = ["--timeout", LIMIT / 2]
"""Long timeout for ``status`` and ``members``, so that slow members are not shown unreachable."""
LONG_TIMEOUTS = [
    f"--set={name}_ms={LIMIT * 1000:.0f}" for name in ("request_timeout", "session_ttl")
]
"""Options that let a command outlast an election or a stalled process."""


def start(
    *arguments: object, program: list[str] = COMMAND, **options: Any
) -> subprocess.Popen[str]:
    """Starts the command in a new session, without a controlling terminal."""
    return subprocess.Popen(
        [*program, *map(str, arguments)],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
        **options,
    )


def tenure_command(
    *arguments: object, program: list[str] = COMMAND, **environment: str
) -> subprocess.CompletedProcess[str]:
    """Runs the command to completion."""
    return subprocess.run(
        [*program, *map(str, arguments)],
        capture_output=True,
        text=True,
        timeout=4 * LIMIT,
        env={**os.environ, **environment},
        check=False,
    )


def run_until(
    accept: Callable[[subprocess.CompletedProcess[str]], object], *arguments: object
) -> subprocess.CompletedProcess[str]:
    """Repeats an idempotent command until ``accept`` is true for its result, and returns that."""

    def attempt() -> subprocess.CompletedProcess[str] | None:
        result = tenure_command(*arguments)
        if accept(result):
            return result
        print(result, file=sys.stderr)  # pytest shows the rejected results if the wait fails.
        return None

    return wait_until(attempt, f"the expected result of tenure {arguments}")


def values(text: str) -> list[Any]:
    """Parses the output of ``--json``."""
    return [json.loads(line) for line in text.splitlines()]
