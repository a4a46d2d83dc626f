"""``make release`` is one finite run on one revision."""

from __future__ import annotations

import dataclasses
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from repository import Project

pytestmark = pytest.mark.suite("variants")

STEPS = ["lint", "test", "variants", "sim", "cost", "upgrade", "faults", "redis", "release-check"]
PART = """
echo "started $1: $SEED${MINUTES:-}${TESTS:-}${MAKEFLAGS:-}"
if [ "$1" = "$AT" ]; then eval "$ACTION" || exit; fi
if [ "$1" = release-check ]; then mkdir -p dist; echo tested >dist/SHA256SUMS; fi
echo "RESULT passed members: 9 seeds from $SEED"
"""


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
        ["make", "release", f"PY={sys.executable}", *variables],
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
    revision = project.commit()
    failed = release(project, at="sim")
    assert (failed.has_passed, failed.steps) == (False, STEPS[:4])
    assert re.search(r"release: sim +FAILED +0 min", failed.output)
    resumed = release(project)
    assert (resumed.has_passed, resumed.steps) == (True, STEPS[3:])
    summary = resumed.output.partition("==== make release")[2]
    assert re.findall(r"release: (\S+) +passed +\d+ min \d+ s", summary) == STEPS
    assert release(project).steps == []
    page = project.page()
    assert f"`make release` passed on `{revision}`." in page
    assert "There are none." in page


@pytest.mark.parametrize("failing_step", ["sim", ""], ids=["after_a_failure", "after_a_pass"])
def test_another_revision_starts_over(project, failing_step):
    release(project, at=failing_step)
    project.commit()
    assert release(project, at="variants").steps == STEPS[:3]
    page = project.page()
    assert "**has not finished**" in page
    assert "| `redis` |  |  | **not run** |" in page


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


@pytest.mark.parametrize("is_on_the_page", [False, True])
@pytest.mark.parametrize(("seeds", "is_known_limit"), [("50..51", False), ("70..71", True)])
def test_open_failure_blocks_unless_it_is_a_known_limit(
    project, seeds, is_known_limit, is_on_the_page
):
    project.run_part("sim", f"echo 'RESULT failed members: 99 seeds; failed: {seeds}'; false")
    if is_on_the_page:
        project.page()
        project.commit()
    result = release(project)
    assert result.has_passed == is_known_limit
    assert (f'"sim members {seeds}"' in result.output) != is_known_limit


def test_page_keeps_the_nightly_result_beside_that_of_the_release(project):
    nightly = project.commit()
    project.run_part("sim", "echo RESULT passed members: 5,000 seeds from 7")
    released = project.commit()
    release(project)
    page = project.page()
    assert f"| `sim` | `SEED=7` | `{nightly}` | passed |" in page
    assert f"| `sim` | `SEED=1` | `{released}` | passed |" in page
    assert "| 5,006 seeds |" in page
