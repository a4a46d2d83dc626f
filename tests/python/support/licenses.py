"""The third-party components that a build contains, and those that its notices name."""

from __future__ import annotations

import functools
import re

from artifacts import CPUS, SLOW
from native import run
from paths import ROOT


@functools.cache
def linked_components(*, minimal: bool) -> set[str]:
    """Returns the components of the minimal library, or else of all artifacts together."""
    build = ["--package=tenure-c", "--no-default-features"]
    if not minimal:
        build = [f"--package=tenure-{name}" for name in ("c", "cli", "python", "sql")]
    targets = [f"--target={cpu}-unknown-linux-gnu" for cpu in CPUS]
    options = ["--edges=normal,no-proc-macro", "--prefix=none"]
    tree = run(["cargo", "tree", "--locked", *build, *targets, *options], SLOW, cwd=ROOT).stdout
    crates = re.findall(r"^(?!tenure)(\S+) v(\S+)", tree, re.MULTILINE)
    assert "libc" in dict(crates)
    assert ("openraft" in dict(crates)) != minimal
    return {f"{name} {version}" for name, version in crates} | (set() if minimal else {"lit-html"})


def named_components(notices: str) -> set[str]:
    """Returns the components that head the license texts of a ``LICENSE-THIRD-PARTY``."""
    headings = re.findall(r"^={79}\n((?:.+ \(.+\)\n)+)-{79}$", notices, re.MULTILINE)
    return {line.partition(" (")[0] for heading in headings for line in heading.splitlines()}
