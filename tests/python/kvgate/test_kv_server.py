"""kvgate's primary lease, and its side of docs/reference/heartbeats.md."""

from __future__ import annotations

import contextlib
import re
import socket
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor

import pytest
import redis
from elastic import send_nowait, stalled
from kvgate import BLOCKED, UNCERTAIN, Server, free_port, node_id
from typing_extensions import Self

from waiting import LIMIT, scaled_ms, wait_until

pytestmark = pytest.mark.suite("variants")

StartServer = Callable[..., Server]

LONG_TTL_MS = 300_000
"""TTL of a lease that outlasts the test: the default of gate.ttl_max_ms."""
SHORT_TTL_MS = scaled_ms(400)
"""TTL of a lease that is meant to expire."""
DRAIN_TIMEOUT_MS = scaled_ms(30_000)


def is_blocked(client: redis.Redis, key: str = "probe") -> bool:
    """Returns whether a write is rejected for lack of the lease. Other errors are raised."""
    try:
        client.set(key, "1")
    except redis.ResponseError as error:
        if BLOCKED in str(error):
            return True
        raise
    return False


class Controller:
    """One connection of a controller, which can send a heartbeat without reading the reply."""

    def __init__(self, server: Server) -> None:
        self.socket = socket.create_connection((server.host, server.port), LIMIT)
        self.server = server
        self.replies = self.socket.makefile("rb")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.replies.close()
        self.socket.close()

    def send(self, ttl_ms: int, version: int, *nonce: object, primary: str | None = None) -> None:
        primary = self.server.id if primary is None else primary
        request = ("CLUSTERX", "HEARTBEAT", primary, ttl_ms, version, *nonce)
        words = [str(word).encode() for word in request]
        bulks = b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)
        self.socket.sendall(b"*%d\r\n" % len(words) + bulks)

    def reply(self) -> str:
        return self.replies.readline().decode().removesuffix("\r\n")

    def ask(self, version: int, *nonce: object, primary: str | None = None) -> str:
        """Sends a heartbeat for a long lease, and returns the reply."""
        self.send(LONG_TTL_MS, version, *nonce, primary=primary)
        return self.reply()

    def renews(self, version: int, ttl_ms: int) -> bool:
        self.send(ttl_ms, version)
        return self.reply() == "+OK"


@contextlib.contextmanager
def stopped_past_expiry(server: Server) -> Iterator[None]:
    """Stops the server during the block, and afterwards until a short lease is over."""
    server.freeze()
    yield
    expiry = time.monotonic() + SHORT_TTL_MS / 1000
    wait_until(lambda: time.monotonic() > expiry, "the expiry")
    server.thaw()


def stalled_writes(server: Server) -> int:
    return int(server.info("stats")["stalled_writes"])


def begin_drain(server: Server) -> None:
    """Closes the gate to new writes. The stalled write in flight keeps its permit."""
    with pytest.raises(redis.ResponseError, match="cannot drain"):
        server.command("CLUSTERX", "DRAIN", 1)


def hold_briefly(server: Server, client: redis.Redis) -> float:
    """Grants a short lease until a write passes under it. Returns a time after its nonce."""

    def granted() -> float:
        nonce = server.nonce(epoch=1)
        issued = time.monotonic()
        server.heartbeat(epoch=1, ttl_ms=SHORT_TTL_MS, nonce=nonce)
        with contextlib.suppress(redis.ResponseError):
            client.set("probe", "1")
            return issued
        return 0.0

    return float(wait_until(granted, "a write under the lease"))


def run_past_lease_expiry(server: Server, client: redis.Redis, *command: object) -> object:
    """Runs a write command that is admitted under a lease and stalls until the lease expires."""
    hold_briefly(server, client)  # persists the epoch before the stall
    with ThreadPoolExecutor(1) as pool:

        def admitted() -> Future[object] | None:
            server.heartbeat(epoch=1, ttl_ms=SHORT_TTL_MS)
            write = pool.submit(client.execute_command, *command)
            # The gate closes shortly before the expiry, while admitted writes may still finish.
            # The TTL is reported as 0 only once the lease is gone.
            wait_until(lambda: server.lease()["lease_ttl_ms"] == 0, "the expiry")
            wait_until(lambda: write.done() or stalled_writes(server), "the write")
            # A write that arrived after the expiry was rejected, and is sent again.
            return None if write.done() else write

        with stalled(server):
            write = wait_until(admitted, "a write in flight")
        return write.result(LIMIT)


