"""Runs C and C++ programs under valgrind.

They must have no invalid memory access, use of uninitialized memory, or definite leak.
"""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from native import compile_program

C = ["-std=c11", "-D_GNU_SOURCE", "-DTENURE_ENABLE_INJECT"]
ERROR_STATUS = 99
"""The exit status with which valgrind reports an error."""
MEMORY_ERRORS = {
    "freed": "char *p = malloc(8); free(p); return p[3] == 1;",
    "unset": "char *p = malloc(8); int n = p[3] == 1 ? 1 : 0; free(p); return n;",
    "lost": "char *volatile p = malloc(8); p = 0; return p != 0;",
}

pytestmark = [
    pytest.mark.suite("valgrind"),
    pytest.mark.skipif(shutil.which("valgrind") is None, reason="valgrind is not installed"),
    pytest.mark.timeout(900),
]


def run_valgrind(program: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Runs a program under valgrind, with fair scheduling so that no thread starves."""
    command = [
        "valgrind",
        "-q",
        f"--error-exitcode={ERROR_STATUS}",
        "--leak-check=full",
        "--show-leak-kinds=definite",
        "--errors-for-leak-kinds=definite",
    ]
    return subprocess.run(
        [*command, "--fair-sched=yes", str(program), *arguments],
        capture_output=True,
        text=True,
        timeout=600,
        check=False,
    )


@pytest.mark.parametrize(
    "name",
    [
        "layout",
        "arguments",
        "arguments_permit",
        "verbs",
        "gates",
        "granter",
        "orchestrator",
        "panics",
    ],
)
def test_program(prefix: Path, tmp_path: Path, name: str) -> None:
    result = run_valgrind(compile_program(prefix, [f"tests/c/{name}.c"], tmp_path / name, *C))
    assert result.returncode == 0, result.stderr[-4000:]


def test_permits_and_borrows(prefix: Path, tmp_path: Path) -> None:
    sources, out = ["tests/cpp/permits.cpp"], tmp_path / "permits"
    result = run_valgrind(compile_program(prefix, sources, out, "-std=c++17", compiler="c++"))
    assert result.returncode == 0, result.stderr[-4000:]


@pytest.mark.parametrize("name", ["verbs", "gates"])
def test_program_on_disk(prefix: Path, tmp_path: Path, name: str) -> None:
    result = run_valgrind(
        compile_program(prefix, [f"tests/c/{name}.c"], tmp_path / name, *C), str(tmp_path)
    )
    assert result.returncode == 0, result.stderr[-4000:]


@pytest.mark.parametrize("error_kind", sorted(MEMORY_ERRORS))
def test_deliberate_memory_error_is_detected(tmp_path: Path, error_kind: str) -> None:
    source = tmp_path / f"{error_kind}.c"
    source.write_text(f"#include <stdlib.h>\nint main(void) {{ {MEMORY_ERRORS[error_kind]} }}\n")
    subprocess.run(
        ["cc", "-g", "-O0", "-w", str(source), "-o", str(tmp_path / error_kind)], check=True
    )
    assert run_valgrind(tmp_path / error_kind).returncode == ERROR_STATUS
