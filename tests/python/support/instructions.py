"""Counts instructions with callgrind. Unlike elapsed time, they do not depend on machine load."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path

from native import compile_program, run

REPETITIONS = 5000
LOCK_PAIR_MAX = 3_100
"""Instruction budget for one uncontended in-memory acquire and release, including the C caller."""
GUARDED_WRITE_MAX = {
    ("block-write", "leased"): 210,
    ("block-write", "unleased"): 330,
    ("log-only", "leased"): 210,
    ("log-only", "unleased"): 170,
    ("disabled", "leased"): 105,
    ("disabled", "unleased"): 105,
}
"""Instruction budgets for one enter and finish, or one rejection, by the gate's mode and lease.

They include the C caller, but not the clock reads.
"""


def _compile(prefix: Path, folder: Path, name: str) -> Path:
    flags = ["-std=c11", "-D_GNU_SOURCE", "-O2"]
    return compile_program(prefix, [f"tests/c/{name}.c"], folder / name, *flags)


def _count(program: Path, *arguments: str, options: Sequence[str] = ()) -> float:
    """Returns the instructions per repetition in the function ``measured`` of a C program."""
    callgrind = [
        "valgrind",
        "--tool=callgrind",
        "--toggle-collect=measured",
        f"--callgrind-out-file={program}.out",
        *options,
    ]
    result = run([*callgrind, program, str(REPETITIONS), *arguments])
    match = re.search(r"Collected : (\d+)", result.stderr)
    assert match is not None, result.stderr
    count = int(match[1]) / REPETITIONS
    print(program.name, *arguments, f"takes {count:.0f} instructions")
    return count


def check_hot_paths(prefix: Path, folder: Path) -> None:
    """Checks the library that is installed under ``prefix`` against the budgets."""
    assert 0 < _count(_compile(prefix, folder, "lock_pair")) <= LOCK_PAIR_MAX
    program = _compile(prefix, folder, "guarded_write")
    # Valgrind hides the vDSO, so the gate reads the clock through a function of the C library.
    without_clock = ["--toggle-collect=clock_gettime*"]
    for case, limit in GUARDED_WRITE_MAX.items():
        assert 0 < _count(program, *case, options=without_clock) <= limit, case