# -- Specified by Kvrocks --------------------------------------------------------------------------


def test_cold_start_is_closed(server: Server) -> None:
    with server.client() as client:
        with pytest.raises(redis.ResponseError, match=f"{BLOCKED}.*never") as rejected:
            client.set("key", "value")
        assert "\n" not in str(rejected.value)
        assert client.get("key") is None
    lease = server.lease()
    assert lease["master_lease_mode"] == "block-write"
    assert lease["lease_phase"] == "closed"
    assert lease["lease_reason"] == "never_granted"
    assert lease["lease_epoch"] == 0
    assert lease["lease_grants"] == 0
    assert lease["lease_rejected_never_granted"] == 1


def test_valid_lease_admits_writes(server: Server) -> None:
    reply = server.heartbeat(epoch=1, ttl_ms=LONG_TTL_MS)
    assert reply.accepted
    with server.client() as client:
        assert client.set("key", "value")
        assert client.get("key") == b"value"
    lease = server.lease()
    assert lease["lease_phase"] == "open"
    assert lease["lease_epoch"] == 1
    assert 0 < lease["lease_remaining_ms"] <= LONG_TTL_MS


def test_writes_stop_when_the_lease_expires(server: Server) -> None:
    with server.client() as client:
        expiry = hold_briefly(server, client) + SHORT_TTL_MS / 1000
        # The write during which the lease expires is uncertain. The next one is rejected.
        with contextlib.suppress(redis.ResponseError):
            while True:
                sent = time.monotonic()
                client.set("probe", "1")
                assert sent < expiry, "a write sent after the expiry was acknowledged"
        wait_until(lambda: server.lease()["lease_reason"] == "expired", "the reason")
        with pytest.raises(redis.ResponseError, match=f"{BLOCKED}.*expired"):
            client.set("late", "1")
        assert client.get("late") is None


def test_renewed_lease_stays_open(server: Server) -> None:
    reply = server.heartbeat(epoch=3, ttl_ms=SHORT_TTL_MS)
    first_expiry = time.monotonic() + SHORT_TTL_MS / 1000
    with server.client() as client:

        def renew_and_write() -> bool:
            nonlocal reply
            outlasted = time.monotonic() > first_expiry
            assert not is_blocked(client)
            reply = server.heartbeat(epoch=3, ttl_ms=LONG_TTL_MS, nonce=reply.next_nonce)
            assert reply.accepted
            return outlasted

        reply = server.heartbeat(epoch=3, ttl_ms=LONG_TTL_MS, nonce=reply.next_nonce)
        wait_until(renew_and_write, "the expiry of the first grant")
    assert server.lease()["lease_epoch"] == 3


def test_log_only_admits_and_counts(start_server: StartServer) -> None:
    server = start_server(master_lease_mode="log-only")
    with server.client() as client:
        assert client.set("key", "1")
        assert client.get("key") == b"1"
    assert server.lease()["lease_passed"] == 1


def test_disabled_ignores_the_lease(start_server: StartServer) -> None:
    server = start_server(master_lease_mode="disabled")
    with server.client() as client:
        assert client.set("key", "1")


def test_mode_changes_at_run_time(server: Server) -> None:
    with server.client() as client:
        assert is_blocked(client)
        for mode, blocked in (
            ("disabled", False),
            ("block-write", True),
            ("log-only", False),
            ("block-write", True),
        ):
            client.config_set("master-lease-mode", mode)
            assert client.config_get("master-lease-mode") == {"master-lease-mode": mode}
            assert is_blocked(client) is blocked, mode
        with pytest.raises(redis.ResponseError, match="invalid value"):
            client.config_set("master-lease-mode", "half-open")
        assert is_blocked(client)


