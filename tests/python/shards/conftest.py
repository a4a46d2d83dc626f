"""Fixtures for clusters of shards on real kvgate servers."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

sys.path.insert(0, str(Path(__file__).resolve().parents[3] / "examples/demo"))

from elastic import ElasticCluster
from kvgate import BINARY
from ledger import Ledger

# Limits with which a busy machine may pause a process for a second: nobody loses an office or his
# place in a group.
PATIENT = {
    "shards_options": '{"office_ttl_ms":6000}',
    "replica_ack_timeout_ms": "20000",
    "shards_wait_ms": "60000",
}


@pytest.fixture(scope="package")
def ledger(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Ledger]:
    """The nodes that keep the table of shards."""
    with Ledger(tmp_path_factory.mktemp("ledger")) as nodes:
        yield nodes


@pytest.fixture(scope="package")
def servers(tmp_path_factory: pytest.TempPathFactory, ledger: Ledger) -> Iterator[ElasticCluster]:
    """Two groups of two servers."""
    if not BINARY.exists():
        pytest.fail(f"{BINARY} is missing: `make server` builds it")
    directory = tmp_path_factory.mktemp("servers")
    member = ["request_timeout_ms=30000"]
    with ElasticCluster(directory, ledger.addresses, member, **PATIENT) as cluster:
        cluster.add_group("g1", ["a", "b"], "0-8191")
        cluster.add_group("g2", ["c", "d"], "8192-16383")
        yield cluster


@pytest.fixture
def elastic(servers: ElasticCluster) -> ElasticCluster:
    """Two groups of two servers that are all well. Each group has half of the slots.

    The servers, and their data, are those of the tests before.
    """
    servers.recover()
    servers.give("g1", 0, 8191)
    servers.give("g2", 8192, 16_383)
    return servers
