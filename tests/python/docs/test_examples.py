"""The example programs produce their expected output."""

from __future__ import annotations

import re
import subprocess
import sys

import pytest

from native import compile_program, run
from paths import ROOT
from waiting import LIMIT, scaled

pytestmark = pytest.mark.suite("integration")

EXAMPLES = sorted((ROOT / "examples/python").glob("*.py"))


@pytest.mark.parametrize("example", EXAMPLES, ids=lambda p: p.stem)
def test_python_example_prints_expected_output(example, tmp_path):
    # A busy machine may stall for longer than the lease or refresh window, so extend both.
    text = example.read_text().replace("ttl=4.0", f"ttl={scaled(4.0)}")
    script = tmp_path / example.name
    script.write_text(text.replace('gate("writes")', 'gate("writes", refresh_window=10)'))
    result = subprocess.run(
        [sys.executable, "-W", "error", script],
        capture_output=True,
        text=True,
        timeout=2 * LIMIT,
        check=False,
    )
    expected = example.with_suffix(".expected").read_text()
    assert (result.returncode, result.stdout) == (0, expected), result.stderr


def test_examples_are_found():
    assert len(EXAMPLES) >= 3


def test_index_lists_every_example():
    root = ROOT / "examples"
    # A language's directory has one example per entry. Any other directory is one example.
    languages = {root / "c", root / "cpp", root / "python"}
    paths = {path for path in root.iterdir() if path.is_dir()} - languages
    paths |= {path for language in languages for path in language.iterdir()}
    examples = {path for path in paths if path.name[0].isalpha() and path.suffix != ".expected"}
    links = re.findall(r"\]\((.+?)\)", (root / "README.md").read_text())
    assert {root / link for link in links} == examples


def test_c_example_prints_expected_output(prefix, tmp_path):
    program = compile_program(prefix, ["examples/c/gated_write.c"], tmp_path / "gated_write")
    assert run([program]).stdout == "write x=1\nacknowledged\n"


@pytest.mark.suite("variants")
def test_cpp_example_prints_expected_output(prefix, tmp_path):
    source = "examples/cpp/heartbeats.cpp"
    program = compile_program(prefix, [source], tmp_path / "program", "-std=c++17", compiler="c++")
    assert run([program]).stdout == "rejected\nacknowledged in epoch 7\nrejected\n"
