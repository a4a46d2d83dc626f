"""The documentation has no program that the tests ignore."""

from __future__ import annotations

import re

import pytest

from docpages import BLOCKS, Block, parse
from paths import ROOT

NOT_CODE = ("", "cmake", "console", "ini", "json", "text", "toml", "yaml")
# test_suggested_commands.py checks a plain command line against the command's parser.
COMMAND_LINES = re.compile(r"(tenure [^&|;$\n]*\n)+")


def fetched_examples() -> set[str]:
    """Returns the names of the examples that the tests fetch."""
    return {
        name
        for path in (ROOT / "tests/python").rglob("*.py")
        for name in re.findall(r'\bexample(?:s|_blocks)\("([a-z-]+)"\)', path.read_text())
    }


def is_ignored(block: Block, fetched: set[str]) -> bool:
    if block.example:
        return block.example not in fetched
    return not (
        block.language in NOT_CODE
        or block.is_standalone
        or block.reason
        or COMMAND_LINES.fullmatch(block.text)
    )


def test_every_program_has_a_test():
    fetched = fetched_examples()
    ignored = [block.location for block in BLOCKS if is_ignored(block, fetched)]
    assert ignored == [], 'no test runs these blocks; see "Guides" in CONTRIBUTING.md'


@pytest.mark.parametrize(
    "markdown",
    [
        "```sh\ntenure node --dev &\n```",
        "```cpp\nnode.close();\n```",
        "```py\nimport tenure\n```",
        "1. Run:\n\n   ```sql\n   SELECT 1;\n   ```",
        "<!-- example: unknown -->\n```python\nimport tenure\n```",
    ],
)
def test_program_without_a_test_is_detected(markdown):
    (block,) = parse("README.md", markdown)
    assert is_ignored(block, {"known"})
