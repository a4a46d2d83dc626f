"""A small repository for the tests of the scripts that run parts and record their results."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

from native import run
from paths import ROOT

GUARANTEES = """
release = ["lint", "test", "variants", "sim", "cost", "upgrade", "faults", "redis", "release-check"]
nightly = ["sim", "slow"]

[known_limits]
"sim members 70..71" = "it is slow."

[[feature]]
name = "Locks"
introduction = ""

[[feature.row]]
guarantee = "One holder."
by = "simulation"
parts = ["sim"]
checks = ["members"]

[[feature.row]]
by = "processes"
parts = ["slow"]
checks = ["locks/*"]
"""


class Project:
    """A repository with the real scripts, in which each part is a command."""

    def __init__(self, root: Path) -> None:
        self.root = root
        shutil.copytree(ROOT / "scripts/evidence", root / "scripts/evidence")
        for name in (".gitignore", "Makefile", "scripts/test-all.sh", "scripts/release/run.sh"):
            shutil.copymode(ROOT / name, self.write(name, (ROOT / name).read_text()))
        self.write("scripts/part.sh", '#!/bin/sh\neval "$COMMAND"\n').chmod(0o755)
        self.write("scripts/setup.sh", "#!/bin/sh\n").chmod(0o755)
        self.write("tests/evidence/guarantees.toml", GUARANTEES)
        self.write("docs/internals/evidence.md", "")
        self.write("pytest.ini", "")
        run(["git", "init", "-q"], cwd=root)

    def write(self, name: str, text: str) -> Path:
        path = self.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def commit(self) -> str:
        run(["git", "add", "."], cwd=self.root)
        identity = ["-c", "user.name=test", "-c", "user.email=test@example.com"]
        run(["git", *identity, "commit", "--allow-empty", "-qm", "test"], cwd=self.root)
        return run(["git", "rev-parse", "--short=8", "HEAD"], cwd=self.root).stdout.strip()

    def run_part(self, part: str, command: str, **variables: str) -> None:
        environment = {"PATH": os.environ["PATH"], "SEED": "7", "COMMAND": command, **variables}
        subprocess.run(["scripts/test-all.sh", part], cwd=self.root, env=environment, check=False)

    def page_after(self, part: str, command: str, **variables: str) -> str:
        """Runs a part, and returns the regenerated page."""
        self.run_part(part, command, **variables)
        return self.page()

    def page(self) -> str:
        """Returns the regenerated page."""
        environment = {"PATH": os.environ["PATH"]}
        run([sys.executable, "scripts/evidence/page.py"], cwd=self.root, env=environment)
        return (self.root / "docs/internals/evidence.md").read_text()
