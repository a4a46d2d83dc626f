"""Every suite and part of the tests is run."""

from __future__ import annotations

import re
import runpy
import shlex
import sys

import pytest
import yaml

from paths import ROOT
from suites import SUITES

if sys.version_info >= (3, 11):
    import tomllib
else:
    import tomli as tomllib

GUARANTEES = tomllib.loads((ROOT / "tests/evidence/guarantees.toml").read_text())
SIMULATORS = runpy.run_path(str(ROOT / "scripts/simulate.py"))["SIMULATORS"]


def test_every_suite_is_run() -> None:
    files = ("Makefile", "scripts/asan.sh", "scripts/part.sh")
    text = "".join((ROOT / file).read_text() for file in files)
    selected = re.findall(r"suite (?!all)([a-z,]+)", text)
    assert {name for names in selected for name in names.split(",")} == SUITES.keys()


def defined_parts() -> set[str]:
    cases = re.findall(r"^  ([a-z |-]+)\)", (ROOT / "scripts/part.sh").read_text(), re.MULTILINE)
    return {part for case in cases for part in case.split(" | ")}


def test_every_part_is_listed_and_runs_nightly() -> None:
    # Only a release runs this part.
    parts = defined_parts() - {"release-check"}
    makefile = (ROOT / "Makefile").read_text().replace("\\\n", "")
    assert set(" ".join(re.findall(r"PARTS [?:]= (.*)", makefile)).split()) == parts
    workflow = yaml.safe_load((ROOT / ".github/workflows/nightly.yml").read_text())
    jobs = workflow["jobs"]["parts"]["strategy"]["matrix"]["include"]
    variables = [variable.split("=") for job in jobs for variable in shlex.split(job["runs"])]
    nightly = " ".join(value for name, value in variables if name == "PARTS").split()
    assert sorted(nightly) == sorted(parts)


def test_groups_and_orchestrator_get_half_of_the_simulation_time() -> None:
    shares = {name: simulator.share for name, simulator in SIMULATORS.items()}
    assert 2 * (shares["groups"] + shares["orchestrator"]) >= sum(shares.values())


def test_release_starts_with_the_steps_of_ci() -> None:
    script = (ROOT / "scripts/release/run.sh").read_text()
    steps = re.findall(r"^steps=\((.+)\)", script, re.MULTILINE)[0].split()
    ci = re.findall(
        r"^make (?:test-all PARTS=)?(\S+)", (ROOT / ".ci/run").read_text(), re.MULTILINE
    )
    assert steps[: len(ci)] == ci


def test_tag_waits_for_nothing_but_the_release_run() -> None:
    text = (ROOT / ".github/workflows/release.yml").read_text()
    assert re.findall(r"run: (make .*)", text) == ["make release"]
    assert not any("uses" in job for job in yaml.safe_load(text)["jobs"].values())


def test_evidence_names_parts_and_test_files_that_exist() -> None:
    rows = [row for feature in GUARANTEES["feature"] for row in feature["row"]]
    assert {part for row in rows for part in row["parts"]} <= defined_parts()
    files = {check for row in rows for check in row["checks"] if re.search(r"/|\.py", check)}
    assert files
    assert [name for name in files if not any((ROOT / "tests/python").rglob(name))] == []


def simulators_of(guarantee: str) -> set[str]:
    """Returns the simulators that count against the guarantees whose text starts as given."""
    found, current = set(), ""
    for row in (row for feature in GUARANTEES["feature"] for row in feature["row"]):
        current = row.get("guarantee", current)
        if current.startswith(guarantee) and "sim" in row["parts"]:
            found.update(row["checks"])
    return found


def test_every_simulator_counts_against_a_guarantee() -> None:
    assert simulators_of("") == SIMULATORS.keys()


@pytest.mark.parametrize(
    ("module", "guarantee"),
    [
        ("sim::replication::", "One primary acknowledges"),
        ("sim::deployment::", "One primary acknowledges"),
        ("sim::deployment::", "A lock has one holder"),
        ("sim::deployment::", "An attempt starts at most once"),
        ("orchestrator::", "An attempt starts at most once"),
    ],
)
def test_simulators_that_share_a_check_count_against_its_guarantee(module, guarantee) -> None:
    names = {name for name, simulator in SIMULATORS.items() if simulator.test.startswith(module)}
    assert names
    assert names <= simulators_of(guarantee)
