"""The status page in a browser: content, security and accessibility."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from statuspage import SETUP_HINT, StatusServer, open_browser, situations

if TYPE_CHECKING:
    from browser import Browser

pytestmark = pytest.mark.suite("browser")

AXE = Path(sys.prefix) / "axe-core.js"
"""Accessibility checker: https://github.com/dequelabs/axe-core."""
HOSTILE = "<img src=x onerror=\"document.title='run'\">" + "x" * 150
SILENCE = "This server is unreachable."

OPEN_FIRST_ROWS = """
for (const row of document.querySelectorAll("tr:first-child .expander")) row.click();
"""
WIDTH = "return document.documentElement.scrollWidth"
WITHOUT_EACH_FIELD = r"""
const [situations, done] = arguments;
const wrong = [];
let tried = 0;

function look(show, status, what) {
  tried += 1;
  try {
    show(status);
    const text = document.body.textContent;
    const at = text.search(/undefined|null|NaN|Infinity|Invalid|\[object/);
    if (at >= 0) wrong.push(`${what}: ${text.slice(Math.max(0, at - 40), at + 20)}`);
    if (!document.querySelector("h1").textContent) wrong.push(`${what}: no headline`);
  } catch (error) {
    wrong.push(`${what}: ${error.stack}`);
  }
}

function remove(show, status, part, path) {
  for (const [key, value] of Object.entries(part)) {
    part[key] = null;
    look(show, status, `${path}.${key} = null`);
    if (!Array.isArray(part)) {
      delete part[key];
      look(show, status, `${path} without ${key}`);
    }
    part[key] = value;
    if (value && typeof value === "object") remove(show, status, value, `${path}.${key}`);
  }
}

import(new URL("page.js", location)).then(({ show }) => {
  for (const name of ["fair-weather", "trouble"]) {
    const status = situations[name];
    for (const rows of Object.values(status)) if (Array.isArray(rows)) rows.splice(2);
    remove(show, status, status, name);
  }
  look(show, {}, "nothing");
  done([tried, wrong]);
});
"""
"""Renders each status with each field removed in turn, and returns the rendering errors."""


@pytest.fixture(scope="module")
def server() -> Iterator[StatusServer]:
    with StatusServer() as server:
        yield server


