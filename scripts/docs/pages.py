"""Copies the pages of ``docs/`` into the source directory of the site.

The pages are written to be read in the repository, so they link to files outside ``docs/``. The
site must work offline, so each such file becomes a page under ``repository/``.
"""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
# Code comes first in the pattern, so that `table[key](argument)` is not taken for a link.
CODE_OR_LINK = re.compile(r"```.*?```|`[^`]*`|\]\((?!\w+:)(?P<path>[^)#\s]+)", re.DOTALL)
LIST_MARKER = re.compile(r" *(?:-|\d+\.) ")
EXCLUDE_FROM_SEARCH = "---\nsearch:\n  exclude: true\n---\n\n"
IMAGES = (".png", ".svg")
LANGUAGES = {".h": "c", ".hpp": "cpp", ".rs": "rust"}


class DeadLinkError(Exception):
    """A page links to a file that is not in the repository."""


def stage_pages(destination: Path) -> None:
    """Writes the pages, and every file that they link to, into ``destination``."""
    pending = list(DOCS.rglob("*.md"))
    while pending:
        source = pending.pop()
        page = destination / site_path(source)
        if page.exists():
            continue
        page.parent.mkdir(parents=True, exist_ok=True)
        if source.suffix in IMAGES:
            shutil.copy(source, page)
        else:
            text, targets = rewrite_links(source, as_markdown(source))
            page.write_text(text)
            pending += targets


def site_path(source: Path) -> Path:
    """Returns the path of a file or directory in the site's source directory."""
    if source.is_relative_to(DOCS) and source.is_file():
        return source.relative_to(DOCS)
    path = "repository" / source.relative_to(ROOT)
    if source.is_dir():
        return path / "index.md"
    return path if source.suffix in (".md", *IMAGES) else path.with_name(f"{path.name}.md")


def as_markdown(source: Path) -> str:
    """Returns the text of a page, a listing of a directory, or the code of a source file."""
    if source.suffix == ".md":
        return indent_lists(source.read_text())
    heading = f"{EXCLUDE_FROM_SEARCH}# `{source.relative_to(ROOT)}`\n\n"
    if source.is_dir():
        names = sorted(path.name for path in source.iterdir() if is_source(path))
        return heading + "".join(f"- [`{name}`]({source.name}/{name})\n" for name in names)
    language = LANGUAGES.get(source.suffix, source.suffix[1:])
    return f"{heading}````{language}\n{source.read_text()}````\n"


def is_source(path: Path) -> bool:
    """Returns false for what building or running an example leaves in its directory."""
    return path.name != "__pycache__" and path.suffix not in (".bc", ".o", ".so")


def rewrite_links(source: Path, text: str) -> tuple[str, list[Path]]:
    """Points the relative links of ``source`` at the site's pages. Also returns their targets."""
    targets = []

    def rewrite(match: re.Match[str]) -> str:
        if not match["path"]:
            return match[0]
        target = (source.parent / match["path"]).resolve()
        if not (target.exists() and target.is_relative_to(ROOT)):
            raise DeadLinkError(f"{source.relative_to(ROOT)}: dead link to {match['path']}")
        targets.append(target / "README.md" if (target / "README.md").exists() else target)
        return f"]({os.path.relpath(site_path(targets[-1]), site_path(source).parent)}"

    is_code = source.is_file() and source.suffix != ".md"
    return (text if is_code else CODE_OR_LINK.sub(rewrite, text)), targets


def indent_lists(text: str) -> str:
    """Indents the contents of list items by four spaces per level, as Python-Markdown requires.

    The pages follow CommonMark, which aligns the contents with the text after the list marker.
    """
    lines = []
    columns = [0]  # The column at which the contents of each open item start.
    in_code = False
    for line in text.splitlines():
        while line and line[: columns[-1]].strip():
            columns.pop()
        lines.append("    " * (len(columns) - 1) + line[columns[-1] :] if line else "")
        in_code ^= line.lstrip().startswith("```")
        if not in_code and (marker := LIST_MARKER.match(line)):
            # Python-Markdown starts a list, or an item after a paragraph, only after a blank line.
            lines.insert(-1, "")
            columns.append(marker.end())
    return "\n".join(lines) + "\n"
