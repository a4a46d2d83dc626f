"""No page, example, header or docstring elects a primary with `hold`.

A lagging replica or an empty disk can win that election, so the gate guide forbids it.
"""

from __future__ import annotations

import re

import pytest

from paths import ROOT

FOLDERS = ("bindings", "deploy", "docs", "examples", "include", "integrations", "python")
SUFFIXES = (".md", ".py", ".pyi", ".c", ".h", ".cpp", ".hpp", ".rs")
ROLE = r'["\'][^"\'\n]*(?i:primary|master)'


def texts():
    paths = [path for folder in FOLDERS for path in (ROOT / folder).rglob("*")]
    for path in [*ROOT.glob("*.md"), *paths]:
        if path.suffix in SUFFIXES:
            yield path, path.read_text(encoding="utf-8")
    # The core's files also contain its tests, so only their documentation counts.
    for path in (ROOT / "src").rglob("*.rs"):
        yield path, "\n".join(re.findall(r"//[/!](.*)", path.read_text(encoding="utf-8")))


def holds_a_primary(text):
    """Whether a call of `hold` names that role, itself or through a variable, as C does."""
    variables = re.findall(rf"(\w+)(?:\[\])?\s*=\s*[\w({{]*{ROLE}", text)
    key = "|".join([ROLE, *(rf"\b{name}\b" for name in variables)])
    calls = re.findall(r"(?:\b|tenure_gate_)hold\(((?:[^()]|\([^()]*\))*)\)", text)
    return any(re.search(key, call) for call in calls)


def test_nothing_elects_a_primary_with_hold():
    found = dict(texts())
    assert "tenure_gate_hold(" in found[ROOT / "examples/c/gated_write.c"]
    assert [str(p.relative_to(ROOT)) for p, text in found.items() if holds_a_primary(text)] == []


@pytest.mark.parametrize(
    "text",
    [
        'gate.hold("primary", std::chrono::seconds(2)).value();',
        "await gate.hold(\n    key='orders/primary'\n)",
        'gate.hold(b"orders/master", Duration::from_secs(10))?;',
        'KEY = "primary"\ngate.hold(KEY)',
        'tenure_gate_hold(gate, (tenure_bytes){"primary", 7}, 3000, none, &err)',
        'tenure_bytes name = {"writes", 6}, key = {"primary", 7};\ntenure_gate_hold(g, key, 1);',
    ],
)
def test_election_of_a_primary_is_detected(text):
    assert holds_a_primary(text)


@pytest.mark.parametrize(
    "text", ['role = "primary"\ngate.hold("indexer/leader")', 'gate.campaign("orders/primary")']
)
def test_other_elections_are_allowed(text):
    assert not holds_a_primary(text)
