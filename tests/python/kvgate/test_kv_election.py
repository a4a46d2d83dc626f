"""Three servers with embedded cluster members elect a primary and lose no acknowledged write."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
import redis
from elected import NAMES, Client, Trio
from kvgate import BINARY

from waiting import scaled_ms, wait_until

pytestmark = pytest.mark.suite("integration")


@pytest.fixture
def trio(tmp_path: Path) -> Iterator[Trio]:
    if not BINARY.exists():
        pytest.fail(f"{BINARY} is missing: `make server` builds it")
    with Trio(tmp_path, ttl_ms=scaled_ms(6_000)) as servers:
        yield servers


def test_failover_preserves_acknowledged_writes(trio: Trio) -> None:
    first = trio.wait_primary(NAMES)
    with Client(trio, 0) as client:
        wait_until(lambda: len(client.acknowledged) > 50, "load")
        trio.servers[first].kill()
        rest = [name for name in NAMES if name != first]
        second = trio.wait_primary(rest)
        before = len(client.acknowledged)
        wait_until(lambda: len(client.acknowledged) > before + 50, "load on the new primary")
    with trio.servers[second].client() as reader:
        missing = [write.key for write in client.acknowledged if reader.get(write.key) is None]
        assert (
            reader.execute_command("CLUSTERX", "VERSION")
            == str(max(write.epoch for write in client.acknowledged)).encode()
        )
    assert not missing
    # The killed server comes back as a replica with the same data.
    trio.servers[first].start()
    wait_until(
        lambda: trio.servers[first].sequence() == trio.servers[second].sequence(), "replication"
    )
    with trio.servers[first].client() as reader:
        reader.readonly()
        assert all(reader.get(write.key) is not None for write in client.acknowledged)
        with pytest.raises(redis.exceptions.MovedError):
            reader.set("key", "1")


@pytest.mark.suite("slow")
def test_server_with_a_stale_log_resigns(trio: Trio) -> None:
    primary = trio.wait_primary(NAMES)
    behind, other = (name for name in NAMES if name != primary)
    trio.servers[behind].kill()
    with trio.servers[primary].client() as client:
        # The other server may not be replicating yet, which delays its acknowledgement.
        client.config_set("replica-ack-timeout-ms", scaled_ms(30_000))
        for number in range(50):
            client.set(f"k{number}", "acknowledged")
    # All servers are down, so the order in the lock's queue does not depend on their logs. The
    # server that is behind starts first.
    for name in (primary, other):
        trio.servers[name].kill()
    trio.servers[behind].start()
    trio.servers[other].start()
    winner = trio.wait_primary([behind, other])
    with trio.servers[winner].client() as client:
        assert client.get("k49") == b"acknowledged"
    wait_until(
        lambda: trio.servers[behind].sequence() == trio.servers[other].sequence(), "replication"
    )


def test_manual_role_changes_are_rejected(trio: Trio) -> None:
    primary = trio.servers[trio.wait_primary(NAMES)]
    for words in (
        ("SLAVEOF", "NO", "ONE"),
        ("CLUSTERX", "SETNODEID", primary.id),
        ("CLUSTERX", "SETNODES", "x", 99),
    ):
        with pytest.raises(redis.ResponseError, match="managed by --election-peers"):
            primary.command(*words)
    assert not primary.heartbeat(epoch=10_000, ttl_ms=60_000).accepted
