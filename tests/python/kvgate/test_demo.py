"""``make demo``."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys

import pytest
from failsafe_group import DisturbedError, repeat_after_stall

from paths import ROOT

pytestmark = pytest.mark.suite("integration")


@pytest.mark.suite("slow")
@pytest.mark.usefixtures("binary")
@repeat_after_stall
def test_demo_passes_without_the_python_package(tmp_path):
    (tmp_path / "tenure.py").write_text("raise ImportError('make demo does not build the package')")
    result = subprocess.run(
        [sys.executable, ROOT / "examples/demo/demo.py"],
        env={**os.environ, "PYTHONPATH": f"{tmp_path}:{ROOT / 'tests/python/rigs'}"},
        capture_output=True,
        text=True,
        check=False,
    )
    if result.returncode != 0:
        raise DisturbedError(result.stdout + result.stderr)
    assert result.stdout.count("PASS") == 4


@pytest.mark.parametrize("target", ["demo", "test"])
def test_everything_that_is_missing_is_named_before_any_build(tmp_path, target):
    for name in ("cut", "dirname", "id", "make", "nproc", "sed", "sort", "uname"):
        (tmp_path / name).symlink_to(shutil.which(name))
    result = subprocess.run(
        ["make", target],
        cwd=ROOT,
        env={"PATH": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert (result.returncode, result.stdout) == (2, "")
    assert all(name in result.stderr for name in ("Rust 1.", "g++", "cmake")), result.stderr
