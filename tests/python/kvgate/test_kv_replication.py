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

pytestmark = pytest.mark.suite("integration")

StartServer = Callable[..., Server]


def follow(replica: Server, master: Server) -> None:
    replica.command("SLAVEOF", "127.0.0.1", master.port)


def caught_up(replica: Server, master: Server) -> bool:
    return (
        replica.sequence() == master.sequence()
        and replica.replication()["master_link_status"] == "up"
    )


def feeds(master: Server) -> tuple[object, ...]:
    """Returns the number of a master's replicas, and the first one's state, port and lag."""
    info = master.replication()
    first = info.get("slave0", {})
    return info["connected_slaves"], first.get("state"), first.get("port"), first.get("lag")


@pytest.fixture
def pair(start_server: StartServer) -> tuple[Server, Server]:
    """Master that holds the office under epoch 1, and its replica."""
    master, replica = start_server("m"), start_server("r")
    master.take_office(epoch=1)
    follow(replica, master)
    wait_until(lambda: caught_up(replica, master), "replication")
    return master, replica


def test_the_stream_reaches_the_replica_with_lag_reported(pair: tuple[Server, Server]) -> None:
    master, replica = pair
    with master.client() as client:
        for number in range(500):
            client.set(f"k{number}", number)
        client.execute_command("MULTI")
        client.hset("{h}", "f", "v")
        client.execute_command("EXEC")
    wait_until(lambda: caught_up(replica, master), "replication")
    info = replica.replication()
    assert (info["role"], info["slave_lag"], info["full_syncs"]) == ("slave", 0, 0)
    assert info["log_epoch"] == 1
    online = (1, "online", replica.port)
    wait_until(lambda: feeds(master) == (*online, 0), "the replica's confirmation")
    with replica.client() as client:
        client.readonly()
        assert client.get("k499") == b"499"
        assert client.hget("{h}", "f") == b"v"
    # A paused replica falls behind, and later catches up from where it stopped.
    replica.freeze()
    with master.client() as client:
        client.set("more", "1")
    wait_until(lambda: feeds(master) == (*online, 1), "the lag")
    replica.thaw()
    wait_until(lambda: caught_up(replica, master), "replication")


def test_a_replica_restarts_where_it_stopped(pair: tuple[Server, Server]) -> None:
    master, replica = pair
    replica.kill()
    with master.client() as client:
        client.set("key", "while it was away")
    replica.start()
    follow(replica, master)
    wait_until(lambda: caught_up(replica, master), "replication")
    assert replica.replication()["full_syncs"] == 0
    with replica.client() as client:
        assert client.get("key") == b"while it was away"


@pytest.mark.suite("faults")  # attaching strace to a running process may need root
def test_batches_share_the_syncs_of_a_slow_disk(start_server: StartServer, tmp_path: Path) -> None:
    """A replica that synced each batch would fall behind clients who share the master's syncs."""
    master, replica = start_server("m"), start_server("r", sync_writes="yes")
    assert replica.process is not None
    master.take_office(epoch=1)
    follow(replica, master)
    wait_until(lambda: caught_up(replica, master), "replication")
    log = tmp_path / "strace"
    with (
        injected(replica.process.pid, "fdatasync,fsync", "delay_enter=50000", log) as syncs,
        master.client() as client,
    ):
        pipeline = client.pipeline(transaction=False)
        for number in range(1_000):
            pipeline.set(f"k{number}", number)
        pipeline.execute()
        confirmed = (1, "online", replica.port, 0)
        wait_until(lambda: feeds(master) == confirmed, "the replica's confirmation")
        assert 0 < syncs.count < 500


def test_logs_that_parted_are_brought_together_by_a_full_sync(start_server: StartServer) -> None:
    a, b = start_server("a"), start_server("b")
    a.take_office(epoch=1)
    with a.client() as client:
        for number in range(50):
            client.set(f"a{number}", "x" * 1000)
    b.take_office(epoch=2)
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


def test_a_master_of_an_earlier_epoch_is_refused_for_good(start_server: StartServer) -> None:
    old, new, replica = start_server("old"), start_server("new"), start_server("r")
    old.take_office(epoch=4)
    new.take_office(epoch=5)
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
        wait_until(lambda: replica.replication()["refused_for_epoch"] > 0, "the refusal")
        wait_until(lambda: "is behind ours" in replica.log_text(), "the log line")
        assert replica.sequence() == sequence
        assert replica.replication()["log_epoch"] == 5


def test_a_master_whose_log_is_shorter_takes_nothing_away(start_server: StartServer) -> None:
    """A replica refuses a server of the same epoch whose log is shorter than its own.

    Otherwise it would drop writes that the other one has not received.
    """
    master, ahead, short = start_server("m"), start_server("r1"), start_server("r2")
    master.take_office(epoch=3)
    follow(short, master)
    wait_until(lambda: caught_up(short, master), "replication")
    short.command("SLAVEOF", "NO", "ONE")
    follow(ahead, master)
    with master.client() as client:
        client.set("key", "acknowledged")
    wait_until(lambda: caught_up(ahead, master), "replication")
    follow(ahead, short)
    wait_until(lambda: ahead.replication()["refused_for_epoch"] > 0, "the refusal")
    with ahead.client() as client:
        client.readonly()
        assert client.get("key") == b"acknowledged"


