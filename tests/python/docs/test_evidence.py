"""The evidence page says what ``make test-all`` has found, and nothing more."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from native import run
from paths import ROOT

pytestmark = pytest.mark.suite("integration")

GUARANTEES = """
parts = ["sim", "slow"]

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
PYTEST = f"{sys.executable} -m pytest -p no:tenure --junitxml $TEST_REPORTS/pytest.xml $TESTS"


class Project:
    """A repository with the real scripts, in which each part is a command."""

    def __init__(self, root: Path) -> None:
        self.root = root
        shutil.copytree(ROOT / "scripts/evidence", root / "scripts/evidence")
        shutil.copy(ROOT / "scripts/test-all.sh", root / "scripts")
        shutil.copy(ROOT / ".gitignore", root)
        self.write("scripts/part.sh", '#!/bin/sh\neval "$COMMAND"\n').chmod(0o755)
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
        run(["git", *identity, "commit", "-qm", "test"], cwd=self.root)
        return run(["git", "rev-parse", "--short=8", "HEAD"], cwd=self.root).stdout.strip()

    def run_part(self, part: str, command: str, **variables: str) -> None:
        environment = {"PATH": os.environ["PATH"], "SEED": "7", "COMMAND": command, **variables}
        subprocess.run(["scripts/test-all.sh", part], cwd=self.root, env=environment, check=False)

    def page_after(self, part: str, command: str, **variables: str) -> str:
        """Runs a part, and returns the regenerated page."""
        self.run_part(part, command, **variables)
        environment = {"PATH": os.environ["PATH"]}
        run([sys.executable, "scripts/evidence/page.py"], cwd=self.root, env=environment)
        return (self.root / "docs/internals/evidence.md").read_text()


@pytest.fixture
def project(tmp_path: Path) -> Project:
    return Project(tmp_path)


def test_page_shows_the_seeds_and_the_part_that_did_not_run(project):
    revision = project.commit()
    page = project.page_after("sim", "echo RESULT passed members: 9 seeds")
    assert f"| simulation (`sim`) |  | 9 seeds | `{revision}` | passed |" in page
    assert "| processes (`slow`) |  |  |  | **not run** |" in page
    assert f"| `sim` | `SEED=7` | `{revision}` | passed |" in page
    assert "| `slow` |  |  | **not run** |" in page


def test_failure_stays_until_its_file_has_passed(project):
    project.write("tests/python/locks/test_a.py", "def test_a(): assert False")
    project.write("tests/python/locks/test_b.py", "def test_b(): pass")
    first = project.commit()
    assert f"| 2 tests | `{first}` | **1 failed** |" in project.page_after("slow", PYTEST)

    project.commit()
    page = project.page_after("slow", PYTEST, TESTS="tests/python/locks/test_b.py")
    assert "**failing:** `locks/test_a.py`" in page

    project.write("tests/python/locks/test_a.py", "def test_a(): pass")
    fixed = project.commit()
    page = project.page_after("slow", PYTEST, TESTS="tests/python/locks")
    assert f"| 2 tests | `{fixed}` | passed |" in page
    assert "1 of its checks failed, and were fixed or passed in a later run" in page


SWEEP = "echo 'RESULT failed members: 2,000 seeds from 7, in 1 min; failed: 9..10 50..51'; false"


def simulation_row(page: str) -> str:
    (row,) = (line for line in page.splitlines() if "| simulation " in line)
    return row


@pytest.mark.parametrize("variables", [{}, {"SIMULATORS": "members"}], ids=["whole", "selection"])
def test_failure_stays_until_the_same_seeds_have_passed(project, variables):
    first = project.commit()
    project.page_after("sim", SWEEP)
    for seeds, remaining in [("5,000 seeds from 51", "9, 50"), ("43 seeds from 7", "50")]:
        project.commit()
        page = project.page_after("sim", f"echo RESULT passed members: {seeds}", **variables)
        assert simulation_row(page).endswith("| **1 failed** |")
        assert f"| {remaining} | `{first}` | **not fixed** |" in page
    project.commit()
    page = project.page_after("sim", "echo RESULT passed members: 1 seeds from 50", **variables)
    assert simulation_row(page).endswith("| passed |")
    assert "not fixed" not in page


