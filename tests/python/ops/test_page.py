"""The status page in a browser: content, security and accessibility."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from statuspage import SETUP_HINT, StatusServer, open_browser, scenarios

if TYPE_CHECKING:
    from browser import Browser

pytestmark = pytest.mark.suite("browser")

AXE = Path(sys.prefix) / "axe-core.js"
"""Accessibility checker: https://github.com/dequelabs/axe-core."""
HOSTILE = "<img src=x onerror=\"document.title='run'\">" + "x" * 150
UNREACHABLE = "This server is unreachable."

OPEN_FIRST_ROWS = """
for (const row of document.querySelectorAll("tr:first-child .expander")) row.click();
"""
PRESS_PAUSE = "document.querySelector('header .tool').click();"
CHANGE_VISIBILITY = "document.dispatchEvent(new Event('visibilitychange'));"
STATE = "return ['h1', 'header .state'].map((s) => document.querySelector(s).innerText.trim())"
FILTER_OF_GROUPS = "return getComputedStyle(document.querySelector('#groups')).filter"
WIDTH = "return document.documentElement.scrollWidth"
WITHOUT_EACH_FIELD = r"""
const [scenarios, done] = arguments;
const failures = [];
let tried = 0;

function check(show, status, what) {
  tried += 1;
  try {
    show(status);
    const text = document.body.textContent;
    const at = text.search(/undefined|null|NaN|Infinity|Invalid|\[object/);
    if (at >= 0) failures.push(`${what}: ${text.slice(Math.max(0, at - 40), at + 20)}`);
    if (!document.querySelector("h1").textContent) failures.push(`${what}: no headline`);
  } catch (error) {
    failures.push(`${what}: ${error.stack}`);
  }
}

function remove(show, status, part, path) {
  for (const [key, value] of Object.entries(part)) {
    part[key] = null;
    check(show, status, `${path}.${key} = null`);
    if (!Array.isArray(part)) {
      delete part[key];
      check(show, status, `${path} without ${key}`);
    }
    part[key] = value;
    if (value && typeof value === "object") remove(show, status, value, `${path}.${key}`);
  }
}

import(new URL("page.js", location)).then(({ show }) => {
  for (const name of ["healthy", "degraded"]) {
    const status = scenarios[name];
    for (const rows of Object.values(status)) if (Array.isArray(rows)) rows.splice(2);
    remove(show, status, status, name);
  }
  check(show, {}, "nothing");
  done([tried, failures]);
});
"""
"""Renders each status with each field removed in turn, and returns the rendering errors."""


@pytest.fixture(scope="module")
def server() -> Iterator[StatusServer]:
    with StatusServer() as server:
        yield server


@pytest.fixture(scope="module")
def shared_browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with open_browser(tmp_path_factory.mktemp("profile")) as browser:
        yield browser


@pytest.fixture
def browser(shared_browser: Browser, server: StatusServer) -> Iterator[Browser]:
    """The shared browser. The display and the server are reset for each test."""
    shared_browser.set_display()
    yield shared_browser
    server.statuses, server.search_only_locks, server.unreachable, server.token = (
        scenarios(),
        [],
        False,
        "",
    )


def show(browser: Browser, server: StatusServer, scenario: str) -> None:
    """Opens the page and waits until it shows this scenario."""
    browser.get(f"{server.url}/{scenario}/")
    browser.wait("h1", server.statuses[scenario]["health"]["headline"])


def make_unreachable(browser: Browser, server: StatusServer) -> None:
    server.unreachable = True
    browser.wait("h1", UNREACHABLE)


def assert_nothing_looks_healthy(browser: Browser) -> None:
    assert "open" not in browser.text("#gates tbody")
    assert "healthy" not in browser.text("#members")
    assert "serving" not in browser.text("#groups .title")
    assert browser.text(".counters") == ""
    assert browser.execute_script(FILTER_OF_GROUPS) == "grayscale(1)"


