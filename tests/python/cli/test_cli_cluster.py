"""Tests of the commands that monitor and administer a cluster."""

from __future__ import annotations

import json
import re
import shlex

import pytest

import tenure
from cluster import Cluster
from shell import LONG_TIMEOUTS, STATUS_TIMEOUT, run_until, tenure_command, values
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")

TIMEOUTS = {"request_timeout": LIMIT, "session_ttl": LIMIT}
SIMILAR_KEYS = [b"k\xff", b"k\xfe", rb"k\xff", b"k\n", rb"k\n", b"k ", b"k", b"k'", b"-k"]


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster"), 1, **TIMEOUTS) as cluster:
        yield cluster.addresses[0]


def first_column(text):
    return [line.split("  ")[0] for line in text.splitlines()]


def test_every_command_prints_keys_that_can_be_pasted_back(address):
    at = ["--connect", address, *LONG_TIMEOUTS]
    with tenure.connect(address, **TIMEOUTS) as client:
        grants = [client.acquire(key, ttl=600) for key in sorted(SIMILAR_KEYS)]
        shown = first_column(tenure_command("locks", "list", *at).stdout)[1:]
        assert len(set(shown)) == len(grants)
        limited = values(tenure_command("locks", "list", "--json", "--limit", 3, *at).stdout)
        assert [row["key"] for row in limited] == shown[:3]
        for key, grant in zip(shown, grants, strict=True):
            released = tenure_command("locks", "release", *shlex.split(f"'{key}'"), *at)
            assert released.stdout == f"{key}: force-released\n", released.stderr
            assert grant.lost.wait(LIMIT)
    events = values(tenure_command("events", "--json", *STATUS_TIMEOUT, *at).stdout)
    lost = [event for event in events if event.get("reason") == "forced"]
    assert lost
    assert all(e["name"] in shown and f"the lock {e['name']}," in e["text"] for e in lost)


def test_gate_and_node_names_can_be_pasted_back(address):
    at = ["--connect", address, *LONG_TIMEOUTS]
    with tenure.connect(address, node_id="db'1", **TIMEOUTS) as client:
        gate = client.gate("-orders")
        gate.hold(b"lease\xff", ttl=LIMIT)
        wait_until(gate.check, "the gate opens")
        (row,) = values(tenure_command("gate", "list", "--json", *at).stdout)
        names = (row["gate"], row["lease_key"], row["holder"])
        assert names == (r"\x2dorders", r"lease\xff", r"db\x271")
        (shown,) = json.loads(tenure_command("status", "--json", *STATUS_TIMEOUT, *at).stdout)[
            "gates"
        ]
        assert (shown["name"], shown["lease_key"], shown["node"]) == names


def test_names_of_nodes_and_gates_cannot_contain_an_escape_sequence():
    """Messages contain these names as they are, so a backslash would not survive pasting."""
    with pytest.raises(ValueError, match="node_id: must not contain a backslash"):
        tenure.Node(node_id="db\\n")
    with tenure.Node() as node, pytest.raises(ValueError, match="gate: must not contain"):
        node.gate("orders\\n")


@pytest.mark.suite("variants")
def test_degraded_cluster_looks_the_same_in_every_view_and_keeps_its_members(tmp_path):
    with Cluster(tmp_path, **TIMEOUTS) as cluster:
        at = ["--connect", ",".join(cluster.addresses), *LONG_TIMEOUTS]
        leader = cluster.leader()
        killed, live = cluster.others(leader)
        cluster.kill(killed)

        def verdict(text):
            status = json.loads(text)
            alerts = [(alert["id"], alert["level"], alert["title"]) for alert in status["alerts"]]
            return status["health"], alerts, status["gates"]

        def agreed_alerts():
            served = verdict(cluster[live].ops("/status?cluster")["body"])
            shown = verdict(tenure_command("status", *STATUS_TIMEOUT, "--json", *at).stdout)
            alerts = served[1]
            is_degraded = {"member_unreachable", "no_fault_tolerance"} <= {a[0] for a in alerts}
            return alerts if is_degraded and shown == served else None

        alerts = wait_until(agreed_alerts, "all views agree")
        text = run_until(
            lambda result: all(f": {title}" in result.stdout for *_, title in alerts),
            *("status", *STATUS_TIMEOUT, *at),
        )
        assert text.returncode == 1
        assert re.search(rf"n{killed} is unreachable: .*refused", text.stderr)

        rejected = tenure_command("member", "remove", f"n{live}", *at)
        assert (rejected.returncode, f"n{killed}" in rejected.stderr) == (1, True), rejected.stderr
        removed = tenure_command("member", "remove", f"n{killed}", "--force", "--json", *at)
        assert values(removed.stdout) == [{"removed": f"n{killed}"}], removed.stderr
