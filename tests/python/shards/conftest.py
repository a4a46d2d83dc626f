"""Fixtures for sharded clusters of real kvgate servers."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest
from elastic import HOLD_LIMIT, ElasticCluster
from kvgate import BINARY

from cluster import Cluster
from waiting import scaled, scaled_ms

# The servers outlive many tests, so a process that is descheduled for a few seconds must lose
# neither its leases nor its place among the in-sync replicas.
LEDGER_SETTINGS = {"session_ttl": scaled(30), "request_timeout": scaled(30)}
NODE_SETTINGS = [
    "gate.refresh_window_ms=10000",  # the maximum
    f"session_ttl_ms={scaled_ms(10_000)}",
    f"request_timeout_ms={scaled_ms(30_000)}",
]
# A test holds a migration in one step by stalling a primary, which must not count as its fault.
GROUP_SETTINGS = {"lease_ttl": scaled(6), "lag_limit": scaled(3), "failure_timeout": HOLD_LIMIT}
REPLICA_OPTIONS = {
    "callback_timeout_ms": round(1_000 * HOLD_LIMIT),
    "unreachable_ms": round(1_000 * HOLD_LIMIT),
    # On a busy machine, a migration under load would wait long for a lag that fits a short pause.
    "pause_ms": scaled_ms(5_000),
}
SERVER_SETTINGS = {
    "replica_options": json.dumps(REPLICA_OPTIONS),
    "replica_ack_timeout_ms": str(scaled_ms(20_000)),
    "shards_wait_ms": str(round(1_000 * HOLD_LIMIT)),
}


@pytest.fixture(scope="package")
def ledger(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """The Tenure cluster that stores the routing table."""
    with Cluster(tmp_path_factory.mktemp("ledger"), timing={}, **LEDGER_SETTINGS) as nodes:
        yield nodes


@pytest.fixture(scope="package")
def servers(tmp_path_factory: pytest.TempPathFactory, ledger: Cluster) -> Iterator[ElasticCluster]:
    """Two groups of two servers."""
    if not BINARY.exists():
        pytest.fail(f"{BINARY} is missing: `make server` builds it")
    directory = tmp_path_factory.mktemp("servers")
    with ElasticCluster(
        directory, ledger.addresses, NODE_SETTINGS, GROUP_SETTINGS, **SERVER_SETTINGS
    ) as cluster:
        cluster.add_group("g1", ["a", "b"], "0-8191")
        cluster.add_group("g2", ["c", "d"], "8192-16383")
        yield cluster


@pytest.fixture
def elastic(servers: ElasticCluster) -> ElasticCluster:
    """Two healthy groups of two servers, each group owning half of the slots.

    The servers and their data carry over from earlier tests.
    """
    servers.recover()
    servers.assign("g1", 0, 8191)
    servers.assign("g2", 8192, 16_383)
    return servers
