"""The README's program runs with the README's commands, and other pages agree with the README."""

from __future__ import annotations

import re
import sys

import pytest

import native
from docpages import example_blocks
from paths import ROOT, TARGET

BLOCKS = example_blocks("four-calls")
README = {block.language: block.text for block in BLOCKS if block.location.startswith("README")}
(PYTHON,) = (block.text for block in BLOCKS if block.language == "python")
# The rows of the performance page that the README's tables repeat.
REDIS_SOURCES = [
    "primary dies",
    "primary's machine is lost",
    "planned switchover",
    "power failure of everything, AOF",
]
LOCK_SOURCES = ["1 on 1, blocking", "64 on 64, blocking", "leader killed", "leader frozen"]


@pytest.mark.usefixtures("prefix")
def test_both_programs_print_the_documented_output(tmp_path):
    (tmp_path / "target").symlink_to(TARGET)
    # A busy machine may stall a gate for longer than its refresh window.
    for name, text, setting in [
        ("first.cpp", README["cpp"], '{{"gate.refresh_window_ms", "10000"}}'),
        ("first.py", PYTHON, "refresh_window=10"),
    ]:
        (tmp_path / name).write_text(text.replace('gate("writes")', f'gate("writes", {setting})'))
    for command in (["bash", "-ec", README["sh"]], [sys.executable, "first.py"]):
        result = native.run(command, cwd=tmp_path)
        assert (result.stdout, result.stderr) == (README["text"], "")


def test_index_and_tutorial_show_the_program_and_the_output_of_the_readme():
    pages = {block.location.partition(":")[0] for block in BLOCKS}
    assert pages == {"README.md", "docs/index.md", "docs/getting-started/tutorial.md"}
    assert {block.text for block in BLOCKS} == {*README.values(), PYTHON}


def tables(page):
    """Returns the rows of each table, by its first heading. A row maps its name to its cells."""
    found = {}
    for text in re.findall(r"(?m)(?:^\|.*\n)+", (ROOT / page).read_text()):
        header, _, *rows = (re.split(r" *\| *", line)[1:-1] for line in text.splitlines())
        found.setdefault(header[0], {}).update({name: cells for name, *cells in rows})
    return found


def test_tables_have_the_figures_of_the_performance_page():
    page, readme = tables("docs/reference/performance.md"), tables("README.md")
    downtimes = [[cell.split("; ")[0] for cell in page["fault"][row]] for row in REDIS_SOURCES]
    expected = [[module, sentinel] for sentinel, _, module in downtimes]
    assert list(readme["Downtime of Redis"].values()) == expected
    locks = page["lock pairs per second"] | page["time to the next grant, ms"]
    assert list(readme["Locks on three servers"].values()) == [locks[row] for row in LOCK_SOURCES]
