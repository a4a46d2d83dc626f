"""Three-process clusters: every member sees every grant, and grants survive a member's crash."""

from __future__ import annotations

import os
import signal

import pytest

import tenure
from cluster import (
    FAIL_FAST,
    LONG_TTL,
    PATIENT,
    TIMING,
    Cluster,
    acquired,
    assert_unavailable,
    free_address,
    read_holder,
    state_of,
)
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")


def test_three_processes_form_one_cluster(tmp_path):
    with Cluster(tmp_path, **PATIENT) as cluster:
        tokens = [cluster[i].try_acquire(f"k{i}") for i in range(3)]
        assert tokens == sorted(set(tokens))
        for member in cluster:
            for i in range(3):
                holder = member.holder(f"k{i}")
                assert (holder["node"], holder["token"]) == (f"n{i}", tokens[i])
            assert member.try_acquire("k0") is None

        def agreed():
            """Returns the leader's view if the others follow it."""
            views = {member.name: member.view() for member in cluster}
            roles = sorted(view["role"] for view in views.values())
            leaders = {view["leader"] for view in views.values()}
            if roles != ["follower", "follower", "leader"] or len(leaders) != 1:
                return None
            return views[leaders.pop()]

        view = wait_until(agreed, "two members follow the same leader")
        assert (view["role"], view["cluster_id"]) == ("leader", "tenure")
        assert view["net"]["security"] == "loopback"
        assert sorted(m["name"] for m in view["members"]) == cluster.names
        assert all(
            m["voter"] and m["leader"] == (m["name"] == view["leader"]) for m in view["members"]
        )
        assert all(m.status()["engine"] == "raft" for m in cluster)

        # A release on one member wakes a waiter on another.
        waiting = cluster[2].start("acquire", "k0")
        wait_until(lambda: cluster[1].holder("k0")["waiters"] == 1, "the waiter is queued")
        assert not waiting.done()
        cluster[0].release(tokens[0])
        assert waiting.result(LIMIT) > tokens[2]


def test_grants_survive_a_leader_crash(tmp_path):
    with Cluster(tmp_path, **PATIENT) as cluster:
        leader = cluster.leader()
        held = {f"k{i}": cluster[i % 3].try_acquire(f"k{i}", ttl=600) for i in range(12)}
        cluster.kill(leader)
        others = cluster.others(leader)
        token = acquired(cluster[others[0]], "next")
        assert token > max(held.values())
        assert cluster.leader(others) in others
        for key, token in held.items():
            assert cluster[others[1]].holder(key)["token"] == token, key
        restarted = cluster.restart(leader)
        assert restarted.holder("next")["node"] == f"n{others[0]}"
        assert acquired(restarted, "again") > token
        cluster.converged()


def test_fast_failover_works_while_a_forked_child_of_the_leader_lives(tmp_path):
    # The election timeout fires after 90 s at the earliest. It is at its maximum, so neither it
    # nor the wait below is scaled.
    timeouts = {"election_min": 59.0, "election_max": 60.0, "session_ttl": LONG_TTL}
    with Cluster(tmp_path, **timeouts) as cluster:
        leader = cluster.leader()
        others = cluster.others(leader)
        token = acquired(cluster[others[0]], "before")
        child = cluster[leader].fork()
        try:
            cluster.kill(leader)
            assert wait_until(lambda: cluster[others[0]].try_acquire("k"), "a lock", timeout=60.0)
            assert cluster.leader(others) in others
            assert read_holder(cluster[others[1]], "before")["token"] == token
            assert state_of(child) == "S", "the child must still be running"
        finally:
            os.kill(child, signal.SIGKILL)


def test_requests_fail_until_a_quorum_is_restored(tmp_path):
    with Cluster(tmp_path, **FAIL_FAST) as cluster:
        token = acquired(cluster[0], "k", ttl=LONG_TTL)
        cluster.kill(1)
        cluster.kill(2)
        assert_unavailable(cluster[0])
        assert cluster[0].status()["state"] == "running"
        cluster.restart(1)
        assert read_holder(cluster[0], "k")["token"] == token
        assert acquired(cluster[0], "after") > token


def test_member_opens_without_a_quorum(tmp_path):
    settings = {
        **TIMING,
        "request_timeout": 0.5,
        "node_id": "a",
        "listen": free_address(),
        "data_dir": tmp_path / "a",
    }
    peers = {"a": settings["listen"], "b": free_address(), "c": free_address()}
    with tenure.Node(**settings, peers=peers) as node:
        assert (node.status()["cluster"]["role"], node.status()["cluster"]["leader"]) == (
            "none",
            None,
        )
        with pytest.raises(tenure.UnavailableError):
            node.try_acquire("k")
        with pytest.raises(tenure.OperationTimeout):
            node.wait_ready(timeout=0.1)
    settings |= {"node_id": "d", "data_dir": tmp_path / "d", "request_timeout": LIMIT}
    with tenure.Node(**settings, peers={"d": settings["listen"]}) as alone:
        alone.wait_ready(timeout=LIMIT)
        with alone.lock("k") as grant:
            assert grant.token > 0
        assert alone.status()["cluster"]["role"] == "leader"


@pytest.mark.suite("unit")
def test_contradictory_settings_are_rejected(tmp_path):
    valid = {"node_id": "a", "data_dir": tmp_path / "a", "listen": free_address(), **TIMING}
    peers = {"a": valid["listen"], "b": free_address()}
    for overrides, setting in [
        ({"listen": None}, "listen"),
        ({"data_dir": None}, "data_dir"),
        ({"node_id": "c"}, "peers"),
        ({"election_min": 0.1}, "election_min_ms"),
        ({"session_ttl": 3.0}, "session_ttl_ms"),
        ({"tls_cert": "/x"}, "tls_"),
        ({"listen": "0.0.0.0:7001"}, "listen"),
    ]:
        with pytest.raises(tenure.InvalidArgumentError, match=setting):
            tenure.Node(**{**valid, "peers": peers, **overrides})
    with pytest.raises(tenure.InvalidArgumentError, match="peers"):
        tenure.Node(**valid, peers=[f"a={valid['listen']}", "b=x"])
    assert not (tmp_path / "a").exists()
