"""kvgate's example controller, and cluster clients that follow its failovers."""

from __future__ import annotations

import contextlib
import hashlib
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import redis
from faults import Controller
from kvgate import ROOT, Server

import tenure
from waiting import LIMIT, scaled, wait_until

pytestmark = pytest.mark.suite("integration")

StartServer = Callable[..., Server]
PROGRAM = ROOT / "examples/kvgate/controller.py"
LEASE_KEY = "kvgate/primary"


class Program:
    """A controller.py process with a persistent data directory."""

    def __init__(self, servers: list[Server], directory: Path) -> None:
        self.directory = directory
        words = [f"{server.name}={server.host}:{server.port}" for server in servers]
        self.command = [
            sys.executable,
            str(PROGRAM),
            "--ttl",
            str(scaled(6.0)),
            "--data-dir",
            str(directory / "leases"),
            *words,
        ]
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        with open(self.directory / "controller.log", "ab") as log:
            self.process = subprocess.Popen(self.command, stdout=log, stderr=log)

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait(LIMIT)

    def log(self) -> str:
        return (self.directory / "controller.log").read_text()


@pytest.fixture
def servers(start_server: StartServer) -> list[Server]:
    return [start_server(name, has_controller=True) for name in "abc"]


@pytest.fixture
def store() -> Iterator[tenure.Node]:
    """A controller's store, in which a is the primary of version 3."""
    with tenure.Node() as node:
        with node.granter("kvgate/controller") as granter:
            granter.promote(LEASE_KEY, "a", 4)
        yield node


@pytest.fixture
def cluster(servers: list[Server], tmp_path: Path) -> Iterator[tuple[list[Server], Program]]:
    program = Program(servers, tmp_path)
    program.start()
    yield servers, program
    program.kill()


def primary_of(servers: list[Server], among: str = "abc") -> Server | None:
    """Returns the server named in ``among`` that accepts writes, or ``None``."""
    for server in servers:
        if server.name not in among:
            continue
        try:
            with server.client(socket_timeout=scaled(2.0)) as client:
                client.set("{probe}", "1")
            return server
        except (redis.RedisError, OSError):
            continue
    return None


def addresses(servers: list[Server]) -> dict[str, tuple[str, int]]:
    return {server.name: (server.host, server.port) for server in servers}


def give_id(server: Server) -> None:
    """Gives a server the node ID that it would have from an earlier controller."""
    node_id = hashlib.sha1(server.name.encode(), usedforsecurity=False).hexdigest()
    server.command("CLUSTERX", "SETNODEID", node_id)


def versions(servers: list[Server]) -> list[int]:
    return [int(server.command("CLUSTERX", "VERSION")) for server in servers]


def wait_renewals(server: Server, count: int) -> None:
    goal = server.lease()["lease_renewals"] + count
    wait_until(lambda: server.lease()["lease_renewals"] >= goal, "heartbeats")


def test_restart_resumes_the_primary_without_closing_it(
    servers: list[Server], store: tenure.Node
) -> None:
    a = servers[0]
    give_id(a)
    for _ in range(2):
        before = a.lease()["lease_grants"] + a.lease()["lease_renewals"]
        with Controller(addresses(servers), scaled(30), node=store):
            wait_until(
                lambda n=before: a.lease()["lease_grants"] + a.lease()["lease_renewals"] > n,
                "a heartbeat",
            )
            assert wait_until(lambda: primary_of(servers), "a primary") is a
            assert (a.lease()["lease_epoch"], a.lease()["lease_losses"]) == (4, 0)
            wait_until(lambda: versions(servers) == [3, 3, 3], "the heartbeats' version")


@pytest.mark.suite("variants")
def test_successor_waits_for_a_longer_lease_of_the_previous_controller(
    servers: list[Server], store: tenure.Node
) -> None:
    a, ttl = servers[0], scaled(2.0)
    with Controller(addresses(servers), 3 * ttl, node=store):
        wait_until(lambda: primary_of(servers), "a primary")
    with Controller(addresses(servers), ttl, node=store, reachable=lambda name: name != "a"):
        wait_until(lambda: primary_of(servers, "bc"), "a successor")
        assert primary_of([a]) is None


