"""A primary that serves on promises can still be replaced, and stops when a promise is missing."""

from __future__ import annotations

import signal

import pytest
from failsafe_group import (
    LEASE_TTL,
    SESSION_TTL,
    cut_off,
    let_pass,
    local_state,
    repeat_after_stall,
    running,
    settle,
    undisturbed,
    wait_for_closed_gates,
)
from model_group import poll
from outages import OutageCluster

import tenure
from waiting import LIMIT

pytestmark = pytest.mark.suite("slow")


@pytest.fixture(scope="module", params=["sync", "async"])
def shared_group(request, tmp_path_factory):
    root = tmp_path_factory.mktemp("group")
    with OutageCluster(root, ["n0"]) as cluster, running(root, cluster, "abc") as group:
        group.form(request.param)
        yield group


@pytest.fixture
def group(shared_group):
    """A group with failsafe. Its servers and its history carry over from earlier tests."""
    yield shared_group
    print(shared_group.describe())  # pytest shows it if the test has failed.
    shared_group.check()


def others(group, name):
    return group.names.replace(name, "")


def wait_in_use(group):
    poll(lambda: group.status()["failsafe"] == "in_use", "the primary serves on promises")


@pytest.mark.suite("variants")
@repeat_after_stall
def test_primary_that_is_cut_off_from_tenure_keeps_serving(group):
    with undisturbed(group):
        primary = settle(group).primary
        with cut_off(group, primary):
            let_pass(SESSION_TTL + LEASE_TTL)
            poll(lambda: not group.replica(primary)["alive"], "the session has expired")
            states = {local_state(group, name) for name in group.names}
            status, alerts = group.status(), group.alerts()
            metrics = group.operator.ops("/metrics").body
            (row,) = group.operator.admin.execute("SHOW GROUPS").dicts()
            summary = group.command("group", "status")
    assert states == {status["failsafe"], row["failsafe"]} == {"in_use"}
    assert status["primary"] == primary
    assert "group_failsafe_in_use" in alerts
    assert "critical" not in alerts.values(), alerts
    assert 'tenure_group_failsafe{group="orders",state="in_use"} 1' in metrics
    assert "failsafe in use" in summary


@pytest.mark.parametrize("command", ["failover", "force_release"])
def test_operator_replaces_a_primary_that_serves_on_promises(group, command):
    primary = settle(group).primary
    with cut_off(group, primary):
        wait_in_use(group)
        if command == "failover":
            assert group.operator.groups.failover(group.name, timeout=LIMIT) != primary
        else:
            group.operator.force_release(f"tenure/group/{group.name}")
        group.wait_for_writes(10, on=others(group, primary))
        assert not group.write(primary)
    settle(group)


@pytest.mark.suite("integration")
def test_primary_stops_when_it_also_loses_its_replicas(group):
    primary = settle(group).primary
    with cut_off(group, primary):
        wait_in_use(group)
        replicas = [group[name].program for name in others(group, primary)]
        try:
            for replica in replicas:
                replica.signal(signal.SIGSTOP)
            wait_for_closed_gates(group, primary)
        finally:
            for replica in replicas:
                replica.signal(signal.SIGCONT)
    settle(group)


@pytest.mark.parametrize("role", ["primary", "replica"])
def test_server_failure_in_an_outage_stops_writes_until_tenure_returns(group, role):
    primary = settle(group).primary
    victim = primary if role == "primary" else others(group, primary)[0]
    with group.cluster.killed():
        let_pass(LEASE_TTL)
        group.kill(victim)
        wait_for_closed_gates(group, others(group, victim))
        # A restarted process neither serves nor promises before it has registered.
        group.start(victim)
        let_pass(2 * LEASE_TTL)
        assert not any(group[name].call("is_open") for name in group.names)
    settle(group)


@pytest.mark.suite("integration")
def test_crashed_primary_is_replaced(group):
    primary = settle(group).primary
    group.kill(primary)
    group.wait_for_writes(on=others(group, primary))
    poll(lambda: group.status()["failsafe"] == "unarmed", "a promise is missing")
    group.start(primary)
    settle(group)


def test_server_without_an_address_turns_the_failsafe_off(group):
    name = others(group, settle(group).primary)[0]
    address = group[name].settings.pop("failsafe_listen")
    try:
        group.start(name)
        poll(lambda: "group_failsafe_unarmed" in group.alerts(), "the alert is raised")
        poll(lambda: group.status()["failsafe"] == "off", "the failsafe is off")
        servers = group.operator.servers.list()
        assert [s["name"] for s in servers if s["failsafe_address"] is None] == [name]
    finally:
        group[name].settings["failsafe_listen"] = address
        group.start(name)
    settle(group)


def test_dropped_group_stops_its_primary_before_it_can_be_created_again(tmp_path):
    with OutageCluster(tmp_path, ["n0"]) as cluster, running(tmp_path, cluster, "abc") as group:
        groups = group.operator.groups
        group.form("async")
        before = settle(group)
        successors = others(group, before.primary)
        with cut_off(group, before.primary):
            wait_in_use(group)
            with pytest.raises(tenure.errors.UnsafeError, match="force"):
                groups.drop(group.name)
            groups.drop(group.name, force=True)
            assert not group.write(before.primary)
            assert groups.list() == []
            groups.create(group.name, list(successors), primary=successors[0], force=True)
            assert group.wait_for_writes(10, on=successors).epoch > before.epoch
        settle(group)
