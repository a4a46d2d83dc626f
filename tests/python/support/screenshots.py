"""Takes light and dark screenshots of the status page: ``screenshots.py docs/images/status-page``.

They show a replica group after a switchover and a crash. ``make screenshots`` updates the images in
the documentation.
"""

from __future__ import annotations

import argparse
import base64
import tempfile
from pathlib import Path

from failsafe_group import settle
from model_group import ModelGroup

import tenure
from browser import Browser
from cluster import free_address

SERVERS = ["db-1", "db-2", "db-3"]
WRITES_PER_PRIMARY = 200
PAGE_HEIGHT = "return document.documentElement.scrollHeight"


def screenshot(browser: Browser, theme: str, height: int) -> bytes:
    """Returns a screenshot of the top ``height`` pixels, or of the whole page for 0."""
    browser.set_display(theme=theme, height=height or 900)
    if not height:
        browser.set_display(theme=theme, height=browser.execute_script(PAGE_HEIGHT))
    return base64.b64decode(browser.get_screenshot_as_base64())


def make_history(group: ModelGroup) -> None:
    group.form("async")
    group.wait_for_writes(WRITES_PER_PRIMARY)
    group.command("--set", "node_id=alice", "group", "switchover", group.name, "--to", "db-2")
    group.wait_for_writes(WRITES_PER_PRIMARY)
    group.kill(["db-2"])
    group.wait_for_writes(WRITES_PER_PRIMARY)
    group.start(["db-2"])
    settle(group)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("name", type=Path, help="output path, without -light.png")
    parser.add_argument("--height", type=int, default=900, help="in pixels; 0 for the whole page")
    options = parser.parse_args()
    address = free_address()
    with (
        tempfile.TemporaryDirectory() as name,
        Browser(Path(name, "profile")) as browser,
        ModelGroup(Path(name), SERVERS, members=3, failsafe=True) as group,
        tenure.connect(group.cluster.addresses[0], node_id="monitor", ops_listen=address),
    ):
        make_history(group)
        browser.get(f"http://{address}/")
        browser.wait("#groups .axis", "failover")
        for theme in ("light", "dark"):
            Path(f"{options.name}-{theme}.png").write_bytes(
                screenshot(browser, theme, options.height)
            )


if __name__ == "__main__":
    main()
