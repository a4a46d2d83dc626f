"""The source distribution of the Python package, and its build backend. Nothing is compiled."""

from __future__ import annotations

import re
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from native import BUILD_LIMIT, run
from paths import ROOT

pytestmark = pytest.mark.suite("variants")

# Loads the backend as pip does. The release check repeats this with a real free-threaded Python.
ASK_BACKEND = """
import importlib, sys, sysconfig
try:
    import tomllib
except ImportError:
    import tomli as tomllib
sysconfig.get_config_vars()["Py_GIL_DISABLED"] = int(sys.argv[1])
with open("pyproject.toml", "rb") as file:
    system = tomllib.load(file)["build-system"]
sys.path[:0] = system.get("backend-path", [])
backend = importlib.import_module(system["build-backend"])
import maturin
for hook in dir(maturin):
    if "build_" in hook and not hook.startswith("_"):
        assert getattr(backend, hook) is getattr(maturin, hook)
"""


@pytest.fixture(scope="module")
def sdist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The unpacked source distribution."""
    folder = tmp_path_factory.mktemp("sdist")
    maturin = Path(sysconfig.get_path("scripts")) / "maturin"
    run([ROOT / "scripts/release/sdist.sh", maturin, folder], BUILD_LIMIT)
    (archive,) = folder.iterdir()
    run(["tar", "-xzf", archive], BUILD_LIMIT, cwd=folder)
    return folder / archive.name.removesuffix(".tar.gz")


def locked_versions(folder: Path) -> set[tuple[str, str]]:
    return set(re.findall(r'name = "(.*)"\nversion = "(.*)"', (folder / "Cargo.lock").read_text()))


@pytest.mark.timeout(0)
def test_lock_file_is_current_and_keeps_the_tested_versions(sdist):
    run(
        ["cargo", "metadata", "--locked", "--offline", "--format-version=1"], BUILD_LIMIT, cwd=sdist
    )
    assert set() < locked_versions(sdist) <= locked_versions(ROOT)


@pytest.mark.timeout(0)
def test_backend_is_maturin_on_an_ordinary_python(sdist):
    run([sys.executable, "-c", ASK_BACKEND, "0"], cwd=sdist)


@pytest.mark.suite("integration")
def test_backend_refuses_a_free_threaded_python():
    command = [sys.executable, "-c", ASK_BACKEND, "1"]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert result.returncode == 1
    assert result.stderr.startswith("cannot install Tenure on a free-threaded Python")
