"""Counts instructions with callgrind. Unlike elapsed time, they do not depend on machine load."""

from __future__ import annotations

import re
from pathlib import Path

from native import compile_program, run

PAIRS = 5000
LOCK_PAIR_MAX = 1_800
"""Instruction budget for one uncontended in-memory acquire and release, including the C caller."""


def check_lock_pair(prefix: Path, folder: Path) -> None:
    """Checks the library that is installed under ``prefix`` against the budget."""
    program = compile_program(
        prefix,
        ["tests/c/lock_pair.c"],
        folder / "lock_pair",
        *["-std=c11", "-D_GNU_SOURCE", "-O2"],
    )
    callgrind = [
        "valgrind",
        "--tool=callgrind",
        "--toggle-collect=measured",
        f"--callgrind-out-file={folder / 'callgrind.out'}",
    ]
    result = run([*callgrind, program, str(PAIRS)])
    match = re.search(r"Collected : (\d+)", result.stderr)
    assert match is not None, result.stderr
    pair = int(match[1]) / PAIRS
    print(f"{pair:.0f} instructions for a lock pair")
    assert 0 < pair <= LOCK_PAIR_MAX
