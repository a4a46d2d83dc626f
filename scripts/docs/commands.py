"""Renders the ``--help`` of every ``tenure`` command as Markdown."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

PROGRAM = Path(sys.executable).with_name("tenure")
# The top level lists its commands under several headings, and the others under "Commands".
COMMAND_LIST = re.compile(
    r"^(?!\w* ?[Oo]ptions|Arguments|Ex)[\w ]+:\n(?:  \S.*\n(?:   .*\n)*)+", re.M
)
COMMON_OPTIONS = re.compile(r"^Common options:\n(?:(?: .*)?\n)+", re.M)


def render_help(*command: str) -> str:
    """Returns a section for a command, and one for each command below it."""
    text = subprocess.check_output([PROGRAM, *command, "--help"], text=True)
    names = []
    if re.search(r"^Usage: .* [<\[]COMMAND[>\]]$", text, re.M):
        names = re.findall(r"^  ([a-z-]+)", "".join(COMMAND_LIST.findall(text)), re.M)
    # The top level already describes the common options.
    text = COMMON_OPTIONS.sub("", text).rstrip()
    heading = f"{'#' * max(2, len(command) + 1)} {' '.join(['tenure', *command])}"
    below = [render_help(*command, name) for name in names if name != "help"]
    return "".join([f"\n{heading}\n\n```text\n{text}\n```\n", *below])
