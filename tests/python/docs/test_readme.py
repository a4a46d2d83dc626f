"""The first programs of the README and the tutorial run, and the README's figures are current."""

from __future__ import annotations

import re

import native
from docpages import example_blocks
from paths import ROOT

BLOCKS = example_blocks("four-calls")
README = {block.language: block.text for block in BLOCKS if block.location.startswith("README")}
TUTORIAL = {block.language: block.text for block in BLOCKS if "tutorial.md" in block.location}
# The rows of the performance page that the README's tables repeat.
REDIS_SOURCES = [
    "planned switchover",
    "primary dies",
    "primary's machine is lost",
    "power failure of everything, AOF",
]
LOCK_SOURCES = ["1 on 1, blocking", "64 on 64, blocking", "leader killed", "leader frozen"]


def test_cpp_program_builds_with_the_documented_commands(prefix, tmp_path):
    (tmp_path / ".local").symlink_to(prefix)
    # A busy machine may stall a gate for longer than its refresh window.
    gate = 'gate("writes", {{"gate.refresh_window_ms", "10000"}})'
    (tmp_path / "first.cpp").write_text(README["cpp"].replace('gate("writes")', gate))
    result = native.run(["env", f"HOME={tmp_path}", "bash", "-ec", README["sh"]], cwd=tmp_path)
    assert (result.stdout, result.stderr) == ("token 1\nacknowledged\n", "")


def test_python_program_prints_the_documented_output(program):
    gate = 'gate("writes", refresh_window=10)'
    result = program(TUTORIAL["python"].replace('gate("writes")', gate))
    assert (result.stdout, result.stderr) == (TUTORIAL["text"], "")


def tables(page):
    """Returns the rows of each table, by its first heading. A row maps its name to its cells."""
    found = {}
    for text in re.findall(r"(?m)(?:^\|.*\n)+", (ROOT / page).read_text()):
        header, _, *rows = (re.split(r" *\| *", line)[1:-1] for line in text.splitlines())
        found.setdefault(header[0], {}).update({name: cells for name, *cells in rows})
    return found


def test_tables_have_the_figures_of_the_performance_page():
    page, readme = tables("docs/reference/performance.md"), tables("README.md")
    expected = [page["fault"][row][::-1] for row in REDIS_SOURCES]
    assert list(readme["Downtime of Redis"].values()) == expected
    locks = page["lock pairs per second"] | page["time to the next grant, ms"]
    expected = [locks[row][:3] for row in LOCK_SOURCES]
    assert list(readme["Locks on three servers"].values()) == expected
    (write,) = page["measurement"]["guarded write"]
    assert f"a gated write costs {write}." in (ROOT / "README.md").read_text()
