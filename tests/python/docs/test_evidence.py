"""The evidence page says what ``make test-all`` has found, and nothing more."""

from __future__ import annotations

import re
import sys
from pathlib import Path

import pytest
from repository import Project

pytestmark = pytest.mark.suite("variants")

PYTEST = f"{sys.executable} -m pytest -p no:tenure --junitxml $TEST_REPORTS/pytest.xml $TESTS"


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
        assert f"| {remaining} | `{first}` | **blocks a release** |" in page
    project.commit()
    page = project.page_after("sim", "echo RESULT passed members: 1 seeds from 50", **variables)
    assert simulation_row(page).endswith("| passed |")
    assert "blocks a release**" not in page


@pytest.mark.parametrize("command", ["false", "echo RESULT failed members: a test; false"])
def test_pass_with_another_seed_hides_no_failure_even_before_it_is_on_the_page(project, command):
    project.commit()
    project.run_part("sim", command)
    page = project.page_after("sim", "echo RESULT passed members: a test", SEED="8")
    assert "**blocks a release**" in page
    assert "| passed |" not in page


def test_failure_that_names_its_fix_leaves_the_page_and_stays_in_the_data(project):
    project.commit()
    project.page_after("sim", SWEEP)
    results = project.root / "tests/evidence/results.csv"
    results.write_text(re.sub(r"(50\.\.51,\w+,)", r"\1abcdef12", results.read_text()))
    project.commit()
    assert simulation_row(project.page()).endswith("| **not run** |")
    project.commit()
    page = project.page_after("sim", "echo RESULT passed members: 99 seeds from 1", SEED="1")
    assert simulation_row(page).endswith("| passed |")
    assert "9, 50" not in page
    assert "abcdef12" in results.read_text()


def test_known_limit_is_listed_and_still_counts_against_its_guarantee(project):
    revision = project.commit()
    page = project.page_after("sim", SWEEP.replace("9..10 50..51", "70..71"))
    assert f"| `sim` | `members` | 70 | `{revision}` | known limit: it is slow. |" in page
    assert simulation_row(page).endswith("| **1 failed** |")


def test_inconclusive_run_neither_passes_nor_clears_a_failure(project):
    project.commit()
    page = project.page_after("sim", "echo RESULT inconclusive members: 300 executions")
    assert simulation_row(page).endswith("| **inconclusive:** `members` |")
    project.commit()
    project.run_part("sim", "echo RESULT failed members: 1 execution; false")
    page = project.page_after("sim", "echo RESULT inconclusive members: 300 executions")
    assert "**blocks a release**" in page


def test_selection_that_fails_outside_its_checks_is_a_failure(project):
    project.commit()
    project.page_after("sim", "echo RESULT passed members: 9 seeds")
    project.commit()
    page = project.page_after("sim", "false", SIMULATORS="members")
    assert "**failed outside its checks**" in page


def test_change_of_the_product_leaves_the_page_as_it_is(project):
    project.commit()
    page = project.page_after("sim", "echo RESULT passed members: 9 seeds")
    project.write("src/lib.rs", "changed")
    project.commit()
    assert project.page() == page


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
