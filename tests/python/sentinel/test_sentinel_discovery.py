"""What ``tenure sentinel serve`` says about a group whose host is not Redis."""

from __future__ import annotations

import contextlib

import pytest
import redis

import tenure
from certs import TlsCluster
from cluster import free_address
from dictdb import wait_healthy, wait_registered
from idlehost import IdleHost
from shell import tenure_command
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")

ADDRESSES = {"x": "10.0.0.1:6379", "y": "[fd00::2]:6380", "z": "db-3.example:6381"}
X, Y, Z = ("10.0.0.1", 6379), ("fd00::2", 6380), ("db-3.example", 6381)


@pytest.fixture
def admin(service):
    with tenure.connect(service.address, request_timeout=LIMIT) as node:
        yield node


@pytest.fixture
def replicas(service, admin):
    """The replicas of the group ``g``, by name. The primary is x."""
    with contextlib.ExitStack() as stack:
        replicas = {}
        for name, address in ADDRESSES.items():
            node = tenure.connect(service.address, node_id=name, session_ttl=30)
            stack.enter_context(node)
            replicas[name] = node.replica("g", IdleHost(), address=address)
            replicas[name].start()
        wait_registered(admin, *ADDRESSES)
        admin.groups.create("g", list(ADDRESSES), primary="x", lease_ttl=30)
        assert wait_healthy(admin, "g") == "x"
        yield replicas


def current(server, **options):
    """Returns a client, once the server has read the cluster."""
    client = server.client(**options)
    wait_until(lambda: not client.info()["tenure_stale"])
    return client


def discoverer(*servers, **options):
    sentinel = redis.Sentinel([], **options)
    sentinel.sentinels = [server.client() for server in servers]
    return sentinel


def next_event(subscriber):
    message = subscriber.get_message(timeout=LIMIT)
    return message["channel"], message["data"]


def primary_address(client, group="g"):
    return client.execute_command("SENTINEL GET-MASTER-ADDR-BY-NAME", group)


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.usefixtures("replicas")
def test_queries_and_events_follow_a_switchover(serve, service, admin, protocol):
    own = free_address()
    server = serve(service.address, f"--sentinels={own},db-2:26379,[::1]:26379", listen=own)
    client, sentinel = current(server, protocol=protocol), discoverer(server, min_other_sentinels=2)
    assert primary_address(client) == sentinel.discover_master("g") == X
    wait_until(lambda: sentinel.discover_slaves("g") == [Y, Z])
    assert len(client.execute_command("sentinel", "replicas", "g")) == 2
    others = client.execute_command("SENTINEL SENTINELS", "g")
    assert [other["ip"] for other in others] == ["::1", "db-2"]
    assert client.role() == ["sentinel", ["g"]]

    with client.pubsub() as by_name, client.pubsub() as by_pattern:
        by_name.subscribe("+switch-master")
        by_pattern.psubscribe("[-+]sl*")
        assert next_event(by_name) == ("+switch-master", 1)
        assert next_event(by_pattern) == ("[-+]sl*", 1)
        admin.groups.switchover("g", to="y", timeout=LIMIT)
        assert next_event(by_name) == ("+switch-master", "g 10.0.0.1 6379 fd00::2 6380")
        assert primary_address(client) == Y
        former = "slave 10.0.0.1:6379 10.0.0.1 6379 @ g fd00::2 6380"
        assert next_event(by_pattern) == ("+slave", former)
    primary = client.execute_command("SENTINEL MASTER", "g")
    assert primary["config-epoch"] == admin.groups.status("g")["epoch"]
    wait_until(lambda: sentinel.discover_slaves("g") == [X, Z])


def test_servers_go_down_and_the_group_is_dropped(serve, service, admin, replicas):
    server = serve(service.address)
    client, sentinel = current(server), discoverer(server)
    with client.pubsub() as subscriber:
        subscriber.psubscribe("[-+]sdown")
        next_event(subscriber)
        z = "slave db-3.example:6381 db-3.example 6381 @ g 10.0.0.1 6379"
        replicas["z"].report_unhealthy("the disk is full")
        assert next_event(subscriber) == ("+sdown", z)
        assert sentinel.discover_slaves("g") == [Y]
        replicas["z"].report_healthy()
        assert next_event(subscriber) == ("-sdown", z)
    for name in "zyx":
        replicas[name].close()
    wait_until(lambda: client.sentinel_masters()["g"]["is_sdown"])
    assert primary_address(client) == X
    assert sentinel.discover_slaves("g") == []

    admin.groups.drop("g", force=True)
    wait_until(lambda: client.sentinel_masters() == {})
    assert primary_address(client) is None
    with pytest.raises(redis.ResponseError, match="No such master"):
        client.sentinel_slaves("g")


@pytest.mark.usefixtures("replicas")
def test_last_known_primary_outlasts_an_outage_and_a_restart(serve, service, admin, tmp_path):
    state = tmp_path / "state"
    server = serve(service.address, f"--state-file={state}", "--set=request_timeout_ms=1000")
    wait_until(lambda: X[0] in state.read_text())
    service.cluster.kill(0)
    client = server.client()
    wait_until(lambda: client.info()["tenure_stale"])
    assert discoverer(server).discover_master("g") == X

    server.restart()
    stateless = serve(service.address)
    with pytest.raises(redis.BusyLoadingError):
        primary_address(stateless.client())
    assert discoverer(stateless, server).discover_master("g") == X

    service.cluster.restart(0)
    wait_healthy(admin, "g")
    admin.groups.switchover("g", to="z", timeout=LIMIT)
    clients = [current(server), current(stateless)]
    wait_until(lambda: all(primary_address(client) == Z for client in clients))


def test_server_without_a_usable_address_is_not_listed(serve, member):
    node, address = member
    with node.replica("g", IdleHost(), address="/run/db.socket"):
        wait_registered(node, "a")
        node.groups.create("g", ["a"])
        wait_healthy(node, "g")
        client = current(server := serve(address))
        assert client.sentinel_masters() == {}
        with pytest.raises(redis.ResponseError, match="HOST:PORT"):
            client.sentinel_master("g")
        server.program.process.terminate()
        assert "cannot list server a of group g" in server.program.wait().err


def test_secured_cluster_needs_only_read_permission(serve, tmp_path):
    with TlsCluster(tmp_path, 1) as cluster:
        cluster[0].admin.set_acl("admin * admin\nsentinel tenure/ read\n")
        options = [f"--set={key}={value}" for key, value in cluster.ca.client("sentinel").items()]
        options.append("--set=node_id=sentinel")
        addresses = f"--connect={cluster.addresses[0]}", f"--listen={free_address()}"
        assert "--no-password" in tenure_command("sentinel", "serve", *addresses, *options).stderr
        server = serve(cluster.addresses[0], "--no-password", *options)
        assert current(server).sentinel_masters() == {}
