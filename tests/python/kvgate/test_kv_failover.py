"""A replica group of kvgate servers loses nothing that its mode promises.

The tests also check that a stale or empty server never overwrites the good copy.
"""

from __future__ import annotations

import contextlib
import itertools
import shutil
import socket
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
import redis
from elected import NAMES, Client, Trio
from history import lost, split_brain
from kvgate import Server, free_port

import tenure
from machine import injected
from waiting import LIMIT, scaled, scaled_ms, wait_until

pytestmark = [pytest.mark.suite("integration"), pytest.mark.usefixtures("binary")]

GROUP = "kv"
# A process that is descheduled for a few seconds must keep its lease and stay in sync.
LEASE_TTL_MS = scaled_ms(6_000)
NODE_SETTINGS = [f"session_ttl_ms={LEASE_TTL_MS}", "gate.refresh_window_ms=10000"]
GROUP_SETTINGS = {
    "lease_ttl": LEASE_TTL_MS / 1_000,
    "lag_limit": scaled(5),
    "switchover_timeout": scaled(30),
}
SETTINGS = {
    "cluster_enabled": "no",
    "master_lease_mode": "disabled",
    "replica_ack_timeout_ms": str(scaled_ms(20_000)),
    "shards_wait_ms": str(scaled_ms(60_000)),
}
BOTH_MODES = pytest.mark.parametrize(
    "mode", ["sync", pytest.param("async", marks=pytest.mark.suite("slow"))]
)


class Deployment:
    """Servers whose ledger runs in the test's process, so that it outlives all of them."""

    def __init__(self, directory: Path, ledger: tenure.Node, address: str) -> None:
        self.directory = directory
        self.address = address
        self.operator = ledger
        self.servers: dict[str, Server] = {}

    def server(self, name: str, node_id: str = "", **settings: str) -> Server:
        """Returns a new server that is not running yet. By default it is a replica of the group."""
        node = [f"node_id={node_id or name}", f"connect={self.address}", *NODE_SETTINGS]
        settings = {**SETTINGS, **(settings or {"replica_group": GROUP})}
        self.servers[name] = Server(self.directory / name, name, node, **settings)
        return self.servers[name]

    def standalone(self, name: str) -> Server:
        """Starts a server that uses no cluster. ``server(name)`` takes over its data later."""
        settings = {"cluster_enabled": "no", "master_lease_mode": "disabled"}
        self.servers[name] = Server(self.directory / name, name, **settings)
        return self.servers[name].start()

    def register(self, *servers: Server) -> None:
        for server in servers:
            server.start()
        names = {server.name for server in servers}
        wait_until(
            lambda: (
                names <= {node["name"] for node in self.operator.servers.list() if node["alive"]}
            )
        )

    def create(self, mode: str, names: Sequence[str] = ("a", "b")) -> list[Server]:
        """Creates the group. Returns its servers once they are in sync, with the primary first."""
        self.register(*map(self.server, names))
        self.operator.groups.create(
            GROUP, names, primary=names[0], mode=mode, min_in_sync=1, **GROUP_SETTINGS
        )
        self.wait_in_sync()
        return [self.servers[name] for name in names]

    def group(self) -> Any:
        return self.operator.groups.status(GROUP)

    def replica(self, name: str) -> Any:
        return next(replica for replica in self.group()["replicas"] if replica["node"] == name)

    def wait_in_sync(self) -> Server:
        """Waits until all replicas are in sync and have the primary's log. Returns the primary."""

        def primary() -> Server | None:
            group = self.group()
            replicas = group["replicas"]
            if not group["primary"] or not all(r["in_sync"] and r["proven"] for r in replicas):
                return None
            ends = {self.servers[replica["node"]].position() for replica in replicas}
            is_equal = [end.epoch for end in ends] == [group["epoch"]]
            return self.servers[group["primary"]] if is_equal else None

        return wait_until(primary, "all replicas to be in sync")

    def wait_blocked(self, name: str, problem: str) -> None:
        """Waits until a restarted server has reported, and the election still cannot finish."""

        def is_blocked() -> bool:
            group, replica = self.group(), self.replica(name)
            has_reported = replica["alive"] and not replica["proven"]
            return has_reported and not group["primary"] and problem in str(group["problems"])

        wait_until(is_blocked, f"the problem {problem!r}")
        with pytest.raises(redis.ResponseError, match="not a primary"):
            self.servers[name].command("PSYNC", 1, "-", 1)

    def assert_everywhere(self, keys: set[str]) -> None:
        """Asserts that the group becomes healthy, and that every replica has the keys."""
        self.wait_in_sync()
        for replica in self.group()["replicas"]:
            assert not keys - keys_of(self.servers[replica["node"]]), replica["node"]