def violations(browser: Browser, options: dict[str, Any]) -> list[tuple[str, str]]:
    """Returns each accessibility rule that the page violates, with the first offending element."""
    options = {"resultTypes": ["violations"], **options}
    found = browser.execute_async_script("axe.run(arguments[0]).then(arguments[1])", options)
    assert found["passes"]
    return [(rule["id"], rule["nodes"][0]["html"]) for rule in found["violations"]]


@pytest.mark.parametrize("scenario", [*scenarios(), "server-unreachable"])
def test_page_is_accessible(browser: Browser, server: StatusServer, scenario: str) -> None:
    """axe-core finds no violation, and the page fits in 1280 pixels."""
    if not AXE.exists():
        pytest.skip(f"cannot find axe-core; {SETUP_HINT}")
    if scenario == "server-unreachable":
        show(browser, server, "healthy")
        make_unreachable(browser, server)
    else:
        show(browser, server, scenario)
    browser.execute_script(OPEN_FIRST_ROWS)
    browser.execute_script(AXE.read_text())
    assert violations(browser, {}) == []
    browser.set_display(theme="dark")
    assert violations(browser, {"runOnly": ["color-contrast"]}) == []
    assert browser.execute_script(WIDTH) == 1280


def test_names_are_text_and_no_request_leaves_the_origin(
    browser: Browser, server: StatusServer
) -> None:
    """Lock names are untrusted input and may contain HTML."""
    browser.requests()
    browser.errors()
    status = server.statuses["degraded"]
    lock = {**status["locks"][0], "key": HOSTILE, "holder": HOSTILE, "metadata": HOSTILE}
    status["locks"] = [lock]
    status["alerts"][0]["title"] = HOSTILE
    show(browser, server, "degraded")
    assert browser.text("#locks").count(HOSTILE) == 3
    browser.wait(".alerts h2", HOSTILE)
    assert browser.execute_script("return document.images.length") == 0
    assert browser.execute_script(WIDTH) == 1280, "long names must wrap"
    requested = browser.requests()
    assert f"{server.url}/degraded/status?cluster" in requested
    assert [url for url in requested if not url.startswith(server.url)] == []
    assert browser.errors() == []


def test_unreachable_server_is_reported(browser: Browser, server: StatusServer) -> None:
    show(browser, server, "healthy")
    make_unreachable(browser, server)
    browser.wait("title", f"■ orders: {UNREACHABLE}")
    browser.wait("#gates", "may have expired")
    assert_nothing_looks_healthy(browser)
    server.unreachable = False
    browser.wait("title", "● orders: Healthy.")


def test_pause_keeps_an_outage_on_screen(browser: Browser, server: StatusServer) -> None:
    show(browser, server, "healthy")
    make_unreachable(browser, server)
    for action in PRESS_PAUSE, PRESS_PAUSE, CHANGE_VISIBILITY:
        assert browser.execute_script(action + STATE) == [UNREACHABLE, "not live"]
        assert UNREACHABLE in browser.title


def test_old_status_is_not_live(browser: Browser, server: StatusServer) -> None:
    show(browser, server, "healthy")
    assert browser.execute_script(PRESS_PAUSE + STATE)[1] == "paused"
    assert "as of" in browser.title
    browser.wait("h1", "Health unknown.")
    browser.wait(".summary", "s old")
    assert_nothing_looks_healthy(browser)
    assert "the lease of kv-2 expired" in browser.text("#groups"), "a pause is for reading"
    browser.execute_script(PRESS_PAUSE)
    browser.wait("h1", "Healthy.")


def test_groups_show_positions_lag_and_errors(browser: Browser, server: StatusServer) -> None:
    show(browser, server, "healthy")
    for text in (
        "floor 917:5200",
        "a failover may lose 7 s",
        "5230\nepoch 917",
        "0.2 s",
        "in sync",
    ):
        assert text in browser.text("#groups")
    show(browser, server, "degraded")
    for text in ("no primary", "unproven", "no data", "unsafe: unclean_election", "No space left"):
        assert text in browser.text("#groups")
    for text in ("out of sync", "sync, blocked"):
        assert text in browser.text("#groups")
    show(browser, server, "no-quorum")
    assert browser.text("#groups") == ""
    show(browser, server, "just-opened")
    assert browser.text("#groups") == ""


