"""Faults of the Tenure cluster alone do not disturb a healthy database.

Four groups share each fault: both modes, with and without failsafe. None may lose a write or move
its primary. Those with failsafe must also acknowledge every write, and change no role. All timeouts
have their defaults.
"""

from __future__ import annotations

import contextlib

import pytest
from failsafe_group import (
    LEASE_TTL,
    SESSION_TTL,
    let_pass,
    pids,
    repeat_after_stall,
    running,
    settle,
    undisturbed,
)
from outages import OutageCluster

pytestmark = [pytest.mark.suite("slow"), pytest.mark.timeout(1500)]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with OutageCluster(tmp_path_factory.mktemp("members")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def groups(tmp_path_factory, cluster):
    root = tmp_path_factory.mktemp("servers")
    with contextlib.ExitStack() as stack:
        groups = []
        for names, mode, failsafe in [
            ("abc", "sync", True),
            ("def", "async", True),
            ("ghi", "sync", False),
            ("jkl", "async", False),
        ]:
            name = f"{mode}-{'failsafe' if failsafe else 'plain'}"
            group = stack.enter_context(running(root, cluster, names, name=name, failsafe=failsafe))
            group.form(mode)
            if mode == "async":
                # The election of another server would lose writes.
                group.switch(names, lag=0.5)
            groups.append(group)
        yield groups


@contextlib.contextmanager
def survived(groups):
    with undisturbed(*groups, may_reelect=True):
        yield
        for group in groups:
            settle(group)
        # The ledger's clock stops in an outage, so leases can also expire after it.
        let_pass(2 * LEASE_TTL)


@pytest.mark.parametrize("seconds", [3, 30, 300])
@repeat_after_stall
def test_all_members_are_killed(cluster, groups, seconds):
    with survived(groups), cluster.killed():
        let_pass(seconds)


@pytest.mark.parametrize("seconds", [3, 30])
@repeat_after_stall
def test_all_members_are_frozen(cluster, groups, seconds):
    with survived(groups), cluster.frozen():
        let_pass(seconds)


@pytest.mark.parametrize("seconds", [3, 3 * SESSION_TTL])
@repeat_after_stall
def test_no_server_reaches_the_members(cluster, groups, seconds):
    servers = {name: pid for group in groups for name, pid in pids(group).items()}
    with survived(groups), cluster.unreachable(servers):
        let_pass(seconds)


@repeat_after_stall
def test_syncs_are_slow(cluster, groups):
    with survived(groups), cluster.slow_syncs(1.2):
        let_pass(2 * SESSION_TTL)


@pytest.mark.parametrize("round_trip", [0.08, 0.4])
@repeat_after_stall
def test_leader_is_killed_on_a_slow_network(cluster, groups, round_trip):
    with survived(groups), cluster.round_trip(round_trip):
        let_pass(LEASE_TTL)
        with cluster.leader_killed():
            cluster.leader()
            let_pass(2 * LEASE_TTL)


@repeat_after_stall
def test_rolling_restart_on_a_slow_network(cluster, groups):
    with survived(groups), cluster.round_trip(0.15):
        let_pass(LEASE_TTL)
        cluster.rolling_restart()