def test_primary_that_has_lost_its_disk_is_replaced(
    servers: list[Server], store: tenure.Node
) -> None:
    with Controller(addresses(servers), scaled(4.0), node=store) as controller:
        old = wait_until(lambda: primary_of(servers), "a primary")
        wait_renewals(old, 1)
        old.command("SET", "key", "kept")
        wait_until(lambda: len({server.position() for server in servers}) == 1, "replication")
        old.kill()
        shutil.rmtree(old.directory / "data")
        old.start()
        new = wait_until(lambda: primary_of(servers), "a primary")
        assert new.command("GET", "key") == b"kept"
        assert controller.promotions


@pytest.mark.suite("variants")
def test_restarted_controller_replaces_a_primary_that_has_lost_its_disk(
    servers: list[Server], store: tenure.Node
) -> None:
    with Controller(addresses(servers), scaled(4.0), node=store):
        old = wait_until(lambda: primary_of(servers), "a primary")
        wait_renewals(old, 1)
        old.command("SET", "key", "kept")
        wait_until(lambda: len({server.position() for server in servers}) == 1, "replication")
    old.kill()
    shutil.rmtree(old.directory / "data")
    old.start()
    with Controller(addresses(servers), scaled(4.0), node=store):
        assert wait_until(lambda: primary_of(servers), "a primary").command("GET", "key") == b"kept"


def test_lost_store_needs_an_operator(servers: list[Server]) -> None:
    a, b, _ = servers
    for server in (a, b):
        server.command("CLUSTERX", "SETNODEID", server.id)
        server.set_nodes(7, (b, "master"), (a, "slave"))
    b.grant_lease(epoch=8, ttl_ms=300_000)
    b.command("SET", "key", "kept")
    b.kill()
    b.start()
    log: list[str] = []
    # With a quorum of one, the controller would promote c if only c answered in time.
    with Controller(addresses(servers), scaled(1.0), replicas_ack=1, log=log.append):
        wait_until(lambda: any("cannot promote" in line for line in log), "the refusal")
        wait_until(lambda: any("b knows version 7" in line for line in log), "the reason")
    assert versions(servers) == [7, 7, -1]
    assert primary_of(servers) is None
    with Controller(addresses(servers), scaled(2.0), replicas_ack=1, min_version=20):
        wait_until(lambda: min(versions(servers)) >= 20, "the operator's version")
        wait_until(lambda: primary_of(servers), "a primary")


@pytest.mark.parametrize("problem", ["a knows version 9", "gate.ttl_max_ms"])
def test_problem_that_no_failover_cures_is_reported(
    start_server: StartServer, store: tenure.Node, problem: str
) -> None:
    is_stale = "version" in problem
    a = start_server("a", [] if is_stale else ["gate.ttl_max_ms=200"])
    b = start_server("b", has_controller=True)
    give_id(a)
    if is_stale:
        a.set_nodes(9, (a, "master"))
    log: list[str] = []
    ttl = scaled(4.0)
    with Controller(addresses([a, b]), ttl, node=store, log=log.append):
        wait_until(lambda: any(problem in line for line in log), "the report")
        # A controller that took these replies for failures would give up after half a TTL.
        end = time.monotonic() + 0.75 * ttl
        wait_until(lambda: time.monotonic() > end, "several heartbeats")
        assert "gave a up" not in log
        wait_until(lambda: versions([a, b]) == [9 if is_stale else 3, 3], "the topology")
    assert primary_of([a, b]) is None