@pytest.mark.parametrize("source", ["heartbeat", "topology"])
def test_stale_version_changes_nothing(server: Server, source: str) -> None:
    epoch = 5 if source == "heartbeat" else 1
    assert server.heartbeat(epoch, LONG_TTL_MS).accepted
    nonce = server.nonce(epoch)
    if source == "topology":
        server.set_nodes(4, (server, "master"))
    with server.client() as client, Controller(server) as controller:
        assert [controller.ask(3) for _ in range(2)] == ["-STALE 4"] * 2
        assert controller.ask(3, "NONCE", nonce) == "-STALE 4"
        assert controller.ask(3, primary=node_id("b")) == "-STALE 4"
        assert client.set("key", "1")
        assert int(client.execute_command("LASTEPOCH")) == epoch


def test_replies_carry_the_next_nonce(server: Server) -> None:
    with server.client() as client, Controller(server) as one, Controller(server) as other:
        denied = re.fullmatch(r"-DENIED (\d+) \w.*", one.ask(0, "NONCE", 0))
        assert denied
        assert is_blocked(client)
        renewed = re.fullmatch(r"\+OK (\d+)", other.ask(0, "NONCE", denied[1]))
        assert renewed
        assert not is_blocked(client)
        assert re.fullmatch(r"\+OK \d+", one.ask(0, "NONCE", renewed[1]))


@pytest.mark.parametrize("nonce", [(), ("NONCE", 0)], ids=["plain", "nonce"])
@pytest.mark.parametrize("version", [0, 1], ids=["current", "higher"])
def test_another_name_drops_the_lease(
    server: Server, version: int, nonce: tuple[object, ...]
) -> None:
    with server.client() as client, Controller(server) as old, Controller(server) as controller:
        wait_until(lambda: old.renews(0, LONG_TTL_MS), "the lease")
        delayed = server.nonce(epoch=1)
        assert controller.ask(version, *nonce, primary=node_id("b")).startswith("-NOTPRIMARY ")
        assert is_blocked(client)
        # Heartbeats that were on their way do not undo the switchover.
        assert old.ask(version).startswith("-DENIED ")
        assert not server.heartbeat(version + 1, LONG_TTL_MS, delayed).accepted
        assert is_blocked(client)
        # The controller abandons the switchover.
        assert old.ask(version) == "+OK"
        assert not is_blocked(client)


@pytest.mark.parametrize("former_id", ["", node_id("b")], ids=["none", "wrong"])
def test_server_needs_its_id_and_a_topology(start_server: StartServer, former_id: str) -> None:
    server = start_server(has_controller=True)
    if former_id:
        server.command("CLUSTERX", "SETNODEID", former_id)
    with server.client() as client, Controller(server) as controller:
        assert controller.ask(3).startswith("-NOTPRIMARY ")
        server.command("CLUSTERX", "SETNODEID", server.id)
        assert all(controller.ask(3).startswith("-DENIED ") for _ in range(2))
        assert not server.heartbeat(4, LONG_TTL_MS).accepted
        server.set_nodes(3, (server, "master"))
        assert "+OK" in [controller.ask(3) for _ in range(2)]
        assert not is_blocked(client)


def test_higher_version_is_adopted(server: Server) -> None:
    assert server.heartbeat(epoch=5, ttl_ms=10_000).accepted
    assert server.heartbeat(epoch=7, ttl_ms=10_000).accepted
    assert server.lease()["lease_epoch"] == 7


def test_shorter_heartbeat_does_not_shorten_the_lease(server: Server) -> None:
    assert server.heartbeat(epoch=1, ttl_ms=LONG_TTL_MS).accepted
    assert server.heartbeat(epoch=1, ttl_ms=5_000).accepted
    assert server.lease()["lease_remaining_ms"] > 10_000