@pytest.fixture
def deployment(tmp_path: Path) -> Iterator[Deployment]:
    address = f"127.0.0.1:{free_port()}"
    with tenure.Node(
        node_id="ledger",
        data_dir=tmp_path / "ledger",
        listen=address,
        peers={"ledger": address},
        request_timeout=LIMIT,
    ) as ledger:
        ledger.wait_ready(timeout=LIMIT)
        servers = Deployment(tmp_path, ledger, address)
        yield servers
        for server in servers.servers.values():
            server.kill()


def write(server: Server, prefix: str, count: int = 50) -> set[str]:
    """Writes keys, and returns them once all are acknowledged."""
    keys = {f"{prefix}:{number}" for number in range(count)}
    with server.client() as client:
        for key in keys:
            client.set(key, "1")
    return keys


def keys_of(server: Server) -> set[str]:
    """Returns the keys in a server's own database, whatever its role."""
    return {key.decode() for key in server.command("KEYS", "*")}


def kill_together(*servers: Server) -> None:
    """Kills servers, none of which can react to the exit of another."""
    for server in servers:
        server.freeze()
    for server in servers:
        server.kill()


def back_up(server: Server, backup: Path) -> None:
    """Copies a running server's database, like a snapshot of its volume."""
    server.freeze()
    shutil.copytree(server.database, backup)
    server.thaw()


def restore(server: Server, backup: Path) -> None:
    shutil.rmtree(server.database, ignore_errors=True)
    shutil.copytree(backup, server.database)


class Writers:
    """Clients that follow redirects, and write two new keys with each script."""

    def __init__(self, servers: Sequence[Server]) -> None:
        self.servers = {server.port: server for server in servers}
        self.acknowledged: list[str] = []
        self.errors: list[redis.RedisError] = []
        self._numbers = itertools.count()
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._run, daemon=True) for _ in range(2)]

    def _run(self) -> None:
        with contextlib.ExitStack() as stack:
            clients = {port: stack.enter_context(s.client()) for port, s in self.servers.items()}
            port = next(iter(clients))
            while not self._stop.wait(0.002):
                keys = [f"{next(self._numbers)}:{part}" for part in "xy"]
                script = [word for key in keys for word in (3, "SET", key, "1")]
                try:
                    clients[port].execute_command("EVALWRITES", len(keys), *script)
                except redis.exceptions.MovedError as moved:
                    port = moved.port
                except redis.RedisError as error:
                    self.errors.append(error)
                else:
                    self.acknowledged += keys

    def work(self, count: int = 20) -> None:
        """Waits until ``count`` more keys are acknowledged."""
        goal = len(self.acknowledged) + count
        wait_until(lambda: len(self.acknowledged) >= goal, "acknowledged writes")

    def __enter__(self) -> Writers:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join(LIMIT)


