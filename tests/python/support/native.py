"""Builds and installs the C library, and compiles and runs programs that use it."""

from __future__ import annotations

import contextlib
import fcntl
import functools
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
WARNINGS = ["-Wall", "-Wextra", "-Wpedantic", "-Werror"]
CXX_WITHOUT = ["-fno-exceptions", "-fno-rtti"]


def run(
    command: list[str | Path], seconds: float = 120.0, **kwargs: object
) -> subprocess.CompletedProcess[str]:
    """Runs a command that must succeed within ``seconds``. A failure shows its output."""
    done = subprocess.run(
        [str(c) for c in command],
        capture_output=True,
        text=True,
        timeout=seconds,
        check=False,
        **kwargs,
    )  # type: ignore[call-overload]
    assert done.returncode == 0, (
        f"{command} ended with {done.returncode}\n{done.stdout}{done.stderr}"
    )
    return done


@contextlib.contextmanager
def alone(name: str) -> Iterator[None]:
    """Keeps other test processes out of the block.

    Skips the test under the address sanitizer, because the compiler would inherit it.
    """
    if "TENURE_ASAN" in os.environ:
        pytest.skip("no compiler is run under the address sanitizer")
    TARGET.mkdir(parents=True, exist_ok=True)
    with open(TARGET / f"{name}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def library(features: str) -> Path:
    """Builds the library with these features, unless it is there and no source has changed since.

    Returns the folder with libtenure.so and libtenure.a of the development profile.
    """
    with alone("native"):
        run([ROOT / "scripts/library.sh", features], seconds=1200)
    return TARGET / "native" / features


@functools.cache
def history_checker() -> Path:
    """Returns the simulator's history checker. Builds it unless it is newer than its sources.

    It uses nothing of the library, but cargo would compile the library too.
    """
    program = TARGET / "debug/examples/check-history"
    build = ["cargo", "build", "-q", "--example", "check-history", "--features", "capi"]
    with alone("native"):
        changed = max(source.stat().st_mtime for source in (ROOT / "src/sim").glob("*.rs"))
        if not program.exists() or program.stat().st_mtime < changed:
            run([*build, "--target-dir", TARGET], seconds=1200, cwd=ROOT)
    return program


def installed(features: str, prefix: Path) -> Path:
    """Installs the library under ``prefix``, with its symbols for readable stacks."""
    run(
        [ROOT / "bindings/cpp/install.sh", prefix, library(features)],
        env={**os.environ, "STRIP": "", "COMMAND": ""},
    )
    return prefix


def compile_program(
    prefix: Path, sources: list[str], out: Path, *flags: str, compiler: str = "cc"
) -> Path:
    """Compiles sources against an installed library. Warnings are errors.

    The sources' paths are relative to the repository.
    """
    files = [ROOT / s for s in sources]
    paths = ["-I", prefix / "include", "-L", prefix / "lib", f"-Wl,-rpath,{prefix}/lib"]
    run(
        [
            compiler,
            "-g",
            *WARNINGS,
            *flags,
            *files,
            "-o",
            out,
            *paths,
            "-ltenure",
            "-pthread",
            "-ldl",
        ]
    )
    return out
