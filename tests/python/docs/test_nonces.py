"""No page or example passes a fresh nonce to `heartbeat`.

Pasted into a handler, such code lets a heartbeat that has waited in a socket reopen the gate.
"""

from __future__ import annotations

import re

import pytest

from paths import ROOT

RULES = "heartbeats.md"
TEXTS = {
    str(path.relative_to(ROOT)): path.read_text(encoding="utf-8")
    for folder in ("bindings/cpp", "docs", "examples", "include", "integrations", "python")
    for path in [ROOT / "README.md", *(ROOT / folder).rglob("*")]
    if path.suffix in (".md", ".py", ".c", ".cpp", ".hpp", ".rs")
}


def passes_fresh_nonce(text):
    """A nonce that has gone through a granter has made the round trip to the controller."""
    fresh = re.findall(r"(\w+) = [^;\n]*next_nonce\(", text)
    values = [r"next_nonce\(", *(rf"(?<![.\w]){name}\b(?!\s*=)" for name in fresh)]
    calls = re.findall(r"(?<!granter)(?:\.|->)heartbeat\(((?:[^()]|\([^()]*\))*)\)", text)
    in_c = re.search(r"tenure_gate_next_nonce\(\w.*tenure_gate_heartbeat\(\w", text, re.DOTALL)
    return bool(in_c) or any(re.search("|".join(values), call) for call in calls)


def test_no_page_or_example_passes_a_fresh_nonce():
    assert [name for name, text in TEXTS.items() if passes_fresh_nonce(text)] == []


def test_every_use_of_a_receiver_points_to_the_rules():
    users = [name for name, text in TEXTS.items() if re.search(r"\.heartbeat_receiver\(", text)]
    assert "README.md" in users
    shown = [name for name in users if not name.startswith("python/tenure/aio")]
    assert [name for name in shown if RULES not in name + TEXTS[name]] == []


@pytest.mark.parametrize(
    "text",
    [
        "gate.heartbeat({7, std::chrono::seconds(30), gate.next_nonce().value()}).value();",
        "const uint64_t n = gate.next_nonce().value();\ngate->heartbeat({7, 30s, n});",
        "gate.heartbeat(epoch=7, ttl=30, nonce=gate.next_nonce())",
        "nonce = gate.next_nonce()\ngate.heartbeat(\n  7, ttl=30, nonce=nonce\n)",
        "tenure_gate_next_nonce(gate, &h.nonce, &e);\ntenure_gate_heartbeat(gate, &h, &r, &e);",
    ],
)
def test_fresh_nonce_is_detected(text):
    assert passes_fresh_nonce(text)
