"""Compiles and runs programs that use the C library."""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import os
import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from paths import DEV_BUILD, ROOT, TARGET
from waiting import LIMIT

WARNINGS = ["-Wall", "-Wextra", "-Wpedantic", "-Werror"]
CXX_NO_EXCEPTIONS = ["-fno-exceptions", "-fno-rtti"]
BUILD_TOOLS = re.compile(r"(.*-)?(cc|c\+\+|gcc|g\+\+|clang.*|cmake|make|install\.sh)")
BUILD_LIMIT = 60 * LIMIT

program_cache: Path | None = None
"""The directory of compiled programs, which the workers of one pytest run share."""


def run(
    command: list[str | Path], seconds: float = 2 * LIMIT, **kwargs: object
) -> subprocess.CompletedProcess[str]:
    """Runs a command that must succeed within ``seconds``. A failure shows its output."""
    assert not BUILD_TOOLS.fullmatch(Path(command[0]).name), "use run_build for a build tool"
    return _run(command, seconds, **kwargs)


def run_build(command: list[str | Path], **kwargs: object) -> subprocess.CompletedProcess[str]:
    """Like ``run``, for a build. Its time grows with the load, so the test's limit excludes it."""
    with _test_timer_stopped():
        return _run(command, BUILD_LIMIT, **kwargs)


@contextlib.contextmanager
def _test_timer_stopped() -> Iterator[None]:
    """Stops the timer with which pytest-timeout limits the running test."""
    remaining, _ = signal.setitimer(signal.ITIMER_REAL, 0)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, remaining)


def _run(
    command: list[str | Path], seconds: float, **kwargs: object
) -> subprocess.CompletedProcess[str]:
    result = subprocess.run(
        [str(c) for c in command],
        capture_output=True,
        text=True,
        timeout=seconds,
        check=False,
        **kwargs,
    )  # type: ignore[call-overload]
    assert result.returncode == 0, (
        f"{command} exited with {result.returncode}\n{result.stdout}{result.stderr}"
    )
    return result


def built(path: Path, target: str) -> Path:
    """Returns a build output, or fails with the make target that builds it.

    Tests never run cargo: a build inside a test would compete with the timeouts of other tests.
    """
    if not path.exists():
        pytest.fail(f"{path} is missing; run `make {target}`")
    return path


def dev_prefix() -> Path:
    """Returns the shared, read-only installation of the development build."""
    if "TENURE_ASAN" in os.environ:
        pytest.skip("the compiler would inherit the preloaded address sanitizer")
    return built(TARGET / "prefix/debug", "lib")


def history_checker() -> Path:
    """Returns the program that checks a history for linearizability."""
    return built(DEV_BUILD / "examples/check-history", "python")


def install(prefix: Path, build: Path = DEV_BUILD, *, static: bool = False) -> Path:
    """Installs a private copy of the library under ``prefix``, without stripping it."""
    run_build(
        [ROOT / "bindings/cpp/install.sh", prefix, build],
        env={**os.environ, "STRIP": "", "PROGRAMS": "", "STATIC": str(int(static))},
    )
    return prefix


def compile_program(
    prefix: Path, sources: list[str], out: Path, *flags: str, compiler: str = "cc"
) -> Path:
    """Compiles sources against an installed library. Warnings are errors.

    The sources' paths are relative to the repository. The tests of one run share each program.
    """
    files = [ROOT / s for s in sources]
    paths = ["-I", prefix / "include", "-L", prefix / "lib", f"-Wl,-rpath,{prefix}/lib"]
    command = [compiler, "-g1", *WARNINGS, *flags, *files, *paths, "-ltenure", "-pthread", "-ldl"]
    # A test can change the sources that it generates, and those that they include.
    is_generated = any(str(out.parent) in str(word) for word in command)
    if program_cache is None or is_generated:
        run_build([*command, "-o", out])
        return out
    program = program_cache / hashlib.sha256(str(command).encode()).hexdigest()
    with program.with_suffix(".lock").open("w") as lock, _test_timer_stopped():
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not program.exists():
            run_build([*command, "-o", program])
    shutil.copy(program, out)
    return out


def broken_personalities(binary: Path) -> list[int]:
    """Returns the addresses at which the unwinder would look in vain for a personality routine.

    A panic in such a binary is a segmentation fault. The binary may be stripped, or for any CPU.
    """
    listing = run(["readelf", "-W", "--sections", "--relocs", binary]).stdout
    (section,) = re.findall(r" \.eh_frame +\w+ +(\w+) ", listing)
    relocated = {int(at, 16) for at in re.findall(r"^(\w{16}) .*_RELATIVE ", listing, re.MULTILINE)}
    frames = run(["readelf", "--debug-dump=frames", binary]).stdout
    entry = r'^(\w+) \w+ 0+ CIE\n.*\n.*"zPLR"\n(?:.*\n){3} +Augmentation data: +9[bc]((?: \w\w){4})'
    # The 20th byte of such an entry starts the distance from that byte to the routine's pointer.
    # On Arm, the distance has 8 bytes, but the first 4 are enough for a binary of less than 2 GB.
    pointers = [
        int(section, 16)
        + int(offset, 16)
        + 19
        + int.from_bytes(bytes.fromhex(distance), "little", signed=True)
        for offset, distance in re.findall(entry, frames, re.MULTILINE)
    ]
    assert pointers, "the scan misses the unwind tables"
    return [pointer for pointer in pointers if pointer not in relocated]


def missing_protections(binary: Path) -> list[str]:
    """Returns the usual mitigations of memory corruption that an ELF file lacks."""
    options = ["--wide", "--file-header", "--segments", "--dynamic", "--dyn-syms"]
    text = run(["readelf", *options, binary]).stdout
    signs = {
        "position independence": r"Type: +DYN",
        "non-executable stack": r"GNU_STACK.* RW  ",
        "RELRO": "GNU_RELRO",
        "immediate binding": r"\(FLAGS.*NOW",
    }
    # Stable Rust has neither of these. A binary that was compiled from Rust names its compiler.
    if b"rustc" not in binary.read_bytes():
        signs |= {"stack protector": "__stack_chk_fail", "fortification": r" __\w+_chk@"}
    return [name for name, sign in signs.items() if not re.search(sign, text)]
