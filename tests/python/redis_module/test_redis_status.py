"""What Tenure says about a Redis group is true, and its failovers destroy no good copy."""

from __future__ import annotations

import contextlib
import re
import signal

import pytest
import redis
from redis_group import APPEND_ONLY, GROUP, Layout, RedisGroup, call, connect, wait_for

pytestmark = pytest.mark.suite("redis")

READY = "/health/ready"


def test_data_of_another_cluster_does_not_replace_ours(start_group, tmp_path):
    ours = start_group(*APPEND_ONLY)
    primary = ours.write("SET", "owner", "us")
    with RedisGroup(tmp_path / "other", layout=Layout.ONE_MEMBER) as theirs:
        stranger = theirs.write("SET", "owner", "them" * 100_000)
        # The replicas keep the primary's address for as long as there is no election.
        (member,) = ours.managers
        ours.processes[member].send_signal(signal.SIGSTOP)
        ours.kill(primary)
        host, port = ours.address(primary).split(":")
        theirs.call(stranger, "CONFIG", "SET", "bind", host, "port", port)
        for name in ours.others(primary):
            wait_for(lambda name=name: ours.call(name, "STRLEN", "owner") > 2, "the other data")
    ours.processes[member].send_signal(signal.SIGCONT)
    wait_for(lambda: str(ours.status()["problems"]).count("foreign epoch") == 2, "the election")
    ours.start(primary)
    assert ours.read("owner") == "us"


@pytest.mark.all_servers
def test_server_is_not_ready_while_it_loads_or_resynchronizes(start_group):
    group = start_group()
    primary = group.write("EVAL", "for i = 1, 50000 do redis.call('SET', i, i) end", 0)
    name = group.others(primary)[0]
    slowly = ("--key-load-delay", "5000", "--loading-process-events-interval-bytes", "1024")
    for has_snapshot in (True, False):
        wait_for(lambda: group.call(name, "SAVE"), "a snapshot")
        group.kill(name)
        if not has_snapshot:
            group.wipe(name)
        group.start(name, *slowly)
        wait_for(lambda: group.info(name, "persistence")["loading"] == "1", "the load")
        assert group.probe(name, READY) == 503
        group.call(name, "CONFIG", "SET", "key-load-delay", "0")
        wait_for(lambda: group.probe(name, READY) == 200, "the server to be ready")
        assert group.call(name, "DBSIZE") == 50000


def test_embedded_member_can_start_before_the_others(start_group):
    group = start_group(layout=Layout.INSIDE_EACH_SERVER)
    group.kill("a", "b", "c")
    for name in "abc":
        group.start(name)
        wait_for(lambda name=name: group.probe(name, f"{READY}?quorum=any") == 200, name)
    wait_for(lambda: all(group.probe(name, READY) == 200 for name in "abc"), "all servers")


def test_info_shows_a_server_that_the_cluster_does_not_know(start_group):
    group = start_group()
    primary = group.wait_converged()
    removed = group.others(primary)[0]

    def reason(name):
        return group.info(name, "tenure").get("tenure_unmanaged")

    wait_for(lambda: reason(primary) is reason(removed) is None, "the registrations")
    group.operator.groups.remove(GROUP, removed)
    wait_for(lambda: reason(removed) == "the server is in no group", "the removal")
    (member,) = group.managers
    group.kill(member)
    group.wipe(member)
    group.start_managers()
    wait_for(lambda: reason(primary), "the primary to notice the new cluster")


@pytest.mark.all_servers
def test_rejected_write_does_not_list_the_idle_clients(start_group):
    group = start_group()
    name = group.others(group.wait_converged())[0]

    def listing_us():
        stats = group.info(name, "commandstats")["cmdstat_client|list"]
        return int(stats.split(",")[1].removeprefix("usec="))

    with contextlib.ExitStack() as stack:
        for _ in range(800):
            stack.enter_context(connect(group.address(name))).connect()
        for _ in range(200):
            group.call(name, "CLIENT", "LIST")
        full_lists_us = listing_us()
        for _ in range(200):
            with pytest.raises(redis.ReadOnlyError):
                group.call(name, "SET", "k", "v")
        assert listing_us() - full_lists_us < full_lists_us / 2


def test_discovery_accepts_the_names_of_valkey(start_group):
    group = start_group()
    (sentinel,) = group.sentinels
    for ours, theirs, *arguments in [
        ("GET-MASTER-ADDR-BY-NAME", "get-primary-addr-by-name", GROUP),
        ("MASTER", "PRIMARY", GROUP),
        ("MASTERS", "PRIMARIES"),
    ]:

        def agree(names=(ours, theirs), arguments=arguments):
            replies = (repr(call(sentinel, "SENTINEL", name, *arguments)) for name in names)
            first, second = (re.sub(r"'role-reported-time', '\d+'", "", r) for r in replies)
            return "127." in first and first == second

        wait_for(agree, theirs)
