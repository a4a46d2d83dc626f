"""Starts the process of a node for a test."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any


def start_node(
    program: Sequence[str],
    settings: Mapping[str, Any],
    log: Path,
    prefix: Sequence[str] = (),
    env: Mapping[str, str] | None = None,
) -> subprocess.Popen[str]:
    """Runs Python with the arguments ``program``, followed by the node's settings as JSON.

    The program must exit at the end of its input, so that it cannot outlive the test.
    """
    log.parent.mkdir(parents=True, exist_ok=True)
    with log.open("ab") as errors:
        return subprocess.Popen(  # noqa: S603
            [*prefix, sys.executable, *program, json.dumps(settings)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=errors,
            text=True,
            env={**os.environ, **(env or {})},
        )