@pytest.mark.suite("variants")
def test_heartbeats_wait_for_no_other_server_and_not_for_the_store(
    servers: list[Server], store: tenure.Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_stalled, released = threading.Event(), threading.Event()

    def stall(*_: object, **__: object) -> None:
        is_stalled.set()
        released.wait()

    def reachable(name: str) -> bool:
        return name == "a" or released.wait()

    with contextlib.ExitStack() as stack:
        ttl = scaled(10.0)
        stack.enter_context(Controller(addresses(servers), ttl, node=store, reachable=reachable))
        stack.callback(released.set)
        wait_until(lambda: primary_of(servers), "a primary")
        monkeypatch.setattr(tenure.Granter, "heartbeat", stall)
        assert is_stalled.wait(LIMIT)
        wait_renewals(servers[0], 1)


@pytest.mark.suite("variants")
def test_cluster_client_leaves_a_primary_that_is_cut_off(
    servers: list[Server], store: tenure.Node
) -> None:
    cut_off: set[str] = set()
    with Controller(
        addresses(servers), scaled(2.0), node=store, reachable=lambda name: name not in cut_off
    ):
        first = wait_until(lambda: primary_of(servers), "a primary")
        wait_until(lambda: len(set(versions(servers))) == 1, "the topology")
        with redis.RedisCluster(first.host, first.port, socket_timeout=LIMIT) as client:
            cut_off.add(first.name)
            wait_until(lambda: primary_of(servers, "abc".replace(first.name, "")), "a successor")

            def writes() -> bool:
                with contextlib.suppress(redis.RedisError):
                    return bool(client.set("key", "1"))
                return False

            wait_until(writes, "the client to follow")
    assert first.command("KEYS", "key") == []


@pytest.mark.suite("slow")
def test_controller_fails_over_and_persists_its_leases(
    cluster: tuple[list[Server], Program],
) -> None:
    servers, program = cluster
    first = wait_until(lambda: primary_of(servers), "a primary")
    epoch = first.lease()["lease_epoch"]
    others = "abc".replace(first.name, "")
    followers = [server for server in servers if server is not first]
    wait_until(lambda: all(s.replication()["role"] == "slave" for s in followers), "replicas")
    with first.client() as client:
        client.set("key", "replicated")
    wait_until(lambda: all(s.sequence() == first.sequence() for s in followers), "replication")
    first.kill()
    second = wait_until(lambda: primary_of(servers, others), "another primary")
    with second.client() as client:
        assert client.get("key") == b"replicated"
        assert int(client.execute_command("LASTEPOCH")) == 0
    after = second.lease()["lease_epoch"]
    assert after > epoch
    # The restarted controller resumes the stored primary in its epoch.
    program.kill()
    starts = program.log().count("renewing ")
    program.start()
    wait_until(lambda: program.log().count("renewing ") > starts, "the restart")
    renewed = [line for line in program.log().splitlines() if line.startswith("renewing ")]
    assert renewed[starts] == renewed[starts - 1]
    third = wait_until(lambda: primary_of(servers, others), "its writes")
    wait_renewals(third, 1)
    # The killed server rejoins as a replica of the current primary.
    first.start()
    wait_until(
        lambda: first.replication()["role"] == "slave" and first.sequence() >= third.sequence(),
        "replication",
    )


@pytest.mark.suite("variants")
def test_cluster_clients_follow(cluster: tuple[list[Server], Program]) -> None:
    servers, _ = cluster
    first = wait_until(lambda: primary_of(servers), "a primary")
    replica = next(server for server in servers if server is not first)
    wait_until(lambda: replica.replication()["role"] == "slave", "a replica")
    # MOVED sends redis-cli to the primary, whose response it prints.
    cli = subprocess.run(
        ["redis-cli", "-c", "-p", str(replica.port), "SET", "by", "redis-cli"],
        capture_output=True,
        check=False,
        timeout=LIMIT,
    )
    assert cli.stdout.strip().endswith(b"OK"), cli
    with redis.RedisCluster(host="127.0.0.1", port=replica.port, socket_timeout=LIMIT) as client:
        assert client.get("by") == b"redis-cli"
        assert client.get_node_from_key("by").port == first.port
        client.set("before", "1")
        wait_until(lambda: all(s.sequence() == first.sequence() for s in servers), "replication")
        first.kill()
        rest = "abc".replace(first.name, "")
        wait_until(lambda: primary_of(servers, rest), "another primary")

        def sees_the_new_primary() -> bool:
            try:
                return bool(client.set("after", "1"))
            except (redis.RedisError, OSError):
                return False

        wait_until(sees_the_new_primary, "the client to follow")
        assert client.get("before") == b"1"
    shards = replica.command("CLUSTER", "SHARDS")
    assert len([shard for shard in shards if shard]) >= 1
    first.start()
