"""Every suite and part of the tests is run."""

from __future__ import annotations

import re
import runpy
import shlex

import yaml

from paths import ROOT
from suites import SUITES


def test_every_suite_is_run() -> None:
    files = ("Makefile", "scripts/asan.sh", "scripts/part.sh")
    text = "".join((ROOT / file).read_text() for file in files)
    selected = re.findall(r"suite (?!all)([a-z,]+)", text)
    assert {name for names in selected for name in names.split(",")} == SUITES.keys()


def test_every_part_is_listed_and_runs_nightly() -> None:
    cases = re.findall(r"^  ([a-z |-]+)\)", (ROOT / "scripts/part.sh").read_text(), re.MULTILINE)
    parts = {part for case in cases for part in case.split(" | ")}
    guarantees = (ROOT / "tests/evidence/guarantees.toml").read_text()
    assert set(re.findall(r'"(.+?)"', guarantees.partition("]")[0])) == parts
    # The release workflow has its own job for this part.
    parts.remove("release-check")
    makefile = (ROOT / "Makefile").read_text().replace("\\\n", "")
    assert set(" ".join(re.findall(r"PARTS [?:]= (.*)", makefile)).split()) == parts
    workflow = yaml.safe_load((ROOT / ".github/workflows/nightly.yml").read_text())
    jobs = workflow["jobs"]["parts"]["strategy"]["matrix"]["include"]
    variables = [variable.split("=") for job in jobs for variable in shlex.split(job["runs"])]
    nightly = " ".join(value for name, value in variables if name == "PARTS").split()
    assert sorted(nightly) == sorted(parts)


def test_groups_and_orchestrator_get_half_of_the_simulation_time() -> None:
    simulators = runpy.run_path(str(ROOT / "scripts/simulate.py"))["SIMULATORS"]
    shares = {name: simulator.share for name, simulator in simulators.items()}
    assert 2 * (shares["groups"] + shares["orchestrator"]) >= sum(shares.values())
