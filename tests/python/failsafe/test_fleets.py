"""A node holds many replicas, and a group's cost does not depend on other groups."""

from __future__ import annotations

import contextlib
import os
import re
import threading
import time

import pytest
from failsafe_group import (
    LEASE_TTL,
    SESSION_TTL,
    DisturbedError,
    let_pass,
    repeat_after_stall,
    running,
    settle,
)
from model_group import ProxiedCluster, poll

import tenure
from cluster import LONG_TTL, Cluster, client_process, connected, host
from idlehost import IdleHost
from waiting import LIMIT, wait_until

PATIENT = {"lease_ttl": 60, "failure_timeout": 10 * LIMIT, "switchover_timeout": LIMIT}
"""Group settings for the tests that are not about time."""


class RecordingHost(IdleHost):
    def __init__(self):
        super().__init__()
        self.groups = set()
        self.replica_id = None

    def follow(self, group, primary, epoch):
        self.groups.add(group)
        if primary is not None:
            self.replica_id = primary.replica_id
        super().follow(group, primary, epoch)


def create(node, group, servers, **settings):
    """Creates a group, once its replicas have registered."""

    def attempt():
        with contextlib.suppress(tenure.NotFoundError):
            node.groups.create(group, list(servers), primary=servers[0], **settings)
            return True
        return False

    wait_until(attempt, f"the replicas of {group} have registered")


def is_healthy(status):
    return status["failsafe"] == "armed" and not status["problems"]


@pytest.fixture
def node():
    with tenure.Node(node_id="a", session_ttl=LONG_TTL, gate_refresh_window=10) as node:
        yield node


def test_replicas_of_a_node_must_agree(node):
    node.replica("g0", IdleHost())
    with pytest.raises(tenure.errors.ExistsError, match="g0"):
        node.replica("g0", IdleHost())
    for name, value in {"labels": {"zone": "z"}, "callback_timeout": 7, "unreachable": 7}.items():
        with pytest.raises(tenure.InvalidArgumentError, match=name):
            node.replica("other", IdleHost(), **{name: value})
    for number in range(1, 256):
        node.replica(f"g{number}", IdleHost())
    with pytest.raises(tenure.Error, match="256"):
        node.replica("other", IdleHost())


def test_hung_callback_affects_only_its_own_replica(node):
    entered, released = threading.Event(), threading.Event()

    class HungHost(IdleHost):
        def position(self, group):
            entered.set()
            released.wait()
            return super().position(group)

    try:
        node.replica("hung", HungHost()).start()
        assert entered.wait(LIMIT)
        with node.replica("g", IdleHost()) as replica:
            create(node, "g", [node.node_id], **PATIENT)
            wait_until(replica.check)
    finally:
        released.set()


@pytest.mark.suite("slow")
def test_replicas_of_a_node_are_independent(service):
    settings = {"failsafe_listen": f"{host()}:0", "gate_refresh_window": 10}
    with (
        connected(service.cluster, node_id="a", **settings) as a,
        connected(service.cluster, node_id="b", **settings) as b,
    ):
        hosts = {"x": RecordingHost(), "y": RecordingHost()}
        primaries = {g: a.replica(g, IdleHost(), address=f"a-{g}:1") for g in hosts}
        x = b.replica("x", hosts["x"], address="b-x:1", priority=7)
        y = b.replica("y", hosts["y"], address="b-y:1")
        for replica in (*primaries.values(), x, y):
            replica.start()
        for group in hosts:
            create(a, group, "ab", **PATIENT)
        wait_until(lambda: all(map(is_healthy, a.groups.list())))
        epoch, ids = y.status()["epoch"], {g: hosts[g].replica_id for g in hosts}
        assert ids["x"] != ids["y"]
        assert all(0 < number < 2**53 for number in ids.values())

        def on_b(field):
            rows = (row for group in a.groups.list() for row in group["replicas"])
            return [row[field] for row in rows if row["node"] == "b"]

        assert (on_b("address"), on_b("priority")) == (["b-x:1", "b-y:1"], [7, 100])
        x.report_unhealthy("disk full")
        wait_until(lambda: on_b("unhealthy") == ["disk full", None])

        x.close(timeout=LIMIT)
        wait_until(lambda: on_b("state") == ["down", "in_sync"])
        x = b.replica("x", hosts["x"], address="b-x:2")
        x.start()
        wait_until(lambda: hosts["x"].replica_id != ids["x"])
        wait_until(lambda: on_b("state") == ["in_sync", "in_sync"])
        assert (on_b("address"), on_b("unhealthy")) == (["b-x:2", "b-y:1"], [None, None])

        primaries["x"].close(timeout=LIMIT)
        wait_until(x.check)
        assert primaries["y"].check()
        assert (y.status()["epoch"], hosts["y"].replica_id) == (epoch, ids["y"])
        assert [hosts[group].groups for group in hosts] == [{"x"}, {"y"}]


