"""Health and drain over HTTP, as probes and load balancers use them."""

from __future__ import annotations

import asyncio
import contextlib
import http.client
import itertools
import json
import socket
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

import tenure
import tenure.aio
from cluster import Cluster, free_address
from dictdb import two_groups
from waiting import LIMIT, scaled, wait_until

TOKEN = "0123456789abcdef"
AUTHORIZED = {"Authorization": f"Bearer {TOKEN}"}
PATIENT = {"gate_refresh_window": 10.0, "session_ttl": scaled(600.0), "request_timeout": LIMIT}
"""Settings under which servers keep their leases on a busy machine.

The TTL is so long that a test fails if a successor has to wait for a lease to expire.
"""
DRAIN = f"/health/drain?timeout={LIMIT:.0f}"


def http_request(
    address: str, target: str, method: str = "GET", headers: dict[str, str] | None = None
) -> tenure.types.OpsResponse:
    """Sends one request."""
    host, port = address.split(":")
    connection = http.client.HTTPConnection(host, int(port), timeout=2 * LIMIT)
    with contextlib.closing(connection):
        connection.request(method, target, headers=headers or {})
        response = connection.getresponse()
        return tenure.types.OpsResponse(
            response.status, dict(response.getheaders()), response.read().decode()
        )


def connected(address: str) -> socket.socket:
    host, port = address.split(":")
    return socket.create_connection((host, int(port)), LIMIT)


@pytest.fixture
def token_file(tmp_path: Path) -> str:
    path = tmp_path / "ops.token"
    path.write_text(TOKEN + "\n")
    path.chmod(0o600)
    return str(path)


class ProbedCluster(Cluster):
    """Cluster whose members serve HTTP probes."""

    def __init__(self, root: Path) -> None:
        super().__init__(root)
        self.ops = {name: free_address() for name in self.names}

    def start_member(self, name: str, address: str, **settings: object):
        return super().start_member(name, address, ops_listen=self.ops[name], **settings)

    def status(self, i: int, target: str) -> int:
        return http_request(self.ops[f"n{i}"], target).status


@pytest.mark.suite("integration")
def test_members_stay_live_and_are_ready_only_with_a_quorum(tmp_path):
    """A killed leader is replaced. Without a quorum, a member is live but not ready."""
    with ProbedCluster(tmp_path) as cluster:

        def all_return(expected: int, members: list[int], target: str = "/health/ready") -> bool:
            assert all(cluster.status(i, "/health/live") == 200 for i in members)
            return all(cluster.status(i, target) == expected for i in members)

        wait_until(lambda: all_return(200, [0, 1, 2]), "all are ready")
        killed = cluster.leader()
        cluster.kill(killed)
        remaining = cluster.others(killed)
        cluster.leader(remaining)
        wait_until(lambda: all_return(200, remaining), "the others are ready again")
        leader = cluster.leader(remaining)
        follower = next(i for i in remaining if i != leader)
        cluster.pause(leader)
        wait_until(lambda: all_return(503, [follower]), "the remaining member is not ready")
        address = cluster.ops[f"n{follower}"]
        wait_until(lambda: http_request(address, "/healthz").body.startswith("no_quorum: "))
        wait_until(lambda: all_return(200, [follower], "/health/ready?quorum=any"))
        cluster.resume(leader)
        wait_until(lambda: all_return(200, remaining), "both are ready")


