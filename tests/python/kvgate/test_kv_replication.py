"""Replication of the kvgate server: replicas follow the primary's log and reject earlier epochs."""

from __future__ import annotations

import contextlib
import re
import socket
import threading
import urllib.request
from collections.abc import Callable
from pathlib import Path

import pytest
import redis
from kvgate import BLOCKED, UNCERTAIN, Server, free_port

from machine import injected
from waiting import LIMIT, scaled_ms, wait_until

pytestmark = pytest.mark.suite("variants")

StartServer = Callable[..., Server]


def follow(replica: Server, primary: Server) -> None:
    replica.command("SLAVEOF", "127.0.0.1", primary.port)


def caught_up(replica: Server, primary: Server) -> bool:
    return (
        replica.sequence() == primary.sequence()
        and replica.replication()["master_link_status"] == "up"
    )


def feeds(primary: Server) -> tuple[object, ...]:
    """Returns the number of a primary's replicas, and the first one's state, port and lag."""
    info = primary.replication()
    first = info.get("slave0", {})
    return info["connected_slaves"], first.get("state"), first.get("port"), first.get("lag")


@pytest.fixture
def pair(start_server: StartServer) -> tuple[Server, Server]:
    """A primary that holds the lease in epoch 1, and its replica."""
    primary, replica = start_server("m"), start_server("r")
    primary.grant_lease(epoch=1)
    follow(replica, primary)
    wait_until(lambda: caught_up(replica, primary), "replication")
    return primary, replica


def test_replication_streams_writes_and_reports_lag(pair: tuple[Server, Server]) -> None:
    primary, replica = pair
    with primary.client() as client:
        for number in range(500):
            client.set(f"k{number}", number)
        client.execute_command("MULTI")
        client.hset("{h}", "f", "v")
        client.execute_command("EXEC")
    wait_until(lambda: caught_up(replica, primary), "replication")
    info = replica.replication()
    assert (info["role"], info["slave_lag"], info["full_syncs"]) == ("slave", 0, 0)
    assert info["log_epoch"] == 1
    online = (1, "online", replica.port)
    wait_until(lambda: feeds(primary) == (*online, 0), "the replica's confirmation")
    with replica.client() as client:
        client.readonly()
        assert client.get("k499") == b"499"
        assert client.hget("{h}", "f") == b"v"
    # A paused replica falls behind, and later catches up from where it stopped.
    replica.freeze()
    with primary.client() as client:
        client.set("more", "1")
    wait_until(lambda: feeds(primary) == (*online, 1), "the lag")
    replica.thaw()
    wait_until(lambda: caught_up(replica, primary), "replication")


def test_restarted_replica_resumes_without_a_full_sync(pair: tuple[Server, Server]) -> None:
    primary, replica = pair
    replica.kill()
    with primary.client() as client:
        client.set("key", "while it was away")
    replica.start()
    follow(replica, primary)
    wait_until(lambda: caught_up(replica, primary), "replication")
    assert replica.replication()["full_syncs"] == 0
    with replica.client() as client:
        assert client.get("key") == b"while it was away"


@pytest.mark.suite("faults")  # attaching strace to a running process may need root
def test_batches_share_the_syncs_of_a_slow_disk(start_server: StartServer, tmp_path: Path) -> None:
    """A replica that synced each batch would fall behind a primary that uses group commit."""
    primary, replica = start_server("m"), start_server("r", sync_writes="yes")
    assert replica.process is not None
    primary.grant_lease(epoch=1)
    follow(replica, primary)
    wait_until(lambda: caught_up(replica, primary), "replication")
    log = tmp_path / "strace"
    with (
        injected(replica.process.pid, "fdatasync,fsync", "delay_enter=50000", log) as syncs,
        primary.client() as client,
    ):
        pipeline = client.pipeline(transaction=False)
        for number in range(1_000):
            pipeline.set(f"k{number}", number)
        pipeline.execute()
        confirmed = (1, "online", replica.port, 0)
        wait_until(lambda: feeds(primary) == confirmed, "the replica's confirmation")
        assert 0 < syncs.count < 500


def test_diverged_log_triggers_a_full_sync(start_server: StartServer) -> None:
    a, b = start_server("a"), start_server("b")
    a.grant_lease(epoch=1)
    with a.client() as client:
        for number in range(50):
            client.set(f"a{number}", "x" * 1000)
    b.grant_lease(epoch=2)
    with b.client() as client:
        client.set("b", "1")
    follow(a, b)
    wait_until(
        lambda: a.replication()["full_syncs"] == 1 and caught_up(a, b), "the full synchronisation"
    )
    with a.client() as client:
        assert client.get("b") == b"1"
        assert client.get("a0") is None
    assert a.replication()["log_epoch"] == 2
    # From there on the replica follows the log, also after a restart.
    with b.client() as client:
        client.set("b", "2")
    wait_until(lambda: caught_up(a, b), "replication")
    a.kill()
    a.start()
    follow(a, b)
    wait_until(lambda: caught_up(a, b), "replication")
    assert a.replication()["full_syncs"] == 0
    assert not list(Path(a.directory).glob("data/snapshot-*"))
    wait_until(lambda: not list(Path(b.directory).glob("data/snapshot-*")), "the removal")


