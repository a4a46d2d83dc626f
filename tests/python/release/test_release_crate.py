"""The crate."""

from __future__ import annotations

import re

import pytest

from artifacts import CRATE, SLOW, unpack
from native import run
from paths import ROOT

pytestmark = pytest.mark.suite("release")

NEEDED = re.compile(
    r"\.cargo_vcs_info\.json|Cargo\.(lock|toml|toml\.orig)|LICENSE-.*|README\.md|build\.rs|src/.*"
)
CONDITIONAL = ("src/base/platform/portable.rs", "src/engine/epochs_only.rs")
"""Modules that are compiled only for macOS or for the minimal build."""


def test_packaging_prints_no_warnings(tmp_path):
    options = ["--locked", "--allow-dirty", "--no-verify", "--target-dir", tmp_path]
    result = run(["cargo", "package", "-p", "tenure", *options], SLOW, cwd=ROOT)
    assert "warning" not in result.stderr


def test_crate_contains_only_the_library(unpacked):
    crate = unpacked(CRATE)
    names = [str(path.relative_to(crate)) for path in crate.rglob("*") if path.is_file()]
    assert [name for name in names if not NEEDED.fullmatch(name)] == []


@pytest.mark.timeout(0)
def test_crate_compiles_and_has_no_unused_modules(build, tmp_path):
    crate = unpack(CRATE, tmp_path)
    inputs = tmp_path / "inputs.d"
    check = ["cargo", "rustc", "--locked", "--profile=check", "--lib"]
    build([*check, "--", f"--emit=dep-info={inputs}"], crate)
    modules = {str(path.relative_to(crate)) for path in crate.glob("src/**/*.rs")}
    unused = modules - set(inputs.read_text().split())
    assert [name for name in unused if not name.startswith(CONDITIONAL)] == []