# -- Switchovers -----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("mode", "count"),
    [
        ("async", 4),
        ("sync", 2),
        pytest.param("async", 200, marks=[pytest.mark.suite("slow"), pytest.mark.timeout(900)]),
    ],
)
def test_switchover_to_a_lagging_replica_loses_nothing(
    deployment: Deployment, mode: str, count: int
) -> None:
    servers = deployment.create(mode)
    for server in servers:
        server.command("DEBUG", "REPLICATION-DELAY", 100)
    with Writers(servers) as writers:
        for successor in itertools.islice(itertools.cycle("ba"), count):
            writers.work()
            wait_until(lambda name=successor: deployment.replica(name)["in_sync"])
            assert (
                deployment.operator.groups.switchover(GROUP, successor, timeout=LIMIT) == successor
            )
        writers.work()
    assert not writers.errors, "requests are parked or redirected"
    primary = deployment.wait_in_sync()
    for server in servers:
        assert keys_of(server) == set(writers.acknowledged), "no write is lost or half applied"
    (replica,) = (server for server in servers if server is not primary)
    assert replica.replication()["full_syncs"] == 0, "a demoted primary's log is a prefix"


def test_pooled_client_is_redirected_by_the_former_primary(deployment: Deployment) -> None:
    primary, replica = deployment.create("async")
    with socket.create_connection(("127.0.0.1", primary.port), LIMIT) as pooled:
        replies = pooled.makefile("rb")
        pooled.sendall(b"SET k 1\r\n")
        assert replies.readline() == b"+OK\r\n"
        deployment.operator.groups.switchover(GROUP, replica.name, timeout=LIMIT)
        pooled.sendall(b"SET k 2\r\n")
        assert replies.readline().endswith(f" 127.0.0.1:{replica.port}\r\n".encode())


def test_sigterm_switches_over_after_the_replica_has_caught_up(deployment: Deployment) -> None:
    primary, replica = deployment.create("async")
    replica.command("DEBUG", "REPLICATION-DELAY", 500)
    keys = write(primary, "k")
    assert primary.stop() == 0
    wait_until(lambda: deployment.group()["primary"] == replica.name)
    assert keys_of(replica) == keys


# -- Failovers -------------------------------------------------------------------------------------


def test_failover_preserves_acknowledged_writes(tmp_path: Path) -> None:
    with Trio(tmp_path, LEASE_TTL_MS, tenure_settings=NODE_SETTINGS) as trio:
        first = trio.wait_primary(NAMES)
        trio.wait_in_sync()
        with Client(trio, 0) as client:
            wait_until(lambda: len(client.acknowledged) > 50, "load")
            trio.servers[first].kill()
            second = trio.wait_primary([name for name in NAMES if name != first])
            before = len(client.acknowledged)
            wait_until(lambda: len(client.acknowledged) > before + 50, "load on the new primary")
        keys = {each.key for each in client.acknowledged}
        assert trio.keys_on(second, client.acknowledged) == keys
        # The killed server comes back as a replica with the same data.
        returned = trio.servers[first].start()
        trio.wait_in_sync()
        assert trio.keys_on(first, client.acknowledged) == keys
        with pytest.raises(redis.exceptions.MovedError):
            returned.command("SET", "key", "1")
        with redis.RedisCluster(returned.host, returned.port) as cluster:
            assert cluster.set("key", "1")
        with trio.servers[second].client() as client:
            wait_until(lambda: len(client.cluster("NODES")) == len(NAMES), "the primary's peers")


@pytest.mark.suite("slow")
def test_killed_leader_and_paused_primary_lose_nothing(tmp_path: Path) -> None:
    with Trio(tmp_path, LEASE_TTL_MS, tenure_settings=NODE_SETTINGS) as trio:
        trio.wait_in_sync()
        with Client(trio, 0) as client:

            def work() -> None:
                goal = len(client.acknowledged) + 50
                wait_until(lambda: len(client.acknowledged) > goal, "load")

            work()
            leader = trio.servers[trio.wait_leader(NAMES)]
            leader.kill()
            work()
            leader.start()
            trio.wait_in_sync()

            old = trio.servers[trio.wait_primary(NAMES)]
            with old.client() as queued:
                queued.ping()
                old.freeze()
                queued.connection.send_command("SET", "queued", "1")
                new = trio.wait_primary([name for name in NAMES if name != old.name])
                work()
                old.thaw()
                with pytest.raises(redis.ResponseError):
                    queued.connection.read_response()
            trio.wait_in_sync()
        assert not lost(client.acknowledged, trio.keys_on(new, client.acknowledged))
        assert not split_brain(client.acknowledged)