class Servers:
    """Two database servers, one of them the primary, each with a writer thread.

    A new primary starts from a copy of the other server's data, so anything that the old primary
    writes afterwards is lost.
    """

    def __init__(self, addresses: list[str], token_file: str) -> None:
        self.ops = [free_address(), free_address()]
        self.nodes = [
            tenure.connect(
                addresses, node_id=f"s{i}", ops_listen=ops, ops_token_file=token_file, **PATIENT
            )
            for i, ops in enumerate(self.ops)
        ]
        self.gates = [node.gate("db/master") for node in self.nodes]
        self.data: list[list[int]] = [[], []]
        self.acknowledged: list[int] = []
        self._numbers = itertools.count()
        self._stopped = threading.Event()
        self._threads = [threading.Thread(target=self._write, args=[i]) for i in (0, 1)]

    def _write(self, i: int) -> None:
        epoch = 0
        while not self._stopped.is_set():
            with contextlib.suppress(tenure.DeniedError, tenure.UncertainError):
                with self.gates[i].write() as permit:
                    if permit.epoch != epoch:
                        epoch, self.data[i] = permit.epoch, list(self.data[1 - i])
                    number = next(self._numbers)
                    # The write takes a while, so that a drain finds it in flight.
                    self._stopped.wait(0.001)
                    self.data[i].append(number)
                self.acknowledged.append(number)
                continue
            self._stopped.wait(0.001)

    def __enter__(self) -> Servers:
        for i, node in enumerate(self.nodes):
            node.wait_ready(timeout=LIMIT)
            self.gates[i].hold("db/master", ttl=600)
        wait_until(lambda: self.primaries(), "there is a primary")
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop_writers()
        for node in self.nodes:
            node.close(timeout=LIMIT)

    def wait_for_write(self) -> None:
        """Waits until the current primary has acknowledged another write."""
        before = len(self.acknowledged)
        # The next acknowledgement may be for a write that was in flight on the old primary.
        wait_until(lambda: len(self.acknowledged) > before + 1, "writes continue")

    def stop_writers(self) -> None:
        """Stops the writer threads."""
        self._stopped.set()
        for thread in self._threads:
            if thread.is_alive():
                thread.join(LIMIT)

    def epoch(self, i: int) -> int:
        """Returns the epoch in which a server reports being the primary, or 0 if it is not."""
        response = http_request(self.ops[i], "/health/gate/db/master")
        return int(response.headers["tenure-epoch"]) if response.status == 200 else 0

    def primaries(self) -> list[int]:
        return [i for i in (0, 1) if self.epoch(i)]

    def drain(self, i: int) -> tenure.types.OpsResponse:
        return http_request(self.ops[i], DRAIN, "POST", AUTHORIZED)


@pytest.fixture
def servers(tmp_path: Path, token_file: str) -> Iterator[Servers]:
    with (
        Cluster(tmp_path / "ledger", 1, request_timeout=LIMIT) as ledger,
        Servers(ledger.addresses, token_file) as both,
    ):
        yield both


@pytest.mark.parametrize(
    "rounds",
    [
        pytest.param(10, marks=pytest.mark.suite("integration")),
        pytest.param(50, marks=pytest.mark.suite("slow")),
    ],
)
def test_alternating_drains_keep_one_primary_and_lose_no_write(servers, rounds):
    """Once a server is the primary in some epoch, no server claims to be in a lower one.

    Every acknowledged write survives every drain.
    """
    highest, regressions, stopped = [0], [], threading.Event()

    def poll(i: int) -> None:
        while not stopped.is_set():
            before = highest[0]
            epoch = servers.epoch(i)
            if epoch and epoch < before:
                regressions.append((i, epoch, before))
            highest[0] = max(highest[0], epoch)
            stopped.wait(0.001)

    threads = [threading.Thread(target=poll, args=[i]) for i in (0, 1)]
    for thread in threads:
        thread.start()
    try:
        for _ in range(rounds):
            (primary,) = wait_until(servers.primaries, "there is a primary")
            servers.wait_for_write()
            drained = servers.drain(primary)
            assert (drained.status, drained.body) == (200, "drained\n")
            assert servers.drain(primary).status == 200, "a second drain changes nothing"
            ready = http_request(servers.ops[primary], "/health/ready")
            assert (ready.status, ready.body.split(":")[0]) == (503, "draining")
            wait_until(
                lambda m=primary: servers.primaries() == [1 - m], "the other server is the primary"
            )
            assert http_request(servers.ops[primary], DRAIN, "DELETE", AUTHORIZED).status == 200
            wait_until(
                lambda m=primary: http_request(servers.ops[m], "/health/ready").status == 200
            )
    finally:
        stopped.set()
        for thread in threads:
            thread.join(LIMIT)
    (primary,) = servers.primaries()
    servers.wait_for_write()
    servers.stop_writers()
    assert not regressions
    assert set(servers.acknowledged) <= set(servers.data[primary])


def test_drain_does_not_count_the_locks_of_the_scheduler(token_file):
    with tenure.Node(ops_token_file=token_file, **PATIENT) as node, node.orchestrator() as jobs:
        has_run = threading.Event()
        jobs.task("work")(lambda _: has_run.set())
        jobs.schedule("job", "work", scope="singleton", every=1)
        assert has_run.wait(LIMIT)
        assert node.ops(DRAIN, "POST", AUTHORIZED).body.splitlines() == ["drained"]


