"""Gossip-based failure detection, as hosts observe it."""

from __future__ import annotations

import asyncio
import contextlib
import random
import signal
import socket
import subprocess
import threading
from collections.abc import Iterator

import pytest

import tenure
import tenure.aio
from cluster import (
    PATIENT,
    Cluster,
    Member,
    free_address,
)
from native import compile_program, dev_prefix
from shell import tenure_command, values
from waiting import LIMIT, scaled, scaled_ms, wait_until

pytestmark = pytest.mark.suite("integration")

CLIENT = {"request_timeout": scaled(30.0), "session_ttl": scaled(20.0)}
NO_SUSPICION = {
    "gossip_interval": 60.0,
    "gossip_direct": 25.0,
    "gossip_indirect": 25.0,
    "gossip_suspicion_min": 60.0,
}
"""Gossip timeouts so long that no peer is suspected during a test."""
STATES = (None, "alive", "suspect", "dead", "left")
"""Peer states, indexed by their value in the C API."""


def host(cluster, name, **settings):
    """Opens a client that takes part in gossip."""
    merged = {"gossip_listen": free_address(), **CLIENT, **NO_SUSPICION, **settings}
    return tenure.connect(cluster.addresses, node_id=name, **merged)


def state_of(client, name):
    return {peer.node: peer.state for peer in client.peers()}.get(name)


class Transitions:
    """State transitions of the peer ``x``, as one API reports them."""

    def __init__(self) -> None:
        self.seen: list[tuple[str | None, str]] = []

    def record(self, change) -> None:
        if change.node == "x":
            self.seen.append((change.old, change.current))

    def read(self, lines) -> None:
        for line in lines:
            old, new = line.split()
            self.seen.append((STATES[int(old)], STATES[int(new)]))


