"""Each build's notices list its own third-party code. These tests need no release build."""

from __future__ import annotations

import os
import sys

import pytest

from artifacts import SLOW
from licenses import linked_components, named_components
from native import run
from paths import ROOT

pytestmark = pytest.mark.suite("variants")


@pytest.mark.parametrize("minimal", [False, True], ids=["full", "minimal"])
def test_notices_name_exactly_the_linked_components(minimal):
    options = ["--minimal"] if minimal else []
    text = run([sys.executable, ROOT / "scripts/release/notices.py", *options], SLOW).stdout
    assert named_components(text) == linked_components(minimal=minimal)
    assert "Rust standard library" in text
    assert ("SQLite" in text) != minimal


def test_tarball_gets_the_given_notices(tmp_path):
    (tmp_path / "tree/lib/pkgconfig").mkdir(parents=True)
    (tmp_path / "tree/lib/pkgconfig/tenure.pc").touch()
    (tmp_path / "notices").write_text("only these")
    release = {"SOURCE_URL": "https://example.com", "SYMBOLS": "symbols", "VERSION": "0"}
    command = [ROOT / "scripts/release/tarball.sh", "tree", "notices"]
    run(command, cwd=tmp_path, env=os.environ | release)
    licenses = {path.name: path.read_text() for path in tmp_path.rglob("LICENSE*")}
    assert set(licenses) == {"LICENSE-APACHE", "LICENSE-MIT", "LICENSE-THIRD-PARTY"}
    assert licenses["LICENSE-THIRD-PARTY"] == "only these"
