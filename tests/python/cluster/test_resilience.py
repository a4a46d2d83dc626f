"""Partitions, slow responses, outages and hostile load, with the default timeouts."""

from __future__ import annotations

import contextlib
import socket
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

import tenure
from cluster import LONG_TTL, Cluster, acquired, free_address, wait_for_rejection
from tenure.testing._proxy import Proxy
from waiting import LIMIT, scaled, wait_until

pytestmark = pytest.mark.suite("integration")

LEASE = "primary"


@contextlib.contextmanager
def single_member(root: Path, address: str, advertise: str = "") -> Iterator[tenure.Node]:
    peers = {"a": advertise or address}
    settings = {"advertise": advertise} if advertise else {}
    with tenure.Node(node_id="a", data_dir=root, listen=address, peers=peers, **settings) as node:
        node.wait_ready(timeout=LIMIT)
        yield node


@contextlib.contextmanager
def client_of(address: str | list[str], **settings) -> Iterator[tenure.Node]:
    """Connects a client whose member may be gone when it closes."""
    client = tenure.connect(address, **settings)
    try:
        client.wait_ready(timeout=LIMIT)
        yield client
    finally:
        with contextlib.suppress(tenure.Error):
            client.close(timeout=0.1)


@pytest.fixture
def proxied(tmp_path: Path) -> Iterator[tuple[tenure.Node, Proxy]]:
    """A member that clients can reach only through a proxy."""
    address = free_address()
    with (
        contextlib.closing(Proxy(address)) as proxy,
        single_member(tmp_path / "a", address, advertise=proxy.address) as member,
    ):
        yield member, proxy


def holding_gate(node: tenure.Node, ttl: float | None = None) -> tenure.Gate:
    gate = node.gate("g", refresh_window=10)
    gate.hold(LEASE, ttl=ttl)
    return gate


REVOCATIONS = {
    "revoke": lambda member, _: member.revoke(LEASE, "failover", force_after=0.1),
    "force_release": lambda member, _: member.force_release(LEASE),
    "take_over": lambda member, old: member.take_over("new", old.secret, keep=False),
}


@pytest.mark.parametrize("how", REVOCATIONS)
def test_partitioned_primary_closes_before_its_successor_opens(proxied, how: str) -> None:
    member, proxy = proxied
    ttl = scaled(3.0)
    with client_of(proxy.address, session_ttl=ttl) as primary:
        old = holding_gate(primary, ttl)
        wait_until(old.check, "the primary's gate opens")
        new = holding_gate(member)
        proxy.is_stalled = True
        # A slow machine may have let the session expire already.
        with contextlib.suppress(tenure.ExpiredError):
            REVOCATIONS[how](member, primary)
        wait_until(new.check, "the successor's gate opens")
        assert not old.check()


@pytest.mark.parametrize("how", ["revoke", "force_release"])
def test_reachable_primary_confirms_a_revocation(proxied, how: str) -> None:
    member, proxy = proxied
    with client_of(proxy.address, session_ttl=LONG_TTL) as primary:
        old = holding_gate(primary, LONG_TTL)
        wait_until(old.check, "the primary's gate opens")
        new = holding_gate(member)
        wait_until(lambda: member.contenders(LEASE).waiters, "the successor is queued")
        REVOCATIONS[how](member, primary)
        wait_until(new.check, "the successor's gate opens long before the lease would expire")
        assert not old.check()


def test_slow_response_is_used(proxied) -> None:
    """The delay exceeds a third of the request timeout, within which the client hedges."""
    _, proxy = proxied
    with client_of(proxy.address, session_ttl=LONG_TTL) as client:
        proxy.response_delay = 1.5

        def acquire() -> tenure.Grant | None:
            with contextlib.suppress(tenure.UnavailableError):
                return client.try_acquire("k", ttl=LONG_TTL)

        grant = wait_until(acquire, "a request succeeds")
        proxy.response_delay = 0.0
        grant.release()


def test_timeout_below_the_round_trip_acquires_a_free_lock(proxied) -> None:
    _, proxy = proxied
    with client_of(proxy.address) as client:
        proxy.response_delay = 0.05

        def acquire() -> tenure.Grant | None:
            with contextlib.suppress(TimeoutError):
                return client.acquire("k", timeout=0.001)

        grant = wait_until(acquire, "a request succeeds")
        proxy.response_delay = 0.0
        grant.release()


