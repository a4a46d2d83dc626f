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


def ask(
    address: str, target: str, method: str = "GET", headers: dict[str, str] | None = None
) -> tenure.types.OpsResponse:
    """Sends one request."""
    host, port = address.split(":")
    connection = http.client.HTTPConnection(host, int(port), timeout=2 * LIMIT)
    with contextlib.closing(connection):
        connection.request(method, target, headers=headers or {})
        answer = connection.getresponse()
        return tenure.types.OpsResponse(
            answer.status, dict(answer.getheaders()), answer.read().decode()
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


class Probed(Cluster):
    """Cluster whose members answer probes."""

    def __init__(self, where: Path) -> None:
        super().__init__(where)
        self.ops = {name: free_address() for name in self.names}

    def start_member(self, name: str, address: str, **settings: object):
        return super().start_member(name, address, ops_listen=self.ops[name], **settings)

    def status(self, i: int, target: str) -> int:
        return ask(self.ops[f"n{i}"], target).status


@pytest.mark.suite("integration")
def test_members_stay_live_and_are_ready_only_with_a_quorum(tmp_path):
    """A killed leader is replaced. Without a majority a member lives, and is not ready."""
    with Probed(tmp_path) as cluster:

        def are(expected: int, members: list[int], target: str = "/health/ready") -> bool:
            assert all(cluster.status(i, "/health/live") == 200 for i in members)
            return all(cluster.status(i, target) == expected for i in members)

        wait_until(lambda: are(200, [0, 1, 2]), "all are ready")
        killed = cluster.leader()
        cluster.kill(killed)
        left = cluster.others(killed)
        cluster.leader(left)
        wait_until(lambda: are(200, left), "the others are ready again")
        leads = cluster.leader(left)
        follows = next(i for i in left if i != leads)
        cluster.stop(leads)
        wait_until(lambda: are(503, [follows]), "the last one is not ready")
        address = cluster.ops[f"n{follows}"]
        wait_until(lambda: ask(address, "/healthz").body.startswith("no_quorum: "))
        wait_until(lambda: are(200, [follows], "/health/ready?quorum=any"))
        cluster.cont(leads)
        wait_until(lambda: are(200, left), "both are ready")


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
        self._over = threading.Event()
        self._threads = [threading.Thread(target=self._write, args=[i]) for i in (0, 1)]

    def _write(self, i: int) -> None:
        epoch = 0
        while not self._over.is_set():
            with contextlib.suppress(tenure.DeniedError, tenure.UncertainError):
                with self.gates[i].write() as permit:
                    if permit.epoch != epoch:
                        epoch, self.data[i] = permit.epoch, list(self.data[1 - i])
                    number = next(self._numbers)
                    # The write takes a while, so that a drain finds it in flight.
                    self._over.wait(0.001)
                    self.data[i].append(number)
                self.acknowledged.append(number)
                continue
            self._over.wait(0.001)

    def __enter__(self) -> Servers:
        for i, node in enumerate(self.nodes):
            node.wait_ready(timeout=LIMIT)
            self.gates[i].hold("db/master", ttl=600)
        wait_until(lambda: self.masters(), "there is a master")
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.rest()
        for node in self.nodes:
            node.close(timeout=LIMIT)

    def is_written(self) -> None:
        """Waits until the master has acknowledged a further write."""
        before = len(self.acknowledged)
        # The next one may have been under way at another master.
        wait_until(lambda: len(self.acknowledged) > before + 1, "writes go on")

    def rest(self) -> None:
        """Ends the writing."""
        self._over.set()
        for thread in self._threads:
            if thread.is_alive():
                thread.join(LIMIT)

    def epoch(self, i: int) -> int:
        """Returns the epoch under which a server says that it is the master; 0 if it is not."""
        answer = ask(self.ops[i], "/health/gate/db/master")
        return int(answer.headers["tenure-epoch"]) if answer.status == 200 else 0

    def masters(self) -> list[int]:
        return [i for i in (0, 1) if self.epoch(i)]

    def drain(self, i: int) -> tenure.types.OpsResponse:
        return ask(self.ops[i], DRAIN, "POST", AUTHORIZED)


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
    highest, wrong, over = [0], [], threading.Event()

    def look(i: int) -> None:
        while not over.is_set():
            before = highest[0]
            epoch = servers.epoch(i)
            if epoch and epoch < before:
                wrong.append((i, epoch, before))
            highest[0] = max(highest[0], epoch)
            over.wait(0.001)

    threads = [threading.Thread(target=look, args=[i]) for i in (0, 1)]
    for thread in threads:
        thread.start()
    try:
        for _ in range(rounds):
            (master,) = wait_until(servers.masters, "there is a master")
            servers.is_written()
            drained = servers.drain(master)
            assert (drained.status, drained.body) == (200, "drained\n")
            assert servers.drain(master).status == 200, "a second drain changes nothing"
            ready = ask(servers.ops[master], "/health/ready")
            assert (ready.status, ready.body.split(":")[0]) == (503, "draining")
            wait_until(lambda m=master: servers.masters() == [1 - m], "the other one is the master")
            assert ask(servers.ops[master], DRAIN, "DELETE", AUTHORIZED).status == 200
            wait_until(lambda m=master: ask(servers.ops[m], "/health/ready").status == 200)
    finally:
        over.set()
        for thread in threads:
            thread.join(LIMIT)
    (master,) = servers.masters()
    servers.is_written()
    servers.rest()
    assert not wrong
    assert set(servers.acknowledged) <= set(servers.data[master])


def test_drain_reports_remaining_work_and_can_be_undone(token_file):
    """A write in flight keeps the lease held until it completes, and is acknowledged."""
    with tenure.Node(ops_token_file=token_file, **PATIENT) as node:
        gate = node.gate("g")
        gate.hold("office", ttl=600)
        wait_until(gate.check, "the gate is open")
        lock = node.acquire("k")
        with gate.write():
            left = node.ops("/health/drain?timeout=0", "POST", AUTHORIZED)
            assert (left.status, gate.check()) == (503, False)
            assert left.body.startswith("remaining:\ngate g: 1 writes are still in flight\n")
            assert node.ops("/health/drain", "DELETE", AUTHORIZED).status == 200
            assert gate.check()
        lines = node.ops(DRAIN, "POST", AUTHORIZED).body.splitlines()
        assert lines == ["drained", "locks that the application must release: 1"]
        assert lock.held
        assert node.holder("office") is None
        assert node.ops("/health/drain", "DELETE", AUTHORIZED).status == 200
        wait_until(gate.check, "the gate is open again")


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


# Scenario F60 of docs/evidence.md.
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
            said = node.ops(f"/health/drain?timeout={timeout}", "POST", AUTHORIZED)
            assert (said.status, said.body.split(":")[0]) == (400, "timeout")


@pytest.mark.suite("integration")
def test_drained_or_decommissioned_server_is_not_ready(tmp_path):
    """A server is told by the table of shards that it is drained, or leaves."""
    with two_groups(tmp_path) as db:
        node, shards = db["s2"].node, db["s1"].shards

        def says(word: str) -> bool:
            return node.ops("/health/ready").body.startswith(word)

        wait_until(lambda: says("ready"), "it is ready")
        shards.evacuate("s2")
        wait_until(lambda: says("draining: "), "it is drained")
        shards.restore("s2")
        wait_until(lambda: says("ready"), "it is ready again")
        shards.execute(decommission=["s2"])
        wait_until(lambda: says("decommissioned: "), "it leaves")


def test_gate_probe_fails_for_an_open_gate_without_a_lease():
    """Unsafe options admit writes without a lease, but a load balancer must not route any there."""
    with tenure.Node(gate_refresh_window=10.0) as node:
        gate = node.gate("a/b", start_open=True)
        assert gate.check()
        assert node.ops("/health/gate/a/b").status == 503
        gate.heartbeat(7, ttl=60, nonce=gate.next_nonce())
        for target in ("/health/gate/a/b", "/health/gate/a%2Fb"):
            answer = node.ops(target)
            assert (answer.status, answer.headers["Tenure-Epoch"]) == (200, "7")
            assert 0 < int(answer.headers["Tenure-Remaining-Ms"]) <= 60_000
        gate.observe(8, "other")
        assert node.ops("/health/gate/a/b").status == 503
        assert node.ops("/health/gate/a").status == 404


def test_the_same_for_tasks():
    async def main():
        async with tenure.aio.Node() as node:
            return await node.ops("/health/live")

    assert asyncio.run(main()).body == "live\n"


def test_bad_requests_are_refused_and_stop_nobody():
    """Wrong hosts, methods, paths and headers get an error each."""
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
            assert ask(address, target, method, headers).status == expected, (target, method)
        # The response may be lost, since the connection is closed before all was read.
        with contextlib.suppress(ConnectionError):
            assert ask(address, "/health/live", headers={"X": "x" * 100_000}).status == 431
        with connected(address) as raw:
            raw.sendall(b"\x16\x03\x01\r\n\r\n")
            assert raw.recv(100)[:12] in (b"HTTP/1.1 400", b"")
        assert ask(address, "/health/live").status == 200
    with pytest.raises(ConnectionRefusedError):
        ask(address, "/health/live")


@pytest.mark.suite("integration")
def test_an_address_that_is_taken_is_tried_again():
    """The status says so meanwhile. The former process of a restart may still have it."""
    address = free_address()

    def unanswered(node: tenure.Node) -> list[str]:
        items = json.loads(node.ops("/status").body)["alerts"]
        return [item["text"] for item in items if item["id"] == "ops_listen_failed"]

    with (
        tenure.Node(node_id="old", ops_listen=address) as old,
        tenure.Node(node_id="new", ops_listen=address) as new,
    ):
        assert unanswered(old) == []
        [text] = unanswered(new)
        assert address in text
        old.close()

        def answers() -> bool:
            with contextlib.suppress(ConnectionError):
                return json.loads(ask(address, "/status").body)["node_id"] == "new"
            return False

        wait_until(answers, "the new one answers")
        wait_until(lambda: unanswered(new) == [], "nothing needs attention")


@pytest.mark.suite("integration")
def test_slow_clients_make_room_for_others():
    """64 clients that do not end their requests are cut off, and the 65th is answered."""
    address = free_address()
    with tenure.Node(ops_listen=address), contextlib.ExitStack() as stack:
        slow = [stack.enter_context(connected(address)) for _ in range(64)]
        for connection in slow:
            connection.sendall(b"GET /health/live HTTP/1.1\r\n")
        assert ask(address, "/health/live").status == 200
        for connection in slow:
            with contextlib.suppress(ConnectionError):
                assert connection.recv(100)[:12] in (b"HTTP/1.1 408", b"")
