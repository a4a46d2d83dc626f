"""Checks the links of a built site, including those of the generated references."""

from __future__ import annotations

from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit


class Page(HTMLParser):
    """The anchors of an HTML file, and the URLs that it links to or loads."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self.anchors = {""}
        self.links: set[str] = set()
        self.resources: set[str] = set()
        self.feed(path.read_text())

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        """Records the element's anchor and URL."""
        for name, value in attrs:
            if value and name in ("id", "name"):
                self.anchors.add(value)
            elif value and name in ("href", "src"):
                (self.links if tag == "a" else self.resources).add(value)


def broken_links(site: Path) -> list[str]:
    """Returns an error for each dead link, and for each resource that needs the network."""
    site = site.resolve()
    pages = {path: Page(path) for path in sorted(site.rglob("*.html"))}
    # A web server returns this page for any path, so its links start at the server's root.
    pages.pop(site / "404.html", None)
    errors = []
    for path, page in pages.items():
        for url in sorted(page.links | page.resources):
            parts = urlsplit(url)
            if parts.netloc and url in page.resources:
                errors.append(f"{path.relative_to(site)}: loads {url} from the network")
            if parts.scheme or parts.netloc:
                continue
            target = (path.parent / unquote(parts.path)).resolve() if parts.path else path
            anchors = pages[target].anchors if target in pages else {""}
            if not target.is_file() or unquote(parts.fragment) not in anchors:
                errors.append(f"{path.relative_to(site)}: dead link to {url}")
    return errors
