"""Instruction counts of common calls in the dist build."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from instructions import check_hot_paths
from native import built, install
from paths import DIST_BUILD

pytestmark = pytest.mark.suite("dist")


@pytest.mark.skipif(shutil.which("valgrind") is None, reason="valgrind is not installed")
def test_instruction_counts(tmp_path: Path) -> None:
    built(DIST_BUILD / "libtenure.so", "test-all PARTS=dist")
    check_hot_paths(install(tmp_path / "prefix", DIST_BUILD), tmp_path)
