"""The documentation and the Makefile refer only to tests that exist."""

from __future__ import annotations

import re
from collections import defaultdict

import yaml

from paths import ROOT
from suites import SUITES

NUMBERED_TABLES = [
    ("testing.md", r"I-(\d+)", 42),
    ("evidence.md", r"F(\d+)", 62),
    ("evidence.md", r"P(\d+)", 14),
    ("evidence.md", r"DL-(\d+)", 9),
    ("tested-properties.md", r"(\d+)", 17),
    ("tested-properties.md", r"C(\d+)", 30),
]
"""Page, pattern of the first column, and number of rows. The last column names the tests."""


def functions_by_file() -> dict[str, set[str]]:
    """Returns the names of the Rust and Python functions in each source file.

    Every suffix of a file's path is a key: ``mod.rs``, ``tests/mod.rs``, ``claims/tests/mod.rs``.
    """
    functions = defaultdict(set)
    for folder in ("src", "tests"):
        for path in (ROOT / folder).rglob("*"):
            if path.suffix in (".rs", ".py", ".c", ".cpp"):
                names = re.findall(r"\b(?:fn|def) (\w+)", path.read_text())
                parts = path.relative_to(ROOT).parts
                for start in range(len(parts)):
                    functions["/".join(parts[start:])].update(names)
    return dict(functions)


def test_tests_named_in_the_docs_exist() -> None:
    functions = functions_by_file()
    every_function = set().union(*functions.values())
    pages = {path.name: path.read_text() for path in (ROOT / "docs").rglob("*.md")}
    problems = [
        f"{page}: {file}::{name} does not exist"
        for page, text in pages.items()
        for file, name in re.findall(r"`([\w/]+\.(?:rs|py))::(\w+)`", text)
        if name not in functions.get(file, ())
    ]
    problems += [
        f"evidence.md: {file} does not exist"
        for file in re.findall(r"`(\w+\.(?:c|cpp))`", pages["evidence.md"])
        if file not in functions
    ]
    for page, label, count in NUMBERED_TABLES:
        rows = re.findall(rf"^\| {label} \| .* \| ([^|]+) \|$", pages[page], re.MULTILINE)
        assert [int(number) for number, _ in rows] == list(range(1, count + 1)), (page, label)
        for number, tests in rows:
            if "`" not in tests:
                problems.append(f"{page}: row {number} of {label} names no test")
            problems += [
                f"{page}: {name} does not exist"
                for name in re.findall(r"`(\w+)`", tests)
                if name not in every_function
            ]
    assert problems == []


def test_every_suite_is_run() -> None:
    files = ("Makefile", "scripts/asan.sh", "scripts/part.sh")
    text = "".join((ROOT / file).read_text() for file in files)
    selected = re.findall(r"suite (?!all)([a-z,]+)", text)
    assert {name for names in selected for name in names.split(",")} == SUITES.keys()


def test_every_part_is_listed_and_runs_nightly() -> None:
    cases = re.findall(r"^  ([a-z |-]+)\)", (ROOT / "scripts/part.sh").read_text(), re.MULTILINE)
    parts = {part for case in cases for part in case.split(" | ")}
    makefile = (ROOT / "Makefile").read_text().replace("\\\n", "")
    assert set(" ".join(re.findall(r"PARTS [?:]= (.*)", makefile)).split()) == parts
    workflow = yaml.safe_load((ROOT / ".github/workflows/nightly.yml").read_text())
    assert set(workflow["jobs"]["part"]["strategy"]["matrix"]["part"]) == parts
