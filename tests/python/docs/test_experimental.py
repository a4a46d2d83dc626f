"""Users are told which settings and commands may change in any release."""

from __future__ import annotations

import re

import pytest

from paths import ROOT
from shell import tenure_command

COMMANDS = ["exec", "gossip", "shard"]


@pytest.mark.parametrize(
    ("page", "prefix"),
    [("configuration", "gossip_"), *(("command", f"tenure {c}") for c in COMMANDS)],
)
def test_reference_marks_experimental_features(page, prefix):
    text = (ROOT / f"docs/reference/{page}.md").read_text()
    rows = re.findall(rf"^\| `{prefix}.*", text, re.MULTILINE)
    assert rows
    assert [row for row in rows if "| Experimental. " not in row] == []


@pytest.mark.suite("integration")
@pytest.mark.parametrize("command", COMMANDS)
def test_help_marks_experimental_commands(command):
    assert "(experimental)" in tenure_command(command, "--help").stdout
