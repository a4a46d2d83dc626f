"""The status page of a real cluster with a migration in progress, while members are killed."""

from __future__ import annotations

from pathlib import Path

import pytest

import tenure
from busycluster import SlowDatabase
from cluster import Cluster, free_address
from statuspage import open_browser
from waiting import wait_until

pytestmark = pytest.mark.suite("browser")

HOSTILE = "<img src=x onerror=\"document.title='run'\">"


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
        assert browser.execute_script("return document.images.length") == 0
        leader = cluster.leader()
        first = cluster.others(leader)[0]
        cluster.kill(first)
        browser.wait(".alerts h2", f"n{first} is unreachable")
        browser.wait("h1", "Serving writes.")
        cluster.kill(leader)
        browser.wait("h1", "No quorum. Gated writes have stopped.")
        browser.wait("#members", "1 of 3 healthy")
        assert browser.errors() == []
        # Without a quorum, the clients would use up their close timeouts.
        cluster.restart(leader)
        browser.wait("h1", "Serving writes.")