@contextlib.contextmanager
def program(path, cluster, log) -> Iterator[None]:
    """Runs a program that prints the changes of ``x``."""
    with subprocess.Popen(
        [path, ",".join(cluster.addresses), free_address(), "x"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        reader = threading.Thread(target=log.read, args=(process.stdout,), daemon=True)
        reader.start()
        try:
            yield
        finally:
            process.stdin.close()
            reader.join(LIMIT)
        assert process.wait(LIMIT) == 0


def test_every_api_reports_the_same_transitions(tmp_path):
    prefix = dev_prefix()
    in_c = compile_program(prefix, ["tests/c/peers.c"], tmp_path / "c")
    in_cpp = compile_program(
        prefix, ["tests/cpp/peers.cpp"], tmp_path / "cpp", "-std=c++17", compiler="c++"
    )
    logs = {name: Transitions() for name in ("c", "cpp", "python", "iterator", "asyncio")}

    async def follow(addresses):
        listen = free_address()
        async with tenure.aio.connect(
            addresses, node_id="aio", gossip_listen=listen, **CLIENT, **NO_SUSPICION
        ) as client:
            async for change in client.watch_peers():
                logs["asyncio"].record(change)
                if change.node == "end":
                    return

    def iterate(watch):
        for change in watch:
            logs["iterator"].record(change)

    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(Cluster(tmp_path, 1, **PATIENT))
        stack.enter_context(program(in_c, cluster, logs["c"]))
        stack.enter_context(program(in_cpp, cluster, logs["cpp"]))
        client = stack.enter_context(host(cluster, "python"))
        stop = client.watch_peers(logs["python"].record)
        watch = client.watch_peers()
        threads = [
            threading.Thread(target=iterate, args=(watch,), daemon=True),
            threading.Thread(target=lambda: asyncio.run(follow(cluster.addresses)), daemon=True),
        ]
        for thread in threads:
            thread.start()
        wait_until(
            lambda: {peer.node for peer in client.peers()} >= {"c", "cpp", "aio"}, "all are listed"
        )

        expected: list[tuple[str | None, str]] = []

        def expect(*states: tuple[str | None, str]) -> None:
            expected.extend(states)
            wait_until(
                lambda: all(len(log.seen) >= len(expected) for log in logs.values()),
                f"all have seen {states}",
            )
            assert {name: log.seen for name, log in logs.items()} == dict.fromkeys(logs, expected)

        x = host(cluster, "x")
        expect((None, "alive"))
        x.close(timeout=LIMIT)
        expect(("alive", "left"))
        settings = {"node_id": "x", "connect": cluster.addresses, "gossip_listen": free_address()}
        first = Member({**settings, **CLIENT, **NO_SUSPICION}, tmp_path / "x.log")
        expect(("left", "alive"))
        # A restart before the failure is detected must still be reported as two instances.
        first.kill()
        second = Member({**settings, **CLIENT, **NO_SUSPICION}, tmp_path / "x.log")
        expect(("alive", "dead"), ("dead", "alive"))
        second.shutdown()
        expect(("alive", "left"))

        watch.close()
        stop()
        with host(cluster, "end"):
            for thread in threads:
                thread.join(LIMIT)
                assert not thread.is_alive()


def test_newer_of_two_processes_with_one_name_is_listed(tmp_path):
    with (
        Cluster(tmp_path, 1, **PATIENT) as cluster,
        host(cluster, "a") as a,
        host(cluster, "x") as first,
    ):
        wait_until(lambda: state_of(a, "x") == "alive", "x is known")
        with host(cluster, "x") as second:
            for client, listing in ((first, "replaced"), (second, "listed")):
                wait_until(
                    lambda c=client, s=listing: c.status()["gossip"]["listing"] == s, listing
                )
            assert state_of(a, "x") == "alive"
        wait_until(lambda: state_of(a, "x") == "alive", "the first process is listed again")


class LossyRelay:
    """Forwards datagrams to an address, dropping the fraction ``loss_rate``."""

    def __init__(self, address: str, target: str, loss_rate: float) -> None:
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.bind(self._pair(address))
        self._target = self._pair(target)
        self._random = random.Random(16)
        self._loss_rate = loss_rate
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    @staticmethod
    def _pair(address: str) -> tuple[str, int]:
        host, port = address.rsplit(":", 1)
        return host, int(port)

    def _run(self) -> None:
        while datagram := self._socket.recv(2048):
            if self._random.random() >= self._loss_rate:
                self._socket.sendto(datagram, self._target)

    def close(self) -> None:
        # An empty datagram stops the thread.
        self._socket.sendto(b"", self._socket.getsockname())
        self._thread.join(LIMIT)
        self._socket.close()


def test_key_rotation_survives_packet_loss_and_a_paused_process(tmp_path):
    quick = {"gossip_interval": 0.25, "gossip_direct": 0.1, "gossip_indirect": 0.1}
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(Cluster(tmp_path, 1, **PATIENT))

        def settings():
            listen, advertise = free_address(), free_address()
            stack.callback(LossyRelay(advertise, listen, 0.2).close)
            return {"gossip_listen": listen, "gossip_advertise": advertise, **quick}

        hosts = [stack.enter_context(host(cluster, name, **settings())) for name in "abc"]
        paused = Member(
            {"node_id": "x", "connect": cluster.addresses, **CLIENT, **settings()},
            tmp_path / "x.log",
        )
        stack.callback(paused.kill)

        def all_alive(*names):
            for client in hosts:
                for name in names:
                    if name != client.node_id and state_of(client, name) != "alive":
                        return False
            return True

        def ids(client):
            return client.status()["gossip"]["keys"]

        wait_until(lambda: all_alive(*"abcx"), "all are alive")
        (old,) = ids(hosts[0])
        paused.signal(signal.SIGSTOP)
        new = hosts[0].admin.gossip_key("install")
        wait_until(lambda: all(new in ids(client) for client in hosts), "all know the new key")
        hosts[1].admin.gossip_key("use", new)
        with pytest.raises(tenure.errors.UnsafeError):
            hosts[1].admin.gossip_key("remove", new)
        hosts[2].admin.gossip_key("remove", old)
        wait_until(lambda: all(ids(client) == [new] for client in hosts), "the old key is gone")
        wait_until(lambda: all_alive(*"abc"), "the others are alive")
        paused.signal(signal.SIGCONT)
        wait_until(lambda: all_alive(*"abcx"), "the resumed process is alive")
        assert all(client.status()["gossip"]["dropped"].get("mac", 0) == 0 for client in hosts)


def test_peers_show_the_breaker(tmp_path):
    def breaker() -> str:
        with contextlib.suppress(tenure.UnavailableError):
            client.holder("k")
        (peer,) = client.peers()
        return peer.breaker

    with (
        Cluster(tmp_path, 1, gossip_listen=free_address()) as cluster,
        host(cluster, "python", request_timeout=scaled(1.0), breaker_failures=1) as client,
    ):
        wait_until(client.peers, "the member is listed")
        wait_until(lambda: breaker() == "closed", "the breaker is closed")
        cluster.pause(0)
        wait_until(lambda: breaker() == "open", "the breaker opens")
        cluster.resume(0)
        wait_until(lambda: breaker() == "closed", "the breaker closes")


@pytest.mark.suite("unit")
def test_without_gossip_there_are_no_peers(tmp_path):
    with tenure.Node() as node:
        for call in (node.peers, node.watch_peers, lambda: node.admin.gossip_key("rotate")):
            with pytest.raises(tenure.MisuseError):
                call()
    with pytest.raises(tenure.InvalidArgumentError, match=r"^gossip_listen: requires listen"):
        tenure.Node(gossip_listen="127.0.0.1:0")


def test_cli_lists_peers_and_rotates_the_gossip_key(tmp_path):
    with Cluster(tmp_path, 1, gossip_listen=f"{free_address()}") as cluster:
        connect = ["--connect", cluster.addresses[0], "--json"]
        connect += ["--set", f"request_timeout_ms={scaled_ms(30_000)}"]

        def peers():
            result = tenure_command("gossip", "peers", "--wait", "0.5", *connect)
            assert result.returncode == 0, result.stderr
            return values(result.stdout)

        rows = wait_until(peers, "the member is listed")
        assert [(row["node"], row["state"]) for row in rows] == [("n0", "alive")]
        rotated = tenure_command("gossip", "rotate-key", *connect)
        assert (rotated.returncode, values(rotated.stdout)) == (0, [{"key": 2}])
        wait_until(
            lambda: cluster[0].status()["gossip"]["keys"] == [1, 2], "the member has the new key"
        )
        assert tenure_command("gossip", "remove-key", "9", *connect).returncode == 1
