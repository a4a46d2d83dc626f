"""The type stubs match the native extension."""

from __future__ import annotations

import sys

import pytest

from native import run
from paths import ROOT


@pytest.mark.suite("integration")
def test_stubs_match_the_extension():
    stubtest = [sys.executable, "-m", "mypy.stubtest", "--mypy-config-file", "pyproject.toml"]
    run([*stubtest, "tenure._core"], cwd=ROOT)