def test_slaveof_resets_the_lease_and_replication_applies_again(
    start_server: StartServer,
) -> None:
    primary = start_server("m")
    replica = start_server("r")
    assert replica.heartbeat(epoch=1, ttl_ms=LONG_TTL_MS).accepted
    assert primary.heartbeat(epoch=2, ttl_ms=LONG_TTL_MS).accepted
    with primary.client() as client:
        client.set("key", "from the primary")

    replica.command("SLAVEOF", "127.0.0.1", primary.port)
    with replica.client() as client:
        wait_until(lambda: client.get("key") == b"from the primary", "replication")
        assert client.info("replication")["role"] == "slave"
        with pytest.raises(redis.ResponseError, match="write against a read only replica"):
            client.set("key", "1")
        reply = replica.heartbeat(epoch=2, ttl_ms=LONG_TTL_MS)
        assert not reply.accepted

        client.execute_command("SLAVEOF", "NO", "ONE")
        assert client.info("replication")["role"] == "master"
        assert is_blocked(client)
        # A heartbeat is rejected while a batch of the former primary is still being applied.
        wait_until(lambda: replica.heartbeat(epoch=3, ttl_ms=LONG_TTL_MS).accepted, "the lease")
        assert not is_blocked(client)


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        (("ID", 0, 1), r"ttl.* greater than 0"),
        (("ID", "soon", 1), r"^ttl-ms is not an integer or out of range$"),
        (("ID", -5, 1), r"^ttl-ms is not an integer or out of range$"),
        (("ID", "18446744073709551616", 1), r"^ttl-ms is not an integer or out of range$"),
        (("ID", 1000, "first"), r"^version is not an integer or out of range$"),
        (("ID", 1000, -1), r"^version is not an integer or out of range$"),
        (("ID", 1000, 1, "NONCE", "x"), r"^nonce is not an integer or out of range$"),
        ((), r"^syntax error"),
        ((1, 1000), r"^syntax error"),
        ((1, 1000, "NONCE", 4), r"^syntax error"),
        (("ID", 1000, 2, "TOKEN", 4), r"^syntax error"),
        (("ID", 1000, 2, "NONCE", 4, 5), r"^syntax error"),
    ],
)
def test_bad_arguments(server: Server, arguments: tuple[object, ...], error: str) -> None:
    arguments = tuple(server.id if argument == "ID" else argument for argument in arguments)
    with server.client() as client:
        with pytest.raises(redis.ResponseError, match=error):
            client.execute_command("CLUSTERX", "HEARTBEAT", *arguments)
        assert is_blocked(client)
    assert server.lease()["lease_epoch"] == 0


def test_absurd_lease_and_version_do_not_lock_the_node(server: Server) -> None:
    with server.client() as client:
        with pytest.raises(redis.ResponseError, match="ttl_max_ms"):
            server.heartbeat(epoch=1, ttl_ms=2**64 - 1)
        with pytest.raises(redis.ResponseError, match="epoch"):
            server.heartbeat(epoch=2**64 - 1, ttl_ms=10_000)
        assert server.heartbeat(epoch=2, ttl_ms=LONG_TTL_MS).accepted
        assert not is_blocked(client)


def test_cluster_mode_off(start_server: StartServer) -> None:
    server = start_server(cluster_enabled="no")
    for command in (
        ("CLUSTERX", "HEARTBEAT", server.id, 1000, 0),
        ("CLUSTERX", "VERSION"),
        ("CLUSTER", "NODES"),
    ):
        with pytest.raises(redis.ResponseError, match="Cluster mode is not enabled"):
            server.command(*command)


@pytest.mark.parametrize(
    "command",
    [
        ("SET", "key", "1"),
        ("DEL", "missing"),
        ("HDEL", "missing", "field"),
        ("EVALWRITES", 1, 2, "DEL", "missing"),
        ("EVALWRITES", 1, 3, "SET", "key", "1"),
        ("FLUSHALL",),
    ],
    ids=lambda command: "-".join(map(str, command)),
)
def test_rejected_write_gets_clusterdown(server: Server, command: tuple[object, ...]) -> None:
    before = server.sequence()
    with pytest.raises(redis.exceptions.ClusterDownError, match=BLOCKED):
        server.command(*command)
    assert server.sequence() == before


def test_rejected_write_outside_cluster_mode_gets_a_plain_error(start_server: StartServer) -> None:
    with pytest.raises(redis.ResponseError, match=f"^{BLOCKED}") as rejected:
        start_server(cluster_enabled="no").command("SET", "key", "1")
    assert rejected.type is redis.ResponseError