def test_a_replica_feeds_nobody(pair: tuple[Server, Server], start_server: StartServer) -> None:
    master, replica = pair
    with pytest.raises(redis.ResponseError, match="not a master"):
        replica.command("PSYNC", 2, "-", 1)
    second = start_server("r2")
    follow(second, master)
    wait_until(lambda: caught_up(second, master), "replication")
    wait_until(lambda: master.replication()["connected_slaves"] == 2, "both replicas")
    # A change of role ends the connections to the replicas.
    follow(master, replica)
    wait_until(lambda: second.replication()["master_link_status"] == "down", "the end of the feed")


def test_a_write_is_acknowledged_only_with_enough_replicas(pair: tuple[Server, Server]) -> None:
    master, replica = pair
    with master.client() as client:
        client.config_set("min-replicas-ack", "1")
        client.config_set("replica-ack-timeout-ms", scaled_ms(30_000))
        assert client.set("key", "1")
        with replica.client() as reader:
            reader.readonly()
            assert reader.get("key") == b"1", "it is there when it is acknowledged"
        client.config_set("replica-ack-timeout-ms", "300")
        replica.freeze()
        with pytest.raises(redis.ResponseError, match=rf"^{UNCERTAIN} .*too few replicas"):
            client.set("key", "2")
        replica.thaw()
        client.config_set("replica-ack-timeout-ms", scaled_ms(30_000))
        assert client.set("key", "3")


class RawReplica:
    """The replica's side of the protocol, with acknowledgements controlled by the test."""

    def __init__(self, master: Server, *request: object) -> None:
        self.socket = socket.create_connection((master.host, master.port), LIMIT)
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


def test_two_connections_of_one_replica_are_one_replica(server: Server) -> None:
    server.take_office(epoch=1)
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
                replica.send("ACK", int(sequence) + 100)
        with pytest.raises(redis.ResponseError, match="too few replicas"):
            client.set("key", "1")
        other.send("ACK", int(sequence) + 100)
        client.config_set("replica-ack-timeout-ms", scaled_ms(30_000))
        assert client.set("key", "2")
    for replica in (*same, other):
        replica.close()


def test_a_write_in_flight_when_the_role_changes_is_not_acknowledged(
    pair: tuple[Server, Server],
) -> None:
    """A write waits for its replicas while its server becomes a replica.

    The write must not be acknowledged and must not wait any longer.
    """
    master, replica = pair
    with master.client() as client:
        client.config_set("min-replicas-ack", "1")
        client.config_set("replica-ack-timeout-ms", scaled_ms(600_000))
    replica.freeze()
    answers: list[str] = []

    def write() -> None:
        with master.client() as client:
            try:
                answers.append(str(client.set("key", "in flight")))
            except redis.ResponseError as error:
                answers.append(str(error))

    writer = threading.Thread(target=write)
    writer.start()
    wait_until(lambda: master.lease()["lease_in_flight"] == 1, "the write")
    follow(master, replica)
    writer.join(LIMIT)
    replica.thaw()
    assert len(answers) == 1
    assert answers[0].startswith(UNCERTAIN)


# -- Other features --------------------------------------------------------------------------------


def test_reads_are_gated_when_asked_to_be(server: Server) -> None:
    with server.client() as client:
        assert client.get("key") is None
        client.config_set("master-lease-gate-reads", "yes")
        with pytest.raises(redis.ResponseError, match=f"{BLOCKED}.*read.*never_granted"):
            client.get("key")
        server.take_office(epoch=1)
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
        server.take_office(epoch=2)
        before, entered = server.sequence(), server.lease()["lease_in_flight"]
        assert client.execute_command(*script) == [b"OK", 2, 1]
        log = client.execute_command("DEBUG", "WAL-EPOCHS", before + 1, 100)
        assert [epoch for _, _, epoch in log] == [2, 2, 2], "three batches, not one"
        assert server.lease()["lease_in_flight"] == entered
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
    server.take_office(epoch=7)
    text = server.command("METRICS").decode()
    for line in text.splitlines():
        assert re.fullmatch(r'kvgate_[a-z0-9_]+(\{value="[^\n]*"\})? -?[0-9.e+-]+', line), line
    assert "\nkvgate_lease_epoch 7\n" in text
    assert '\nkvgate_lease_phase_info{value="open"} 1\n' in text
    endpoint = f"http://127.0.0.1:{port}"
    with urllib.request.urlopen(f"{endpoint}/metrics", timeout=LIMIT) as answer:
        assert 'tenure_gate_epoch{gate="master"} 7' in answer.read().decode()
    with urllib.request.urlopen(f"{endpoint}/health/gate/master", timeout=LIMIT) as answer:
        assert answer.headers["Tenure-Epoch"] == "7"


def test_settings_of_the_library_are_passed_on(start_server: StartServer) -> None:
    server = start_server(tenure=["node_id=kv-7", "max_locks=100"])
    with server.client() as client:
        assert client.info("member")["node_id"] == "kv-7"
