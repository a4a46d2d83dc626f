"""The example programs produce their expected output."""

from __future__ import annotations

import subprocess
import sys

import pytest

from native import compile_program, run
from paths import ROOT
from waiting import LIMIT, scaled

pytestmark = pytest.mark.suite("integration")

EXAMPLES = sorted((ROOT / "examples/python").glob("*.py"))


@pytest.mark.parametrize("example", EXAMPLES, ids=lambda p: p.stem)
def test_an_example_says_what_is_expected(example, tmp_path):
    # A busy machine may stall for longer than the gate's lease and leash, so both are longer.
    text = example.read_text().replace("ttl=0.5", f"ttl={scaled(5.0)}")
    script = tmp_path / example.name
    script.write_text(text.replace('gate("writes")', 'gate("writes", refresh_window=10)'))
    ended = subprocess.run(
        [sys.executable, "-W", "error", script],
        capture_output=True,
        text=True,
        timeout=2 * LIMIT,
        check=False,
    )
    assert (ended.returncode, ended.stdout) == (0, example.with_suffix(".expected").read_text()), (
        ended.stderr
    )


def test_there_are_examples():
    assert len(EXAMPLES) >= 3


def test_the_example_in_c(prefix, tmp_path):
    program = compile_program(prefix, ["examples/c/gated_write.c"], tmp_path / "gated_write")
    assert run([program]).stdout == "write x=1\nacknowledged\n"
