"""kvgate's primary lease: the behaviour that Kvrocks specifies, and what the gate adds."""

from __future__ import annotations

import contextlib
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
        self.replies = self.socket.makefile("rb")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.replies.close()
        self.socket.close()

    def send(self, *arguments: object) -> None:
        words = [str(argument).encode() for argument in ("CLUSTERX", "HEARTBEAT", *arguments)]
        bulks = b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)
        self.socket.sendall(b"*%d\r\n" % len(words) + bulks)

    def is_accepted(self) -> bool:
        """Reads the reply to a heartbeat without a nonce."""
        header = self.replies.readline()
        if header.startswith(b"-"):
            return False
        return b"accepted:1" in self.replies.read(int(header[1:]) + 2).splitlines()

    def renews(self, *arguments: object) -> bool:
        self.send(*arguments)
        return self.is_accepted()


@contextlib.contextmanager
def stopped_past_expiry(server: Server) -> Iterator[None]:
    """Stops the server during the block, and afterwards until a short lease is over."""
    server.freeze()
    yield
    expiry = time.monotonic() + SHORT_TTL_MS / 1000
    wait_until(lambda: time.monotonic() > expiry, "the expiry")
    server.thaw()


def hold_briefly(server: Server, client: redis.Redis) -> float:
    """Grants a short lease until a write passes under it. Returns a time after its nonce."""

    def granted() -> float:
        nonce = server.nonce()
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
            wait_until(lambda: write.done() or server.lease()["lease_in_flight"], "the write")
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
    assert reply.epoch == 1
    assert 0 < reply.remaining_ms <= LONG_TTL_MS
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


def test_stale_version_is_an_error_and_changes_nothing(server: Server) -> None:
    assert server.heartbeat(epoch=5, ttl_ms=LONG_TTL_MS).accepted
    before = server.lease()["lease_remaining_ms"]
    with server.client() as client:
        for arguments in (
            (server.id, LONG_TTL_MS, 3),
            (3, LONG_TTL_MS),
            (server.id, LONG_TTL_MS, 3, "NONCE", server.nonce()),
        ):
            with pytest.raises(
                redis.ResponseError, match=r"^election version mismatch: local=4, received=3$"
            ):
                client.execute_command("CLUSTERX", "HEARTBEAT", *arguments)
        assert not is_blocked(client)
    after = server.lease()
    assert after["lease_epoch"] == 5
    assert after["lease_remaining_ms"] <= before


def test_heartbeat_for_another_node_renews_nothing(server: Server) -> None:
    response = server.command("CLUSTERX", "HEARTBEAT", node_id("b"), LONG_TTL_MS, 0)
    assert b"accepted:0" in response
    assert b"role:master" in response
    with server.client() as client:
        assert is_blocked(client)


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
        (("ID", 0, 1), r"^invalid lease_ms: must be greater than 0$"),
        ((1, 0), r"^invalid lease_ms: must be greater than 0$"),
        (("ID", "soon", 1), r"lease_ms is not an integer or out of range$"),
        (("ID", -5, 1), r"lease_ms is not an integer or out of range$"),
        (("ID", "18446744073709551616", 1), r"lease_ms is not an integer or out of range$"),
        (("ID", 1000, "first"), r"election_version is not an integer or out of range$"),
        (("ID", 1000, -1), r"election_version is not an integer or out of range$"),
        (("first", 1000), r"election_version is not an integer or out of range$"),
        ((1, "soon"), r"ttl_ms is not an integer or out of range$"),
        ((1, 1000, "NONCE", "x"), r"nonce is not an integer or out of range$"),
        ((), r"^wrong number of arguments"),
        ((1,), r"^wrong number of arguments"),
        (("ID", 1, 2, 3), r"^wrong number of arguments"),
        (("ID", 1, 2, "NONCE", 4, 5), r"^wrong number of arguments"),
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
        ("CLUSTERX", "HEARTBEAT", 1, 1000),
        ("CLUSTERX", "NONCE"),
        ("CLUSTERX", "VERSION"),
        ("CLUSTER", "NODES"),
    ):
        with pytest.raises(redis.ResponseError, match="Cluster mode is not enabled"):
            server.command(*command)


def test_prefix_of_the_error_is_configurable(server: Server) -> None:
    with server.client() as client:
        client.config_set("master-lease-error-prefix", "LEASEEXPIRED")
        with pytest.raises(redis.ResponseError, match=f"^LEASEEXPIRED {BLOCKED}"):
            client.set("key", "1")


# -- Added by the gate -----------------------------------------------------------------------------


