"""Group settings, and the modes that hosts declare."""

from __future__ import annotations

import contextlib
from datetime import timedelta

import pytest

import tenure
import tenure.aio
from dictdb import (
    PATIENT,
    in_sync,
    wait_healthy,
    wait_registered,
)
from idlehost import IdleHost
from tenure.errors import UnknownOptionError
from tenure.groups import GroupSettings
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("variants")

HOUR = 3600
"""A timeout that never expires in a test."""
LEASE_TTL = PATIENT["lease_ttl"]
BOTH = ("sync", "async")


@pytest.fixture
def hosts(member, admin):
    """``hosts(a=modes, ...)`` registers servers that declare these modes."""
    with contextlib.ExitStack() as stack:

        def start(**declared):
            for name, modes in declared.items():
                node = stack.enter_context(tenure.connect(member[1], node_id=name))
                replica = node.replica("g1", IdleHost(modes))
                stack.callback(replica.close, timeout=0)
                replica.start()
            wait_registered(admin, *declared)

        yield start


@pytest.mark.parametrize(("modes", "default"), [(BOTH, "sync"), (["async"], "async")])
def test_mode_defaults_to_what_all_hosts_support(admin, hosts, modes, default):
    hosts(a=modes, b=modes)
    admin.groups.create("g1", ["a", "b"])
    assert admin.groups.status("g1")["mode"] == default


@pytest.mark.parametrize(("only", "missing"), [("async", "sync"), ("sync", "async")])
def test_mode_is_required_if_the_hosts_differ(admin, hosts, only, missing):
    hosts(a=BOTH, b=[only])
    with pytest.raises(tenure.InvalidArgumentError, match=f"b does not support {missing}.*--mode"):
        admin.groups.create("g1", ["a", "b"])
    for _ in range(2):
        admin.groups.create("g1", ["a", "b"], mode=only)
    assert admin.groups.status("g1")["mode"] == only


def test_mode_that_a_host_does_not_support_is_rejected(admin, hosts):
    hosts(a=["sync"], b=["async"])
    for mode in (*BOTH, None):
        with pytest.raises(tenure.InvalidArgumentError, match="mode"):
            admin.groups.create("g1", ["a", "b"], mode=mode)
    admin.groups.create("g1", ["a"])
    wait_healthy(admin)
    with pytest.raises(tenure.InvalidArgumentError, match="mode"):
        admin.groups.add("g1", "b")


async def test_host_must_declare_its_modes(api, client):
    undeclared = IdleHost()
    del undeclared.modes
    for host in (undeclared, IdleHost("async")):
        with pytest.raises(TypeError, match="modes = "):
            await api(client.replica("g1", host))
    for modes in ([], ["fast"]):
        with pytest.raises(tenure.InvalidArgumentError, match="modes"):
            await api(client.replica("g1", IdleHost(modes)))


def test_group_setting_is_rejected_as_a_host_option(admin):
    for name in (
        "lease_ttl",
        "lag",
        "switchover_timeout",
        "replace_after",
        *GroupSettings.__annotations__,
    ):
        with pytest.raises(tenure.InvalidArgumentError, match=rf"{name}: .*groups\.create"):
            admin.replica("g1", IdleHost(), **{name: 1})
        with pytest.raises(tenure.InvalidArgumentError, match=rf"{name}: .*groups\.create"):
            admin.shards(**{name: 1})


def test_alter_changes_only_the_given_settings(admin, hosts):
    def settings():
        status = admin.groups.status("g1")
        return {name: status[name] for name in GroupSettings.__annotations__}

    hosts(a=BOTH)
    admin.groups.create("g1", ["a"], lease_ttl=timedelta(seconds=3))
    before = settings()
    assert before["lease_ttl_ms"] == 3000
    admin.groups.alter("g1", lag_limit=1.5, replace_after_ms=7000, lease_ttl=None)
    with pytest.raises(UnknownOptionError, match="did you mean 'lease_ttl'"):
        admin.groups.alter("g1", leese_ttl=1.0)
    with pytest.raises(tenure.InvalidArgumentError, match="only when the group is created"):
        admin.groups.alter("g1", mode="async")
    with pytest.raises(tenure.InvalidArgumentError, match="session"):
        admin.groups.alter("g1", lease_ttl=HOUR)
    assert settings() == {**before, "lag_limit_ms": 1500, "replace_after_ms": 7000}


def test_altered_lease_ttl_applies_to_the_next_primary(admin, db):
    def remaining():
        return wait_until(lambda: admin.holder("tenure/group/g1")).remaining

    admin.groups.create("g1", ["a", "b"], lease_ttl=5)
    wait_healthy(admin)
    assert remaining() <= 5
    admin.groups.alter("g1", lease_ttl=8)
    admin.groups.switchover("g1", timeout=LIMIT)
    assert admin.groups.status("g1")["primary_lease_ttl_ms"] == 8000
    wait_until(lambda: remaining() > 5)


def test_altered_lag_limit_applies_to_the_running_primary(admin, db):
    admin.groups.create("g1", ["a", "b"], lease_ttl=LEASE_TTL, lag_limit=HOUR)
    db.put("key", 1)
    primary = wait_until(lambda: admin.groups.status("g1")["primary"])
    db.lagging |= {"a", "b"} - {primary}
    with pytest.raises(tenure.UncertainError):
        db[primary].put("key", 2, timeout=0.1)
    admin.groups.alter("g1", lag_limit=0.5)
    db.put("key", 3)
    assert in_sync(admin, "g1") == {primary}


def test_altered_switchover_timeout_applies_to_the_running_primary(admin, db):
    admin.groups.create(
        "g1", ["a", "b"], mode="async", lease_ttl=LEASE_TTL, switchover_timeout=HOUR
    )
    primary = wait_healthy(admin)
    # Otherwise the lag limit would end the switchover too.
    admin.groups.alter("g1", switchover_timeout=0.2, lag_limit=HOUR)
    db.lagging |= {"a", "b"} - {primary}
    db.put("key", 1)
    with pytest.raises(tenure.CancelledError):
        admin.groups.switchover("g1", timeout=LIMIT)


def test_altered_replacement_timeout_applies_to_a_server_that_is_down(admin, db):
    admin.groups.create("g1", ["a", "b"])
    wait_healthy(admin)
    db.stop("b")
    admin.groups.alter("g1", replace_after=0.1)
    wait_until(lambda: in_sync(admin, "g1") == {"a", "c"}, "the spare server has replaced b")
