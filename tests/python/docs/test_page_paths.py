"""Every page and heading that a link, a comment, a message or a script names exists."""

from __future__ import annotations

import functools
import os
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from paths import ROOT

GENERATED_FOLDERS = {".git", ".venv", "__pycache__", "build", "dist", "target"}
FENCED_CODE = re.compile(r"^ *```.*?^ *```$", re.MULTILINE | re.DOTALL)
# A code span comes first, so that `table[key](argument)` is not taken for a link.
SPAN_OR_LINK = re.compile(r"`[^`]*`|\]\((?!\w+:)([^)\s]+)\)")
# A line may break anywhere in a comment, and the next line starts with the comment's marker.
LINE_BREAK = re.compile(r"\\?\n\s*(?://[/!]?|[#*])? *")
# A link in code is part of a generated page, where it is checked. A path that starts with a
# variable or with `share/` is that of an installed file.
NAMED_PAGE = re.compile(
    r"""
    (?: "(?P<before>[A-Z][^"\\]+)\\?"[ ](?:in|of)[ ]`* )?
    (?<![\w./$*{}-]) (?<!\]\() (?!share/) (?P<path>\w[\w./-]*\.md) \b
    (?: \#(?P<anchor>[\w-]+) | `*,[ ]"(?P<after>[A-Z][^"]+)" )?
    """,
    re.VERBOSE,
)


@functools.cache
def texts() -> dict[Path, str]:
    """Returns the text files of the repository, except this one."""
    found = {}
    for folder, subfolders, names in os.walk(ROOT):
        subfolders[:] = [
            name
            for name in subfolders
            if name not in GENERATED_FOLDERS and not name.endswith("_cache")
        ]
        for path in (Path(folder, name) for name in names):
            if path.is_file() and path.name != Path(__file__).name and path.suffix != ".so":
                content = path.read_bytes()
                if path.suffix == ".md" or (b".md" in content and b"\0" not in content):
                    found[path] = content.decode(errors="replace")
    return found


def slug(heading: str) -> str:
    """Returns the anchor that GitHub gives to a heading."""
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")


@functools.cache
def anchors(page: Path) -> set[str]:
    prose = FENCED_CODE.sub("", page.read_text(encoding="utf-8"))
    return set(map(slug, re.findall(r"^#+ (.+)", prose, re.MULTILINE)))


def dead_links(page: Path, markdown: str) -> Iterator[str]:
    """Yields the relative links that lead to no file, or to no heading."""
    for link in filter(None, SPAN_OR_LINK.findall(FENCED_CODE.sub("", markdown))):
        # The release replaces this variable with the address of the repository.
        path, _, anchor = link.replace("@SOURCE_URL@", str(ROOT)).partition("#")
        target = page.parent / path if path else page
        if not target.exists() or (
            anchor and target.suffix == ".md" and anchor not in anchors(target.resolve())
        ):
            yield link


def dead_names(text: str) -> Iterator[str]:
    """Yields the names that are not the end of a page's path, or that add a missing heading."""
    for match in NAMED_PAGE.finditer(LINE_BREAK.sub(" ", text)):
        # The site keeps the pages from outside docs/ in this folder.
        ending = "/" + match["path"].removeprefix("repository/")
        pages = [path for path in texts() if str(path).endswith(ending)]
        anchor = match["anchor"] or slug(match["before"] or match["after"] or "")
        if not any(not anchor or anchor in anchors(page) for page in pages):
            yield match[0]


def test_links_between_pages_are_alive():
    pages = {path: text for path, text in texts().items() if path.suffix == ".md"}
    assert ROOT / "docs/index.md" in pages
    dead = [
        f"{page.relative_to(ROOT)}: {link}"
        for page, text in pages.items()
        for link in dead_links(page, text)
    ]
    assert not dead, "dead links:\n" + "\n".join(dead)


def test_named_pages_exist():
    assert ROOT / "deploy/alerts.yml" in texts()
    dead = [
        f"{path.relative_to(ROOT)}: {name}"
        for path, text in texts().items()
        for name in dead_names(text)
    ]
    assert not dead, "no such page or heading:\n" + "\n".join(dead)


@pytest.mark.parametrize("link", ["gone.md", "#gone", "../README.md#gone", "../examples/gone"])
def test_dead_link_is_detected(link):
    markdown = f"[dead]({link}), [alive](../CONTRIBUTING.md#releasing) and `table[key](argument)`"
    assert list(dead_links(ROOT / "docs/index.md", markdown)) == [link]


@pytest.mark.parametrize(
    "text",
    [
        "see docs/gone.md.",
        "url: docs/index.md#gone",
        '/// See "Gone" in\n/// `docs/index.md`.',
        '# (docs/index.md, "Gone")',
    ],
)
def test_dead_name_is_detected(text):
    assert len(list(dead_names(f'{text} See "Releasing" in CONTRIBUTING.md.'))) == 1
