"""What the status page of a real cluster says about times, counts and names is true."""

from __future__ import annotations

import contextlib
import re
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from model_group import ModelGroup

import tenure
from cluster import LONG_TTL, Cluster, connected, free_address
from shell import LONG_TIMEOUTS, tenure_command, values
from statuspage import open_browser
from waiting import LIMIT, wait_until

if TYPE_CHECKING:
    from browser import Browser

pytestmark = pytest.mark.suite("browser")

GRANTS: list[tenure.Grant] = []
"""A grant that is garbage-collected while it is held causes a warning."""
NAME_BOXES = """
return [...document.querySelectorAll(".expander b")].map(
  (name) => [name.innerText, name.clientWidth, name.scrollHeight - name.clientHeight]);
"""
TICK_POSITIONS = """
return [...document.querySelectorAll("#schedules tbody :is(.fire, .often)")].map(
  (line) => line.x2.baseVal.value / line.ownerSVGElement.viewBox.baseVal.width);
"""


@pytest.fixture(scope="module")
def shared_browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with open_browser(tmp_path_factory.mktemp("profile")) as browser:
        yield browser


@pytest.fixture
def browser(shared_browser: Browser) -> Iterator[Browser]:
    shared_browser.set_display()
    yield shared_browser
    shared_browser.get("about:blank")


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(tmp_path, 1, ops_listen=free_address()) as cluster:
        yield cluster


@pytest.fixture
def node(cluster: Cluster) -> Iterator[tenure.Node]:
    with connected(cluster, node_id="app") as node:
        yield node


def visit(browser: Browser, cluster: Cluster) -> None:
    browser.get(f"http://{cluster[0].settings['ops_listen']}/")
    browser.wait("header", "live")


def command(cluster: Cluster, *arguments: str) -> str:
    result = tenure_command("--connect", cluster.addresses[0], *LONG_TIMEOUTS, *arguments)
    assert result.returncode == 0, result
    return result.stdout


def hold(node: tenure.Node, *keys: str, metadata: str = "") -> None:
    with ThreadPoolExecutor(64) as pool:
        GRANTS.extend(pool.map(lambda k: node.acquire(k, ttl=LONG_TTL, metadata=metadata), keys))


@contextlib.contextmanager
def waiters(node: tenure.Node, keys: list[str], each: int) -> Iterator[None]:
    """Queues ``each`` requests for each of the held locks."""

    def wait(session: tenure.Session, key: str) -> None:
        with contextlib.suppress(tenure.Error):
            GRANTS.append(session.acquire(key, timeout=4 * LIMIT))

    sessions = [node.session(f"waiter-{n}", ttl=LONG_TTL) for n in range(each)]
    threads = [threading.Thread(target=wait, args=(s, key)) for s in sessions for key in keys]
    try:
        for thread in threads:
            thread.start()
        wait_until(lambda: all(len(node.contenders(key).waiters) == each for key in keys))
        yield
    finally:
        for session in sessions:
            session.close()
        for thread in threads:
            thread.join()


@pytest.mark.parametrize("failsafe", [False, True])
def test_gap_in_an_outage_has_no_length(browser: Browser, tmp_path: Path, failsafe: bool) -> None:
    with ModelGroup(tmp_path, members=3, failsafe=failsafe) as group:
        group.form("async")
        # A leader that survived would measure the outage itself.
        leader = group.cluster.leader()
        victims = [leader, group.cluster.others(leader)[0]]
        for member in victims:
            group.cluster.kill(member)
        group.kill("a")
        for member in victims:
            group.cluster.restart(member, wait=False)
        group.wait_for_writes(on="bc")
        address = free_address()
        with connected(group.cluster, ops_listen=address):
            browser.get(f"http://{address}/")
            browser.wait("#groups .axis", "1 failover")
            spans = wait_until(lambda: browser.text("#groups .events"))
            for text in "no primary for an unknown time", "a for at most", "lost its quorum":
                assert text in spans


