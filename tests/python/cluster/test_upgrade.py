"""Rolling upgrade of three members from an older release, and rollback, under load.

``make test-all PARTS=upgrade`` builds the older package and runs these tests. That package is of
the first release, unless ``OLD=REVISION`` names another.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import subprocess
import sys
from pathlib import Path

import pytest

import tenure
from cluster import (
    Cluster,
    Member,
    client_process,
    connected,
)
from dictdb import wait_registered
from faultload import FencedWorkload, hold_locks
from waiting import LIMIT, scaled, wait_until
from workload import check, history

NEW = str(Path(tenure.__file__).parents[1])
OLD = os.environ.get("TENURE_OLD_PACKAGE", "")
"""Directory that contains the older package, for PYTHONPATH."""

pytestmark = pytest.mark.suite("upgrade")


@pytest.fixture(autouse=True)
def _two_builds() -> None:
    assert Path(OLD, "tenure").is_dir(), "run these tests with `make test-all PARTS=upgrade`"


class MixedVersionCluster(Cluster):
    """Cluster whose processes run the package of this release or the older one."""

    def prefix(self, name: str) -> list[str]:
        # One of the clients is upgraded before all members.
        return with_package(NEW if name == "w1" else OLD)

    def replace(self, i: int, package: str) -> None:
        """Shuts a member down gracefully and restarts it with another package."""
        self.members[i].work_stop()
        self.members[i].shutdown()
        self.members[i].prefix = with_package(package)
        self.restart(i)


def with_package(package: str) -> list[str]:
    return ["env", f"PYTHONPATH={package}"]


def feature_levels(cluster: Cluster) -> list[int | None]:
    """Returns the feature level that each member reports."""
    return [member.status().get("level") for member in cluster]


def elect(client: tenure.Node, name: str) -> None:
    def has_moved() -> bool:
        with contextlib.suppress(tenure.UnavailableError, tenure.OperationTimeout):
            client.admin.transfer_leader(name)
            return True
        return False

    wait_until(has_moved, f"{name} becomes the leader")


def test_rolling_upgrade_and_rollback_under_load(tmp_path: Path) -> None:
    with (
        MixedVersionCluster(tmp_path, session_ttl=scaled(60.0)) as cluster,
        connected(cluster, node_id="keeper") as client,
        FencedWorkload(cluster, session_ttl=scaled(60.0)) as workload,
    ):
        assert_held = hold_locks(cluster, client)
        workload.progress("before the upgrade")
        for package in (NEW, OLD):
            for i in range(len(cluster)):
                cluster.replace(i, package)
                workload.start_on(cluster[i])
                # In each mix of releases, every member wins an election and serves as the leader.
                for leader in cluster:
                    elect(client, leader.name)
                    done = {worker: worker.work_done() for worker in workload.workers}
                    wait_until(
                        lambda done=done: all(w.work_done() > count for w, count in done.items()),
                        f"each client makes progress under {leader.name}, after n{i}'s restart",
                    )
                    assert_held()
                print(f"n{i} runs {Path(package).name}: {feature_levels(cluster)}")
        for process in [*workload.workers, *cluster]:
            process.work_stop()
        counts = check(history(tmp_path), workload.resource.values)
        print(counts)
        assert counts["added"] >= 20


def test_new_client_evicts_holders_without_preventing_a_rollback(tmp_path: Path) -> None:
    with (
        MixedVersionCluster(tmp_path, session_ttl=scaled(60.0)) as cluster,
        connected(cluster) as client,
    ):
        for step, (package, i) in enumerate(itertools.product((NEW, OLD), range(len(cluster)))):
            key = f"k{step}"
            grant = client.acquire(key, ttl=scaled(60.0), timeout=LIMIT)
            assert client.revoke(key) == 1
            assert client.force_release(key)
            assert grant.lost.wait(LIMIT)
            cluster.replace(i, package)


def administer(operator: Member, observer: Member, replace_after_ms: int) -> None:
    """Alters the group and switches it over with one build, and reads the result with both."""

    def healthy() -> dict | None:
        status = operator.group("status", "g")
        return None if status["problems"] else status

    before = wait_until(healthy, "the group is healthy")
    operator.group("alter", "g", replace_after_ms=replace_after_ms)
    primary = operator.group("switchover", "g", timeout=LIMIT)
    assert primary != before["primary"]
    for reader in (operator, observer):
        status = reader.group("status", "g")
        assert (status["primary"], status["replace_after_ms"]) == (primary, replace_after_ms)
        assert status["lease_ttl_ms"] == before["lease_ttl_ms"]


@pytest.mark.parametrize("creator", ["old", "new"])
def test_both_builds_administer_a_group_during_an_upgrade(tmp_path: Path, creator: str) -> None:
    """Each build also runs one of the group's two servers."""
    ttl = scaled(60.0)
    with (
        MixedVersionCluster(tmp_path, session_ttl=ttl) as cluster,
        connected(cluster) as client,
        client_process(cluster, "w0", session_ttl=ttl) as old,
        client_process(cluster, "w1", session_ttl=ttl) as new,
    ):
        for server in (old, new):
            server.start_replica("g")
        wait_registered(client, "w0", "w1")
        {"old": old, "new": new}[creator].group("create", "g", ["w0", "w1"], lease_ttl=ttl)
        values = itertools.count(600_000)
        for package in (NEW, OLD):
            for i in range(len(cluster)):
                cluster.replace(i, package)
                administer(old, new, next(values))
                administer(new, old, next(values))


DURABLE = """
import sys, tenure
with tenure.Node(data_dir=sys.argv[1], snapshot_bytes=1 << 16, request_timeout=60) as node:
    if sys.argv[2] == "finish":
        node.admin.finish_upgrade()
    for _ in range(300):
        grant = node.acquire("busy", metadata=bytes(900))
        grant.annotate(bytes(10))
        grant.release()
    print(grant.token)
"""


def test_old_build_reads_what_the_new_one_stores_until_the_upgrade_is_finished(tmp_path):
    """Each start writes enough for several snapshots."""

    def start(package: str, action: str = "") -> subprocess.CompletedProcess[str]:
        command = [*with_package(package), sys.executable, "-c", DURABLE, tmp_path / "d", action]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    results = [start(OLD), start(NEW), start(OLD), start(NEW, "finish")]
    assert [result.stderr for result in results] == [""] * 4
    assert "DataVersionError" in start(OLD).stderr
    tokens = [int(result.stdout) for result in [*results, start(NEW)]]
    assert tokens[:3] == [300, 600, 900]
    assert 1 << 50 < tokens[3] < tokens[4], "tokens follow the clock once the upgrade is finished"
