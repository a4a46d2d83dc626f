"""What stops a tag from being published, and a demo from starting."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

import pytest
import yaml

from paths import ROOT

pytestmark = pytest.mark.suite("integration")

PLACEHOLDERS = {"repository": "https://example.com/tenure", "maintainer": "M <m@example.com>"}
REAL = {"repository": "https://github.com/owner/tenure", "maintainer": "M <m@owner.org>"}


@pytest.mark.parametrize("placeholder", [*PLACEHOLDERS, None])
def test_only_a_tag_fails_on_a_placeholder(placeholder: str | None, tmp_path: Path) -> None:
    manifest = (ROOT / "Cargo.toml").read_text()
    for field, real in REAL.items():
        value = PLACEHOLDERS[field] if field == placeholder else real
        manifest, count = re.subn(f"(?m)^{field} = .*", f'{field} = "{value}"', manifest)
        assert count == 1
    (tmp_path / "Cargo.toml").write_text(manifest)
    workflow = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text())
    [step] = [s for s in workflow["jobs"]["build"]["steps"] if "placeholder" in s.get("name", "")]
    assert step["if"] == "github.event_name == 'push'"
    result = subprocess.run(
        ["sh", "-ec", step["run"]], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert result.returncode == (1 if placeholder else 0)
    assert result.stdout.partition(" ")[0] == (placeholder or "")


def test_demo_on_another_system_names_the_python_demo(tmp_path: Path) -> None:
    # In a copy, a script that carries on finds nothing to install or build.
    script = tmp_path / "scripts/demo.sh"
    script.parent.mkdir()
    script.write_text((ROOT / "scripts/demo.sh").read_text())
    uname = tmp_path / "uname"
    uname.write_text("#!/bin/sh\necho Darwin\n")
    uname.chmod(0o755)
    result = subprocess.run(
        ["bash", script, "failover"],
        env=os.environ | {"PATH": f"{tmp_path}:{os.environ['PATH']}"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 1
    assert "python -m tenure.demo" in result.stderr
    assert "Debian" not in result.stderr
