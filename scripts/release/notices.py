"""Prints the license notices of all third-party code in the published artifacts."""

from __future__ import annotations

import argparse
import json
import re
import subprocess
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TARGETS = ["x86_64-unknown-linux-gnu", "aarch64-unknown-linux-gnu"]
# The options with which cargo selects each build.
FULL = [f"--package=tenure-{name}" for name in ("c", "cli", "python", "sql")]
MINIMAL = ["--package=tenure-c", "--no-default-features"]
NOTICE_FILE = re.compile(r"(licen[cs]e|copying|copyright|notice|unlicense)", re.IGNORECASE)
HEADER = """\
Third-party software in Tenure

Tenure's libraries, programs and Python extension contain the software listed below. A given
artifact may contain only part of it. Components that share a notice are listed together.

They also contain the Rust standard library (MIT OR Apache-2.0; Copyright The Rust Project
Contributors). The SQL server contains SQLite, which is in the public domain.
"""
MINIMAL_HEADER = """\
Third-party software in Tenure's minimal library

The library contains the software listed below. Components that share a notice are listed together.

It also contains the Rust standard library (MIT OR Apache-2.0; Copyright The Rust Project
Contributors).
"""


def cargo(*arguments: str) -> str:
    """Returns the output of a cargo command."""
    command = ["cargo", *arguments, "--locked"]
    return subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout


def linked_crates(build: list[str]) -> Iterator[dict[str, str]]:
    """Yields the metadata of the crates that a build links for any published target."""
    tree = cargo(
        "tree",
        *build,
        "--edges=normal,no-proc-macro",
        "--prefix=none",
        *(f"--target={target}" for target in TARGETS),
    )
    linked = set(re.findall(r"^(\S+) v(\S+)", tree, re.MULTILINE))
    platforms = (f"--filter-platform={target}" for target in TARGETS)
    for package in json.loads(cargo("metadata", "--format-version=1", *platforms))["packages"]:
        if package["source"] and (package["name"], package["version"]) in linked:
            yield package


def notices(crate: dict[str, str]) -> list[str]:
    """Returns the texts of a crate's license files, or a substitute if it ships none."""
    folder = Path(crate["manifest_path"]).parent
    files = (path for path in sorted(folder.iterdir()) if NOTICE_FILE.match(path.name))
    texts = [path.read_text(errors="replace") for path in files if path.is_file()]
    authors = ", ".join(crate["authors"]) or f"the authors of {crate['name']}"
    return texts or [f"Copyright {authors}.\nLicensed under {crate['license']}."]


def main() -> None:
    """Prints each distinct notice once, after the components to which it applies."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minimal", action="store_true", help="cover only the minimal library")
    is_minimal = parser.parse_args().minimal
    found = [
        (f"{crate['name']} {crate['version']} ({crate['license']})", text)
        for crate in linked_crates(MINIMAL if is_minimal else FULL)
        for text in notices(crate)
    ]
    # The minimal library has no status page.
    if not is_minimal:
        lit_html = (ROOT / "src/http/page/lit-html/LICENSE").read_text()
        found.append(("lit-html (BSD-3-Clause)", lit_html))
    # Many copies of a license differ only in whitespace.
    groups = defaultdict(list)
    for component, text in found:
        groups[" ".join(text.split())].append((component, text))
    print(MINIMAL_HEADER if is_minimal else HEADER)
    for group in groups.values():
        components = sorted({component for component, _ in group})
        print("=" * 79, *components, "-" * 79, group[0][1].strip("\n"), "", sep="\n")


if __name__ == "__main__":
    main()