def test_stale_primary_is_rejected_across_restarts(start_server: StartServer) -> None:
    old, new, replica = start_server("old"), start_server("new"), start_server("r")
    old.grant_lease(epoch=4)
    new.grant_lease(epoch=5)
    follow(replica, new)
    wait_until(lambda: caught_up(replica, new), "replication")
    sequence = replica.sequence()
    for restarted in (False, True):
        if restarted:
            replica.kill()
            replica.start()
        follow(replica, old)
        with old.client() as client:
            client.set("late", "1")
        wait_until(lambda: replica.replication()["rejected_for_epoch"] > 0, "the rejection")
        wait_until(lambda: "is behind the local log" in replica.log_text(), "the log line")
        assert replica.sequence() == sequence
        assert replica.replication()["log_epoch"] == 5


def test_primary_with_a_shorter_log_is_rejected(start_server: StartServer) -> None:
    """A replica rejects a server of the same epoch whose log is shorter than its own.

    Otherwise it would drop writes that the other one has not received.
    """
    primary, ahead, short = start_server("m"), start_server("r1"), start_server("r2")
    primary.grant_lease(epoch=3)
    follow(short, primary)
    wait_until(lambda: caught_up(short, primary), "replication")
    short.command("SLAVEOF", "NO", "ONE")
    follow(ahead, primary)
    with primary.client() as client:
        client.set("key", "acknowledged")
    wait_until(lambda: caught_up(ahead, primary), "replication")
    follow(ahead, short)
    wait_until(lambda: ahead.replication()["rejected_for_epoch"] > 0, "the rejection")
    with ahead.client() as client:
        client.readonly()
        assert client.get("key") == b"acknowledged"


def test_replica_does_not_serve_replication(
    pair: tuple[Server, Server], start_server: StartServer
) -> None:
    primary, replica = pair
    with pytest.raises(redis.ResponseError, match="not a primary"):
        replica.command("PSYNC", 2, "-", 1)
    second = start_server("r2")
    follow(second, primary)
    wait_until(lambda: caught_up(second, primary), "replication")
    wait_until(lambda: primary.replication()["connected_slaves"] == 2, "both replicas")
    # A role change disconnects the replicas.
    follow(primary, replica)
    wait_until(lambda: second.replication()["master_link_status"] == "down", "the disconnect")


def test_a_write_is_acknowledged_only_with_enough_replicas(pair: tuple[Server, Server]) -> None:
    primary, replica = pair
    with primary.client() as client:
        client.config_set("min-replicas-ack", "1")
        client.config_set("replica-ack-timeout-ms", scaled_ms(30_000))
        assert client.set("key", "1")
        with replica.client() as reader:
            reader.readonly()
            assert reader.get("key") == b"1", "an acknowledged write is on the replica"
        client.config_set("replica-ack-timeout-ms", "300")
        replica.freeze()
        with pytest.raises(redis.ResponseError, match=rf"^{UNCERTAIN} .*too few replicas"):
            client.set("key", "2")
        replica.thaw()
        client.config_set("replica-ack-timeout-ms", scaled_ms(30_000))
        assert client.set("key", "3")


class RawReplica:
    """The replica's side of the protocol, with acknowledgements controlled by the test."""

    def __init__(self, primary: Server, *request: object) -> None:
        self.socket = socket.create_connection((primary.host, primary.port), LIMIT)
        self.reader = self.socket.makefile("rb")
        self.send("PSYNC", *request)

    def send(self, *words: object) -> None:
        parts = [str(word).encode() for word in words]
        self.socket.sendall(
            b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(p), p) for p in parts)
        )

    def frame(self) -> list[bytes]:
        count = int(self.reader.readline()[1:])
        return [self.reader.read(int(self.reader.readline()[1:]) + 2)[:-2] for _ in range(count)]

    def close(self) -> None:
        self.reader.close()
        self.socket.close()


def test_duplicate_connections_count_as_one_replica(server: Server) -> None:
    server.grant_lease(epoch=1)
    first = RawReplica(server, 0, "-", 7777)
    what, epoch, sequence, name = first.frame()
    assert (what, int(epoch), int(sequence)) == (b"snapshot", 1, server.sequence())
    while first.frame()[0] != b"end":
        pass
    first.close()
    follow_on = (int(sequence) + 1, f"snapshot:{name.decode()}")
    same = [RawReplica(server, *follow_on, 7777) for _ in range(2)]
    other = RawReplica(server, *follow_on, 8888)
    for replica in (same[1], other):
        assert replica.frame() == [b"continue"]
    with server.client() as client:
        client.config_set("min-replicas-ack", "2")
        client.config_set("replica-ack-timeout-ms", "500")
        for replica in same:
            with contextlib.suppress(OSError):  # the first one was disconnected
                replica.send("ACK", int(sequence) + 100, 1)
        with pytest.raises(redis.ResponseError, match="too few replicas"):
            client.set("key", "1")
        other.send("ACK", int(sequence) + 100, 1)
        client.config_set("replica-ack-timeout-ms", scaled_ms(30_000))
        assert client.set("key", "2")
    for replica in (*same, other):
        replica.close()