@pytest.mark.parametrize("cause", ["switchover", "demotion", "drain"])
def test_script_that_has_written_gets_no_clusterdown(server: Server, cause: str) -> None:
    server.grant_lease(epoch=1, ttl_ms=LONG_TTL_MS)
    script = ["EVALWRITES", 2, 2, "INCR", "{s}a", 2, "INCR", "{s}b"]
    before = server.sequence()
    with ThreadPoolExecutor(1) as pool, Controller(server) as controller:
        with stalled(server):
            write = pool.submit(server.command, *script)
            wait_until(lambda: stalled_writes(server), "the script's first write")
            if cause == "switchover":
                controller.ask(0, primary=node_id("b"))
            elif cause == "demotion":
                server.command("SLAVEOF", "127.0.0.1", free_port())
            else:
                begin_drain(server)
        error = write.exception(LIMIT)
    if server.sequence() == before:
        assert isinstance(error, redis.exceptions.ClusterDownError)
    else:
        assert error is None or str(error).startswith(UNCERTAIN)


def test_transaction_that_has_written_is_not_rejected_for_its_reads(server: Server) -> None:
    server.grant_lease(epoch=1, ttl_ms=LONG_TTL_MS)
    with server.client() as client, ThreadPoolExecutor(1) as pool:
        client.config_set("master-lease-gate-reads", "yes")
        with stalled(server):
            write = pool.submit(client.pipeline().incr("key").get("key").execute)
            wait_until(lambda: stalled_writes(server), "the write")
            begin_drain(server)
        assert write.result(LIMIT) == [1, b"1"]
        with pytest.raises(redis.exceptions.ClusterDownError, match=BLOCKED):
            client.get("key")


# -- Added by the gate -----------------------------------------------------------------------------


def test_ttl_counts_from_the_nonce(server: Server) -> None:
    nonce = server.nonce(epoch=4)
    issued = time.monotonic()
    wait_until(lambda: time.monotonic() - issued > 0.3, "time to pass")
    # A nonce counts from the moment it was issued, however often it is sent.
    for _ in range(2):
        reply = server.heartbeat(epoch=4, ttl_ms=LONG_TTL_MS, nonce=nonce)
        assert reply.accepted
        assert reply.next_nonce != nonce
        assert server.lease()["lease_remaining_ms"] <= LONG_TTL_MS - 300
    never_issued = server.heartbeat(epoch=4, ttl_ms=LONG_TTL_MS, nonce=nonce ^ 1)
    assert not never_issued.accepted
    assert "nonce" in never_issued.reason


def test_heartbeat_queued_in_a_stopped_process(server: Server) -> None:
    """A heartbeat waits in the socket of a stopped process until its lease is over."""
    with server.client() as client, Controller(server) as controller:
        hold_briefly(server, client)
        nonce = server.nonce(epoch=1)
        with stopped_past_expiry(server):
            controller.send(SHORT_TTL_MS, 0, "NONCE", nonce)
        assert controller.reply().startswith("-DENIED ")
        assert is_blocked(client)


def test_restart_closes_the_gate_and_keeps_the_epoch(server: Server) -> None:
    assert server.heartbeat(epoch=9, ttl_ms=LONG_TTL_MS).accepted
    with server.client() as client:
        client.set("key", "kept")
    server.kill()
    server.start()
    with server.client() as client:
        assert is_blocked(client)
        assert client.get("key") == b"kept"
        with pytest.raises(redis.ResponseError, match=r"^STALE 8$"):
            client.execute_command("CLUSTERX", "HEARTBEAT", server.id, LONG_TTL_MS, 7)
        assert is_blocked(client)
        assert server.heartbeat(epoch=9, ttl_ms=LONG_TTL_MS).accepted
        assert not is_blocked(client)


def test_heartbeats_do_not_wait_for_a_write_stall(start_server: StartServer) -> None:
    server = start_server(workers="2")
    assert server.heartbeat(epoch=1, ttl_ms=LONG_TTL_MS).accepted
    writers = [threading.Thread(target=server.command, args=("SET", f"k{i}", i)) for i in range(4)]
    with stalled(server):
        for thread in writers:
            thread.start()
        wait_until(lambda: server.lease()["lease_in_flight"], "a stalled write")
        during = [server.heartbeat(epoch=1, ttl_ms=LONG_TTL_MS) for _ in range(6)]
    assert all(reply.accepted for reply in during)
    for thread in writers:
        thread.join(LIMIT)
        assert not thread.is_alive()
    with server.client() as client:
        assert not is_blocked(client)


