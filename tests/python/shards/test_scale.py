"""Shard server churn: mass failover, decommission, rolling restart and disk loss."""

from __future__ import annotations

import concurrent.futures
import contextlib
import os
import threading

import pytest

import tenure
from cluster import Cluster
from dictdb import PATIENT, Database, Writers, in_sync, is_open, primaries, wait_registered
from shell import tenure_command
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("variants")

GROUPS = int(os.environ.get("TENURE_GROUPS", "100"))


@contextlib.contextmanager
def one_group(directory, names, **options):
    """Starts servers that form one group, which owns all slots."""
    with (
        Cluster(directory / "ledger", 1) as cluster,
        Database(cluster.addresses, names, **options) as db,
    ):
        admin = db[names[0]].node
        shards = db[names[0]].shards
        shards.define()
        wait_registered(admin, *names)
        admin.groups.create("g1", names, min_in_sync=1, **PATIENT)
        wait_until(lambda: in_sync(admin, "g1") == set(names), "all are in sync")
        wait_until(lambda: primaries(admin)["g1"], "the group has a primary")
        yield db


def test_all_groups_of_a_stopped_server_fail_over(tmp_path):
    """``TENURE_GROUPS`` sets the number of groups."""
    with (
        Cluster(tmp_path / "ledger", 1) as cluster,
        Database(cluster.addresses, ["s1", "s2"]) as db,
    ):
        admin = db["s2"].node
        shards = db["s2"].shards
        wait_registered(admin, *db.servers)

        def create_group(shard):
            admin.groups.create(f"g{shard}", ["s1", "s2"], min_in_sync=1, **PATIENT)

        with concurrent.futures.ThreadPoolExecutor(16) as pool:
            list(pool.map(create_group, range(GROUPS)))
        shards.define(GROUPS, {f"g{shard}": str(shard) for shard in range(GROUPS)})

        def synced():
            return all(m["in_sync"] for group in admin.groups.list() for m in group["replicas"])

        wait_until(synced, "all are in sync")
        admin.servers.evacuate("s2")
        admin.servers.wait("s2", timeout=LIMIT)
        wait_until(lambda: set(primaries(admin).values()) == {"s1"}, "s1 is every group's primary")
        admin.servers.restore("s2")
        db.crash("s1")
        for shard in range(GROUPS):
            wait_until(lambda shard=shard: is_open(shards, f"g{shard}"), "s2 writes")


def test_second_concurrent_decommission_is_rejected(tmp_path):
    with one_group(tmp_path, ["s1", "s2"]) as db:
        db.start("s3")
        admin = db["s1"].node
        wait_until(lambda: len(admin.servers.list()) == 3, "the spare server is registered")
        ready = threading.Barrier(2)

        def decommission(name):
            ready.wait(LIMIT)
            try:
                return db[name].node.servers.decommission(name)
            except tenure.errors.UnsafeError as error:
                return str(error)

        # The lock blocks replication, so neither decommission can finish before both are requested.
        with db.lock, concurrent.futures.ThreadPoolExecutor(2) as pool:
            results = list(pool.map(decommission, ["s1", "s2"]))
        (rejection,) = [result for result in results if isinstance(result, str)]
        assert "other nodes are being decommissioned" in rejection
        decommissioned = "s2" if results[0] == rejection else "s1"
        admin.servers.wait(decommissioned, timeout=LIMIT)
        remaining = {"s1", "s2", "s3"} - {decommissioned}
        wait_until(lambda: in_sync(admin, "g1") == remaining, "the spare server has taken over")


@pytest.mark.suite("slow")
def test_roll_three_nodes_under_load(tmp_path):
    """``tenure server roll`` restarts each server in turn without losing a write."""
    with one_group(tmp_path, ["s1", "s2", "s3"]) as db, Writers(db, ["a", "b"]) as writers:
        restarted = []

        def requested():
            names = ("s1", "s2", "s3")
            return [n for n in names if (tmp_path / n).exists() and n not in restarted]

        def restart():
            for _ in range(3):
                (name,) = wait_until(requested, "the next restart request")
                db.start(name, db.stop(name))
                restarted.append(name)
                writers.wait_for_progress()
                (tmp_path / f"{name}.done").touch()

        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            restarts = pool.submit(restart)
            wait = "touch {node}; until test -e {node}.done; do sleep .1; done"
            options = ["--connect", db.addresses[0], "--settle", "0.1"]
            rolled = tenure_command(
                "server", "roll", *options, "--", "sh", "-c", f"cd {tmp_path}; {wait}"
            )
            assert rolled.returncode == 0, rolled.stderr
            restarts.result(LIMIT)
        writers.wait_for_progress()
    assert restarted == ["s1", "s2", "s3"]


def test_replica_that_lost_its_disk_must_catch_up_before_promotion(tmp_path):
    with one_group(tmp_path, ["s1", "s2"]) as db:
        db.put("key", 7)
        lost = primaries(db["s1"].node)["g1"]
        (other,) = {"s1", "s2"} - {lost}
        db.stop(lost)
        wait_until(lambda: primaries(db[other].node)["g1"] == other, "the failover")
        disk = db.stop(other)
        db.start(lost)
        admin = db[lost].node
        wait_until(
            lambda: any(n["name"] == lost and n["alive"] for n in admin.servers.list()),
            "the server is registered",
        )
        assert in_sync(admin, "g1") <= {other}
        assert primaries(admin)["g1"] is None
        db.start(other, disk)
        assert db.get("key") == 7
        wait_until(lambda: in_sync(admin, "g1") == {"s1", "s2"}, "the replica catches up")
        db.stop(other)
        assert db.get("key") == 7
