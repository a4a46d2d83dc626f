"""Prints the demo's text and counts the claims that were not shown."""

from __future__ import annotations

import textwrap
from dataclasses import dataclass


def say(text: str = "") -> None:
    """Prints a paragraph. All lines are indented like the first."""
    indent = " " * (len(text) - len(text.lstrip(" ")))
    print(textwrap.fill(text, 100, subsequent_indent=indent, drop_whitespace=True), flush=True)


@dataclass
class Claims:
    """Count of the claims that turned out wrong."""

    wrong: int = 0

    def expect(self, good: bool, claim: str) -> None:
        """Prints a claim and whether it was shown."""
        if not good:
            self.wrong += 1
        say(f"    {'shown' if good else 'NOT SHOWN'}: {claim}")