@pytest.mark.parametrize("width", [1280, 390])
def test_timeline_shows_a_short_gap_and_its_reason(
    browser: Browser, server: StatusServer, width: int
) -> None:
    """The gap lasts for two seconds of a day."""
    browser.set_display(width=width)
    show(browser, server, "healthy")
    # One script, because a refresh replaces the elements.
    first, gap, last = browser.execute_script("""
        return [...document.querySelectorAll("#groups :is(.term, .gap)")].map(
          (span) => ({text: span.innerText.trim(), ...span.getBoundingClientRect().toJSON()}))
    """)
    assert (first["text"], last["text"]) == ("kv-2", "kv-1")
    assert first["x"] < gap["x"] < last["x"]
    assert first["width"] > last["width"] > gap["width"] >= 3
    for text in ("for at most 2.0 s", "the lease of kv-2 expired", "at most 7 s", "1 failover"):
        assert text in browser.text("#groups")
    browser.find_element("css selector", "#groups .expander").click()
    assert browser.text("#groups .details") == ""
    assert "no primary for at most 2.0 s: the lease of kv-2 expired" in browser.text("#groups")


@pytest.mark.parametrize(
    ("bound", "text"), [("at_least", "for at least 2.0 s"), ("unknown", "for an unknown time")]
)
def test_gap_says_what_is_known_of_its_length(browser, server, bound, text):
    server.statuses["healthy"]["group_histories"]["carts"]["timeline"][1]["bound"] = bound
    show(browser, server, "healthy")
    assert f"no primary {text}" in browser.text("#groups .events")


def test_group_that_acknowledges_no_write_is_red(browser, server):
    status = server.statuses["healthy"]
    status["group_health"]["carts"] = {"level": "critical", "text": "cannot acknowledge writes"}
    status["group_histories"]["carts"]["timeline"][2]["serving"] = False
    show(browser, server, "healthy")
    assert browser.text("#groups .title .critical") == "cannot acknowledge writes"
    assert browser.text("#groups foreignObject:last-of-type .gap") == "kv-1"
    assert "not serving" in browser.text("#groups .events li:first-child")


def test_lists_say_where_they_are_cut(browser, server):
    server.statuses["healthy"]["group_histories"]["carts"]["truncated"] = True
    server.statuses["healthy"]["events"] *= 30
    show(browser, server, "healthy")
    assert "Earlier periods are in the group's history" in browser.text("#groups")
    assert "only the latest" in browser.text("#events h2")
    for text in server.statuses["healthy"]["locks"][0]["holder"], "ORDERS/4999":
        browser.search(text)
        browser.wait("#locks", "only among the busiest locks")


def test_search_keeps_spaces(browser, server):
    server.search_only_locks = [{"key": " monthly report", "holder": "zoo"}]
    show(browser, server, "healthy")
    field = browser.find_element("css selector", ".find")
    field.send_keys(" monthly t\ue003report")
    browser.wait("#locks tbody", "zoo")
    assert field.get_property("value") == " monthly report"


def test_lock_delay_is_explained(browser, server):
    lock = {"key": "k", "holder": None, "delay_ms": 3_600_000, "waiters": [["b", "", 5]]}
    server.statuses["healthy"]["locks"] = [lock]
    show(browser, server, "healthy")
    assert "lock-delay, 60 min left" in browser.text("#locks tbody")
    browser.click("#locks .expander")
    assert "Nobody gets it for another 60 min" in browser.text("#locks .more")
    assert "release" not in browser.text("#locks .more code")


def test_times_have_a_zone(browser, server):
    browser.execute_cdp_cmd("Emulation.setTimezoneOverride", {"timezoneId": "Europe/Berlin"})
    try:
        show(browser, server, "healthy")
        assert browser.text("#events time").endswith("CET")
    finally:
        browser.execute_cdp_cmd("Emulation.setTimezoneOverride", {"timezoneId": ""})


