"""The documentation site in a browser, opened from disk, and the link check of its build."""

from __future__ import annotations

import importlib

import pytest

import native
from paths import ROOT
from statuspage import open_browser
from waiting import wait_until

pytestmark = pytest.mark.suite("docs")

# The search dialog is in a shadow root.
IN_SEARCH = """
const dialog = [...document.body.children].find((element) => element.shadowRoot)?.shadowRoot;
return dialog?.querySelector(arguments[0]);
"""


@pytest.fixture(scope="module")
def site():
    return native.built(ROOT / "build/docs", "docs").as_uri()


@pytest.fixture(scope="module")
def browser(tmp_path_factory):
    with open_browser(tmp_path_factory.mktemp("profile")) as browser:
        browser.set_display()
        yield browser


@pytest.mark.parametrize(
    ("query", "page"),
    [
        ("leader election", "guides/locks.html"),
        ("split brain", "concepts/index.html#split-brain"),
        ("fencing token", "concepts/index.html#fencing-token"),
        ("quorum", "concepts/index.html#quorum"),
        ("backup", "operations/backup.html"),
    ],
)
def test_search_finds_the_right_page_first(site, browser, query, page):
    browser.get(f"{site}/index.html")
    field = wait_until(lambda: browser.execute_script(IN_SEARCH, "input"))
    browser.find_element("css selector", ".md-search__button").click()
    wait_until(field.is_displayed)
    field.click()
    # One input event, so that no results for a prefix of the query appear.
    browser.execute_cdp_cmd("Input.insertText", {"text": query})
    first = wait_until(lambda: browser.execute_script(IN_SEARCH, "ol a"))
    address, _, anchor = first.get_attribute("href").partition("#")
    assert f"{address.partition('?')[0]}#{anchor}".startswith(f"{site}/{page}")


@pytest.mark.parametrize(
    ("page", "text"),
    [
        ("index.html", "Start here"),
        ("concepts/index.html", "Split brain"),
        ("reference/python/tenure.html", "try_acquire"),
        ("reference/doxygen/lock_8h.html", "tenure_session_try_acquire"),
        ("reference/doxygen/classtenure_1_1Gate.html", "hold"),
        ("repository/python/tenure/demo/store.py.html", "def promote"),
    ],
)
def test_page_loads_without_the_network(site, browser, page, text):
    browser.get("about:blank")
    # Discard the records of earlier pages.
    browser.requests()
    browser.errors()
    browser.get(f"{site}/{page}")
    browser.wait("body", text)
    assert [url for url in browser.requests() if not url.startswith((site, "data:"))] == []
    assert browser.errors() == []


@pytest.fixture
def script(monkeypatch):
    """``script(name)`` imports a module of the site's build."""
    monkeypatch.syspath_prepend(ROOT / "scripts/docs")
    return importlib.import_module


def test_link_check_rejects_dead_links_and_remote_resources(script, tmp_path):
    (tmp_path / "index.html").write_text(
        '<a id="top" href="#top"></a><a href="https://example.com"></a><a href="#bottom"></a>'
        '<a href="gone.html"></a><script src="https://example.com/a.js"></script>'
    )
    assert script("links").broken_links(tmp_path) == [
        "index.html: dead link to #bottom",
        "index.html: dead link to gone.html",
        "index.html: loads https://example.com/a.js from the network",
    ]


def test_dead_link_out_of_the_docs_is_rejected(script):
    pages = script("pages")
    with pytest.raises(pages.DeadLinkError, match="examples/gone"):
        pages.rewrite_links(ROOT / "docs/index.md", "[example](../examples/gone)")
