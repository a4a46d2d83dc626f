"""The extension module: its only exported symbol, its version and its types."""

from __future__ import annotations

import pathlib
import shutil
import subprocess
import sys

import pytest

import tenure
from native import broken_personalities, run, run_build
from paths import ROOT
from tenure import _core

pytestmark = pytest.mark.suite("integration")


def test_extension_exports_only_its_init_function():
    listing = subprocess.run(
        ["nm", "-D", "--defined-only", "--format=posix", _core.__file__],
        capture_output=True,
        text=True,
        check=True,
    )
    assert [line.split()[0] for line in listing.stdout.splitlines()] == ["PyInit__core"]


def test_extension_is_abi3_and_does_not_link_libpython():
    assert pathlib.Path(_core.__file__).name == "_core.abi3.so"
    listing = subprocess.run(
        ["readelf", "-d", _core.__file__], capture_output=True, text=True, check=True
    )
    needed = [line for line in listing.stdout.splitlines() if "NEEDED" in line]
    assert needed
    assert not any("python" in line for line in needed)
    # The extension must not have the C library's name, because a process may load both.
    assert "SONAME" not in listing.stdout


def test_extension_can_unwind():
    assert broken_personalities(pathlib.Path(_core.__file__)) == []


UNWINDING_LIBRARY = """
mod thread_exit;
unsafe extern "C-unwind" {
    fn pthread_exit(result: usize);
}
#[unsafe(no_mangle)]
extern "C" fn catch_panic() -> bool {
    std::panic::catch_unwind(|| panic!()).is_err()
}
#[unsafe(no_mangle)]
extern "C" fn exit_thread() {
    drop(std::panic::catch_unwind(|| unsafe { pthread_exit(0) }));
}
"""

UNWIND = """
import ctypes, sys, threading
library = ctypes.CDLL(sys.argv[1])
assert library.catch_panic() & 1
# Unless the thread is parked, `catch_unwind` aborts the process.
thread = threading.Thread(target=library.exit_thread, daemon=True)
thread.start()
thread.join(0.2)
"""


@pytest.mark.parametrize("linker", ["bfd", "mold"])
def test_personality_routine_is_replaced_with_any_linker(linker, tmp_path):
    """The extension has no call that panics, so a small library is built from its sources."""
    if shutil.which(f"ld.{linker}") is None:
        pytest.skip(f"{linker} is not installed")
    for name in ("thread_exit.rs", "thread_exit.s"):
        shutil.copy(ROOT / "bindings/python/src" / name, tmp_path)
    source, library = tmp_path / "lib.rs", tmp_path / "lib.so"
    source.write_text(UNWINDING_LIBRARY)
    link = [f"-Clink-arg=-fuse-ld={linker}", f"-Clink-arg={tmp_path}/thread_exit.s"]
    run_build(["rustc", "--edition=2024", "--crate-type=cdylib", *link, source, "-o", library])
    assert broken_personalities(library) == []
    run([sys.executable, "-c", UNWIND, library])


def test_versions_agree():
    cargo = (ROOT / "Cargo.toml").read_text()
    assert f'version = "{tenure.__version__}"' in cargo


def test_version_command():
    result = subprocess.run(
        [sys.executable, "-m", "tenure", "version"], capture_output=True, text=True, check=True
    )
    assert result.stdout.split()[:2] == ["tenure", tenure.__version__]


def test_doctor_command(tmp_path):
    result = subprocess.run(
        [sys.executable, "-m", "tenure", "doctor", "--data-dir", tmp_path / "n"],
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr
    assert not (tmp_path / "n").exists()
    failed = subprocess.run(
        [sys.executable, "-m", "tenure", "doctor", "--data-dir", "/proc/none"],
        capture_output=True,
        text=True,
        check=False,
    )
    assert failed.returncode == 1
    assert "FAILED" in failed.stdout