def test_showing_more_keeps_the_focus(browser, server):
    status = server.statuses["healthy"]
    status["locks"] = [{"key": f"k{number}", "holder": "a"} for number in range(20)]
    status["events"] = status["events"] * 20
    show(browser, server, "healthy")
    for section in "#locks", "#events":
        browser.find_element("css selector", f"{section} .rest button").send_keys("\n")
        assert browser.switch_to.active_element.text.endswith("fewer")


@pytest.mark.parametrize("width", [1280, 800, 390])
def test_hundred_groups_with_long_names(browser: Browser, server: StatusServer, width: int) -> None:
    text = json.dumps(server.statuses["healthy"]).replace(": 917", ": 1799452800000917")
    status = json.loads(text.replace("kv-", "W" * 63))
    names = [f"{number:W>64}" for number in range(100)]
    status["groups"] = [{**status["groups"][0], "name": name} for name in names]
    status["group_health"] = dict.fromkeys(names, status["group_health"]["carts"])
    status["group_health"][names[77]] = {"level": "critical", "text": "no primary"}
    status["group_histories"] = dict.fromkeys(names, status["group_histories"]["carts"])
    server.statuses["healthy"] = status
    browser.set_display(width=width)
    show(browser, server, "healthy")
    assert browser.text("#groups .expander") == names[77]
    assert len(browser.find_elements("css selector", ".group")) == 10
    browser.find_element("css selector", "#groups > .rest button").click()
    assert len(browser.find_elements("css selector", ".group svg.row")) == 100
    browser.find_element("css selector", ".find").send_keys("W42")
    browser.wait("#groups .details", f"group history {names[42]}")
    assert browser.execute_script(WIDTH) == width


def test_any_field_may_be_missing(browser: Browser, server: StatusServer) -> None:
    """The page renders the remaining fields, and never shows "undefined", "null" or "NaN"."""
    show(browser, server, "degraded")
    browser.execute_script(OPEN_FIRST_ROWS)
    tried, failures = browser.execute_async_script(WITHOUT_EACH_FIELD, scenarios())
    assert tried > 300, tried
    assert failures == []


def test_page_prompts_for_a_token(browser: Browser, server: StatusServer) -> None:
    def submit_token(token: str) -> None:
        field = browser.find_element("name", "token")
        field.clear()
        field.send_keys(token)
        field.submit()

    server.token = "right"
    browser.get(f"{server.url}/healthy/")
    browser.wait("h1", "This server requires a token")
    submit_token("wrong")
    browser.wait(".login", "Invalid token")
    submit_token("“right”")
    browser.refresh()
    browser.wait(".login", "Invalid token")
    submit_token("right")
    browser.wait("h1", "Healthy.")
    browser.refresh()
    browser.wait("h1", "Healthy.")
    assert browser.execute_script("return localStorage.length") == 0
    browser.execute_script("sessionStorage.clear()")


def test_search_finds_locks_that_the_status_omits(browser: Browser, server: StatusServer) -> None:
    server.search_only_locks = [
        {"key": "zebra/1", "holder": "zoo"},
        {"key": "zebra/2", "holder": "zoo"},
    ]
    show(browser, server, "healthy")
    assert "zebra" not in browser.text("#locks")
    browser.find_element("css selector", ".find").send_keys("zebra/")
    browser.wait("#locks tbody", "zebra/2")
    assert "schema/orders" not in browser.text("#locks")


def test_command_can_be_copied_and_its_row_collapsed(
    browser: Browser, server: StatusServer
) -> None:
    show(browser, server, "healthy")
    row = browser.find_element("css selector", "#locks .expander")
    row.click()
    browser.wait("#locks .more code", "tenure --connect 10.0.4.11:7001 locks release schema/orders")
    browser.find_element("css selector", "#locks .more .command button").click()
    browser.wait("#locks .more .command button", "copied")
    row.click()
    assert browser.text("#locks .more") == ""


def test_command_is_safe_to_paste(browser: Browser, server: StatusServer) -> None:
    """A shell reproduces every quoted name exactly."""
    names = ["a/b", "it's", "$(id)", "a b;c", "\x1b[201~\nid\n", "\u202egpj", "back\\slash\n'", ""]
    show(browser, server, "healthy")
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