def test_next_run_is_that_of_the_command(
    browser: Browser, cluster: Cluster, node: tenure.Node
) -> None:
    """The schedule fires for nine hours, which start in five to six hours."""
    hours = ",".join(str((datetime.now(timezone.utc).hour + n) % 24) for n in range(6, 15))
    with node.orchestrator() as orchestrator:
        orchestrator.schedule("office", "work", scope="singleton", cron=f"*/5 {hours} * * *")
        (listed,) = values(command(cluster, "schedule", "list", "--json"))
        berlin = browser.execute_script(
            "return new Date(arguments[0]).toTimeString().slice(0, 5)", listed["next"]
        )
        visit(browser, cluster)
        browser.wait("#schedules tbody", "office")
        assert re.match(rf"in [456] h.*\s+{berlin}", browser.text("#schedules td:last-child"))
        ticks = [timedelta(days=x) for x in browser.execute_script(TICK_POSITIONS)]
        assert timedelta(hours=4) < min(ticks) < max(ticks) < timedelta(hours=15)
        assert max(ticks) - min(ticks) > timedelta(hours=8)


def test_ticks_outside_the_window_are_not_drawn(browser, cluster, node):
    hour = datetime.now(timezone.utc).hour
    window = tuple(f"{(hour + offset) % 24:02}:00" for offset in (6, 10))
    with node.orchestrator() as orchestrator:
        orchestrator.schedule("night", "work", scope="singleton", every=3600, windows=[window])
        visit(browser, cluster)
        browser.wait("#schedules tbody", "night")
        assert re.match(r"in [456] h", browser.text("#schedules td:last-child"))
        assert len(browser.execute_script(TICK_POSITIONS)) == 4


def test_lock_in_its_delay_is_explained(browser, cluster, node):
    holder = node.session("holder", ttl=LONG_TTL)
    GRANTS.append(holder.acquire("k", ttl=0.5, renew="manual", lock_delay=60))
    with waiters(node, ["k"], 1):
        visit(browser, cluster)
        browser.wait("#locks tbody", "lock-delay")


def test_failure_has_its_time_and_place_after_its_event_is_gone(
    browser: Browser, cluster: Cluster, node: tenure.Node
) -> None:
    with node.orchestrator() as orchestrator:

        @orchestrator.task("backup")
        def fail(_: object) -> None:
            raise OSError("the disk is full")

        orchestrator.schedule("nightly", "backup", scope="singleton")
        orchestrator.run_now("nightly")
        (record,) = wait_until(lambda: orchestrator.history("nightly"))
        for number in range(31):
            hold(node, f"k{number}")
            node.admin.execute(f"RELEASE LOCK 'k{number}'")
        ended = record["ended"].astimezone(timezone.utc)
        ending = f"at {ended:%Y-%m-%dT%H:%M:%S}Z on app"
        visit(browser, cluster)
        browser.wait(".alerts h2", "Schedule nightly has failed")
        assert ending in browser.text(".alerts p")
        assert re.search(rf"\d\d:{ended:%M:%S}", browser.text(".alerts h2"))
        assert ending in command(cluster, "schedule", "show", "nightly")


def test_shared_lock_lists_all_holders(
    browser: Browser, cluster: Cluster, node: tenure.Node
) -> None:
    readers = [node.session(f"reader-{n}", ttl=LONG_TTL) for n in range(3)]
    GRANTS.extend(reader.acquire("catalog", ttl=LONG_TTL, mode="shared") for reader in readers)
    visit(browser, cluster)
    browser.wait("#locks", "shared by 3")
    browser.click("#locks .expander")
    details = browser.text("#locks .more")
    assert re.findall(r"reader-\d", details) == ["reader-0", "reader-1", "reader-2"]
    assert "Force-release from all 3 holders" in details


def test_search_takes_names_literally_or_as_printed(
    browser: Browser, cluster: Cluster, node: tenure.Node
) -> None:
    names = ["customer/O'Brien", r"D:\exports\daily", r"CORP\tom", "ลูกค้า", "ग्राहक", "-a+b&c%20"]
    hold(node, *names)
    printed = [lock["key"] for lock in values(command(cluster, "locks", "list", "--json"))]
    with waiters(node, names[:1], 3):
        visit(browser, cluster)
        for name, key in zip(sorted(names), printed, strict=True):
            for text in name, key:
                browser.search("nothing")
                browser.wait("#locks", "No matches")
                browser.search(text)
                browser.wait("#locks tbody", key.replace(r"\x27", "'"))