@pytest.fixture(scope="module")
def started(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with open_browser(tmp_path_factory.mktemp("profile")) as browser:
        yield browser


@pytest.fixture
def browser(started: Browser, server: StatusServer) -> Iterator[Browser]:
    """The browser, which finds a server that has forgotten the test before."""
    started.look()
    yield started
    server.statuses, server.found, server.silent, server.token = situations(), [], False, ""


def show(browser: Browser, server: StatusServer, situation: str) -> None:
    """Opens the page and waits until it shows this situation."""
    browser.get(f"{server.url}/{situation}/")
    browser.wait("h1", server.statuses[situation]["health"]["headline"])


def fall_silent(browser: Browser, server: StatusServer) -> None:
    server.silent = True
    browser.wait("h1", SILENCE)


def violations(browser: Browser, options: dict[str, Any]) -> list[tuple[str, str]]:
    """Returns each accessibility rule that the page violates, with the first offending element."""
    options = {"resultTypes": ["violations"], **options}
    found = browser.execute_async_script("axe.run(arguments[0]).then(arguments[1])", options)
    assert found["passes"]
    return [(rule["id"], rule["nodes"][0]["html"]) for rule in found["violations"]]


@pytest.mark.parametrize("situation", [*situations(), "server-silent"])
def test_everybody_can_read_it(browser: Browser, server: StatusServer, situation: str) -> None:
    """The checks of axe-core find nothing, and 1280 pixels are wide enough."""
    if not AXE.exists():
        pytest.skip(f"cannot find axe-core; {SETUP_HINT}")
    if situation == "server-silent":
        show(browser, server, "fair-weather")
        fall_silent(browser, server)
    else:
        show(browser, server, situation)
    browser.execute_script(OPEN_FIRST_ROWS)
    browser.execute_script(AXE.read_text())
    assert violations(browser, {}) == []
    browser.look(theme="dark")
    assert violations(browser, {"runOnly": ["color-contrast"]}) == []
    assert browser.execute_script(WIDTH) == 1280


def test_names_are_text_and_no_request_leaves_the_origin(
    browser: Browser, server: StatusServer
) -> None:
    """Lock names are untrusted input and may contain HTML."""
    browser.requests()
    browser.complaints()
    status = server.statuses["trouble"]
    lock = {**status["locks"][0], "key": HOSTILE, "holder": HOSTILE, "metadata": HOSTILE}
    status["locks"] = [lock]
    status["alerts"][0]["title"] = HOSTILE
    show(browser, server, "trouble")
    assert browser.text("#locks").count(HOSTILE) == 3
    browser.wait(".alerts h2", HOSTILE)
    assert browser.execute_script("return document.images.length") == 0
    assert browser.execute_script(WIDTH) == 1280, "long names are broken into lines"
    asked = browser.requests()
    assert f"{server.url}/trouble/status?cluster" in asked
    assert [url for url in asked if not url.startswith(server.url)] == []
    assert browser.complaints() == []


def test_a_silent_server_is_called_silent(browser: Browser, server: StatusServer) -> None:
    show(browser, server, "fair-weather")
    fall_silent(browser, server)
    browser.wait("title", f"■ orders: {SILENCE}")
    browser.wait("#gates", "may have expired")
    assert "open" not in browser.text("#gates tbody")
    server.silent = False
    browser.wait("title", "● orders: Healthy.")


def test_any_field_may_be_missing(browser: Browser, server: StatusServer) -> None:
    """The page shows what there is, and never a JavaScript word for nothing."""
    show(browser, server, "trouble")
    browser.execute_script(OPEN_FIRST_ROWS)
    tried, wrong = browser.execute_async_script(WITHOUT_EACH_FIELD, situations())
    assert tried > 300, tried
    assert wrong == []


def test_a_token_is_asked_for(browser: Browser, server: StatusServer) -> None:
    def give(token: str) -> None:
        field = browser.find_element("name", "token")
        field.clear()
        field.send_keys(token)
        field.submit()

    server.token = "right"
    browser.get(f"{server.url}/fair-weather/")
    browser.wait("h1", "This server requires a token")
    give("wrong")
    browser.wait(".login", "Invalid token")
    give("right")
    browser.wait("h1", "Healthy.")
    browser.refresh()
    browser.wait("h1", "Healthy.")
    assert browser.execute_script("return localStorage.length") == 0
    browser.execute_script("sessionStorage.clear()")


def test_a_search_finds_what_the_status_leaves_out(browser: Browser, server: StatusServer) -> None:
    server.found = [{"key": "zebra/1", "holder": "zoo"}, {"key": "zebra/2", "holder": "zoo"}]
    show(browser, server, "fair-weather")
    assert "zebra" not in browser.text("#locks")
    browser.find_element("css selector", ".find").send_keys("zebra/")
    browser.wait("#locks tbody", "zebra/2")
    assert "schema/orders" not in browser.text("#locks")


def test_a_command_is_copied_and_its_row_closes(browser: Browser, server: StatusServer) -> None:
    show(browser, server, "fair-weather")
    row = browser.find_element("css selector", "#locks .expander")
    row.click()
    browser.wait("#locks .more code", "tenure locks --force-release=schema/orders")
    browser.find_element("css selector", "#locks .more .command button").click()
    browser.wait("#locks .more .command button", "copied")
    row.click()
    assert browser.text("#locks .more") == ""


def test_a_command_is_safe_to_paste(browser: Browser, server: StatusServer) -> None:
    """A shell gives the name back as it is, whatever is in it."""
    names = ["a/b", "it's", "$(id)", "a b;c", "\x1b[201~\nid\n", "\u202egpj", "back\\slash\n'", ""]
    show(browser, server, "fair-weather")
    quoted = browser.execute_async_script(
        """
        const [names, done] = arguments;
        import(new URL("format.js", location)).then(({ quoted }) => done(names.map(quoted)));
        """,
        names,
    )
    for name, argument in zip(names, quoted, strict=True):
        assert argument.isprintable()
        script = f"printf %s {argument}"
        printed = subprocess.run(
            ["bash", "-c", script], capture_output=True, check=True, env={"LC_ALL": "C.UTF-8"}
        )
        assert printed.stdout.decode() == name, json.dumps(argument)