def test_write_that_outlives_its_lease_is_not_acknowledged(start_server: StartServer) -> None:
    server = start_server(workers="16")
    with server.client() as client:
        with pytest.raises(redis.ResponseError, match=rf"^{UNCERTAIN} .* not acknowledged"):
            run_past_lease_expiry(server, client, "SET", "key", "written all the same")
        assert client.get("key") == b"written all the same"
    assert server.lease()["lease_uncertain"] >= 1


def test_a_script_that_outlives_its_lease_is_not_acknowledged(server: Server) -> None:
    script = ["EVALWRITES", 2, 3, "SET", "{s}a", "1", 3, "SET", "{s}b", "2"]
    with (
        server.client() as client,
        pytest.raises(redis.ResponseError, match=f"^{UNCERTAIN} .*lease was lost"),
    ):
        run_past_lease_expiry(server, client, *script)


def _stalls(server: Server) -> bool:
    """Returns whether a probe write times out."""
    try:
        with server.client(socket_timeout=0.2) as client:
            client.set("probe", "1")
    except redis.TimeoutError:
        return True
    return False


# -- A controller that sends no nonce --------------------------------------------------------------


def test_first_heartbeat_on_each_connection_is_rejected(server: Server) -> None:
    with server.client() as client, Controller(server) as one, Controller(server) as other:
        assert re.fullmatch(r"-DENIED \D.*", one.ask(1))
        assert not other.renews(1, LONG_TTL_MS)
        assert is_blocked(client)
        assert one.renews(1, LONG_TTL_MS)
        assert other.renews(1, LONG_TTL_MS)
        assert not is_blocked(client)


def test_version_zero_grants_the_lease(server: Server) -> None:
    with server.client() as client, Controller(server) as controller:
        assert [controller.renews(0, LONG_TTL_MS) for _ in range(2)] == [False, True]
        assert not is_blocked(client)
    assert server.lease()["lease_epoch"] == 1


def test_empty_name_is_no_grant(server: Server) -> None:
    with server.client() as client, Controller(server) as controller:
        assert all(controller.ask(1, primary="").startswith("-NOTPRIMARY ") for _ in range(2))
        assert is_blocked(client)


def test_paused_server_acknowledges_no_write_after_queued_heartbeats(server: Server) -> None:
    with contextlib.ExitStack() as stack:
        client = stack.enter_context(server.client())
        connections = [stack.enter_context(Controller(server))]
        wait_until(lambda: connections[0].renews(1, SHORT_TTL_MS), "the lease")
        with stopped_past_expiry(server):
            # After each timeout, the controller tries a new connection.
            connections += [stack.enter_context(Controller(server)) for _ in range(2)]
            for connection in connections:
                connection.send(SHORT_TTL_MS, 1)
        assert all(connection.reply().startswith("-DENIED ") for connection in connections)
        assert is_blocked(client)
        # The rejection left a new nonce, so a controller that has not failed over can go on.
        wait_until(lambda: connections[0].renews(1, SHORT_TTL_MS), "the lease")


def test_lease_ends_a_ttl_after_the_last_reply_that_arrived(server: Server) -> None:
    def lose_a_reply() -> float:
        """Returns when the controller may promote, or 0 if the last heartbeat came too late."""
        with Controller(server) as controller:
            assert not controller.renews(1, SHORT_TTL_MS)
            replied = time.monotonic()
            wait_until(lambda: time.monotonic() > replied + SHORT_TTL_MS / 2000, "half a TTL")
            # Only the test sees this reply.
            return replied + SHORT_TTL_MS / 1000 if controller.renews(1, SHORT_TTL_MS) else 0.0

    promotion = wait_until(lose_a_reply, "an accepted heartbeat")
    with server.client() as client:
        with contextlib.suppress(redis.ResponseError):
            while True:
                sent = time.monotonic()
                client.set("probe", "1")
                assert sent < promotion, "a write sent after the promotion was acknowledged"
        with Controller(server) as controller:
            assert not controller.renews(1, LONG_TTL_MS)
            assert controller.renews(1, LONG_TTL_MS)
        assert not is_blocked(client)


