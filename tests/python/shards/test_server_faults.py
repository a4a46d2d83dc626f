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

from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")

KEYS = [f"kept:{number}" for number in range(200)]


def fill(client: redis.Redis | redis.RedisCluster) -> None:
    for key in KEYS:
        client.set(key, key)


@contextlib.contextmanager
def temporary_group(cluster: ElasticCluster, name: str, *replicas: str) -> Iterator[None]:
    """Adds a group for the duration of the block, which must leave it without slots."""
    cluster.add_group(name, replicas)
    yield
    cluster.shards.execute(dissolve=name)
    groups = cluster.shards.groups
    wait_until(lambda: all(group["name"] != name for group in groups()), "the group is removed")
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


@pytest.mark.suite("slow")
def test_replica_with_data_becomes_primary_of_a_new_group(elastic: ElasticCluster) -> None:
    full = Server(elastic.directory / "full", cluster_enabled="no", master_lease_mode="disabled")
    with full.start().client() as client:
        fill(client)
    assert full.stop() == 0
    full.log.unlink()  # The log contains the old process's port.
    with temporary_group(elastic, "g3", "empty", "full"):
        assert elastic.wait_primary("g3").name == "full"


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
        elastic.wait_primary("g1").command("PSYNC", 1, "-", 1, "x", "g2")


def test_servers_have_different_ids(elastic: ElasticCluster) -> None:
    assert node_id("a") != node_id("a0")
    for server in elastic.running():
        assert server.command("CLUSTER", "MYID") == server.id.encode()


def test_wildcard_bind_requires_an_advertised_address(tmp_path: Path) -> None:
    command = [str(BINARY), "--shards", "yes", "--bind", "0.0.0.0", "--dir", str(tmp_path)]
    result = subprocess.run(command, capture_output=True, check=False, timeout=LIMIT)
    assert result.returncode == 1
    assert b"requires --shards-address" in result.stderr
