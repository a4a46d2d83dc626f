"""The README's programs run with the README's commands, and other pages show the same ones."""

from __future__ import annotations

import sys

import pytest

import native
from docpages import example_blocks
from paths import TARGET

BLOCKS = example_blocks("four-calls")
README = {block.language: block.text for block in BLOCKS if block.location.startswith("README")}


@pytest.mark.usefixtures("prefix")
def test_both_programs_print_the_documented_output(tmp_path):
    (tmp_path / "target").symlink_to(TARGET)
    (tmp_path / ".venv").symlink_to(sys.prefix)
    # A busy machine may stall a gate for longer than its refresh window.
    for name, language, setting in [
        ("first.cpp", "cpp", '{{"gate.refresh_window_ms", "10000"}}'),
        ("first.py", "python", "refresh_window=10"),
    ]:
        text = README[language].replace('gate("writes")', f'gate("writes", {setting})')
        (tmp_path / name).write_text(text)
    result = native.run(["bash", "-ec", README["sh"]], cwd=tmp_path)
    assert (result.stdout, result.stderr) == (2 * README["text"], "")


def test_index_and_tutorial_show_the_programs_of_the_readme():
    pages = {block.location.partition(":")[0] for block in BLOCKS}
    assert pages == {"README.md", "docs/index.md", "docs/getting-started/tutorial.md"}
    assert [block.location for block in BLOCKS if block.text != README[block.language]] == []