@pytest.mark.parametrize("command", ["false", "echo RESULT failed members: a test; false"])
def test_pass_with_another_seed_hides_no_failure_even_before_it_is_on_the_page(project, command):
    project.commit()
    project.run_part("sim", command)
    page = project.page_after("sim", "echo RESULT passed members: a test", SEED="8")
    assert "**not fixed**" in page
    assert "| passed |" not in page


def test_failure_that_names_its_fix_stays_listed(project):
    first = project.commit()
    project.page_after("sim", SWEEP)
    results = project.root / "tests/evidence/results.csv"
    results.write_text(re.sub(r"(50\.\.51,\w+,)", r"\1abcdef12", results.read_text()))
    project.commit()
    assert simulation_row(project.page_after("slow", "true")).endswith("| **1 failed** |")
    project.commit()
    page = project.page_after("sim", "echo RESULT passed members: 9 seeds from 99", SEED="99")
    assert simulation_row(page).endswith("| passed |")
    assert f"| 9, 50 | `{first}` | `abcdef12` |" in page


def test_selection_that_fails_outside_its_checks_is_a_failure(project):
    project.commit()
    project.page_after("sim", "echo RESULT passed members: 9 seeds")
    project.commit()
    page = project.page_after("sim", "false", SIMULATORS="members")
    assert "**failed outside its checks**" in page


def test_result_is_older_only_once_the_product_has_changed(project):
    project.write("src/lib.rs", "")
    revision = project.commit()
    project.page_after("sim", "echo RESULT passed members: 9 seeds")
    for file in ("docs/index.md", "src/sim/mod.rs", "src/gate/tests/mod.rs", "src/lib.rs"):
        project.write(file, "changed")
        project.commit()
        row = simulation_row(project.page_after("slow", "true"))
        assert (f"`{revision}` (older)" in row) == (file == "src/lib.rs")


def test_rerun_of_a_mutant_replaces_its_results_in_all_groups(project):
    project.commit()
    project.page_after("sim", "echo 'RESULT failed a (x): no\nRESULT failed b (x): no'; false")
    project.commit()
    page = project.page_after("sim", "echo 'RESULT passed a (y): yes'", SIMULATORS="a")
    assert "| **failing:** `b (x)` |" in page


def test_failure_that_saves_its_input_replaces_a_pass(project):
    project.commit()
    project.page_after("sim", "echo RESULT passed members: 9 seeds")
    project.commit()
    page = project.page_after("sim", "touch crash; echo RESULT failed members: 1 seed; false")
    assert "**failing:** `members`" in page


def test_part_that_skips_everything_is_not_shown_as_passed(project):
    project.commit()
    assert "passed" not in project.page_after("sim", "echo SKIPPED everything: no root")


@pytest.mark.parametrize(
    ("test", "command", "variables"),
    [
        pytest.param("pass", "false", {}, id="build_fails"),
        pytest.param("pass", "true", {}, id="nothing_runs"),
        pytest.param("pass", f"{PYTEST}; false", {}, id="later_step_fails"),
        pytest.param("__import__('pytest').skip()", PYTEST, {}, id="all_skipped"),
        pytest.param("syntax error", PYTEST, {}, id="file_is_broken"),
        pytest.param("pass", PYTEST, {"TESTS": "tests/python/locks"}, id="only_a_selection"),
        pytest.param("pass", f"{PYTEST}; touch new", {}, id="source_changes"),
    ],
)
def test_incomplete_run_is_not_shown_as_passed(project, test, command, variables):
    project.write("tests/python/locks/test_a.py", f"def test_a(): {test}")
    project.commit()
    page = project.page_after("slow", command, **variables)
    (row,) = (line for line in page.splitlines() if "processes" in line)
    assert "passed" not in row
