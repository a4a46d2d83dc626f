"""Takes light and dark screenshots of the status page: ``screenshots.py docs/status-page``.

They show a running cluster after one member was killed. ``make screenshots`` updates the images in
the documentation.
"""

from __future__ import annotations

import argparse
import base64
import tempfile
from pathlib import Path

from browser import Browser
from busycluster import busy_cluster

WHOLE = "return document.documentElement.scrollHeight"


def take(browser: Browser, theme: str, height: int) -> bytes:
    """Returns a picture of the upper part of the page, or of all of it if ``height`` is 0."""
    browser.look(theme=theme, height=height or 900)
    if not height:
        browser.look(theme=theme, height=browser.execute_script(WHOLE))
    return base64.b64decode(browser.get_screenshot_as_base64())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("name", type=Path, help="path of the pictures, without -light.png")
    parser.add_argument("--height", type=int, default=900, help="pixels; 0: the whole page")
    given = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as name,
        busy_cluster(Path(name)) as (address, victim),
        Browser(Path(name, "profile")) as browser,
    ):
        browser.get(f"http://{address}/")
        browser.wait("#schedules", "statistics")
        victim.kill()
        browser.wait(".alerts h2", f"{victim.name} is unreachable")
        for theme in ("light", "dark"):
            Path(f"{given.name}-{theme}.png").write_bytes(take(browser, theme, given.height))


if __name__ == "__main__":
    main()
