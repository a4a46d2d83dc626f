"""Records the results of one part of ``make test-all``, for the evidence page.

A part consists of *checks*. A check is a Python test file or a Rust test module in one of the JUnit
reports, or whatever a script names in a line ``RESULT passed|failed|inconclusive NAME: EXTENT`` of
the log. The extent of a sweep starts with ``N seeds from SEED``, and may end with
``; failed: FROM..TO ...``.
"""

from __future__ import annotations

import argparse
import csv
import dataclasses
import os
import re
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from pathlib import Path
from xml.etree import ElementTree

ROOT = Path(__file__).resolve().parents[2]
WHOLE_PART = "*"
"""Name of the result of a part in which nothing was left out. It counts the checks that failed."""
SELECTORS = ("TESTS", "SIMULATORS", "TARGETS")
"""Variables that make a part leave out some of its checks."""
SETTINGS = "SEED MINUTES MUTANTS FUZZ_SECONDS SESSIONS CONNECTIONS KILLS OLD PROFILE"
"""Variables that are needed to repeat a run."""
RELEASE, NIGHTLY = "release", "nightly"


@dataclasses.dataclass(frozen=True)
class Result:
    """The latest run of a check, or an earlier one that has failed."""

    part: str
    check: str
    revision: str
    passed: int
    failed: int
    skipped: int = 0
    extent: str = ""
    """The seeds, minutes or settings of the run. Empty if the counts of tests say it all."""
    seeds: str = ""
    """Ranges ``FROM..TO`` of the seeds that have failed, or else of those that have run."""
    run: str = NIGHTLY
    """`RELEASE` for a step of ``make release``. Any other run is part of the nightly search."""
    fixed_by: str = ""
    """The commits that have fixed a failure. They are entered by hand."""

    @property
    def selection(self) -> tuple[str, str]:
        """What a rerun selects. A mutant, whose checks are ``NAME (GROUP)``, runs in all groups."""
        return self.part, self.check.partition(" (")[0]

    @property
    def is_aborted(self) -> bool:
        """Whether this is a part that has failed outside its checks, as in a build."""
        return self.check == WHOLE_PART and not self.passed and not self.failed

    @property
    def is_failure(self) -> bool:
        """Whether this has failed by itself. A whole part only counts its checks that have."""
        return self.is_aborted or (self.failed > 0 and self.check != WHOLE_PART)

    @property
    def is_inconclusive(self) -> bool:
        """Whether a script has run too little to pass."""
        return self.check != WHOLE_PART and bool(self.extent) and not self.passed + self.failed

    def without_seeds_of(self, later: Result) -> Result | None:
        """Returns what remains of this failure after a later run, which has passed."""
        passed = ranges(later.seeds)
        remaining = [
            f"{seeds.start}..{seeds.stop}"
            for seeds in ranges(self.seeds)
            if not any(seeds[0] in run and seeds[-1] in run for run in passed)
        ]
        if self.seeds and not remaining:
            return None
        return dataclasses.replace(self, seeds=" ".join(remaining))


def ranges(seeds: str) -> list[range]:
    """Parses `Result.seeds`."""
    return [range(*map(int, text.split(".."))) for text in seeds.split()]


def swept_seeds(extent: str) -> range | None:
    """Returns the seeds that have run, if `Result.extent` is that of a sweep."""
    match = re.match(r"([\d,]+) seeds? from (\d+)", extent)
    if match is None:
        return None
    first = int(match[2])
    return range(first, first + int(match[1].replace(",", "")))


def load(path: Path) -> list[Result]:
    """Reads a file of results. A missing file has none."""
    if not path.exists():
        return []
    with path.open(newline="") as file:
        _, *rows = csv.reader(file)
    return [Result(*row[:3], *map(int, row[3:6]), *row[6:]) for row in rows]


def supersedes(new: Result, old: Result) -> bool:
    """Returns whether a later result replaces an earlier one that has not failed."""
    if new.run != old.run:
        return False
    if new.run == RELEASE and new.revision != old.revision:
        return True
    is_whole_part = (new.part, new.check) == (old.part, WHOLE_PART)
    return not new.is_aborted and (is_whole_part or new.selection == old.selection)


def after(old: Result, results: list[Result]) -> Result | None:
    """Returns what remains of an old result after a later run."""
    if not old.is_failure:
        return None if any(supersedes(new, old) for new in results) else old
    if old.fixed_by:
        return old
    reruns = [new for new in results if new.selection == old.selection]
    if reruns and all(r.passed and not r.failed and r.skipped <= old.skipped for r in reruns):
        return old.without_seeds_of(reruns[0])
    return old


def merge(earlier: list[Result], results: list[Result]) -> list[Result]:
    """Adds the results of a run. They replace earlier passes, and failures of the same seeds."""
    kept = filter(None, (after(old, results) for old in earlier))
    added = sorted(results, key=lambda result: result.check)
    # The sort is stable, so the runs of a part stay in the order of their times.
    return sorted([*kept, *added], key=lambda result: result.part)


def save(path: Path, results: list[Result]) -> None:
    """Writes a file of results."""
    with path.open("w", newline="") as file:
        writer = csv.writer(file, lineterminator="\n")
        writer.writerow(field.name for field in dataclasses.fields(Result))
        writer.writerows(map(dataclasses.astuple, results))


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
    line = r"^RESULT (passed|failed|inconclusive) (.+?): (.+)"
    for outcome, check, text in re.findall(line, log, re.M):
        passed, failed = int(outcome == "passed"), int(outcome == "failed")
        extent, _, seeds = text.partition("; failed: ")
        if not seeds and (sweep := swept_seeds(extent)):
            seeds = f"{sweep.start}..{sweep.stop}"
        yield Result(part, check, revision, passed, failed, extent=extent, seeds=seeds)


def is_whole_run(part: str) -> bool:
    """Returns whether the variables let the part run all its checks."""
    if part == "mutants":
        return os.environ.get("MUTANTS") == "all"
    return not any(os.environ.get(name) for name in SELECTORS)


def main() -> None:
    """Writes the results of a run to LOGS/TIME-PART.csv."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("logs", type=Path, help="directory with PART.log and the reports in PART/")
    parser.add_argument("part")
    parser.add_argument("revision")
    parser.add_argument("outcome", choices=("passed", "FAILED"))
    arguments = parser.parse_args()
    logs, part, revision = arguments.logs, arguments.part, arguments.revision
    log = (logs / f"{part}.log").read_text(errors="replace")
    results = [*read_reports(logs / part, part, revision), *read_log(log, part, revision)]
    failed = sum(result.failed > 0 for result in results)
    is_aborted = arguments.outcome == "FAILED" and not failed
    if is_whole_run(part) or is_aborted:
        passed = int(arguments.outcome == "passed" and not failed)
        # pytest's own lines have a count in brackets, and its reports have the same tests.
        skipped = len(set(re.findall(r"^SKIPPED [^\[].*", log, re.M)))
        names = filter(os.environ.get, SETTINGS.split())
        settings = " ".join(f"{name}={os.environ[name]}" for name in names)
        results.append(Result(part, WHOLE_PART, revision, passed, failed, skipped, settings))
    run = RELEASE if os.environ.get("IS_RELEASE") else NIGHTLY
    seed = int(os.environ["SEED"])
    results = [
        dataclasses.replace(result, seeds=result.seeds or f"{seed}..{seed + 1}", run=run)
        for result in results
    ]
    # Each run has its own file, because `merge` must see the runs one by one.
    save(logs / f"{time.time_ns()}-{part}.csv", results)


if __name__ == "__main__":
    main()