def test_ttl_counts_from_the_nonce(server: Server) -> None:
    nonce = server.nonce()
    issued = time.monotonic()
    wait_until(lambda: time.monotonic() - issued > 0.3, "time to pass")
    reply = server.heartbeat(epoch=4, ttl_ms=LONG_TTL_MS, nonce=nonce)
    assert reply.accepted
    assert reply.epoch == 4
    assert reply.remaining_ms <= LONG_TTL_MS - 300
    assert reply.next_nonce != nonce
    # A nonce counts from the moment it was issued, however often it is sent.
    assert (
        server.heartbeat(epoch=4, ttl_ms=LONG_TTL_MS, nonce=nonce).remaining_ms <= LONG_TTL_MS - 300
    )
    never_issued = server.heartbeat(epoch=4, ttl_ms=LONG_TTL_MS, nonce=nonce + 10**9)
    assert not never_issued.accepted
    assert "nonce" in never_issued.reason


def test_heartbeat_queued_in_a_stopped_process(server: Server) -> None:
    """A heartbeat waits in the socket of a stopped process until its lease is over."""
    with server.client() as client, Controller(server) as controller:
        hold_briefly(server, client)
        nonce = server.nonce()
        with stopped_past_expiry(server):
            controller.send(0, SHORT_TTL_MS, "NONCE", nonce)
        assert controller.replies.readline()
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
        with pytest.raises(redis.ResponseError, match="local=8, received=7"):
            client.execute_command("CLUSTERX", "HEARTBEAT", server.id, LONG_TTL_MS, 7)
        assert is_blocked(client)
        assert server.heartbeat(epoch=9, ttl_ms=LONG_TTL_MS).accepted
        assert not is_blocked(client)


def test_higher_epoch_of_another_node_closes_at_once(server: Server) -> None:
    assert server.heartbeat(epoch=1, ttl_ms=LONG_TTL_MS).accepted
    with server.client() as client:
        assert not is_blocked(client)
        client.execute_command("CLUSTERX", "HEARTBEAT", node_id("b"), LONG_TTL_MS, 2)
        with pytest.raises(redis.ResponseError, match=f"{BLOCKED}.*superseded"):
            client.set("key", "1")
        with pytest.raises(redis.ResponseError, match="local=2, received=1"):
            client.execute_command("CLUSTERX", "HEARTBEAT", server.id, LONG_TTL_MS, 1)


def test_heartbeats_do_not_wait_for_a_write_stall(start_server: StartServer) -> None:
    server = start_server(workers="2")
    assert server.heartbeat(epoch=1, ttl_ms=LONG_TTL_MS).accepted
    writers = [threading.Thread(target=server.command, args=("SET", f"k{i}", i)) for i in range(4)]
    with stalled(server):
        for thread in writers:
            thread.start()
        wait_until(lambda: server.lease()["lease_in_flight"], "a stalled write")
        during = [server.heartbeat(epoch=1, ttl_ms=LONG_TTL_MS) for _ in range(6)]
    assert all(reply.accepted and reply.remaining_ms > 0 for reply in during)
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
        assert not one.renews(1, LONG_TTL_MS)
        assert not other.renews(server.id, LONG_TTL_MS, 1)
        assert is_blocked(client)
        assert one.renews(1, LONG_TTL_MS)
        assert other.renews(server.id, LONG_TTL_MS, 1)
        assert not is_blocked(client)


def test_version_zero_grants_the_lease(server: Server) -> None:
    with server.client() as client, Controller(server) as controller:
        assert [controller.renews(server.id, LONG_TTL_MS, 0) for _ in range(2)] == [False, True]
        assert not is_blocked(client)
    assert server.lease()["lease_epoch"] == 1


def test_empty_name_is_no_grant(server: Server) -> None:
    with server.client() as client, Controller(server) as controller:
        assert not any(controller.renews("", LONG_TTL_MS, 1) for _ in range(2))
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
                connection.send(1, SHORT_TTL_MS)
        assert not any(connection.is_accepted() for connection in connections)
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


@pytest.mark.parametrize("first_epoch", [3, 1], ids=["current", "stale"])
def test_first_heartbeat_after_a_reset_is_rejected(server: Server, first_epoch: int) -> None:
    with server.client() as client, Controller(server) as controller:
        wait_until(lambda: controller.renews(2, LONG_TTL_MS), "the lease")
        client.execute_command("SLAVEOF", "127.0.0.1", free_port())
        client.execute_command("SLAVEOF", "NO", "ONE")
        assert not controller.renews(first_epoch, LONG_TTL_MS)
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
            in_flight = server.lease()["lease_in_flight"]
            write = pool.submit(server.command, "SET", "in", "flight")
            wait_until(lambda: server.lease()["lease_in_flight"] > in_flight, "a write in flight")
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
