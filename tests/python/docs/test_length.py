"""The manual stays short enough to be read."""

from __future__ import annotations

import re

from paths import ROOT

WRITTEN_WORDS_MAX = 80_000
FOLDERS = ("bench", "bindings", "deploy", "docs", "examples", "integrations")
GENERATED = re.compile(r"^(<!-- )?Generated (by|from) ", re.MULTILINE)


def test_manual_keeps_to_its_budget():
    words = {}
    for page in [*ROOT.glob("*.md"), *(p for name in FOLDERS for p in (ROOT / name).rglob("*.md"))]:
        written = GENERATED.split(page.read_text(encoding="utf-8"))[0]
        if page.name == "statements.md":
            # Its subsections are the generated tables.
            written = written.partition("\n### ")[0]
        words[page] = len(written.split())
    assert words[ROOT / "docs/concepts/guarantees.md"] > 0
    total = sum(words.values())
    assert total <= WRITTEN_WORDS_MAX, 'the manual is too long; see "Guides" in CONTRIBUTING.md'