def test_client_returns_to_its_load_balancer_within_one_request(tmp_path: Path) -> None:
    """The members advertise addresses that the client cannot reach, as outside a pod network."""
    peers = {name: free_address() for name in "abc"}
    with contextlib.ExitStack() as stack:
        for name, address in peers.items():
            for_clients = free_address()
            unreachable = stack.enter_context(contextlib.closing(Proxy(for_clients)))
            unreachable.is_stalled = True
            member = tenure.Node(
                node_id=name,
                data_dir=tmp_path / name,
                peers=peers,
                listen=address,
                listen_clients=for_clients,
                advertise_clients=unreachable.address,
            )
            stack.enter_context(member)
        balancer = stack.enter_context(contextlib.closing(Proxy(for_clients)))
        client = stack.enter_context(client_of(balancer.address))
        wait_until(
            lambda: len(client.admin.members()) == 3, "the client knows the advertised addresses"
        )

        def survives_a_restart() -> bool:
            with contextlib.suppress(tenure.UnavailableError):
                client.holder("k")
                balancer.disconnect()
                return client.holder("k") is None
            return False

        wait_until(survives_a_restart, "the first request after a restart succeeds")


@pytest.mark.suite("variants")
def test_closed_watches_do_not_count_against_the_limit(tmp_path: Path) -> None:
    address = free_address()
    with single_member(tmp_path / "a", address), client_of(address) as client:
        for number in range(1_100):
            client.watch(f"key-{number}").close()


@pytest.mark.suite("variants")
def test_watch_fires_after_a_quorum_loss_longer_than_the_request_timeout(tmp_path: Path) -> None:
    """The client fails over to a member that cannot register the watch until the quorum is back."""
    with Cluster(tmp_path, timing={}) as cluster:
        leader = cluster.leader()
        other, survivor = cluster.others(leader)
        settings = {"request_timeout": scaled(1.0), "session_ttl": LONG_TTL}
        with client_of(cluster.addresses[leader], **settings) as client:

            def open_watch() -> tenure.Watch | None:
                with contextlib.suppress(tenure.UnavailableError):
                    return client.watch("k")

            watch = wait_until(open_watch, "the watch is registered")
            cluster.converged()
            cluster.kill(other)
            cluster.kill(leader)
            for _ in range(3):
                with pytest.raises(tenure.UnavailableError):
                    client.holder("k")
            cluster.restart(other, wait=False)
            acquired(cluster[survivor], "k", ttl=LONG_TTL)
            wait_until(lambda: (state := watch.next(timeout=0.1)) and state.held, "the watch fires")


def test_client_rejects_another_cluster_at_the_same_address(tmp_path: Path) -> None:
    address = free_address()
    with contextlib.ExitStack() as stack:
        with single_member(tmp_path / "own", address):
            client = stack.enter_context(client_of(address, request_timeout=scaled(1.0)))
        foreign = stack.enter_context(single_member(tmp_path / "foreign", address))

        def is_rejected() -> bool:
            with pytest.raises(tenure.Error) as raised:
                client.try_acquire("k")
            return "another incarnation" in str(raised.value)

        wait_until(is_rejected, "the error names the cause")
        assert foreign.holder("k") is None


def test_removed_member_does_not_start_again(tmp_path: Path) -> None:
    """Otherwise former members could revive the old cluster among themselves."""
    with Cluster(tmp_path, timing={}) as cluster, client_of(cluster.addresses[:2]) as client:
        cluster.kill(2)
        cluster.leader([0, 1])
        client.admin.remove_member("n2")
        wait_for_rejection(cluster.restart(2, wait=False))
        cluster[2].shutdown()
        settings = {**cluster.settings, "node_id": "n2", "listen": cluster.addresses[2]}
    with pytest.raises(tenure.Error, match="removed"):
        tenure.Node(data_dir=tmp_path / "n2", **settings)


def test_idle_http_connections_do_not_delay_probes() -> None:
    address = free_address()
    name, _, port = address.rpartition(":")

    def probe_beside_idle_connections() -> bool:
        with contextlib.ExitStack() as stack, contextlib.suppress(OSError):
            for _ in range(120):
                stack.enter_context(socket.create_connection((name, int(port))))
            # Less than the 5 s after which an idle connection times out.
            with urllib.request.urlopen(f"http://{address}/health/live", timeout=3) as response:
                return response.status == 200
        return False

    with tenure.Node(ops_listen=address):
        wait_until(probe_beside_idle_connections, "a probe succeeds")
