"""The extension module: its only exported symbol, its version and its types."""

from __future__ import annotations

import pathlib
import subprocess
import sys

import pytest

import tenure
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
