"""Every suite and part of the tests is run."""

from __future__ import annotations

import re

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
    assert set(workflow["jobs"]["part"]["strategy"]["matrix"]["part"]) == parts
