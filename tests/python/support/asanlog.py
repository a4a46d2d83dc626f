"""Evaluates a run of `make test-all PARTS=asan`: ``asanlog.py DIRECTORY MINIMUM``.

DIRECTORY contains the sanitizer's reports (``log.PID``) and pytest's ``tests.xml``. MINIMUM is the
minimum number of tests that must have run. Only leaks of memory that the extension allocated count,
because the interpreter never frees some of its own.
"""

from __future__ import annotations

import re
import sys
import xml.etree.ElementTree as ET
from pathlib import Path

EXTENSION = "_core.abi3.so"
KNOWN_LEAKS = (
    # PyO3 allocates a class's method table once and never frees it.
    "create_type_object",
    # A forked child abandons the inbox of its parent, whose lock may be held.
    "inbox5reset",
    # A routing table is never freed, so that the host's pointer to it cannot dangle.
    "GroupGates3new",
)
"""Substrings of function names that identify a known leak by its allocation stack."""


def faults(report: str) -> list[str]:
    """Returns the memory errors and extension leaks in one process's report, with their stacks."""
    found = [
        part
        for part in re.split(r"^={60,}\n", report, flags=re.MULTILINE)
        if "ERROR: AddressSanitizer" in part
    ]
    # A forked child cannot free memory owned by its parent's threads. The sanitizer reports those
    # threads as not suspended, which identifies the reports whose leaks to ignore.
    if "was not suspended" not in report:
        found += [
            leak
            for leak in re.findall(r"^Direct leak .*\n(?: +#.*\n)+", report, flags=re.MULTILINE)
            if EXTENSION in leak and not any(known in leak for known in KNOWN_LEAKS)
        ]
    return found


def main(directory: Path, minimum: int) -> int:
    reports = sorted(directory.glob("log.*"))
    found = [
        f"{report.name}: {fault}"
        for report in reports
        for fault in faults(report.read_text(errors="replace"))
    ]
    print(*found, sep="\n")
    suites = ET.parse(directory / "tests.xml").getroot().iter("testsuite")
    counts = [
        [int(suite.get(name, 0)) for name in ("tests", "skipped", "failures", "errors")]
        for suite in suites
    ]
    tests, skipped, *failures = (sum(count) for count in zip(*counts, strict=True))
    ran, failed = tests - skipped, sum(failures)
    print(
        f"{ran} tests run, {skipped} skipped, {failed} failed; {len(found)} faults in the reports "
        f"of {len(reports)} processes"
    )
    if ran < minimum:
        print(f"expected at least {minimum} tests")
    return int(failed > 0 or bool(found) or ran < minimum)


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), int(sys.argv[2])))
