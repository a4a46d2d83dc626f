"""What Sentinel discovery says about a group whose host is not Redis."""

from __future__ import annotations

import contextlib
import json

import pytest
import redis

import tenure
from cluster import free_address
from dictdb import wait_healthy
from idlehost import IdleHost
from programs import Program, python
from shell import tenure_command
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")

ADDRESSES = {"x": "10.0.0.1:6379", "y": "[fd00::2]:6380", "z": "db-3.example:6381"}
PATIENT_ELECTIONS = {"election_min_ms": 1000, "election_max_ms": 2000}
X, Y, Z = ("10.0.0.1", 6379), ("fd00::2", 6380), ("db-3.example", 6381)


@pytest.fixture
def server(serve):
    own = free_address()
    return serve(sentinel_listen=own, sentinel_peers=f"{own},db-2:26379,[::1]:26379")


@pytest.fixture
def admin(server):
    with tenure.connect(server.member, request_timeout=LIMIT) as node:
        yield node


@contextlib.contextmanager
def running_group(members, admin, lease_ttl=30):
    """Yields the replicas of the group ``g``, by name. The primary is x."""
    with contextlib.ExitStack() as stack:
        replicas = {}
        for name, address in ADDRESSES.items():
            node = tenure.connect(
                members, node_id=name, session_ttl=30, failsafe_listen=free_address()
            )
            stack.callback(close_quickly, node)
            replicas[name] = node.replica("g", IdleHost(), address=address)
            replicas[name].start()
            replicas[name].wait_registered(timeout=LIMIT)
        admin.groups.create("g", list(ADDRESSES), primary="x", lease_ttl=lease_ttl)
        assert wait_healthy(admin, "g") == "x"
        yield replicas


def close_quickly(node):
    # The cluster may have lost its quorum.
    with contextlib.suppress(tenure.Error):
        node.close(timeout=0.1)


@pytest.fixture
def replicas(server, admin):
    with running_group(server.member, admin) as replicas:
        client = server.wait_usable()
        wait_until(lambda: primary_address(client) == X)
        yield replicas


@pytest.fixture
def members(serve):
    """Three members."""
    addresses = {name: free_address() for name in "abc"}
    peers = ",".join(map("=".join, addresses.items()))
    return [
        serve(node_id=n, listen=a, peers=peers, **PATIENT_ELECTIONS) for n, a in addresses.items()
    ]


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
def test_queries_and_events_follow_a_switchover(server, admin, protocol):
    client, sentinel = server.client(protocol=protocol), discoverer(server, min_other_sentinels=2)
    assert primary_address(client) == sentinel.discover_master("g") == X
    wait_until(lambda: sentinel.discover_slaves("g") == [Y, Z])
    assert len(client.execute_command("sentinel", "replicas", "g")) == 2
    others = client.execute_command("SENTINEL SENTINELS", "g")
    assert [other["ip"] for other in others] == ["::1", "db-2"]
    assert client.execute_command("SENTINEL", "CKQUORUM", "g").startswith("OK ")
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


def test_servers_go_down_and_the_group_is_dropped(server, admin, replicas):
    client, sentinel = server.client(), discoverer(server)
    # The member's view may date from before the replicas caught up, when they counted as down.
    wait_until(lambda: sentinel.discover_slaves("g") == [Y, Z])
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


@pytest.mark.suite("slow")
def test_member_without_a_quorum_names_only_a_primary_that_confirms(members):
    addresses = ",".join(member.member for member in members)
    with (
        tenure.connect(addresses, request_timeout=LIMIT) as admin,
        running_group(addresses, admin, lease_ttl=5) as replicas,
    ):
        wait_until(lambda: admin.groups.status("g")["failsafe"] == "armed")
        # A member persists its commit position only every 64 entries.
        for _ in range(64):
            admin.try_acquire("k").release()
        close_quickly(admin)
        for member in members[1:]:
            member.program.kill()
        survivor = members[0]
        client = survivor.client(protocol=2)
        wait_until(lambda: client.info()["tenure_stale"])
        assert discoverer(survivor).discover_master("g") == X
        with pytest.raises(redis.ResponseError, match="NOQUORUM"):
            client.execute_command("SENTINEL", "CKQUORUM", "g")

        survivor.restart()
        assert primary_address(survivor.wait_usable()) == X

        # Without this replica's promise, the primary must stop.
        with contextlib.suppress(tenure.Error):
            replicas["z"].close(timeout=0)
        wait_until(lambda: survivor.exchange(b"PING\nQUIT\n").startswith(b"-LOADING"))
        reply = survivor.exchange(b"SENTINEL GET-MASTER-ADDR-BY-NAME g\nQUIT\n")
        assert reply.startswith(b"-LOADING")


FLOOD = """
import contextlib, os, socket, sys
host, port = sys.argv[1].split(":")
requests = [b"", os.urandom(5000), b"*1\\r\\n" * 5000, b"SENTINEL MASTERS\\r\\n" * 5000]
kept = []
for count in range(3000):
    with contextlib.suppress(OSError):
        kept = [*kept[-700:], socket.create_connection((host, int(port)))]
        kept[-1].setblocking(False)
        kept[-1].send(requests[count % len(requests)])
print("flooded", flush=True)
input()
"""


@pytest.mark.suite("slow")
def test_flood_causes_no_election_and_costs_no_lease(serve):
    addresses = {name: free_address() for name in "abc"}
    peers, connect = ",".join(map("=".join, addresses.items())), ",".join(addresses.values())
    settings = {"peers": peers, "prefix": ["prlimit", "--nofile=512"], **PATIENT_ELECTIONS}
    members = {n: serve(node_id=n, listen=a, **settings) for n, a in addresses.items()}
    with tenure.connect(connect, request_timeout=LIMIT) as admin, running_group(connect, admin, 5):

        def state():
            # A new client also shows that the members have descriptors left.
            status = tenure_command("status", "--json", f"--connect={connect}")
            return json.loads(status.stdout)["term"], admin.groups.status("g")["epoch"]

        before = state()
        floods = [Program(python(FLOOD, member.address)) for member in members.values()]
        try:
            assert all(flood.line(2 * LIMIT) == "flooded" for flood in floods)
            assert state() == before
            assert all(primary_address(member.client()) == X for member in members.values())
        finally:
            for flood in floods:
                flood.kill()


def test_server_without_a_usable_address_is_not_listed(server, admin):
    with admin.replica("g", IdleHost(), address="/run/db.socket") as replica:
        replica.wait_registered(timeout=LIMIT)
        admin.groups.create("g", [admin.node_id])
        wait_healthy(admin, "g")
        request = b"SENTINEL MASTER g\nQUIT\n"
        wait_until(lambda: b"HOST:PORT" in server.exchange(request))
        assert server.client().sentinel_masters() == {}
    admin.close()
    server.program.process.terminate()
    assert f"cannot list server {admin.node_id} of group g" in server.program.wait().err
