"""Records the results of one part of ``make test-all``, for the evidence page.

A part consists of *checks*. A check is a Python test file or a Rust test module in one of the JUnit
reports, or whatever a script names in a line ``RESULT passed|failed NAME: EXTENT`` of the log.
"""

from __future__ import annotations

import argparse
import csv
import dataclasses
import os
import re
from collections import Counter, defaultdict
from collections.abc import Iterator
from pathlib import Path
from xml.etree import ElementTree

WHOLE_PART = "*"
"""Name of the result of a part in which nothing was left out. It counts the checks that failed."""
SELECTORS = ("TESTS", "SIMULATORS", "TARGETS")
"""Variables that make a part leave out some of its checks."""
SETTINGS = "SEED MINUTES MUTANTS FUZZ_SECONDS SESSIONS CONNECTIONS KILLS OLD PROFILE"
"""Variables that are needed to repeat a run."""


@dataclasses.dataclass(frozen=True)
class Result:
    """The latest run of a check."""

    part: str
    check: str
    revision: str
    passed: int
    failed: int
    skipped: int = 0
    extent: str = ""
    """The seeds, minutes or settings of the run. Empty if the counts of tests say it all."""

    @property
    def selection(self) -> tuple[str, str]:
        """What a rerun selects. A mutant, whose checks are ``NAME (GROUP)``, runs in all groups."""
        return self.part, self.check.partition(" (")[0]

    @property
    def is_aborted(self) -> bool:
        """Whether this is a whole part that has failed outside its checks, as in a build."""
        return self.check == WHOLE_PART and not self.passed and not self.failed


def load(path: Path) -> list[Result]:
    """Reads a file of results. A missing file has none."""
    if not path.exists():
        return []
    with path.open(newline="") as file:
        _, *rows = csv.reader(file)
    return [Result(*row[:3], *map(int, row[3:6]), row[6]) for row in rows]


def add(path: Path, results: list[Result]) -> None:
    """Adds results to a file. A run of a whole part replaces all earlier results of that part."""
    whole_parts = {result.part for result in results if result.check == WHOLE_PART}
    rerun = {result.selection for result in results}
    kept = [old for old in load(path) if old.part not in whole_parts and old.selection not in rerun]
    latest = {(result.part, result.check): result for result in kept + results}
    with path.open("w", newline="") as file:
        writer = csv.writer(file, lineterminator="\n")
        writer.writerow(field.name for field in dataclasses.fields(Result))
        writer.writerows(dataclasses.astuple(latest[key]) for key in sorted(latest))


def check_of(test: ElementTree.Element) -> str:
    """Returns the check to which a test of a JUnit report belongs."""
    name = test.attrib["name"]
    # For a file that it cannot import, pytest puts the file into the name.
    if file := re.match(r"tests\.python\.(\w+)\.(\w+)", test.attrib["classname"] or name):
        return f"{file[1]}/{file[2]}.py"
    return name.rpartition("::")[0] or name


def read_reports(folder: Path, part: str, revision: str) -> Iterator[Result]:
    """Returns the results in the JUnit reports of pytest and nextest."""
    outcomes: dict[str, Counter[str]] = defaultdict(Counter)
    for report in folder.glob("*.xml"):
        for test in ElementTree.parse(report).iter("testcase"):
            tags = {child.tag for child in test}
            if tags & {"failure", "error"}:
                outcome = "failed"
            elif "skipped" in tags:
                outcome = "skipped"
            else:
                outcome = "passed"
            outcomes[check_of(test)][outcome] += 1
    for check, count in outcomes.items():
        yield Result(part, check, revision, count["passed"], count["failed"], count["skipped"])


def read_log(log: str, part: str, revision: str) -> Iterator[Result]:
    """Returns the results that scripts have printed."""
    for outcome, check, extent in re.findall(r"^RESULT (passed|failed) (.+?): (.+)", log, re.M):
        passed = int(outcome == "passed")
        yield Result(part, check, revision, passed, 1 - passed, extent=extent)


def is_whole_run(part: str) -> bool:
    """Returns whether the variables let the part run all its checks."""
    if part == "mutants":
        return os.environ.get("MUTANTS") == "all"
    return not any(os.environ.get(name) for name in SELECTORS)


def main() -> None:
    """Adds the results of a run to LOGS/PART.csv."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("logs", type=Path, help="directory with PART.log and the reports in PART/")
    parser.add_argument("part")
    parser.add_argument("revision")
    parser.add_argument("outcome", choices=("passed", "FAILED"))
    arguments = parser.parse_args()
    logs, part, revision = arguments.logs, arguments.part, arguments.revision
    log = (logs / f"{part}.log").read_text(errors="replace")
    results = [*read_reports(logs / part, part, revision), *read_log(log, part, revision)]
    if is_whole_run(part):
        failed = sum(result.failed > 0 for result in results)
        passed = int(arguments.outcome == "passed" and not failed)
        # pytest's own lines have a count in brackets, and its reports have the same tests.
        skipped = len(set(re.findall(r"^SKIPPED [^\[].*", log, re.M)))
        names = filter(os.environ.get, SETTINGS.split())
        settings = " ".join(f"{name}={os.environ[name]}" for name in names)
        results.append(Result(part, WHOLE_PART, revision, passed, failed, skipped, settings))
    add(logs / f"{part}.csv", results)


if __name__ == "__main__":
    main()
