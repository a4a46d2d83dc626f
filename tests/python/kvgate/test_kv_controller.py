"""kvgate's example controller, and cluster clients that follow its failovers."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import redis
from kvgate import ROOT, Server

from waiting import LIMIT, scaled, wait_until

pytestmark = pytest.mark.suite("integration")

StartServer = Callable[..., Server]
PROGRAM = ROOT / "examples/kvgate/controller.py"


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
def cluster(start_server: StartServer, tmp_path: Path) -> Iterator[tuple[list[Server], Program]]:
    servers = [start_server(name) for name in "abc"]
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
    # The restarted controller waits for the leases it issued to expire, and uses a higher epoch.
    program.kill()
    program.start()
    third = wait_until(
        lambda: next((s for s in servers if s.process and s.lease()["lease_epoch"] > after), None),
        "a new epoch",
    )
    wait_until(lambda: primary_of([third]), "its writes")
    promoted = "promoted "
    wait_until(lambda: program.log().count(promoted) >= 3, "the log")
    # Each promotion follows one of the controller's two starts, or an unreachable primary.
    log = program.log()
    assert log.count(promoted) <= 2 + log.count("has been unreachable"), log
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
