"""Runs the shell commands of the documentation."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from pathlib import Path

from paths import DEV_BUILD
from waiting import LIMIT


def run_shell(script: str, tmp_path: Path) -> str:
    """Runs a script that must succeed, with the development build. Returns its output."""
    env = {**os.environ, "PATH": f"{DEV_BUILD}:{os.environ['PATH']}"}
    shell = subprocess.Popen(
        ["bash", "-c", script],
        cwd=tmp_path,
        env=env,
        text=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        start_new_session=True,
    )
    try:
        output, _ = shell.communicate(timeout=3 * LIMIT)
    finally:
        # The script's background jobs outlive a script that fails.
        with contextlib.suppress(ProcessLookupError):
            os.killpg(shell.pid, signal.SIGKILL)
        if shell.returncode is None:
            print(shell.communicate()[0])
    assert shell.returncode == 0, output
    return output