def test_drain_reports_remaining_work_and_can_be_undone(token_file):
    """A write in flight keeps the gate open until it completes, and is acknowledged."""
    with tenure.Node(ops_token_file=token_file, **PATIENT) as node:
        gate = node.gate("g")
        gate.hold("lease", ttl=600)
        wait_until(gate.check, "the gate is open")
        lock = node.acquire("k")
        with gate.write():
            remaining = node.ops("/health/drain?timeout=0", "POST", AUTHORIZED)
            assert (remaining.status, gate.check()) == (503, True)
            assert remaining.body.startswith("remaining:\ngate g: waiting for a long write\n")
            assert node.ops("/health/drain", "DELETE", AUTHORIZED).status == 200
            assert gate.check()
        lines = node.ops(DRAIN, "POST", AUTHORIZED).body.splitlines()
        assert lines == ["drained", "locks that the application must release: 1"]
        assert lock.held
        assert node.holder("lease") is None
        assert node.ops("/health/drain", "DELETE", AUTHORIZED).status == 200
        wait_until(gate.check, "the gate is open again")


def test_gate_without_a_grace_period_is_drained_at_once(token_file):
    with tenure.Node(ops_token_file=token_file, **PATIENT) as node:
        gate = node.gate("g", mode="log-only")
        gate.hold("lease", ttl=600)
        wait_until(lambda: gate.status()["phase"] == "open", "the gate is open")
        with gate.write():
            assert node.ops("/health/drain?timeout=0", "POST", AUTHORIZED).status == 503
            assert gate.status()["phase"] == "draining"
        assert node.ops(DRAIN, "POST", AUTHORIZED).status == 200


@pytest.mark.suite("integration")
def test_draining_the_leader_transfers_leadership(tmp_path, token_file):
    """A drained leader is already a follower when the response arrives."""
    with Cluster(tmp_path, ops_token_file=token_file) as cluster:
        leader = cluster.leader()

        def hands_over() -> bool:
            if cluster[leader].ops(DRAIN, "POST", AUTHORIZED)["status"] != 200:
                return False
            return cluster[leader].view()["leader"] not in (None, cluster[leader].name)

        # A stalled successor may lose the leadership to the drained member again.
        wait_until(hands_over, "the drained member follows another leader")


def test_wrong_tokens_are_counted_and_logged(tmp_path, token_file, caplog):
    read_token = tmp_path / "read.token"
    read_token.write_text(TOKEN[::-1])
    read_token.chmod(0o600)
    address, wrong = free_address(), {"Authorization": "Bearer guess"}
    tokens = {"ops_token_file": token_file, "ops_read_token_file": str(read_token)}
    with tenure.connect(free_address(), ops_listen=address, secret_file=token_file, **tokens):
        for headers, expected in (AUTHORIZED, 200), ({}, 401), (wrong, 401):
            assert http_request(address, "/status", headers=headers).status == expected
        assert http_request(address, DRAIN, "POST", wrong).status == 401
        metrics = http_request(address, "/metrics", headers=wrong).body
        assert 'tenure_connections_rejected_total{reason="ops_token"} 3\n' in metrics
        wait_until(lambda: "rejected an HTTP token" in caplog.text)
    assert "guess" not in caplog.text


def test_drain_requires_the_ops_token(tmp_path, token_file):
    """Draining is forbidden without ``ops_token_file``, and otherwise requires the token."""
    for settings, headers, expected in (
        ({}, AUTHORIZED, 403),
        ({"ops_token_file": str(tmp_path / "missing")}, AUTHORIZED, 403),
        ({"ops_token_file": token_file}, {}, 401),
        ({"ops_token_file": token_file}, {"Authorization": f"Bearer {TOKEN}x"}, 401),
        ({"ops_token_file": token_file}, {"authorization": f"bearer {TOKEN}"}, 200),
    ):
        with tenure.Node(**settings) as node:
            for method in ("POST", "DELETE"):
                assert node.ops(DRAIN, method, headers).status == expected
            assert node.ops("/health/ready").status == 200
    with tenure.Node(ops_token_file=token_file) as node:
        for timeout in ("", "-1", "1.5", "3601", "x"):
            response = node.ops(f"/health/drain?timeout={timeout}", "POST", AUTHORIZED)
            assert (response.status, response.body.split(":")[0]) == (400, "timeout")


