"""Instruction counts of common calls in the dist build, measured by callgrind.

Unlike elapsed time, the counts do not depend on machine load.
"""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest

from native import built, compile_program, install, run
from paths import DIST_BUILD

pytestmark = pytest.mark.suite("dist")

PAIRS = 5000
LOCK_PAIR_MAX = 1_800
"""Instruction budget for one uncontended in-memory acquire and release, including the C caller."""


@pytest.mark.skipif(shutil.which("valgrind") is None, reason="valgrind is not installed")
def test_lock_pair_instruction_count(tmp_path: Path) -> None:
    built(DIST_BUILD / "libtenure.so", "test-all PARTS=dist")
    program = compile_program(
        install(tmp_path / "prefix", DIST_BUILD),
        ["tests/c/lock_pair.c"],
        tmp_path / "lock_pair",
        *["-std=c11", "-D_GNU_SOURCE", "-O2"],
    )
    callgrind = [
        "valgrind",
        "--tool=callgrind",
        "--toggle-collect=measured",
        f"--callgrind-out-file={tmp_path / 'callgrind.out'}",
    ]
    result = run([*callgrind, program, str(PAIRS)])
    match = re.search(r"Collected : (\d+)", result.stderr)
    assert match is not None, result.stderr
    pair = int(match[1]) / PAIRS
    print(f"{pair:.0f} instructions for a lock pair")
    assert 0 < pair <= LOCK_PAIR_MAX