def test_role_change_makes_an_in_flight_write_uncertain(
    pair: tuple[Server, Server],
) -> None:
    """A write waits for its replicas while its server becomes a replica.

    The write must not be acknowledged and must not wait any longer.
    """
    primary, replica = pair
    with primary.client() as client:
        client.config_set("min-replicas-ack", "1")
        client.config_set("replica-ack-timeout-ms", scaled_ms(600_000))
    replica.freeze()
    responses: list[str] = []

    def write() -> None:
        with primary.client() as client:
            try:
                responses.append(str(client.set("key", "in flight")))
            except redis.ResponseError as error:
                responses.append(str(error))

    before = primary.sequence()
    writer = threading.Thread(target=write)
    writer.start()
    # A write that has only taken its permit would be rejected instead.
    wait_until(lambda: primary.sequence() > before, "the write")
    follow(primary, replica)
    writer.join(LIMIT)
    replica.thaw()
    assert len(responses) == 1
    assert responses[0].startswith(UNCERTAIN)


# -- Other features --------------------------------------------------------------------------------


def test_reads_can_be_gated(server: Server) -> None:
    with server.client() as client:
        assert client.get("key") is None
        client.config_set("master-lease-gate-reads", "yes")
        with pytest.raises(redis.ResponseError, match=f"{BLOCKED}.*read.*never_granted"):
            client.get("key")
        server.grant_lease(epoch=1)
        client.set("key", "1")
        assert client.get("key") == b"1"
        client.execute_command("CLUSTERX", "DRAIN", scaled_ms(30_000))
        with pytest.raises(redis.ResponseError, match=f"{BLOCKED}.*read.*draining"):
            client.mget("key")
        assert client.ping()
        client.config_set("master-lease-gate-reads", "no")
        assert client.get("key") == b"1"


def test_a_script_writes_several_times_under_one_permit(server: Server) -> None:
    script = ["EVALWRITES", 3, 3, "SET", "{s}a", "1", 2, "INCR", "{s}a", 3, "LPUSH", "{s}l", "x"]
    with server.client() as client:
        with pytest.raises(redis.ResponseError, match=BLOCKED):
            client.execute_command(*script)
        server.grant_lease(epoch=2)
        before = server.sequence()
        assert client.execute_command(*script) == [b"OK", 2, 1]
        log = client.execute_command("DEBUG", "WAL-EPOCHS", before + 1, 100)
        assert [epoch for _, _, epoch in log] == [2, 2, 2], "three batches, not one"
        # The server's maintenance thread also takes a permit now and then.
        wait_until(lambda: server.lease()["lease_in_flight"] == 0, "the permit's release")
        assert client.execute_command("EVALWRITES", 1, 2, "GET", "{s}a") == [b"2"]
        for wrong in (
            ["0", "1", "x"],
            ["2", "2", "GET", "a"],
            ["1", "9", "GET", "a"],
            ["1", "2", "GET", "a", "b"],
            ["x", "2", "GET", "a"],
        ):
            with pytest.raises(redis.ResponseError, match="EVALWRITES"):
                client.execute_command("EVALWRITES", *wrong)
        with pytest.raises(redis.ResponseError, match="cannot be called"):
            client.execute_command("EVALWRITES", 1, 1, "PING")
        with pytest.raises(redis.exceptions.ClusterCrossSlotError):
            client.execute_command("EVALWRITES", 2, 2, "GET", "a", 2, "GET", "b")


def test_metrics_and_health(start_server: StartServer) -> None:
    port = free_port()
    server = start_server(tenure=[f"ops_listen=127.0.0.1:{port}"])
    server.grant_lease(epoch=7)
    text = server.command("METRICS").decode()
    for line in text.splitlines():
        assert re.fullmatch(r'kvgate_[a-z0-9_]+(\{value="[^\n]*"\})? -?[0-9.e+-]+', line), line
    assert "\nkvgate_lease_epoch 7\n" in text
    assert '\nkvgate_lease_phase_info{value="open"} 1\n' in text
    endpoint = f"http://127.0.0.1:{port}"
    with urllib.request.urlopen(f"{endpoint}/metrics", timeout=LIMIT) as response:
        assert 'tenure_gate_epoch{gate="primary"} 7' in response.read().decode()
    with urllib.request.urlopen(f"{endpoint}/health/gate/primary", timeout=LIMIT) as response:
        assert response.headers["Tenure-Epoch"] == "7"


def test_tenure_settings_are_passed_through(start_server: StartServer) -> None:
    server = start_server(tenure=["node_id=kv-7", "max_locks=100"])
    with server.client() as client:
        assert client.info("member")["node_id"] == "kv-7"
