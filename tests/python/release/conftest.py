"""Fixtures for the tests of the release artifacts."""

from __future__ import annotations

import functools
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from artifacts import unpack
from paths import ROOT, TARGET


@pytest.fixture(autouse=True)
def _hide_helpers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keeps child processes from importing the copy of tenure that the test helpers use."""
    monkeypatch.delenv("PYTHONPATH", raising=False)


@pytest.fixture(scope="session")
def unpacked(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[str], Path]]:
    """``unpacked(name)`` returns a shared, read-only directory with an artifact's contents."""
    parent = tmp_path_factory.mktemp("unpacked")

    @functools.cache
    def unpack_once(name: str) -> Path:
        (parent / name).mkdir()
        return unpack(name, parent / name)

    yield unpack_once
    shutil.rmtree(parent)


@pytest.fixture
def build(capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Callable:
    """``build(command, cwd)`` runs a command that compiles Tenure, and shows its progress."""
    monkeypatch.setenv("CARGO_TARGET_DIR", str(TARGET / "packaging/from-source"))
    monkeypatch.setenv("CARGO_INCREMENTAL", "0")
    monkeypatch.setenv("CARGO_PROFILE_DEV_DEBUG", "false")

    def run_build(command: list[str | Path], cwd: Path) -> None:
        with capfd.disabled():
            subprocess.run([ROOT / "scripts/progress.sh", *command], cwd=cwd, check=True)

    return run_build
