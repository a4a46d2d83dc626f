"""The architecture page's list of what to audit is complete, as far as the sources can show.

`tests/integration/layering.rs` checks the opposite: that everything in the list exists.
"""

from __future__ import annotations

import re
import runpy
import sys

import pytest

from paths import ROOT

if sys.version_info >= (3, 11):
    import tomllib
else:
    import tomli as tomllib

SOURCE = ROOT / "src"
PAGE = (ROOT / "docs/internals/architecture.md").read_text(encoding="utf-8")
SECTION = PAGE.partition("\n## What to audit\n")[2].partition("\n## ")[0]
ROWS = [line.split("|")[1:-1] for line in SECTION.splitlines() if line.startswith("| ")][1:]
# Its results are only hints, so no guarantee depends on it.
GOSSIP = SOURCE / "gossip"
TEST_CODE = {"sim", "testing", "tests", "tests.rs"}


def names(rows, column):
    return {name for row in rows for name in re.findall(r"`([^`]+)`", row[column])}


def unlisted(files, rows=ROWS):
    """Returns the files that no row names, either directly or by a folder."""
    listed = {GOSSIP, *((SOURCE / name).resolve() for name in names(rows, 1))}
    return [str(file.relative_to(ROOT)) for file in files if not listed & {file, *file.parents}]


def product_files(pattern):
    """Returns the Rust files of the library, its bindings and its programs that match."""
    folders = [SOURCE, *ROOT.glob("bindings/*/src"), *ROOT.glob("programs/*/src")]
    found = [
        file
        for folder in folders
        for file in sorted(folder.rglob("*.rs"))
        if not TEST_CODE & set(file.relative_to(folder).parts)
        and re.search(pattern, file.read_text(encoding="utf-8"), re.MULTILINE)
    ]
    assert found
    return found


def test_every_file_with_a_safety_argument_is_listed():
    assert unlisted(product_files(r"^//! # Why ")) == []


def test_every_file_with_a_mutant_is_listed():
    edits = tomllib.loads((ROOT / "tests/mutants/edits.toml").read_text(encoding="utf-8"))
    assert unlisted(SOURCE / name for name in edits) == []


def test_one_row_lists_all_unsafe_code():
    (row,) = [row for row in ROWS if "`unsafe`" in row[0]]
    assert unlisted(product_files(r"\bunsafe (\{|fn|impl|extern)"), [row]) == []


def test_every_simulator_is_listed():
    simulators = runpy.run_path(str(ROOT / "scripts/simulate.py"))["SIMULATORS"]
    assert simulators.keys() - names(ROWS, 2) == set()


def test_every_section_of_the_guarantees_has_a_row():
    page = (ROOT / "docs/concepts/guarantees.md").read_text(encoding="utf-8")
    sections = {title.lower().replace(" ", "-") for title in re.findall(r"(?m)^## (.+)", page)}
    linked = {name for row in ROWS for name in re.findall(r"guarantees\.md#([\w-]+)", row[0])}
    assert sections - linked == {"assumptions", "known-limits"}


@pytest.mark.parametrize("name", ["status/format.rs", "gate_of_another_kind.rs"])
def test_unlisted_file_is_detected(name):
    assert unlisted([SOURCE / "gate/mod.rs", SOURCE / name]) == [f"src/{name}"]
