"""A headless Chromium, driven by selenium."""

from __future__ import annotations

import json
import os
import shutil
from pathlib import Path
from typing import Any

from selenium import webdriver
from selenium.webdriver.chrome.options import Options
from selenium.webdriver.chrome.service import Service

from waiting import LIMIT

FLAGS = (
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--hide-scrollbars",
)
WAIT = """
const [selector, text, done] = arguments;
const poll = () => {
  const found = [...document.querySelectorAll(selector)];
  if (found.some((element) => element.textContent.includes(text))) done();
  else setTimeout(poll, 50);
};
poll();
"""
PROGRAMS = ("chromium", "chromedriver")


def missing() -> list[str]:
    """Returns the programs that are not on PATH."""
    return [name for name in PROGRAMS if not shutil.which(name)]


class Browser(webdriver.Chrome):
    """Browser with a fresh profile and the Europe/Berlin time zone."""

    def __init__(self, profile: Path) -> None:
        chromium, driver = (shutil.which(name) for name in PROGRAMS)
        options = Options()
        options.binary_location = chromium or ""
        for flag in (*FLAGS, f"--user-data-dir={profile}"):
            options.add_argument(flag)
        if os.geteuid() == 0:  # Chromium does not start as root with its sandbox.
            options.add_argument("--no-sandbox")
        options.set_capability("goog:loggingPrefs", {"browser": "ALL", "performance": "ALL"})
        super().__init__(options, Service(driver))
        self.set_script_timeout(LIMIT)
        self.execute_cdp_cmd("Emulation.setTimezoneOverride", {"timezoneId": "Europe/Berlin"})

    def set_display(self, *, theme: str = "light", width: int = 1280, height: int = 900) -> None:
        """Sets the color scheme and the viewport size."""
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        self.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)
        feature = {"name": "prefers-color-scheme", "value": theme}
        self.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": [feature]})

    def text(self, selector: str = "body") -> str:
        """Returns the text of the first matching element, or an empty string if none matches."""
        script = "return document.querySelector(arguments[0])?.innerText ?? ''"
        return str(self.execute_script(script, selector))

    def wait(self, selector: str, text: str) -> None:
        """Waits until a matching element contains ``text``. Fails after ``LIMIT``."""
        self.execute_async_script(WAIT, selector, text)

    def click(self, selector: str) -> None:
        self.find_element("css selector", selector).click()

    def search(self, text: str) -> None:
        """Pastes ``text`` into the status page's search field, replacing its contents."""
        self.execute_script("document.querySelector('.find').select()")
        self.execute_cdp_cmd("Input.insertText", {"text": text})

    def requests(self) -> list[str]:
        """Returns the URLs requested since the last call."""
        events = [json.loads(entry["message"])["message"] for entry in self.get_log("performance")]
        return [
            event["params"]["request"]["url"]
            for event in events
            if event["method"] == "Network.requestWillBeSent"
        ]

    def errors(self) -> list[dict[str, Any]]:
        """Returns the console errors logged since the last call."""
        return [entry for entry in self.get_log("browser") if entry["level"] == "SEVERE"]
