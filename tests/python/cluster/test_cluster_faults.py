"""Members are killed and paused while a workload runs under the cluster's locks.

No acknowledged operation may be lost, and no two grants of a key may overlap. These tests do not
need root. For network partitions, see ``test_cluster_network.py``.
"""

from __future__ import annotations

import contextlib
import random
import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

import tenure
from cluster import (
    FAIL_FAST,
    LONG_TTL,
    PATIENT,
    Cluster,
    Member,
    acquired,
    assert_unavailable,
    connected,
    free_address,
    paused,
    read_holder,
    wait_for_rejection,
)
from faultload import WORKLOAD_TTL, FencedWorkload, hold_locks
from sweep import SEED
from waiting import LIMIT, wait_until
from workload import check, check_linearizability

pytestmark = pytest.mark.suite("integration")


@contextlib.contextmanager
def checked_workload(root: Path, members: int) -> Iterator[FencedWorkload]:
    """Runs a workload on a new cluster, and checks its history at the end of the block."""
    with (
        Cluster(root, members) as cluster,
        connected(cluster) as client,
        FencedWorkload(cluster) as workload,
    ):
        assert_held = hold_locks(cluster, client, count=10)
        workload.progress("before any fault")
        yield workload
        workload.verify()
        assert_held()
        cluster.converged()


def fail_and_recover(workload: FencedWorkload, kill: list[int], pause: list[int]) -> None:
    """Checks that the workload makes progress without these members, and after they return."""
    cluster = workload.cluster
    print(f"killing {kill}, pausing {pause}")
    for victim in kill:
        cluster.kill(victim)
    with paused(*(cluster[victim] for victim in pause)):
        workload.progress(f"without {kill + pause}")
    for victim in kill:
        workload.start_on(cluster.restart(victim))
    workload.progress("with all members")


def test_leader_crash_under_load_loses_nothing(tmp_path: Path) -> None:
    with checked_workload(tmp_path, 3) as workload:
        fail_and_recover(workload, kill=[workload.cluster.leader()], pause=[])