def test_exact_match_is_first_and_a_cut_list_says_so(
    browser: Browser, cluster: Cluster, node: tenure.Node
) -> None:
    busy = [f"orders/{n}" for n in range(100, 160)]
    hold(node, "orders/1", *busy)
    with waiters(node, busy, 1):
        visit(browser, cluster)
        browser.search("orders/1")
        browser.wait("#locks", "There are more matches")
        assert browser.text("#locks .expander") == "orders/1"
        browser.search("orders/15")
        wait_until(lambda: "Searching" not in browser.text("#locks"))
        assert len(browser.find_elements("css selector", "#locks .expander")) == 10
        assert "more matches" not in browser.text("#locks")


def test_counts_are_not_those_of_the_sample(
    browser: Browser, cluster: Cluster, node: tenure.Node
) -> None:
    hold(node, "busy")
    with waiters(node, ["busy"], 130), node.orchestrator() as orchestrator:
        for number in range(214):
            orchestrator.schedule(f"job-{number:03}", "work", scope="singleton")
        visit(browser, cluster)
        browser.wait("#locks td b", "130")
        browser.click("#locks .expander")
        assert "and 30 more" in browser.text("#locks .more")
        browser.wait("#schedules h2", "200 of 214")
        browser.search("213")
        browser.wait("#schedules tbody", "job-213")


def test_search_always_has_an_answer(browser: Browser, tmp_path: Path) -> None:
    with Cluster(tmp_path, 2) as cluster:
        cluster.kill(0)
        cluster.restart(0, ops_listen=free_address())
        with connected(cluster) as node:
            hold(node, *(f"row/{n}" for n in range(1_100)))
            visit(browser, cluster)
            browser.wait("#locks", "1\u202f100 locks are held")
            browser.search("row/1099")
            browser.wait("#locks tbody", "row/1099")
            browser.search("column")
            browser.wait("#locks", "No matches")
        cluster.kill(1)
        browser.wait("#locks", "Unknown: cannot search")


def test_search_works_while_paused(browser: Browser, cluster: Cluster, node: tenure.Node) -> None:
    hold(node, *(f"a/{n}" for n in range(60)), "x", "y")
    visit(browser, cluster)
    browser.search("x")
    browser.wait("#locks .expander", "x")
    browser.click("header .tool")
    browser.wait("header", "paused")
    browser.search("y")
    browser.wait("#locks .expander", "y")
    assert browser.text("#locks .expander") == "y"


@pytest.mark.parametrize("width", [390, 1280])
def test_names_stay_readable(
    browser: Browser, cluster: Cluster, node: tenure.Node, width: int
) -> None:
    names = ["nightly-compaction-of-orders-eu", "nightly-compaction-of-orders-us"]
    hold(node, "merge-queue", metadata="m" * 900)
    with node.orchestrator() as orchestrator:
        for name in names:
            orchestrator.schedule(name, "work", scope="singleton", cron="0 3 * * *")
        browser.set_display(width=width)
        visit(browser, cluster)
        browser.wait("#schedules", names[1])
        boxes = browser.execute_script(NAME_BOXES)
        assert [name for name, *_ in boxes] == ["merge-queue", *names]
        assert all(box_width >= 80 and hidden <= 1 for _, box_width, hidden in boxes), boxes
        browser.search("n" * 1_019)
        browser.wait("#locks", "No matches")
        assert browser.execute_script("return document.documentElement.scrollWidth") == width


def test_first_of_three_members_says_what_it_waits_for(browser: Browser, tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, 3)
    address = free_address()
    first = cluster.start_member(cluster.names[0], cluster.addresses[0], ops_listen=address)
    try:
        first.opened.result(LIMIT)
        browser.get(f"http://{address}/")
        browser.wait(".alerts", "n0 is not a member yet")
        assert browser.text("h1") == "No leader."
        assert "n0 is not a member yet" in browser.text(".summary p")
        assert "1 of 1" not in browser.text()
    finally:
        first.kill()