@pytest.mark.suite("integration")
def test_evacuated_or_decommissioned_server_is_not_ready(tmp_path):
    """A server learns its state from the replication table."""
    with two_groups(tmp_path) as db:
        node, admin = db["s2"].node, db["s1"].node

        def readiness_is(state: str) -> bool:
            return node.ops("/health/ready").body.startswith(state)

        wait_until(lambda: readiness_is("ready"), "the server is ready")
        admin.servers.evacuate("s2")
        wait_until(lambda: readiness_is("draining: "), "the server is evacuated")
        admin.servers.restore("s2")
        wait_until(lambda: readiness_is("ready"), "the server is ready again")
        admin.servers.decommission("s2")
        wait_until(lambda: readiness_is("decommissioned: "), "the server is decommissioned")


def test_gate_probe_fails_for_an_open_gate_without_a_lease():
    """Unsafe options admit writes without a lease, but a load balancer must not route any there."""
    with tenure.Node(gate_refresh_window=10.0) as node:
        gate = node.gate("a/b", start_open=True)
        assert gate.check()
        assert node.ops("/health/gate/a/b").status == 503
        gate.heartbeat(7, ttl=60, nonce=gate.next_nonce())
        for target in ("/health/gate/a/b", "/health/gate/a%2Fb"):
            response = node.ops(target)
            assert (response.status, response.headers["Tenure-Epoch"]) == (200, "7")
            assert 0 < int(response.headers["Tenure-Remaining-Ms"]) <= 60_000
        gate.observe(8, "other")
        assert node.ops("/health/gate/a/b").status == 503
        assert node.ops("/health/gate/a").status == 404


def test_asyncio_node_serves_ops_requests():
    async def main():
        async with tenure.aio.Node() as node:
            return await node.ops("/health/live")

    assert asyncio.run(main()).body == "live\n"


def test_bad_requests_are_rejected_without_affecting_the_server():
    """Invalid hosts, methods, paths and headers each get an error response."""
    address = free_address()
    with tenure.Node(ops_listen=address):
        for target, method, headers, expected in (
            ("/health/live", "GET", {"Host": "evil.example"}, 421),
            ("/health/live", "GET", {"Host": "localhost:1"}, 200),
            ("/health/live", "HEAD", {}, 200),
            ("/health/live", "POST", {}, 405),
            ("/health/drain", "GET", {}, 405),
            ("/health/gate/", "GET", {}, 404),
            ("/health/../x", "GET", {}, 404),
            ("/" + "x" * 1000, "GET", {}, 404),
        ):
            assert http_request(address, target, method, headers).status == expected, (
                target,
                method,
            )
        # The response may be lost, because the server closes before reading the whole request.
        with contextlib.suppress(ConnectionError):
            assert http_request(address, "/health/live", headers={"X": "x" * 100_000}).status == 431
        with connected(address) as raw:
            raw.sendall(b"\x16\x03\x01\r\n\r\n")
            assert raw.recv(100)[:12] in (b"HTTP/1.1 400", b"")
        assert http_request(address, "/health/live").status == 200
    with pytest.raises(ConnectionRefusedError):
        http_request(address, "/health/live")


@pytest.mark.suite("integration")
def test_ops_address_in_use_is_retried():
    """During a restart the old process may still hold the address. An alert reports this."""
    address = free_address()

    def listen_alerts(node: tenure.Node) -> list[str]:
        items = json.loads(node.ops("/status").body)["alerts"]
        return [item["text"] for item in items if item["id"] == "ops_listen_failed"]

    with (
        tenure.Node(node_id="old", ops_listen=address) as old,
        tenure.Node(node_id="new", ops_listen=address) as new,
    ):
        assert listen_alerts(old) == []
        [text] = listen_alerts(new)
        assert address in text
        old.close()

        def responds() -> bool:
            with contextlib.suppress(ConnectionError):
                return json.loads(http_request(address, "/status").body)["node_id"] == "new"
            return False

        wait_until(responds, "the new node responds")
        wait_until(lambda: listen_alerts(new) == [], "the alert is cleared")


@pytest.mark.suite("integration")
def test_slow_clients_are_disconnected_to_admit_others():
    """64 clients that never finish their requests are disconnected, and the 65th is served."""
    address = free_address()
    with tenure.Node(ops_listen=address), contextlib.ExitStack() as stack:
        slow = [stack.enter_context(connected(address)) for _ in range(64)]
        for connection in slow:
            connection.sendall(b"GET /health/live HTTP/1.1\r\n")
        assert http_request(address, "/health/live").status == 200
        for connection in slow:
            with contextlib.suppress(ConnectionError):
                assert connection.recv(100)[:12] in (b"HTTP/1.1 408", b"")