def test_first_heartbeat_after_a_reset_is_rejected(server: Server) -> None:
    with server.client() as client, Controller(server) as controller:
        wait_until(lambda: controller.renews(2, LONG_TTL_MS), "the lease")
        client.execute_command("SLAVEOF", "127.0.0.1", free_port())
        client.execute_command("SLAVEOF", "NO", "ONE")
        assert not controller.renews(3, LONG_TTL_MS)
        assert is_blocked(client)
        assert controller.renews(3, LONG_TTL_MS)
        assert not is_blocked(client)


# -- Drain -----------------------------------------------------------------------------------------


def test_drain_is_exact_under_load(start_server: StartServer) -> None:
    server = start_server(workers="4")
    assert server.heartbeat(epoch=1, ttl_ms=LONG_TTL_MS).accepted
    acknowledged: list[list[int]] = [[] for _ in range(4)]
    unclear: list[int] = []

    def write(writer: int) -> None:
        with server.client() as client:
            for number in range(1_000_000):
                try:
                    client.set(f"w{writer}:{number}", number)
                except redis.ResponseError as error:
                    if BLOCKED not in str(error):
                        unclear.append(writer)
                    return
                acknowledged[writer].append(number)

    writers = [threading.Thread(target=write, args=(i,)) for i in range(4)]
    for thread in writers:
        thread.start()
    wait_until(lambda: all(len(numbers) > 50 for numbers in acknowledged), "load")
    server.command("CLUSTERX", "DRAIN", DRAIN_TIMEOUT_MS)
    after_drain = server.sequence()
    for thread in writers:
        thread.join(LIMIT)
        assert not thread.is_alive()
    assert server.sequence() == after_drain
    # The log has one entry per acknowledged write, plus the format marker and the epoch record.
    assert not unclear
    assert after_drain == sum(len(numbers) for numbers in acknowledged) + 2
    lease = server.lease()
    assert lease["lease_phase"] == "closed"
    assert lease["lease_reason"] == "draining"
    assert lease["lease_drains"] == 1
    assert lease["lease_in_flight"] == 0
    # The lease was released, so only a new heartbeat reopens the gate.
    assert server.heartbeat(epoch=2, ttl_ms=LONG_TTL_MS).accepted
    with server.client() as client:
        assert not is_blocked(client)


def test_drain_does_not_wait_for_busy_workers(start_server: StartServer) -> None:
    server = start_server(workers="1")
    assert server.heartbeat(epoch=1, ttl_ms=LONG_TTL_MS).accepted
    with send_nowait(server, "DEBUG", "SLEEP", 3_600):
        try:
            wait_until(lambda: _stalls(server), "the only worker to sleep")
            assert server.command("CLUSTERX", "DRAIN", DRAIN_TIMEOUT_MS) == b"OK"
        finally:
            server.kill()  # a graceful shutdown would wait for the worker


def test_drain_waits_for_the_write_in_flight(start_server: StartServer) -> None:
    server = start_server(workers="16")
    server.grant_lease(epoch=1)
    with ThreadPoolExecutor(2) as pool:
        with stalled(server):
            write = pool.submit(server.command, "SET", "in", "flight")
            # The count of permits includes those of the server's maintenance thread.
            wait_until(lambda: stalled_writes(server), "a write in flight")
            with pytest.raises(redis.ResponseError, match="cannot drain"):
                server.command("CLUSTERX", "DRAIN", 50)
            assert server.command("CLUSTERX", "DRAIN", "CANCEL") == b"OK"
            assert server.lease()["lease_phase"] == "open"
            drain = pool.submit(server.command, "CLUSTERX", "DRAIN", DRAIN_TIMEOUT_MS)
            wait_until(lambda: server.lease()["lease_phase"] != "open", "the drain to start")
            assert not drain.done()
        assert drain.result(LIMIT) == b"OK"
        sequence = server.sequence()
        assert write.result(LIMIT) is True
    assert server.sequence() == sequence
    with server.client() as client:
        assert is_blocked(client)
