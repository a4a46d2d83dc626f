"""With gossip, hosts stop routing to a killed primary before its lease expires."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis
from elastic import ElasticCluster

import tenure
from cluster import Cluster
from waiting import scaled, scaled_ms, wait_until

pytestmark = pytest.mark.suite("integration")

GOSSIP = {"gossip_listen": "127.0.0.1:0"}
HOUR_MS = 3_600_000
KEY = next(key for key in map(str, itertools.count()) if tenure.shards.key_slot(key) == 0)


class RoutedHost:
    """A client node that routes requests for slot 0 to the slot's primary."""

    def __init__(self, cluster: ElasticCluster, number: int) -> None:
        self.cluster = cluster
        self.node = tenure.connect(cluster.ledger, node_id=f"h{number}", **GOSSIP)
        self.shards = self.node.shards()
        self.failures = 0
        self.response = ""

    def primary(self) -> str:
        """Returns the primary's name, or an empty string if no primary is reachable."""
        with contextlib.suppress(tenure.UnavailableError):
            return self.shards.locate(0).node
        return ""

    def increment(self) -> None:
        """Sends a request to the primary, falling back to other servers if it cannot connect."""
        primary = self.primary()
        others = [name for name in self.cluster.servers if name != primary]
        for name in [primary, *others] if primary else others:
            try:
                with self.cluster.servers[name].client() as client:
                    self.response = str(client.incr(KEY))
            except redis.ConnectionError:
                self.failures += 1
                continue
            except redis.exceptions.MovedError:
                self.response = "moved"
            return


@contextlib.contextmanager
def routed_hosts(
    directory: Path, count: int, lease_ms: int
) -> Iterator[tuple[ElasticCluster, list[RoutedHost]]]:
    """Starts a three-server group and ``count`` hosts that have discovered it by gossip."""
    node_settings = {**GOSSIP, "session_ttl_ms": lease_ms, "gate.refresh_window_ms": 10_000}
    # A kill stands for the loss of a machine.
    node_settings["exit_dir"] = "off"
    with contextlib.ExitStack() as stack:
        ledger = stack.enter_context(Cluster(directory / "ledger", timing={}, **GOSSIP))
        cluster = stack.enter_context(
            ElasticCluster(
                directory / "servers",
                ledger.addresses,
                [f"{name}={value}" for name, value in node_settings.items()],
                {"lease_ttl": lease_ms / 1_000, "lag_limit": scaled(3)},
                replica_ack_timeout_ms=str(scaled_ms(20_000)),
                shards_wait_ms=str(scaled_ms(60_000)),
            )
        )
        cluster.add_group("g", ["a", "b", "c"], "0-16383")
        cluster.wait_in_sync("g")
        hosts = [RoutedHost(cluster, number) for number in range(count)]
        for host in hosts:
            stack.callback(host.node.close)
        primary = cluster.wait_primary("g").name
        wait_until(
            lambda: all(host.primary() == primary for host in hosts), "all hosts see the primary"
        )
        peers = count + len(cluster.servers) + len(ledger) - 1
        wait_until(lambda: all(len(host.node.peers()) == peers for host in hosts), "all peers")
        yield cluster, hosts


def test_killed_primary_is_avoided_before_its_lease_expires(tmp_path):
    with routed_hosts(tmp_path, 3, HOUR_MS) as (cluster, hosts):
        killed = cluster.wait_primary("g")
        killed.kill()
        wait_until(lambda: all(host.primary() != killed.name for host in hosts), "the hint")
        # The status still reports the lease that the ledger has recorded.
        assert cluster.group("g")["primary"] == killed.name


@pytest.mark.suite("slow")
def test_requests_during_a_failover_succeed_after_at_most_one_failure(tmp_path):
    with routed_hosts(tmp_path, 20, scaled_ms(8_000)) as (cluster, hosts):
        killed = cluster.wait_primary("g")
        killed.kill()
        with ThreadPoolExecutor(len(hosts)) as pool:
            list(pool.map(RoutedHost.increment, hosts))
        successor = cluster.wait_primary("g", other_than=killed.name)
        wait_until(lambda: all(host.primary() == successor.name for host in hosts), "the successor")
        # A surviving server holds the request, and then executes it or redirects the host.
        assert all(host.response for host in hosts)
        assert max(host.failures for host in hosts) <= 1