@pytest.mark.suite("faults")
@pytest.mark.parametrize("members", [3, 5])
def test_killed_and_paused_members_lose_nothing(tmp_path: Path, members: int) -> None:
    rng = random.Random(SEED)
    with checked_workload(tmp_path, members) as workload:
        for _ in range(3):
            # Fail the largest possible minority, which usually includes the leader.
            leader = workload.cluster.leader()
            victims = rng.sample(workload.cluster.others(leader), (members - 1) // 2)
            if rng.random() < 0.6:
                victims[0] = leader
            kill = [victim for victim in victims if rng.random() < 0.5]
            fail_and_recover(workload, kill, pause=[v for v in victims if v not in kill])


def test_paused_holder_cannot_write_with_its_stale_token(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster, FencedWorkload(cluster, clients=2) as workload:
        holder, other = workload.workers
        token = acquired(holder, "k", ttl=WORKLOAD_TTL)
        assert workload.resource.execute(key="k", token=token, value=[1]) is True
        with paused(holder):
            later = wait_until(lambda: other.acquire("k", ttl=WORKLOAD_TTL, timeout=LIMIT))
            workload.progress(f"while {holder.name} is paused")
            assert later > token
            assert workload.resource.execute(key="k", token=later, value=[1, 2]) is True
        assert holder.remaining(token) == 0
        assert workload.resource.execute(key="k", token=token, value=[1, 3]) is None
        wait_until(
            lambda: [e for e in holder.received_events() if e.get("token") == token],
            "the loss event",
        )
        workload.progress(f"after {holder.name} resumes")
        workload.verify()
    assert workload.resource.values["k"] == [1, 2]


@pytest.mark.suite("slow")
def test_requests_fail_while_a_quorum_is_paused(tmp_path: Path) -> None:
    with Cluster(tmp_path, **FAIL_FAST) as cluster:
        token = acquired(cluster[0], "k", ttl=LONG_TTL)
        with paused(cluster[1], cluster[2]):
            assert_unavailable(cluster[0])
            with (
                pytest.raises(tenure.UnavailableError),
                tenure.connect(cluster.addresses[0], **FAIL_FAST) as client,
            ):
                client.try_acquire("other")
        assert acquired(cluster[0], "after") > token
        assert read_holder(cluster[1], "k")["token"] == token


@contextlib.contextmanager
def cloned_member(cluster: Cluster, victim: int, root: Path, stale: bool) -> Iterator[Member]:
    """Starts a second process, at another address, on a copy of a running member's disk."""
    name, copy = f"n{victim}", root / "copy"
    with paused(cluster[victim]):
        shutil.copytree(root / name, copy / name)
    if stale:
        # The leader detects a stale copy by the entries that the original has acknowledged since.
        for key in ("after-copy-1", "after-copy-2"):
            acquired(cluster[victim], key)
            cluster.converged()
    address = free_address()
    peers = {**cluster.settings["peers"], name: address}
    clone = cluster.start_member(name, address, data_dir=str(copy / name), peers=peers)
    try:
        yield clone
    finally:
        clone.kill()


def test_stale_clone_of_a_running_member_is_rejected(tmp_path: Path) -> None:
    with Cluster(tmp_path, **PATIENT) as cluster:
        leader = cluster.leader()
        victim, other = cluster.others(leader)
        token = acquired(cluster[other], "k", ttl=600)
        # The first process has locked its directory, so a second one cannot use it.
        second = cluster.start_member(f"n{victim}", cluster[victim].address)
        assert isinstance(second.opened.exception(LIMIT), tenure.Error)
        second.reap()
        with cloned_member(cluster, victim, tmp_path, stale=True) as clone:
            reason = wait_for_rejection(clone)
            assert (
                "data directory was rolled back" in reason
                or "its data directory is a copy" in reason
            )
        assert cluster[leader].holder("k")["token"] == token
        assert acquired(cluster[other], "next") > token


def test_member_and_its_up_to_date_clone_do_not_both_survive(tmp_path: Path) -> None:
    """An up-to-date clone is indistinguishable from a restart, so it may replace the original."""
    with Cluster(tmp_path, **PATIENT) as cluster:
        victim, other = cluster.others(cluster.leader())
        token = acquired(cluster[other], "k", ttl=600)
        with cloned_member(cluster, victim, tmp_path, stale=False) as clone:

            def one_is_rejected() -> bool:
                # The original learns that it was replaced from the response to its next request.
                with contextlib.suppress(tenure.Error):
                    cluster[victim].holder("k")
                return bool(
                    cluster[victim].status()["poisoned"]
                    or clone.opened.exception(LIMIT)
                    or clone.status()["poisoned"]
                )

            wait_until(one_is_rejected, "the rejection of the original or of its clone")
        assert acquired(cluster[other], "next") > token


def line(event: str, token: int, at: float, to: float = 0.0, **fields: object) -> dict[str, object]:
    times = {"requested": at, "granted": at} if event == "granted" else {"since": at, "to": to}
    return {"event": event, "key": "k", "token": token, "by": "w", **times, **fields}


def test_checker_detects_non_linearizable_histories(tmp_path: Path) -> None:
    valid = [
        line("granted", 5, 1.0),
        line("releasing", 5, 2.0, requested=2.0),
        line("granted", 6, 3.0),
    ]
    assert "linearizable, 3 operations" in check_linearizability(valid, tmp_path)
    # The first grant was never released, and was still considered held after the second grant.
    with pytest.raises(AssertionError, match="key k is not linearizable"):
        check_linearizability([valid[0], valid[2], line("held", 5, 1.0, 9.0)], tmp_path)
    # The first grant was lost long before its TTL elapsed.
    lost_early = [
        line("granted", 5, 1.0, ttl=100.0),
        line("stale-release", 5, 0.0, requested=2.0, returned=3.0),
    ]
    with pytest.raises(AssertionError, match="key k is not linearizable"):
        check_linearizability(lost_early, tmp_path)


@pytest.mark.suite("unit")
@pytest.mark.parametrize(
    ("lines", "stored", "message"),
    [
        ([line("granted", 5, 1.0), line("granted", 5, 2.0)], [], "issued twice"),
        ([line("granted", 5, 1.0), line("granted", 4, 2.0)], [], "was requested after 5"),
        ([line("held", 5, 1.0, 3.0), line("held", 6, 2.0, 4.0)], [], "two holders of k"),
        (
            [
                line("held", 5, 1.0, 2.0),
                line("added", 5, 1.0, element=7),
                line("held", 6, 2.0, 4.0),
            ],
            [6],
            "were lost: [7]",
        ),
    ],
)
def test_checker_detects_invariant_violations(
    lines: list[dict[str, object]], stored: list[int], message: str
) -> None:
    with pytest.raises(AssertionError, match=re.escape(message)):
        check(lines, {"k": stored})
