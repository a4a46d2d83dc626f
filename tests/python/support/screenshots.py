"""Takes light and dark screenshots of the status page: ``screenshots.py docs/images/status-page``.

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

PAGE_HEIGHT = "return document.documentElement.scrollHeight"


def screenshot(browser: Browser, theme: str, height: int) -> bytes:
    """Returns a screenshot of the top ``height`` pixels, or of the whole page for 0."""
    browser.set_display(theme=theme, height=height or 900)
    if not height:
        browser.set_display(theme=theme, height=browser.execute_script(PAGE_HEIGHT))
    return base64.b64decode(browser.get_screenshot_as_base64())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("name", type=Path, help="output path, without -light.png")
    parser.add_argument("--height", type=int, default=900, help="in pixels; 0 for the whole page")
    options = parser.parse_args()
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
            Path(f"{options.name}-{theme}.png").write_bytes(
                screenshot(browser, theme, options.height)
            )


if __name__ == "__main__":
    main()
