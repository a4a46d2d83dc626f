"""Empty disks, slow copies and lagging replicas lose no data on real shard servers."""

from __future__ import annotations

import contextlib
import shutil
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis
from elastic import Counters, ElasticCluster
from kvgate import BINARY, Server, node_id
from redis.crc import key_slot

from waiting import LIMIT

pytestmark = pytest.mark.suite("integration")

KEYS = [f"kept:{number}" for number in range(200)]


def fill(client: redis.Redis | redis.RedisCluster) -> None:
    for key in KEYS:
        client.set(key, key)


@contextlib.contextmanager
def temporary_group(
    cluster: ElasticCluster, name: str, *replicas: str, mode: str = "sync"
) -> Iterator[None]:
    """Adds a group for the duration of the block, which must leave it without slots."""
    cluster.add_group(name, replicas, mode=mode)
    yield
    cluster.operator.groups.drop(name, force=True)
    for replica in replicas:
        cluster.servers.pop(replica).kill()


def test_primary_with_a_wiped_disk_does_not_wipe_its_group(elastic: ElasticCluster) -> None:
    """The primary restarts before its lease expires, and must not resume as primary."""
    with elastic.client() as client:
        fill(client)
    elastic.wait_in_sync("g1")
    primary = elastic.wait_primary("g1")
    primary.kill()
    shutil.rmtree(primary.directory / "data")
    primary.start()
    elastic.wait_in_sync("g1")
    with elastic.client() as client:
        assert [client.get(key) for key in KEYS] == [key.encode() for key in KEYS]


def test_flushall_is_rejected_during_a_migration(elastic: ElasticCluster) -> None:
    with elastic.client() as client:
        fill(client)
        with elastic.held_in("fence", "0-4000") as migration:
            for side in ("to", "from"):
                with pytest.raises(redis.exceptions.TryAgainError, match="reason=migrating"):
                    elastic.wait_primary(elastic.row(migration)[side]).command("FLUSHALL")
        assert elastic.finish(migration)["end"] == "done"
        assert [client.get(key) for key in KEYS] == [key.encode() for key in KEYS]
        assert elastic.wait_primary("g2").command("FLUSHALL")
        kept = [key for key in KEYS if elastic.owner(key_slot(key.encode())) == "g1"]
        assert [key for key in KEYS if client.exists(key)] == kept


@pytest.mark.suite("slow")
def test_migration_between_async_groups_survives_a_failover_of_the_target(
    elastic: ElasticCluster,
) -> None:
    """The source deletes its copy, so the target's lagging replica must already have the data."""
    keys = [f"{{async}}:{number}" for number in range(100)]
    slot = key_slot(keys[0].encode())
    home = elastic.owner(slot)
    with (
        temporary_group(elastic, "g3", "e", "f", mode="async"),
        temporary_group(elastic, "g4", "g", "h", mode="async"),
    ):
        with Counters(elastic, "{async}c", 5) as counters, elastic.client() as client:
            for key in keys:
                client.set(key, key)
            for group in ("g4", "g3"):
                assert elastic.finish(elastic.migrate(str(slot), group))["end"] == "done"
                counters.work(20)
        counters.check()
        assert not counters.lost
        elastic.wait_in_sync("g4")
        target = elastic.wait_primary("g4")
        (lagging,) = elastic.replicas("g4", other_than=target.name)
        lagging.command("DEBUG", "REPLICATION-DELAY", 1_000)
        assert elastic.finish(elastic.migrate(str(slot), "g4"))["end"] == "done"
        target.kill()
        assert elastic.wait_primary("g4", other_than=target.name) is lagging
        lagging.command("DEBUG", "REPLICATION-DELAY", 0)
        assert lagging.command("MGET", *keys) == [key.encode() for key in keys]
        target.start()
        assert elastic.finish(elastic.migrate(str(slot), home))["end"] == "done"


@pytest.mark.suite("slow")
def test_slow_copy_spans_several_snapshots(elastic: ElasticCluster) -> None:
    """Keys are sent from several snapshots, with the changes in between."""
    large = [f"{{large}}:text:{number}" for number in range(70)]
    slot = str(elastic.wait_primary("g1").command("CLUSTER", "KEYSLOT", large[0]))
    home = elastic.owner(int(slot))
    elastic.settings["copy_mb_s"] = "1"
    with temporary_group(elastic, "g3", "slow"), elastic.client() as client:
        del elastic.settings["copy_mb_s"]
        elastic.finish(elastic.migrate(slot, "g3"))
        for key in large:
            client.set(key, key * 7_000)
        with Counters(elastic, "{large}", 20) as counters:
            migration = elastic.migrate(slot, home)
            for key in large[::2]:
                client.delete(key)
                counters.work(10)
            assert elastic.finish(migration)["end"] == "done"
        counters.check()
        assert not counters.lost
        assert not client.exists(*large[::2])
        assert all(client.get(key) == key.encode() * 7_000 for key in large[1::2])
        client.delete(*large)


def test_replicas_do_not_serve_migrated_slots(elastic: ElasticCluster) -> None:
    with elastic.client() as client:
        fill(client)
    stop = threading.Event()
    results: set[bool] = set()

    def read(server: Server) -> None:
        with server.client() as client:
            client.readonly()
            while not stop.is_set():
                for key in KEYS:
                    with contextlib.suppress(redis.exceptions.MovedError):
                        results.add(client.get(key) == key.encode())

    readers = [threading.Thread(target=read, args=(server,)) for server in elastic.running()]
    for reader in readers:
        reader.start()
    for group in ("g2", "g1"):
        assert elastic.finish(elastic.migrate("0-4000", group))["end"] == "done"
    stop.set()
    for reader in readers:
        reader.join(LIMIT)
    assert results == {True}


def test_primary_replicates_only_to_its_own_group(elastic: ElasticCluster) -> None:
    with pytest.raises(redis.ResponseError, match="primary of group 'g1'"):
        elastic.wait_primary("g1").command("PSYNC", 1, "-", 1, "g2", 1, 1)


def test_servers_have_different_ids(elastic: ElasticCluster) -> None:
    assert node_id("a") != node_id("a0")
    for server in elastic.running():
        assert server.command("CLUSTER", "MYID") == server.id.encode()


def test_wildcard_bind_requires_an_advertised_address(tmp_path: Path) -> None:
    command = [str(BINARY), "--shards", "yes", "--bind", "0.0.0.0", "--dir", str(tmp_path)]
    result = subprocess.run(command, capture_output=True, check=False, timeout=LIMIT)
    assert result.returncode == 1
    assert b"requires --advertise-address" in result.stderr
