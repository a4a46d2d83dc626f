"""The status page of a real cluster, while members are killed and leases change hands."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest
from model_group import ModelGroup

import tenure
from cluster import Cluster, free_address
from shell import COMMAND
from slowdatabase import SlowDatabase
from statuspage import open_browser
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("browser")

HOSTILE = "<img src=x onerror=\"document.title='run'\">"


def run(command: str) -> None:
    """Runs a command that was copied from the page."""
    path = f"{Path(COMMAND[0]).parent}:{os.environ['PATH']}"
    subprocess.run(["bash", "-c", command], env={**os.environ, "PATH": path}, check=True)


def test_headline_tracks_member_failures(tmp_path: Path) -> None:
    address = free_address()
    with (
        Cluster(tmp_path / "ledger", 3) as cluster,
        SlowDatabase(cluster.addresses),
        tenure.connect(cluster.addresses, node_id="host", ops_listen=address) as host,
        open_browser(tmp_path / "profile") as browser,
    ):
        grant = wait_until(lambda: host.try_acquire(HOSTILE, ttl=600))
        assert grant.held
        browser.get(f"http://{address}/")
        browser.wait("#locks", HOSTILE)
        browser.wait("#shards h3", "Shard 0-7 migrating from g1 to g2")
        browser.wait("#shards [aria-current=step]", "Copy")
        assert browser.execute_script("return document.images.length") == 0
        leader = cluster.leader()
        first = cluster.others(leader)[0]
        cluster.kill(first)
        browser.wait(".alerts h2", f"n{first} is unreachable")
        browser.wait("h1", "Degraded.")
        cluster.kill(leader)
        browser.wait("h1", "No quorum. Gates without failsafe will close.")
        browser.wait(".summary", "1 of 3 members reachable")
        assert browser.text("#locks") == browser.text("#schedules") == ""
        assert browser.errors() == []
        # Without a quorum, the clients would use up their close timeouts.
        cluster.restart(leader)
        browser.wait("h1", "Degraded.")


def test_database_that_is_a_client_of_the_cluster(tmp_path: Path) -> None:
    """A member's page shows the client's lease, and its commands work as shown."""
    address = free_address()
    with (
        Cluster(tmp_path / "ledger", 1, ops_listen=address) as cluster,
        tenure.connect(cluster.addresses, node_id="db-1", session_ttl=4 * LIMIT) as server,
        open_browser(tmp_path / "profile") as browser,
    ):
        gate = server.gate("orders")
        gate.hold("orders/primary", ttl=4 * LIMIT)
        browser.get(f"http://{address}/")
        browser.wait("#gates tbody", "lease held")
        assert "db-1" in browser.text("#gates tbody")
        assert "open" not in browser.text("#gates tbody")

        gate.resign()
        browser.wait("h1", "Rejecting writes.")
        browser.wait(".alerts h2", "Gate orders has no lease holder")
        browser.wait("#gates tbody", "no holder")
        run(browser.text(".alerts .critical code"))

        grant = server.try_acquire("-it's mine", ttl=4 * LIMIT)
        browser.wait("#locks", "mine")
        browser.find_element("css selector", "#locks .expander").click()
        browser.wait("#locks .more code", "locks release")
        run(browser.text("#locks .more code"))
        wait_until(lambda: not grant.held, "the lock is released")
        assert browser.errors() == []


def test_names_are_readable_and_commands_work_with_a_secret(tmp_path: Path) -> None:
    address, names = free_address(), ["O'Brien", "हिन्दी", "ที่นี่"]
    secret = tmp_path / "secret"
    secret.touch(0o600)
    secret.write_text("0123456789abcdef")
    settings = {"secret_file": str(secret), "request_timeout": LIMIT}
    with (
        Cluster(
            tmp_path / "ledger", 1, ops_listen=address, ops_read_token_file=str(secret), **settings
        ) as cluster,
        tenure.connect(cluster.addresses, session_ttl=4 * LIMIT, **settings) as client,
        open_browser(tmp_path / "profile") as browser,
    ):
        grants = [client.acquire(name, ttl=4 * LIMIT) for name in names]
        browser.get(f"http://{address}/")
        browser.wait("h1", "This server requires a token")
        browser.find_element("name", "token").send_keys(secret.read_text() + "\n")
        for name in names:
            browser.wait("#locks", name)
        browser.search(names[0])
        browser.click("#locks .expander")
        run(browser.text("#locks .more code"))
        wait_until(lambda: not grants[0].held, "the lock is released")


def test_blocked_group_is_resolved_from_the_page(tmp_path: Path) -> None:
    address = free_address()
    with (
        Cluster(tmp_path / "ledger", 1, ops_listen=address) as cluster,
        open_browser(tmp_path / "profile") as browser,
        ModelGroup(tmp_path, "ab", cluster=cluster) as group,
    ):
        group.form("async", lease_ttl=8)
        group.switch("b", cut_from=["a"])
        group.wait_in_sync("a")
        group.kill("a")
        browser.get(f"http://{address}/")
        browser.wait("#groups .problem", "elects b now, and loses any write after")
        browser.wait("#groups .events li:first-child", "no primary")
        run(browser.text(".alerts .critical .command code"))
        browser.wait("#groups .term", "b")
        browser.wait("#groups .axis", "with possible loss")
        assert browser.text("#groups .term") == "a"
        for internal in ("g/orders", "tenure/"):
            assert internal not in browser.text()
        assert browser.errors() == []
