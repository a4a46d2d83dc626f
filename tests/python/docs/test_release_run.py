"""``make release`` is one finite run on one revision."""

from __future__ import annotations

import dataclasses
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from native import run
from paths import ROOT

pytestmark = pytest.mark.suite("variants")

STEPS = ["lint", "test", "variants", "sim", "cost", "upgrade", "faults", "redis", "release-check"]
PART = """
echo "started $1: $SEED${MINUTES:-}${TESTS:-}${MAKEFLAGS:-}"
if [ "$1" = "$AT" ]; then eval "$ACTION" || exit; fi
if [ "$1" = release-check ]; then mkdir -p dist; echo tested >dist/SHA256SUMS; fi
"""
OPEN_FAILURES = "tests/evidence/open-failures.txt"


class Project:
    """A repository with the real scripts, in which each part is a command."""

    def __init__(self, root: Path) -> None:
        self.root = root
        scripts = ("Makefile", "scripts/test-all.sh", "scripts/release/run.sh")
        for name in (".gitignore", *scripts):
            shutil.copymode(ROOT / name, self.write(name, (ROOT / name).read_text()))
        self.write("scripts/part.sh", '#!/bin/sh\neval "$COMMAND"\n').chmod(0o755)
        self.write("scripts/setup.sh", "#!/bin/sh\n").chmod(0o755)
        self.write(OPEN_FAILURES, "# There are none.\n\n")
        run(["git", "init", "-q"], cwd=root)

    def write(self, name: str, text: str) -> Path:
        path = self.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def commit(self) -> None:
        run(["git", "add", "."], cwd=self.root)
        identity = ["-c", "user.name=test", "-c", "user.email=test@example.com"]
        run(["git", *identity, "commit", "--allow-empty", "-qm", "test"], cwd=self.root)


@dataclasses.dataclass
class Release:
    """What one ``make release`` has done."""

    has_passed: bool
    steps: list[str]
    output: str


@pytest.fixture
def project(tmp_path: Path) -> Project:
    project = Project(tmp_path)
    project.write("bin/id", "#!/bin/sh\necho 0\n").chmod(0o755)
    project.write("bin/micromamba", "").chmod(0o755)
    project.commit()
    return project


def release(project: Project, *variables: str, at: str = "", action: str = "false") -> Release:
    """Runs ``make release``, in which the step ``at`` runs ``action``."""
    path = f"{project.root}/bin:{os.environ['PATH']}"
    result = subprocess.run(
        ["make", "release", *variables],
        cwd=project.root,
        env={"PATH": path, "COMMAND": PART, "AT": at, "ACTION": action},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    steps = re.findall(r"^started (\S+):", result.stdout, re.MULTILINE)
    return Release(result.returncode == 0, steps, result.stdout)


def test_run_stops_at_a_failing_step_and_resumes_there(project):
    failed = release(project, at="sim")
    assert (failed.has_passed, failed.steps) == (False, STEPS[:4])
    assert re.search(r"release: sim +FAILED +0 min", failed.output)
    resumed = release(project)
    assert (resumed.has_passed, resumed.steps) == (True, STEPS[3:])
    summary = resumed.output.partition("==== make release")[2]
    assert re.findall(r"release: (\S+) +passed +\d+ min \d+ s", summary) == STEPS
    assert release(project).steps == []


@pytest.mark.parametrize("failing_step", ["sim", ""], ids=["after_a_failure", "after_a_pass"])
def test_another_revision_starts_over(project, failing_step):
    release(project, at=failing_step)
    project.commit()
    assert release(project, at="variants").steps == STEPS[:3]


def test_uncommitted_changes_are_rejected(project):
    project.write("src/lib.rs", "")
    rejected = release(project)
    assert (rejected.has_passed, rejected.steps) == (False, [])
    assert "uncommitted changes" in rejected.output


def test_step_does_not_count_if_the_source_changes_during_it(project):
    assert release(project, at="test", action="touch new").steps == STEPS[:2]
    (project.root / "new").unlink()
    assert release(project).steps == STEPS[1:]


def test_artifacts_that_were_replaced_are_checked_again(project):
    release(project)
    project.write("dist/SHA256SUMS", "others")
    assert release(project).steps == ["release-check"]


def test_variables_change_neither_the_seeds_nor_the_tests(project):
    output = release(project, "SEED=5", "MINUTES=480", "TESTS=tests").output
    assert re.findall(r"^started \S+: (.*)", output, re.MULTILINE) == ["1"] * len(STEPS)


def test_open_failure_blocks_the_release(project):
    replay = "make test-all PARTS=sim SEED=50"
    project.write(OPEN_FAILURES, f"# A comment.\n{replay}\n")
    project.commit()
    blocked = release(project)
    assert (blocked.has_passed, blocked.steps) == (False, [])
    assert replay in blocked.output