def test_slow_command_on_a_replica_does_not_delay_a_failover(deployment: Deployment) -> None:
    primary, replica = deployment.create("async")
    with socket.create_connection(("127.0.0.1", replica.port), LIMIT) as slow:
        # The command outlasts the test.
        slow.sendall(b"DEBUG SLEEP 600\r\n")
        primary.kill()
        wait_until(lambda: deployment.group()["primary"] == replica.name)
    replica.kill()


@pytest.mark.suite("slow")
def test_async_failover_elects_the_furthest_replica(deployment: Deployment) -> None:
    primary, behind, ahead = deployment.create("async", ("a", "b", "c"))
    behind.command("DEBUG", "REPLICATION-DELAY", 3_600_000)
    keys = write(primary, "k")
    wait_until(lambda: keys_of(ahead) == keys)
    primary.kill()
    wait_until(lambda: deployment.group()["primary"] == ahead.name)
    behind.command("DEBUG", "REPLICATION-DELAY", 0)
    primary.start()
    deployment.assert_everywhere(keys)


@BOTH_MODES
def test_replica_that_returns_first_with_an_empty_disk_is_not_elected(
    deployment: Deployment, mode: str
) -> None:
    primary, replica = deployment.create(mode)
    keys = write(primary, "k")
    kill_together(primary, replica)
    shutil.rmtree(replica.database)
    replica.start()
    deployment.wait_blocked(replica.name, "waiting for the log position of a")
    primary.start()
    deployment.assert_everywhere(keys)


@BOTH_MODES
def test_primary_that_returns_with_an_old_disk_is_not_elected(
    deployment: Deployment, tmp_path: Path, mode: str
) -> None:
    primary, replica = deployment.create(mode)
    keys = write(primary, "old", 1)
    back_up(primary, tmp_path / "backup")
    keys |= write(primary, "new")
    deployment.wait_in_sync()
    kill_together(primary, replica)
    restore(primary, tmp_path / "backup")
    primary.start()
    replica.start()
    wait_until(lambda: deployment.group()["primary"] == replica.name)
    deployment.assert_everywhere(keys)


def test_clone_of_a_running_replica_is_rejected(deployment: Deployment, tmp_path: Path) -> None:
    primary, replica = deployment.create("sync")
    keys = write(primary, "old", 10)
    back_up(replica, tmp_path / "backup")
    keys |= write(primary, "new")
    clone = deployment.server("clone", node_id=replica.name)
    restore(clone, tmp_path / "backup")
    position = clone.start().position()
    wait_until(lambda: "cannot register" in clone.log_text())
    primary.kill()
    wait_until(lambda: deployment.group()["primary"] == replica.name)
    keys |= write(replica, "later", 10)
    primary.start()
    deployment.assert_everywhere(keys)
    assert (clone.position(), clone.replication()["master_port"]) == (position, 0), "detached"


@pytest.mark.suite("slow")
def test_accepted_loss_replaces_a_longer_log(deployment: Deployment, tmp_path: Path) -> None:
    primary, replica = deployment.create("sync")
    kept = write(primary, "kept", 5)
    back_up(replica, tmp_path / "backup")
    write(primary, "lost")
    kill_together(primary, replica)
    restore(replica, tmp_path / "backup")
    replica.start()
    deployment.wait_blocked(replica.name, "waiting for the log position of a")
    assert (
        deployment.operator.groups.accept_loss(GROUP, replica.name, timeout=LIMIT) == replica.name
    )
    primary.start()
    deployment.wait_in_sync()
    assert keys_of(primary) == keys_of(replica) == kept


