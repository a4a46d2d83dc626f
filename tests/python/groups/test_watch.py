"""The watch on the primaries of groups. Its reports are judged by the servers' replies."""

from __future__ import annotations

import contextlib
import os
import queue
import subprocess
import sys

import pytest

import tenure
from cluster import PATIENT, free_address
from dictdb import in_sync, wait_registered
from idlehost import IdleHost
from tenure.demo.store import call
from tenure.testing import Cluster
from waiting import LIMIT, wait_until, wait_until_async

pytestmark = pytest.mark.suite("integration")

NAMES = ("a", "b", "c")
LEASE_TTL = 5
"""Long enough that a brief stall neither causes a failover nor prevents a switchover."""


class Router:
    """Follows the group g1, and checks that its epoch never decreases."""

    def __init__(self, node):
        self.watch = node.groups.watch("g1")
        self.epoch = 0

    def wait_for(self, condition):
        while True:
            (change,) = self.watch.next(timeout=LIMIT)
            if change.primary is not None:
                assert change.primary.epoch >= self.epoch
                self.epoch = change.primary.epoch
            if condition(change):
                return change

    def write_to_new_primary(self, former):
        """Returns the next primary, once its address has acknowledged a write."""
        primary = self.wait_for(lambda c: c.primary and c.primary.node != former).primary

        def is_acknowledged():
            with contextlib.suppress(OSError):
                call(primary.address, "set", "writer", primary.node)
                return True

        wait_until(is_acknowledged)
        return primary.node


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path / "tenure", 1) as cluster:
        yield cluster


@pytest.fixture
def servers(cluster, tmp_path):
    """The processes of three servers that form no group yet."""
    processes, environment = {}, os.environ | {"TENURE_CONNECT": cluster.address}
    with contextlib.ExitStack() as stack:
        for name in NAMES:
            command = [sys.executable, "-m", "tenure.demo.store", name, tmp_path / name]
            command.append(free_address())
            processes[name] = stack.enter_context(subprocess.Popen(command, env=environment))
            stack.callback(processes[name].kill)
        wait_registered(cluster.connect(), *NAMES)
        yield processes


def test_watch_follows_a_switchover_a_crash_and_a_drop(cluster, servers):
    admin = cluster.connect()
    router = Router(cluster.connect())
    assert router.watch.next(timeout=LIMIT) == []

    admin.groups.create("g1", NAMES, primary="a", lease_ttl=LEASE_TTL)
    first = router.write_to_new_primary(None)
    wait_until(lambda: in_sync(admin, "g1") == set(NAMES))
    admin.groups.switchover("g1")
    second = router.write_to_new_primary(first)

    wait_until(lambda: in_sync(admin, "g1") == set(NAMES))
    servers[second].kill()
    router.write_to_new_primary(second)

    admin.groups.drop("g1", force=True)
    assert router.wait_for(lambda change: change.dropped) == ("g1", None, (), True)


def test_watch_opens_during_an_outage_and_recovers(cluster, servers):
    admin = cluster.connect()
    admin.groups.create("g1", NAMES, primary="a", lease_ttl=LEASE_TTL)
    wait_until(lambda: in_sync(admin, "g1") == set(NAMES))
    early = Router(cluster.connect())
    first = early.write_to_new_primary(None)

    cluster.kill("n1")
    with tenure.Node(connect=cluster.address) as node:
        late = Router(node)
        assert late.watch.next(timeout=0.5) is None
        cluster.restart("n1")
        late.write_to_new_primary(None)

        servers[first].kill()
        assert early.write_to_new_primary(first)
        assert late.write_to_new_primary(first)


@contextlib.contextmanager
def groups_of_one(node, *groups):
    with contextlib.ExitStack() as stack:
        for group in groups:
            stack.enter_context(node.replica(group, IdleHost(), address=f"{group}:1"))
            wait_until(lambda group=group: create(node, group))
        wait_until(lambda: all(status["primary"] for status in node.groups.list()))
        yield


def create(node, group):
    with contextlib.suppress(tenure.NotFoundError):
        node.groups.create(group, [node.node_id], lease_ttl=60)
        return True


async def test_each_api_reports_only_the_matching_groups(api):
    node = await api.node(**PATIENT)
    blocking = node._sync if api.is_async else node
    received = queue.SimpleQueue()
    with groups_of_one(blocking, "s1", "s2", "t1"):
        stop = node.groups.watch("s", received.put)
        watch = node.groups.watch("s")
        changes = await api(watch.next(timeout=LIMIT))
        assert [(c.group, c.primary.address) for c in changes] == [("s1", "s1:1"), ("s2", "s2:1")]
        assert changes[0].replicas == ((node.node_id, "s1:1", True, True),)
        await wait_until_async(received.qsize)
        assert received.get() == changes
        stop()

        blocking.groups.drop("t1", force=True)
        blocking.groups.drop("s2", force=True)
        while not (changes := await api(watch.next(timeout=LIMIT)))[0].dropped:
            assert [change.group for change in changes] == ["s2"]
        assert received.empty()

    await api(node.close())
    assert all(change.group == "s1" for rest in await api.collect(watch) for change in rest)


@pytest.mark.parametrize("prefix", ["a b", "x" * 65])
def test_impossible_prefix_is_rejected(prefix):
    with tenure.Node() as node, pytest.raises(tenure.InvalidArgumentError, match="prefix"):
        node.groups.watch(prefix)
