"""Console output and pass/fail checks for the demos."""

from __future__ import annotations

import textwrap
from dataclasses import dataclass


def echo(text: str = "") -> None:
    """Prints a paragraph. All lines are indented like the first."""
    indent = " " * (len(text) - len(text.lstrip(" ")))
    print(textwrap.fill(text, 100, subsequent_indent=indent, drop_whitespace=True), flush=True)


@dataclass
class Checks:
    """Counts failed checks."""

    failed: int = 0

    def expect(self, passed: bool, description: str) -> None:
        """Records a check and prints its result."""
        if not passed:
            self.failed += 1
        echo(f"    {'PASS' if passed else 'FAIL'}: {description}")


def conclude(passed: bool) -> int:
    """Prints the overall result and returns the exit status."""
    echo("All checks passed." if passed else "Some checks FAILED.")
    return 0 if passed else 1
