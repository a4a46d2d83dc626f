"""Network partitions between members that run in separate network namespaces.

No lock may have two holders, no acknowledged operation may be lost, and a quorum must keep working.
The tests need root and iproute2; one-way partitions and packet loss also need nftables. The part
``faults`` installs the tools if it can.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from cluster import (
    FAIL_FAST,
    acquired,
    assert_unavailable,
)
from faultload import FencedWorkload, hold_locks
from namespaced import NamespacedCluster
from netns import Network
from sweep import SEED
from waiting import LIMIT, scaled, wait_until

pytestmark = pytest.mark.suite("faults")


@pytest.fixture
def network() -> Iterator[Network]:
    network = Network()
    try:
        if network.missing:
            pytest.skip(network.missing)
        yield network
    finally:
        network.close()


@pytest.fixture
def filters(network: Network) -> Network:
    reason = network.cannot_filter
    if reason:
        pytest.skip(reason)
    return network


def test_partitioned_leader_steps_down_and_is_replaced(tmp_path: Path, network: Network) -> None:
    with NamespacedCluster(tmp_path, network, **FAIL_FAST) as cluster, cluster.client() as client:
        assert cluster[0].view()["net"]["security"] == "insecure"
        assert any("insecure" in mode for mode in cluster[0].status()["unsafe_options"])
        leader = cluster.leader()
        others = cluster.others(leader)
        assert_held = hold_locks(cluster, client)
        held = acquired(cluster[leader], "k", ttl=scaled(2.0))
        network.cut(f"n{leader}", True)
        # The holder's local lease expires without any message. Only then can another client acquire
        # the lock, with a larger token.
        wait_until(lambda: cluster[leader].remaining(held) == 0, "the holder's local lease expires")
        assert_unavailable(cluster[leader])
        wait_until(lambda: cluster[leader].view()["role"] != "leader", "the old leader steps down")
        assert cluster.leader(others) in others
        grant = client.acquire("k", ttl=300, timeout=LIMIT)
        assert grant.token > held
        network.cut(f"n{leader}", False)
        wait_until(lambda: cluster[leader].view()["leader"], "the old leader rejoins")
        assert acquired(cluster[leader], "after") > grant.token
        grant.release()
        assert_held()
        cluster.converged()


def test_one_way_partitions(tmp_path: Path, filters: Network) -> None:
    with NamespacedCluster(tmp_path, filters) as cluster, cluster.client() as client:
        assert_held = hold_locks(cluster, client)
        for receives in (True, False):
            # First the leader can receive but not send, then the reverse.
            leader = cluster.leader()
            others = cluster.others(leader)
            if receives:
                for i in others:
                    filters.filter(f"n{i}", {f"n{leader}": 100})
            else:
                filters.filter(f"n{leader}", {f"n{i}": 100 for i in others})
            new = cluster.leader(others)
            assert new != leader
            wait_until(
                lambda leader=leader: cluster[leader].view()["role"] != "leader",
                "the old leader steps down",
            )
            client.acquire(f"closed-{receives}", timeout=LIMIT).release()
            filters.heal()
            wait_until(
                lambda: len({member.view()["leader"] for member in cluster} - {None}) == 1,
                "all members follow one leader",
            )
            assert_held()
        cluster.converged()


def test_partitions_bridged_by_one_member_elect_a_leader(tmp_path: Path, filters: Network) -> None:
    # The two sides, n0 with n1 and n3 with n4, reach each other only through n2.
    with NamespacedCluster(tmp_path, filters, 5) as cluster, cluster.client() as client:
        assert_held = hold_locks(cluster, client)
        wait_until(lambda: cluster[0].admin.transfer_leader("n0") is None, "the transfer to n0")
        cluster.leader()
        sides = (["n0", "n1"], ["n3", "n4"])
        for one, other in (sides, sides[::-1]):
            for name in one:
                filters.filter(name, dict.fromkeys(other, 100))
        # n2 forms a quorum with either side. A client that reaches all members finds the leader.
        for i in range(5):
            client.acquire(f"split-{i}", timeout=LIMIT).release()
        wait_until(
            lambda: sum(member.view()["role"] == "leader" for member in cluster) == 1,
            "exactly one leader",
        )
        # The other side takes over when the leader is isolated.
        leader = cluster.leader()
        cluster.network.cut(f"n{leader}", True)
        if leader != 2:
            client.acquire("after", timeout=LIMIT).release()
        filters.heal()
        assert_held()
        cluster.converged()


def test_partitions_and_packet_loss_lose_nothing(tmp_path: Path, filters: Network) -> None:
    rng = random.Random(SEED)
    with (
        NamespacedCluster(tmp_path, filters) as cluster,
        FencedWorkload(cluster, insecure=True) as workload,
        cluster.client() as client,
    ):
        assert_held = hold_locks(cluster, client)
        workload.progress("before any fault")
        faults = ["cut", "one way", "loss"]
        rng.shuffle(faults)
        for fault in faults:
            leader = cluster.leader()
            victim = leader if rng.random() < 0.6 else rng.choice(cluster.others(leader))
            name, others = f"n{victim}", [f"n{i}" for i in cluster.others(victim)]
            match fault:
                case "cut":
                    filters.cut(name, True)
                case "one way":
                    filters.filter(name, dict.fromkeys(others, 100))
                case _:
                    for one in (name, *others):
                        filters.filter(
                            one, {other: 10 for other in (name, *others) if other != one}
                        )
            print(f"{fault}: {name}, leader n{leader}")
            workload.progress(f"with {name}: {fault}")
            filters.heal()
            workload.progress("with all members")
        assert_held()
        cluster.converged()
        workload.verify()
