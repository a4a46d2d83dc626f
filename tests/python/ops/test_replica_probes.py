"""What a database server's own endpoints say, while replication or the cluster is broken."""

from __future__ import annotations

import json
import re

import pytest
from failsafe_group import running, settle
from model_group import poll
from outages import OutageCluster

from waiting import scaled

pytestmark = pytest.mark.suite("slow")

REPLICA = "/health/replica/orders"
LEASE_TTL = scaled(4.0)


@pytest.fixture
def cluster(tmp_path):
    with OutageCluster(tmp_path, ["n0"]) as cluster:
        yield cluster


def expect(server, target, code, word):
    def matches():
        status, body = server.call("ops", target)
        return status == code and body.startswith(word)

    poll(matches, f"{target} on {server.name} returns {code} {word}")


def own_status(server):
    return json.loads(server.call("ops", "/status")[1])


def check_lag_bound(group):
    expect(group["b"], f"{REPLICA}?lag=0.9", 200, "replicating")
    group.switch("b", lag=6.0)
    expect(group["b"], f"{REPLICA}?lag=0.9", 503, "lagging")
    expect(group["b"], f"{REPLICA}?lag=60", 200, "replicating")
    group.switch("b", lag=0.0)
    expect(group["b"], f"{REPLICA}?lag=0.9", 200, "replicating")


def check_disconnection(group, reason, **switches):
    group.switch("b", cut_from=["a"], **switches)
    expect(group["b"], REPLICA, 503, reason)
    expect(group["b"], "/health/ready", 503, "not_replicating")
    expect(group["a"], "/health/ready", 200, "ready")
    group.switch("b", cut_from=[])
    expect(group["b"], REPLICA, 200, "replicating")
    expect(group["b"], "/health/ready", 200, "ready")


def test_probe_fails_unless_the_replica_keeps_up(tmp_path, cluster):
    with running(tmp_path, cluster, "ab", failsafe=False) as group:
        group.form("async", lease_ttl=LEASE_TTL, lag_limit=20)
        check_lag_bound(group)
        group.operator.groups.alter("orders", lag_limit=3)
        check_disconnection(group, "out_of_sync")
        group.stop_writes()
        group.switch("b", position="error")
        expect(group["b"], REPLICA, 503, ("syncing", "out_of_sync"))


def test_failsafe_keeps_the_probe_accurate_in_an_outage(tmp_path, cluster):
    with running(tmp_path, cluster, "ab") as group:
        group.form("async", lease_ttl=LEASE_TTL, lag_limit=20, failure_timeout=60)
        settle(group)
        with cluster.killed():
            poll(lambda: own_status(group["b"])["leader"] is None, "b notices the outage")
            check_lag_bound(group)
            check_disconnection(group, "disconnected", reports_link=True)
            group["b"].call("report_unhealthy", "too hot")
            expect(group["b"], REPLICA, 503, "unhealthy")


def test_outage_without_failsafe(tmp_path, cluster):
    with running(tmp_path, cluster, "ab", failsafe=False) as group:
        group.form("async", lease_ttl=LEASE_TTL)
        with cluster.killed():
            expect(group["b"], f"{REPLICA}?lag=60", 503, "unknown_lag")
            expect(group["a"], "/health/primary/orders", 503, "closed")
            expect(group["b"], REPLICA, 200, "replicating")
            poll(
                lambda: (
                    [g["state"] for g in own_status(group["a"])["groups"] or []] == ["suspended"]
                ),
                "a is suspended",
            )
            assert "group_no_primary" in [a["id"] for a in own_status(group["a"])["alerts"]]
        primary = group[group.wait_for_writes().server]
        group.command("group", "drop", "orders", "--force")
        expect(group["b"], REPLICA, 404, "no replica")
        poll(lambda: not primary.call("is_open"), "the gate has closed")
        shown = group["a"].output.read_text() + json.dumps(own_status(group["a"]))
        assert "the lease was lost" in shown
        assert re.findall(r"g/orders|tenure/(?:group|balance)|: never_granted", shown) == []