@pytest.mark.suite("faults")  # attaching strace to a running process may need root
def test_primary_with_a_failed_disk_steps_down(deployment: Deployment, tmp_path: Path) -> None:
    primary, replica = deployment.create("sync")
    keys = write(primary, "k")
    assert primary.process is not None
    with (
        injected(primary.process.pid, "fdatasync,fsync", "error=EIO", tmp_path / "strace"),
        pytest.raises(redis.ResponseError, match="write failed"),
    ):
        primary.command("SET", "key", "1")
    wait_until(lambda: deployment.group()["primary"] == replica.name)
    assert keys <= keys_of(replica)
    wait_until(lambda: "Input/output error" in str(deployment.replica(primary.name)["errors"]))


def test_replica_reports_its_priority_and_an_unreachable_primary(deployment: Deployment) -> None:
    deployment.register(
        deployment.server("a", replica_group=GROUP, advertise_address="127.0.0.1:1"),
        deployment.server("b", replica_group=GROUP, priority="0"),
    )
    deployment.operator.groups.create(
        GROUP, ["a", "b"], primary="a", mode="async", **GROUP_SETTINGS
    )
    assert [deployment.replica(name)["priority"] for name in "ab"] == [100, 0]
    wait_until(lambda: deployment.replica("b")["link_down"])


# -- Existing data ---------------------------------------------------------------------------------


def test_existing_primary_is_adopted_with_its_replicas(deployment: Deployment) -> None:
    old = [deployment.standalone(name) for name in "abc"]
    for server in old[1:]:
        server.command("REPLICAOF", old[0].host, old[0].port)
    keys = write(old[0], "k")
    wait_until(lambda: all(keys_of(server) == keys for server in old))
    for server in old:
        assert server.stop() == 0
        server.log.unlink()  # The log contains the old process's port.
    _, *replicas = deployment.create("async", ("a", "b", "c"))
    deployment.assert_everywhere(keys)
    assert [replica.replication()["full_syncs"] for replica in replicas] == [0, 0]


def test_server_with_its_own_data_is_not_taken_as_a_spare(deployment: Deployment) -> None:
    keys = {}
    for name in ("first", "other"):
        old = deployment.standalone(name)
        keys[name] = write(old, name)
        assert old.stop() == 0
        old.log.unlink()  # The log contains the old process's port.
    deployment.register(*(deployment.server(name, shards="yes") for name in keys))
    deployment.operator.shards().define()
    deployment.operator.groups.create(GROUP, ["first"], primary="first", size=2, **GROUP_SETTINGS)
    deployment.wait_in_sync()
    # The group has been looking for a second replica, and takes only an empty one.
    deployment.register(deployment.server("spare", shards="yes"))
    wait_until(lambda: len(deployment.group()["replicas"]) == 2)
    assert {replica["node"] for replica in deployment.group()["replicas"]} == {"first", "spare"}
    deployment.assert_everywhere(keys["first"])
    assert deployment.servers["other"].stop() == 0
    deployment.servers["other"].log.unlink()
    assert keys_of(deployment.standalone("other")) == keys["other"]


# -- Commands --------------------------------------------------------------------------------------


def test_manual_role_changes_are_rejected(deployment: Deployment) -> None:
    server = deployment.server("a", replica_group=GROUP, cluster_enabled="yes").start()
    for words in (
        ("SLAVEOF", "NO", "ONE"),
        ("CLUSTERX", "SETNODEID", server.id),
        ("CLUSTERX", "SETNODES", "x", 99),
        ("CLUSTERX", "HEARTBEAT", server.id, 10_000, 0),
        ("APPLYBATCH", "x"),
    ):
        with pytest.raises(redis.ResponseError, match="Tenure manages this server's group"):
            server.command(*words)


def test_flushall_is_replicated_and_keeps_the_epoch(deployment: Deployment) -> None:
    primary, replica = deployment.create("sync")
    write(primary, "k", 5)
    epoch = primary.position().epoch
    with pytest.raises(redis.ReadOnlyError):
        replica.command("FLUSHALL")
    assert primary.command("FLUSHALL")
    assert keys_of(primary) == keys_of(replica) == set()
    replica.kill()
    assert replica.start().position().epoch == epoch
