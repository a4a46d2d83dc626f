"""The README's program runs with the README's commands, and other pages agree with the README."""

from __future__ import annotations

import sys

import pytest

import native
from docpages import example_blocks
from paths import ROOT, TARGET

BLOCKS = example_blocks("four-calls")
README = {block.language: block.text for block in BLOCKS if block.location.startswith("README")}
(PYTHON,) = (block.text for block in BLOCKS if block.language == "python")
# The rows of the performance page that the README's table repeats, with the value in their cells.
SOURCES = [
    ("primary dies", 0),
    ("power failure of everything, AOF", 0),
    ("leader killed, to the next grant", 0),
]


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


def table_rows(page):
    lines = (ROOT / page).read_text().splitlines()
    return [[cell.strip() for cell in line.split("|")[1:-1]] for line in lines if line[:2] == "| "]


def test_table_has_the_figures_of_the_performance_page():
    measured = {name: cells for name, *cells in table_rows("docs/reference/performance.md")}
    _, *rows = table_rows("README.md")
    for (_, tenure, sentinel, etcd), (source, value) in zip(rows, SOURCES, strict=True):
        cells = [cell.split("; ")[value] for cell in measured[source]]
        if sentinel:
            assert (sentinel, tenure) == (cells[0], cells[-1])
        else:
            assert (tenure, etcd) == (cells[0], cells[1])