@pytest.mark.suite("slow")
def test_replicas_share_the_threads_of_their_node(service):
    count, listen = 64, f"{host()}:0"
    with (
        connected(service.cluster) as operator,
        client_process(service.cluster, "a", failsafe_listen=listen) as a,
        client_process(service.cluster, "b", failsafe_listen=listen) as b,
    ):

        def add_groups(numbers):
            for number in numbers:
                a.start_replica(f"g{number}")
                b.start_replica(f"g{number}")
            for number in numbers:
                create(operator, f"g{number}", "ab", **PATIENT)
            poll(lambda: all(map(is_healthy, operator.groups.list())), "all groups are healthy")

        def threads():
            return len(os.listdir(f"/proc/{a.process.pid}/task"))

        add_groups([0])
        limit = threads() + count // 2
        add_groups(range(1, count))
        print(f"{threads()} threads for {count} replicas")
        poll(lambda: threads() <= limit, f"the node has at most {limit} threads")


@pytest.mark.suite("slow")
@repeat_after_stall
def test_switchovers_send_nothing_to_the_servers_of_other_groups(tmp_path):
    switchovers = 40
    with (
        ProxiedCluster(tmp_path, 1, timing={}) as cluster,
        running(tmp_path, cluster, "ab", name="quiet") as quiet,
        running(tmp_path, cluster, "cd", name="busy") as busy,
    ):
        quiet.form("async")
        busy.form("async", switchover_timeout=LIMIT)
        settle(quiet)
        quiet.quiesce()
        let_pass(2 * LEASE_TTL)
        # One server of the cluster plans repairs for all groups, and must read their changes.
        planner = wait_until(lambda: quiet.operator.holder("tenure/balance")).node
        (proxy,) = quiet.proxies["a" if planner == "b" else "b"]
        start, before = time.monotonic(), proxy.response_bytes
        for _ in range(switchovers):
            busy.wait_in_sync(busy.names)
            busy.operator.groups.switchover(busy.name, timeout=LIMIT)
        after = proxy.response_bytes
        let_pass(time.monotonic() - start)
        extra = (after - before) - (proxy.response_bytes - after)
        print(f"{extra / switchovers:.1f} bytes per switchover")
        # The periods can differ by a few renewals. One message per switchover would be more.
        if extra > 16 * switchovers:
            raise DisturbedError(f"{switchovers} switchovers sent {extra} bytes")


@pytest.mark.suite("slow")
@pytest.mark.parametrize("mode", ["sync", "async"])
@repeat_after_stall
def test_busy_group_needs_at_most_five_raft_operations_a_second(tmp_path, mode):
    with Cluster(tmp_path, 1, timing={}) as cluster, running(tmp_path, cluster, "abc") as group:

        def proposals():
            metrics = cluster[0].ops("/metrics")["body"]
            return int(re.search(r"^tenure_raft_proposals_total (\d+)", metrics, re.M)[1])

        def rate():
            start, before = time.monotonic(), proposals()
            let_pass(2 * SESSION_TTL)
            return (proposals() - before) / (time.monotonic() - start)

        without_group = rate()
        group.form(mode)
        settle(group)
        # Reports may come in a burst after the election.
        let_pass(2 * LEASE_TTL)
        cost = rate() - without_group
        print(f"{cost:.2f} operations a second, and {without_group:.2f} without the group")
        if cost > 5:
            raise DisturbedError(f"{cost:.2f} operations a second")
