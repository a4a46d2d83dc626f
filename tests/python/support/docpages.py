"""The code blocks of the README and the documentation.

CONTRIBUTING.md describes the comments that tie a block to a test.
"""

from __future__ import annotations

import re
import textwrap
from dataclasses import dataclass

from paths import ROOT

BLOCK = re.compile(
    r"""
    (?: ^[ ]*<!--[ ]
        (?: example:[ ](?P<example>\S+)(?:[ ](?P<role>\S+))? | not[ ]run:[ ](?P<reason>[^\n]+) )
        [ ]-->\n )?
    ^[ ]*```(?P<language>\w*)\n (?P<text>.*?) ^[ ]*```$
    """,
    re.MULTILINE | re.DOTALL | re.VERBOSE,
)


@dataclass(frozen=True)
class Block:
    """A fenced code block, and the comment before it."""

    location: str
    language: str
    text: str
    example: str | None
    role: str | None
    """An optional word after the example's name, which the example's test interprets."""
    reason: str | None
    """Why no test can run the block."""

    @property
    def is_standalone(self) -> bool:
        """Whether the block is a program that runs without a test of its own."""
        has_main = self.language in ("c", "cpp") and "int main(" in self.text
        return not (self.example or self.reason) and (self.language == "python" or has_main)


def parse(page: str, markdown: str) -> list[Block]:
    """Returns the blocks of a page, in order."""
    blocks = []
    for match in BLOCK.finditer(markdown):
        line = markdown.count("\n", 0, match.start("text"))
        fields = {**match.groupdict(), "text": textwrap.dedent(match["text"])}
        blocks.append(Block(f"{page}:{line}", **fields))
    return blocks


BLOCKS = [
    block
    for path in [
        ROOT / "README.md",
        *sorted((ROOT / "examples/kvgate").glob("kvrocks*.md")),
        *sorted((ROOT / "docs").rglob("*.md")),
    ]
    for block in parse(str(path.relative_to(ROOT)), path.read_text(encoding="utf-8"))
]


def example_blocks(name: str) -> list[Block]:
    """Returns the blocks that are marked ``<!-- example: NAME -->``, in order."""
    found = [block for block in BLOCKS if block.example == name]
    assert found, f"the documentation has no example named {name}"
    return found


def examples(name: str) -> list[str]:
    """Like ``example_blocks``, but returns only the code."""
    return [block.text for block in example_blocks(name)]
