"""Counts instructions with callgrind. Unlike elapsed time, they do not depend on machine load."""

from __future__ import annotations

import re
from pathlib import Path

from native import compile_program, run

REPETITIONS = 5000
LOCK_PAIR_MAX = 3_100
"""Instruction budget for one uncontended in-memory acquire and release, including the C caller."""
GUARDED_WRITE_MAX = 210
"""Instruction budget for one enter and finish, including the C caller but not the clock reads."""


def _count(prefix: Path, folder: Path, name: str, *options: str) -> float:
    """Returns the instructions per repetition in the function ``measured`` of a C program."""
    flags = ["-std=c11", "-D_GNU_SOURCE", "-O2"]
    program = compile_program(prefix, [f"tests/c/{name}.c"], folder / name, *flags)
    callgrind = [
        "valgrind",
        "--tool=callgrind",
        "--toggle-collect=measured",
        f"--callgrind-out-file={folder / 'callgrind.out'}",
        *options,
    ]
    result = run([*callgrind, program, str(REPETITIONS)])
    match = re.search(r"Collected : (\d+)", result.stderr)
    assert match is not None, result.stderr
    count = int(match[1]) / REPETITIONS
    print(f"{name}: {count:.0f} instructions")
    return count


def check_hot_paths(prefix: Path, folder: Path) -> None:
    """Checks the library that is installed under ``prefix`` against the budgets."""
    assert 0 < _count(prefix, folder, "lock_pair") <= LOCK_PAIR_MAX
    # Valgrind hides the vDSO, so the gate reads the clock through a function of the C library.
    write = _count(prefix, folder, "guarded_write", "--toggle-collect=clock_gettime*")
    assert 0 < write <= GUARDED_WRITE_MAX
